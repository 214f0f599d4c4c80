//! The transport between members: `tcp` and `grpc` on the wire, through an HTTP/2 proxy, and mixed in one cluster.

mod proxy;

use crate::{cluster, etcd_cluster};
use concur::{Fanout, Network, System, Transport};
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{Frames, Hello};
use concur_testkit::{Cluster, free_address, grpc, http, wait_until};
use proxy::{Fault, OtherProtocols, Proxy};
use std::collections::BTreeSet;

const GRPC: &str = "[network]\nprotocol = \"grpc\"\n";
const TCP: &str = "[network]\nprotocol = \"tcp\"\n";
const FALLBACK_WARNING: &str = "`network.protocol = \"grpc\"`";
const PING_TIMEOUT_MESSAGE: &str = "did not respond to a ping";

/// A cluster whose peer addresses belong to proxies. The members listen behind them.
struct ProxiedCluster {
    cluster: Cluster,
    proxies: Vec<Proxy>,
}

impl ProxiedCluster {
    fn new(label: &str, size: usize, scheme: &str, other_protocols: OtherProtocols) -> Self {
        let mut cluster = cluster(label, size);
        if scheme == "https" {
            cluster = cluster.with_peer_tls().with_args(&["--peer-auto-tls"]);
        }
        let start_proxy = |i| {
            let backend_url = format!("{scheme}://{}", free_address());
            cluster.set_args(i, &["--listen-peer-urls", &backend_url, "--log-segment-bytes", "4MiB"]);
            Proxy::start(cluster.peer_address(i), &backend_url, other_protocols)
        };
        let proxies = (0..size).map(start_proxy).collect();
        Self { cluster, proxies }
    }

    fn start_all(self, sections: &str) -> Self {
        Self { cluster: self.cluster.with_config(sections).start_all(), ..self }
    }

    fn assert_only_http2(&self) {
        assert!(self.proxies.iter().all(|proxy| proxy.traffic().framed_connections == 0), "{}", self.cluster.log_tails());
    }
}

/// The number of peers to which the member at this client address has a stream with `transport`, according to its metrics.
fn connected_count(client_address: &str, transport: &str) -> usize {
    let suffix = format!("transport=\"{transport}\"}} 1");
    http::get(client_address, "/metrics")
        .lines()
        .filter(|line| line.starts_with("concur_peer_connected{") && line.ends_with(&suffix))
        .count()
}

/// Waits until every member has a stream with `transport` to every other.
async fn wait_until_connected(cluster: &Cluster, transport: &str) {
    for i in 0..cluster.size() {
        cluster.get(i, "ready").await;
        wait_until!(cluster, connected_count(cluster.client_address(i), transport) == cluster.size() - 1);
    }
}

/// Writes through every member, and reads each value at the next member.
async fn assert_replicates(cluster: &Cluster, value: &str) {
    for i in 0..cluster.size() {
        cluster.put(i, &format!("key{i}"), value).await;
        assert!(cluster.get((i + 1) % cluster.size(), &format!("key{i}")).await.as_deref() == Some(value));
    }
}

fn log_count(cluster: &Cluster, i: usize, fragment: &str) -> usize {
    cluster.log(i).matches(fragment).count()
}

async fn check_tcp_on_the_wire(label: &str, scheme: &str, sections: &str) {
    let ProxiedCluster { cluster, proxies } = &ProxiedCluster::new(label, 3, scheme, OtherProtocols::Relay).start_all(sections);
    assert_replicates(cluster, &"v".repeat(700_000)).await;
    wait_until_connected(cluster, "tcp").await;
    assert!(proxies.iter().any(|proxy| proxy.traffic().framed_connections > 0));
    for (i, proxy) in proxies.iter().enumerate() {
        // A proxy closes connections while its member is starting, which causes an attempt to fall back.
        wait_until!(cluster, proxy.traffic().open_http2_connections == 0);
        assert_eq!(log_count(cluster, i, FALLBACK_WARNING) + log_count(cluster, i, "transport=\"grpc\""), 0, "{}", cluster.log(i));
    }
}

#[tokio::test]
async fn tcp_is_the_default() {
    check_tcp_on_the_wire("transport-tcp", "http", "").await;
}

#[tokio::test]
async fn tcp_sends_frames_over_tls() {
    check_tcp_on_the_wire("transport-tcp-tls", "https", TCP).await;
}

async fn check_grpc_on_the_wire(label: &str, scheme: &str) {
    let proxied = ProxiedCluster::new(label, 3, scheme, OtherProtocols::Reject).start_all(GRPC);
    assert_replicates(&proxied.cluster, &"v".repeat(700_000)).await;
    wait_until_connected(&proxied.cluster, "grpc").await;
    proxied.assert_only_http2();
    for (i, proxy) in proxied.proxies.iter().enumerate() {
        let request = format!("POST {}/concur.peer.v1.Peer/Stream application/grpc trailers", proxied.cluster.peer_url(i));
        let mut requests = proxy.traffic().requests.clone();
        // An empty node first asks the members that already run whether they have data.
        for query in ["Peer/Cluster", "Presence"] {
            requests.retain(|request| !request.contains(&format!("/concur.peer.v1.{query} application/grpc")));
        }
        // Every starting node asks for the recoveries that it has missed.
        requests.retain(|request| !request.contains("/concur.peer.v1.Recoveries/"));
        assert_eq!(requests, BTreeSet::from([request]));
        assert_eq!(proxy.traffic().alpn_protocols, (scheme == "https").then(|| "h2".to_owned()).into_iter().collect());
        assert_eq!(log_count(&proxied.cluster, i, FALLBACK_WARNING), 0);
        let is_round_trip_count = |line: &str| line.starts_with("etcd_network_peer_round_trip_time_seconds_count") && !line.ends_with(" 0");
        wait_until!(proxied.cluster, http::get(proxied.cluster.client_address(i), "/metrics").lines().any(is_round_trip_count));
    }
}

#[tokio::test]
async fn grpc_sends_only_http2() {
    check_grpc_on_the_wire("transport-grpc", "http").await;
}

#[tokio::test]
async fn grpc_sends_only_http2_over_tls() {
    check_grpc_on_the_wire("transport-grpc-tls", "https").await;
}

/// Injects a fault at the proxies of a two-member cluster, and waits until both members have reconnected.
async fn inject_and_recover(proxied: &ProxiedCluster, fault: Fault) {
    let cluster = &proxied.cluster;
    wait_until_connected(cluster, "grpc").await;
    let connection_count = || log_count(cluster, 0, "connected to the peer") + log_count(cluster, 1, "connected to the peer");
    let count_before = connection_count();
    proxied.proxies.iter().for_each(|proxy| proxy.inject(fault));
    wait_until!(cluster, connection_count() >= count_before + 2);
    assert_replicates(cluster, &format!("{fault:?}")).await;
}

#[tokio::test]
async fn grpc_reconnects_after_proxy_faults() {
    let proxied = ProxiedCluster::new("transport-faults", 2, "http", OtherProtocols::Reject).start_all(GRPC);
    for fault in [Fault::ResetStreams, Fault::GoAway, Fault::Stall] {
        inject_and_recover(&proxied, fault).await;
    }
    assert!((0..2).any(|i| log_count(&proxied.cluster, i, PING_TIMEOUT_MESSAGE) > 0));
    proxied.assert_only_http2();
}

#[tokio::test]
async fn dead_peer_behind_a_live_proxy_is_detected() {
    let ProxiedCluster { cluster, proxies } = &mut ProxiedCluster::new("transport-dead", 3, "http", OtherProtocols::Reject).start_all(GRPC);
    wait_until_connected(cluster, "grpc").await;
    cluster.pause(2);
    // More than the flow-control windows hold, so that the abandoned streams have unsent data.
    for round in 0..20 {
        cluster.put(0, "key", &format!("{round:02}").repeat(500_000)).await;
    }
    for i in 0..2 {
        cluster.process(i).wait_for_log(PING_TIMEOUT_MESSAGE);
        wait_until!(cluster, connected_count(cluster.client_address(i), "grpc") == 1);
    }
    // Each of the two members has at most its current attempt open.
    wait_until!(cluster, proxies[2].traffic().open_http2_connections <= 2);
    cluster.resume(2);
    assert_replicates(cluster, "resumed").await;
    wait_until_connected(cluster, "grpc").await;
}

#[tokio::test]
async fn tcp_falls_back_behind_an_http2_proxy_with_one_warning() {
    let proxied = ProxiedCluster::new("transport-fallback", 2, "http", OtherProtocols::Reject).start_all("");
    inject_and_recover(&proxied, Fault::GoAway).await;
    let warning_counts = [0, 1].map(|i| log_count(&proxied.cluster, i, FALLBACK_WARNING));
    // A member that only ever sends on reverse connections does not fall back itself.
    assert_eq!(warning_counts.iter().max(), Some(&1), "{}", proxied.cluster.log_tails());
}

#[tokio::test]
async fn unreachable_member_opens_a_reverse_grpc_stream() {
    let mut proxied = ProxiedCluster::new("transport-reverse", 2, "http", OtherProtocols::Reject);
    // n1's proxy forwards to an address where nothing listens.
    proxied.cluster.set_args(1, &["--listen-peer-urls", &free_address()]);
    let proxied = proxied.start_all(GRPC);
    assert_replicates(&proxied.cluster, &"v".repeat(700_000)).await;
    proxied.cluster.wait_for("the log line", || proxied.cluster.log(0).contains("transport=\"grpc\" reverse=true").then_some(()));
    for fault in [Fault::ResetStreams, Fault::Stall] {
        inject_and_recover(&proxied, fault).await;
    }
    proxied.assert_only_http2();
}

#[tokio::test]
async fn member_joins_and_receives_a_snapshot_over_grpc() {
    let sections = format!("{GRPC}[limits]\ncheckpoint_bytes = \"128 KiB\"\nretained_bytes_max = \"64 KiB\"\n");
    let mut proxied = ProxiedCluster::new("transport-join", 3, "https", OtherProtocols::Reject);
    proxied.cluster.set_initial_members(0..2);
    let mut proxied = proxied.start_all(&sections);
    // The values far exceed the retained log, so only a snapshot can transfer them.
    let value = |i: usize| i.to_string().repeat(500_000);
    for i in 0..10 {
        proxied.cluster.put(0, &format!("large{i}"), &value(i)).await;
    }
    proxied.cluster.set_initial_members(0..3);
    proxied.cluster.start_with(2, &["--initial-cluster-state", "existing"]);
    let cluster = &proxied.cluster;
    cluster.cli_at(&[0]).run(&format!("member add n2 {}", cluster.peer_url(2)));
    for i in 0..10 {
        assert!(cluster.get(2, &format!("large{i}")).await == Some(value(i)));
    }
    wait_until_connected(cluster, "grpc").await;
    assert!(proxied.proxies[0].traffic().requests.iter().any(|request| request.contains("/concur.peer.v1.Peer/Cluster ")));
    proxied.assert_only_http2();
}

#[tokio::test]
async fn transport_changes_one_member_at_a_time() {
    let mut cluster = cluster("transport-rolling", 3).with_config(GRPC).start_all();
    wait_until_connected(&cluster, "grpc").await;
    for (transport, args) in [("tcp", &["--peer-transport", "tcp"][..]), ("grpc", &[])] {
        for i in 0..3 {
            cluster.process(i).terminate();
            cluster.clear_log(i);
            cluster.start_with(i, args);
            assert_replicates(&cluster, &format!("{transport} at n{i}")).await;
            // A reverse connection has the transport of the member that opened it.
            let log = cluster.log(i);
            let mut dialled_streams = log.lines().filter(|line| line.contains("connected to the peer") && !line.contains("reverse=true"));
            assert!(dialled_streams.all(|line| line.contains(&format!("transport=\"{transport}\""))), "{log}");
        }
        wait_until_connected(&cluster, transport).await;
    }
}

#[tokio::test]
async fn peer_older_than_0_1_2_is_refused_with_the_remedy() {
    let cluster = cluster("transport-old-peer", 1).start_all();
    let hello = Hello { level: 7, peer: "db2:2380".into(), ..Hello::default() };
    let messages = tokio_stream::once(Frames { hello: Some(hello), ..Frames::default() });

    let status = PeerClient::new(grpc::channel(cluster.peer_address(0))).stream(messages).await.unwrap_err();

    let remedy = "upgrade every node to 0.1.2 first, or stop all nodes";
    assert!(status.message().contains(remedy), "{status}");
    assert!(!status.metadata().contains_key("concur-refused"), "the peer would obey a rejection that has a code");
    wait_until!(cluster, cluster.log(0).contains(remedy));
}

#[tokio::test]
async fn etcd_program_selects_the_transport() {
    let cluster = etcd_cluster("transport-etcd", 2);
    wait_until_connected(&cluster.with_args(&["--peer-transport=grpc"]).start_all(), "grpc").await;
}

#[tokio::test]
async fn library_selects_the_transport() {
    for (protocol, transport) in [(Transport::Tcp, "tcp"), (Transport::Grpc, "grpc")] {
        let system = System { network: Network::Stream { protocol, volume: Fanout::Broadcast }, ..System::default() };
        let cluster = system.concur().await.unwrap();
        cluster.ready().await.unwrap();
        let address = cluster.members()[0].client_addresses()[0].to_string();
        concur_testkit::wait_for(|| format!("two {transport} streams"), || (connected_count(&address, transport) == 2).then_some(()));
        cluster.stop().await.unwrap();
    }
}
