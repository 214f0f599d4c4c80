//! Tests watches over a real socket: ordering, ids, history, compaction, progress, fragments and slow readers.

use std::time::Duration;

use crate::common::{TestNode, TestOptions};
use bytes::Bytes;
use concur_kv_service::watch::WatchLimits;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_testkit::TIMEOUT;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

struct WatchSession {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchSession {
    async fn open(channel: Channel) -> Self {
        let (requests, stream) = mpsc::channel(16);
        let responses = WatchClient::new(channel).watch(ReceiverStream::new(stream)).await.expect("the stream opens").into_inner();
        Self { requests, responses }
    }

    async fn send(&self, request_union: RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(request_union) }).await.expect("the stream is open");
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(RequestUnion::CreateRequest(create)).await;
        let create_response = self.next_response().await;
        assert!(create_response.created && create_response.events.is_empty(), "{create_response:?}");
        create_response
    }

    async fn next_response(&mut self) -> pb::WatchResponse {
        let response = tokio::time::timeout(TIMEOUT, self.responses.message());
        response.await.expect("a response arrives in time").expect("the stream has no error").expect("the stream stays open")
    }

    /// Reads `count` events, as (type, key, value, revision).
    async fn next_events(&mut self, count: usize) -> Vec<(i32, String, String, i64)> {
        let mut events = Vec::new();
        while events.len() < count {
            events.extend(self.next_response().await.events.into_iter().map(event_summary));
        }
        assert_eq!(events.len(), count);
        events
    }
}

fn event_summary(event: concur_proto::mvccpb::Event) -> (i32, String, String, i64) {
    let kv = event.kv.expect("the event has a key-value pair");
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("the bytes are valid UTF-8");
    (event.r#type, text(&kv.key), text(&kv.value), kv.mod_revision)
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn watch_request(key: &str, end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: bytes(key), range_end: bytes(end), ..Default::default() }
}

async fn put(kv: &mut KvClient<Channel>, key: &str, value: &str) -> i64 {
    let put = pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
    kv.put(put).await.expect("the put succeeds").into_inner().header.expect("the response has a header").revision
}

async fn delete(kv: &mut KvClient<Channel>, key: &str) {
    kv.delete_range(pb::DeleteRangeRequest { key: bytes(key), ..Default::default() }).await.expect("the delete succeeds");
}

fn event(kind: i32, key: &str, value: &str, revision: i64) -> (i32, String, String, i64) {
    (kind, key.into(), value.into(), revision)
}

#[tokio::test]
async fn long_watched_keys_share_a_limit() {
    let node = TestNode::start().await;
    let mut watches = WatchSession::open(node.channel().await).await;
    let request = watch_request(&"k".repeat(1 << 20), "\0");
    for _ in 0..63 {
        assert!(!watches.create(request.clone()).await.canceled);
    }
    assert!(watches.create(request.clone()).await.canceled);
    watches.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    watches.next_response().await;
    assert!(!watches.create(request).await.canceled);
    assert!(!watches.create(watch_request("short", "")).await.canceled);
}

/// 2,100 changes and 2,100 ranges exceed the limit of one dispatch, so the watchers are served from the history.
#[tokio::test]
async fn large_fan_out_loses_and_repeats_no_event() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    for batch in 0..21 {
        let requests = (0..100).map(|n| pb::PutRequest { key: format!("a{batch}/{n}").into(), ..Default::default() });
        let success = requests.map(|put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }).collect();
        kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    watches.create(watch_request("a", "b")).await;
    for _ in 0..2100 {
        watches.send(RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: 100, ..watch_request("x", "z") })).await;
    }
    for _ in 0..2100 {
        assert!(watches.next_response().await.created);
    }
    kv.delete_range(pb::DeleteRangeRequest { key: bytes("a"), range_end: bytes("b"), ..Default::default() }).await.unwrap();
    let revision = put(&mut kv, "a", "last").await;
    assert_eq!(watches.next_events(2101).await[2100], event(0, "a", "last", revision));
}

#[tokio::test]
async fn events_after_creation_arrive_in_order() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    put(&mut kv, "a", "before").await;
    assert_eq!(watches.create(watch_request("a", "b")).await.watch_id, 0);
    assert_eq!(watches.create(watch_request("zzz", "")).await.watch_id, 1);
    put(&mut kv, "a", "1").await;
    put(&mut kv, "b", "2").await;
    put(&mut kv, "ab", "3").await;
    delete(&mut kv, "a").await;
    let events = watches.next_events(3).await;
    assert_eq!(events, [event(0, "a", "1", 3), event(0, "ab", "3", 5), event(1, "a", "", 6)]);
}

#[tokio::test]
async fn watch_from_a_past_revision_gets_history_then_new_events() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    for n in 0..10 {
        put(&mut kv, "k", &n.to_string()).await;
    }
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(pb::WatchCreateRequest { start_revision: 5, ..watch_request("k", "") }).await;
    let events = watches.next_events(7).await;
    assert_eq!(events.iter().map(|event| event.3).collect::<Vec<_>>(), (5..=11).collect::<Vec<_>>());
    put(&mut kv, "k", "x").await;
    assert_eq!(watches.next_events(1).await, [event(0, "k", "x", 12)]);
}

#[tokio::test]
async fn future_watch_gets_no_earlier_events() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(pb::WatchCreateRequest { start_revision: 4, ..watch_request("k", "") }).await;
    for n in 2..6 {
        assert_eq!(put(&mut kv, "k", &n.to_string()).await, n);
    }
    assert_eq!(watches.next_events(2).await, [event(0, "k", "4", 4), event(0, "k", "5", 5)]);
}

#[tokio::test]
async fn compacted_start_cancels_with_the_compact_revision() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    for n in 0..10 {
        put(&mut kv, "k", &n.to_string()).await;
    }
    delete(&mut kv, "k").await;
    kv.compact(pb::CompactionRequest { revision: 12, physical: true }).await.expect("the compaction succeeds");
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(pb::WatchCreateRequest { start_revision: 5, ..watch_request("k", "") }).await;
    let cancel_response = watches.next_response().await;
    assert!(cancel_response.canceled && !cancel_response.created);
    assert_eq!((cancel_response.compact_revision, cancel_response.watch_id, cancel_response.cancel_reason.as_str()), (12, 0, ""));
    watches.create(pb::WatchCreateRequest { start_revision: 12, ..watch_request("k", "") }).await;
    assert_eq!(watches.next_events(1).await, [event(1, "k", "", 12)], "a delete at the compacted revision is seen");
    let rejection = watches.create(pb::WatchCreateRequest { start_revision: -1, ..watch_request("k", "") }).await;
    assert_eq!((rejection.watch_id, rejection.canceled), (-1, true));
    assert_eq!(rejection.cancel_reason, "etcdserver: mvcc: required revision has been compacted");
}

#[tokio::test]
async fn watch_ids_are_assigned_as_in_etcd() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    assert_eq!(watches.create(pb::WatchCreateRequest { watch_id: 1, ..watch_request("a", "") }).await.watch_id, 1);
    assert_eq!(watches.create(watch_request("b", "")).await.watch_id, 0);
    assert_eq!(watches.create(watch_request("c", "")).await.watch_id, 2);
    let duplicate = watches.create(pb::WatchCreateRequest { watch_id: 1, ..watch_request("a", "") }).await;
    assert_eq!((duplicate.watch_id, duplicate.canceled), (-1, true));
    let empty_range_response = watches.create(watch_request("b", "a")).await;
    assert_eq!((empty_range_response.watch_id, empty_range_response.canceled), (-1, true));
    watches.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 })).await;
    let cancel_response = watches.next_response().await;
    assert_eq!((cancel_response.watch_id, cancel_response.canceled), (1, true));
    put(&mut kv, "a", "unheard").await;
    put(&mut kv, "b", "heard").await;
    assert_eq!(watches.next_events(1).await, [event(0, "b", "heard", 3)]);
}

#[tokio::test]
async fn filters_and_prev_kv_are_applied() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(pb::WatchCreateRequest { filters: vec![0], prev_kv: true, ..watch_request("k", "") }).await;
    watches.create(pb::WatchCreateRequest { filters: vec![1], prev_kv: true, ..watch_request("k", "") }).await;
    put(&mut kv, "k", "1").await;
    put(&mut kv, "k", "2").await;
    delete(&mut kv, "k").await;
    let mut events_by_watch = [Vec::new(), Vec::new()];
    while events_by_watch[0].is_empty() || events_by_watch[1].len() < 2 {
        let response = watches.next_response().await;
        events_by_watch[response.watch_id as usize].extend(response.events);
    }
    let previous_value = |event: &concur_proto::mvccpb::Event| event.prev_kv.as_ref().map(|kv| kv.value.clone());
    assert_eq!(events_by_watch[0].iter().map(previous_value).collect::<Vec<_>>(), [Some(bytes("2"))]);
    assert_eq!(events_by_watch[1].iter().map(previous_value).collect::<Vec<_>>(), [None, Some(bytes("1"))]);
    assert!(events_by_watch[1].iter().all(|event| event.r#type == 0));
}

#[tokio::test]
async fn large_revision_is_fragmented_only_on_request() {
    let watch_limits = WatchLimits { fragment_bytes: 1000, ..WatchLimits::default() };
    let node = TestNode::start_with(TestOptions { watch_limits, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(watch_request("", "\0")).await;
    watches.create(pb::WatchCreateRequest { fragment: true, ..watch_request("", "\0") }).await;
    let puts = (0..20).map(|n| pb::PutRequest { key: bytes(&format!("k{n}")), value: bytes(&"v".repeat(100)), ..Default::default() });
    let success = puts.map(|put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }).collect();
    kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("the transaction succeeds");
    let unfragmented_response = watches.next_response().await;
    assert_eq!((unfragmented_response.watch_id, unfragmented_response.events.len(), unfragmented_response.fragment), (0, 20, false));
    let mut fragments = Vec::new();
    while fragments.iter().map(|fragment: &pb::WatchResponse| fragment.events.len()).sum::<usize>() < 20 {
        fragments.push(watches.next_response().await);
    }
    assert!(fragments.len() > 1);
    let (last_fragment, earlier_fragments) = fragments.split_last().expect("there is at least one fragment");
    assert!(!last_fragment.fragment && earlier_fragments.iter().all(|fragment| fragment.fragment));
}

#[tokio::test]
async fn progress_is_sent_once_and_never_before_the_events() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    for n in 0..100 {
        put(&mut kv, "k", &n.to_string()).await;
    }
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.send(RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: 2, ..watch_request("k", "") })).await;
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    assert!(watches.next_response().await.created);
    assert_eq!(watches.next_events(100).await.len(), 100);
    let progress = watches.next_response().await;
    assert_eq!((progress.watch_id, progress.header.expect("the response has a header").revision, progress.events.len()), (-1, 101, 0));
    put(&mut kv, "k", "x").await;
    assert_eq!(watches.next_response().await.events.len(), 1);
}

#[tokio::test]
async fn idle_watch_gets_requested_progress_notifications() {
    let watch_limits = WatchLimits { notify_interval: Duration::from_millis(100), ..WatchLimits::default() };
    let node = TestNode::start_with(TestOptions { watch_limits, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(pb::WatchCreateRequest { progress_notify: true, ..watch_request("k", "") }).await;
    put(&mut kv, "other", "").await;
    loop {
        let notification = watches.next_response().await;
        assert!(notification.events.is_empty() && notification.watch_id == 0);
        if notification.header.expect("the response has a header").revision == 2 {
            return;
        }
    }
}

#[tokio::test]
async fn thousands_of_watchers_on_one_stream_each_get_an_event_once() {
    const WATCHERS: i64 = 4000;
    const KEYS: i64 = 50;
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    for n in 0..WATCHERS {
        assert_eq!(watches.create(watch_request(&format!("k{}", n % KEYS), "")).await.watch_id, n);
    }
    for n in 0..KEYS {
        put(&mut kv, &format!("k{n}"), "v").await;
    }
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let mut notified_ids = std::collections::BTreeSet::new();
    loop {
        let response = watches.next_response().await;
        if response.watch_id == -1 {
            assert_eq!(response.header.expect("the response has a header").revision, 1 + KEYS);
            break;
        }
        let [event] = &response.events[..] else { panic!("one event each: {response:?}") };
        assert_eq!(event.kv.as_ref().expect("the event has a key-value pair").key, format!("k{}", response.watch_id % KEYS));
        assert!(notified_ids.insert(response.watch_id), "watcher {} was notified twice", response.watch_id);
    }
    assert_eq!(notified_ids.len() as i64, WATCHERS, "progress came before the events");
}

#[tokio::test]
async fn progress_waits_for_the_events_of_a_lagging_watcher() {
    let node = TestNode::start_with(TestOptions {
        watch_limits: WatchLimits { slice_changes_max: 8, ..WatchLimits::default() },
        ..TestOptions::default()
    })
    .await;
    let mut kv = KvClient::new(node.channel().await);
    for n in 0..300 {
        put(&mut kv, "k", &n.to_string()).await;
    }
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.send(RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: 2, ..watch_request("k", "") })).await;
    watches.send(RequestUnion::CreateRequest(watch_request("other", ""))).await;
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let mut last_revision = 0;
    loop {
        let response = watches.next_response().await;
        if response.watch_id == -1 {
            assert_eq!((last_revision, response.header.expect("the response has a header").revision), (301, 301));
            return;
        }
        last_revision =
            response.events.last().map_or(last_revision, |event| event.kv.as_ref().expect("the event has a key-value pair").mod_revision);
    }
}

#[tokio::test]
async fn pending_progress_does_not_overtake_a_new_watchers_history() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    for n in 0..3 {
        put(&mut kv, "k", &n.to_string()).await;
    }
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(pb::WatchCreateRequest { start_revision: 6, ..watch_request("later", "") }).await;
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    // This response proves that the progress request was read. That request waits for the watcher with the future start revision.
    watches.create(watch_request("other", "")).await;
    assert_eq!(put(&mut kv, "x", "").await, 5);
    watches.send(RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: 2, ..watch_request("k", "") })).await;
    let (mut is_created, mut has_progress, mut last_revision) = (false, false, 0);
    while !has_progress || last_revision < 4 {
        let response = watches.next_response().await;
        is_created |= response.created;
        has_progress |= response.watch_id == -1;
        assert!(
            !(is_created && response.watch_id == -1 && last_revision < 4),
            "progress up to {:?} came before the event of revision 2",
            response.header
        );
        last_revision =
            response.events.last().map_or(last_revision, |event| event.kv.as_ref().expect("the event has a key-value pair").mod_revision);
    }
}

#[tokio::test]
async fn slow_reader_misses_no_events() {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(watch_request("k", "l")).await;
    // Write more than the stream's queue, buffers and windows can hold, without reading.
    let value = "v".repeat(256 << 10);
    for _ in 0..120 {
        put(&mut kv, "k", &value).await;
    }
    let (_, metrics_page) = crate::common::http_get(&node, "/metrics").await;
    assert!(metrics_page.contains("etcd_debugging_mvcc_slow_watcher_total 1\n"), "the watcher lags");
    let revisions: Vec<i64> = watches.next_events(120).await.into_iter().map(|event| event.3).collect();
    assert_eq!(revisions, (2..122).collect::<Vec<_>>());
    put(&mut kv, "k", "last").await;
    assert_eq!(watches.next_events(1).await, [event(0, "k", "last", 122)]);
    let (_, metrics_page) = crate::common::http_get(&node, "/metrics").await;
    assert!(metrics_page.contains("etcd_debugging_mvcc_slow_watcher_total 0\n"), "the watcher has caught up");
}

#[tokio::test]
async fn require_leader_stream_ends_without_a_leader() {
    let watch_limits = WatchLimits { leaderless_timeout: Duration::from_millis(10), ..WatchLimits::default() };
    let node = TestNode::start_with(TestOptions { watch_limits, ..TestOptions::default() }).await;
    let (requests, stream) = mpsc::channel(1);
    let mut request = Request::new(ReceiverStream::new(stream));
    request.metadata_mut().insert("hasleader", "true".parse().expect("the value is valid gRPC metadata"));
    let mut responses = WatchClient::new(node.channel().await).watch(request).await.expect("the stream opens").into_inner();
    node.serving_state.set_leader(0, 1);
    let end_status: Status = responses.message().await.expect_err("the stream ends");
    assert_eq!((end_status.code(), end_status.message()), (Code::Unavailable, "etcdserver: no leader"));
    drop(requests);
}

#[tokio::test]
async fn large_revision_jump_is_served_from_the_history() {
    let watch_limits = WatchLimits { step_revisions_max: 0, slice_changes_max: 2, ..WatchLimits::default() };
    let node = TestNode::start_with(TestOptions { watch_limits, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(node.channel().await);
    let mut watches = WatchSession::open(node.channel().await).await;
    watches.create(watch_request("k", "l")).await;
    watches.create(pb::WatchCreateRequest { start_revision: 9, ..watch_request("k", "l") }).await;
    let mut events_by_watch = [Vec::new(), Vec::new()];
    for n in 2..12 {
        put(&mut kv, &format!("k{n}"), "").await;
    }
    while events_by_watch.iter().map(Vec::len).sum::<usize>() < 13 {
        let response = watches.next_response().await;
        events_by_watch[response.watch_id as usize].extend(response.events.into_iter().map(|event| event_summary(event).3));
    }
    assert_eq!(events_by_watch, [(2..12).collect::<Vec<_>>(), (9..12).collect::<Vec<_>>()]);
}
