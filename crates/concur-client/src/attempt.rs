//! `RetryState` runs the attempts of one request: it chooses each attempt's member, backs off, and tracks whether a write may be applied.

use crate::client::{Client, ClientInner};
use crate::connections::PING_TIMEOUT;
use crate::error::{ClientError, ErrorClass, classify, proves_not_applied, rejection_reason, root_cause_message};
use crate::failures::failure_of;
use crate::legacy::texts::{Cause, DecodeCause};
use crate::members::NodeChannel;
use crate::nearest::{NearestMember, Route};
use crate::pipeline::Call;
use crate::retry::{backoff, retry_pushback};
use crate::scope::{Scope, locate};
use crate::search::Node;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::v1 as pb;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Status};

/// The extra time allowed after an attempt's deadline, for the member to report the timeout itself.
const TIMEOUT_GRACE: Duration = Duration::from_millis(200);
/// How long a member may reject every call as overloaded before the client leaves it. Leaving at once would spread a burst.
const OVERLOAD_TIME_MAX: Duration = Duration::from_secs(1);

/// Whether a query can occupy its member for long.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryCost {
    /// Stores and trees limit the work of each step.
    Bounded,
    /// An application's query could stall one member after another. It is repeated only once its member has responded or disconnected.
    Unbounded,
}

/// The retry state of one request.
pub(crate) struct RetryState<'s> {
    client: &'s Arc<ClientInner>,
    pub(crate) route: Route,
    pub(crate) cost: QueryCost,
    deadline: Instant,
    /// The generation of the auth token when the current attempt began.
    token_generation: u64,
    /// Whether the current attempt has hidden the certificate. Another call may change that meanwhile.
    was_anonymous: bool,
    has_renewed_token: bool,
    /// Whether the other candidates have been asked about something that a node did not find.
    has_checked_absence: bool,
    /// Whether the request has side effects.
    has_effect: bool,
    /// Whether an attempt may have been applied.
    pub(crate) may_be_applied: bool,
    retry_count: u32,
    /// The members that reported that they do not host the namespace.
    redirecting_addresses: BTreeSet<String>,
    /// The nodes whose TLS handshake has failed.
    tls_failures: BTreeSet<String>,
    /// The node of the current attempt.
    node: Option<Arc<NodeChannel>>,
    last_error: String,
    /// The last error of a node that did not refer to others. It explains an outage better than a referral does.
    member_error: Option<String>,
}

impl<'s> RetryState<'s> {
    /// Begins a request, after the client's first login.
    pub(crate) async fn start(client: &'s Client, deadline: Instant, has_effect: bool) -> Result<Self, ClientError> {
        client.inner.ensure_login(deadline).await?;
        Ok(Self::new(&client.inner, deadline, has_effect))
    }

    /// Begins a request that needs no login.
    pub(crate) fn new(inner: &'s Arc<ClientInner>, deadline: Instant, has_effect: bool) -> Self {
        inner.retry_budget.deposit();
        Self {
            client: inner,
            route: Route::Quorum,
            cost: QueryCost::Bounded,
            deadline,
            token_generation: 0,
            was_anonymous: false,
            has_renewed_token: false,
            has_checked_absence: false,
            has_effect,
            may_be_applied: false,
            retry_count: 0,
            redirecting_addresses: BTreeSet::new(),
            tls_failures: BTreeSet::new(),
            node: None,
            last_error: String::new(),
            member_error: None,
        }
    }

    /// The timeout of the next attempt; an error if the deadline has passed.
    pub(crate) fn attempt_timeout_ms(&self) -> Result<u32, ClientError> {
        match u32::try_from(self.remaining_attempt_time().as_millis()) {
            Ok(0) => Err(self.final_error()),
            Ok(millis) => Ok(millis),
            Err(_) => Ok(u32::MAX),
        }
    }

    /// Sends one attempt to the current member.
    pub(crate) async fn send_attempt(&mut self, request: impl Fn() -> Request<Call>) -> Result<pb::CallResult, Status> {
        let (node, timeout) = self.begin_attempt();
        let call = std::pin::pin!(node.call(request, self.retry_count > 0));
        let result = match self.cost {
            QueryCost::Bounded => with_timeout(timeout, call).await?,
            QueryCost::Unbounded => Box::pin(self.await_unbounded(&node, timeout, call)).await?,
        };
        node.clear_overload();
        self.client.token_tracker.record_namespace_id(result.namespace_id);
        Ok(result)
    }

    /// Awaits a query until the request's deadline, and prevents a retry if the member may still be running it.
    async fn await_unbounded(
        &mut self,
        node: &NodeChannel,
        connect_timeout: Duration,
        call: impl Future<Output = Result<pb::CallResult, Status>>,
    ) -> Result<pb::CallResult, Status> {
        with_timeout(connect_timeout, node.member_client()).await?;

        let sent_at = Instant::now();
        let result = with_timeout(self.deadline.saturating_duration_since(sent_at) + TIMEOUT_GRACE, call).await;

        // The client or a proxy closes a silent connection, and the query may occupy the thread that answers pings.
        let is_unanswered = result.as_ref().is_err_and(|status| !proves_not_applied(status, false));
        if is_unanswered && sent_at.elapsed() >= PING_TIMEOUT {
            self.deadline = Instant::now();
        }
        result
    }

    /// Chooses the node and the timeout of the next attempt.
    pub(crate) fn begin_attempt(&mut self) -> (Arc<NodeChannel>, Duration) {
        let nearest = NearestMember::choose(self.client, self.route);
        self.token_generation = self.client.auth.generation();
        self.was_anonymous = self.client.auth.is_open();
        (self.node.insert(nearest.unwrap_or_else(|| self.client.members.current())).clone(), self.remaining_attempt_time() + TIMEOUT_GRACE)
    }

    fn remaining_attempt_time(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).min(self.client.distance().attempt_time_max(&self.client.options))
    }

    /// Whether neither the attempt that ended with `status`, nor an earlier one, can have had an effect.
    pub(crate) fn is_unapplied(&self, status: &Status) -> bool {
        let marks_outcomes = self.node.as_ref().is_some_and(|node| node.marks_outcomes.load(Ordering::Relaxed));
        !self.has_effect || (!self.may_be_applied && proves_not_applied(status, marks_outcomes))
    }

    /// Prepares the retry of a failed attempt, with a new auth token if it needs one, or returns the final error.
    pub(crate) async fn handle_failure(&mut self, status: &Status) -> Result<(), ClientError> {
        if self.was_anonymous && status.code() == Code::PermissionDenied && self.is_unapplied(status) {
            // The trees' super user guards an open cluster, and the certificate may identify it.
            return if self.client.auth.is_open() { self.client.auth.set_token("") } else { Ok(()) };
        }
        if self.client.options.login.is_none() || !Cause::of(status).needs_login() {
            // Boxed, so that the future of every request stays small.
            return Box::pin(self.back_off(status, classify(status))).await;
        }
        if std::mem::replace(&mut self.has_renewed_token, true) {
            // A member that rejects a new token may have a wrong clock or key.
            Box::pin(self.back_off(status, ErrorClass::Unavailable)).await?;
        } else {
            self.record_failure(status);
        }
        let result = self.client.renew_token(self.token_generation, self.deadline).await;
        result.map_err(|error| if self.may_be_applied { self.final_error() } else { error })
    }

    fn record_failure(&mut self, status: &Status) -> Arc<NodeChannel> {
        let prefix = if self.may_be_applied { "one attempt had an unknown outcome, and the last one failed: " } else { "" };
        self.may_be_applied = !self.is_unapplied(status);
        let node = self.node.take().unwrap_or_else(|| self.client.members.current());
        // A member also says this of an unused session or a committed query, which would contradict the final error.
        let is_harmless = !self.has_effect && Cause::of(status) == Cause::OutcomeUnknown;
        let cause = if is_harmless { "the reply timed out or was too large".into() } else { root_cause_message(status) };
        self.last_error = format!("{prefix}{}: {cause}", node.address);
        if let Some(lookup) = concur_tls::lookup_failure(&node.address).filter(|lookup| *lookup != failure_of(status)) {
            self.last_error += &format!(" ({lookup})");
        }
        if classify(status) != ErrorClass::WrongMember {
            self.member_error = Some(self.last_error.clone());
        } else if let Some(member_error) = &self.member_error {
            self.last_error = format!("{member_error}; {}: {}", node.address, status.message());
        }
        node
    }

    /// Chooses the member of the retry and waits, or returns the final error.
    pub(crate) async fn back_off(&mut self, status: &Status, class: ErrorClass) -> Result<(), ClientError> {
        let node = self.record_failure(status);
        let members = self.locate_after(status, class, &node).await;
        if class == ErrorClass::WrongMember && members.is_none() && Instant::now() >= self.deadline {
            // The node had no time to name the members.
            return Err(self.final_error());
        }
        if members.is_none() && self.is_final(status, class, &node).await {
            // This attempt was rejected, but an earlier one may still be applied.
            return Err(if self.may_be_applied { self.final_error() } else { ClientError::Refused(root_cause_message(status)) });
        }
        if class != ErrorClass::Busy || node.record_overload() >= OVERLOAD_TIME_MAX {
            self.leave(&node, class, members).await;
        }

        let delay = backoff(self.retry_count, self.client.options.backoff_min, self.client.options.backoff_max);
        let delay = retry_pushback(status).map_or(delay, |pushback| pushback.max(delay));
        self.retry_count += 1;
        if Instant::now() + delay >= self.deadline || !self.client.retry_budget.try_withdraw() {
            return Err(self.final_error());
        }
        tokio::time::sleep(delay).await;
        if self.is_tls_misconfigured(status, &node) { Err(self.final_error()) } else { Ok(()) }
    }

    /// Whether TLS has failed at every endpoint of a client that has never connected. Any other may only have met a rotation.
    fn is_tls_misconfigured(&mut self, status: &Status, node: &NodeChannel) -> bool {
        if self.client.members.check.has_connected() || !failure_of(status).cause.is_tls() {
            return false;
        }
        self.tls_failures.insert(node.address.clone());
        self.client.members.candidates().iter().all(|node| self.tls_failures.contains(&node.address))
    }

    /// Asks a node for the namespace's members, if its rejection suggests that they have changed. `None` also if it knows none.
    async fn locate_after(&self, status: &Status, class: ErrorClass, node: &NodeChannel) -> Option<Vec<pb::MemberLocation>> {
        // The namespace may be elsewhere, may be leaving this node, or may be too new for it.
        let may_be_elsewhere = status.source().is_none()
            && (class == ErrorClass::WrongMember || matches!(status.code(), Code::Unavailable | Code::NotFound))
            // Any node serves an operator, unless it refers to the primary namespace.
            && (node.scope != Scope::Cluster || class == ErrorClass::WrongMember)
            && rejection_reason(status) != Some(Reason::NamespaceReplaced);
        if !may_be_elsewhere {
            return None;
        }
        with_timeout(self.remaining_attempt_time(), locate(&node.anonymous_channel, &self.client.options.namespace)).await.ok()
    }

    /// Whether every candidate would repeat a rejection by a node that names no members.
    async fn is_final(&mut self, status: &Status, class: ErrorClass, node: &NodeChannel) -> bool {
        if class == ErrorClass::WrongMember {
            self.redirecting_addresses.insert(node.address.clone());
        }
        // A node that is cut off does not know the newest namespaces, and a load balancer may have other nodes.
        let have_all_redirected = self.client.members.candidates().iter().all(|node| self.redirecting_addresses.contains(&node.address));
        let is_absence = status.code() == Code::NotFound && rejection_reason(status) != Some(Reason::NamespaceReplaced);
        let may_be_hidden = have_all_redirected && !self.client.members.check.balancers().is_empty();
        if (is_absence || may_be_hidden) && !std::mem::replace(&mut self.has_checked_absence, true) {
            let better_node = self.search(Route::Quorum).await.filter(|found| found.is_preferred && found.endpoint != node.address);
            let Some(better_node) = better_node else { return true };
            self.client.members.switch_to(&better_node.endpoint, &self.client.options);
            return false;
        }
        matches!(class, ErrorClass::Permanent | ErrorClass::NoSession | ErrorClass::HistoryMismatch) || have_all_redirected
    }

    /// Sends this and later requests to another node.
    async fn leave(&self, node: &Arc<NodeChannel>, class: ErrorClass, members: Option<Vec<pb::MemberLocation>>) {
        let (channels, options) = (&self.client.members, &self.client.options);
        // Of the requests that fail together, only the first searches.
        let was_current = Arc::ptr_eq(&channels.current(), node);
        if class.is_node_failure() {
            channels.check.failures.record(&node.address);
        }
        if let Some(members) = members {
            channels.set_members(&members, options);
        }
        self.client.fail_over(node);

        // The members may have no addresses but a load balancer's, which keeps leading to the wrong node.
        let is_stuck = channels.check.balancers().contains(&channels.current().address);
        let should_search = was_current && (class.is_node_failure() || is_stuck);
        if should_search && let Some(found) = self.search(self.route).await {
            channels.switch_to(&found.endpoint, options);
        }
    }

    /// The best candidate that responds in time. The retry keeps at least half of the remaining time.
    async fn search(&self, route: Route) -> Option<Node> {
        let mut search = self.client.members.search(&self.client.options)?;
        // Finding a node behind a load balancer takes more round trips than an attempt.
        let attempt_count = if self.client.members.check.balancers().is_empty() { 1 } else { 3 };
        let time_max = (self.remaining_attempt_time() * attempt_count).min(self.deadline.saturating_duration_since(Instant::now()) / 2);
        let found = async { if route == Route::Member { search.next_responding().await } else { search.next().await } };
        let result = tokio::time::timeout(time_max, found).await;
        result.unwrap_or_else(|_| search.take_deferred())
    }

    fn final_error(&self) -> ClientError {
        let last_error =
            if self.last_error.is_empty() { "the timeout expired before the first attempt" } else { &self.last_error }.to_owned();
        if self.may_be_applied { ClientError::Unknown(last_error) } else { ClientError::NotDone(last_error) }
    }
}

pub(crate) async fn with_timeout<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")))
}
