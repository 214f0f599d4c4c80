//! The host's state.

use crate::data_dir::data_dir_watch::DataDirWatch;
use crate::data_dir::lineage::LineageStore;
use crate::data_dir::sync_observer::SyncObserver;
use crate::driver::group::{GroupLaunch, StorageStatus};
use crate::driver::log_writer::LogWriter;
use crate::driver::notices::Notice;
use crate::driver::proxy::GroupThread;
use crate::driver::reports::GroupRegistration;
use crate::driver::reports::{EngineRequest, GroupCondition};
use crate::driver::write_behind::SharedWriteBehind;
use crate::error::NodeError;
use crate::groups::control::{ControlRequest, GroupError, GroupSource, StartReply, StopReply};
use crate::groups::group_table::{GroupEntry, Groups};
use crate::groups::serving_gate::ServingGate;
use crate::handle::DefragmentError;
use crate::peers::{Attributes, GroupListing, Peer, PeerEvent, PeerInfo, Peers};
use bytes::Bytes;
use concur_base::GroupId;
use concur_peers::Configuration;
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// Prepares the start of a group while the node runs.
pub(crate) trait LaunchGroup {
    /// The id and the namespace of a group.
    fn name_of(&self, source: &GroupSource) -> Result<(GroupId, String), GroupError>;
    /// Prepares a group's start. `records` are its log records. They and the group's state in the engine must be durable.
    fn launch(&self, source: &GroupSource, records: Vec<Bytes>) -> Result<GroupLaunch, GroupError>;
}

/// The resources that a host owns.
pub(crate) struct HostResources {
    /// The threads in addition to the host's own.
    pub(crate) threads: Vec<GroupThread>,
    /// The limit on threads, including the host's own, and the function that spawns the thread with a given number.
    pub(crate) threads_max: usize,
    pub(crate) spawn_thread: Box<dyn Fn(usize) -> Result<GroupThread, NodeError>>,
    pub(crate) log_writer: LogWriter,
    /// How long one write or sync of the log may take before the node isolates itself.
    pub(crate) log_stall_time: Duration,
    pub(crate) election_timeout: Duration,
    /// The shortest election timeout of a group that has members on this node and in that region.
    pub(crate) election_timeouts_by_region: BTreeMap<String, Duration>,
    pub(crate) write_behind: SharedWriteBehind,
    /// Declared after its writers, because dropping it releases the directory lock.
    pub(crate) data_dir: DataDir,
    pub(crate) data_dir_watch: Arc<DataDirWatch>,
    pub(crate) engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    pub(crate) peers: Peers,
    pub(crate) lineage: Arc<LineageStore>,
    pub(crate) gate: Arc<ServingGate>,
    /// Whether the node is in its own list of nodes.
    pub(crate) is_listed: bool,
    pub(crate) launcher: Arc<dyn LaunchGroup>,
    pub(crate) group_table: Groups,
    pub(crate) control_requests: mpsc::Receiver<ControlRequest>,
    /// Wakes the directory's agent when a configuration, a leader or a connection changes.
    pub(crate) group_changes: Arc<Notify>,
    pub(crate) sync_observer: SyncObserver,
    /// The group whose addresses take precedence.
    pub(crate) primary_group: GroupId,
    pub(crate) checkpoint_bytes: u64,
    pub(crate) reserve_bytes: u64,
    pub(crate) shutdown_timeout: Duration,
    /// Set to true once every group on this node knows its leader or acting leader.
    pub(crate) ready_sender: watch::Sender<bool>,
    /// Completes when shutdown is requested.
    pub(crate) shutdown_signal: Pin<Box<dyn Future<Output = ()>>>,
    /// Closes the listeners of `client_tasks`.
    pub(crate) client_close_sender: watch::Sender<bool>,
    pub(crate) client_tasks: tokio::task::JoinSet<()>,
    /// Closes the other listeners, and completes once their in-flight requests have finished.
    pub(crate) drain_listeners: Pin<Box<dyn Future<Output = ()>>>,
}

/// The host of one node.
pub(crate) struct Host {
    pub(super) resources: HostResources,
    pub(super) groups: BTreeMap<GroupId, HostedGroup>,
    pub(super) starting_groups: BTreeMap<GroupId, StartingGroup>,
    /// The groups that are finishing their work. They remain in `groups` until their driver has removed them.
    pub(super) stopping_groups: BTreeMap<GroupId, StoppingGroup>,
    /// The log records of the groups that have data here but do not run. The host rewrites them when they hold back log truncation.
    pub(super) stopped_groups: BTreeMap<GroupId, Vec<Bytes>>,
    /// Notices for this thread's driver, which takes them in every iteration.
    pub(super) notices: VecDeque<Notice>,
    pub(super) peer_events: Vec<PeerEvent>,
    /// The reachable nodes, as last published to the drivers.
    pub(super) connected_nodes: BTreeSet<u64>,
    /// The latest information about each node, for groups that start later.
    pub(super) peer_info: BTreeMap<u64, PeerInfo>,
    pub(super) attributes: BTreeMap<u64, Attributes>,
    /// Whether the links or the log have work that this thread's groups did not cause, and the drivers that wait for the next flush.
    pub(super) needs_flush: bool,
    pub(super) flush_waiters: Vec<oneshot::Sender<()>>,
    pub(super) log_state: super::log::LogState,
    /// The group whose checkpoint was requested and has not arrived yet.
    pub(super) awaited_checkpoint: Option<GroupId>,
    pub(super) membership: NodeMembership,
    pub(super) engine_requests: PendingEngineRequests,
    pub(super) scrubs: super::scrub_state::Scrubs,
    pub(super) next_sync_at: Instant,
    pub(super) sync_history: super::resource_load::SyncHistory,
    pub(super) pulses: super::pulses::Pulses,
    pub(super) disk_space: DiskSpace,
    /// The storage status, as last published to the drivers.
    pub(super) published_status: StorageStatus,
    /// The reason why the engine cannot make changes durable.
    pub(super) engine_error: Option<String>,
    /// The reason why peers reject this node's disk.
    pub(super) disk_rejection: Option<String>,
    pub(super) shutdown_phase: ShutdownPhase,
}

/// The host's state for one group.
pub(super) struct HostedGroup {
    pub(super) entry: Arc<GroupEntry>,
    pub(super) name: String,
    /// The thread that runs the group; 0 is the host's thread.
    pub(super) thread: usize,
    pub(super) condition: GroupCondition,
    /// The bytes logged since the last checkpoint, and the number that triggers the next.
    pub(super) logged_bytes: u64,
    pub(super) checkpoint_threshold_bytes: u64,
    /// The engine's stored position at the last checkpoint.
    pub(super) stored_position_at_checkpoint: (u64, u64),
}

impl HostedGroup {
    pub(super) fn new(thread: usize, registration: &GroupRegistration) -> Self {
        let GroupRegistration { logged_bytes, checkpoint_bytes: checkpoint_threshold_bytes, .. } = *registration;
        let name = registration.listing.namespace.clone();
        Self {
            entry: registration.entry.clone(),
            name,
            thread,
            condition: GroupCondition::default(),
            logged_bytes,
            checkpoint_threshold_bytes,
            stored_position_at_checkpoint: (0, 0),
        }
    }
}

/// A group whose start was requested.
pub(super) struct StartingGroup {
    pub(super) source: GroupSource,
    pub(super) name: String,
    pub(super) reply: StartReply,
    /// The thread that was instructed to start the group; `None` while the engine syncs.
    pub(super) thread: Option<usize>,
}

/// A group whose stop was requested.
pub(super) struct StoppingGroup {
    pub(super) reply: StopReply,
    /// When the group is removed even if it has work left; `None` once its driver was instructed to remove it.
    pub(super) deadline: Option<Instant>,
}

/// The progress of a shutdown, with its start time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownPhase {
    Running,
    /// The client listeners are closed, and the groups still serve the accepted calls.
    DrainingClients(Instant),
    /// The groups are transferring leadership.
    TransferringLeadership(Instant),
    /// The listeners are finishing their in-flight requests.
    DrainingListeners {
        started_at: Instant,
        deadline: Instant,
    },
    /// The groups are responding to requests that arrived during the drain.
    DrainingGroups(Instant),
    /// The additional threads are running their last iteration.
    StoppingThreads,
}

/// The initial backoff after a rewrite of the engine's file fails for lack of space.
pub(crate) const REWRITE_BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The state of the disk's free space.
pub(crate) struct DiskSpace {
    /// Whether the log and the engine, respectively, are out of space.
    pub(crate) is_log_full: bool,
    pub(crate) is_engine_full: bool,
    /// The engine is waiting for space to write a new file, and has no other failure.
    pub(crate) is_engine_stalled: bool,
    /// The node released its reserve and has yet to restore it.
    pub(crate) is_reserve_released: bool,
    pub(crate) next_check_at: Instant,
    /// When the engine next looks for unused space in its file.
    pub(crate) next_reclaim_at: Instant,
    /// When to rewrite the engine's file, if the engine ran out of space.
    pub(crate) rewrite_at: Option<Instant>,
    pub(crate) rewrite_backoff: Duration,
    pub(crate) free_bytes_at_last_rewrite: u64,
    /// The bytes applied since the engine stalled.
    pub(crate) stalled_bytes: usize,
    /// Set if the engine found its file corrupt.
    pub(crate) corruption: Option<concur_store::engine::EngineError>,
}

impl DiskSpace {
    pub(crate) fn new(now: Instant) -> Self {
        let (is_log_full, is_engine_full, is_reserve_released) = (false, false, false);
        Self {
            is_log_full,
            is_engine_full,
            is_engine_stalled: false,
            is_reserve_released,
            next_check_at: now,
            next_reclaim_at: now,
            rewrite_at: None,
            rewrite_backoff: REWRITE_BACKOFF_MIN,
            free_bytes_at_last_rewrite: 0,
            stalled_bytes: 0,
            corruption: None,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_log_full || self.is_engine_full
    }
}

/// The requests that wait for the engine, by the id that it reports on completion.
#[derive(Default)]
pub(crate) struct PendingEngineRequests {
    pub(crate) next_id: u64,
    pub(crate) by_id: BTreeMap<u64, (GroupId, EngineRequest)>,
    /// Callers that requested a defragmentation while one was running. They share its result.
    pub(crate) defragment_waiters: Vec<oneshot::Sender<Result<(), DefragmentError>>>,
    /// Callers that requested a defragmentation while the engine was stalled.
    pub(crate) rewrite_waiters: Vec<oneshot::Sender<Result<(), DefragmentError>>>,
}

impl PendingEngineRequests {
    pub(crate) fn is_defragmenting(&self) -> bool {
        self.by_id.values().any(|(_, request)| matches!(request, EngineRequest::Defragment(_)))
    }
}

/// The node's current and recently removed peers, and the progress of its own removal.
#[derive(Debug, Default)]
pub(crate) struct NodeMembership {
    /// The groups, each with its last applied configuration. The primary group comes first.
    pub(crate) listings: Vec<GroupListing>,
    /// Whether a group would let this disk vote, although the node's history began with another disk under its name.
    pub(crate) has_lost_votes: bool,
    pub(crate) current_peers: BTreeMap<u64, Peer>,
    pub(crate) removed_peers: BTreeMap<u64, (Peer, Instant)>,
    pub(crate) removed_at: Option<Instant>,
    /// When the other members stopped needing this removed node.
    pub(crate) released_at: Option<Instant>,
    /// The members' addresses when this node started, by name.
    pub(crate) initial_addresses: BTreeMap<String, String>,
    /// The members of peer-reported configurations that this node has not applied yet, and the time of the last query.
    pub(crate) reported_peers: BTreeMap<u64, Peer>,
    pub(crate) last_query_at: Option<Instant>,
    /// The directory's configuration as a peer reported it, if this node has no replica of the directory.
    pub(crate) discovered_directory: Option<(GroupId, Configuration)>,
}

impl NodeMembership {
    pub(super) fn new(mut listings: Vec<GroupListing>, primary_group: GroupId) -> Self {
        listings.sort_by_key(|listing| !listing.id.is_related_to(primary_group));
        let members = listings.iter().rev().flat_map(|listing| &listing.configuration.members);
        let initial_addresses = members.map(|member| (member.name.clone(), member.peer.clone())).collect();
        Self { listings, initial_addresses, ..Self::default() }
    }
}
