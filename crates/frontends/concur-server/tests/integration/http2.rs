//! Tests a client listener's HTTP/2 server: it responds like the generated services on hyper, coalesces writes, and detects unresponsive
//! clients.

use std::net::SocketAddr;
use std::time::Duration;

use crate::common::{TestNode, TestOptions};
use bytes::Bytes;
use concur_etcd_api::EtcdLimits;
use concur_etcd_api::frontend::EtcdFrontend;
use concur_kv_service::{StoreHandle, TOKEN_TTL};
use concur_node::handle::{GroupRequest, Handle};
use concur_proto::etcdserverpb as pb;

use concur_http::{ServeLimits, Socket, serve};
use concur_testkit::TIMEOUT;
use h2::client::{ResponseFuture, SendRequest};
use http::{HeaderMap, Request};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

/// The preface and empty settings.
const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

async fn bind_socket() -> (Socket, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (Socket { listener: listener.into(), tls: None, traffic: Default::default() }, address)
}

pub(crate) async fn connect(address: SocketAddr) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client
}

pub(crate) fn grpc_frame(message: &impl Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

fn put(value_bytes: usize) -> Vec<u8> {
    grpc_frame(&pb::PutRequest { key: "k".into(), value: vec![7; value_bytes].into(), prev_kv: true, ..Default::default() })
}

fn range() -> Vec<u8> {
    grpc_frame(&pb::RangeRequest { key: "k".into(), ..Default::default() })
}

async fn send_call(client: &SendRequest<Bytes>, method: &str, header: Option<(&str, &str)>, frames: &[Vec<u8>]) -> ResponseFuture {
    let request = Request::post(format!("http://node/etcdserverpb.KV/{method}")).header("content-type", "application/grpc");
    let request = header.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    let (response, mut stream) = client.clone().ready().await.unwrap().send_request(request.body(()).unwrap(), frames.is_empty()).unwrap();
    for (i, frame) in frames.iter().enumerate() {
        stream.send_data(frame.clone().into(), i + 1 == frames.len()).unwrap();
    }
    response
}

/// Reads a response's headers, body and trailers.
pub(crate) async fn read_response(response: ResponseFuture) -> (HeaderMap, Vec<u8>, Option<HeaderMap>) {
    let (head, mut body) = timeout(TIMEOUT, response).await.unwrap().unwrap().into_parts();
    let mut bytes = Vec::new();
    if head.headers.contains_key("grpc-status") {
        return (head.headers, bytes, None);
    }
    while let Some(data) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(data.len()).unwrap();
        bytes.extend(data);
    }
    (head.headers, bytes, body.trailers().await.unwrap())
}

#[tokio::test]
async fn fast_path_matches_the_generated_services() {
    let small_limits = EtcdLimits { request_bytes_max: 100, request_overhead_bytes: 100, ..EtcdLimits::default() };
    for etcd in [EtcdLimits::default(), small_limits] {
        let start = || TestNode::start_with(TestOptions { etcd_limits: etcd.clone(), ..TestOptions::default() });
        let (node, reference_node, (socket, address)) = (start().await, start().await, bind_socket().await);
        tokio::spawn(serve(
            socket,
            EtcdFrontend::new(reference_node.etcd.clone()),
            ServeLimits::default(),
            reference_node.stop_sender.subscribe(),
        ));
        let (fast_path_client, generated_client) = (connect(node.address).await, connect(address).await);
        let headers = [("grpc-encoding", "identity"), ("grpc-encoding", "gzip"), ("grpc-encoding", "br"), ("concur-level", "none")];
        let bodies = [
            vec![put(1)],
            vec![put(150)],
            vec![put(300)],
            vec![put(100_000)],
            vec![range()],
            vec![range(), vec![]],
            vec![vec![], range()],
            vec![range(), range()],
            vec![range(), vec![0]],
            range().chunks(3).map(<[u8]>::to_vec).collect(),
            vec![],
            vec![vec![0; 5]],
            vec![vec![1, 0, 0, 0, 0]],
            vec![vec![0, 0, 0, 0, 9, 1]],
            vec![vec![0, 0, 0, 0, 1, 0xff]],
        ];
        for header in headers.map(Some).into_iter().chain([None]) {
            for (n, body) in bodies.iter().enumerate() {
                for (method, body) in [("Put", body), ("Range", &vec![range()]), ("Range", body), ("Txn", body), ("DeleteRange", body)] {
                    let expected = read_response(send_call(&generated_client, method, header, body).await).await;
                    assert_eq!(
                        read_response(send_call(&fast_path_client, method, header, body).await).await,
                        expected,
                        "{method}, {header:?}, body {n}"
                    );
                }
            }
        }
        assert_eq!(grpc_counters(&node).await, grpc_counters(&reference_node).await);
    }
}

/// The gRPC call counters, from `/metrics` over HTTP/2.
async fn grpc_counters(node: &TestNode) -> std::collections::BTreeSet<String> {
    let request = Request::get("http://node/metrics").body(()).unwrap();
    let (response, _) = connect(node.address).await.send_request(request, true).unwrap();
    let (headers, metrics_page, _) = read_response(response).await;
    assert_eq!(headers["content-length"], metrics_page.len().to_string());
    let is_counter_line = |line: &&str| line.starts_with("grpc_server") && !line.contains("_bucket") && !line.contains("_sum");
    String::from_utf8(metrics_page).unwrap().lines().filter(is_counter_line).map(str::to_owned).collect()
}

#[tokio::test]
async fn responses_are_coalesced_into_few_writes() {
    // The client runs on this thread too, so its writes are counted.
    let write_syscall_count = || {
        let counts = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counts.lines().find_map(|line| line.strip_prefix("syscw: ")?.parse::<usize>().ok())
    };
    let node = TestNode::start().await;
    let client = connect(node.address).await;
    read_response(send_call(&client, "Put", None, &[put(1200)]).await).await;
    let (before, mut responses) = (write_syscall_count(), Vec::new());
    for _ in 0..40 {
        responses.push(send_call(&client, "Range", None, &[range()]).await);
    }
    for response in responses {
        assert!(read_response(response).await.1.len() > 1200);
    }
    // Not every kernel has this counter.
    if let Some((before, after)) = before.zip(write_syscall_count()) {
        assert!(after - before < 10, "{} writes", after - before);
    }
}

#[tokio::test]
async fn cancelled_call_is_dropped_and_shutdown_drains_the_rest() {
    let (handle, mut requests) = Handle::new(8);
    let (store, ..) = StoreHandle::new(handle, TOKEN_TTL);
    let etcd = crate::common::etcd_with_mock_store(store, EtcdLimits::default());
    let ((socket, address), (stop, stop_receiver)) = (bind_socket().await, watch::channel(false));
    let limits = ServeLimits { threads: 2, drain_time_max: TIMEOUT, ..ServeLimits::default() };
    let server_task = tokio::spawn(EtcdFrontend::new(etcd).serve(socket, limits, stop_receiver));
    let client = connect(address).await;
    let (cancelled_call, in_flight_call) =
        (send_call(&client, "Put", None, &[put(1)]).await, send_call(&client, "Put", None, &[put(2)]).await);
    let Some(GroupRequest::Command { reply: mut first_reply, .. }) = requests.recv().await else { panic!("expected a command request") };
    let Some(GroupRequest::Command { reply: second_reply, .. }) = requests.recv().await else { panic!("expected a command request") };
    stop.send(true).unwrap();
    drop(cancelled_call);
    timeout(TIMEOUT, first_reply.closed()).await.unwrap();
    second_reply.send(Err(concur_node::handle::Refused::Busy)).unwrap();
    assert_eq!(tonic::Status::from_header_map(&read_response(in_flight_call).await.0).unwrap().message(), "etcdserver: too many requests");
    assert_eq!(server_task.await.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn write_whose_message_arrives_after_its_headers_is_not_overtaken() {
    let frame = |kind: u8, flags: u8, stream: u8, body: &[u8]| [&[0, 0, body.len() as u8, kind, flags, 0, 0, 0, stream], body].concat();
    let headers = |stream| frame(1, 4, stream, b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x01\x01a\x0f\x10\x10application/grpc");
    let message = |stream: u8| frame(0, 1, stream, &put(stream.into()));
    let (handle, mut requests) = Handle::new(8);
    let etcd = crate::common::etcd_with_mock_store(StoreHandle::new(handle, TOKEN_TTL).0, EtcdLimits::default());
    let ((socket, address), (_stop, stop_receiver)) = (bind_socket().await, watch::channel(false));
    tokio::spawn(EtcdFrontend::new(etcd).serve(socket, ServeLimits::default(), stop_receiver));
    let mut next_command_bytes = async || match timeout(TIMEOUT, requests.recv()).await.unwrap() {
        Some(GroupRequest::Command { body, .. }) => body.len(),
        _ => panic!("expected a command request"),
    };
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(&[CLIENT_PREFACE.to_vec(), headers(1), message(1), headers(3)].concat()).await.unwrap();
    let first_bytes = next_command_bytes().await;
    client.write_all(&[message(3), headers(5), message(5)].concat()).await.unwrap();
    assert_eq!([next_command_bytes().await, next_command_bytes().await], [first_bytes + 2, first_bytes + 4]);
}

#[tokio::test]
async fn keepalive_disconnects_only_unresponsive_clients() {
    let serve_limits =
        ServeLimits { ping_interval: Duration::from_millis(20), ping_time_max: Duration::from_secs(5), ..ServeLimits::default() };
    let node = TestNode::start_with(TestOptions { serve_limits, ..TestOptions::default() }).await;
    let responsive_client = connect(node.address).await;
    let first_response = read_response(send_call(&responsive_client, "Range", None, &[range()]).await).await;
    let (mut unresponsive_client, mut received) = (TcpStream::connect(node.address).await.unwrap(), Vec::new());
    unresponsive_client.write_all(CLIENT_PREFACE).await.unwrap();
    timeout(TIMEOUT, unresponsive_client.read_to_end(&mut received)).await.unwrap().unwrap();
    assert!(received.windows(9).any(|head| head == b"\0\0\x08\x06\0\0\0\0\0"), "no ping in {received:?}");
    assert_eq!(read_response(send_call(&responsive_client, "Range", None, &[range()]).await).await, first_response);
}
