//! A transaction's calls to one namespace. They are idempotent, so they need no session.

use super::ticket::Ticket;
use crate::attempt::{RetryState, with_timeout};
use crate::client::Client;
use crate::error::{ClientError, rejection_reason, root_cause_message};
use crate::pipeline::Call;
use concur_core::{Epoch, GroupId};
use concur_kv::Account;
use concur_kv::cross_txn::{CrossCommand, CrossError, CrossReply, StoreId};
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
    pub(super) fn namespace(&self) -> &str {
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

        let mut retry_state = RetryState::start(self, deadline, false).await?;
        loop {
            retry_state.attempt_timeout_ms()?;
            let ((node, timeout), requested_at) = (retry_state.begin_attempt(), Instant::now());
            let begin = async { node.transactions_client().await?.begin(self.inner.request(false, BeginRequest { any_namespace })).await };
            match with_timeout(timeout, begin).await {
                Ok(response) => return Ok(*self.cached_ticket().insert(Ticket::parse(response.get_ref(), requested_at)?)),
                Err(status) => self.prepare_retry(&mut retry_state, &status).await?,
            }
        }
    }

    /// Returns the reply, and whether all members that must confirm it have done so. A commit fails with
    /// [`ClientError::NotDone`] only if no copy of it can be applied.
    pub(crate) async fn execute_cross(&self, command: &CrossCommand, deadline: Instant) -> Result<(CrossReply, bool), ClientError> {
        // A new login starts new attempts, which must not forget the earlier ones.
        let may_be_applied = AtomicBool::new(false);
        match self.inner.with_login(deadline, || self.send_cross(command, &may_be_applied, deadline)).await {
            Err(ClientError::NotDone(reason)) if is_commit(command) && may_be_applied.load(Relaxed) => Err(ClientError::Unknown(reason)),
            result => result,
        }
    }

    /// Adds the namespace's name to the error of an outage.
    pub(super) fn with_name(&self, error: ClientError) -> ClientError {
        if error.is_transient() { ClientError::NotDone(format!("namespace {}: {}", self.namespace(), error.reason())) } else { error }
    }

    pub(super) fn rejection(&self, error: CrossError) -> ClientError {
        match error {
            CrossError::Store(error) => error.into(),
            error => ClientError::Refused(format!("namespace {}: {error}", self.namespace())),
        }
    }

    async fn send_cross(
        &self,
        command: &CrossCommand,
        may_be_applied: &AtomicBool,
        deadline: Instant,
    ) -> Result<(CrossReply, bool), ClientError> {
        let (is_commit, started_at) = (is_commit(command), Instant::now());
        // The member fills in the sender and the store.
        let command = command.encode(&Account::Nobody, StoreId { group: GroupId(0), history: Epoch(0) });

        let mut retry_state = RetryState::start(self, deadline, is_commit).await?;
        let response = loop {
            let deadline_ms = retry_state.attempt_timeout_ms()?;
            let request = || {
                let call =
                    ExecuteRequest { namespace: self.namespace().into(), command: command.clone(), deadline_ms, ..Default::default() };
                let mut request = self.inner.request(false, Call::Execute(call));
                request.metadata_mut().insert("concur-built-in-kind", MetadataValue::from_static("true"));
                request
            };
            let result = retry_state.send_attempt(request).await;
            may_be_applied.fetch_or(!result.as_ref().is_err_and(|status| retry_state.is_unapplied(status)), Relaxed);
            let status = match result {
                Ok(response) => break response,
                Err(status) => status,
            };

            self.prepare_retry(&mut retry_state, &status).await?;
            if is_commit && !may_be_applied.load(Relaxed) && started_at.elapsed() > COMMIT_SEARCH_TIME_MAX {
                return Err(ClientError::NotDone(root_cause_message(&status)));
            }
        };

        let (reply, stamp) = (CrossReply::decode(&response.payload), response.stamp.unwrap_or_default());
        if !stamp.token.is_empty() {
            self.inner.token_tracker.merge_response(&stamp.token);
        }
        match reply {
            CrossReply::Refused(error) => Err(self.rejection(error)),
            reply => Ok((reply, stamp.confirmation.is_none_or(|confirmation| confirmation.unconfirmed.is_empty()))),
        }
    }

    /// A wrong scope has the code of a wrong member, but every member would report it.
    async fn prepare_retry(&self, retry_state: &mut RetryState<'_>, status: &Status) -> Result<(), ClientError> {
        if rejection_reason(status) == Some(Reason::NotReady) {
            return Err(ClientError::Refused(format!("namespace {}: {}", self.namespace(), root_cause_message(status))));
        }
        // `Begin` refers to the members with etcd's code, which would hide their own errors.
        if rejection_reason(status) == Some(Reason::NotMember) {
            let referral = Status::with_metadata(Code::FailedPrecondition, status.message(), status.metadata().clone());
            return retry_state.handle_failure(&referral).await;
        }
        retry_state.handle_failure(status).await
    }
}
