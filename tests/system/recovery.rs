//! What is left after a loss: a cluster from a snapshot, one node after its quorum was lost for good, a member whose disk was lost, is
//! damaged, or is not the one on which it voted.
//!
//! Members are real processes. What was acknowledged before each loss, and applied by the surviving members, is there afterwards.

use crate::{SHORT_TIMEOUTS, cluster, concur, test_each_strategy};
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, CommandExt, text, wait_until};
use std::path::{Path, PathBuf};

const KEYS: usize = 200;
const EXISTING: [&str; 2] = ["--initial-cluster-state", "existing"];

fn configure(label: &str, strategy: &str, size: usize) -> Cluster {
    cluster(label, size).with_args(&SHORT_TIMEOUTS).with_args(&["--strategy", strategy])
}

/// Writes `count` keys under a prefix through a member.
async fn write(cluster: &Cluster, i: usize, prefix: &str, count: usize) {
    let mut kv = kv_client(cluster.client(i));
    for n in 0..count {
        let put = PutRequest { key: format!("{prefix}/{n:06}").into(), value: format!("{n:0100}").into(), ..PutRequest::default() };
        cluster.retry(async || kv.put(put.clone()).await).await;
    }
}

/// Counts the keys under a prefix at a member, with a linearizable read if `strong`.
async fn count(cluster: &Cluster, i: usize, prefix: &str, strong: bool) -> usize {
    let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
    let range = RangeRequest { key, range_end, serializable: !strong, count_only: true, ..RangeRequest::default() };
    cluster.range(i, range).await.count.try_into().unwrap()
}

async fn wait_for_keys(cluster: &Cluster, i: usize, prefix: &str, expected: usize) {
    wait_until!(cluster, count(cluster, i, prefix, false).await == expected);
}

/// Runs a membership change and waits until the new member has joined.
#[track_caller]
fn change_members(cluster: &Cluster, arguments: &[&str], endpoints: &[usize]) {
    concur().args(arguments).args(["--endpoints", &cluster.endpoints(endpoints), "--timeout", "60s", "--wait-time", "100s"]).json();
}

#[tokio::test]
async fn a_cluster_goes_on_from_a_snapshot_and_no_other_file_is_taken() {
    let mut cluster = configure("snapshot", "raft", 6);
    let (old, new) = ([0, 1, 2], [3, 4, 5]);
    cluster.set_initial_members(old);
    let mut cluster = cluster.started();
    write(&cluster, 0, "k", KEYS).await;
    let file = cluster.dir().file("state.snapshot");
    // From one that may lag: it catches up first.
    let saved = concur().args(["snapshot", "save", &file, "--endpoints", &cluster.endpoints(&[2])]).json();
    write(&cluster, 1, "later", 5).await;
    let status = concur().args(["snapshot", "status", &file]).json();
    assert_eq!(saved["hash"], status["hash"]);
    assert_eq!(saved["revision"].as_u64(), Some(1 + KEYS as u64));
    assert_eq!(std::fs::metadata(&file).unwrap().len(), status["bytes"].as_u64().unwrap());

    damaged_files_are_refused(&cluster, &file);
    let (used, listed) = (cluster.dir().file("n0"), cluster.initial_cluster());
    let into_used = ["snapshot", "restore", &file, "--name", "n0", "--data-dir", &used, "--initial-cluster", &listed];
    concur().args(into_used).refused(3, &["is there already and is not empty"]);

    cluster.set_initial_members(new);
    let mut epochs = Vec::new();
    for i in new {
        let (name, data, listed) = (format!("n{i}"), cluster.dir().file(&format!("n{i}")), cluster.initial_cluster());
        let restore = ["snapshot", "restore", &file, "--name", &name, "--data-dir", &data, "--initial-cluster", &listed];
        epochs.push(concur().args(restore).json()["namespaces"][0]["epoch"].as_u64().unwrap());
        cluster.start(i);
    }
    assert!(epochs[0] > saved["epoch"].as_u64().unwrap() && epochs.iter().all(|epoch| *epoch == epochs[0]), "{epochs:?}");
    write(&cluster, 5, "after", 5).await;
    for i in new {
        wait_for_keys(&cluster, i, "after", 5).await;
        assert_eq!(count(&cluster, i, "k", false).await, KEYS, "n{i}");
        assert_eq!(count(&cluster, i, "later", false).await, 0, "n{i}");
    }
    let again = cluster.dir().file("again.snapshot");
    let of_new = concur().args(["snapshot", "save", &again, "--endpoints", &cluster.endpoints(&[3])]).json();
    assert_ne!(of_new["cluster"], saved["cluster"]);
}

/// A byte that is not as it was written, a file that ends early, and one with something behind its end.
fn damaged_files_are_refused(cluster: &Cluster, file: &str) {
    let whole = std::fs::read(file).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() / 2] ^= 1;
    let longer = [&whole[..], b"x"].concat();
    for (what, bytes) in [("changed", &changed[..]), ("short", &whole[..whole.len() - 1]), ("long", &longer[..])] {
        let path = cluster.dir().join(what);
        std::fs::write(&path, bytes).unwrap();
        let (path, data) = (path.display().to_string(), cluster.dir().file("refused"));
        concur().args(["snapshot", "status", &path]).refused(3, &["the snapshot is damaged"]);
        concur().args(["snapshot", "restore", &path, "--name", "n0", "--data-dir", &data]).refused(3, &["the snapshot is damaged"]);
        assert!(!Path::new(&data).exists(), "{what}");
    }
}

test_each_strategy!(one_node_goes_on_after_its_quorum_was_lost_and_grows_back_to_three, recover);

async fn recover(strategy: &str) {
    let mut cluster = configure("alone", strategy, 3).started();
    write(&cluster, 0, "k", KEYS).await;
    for i in [1, 2] {
        wait_for_keys(&cluster, i, "k", KEYS).await;
    }
    let data = cluster.dir().file("n2");
    let recover = ["recover", "--force-new-cluster", "--data-dir", &data, "--yes"];
    concur().args(recover).refused(1, &["in use by another concur process"]);
    for i in 0..3 {
        cluster.kill(i);
    }
    for i in [0, 1] {
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
    }
    concur().args(&recover[..4]).refused(64, &["nothing was changed"]);
    let forced = concur().args(recover).json();
    assert_eq!(forced["namespaces"][0]["revision"].as_u64(), Some(1 + KEYS as u64), "{forced}");

    cluster.set_initial_members([2]);
    cluster.start(2);
    write(&cluster, 2, "alone", 5).await;
    assert_eq!(count(&cluster, 2, "k", true).await, KEYS);
    cluster.set_initial_members(0..3);
    for i in [0, 1] {
        cluster.start_with(i, &EXISTING);
        let peer = cluster.peer(i).to_owned();
        change_members(&cluster, &["member", "add", &format!("n{i}"), &peer], &[2]);
    }
    cluster.kill(2);
    write(&cluster, 0, "grown", 5).await;
    wait_for_keys(&cluster, 1, "grown", 5).await;
    for i in [0, 1] {
        assert_eq!((count(&cluster, i, "k", true).await, count(&cluster, i, "alone", true).await), (KEYS, 5), "n{i}");
    }
}

test_each_strategy!(a_member_is_rebuilt_whose_disk_was_lost_or_whose_log_is_damaged, rebuild);

async fn rebuild(strategy: &str) {
    let mut cluster = configure("disk", strategy, 3).started();
    write(&cluster, 0, "k", KEYS).await;

    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.start_with(1, &EXISTING);
    change_members(&cluster, &["member", "replace", "n1"], &[0, 2]);
    wait_for_keys(&cluster, 1, "k", KEYS).await;

    // The others are a quorum only if the one that was rebuilt votes.
    wait_for_keys(&cluster, 2, "k", KEYS).await;
    cluster.kill(2);
    write(&cluster, 1, "rebuilt", 5).await;

    damage(&cluster.data_dir(2).join("log"));
    let log = fail_to_start(&mut cluster, 2);
    assert!(log.contains("damage"), "{log}");
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.start_with(2, &EXISTING);
    change_members(&cluster, &["member", "replace", "n2"], &[0, 1]);
    wait_for_keys(&cluster, 2, "k", KEYS).await;
    cluster.kill(0);
    write(&cluster, 2, "again", 5).await;
    wait_for_keys(&cluster, 1, "again", 5).await;
}

/// Changes a byte in the middle of what a log holds.
fn damage(log: &Path) {
    let mut segments: Vec<PathBuf> = std::fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.sort();
    let path = segments.iter().find(|path| std::fs::read(path).unwrap().iter().any(|&byte| byte != 0)).unwrap();
    let mut bytes = std::fs::read(path).unwrap();
    let used = bytes.iter().rposition(|&byte| byte != 0).unwrap();
    let middle = (used / 2..used).find(|&at| bytes[at] != 0).unwrap();
    bytes[middle] ^= 0xff;
    std::fs::write(path, bytes).unwrap();
}

/// Copies a directory with all that is in it.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn put_back(copied: &Path, data: &Path) {
    std::fs::remove_dir_all(data).unwrap();
    copy(copied, data);
}

/// Waits until `concur status` reports an alarm with this text, and asserts that the member did not become ready.
#[track_caller]
fn assert_alarm(cluster: &Cluster, i: usize, alarm: &str) {
    cluster.wait_for(alarm, || {
        let output = concur().args(["status", "--endpoints", &cluster.clients().join(","), "-o", "json"]).output().unwrap();
        (output.status.code() == Some(5) && text(&output.stdout).contains(alarm)).then_some(())
    });
    assert!(!cluster.log(i).contains("ready to serve"), "{}", cluster.log(i));
}

/// Starts a member, asserts that it exits with an error, and returns its log.
#[track_caller]
fn fail_to_start(cluster: &mut Cluster, i: usize) -> String {
    cluster.clear_log(i);
    cluster.start(i);
    assert!(!cluster.process(i).wait_for_exit().success());
    cluster.log(i)
}

#[tokio::test]
async fn old_copy_of_a_disk_takes_no_part() {
    let mut cluster = configure("copy", "raft", 3).started();
    write(&cluster, 0, "k", 5).await;
    wait_for_keys(&cluster, 2, "k", 5).await;
    cluster.kill(2);
    let copied = cluster.dir().join("copied");
    copy(&cluster.data_dir(2), &copied);
    cluster.start(2);
    write(&cluster, 2, "k", 5).await;
    // The second member misses what the others acknowledge, and the third forgets it.
    cluster.kill(1);
    write(&cluster, 0, "w", 20).await;
    [0, 2].iter().for_each(|&i| cluster.kill(i));
    put_back(&copied, &cluster.data_dir(2));
    cluster.clear_log(2);
    [1, 2].iter().for_each(|&i| cluster.start(i));
    cluster.process(2).wait_for_log("an old copy");
    cluster.start(0);
    assert_alarm(&cluster, 2, "an old copy");
    assert_eq!(count(&cluster, 1, "w", true).await, 20);
}

#[tokio::test]
async fn old_copy_that_is_a_quorum_by_itself_refuses_clients() {
    let mut cluster = configure("heavy-copy", "raft", 3).started();
    write(&cluster, 0, "k", 5).await;
    cluster.wait_for("the third member outweighs the others", || {
        let output = concur().args(["member", "weigh", "n2", "3", "--endpoints", &cluster.clients().join(",")]).output().unwrap();
        (output.status.success() || String::from_utf8_lossy(&output.stderr).contains("nothing would change")).then_some(())
    });
    write(&cluster, 2, "k", 5).await;
    cluster.kill(2);
    let copied = cluster.dir().join("copied");
    copy(&cluster.data_dir(2), &copied);
    cluster.start(2);
    write(&cluster, 2, "forgotten", 5).await;
    for i in [0, 1] {
        wait_for_keys(&cluster, i, "forgotten", 5).await;
    }
    cluster.kill(2);
    put_back(&copied, &cluster.data_dir(2));
    cluster.clear_log(2);
    cluster.start(2);
    cluster.wait_for("the copy knows what it is", || {
        let status = concur().args(["status", "--endpoints", &cluster.endpoints(&[2]), "-o", "json"]).output().unwrap();
        String::from_utf8_lossy(&status.stdout).contains("an old copy").then_some(())
    });
    wait_for_keys(&cluster, 2, "k", 5).await;

    let mut kv = kv_client(cluster.client(2));
    let put = kv.put(PutRequest { key: "again".into(), ..PutRequest::default() }).await.map(drop);
    let get = kv.range(RangeRequest { key: "forgotten/000000".into(), ..RangeRequest::default() }).await.map(drop);
    for answer in [put, get] {
        let refusal = answer.unwrap_err();
        assert_eq!((refusal.code(), refusal.message()), (tonic::Code::Unavailable, "etcdserver: server stopped"));
    }
}

#[tokio::test]
async fn mistyped_data_directory_of_a_voter_is_an_alarm_and_told_once() {
    let mut cluster = configure("mistyped", "raft", 3).started();
    write(&cluster, 2, "k", 5).await;
    cluster.kill(2);
    let own = cluster.dir().join("own");
    std::fs::rename(cluster.data_dir(2), &own).unwrap();
    cluster.clear_log(2);
    cluster.start(2);
    assert_alarm(&cluster, 2, "another disk");
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    std::fs::rename(&own, cluster.data_dir(2)).unwrap();
    cluster.start(2);
    write(&cluster, 2, "back", 5).await;
    for i in [0, 1] {
        let said = cluster.log(i);
        assert_eq!(said.matches("a peer is refused").count(), 1, "{said}");
    }
}

#[tokio::test]
async fn lost_files_of_a_data_directory_are_noticed() {
    let mut cluster = configure("files", "raft", 1);
    cluster.start(0);
    for n in 0..40 {
        cluster.put(0, &format!("large/{n}"), &"v".repeat(60_000)).await;
    }
    cluster.kill(0);
    let (copied, data) = (cluster.dir().join("copied"), cluster.data_dir(0));
    copy(&data, &copied);

    let segments = std::fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let newest = segments.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with('0')).max().unwrap();
    std::fs::remove_file(newest).unwrap();
    let said = fail_to_start(&mut cluster, 0);
    assert!(said.contains("the segment is missing"), "{said}");

    put_back(&copied, &data);
    std::fs::remove_file(data.join("state.redb")).unwrap();
    let said = fail_to_start(&mut cluster, 0);
    assert!(said.contains("gone or empty"), "{said}");
    std::fs::write(data.join("state.redb"), b"").unwrap();
    let said = fail_to_start(&mut cluster, 0);
    assert!(said.contains("gone or empty"), "{said}");

    put_back(&copied, &data);
    std::fs::write(data.join("system"), b"token \n").unwrap();
    let said = fail_to_start(&mut cluster, 0);
    assert!(said.contains("damaged") && said.contains("remove the file"), "{said}");
    // What other members, or the configuration, know as well is made up for.
    ["system", "peers", "runs"].iter().for_each(|file| drop(std::fs::remove_file(data.join(file))));
    cluster.start(0);
    assert_eq!(count(&cluster, 0, "large", true).await, 40);
}
