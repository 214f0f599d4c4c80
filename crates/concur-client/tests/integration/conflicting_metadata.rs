//! A request with conflicting read levels is strong. One with conflicting namespaces or a misspelt header is rejected.

use crate::started::wait_until_started;
use concur::{Namespace, System, Timeouts};
use concur_base::Wire;
use concur_client::kv::Query;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{Level, ReadRequest};
use concur_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op};
use std::time::Duration;
use tonic::Request;

type Metadata = [(&'static str, &'static str)];

fn request<T>(message: T, metadata: &Metadata) -> Request<T> {
    let mut request = Request::new(message);
    for (name, value) in metadata {
        request.metadata_mut().append(*name, value.parse().unwrap());
    }
    request
}

/// Whether each kind of read is served. Their messages ask for the level `eventual`.
async fn served_reads(address: &str, metadata: &Metadata) -> [bool; 5] {
    let kv = || concur_testkit::grpc::kv_client(address);
    let range = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let operation = RequestOp { request: Some(request_op::Request::RequestRange(range.clone())) };
    let read = ReadRequest { level: Level::Eventual as i32, query: Query::Alarms.to_bytes(), ..Default::default() };
    let headers: String = metadata.iter().flat_map(|(name, value)| [*name, ": ", *value, "\r\n"]).collect();
    let (host, body) = (address.to_owned(), r#"{"key": "aw==", "serializable": true}"#);
    let post = move || concur_testkit::http::post_with_headers(&host, "/v3/kv/range", &headers, body);
    tokio::join!(
        async { kv().range(request(range.clone(), metadata)).await.is_ok() },
        async { kv().range_stream(request(range.clone(), metadata)).await.is_ok() },
        async { kv().txn(request(TxnRequest { success: vec![operation], ..Default::default() }, metadata)).await.is_ok() },
        async { ConcurClient::new(concur_testkit::grpc::channel(address)).read(request(read, metadata)).await.is_ok() },
        async { tokio::task::spawn_blocking(post).await.unwrap().contains("200 OK") },
    )
    .into()
}

#[tokio::test]
async fn conflicting_levels_need_a_quorum_and_conflicting_namespaces_are_rejected() {
    let timeouts = Timeouts { request: Duration::from_secs(2), ..Timeouts::default() };
    let cluster =
        System { quorum_size: 3, namespaces: vec![Namespace::new("orders")], timeouts, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let address = &cluster.members()[0].client_addresses()[0].to_string();
    let (weak, strong) = (("concur-level", "eventual"), ("concur-level", "strong"));
    let wait_for = async |metadata: &Metadata, is_served: bool| {
        let poll = async { while served_reads(address, metadata).await != [is_served; 5] {} };
        tokio::time::timeout(concur_testkit::TIMEOUT, poll).await.unwrap_or_else(|_| panic!("{metadata:?}: served should be {is_served}"));
    };
    let conflicts = [[weak, strong], [strong, weak], [strong, strong]];
    wait_for(&conflicts[0], true).await;
    assert_eq!(served_reads(address, &[("concur-namespace", "default"), ("concur-namespace", "orders")]).await, [false; 5]);
    assert_eq!(served_reads(address, &[("concur-namespce", "orders")]).await, [false; 5]);
    wait_for(&[("concur-optional-priority", "high")], true).await;
    cluster.members()[1..].iter().for_each(concur::RunningMember::request_stop);
    tokio::join!(wait_for(&conflicts[0], false), wait_for(&conflicts[1], false), wait_for(&conflicts[2], false));
    wait_for(&[weak, weak], true).await;
    cluster.stop().await.unwrap();
}
