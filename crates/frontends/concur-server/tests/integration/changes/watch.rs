//! Tests of etcd's changes to watches.

use std::time::Duration;

use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::test_server::{ServerOptions, TIMEOUT, TestServer, assert_error, bytes, delete, put};

pub(crate) struct WatchSession {
    requests: mpsc::Sender<pb::WatchRequest>,
    /// Opened in the background, because a real etcd sends nothing, not even headers, before the first request.
    open_task: JoinHandle<Result<Response<Streaming<pb::WatchResponse>>, Status>>,
    responses: Option<Streaming<pb::WatchResponse>>,
}

impl WatchSession {
    pub(crate) async fn open(server: &TestServer, token: Option<&str>) -> Self {
        let (requests, stream) = mpsc::channel(64);
        let mut request = Request::new(ReceiverStream::new(stream));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.parse().expect("the token is valid gRPC metadata"));
        }
        let mut client = WatchClient::new(server.channel().await);
        let open_task = tokio::spawn(async move { client.watch(request).await });
        Self { requests, open_task, responses: None }
    }

    async fn send(&self, request_union: RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(request_union) }).await.expect("the stream is open");
    }

    pub(crate) async fn create(&mut self, create_request: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(RequestUnion::CreateRequest(create_request)).await;
        let create_response = self.next_response().await;
        assert!(create_response.created && create_response.events.is_empty(), "{create_response:?}");
        create_response
    }

    async fn next_response(&mut self) -> pb::WatchResponse {
        let response = async {
            if self.responses.is_none() {
                self.responses =
                    Some((&mut self.open_task).await.expect("the task does not panic").expect("the stream opens").into_inner());
            }
            self.responses.as_mut().expect("the stream is open").message().await
        };
        let response = tokio::time::timeout(TIMEOUT, response).await;
        response.expect("a response arrives in time").expect("the stream has no error").expect("the stream stays open")
    }

    /// Returns the revisions of the next `count` events, and whether a progress notification came before the last of them.
    async fn next_event_revisions(&mut self, count: usize) -> (Vec<i64>, bool) {
        let (mut revisions, mut has_progress) = (Vec::new(), false);
        while revisions.len() < count {
            let response = self.next_response().await;
            has_progress |= response.events.is_empty();
            revisions.extend(response.events.iter().map(|event| event.kv.as_ref().expect("the event has a key-value pair").mod_revision));
        }
        (revisions, has_progress)
    }
}

pub(crate) fn watch_request(key: &str, end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: bytes(key), range_end: bytes(end), ..Default::default() }
}

/// Asserts that a watch's creation failed with this reason.
#[track_caller]
pub(crate) fn assert_not_created(response: &pb::WatchResponse, reason: &str) {
    assert!(response.created && response.canceled, "{response:?}");
    assert_eq!((response.watch_id, response.cancel_reason.as_str(), response.compact_revision), (-1, reason, 0));
}

pub(crate) async fn negative_start_revision_is_rejected() {
    let server = TestServer::start().await;
    let mut watches = WatchSession::open(&server, None).await;
    for start_revision in [-1, i64::MIN] {
        let create_request = pb::WatchCreateRequest { start_revision, ..watch_request("a", "") };
        assert_not_created(&watches.create(create_request).await, "etcdserver: mvcc: required revision has been compacted");
    }
    assert_eq!(watches.create(watch_request("a", "")).await.watch_id, 0, "the stream stays open");
}

pub(crate) async fn future_watch_gets_no_earlier_responses() {
    let server = TestServer::start_with(ServerOptions { progress_interval: Duration::from_millis(100), ..ServerOptions::default() }).await;
    let mut kv = server.kv().await;
    let mut watches = WatchSession::open(&server, None).await;
    let create_request = pb::WatchCreateRequest { start_revision: 5, progress_notify: true, ..watch_request("a", "") };
    assert_eq!(watches.create(create_request).await.header.expect("the response has a header").revision, 1);
    kv.put(put("a", "2")).await.expect("the put succeeds");
    // Longer than the interval of progress notifications.
    tokio::time::sleep(Duration::from_millis(300)).await;
    for n in 3..7 {
        kv.put(put("a", &n.to_string())).await.expect("the put succeeds");
    }
    assert_eq!(watches.next_event_revisions(2).await, (vec![5, 6], false));
    let far_future_watch = pb::WatchCreateRequest { start_revision: i64::MAX, ..watch_request("a", "") };
    assert_eq!(watches.create(far_future_watch).await.watch_id, 1);
}

pub(crate) async fn progress_follows_the_events() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    for n in 0..50 {
        kv.put(put("a", &n.to_string())).await.expect("the put succeeds");
    }
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(pb::WatchCreateRequest { start_revision: 2, ..watch_request("a", "") }).await;
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let (revisions, has_early_progress) = watches.next_event_revisions(50).await;
    assert_eq!((revisions, has_early_progress), ((2..52).collect(), false));
    // A real etcd drops progress requests while a watcher lags.
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = watches.next_response().await;
    assert_eq!((progress.watch_id, progress.events.len(), progress.header.expect("the response has a header").revision), (-1, 0, 51));
}

pub(crate) async fn idle_watch_gets_progress_notifications() {
    let server = TestServer::start_with(ServerOptions { progress_interval: Duration::from_millis(100), ..ServerOptions::default() }).await;
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(pb::WatchCreateRequest { progress_notify: true, ..watch_request("a", "") }).await;
    server.kv().await.put(put("other", "")).await.expect("the put succeeds");
    loop {
        let progress = watches.next_response().await;
        assert_eq!((progress.watch_id, progress.events.len()), (0, 0));
        if progress.header.expect("the response has a header").revision == 2 {
            return;
        }
    }
}

pub(crate) async fn failed_create_or_cancel_leaves_other_watches() {
    let server = TestServer::start().await;
    let mut watches = WatchSession::open(&server, None).await;
    assert_eq!(watches.create(watch_request("a", "")).await.watch_id, 0);
    assert_not_created(&watches.create(watch_request("b", "a")).await, "mvcc: watcher range is empty");
    assert_eq!(watches.create(pb::WatchCreateRequest { watch_id: 4, ..watch_request("b", "") }).await.watch_id, 4);
    let duplicate = pb::WatchCreateRequest { watch_id: 4, ..watch_request("b", "") };
    assert_not_created(&watches.create(duplicate).await, "mvcc: duplicate watch ID provided on the WatchStream");
    for watch_id in [-1, 7, 4, 4] {
        watches.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await;
    }
    let cancel_response = watches.next_response().await;
    assert_eq!(
        (cancel_response.watch_id, cancel_response.canceled, cancel_response.created, cancel_response.cancel_reason.as_str()),
        (4, true, false, "")
    );
    server.kv().await.put(put("a", "v")).await.expect("the put succeeds");
    assert_eq!(watches.next_event_revisions(1).await, (vec![2], false), "the first watch is still active");
}

pub(crate) async fn cancelled_watch_is_counted_once() {
    let server = TestServer::start().await;
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(watch_request("a", "")).await;
    watches.create(watch_request("b", "")).await;
    let watcher_count = async || {
        let page = server.get("/metrics").await.1;
        let line = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total ")).map(str::to_owned);
        line.expect("/metrics has the watcher count")
    };
    assert_eq!(watcher_count().await, "2");
    watches.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    assert!(watches.next_response().await.canceled);
    drop(watches);
    let start = std::time::Instant::now();
    while watcher_count().await != "0" {
        assert!(start.elapsed() < TIMEOUT, "the watcher count never reaches 0");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) async fn deletion_at_the_compacted_revision_is_delivered() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    for n in 0..4 {
        kv.put(put("a", &n.to_string())).await.expect("the put succeeds");
    }
    kv.delete_range(delete("a")).await.expect("the delete succeeds");
    kv.put(put("b", "")).await.expect("the put succeeds");
    kv.compact(pb::CompactionRequest { revision: 6, physical: true }).await.expect("the compaction succeeds");
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(pb::WatchCreateRequest { start_revision: 6, ..watch_request("a", "c") }).await;
    assert_eq!(watches.next_event_revisions(2).await, (vec![6, 7], false));
    let compacted_watch = watches.create(pb::WatchCreateRequest { start_revision: 5, ..watch_request("a", "c") }).await;
    let cancel_response = watches.next_response().await;
    assert_eq!((cancel_response.watch_id, cancel_response.canceled, cancel_response.created), (compacted_watch.watch_id, true, false));
    assert_eq!((cancel_response.compact_revision, cancel_response.cancel_reason.as_str()), (6, ""));
}

pub(crate) async fn non_utf8_client_version_is_rejected() {
    let server = TestServer::start().await;
    let (_requests, stream) = mpsc::channel::<pb::WatchRequest>(1);
    let mut request = Request::new(ReceiverStream::new(stream));
    request.metadata_mut().insert("client-api-version", MetadataValue::try_from(&b"\xfe"[..]).expect("the value is valid gRPC metadata"));
    let open_result = WatchClient::new(server.channel().await).watch(request).await;
    assert_error(open_result.map(drop), Code::InvalidArgument, "etcdserver: invalid client api version");
}
