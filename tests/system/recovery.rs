//! Disaster recovery: restoring a cluster from a snapshot, continuing with one node after permanent quorum loss, and handling a member
//! whose disk is lost, corrupt or stale.
//!
//! Members are real processes. Every write that was acknowledged before a loss, and applied by the surviving members, must remain
//! afterwards.

use crate::identity::start_with_member_list;
use crate::{SHORT_TIMEOUTS, cluster, concur, test_each_strategy};
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, CommandExt, free_address, text, wait_until};
use std::path::{Path, PathBuf};

const KEY_COUNT: usize = 200;
const JOIN_ARGS: [&str; 2] = ["--initial-cluster-state", "existing"];

fn configure_cluster(label: &str, strategy: &str, size: usize) -> Cluster {
    cluster(label, size).with_args(&SHORT_TIMEOUTS).with_args(&["--strategy", strategy])
}

/// Writes `count` keys under a prefix through a member.
async fn write_keys(cluster: &Cluster, i: usize, prefix: &str, count: usize) {
    let mut kv = kv_client(cluster.client_address(i));
    for n in 0..count {
        let put = PutRequest { key: format!("{prefix}/{n:06}").into(), value: format!("{n:0100}").into(), ..PutRequest::default() };
        cluster.retry(async || kv.put(put.clone()).await).await;
    }
}

/// Counts the keys under a prefix at a member, with a linearizable read if `is_linearizable`.
async fn count_keys(cluster: &Cluster, i: usize, prefix: &str, is_linearizable: bool) -> usize {
    let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
    let range = RangeRequest { key, range_end, serializable: !is_linearizable, count_only: true, ..RangeRequest::default() };
    cluster.range(i, range).await.count.try_into().unwrap()
}

async fn wait_for_keys(cluster: &Cluster, i: usize, prefix: &str, expected: usize) {
    wait_until!(cluster, count_keys(cluster, i, prefix, false).await == expected);
}

/// Runs a membership change and waits until the new member has joined.
#[track_caller]
fn change_members(cluster: &Cluster, arguments: &[&str], endpoints: &[usize]) {
    concur().args(arguments).args(["--endpoints", &cluster.endpoints(endpoints)]).json_output();
}

#[tokio::test]
async fn cluster_restores_from_a_snapshot_and_rejects_corrupt_files() {
    let mut cluster = configure_cluster("snapshot", "raft", 6);
    let (old_members, new_members) = ([0, 1, 2], [3, 4, 5]);
    cluster.set_initial_members(old_members);
    let mut cluster = cluster.start_all();
    write_keys(&cluster, 0, "k", KEY_COUNT).await;
    let file = cluster.dir().file("state.snapshot");
    // Save from a member that may lag; it must catch up first.
    let save_output = concur().args(["snapshot", "save", &file, "--endpoints", &cluster.endpoints(&[2])]).json_output();
    write_keys(&cluster, 1, "later", 5).await;
    let status = concur().args(["snapshot", "status", &file]).json_output();
    assert_eq!(save_output["hash"], status["hash"]);
    assert_eq!(save_output["revision"].as_u64(), Some(1 + KEY_COUNT as u64));
    assert_eq!(std::fs::metadata(&file).unwrap().len(), status["bytes"].as_u64().unwrap());

    assert_corrupt_snapshots_rejected(&cluster, &file);
    let restore = format!("snapshot restore {file}");
    cluster.restore_command(0, &restore).assert_fails_with(3, &["already exists and is not empty"]);

    cluster.set_initial_members(new_members);
    let mut epochs = Vec::new();
    for i in new_members {
        epochs.push(cluster.restore_command(i, &restore).json_output()["namespaces"][0]["epoch"].as_u64().unwrap());
        cluster.start(i);
    }
    assert!(epochs[0] > save_output["epoch"].as_u64().unwrap() && epochs.iter().all(|epoch| *epoch == epochs[0]), "{epochs:?}");
    write_keys(&cluster, 5, "after", 5).await;
    for i in new_members {
        wait_for_keys(&cluster, i, "after", 5).await;
        assert_eq!(count_keys(&cluster, i, "k", false).await, KEY_COUNT, "n{i}");
        assert_eq!(count_keys(&cluster, i, "later", false).await, 0, "n{i}");
    }
    let second_file = cluster.dir().file("again.snapshot");
    let restored_snapshot = concur().args(["snapshot", "save", &second_file, "--endpoints", &cluster.endpoints(&[3])]).json_output();
    assert_ne!(restored_snapshot["cluster"], save_output["cluster"]);
}

/// Starts three members, of which n0 is cut off and lacks the returned revision.
async fn start_with_stale_member() -> (Cluster, i64) {
    let mut cluster = configure_cluster("cut-off", "raft", 3).start_all();
    cluster.put(0, "key", "old").await;
    cluster.process(0).terminate();
    let unused_addresses = [(); 3].map(|()| free_address());
    start_with_member_list(&mut cluster, 0, &unused_addresses[0], unused_addresses.each_ref().map(String::as_str));
    let revision = cluster.put(1, "key", "new").await;
    cluster.get_serializable(0, "key").await;
    (cluster, revision)
}

#[tokio::test]
async fn backup_skips_a_member_that_is_cut_off() {
    let (cluster, revision) = start_with_stale_member().await;
    assert_eq!(cluster.cli_at(&[0, 1, 2]).command("backup save backup").json_output()["namespaces"][0]["revision"], revision);
}

#[tokio::test]
#[ignore = "waits for several timeouts; `cargo xtask full partition` runs it"]
async fn stale_state_is_saved_only_if_no_member_has_a_quorum() {
    let (mut cluster, revision) = start_with_stale_member().await;
    let snapshot_commands = ["snapshot save file", "snapshot save file --format etcd"];
    for arguments in snapshot_commands {
        assert_eq!(cluster.cli_at(&[0]).command(arguments).json_output()["revision"], revision, "{arguments}");
    }
    [1, 2].into_iter().for_each(|i| cluster.kill(i));
    cluster.cli_at(&[0]).command("backup save backup").assert_fails_with(4, &["no backup was made", "--allow-stale"]);
    for arguments in snapshot_commands.into_iter().chain(["backup save backup"]) {
        let output = cluster.cli_at(&[0]).command(&format!("{arguments} --allow-stale")).output().unwrap();
        assert!(output.status.success() && text(&output.stderr).contains("could not reach a quorum"), "{arguments}: {output:?}");
    }
    let report = concur().args(["backup", "verify", &cluster.dir().file("backup")]).json_output();
    assert!(report["backups"][0]["stale"] == true && report["namespaces"][0]["stale"] == true, "{report}");
}

/// Covers a flipped bit, a truncated file and trailing data.
fn assert_corrupt_snapshots_rejected(cluster: &Cluster, file: &str) {
    let original_bytes = std::fs::read(file).unwrap();
    let mut corrupted_bytes = original_bytes.clone();
    corrupted_bytes[original_bytes.len() / 2] ^= 1;
    let extended_bytes = [&original_bytes[..], b"x"].concat();
    for (name, bytes) in
        [("changed", &corrupted_bytes[..]), ("short", &original_bytes[..original_bytes.len() - 1]), ("long", &extended_bytes[..])]
    {
        let path = cluster.dir().join(name);
        std::fs::write(&path, bytes).unwrap();
        let (path, data_dir) = (path.display().to_string(), cluster.dir().file("refused"));
        concur().args(["snapshot", "status", &path]).assert_fails_with(3, &["the snapshot is damaged"]);
        concur()
            .args(["snapshot", "restore", &path, "--name", "n0", "--data-dir", &data_dir])
            .assert_fails_with(3, &["the snapshot is damaged"]);
        assert!(!Path::new(&data_dir).exists(), "{name}");
    }
}

test_each_strategy!(survivor_recovers_from_quorum_loss_and_grows_back_to_three, check_quorum_loss_recovery, sample = "raft");

async fn check_quorum_loss_recovery(strategy: &str) {
    let mut cluster = configure_cluster("alone", strategy, 3).start_all();
    write_keys(&cluster, 0, "k", KEY_COUNT).await;
    for i in [1, 2] {
        wait_for_keys(&cluster, i, "k", KEY_COUNT).await;
    }
    let data_dir = cluster.dir().file("n2");
    let recover = ["recover", "--force-new-cluster", "--data-dir", &data_dir, "--yes"];
    concur().args(recover).assert_fails_with(1, &["in use by another concur process"]);
    for i in 0..3 {
        cluster.kill(i);
    }
    for i in [0, 1] {
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
    }
    concur().args(&recover[..4]).assert_fails_with(64, &["nothing was changed"]);
    let recover_output = concur().args(recover).json_output();
    assert_eq!(recover_output["namespaces"][0]["revision"].as_u64(), Some(1 + KEY_COUNT as u64), "{recover_output}");

    cluster.set_initial_members([2]);
    cluster.start(2);
    write_keys(&cluster, 2, "alone", 5).await;
    assert_eq!(count_keys(&cluster, 2, "k", true).await, KEY_COUNT);
    cluster.set_initial_members(0..3);
    for i in [0, 1] {
        cluster.start_with(i, &JOIN_ARGS);
        let peer = cluster.peer_address(i).to_owned();
        change_members(&cluster, &["member", "add", &format!("n{i}"), &peer], &[2]);
    }
    cluster.kill(2);
    write_keys(&cluster, 0, "grown", 5).await;
    wait_for_keys(&cluster, 1, "grown", 5).await;
    for i in [0, 1] {
        assert_eq!((count_keys(&cluster, i, "k", true).await, count_keys(&cluster, i, "alone", true).await), (KEY_COUNT, 5), "n{i}");
    }
}

/// Loses n0 and n1 with their disks, and continues with n2 alone.
async fn recover_with_one_survivor(label: &str) -> Cluster {
    let mut cluster = configure_cluster(label, "raft", 3).start_all();
    write_keys(&cluster, 2, "k", 5).await;
    (0..3).for_each(|i| cluster.kill(i));
    for i in [0, 1] {
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
        cluster.clear_log(i);
    }
    concur().args(["recover", "--force-new-cluster", "--data-dir", &cluster.dir().file("n2"), "--yes"]).json_output();
    cluster.start(2);
    write_keys(&cluster, 2, "alone", 1).await;
    cluster
}

#[track_caller]
fn assert_exits_as_removed(cluster: &mut Cluster, i: usize) {
    cluster.process(i).wait_for_exit();
    assert!(cluster.log(i).contains("start it with `--initial-cluster-state existing`"), "{}", cluster.log_tails());
}

#[tokio::test]
async fn lost_member_does_not_bootstrap_the_old_cluster_again() {
    let mut cluster = recover_with_one_survivor("bootstrap-again").await;
    cluster.start(0);
    assert_exits_as_removed(&mut cluster, 0);
}

#[tokio::test]
async fn member_that_bootstraps_instead_of_joining_is_not_promoted() {
    let mut cluster = recover_with_one_survivor("not-joining").await;
    let (peer, endpoint) = (cluster.peer_address(0).to_owned(), cluster.endpoints(&[2]));
    concur().args(["member", "add", "n0", &peer, "--endpoints", &endpoint, "--wait-time", "1ms"]).output().unwrap();
    cluster.wait_for("the log line", || cluster.log(2).contains("n0 (joining)").then_some(()));
    // With a member's answer, it would not bootstrap.
    cluster.kill(2);
    cluster.start_with_new_log(0);
    cluster.process(0).wait_for_log("opened the data directory");
    cluster.start(2);
    assert_exits_as_removed(&mut cluster, 0);
    assert!(!cluster.log(2).contains("n2 (voter), n0 (voter)"), "{}", cluster.log_tails());
    write_keys(&cluster, 2, "still-alone", 1).await;

    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.start_with(0, &JOIN_ARGS);
    wait_until!(cluster, cluster.log(2).contains("n2 (voter), n0 (voter)"));
    wait_for_keys(&cluster, 0, "still-alone", 1).await;
}

test_each_strategy!(rejected_empty_disks_do_not_form_a_quorum, check_empty_disks, sample = "zab");

async fn check_empty_disks(strategy: &str) {
    let mut cluster = configure_cluster("empty-quorum", strategy, 3).start_all();
    write_keys(&cluster, 0, "k", 5).await;
    wait_until!(cluster, cluster.log(0).matches("connected to the peer").count() >= 2);
    for i in [1, 2] {
        cluster.lose_disk(i);
    }
    for i in [1, 2] {
        cluster.start(i);
        cluster.process(i).wait_for_log("a listed member has data");
        cluster.kill(i);
    }
    // They do bootstrap while the survivor is down.
    for i in [1, 2] {
        cluster.kill(0);
        cluster.start_with_new_log(i);
        cluster.process(i).wait_for_log("opened the data directory");
        cluster.start(0);
        wait_until!(cluster, cluster.log(i).contains("this node's disk was rejected"));
    }
    let put = concur().args(["put", "split", "brain", "--endpoints", &cluster.endpoints(&[1, 2]), "--timeout", "3s"]).output().unwrap();
    assert!(!put.status.success(), "{}", cluster.log_tails());
}

#[tokio::test]
async fn disk_of_an_earlier_cluster_does_not_stop_its_successor() {
    let mut cluster = configure_cluster("earlier-cluster", "raft", 3).start_all();
    let earlier_dir = cluster.dir().join("earlier");
    let is_connected = |cluster: &Cluster| (0..3).all(|i| cluster.log(i).matches("connected to the peer").count() >= 2);
    wait_until!(cluster, is_connected(&cluster));
    write_keys(&cluster, 0, "earlier", 1).await;
    (0..3).for_each(|i| cluster.kill(i));
    copy_dir(&cluster.data_dir(0), &earlier_dir);
    for i in 0..3 {
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
        cluster.start_with_new_log(i);
    }
    wait_until!(cluster, is_connected(&cluster));
    for i in [1, 2] {
        write_keys(&cluster, i, "k", 1).await;
    }
    (0..3).for_each(|i| cluster.kill(i));
    restore_dir(&earlier_dir, &cluster.data_dir(0));
    for i in 0..3 {
        cluster.start(i);
    }
    wait_until!(cluster, (0..3).all(|i| cluster.log(i).contains("it belongs to another history")));
    write_keys(&cluster, 1, "k", 5).await;
    assert_eq!(count_keys(&cluster, 1, "earlier", true).await, 0);
}

#[tokio::test]
async fn founder_with_an_empty_disk_is_rebuilt_without_the_join_flag() {
    let mut cluster = configure_cluster("blank-founder", "raft", 3).start_all();
    write_keys(&cluster, 2, "k", 5).await;
    cluster.lose_disk(2);
    cluster.start(2);
    cluster.process(2).wait_for_log("this node's disk was rejected");
    cluster.kill(2);
    cluster.start(2);
    change_members(&cluster, &["member", "replace", "n2"], &[0, 1]);
    cluster.kill(0);
    write_keys(&cluster, 2, "rebuilt", 1).await;
    assert_eq!(count_keys(&cluster, 2, "k", true).await, 5);
}

test_each_strategy!(member_is_rebuilt_after_disk_loss_or_log_corruption, check_member_rebuild, sample = "epaxos");

async fn check_member_rebuild(strategy: &str) {
    let mut cluster = configure_cluster("disk", strategy, 3).start_all();
    write_keys(&cluster, 0, "k", KEY_COUNT).await;

    cluster.lose_disk(1);
    cluster.start_with(1, &JOIN_ARGS);
    change_members(&cluster, &["member", "replace", "n1"], &[0, 2]);
    wait_for_keys(&cluster, 1, "k", KEY_COUNT).await;

    // The remaining two members form a quorum only if the rebuilt one votes.
    wait_for_keys(&cluster, 2, "k", KEY_COUNT).await;
    cluster.kill(2);
    write_keys(&cluster, 1, "rebuilt", 5).await;

    corrupt_log(&cluster.data_dir(2).join("log"));
    let log = fail_to_start(&mut cluster, 2);
    assert!(log.contains("damage"), "{log}");
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.start_with(2, &JOIN_ARGS);
    change_members(&cluster, &["member", "replace", cluster.peer_address(2)], &[0, 1]);
    wait_for_keys(&cluster, 2, "k", KEY_COUNT).await;
    cluster.kill(0);
    write_keys(&cluster, 2, "again", 5).await;
    wait_for_keys(&cluster, 1, "again", 5).await;
}

/// Flips a byte in the middle of a log's contents.
fn corrupt_log(log: &Path) {
    let mut segments: Vec<PathBuf> = std::fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.sort();
    let path = segments.iter().find(|path| std::fs::read(path).unwrap().iter().any(|&byte| byte != 0)).unwrap();
    let mut bytes = std::fs::read(path).unwrap();
    let last_used_offset = bytes.iter().rposition(|&byte| byte != 0).unwrap();
    let middle = (last_used_offset / 2..last_used_offset).find(|&at| bytes[at] != 0).unwrap();
    bytes[middle] ^= 0xff;
    std::fs::write(path, bytes).unwrap();
}

/// Copies a directory recursively.
fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn restore_dir(backup_dir: &Path, data_dir: &Path) {
    std::fs::remove_dir_all(data_dir).unwrap();
    copy_dir(backup_dir, data_dir);
}

/// A write needs only one peer, and the other learns of a disk only in a handshake.
fn wait_until_peers_know_n2(cluster: &Cluster) {
    let is_connected = |peer| cluster.log(2).contains(&format!("connected to the peer peer=\"n{peer}\""));
    cluster.wait_for("both peers", || (0..2).all(is_connected).then_some(()));
}

/// Waits until `concur status` reports an alarm with this text, and asserts that the member did not become ready.
#[track_caller]
fn assert_alarm(cluster: &Cluster, i: usize, alarm: &str) {
    cluster
        .cli()
        .retry_until("status -o json --timeout 5s", |output| output.status.code() == Some(5) && text(&output.stdout).contains(alarm));
    assert!(!cluster.log(i).contains("ready to serve"), "{}", cluster.log(i));
}

/// Starts a member, asserts that it exits with an error, and returns its log.
#[track_caller]
fn fail_to_start(cluster: &mut Cluster, i: usize) -> String {
    cluster.start_with_new_log(i);
    assert!(!cluster.process(i).wait_for_exit().success());
    cluster.log(i)
}

#[tokio::test]
async fn stale_disk_copy_does_not_participate() {
    let mut cluster = configure_cluster("copy", "raft", 3).start_all();
    write_keys(&cluster, 0, "k", 5).await;
    wait_for_keys(&cluster, 2, "k", 5).await;
    cluster.kill(2);
    let backup_dir = cluster.dir().join("copied");
    copy_dir(&cluster.data_dir(2), &backup_dir);
    cluster.start_with_new_log(2);
    wait_until_peers_know_n2(&cluster);
    write_keys(&cluster, 2, "k", 5).await;
    // n1 misses the writes that the others acknowledge, and n2 then loses them by reverting to its old disk.
    cluster.kill(1);
    write_keys(&cluster, 0, "w", 20).await;
    [0, 2].iter().for_each(|&i| cluster.kill(i));
    restore_dir(&backup_dir, &cluster.data_dir(2));
    cluster.clear_log(2);
    [1, 2].iter().for_each(|&i| cluster.start(i));
    cluster.process(2).wait_for_log("an old copy");
    cluster.start(0);
    assert_alarm(&cluster, 2, "an old copy");
    assert_eq!(count_keys(&cluster, 1, "w", true).await, 20);
}

#[tokio::test]
async fn stale_disk_copy_with_quorum_weight_rejects_clients() {
    let mut cluster = configure_cluster("heavy-copy", "raft", 3).start_all();
    write_keys(&cluster, 0, "k", 5).await;
    cluster.cli().retry_until("member weigh n2 3 --allow tolerance:default", |output| {
        output.status.success() || text(&output.stderr).contains("nothing would change")
    });
    write_keys(&cluster, 2, "k", 5).await;
    cluster.kill(2);
    let backup_dir = cluster.dir().join("copied");
    copy_dir(&cluster.data_dir(2), &backup_dir);
    cluster.start(2);
    write_keys(&cluster, 2, "forgotten", 5).await;
    for i in [0, 1] {
        wait_for_keys(&cluster, i, "forgotten", 5).await;
    }
    cluster.kill(2);
    restore_dir(&backup_dir, &cluster.data_dir(2));
    cluster.start_with_new_log(2);
    cluster.cli_at(&[2]).retry_until("status -o json --timeout 5s", |output| text(&output.stdout).contains("an old copy"));
    wait_for_keys(&cluster, 2, "k", 5).await;

    let mut kv = kv_client(cluster.client_address(2));
    let put = kv.put(PutRequest { key: "again".into(), ..PutRequest::default() }).await.map(drop);
    let get = kv.range(RangeRequest { key: "forgotten/000000".into(), ..RangeRequest::default() }).await.map(drop);
    for response in [put, get] {
        let rejection = response.unwrap_err();
        assert_eq!((rejection.code(), rejection.message()), (tonic::Code::Unavailable, "etcdserver: server stopped"));
    }
}

#[tokio::test]
async fn wrong_data_directory_of_a_voter_raises_an_alarm_and_is_logged_once() {
    let mut cluster = configure_cluster("mistyped", "raft", 3).start_all();
    wait_until_peers_know_n2(&cluster);
    write_keys(&cluster, 2, "k", 5).await;
    cluster.kill(2);
    let original_dir = cluster.dir().join("own");
    std::fs::rename(cluster.data_dir(2), &original_dir).unwrap();
    cluster.start_with_new_log(2);
    assert_alarm(&cluster, 2, "another disk");
    cluster.lose_disk(2);
    std::fs::rename(&original_dir, cluster.data_dir(2)).unwrap();
    cluster.start(2);
    write_keys(&cluster, 2, "back", 5).await;
    for i in [0, 1] {
        let log = cluster.log(i);
        assert_eq!(log.matches("rejected a peer").count(), 1, "{log}");
    }
}

#[tokio::test]
async fn missing_data_files_are_detected() {
    let mut cluster = configure_cluster("files", "raft", 1);
    cluster.start(0);
    for n in 0..40 {
        cluster.put(0, &format!("large/{n}"), &"v".repeat(60_000)).await;
    }
    cluster.kill(0);
    let (backup_dir, data_dir) = (cluster.dir().join("copied"), cluster.data_dir(0));
    copy_dir(&data_dir, &backup_dir);

    let segments = std::fs::read_dir(data_dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let newest_segment = segments.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with('0')).max().unwrap();
    std::fs::remove_file(newest_segment).unwrap();
    let log = fail_to_start(&mut cluster, 0);
    assert!(log.contains("the segment is missing"), "{log}");

    restore_dir(&backup_dir, &data_dir);
    std::fs::remove_file(data_dir.join("state.redb")).unwrap();
    let log = fail_to_start(&mut cluster, 0);
    assert!(log.contains("gone or empty"), "{log}");
    std::fs::write(data_dir.join("state.redb"), b"").unwrap();
    let log = fail_to_start(&mut cluster, 0);
    assert!(log.contains("gone or empty"), "{log}");

    restore_dir(&backup_dir, &data_dir);
    std::fs::write(data_dir.join("system"), b"token \n").unwrap();
    let log = fail_to_start(&mut cluster, 0);
    assert!(log.contains("damaged") && log.contains("remove the file"), "{log}");
    // Files that can be rebuilt from peers or from the configuration are recreated.
    ["system", "peers", "runs"].iter().for_each(|file| drop(std::fs::remove_file(data_dir.join(file))));
    cluster.start(0);
    assert_eq!(count_keys(&cluster, 0, "large", true).await, 40);
}
