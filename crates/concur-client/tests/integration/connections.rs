//! The connections and the round trips of operations. A distant client pays for each.

use crate::counting_proxy::CountingProxy;
use crate::keyspace_logins::{PASSWORD, ProtectedNode};
use crate::started::wait_until_started;
use concur::{Cluster, Namespace, System};
use concur_client::admin::etcd::{RequestKind, Target};
use concur_client::admin::{Admin, ApplyOptions, Goal};
use concur_client::directory::{DirectoryRequest, KeyspaceChange, NewRoute};
use concur_client::{Keyspace, Login, Options};
use concur_proto::etcdserverpb::RangeRequest;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_testkit::TIMEOUT;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

const LOCATE: &str = "Directory/Locate";
const LOGIN: &str = "Admin/Login";
const CREATE: &str = "Admin/CreateNamespace";
const SNAPSHOT: &str = "Concur/Snapshot";
const CONFIRM: &str = "Admin/ConfirmBackup";

async fn start_three_nodes() -> (Cluster, CountingProxy) {
    let cluster = System { quorum_size: 3, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let addresses = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());
    let proxy = CountingProxy::start(addresses.collect()).await;
    (cluster, proxy)
}

fn operator(proxy: &CountingProxy) -> Admin {
    Admin::open(Options { login: Some(Login::new("root", PASSWORD)), ..proxy.options() }).unwrap()
}

#[tokio::test]
async fn operations_share_one_connection_to_each_node() {
    let (cluster, proxy) = start_three_nodes().await;

    let admin = Admin::open(proxy.options()).unwrap();
    proxy.hold_until("Concur/Status", 3);
    assert!(admin.status().await.unwrap().nodes.iter().all(|node| node.groups().len() == 1));
    admin.diff(&admin.export_system().await.unwrap()).await.unwrap();
    admin.members("default").await.unwrap();
    assert_eq!(proxy.take_traffic().connection_counts(), [1, 1, 1]);

    admin.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::Create)).await.unwrap();
    let view = admin.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::AddRoute(NewRoute::new("", 4)))).await.unwrap();
    admin.wait_for(Goal::KeyspaceReady("players"), view, Some(TIMEOUT)).await.unwrap();
    proxy.take_traffic();

    let players = Keyspace::open("players", proxy.options()).unwrap();
    for index in 0..16 {
        players.get(index.to_string()).await.unwrap();
    }
    let traffic = proxy.take_traffic();
    assert!(traffic.connection_counts().iter().all(|count| *count == 1), "{traffic:?}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn silent_endpoints_are_not_sampled_as_load_balancers() {
    let mut silent_nodes = Vec::new();
    for _ in 0..3 {
        silent_nodes.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let proxy = CountingProxy::start(silent_nodes.iter().map(|node| node.local_addr().unwrap().to_string()).collect()).await;
    let admin = Admin::open(proxy.options()).unwrap();

    let started_at = Instant::now();
    assert!(tokio::time::timeout(Duration::from_secs(1), admin.connect(Target::Primary)).await.is_err());
    let traffic = proxy.take_traffic();

    // On a busy machine, the wait lasts longer, which allows a few more.
    let connections_max = if started_at.elapsed() < Duration::from_millis(1500) { 1 } else { 4 };
    assert!(traffic.connection_counts().iter().all(|count| *count <= connections_max), "{traffic:?}");
}

#[tokio::test]
async fn protected_commands_log_in_once_and_overlap_their_requests() {
    let node = ProtectedNode::start().await;
    let proxy = CountingProxy::start(node.options("").endpoints).await;

    check_get(&proxy).await;
    check_status_and_diff(&proxy).await;
    check_snapshot(&proxy).await;
    check_apply(&proxy, 11).await;
    check_backup(&proxy, 12).await;
    node.stop().await;
}

/// After the two round trips of TCP and TLS, it takes three.
async fn check_get(proxy: &CountingProxy) {
    proxy.hold_until(LOCATE, 2);
    let connection = operator(proxy).connect(Target::Primary).await.unwrap();
    let request = RangeRequest { key: "key".into(), ..Default::default() };
    connection.call(RequestKind::Read, KvClient::new(connection.channel()).range(request)).await.unwrap();

    let traffic = proxy.take_traffic();
    assert_eq!(traffic.requests, [LOCATE, LOCATE, LOGIN, "KV/Range"]);
    assert_eq!(traffic.connection_counts(), [1]);
}

async fn check_status_and_diff(proxy: &CountingProxy) {
    operator(proxy).status().await.unwrap();
    let mut traffic = proxy.take_traffic();
    assert_eq!(traffic.connection_counts(), [1]);
    traffic.requests.retain(|request| request != LOCATE);
    traffic.requests.sort();
    assert_eq!(traffic.requests, ["Admin/GetCluster", LOGIN, "Admin/Status", "Concur/Read", "Concur/Status", "Maintenance/Status"]);

    operator(proxy).observe().await.unwrap();
    let traffic = proxy.take_traffic();
    assert_eq!(traffic.connection_counts(), [1]);
    assert_eq!(traffic.requests, [LOCATE, "Concur/Read", LOGIN, "Admin/GetCluster", "Admin/Status"]);
}

async fn check_apply(proxy: &CountingProxy, creation_count: usize) {
    let mut system = operator(proxy).export_system().await.unwrap();
    system.namespaces.extend((0..creation_count).map(|index| Namespace::new(format!("tenant{index}"))));
    proxy.take_traffic();

    operator(proxy).apply(&system, &ApplyOptions::default()).await.unwrap();
    let traffic = proxy.take_traffic();
    let creations = traffic.requests.iter().skip_while(|request| *request != CREATE).take_while(|request| *request == CREATE);
    assert_eq!(creations.count(), creation_count, "one listing serves all creations: {traffic:?}");
    assert_eq!(traffic.count(LOGIN), 1);
    assert_eq!(traffic.connection_counts(), [1]);
}

async fn check_snapshot(proxy: &CountingProxy) {
    let directory = tempfile::tempdir().unwrap();
    operator(proxy).save_snapshot(directory.path().join("snapshot"), &Default::default()).await.unwrap();

    let traffic = proxy.take_traffic();
    assert_eq!(traffic.connection_counts(), [1]);
    assert_eq!(traffic.count(LOGIN), 1);
}

async fn check_backup(proxy: &CountingProxy, namespace_count: usize) {
    proxy.hold_until(SNAPSHOT, 8);
    proxy.hold_until(CONFIRM, 8);
    let directory = tempfile::tempdir().unwrap();
    let manifest = operator(proxy).save_backup(&directory, &Default::default()).await.unwrap();
    assert_eq!(manifest.namespaces.len(), namespace_count);
    assert!(manifest.namespaces.is_sorted_by_key(|entry| &entry.name));

    let traffic = proxy.take_traffic();
    assert_eq!(traffic.connection_counts(), [1]);
    assert_eq!(traffic.count(LOGIN), 1);
    assert_eq!(traffic.count(CONFIRM), namespace_count);
}
