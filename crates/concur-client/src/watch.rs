//! Watches that survive the failure of the member that serves them.
//!
//! A broken watch resumes at another member after the last revision seen, so no change is missed or duplicated. It ends if its
//! namespace is removed, even if another one has taken the name.

use crate::client::{Client, RetryState};
use crate::error::ClientError;
use bytes::Bytes;
use concur_proto::concur::v1 as pb;
use pb::watch_request::Request as WatchRequestKind;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The keys and options of a watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Watch {
    /// The key, or the first of the range.
    pub key: Bytes,
    /// The end of the range, exclusive. Empty for one key; one zero byte for all keys from the first on.
    pub range_end: Bytes,
    /// The revision to start at; 0 for the next one.
    pub revision: u64,
    /// Whether changes include the previous value.
    pub previous: bool,
}

/// One change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// Its value; `None` if it was deleted.
    pub value: Option<Bytes>,
    /// The revision of the change.
    pub revision: u64,
    /// The previous value, if the watch requested it and there was one.
    pub previous: Bytes,
}

/// An open watch.
#[derive(Debug)]
pub struct Watcher {
    client: Client,
    watch: Watch,
    /// Whether the key is the path of a tree's node.
    is_subtree: bool,
    /// The id of the namespace in which the watch began; 0 until a member has reported it.
    namespace_id: u64,
    stream: Option<WatchStream>,
    /// Changes that arrived with the first reply.
    buffered_changes: Vec<Change>,
}

/// The id of the only watch on a stream.
const WATCH_ID: u64 = 1;
/// The start of the reason with which a node ends a watch of a namespace that it does not know.
const NO_NAMESPACE_PREFIX: &str = "there is no namespace";

#[derive(Debug)]
struct WatchStream {
    replies: Streaming<pb::WatchReply>,
    /// Kept open, so that the member does not treat the end of the request stream as a disconnect.
    _requests: mpsc::Sender<pb::WatchRequest>,
}

impl Watcher {
    pub(crate) async fn open(client: Client, watch: Watch) -> Result<Self, ClientError> {
        Self::start(client, watch, false).await
    }

    pub(crate) async fn open_subtree(client: Client, path: &str) -> Result<Self, ClientError> {
        Self::start(client, Watch { key: path.to_owned().into(), ..Watch::default() }, true).await
    }

    async fn start(client: Client, watch: Watch, is_subtree: bool) -> Result<Self, ClientError> {
        let mut watcher = Self { client, watch, is_subtree, namespace_id: 0, stream: None, buffered_changes: Vec::new() };
        watcher.resume().await?;
        Ok(watcher)
    }

    /// Waits for the next changes, and returns them in order.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotDone`] if no member serves the watch within the client's timeout. Calling again retries.
    /// - [`ClientError::Compacted`] or [`ClientError::Refused`] if the watch cannot continue, as after the removal of its namespace.
    pub async fn next(&mut self) -> Result<Vec<Change>, ClientError> {
        loop {
            match self.next_from_stream().await? {
                Some(changes) => return Ok(changes),
                None => self.resume().await?,
            }
        }
    }

    /// The next changes from the current stream; `None` once that stream has ended.
    pub(crate) async fn next_from_stream(&mut self) -> Result<Option<Vec<Change>>, ClientError> {
        if !self.buffered_changes.is_empty() {
            return Ok(Some(std::mem::take(&mut self.buffered_changes)));
        }
        // The resume revision advances only with a complete reply, so a partly received reply is requested again.
        while let Some(stream) = &mut self.stream
            && let Ok(Some(reply)) = stream.replies.message().await
        {
            if let Some(changes) = self.handle_reply(reply)? {
                return Ok(Some(changes));
            }
        }
        self.stream = None;
        Ok(None)
    }

    /// Handles a reply, and returns its changes if it has any.
    fn handle_reply(&mut self, reply: pb::WatchReply) -> Result<Option<Vec<Change>>, ClientError> {
        if reply.compacted > 0 {
            return Err(ClientError::Compacted { oldest: reply.compacted });
        }
        if !reply.ended.is_empty() {
            self.stream = None;
            return if reply.elsewhere { Ok(None) } else { Err(ClientError::Refused(reply.ended)) };
        }
        if self.namespace_id == 0 {
            self.namespace_id = reply.namespace_id;
        }
        self.watch.revision = self.watch.revision.max(reply.revision + 1);
        let changes: Vec<Change> = reply.events.into_iter().map(change_from_event).collect();
        Ok((!changes.is_empty()).then_some(changes))
    }

    /// Finds a member that serves the watch.
    async fn resume(&mut self) -> Result<(), ClientError> {
        let client = self.client.clone();
        let deadline = Instant::now() + client.inner.options.timeout;
        let mut retry_state = RetryState::new(&client.inner, deadline, false);
        retry_state.route = crate::nearest::Route::Member;
        loop {
            match self.create_watch(&mut retry_state).await? {
                Ok(()) => return Ok(()),
                Err(status) => retry_state.handle_failure(&status).await?,
            }
        }
    }

    /// Creates the watch at the current member. The first reply confirms it.
    async fn create_watch(&mut self, retry_state: &mut RetryState<'_>) -> Result<Result<(), Status>, ClientError> {
        let options = &self.client.inner.options;
        let mut member = retry_state.begin_attempt().0.member_client();
        let Watch { key, range_end, revision, previous } = self.watch.clone();
        let (namespace, namespace_id, subtree) = (options.namespace.clone(), self.namespace_id, self.is_subtree);
        let create_request = pb::WatchCreate { id: WATCH_ID, namespace, key, range_end, revision, previous, namespace_id, subtree };
        let open_stream = async {
            let (requests, stream) = mpsc::channel(1);
            let request = pb::WatchRequest { request: Some(WatchRequestKind::Create(create_request)) };
            requests.send(request).await.map_err(|_| Status::internal("the request queue is closed"))?;
            let mut replies = member.watch(ReceiverStream::new(stream)).await?.into_inner();
            let first_reply = replies.message().await?.ok_or_else(|| Status::unavailable("the member ended the watch"))?;
            Ok((first_reply, WatchStream { replies, _requests: requests }))
        };
        let open_result = match tokio::time::timeout(options.attempt_time_max, open_stream).await {
            Ok(open_result) => open_result,
            Err(_) => Err(Status::deadline_exceeded("the request timed out")),
        };
        let (first_reply, stream) = match open_result {
            Ok(open_result) => open_result,
            Err(status) => return Ok(Err(status)),
        };
        if first_reply.elsewhere {
            return Ok(Err(Status::unavailable(first_reply.ended)));
        }
        if first_reply.ended.starts_with(NO_NAMESPACE_PREFIX) {
            return Ok(Err(Status::not_found(first_reply.ended)));
        }
        self.stream = Some(stream);
        self.buffered_changes = self.handle_reply(first_reply)?.unwrap_or_default();
        Ok(Ok(()))
    }
}

fn change_from_event(event: pb::WatchEvent) -> Change {
    let is_deleted = event.kind == pb::watch_event::Kind::Delete as i32;
    let value = if is_deleted { None } else { Some(event.value) };
    Change { key: event.key, value, revision: event.revision, previous: event.previous }
}
