//! `Group` is the driver's interface to a group of any kind. Dispatch is dynamic, once per group and phase of an iteration.

use super::clock::{Clock, ConnectedNodes};
use super::reports::{CheckpointRecords, GroupRegistration, ReportSink};
use super::views::Views;
use super::write_behind::SharedWriteBehind;
use crate::error::NodeError;
use crate::peers::{Attributes, PeerInfo};
use bytes::Bytes;
use concur_base::{Frontier, GroupId, Health, Ticket, Time};
use concur_directory::NamespaceSettings;
use concur_directory::finding::Finding;
use concur_peers::Configuration;
use concur_replica::{LinkLoad, ViewChunk};
use concur_store::engine::RedbStoredState;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

/// The interval at which background tasks tick and buffered changes are flushed to the engine.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// The first tick after `now`. All groups tick at the same times, so that they share the driver's wakeups.
pub(super) fn next_tick(now: Time) -> Time {
    let interval = TICK_INTERVAL.as_nanos() as u64;
    Time((now.0 / interval + 1) * interval)
}

/// A group on a driver's thread. The methods from `step_if_due` to `end_iteration` are the phases of an iteration, in order.
pub(crate) trait Group {
    /// Handles queued requests. Returns whether there were any; if not, `cx` is woken when there are.
    fn poll(&mut self, cx: &mut Context<'_>, now: Instant, nodes: &ConnectedNodes) -> bool;
    /// Handles a notice. The effects of the last step must already be performed, because a checkpoint must follow the records that it
    /// replaces.
    fn handle_notice(&mut self, notice: GroupNotice, io: &mut GroupIo<'_>);
    /// Offers the next chunk of a view, or `None` if the view is unavailable.
    fn handle_view_chunk(&mut self, view: u64, chunk: Option<ViewChunk>);

    /// Steps the replica if it has new events or a due timer. Returns whether there are effects to perform.
    fn step_if_due(&mut self, now: Time, process_pause: Duration, clock: &Clock) -> bool;
    /// Reports the step's messages.
    fn send_messages(&mut self, io: &mut GroupIo<'_>);
    /// Sends the step's replies, and reports its log records. Returns whether there were replies.
    fn reply_and_append(&mut self, io: &mut GroupIo<'_>) -> bool;
    /// Performs the effects that follow the log write: applied changes, view reads and the next configuration.
    fn finish_step(&mut self, io: &mut GroupIo<'_>);
    /// Runs the background tasks, and reports engine requests and any change of the group's `GroupCondition`.
    fn end_iteration(&mut self, now: Instant, clock: &Clock, io: &mut GroupIo<'_>);

    /// When the driver must next visit the group, unless a request or a notice comes first.
    fn next_wake_at(&self) -> Time;
    fn is_asleep(&self) -> bool;
    /// Whether the group waits for [`GroupNotice::Wake`].
    fn awaits_wake(&self) -> bool;
    /// The number of requests that await a response.
    fn waiter_count(&self) -> usize;
    /// The group's weight among the groups of its thread.
    fn share(&self) -> u32;
    /// Limits the number of its clients' commands in flight, or lifts the limit.
    fn limit_commands_in_flight(&mut self, commands_max: Option<usize>);
    /// Whether a long command is partly applied, or reads wait for their turn.
    fn has_yielded(&self) -> bool;
    fn needs_view(&self, view: u64) -> bool;
    /// Passes all applied changes to the engine, and abandons an incoming snapshot. No step may follow.
    fn close(&mut self, io: &mut GroupIo<'_>);
    /// The records from which, together with the stored state, the replica can be started again.
    fn checkpoint(&mut self) -> CheckpointRecords;
}

/// The resources through which a group performs its effects.
pub(crate) struct GroupIo<'d> {
    pub(super) host: &'d mut dyn ReportSink,
    pub(super) write_behind: &'d SharedWriteBehind,
    pub(super) views: &'d mut Views,
    pub(super) connected_nodes: &'d ConnectedNodes,
}

/// A group that is prepared to start. A replica is not `Send`, so `start` is called on the thread that runs it.
pub(crate) struct GroupLaunch {
    pub(crate) id: GroupId,
    pub(crate) stored_state: RedbStoredState,
    pub(crate) start: Box<dyn FnOnce() -> Result<StartedGroup, NodeError> + Send>,
}

pub(crate) struct StartedGroup {
    pub(crate) group: Box<dyn Group>,
    pub(crate) registration: GroupRegistration,
}

/// A message from the host to a group.
#[derive(Clone)]
pub(crate) enum GroupNotice {
    /// An envelope from a node.
    Envelope { from: u64, bytes: Bytes },
    /// The set of connected nodes has changed.
    ConnectionsChanged,
    /// The group's records are durable through this ticket.
    LogDurable(Ticket),
    /// The engine has durably stored the group's state up to this frontier.
    StateStored(Box<Frontier>),
    /// The log needs a checkpoint of the group.
    WriteCheckpoint,
    /// Pass all applied changes to the engine once the group has dropped the records of earlier epochs, and report that.
    Flush,
    /// The engine has all changes that this view must include.
    OpenView(u64),
    /// This view cannot be read.
    ViewUnavailable(u64),
    /// A peer reported this configuration, which the replica may not have applied yet.
    NewerConfiguration(Box<Configuration>),
    /// The directory has broken a tie.
    TieBreak(Box<concur_directory::TieBreak>),
    /// A hint about the connection to a node.
    PeerHealth(u64, Health),
    /// The nodes whose pulses arrive.
    ResponsiveNodes(Arc<[u64]>),
    /// It is the group's turn to wake.
    Wake,
    /// A node identified itself in a handshake.
    PeerInfo(u64, Box<PeerInfo>),
    /// A node's name and client URLs.
    Attributes(u64, Box<Attributes>),
    /// The node's storage status changed.
    StorageStatus(Box<StorageStatus>),
    /// The namespace's settings changed.
    Settings(Box<NamespaceSettings>),
    /// The load on the node's disk and links.
    NodeLoad(Arc<NodeLoad>),
    /// The node is about to stop: end the streams that can resume at another member.
    RedirectClients,
    /// The group is stopping: transfer leadership and any other exclusive duties.
    BeginShutdown,
    /// Close the client streams.
    CloseStreams,
}

/// A [`ResourceLoad`](concur_replica::ResourceLoad) whose links are identified by node.
pub(crate) struct NodeLoad {
    pub(super) links: Vec<(u64, LinkLoad)>,
    pub(super) sync_latency: Duration,
    pub(super) is_disk_saturated: bool,
}

/// Whether the node rejects writes, and why.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct StorageStatus {
    /// Commands that grow the state, and so need disk space, are rejected.
    pub(super) rejects_growth: bool,
    /// The only reason is that the engine lags too far behind, so a retry will succeed.
    pub(super) is_disk_slow: bool,
    /// The engine cannot make changes durable.
    pub(super) is_engine_stalled: bool,
    /// The errors to show in each group's status.
    pub(super) errors: Vec<Finding>,
}

impl StorageStatus {
    /// Whether the disk is full or has failed, as opposed to being slow.
    pub(super) fn is_out_of_space(&self) -> bool {
        self.rejects_growth && !self.is_disk_slow
    }
}
