//! Pins what earlier releases see of the queries: their paths, headers, statuses and limits, and the checks of the caller.

use super::catalog::*;
use super::enrolment::{
    AnnounceQuery, AuthenticationQuery, ConnectionQuery, EnrolmentGuard, EnrolmentQuery, MoveQuery, NodeStateQuery, PRESENCE_PATH,
};
use super::peer_query::{PeerQuery, QueryReply, path_prefix};
use super::{PeerClient, QueryRouter};
use crate::data_dir::lineage::LineageStore;
use crate::handle::Level;
use crate::peers::{InProcessQueries, QueryHandler};
use bytes::Bytes;
use concur_base::{Epoch, GroupId, Wire};
use concur_directory::{Boot, Lineage};
use concur_measure::WINDOW_MAX;
use concur_store::dir::{DataDir, Owner};
use concur_testkit::TempDir;
use concur_tls::Dialer;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Full};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;

const CLUSTER: u64 = 0xc1;
const MIB: usize = 1 << 20;

#[test]
fn queries_keep_their_paths_and_reply_limits() {
    let id = GroupId(26);
    let window = Duration::from_secs(5);

    check_query(StatusQuery, "Status", "", MIB);
    check_query(MeasurementsQuery { window, namespace: None }, "Measurements", "/5000/all", 8 * MIB);
    check_query(MeasurementsQuery { window, namespace: Some(id) }, "Measurements", "/5000/26", 8 * MIB);
    check_query(ProtectionQuery, "Protection", "", 0);
    check_query(ProtectionSurveyQuery { level: Level::Strong }, "Protection", "/current", MIB);
    check_query(ProtectionSurveyQuery { level: Level::Eventual }, "Protection", "/applied", MIB);
    check_query(SettingsQuery { id, version: 11 }, "Settings", "/26/11", 4096);
    check_query(GroupCallQuery { id, request: Bytes::from_static(&[1, 0xab]) }, "GroupCall", "/26/01ab", MIB);
    check_query(ImportQuery { child: id, node: "n1".into(), request: Bytes::new() }, "Import", "/26/6e31", MIB);
    check_query(super::catalog::ClockQuery, "Clock", "", MIB);
    check_query(RecoveriesQuery, "Recoveries", "", MIB);
    check_query(DirectoryReportQuery, "DirectoryRecovery", "/report", MIB);
    check_query(RecoveryOrder::Recover { operator: "ada".into() }, "DirectoryRecovery", "/recover/97.100.97", MIB);
    check_query(RecoveryOrder::Recover { operator: String::new() }, "DirectoryRecovery", "/recover/", MIB);
    check_query(RecoveryOrder::Follow(Epoch(12)), "DirectoryRecovery", "/follow/12", MIB);
    check_query(RecoveryOrder::Resume, "DirectoryRecovery", "/resume", MIB);
}

#[test]
fn enrolment_queries_keep_their_paths_and_bodies() {
    assert_eq!(PRESENCE_PATH, "/concur.peer.v1.Presence");
    assert_eq!(AnnounceQuery::PATH, "/concur.peer.v1.Announce");
    assert_eq!(AuthenticationQuery::PATH, "/concur.peer.v1.Authentication");
    assert_eq!(NodeStateQuery::PATH, "/concur.peer.v1.NodeState");
    assert_eq!(ConnectionQuery::PATH, "/concur.peer.v1.Connection");
    assert_eq!(MoveQuery::PATH, "/concur.peer.v1.Move");

    let query = MoveQuery { name: "n1".into(), address: "h:1".into(), boot: Boot { incarnation: 7, count: 2 } };
    assert_eq!(query.to_bytes(), &b"\x02n1\x03h:1\x07\x02"[..]);
}

#[test]
fn invalid_arguments_are_rejected_or_limited() {
    assert_eq!(StatusQuery::decode_arguments("/1"), None);
    assert_eq!(ProtectionQuery::decode_arguments("/current"), None);
    assert_eq!(SettingsQuery::decode_arguments("/26/x"), None);
    assert_eq!(GroupCallQuery::decode_arguments("/26/abc"), None);
    assert_eq!(MeasurementsQuery::decode_arguments("/99999999999/all").unwrap().window, WINDOW_MAX);

    assert_eq!(RecoveryOrder::decode_arguments("/report"), None);
    for arguments in ["/follow/x", "/recover/255", "/later-order"] {
        assert_eq!(RecoveryOrder::decode_arguments(arguments), Some(RecoveryOrder::Unknown), "{arguments}");
    }
}

#[test]
fn protection_travels_in_headers() {
    let response = ProtectionReply { is_protected: false, is_unconfirmed: true, has_directory: true }.into_response();
    assert_eq!(response.headers()["concur-protected"], "false");
    assert_eq!(response.headers()["concur-unconfirmed"], "true");
    assert_eq!(response.headers()["concur-has-directory"], "true");
    assert!(response.body().is_empty());

    let of_earlier_release = Response::builder().header("concur-protected", "true").body(Bytes::new()).unwrap();
    let expected = ProtectionReply { is_protected: true, is_unconfirmed: false, has_directory: false };
    assert_eq!(ProtectionReply::from_response(&of_earlier_release), Some(expected));
    assert_eq!(ProtectionReply::from_response(&Response::new(Bytes::new())), None);
}

#[tokio::test]
async fn router_answers_only_its_cluster_and_says_when_it_cannot() {
    let handler = sample_handler();

    let response = handler("/concur.peer.v1.Settings/00000000000000c1/26/3").unwrap()(Body::empty()).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);

    let response = handler("/concur.peer.v1.Protection/00000000000000c1").unwrap()(Body::empty()).await.unwrap();
    assert_eq!(response.status(), StatusCode::MISDIRECTED_REQUEST);

    assert!(handler("/concur.peer.v1.Settings/00000000000000c2/26/3").is_none());
    assert!(handler("/concur.peer.v1.Peer/Stream").is_none());
}

#[tokio::test]
async fn router_passes_a_body_only_to_a_query_that_has_one() {
    let handler = sample_handler();
    let body = || Body::new(Full::new(Bytes::from_static(b"keys")));

    let response = handler("/concur.peer.v1.Import/00000000000000c1/26/6e31").unwrap()(body()).await.unwrap();
    let reply = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(Bytes::from_bytes(&reply).unwrap(), "keys");

    let response = handler("/concur.peer.v1.Settings/00000000000000c1/26/3").unwrap()(body()).await.unwrap();
    assert_eq!(response.status(), StatusCode::MISDIRECTED_REQUEST);
}

#[tokio::test]
async fn client_limits_replies_and_asks_another_history_only_for_recoveries() {
    let temp_dir = TempDir::new("queries");
    let owner = Owner { cluster: CLUSTER, node: 1, name: "n1".into(), incarnation: 7, salt: 9, feature_level: 6 };
    let data_dir = DataDir::open(temp_dir.join("data"), &owner).unwrap();
    let lineage = Arc::new(LineageStore::open(&data_dir).unwrap());

    let handler = sample_handler();
    let network = InProcessQueries::default();
    network.register("n2".into(), &handler);
    let client = PeerClient { link_cluster_id: CLUSTER, lineage, dialer: Dialer::default(), in_process: Some(network) };

    let short = SettingsQuery { id: GroupId(26), version: 3 };
    assert_eq!(client.query("n2", &short).await, Some(Some("xxx".into())));
    assert_eq!(client.query("n2", &SettingsQuery { id: GroupId(26), version: 4096 }).await, None);
    assert_eq!(client.query("n2", &ProtectionQuery).await, None);

    client.lineage.record_refusal("n2", true);
    assert_eq!(client.query("n2", &short).await, None);
    assert!(client.query("n2", &RecoveriesQuery).await.is_some());
}

#[tokio::test]
async fn enrolment_needs_a_node_list_the_cluster_and_its_token() {
    let request = |cluster: u64, token: &str| (cluster, token.to_owned(), "n2".to_owned()).to_bytes();
    let cases = [
        (true, request(CLUSTER, "token"), Ok("n2")),
        (true, Bytes::new(), Err("it cannot decode the request")),
        (true, request(CLUSTER, &"x".repeat(256 << 10)), Err("it cannot decode the request")),
        (false, request(CLUSTER, "token"), Err("it was not started with --nodes; use `concur node add`")),
        (true, request(0xc2, "token"), Err("it belongs to another cluster")),
        (true, request(CLUSTER, "other"), Err("it has a different token; correct --initial-cluster-token")),
    ];

    for (has_node_list, body, expected) in cases {
        let guard = EnrolmentGuard { has_node_list, ..sample_guard() };
        let name = guard.authorize::<NodeStateQuery>(Body::new(Full::new(body))).await.map(|query| query.name);
        assert_eq!(name, expected.map(String::from).map_err(String::from));
    }
}

#[track_caller]
fn check_query<Q: PeerQuery + Debug + PartialEq>(query: Q, name: &str, arguments: &str, reply_bytes_max: usize) {
    assert_eq!(path_prefix::<Q>(CLUSTER), format!("/concur.peer.v1.{name}/00000000000000c1"));
    assert_eq!(query.encode_arguments(), arguments);
    assert_eq!(Q::decode_arguments(arguments), Some(query));
    assert_eq!(Q::REPLY_BYTES_MAX, reply_bytes_max);
}

fn sample_guard() -> EnrolmentGuard {
    EnrolmentGuard { has_node_list: true, link_cluster_id: CLUSTER, cluster_token: "token".into() }
}

/// Its reply to a query for settings has as many characters as the version says. It cannot answer a query for the protection.
fn sample_handler() -> Arc<QueryHandler> {
    let router = QueryRouter::new(sample_guard())
        .route(&(), |(), query: SettingsQuery| async move { Some(Some("x".repeat(query.version as usize))) })
        .route(&(), |(), query: ImportQuery| async move { Some(query.request) })
        .route(&(), |(), _: ProtectionQuery| async { None })
        .route(&(), |(), _: RecoveriesQuery| async { Some((Lineage::default(), Default::default())) });
    Arc::new(router).in_process_handler()
}
