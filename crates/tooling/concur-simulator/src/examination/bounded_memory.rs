//! Checks that memory stays bounded while a replica is absent.
//!
//! The test runs whole replicas, with the real log and truncation rules. It kills one, and the others decide over a thousand batches. A
//! protocol that truncates by itself retains about the configured amount. Where a protocol must retain every instance that a voter lacks,
//! the replicas demote the absent voter to an observer.

use super::ConformanceSuite;
use crate::fault::{Episode, Fault};
use crate::outcome::{Outcome, RetentionSample, Verdict};
use crate::panic_guard::raise;
use crate::schedule::{Client, Network, Operation, OperationKind, Options, Schedule};
use crate::store::{Ordering, StoreKind};
use crate::world::World;
use concur_base::{Ordering as Order, Protocol, ReplicaId, ReplicaSet};
use std::time::Duration;

const CLIENT_COUNT: u32 = 4;
const WRITES_PER_CLIENT: u32 = 300;
/// The start and end of the replica's absence.
const ABSENCE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
const ELECTION_TIMEOUT: Duration = Duration::from_millis(200);
/// The retention for lagging replicas: about thirty batches, and the empty slots between them.
const RETAINED_BYTES_MAX: usize = 2_048;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that memory stays bounded while one of three replicas is absent and the others decide over a thousand batches. Near the end
    /// of the absence they may retain only a small part, and the replica must catch up when it returns.
    pub fn bounded_memory(&self) {
        for absent_node in [0, 2] {
            let mut schedule = absence_schedule::<P>(absent_node);
            let mut case_name = format!("3 replicas, r{absent_node} is absent");
            if !self.tolerates_failures {
                schedule.episodes.clear();
                case_name = format!("3 replicas, r{absent_node} has no clients");
            }
            let check = || {
                let (outcome, samples) = World::new(&StoreKind, &schedule, false).run_sampled();
                check_retention(&outcome, &samples, absent_node);
            };
            let trace = || (crate::run_traced(&schedule).1, schedule.machine_count());
            self.run_case("memory_is_bounded_while_a_replica_is_absent", &case_name, "bounds", trace, check);
        }
    }
}

fn check_retention(outcome: &Outcome, samples: &[RetentionSample], absent_node: usize) {
    match &outcome.verdict {
        Verdict::Valid => {}
        Verdict::Violated(violation) => raise(violation.kind, violation.message.clone()),
        Verdict::Unknown(message) => raise("unknown", message.clone()),
    }
    let check_from = ABSENCE.0 + (ABSENCE.1 - ABSENCE.0) * 3 / 4;
    let batch_count = u64::from(CLIENT_COUNT * WRITES_PER_CLIENT);
    if outcome.completed < batch_count {
        raise("liveness", format!("only {} of {batch_count} writes completed", outcome.completed));
    }
    for sample in samples.iter().filter(|sample| sample.node != absent_node && sample.at >= check_from && sample.at <= ABSENCE.1) {
        let RetentionSample { at, node, retained_instances, retained_bytes } = sample;
        if *retained_instances > batch_count / 8 {
            let retention = format!("{retained_instances} instances for {batch_count} batches");
            raise("bounds", format!("at {at:?}, r{node} retains {retention}, although all are applied"));
        }
        let limit_bytes = 4 * RETAINED_BYTES_MAX as u64 + 128 * batch_count / 8;
        if *retained_bytes > limit_bytes {
            raise("bounds", format!("at {at:?}, r{node} retains {retained_bytes} bytes, and the limit is {limit_bytes}"));
        }
    }
}

/// A schedule in which clients at the remaining replicas write short values sequentially, one per batch.
fn absence_schedule<P: Protocol>(absent_node: usize) -> Schedule {
    let options = Options { replicas: Some(3), ordering: Some(Ordering::PerKey), faults: Vec::new(), ..Options::of::<P>() };
    let base_schedule = Schedule::generate(&options, 7);
    let one_way = vec![vec![Duration::from_micros(300); 3]; 3];
    let network = Network { one_way, jitter: Duration::ZERO, loss_per_million: 0, client: Duration::from_micros(50) };
    let mut tuning = base_schedule.tuning.clone();
    (tuning.heartbeat, tuning.election) = (ELECTION_TIMEOUT / 5, ELECTION_TIMEOUT);
    (tuning.step_max, tuning.window_max, tuning.batches_in_flight_max, tuning.batch_commands_max) = (Duration::ZERO, 64, 8, 1);
    (tuning.retained_bytes_max, tuning.feed_bytes_max, tuning.message_bytes_max) = (RETAINED_BYTES_MAX, RETAINED_BYTES_MAX, 8_192);
    (tuning.sync, tuning.engine) =
        ((Duration::from_micros(100), Duration::from_micros(200)), (Duration::from_millis(1), Duration::from_millis(2)));
    (tuning.volume, tuning.unawaited_max) = (concur_network::Fanout::Broadcast, 0);
    // If the protocol retains everything that a voter lacks, an absent voter is demoted to an observer.
    tuning.absence_max = (P::TRAITS.order == Order::Partial).then_some(ELECTION_TIMEOUT * 8);
    let think_time = (ABSENCE.1 - ABSENCE.0) * 2 / 3 / WRITES_PER_CLIENT;
    let operation = |number: u32| {
        let think_time = if number == 0 { ABSENCE.0 + ELECTION_TIMEOUT } else { think_time };
        Operation { number, act: OperationKind::Put, key: (number % 5) as u8, think: think_time, padding: 0 }
    };
    let remaining_nodes: Vec<u8> = (0..3).filter(|&node| usize::from(node) != absent_node).collect();
    let client = |index: u32| Client {
        home: ReplicaId(remaining_nodes[index as usize % remaining_nodes.len()]),
        moves: false,
        session: false,
        operations: (0..WRITES_PER_CLIENT).map(operation).collect(),
    };
    let episode = Episode {
        fault: Fault::Kill,
        start: ABSENCE.0,
        lasts: ABSENCE.1 - ABSENCE.0,
        nodes: ReplicaSet::one(ReplicaId(absent_node as u8)),
        strength: 1,
    };
    let clients = (0..CLIENT_COUNT).map(client).collect();
    Schedule {
        network,
        tuning,
        sizes: None,
        clients,
        keys: 7,
        episodes: vec![episode],
        healed: ABSENCE.1 + ELECTION_TIMEOUT,
        ..base_schedule
    }
}
