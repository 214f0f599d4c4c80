//! `GrowthState` is a store's replicated role in growths. This module also applies the parent's commands, which change nothing else.

use super::command::{GrowthCommand, GrowthError, ImportPosition};
use crate::cross_txn::CrossError;
use crate::keyspace::hash_tag;
use crate::{Kv, Ordering, Revision};
use concur_base::{Corrupt, wire_enum, wire_struct};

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

impl Kv {
    /// The store's role in growths.
    pub fn growth_status(&self) -> GrowthStatus {
        let mut status = self.cross.growth().status();
        if let GrowthPhase::Sealed { route } = status.phase
            && self.prepared_parts().next().is_some()
        {
            status.phase = GrowthPhase::Resolving { route };
        }
        status
    }

    /// The phase of [`growth_status`](Self::growth_status).
    pub fn growth_phase(&self) -> GrowthPhase {
        self.growth_status().phase
    }

    /// The highest revision to which a growth lets the store compact, if it takes part in one.
    pub fn compaction_limit(&self) -> Option<Revision> {
        if !self.growth_phase().is_serving() {
            return Some(self.history_start());
        }
        self.cross.growth().parent.map(|parent| parent.start_revision)
    }

    /// Whether the store is a route's only shard, and a key with an ordinary lease has no tag. The keys of such a lock or service would
    /// spread over the children. It visits every lease.
    pub fn has_untagged_lease(&self) -> bool {
        let mut ordinary_leases = self.leases.by_id.values().filter(|lease| !lease.terms.is_private);
        self.cross.shard().is_some_and(|shard| shard.count == 1)
            && ordinary_leases.any(|lease| lease.keys().any(|key| hash_tag(key).is_none()))
    }

    /// Checks that a loaded store has what its role relies on.
    pub(crate) fn check_growth(&self) -> Result<(), Corrupt> {
        let store = &self.store;
        let problem = match (self.growth_phase(), self.cross.growth().parent) {
            (GrowthPhase::Closed { .. }, _) if store.used_bytes != store.live_bytes => "a closed shard has a history",
            (GrowthPhase::Copying { .. }, Some(parent)) if store.compacted_revision > parent.start_revision => {
                "a growing shard has lost deletions"
            }
            _ => return Ok(()),
        };
        Err(Corrupt::new(format!("stored state: {problem}")))
    }

    pub(crate) fn apply_growth(&mut self, command: GrowthCommand, time_ms: u64) -> Result<GrowthStatus, CrossError> {
        match command {
            GrowthCommand::Begin { route, count } => self.begin_growth(route, count)?,
            GrowthCommand::Cancel { route } => self.cancel_growth(route),
            GrowthCommand::Seal { route } => self.seal(route)?,
            GrowthCommand::Import(import) => self.import(&import, time_ms)?,
        }
        Ok(self.growth_status())
    }

    fn begin_growth(&mut self, route: u64, count: u32) -> Result<(), GrowthError> {
        let state = self.cross.growth();
        if let Some(parent) = state.parent {
            return if parent.route == route && parent.count == count { Ok(()) } else { Err(GrowthError::OtherGrowth) };
        }

        let is_divisible = self.cross.shard().is_some_and(|shard| count > shard.count && count.is_multiple_of(shard.count));
        if !is_divisible || self.store.ordering != Ordering::Total || self.growth_phase().is_closed() {
            return Err(GrowthError::NotDivisible);
        }
        if self.cross.is_read_only() {
            return Err(GrowthError::UnfinishedCopy);
        }
        if self.has_untagged_lease() {
            return Err(GrowthError::UntaggedLease);
        }

        let parent = Parent { route, count, start_revision: self.store.revision, is_sealed: false };
        self.cross.set_growth(GrowthState { parent: Some(parent), ..state });
        Ok(())
    }

    fn cancel_growth(&mut self, route: u64) {
        if self.growth_phase() == (GrowthPhase::Copying { route }) {
            self.cross.set_growth(self.cross.growth().without_parent());
        }
    }

    fn seal(&mut self, route: u64) -> Result<(), GrowthError> {
        let state = self.cross.growth();
        let parent = state.parent.filter(|parent| parent.route == route).ok_or(GrowthError::OtherGrowth)?;
        if !parent.is_sealed {
            let parent = Parent { is_sealed: true, ..parent };
            self.cross.set_growth(GrowthState { parent: Some(parent), ..state });
            self.cross.end_snapshots_and_cuts();
        }
        Ok(())
    }
}

wire_struct!(GrowthStatus { phase, opened_at });
wire_enum!(GrowthPhase { 0 => Idle, 1 => Copying { route }, 2 => Resolving { route }, 3 => Sealed { route }, 4 => Closed { position } });
wire_struct!(GrowthState { emptied_count, child, parent });
wire_enum!(Child { 0 => Emptying { position }, 1 => Importing { position }, 2 => Open { revision } });
wire_struct!(Parent { route, count, start_revision, is_sealed });
