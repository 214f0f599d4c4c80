//! [`Client`]: access to one namespace through any available member.

use crate::error::{ClientError, ErrorClass, classify, root_cause_message};
use crate::members::{MemberChannels, MemberClient, NodeChannel};
use crate::nearest::{NearestMember, Route};
use crate::retry::{RetryBudget, backoff, retry_pushback};
use crate::session::{SequenceGuard, SessionManager};
use crate::token_tracker::TokenTracker;
use bytes::Bytes;
use concur_core::{Confirmation, Freshness, HistoryMismatch, Level, ReadToken};
use concur_proto::concur::v1 as pb;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// Options of a client. Use a struct literal that ends in `..Options::default()`, or start from [`Options::new`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The members, each as `host:port`, or `https://host:port` for TLS. The client uses the first that responds. In a cluster with a
    /// directory, they may be any nodes.
    pub endpoints: Vec<String>,
    /// The namespace; if empty, the default one.
    pub namespace: String,
    /// The user's auth token, if the cluster has authentication enabled. The etcd API's `Authenticate` returns it.
    pub token: String,
    /// The timeout of a request, including all its attempts.
    pub timeout: Duration,
    /// The timeout of one attempt, after which the client tries another member.
    pub attempt_time_max: Duration,
    /// The backoff before the first retry. It doubles with each retry.
    pub backoff_min: Duration,
    /// The maximum backoff.
    pub backoff_max: Duration,
    /// The retry budget: the maximum burst of retries. It refills by one per five requests and by one per tenth of a second.
    pub retries_max: u32,
    /// The maximum number of commands in flight. Further commands wait.
    pub in_flight_max: usize,
    /// The maximum size of a response.
    pub answer_bytes_max: usize,
    /// TLS settings: the trusted CAs and the client certificate.
    pub dialer: concur_tls::Dialer,
    /// Whether the client measures its round trips, and prefers a member in another region that is at least 10 ms and a fifth nearer than
    /// the first endpoint that responds. It sends reads below `strong` and watches there, and all requests if that member is within 10 ms.
    /// The default is `true`. If all members have one region, this has no effect.
    pub prefer_nearest: bool,
    /// The client's region, which members count its requests under for `concur advise`: up to 64 letters, digits, `-`, `_`, `.` and `:`. If
    /// it is empty, the client counts at its member's region.
    pub region: String,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            endpoints: vec!["127.0.0.1:2379".into()],
            namespace: String::new(),
            token: String::new(),
            timeout: Duration::from_secs(5),
            attempt_time_max: Duration::from_secs(2),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_secs(1),
            retries_max: 100,
            in_flight_max: 1024,
            answer_bytes_max: 256 << 20,
            dialer: concur_tls::Dialer::default(),
            prefer_nearest: true,
            region: String::new(),
        }
    }
}

impl Options {
    /// The default options with these endpoints.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Self::default() }
    }
}

/// Options of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadOptions {
    /// The read level; if `None`, the namespace's `reads` setting.
    pub level: Option<Freshness>,
    /// Whether a member may fall back to the level `eventual` if it cannot serve the requested level in time.
    pub degrade: bool,
}

/// A *stamp*: the metadata of a response, which describes its freshness and the member that served it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp {
    /// The level served; [`Level::Eventual`] stands for every level below strong.
    pub level: Level,
    /// The namespace.
    pub namespace: String,
    /// The epoch of the configuration in which it was served.
    pub epoch: u64,
    /// The number of commands that the responding member had applied.
    pub position: u64,
    /// The ID of the responding member.
    pub node: u64,
    /// The member's name.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
}

/// A response and its freshness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped<T> {
    /// The response.
    pub value: T,
    /// Its freshness.
    pub stamp: Stamp,
}

/// A client of one namespace. Clones share the session, the connections, the retry budget and the read token.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), concur_client::ClientError> {
/// use concur_client::{Client, Level, Options};
///
/// // The namespace's state machine defines the encoding of commands, queries and replies.
/// let client = Client::open(Options::new(["127.0.0.1:2379"]))?;
/// client.execute("increment".into()).await?;
/// let count = client.read(Level::Strong, "count".into()).await?;
/// println!("{:?}, served by {}", count.value, count.stamp.name);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) inner: Arc<ClientInner>,
}

#[derive(Debug)]
pub(crate) struct ClientInner {
    pub(crate) options: Options,
    pub(crate) members: MemberChannels,
    pub(crate) nearest: NearestMember,
    /// Whether the last read at the namespace's level was served below `strong`.
    is_default_level_weak: AtomicBool,
    sessions: SessionManager,
    pub(crate) token_tracker: TokenTracker,
    retry_budget: RetryBudget,
    in_flight_permits: Semaphore,
}

/// The metadata key with which a read requests the namespace's level, and with which the response reports the level served.
const LEVEL_METADATA_KEY: &str = "concur-level";

/// The extra time allowed after an attempt's deadline, for the member to report the timeout itself.
const TIMEOUT_GRACE: Duration = Duration::from_millis(200);

impl Client {
    /// Creates a client, which connects on its first request. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// [`ClientError::Options`] if there is no endpoint, an endpoint, the token or the region is invalid, or a timeout or `in_flight_max` is zero.
    pub fn open(options: Options) -> Result<Self, ClientError> {
        if options.timeout.is_zero() || options.attempt_time_max.is_zero() || options.in_flight_max == 0 {
            return Err(ClientError::Options("`timeout`, `attempt_time_max` and `in_flight_max` must be greater than zero".into()));
        }
        let inner = ClientInner {
            members: MemberChannels::new(&options)?,
            nearest: NearestMember::new(),
            is_default_level_weak: AtomicBool::new(false),
            sessions: SessionManager::new(),
            token_tracker: TokenTracker::default(),
            retry_budget: RetryBudget::new(options.retries_max),
            in_flight_permits: Semaphore::new(options.in_flight_max.min(Semaphore::MAX_PERMITS)),
            options,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Replaces [`Options::token`] for this client and its clones. Leases and locks that outlast an auth token need a new one to renew.
    ///
    /// # Errors
    ///
    /// [`ClientError::Options`] if the token contains invalid characters.
    pub fn set_auth_token(&self, token: &str) -> Result<(), ClientError> {
        self.inner.members.set_auth_token(token)
    }

    /// Applies a command to the namespace's state machine exactly once, even if the client has to resend it.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotDone`] if the timeout or the retry budget ran out and the command was not applied.
    /// - [`ClientError::Unknown`] if the command may have been applied, or may still be.
    /// - [`ClientError::Refused`] if the request was rejected and a retry cannot help.
    pub async fn execute(&self, command: Bytes) -> Result<Stamped<Bytes>, ClientError> {
        self.execute_confirmed(command).await.map(|(stamped_response, _)| stamped_response)
    }

    /// Like [`execute`](Self::execute), and also returns which members have not applied the command. The [`Confirmation`] is `None` unless
    /// the namespace's execution is `everywhere`.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute). A missing confirmation is not an error.
    pub async fn execute_confirmed(&self, command: Bytes) -> Result<(Stamped<Bytes>, Option<Confirmation>), ClientError> {
        let deadline = Instant::now() + self.inner.options.timeout;
        let permit = tokio::time::timeout_at(deadline.into(), self.inner.in_flight_permits.acquire()).await;
        let _permit = permit.map_err(|_| {
            ClientError::NotDone("the request timed out waiting for a slot: `in_flight_max` commands were already in flight".into())
        })?;
        loop {
            let sequence = self.acquire_sequence_number(deadline).await?;
            match self.send_command(&sequence, &command, deadline).await? {
                SendOutcome::Replied(mut reply) => {
                    let confirmation = reply.stamp.as_mut().and_then(|stamp| stamp.confirmation.take());
                    let (stamped_response, _) = self.record_response(reply.reply, reply.stamp)?;
                    return Ok((stamped_response, confirmation.map(|confirmation| Confirmation::new(confirmation.unconfirmed))));
                }
                SendOutcome::NoSession => self.inner.sessions.mark_lost(sequence.session),
                SendOutcome::HistoryMismatch => self.inner.token_tracker.invalidate(),
            }
        }
    }

    /// Reads from the namespace's state machine at a [`Level`] or a [`Freshness`]. The response is never staler than that level allows.
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    pub async fn read(&self, level: impl Into<Freshness>, query: Bytes) -> Result<Stamped<Bytes>, ClientError> {
        self.read_with(ReadOptions { level: Some(level.into()), degrade: false }, query).await.map(|(stamped_response, _)| stamped_response)
    }

    /// Reads, and accepts a staler response if the member cannot serve the level within one attempt. Also returns the level served.
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    pub async fn read_or_degrade(&self, level: impl Into<Freshness>, query: Bytes) -> Result<(Stamped<Bytes>, Freshness), ClientError> {
        self.read_with(ReadOptions { level: Some(level.into()), degrade: true }, query).await
    }

    /// The positions that this client has read and written. The token can be passed as text to another client's [`Client::merge_token`],
    /// which then sees at least as much.
    pub fn token(&self) -> ReadToken {
        self.inner.token_tracker.token()
    }

    /// Merges a read token. Later reads at the levels `causal` and `monotonic` see at least its positions.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if the token belongs to a different cluster or history than this client's.
    pub fn merge_token(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        self.inner.token_tracker.merge(token)
    }

    /// Clears this client's read token. Call it after the cluster was restored: until then, reads that depend on the token are rejected.
    pub fn reset_token(&self) {
        self.inner.token_tracker.reset();
    }

    /// Reads with the given options; the defaults use the namespace's level. Also returns the level served.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotDone`] if the timeout or the retry budget ran out.
    /// - [`ClientError::Refused`] if the request was rejected and a retry cannot help, for example because the read token belongs to
    ///   another history.
    pub async fn read_with(&self, options: ReadOptions, query: Bytes) -> Result<(Stamped<Bytes>, Freshness), ClientError> {
        let level = options.level.unwrap_or(Freshness::Strong);
        let deadline = Instant::now() + self.inner.options.timeout;
        let mut retry_state = RetryState::new(&self.inner, deadline, false);
        if level != Freshness::Strong || (options.level.is_none() && self.inner.is_default_level_weak.load(Ordering::Relaxed)) {
            retry_state.route = Route::Member;
        }
        loop {
            let mut request = Request::new(pb::ReadRequest {
                namespace: self.inner.options.namespace.clone(),
                level: level_to_proto(level) as i32,
                // The namespace's level may depend on the token.
                token: self.inner.token_tracker.token_for_read(options.level.unwrap_or(Freshness::Causal)),
                staleness_ms_max: if let Freshness::Bounded(age) = level { u32::try_from(age.as_millis()).unwrap_or(u32::MAX) } else { 0 },
                query: query.clone(),
                deadline_ms: retry_state.attempt_timeout_ms()?,
                degrade: options.degrade,
            });
            if options.level.is_none() {
                request.metadata_mut().insert(LEVEL_METADATA_KEY, MetadataValue::from_static("namespace"));
            }
            match retry_state.send_attempt(async |mut member| member.read(request).await).await {
                Ok(response) => {
                    let level =
                        response.metadata().get(LEVEL_METADATA_KEY).and_then(|text| text.to_str().ok()?.parse().ok()).unwrap_or(level);
                    if options.level.is_none() {
                        self.inner.is_default_level_weak.store(level != Freshness::Strong, Ordering::Relaxed);
                    }
                    let reply = response.into_inner();
                    let (stamped_response, served_level) = self.record_response(reply.answer, reply.stamp)?;
                    // A member of an earlier release serves an unknown level as a strong read, and reports that.
                    return Ok((
                        stamped_response,
                        if level_to_proto(level) == served_level { level } else { level_from_proto(served_level) },
                    ));
                }
                Err(status) => retry_state.handle_failure(&status).await?,
            }
        }
    }

    /// The status of each member, by its endpoint.
    pub async fn status(&self) -> Vec<(String, Result<pb::StatusReply, ClientError>)> {
        let mut statuses = Vec::new();
        let attempt_timeout = self.inner.options.attempt_time_max;
        for node in self.inner.members.candidates() {
            let mut member = node.member_client();
            let response = tokio::time::timeout(attempt_timeout, member.status(pb::StatusRequest {})).await;
            let result = match response {
                Ok(Ok(reply)) => Ok(reply.into_inner()),
                Ok(Err(status)) => Err(ClientError::NotDone(root_cause_message(&status))),
                Err(_) => Err(ClientError::NotDone("the request timed out".into())),
            };
            statuses.push((node.address.clone(), result));
        }
        statuses
    }

    /// Allocates a sequence number, opening a session first if none is open.
    async fn acquire_sequence_number(&self, deadline: Instant) -> Result<SequenceGuard<'_>, ClientError> {
        let sessions = &self.inner.sessions;
        loop {
            if let Ok(sequence) = sessions.next_number() {
                return Ok(sequence);
            }
            let _guard = sessions.open_lock.lock().await;
            if sessions.next_number().is_err() {
                self.open_session(deadline).await?;
            }
        }
    }

    async fn open_session(&self, deadline: Instant) -> Result<(), ClientError> {
        // An unused session is harmless, so this request counts as having no effect.
        let mut retry_state = RetryState::new(&self.inner, deadline, false);
        loop {
            // Generate a new id for each attempt. An attempt without a response may be committed much later, after a session with that id
            // has ended, and would reopen it with no record of its applied commands.
            let (namespace, session) = (self.inner.options.namespace.clone(), self.inner.sessions.new_id());
            let request = pb::OpenSessionRequest { namespace, session, deadline_ms: retry_state.attempt_timeout_ms()? };
            match retry_state.send_attempt(async |mut member| member.open_session(request).await).await {
                Ok(_) => {
                    self.inner.sessions.mark_open(session);
                    return Ok(());
                }
                Err(status) => retry_state.handle_failure(&status).await?,
            }
        }
    }

    async fn send_command(&self, sequence: &SequenceGuard<'_>, command: &Bytes, deadline: Instant) -> Result<SendOutcome, ClientError> {
        let mut retry_state = RetryState::new(&self.inner, deadline, true);
        loop {
            let request = pb::ExecuteRequest {
                namespace: self.inner.options.namespace.clone(),
                session: sequence.session,
                number: sequence.number,
                command: command.clone(),
                deadline_ms: retry_state.attempt_timeout_ms()?,
                received_below: sequence.received_below(),
                token: self.inner.token_tracker.token_for_write(),
            };
            match retry_state.send_attempt(async |mut member| member.execute(request).await).await {
                Ok(reply) => return Ok(SendOutcome::Replied(reply.into_inner())),
                Err(status) if classify(&status) == ErrorClass::NoSession && !retry_state.may_be_applied => {
                    return Ok(SendOutcome::NoSession);
                }
                Err(status) if classify(&status) == ErrorClass::HistoryMismatch && !retry_state.may_be_applied => {
                    return Ok(SendOutcome::HistoryMismatch);
                }
                Err(status) => retry_state.handle_failure(&status).await?,
            }
        }
    }
}

/// The outcome of sending a command.
enum SendOutcome {
    Replied(pb::ExecuteReply),
    NoSession,
    HistoryMismatch,
}

/// The retry state of one request.
pub(crate) struct RetryState<'s> {
    client: &'s Arc<ClientInner>,
    pub(crate) route: Route,
    /// Whether the current attempt went to the nearest member instead of the current one.
    is_at_nearest: bool,
    deadline: Instant,
    /// Whether the request has side effects.
    has_effect: bool,
    /// Whether an attempt may have been applied.
    pub(crate) may_be_applied: bool,
    retry_count: u32,
    /// The number of members that reported that they do not host the namespace.
    redirect_count: usize,
    /// The node of the current attempt.
    node: Option<Arc<NodeChannel>>,
    last_error: String,
}

impl<'s> RetryState<'s> {
    pub(crate) fn new(inner: &'s Arc<ClientInner>, deadline: Instant, has_effect: bool) -> Self {
        inner.retry_budget.deposit();
        let last_error = "the timeout expired before the first attempt".to_owned();
        Self {
            client: inner,
            route: Route::Quorum,
            is_at_nearest: false,
            deadline,
            has_effect,
            may_be_applied: false,
            retry_count: 0,
            redirect_count: 0,
            node: None,
            last_error,
        }
    }

    /// The timeout of the next attempt; an error if the deadline has passed.
    fn attempt_timeout_ms(&self) -> Result<u32, ClientError> {
        match u32::try_from(self.remaining_attempt_time().as_millis()) {
            Ok(0) => Err(self.final_error()),
            Ok(millis) => Ok(millis),
            Err(_) => Ok(u32::MAX),
        }
    }

    /// Sends one attempt to the current member.
    async fn send_attempt<T>(
        &mut self,
        call: impl AsyncFnOnce(MemberClient) -> Result<Response<T>, Status>,
    ) -> Result<Response<T>, Status> {
        let (node, timeout) = self.begin_attempt();
        with_timeout(timeout, call(node.member_client())).await
    }

    /// Chooses the node and the timeout of the next attempt.
    pub(crate) fn begin_attempt(&mut self) -> (Arc<NodeChannel>, Duration) {
        let nearest = NearestMember::choose(self.client, self.route);
        self.is_at_nearest = nearest.is_some();
        (self.node.insert(nearest.unwrap_or_else(|| self.client.members.current())).clone(), self.remaining_attempt_time() + TIMEOUT_GRACE)
    }

    fn remaining_attempt_time(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).min(self.client.options.attempt_time_max)
    }

    /// Asks a node for the namespace's members; `None` if it has no directory, or the directory has no such namespace.
    async fn locate(&self, node: &NodeChannel) -> Option<Vec<pb::MemberLocation>> {
        let request = pb::LocateRequest { namespace: self.client.options.namespace.clone() };
        Some(with_timeout(self.remaining_attempt_time(), node.directory_client().locate(request)).await.ok()?.into_inner().members)
    }

    /// Classifies a failed attempt, then either backs off before the retry or returns the final error.
    pub(crate) async fn handle_failure(&mut self, status: &Status) -> Result<(), ClientError> {
        let (class, node) = (classify(status), self.node.take().unwrap_or_else(|| self.client.members.current()));
        self.last_error = format!("{}: {}", node.address, root_cause_message(status));
        if self.may_be_applied && class != ErrorClass::Unknown {
            self.last_error.insert_str(0, "one attempt had an unknown outcome, and the last one failed: ");
        }
        self.may_be_applied |= self.has_effect && class == ErrorClass::Unknown;
        // The namespace may be elsewhere, may be leaving this node, or may be too new for it.
        let may_be_elsewhere =
            status.source().is_none() && matches!(status.code(), Code::FailedPrecondition | Code::Unavailable | Code::NotFound);
        let members = if may_be_elsewhere { self.locate(&node).await } else { None };
        if members.is_none() {
            self.redirect_count += usize::from(class == ErrorClass::WrongMember && !self.is_at_nearest);
            let have_all_members_redirected = self.redirect_count >= self.client.members.candidates().len();
            if matches!(class, ErrorClass::Permanent | ErrorClass::NoSession | ErrorClass::HistoryMismatch) || have_all_members_redirected {
                // This attempt was rejected, but an earlier one may still be applied.
                return Err(if self.may_be_applied { self.final_error() } else { ClientError::Refused(root_cause_message(status)) });
            }
        }
        if let Some(members) = &members {
            self.client.members.set_members(members, &self.client.options);
        }
        if class != ErrorClass::Busy {
            self.client.members.fail_over(&node);
            self.client.nearest.record_failure(&node);
        }
        let delay = backoff(self.retry_count, self.client.options.backoff_min, self.client.options.backoff_max);
        let delay = retry_pushback(status).map_or(delay, |pushback| pushback.max(delay));
        self.retry_count += 1;
        if Instant::now() + delay >= self.deadline || !self.client.retry_budget.try_withdraw() {
            return Err(self.final_error());
        }
        tokio::time::sleep(delay).await;
        Ok(())
    }

    fn final_error(&self) -> ClientError {
        let last_error = self.last_error.clone();
        if self.may_be_applied { ClientError::Unknown(last_error) } else { ClientError::NotDone(last_error) }
    }
}

pub(crate) async fn with_timeout<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")))
}

fn level_to_proto(level: Freshness) -> pb::Level {
    match level {
        Freshness::Strong => pb::Level::Strong,
        Freshness::Bounded(_) => pb::Level::Bounded,
        Freshness::Causal => pb::Level::Causal,
        Freshness::Monotonic => pb::Level::Monotonic,
        Freshness::ReadYourWrites => pb::Level::ReadYourWrites,
        Freshness::Eventual => pb::Level::Eventual,
    }
}

/// The level that a member served instead of the requested one: `eventual` after degrading, or `strong`.
fn level_from_proto(level: pb::Level) -> Freshness {
    if level == pb::Level::Strong { Freshness::Strong } else { Freshness::Eventual }
}

impl Client {
    /// Merges a response's read token. Returns the response with its stamp, and the level served.
    fn record_response(&self, value: Bytes, stamp: Option<pb::Stamp>) -> Result<(Stamped<Bytes>, pb::Level), ClientError> {
        let pb::Stamp { level, namespace, epoch, position, node, region, name, token, confirmation: _ } =
            stamp.ok_or(ClientError::Malformed("the stamp is missing"))?;
        self.inner.token_tracker.merge_response(&token);
        let served_level = pb::Level::try_from(level).unwrap_or(pb::Level::Eventual);
        let level = if served_level == pb::Level::Strong { Level::Strong } else { Level::Eventual };
        Ok((Stamped { value, stamp: Stamp { level, namespace, epoch, position, node, name, region } }, served_level))
    }
}
