//! EPaxos helpers for the common world: its quorums, lanes and conflicting batches.

use crate::common::{Setup, TestProtocol, batch_with};
use concur_base::*;
use concur_decision::epaxos::EPaxos;
use std::time::Duration;

pub(crate) type World = crate::common::World<EPaxos>;
pub(crate) type SingleReplica = crate::common::SingleReplica<EPaxos>;

impl TestProtocol for EPaxos {
    const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

    fn final_position(world: &World) -> u64 {
        world.decisions.len() as u64
    }
}

pub(crate) fn setup(voter_count: usize) -> Setup {
    let quorums = EPaxos::quorums(ReplicaSet::first(voter_count));
    Setup { quorums, window_max: 64, retained_bytes_max: 0, is_first_boot: false, ..Setup::with_voters(voter_count) }
}

pub(crate) fn instance(lane: u8, number: u64) -> Instance {
    Instance { lane: LaneId(lane), number }
}

/// A batch that writes the key "k".
pub(crate) fn write_batch(origin: usize, number: u64) -> Value {
    batch_with(Footprint::write("k".into()), origin, number)
}

/// The mark after this many instances of each lane.
pub(crate) fn mark<O>(applied_counts: &[u64]) -> Mark<O> {
    Mark { frontier: frontier(applied_counts), orders: Vec::new() }
}

pub(crate) fn frontier(counts: &[u64]) -> Frontier {
    Frontier { epoch: Epoch(0), lanes: counts.iter().map(|&below| Lane { below, beyond: RangeSet::new() }).collect() }
}
