//! The protocol-specific parts of a test world: the protocol, its replicas' configuration, and the values to decide.

use super::World;
use bytes::Bytes;
use concur_core::*;
use std::time::Duration;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// A protocol, with the hooks that its test world needs.
pub(crate) trait TestProtocol: Protocol<Record: PartialEq> {
    /// The election timeout.
    const ELECTION: Duration = Duration::from_millis(1000);
    /// Whether restarting from a durable checkpoint can settle further slots, so that checkpoints are comparable only after a second
    /// recovery.
    const CHECKPOINT_SETTLES: bool = false;

    /// The position that a read starting now must cover.
    fn required_read_position(world: &World<Self>) -> u64 {
        world.decided()
    }

    /// The position that every replica must have applied when a schedule ends.
    fn final_position(world: &World<Self>) -> u64 {
        world.decided()
    }

    /// The votes in a record: slot, ballot and value.
    fn votes(_: &Self::Record) -> Vec<(u64, Ballot, Value)> {
        Vec::new()
    }
}

/// The settings that all replicas of a world share.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// The voters and their quorums.
    pub(crate) quorums: QuorumSystem,
    /// The number of non-voting replicas, which are numbered after the voters.
    pub(crate) observers: usize,
    pub(crate) seed: u64,
    pub(crate) message_bytes_max: usize,
    pub(crate) retained_bytes_max: usize,
    pub(crate) window_max: usize,
    /// The first leader.
    pub(crate) first_leader: Option<ReplicaId>,
    /// Whether a replica without records is entering the epoch for the first time.
    pub(crate) fresh: bool,
}

impl Setup {
    pub(crate) fn with_voters(voters: usize) -> Self {
        Self {
            quorums: QuorumSystem::majority(ReplicaSet::first(voters)),
            observers: 0,
            seed: 1,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
            window_max: 8,
            first_leader: None,
            fresh: true,
        }
    }

    pub(crate) fn replicas(&self) -> usize {
        self.quorums.voters.len() + self.observers
    }
}

pub(crate) fn config<P: TestProtocol>(setup: &Setup, i: usize) -> Config {
    Config {
        group: GroupId(1),
        epoch: Epoch(0),
        me: replica_id(i),
        quorums: setup.quorums.clone(),
        heartbeat: HEARTBEAT,
        election: P::ELECTION,
        window_max: setup.window_max,
        message_bytes_max: setup.message_bytes_max,
        retained_bytes_max: setup.retained_bytes_max,
    }
}

pub(crate) fn replica_id(n: usize) -> ReplicaId {
    ReplicaId(n as u8)
}

pub(crate) fn batch_id(origin: usize, number: u64) -> BatchId {
    BatchId { origin: replica_id(origin), boot: BootCount(1), number }
}

pub(crate) fn batch(origin: usize, number: u64) -> Value {
    let commands = Bytes::from_static(b"put");
    Value::Batch(Batch { id: batch_id(origin, number), logged_ms: 0, footprint: Footprint::Everything, commands })
}

/// The mark after `executed` instances, of which the last has the order `last`.
pub(crate) fn mark<O>(executed: u64, last: O) -> Mark<O> {
    let orders = if executed == 0 { vec![] } else { vec![Some(last)] };
    Mark { frontier: Frontier::slots(Epoch(0), executed), orders }
}
