//! The first state of a shard that is recovered or restored while its route [grows](crate::keyspace::growth).
//!
//! Its source may be older than anything that clients have seen, so the directory chooses its [`SuccessorRole`]. `recovery/growth.rs` in
//! `concur-directory` has the reasons.

use crate::cross_txn::state::GROWTH_STATE_KEY;
use crate::keyspace::growth::{GrowthPhase, GrowthState};
use crate::stored_state::SUMMARY_KEY;
use crate::successor_state::{EntryVisitor, write_successor_state};
use crate::{Config, Kv};
use bytes::Bytes;
use concur_base::{Corrupt, Wire};

/// What a successor must be in a growth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SuccessorRole {
    /// It comes from a backup, and serves clients.
    Restored,
    /// It comes from a survivor's copy, and serves clients unless that copy is sealed.
    Recovered,
    /// It is sealed.
    SealedParent {
        /// The id of the new route.
        route: u64,
        /// The number of that route's shards.
        count: u32,
    },
    /// It is empty and closed, unless its source has opened. The source may have no entries at all.
    Child,
}

impl SuccessorRole {
    /// Calls [`write_successor_state`] with these arguments, and gives the successor this role.
    ///
    /// # Errors
    ///
    /// As for that function.
    pub fn write_state(
        self,
        scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>,
        raise: impl Fn(u64) -> u64,
        auth_revision_min: u64,
        requires_auth: bool,
        emit: &mut EntryVisitor<'_>,
    ) -> Result<bool, Corrupt> {
        let saved = read_growth_state(&scan)?;
        let must_import = self == Self::Child && saved.status().opened_at.is_none();
        let is_written = if must_import {
            // Its users arrive with its keys.
            write_successor_state(|visit| scan_emptied(&scan, visit), raise, 0, false, emit)?
        } else {
            write_successor_state(&scan, raise, auth_revision_min, requires_auth, emit)?
        };

        let state = match self {
            Self::Child if must_import => Some(GrowthState::closed_child()),
            Self::SealedParent { route, count } => Some(saved.into_sealed(route, count)),
            Self::Recovered => Some(saved).filter(|saved| saved.status().phase.is_sealed()),
            Self::Child | Self::Restored => None,
        };
        if let Some(state) = state.filter(|_| is_written) {
            emit(Bytes::from_static(GROWTH_STATE_KEY), state.to_bytes())?;
        }
        Ok(is_written)
    }
}

/// Whether an entry of a store's state shows that the store is a parent, or a closed child.
pub fn is_entry_of_growth(key: &[u8], value: &Bytes) -> bool {
    key == GROWTH_STATE_KEY && GrowthState::from_bytes(value).is_ok_and(|state| state.status().phase != GrowthPhase::Idle)
}

fn read_growth_state(scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>) -> Result<GrowthState, Corrupt> {
    let mut state = GrowthState::default();
    scan(&mut |key, value| {
        if key[..] == *GROWTH_STATE_KEY {
            state = GrowthState::from_bytes(&value)?;
        }
        Ok(key[..] < *GROWTH_STATE_KEY)
    })?;
    Ok(state)
}

/// Visits a child's entries without its imports. Its summary has the revision to raise, and its transactions' entries have its refusals.
fn scan_emptied(scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>, visit: &mut EntryVisitor<'_>) -> Result<(), Corrupt> {
    let mut summary = Kv::new(Config::default()).state_entries().find(|(key, _)| key[..] == [SUMMARY_KEY]);
    let mut is_wanted = true;
    scan(&mut |key, value| {
        if key[..] == [SUMMARY_KEY] {
            summary = Some((key, value));
            return Ok(false);
        }
        if key.first() == GROWTH_STATE_KEY.first() && key[..] != *GROWTH_STATE_KEY {
            is_wanted = visit(key, value)?;
        }
        Ok(is_wanted)
    })?;

    if let Some((key, value)) = summary.filter(|_| is_wanted) {
        visit(key, value)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Put, Revision};
    use std::collections::BTreeMap;

    const SEALED: GrowthPhase = GrowthPhase::Sealed { route: 7 };
    const CLOSED: GrowthPhase = GrowthPhase::Closed { position: None };

    /// The entries of a store with one key.
    fn entries_with(state: GrowthState) -> BTreeMap<Bytes, Bytes> {
        let mut kv = Kv::new(Config::default());
        kv.execute(&Command::Put(Put::new("key", "value")), 1);
        kv.cross.set_growth(state);
        kv.state_entries().collect()
    }

    fn successor(role: SuccessorRole, entries: &BTreeMap<Bytes, Bytes>) -> Result<Kv, Corrupt> {
        let scan = |visit: &mut EntryVisitor<'_>| {
            for (key, value) in entries {
                if !visit(key.clone(), value.clone())? {
                    break;
                }
            }
            Ok(())
        };
        let mut written = BTreeMap::new();
        let mut emit = |key, value| {
            written.insert(key, value);
            Ok(true)
        };
        assert!(role.write_state(scan, |revision| revision + 1000, 0, false, &mut emit)?);
        Kv::from_state_entries(Config::default(), &mut written.into_iter())
    }

    #[test]
    fn parent_keeps_its_keys_and_is_unsealed_only_by_a_restore() {
        let sealed = GrowthState::default().into_sealed(7, 4);
        for (saved, role, phase) in [
            (GrowthState::default(), SuccessorRole::SealedParent { route: 7, count: 4 }, SEALED),
            (sealed, SuccessorRole::Recovered, SEALED),
            (sealed, SuccessorRole::Restored, GrowthPhase::Idle),
        ] {
            let kv = successor(role, &entries_with(saved)).unwrap();
            assert_eq!(kv.growth_phase(), phase, "{role:?}");
            assert!(kv.get(b"key").is_some(), "{role:?}");
        }
    }

    #[test]
    fn unopened_child_starts_empty_and_closed_above_its_revisions() {
        for entries in [entries_with(GrowthState::closed_child()), entries_with(GrowthState::default()), BTreeMap::new()] {
            let kv = successor(SuccessorRole::Child, &entries).unwrap();
            assert_eq!(kv.growth_phase(), CLOSED);
            assert!(kv.get(b"key").is_none());
            assert!(kv.revision() > Revision(1000));
        }
    }

    #[test]
    fn closed_child_without_a_parent_names_a_restore() {
        let error = successor(SuccessorRole::Recovered, &entries_with(GrowthState::closed_child())).err().unwrap();
        assert!(error.what.contains("concur restore"), "{error}");
    }
}
