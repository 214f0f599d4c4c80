//! Nodes that spread five namespaces of different strategies over threads.

use crate::{cluster, concur};
use concur_client::kv::RangeQuery;
use concur_client::{Level, Options, Store, Watch};
use concur_proto::etcdserverpb::{DefragmentRequest, maintenance_client::MaintenanceClient};
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, CommandExt, Signal, TIMEOUT, wait_until};
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;

/// All but the first are named for their strategy. Of four threads, the node's own runs the first and the last.
const NAMESPACES: [&str; 5] = ["default", "raft", "epaxos", "multipaxos", "mencius"];
const THREADS: &str = "CONCUR_GROUP_THREADS";

fn start(name: &str, members: usize) -> Cluster {
    configure(name, members).started()
}

fn configure(name: &str, members: usize) -> Cluster {
    let mut sections = "[timeouts]\nheartbeat = \"60 ms\"\nelection = \"500 ms\"\n\
                        [limits]\nvalue_cache_bytes = 4096\nretained_bytes_max = 4096\ncheckpoint_bytes = \"128 KiB\"\n"
        .to_owned();
    for name in &NAMESPACES[1..] {
        sections += &format!("[[namespace]]\nname = \"{name}\"\ndecision_making = \"{name}\"\n");
    }
    cluster(name, members).with_config(&sections).with_env(THREADS, "4")
}

/// One member, in which a write beyond the limit of a file's size fails and does not end the process.
async fn start_to_limit(name: &str) -> Cluster {
    let mut cluster = configure(name, 1);
    cluster.spawn(0, &mut cluster.command(0).after_shell("trap '' XFSZ"));
    cluster.put(0, "ready", "").await;
    cluster
}

/// A client of one member that tries until it succeeds.
fn store(cluster: &Cluster, member: usize, namespace: &str) -> Store {
    store_within(cluster, member, namespace, TIMEOUT)
}

fn store_within(cluster: &Cluster, member: usize, namespace: &str, timeout: Duration) -> Store {
    let (options, backoff_max) = (Options::new([cluster.client(member)]), Duration::from_millis(100));
    Store::open(Options { namespace: namespace.into(), timeout, backoff_max, retries_max: 10_000, ..options }).unwrap()
}

/// A client of the first member for requests that may fail.
fn hasty(cluster: &Cluster, namespace: &str) -> Store {
    store_within(cluster, 0, namespace, Duration::from_millis(300))
}

async fn exit(cluster: &mut Cluster, member: usize) -> ExitStatus {
    wait_until!(cluster, cluster.process(member).exit_status().is_some());
    assert!(!cluster.log(member).contains("panicked"), "{}", cluster.log_tails());
    cluster.process(member).wait_for_exit()
}

/// Makes a member's state durable.
async fn defragment(cluster: &Cluster, member: usize) {
    wait_until!(cluster, MaintenanceClient::new(channel(cluster.client(member))).defragment(DefragmentRequest {}).await.is_ok());
}

fn further_threads(cluster: &mut Cluster, member: usize) -> usize {
    cluster.process(member).thread_files("comm").iter().filter(|name| name.starts_with("groups-")).count()
}

/// A writer for each of some namespaces and members, which numbers its keys.
struct Writers {
    tasks: JoinSet<()>,
    acknowledged: Vec<(&'static str, usize, Arc<AtomicUsize>)>,
}

impl Writers {
    fn start(cluster: &Cluster, namespaces: &[&'static str], members: usize) -> Self {
        let mut writers = Self { tasks: JoinSet::new(), acknowledged: Vec::new() };
        for (namespace, member) in namespaces.iter().flat_map(|&namespace| (0..members).map(move |member| (namespace, member))) {
            let (store, count) = (store(cluster, member, namespace), Arc::<AtomicUsize>::default());
            writers.acknowledged.push((namespace, member, count.clone()));
            writers.tasks.spawn(async move {
                loop {
                    let (key, value) = Self::entry(namespace, member, count.load(Relaxed));
                    count.fetch_add(store.put(key, value).await.is_ok().into(), Relaxed);
                }
            });
        }
        writers
    }

    fn entry(namespace: &str, member: usize, n: usize) -> (String, String) {
        (format!("k/{member}/{n}"), format!("{namespace} {member} {n:0500}"))
    }

    /// Waits until each has written some more.
    async fn progress(&self, cluster: &Cluster) {
        let goals: Vec<_> = self.acknowledged.iter().map(|(.., count)| (count, count.load(Relaxed) + 20)).collect();
        wait_until!(cluster, goals.iter().all(|(count, goal)| count.load(Relaxed) >= *goal));
    }

    async fn assert_held_by(&self, cluster: &Cluster, holder: usize) {
        for (namespace, member, count) in &self.acknowledged {
            let (count, key, range_end) = (count.load(Relaxed), format!("k/{member}/").into(), format!("k/{member}0").into());
            let found = store(cluster, holder, namespace).range(Level::Strong, RangeQuery { key, range_end, ..Default::default() }).await;
            let found: BTreeMap<_, _> = found.unwrap().value.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
            for (key, value) in (0..count).map(|n| Self::entry(namespace, *member, n)) {
                assert!(found.get(key.as_bytes()).is_some_and(|found| *found == value), "n{holder} lost {key} of {namespace}");
            }
        }
    }
}

#[tokio::test]
async fn kills_and_restarts_with_other_counts_of_threads_lose_nothing_acknowledged() {
    let mut cluster = start("kill", 3);
    let mut writers = Writers::start(&cluster, &NAMESPACES, 3);
    writers.progress(&cluster).await;
    for counts in [[1, 2, 64], [4, 4, 3]] {
        (0..3).for_each(|member| cluster.kill(member));
        for (member, count) in counts.into_iter().enumerate() {
            cluster.set_env(member, THREADS, count.to_string());
            cluster.start(member);
        }
        writers.progress(&cluster).await;
        assert_eq!([0, 1, 2].map(|member| further_threads(&mut cluster, member) + 1), counts.map(|count| NAMESPACES.len().min(count)));
    }
    let _open = store(&cluster, 0, "raft").watch(Watch { key: "idle".into(), ..Watch::default() }).await.unwrap();
    cluster.process(0).signal(Signal::TERM);
    assert!(exit(&mut cluster, 0).await.success(), "{}", cluster.log_tails());
    cluster.start(0);
    writers.progress(&cluster).await;
    writers.tasks.shutdown().await;
    for member in 0..3 {
        writers.assert_held_by(&cluster, member).await;
    }
}

#[tokio::test]
async fn log_is_truncated_past_quiet_threads_and_a_lagging_member_installs_snapshots() {
    let mut cluster = start("snapshot", 3);
    let mut quiet = Writers::start(&cluster, &["default", "epaxos", "mencius"], 3);
    quiet.progress(&cluster).await;
    quiet.tasks.shutdown().await;
    cluster.kill(2);
    let log = cluster.data_dir(0).join("log");
    let files = std::fs::read_dir(log).unwrap().map(|file| file.unwrap().path());
    let oldest = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).min().unwrap();
    let mut busy = Writers::start(&cluster, &["raft", "multipaxos"], 2);
    busy.progress(&cluster).await;
    defragment(&cluster, 0).await;
    defragment(&cluster, 1).await;
    wait_until!(cluster, !oldest.exists());
    cluster.kill(0);
    cluster.start(0);
    busy.progress(&cluster).await;
    busy.tasks.shutdown().await;
    cluster.set_env(2, "CONCUR_LOG", "concur_server=debug");
    cluster.start(2);
    for member in [0, 2] {
        quiet.assert_held_by(&cluster, member).await;
        busy.assert_held_by(&cluster, member).await;
    }
    assert!(cluster.log(2).contains("state installed namespace=\"raft\""), "{}", cluster.log_tails());
}

#[tokio::test]
async fn member_joins_with_an_empty_disk_and_is_removed_once_all_its_threads_are() {
    let mut cluster = start("members", 3);
    let mut writers = Writers::start(&cluster, &NAMESPACES, 3);
    writers.progress(&cluster).await;
    writers.tasks.shutdown().await;
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.set_env(2, "CONCUR_INITIAL_CLUSTER_STATE", "existing");
    cluster.start(2);
    let change = |verb, namespace| {
        let mut command = concur();
        command.args(["member", verb, "n2", "--namespace", namespace, "--timeout", "60s", "--endpoints", cluster.client(0)]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{namespace}: {output:?}\n{}", cluster.log_tails());
    };
    // The others refuse the new disk while any namespace counts on the old one.
    std::thread::scope(|scope| NAMESPACES.into_iter().for_each(|namespace| drop(scope.spawn(move || change("replace", namespace)))));
    writers.assert_held_by(&cluster, 2).await;
    let is_removed = || cluster.log(2).contains("was removed from the cluster");
    for namespace in NAMESPACES {
        assert!(!is_removed());
        change("remove", namespace);
    }
    wait_until!(cluster, is_removed());
}

#[tokio::test]
async fn full_disk_refuses_writes_on_every_thread_until_there_is_room() {
    let mut cluster = start_to_limit("room").await;
    for namespace in NAMESPACES {
        store(&cluster, 0, namespace).put("first", "1").await.unwrap();
    }
    cluster.process(0).limit_file_size(Some(6 << 20));
    let (filler, value, mut acknowledged) = (hasty(&cluster, "raft"), "v".repeat(256 << 10), 0);
    wait_until!(cluster, {
        acknowledged += usize::from(filler.put(format!("v{acknowledged}"), value.clone()).await.is_ok());
        cluster.log(0).contains("too little space")
    });
    for namespace in NAMESPACES {
        let store = store(&cluster, 0, namespace);
        assert!(store.get("first", Level::Strong).await.unwrap().value.is_some());
        store.delete("first").await.unwrap();
        hasty(&cluster, namespace).put("refused", "").await.unwrap_err();
    }
    cluster.process(0).limit_file_size(None);
    let mut writers = Writers::start(&cluster, &NAMESPACES, 1);
    writers.progress(&cluster).await;
    cluster.kill(0);
    writers.tasks.shutdown().await;
    cluster.start(0);
    writers.assert_held_by(&cluster, 0).await;
    let store = store(&cluster, 0, "raft");
    for n in 0..acknowledged {
        assert!(store.get(format!("v{n}"), Level::Strong).await.unwrap().value.is_some_and(|kv| kv.value == value), "v{n}");
    }
}

/// A small file system, for as long as this lives.
struct Mounted(PathBuf);

impl Mounted {
    fn at(path: PathBuf) -> Self {
        assert!(Command::new("mount").args(["-t", "tmpfs", "-o", "size=128m", "tmpfs"]).arg(&path).status().unwrap().success());
        Self(path)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
#[ignore = "needs root to mount a file system; `cargo xtask full power` runs it"]
async fn full_log_acknowledges_nothing_on_any_thread_until_there_is_room() {
    let mut cluster = start("full-log", 1);
    cluster.put(0, "ready", "").await;
    cluster.kill(0);
    let disk = Mounted::at(cluster.data_dir(0));
    cluster.start(0);
    let mut writers = Writers::start(&cluster, &NAMESPACES, 1);
    writers.progress(&cluster).await;
    // The ballast takes whatever the node frees. Deletions go on until the log has no room for their keys.
    let mut ballast = unnamed_file(&disk.0);
    let (filler, long) = (hasty(&cluster, "raft"), "k".repeat(256 << 10));
    let deleter = store_within(&cluster, 0, "raft", Duration::from_secs(3));
    wait_until!(cluster, {
        let _ = filler.put(long.clone(), "").await;
        std::io::copy(&mut std::io::repeat(0), &mut ballast).unwrap_err();
        deleter.delete(long.clone()).await.is_err() && cluster.log(0).contains("the disk is full")
    });
    for namespace in NAMESPACES {
        hasty(&cluster, namespace).delete("none").await.unwrap_err();
    }
    drop(ballast);
    writers.progress(&cluster).await;
    cluster.kill(0);
    writers.tasks.shutdown().await;
    cluster.start(0);
    writers.assert_held_by(&cluster, 0).await;
}

/// A file whose space is free again once it is closed.
fn unnamed_file(dir: &Path) -> std::fs::File {
    let file = std::fs::File::create(dir.join("ballast")).unwrap();
    std::fs::remove_file(dir.join("ballast")).unwrap();
    file
}

#[tokio::test]
async fn failed_write_of_the_log_ends_all_threads_and_acknowledges_nothing() {
    let mut cluster = start_to_limit("failure").await;
    let mut writers = Writers::start(&cluster, &NAMESPACES[1..4], 1);
    writers.progress(&cluster).await;
    cluster.process(0).limit_file_size(Some(32 << 10));
    // The engine may meet the limit first. Deletions still reach the log then.
    let deleter = hasty(&cluster, "raft");
    wait_until!(cluster, deleter.delete("none").await.is_err() && cluster.process(0).exit_status().is_some());
    assert!(!exit(&mut cluster, 0).await.success() && cluster.log(0).contains("segment"), "{}", cluster.log_tails());
    writers.tasks.shutdown().await;
    cluster.start(0);
    writers.assert_held_by(&cluster, 0).await;
}

#[tokio::test]
async fn state_that_a_further_thread_cannot_read_stops_the_node() {
    let sections = "[limits]\nvalue_cache_bytes = 4096\n[[namespace]]\nname = \"raft\"\n";
    let mut cluster = cluster("groups-damage", 1).with_config(sections).with_env(THREADS, "2").started();
    let (store, value) = (store(&cluster, 0, "raft"), format!("sought{}", "v".repeat(100_000)));
    // More than the engine's own cache holds.
    let keys = || (0..300).map(|key| key.to_string());
    for key in keys() {
        store.put(key, value.clone()).await.unwrap();
    }
    defragment(&cluster, 0).await;
    let path = cluster.data_dir(0).join("state.redb");
    let (stored, file) = (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(path).unwrap());
    let stored = String::from_utf8(stored.iter().map(|byte| byte & 0x7f).collect()).unwrap();
    stored.match_indices("sought").for_each(|(at, _)| file.write_all_at(b"S", at as u64).unwrap());
    let (reader, mut keys) = (hasty(&cluster, "raft"), keys().cycle());
    wait_until!(cluster, {
        if let Ok(found) = reader.get(keys.next().unwrap(), Level::Strong).await {
            assert!(found.value.unwrap().value == value, "a changed value is served");
        }
        cluster.log(0).contains("read what it holds")
    });
    assert!(!exit(&mut cluster, 0).await.success());
}
