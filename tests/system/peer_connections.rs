//! Peer connections: framed by default, with a fallback to gRPC if the preface is rejected.

use crate::cluster;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, TIMEOUT, free_address, http, wait_until};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

const PREFACE: &[u8] = b"\xc0concur peer frames1\r\n\r\n";

fn test_value(bytes: usize) -> Vec<u8> {
    let mut value = (0..251).collect::<Vec<u8>>().repeat(bytes / 251 + 1);
    value.truncate(bytes);
    value
}

/// Writes a value of this size, with the size as its key.
async fn put(cluster: &Cluster, i: usize, bytes: usize) {
    let put = PutRequest { key: bytes.to_string().into(), value: test_value(bytes).into(), ..Default::default() };
    cluster.retry(async || kv_client(cluster.client_address(i)).put(put.clone()).await).await;
}

async fn assert_value_stored(cluster: &Cluster, i: usize, bytes: usize) {
    let response = cluster.range(i, RangeRequest { key: bytes.to_string().into(), ..Default::default() }).await;
    assert!(response.kvs[0].value == test_value(bytes), "the value of {bytes} bytes differs");
}

/// Pauses a member while writing more than its socket buffers and the retained log can hold.
async fn check_paused_member(cluster: Cluster) {
    let mut cluster = cluster.with_env("CONCUR_LOG_SEGMENT_BYTES", "4MiB");
    (0..2).for_each(|i| cluster.start(i));
    put(&cluster, 0, 1).await;
    cluster.start(2);
    assert_value_stored(&cluster, 2, 1).await;
    wait_until!(cluster, cluster.log(0).matches("connected to the peer").count() >= 2);
    cluster.pause(2);
    let sizes = || [0, 300, 65_500, 70_000].into_iter().chain(1_000_000..1_000_020);
    for bytes in sizes() {
        put(&cluster, bytes % 2, bytes).await;
    }
    cluster.process(0).wait_for_log("did not respond to a ping");
    cluster.resume(2);
    for bytes in sizes() {
        assert_value_stored(&cluster, 2, bytes).await;
    }
    for metric in ["round_trip_time_seconds_count", "sent_bytes", "received_bytes", "sent_failures"] {
        let is_counted = |line: &str| line.starts_with(&format!("etcd_network_peer_{metric}")) && !line.ends_with(" 0");
        wait_until!(cluster, http::get(cluster.client_address(0), "/metrics").lines().any(is_counted));
    }
    assert!(!cluster.log(0).contains("transport=\"grpc\""), "{}", cluster.log(0));
}

#[tokio::test]
async fn paused_member_is_detected_and_catches_up() {
    check_paused_member(cluster("peers", 3)).await;
}

#[tokio::test]
async fn paused_member_is_detected_and_catches_up_over_tls() {
    check_paused_member(cluster("peers-tls", 3).with_peer_tls().with_args(&["--peer-auto-tls"])).await;
}

#[tokio::test]
async fn rejected_preface_falls_back_to_grpc() {
    let (mut cluster, backend) = (cluster("peers-fallback", 3), free_address());
    let proxy = TcpListener::bind(cluster.peer_address(1)).unwrap();
    cluster.start(0);
    cluster.start_with(1, &["--listen-peer-urls", &backend]);
    std::thread::spawn(move || proxy.incoming().flatten().for_each(|inbound| drop(relay_only_http2(inbound, &backend))));
    put(&cluster, 0, 300).await;
    assert_value_stored(&cluster, 1, 300).await;
    cluster.process(0).wait_for_log("transport=\"grpc\"");
    cluster.process(1).wait_for_log("transport=\"tcp\"");
}

fn relay_only_http2(mut inbound: TcpStream, to: &str) -> std::io::Result<()> {
    let mut first_byte = [0];
    inbound.peek(&mut first_byte)?;
    if first_byte != *b"P" {
        return inbound.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let node = TcpStream::connect(to)?;
    for (mut from, mut to) in [(inbound.try_clone()?, node.try_clone()?), (node, inbound)] {
        std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    }
    Ok(())
}

#[test]
fn invalid_handshakes_close_the_connection() {
    let mut cluster = cluster("peers-bad", 3);
    cluster.start(0);
    // While an empty node asks the others for data, its peer port answers only such queries.
    cluster.process(0).wait_for_log("no connection to the peer");
    let response = |frame: &[u8]| {
        let mut socket = cluster.wait_for("the peer port to accept connections", || TcpStream::connect(cluster.peer_address(0)).ok());
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        PREFACE.iter().chain(frame).for_each(|byte| socket.write_all(&[*byte]).unwrap());
        let mut response = Vec::new();
        socket.read_to_end(&mut response).unwrap();
        String::from_utf8_lossy(response.strip_prefix(PREFACE).unwrap()).into_owned()
    };
    assert_eq!(response(&[1, 255, 255, 255, 255]), "", "a hello that is too long must close the connection");
    assert_eq!(response(&[1, 1, 0, 0, 0, 255]), "", "a malformed hello must close the connection");
    assert_eq!(response(&[1, 9, 0, 0, 0]), "", "an incomplete hello must close the connection");
    assert_eq!(response(&[3, 0, 0, 0, 0]), "", "an envelope before the hello must close the connection");

    // The hello's field 1 is the cluster, and its field 12 is the feature level.
    let hello_of_other_cluster = |level: u8| [1, 4, 0, 0, 0, 1 << 3, 7, 12 << 3, level];
    assert!(response(&hello_of_other_cluster(7)).contains("runs a release older than 0.1.2"));
    assert!(response(&hello_of_other_cluster(8)).contains("belongs to a different cluster from n0"));
}
