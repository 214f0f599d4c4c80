//! [`Client`]: access to one namespace through any available member.

use crate::access::auth_state::AuthState;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::distance::Distance;
use crate::connection::members::{LEVEL_METADATA_KEY, MemberChannels, NodeChannel, namespace_id_of};
use crate::connection::nearest::{NearestMember, Route};
use crate::connection::pipeline::Call;
use crate::connection::scope::Scope;
use crate::error::texts::{Cause, DecodeCause};
use crate::error::{ClientError, ErrorClass, classify, history_ended, rejection_reason, status_failure};
use crate::options::Options;
use crate::retry::RetryBudget;
use crate::retry::attempt::{Attempt, AttemptFailure, QueryCost, RetryPlan, with_timeout};
use crate::session::history::History;
use crate::session::token_tracker::TokenTracker;
use crate::session::{SequenceGuard, SessionManager};
use crate::transaction::{Ticket, WriteClaims};
use bytes::Bytes;
use concur_base::ReadOptions;
use concur_base::{Confirmation, HistoryMismatch, Level, ReadToken};
use concur_base::{Epoch, GroupId};
use concur_kv::keyspace::KeyspaceMap;
use concur_kv_api::{Stamp, Stamped};
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::v1 as pb;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::Request;
use tonic::metadata::MetadataValue;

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
    /// Present in a [bound](Self::bound) client, and filled by its first response.
    bound_history: Option<Arc<OnceLock<History>>>,
    /// Present in the clone that [grants the lease of a lock](Self::for_lock).
    lock_ttl_s: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct ClientInner {
    pub(crate) options: Options,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) members: MemberChannels,
    pub(crate) nearest: NearestMember,
    /// Whether the last read at the namespace's level was served below `strong`.
    is_default_level_weak: AtomicBool,
    /// Whether the namespace had local reads at the latest read.
    has_local_reads: AtomicBool,
    /// Whether members must not pass its requests to a custom state machine, which could mistake them for its own.
    pub(crate) needs_built_in_kind: AtomicBool,
    sessions: SessionManager,
    pub(crate) token_tracker: TokenTracker,
    pub(crate) retry_budget: RetryBudget,
    in_flight_permits: Semaphore,
    /// The latest ticket for transactions.
    pub(crate) ticket: Mutex<Option<Ticket>>,
    pub(crate) write_claims: WriteClaims,
    /// Set if a keyspace has opened this client for one of its shards.
    pub(crate) shard_map: OnceLock<Arc<KeyspaceMap>>,
}

impl ClientInner {
    /// The id of the only namespace that may serve a request. A read token says nothing about a successor.
    fn required_namespace_id(&self, uses_token: bool) -> Option<u64> {
        if uses_token { self.token_tracker.first_namespace_id() } else { self.token_tracker.latest_namespace_id() }
    }

    pub(crate) fn distance(&self) -> &Distance {
        &self.members.check.distance
    }

    pub(crate) fn request<T>(&self, uses_token: bool, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if self.needs_built_in_kind.load(Ordering::Relaxed) {
            request.metadata_mut().insert("concur-built-in-kind", MetadataValue::from_static("true"));
        }
        if let Some(id) = self.required_namespace_id(uses_token) {
            request.metadata_mut().insert(concur_proto::metadata::NAMESPACE_ID, id.into());
        }
        request
    }

    /// Sends later requests to another member than this one, which has failed.
    pub(crate) fn fail_over(&self, node: &Arc<NodeChannel>) {
        self.members.fail_over(node);
        self.nearest.record_failure(node);
    }
}

impl Client {
    /// Creates a client, which connects on its first request. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// [`ClientError::Options`] if there is no endpoint, an endpoint, the token or the region is invalid, or a timeout or `in_flight_max` is zero.
    pub fn open(options: Options) -> Result<Self, ClientError> {
        let auth = Arc::new(AuthState::new(&options.token)?);
        Self::open_in(Scope::of(&options.namespace), ClusterCheck::new(&options), options, auth)
    }

    /// Creates a client that shares an auth token with others.
    pub(crate) fn open_in(scope: Scope, check: Arc<ClusterCheck>, options: Options, auth: Arc<AuthState>) -> Result<Self, ClientError> {
        if options.timeout.is_zero() || options.attempt_time_max.is_zero() || options.in_flight_max == 0 {
            return Err(ClientError::Options("`timeout`, `attempt_time_max` and `in_flight_max` must be greater than zero".into()));
        }
        let inner = ClientInner {
            members: MemberChannels::new(scope, &options, auth.clone(), check)?,
            auth,
            nearest: NearestMember::new(),
            is_default_level_weak: AtomicBool::new(false),
            has_local_reads: AtomicBool::new(false),
            needs_built_in_kind: AtomicBool::new(false),
            ticket: Mutex::default(),
            write_claims: WriteClaims::default(),
            shard_map: OnceLock::new(),
            sessions: SessionManager::new(),
            token_tracker: TokenTracker::default(),
            retry_budget: RetryBudget::new(options.retries_max),
            in_flight_permits: Semaphore::new(options.in_flight_max.min(Semaphore::MAX_PERMITS)),
            options,
        };
        Ok(Self { inner: Arc::new(inner), bound_history: None, lock_ttl_s: None })
    }

    /// A clone that stays in the history of its first response. After a restore or a recovery, members refuse its commands, and all its
    /// calls fail with [`history_ended`].
    pub(crate) fn bound(&self) -> Self {
        Self { inner: self.inner.clone(), bound_history: Some(Arc::default()), lock_ttl_s: None }
    }

    /// A clone whose commands a member refuses if a lock with this TTL is too short for the namespace.
    pub(crate) fn for_lock(&self, ttl: Duration) -> Self {
        Self { lock_ttl_s: Some(u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)), ..self.clone() }
    }

    pub(crate) fn bound_history(&self) -> Option<&History> {
        self.bound_history.as_ref()?.get()
    }

    /// The history as a watch's cursor records it. A namespace's name may be reused, in this cluster or another, but not a shard's.
    pub(crate) fn cursor_history(&self, token: &ReadToken, group: GroupId) -> Option<Epoch> {
        if concur_directory::keyspace_of_shard(self.namespace()).is_some() {
            token.history_of(group)
        } else {
            token.unique_history_of(group)
        }
    }

    /// A member rejects the namespace's id before it looks at the history.
    fn ends_bound_history(&self, status: &tonic::Status) -> bool {
        self.bound_history().is_some() && rejection_reason(status) == Some(Reason::NamespaceReplaced)
    }

    /// Replaces [`Options::token`] for this client and its clones. A client with a [`Login`](crate::Login) does that by itself.
    ///
    /// # Errors
    ///
    /// [`ClientError::Options`] if the token contains invalid characters.
    pub fn set_auth_token(&self, token: &str) -> Result<(), ClientError> {
        self.inner.auth.set_token(token)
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
        self.execute_until(command, self.deadline()).await
    }

    /// The deadline of a request that begins now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.inner.distance().timeout(&self.inner.options)
    }

    pub(crate) async fn execute_until(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<(Stamped<Bytes>, Option<Confirmation>), ClientError> {
        let permit = tokio::time::timeout_at(deadline.into(), self.inner.in_flight_permits.acquire()).await;
        let _permit = permit.map_err(|_| {
            ClientError::NotDone("the request timed out waiting for a slot: `in_flight_max` commands were already in flight".into())
        })?;
        loop {
            let sequence = self.acquire_sequence_number(deadline).await?;
            match self.send_command(&sequence, &command, deadline).await? {
                SendOutcome::Replied(mut reply) => {
                    let confirmation = reply.stamp.as_mut().and_then(|stamp| stamp.confirmation.take());
                    let stamped_response = self.record_response(reply.payload, reply.stamp, reply.namespace_id, Level::Strong)?;
                    return Ok((stamped_response, confirmation.map(|confirmation| Confirmation::new(confirmation.unconfirmed))));
                }
                SendOutcome::NoSession => {}
                SendOutcome::HistoryMismatch if self.bound_history().is_some() => return Err(history_ended()),
                SendOutcome::HistoryMismatch => self.inner.token_tracker.invalidate(),
            }
        }
    }

    /// Reads from the namespace's state machine. The response is never staler than the level allows.
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    pub async fn read(&self, level: Level, query: Bytes) -> Result<Stamped<Bytes>, ClientError> {
        self.read_with(ReadOptions { level: Some(level), degrade: false }, query).await
    }

    /// The positions that this client has read and written. The token can be passed as text to another client's [`Client::merge_token`],
    /// which then sees at least as much.
    pub fn token(&self) -> ReadToken {
        self.inner.token_tracker.token()
    }

    /// Merges a read token, so that later reads at the levels that use one see at least its positions. Its writes count as this client's
    /// own, so `read-your-writes` sees them too.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if the token belongs to a different cluster or history than this client's.
    pub fn merge_token(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        self.inner.token_tracker.merge(token)
    }

    /// The id of the client's namespace. It may change in a restore or a recovery. `None` before
    /// the first response, and with members of a release that sends no ids.
    pub fn namespace_id(&self) -> Option<u64> {
        self.inner.token_tracker.latest_namespace_id()
    }

    /// Clears this client's read token and namespace id. After a restore or a recovery, reads that depend on the token are rejected until
    /// then. After the namespace was removed and created again, all calls are.
    pub fn reset_token(&self) {
        self.inner.token_tracker.reset();
    }

    /// Reads with the given options; the defaults use the namespace's level. The stamp has the level that was served.
    ///
    /// The query is not sent to a second member while the first may still be running it. If that member stays silent, this read fails,
    /// and the next one uses another member.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotDone`] if the timeout or the retry budget ran out.
    /// - [`ClientError::Refused`] if the request was rejected and a retry cannot help, for example because the read token belongs to
    ///   another history.
    pub async fn read_with(&self, options: ReadOptions, query: Bytes) -> Result<Stamped<Bytes>, ClientError> {
        self.read_until(options, query, QueryCost::Unbounded, self.deadline()).await
    }

    pub(crate) async fn read_until(
        &self,
        options: ReadOptions,
        query: Bytes,
        cost: QueryCost,
        deadline: Instant,
    ) -> Result<Stamped<Bytes>, ClientError> {
        self.read_within(options, query, cost, None, deadline).await
    }

    /// From feature level 7, the member refuses an answer above `bytes_max`.
    pub(crate) async fn read_within(
        &self,
        options: ReadOptions,
        query: Bytes,
        cost: QueryCost,
        bytes_max: Option<usize>,
        deadline: Instant,
    ) -> Result<Stamped<Bytes>, ClientError> {
        let level = options.level.unwrap_or(Level::Strong);
        let mut plan = RetryPlan { follows_successor: !level.uses_token(), ..RetryPlan::read(deadline) };
        let is_weak = level != Level::Strong || (options.level.is_none() && self.inner.is_default_level_weak.load(Ordering::Relaxed));
        if is_weak || self.inner.has_local_reads.load(Ordering::Relaxed) {
            plan.route = Route::Member;
        }

        let query = &query;
        let read = |attempt: Attempt| async move {
            let deadline_ms = attempt.deadline_ms()?;
            let request = || {
                let mut request = self.read_request(options, query, deadline_ms);
                if let Some(bytes_max) = bytes_max {
                    request.metadata_mut().insert("concur-response-bytes-max", bytes_max.into());
                }
                request
            };
            match attempt.send(&self.inner, cost, request).await {
                Err(AttemptFailure::Failed(status)) if self.ends_bound_history(&status) => Ok(None),
                result => result.map(Some),
            }
        };
        let reply = self.inner.run_attempts(plan, read).await?.ok_or_else(history_ended)?;

        let level = if reply.level.is_empty() { level } else { reply.level.parse().unwrap_or(level) };
        if options.level.is_none() {
            self.inner.is_default_level_weak.store(level != Level::Strong, Ordering::Relaxed);
        }
        self.inner.has_local_reads.store(reply.stamp.as_ref().is_some_and(|stamp| stamp.has_local_reads), Ordering::Relaxed);
        self.record_response(reply.payload, reply.stamp, reply.namespace_id, level)
    }

    fn read_request(&self, options: ReadOptions, query: &Bytes, deadline_ms: u32) -> Request<Call> {
        let level = options.level.unwrap_or(Level::Strong);
        let read = pb::ReadRequest {
            namespace: self.inner.options.namespace.clone(),
            level: level_to_proto(level) as i32,
            // The namespace's level may depend on the token.
            token: self.inner.token_tracker.token_for_read(options.level.unwrap_or(Level::Causal)),
            staleness_ms_max: if let Level::Bounded(age) = level { u32::try_from(age.as_millis()).unwrap_or(u32::MAX) } else { 0 },
            query: query.clone(),
            deadline_ms,
            degrade: options.degrade,
        };
        let mut request = self.inner.request(level.uses_token(), Call::Read(read));
        if options.level.is_none() {
            request.metadata_mut().insert(LEVEL_METADATA_KEY, MetadataValue::from_static("namespace"));
        }
        request
    }

    /// The status of each member, by its endpoint.
    pub async fn status(&self) -> Vec<(String, Result<pb::StatusReply, ClientError>)> {
        let mut statuses = Vec::new();
        let attempt_timeout = self.inner.distance().attempt_time_max(&self.inner.options);
        for node in self.inner.members.candidates() {
            let fetch_status = || async {
                let response = with_timeout(attempt_timeout, async { node.node_client().await?.status(pb::StatusRequest {}).await }).await;
                response.map(tonic::Response::into_inner).map_err(|status| {
                    // A rejected token is renewed. Any other failure concerns only this member.
                    let needs_token = self.inner.options.login.is_some() && Cause::of(&status).needs_login();
                    let failure = status_failure(&status);
                    if needs_token { ClientError::Refused(failure) } else { ClientError::NotDone(failure) }
                })
            };
            let result = self.inner.with_login(Instant::now() + attempt_timeout, fetch_status).await;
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
                Box::pin(self.open_session(deadline)).await?;
            }
        }
    }

    async fn open_session(&self, deadline: Instant) -> Result<(), ClientError> {
        let open = |attempt: Attempt| async move {
            // Generate a new id for each attempt. An attempt without a response may be committed much later, after a session with that id
            // has ended, and would reopen it with no record of its applied commands.
            let session = self.inner.sessions.new_id();
            let namespace = self.inner.options.namespace.clone();
            let request = self.inner.request(false, pb::OpenSessionRequest { namespace, session, deadline_ms: attempt.deadline_ms()? });
            let response =
                with_timeout(attempt.timeout(), async { attempt.node.member_client().await?.open_session(request).await }).await?;

            // The releases that send ids also mark their rejections.
            let has_id = self.inner.token_tracker.record_namespace_id(namespace_id_of(response.metadata()));
            attempt.node.marks_outcomes.store(has_id, Ordering::Relaxed);
            self.inner.sessions.mark_open(session);
            Ok(())
        };
        // An unused session is harmless, so this request counts as having no effect.
        self.inner.run_attempts(RetryPlan::read(deadline), open).await
    }

    /// Sends an idempotent command once to one node, outside the session and without a login. Returns its reply, if it succeeds.
    pub(crate) async fn execute_once_at(&self, node: &Arc<NodeChannel>, command: Bytes) -> Option<Bytes> {
        let namespace = self.inner.options.namespace.clone();
        let execute = pb::ExecuteRequest { namespace, command, token: self.command_token(), ..Default::default() };
        let reply = node.call(|| self.command_request(execute.clone()), true).await.ok()?;
        Some(self.record_response(reply.payload, reply.stamp, reply.namespace_id, Level::Strong).ok()?.value)
    }

    /// The token with which any other history refuses a command.
    fn command_token(&self) -> Bytes {
        let token = self.inner.token_tracker.token_of_latest_history();
        match self.bound_history() {
            Some(history) => history.restrict(token),
            None => token,
        }
    }

    fn command_request(&self, execute: pb::ExecuteRequest) -> Request<Call> {
        let mut request = self.inner.request(false, Call::Execute(execute));
        if let Some(ttl_s) = self.lock_ttl_s {
            request.metadata_mut().insert(concur_proto::metadata::LOCK_TTL, ttl_s.into());
        }
        request
    }

    async fn send_command(&self, sequence: &SequenceGuard<'_>, command: &Bytes, deadline: Instant) -> Result<SendOutcome, ClientError> {
        // Sessions survive a restore. All attempts carry one token, so that the next history refuses a resent command.
        let token = &self.command_token();
        let send = |attempt: Attempt| async move {
            let deadline_ms = attempt.deadline_ms()?;
            let request = || pb::ExecuteRequest {
                namespace: self.inner.options.namespace.clone(),
                session: sequence.session,
                number: sequence.number,
                command: command.clone(),
                deadline_ms,
                received_below: sequence.received_below(),
                token: token.clone(),
            };
            let status = match attempt.send(&self.inner, QueryCost::Bounded, || self.command_request(request())).await {
                Err(AttemptFailure::Failed(status)) => status,
                result => return result.map(SendOutcome::Replied),
            };

            let class = if self.ends_bound_history(&status) { ErrorClass::HistoryMismatch } else { classify(&status) };
            if class == ErrorClass::NoSession {
                self.inner.sessions.mark_lost(sequence.session);
            }
            // After these, the caller uses a new sequence number, which would apply the command again.
            match class {
                ErrorClass::NoSession if attempt.is_unapplied(&status) => Ok(SendOutcome::NoSession),
                ErrorClass::HistoryMismatch if attempt.is_unapplied(&status) => Ok(SendOutcome::HistoryMismatch),
                _ => Err(AttemptFailure::Failed(status)),
            }
        };
        self.inner.run_attempts(RetryPlan::idempotent_write(deadline), send).await
    }
}

/// The outcome of sending a command.
#[expect(clippy::large_enum_variant, reason = "nearly every outcome is a reply, and a box would cost an allocation per call")]
enum SendOutcome {
    Replied(pb::CallResult),
    NoSession,
    HistoryMismatch,
}

fn level_to_proto(level: Level) -> pb::Level {
    match level {
        Level::Strong => pb::Level::Strong,
        Level::Bounded(_) => pb::Level::Bounded,
        Level::Causal => pb::Level::Causal,
        Level::Monotonic => pb::Level::Monotonic,
        Level::ReadYourWrites => pb::Level::ReadYourWrites,
        Level::Eventual => pb::Level::Eventual,
    }
}

impl Client {
    /// Merges a response's read token. Returns the response with its stamp.
    fn record_response(
        &self,
        value: Bytes,
        stamp: Option<pb::Stamp>,
        namespace_id: Option<u64>,
        requested_level: Level,
    ) -> Result<Stamped<Bytes>, ClientError> {
        let pb::Stamp { level, namespace, epoch, position, node, region, name, token, confirmation: _, has_local_reads: _ } =
            stamp.ok_or(ClientError::Malformed("the stamp is missing"))?;
        self.inner.token_tracker.merge_response(&token);
        if let Some((bound_history, namespace_id)) = self.bound_history.as_ref().zip(namespace_id) {
            let is_same_history = match History::of_response(namespace_id, &token) {
                Some(history) => bound_history.get_or_init(|| history.clone()).is_same(&history),
                None => bound_history.get().is_none(),
            };
            if !is_same_history {
                return Err(history_ended());
            }
        }

        // A member serves another level than the requested one only after degrading, or as a strong read.
        let level = match pb::Level::try_from(level) {
            Ok(served_level) if served_level == level_to_proto(requested_level) => requested_level,
            Ok(pb::Level::Strong) => Level::Strong,
            _ => Level::Eventual,
        };
        Ok(Stamped { value, stamp: Stamp { level, namespace, epoch, position, node, name, region } })
    }
}
