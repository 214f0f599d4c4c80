//! Watches: the delivery of a store's changes to its watchers.
//!
//! Each namespace has one [`WatchHub`], which runs on the node's thread. After every step that applies commands, the driver calls
//! [`WatchHub::advance`] with the state. The hub finds the watchers of the changed keys, shares each [`Change`] among them, and pushes responses
//! into each stream's bounded [`queue`](ResponseSender).
//!
//! The hub never blocks. A watcher whose queue is full becomes *lagging*: it leaves the index and is served from the store's history in
//! slices once there is capacity. A watcher created at a past revision starts as lagging. It returns to the index when it has caught up. A
//! watcher that lags behind a compaction or an erasure is cancelled with the oldest revision that it could watch.
//!
//! Ids and the order of responses follow etcd: `created` precedes events, all events of one revision are in one response unless the watcher
//! accepts fragments, and a progress response is sent only after all earlier events.
//!
//! Once a [growth](concur_kv::keyspace::growth) has sealed the store and its revision is final, a stream gets its remaining changes and a
//! progress response for each watch, and then ends. Its client continues in the children from that revision.
//!
//! The hub stores no events and performs no I/O; time is an argument of [`WatchHub::tick`].

mod change_cache;
pub(crate) mod hub;
mod index;
mod queue;
mod response;
mod subscription;

pub use hub::{WatchHub, WatchLimits};
pub use queue::Backlog;
pub use queue::{ResponseReceiver, ResponseSender, queue};
pub use response::{Change, CreateError, NO_WATCH, Response, ResponseKind, StreamEndReason};
pub use subscription::{KeyChange, Subscription, WatchUpdate};

use bytes::Bytes;
use concur_kv::Account;
use concur_node::requests::WatchMeter;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A gauge that can be shared between threads.
#[derive(Debug, Default)]
pub struct AtomicGauge(AtomicI64);

impl AtomicGauge {
    fn add(&self, delta: i64) {
        self.0.fetch_add(delta, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The statistics of a [`WatchHub`].
#[derive(Debug, Default)]
pub struct WatchStats {
    /// The number of open streams.
    pub streams: AtomicGauge,
    /// The number of watchers on all streams.
    pub watchers: AtomicGauge,
    /// The number of lagging watchers.
    pub lagging_watchers: AtomicGauge,
    /// The total number of events sent.
    pub events_sent: AtomicU64,
}

/// The id of one client's watch stream, unique in a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

impl StreamId {
    /// Returns an id that is unique within this process.
    pub fn next() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        Self(NEXT_ID.fetch_add(1, Ordering::Relaxed))
    }
}

/// A request from a stream to the hub.
#[derive(Debug)]
pub struct WatchRequest {
    /// The requesting stream.
    pub stream: StreamId,
    /// The requested action.
    pub action: WatchAction,
}

/// The actions that a stream can request.
#[derive(Debug)]
pub enum WatchAction {
    /// Registers the stream; always its first request.
    Open {
        /// The queue for the stream's responses.
        sender: ResponseSender,
        /// Whether the stream must end when no leader is known.
        needs_leader: bool,
    },
    /// Creates a watch.
    Create(WatchSpec),
    /// Cancels a watch.
    Cancel(i64),
    /// Requests the revision up to which all events have been sent.
    RequestProgress,
    /// Reports that the stream's queue has capacity again.
    QueueDrained,
    /// Removes the stream.
    Close,
    /// Ends the stream with this error, because its request cannot be decoded.
    Fail(StreamEndReason),
}

/// The parameters of a new watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchSpec {
    /// The watch id, or 0 to use the next free one.
    pub id: i64,
    /// The key, or the start of the range. An empty key means the smallest key.
    pub key: Bytes,
    /// As in a range request: empty for a single key, or one zero byte for all keys from `key` on.
    pub range_end: Bytes,
    /// The first revision to watch, or 0 for the next one.
    pub start_revision: i64,
    /// Filter out put events.
    pub no_put: bool,
    /// Filter out delete events.
    pub no_delete: bool,
    /// Include the previous value in each event.
    pub prev_kv: bool,
    /// Whether one revision may be split over several responses.
    pub fragment: bool,
    /// Whether to send progress notifications while the watch is idle.
    pub progress_notify: bool,
    /// Include the time, the author and the transaction in each event. Only a user who may see names gets the author's.
    pub revision_info: bool,
    /// The user. As in etcd, permissions are checked only when the watch begins.
    pub account: Account,
    /// Why authentication failed, if it did.
    pub auth_error: Option<String>,
    /// `None` for the node's own watches, which are not reported.
    pub meter: Option<Box<WatchMeter>>,
}
