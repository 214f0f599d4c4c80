//! `TimeoutRule` derives a group's timeouts from the cluster's, and from the distances between the group's own members.
//!
//! A cluster's election timeout must suit its longest round trip. A group whose members are closer together subtracts the part that the
//! difference explains, and keeps whatever the operator has added for other reasons, such as slow disks:
//!
//! | cluster's timeout | cluster's longest round trip | group's | group's timeout |
//! | --- | --- | --- | --- |
//! | 2.6 s | 260 ms | 260 ms | 2.6 s |
//! | 2.6 s | 260 ms | 150 ms | 1.5 s |
//! | 2.6 s | 260 ms | 10 ms | 1 s, the default |
//! | 5 s | 260 ms | 10 ms | 2.5 s |
//!
//! Safety never depends on a timeout, so the members need not agree on the result.

use crate::{Configuration, SAFE_DEFAULTS_LEVEL};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// An election timeout should last this many of the longest round trips.
const ROUND_TRIPS_PER_ELECTION: u32 = 10;
/// The default election timeout, which allows for disks and pauses. Only an operator can choose a shorter one.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A member that does not know the distances still sends its heartbeats at the cluster's interval.
const HEARTBEATS_PER_ELECTION_MIN: u32 = 3;

/// The timeouts by which a group's members detect failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupTimeouts {
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The election timeout.
    pub election: Duration,
}

/// A cluster's timeouts, and the known round trips between its regions.
#[derive(Debug, Clone)]
pub struct TimeoutRule {
    cluster: GroupTimeouts,
    round_trips: Arc<BTreeMap<String, BTreeMap<String, Duration>>>,
    longest_round_trip: Duration,
}

impl GroupTimeouts {
    /// Shortens a cluster's timeouts for a group. The arguments are the longest round trips between the members of each.
    #[must_use]
    pub fn for_group(self, cluster_round_trip: Duration, group_round_trip: Duration) -> Self {
        let surplus = cluster_round_trip.saturating_sub(group_round_trip).saturating_mul(ROUND_TRIPS_PER_ELECTION);
        let election = (self.election.saturating_sub(surplus))
            .max(ELECTION_TIMEOUT_MIN)
            .max(group_round_trip.saturating_mul(ROUND_TRIPS_PER_ELECTION))
            .max(self.heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN));
        if election >= self.election {
            return self;
        }

        let heartbeat_us = self.heartbeat.as_micros().saturating_mul(election.as_micros()) / self.election.as_micros();
        Self { heartbeat: Duration::from_micros(heartbeat_us.max(1) as u64), election }
    }
}

impl TimeoutRule {
    /// `round_trips` has each known round trip in both directions, and the one within each region.
    pub fn new(cluster: GroupTimeouts, round_trips: BTreeMap<String, BTreeMap<String, Duration>>) -> Self {
        let longest_round_trip = round_trips.values().flat_map(BTreeMap::values).copied().max().unwrap_or_default();
        Self { cluster, round_trips: Arc::new(round_trips), longest_round_trip }
    }

    /// The timeouts of an epoch. Members of an earlier release would report their progress too rarely for shorter ones.
    pub fn of_configuration(&self, configuration: &Configuration) -> GroupTimeouts {
        if configuration.level < SAFE_DEFAULTS_LEVEL {
            return self.cluster;
        }
        self.among(&configuration.members.iter().map(|member| member.region.as_str()).collect())
    }

    /// The election timeout of a group in this region and one other, for each known region.
    pub fn election_timeouts_from<'a>(&'a self, region: &'a str) -> impl Iterator<Item = (&'a str, Duration)> {
        self.round_trips.keys().map(move |other| (other.as_str(), self.among(&BTreeSet::from([region, other.as_str()])).election))
    }

    /// The cluster's timeouts apply unless all round trips between these regions are known.
    fn among(&self, regions: &BTreeSet<&str>) -> GroupTimeouts {
        let mut longest = Duration::ZERO;
        for &from in regions {
            for &to in regions {
                let Some(&round_trip) = self.round_trips.get(from).and_then(|row| row.get(to)) else { return self.cluster };
                longest = longest.max(round_trip);
            }
        }
        self.cluster.for_group(self.longest_round_trip, longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    fn timeouts(heartbeat_ms: u64, election_ms: u64) -> GroupTimeouts {
        GroupTimeouts { heartbeat: Duration::from_millis(heartbeat_ms), election: Duration::from_millis(election_ms) }
    }

    fn shortened(cluster: GroupTimeouts, group_round_trip_ms: u64) -> GroupTimeouts {
        cluster.for_group(Duration::from_millis(260), Duration::from_millis(group_round_trip_ms))
    }

    fn rule() -> TimeoutRule {
        let mut round_trips = BTreeMap::<String, BTreeMap<String, Duration>>::new();
        let links = [("tokyo", "tokyo", 0), ("osaka", "osaka", 0), ("paris", "paris", 0), ("tokyo", "osaka", 10), ("tokyo", "paris", 260)];
        for (a, b, round_trip_ms) in links {
            for (from, to) in [(a, b), (b, a)] {
                round_trips.entry(from.into()).or_default().insert(to.into(), Duration::from_millis(round_trip_ms));
            }
        }
        TimeoutRule::new(timeouts(260, 2600), round_trips)
    }

    fn configuration(regions: &[&str]) -> Configuration {
        Configuration::initial("raft", regions.iter().map(|&region| Member { region: region.into(), ..Member::default() }).collect())
    }

    #[test]
    fn group_keeps_only_the_time_that_the_distance_does_not_explain() {
        assert_eq!(shortened(timeouts(260, 2600), 260), timeouts(260, 2600));
        assert_eq!(shortened(timeouts(260, 2600), 150), timeouts(150, 1500));
        assert_eq!(shortened(timeouts(260, 2600), 10), timeouts(100, 1000));
        assert_eq!(shortened(timeouts(500, 5000), 10), timeouts(250, 2500));
    }

    #[test]
    fn timeout_never_grows_and_never_becomes_too_short() {
        assert_eq!(shortened(timeouts(50, 500), 10), timeouts(50, 500));
        assert_eq!(shortened(timeouts(150, 1500), 200), timeouts(150, 1500));
        assert_eq!(shortened(timeouts(800, 2600), 10).election, Duration::from_millis(2400));
    }

    #[test]
    fn unknown_distance_keeps_the_timeouts_of_the_cluster() {
        assert_eq!(rule().of_configuration(&configuration(&["tokyo", "osaka"])), timeouts(100, 1000));
        for regions in [["osaka", "paris"], ["tokyo", "office"], ["", ""]] {
            assert_eq!(rule().of_configuration(&configuration(&regions)), timeouts(260, 2600));
        }
    }

    #[test]
    fn group_with_an_earlier_release_keeps_the_timeouts_of_the_cluster() {
        let configuration = Configuration { level: SAFE_DEFAULTS_LEVEL - 1, ..configuration(&["tokyo", "osaka"]) };
        assert_eq!(rule().of_configuration(&configuration), timeouts(260, 2600));
    }
}
