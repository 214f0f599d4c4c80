//! Replaces the password of the cluster's `root` without credentials. No network API may lead here.

use crate::access_control::AccessControl;
use crate::denial::Denial;
use crate::login::execute_as_node;
use crate::store_auth::read_auth;
use bytes::Bytes;
use concur_base::{GroupId, MemberState};
use concur_directory::AdminRequest;
use concur_kv::{Auth, AuthCommand, KvError};
use concur_kv_service::{ROOT, StoreHandle, StoreRequestError};
use concur_node::AdminError;
use concur_node::handle::{Level, Refused};
use concur_node::log_loss::ACCESS_RECORD;
use std::time::Instant;

/// The author of the audit log's entry.
const AUDIT_NAME: &str = "(root password reset)";

/// Why the password of `root` was not reset. Only [`OutcomeUnknown`](Self::OutcomeUnknown) may have changed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RootResetFailure {
    /// This node does not vote in the primary store.
    NotVoter {
        /// The members of that store, as a list for a message.
        members: String,
    },
    /// The primary store has no quorum.
    NoQuorum {
        /// The name of that store.
        namespace: String,
        /// The failure of the read.
        error: StoreRequestError,
    },
    /// Auth is disabled, or only a certificate identifies `root`.
    NoPassword,
    /// The member has not reported its state.
    MemberUnavailable(Refused),
    /// The audit log cannot record the reset.
    Unrecorded(AdminError),
    /// The change was proposed, and may still be applied.
    OutcomeUnknown(Denial),
    /// The store has refused the change.
    Refused(KvError),
}

impl AccessControl {
    /// Gives the primary namespace's `root` this password hash. Returns a warning, if there is one.
    ///
    /// # Errors
    ///
    /// Fails unless this node votes in the primary store, and reaches a quorum.
    pub async fn reset_root_password(&self, hash: Bytes) -> Result<Option<&'static str>, RootResetFailure> {
        let not_a_voter = || RootResetFailure::NotVoter { members: self.namespaces.primary_members() };
        let primary = self.namespaces.primary().ok_or_else(not_a_voter)?;
        let store: &StoreHandle = primary.service().ok_or_else(not_a_voter)?;

        let accepts_password = |auth: &Auth| auth.is_enabled() && auth.user(ROOT).is_some_and(|root| !root.no_password);
        let read = read_auth(store, Level::Strong, self.timeout, accepts_password).await;
        if !read.map_err(|error| RootResetFailure::NoQuorum { namespace: primary.name.clone(), error })? {
            return Err(RootResetFailure::NoPassword);
        }
        let status = primary.any_handle().status().await.map_err(RootResetFailure::MemberUnavailable)?;
        if !matches!(status.state, MemberState::Voter | MemberState::ChangingEpoch) || !status.voters.contains(&status.node) {
            return Err(not_a_voter());
        }

        let is_audited = self.record_reset(primary.id).await?;
        let change = AuthCommand::UserChangePassword { name: ROOT.into(), password: hash };
        let result = execute_as_node(store, change, Instant::now() + self.timeout).await;
        result.map_err(RootResetFailure::OutcomeUnknown)?.map_err(RootResetFailure::Refused)?;

        if !self.mirror_operators().await {
            return Ok(Some("nodes outside the primary namespace keep the former password until the directory has recorded the change"));
        }
        Ok((!is_audited).then_some("only the node's own log records the reset, because the cluster's audit log is not ready"))
    }

    /// Records a reset before it happens. Returns `false` if the cluster cannot have such an audit log yet; the reset then proceeds.
    async fn record_reset(&self, primary: GroupId) -> Result<bool, RootResetFailure> {
        tracing::warn!(name: ACCESS_RECORD, "a request in the data directory resets the password of `root`");
        let directory = &self.namespaces.directory;
        if let Err(error) = directory.prepare_operators(&AdminRequest::Bootstrap).await {
            tracing::warn!("cannot create the directory for its audit log: {error}");
        }
        if !directory.supports_operators().await && !self.namespaces.mirrored_version().is_enabled {
            return Ok(false);
        }

        let result = directory.record_access(primary, AUDIT_NAME).await;
        result.map(|()| true).map_err(RootResetFailure::Unrecorded)
    }
}
