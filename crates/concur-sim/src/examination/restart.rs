//! Checks restarts: after every step of a run, the test recovers copies of a core from its persisted records.

use super::ConformanceSuite;
use super::core_cluster::{ClusterConfig, CoreCluster, ELECTION_TIMEOUT, RecoverySource, SurvivingState};
use concur_core::{Protocol, ReplicaId, ReplicaSet, Rng};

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
            self.run_case("restart_from_records_loses_no_state", &case_name, || self.run_restarts(replica_count, seed));
        }
    }

    fn run_restarts(&self, replica_count: usize, seed: u64) {
        let (loss_per_million, duplicates_per_million) = (if replica_count == 1 { 0 } else { 30_000 }, 50_000);
        let mut cluster = CoreCluster::<P>::new(ClusterConfig {
            replica_count,
            seed,
            loss_per_million,
            duplicates_per_million,
            retained_bytes_max: 1_000,
        });
        let mut rng = Rng::new(seed);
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
                check_recovered_copies(&mut cluster, node, step);
            }
            if step % POWER_LOSS_INTERVAL == POWER_LOSS_INTERVAL - 1 {
                let tolerated_failures = cluster.config(0).quorums.tolerated_failures();
                let absent_nodes: ReplicaSet = (0..tolerated_failures)
                    .map(|offset| ReplicaId(((step / POWER_LOSS_INTERVAL + offset) % replica_count) as u8))
                    .collect();
                for surviving_state in [SurvivingState::Records, SurvivingState::LastCheckpoint, SurvivingState::CurrentCheckpoint] {
                    self.check_recovery(cluster.after_power_loss(surviving_state, absent_nodes), step, surviving_state, absent_nodes);
                }
            }
        }
    }

    /// After a power loss, the group must apply a new write without the absent replicas and contradict nothing applied before. Once they
    /// are back, it must apply everything that any replica had applied.
    fn check_recovery(&self, mut cluster: CoreCluster<P>, step: usize, surviving_state: SurvivingState, absent_nodes: ReplicaSet) {
        let (decided_before, timeout) = (cluster.decisions.len(), ELECTION_TIMEOUT * self.liveness);
        let survivor = (0..cluster.cluster_config.replica_count).find(|&node| !absent_nodes.contains(ReplicaId(node as u8))).unwrap_or(0);
        cluster.submit_write(survivor, 0);
        let has_progressed = cluster.run_until(timeout, CoreCluster::is_all_applied);
        cluster.start_all();
        let has_caught_up = has_progressed && cluster.run_until(timeout, CoreCluster::has_converged);
        let inspections: Vec<_> = (0..cluster.cluster_config.replica_count).map(|node| cluster.inspect(node)).collect();
        assert!(
            has_caught_up && cluster.decisions.len() > decided_before,
            "after step {step}, the group lost power and recovered from {}, at first without {absent_nodes:?}: {} within {} election timeouts; {inspections:?}",
            describe_surviving_state(surviving_state),
            if has_progressed { "the replicas did not converge" } else { "a new write was not applied" },
            self.liveness
        );
    }
}

/// Checks that recovered copies of a core start, report no lower ballot, and decide nothing differently. A decision that a copy derives
/// from durable records binds all replicas from then on, even if the running core has not reported it yet.
fn check_recovered_copies<P: Protocol>(cluster: &mut CoreCluster<P>, node: usize, step: usize) {
    let ballot = cluster.inspect(node).map_or(0, |ballot| ballot.ballot);
    for source in [RecoverySource::Durable, RecoverySource::AllRecords, RecoverySource::Checkpoint] {
        let context = format!("after step {step}, r{node} recovered from {}", describe_source(source));
        let (inspection, decisions) = cluster.recover_copy(node, source).unwrap_or_else(|error| panic!("{context}: {error}"));
        for (instance, value, order) in decisions {
            let earlier_decision = cluster.decisions.get(&instance);
            let is_same = earlier_decision.is_none_or(|(first_value, first_order)| *first_value == value && *first_order == order);
            assert!(is_same, "{context}: it decides {instance} as {value:?} {order:?}, but the earlier decision is {earlier_decision:?}");
            if source == RecoverySource::Durable {
                cluster.decisions.insert(instance, (value, order));
            }
        }
        let has_ballot_decreased = P::TRAITS.has_leader && source != RecoverySource::Durable && inspection.ballot < ballot;
        assert!(!has_ballot_decreased, "{context}: its ballot is {}, but {ballot} was persisted", inspection.ballot);
    }
}

fn describe_source(source: RecoverySource) -> &'static str {
    match source {
        RecoverySource::Durable => "its durable records",
        RecoverySource::AllRecords => "all its records so far",
        RecoverySource::Checkpoint => "checkpoint()",
    }
}

fn describe_surviving_state(surviving_state: SurvivingState) -> &'static str {
    match surviving_state {
        SurvivingState::Records => "all its durable records",
        SurvivingState::LastCheckpoint => "its last checkpoints and the records after them",
        SurvivingState::CurrentCheckpoint => "fresh checkpoints",
    }
}
