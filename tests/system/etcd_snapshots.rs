//! In from etcd and out again, with real processes: a file that a real etcd streamed, a cluster of three that goes on from it, what its
//! members say of themselves, and the file that they stream.

use crate::{cluster, concur, repository_path};
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::{channel, kv_client};
use concur_testkit::{Cluster, CommandExt, TempDir};
use pb::maintenance_client::MaintenanceClient;
use tonic::{Code, Status};

fn real_snapshot() -> String {
    repository_path("crates/concur-server/tests/data/etcd.snapshot").display().to_string()
}

/// Restores every member from etcd's snapshot and starts it.
fn restored_cluster(label: &str, size: usize) -> Cluster {
    let cluster = cluster(label, size);
    for i in 0..size {
        let mut restore = concur();
        restore.args([
            "snapshot",
            "restore",
            &real_snapshot(),
            "--name",
            &format!("n{i}"),
            "--initial-cluster",
            &cluster.initial_cluster(),
        ]);
        assert_eq!(restore.arg("--data-dir").arg(cluster.data_dir(i)).json()["namespaces"][0]["revision"], 14);
    }
    cluster.started()
}

async fn put(cluster: &Cluster, i: usize, key: &str) -> i64 {
    cluster.put(i, key, &"v".repeat(1000)).await
}

/// The keys from `key` on, with their modification revisions.
async fn keys_from(cluster: &Cluster, i: usize, key: &str, revision: i64) -> Vec<(Vec<u8>, i64)> {
    let range = pb::RangeRequest { key: key.to_owned().into(), range_end: "\0".into(), revision, ..Default::default() };
    cluster.range(i, range).await.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.mod_revision)).collect()
}

async fn hash(cluster: &Cluster, i: usize, revision: i64) -> Result<pb::HashKvResponse, Status> {
    MaintenanceClient::new(channel(cluster.client(i))).hash_kv(pb::HashKvRequest { revision }).await.map(tonic::Response::into_inner)
}

/// Asserts that all members have the same hash at a revision, and returns it.
async fn common_hash(cluster: &Cluster, revision: i64) -> u32 {
    let mut hashes = Vec::new();
    for i in 0..cluster.size() {
        let answer = cluster.retry(async || hash(cluster, i, revision).await).await;
        assert_eq!(answer.hash_revision, revision);
        hashes.push((answer.hash, answer.compact_revision));
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "at {revision}: {hashes:?}");
    hashes[0].0
}

#[tokio::test]
async fn three_members_go_on_from_a_file_of_etcd_and_agree() {
    let mut cluster = restored_cluster("three", 3);
    assert_eq!(put(&cluster, 0, "next").await, 15);
    for i in 0..3 {
        // A read behind a barrier: the member has come so far.
        let keys: Vec<_> =
            keys_from(&cluster, i, "a", 0).await.into_iter().map(|(key, at)| (String::from_utf8(key).unwrap(), at)).collect();
        let of = |key: &str, at| (key.to_owned(), at);
        assert_eq!(keys, [of("b", 10), of("e", 11), of("large", 13), of("leased", 12), of("next", 15)]);
        assert_eq!(keys_from(&cluster, i, "a", 8).await, [(b"a".to_vec(), 3)]);
    }
    let (at_8, at_14) = (common_hash(&cluster, 8).await, common_hash(&cluster, 14).await);
    let below = hash(&cluster, 1, 7).await.unwrap_err();
    assert_eq!((below.code(), below.message()), (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"));
    let above = hash(&cluster, 1, 99).await.unwrap_err();
    assert_eq!((above.code(), above.message()), (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"));
    // A restart in between leaves each member elsewhere in removing what is compacted.
    cluster.kill(2);
    let mut now = 0;
    // A put that is tried again may be done twice.
    for n in 0..50 {
        now = put(&cluster, 0, &format!("k{}", n % 5)).await;
    }
    let before = cluster.retry(async || hash(&cluster, 0, 14).await).await.hash;
    assert_eq!(before, at_14);
    let compact = || pb::CompactionRequest { revision: 14, physical: false };
    cluster.retry(async || kv_client(cluster.client(0)).compact(compact()).await).await;
    cluster.start(2);
    for i in 0..3 {
        keys_from(&cluster, i, "a", 0).await;
    }
    assert_ne!(common_hash(&cluster, 14).await, at_8);
    common_hash(&cluster, 40).await;
    out_again(&cluster, now).await;
}

/// What one member streams is a file that etcd's checks let pass, and that the program says the same of.
async fn out_again(cluster: &Cluster, revision: i64) {
    let mut parts = MaintenanceClient::new(channel(cluster.client(1))).snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let (mut file, mut left) = (Vec::new(), None);
    while let Some(part) = parts.message().await.unwrap() {
        assert!(left.is_none_or(|left| left == part.remaining_bytes + part.blob.len() as u64 || part.blob.len() == 32), "{left:?}");
        assert_eq!((part.version.as_str(), part.header), ("3.7.0", None));
        left = Some(part.remaining_bytes);
        file.extend_from_slice(&part.blob);
    }
    assert_eq!((left, file.len() % 512), (Some(0), 32));
    let path = cluster.dir().file("streamed");
    std::fs::write(&path, &file).unwrap();
    let status = concur().args(["snapshot", "status", &path]).json();
    assert_eq!((&status["revision"], &status["compacted"], &status["leases"]), (&revision.into(), &14.into(), &2.into()));
    let saved = cluster.dir().file("saved");
    let told = concur().args(["snapshot", "save", "--format", "etcd", &saved, "--endpoints", cluster.client(2)]).json();
    assert_eq!((&told["revision"], &told["versions"], &told["hash_checked"]), (&status["revision"], &status["versions"], &true.into()));
}

#[tokio::test]
async fn requests_are_answered_while_a_member_is_defragmented_and_while_it_sends_a_snapshot() {
    let cluster = restored_cluster("busy", 1);
    for n in 0..300 {
        put(&cluster, 0, &format!("fill{}", n % 3)).await;
    }
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut kv = kv_client(cluster.client(0));
    let writing = tokio::spawn(async move {
        let mut written = 0u32;
        while !*stopped.borrow() {
            let put = pb::PutRequest { key: "busy".into(), value: written.to_string().into(), ..Default::default() };
            kv.put(put).await.expect("a put is answered");
            written += 1;
        }
        written
    });
    let mut maintenance = MaintenanceClient::new(channel(cluster.client(0)));
    let before = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner();
    assert!(before.db_size >= before.db_size_in_use && before.db_size_in_use > 0 && before.db_size_quota == 2 << 30, "{before:?}");
    for _ in 0..3 {
        let mut parts = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
        while parts.message().await.unwrap().is_some() {}
        cluster.retry(async || MaintenanceClient::new(channel(cluster.client(0))).defragment(pb::DefragmentRequest {}).await).await;
    }
    stop.send(true).unwrap();
    assert!(writing.await.unwrap() > 0);
    assert!(!keys_from(&cluster, 0, "busy", 0).await.is_empty());
}

#[test]
fn files_that_cannot_be_trusted_are_refused() {
    let dir = TempDir::new("etcd-files-refused");
    let whole = std::fs::read(real_snapshot()).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() / 2] ^= 1;
    let data = dir.file("data");
    for (what, bytes, words) in [
        ("changed", &changed[..], "its SHA-256 is not that of its contents"),
        ("bare", &whole[..whole.len() - 32], "say --skip-hash-check"),
        ("short", &whole[..whole.len() - 4096], "its SHA-256 is not that of its contents"),
    ] {
        let path = dir.file(what);
        std::fs::write(&path, bytes).unwrap();
        concur().args(["snapshot", "status", &path]).refused(3, &[words]);
        concur().args(["snapshot", "restore", &path, "--data-dir", &data]).refused(3, &[words]);
        assert!(!std::path::Path::new(&data).exists(), "{what}");
    }
    let bare = dir.file("bare");
    assert_eq!(concur().args(["snapshot", "status", &bare, "--skip-hash-check"]).json()["hash_checked"], false);
    let raised = ["snapshot", "restore", &bare, "--skip-hash-check", "--data-dir", &data, "--bump-revision", "1000", "--mark-compacted"];
    assert_eq!(concur().args(raised).json()["namespaces"][0]["revision"], 1014);
}
