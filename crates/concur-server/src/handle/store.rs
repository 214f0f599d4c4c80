//! The request handle of a key-value store, which frontends use.
//!
//! It extends the generic [`Handle`] with the parts specific to stores: watches, state that requests read without a round trip to the
//! driver ([`ServingState`]), and the errors that a store's clients distinguish.
//!
//! The request queue and the watch queue are bounded, and in-flight commands are limited by [`StoreLimits::in_flight_bytes_max`]. A request
//! that exceeds any limit is rejected immediately with [`StoreRequestError::Busy`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_core::{Epoch, Footprint, ReadToken, ReplicaId, Wire};
use concur_kv::{Command, Kv};
use concur_peers::Change;
use tokio::sync::mpsc;

use super::{
    Answer, Consistency, DefragmentError, GroupStatus, Handle, Level, MemberStatus, Refused, ServingState, SnapshotSource, TOKEN_TTL,
    TokenRequest, TokenResult,
};
use crate::watch::WatchRequest;

/// The maximum number of queued watch requests.
const WATCH_REQUESTS_MAX: usize = 16 << 10;
/// How long a defragmentation waits for a compaction, and how often it checks.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(60);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a request failed, or why its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreRequestError {
    /// A queue is full; the request had no effect.
    #[error("too many requests are queued; retry later")]
    Busy,
    /// The deadline passed. A command may still be applied.
    #[error("the deadline passed before the request was committed")]
    TimedOut,
    /// The deadline passed while no leader was known. A command may still be applied.
    #[error("no leader is known")]
    NoLeader,
    /// The disk is full; the request had no effect. Deletions and compactions are still accepted.
    #[error("the disk is full")]
    NoSpace,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// The node does not support the request.
    #[error("{0}")]
    Unsupported(&'static str),
}

/// The limits of a store's handle.
#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    /// The maximum total size of the commands that await a response.
    pub in_flight_bytes_max: usize,
    /// How long a simple token lives after its last use.
    pub token_ttl: Duration,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self { in_flight_bytes_max: 256 << 20, token_ttl: TOKEN_TTL }
    }
}

/// A member as etcd's clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The member's id.
    pub id: u64,
    /// The member's name; empty until its first start.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The member's client URLs.
    pub client_urls: Vec<String>,
    /// Whether the member is a non-voter.
    pub observer: bool,
    /// The member's replica id in the group.
    pub replica_id: ReplicaId,
}

impl From<MemberStatus> for Member {
    fn from(status: MemberStatus) -> Self {
        let name = status.name().to_owned();
        let MemberStatus { member, node, client_urls, .. } = status;
        let peer_urls = urls(&member.peer);
        let client_urls = if client_urls.is_empty() { urls(&member.client) } else { client_urls };
        Self { id: node, name, peer_urls, client_urls, observer: !member.role.votes(), replica_id: member.id }
    }
}

/// Converts an address to a list of URLs, which is empty if the address is.
pub(crate) fn urls(address: &str) -> Vec<String> {
    if address.is_empty() { Vec::new() } else { vec![concur_tls::url(address)] }
}

/// The status of a node and one of its stores.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The current epoch.
    pub epoch: Epoch,
    /// The current strategy.
    pub strategy: &'static str,
    /// The leader's member id, or 0.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// The number of commands or batches committed in this epoch.
    pub decided: u64,
    /// The number of those that are applied.
    pub executed: u64,
    /// The number of uncommitted proposals.
    pub pending: u64,
    /// The total number of failed proposals.
    pub failed: u64,
    /// Whether this node is a non-voter.
    pub observer: bool,
    /// All members, sorted by replica id.
    pub members: Vec<Member>,
    /// The size of the storage on disk.
    pub storage_bytes: u64,
    /// The part of `storage_bytes` that is in use.
    pub storage_used_bytes: u64,
    /// Descriptions of current errors.
    pub errors: Vec<String>,
    /// The group's feature level.
    pub level: u32,
}

impl Status {
    /// The equivalent of etcd's Raft index. It never decreases and is the same on all members.
    #[cfg(feature = "serve")]
    pub(crate) fn applied_index(&self) -> u64 {
        const INDEXES_PER_EPOCH: u64 = 1_000_000_000_000;
        self.epoch.0.saturating_mul(INDEXES_PER_EPOCH).saturating_add(self.executed)
    }
}

impl From<GroupStatus> for Status {
    fn from(group: GroupStatus) -> Self {
        Self {
            epoch: Epoch(group.epoch),
            strategy: group.strategy,
            leader: group.leader,
            term: group.term,
            decided: group.executed + group.behind,
            executed: group.executed,
            pending: group.pending,
            failed: group.failed,
            observer: !group.voters.contains(&group.node),
            members: group.members.into_iter().map(Member::from).collect(),
            storage_bytes: group.storage_bytes,
            storage_used_bytes: group.storage_used_bytes,
            errors: group.errors,
            level: group.configuration.level,
        }
    }
}

/// A handle to one store on one node.
#[derive(Debug, Clone)]
pub struct StoreHandle {
    group: Handle<Kv>,
    watches: mpsc::Sender<WatchRequest>,
    serving_state: Arc<ServingState>,
    in_flight_bytes: Arc<AtomicUsize>,
    in_flight_bytes_max: usize,
}

/// The queue of requests to a store's watches.
pub type WatchRequests = mpsc::Receiver<WatchRequest>;

impl StoreHandle {
    /// Returns the store's handle, the serving state for the node to update, and the queue of watch requests.
    pub fn new(group: Handle<Kv>, limits: StoreLimits) -> (Self, Arc<ServingState>, WatchRequests) {
        let (watches, receiver) = mpsc::channel(WATCH_REQUESTS_MAX);
        let serving_state = Arc::new(ServingState::new(limits.token_ttl));
        let in_flight_bytes_max = limits.in_flight_bytes_max;
        (
            Self { group, watches, serving_state: serving_state.clone(), in_flight_bytes: Arc::default(), in_flight_bytes_max },
            serving_state,
            receiver,
        )
    }

    /// The state that can be read without a round trip to the driver.
    pub fn serving_state(&self) -> &Arc<ServingState> {
        &self.serving_state
    }

    /// Proposes a command and waits for its reply.
    pub async fn execute(&self, command: Bytes, deadline: Instant) -> Result<Bytes, StoreRequestError> {
        let _guard = self.admit(command.len())?;
        match self.group.execute_until(None, command.clone(), deadline).await {
            Err(Refused::Busy) if self.serving_state.is_full() && needs_space(&command) => Err(StoreRequestError::NoSpace),
            answer => self.reply_body(answer),
        }
    }

    /// Calls `read_fn` with the state, at the consistency `level`.
    pub async fn read<T, F>(
        &self,
        level: impl Into<Consistency>,
        footprint: Footprint,
        deadline: Instant,
        read_fn: F,
    ) -> Result<T, StoreRequestError>
    where
        T: Send + 'static,
        F: FnOnce(&Kv) -> T + Send + 'static,
    {
        let result = self.group.read_until(level.into(), footprint, deadline, read_fn).await;
        result.map(|(answer, _)| answer).map_err(|refused| self.to_store_error(refused))
    }

    /// Sends a request with the client's read token; see [`Handle::with_token`].
    pub(crate) async fn with_token(&self, token: ReadToken, kind: TokenRequest, timeout: Duration) -> TokenResult {
        self.group.with_token(token, kind, timeout).await
    }

    /// Passes a request to the store's watch hub, waiting for capacity in its queue.
    pub async fn watch(&self, request: WatchRequest) -> Result<(), StoreRequestError> {
        self.watches.send(request).await.map_err(|_| StoreRequestError::Stopped)
    }

    /// Passes a request to the store's watch hub, or fails if its queue is full.
    pub fn try_watch(&self, request: WatchRequest) -> Result<(), StoreRequestError> {
        self.watches.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => StoreRequestError::Busy,
            mpsc::error::TrySendError::Closed(_) => StoreRequestError::Stopped,
        })
    }

    /// Returns the status of the node and the store.
    pub async fn status(&self) -> Result<Status, StoreRequestError> {
        self.group.status().await.map(Status::from).map_err(|refused| self.to_store_error(refused))
    }

    /// Returns the namespace's name if its `NOSPACE` alarm is active. This does not wait for the store.
    #[cfg(feature = "serve")]
    pub(crate) async fn name_if_over_quota(&self) -> Option<String> {
        let status = self.group.status().await.ok()?;
        status.alarms.contains(&concur_kv::AlarmKind::NoSpace).then_some(status.namespace)
    }

    /// Changes the membership; the reply is an encoded [`concur_peers::Outcome`].
    pub async fn change(&self, change: Change, deadline: Instant) -> Result<Bytes, StoreRequestError> {
        self.reply_body(self.group.change_until(change, deadline).await)
    }

    /// Returns the storage engine's unused space to the file system, including the space that the latest compaction frees.
    pub async fn defragment(&self) -> Result<(), StoreRequestError> {
        self.await_compaction().await;
        self.group.defragment().await.map_err(|error| match error {
            DefragmentError::Busy => StoreRequestError::Busy,
            DefragmentError::NoSpace => StoreRequestError::NoSpace,
            DefragmentError::Stopped => StoreRequestError::Stopped,
        })
    }

    /// Waits until the compacted versions are removed. Removal needs commands to be committed, so this gives up if there is no leader.
    async fn await_compaction(&self) {
        let (wait_deadline, mut level) = (Instant::now() + COMPACTION_WAIT_MAX, Level::Strong);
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
        self.group.snapshot_source_until(deadline).await.map_err(|refused| self.to_store_error(refused))
    }

    fn reply_body(&self, answer: Answer) -> Result<Bytes, StoreRequestError> {
        answer.map(|reply| reply.body).map_err(|refused| self.to_store_error(refused))
    }

    pub(crate) fn to_store_error(&self, refused: Refused) -> StoreRequestError {
        match refused {
            Refused::Busy => StoreRequestError::Busy,
            Refused::Unknown if self.group.is_closed() => StoreRequestError::Stopped,
            Refused::Expired | Refused::Unknown if self.serving_state.leader() == 0 => StoreRequestError::NoLeader,
            Refused::Expired | Refused::Unknown => StoreRequestError::TimedOut,
            Refused::Stopping => StoreRequestError::Stopped,
            Refused::NoSession => StoreRequestError::Unsupported("the session is not known"),
            Refused::NeedsQuery => StoreRequestError::Unsupported("a namespace ordered per key can read only one key at a time"),
            Refused::TooLarge => StoreRequestError::Unsupported("the command is larger than a message can carry"),
        }
    }

    fn admit(&self, bytes: usize) -> Result<InFlightGuard<'_>, StoreRequestError> {
        let guard = InFlightGuard { bytes, total: &self.in_flight_bytes };
        let before = guard.total.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > self.in_flight_bytes_max { Err(StoreRequestError::Busy) } else { Ok(guard) }
    }
}

/// Whether a command may grow the store. When the disk is full, other commands still succeed by using the reserve.
pub(crate) fn needs_space(command: &Bytes) -> bool {
    Command::from_bytes(command).map_or(true, |command| command.may_grow_store())
}

/// Bytes counted as in flight until this is dropped.
struct InFlightGuard<'a> {
    bytes: usize,
    total: &'a AtomicUsize,
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
