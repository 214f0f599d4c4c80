//! Receipts: the backups that they count, and the recoveries that reopen them.

use crate::model::{ExecuteChecked, Model, names};
use crate::succession::complete;
use concur_base::{GroupId, StateMachine};
use concur_directory::{
    AdminReply, AuditEntry, AuditEvent, BACKUP_ID_MIN, BackupRecord, Command, CopyKind, CopyPosition, Directory, DirectoryError,
    DirectoryRequest, History, Origin, RequestInternals, SavedState,
};

const RECEIPT: u64 = 0xe1;
const BACKUP: u64 = BACKUP_ID_MIN + 1;

/// Two nodes, which both have `app`.
fn start() -> (Model, GroupId) {
    let mut model = Model::with_nodes(&["a"; 2]);
    let id = model.create("app", |new| new.members = names(&["n0", "n1"])).unwrap();
    (model, id)
}

fn history(model: &Model) -> History {
    History::replay(model.directory.audit.entries_from(0))
}

/// The part of a log that the `root` of a namespace reads.
pub(crate) fn tenant_entries(log: impl IntoIterator<Item = AuditEntry>, id: GroupId, name: &str) -> Vec<AuditEntry> {
    let (model, _) = start();
    let mut namespace = model.namespace("app").clone();
    namespace.name = name.into();

    let mut directory = Directory::default();
    directory.namespaces.insert(id, namespace);
    directory.audit = log.into_iter().collect();
    let mut reply = AdminReply::new(directory, Default::default(), Default::default());
    reply.restrict_to(id, Some(0));
    reply.audit.entries
}

/// Erases one key at revision 5.
fn erase(model: &mut Model) {
    model.send(DirectoryRequest::scrub_erased_keys(RECEIPT, "app", model.namespace("app").configuration.epoch.0, 1, 5)).unwrap();
}

fn begin_backup(model: &mut Model, id: GroupId, backup: u64, is_stale: bool) {
    model.directory.execute_checked(Command::RecordIdentifiedBackup { id, region: String::new(), backup, is_stale }).unwrap();
}

fn declare_gone(model: &mut Model, id: u64) -> Result<(), DirectoryError> {
    model.send(DirectoryRequest::record_about_backups(BackupRecord::Removal { ids: [id].into(), is_statement: true }))
}

fn remaining(model: &Model, kind: CopyKind) -> Vec<String> {
    let copies = history(model).trace_erasure(RECEIPT).unwrap().remaining.into_iter();
    copies.filter(|copy| copy.kind == kind).map(|copy| copy.name).collect()
}

fn recover(model: &mut Model, survivor: &str) {
    model.send(DirectoryRequest::recover_namespace("app", Some(survivor.into())).ignore_quorum()).unwrap();
}

fn findings(model: &Model) -> Vec<concur_directory::finding::Finding> {
    concur_directory::health::restore_findings(&AdminReply::new(model.directory.clone(), Default::default(), Default::default()))
}

#[test]
fn receipt_counts_earlier_and_stale_backups_until_they_are_gone() {
    let (mut model, id) = start();
    model.directory.execute_checked(Command::RecordBackupStart { id, region: String::new() }).unwrap();
    let snapshot_number = model.directory.audit.len() as u64;
    begin_backup(&mut model, id, BACKUP, false);
    erase(&mut model);
    begin_backup(&mut model, id, BACKUP + 1, true);
    begin_backup(&mut model, id, BACKUP + 2, false);

    assert_eq!(remaining(&model, CopyKind::Node), ["n0", "n1"]);
    let mut expected = [snapshot_number.to_string(), "8000000000000001".into(), "8000000000000002".into()];
    expected.sort();
    assert_eq!(remaining(&model, CopyKind::Backup), expected);

    for unknown in [snapshot_number - 1, BACKUP + 3] {
        assert!(matches!(declare_gone(&mut model, unknown), Err(DirectoryError::NotFound(_))), "{unknown}");
    }
    for gone in [snapshot_number, BACKUP, BACKUP + 1] {
        declare_gone(&mut model, gone).unwrap();
    }
    assert!(remaining(&model, CopyKind::Backup).is_empty());

    let length = model.directory.audit.len();
    declare_gone(&mut model, BACKUP).unwrap();
    assert_eq!(model.directory.audit.len(), length, "a repeated statement is not recorded");
}

#[test]
fn recovery_reopens_a_receipt_unless_its_survivor_has_scrubbed() {
    for (survivor, is_reopened) in [("n0", false), ("n1", true)] {
        let (mut model, _) = start();
        erase(&mut model);
        let version = model.directory.version;
        model.directory.execute_checked(Command::ConfirmScrub { node: "n0".into(), version, erasures: vec![RECEIPT] }).unwrap();

        recover(&mut model, survivor);
        let warnings = model.view().succession("app").unwrap().warnings.concat();
        assert_eq!(warnings.contains("1 later erasure: e1"), is_reopened, "{warnings}");
        assert_eq!(findings(&model).len(), usize::from(is_reopened));
        for remedy in findings(&model).into_iter().map(|finding| finding.remedy.unwrap()) {
            assert_eq!(remedy.command.join(" "), "concur restore app --accept-gaps");
            assert!(remedy.description.contains("`concur restore app --accept-gaps`"), "{remedy:?}");
        }
    }
}

#[test]
fn reopened_receipt_survives_a_restart_and_a_backup_and_an_accepted_gap() {
    let (mut model, _) = start();
    erase(&mut model);
    recover(&mut model, "n1");
    complete(&mut model, [CopyPosition::default(), CopyPosition::default()]);
    assert_eq!(remaining(&model, CopyKind::RestoredCopy), ["app"]);

    let mut restarted = Directory::default();
    restarted.load(&mut model.directory.image()).unwrap();
    assert_eq!(restarted.undone_erasures("app").unwrap().receipts[&RECEIPT].revision, 5);

    // This snapshot's revision is above the erasure's, but it has the keys again.
    let id = model.directory.namespace("app").map(|(id, _)| id);
    let later_state = SavedState { name: "app", id, revision: Some(1000), time_ms: 1, is_stale: false };
    assert!(history(&model).undone_by_restore(&later_state).receipts.contains_key(&RECEIPT));

    model.send(DirectoryRequest::accept_restore_gaps(Some("app".into()))).unwrap();
    assert!(findings(&model).is_empty());
    assert!(history(&model).undone_by_restore(&later_state).receipts.contains_key(&RECEIPT));
    assert_eq!(remaining(&model, CopyKind::RestoredCopy), ["app"]);

    model.send(DirectoryRequest::declare_keys_absent("app", vec![RECEIPT])).unwrap();
    assert!(history(&model).undone_by_restore(&later_state).is_empty());
    assert_eq!(Vec::from_iter(history(&model).trace_erasure(RECEIPT).unwrap().stated_absent_in), ["app"]);
    assert_eq!(model.directory.undone_erasures("app"), None);
}

#[test]
fn recovery_is_not_listed_as_an_unchecked_restore() {
    let (mut model, _) = start();
    erase(&mut model);
    let version = model.directory.version;
    model.directory.execute_checked(Command::ConfirmScrub { node: "n0".into(), version, erasures: vec![RECEIPT] }).unwrap();
    recover(&mut model, "n0");
    complete(&mut model, [CopyPosition::default(), CopyPosition::default()]);

    // The model has no clock, so only the recovery's own entries get a later time.
    let mut entries = Vec::from_iter(model.directory.audit.entries_from(0));
    let restored = AuditEvent::NamespaceAdded { origin: Origin::Restored };
    for entry in entries.iter_mut().skip_while(|entry| entry.event != restored) {
        entry.time_ms += 1;
    }
    let trace = History::replay(entries).trace_erasure(RECEIPT).unwrap();
    assert!(trace.remaining.iter().all(|copy| copy.kind != CopyKind::UncheckedRestore), "{trace:?}");
}

#[test]
fn removing_a_namespace_closes_its_receipts() {
    let (mut model, _) = start();
    erase(&mut model);
    recover(&mut model, "n1");
    complete(&mut model, [CopyPosition::default(), CopyPosition::default()]);

    model.send(DirectoryRequest::remove_namespace("app", true)).unwrap();
    assert!(findings(&model).is_empty());
    assert!(history(&model).revivals["app"][&RECEIPT].closed_ms.is_some());
}

#[test]
fn cluster_below_level_7_records_no_new_event() {
    let (mut model, _) = start();
    model.feature_level = Some(6);
    erase(&mut model);
    recover(&mut model, "n1");

    assert!(matches!(declare_gone(&mut model, 1), Err(DirectoryError::NotReady(_))));
    assert!(model.directory.audit.entries_from(0).all(|entry| entry.event.feature_level() <= 6));
}

#[test]
fn new_events_reach_only_the_clients_that_know_them() {
    let (mut model, id) = start();
    begin_backup(&mut model, id, BACKUP, false);
    declare_gone(&mut model, BACKUP).unwrap();
    erase(&mut model);
    recover(&mut model, "n1");
    model.send(DirectoryRequest::accept_restore_gaps(None)).unwrap();

    let log = &model.directory.audit;
    assert_eq!(log.page_for_level(6, 0).entries.len(), log.len() - 4);
    assert_eq!(log.page_for_level(7, 0), log.page(0));
}

#[test]
fn tenants_receipt_stays_open_while_another_namespace_may_have_its_keys() {
    let (mut model, id) = start();
    let other = model.create("other", |new| new.members = names(&["n0"])).unwrap();
    erase(&mut model);
    let is_omitted = |model: &Model| {
        let mut reply = AdminReply::new(model.directory.clone(), Default::default(), Default::default());
        reply.restrict_to(id, Some(0));
        assert!(reply.audit.entries.iter().all(|entry| entry.namespace != "other"));
        History::replay(reply.audit.entries).trace_erasure(RECEIPT).unwrap().remaining.iter().any(|copy| copy.kind == CopyKind::Omitted)
    };
    assert!(!is_omitted(&model));

    model.send(DirectoryRequest::record_about_backups(BackupRecord::Copy { id: other, source: id })).unwrap();
    assert!(is_omitted(&model));
}

#[test]
fn tenant_keeps_its_receipts_across_recoveries_but_inherits_none_from_a_removed_namespace() {
    let (mut model, first_id) = start();
    let tenants_trace = |model: &Model| {
        let (id, _) = model.directory.namespace("app").unwrap();
        History::replay(tenant_entries(model.directory.audit.entries_from(0), id, "app")).trace_erasure(RECEIPT)
    };

    erase(&mut model);
    for number in 1..=2 {
        // A node gives the successor a related id.
        let request = DirectoryRequest::recover_namespace("app", Some("n1".into())).ignore_quorum();
        let command = model.prepare(request.into_parts(first_id.successor(number).0).0).unwrap().unwrap();
        model.directory.execute_checked(command).unwrap();
        complete(&mut model, [CopyPosition::default(), CopyPosition::default()]);
        assert_eq!(remaining(&model, CopyKind::RestoredCopy), ["app"]);
        assert_eq!(tenants_trace(&model), history(&model).trace_erasure(RECEIPT));
    }

    model.send(DirectoryRequest::remove_namespace("app", true)).unwrap();
    model.create("app", |new| new.members = names(&["n0", "n1"])).unwrap();
    assert_eq!(tenants_trace(&model), None);
}
