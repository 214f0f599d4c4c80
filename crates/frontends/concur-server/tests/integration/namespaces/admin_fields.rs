//! The administration service honours each part of a request, or rejects the request.

use super::*;
use concur_proto::concur::admin::v1 as admin;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::v1::SnapshotRequest;
use serde_json::json;

/// A cluster with the store `shop` at n1, whose id is 1 and whose key `k` is `old`.
async fn start_shop() -> TestCluster {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.complete(0, "namespace/create", json!({"name": "shop", "id": 1, "members": ["n1"]})).await;
    retry(async || cluster.put(0, anonymous("shop"), "k", "old").await).await;
    cluster
}

async fn save_shop(cluster: &TestCluster) -> Vec<u8> {
    let request = SnapshotRequest { namespace: "shop".into() };
    let mut parts = ConcurClient::new(cluster.channel(0)).snapshot(request).await.unwrap().into_inner();
    let mut snapshot = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        snapshot.extend(part.payload);
    }
    snapshot
}

#[tokio::test]
async fn restore_replaces_data_only_if_it_honours_the_whole_upload() {
    let cluster = start_shop().await;
    let snapshot = save_shop(&cluster).await;
    cluster.put(0, anonymous("shop"), "k", "new").await.unwrap();
    let target = |id, dry_run, include_cluster| admin::RestoreTarget {
        creation: Some(admin::CreateNamespaceRequest { name: "shop".into(), id, dry_run, include_cluster, ..Default::default() }),
        replaces: Some(1),
        size_bytes: snapshot.len() as u64,
        ..Default::default()
    };
    let id = AdminClient::new(cluster.channel(0)).plan_restore(target(0, true, false)).await.unwrap().into_inner().id;
    let upload = async |first, second, excess: &'static str| {
        let first = admin::RestoreNamespaceRequest { target: Some(first), chunk: snapshot.clone().into() };
        let second = admin::RestoreNamespaceRequest { target: second, chunk: excess.into() };
        AdminClient::new(cluster.channel(0)).restore_namespace(tokio_stream::iter([first, second])).await
    };

    assert_refused(upload(target(id, true, false), None, "").await, "`dry_run`");
    assert_refused(upload(target(id, false, true), None, "").await, "`include_cluster`");
    assert_refused(upload(target(id, false, false), Some(target(id, true, false)), "").await, "only the first message");
    let new_name = admin::RestoreTarget { replaces: None, keep_users: Some(true), ..target(id, false, false) };
    assert_refused(upload(new_name, None, "").await, "`keep_users`");
    let used_name = admin::RestoreTarget { keep_history: true, ..target(id, false, false) };
    assert_refused(upload(used_name, None, "").await, "`keep_history`");
    assert_refused(upload(target(id, false, false), None, "excess").await, "`size_bytes`");
    assert_eq!(cluster.call(0, "cluster", json!({})).await["successions"], json!([]));
    assert_eq!(cluster.get(0, anonymous("shop"), "k").await.unwrap().unwrap(), "new");

    upload(target(id, false, false), None, "").await.unwrap();
    retry(async || cluster.get(0, anonymous("shop"), "k").await.ok().flatten().filter(|value| value == "old").ok_or("not restored")).await;

    // A release that names the replaced id must keep the former copy.
    let response = cluster.post(0, "/v3/concur/admin/namespace/release", "concur-namespace-id: 1\r\n", json!({"name": "shop"})).await;
    assert!(response.contains("NAMESPACE_REPLACED"), "{response}");
    assert_eq!(cluster.call(0, "namespace/get", json!({"name": "shop"})).await["namespace"]["former_holders"], json!(["n1"]));
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn erasure_id_covers_only_its_own_keys() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    let erasure = |key| json!({"erasure_id": 5, "key": key});
    let (first, other) = (erasure("YQ=="), erasure("Yg=="));
    retry(async || cluster.put(0, anonymous(""), "a", "").await).await;
    cluster.complete(0, "erase", first.clone()).await;
    cluster.assert_rejected(0, "erase", other.clone(), "ALREADY_EXISTS").await;
    cluster.put(0, anonymous(""), "b", "kept").await.unwrap();

    // Only n1 remembers the range.
    for i in [0, 1] {
        assert_eq!(cluster.call(i, "erase", first.clone()).await["key_count"], "1");
        cluster.assert_rejected(i, "erase", other.clone(), "ALREADY_EXISTS").await;
    }
    cluster.assert_rejected(0, "scrub", json!({"erasure_id": 5, "key_count": 1, "revision": 99}), "ALREADY_EXISTS").await;
    assert_eq!(cluster.get(0, anonymous(""), "b").await.unwrap().unwrap(), "kept");

    let absent = json!({"erasure_id": 6, "key": "Yw=="});
    assert_eq!(cluster.call(0, "erase", absent.clone()).await["found_nothing"], true);
    assert_ne!(cluster.call(0, "erase", absent).await["found_nothing"], true, "a repetition succeeds");
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn contradictory_parts_of_a_request_are_rejected() {
    let cluster = start_shop().await;
    for path in ["user/export", "user/hash", "operator/convert", "backup/cut", "backup/confirm", "scrub"] {
        for (header, text) in [("concur-namespace: shop", "names another"), ("concur-namespace-id: 1", "NAMESPACE_REPLACED")] {
            let response = cluster.post(0, &format!("/v3/concur/admin/{path}"), &format!("{header}\r\n"), json!({})).await;
            assert!(response.contains(text), "{path} with {header}: {response}");
        }
    }

    let route = |strategy| json!({"name": "players", "shards": 1, "replicas": 1, "strategy": strategy});
    cluster.complete(0, "keyspace/create", json!({"name": "players"})).await;
    for strategy in ["zab", "zab", ""] {
        cluster.complete(0, "keyspace/add-route", route(strategy)).await;
    }
    let twins = [json!({"name": "ada", "role": "VIEWER"}), json!({"name": "ada", "role": "ADMIN"})];
    let n2 = |client: &str| json!({"name": "n2", "peer_url": concur_tls::url(&cluster.system.members[1].peer), "client_url": concur_tls::url(client)});
    assert_eq!(cluster.call(0, "member/add", n2(cluster.address(1))).await["unchanged"], "n2 is already a member");
    for (path, body, text) in [
        ("member/add", n2(cluster.address(2)), "`client_url`"),
        ("keyspace/add-route", route("epaxos"), "another strategy"),
        ("operator/import", json!({"operators": twins}), "the same name"),
        ("operator/update", json!({"name": "ada", "role": 9}), "role must be"),
        ("quorums/set", json!({"quorums": {"rule": 9}}), "must be MAJORITY"),
        ("backup/cut", json!({"step": 9}), "unknown step"),
    ] {
        cluster.assert_rejected(0, path, body, text).await;
    }
    cluster.cluster.stop().await.unwrap();
}
