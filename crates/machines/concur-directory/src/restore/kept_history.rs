//! Decides whether a restored store keeps its revisions, and with them its history.
//!
//! Clients guard transactions and resume watches by revision, so a name must never show one revision with two contents. A restore
//! therefore raises the revision and discards the history, unless no client can have used the name.

use crate::{AuditEvent, Directory, Environment, RestoreRequest, STORE_KIND, Seed, keyspace_of_shard};
use concur_peers::SAFE_DEFAULTS_LEVEL;

impl RestoreRequest {
    /// The [`revision_min`](Self::revision_min) that asks to keep the snapshot's revisions. The requester vouches that the audit log has
    /// had no gap since the snapshot was saved, because the directory cannot know the names that a lost one had.
    pub const KEPT_REVISIONS: u64 = u64::MAX;
}

impl Seed {
    /// Whether a store continues at its own revision, with its history.
    pub fn keeps_history(&self) -> bool {
        self.revision_min == RestoreRequest::KEPT_REVISIONS
    }
}

impl Directory {
    /// Whether a restore asks to keep the history, and may.
    pub(crate) fn keeps_history(&self, request: &RestoreRequest, environment: &Environment) -> bool {
        let is_requested = request.revision_min == RestoreRequest::KEPT_REVISIONS && environment.feature_level >= SAFE_DEFAULTS_LEVEL;
        let kind = &request.configuration.kind;
        let has_history = (kind == STORE_KIND || (kind.is_empty() && environment.has_stores)) && !request.is_per_key;
        // A shard's clients know it by its keyspace.
        let is_new_namespace = request.replaces.is_none() && keyspace_of_shard(&request.name).is_none();

        is_requested && has_history && is_new_namespace && !self.has_had_name(&request.name)
    }

    /// Other entries do not count, because a restore records the erasures that it will undo under its new name.
    fn has_had_name(&self, name: &str) -> bool {
        self.audit.entries_from(0).any(|entry| entry.namespace == name && matches!(entry.event, AuditEvent::NamespaceAdded { .. }))
    }
}
