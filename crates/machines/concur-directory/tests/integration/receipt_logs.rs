//! What written audit logs say about receipts, after restores and copies that a directory's model cannot make.

use crate::receipts::tenant_entries;
use concur_base::{GroupId, Wire};
use concur_directory::{AuditEntry, AuditEvent, CopyKind, History, HolderCause, Origin, SavedState, UNLISTED_BACKUPS_ID};
use std::collections::BTreeSet;

const RECEIPT: u64 = 0xe1;
/// The primary namespace has this id.
const APP: Group = Group { id: 0, name: "app" };
const DRILL: Group = Group { id: 0x2222_2222_2222_2222, name: "drill" };

#[derive(Clone, Copy)]
struct Group {
    id: u64,
    name: &'static str,
}

fn copied_from(source: Group) -> AuditEvent {
    AuditEvent::NamespaceCopied { source: source.id, is_statement: false }
}

/// A log in which each entry takes one millisecond.
#[derive(Default)]
struct Log(Vec<AuditEntry>);

impl Log {
    fn add(&mut self, group: Group, event: AuditEvent) {
        self.add_by("admin", group, event);
    }

    /// Only a directory makes entries, so this one is decoded from its fields.
    fn add_by(&mut self, operator: &str, group: Group, event: AuditEvent) {
        let author = (self.0.len() as u64 + 1, operator.to_owned());
        let fields = (author, (group.name.to_owned(), group.id), event);
        self.0.push(AuditEntry::from_bytes(&fields.to_bytes()).unwrap());
    }

    fn create(&mut self, group: Group) {
        self.add(group, AuditEvent::NamespaceAdded { origin: Origin::Created });
    }

    /// Restores a group in place from one of its backups, and returns its successor.
    fn replace(&mut self, group: Group) -> Group {
        let successor = self.replace_from_unlisted_backup(group);
        self.add(successor, AuditEvent::RestoredFromListedBackup);
        successor
    }

    fn replace_from_unlisted_backup(&mut self, group: Group) -> Group {
        let successor = Group { id: GroupId(group.id).successor(self.0.len() as u64).0, ..group };
        self.add(successor, AuditEvent::NamespaceAdded { origin: Origin::Restored });
        self.add(group, AuditEvent::NamespaceRemoved);
        self.add(successor, AuditEvent::NamespaceReplaced { predecessor: group.id });
        successor
    }

    fn queue(&mut self, group: Group, erasure: u64, revision: u64, repeats: u64) {
        let event =
            AuditEvent::ErasureQueued { erasure, key_count: 1, revision, deadline_ms: 1, history_only: false, repeats, spared_count: 0 };
        self.add(group, event);
    }

    /// Records a complete erasure.
    fn erase(&mut self, group: Group, erasure: u64, revision: u64, repeats: u64) {
        self.queue(group, erasure, revision, repeats);
        self.add(group, AuditEvent::ErasuresPurged { erasure, scrub: erasure });
        self.add(group, AuditEvent::ErasureCompleted { erasure });
    }

    fn revive(&mut self, group: Group, revision: u64) {
        self.add(group, AuditEvent::ErasureRevived { erasure: RECEIPT, revision, is_history_only: false });
    }

    fn repeat(&mut self, group: Group) {
        self.erase(group, RECEIPT + 1, 1_000_000, RECEIPT);
        self.add(group, AuditEvent::ErasureRepeated { erasure: RECEIPT, is_statement: false });
    }

    fn save(&mut self, group: Group, revision: u64) -> SavedState<'static> {
        self.add(group, AuditEvent::BackupStarted { region: String::new() });
        SavedState {
            name: group.name,
            id: Some(GroupId(group.id)),
            revision: Some(revision),
            time_ms: self.0.len() as u64,
            is_stale: false,
        }
    }

    fn history(&self) -> History {
        History::replay(self.0.clone())
    }

    fn remaining(&self, kind: CopyKind) -> Vec<String> {
        let copies = self.history().trace_erasure(RECEIPT).unwrap().remaining.into_iter();
        copies.filter(|copy| copy.kind == kind).map(|copy| copy.name).collect()
    }

    /// The revision up to which the receipt's repetition would delete after a restore; `None` if it is not listed.
    fn undone_revision(&self, state: &SavedState<'_>) -> Option<u64> {
        self.history().undone_by_restore(state).receipts.get(&RECEIPT).map(|erasure| erasure.revision)
    }
}

#[test]
fn repetition_does_not_reopen_a_receipt_for_a_backup_that_follows_the_erasure() {
    for is_drill in [false, true] {
        let mut log = Log::default();
        log.create(APP);
        let before = log.save(APP, 2);
        log.erase(APP, RECEIPT, 4, 0);
        let with_new_account = log.save(APP, 5);

        let restored = if is_drill {
            log.revive(DRILL, 2);
            log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
            log.add(DRILL, copied_from(APP));
            log.add(DRILL, AuditEvent::RestoreCompared);
            DRILL
        } else {
            log.revive(APP, 2);
            log.replace(APP)
        };
        let unrepeated = log.save(restored, 999_000);
        log.repeat(restored);

        assert_eq!(log.undone_revision(&with_new_account), None);
        assert_eq!(log.undone_revision(&before), Some(2));
        assert_eq!(log.undone_revision(&unrepeated), Some(2));
    }
}

#[test]
fn repetition_of_another_logs_receipt_spares_the_keys_in_doubt() {
    for revived_revision in [Some(2), None] {
        let mut log = Log::default();
        let with_new_account = Log::default().save(APP, 5);
        if let Some(revision) = revived_revision {
            log.revive(APP, revision);
        }
        log.add(APP, AuditEvent::NamespaceAdded { origin: Origin::Restored });
        log.repeat(APP);

        assert_eq!(log.undone_revision(&with_new_account), Some(revived_revision.unwrap_or(0)));
    }
}

#[test]
fn receipt_follows_a_keyspace_back_through_its_copies() {
    let oldest = Group { id: 0x3333_3333_3333_3333, name: "k0.0000000a.000" };
    let sibling = Group { id: 0x4444_4444_4444_4444, name: "k0.0000000a.001" };
    let source = Group { id: 0x5555_5555_5555_5555, name: "k1.0000000b.000" };
    let target = Group { id: 0x6666_6666_6666_6666, name: "k2.0000000c.000" };
    let later = Group { id: 0x7777_7777_7777_7777, name: "k3.0000000d.000" };
    let mut log = Log::default();
    for shard in [oldest, sibling, source, target, later] {
        log.create(shard);
    }

    let earlier_state = log.save(sibling, 7);
    log.add(source, copied_from(oldest));
    log.add(target, copied_from(source));
    log.add(oldest, AuditEvent::NamespaceRemoved);
    log.add(sibling, AuditEvent::NamespaceRemoved);
    log.erase(target, RECEIPT, 4, 0);
    log.add(later, copied_from(target));

    assert_eq!(log.remaining(CopyKind::KeyspaceCopy), ["k1"]);
    assert_eq!(log.remaining(CopyKind::Backup), [earlier_state.time_ms.to_string()]);
    assert_eq!(log.undone_revision(&earlier_state), Some(7));

    let later_state = log.save(source, 9);
    assert_eq!(log.undone_revision(&later_state), Some(0));
    log.add(source, AuditEvent::NamespaceRemoved);
    assert!(log.remaining(CopyKind::KeyspaceCopy).is_empty());
}

#[test]
fn receipt_lists_a_later_restore_that_has_not_looked_for_it() {
    let mut log = Log::default();
    log.create(APP);
    log.erase(APP, RECEIPT, 4, 0);

    let checked = log.replace(APP);
    log.add(checked, copied_from(checked));
    log.add(checked, AuditEvent::RestoreCompared);
    assert!(log.history().trace_erasure(RECEIPT).unwrap().remaining.is_empty());

    let unchecked = log.replace(checked);
    assert_eq!(log.remaining(CopyKind::UncheckedRestore), ["app"]);

    // The restore of its own backup lists the receipt, which can then be repeated.
    let state = log.save(unchecked, 999_000);
    assert_eq!(log.undone_revision(&state), Some(4));
    log.revive(unchecked, 4);
    let repaired = log.replace(unchecked);
    log.repeat(repaired);
    assert!(log.remaining(CopyKind::UncheckedRestore).is_empty());
    assert_eq!(log.remaining(CopyKind::Backup), [state.time_ms.to_string()]);
}

#[test]
fn restore_without_a_recorded_source_keeps_a_receipt_open_until_the_source_is_stated() {
    for is_restored_first in [true, false] {
        let mut log = Log::default();
        log.create(APP);
        log.save(APP, 2);
        if !is_restored_first {
            log.erase(APP, RECEIPT, 4, 0);
        }
        log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
        if is_restored_first {
            log.erase(APP, RECEIPT, 4, 0);
        }
        assert_eq!(log.remaining(CopyKind::UnknownSource), ["drill"]);

        // A restore of its own backup does not reveal where its keys came from.
        let successor = log.replace(DRILL);
        log.add(successor, copied_from(successor));
        log.add(successor, AuditEvent::RestoreCompared);
        assert_eq!(log.remaining(CopyKind::UnknownSource), ["drill"]);

        // Each statement overrides the one before.
        for (source, expected_copies) in [(successor, vec![]), (APP, vec!["drill"]), (successor, vec![])] {
            log.add(successor, AuditEvent::NamespaceCopied { source: source.id, is_statement: true });
            assert!(log.remaining(CopyKind::UnknownSource).is_empty());
            assert_eq!(log.remaining(CopyKind::RestoredCopy), expected_copies);
            assert_eq!(Vec::from_iter(log.history().trace_erasure(RECEIPT).unwrap().stated_sources), ["drill"]);
        }
    }
}

#[test]
fn receipt_lists_an_earlier_copy_of_the_primary_namespace() {
    let mut log = Log::default();
    log.create(APP);
    log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.add(DRILL, copied_from(APP));
    log.add(DRILL, AuditEvent::RestoreCompared);
    log.erase(APP, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::RestoredCopy), ["drill"]);
}

#[test]
fn erasure_in_a_restore_without_a_recorded_source_waits_for_the_backups_that_it_may_come_from() {
    let mut log = Log::default();
    log.create(APP);
    let backup = log.save(APP, 2).time_ms;
    log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.erase(DRILL, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::UnknownSource), ["drill"]);

    log.add(APP, AuditEvent::BackupRemoved { backup, is_statement: false });
    assert!(log.remaining(CopyKind::UnknownSource).is_empty());
}

#[test]
fn receipt_in_a_restored_cluster_waits_for_a_statement_about_the_earlier_backups() {
    let statement = AuditEvent::BackupRemoved { backup: UNLISTED_BACKUPS_ID, is_statement: true };
    let mut log = Log::default();
    log.add(APP, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.add(APP, AuditEvent::HolderAdded { node: "n1".into(), region: String::new(), cause: HolderCause::Existing });
    log.erase(APP, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::Backup), ["unlisted"]);

    log.add(APP, statement.clone());
    assert!(log.remaining(CopyKind::Backup).is_empty());

    // The statement does not cover a later restore of another cluster's backup.
    log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.add(DRILL, copied_from(DRILL));
    log.erase(DRILL, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::Backup), ["unlisted"]);

    log.add(APP, statement);
    assert!(log.remaining(CopyKind::Backup).is_empty());
}

#[test]
fn restore_of_a_listed_backup_needs_no_statement() {
    let mut log = Log::default();
    log.create(APP);
    let backup = log.save(APP, 2).time_ms;
    let successor = log.replace(APP);
    log.add(successor, copied_from(successor));
    log.erase(successor, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::Backup), [backup.to_string()]);
}

#[test]
fn earlier_backups_of_a_namespace_do_not_hide_the_unlisted_one_that_replaced_it() {
    // An interrupted client, or one of an earlier release, records nothing about its restore.
    for records_source in [true, false] {
        let mut log = Log::default();
        log.create(APP);
        let backup = log.save(APP, 2).time_ms;
        log.add(APP, AuditEvent::BackupRemoved { backup, is_statement: false });
        let foreign = log.replace_from_unlisted_backup(APP);
        if records_source {
            log.add(foreign, copied_from(foreign));
        }

        // A later rollback keeps the keys that came from outside.
        let rolled_back = log.replace(foreign);
        log.erase(rolled_back, RECEIPT, 4, 0);
        assert_eq!(log.remaining(CopyKind::Backup), ["unlisted"]);
    }
}

#[test]
fn unlisted_backup_that_undoes_an_erasure_stays_on_the_receipt_after_the_repetition() {
    for is_recorded_late in [false, true] {
        let mut log = Log::default();
        log.create(APP);
        log.erase(APP, RECEIPT, 4, 0);
        if !is_recorded_late {
            log.revive(APP, 2);
        }
        let restored = log.replace_from_unlisted_backup(APP);
        if is_recorded_late {
            log.revive(restored, 2);
        }

        log.add(restored, AuditEvent::RestoreCompared);
        log.repeat(restored);
        assert_eq!(log.remaining(CopyKind::Backup), ["unlisted"]);
    }
}

#[test]
fn unlisted_source_of_a_copy_stays_on_the_receipt_after_that_copy_is_removed() {
    let mut log = Log::default();
    log.create(APP);
    log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.add(DRILL, AuditEvent::NamespaceCopied { source: APP.id, is_statement: true });
    log.erase(APP, RECEIPT, 4, 0);
    log.add(DRILL, AuditEvent::NamespaceRemoved);
    assert_eq!(log.remaining(CopyKind::Backup), ["unlisted"]);
}

#[test]
fn receipt_follows_a_copy_of_a_copy_back_to_the_first_backup() {
    let last = Group { id: 0x3333_3333_3333_3333, name: "last" };
    let mut log = Log::default();
    log.create(APP);

    let mut backups = Vec::new();
    for (source, copy) in [(APP, DRILL), (DRILL, last)] {
        backups.push(log.save(source, 2).time_ms.to_string());
        log.add(copy, AuditEvent::NamespaceAdded { origin: Origin::Restored });
        log.add(copy, copied_from(source));
        log.add(copy, AuditEvent::RestoredFromListedBackup);
        log.add(source, AuditEvent::NamespaceRemoved);
    }
    log.erase(last, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::Backup), backups);
}

#[test]
fn removed_backup_is_no_longer_listed_as_a_source() {
    let mut log = Log::default();
    log.create(APP);
    let backup = log.save(APP, 2).time_ms;
    log.save(APP, 3);
    assert!(log.history().lists_backup(GroupId(APP.id), backup));

    log.add(APP, AuditEvent::BackupRemoved { backup, is_statement: false });
    assert!(!log.history().lists_backup(GroupId(APP.id), backup));
}

#[test]
fn receipt_lists_the_backups_of_every_source_that_replaced_a_namespace() {
    let staging = Group { id: 0x3333_3333_3333_3333, name: "staging" };
    let mut log = Log::default();
    for namespace in [APP, DRILL, staging] {
        log.create(namespace);
    }

    let mut drill = DRILL;
    let mut backups = BTreeSet::new();
    for source in [APP, APP, staging] {
        backups.insert(log.save(source, 2).time_ms.to_string());
        drill = log.replace(drill);
        log.add(drill, copied_from(source));
    }

    // A rollback copies nothing from a source, so it does not add this later backup.
    log.save(staging, 3);
    let rolled_back = log.replace(drill);
    log.erase(rolled_back, RECEIPT, 4, 0);
    assert_eq!(log.remaining(CopyKind::Backup), Vec::from_iter(backups));
}

#[test]
fn receipt_lists_a_copy_that_was_refreshed_while_the_keys_were_back() {
    let mut log = Log::default();
    log.create(APP);
    log.create(DRILL);
    log.erase(APP, RECEIPT, 4, 0);
    log.revive(APP, 2);
    let restored = log.replace(APP);

    let drill = log.replace(DRILL);
    log.add(drill, copied_from(restored));
    log.add(drill, AuditEvent::RestoreCompared);
    log.repeat(restored);
    assert_eq!(log.remaining(CopyKind::RestoredCopy), ["drill"]);
}

#[test]
fn receipt_ignores_the_restores_that_cannot_have_its_keys() {
    let adopted = Group { id: 0x3333_3333_3333_3333, name: "adopted" };
    let shard = Group { id: 0x4444_4444_4444_4444, name: "k0.0000000a.000" };
    let mut log = Log::default();
    log.create(APP);
    log.add(DRILL, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.save(APP, 2);

    log.add(shard, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.add(adopted, AuditEvent::NamespaceAdded { origin: Origin::Restored });
    log.add(adopted, AuditEvent::HolderAdded { node: "n1".into(), region: String::new(), cause: HolderCause::Existing });
    log.erase(APP, RECEIPT, 4, 0);
    assert!(log.remaining(CopyKind::UnknownSource).is_empty());
}

#[test]
fn copy_that_a_node_has_found_counts_for_earlier_erasures() {
    let source = Group { id: 0x5555_5555_5555_5555, name: "k1.0000000b.000" };
    let target = Group { id: 0x6666_6666_6666_6666, name: "k2.0000000c.000" };
    let mut log = Log::default();
    log.create(source);
    log.create(target);
    log.erase(target, RECEIPT, 4, 0);

    log.add_by("", target, copied_from(source));
    assert_eq!(log.remaining(CopyKind::KeyspaceCopy), ["k1"]);
}

/// A search through all receipts for each entry would take minutes.
#[test]
fn long_log_is_replayed_in_linear_time() {
    const COUNT: u64 = 50_000;
    let mut log = Log::default();
    log.create(APP);
    for id in 1..=COUNT {
        log.erase(APP, id, id, 0);
    }
    for id in COUNT + 1..=2 * COUNT {
        log.queue(APP, id, id, 0);
    }
    log.add(APP, AuditEvent::ErasuresPurged { erasure: 2 * COUNT - 1, scrub: 1 });

    let history = log.history();
    let receipts = &history.namespaces[&APP.id].erasures;
    assert_eq!(receipts.iter().filter(|receipt| receipt.completed_ms.is_some()).count() as u64, COUNT);
    assert_eq!(receipts.iter().filter(|receipt| receipt.purged_ms.is_none()).count(), 1);
}

#[test]
fn tenant_sees_only_the_revivals_of_its_own_restore() {
    for origin in [Origin::Restored, Origin::Created] {
        let mut log = Log::default();
        log.create(APP);
        log.save(APP, 2);
        log.erase(APP, RECEIPT, 4, 0);
        // The name has no group yet.
        log.revive(Group { id: 0, ..DRILL }, 2);
        log.add(DRILL, AuditEvent::NamespaceAdded { origin });
        log.repeat(DRILL);

        let entries_of = |group: Group| tenant_entries(log.0.clone(), GroupId(group.id), group.name);
        assert!(entries_of(APP).iter().all(|entry| entry.namespace == APP.name));
        assert!(entries_of(DRILL).iter().all(|entry| entry.namespace == DRILL.name));

        // The backup of `app` still has the keys.
        let is_complete = History::replay(entries_of(DRILL)).trace_erasure(RECEIPT).map(|trace| trace.is_complete());
        assert_eq!(is_complete, (origin == Origin::Restored).then_some(false));
    }
}
