//! The administration service, and the metadata that all APIs share.

use super::*;
use concur_client::{ClientError, Level, Options, Store};
use concur_proto::metadata::{MEMBERS, NAMESPACE_ID, NOT_APPLIED, REASON};
use concur_testkit::http;
use serde_json::{Value, json};
use tonic_reflection::pb::v1 as reflection;

impl TestCluster {
    pub(super) async fn post(&self, i: usize, path: &str, headers: &str, body: Value) -> String {
        let [address, path, headers] = [self.address(i), path, headers].map(String::from);
        tokio::task::spawn_blocking(move || http::post_with_headers(&address, &path, &headers, &body.to_string())).await.unwrap()
    }

    pub(super) async fn call(&self, i: usize, path: &str, body: Value) -> Value {
        let response = self.post(i, &format!("/v3/concur/admin/{path}"), "", body).await;
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    /// Makes a change, and awaits its operation at n3.
    pub(super) async fn complete(&self, i: usize, path: &str, body: Value) -> Value {
        let response = self.call(i, path, body).await;
        let poll = json!({"name": response["operation"]["name"].as_str().unwrap_or_else(|| panic!("{response}")), "wait_ms": 30_000});
        let operation = self.call(2, "operation", poll).await;
        assert_eq!(operation["state"], "DONE", "{response}\n{operation}");
        response
    }

    pub(super) async fn assert_rejected(&self, i: usize, path: &str, body: Value, text: &str) {
        let response = self.call(i, path, body).await;
        assert!(response["not_applied"] == true && response.to_string().contains(text), "{path}: {response}");
    }
}

#[tokio::test]
async fn admin_api_is_strict_and_safe_to_repeat() {
    let cluster = TestCluster::start(3, vec![Namespace { members: vec!["n1".into()], ..Namespace::new("file") }], "").await;
    for i in 0..2 {
        let location = cluster.call(i, "locate", json!({"namespace": "file"})).await;
        assert_eq!(location["members"][0]["client_url"], format!("http://{}", cluster.address(0)), "without a directory");
    }
    check_invalid_requests(&cluster).await;
    cluster.move_to("default", &["n1", "n2"]).await;
    check_node_without_namespaces(&cluster).await;
    for _ in 0..2 {
        cluster.complete(2, "namespace/create", json!({"name": "a", "id": 1, "members": ["n3"]})).await;
    }
    cluster.assert_rejected(0, "namespace/create", json!({"name": "a", "id": 2}), "ALREADY_EXISTS").await;
    check_members(&cluster).await;
    check_erasure(&cluster).await;
    check_recreation(&cluster).await;
    cluster.protect(0, anonymous("")).await;
    for (path, body) in [("cluster", json!({})), ("login", json!({"name": "root", "password": "wrong"}))] {
        assert_eq!(cluster.call(0, path, body).await["code"], tonic::Code::Unauthenticated as i32, "{path}");
    }
    cluster.cluster.stop().await.unwrap();
}

async fn check_invalid_requests(cluster: &TestCluster) {
    for (path, body, text) in [
        ("namespace/create", json!({"name": "a", "jurisdictoin": "eu"}), "jurisdictoin"),
        ("namespace/create", json!({"name": "a", "settings": {"quota": 1}}), "quota"),
        ("namespace/create", json!({"name": "a", "jurisdiction": ""}), "no region is in"),
        ("namespace/create", json!({"name": "a", "jurisdiction": "eu", "regions": ["b"]}), "either"),
        ("namespace/create", json!({"name": "a", "survive": "PLANET"}), "PLANET"),
        ("namespace/create", json!({"name": "a", "survive": 7}), "NODE, REGION, 2 for a zone, or 3 for either region"),
        ("namespace/create", json!({"name": "a", "strategy": "b"}), "there is no strategy"),
        ("namespace/create", json!({"name": "a", "settings": {"etcd_port": 65536}}), "above 65535"),
        ("namespace/create?dry_run=true", json!({"name": "a"}), "no query"),
        ("node/add", json!({"name": "n4", "peer_url": free_address()}), "expected http://"),
        ("quorums/set", json!({}), "must be MAJORITY"),
        ("erase", json!({"prefix": true}), "key is not provided"),
        ("operation", json!({"name": "erase/default/1"}), "no record"),
        ("operation", json!({"name": "evacuate/n4"}), "no record"),
    ] {
        cluster.assert_rejected(0, path, body, text).await;
    }
    for (path, code) in [("/v3/concur/admin/bootstrap", " 403 "), ("/concur.admin.v1.Admin/Bootstrap", " 415 ")] {
        let response = cluster.post(0, path, "Origin: http://page.invalid\r\n", json!({})).await;
        assert!(response.contains(code), "{response}");
    }
    assert_eq!(cluster.call(0, "cluster", json!({})).await["has_directory"], false);
}

async fn check_node_without_namespaces(cluster: &TestCluster) {
    await_error("does not host", async || cluster.get(2, anonymous(""), "k").await).await;
    let status = cluster.put(2, anonymous("file"), "k", "").await.unwrap_err();
    let metadata = [NOT_APPLIED, REASON, MEMBERS].map(|name| status.metadata().get(name).unwrap().to_str().unwrap());
    assert_eq!(metadata, ["true", "NOT_MEMBER", &format!("http://{}", cluster.address(0))]);
    assert!(cluster.put(0, anonymous(""), "", "").await.unwrap_err().metadata().contains_key(NOT_APPLIED));
    for i in [0, 2] {
        let response = cluster.post(i, "/v3/kv/put", "", json!({})).await;
        assert!(response.contains("grpc-metadata-concur-not-applied: true"), "{response}");
    }
    let message_request = Some(reflection::server_reflection_request::MessageRequest::ListServices(String::new()));
    let requests = tokio_stream::once(reflection::ServerReflectionRequest { message_request, host: String::new() });
    let mut client = reflection::server_reflection_client::ServerReflectionClient::new(cluster.channel(2));
    let services = client.server_reflection_info(requests).await.unwrap().into_inner().message().await;
    assert!(format!("{services:?}").contains("concur.admin.v1.Admin"), "{services:?}");
}

async fn check_members(cluster: &TestCluster) {
    let addition = json!({"namespace": "a", "name": "n2", "peer_url": format!("http://{}", cluster.system.members[1].peer)});
    cluster.assert_rejected(0, "member/add", addition.clone(), cluster.address(2)).await;
    let epoch = cluster.complete(2, "member/add", addition.clone()).await["configuration"]["epoch"].clone();
    assert_eq!(cluster.call(2, "member/add", addition).await["unchanged"], "n2 is already a member");
    cluster.assert_rejected(2, "member/remove", json!({"namespace": "a", "name": "n2", "epoch": epoch}), "CONFLICT").await;
    let response = cluster.call(2, "strategy/switch", json!({"namespace": "a", "strategy": "Raft"})).await;
    assert_eq!(response["unchanged"], "the strategy is already raft", "{response}");
    let preview = cluster.call(0, "namespace/create", json!({"name": "b", "strategy": "classic-paxos", "dry_run": true})).await;
    assert_eq!(preview["namespace"]["strategy"], "paxos", "{preview}");
    let preview = cluster.call(0, "namespace/update", json!({"name": "a", "survive": "NODE", "dry_run": true})).await;
    assert_eq!((&preview["namespace"]["replicas"], &preview["operation"]), (&json!(2), &Value::Null), "{preview}");
}

async fn check_erasure(cluster: &TestCluster) {
    let erasure = |dry_run| json!({"namespace": "a", "erasure_id": 5, "key": "aw==", "prefix": true, "dry_run": dry_run});
    cluster.put(2, anonymous("a"), "k1", "old").await.unwrap();
    assert_eq!(cluster.call(2, "erase", erasure(true)).await["key_count"], "1");
    assert_eq!(cluster.complete(2, "erase", erasure(false)).await["key_count"], "1");
    assert_eq!(cluster.get(2, anonymous("a"), "k1").await.unwrap(), None);
    cluster.put(2, anonymous("a"), "k2", "new").await.unwrap();
    assert_eq!(cluster.complete(2, "erase", erasure(false)).await["key_count"], "1");
    assert_eq!(cluster.get(2, anonymous("a"), "k2").await.unwrap().unwrap(), "new");
    assert_eq!(cluster.complete(0, "scrub", json!({"namespace": "a", "erasure_id": 5})).await["key_count"], "1");
    cluster.assert_rejected(0, "scrub", json!({"erasure_id": 5}), "ALREADY_EXISTS").await;
    assert_ne!(cluster.call(0, "scrub", json!({"dry_run": true})).await["erasure_id"].as_str().unwrap(), "0");
    assert_eq!(cluster.call(1, "audit/list", json!({})).await.to_string().matches("KEYS_ERASED").count(), 1);

    // A queued erasure is an event of feature level 7.
    cluster.call(2, "erase/within", json!({"namespace": "a", "erasure_id": 6, "key": "azI=", "within_ms": 3_600_000})).await;
    for (request, is_listed) in [(json!({}), true), (json!({"feature_level": 7}), true), (json!({"feature_level": 6}), false)] {
        let page = cluster.call(2, "audit/list", request.clone()).await;
        assert_eq!(page.to_string().contains("ERASURE_QUEUED"), is_listed, "{request}");
    }
}

async fn check_recreation(cluster: &TestCluster) {
    let options = Options { namespace: "a".into(), timeout: TIMEOUT, ..Options::new([cluster.address(2)]) };
    let [pinned, unpinned] = [true, false].map(|pin_namespace| Store::open(Options { pin_namespace, ..options.clone() }).unwrap());
    for store in [&pinned, &unpinned] {
        store.put("k", "").await.unwrap();
    }
    let former_token = unpinned.lock("lock", TIMEOUT).await.unwrap().token();
    cluster.assert_rejected(0, "operation", json!({"name": "remove/a/9"}), "no record").await;
    cluster.complete(0, "namespace/remove", json!({"name": "a"})).await;
    cluster.complete(0, "namespace/remove", json!({"name": "a", "id": 1})).await;
    cluster.complete(0, "namespace/create", json!({"name": "a", "id": 2, "members": ["n3"]})).await;

    cluster.assert_rejected(0, "namespace/remove", json!({"name": "a", "id": 1}), "NAMESPACE_REPLACED").await;
    cluster.assert_rejected(2, "member/list", json!({"namespace": "a", "namespace_id": 1}), "NAMESPACE_REPLACED").await;
    assert_eq!(cluster.call(0, "operation", json!({"name": "create/a/1"})).await["state"], "FAILED");
    for (id, name, value) in [("1", REASON, "NAMESPACE_REPLACED"), ("x", REASON, "INVALID"), ("2", NAMESPACE_ID, "2")] {
        let mut request = anonymous("a").request(put("k", ""));
        request.metadata_mut().insert(NAMESPACE_ID, id.parse().unwrap());
        let result = KvClient::new(cluster.channel(2)).put(request).await;
        assert_eq!(result.as_ref().map_or_else(Status::metadata, tonic::Response::metadata).get(name).unwrap(), value);
        let headers = format!("concur-namespace: a\r\n{NAMESPACE_ID}: {id}\r\n");
        for (path, body) in [("/v3/kv/put", json!({"key": "aw=="})), ("/v3/concur/admin/namespace/get", json!({"name": "a"}))] {
            let response = cluster.post(2, path, &headers, body).await;
            assert!(response.contains(&format!("grpc-metadata-{name}: {value}")), "{response}");
        }
    }

    let is_replaced = |error| matches!(error, ClientError::Refused(reason) if reason.to_string().contains("created again"));
    for store in [&pinned, &unpinned] {
        assert!(store.put("k", "").await.is_err_and(is_replaced));
        assert!(store.get("k").await.is_err_and(is_replaced));
        assert!(store.watch(concur_client::Watch::key("k")).await.is_err_and(is_replaced));
        assert!(store.get("k").level(Level::ReadYourWrites).await.is_err_and(is_replaced));
        store.client().reset_token();
        assert_eq!(store.get("k").level(Level::ReadYourWrites).await.unwrap().unwrap().version, 2);
        assert_eq!(store.client().namespace_id(), Some(2));
    }

    let token = unpinned.lock("lock", TIMEOUT).await.unwrap().token();
    assert!(token.epoch > former_token.epoch + 1000, "{token} follows {former_token}");
}
