//! Tests of etcd's changes to the KV service: ranges, transactions, compaction and the space quota.

use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pb::request_op::Request as Op;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

use crate::test_server::{TestServer, assert_error, bytes, delete, put, range, range_all, txn};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

pub(crate) async fn range_stream_sends_chunks() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    for n in 0..200 {
        kv.put(put(&format!("k{n:03}"), &"v".repeat(n))).await.expect("the put succeeds");
    }
    let plain_response = kv.range(range_all()).await.expect("the range succeeds").into_inner();
    let mut chunks = kv.range_stream(range_all()).await.expect("the stream opens").into_inner();
    let (mut kvs, mut chunk_count, mut last_chunk_summary) = (Vec::new(), 0, None);
    while let Some(chunk) = chunks.message().await.expect("the chunk arrives without an error") {
        assert!(last_chunk_summary.is_none(), "no chunk follows the one with the header");
        let chunk = chunk.range_response.expect("the chunk has a range response");
        assert!(chunk.header.is_some() || (chunk.count == 0 && !chunk.more), "only the last chunk has `count` and `more`");
        kvs.extend(chunk.kvs);
        chunk_count += 1;
        last_chunk_summary = chunk.header.map(|header| (header.revision, chunk.count));
    }
    assert!(chunk_count > 1);
    assert_eq!((kvs, last_chunk_summary), (plain_response.kvs, Some((201, 200))));
}

pub(crate) async fn range_stream_rejects_sorts_and_filters() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let sorted_range = pb::RangeRequest { sort_order: 2, ..range_all() };
    assert_error(kv.range_stream(sorted_range).await.map(drop), Code::Unimplemented, "RangeStream does not support custom sort orders");
    let filtered_range = pb::RangeRequest { max_create_revision: 1, ..range_all() };
    assert_error(kv.range_stream(filtered_range).await.map(drop), Code::Unimplemented, "RangeStream does not support revision filters");
    assert_error(kv.range_stream(range("")).await.map(drop), Code::InvalidArgument, "etcdserver: key is not provided");
    assert_error(kv.range_stream(pb::RangeRequest { revision: 9, ..range_all() }).await.map(drop), Code::OutOfRange, FUTURE_REVISION);
}

pub(crate) async fn keys_only_omits_leases() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    LeaseClient::new(server.channel().await).lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("the lease is granted");
    kv.put(pb::PutRequest { lease: 7, ..put("a", "v") }).await.expect("the put succeeds");
    let keys_only_range = pb::RangeRequest { keys_only: true, ..range("a") };
    let summarise = |range: pb::RangeResponse| (range.kvs[0].lease, range.kvs[0].version, range.kvs[0].value.len());
    assert_eq!(summarise(kv.range(keys_only_range.clone()).await.expect("the range succeeds").into_inner()), (0, 1, 0));
    let sorted_by_value = pb::RangeRequest { sort_target: 4, ..keys_only_range.clone() };
    assert_eq!(
        summarise(kv.range(sorted_by_value).await.expect("the range succeeds").into_inner()),
        (7, 1, 0),
        "a sort by value loads the whole record"
    );
    assert_eq!(summarise(kv.range(range("a")).await.expect("the range succeeds").into_inner()), (7, 1, 1));
    let response = kv.txn(txn(vec![Op::RequestRange(keys_only_range)])).await.expect("the read succeeds").into_inner();
    let Some(pb::response_op::Response::ResponseRange(response)) = response.responses[0].response.clone() else { panic!("{response:?}") };
    assert_eq!(summarise(response), (0, 1, 0));
}

/// Brings the store to revision 6, compacted at 4.
async fn write_and_compact(server: &TestServer) {
    let mut kv = server.kv().await;
    for n in 0..5 {
        kv.put(put("a", &n.to_string())).await.expect("the put succeeds");
    }
    kv.compact(pb::CompactionRequest { revision: 4, physical: true }).await.expect("the compaction succeeds");
}

pub(crate) async fn txn_checks_revisions_before_writing() {
    let server = TestServer::start().await;
    write_and_compact(&server).await;
    let mut kv = server.kv().await;
    let range_at = |revision| Op::RequestRange(pb::RangeRequest { revision, ..range("a") });
    let put_op = || Op::RequestPut(put("b", "v"));
    for (revision, text) in [(3, COMPACTED), (-1, COMPACTED), (i64::MIN, COMPACTED), (7, FUTURE_REVISION), (i64::MAX, FUTURE_REVISION)] {
        assert_error(kv.txn(txn(vec![put_op(), range_at(revision)])).await, Code::OutOfRange, text);
        assert_error(kv.txn(txn(vec![range_at(revision)])).await, Code::OutOfRange, text);
        let inner = txn(vec![range_at(revision)]);
        assert_error(kv.txn(txn(vec![put_op(), Op::RequestTxn(inner)])).await, Code::OutOfRange, text);
    }
    kv.txn(txn(vec![Op::RequestPut(put("c", "v")), range_at(4), range_at(6)])).await.expect("the transaction succeeds");
    let remaining_range = kv.range(range_all()).await.expect("the range succeeds").into_inner();
    let keys: Vec<_> = remaining_range.kvs.iter().map(|kv| kv.key.clone()).collect();
    assert_eq!((keys, remaining_range.header.expect("the response has a header").revision), (vec![bytes("a"), bytes("c")], 7));
}

pub(crate) async fn failed_read_only_txn_does_not_stop_the_server() {
    let server = TestServer::start().await;
    write_and_compact(&server).await;
    let mut kv = server.kv().await;
    let mut read_only_txn = txn(vec![Op::RequestRange(pb::RangeRequest { revision: 2, ..range("a") })]);
    read_only_txn.failure = read_only_txn.success.clone();
    assert_error(kv.txn(read_only_txn).await, Code::OutOfRange, COMPACTED);
    let mut short_deadline = Request::new(txn(vec![Op::RequestRange(range_all())]));
    short_deadline.set_timeout(std::time::Duration::from_nanos(1));
    let _ = kv.txn(short_deadline).await;
    kv.put(put("a", "v")).await.expect("the server still serves");
}

pub(crate) async fn invalid_sort_options_are_rejected() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let invalid_sort = "etcdserver: invalid sort option";
    for range in [pb::RangeRequest { sort_target: 9, ..range("a") }, pb::RangeRequest { sort_order: -1, ..range("a") }] {
        assert_error(kv.range(range.clone()).await, Code::InvalidArgument, invalid_sort);
        assert_error(kv.txn(txn(vec![Op::RequestRange(range)])).await, Code::InvalidArgument, invalid_sort);
    }
}

pub(crate) async fn non_utf8_client_version_is_rejected() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let mut non_utf8_request = Request::new(range("a"));
    non_utf8_request
        .metadata_mut()
        .insert("client-api-version", MetadataValue::try_from(&b"3.\xff"[..]).expect("the value is valid gRPC metadata"));
    assert_error(kv.range(non_utf8_request).await, Code::InvalidArgument, "etcdserver: invalid client api version");
    kv.range(range("a")).await.expect("the server still serves");
}

pub(crate) async fn full_store_allows_reads_and_deletes() {
    let server = TestServer::start().await;
    let (mut kv, mut maintenance) = (server.kv().await, MaintenanceClient::new(server.channel().await));
    kv.put(put("a", "v")).await.expect("the put succeeds");
    let alarm = |action| pb::AlarmRequest { action, member_id: 5, alarm: 1 };
    maintenance.alarm(alarm(1)).await.expect("the alarm is raised");
    assert_error(kv.put(put("a", "v")).await, Code::ResourceExhausted, NO_SPACE);
    let nested_put = || txn(vec![Op::RequestTxn(txn(vec![Op::RequestPut(put("a", "v"))]))]);
    assert_error(kv.txn(nested_put()).await, Code::ResourceExhausted, NO_SPACE);
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 600 };
    assert_error(LeaseClient::new(server.channel().await).lease_grant(grant).await, Code::ResourceExhausted, NO_SPACE);
    kv.range(range_all()).await.expect("the range succeeds");
    kv.txn(txn(vec![Op::RequestRange(range_all())])).await.expect("the read succeeds");
    kv.txn(txn(vec![Op::RequestTxn(txn(vec![Op::RequestDeleteRange(delete("none"))]))])).await.expect("the delete succeeds");
    kv.delete_range(delete("a")).await.expect("the delete succeeds");
    kv.compact(pb::CompactionRequest { revision: 3, physical: true }).await.expect("the compaction succeeds");
    maintenance.alarm(alarm(2)).await.expect("the alarm is disarmed");
    kv.txn(nested_put()).await.expect("the put succeeds");
}

pub(crate) async fn compaction_revision_is_validated() {
    let server = TestServer::start().await;
    write_and_compact(&server).await;
    let mut kv = server.kv().await;
    let mut compact = async |revision| kv.compact(pb::CompactionRequest { revision, physical: false }).await;
    for (revision, text) in
        [(4, COMPACTED), (0, COMPACTED), (-1, COMPACTED), (i64::MIN, COMPACTED), (7, FUTURE_REVISION), (i64::MAX, FUTURE_REVISION)]
    {
        assert_error(compact(revision).await, Code::OutOfRange, text);
    }
    assert_eq!(compact(6).await.expect("the compaction succeeds").into_inner().header.expect("the response has a header").revision, 6);
}

pub(crate) async fn hash_kv_reports_its_revision() {
    let server = TestServer::start().await;
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    let mut hash = async |revision| maintenance.hash_kv(pb::HashKvRequest { revision }).await;
    let initial_hash = hash(0).await.expect("the hash is computed").into_inner();
    assert_eq!((initial_hash.hash_revision, initial_hash.compact_revision), (1, -1), "nothing was compacted");
    write_and_compact(&server).await;
    let latest_hash = hash(0).await.expect("the hash is computed").into_inner();
    assert_eq!(
        (latest_hash.hash_revision, latest_hash.compact_revision, latest_hash.header.expect("the response has a header").revision),
        (6, 4, 6)
    );
    assert_eq!(hash(6).await.expect("the hash is computed").into_inner().hash, latest_hash.hash);
    let hash_at_5 = hash(5).await.expect("the hash is computed").into_inner();
    assert_eq!(
        (hash_at_5.hash_revision, hash_at_5.compact_revision, hash_at_5.header.expect("the response has a header").revision),
        (5, 4, 6)
    );
    assert_ne!(hash_at_5.hash, latest_hash.hash);
    assert_error(hash(7).await, Code::OutOfRange, FUTURE_REVISION);
    assert_error(hash(3).await, Code::OutOfRange, COMPACTED);
}
