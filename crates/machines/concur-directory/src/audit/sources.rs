//! Keeps track of where each namespace's keys have come from, and of the namespaces for which the log does not say.

use super::route_copies::route_of_shard;
use super::{CopyState, History, NamespaceHistory};
use crate::UNLISTED_BACKUPS_ID;
use concur_base::GroupId;
use std::collections::BTreeSet;

/// How the log knows from which namespace a group has its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceRecord {
    /// It was not restored into the running cluster, or its restore has recorded the source.
    Recorded,
    /// Its restore has not recorded the source. That of an earlier release does not.
    Unknown,
    /// An operator has since stated the source.
    Stated,
}

impl History {
    /// When a group, or one that it has replaced, was last restored without a record of the source, even if that was stated since.
    pub fn unrecorded_source_ms(&self, id: GroupId) -> Option<u64> {
        let unrecorded = self.lineage(id.0).filter(|group| group.source_record != SourceRecord::Recorded);
        unrecorded.map(|group| group.added_ms).max()
    }

    pub(super) fn has_unknown_source(&self, id: u64) -> bool {
        self.lineage(id).any(|group| group.source_record == SourceRecord::Unknown)
    }

    /// Whether the log lists the backup with this id as one of this group, or of a group that a restore or a recovery relates to it.
    ///
    /// A removed backup does not count: if it can still be restored, there is a copy that the log does not know.
    pub fn lists_backup(&self, group: GroupId, backup_id: u64) -> bool {
        let related = self.namespaces.iter().filter(|(id, _)| group.is_related_to(GroupId(**id)));
        let mut backups = related.flat_map(|(_, namespace)| &namespace.backups);
        !self.removed_backups.contains_key(&backup_id) && backups.any(|backup| backup.id == backup_id)
    }

    /// Returns the time of the latest restore from a backup that may be missing from this audit log, such as another cluster's.
    /// Restores of the namespaces from which this one was copied count too.
    pub(super) fn unlisted_source_ms(&self, namespace: &NamespaceHistory) -> Option<u64> {
        let sources = self.sources_of(namespace).into_iter().map(|(source, _)| source);
        let groups = sources.chain([namespace]).flat_map(|source| self.lineage_of(source));
        groups.filter(|group| group.has_unlisted_source).map(|group| group.added_ms).max()
    }

    /// Returns the namespaces from whose backups this one was ever restored, their sources, and so on, each with the time of the restore.
    pub(super) fn sources_of<'a>(&'a self, namespace: &'a NamespaceHistory) -> Vec<(&'a NamespaceHistory, u64)> {
        let mut sources = Vec::new();
        let mut pending = vec![namespace];
        // Statements of sources can form a cycle.
        let mut visited = BTreeSet::new();

        while let Some(namespace) = pending.pop() {
            for copy in self.lineage_of(namespace).filter(|group| group.began_as_copy) {
                let Some((id, source)) = copy.copied_from.and_then(|id| self.namespaces.get_key_value(&id)) else { continue };
                sources.push((source, copy.added_ms));
                if visited.insert(id) {
                    pending.push(source);
                }
            }
        }
        sources
    }

    /// Applies the record of a restore, a growth or a keyspace's copy.
    pub(super) fn record_copy(&mut self, id: u64, source: u64, time_ms: u64, operator: &str) {
        if self.record_growth(id, source) || self.record_route_copy(id, source, time_ms, operator) {
            return;
        }

        let Some(namespace) = self.namespaces.get_mut(&id) else { return };
        namespace.source_record = SourceRecord::Recorded;
        if source != id {
            namespace.copied_from = Some(source);
            namespace.began_as_copy = true;
        }
    }

    /// Applies an operator's statement to the restores in a group's lineage that lack a record, and to the groups that continue them.
    pub(super) fn state_source(&mut self, id: u64, source: u64) {
        let predecessors = self.namespaces.get(&id).map(|namespace| namespace.predecessors.clone()).unwrap_or_default();
        let mut replaced_source = None;

        for group_id in predecessors.into_iter().chain([id]) {
            let Some(group) = self.namespaces.get_mut(&group_id) else { continue };
            if group.source_record != SourceRecord::Recorded {
                group.source_record = SourceRecord::Stated;
                group.began_as_copy = source != id;
                replaced_source = Some(group.copied_from);
            }
            if replaced_source == Some(group.copied_from) {
                group.copied_from = (source != id).then_some(source);
            }
        }
    }

    /// The groups that a group has replaced, and that group.
    fn lineage(&self, id: u64) -> impl Iterator<Item = &NamespaceHistory> {
        self.namespaces.get(&id).into_iter().flat_map(|namespace| self.lineage_of(namespace))
    }

    pub(super) fn lineage_of<'a>(&'a self, namespace: &'a NamespaceHistory) -> impl Iterator<Item = &'a NamespaceHistory> {
        namespace.predecessors.iter().filter_map(|id| self.namespaces.get(id)).chain([namespace])
    }

    /// Whether the entries of a group and of those that it continues are too few to follow their receipts, because another namespace
    /// may still have their keys.
    pub(crate) fn has_copies_outside(&self, id: GroupId) -> bool {
        let Some(namespace) = self.namespaces.get(&id.0) else { return false };
        let (own, others): (Vec<_>, Vec<_>) =
            self.namespaces.iter().partition(|(other_id, other)| id.is_related_to(GroupId(**other_id)) && other.name == namespace.name);

        let receipts = BTreeSet::from_iter(own.iter().flat_map(|(_, group)| &group.erasures).map(|receipt| receipt.id));
        let relatives = self.relatives_of(id.0);
        let may_have_keys = |(other_id, other): (&u64, &NamespaceHistory)| {
            let shares_receipt = other.erasures.iter().any(|receipt| receipts.contains(&receipt.id));
            shares_receipt || (relatives.contains(other_id) && !self.is_gone(other))
        };

        let has_foreign_revival = self.revivals.iter().any(|(name, revivals)| {
            if *name == namespace.name {
                // The erasure was ordered in another namespace, or in another cluster.
                revivals.keys().any(|receipt| !receipts.contains(receipt))
            } else {
                // A restore under another name records this before it has a group.
                revivals.iter().any(|(receipt, revival)| receipts.contains(receipt) && revival.closed_ms.is_none())
            }
        });
        has_foreign_revival || others.into_iter().any(may_have_keys)
    }

    /// The groups that restores, recoveries and copies may connect with this one, directly or through others.
    fn relatives_of(&self, id: u64) -> BTreeSet<u64> {
        let mut relatives = BTreeSet::from([id]);
        let mut pending = vec![id];

        while let Some(id) = pending.pop() {
            let namespace = &self.namespaces[&id];
            let routes = self.routes_sharing_keys(&namespace.name, u64::MAX);
            let is_source_of = |source: u64, copy: &NamespaceHistory| {
                copy.source_record == SourceRecord::Unknown
                    || copy.copied_from.is_some_and(|from| GroupId(from).is_related_to(GroupId(source)))
            };

            for (&other_id, other) in &self.namespaces {
                let is_relative = other.name == namespace.name
                    || self.is_linked_by_growth(&namespace.name, &other.name)
                    || is_source_of(id, other)
                    || is_source_of(other_id, namespace)
                    || route_of_shard(&other.name).is_some_and(|route| routes.contains(route));
                if is_relative && relatives.insert(other_id) {
                    pending.push(other_id);
                }
            }
            if relatives.len() == self.namespaces.len() {
                break;
            }
        }
        relatives
    }

    /// Whether a group was removed, and is in no node's files and no backup.
    fn is_gone(&self, namespace: &NamespaceHistory) -> bool {
        let unlisted_removal = self.removed_backups.get(&UNLISTED_BACKUPS_ID);
        let is_source_gone = |restored_ms| unlisted_removal.is_some_and(|statement| statement.time_ms >= restored_ms);
        namespace.removed_ms.is_some()
            && self.unlisted_source_ms(namespace).is_none_or(is_source_gone)
            && namespace.stays.iter().all(|period| period.state == CopyState::Scrubbed)
            && namespace.backups.iter().all(|backup| self.removed_backups.contains_key(&backup.id))
    }
}
