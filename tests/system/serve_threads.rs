//! Nodes that distribute client connections across four threads. `group_threads` covers distributing namespaces.

use crate::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::channel;
use concur_testkit::{CommandExt, Process, Signal, TIMEOUT};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use std::collections::BTreeSet;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Streaming;

/// One client per thread per node.
const CLIENT_COUNT: usize = 12;
const PUTS_PER_CLIENT: usize = 25;

async fn open_watch(address: &str) -> Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut responses = WatchClient::new(channel(address)).watch(tokio_stream::once(create)).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
}

/// Writes a leased key repeatedly and reads each write back, then renews and revokes the lease. Returns the resulting revisions.
async fn write_with_lease(address: String, key: String) -> Vec<i64> {
    let channel = channel(&address);
    let (mut kv, mut leases, mut revisions) = (KvClient::new(channel.clone()), LeaseClient::new(channel), Vec::new());
    let id = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    for n in 0..PUTS_PER_CLIENT {
        let put = pb::PutRequest { key: key.clone().into(), value: n.to_string().into(), lease: id, ..Default::default() };
        revisions.push(kv.put(put).await.unwrap().into_inner().header.unwrap().revision);
        let read = kv.range(pb::RangeRequest { key: key.clone().into(), ..Default::default() }).await.unwrap().into_inner();
        assert_eq!(read.kvs[0].value, n.to_string());
    }
    let mut renewal_responses = leases.lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id })).await.unwrap().into_inner();
    assert_eq!(renewal_responses.message().await.unwrap().unwrap().ttl, 600);
    revisions.push(leases.lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap().into_inner().header.unwrap().revision);
    revisions
}

async fn write_all(addresses: &[String]) -> Vec<i64> {
    let writers: JoinSet<_> =
        (0..CLIENT_COUNT).map(|i| write_with_lease(addresses[i % addresses.len()].clone(), format!("k/{i}"))).collect();
    let revisions: BTreeSet<_> = writers.join_all().await.into_iter().flatten().collect();
    assert_eq!(revisions.len(), CLIENT_COUNT * (PUTS_PER_CLIENT + 1));
    revisions.into_iter().collect()
}

/// Returns the number of voluntary context switches of each client-serving thread.
fn voluntary_context_switches(process: &Process) -> Vec<usize> {
    let thread_statuses = process.thread_files("status").into_iter();
    let count = |status: String| status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok());
    thread_statuses.filter(|status| status.contains("clients-")).filter_map(count).collect()
}

#[tokio::test]
async fn four_threads_serve_puts_watches_and_leases_and_stop_cleanly() {
    let mut cluster = cluster("threads", 3).with_env("CONCUR_SERVE_THREADS", "4").start_all();
    let mut watches = Vec::new();
    for i in 0..3 {
        cluster.put(i, "ready", "yes").await;
        for _ in 0..CLIENT_COUNT / 3 {
            watches.push(open_watch(cluster.client_address(i)).await);
        }
    }
    let revisions = write_all(&cluster.client_addresses()).await;
    for watch in &mut watches {
        let mut received_revisions = Vec::new();
        while received_revisions.len() < revisions.len() {
            let events = timeout(TIMEOUT, watch.message()).await.unwrap().unwrap().unwrap().events;
            received_revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        assert_eq!(received_revisions, revisions);
    }
    let switch_counts = voluntary_context_switches(cluster.process(0));
    assert!(switch_counts.len() == 4 && switch_counts.iter().all(|count| *count > 10), "{switch_counts:?}");
    cluster.process(0).signal(Signal::TERM);
    for watch in &mut watches[..CLIENT_COUNT / 3] {
        assert!(!matches!(timeout(TIMEOUT, watch.message()).await.unwrap(), Ok(Some(_))));
    }
    assert!(cluster.process(0).wait_for_exit().success(), "{}", cluster.log_tails());
    assert!(!cluster.log(0).contains("panicked"), "{}", cluster.log_tails());
    cluster.start(0);
    assert_eq!(cluster.get_serializable(0, "ready").await.as_deref(), Some("yes"));
}

#[tokio::test]
async fn many_threads_fit_in_a_gigabyte_of_address_space() {
    let mut cluster = cluster("address-space", 1).with_args(&["--serve-threads", "16"]).with_env("CONCUR_LOG_SEGMENT_BYTES", "32MiB");
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("ulimit -v 1000000"));
    cluster.process(0).wait_until_ready();
    let mut kv = KvClient::new(channel(cluster.client_address(0)));
    for n in 0..64 {
        let put = pb::PutRequest { key: format!("large/{n}").into(), value: vec![7; 1 << 20].into(), ..Default::default() };
        kv.put(put).await.unwrap_or_else(|status| panic!("{status}\n{}", cluster.log_tails()));
    }
    write_all(&cluster.client_addresses()).await;
}
