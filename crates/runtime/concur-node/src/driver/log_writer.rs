//! `LogWriter` performs the log's disk operations on a thread of its own, so that a slow disk delays neither heartbeats nor probes.
//!
//! One batch runs at a time. Records that are appended meanwhile form the next.

use crate::error::{NodeError, io};
use concur_store::log::{DeferredDisk, DiskBatch, FileDisk, Log, LogError, Position};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The node's write-ahead log.
pub(crate) type NodeLog = Log<DeferredDisk<FileDisk>>;

type FinishedBatch = (DiskBatch<FileDisk>, Result<BatchTimes, LogError>);

/// How long a batch took, and its last sync.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchTimes {
    pub(super) total: Duration,
    pub(super) sync: Duration,
}

pub(crate) struct LogWriter {
    pub(super) log: NodeLog,
    durable_position: Position,
    is_busy: bool,
    is_abandoned: bool,
    /// The queue of the thread, and the thread. `None` only during the drop.
    worker: Option<(mpsc::Sender<DiskBatch<FileDisk>>, JoinHandle<()>)>,
    finished_batches: mpsc::Receiver<FinishedBatch>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// When the current write or sync began.
    io_started_at: Option<Instant>,
    waker: Option<Waker>,
}

impl LogWriter {
    pub(crate) fn start(mut log: NodeLog) -> Result<Self, NodeError> {
        log.disk_mut().start_deferring();
        let ((batch_sender, batches), (finished_sender, finished_batches)) = (mpsc::channel(), mpsc::channel());
        let progress = Arc::<Mutex<Progress>>::default();
        let thread_progress = progress.clone();
        let thread = std::thread::Builder::new()
            .name("wal-write".into())
            .spawn(move || run_batches(&batches, &finished_sender, &thread_progress))
            .map_err(io("cannot start the log's thread"))?;
        let durable_position = log.synced_position();
        Ok(Self {
            log,
            durable_position,
            is_busy: false,
            is_abandoned: false,
            worker: Some((batch_sender, thread)),
            finished_batches,
            progress,
        })
    }

    /// The position below which everything is durable. The log's own position includes the running batch.
    pub(super) fn durable_position(&self) -> Position {
        self.durable_position
    }

    /// Whether a batch is running. The log must not be written or synced meanwhile.
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Stays busy forever, so that no further record is written or becomes durable.
    pub(super) fn abandon(&mut self) {
        (self.is_busy, self.is_abandoned) = (true, true);
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// How long the disk has been working on a single write or sync.
    pub(super) fn current_io_time(&self, now: Instant) -> Duration {
        lock(&self.progress).io_started_at.map_or(Duration::ZERO, |started_at| now.saturating_duration_since(started_at))
    }

    /// Starts the operations that the log has queued, if any.
    pub(super) fn submit(&mut self) {
        if let Some(((batches, _), batch)) = self.worker.as_ref().zip(self.log.disk_mut().take_batch()) {
            self.is_busy = true;
            // If the thread has panicked, the next wait reports it.
            drop(batches.send(batch));
        }
    }

    /// Blocks for at most `timeout`. Returns the times of the running batch, if it has finished.
    pub(super) fn wait(&mut self, timeout: Duration) -> Result<Option<BatchTimes>, NodeError> {
        if !self.is_busy || self.is_abandoned {
            return Ok(None);
        }
        let (batch, result) = match self.finished_batches.recv_timeout(timeout) {
            Ok(finished_batch) => finished_batch,
            Err(RecvTimeoutError::Timeout) => return Ok(None),
            Err(RecvTimeoutError::Disconnected) => return Err(io("the log's thread has stopped")(std::io::ErrorKind::BrokenPipe.into())),
        };
        // After an error the disk is not returned, so nothing can be written to it again.
        let times = result?;
        self.log.disk_mut().return_batch(batch);
        (self.is_busy, self.durable_position) = (false, self.log.synced_position());
        Ok(Some(times))
    }

    /// Is ready when the running batch finishes, and never if none is running.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<BatchTimes, NodeError>> {
        if self.is_busy {
            lock(&self.progress).waker = Some(cx.waker().clone());
        }
        self.wait(Duration::ZERO).transpose().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for LogWriter {
    /// Waits for the running batch, so that it cannot write into a directory that another process has locked since.
    fn drop(&mut self) {
        if let Some((batches, thread)) = self.worker.take() {
            drop(batches);
            drop(thread.join());
        }
    }
}

fn run_batches(batches: &mpsc::Receiver<DiskBatch<FileDisk>>, finished_batches: &mpsc::Sender<FinishedBatch>, progress: &Mutex<Progress>) {
    for mut batch in batches {
        let started_at = Instant::now();
        let result = batch.run(|is_single_io| lock(progress).io_started_at = is_single_io.then(Instant::now));
        drop(finished_batches.send((batch, result.map(|sync| BatchTimes { total: started_at.elapsed(), sync }))));
        let Progress { waker, .. } = std::mem::take(&mut *lock(progress));
        waker.into_iter().for_each(Waker::wake);
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}
