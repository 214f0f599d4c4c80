//! Tests of the load generator against a mock server with known responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use bytes::{BufMut, Bytes, BytesMut};
use clap::Parser;
use concur_bench::{LoadArgs, LoadReport};
use concur_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader};
use concur_proto::mvccpb::KeyValue;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use prost::Message;

/// Counts of the requests and connections that the server received.
#[derive(Default)]
struct ServerCounters {
    puts: AtomicU64,
    gets: AtomicU64,
    serializable_gets: AtomicU64,
    connections: AtomicU64,
}

/// How the mock server responds to puts.
#[derive(Clone, Copy)]
enum PutBehaviour {
    AlwaysSucceed,
    /// Every tenth put is rejected with gRPC `unavailable`.
    RejectEveryTenth,
    /// Every hundredth put closes the connection.
    DisconnectEveryHundredth,
}

/// Starts a mock server on a free port. It runs until the test process exits.
fn start_mock_server(behaviour: PutBehaviour) -> (u16, Arc<ServerCounters>) {
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    let counters = Arc::new(ServerCounters::default());
    let server_counters = counters.clone();
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                socket.set_nodelay(true).unwrap();
                server_counters.connections.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve_connection(socket, server_counters.clone(), behaviour));
            }
        });
    });
    (port, counters)
}

async fn serve_connection(socket: tokio::net::TcpStream, counters: Arc<ServerCounters>, behaviour: PutBehaviour) {
    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
    while let Some(Ok((request, responder))) = connection.accept().await {
        let is_put = request.uri().path().ends_with("/Put");
        let request_number =
            if is_put { counters.puts.fetch_add(1, Ordering::Relaxed) + 1 } else { counters.gets.fetch_add(1, Ordering::Relaxed) + 1 };
        match behaviour {
            PutBehaviour::DisconnectEveryHundredth if is_put && request_number.is_multiple_of(100) => return,
            PutBehaviour::RejectEveryTenth if is_put && request_number.is_multiple_of(10) => reject(responder),
            _ => drop(tokio::spawn(handle_request(request, responder, counters.clone()))),
        }
    }
}

fn reject(mut responder: SendResponse<Bytes>) {
    let rejection = Response::builder().header("content-type", "application/grpc").header("grpc-status", "14").body(()).unwrap();
    responder.send_response(rejection, true).unwrap();
}

async fn handle_request(request: Request<h2::RecvStream>, mut responder: SendResponse<Bytes>, counters: Arc<ServerCounters>) {
    let is_put = request.uri().path() == "/etcdserverpb.KV/Put";
    let mut body = request.into_body();
    let mut body_bytes = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let Ok(chunk) = chunk else { return };
        drop(body.flow_control().release_capacity(chunk.len()));
        body_bytes.extend_from_slice(&chunk);
    }
    let message = body_bytes.split_off(5).freeze();
    let response = if is_put { handle_put(message) } else { handle_range(message, &counters) };
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(response.len() as u32);
    frame.extend_from_slice(&response);
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let Ok(mut stream) = responder.send_response(head, false) else { return };
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    drop(stream.send_data(frame.freeze(), false));
    drop(stream.send_trailers(trailers));
}

fn handle_put(message: Bytes) -> Vec<u8> {
    let request = PutRequest::decode(message).unwrap();
    assert!(request.key.starts_with(b"bench/"));
    assert_eq!(request.value.len(), 256);
    PutResponse { header: Some(ResponseHeader::default()), prev_kv: None }.encode_to_vec()
}

/// Only odd-numbered keys exist. Their values are large enough to span several frames.
fn handle_range(message: Bytes, counters: &ServerCounters) -> Vec<u8> {
    let request = RangeRequest::decode(message).unwrap();
    counters.serializable_gets.fetch_add(u64::from(request.serializable), Ordering::Relaxed);
    let is_odd_key = request.key.last().is_some_and(|digit| digit % 2 == 1);
    let key_value = KeyValue { key: request.key, value: vec![7; 40_000].into(), ..KeyValue::default() };
    RangeResponse { kvs: if is_odd_key { vec![key_value] } else { Vec::new() }, ..RangeResponse::default() }.encode_to_vec()
}

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    bench: LoadArgs,
}

fn measure(port: u16, flags: &str) -> LoadReport {
    let line = format!("bench --endpoints 127.0.0.1:{port} --warm-up 0s --timeout 180s {flags}");
    concur_bench::measure(&Cli::parse_from(line.split_whitespace()).bench).unwrap()
}

#[test]
fn all_requested_puts_are_sent_and_counted() {
    let (port, counters) = start_mock_server(PutBehaviour::AlwaysSucceed);
    let report = measure(port, "--clients 8 --operations 500 --threads 2");
    // Operations in flight when the limit is reached are sent but not counted.
    assert!((500..=508).contains(&report.operations), "{}", report.operations);
    assert!(counters.puts.load(Ordering::Relaxed) >= report.operations);
    assert_eq!(report.latency.count, report.operations);
    assert!(report.errors.is_empty(), "{:?}", report.errors);
    assert_eq!(report.connections, 3);
    assert!(report.throughput > 0.0);
}

#[test]
fn rejections_count_as_errors_by_kind() {
    let (port, _) = start_mock_server(PutBehaviour::RejectEveryTenth);
    let report = measure(port, "--clients 1 --operations 200");
    assert_eq!(report.errors.keys().collect::<Vec<_>>(), ["unavailable"]);
    assert_eq!((report.operations, report.errors_total()), (180, 20));
}

#[test]
fn broken_connection_counts_one_error_and_is_redialled() {
    let (port, counters) = start_mock_server(PutBehaviour::DisconnectEveryHundredth);
    let report = measure(port, "--clients 1 --operations 400");
    assert_eq!((report.operations, report.errors_total()), (396, 4), "{:?}", report.errors);
    assert!(counters.connections.load(Ordering::Relaxed) >= 4);
}

#[test]
fn read_workload_populates_keys_and_counts_misses() {
    let (port, counters) = start_mock_server(PutBehaviour::AlwaysSucceed);
    let report = measure(port, "--clients 4 --operations 300 --keys 10 --workload get-serializable");
    assert_eq!(counters.puts.load(Ordering::Relaxed), 10);
    assert_eq!(counters.serializable_gets.load(Ordering::Relaxed), counters.gets.load(Ordering::Relaxed));
    assert!((60..240).contains(&report.missing), "{}", report.missing);
    assert!(report.errors.is_empty(), "{:?}", report.errors);
    let mixed_report = measure(port, "--clients 4 --operations 300 --workload mixed --read-ratio 0.5 --no-fill");
    assert_eq!(mixed_report.by_action.keys().collect::<Vec<_>>(), ["get", "put"]);
}

#[test]
fn open_loop_accounts_for_every_scheduled_operation() {
    let (port, counters) = start_mock_server(PutBehaviour::AlwaysSucceed);
    let report = measure(port, "--clients 64 --rate 2000 --duration 200ms");
    let sent_count = counters.puts.load(Ordering::Relaxed);
    // Operations are scheduled at 0, 0.5, … 199.5 ms. Some may still be unsent when the window closes.
    assert!(sent_count <= 401, "{sent_count}");
    assert_eq!(sent_count + report.unsent, report.latency.count, "every scheduled operation was either sent or counted as unsent");
}
