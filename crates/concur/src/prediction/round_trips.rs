//! Round-trip times between regions: configured, measured, or estimated from distance.
//!
//! `validate`, `check --latency` and the lab all use this module.

use crate::Link;
use concur_directory::FailureDomains;
use concur_regions::{
    MEASUREMENT_DATE, ZONE_ROUND_TRIP, canonical_name, estimate_error_percent, estimated_round_trip, measured_round_trip, places,
};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The round trips of a system's links, with the [catalog](concur_regions) as a fallback.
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
    /// An [availability zone](concur_regions::find_by_zone) has the round trips of its region, and is 1 ms from the other zones.
    pub fn between(&self, a: &str, b: &str) -> Option<RoundTrip> {
        let (a, b) = region_pair(a, b);
        if let Some(&time) = self.configured_rtts.get(&(a, b)) {
            return Some(RoundTrip { time, source: RoundTripSource::Configured });
        }
        let [region_a, region_b] = [a, b].map(|name| concur_regions::find_by_zone(name).map_or(name, |region| region.id));
        if a != b && (region_a, region_b) != (a, b) {
            return self.between_zones_of(region_a, region_b);
        }
        let position = |name| places::position(name).filter(|_| self.knows_places || concur_regions::find(name).is_some());
        let (from, to) = (position(a)?, position(b).filter(|_| a != b)?);
        Some(match measured_round_trip(a, b) {
            Some(time) => RoundTrip { time, source: RoundTripSource::Measured { date: MEASUREMENT_DATE } },
            None => {
                let source = RoundTripSource::Estimated { error_percent: estimate_error_percent() };
                RoundTrip { time: estimated_round_trip(from, to), source }
            }
        })
    }

    /// Like [`between`](Self::between), and also for the zones that a file states.
    pub(crate) fn between_labels(&self, domains: &FailureDomains, a: &str, b: &str) -> Option<RoundTrip> {
        let crosses_zones = (domains.is_zone(a) || domains.is_zone(b)) && domains.zone_of(a) != domains.zone_of(b);
        self.between(a, b).or_else(|| crosses_zones.then(|| self.between_zones_of(domains.region_of(a), domains.region_of(b)))?)
    }

    fn between_zones_of(&self, region_a: &str, region_b: &str) -> Option<RoundTrip> {
        let estimate = || RoundTrip { time: ZONE_ROUND_TRIP, source: RoundTripSource::Estimated { error_percent: 100 } };
        self.between(region_a, region_b).or_else(|| (region_a == region_b).then(estimate))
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

/// Returns one spelling of each of two regions or zones, sorted so that the direction does not matter.
pub(crate) fn region_pair<'n>(a: &'n str, b: &'n str) -> (&'n str, &'n str) {
    // The canonical names of `eastus-2` and `me-west-1` belong to other places.
    let [a, b] = [a, b].map(|name| {
        let canonical = canonical_name(name);
        if canonical == name || concur_regions::find(name).is_some_and(|region| region.id == canonical) { canonical } else { name }
    });
    (a.min(b), a.max(b))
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
    fn estimates_follow_the_routes_of_measured_neighbours() {
        let ms = |to: &str| RoundTrips::new(&[]).between("frankfurt", to).unwrap().time.as_millis();
        for neighbour in ["osaka", "seoul", "japaneast"] {
            assert!(ms(neighbour).abs_diff(ms("tokyo")) < 40, "{neighbour}: {} ms", ms(neighbour));
        }
    }
}
