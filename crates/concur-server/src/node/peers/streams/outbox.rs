//! The queues of envelopes for one peer.
//!
//! On a framed connection the driver writes the socket when it flushes, and the dialling task writes only what the socket did not take at once.
//! A gRPC stream takes everything from the queues in its own task.
//!
//! On a *brisk* link, where others soon followed the last ones, unhurried envelopes wait for one that is not, or for [`LINGER`]. The peer is
//! then woken once for all of them.

use super::framed::{Tag, Writer};
use bytes::Bytes;
use concur_proto::concur::peer::v1::{Frames, Hello};
use prometheus_client::metrics::counter::Counter;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};
use tokio_stream::Stream;

/// Messages of each kind that may wait.
const FRAMES_MAX: usize = 8192;
/// Bytes of bulk that may wait behind the oldest message, which may be larger than all of it.
const BULK_BYTES_MAX: usize = 32 << 20;
/// About how many bytes leave in one message.
const MESSAGE_BYTES: usize = 1 << 20;
/// A link is brisk if another envelope followed each of so many unhurried ones within this time. One is not enough: a lone write's decision
/// soon follows its proposal.
const BRISK_GAPS: u8 = 2;
const BRISK_GAP: Duration = Duration::from_millis(1);
/// For how long after the last unhurried envelope it stays so.
const BRISK_TIME: Duration = Duration::from_millis(5);
/// So many bytes are worth a wake-up.
const LINGER_BYTES_MAX: usize = 64 << 10;
/// How long an unhurried envelope waits, before the timer rounds that up to the next millisecond.
const LINGER: Duration = Duration::from_millis(2);

/// The queues of one link. The lock is never held across an await, and both sides are on one thread.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queues: Mutex<Queues>,
}

#[derive(Debug, Default)]
struct Queues {
    urgent: VecDeque<Bytes>,
    bulk: VecDeque<Bytes>,
    bulk_bytes: usize,
    /// The stream that takes from here; older ones end. 0: none.
    stream: u64,
    streams: u64,
    /// Wakes the task that writes.
    waker: Option<Waker>,
    framed: Option<Framed>,
    /// The error that a flush met, for the dialling task.
    failed: Option<io::Error>,
    /// How far this node's log is known to be durable.
    log_durable: u64,
    /// Something was pushed since the last flush.
    fresh: bool,
    /// When the last unhurried envelope came, and whether another has followed it.
    unhurried_at: Option<Instant>,
    is_followed: bool,
    /// How many before it were soon followed by another, in a row.
    brisk_gaps: u8,
    /// A connection or an attempt has ended, and the next attempt has not begun.
    unreachable: bool,
    closed: bool,
}

/// The sending side of a framed connection.
#[derive(Debug)]
struct Framed {
    writer: Writer,
    /// The durable position that this connection carried last.
    told: u64,
    /// The body of the ping that leaves next.
    ping: Option<u64>,
    /// Wakes the task when an unhurried envelope has waited enough.
    linger: Pin<Box<Sleep>>,
    /// Counts the bytes of envelopes.
    sent: Counter,
}

impl Outbox {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a message, if there is a connection or one is being made.
    pub(super) fn push(&self, urgent: bool, bytes: Bytes) {
        let mut queues = self.queues();
        if queues.unreachable {
            return;
        }
        queues.fresh = true;
        if let Some(at) = queues.unhurried_at.filter(|_| !queues.is_followed) {
            queues.is_followed = true;
            queues.brisk_gaps = if at.elapsed() < BRISK_GAP { queues.brisk_gaps.saturating_add(1) } else { 0 };
        }
        if urgent {
            if queues.urgent.len() >= FRAMES_MAX {
                queues.urgent.pop_front();
            }
            return queues.urgent.push_back(bytes);
        }
        queues.bulk_bytes += bytes.len();
        queues.bulk.push_back(bytes);
        while queues.bulk.len() > FRAMES_MAX || queues.bulk_bytes - queues.bulk[0].len() > BULK_BYTES_MAX {
            let oldest = queues.bulk.pop_front().map_or(0, |bytes| bytes.len());
            queues.bulk_bytes -= oldest;
        }
    }

    /// Queues a message that may wait for the next.
    pub(super) fn push_unhurried(&self, bytes: Bytes) {
        let was_fresh = self.queues().fresh;
        self.push(false, bytes);
        let (queues, now) = (&mut *self.queues(), Instant::now());
        queues.is_followed = false;
        if queues.unhurried_at.replace(now).is_some_and(|before| now - before > BRISK_TIME) {
            queues.brisk_gaps = 0;
        }
        let lingers = !was_fresh && queues.brisk_gaps >= BRISK_GAPS && queues.bulk_bytes < LINGER_BYTES_MAX;
        if let (true, Some(framed), Some(waker)) = (lingers, &mut queues.framed, &queues.waker) {
            // Those that join the first do not make it wait longer.
            if queues.bulk.len() == 1 {
                framed.linger.as_mut().reset(now + LINGER);
            }
            queues.fresh = framed.linger.as_mut().poll(&mut Context::from_waker(waker)).is_ready();
        }
    }

    /// Tells the peer how far this node's log is durable.
    pub(super) fn tell(&self, log_durable: u64) {
        let mut queues = self.queues();
        queues.log_durable = log_durable;
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// Writes to a framed connection without blocking, or wakes the gRPC stream. Returns whether envelopes are left for the task.
    pub(super) fn flush(&self) -> bool {
        let mut queues = self.queues();
        if !std::mem::take(&mut queues.fresh) {
            return false;
        }
        // Without a waker the task is about to run.
        let Some(waker) = queues.waker.take() else { return true };
        if queues.framed.is_none() {
            waker.wake();
            return true;
        }
        // With the task's waker, a full socket wakes the task when it has room again.
        match queues.poll_write(&mut Context::from_waker(&waker)) {
            Poll::Ready(Err(error)) => {
                queues.failed = Some(error);
                waker.wake();
                true
            }
            written => {
                queues.waker = Some(waker);
                written.is_pending()
            }
        }
    }

    /// An attempt to connect begins. What is pushed waits for it, so the first messages of a node that starts are not lost.
    pub(super) fn dial(&self) {
        self.queues().unreachable = false;
    }

    /// Sends the envelopes to a framed connection.
    pub(super) fn connect_framed(&self, writer: Writer, sent: Counter) {
        let mut queues = self.queues();
        queues.streams += 1;
        queues.stream = queues.streams;
        queues.framed = Some(Framed { writer, told: 0, ping: None, linger: Box::pin(tokio::time::sleep(LINGER)), sent });
    }

    /// Queues a ping ahead of the envelopes, for the next [`poll_broken`](Outbox::poll_broken).
    pub(super) fn ping(&self, body: u64) {
        if let Some(framed) = &mut self.queues().framed {
            framed.ping = Some(body);
        }
    }

    /// Writes what flushes left over. Ready when the framed connection fails or the outbox closes.
    pub(super) fn poll_broken(&self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let mut queues = self.queues();
        if let Some(error) = queues.failed.take() {
            return Poll::Ready(error);
        }
        queues.waker = Some(cx.waker().clone());
        ready!(queues.poll_write(cx)).err().map_or(Poll::Pending, Poll::Ready)
    }

    /// A gRPC stream that takes from here once it is [connected](Outbox::connect).
    pub(super) fn stream(self: &Arc<Self>, hello: Hello, sent: Counter) -> Outgoing {
        let mut queues = self.queues();
        queues.streams += 1;
        Outgoing { outbox: self.clone(), number: queues.streams, hello: Some(hello), told: 0, sent }
    }

    /// The newest stream is connected: the envelopes go to it.
    pub(super) fn connect(&self) {
        let mut queues = self.queues();
        queues.stream = queues.streams;
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// Marks the peer unreachable and drops the queued envelopes.
    pub(super) fn disconnect(&self) {
        let mut queues = self.queues();
        (queues.stream, queues.unreachable) = (0, true);
        queues.framed = None;
        queues.failed = None;
        queues.urgent.clear();
        queues.bulk.clear();
        queues.bulk_bytes = 0;
        if let Some(waker) = queues.waker.take() {
            waker.wake();
        }
    }

    /// The node stops.
    pub(super) fn close(&self) {
        self.disconnect();
        self.queues().closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queues().closed
    }
}

/// The gRPC stream of messages to one peer.
#[derive(Debug)]
pub(super) struct Outgoing {
    outbox: Arc<Outbox>,
    number: u64,
    hello: Option<Hello>,
    /// How far the log was durable, as the peer was told on this stream.
    told: u64,
    /// Counts the bytes that leave.
    sent: Counter,
}

impl Stream for Outgoing {
    type Item = Frames;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frames>> {
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(Frames { hello: Some(hello), ..Frames::default() }));
        }
        let Self { outbox, number, told, sent, .. } = &mut *self;
        let mut queues = outbox.queues();
        if queues.closed || queues.streams != *number {
            return Poll::Ready(None);
        }
        let connected = queues.stream == *number;
        let frames = if connected { queues.take() } else { Vec::new() };
        let log_durable = if connected && queues.log_durable != *told { queues.log_durable } else { 0 };
        if frames.is_empty() && log_durable == 0 {
            queues.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        *told = queues.log_durable;
        sent.inc_by(frames.iter().map(|frame| frame.len() as u64).sum());
        Poll::Ready(Some(Frames { frames, log_durable, ..Frames::default() }))
    }
}

impl Queues {
    /// Writes about [`MESSAGE_BYTES`] to the framed connection. Ready when nothing is left.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(mut framed) = self.framed.take().filter(|_| !self.closed) else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        // Envelopes stay in the queues while the socket is full: there they are bounded, and urgent ones overtake.
        if framed.writer.is_empty() {
            let number = |number: u64| Bytes::copy_from_slice(&number.to_le_bytes());
            if let Some(ping) = framed.ping.take() {
                framed.writer.push(Tag::PING, number(ping));
            }
            if framed.told != self.log_durable {
                framed.told = self.log_durable;
                framed.writer.push(Tag::DURABLE, number(framed.told));
            }
            let bytes = self.take_each(|envelope| framed.writer.push(Tag::ENVELOPE, envelope));
            framed.sent.inc_by(bytes as u64);
        }
        let framed = self.framed.insert(framed);
        ready!(framed.writer.poll_write(cx))?;
        if self.urgent.is_empty() && self.bulk.is_empty() && framed.ping.is_none() && framed.told == self.log_durable {
            return Poll::Ready(Ok(()));
        }
        // The task writes the rest, so a snapshot does not hold the thread.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn take(&mut self) -> Vec<Bytes> {
        let mut frames = Vec::with_capacity(self.urgent.len() + self.bulk.len().min(16));
        self.take_each(|frame| frames.push(frame));
        frames
    }

    /// Hands out the envelopes of one message, urgent ones first. Returns their bytes.
    fn take_each(&mut self, mut each: impl FnMut(Bytes)) -> usize {
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES {
            let next = self.urgent.pop_front().or_else(|| {
                let bulk = self.bulk.pop_front()?;
                self.bulk_bytes -= bulk.len();
                Some(bulk)
            });
            let Some(frame) = next else { break };
            bytes += frame.len();
            each(frame);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::super::framed::{Reader, open};
    use super::*;

    fn frame(n: usize) -> Bytes {
        Bytes::from(vec![0; n])
    }

    /// An outbox with its task, and the other end of its connection. Time stands still from then on.
    async fn connected() -> (Arc<Outbox>, Reader) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let [ours, theirs] = [dialled, listener.accept().await.unwrap().0].map(|stream| open(concur_tls::Stream::Plain(stream), None));
        let ((_, writer), (reader, _)) = tokio::try_join!(ours, theirs).unwrap();
        let outbox = Arc::new(Outbox::default());
        outbox.connect_framed(writer, Counter::default());
        let written = outbox.clone();
        tokio::spawn(std::future::poll_fn(move |cx| written.poll_broken(cx)));
        tokio::task::yield_now().await;
        tokio::time::pause();
        (outbox, reader)
    }

    /// Pushes an unhurried envelope after a gap, and returns how many wait.
    async fn waiting_after(gap: Duration, outbox: &Outbox) -> usize {
        tokio::time::advance(gap).await;
        tokio::task::yield_now().await;
        outbox.push_unhurried(frame(1));
        outbox.flush();
        outbox.queues().bulk.len()
    }

    #[tokio::test]
    async fn proposal_and_decision_of_a_lone_write_leave_at_once() {
        let (outbox, _reader) = connected().await;
        for gap in [10 * BRISK_GAP, BRISK_GAP / 2].repeat(4) {
            assert_eq!(waiting_after(gap, &outbox).await, 0);
        }
    }

    #[tokio::test]
    async fn unhurried_envelopes_leave_together_and_in_time_however_many_follow() {
        let (outbox, mut reader) = connected().await;
        let mut waiting_max = 0;
        for _ in 0..40 {
            waiting_max = waiting_max.max(waiting_after(LINGER / 4, &outbox).await);
        }
        assert!((4..=6).contains(&waiting_max), "{waiting_max} waited");
        tokio::time::resume();
        for _ in 0..40 {
            assert_eq!(tokio::time::timeout(Duration::from_secs(60), reader.next()).await.unwrap().unwrap(), (Tag::ENVELOPE, frame(1)));
        }
    }

    #[tokio::test]
    async fn hurried_envelope_takes_those_along_that_wait() {
        let (outbox, _reader) = connected().await;
        for waiting in [0, 0, 1, 2] {
            assert_eq!(waiting_after(Duration::ZERO, &outbox).await, waiting);
        }
        outbox.push(false, frame(2));
        outbox.flush();
        assert!(outbox.queues().bulk.is_empty());
        assert_eq!(waiting_after(2 * BRISK_TIME, &outbox).await, 0, "the link has rested");
    }

    #[test]
    fn urgent_leaves_first_and_the_oldest_bulk_is_lost() {
        let outbox = Arc::new(Outbox::default());
        outbox.disconnect();
        outbox.push(false, frame(1));
        outbox.dial();
        outbox.push(false, frame(2));
        let _stream = outbox.stream(Hello::default(), Counter::default());
        outbox.connect();
        assert_eq!(outbox.queues().take(), [frame(2)], "what is sent between two attempts is lost");
        for n in 2..=4 {
            outbox.push(false, frame(n));
        }
        outbox.push(true, frame(9));
        let lengths: Vec<usize> = outbox.queues().take().iter().map(Bytes::len).collect();
        assert_eq!(lengths, [9, 2, 3, 4]);
        for _ in 0..5 {
            outbox.push(false, frame(BULK_BYTES_MAX / 4 + 1));
        }
        assert_eq!(outbox.queues().bulk.len(), 4, "the oldest, and what fits behind it");
    }
}
