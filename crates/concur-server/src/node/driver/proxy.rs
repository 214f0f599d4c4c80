//! The queues between the host and the driver of a further thread: [`Proxy`] is the driver's end, [`GroupThread`] the host's.
//!
//! Reports travel in batches. A driver whose batch has records waits for the sync, as if it had written them itself, and what comes
//! meanwhile is its next batch. The host writes the batches of all threads in one frame.
//!
//! Neither queue loses anything, and the host never waits for a driver that runs, so the two cannot wait for each other.

use super::exchange::{Notice, Report};
use crate::node::error::{NodeError, io};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::JoinHandle;
use tokio::sync::{mpsc, oneshot, watch};

/// Batches of one thread that may wait for the host. With more, the driver waits.
const BATCHES_MAX: usize = 16;
/// While notices of so many bytes wait for a driver, the host takes nothing from peers: more waits in the sockets.
const NOTICE_BYTES_MAX: usize = 16 << 20;

type Thread = JoinHandle<Result<(), NodeError>>;

/// What a driver reported between two flushes.
pub(super) struct Batch {
    pub(super) reports: Vec<Report>,
    /// Lets the driver go on, if it waits for records.
    pub(super) flushed: Option<oneshot::Sender<()>>,
}

/// The host, to the driver of a further thread.
pub(crate) struct Proxy {
    mailbox: Arc<Mailbox>,
    /// Taken from the mailbox only between turns, so that busy peers cannot keep a turn going.
    notices: VecDeque<Notice>,
    reports: Vec<Report>,
    batches: mpsc::Sender<Batch>,
}

impl Proxy {
    /// Takes the notices that wait; returns whether there are any.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        self.mailbox.take(cx, &mut self.notices);
        !self.notices.is_empty()
    }

    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    pub(super) fn report(&mut self, report: Report) {
        self.reports.push(report);
    }

    /// Hands the reports to the host. If records are among them, waits until it has flushed the log.
    pub(super) async fn flush(&mut self) -> Result<(), NodeError> {
        if self.reports.is_empty() {
            return Ok(());
        }
        let gone = || io("the node's first thread has stopped")(std::io::ErrorKind::BrokenPipe.into());
        let reports = std::mem::take(&mut self.reports);
        let (flushed, waits) = reports.iter().any(|report| matches!(report, Report::Through(..))).then(oneshot::channel).unzip();
        self.batches.send(Batch { reports, flushed }).await.map_err(|_| gone())?;
        match waits {
            Some(flushed) => flushed.await.map_err(|_| gone()),
            None => Ok(()),
        }
    }
}

/// A further thread, to the host. Dropping it ends the thread at its next wait, and waits for that.
pub(crate) struct GroupThread {
    mailbox: Arc<Mailbox>,
    batches: mpsc::Receiver<Batch>,
    /// `None` once the thread has ended.
    running: Option<(watch::Sender<()>, Thread)>,
}

impl GroupThread {
    /// Starts a thread. The receiver that `run` gets changes when it is to begin, and closes when it is to end at once.
    pub(super) fn spawn(
        name: String,
        run: impl FnOnce(Proxy, watch::Receiver<()>) -> Result<(), NodeError> + Send + 'static,
    ) -> std::io::Result<Self> {
        let (mailbox, (sender, batches), (begin, begun)) = (Arc::<Mailbox>::default(), mpsc::channel(BATCHES_MAX), watch::channel(()));
        let proxy = Proxy { mailbox: mailbox.clone(), notices: VecDeque::new(), reports: Vec::new(), batches: sender };
        let thread = std::thread::Builder::new().name(name).spawn(move || run(proxy, begun))?;
        Ok(Self { mailbox, batches, running: Some((begin, thread)) })
    }

    /// Lets the driver take its first turn.
    pub(super) fn begin(&self) {
        self.running.iter().for_each(|(begin, _)| begin.send_replace(()));
    }

    pub(super) fn notify(&self, notice: Notice) {
        if !self.has_ended() {
            self.mailbox.post(notice);
        }
    }

    /// Whether the driver keeps up with its notices. If not, the task is woken when it has taken them.
    pub(super) fn has_room(&self, cx: &mut Context<'_>) -> bool {
        self.mailbox.has_room(cx)
    }

    /// Appends the batches that wait. Returns whether there were any or the thread has just ended, or else the error that ended it.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, into: &mut Vec<Batch>) -> Result<bool, NodeError> {
        if self.has_ended() {
            return Ok(false);
        }
        match self.batches.poll_recv_many(cx, into, BATCHES_MAX) {
            Poll::Ready(0) => self.join().map(|()| true),
            taken => Ok(taken.is_ready()),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.running.is_none()
    }

    /// The result of a thread that is ending by itself. Its panic becomes this thread's.
    pub(super) fn join(&mut self) -> Result<(), NodeError> {
        self.running.take().map_or(Ok(()), |(_begin, thread)| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

impl Drop for GroupThread {
    fn drop(&mut self) {
        if let Some((begin, thread)) = self.running.take() {
            drop(begin);
            // The node reports only its first error.
            drop(thread.join());
        }
    }
}

/// The notices on their way to one driver.
#[derive(Default)]
struct Mailbox(Mutex<Mail>);

#[derive(Default)]
struct Mail {
    notices: Vec<Notice>,
    bytes: usize,
    /// Who waits for notices, and who for room.
    driver: Option<Waker>,
    host: Option<Waker>,
}

impl Mailbox {
    fn post(&self, notice: Notice) {
        let mut mail = self.lock();
        mail.bytes += size_of::<Notice>() + if let Notice::Envelope { bytes, .. } = &notice { bytes.len() } else { 0 };
        mail.notices.push(notice);
        let driver = mail.driver.take();
        drop(mail);
        driver.into_iter().for_each(Waker::wake);
    }

    fn has_room(&self, cx: &mut Context<'_>) -> bool {
        let mut mail = self.lock();
        mail.host = (mail.bytes >= NOTICE_BYTES_MAX).then(|| cx.waker().clone());
        mail.host.is_none()
    }

    fn take(&self, cx: &mut Context<'_>, into: &mut VecDeque<Notice>) {
        let mut mail = self.lock();
        into.extend(mail.notices.drain(..));
        (mail.bytes, mail.driver) = (0, Some(cx.waker().clone()));
        mail.host.take().into_iter().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, Mail> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::{GroupId, Ticket};
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::Wake;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn full_mailbox_loses_nothing_and_wakes_the_host_when_it_is_emptied() {
        let (mailbox, wakes, mut taken) = (Mailbox::default(), Arc::<Wakes>::default(), VecDeque::new());
        let waker = Waker::from(wakes.clone());
        let host = &mut Context::from_waker(&waker);
        mailbox.post(Notice::Envelope { group: GroupId(1), from: 1, bytes: vec![0; NOTICE_BYTES_MAX].into() });
        assert!(!mailbox.has_room(host));
        mailbox.post(Notice::Leave);
        mailbox.take(&mut Context::from_waker(Waker::noop()), &mut taken);
        assert_eq!((taken.len(), wakes.0.load(Relaxed), mailbox.has_room(host)), (2, 1, true));
    }

    #[test]
    fn driver_does_not_go_on_after_records_that_the_host_failed_to_flush() {
        let run = |mut proxy: Proxy, _| {
            proxy.report(Report::Through(GroupId(1), Ticket(1)));
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(proxy.flush())
        };
        let mut thread = GroupThread::spawn("test".into(), run).unwrap();
        drop(thread.batches.blocking_recv());
        assert!(thread.join().unwrap_err().to_string().contains("has stopped"));
    }
}
