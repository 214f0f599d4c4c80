//! Checks restarts: after every step of a run, the test recovers copies of a core from its persisted records.

use super::ConformanceSuite;
use crate::cluster::trace::list_replicas;
use crate::core_cluster::{ClusterConfig, Conditions, CoreCluster, RecoverySource, SurvivingState, replica_id};
use crate::panic_guard::{catch_panic, raise};
use concur_base::{Protocol, ReplicaSet, Rng, Strategy};

/// The number of steps in a run. The test checks after each.
const STEP_COUNT: usize = 1_000;
/// The number of steps between power losses of the whole group.
const POWER_LOSS_INTERVAL: usize = 50;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that a restart loses no state.
    ///
    /// After every step, copies of the core that took it are recovered from its durable records, from all its records, and from a fresh
    /// checkpoint. Each must start, report no lower ballot, and decide nothing differently.
    ///
    /// Periodically the whole group loses power and recovers, from full logs and from checkpoints. As many replicas as the quorums tolerate
    /// stay down at first. The others must reach the same decisions again and make progress.
    pub fn restarts(&self) {
        for (replica_count, seed) in [(1, 1), (3, 2), (3, 3), (5, 4)] {
            let case_name = format!("{replica_count} cores, seed {seed}");
            let config = ClusterConfig { retained_bytes_max: 1_000, ..ClusterConfig::new(Strategy::of::<P>(), replica_count, seed) };
            self.run_cores("restart_from_records_loses_no_state", &case_name, &config, |cluster| {
                run_restarts(cluster, self.tolerated_failures(cluster), self.liveness)
            });
        }
    }
}

fn run_restarts(cluster: &mut CoreCluster, tolerated_failures: usize, elections: u32) {
    let replica_count = cluster.replica_count();
    cluster.set_conditions(Conditions::lossy(replica_count, 30_000, 50_000));
    let mut rng = Rng::new(cluster.cluster_config.seed);
    let random_node = |rng: &mut Rng| rng.below(replica_count as u64) as usize;
    for step in 0..STEP_COUNT {
        match rng.below(120) {
            0..6 => drop(cluster.submit_write(random_node(&mut rng), (step % 3) as u8)),
            6 => cluster.write_checkpoint(random_node(&mut rng)),
            7 => cluster.crash(random_node(&mut rng)),
            8..12 => cluster.start_all(),
            12 => cluster.submit_read(random_node(&mut rng), 1),
            _ => {}
        }
        if let Some(node) = cluster.step() {
            for source in [RecoverySource::Durable, RecoverySource::AllRecords, RecoverySource::Checkpoint] {
                cluster.check_recovered_copy(node, source);
            }
        }
        if step % POWER_LOSS_INTERVAL == POWER_LOSS_INTERVAL - 1 {
            let absent_nodes = (0..tolerated_failures).map(|offset| replica_id((step / POWER_LOSS_INTERVAL + offset) % replica_count));
            check_power_loss(cluster, absent_nodes.collect(), elections);
        }
    }
}

/// After a power loss, the group must apply a new write without the absent replicas and contradict nothing applied before. Once they are
/// back, it must apply everything that any replica had applied.
fn check_power_loss(cluster: &mut CoreCluster, absent_nodes: ReplicaSet, elections: u32) {
    let survivor = (0..cluster.replica_count()).find(|&node| !absent_nodes.contains(replica_id(node))).unwrap_or(0);
    for surviving_state in [SurvivingState::Records, SurvivingState::LastCheckpoint, SurvivingState::CurrentCheckpoint] {
        let mut situation = format!("after the group recovered from {}", surviving_state.describe());
        if !absent_nodes.is_empty() {
            situation += &format!(", at first without {}", list_replicas(absent_nodes));
        }
        let mut copy = cluster.after_power_loss(surviving_state);
        let result = catch_panic(|| {
            copy.start_all_except(absent_nodes);
            copy.submit_write(survivor, 0);
            copy.expect_progress(elections, &situation);
            copy.start_all();
            copy.expect_convergence(elections, &situation);
        });
        if let Err(violation) = result {
            // The report shows the trace and the states of the copy.
            *cluster = copy;
            raise(violation.kind, violation.message);
        }
    }
}
