//! A namespace's timeouts follow from the system's, and from the distances between its own members.

use crate::{RoundTrips, System, Timeouts};
use concur_peers::{GroupTimeouts, TimeoutRule};
use concur_regions::canonical_name;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Timeouts {
    /// The timeouts that a namespace uses, given the longest round trip between the cluster's nodes and that between its own members.
    ///
    /// Its election timeout is shorter by ten times the difference, but not below the default. The heartbeat interval shrinks with it.
    #[must_use]
    pub fn of_namespace(self, cluster_round_trip: Duration, namespace_round_trip: Duration) -> Self {
        let GroupTimeouts { heartbeat, election } = self.of_groups().for_group(cluster_round_trip, namespace_round_trip);
        Self { heartbeat, election, ..self }
    }

    fn of_groups(self) -> GroupTimeouts {
        GroupTimeouts { heartbeat: self.heartbeat, election: self.election }
    }
}

impl System {
    /// The rule by which a node derives each namespace's timeouts, with the known round trips between the members' regions.
    pub(crate) fn timeout_rule(&self) -> TimeoutRule {
        let regions: BTreeSet<&str> =
            self.members.iter().map(|member| member.region.as_str()).filter(|region| !region.is_empty()).collect();
        let round_trips = RoundTrips::new(&self.links);
        let domains = self.failure_domains();
        let round_trip = |from: &str, to: &str| {
            let known = round_trips.between_labels(&domains, from, to).map(|round_trip| round_trip.time);
            known.or((canonical_name(from) == canonical_name(to)).then_some(Duration::ZERO))
        };

        let row = |from: &str| BTreeMap::from_iter(regions.iter().filter_map(|&to| Some((to.to_owned(), round_trip(from, to)?))));
        TimeoutRule::new(self.timeouts.of_groups(), regions.iter().map(|&from| (from.to_owned(), row(from))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_in_europe_do_not_lengthen_the_timeout_within_japan() {
        let file = r#"
            system = { node_list = true }
            timeouts = { election = "3 s", heartbeat = "300 ms" }
            regions = { office = {} }
            members = [
                { name = "a", peer = "127.0.0.1:2380", region = "tokyo" },
                { name = "b", peer = "127.0.0.2:2380", region = "ap-northeast-3a" },
                { name = "c", peer = "127.0.0.3:2380", region = "frankfurt" },
                { name = "d", peer = "127.0.0.4:2380", region = "office" },
            ]
        "#;
        let rule = System::from_toml(file).unwrap().timeout_rule();
        let timeouts = BTreeMap::from_iter(rule.election_timeouts_from("tokyo"));

        assert_eq!(timeouts["tokyo"], Timeouts::default().election);
        assert_eq!(timeouts["ap-northeast-3a"], Timeouts::default().election);
        assert!(timeouts["frankfurt"] > Duration::from_secs(2));
        assert_eq!(timeouts["office"], Duration::from_secs(3));
    }
}
