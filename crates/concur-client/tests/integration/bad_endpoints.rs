//! A bad first endpoint only delays a client that also has a good one.

use crate::started::wait_until_started;
use concur::{Cluster, Namespace, System, Timeouts};
use concur_client::admin::etcd::{Connection, RequestKind, Target};
use concur_client::admin::{self, Admin, ErrorKind, Notice};
use concur_client::{Options, Store};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{SnapshotPart, SnapshotRequest};
use concur_proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest, cluster_client::ClusterClient, kv_client::KvClient};
use concur_testkit::TIMEOUT;
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, Streaming};

type Headers = &'static [(&'static str, &'static str)];

const OVERLOAD: Headers = &[
    (":status", "200"),
    ("content-type", "application/grpc"),
    ("grpc-status", "8"),
    ("concur-not-applied", "true"),
    ("grpc-retry-pushback-ms", "50"),
];
const BAD_GATEWAY: Headers = &[(":status", "502"), ("content-type", "text/html")];
const LOST_REPLY: Headers = &[(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "14")];

/// An HTTP/2 server that ends every request with the same headers.
async fn start_mock(headers: Headers) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            tokio::spawn(respond(connection, headers));
        }
    });
    address
}

async fn respond(mut connection: TcpStream, headers: Headers) -> std::io::Result<()> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const END_STREAM: u8 = 1;
    const ACK: u8 = 1;
    const END_HEADERS: u8 = 4;
    let frame = |kind, flags, stream: &[u8], body: &[u8]| [&(body.len() as u32).to_be_bytes()[1..], &[kind, flags], stream, body].concat();
    let literal = |(name, value): &(&str, &str)| [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat();
    let header_block: Vec<u8> = headers.iter().flat_map(literal).collect();

    connection.set_nodelay(true)?;
    connection.read_exact(&mut [0; 24]).await?;
    connection.write_all(&frame(SETTINGS, 0, &[0; 4], &[])).await?;
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await?;
        let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut body).await?;
        let response = match (head[3], head[4]) {
            (SETTINGS, 0) => frame(SETTINGS, ACK, &head[5..], &[]),
            (PING, 0) => frame(PING, ACK, &head[5..], &body),
            (DATA, END_STREAM) => frame(HEADERS, END_STREAM | END_HEADERS, &head[5..], &header_block),
            _ => continue,
        };
        connection.write_all(&response).await?;
    }
}

/// A TCP load balancer that uses its backends in turn.
async fn start_balancer(backends: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for backend in backends.into_iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(backend).await?).await });
        }
    });
    address
}

async fn start_cluster(quorum_size: usize, namespaces: Vec<Namespace>) -> Cluster {
    let heartbeat = Duration::from_millis(50);
    let timeouts = Timeouts { heartbeat, election: 10 * heartbeat, ..Timeouts::default() };
    let cluster = System { quorum_size, namespaces, timeouts, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    cluster
}

fn endpoint(cluster: &Cluster, index: usize) -> String {
    cluster.members()[index].client_addresses()[0].to_string()
}

fn options(endpoints: &[&str]) -> Options {
    Options { timeout: TIMEOUT, ..Options::new(endpoints.iter().copied()) }
}

/// The only survivor of three members, once it has noticed that it has no quorum.
async fn start_cut_off_node() -> Cluster {
    let cluster = start_cluster(3, Vec::new()).await;
    for member in &cluster.members()[1..] {
        member.request_stop();
        member.stopped().await;
    }
    let store = Store::open(options(&[&endpoint(&cluster, 0)])).unwrap();
    let is_leaderless = async || store.client().status().await[0].1.as_ref().is_ok_and(|status| status.groups[0].leader == 0);
    let loses_leader = async {
        while !is_leaderless().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, loses_leader).await.unwrap();
    cluster
}

async fn put(connection: &Connection, key: &str) -> admin::Result {
    let call = |member: Connection| {
        let request = PutRequest { key: key.to_owned().into(), ..Default::default() };
        async move { KvClient::new(member.channel()).put(request).await }
    };
    connection.call_with_failover(RequestKind::Write, call).await.map(drop)
}

/// How often a key was written.
async fn version(connection: &Connection, key: &str) -> admin::Result<i64> {
    let call = |member: Connection| {
        let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
        async move { KvClient::new(member.channel()).range(request).await }
    };
    let range = connection.call_with_failover(RequestKind::Read, call).await?.into_inner();
    Ok(range.kvs.first().map_or(0, |entry| entry.version))
}

/// Makes each kind of call with a new client, which knows nothing about the bad endpoint yet.
async fn check_calls(fault: &str, options: Options) {
    let new_admin = || Admin::open(options.clone()).unwrap();
    let native_calls = async |namespace: &str| {
        let (key, options) = (format!("native {fault}"), Options { namespace: namespace.into(), ..options.clone() });
        Store::open(options.clone()).unwrap().put(key.clone(), "").await.expect(fault);
        let entry = Store::open(options).unwrap().get(key).stamped().await.expect(fault).value;
        assert_eq!(entry.map(|entry| entry.version), Some(1), "{fault}");
    };
    let etcd_calls = async {
        put(&new_admin().connect(Target::Primary).await.expect(fault), fault).await.expect(fault);
        let connection = new_admin().connect(Target::Primary).await.expect(fault);
        assert_eq!(version(&connection, fault).await.expect(fault), 1, "{fault}");
    };
    let administrative_calls = async {
        assert!(new_admin().list().await.expect(fault).namespace("orders").is_some(), "{fault}");
        assert_eq!(new_admin().members("orders").await.expect(fault).members.len(), 1, "{fault}");
        let directory = tempfile::tempdir().unwrap();
        let saved = new_admin().save_snapshot(directory.path().join("snapshot"), &Default::default()).await.expect(fault);
        assert_eq!(saved.endpoint, options.endpoints[1], "{fault}");
    };
    tokio::join!(native_calls("default"), native_calls("orders"), etcd_calls, administrative_calls);
}

#[tokio::test]
async fn every_kind_of_call_passes_a_bad_first_endpoint() {
    let cluster = start_cluster(1, vec![Namespace::new("orders")]).await;
    // A socket that never listens refuses connections, and one that never accepts them hangs.
    let dead_socket = tokio::net::TcpSocket::new_v4().unwrap();
    dead_socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let hung_socket = TcpListener::bind("127.0.0.1:0").await.unwrap();

    let good = endpoint(&cluster, 0);
    let check = |fault, bad: String| check_calls(fault, options(&[&bad, &good]));
    tokio::join!(
        check("dead", dead_socket.local_addr().unwrap().to_string()),
        check("hung", hung_socket.local_addr().unwrap().to_string()),
        check("busy", start_mock(OVERLOAD).await),
        check("proxy of a dead node", start_mock(BAD_GATEWAY).await),
    );
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn lost_quorum_does_not_move_calls_to_another_cluster() {
    let (survivor, other_cluster) = (start_cut_off_node().await, start_cluster(1, vec![Namespace::new("orders")]).await);
    let admin = Admin::open(options(&[&endpoint(&survivor, 0), &endpoint(&other_cluster, 0)])).unwrap();

    // After a failed call, the survivor is probed last.
    for _ in 0..2 {
        let connection = admin.connect(Target::Primary).await.unwrap();
        let members = ClusterClient::new(connection.channel()).member_list(MemberListRequest { linearizable: false }).await;
        assert_eq!(members.unwrap().into_inner().members.len(), 3);
        connection.diagnose(RequestKind::Read, &tonic::Status::unavailable("no leader")).await;
    }
    assert!(admin.list().await.unwrap().namespace("orders").is_none());
    survivor.stop().await.unwrap();
    other_cluster.stop().await.unwrap();
}

#[tokio::test]
async fn client_stays_with_a_cluster_that_has_not_noticed_its_outage() {
    let (own, other) = (start_cluster(1, Vec::new()).await, start_cluster(1, Vec::new()).await);
    let admin = Admin::open(options(&[&endpoint(&own, 0), &endpoint(&other, 0)])).unwrap();
    let connection = admin.connect(Target::Primary).await.unwrap();
    put(&connection, "k").await.unwrap();

    connection.diagnose(RequestKind::Read, &tonic::Status::unavailable("the request timed out")).await;
    for target in [Target::Primary, Target::Namespace("default")] {
        assert_eq!(version(&admin.connect(target).await.unwrap(), "k").await.unwrap(), 1);
    }
    own.stop().await.unwrap();
    other.stop().await.unwrap();
}

#[tokio::test]
async fn only_member_is_found_behind_a_load_balancer_with_a_hung_node() {
    let cluster = start_cluster(3, vec![Namespace { members: vec!["n3".into()], ..Namespace::new("orders") }]).await;
    let hung_socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nodes = (0..3).map(|index| endpoint(&cluster, index));
    let balancer = start_balancer(nodes.chain([hung_socket.local_addr().unwrap().to_string()]).collect()).await;

    let options = Options { namespace: "orders".into(), ..options(&[&balancer]) };
    Store::open(options.clone()).unwrap().put("k", "").await.unwrap();
    let connection = Admin::open(options).unwrap().connect(Target::Namespace("orders")).await.unwrap();
    assert_eq!(version(&connection, "k").await.unwrap(), 1);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn request_for_another_node_is_refused_unapplied() {
    let cluster = start_cluster(1, Vec::new()).await;
    let connection = Admin::open(options(&[&endpoint(&cluster, 0)])).unwrap().connect(Target::Primary).await.unwrap();
    let mut request = tonic::Request::new(PutRequest { key: "k".into(), ..Default::default() });
    request.metadata_mut().insert("concur-node", "other".parse().unwrap());

    let refusal = KvClient::new(connection.channel()).put(request).await.unwrap_err();
    assert!(["concur-not-applied", "concur-other-node"].iter().all(|key| refusal.metadata().contains_key(*key)), "{refusal:?}");
    assert_eq!(version(&connection, "k").await.unwrap(), 0);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn write_without_a_session_is_not_repeated_and_the_next_goes_elsewhere() {
    let cluster = start_cluster(1, Vec::new()).await;
    let admin = Admin::open(options(&[&start_mock(LOST_REPLY).await, &endpoint(&cluster, 0)])).unwrap();

    let error = put(&admin.connect(Target::Primary).await.unwrap(), "k").await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unreachable && error.to_string().contains("it is not known whether"), "{error}");

    let connection = admin.connect(Target::Primary).await.unwrap();
    put(&connection, "k").await.unwrap();
    assert_eq!(version(&connection, "k").await.unwrap(), 1);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn timeout_without_a_quorum_names_that_cause() {
    let cluster = start_cut_off_node().await;
    // On a busy machine, a short timeout may end before the node has responded at all.
    let mut timeout = Duration::from_millis(200);
    let error = loop {
        let store = Store::open(Options { timeout, ..options(&[&endpoint(&cluster, 0)]) }).unwrap();
        match store.client().diagnose(store.put("k", "").await).await.unwrap_err() {
            error if error.kind() == ErrorKind::Unreachable && timeout < TIMEOUT => timeout *= 2,
            error => break error,
        }
    };
    assert!(error.kind() == ErrorKind::NoQuorum && error.to_string().contains("a leader or a quorum"), "{error}");
    cluster.stop().await.unwrap();
}

/// Starts a download that is too large for the connection's buffers, so that the member stays busy until it is dropped.
async fn occupy_with_download(member: &str) -> Streaming<SnapshotPart> {
    let store = Store::open(options(&[member])).unwrap();
    for index in 0..8 {
        store.put(index.to_string(), vec![index; 1 << 20]).await.unwrap();
    }

    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{member}")).unwrap();
    let mut client = ConcurClient::new(endpoint.initial_stream_window_size(1024).connect().await.unwrap());
    let download = client.snapshot(SnapshotRequest::default()).await.unwrap().into_inner();
    assert_eq!(client.snapshot(SnapshotRequest::default()).await.unwrap_err().code(), Code::ResourceExhausted);
    download
}

#[tokio::test]
async fn snapshot_comes_from_another_member_while_one_is_busy() {
    let cluster = start_cluster(2, Vec::new()).await;
    let (busy, idle, directory) = (endpoint(&cluster, 0), endpoint(&cluster, 1), tempfile::tempdir().unwrap());
    let download = occupy_with_download(&busy).await;

    let admin = Admin::open(options(&[&busy, &idle])).unwrap();
    assert_eq!(admin.save_snapshot(directory.path().join("snapshot"), &Default::default()).await.unwrap().endpoint, idle);
    drop(download);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn backup_waits_for_the_only_member() {
    let cluster = start_cluster(1, Vec::new()).await;
    let (member, directory) = (endpoint(&cluster, 0), tempfile::tempdir().unwrap());
    let download = Mutex::new(Some(occupy_with_download(&member).await));

    let admin = Admin::open(options(&[&member])).unwrap().with_listener(move |notice| {
        if matches!(notice, Notice::Note(message) if message.starts_with("waiting for a member")) {
            download.lock().unwrap().take();
        }
    });
    assert_eq!(admin.save_backup(&directory, &Default::default()).await.unwrap().namespaces.len(), 1);
    cluster.stop().await.unwrap();
}
