//! Tests of etcd's changes to plain HTTP: health, versions and the JSON gateway.

use std::time::Duration;

use serde_json::json;

use crate::test_server::{TIMEOUT, TestServer};

pub(crate) async fn livez_and_readyz_list_their_checks() {
    let server = TestServer::start().await;
    let sorted_lines = |body: &str| {
        let mut lines: Vec<String> = body.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(server.get("/livez").await, (200, "ok\n".into()));
    assert_eq!(server.get("/readyz").await, (200, "ok\n".into()));
    assert_eq!(server.get("/livez?verbose").await, (200, "[+]serializable_read ok\nok\n".into()));
    let (status, body) = server.get("/readyz?verbose").await;
    let all_checks = ["[+]data_corruption ok", "[+]linearizable_read ok", "[+]non_learner ok", "[+]serializable_read ok", "ok"];
    assert_eq!((status, sorted_lines(&body)), (200, all_checks.map(str::to_owned).to_vec()));
    let (_, body) = server.get("/readyz?verbose=&exclude=linearizable_read&exclude=non_learner&exclude=nothing").await;
    assert_eq!(sorted_lines(&body), ["[+]data_corruption ok", "[+]serializable_read ok", "ok"]);
    let (_, body) = server.get("/readyz?verbose&exclude=linearizable_read,non_learner").await;
    assert_eq!(sorted_lines(&body).len(), 5, "`exclude` takes one name, not a list");
    assert_eq!(server.get("/readyz/non_learner?verbose").await, (200, "[+]non_learner ok\nok\n".into()));
    for path in ["/readyz/nothing", "/livez/linearizable_read", "/livez/"] {
        assert_eq!(server.get(path).await.0, 404, "{path}");
    }
}

pub(crate) async fn corrupt_member_is_live_but_not_ready() {
    use concur_proto::etcdserverpb as pb;
    use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
    let server = TestServer::start().await;
    let corruption_alarm = pb::AlarmRequest { action: 1, member_id: 5, alarm: 2 };
    MaintenanceClient::new(server.channel().await).alarm(corruption_alarm).await.expect("the alarm is raised");
    let (status, body) = server.get("/readyz").await;
    assert!(status == 503 && body.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{status} {body}");
    assert_eq!(server.get("/readyz?exclude=data_corruption").await.0, 200);
    assert_eq!(server.get("/livez").await.0, 200);
    let (status, body) = server.get("/health").await;
    assert_eq!((status, body.trim()), (503, r#"{"health":"false","reason":"ALARM CORRUPT"}"#));
    assert_eq!(server.get("/health?exclude=CORRUPT").await.0, 200);
}

pub(crate) async fn serializable_health_checks_only_the_member() {
    let server = TestServer::start().await;
    for query in ["", "?serializable=true", "?serializable=false", "?exclude="] {
        let (status, body) = server.get(&format!("/health{query}")).await;
        assert_eq!((status, body.as_str()), (200, r#"{"health":"true","reason":""}"#), "{query}");
    }
    if let Some(node) = server.node() {
        node.serving_state.set_leader(0, 2);
        let (status, body) = server.get("/health").await;
        assert_eq!((status, body.trim()), (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#));
        assert_eq!(server.get("/health?serializable=true").await.0, 200);
    }
}

pub(crate) async fn health_and_version_accept_only_get() {
    let server = TestServer::start().await;
    for path in ["/health", "/livez", "/readyz", "/livez/serializable_read", "/version"] {
        for method in ["HEAD", "POST", "PUT"] {
            let (status, headers, _) = server.http_request(method, path, "", "").await;
            assert!(status == 405 && headers.contains("allow: get"), "{method} {path}: {status} {headers}");
        }
    }
    for method in ["HEAD", "POST"] {
        assert_eq!(server.http_request(method, "/nothing", "", "").await.0, 404, "{method}");
    }
}

pub(crate) async fn version_includes_the_storage_version() {
    let server = TestServer::start().await;
    let (status, headers, body) = server.http_request("GET", "/version", "", "").await;
    let versions: serde_json::Value = serde_json::from_str(&body).expect("the body is valid JSON");
    assert!(status == 200 && headers.contains("content-type: application/json"), "{headers}");
    assert_eq!((&versions["etcdcluster"], &versions["storage"]), (&json!("3.7.0"), &json!("3.7.0")));
    assert!(versions["etcdserver"].as_str().is_some_and(|version| version.starts_with("3.7.")));
}

pub(crate) async fn v2_api_is_not_served() {
    let server = TestServer::start().await;
    for path in
        ["/v2/keys", "/v2/keys/a?recursive=true", "/v2/members", "/v2/stats/self", "/v2/auth/users", "/members", "/config/local/log"]
    {
        assert_eq!(server.get(path).await, (404, "404 page not found\n".into()), "{path}");
    }
    assert_eq!(server.http_request("PUT", "/v2/keys/a", "", "value=b").await.0, 404);
}

pub(crate) async fn hash_and_hash_kv_have_separate_paths() {
    let server = TestServer::start().await;
    server.kv().await.put(crate::test_server::put("a", "v")).await.expect("the put succeeds");
    let (status, hash) = server.post("/v3/maintenance/hash", "{}").await;
    assert!(status == 200 && hash["hash"].is_number() && hash.get("hash_revision").is_none(), "{hash}");
    let (status, hash) = server.post("/v3/maintenance/hashkv", r#"{"revision":"2"}"#).await;
    assert!(status == 200 && hash["hash_revision"] == json!("2"), "{hash}");
}

pub(crate) async fn json_errors_have_code_and_message() {
    let server = TestServer::start().await;
    let (status, error) = server.post("/v3/kv/range", "{}").await;
    let empty_key_message = "etcdserver: key is not provided";
    assert_eq!((status, &error["code"], &error["message"]), (400, &json!(3), &json!(empty_key_message)));
    let (status, error) = server.post("/v3/kv/range", r#"{"key":"Zm9v","revision":99}"#).await;
    assert_eq!((status, &error["code"]), (400, &json!(11)));
    for malformed_body in ["[]", "{", r#"{"key":"*"}"#, r#"{"key":5}"#, r#"{"revision":"x"}"#] {
        assert_eq!(server.post("/v3/kv/range", malformed_body).await.0, 400, "{malformed_body}");
    }
    assert_eq!(server.post("/v3/nothing", "{}").await, (404, server.post("/v3/nothing", "{}").await.1));
    let (status, _, body) = server.http_request("GET", "/v3/kv/range", "", "").await;
    assert!(status == 501 && body.contains(r#""code":12"#), "{status} {body}");
}

pub(crate) async fn election_calls_without_a_leader_key_are_rejected() {
    let server = TestServer::start().await;
    for call in ["proclaim", "resign"] {
        let (status, error) = server.post(&format!("/v3/election/{call}"), r#"{"value":""}"#).await;
        assert_eq!((status, &error["message"]), (500, &json!("\"leader\" field must be provided")), "{call}");
    }
    assert_eq!(server.get("/livez").await.0, 200, "the server still serves");
}

pub(crate) async fn malformed_json_watch_does_not_stop_the_server() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let server = TestServer::start().await;
    for malformed_body in ["]", "{\"create_request\":", "{\"create_request\":{\"key\":\"*\"}}", "{\"create_request\":null}"] {
        // The response may differ or never arrive, but the server must survive the request.
        let _ = tokio::time::timeout(Duration::from_millis(300), server.http_request("POST", "/v3/watch", "", malformed_body)).await;
    }
    let mut stream = tokio::net::TcpStream::connect(server.address).await.expect("the client connects");
    let body = json!({ "create_request": { "key": "dw==", "start_revision": "1" } }).to_string();
    let headers = format!("POST /v3/watch HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all((headers + &body).as_bytes()).await.expect("the request is sent");
    let (mut text, mut buffer) = (String::new(), [0; 4096]);
    while !text.contains("\"created\":true") {
        let read_bytes =
            tokio::time::timeout(TIMEOUT, stream.read(&mut buffer)).await.expect("data arrives in time").expect("the socket is readable");
        assert!(read_bytes > 0, "the stream ended: {text}");
        text.push_str(std::str::from_utf8(&buffer[..read_bytes]).expect("the bytes are valid UTF-8"));
    }
    assert_eq!(server.get("/livez").await.0, 200, "the server still serves");
}
