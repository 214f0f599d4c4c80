//! The listener: plain HTTP beside gRPC, limits, draining.

use std::time::Duration;

use crate::common::{Node, Setup, get};
use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_server::handle::store::StoreLimits;
use concur_server::serve::ServeLimits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::codec::CompressionEncoding;

fn put(value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::from_static(b"k"), value: Bytes::from(vec![b'v'; value_bytes]), ..Default::default() }
}

#[tokio::test]
async fn pages_are_served_beside_grpc_on_one_port() {
    let node = Node::start().await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(1)).await.expect("a put");
    assert_eq!(get(&node, "/health").await, (200, r#"{"health":"true","reason":""}"#.into()));
    assert_eq!(get(&node, "/livez").await, (200, "ok\n".into()));
    let (status, body) = get(&node, "/readyz?verbose").await;
    assert!(status == 200 && body.contains("[+]linearizable_read ok"), "{body}");
    assert!(get(&node, "/version").await.1.contains(r#""etcdserver":"3.7.0""#));
    assert_eq!(get(&node, "/nothing").await.0, 404);
    let (status, page) = get(&node, "/metrics").await;
    assert_eq!(status, 200);
    for line in [
        "etcd_server_has_leader 1",
        "etcd_server_proposals_committed_total 1",
        "etcd_debugging_mvcc_current_revision 2",
        r#"grpc_server_handled_total{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="OK"} 1"#,
    ] {
        assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
    }
    let kinds = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.rsplit(' ').next());
    assert!(kinds.into_iter().all(|kind| ["counter", "gauge", "histogram"].contains(&kind)), "{page}");
    assert!(page.contains("# TYPE concur_build_info gauge\n") && !page.contains("# EOF"), "{page}");
}

/// The response to a gRPC call over HTTP/2 with this `:authority`.
async fn call_with_authority(node: &Node, authority: &[u8]) -> Vec<u8> {
    let frame =
        |kind: u8, flags: u8, stream: u8, payload: &[u8]| [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat();
    let literal = |name: &[u8], text: &[u8]| [name, &[text.len() as u8], text].concat();
    // HPACK (RFC 7541): POST, http, and literals that join the table, by the names that both sides know.
    let head = [
        &[0x83, 0x86][..],
        &literal(&[0x44], b"/etcdserverpb.KV/Range"),
        &literal(&[0x41], authority),
        &literal(&[0x5f], b"application/grpc"),
        &literal(&[&[0x40, 2][..], b"te"].concat(), b"trailers"),
    ];
    // The second call refers to what the first one put into the table.
    let again = [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];
    let body = [0, 0, 0, 0, 3, 10, 1, b'a'];
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let sent = [
        &preface[..],
        &frame(4, 0, 0, &[]),
        &frame(1, 4, 1, &head.concat()),
        &frame(0, 1, 1, &body),
        &frame(1, 4, 3, &again),
        &frame(0, 1, 3, &body),
    ];
    let mut stream = TcpStream::connect(node.address).await.expect("a connection");
    stream.write_all(&sent.concat()).await.expect("the calls are sent");
    let (mut came, mut at, mut answered) = (Vec::new(), 0, Vec::new());
    while answered.len() < 2 {
        assert!(stream.read_buf(&mut came).await.expect("an answer") > 0, "{came:?}");
        while let Some(&[a, b, c, kind, flags, _, _, _, stream]) = came.get(at..).and_then(<[u8]>::first_chunk::<9>) {
            let length = 9 + u32::from_be_bytes([0, a, b, c]) as usize;
            if came.len() < at + length {
                break;
            }
            at += length;
            // The end of a stream, or its reset.
            if kind == 3 || kind == 1 && flags & 1 != 0 {
                answered.extend((kind == 1).then_some(stream));
                assert_eq!(kind, 1, "{}: the call was reset", String::from_utf8_lossy(authority));
            }
        }
    }
    answered
}

#[tokio::test]
async fn any_authority_is_served() {
    let node = Node::start().await;
    for authority in ["127.0.0.1:2379", "http://127.0.0.1:2379", "#initially=[127.0.0.1:2379]", "/run/etcd.sock"] {
        assert_eq!(call_with_authority(&node, authority.as_bytes()).await, [1, 3], "{authority}");
    }
}

#[tokio::test]
async fn compressed_requests_are_read_within_the_limit() {
    let node = Node::start().await;
    let channel = node.channel().await;
    let mut kv = KvClient::new(channel.clone()).send_compressed(CompressionEncoding::Gzip);
    assert_eq!(kv.put(put(1 << 20)).await.expect("a put").into_inner().header.expect("a header").revision, 2);
    let refused = kv.put(put(64 << 20)).await.expect_err("it is small on the wire alone");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("after decompression larger than max"), "{refused:?}");
    let mut watch = WatchClient::new(channel).send_compressed(CompressionEncoding::Gzip);
    let create = pb::WatchCreateRequest { key: Bytes::from_static(b"k"), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut told = watch.watch(tokio_stream::once(create)).await.expect("a stream").into_inner();
    assert!(told.message().await.expect("a message").expect("one").created);
}

#[tokio::test]
async fn health_fails_without_a_leader_and_says_why() {
    let node = Node::start().await;
    node.pulse.set_leader(0, 1);
    assert_eq!(get(&node, "/health").await, (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#.into()));
    assert_eq!(get(&node, "/health?serializable=true").await.0, 200);
    assert_eq!(get(&node, "/readyz").await.0, 503);
    assert_eq!(get(&node, "/readyz?exclude=linearizable_read").await, (200, "ok\n".into()));
    assert_eq!(get(&node, "/readyz/data_corruption").await, (200, "ok\n".into()));
    assert_eq!(get(&node, "/livez").await.0, 200);
}

#[tokio::test]
async fn connection_limit_refuses_until_one_closes() {
    let serve = ServeLimits { connections_max: 1, ..ServeLimits::default() };
    let node = Node::start_with(Setup { serve, ..Setup::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(1)).await.expect("a put");
    assert_eq!(get(&node, "/livez").await, (503, "too many connections to this server\n".into()));
    let refused = KvClient::new(node.channel().await).put(put(1)).await.expect_err("a refusal");
    assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, "too many connections to this server"));
    drop(kv);
    let freed = async {
        while get(&node, "/livez").await.0 != 200 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), freed).await.expect("the place is free again");
}

#[tokio::test]
async fn commands_in_flight_are_bounded_by_their_bytes() {
    let handle = StoreLimits { in_flight_bytes_max: 1000, ..StoreLimits::default() };
    let node = Node::start_with(Setup { handle, ..Setup::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(500)).await.expect("a put");
    let refused = kv.put(put(2000)).await.expect_err("a refusal");
    assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, "etcdserver: too many requests"));
    kv.put(put(500)).await.expect("a refused command is not counted any more");
}

#[tokio::test]
async fn stopping_lets_idle_connections_go_and_cuts_the_rest_at_the_deadline() {
    let node = Node::start().await;
    let mut kv = KvClient::new(node.channel().await);
    kv.put(put(1)).await.expect("a put");
    node.stop.send(true).expect("it serves");
    assert_eq!(node.serving.await.expect("no panic").expect("no error"), 0);
    assert!(TcpStream::connect(node.address).await.is_err());

    let serve = ServeLimits { drain_time_max: Duration::from_millis(50), ..ServeLimits::default() };
    let node = Node::start_with(Setup { serve, ..Setup::default() }).await;
    let pending = tokio_stream::pending::<pb::WatchRequest>();
    let mut watching = WatchClient::new(node.channel().await).watch(pending).await.expect("a stream").into_inner();
    node.stop.send(true).expect("it serves");
    assert_eq!(node.serving.await.expect("no panic").expect("no error"), 1);
    assert!(watching.message().await.is_err());
}
