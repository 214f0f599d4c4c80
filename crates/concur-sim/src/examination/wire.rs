//! Checks messages and records: round trips, truncated and corrupted bytes, stale messages, and messages from non-members.

use super::ConformanceSuite;
use super::core_cluster::{ClusterConfig, CoreCluster, ELECTION_TIMEOUT, Encodings};
use bytes::Bytes;
use concur_core::{
    AnyBoot, AnyEffect, AnyInput, BootCount, Config, Epoch, Mark, Protocol, ReplicaId, Rng, StartContext, Strategy, Time, Wire,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of corrupted variants that are tried for each encoding.
const CORRUPTIONS_PER_ENCODING: usize = 24;
/// The most distinct encodings that are checked.
const ENCODINGS_MAX: usize = 600;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that every message and record of a run round-trips, and that decoding truncated or corrupted bytes never panics. Stale
    /// messages, undecodable ones and those from non-members must not disturb a core.
    pub fn wire(&self) {
        for (replica_count, seed) in [(3, 11), (5, 12)] {
            let case_name = format!("{replica_count} cores, seed {seed}");
            self.run_case("encodings_round_trip_and_garbage_is_dropped", &case_name, || {
                let (mut cluster, mut rng) = (exercised_cluster::<P>(replica_count, seed), Rng::new(seed));
                let encodings = cluster.encodings.clone();
                check_encodings::<P::Message>("message", &encodings.messages, &mut rng);
                check_encodings::<P::Record>("record", &encodings.records, &mut rng);
                check_undecodable::<P>(&encodings, cluster.config(0), &mut rng);
                self.check_stale_messages(&mut cluster, &encodings, &mut rng);
            });
        }
    }

    /// Delivers every message again, some as if from a non-member. The group must still make progress.
    fn check_stale_messages(&self, cluster: &mut CoreCluster<P>, encodings: &Encodings, rng: &mut Rng) {
        let sent = cluster.sent_messages.clone();
        for (from, to, message) in sent {
            cluster.deliver(from, to, message);
        }
        let non_member = ReplicaId(63);
        for bytes in encodings.messages.iter().take(ENCODINGS_MAX) {
            for _ in 0..4 {
                let corrupted_bytes = flip_bits(bytes, rng);
                if let Ok(message) = P::Message::from_bytes(&corrupted_bytes) {
                    cluster.deliver(non_member, 0, message);
                }
            }
        }
        cluster.submit_write(0, 0);
        let has_progressed =
            cluster.run_until(ELECTION_TIMEOUT * self.liveness, |cluster| cluster.is_all_applied() && cluster.has_converged());
        assert!(
            has_progressed,
            "after stale messages and messages from non-members, a write was not applied everywhere within {} election timeouts",
            self.liveness
        );
    }
}

/// A group that has run a workload with faults and is idle again.
pub(super) fn exercised_cluster<P: Protocol>(replica_count: usize, seed: u64) -> CoreCluster<P> {
    let mut cluster = CoreCluster::<P>::new(ClusterConfig {
        replica_count,
        seed,
        loss_per_million: 20_000,
        duplicates_per_million: 20_000,
        retained_bytes_max: 300,
    });
    let mut rng = Rng::new(seed);
    for _ in 0..1_500 {
        let node = rng.below(replica_count as u64) as usize;
        match rng.below(200) {
            0..16 => drop(cluster.submit_write(node, (seed + cluster.decisions.len() as u64) as u8 % 3)),
            16..20 => cluster.submit_read(node, 1),
            20 => cluster.write_checkpoint(node),
            21 => cluster.crash(node),
            22..30 => cluster.start_all(),
            _ => {}
        }
        cluster.step();
    }
    cluster.start_all();
    let became_idle = cluster.run_until(ELECTION_TIMEOUT * 200, |cluster| cluster.is_all_applied() && cluster.has_converged());
    assert!(became_idle, "the group did not become idle within 200 election timeouts at 2% message loss");
    cluster
}

fn check_encodings<T: Wire + std::fmt::Debug>(kind: &str, encodings: &BTreeSet<Bytes>, rng: &mut Rng) {
    assert!(!encodings.is_empty(), "no {kind} occurred");
    let step = encodings.len().div_ceil(ENCODINGS_MAX);
    for bytes in encodings.iter().step_by(step) {
        let decoded = T::from_bytes(bytes).unwrap_or_else(|error| panic!("a {kind} cannot be decoded: {error}: {bytes:02x?}"));
        assert_eq!(decoded.to_bytes(), bytes, "a {kind} does not round-trip: {decoded:?}");
        for length in 0..bytes.len() {
            let _ = T::from_bytes(&bytes.slice(..length));
        }
        for _ in 0..CORRUPTIONS_PER_ENCODING {
            if let Ok(corrupted_value) = T::from_bytes(&flip_bits(bytes, rng)) {
                let _ = corrupted_value.to_bytes();
            }
        }
    }
}

/// Checks that undecodable bytes have no effect: nothing is persisted, sent or decided.
fn check_undecodable<P: Protocol>(encodings: &Encodings, config: Config, rng: &mut Rng) {
    let strategy = Strategy::of::<P>();
    let boot = AnyBoot { records: Vec::new(), mark: Mark::start(Epoch(1)), first: None, fresh: false, boot: BootCount(1) };
    let start = StartContext { now: Time(1), rng: Rng::new(1), config: Arc::new(config) };
    let mut effects = Vec::new();
    let mut core = (strategy.recover)(boot, start, &mut effects).expect("a new core starts");
    for bytes in encodings.messages.iter().take(ENCODINGS_MAX) {
        for bytes in [flip_bits(bytes, rng), bytes.slice(..bytes.len() / 2), Bytes::from([&bytes[..], &[0]].concat())] {
            if P::Message::from_bytes(&bytes).is_ok() {
                continue;
            }
            effects.clear();
            let inspection_before = core.inspect();
            core.step(Time(2), AnyInput::Receive { from: ReplicaId(1), message: bytes.clone() }, &mut effects);
            let is_dropped = effects.iter().all(|effect| matches!(effect, AnyEffect::Dropped { .. }));
            assert!(is_dropped && core.inspect() == inspection_before, "an undecodable message had an effect: {bytes:02x?}");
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
