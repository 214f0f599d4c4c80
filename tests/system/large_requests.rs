//! Responses above the size limit, and bursts of small requests. `tests/released/large_requests.py` checks their memory use.

use crate::{cluster, concur};
use concur_client::kv::{DeleteRange, RangeQuery};
use concur_client::{Level, Options, Store};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_testkit::{CommandExt, grpc};
use std::time::Duration;
use tokio_stream::StreamExt;

const VALUES: usize = 66;

fn prefix() -> pb::RangeRequest {
    pb::RangeRequest { key: "f/".into(), range_end: "f0".into(), ..Default::default() }
}

#[tokio::test]
async fn oversized_responses_are_streamed_or_report_whether_the_write_was_applied() {
    let cluster = cluster("large-answers", 1).with_config("[limits]\nvalue_cache_bytes = \"1 MiB\"\n").started();
    let value = "v".repeat(1 << 20);
    for n in 0..VALUES {
        cluster.put(0, &format!("f/{n:02}"), &value).await;
    }
    let mut kv = grpc::kv_client(cluster.client(0));
    let put = Request::RequestPut(pb::PutRequest { key: "written".into(), ..Default::default() });
    for (writes, text) in [(None, "nothing was written"), (Some(put), "the write was applied")] {
        let success =
            writes.into_iter().chain([Request::RequestRange(prefix())]).map(|request| pb::RequestOp { request: Some(request) }).collect();
        let status = kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap_err();
        assert!(status.code() == tonic::Code::OutOfRange && status.message().contains(text), "{status:?}");
    }
    assert!(cluster.get(0, "written").await.is_some());
    let txn = ["txn", "--then", "get f/ f0", "--timeout", "60s", "--endpoints", cluster.client(0)];
    concur().args(txn).fails_with(3, &["nothing was written"]);
    concur().args(txn).args(["--then", "put written 2"]).fails_with(2, &["the write was applied"]);
    let by_value = pb::RangeRequest { sort_target: pb::range_request::SortTarget::Value as i32, ..prefix() };
    assert_eq!(kv.range(by_value).await.unwrap_err().code(), tonic::Code::OutOfRange);
    let chunks = kv.range_stream(prefix()).await.unwrap().into_inner();
    assert_eq!(chunks.fold(0, |keys, chunk| keys + chunk.unwrap().range_response.unwrap().kvs.len()).await, VALUES);

    let options = Options { answer_bytes_max: 128 << 20, timeout: Duration::from_secs(60), ..Options::new(cluster.clients()) };
    let store = Store::open(options).unwrap();
    let range =
        store.range(Level::Strong, RangeQuery { key: "f/".into(), range_end: "f0".into(), ..Default::default() }).await.unwrap().value;
    assert!(range.count == VALUES as u64 && range.kvs.len() == VALUES && range.kvs.iter().all(|kv| kv.value == value && kv.version == 1));
    let error = store.delete_range(DeleteRange { key: "f/".into(), range_end: "f0".into(), prev_kv: true }).await.map(drop).unwrap_err();
    assert!(error.was_applied() && error.to_string().starts_with("the write was applied"), "{error}");
    assert_eq!(cluster.range(0, prefix()).await.count, 0);
}

#[tokio::test]
async fn burst_of_watch_requests_leaves_the_stream_open() {
    const WATCHES: i64 = 20_000;
    let cluster = cluster("watch-burst", 1).started();
    cluster.put(0, "ready", "").await;
    let create = |watch_id| RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k".into(), watch_id, ..Default::default() });
    let cancel = |watch_id| RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
    let requests =
        (1..=WATCHES).map(create).chain((2..=WATCHES).map(cancel)).map(|request| pb::WatchRequest { request_union: Some(request) });
    let mut responses = WatchClient::new(grpc::channel(cluster.client(0))).watch(tokio_stream::iter(requests)).await.unwrap().into_inner();
    cluster.put(0, "others are served", "").await;
    for _ in 1..2 * WATCHES {
        responses.message().await.unwrap().unwrap();
    }
    cluster.put(0, "k", "1").await;
    assert_eq!(responses.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test]
async fn burst_of_keep_alives_in_small_frames_is_served() {
    const RENEWALS: usize = 30_000;
    let cluster = cluster("keep-alive-burst", 1).started();
    let mut leases = LeaseClient::new(grpc::channel(cluster.client(0)));
    let id = cluster.retry(async || leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await).await.into_inner().id;
    // A stream that yields between items makes the client send each message in its own frame.
    let requests = tokio_stream::iter(0..RENEWALS).then(move |_| async move {
        tokio::task::yield_now().await;
        pb::LeaseKeepAliveRequest { id }
    });
    let responses = leases.lease_keep_alive(requests).await.unwrap().into_inner();
    assert_eq!(responses.fold(0, |count, response| count + usize::from(response.unwrap().ttl > 0)).await, RENEWALS);
}
