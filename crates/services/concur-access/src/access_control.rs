//! `AccessControl` decides who may make a call. It is shared by a node's frontends.

use crate::access_log::AccessLog;
use crate::authenticator::Authenticator;
use crate::namespaces::Namespaces;
use crate::tree_identities::ConfiguredTrees;
use std::sync::Arc;
use std::time::Duration;

/// The access rules of one node, shared by its frontends.
#[derive(Debug)]
pub struct AccessControl {
    /// The namespaces.
    pub namespaces: Arc<Namespaces>,
    /// Identifies callers, and logs them in.
    pub authenticator: Authenticator,
    /// The timeout of each check.
    pub timeout: Duration,
    /// Has the superusers of the trees that only the directory lists.
    pub(crate) configured_trees: Option<ConfiguredTrees>,
    /// Records operators' access to tenants' data.
    pub(crate) access_log: AccessLog,
}

impl AccessControl {
    /// Creates the access control of the node that has these namespaces.
    pub fn new(
        namespaces: Namespaces,
        store_authenticator: Arc<concur_kv_service::auth::Authenticator>,
        configured_trees: Option<ConfiguredTrees>,
    ) -> Self {
        let timeout = namespaces.timeout;
        // No client may precede this.
        namespaces.update_access_rules(None);
        let namespaces = Arc::new(namespaces);
        let authenticator = Authenticator { stores: store_authenticator, namespaces: namespaces.clone(), timeout };
        Self { namespaces, authenticator, timeout, configured_trees, access_log: AccessLog::default() }
    }

    /// Whether the rules of strict access hold, because the cluster is closed.
    pub fn is_strict(&self) -> bool {
        self.namespaces.is_strict()
    }

    /// Whether the cluster is protected, or this node cannot tell. It needs no quorum, so that metrics keep their labels in an outage.
    pub fn may_be_protected(&self) -> bool {
        self.namespaces.is_protected_here() || self.namespaces.directory.access_rules() != concur_node::AccessRules::Open
    }
}
