//! The state of a simulated node: its disk, and the process that runs its replicas and its agent.

use crate::load::PendingInput;
use crate::namespaces::machine::{KEY_COUNT, Machine, WriteId};
use bytes::Bytes;
use concur_core::{GroupId, ReplicaId, Ticket, Time};
use concur_directory::{AdminRequest, Agent, Directory, HostingState, JobId, LeaderView, Operation};
use concur_peers::{Configuration, Newcomer};
use concur_replica::{Event, PeerIdentity, Replica, RequestId, SnapshotCollector, WriteBatch};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) const DIRECTORY_ID: GroupId = GroupId(1);

pub(super) struct Node {
    pub(super) identity: Newcomer,
    /// `None` until the node has joined, and after its disk is lost.
    pub(super) disk: Option<Disk>,
    pub(super) process: Option<Process>,
    /// Whether the directory has listed it.
    pub(super) was_listed: bool,
    /// Whether it has been permanently removed from the cluster.
    pub(super) is_retired: bool,
    /// The ends of its faults.
    pub(super) down_until: Time,
    pub(super) directory_lags_until: Time,
    pub(super) slow_engine_until: Time,
    pub(super) stale_directory_until: Time,
}

/// The durable state of a node.
pub(super) struct Disk {
    pub(super) incarnation: u64,
    pub(super) hosting: HostingState,
    pub(super) records: BTreeMap<GroupId, Vec<Bytes>>,
    pub(super) states: BTreeMap<GroupId, BTreeMap<Bytes, Bytes>>,
}

pub(super) struct Process {
    /// Distinguishes it from the node's other processes.
    pub(super) run: u64,
    pub(super) replicas: BTreeMap<GroupId, LocalReplica>,
    pub(super) agent: Agent,
    pub(super) jobs: BTreeMap<JobKey, RunningJob>,
    /// For each node, whether this process believes that it is connected.
    pub(super) connections: Vec<bool>,
    /// Its only thread computes, or waits for a sync, until then.
    pub(super) busy_until: Time,
    pub(super) step_at: Option<Time>,
    pub(super) pass_at: Option<Time>,
}

/// A running replica.
pub(super) struct LocalReplica {
    pub(super) replica: Replica<Machine>,
    /// Distinguishes it from the group's other replicas on this node.
    pub(super) run: u64,
    pub(super) name: String,
    pub(super) is_per_key: bool,
    /// Whether clients cannot reach it yet.
    pub(super) is_hidden: bool,
    /// The members that it has heard of. As on a real node, it gets no messages from other nodes.
    pub(super) nodes_by_id: BTreeMap<ReplicaId, usize>,
    pub(super) ids_by_node: BTreeMap<usize, ReplicaId>,
    pub(super) waiters: BTreeMap<RequestId, Waiter>,
    /// When it must step; zero if it has input.
    pub(super) wake_at: Time,
    pub(super) input: PendingInput,
    pub(super) unsynced_records: Vec<Bytes>,
    pub(super) last_ticket: Ticket,
    pub(super) unstored_batches: Vec<WriteBatch>,
    pub(super) store_at: Option<Time>,
    pub(super) snapshot_chunks: SnapshotCollector,
    pub(super) views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
    /// The lengths of its lists that the ledger has checked.
    pub(super) checked_lengths: [usize; KEY_COUNT],
    /// The leader at its last sync.
    pub(super) leader: Option<ReplicaId>,
}

/// The sender of a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Waiter {
    Client {
        write: WriteId,
        /// Whether the client sends its next write as soon as it has the reply.
        is_closed_loop: bool,
    },
    Job(JobKey),
}

/// A job of the agent, or an operator's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKey {
    Agent(JobId),
    Operator(u64),
}

#[derive(Default)]
pub(super) struct RunningJob {
    /// What the job decides once it has read the directory.
    pub(super) reader: Option<DirectoryReader>,
    /// The remaining operations of each duty.
    pub(super) duties: VecDeque<VecDeque<Operation>>,
    pub(super) current_operation: Option<Operation>,
    /// The condition of an operator's command.
    pub(super) fingerprint: Option<u64>,
    /// The [run](LocalReplica::run) of the replica whose leader the job is for.
    pub(super) replica_run: Option<u64>,
    pub(super) has_failed: bool,
}

pub(super) enum DirectoryReader {
    Leader(LeaderView),
    Operator(AdminRequest),
}

impl Node {
    pub(super) fn new(index: usize, region: &str) -> Self {
        let name = node_name(index);
        let identity = Newcomer { peer: format!("{name}:2380"), name, region: region.into(), ..Newcomer::default() };
        let [down_until, directory_lags_until, slow_engine_until, stale_directory_until] = [Time(0); 4];
        Self {
            identity,
            disk: None,
            process: None,
            was_listed: false,
            is_retired: false,
            down_until,
            directory_lags_until,
            slow_engine_until,
            stale_directory_until,
        }
    }

    pub(super) fn replica(&self, group: GroupId) -> Option<&LocalReplica> {
        self.process.as_ref()?.replicas.get(&group)
    }

    pub(super) fn replica_mut(&mut self, group: GroupId) -> Option<&mut LocalReplica> {
        self.process.as_mut()?.replicas.get_mut(&group)
    }

    /// What it declares in a handshake.
    pub(super) fn hello(&self) -> Option<Event> {
        let identity = PeerIdentity { region: Some(self.identity.region.clone()), incarnation: self.disk.as_ref()?.incarnation };
        Some(Event::PeerIdentity(self.identity.name.clone(), identity))
    }

    /// Its copy of the directory.
    pub(super) fn directory(&self) -> Option<&Directory> {
        self.replica(DIRECTORY_ID)?.directory()
    }
}

impl Disk {
    pub(super) fn new(incarnation: u64) -> Self {
        Self { incarnation, hosting: HostingState::default(), records: BTreeMap::new(), states: BTreeMap::new() }
    }

    /// The groups of which it has anything but a tombstone.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.hosting.groups.keys().chain(self.records.keys()).chain(self.states.keys()).copied()
    }
}

impl LocalReplica {
    /// Its state, if it is a replica of the directory and has one.
    pub(super) fn directory(&self) -> Option<&Directory> {
        match self.replica.machine() {
            Machine::Directory { state, .. } if self.replica.has_state() => Some(state),
            _ => None,
        }
    }

    pub(super) fn configuration(&self) -> &Arc<Configuration> {
        &self.replica.settings().configuration
    }

    pub(super) fn offer(&mut self, event: Event) {
        self.replica.offer(event);
        self.wake_at = Time(0);
    }

    pub(super) fn learn_members(&mut self, configuration: &Configuration) {
        for member in &configuration.members {
            self.nodes_by_id.insert(member.id, node_index(&member.name));
            self.ids_by_node.insert(node_index(&member.name), member.id);
        }
    }
}

pub(super) fn node_name(index: usize) -> String {
    format!("n{index}")
}

pub(super) fn node_index(name: &str) -> usize {
    name[1..].parse().expect("the name comes from `node_name`")
}
