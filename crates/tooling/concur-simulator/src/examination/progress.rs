//! Checks the time to recover from failures, and the inspection of an idle core.

use super::ConformanceSuite;
use super::wire::exercise;
use crate::core_cluster::{ClusterConfig, CoreCluster, ELECTION_TIMEOUT};
use crate::panic_guard::raise;
use concur_base::{Inspection, Protocol, Strategy};
use std::time::Duration;

/// The number of seeds for each group size and set of failed replicas.
const SEEDS_PER_CASE: u64 = 3;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that a new group applies a write within the bound. The survivors must do the same after as many replicas as the quorums
    /// tolerate fail at once, starting at any replica.
    pub fn liveness_within_its_bound(&self) {
        let mut longest_latency = Duration::ZERO;
        for (replica_count, first_failed, seed) in
            [3, 4, 5, 7].into_iter().flat_map(|n| (0..n).flat_map(move |v| (0..SEEDS_PER_CASE).map(move |s| (n, v, s))))
        {
            let case_name = format!("{replica_count} cores, seed {seed}, with failures starting at r{first_failed}");
            let config = ClusterConfig::new(Strategy::of::<P>(), replica_count, seed);
            let latency = self.run_cores("survivors_make_progress_within_the_bound", &case_name, &config, |cluster| {
                self.measure_recovery(cluster, first_failed)
            });
            longest_latency = longest_latency.max(latency);
        }
        let election_count = longest_latency.as_secs_f64() / ELECTION_TIMEOUT.as_secs_f64();
        println!("{}: the slowest write took {election_count:.1} election timeouts, and the limit is {}", P::TRAITS.name, self.liveness);
    }

    fn measure_recovery(&self, cluster: &mut CoreCluster, first_failed: usize) -> Duration {
        let replica_count = cluster.replica_count();
        let mut longest_latency = Duration::ZERO;
        let mut write_and_wait = |cluster: &mut CoreCluster, node: usize, situation: &str| {
            cluster.submit_write(node, 0);
            let submitted_at = cluster.now;
            cluster.expect_progress(self.liveness, situation);
            longest_latency = longest_latency.max(cluster.now.since(submitted_at));
        };
        write_and_wait(cluster, first_failed, "in a new group");
        let tolerated_failures = self.tolerated_failures(cluster);
        (0..tolerated_failures).for_each(|offset| cluster.crash((first_failed + offset) % replica_count));
        write_and_wait(cluster, (first_failed + tolerated_failures) % replica_count, "after failures that the quorums tolerate");
        cluster.start_all();
        write_and_wait(cluster, first_failed, "after all replicas restarted");
        cluster.expect_convergence(self.liveness, "after all replicas restarted");
        longest_latency
    }

    /// Checks the inspection. In an idle group nothing is undecided, all replicas report the same leader if there is one, and the reported
    /// retention is plausible. In a busy group, roles and ballots are consistent after every step.
    pub fn inspection(&self) {
        for (replica_count, seed) in [(3, 21), (5, 22)] {
            let case_name = format!("{replica_count} cores, seed {seed}");
            let config = ClusterConfig { retained_bytes_max: 300, ..ClusterConfig::new(Strategy::of::<P>(), replica_count, seed) };
            self.run_cores("inspect_reports_consistent_state", &case_name, &config, |cluster| {
                exercise(cluster);
                check_idle_inspections(cluster, ELECTION_TIMEOUT * self.liveness);
            });
        }
    }
}

fn check_idle_inspections(cluster: &mut CoreCluster, timeout: Duration) {
    if !cluster.run_until(timeout, |cluster| inspections(cluster).iter().all(|inspection| inspection.undecided == 0)) {
        raise("inspection", "all replicas have applied everything, but Inspection::undecided is not 0 on all of them".to_owned());
    }
    let idle_inspections = inspections(cluster);

    let leaders = |cluster: &CoreCluster| inspections(cluster).iter().map(|inspection| inspection.leader).collect::<Vec<_>>();
    let has_one_leader = |cluster: &CoreCluster| {
        let leaders = leaders(cluster);
        leaders[0].is_some() && leaders.iter().all(|leader| *leader == leaders[0])
    };
    if cluster.cluster_config.strategy.traits.has_leader && !cluster.run_until(timeout, has_one_leader) {
        raise("inspection", format!("the replicas of an idle group report different leaders: {:?}", leaders(cluster)));
    }

    let (decided_count, decided_bytes) = (cluster.decided_count(), cluster.decided_bytes());
    for (node, Inspection { retained, retained_bytes, .. }) in idle_inspections.into_iter().enumerate() {
        if retained > decided_count {
            raise("inspection", format!("r{node} retains {retained} instances, but only {decided_count} were decided"));
        }
        if retained_bytes > decided_bytes + 256 * decided_count {
            raise("inspection", format!("r{node} retains {retained_bytes} bytes, but only {decided_bytes} were decided"));
        }
    }
}

fn inspections(cluster: &CoreCluster) -> Vec<Inspection> {
    (0..cluster.replica_count()).filter_map(|node| cluster.inspect(node)).collect()
}
