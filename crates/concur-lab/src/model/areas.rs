//! Continents and similar areas, which people name as clients although they are too large to have one round trip.

use crate::model::text::error_finding;
use concur::Finding;

/// The names of each area, and some places that could stand for it.
const AREAS: [(&[&str], &[&str]); 7] = [
    (&["europe", "eu", "european union", "emea"], &["Germany", "France", "Spain", "Poland"]),
    (&["asia", "apac", "asia pacific"], &["India", "Singapore", "Japan"]),
    (&["africa"], &["Nigeria", "Egypt", "Kenya", "South Africa"]),
    (&["north america", "america", "americas"], &["New York", "Chicago", "Los Angeles"]),
    (&["south america", "latin america", "latam"], &["Brazil", "Argentina", "Colombia"]),
    (&["middle east"], &["Saudi Arabia", "Turkey", "Dubai"]),
    (&["oceania"], &["Sydney", "Auckland"]),
];

/// The error for an area, such as `Europe`, in place of a city, a country or a cloud region. `None` for any other name.
pub fn area_finding(name: &str) -> Option<Finding> {
    let key = name.trim().to_lowercase().replace(['-', '_'], " ");
    let (_, examples) = AREAS.iter().find(|(names, _)| names.contains(&key.as_str()))?;
    let problem = format!("`{name}` is too large to count as one place");
    let reason = "round trips within it differ enough to change the placement";
    let fix = format!("name the cities or countries of your clients, such as {}", examples.join(", "));
    Some(error_finding("C081", "clients", problem, reason, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_suggested_place_is_known_and_no_area_is() {
        for (names, examples) in AREAS {
            for name in names {
                assert_eq!(concur_regions::places::position(name), None, "{name}");
            }
            for example in examples {
                assert!(concur_regions::places::position(example).is_some(), "{example}");
            }
        }
    }
}
