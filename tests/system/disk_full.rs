//! A node with a full disk reports the condition, keeps serving reads, and recovers automatically once space is available.
//!
//! A file size limit emulates the full disk: it needs no privileges and can be lifted at run time. The log's small segments stay below the
//! limit, but the storage engine's file does not.

use crate::cluster;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::{DefragmentRequest, DeleteRangeRequest, PutRequest};
use concur_testkit::grpc::{channel, kv_client};
use concur_testkit::{Cluster, CommandExt, http, wait_until};

const FILE_BYTES_MAX: u64 = 6 << 20;
const VALUE_BYTES: usize = 256 << 10;

async fn try_large_put(cluster: &Cluster, key: &str) -> Result<(), tonic::Status> {
    let put = PutRequest { key: key.to_owned().into(), value: vec![b'v'; VALUE_BYTES].into(), ..PutRequest::default() };
    kv_client(cluster.client_address(0)).put(put).await.map(drop)
}

#[tokio::test]
async fn full_disk_rejects_writes_and_recovers_automatically() {
    let mut cluster = cluster("disk-full", 1);
    // Ignore `SIGXFSZ`, so that a write beyond the limit fails instead of killing the process.
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("trap '' XFSZ"));
    cluster.process(0).limit_file_size(Some(FILE_BYTES_MAX));
    cluster.put(0, "first", "1").await;
    let grant_response = http::post(cluster.client_address(0), "/v3/lease/grant", r#"{"ID":7,"TTL":600}"#);
    assert!(grant_response.contains(r#""TTL":"600""#), "{grant_response}");
    // A state that fits into a new file is rewritten immediately, so the disk stays full only once that fails too.
    let mut acknowledged_count = 0;
    wait_until!(cluster, {
        acknowledged_count += usize::from(try_large_put(&cluster, &format!("v{acknowledged_count}")).await.is_ok());
        cluster.log(0).contains("too little space")
    });
    let status = try_large_put(&cluster, "more").await.unwrap_err();
    assert!(status.message().contains("space"), "{status:?}");
    assert_eq!(cluster.get(0, "first").await.as_deref(), Some("1"), "reads are served");
    let renew_response = http::post(cluster.client_address(0), "/v3/lease/keepalive", r#"{"ID":7}"#);
    assert!(renew_response.contains(r#""TTL":"600""#), "{renew_response}");
    let delete_response = http::post(cluster.client_address(0), "/v3/kv/txn", r#"{"success":[{"request_delete_range":{"key":"eA=="}}]}"#);
    assert!(delete_response.contains("succeeded"), "{delete_response}");
    let health = http::get(cluster.client_address(0), "/health");
    assert!(health.contains("\"false\"") && health.contains("disk is full"), "{health}");
    assert!(http::get(cluster.client_address(0), "/health?exclude=NOSPACE").contains("\"true\""));
    let delete = DeleteRangeRequest { key: "v0".into(), ..DeleteRangeRequest::default() };
    let revision = kv_client(cluster.client_address(0))
        .delete_range(delete)
        .await
        .expect("deletions are accepted")
        .into_inner()
        .header
        .unwrap()
        .revision;
    for format in ["concur", "etcd"] {
        cluster.cli().run(&format!("snapshot save {format} --format {format}"));
        assert_eq!(cluster.cli().json(&format!("snapshot status {format}"))["revision"], revision, "{format}");
    }
    let mut maintenance = MaintenanceClient::new(channel(cluster.client_address(0)));
    let status = maintenance.defragment(DefragmentRequest {}).await.unwrap_err();
    assert!(status.message().contains("no space for a second copy"), "{status:?}");

    cluster.process(0).limit_file_size(None);
    maintenance.defragment(DefragmentRequest {}).await.expect("there is space for a new file");
    cluster.put(0, "later", "2").await;
    wait_until!(cluster, http::get(cluster.client_address(0), "/health").contains("\"true\""));
    cluster.kill(0);
    cluster.start_and_wait([0]);
    cluster.put(0, "restarted", "3").await;
    for (key, value) in [("first", Some("1")), ("later", Some("2")), ("v0", None)] {
        assert_eq!(cluster.get(0, key).await.as_deref(), value, "{key}");
    }
    for i in 1..acknowledged_count {
        assert_eq!(cluster.get(0, &format!("v{i}")).await.map(|value| value.len()), Some(VALUE_BYTES), "v{i} was acknowledged");
    }
}

#[tokio::test]
async fn member_with_space_rejects_writes_while_every_quorum_has_a_full_disk() {
    let mut cluster = cluster("quorum-full", 3);
    for i in 0..3 {
        cluster.spawn(i, &mut cluster.command(i).with_shell_setup("trap '' XFSZ"));
    }
    cluster.put(0, "first", "1").await;
    let mut key_count = 0;
    for i in [1, 2] {
        cluster.process(i).limit_file_size(Some(FILE_BYTES_MAX));
        wait_until!(cluster, {
            key_count += usize::from(try_large_put(&cluster, &format!("v{key_count}")).await.is_ok());
            cluster.log(i).contains("too little space")
        });
        if i == 1 {
            cluster.put(0, "one-is-full", "1").await;
        }
    }
    let is_rejected =
        async |cluster: &Cluster| try_large_put(cluster, "more").await.is_err_and(|status| status.message().contains("space"));
    wait_until!(cluster, is_rejected(&cluster).await);
    cluster.wait_for("the log line", || cluster.log(0).contains("too many voters have a full disk").then_some(()));
    let delete = DeleteRangeRequest { key: "first".into(), ..DeleteRangeRequest::default() };
    cluster.retry(async || kv_client(cluster.client_address(0)).delete_range(delete.clone()).await).await;

    cluster.process(2).limit_file_size(None);
    cluster.put(0, "a-quorum-has-space", "1").await;
    cluster.kill(2);
    wait_until!(cluster, is_rejected(&cluster).await);
}

#[tokio::test]
async fn interrupted_first_start_is_redone() {
    let mut cluster = cluster("first-start", 1);
    // A directory at the path of the temporary state file makes the first start fail.
    let temporary_path = cluster.data_dir(0).join("state.new");
    std::fs::create_dir_all(temporary_path.join("in the way")).unwrap();
    cluster.start(0);
    cluster.process(0).wait_for_exit();
    std::fs::remove_dir_all(&temporary_path).unwrap();
    // Emulate a start that was killed while creating its state file in place.
    std::fs::write(cluster.data_dir(0).join("state.redb"), vec![0; 1 << 16]).unwrap();
    cluster.start_and_wait([0]);
    cluster.put(0, "first", "1").await;
    cluster.kill(0);
    cluster.start_and_wait([0]);
    cluster.put(0, "second", "2").await;
    assert_eq!(cluster.get(0, "first").await.as_deref(), Some("1"));
}
