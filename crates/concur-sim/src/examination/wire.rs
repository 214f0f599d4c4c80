//! Checks messages and records: round trips, truncated and corrupted bytes, stale messages, and messages from non-members.

use super::ConformanceSuite;
use super::core_cluster::{CoreCluster, ELECTION, Encodings, Setup};
use bytes::Bytes;
use concur_core::{
    AnyBoot, AnyEffect, AnyInput, BootCount, Config, Epoch, Mark, Protocol, ReplicaId, Rng, StartContext, Strategy, Time, Wire,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of corrupted variants that are tried for each encoding.
const FLIPS: usize = 24;
/// The most distinct encodings that are checked.
const ENCODINGS_MAX: usize = 600;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that every message and record of a run round-trips, and that decoding truncated or corrupted bytes never panics. Stale
    /// messages, undecodable ones and those from non-members must not disturb a core.
    pub fn wire(&self) {
        for (replicas, seed) in [(3, 11), (5, 12)] {
            let what = format!("{replicas} cores, seed {seed}");
            self.run_case("encodings_round_trip_and_garbage_is_dropped", &what, || {
                let (mut cluster, mut rng) = (exercised_cluster::<P>(replicas, seed), Rng::new(seed));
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
        let sent = cluster.sent.clone();
        for (from, to, message) in sent {
            cluster.deliver(from, to, message);
        }
        let non_member = ReplicaId(63);
        for bytes in encodings.messages.iter().take(ENCODINGS_MAX) {
            for _ in 0..4 {
                let flipped = flip_bits(bytes, rng);
                if let Ok(message) = P::Message::from_bytes(&flipped) {
                    cluster.deliver(non_member, 0, message);
                }
            }
        }
        cluster.write(0, 0);
        let progressed = cluster.run_until(ELECTION * self.liveness, |cluster| cluster.is_all_applied() && cluster.has_converged());
        assert!(
            progressed,
            "after stale messages and messages from non-members, a write was not applied everywhere within {} election timeouts",
            self.liveness
        );
    }
}

/// A group that has run a workload with faults and is idle again.
pub(super) fn exercised_cluster<P: Protocol>(replicas: usize, seed: u64) -> CoreCluster<P> {
    let mut cluster =
        CoreCluster::<P>::new(Setup { replicas, seed, loss_per_million: 20_000, duplicates_per_million: 20_000, retained_bytes_max: 300 });
    let mut rng = Rng::new(seed);
    for _ in 0..1_500 {
        let node = rng.below(replicas as u64) as usize;
        match rng.below(200) {
            0..16 => drop(cluster.write(node, (seed + cluster.decided.len() as u64) as u8 % 3)),
            16..20 => cluster.read(node, 1),
            20 => cluster.write_checkpoint(node),
            21 => cluster.crash(node),
            22..30 => cluster.start_all(),
            _ => {}
        }
        cluster.step();
    }
    cluster.start_all();
    let became_idle = cluster.run_until(ELECTION * 200, |cluster| cluster.is_all_applied() && cluster.has_converged());
    assert!(became_idle, "the group did not become idle within 200 election timeouts at 2% message loss");
    cluster
}

fn check_encodings<T: Wire + std::fmt::Debug>(what: &str, all: &BTreeSet<Bytes>, rng: &mut Rng) {
    assert!(!all.is_empty(), "no {what} occurred");
    let step = all.len().div_ceil(ENCODINGS_MAX);
    for bytes in all.iter().step_by(step) {
        let decoded = T::from_bytes(bytes).unwrap_or_else(|error| panic!("a {what} cannot be decoded: {error}: {bytes:02x?}"));
        assert_eq!(decoded.to_bytes(), bytes, "a {what} does not round-trip: {decoded:?}");
        for length in 0..bytes.len() {
            let _ = T::from_bytes(&bytes.slice(..length));
        }
        for _ in 0..FLIPS {
            if let Ok(other) = T::from_bytes(&flip_bits(bytes, rng)) {
                let _ = other.to_bytes();
            }
        }
    }
}

/// Checks that undecodable bytes have no effect: nothing is persisted, sent or decided.
fn check_undecodable<P: Protocol>(encodings: &Encodings, config: Config, rng: &mut Rng) {
    let strategy = Strategy::of::<P>();
    let boot = AnyBoot { records: Vec::new(), mark: Mark::start(Epoch(1)), first: None, fresh: false, boot: BootCount(1) };
    let start = StartContext { now: Time(1), rng: Rng::new(1), config: Arc::new(config) };
    let mut out = Vec::new();
    let mut core = (strategy.recover)(boot, start, &mut out).expect("a new core starts");
    for bytes in encodings.messages.iter().take(ENCODINGS_MAX) {
        for bytes in [flip_bits(bytes, rng), bytes.slice(..bytes.len() / 2), Bytes::from([&bytes[..], &[0]].concat())] {
            if P::Message::from_bytes(&bytes).is_ok() {
                continue;
            }
            out.clear();
            let before = core.inspect();
            core.step(Time(2), AnyInput::Receive { from: ReplicaId(1), message: bytes.clone() }, &mut out);
            let dropped = out.iter().all(|effect| matches!(effect, AnyEffect::Dropped { .. }));
            assert!(dropped && core.inspect() == before, "an undecodable message had an effect: {bytes:02x?}");
        }
    }
}

fn flip_bits(bytes: &Bytes, rng: &mut Rng) -> Bytes {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.between(1, 3) {
        let (at, bit) = (rng.below(bytes.len() as u64) as usize, rng.below(8));
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << bit;
        }
    }
    bytes.into()
}
