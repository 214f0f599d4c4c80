//! A single watch that is read response by response. The native API and applications that embed a member use it.

use super::{
    Change, CreateError, Response, ResponseKind, ResponseReceiver, StreamEndReason, StreamId, WatchAction, WatchRequest, WatchSpec, queue,
};
use crate::handle::{StoreHandle, StoreRequestError};
use bytes::Bytes;
use concur_kv::{KvError, RevisionInfo};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio_stream::{Stream, StreamExt};

/// The maximum number and total size of the responses queued for a reader.
const RESPONSES_MAX: usize = 16;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// One change of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// The revision of the change.
    pub revision: u64,
    /// The previous value, if it was requested and existed; otherwise empty.
    pub previous: Bytes,
    /// Whether the previous value was requested and existed, but has been compacted.
    pub is_previous_compacted: bool,
    /// The time, the author and the transaction, if they were requested and are known.
    pub revision_info: Option<Arc<RevisionInfo>>,
}

/// One response of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchUpdate {
    /// Zero or more changes, and the revision up to which all changes have now been sent.
    Changes(Vec<KeyChange>, u64),
    /// The requested history was compacted; this is the oldest remaining revision.
    Compacted(u64),
    /// The user may not read these keys, or other shards have them now.
    Denied(KvError),
    /// The watch ended for this reason, and would end on any other member too.
    Ended(String),
    /// This member can no longer serve the watch, but another may.
    Unavailable(String),
}

/// A watch on a stream of its own.
#[derive(Debug)]
pub struct Subscription {
    start_revision: i64,
    wants_previous: bool,
    /// The revision up to which all changes were returned; `None` until the watch is created.
    sent_revision: Option<u64>,
    receiver: ResponseReceiver,
}

impl Subscription {
    /// Creates a watch. If `needs_leader` is set, the watch ends after three election timeouts without a leader.
    pub async fn open(store: &StoreHandle, spec: WatchSpec, needs_leader: bool) -> Result<Self, StoreRequestError> {
        let stream = StreamId::next();
        let (sender, receiver) = queue(store.clone(), stream, RESPONSES_MAX, RESPONSE_BYTES_MAX);
        let start_revision = spec.start_revision;
        let wants_previous = spec.prev_kv;
        for action in [WatchAction::Open { sender, needs_leader }, WatchAction::Create(spec)] {
            store.send_watch_request(WatchRequest { stream, action }).await?;
        }
        Ok(Self { start_revision, wants_previous, sent_revision: None, receiver })
    }

    /// The next response; `None` after the end. The first confirms that the watch was created.
    pub async fn next(&mut self) -> Option<WatchUpdate> {
        StreamExt::next(self).await
    }

    /// Like [`next`](Self::next), but reports the progress of an idle watch after one `interval`, or at most two.
    pub async fn next_or_progress(&mut self, interval: Duration) -> Option<WatchUpdate> {
        let Some(sent_revision) = self.sent_revision else { return self.next().await };
        if let Ok(update) = tokio::time::timeout(interval, self.next()).await {
            return update;
        }
        self.receiver.request_progress();
        // The hub reports no progress while the watch lags, or starts in the future.
        tokio::time::timeout(interval, self.next()).await.unwrap_or(Some(WatchUpdate::Changes(Vec::new(), sent_revision)))
    }
}

impl Stream for Subscription {
    type Item = WatchUpdate;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchUpdate>> {
        let update = ready!(Pin::new(&mut self.receiver).poll_next(context)).map(|result| match result {
            Ok(response) => to_update(self.start_revision, self.wants_previous, &response),
            Err(StreamEndReason::ShardSplit) => WatchUpdate::Denied(KvError::ShardSplit),
            Err(reason) => WatchUpdate::Unavailable(reason.to_string()),
        });
        if let Some(WatchUpdate::Changes(_, revision)) = update {
            self.sent_revision = Some(revision);
        }
        Poll::Ready(update)
    }
}

fn to_update(start_revision: i64, wants_previous: bool, response: &Response) -> WatchUpdate {
    let current_revision = response.revision.0;
    let (changes, sent_through) = match &response.kind {
        ResponseKind::CreateFailed(CreateError::PermissionDenied(error)) => return WatchUpdate::Denied(*error),
        ResponseKind::CreateFailed(reason) => return WatchUpdate::Ended(reason.to_string()),
        ResponseKind::Cancelled => return WatchUpdate::Ended("the watch was cancelled".into()),
        ResponseKind::Aborted(reason) => return WatchUpdate::Ended(reason.clone()),
        ResponseKind::Compacted(oldest_revision) => return WatchUpdate::Compacted(revision_to_u64(oldest_revision.0)),
        // Changes from before the watch was created may still follow.
        ResponseKind::Created => (&[][..], if start_revision > 0 { current_revision.min(start_revision - 1) } else { current_revision }),
        ResponseKind::Changes { changes, .. } => (&changes[..], changes.last().map_or(current_revision, |last| last.revision().0)),
    };
    WatchUpdate::Changes(changes.iter().map(|change| to_key_change(change, wants_previous)).collect(), revision_to_u64(sent_through))
}

fn to_key_change(change: &Change, wants_previous: bool) -> KeyChange {
    let kv = change.key_value();
    KeyChange {
        key: kv.key,
        value: (!change.is_delete()).then_some(kv.value),
        revision: revision_to_u64(kv.mod_revision.0),
        previous: change.previous().map(|kv| kv.value.clone()).unwrap_or_default(),
        is_previous_compacted: wants_previous && change.previous().is_none() && !change.is_create(),
        revision_info: change.revision_info().cloned(),
    }
}

fn revision_to_u64(revision: i64) -> u64 {
    u64::try_from(revision).unwrap_or(0)
}
