//! Import and export of etcd snapshots with real processes: a cluster is restored from a snapshot of a real etcd, its members' hashes are
//! compared, and a new snapshot is streamed from it.

use crate::{cluster, concur, repository_path};
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::{channel, kv_client};
use concur_testkit::{Cluster, CommandExt, TempDir};
use pb::maintenance_client::MaintenanceClient;
use tonic::{Code, Status};

fn etcd_snapshot_path() -> String {
    repository_path("crates/services/concur-backup/tests/data/etcd.snapshot").display().to_string()
}

/// Restores every member from etcd's snapshot and starts it.
fn restored_cluster(label: &str, size: usize) -> Cluster {
    let cluster = cluster(label, size);
    for i in 0..size {
        let report = cluster.restore_command(i, "snapshot restore").arg(etcd_snapshot_path()).json_output();
        assert_eq!(report["namespaces"][0]["revision"], 14);
    }
    cluster.start_all()
}

async fn put(cluster: &Cluster, i: usize, key: &str) -> i64 {
    cluster.put(i, key, &"v".repeat(1000)).await
}

/// The keys from `key` on, with their modification revisions.
async fn keys_from(cluster: &Cluster, i: usize, key: &str, revision: i64) -> Vec<(Vec<u8>, i64)> {
    let range = pb::RangeRequest { key: key.to_owned().into(), range_end: "\0".into(), revision, ..Default::default() };
    cluster.range(i, range).await.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.mod_revision)).collect()
}

async fn request_hash(cluster: &Cluster, i: usize, revision: i64) -> Result<pb::HashKvResponse, Status> {
    MaintenanceClient::new(channel(cluster.client_address(i)))
        .hash_kv(pb::HashKvRequest { revision })
        .await
        .map(tonic::Response::into_inner)
}

#[tokio::test]
async fn members_restored_from_an_etcd_snapshot_agree() {
    let mut cluster = restored_cluster("three", 3);
    assert_eq!(put(&cluster, 0, "next").await, 15);
    for i in 0..3 {
        // A linearizable read ensures that the member has caught up.
        let keys: Vec<_> = keys_from(&cluster, i, "a", 0)
            .await
            .into_iter()
            .map(|(key, mod_revision)| (String::from_utf8(key).unwrap(), mod_revision))
            .collect();
        let entry = |key: &str, mod_revision| (key.to_owned(), mod_revision);
        assert_eq!(keys, [entry("b", 10), entry("e", 11), entry("large", 13), entry("leased", 12), entry("next", 15)]);
        assert_eq!(keys_from(&cluster, i, "a", 8).await, [(b"a".to_vec(), 3)]);
    }
    let (hash_at_8, hash_at_14) = (cluster.common_hash(8).await, cluster.common_hash(14).await);
    let compacted_error = request_hash(&cluster, 1, 7).await.unwrap_err();
    assert_eq!(
        (compacted_error.code(), compacted_error.message()),
        (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
    );
    let future_error = request_hash(&cluster, 1, 99).await.unwrap_err();
    assert_eq!(
        (future_error.code(), future_error.message()),
        (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
    );
    // With a restart in between, the members are at different stages of removing compacted revisions.
    cluster.kill(2);
    let mut latest_revision = 0;
    // A retried put may be applied twice, so take the revision from the response.
    for n in 0..50 {
        latest_revision = put(&cluster, 0, &format!("k{}", n % 5)).await;
    }
    let hash_before_compaction = cluster.retry(async || request_hash(&cluster, 0, 14).await).await.hash;
    assert_eq!(hash_before_compaction, hash_at_14);
    let compact = || pb::CompactionRequest { revision: 14, physical: false };
    cluster.retry(async || kv_client(cluster.client_address(0)).compact(compact()).await).await;
    cluster.start(2);
    for i in 0..3 {
        keys_from(&cluster, i, "a", 0).await;
    }
    assert_ne!(cluster.common_hash(14).await, hash_at_8);
    cluster.common_hash(40).await;
    check_exported_snapshot(&cluster, latest_revision).await;
}

/// Checks that a member streams a snapshot in etcd's format, and that `snapshot status` and `snapshot save` agree on its contents.
async fn check_exported_snapshot(cluster: &Cluster, revision: i64) {
    let mut chunks =
        MaintenanceClient::new(channel(cluster.client_address(1))).snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let (mut file, mut remaining_bytes) = (Vec::new(), None);
    while let Some(chunk) = chunks.message().await.unwrap() {
        assert!(
            remaining_bytes
                .is_none_or(|remaining_bytes| remaining_bytes == chunk.remaining_bytes + chunk.blob.len() as u64 || chunk.blob.len() == 32),
            "{remaining_bytes:?}"
        );
        assert_eq!((chunk.version.as_str(), chunk.header), ("3.7.0", None));
        remaining_bytes = Some(chunk.remaining_bytes);
        file.extend_from_slice(&chunk.blob);
    }
    assert_eq!((remaining_bytes, file.len() % 512), (Some(0), 32));
    let path = cluster.dir().file("streamed");
    std::fs::write(&path, &file).unwrap();
    let status = concur().args(["snapshot", "status", &path]).json_output();
    assert_eq!((&status["revision"], &status["compacted"], &status["leases"]), (&revision.into(), &14.into(), &2.into()));
    let saved_path = cluster.dir().file("saved");
    let save_output =
        concur().args(["snapshot", "save", "--format", "etcd", &saved_path, "--endpoints", cluster.client_address(2)]).json_output();
    assert_eq!(
        (&save_output["revision"], &save_output["versions"], &save_output["hash_checked"]),
        (&status["revision"], &status["versions"], &true.into())
    );
}

#[tokio::test]
async fn requests_succeed_during_defragmentation_and_snapshot() {
    let cluster = restored_cluster("busy", 1);
    for n in 0..300 {
        put(&cluster, 0, &format!("fill{}", n % 3)).await;
    }
    let (stop_sender, stop_receiver) = tokio::sync::watch::channel(false);
    let mut kv = kv_client(cluster.client_address(0));
    let writer_task = tokio::spawn(async move {
        let mut write_count = 0u32;
        while !*stop_receiver.borrow() {
            let put = pb::PutRequest { key: "busy".into(), value: write_count.to_string().into(), ..Default::default() };
            kv.put(put).await.expect("the put succeeds");
            write_count += 1;
        }
        write_count
    });
    let mut maintenance = MaintenanceClient::new(channel(cluster.client_address(0)));
    let status = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner();
    assert!(status.db_size >= status.db_size_in_use && status.db_size_in_use > 0 && status.db_size_quota == 2 << 30, "{status:?}");
    for _ in 0..3 {
        let mut chunks = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
        while chunks.message().await.unwrap().is_some() {}
        cluster.retry(async || MaintenanceClient::new(channel(cluster.client_address(0))).defragment(pb::DefragmentRequest {}).await).await;
    }
    stop_sender.send(true).unwrap();
    assert!(writer_task.await.unwrap() > 0);
    assert!(!keys_from(&cluster, 0, "busy", 0).await.is_empty());
}

#[test]
fn corrupt_or_unhashed_snapshots_are_rejected() {
    let dir = TempDir::new("etcd-files-refused");
    let original_bytes = std::fs::read(etcd_snapshot_path()).unwrap();
    let mut corrupted_bytes = original_bytes.clone();
    corrupted_bytes[original_bytes.len() / 2] ^= 1;
    let data_dir = dir.file("data");
    for (name, bytes, expected_text) in [
        ("changed", &corrupted_bytes[..], "its SHA-256 does not match its contents"),
        ("bare", &original_bytes[..original_bytes.len() - 32], "pass --skip-hash-check"),
        ("short", &original_bytes[..original_bytes.len() - 4096], "its SHA-256 does not match its contents"),
    ] {
        let path = dir.file(name);
        std::fs::write(&path, bytes).unwrap();
        concur().args(["snapshot", "status", &path]).assert_fails_with(3, &[expected_text]);
        concur().args(["snapshot", "restore", &path, "--data-dir", &data_dir]).assert_fails_with(3, &[expected_text]);
        assert!(!std::path::Path::new(&data_dir).exists(), "{name}");
    }
    let unhashed_path = dir.file("bare");
    assert_eq!(concur().args(["snapshot", "status", &unhashed_path, "--skip-hash-check"]).json_output()["hash_checked"], false);
    let bump_args = [
        "snapshot",
        "restore",
        &unhashed_path,
        "--skip-hash-check",
        "--data-dir",
        &data_dir,
        "--bump-revision",
        "1000",
        "--mark-compacted",
    ];
    assert_eq!(concur().args(bump_args).json_output()["namespaces"][0]["revision"], 1014);
}
