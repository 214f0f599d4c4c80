//! etcd's gRPC API, through the clients that are generated from its definition.

use super::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::{Cluster, TIMEOUT};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};

#[tokio::test]
async fn put_is_read_through_every_member() {
    let cluster = cluster("smoke-put", 3).start_all();
    let response = KvClient::new(channel(&cluster, 0)).put(put_request("world")).await.unwrap();
    let revision = response.into_inner().header.unwrap().revision;

    for member in 0..cluster.size() {
        let entries = range(&cluster, member).await.kvs;
        assert_eq!(entries.len(), 1);
        assert_eq!(entries[0].value, "world");
        assert_eq!(entries[0].mod_revision, revision);
    }
}

#[tokio::test]
async fn transaction_writes_only_if_its_comparison_holds() {
    let cluster = cluster("smoke-txn", 1).start_all();
    let mut kv = KvClient::new(channel(&cluster, 0));
    let is_absent = pb::Compare {
        key: KEY.into(),
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Version.into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let create = |value| {
        let put = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put_request(value))) };
        pb::TxnRequest { compare: vec![is_absent.clone()], success: vec![put], failure: Vec::new() }
    };

    assert!(kv.txn(create("first")).await.unwrap().into_inner().succeeded);
    assert!(!kv.txn(create("second")).await.unwrap().into_inner().succeeded);
    assert_eq!(range(&cluster, 0).await.kvs[0].value, "first");
}

#[tokio::test]
async fn watch_reports_a_put_through_another_member() {
    let cluster = cluster("smoke-watch", 3).start_all();
    let create = pb::WatchCreateRequest { key: KEY.into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(channel(&cluster, 1)).watch(requests).await.unwrap().into_inner();
    let mut next_response = async || timeout(TIMEOUT, responses.message()).await.unwrap().unwrap().unwrap();
    assert!(next_response().await.created);

    KvClient::new(channel(&cluster, 0)).put(put_request("world")).await.unwrap();

    let events = next_response().await.events;
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].kv.as_ref().unwrap().value, "world");
}

#[tokio::test]
async fn revoked_lease_deletes_its_key() {
    let cluster = cluster("smoke-lease", 1).start_all();
    let mut leases = LeaseClient::new(channel(&cluster, 0));
    let lease = leases.lease_grant(pb::LeaseGrantRequest { ttl: 3600, id: 0 }).await.unwrap().into_inner().id;
    KvClient::new(channel(&cluster, 0)).put(pb::PutRequest { lease, ..put_request("world") }).await.unwrap();
    assert_eq!(range(&cluster, 0).await.count, 1);

    leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap();

    assert_eq!(range(&cluster, 0).await.count, 0);
}

const KEY: &str = "hello";

fn channel(cluster: &Cluster, member: usize) -> Channel {
    Endpoint::from_shared(cluster.client_url(member)).unwrap().timeout(TIMEOUT).connect_lazy()
}

fn put_request(value: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: KEY.into(), value: value.into(), ..Default::default() }
}

async fn range(cluster: &Cluster, member: usize) -> pb::RangeResponse {
    let request = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    KvClient::new(channel(cluster, member)).range(request).await.unwrap().into_inner()
}
