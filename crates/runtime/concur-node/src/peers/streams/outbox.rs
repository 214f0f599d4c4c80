//! The outbound envelopes of one peer. Its [`SendQueue`] decides their order.
//!
//! On a framed connection the driver writes to the socket when it flushes, and the dial task writes only what the socket did not accept
//! immediately. A gRPC stream drains the queues in its own task.
//!
//! A link is *busy* if its recent deferred envelopes were each soon followed by another envelope. On a busy link, deferred envelopes wait
//! for the next immediate one, or for [`LINGER_TIME`], so that the peer is woken once for all of them.

use super::framing::{Tag, Writer};
use bytes::Bytes;
use concur_base::{Pieces, Time};
use concur_network::{FRAGMENT_BYTES, Fragment, LinkLoad, MessageClass, SendQueue};
use concur_proto::concur::peer::v1::{self as pb, Frames};
use prometheus_client::metrics::counter::Counter;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};
use tokio_stream::Stream;

/// The approximate number of bytes that one flush writes.
const FLUSH_BYTES_MAX: usize = 1 << 20;
/// A link is busy if this many consecutive deferred envelopes were each followed by another within this gap. One is not enough, because the
/// decision of an isolated write soon follows its proposal.
const BUSY_GAPS_MIN: u8 = 2;
const BUSY_GAP_MAX: Duration = Duration::from_millis(1);
/// How long a link stays busy after the last deferred envelope.
const BUSY_TIMEOUT: Duration = Duration::from_millis(5);
/// A queue of this size is sent without lingering.
const LINGER_BYTES_MAX: usize = 64 << 10;
/// How long a deferred envelope waits. The timer rounds this up to the next millisecond.
const LINGER_TIME: Duration = Duration::from_millis(2);

/// The queues of one link. The lock is never held across an await, and both sides are on one thread.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queues: Mutex<Queues>,
}

#[derive(Debug, Default)]
struct Queues {
    envelopes: SendQueue,
    /// The stream that drains these queues, or 0 if there is none. Older streams end.
    active_stream: u64,
    latest_stream: u64,
    /// Wakes the writing task.
    waker: Option<Waker>,
    framed_sender: Option<FramedSender>,
    /// An error from a flush, to be handled by the dial task.
    flush_error: Option<io::Error>,
    /// This node's durable log position.
    durable_position: u64,
    /// The body of the next ping to send.
    pending_ping: Option<u64>,
    /// An envelope was pushed since the last flush.
    needs_flush: bool,
    /// When the last deferred envelope was pushed, and whether another envelope has followed it.
    last_deferred_at: Option<Instant>,
    is_followed: bool,
    /// The number of consecutive deferred envelopes that were soon followed by another.
    short_gap_count: u8,
    /// A connection or an attempt has ended, and the next attempt has not begun.
    is_unreachable: bool,
    is_closed: bool,
}

/// The sending side of a framed connection.
#[derive(Debug)]
struct FramedSender {
    writer: Writer,
    /// The durable log position last sent on this connection.
    reported_durable_position: u64,
    /// Wakes the task when a deferred envelope has waited long enough.
    linger_timer: Pin<Box<Sleep>>,
    /// Counts the bytes of envelopes.
    sent_bytes: Counter,
}

/// A fragment that is not a whole envelope.
struct PartialEnvelope {
    is_snapshot: bool,
    is_last: bool,
    data: Pieces,
}

impl Outbox {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a message, unless the peer is unreachable.
    pub(super) fn push(&self, is_urgent: bool, bytes: Pieces) {
        let mut queues = self.queues();
        if queues.is_unreachable {
            return;
        }
        queues.needs_flush = true;
        if let Some(deferred_at) = queues.last_deferred_at.filter(|_| !queues.is_followed) {
            queues.is_followed = true;
            queues.short_gap_count = if deferred_at.elapsed() < BUSY_GAP_MAX { queues.short_gap_count.saturating_add(1) } else { 0 };
        }
        queues.envelopes.push_pieces(is_urgent, bytes, now());
    }

    /// Measures how long data has waited since the last call.
    pub(super) fn sample_load(&self) -> LinkLoad {
        self.queues().envelopes.sample_load(now())
    }

    /// Queues a message that may be delayed and coalesced with the next.
    pub(super) fn push_deferred(&self, bytes: Pieces) {
        let had_pending_flush = self.queues().needs_flush;
        self.push(false, bytes);
        let (queues, now) = (&mut *self.queues(), Instant::now());
        queues.is_followed = false;
        if queues.last_deferred_at.replace(now).is_some_and(|previous_at| now - previous_at > BUSY_TIMEOUT) {
            queues.short_gap_count = 0;
        }
        let should_linger = !had_pending_flush && queues.short_gap_count >= BUSY_GAPS_MIN && queues.envelopes.bytes() < LINGER_BYTES_MAX;
        if let (true, Some(sender), Some(waker)) = (should_linger, &mut queues.framed_sender, &queues.waker) {
            // Only the first envelope starts the timer, so later ones do not extend its delay.
            if queues.envelopes.len() == 1 {
                sender.linger_timer.as_mut().reset(now + LINGER_TIME);
            }
            queues.needs_flush = sender.linger_timer.as_mut().poll(&mut Context::from_waker(waker)).is_ready();
        }
    }

    /// Reports this node's durable log position to the peer.
    pub(super) fn report_durable(&self, log_durable: u64) {
        let mut queues = self.queues();
        queues.durable_position = log_durable;
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// Writes to a framed connection without blocking, or wakes the gRPC stream. Returns whether envelopes are left for the task.
    pub(super) fn flush(&self) -> bool {
        let mut queues = self.queues();
        if !std::mem::take(&mut queues.needs_flush) {
            return false;
        }
        // Without a waker the task is about to run.
        let Some(waker) = queues.waker.take() else { return true };
        if queues.framed_sender.is_none() {
            waker.wake();
            return true;
        }
        // Use the task's waker, so that a full socket wakes the task when it becomes writable.
        match queues.poll_write(&mut Context::from_waker(&waker)) {
            Poll::Ready(Err(error)) => {
                queues.flush_error = Some(error);
                waker.wake();
                true
            }
            write_result => {
                queues.waker = Some(waker);
                write_result.is_pending()
            }
        }
    }

    /// Marks the start of a connection attempt. Envelopes are queued from now on, so that a starting node's first messages are not lost.
    pub(super) fn begin_dial(&self) {
        self.queues().is_unreachable = false;
    }

    /// Sends the envelopes to a framed connection.
    pub(super) fn connect_framed(&self, writer: Writer, sent_bytes: Counter) {
        let mut queues = self.queues();
        queues.latest_stream += 1;
        queues.active_stream = queues.latest_stream;
        queues.framed_sender = Some(FramedSender {
            writer,
            reported_durable_position: 0,
            linger_timer: Box::pin(tokio::time::sleep(LINGER_TIME)),
            sent_bytes,
        });
    }

    /// Queues a ping ahead of the envelopes.
    pub(super) fn ping(&self, body: u64) {
        let mut queues = self.queues();
        queues.pending_ping = Some(body);
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// Writes the data that flushes left unsent. Ready when the framed connection fails or the outbox closes.
    pub(super) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let mut queues = self.queues();
        if let Some(error) = queues.flush_error.take() {
            return Poll::Ready(error);
        }
        queues.waker = Some(cx.waker().clone());
        ready!(queues.poll_write(cx)).err().map_or(Poll::Pending, Poll::Ready)
    }

    /// Creates a gRPC stream that drains this outbox once it is [connected](Outbox::connect_grpc).
    pub(super) fn create_grpc_stream(self: &Arc<Self>, sent_bytes: Counter) -> OutgoingStream {
        let mut queues = self.queues();
        queues.latest_stream += 1;
        OutgoingStream { outbox: self.clone(), sequence_number: queues.latest_stream, reported_durable_position: 0, sent_bytes }
    }

    /// Marks the newest stream as connected, so that it receives the envelopes.
    pub(super) fn connect_grpc(&self) {
        let mut queues = self.queues();
        queues.active_stream = queues.latest_stream;
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// Marks the peer unreachable, ends the stream and drops the queued envelopes.
    pub(super) fn disconnect(&self) {
        let mut queues = self.queues();
        (queues.active_stream, queues.is_unreachable) = (0, true);
        queues.latest_stream += 1;
        queues.pending_ping = None;
        queues.framed_sender = None;
        queues.flush_error = None;
        queues.envelopes = SendQueue::default();
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// Closes the outbox permanently.
    pub(super) fn close(&self) {
        self.disconnect();
        self.queues().is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queues().is_closed
    }
}

/// The gRPC stream of messages to one peer.
#[derive(Debug)]
pub(super) struct OutgoingStream {
    outbox: Arc<Outbox>,
    sequence_number: u64,
    /// The durable log position last sent on this stream.
    reported_durable_position: u64,
    /// Counts the bytes sent.
    sent_bytes: Counter,
}

impl Stream for OutgoingStream {
    type Item = Frames;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frames>> {
        let Self { outbox, sequence_number, reported_durable_position, sent_bytes } = &mut *self;
        let mut queues = outbox.queues();
        if queues.is_closed || queues.latest_stream != *sequence_number {
            return Poll::Ready(None);
        }
        let is_connected = queues.active_stream == *sequence_number;
        let mut frames = Vec::new();
        let (bytes, fragment) = if is_connected { queues.take_message(|envelope| frames.push(envelope.into_bytes())) } else { (0, None) };
        let fragment =
            fragment.map(|PartialEnvelope { is_snapshot, is_last, data }| pb::Fragment { is_snapshot, is_last, data: data.into_bytes() });
        let log_durable = if is_connected && queues.durable_position != *reported_durable_position { queues.durable_position } else { 0 };
        let ping = queues.pending_ping.take();
        // The transport asks for the next message only once it has room.
        queues.envelopes.set_blocked(bytes > 0, now);
        if frames.is_empty() && fragment.is_none() && log_durable == 0 && ping.is_none() {
            queues.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        *reported_durable_position = queues.durable_position;
        sent_bytes.inc_by(bytes as u64);
        Poll::Ready(Some(Frames { frames, log_durable, ping, fragment, ..Frames::default() }))
    }
}

impl Queues {
    /// Writes about [`FLUSH_BYTES_MAX`] to the framed connection. Ready when nothing is left.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut flushed_bytes = 0;
        while flushed_bytes < FLUSH_BYTES_MAX {
            let Some(mut sender) = self.framed_sender.take().filter(|_| !self.is_closed) else {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            };
            // While the socket is full, envelopes stay in the queue, where they are bounded and urgent ones can overtake.
            if sender.writer.is_empty() {
                flushed_bytes += self.fill_writer(&mut sender);
            }
            let sender = self.framed_sender.insert(sender);
            let write_result = sender.writer.poll_write(cx);
            self.envelopes.set_blocked(write_result.is_pending(), now);
            ready!(write_result)?;
            if self.envelopes.is_empty() && self.pending_ping.is_none() && sender.reported_durable_position == self.durable_position {
                return Poll::Ready(Ok(()));
            }
        }
        // Leave the rest to the task, so that a snapshot does not block the thread.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Moves the frames of one write to the connection. Returns the size of the envelopes.
    fn fill_writer(&mut self, sender: &mut FramedSender) -> usize {
        let number = |number: u64| Pieces::from(Bytes::copy_from_slice(&number.to_le_bytes()));
        if let Some(ping) = self.pending_ping.take() {
            sender.writer.push(Tag::PING, number(ping));
        }
        if sender.reported_durable_position != self.durable_position {
            sender.reported_durable_position = self.durable_position;
            sender.writer.push(Tag::DURABLE_POSITION, number(sender.reported_durable_position));
        }
        let (bytes, fragment) = self.take_message(|envelope| sender.writer.push(Tag::ENVELOPE, envelope));
        if let Some(PartialEnvelope { is_snapshot, is_last, data }) = fragment {
            sender.writer.push(Tag::fragment(is_snapshot, is_last), data);
        }
        sender.sent_bytes.inc_by(bytes as u64);
        bytes
    }

    /// Dequeues about [`FRAGMENT_BYTES`]: whole envelopes, followed by at most one fragment. Returns their total size, and the fragment.
    fn take_message(&mut self, mut visit_envelope: impl FnMut(Pieces)) -> (usize, Option<PartialEnvelope>) {
        let now = now();
        let mut total_bytes = 0;
        while total_bytes < FRAGMENT_BYTES
            && let Some((Fragment { class, is_first, is_last, bytes }, tail)) = self.envelopes.pop_pieces(FRAGMENT_BYTES, now)
        {
            let data = Pieces { head: bytes, tail };
            total_bytes += data.len();
            if !(is_first && is_last) {
                return (total_bytes, Some(PartialEnvelope { is_snapshot: class == MessageClass::Snapshot, is_last, data }));
            }
            visit_envelope(data);
        }
        (total_bytes, None)
    }
}

/// The time since the first use of an outbox.
fn now() -> Time {
    static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    Time(0) + ORIGIN.elapsed()
}

#[cfg(test)]
mod tests {
    use super::super::framing::{Reader, open};
    use super::*;
    use concur_base::Wire;

    fn frame(n: usize) -> Pieces {
        Bytes::from(vec![0; n]).into()
    }

    /// Returns an outbox with its task, and the other end of its connection. Pauses the clock.
    async fn connected_outbox() -> (Arc<Outbox>, Reader) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled_stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let [dialler_side, acceptor_side] =
            [dialled_stream, listener.accept().await.unwrap().0].map(|stream| open(concur_tls::Stream::Plain(stream), None));
        let ((_, writer), (reader, _)) = tokio::try_join!(dialler_side, acceptor_side).unwrap();
        let outbox = Arc::new(Outbox::default());
        outbox.connect_framed(writer, Counter::default());
        let task_outbox = outbox.clone();
        tokio::spawn(std::future::poll_fn(move |cx| task_outbox.poll_closed(cx)));
        tokio::task::yield_now().await;
        tokio::time::pause();
        (outbox, reader)
    }

    /// Pushes a deferred envelope after `gap`, and returns the length of the queue.
    async fn queue_length_after(gap: Duration, outbox: &Outbox) -> usize {
        tokio::time::advance(gap).await;
        tokio::task::yield_now().await;
        outbox.push_deferred(frame(1));
        outbox.flush();
        outbox.queues().envelopes.len()
    }

    #[tokio::test]
    async fn isolated_write_is_sent_without_delay() {
        let (outbox, _reader) = connected_outbox().await;
        for gap in [10 * BUSY_GAP_MAX, BUSY_GAP_MAX / 2].repeat(4) {
            assert_eq!(queue_length_after(gap, &outbox).await, 0);
        }
    }

    #[tokio::test]
    async fn deferred_envelopes_are_coalesced_with_bounded_delay() {
        let (outbox, mut reader) = connected_outbox().await;
        let mut longest_queue = 0;
        for _ in 0..40 {
            longest_queue = longest_queue.max(queue_length_after(LINGER_TIME / 4, &outbox).await);
        }
        assert!((4..=6).contains(&longest_queue), "{longest_queue} were queued");
        tokio::time::resume();
        for _ in 0..40 {
            assert_eq!(
                tokio::time::timeout(concur_testkit::TIMEOUT, reader.next()).await.unwrap().unwrap(),
                (Tag::ENVELOPE, frame(1).head)
            );
        }
    }

    #[tokio::test]
    async fn immediate_envelope_flushes_deferred_ones() {
        let (outbox, _reader) = connected_outbox().await;
        for expected_length in [0, 0, 1, 2] {
            assert_eq!(queue_length_after(Duration::ZERO, &outbox).await, expected_length);
        }
        outbox.push(false, frame(2));
        outbox.flush();
        assert!(outbox.queues().envelopes.is_empty());
        assert_eq!(queue_length_after(2 * BUSY_TIMEOUT, &outbox).await, 0, "the link is no longer busy");
    }

    #[tokio::test]
    async fn envelope_in_pieces_arrives_whole() {
        let (outbox, mut reader) = connected_outbox().await;
        tokio::time::resume();
        let payloads: Vec<_> = (0..100).map(|fill| Bytes::from(vec![fill; Pieces::SHARED_BYTES_MIN + 1])).collect();
        // An urgent envelope is one frame, whatever the number of its pieces.
        for is_urgent in [true, false] {
            outbox.push(is_urgent, Pieces::encode(|sink| payloads.put_pieces(sink)));
            outbox.flush();
            let mut received = Vec::new();
            loop {
                let (tag, body) = tokio::time::timeout(concur_testkit::TIMEOUT, reader.next()).await.unwrap().unwrap();
                received.extend_from_slice(&body);
                if tag.fragment_flags().is_none_or(|(_, is_last)| is_last) {
                    break;
                }
            }
            assert!(received == payloads.to_bytes());
        }
    }

    #[test]
    fn grpc_stream_carries_pings_and_ends_on_disconnect() {
        let outbox = Arc::new(Outbox::default());
        let mut stream = outbox.create_grpc_stream(Counter::default());
        let mut poll = || Pin::new(&mut stream).poll_next(&mut Context::from_waker(Waker::noop()));
        outbox.connect_grpc();
        outbox.ping(0);
        assert_eq!(poll(), Poll::Ready(Some(Frames { ping: Some(0), ..Frames::default() })));
        assert_eq!(poll(), Poll::Pending);
        outbox.disconnect();
        assert_eq!(poll(), Poll::Ready(None));
    }

    #[test]
    fn urgent_envelope_overtakes_a_large_one() {
        let outbox = Arc::new(Outbox::default());
        outbox.disconnect();
        outbox.push(false, frame(1)); // An envelope between two attempts is dropped.
        outbox.begin_dial();
        outbox.push(false, frame(2));
        outbox.push(false, frame(FRAGMENT_BYTES + 5));
        let mut stream = outbox.create_grpc_stream(Counter::default());
        outbox.connect_grpc();
        let sizes = [(); 2].map(|()| {
            let Poll::Ready(Some(message)) = Pin::new(&mut stream).poll_next(&mut Context::from_waker(Waker::noop())) else { panic!() };
            outbox.push(true, frame(9));
            (message.frames.iter().map(Bytes::len).sum(), message.fragment.map_or(0, |fragment| fragment.data.len()))
        });
        assert_eq!(sizes, [(2, FRAGMENT_BYTES), (9, 5)]);
    }
}
