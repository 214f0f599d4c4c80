//! The queues between the host and the driver of an additional thread. [`Proxy`] is the driver's end and [`GroupThread`] is the host's.
//!
//! Reports are sent in batches. If a batch contains records, the driver waits as long as the host's own driver does, and events
//! that arrive meanwhile form its next batch. The host writes the batches of all threads in one frame.
//!
//! Neither queue drops messages, and the host never blocks on a running driver, so the two cannot deadlock.

use super::group::GroupNotice;
use super::notices::Notice;
use super::reports::Report;
use crate::error::{NodeError, io};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::JoinHandle;
use tokio::sync::{mpsc, oneshot, watch};

/// The maximum number of queued batches per thread. When the queue is full, the driver waits.
const BATCHES_MAX: usize = 16;
/// While this many bytes of notices are queued for a driver, the host stops reading from peers, which applies backpressure to the sockets.
const NOTICE_BYTES_MAX: usize = 16 << 20;

type Thread = JoinHandle<Result<(), NodeError>>;

/// The reports of one driver between two flushes.
pub(super) struct ReportBatch {
    pub(super) reports: Vec<Report>,
    /// Releases the driver, if it is waiting for its records to be flushed.
    pub(super) flush_waiter: Option<oneshot::Sender<()>>,
}

/// The interface to the host for the driver of an additional thread.
pub(crate) struct Proxy {
    mailbox: Arc<Mailbox>,
    /// Refilled from the mailbox only between iterations, so that busy peers cannot prolong an iteration.
    notices: VecDeque<Notice>,
    reports: Vec<Report>,
    batches: mpsc::Sender<ReportBatch>,
}

impl Proxy {
    /// Takes the pending notices. Returns whether there are any.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        self.mailbox.take_notices(cx, &mut self.notices);
        !self.notices.is_empty()
    }

    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    pub(super) fn report(&mut self, report: Report) {
        self.reports.push(report);
    }

    /// Sends the reports to the host. If they include records, waits until the host has flushed the log.
    pub(super) async fn flush(&mut self) -> Result<(), NodeError> {
        if self.reports.is_empty() {
            return Ok(());
        }
        let host_stopped_error = || io("the node's first thread has stopped")(std::io::ErrorKind::BrokenPipe.into());
        let reports = std::mem::take(&mut self.reports);
        let (flush_waiter, flush_receiver) =
            reports.iter().any(|report| matches!(report, Report::LastTicket(..))).then(oneshot::channel).unzip();
        self.batches.send(ReportBatch { reports, flush_waiter }).await.map_err(|_| host_stopped_error())?;
        match flush_receiver {
            Some(flushed) => flushed.await.map_err(|_| host_stopped_error()),
            None => Ok(()),
        }
    }
}

/// The host's handle to an additional thread. Dropping it stops the thread at its next await and joins it.
pub(crate) struct GroupThread {
    mailbox: Arc<Mailbox>,
    batches: mpsc::Receiver<ReportBatch>,
    /// `None` once the thread has exited.
    live_thread: Option<(watch::Sender<()>, Thread)>,
}

impl GroupThread {
    /// Spawns a thread. The receiver passed to `run` changes when the thread should start, and closes when it must exit immediately.
    pub(super) fn spawn(
        name: String,
        run: impl FnOnce(Proxy, watch::Receiver<()>) -> Result<(), NodeError> + Send + 'static,
    ) -> std::io::Result<Self> {
        let (mailbox, (sender, batches), (start_sender, start_signal)) =
            (Arc::<Mailbox>::default(), mpsc::channel(BATCHES_MAX), watch::channel(()));
        let proxy = Proxy { mailbox: mailbox.clone(), notices: VecDeque::new(), reports: Vec::new(), batches: sender };
        let thread = std::thread::Builder::new().name(name).spawn(move || run(proxy, start_signal))?;
        Ok(Self { mailbox, batches, live_thread: Some((start_sender, thread)) })
    }

    /// Lets the driver start its event loop.
    pub(super) fn start_event_loop(&self) {
        self.live_thread.iter().for_each(|(start_sender, _)| start_sender.send_replace(()));
    }

    pub(super) fn notify(&self, notice: Notice) {
        if !self.has_ended() {
            self.mailbox.push_notice(notice);
        }
    }

    /// Whether the driver is keeping up with its notices. If not, the task is woken once the driver has taken them.
    pub(super) fn has_capacity(&self, cx: &mut Context<'_>) -> bool {
        self.mailbox.has_capacity(cx)
    }

    /// Appends the pending batches to `output`. Returns whether there were any or the thread has just exited, or the error with which it
    /// exited.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, output: &mut Vec<ReportBatch>) -> Result<bool, NodeError> {
        if self.has_ended() {
            return Ok(false);
        }
        match self.batches.poll_recv_many(cx, output, BATCHES_MAX) {
            Poll::Ready(0) => self.join().map(|()| true),
            poll_result => Ok(poll_result.is_ready()),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.live_thread.is_none()
    }

    /// Joins a thread that is exiting on its own and returns its result. A panic is propagated.
    pub(super) fn join(&mut self) -> Result<(), NodeError> {
        self.live_thread
            .take()
            .map_or(Ok(()), |(_start_sender, thread)| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

impl Drop for GroupThread {
    fn drop(&mut self) {
        if let Some((start_sender, thread)) = self.live_thread.take() {
            drop(start_sender);
            // The node reports only its first error.
            drop(thread.join());
        }
    }
}

/// The pending notices of one driver.
#[derive(Default)]
struct Mailbox(Mutex<MailboxState>);

#[derive(Default)]
struct MailboxState {
    notices: Vec<Notice>,
    bytes: usize,
    /// The wakers of the driver, which waits for notices, and of the host, which waits for capacity.
    driver_waker: Option<Waker>,
    host_waker: Option<Waker>,
}

impl Mailbox {
    fn push_notice(&self, notice: Notice) {
        let mut state = self.lock();
        state.bytes +=
            size_of::<Notice>() + if let Notice::Group(_, GroupNotice::Envelope { bytes, .. }) = &notice { bytes.len() } else { 0 };
        state.notices.push(notice);
        let driver_waker = state.driver_waker.take();
        drop(state);
        driver_waker.into_iter().for_each(Waker::wake);
    }

    fn has_capacity(&self, cx: &mut Context<'_>) -> bool {
        let mut state = self.lock();
        state.host_waker = (state.bytes >= NOTICE_BYTES_MAX).then(|| cx.waker().clone());
        state.host_waker.is_none()
    }

    fn take_notices(&self, cx: &mut Context<'_>, output: &mut VecDeque<Notice>) {
        let mut state = self.lock();
        output.extend(state.notices.drain(..));
        (state.bytes, state.driver_waker) = (0, Some(cx.waker().clone()));
        state.host_waker.take().into_iter().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, MailboxState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{GroupId, Ticket};
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::Wake;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn full_mailbox_keeps_notices_and_wakes_host_when_drained() {
        let (mailbox, wake_counter, mut notices) = (Mailbox::default(), Arc::<WakeCounter>::default(), VecDeque::new());
        let waker = Waker::from(wake_counter.clone());
        let host_context = &mut Context::from_waker(&waker);
        mailbox.push_notice(Notice::Group(GroupId(1), GroupNotice::Envelope { from: 1, bytes: vec![0; NOTICE_BYTES_MAX].into() }));
        assert!(!mailbox.has_capacity(host_context));
        mailbox.push_notice(Notice::Stop);
        mailbox.take_notices(&mut Context::from_waker(Waker::noop()), &mut notices);
        assert_eq!((notices.len(), wake_counter.0.load(Relaxed), mailbox.has_capacity(host_context)), (2, 1, true));
    }

    #[test]
    fn driver_stops_if_host_fails_to_flush_its_records() {
        let run = |mut proxy: Proxy, _| {
            proxy.report(Report::LastTicket(GroupId(1), Ticket(1)));
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(proxy.flush())
        };
        let mut thread = GroupThread::spawn("test".into(), run).unwrap();
        drop(thread.batches.blocking_recv());
        assert!(thread.join().unwrap_err().to_string().contains("has stopped"));
    }
}
