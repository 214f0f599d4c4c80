//! One request that carries calls to several namespaces of a node.

use super::*;
use crate::test_server::{range_all, txn};
use concur_proto::concur::batch::v1::batches_client::BatchesClient;
use concur_proto::concur::batch::v1::call_request::Method;
use concur_proto::concur::batch::v1::call_result::Outcome;
use concur_proto::concur::batch::v1::{BatchRequest, Call, CallRequest, CallResult};
use concur_proto::metadata::{ERROR_CAUSE, NOT_APPLIED, REASON};
use serde_json::json;
use tonic::Code;

fn call(namespace: &str) -> Call {
    Call { namespace: namespace.into(), ..Call::default() }
}

fn batch(method: Method, calls: Vec<Call>) -> Request<BatchRequest> {
    Request::new(BatchRequest { requests: vec![CallRequest { method: Some(method) }], calls })
}

async fn send(cluster: &TestCluster, request: Request<BatchRequest>) -> Result<Vec<CallResult>, Status> {
    let mut client = BatchesClient::new(cluster.channel(0)).max_decoding_message_size(usize::MAX);
    Ok(client.run(request).await?.into_inner().results)
}

/// The first value of a range, or the code of its error.
fn value_of(result: &CallResult) -> Result<String, Code> {
    match &result.outcome {
        Some(Outcome::Range(range)) => Ok(concur_testkit::text(&range.kvs[0].value)),
        Some(Outcome::Error(error)) => Err(Code::from(error.code)),
        outcome => panic!("unexpected outcome {outcome:?}"),
    }
}

#[tokio::test]
async fn each_call_gets_the_result_of_a_single_call_to_this_node() {
    let on =
        |name: &str, members: &[&str]| Namespace { members: members.iter().map(|name| name.to_string()).collect(), ..Namespace::new(name) };
    let cluster = TestCluster::start(3, vec![on("here", &["n1"]), on("there", &["n2"]), on("pair", &["n1", "n3"])], "").await;
    for (node, namespace) in [(0, "default"), (0, "here"), (1, "there"), (0, "pair")] {
        retry(async || cluster.put(node, anonymous(namespace), "k", namespace).await).await;
    }

    let with_token = Call { read_tokens: vec![String::new()], ..call("here") };
    let replaced = Call { namespace_id: Some(1), ..call("here") };
    let calls = vec![call("default"), with_token, call("there"), call("absent"), replaced];
    let mut request = batch(Method::Range(range("k")), calls);
    request.metadata_mut().insert("concur-namespace", "there".parse().unwrap());
    let results = send(&cluster, request).await.unwrap();
    assert_eq!(value_of(&results[0]).unwrap(), "default");
    assert_eq!(value_of(&results[1]).unwrap(), "here");
    assert!(results[1].metadata.contains_key("concur-token"));
    assert_eq!(value_of(&results[2]), Err(Code::Unavailable), "a node forwards no call");
    assert_eq!(results[2].metadata[REASON], "NOT_MEMBER");
    assert_eq!(results[2].metadata[NOT_APPLIED], "true");
    assert_eq!(results[3].metadata[ERROR_CAUSE], "unknown_namespace");
    assert_eq!(results[4].metadata[REASON], "NAMESPACE_REPLACED");

    // A namespace without a quorum fails alone, before the batch's own deadline.
    cluster.stop_node(2).await;
    retry(async || {
        let mut request = batch(Method::Range(range("k")), vec![call("pair"), call("here")]);
        request.set_timeout(Duration::from_millis(400));
        let values = send(&cluster, request).await.map(|results| Vec::from_iter(results.iter().map(value_of)));
        let is_expected = values.as_ref().is_ok_and(|values| *values == [Err(Code::Unavailable), Ok("here".to_owned())]);
        if is_expected { Ok(()) } else { Err(values) }
    })
    .await;
}

#[tokio::test]
async fn batches_and_pages_are_bounded() {
    let cluster = TestCluster::start(1, Vec::new(), "").await;
    let calls = |count| vec![call("default"); count];
    let long_key = "k".repeat(1 << 20);
    for (request, text) in [
        (batch(Method::Range(range("k")), calls(257)), "more than 256 calls"),
        (batch(Method::Range(range(&long_key)), calls(3)), "split it"),
        (batch(Method::Range(range("k")), vec![Call { request: 1, ..call("default") }]), "only 1 requests"),
        (batch(Method::Range(range("k")), vec![call("a\nb")]), "control characters"),
        (batch(Method::Range(range("k")), vec![Call { read_tokens: vec![String::new(); 40_000], ..call("") }]), "bytes of metadata"),
        (batch(Method::Txn(txn(vec![pb::request_op::Request::RequestPut(put("k", "v"))])), calls(1)), "writes"),
    ] {
        let status = send(&cluster, request).await.unwrap_err();
        assert!(status.message().contains(text) && status.metadata().contains_key(NOT_APPLIED), "{status:?}");
    }

    let empty_range = json!({"requests": [{"range": {"key": "aw=="}}], "calls": [{"namespace": "default", "namespace_id": 0}]});
    let response = cluster.post(0, "/v3/concur/batch", "", empty_range).await;
    assert!(response.ends_with(r#"{"results":[{"range":{"header":{"revision":"1"}}}]}"#), "{response}");

    let value = "v".repeat(1_000_000);
    for key in ["a", "b", "c"] {
        cluster.put(0, anonymous(""), key, &value).await.unwrap();
    }
    let results = send(&cluster, batch(Method::Range(range_all()), calls(3))).await.unwrap();
    assert_eq!(results.iter().filter(|result| value_of(result).is_ok_and(|found| found == value)).count(), 2);
    assert_eq!(results.iter().filter(|result| value_of(result) == Err(Code::OutOfRange)).count(), 1);

    for (page_bytes, key_count) in [(0, 1), (2_000_001, 1), (2_000_002, 2), (3_000_003, 3)] {
        let mut request = Request::new(pb::RangeRequest { limit: 100, ..range_all() });
        request.metadata_mut().insert("concur-optional-page-bytes", page_bytes.into());
        let page = KvClient::new(cluster.channel(0)).range(request).await.unwrap().into_inner();
        assert_eq!(page.kvs.len(), key_count);
        assert_eq!(page.more, key_count < 3);
        assert_eq!(page.count, 3);
    }
    cluster.cluster.stop().await.unwrap();
}
