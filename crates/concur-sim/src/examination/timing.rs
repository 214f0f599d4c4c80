//! Checks the time to recover from failures, the latency of a single write, and the inspection of an idle core.

use super::core_cluster::{CoreCluster, ELECTION, Setup};
use super::wire::exercised_cluster;
use super::{ConformanceSuite, LoneWrite};
use crate::latency::{PUBLISHED, Topology, measure, quorums};
use concur_core::{Delay, Phase, Protocol, QuorumSystem, Strategy};
use std::time::Duration;

/// The number of seeds for each group size and set of failed replicas.
const SEEDS: u64 = 3;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that a new group applies a write within the bound. The survivors must do the same after as many replicas as the quorums
    /// tolerate fail at once, starting at any replica.
    pub fn liveness_within_its_bound(&self) {
        let test = "survivors_make_progress_within_the_bound";
        let mut longest = Duration::ZERO;
        for (replicas, first, seed) in [3, 4, 5, 7].into_iter().flat_map(|n| (0..n).flat_map(move |v| (0..SEEDS).map(move |s| (n, v, s)))) {
            let what = format!("{replicas} cores, seed {seed}, with failures starting at r{first}");
            self.run_case(test, &what, || longest = longest.max(self.measure_recovery(replicas, first, seed)));
        }
        let elections = longest.as_secs_f64() / ELECTION.as_secs_f64();
        println!("{}: the slowest write took {elections:.1} election timeouts, and the limit is {}", P::TRAITS.name, self.liveness);
    }

    fn measure_recovery(&self, replicas: usize, first: usize, seed: u64) -> Duration {
        let mut cluster =
            CoreCluster::<P>::new(Setup { replicas, seed, loss_per_million: 0, duplicates_per_million: 0, retained_bytes_max: 1 << 20 });
        let bound = ELECTION * self.liveness;
        let mut longest = Duration::ZERO;
        let mut write_and_wait = |cluster: &mut CoreCluster<P>, node: usize, when: &str| {
            cluster.write(node, 0);
            let since = cluster.now;
            let in_time = cluster.run_until(bound, CoreCluster::is_all_applied);
            let inspections: Vec<_> = (0..replicas).map(|node| cluster.inspect(node)).collect();
            assert!(
                in_time,
                "{when}, a write at r{node} was not applied there within {} election timeouts: {inspections:?}",
                self.liveness
            );
            longest = longest.max(cluster.now.since(since));
        };
        write_and_wait(&mut cluster, first, "in a new group");
        let tolerated = cluster.config(0).quorums.tolerates();
        (0..tolerated).for_each(|offset| cluster.crash((first + offset) % replicas));
        write_and_wait(&mut cluster, (first + tolerated) % replicas, "after the failures");
        cluster.start_all();
        write_and_wait(&mut cluster, first, "after all replicas restarted");
        let caught_up = cluster.run_until(bound, CoreCluster::has_converged);
        assert!(caught_up, "the restarted replicas did not catch up within {} election timeouts", self.liveness);
        longest
    }

    /// Checks the inspection. In an idle group nothing is undecided, all replicas report the same leader if there is one, and the reported
    /// retention is plausible. In a busy group, roles and ballots are consistent after every step.
    pub fn inspection(&self) {
        for (replicas, seed) in [(3, 21), (5, 22)] {
            let what = format!("{replicas} cores, seed {seed}");
            self.run_case("inspect_reports_consistent_state", &what, || {
                let mut cluster = exercised_cluster::<P>(replicas, seed);
                let is_idle = |cluster: &CoreCluster<P>| {
                    (0..replicas).all(|node| cluster.inspect(node).is_some_and(|inspection| inspection.undecided == 0))
                };
                let became_idle = cluster.run_until(ELECTION * self.liveness, is_idle);
                let inspections: Vec<_> = (0..replicas).filter_map(|node| cluster.inspect(node)).collect();
                assert!(
                    became_idle,
                    "all replicas have applied everything, but Inspection::undecided is not 0 on all of them: {inspections:?}"
                );
                if P::TRAITS.has_leader {
                    let has_one_leader = |cluster: &CoreCluster<P>| {
                        let mut named = (0..replicas).filter_map(|node| cluster.inspect(node)).map(|inspection| inspection.leader);
                        let first = named.next().flatten();
                        first.is_some() && named.all(|leader| leader == first)
                    };
                    let named = cluster.run_until(ELECTION * self.liveness, has_one_leader);
                    assert!(named, "the replicas of an idle group report different leaders: {inspections:?}");
                }
                let (decided, bytes) = (cluster.decided.len() as u64, cluster.decided_bytes());
                for (node, inspection) in inspections.iter().enumerate() {
                    assert!(
                        inspection.retained <= decided,
                        "r{node} retains {} instances, but only {decided} were decided",
                        inspection.retained
                    );
                    let most = bytes + 256 * decided;
                    assert!(
                        inspection.retained_bytes <= most,
                        "r{node} retains {} bytes, but only {bytes} were decided",
                        inspection.retained_bytes
                    );
                }
            });
        }
    }

    /// Checks that a single write's latency matches its closed form when only network delay takes time. An exact closed form must match to
    /// the nanosecond.
    pub fn latencies(&self) {
        let strategy = Strategy::of::<P>();
        for &(name, csv) in PUBLISHED {
            let topology = Topology::parse(csv).expect("a published table");
            let quorums = quorums(&strategy, &topology);
            for (site, seed) in (0..topology.sites.len()).flat_map(|site| (0..2).map(move |seed| (site, seed))) {
                let what = format!("a single write at {} of {name}, seed {seed}", topology.sites[site]);
                self.run_case("single_write_latency_matches_closed_form", &what, || {
                    let measured = measure(strategy, &topology, &[site], false, seed);
                    let write = LoneWrite { site, leader: measured.leader.map(|id| usize::from(id.0)) };
                    let latency = measured.answered[0];
                    let smallest = quorums.size(Phase::Accept).min(quorums.size(Phase::Fast));
                    let least = topology.nearest(smallest, site);
                    assert!(latency >= least, "the write took {latency:?}, less than the round trip to a quorum, {least:?}");
                    match self.latency.map(|form| form(&topology, &quorums, write)) {
                        Some(expected) => {
                            assert_eq!(latency, expected, "left: measured; right: the configured closed form, with {write:?}")
                        }
                        None => check_latency_bounds::<P>(latency, &topology, &quorums, write),
                    }
                });
            }
        }
    }
}

/// Checks an uncontended write's latency against the bounds of [`Traits::delay`](concur_core::Traits).
fn check_latency_bounds<P: Protocol>(latency: Duration, topology: &Topology, quorums: &QuorumSystem, write: LoneWrite) {
    let delay = P::TRAITS.delay;
    assert!(write.leader.is_some() || delay != Delay::Leader, "Traits::delay implies a leader, but no replica has the role \"leader\"");
    let leader = write.leader.unwrap_or(0);
    let least = delay.min_latency(quorums, &topology.rtt, leader, write.site);
    let most = if delay == Delay::Fast { least } else { delay.max_latency(quorums, &topology.rtt, leader, write.site) };
    assert!(
        (least..=most).contains(&latency),
        "the write took {latency:?}, but Traits::delay, {delay:?}, implies {least:?} to {most:?}, with {write:?}"
    );
}
