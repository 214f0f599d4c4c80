//! Tests nodes that host groups of several kinds, and that start and stop groups at run time.

mod scrub;

use bytes::Bytes;
use concur::{DecisionMaking, Member, Namespace, System};
use concur_base::{ApplyContext, Corrupt, Footprint, ReplicaId, ReplicaSet, StateMachine};
use concur_client::{Client, Options, Store};
use concur_http::Listeners;
use concur_kv_service::{StoreOptions, store_kinds};
use concur_node::ConfigureNode;
use concur_node::handle::Refused;
use concur_node::{GroupError, GroupOptions, Groups, Node, NodeConfig, NodeControl, NodeError, PeerTransport, group_id};
use concur_proto::etcdserverpb::{RangeRequest, kv_client::KvClient};
use concur_server::{ClientFrontend, FrontendOptions};
use concur_testkit::{TIMEOUT, TempDir, free_address, http, wait_for};
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use tokio::sync::watch;

const SEGMENT_BYTES: u64 = 1 << 20;

/// An embedder's state machine, which counts its commands.
#[derive(Debug, Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, _command: &Bytes, _context: &ApplyContext) -> Bytes {
        self.0 += 1;
        self.query(&[])
    }

    fn query(&self, _query: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(std::iter::once(("count".into(), self.query(&[]))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.0 = entries.last().map_or(0, |(_, value)| decode_count(&value));
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.0
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

fn decode_count(count: &[u8]) -> u64 {
    u64::from_le_bytes(count.try_into().unwrap())
}

/// A node on its own thread, whose namespace `counter` is a [`Counter`].
struct TestNode {
    groups: Groups,
    control: NodeControl,
    stop_sender: watch::Sender<bool>,
    thread: Option<JoinHandle<Result<(), NodeError>>>,
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.stop_sender.send_replace(true);
        let result = self.thread.take().unwrap().join();
        assert!(std::thread::panicking() || matches!(result, Ok(Ok(()))), "{result:?}");
    }
}

struct TestCluster {
    nodes: Vec<TestNode>,
    system: System,
    threads_max: usize,
    dir: TempDir,
}

impl TestCluster {
    fn start(size: usize, threads_max: usize) -> Self {
        let dir = TempDir::new("groups");
        let members = (1..=size).map(|number| Member::new(format!("n{number}"), free_address(), free_address())).collect();
        let namespaces = vec![Namespace::new("counter")];
        let mut system = System { members, namespaces, quorum_size: size, data_dir: dir.file("data").into(), ..System::default() };
        (system.limits.checkpoint_bytes, system.timeouts.stop) = (SEGMENT_BYTES, std::time::Duration::from_secs(2));
        let mut cluster = Self { nodes: Vec::new(), system, threads_max, dir };
        cluster.restart();
        cluster
    }

    fn restart(&mut self) {
        self.nodes.iter().for_each(|node| node.stop_sender.send_modify(|stop| *stop = true));
        self.nodes.clear();
        self.nodes = self.system.members.iter().map(|member| self.start_node(member)).collect();
    }

    fn start_node(&self, member: &Member) -> TestNode {
        let mut config = self.system.node_config(&member.name).unwrap();
        config.groups[1].kind = "counter".into();
        let config = NodeConfig { threads_max: self.threads_max, segment_bytes: SEGMENT_BYTES, reserve_bytes: 0, ..config };
        let kinds = store_kinds(StoreOptions { quota_bytes: 1 << 30, ..StoreOptions::default() })
            .with("counter", |_: &GroupOptions| Counter::default());
        let bind = |address: &String| Listeners::bind([address.as_str()], None).unwrap();
        let (transport, frontend) = (
            PeerTransport::Streams(bind(&member.peer), concur_node::StreamProtocol::Tcp),
            ClientFrontend::new(&FrontendOptions::default(), bind(&member.client), Listeners::default()).unwrap(),
        );
        let ((stop_sender, stop_receiver), (sender, receiver)) = (watch::channel(false), std::sync::mpsc::channel());
        let thread = std::thread::spawn(move || {
            let node = Node::open(config, kinds, transport).unwrap().with_frontend(frontend);
            sender.send((node.groups().clone(), node.control())).unwrap();
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(node.run(stop_receiver))
        });
        let (groups, control) = receiver.recv().unwrap();
        TestNode { groups, control, stop_sender, thread: Some(thread) }
    }

    /// Options for a group that spans all members and is not in the nodes' configuration.
    fn group_options(&self, name: &str, kind: &str, strategy: &str) -> GroupOptions {
        let decision_making = DecisionMaking(concur::find(strategy).unwrap());
        let template = System { decision_making, ..self.system.clone() }.node_config("n1").unwrap().groups.remove(0);
        GroupOptions { id: group_id(name), name: name.into(), kind: kind.into(), ..template }
    }

    async fn start_group(&self, group: &GroupOptions) {
        join_all(self.nodes.iter().map(|node| node.control.start_group(group.clone())))
            .await
            .into_iter()
            .for_each(|start_result| drop(start_result.unwrap()));
    }

    async fn stop_group(&self, name: &str) {
        join_all(self.nodes.iter().map(|node| node.control.stop_group(name))).await.into_iter().for_each(Result::unwrap);
    }

    fn client_options(&self, namespace: &str) -> Options {
        let endpoints = self.system.members.iter().map(|member| member.client.clone());
        Options { namespace: namespace.into(), timeout: TIMEOUT, retries_max: u32::MAX, ..Options::new(endpoints) }
    }

    fn store(&self, namespace: &str) -> Store {
        Store::open(self.client_options(namespace)).unwrap()
    }

    async fn increment(&self, namespace: &str) -> u64 {
        decode_count(&Client::open(self.client_options(namespace)).unwrap().execute(Bytes::new()).await.unwrap().value)
    }

    async fn get_value(&self, namespace: &str, key: &'static str) -> Bytes {
        self.store(namespace).get(key).await.unwrap().unwrap().value
    }

    fn wait_for_http_text(&self, node: usize, path: &str, text: &str) {
        let get = || http::get(&self.system.members[node].client, path);
        wait_for(|| format!("{text:?} in {}", get()), || get().contains(text).then_some(()));
    }
}

async fn third_group_starts_and_stops_beside_a_store_and_a_custom_machine(threads_max: usize) {
    let mut cluster = TestCluster::start(3, threads_max);
    let (store, counter, is_done) =
        (cluster.store("default"), Client::open(cluster.client_options("counter")).unwrap(), Arc::new(AtomicBool::new(false)));
    let (progress, mut write_progress) = watch::channel(0);
    let clients = async {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            count += 1;
            store.put("count", format!("{count}")).await.unwrap();
            assert_eq!(decode_count(&counter.execute(Bytes::new()).await.unwrap().value), count);
            progress.send_replace(count);
        }
        count
    };
    let third_group = cluster.group_options("third", "store", "multipaxos");
    let operator = async {
        for round in ["first", "second"] {
            write_progress.changed().await.unwrap();
            cluster.start_group(&third_group).await;
            let put = cluster.store("third").put(round, "written").await.unwrap();
            assert_eq!(put.revision.0, if round == "first" { 2 } else { 3 });
            let entry = cluster.nodes[0].groups.get("third").unwrap();
            cluster.stop_group("third").await;
            assert!(cluster.nodes[0].groups.get("third").is_none());
            assert_eq!(entry.any_handle().status().await, Err(Refused::Stopping));
            write_progress.mark_unchanged();
        }
        write_progress.changed().await.unwrap();
        is_done.store(true, Ordering::Relaxed);
    };
    let (count, ()) = tokio::join!(clients, operator);

    cluster.restart();
    assert_eq!((cluster.get_value("default", "count").await, cluster.increment("counter").await), (format!("{count}").into(), count + 1));
    let names: Vec<_> = cluster.nodes[0].groups.all().iter().map(|group| group.name.clone()).collect();
    assert_eq!(names, ["counter", "default"]);
    assert!(
        cluster.nodes[0]
            .groups
            .get("counter")
            .is_some_and(|group| group.handle::<Counter>().is_some() && group.handle::<concur_kv::Kv>().is_none())
    );
    cluster.start_group(&third_group).await;
    assert_eq!([cluster.get_value("third", "first").await, cluster.get_value("third", "second").await], ["written", "written"]);
}

#[tokio::test]
async fn groups_start_and_stop_on_one_thread() {
    third_group_starts_and_stops_beside_a_store_and_a_custom_machine(1).await;
}

#[tokio::test]
async fn groups_start_and_stop_on_several_threads() {
    third_group_starts_and_stops_beside_a_store_and_a_custom_machine(3).await;
}

#[tokio::test]
async fn rolling_group_restart_loses_no_writes() {
    let cluster = TestCluster::start(3, 1);
    for strategy in concur::strategies().iter().map(|strategy| strategy.traits.name) {
        let (group, mut count) = (cluster.group_options(strategy, "counter", strategy), 0);
        cluster.start_group(&group).await;
        for node in &cluster.nodes {
            assert_eq!(cluster.increment(strategy).await, count + 1, "{strategy}");
            node.control.stop_group(strategy).await.unwrap();
            let running_members = cluster.system.members.iter().zip(&cluster.nodes).filter(|(_, node)| node.groups.get(strategy).is_some());
            let options = Options {
                endpoints: running_members.map(|(member, _)| member.client.clone()).collect(),
                ..cluster.client_options(strategy)
            };
            assert_eq!(decode_count(&Client::open(options).unwrap().execute(Bytes::new()).await.unwrap().value), count + 2, "{strategy}");
            node.control.start_group(group.clone()).await.unwrap();
            count += 2;
        }
        assert_eq!(cluster.increment(strategy).await, count + 1, "{strategy}");
    }
}

#[tokio::test]
async fn stopped_group_keeps_its_records_without_blocking_log_truncation() {
    let mut cluster = TestCluster::start(1, 1);
    let third_group = cluster.group_options("third", "counter", "raft");
    cluster.start_group(&third_group).await;
    assert_eq!(cluster.increment("third").await, 1);
    cluster.stop_group("third").await;
    // In the second round, the stopped group's records are recovered from the log at restart, instead of being retained when the group
    // stops.
    for _ in 0..2 {
        let (store, log) = (cluster.store("default"), cluster.dir.file("data/n1/log"));
        let oldest_segment_name = || std::fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().file_name()).min().unwrap();
        let (initial_segment, deadline) = (oldest_segment_name(), std::time::Instant::now() + TIMEOUT);
        while oldest_segment_name() == initial_segment {
            assert!(std::time::Instant::now() < deadline, "the segment {initial_segment:?} was not recycled");
            store.put("key", vec![0; 128 << 10]).await.unwrap();
        }
        cluster.restart();
    }
    cluster.start_group(&third_group).await;
    assert_eq!(cluster.increment("third").await, 2);
}

#[tokio::test]
async fn invalid_starts_and_stops_are_rejected_and_change_nothing() {
    let mut cluster = TestCluster::start(1, 1);
    let third_group = cluster.group_options("third", "counter", "raft");
    cluster.start_group(&third_group).await;
    assert_eq!(cluster.increment("third").await, 1);
    let control = cluster.nodes[0].control.clone();
    for duplicate in [
        third_group.clone(),
        GroupOptions { name: "other".into(), ..third_group.clone() },
        GroupOptions { id: group_id("other"), ..third_group.clone() },
    ] {
        assert!(matches!(control.start_group(duplicate).await, Err(GroupError::AlreadyRunning(_))));
    }
    assert!(matches!(control.stop_group("default").await, Err(GroupError::IsPrimaryGroup(_))));
    assert!(matches!(control.stop_group("other").await, Err(GroupError::NotRunning(_))));
    let mut group_without_this_node = cluster.group_options("other", "store", "raft");
    group_without_this_node.quorums.voters = ReplicaSet::first(2).without(ReplicaId(0));
    assert!(matches!(control.start_group(group_without_this_node).await, Err(GroupError::NotAMember(_))));
    let error = control.start_group(cluster.group_options("other", "queue", "raft")).await.unwrap_err().to_string();
    assert!(error.contains(r#"its kind `queue` is not one of ["store", "counter", "directory"]"#), "{error}");

    cluster.restart();
    assert!(matches!(control.stop_group("counter").await, Err(GroupError::NodeStopped)));
    cluster.stop_group("counter").await;
    let changes =
        [("third", "store", "raft"), ("third", "counter", "paxos"), ("counter", "store", "raft"), ("counter", "counter", "paxos")];
    for (name, kind, strategy) in changes {
        let start_result = cluster.nodes[0].control.start_group(cluster.group_options(name, kind, strategy)).await;
        assert!(matches!(start_result, Err(GroupError::Node(NodeError::OtherSystem { .. }))), "{name} {kind} {strategy}: {start_result:?}");
    }
    cluster.start_group(&third_group).await;
    assert_eq!(cluster.increment("third").await, 2);
}

#[tokio::test]
async fn metrics_and_health_cover_every_running_group() {
    let cluster = TestCluster::start(3, 1);
    let third_group = cluster.group_options("third", "store", "raft");
    cluster.nodes[0].control.start_group(third_group.clone()).await.unwrap();
    cluster.wait_for_http_text(0, "/readyz?namespace=counter&verbose", "[+]counter ok");
    cluster.wait_for_http_text(0, "/health?namespace=third", "no leader is known in namespace third");
    cluster.wait_for_http_text(0, "/health", r#""health":"true""#);
    cluster.wait_for_http_text(1, "/health?namespace=third", " 404 ");
    cluster.wait_for_http_text(0, "/readyz/linearizable_read?namespace=third", "[-]third failed: no leader");

    cluster.nodes[1].control.start_group(third_group).await.unwrap();
    cluster.wait_for_http_text(0, "/health?namespace=third", r#""health":"true""#);
    cluster.wait_for_http_text(0, "/metrics", r#"concur_has_leader{namespace="counter",strategy="raft",region=""} 1"#);
    cluster.wait_for_http_text(0, "/metrics", r#"concur_revision{namespace="third",strategy="raft",region=""} 1"#);
    cluster.nodes[0].control.stop_group("third").await.unwrap();
    assert!(!http::get(&cluster.system.members[0].client, "/metrics").contains("third"));
}

#[tokio::test]
async fn health_probe_of_a_per_key_group_needs_a_quorum() {
    let cluster = TestCluster::start(3, 1);
    let per_key_group = GroupOptions { order: concur_base::Ordering::Partial, ..cluster.group_options("keys", "store", "epaxos") };
    cluster.start_group(&per_key_group).await;
    cluster.wait_for_http_text(0, "/health?namespace=keys", r#""health":"true""#);
    for node in &cluster.nodes[1..] {
        node.control.stop_group("keys").await.unwrap();
    }
    let group = cluster.nodes[0].groups.get("keys").unwrap();
    assert!(group.any_handle().probe_quorum(std::time::Duration::from_millis(200)).await.is_err());
}

#[tokio::test]
async fn custom_state_machine_has_metrics_and_health_endpoints() {
    let members = vec![Member::new("n1", free_address(), free_address())];
    let per_key_namespace =
        Namespace { decision_making: concur::find("epaxos").map(DecisionMaking), order: concur::Order::PerKey, ..Namespace::new("keys") };
    let dir = TempDir::new("custom-metrics");
    let system = System { members, namespaces: vec![per_key_namespace], quorum_size: 1, data_dir: dir.join("data"), ..System::default() };
    let cluster = system.cluster().byte_machine("custom", |_| Counter::default()).start().await.unwrap();
    cluster.ready().await.unwrap();
    let get = |path| http::get(&system.members[0].client, path);
    for (path, text) in [
        ("/livez", "\r\n\r\nok\n"),
        ("/readyz?verbose", "[+]default ok\n[+]keys ok\nok\n"),
        ("/health", r#"{"health":"true","reason":""}"#),
        ("/metrics", r#"concur_has_leader{namespace="keys",strategy="epaxos",region=""} 1"#),
        ("/metrics", "etcd_disk_wal_fsync_duration_seconds_count"),
        ("/metrics", "concur_inflight_bytes 0"),
        ("/", "concur console"),
        ("/version", " 404 "),
    ] {
        assert!(get(path).contains(text), "{path}: {}", get(path));
    }
    let status = serde_json::to_value(cluster.members()[0].machine_handle::<Counter>("keys").unwrap().status().await.unwrap()).unwrap();
    assert_eq!((&status["strategy"], &status["members"][0]["member"]["name"]), (&"epaxos".into(), &"n1".into()));
    assert!(http::post(&system.members[0].client, "/health", "").contains(" 405 "));

    let channel = tonic::transport::Channel::from_shared(format!("http://{}", system.members[0].client)).unwrap().connect_lazy();
    let error = KvClient::new(channel).range(RangeRequest::default()).await.unwrap_err();
    assert!(error.message().contains("does not host the etcd API's namespace"), "{error}");
}
