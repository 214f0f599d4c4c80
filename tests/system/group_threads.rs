//! Nodes that distribute five namespaces with different strategies across threads.

use crate::cluster;
use concur_client::{Options, Store, Watch};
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
use tokio::sync::watch;
use tokio::task::JoinSet;

/// All but the first are named after their strategy. With four threads, the node's main thread runs the first and the last.
const NAMESPACES: [&str; 5] = ["default", "raft", "epaxos", "multipaxos", "mencius"];
const THREADS_ENV: &str = "CONCUR_GROUP_THREADS";

fn start_cluster(name: &str, member_count: usize) -> Cluster {
    configure_cluster(name, member_count).start_all()
}

fn configure_cluster(name: &str, member_count: usize) -> Cluster {
    let mut sections = "[timeouts]\nheartbeat = \"60 ms\"\nelection = \"500 ms\"\n\
                        [limits]\nvalue_cache_bytes = 4096\nretained_bytes_max = 4096\ncheckpoint_bytes = \"128 KiB\"\n"
        .to_owned();
    for name in &NAMESPACES[1..] {
        sections += &format!("[[namespace]]\nname = \"{name}\"\ndecision_making = \"{name}\"\n");
    }
    cluster(name, member_count).with_config(&sections).with_env(THREADS_ENV, "4")
}

/// Starts one member on which a write beyond the file size limit fails instead of killing the process.
async fn start_ignoring_sigxfsz(name: &str) -> Cluster {
    let mut cluster = configure_cluster(name, 1);
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("trap '' XFSZ"));
    cluster.put(0, "ready", "").await;
    cluster
}

/// Returns a client of one member that retries until it succeeds.
fn open_store(cluster: &Cluster, member: usize, namespace: &str) -> Store {
    store_with_timeout(cluster, member, namespace, TIMEOUT)
}

fn store_with_timeout(cluster: &Cluster, member: usize, namespace: &str, timeout: Duration) -> Store {
    let (options, backoff_max) = (Options::new([cluster.client_address(member)]), Duration::from_millis(100));
    Store::open(Options { namespace: namespace.into(), timeout, backoff_max, retries_max: 10_000, ..options }).unwrap()
}

/// Returns a client of the first member, for requests that are expected to fail.
fn short_timeout_store(cluster: &Cluster, namespace: &str) -> Store {
    store_with_timeout(cluster, 0, namespace, Duration::from_millis(300))
}

async fn wait_for_exit_without_panic(cluster: &mut Cluster, member: usize) -> ExitStatus {
    wait_until!(cluster, cluster.process(member).exit_status().is_some());
    assert!(!cluster.log(member).contains("panicked"), "{}", cluster.log_tails());
    cluster.process(member).wait_for_exit()
}

/// Makes a member's state durable.
async fn defragment(cluster: &Cluster, member: usize) {
    wait_until!(cluster, MaintenanceClient::new(channel(cluster.client_address(member))).defragment(DefragmentRequest {}).await.is_ok());
}

fn extra_thread_count(cluster: &mut Cluster, member: usize) -> usize {
    cluster.process(member).thread_files("comm").iter().filter(|name| name.starts_with("groups-")).count()
}

/// One writer per namespace and member, each writing sequentially numbered keys.
struct Writers {
    tasks: JoinSet<()>,
    acknowledged_counts: Vec<(&'static str, usize, Arc<AtomicUsize>)>,
    /// The count at which each writer pauses. While it is empty, none pauses.
    count_limits: watch::Sender<Vec<usize>>,
}

impl Writers {
    fn spawn(cluster: &Cluster, namespaces: &[&'static str], member_count: usize) -> Self {
        let mut writers = Self { tasks: JoinSet::new(), acknowledged_counts: Vec::new(), count_limits: watch::channel(Vec::new()).0 };
        for (namespace, member) in namespaces.iter().flat_map(|&namespace| (0..member_count).map(move |member| (namespace, member))) {
            let (store, count) = (open_store(cluster, member, namespace), Arc::<AtomicUsize>::default());
            let index = writers.acknowledged_counts.len();
            let mut count_limits = writers.count_limits.subscribe();
            writers.acknowledged_counts.push((namespace, member, count.clone()));
            writers.tasks.spawn(async move {
                while count_limits.wait_for(|limits| limits.get(index).is_none_or(|limit| count.load(Relaxed) < *limit)).await.is_ok() {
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

    /// Waits until every writer has 20 more acknowledged writes.
    async fn wait_for_progress(&self, cluster: &Cluster) {
        let counts = || self.acknowledged_counts.iter().map(|(.., count)| count.load(Relaxed));

        // Fast writers pause, which leaves the processors to the slowest.
        let targets: Vec<usize> = counts().map(|count| count + 17).collect();
        self.count_limits.send_replace(targets.clone());
        wait_until!(cluster, counts().zip(&targets).all(|(count, target)| count >= *target));

        // All run freely for the last writes, so that the caller's next fault interrupts each of them.
        self.count_limits.send_replace(Vec::new());
        wait_until!(cluster, counts().zip(&targets).all(|(count, target)| count >= *target + 3));
    }

    async fn assert_stored_at(&self, cluster: &Cluster, checked_member: usize) {
        for (namespace, member, count) in &self.acknowledged_counts {
            let count = count.load(Relaxed);
            let stored_entries = open_store(cluster, checked_member, namespace).get_prefix(format!("k/{member}/")).await;
            let stored_entries: BTreeMap<_, _> = stored_entries.unwrap().into_iter().map(|kv| (kv.key, kv.value)).collect();
            for (key, value) in (0..count).map(|n| Self::entry(namespace, *member, n)) {
                assert!(
                    stored_entries.get(key.as_bytes()).is_some_and(|stored_entries| *stored_entries == value),
                    "n{checked_member} lost {key} of {namespace}"
                );
            }
        }
    }
}

#[tokio::test]
async fn restarts_with_different_thread_counts_lose_no_acknowledged_writes() {
    let mut cluster = start_cluster("kill", 3);
    let mut writers = Writers::spawn(&cluster, &NAMESPACES, 3);
    writers.wait_for_progress(&cluster).await;
    for thread_counts in [[1, 2, 64], [4, 4, 3]] {
        (0..3).for_each(|member| cluster.kill(member));
        for (member, count) in thread_counts.into_iter().enumerate() {
            cluster.set_env(member, THREADS_ENV, count.to_string());
            cluster.start(member);
        }
        writers.wait_for_progress(&cluster).await;
        assert_eq!(
            [0, 1, 2].map(|member| extra_thread_count(&mut cluster, member) + 1),
            thread_counts.map(|count| NAMESPACES.len().min(count))
        );
    }
    let _open_watch = open_store(&cluster, 0, "raft").watch(Watch::key("idle")).await.unwrap();
    cluster.process(0).signal(Signal::TERM);
    assert!(wait_for_exit_without_panic(&mut cluster, 0).await.success(), "{}", cluster.log_tails());
    cluster.start(0);
    writers.wait_for_progress(&cluster).await;
    writers.tasks.shutdown().await;
    for member in 0..3 {
        writers.assert_stored_at(&cluster, member).await;
    }
}

#[tokio::test]
async fn log_is_truncated_past_idle_threads_and_a_lagging_member_installs_snapshots() {
    let mut cluster = start_cluster("snapshot", 3);
    let mut idle_writers = Writers::spawn(&cluster, &["default", "epaxos", "mencius"], 3);
    idle_writers.wait_for_progress(&cluster).await;
    idle_writers.tasks.shutdown().await;
    cluster.kill(2);
    let log = cluster.data_dir(0).join("log");
    let files = std::fs::read_dir(log).unwrap().map(|file| file.unwrap().path());
    let oldest_segment = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).min().unwrap();
    let mut busy_writers = Writers::spawn(&cluster, &["raft", "multipaxos"], 2);
    busy_writers.wait_for_progress(&cluster).await;
    defragment(&cluster, 0).await;
    defragment(&cluster, 1).await;
    wait_until!(cluster, !oldest_segment.exists());
    cluster.kill(0);
    cluster.start(0);
    busy_writers.wait_for_progress(&cluster).await;
    busy_writers.tasks.shutdown().await;
    cluster.set_env(2, "CONCUR_LOG", "concur_server=debug");
    cluster.start(2);
    for member in [0, 2] {
        idle_writers.assert_stored_at(&cluster, member).await;
        busy_writers.assert_stored_at(&cluster, member).await;
    }
    cluster.wait_for("the log line", || cluster.log(2).contains("state installed namespace=\"raft\"").then_some(()));
}

#[tokio::test]
async fn member_rejoins_with_an_empty_disk_and_is_removed_only_with_its_last_namespace() {
    let mut cluster = start_cluster("members", 3);
    let mut writers = Writers::spawn(&cluster, &NAMESPACES, 3);
    writers.wait_for_progress(&cluster).await;
    writers.tasks.shutdown().await;
    cluster.lose_disk(2);
    cluster.set_env(2, "CONCUR_INITIAL_CLUSTER_STATE", "existing");
    cluster.start(2);
    let run_member_command = |verb, namespace| {
        drop(cluster.cli_at(&[0]).run(&format!("member {verb} n2 --namespace {namespace} --allow tolerance:{namespace}")))
    };
    // The other members reject the new disk as long as any namespace still expects the old one.
    std::thread::scope(|scope| {
        NAMESPACES.into_iter().for_each(|namespace| drop(scope.spawn(move || run_member_command("replace", namespace))))
    });
    writers.assert_stored_at(&cluster, 2).await;
    let is_removed = || cluster.log(2).contains("was removed from the cluster");
    for namespace in NAMESPACES {
        assert!(!is_removed());
        run_member_command("remove", namespace);
    }
    wait_until!(cluster, is_removed());
}

#[tokio::test]
async fn full_disk_rejects_writes_on_every_thread_until_space_is_freed() {
    let mut cluster = start_ignoring_sigxfsz("room").await;
    for namespace in NAMESPACES {
        open_store(&cluster, 0, namespace).put("first", "1").await.unwrap();
    }
    cluster.process(0).limit_file_size(Some(6 << 20));
    let (filler, value, mut acknowledged_count) = (short_timeout_store(&cluster, "raft"), "v".repeat(256 << 10), 0);
    wait_until!(cluster, {
        acknowledged_count += usize::from(filler.put(format!("v{acknowledged_count}"), value.clone()).await.is_ok());
        cluster.log(0).contains("too little space")
    });
    for namespace in NAMESPACES {
        let store = open_store(&cluster, 0, namespace);
        assert!(store.get("first").await.unwrap().is_some());
        store.delete("first").await.unwrap();
        short_timeout_store(&cluster, namespace).put("refused", "").await.unwrap_err();
    }
    cluster.process(0).limit_file_size(None);
    let mut writers = Writers::spawn(&cluster, &NAMESPACES, 1);
    writers.wait_for_progress(&cluster).await;
    cluster.kill(0);
    writers.tasks.shutdown().await;
    cluster.start(0);
    writers.assert_stored_at(&cluster, 0).await;
    let store = open_store(&cluster, 0, "raft");
    for n in 0..acknowledged_count {
        assert!(store.get(format!("v{n}")).await.unwrap().is_some_and(|kv| kv.value == value), "v{n}");
    }
}

/// A small tmpfs that is unmounted on drop.
struct TmpfsMount(PathBuf);

impl TmpfsMount {
    fn mount(path: PathBuf) -> Self {
        assert!(Command::new("mount").args(["-t", "tmpfs", "-o", "size=128m", "tmpfs"]).arg(&path).status().unwrap().success());
        Self(path)
    }
}

impl Drop for TmpfsMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
#[ignore = "needs root to mount a file system; `cargo xtask full power` runs it"]
async fn full_log_blocks_acknowledgements_on_every_thread_until_space_is_freed() {
    let mut cluster = start_cluster("full-log", 1);
    cluster.put(0, "ready", "").await;
    cluster.kill(0);
    let disk = TmpfsMount::mount(cluster.data_dir(0));
    cluster.start(0);
    let mut writers = Writers::spawn(&cluster, &NAMESPACES, 1);
    writers.wait_for_progress(&cluster).await;
    // The padding file takes any space that the node frees. Deletions succeed until their keys no longer fit in the log.
    let mut padding_file = unlinked_file(&disk.0);
    let (filler, long_key) = (short_timeout_store(&cluster, "raft"), "k".repeat(256 << 10));
    let deleter = store_with_timeout(&cluster, 0, "raft", Duration::from_secs(3));
    wait_until!(cluster, {
        let _ = filler.put(long_key.clone(), "").await;
        std::io::copy(&mut std::io::repeat(0), &mut padding_file).unwrap_err();
        deleter.delete(long_key.clone()).await.is_err() && cluster.log(0).contains("the disk is full")
    });
    for namespace in NAMESPACES {
        short_timeout_store(&cluster, namespace).delete("none").await.unwrap_err();
    }
    drop(padding_file);
    writers.wait_for_progress(&cluster).await;
    cluster.kill(0);
    writers.tasks.shutdown().await;
    cluster.start(0);
    writers.assert_stored_at(&cluster, 0).await;
}

/// Returns a file whose space is freed when it is closed.
fn unlinked_file(dir: &Path) -> std::fs::File {
    let file = std::fs::File::create(dir.join("ballast")).unwrap();
    std::fs::remove_file(dir.join("ballast")).unwrap();
    file
}

#[tokio::test]
async fn failed_log_write_stops_all_threads_without_acknowledging() {
    let mut cluster = start_ignoring_sigxfsz("failure").await;
    let mut writers = Writers::spawn(&cluster, &NAMESPACES[1..4], 1);
    writers.wait_for_progress(&cluster).await;
    cluster.process(0).limit_file_size(Some(32 << 10));
    // The engine may hit the limit first, but deletions still reach the log.
    let deleter = short_timeout_store(&cluster, "raft");
    wait_until!(cluster, deleter.delete("none").await.is_err() && cluster.process(0).exit_status().is_some());
    assert!(!wait_for_exit_without_panic(&mut cluster, 0).await.success() && cluster.log(0).contains("segment"), "{}", cluster.log_tails());
    writers.tasks.shutdown().await;
    cluster.start(0);
    writers.assert_stored_at(&cluster, 0).await;
}

#[tokio::test]
async fn corrupt_state_on_an_extra_thread_stops_the_node() {
    let sections = "[limits]\nvalue_cache_bytes = 4096\n[[namespace]]\nname = \"raft\"\n";
    let mut cluster = cluster("groups-damage", 1).with_config(sections).with_env(THREADS_ENV, "2").start_all();
    let (store, value) = (open_store(&cluster, 0, "raft"), format!("sought{}", "v".repeat(100_000)));
    // Write more than the engine's cache holds.
    let keys = || (0..300).map(|key| key.to_string());
    for key in keys() {
        store.put(key, value.clone()).await.unwrap();
    }
    defragment(&cluster, 0).await;
    let path = cluster.data_dir(0).join("state.redb");
    let (file_contents, file) = (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(path).unwrap());
    let file_contents = String::from_utf8(file_contents.iter().map(|byte| byte & 0x7f).collect()).unwrap();
    file_contents.match_indices("sought").for_each(|(offset, _)| file.write_all_at(b"S", offset as u64).unwrap());
    let (reader, mut keys) = (short_timeout_store(&cluster, "raft"), keys().cycle());
    wait_until!(cluster, {
        if let Ok(response) = reader.get(keys.next().unwrap()).stamped().await {
            assert!(response.value.unwrap().value == value, "a corrupted value was served");
        }
        cluster.log(0).contains("read its file")
    });
    assert!(!wait_for_exit_without_panic(&mut cluster, 0).await.success());
}
