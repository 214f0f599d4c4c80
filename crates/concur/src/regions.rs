//! The catalog of cloud regions. It maps each common spelling of a region to one ID.
//!
//! ```
//! use concur::regions;
//!
//! let frankfurt = regions::find("Europe (Frankfurt)").ok_or("unknown")?;
//! assert_eq!(frankfurt.id, "eu-central-1");
//! assert!(frankfurt.is_in("EU"));
//! assert_eq!(regions::find("gcp:frankfurt").map(|region| region.id), Some("europe-west3"));
//! # Ok::<(), &str>(())
//! ```

use std::collections::HashMap;
use std::sync::LazyLock;

/// A region of a cloud provider.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct CloudRegion {
    /// The provider's name for it, such as `eu-central-1`.
    pub id: &'static str,
    /// `aws`, `gcp` or `azure`.
    pub provider: &'static str,
    /// The latitude, in degrees north.
    pub latitude: f64,
    /// The longitude, in degrees east.
    pub longitude: f64,
    /// The ISO 3166-1 country code.
    pub country: &'static str,
    /// Other names for the region, the most common first.
    pub aliases: Vec<&'static str>,
}

/// Returns every region in the catalog.
pub fn all() -> &'static [CloudRegion] {
    &CATALOG
}

/// Finds a region by its ID, its city or its name in the provider's console, ignoring case, accents and separators. If several providers
/// have a region in a city, AWS is preferred, then Google Cloud, unless a prefix such as `azure:` selects the provider.
pub fn find(name: &str) -> Option<&'static CloudRegion> {
    let name = normalize(name);
    let strip_provider_prefix = |&(prefix, provider): &(&str, &'static str)| Some((name.strip_prefix(prefix)?, Some(provider)));
    let (name, provider) = PROVIDER_PREFIXES.iter().find_map(strip_provider_prefix).unwrap_or((&name, None));
    let lookup = |name: &str| lookup(name.trim_matches('-'), provider);
    lookup(name).or_else(|| {
        // "eu-west-1 (Ireland)", "US East (N. Virginia)" and "(Europe) West Europe".
        let (before, rest) = name.split_once('(')?;
        let (inside, after) = rest.split_once(')')?;
        let id = |name: &str| lookup(name).filter(|region| strip_separators(region.id) == strip_separators(name));
        id(before).or_else(|| id(after)).or_else(|| lookup(inside))
    })
}

/// Returns the catalog name closest to a misspelt name, if one is close enough.
pub fn suggest(name: &str) -> Option<&'static str> {
    crate::spelling::closest_match(name, all().iter().flat_map(|region| region.aliases.iter().copied().chain([region.id])))
}

/// Returns the canonical name of a region: its catalog ID, or `name` itself if it is not in the catalog.
pub fn canonical_name(name: &str) -> &str {
    find(name).map_or(name, |region| region.id)
}

impl CloudRegion {
    /// Returns the jurisdictions that the region is in, in lower case.
    pub fn jurisdictions(&self) -> Vec<String> {
        let names = [self.country, "EU", "EEA", "UK", "USA"];
        names.into_iter().filter(|name| self.is_in(name)).map(str::to_lowercase).collect()
    }

    /// Returns whether the region is in a jurisdiction: `EU_COUNTRIES`, `EEA`, or a country code.
    pub fn is_in(&self, jurisdiction: &str) -> bool {
        match jurisdiction.to_ascii_uppercase().as_str() {
            "EU" => EU_COUNTRIES.contains(&self.country),
            "EEA" => EU_COUNTRIES.contains(&self.country) || ["IS", "LI", "NO"].contains(&self.country),
            "UK" => self.country == "GB",
            "USA" => self.country == "US",
            country => self.country == country,
        }
    }

    /// Returns the great-circle distance to another region.
    pub fn distance_km(&self, other: &Self) -> f64 {
        const EARTH_RADIUS_KM: f64 = 6371.0;
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let latitude_factor = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let central_angle_haversine =
            haversine(other.latitude - self.latitude) + latitude_factor * haversine(other.longitude - self.longitude);
        2.0 * EARTH_RADIUS_KM * central_angle_haversine.sqrt().min(1.0).asin()
    }
}

const EU_COUNTRIES: [&str; 27] = [
    "AT", "BE", "BG", "CY", "CZ", "DE", "DK", "EE", "ES", "FI", "FR", "GR", "HR", "HU", "IE", "IT", "LT", "LU", "LV", "MT", "NL", "PL",
    "PT", "RO", "SE", "SI", "SK",
];

const PROVIDER_PREFIXES: [(&str, &str); 5] =
    [("aws-", "aws"), ("gcp-", "gcp"), ("google-cloud-", "gcp"), ("google-", "gcp"), ("azure-", "azure")];

static CATALOG: LazyLock<Vec<CloudRegion>> = LazyLock::new(|| {
    let region = |line: &'static str| {
        let [id, provider, latitude, longitude, country, aliases] = line.split(',').collect::<Vec<_>>()[..] else { return None };
        let aliases = aliases.split_whitespace().collect();
        Some(CloudRegion { id, provider, latitude: latitude.parse().ok()?, longitude: longitude.parse().ok()?, country, aliases })
    };
    include_str!("../regions/catalog.csv").lines().filter_map(region).collect()
});

/// Maps each name, without separators, to its regions in catalog order.
static REGIONS_BY_NAME: LazyLock<HashMap<String, Vec<&'static CloudRegion>>> = LazyLock::new(|| {
    let mut index: HashMap<String, Vec<_>> = HashMap::new();
    for region in all() {
        for name in std::iter::once(&region.id).chain(&region.aliases) {
            index.entry(strip_separators(name)).or_default().push(region);
        }
    }
    index
});

fn lookup(name: &str, provider: Option<&str>) -> Option<&'static CloudRegion> {
    let mut regions = REGIONS_BY_NAME
        .get(&strip_separators(name))?
        .iter()
        .copied()
        .filter(|region| provider.is_none_or(|provider| region.provider == provider));
    // AWS's `us-east-1` and Google Cloud's `us-east1` differ only in a separator.
    regions.clone().find(|region| region.id == name).or_else(|| regions.next())
}

/// Lowercases `name`, removes accents and joins its words with `-`.
fn normalize(name: &str) -> String {
    let remove_accent = |character: char| match character {
        'à'..='å' => 'a',
        'ç' => 'c',
        'è'..='ë' => 'e',
        'ì'..='ï' => 'i',
        'ñ' => 'n',
        'ò'..='ö' => 'o',
        'ù'..='ü' => 'u',
        character => character,
    };
    let is_combining_accent = |character: &char| ('\u{300}'..='\u{36f}').contains(character);
    let characters: String = name.to_lowercase().chars().filter(|character| !is_combining_accent(character)).map(remove_accent).collect();
    let words =
        characters.split(|character: char| character.is_whitespace() || "-_.:/‐‑–".contains(character)).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

fn strip_separators(name: &str) -> String {
    name.replace('-', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_catalog_entry_is_found_by_id() {
        let line_count = include_str!("../regions/catalog.csv").lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(all().len(), line_count - 1);
        for region in all() {
            assert_eq!(find(region.id), Some(region));
            assert_eq!(find(&region.id.to_uppercase().replace('-', "_")), Some(region));
        }
    }

    #[test]
    fn common_spellings_share_one_canonical_name() {
        let spellings = [
            ("sa-east-1", &["São Paulo", "Sa\u{303}o Paulo", "sao_paulo", "SaoPaulo", "South America (São Paulo)"][..]),
            ("us-east-1", &["virginia", "US East (N. Virginia)", "aws:us-east-1", "us-east-1 (Virginia)"]),
            ("us-east1", &["us-east1", "South Carolina"]),
            ("europe-west3", &["europe-west3 (Frankfurt)", "GCP Frankfurt"]),
            ("westeurope", &["West Europe", "(Europe) West Europe", "azure/westeurope"]),
            ("ca-central-1", &["Canada (Central)", "Montréal"]),
            ("canadacentral", &["Canada Central"]),
        ];
        for (id, names) in spellings {
            names.iter().for_each(|name| assert_eq!(canonical_name(name), id, "{name}"));
        }
        for name in ["basement", "", "()", "aws", "frankfurt (rack 2)", "virginia-a"] {
            assert_eq!(find(name), None, "{name}");
        }
    }

    #[test]
    fn jurisdictions_follow_the_country() {
        let is_in = |name, jurisdiction| find(name).unwrap().is_in(jurisdiction);
        assert!(is_in("frankfurt", "EU") && is_in("frankfurt", "de") && is_in("oslo", "EEA") && is_in("london", "UK"));
        assert!(!is_in("london", "EU") && !is_in("zurich", "EEA") && !is_in("oslo", "EU"));
    }
}
