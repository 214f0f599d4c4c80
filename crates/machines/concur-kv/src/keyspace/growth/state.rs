//! `GrowthState` is a store's replicated role in growths.

use super::command::ImportPosition;
use crate::Revision;
use concur_base::{wire_enum, wire_struct};

/// A store's role in growths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GrowthStatus {
    /// Its current phase.
    pub phase: GrowthPhase,
    /// The empty revision at which it has opened, if it was a child. An idle store without one has not imported anything.
    pub opened_at: Option<Revision>,
}

/// The phase of a store in a growth. Each `route` is the id of the new route.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GrowthPhase {
    /// The store serves clients, and is no parent.
    #[default]
    Idle,
    /// A parent that still serves clients.
    Copying {
        /// The new route.
        route: u64,
    },
    /// A sealed parent, whose prepared parts may still write.
    Resolving {
        /// The new route.
        route: u64,
    },
    /// A sealed parent, whose revision is final.
    Sealed {
        /// The new route.
        route: u64,
    },
    /// A child that has not opened.
    Closed {
        /// `None` after its recovery.
        position: Option<ImportPosition>,
    },
}

/// The stored form of the role. A store that has never taken part in a growth has no such entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct GrowthState {
    /// How often imported keys were discarded. It is encoded first, so that a prefix of the stored entry shows it.
    pub(super) emptied_count: u64,
    pub(super) child: Option<Child>,
    pub(super) parent: Option<Parent>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Child {
    /// Its keys, if it has any, are of an earlier source, and the next imports remove them.
    Emptying {
        position: Option<ImportPosition>,
    },
    Importing {
        position: ImportPosition,
    },
    Open {
        revision: Revision,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Parent {
    pub(super) route: u64,
    pub(super) count: u32,
    /// The revision at `Begin`.
    pub(super) start_revision: Revision,
    pub(super) is_sealed: bool,
}

impl GrowthPhase {
    /// Whether the store is a parent that no longer serves clients.
    pub fn is_sealed(self) -> bool {
        matches!(self, Self::Resolving { .. } | Self::Sealed { .. })
    }

    /// Whether the store is a child that does not serve clients yet.
    pub fn is_closed(self) -> bool {
        matches!(self, Self::Closed { .. })
    }

    /// Whether the store accepts clients' writes.
    pub fn is_serving(self) -> bool {
        matches!(self, Self::Idle | Self::Copying { .. })
    }
}

impl GrowthState {
    /// The role of a child's successor that must import again. It opens no lower than at the revision that it starts with.
    pub(crate) fn closed_child() -> Self {
        Self { child: Some(Child::Emptying { position: None }), ..Self::default() }
    }

    /// This role for the successor of a parent that may have been sealed. The successor must have no deletions.
    pub(crate) fn into_sealed(self, route: u64, count: u32) -> Self {
        Self { parent: Some(Parent { route, count, start_revision: Revision(0), is_sealed: true }), ..self }
    }

    /// This role without its `Begin` and its seal.
    pub(crate) fn without_parent(self) -> Self {
        Self { parent: None, ..self }
    }

    /// The status, which takes a sealed parent's revision for final.
    pub(crate) fn status(&self) -> GrowthStatus {
        let phase = match (self.child, self.parent) {
            (Some(Child::Emptying { position }), _) => GrowthPhase::Closed { position },
            (Some(Child::Importing { position }), _) => GrowthPhase::Closed { position: Some(position) },
            (_, Some(Parent { route, is_sealed: true, .. })) => GrowthPhase::Sealed { route },
            (_, Some(Parent { route, .. })) => GrowthPhase::Copying { route },
            (_, None) => GrowthPhase::Idle,
        };
        let opened_at = if let Some(Child::Open { revision }) = self.child { Some(revision) } else { None };
        GrowthStatus { phase, opened_at }
    }
}

wire_struct!(GrowthStatus { phase, opened_at });
wire_enum!(GrowthPhase { 0 => Idle, 1 => Copying { route }, 2 => Resolving { route }, 3 => Sealed { route }, 4 => Closed { position } });
wire_struct!(GrowthState { emptied_count, child, parent });
wire_enum!(Child { 0 => Emptying { position }, 1 => Importing { position }, 2 => Open { revision } });
wire_struct!(Parent { route, count, start_revision, is_sealed });
