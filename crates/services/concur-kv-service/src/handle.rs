//! The request handle of a key-value store, which frontends use.
//!
//! It extends the generic [`Handle`] with the parts specific to stores: watches, state that requests read without a round trip to the
//! driver ([`ServingState`]), and the errors that a store's clients distinguish.
//!
//! A request that exceeds the limit of a queue, or of the commands in flight, is rejected immediately with [`StoreRequestError::Busy`].

use std::sync::Arc;

use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_base::{Confirmation, Epoch, Footprint, ReadToken, Span, Wire};
use concur_kv::cross_txn::CrossCommand;
use concur_kv::purge::ErasureCommand;
use concur_kv::{Command, Kv};
use concur_peers::Change;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::serving_state::ServingState;
use crate::status::Status;
use crate::watch::{WatchRequest, WatchStats};
use concur_node::handle::{
    ClientId, Consistency, DefragmentError, Handle, Level, Refused, ServiceRequests, SnapshotSource, TokenRequest, TokenResult,
};

/// The maximum number of queued watch requests.
const WATCH_REQUESTS_MAX: usize = 16 << 10;
/// The maximum number of long scans that are queued for the driver at once.
const SCANS_MAX: usize = 2;
/// How long a defragmentation waits for a compaction, and how often it checks.
const COMPACTION_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a request failed, or why its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreRequestError {
    /// A queue is full; the request had no effect.
    #[error("too many requests are queued; retry later")]
    Busy,
    /// A snapshot transfer prevents a defragmentation.
    #[error("a snapshot is in progress; retry when it has finished")]
    SnapshotInProgress,
    /// The deadline passed. A command may still be applied.
    #[error("the deadline passed before the request was committed")]
    TimedOut,
    /// The deadline passed while no leader was known. A command may still be applied.
    #[error("no leader is known")]
    NoLeader,
    /// The disk is full; the request had no effect. Deletions and compactions are still accepted.
    #[error("the disk is full")]
    NoSpace,
    /// The node is stopping; the request had no effect.
    #[error("the node is stopping")]
    Stopped,
    /// The node has stopped during the request. A command may still be applied.
    #[error("the node is stopping")]
    Interrupted,
    /// This member's state differs from the majority's; the request had no effect.
    #[error("this member's state has diverged; use another member")]
    Diverged,
    /// The node does not support the request.
    #[error("{0}")]
    Unsupported(&'static str),
}

/// A handle to one store on one node.
#[derive(Debug, Clone)]
pub struct StoreHandle {
    group: Handle<Kv>,
    watch_requests: mpsc::Sender<WatchRequest>,
    serving_state: Arc<ServingState>,
    watch_stats: Arc<WatchStats>,
    scan_permits: Arc<Semaphore>,
}

/// The queue of requests to a store's watches.
pub type WatchRequests = mpsc::Receiver<WatchRequest>;

impl StoreHandle {
    /// Returns the store's handle, the serving state for the node to update, and the queue of watch requests.
    /// `token_ttl` is how long a simple auth token lives after its last use.
    pub fn new(group: Handle<Kv>, token_ttl: Duration) -> (Self, Arc<ServingState>, WatchRequests) {
        let (watch_requests, receiver) = mpsc::channel(WATCH_REQUESTS_MAX);
        let serving_state = Arc::new(ServingState::new(token_ttl));
        let scan_permits = Arc::new(Semaphore::new(SCANS_MAX));
        (
            Self { group, watch_requests, serving_state: serving_state.clone(), watch_stats: Arc::default(), scan_permits },
            serving_state,
            receiver,
        )
    }

    /// The counters of the store's watches.
    pub fn watch_stats(&self) -> &Arc<WatchStats> {
        &self.watch_stats
    }

    /// The state that can be read without a round trip to the driver.
    pub fn serving_state(&self) -> &Arc<ServingState> {
        &self.serving_state
    }

    /// Proposes a command and waits for its reply, which has a confirmation if the namespace's execution is `everywhere`.
    pub async fn execute(
        &self,
        client: ClientId,
        command: Bytes,
        deadline: Instant,
    ) -> Result<(Bytes, Option<Confirmation>), StoreRequestError> {
        self.execute_with_epoch(client, command, deadline).await.map(|(reply, confirmation, _)| (reply, confirmation))
    }

    /// Like [`execute`](Self::execute), and also returns the epoch in which the command was applied.
    pub async fn execute_with_epoch(
        &self,
        client: ClientId,
        command: Bytes,
        deadline: Instant,
    ) -> Result<(Bytes, Option<Confirmation>, Epoch), StoreRequestError> {
        match self.group.execute_as(client, None, command.clone(), deadline).await {
            Err(Refused::Busy) if self.lacks_space_for(&command) => Err(StoreRequestError::NoSpace),
            Err(rejection) => Err(self.to_store_error(rejection)),
            Ok((reply, confirmation)) => Ok((reply.body, confirmation, reply.stamp.epoch)),
        }
    }

    /// Whether the disk is full and the command needs space, which is then the cause of its rejection.
    pub fn lacks_space_for(&self, command: &Bytes) -> bool {
        self.serving_state.is_disk_full() && needs_space(command)
    }

    /// Calls `read_fn` with the state, at the consistency `level`. The read is enqueued before the future is polled.
    pub fn read<T, F>(
        &self,
        level: impl Into<Consistency>,
        footprint: Footprint,
        deadline: Instant,
        read_fn: F,
    ) -> impl Future<Output = Result<T, StoreRequestError>>
    where
        T: Send + 'static,
        F: FnOnce(&Kv) -> T + Send + 'static,
    {
        let response = self.group.start_read(level.into(), footprint, deadline, read_fn);
        async { response.await.map(|(value, _)| value).map_err(|rejection| self.to_store_error(rejection)) }
    }

    /// Like [`read`](Self::read), and also returns the epoch in which the read was served.
    pub async fn read_with_epoch<T, F>(
        &self,
        level: Level,
        footprint: Footprint,
        deadline: Instant,
        read_fn: F,
    ) -> Result<(T, Epoch), StoreRequestError>
    where
        T: Send + 'static,
        F: FnOnce(&Kv) -> T + Send + 'static,
    {
        let result = self.group.start_read(level.into(), footprint, deadline, read_fn).await;
        result.map(|(value, stamp)| (value, stamp.epoch)).map_err(|rejection| self.to_store_error(rejection))
    }

    /// The footprint for reading users, alarms or the membership. With per-key ordering a linearizable read through a callback covers one
    /// key. The commands that change this state conflict with every key, and the empty one is never locked.
    pub fn metadata_footprint(&self) -> Footprint {
        if self.serving_state.is_per_key() { Footprint::read(Bytes::new()) } else { full_read_footprint() }
    }

    /// Runs an encoded query linearizably, and returns the encoded reply. With per-key ordering, only this can read several keys.
    pub async fn query(&self, query: Bytes, deadline: Instant) -> Result<Bytes, StoreRequestError> {
        let result = self.group.query(Level::Strong, query, deadline.saturating_duration_since(Instant::now())).await;
        result.map(|reply| reply.body).map_err(|rejection| self.to_store_error(rejection))
    }

    /// Waits for permission to scan many keys, in arrival order. The driver serves all queued reads before it handles other events, so
    /// only a few of them may be long.
    pub async fn scan_permit(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, StoreRequestError> {
        match tokio::time::timeout_at(deadline.into(), self.scan_permits.clone().acquire_owned()).await {
            Ok(permit) => permit.map_err(|_| StoreRequestError::Stopped),
            Err(_) => Err(StoreRequestError::TimedOut),
        }
    }

    /// Sends a request with the client's read token; see [`Handle::with_token`].
    pub async fn with_token(&self, token: ReadToken, request: TokenRequest, timeout: Duration) -> TokenResult {
        self.group.with_token(token, request, timeout).await
    }

    /// Passes a request to the store's watch hub, waiting for capacity in its queue.
    pub async fn send_watch_request(&self, request: WatchRequest) -> Result<(), StoreRequestError> {
        self.watch_requests.send(request).await.map_err(|_| StoreRequestError::Stopped)
    }

    /// Passes a request to the store's watch hub, or fails if its queue is full.
    pub fn try_send_watch_request(&self, request: WatchRequest) -> Result<(), StoreRequestError> {
        self.watch_requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => StoreRequestError::Busy,
            mpsc::error::TrySendError::Closed(_) => StoreRequestError::Stopped,
        })
    }

    /// Returns the status of the node and the store.
    pub async fn status(&self) -> Result<Status, StoreRequestError> {
        self.group.status().await.map(Status::from).map_err(|rejection| self.to_store_error(rejection))
    }

    /// Changes the membership; the reply is an encoded [`concur_peers::Outcome`].
    pub async fn change_membership(&self, change: Change, deadline: Instant) -> Result<Bytes, StoreRequestError> {
        self.group.change_until(change, deadline).await.map(|reply| reply.body).map_err(|rejection| self.to_store_error(rejection))
    }

    /// Returns the storage engine's unused space to the file system, including the space that the latest compaction frees.
    pub async fn defragment(&self) -> Result<(), StoreRequestError> {
        self.await_compaction().await;
        self.group.defragment().await.map_err(|error| match error {
            DefragmentError::Busy => StoreRequestError::SnapshotInProgress,
            DefragmentError::NoSpace => StoreRequestError::NoSpace,
            DefragmentError::Stopped => StoreRequestError::Stopped,
        })
    }

    /// Waits until the compacted versions are removed. Removal needs commands to be committed, so this gives up if there is no leader.
    async fn await_compaction(&self) {
        let (wait_deadline, mut level) = (Instant::now() + COMPACTION_WAIT_TIMEOUT, Level::Strong);
        while self.serving_state.leader() != 0 && Instant::now() < wait_deadline {
            // The first read is linearizable: another member may have acknowledged the compaction.
            let deadline = Instant::now() + Duration::from_secs(2);
            if self.read(level, Footprint::Everything, deadline, Kv::is_compacting).await == Ok(false) {
                return;
            }
            level = Level::Eventual;
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
        }
    }

    /// Returns access to the state in the engine. It includes every write acknowledged so far, if the other members respond before the
    /// deadline.
    pub async fn snapshot_source(&self, deadline: Instant) -> Result<SnapshotSource, StoreRequestError> {
        self.group.snapshot_source_until(deadline).await.map_err(|rejection| self.to_store_error(rejection))
    }

    /// Converts a rejection by the replica, taking the state of the node into account.
    pub fn to_store_error(&self, rejection: Refused) -> StoreRequestError {
        match rejection {
            Refused::Busy => StoreRequestError::Busy,
            Refused::Unknown if self.group.is_closed() => StoreRequestError::Interrupted,
            Refused::Expired | Refused::Unknown if self.serving_state.leader() == 0 => StoreRequestError::NoLeader,
            Refused::Expired | Refused::Unknown => StoreRequestError::TimedOut,
            Refused::Stopping if self.serving_state.is_diverged() => StoreRequestError::Diverged,
            Refused::Stopping => StoreRequestError::Stopped,
            Refused::NoSession => StoreRequestError::Unsupported("the session is not known"),
            Refused::NeedsQuery => StoreRequestError::Unsupported("a namespace ordered per key can read only one key at a time"),
            Refused::TooLarge => StoreRequestError::Unsupported("the command is larger than a message can carry"),
        }
    }
}

/// Whether a command may grow the store. When the disk is full, other commands still succeed by using the reserve.
pub(crate) fn needs_space(command: &Bytes) -> bool {
    if let Some((_, _, command)) = CrossCommand::decode(command) {
        return command.may_grow_store();
    }
    let is_maintenance = || ErasureCommand::decode(command).is_some() || concur_kv::SetHistory::decode(command).is_some();
    Command::from_bytes(command).map_or_else(|_| !is_maintenance(), |command| command.may_grow_store())
}

/// The footprint of a read that follows every write, but returns no key's value, and so waits for no transaction's locks.
pub fn full_read_footprint() -> Footprint {
    Footprint::Spans { reads: vec![Span::From(Bytes::new())], writes: Vec::new() }
}
