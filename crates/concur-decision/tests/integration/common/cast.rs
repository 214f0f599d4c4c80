//! The parts of a test world that depend on the protocol: the protocol itself, its replicas' configuration, and the values to decide.

use super::World;
use bytes::Bytes;
use concur_core::*;
use std::time::Duration;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// A protocol, and what its test world needs to know about it.
pub(crate) trait Cast: Protocol<Record: PartialEq> {
    /// The election timeout.
    const ELECTION: Duration = Duration::from_millis(1000);
    /// Whether a durable checkpoint settles what a replica otherwise settles by starting from it, so that the two replicas compared after
    /// it report more.
    const CHECKPOINT_SETTLES: bool = false;

    /// What a read that begins now must cover.
    fn demand(world: &World<Self>) -> u64 {
        world.decided()
    }

    /// How far every replica must have applied when a schedule ends.
    fn end(world: &World<Self>) -> u64 {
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
    /// Who votes.
    pub(crate) quorums: QuorumSystem,
    /// How many replicas after the voters do not vote.
    pub(crate) observers: usize,
    pub(crate) seed: u64,
    pub(crate) message_bytes_max: usize,
    pub(crate) retained_bytes_max: usize,
    pub(crate) window_max: usize,
    /// The first leader.
    pub(crate) first: Option<ReplicaId>,
    /// Whether a replica without records enters the epoch now and was not there before.
    pub(crate) fresh: bool,
}

impl Setup {
    pub(crate) fn of(voters: usize) -> Self {
        Self {
            quorums: QuorumSystem::majority(ReplicaSet::first(voters)),
            observers: 0,
            seed: 1,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
            window_max: 8,
            first: None,
            fresh: true,
        }
    }

    pub(crate) fn replicas(&self) -> usize {
        self.quorums.voters.len() + self.observers
    }
}

pub(crate) fn config<P: Cast>(setup: &Setup, i: usize) -> Config {
    Config {
        group: GroupId(1),
        epoch: Epoch(0),
        me: r(i),
        quorums: setup.quorums.clone(),
        heartbeat: HEARTBEAT,
        election: P::ELECTION,
        window_max: setup.window_max,
        message_bytes_max: setup.message_bytes_max,
        retained_bytes_max: setup.retained_bytes_max,
    }
}

pub(crate) fn r(n: usize) -> ReplicaId {
    ReplicaId(n as u8)
}

pub(crate) fn id(origin: usize, number: u64) -> BatchId {
    BatchId { origin: r(origin), boot: BootCount(1), number }
}

pub(crate) fn batch(origin: usize, number: u64) -> Value {
    let commands = Bytes::from_static(b"put");
    Value::Batch(Batch { id: id(origin, number), logged_ms: 0, footprint: Footprint::Everything, commands })
}

/// The applied position after so many instances, with the order of the last.
pub(crate) fn mark<O>(executed: u64, last: O) -> Mark<O> {
    let orders = if executed == 0 { vec![] } else { vec![Some(last)] };
    Mark { frontier: Frontier::slots(Epoch(0), executed), orders }
}
