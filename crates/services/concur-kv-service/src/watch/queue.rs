//! The bounded queue between the hub and one stream.
//!
//! It limits both the number of responses and their size. The hub checks the limits before it builds a response
//! ([`ResponseSender::has_capacity`]), so all fragments of a response are admitted together, and the queue exceeds a limit by at most one
//! response. The receiver is itself the RPC's response stream, so no forwarding task is needed. If the hub found the queue full, the
//! receiver notifies it once the queue has drained.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;

use super::{Response, StreamEndReason, StreamId, WatchAction, WatchRequest};
use crate::handle::StoreHandle;

/// The sending end of a stream's queue, which the watch hub holds.
#[derive(Debug)]
pub struct ResponseSender {
    sender: mpsc::UnboundedSender<Result<Response, StreamEndReason>>,
    shared: Arc<QueueState>,
    responses_max: usize,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    response_count: AtomicUsize,
    bytes: AtomicUsize,
    /// The hub found the queue full, and must be notified when it drains.
    notify_when_drained: AtomicBool,
    /// Whether so many responses are waiting in the hub that the stream should pause its requests.
    has_backlog: watch::Sender<bool>,
}

/// The receiving end of a stream's queue, which yields the responses in order.
#[derive(Debug)]
pub struct ResponseReceiver {
    receiver: mpsc::UnboundedReceiver<Result<Response, StreamEndReason>>,
    shared: Arc<QueueState>,
    store: StoreHandle,
    stream: StreamId,
}

/// Creates a queue with the given limits.
pub fn queue(store: StoreHandle, stream: StreamId, responses_max: usize, bytes_max: usize) -> (ResponseSender, ResponseReceiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let shared = Arc::new(QueueState::default());
    (ResponseSender { sender, shared: shared.clone(), responses_max, bytes_max }, ResponseReceiver { receiver, shared, store, stream })
}

impl ResponseSender {
    /// Whether the queue can take a response. If not, the stream sends [`WatchAction::QueueDrained`] once it has drained.
    pub fn has_capacity(&self) -> bool {
        if self.is_below_limits() {
            return true;
        }
        self.shared.notify_when_drained.store(true, Ordering::SeqCst);
        // Check again: the stream may have drained before the flag was set, and would then send no notification.
        self.is_below_limits()
    }

    fn is_below_limits(&self) -> bool {
        let QueueState { response_count, bytes, .. } = &*self.shared;
        response_count.load(Ordering::SeqCst) < self.responses_max && bytes.load(Ordering::Acquire) < self.bytes_max
    }

    /// Adds a response. Call this only after [`ResponseSender::has_capacity`] has returned true.
    pub(super) fn push(&self, response: Response) {
        self.shared.response_count.fetch_add(1, Ordering::SeqCst);
        self.shared.bytes.fetch_add(response.size_bytes(), Ordering::SeqCst);
        // A closed stream is detected by `is_closed`.
        let _ = self.sender.send(Ok(response));
    }

    pub(super) fn set_backlog(&self, has_backlog: bool) {
        self.shared.has_backlog.send_if_modified(|current| std::mem::replace(current, has_backlog) != has_backlog);
    }

    /// Ends the stream after the queued responses.
    pub(super) fn end(&self, reason: StreamEndReason) {
        let _ = self.sender.send(Err(reason));
    }

    /// Whether the receiver has been dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

/// True while the hub has a long backlog of responses for a stream.
pub type Backlog = watch::Receiver<bool>;

impl ResponseReceiver {
    /// Asks for a progress response, unless the hub's request queue is full.
    pub(super) fn request_progress(&self) {
        let _ = self.store.try_send_watch_request(WatchRequest { stream: self.stream, action: WatchAction::RequestProgress });
    }

    /// Subscribes to the state of the stream's backlog.
    pub fn backlog(&self) -> Backlog {
        self.shared.has_backlog.subscribe()
    }
}

impl Stream for ResponseReceiver {
    type Item = Result<Response, StreamEndReason>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let poll_result = self.receiver.poll_recv(cx);
        if let Poll::Ready(Some(Ok(response))) = &poll_result {
            self.shared.response_count.fetch_sub(1, Ordering::SeqCst);
            self.shared.bytes.fetch_sub(response.size_bytes(), Ordering::SeqCst);
        }
        let is_drained = self.receiver.is_empty();
        if is_drained && self.shared.notify_when_drained.swap(false, Ordering::SeqCst) {
            let request = WatchRequest { stream: self.stream, action: WatchAction::QueueDrained };
            if self.store.try_send_watch_request(request).is_err() {
                // The hub checks every stream at its next tick.
                self.shared.notify_when_drained.store(true, Ordering::SeqCst);
            }
        }
        poll_result
    }
}

impl Drop for ResponseReceiver {
    fn drop(&mut self) {
        // If the request queue is full, the hub detects the dropped receiver at its next tick.
        let _ = self.store.try_send_watch_request(WatchRequest { stream: self.stream, action: WatchAction::Close });
    }
}
