//! The request handle: the interface to a group on this node, for any state machine. Frontends and embedding applications use only this.
//!
//! Requests reach the node's thread through one bounded queue, and each response returns on a one-shot channel, so a request spawns no task
//! and takes no lock. When the queue or the [`InFlightBudget`] is full, a request is rejected immediately. Every request receives exactly one response.

mod any;
mod budget;
mod reply_budget;
mod service_requests;
mod session;
mod status;
pub(crate) mod token;

pub use any::AnyHandle;
pub use budget::{IN_FLIGHT_BYTES_MAX, InFlightBudget};
pub use concur_base::ReadOptions;
pub use reply_budget::ReplyBudget;
pub use service_requests::ServiceRequests;
pub use session::Session;
pub use status::{GroupStatus, MemberStatus, RetainedHistory};
pub use token::{ConfirmedTokenResult, TokenRefused, TokenRequest, TokenResult};

use bytes::Bytes;
use concur_base::{Confirmation, Epoch, Footprint, GroupId, ReadToken, Remedy, SessionId, StateLost, StateMachine, Wire};
use concur_peers::{Change, ChangeError, Configuration, Outcome};
pub use concur_replica::{
    BATCHES_IN_FLIGHT_MAX, ClientId, Consistency, Level, MemberState, PENDING_COMMANDS_MAX, Refused, Reply, SessionPosition, Stamp,
};
use concur_store::engine::{EngineError, EngineReader, StateView};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The interval between retries of a change after a transient rejection.
const CHANGE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The result of a command or a query.
pub type Answer = Result<Reply, Refused>;

/// The result of a command, with its [`Confirmation`] if the namespace's execution is `everywhere`.
pub type ConfirmedResult = Result<(Reply, Option<Confirmation>), Refused>;

/// Why a change of membership or strategy did not succeed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The group rejected the change; it had no effect.
    #[error("{}", concur_base::helpers::with_remedy(.0, self.remedy()))]
    Change(#[from] ChangeError),
    /// This member could not process the request, or timed out.
    #[error(transparent)]
    Refused(#[from] Refused),
}

concur_base::debug_as_display!(ReconfigureError);

impl ReconfigureError {
    /// The remedy that its message suggests.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Change(error) => error.remedy(),
            Self::Refused(_) => None,
        }
    }
}

/// A callback that is called once with the state for a read, on the node's thread.
pub type ReadCallback<M> = Box<dyn FnOnce(Result<(&M, Stamp), Refused>) + Send>;

/// A request to a group.
pub enum GroupRequest<M> {
    /// Apply a command.
    Command {
        /// The command's position in a session, if any.
        session: Option<SessionPosition>,
        /// The command, in the state machine's encoding.
        body: Bytes,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Who sent it.
        client: ClientId,
        /// Counts the response.
        budget: ReplyBudget,
        /// Receives the response.
        reply: oneshot::Sender<ConfirmedResult>,
    },
    /// Serve a read or a write after everything that a token covers.
    Token {
        /// The client's read token.
        token: ReadToken,
        /// The read or write to perform.
        request: TokenRequest,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Who sent it.
        client: ClientId,
        /// Counts the response.
        budget: ReplyBudget,
        /// Receives the response.
        reply: oneshot::Sender<ConfirmedTokenResult>,
    },
    /// Open a session.
    OpenSession {
        /// The session's random id.
        session: SessionId,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Receives the response.
        reply: oneshot::Sender<Answer>,
    },
    /// Run a query in the state machine's encoding.
    Query {
        /// The read's consistency.
        consistency: Consistency,
        /// The query.
        body: Bytes,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Counts the response.
        budget: ReplyBudget,
        /// Receives the response.
        reply: oneshot::Sender<Answer>,
    },
    /// Read the state through a callback.
    Read {
        /// The read's consistency.
        consistency: Consistency,
        /// The part of the state that is read.
        footprint: Footprint,
        /// When the caller stops waiting.
        deadline: Instant,
        /// The function to call with the state.
        callback: ReadCallback<M>,
    },
    /// Change the membership or the strategy.
    Change {
        /// The change to make.
        change: Change,
        /// The only epoch in which it may be made, if any.
        epoch: Option<Epoch>,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Receives the response, whose body is a [`concur_peers::Outcome`].
        reply: oneshot::Sender<Answer>,
    },
    /// Access the entire applied state in the engine, after a read barrier if one completes in time.
    Snapshot {
        /// When the node stops waiting for the barrier.
        deadline: Instant,
        /// Receives the response.
        reply: oneshot::Sender<SnapshotSource>,
    },
    /// Report the group's status.
    Status(oneshot::Sender<GroupStatus>),
    /// Return the storage engine's unused space to the file system.
    Defragment(oneshot::Sender<Result<(), DefragmentError>>),
}

/// Why a defragmentation failed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DefragmentError {
    /// An open snapshot still needs its pages.
    #[error("a snapshot is in progress; retry when it has finished")]
    Busy,
    /// The disk has too little free space to move the data.
    #[error("the disk has too little free space to defragment")]
    NoSpace,
    /// The node or its engine has stopped.
    #[error("the node is stopping")]
    Stopped,
}

concur_base::debug_as_display!(DefragmentError);

/// Access to a group's state in the engine, including everything that this node had applied when it was requested.
#[derive(Clone)]
pub struct SnapshotSource {
    pub(crate) engine: Arc<dyn EngineReader>,
    pub(crate) group: GroupId,
    /// Whether the state includes every write that was acknowledged before the request.
    pub caught_up: bool,
}

impl SnapshotSource {
    /// Opens an immutable view. It reads from the disk, so do not call it on the node's thread.
    ///
    /// # Errors
    ///
    /// Fails if the engine cannot be read or has no state for the group.
    pub fn view(&self) -> Result<StateView, EngineError> {
        let missing_state_error = || EngineError { operation: "read", full: false, message: "the group has no state".into() };
        self.engine.view(self.group)?.ok_or_else(missing_state_error)
    }
}

impl std::fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotSource").field("group", &self.group).field("caught_up", &self.caught_up).finish_non_exhaustive()
    }
}

/// A handle to one group on one node.
pub struct Handle<M> {
    requests: mpsc::Sender<GroupRequest<M>>,
    budget: Arc<InFlightBudget>,
    client: ClientId,
}

impl<M> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self { requests: self.requests.clone(), budget: self.budget.clone(), client: self.client }
    }
}

impl<M> std::fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handle")
    }
}

/// Like [`Handle::new`], with a budget for commands in flight that other handles may share.
pub fn channel<M>(requests_max: usize, budget: Arc<InFlightBudget>) -> (Handle<M>, mpsc::Receiver<GroupRequest<M>>) {
    let (requests, receiver) = mpsc::channel(requests_max);
    (Handle { requests, budget, client: ClientId::default() }, receiver)
}

impl<M: StateMachine> Handle<M> {
    /// Returns a handle and its queue, which holds at most `requests_max` requests.
    pub fn new(requests_max: usize) -> (Self, mpsc::Receiver<GroupRequest<M>>) {
        channel(requests_max, Arc::default())
    }

    /// Returns a handle whose commands count as those of `client`. Under overload, clients that use more than their share are rejected
    /// first.
    pub fn for_client(&self, client: ClientId) -> Self {
        Self { client, ..self.clone() }
    }

    /// Proposes a command and waits for its reply. Within a session the group applies it at most once.
    ///
    /// # Errors
    ///
    /// Returns [`Refused::Busy`] if a queue is full, [`Refused::Stopping`] if the node is shutting down, and [`Refused::Unknown`] if the
    /// command may or may not be applied. See [`Refused`] for the other cases.
    pub async fn execute(&self, session: Option<SessionPosition>, body: Bytes, timeout: Duration) -> Answer {
        self.execute_confirmed(session, body, timeout).await.map(|(reply, _)| reply)
    }

    /// Like [`execute`](Self::execute), and also returns which members have not applied the command. The [`Confirmation`] is `None` unless
    /// the namespace's execution is `everywhere`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`execute`](Self::execute). A missing confirmation is not an error.
    pub async fn execute_confirmed(&self, session: Option<SessionPosition>, body: Bytes, timeout: Duration) -> ConfirmedResult {
        self.execute_as(self.client, session, body, Instant::now() + timeout).await
    }

    /// Opens a session.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`execute`](Self::execute).
    pub async fn open_session(&self, session: SessionId, timeout: Duration) -> Answer {
        let deadline = Instant::now() + timeout;
        self.send_request(|reply| GroupRequest::OpenSession { session, deadline, reply }).await?
    }

    /// Runs a query at a [`Level`]. A handle has no read token, so a level that needs one, such as `causal`, is served as `strong`.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the queue is full, the node is shutting down, or the read cannot be served at that level before the timeout.
    pub async fn query(&self, level: Level, body: Bytes, timeout: Duration) -> Answer {
        let (consistency, deadline) = (level.into(), Instant::now() + timeout);
        let budget = ReplyBudget::of_current_task();
        self.send_request(|reply| GroupRequest::Query { consistency, body, deadline, budget, reply }).await?
    }

    /// Calls `read_state` with the state, at a [`Level`]. A level that needs a read token, such as `causal`, is served as `strong`.
    ///
    /// In a partial order a strong (linearizable) read covers one key. A strong read waits for the locks on the keys that `footprint`
    /// names, and [`Footprint::Everything`] names none: read a store that is in a transaction scope with its own calls.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`query`](Self::query), and with [`Refused::NeedsQuery`] if a partial order cannot serve the read through
    /// a callback. If `read_state` panics, the read fails with [`Refused::Unknown`], and only [`StateLost`] stops the member.
    pub async fn read_with<T, F>(&self, level: Level, footprint: Footprint, timeout: Duration, read_state: F) -> Result<(T, Stamp), Refused>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        let read_state = |machine: &M| match catch_unwind(AssertUnwindSafe(|| read_state(machine))) {
            Err(payload) if payload.is::<StateLost>() => resume_unwind(payload),
            result => result.ok(),
        };
        let (value, stamp) = self.start_read(level.into(), footprint, Instant::now() + timeout, read_state).await?;
        Ok((value.ok_or(Refused::Unknown)?, stamp))
    }

    /// Changes the membership or the strategy. The reply's body is a [`concur_peers::Outcome`].
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the queue is full, the node is shutting down, or the request times out. A change that the group rejects is
    /// reported in the outcome.
    pub async fn change(&self, change: Change, timeout: Duration) -> Answer {
        self.change_until(change, Instant::now() + timeout).await
    }

    /// Like [`change`](Self::change), for a change that was computed for one epoch and must fail in any other.
    pub(crate) async fn change_in_epoch(&self, epoch: Epoch, change: Change, timeout: Duration) -> Answer {
        let deadline = Instant::now() + timeout;
        self.send_request(|reply| GroupRequest::Change { change, epoch: Some(epoch), deadline, reply }).await?
    }

    /// Changes the membership or the strategy, retrying until the timeout while `is_transient` accepts the rejection. This matches how
    /// other requests wait for a quorum: a member whose disk stalled, or that has not yet reported in this epoch, may return shortly.
    pub(crate) async fn change_with_retry(&self, change: Change, timeout: Duration, is_transient: fn(&ChangeError) -> bool) -> Answer {
        let deadline = Instant::now() + timeout;
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let reply = self.change(change.clone(), time_left).await?;
            let should_retry = matches!(Outcome::from_bytes(&reply.body), Ok(Outcome::Refused(error)) if is_transient(&error));
            if !should_retry || deadline.saturating_duration_since(Instant::now()) <= CHANGE_RETRY_INTERVAL {
                return Ok(reply);
            }
            tokio::time::sleep(CHANGE_RETRY_INTERVAL).await;
        }
    }

    /// Changes the membership or the strategy, and returns the resulting configuration. Waits up to `timeout` while another change is in
    /// progress or too few of the new voters are available.
    ///
    /// # Errors
    ///
    /// Returns [`ReconfigureError::Change`] if the group rejects the change, and [`ReconfigureError::Refused`] if this member cannot
    /// process the request in time.
    pub async fn reconfigure(&self, change: Change, timeout: Duration) -> Result<Configuration, ReconfigureError> {
        let is_transient = |error: &ChangeError| matches!(error, ChangeError::NoQuorum { .. } | ChangeError::UnderWay { .. });
        let reply = self.change_with_retry(change, timeout, is_transient).await?;
        match Outcome::from_bytes(&reply.body) {
            Ok(Outcome::Done(configuration)) => Ok(configuration),
            Ok(Outcome::Refused(error)) => Err(error.into()),
            // Unreachable in practice, because the replica encoded the outcome.
            Err(_) => Err(Refused::Unknown.into()),
        }
    }

    /// Returns access to the entire applied state. It includes every write acknowledged so far, if the other members respond in time. For a
    /// custom state machine that is ordered per key, it is this node's own state.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the queue is full, the node is shutting down, its engine has failed, or its state has diverged.
    pub async fn snapshot_source(&self, timeout: Duration) -> Result<SnapshotSource, Refused> {
        self.snapshot_source_until(Instant::now() + timeout).await
    }

    /// Returns the group's status.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the queue is full or the node has stopped.
    pub async fn status(&self) -> Result<GroupStatus, Refused> {
        self.send_request(GroupRequest::Status).await
    }

    /// Returns the storage engine's unused space to the file system.
    ///
    /// # Errors
    ///
    /// Fails if a snapshot is in progress, the disk has too little free space, or the node or its engine has stopped.
    pub async fn defragment(&self) -> Result<(), DefragmentError> {
        self.send_request(GroupRequest::Defragment).await.unwrap_or(Err(DefragmentError::Stopped))
    }

    async fn send_request<T>(&self, make_request: impl FnOnce(oneshot::Sender<T>) -> GroupRequest<M>) -> Result<T, Refused> {
        // A dropped sender means that the node has stopped. The proposal may still be applied.
        self.enqueue(make_request)?.await.map_err(|_| Refused::Unknown)
    }

    fn enqueue<T>(&self, make_request: impl FnOnce(oneshot::Sender<T>) -> GroupRequest<M>) -> Result<oneshot::Receiver<T>, Refused> {
        let (reply, response) = oneshot::channel();
        self.requests.try_send(make_request(reply)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Refused::Busy,
            mpsc::error::TrySendError::Closed(_) => Refused::Stopping,
        })?;
        Ok(response)
    }
}
