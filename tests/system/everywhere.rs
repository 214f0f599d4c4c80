//! The execution `everywhere` on real processes: local reads see confirmed writes, and both APIs name the members that have not confirmed.

use crate::{cluster, concur};
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, CommandExt, http};
use serde_json::json;

/// Starts three members. `n2` is far from the others, so it applies a write long after a quorum has committed it.
fn start_cluster(label: &str) -> Cluster {
    let sections = "[system]\nexecution = \"everywhere\"\nlead = \"n0\"\n[[namespace]]\nname = \"native\"\n\
                    [[namespace]]\nname = \"plain\"\nexecution = \"on-commit\"\n";
    let mut cluster = cluster(label, 3).with_config(sections);
    (0..2).for_each(|i| cluster.start_with(i, &["--distance", "n2=60ms"]));
    cluster.start_with(2, &["--distance", "n0=60ms,n1=60ms"]);
    cluster
}

/// Writes a key at `n0`, and returns the metadata that lists the unconfirmed members.
async fn put(cluster: &Cluster, value: &str) -> String {
    let request = pb::PutRequest { key: "key".into(), value: value.to_owned().into(), ..Default::default() };
    let response = cluster.retry(async || kv_client(cluster.client_address(0)).put(request.clone()).await).await;
    response.metadata().get("concur-unconfirmed").expect("the response lists the unconfirmed members").to_str().unwrap().to_owned()
}

#[tokio::test]
async fn local_read_sees_every_write_that_its_member_confirmed() {
    let mut cluster = start_cluster("everywhere-reads");
    let (mut write_count, mut confirmed_count) = (0, 0);
    while confirmed_count < 30 {
        write_count += 1;
        assert!(write_count < 5_000, "n2 confirmed only {confirmed_count} writes");
        let unconfirmed = put(&cluster, &write_count.to_string()).await;
        for i in (0..3).rev().filter(|i| !unconfirmed.contains(&format!("n{i}"))) {
            assert_eq!(cluster.get_serializable(i, "key").await, Some(write_count.to_string()), "n{i}");
        }
        confirmed_count += usize::from(unconfirmed.is_empty());
        if confirmed_count == 10 && unconfirmed.is_empty() {
            // A confirmed write is still visible after a crash.
            cluster.kill(2);
            cluster.start_with(2, &["--distance", "n0=60ms,n1=60ms"]);
            assert_eq!(cluster.get_serializable(2, "key").await, Some(write_count.to_string()));
        }
    }
}

#[tokio::test]
async fn hung_and_stopped_members_are_named_in_every_api() {
    let mut cluster = start_cluster("everywhere-names");
    let address = cluster.client_address(0).to_owned();
    let unconfirmed = |arguments: &[&str]| {
        let output = concur().args(arguments).args(["--endpoints", &address, "-o", "json"]).output().unwrap();
        serde_json::from_slice::<serde_json::Value>(&output.stdout).ok().map(|value| value["stamp"]["unconfirmed"].clone())
    };
    let commands: [&[&str]; 4] =
        [&["put", "a", "1"], &["del", "a"], &["txn", "--then", "put a 2"], &["put", "a", "1", "--namespace", "native"]];
    let await_unconfirmed = |cluster: &Cluster, expected: serde_json::Value| {
        for command in commands {
            cluster.wait_for(&format!("{command:?} to name {expected}"), || (unconfirmed(command)? == expected).then_some(()));
        }
    };
    await_unconfirmed(&cluster, json!([]));
    let plain_reply = concur().args(["put", "a", "1", "--namespace", "plain", "--endpoints", &address]).json_output();
    assert!(plain_reply["stamp"].get("unconfirmed").is_none());

    cluster.pause(2);
    await_unconfirmed(&cluster, json!(["n2"]));
    cluster.resume(2);
    await_unconfirmed(&cluster, json!([]));
    cluster.kill(1);
    await_unconfirmed(&cluster, json!(["n1"]));
    assert_eq!(put(&cluster, "last").await, "n1");
    let response = http::post(&address, "/v3/kv/put", r#"{"key":"YQ=="}"#);
    assert!(response.contains("grpc-metadata-concur-unconfirmed: n1"), "{response}");
}
