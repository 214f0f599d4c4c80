//! Exceeds every client-facing limit, and checks the error and that the server keeps serving. `docs/etcd.md` lists the limits.
//!
//! With `CONCUR_TEST_ETCD=PATH`, the limits that etcd shares are tested against a real etcd.

use std::time::Duration;

use crate::common::{TestNode, TestOptions};
use crate::test_server::{TIMEOUT, TestServer, assert_error, bytes, put, range, range_all, txn};
use bytes::Bytes;
use concur_etcd_api::EtcdLimits;
use concur_http::ServeLimits;
use concur_kv_service::watch::HubLimits;
use concur_node::handle::IN_FLIGHT_BYTES_MAX;
use concur_node::handle::PENDING_COMMANDS_MAX;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request as Op;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_stream::StreamExt;
use tonic::{Code, Request};
use tower_service::Service;

/// The maximum nesting depth of transactions, including the outermost. Protobuf decoding allows 100 levels, and each transaction takes two.
/// etcd's limit of 128 operations allows more.
const NESTED_MAX: usize = 50;

#[tokio::test]
async fn incomplete_headers_time_out() {
    let serve = ServeLimits { header_time_max: Duration::from_millis(100), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve, ..TestOptions::default() }).await;
    let mut slow = TcpStream::connect(node.address).await.expect("a connection");
    slow.write_all(b"GET /health HTTP/1.1\r\nHost: no").await.expect("the bytes are sent");
    let mut received = Vec::new();
    let result = tokio::time::timeout(TIMEOUT, slow.read_to_end(&mut received)).await.expect("the connection closes in time");
    assert!(result.is_err() || !received.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn silent_connection_is_closed_and_idle_one_is_kept() {
    let serve = ServeLimits { header_time_max: Duration::from_millis(300), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve, ..TestOptions::default() }).await;
    let connect = || async { TcpStream::connect(node.address).await.expect("a connection") };
    let mut idle = connect().await;
    let mut channel = KvClient::new(node.channel().await);
    for _ in 0..2 {
        idle.write_all(b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n").await.expect("the request is sent");
        let (mut response, mut part) = (Vec::new(), [0; 512]);
        while !response.ends_with(b"ok\n") {
            let read = tokio::time::timeout(TIMEOUT, idle.read(&mut part)).await.expect("a response in time").expect("a connection");
            assert!(read > 0, "the connection closed after {:?}", String::from_utf8_lossy(&response));
            response.extend_from_slice(&part[..read]);
        }
        // These connections are newer, so once they are closed the header timeout has also passed for the idle one.
        for sent in [&b""[..], b"PRI * HTTP/2.0\r\n"] {
            let mut silent = connect().await;
            silent.write_all(sent).await.expect("the bytes are sent");
            let result = tokio::time::timeout(TIMEOUT, silent.read_to_end(&mut Vec::new())).await;
            drop(result.expect("the connection closes in time"));
        }
        channel
            .range(pb::RangeRequest { key: "a".into(), ..Default::default() })
            .await
            .expect("an HTTP/2 connection may be idle indefinitely");
    }
}

#[tokio::test]
async fn frequent_pings_close_the_connection() {
    let node = TestNode::start().await;
    let mut stream = TcpStream::connect(node.address).await.expect("a connection");
    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for _ in 0..4 {
        sent.extend_from_slice(b"\0\0\x08\x06\0\0\0\0\0question");
    }
    stream.write_all(&sent).await.expect("the pings are sent");
    let mut received = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut received)).await.expect("the connection closes in time");
    assert!(received.ends_with(b"too_many_pings"), "{received:?}");
}

/// Incomplete requests are limited by a memory budget and a timeout.
#[tokio::test]
async fn incomplete_requests_are_bounded_in_memory_and_time() {
    let serve = ServeLimits { unread_bytes_max: 300 << 10, body_time_max: Duration::from_millis(500), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve, ..TestOptions::default() }).await;
    let begin = || async {
        let mut stream = TcpStream::connect(node.address).await.expect("a connection");
        let head = b"POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: 900000\r\n\r\n{\"key\":\"YQ==\",\"value\":\"";
        let _ = stream.write_all(&[&head[..], &vec![b'A'; 300 << 10]].concat()).await;
        stream
    };
    let status = |mut stream: TcpStream| async move {
        let mut response = Vec::new();
        let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("a response in time");
        String::from_utf8_lossy(&response).split(' ').nth(1).unwrap_or_default().to_owned()
    };
    let first = begin().await;
    // Only the request that arrives first fits the budget.
    let second = begin().await;
    let (first, second) = tokio::join!(status(first), status(second));
    let mut both = [first, second];
    both.sort();
    assert_eq!(both, ["429", "504"]);
    let mut client = KvClient::new(node.channel().await);
    let large = pb::PutRequest { key: "a".into(), value: vec![1; 300 << 10].into(), ..Default::default() };
    client.put(large).await.expect("the budget was released");
}

/// A long range is read in batches and sent in slices, but is still one response.
#[tokio::test]
async fn large_range_is_returned_completely() {
    let node = TestNode::start().await;
    let mut client = KvClient::new(node.channel().await);
    let (keys, batch_size) = (10_000, 100);
    for from in (0..keys).step_by(batch_size) {
        let put = |n| pb::PutRequest { key: format!("k{n:05}").into(), value: format!("{n}").into(), ..Default::default() };
        let ops = (from..from + batch_size).map(|n| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put(n))) });
        client.txn(pb::TxnRequest { success: ops.collect(), ..Default::default() }).await.expect("a transaction");
    }
    let request = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let response = client.range(request.clone()).await.expect("a response").into_inner();
    assert_eq!((response.kvs.len(), response.count, response.more), (keys, keys as i64, false));
    assert!(response.kvs.iter().enumerate().all(|(n, kv)| kv.key == format!("k{n:05}") && kv.value == format!("{n}")));
    let limited = client.range(pb::RangeRequest { limit: 9000, ..request }).await.expect("a response").into_inner();
    assert_eq!((limited.kvs.len(), limited.count, limited.more), (9000, keys as i64, true));
}

/// A stream above the limit waits in the client until another ends.
#[tokio::test]
async fn streams_of_one_connection_are_bounded() {
    let serve = ServeLimits { streams_max: 2, ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve, ..TestOptions::default() }).await;
    let channel = node.channel().await;
    let range = || pb::RangeRequest { key: "a".into(), ..Default::default() };
    KvClient::new(channel.clone()).range(range()).await.expect("the first call fetches the server's settings");
    let mut held = Vec::new();
    for _ in 0..2 {
        let (requests, request_stream) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
        let request_stream = tokio_stream::wrappers::ReceiverStream::new(request_stream);
        held.push((requests, WatchClient::new(channel.clone()).watch(request_stream).await.expect("a stream").into_inner()));
    }
    let mut kv = KvClient::new(channel);
    let third = tokio::spawn(async move { kv.range(range()).await });
    KvClient::new(node.channel().await).range(range()).await.expect("other connections are unaffected");
    assert!(!third.is_finished());
    drop(held);
    tokio::time::timeout(TIMEOUT, third).await.expect("in time").expect("no panic").expect("a range");
}

#[tokio::test]
async fn request_size_is_bounded() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let large = |bytes: usize| pb::PutRequest { value: vec![b'v'; bytes].into(), ..put("a", "") };
    kv.put(large((3 << 19) - 512)).await.expect("a put");
    assert_error(kv.put(large(3 << 19)).await, Code::InvalidArgument, "etcdserver: request is too large");
    let request = large(3 << 20);
    let text = format!("grpc: received message larger than max ({} vs. 2097152)", request.encoded_len());
    assert_error(kv.put(request).await, Code::ResourceExhausted, &text);
    kv.put(put("a", "v")).await.expect("the server still serves");
}

#[tokio::test]
async fn stream_message_size_is_bounded() {
    let server = TestServer::start().await;
    let create = pb::WatchCreateRequest { key: vec![b'k'; 3 << 20].into(), ..Default::default() };
    let union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let request = pb::WatchRequest { request_union: union };
    let text = format!("grpc: received message larger than max ({} vs. 2097152)", request.encoded_len());
    let request_stream = tokio_stream::iter([request]).chain(tokio_stream::pending());
    let ended = match WatchClient::new(server.channel().await).watch(request_stream).await {
        Ok(stream) => tokio::time::timeout(TIMEOUT, stream.into_inner().message()).await.expect("in time"),
        Err(status) => Err(status),
    };
    assert_error(ended, Code::ResourceExhausted, &text);
    let small = pb::WatchCreateRequest { key: vec![b'k'; 1 << 20].into(), ..Default::default() };
    let union = Some(pb::watch_request::RequestUnion::CreateRequest(small));
    let request_stream = tokio_stream::iter([pb::WatchRequest { request_union: union }]).chain(tokio_stream::pending());
    let mut watching = WatchClient::new(server.channel().await).watch(request_stream).await.expect("a stream").into_inner();
    assert!(watching.message().await.expect("a response").expect("no end").created);
}

/// The server rejects an oversized length prefix before it allocates memory for the message.
#[tokio::test]
async fn claimed_length_allocates_nothing() {
    let server = TestServer::start().await;
    let mut channel = server.channel().await;
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let body = http_body_util::Full::new(Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]));
        let request = http::Request::post(format!("http://{}{path}", server.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(tonic::body::Body::new(body))
            .expect("a request");
        std::future::poll_fn(|cx| Service::poll_ready(&mut channel, cx)).await.expect("a connection");
        let response = tokio::time::timeout(TIMEOUT, channel.call(request)).await.expect("in time").expect("a response");
        let grpc_status = response.headers().get("grpc-status").map(|status| status.to_str().expect("a number").to_owned());
        if let Some(grpc_status) = grpc_status {
            assert_ne!(grpc_status, "0", "{path}");
        }
    }
    server.kv().await.range(range_all()).await.expect("the server still serves");
}

#[tokio::test]
async fn txn_length_and_depth_are_bounded() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let too_many_ops = "etcdserver: too many operations in txn request";
    let puts = |count: usize| txn((0..count).map(|n| Op::RequestPut(put(&format!("{n:03}"), ""))).collect());
    let compares =
        |count: usize| pb::TxnRequest { compare: vec![pb::Compare { key: bytes("a"), ..Default::default() }; count], ..Default::default() };
    kv.txn(puts(128)).await.expect("a transaction");
    kv.txn(compares(128)).await.expect("a transaction");
    assert_error(kv.txn(puts(129)).await, Code::InvalidArgument, too_many_ops);
    assert_error(kv.txn(compares(129)).await, Code::InvalidArgument, too_many_ops);
    assert_error(kv.txn(pb::TxnRequest { failure: puts(129).success, ..Default::default() }).await, Code::InvalidArgument, too_many_ops);
    // The limit for a nested list is reduced by the length of the outer list.
    let with_nested_ops = |received: usize| {
        let mut outer = puts(127);
        outer.success.push(pb::RequestOp { request: Some(Op::RequestTxn(txn(vec![Op::RequestRange(range("a")); received]))) });
        outer
    };
    kv.txn(with_nested_ops(0)).await.expect("a transaction");
    assert_error(kv.txn(with_nested_ops(1)).await, Code::InvalidArgument, too_many_ops);
    let wrap_in_txns = |innermost, depth: usize| (1..depth).fold(innermost, |inner, _| txn(vec![Op::RequestTxn(inner)]));
    let nested = |depth| wrap_in_txns(txn(vec![]), depth);
    for depth in [1, 2, NESTED_MAX] {
        kv.txn(nested(depth)).await.expect("a transaction");
    }
    for depth in [130, 1000] {
        assert_error(kv.txn(nested(depth)).await, Code::InvalidArgument, too_many_ops);
    }
    if server.node().is_some() {
        let reads = txn(vec![Op::RequestRange(range("a"))]);
        assert_error(kv.txn(wrap_in_txns(reads, NESTED_MAX + 1)).await, Code::InvalidArgument, too_many_ops);
    }
    kv.put(put("a", "v")).await.expect("the server still serves");
}

/// Nests as deeply as the message size limit allows, which would overflow any stack.
#[tokio::test]
async fn deep_nesting_does_not_overflow_the_stack() {
    let server = TestServer::start().await;
    let mut nested: Vec<u8> = Vec::new();
    // Each length depends on the inner message, so build the encoding backwards and then reverse it.
    while nested.len() < 1 << 20 {
        for tag in [0x22, 0x12] {
            let mut length = Vec::new();
            prost::encoding::encode_varint(nested.len() as u64, &mut length);
            nested.extend(length.iter().rev());
            nested.push(tag);
        }
    }
    nested.reverse();
    let framed = [&[0][..], &u32::try_from(nested.len()).expect("a length").to_be_bytes(), &nested].concat();
    let mut channel = server.channel().await;
    let request = http::Request::post(format!("http://{}/etcdserverpb.KV/Txn", server.address))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(tonic::body::Body::new(http_body_util::Full::new(Bytes::from(framed))))
        .expect("a request");
    std::future::poll_fn(|cx| Service::poll_ready(&mut channel, cx)).await.expect("a connection");
    let _ = tokio::time::timeout(TIMEOUT, channel.call(request)).await.expect("in time");
    let objects = |depth: usize| r#"{"success":[{"request_txn":"#.repeat(depth) + "{}" + &"}]}".repeat(depth);
    assert_eq!(server.post("/v3/kv/txn", &objects(200)).await.0, 400);
    // A real etcd does not read the rest, and the connection breaks.
    if server.node().is_some() {
        let flat = [("/v3/kv/range", "[".repeat(200_000)), ("/v3/kv/put", r#"{"x":"#.repeat(200_000)), ("/v3/kv/txn", objects(20_000))];
        for (path, body) in flat {
            assert_eq!(server.post(path, &body).await.0, 400, "{path}");
        }
    }
    server.kv().await.range(range_all()).await.expect("the server still serves");
}

#[tokio::test]
async fn key_is_any_nonempty_bytes() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let key = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    let keys: [&[u8]; 7] = [&[0], &[0, 0], b"a", b"a\0", &[0xff], &[0xff, 0xff], &[0xff, 0xff, 0]];
    for at in keys {
        kv.put(pb::PutRequest { key: key(at), ..Default::default() }).await.expect("a put");
    }
    let mut count = async |from: &[u8], end: &[u8]| {
        kv.range(pb::RangeRequest { key: key(from), range_end: key(end), ..Default::default() }).await.expect("a range").into_inner().count
    };
    assert_eq!(count(&[0], &[0]).await, 7, "all");
    assert_eq!(count(&[0xff], &[0]).await, 3, "an open-ended range");
    assert_eq!(count(&[0xff], &[]).await, 1);
    assert_eq!(count(&[0xff], &[0xff, 0xff]).await, 1);
    assert_eq!(count(&[0xff, 0xff, 0xff], &[0]).await, 0);
    assert_eq!(count(b"a", b"a").await, 0);
    assert_eq!(count(b"b", b"a").await, 0);
    assert_eq!(count(b"a", &[0xff]).await, 2);
    let empty = "etcdserver: key is not provided";
    assert_error(kv.range(pb::RangeRequest { range_end: bytes("a"), ..Default::default() }).await, Code::InvalidArgument, empty);
    assert_error(kv.put(put("", "v")).await, Code::InvalidArgument, empty);
    assert_error(
        kv.delete_range(pb::DeleteRangeRequest { range_end: bytes("\0"), ..Default::default() }).await,
        Code::InvalidArgument,
        empty,
    );
    assert_error(kv.txn(txn(vec![Op::RequestRange(range(""))])).await, Code::InvalidArgument, empty);
    let mut delete_count = async |from: &[u8], end: &[u8]| {
        let delete = pb::DeleteRangeRequest { key: key(from), range_end: key(end), ..Default::default() };
        kv.delete_range(delete).await.expect("a delete").into_inner().deleted
    };
    assert_eq!((delete_count(b"b", b"a").await, delete_count(&[0xff, 0xff], &[0]).await, delete_count(&[0], &[0]).await), (0, 2, 5));
}

#[tokio::test]
async fn extreme_numbers_are_handled() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    for value in ["1", "2", "3"] {
        kv.put(put("a", value)).await.expect("a put");
    }
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_error(kv.range(pb::RangeRequest { revision: i64::MAX, ..range("a") }).await, Code::OutOfRange, future);
    for revision in [-1, i64::MIN] {
        let now = kv.range(pb::RangeRequest { revision, ..range("a") }).await.expect("a range").into_inner();
        assert_eq!(&now.kvs[0].value[..], b"3", "a negative revision is the current one");
    }
    for limit in [i64::MIN, -1, 0, i64::MAX, i64::MAX - 1] {
        let whole = kv.range(pb::RangeRequest { limit, ..range_all() }).await.expect("a range").into_inner();
        assert_eq!((whole.kvs.len(), whole.more), (1, false), "{limit}");
    }
    let mut filtered = async |min, max| {
        let range = pb::RangeRequest { min_mod_revision: min, max_create_revision: max, ..range_all() };
        kv.range(range).await.expect("a range").into_inner().kvs.len()
    };
    assert_eq!((filtered(i64::MIN, i64::MAX).await, filtered(i64::MAX, 0).await, filtered(0, i64::MIN).await), (1, 0, 0));
    let mut succeeds = async |target: CompareTarget, result: CompareResult, union: TargetUnion| {
        let compare =
            pb::Compare { key: bytes("a"), target: target as i32, result: result as i32, target_union: Some(union), ..Default::default() };
        kv.txn(pb::TxnRequest { compare: vec![compare], ..Default::default() }).await.expect("a transaction").into_inner().succeeded
    };
    use CompareResult::{Greater, Less, NotEqual};
    assert!(succeeds(CompareTarget::Mod, Greater, TargetUnion::ModRevision(i64::MIN)).await);
    assert!(succeeds(CompareTarget::Mod, Less, TargetUnion::ModRevision(i64::MAX)).await);
    assert!(succeeds(CompareTarget::Version, Less, TargetUnion::Version(i64::MAX)).await);
    assert!(succeeds(CompareTarget::Create, Greater, TargetUnion::CreateRevision(i64::MIN)).await);
    assert!(succeeds(CompareTarget::Lease, NotEqual, TargetUnion::Lease(i64::MIN)).await);
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    assert_error(maintenance.hash_kv(pb::HashKvRequest { revision: i64::MAX }).await, Code::OutOfRange, future);
    kv.put(put("a", "v")).await.expect("the server still serves");
}

#[tokio::test]
async fn headers_are_bounded() {
    let server = TestServer::start().await;
    let mut request = Request::new(range("a"));
    request.metadata_mut().insert("token", "x".repeat(8 << 10).parse().expect("a value"));
    server.kv().await.range(request).await.expect("a header within the limit is accepted");
    if server.node().is_some() {
        let mut request = Request::new(range("a"));
        request.metadata_mut().insert("token", "x".repeat(64 << 10).parse().expect("a value"));
        server.kv().await.range(request).await.expect_err("an error");
        let headers = format!("X: {}\r\n", "x".repeat(64 << 10));
        assert_eq!(server.http_request("GET", "/health", &headers, "").await.0, 431);
    }
    server.kv().await.range(range("a")).await.expect("the server still serves");
}

#[tokio::test]
async fn long_names_are_accepted_and_long_passwords_rejected() {
    let server = TestServer::start().await;
    let mut auth = AuthClient::new(server.channel().await);
    let user = |name: String, password: String| pb::AuthUserAddRequest { name, password, ..Default::default() };
    assert_error(auth.user_add(user(String::new(), "p".into())).await, Code::InvalidArgument, "etcdserver: user name is empty");
    assert_error(
        auth.role_add(pb::AuthRoleAddRequest { name: String::new() }).await,
        Code::InvalidArgument,
        "etcdserver: role name is empty",
    );
    auth.user_add(user("n".repeat(30 << 10), "p".repeat(72))).await.expect("a user");
    auth.role_add(pb::AuthRoleAddRequest { name: "r".repeat(30 << 10) }).await.expect("a role");
    assert_error(auth.user_add(user("a".into(), "p".repeat(73))).await, Code::Unknown, "bcrypt: password length exceeds 72 bytes");
    let huge = "n".repeat(3 << 19);
    assert_error(
        auth.role_add(pb::AuthRoleAddRequest { name: huge.clone() }).await,
        Code::InvalidArgument,
        "etcdserver: request is too large",
    );
    let result = auth.authenticate(pb::AuthenticateRequest { name: huge, password: "p".into() }).await;
    assert_error(result, Code::FailedPrecondition, "etcdserver: authentication is not enabled");
}

#[tokio::test]
async fn every_member_address_is_validated() {
    let server = TestServer::start().await;
    let mut members = ClusterClient::new(server.channel().await);
    let mut add = async |urls: Vec<String>| members.member_add(pb::MemberAddRequest { peer_ur_ls: urls, is_learner: true }).await;
    let invalid = "etcdserver: given member URLs are invalid";
    assert_error(add(vec!["http://127.0.0.1:1".into(), "no URL".into()]).await, Code::InvalidArgument, invalid);
    assert_error(add(vec!["no URL".into(); 10_000]).await, Code::InvalidArgument, invalid);
    assert_error(add(vec!["x".repeat(1 << 20)]).await, Code::InvalidArgument, invalid);
}

#[tokio::test]
async fn json_body_size_is_bounded() {
    let server = TestServer::start().await;
    let value = |bytes: usize| format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(bytes));
    assert_eq!(server.post("/v3/kv/put", &value(1 << 20)).await.0, 200);
    let (status, rejection) = server.post("/v3/kv/put", &value(2_200_000)).await;
    assert_eq!((status, &rejection["message"]), (400, &serde_json::json!("etcdserver: request is too large")));
    let (status, rejection) = server.post("/v3/kv/put", &value(3_600_000)).await;
    assert_eq!((status, &rejection["code"]), (429, &serde_json::json!(8)), "{rejection}");
    server.kv().await.range(range_all()).await.expect("the server still serves");
}

#[tokio::test]
async fn watches_are_bounded() {
    let hub = HubLimits { streams_max: 2, watchers_max: 3, ..HubLimits::default() };
    let node = TestNode::start_with(TestOptions { hub, ..TestOptions::default() }).await;
    let open = async || {
        let (requests, request_stream) = tokio::sync::mpsc::channel(8);
        let request_stream = tokio_stream::wrappers::ReceiverStream::new(request_stream);
        (requests, WatchClient::new(node.channel().await).watch(request_stream).await.expect("a stream").into_inner())
    };
    let (requests, mut responses) = open().await;
    let create = || {
        let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
    };
    for _ in 0..3 {
        requests.send(create()).await.expect("the stream is open");
        assert!(!responses.message().await.expect("a response").expect("no end").canceled);
    }
    requests.send(create()).await.expect("the stream is open");
    let rejection = responses.message().await.expect("a response").expect("no end");
    assert_eq!((rejection.watch_id, rejection.canceled, rejection.cancel_reason.as_str()), (-1, true, "etcdserver: too many requests"));
    let (_second, _held) = open().await;
    let (_third, mut ended) = open().await;
    assert_error(ended.message().await, Code::ResourceExhausted, "etcdserver: too many requests");
}

#[test]
fn docs_state_the_limits() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/etcd.md")).expect("the page");
    let table = page.split_once("## Limits").expect("a section on limits").1;
    let (etcd, serve, hub) = (EtcdLimits::default(), ServeLimits::default(), HubLimits::default());
    let number = |n: u64| {
        let digits = n.to_string();
        let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(|group| String::from_utf8_lossy(group).into_owned()).collect();
        groups.join(",")
    };
    for (what, bound) in [
        ("a request", format!("{} MiB", etcd.request_bytes_max as f64 / f64::from(1 << 20))),
        ("a message", format!("{} KiB more", etcd.request_overhead_bytes >> 10)),
        ("operations in each list of a transaction", etcd.txn_ops_max.to_string()),
        ("nested transactions", NESTED_MAX.to_string()),
        ("the time to live of a lease", format!("{} s to {} s", etcd.lease_ttl_s_min, number(concur_kv::LEASE_TTL_MAX_S as u64))),
        ("the time of a request", format!("{} s", etcd.request_time_max.as_secs())),
        ("connections", number(serve.connections_max as u64)),
        ("streams of one connection", number(serve.streams_max.into())),
        ("headers of a request", format!("{} KiB", serve.header_bytes_max >> 10)),
        ("the time that headers may take", format!("{} s", serve.header_time_max.as_secs())),
        ("the time that an HTTP/1 connection is idle", format!("{} min", serve.rest_time_max.as_secs() / 60)),
        ("requests of a node that are still arriving", format!("{} MiB", serve.unread_bytes_max >> 20)),
        ("the time that the body of a request may take", format!("{} s", serve.body_time_max.as_secs())),
        ("time between a client's pings", format!("{} s", serve.ping_apart_min.as_secs())),
        ("watchers of a node", number(hub.watchers_max as u64)),
        ("watch streams of a node", number(hub.streams_max as u64)),
        ("requests that wait in a node", number(PENDING_COMMANDS_MAX as u64)),
        ("commands under way in a node", format!("{} MiB", IN_FLIGHT_BYTES_MAX >> 20)),
        ("the quota of a store", format!("{} GiB", concur_kv::Config::default().quota_bytes >> 30)),
    ] {
        let row = table.lines().find(|line| line.starts_with(&format!("| {what} |"))).unwrap_or_else(|| panic!("no row for {what}"));
        assert!(row.starts_with(&format!("| {what} | {bound}")), "{what} is {bound}: {row}");
    }
}
