//! `MemberFailover` chooses the member for each attempt of a native client's request, and backs off within the client's retry budget.

use crate::client::ClientInner;
use crate::connection::channel::PING_TIMEOUT;
use crate::connection::members::NodeChannel;
use crate::connection::nearest::{NearestMember, Route};
use crate::connection::pipeline::Call;
use crate::connection::scope::{Scope, locate};
use crate::connection::search::Node;
use crate::error::texts::{Cause, DecodeCause};
use crate::error::{
    ClientError, ErrorClass, Failure, classify, endpoint_name, is_grpc_response, proves_not_applied, rejection_reason, status_failure,
};
use crate::retry::failures::failure_of;
use crate::retry::retry_loop::{Failover, RepeatPolicy, RetryState};
use crate::retry::retry_pushback;
use crate::session::succession::Succession;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::v1 as pb;
use concur_proto::metadata::NOT_APPLIED;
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
const EXPIRED_MESSAGE: &str = "the timeout expired before the first attempt";

/// Whether a query can occupy its member for long.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryCost {
    /// Stores and trees limit the work of each step.
    Bounded,
    /// An application's query could stall one member after another. It is repeated only once its member has responded or disconnected.
    Unbounded,
}

/// How a request is repeated.
#[derive(Clone, Copy)]
pub(crate) struct RetryPlan {
    pub(crate) policy: RepeatPolicy,
    pub(crate) deadline: Instant,
    pub(crate) route: Route,
    /// An earlier deadline for the retries, which holds while no attempt may have been applied.
    pub(crate) unapplied_deadline: Option<Instant>,
    /// Whether the request may continue in the namespace's [successor](crate::session::succession).
    pub(crate) follows_successor: bool,
}

impl RetryPlan {
    pub(crate) fn read(deadline: Instant) -> Self {
        Self { policy: RepeatPolicy::Read, deadline, route: Route::Quorum, unapplied_deadline: None, follows_successor: true }
    }

    pub(crate) fn idempotent_write(deadline: Instant) -> Self {
        Self { policy: RepeatPolicy::IdempotentWrite, ..Self::read(deadline) }
    }
}

/// The node and the time of one attempt.
pub(crate) struct Attempt {
    pub(crate) node: Arc<NodeChannel>,
    /// What the earlier attempts have shown.
    pub(crate) state: RetryState,
    time_left: Duration,
    request_deadline: Instant,
}

/// Why an attempt has no reply.
pub(crate) enum AttemptFailure {
    Failed(Status),
    /// The member may still be running a query of [unbounded](QueryCost::Unbounded) cost.
    StillRunning(Status),
    /// The deadline has passed, so nothing was sent.
    Expired,
}

impl From<Status> for AttemptFailure {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

impl From<AttemptFailure> for ClientError {
    fn from(failure: AttemptFailure) -> Self {
        match failure {
            AttemptFailure::Failed(status) | AttemptFailure::StillRunning(status) => Self::Unknown(status_failure(&status)),
            AttemptFailure::Expired => Self::NotDone(EXPIRED_MESSAGE.into()),
        }
    }
}

impl Attempt {
    /// The time that the member has for this attempt.
    pub(crate) fn deadline_ms(&self) -> Result<u32, AttemptFailure> {
        match u32::try_from(self.time_left.as_millis()) {
            Ok(0) => Err(AttemptFailure::Expired),
            Ok(millis) => Ok(millis),
            Err(_) => Ok(u32::MAX),
        }
    }

    /// The time for which the client awaits the member.
    pub(crate) fn timeout(&self) -> Duration {
        self.time_left + TIMEOUT_GRACE
    }

    /// Sends a command or a read.
    pub(crate) async fn send(
        &self,
        client: &ClientInner,
        cost: QueryCost,
        request: impl Fn() -> Request<Call>,
    ) -> Result<pb::CallResult, AttemptFailure> {
        let call = std::pin::pin!(self.node.call(request, self.state.backoff_count > 0));
        let result = match cost {
            QueryCost::Bounded => with_timeout(self.timeout(), call).await?,
            QueryCost::Unbounded => Box::pin(self.await_unbounded(call)).await?,
        };
        self.node.clear_overload();
        client.token_tracker.record_namespace_id(result.namespace_id);
        Ok(result)
    }

    /// Whether neither this attempt, which ended with `status`, nor an earlier one can have had an effect.
    pub(crate) fn is_unapplied(&self, status: &Status) -> bool {
        !self.state.has_effect() || (!self.state.may_be_applied && was_not_applied_at(&self.node, status))
    }

    /// Awaits a query until the request's deadline.
    async fn await_unbounded(&self, call: impl Future<Output = Result<pb::CallResult, Status>>) -> Result<pb::CallResult, AttemptFailure> {
        with_timeout(self.timeout(), self.node.member_client()).await?;

        let sent_at = Instant::now();
        match with_timeout(self.request_deadline.saturating_duration_since(sent_at) + TIMEOUT_GRACE, call).await {
            // The client or a proxy closes a silent connection, and the query may occupy the thread that answers pings.
            Err(status) if !proves_not_applied(&status, false) && sent_at.elapsed() >= PING_TIMEOUT => {
                Err(AttemptFailure::StillRunning(status))
            }
            result => Ok(result?),
        }
    }
}

/// The failover of one request among the client's candidates. It never logs in.
pub(crate) struct MemberFailover<'c> {
    pub(crate) client: &'c Arc<ClientInner>,
    pub(crate) plan: RetryPlan,
    /// Whether the other candidates have been asked about something that a node did not find.
    has_checked_absence: bool,
    /// The members that reported that they do not host the namespace.
    redirecting_addresses: BTreeSet<String>,
    /// The nodes whose TLS handshake has failed.
    tls_failures: BTreeSet<String>,
    /// The node of the current attempt.
    node: Option<Arc<NodeChannel>>,
    /// The namespace's id when that attempt began.
    namespace_id: Option<u64>,
    last_status: Option<Status>,
    last_failure: Option<Failure>,
    /// The last failure at a node that did not refer to others. It explains an outage better than a referral does.
    member_failure: Option<Failure>,
}

impl Failover for MemberFailover<'_> {
    type Target = Attempt;
    type Failure = AttemptFailure;
    type Error = ClientError;

    async fn choose_target(&mut self, state: RetryState) -> Result<Attempt, ClientError> {
        if let Some(status) = self.last_status.clone() {
            if self.is_tls_misconfigured(&status) {
                return Err(self.final_failure(state));
            }
            if !state.may_be_applied && self.plan.unapplied_deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(ClientError::NotDone(status_failure(&status)));
            }
        }

        let node = NearestMember::choose(self.client, self.plan.route).unwrap_or_else(|| self.client.members.current());
        self.node = Some(node.clone());
        self.namespace_id = self.client.token_tracker.latest_namespace_id();
        Ok(Attempt { node, state, time_left: self.remaining_attempt_time(), request_deadline: self.plan.deadline })
    }

    fn proves_not_applied(&self, failure: &AttemptFailure) -> bool {
        match failure {
            AttemptFailure::Failed(status) => was_not_applied_at(&self.current_node(), status),
            AttemptFailure::StillRunning(_) => false,
            AttemptFailure::Expired => true,
        }
    }

    async fn handle_failure(&mut self, failure: AttemptFailure, state: RetryState) -> Result<Option<Duration>, ClientError> {
        let status = match failure {
            AttemptFailure::Failed(status) => status,
            AttemptFailure::StillRunning(status) => {
                // This request ends, but the client still leaves the member.
                self.plan.deadline = Instant::now();
                status
            }
            AttemptFailure::Expired => return Err(self.final_failure(state)),
        };
        let class = match self.find_succession(&status).await {
            Some(Succession::Successor) => {
                self.record_failure(&status, state);
                return Ok(Some(Duration::ZERO));
            }
            Some(Succession::Undecided) => ErrorClass::Unavailable,
            Some(Succession::Unrelated) => {
                // The node may be cut off, and have missed a recovery.
                self.client.fail_over(&self.current_node());
                classify(&status)
            }
            None => classify(&status),
        };
        self.back_off(&status, class, state).await.map(Some)
    }
}

impl<'c> MemberFailover<'c> {
    pub(crate) fn new(client: &'c Arc<ClientInner>, plan: RetryPlan) -> Self {
        client.retry_budget.deposit();
        Self {
            client,
            plan,
            has_checked_absence: false,
            redirecting_addresses: BTreeSet::new(),
            tls_failures: BTreeSet::new(),
            node: None,
            namespace_id: None,
            last_status: None,
            last_failure: None,
            member_failure: None,
        }
    }

    fn current_node(&self) -> Arc<NodeChannel> {
        self.node.clone().unwrap_or_else(|| self.client.members.current())
    }

    fn remaining_attempt_time(&self) -> Duration {
        self.remaining_time().min(self.client.distance().attempt_time_max(&self.client.options))
    }

    fn remaining_time(&self) -> Duration {
        self.plan.deadline.saturating_duration_since(Instant::now())
    }

    /// Keeps the description of a failed attempt for the request's error.
    pub(crate) fn record_failure(&mut self, status: &Status, state: RetryState) {
        let prefix = if state.had_unknown_outcome { "one attempt had an unknown outcome, and the last one failed: " } else { "" };
        let node = self.current_node();
        // A member also says this of an unused session or a committed query, which would contradict the final error.
        let is_harmless = !state.has_effect() && Cause::of(status) == Cause::OutcomeUnknown;
        let reason = if is_harmless { Failure::from("no reply was received") } else { status_failure(status) };
        self.last_status = Some(status.clone());

        let name = endpoint_name(&node.address);
        let mut message = format!("{prefix}{name}: {reason}");
        if let Some(lookup) = concur_tls::lookup_failure(&node.address).filter(|lookup| *lookup != failure_of(status)) {
            message += &format!(" ({lookup})");
        }
        let mut failure = Failure::new(reason.cause(), message);
        if classify(status) != ErrorClass::WrongMember {
            self.member_failure = Some(failure.clone());
        } else if let Some(member_failure) = &self.member_failure {
            let cause = if reason.cause() == Cause::Other { member_failure.cause() } else { reason.cause() };
            failure = Failure::new(cause, format!("{member_failure}; {name}: {}", status.message()));
        }
        self.last_failure = Some(failure);
    }

    /// Chooses the member of the retry, and returns the pause before it, or the request's error.
    pub(crate) async fn back_off(&mut self, status: &Status, class: ErrorClass, state: RetryState) -> Result<Duration, ClientError> {
        self.record_failure(status, state);
        let node = self.current_node();
        let location = self.locate_after(status, class, &node).await;
        // A referral is final only if the node knows no members, and a missing response does not show that.
        let is_referral_open = class == ErrorClass::WrongMember && matches!(&location, Some(Err(status)) if is_unanswered(status));
        let members = location.and_then(Result::ok);
        if class == ErrorClass::WrongMember && members.is_none() && self.remaining_time().is_zero() {
            // The node had no time to name the members.
            return Err(self.final_failure(state));
        }
        if members.is_none() && !is_referral_open && self.is_final(status, class, &node).await {
            // This attempt was rejected, but an earlier one may still be applied.
            return Err(if state.may_be_applied { self.final_failure(state) } else { ClientError::Refused(status_failure(status)) });
        }
        if class != ErrorClass::Busy || node.record_overload() >= OVERLOAD_TIME_MAX {
            self.leave(&node, class, members).await;
        }

        let delay = state.backoff(self.client.options.backoff_min, self.client.options.backoff_max);
        let delay = retry_pushback(status).map_or(delay, |pushback| pushback.max(delay));
        if delay >= self.remaining_time() || !(self.may_be_closed_shard(status) || self.client.retry_budget.try_withdraw()) {
            return Err(self.final_failure(state));
        }
        Ok(delay)
    }

    /// All calls to a new shard wait until a growth opens it. Its refusals cost it no work, and must not use up the retry budget.
    fn may_be_closed_shard(&self, status: &Status) -> bool {
        self.client.shard_map.get().is_some() && Cause::of(status) == Cause::Unavailable && status.metadata().contains_key(NOT_APPLIED)
    }

    /// What has replaced the namespace, if the member has rejected its id and the request may follow it.
    async fn find_succession(&self, status: &Status) -> Option<Succession> {
        let may_follow = self.plan.follows_successor && !self.client.options.pin_namespace;
        if !may_follow || rejection_reason(status) != Some(Reason::NamespaceReplaced) {
            return None;
        }

        // The id may have become known only during the attempt.
        let known_id = self.namespace_id.or(self.client.token_tracker.latest_namespace_id())?;
        let node = self.current_node();
        let lookup = Box::pin(self.client.token_tracker.follow_successor(&node, &self.client.options.namespace, known_id));
        Some(with_timeout(self.remaining_attempt_time(), lookup).await.unwrap_or(Succession::Undecided))
    }

    /// Whether TLS has failed at every endpoint of a client that has never connected. Any other may only have met a rotation.
    fn is_tls_misconfigured(&mut self, status: &Status) -> bool {
        if self.client.members.check.has_connected() || !failure_of(status).cause.is_tls() {
            return false;
        }
        self.tls_failures.insert(self.current_node().address.clone());
        self.client.members.candidates().iter().all(|node| self.tls_failures.contains(&node.address))
    }

    /// Asks a node for the namespace's members, if its rejection suggests that they have changed.
    async fn locate_after(
        &self,
        status: &Status,
        class: ErrorClass,
        node: &NodeChannel,
    ) -> Option<Result<Vec<pb::MemberLocation>, Status>> {
        // The namespace may be elsewhere, may be leaving this node, or may be too new for it.
        let may_be_elsewhere = status.source().is_none()
            && (class == ErrorClass::WrongMember || matches!(status.code(), Code::Unavailable | Code::NotFound))
            // Any node serves an operator, unless it refers to the primary namespace.
            && (node.scope != Scope::Cluster || class == ErrorClass::WrongMember)
            && rejection_reason(status) != Some(Reason::NamespaceReplaced);
        if !may_be_elsewhere {
            return None;
        }
        let lookup = async { locate(&node.anonymous_channel().await?, &self.client.options.namespace).await };
        Some(with_timeout(self.remaining_attempt_time(), lookup).await)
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
        if should_search && let Some(found) = self.search(self.plan.route).await {
            channels.switch_to(&found.endpoint, options);
        }
    }

    /// The best candidate that responds in time. The retry keeps at least half of the remaining time.
    async fn search(&self, route: Route) -> Option<Node> {
        let mut search = self.client.members.search(&self.client.options)?;
        // Finding a node behind a load balancer takes more round trips than an attempt.
        let attempt_count = if self.client.members.check.balancers().is_empty() { 1 } else { 3 };
        let time_max = (self.remaining_attempt_time() * attempt_count).min(self.remaining_time() / 2);
        let found = async { if route == Route::Member { search.next_responding().await } else { search.next().await } };
        let result = tokio::time::timeout(time_max, found).await;
        result.unwrap_or_else(|_| search.take_deferred())
    }

    /// The error of a request that has used up its time or its retries, or whose outcome is unknown.
    pub(crate) fn final_failure(&self, state: RetryState) -> ClientError {
        let failure = self.last_failure.clone().unwrap_or_else(|| EXPIRED_MESSAGE.into());
        if state.may_be_applied { ClientError::Unknown(failure) } else { ClientError::NotDone(failure) }
    }
}

fn was_not_applied_at(node: &NodeChannel, status: &Status) -> bool {
    proves_not_applied(status, node.marks_outcomes.load(Ordering::Relaxed))
}

/// Whether a call has timed out, or has failed on its way.
fn is_unanswered(status: &Status) -> bool {
    classify(status) == ErrorClass::Unavailable && !is_grpc_response(status)
}

pub(crate) async fn with_timeout<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn call_that_times_out_is_unanswered() {
        let status = with_timeout::<()>(Duration::ZERO, std::future::pending()).await.unwrap_err();
        assert!(is_unanswered(&status));
    }
}
