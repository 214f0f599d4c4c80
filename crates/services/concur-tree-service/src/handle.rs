//! `TreeHandle` is a tree's interface for frontends and embedding programs.

use crate::link::{Input, InputSender, Link};
use crate::options::TreeOptions;
use concur_node::handle::Handle;
use concur_node::{DirectoryHandle, GroupEntry};
use concur_tree::Tree;
use concur_zookeeper::ConnectionId;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

/// The limit on the memory of a tree's native watches and their unsent events.
const WATCH_BYTES_MAX: usize = 128 << 20;

/// A handle to one tree on one node.
#[derive(Debug, Clone)]
pub struct TreeHandle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    handle: Handle<Tree>,
    options: TreeOptions,
    inputs: InputSender,
    next_connection_id: AtomicU64,
    output_bytes: Arc<AtomicUsize>,
    availability: watch::Sender<Availability>,
    changes: watch::Sender<()>,
    port_state: Mutex<PortState>,
    is_disk_full: AtomicBool,
    feature_level: AtomicU32,
    watch_memory: Arc<Semaphore>,
}

/// How far this node can serve a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Availability {
    /// It is joining, has been removed, or has diverged.
    #[default]
    NoState,
    /// It is a member with state, but the tree has not recorded the group's history.
    AwaitsHistory,
    Serving,
    Stopping,
    /// The node has lost its data directory. It answers `ruok`, because a restart could destroy the last copy.
    DiskLost,
}

impl Availability {
    pub(crate) fn has_open_port(self) -> bool {
        self.accepts_connections() || self == Self::DiskLost
    }

    pub(crate) fn accepts_connections(self) -> bool {
        matches!(self, Self::AwaitsHistory | Self::Serving)
    }
}

/// What the frontend knows about a tree's ports.
#[derive(Debug, Default)]
pub(crate) struct PortState {
    pub(crate) plain_port: Option<u16>,
    pub(crate) tls_port: Option<u16>,
    /// Why the ports are closed. The group's status reports it as a warning.
    pub(crate) error: Option<String>,
    /// Weak, because the node's table of groups owns this state.
    pub(crate) hosting: Weak<Hosting>,
}

/// A tree's place in its node.
#[derive(Debug)]
pub(crate) struct Hosting {
    pub(crate) group: Arc<GroupEntry>,
    pub(crate) directory: DirectoryHandle,
}

impl TreeHandle {
    pub(crate) fn new(handle: Handle<Tree>, options: TreeOptions) -> (Self, mpsc::UnboundedReceiver<(ConnectionId, Input)>) {
        let ((inputs, receiver), (output_bytes, availability, changes, port_state)) = (mpsc::unbounded_channel(), Default::default());
        let (next_connection_id, is_disk_full, feature_level) = (AtomicU64::new(1), AtomicBool::new(false), AtomicU32::new(0));
        let watch_memory = Arc::new(Semaphore::new(WATCH_BYTES_MAX));
        let shared = Shared {
            handle,
            options,
            inputs,
            next_connection_id,
            output_bytes,
            availability,
            changes,
            port_state,
            is_disk_full,
            feature_level,
            watch_memory,
        };
        (Self(Arc::new(shared)), receiver)
    }

    /// The group's handle. It trusts the identities in a command or a query, so a frontend must attach them itself.
    pub fn handle(&self) -> &Handle<Tree> {
        &self.0.handle
    }

    /// This node's options for the tree.
    pub fn options(&self) -> &TreeOptions {
        &self.0.options
    }

    /// Waits until this node is a member with state, and the tree has recorded the group's history. Before that, a write after a restore
    /// could reuse a zxid. It also returns once the group stops, because the replica then refuses all commands.
    pub async fn wait_until_serving(&self) {
        // This cannot fail: `self` owns the sender.
        let _ = self.availability().wait_for(|availability| matches!(availability, Availability::Serving | Availability::Stopping)).await;
    }

    /// Returns a receiver that is notified when the tree's journal has grown, the tree was replaced by a snapshot, or the group stops.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Reserves memory for a native watch or its events, until the permit is dropped. `None` if the tree's limit is reached.
    #[doc(hidden)]
    pub fn reserve_watch_memory(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.0.watch_memory.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Whether this node rejects commands that need space, because its disk is full or has failed.
    pub fn is_disk_full(&self) -> bool {
        self.0.is_disk_full.load(Relaxed)
    }

    /// A feature level that the group has reached.
    pub fn feature_level(&self) -> u32 {
        self.0.feature_level.load(Relaxed)
    }

    pub(crate) fn set_feature_level(&self, level: u32) {
        self.0.feature_level.store(level, Relaxed);
    }

    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.0.is_disk_full.store(is_full, Relaxed);
    }

    pub(crate) fn notify_subscribers(&self) {
        if self.0.changes.receiver_count() > 0 {
            self.0.changes.send_replace(());
        }
    }

    pub(crate) fn availability(&self) -> watch::Receiver<Availability> {
        self.0.availability.subscribe()
    }

    pub(crate) fn set_availability(&self, availability: Availability) {
        self.0.availability.send_if_modified(|current| std::mem::replace(current, availability) != availability);
    }

    pub(crate) fn port_state(&self) -> MutexGuard<'_, PortState> {
        self.0.port_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn inputs(&self) -> &InputSender {
        &self.0.inputs
    }

    pub(crate) fn new_link(&self, slot: OwnedSemaphorePermit) -> (ConnectionId, Arc<Link>) {
        (ConnectionId(self.0.next_connection_id.fetch_add(1, Relaxed)), Link::new(self.0.output_bytes.clone(), slot))
    }

    /// The size of all connections' unwritten frames.
    pub(crate) fn output_bytes(&self) -> usize {
        self.0.output_bytes.load(Relaxed)
    }
}
