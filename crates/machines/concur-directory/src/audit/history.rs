//! [`History`] replays an audit log into each namespace's rules, holders, backups and erasures, and checks them against the rules.
//!
//! It needs only the entries, so it gives the same answer for a running cluster and for an exported file.

use super::dates::order_dates;
use super::sources::SourceRecord;
use super::{AuditEntry, AuditEvent, HolderCause, Origin};
use crate::erasure::undone::{UndoneErasure, UnknownErasures};
use crate::{RegionRule, UNLISTED_BACKUPS_ID, keyspace_of_shard};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The number of a namespace's latest backups among which the start of a saved one is found.
const OVERLAPPING_BACKUPS_MAX: usize = 64;

/// Everything that an audit log says. All times are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The present jurisdictions of each region.
    pub regions: BTreeMap<String, Vec<String>>,
    /// The changes of jurisdictions that had been declared, oldest first.
    pub region_changes: Vec<RegionChange>,
    /// When the directory was recovered. Entries may be missing before each of these times.
    pub gaps_ms: Vec<u64>,
    /// The namespaces by id, including the removed ones.
    pub namespaces: BTreeMap<u64, NamespaceHistory>,
    /// The backups that no longer exist, by [id](Backup::id).
    pub removed_backups: BTreeMap<u64, BackupRemoval>,
    /// The erasures that restores and recoveries may have undone, by the namespace's name and the receipt's id.
    pub revivals: BTreeMap<String, BTreeMap<u64, Revival>>,
    /// The namespaces that may lack erasures which no log has, until an operator accepts that.
    pub unknown_erasures: BTreeMap<String, UnknownErasures>,
    /// The time of the last entry.
    pub last_entry_ms: u64,
    /// When `concur keyspace copy` began to copy a route, by the [routes](super::route_copies::route_of_shard) of its target and its source.
    pub(super) route_copies_ms: BTreeMap<(String, String), u64>,
    /// The parent of each shard that a growth has created, by name.
    pub(super) parents: BTreeMap<String, String>,
    /// The time of the last entry before each of `gaps_ms`.
    pub(super) gap_starts_ms: Vec<u64>,
    /// Whether it is a tenant's part of a log, which omits other namespaces that may have the tenant's keys.
    pub(super) omits_copies: bool,
    entry_count: u64,
}

/// The end of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupRemoval {
    /// When it was recorded.
    pub time_ms: u64,
    /// Whether an operator has stated that the backup is gone. Otherwise Concur has deleted it.
    pub is_statement: bool,
}

/// An erasure whose keys a restore or a recovery may have brought back into a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revival {
    /// When that first happened.
    pub time_ms: u64,
    /// How to repeat the erasure.
    pub undone: UndoneErasure,
    /// When it was repeated, its keys were stated to be absent, or the namespace was removed.
    pub closed_ms: Option<u64>,
    /// Whether an operator's statement has closed it.
    pub is_statement: bool,
}

/// A change of a region's declared jurisdictions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegionChange {
    /// When it happened.
    pub time_ms: u64,
    /// The region.
    pub region: String,
    /// Its jurisdictions before.
    pub from: Vec<String>,
    /// Its jurisdictions afterwards.
    pub to: Vec<String>,
}

/// Where a namespace has been.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceHistory {
    /// Its name.
    pub name: String,
    /// How it came to be listed.
    pub origin: Origin,
    /// When it was listed.
    pub added_ms: u64,
    /// When it was removed.
    pub removed_ms: Option<u64>,
    /// Its rules, oldest first, each with the time from which it applied. There is at least one.
    pub rules: Vec<(u64, RegionRule)>,
    /// Its copies, oldest first.
    pub stays: Vec<HoldingPeriod>,
    /// Its backups, oldest first.
    pub backups: Vec<Backup>,
    /// Its erasures, oldest first.
    pub erasures: Vec<ErasureReceipt>,
    /// When it was recovered by force.
    pub recoveries_ms: Vec<u64>,
    /// The ids of the groups that had its name before it was recovered or restored, oldest first. Their backups count as its own.
    pub predecessors: Vec<u64>,
    /// The id of the namespace from whose backup it was restored under another name.
    pub copied_from: Option<u64>,
    /// Whether this group was itself restored from `copied_from`, instead of continuing a group that was.
    pub(super) began_as_copy: bool,
    /// When it was restored, if the client has not recorded that it compared the snapshot with this log. An earlier release does not.
    pub(super) uncompared_restore_ms: Option<u64>,
    /// Whether it was restored, and nothing says that this log lists the backup.
    pub(super) has_unlisted_source: bool,
    /// How the log knows `copied_from`, or that there is no such namespace.
    pub(super) source_record: SourceRecord,
    /// The positions in `erasures` of those that wait for their purge, by id.
    queued_positions: BTreeMap<u64, usize>,
    /// The positions of the purged ones that have not completed, by the id with which the events of their scrubs refer to them.
    scrub_positions: BTreeMap<u64, Vec<usize>>,
}

/// The time for which one disk of one node had a copy of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HoldingPeriod {
    /// The node.
    pub node: String,
    /// The node's region, or empty.
    pub region: String,
    /// When the node became a holder.
    pub added_ms: u64,
    /// What has become of the copy.
    pub state: CopyState,
    /// When the copy reached that state.
    pub changed_ms: u64,
    /// Whether the copy was placed against the rule of that time. A copy that a later rule excludes is not.
    pub breaks_rule: bool,
}

/// What has become of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum CopyState {
    /// The node is a member, or is about to become one.
    Member,
    /// The node is no longer a member, and has not deleted its copy.
    Left,
    /// The node has deleted its copy, but its files may still contain the data.
    Deleted,
    /// The node's files no longer contain the data.
    Scrubbed,
    /// The disk left the cluster without a scrub, and may still contain the data.
    Lost,
}

/// A snapshot that a node has begun to send to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The id of its backup, or else the number of its entry. [`format_backup_id`](crate::format_backup_id) shows it.
    pub id: u64,
    /// When it began.
    pub time_ms: u64,
    /// The region that the client declared, or empty.
    pub region: String,
    /// Who saved it.
    pub operator: String,
    /// Whether the declared region was outside the rule of that time.
    pub breaks_rule: bool,
    /// Whether it is known to be saved. Otherwise it has failed or is still running, and the client may have any part of the data.
    pub is_saved: bool,
    /// The number of the entry which says that it is saved.
    pub saved_entry: Option<u64>,
    /// Whether its member is known to have had no quorum, so that its state may be older than its time.
    pub is_stale: bool,
}

/// How far an erasure of keys has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasureReceipt {
    /// Its id.
    pub id: u64,
    /// When it was ordered.
    pub time_ms: u64,
    /// Who ordered it.
    pub operator: String,
    /// The number of keys that it deleted.
    pub key_count: u64,
    /// The revision up to which it removed the versions of its keys.
    pub revision: u64,
    /// The nodes that have scrubbed their files, each with the time.
    pub scrubbed: BTreeMap<String, u64>,
    /// The nodes that have not scrubbed their files yet.
    pub awaited: BTreeSet<String>,
    /// The nodes of which a disk left the cluster, and may still contain the keys.
    pub lost: BTreeSet<String>,
    /// The number of the namespace's [backups](NamespaceHistory::backups) that precede its purge, and may contain the keys.
    pub earlier_backup_count: usize,
    /// When it stopped waiting for nodes.
    pub completed_ms: Option<u64>,
    /// Whether it never completes, because a recovery or a restore may have brought its keys back.
    pub is_undone: bool,
    /// The time by which it must be complete; `None` for an erasure that removed the history at once.
    pub deadline_ms: Option<u64>,
    /// When the keys left the history. Until then, new backups and lost disks have them.
    pub purged_ms: Option<u64>,
    /// Whether it was asked to delete no live key.
    pub is_history_only: bool,
    /// The receipt that it repeats after a restore.
    pub repeats: Option<u64>,
    /// The number of keys that it spared, because they were written after that restore.
    pub spared_count: u64,
}

impl History {
    /// Replays entries, which must begin with the first. Dates that a wrong clock has put out of order are moved between their neighbours.
    pub fn replay(entries: impl IntoIterator<Item = AuditEntry>) -> Self {
        let mut entries = Vec::from_iter(entries);
        order_dates(&mut entries);

        let mut history = Self::default();
        entries.into_iter().for_each(|entry| history.apply(entry));
        history
    }

    /// Whether a rule allows a region, by the region's present jurisdictions.
    pub fn allows(&self, rule: &RegionRule, region: &str) -> bool {
        rule.allows(region, self.regions.get(region).into_iter().flatten())
    }

    /// The copies that may still exist outside a namespace's present rule.
    pub fn stays_outside<'a>(&'a self, namespace: &'a NamespaceHistory) -> impl Iterator<Item = &'a HoldingPeriod> {
        let former_copies = namespace.predecessors.iter().filter_map(|id| self.namespaces.get(id)).flat_map(|former| &former.stays);
        namespace
            .stays
            .iter()
            .chain(former_copies)
            .filter(|period| period.state != CopyState::Scrubbed && !self.allows(namespace.rule(), &period.region))
    }

    fn apply(&mut self, AuditEntry { time_ms, operator, namespace: name, namespace_id, event }: AuditEntry) {
        self.entry_count += 1;
        let previous_entry_ms = std::mem::replace(&mut self.last_entry_ms, time_ms);

        match event {
            AuditEvent::RegionSet { region, jurisdictions } => {
                let previous = self.regions.insert(region.clone(), jurisdictions.clone()).filter(|previous| !previous.is_empty());
                self.region_changes.extend(previous.map(|from| RegionChange { time_ms, region, from, to: jurisdictions }));
            }
            AuditEvent::NamespaceAdded { origin } => {
                self.namespaces.entry(namespace_id).or_insert_with(|| NamespaceHistory::new(name, origin, time_ms));
            }
            AuditEvent::OperatorSet { .. } | AuditEvent::OperatorRemoved { .. } => {}
            AuditEvent::DirectoryRecovered { .. } => {
                self.gap_starts_ms.push(previous_entry_ms);
                self.gaps_ms.push(time_ms);
            }
            AuditEvent::BackupRemoved { backup: UNLISTED_BACKUPS_ID, .. } => {
                self.removed_backups.insert(UNLISTED_BACKUPS_ID, BackupRemoval { time_ms, is_statement: true });
            }
            AuditEvent::BackupRemoved { backup, is_statement } => {
                self.removed_backups.entry(backup).or_insert(BackupRemoval { time_ms, is_statement });
            }
            AuditEvent::ErasureRevived { .. }
            | AuditEvent::ErasuresUnknown { .. }
            | AuditEvent::ErasureRepeated { .. }
            | AuditEvent::ErasureGapClosed { .. } => self.apply_gap_change(name, &event, time_ms),
            // A recovery is compared by the directory, and continues whatever its predecessor had.
            AuditEvent::NamespaceRecovered if self.namespaces.contains_key(&namespace_id) => self.record_recovery(namespace_id, time_ms),
            AuditEvent::NamespaceCopied { source, is_statement: true } => self.state_source(namespace_id, source),
            AuditEvent::NamespaceCopied { source, .. } => self.record_copy(namespace_id, source, time_ms, &operator),
            AuditEvent::CopiesOmitted => self.omits_copies = true,
            AuditEvent::NamespaceReplaced { predecessor } => {
                let former = self.namespaces.get(&predecessor).map(|former| (former.predecessors.clone(), former.backups.clone()));
                let copied_from = self.namespaces.get(&predecessor).and_then(|former| former.copied_from);
                if let Some(namespace) = self.namespaces.get_mut(&namespace_id) {
                    namespace.copied_from = copied_from;
                    (namespace.predecessors, namespace.backups) = former.unwrap_or_default();
                    namespace.predecessors.push(predecessor);
                }
            }
            event => {
                let lost_disks = matches!(event, AuditEvent::KeysErased { .. } | AuditEvent::ErasureQueued { .. })
                    .then(|| self.lost_former_disks(namespace_id));
                let is_outside = match (&event, self.namespaces.get(&namespace_id)) {
                    (
                        AuditEvent::HolderAdded { region, .. } | AuditEvent::BackupSaved { region } | AuditEvent::BackupStarted { region },
                        Some(namespace),
                    ) => !self.allows(namespace.rule(), region),
                    _ => false,
                };
                // A log without the namespace's first entry is still shown, as far as it goes.
                let namespace =
                    self.namespaces.entry(namespace_id).or_insert_with(|| NamespaceHistory::new(name, Origin::Adopted, time_ms));
                let backup_count = namespace.backups.len();
                namespace.apply(event, self.entry_count, time_ms, operator, is_outside);
                if namespace.backups.len() > backup_count {
                    namespace.count_backups();
                }
                namespace.erasures.last_mut().zip(lost_disks).into_iter().for_each(|(receipt, disks)| receipt.lost.extend(disks));
            }
        }
    }

    fn record_recovery(&mut self, id: u64, time_ms: u64) {
        let predecessor = self.namespaces.get(&id).and_then(|namespace| self.namespaces.get(namespace.predecessors.last()?));
        let inherited_ms = predecessor.and_then(|predecessor| predecessor.uncompared_restore_ms);
        let Some(namespace) = self.namespaces.get_mut(&id) else { return };

        // A successor is added and recovered by one command.
        if namespace.added_ms == time_ms {
            namespace.uncompared_restore_ms = inherited_ms;
            namespace.has_unlisted_source = false;
            namespace.source_record = SourceRecord::Recorded;
        }
        namespace.recoveries_ms.push(time_ms);
    }

    fn apply_gap_change(&mut self, name: String, event: &AuditEvent, time_ms: u64) {
        match *event {
            AuditEvent::ErasureRevived { erasure, revision, is_history_only } => {
                let revivals = self.revivals.entry(name).or_default();
                let time_ms = revivals.get(&erasure).map_or(time_ms, |earlier| earlier.time_ms);
                let undone = UndoneErasure { revision, is_history_only };
                revivals.insert(erasure, Revival { time_ms, undone, closed_ms: None, is_statement: false });
            }
            AuditEvent::ErasuresUnknown { since_ms, revision } => {
                self.unknown_erasures.insert(name, UnknownErasures { since_ms, revision });
            }
            AuditEvent::ErasureRepeated { erasure, is_statement } => {
                if let Some(revival) = self.revivals.get_mut(&name).and_then(|revivals| revivals.get_mut(&erasure)) {
                    revival.closed_ms = Some(time_ms);
                    revival.is_statement = is_statement;
                }
            }
            AuditEvent::ErasureGapClosed { is_accepted } => {
                self.unknown_erasures.remove(&name);
                let revivals = self.revivals.get_mut(&name).into_iter().flat_map(BTreeMap::values_mut);
                for revival in revivals.filter(|revival| !is_accepted && revival.closed_ms.is_none()) {
                    revival.closed_ms = Some(time_ms);
                }
            }
            _ => {}
        }
    }

    /// The nodes whose disks left the cluster with a copy of one of a namespace's predecessors or ancestors.
    fn lost_former_disks(&self, id: u64) -> Vec<String> {
        let Some(namespace) = self.namespaces.get(&id) else { return Vec::new() };
        let predecessors = namespace.predecessors.iter().filter_map(|id| self.namespaces.get(id));
        let ancestors = self.ancestor_groups(&namespace.name).map(|(_, ancestor)| ancestor);
        let copies = predecessors.chain(ancestors).flat_map(|former| &former.stays);
        copies.filter(|copy| copy.state == CopyState::Lost).map(|copy| copy.node.clone()).collect()
    }
}

impl NamespaceHistory {
    /// Its present rule.
    pub fn rule(&self) -> &RegionRule {
        self.rules.last().map_or(&RegionRule::Anywhere, |(_, rule)| rule)
    }

    fn new(name: String, origin: Origin, added_ms: u64) -> Self {
        let (rules, (stays, backups, erasures, recoveries_ms)) = (vec![(added_ms, RegionRule::Anywhere)], Default::default());
        // A shard accepts only its own snapshots.
        let has_unknown_source = origin == Origin::Restored && keyspace_of_shard(&name).is_none();
        Self {
            name,
            origin,
            added_ms,
            removed_ms: None,
            rules,
            stays,
            backups,
            erasures,
            recoveries_ms,
            predecessors: Vec::new(),
            copied_from: None,
            began_as_copy: false,
            uncompared_restore_ms: (origin == Origin::Restored).then_some(added_ms),
            has_unlisted_source: origin == Origin::Restored,
            source_record: if has_unknown_source { SourceRecord::Unknown } else { SourceRecord::Recorded },
            queued_positions: BTreeMap::new(),
            scrub_positions: BTreeMap::new(),
        }
    }

    fn apply(&mut self, event: AuditEvent, number: u64, time_ms: u64, operator: String, is_outside: bool) {
        match event {
            AuditEvent::RegionSet { .. } | AuditEvent::NamespaceAdded { .. } | AuditEvent::CopiesOmitted => {}
            AuditEvent::OperatorSet { .. }
            | AuditEvent::OperatorRemoved { .. }
            | AuditEvent::DirectoryRecovered { .. }
            | AuditEvent::DataAccessed { .. } => {}
            AuditEvent::NamespaceReplaced { .. } | AuditEvent::NamespaceCopied { .. } | AuditEvent::FormerCopiesReleased => {}
            AuditEvent::BackupRemoved { .. }
            | AuditEvent::ErasureRevived { .. }
            | AuditEvent::ErasuresUnknown { .. }
            | AuditEvent::ErasureRepeated { .. }
            | AuditEvent::ErasureGapClosed { .. } => {}
            AuditEvent::BackupIdentified { backup, is_stale } => {
                if let Some(started) = self.backups.last_mut() {
                    started.id = backup;
                    started.is_stale = is_stale;
                }
            }
            AuditEvent::RestoreCompared => self.uncompared_restore_ms = None,
            AuditEvent::RestoredFromListedBackup => self.has_unlisted_source = false,
            AuditEvent::RuleSet { rule } => {
                // The first rule directly follows the namespace's first entry.
                if self.stays.is_empty() {
                    self.rules.clear();
                }
                self.rules.push((time_ms, rule));
            }
            AuditEvent::HolderAdded { node, region, cause } => {
                // A namespace that was restored offline comes from another log, whose namespaces have kept their names.
                if cause == HolderCause::Existing {
                    self.source_record = SourceRecord::Recorded;
                }

                let breaks_rule = is_outside && cause == HolderCause::Placed;
                self.stays.push(HoldingPeriod {
                    node,
                    region,
                    added_ms: time_ms,
                    state: CopyState::Member,
                    changed_ms: time_ms,
                    breaks_rule,
                });
            }
            AuditEvent::HolderLocated { node, region } => {
                let current_periods = self.stays.iter_mut().filter(|period| period.node == node && period.state <= CopyState::Deleted);
                current_periods.for_each(|period| period.region.clone_from(&region));
            }
            AuditEvent::HolderLeft { node } => self.advance(&node, CopyState::Member..=CopyState::Member, CopyState::Left, time_ms),
            AuditEvent::CopyDeleted { node } => self.advance(&node, CopyState::Member..=CopyState::Left, CopyState::Deleted, time_ms),
            AuditEvent::CopyScrubbed { node } => self.advance(&node, CopyState::Deleted..=CopyState::Deleted, CopyState::Scrubbed, time_ms),
            AuditEvent::CopyLost { node } => {
                self.advance(&node, CopyState::Member..=CopyState::Deleted, CopyState::Lost, time_ms);
                for erasure in &mut self.erasures {
                    if erasure.awaited.remove(&node) || erasure.purged_ms.is_none() {
                        erasure.lost.insert(node.clone());
                    }
                }
            }
            AuditEvent::NamespaceRecovered => self.recoveries_ms.push(time_ms),
            AuditEvent::NamespaceRemoved => self.removed_ms = Some(time_ms),
            AuditEvent::BackupStarted { region } => {
                let breaks_rule = is_outside && !region.is_empty();
                self.backups.push(Backup {
                    id: number,
                    time_ms,
                    region,
                    operator,
                    breaks_rule,
                    is_saved: false,
                    saved_entry: None,
                    is_stale: false,
                });
            }
            AuditEvent::BackupSaved { region } => {
                let mut recent = self.backups.iter_mut().rev().take(OVERLAPPING_BACKUPS_MAX);
                match recent.find(|backup| !backup.is_saved && backup.region == region && backup.operator == operator) {
                    Some(started) => {
                        started.is_saved = true;
                        started.saved_entry = Some(number);
                    }
                    None => self.backups.push(Backup {
                        id: number,
                        time_ms,
                        breaks_rule: is_outside && !region.is_empty(),
                        region,
                        operator,
                        is_saved: true,
                        saved_entry: Some(number),
                        is_stale: false,
                    }),
                }
            }
            AuditEvent::KeysErased { erasure: id, key_count, revision } => {
                let receipt = self.new_receipt(id, time_ms, operator);
                self.scrub_positions.entry(id).or_default().push(self.erasures.len());
                self.erasures.push(ErasureReceipt { key_count, revision, purged_ms: Some(time_ms), ..receipt });
            }
            AuditEvent::ErasureQueued { erasure: id, key_count, revision, deadline_ms, history_only, repeats, spared_count } => {
                let receipt = ErasureReceipt {
                    key_count,
                    revision,
                    deadline_ms: Some(deadline_ms),
                    is_history_only: history_only,
                    repeats: (repeats != 0).then_some(repeats),
                    spared_count,
                    ..self.new_receipt(id, time_ms, operator)
                };
                // A store reports its queue again after a forced recovery.
                if let Entry::Vacant(position) = self.queued_positions.entry(id) {
                    position.insert(self.erasures.len());
                    self.erasures.push(receipt);
                }
            }
            AuditEvent::ErasuresPurged { erasure, scrub } => self.record_purge(erasure, scrub, time_ms),
            AuditEvent::ScrubOrdered { erasure, node } => self.update_erasure(erasure, |erasure| {
                erasure.scrubbed.remove(&node);
                erasure.awaited.insert(node.clone());
            }),
            AuditEvent::ScrubConfirmed { erasure, node } => self.update_erasure(erasure, |erasure| {
                erasure.awaited.remove(&node);
                erasure.scrubbed.insert(node.clone(), time_ms);
            }),
            AuditEvent::ErasureUndone { erasure } => self.update_erasure(erasure, |erasure| erasure.is_undone = true),
            AuditEvent::ErasureCompleted { erasure } => {
                self.update_erasure(erasure, |erasure| erasure.completed_ms = Some(time_ms));
                self.scrub_positions.remove(&erasure);
            }
        }
    }

    fn advance(&mut self, node: &str, from: std::ops::RangeInclusive<CopyState>, to: CopyState, time_ms: u64) {
        for period in self.stays.iter_mut().filter(|period| period.node == node && from.contains(&period.state)) {
            (period.state, period.changed_ms) = (to, time_ms);
        }
    }

    fn new_receipt(&self, id: u64, time_ms: u64, operator: String) -> ErasureReceipt {
        let lost = self.stays.iter().filter(|period| period.state == CopyState::Lost).map(|period| period.node.clone()).collect();
        ErasureReceipt { id, time_ms, operator, lost, earlier_backup_count: self.backups.len(), ..Default::default() }
    }

    /// A purge covers all earlier erasures.
    fn record_purge(&mut self, last_id: u64, scrub_id: u64, time_ms: u64) {
        let Some(&last_position) = self.queued_positions.get(&last_id) else { return };

        self.queued_positions.retain(|_, &mut position| {
            if position <= last_position {
                self.erasures[position].purged_ms = Some(time_ms);
                self.scrub_positions.entry(scrub_id).or_default().push(position);
            }
            position > last_position
        });
    }

    /// Counts a new backup for the erasures whose keys are still in the history.
    fn count_backups(&mut self) {
        let backup_count = self.backups.len();
        for &position in self.queued_positions.values() {
            self.erasures[position].earlier_backup_count = backup_count;
        }
    }

    /// Updates the unfinished erasures that share a scrub.
    fn update_erasure(&mut self, scrub_id: u64, mut update: impl FnMut(&mut ErasureReceipt)) {
        for &position in self.scrub_positions.get(&scrub_id).into_iter().flatten() {
            update(&mut self.erasures[position]);
        }
    }
}

impl CopyState {
    /// The name in listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Left => "left",
            Self::Deleted => "deleted",
            Self::Scrubbed => "scrubbed",
            Self::Lost => "lost",
        }
    }
}
