//! Tests the JSON gateway, as a client without gRPC uses it.

use crate::common::TestNode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends a request, and returns the status, the headers and the body, including any chunk markers.
async fn http_request(node: &TestNode, method: &str, path: &str, headers: &str, body: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(node.address).await.expect("the client connects");
    let length = body.len();
    let request = format!("{method} {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response arrives");
    let status = response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("the response has a status line");
    let (head, body) = response.split_once("\r\n\r\n").expect("a blank line ends the headers");
    (status, head.to_ascii_lowercase(), body.to_owned())
}

/// Posts a JSON request and parses the response.
async fn post_json(node: &TestNode, path: &str, request: Value) -> (u16, Value) {
    let (status, head, body) = http_request(node, "POST", path, "", &request.to_string()).await;
    assert!(head.contains("content-type: application/json"), "{head}");
    (status, serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error}: {body}")))
}

#[tokio::test]
async fn store_is_readable_and_writable_as_json() {
    let node = TestNode::start().await;
    let (status, put) = post_json(&node, "/v3/kv/put", json!({ "key": "Zm9v", "value": "YmFy" })).await;
    assert_eq!((status, &put["header"]["revision"], &put["header"]["cluster_id"]), (200, &json!("2"), &json!("193")));
    let (_, range) = post_json(&node, "/v3/kv/range", json!({ "key": "Zm9v" })).await;
    assert_eq!(range["kvs"], json!([{ "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy" }]));
    assert_eq!((&range["count"], range.get("more")), (&json!("1"), None));
    let txn = json!({
        "compare": [{ "target": "VALUE", "key": "Zm9v", "value": "YmFy" }],
        "success": [{ "requestPut": { "key": "Zm9v", "value": "YmF6" } }, { "request_range": { "key": "Zm9v" } }],
    });
    let (_, txn_response) = post_json(&node, "/v3/kv/txn", txn).await;
    assert_eq!(
        (&txn_response["succeeded"], &txn_response["responses"][1]["response_range"]["kvs"][0]["value"]),
        (&json!(true), &json!("YmF6"))
    );
    let (_, delete_response) = post_json(&node, "/v3/kv/deleterange", json!({ "key": "Zm9v", "prev_kv": true })).await;
    assert_eq!((&delete_response["deleted"], &delete_response["prev_kvs"][0]["value"]), (&json!("1"), &json!("YmF6")));
    let (_, status) = post_json(&node, "/v3/maintenance/status", json!({})).await;
    assert_eq!(status["version"], json!("3.7.0"));
    let (_, members) = post_json(&node, "/v3/cluster/member/list", json!({})).await;
    assert_eq!(members["members"][0]["name"], json!("n1"));
}

#[tokio::test]
async fn errors_have_http_statuses_and_texts() {
    let node = TestNode::start().await;
    let empty_key_message = "etcdserver: key is not provided";
    let error = post_json(&node, "/v3/kv/range", json!({})).await;
    assert_eq!(error, (400, json!({ "error": empty_key_message, "code": 3, "message": empty_key_message })));
    let (status, future_revision_error) = post_json(&node, "/v3/kv/range", json!({ "key": "Zm9v", "revision": "99" })).await;
    assert_eq!((status, &future_revision_error["code"]), (400, &json!(11)));
    assert_eq!(post_json(&node, "/v3/lease/revoke", json!({ "ID": 5 })).await.0, 404);
    assert_eq!(post_json(&node, "/v3/kv/range", json!({ "key": "*" })).await.0, 400);
    assert_eq!(post_json(&node, "/v3/nothing", json!({})).await.0, 404);
    assert_eq!(post_json(&node, "/v3beta/lease/revoke", json!({ "ID": 5 })).await.0, 404);
    assert_eq!(http_request(&node, "GET", "/v3/kv/range", "", "").await.0, 501);
    let large_body = format!("{{\"key\":\"{}\"}}", "A".repeat(5 << 20));
    let (status, ..) = http_request(&node, "POST", "/v3/kv/range", "", &large_body).await;
    assert_eq!(status, 400);
}

/// Reads `count` JSON lines from an open stream.
async fn read_json_lines(stream: &mut TcpStream, count: usize) -> Vec<Value> {
    let (mut text, mut buffer) = (String::new(), [0; 4096]);
    loop {
        let messages: Vec<Value> =
            text.lines().filter(|line| line.starts_with('{')).filter_map(|line| serde_json::from_str(line).ok()).collect();
        if messages.len() >= count {
            return messages;
        }
        let read_bytes = stream.read(&mut buffer).await.expect("the socket is readable");
        assert!(read_bytes > 0, "the stream ended: {text}");
        text.push_str(std::str::from_utf8(&buffer[..read_bytes]).expect("the bytes are valid UTF-8"));
    }
}

#[tokio::test]
async fn streams_send_one_message_per_line() {
    let node = TestNode::start().await;
    let mut watch_stream = TcpStream::connect(node.address).await.expect("the client connects");
    let body = json!({ "create_request": { "key": "dw==" } }).to_string();
    let request = format!("POST /v3/watch HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    watch_stream.write_all(request.as_bytes()).await.expect("the request is sent");
    assert_eq!(read_json_lines(&mut watch_stream, 1).await[0]["result"]["created"], json!(true));
    post_json(&node, "/v3/kv/put", json!({ "key": "dw==", "value": "MQ==" })).await;
    post_json(&node, "/v3/kv/deleterange", json!({ "key": "dw==" })).await;
    let events: Vec<Value> = read_json_lines(&mut watch_stream, 2).await;
    assert_eq!(events[0]["result"]["events"][0]["kv"]["value"], json!("MQ=="));
    assert_eq!(events[1]["result"]["events"][0]["type"], json!("DELETE"));

    let (_, grant_response) = post_json(&node, "/v3/lease/grant", json!({ "TTL": 60 })).await;
    let id = grant_response["ID"].as_str().expect("the lease id is a string").to_owned();
    let (status, _, body) = http_request(&node, "POST", "/v3/lease/keepalive", "", &json!({ "ID": id }).to_string()).await;
    let renewal: Value =
        body.lines().find(|line| line.starts_with('{')).and_then(|line| serde_json::from_str(line).ok()).expect("the body has a JSON line");
    assert_eq!((status, &renewal["result"]["ID"], &renewal["result"]["TTL"]), (200, &json!(id), &json!("60")));
    let (status, _, body) = http_request(&node, "POST", "/v3/lease/keepalive", "", "]").await;
    assert!(status == 400 && body.contains("\"grpc_code\":3"), "{status} {body}");
}

#[tokio::test]
async fn services_are_listed_by_reflection() {
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
    use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
    let node = TestNode::start().await;
    let mut client = tonic::client::Grpc::new(node.channel().await);
    client.ready().await.expect("the client connects");
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(MessageRequest::ListServices(String::new())) };
    let codec = tonic_prost::ProstCodec::<ServerReflectionRequest, ServerReflectionResponse>::default();
    let path = http::uri::PathAndQuery::from_static("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo");
    let request_stream = tonic::Request::new(tokio_stream::iter([request]));
    let mut responses = client.streaming(request_stream, path, codec).await.expect("the stream opens").into_inner();
    let response = responses.message().await.expect("the stream has no error").expect("the stream has a response").message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = response else { panic!("{response:?}") };
    for service in ["etcdserverpb.KV", "etcdserverpb.Watch", "grpc.health.v1.Health"] {
        assert!(list.service.iter().any(|listed_service| listed_service.name == service), "{service} is not in {list:?}");
    }
}

#[tokio::test]
async fn stream_is_counted_as_handled_when_it_ends() {
    let node = TestNode::start().await;
    let mut watch_stream = TcpStream::connect(node.address).await.expect("the client connects");
    let body = json!({ "create_request": { "key": "dw==" } }).to_string();
    let request = format!("POST /v3/watch HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    watch_stream.write_all(request.as_bytes()).await.expect("the request is sent");
    read_json_lines(&mut watch_stream, 1).await;
    let handled_metric = r#"grpc_server_handled_total{grpc_type="bidi_stream",grpc_service="etcdserverpb.Watch",grpc_method="Watch",grpc_code="Canceled"} 1"#;
    let started_metric = r#"grpc_server_started_total{grpc_type="bidi_stream",grpc_service="etcdserverpb.Watch",grpc_method="Watch"} 1"#;
    let metrics_page = crate::common::http_get(&node, "/metrics").await.1;
    assert!(metrics_page.contains(started_metric) && !metrics_page.contains(handled_metric), "{metrics_page}");
    drop(watch_stream);
    let deadline = std::time::Instant::now() + concur_testkit::TIMEOUT;
    while !crate::common::http_get(&node, "/metrics").await.1.contains(handled_metric) {
        assert!(std::time::Instant::now() < deadline, "the stream's end is not counted");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn web_page_is_refused_by_default() {
    let node = TestNode::start().await;
    for (method, headers) in [("OPTIONS", ""), ("POST", ""), ("GET", "Upgrade: websocket\r\n")] {
        let (status, head, body) = http_request(&node, method, "/v3/watch", &format!("Origin: http://page\r\n{headers}"), "").await;
        assert!(status == 403 && body.contains("--cors") && !head.contains("access-control-allow"), "{method}: {head}");
    }
}
