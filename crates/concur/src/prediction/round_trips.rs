//! Round-trip times between regions: configured, measured, or estimated from distance.
//!
//! `validate`, `check --latency` and the lab all use this module.

use crate::regions::{self, CloudRegion, Position, canonical_name, distance_km};
use crate::{Link, places};
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

/// The round trips of a system's links, with the [catalog](crate::regions) as a fallback.
///
/// ```
/// use concur::{RoundTripSource, RoundTrips};
///
/// let round_trip = RoundTrips::new(&[]).between("Frankfurt", "seoul").ok_or("unknown")?;
/// assert!(matches!(round_trip.source, RoundTripSource::Estimated { .. }));
/// # Ok::<(), &str>(())
/// ```
#[derive(Debug, Clone)]
pub struct RoundTrips<'s> {
    configured_rtts: BTreeMap<(&'s str, &'s str), Duration>,
    knows_places: bool,
}

/// A round trip and its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoundTrip {
    /// The round-trip time.
    pub time: Duration,
    /// The source of the value.
    pub source: RoundTripSource,
}

/// The source of a round trip, ordered from most to least reliable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RoundTripSource {
    /// A `[[link]]`.
    Configured,
    /// A published measurement.
    Measured {
        /// The month of the measurement, such as "June 2020".
        date: &'static str,
    },
    /// The measurement between the nearest measured regions, scaled by a linear function of the distance.
    Estimated {
        /// The 90th percentile of the relative error, from estimating each measured round trip without the data of its two regions.
        error_percent: u32,
    },
}

impl<'s> RoundTrips<'s> {
    /// Indexes the links.
    pub fn new(links: &'s [Link]) -> Self {
        let configured_rtts = links.iter().rev().map(|link| (region_pair(&link.between.0, &link.between.1), link.round_trip)).collect();
        Self { configured_rtts, knows_places: false }
    }

    /// Also estimates the round trips of [cities and countries](places), as if they had data centres. Validation does not, because a
    /// guess about the name of a member's region must not reject its file.
    #[must_use]
    pub fn with_places(self) -> Self {
        Self { knows_places: true, ..self }
    }

    /// Returns the round trip between two regions, if it is known. Within one region, only a link can provide it.
    /// An [availability zone](regions::find_by_zone) has the round trips of its region, and is 1 ms from the other zones.
    pub fn between(&self, a: &str, b: &str) -> Option<RoundTrip> {
        let (a, b) = region_pair(a, b);
        if let Some(&time) = self.configured_rtts.get(&(a, b)) {
            return Some(RoundTrip { time, source: RoundTripSource::Configured });
        }
        let [region_a, region_b] = [a, b].map(|name| regions::find_by_zone(name).map_or(name, |region| region.id));
        if a != b && (region_a, region_b) != (a, b) {
            let estimate = || RoundTrip { time: ZONE_ROUND_TRIP, source: RoundTripSource::Estimated { error_percent: 100 } };
            return self.between(region_a, region_b).or_else(|| (region_a == region_b).then(estimate));
        }
        let position = |name| places::position(name).filter(|_| self.knows_places || regions::find(name).is_some());
        let (from, to) = (position(a)?, position(b).filter(|_| a != b)?);
        let (ms, source) = match MEASURED_RTTS_MS.get(&(a, b)) {
            Some(&ms) => (ms, RoundTripSource::Measured { date: MEASUREMENT_DATE }),
            None => (estimate_ms(from, to, &[]).round(), RoundTripSource::Estimated { error_percent: *ESTIMATE_ERROR_PERCENT }),
        };
        Some(RoundTrip { time: Duration::from_micros((ms * 1e3).round() as u64), source })
    }
}

/// A source is serialised as its description.
impl serde::Serialize for RoundTripSource {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for RoundTripSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configured => f.write_str("given in the file"),
            Self::Measured { date } => write!(f, "measured in {date}"),
            Self::Estimated { error_percent } => write!(f, "estimated from distance (±{error_percent}%)"),
        }
    }
}

/// Returns the canonical names of two regions, sorted so that the direction does not matter.
pub(crate) fn region_pair<'n>(a: &'n str, b: &'n str) -> (&'n str, &'n str) {
    let (a, b) = (canonical_name(a), canonical_name(b));
    (a.min(b), a.max(b))
}

const ZONE_ROUND_TRIP: Duration = Duration::from_millis(1);
const MEASUREMENT_TABLES: [&str; 2] = [include_str!("../../regions/aws-2020-19.csv"), include_str!("../../regions/gcp-2020-20.csv")];
const MEASUREMENT_DATE: &str = "June 2020";

/// Measured round trips in milliseconds, keyed by [`region_pair`].
static MEASURED_RTTS_MS: LazyLock<HashMap<(&str, &str), f64>> = LazyLock::new(|| measurements().collect());

fn measurements() -> impl Iterator<Item = ((&'static str, &'static str), f64)> {
    MEASUREMENT_TABLES.into_iter().flat_map(|table| {
        let mut rows = table.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(','));
        let columns: Vec<&str> = rows.next().into_iter().flatten().skip(1).collect();
        rows.flat_map(move |mut cells| {
            let from = cells.next().unwrap_or_default();
            let cells = columns.clone().into_iter().zip(cells).filter(move |(to, _)| from < *to);
            cells.filter_map(move |(to, ms)| Some(((from, to), ms.parse().ok()?)))
        })
    })
}

/// A linear fit of round-trip time against distance.
struct LinearFit {
    base_ms: f64,
    ms_per_km: f64,
}

static DISTANCE_FIT: LazyLock<LinearFit> = LazyLock::new(|| {
    let distance_km = |a, b| Some(CloudRegion::distance_km(regions::find(a)?, regions::find(b)?));
    let points: Vec<(f64, f64)> = measurements().filter_map(|((a, b), ms)| Some((distance_km(a, b)?, ms))).collect();
    // Minimise the squared relative error, so that the many long routes do not dominate the short ones.
    let weighted_sum = |term: &dyn Fn(f64, f64) -> f64| points.iter().map(|&(km, ms)| term(km, ms) / (ms * ms)).sum::<f64>();
    let total_weight = weighted_sum(&|_, _| 1.0);
    let (mean_km, mean_ms) = (weighted_sum(&|km, _| km) / total_weight, weighted_sum(&|_, ms| ms) / total_weight);
    let ms_per_km = weighted_sum(&|km, ms| (km - mean_km) * (ms - mean_ms)) / weighted_sum(&|km, _| (km - mean_km).powi(2));
    LinearFit { base_ms: mean_ms - ms_per_km * mean_km, ms_per_km }
});

/// The regions in each measurement table.
static MEASURED_REGIONS: LazyLock<[Vec<&CloudRegion>; 2]> =
    LazyLock::new(|| MEASUREMENT_TABLES.map(|table| table.lines().filter_map(|line| regions::find(line.split_once(',')?.0)).collect()));

static ESTIMATE_ERROR_PERCENT: LazyLock<u32> = LazyLock::new(|| {
    let error =
        |((a, b), ms): ((&str, &str), f64)| Some((ms / estimate_ms(places::position(a)?, places::position(b)?, &[a, b]) - 1.0).abs());
    let mut errors: Vec<f64> = measurements().filter_map(error).collect();
    errors.sort_by(f64::total_cmp);
    errors.get(errors.len() * 9 / 10).map_or(100, |error| (error * 100.0).round() as u32)
});

/// Estimates a round trip from distance. Cables take detours, so the estimate is scaled by the measured route between the regions' nearest
/// neighbours, provided that those neighbours are close relative to the distance between `a` and `b`.
fn estimate_ms(a: Position, b: Position, excluded_regions: &[&str]) -> f64 {
    let km = distance_km(a, b);
    let measured_detour = |table: &Vec<&'static CloudRegion>| {
        let nearest_measured_region = |to: Position| {
            let candidates = table
                .iter()
                .filter(|region| !excluded_regions.contains(&region.id))
                .map(|region| (distance_km(regions::position_of(region), to), *region));
            candidates.min_by(|x, y| x.0.total_cmp(&y.0))
        };
        let ((a_km, near_a), (b_km, near_b)) = (nearest_measured_region(a)?, nearest_measured_region(b)?);
        let measured_ms = MEASURED_RTTS_MS.get(&(near_a.id.min(near_b.id), near_a.id.max(near_b.id)))?;
        (a_km + b_km < km / 2.0).then(|| (a_km + b_km, measured_ms / DISTANCE_FIT.estimate_ms(near_a.distance_km(near_b))))
    };
    let detour_factor = MEASURED_REGIONS
        .iter()
        .filter_map(measured_detour)
        .min_by(|x, y| x.0.total_cmp(&y.0))
        .map_or(1.0, |(_, detour_factor)| detour_factor);
    DISTANCE_FIT.estimate_ms(km) * detour_factor
}

impl LinearFit {
    fn estimate_ms(&self, km: f64) -> f64 {
        self.base_ms + self.ms_per_km * km
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_take_precedence_under_any_spelling() {
        let links = [Link { between: ("Tokyo".into(), "us-east-1".into()), round_trip: Duration::from_millis(7) }];
        let configured = RoundTrips::new(&links).between("virginia", "ap-northeast-1").unwrap();
        assert_eq!((configured.time, configured.source), (Duration::from_millis(7), RoundTripSource::Configured));
        let measured = RoundTrips::new(&[]).between("virginia", "ap-northeast-1").unwrap();
        assert_eq!((measured.time, measured.source), (Duration::from_micros(152_400), RoundTripSource::Measured { date: "June 2020" }));
        assert_eq!(RoundTrips::new(&links).between("virginia", "basement"), None);
        assert_eq!(RoundTrips::new(&links).between("virginia", "us-east-1"), None);
    }

    #[test]
    fn every_measured_region_is_in_the_catalog() {
        assert_eq!(MEASURED_RTTS_MS.len(), 19 * 18 / 2 + 20 * 19 / 2);
        assert!(MEASURED_RTTS_MS.keys().all(|(a, b)| regions::find(a).is_some() && regions::find(b).is_some()));
    }

    #[test]
    fn estimates_follow_the_routes_of_measured_neighbours() {
        let ms = |to: &str| RoundTrips::new(&[]).between("frankfurt", to).unwrap().time.as_millis();
        for neighbour in ["osaka", "seoul", "japaneast"] {
            assert!(ms(neighbour).abs_diff(ms("tokyo")) < 40, "{neighbour}: {} ms", ms(neighbour));
        }
    }

    #[test]
    fn estimates_are_slower_than_light_in_fibre() {
        const KM_PER_MS: f64 = 200.0;
        assert!(
            DISTANCE_FIT.base_ms > 1.0 && DISTANCE_FIT.ms_per_km > 2.0 / KM_PER_MS,
            "{} + {} per km",
            DISTANCE_FIT.base_ms,
            DISTANCE_FIT.ms_per_km
        );
    }
}
