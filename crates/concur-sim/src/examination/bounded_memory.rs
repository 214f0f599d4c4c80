//! Checks that memory stays bounded while a replica is absent.
//!
//! The test runs whole replicas, with the real log and truncation rules. It kills one, and the others decide over a thousand batches. A
//! protocol that truncates by itself keeps about the configured amount. Where a protocol must keep whatever a voter lacks, the replicas
//! make the absent voter an observer.

use super::ConformanceSuite;
use crate::fault::{Episode, Fault};
use crate::outcome::{Outcome, RetentionSample, Verdict};
use crate::schedule::{Client, Network, Operation, OperationKind, Options, Schedule};
use crate::store::{Ordering, StoreKind};
use crate::world::World;
use concur_core::{Ordering as Order, Protocol, ReplicaId, ReplicaSet};
use std::time::Duration;

const CLIENTS: u32 = 4;
const WRITES_PER_CLIENT: u32 = 300;
/// The start and end of the replica's absence.
const ABSENCE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
const ELECTION: Duration = Duration::from_millis(200);
/// The retention for lagging replicas: about thirty batches, and the empty slots between them.
const RETAINED_BYTES_MAX: usize = 2_048;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that memory stays bounded while one of three replicas is absent and the others decide over a thousand batches. Near the end
    /// of the absence they may retain only a small part, and the replica must catch up when it returns.
    pub fn bounded_memory(&self) {
        for absent in [0, 2] {
            let test = "memory_is_bounded_while_a_replica_is_absent";
            self.run_case(test, &format!("3 replicas, r{absent} is absent"), || {
                let schedule = schedule::<P>(absent);
                let (outcome, samples) = World::new(&StoreKind, &schedule, false).run_sampled();
                check_retention(&outcome, &samples, absent);
            });
        }
    }
}

fn check_retention(outcome: &Outcome, samples: &[RetentionSample], absent: usize) {
    assert!(outcome.verdict == Verdict::Valid, "the replica must catch up without a violation: {:?}", outcome.verdict);
    let check_from = ABSENCE.0 + (ABSENCE.1 - ABSENCE.0) * 3 / 4;
    let batches = u64::from(CLIENTS * WRITES_PER_CLIENT);
    assert!(outcome.completed >= batches, "only {} of {batches} writes completed", outcome.completed);
    for sample in samples.iter().filter(|sample| sample.node != absent && sample.at >= check_from && sample.at <= ABSENCE.1) {
        let RetentionSample { at, node, retained, retained_bytes } = sample;
        assert!(
            *retained <= batches / 8,
            "at {at:?}, r{node} retains {retained} instances for {batches} batches, although all are applied"
        );
        let limit = 4 * RETAINED_BYTES_MAX as u64 + 128 * batches / 8;
        assert!(*retained_bytes <= limit, "at {at:?}, r{node} retains {retained_bytes} bytes, and the limit is {limit}");
    }
}

/// A schedule in which clients at the remaining replicas write short values sequentially, one per batch.
fn schedule<P: Protocol>(absent: usize) -> Schedule {
    let options = Options { replicas: Some(3), ordering: Some(Ordering::PerKey), faults: Vec::new(), ..Options::of::<P>() };
    let spec = Schedule::draw(&options, 7);
    let one_way = vec![vec![Duration::from_micros(300); 3]; 3];
    let network = Network { one_way, jitter: Duration::ZERO, loss_per_million: 0, client: Duration::from_micros(50) };
    let mut tuning = spec.tuning.clone();
    (tuning.heartbeat, tuning.election) = (ELECTION / 5, ELECTION);
    (tuning.step_max, tuning.window_max, tuning.batches_in_flight_max, tuning.batch_commands_max) = (Duration::ZERO, 64, 8, 1);
    (tuning.retained_bytes_max, tuning.feed_bytes_max, tuning.message_bytes_max) = (RETAINED_BYTES_MAX, RETAINED_BYTES_MAX, 8_192);
    (tuning.sync, tuning.engine) =
        ((Duration::from_micros(100), Duration::from_micros(200)), (Duration::from_millis(1), Duration::from_millis(2)));
    (tuning.volume, tuning.unawaited_max) = (concur_network::Volume::Broadcast, 0);
    // If the protocol retains everything that a voter lacks, an absent voter is demoted to an observer.
    tuning.absence_max = (P::TRAITS.order == Order::Partial).then_some(ELECTION * 8);
    let think = (ABSENCE.1 - ABSENCE.0) * 2 / 3 / WRITES_PER_CLIENT;
    let operation = |number: u32| {
        let think = if number == 0 { ABSENCE.0 + ELECTION } else { think };
        Operation { number, act: OperationKind::Put, key: (number % 5) as u8, think, padding: 0 }
    };
    let homes: Vec<u8> = (0..3).filter(|&node| usize::from(node) != absent).collect();
    let client = |index: u32| Client {
        home: ReplicaId(homes[index as usize % homes.len()]),
        moves: false,
        session: false,
        operations: (0..WRITES_PER_CLIENT).map(operation).collect(),
    };
    let episode = Episode {
        fault: Fault::Kill,
        start: ABSENCE.0,
        lasts: ABSENCE.1 - ABSENCE.0,
        nodes: ReplicaSet::one(ReplicaId(absent as u8)),
        strength: 1,
    };
    let clients = (0..CLIENTS).map(client).collect();
    Schedule { network, tuning, sizes: None, clients, keys: 7, episodes: vec![episode], healed: ABSENCE.1 + ELECTION, ..spec }
}
