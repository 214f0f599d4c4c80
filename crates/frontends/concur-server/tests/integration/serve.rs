//! Tests the listener: plain HTTP and gRPC on one port, limits, and draining.

use std::time::Duration;

use crate::common::{TestNode, TestOptions, http_get};
use bytes::Bytes;
use concur_http::ServeLimits;
use concur_node::handle::InFlightBudget;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_testkit::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::codec::CompressionEncoding;

fn put(value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::from_static(b"k"), value: Bytes::from(vec![b'v'; value_bytes]), ..Default::default() }
}

#[tokio::test]
async fn admin_endpoints_share_the_grpc_port() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(1)).await.expect("the put succeeds");
    assert_eq!(http_get(&node, "/health").await, (200, r#"{"health":"true","reason":""}"#.into()));
    assert_eq!(http_get(&node, "/livez").await, (200, "ok\n".into()));
    let (status, body) = http_get(&node, "/readyz?verbose").await;
    assert!(status == 200 && body.contains("[+]linearizable_read ok"), "{body}");
    assert!(http_get(&node, "/version").await.1.contains(r#""etcdserver":"3.7.0""#));
    assert_eq!(http_get(&node, "/nothing").await.0, 404);
    let (status, metrics_page) = http_get(&node, "/metrics").await;
    assert_eq!(status, 200);
    for line in [
        "etcd_server_has_leader 1",
        "etcd_server_proposals_committed_total 1",
        "etcd_debugging_mvcc_current_revision 2",
        r#"grpc_server_handled_total{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="OK"} 1"#,
    ] {
        assert!(metrics_page.lines().any(|l| l == line), "{line} is not in\n{metrics_page}");
    }
    let metric_types = metrics_page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.rsplit(' ').next());
    assert!(metric_types.into_iter().all(|kind| ["counter", "gauge", "histogram"].contains(&kind)), "{metrics_page}");
    assert!(metrics_page.contains("# TYPE concur_build_info gauge\n") && !metrics_page.contains("# EOF"), "{metrics_page}");
}

/// Makes two gRPC calls with this `:authority`, and returns the ids of the streams that completed.
async fn call_with_authority(node: &TestNode, authority: &[u8]) -> Vec<u8> {
    let frame =
        |kind: u8, flags: u8, stream: u8, payload: &[u8]| [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat();
    let literal = |name: &[u8], text: &[u8]| [name, &[text.len() as u8], text].concat();
    // HPACK (RFC 7541): POST, http, and literals that are added to the dynamic table, with names from the static table where possible.
    let header_fields = [
        &[0x83, 0x86][..],
        &literal(&[0x44], b"/etcdserverpb.KV/Range"),
        &literal(&[0x41], authority),
        &literal(&[0x5f], b"application/grpc"),
        &literal(&[&[0x40, 2][..], b"te"].concat(), b"trailers"),
    ];
    // The second call refers to the dynamic table entries of the first.
    let indexed_headers = [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];
    let body = [0, 0, 0, 0, 3, 10, 1, b'a'];
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let request_frames = [
        &preface[..],
        &frame(4, 0, 0, &[]),
        &frame(1, 4, 1, &header_fields.concat()),
        &frame(0, 1, 1, &body),
        &frame(1, 4, 3, &indexed_headers),
        &frame(0, 1, 3, &body),
    ];
    let mut stream = TcpStream::connect(node.address).await.expect("the client connects");
    stream.write_all(&request_frames.concat()).await.expect("the calls are sent");
    let (mut received, mut offset, mut completed_streams) = (Vec::new(), 0, Vec::new());
    while completed_streams.len() < 2 {
        assert!(stream.read_buf(&mut received).await.expect("a response arrives") > 0, "{received:?}");
        while let Some(&[a, b, c, kind, flags, _, _, _, stream]) = received.get(offset..).and_then(<[u8]>::first_chunk::<9>) {
            let length = 9 + u32::from_be_bytes([0, a, b, c]) as usize;
            if received.len() < offset + length {
                break;
            }
            offset += length;
            // The end of a stream, or its reset.
            if kind == 3 || kind == 1 && flags & 1 != 0 {
                completed_streams.extend((kind == 1).then_some(stream));
                assert_eq!(kind, 1, "{}: the call was reset", String::from_utf8_lossy(authority));
            }
        }
    }
    completed_streams
}

#[tokio::test]
async fn any_authority_is_served() {
    let node = TestNode::start().await;
    for authority in ["127.0.0.1:2379", "http://127.0.0.1:2379", "#initially=[127.0.0.1:2379]", "/run/etcd.sock"] {
        assert_eq!(call_with_authority(&node, authority.as_bytes()).await, [1, 3], "{authority}");
    }
}

#[tokio::test]
async fn compressed_requests_are_read_within_the_limit() {
    let node = TestNode::start().await;
    let channel = node.channel().await;
    let mut kv = KvClient::new(channel.clone()).send_compressed(CompressionEncoding::Gzip);
    assert_eq!(kv.put(put(1 << 20)).await.expect("the put succeeds").into_inner().header.expect("the response has a header").revision, 2);
    let error = kv.put(put(64 << 20)).await.expect_err("the request is small only when compressed");
    assert_eq!(error.code(), Code::ResourceExhausted);
    assert!(error.message().contains("after decompression larger than max"), "{error:?}");
    let mut watch = WatchClient::new(channel).send_compressed(CompressionEncoding::Gzip);
    let create = pb::WatchCreateRequest { key: Bytes::from_static(b"k"), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut responses = watch.watch(tokio_stream::once(create)).await.expect("the stream opens").into_inner();
    assert!(responses.message().await.expect("the stream has no error").expect("the stream has a response").created);
}

#[tokio::test]
async fn health_reports_a_missing_leader() {
    let node = TestNode::start().await;
    node.serving_state.set_leader(0, 1);
    assert_eq!(http_get(&node, "/health").await, (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#.into()));
    assert_eq!(http_get(&node, "/health?serializable=true").await.0, 200);
    assert_eq!(http_get(&node, "/readyz").await.0, 503);
    assert_eq!(http_get(&node, "/readyz?exclude=linearizable_read").await, (200, "ok\n".into()));
    assert_eq!(http_get(&node, "/readyz/data_corruption").await, (200, "ok\n".into()));
    assert_eq!(http_get(&node, "/livez").await.0, 200);
}

#[tokio::test]
async fn connection_limit_rejects_until_one_closes() {
    let serve_limits = ServeLimits { connections_max: 1, ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(1)).await.expect("the put succeeds");
    assert_eq!(http_get(&node, "/livez").await, (503, "too many connections to this server\n".into()));
    let error = KvClient::new(node.channel().await).put(put(1)).await.expect_err("the call fails");
    assert_eq!((error.code(), error.message()), (Code::ResourceExhausted, "too many connections to this server"));
    drop(kv);
    let wait_for_free_slot = async {
        while http_get(&node, "/livez").await.0 != 200 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait_for_free_slot).await.expect("the connection slot is released");
}

#[tokio::test]
async fn commands_in_flight_are_bounded_by_their_bytes() {
    let in_flight_budget = InFlightBudget::new(1000);
    let node = TestNode::start_with(TestOptions { in_flight_budget, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(500)).await.expect("the put succeeds");
    let error = kv.put(put(2000)).await.expect_err("the call fails");
    assert_eq!((error.code(), error.message()), (Code::ResourceExhausted, "etcdserver: too many requests"));
    kv.put(put(500)).await.expect("a rejected command no longer counts");
}

#[tokio::test]
async fn shutdown_closes_idle_connections_and_aborts_the_rest_at_the_deadline() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(1)).await.expect("the put succeeds");
    node.stop_sender.send(true).expect("the server is running");
    assert_eq!(node.server_task.await.expect("the task does not panic").expect("the server stops without an error"), 0);
    assert!(TcpStream::connect(node.address).await.is_err());

    let serve_limits = ServeLimits { drain_time_max: Duration::from_millis(50), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let idle_requests = tokio_stream::pending::<pb::WatchRequest>();
    let mut watch_responses = WatchClient::new(node.channel().await).watch(idle_requests).await.expect("the stream opens").into_inner();
    node.stop_sender.send(true).expect("the server is running");
    assert_eq!(node.server_task.await.expect("the task does not panic").expect("the server stops without an error"), 1);
    assert!(watch_responses.message().await.is_err());
}
