//! `Admin.Requests` has a record of every route's calls, shows each caller only its share, and reveals every loss.

use super::catalog::parse_request;
use super::transport::{Connection, Credentials, Route, methods};
use crate::zookeeper_client::Client;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_bench::ZooKeeperConnection;
use concur_proto::concur::admin::v1::request_record::Outcome;
use concur_proto::concur::admin::v1::{LoginRequest, RequestRecord, RequestsRequest, RequestsResponse, admin_client::AdminClient};
use concur_proto::concur::v1::{ReadRequest, concur_client::ConcurClient};
use concur_proto::etcdserverpb as pb;
use concur_testkit::{Cluster, StartMode, TIMEOUT, grpc, http, text};
use concur_zookeeper::codec::{ConnectRequest, Request, create_mode};
use std::time::Instant;
use tonic::{Code, Status, Streaming};

/// The calls without a record. They name no key of a namespace, except the pipeline, whose calls have their own.
const EXEMPT_CALLS: &str = "Admin. Directory. Measurements. Health. ServerReflection. Pipeline. Concur.Status Concur.Change Concur.Snapshot \
                            Concur.OpenSession";

struct Subscriber(Streaming<RequestsResponse>);

impl Subscriber {
    async fn open(cluster: &Cluster, token: &str, filter: RequestsRequest) -> Result<Self, Status> {
        let mut request = tonic::Request::new(filter);
        if !token.is_empty() {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        Ok(Self(AdminClient::new(grpc::channel(cluster.client_address(0))).requests(request).await?.into_inner()))
    }

    async fn of_writes(cluster: &Cluster, namespace: &str) -> Self {
        let filter = RequestsRequest { namespace: namespace.into(), writes_only: true, ..Default::default() };
        cluster.retry(async || Self::open(cluster, "", filter.clone()).await).await
    }

    /// Reads until a record of this call has arrived.
    async fn read_until(&mut self, call: &str) -> Result<Vec<RequestRecord>, Status> {
        let (mut records, started_at) = (Vec::<RequestRecord>::new(), Instant::now());
        while !records.iter().any(|record| record.call == call) {
            assert!(started_at.elapsed() < TIMEOUT, "no {call} in {records:?}");
            records.extend(self.0.message().await?.unwrap().records);
        }
        Ok(records)
    }
}

fn start_node() -> Cluster {
    let cluster = cluster("request-records", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all();
    cluster.cli().run("put k v");
    cluster
}

fn post(cluster: &Cluster, path: &str, body: &str) {
    let response = http::post(cluster.client_address(0), &format!("/v3/{path}"), body);
    assert!(response.contains("header"), "{response}");
}

/// The API, the call and the key of each successful deletion.
fn deletions(records: &[RequestRecord]) -> Vec<String> {
    let successes = records.iter().filter(|record| record.outcome() == Outcome::Ok && record.revision > 0);
    let operations = successes.flat_map(|record| record.operations.iter().map(move |operation| (record, operation)));
    let deletions = operations.filter(|(_, operation)| operation.action == "delete");
    deletions.map(|(record, operation)| format!("{} {} {}", record.api, record.call, text(&operation.key))).collect()
}

#[tokio::test]
async fn every_route_has_one_record_or_an_exemption() {
    let cluster = start_node();
    let mut subscriber = Subscriber::open(&cluster, "", RequestsRequest::default()).await.unwrap();
    let mut routes = Vec::new();
    for (name, method) in methods().iter().filter(|(name, _)| !EXEMPT_CALLS.split(' ').any(|exempt| name.starts_with(exempt))) {
        let json = match name.as_str() {
            "Watch.Watch" => r#"{"create_request": {"key": "aw=="}}"#,
            "Concur.Watch" => r#"{"create": {"key": "aw=="}}"#,
            "Batches.Run" => r#"{"requests": [{"range": {"key": "aw=="}}], "calls": [{}]}"#,
            // Without these, the calls would wait.
            "Lock.Lock" | "Election.Campaign" => r#"{"lease": 9}"#,
            "Election.Observe" => r#"{"name": "aw=="}"#,
            _ => "{}",
        };
        routes.extend(Route::all_of(method, &parse_request(method, json, "default")));
    }

    cluster.put(0, "k/leader", "").await;
    let probe = ReadRequest { level: -1, ..Default::default() };
    ConcurClient::new(grpc::channel(cluster.client_address(0))).read(probe).await.expect_err("a probe is refused, without a record");
    let connection = Connection::open(cluster.client_address(0)).await;
    for route in &routes {
        let _ = tokio::time::timeout(TIMEOUT, route.call(&connection, "default", &Credentials::default())).await.expect(&route.path);
        cluster.put(0, "separator", "").await;
    }

    let is_separator = |record: &RequestRecord| record.operations.iter().any(|operation| operation.key == "separator");
    let mut records = Vec::new();
    while records.iter().filter(|record| is_separator(record)).count() < routes.len() {
        records.extend(subscriber.read_until("put").await.unwrap().into_iter().filter(|record| record.call != "watch_end"));
    }
    for (route, records) in routes.iter().zip(records[1..].split(is_separator)) {
        assert_eq!(records.iter().filter(|record| record.client.starts_with("127.")).count(), 1, "{}: {records:?}", route.path);
    }
}

#[tokio::test]
async fn each_deletion_of_a_key_has_one_record_with_its_cause() {
    let cluster = start_node();
    for key in ["a", "b", "c", "d"] {
        cluster.put(0, key, "v").await;
    }
    let mut subscriber = Subscriber::of_writes(&cluster, "").await;
    grpc::kv_client(cluster.client_address(0))
        .delete_range(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() })
        .await
        .unwrap();
    post(&cluster, "kv/deleterange", r#"{"key": "Yg=="}"#);
    let options = concur_client::Options { timeout: TIMEOUT, ..concur_client::Options::new(cluster.client_addresses()) };
    let native = concur_client::Store::open(options).unwrap();
    native.delete("c").await.unwrap();
    let branches = r#"{"success": [{"request_delete_range": {"key": "ZA=="}}], "failure": [{"request_delete_range": {"key": "eA=="}}]}"#;
    post(&cluster, "kv/txn", branches);
    // Neither of these deletes a key.
    post(&cluster, "kv/txn", branches);
    post(&cluster, "kv/txn", r#"{"compare": [{"key": "ZA==", "version": 1}], "success": [{"request_delete_range": {"key": "ZA=="}}]}"#);
    post(&cluster, "lease/grant", r#"{"ID": 7, "TTL": 2}"#);
    post(&cluster, "kv/put", r#"{"key": "ZQ==", "lease": 7}"#);

    let expected = ["etcd delete_range a", "etcd delete_range b", "native delete_range c", "etcd txn d", "node lease_expiry e"];
    let records = subscriber.read_until("lease_expiry").await.unwrap();
    assert_eq!(deletions(&records), expected);
    assert_eq!([4, 5].map(|index| &records[index].operations[0].action), ["delete_none", "compare"]);
}

#[tokio::test]
async fn each_deletion_of_a_node_has_one_record_with_its_cause() {
    let mut cluster = cluster("request-records", 1).with_start_mode(StartMode::ZooCfg);
    cluster.set_config("concur.electionTimeout=500\nminSessionTimeout=2000\n");
    cluster.start(0);
    let mut client = Client::connect(cluster.zookeeper_address(0), None).await;
    let mut subscriber = Subscriber::of_writes(&cluster, "zookeeper").await;
    let relative_path = RequestsRequest { namespace: "zookeeper".into(), prefix: "a".into(), ..Default::default() };
    assert_eq!(Subscriber::open(&cluster, "", relative_path).await.err().unwrap().code(), Code::InvalidArgument);

    client.call(Request::Auth { scheme: "digest".into(), credential: "ann:secret".into() }).await;
    client.create("/a", "secret", create_mode::PERSISTENT).await;
    client.create("/b", "secret", create_mode::PERSISTENT).await;
    client.pipeline(&["/a", "/absent"].map(|path| Request::Delete { path: path.into(), version: -1 })).await;
    cluster.cli().run("tree rm /b -n zookeeper");

    let stream = concur_tls::Dialer::default().dial(cluster.zookeeper_address(0)).await.unwrap();
    let connection = ZooKeeperConnection::open(stream, &ConnectRequest { timeout_ms: 2000, ..Default::default() }).await.unwrap();
    Client { connection }.create("/c", "", create_mode::EPHEMERAL).await;

    let records = subscriber.read_until("session_expiry").await.unwrap();
    assert_eq!(deletions(&records), ["zookeeper delete /a", "native delete /b", "node session_expiry /c"]);
    assert_eq!((records[3].user.as_str(), records[3].error.as_str()), ("ann", "no_node"));
    assert!(!format!("{records:?}").contains("secret"));
}

#[tokio::test]
async fn cancelled_write_has_an_unknown_outcome() {
    let mut cluster = cluster("request-records", 2).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.put(0, "k", "v").await;
    cluster.kill(1);
    let mut subscriber = Subscriber::of_writes(&cluster, "").await;

    // The read follows the write on one connection, so the write has started once the read returns.
    let mut writer = grpc::kv_client(cluster.client_address(0));
    let mut reader = writer.clone();
    tokio::select! {
        biased;
        result = writer.put(pb::PutRequest { key: "k".into(), ..Default::default() }) => panic!("{result:?}"),
        _ = reader.range(pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() }) => {}
    }
    let record = &subscriber.read_until("put").await.unwrap()[0];
    assert_eq!((record.outcome(), &record.operations[0].key[..]), (Outcome::Unknown, &b"k"[..]));
}

#[tokio::test]
async fn stopped_subscriber_gets_gaps_for_a_full_queue_and_an_erasure() {
    const CALLS: u64 = 200;
    let cluster = start_node();
    let open = || Subscriber::open(&cluster, "", RequestsRequest { prefix: "k".into(), ..Default::default() });
    let (first, second) = (open().await.unwrap(), open().await.unwrap());
    let range = pb::RangeRequest { key: "k".repeat(300).into(), range_end: "l".repeat(300).into(), ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }; 128];
    let mut client = grpc::kv_client(cluster.client_address(0));
    for _ in 0..CALLS {
        client.txn(pb::TxnRequest { success: success.clone(), ..Default::default() }).await.unwrap();
    }

    let count_records = async |Subscriber(mut stream)| {
        let (mut count, mut next_number, started_at) = (0, 0, Instant::now());
        while next_number < CALLS {
            assert!(started_at.elapsed() < TIMEOUT, "records and gaps add up to {next_number}");
            let response = stream.message().await.unwrap().unwrap();
            count += response.records.iter().filter(|record| record.call == "txn" && record.operations[0].key.len() == 256).count() as u64;
            next_number = response.next_number;
        }
        (count, next_number)
    };
    let (count, next_number) = count_records(first).await;
    assert!(count < CALLS && next_number == CALLS, "{count} records of {next_number}");
    cluster.put(0, "k", "v").await;
    cluster.cli().run("erase k --yes");
    // A full queue has 14 of these records.
    assert!(count_records(second).await.0 + 7 < count);
}

#[tokio::test]
async fn watch_that_precedes_the_subscription_reports_its_lag_and_its_end() {
    let cluster = start_node();
    let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k".into(), ..Default::default() });
    let mut client = pb::watch_client::WatchClient::new(grpc::channel(cluster.client_address(0)));
    let mut watch = client.watch(tokio_stream::iter([pb::WatchRequest { request_union: Some(create) }])).await.unwrap().into_inner();
    watch.message().await.unwrap();
    for _ in 0..16 {
        cluster.put(0, "k", &"v".repeat(1 << 20)).await;
    }

    let mut subscriber = Subscriber::open(&cluster, "", RequestsRequest::default()).await.unwrap();
    assert!(subscriber.read_until("watch_progress").await.unwrap()[0].lag > 0);
    drop(watch);
    subscriber.read_until("watch_end").await.unwrap();
}

#[tokio::test]
async fn stream_shows_only_what_its_caller_may_see_and_ends_with_its_rights() {
    let cluster = start_node();
    let mut anonymous = Subscriber::of_writes(&cluster, "").await;
    let run = |line: &str| cluster.cli().retry(&format!("{line} --user root:pw"));
    for line in ["namespace create other --replicas 1", "user add root:pw", "user grant-role root root", "auth enable"] {
        cluster.cli().retry(line);
    }
    let _ = ["operator add viewer:pw --role viewer", "user add marked-user:pw", "user grant-role marked-user root"].map(run);

    let open = async |name: &str, prefix: &'static str, user: &str| {
        let login = LoginRequest { name: name.into(), password: "pw".into(), ..Default::default() };
        let token = AdminClient::new(grpc::channel(cluster.client_address(0))).login(login).await.unwrap().into_inner().token;
        Subscriber::open(&cluster, &token, RequestsRequest { prefix: prefix.into(), user: user.into(), ..Default::default() }).await
    };
    for (prefix, user) in [("marked", ""), ("", "marked-user")] {
        assert_eq!(open("viewer", prefix, user).await.err().unwrap().code(), Code::PermissionDenied);
    }
    // Viewers cannot take an admin's place.
    anonymous.read_until("put").await.unwrap_err();
    let mut viewers = futures_util::future::try_join_all((0..8).map(|_| open("viewer", "", ""))).await.unwrap();
    assert_eq!(open("viewer", "", "").await.err().unwrap().code(), Code::ResourceExhausted);
    let (mut viewer, mut admin) = (viewers.remove(0), open("marked-user", "marked", "").await.unwrap());

    cluster.cli().run("put marked-key marked-value --user marked-user:pw");
    assert!(!format!("{:?}", viewer.read_until("put").await.unwrap()).contains("marked"));
    let records = format!("{:?}", admin.read_until("put").await.unwrap());
    assert_eq!(["marked-key", "marked-user", "marked-value"].map(|mark| records.contains(mark)), [true, true, false], "{records}");

    let _ = ["user revoke-role marked-user root", "operator remove viewer", "put marked-key later"].map(run);
    for subscriber in [&mut viewer, &mut admin] {
        subscriber.read_until("put").await.unwrap_err();
    }
    assert!(open("marked-user", "", "").await.is_err());
}
