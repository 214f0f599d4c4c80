//! The protocol-specific parts of a test world: the protocol, its replicas' configuration, and the values to decide.

use super::World;
use bytes::Bytes;
use concur_base::*;
use concur_decision::slots::Shortcut;
use std::time::Duration;

pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// A protocol, with the hooks that its test world needs.
pub(crate) trait TestProtocol: Protocol<Record: PartialEq> {
    /// The election timeout.
    const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);
    /// Whether restarting from a durable checkpoint can decide further slots, so that checkpoints are comparable only after a second
    /// recovery.
    const CHECKPOINT_NEEDS_SECOND_RECOVERY: bool = false;
    /// Wraps a message of the shortcuts, if the protocol has them.
    const SHORTCUT_MESSAGE: Option<fn(Shortcut) -> Self::Message> = None;

    /// The position that a read starting now must cover, if the order is total.
    fn required_read_position(world: &World<Self>) -> u64 {
        world.decided_end()
    }

    /// The position that every replica must have applied when a schedule ends.
    fn final_position(world: &World<Self>) -> u64 {
        world.decided_end()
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
    pub(crate) observer_count: usize,
    pub(crate) seed: u64,
    pub(crate) message_bytes_max: usize,
    pub(crate) retained_bytes_max: usize,
    pub(crate) window_max: usize,
    /// The number of keys that batches and reads take in turn. If 0, each conflicts with all others.
    pub(crate) key_count: u64,
    /// The first leader.
    pub(crate) first_leader: Option<ReplicaId>,
    /// Whether a replica without records is entering the epoch for the first time.
    pub(crate) is_first_boot: bool,
    pub(crate) shortcuts: Shortcuts,
}

impl Setup {
    pub(crate) fn with_voters(voter_count: usize) -> Self {
        Self {
            quorums: QuorumSystem::majority(ReplicaSet::first(voter_count)),
            observer_count: 0,
            seed: 1,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
            window_max: 8,
            key_count: 0,
            first_leader: None,
            is_first_boot: true,
            shortcuts: Shortcuts::None,
        }
    }

    pub(crate) fn key(&self, number: u64) -> Option<Bytes> {
        number.checked_rem(self.key_count).map(|key| key.to_string().into())
    }

    pub(crate) fn batch(&self, origin: usize, number: u64) -> Value {
        batch_with(self.key(number).map_or(Footprint::Everything, Footprint::write), origin, number)
    }

    pub(crate) fn replica_count(&self) -> usize {
        self.quorums.voters.len() + self.observer_count
    }
}

pub(crate) fn config<P: TestProtocol>(setup: &Setup, i: usize) -> Config {
    Config {
        group: GroupId(1),
        epoch: Epoch(0),
        me: replica_id(i),
        quorums: setup.quorums.clone(),
        heartbeat: HEARTBEAT_INTERVAL,
        election: P::ELECTION_TIMEOUT,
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
    batch_with(Footprint::Everything, origin, number)
}

pub(crate) fn batch_with(footprint: Footprint, origin: usize, number: u64) -> Value {
    Value::Batch(Batch { id: batch_id(origin, number), logged_ms: 0, footprint, commands: Bytes::from_static(b"put") })
}

/// The mark after `applied_count` instances, of which the last has the order `last_order`.
pub(crate) fn mark<O>(applied_count: u64, last_order: O) -> Mark<O> {
    let orders = if applied_count == 0 { vec![] } else { vec![Some(last_order)] };
    Mark { frontier: Frontier::slots(Epoch(0), applied_count), orders }
}
