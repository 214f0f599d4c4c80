//! The parent's commands, which change only its role, and the questions about a store's role.

use super::command::{GrowthCommand, GrowthError};
use super::state::{GrowthPhase, GrowthState, GrowthStatus, Parent};
use crate::cross_txn::CrossError;
use crate::keyspace::hash_tag;
use crate::{Kv, Ordering, Revision};
use concur_base::Corrupt;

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
