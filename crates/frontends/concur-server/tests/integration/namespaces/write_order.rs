//! A write that waits for admission is not overtaken by the later writes of its connection.

use super::*;
use crate::http2::{connect, grpc_frame, read_response};
use crate::test_server::txn;
use base64::Engine;
use concur_base::Wire;
use concur_kv::{Command, Put};
use concur_proto::concur::v1::{ExecuteRequest, PipelineRequest, pipeline_request};

/// A request's body, and its headers besides the caller's.
type RawRequest = (Vec<u8>, Vec<(&'static str, String)>);

const VALUES: [&str; 5] = ["1", "2", "3", "4", "5"];

impl TestCluster {
    /// Sends the requests together on one connection, and returns the value that they leave in `k`.
    async fn last_value(&self, caller: Caller<'_>, path: &str, requests: impl IntoIterator<Item = RawRequest>) -> String {
        let mut client = connect(self.address(0).parse().unwrap()).await;
        let content_type = if path.starts_with("/v3/") { "application/json" } else { "application/grpc" };
        let mut responses = Vec::new();
        for (body, headers) in requests {
            let request = http::Request::post(format!("http://node{path}")).header("content-type", content_type);
            let request = request.header("concur-namespace", caller.namespace).header("token", caller.token);
            let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
            client = client.ready().await.unwrap();
            let (response, mut stream) = client.send_request(request.body(()).unwrap(), false).unwrap();
            stream.send_data(body.into(), true).unwrap();
            responses.push(response);
        }
        for response in responses {
            read_response(response).await;
        }

        let response = KvClient::new(self.channel(0)).range(caller.request(range("k"))).await.unwrap().into_inner();
        assert_eq!(response.kvs[0].version, VALUES.len() as i64, "every write to {path} is applied");
        concur_testkit::text(&response.kvs[0].value)
    }
}

fn execute_request(namespace: &str, value: &'static str) -> ExecuteRequest {
    let command = Command::Put(Put { key: "k".into(), value: value.into(), ..Put::default() }).to_bytes();
    ExecuteRequest { namespace: namespace.into(), command, ..Default::default() }
}

#[tokio::test]
async fn write_that_waits_for_the_audit_log_is_not_overtaken() {
    let cluster = TestCluster::start(1, Vec::new(), "").await;
    let token = cluster.protect_with_directory().await;

    let txn_frame = |value| grpc_frame(&txn(vec![pb::request_op::Request::RequestPut(put("k", value))]));
    let json_body = |value| format!(r#"{{"key":"aw==","value":"{}"}}"#, base64::prelude::BASE64_STANDARD.encode(value)).into_bytes();
    let pipeline_frame = |value: &'static str| {
        let action = Some(pipeline_request::Action::Execute(execute_request("pipeline", value)));
        grpc_frame(&PipelineRequest { id: value.parse().unwrap(), metadata: None, action })
    };
    // Only an operator's first request to a namespace waits for its entry in the audit log.
    for (namespace, path, bodies) in [
        ("put", "/etcdserverpb.KV/Put", VALUES.map(|value| grpc_frame(&put("k", value))).to_vec()),
        ("txn", "/etcdserverpb.KV/Txn", VALUES.map(txn_frame).to_vec()),
        ("json", "/v3/kv/put", VALUES.map(json_body).to_vec()),
        ("native", "/concur.v1.Concur/Execute", VALUES.map(|value| grpc_frame(&execute_request("native", value))).to_vec()),
        ("pipeline", "/concur.v1.Pipeline/Run", vec![VALUES.map(pipeline_frame).concat()]),
    ] {
        cluster.create(namespace, &["n1"]).await;
        await_error("user name is empty", async || cluster.get(0, anonymous(namespace), "k").await).await;
        let requests = bodies.into_iter().map(|body| (body, Vec::new()));
        assert_eq!(cluster.last_value(Caller { namespace, token: &token }, path, requests).await, "5", "{path}");
    }
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn write_with_a_read_token_is_not_overtaken() {
    let cluster = TestCluster::start(1, Vec::new(), "").await;
    let mut request = Request::new(put("other", "v"));
    request.metadata_mut().insert("concur-level", "causal".parse().unwrap());
    let response = KvClient::new(cluster.channel(0)).put(request).await.unwrap();
    let read_token = response.metadata().get("concur-token").unwrap().to_str().unwrap();

    let mut requests = VALUES.map(|value| (grpc_frame(&put("k", value)), Vec::new()));
    requests[0].1.push(("concur-token", read_token.to_owned()));
    assert_eq!(cluster.last_value(anonymous("default"), "/etcdserverpb.KV/Put", requests).await, "5");
    cluster.cluster.stop().await.unwrap();
}
