//! A receipt from its erasure to its last backup, and through the restores that undo it.

use crate::admin::{create_keyspace, start_sole_member};
use concur::offline::RecoveryOptions;
use concur::{Member, PeerManagement, ServeOptions, System};
use concur_client::admin::{
    Admin, BackupDestination, BackupJob, BackupToRemove, CopyOptions, EraseWithinOptions, ErasedKeys, Goal, RepetitionOptions,
    RestoreOptions, RestoreReport, SavedBackup, StoreClient,
};
use concur_client::directory::{CopyKind, DirectoryRequest, History, KeyspaceChange, NewRoute, Placement, Survival, parse_backup_id};
use concur_client::kv::{DeleteRange, Revision};
use concur_client::{Level, Options, Store};
use concur_testkit::{TIMEOUT, TempDir, free_address};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

fn store_at(endpoint: &str, namespace: &str) -> Store {
    Store::open(Options { timeout: TIMEOUT, namespace: namespace.into(), ..Options::new([endpoint]) }).unwrap()
}

/// Starts a cluster with a directory and these keys, and also returns its endpoint.
async fn start_with_keys(keys: &[&'static str]) -> (concur::Cluster<concur_client::kv::Kv>, Admin, String) {
    let (cluster, admin) = start_sole_member().await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    admin.send(DirectoryRequest::bootstrap()).await.unwrap();
    for key in keys {
        store_at(&endpoint, "default").put(*key, "value").await.unwrap();
    }
    (cluster, admin, endpoint)
}

async fn keys_of(endpoint: &str, namespace: &str) -> Vec<String> {
    let answer = store_at(endpoint, namespace).get_prefix("", Level::Strong).await.unwrap().value;
    answer.kvs.iter().map(|entry| String::from_utf8_lossy(&entry.key).into()).collect()
}

async fn history(admin: &Admin) -> History {
    History::replay(admin.audit_entries().await.unwrap().0)
}

/// Saves a backup, and returns its id.
async fn save(admin: &Admin, directory: &Path) -> String {
    admin.save_backup(directory, &Default::default()).await.unwrap().id.unwrap()
}

/// Deletes the keys with a prefix that ends in `/`, and returns the request that would repeat that.
async fn erase(admin: &Admin, prefix: &str, options: &EraseWithinOptions) -> ErasedKeys {
    let (key, range_end) = (prefix.to_owned(), prefix.replace('/', "0"));
    let erasure = admin.erase_within(key.clone(), range_end.clone(), options).await.unwrap();
    ErasedKeys::new(erasure.id, key, range_end)
}

async fn restore(admin: &Admin, backup: &Path, options: RestoreOptions) -> RestoreReport {
    let report = admin.restore(&[SavedBackup::open(backup).unwrap()], &RestoreOptions { replace: true, ..options }).await.unwrap();
    assert!(report.failed.is_empty(), "{report:?}");
    report
}

async fn remaining(admin: &Admin, receipt: u64, kind: CopyKind) -> BTreeSet<String> {
    let copies = history(admin).await.trace_erasure(receipt).unwrap().remaining.into_iter();
    copies.filter(|copy| copy.kind == kind).map(|copy| copy.name).collect()
}

#[tokio::test]
async fn receipt_counts_the_backups_between_deletion_and_purge_until_they_are_removed() {
    let (cluster, admin, _) = start_with_keys(&["ada/name", "bob/name"]).await;
    let root = TempDir::new("receipts");
    let path = |number: u32| root.join(format!("concur-backup-{number}"));

    let before = save(&admin, &path(1)).await;
    let receipt = erase(&admin, "ada/", &EraseWithinOptions::new(HOUR)).await.receipt;
    let between = save(&admin, &path(2)).await;
    assert_eq!(remaining(&admin, receipt, CopyKind::History).await, ["default".into()].into());

    // An immediate erasure also purges the earlier one.
    admin.erase_within("bob/name", "", &EraseWithinOptions::new(Duration::ZERO)).await.unwrap().wait().await.unwrap();
    save(&admin, &path(3)).await;
    assert_eq!(remaining(&admin, receipt, CopyKind::Backup).await, [before.clone(), between.clone()].into());

    let removed = admin.remove_backup(BackupToRemove::open(path(1)).unwrap()).await.unwrap();
    assert_eq!(removed, [parse_backup_id(&before).unwrap()].into());
    assert_eq!(remaining(&admin, receipt, CopyKind::Backup).await, [between].into());

    // The job finishes a removal that was interrupted after its first step, and removes the expired backup.
    std::fs::rename(path(2).join("manifest.json"), path(2).join("removed.json")).unwrap();
    let mut job = BackupJob::default();
    job.age_max = Some(Duration::ZERO);
    admin.run_backup(BackupDestination::Directory(path(4)), &job).await.unwrap().check().unwrap();

    assert_eq!([1, 2, 3, 4].map(|number| path(number).exists()), [false, false, false, true]);
    let trace = history(&admin).await.trace_erasure(receipt).unwrap();
    assert!(trace.remaining.is_empty(), "{trace:?}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn restore_in_place_or_as_a_copy_reopens_receipts_until_they_are_repeated() {
    let (cluster, admin, endpoint) = start_with_keys(&["ada/name", "bob/name", "kept"]).await;
    let root = TempDir::new("receipts");
    save(&admin, &root.join("monday")).await;
    let ada = erase(&admin, "ada/", &EraseWithinOptions::new(HOUR)).await;
    let bob = erase(&admin, "bob/", &EraseWithinOptions::new(HOUR)).await;
    let absent = erase(&admin, "eve/", &EraseWithinOptions::new(HOUR)).await;
    let receipts = BTreeSet::from([ada.receipt, bob.receipt, absent.receipt]);

    for (name, new_name) in [("copy", Some("copy".into())), ("default", None)] {
        let options = RestoreOptions { namespace: Some("default".into()), new_name, ..RestoreOptions::default() };
        let report = restore(&admin, &root.join("monday"), options).await;
        assert!(report.warnings.concat().contains(&format!("{name} may again have the keys of 3 later erasures")), "{report:?}");
        assert_eq!(BTreeSet::from_iter(history(&admin).await.revivals[name].keys().copied()), receipts);
    }
    store_at(&endpoint, "default").put("bob/new", "value").await.unwrap();

    let requests = [ada.clone(), bob.clone(), absent.clone()];
    let mut options = RepetitionOptions::default();
    options.dry_run = true;
    let planned = admin.repeat_erasures(&requests, &options).await.unwrap();
    assert_eq!(keys_of(&endpoint, "copy").await, ["ada/name", "bob/name", "kept"]);

    let report = admin.repeat_erasures(&requests, &RepetitionOptions::default()).await.unwrap();
    assert_eq!(keys_of(&endpoint, "copy").await, ["kept"]);
    assert_eq!(keys_of(&endpoint, "default").await, ["bob/new", "kept"]);
    assert_eq!(report.repetitions[1].spared_keys, ["bob/new"]);
    assert_eq!(BTreeSet::from_iter(report.open_receipts.keys().copied()), [bob.receipt, absent.receipt].into());
    assert_eq!(report.open_receipts[&bob.receipt], ["default".into()].into());
    assert_eq!(BTreeSet::from_iter(planned.open_receipts.keys()), BTreeSet::from_iter(report.open_receipts.keys()));
    assert!(remaining(&admin, ada.receipt, CopyKind::RestoredCopy).await.is_empty());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn moved_keys_survive_the_restore_of_an_earlier_backup_and_the_repetition() {
    let (cluster, admin, endpoint) = start_with_keys(&["eu/ada"]).await;
    let root = TempDir::new("receipts");
    save(&admin, &root.join("monday")).await;

    let store = store_at(&endpoint, "default");
    store.put("us/ada", "value").await.unwrap();
    store.delete("eu/ada").await.unwrap();
    let mut purge = EraseWithinOptions::new(HOUR);
    purge.history_only = true;
    let request = erase(&admin, "eu/", &purge).await;

    let report = restore(&admin, &root.join("monday"), RestoreOptions::default()).await;
    assert!(report.undone_erasures["default"].receipts.contains_key(&request.receipt));
    let report = admin.repeat_erasures(&[request], &RepetitionOptions::default()).await.unwrap();
    assert_eq!(keys_of(&endpoint, "default").await, ["eu/ada"]);
    assert!(report.open_receipts.is_empty(), "{report:?}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn keyspace_closes_a_receipt_once_one_shard_has_found_a_key() {
    let (cluster, admin, endpoint) = start_with_keys(&[]).await;
    let shards = create_keyspace(&admin).await;
    let root = TempDir::new("receipts");
    // The other shard refuses the key.
    for shard in &shards {
        let _ = store_at(&endpoint, shard).put("ada/name", "value").await;
    }
    save(&admin, &root.join("monday")).await;

    let keyspace = admin.keyspace_admin("players").await.unwrap();
    let erasures = keyspace.erase_within(b"ada/", b"ada0", &EraseWithinOptions::new(HOUR)).await.unwrap();
    let receipt = erasures.succeeded[&shards[0]].id;
    let report = restore(&admin, &root.join("monday"), RestoreOptions { keyspace: Some("players".into()), ..Default::default() }).await;
    assert_eq!(Vec::from_iter(report.undone_erasures.into_keys()), shards);

    let report = admin.repeat_erasures(&[ErasedKeys::new(receipt, "ada/", "ada0")], &RepetitionOptions::default()).await.unwrap();
    assert_eq!(report.repetitions[0].key_count, 1);
    assert!(report.open_receipts.is_empty(), "{report:?}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn new_cluster_and_forced_recovery_keep_the_receipts_and_name_the_unknown_period() {
    let (root, endpoint) = (TempDir::new("receipts"), free_address());
    let members = vec![Member::new("n1", free_address(), "")];
    let system =
        System { quorum_size: 1, members, data_dir: root.to_path_buf(), peer_management: PeerManagement::Dynamic, ..System::default() };
    let builder = system.member("n1").options(ServeOptions { listen_client: vec![endpoint.clone()], ..ServeOptions::default() });
    let connect = || Admin::open(Options { timeout: TIMEOUT, ..Options::new([endpoint.clone()]) }).unwrap();

    let member = builder.clone().start().await.unwrap();
    for key in ["ada/name", "bob/name"] {
        store_at(&endpoint, "default").put(key, "value").await.unwrap();
    }
    connect().send(DirectoryRequest::bootstrap()).await.unwrap();
    save(&connect(), &root.join("monday")).await;
    let listed = erase(&connect(), "ada/", &EraseWithinOptions::new(HOUR)).await;
    save(&connect(), &root.join("tuesday")).await;
    let unlisted = erase(&connect(), "bob/", &EraseWithinOptions::new(HOUR)).await;
    member.stop().await.unwrap();

    // Everything is lost but Monday's backup and Tuesday's log.
    std::fs::remove_dir_all(root.join("n1")).unwrap();
    let backups = [SavedBackup::open(&root.join("monday")).unwrap()];
    let merged = concur::offline::MergedBackup::new(&backups).unwrap();
    let mut backup = merged.to_backup();
    backup.gaps = merged.gaps(Some(&root.join("tuesday/audit.jsonl"))).unwrap();
    system.restore_backup("n1", None, &backup, Default::default()).unwrap();

    let member = builder.clone().start().await.unwrap();
    connect().send(DirectoryRequest::bootstrap()).await.unwrap();
    assert!(history(&connect()).await.revivals["default"].contains_key(&listed.receipt));
    member.stop().await.unwrap();

    let warnings = builder.recover(&RecoveryOptions::default()).unwrap().warnings.concat();
    assert!(warnings.contains(&format!("{:x}", listed.receipt)) && warnings.contains("are unknown"), "{warnings}");

    let member = builder.start().await.unwrap();
    let (admin, requests) = (connect(), [listed, unlisted]);
    admin.send(DirectoryRequest::bootstrap()).await.unwrap();
    let mut options = RepetitionOptions::default();
    assert!(admin.repeat_erasures(&requests, &options).await.unwrap().open_receipts.is_empty());
    assert_eq!(keys_of(&endpoint, "default").await, ["bob/name"]);

    options.scope = Some("default".into());
    options.includes_unlisted = true;
    assert_eq!(admin.repeat_erasures(&requests, &options).await.unwrap().repetitions[1].key_count, 1);
    member.stop().await.unwrap();
}

#[tokio::test]
async fn receipt_lists_the_source_of_a_copied_keyspace() {
    let (cluster, admin, _) = start_with_keys(&[]).await;
    create_keyspace(&admin).await;
    let mut route = NewRoute::new("", 1);
    route.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
    admin.send(DirectoryRequest::change_keyspace("copy", KeyspaceChange::Create)).await.unwrap();
    let view = admin.send(DirectoryRequest::change_keyspace("copy", KeyspaceChange::AddRoute(route))).await.unwrap();
    admin.wait_for(Goal::KeyspaceReady("copy"), view, Some(TIMEOUT)).await.unwrap();
    admin.copy_keyspace("players", "copy", &CopyOptions { finish: true, ..CopyOptions::default() }).await.unwrap();

    let keyspace = admin.keyspace_admin("copy").await.unwrap();
    let erasures = keyspace.erase_within(b"ada/", b"ada0", &EraseWithinOptions::new(HOUR)).await.unwrap();
    let receipt = erasures.succeeded.values().next().unwrap().id;
    assert_eq!(remaining(&admin, receipt, CopyKind::KeyspaceCopy).await, ["players".into()].into());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn unlisted_receipt_is_repeated_in_a_restored_namespace_without_a_gap() {
    let (cluster, admin, endpoint) = start_with_keys(&["ada/name", "kept"]).await;
    let root = TempDir::new("receipts");
    let requests = [ErasedKeys::new(0xe1, "ada/", "ada0")];
    let mut options = RepetitionOptions::default();
    options.scope = Some("default".into());
    options.includes_unlisted = true;
    let refusal = admin.repeat_erasures(&requests, &options).await.unwrap_err();
    assert!(refusal.to_string().contains("neither restored nor recovered"), "{refusal}");

    save(&admin, &root.join("monday")).await;
    assert!(restore(&admin, &root.join("monday"), RestoreOptions::default()).await.undone_erasures.is_empty());
    assert_eq!(admin.repeat_erasures(&requests, &options).await.unwrap().repetitions[0].spared_keys, ["ada/name"]);

    options.is_unconditional = true;
    assert_eq!(admin.repeat_erasures(&requests, &options).await.unwrap().repetitions[0].key_count, 1);
    assert_eq!(keys_of(&endpoint, "default").await, ["kept"]);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn undelete_refuses_the_keys_of_an_unpurged_erasure() {
    let (cluster, admin, endpoint) = start_with_keys(&["ada/name", "bob/name", "cy/name", "eve/name"]).await;
    let store = store_at(&endpoint, "default");
    let deletion = DeleteRange { key: "a".into(), range_end: "d".into(), prev_kv: false };
    let deleted_at = StoreClient::from(store.clone()).delete_range(deletion).await.unwrap().0.revision;
    erase(&admin, "eve/", &EraseWithinOptions::new(HOUR)).await;
    erase(&admin, "bob/", &EraseWithinOptions::new(HOUR)).await;

    // The erasure itself has deleted Eve, and Bob is in the middle of the earlier deletion.
    for (key, range_end, revision) in [("eve/", "eve0", Revision(deleted_at.0 + 1)), ("a", "d", deleted_at)] {
        let refusal = store.undelete(key, range_end, revision).await.unwrap_err();
        assert!(refusal.to_string().contains("compacted or erased"), "{refusal}");
    }
    assert_eq!(store.undelete("cy/", "cy0", deleted_at).await.unwrap().restored, 1);
    assert_eq!(keys_of(&endpoint, "default").await, ["cy/name"]);
    cluster.stop().await.unwrap();
}
