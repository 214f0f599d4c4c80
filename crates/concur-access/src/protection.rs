//! Finds out whether the cluster is protected.
//!
//! Any sign that it is suffices. A node that is cut off may have missed the enabling of auth, so a cluster with a directory is open only if
//! a quorum of the primary namespace confirms it. Without a directory, a member trusts its applied state, as etcd does.

use crate::access_control::{AccessControl, applied_version, read_auth};
use concur_kv_service::StoreHandle;
use concur_node::handle::Level;
use concur_node::{GroupEntry, ReportedProtection};
use std::sync::Arc;
use std::time::Duration;

/// How long a node waits to learn from other nodes whether the cluster, or a namespace, is protected.
pub(crate) const PROTECTION_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const BRIEF_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether the cluster is protected, as far as this node can tell.
#[derive(Debug, Clone)]
pub enum Protection {
    /// Auth is disabled in the primary namespace.
    Open,
    /// Auth is disabled at one member of the primary namespace, which may lag.
    Unconfirmed,
    /// The cluster is protected, and this node has the primary namespace's users.
    Local(Arc<GroupEntry>),
    /// The cluster is protected, and only other nodes have those users.
    Remote,
    /// No member of the primary namespace has responded.
    Unknown,
}

/// How a member of the primary namespace confirms that auth is disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumCheck {
    /// It does not ask a quorum.
    Skip,
    /// If the cluster has a directory, it briefly asks a quorum, unless it knows no leader.
    Brief,
    /// If the cluster has a directory, it waits for a quorum.
    WithDirectory,
    /// It waits for a quorum.
    Always,
}

impl AccessControl {
    /// Finds out whether the cluster is protected.
    pub async fn protection(&self, check: QuorumCheck) -> Protection {
        if let Some(protection) = self.protection_at_member(check).await {
            return protection;
        }
        let directory = &self.namespaces.directory;
        if self.mirrored_version().is_enabled {
            // Auth may have been disabled a moment ago.
            directory.catch_up().await;
            if self.mirrored_version().is_enabled {
                return Protection::Remote;
            }
        }
        match directory.query_protection(PROTECTION_QUERY_TIMEOUT).await {
            Some(ReportedProtection::Protected) => Protection::Remote,
            Some(ReportedProtection::Open) => Protection::Open,
            Some(ReportedProtection::Unconfirmed) => Protection::Unconfirmed,
            None => Protection::Unknown,
        }
    }

    /// Returns `None` if this node has no replica of the primary namespace that it can trust.
    async fn protection_at_member(&self, check: QuorumCheck) -> Option<Protection> {
        let primary = self.namespaces.primary()?;
        // Other state machines have no users.
        let Some(store) = primary.service::<StoreHandle>() else { return Some(Protection::Open) };
        let state = store.serving_state();
        if state.is_removed() || state.is_diverged() {
            return None;
        }
        if state.auth().is_enabled() {
            return Some(Protection::Local(primary));
        }
        if !state.is_member() || !self.namespaces.is_listed_holder(primary.id) {
            return None;
        }
        let has_quorum = |timeout| async move { read_auth(store, Level::Strong, timeout, |_| ()).await.is_ok() };
        let is_confirmed = match check {
            QuorumCheck::Always => has_quorum(self.timeout).await,
            _ if !self.namespaces.directory.exists().await => true,
            QuorumCheck::WithDirectory => has_quorum(self.timeout / 2).await,
            QuorumCheck::Brief => catch_up_briefly(store).await,
            QuorumCheck::Skip => false,
        };
        let applied = applied_version(store);
        Some(match () {
            () if applied.is_enabled => Protection::Local(primary.clone()),
            () if applied.max(self.mirrored_version()).is_enabled => Protection::Remote,
            () if is_confirmed => Protection::Open,
            () => Protection::Unconfirmed,
        })
    }
}

/// Returns whether a quorum has promptly confirmed this member's state of a store.
pub(crate) async fn catch_up_briefly(store: &StoreHandle) -> bool {
    store.serving_state().leader() != 0 && read_auth(store, Level::Strong, BRIEF_CHECK_TIMEOUT, |_| ()).await.is_ok()
}
