//! `Host` is what a node has beyond the cluster's machine: its identity, its record of hosted groups, and its agent.

use crate::namespaces::machine::WriteId;
use concur_base::{GroupId, ReplicaId, Time};
use concur_directory::{AdminRequest, Agent, Availability, Directory, HostingState, JobId, LeaderView, Lineage, NamespaceSpec, Operation};
use concur_peers::{Configuration, DiskReport, Newcomer};
use concur_replica::RequestId;
use concur_simulator::{PendingInput, StateEntries, node_index, node_name};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// The directory until its first recovery.
pub(super) const DIRECTORY_ID: GroupId = GroupId(1);

#[derive(Default)]
pub(super) struct Host {
    pub(super) identity: Newcomer,
    /// Durable. `None` until the node has joined, and after its disk is lost.
    pub(super) hosting: Option<HostingState>,
    pub(super) lineage: Lineage,
    /// Its copy of the directory that it has left for a successor.
    pub(super) previous_directory: Option<Directory>,
    /// The backups that it has received, by disk and successor.
    pub(super) uploads: BTreeMap<(u64, GroupId), Rc<Backup>>,
    /// Whether a disaster has taken it out of the operator's reach.
    pub(super) is_away: bool,
    /// Whether it is missing from its own list of nodes.
    pub(super) is_unlisted: bool,
    /// Whether the directory has listed it.
    pub(super) was_listed: bool,
    /// Whether it has been permanently removed from the cluster.
    pub(super) is_retired: bool,
    /// The remaining fields end with its process.
    pub(super) replicas: BTreeMap<GroupId, HostedReplica>,
    pub(super) agent: Option<Agent>,
    pub(super) jobs: BTreeMap<JobKey, RunningJob>,
    pub(super) pass_at: Option<Time>,
}

/// A saved namespace.
pub(super) struct Backup {
    pub(super) configuration: Arc<Configuration>,
    pub(super) spec: NamespaceSpec,
    pub(super) is_per_key: bool,
    pub(super) state: StateEntries,
}

/// The handshake of a copy of a node's disk, or of its disk in an earlier cluster.
pub(super) struct ForeignDisk {
    pub(super) node: usize,
    pub(super) report: DiskReport,
    pub(super) lineage: Lineage,
    pub(super) is_other_cluster: bool,
}

/// A node's state for a running replica.
#[derive(Default)]
pub(super) struct HostedReplica {
    /// Distinguishes it from the group's other replicas on this node.
    pub(super) run: u64,
    pub(super) name: String,
    /// Whether clients cannot reach it yet.
    pub(super) is_hidden: bool,
    /// The members that it has heard of. As on a real node, it gets no messages from other nodes.
    pub(super) nodes_by_id: BTreeMap<ReplicaId, usize>,
    pub(super) ids_by_node: BTreeMap<usize, ReplicaId>,
    pub(super) waiters: BTreeMap<RequestId, Waiter>,
    pub(super) input: PendingInput,
    pub(super) has_stepped: bool,
    /// The leader when it last logged a record.
    pub(super) leader: Option<ReplicaId>,
}

/// The sender of a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Waiter {
    Client(WriteId),
    Job(JobKey),
    /// A strong read that began after its group had lost its name to a successor.
    LateReader,
    /// A strong read, with the number of commands that it must see.
    Reader {
        applied_min: u64,
    },
}

/// A job of the agent, or an operator's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKey {
    Agent(JobId),
    Operator(u64),
}

#[derive(Default)]
pub(super) struct RunningJob {
    /// The directory that its node ran when it began.
    pub(super) directory_id: Option<GroupId>,
    /// What the job decides once it has read the directory.
    pub(super) reader: Option<DirectoryReader>,
    /// The remaining operations of each duty.
    pub(super) duties: VecDeque<VecDeque<Operation>>,
    pub(super) current_operation: Option<Operation>,
    /// The condition of an operator's command.
    pub(super) fingerprint: Option<u64>,
    /// The [run](HostedReplica::run) of the replica whose leader the job is for.
    pub(super) replica_run: Option<u64>,
    /// The operation ends once the log is durable up to here.
    pub(super) awaited_log_end: u64,
    pub(super) has_failed: bool,
}

pub(super) enum DirectoryReader {
    /// A leader, with the availability of the nodes as it has seen it.
    Leader(LeaderView, Arc<Availability>),
    Operator(AdminRequest),
    /// The announcement of this empty node.
    Announcement(usize),
    /// A numbered request for a listing, by an operator who applies a system.
    Listing {
        operator: usize,
        number: u64,
    },
    /// A step of such an operator's plan.
    Step {
        operator: usize,
        request: AdminRequest,
    },
}

impl Host {
    pub(super) fn new(index: usize, region: &str) -> Self {
        let name = node_name(index);
        Self { identity: Newcomer { peer: format!("{name}:2380"), name, region: region.into(), ..Newcomer::default() }, ..Self::default() }
    }

    pub(super) fn directory_id(&self) -> GroupId {
        self.hosting.as_ref().and_then(HostingState::directory_id).unwrap_or(DIRECTORY_ID)
    }

    /// The group that clients reach under this name.
    pub(super) fn group_named(&self, name: &str) -> Option<GroupId> {
        self.replicas.iter().find(|(_, local)| local.name == name && !local.is_hidden).map(|(&group, _)| group)
    }
}

impl HostedReplica {
    pub(super) fn learn_members(&mut self, configuration: &Configuration) {
        for member in &configuration.members {
            self.nodes_by_id.insert(member.id, node_index(&member.name));
            self.ids_by_node.insert(node_index(&member.name), member.id);
        }
    }
}
