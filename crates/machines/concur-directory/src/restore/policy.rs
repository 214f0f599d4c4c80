//! A [`RestorePolicy`] holds the differences between the ways to restore a backup.

/// The choices in which restores differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestorePolicy {
    /// Where a store's revisions continue.
    pub revisions: RevisionPolicy,
    /// What replaces a placement that does not fit.
    pub placement_fallback: PlacementFallback,
    /// Which stores get a new password for `root`.
    pub root_password: RootPasswordScope,
}

impl RestorePolicy {
    /// An operator restores each member's data directory. The result depends only on the files and the flags.
    pub const OFFLINE: Self = Self {
        revisions: RevisionPolicy::FromSnapshot,
        placement_fallback: PlacementFallback::Pinned,
        root_password: RootPasswordScope::EveryReference,
    };

    /// The nodes restore the backup: the founders of a list at their first start, or a running cluster. The latter gets these revisions
    /// from its [succession](crate::Succession), and has an operator's password instead of a new one.
    pub const ONLINE: Self = Self {
        revisions: RevisionPolicy::FromClock,
        placement_fallback: PlacementFallback::Planned,
        root_password: RootPasswordScope::Operator,
    };
}

/// Where a restored store's revisions continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevisionPolicy {
    /// A fixed gap above the snapshot's revision. Once the members run, they agree on a revision from the clock.
    FromSnapshot,
    /// At the [`restored_revision`](crate::restored_revision), above any that clients have seen.
    FromClock,
}

/// What replaces a saved placement that the cluster cannot satisfy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementFallback {
    /// The namespace is pinned to the members in its regions.
    Pinned,
    /// The planner chooses as many voters as fit. A pinned namespace would neither be repaired nor let a node retire.
    Planned,
}

/// The stores in which a new password replaces a reference to the operator's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootPasswordScope {
    /// All of them.
    EveryReference,
    /// Only the primary namespace, if the others can refer to it. A copy of the password would stay valid after that has changed.
    Operator,
}
