//! A transaction's calls to one namespace. They are idempotent, so they need no session.

use super::ticket::Ticket;
use crate::client::Client;
use crate::connection::pipeline::Call;
use crate::error::{ClientError, Failure, failure_in, rejection_reason, status_failure};
use crate::retry::attempt::{Attempt, AttemptFailure, QueryCost, RetryPlan, with_timeout};
use concur_base::{Epoch, GroupId};
use concur_kv::cross_txn::{CrossCommand, CrossError, CrossReply, Guard, StoreId, is_large_part};
use concur_kv::{Account, Txn};
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::txn::v1::BeginRequest;
use concur_proto::concur::v1::ExecuteRequest;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

pub(super) const TICKET_REUSE_TIME: Duration = Duration::from_secs(10);
/// How long a commit searches for a member that accepts it. The other namespaces hold locks meanwhile.
const COMMIT_SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

pub(super) fn is_commit(command: &CrossCommand) -> bool {
    matches!(command, CrossCommand::Commit { .. } | CrossCommand::CommitGuarded { .. })
}

impl Client {
    pub(crate) fn namespace(&self) -> &str {
        if self.inner.options.namespace.is_empty() { "default" } else { &self.inner.options.namespace }
    }

    pub(super) fn cached_ticket(&self) -> MutexGuard<'_, Option<Ticket>> {
        self.inner.ticket.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A ticket of at most this age.
    pub(super) async fn ticket(&self, age_max: Duration, any_namespace: bool, deadline: Instant) -> Result<Ticket, ClientError> {
        let is_usable = |ticket: &Ticket| {
            let age_max = if ticket.has_snapshots { age_max } else { age_max.min(TICKET_REUSE_TIME) };
            ticket.requested_at.elapsed() < age_max && (any_namespace || ticket.has_scope)
        };
        if let Some(cached) = self.cached_ticket().filter(is_usable) {
            return Ok(cached);
        }

        let begin = |attempt: Attempt| async move {
            attempt.deadline_ms()?;
            let requested_at = Instant::now();
            let request = self.inner.request(false, BeginRequest { any_namespace });
            let call = async { attempt.node.transactions_client().await?.begin(request).await };
            match with_timeout(attempt.timeout(), call).await {
                Ok(response) => Ok(Ticket::parse(response.get_ref(), requested_at)),
                Err(status) => Ok(Err(self.refusal_or_retry(status)?)),
            }
        };
        let ticket = self.inner.run_attempts(RetryPlan::read(deadline), begin).await??;
        Ok(*self.cached_ticket().insert(ticket))
    }

    /// Checks that the namespace's feature level admits a part.
    pub(super) async fn check_level(&self, ticket: Ticket, part: &Txn, guard: &Guard, deadline: Instant) -> Result<(), ClientError> {
        let feature = match guard.ttls.is_empty() {
            false => "a put with a TTL",
            true if is_large_part(part) => "a part with more than 128 reads or writes",
            true => return Ok(()),
        };
        // The namespace may have been upgraded since the ticket was cached.
        if ticket.has_large_parts || self.ticket(Duration::ZERO, true, deadline).await?.has_large_parts {
            return Ok(());
        }
        let message = format!("namespace {}: {feature} needs feature level 7; upgrade every member first", self.namespace());
        Err(ClientError::Refused(message.into()))
    }

    /// Returns the reply, and whether all members that must confirm it have done so. A commit fails with
    /// [`ClientError::NotDone`] only if no copy of it can be applied.
    pub(crate) async fn execute_cross(&self, command: &CrossCommand, deadline: Instant) -> Result<(CrossReply, bool), ClientError> {
        // A new login starts new attempts, which must not forget the earlier ones.
        let may_be_applied = AtomicBool::new(false);
        match self.inner.with_login(deadline, || self.send_cross(command, &may_be_applied, deadline)).await {
            Err(ClientError::NotDone(failure)) if is_commit(command) && may_be_applied.load(Relaxed) => Err(ClientError::Unknown(failure)),
            result => result,
        }
    }

    /// Adds the namespace's name to the error of an outage.
    pub(crate) fn with_name(&self, error: ClientError) -> ClientError {
        if error.is_transient() { ClientError::NotDone(self.named_failure(&error)) } else { error }
    }

    /// The error for the store's rejection of its part.
    pub(super) fn rejection(&self, rejection: CrossError) -> ClientError {
        match rejection {
            CrossError::Store(error) => error.into(),
            rejection => ClientError::Refused(self.named_failure(&rejection.into())),
        }
    }

    pub(super) fn named_failure(&self, error: &ClientError) -> Failure {
        failure_in(format!("namespace {}", self.namespace()), error)
    }

    async fn send_cross(
        &self,
        command: &CrossCommand,
        may_be_applied: &AtomicBool,
        deadline: Instant,
    ) -> Result<(CrossReply, bool), ClientError> {
        let mut plan = if is_commit(command) { RetryPlan::idempotent_write(deadline) } else { RetryPlan::read(deadline) };
        if is_commit(command) && !may_be_applied.load(Relaxed) {
            plan.unapplied_deadline = Some(Instant::now() + COMMIT_SEARCH_TIME_MAX);
        }
        // The member fills in the sender and the store.
        let command = &command.encode(&Account::Nobody, StoreId { group: GroupId(0), history: Epoch(0) });

        let send = |attempt: Attempt| async move {
            let deadline_ms = attempt.deadline_ms()?;
            let request = || {
                let call =
                    ExecuteRequest { namespace: self.namespace().into(), command: command.clone(), deadline_ms, ..Default::default() };
                let mut request = self.inner.request(false, Call::Execute(call));
                request.metadata_mut().insert("concur-built-in-kind", MetadataValue::from_static("true"));
                request
            };
            let result = attempt.send(&self.inner, QueryCost::Bounded, request).await;

            let is_unapplied = matches!(&result, Err(AttemptFailure::Failed(status)) if attempt.is_unapplied(status));
            may_be_applied.fetch_or(!is_unapplied, Relaxed);
            match result {
                Err(AttemptFailure::Failed(status)) => self.refusal_or_retry(status).map(Err),
                result => result.map(Ok),
            }
        };
        let response = self.inner.run_attempts(plan, send).await??;

        let (reply, stamp) = (CrossReply::decode(&response.payload), response.stamp.unwrap_or_default());
        if !stamp.token.is_empty() {
            self.inner.token_tracker.merge_response(&stamp.token);
        }
        match reply {
            CrossReply::Refused(error) => Err(self.rejection(error)),
            reply => Ok((reply, stamp.confirmation.is_none_or(|confirmation| confirmation.unconfirmed.is_empty()))),
        }
    }

    /// Returns the refusal that ends a request, or else the failure for the retry loop.
    fn refusal_or_retry(&self, status: Status) -> Result<ClientError, AttemptFailure> {
        match rejection_reason(&status) {
            // A wrong scope has the code of a wrong member, but every member would report it.
            Some(Reason::NotReady) => {
                let refusal = ClientError::Refused(status_failure(&status));
                Ok(ClientError::Refused(self.named_failure(&refusal)))
            }
            // `Begin` refers to the members with etcd's code, which would hide their own errors.
            Some(Reason::NotMember) => {
                Err(Status::with_metadata(Code::FailedPrecondition, status.message(), status.metadata().clone()).into())
            }
            _ => Err(status.into()),
        }
    }
}
