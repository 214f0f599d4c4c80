//! Tests etcd's API over a real socket: revisions, transactions, leases and errors.

use crate::common::{IDENTITY, TestNode, TestOptions};
use bytes::Bytes;
use concur_etcd_api::EtcdLimits;
use concur_kv_service::watch::WatchLimits;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::grpc::health::v1::HealthCheckRequest;
use concur_proto::grpc::health::v1::health_client::HealthClient;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request as Op;
use std::time::{Duration, Instant};
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status};

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), range_end: bytes(end), ..Default::default() }
}

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn error_code_and_text(result: Result<impl Sized, Status>) -> (Code, String) {
    let status = result.err().expect("the call fails");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn writes_increment_the_revision_and_are_readable() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let first_response = kv.put(put("a", "1")).await.expect("the put succeeds").into_inner();
    let header = first_response.header.expect("the response has a header");
    assert_eq!((header.cluster_id, header.member_id, header.revision, header.raft_term), (IDENTITY.cluster, IDENTITY.member, 2, 1));
    let second_response = kv.put(pb::PutRequest { prev_kv: true, ..put("a", "2") }).await.expect("the put succeeds").into_inner();
    assert_eq!(&second_response.prev_kv.expect("the response has the previous value").value[..], b"1");
    kv.put(put("b", "3")).await.expect("the put succeeds");
    let full_range = kv.range(range("a", "\0")).await.expect("the range succeeds").into_inner();
    let summary: Vec<_> = full_range.kvs.iter().map(|kv| (&kv.key[..], &kv.value[..], kv.version, kv.mod_revision)).collect();
    assert_eq!(summary, [(&b"a"[..], &b"2"[..], 2, 3), (&b"b"[..], &b"3"[..], 1, 4)]);
    let past_range = kv.range(pb::RangeRequest { revision: 2, ..range("a", "") }).await.expect("the range succeeds").into_inner();
    assert_eq!((past_range.header.expect("the response has a header").revision, &past_range.kvs[0].value[..]), (4, &b"1"[..]));
    let delete_response = kv.delete_range(pb::DeleteRangeRequest { key: bytes("a"), range_end: bytes("c"), prev_kv: true }).await;
    let delete_response = delete_response.expect("the delete succeeds").into_inner();
    assert_eq!(
        (delete_response.deleted, delete_response.prev_kvs.len(), delete_response.header.expect("the response has a header").revision),
        (2, 2, 5)
    );
    let noop_delete_response =
        kv.delete_range(pb::DeleteRangeRequest { key: bytes("a"), ..Default::default() }).await.expect("the delete succeeds").into_inner();
    assert_eq!((noop_delete_response.deleted, noop_delete_response.header.expect("the response has a header").revision), (0, 5));
}

#[tokio::test]
async fn txn_takes_the_branch_that_its_compares_choose() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: bytes("a"),
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Default::default()
        }],
        success: vec![op(Op::RequestPut(put("a", "1"))), op(Op::RequestRange(range("a", "")))],
        failure: vec![op(Op::RequestRange(pb::RangeRequest { serializable: true, ..range("a", "") }))],
    };
    let first_response = kv.txn(txn.clone()).await.expect("the transaction succeeds").into_inner();
    assert!(first_response.succeeded);
    assert_eq!(first_response.header.expect("the response has a header").revision, 2);
    let Some(pb::response_op::Response::ResponseRange(read)) = &first_response.responses[1].response else { panic!("{first_response:?}") };
    assert_eq!(&read.kvs[0].value[..], b"1", "an operation sees those before it");
    let second_response = kv.txn(txn).await.expect("the transaction succeeds").into_inner();
    assert!(!second_response.succeeded);
    assert_eq!((second_response.header.expect("the response has a header").revision, second_response.responses.len()), (2, 1));
}

#[tokio::test]
async fn txn_operation_limit_is_configurable() {
    let etcd_limits = EtcdLimits { txn_ops_max: 1024, ..EtcdLimits::default() };
    let node = TestNode::start_with(TestOptions { etcd_limits, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    let puts = |count: usize| (0..count).map(|n| op(Op::RequestPut(put(&format!("{n:04}"), "v")))).collect::<Vec<_>>();
    let txn = |success: Vec<pb::RequestOp>| pb::TxnRequest { success, ..Default::default() };
    let response = kv.txn(txn(puts(500))).await.expect("the transaction succeeds").into_inner();
    assert_eq!((response.responses.len(), response.header.expect("the response has a header").revision), (500, 2));
    assert!(response.responses.iter().all(|op_response| matches!(op_response.response, Some(pb::response_op::Response::ResponsePut(_)))));
    let reads = (0..300).map(|n| op(Op::RequestRange(range(&format!("{n:04}"), "")))).collect();
    assert_eq!(kv.txn(txn(reads)).await.expect("the transaction succeeds").into_inner().responses.len(), 300);
    let duplicates = [puts(200), puts(1)].concat();
    let message = "etcdserver: duplicate key given in txn request".to_owned();
    assert_eq!(error_code_and_text(kv.txn(txn(duplicates)).await), (Code::InvalidArgument, message));
    let message = "etcdserver: too many operations in txn request".to_owned();
    assert_eq!(error_code_and_text(kv.txn(txn(puts(1025))).await), (Code::InvalidArgument, message));
}

#[tokio::test]
async fn compare_treats_unknown_enum_values_as_etcd_does() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put("there", "1")).await.expect("the put succeeds");
    let mut compare_succeeds = async |key: &str, target: i32, result: i32| {
        let compare = pb::Compare { key: bytes(key), target, result, ..Default::default() };
        kv.txn(pb::TxnRequest { compare: vec![compare], ..Default::default() })
            .await
            .expect("the transaction succeeds")
            .into_inner()
            .succeeded
    };
    let value = CompareTarget::Value as i32;
    for (result, expected) in [(0, true), (1, false), (2, false), (3, false), (9, true)] {
        assert_eq!(
            (compare_succeeds("there", 9, result).await, compare_succeeds("none", -1, result).await),
            (expected, expected),
            "result {result}"
        );
    }
    assert_eq!(
        (compare_succeeds("there", value, 9).await, compare_succeeds("none", value, 9).await, compare_succeeds("none", 0, -1).await),
        (true, false, true)
    );
}

#[tokio::test]
async fn request_with_two_errors_gets_the_one_that_etcd_finds_first() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let empty_op = pb::RequestOp { request: None };
    let invalid_sort = op(Op::RequestRange(pb::RangeRequest { sort_order: 9, ..range("", "") }));
    let txn = |success: Vec<pb::RequestOp>| pb::TxnRequest { success, ..Default::default() };
    let invalid_argument = Code::InvalidArgument;
    assert_eq!(
        error_code_and_text(kv.txn(txn(vec![empty_op.clone(); 129])).await),
        (invalid_argument, "etcdserver: too many operations in txn request".into())
    );
    assert_eq!(error_code_and_text(kv.txn(txn(vec![empty_op.clone()])).await), (invalid_argument, "etcdserver: key not found".into()));
    assert_eq!(
        error_code_and_text(kv.txn(txn(vec![invalid_sort, empty_op.clone()])).await),
        (invalid_argument, "etcdserver: key is not provided".into())
    );
    let keyless_compare = pb::TxnRequest { compare: vec![pb::Compare::default()], success: vec![empty_op], ..Default::default() };
    assert_eq!(error_code_and_text(kv.txn(keyless_compare).await), (invalid_argument, "etcdserver: key is not provided".into()));
    let invalid_sort = pb::RangeRequest { sort_target: 9, ..range("a", "") };
    assert_eq!(error_code_and_text(kv.range(invalid_sort.clone()).await), (invalid_argument, "etcdserver: invalid sort option".into()));
    assert_eq!(error_code_and_text(kv.range_stream(invalid_sort).await), (invalid_argument, "etcdserver: invalid sort option".into()));
    let sorted_range = pb::RangeRequest { sort_order: 2, min_mod_revision: 1, ..range("a", "") };
    assert_eq!(
        error_code_and_text(kv.range_stream(sorted_range).await),
        (Code::Unimplemented, "RangeStream does not support custom sort orders".into())
    );
    let filtered_range = pb::RangeRequest { min_mod_revision: 1, ..range("a", "") };
    assert_eq!(
        error_code_and_text(kv.range_stream(filtered_range).await),
        (Code::Unimplemented, "RangeStream does not support revision filters".into())
    );
}

#[tokio::test]
async fn errors_have_etcds_codes_and_texts() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut leases = LeaseClient::new(node.channel().await);
    for n in 0..4 {
        kv.put(put("k", &n.to_string())).await.expect("the put succeeds");
    }
    kv.compact(pb::CompactionRequest { revision: 4, physical: true }).await.expect("the compaction succeeds");
    let duplicate_puts = vec![op(Op::RequestPut(put("x", ""))), op(Op::RequestPut(put("x", "")))];
    let too_many_puts = (0..129).map(|n| op(Op::RequestPut(put(&n.to_string(), "")))).collect();
    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let invalid_argument = |text: &str| (Code::InvalidArgument, format!("etcdserver: {text}"));
    assert_eq!(error_code_and_text(kv.range(range("", "")).await), invalid_argument("key is not provided"));
    assert_eq!(error_code_and_text(kv.put(put("", "")).await), invalid_argument("key is not provided"));
    assert_eq!(
        error_code_and_text(kv.put(pb::PutRequest { ignore_value: true, ..put("none", "") }).await),
        invalid_argument("key not found")
    );
    assert_eq!(
        error_code_and_text(kv.put(pb::PutRequest { ignore_value: true, ..put("k", "v") }).await),
        invalid_argument("value is provided")
    );
    assert_eq!(
        error_code_and_text(kv.put(pb::PutRequest { ignore_lease: true, lease: 1, ..put("k", "v") }).await),
        invalid_argument("lease is provided")
    );
    assert_eq!(error_code_and_text(kv.txn(txn(duplicate_puts)).await), invalid_argument("duplicate key given in txn request"));
    assert_eq!(error_code_and_text(kv.txn(txn(too_many_puts)).await), invalid_argument("too many operations in txn request"));
    assert_eq!(error_code_and_text(kv.txn(txn(vec![pb::RequestOp::default()])).await), invalid_argument("key not found"));
    assert_eq!(error_code_and_text(kv.put(put("k", &"v".repeat(3 << 19))).await), invalid_argument("request is too large"));
    let out_of_range = |text: &str| (Code::OutOfRange, format!("etcdserver: {text}"));
    let compacted_error = out_of_range("mvcc: required revision has been compacted");
    assert_eq!(error_code_and_text(kv.range(pb::RangeRequest { revision: 3, ..range("k", "") }).await), compacted_error);
    assert_eq!(error_code_and_text(kv.compact(pb::CompactionRequest { revision: 4, physical: false }).await), compacted_error);
    let future_revision_error = out_of_range("mvcc: required revision is a future revision");
    assert_eq!(error_code_and_text(kv.range(pb::RangeRequest { revision: 99, ..range("k", "") }).await), future_revision_error);
    let lease_not_found_error = (Code::NotFound, "etcdserver: requested lease not found".to_owned());
    assert_eq!(error_code_and_text(kv.put(pb::PutRequest { lease: 77, ..put("k", "v") }).await), lease_not_found_error);
    assert_eq!(error_code_and_text(leases.lease_revoke(pb::LeaseRevokeRequest { id: 77 }).await), lease_not_found_error);
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.expect("the lease is granted");
    let lease_exists_error = (Code::FailedPrecondition, "etcdserver: lease already exists".to_owned());
    assert_eq!(error_code_and_text(leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await), lease_exists_error);
    let ttl_too_large_error = out_of_range("too large lease TTL");
    assert_eq!(error_code_and_text(leases.lease_grant(pb::LeaseGrantRequest { ttl: 9_000_000_001, id: 8 }).await), ttl_too_large_error);
}

#[tokio::test]
async fn lease_is_renewed_and_revocation_deletes_its_keys() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut leases = LeaseClient::new(node.channel().await);
    let started_at = Instant::now();
    let granted_lease = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.expect("the lease is granted").into_inner();
    assert!(granted_lease.id > 0);
    assert_eq!(granted_lease.ttl, 600);
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 8 }).await.expect("the lease is granted");
    kv.put(pb::PutRequest { lease: granted_lease.id, ..put("held", "v") }).await.expect("the put succeeds");
    let requests = tokio_stream::iter([granted_lease.id, 12345].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut responses = leases.lease_keep_alive(requests).await.expect("the stream opens").into_inner();
    let mut ttls = Vec::new();
    while let Some(response) = responses.message().await.expect("a response arrives") {
        ttls.push((response.id, response.ttl));
    }
    assert_eq!(ttls, [(granted_lease.id, 600), (12345, 0)], "an unknown lease has no time to live");
    let info = leases
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: granted_lease.id, keys: true })
        .await
        .expect("the TTL request succeeds")
        .into_inner();
    let ttl_min = 598 - started_at.elapsed().as_secs() as i64;
    assert!((ttl_min..=600).contains(&info.ttl), "{info:?}");
    assert_eq!((info.granted_ttl, &info.keys[0][..]), (600, &b"held"[..]));
    let unknown_lease =
        leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 4, keys: false }).await.expect("a response arrives").into_inner();
    assert_eq!(unknown_lease.ttl, -1);
    let lease_list = leases.lease_leases(pb::LeaseLeasesRequest {}).await.expect("the leases are listed").into_inner();
    assert_eq!(lease_list.leases.len(), 2);
    leases.lease_revoke(pb::LeaseRevokeRequest { id: granted_lease.id }).await.expect("the lease is revoked");
    assert_eq!(kv.range(range("held", "")).await.expect("the range succeeds").into_inner().count, 0);

    let minimum_ttl_lease = leases.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 9 }).await.expect("the lease is granted").into_inner();
    assert_eq!(minimum_ttl_lease.ttl, EtcdLimits::default().lease_ttl_min_s);
}

#[tokio::test]
async fn streamed_range_equals_the_plain_range() {
    let limits = EtcdLimits { range_chunk_bytes: 4 << 10, ..EtcdLimits::default() };
    let node = TestNode::start_with(TestOptions { etcd_limits: limits, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    for n in 0..500 {
        kv.put(put(&format!("k{n:04}"), &"v".repeat(n % 200))).await.expect("the put succeeds");
    }
    for limit in [0, 1, 100, 499, 500, 501] {
        let request = pb::RangeRequest { limit, ..range("k", "l") };
        let plain_response = kv.range(request.clone()).await.expect("the range succeeds").into_inner();
        let mut chunks = kv.range_stream(request).await.expect("the stream opens").into_inner();
        let (mut kvs, mut last_chunk_summary, mut chunk_count) = (Vec::new(), None, 0);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.expect("the chunk arrives without an error").range_response.expect("the chunk has a range response");
            assert!(last_chunk_summary.is_none(), "nothing follows the header");
            chunk_count += 1;
            kvs.extend(chunk.kvs);
            last_chunk_summary = chunk.header.map(|header| (header.revision, chunk.more, chunk.count));
        }
        assert!(chunk_count > 1 || limit == 1, "{limit}");
        assert_eq!(kvs, plain_response.kvs, "{limit}");
        assert_eq!(last_chunk_summary, Some((501, plain_response.more, plain_response.count)), "{limit}");
    }
    let sorted_range = pb::RangeRequest { sort_order: 2, ..range("k", "l") };
    assert_eq!(error_code_and_text(kv.range_stream(sorted_range).await).0, Code::Unimplemented);
}

#[tokio::test]
async fn require_leader_calls_are_rejected_without_a_leader() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut health = HealthClient::new(node.channel().await);
    let check = HealthCheckRequest { service: String::new() };
    assert_eq!(health.check(check.clone()).await.expect("the health check succeeds").into_inner().status, 1);
    node.serving_state.set_leader(0, 2);
    let mut request = Request::new(range("a", ""));
    request.metadata_mut().insert("hasleader", "true".parse().expect("the value is valid gRPC metadata"));
    assert_eq!(error_code_and_text(kv.range(request).await), (Code::Unavailable, "etcdserver: no leader".to_owned()));
    kv.range(pb::RangeRequest { serializable: true, ..range("a", "") }).await.expect("the range succeeds");
    assert_eq!(health.check(check).await.expect("the health check succeeds").into_inner().status, 2);
}

#[tokio::test]
async fn calls_wait_while_a_node_starts() {
    let node = TestNode::start().await;
    node.serving_state.hold_clients();
    node.serving_state.set_leader(0, 2);
    let mut health = HealthClient::new(node.channel().await);
    let mut kv = KvClient::new(node.channel().await);
    let mut request = Request::new(range("a", ""));
    request.metadata_mut().insert("hasleader", "true".parse().expect("the value is valid gRPC metadata"));
    let finish_startup = async {
        // After this round trip, the other calls have arrived.
        crate::common::http_get(&node, "/livez").await;
        node.serving_state.set_leader(crate::common::IDENTITY.member, 3);
        node.serving_state.serve_clients();
    };
    let check = health.check(HealthCheckRequest { service: String::new() });
    let ((code, page), health, range, ()) =
        tokio::join!(crate::common::http_get(&node, "/health"), check, kv.range(request), finish_startup);
    assert_eq!((code, page.contains("true")), (200, true), "{page}");
    assert_eq!(health.expect("the health check succeeds").into_inner().status, 1);
    range.expect("the range succeeds");
}

#[tokio::test]
async fn keep_alives_that_require_a_leader_end_without_one() {
    for (leaderless_ms, should_end) in [(600_000, false), (1, true)] {
        let watch_limits = WatchLimits { leaderless_timeout: Duration::from_millis(leaderless_ms), ..WatchLimits::default() };
        let node = TestNode::start_with(TestOptions { watch_limits, ..TestOptions::default() }).await;
        let mut leases = LeaseClient::new(node.channel().await);
        leases.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 60 }).await.expect("the lease is granted");
        node.serving_state.set_leader(0, 2);
        let (requests, stream) = tokio::sync::mpsc::channel(1);
        let mut request = Request::new(tokio_stream::wrappers::ReceiverStream::new(stream));
        request.metadata_mut().insert("hasleader", "true".parse().expect("the value is valid gRPC metadata"));
        let mut responses = leases.lease_keep_alive(request).await.expect("the stream opens").into_inner();
        if !should_end {
            requests.send(pb::LeaseKeepAliveRequest { id: 7 }).await.expect("the stream is open");
            assert_eq!(responses.message().await.expect("the stream stays open").expect("a response arrives").ttl, 60);
            continue;
        }
        let end_status = responses.message().await.expect_err("the stream ends even while idle");
        assert_eq!((end_status.code(), end_status.message()), (Code::Unavailable, "etcdserver: no leader"));
    }
}

#[tokio::test]
async fn members_status_alarms_and_hashes_are_reported() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    kv.put(put("a", "1")).await.expect("the put succeeds");
    let members = ClusterClient::new(node.channel().await).member_list(pb::MemberListRequest { linearizable: true }).await;
    let members = members.expect("the members are listed").into_inner();
    assert_eq!((members.members[0].id, members.header.expect("the response has a header").revision), (IDENTITY.member, 0));
    let status = maintenance.status(pb::StatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert_eq!((status.leader, status.raft_term, status.version.as_str()), (IDENTITY.member, 1, "3.7.0"));
    assert_eq!(status.db_size_quota, 2 << 30);
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("the hash is computed").into_inner();
    assert_eq!(hash.hash_revision, 2);
    let alarm = |action, alarm| pb::AlarmRequest { action, member_id: 5, alarm };
    let arm_response = maintenance.alarm(alarm(1, 1)).await.expect("the alarm is raised").into_inner();
    assert_eq!((arm_response.alarms.len(), arm_response.alarms[0].member_id, arm_response.alarms[0].alarm), (1, 5, 1));
    let no_space_error = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
    assert_eq!(error_code_and_text(kv.put(put("b", "1")).await), no_space_error);
    maintenance.alarm(alarm(2, 1)).await.expect("the alarm is disarmed");
    kv.put(put("b", "1")).await.expect("the put succeeds");
    assert!(maintenance.alarm(alarm(0, 0)).await.expect("the alarms are listed").into_inner().alarms.is_empty());
}

/// The store arms the alarm itself, with member id 0. Operations that free space still work, and disarming allows writes again.
#[tokio::test]
async fn full_store_rejects_writes_until_disarmed() {
    let store_config = concur_kv::Config { quota_bytes: 4000, ..Default::default() };
    let node = TestNode::start_with(TestOptions { store_config, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    let large_put = || put("k", &"v".repeat(500));
    let no_space_error = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
    let mut write_count = 0;
    let rejection = loop {
        match kv.put(large_put()).await {
            Ok(_) => write_count += 1,
            Err(status) => break (status.code(), status.message().to_owned()),
        }
    };
    assert_eq!(rejection, no_space_error);
    assert!((5..8).contains(&write_count), "{write_count}");
    let alarm = |action, member_id, alarm| pb::AlarmRequest { action, member_id, alarm };
    let alarm_list = maintenance.alarm(alarm(0, 0, 0)).await.expect("the alarms are listed").into_inner();
    assert_eq!((alarm_list.alarms.len(), alarm_list.alarms[0].member_id, alarm_list.alarms[0].alarm), (1, 0, 1));
    let status = maintenance.status(pb::StatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert!(status.errors.iter().any(|error| error.contains("alarm:NOSPACE")), "{:?}", status.errors);
    // Even small writes fail: a lease grant, or a transaction with a put. Transactions that only read or delete succeed.
    let mut leases = LeaseClient::new(node.channel().await);
    assert_eq!(error_code_and_text(leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await), no_space_error);
    let txn = |request| pb::TxnRequest { success: vec![op(request)], ..Default::default() };
    assert_eq!(error_code_and_text(kv.txn(txn(Op::RequestPut(put("k", "")))).await), no_space_error);
    kv.txn(txn(Op::RequestRange(range("k", "")))).await.expect("the read succeeds");
    kv.txn(txn(Op::RequestDeleteRange(pb::DeleteRangeRequest { key: bytes("none"), ..Default::default() })))
        .await
        .expect("the delete succeeds");
    kv.delete_range(pb::DeleteRangeRequest { key: bytes("k"), ..Default::default() }).await.expect("the delete succeeds");
    let revision =
        kv.range(range("k", "")).await.expect("the range succeeds").into_inner().header.expect("the response has a header").revision;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.expect("the compaction succeeds");
    assert_eq!(error_code_and_text(kv.put(put("k", "1")).await), no_space_error, "the alarm stays active until it is disarmed");
    // Another member's alarm, or the type `NONE`, lists nothing and changes nothing.
    for ignored_request in [alarm(2, 5, 1), alarm(2, 0, 0), alarm(1, 0, 0), alarm(2, 0, 2)] {
        assert!(maintenance.alarm(ignored_request).await.expect("the alarm request succeeds").into_inner().alarms.is_empty());
    }
    assert_eq!(maintenance.alarm(alarm(0, 0, 1)).await.expect("the alarms are listed").into_inner().alarms.len(), 1);
    let disarm_response = maintenance.alarm(alarm(2, 0, 1)).await.expect("the alarm is disarmed").into_inner();
    assert_eq!((disarm_response.alarms.len(), disarm_response.alarms[0].member_id), (1, 0));
    kv.put(put("k", "1")).await.expect("the put succeeds");
}

#[tokio::test]
async fn downgrade_is_validated_as_in_etcd() {
    let node = TestNode::start().await;
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    let (validate, enable, cancel) = (0, 1, 2);
    let request = |action, version: &str| pb::DowngradeRequest { action, version: version.into() };
    let format_error = (Code::InvalidArgument, "etcdserver: wrong downgrade target version format".to_owned());
    let target_error = (Code::InvalidArgument, "etcdserver: invalid downgrade target version".to_owned());
    for action in [validate, enable] {
        for version in ["", "3", "x.y", "3.6.0.1", "v3.6"] {
            assert_eq!(error_code_and_text(maintenance.downgrade(request(action, version)).await), format_error, "{version:?}");
        }
        for version in ["3.7", "3.5.0", "3.8.1", "2.6"] {
            assert_eq!(error_code_and_text(maintenance.downgrade(request(action, version)).await), target_error, "{version:?}");
        }
    }
    for version in ["3.6", "3.6.0", "3.6.9"] {
        let response = maintenance.downgrade(request(validate, version)).await.expect("the downgrade target is valid").into_inner();
        assert_eq!((response.version.as_str(), response.header.expect("the response has a header").revision), ("3.7", 1));
    }
    assert_eq!(error_code_and_text(maintenance.downgrade(request(enable, "3.6")).await).0, Code::FailedPrecondition);
    assert_eq!(
        maintenance.downgrade(request(cancel, "")).await.expect("cancelling succeeds without a downgrade in progress").into_inner().version,
        "3.7"
    );
    let status = maintenance.status(pb::StatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert_eq!(status.downgrade_info, Some(pb::DowngradeInfo::default()));
}
