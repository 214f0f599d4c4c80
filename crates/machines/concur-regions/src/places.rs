//! Countries and large cities, where a scenario's clients may be. Unlike [regions](crate::CloudRegion), they have no provider and no jurisdiction.

use std::collections::HashMap;
use std::sync::LazyLock;

/// A city, or a country's centre of population.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Place {
    /// Its usual name.
    pub name: &'static str,
    /// The ISO 3166-1 country code.
    pub country: &'static str,
    /// The latitude, in degrees north.
    pub latitude: f64,
    /// The longitude, in degrees east.
    pub longitude: f64,
}

/// Finds a place, ignoring case, accents and punctuation. A name of a cloud region, such as `London`, finds nothing.
///
/// A shared name means the country, or else the largest city. A country code selects another, as in `Valencia (ES)`.
pub fn find(name: &str) -> Option<&'static Place> {
    PLACES_BY_KEY.get(&search_key(name)).filter(|_| crate::find(name).is_none())
}

/// Returns the name closest to a misspelt name, if one is close enough. A short name is close to some place by chance, and gets none.
pub fn suggest(name: &str) -> Option<&'static str> {
    crate::closest_match(name, named_places().map(|(name, _)| name)).filter(|_| name.len() > 5)
}

/// Returns the latitude and longitude of a cloud region, an availability zone or a place.
pub fn position(name: &str) -> Option<(f64, f64)> {
    match crate::find(name).or_else(|| crate::find_by_zone(name)) {
        Some(region) => Some(crate::position_of(region)),
        None => find(name).map(|place| (place.latitude, place.longitude)),
    }
}

static PLACES_BY_KEY: LazyLock<HashMap<String, Place>> = LazyLock::new(|| {
    let mut index = HashMap::new();
    for (name, place) in named_places() {
        index.entry(search_key(name)).or_insert(place);
        index.entry(search_key(&format!("{name} ({})", place.country))).or_insert(place);
    }
    index
});

/// Each place, once for each of its names.
fn named_places() -> impl Iterator<Item = (&'static str, Place)> {
    let parse_line = |line: &'static str| {
        let [names, country, latitude, longitude] = line.split(',').collect::<Vec<_>>()[..] else { return None };
        let place = Place { name: names.split('|').next()?, country, latitude: latitude.parse().ok()?, longitude: longitude.parse().ok()? };
        Some(names.split('|').map(move |name| (name, place)))
    };
    include_str!("../places.csv").lines().filter_map(parse_line).flatten()
}

/// Keeps the parenthesis, so that `Indiain` is not `India (IN)`.
fn search_key(name: &str) -> String {
    crate::normalize(name).replace(|character: char| !character.is_alphanumeric() && character != '(', "")
}

#[cfg(test)]
mod tests {
    #[test]
    fn place_is_found_without_its_case_and_spaces() {
        assert_eq!(super::find("new-york").map(|place| place.country), Some("US"));
    }
}
