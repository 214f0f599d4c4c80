//! The request handle of a key-value store: what front ends hold.
//!
//! It adds to the [`Handle`] of every group what only a store has: watches, state that requests read without asking the node ([`Pulse`]),
//! and the kinds of refusal that a store's clients distinguish.
//!
//! Everything waiting is bounded: the queue of requests, that of watches, and commands under way by [`StoreLimits::in_flight_bytes_max`].
//! Beyond any, a request is refused at once with [`Refusal::Busy`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_core::{Epoch, Footprint, ReadToken, ReplicaId, Wire};
use concur_kv::{Command, Kv};
use concur_peers::Change;
use tokio::sync::mpsc;

use super::{
    Answer, Consistency, DefragmentError, GroupStatus, Handle, Kept, Level, MemberStatus, Pulse, Refused, TOKEN_TTL, TokenAnswer, Tokened,
};
use crate::watch::WatchRequest;

/// Requests of watches that may wait.
const WATCH_REQUESTS_MAX: usize = 16 << 10;
/// How long a defragmentation waits for a compaction, and how often it checks.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(60);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a request failed, or why its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A queue is full; nothing was done.
    #[error("too many requests wait; ask again later")]
    Busy,
    /// The deadline passed. A command may be applied yet.
    #[error("the deadline passed before the request was decided")]
    TimedOut,
    /// The deadline passed while no leader was known. A command may be applied yet.
    #[error("no leader is known")]
    NoLeader,
    /// The disk is full; nothing was done. Deleting and compacting go on.
    #[error("the disk is full")]
    NoSpace,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// The node cannot do this.
    #[error("{0}")]
    Unsupported(&'static str),
}

/// Bounds of what may wait at a handle.
#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    /// Bytes of commands that were sent and not answered.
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
    /// Its id in the cluster.
    pub id: u64,
    /// Its name; empty before it first started.
    pub name: String,
    /// Where peers reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// Whether it does not vote.
    pub observer: bool,
    /// Its number in the group.
    pub number: ReplicaId,
}

impl From<MemberStatus> for Member {
    fn from(status: MemberStatus) -> Self {
        let name = status.name().to_owned();
        let MemberStatus { member, node, client_urls, .. } = status;
        let peer_urls = urls(&member.peer);
        let client_urls = if client_urls.is_empty() { urls(&member.client) } else { client_urls };
        Self { id: node, name, peer_urls, client_urls, observer: !member.role.votes(), number: member.id }
    }
}

/// An address as a list of URLs; none if it is empty.
pub(crate) fn urls(address: &str) -> Vec<String> {
    if address.is_empty() { Vec::new() } else { vec![concur_tls::url(address)] }
}

/// What a node knows of itself and of one store, at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The configuration in force.
    pub epoch: Epoch,
    /// The strategy in force.
    pub strategy: &'static str,
    /// The member that leads, or 0.
    pub leader: u64,
    /// Its term.
    pub term: u64,
    /// How many commands or batches of this epoch are decided.
    pub decided: u64,
    /// How many are applied.
    pub executed: u64,
    /// Proposals that wait for their decision.
    pub pending: u64,
    /// Proposals that failed, ever.
    pub failed: u64,
    /// Whether this node does not vote.
    pub observer: bool,
    /// All members, in the order of their numbers.
    pub members: Vec<Member>,
    /// Bytes that the storage takes on disk.
    pub storage_bytes: u64,
    /// Of these, how many are in use.
    pub storage_used_bytes: u64,
    /// What is wrong, in words.
    pub errors: Vec<String>,
    /// The group's feature level.
    pub level: u32,
}

impl Status {
    /// etcd's raft index, which never falls and is the same on all members.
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
    pulse: Arc<Pulse>,
    in_flight_bytes: Arc<AtomicUsize>,
    in_flight_bytes_max: usize,
}

/// The queue of requests to a store's watches.
pub type WatchRequests = mpsc::Receiver<WatchRequest>;

impl StoreHandle {
    /// Returns the store's handle, the state that the node keeps current, and the queue of watch requests.
    pub fn new(group: Handle<Kv>, limits: StoreLimits) -> (Self, Arc<Pulse>, WatchRequests) {
        let (watches, receiver) = mpsc::channel(WATCH_REQUESTS_MAX);
        let pulse = Arc::new(Pulse::new(limits.token_ttl));
        let in_flight_bytes_max = limits.in_flight_bytes_max;
        (Self { group, watches, pulse: pulse.clone(), in_flight_bytes: Arc::default(), in_flight_bytes_max }, pulse, receiver)
    }

    /// The state that can be read without asking the node.
    pub fn pulse(&self) -> &Arc<Pulse> {
        &self.pulse
    }

    /// Proposes a command and waits for its reply.
    pub async fn execute(&self, command: Bytes, deadline: Instant) -> Result<Bytes, Refusal> {
        let _load = self.admit(command.len())?;
        match self.group.execute_by(None, command.clone(), deadline).await {
            Err(Refused::Busy) if self.pulse.is_full() && takes_space(&command) => Err(Refusal::NoSpace),
            answer => self.answer(answer),
        }
    }

    /// Computes something from the state, at the consistency `level`.
    pub async fn read<T, F>(&self, level: impl Into<Consistency>, footprint: Footprint, deadline: Instant, ask: F) -> Result<T, Refusal>
    where
        T: Send + 'static,
        F: FnOnce(&Kv) -> T + Send + 'static,
    {
        let looked = self.group.look_by(level.into(), footprint, deadline, ask).await;
        looked.map(|(answer, _)| answer).map_err(|refused| self.refusal(refused))
    }

    /// Sends a request with the client's read token; see [`Handle::with_token`].
    pub(crate) async fn with_token(&self, token: ReadToken, what: Tokened, timeout: Duration) -> TokenAnswer {
        self.group.with_token(token, what, timeout).await
    }

    /// Passes a request to the store's watches, waiting for room in their queue.
    pub async fn watch(&self, request: WatchRequest) -> Result<(), Refusal> {
        self.watches.send(request).await.map_err(|_| Refusal::Stopped)
    }

    /// Passes a request to the store's watches if there is room for it.
    pub fn try_watch(&self, request: WatchRequest) -> Result<(), Refusal> {
        self.watches.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Refusal::Busy,
            mpsc::error::TrySendError::Closed(_) => Refusal::Stopped,
        })
    }

    /// What the node knows.
    pub async fn status(&self) -> Result<Status, Refusal> {
        self.group.status().await.map(Status::from).map_err(|refused| self.refusal(refused))
    }

    /// The namespace's name, if its `NOSPACE` alarm is armed. This does not wait for the store.
    #[cfg(feature = "serve")]
    pub(crate) async fn name_if_over_quota(&self) -> Option<String> {
        let status = self.group.status().await.ok()?;
        status.alarms.contains(&concur_kv::AlarmKind::NoSpace).then_some(status.namespace)
    }

    /// Changes the membership; the reply is an encoded [`concur_peers::Outcome`].
    pub async fn change(&self, change: Change, deadline: Instant) -> Result<Bytes, Refusal> {
        self.answer(self.group.change_by(change, deadline).await)
    }

    /// Has the storage engine give unused space back to the file system, including what the latest compaction frees.
    pub async fn defragment(&self) -> Result<(), Refusal> {
        self.await_compaction().await;
        self.group.defragment().await.map_err(|error| match error {
            DefragmentError::Busy => Refusal::Busy,
            DefragmentError::NoSpace => Refusal::NoSpace,
            DefragmentError::Stopped => Refusal::Stopped,
        })
    }

    /// Waits until the compacted versions are removed. That takes commands, so it gives up without a leader.
    async fn await_compaction(&self) {
        let (until, mut level) = (Instant::now() + COMPACTION_WAIT_MAX, Level::Strong);
        while self.pulse.leader() != 0 && Instant::now() < until {
            // The first read is linearizable: another member may have acknowledged the compaction.
            let deadline = Instant::now() + Duration::from_secs(2);
            if self.read(level, Footprint::Everything, deadline, Kv::is_compacting).await == Ok(false) {
                return;
            }
            level = Level::Eventual;
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
        }
    }

    /// The state in the engine. It includes every write acknowledged so far, if the other members answer before the deadline.
    pub async fn kept(&self, deadline: Instant) -> Result<Kept, Refusal> {
        self.group.kept_by(deadline).await.map_err(|refused| self.refusal(refused))
    }

    fn answer(&self, answer: Answer) -> Result<Bytes, Refusal> {
        answer.map(|reply| reply.body).map_err(|refused| self.refusal(refused))
    }

    pub(crate) fn refusal(&self, refused: Refused) -> Refusal {
        match refused {
            Refused::Busy => Refusal::Busy,
            Refused::Unknown if self.group.is_closed() => Refusal::Stopped,
            Refused::Expired | Refused::Unknown if self.pulse.leader() == 0 => Refusal::NoLeader,
            Refused::Expired | Refused::Unknown => Refusal::TimedOut,
            Refused::Stopping => Refusal::Stopped,
            Refused::NoSession => Refusal::Unsupported("the session is not known"),
            Refused::NeedsQuery => Refusal::Unsupported("in a namespace ordered per key this reads one key at a time"),
            Refused::TooLarge => Refusal::Unsupported("the command is larger than a message can carry"),
        }
    }

    fn admit(&self, bytes: usize) -> Result<Load<'_>, Refusal> {
        let load = Load { bytes, total: &self.in_flight_bytes };
        let before = load.total.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > self.in_flight_bytes_max { Err(Refusal::Busy) } else { Ok(load) }
    }
}

/// Whether a command may make the store larger. On a full disk the others go on, from the reserve.
pub(crate) fn takes_space(command: &Bytes) -> bool {
    Command::from_bytes(command).map_or(true, |command| command.may_grow_store())
}

/// Bytes counted as in flight until this is dropped.
struct Load<'a> {
    bytes: usize,
    total: &'a AtomicUsize,
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
