//! Tests how a client listener treats busy connections. The test itself plays the store.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::common::etcd_with_mock_store;
use crate::test_server::{TIMEOUT, put, range_all};
use concur_base::{Epoch, ReplicaId, Wire};
use concur_etcd_api::EtcdLimits;
use concur_etcd_api::frontend::EtcdFrontend;
use concur_http::{ServeLimits, Socket};
use concur_kv::{Command, Config, Kv, Put};
use concur_kv_service::{StoreHandle, TOKEN_TTL};
use concur_node::handle::{ClientId, ConfirmedResult, GroupRequest, Handle, Level, Refused, Stamp};
use concur_proto::etcdserverpb::kv_client::KvClient;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::transport::Channel;

/// The preface and empty settings.
const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

struct MockNode {
    address: SocketAddr,
    store: StoreHandle,
    requests: mpsc::Receiver<GroupRequest<Kv>>,
    _stop_sender: watch::Sender<bool>,
}

impl MockNode {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, (handle, requests)) = (listener.local_addr().unwrap(), Handle::new(8192));
        let ((store, ..), (stop_sender, stop)) = (StoreHandle::new(handle, TOKEN_TTL), watch::channel(false));
        let limits = EtcdLimits { request_timeout: TIMEOUT, ..EtcdLimits::default() };
        let socket = Socket { listener: listener.into(), tls: None, traffic: Default::default() };
        tokio::spawn(EtcdFrontend::new(etcd_with_mock_store(store.clone(), limits)).serve(socket, ServeLimits::default(), stop));
        Self { address, store, requests, _stop_sender: stop_sender }
    }

    async fn client(&self) -> KvClient<Channel> {
        KvClient::connect(format!("http://{}", self.address)).await.unwrap()
    }

    /// The key, the client and the reply channel of the next put.
    async fn next_put(&mut self) -> (String, ClientId, oneshot::Sender<ConfirmedResult>) {
        let request = timeout(TIMEOUT, self.requests.recv()).await.unwrap();
        let Some(GroupRequest::Command { body, client, reply, .. }) = request else { panic!("expected a command") };
        let Ok(Command::Put(put)) = Command::from_bytes(&body) else { panic!("expected a put") };
        (String::from_utf8(put.key.into()).unwrap(), client, reply)
    }

    /// Serves the next read from `kv`.
    async fn serve_read(&mut self, kv: &Kv) {
        let request = timeout(TIMEOUT, self.requests.recv()).await.unwrap();
        let Some(GroupRequest::Read { callback, .. }) = request else { panic!("expected a read") };
        callback(Ok((kv, Stamp { level: Level::Strong, epoch: Epoch(0), position: 1, replica: ReplicaId(0) })));
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Removes the first frame if it is complete, and returns its type and payload.
fn take_frame(bytes: &mut Vec<u8>) -> Option<(u8, Vec<u8>)> {
    let head = bytes.get(..9)?;
    let (kind, end) = (head[3], 9 + u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize);
    (bytes.len() >= end).then(|| (kind, bytes.drain(..end).skip(9).collect()))
}

/// The frames of a connection's put with this index, which is also its key.
fn put_frames(index: u32, grpc_timeout: &str) -> Vec<u8> {
    let literal = |(name, value): (&str, &str)| [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat();
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Put"),
        ("content-type", "application/grpc"),
        ("grpc-timeout", grpc_timeout),
    ];
    let message = put(&index.to_string(), "v").encode_to_vec();
    let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    [frame(1, 4, 2 * index + 1, &headers.map(literal).concat()), frame(0, 1, 2 * index + 1, &body)].concat()
}

#[tokio::test]
async fn pipelined_writes_keep_their_order() {
    let mut node = MockNode::start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let frames = [CLIENT_PREFACE.to_vec(), (0..4000).flat_map(|index| put_frames(index, "30S")).collect()].concat();
    stream.write_all(&frames).await.unwrap();
    let mut replies = Vec::new();
    for index in 0..4000 {
        let (key, _, reply) = node.next_put().await;
        assert_eq!(key, index.to_string());
        replies.push(reply);
    }
}

#[tokio::test]
async fn writes_outside_the_fast_path_are_not_overtaken() {
    let mut node = MockNode::start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let mut frames = CLIENT_PREFACE.to_vec();
    for index in 0..100 {
        let (mut request, id) = (put_frames(index, "30S"), 2 * index + 1);
        let ((_, headers), (_, body)) = (take_frame(&mut request).unwrap(), take_frame(&mut request).unwrap());
        // A message in two frames takes the path through the generated service.
        let data =
            if index % 2 == 0 { [frame(0, 0, id, &body[..3]), frame(0, 1, id, &body[3..])].concat() } else { frame(0, 1, id, &body) };
        frames.extend([frame(1, 4, id, &headers), data].concat());
    }
    stream.write_all(&frames).await.unwrap();
    for index in 0..100 {
        assert_eq!(node.next_put().await.0, index.to_string());
    }
}

#[tokio::test]
async fn cancelled_request_does_not_reach_the_store() {
    let mut node = MockNode::start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let cancel = frame(3, 0, 1, &8_u32.to_be_bytes());
    // The server reads the preface alone, and everything else in its first slice.
    stream.write_all(&[CLIENT_PREFACE, &put_frames(0, "30S"), &cancel, &put_frames(1, "30S")].concat()).await.unwrap();
    assert_eq!(node.next_put().await.0, "1");
}

#[tokio::test]
async fn each_connection_is_a_client_of_its_own() {
    let mut node = MockNode::start().await;
    let (first, second, mut ids) = (node.client().await, node.client().await, Vec::new());
    // The large value takes the path through the generated service.
    for (mut client, value) in [(first.clone(), "v".to_owned()), (first, "v".repeat(100_000)), (second, "v".to_owned())] {
        tokio::spawn(async move { client.put(put("k", &value)).await });
        ids.push(node.next_put().await.1);
    }
    assert!(ids[0] == ids[1] && ids[0] != ids[2] && !ids.contains(&ClientId(0)), "{ids:?}");
}

#[tokio::test]
async fn gateway_rejection_has_a_retry_delay_and_a_cause() {
    let mut node = MockNode::start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let request = b"POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Length: 14\r\n\r\n{\"key\":\"aw==\"}";
    stream.write_all(request).await.unwrap();
    let (_, client, reply) = node.next_put().await;
    assert_ne!(client, ClientId(0));
    reply.send(Err(Refused::Busy)).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    for part in ["HTTP/1.1 429", "grpc-retry-pushback-ms: 200\r\n", "grpc-metadata-concur-cause: queue\r\n", "too many requests"] {
        assert!(response.contains(part), "{response}");
    }
}

#[tokio::test]
async fn lasting_backlog_is_rejected_and_then_closed() {
    let mut node = MockNode::start().await;
    let mut stream = std::net::TcpStream::connect(node.address).unwrap();
    stream.set_nonblocking(true).unwrap();
    // The client sends frames of an unknown type, which are slow to read and have no effect. It never acknowledges a ping.
    let filler = frame(0xee, 0, 0, &[]).repeat(4000);
    let (mut unsent, mut received, mut put_indexes) = (CLIENT_PREFACE.to_vec(), Vec::new(), 0..);
    // It shares the server's thread and refills the socket after every slice, so the backlog does not depend on the scheduler.
    let flood_until_goaway = async {
        let mut rejection_count = 0;
        loop {
            while let Ok(sent_bytes) = stream.write(&unsent) {
                unsent.drain(..sent_bytes);
                if unsent.is_empty() {
                    unsent = [&filler[..], &put_frames(put_indexes.next().unwrap(), "100m")].concat();
                }
            }
            // This ends with an error once the socket is empty.
            let _ = stream.read_to_end(&mut received);
            while let Some((kind, payload)) = take_frame(&mut received) {
                match kind {
                    // Accepted puts get no reply, so every response is a rejection.
                    1 => rejection_count += 1,
                    7 => return (rejection_count, payload),
                    _ => {}
                }
            }
            tokio::task::yield_now().await;
        }
    };
    let (rejection_count, goaway) = timeout(TIMEOUT, flood_until_goaway).await.unwrap();
    assert!(rejection_count > 0);
    let last_stream = u32::from_be_bytes(goaway[..4].try_into().unwrap()) as usize;
    assert!(node.requests.len() + rejection_count <= last_stream.div_ceil(2), "GOAWAY covers every put that the server handled");
    assert_eq!(goaway[4..], [0; 4], "the error code is NO_ERROR");
    assert_eq!(node.next_put().await.0, "0");
}

#[tokio::test]
async fn long_range_waits_for_its_turn_and_short_one_does_not() {
    let (mut node, mut kv) = (MockNode::start().await, Kv::new(Config::default()));
    for index in 0..1000 {
        kv.execute(&Command::Put(Put { key: format!("{index:04}").into(), ..Put::default() }), 0);
    }
    let mut permits = Vec::new();
    while let Ok(permit) = node.store.scan_permit(Instant::now() + Duration::from_millis(1)).await {
        permits.push(permit);
    }
    let (mut long_client, mut short_client) = (node.client().await, node.client().await);
    let long_range = tokio::spawn(async move { long_client.range(range_all()).await });
    node.serve_read(&kv).await;
    let short_request = concur_proto::etcdserverpb::RangeRequest { range_end: "0010".into(), ..range_all() };
    let (short_range, ()) = tokio::join!(short_client.range(short_request), node.serve_read(&kv));
    assert_eq!(short_range.unwrap().into_inner().count, 10);
    assert!(node.requests.is_empty());
    drop(permits);
    node.serve_read(&kv).await;
    assert_eq!(long_range.await.unwrap().unwrap().into_inner().kvs.len(), 1000);
}
