//! Members with a tiny value cache serve all values from disk.

use crate::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, TIMEOUT};
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request::RequestPut;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion::CreateRequest;
use std::os::unix::fs::FileExt;
use std::time::Instant;
use tokio_stream::StreamExt;

const KEYS: usize = 5000;

fn start(name: &str, members: usize) -> Cluster {
    cluster(name, members).with_config("[limits]\nvalue_cache_bytes = 4096\nretained_bytes_max = 4096\n").started()
}

/// Returns a test value. Some are empty, and the others' lengths encode to one or two bytes.
fn value(round: usize, key: usize) -> String {
    format!("{round}:{key} ").repeat(key % 40)
}

/// Writes every key, and returns the last revision.
async fn fill(cluster: &Cluster, round: usize) -> i64 {
    let (mut kv, mut revision) = (KvClient::new(channel(cluster.client(0))), 0);
    for first in (0..KEYS).step_by(100) {
        let put = |key| pb::PutRequest { key: format!("k{key:05}").into(), value: value(round, key).into(), ..Default::default() };
        let success = (first..first + 100).map(|key| pb::RequestOp { request: Some(RequestPut(put(key))) }).collect();
        revision = kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap().into_inner().header.unwrap().revision;
    }
    revision
}

async fn assert_holds(cluster: &Cluster, member: usize, revision: i64, round: usize) {
    let range = pb::RangeRequest { key: "k".into(), range_end: "l".into(), revision, ..Default::default() };
    let found = KvClient::new(channel(cluster.client(member))).range(range).await.unwrap().into_inner().kvs;
    assert!(found.into_iter().map(|kv| kv.value).eq((0..KEYS).map(|key| value(round, key))), "n{member} at {revision}");
}

#[tokio::test]
async fn stored_values_survive_snapshot_restart_compaction_and_defragmentation() {
    let mut cluster = start("stored", 3);
    cluster.put(2, "ready", "").await;
    cluster.kill(2);
    cluster.put(0, "ready", "").await;
    let (first, second) = (fill(&cluster, 1).await, fill(&cluster, 2).await);
    // Defragmenting makes the state durable, so these two members truncate the log entries that the third lacks.
    for member in 0..2 {
        MaintenanceClient::new(channel(cluster.client(member))).defragment(pb::DefragmentRequest {}).await.unwrap();
    }
    cluster.kill(1);
    (1..3).for_each(|member| cluster.start(member));
    for member in 0..3 {
        cluster.put(member, "ready", "").await;
        assert_holds(&cluster, member, first, 1).await;
        assert_holds(&cluster, member, 0, 2).await;
    }

    let (key, range_end) = ("k".into(), "l".into());
    let create = pb::WatchCreateRequest { key, range_end, start_revision: first + 1, prev_kv: true, ..Default::default() };
    let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(CreateRequest(create)) }).chain(tokio_stream::pending());
    let (mut watch, mut events) = (WatchClient::new(channel(cluster.client(2))).watch(requests).await.unwrap().into_inner(), Vec::new());
    while events.len() < KEYS {
        events.extend(tokio::time::timeout(TIMEOUT, watch.message()).await.unwrap().unwrap().unwrap().events);
    }
    for (key, event) in events.into_iter().enumerate() {
        assert_eq!([event.prev_kv.unwrap().value, event.kv.unwrap().value], [value(1, key), value(2, key)]);
    }

    // The compaction must finish even though no client writes after it.
    let mut maintenance = MaintenanceClient::new(channel(cluster.client(1)));
    let mut used = async || maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().db_size_in_use;
    let before = used().await;
    KvClient::new(channel(cluster.client(1))).compact(pb::CompactionRequest { revision: second, physical: true }).await.unwrap();
    assert!(used().await < before * 51 / 100);
    assert_holds(&cluster, 1, 0, 2).await;
}

#[tokio::test]
async fn on_disk_value_corruption_stops_the_member() {
    let cluster = start("stored-damage", 1);
    let target_value = "a value that is looked for";
    cluster.put(0, "k", target_value).await;
    // Write more than the engine's cache holds.
    let others = || (0..500).map(|key| format!("other {key}"));
    for key in others() {
        cluster.put(0, &key, &"v".repeat(100_000)).await;
    }
    MaintenanceClient::new(channel(cluster.client(0))).defragment(pb::DefragmentRequest {}).await.unwrap();
    let path = cluster.data_dir(0).join("state.redb");
    let offset =
        String::from_utf8(std::fs::read(&path).unwrap().iter().map(|byte| byte & 0x7f).collect()).unwrap().find(target_value).unwrap();
    std::fs::File::options().write(true).open(path).unwrap().write_all_at(b"A", offset as u64).unwrap();
    let (mut kv, deadline) = (KvClient::new(channel(cluster.client(0))), Instant::now() + TIMEOUT);
    while !cluster.log(0).contains("checksum mismatch") {
        assert!(Instant::now() < deadline, "{}", cluster.log_tails());
        for key in others().chain(others()).chain(["k".into()]) {
            let Ok(response) = kv.range(pb::RangeRequest { key: key.into(), ..Default::default() }).await else { break };
            assert!(!response.into_inner().kvs[0].value.starts_with(b"A"), "the corrupted value was served");
        }
    }
    assert!(!cluster.log(0).contains("panicked"), "{}", cluster.log_tails());
}
