//! What clients can make a node hold: those that ask for much and do not read, and those that begin and do not end. It goes back when they leave.

use crate::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, wait_until};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

const VALUE_MIB: usize = 1;
const VALUES: usize = 16;
const CLIENTS: usize = 40;
/// What a node may take for all of them, in MiB. Without bounds it is ten times as much.
const HELD_MIB: u64 = 64;

/// Sends the beginning of a request over HTTP/1 and leaves it at that.
fn begin(cluster: &Cluster, path: &str, length: usize, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.client(0)).unwrap();
    stream.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nHost: node\r\nContent-Length: {length}\r\n\r\n");
    // Who is refused may be cut before everything was sent.
    let _ = stream.write_all(&[head.as_bytes(), body].concat());
    stream
}

#[tokio::test]
async fn slow_and_unfinished_requests_hold_little_and_leave_nothing() {
    let mut cluster = cluster("memory", 1).started();
    cluster.put(0, "ready", "").await;
    let mut kv = kv_client(cluster.client(0));
    for n in 0..VALUES {
        let put = pb::PutRequest { key: format!("large/{n}").into(), value: vec![7; VALUE_MIB << 20].into(), ..Default::default() };
        kv.put(put).await.unwrap();
    }
    let before = cluster.process(0).resident_mib();
    // "large/" to "large0".
    let range = br#"{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw"}"#;
    let unread: Vec<_> = (0..CLIENTS).map(|_| begin(&cluster, "/v3/kv/range", range.len(), range)).collect();
    cluster.put(0, "between", "others are served").await;
    let held = cluster.process(0).resident_mib();
    assert!(held < before + HELD_MIB, "{before} MiB, and {held} with {CLIENTS} answers that nobody reads");
    drop(unread);

    let body = [&br#"{"key":"YQ==","value":""#[..], &vec![b'A'; 3 << 20]].concat();
    let unfinished: Vec<_> = (0..20).map(|_| begin(&cluster, "/v3/kv/put", 7 << 19, &body)).collect();
    cluster.put(0, "between", "and still are").await;
    drop(unfinished);
    wait_until!(cluster, cluster.process(0).resident_mib() < before + HELD_MIB / 2);
}
