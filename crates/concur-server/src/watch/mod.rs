//! Watches: how the store's changes reach their watchers.
//!
//! One [`Hub`] runs beside the state of a namespace, on the node's thread. After every step that applies commands, the driver gives it the
//! state ([`Hub::advance`]); it finds the watchers of what changed, shares each [`Change`] among all of them, and pushes responses into
//! each stream's bounded [`queue`](Outlet). It never waits: a watcher whose stream has no room falls *behind*, leaves the index, and is
//! served from the store's history in slices once there is room again; a watcher created in the past starts that way. When it has caught up
//! it returns to the index. A watcher that falls behind what was compacted is cancelled with the compacted revision.
//!
//! Ids and the order of responses are etcd's: `created` comes before events, all events of one revision come in one
//! response unless the watcher takes fragments, progress comes only when everything before it was sent.
//!
//! It holds no events of its own and does no I/O; time is an argument of [`Hub::tick`].

mod events;
pub(crate) mod hub;
mod index;
mod queue;
mod response;

pub use events::{Events, KeyChange, Told};
pub use hub::{Hub, HubLimits};
#[cfg(feature = "serve")]
pub(crate) use queue::Backlog;
pub use queue::{Inlet, Outlet, queue};
pub use response::{Change, Ended, Kind, NO_WATCH, NotCreated, Response};

use bytes::Bytes;
use concur_kv::Asker;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A gauge: a number that goes up and down.
#[derive(Debug, Default)]
pub struct Level(AtomicI64);

impl Level {
    fn add(&self, by: i64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What a hub counts.
#[derive(Debug, Default)]
pub struct Counts {
    /// Streams that are open.
    pub streams: Level,
    /// Watchers on them.
    pub watchers: Level,
    /// Lagging watchers.
    pub behind: Level,
    /// Changes sent in total.
    pub told: AtomicU64,
}

/// The id of one client's watch stream, unique in a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

impl StreamId {
    /// A name that no other stream of this process has.
    pub(crate) fn next() -> Self {
        static STREAMS: AtomicU64 = AtomicU64::new(1);
        Self(STREAMS.fetch_add(1, Ordering::Relaxed))
    }
}

/// What a stream asks of the hub.
#[derive(Debug)]
pub struct WatchRequest {
    /// Which stream.
    pub stream: StreamId,
    /// What it asks.
    pub ask: Ask,
}

/// What a stream can ask.
#[derive(Debug)]
pub enum Ask {
    /// Registers the stream; always its first request.
    Open {
        /// Where its responses go.
        outlet: Outlet,
        /// Whether it must end when no leader is known.
        needs_leader: bool,
    },
    /// Creates a watch.
    Create(Create),
    /// Cancels a watch.
    Cancel(i64),
    /// Asks up to which revision everything was sent.
    Progress,
    /// Reports that the stream's queue has room again.
    Room,
    /// Removes the stream.
    Close,
    /// Ends the stream with this error, because its request cannot be read.
    Fail(Ended),
}

/// A watch to create.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Create {
    /// Its id; 0: the next free one.
    pub id: i64,
    /// The key, or the first of the range. Empty is the smallest key.
    pub key: Bytes,
    /// As in a range: empty for one key, one zero byte for every key from the first on.
    pub range_end: Bytes,
    /// The first revision of interest; 0: the next one.
    pub start: i64,
    /// Leave out what was put.
    pub no_put: bool,
    /// Leave out what was deleted.
    pub no_delete: bool,
    /// Say what was there before.
    pub prev_kv: bool,
    /// Whether one revision may come in several responses.
    pub fragment: bool,
    /// Whether to send progress notifications while nothing happens.
    pub notify: bool,
    /// The user. As in etcd, permissions are checked only when the watch begins.
    pub asker: Asker,
    /// Why authentication failed, if it did.
    pub refused: Option<String>,
}
