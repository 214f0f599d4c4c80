//! `Action` is a kind of call, as far as access is concerned.

use concur_directory::OperatorRole;

/// What a caller wants to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// An administrative call.
    Administer(Target, AdminScope),
    /// Enabling auth in a namespace.
    EnableAuth,
    /// Disabling auth in a namespace.
    DisableAuth,
    /// A call that any user of a namespace may make.
    Inspect,
    /// A request to a store.
    UseStore(StoreAccess),
    /// A command for a typed machine.
    CommandMachine,
    /// A query of a typed machine, or opening a session.
    QueryMachine,
    /// A request to a machine that names no permissions.
    UseUntypedMachine,
    /// Acting as a tree's superuser without its credentials.
    BypassAcls,
    /// A request to a tree through the native API.
    UseTree,
    /// A connection to a ZooKeeper port under strict access.
    ConnectToTree,
}

/// What an administrative call is addressed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    WholeCluster,
    Namespace,
}

/// What an administrative call affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminScope {
    /// It reads the cluster's state, without keys or values.
    View,
    /// It copies a namespace.
    Backup,
    /// A namespace's data, users or quota.
    Data,
    /// A namespace's consensus among its present members.
    Consensus,
    /// The disks and peer links, which all namespaces share.
    Node,
    /// It shows the result of a change of the directory.
    DryRun,
    /// The directory.
    Cluster,
    /// A group that has lost its quorum. The primary namespace may have none either, so an open cluster needs only one member's word.
    Recovery,
    /// It recovers or restores the primary namespace, which may have no quorum to confirm that the cluster is open.
    PrimaryRecovery,
}

/// What a call needs.
pub(crate) struct Rule {
    /// The lowest role with which an operator may make it.
    pub(crate) role: OperatorRole,
    /// Whether the namespace's own `root` may make it.
    pub(crate) admits_namespace_root: bool,
    /// How the node confirms that the cluster is open. After a brief check it does not insist, so that reads work in an outage.
    pub(crate) check: QuorumCheck,
}

impl AdminScope {
    pub(crate) fn rule(self) -> Rule {
        let (role, admits_namespace_root, check) = match self {
            Self::View => (OperatorRole::Viewer, false, QuorumCheck::Brief),
            Self::Backup => (OperatorRole::Backup, true, QuorumCheck::Brief),
            Self::Data | Self::Consensus => (OperatorRole::Admin, true, QuorumCheck::WithDirectory),
            Self::Node => (OperatorRole::Admin, false, QuorumCheck::WithDirectory),
            Self::Recovery | Self::PrimaryRecovery => (OperatorRole::Admin, false, QuorumCheck::Brief),
            Self::DryRun | Self::Cluster => (OperatorRole::Admin, false, QuorumCheck::Always),
        };
        Rule { role, admits_namespace_root, check }
    }
}

/// What a request to a store can reveal or change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreAccess {
    /// Only its status, which every operator may see.
    Status,
    /// Its keys, leases or users.
    Data,
    /// The same, but only by key writes or linearizable reads, for which the store checks its latest users.
    Linearizable,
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
