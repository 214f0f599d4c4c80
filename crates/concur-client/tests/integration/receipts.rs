//! A receipt from its erasure to its last backup, and through the restores that undo it.

use crate::admin::{create_keyspace, start_sole_member};
use crate::member_clients::wait_until;
use crate::started::wait_for_member;
use concur::Kv;
use concur::offline::{RecoveryOptions, RecoveryReport};
use concur::{Builder, Footprint, Member, NodeList, OneMember, PeerManagement, RunningMember, ServeOptions, System};
use concur_backup::{BackupSeries, BackupUpload, DownloadOptions, LocalStorage, UnconfirmedRevival};
use concur_client::admin::{
    Admin, BackupDestination, BackupJob, BackupOptions, BackupToRemove, EraseWithinOptions, ErasedKeys, ErrorKind, Goal, NothingErased,
    RepetitionOptions, RestoreOptions, RestoreReport, SavedBackup, StoreClient,
};
use concur_client::directory::{DirectoryRequest, KeyspaceChange, NewRoute, Placement, Survival};
use concur_client::kv::{DeleteRange, Revision};
use concur_client::{Keyspace, Level, Options, Store};
use concur_directory::{CopyKind, History, UNLISTED_BACKUPS_ID, parse_backup_id};
use concur_kv::Account;
use concur_kv::cross_txn::{CrossCommand, FenceState, StoreId};
use concur_testkit::{TIMEOUT, TempDir, free_address};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

fn store_at(endpoint: &str, namespace: &str) -> Store {
    Store::open(Options { timeout: TIMEOUT, namespace: namespace.into(), ..Options::new([endpoint]) }).unwrap()
}

fn keyspace_at(endpoint: &str, name: &str) -> Keyspace {
    Keyspace::open(name, Options { timeout: TIMEOUT, ..Options::new([endpoint]) }).unwrap()
}

/// The only member of a cluster, which keeps its data and its addresses between starts.
struct DurableNode {
    root: TempDir,
    endpoint: String,
    system: System,
}

impl DurableNode {
    fn new() -> Self {
        let (root, endpoint) = (TempDir::new("receipts"), free_address());
        let members = vec![Member::new("n1", free_address(), endpoint.clone())];
        let system =
            System { quorum_size: 1, members, data_dir: root.to_path_buf(), peer_management: PeerManagement::Dynamic, ..System::default() };
        Self { root, endpoint, system }
    }

    fn builder(&self, options: ServeOptions) -> Builder<OneMember> {
        self.system.member("n1").options(options)
    }

    fn admin(&self) -> Admin {
        Admin::open(Options { timeout: TIMEOUT, ..Options::new([self.endpoint.clone()]) }).unwrap()
    }
}

async fn start_member(builder: Builder<OneMember>) -> RunningMember {
    let member = builder.start().await.unwrap();
    wait_for_member(&member, Options::in_process(member.endpoint())).await;
    member
}

async fn found_directory(admin: &Admin) {
    let view = admin.send(DirectoryRequest::bootstrap()).await.unwrap();
    admin.wait_for(Goal::Settled, view, Some(TIMEOUT)).await.unwrap();
}

/// Creates a keyspace with one route, and returns its shards.
async fn create_shards(admin: &Admin, keyspace: &str, count: u32) -> Vec<String> {
    let mut route = NewRoute::new("", count);
    route.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
    admin.send(DirectoryRequest::change_keyspace(keyspace, KeyspaceChange::Create)).await.unwrap();
    let view = admin.send(DirectoryRequest::change_keyspace(keyspace, KeyspaceChange::AddRoute(route))).await.unwrap();

    let view = admin.wait_for(Goal::KeyspaceReady(keyspace), view, Some(TIMEOUT)).await.unwrap();
    view.keyspace(keyspace).unwrap().routes[0].shards.clone()
}

/// Gives a shard the fence of a finished copy from `old` to `new`, as an earlier release did.
async fn store_finished_copy(endpoint: &str, shard: &str) {
    let state = Some(FenceState::Imported("old new".into()));
    let command = CrossCommand::AdvanceFence { expected: 0, token: 1, state, part: Default::default() };
    let store_id = StoreId { group: Default::default(), history: Default::default() };
    store_at(endpoint, shard).client().execute(command.encode(&Account::Nobody, store_id)).await.unwrap();
}

/// Erases one key within an hour, and returns the receipt. and returns the receipt.
async fn erase_in_keyspace(admin: &Admin, keyspace: &str, key: &str) -> u64 {
    let keyspace = admin.keyspace_admin(keyspace).await.unwrap();
    let erasures = keyspace.erase_within(key.as_bytes(), b"", &EraseWithinOptions::new(HOUR)).await;
    erasures.map_or_else(|error| empty_receipt(&error), |erasures| erasures.succeeded.values().next().unwrap().id)
}

/// The receipt of an erasure that has matched nothing.
fn empty_receipt(error: &concur_client::admin::Error) -> u64 {
    let cause = error.downcast_ref::<NothingErased>().unwrap_or_else(|| panic!("{error}"));
    *cause.receipts.first().unwrap()
}

/// Starts a cluster with a directory and these keys, and also returns its endpoint.
async fn start_with_keys(keys: &[&'static str]) -> (concur::Cluster, Admin, String) {
    let (cluster, admin) = start_sole_member().await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    found_directory(&admin).await;
    for key in keys {
        store_at(&endpoint, "default").put(*key, "value").await.unwrap();
    }
    (cluster, admin, endpoint)
}

async fn keys_of(endpoint: &str, namespace: &str) -> Vec<String> {
    let answer = store_at(endpoint, namespace).get_prefix("").await.unwrap();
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
    let erasure = admin.erase_within(key.clone(), range_end.clone(), options).await;
    ErasedKeys::new(erasure.map_or_else(|error| empty_receipt(&error), |erasure| erasure.id), key, range_end)
}

/// Restores with every consent.
async fn restore(admin: &Admin, backup: &Path, options: RestoreOptions) -> RestoreReport {
    let name = options.new_name.clone().or(options.keyspace.clone()).unwrap_or("default".into());
    let options = RestoreOptions { replace: true, revive_erased: [name].into(), ..options };
    let report = admin.restore(&[SavedBackup::open(backup).unwrap()], &options).await.unwrap();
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
async fn removing_a_fetched_copy_leaves_the_original_on_the_receipt() {
    let (cluster, admin, _) = start_with_keys(&["ada/name"]).await;
    let root = TempDir::new("receipts");
    let bucket = root.join("bucket");
    let copy = root.join("copy");
    let series = BackupSeries::new(bucket.to_str().unwrap(), Arc::new(LocalStorage::new(&bucket)));
    let upload = BackupUpload::new(&series, "monday", &[], &[]).unwrap();
    let name = upload.name().to_owned();
    admin.run_backup(BackupDestination::Upload(upload), &BackupJob::default()).await.unwrap().check().unwrap();
    let receipt = erase(&admin, "ada/", &EraseWithinOptions::new(HOUR)).await.receipt;

    series.find(&name).unwrap().download_to(&copy, &DownloadOptions::default()).unwrap();
    let archive = root.join("copy.tar");
    let mut packer = tar::Builder::new(std::fs::File::create(&archive).unwrap());
    packer.append_dir_all("copy", &copy).unwrap();
    packer.into_inner().unwrap();

    for path in [archive, copy] {
        let fetched = BackupToRemove::open(&path).unwrap();
        assert_eq!(fetched.original(), Some(series.location_of(&name).as_str()));
        admin.remove_backup(fetched).await.unwrap();
        assert!(!path.exists());
        assert_eq!(remaining(&admin, receipt, CopyKind::Backup).await.len(), 1);
    }

    admin.remove_backup(BackupToRemove::open_in_series(&series, &name).unwrap()).await.unwrap();
    assert!(remaining(&admin, receipt, CopyKind::Backup).await.is_empty());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn receipt_lists_the_backups_of_the_cluster_that_the_keys_were_restored_from() {
    let root = TempDir::new("receipts");
    let (old_cluster, old_admin, _) = start_with_keys(&["ada/name"]).await;
    save(&old_admin, &root.join("monday")).await;
    old_cluster.stop().await.unwrap();

    // The namespace's own backup is not the source of its keys.
    let (cluster, admin, _) = start_with_keys(&[]).await;
    save(&admin, &root.join("own")).await;
    admin.remove_backup(BackupToRemove::open(root.join("own")).unwrap()).await.unwrap();

    for _ in 0..2 {
        let options = RestoreOptions { namespace: Some("default".into()), ..RestoreOptions::default() };
        restore(&admin, &root.join("monday"), options).await;
        let receipt = erase(&admin, "ada/", &EraseWithinOptions::new(HOUR)).await.receipt;
        assert_eq!(remaining(&admin, receipt, CopyKind::Backup).await, ["unlisted".into()].into());

        admin.declare_backups_gone(&[UNLISTED_BACKUPS_ID].into()).await.unwrap();
        assert!(remaining(&admin, receipt, CopyKind::Backup).await.is_empty());
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn erasure_that_matches_nothing_fails_unless_it_is_a_repetition() {
    let (cluster, admin, endpoint) = start_with_keys(&["eu/ada/name", "deleted", "removed"]).await;
    let store = store_at(&endpoint, "default");
    let mut options = EraseWithinOptions::new(HOUR);

    for dry_run in [true, false] {
        options.dry_run = dry_run;
        let plain_options = concur_client::admin::EraseOptions { dry_run, ..Default::default() };
        let plain_refusal = admin.erase("eu/ada/", "", &plain_options).await.unwrap_err();
        for refusal in [plain_refusal, admin.erase_within("eu/ada/", "", &options).await.unwrap_err()] {
            assert!(refusal.to_string().contains("Erase it as a prefix"), "{refusal}");
        }
    }
    assert!(store.erase("eu/ada/").await.unwrap_err().to_string().contains("Erase it as a prefix"));
    assert!(history(&admin).await.receipt_ids().is_empty(), "a refusal has no receipt");

    let receipt = empty_receipt(&admin.erase_within("eu/ada", "", &options).await.unwrap_err());
    assert!(admin.receipt(receipt).await.unwrap().notes[0].contains("deleted no live key"));
    options.id = Some(receipt);
    assert_eq!(admin.erase_within("eu/ada", "", &options).await.unwrap().key_count, 0);

    // The history is a match.
    store.delete("deleted").await.unwrap();
    store.delete("removed").await.unwrap();
    assert_eq!(admin.erase_within("deleted", "", &EraseWithinOptions::new(HOUR)).await.unwrap().key_count, 0);
    assert_eq!(admin.erase("removed", "", &Default::default()).await.unwrap().key_count, 0);
    empty_receipt(&admin.erase("eu/bob/", "eu/bob0", &Default::default()).await.unwrap_err());
    assert_eq!(keys_of(&endpoint, "default").await, ["eu/ada/name"]);

    create_shards(&admin, "players", 2).await;
    keyspace_at(&endpoint, "players").put("ada/name", "value").await.unwrap();
    let keyspace = admin.keyspace_admin("players").await.unwrap();
    empty_receipt(&keyspace.erase_within(b"bob/", b"bob0", &EraseWithinOptions::new(HOUR)).await.unwrap_err());
    empty_receipt(&keyspace.erase(b"bob/", b"bob0", &Default::default()).await.unwrap_err());
    keyspace.erase(b"ada/", b"ada0", &Default::default()).await.unwrap().check().unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn restore_serves_erased_keys_only_with_a_consent_that_names_their_namespace() {
    let (cluster, admin, endpoint) = start_with_keys(&["ada/name"]).await;
    let root = TempDir::new("receipts");
    save(&admin, &root.join("monday")).await;
    let receipt = erase(&admin, "ada/", &EraseWithinOptions::new(HOUR)).await.receipt;
    let backups = [SavedBackup::open(&root.join("monday")).unwrap()];

    for (name, new_name) in [("default", None), ("copy", Some("copy".into()))] {
        let revive_erased = ["other".into()].into();
        let options = RestoreOptions { namespace: Some("default".into()), new_name, replace: true, revive_erased, ..Default::default() };
        let error = admin.restore(&backups, &options).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::MissingInput);

        let refusal = error.downcast_ref::<UnconfirmedRevival>().unwrap();
        assert_eq!(refusal.names, [name.into()].into());
        assert_eq!(refusal.receipts, [receipt].into());
        assert_eq!(admin.preview_restore(&backups, &options).await.unwrap().unconfirmed_revival.as_ref(), Some(refusal));
    }
    assert!(keys_of(&endpoint, "default").await.is_empty());
    assert!(history(&admin).await.revivals.is_empty());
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
    let node = DurableNode::new();
    let DurableNode { root, endpoint, system } = &node;
    let builder = node.builder(ServeOptions::default());
    let connect = || node.admin();

    let member = start_member(builder.clone()).await;
    for key in ["ada/name", "bob/name"] {
        store_at(endpoint, "default").put(key, "value").await.unwrap();
    }
    found_directory(&connect()).await;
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
    let refusal = system.restore_backup("n1", None, &backup, Default::default()).unwrap_err();
    assert!(refusal.to_string().contains(&format!("{:x}", listed.receipt)), "{refusal}");
    assert!(!root.join("n1").exists(), "a refusal writes nothing");
    backup.rule_overrides.revive_erased.insert("default".into());
    system.restore_backup("n1", None, &backup, Default::default()).unwrap();

    let member = start_member(builder.clone()).await;
    found_directory(&connect()).await;
    assert!(history(&connect()).await.revivals["default"].contains_key(&listed.receipt));
    member.stop().await.unwrap();

    let report = builder.recover(&RecoveryOptions::default()).unwrap();
    assert!(report.warnings.concat().contains(&format!("{:x}", listed.receipt)), "{report:?}");
    assert!(report.unknown_erasures.is_some());

    let member = start_member(builder).await;
    let (admin, requests) = (connect(), [listed, unlisted]);
    found_directory(&admin).await;
    let mut options = RepetitionOptions::default();
    assert!(admin.repeat_erasures(&requests, &options).await.unwrap().open_receipts.is_empty());
    assert_eq!(keys_of(endpoint, "default").await, ["bob/name"]);

    options.scope = Some("default".into());
    options.includes_unlisted = true;
    assert_eq!(admin.repeat_erasures(&requests, &options).await.unwrap().repetitions[1].key_count, 1);
    member.stop().await.unwrap();
}

#[tokio::test]
async fn first_erasure_after_the_last_backup_is_unknown_or_found_in_a_later_log() {
    for has_later_log in [false, true] {
        let node = DurableNode::new();
        let member = start_member(node.builder(ServeOptions::default())).await;
        store_at(&node.endpoint, "default").put("ada/name", "value").await.unwrap();
        found_directory(&node.admin()).await;
        save(&node.admin(), &node.root.join("monday")).await;
        let requests = [erase(&node.admin(), "ada/", &EraseWithinOptions::new(HOUR)).await];
        save(&node.admin(), &node.root.join("tuesday")).await;
        member.stop().await.unwrap();

        std::fs::remove_dir_all(node.root.join("n1")).unwrap();
        let mut list = NodeList {
            nodes: [("n1".to_owned(), node.system.members[0].peer.clone())].into(),
            backups: vec![node.root.join("monday")],
            audit_log: has_later_log.then(|| node.root.join("tuesday/audit.jsonl")),
            ..NodeList::default()
        };
        if has_later_log {
            let options = ServeOptions { node_list: Some(list.clone()), ..ServeOptions::default() };
            let refusal = node.builder(options).start().await.expect_err("the backup has erased keys");
            assert!(refusal.to_string().contains("--revive-erased default"), "{refusal}");
            list.revive_erased.insert("default".into());
        }
        let member = start_member(node.builder(ServeOptions { node_list: Some(list), ..ServeOptions::default() })).await;
        let admin = node.admin();
        found_directory(&admin).await;
        let expected_cause = if has_later_log { "restore_incomplete" } else { "erasures_unknown" };
        wait_until("the finding", async || admin.health().await.unwrap().findings.iter().any(|it| it.cause == expected_cause)).await;
        wait_until("the gap", async || history(&admin).await.unknown_erasures.contains_key("default")).await;

        store_at(&node.endpoint, "default").put("ada/later", "value").await.unwrap();
        let mut options = RepetitionOptions::default();
        options.scope = Some("default".into());
        options.includes_unlisted = !has_later_log;
        assert_eq!(admin.repeat_erasures(&requests, &options).await.unwrap().repetitions[0].key_count, 1);
        assert_eq!(keys_of(&node.endpoint, "default").await, ["ada/later"]);
        member.stop().await.unwrap();
    }
}

#[tokio::test]
async fn forced_recovery_lists_the_receipts_of_a_later_log_before_it_begins() {
    let node = DurableNode::new();
    let builder = node.builder(ServeOptions::default());
    let member = start_member(builder.clone()).await;
    store_at(&node.endpoint, "default").put("ada/name", "value").await.unwrap();
    found_directory(&node.admin()).await;
    member.stop().await.unwrap();

    // The copy stands for a survivor that has missed the erasure.
    let (data_dir, survivor) = (node.root.join("n1"), node.root.join("survivor"));
    assert!(std::process::Command::new("cp").arg("-R").args([&data_dir, &survivor]).status().unwrap().success());
    let member = start_member(builder.clone()).await;
    let receipt = erase(&node.admin(), "ada/", &EraseWithinOptions::new(HOUR)).await.receipt;
    save(&node.admin(), &node.root.join("later")).await;
    member.stop().await.unwrap();
    std::fs::remove_dir_all(&data_dir).unwrap();
    std::fs::rename(&survivor, &data_dir).unwrap();

    let mut options = RecoveryOptions::default();
    options.dry_run = true;
    let names_receipt = |report: &RecoveryReport| report.warnings.concat().contains(&format!("{receipt:x}"));
    let preview = builder.recover(&options).unwrap();
    assert!(!names_receipt(&preview) && preview.unknown_erasures.is_some(), "{preview:?}");

    options.audit_log = Some(node.root.join("later/audit.jsonl"));
    let preview = builder.recover(&options).unwrap();
    assert!(names_receipt(&preview) && preview.groups.is_empty(), "{preview:?}");

    options.dry_run = false;
    assert!(names_receipt(&builder.recover(&options).unwrap()));
}

#[tokio::test]
async fn node_records_a_copy_that_only_its_fence_shows() {
    let (cluster, admin, endpoint) = start_with_keys(&[]).await;
    create_shards(&admin, "old", 1).await;
    let target = create_shards(&admin, "new", 1).await.remove(0);
    let receipt = erase_in_keyspace(&admin, "new", "ada/name").await;

    store_finished_copy(&endpoint, &target).await;

    wait_until("the record", async || remaining(&admin, receipt, CopyKind::KeyspaceCopy).await == ["old".into()].into()).await;
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn complete_file_with_one_key_closes_its_receipt_in_every_shard_of_a_restored_source() {
    let (cluster, admin, endpoint) = start_with_keys(&[]).await;
    let root = TempDir::new("receipts");
    create_shards(&admin, "old", 2).await;
    let target = create_shards(&admin, "new", 1).await.remove(0);
    keyspace_at(&endpoint, "old").put("ada/name", "value").await.unwrap();
    save(&admin, &root.join("monday")).await;
    keyspace_at(&endpoint, "new").put("ada/name", "value").await.unwrap();
    store_finished_copy(&endpoint, &target).await;
    let receipt = erase_in_keyspace(&admin, "new", "ada/name").await;
    wait_until("the record", async || remaining(&admin, receipt, CopyKind::KeyspaceCopy).await.contains("old")).await;

    let view = admin.send(DirectoryRequest::change_keyspace("new", KeyspaceChange::Remove { force: false })).await.unwrap();
    admin.wait_for(Goal::KeyspaceRemoved("new"), view, Some(TIMEOUT)).await.unwrap();
    let options = RestoreOptions { keyspace: Some("old".into()), ..RestoreOptions::default() };
    assert_eq!(restore(&admin, &root.join("monday"), options).await.undone_erasures.len(), 2);

    // Only the operator knows that the erasure had no keys in the other shard.
    let requests = [ErasedKeys::new(receipt, "ada/name", "")];
    let mut options = RepetitionOptions::default();
    let report = admin.repeat_erasures(&requests, &options).await.unwrap();
    assert_eq!((report.repetitions[0].key_count, report.open_receipts.len()), (1, 1), "{report:?}");

    options.is_complete = true;
    assert!(admin.repeat_erasures(&requests, &options).await.unwrap().open_receipts.is_empty());
    assert!(admin.reopened_receipts(None).await.unwrap().is_empty());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn accepted_gap_leaves_receipts_open_and_a_complete_file_closes_only_its_own() {
    let (cluster, admin, endpoint) = start_with_keys(&["ada/name", "bob/name", "cy/name"]).await;
    let root = TempDir::new("receipts");
    save(&admin, &root.join("monday")).await;
    let mut requests = Vec::new();
    for prefix in ["ada/", "absent/", "cy/", "bob/"] {
        requests.push(erase(&admin, prefix, &EraseWithinOptions::new(HOUR)).await);
    }
    let [ada, _, cy, bob] = [0, 1, 2, 3].map(|index| requests[index].receipt);

    restore(&admin, &root.join("monday"), RestoreOptions::default()).await;
    store_at(&endpoint, "default").put("cy/name", "written again").await.unwrap();
    admin.send(DirectoryRequest::accept_restore_gaps(None)).await.unwrap();
    assert_eq!(remaining(&admin, ada, CopyKind::RestoredCopy).await, ["default".into()].into());

    // The file lacks Bob, and Cy's key is spared.
    let mut options = RepetitionOptions::default();
    options.is_complete = true;
    options.within = Duration::ZERO;
    for dry_run in [true, false] {
        options.dry_run = dry_run;
        let report = admin.repeat_erasures(&requests[..3], &options).await.unwrap();
        assert_eq!(BTreeSet::from_iter(report.open_receipts.into_keys()), [cy, bob].into());
    }
    assert!(remaining(&admin, ada, CopyKind::History).await.is_empty(), "the call has waited for the purge");

    assert!(admin.declare_keys_absent(&[ada, cy].into(), None).await.is_err());
    admin.declare_keys_absent(&[cy].into(), None).await.unwrap();
    assert_eq!(Vec::from_iter(admin.reopened_receipts(None).await.unwrap().into_keys()), [bob]);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn copy_from_another_clusters_backup_waits_for_a_statement_of_its_source() {
    let (foreign, foreign_admin, _) = start_with_keys(&["ada/name"]).await;
    let (cluster, admin, _) = start_with_keys(&["ada/name"]).await;
    let root = TempDir::new("receipts");
    save(&foreign_admin, &root.join("foreign")).await;
    let options = RestoreOptions { namespace: Some("default".into()), new_name: Some("imported".into()), ..RestoreOptions::default() };
    restore(&admin, &root.join("foreign"), options).await;

    let receipt = erase(&admin, "ada/", &EraseWithinOptions::new(HOUR)).await.receipt;
    assert_eq!(remaining(&admin, receipt, CopyKind::UnknownSource).await, ["imported".into()].into());
    for (source, copy_count) in [("default", 1), ("imported", 0)] {
        admin.declare_source("imported", source).await.unwrap();
        assert_eq!(remaining(&admin, receipt, CopyKind::RestoredCopy).await.len(), copy_count);
    }
    foreign.stop().await.unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn backup_does_not_start_again_after_a_failure_that_leaves_its_cut() {
    let (cluster, admin, endpoint) = start_with_keys(&[]).await;
    create_shards(&admin, "shop", 1).await;
    keyspace_at(&endpoint, "shop").put("large", vec![1; 100_000]).await.unwrap();

    let options = BackupOptions { spool_bytes_max: Some(50_000), ..BackupOptions::default() };
    admin.save_backup_archive(std::io::sink(), &options).await.unwrap_err();
    let history = history(&admin).await;
    assert!(history.namespaces.values().all(|namespace| namespace.backups.len() == 1), "{history:?}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn open_cut_postpones_a_purge() {
    let (cluster, admin, _) = start_with_keys(&[]).await;
    let shard = create_shards(&admin, "shop", 1).await.remove(0);
    let handle = cluster.members()[0].handle(&shard).unwrap();
    let purge_at_ms = async || {
        let read = |kv: &Kv| kv.erasure_queue().status().purge_at_ms.unwrap();
        handle.read_with(Level::Strong, Footprint::Everything, TIMEOUT, read).await.unwrap().0
    };

    erase_in_keyspace(&admin, "shop", "ada/name").await;
    let halfway_ms = purge_at_ms().await;
    admin.cut_backup(None, HOUR).await.unwrap();
    assert_eq!(Duration::from_millis(purge_at_ms().await - halfway_ms), HOUR / 4);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn backup_makes_a_new_cut_after_an_urgent_erasure() {
    fn has_snapshot(path: &Path) -> bool {
        let mut entries = path.read_dir().into_iter().flatten().flatten();
        path.extension().is_some_and(|extension| extension == "snapshot") || entries.any(|entry| has_snapshot(&entry.path()))
    }

    let (cluster, admin, endpoint) = start_with_keys(&[]).await;
    let mut options = EraseWithinOptions::new(Duration::ZERO);
    options.namespace = create_shards(&admin, "shop", 1).await.pop();
    keyspace_at(&endpoint, "shop").put("large", vec![1; 1_200_000]).await.unwrap();
    let root = TempDir::new("receipts");

    // The backup rests after its cut, because it saves the small `default` before the large shard.
    let backup_options = Default::default();
    let mut backup = Box::pin(admin.save_backup(root.join("monday"), &backup_options));
    std::future::poll_fn(|context| {
        assert!(backup.as_mut().poll(context).is_pending());
        if has_snapshot(&root) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    options.history_only = true;
    admin.erase_within("ada/name", "", &options).await.unwrap().wait().await.unwrap();

    let manifest = backup.await.unwrap();
    assert!(manifest.namespaces[1].cut.is_some());
    let history = history(&admin).await;
    let default = history.namespaces.values().find(|namespace| namespace.name == "default").unwrap();
    assert_eq!(default.backups.len(), 2, "the backup has started again");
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
async fn undelete_never_restores_the_keys_of_an_unpurged_erasure() {
    let (cluster, admin, endpoint) = start_with_keys(&["ada/name", "bob/name", "cy/name", "eve/name"]).await;
    let store = store_at(&endpoint, "default");
    let deletion = DeleteRange { key: "a".into(), range_end: "d".into(), prev_kv: false };
    let deleted_at = StoreClient::from(store.clone()).delete_range(deletion).await.unwrap().0.revision;
    erase(&admin, "eve/", &EraseWithinOptions::new(HOUR)).await;
    erase(&admin, "bob/", &EraseWithinOptions::new(HOUR)).await;

    // The erasure itself has deleted Eve, and Bob is in the middle of the earlier deletion.
    for (key, range_end, revision) in [("eve/", "eve0", Revision(deleted_at.0 + 1)), ("bob/", "bob0", deleted_at)] {
        let refusal = store.undelete(key, range_end, revision).await.unwrap_err();
        assert!(refusal.to_string().contains("compacted or erased"), "{refusal}");
    }
    assert_eq!(store.undelete("a", "d", deleted_at).await.unwrap().restored, 2);
    assert_eq!(keys_of(&endpoint, "default").await, ["ada/name", "cy/name"]);
    cluster.stop().await.unwrap();
}
