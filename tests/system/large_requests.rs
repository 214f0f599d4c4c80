//! Responses above the size limit, and bursts of small requests. `tests/released/large_requests.py` checks their memory use.

use crate::{cluster, concur};
use concur_client::{Options, Store};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_testkit::{CommandExt, grpc};
use tokio_stream::StreamExt;

const VALUE_COUNT: usize = 66;

fn prefix_request() -> pb::RangeRequest {
    pb::RangeRequest { key: "f/".into(), range_end: "f0".into(), ..Default::default() }
}

#[tokio::test]
async fn oversized_responses_are_streamed_or_report_whether_the_write_was_applied() {
    let config = "[limits]\nvalue_cache_bytes = \"1 MiB\"\n[timeouts]\nrequest = \"60 s\"\n";
    let cluster = cluster("large-answers", 1).with_config(config).start_all();
    let value = "v".repeat(1 << 20);
    for n in 0..VALUE_COUNT {
        cluster.put(0, &format!("f/{n:02}"), &value).await;
    }
    let mut kv = grpc::kv_client(cluster.client_address(0));
    let put = Request::RequestPut(pb::PutRequest { key: "written".into(), ..Default::default() });
    for (write_op, expected_text) in [(None, "nothing was written"), (Some(put), "the write was applied")] {
        let success = write_op
            .into_iter()
            .chain([Request::RequestRange(prefix_request())])
            .map(|request| pb::RequestOp { request: Some(request) })
            .collect();
        let status = kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap_err();
        assert!(status.code() == tonic::Code::OutOfRange && status.message().contains(expected_text), "{status:?}");
    }
    assert!(cluster.get(0, "written").await.is_some());
    let txn = ["txn", "--then", "get f/ f0", "--endpoints", cluster.client_address(0)];
    concur().args(txn).assert_fails_with(3, &["nothing was written"]);
    concur().args(txn).args(["--then", "put written 2"]).assert_fails_with(2, &["the write was applied"]);
    let sorted_request = pb::RangeRequest { sort_target: pb::range_request::SortTarget::Value as i32, ..prefix_request() };
    assert_eq!(kv.range(sorted_request).await.unwrap_err().code(), tonic::Code::OutOfRange);
    let chunks = kv.range_stream(prefix_request()).await.unwrap().into_inner();
    assert_eq!(chunks.fold(0, |key_count, chunk| key_count + chunk.unwrap().range_response.unwrap().kvs.len()).await, VALUE_COUNT);

    let timeout = concur_testkit::TIMEOUT;
    let options = Options { answer_bytes_max: 128 << 20, timeout, attempt_time_max: timeout, ..Options::new(cluster.client_addresses()) };
    let store = Store::open(options).unwrap();
    let range = store.get_prefix("f/").await.unwrap();
    assert!(
        range.count == VALUE_COUNT as u64
            && range.kvs.len() == VALUE_COUNT
            && range.kvs.iter().all(|kv| kv.value == value && kv.version == 1)
    );
    let error = store.delete_prefix("f/").with_previous().await.map(drop).unwrap_err();
    assert!(error.was_applied() && error.to_string().starts_with("the write was applied"), "{error}");
    assert_eq!(cluster.range(0, prefix_request()).await.count, 0);
}

#[tokio::test]
async fn burst_of_watch_requests_leaves_the_stream_open() {
    const WATCH_COUNT: i64 = 20_000;
    let cluster = cluster("watch-burst", 1).start_all();
    cluster.put(0, "ready", "").await;
    let create = |watch_id| RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k".into(), watch_id, ..Default::default() });
    let cancel = |watch_id| RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
    let requests =
        (1..=WATCH_COUNT).map(create).chain((2..=WATCH_COUNT).map(cancel)).map(|request| pb::WatchRequest { request_union: Some(request) });
    let mut responses =
        WatchClient::new(grpc::channel(cluster.client_address(0))).watch(tokio_stream::iter(requests)).await.unwrap().into_inner();
    cluster.put(0, "others are served", "").await;
    for _ in 1..2 * WATCH_COUNT {
        responses.message().await.unwrap().unwrap();
    }
    cluster.put(0, "k", "1").await;
    assert_eq!(responses.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test]
async fn burst_of_keep_alives_in_small_frames_is_served() {
    const RENEWAL_COUNT: usize = 30_000;
    let cluster = cluster("keep-alive-burst", 1).start_all();
    let mut leases = LeaseClient::new(grpc::channel(cluster.client_address(0)));
    let id = cluster.retry(async || leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await).await.into_inner().id;
    // A stream that yields between items makes the client send each message in its own frame.
    let requests = tokio_stream::iter(0..RENEWAL_COUNT).then(move |_| async move {
        tokio::task::yield_now().await;
        pb::LeaseKeepAliveRequest { id }
    });
    let responses = leases.lease_keep_alive(requests).await.unwrap().into_inner();
    assert_eq!(responses.fold(0, |count, response| count + usize::from(response.unwrap().ttl > 0)).await, RENEWAL_COUNT);
}
