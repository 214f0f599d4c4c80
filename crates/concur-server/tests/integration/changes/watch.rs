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
    opening: JoinHandle<Result<Response<Streaming<pb::WatchResponse>>, Status>>,
    responses: Option<Streaming<pb::WatchResponse>>,
}

impl WatchSession {
    pub(crate) async fn open(server: &TestServer, token: Option<&str>) -> Self {
        let (requests, stream) = mpsc::channel(64);
        let mut request = Request::new(ReceiverStream::new(stream));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.parse().expect("a value"));
        }
        let mut client = WatchClient::new(server.channel().await);
        let opening = tokio::spawn(async move { client.watch(request).await });
        Self { requests, opening, responses: None }
    }

    async fn send(&self, union: RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(union) }).await.expect("the stream is open");
    }

    pub(crate) async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(RequestUnion::CreateRequest(create)).await;
        let created = self.next().await;
        assert!(created.created && created.events.is_empty(), "{created:?}");
        created
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let next = async {
            if self.responses.is_none() {
                self.responses = Some((&mut self.opening).await.expect("no panic").expect("a stream").into_inner());
            }
            self.responses.as_mut().expect("the stream is open").message().await
        };
        let next = tokio::time::timeout(TIMEOUT, next).await;
        next.expect("a response in time").expect("no error").expect("no end")
    }

    /// Returns the revisions of the next `count` events, and whether a progress notification came before the last of them.
    async fn events(&mut self, count: usize) -> (Vec<i64>, bool) {
        let (mut revisions, mut progress) = (Vec::new(), false);
        while revisions.len() < count {
            let response = self.next().await;
            progress |= response.events.is_empty();
            revisions.extend(response.events.iter().map(|event| event.kv.as_ref().expect("a key").mod_revision));
        }
        (revisions, progress)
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
        let create = pb::WatchCreateRequest { start_revision, ..watch_request("a", "") };
        assert_not_created(&watches.create(create).await, "etcdserver: mvcc: required revision has been compacted");
    }
    assert_eq!(watches.create(watch_request("a", "")).await.watch_id, 0, "the stream stays open");
}

pub(crate) async fn future_watch_gets_no_earlier_responses() {
    let server = TestServer::start_with(ServerOptions { progress_interval: Duration::from_millis(100), ..ServerOptions::default() }).await;
    let mut kv = server.kv().await;
    let mut watches = WatchSession::open(&server, None).await;
    let create = pb::WatchCreateRequest { start_revision: 5, progress_notify: true, ..watch_request("a", "") };
    assert_eq!(watches.create(create).await.header.expect("a header").revision, 1);
    kv.put(put("a", "2")).await.expect("a put");
    // Longer than the interval of progress notifications.
    tokio::time::sleep(Duration::from_millis(300)).await;
    for n in 3..7 {
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    assert_eq!(watches.events(2).await, (vec![5, 6], false));
    let far = pb::WatchCreateRequest { start_revision: i64::MAX, ..watch_request("a", "") };
    assert_eq!(watches.create(far).await.watch_id, 1);
}

pub(crate) async fn progress_follows_the_events() {
    let server = TestServer::start().await;
    let mut kv = server.kv().await;
    for n in 0..50 {
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(pb::WatchCreateRequest { start_revision: 2, ..watch_request("a", "") }).await;
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let (revisions, early) = watches.events(50).await;
    assert_eq!((revisions, early), ((2..52).collect(), false));
    // A real etcd drops progress requests while a watcher lags.
    watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = watches.next().await;
    assert_eq!((progress.watch_id, progress.events.len(), progress.header.expect("a header").revision), (-1, 0, 51));
}

pub(crate) async fn idle_watch_gets_progress_notifications() {
    let server = TestServer::start_with(ServerOptions { progress_interval: Duration::from_millis(100), ..ServerOptions::default() }).await;
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(pb::WatchCreateRequest { progress_notify: true, ..watch_request("a", "") }).await;
    server.kv().await.put(put("other", "")).await.expect("a put");
    loop {
        let progress = watches.next().await;
        assert_eq!((progress.watch_id, progress.events.len()), (0, 0));
        if progress.header.expect("a header").revision == 2 {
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
    let cancelled = watches.next().await;
    assert_eq!((cancelled.watch_id, cancelled.canceled, cancelled.created, cancelled.cancel_reason.as_str()), (4, true, false, ""));
    server.kv().await.put(put("a", "v")).await.expect("a put");
    assert_eq!(watches.events(1).await, (vec![2], false), "the first watch is still active");
}

pub(crate) async fn cancelled_watch_is_counted_once() {
    let server = TestServer::start().await;
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(watch_request("a", "")).await;
    watches.create(watch_request("b", "")).await;
    let watcher_count = async || {
        let page = server.get("/metrics").await.1;
        let line = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total ")).map(str::to_owned);
        line.expect("the watcher metric")
    };
    assert_eq!(watcher_count().await, "2");
    watches.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    assert!(watches.next().await.canceled);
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
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    kv.delete_range(delete("a")).await.expect("a delete");
    kv.put(put("b", "")).await.expect("a put");
    kv.compact(pb::CompactionRequest { revision: 6, physical: true }).await.expect("a compaction");
    let mut watches = WatchSession::open(&server, None).await;
    watches.create(pb::WatchCreateRequest { start_revision: 6, ..watch_request("a", "c") }).await;
    assert_eq!(watches.events(2).await, (vec![6, 7], false));
    let below = watches.create(pb::WatchCreateRequest { start_revision: 5, ..watch_request("a", "c") }).await;
    let cancelled = watches.next().await;
    assert_eq!((cancelled.watch_id, cancelled.canceled, cancelled.created), (below.watch_id, true, false));
    assert_eq!((cancelled.compact_revision, cancelled.cancel_reason.as_str()), (6, ""));
}

pub(crate) async fn non_utf8_client_version_is_rejected() {
    let server = TestServer::start().await;
    let (_requests, stream) = mpsc::channel::<pb::WatchRequest>(1);
    let mut request = Request::new(ReceiverStream::new(stream));
    request.metadata_mut().insert("client-api-version", MetadataValue::try_from(&b"\xfe"[..]).expect("a value"));
    let opened = WatchClient::new(server.channel().await).watch(request).await;
    assert_error(opened.map(drop), Code::InvalidArgument, "etcdserver: invalid client api version");
}
