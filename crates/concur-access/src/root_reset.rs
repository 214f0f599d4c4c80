//! Replaces the password of the cluster's `root` without credentials. No network API may lead here.

use crate::access_control::{AccessControl, read_auth};
use crate::login::execute_as_node;
use bytes::Bytes;
use concur_core::{GroupId, MemberState};
use concur_directory::AdminRequest;
use concur_kv::{Auth, AuthCommand};
use concur_kv_service::{ROOT, StoreHandle};
use concur_node::handle::Level;
use concur_node::log_loss::ACCESS_RECORD;
use std::time::Instant;
use tonic::Status;

/// The author of the audit log's entry.
const AUDIT_NAME: &str = "(root password reset)";

impl AccessControl {
    /// Gives the primary namespace's `root` this password hash. Returns a warning, if there is one.
    ///
    /// # Errors
    ///
    /// `Unavailable` without a quorum, and `DeadlineExceeded` if the outcome is unknown. No other error changes the password.
    pub async fn reset_root_password(&self, hash: Bytes) -> Result<Option<&'static str>, Status> {
        let not_a_voter = || {
            let members = self.namespaces.primary_members();
            Status::failed_precondition(format!("this node does not vote in the primary store; use a voter among {members}"))
        };
        let primary = self.namespaces.primary().ok_or_else(not_a_voter)?;
        let store: &StoreHandle = primary.service().ok_or_else(not_a_voter)?;

        let accepts_password = |auth: &Auth| auth.is_enabled() && auth.user(ROOT).is_some_and(|root| !root.no_password);
        let read = read_auth(store, Level::Strong, self.timeout, accepts_password).await;
        let no_quorum = |status: Status| {
            let remedy = "If it is permanently lost, stop this node, run `concur recover --force-new-cluster`, start it, and retry";
            Status::unavailable(format!("no quorum of `{}` responds: {}. {remedy}", primary.name, status.message()))
        };
        if !read.map_err(no_quorum)? {
            return Err(Status::failed_precondition(
                "`root` needs no password: authentication is disabled, or only a certificate identifies it",
            ));
        }
        let status = primary.any_handle().status().await.map_err(|refusal| Status::unavailable(refusal.to_string()))?;
        if !matches!(status.state, MemberState::Voter | MemberState::ChangingEpoch) || !status.voters.contains(&status.node) {
            return Err(not_a_voter());
        }

        let is_audited = self.record_reset(primary.id).await?;
        let change = AuthCommand::UserChangePassword { name: ROOT.into(), password: hash };
        let result = execute_as_node(store, change, Instant::now() + self.timeout).await;
        result.map_err(|status| Status::deadline_exceeded(status.message()))?.map_err(|error| Status::failed_precondition(error.text()))?;

        if !self.mirror_operators().await {
            return Ok(Some("nodes outside the primary namespace keep the former password until the directory has recorded the change"));
        }
        Ok((!is_audited).then_some("only the node's own log records the reset, because the cluster's audit log is not ready"))
    }

    /// Records a reset before it happens. Returns `false` if the cluster cannot have such an audit log yet; the reset then proceeds.
    async fn record_reset(&self, primary: GroupId) -> Result<bool, Status> {
        tracing::warn!(name: ACCESS_RECORD, "a request in the data directory resets the password of `root`");
        let directory = &self.namespaces.directory;
        if let Err(error) = directory.prepare_operators(&AdminRequest::Bootstrap).await {
            tracing::warn!("cannot create the directory for its audit log: {error}");
        }
        if !directory.supports_operators().await && !self.mirrored_version().is_enabled {
            return Ok(false);
        }

        let result = directory.record_access(primary, AUDIT_NAME).await;
        result.map(|()| true).map_err(|error| Status::unavailable(format!("the audit log cannot record the reset: {error}")))
    }
}
