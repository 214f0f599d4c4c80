//! Checks the latency of a single write.

use super::{ConformanceSuite, LoneWrite};
use crate::latency::{PUBLISHED_TOPOLOGIES, Topology, measure_simultaneous, quorums, trace_single_write};
use concur_base::{CommitPath, IdleWrite, Phase, Protocol, QuorumSystem, Strategy};
use std::time::Duration;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that a single write's latency matches its closed form when only network delay takes time. An exact closed form must match to
    /// the nanosecond.
    pub fn latencies(&self) {
        let strategy = Strategy::of::<P>();
        for &(name, csv) in PUBLISHED_TOPOLOGIES {
            let topology = Topology::parse(csv).expect("a published topology parses");
            let quorums = quorums(&strategy, &topology);
            for (site, seed) in (0..topology.sites.len()).flat_map(|site| (0..2).map(move |seed| (site, seed))) {
                let case_name = format!("a single write at {} of {name}, seed {seed}", topology.sites[site]);
                let trace = || (trace_single_write(strategy, &topology, site, seed), topology.sites.len());
                self.run_case("single_write_latency_matches_closed_form", &case_name, "latency", trace, || {
                    let measurement = measure_simultaneous(strategy, &topology, &[site], false, seed);
                    let write = LoneWrite { site, leader: measurement.leader.map(|id| usize::from(id.0)) };
                    let latency = measurement.answered[0];
                    let smallest_quorum_size = quorums.size(Phase::Accept).min(quorums.size(Phase::Fast));
                    let latency_min = with_shortest_paths(&topology).kth_smallest_rtt(smallest_quorum_size, site);
                    assert!(latency >= latency_min, "the write took {latency:?}, less than the round trip to a quorum, {latency_min:?}");

                    let stated_latencies = self.stated_latencies(&topology, &quorums, write);
                    if stated_latencies.is_empty() {
                        check_latency_bounds::<P>(latency, &topology, &quorums, write);
                    }
                    for (source, stated) in stated_latencies {
                        assert!(latency == stated, "the write took {latency:?}, but {source} gives {stated:?}, {}", describe_sites(write));
                    }
                });
            }
        }
    }

    /// The latency by each formula that the author has stated, with that formula's name.
    fn stated_latencies(&self, topology: &Topology, quorums: &QuorumSystem, write: LoneWrite) -> Vec<(&'static str, Duration)> {
        let idle_write = IdleWrite::new(quorums, &topology.rtt, write.leader.unwrap_or(0), write.site);
        let by_protocol = P::latency_formula().map(|formula| ("Protocol::latency_formula", formula(&idle_write)));
        let by_setting = self.latency.map(|closed_form| ("the setting `latency`", closed_form(topology, quorums, write)));
        by_protocol.into_iter().chain(by_setting).collect()
    }
}

fn describe_sites(LoneWrite { site, leader }: LoneWrite) -> String {
    match leader {
        Some(leader) => format!("with the client at r{site} and the leader at r{leader}"),
        None => format!("with the client at r{site} and no leader"),
    }
}

/// The round trips along the fastest routes. A protocol that relays its messages may beat the direct link.
fn with_shortest_paths(topology: &Topology) -> Topology {
    let mut rtt = topology.rtt.clone();
    let site_count = rtt.len();
    for via in 0..site_count {
        for (from, to) in (0..site_count).flat_map(|from| (0..site_count).map(move |to| (from, to))) {
            rtt[from][to] = rtt[from][to].min(rtt[from][via] + rtt[via][to]);
        }
    }
    Topology { sites: topology.sites.clone(), rtt }
}

/// Checks an uncontended write's latency against the bounds of [`Traits::delay`](concur_base::Traits).
fn check_latency_bounds<P: Protocol>(latency: Duration, topology: &Topology, quorums: &QuorumSystem, write: LoneWrite) {
    let delay = P::TRAITS.delay;
    assert!(
        write.leader.is_some() || delay != CommitPath::Leader,
        "Traits::delay implies a leader, but no replica has the role \"leader\""
    );
    let leader = write.leader.unwrap_or(0);
    let latency_min = delay.min_latency(quorums, &topology.rtt, leader, write.site);
    let latency_max = if delay == CommitPath::Fast { latency_min } else { delay.max_latency(quorums, &topology.rtt, leader, write.site) };
    assert!(
        (latency_min..=latency_max).contains(&latency),
        "the write took {latency:?}, but Traits::delay, {delay:?}, implies {latency_min:?} to {latency_max:?}, {}; \
         if the protocol takes another path, implement Protocol::latency_formula",
        describe_sites(write)
    );
}
