//! `Link` is the pair of bounded queues between a connection's socket task and its tree's thread.
//!
//! The socket task stops reading while [`INPUT_BYTES_MAX`] are unhandled, and the tree stops handling a connection's requests while
//! [`OUTPUT_BYTES_HIGH`] are unwritten. Events cannot wait, so a connection whose output still grows is closed.

use bytes::Bytes;
use concur_zookeeper::{CloseReason, ConnectionId, Peer};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use tokio::sync::OwnedSemaphorePermit;

/// The unhandled input at which a connection is no longer read.
const INPUT_BYTES_MAX: usize = 64 << 10;
/// What a queued batch counts besides its frames, so that tiny batches are bounded too.
const BATCH_OVERHEAD_BYTES: usize = 128;
/// The unwritten output at which a connection's requests wait.
const OUTPUT_BYTES_HIGH: usize = 256 << 10;
/// The unwritten output at which a further frame closes the connection. A single frame may be larger.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// While all connections of a tree have this much unwritten output, the limit of each is [`OUTPUT_BYTES_HIGH`].
const TOTAL_OUTPUT_BYTES_MAX: usize = 1 << 30;

/// A message from a socket task to the tree's thread. The queue is bounded by the number of connections and by each one's input.
#[derive(Debug)]
pub(crate) enum Input {
    Opened(LinkOwner, Box<Peer>),
    Frames(Batch),
    FourLetterWord([u8; 4]),
    /// The output has fallen below [`OUTPUT_BYTES_HIGH`].
    Drained,
    Closed(CloseReason),
}

/// The sending side of a tree's queue of inputs.
pub(crate) type InputSender = tokio::sync::mpsc::UnboundedSender<(ConnectionId, Input)>;

/// Complete frames, each with its length prefix.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) frames: Bytes,
    /// The memory of a large frame.
    pub(crate) _reservation: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
pub(crate) struct Link {
    state: Mutex<State>,
    total_output_bytes: Arc<AtomicUsize>,
    /// Limits the large frames of all trees and frontends together, however little each connection has queued.
    #[cfg(feature = "serve")]
    response_budget: concur_http::ResponseBudget,
    /// Counts against the limit of connections until both sides have finished.
    _slot: OwnedSemaphorePermit,
}

#[derive(Debug, Default)]
struct State {
    output: VecDeque<Bytes>,
    /// Includes the frames that the socket task has taken.
    output_bytes: usize,
    input_bytes: usize,
    phase: Phase,
    awaits_drain: bool,
    waker: Option<Waker>,
}

/// Whether the tree still serves a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Open,
    /// The queued output is the last.
    Closing,
    /// Nothing more is written.
    Aborted,
}

/// The state of a connection's output after a frame was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputLevel {
    Low,
    /// [`Input::Drained`] will follow.
    High,
    /// The frame did not fit, and the connection is aborted.
    Overflowed,
}

/// The tree's side of a link. Dropping it closes the connection after its queued output.
#[derive(Debug)]
pub(crate) struct LinkOwner(pub(crate) Arc<Link>);

impl LinkOwner {
    pub(crate) fn send(&self, frame: Bytes) -> OutputLevel {
        let mut state = self.0.lock();
        if state.phase == Phase::Aborted {
            return OutputLevel::Low;
        }
        let Some(frame) = self.0.admit_frame(frame, state.output_bytes) else {
            state.phase = Phase::Aborted;
            wake(state);
            return OutputLevel::Overflowed;
        };
        self.0.total_output_bytes.fetch_add(frame.len(), Relaxed);
        state.output_bytes += frame.len();
        state.output.push_back(frame);
        state.awaits_drain = state.output_bytes >= OUTPUT_BYTES_HIGH;
        let level = if state.awaits_drain { OutputLevel::High } else { OutputLevel::Low };
        wake(state);
        level
    }

    /// Releases a handled batch of this size.
    pub(crate) fn release_input(&self, bytes: usize) {
        let mut state = self.0.lock();
        let was_full = state.input_bytes >= INPUT_BYTES_MAX;
        state.input_bytes -= bytes + BATCH_OVERHEAD_BYTES;
        if was_full && state.input_bytes < INPUT_BYTES_MAX {
            wake(state);
        }
    }
}

impl Drop for LinkOwner {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        if state.phase == Phase::Open {
            state.phase = Phase::Closing;
            wake(state);
        }
    }
}

impl Link {
    pub(crate) fn new(total_output_bytes: Arc<AtomicUsize>, slot: OwnedSemaphorePermit) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            total_output_bytes,
            #[cfg(feature = "serve")]
            response_budget: Default::default(),
            _slot: slot,
        })
    }

    /// Moves the queued frames to `output`, and registers `waker`. Also returns whether there is room for input.
    pub(crate) fn take_output(&self, waker: &Waker, output: &mut VecDeque<Bytes>) -> (Phase, bool) {
        let mut state = self.lock();
        if output.is_empty() {
            std::mem::swap(output, &mut state.output);
        } else {
            output.append(&mut state.output);
        }
        if state.waker.is_none() {
            state.waker = Some(waker.clone());
        }
        (state.phase, state.input_bytes < INPUT_BYTES_MAX)
    }

    /// Releases written output. Returns whether the tree waits for [`Input::Drained`].
    pub(crate) fn release_output(&self, bytes: usize) -> bool {
        self.total_output_bytes.fetch_sub(bytes, Relaxed);
        let mut state = self.lock();
        state.output_bytes -= bytes;
        state.output_bytes < OUTPUT_BYTES_HIGH && std::mem::take(&mut state.awaits_drain)
    }

    /// Counts a batch of this size as queued.
    pub(crate) fn reserve_input(&self, bytes: usize) {
        self.lock().input_bytes += bytes + BATCH_OVERHEAD_BYTES;
    }

    /// Discards all output, because the socket has closed.
    pub(crate) fn abort(&self) {
        let mut state = self.lock();
        (state.phase, state.output) = (Phase::Aborted, VecDeque::new());
        self.total_output_bytes.fetch_sub(std::mem::take(&mut state.output_bytes), Relaxed);
    }

    /// Returns the frame if it may be queued behind `output_bytes`.
    fn admit_frame(&self, frame: Bytes, output_bytes: usize) -> Option<Bytes> {
        let is_high = output_bytes >= OUTPUT_BYTES_HIGH;
        if is_high && (output_bytes >= OUTPUT_BYTES_MAX || self.total_output_bytes.load(Relaxed) >= TOTAL_OUTPUT_BYTES_MAX) {
            return None;
        }
        #[cfg(feature = "serve")]
        let frame = self.response_budget.charge(frame)?;
        Some(frame)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tokio::sync::Semaphore;

    pub(crate) fn new_link() -> (Arc<Link>, LinkOwner) {
        let link = Link::new(Arc::default(), Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        (link.clone(), LinkOwner(link))
    }

    #[test]
    fn unread_output_pauses_requests_and_then_aborts_the_connection() {
        let ((link, owner), frame) = (new_link(), Bytes::from(vec![0; OUTPUT_BYTES_HIGH]));
        assert_eq!(owner.send(frame.slice(1..)), OutputLevel::Low);
        assert_eq!(owner.send(frame.slice(..1)), OutputLevel::High);
        assert!(link.release_output(1) && !link.release_output(OUTPUT_BYTES_HIGH - 1));
        assert!((0..OUTPUT_BYTES_MAX / OUTPUT_BYTES_HIGH).all(|_| owner.send(frame.clone()) == OutputLevel::High));
        assert_eq!(owner.send(frame), OutputLevel::Overflowed);
        assert_eq!(link.take_output(Waker::noop(), &mut VecDeque::new()).0, Phase::Aborted);
        link.abort();
        assert_eq!(link.total_output_bytes.load(Relaxed), 0);

        // The budget for responses is that of the process, so this part must not run beside the first.
        #[cfg(feature = "serve")]
        {
            let large_frame = Bytes::from(vec![0; 64 << 20]);
            let links = [(); 17].map(|()| new_link());
            let levels = links.each_ref().map(|(_, owner)| owner.send(large_frame.clone()));
            assert_eq!(levels[15..], [OutputLevel::High, OutputLevel::Overflowed], "the first frames of idle connections count too");
            assert_eq!(new_link().1.send(large_frame.slice(..1 << 20)), OutputLevel::High);
        }
    }

    #[test]
    fn unhandled_input_stops_reading() {
        let (link, owner) = new_link();
        let has_room = || link.take_output(Waker::noop(), &mut VecDeque::new()).1;
        (0..INPUT_BYTES_MAX / BATCH_OVERHEAD_BYTES).for_each(|_| link.reserve_input(0));
        assert!(!has_room());
        owner.release_input(0);
        assert!(has_room());
    }
}
