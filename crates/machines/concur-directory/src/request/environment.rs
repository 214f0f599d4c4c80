//! The facts outside the directory on which the validation of a request depends.

use crate::Availability;
use bytes::Bytes;
use concur_base::{GroupId, Strategy};

/// What a request is validated against, besides the directory.
#[derive(Debug, Clone)]
pub struct Environment {
    /// Looks up a strategy by name.
    pub find_strategy: fn(&str) -> Option<Strategy>,
    /// The nodes that are unreachable.
    pub availability: Availability,
    /// The cluster id that clients see.
    pub cluster_id: u64,
    /// The feature level of new namespaces. Every node must support it, also during an upgrade.
    pub feature_level: u32,
    /// The namespace that holds the cluster's `root` user, and cannot be removed.
    pub primary_group: GroupId,
    /// The commands that a new namespace executes before any client's.
    pub initial_commands: Vec<Bytes>,
    /// Whether namespaces of the default kind are stores, and not a custom state machine.
    pub has_stores: bool,
}

impl Environment {
    /// The initial commands of a new store. They enable its authentication, so an open store has none.
    pub(crate) fn initial_commands_for(&self, spec: &crate::NamespaceSpec) -> Vec<Bytes> {
        if spec.settings.open == Some(true) { Vec::new() } else { self.initial_commands.clone() }
    }
}
