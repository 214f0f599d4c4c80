//! The bounded queue between the hub and one stream.
//!
//! It is bounded twice, by responses and by bytes. The hub checks the bounds before it makes a response ([`Outlet::has_room`]), so the
//! parts of one response pass them together: what is queued exceeds a bound by one response at most. The reading end is the response stream
//! of the call itself, so no task stands between. If the hub found the queue full, the reading end tells it once the queue has drained.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;

use super::{Ask, Ended, Response, StreamId, WatchRequest};
use crate::handle::store::StoreHandle;

/// The hub's end.
#[derive(Debug)]
pub struct Outlet {
    sender: mpsc::UnboundedSender<Result<Response, Ended>>,
    shared: Arc<Shared>,
    responses_max: usize,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Shared {
    responses: AtomicUsize,
    bytes: AtomicUsize,
    /// The hub found no room and wants to hear when there is.
    wanted: AtomicBool,
    /// Whether so many answers wait in the hub that the stream should ask nothing more.
    backlog: watch::Sender<bool>,
}

/// The stream's end: yields responses as the hub pushed them.
#[derive(Debug)]
pub struct Inlet {
    receiver: mpsc::UnboundedReceiver<Result<Response, Ended>>,
    shared: Arc<Shared>,
    store: StoreHandle,
    stream: StreamId,
}

/// A queue of at most so many responses and bytes.
pub fn queue(store: StoreHandle, stream: StreamId, responses_max: usize, bytes_max: usize) -> (Outlet, Inlet) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let shared = Arc::new(Shared::default());
    (Outlet { sender, shared: shared.clone(), responses_max, bytes_max }, Inlet { receiver, shared, store, stream })
}

impl Outlet {
    /// Whether a response would be taken. If not, the stream will ask for [`Ask::Room`] once it has drained.
    pub fn has_room(&self) -> bool {
        if self.free() {
            return true;
        }
        self.shared.wanted.store(true, Ordering::SeqCst);
        // The stream may have drained in between, and would then say nothing.
        self.free()
    }

    fn free(&self) -> bool {
        let Shared { responses, bytes, .. } = &*self.shared;
        responses.load(Ordering::SeqCst) < self.responses_max && bytes.load(Ordering::Acquire) < self.bytes_max
    }

    /// Adds a response. Call only after [`Outlet::has_room`] said yes.
    pub(super) fn push(&self, response: Response) {
        self.shared.responses.fetch_add(1, Ordering::SeqCst);
        self.shared.bytes.fetch_add(response.size(), Ordering::SeqCst);
        // A stream that is gone is noticed by `is_closed`.
        let _ = self.sender.send(Ok(response));
    }

    pub(super) fn set_backlog(&self, is_long: bool) {
        self.shared.backlog.send_if_modified(|known| std::mem::replace(known, is_long) != is_long);
    }

    /// Ends the stream, after what is queued.
    pub(super) fn end(&self, why: Ended) {
        let _ = self.sender.send(Err(why));
    }

    /// Whether the stream is gone.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

/// Holds true while the hub has a long backlog of answers for a stream.
#[cfg(feature = "serve")]
pub(crate) type Backlog = watch::Receiver<bool>;

#[cfg(feature = "serve")]
impl Inlet {
    pub(crate) fn backlog(&self) -> Backlog {
        self.shared.backlog.subscribe()
    }
}

impl Stream for Inlet {
    type Item = Result<Response, Ended>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.receiver.poll_recv(cx);
        if let Poll::Ready(Some(Ok(response))) = &polled {
            self.shared.responses.fetch_sub(1, Ordering::SeqCst);
            self.shared.bytes.fetch_sub(response.size(), Ordering::SeqCst);
        }
        let drained = self.receiver.is_empty();
        if drained && self.shared.wanted.swap(false, Ordering::SeqCst) {
            let room = WatchRequest { stream: self.stream, ask: Ask::Room };
            if self.store.try_watch(room).is_err() {
                // The hub looks at every stream at its next tick.
                self.shared.wanted.store(true, Ordering::SeqCst);
            }
        }
        polled
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        // If the queue of jobs is full, the hub notices at its next tick that this end is gone.
        let _ = self.store.try_watch(WatchRequest { stream: self.stream, ask: Ask::Close });
    }
}
