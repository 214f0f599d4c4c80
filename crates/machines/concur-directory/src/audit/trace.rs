//! [`ErasureTrace`] follows one receipt to its end: it lists every copy of the erased keys that the audit log knows.
//!
//! The log holds no keys, so the trace reasons from the order of events. A place is listed if the keys may have reached it, until an
//! entry says that they have left it. In doubt, it is listed. The receipt is complete when the list is empty.
//!
//! Suppose that the namespace `app` is on the node n1, and that an operator erases a customer's keys:
//!
//! ```text
//! time  event                                   remaining copies
//!  1    backup b1 of app begins
//!  2    b1 is restored as `test`, on n2
//!  3    the erasure is queued in app            app's history, b1, test
//!  4    backup b2 of app begins                 app's history, b1, test, b2
//!  5    app's history is purged                 n1, b1, test, b2
//!  6    n1 scrubs its files                     b1, test, b2
//!  7    backup b3 of app begins                 b1, test, b2
//!  8    test is removed                         b1, n2, b2
//!  9    n2 deletes its copy and scrubs          b1, b2
//! 10    b1 is restored as `drill`, on n3        b1, b2, drill
//! 11    backup b4 of drill begins               b1, b2, drill, b4
//! 12    the erasure is repeated in drill        b1, b2, drill's history, b4
//! 13    drill is purged, and n3 scrubs          b1, b2, b4
//! 14    b1, b2 and b4 are removed               none
//! ```
//!
//! b2 follows the erasure, but has the keys in its history. b3 follows the purge, so it is never listed. `test` was restored before the
//! erasure, which never reaches it, so it is listed as a whole until it is removed. `drill` was restored afterwards, so its restore has
//! recorded a [`Revival`]. The trace lists the copies that `drill` makes while the revival is open, and follows the repetition as it
//! follows the first erasure.
//!
//! [`History::trace_erasure`] names the steps. `tests/integration/erasure_trace.rs` compares the result with a model of where the keys are.
//!
//! The log cannot know of a bucket's earlier versions, or of copies that somebody has made of a backup or a disk.

use super::route_copies::route_of_shard;
use super::{Backup, CopyState, ErasureReceipt, History, NamespaceHistory, Origin, Revival};
use crate::keyspace_of_shard;
use crate::restore::backup_records::{UNLISTED_BACKUPS_ID, format_backup_id};
use concur_base::GroupId;
use std::collections::BTreeSet;
use std::ops::RangeBounds;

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
    /// Whether it was asked to delete live keys, and found none.
    pub has_deleted_nothing: bool,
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
    /// A node's copy from before a recovery or a restore, until it is released, or from before a growth, until it is scrubbed.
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
        let receipts = self.receipts_with_id(id);
        let is_revived = self.revivals.values().any(|revivals| revivals.contains_key(&id));
        if receipts.is_empty() && !is_revived {
            return None;
        }

        // The order matters. The first step finds the erased namespaces, which all others use.
        // The step for unknown sources uses the earliest backup that the steps before it have found.
        let mut trace = ErasureTrace::default();
        trace.add_erased_namespaces(self, &receipts);
        trace.add_keyspace_copies(self, id, &receipts);
        trace.add_revivals(self, id);
        trace.add_inherited_repetitions(self, id);
        trace.add_unknown_sources(self);
        trace.add_omitted_copies(self, id);
        Some(trace)
    }

    /// The ids that [`trace_erasure`](Self::trace_erasure) can follow.
    pub fn receipt_ids(&self) -> BTreeSet<u64> {
        let ordered = self.namespaces.values().flat_map(|namespace| &namespace.erasures).map(|receipt| receipt.id);
        let revived = self.revivals.values().flat_map(|revivals| revivals.keys().copied());
        ordered.chain(revived).collect()
    }
}

impl ErasureTrace {
    /// Whether no known copy remains. That holds only as far as the log is current, because a restore can open a receipt again.
    pub fn is_complete(&self) -> bool {
        self.remaining.is_empty()
    }
}

/// One group's record of an erasure. Each shard of a keyspace has one, and so has a group that took over the queued erasure.
struct GroupReceipt<'a> {
    group: GroupId,
    namespace: &'a NamespaceHistory,
    receipt: &'a ErasureReceipt,
}

/// The steps of a trace.
impl ErasureTrace {
    /// Adds the namespaces in which the erasure was ordered, and the copies that it has not reached there.
    fn add_erased_namespaces(&mut self, history: &History, receipts: &[GroupReceipt<'_>]) {
        let is_empty = |erased: &GroupReceipt<'_>| erased.receipt.key_count == 0 && !erased.receipt.is_history_only;
        self.has_deleted_nothing = !receipts.is_empty() && receipts.iter().all(is_empty);

        for erased in receipts {
            self.namespaces.insert(erased.namespace.name.clone());
            if self.time_ms == 0 || erased.receipt.time_ms < self.time_ms {
                self.time_ms = erased.receipt.time_ms;
            }

            self.add_receipt(history, erased, 0);
            self.add_log_start(history, erased.namespace);
            self.add_growths(history, erased);
        }
    }

    /// Adds the shards from which an erased one has grown, with their backups and copies, and the children of its cancelled growths.
    fn add_growths(&mut self, history: &History, erased: &GroupReceipt<'_>) {
        let receipt = erased.receipt;
        for (group, namespace) in history.ancestor_groups(&erased.namespace.name) {
            // A later restore of an ancestor is followed as a revival.
            let revival = history.revival(&namespace.name, receipt.id);
            if revival.is_some_and(|revival| revival.time_ms <= namespace.added_ms) {
                continue;
            }

            let ancestor = GroupReceipt { group, namespace, receipt };
            self.add_holders(namespace);
            self.add_backups_in(history, namespace, ..);
            self.add_backups_of_sources(history, &ancestor, 0);
            self.add_restored_copies(history, &ancestor, 0);
            self.add_log_start(history, namespace);
        }

        for child in history.cancelled_children(erased.namespace).filter(|child| child.added_ms <= receipt.time_ms) {
            self.add_holders(child);
        }
    }

    /// Adds the routes at the other ends of a keyspace's copies, and the namespaces that were restored from their backups.
    fn add_keyspace_copies(&mut self, history: &History, id: u64, receipts: &[GroupReceipt<'_>]) {
        let mut routes = BTreeSet::new();
        for erased in receipts {
            for shard in history.ancestors_of(&erased.namespace.name).chain([&erased.namespace.name]) {
                routes.extend(history.routes_sharing_keys(shard, erased.receipt.time_ms));
            }
        }
        // The application may have erased the keys there too, under the same receipt.
        for route in self.namespaces.iter().filter_map(|name| route_of_shard(name)) {
            routes.remove(route);
        }

        let mut pending = Vec::new();
        let mut visited = BTreeSet::new();
        for (group, namespace) in history.groups() {
            if route_of_shard(&namespace.name).is_some_and(|route| routes.contains(route)) {
                visited.insert(group);
                pending.push((group, namespace));
            }
        }

        while let Some((group, namespace)) = pending.pop() {
            // A restore that has listed the receipt is followed as a revival.
            let revival = history.revival(&namespace.name, id);
            if revival.is_some_and(|revival| revival.is_open_at(namespace.added_ms)) {
                continue;
            }

            match keyspace_of_shard(&namespace.name) {
                Some(keyspace) if namespace.removed_ms.is_none() => {
                    self.add(CopyKind::KeyspaceCopy, keyspace, &namespace.name);
                    self.add_backups_in(history, namespace, ..);
                }
                _ => self.add_whole_copy(history, namespace),
            }
            self.add_log_start(history, namespace);

            for (copy_group, copy) in history.restored_copies_of(group) {
                if visited.insert(copy_group) {
                    pending.push((copy_group, copy));
                }
            }
        }
    }

    /// Adds the namespaces to which a restore or a recovery may have brought the keys back.
    fn add_revivals(&mut self, history: &History, id: u64) {
        for (name, revivals) in &history.revivals {
            if let Some(revival) = revivals.get(&id) {
                self.add_revival(history, id, name, revival);
            }
        }
    }

    /// Adds the namespaces that were restored from a backup between a repetition and its purge.
    ///
    /// Such a restore undoes nothing, so it has no revival. Its history has the keys until its own purge.
    fn add_inherited_repetitions(&mut self, history: &History, id: u64) {
        for (group, namespace) in history.groups() {
            let revival = history.revival(&namespace.name, id);
            for receipt in namespace.erasures.iter().filter(|receipt| receipt.repeats == Some(id)) {
                let is_followed_as_revival = revival.is_some_and(|revival| revival.time_ms <= receipt.time_ms);
                if !is_followed_as_revival {
                    self.add_receipt(history, &GroupReceipt { group, namespace, receipt }, namespace.added_ms);
                }
            }
        }
    }

    /// Adds the namespaces whose restores may have connected them with the erased keys, without a record of that.
    fn add_unknown_sources(&mut self, history: &History) {
        // A namespace that is older than the log may have had a backup at any time.
        let first_backup_ms = if self.unknown_before_ms.is_some() { Some(0) } else { self.first_backup_ms };
        let mut possible_copies = Vec::new();

        for (group, namespace) in history.groups() {
            let Some(restored_ms) = history.unrecorded_source_ms(group) else { continue };

            // An erased namespace may come from another one's backup. Any other namespace may come from a backup with the keys.
            let is_erased = self.namespaces.contains(&namespace.name);
            let is_in_doubt = if is_erased {
                namespace.removed_ms.is_none() && history.has_backup_of_other_namespace(&namespace.name, restored_ms)
            } else {
                first_backup_ms.is_some_and(|backup_ms| backup_ms <= restored_ms)
            };
            if !is_in_doubt {
                continue;
            }

            if !history.has_unknown_source(group.0) {
                self.stated_sources.insert(namespace.name.clone());
            } else if is_erased {
                self.add(CopyKind::UnknownSource, &namespace.name, &namespace.name);
            } else {
                possible_copies.push((group, namespace));
            }
        }

        self.add_possible_copies(history, possible_copies);
    }

    /// Marks the erased and the restored namespaces, if this is a tenant's part of a log that omits some of their copies.
    fn add_omitted_copies(&mut self, history: &History, id: u64) {
        if history.omits_copies {
            // The part may have only the revival of another namespace's erasure.
            let revived = history.revivals.keys().filter(|name| history.revival(name, id).is_some());
            for name in self.namespaces.clone().into_iter().chain(revived.cloned()) {
                self.add(CopyKind::Omitted, &name, &name);
            }
        }
    }
}

/// The copies that one group's erasure, or its repetition, leaves behind.
impl ErasureTrace {
    /// Adds the copies that an erasure has not reached, and that were made from `since_ms` on.
    ///
    /// For a repetition, `since_ms` is the start of the revival, because the first erasure accounts for the earlier copies.
    fn add_receipt(&mut self, history: &History, erased: &GroupReceipt<'_>, since_ms: u64) {
        self.add_unpurged_history(erased);
        self.add_unscrubbed_disks(history, erased);
        self.add_undoing_successors(history, erased);
        self.add_uncompared_restores(history, erased);
        self.add_backups_before_purge(history, erased, since_ms);
        self.add_backups_of_sources(history, erased, since_ms);
        self.add_restored_copies(history, erased, since_ms);
    }

    /// Adds the group itself, until its history is purged.
    fn add_unpurged_history(&mut self, erased: &GroupReceipt<'_>) {
        let GroupReceipt { namespace, receipt, .. } = *erased;
        if receipt.purged_ms.is_some() {
            return;
        }

        if namespace.removed_ms.is_none() {
            self.add(CopyKind::History, &namespace.name, &namespace.name);
        } else {
            // A group that has ended is never purged, so it has the keys for as long as it has copies.
            self.add_holders(namespace);
        }
    }

    /// Adds the nodes that still have to scrub their files, and the disks that have left without a scrub.
    fn add_unscrubbed_disks(&mut self, history: &History, erased: &GroupReceipt<'_>) {
        let GroupReceipt { group, namespace, receipt } = *erased;

        for node in &receipt.awaited {
            let kind = if history.has_former_copy(group, node) { CopyKind::FormerCopy } else { CopyKind::Node };
            self.add(kind, node, &namespace.name);
        }
        for node in &receipt.lost {
            self.add(CopyKind::LostDisk, node, &namespace.name);
        }
        if let Some(completed_ms) = receipt.completed_ms {
            self.record_removal(completed_ms);
        }
    }

    /// Adds the successors of a group whose pending erasure ended with its replacement, unless they have the receipt themselves.
    fn add_undoing_successors(&mut self, history: &History, erased: &GroupReceipt<'_>) {
        let GroupReceipt { group, namespace, receipt } = *erased;
        if !receipt.is_undone {
            return;
        }

        // A repetition's revival has the id of the first erasure. It accounts for the successor only if it outlasts the replacement.
        let revival = history.revival(&namespace.name, receipt.repeats.unwrap_or(receipt.id));
        let outlasts_group = |revival: &Revival| match (revival.closed_ms, namespace.removed_ms) {
            (None, _) => true,
            (Some(closed_ms), Some(removed_ms)) => closed_ms > removed_ms,
            (Some(_), None) => false,
        };
        let is_followed_as_revival = revival.is_some_and(|revival| receipt.repeats.is_none() || outlasts_group(revival));
        if is_followed_as_revival {
            return;
        }

        let successors = Vec::from_iter(history.namespaces.values().filter(|other| other.predecessors.contains(&group.0)));
        if successors.iter().any(|successor| successor.has_receipt(receipt.id)) {
            return;
        }
        for successor in successors {
            self.add_whole_copy(history, successor);
        }
    }

    /// Adds the later restores of a namespace that may have brought the keys back without listing the receipt.
    fn add_uncompared_restores(&mut self, history: &History, erased: &GroupReceipt<'_>) {
        let GroupReceipt { namespace, receipt, .. } = *erased;
        let first_receipt_id = receipt.repeats.unwrap_or(receipt.id);
        let revival = history.revival(&namespace.name, first_receipt_id);

        for (_, restored) in history.groups_named(&namespace.name) {
            let Some(restored_ms) = restored.uncompared_restore_ms else { continue };
            let is_later = restored_ms > namespace.added_ms;
            let is_followed_as_revival = revival.is_some_and(|revival| revival.is_open_at(restored_ms));
            if !is_later || is_followed_as_revival || restored.has_receipt(receipt.id) {
                continue;
            }

            if restored.removed_ms.is_none() {
                self.add(CopyKind::UncheckedRestore, &restored.name, &restored.name);
            } else {
                self.add_holders(restored);
            }
            self.add_backups_in(history, restored, restored_ms..);
            self.add_unlisted_sources(history, restored);
        }
    }

    /// Adds the namespace's backups whose state may precede the purge.
    fn add_backups_before_purge(&mut self, history: &History, erased: &GroupReceipt<'_>, since_ms: u64) {
        let GroupReceipt { namespace, receipt, .. } = *erased;

        for (index, backup) in namespace.backups.iter().enumerate() {
            if backup.time_ms < since_ms {
                continue;
            }

            let precedes_purge = index < receipt.earlier_backup_count;
            // A member without a quorum may lack the purge until every node has confirmed its scrub.
            let precedes_completion = receipt.completed_ms.is_none_or(|completed_ms| backup.time_ms <= completed_ms);
            let may_lack_purge = backup.is_stale && precedes_completion;
            if precedes_purge || may_lack_purge {
                self.add_backup(history, backup, &namespace.name);
            }
        }
    }

    /// Adds the backups from which a restored namespace may have got its keys. Its source may have been restored too.
    fn add_backups_of_sources(&mut self, history: &History, erased: &GroupReceipt<'_>, since_ms: u64) {
        for (source, restored_ms) in history.sources_of(erased.namespace) {
            self.add_backups_in(history, source, since_ms..=restored_ms);
        }
    }

    /// Adds the namespaces that were restored from the group's backups before the erasure, and all copies of those copies.
    ///
    /// A later copy has the keys only if its restore has undone the erasure. That is a revival, if the restore has looked for one.
    fn add_restored_copies(&mut self, history: &History, erased: &GroupReceipt<'_>, since_ms: u64) {
        let before_erasure = since_ms..=erased.receipt.time_ms;
        let mut sources = vec![erased.group];
        let mut visited = BTreeSet::new();

        while let Some(source) = sources.pop() {
            for (group, copy) in history.restored_copies_of(source) {
                let is_copy_of_copy = source != erased.group;
                let is_earlier = history.lineage_of(copy).any(|member| before_erasure.contains(&member.added_ms));
                let uncompared_ms = history.first_group(copy).uncompared_restore_ms.or(copy.uncompared_restore_ms);
                let is_uncompared = uncompared_ms.is_some_and(|restored_ms| restored_ms >= since_ms);

                let may_have_keys = is_copy_of_copy || is_earlier || is_uncompared;
                if may_have_keys && visited.insert(group) {
                    self.add_whole_copy(history, copy);
                    sources.push(group);
                }
            }
        }
    }
}

/// The copies that several steps add.
impl ErasureTrace {
    /// Adds the copies that a namespace has made of the keys since it may have got them back.
    fn add_revival(&mut self, history: &History, id: u64, name: &str, revival: &Revival) {
        match revival.closed_ms {
            None => self.add(CopyKind::RestoredCopy, name, name),
            Some(closed_ms) => self.record_removal(closed_ms),
        }
        if revival.is_statement {
            self.stated_absent_in.insert(name.to_owned());
        }

        let start_ms = revival.time_ms;
        let end_ms = revival.closed_ms.unwrap_or(u64::MAX);
        for (group, namespace) in history.groups_named(name) {
            self.add_backups_in(history, namespace, start_ms..=end_ms);

            for receipt in namespace.erasures.iter().filter(|receipt| receipt.repeats == Some(id)) {
                self.add_receipt(history, &GroupReceipt { group, namespace, receipt }, start_ms);
            }

            // A group that was replaced or removed in that period keeps the keys until its nodes have scrubbed.
            let was_restored_since = namespace.origin == Origin::Restored && namespace.added_ms >= start_ms;
            let has_ended_in_period = namespace.removed_ms.is_some_and(|removed_ms| (start_ms..=end_ms).contains(&removed_ms));
            if was_restored_since && has_ended_in_period {
                self.add_holders(namespace);
            }

            // The revival is recorded after its restore if the directory could not record it before.
            let has_ended_before = namespace.removed_ms.is_some_and(|removed_ms| removed_ms < start_ms);
            let overlaps_period = namespace.added_ms <= end_ms && !has_ended_before;
            let was_erased_in_another_log = self.namespaces.is_empty();
            if was_erased_in_another_log {
                self.add_log_start(history, namespace);
            } else if overlaps_period {
                self.add_unlisted_sources(history, namespace);
            }
        }
    }

    /// Adds namespaces that may have been restored from a backup with the keys, and all copies of them.
    fn add_possible_copies<'a>(&mut self, history: &'a History, mut pending: Vec<(GroupId, &'a NamespaceHistory)>) {
        let mut visited = BTreeSet::from_iter(pending.iter().map(|(group, _)| *group));

        while let Some((group, namespace)) = pending.pop() {
            if namespace.removed_ms.is_none() && history.has_unknown_source(group.0) {
                // Its backups are listed once its source is known, or it is removed.
                self.add(CopyKind::UnknownSource, &namespace.name, &namespace.name);
            } else {
                self.add_whole_copy(history, namespace);
            }

            for (copy_group, copy) in history.restored_copies_of(group) {
                let is_erased = self.namespaces.contains(&copy.name);
                if !is_erased && visited.insert(copy_group) {
                    pending.push((copy_group, copy));
                }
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
        self.add_backups_in(history, copy, ..);
        self.add_unlisted_sources(history, copy);
    }

    /// Adds the disks that still have a group which was removed or replaced.
    fn add_holders(&mut self, removed: &NamespaceHistory) {
        for period in &removed.stays {
            match period.state {
                CopyState::Scrubbed => self.record_removal(period.changed_ms),
                CopyState::Lost => self.add(CopyKind::LostDisk, &period.node, &removed.name),
                _ => self.add(CopyKind::FormerCopy, &period.node, &removed.name),
            }
        }
    }

    /// Adds a namespace's backups that began in a period.
    fn add_backups_in(&mut self, history: &History, namespace: &NamespaceHistory, period_ms: impl RangeBounds<u64>) {
        for backup in &namespace.backups {
            if period_ms.contains(&backup.time_ms) {
                self.add_backup(history, backup, &namespace.name);
            }
        }
    }

    /// Adds a backup that may have the keys, unless it was removed.
    fn add_backup(&mut self, history: &History, backup: &Backup, namespace: &str) {
        if self.first_backup_ms.is_none_or(|first_ms| backup.time_ms < first_ms) {
            self.first_backup_ms = Some(backup.time_ms);
        }

        let Some(removal) = history.removed_backups.get(&backup.id) else {
            return self.add(CopyKind::Backup, &format_backup_id(backup.id), namespace);
        };

        self.record_removal(removal.time_ms);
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
                self.record_removal(statement.time_ms);
                self.stated_removals.insert(UNLISTED_BACKUPS_ID);
            }
            None => self.add(CopyKind::Backup, &format_backup_id(UNLISTED_BACKUPS_ID), &namespace.name),
        }
    }

    fn add(&mut self, kind: CopyKind, name: &str, namespace: &str) {
        self.remaining.insert(KnownCopy { kind, name: name.into(), namespace: namespace.into() });
    }

    fn record_removal(&mut self, time_ms: u64) {
        self.last_removal_ms = self.last_removal_ms.max(time_ms);
    }
}

impl History {
    pub(super) fn groups(&self) -> impl Iterator<Item = (GroupId, &NamespaceHistory)> {
        self.namespaces.iter().map(|(&id, namespace)| (GroupId(id), namespace))
    }

    fn groups_named(&self, name: &str) -> impl Iterator<Item = (GroupId, &NamespaceHistory)> {
        self.groups().filter(move |(_, namespace)| namespace.name == name)
    }

    /// The groups that were restored from a backup of this group, or of one of its predecessors or successors.
    fn restored_copies_of(&self, source: GroupId) -> impl Iterator<Item = (GroupId, &NamespaceHistory)> {
        self.groups().filter(move |(_, copy)| copy.copied_from.is_some_and(|from| source.is_related_to(GroupId(from))))
    }

    fn receipts_with_id(&self, id: u64) -> Vec<GroupReceipt<'_>> {
        let mut receipts = Vec::new();
        for (group, namespace) in self.groups() {
            for receipt in namespace.erasures.iter().filter(|receipt| receipt.id == id) {
                receipts.push(GroupReceipt { group, namespace, receipt });
            }
        }
        receipts
    }

    /// Whether a namespace with another name has a backup that began by `until_ms`, and still exists.
    fn has_backup_of_other_namespace(&self, name: &str, until_ms: u64) -> bool {
        let others = self.namespaces.values().filter(|other| other.name != name);
        let mut backups = others.flat_map(|other| &other.backups);
        backups.any(|backup| backup.time_ms <= until_ms && !self.removed_backups.contains_key(&backup.id))
    }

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

impl NamespaceHistory {
    fn has_receipt(&self, id: u64) -> bool {
        self.erasures.iter().any(|receipt| receipt.id == id)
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
