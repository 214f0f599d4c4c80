//! Exceeds every client-facing limit, and checks the error and that the server keeps serving. `docs/reference/limits.md` lists the limits.
//!
//! With `CONCUR_TEST_ETCD=PATH`, the limits that etcd shares are tested against a real etcd.

use std::time::Duration;

use crate::common::{TestNode, TestOptions};
use crate::test_server::{TIMEOUT, TestServer, assert_error, bytes, put, range, range_all, txn};
use bytes::Bytes;
use concur_etcd_api::EtcdLimits;
use concur_http::ServeLimits;
use concur_kv_service::watch::WatchLimits;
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
const TXN_DEPTH_MAX: usize = 50;

#[tokio::test]
async fn incomplete_headers_time_out() {
    let serve_limits = ServeLimits { header_time_max: Duration::from_millis(100), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let mut slow_client = TcpStream::connect(node.address).await.expect("the client connects");
    slow_client.write_all(b"GET /health HTTP/1.1\r\nHost: no").await.expect("the bytes are sent");
    let mut received = Vec::new();
    let result = tokio::time::timeout(TIMEOUT, slow_client.read_to_end(&mut received)).await.expect("the connection closes in time");
    assert!(result.is_err() || !received.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn connection_without_a_request_is_closed_and_idle_connection_is_kept() {
    let serve_limits = ServeLimits { header_time_max: Duration::from_secs(3), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let connect = || async { TcpStream::connect(node.address).await.expect("the client connects") };
    let mut idle_connection = connect().await;
    let mut kv = KvClient::new(node.channel().await);
    for _ in 0..2 {
        idle_connection.write_all(b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n").await.expect("the request is sent");
        let (mut response, mut buffer) = (Vec::new(), [0; 512]);
        while !response.ends_with(b"ok\n") {
            let read_bytes = tokio::time::timeout(TIMEOUT, idle_connection.read(&mut buffer))
                .await
                .expect("a response arrives in time")
                .expect("the socket is readable");
            assert!(read_bytes > 0, "the connection closed after {:?}", String::from_utf8_lossy(&response));
            response.extend_from_slice(&buffer[..read_bytes]);
        }
        // These connections are newer, so once they are closed the header timeout has also passed for the idle connection.
        let mut unresponsive_connections = Vec::new();
        for sent_bytes in [&b""[..], b"PRI * HTTP/2.0\r\n"] {
            let mut unresponsive_connection = connect().await;
            unresponsive_connection.write_all(sent_bytes).await.expect("the bytes are sent");
            unresponsive_connections.push(unresponsive_connection);
        }
        for mut unresponsive_connection in unresponsive_connections {
            let result = tokio::time::timeout(TIMEOUT, unresponsive_connection.read_to_end(&mut Vec::new())).await;
            drop(result.expect("the connection closes in time"));
        }
        kv.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await.expect("an HTTP/2 connection may be idle indefinitely");
    }
}

#[tokio::test]
async fn frequent_pings_close_the_connection() {
    let node = TestNode::start().await;
    let mut stream = TcpStream::connect(node.address).await.expect("the client connects");
    let mut sent_bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for _ in 0..4 {
        sent_bytes.extend_from_slice(b"\0\0\x08\x06\0\0\0\0\0question");
    }
    stream.write_all(&sent_bytes).await.expect("the pings are sent");
    let mut received = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut received)).await.expect("the connection closes in time");
    assert!(received.ends_with(b"too_many_pings"), "{received:?}");
}

/// Incomplete requests are limited by a memory budget and a timeout.
#[tokio::test]
async fn incomplete_requests_are_bounded_in_memory_and_time() {
    let serve_limits = ServeLimits { unread_bytes_max: 300 << 10, body_time_max: Duration::from_secs(4), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let send_partial_request = || async {
        let mut stream = TcpStream::connect(node.address).await.expect("the client connects");
        let head = b"POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: 900000\r\n\r\n{\"key\":\"YQ==\",\"value\":\"";
        let _ = stream.write_all(&[&head[..], &vec![b'A'; 300 << 10]].concat()).await;
        stream
    };
    let read_status = |mut stream: TcpStream| async move {
        let mut response = Vec::new();
        let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("a response arrives in time");
        String::from_utf8_lossy(&response).split(' ').nth(1).unwrap_or_default().to_owned()
    };
    let first = send_partial_request().await;
    // Only the request that arrives first fits the budget.
    let second = send_partial_request().await;
    let (first, second) = tokio::join!(read_status(first), read_status(second));
    let mut statuses = [first, second];
    statuses.sort();
    assert_eq!(statuses, ["429", "504"]);
    let mut client = KvClient::new(node.channel().await);
    let large_put = pb::PutRequest { key: "a".into(), value: vec![1; 300 << 10].into(), ..Default::default() };
    client.put(large_put).await.expect("the budget was released");
}

/// A large range is read in batches and sent in chunks, but is still one response.
#[tokio::test]
async fn large_range_is_returned_completely() {
    let node = TestNode::start().await;
    let mut client = KvClient::new(node.channel().await);
    let (key_count, batch_size) = (10_000, 100);
    for first_key in (0..key_count).step_by(batch_size) {
        let put = |n| pb::PutRequest { key: format!("k{n:05}").into(), value: format!("{n}").into(), ..Default::default() };
        let ops = (first_key..first_key + batch_size).map(|n| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put(n))) });
        client.txn(pb::TxnRequest { success: ops.collect(), ..Default::default() }).await.expect("the transaction succeeds");
    }
    let request = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let response = client.range(request.clone()).await.expect("a response arrives").into_inner();
    assert_eq!((response.kvs.len(), response.count, response.more), (key_count, key_count as i64, false));
    assert!(response.kvs.iter().enumerate().all(|(n, kv)| kv.key == format!("k{n:05}") && kv.value == format!("{n}")));
    let limited_response = client.range(pb::RangeRequest { limit: 9000, ..request }).await.expect("a response arrives").into_inner();
    assert_eq!((limited_response.kvs.len(), limited_response.count, limited_response.more), (9000, key_count as i64, true));
}

/// A stream above the limit waits in the client until another ends.
#[tokio::test]
async fn streams_of_one_connection_are_bounded() {
    let serve_limits = ServeLimits { streams_max: 2, ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let channel = node.channel().await;
    let range = || pb::RangeRequest { key: "a".into(), ..Default::default() };
    KvClient::new(channel.clone()).range(range()).await.expect("the first call fetches the server's settings");
    let mut open_streams = Vec::new();
    for _ in 0..2 {
        let (requests, request_stream) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
        let request_stream = tokio_stream::wrappers::ReceiverStream::new(request_stream);
        open_streams
            .push((requests, WatchClient::new(channel.clone()).watch(request_stream).await.expect("the stream opens").into_inner()));
    }
    let mut kv = KvClient::new(channel);
    let third_call = tokio::spawn(async move { kv.range(range()).await });
    KvClient::new(node.channel().await).range(range()).await.expect("other connections are unaffected");
    assert!(!third_call.is_finished());
    drop(open_streams);
    tokio::time::timeout(TIMEOUT, third_call)
        .await
        .expect("the call completes in time")
        .expect("the task does not panic")
        .expect("the range succeeds");
}

#[tokio::test]
async fn request_size_is_bounded() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    let large_put = |bytes: usize| pb::PutRequest { value: vec![b'v'; bytes].into(), ..put("a", "") };
    kv.put(large_put((3 << 19) - 512)).await.expect("the put succeeds");
    assert_error(kv.put(large_put(3 << 19)).await, Code::InvalidArgument, "etcdserver: request is too large");
    let request = large_put(3 << 20);
    let text = format!("grpc: received message larger than max ({} vs. 2097152)", request.encoded_len());
    assert_error(kv.put(request).await, Code::ResourceExhausted, &text);
    kv.put(put("a", "v")).await.expect("the server still serves");
}

#[tokio::test]
async fn stream_message_size_is_bounded() {
    let server = TestServer::start().await;
    let create = pb::WatchCreateRequest { key: vec![b'k'; 3 << 20].into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let request = pb::WatchRequest { request_union };
    let text = format!("grpc: received message larger than max ({} vs. 2097152)", request.encoded_len());
    let request_stream = tokio_stream::iter([request]).chain(tokio_stream::pending());
    let stream_result = match WatchClient::new(server.channel().await).watch(request_stream).await {
        Ok(stream) => tokio::time::timeout(TIMEOUT, stream.into_inner().message()).await.expect("the call completes in time"),
        Err(status) => Err(status),
    };
    assert_error(stream_result, Code::ResourceExhausted, &text);
    let small_create = pb::WatchCreateRequest { key: vec![b'k'; 1 << 20].into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(small_create));
    let request_stream = tokio_stream::iter([pb::WatchRequest { request_union }]).chain(tokio_stream::pending());
    let mut watch_responses = WatchClient::new(server.channel().await).watch(request_stream).await.expect("the stream opens").into_inner();
    assert!(watch_responses.message().await.expect("the stream has no error").expect("the stream stays open").created);
}

/// The server rejects an oversized length prefix before it allocates memory for the message.
#[tokio::test]
async fn oversized_length_prefix_allocates_nothing() {
    let server = TestServer::start().await;
    let mut channel = server.channel().await;
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let body = http_body_util::Full::new(Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]));
        let request = http::Request::post(format!("http://{}{path}", server.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(tonic::body::Body::new(body))
            .expect("the HTTP request is valid");
        std::future::poll_fn(|cx| Service::poll_ready(&mut channel, cx)).await.expect("the client connects");
        let response =
            tokio::time::timeout(TIMEOUT, channel.call(request)).await.expect("the call completes in time").expect("a response arrives");
        let grpc_status = response.headers().get("grpc-status").map(|status| status.to_str().expect("the gRPC status is ASCII").to_owned());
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
    kv.txn(puts(128)).await.expect("the transaction succeeds");
    kv.txn(compares(128)).await.expect("the transaction succeeds");
    assert_error(kv.txn(puts(129)).await, Code::InvalidArgument, too_many_ops);
    assert_error(kv.txn(compares(129)).await, Code::InvalidArgument, too_many_ops);
    assert_error(kv.txn(pb::TxnRequest { failure: puts(129).success, ..Default::default() }).await, Code::InvalidArgument, too_many_ops);
    // The limit for a nested list is reduced by the length of the outer list.
    let with_nested_ops = |nested_op_count: usize| {
        let mut outer = puts(127);
        outer.success.push(pb::RequestOp { request: Some(Op::RequestTxn(txn(vec![Op::RequestRange(range("a")); nested_op_count]))) });
        outer
    };
    kv.txn(with_nested_ops(0)).await.expect("the transaction succeeds");
    assert_error(kv.txn(with_nested_ops(1)).await, Code::InvalidArgument, too_many_ops);
    let wrap_in_txns = |innermost, depth: usize| (1..depth).fold(innermost, |inner, _| txn(vec![Op::RequestTxn(inner)]));
    let nested = |depth| wrap_in_txns(txn(vec![]), depth);
    for depth in [1, 2, TXN_DEPTH_MAX] {
        kv.txn(nested(depth)).await.expect("the transaction succeeds");
    }
    for depth in [130, 1000] {
        assert_error(kv.txn(nested(depth)).await, Code::InvalidArgument, too_many_ops);
    }
    if server.node().is_some() {
        let reads = txn(vec![Op::RequestRange(range("a"))]);
        assert_error(kv.txn(wrap_in_txns(reads, TXN_DEPTH_MAX + 1)).await, Code::InvalidArgument, too_many_ops);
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
    let grpc_frame = [&[0][..], &u32::try_from(nested.len()).expect("the length fits in a u32").to_be_bytes(), &nested].concat();
    let mut channel = server.channel().await;
    let request = http::Request::post(format!("http://{}/etcdserverpb.KV/Txn", server.address))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(tonic::body::Body::new(http_body_util::Full::new(Bytes::from(grpc_frame))))
        .expect("the HTTP request is valid");
    std::future::poll_fn(|cx| Service::poll_ready(&mut channel, cx)).await.expect("the client connects");
    let _ = tokio::time::timeout(TIMEOUT, channel.call(request)).await.expect("the call completes in time");
    let nested_json = |depth: usize| r#"{"success":[{"request_txn":"#.repeat(depth) + "{}" + &"}]}".repeat(depth);
    assert_eq!(server.post("/v3/kv/txn", &nested_json(200)).await.0, 400);
    // A real etcd does not read the rest, and the connection breaks.
    if server.node().is_some() {
        let deep_bodies =
            [("/v3/kv/range", "[".repeat(200_000)), ("/v3/kv/put", r#"{"x":"#.repeat(200_000)), ("/v3/kv/txn", nested_json(20_000))];
        for (path, body) in deep_bodies {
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
    for key_bytes in keys {
        kv.put(pb::PutRequest { key: key(key_bytes), ..Default::default() }).await.expect("the put succeeds");
    }
    let mut count_keys = async |from: &[u8], end: &[u8]| {
        kv.range(pb::RangeRequest { key: key(from), range_end: key(end), ..Default::default() })
            .await
            .expect("the range succeeds")
            .into_inner()
            .count
    };
    assert_eq!(count_keys(&[0], &[0]).await, 7, "all");
    assert_eq!(count_keys(&[0xff], &[0]).await, 3, "an open-ended range");
    assert_eq!(count_keys(&[0xff], &[]).await, 1);
    assert_eq!(count_keys(&[0xff], &[0xff, 0xff]).await, 1);
    assert_eq!(count_keys(&[0xff, 0xff, 0xff], &[0]).await, 0);
    assert_eq!(count_keys(b"a", b"a").await, 0);
    assert_eq!(count_keys(b"b", b"a").await, 0);
    assert_eq!(count_keys(b"a", &[0xff]).await, 2);
    let empty_key_message = "etcdserver: key is not provided";
    assert_error(
        kv.range(pb::RangeRequest { range_end: bytes("a"), ..Default::default() }).await,
        Code::InvalidArgument,
        empty_key_message,
    );
    assert_error(kv.put(put("", "v")).await, Code::InvalidArgument, empty_key_message);
    assert_error(
        kv.delete_range(pb::DeleteRangeRequest { range_end: bytes("\0"), ..Default::default() }).await,
        Code::InvalidArgument,
        empty_key_message,
    );
    assert_error(kv.txn(txn(vec![Op::RequestRange(range(""))])).await, Code::InvalidArgument, empty_key_message);
    let mut delete_count = async |from: &[u8], end: &[u8]| {
        let delete = pb::DeleteRangeRequest { key: key(from), range_end: key(end), ..Default::default() };
        kv.delete_range(delete).await.expect("the delete succeeds").into_inner().deleted
    };
    assert_eq!((delete_count(b"b", b"a").await, delete_count(&[0xff, 0xff], &[0]).await, delete_count(&[0], &[0]).await), (0, 2, 5));
}

#[tokio::test]
async fn extreme_numbers_are_handled() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    for value in ["1", "2", "3"] {
        kv.put(put("a", value)).await.expect("the put succeeds");
    }
    let future_revision_message = "etcdserver: mvcc: required revision is a future revision";
    assert_error(kv.range(pb::RangeRequest { revision: i64::MAX, ..range("a") }).await, Code::OutOfRange, future_revision_message);
    for revision in [-1, i64::MIN] {
        let current_range = kv.range(pb::RangeRequest { revision, ..range("a") }).await.expect("the range succeeds").into_inner();
        assert_eq!(&current_range.kvs[0].value[..], b"3", "a negative revision is the current one");
    }
    for limit in [i64::MIN, -1, 0, i64::MAX, i64::MAX - 1] {
        let response = kv.range(pb::RangeRequest { limit, ..range_all() }).await.expect("the range succeeds").into_inner();
        assert_eq!((response.kvs.len(), response.more), (1, false), "{limit}");
    }
    let mut filtered_key_count = async |min, max| {
        let range = pb::RangeRequest { min_mod_revision: min, max_create_revision: max, ..range_all() };
        kv.range(range).await.expect("the range succeeds").into_inner().kvs.len()
    };
    assert_eq!(
        (filtered_key_count(i64::MIN, i64::MAX).await, filtered_key_count(i64::MAX, 0).await, filtered_key_count(0, i64::MIN).await),
        (1, 0, 0)
    );
    let mut compare_succeeds = async |target: CompareTarget, result: CompareResult, request_union: TargetUnion| {
        let compare = pb::Compare {
            key: bytes("a"),
            target: target as i32,
            result: result as i32,
            target_union: Some(request_union),
            ..Default::default()
        };
        kv.txn(pb::TxnRequest { compare: vec![compare], ..Default::default() })
            .await
            .expect("the transaction succeeds")
            .into_inner()
            .succeeded
    };
    use CompareResult::{Greater, Less, NotEqual};
    assert!(compare_succeeds(CompareTarget::Mod, Greater, TargetUnion::ModRevision(i64::MIN)).await);
    assert!(compare_succeeds(CompareTarget::Mod, Less, TargetUnion::ModRevision(i64::MAX)).await);
    assert!(compare_succeeds(CompareTarget::Version, Less, TargetUnion::Version(i64::MAX)).await);
    assert!(compare_succeeds(CompareTarget::Create, Greater, TargetUnion::CreateRevision(i64::MIN)).await);
    assert!(compare_succeeds(CompareTarget::Lease, NotEqual, TargetUnion::Lease(i64::MIN)).await);
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    assert_error(maintenance.hash_kv(pb::HashKvRequest { revision: i64::MAX }).await, Code::OutOfRange, future_revision_message);
    kv.put(put("a", "v")).await.expect("the server still serves");
}

#[tokio::test]
async fn headers_are_bounded() {
    let server = TestServer::start().await;
    let mut request = Request::new(range("a"));
    request.metadata_mut().insert("token", "x".repeat(8 << 10).parse().expect("the token is valid gRPC metadata"));
    server.kv().await.range(request).await.expect("a header within the limit is accepted");
    if server.node().is_some() {
        let mut request = Request::new(range("a"));
        request.metadata_mut().insert("token", "x".repeat(64 << 10).parse().expect("the token is valid gRPC metadata"));
        server.kv().await.range(request).await.expect_err("the call fails");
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
    auth.user_add(user("n".repeat(30 << 10), "p".repeat(72))).await.expect("the user is added");
    auth.role_add(pb::AuthRoleAddRequest { name: "r".repeat(30 << 10) }).await.expect("the role is added");
    assert_error(auth.user_add(user("a".into(), "p".repeat(73))).await, Code::Unknown, "bcrypt: password length exceeds 72 bytes");
    let oversized_name = "n".repeat(3 << 19);
    assert_error(
        auth.role_add(pb::AuthRoleAddRequest { name: oversized_name.clone() }).await,
        Code::InvalidArgument,
        "etcdserver: request is too large",
    );
    let result = auth.authenticate(pb::AuthenticateRequest { name: oversized_name, password: "p".into() }).await;
    assert_error(result, Code::FailedPrecondition, "etcdserver: authentication is not enabled");
}

#[tokio::test]
async fn every_member_address_is_validated() {
    let server = TestServer::start().await;
    let mut members = ClusterClient::new(server.channel().await);
    let mut add = async |urls: Vec<String>| members.member_add(pb::MemberAddRequest { peer_ur_ls: urls, is_learner: true }).await;
    let invalid_urls = "etcdserver: given member URLs are invalid";
    assert_error(add(vec!["http://127.0.0.1:1".into(), "no URL".into()]).await, Code::InvalidArgument, invalid_urls);
    assert_error(add(vec!["no URL".into(); 10_000]).await, Code::InvalidArgument, invalid_urls);
    assert_error(add(vec!["x".repeat(1 << 20)]).await, Code::InvalidArgument, invalid_urls);
}

#[tokio::test]
async fn json_body_size_is_bounded() {
    let server = TestServer::start().await;
    let put_body = |bytes: usize| format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(bytes));
    assert_eq!(server.post("/v3/kv/put", &put_body(1 << 20)).await.0, 200);
    let (status, rejection) = server.post("/v3/kv/put", &put_body(2_200_000)).await;
    assert_eq!((status, &rejection["message"]), (400, &serde_json::json!("etcdserver: request is too large")));
    let (status, rejection) = server.post("/v3/kv/put", &put_body(3_600_000)).await;
    assert_eq!((status, &rejection["code"]), (429, &serde_json::json!(8)), "{rejection}");
    server.kv().await.range(range_all()).await.expect("the server still serves");
}

#[tokio::test]
async fn watches_are_bounded() {
    let watch_limits = WatchLimits { streams_max: 2, watchers_max: 3, ..WatchLimits::default() };
    let node = TestNode::start_with(TestOptions { watch_limits, ..TestOptions::default() }).await;
    let open_stream = async || {
        let (requests, request_stream) = tokio::sync::mpsc::channel(8);
        let request_stream = tokio_stream::wrappers::ReceiverStream::new(request_stream);
        (requests, WatchClient::new(node.channel().await).watch(request_stream).await.expect("the stream opens").into_inner())
    };
    let (requests, mut responses) = open_stream().await;
    let create = || {
        let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
    };
    for _ in 0..3 {
        requests.send(create()).await.expect("the stream is open");
        assert!(!responses.message().await.expect("the stream has no error").expect("the stream stays open").canceled);
    }
    requests.send(create()).await.expect("the stream is open");
    let rejection = responses.message().await.expect("the stream has no error").expect("the stream stays open");
    assert_eq!((rejection.watch_id, rejection.canceled, rejection.cancel_reason.as_str()), (-1, true, "etcdserver: too many requests"));
    let (_second, _second_responses) = open_stream().await;
    let (_third, mut stream_result) = open_stream().await;
    assert_error(stream_result.message().await, Code::ResourceExhausted, "etcdserver: too many requests");
}

#[test]
fn docs_state_the_limits() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/limits.md"))
        .expect("docs/reference/limits.md is readable");
    let (etcd_limits, serve_limits, watch_limits) = (EtcdLimits::default(), ServeLimits::default(), WatchLimits::default());
    let with_thousands_separators = |n: u64| {
        let digits = n.to_string();
        let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(|group| String::from_utf8_lossy(group).into_owned()).collect();
        groups.join(",")
    };
    for (label, limit) in [
        ("request size", format!("{} MiB", etcd_limits.request_bytes_max as f64 / f64::from(1 << 20))),
        ("message size", format!("{} KiB more", etcd_limits.request_overhead_bytes >> 10)),
        ("operations in each list of a transaction", etcd_limits.txn_ops_max.to_string()),
        ("transaction nesting depth", TXN_DEPTH_MAX.to_string()),
        ("lease TTL", format!("{} s to {} s", etcd_limits.lease_ttl_min_s, with_thousands_separators(concur_kv::LEASE_TTL_MAX_S as u64))),
        ("request timeout", format!("{} s", etcd_limits.request_timeout.as_secs())),
        ("connections", with_thousands_separators(serve_limits.connections_max as u64)),
        ("streams per connection", with_thousands_separators(serve_limits.streams_max.into())),
        ("request header size", format!("{} KiB", serve_limits.header_bytes_max >> 10)),
        ("header read timeout", format!("{} s", serve_limits.header_time_max.as_secs())),
        ("HTTP/1 idle timeout", format!("{} min", serve_limits.rest_time_max.as_secs() / 60)),
        ("partially received requests per node", format!("{} MiB", serve_limits.unread_bytes_max >> 20)),
        ("body read timeout", format!("{} s", serve_limits.body_time_max.as_secs())),
        ("client ping interval", format!("{} s", serve_limits.ping_apart_min.as_secs())),
        ("watchers per node", with_thousands_separators(watch_limits.watchers_max as u64)),
        ("watch streams per node", with_thousands_separators(watch_limits.streams_max as u64)),
        ("queued requests per node", with_thousands_separators(PENDING_COMMANDS_MAX as u64)),
        ("in-flight commands per node", format!("{} MiB", IN_FLIGHT_BYTES_MAX >> 20)),
        ("store quota", format!("{} GiB", concur_kv::Config::default().quota_bytes >> 30)),
    ] {
        let row = page.lines().find(|line| line.starts_with(&format!("| {label} |"))).unwrap_or_else(|| panic!("no row for {label}"));
        assert!(row.starts_with(&format!("| {label} | {limit}")), "{label} is {limit}: {row}");
    }
}
