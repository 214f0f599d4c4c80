//! Bounds on the memory that clients can pin by not reading large responses or by not finishing requests. The memory is released when they
//! disconnect.

use crate::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, wait_until};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

const VALUE_MIB: usize = 1;
const VALUE_COUNT: usize = 16;
const CLIENT_COUNT: usize = 40;
/// The allowed memory growth for all clients together. Without limits, it would be ten times as much.
const MEMORY_GROWTH_MIB_MAX: u64 = 64;

/// Sends a possibly incomplete HTTP/1 request and does not read the response.
fn send_raw_request(cluster: &Cluster, path: &str, content_length: usize, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.client_address(0)).unwrap();
    stream.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
    let header = format!("POST {path} HTTP/1.1\r\nHost: node\r\nContent-Length: {content_length}\r\n\r\n");
    // The server may close a rejected connection before everything is sent.
    let _ = stream.write_all(&[header.as_bytes(), body].concat());
    stream
}

#[tokio::test]
async fn slow_and_unfinished_requests_use_bounded_memory_and_release_it() {
    let mut cluster = cluster("memory", 1).start_all();
    cluster.put(0, "ready", "").await;
    let mut kv = kv_client(cluster.client_address(0));
    for n in 0..VALUE_COUNT {
        let put = pb::PutRequest { key: format!("large/{n}").into(), value: vec![7; VALUE_MIB << 20].into(), ..Default::default() };
        kv.put(put).await.unwrap();
    }
    let initial_mib = cluster.process(0).resident_mib();
    // The range from "large/" to "large0", in Base64.
    let range = br#"{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw"}"#;
    let unread_connections: Vec<_> = (0..CLIENT_COUNT).map(|_| send_raw_request(&cluster, "/v3/kv/range", range.len(), range)).collect();
    cluster.put(0, "between", "others are served").await;
    let resident_mib = cluster.process(0).resident_mib();
    assert!(
        resident_mib < initial_mib + MEMORY_GROWTH_MIB_MAX,
        "resident memory grew from {initial_mib} to {resident_mib} MiB with {CLIENT_COUNT} unread responses"
    );
    drop(unread_connections);

    let body = [&br#"{"key":"YQ==","value":""#[..], &vec![b'A'; 3 << 20]].concat();
    let unfinished_connections: Vec<_> = (0..20).map(|_| send_raw_request(&cluster, "/v3/kv/put", 7 << 19, &body)).collect();
    cluster.put(0, "between", "and still are").await;
    drop(unfinished_connections);
    wait_until!(cluster, cluster.process(0).resident_mib() < initial_mib + MEMORY_GROWTH_MIB_MAX / 2);
}
