//! Finds out whether the cluster is protected.
//!
//! Any sign that it is suffices. A node that is cut off may have missed the enabling of auth, so a cluster with a directory is open only if
//! a quorum of the primary namespace confirms it. Without a directory, a member trusts its applied state, as etcd does.

use crate::action::QuorumCheck;
use crate::namespaces::Namespaces;
use crate::store_auth::{applied_version, read_auth};
use concur_directory::AuthVersion;
use concur_kv_service::StoreHandle;
use concur_node::handle::Level;
use concur_node::{GroupEntry, ReportedProtection};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

/// How long a node waits to learn from other nodes whether the cluster, or a namespace, is protected.
pub(crate) const PROTECTION_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const BRIEF_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node without the primary namespace relies on its members' word that the cluster is open, and how long it waits for that.
const OPENNESS_CACHE_TIME: Duration = Duration::from_secs(1);
const OPENNESS_QUERY_TIMEOUT: Duration = Duration::from_millis(750);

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

impl Namespaces {
    /// Finds out whether the cluster is protected.
    pub async fn protection(&self, check: QuorumCheck) -> Protection {
        if let Some(protection) = self.protection_at_member(check).await {
            return protection;
        }
        let directory = &self.directory;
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

    /// The version of the primary namespace's users in this node's copy of the directory. The node verifies operators if it is enabled.
    pub(crate) fn mirrored_version(&self) -> AuthVersion {
        self.directory.local_copy().map(|directory| directory.operators.primary).unwrap_or_default()
    }

    /// This node's replica of the primary store, if it has changes that the directory lacks.
    pub(crate) fn primary_ahead_of(&self, mirrored: AuthVersion) -> Option<StoreHandle> {
        let primary = self.listed_primary()?;
        primary.service().filter(|store| applied_version(store) > mirrored).cloned()
    }

    /// Returns a namespace's store if it has auth enabled. Waits for startup first, because a starting node may not yet have applied the
    /// command that enabled auth.
    pub(crate) async fn store_with_auth<'g>(&self, group: &'g GroupEntry) -> Option<&'g StoreHandle> {
        let store: &StoreHandle = group.service()?;
        if store.serving_state().is_holding_clients() {
            let _ = tokio::time::timeout(self.timeout, store.serving_state().wait_until_serving()).await;
        }
        store.serving_state().auth().is_enabled().then_some(store)
    }

    /// Catches up with the primary namespace, whose auth may have been switched a moment ago through another member.
    pub(crate) async fn probe_primary(&self) {
        if let Some(primary) = self.primary() {
            let _ = primary.any_handle().probe_quorum(PROTECTION_QUERY_TIMEOUT).await;
        }
    }

    /// Whether the primary namespace is being recovered or restored, or has been.
    pub(crate) fn was_primary_replaced(&self) -> bool {
        let Some(copy) = self.directory.local_copy() else { return false };
        copy.primary_namespace()
            .is_some_and(|(_, primary)| copy.succession(&primary.name).is_some() || primary.first_configuration.is_some())
    }

    /// Whether the cluster is open, for a node without the primary namespace. It is cheap enough for every request.
    pub(crate) async fn is_remote_primary_open(&self) -> bool {
        if self.mirrored_version().is_enabled || self.is_strict() {
            return false;
        }
        let directory = &self.directory;
        let last_openness = || self.last_openness.lock().unwrap_or_else(PoisonError::into_inner);
        let was_just_open = last_openness().is_some_and(|(is_open, time)| is_open && time.elapsed() < OPENNESS_CACHE_TIME);
        // The primary namespace has the default kind, and only a store has users.
        if was_just_open || directory.default_kind() != concur_directory::STORE_KIND {
            return true;
        }

        let asked_at = Instant::now();
        let is_open = match tokio::time::timeout(OPENNESS_QUERY_TIMEOUT, self.protection(QuorumCheck::Skip)).await {
            Ok(Protection::Open | Protection::Unconfirmed) => true,
            Ok(Protection::Local(_) | Protection::Remote) => false,
            // The machine outlasts an outage of the primary namespace, on the directory's word.
            Ok(Protection::Unknown) | Err(_) => directory.local_copy().is_some() && last_openness().is_none_or(|(is_open, _)| is_open),
        };
        record_openness(&mut last_openness(), is_open, asked_at)
    }

    /// Returns `None` if this node has no replica of the primary namespace that it can trust.
    async fn protection_at_member(&self, check: QuorumCheck) -> Option<Protection> {
        let primary = self.primary()?;
        // Other state machines have no users.
        let Some(store) = primary.service::<StoreHandle>() else { return Some(Protection::Open) };
        let state = store.serving_state();
        if state.is_removed() || state.is_diverged() {
            return None;
        }
        if state.auth().is_enabled() {
            return Some(Protection::Local(primary));
        }
        if !state.is_member() || !self.is_listed_holder(primary.id) {
            return None;
        }
        let has_quorum = |timeout| async move { read_auth(store, Level::Strong, timeout, |_| ()).await.is_ok() };
        let is_confirmed = match check {
            QuorumCheck::Always => has_quorum(self.timeout).await,
            _ if !self.directory.exists().await => true,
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

/// Records the response to a query, and returns whether the namespace counts as open. A slow response must not undo a newer protection.
fn record_openness(last_openness: &mut Option<(bool, Instant)>, is_open: bool, asked_at: Instant) -> bool {
    if last_openness.is_some_and(|(was_open, time)| !was_open && time >= asked_at) {
        return false;
    }
    *last_openness = Some((is_open, Instant::now()));
    is_open
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_does_not_reopen_a_protected_machine() {
        let (mut openness, asked_at) = (None, Instant::now());
        assert!(!record_openness(&mut openness, false, asked_at));
        assert!(!record_openness(&mut openness, true, asked_at));
        assert!(record_openness(&mut openness, true, Instant::now() + OPENNESS_CACHE_TIME));
    }
}
