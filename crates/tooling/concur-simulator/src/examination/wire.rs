//! Checks messages and records: round trips, truncated and corrupted bytes, stale messages, and messages from non-members.

use super::ConformanceSuite;
use crate::core_cluster::{ClusterConfig, Conditions, CoreCluster, replica_id};
use crate::panic_guard::{catch_panic, raise};
use bytes::Bytes;
use concur_base::{AnyBoot, AnyEffect, AnyInput, BootCount, Epoch, Mark, Protocol, ReplicaId, Rng, StartContext, Strategy, Time, Wire};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of corrupted variants that are tried for each encoding.
const CORRUPTIONS_PER_ENCODING: usize = 24;
/// The most distinct encodings that are checked.
const ENCODINGS_MAX: usize = 600;
/// The most messages that are delivered again.
const STALE_MESSAGES_MAX: usize = 4_000;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that every message and record of a run round-trips, and that decoding truncated or corrupted bytes never panics. Stale
    /// messages, undecodable ones and those from non-members must not disturb a core.
    pub fn wire(&self) {
        for (replica_count, seed) in [(3, 11), (5, 12)] {
            let case_name = format!("{replica_count} cores, seed {seed}");
            let config = ClusterConfig { retained_bytes_max: 300, ..ClusterConfig::new(Strategy::of::<P>(), replica_count, seed) };
            self.run_cores("encodings_round_trip_and_garbage_is_dropped", &case_name, &config, |cluster| {
                exercise(cluster);
                let mut rng = Rng::new(seed);
                let messages: BTreeSet<Bytes> = cluster.sent_messages.iter().map(|message| message.bytes.clone()).collect();
                let epoch_bytes = cluster.config(0).epoch.to_bytes().len();
                let records: BTreeSet<Bytes> = cluster.durable_records().map(|record| record.slice(epoch_bytes..)).collect();
                check_encodings::<P::Message>("message", &messages, &mut rng);
                check_encodings::<P::Record>("record", &records, &mut rng);
                check_undecodable::<P>(&messages, cluster, &mut rng);
                self.check_stale_messages(cluster, &messages, &mut rng);
            });
        }
    }

    /// Delivers every message again, some as if from a non-member. The group must still make progress.
    fn check_stale_messages(&self, cluster: &mut CoreCluster, messages: &BTreeSet<Bytes>, rng: &mut Rng) {
        cluster.trace_note(0, || "and its peers get all earlier messages again".to_owned());
        let sent_messages = cluster.sent_messages.clone();
        for message in sent_messages.into_iter().filter(|message| message.from != message.to).take(STALE_MESSAGES_MAX) {
            cluster.deliver(replica_id(message.from), message.to, message.bytes);
        }
        cluster.trace_note(0, || "gets corrupted messages from a non-member".to_owned());
        let non_member = ReplicaId(63);
        for bytes in messages.iter().take(ENCODINGS_MAX) {
            for _ in 0..4 {
                cluster.deliver(non_member, 0, flip_bits(bytes, rng));
            }
        }
        cluster.submit_write(0, 0);
        let situation = "after stale messages and messages from non-members";
        cluster.expect_progress(self.liveness, situation);
        cluster.expect_convergence(self.liveness, situation);
    }
}

/// Runs a workload with faults, until the group is idle again.
pub(super) fn exercise(cluster: &mut CoreCluster) {
    let (replica_count, seed) = (cluster.replica_count(), cluster.cluster_config.seed);
    cluster.set_conditions(Conditions::lossy(replica_count, 20_000, 20_000));
    let mut rng = Rng::new(seed);
    for _ in 0..1_500 {
        let node = rng.below(replica_count as u64) as usize;
        match rng.below(200) {
            0..16 => drop(cluster.submit_write(node, (seed + cluster.decided_count()) as u8 % 3)),
            16..20 => cluster.submit_read(node, 1),
            20 => cluster.write_checkpoint(node),
            21 => cluster.crash(node),
            22..30 => cluster.start_all(),
            _ => {}
        }
        cluster.step();
    }
    cluster.start_all();
    cluster.expect_progress(200, "at 2% message loss");
    cluster.expect_convergence(200, "at 2% message loss");
}

fn check_encodings<T: Wire + std::fmt::Debug>(kind: &str, encodings: &BTreeSet<Bytes>, rng: &mut Rng) {
    if encodings.is_empty() {
        raise("encoding", format!("no {kind} occurred"));
    }
    let step = encodings.len().div_ceil(ENCODINGS_MAX);
    for bytes in encodings.iter().step_by(step) {
        let decoded = T::from_bytes(bytes)
            .unwrap_or_else(|error| raise("encoding", format!("a {kind} with the tag {:?} cannot be decoded: {error}", bytes.first())));
        if decoded.to_bytes() != bytes {
            raise("encoding", format!("a {kind} does not round-trip: {decoded:?}"));
        }
        let result = catch_panic(|| {
            for length in 0..bytes.len() {
                let _ = T::from_bytes(&bytes.slice(..length));
            }
            for _ in 0..CORRUPTIONS_PER_ENCODING {
                if let Ok(corrupted_value) = T::from_bytes(&flip_bits(bytes, rng)) {
                    let _ = corrupted_value.to_bytes();
                }
            }
        });
        if let Err(panic) = result {
            raise("encoding", format!("the decoder {}; its input was a damaged copy of the {kind} {decoded:?}", panic.message));
        }
    }
}

/// Checks that undecodable bytes have no effect: nothing is persisted, sent or decided.
fn check_undecodable<P: Protocol>(messages: &BTreeSet<Bytes>, cluster: &CoreCluster, rng: &mut Rng) {
    let strategy = Strategy::of::<P>();
    let boot = AnyBoot { records: Vec::new(), mark: Mark::start(Epoch(1)), first: None, fresh: false, boot: BootCount(1) };
    let start = StartContext { now: Time(1), rng: Rng::new(1), config: Arc::new(cluster.config(0)) };
    let mut effects = Vec::new();
    let mut core = (strategy.recover)(boot, start, &mut effects).expect("a new core starts");
    for original in messages.iter().take(ENCODINGS_MAX) {
        for bytes in [flip_bits(original, rng), original.slice(..original.len() / 2), Bytes::from([&original[..], &[0]].concat())] {
            if P::Message::from_bytes(&bytes).is_ok() {
                continue;
            }
            effects.clear();
            let inspection_before = core.inspect();
            core.step(Time(2), AnyInput::Receive { from: ReplicaId(1), message: bytes }, &mut effects);
            let is_dropped = effects.iter().all(|effect| matches!(effect, AnyEffect::Dropped { .. }));
            if !is_dropped || core.inspect() != inspection_before {
                raise("encoding", format!("an undecodable copy of {} had an effect", (strategy.describe)(original)));
            }
        }
    }
}

fn flip_bits(bytes: &Bytes, rng: &mut Rng) -> Bytes {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.between(1, 3) {
        let (offset, bit) = (rng.below(bytes.len() as u64) as usize, rng.below(8));
        if let Some(byte) = bytes.get_mut(offset) {
            *byte ^= 1 << bit;
        }
    }
    bytes.into()
}
