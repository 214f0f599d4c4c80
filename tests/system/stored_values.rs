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

const KEY_COUNT: usize = 5000;

fn start_cluster(name: &str, members: usize) -> Cluster {
    cluster(name, members).with_config("[limits]\nvalue_cache_bytes = 4096\nretained_bytes_max = 4096\n").start_all()
}

/// Returns a test value. Some are empty, and the others' lengths encode to one or two bytes.
fn test_value(round: usize, key: usize) -> String {
    format!("{round}:{key} ").repeat(key % 40)
}

/// Writes every key, and returns the last revision.
async fn write_all_keys(cluster: &Cluster, round: usize) -> i64 {
    let (mut kv, mut revision) = (KvClient::new(channel(cluster.client_address(0))), 0);
    for first_key in (0..KEY_COUNT).step_by(100) {
        let put = |key| pb::PutRequest { key: format!("k{key:05}").into(), value: test_value(round, key).into(), ..Default::default() };
        let success = (first_key..first_key + 100).map(|key| pb::RequestOp { request: Some(RequestPut(put(key))) }).collect();
        revision = kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap().into_inner().header.unwrap().revision;
    }
    revision
}

async fn assert_values_stored(cluster: &Cluster, member: usize, revision: i64, round: usize) {
    let range = pb::RangeRequest { key: "k".into(), range_end: "l".into(), revision, ..Default::default() };
    let entries = KvClient::new(channel(cluster.client_address(member))).range(range).await.unwrap().into_inner().kvs;
    assert!(
        entries.into_iter().map(|kv| kv.value).eq((0..KEY_COUNT).map(|key| test_value(round, key))),
        "n{member} serves wrong values at revision {revision}"
    );
}

#[tokio::test]
async fn stored_values_survive_snapshot_restart_compaction_and_defragmentation() {
    let mut cluster = start_cluster("stored", 3);
    cluster.put(2, "ready", "").await;
    cluster.kill(2);
    cluster.put(0, "ready", "").await;
    let (first_revision, second_revision) = (write_all_keys(&cluster, 1).await, write_all_keys(&cluster, 2).await);
    // Defragmenting makes the state durable, so these two members truncate the log entries that the third lacks.
    for member in 0..2 {
        MaintenanceClient::new(channel(cluster.client_address(member))).defragment(pb::DefragmentRequest {}).await.unwrap();
    }
    cluster.kill(1);
    (1..3).for_each(|member| cluster.start(member));
    for member in 0..3 {
        cluster.put(member, "ready", "").await;
        assert_values_stored(&cluster, member, first_revision, 1).await;
        assert_values_stored(&cluster, member, 0, 2).await;
    }

    let (key, range_end) = ("k".into(), "l".into());
    let create = pb::WatchCreateRequest { key, range_end, start_revision: first_revision + 1, prev_kv: true, ..Default::default() };
    let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(CreateRequest(create)) }).chain(tokio_stream::pending());
    let (mut watch, mut events) =
        (WatchClient::new(channel(cluster.client_address(2))).watch(requests).await.unwrap().into_inner(), Vec::new());
    while events.len() < KEY_COUNT {
        events.extend(tokio::time::timeout(TIMEOUT, watch.message()).await.unwrap().unwrap().unwrap().events);
    }
    for (key, event) in events.into_iter().enumerate() {
        assert_eq!([event.prev_kv.unwrap().value, event.kv.unwrap().value], [test_value(1, key), test_value(2, key)]);
    }

    // The compaction must finish even though no client writes after it.
    let mut maintenance = MaintenanceClient::new(channel(cluster.client_address(1)));
    let mut used_bytes = async || maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().db_size_in_use;
    let used_bytes_before = used_bytes().await;
    KvClient::new(channel(cluster.client_address(1)))
        .compact(pb::CompactionRequest { revision: second_revision, physical: true })
        .await
        .unwrap();
    assert!(used_bytes().await < used_bytes_before * 51 / 100);
    assert_values_stored(&cluster, 1, 0, 2).await;
}

#[tokio::test]
#[ignore = "waits for two surveys of the state file; `cargo xtask full matrix` runs it"]
async fn matrix_space_returns_unaided_while_the_store_serves() {
    let mut cluster = start_cluster("reclaim", 1);
    let mut kv = KvClient::new(channel(cluster.client_address(0)));
    for key in 0..800 {
        cluster.put(0, &format!("old/{key}"), &"v".repeat(100_000)).await;
    }
    kv.delete_range(pb::DeleteRangeRequest { key: "old/".into(), range_end: "old0".into(), ..Default::default() }).await.unwrap();
    let revision = write_all_keys(&cluster, 1).await;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();

    concur_testkit::wait_until!(cluster, {
        cluster.put(0, "busy", "").await;
        cluster.log(0).contains("defragmented the state file")
    });
    assert!(std::fs::metadata(cluster.data_dir(0).join("state.redb")).unwrap().len() < 16 << 20);
    assert_values_stored(&cluster, 0, 0, 1).await;

    cluster.kill(0);
    cluster.start_and_wait([0]);
    cluster.put(0, "ready", "").await;
    assert_values_stored(&cluster, 0, 0, 1).await;
}

#[tokio::test]
async fn on_disk_value_corruption_stops_the_member() {
    let cluster = start_cluster("stored-damage", 1);
    let target_value = "a value that is looked for";
    cluster.put(0, "k", target_value).await;
    // Write more than the engine's cache holds.
    let other_keys = || (0..500).map(|key| format!("other {key}"));
    for key in other_keys() {
        cluster.put(0, &key, &"v".repeat(100_000)).await;
    }
    MaintenanceClient::new(channel(cluster.client_address(0))).defragment(pb::DefragmentRequest {}).await.unwrap();
    let path = cluster.data_dir(0).join("state.redb");
    let offset =
        String::from_utf8(std::fs::read(&path).unwrap().iter().map(|byte| byte & 0x7f).collect()).unwrap().find(target_value).unwrap();
    std::fs::File::options().write(true).open(path).unwrap().write_all_at(b"A", offset as u64).unwrap();
    let (mut kv, deadline) = (KvClient::new(channel(cluster.client_address(0))), Instant::now() + TIMEOUT);
    while !cluster.log(0).contains("checksum mismatch") {
        assert!(Instant::now() < deadline, "{}", cluster.log_tails());
        for key in other_keys().chain(other_keys()).chain(["k".into()]) {
            let Ok(response) = kv.range(pb::RangeRequest { key: key.into(), ..Default::default() }).await else { break };
            assert!(!response.into_inner().kvs[0].value.starts_with(b"A"), "the corrupted value was served");
        }
    }
    assert!(!cluster.log(0).contains("panicked"), "{}", cluster.log_tails());
}
