//! Finds the erasures that a restore or a recovery may undo, by comparing an audit log with the state that it installs.
//!
//! In doubt, a receipt is listed. That is safe, because a repetition spares every key that was written after the erasure.

use super::route_copies::route_of_shard;
use super::{ErasureReceipt, History, NamespaceHistory, Origin, Revival};
use crate::erasure::undone::{UndoneErasure, UndoneErasures, UnknownErasures};
use crate::keyspace_of_shard;
use concur_base::GroupId;
use std::collections::BTreeSet;

/// One namespace's snapshot in a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SavedState<'a> {
    /// The name under which it was saved.
    pub name: &'a str,
    /// Its group; `None` if the manifest does not say.
    pub id: Option<GroupId>,
    /// Its revision; `None` if it is ordered per key.
    pub revision: Option<u64>,
    /// When the backup began, in milliseconds since 1970; 0 if that is unknown.
    pub time_ms: u64,
    /// Whether its member had no quorum, so that the state may be older than that time.
    pub is_stale: bool,
}

impl History {
    /// The erasures in this log whose keys a snapshot may have.
    pub fn undone_by_restore(&self, state: &SavedState<'_>) -> UndoneErasures {
        let mut undone = UndoneErasures::default();
        let own_groups = self.namespaces.iter().filter(|(id, namespace)| state.is_of_group(GroupId(**id), namespace));
        let own_receipts = BTreeSet::from_iter(own_groups.flat_map(|(_, namespace)| &namespace.erasures).map(|receipt| receipt.id));

        for (&id, namespace) in &self.namespaces {
            // Such a group may continue an older snapshot, so its revisions say nothing about this one.
            let is_restored_later = namespace.origin == Origin::Restored && state.time_ms != 0 && state.time_ms < namespace.added_ms;
            let is_same_group = state.is_of_group(GroupId(id), namespace);
            let is_copy = namespace.copied_from.zip(state.id).is_some_and(|(source, saved)| saved.is_related_to(GroupId(source)));
            let has_same_data =
                if namespace.name == state.name { is_same_group || is_restored_later } else { is_copy && is_restored_later };

            for receipt in namespace.erasures.iter().filter(|_| has_same_data) {
                // The first erasure decides, because the person may have returned between it and its repetition.
                let is_decided = receipt.repeats.is_some_and(|first| own_receipts.contains(&first));
                if !is_decided && (is_restored_later || state.may_precede(receipt)) {
                    self.add_receipt(&mut undone, namespace, receipt, state.revision.unwrap_or(0));
                }
            }
        }

        self.add_receipts_of_copies(&mut undone, state, &own_receipts);
        self.add_receipts_across_growths(&mut undone, state);
        self.add_uncompared_receipts(&mut undone, state);

        // The snapshot may have been saved between an earlier restore and the repetition of its erasures.
        let group_added_ms = state.id.and_then(|id| self.namespaces.get(&id.0)).map_or(0, |namespace| namespace.added_ms);
        for (&id, revival) in self.revivals.get(state.name).into_iter().flatten() {
            let is_after_restore = revival.time_ms <= state.time_ms.max(group_added_ms);
            if is_after_restore && revival.closed_ms.is_none_or(|closed_ms| state.time_ms <= closed_ms) {
                undone.add(id, revival.undone);
            }
        }
        undone.unknown = self.unknown_erasures.get(state.name).copied().filter(|unknown| unknown.since_ms <= state.time_ms);
        undone
    }

    /// The erasures that a group may lose if it continues from the copy on one of `sources`, which has this revision if that is known.
    pub fn undone_by_recovery(&self, group: GroupId, sources: &[String], revision: Option<u64>) -> UndoneErasures {
        let mut undone = UndoneErasures::default();
        let Some(recovered) = self.namespaces.get(&group.0) else { return undone };

        let related =
            self.namespaces.iter().filter(|(id, namespace)| group.is_related_to(GroupId(**id)) && namespace.name == recovered.name);
        for (_, namespace) in related {
            for receipt in &namespace.erasures {
                let has_scrubbed = !sources.is_empty() && sources.iter().all(|node| receipt.scrubbed.contains_key(node));
                let may_lack_deletion = match revision.filter(|_| receipt.revision != 0) {
                    Some(revision) => revision < receipt.revision,
                    None => receipt.completed_ms.is_none() && !receipt.is_undone && !has_scrubbed,
                };
                if may_lack_deletion {
                    self.add_receipt(&mut undone, namespace, receipt, revision.unwrap_or(u64::MAX));
                }
            }
        }

        // The nodes that had the group's last erasures may also have had the only record of them.
        if self.has_erased_in(&recovered.name) {
            undone.unknown = self.first_lost_period_after(recovered.added_ms).map(|since_ms| {
                let last_erased_revision = recovered.erasures.iter().map(|receipt| receipt.revision).max();
                UnknownErasures::new(since_ms, revision.or(last_erased_revision).unwrap_or(0))
            });
        }
        undone
    }

    /// Whether keys were ever erased in a namespace of this name, or in another shard of its keyspace.
    pub fn has_erased_in(&self, name: &str) -> bool {
        let keyspace = keyspace_of_shard(name);
        let is_relevant = |other: &str| other == name || (keyspace.is_some() && keyspace_of_shard(other) == keyspace);
        let has_receipt = self.namespaces.values().any(|namespace| is_relevant(&namespace.name) && !namespace.erasures.is_empty());
        has_receipt || self.revivals.keys().chain(self.unknown_erasures.keys()).any(|other| is_relevant(other))
    }

    /// The start of the first period after a time whose entries a recovery of the directory may have lost.
    pub fn first_lost_period_after(&self, time_ms: u64) -> Option<u64> {
        let mut periods = self.gap_starts_ms.iter().zip(&self.gaps_ms);
        periods.find(|(_, end_ms)| time_ms <= **end_ms).map(|(start_ms, _)| time_ms.max(*start_ms))
    }

    /// Adds the erasures in the keyspaces to which a snapshot's shard was copied. They have never reached that shard.
    fn add_receipts_of_copies(&self, undone: &mut UndoneErasures, state: &SavedState<'_>, own_receipts: &BTreeSet<u64>) {
        for (route, copied_ms) in self.copies_of_route(state.name) {
            let shards = self.namespaces.values().filter(|namespace| route_of_shard(&namespace.name) == Some(route));
            for receipt in shards.flat_map(|shard| &shard.erasures) {
                if receipt.time_ms >= copied_ms && receipt.repeats.is_none() && !own_receipts.contains(&receipt.id) {
                    // The revisions of two stores do not compare, so any key of a later snapshot may be a new one.
                    let is_earlier = state.time_ms != 0 && state.time_ms < receipt.time_ms;
                    let revision = state.revision.filter(|_| is_earlier).unwrap_or(0);
                    undone.add(receipt.id, UndoneErasure { revision, is_history_only: receipt.is_history_only });
                }
            }
        }
    }

    /// Adds the later erasures in the shards that have had a snapshot's keys since a growth, or since the restore of an ancestor.
    fn add_receipts_across_growths(&self, undone: &mut UndoneErasures, state: &SavedState<'_>) {
        for namespace in self.namespaces.values().filter(|namespace| self.is_linked_by_growth(&namespace.name, state.name)) {
            for receipt in namespace.erasures.iter().filter(|receipt| state.time_ms <= receipt.time_ms) {
                self.add_receipt(undone, namespace, receipt, state.revision.unwrap_or(0));
            }
        }
    }

    /// Adds the erasures that precede an earlier release's restore of a snapshot's group. That release has only warned of plain ones.
    fn add_uncompared_receipts(&self, undone: &mut UndoneErasures, state: &SavedState<'_>) {
        let Some(restored_ms) = state.id.and_then(|id| self.namespaces.get(&id.0)?.uncompared_restore_ms) else { return };

        for namespace in self.namespaces.values().filter(|namespace| namespace.name == state.name && namespace.added_ms < restored_ms) {
            for receipt in namespace.erasures.iter().filter(|receipt| receipt.deadline_ms.is_some()) {
                self.add_receipt(undone, namespace, receipt, state.revision.unwrap_or(0));
            }
        }
    }

    pub(super) fn revival(&self, name: &str, receipt: u64) -> Option<&Revival> {
        self.revivals.get(name)?.get(&receipt)
    }

    /// Lists a repetition under the receipt that it repeats, because the application knows only that one.
    fn add_receipt(&self, undone: &mut UndoneErasures, namespace: &NamespaceHistory, receipt: &ErasureReceipt, state_revision: u64) {
        let mut erasure = UndoneErasure { revision: receipt.revision.min(state_revision), is_history_only: receipt.is_history_only };
        let id = receipt.repeats.unwrap_or(receipt.id);

        // A repetition's own revision is far above the first erasure's. If the log lacks that one, every key is in doubt, and stays.
        if receipt.repeats.is_some() {
            let first_revision = self.revival(&namespace.name, id).map_or(0, |revival| revival.undone.revision);
            erasure.revision = erasure.revision.min(first_revision);
        }
        undone.add(id, erasure);
    }
}

impl SavedState<'_> {
    /// Whether it was saved from this group, or from one of its predecessors or successors.
    fn is_of_group(&self, id: GroupId, namespace: &NamespaceHistory) -> bool {
        self.id.map_or(namespace.name == self.name, |saved| saved.is_related_to(id))
    }

    /// Whether it may lack an erasure's deletion. The time decides only where revisions cannot. A state that has the deletion but not
    /// the purge needs no repetition, because it also has the queued erasure.
    fn may_precede(&self, receipt: &ErasureReceipt) -> bool {
        match self.revision {
            Some(revision) if revision != receipt.revision || self.time_ms == 0 => revision < receipt.revision,
            _ => self.is_stale || self.time_ms <= receipt.time_ms,
        }
    }
}
