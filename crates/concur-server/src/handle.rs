//! The request handle: all that may be asked of a group on this node, whatever its state machine. Front ends and embedding programs hold
//! it, and know nothing else of the node; what only a key-value store has is in [`store`].
//!
//! Requests cross to the node's thread by one bounded queue, each answer comes back by a one-shot channel: no task is spawned and no lock
//! taken for a request. When the queue is full a request is refused at once. Every request is answered once.

mod known;
mod pulse;
mod session;
pub mod store;
pub(crate) mod token;

pub use known::{Known, TOKEN_TTL};
pub use pulse::Pulse;
pub use session::Session;
pub use token::{ReadOptions, TokenAnswer, TokenRefused, Tokened};

use bytes::Bytes;
use concur_core::{Footprint, Frontier, GroupId, ReadToken, SessionId, StateMachine, Wire};
use concur_peers::{Change, ChangeError, Configuration, Member, Outcome};
pub use concur_replica::{BATCHES_IN_FLIGHT_MAX, Consistency, InSession, Level, PENDING_COMMANDS_MAX, Refused, Reply, Stamp};
use concur_store::engine::{EngineError, EngineRead, View};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// How often a change is retried after a temporary refusal.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The answer to a command or a query.
pub type Answer = Result<Reply, Refused>;

/// Why a change of membership or strategy did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigureError {
    /// The group refuses the change; nothing was done.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// This member did not answer, or not in time.
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// Called once with the state of a read, on the node's thread.
pub type Look<M> = Box<dyn FnOnce(Result<(&M, Stamp), Refused>) + Send>;

/// A request to a group.
pub enum Ask<M> {
    /// Apply a command.
    Command {
        /// Its place in a session, if it has one.
        session: Option<InSession>,
        /// In the state machine's encoding.
        body: Bytes,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Where the answer goes.
        reply: oneshot::Sender<Answer>,
    },
    /// Serve a read or a write after everything that a token covers.
    Token {
        /// What the client has seen and written.
        token: ReadToken,
        /// What is asked.
        what: Tokened,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Where the answer goes.
        reply: oneshot::Sender<TokenAnswer>,
    },
    /// Open a session.
    Open {
        /// Its name, drawn at random.
        session: SessionId,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Where the answer goes.
        reply: oneshot::Sender<Answer>,
    },
    /// Answer a query in the state machine's encoding.
    Query {
        /// The read's consistency.
        consistency: Consistency,
        /// The query.
        body: Bytes,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Where the answer goes.
        reply: oneshot::Sender<Answer>,
    },
    /// Look at the state.
    Look {
        /// The read's consistency.
        consistency: Consistency,
        /// What is read.
        footprint: Footprint,
        /// When the caller stops waiting.
        deadline: Instant,
        /// The function to call with the state.
        run: Look<M>,
    },
    /// Change the membership or the strategy.
    Change {
        /// The change to make.
        change: Change,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Where the answer goes; its body is a [`concur_peers::Outcome`].
        reply: oneshot::Sender<Answer>,
    },
    /// Get access to the whole applied state in the engine, after a read barrier if one completes in time.
    Kept {
        /// When the node stops waiting for the barrier.
        deadline: Instant,
        /// Where the answer goes.
        reply: oneshot::Sender<Kept>,
    },
    /// Report the group's status.
    Status(oneshot::Sender<GroupStatus>),
    /// Give unused space of the storage engine back to the file system.
    Defragment(oneshot::Sender<Result<(), DefragmentError>>),
}

/// Why the storage engine gives no space back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DefragmentError {
    /// An open snapshot still needs its pages.
    #[error("a snapshot is being taken; try again when it is done")]
    Busy,
    /// The disk has no room for moving the data.
    #[error("the disk has too little room to move what is kept")]
    NoSpace,
    /// The node or its engine has stopped.
    #[error("the node is stopping")]
    Stopped,
}

/// A group's state in the engine, with everything that this node had applied.
#[derive(Clone)]
pub struct Kept {
    pub(crate) engine: Arc<dyn EngineRead>,
    pub(crate) group: GroupId,
    /// Whether it holds everything that was acknowledged when it was asked for.
    pub caught_up: bool,
}

impl Kept {
    /// Opens an immutable view. It reads from the disk, so do not call it on the node's thread.
    pub fn view(&self) -> Result<View, EngineError> {
        let nothing = || EngineError { operation: "read", full: false, message: "the group has no state".into() };
        self.engine.view(self.group)?.ok_or_else(nothing)
    }
}

impl std::fmt::Debug for Kept {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kept").field("group", &self.group).field("caught_up", &self.caught_up).finish_non_exhaustive()
    }
}

/// A member of a group, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// What the configuration says of it.
    pub member: Member,
    /// Its id.
    pub node: u64,
    /// Whether it was heard lately; a node hears itself.
    pub heard: bool,
    /// The epoch that it reported.
    pub epoch: u64,
    /// By how many decisions it lags behind this node, if it is in the same epoch.
    pub lag: Option<u64>,
    /// Where clients reach it, if it said so.
    pub client_urls: Vec<String>,
    /// The name it was started with, if it was added by address alone and has reported one.
    pub started_as: String,
}

impl MemberStatus {
    /// Its name: the one it was started with, if the configuration has only its address.
    pub fn name(&self) -> &str {
        if self.started_as.is_empty() { &self.member.name } else { &self.started_as }
    }
}

/// A group's status, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The configuration in force.
    pub configuration: Arc<Configuration>,
    /// What this node is in it: "voter", "observer", "joining", "sealed", "removed".
    pub seat: &'static str,
    /// The change that this node proposed and that is not decided, in words.
    pub change: Option<String>,
    /// If this node leads and another voter is preferred: who, and what the hand-over waits for, in words.
    pub lead_waits: Option<String>,
    /// How long the latest epoch change took here.
    pub passage: Option<Duration>,
    /// All members.
    pub members: Vec<MemberStatus>,
    /// The member whose feed this node follows; 0: none.
    pub follows: u64,
    /// The group.
    pub group: GroupId,
    /// The namespace.
    pub namespace: String,
    /// The strategy.
    pub strategy: &'static str,
    /// "leader", "follower", "candidate", "replica".
    pub role: &'static str,
    /// The epoch.
    pub epoch: u64,
    /// The member that leads or acts as the leader, by id; 0: none known.
    pub leader: u64,
    /// Its term, or the protocol's equivalent.
    pub term: u64,
    /// Instances applied.
    pub executed: u64,
    /// Exactly what is applied here: [`Consistency::After`] this, a read of any member misses nothing of it.
    pub applied: Frontier,
    /// How many applied instances the engine holds durably.
    pub stored: u64,
    /// Instances known and not applied.
    pub behind: u64,
    /// Commands that wait.
    pub pending: u64,
    /// The store's revision; 0 if it has none.
    pub revision: u64,
    /// The members that vote, by id.
    pub voters: Vec<u64>,
    /// What is wrong, in words.
    pub errors: Vec<String>,
    /// This node, by id.
    pub node: u64,
    /// Proposals that failed here, ever.
    pub failed: u64,
    /// Bytes that the storage takes on disk, and of these, how many are in use; 0 where the group has no store.
    pub storage_bytes: u64,
    /// See [`GroupStatus::storage_bytes`].
    pub storage_used_bytes: u64,
    /// The kinds of the store's armed alarms.
    pub alarms: Vec<concur_kv::AlarmKind>,
}

/// A handle to one group on one node.
pub struct Handle<M> {
    asks: mpsc::Sender<Ask<M>>,
}

impl<M> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self { asks: self.asks.clone() }
    }
}

impl<M> std::fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handle")
    }
}

impl<M: StateMachine> Handle<M> {
    /// Returns a handle and its queue, which holds at most `asks_max` requests.
    pub fn new(asks_max: usize) -> (Self, mpsc::Receiver<Ask<M>>) {
        let (asks, receiver) = mpsc::channel(asks_max);
        (Self { asks }, receiver)
    }

    /// Proposes a command and waits for its reply. Within a session the group applies it at most once.
    pub async fn execute(&self, session: Option<InSession>, body: Bytes, timeout: Duration) -> Answer {
        self.execute_by(session, body, Instant::now() + timeout).await
    }

    /// Queues the command at once.
    pub(crate) fn execute_by(&self, session: Option<InSession>, body: Bytes, deadline: Instant) -> impl Future<Output = Answer> {
        let answer = self.queue(|reply| Ask::Command { session, body, deadline, reply });
        async { answer?.await.unwrap_or(Err(Refused::Unknown)) }
    }

    /// Opens a session.
    pub async fn open_session(&self, session: SessionId, timeout: Duration) -> Answer {
        let deadline = Instant::now() + timeout;
        self.ask(|reply| Ask::Open { session, deadline, reply }).await?
    }

    /// Answers a query at a [`Level`], or at a more exact [`Consistency`].
    pub async fn query(&self, level: impl Into<Consistency>, body: Bytes, timeout: Duration) -> Answer {
        let (consistency, deadline) = (level.into(), Instant::now() + timeout);
        self.ask(|reply| Ask::Query { consistency, body, deadline, reply }).await?
    }

    /// Reads the state at a [`Level`] or a [`Consistency`]. In a partial order a strong (linearizable) read covers one key.
    pub async fn look<T, F>(
        &self,
        level: impl Into<Consistency>,
        footprint: Footprint,
        timeout: Duration,
        look: F,
    ) -> Result<(T, Stamp), Refused>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        self.look_by(level.into(), footprint, Instant::now() + timeout, look).await
    }

    pub(crate) async fn look_by<T, F>(
        &self,
        consistency: Consistency,
        footprint: Footprint,
        deadline: Instant,
        look: F,
    ) -> Result<(T, Stamp), Refused>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        let ask = |reply: oneshot::Sender<Result<(T, Stamp), Refused>>| Ask::Look {
            consistency,
            footprint,
            deadline,
            run: Box::new(move |state| {
                // Skip the work if the caller has left.
                if !reply.is_closed() {
                    let _ = reply.send(state.map(|(machine, stamp)| (look(machine), stamp)));
                }
            }),
        };
        self.ask(ask).await?
    }

    /// Changes the membership or the strategy. The reply's body is a [`concur_peers::Outcome`].
    pub async fn change(&self, change: Change, timeout: Duration) -> Answer {
        self.change_by(change, Instant::now() + timeout).await
    }

    pub(crate) async fn change_by(&self, change: Change, deadline: Instant) -> Answer {
        self.ask(|reply| Ask::Change { change, deadline, reply }).await?
    }

    /// Changes the membership or the strategy. Retries until the timeout while `passes` calls the refusal temporary, as any request waits
    /// for a quorum: a member whose disk stalled, or that was not yet heard in this epoch, may be back in a moment.
    pub(crate) async fn change_patiently(&self, change: Change, timeout: Duration, passes: fn(&ChangeError) -> bool) -> Answer {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let reply = self.change(change.clone(), left).await?;
            let waits = matches!(Outcome::from_bytes(&reply.body), Ok(Outcome::Refused(why)) if passes(&why));
            if !waits || deadline.saturating_duration_since(Instant::now()) <= LOOK_INTERVAL {
                return Ok(reply);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Changes the membership or the strategy, and returns the resulting configuration. Waits up to `timeout` while another change is under
    /// way or too few of the next voters are available.
    pub async fn reconfigure(&self, change: Change, timeout: Duration) -> Result<Configuration, ReconfigureError> {
        let passes = |why: &ChangeError| matches!(why, ChangeError::NoQuorum { .. } | ChangeError::UnderWay { .. });
        let reply = self.change_patiently(change, timeout, passes).await?;
        match Outcome::from_bytes(&reply.body) {
            Ok(Outcome::Done(configuration)) => Ok(configuration),
            Ok(Outcome::Refused(why)) => Err(why.into()),
            // The replica encoded it.
            Err(_) => Err(Refused::Unknown.into()),
        }
    }

    /// The whole applied state. It includes every write acknowledged so far, if the other members answer in time. In a namespace ordered
    /// per key it is this node's own state.
    pub async fn kept(&self, timeout: Duration) -> Result<Kept, Refused> {
        self.kept_by(Instant::now() + timeout).await
    }

    pub(crate) async fn kept_by(&self, deadline: Instant) -> Result<Kept, Refused> {
        self.ask(|reply| Ask::Kept { deadline, reply }).await
    }

    /// The group's status.
    pub async fn status(&self) -> Result<GroupStatus, Refused> {
        self.ask(Ask::Status).await
    }

    /// Has the storage engine give unused space back to the file system.
    pub async fn defragment(&self) -> Result<(), DefragmentError> {
        self.ask(Ask::Defragment).await.unwrap_or(Err(DefragmentError::Stopped))
    }

    /// Whether the node has stopped taking requests.
    pub(crate) fn is_closed(&self) -> bool {
        self.asks.is_closed()
    }

    async fn ask<T>(&self, ask: impl FnOnce(oneshot::Sender<T>) -> Ask<M>) -> Result<T, Refused> {
        // Without an answer the node is gone: what was proposed may still be applied.
        self.queue(ask)?.await.map_err(|_| Refused::Unknown)
    }

    fn queue<T>(&self, ask: impl FnOnce(oneshot::Sender<T>) -> Ask<M>) -> Result<oneshot::Receiver<T>, Refused> {
        let (reply, answer) = oneshot::channel();
        self.asks.try_send(ask(reply)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Refused::Busy,
            mpsc::error::TrySendError::Closed(_) => Refused::Stopping,
        })?;
        Ok(answer)
    }
}
