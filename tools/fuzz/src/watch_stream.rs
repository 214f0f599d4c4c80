//! `WatchStream` records, in order, the notifications that each watcher on a stream receives.
//!
//! The API does not specify how events are batched into responses, with two exceptions: the events of one revision arrive together or in
//! marked fragments, and progress is never reported ahead of events. Both are checked here for each server separately. Across servers, only
//! each watcher's sequence of notifications is compared.

use crate::symbolic::Bindings;
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::transport::Channel;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The watch ID of a response that applies to no watcher or to all of them.
const NO_WATCHER: i64 = -1;
/// The ID of the marker watcher, whose event shows that earlier writes have been delivered.
pub(crate) const MARKER_WATCH_ID: i64 = 9007;
/// The key that the marker watches.
pub(crate) const MARKER_KEY: &[u8] = b"~marker";

/// A notification that a watcher received.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Notification {
    Created { revision: i64, id: i64, is_canceled: bool, compact_revision: i64, reason: String },
    Canceled { id: i64, compact_revision: i64, reason: String },
    Event { id: i64, event: mvccpb::Event },
    Violation(String),
}

impl Notification {
    /// Returns the watcher's ID.
    fn id(&self) -> i64 {
        match self {
            Notification::Created { id, .. } | Notification::Canceled { id, .. } | Notification::Event { id, .. } => *id,
            Notification::Violation(_) => i64::MIN,
        }
    }
}

/// A client's watch stream.
pub(crate) struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: mpsc::UnboundedReceiver<Result<pb::WatchResponse, tonic::Status>>,
    /// Notifications since the last comparison, excluding the marker's events.
    pub(crate) notifications: Vec<Notification>,
    /// The revision of each watcher's last event.
    last_event_revisions: BTreeMap<i64, i64>,
    /// The last progress revision reported for each active watcher.
    progress_revisions: BTreeMap<i64, i64>,
    /// The number of stream-wide progress responses.
    pub(crate) progress_response_count: usize,
    marker_revision: i64,
    /// The watcher whose last response announced more fragments.
    fragmented_watcher: Option<i64>,
    /// Watchers cancelled by compaction. Whether the client's cancel request for them gets a response is ignored.
    compacted_watchers: BTreeSet<i64>,
}

impl WatchStream {
    /// Opens a stream with its marker.
    pub(crate) async fn open(channel: Channel) -> Result<Self, String> {
        let (requests, request_rx) = mpsc::channel(64);
        let (sender, responses) = mpsc::unbounded_channel();
        let mut client = WatchClient::new(channel).max_decoding_message_size(64 << 20);
        let marker = pb::WatchCreateRequest { key: MARKER_KEY.into(), watch_id: MARKER_WATCH_ID, ..Default::default() };
        let first_request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(marker)) };
        requests.send(first_request).await.map_err(|error| error.to_string())?;
        let open_result = client.watch(tokio_stream::wrappers::ReceiverStream::new(request_rx)).await;
        let mut response_stream = open_result.map_err(|status| format!("the watch stream was rejected: {status}"))?.into_inner();
        tokio::spawn(async move {
            loop {
                let next_response = response_stream.message().await;
                let is_finished = !matches!(next_response, Ok(Some(_)));
                let Some(next_response) = next_response.transpose() else { return };
                if sender.send(next_response).is_err() || is_finished {
                    return;
                }
            }
        });
        let (notifications, last_event_revisions) = (Vec::new(), BTreeMap::new());
        let mut stream = Self {
            requests,
            responses,
            notifications,
            last_event_revisions,
            progress_revisions: BTreeMap::new(),
            progress_response_count: 0,
            marker_revision: 0,
            fragmented_watcher: None,
            compacted_watchers: BTreeSet::new(),
        };
        stream.wait_for_created(&Bindings::default()).await;
        match stream.notifications.pop() {
            Some(Notification::Created { id: MARKER_WATCH_ID, is_canceled: false, .. }) => Ok(stream),
            other => Err(format!("the marker was not created: {other:?}")),
        }
    }

    async fn send(&mut self, union: RequestUnion) {
        if self.requests.send(pb::WatchRequest { request_union: Some(union) }).await.is_err() {
            self.notifications.push(Notification::Violation("the stream is closed".into()));
        }
    }

    /// Creates a watcher and waits for the response.
    pub(crate) async fn create(&mut self, create_request: pb::WatchCreateRequest, bindings: &Bindings) {
        self.send(RequestUnion::CreateRequest(create_request)).await;
        self.wait_for_created(bindings).await;
    }

    pub(crate) async fn cancel(&mut self, id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id })).await;
    }

    pub(crate) async fn request_progress(&mut self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    }

    async fn wait_for_created(&mut self, bindings: &Bindings) {
        let created_count = self.notifications.iter().filter(|notification| matches!(notification, Notification::Created { .. })).count();
        while self.notifications.iter().filter(|notification| matches!(notification, Notification::Created { .. })).count() == created_count
        {
            if !self.receive_next(bindings).await {
                return;
            }
        }
    }

    /// Waits until the marker has received this revision.
    pub(crate) async fn wait_for_marker(&mut self, revision: i64, bindings: &Bindings) {
        while self.marker_revision < revision && self.receive_next(bindings).await {}
    }

    /// Handles all responses that have already arrived.
    pub(crate) fn drain(&mut self, bindings: &Bindings) {
        while let Ok(response) = self.responses.try_recv() {
            self.handle_response(response, bindings);
        }
    }

    async fn receive_next(&mut self, bindings: &Bindings) -> bool {
        match tokio::time::timeout(RESPONSE_TIMEOUT, self.responses.recv()).await {
            Ok(Some(response)) => {
                self.handle_response(response, bindings);
                !matches!(self.notifications.last(), Some(Notification::Violation(_)))
            }
            Ok(None) => self.record_violation("the stream has ended".into()),
            Err(_) => self.record_violation(format!("no watch response within {RESPONSE_TIMEOUT:?}")),
        }
    }

    fn record_violation(&mut self, reason: String) -> bool {
        self.notifications.push(Notification::Violation(reason));
        false
    }

    fn handle_response(&mut self, response: Result<pb::WatchResponse, tonic::Status>, bindings: &Bindings) {
        let response = match response {
            Ok(response) => response,
            Err(status) => return self.notifications.push(Notification::Violation(format!("the stream ended: {status}"))),
        };
        let pb::WatchResponse {
            header,
            watch_id: id,
            created,
            canceled: is_canceled,
            compact_revision,
            cancel_reason: reason,
            fragment: is_fragment,
            events,
        } = response;
        let revision = header.map_or(0, |header| header.revision);
        if created {
            if !is_canceled {
                self.last_event_revisions.remove(&id);
                self.compacted_watchers.remove(&id);
                self.progress_revisions.insert(id, 0);
            }
            self.notifications.push(Notification::Created { revision, id, is_canceled, compact_revision, reason });
        } else if is_canceled && compact_revision == 0 && self.compacted_watchers.contains(&id) {
            // Ignore etcd's response to cancelling a watcher that it had already cancelled.
        } else if is_canceled {
            self.progress_revisions.remove(&id);
            self.notifications.push(Notification::Canceled { id, compact_revision, reason });
        } else if events.is_empty() {
            self.progress_response_count += usize::from(id == NO_WATCHER);
            for (_, progress_revision) in self.progress_revisions.iter_mut().filter(|(watcher, _)| id == NO_WATCHER || **watcher == id) {
                *progress_revision = revision;
            }
        } else {
            self.handle_events(id, revision, is_fragment, events, bindings);
        }
    }

    fn handle_events(&mut self, id: i64, revision: i64, is_fragment: bool, events: Vec<mvccpb::Event>, bindings: &Bindings) {
        let revision_of = |event: &mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let (first_revision, last_event_revision) = (events.first().map_or(0, revision_of), events.last().map_or(0, revision_of));
        let is_continuation = self.fragmented_watcher.take() == Some(id);
        self.fragmented_watcher = is_fragment.then_some(id);
        if self
            .last_event_revisions
            .get(&id)
            .is_some_and(|&last_revision| if is_continuation { first_revision < last_revision } else { first_revision <= last_revision })
        {
            self.notifications.push(Notification::Violation(format!(
                "watcher {id} received revision {first_revision} in two responses that are not fragments"
            )));
        }
        if !events.is_sorted_by_key(revision_of) {
            self.notifications.push(Notification::Violation(format!("watcher {id} received revisions out of order")));
        }
        if revision < last_event_revision {
            self.notifications.push(Notification::Violation(format!(
                "a response with header revision {revision} contains an event of revision {last_event_revision}"
            )));
        }
        if let Some(progress_revision) = self.progress_revisions.get(&id).filter(|progress_revision| first_revision <= **progress_revision)
        {
            self.notifications.push(Notification::Violation(format!(
                "watcher {id} received revision {first_revision} after progress up to {progress_revision}"
            )));
        }
        self.last_event_revisions.insert(id, last_event_revision);
        if id == MARKER_WATCH_ID {
            self.marker_revision = self.marker_revision.max(last_event_revision);
            return;
        }
        for mut event in events {
            for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
                kv.lease = bindings.symbolic_lease(kv.lease);
            }
            self.notifications.push(Notification::Event { id, event });
        }
    }

    /// Clears the compared notifications. Like etcd's client, it cancels watchers that compaction ended, because etcd keeps their IDs until
    /// then.
    pub(crate) async fn clear_notifications(&mut self) {
        for notification in std::mem::take(&mut self.notifications) {
            if let Notification::Canceled { id, compact_revision: 1.., .. } = notification {
                self.compacted_watchers.insert(id);
                self.cancel(id).await;
            }
        }
    }

    /// Returns the notifications, grouped by watcher ID and in order of arrival.
    pub(crate) fn notifications_by_watcher(&self) -> Vec<Notification> {
        let mut notifications = self.notifications.clone();
        notifications.sort_by_key(Notification::id);
        notifications
    }
}
