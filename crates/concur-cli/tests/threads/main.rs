//! Nodes that spread their clients over four threads; `groups` has those that spread their namespaces.

#[path = "../common/mod.rs"]
mod common;
mod groups;

use common::cluster::{Cluster, channel, runtime};
use common::{LOOK_INTERVAL, PATIENCE, Process, Scratch, free, tail};
use concur_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use std::collections::BTreeSet;
use std::process::Command;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Streaming;

/// One for each thread of each node.
const CLIENTS: usize = 12;
const PUTS: usize = 25;

async fn watch(address: &str) -> Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut told = WatchClient::new(channel(address)).watch(tokio_stream::once(create)).await.unwrap().into_inner();
    assert!(told.message().await.unwrap().unwrap().created);
    told
}

/// Writes a key under a lease, reads each write back, renews the lease and revokes it. Returns the revisions that this made.
async fn write(address: String, key: String) -> Vec<i64> {
    let channel = channel(&address);
    let (mut kv, mut leases, mut revisions) = (KvClient::new(channel.clone()), LeaseClient::new(channel), Vec::new());
    let id = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    for n in 0..PUTS {
        let put = pb::PutRequest { key: key.clone().into(), value: n.to_string().into(), lease: id, ..Default::default() };
        revisions.push(kv.put(put).await.unwrap().into_inner().header.unwrap().revision);
        let read = kv.range(pb::RangeRequest { key: key.clone().into(), ..Default::default() }).await.unwrap().into_inner();
        assert_eq!(read.kvs[0].value, n.to_string());
    }
    let mut renewed = leases.lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id })).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    revisions.push(leases.lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap().into_inner().header.unwrap().revision);
    revisions
}

async fn write_all(addresses: &[String]) -> Vec<i64> {
    let writers: JoinSet<_> = (0..CLIENTS).map(|i| write(addresses[i % addresses.len()].clone(), format!("k/{i}"))).collect();
    let revisions: BTreeSet<_> = writers.join_all().await.into_iter().flatten().collect();
    assert_eq!(revisions.len(), CLIENTS * (PUTS + 1));
    revisions.into_iter().collect()
}

/// How often each of a process's threads for clients has gone to sleep.
fn sleeps(process: &Process) -> Vec<usize> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.0.id())).unwrap();
    let states = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let count = |state: String| state.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok());
    states.filter(|state| state.contains("clients-")).filter_map(count).collect()
}

#[test]
fn four_threads_serve_puts_watches_and_leases_and_stop_cleanly() {
    let mut cluster = Cluster::start_in(Scratch::new("threads"), vec![vec![("CONCUR_SERVE_THREADS", "4".into())]; 3]);
    runtime().block_on(async {
        let mut watches = Vec::new();
        for i in 0..3 {
            cluster.put(i, "ready", "yes").await;
            for _ in 0..CLIENTS / 3 {
                watches.push(watch(&cluster.clients[i]).await);
            }
        }
        let revisions = write_all(&cluster.clients).await;
        for watch in &mut watches {
            let mut told = Vec::new();
            while told.len() < revisions.len() {
                let events = timeout(PATIENCE, watch.message()).await.unwrap().unwrap().unwrap().events;
                told.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
            }
            assert_eq!(told, revisions);
        }
        let sleeps = sleeps(cluster.process(0));
        assert!(sleeps.len() == 3 && sleeps.iter().all(|count| *count > 10), "{sleeps:?}");
        cluster.process(0).signal(rustix::process::Signal::TERM);
        for watch in &mut watches[..CLIENTS / 3] {
            assert!(!matches!(timeout(PATIENCE, watch.message()).await.unwrap(), Ok(Some(_))));
        }
        // Waiting would close it, which ends the node at once.
        let _stdin = cluster.process(0).0.stdin.take();
        assert!(cluster.process(0).0.wait().unwrap().success(), "{}", cluster.logs());
        assert!(!cluster.logs().contains("panicked"), "{}", cluster.logs());
        cluster.spawn(0);
        assert_eq!(cluster.peek(0, "ready").await, "yes");
    });
}

#[test]
fn many_threads_fit_in_a_gigabyte_of_address_space() {
    let (scratch, address) = (Scratch::new("address-space"), free());
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -v 1000000 && exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_concur"), "serve", "--serve-threads", "16"]);
    command.args(["--listen-client-urls", &format!("http://{address}"), "--listen-peer-urls", &format!("http://{}", free())]);
    command.arg("--until-stdin-ends").arg("--data-dir").arg(scratch.0.join("data"));
    let log = scratch.0.join("log");
    let mut node = Process::start(command, &log);
    while std::net::TcpStream::connect(&address).is_err() {
        assert!(node.0.try_wait().unwrap().is_none(), "{}", tail(&log));
        std::thread::sleep(LOOK_INTERVAL);
    }
    runtime().block_on(async {
        let mut kv = KvClient::new(channel(&address));
        for n in 0..64 {
            let put = pb::PutRequest { key: format!("large/{n}").into(), value: vec![7; 1 << 20].into(), ..Default::default() };
            kv.put(put).await.unwrap_or_else(|status| panic!("{status}\n{}", tail(&log)));
        }
        write_all(&[address]).await;
    });
}
