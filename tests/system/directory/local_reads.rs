//! `local_reads` on real processes. Each node has its own loopback host, so that all can open the namespace's port.

use crate::cluster;
use concur_client::{Options, Store};
use concur_proto::etcdserverpb::RangeRequest;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_store::snapshot::SnapshotReader;
use concur_testkit::{Cluster, CommandExt, TIMEOUT, free_address, http, text};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::sleep;

const OBSERVER: usize = 2;
/// On a busy machine, a shorter lease expires before its barrier returns, and reads then gain and lose nothing.
const LEASE: &str = "local_reads = \"300 ms\"\n";

fn host_of(node: usize) -> String {
    format!("127.0.0.{}", node + 1)
}

fn free_port() -> String {
    free_address().rsplit_once(':').unwrap().1.to_owned()
}

/// Writes the running file, with this line in the table of `flags`.
fn write_file(cluster: &Cluster, lease: &str) {
    let running = fs::read_to_string(cluster.config_path()).unwrap();
    fs::write(cluster.dir().file("desired.toml"), running.replace("name = \"flags\"\n", &format!("name = \"flags\"\n{lease}"))).unwrap();
}

/// The observer's count of the strong reads that had this outcome.
fn read_count(cluster: &Cluster, outcome: &str) -> u64 {
    let metrics = http::get(cluster.client_address(OBSERVER), "/metrics");
    let is_wanted = |line: &&str| line.starts_with("concur_local_reads_total") && line.contains("\"flags\"") && line.contains(outcome);
    metrics.lines().find(is_wanted).map_or(0, |line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
}

fn warns_of_writes(cluster: &Cluster) -> bool {
    let output = cluster.cli().command("status").output().unwrap();
    text(&output.stdout).contains("written too often")
}

/// A writer that counts at a voter, and an etcd client that must see each acknowledged count at the observer's port.
#[derive(Default)]
struct Clients {
    is_writing: AtomicBool,
    is_stopping: AtomicBool,
    acknowledged: AtomicU64,
}

impl Clients {
    fn start(voter: String, observer_port: String) -> (Arc<Self>, JoinHandle<()>) {
        let clients = Arc::new(Self::default());
        let shared = clients.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async { tokio::join!(shared.clone().write(voter), shared.read(observer_port)) });
        });
        (clients, thread)
    }

    /// Starts a put every 10 ms. The store's revision counts them.
    async fn write(self: Arc<Self>, voter: String) {
        let options = Options { namespace: "flags".into(), timeout: TIMEOUT, retries_max: 10_000, ..Options::new([voter]) };
        let store = Store::open(options).unwrap();
        let mut puts = tokio::task::JoinSet::new();
        while !self.is_stopping.load(SeqCst) {
            if self.is_writing.load(SeqCst) {
                let (clients, store) = (self.clone(), store.clone());
                puts.spawn(async move {
                    let revision = store.put("flag", "on").await.unwrap().revision;
                    clients.acknowledged.fetch_max(revision.0.unsigned_abs(), SeqCst);
                });
            }
            sleep(Duration::from_millis(10)).await;
        }
        puts.join_all().await;
        assert!(store.get("flag").await.unwrap().is_some());
    }

    async fn read(&self, address: String) {
        let mut kv = KvClient::connect(format!("http://{address}")).await.unwrap();
        while !self.is_stopping.load(SeqCst) {
            let acknowledged = self.acknowledged.load(SeqCst);
            let response = kv.range(RangeRequest { key: "flag".into(), ..RangeRequest::default() }).await.unwrap();
            let revision = response.into_inner().header.unwrap().revision.unsigned_abs();
            assert!(revision >= acknowledged, "a strong read has seen revision {revision} after the put of {acknowledged}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

#[test]
fn apply_turns_local_reads_on_and_off_under_clients_and_status_names_their_loss() {
    let port = free_port();
    let table = format!("[[namespace]]\nname = \"flags\"\nmembers = [\"n0\", \"n1\"]\nobservers = [\"n2\"]\netcd_port = {port}\n");
    let mut cluster = cluster("local-reads", 3);
    for node in 0..3 {
        let peer_address = cluster.peer_address(node).to_owned();
        cluster.set_addresses(node, &format!("{}:{}", host_of(node), free_port()), &peer_address);
    }
    let mut cluster = cluster.with_config(&table).start_all();
    cluster.process(OBSERVER).wait_for_log("listening for etcd clients");
    let cli = cluster.cli();
    cli.retry("put flag off -n flags");
    let (clients, thread) = Clients::start(cluster.client_address(0).into(), format!("{}:{port}", host_of(OBSERVER)));

    write_file(&cluster, LEASE);
    cli.run("node list --settled");
    cli.command("apply desired.toml --yes").assert_fails_with(1, &["--allow clients:flags"]);
    cli.run("apply desired.toml --yes --allow clients:flags");
    assert_eq!(cli.json("namespace describe flags")["local_reads_ms"], 300);
    assert!(cli.run("config export").contains(LEASE));

    // Without writes, the lease serves the reads, and nothing is wrong.
    cluster.wait_for("reads from the lease", || (read_count(&cluster, "immediate") >= 20).then_some(()));
    assert!(!warns_of_writes(&cluster));

    // The warning is true: by then many reads have waited for writes, which an ordinary read on one machine does not.
    clients.is_writing.store(true, SeqCst);
    cluster.wait_for("the warning", || warns_of_writes(&cluster).then_some(()));
    assert!(read_count(&cluster, "waited") >= 20);

    // So is its remedy.
    write_file(&cluster, "");
    cli.run("apply desired.toml --yes");
    assert!(cli.json("namespace describe flags")["local_reads_ms"].is_null());
    cluster.wait_for("the end of the warning", || (!warns_of_writes(&cluster)).then_some(()));

    // A backup keeps the setting, which changes while the writer runs.
    write_file(&cluster, LEASE);
    cli.run("apply desired.toml --yes --allow clients:flags");
    clients.is_stopping.store(true, SeqCst);
    thread.join().unwrap();
    cli.run("backup save saved");
    cli.run("restore flags --from saved --as copy");
    cluster.wait_for("the copy's lease", || (cli.json("namespace describe copy")["local_reads_ms"] == 300).then_some(()));

    // The printed pause includes two waits of 375 ms.
    let switched = cli.run("strategy switch multipaxos -n flags");
    let (before_unit, _) = switched.split_once(" ms pause").unwrap();
    let pause_ms: f64 = before_unit.rsplit_once(' ').unwrap().1.parse().unwrap();
    assert!(pause_ms >= 750.0, "{switched}");

    // The snapshot lacks the lease, for which an earlier release would call it damaged.
    cli.run("snapshot save flags.snapshot -n flags");
    let snapshot = SnapshotReader::open(&cluster.dir().join("flags.snapshot")).unwrap();
    let entries: Vec<_> = snapshot.map(Result::unwrap).collect();
    assert_eq!(concur_replica::configuration_of(&entries).unwrap().unwrap().local_reads_ms, None);

    // The nodes' own file still lacks the key.
    cluster.kill(OBSERVER);
    cluster.start(OBSERVER);
    cluster.process(OBSERVER).wait_for_log("`local_reads` of flags is 300 ms in the cluster, and off in the file");
}
