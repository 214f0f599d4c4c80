//! [`ErasureTrace`] follows one receipt to its end: it lists every copy of the erased keys that the audit log knows.
//!
//! The log cannot know of a bucket's earlier versions, or of copies that somebody has made of a backup or a disk.

use super::route_copies::route_of_shard;
use super::{Backup, CopyState, ErasureReceipt, History, NamespaceHistory, Origin, Revival};
use crate::keyspace_of_shard;
use crate::restore::backup_records::{UNLISTED_BACKUPS_ID, format_backup_id};
use concur_core::GroupId;
use std::collections::BTreeSet;

/// Where the keys of one erasure may still be. All times are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasureTrace {
    /// The namespaces in which it was ordered. There are none if that was before the cluster was restored.
    pub namespaces: BTreeSet<String>,
    /// When it was ordered, or 0 if that is in another log.
    pub time_ms: u64,
    /// The known copies that may still have the keys.
    pub remaining: BTreeSet<KnownCopy>,
    /// When the last of the other known copies was removed.
    pub last_removal_ms: u64,
    /// The backups whose removal rests on an operator's statement.
    pub stated_removals: BTreeSet<u64>,
    /// The restored namespaces in which an operator has stated that the keys are absent.
    pub stated_absent_in: BTreeSet<String>,
    /// The restored namespaces that might have the keys, and whose sources rest on an operator's statement.
    pub stated_sources: BTreeSet<String>,
    /// The start of the log for a namespace that is older than it, and so may have further copies.
    pub unknown_before_ms: Option<u64>,
    /// When the first backup with the keys was begun, even if it is gone.
    first_backup_ms: Option<u64>,
}

/// A place that may have erased keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct KnownCopy {
    /// What it is.
    pub kind: CopyKind,
    /// The name of the node, the namespace or the keyspace, or the [id](format_backup_id) of the backup.
    pub name: String,
    /// The namespace whose data it has.
    pub namespace: String,
}

/// The kinds of places that may have erased keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum CopyKind {
    /// The namespace's history, until the purge.
    History,
    /// A node that has not scrubbed its files.
    Node,
    /// A node's copy from before a recovery or a restore, until it is released.
    FormerCopy,
    /// A disk that left the cluster without a scrub.
    LostDisk,
    /// A namespace that was restored or recovered from a state with the keys.
    RestoredCopy,
    /// A namespace that was restored later, by a client that has not looked for this receipt.
    UncheckedRestore,
    /// The keyspace at the other end of a `concur keyspace copy`.
    KeyspaceCopy,
    /// A backup that was begun before the purge, or the [unlisted ones](UNLISTED_BACKUPS_ID) from which a namespace was restored.
    Backup,
    /// A namespace that was restored from an unknown namespace's backup. It may have the keys, or its source may.
    UnknownSource,
    /// The other namespaces that may have the keys, which a tenant's part of the log omits.
    Omitted,
}

impl History {
    /// Follows the receipt with this id; `None` if the log does not have it.
    pub fn trace_erasure(&self, id: u64) -> Option<ErasureTrace> {
        let mut trace = ErasureTrace::default();
        let mut is_known = false;
        let mut copied_routes = BTreeSet::new();

        for (&group, namespace) in &self.namespaces {
            for receipt in namespace.erasures.iter().filter(|receipt| receipt.id == id) {
                is_known = true;
                trace.namespaces.insert(namespace.name.clone());
                trace.time_ms = if trace.time_ms == 0 { receipt.time_ms } else { trace.time_ms.min(receipt.time_ms) };
                trace.add_receipt(self, GroupId(group), receipt, 0);
                trace.add_log_start(self, namespace);
                copied_routes.extend(self.routes_sharing_keys(&namespace.name, receipt.time_ms));
            }
        }
        trace.add_copied_routes(self, id, copied_routes);

        for (name, revivals) in &self.revivals {
            if let Some(revival) = revivals.get(&id) {
                is_known = true;
                trace.add_revival(self, id, name, revival);
            }
        }

        trace.add_unknown_sources(self);
        if self.omits_copies {
            for name in trace.namespaces.clone() {
                trace.add(CopyKind::Omitted, &name, &name);
            }
        }
        is_known.then_some(trace)
    }
}

impl ErasureTrace {
    /// Adds the copies that an erasure has not reached, and that were made from `since_ms` on.
    fn add_receipt(&mut self, history: &History, group: GroupId, receipt: &ErasureReceipt, since_ms: u64) {
        let namespace = &history.namespaces[&group.0];
        let name = &namespace.name;

        // A group that has ended is never purged, so it has the keys for as long as it has copies.
        match (receipt.purged_ms, namespace.removed_ms) {
            (None, None) => self.add(CopyKind::History, name, name),
            (None, Some(_)) => self.add_holders(namespace),
            (Some(_), _) => {}
        }
        for node in &receipt.awaited {
            let kind = if history.has_former_copy(group, node) { CopyKind::FormerCopy } else { CopyKind::Node };
            self.add(kind, node, name);
        }
        for node in &receipt.lost {
            self.add(CopyKind::LostDisk, node, name);
        }
        if receipt.is_undone && !history.revivals.get(name).is_some_and(|revivals| revivals.contains_key(&receipt.id)) {
            self.add_undone(history, group, receipt);
        }
        self.add_uncompared_restores(history, namespace, receipt);
        self.last_removal_ms = self.last_removal_ms.max(receipt.completed_ms.unwrap_or(0));

        for (index, backup) in namespace.backups.iter().enumerate().filter(|(_, backup)| backup.time_ms >= since_ms) {
            let precedes_purge = index < receipt.earlier_backup_count;
            let may_lack_purge = backup.is_stale && receipt.completed_ms.is_none_or(|completed_ms| backup.time_ms <= completed_ms);
            if precedes_purge || may_lack_purge {
                self.add_backup(history, backup, name);
            }
        }

        // A restored namespace has its keys from a backup of its source, which may have been restored too.
        for (source, restored_ms) in history.sources_of(namespace) {
            let period = since_ms..=restored_ms;
            for backup in source.backups.iter().filter(|backup| period.contains(&backup.time_ms)) {
                self.add_backup(history, backup, &source.name);
            }
        }

        // A later copy has the keys only if its restore has undone the erasure. That is a revival, if the restore has looked for one.
        let mut sources = vec![group];
        let mut visited = BTreeSet::new();
        while let Some(source) = sources.pop() {
            for (&id, copy) in &history.namespaces {
                let is_copy = copy.copied_from.is_some_and(|from| source.is_related_to(GroupId(from)));
                let first = history.first_group(copy);
                let was_added_in_time = |member: &NamespaceHistory| (since_ms..=receipt.time_ms).contains(&member.added_ms);
                let is_earlier = source != group || history.lineage_of(copy).any(was_added_in_time);
                let is_uncompared = first.uncompared_restore_ms.or(copy.uncompared_restore_ms).is_some_and(|time_ms| time_ms >= since_ms);
                if is_copy && (is_earlier || is_uncompared) && visited.insert(id) {
                    self.add_whole_copy(history, copy);
                    sources.push(GroupId(id));
                }
            }
        }
    }

    /// Adds the namespaces whose restores may have connected them with the erased keys, without a record of that.
    fn add_unknown_sources(&mut self, history: &History) {
        let first_backup_ms = self.unknown_before_ms.map(|_| 0).or(self.first_backup_ms);
        let mut pending = Vec::new();

        for (&id, namespace) in &history.namespaces {
            let Some(restored_ms) = history.unrecorded_source_ms(GroupId(id)) else { continue };
            let is_erased = self.namespaces.contains(&namespace.name);
            let is_in_doubt = if is_erased {
                let mut other_backups = history.namespaces.values().filter(|other| other.name != namespace.name).flat_map(|it| &it.backups);
                let may_have_keys = |backup: &Backup| backup.time_ms <= restored_ms && !history.removed_backups.contains_key(&backup.id);
                namespace.removed_ms.is_none() && other_backups.any(may_have_keys)
            } else {
                first_backup_ms.is_some_and(|backup_ms| backup_ms <= restored_ms)
            };

            match (is_in_doubt, history.has_unknown_source(id)) {
                (false, _) => {}
                (true, false) => _ = self.stated_sources.insert(namespace.name.clone()),
                (true, true) if is_erased => self.add(CopyKind::UnknownSource, &namespace.name, &namespace.name),
                (true, true) => pending.push((id, namespace)),
            }
        }

        let mut visited = BTreeSet::from_iter(pending.iter().map(|(id, _)| *id));
        while let Some((id, namespace)) = pending.pop() {
            if namespace.removed_ms.is_none() && history.has_unknown_source(id) {
                // Its backups are listed once its source is known, or it is removed.
                self.add(CopyKind::UnknownSource, &namespace.name, &namespace.name);
            } else {
                self.add_whole_copy(history, namespace);
            }

            for (&copy_id, copy) in &history.namespaces {
                let is_copy = copy.copied_from.is_some_and(|source| GroupId(id).is_related_to(GroupId(source)));
                if is_copy && !self.namespaces.contains(&copy.name) && visited.insert(copy_id) {
                    pending.push((copy_id, copy));
                }
            }
        }
    }

    /// Adds the routes at the other ends of a keyspace's copies, and the namespaces that were restored from their backups.
    fn add_copied_routes(&mut self, history: &History, id: u64, mut routes: BTreeSet<&str>) {
        // The application may have erased the keys there too, under the same receipt.
        for route in self.namespaces.iter().filter_map(|name| route_of_shard(name)) {
            routes.remove(route);
        }

        let is_in_routes = |name: &str| route_of_shard(name).is_some_and(|route| routes.contains(route));
        let mut pending = Vec::from_iter(history.namespaces.iter().filter(|(_, namespace)| is_in_routes(&namespace.name)));
        let mut visited = BTreeSet::from_iter(pending.iter().map(|(group, _)| **group));

        while let Some((&group, namespace)) = pending.pop() {
            // A restore that has listed the receipt is followed as a revival.
            let is_revived = history.revival(&namespace.name, id).is_some_and(|revival| revival.is_open_at(namespace.added_ms));
            if is_revived {
                continue;
            }

            match keyspace_of_shard(&namespace.name).filter(|_| namespace.removed_ms.is_none()) {
                Some(keyspace) => {
                    self.add(CopyKind::KeyspaceCopy, keyspace, &namespace.name);
                    for backup in &namespace.backups {
                        self.add_backup(history, backup, &namespace.name);
                    }
                }
                None => self.add_whole_copy(history, namespace),
            }
            self.add_log_start(history, namespace);

            let is_copy = |copy: &NamespaceHistory| copy.copied_from.is_some_and(|source| GroupId(group).is_related_to(GroupId(source)));
            pending.extend(history.namespaces.iter().filter(|(copy_id, copy)| is_copy(copy) && visited.insert(**copy_id)));
        }
    }

    /// Adds the later restores of a namespace that may have brought the keys back without listing the receipt.
    fn add_uncompared_restores(&mut self, history: &History, erased: &NamespaceHistory, receipt: &ErasureReceipt) {
        let revival = history.revival(&erased.name, receipt.repeats.unwrap_or(receipt.id));

        for later in history.namespaces.values().filter(|other| other.name == erased.name) {
            let Some(restored_ms) = later.uncompared_restore_ms.filter(|restored_ms| *restored_ms > erased.added_ms) else { continue };
            let is_listed = revival.is_some_and(|revival| revival.is_open_at(restored_ms));
            let has_receipt = later.erasures.iter().any(|other| other.id == receipt.id);
            if is_listed || has_receipt {
                continue;
            }

            match later.removed_ms {
                None => self.add(CopyKind::UncheckedRestore, &later.name, &later.name),
                Some(_) => self.add_holders(later),
            }
            for backup in later.backups.iter().filter(|backup| backup.time_ms >= restored_ms) {
                self.add_backup(history, backup, &later.name);
            }
            self.add_unlisted_sources(history, later);
        }
    }

    /// Adds the successors of a group whose pending erasure ended with its replacement, unless they have the receipt themselves.
    fn add_undone(&mut self, history: &History, group: GroupId, receipt: &ErasureReceipt) {
        let successors = Vec::from_iter(history.namespaces.values().filter(|other| other.predecessors.contains(&group.0)));
        if !successors.iter().any(|successor| successor.erasures.iter().any(|other| other.id == receipt.id)) {
            for successor in successors {
                self.add_whole_copy(history, successor);
            }
        }
    }

    /// Adds the copies that a namespace has made of the keys since it may have got them back.
    fn add_revival(&mut self, history: &History, id: u64, name: &String, revival: &Revival) {
        match revival.closed_ms {
            None => self.add(CopyKind::RestoredCopy, name, name),
            Some(closed_ms) => self.last_removal_ms = self.last_removal_ms.max(closed_ms),
        }
        if revival.is_statement {
            self.stated_absent_in.insert(name.clone());
        }

        let period = revival.time_ms..=revival.closed_ms.unwrap_or(u64::MAX);
        for (&group, namespace) in history.namespaces.iter().filter(|(_, namespace)| namespace.name == *name) {
            for backup in namespace.backups.iter().filter(|backup| period.contains(&backup.time_ms)) {
                self.add_backup(history, backup, name);
            }
            for repetition in namespace.erasures.iter().filter(|receipt| receipt.repeats == Some(id)) {
                self.add_receipt(history, GroupId(group), repetition, revival.time_ms);
            }

            // A group that was replaced or removed in that period keeps the keys until its nodes have scrubbed.
            let has_ended = namespace.removed_ms.is_some_and(|removed_ms| period.contains(&removed_ms));
            if has_ended && namespace.origin == Origin::Restored && namespace.added_ms >= revival.time_ms {
                self.add_holders(namespace);
            }

            // The revival is recorded after its restore if the directory could not record it before.
            let overlaps_period =
                namespace.added_ms <= *period.end() && namespace.removed_ms.is_none_or(|removed_ms| removed_ms >= revival.time_ms);
            if self.namespaces.is_empty() {
                self.add_log_start(history, namespace);
            } else if overlaps_period {
                self.add_unlisted_sources(history, namespace);
            }
        }
    }

    /// Adds a namespace that no erasure has reached, with its backups and the unlisted ones that it comes from.
    fn add_whole_copy(&mut self, history: &History, copy: &NamespaceHistory) {
        if copy.removed_ms.is_none() {
            self.add(CopyKind::RestoredCopy, &copy.name, &copy.name);
        } else {
            self.add_holders(copy);
        }
        for backup in &copy.backups {
            self.add_backup(history, backup, &copy.name);
        }
        self.add_unlisted_sources(history, copy);
    }

    fn add_holders(&mut self, removed: &NamespaceHistory) {
        for period in &removed.stays {
            match period.state {
                CopyState::Scrubbed => self.last_removal_ms = self.last_removal_ms.max(period.changed_ms),
                CopyState::Lost => self.add(CopyKind::LostDisk, &period.node, &removed.name),
                _ => self.add(CopyKind::FormerCopy, &period.node, &removed.name),
            }
        }
    }

    fn add_backup(&mut self, history: &History, backup: &Backup, namespace: &str) {
        self.first_backup_ms = self.first_backup_ms.into_iter().chain([backup.time_ms]).min();

        let Some(removal) = history.removed_backups.get(&backup.id) else {
            return self.add(CopyKind::Backup, &format_backup_id(backup.id), namespace);
        };

        self.last_removal_ms = self.last_removal_ms.max(removal.time_ms);
        if removal.is_statement {
            self.stated_removals.insert(backup.id);
        }
    }

    /// Adds what a namespace has brought from before the log, or from outside it.
    fn add_log_start(&mut self, history: &History, namespace: &NamespaceHistory) {
        let first = history.first_group(namespace);
        if first.origin != Origin::Created {
            self.unknown_before_ms = self.unknown_before_ms.max(Some(first.added_ms));
        }
        self.add_unlisted_sources(history, namespace);
    }

    /// Adds the backups outside the log from which a namespace was restored, unless an operator has since stated that they are gone.
    fn add_unlisted_sources(&mut self, history: &History, namespace: &NamespaceHistory) {
        let Some(restored_ms) = history.unlisted_source_ms(namespace) else { return };
        match history.removed_backups.get(&UNLISTED_BACKUPS_ID).filter(|statement| statement.time_ms >= restored_ms) {
            Some(statement) => {
                self.last_removal_ms = self.last_removal_ms.max(statement.time_ms);
                self.stated_removals.insert(UNLISTED_BACKUPS_ID);
            }
            None => self.add(CopyKind::Backup, &format_backup_id(UNLISTED_BACKUPS_ID), &namespace.name),
        }
    }

    fn add(&mut self, kind: CopyKind, name: &str, namespace: &str) {
        self.remaining.insert(KnownCopy { kind, name: name.into(), namespace: namespace.into() });
    }
}

impl History {
    /// The group with which a namespace began, before any recovery or restore replaced it.
    pub(super) fn first_group<'a>(&'a self, namespace: &'a NamespaceHistory) -> &'a NamespaceHistory {
        namespace.predecessors.first().and_then(|id| self.namespaces.get(id)).unwrap_or(namespace)
    }

    /// Whether a node keeps a copy of a replaced group of this namespace.
    fn has_former_copy(&self, group: GroupId, node: &str) -> bool {
        let related = self.namespaces.iter().filter(|(id, _)| group.is_related_to(GroupId(**id)));
        let replaced = related.flat_map(|(_, namespace)| &namespace.predecessors).filter_map(|id| self.namespaces.get(id));
        replaced.flat_map(|former| &former.stays).any(|period| period.node == node && period.state <= CopyState::Left)
    }
}

impl Revival {
    fn is_open_at(&self, time_ms: u64) -> bool {
        self.time_ms <= time_ms && self.closed_ms.is_none_or(|closed_ms| time_ms <= closed_ms)
    }
}

impl CopyKind {
    /// The name in listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::History => "history",
            Self::Node => "node",
            Self::FormerCopy => "former_copy",
            Self::LostDisk => "lost_disk",
            Self::RestoredCopy => "restored_copy",
            Self::UncheckedRestore => "unchecked_restore",
            Self::KeyspaceCopy => "keyspace_copy",
            Self::Backup => "backup",
            Self::UnknownSource => "unknown_source",
            Self::Omitted => "omitted",
        }
    }
}
