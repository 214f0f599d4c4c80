//! One group on one machine: its durable state and, while a process runs, its replica.

use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::checkers::ledger::AcknowledgedWrite;
use crate::cluster::engine_state::EngineState;
use bytes::Bytes;
use concur_base::{Change, Epoch, Frontier, GroupId, ReplicaId, ReplicaSet, Ticket, Time};
use concur_peers::Configuration;
use concur_replica::{Consistency, Event, MeasuredSkip, Output, Replica, Request, RequestId, SnapshotCollector};
use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// A group's state on one machine, whether or not the machine is running.
#[derive(Debug, Default)]
pub struct LocalGroup {
    /// The machine's member id in the group, while it has one.
    pub id: Option<ReplicaId>,
    /// The configuration that its replica starts with, and whether it joined after the group began.
    pub(crate) initial_config: Arc<Configuration>,
    pub joined_existing: bool,
    /// Whether the replica was started and has not been retired. A spare does not start by itself.
    pub may_start: bool,
    /// The group's durable state in the engine.
    pub stored_state: StateEntries,
    /// The stored index of that state.
    pub(crate) stored_index: StateEntries,
    /// The latest epoch whose start the engine has stored.
    pub stored_epoch: Epoch,
    /// The epoch and ballot that its voter made durable.
    pub(crate) durable_ballot: (Epoch, u64),
    /// Whether the disk was lost and the member does not vote with its new incarnation yet.
    pub(crate) is_rebuilding: bool,
    /// Until then, only urgent changes go to the engine.
    pub unflushed_until: Time,
    /// The uncounted group time at the replica's last step.
    pub(crate) measured_skip: Option<MeasuredSkip>,
}

/// A group's key-value entries in the engine.
pub type StateEntries = BTreeMap<Bytes, Bytes>;

impl LocalGroup {
    /// The state of an initial member with this id, or of a spare.
    pub(crate) fn new(id: Option<ReplicaId>, initial_config: Arc<Configuration>) -> Self {
        Self { id, initial_config, joined_existing: id.is_none(), may_start: id.is_some(), ..Self::default() }
    }

    /// Replaces the engine's state, clears the index, and returns the previous state.
    pub fn replace_state(&mut self, state: StateEntries) -> StateEntries {
        self.stored_index.clear();
        std::mem::replace(&mut self.stored_state, state)
    }

    /// Erases all durable state.
    pub fn wipe(&mut self) {
        self.replace_state(StateEntries::new());
        self.measured_skip = None;
        (self.joined_existing, self.stored_epoch, self.durable_ballot) = (true, Epoch(0), (Epoch(0), 0));
    }

    /// Lets the machine start a replica from this configuration, as the member with its name.
    pub fn host(&mut self, name: &str, configuration: Arc<Configuration>, has_joined: bool) {
        (self.id, self.may_start) = (Some(member_id(&configuration, name)), true);
        (self.initial_config, self.joined_existing) = (configuration, has_joined);
    }

    /// Takes the machine out of the group.
    pub fn leave(&mut self) {
        (self.id, self.may_start, self.is_rebuilding) = (None, false, false);
    }
}

/// Drives a running replica, and holds the state that this needs.
pub struct ReplicaDriver {
    pub replica: Replica<InstrumentedMachine>,
    /// Whether input was offered since its last step.
    has_input: bool,
    /// When its replica must step, if that was asked since the last input or step.
    wake_at: OnceCell<Time>,
    /// When its applied changes go to the engine.
    pub(crate) flush_at: Option<Time>,
    /// The tickets of the last record that awaits a write, and of the last record in the running sync.
    pub(crate) last_appended: Option<Ticket>,
    pub(crate) last_syncing: Option<Ticket>,
    /// Where its last checkpoint begins in the log, and how much it logged since.
    pub(crate) checkpoint_position: u64,
    pub(crate) logged_bytes: u64,
    /// The size of its largest checkpoint, or of the records from which it started.
    pub(crate) checkpoint_bytes_max: u64,
    /// The unread entries of each open view.
    pub(crate) views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
    /// The chunks of an incoming snapshot received so far.
    pub(crate) snapshot_chunks: SnapshotCollector,
    /// The stored state from which its state machine reads uncached values, if it does.
    pub(crate) engine_state: Option<Arc<EngineState>>,
    /// Requests that wait for a reply.
    pub(crate) pending_requests: BTreeMap<u64, PendingRequest>,
    pub(crate) next_token: u64,
    /// The epoch whose decisions it applies.
    pub epoch: Epoch,
    /// The protocol of its epoch after its last step; `None` before the first step.
    pub(crate) last_protocol: Option<&'static str>,
    /// The incarnation and boot count with which each peer last reported its feature level.
    pub(crate) level_reports: BTreeMap<ReplicaId, (u64, u64)>,
    /// The members that were last reported as responsive.
    pub(crate) responsive_members: ReplicaSet,
    /// The local time of the last step, if the replica then slept.
    pub(crate) asleep_at: Option<Time>,
    /// How long it has slept since it last had a read that could request a barrier.
    pub(crate) sleep_since_read: Duration,
    /// The reads that were offered since the last step.
    pub(crate) offered_reads: BTreeMap<RequestId, Consistency>,
}

impl ReplicaDriver {
    /// Wraps a replica that was recovered from `records_bytes` of records. The part of the log that it may need begins at
    /// `checkpoint_position`.
    pub(crate) fn new(
        replica: Replica<InstrumentedMachine>,
        engine_state: Option<Arc<EngineState>>,
        records_bytes: u64,
        checkpoint_position: u64,
    ) -> Self {
        Self {
            replica,
            has_input: false,
            wake_at: OnceCell::new(),
            flush_at: None,
            last_appended: None,
            last_syncing: None,
            checkpoint_position,
            logged_bytes: records_bytes,
            checkpoint_bytes_max: records_bytes,
            views: BTreeMap::new(),
            snapshot_chunks: SnapshotCollector::default(),
            engine_state,
            pending_requests: BTreeMap::new(),
            next_token: 0,
            epoch: Epoch(0),
            last_protocol: None,
            level_reports: BTreeMap::new(),
            responsive_members: ReplicaSet::EMPTY,
            asleep_at: None,
            sleep_since_read: Duration::ZERO,
            offered_reads: BTreeMap::new(),
        }
    }

    pub(crate) fn offer(&mut self, event: Event) {
        (self.has_input, self.wake_at) = (true, OnceCell::new());
        if let Event::Request { request_id, request: Request::Read { consistency, .. } } = &event {
            self.offered_reads.insert(*request_id, consistency.clone());
        }
        self.replica.offer(event);
    }

    /// Whether it has work at this time of its machine's clock.
    pub(crate) fn is_due(&self, local_time: Time) -> bool {
        self.has_input || self.wake_at() <= local_time
    }

    pub(crate) fn wake_at(&self) -> Time {
        *self.wake_at.get_or_init(|| self.replica.wake_at())
    }

    pub(crate) fn step(&mut self, local_time: Time, wall_ms: u64, out: &mut Output) {
        (self.has_input, self.wake_at) = (false, OnceCell::new());
        self.replica.step(local_time, wall_ms, out);
    }
}

impl std::fmt::Debug for ReplicaDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.replica.fmt(f)
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requester {
    /// A client.
    Client(usize),
    /// The operator, with the index of its task.
    Operator(usize),
    /// An open-loop client of an overload run, with the index of its request.
    OpenLoop(usize),
    /// A strong read that must see this write. It is checked at the node, and gets no reply.
    Reader(AcknowledgedWrite),
    /// The lease holder, with the index of its request. The reply is checked at the node.
    LeaseHolder(usize),
}

/// The request that a token identifies.
#[derive(Debug, Clone)]
pub(crate) struct PendingRequest {
    pub(crate) requester: Requester,
    pub(crate) attempt: u32,
    /// A query that the node serves itself once the read is granted.
    pub(crate) query: Option<Bytes>,
    /// Whether it is a read at the level `eventual`.
    pub(crate) is_local_read: bool,
}

/// A pending engine write for a group.
#[derive(Debug, Clone)]
pub(crate) struct EngineJob {
    pub(crate) group: usize,
    pub(crate) replaces_state: bool,
    pub(crate) changes: Vec<Change>,
    pub(crate) index_changes: Vec<Change>,
    pub(crate) frontier: Frontier,
    /// Where the state machine sees these changes once they are written.
    pub(crate) engine_state: Option<Arc<EngineState>>,
}

impl EngineJob {
    /// Applies the job to a group's state entries.
    pub(crate) fn apply(self, state: &mut StateEntries) {
        apply_changes(state, self.replaces_state, self.changes);
    }

    /// Applies the job to a stored index.
    pub(crate) fn apply_to_index(&self, index: &mut StateEntries) {
        apply_changes(index, self.replaces_state, self.index_changes.iter().cloned());
    }
}

/// The id of a group that replaces no other.
pub fn group_id(group: usize) -> GroupId {
    GroupId(group as u64)
}

/// A successor has its index in the bits that it does not inherit.
pub fn group_index(id: GroupId) -> usize {
    let successor_index = id.0 / GroupId(0).successor(1).0;
    (if successor_index > 0 { successor_index } else { id.0 }) as usize
}

/// The id under which a node runs in a configuration, which may have removed it.
pub(crate) fn member_id(configuration: &Configuration, name: &str) -> ReplicaId {
    configuration.member_by_name(name).map_or_else(|| configuration.non_member_id(), |member| member.id)
}

fn apply_changes(map: &mut StateEntries, replaces_state: bool, changes: impl IntoIterator<Item = Change>) {
    if replaces_state {
        map.clear();
    }
    for Change { key, value } in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}
