//! The threads that serve client connections: the listener's own, and workers that each have a current-thread runtime.
//!
//! Connections are assigned round-robin. A connection and all its calls stay on one thread, so only requests to the node and their
//! responses cross threads. There is no work stealing.

use crate::scheduling::Scheduler;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// How long a stopping thread waits for leftover blocking work, such as password hashing.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_secs(1);

/// The worker threads; the default has none. Dropping it stops and joins them.
#[derive(Debug, Default)]
pub(super) struct ClientThreads {
    workers: Vec<(Handle, JoinHandle<()>)>,
    /// Each thread runs until its sender is dropped.
    stop_senders: Vec<oneshot::Sender<()>>,
    /// One scheduler per worker, then one for the listener's thread. The default has none.
    schedulers: Vec<Arc<Scheduler>>,
    next_index: AtomicUsize,
}

impl ClientThreads {
    /// Starts `thread_count - 1` workers; the listener's thread is the remaining one.
    pub(super) fn start(thread_count: usize) -> io::Result<Self> {
        let mut threads = Self::default();
        threads.schedulers.resize_with(thread_count.max(1), Arc::default);
        for thread_index in 1..thread_count {
            let (stop_sender, stop_receiver) = oneshot::channel();
            let (handle_sender, handle_receiver) = std::sync::mpsc::channel();
            let run = move || match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = handle_sender.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stop_receiver);
                    runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
                }
                Err(error) => drop(handle_sender.send(Err(error))),
            };
            let thread = std::thread::Builder::new().name(format!("clients-{thread_index}")).spawn(run)?;
            threads.workers.push((handle_receiver.recv().map_err(io::Error::other)??, thread));
            threads.stop_senders.push(stop_sender);
        }
        Ok(threads)
    }

    /// The runtime for the next connection, or `None` for the listener's own, and that thread's scheduler.
    pub(super) fn next_thread(&self) -> (Option<&Handle>, Option<Arc<Scheduler>>) {
        let index = self.next_index.fetch_add(1, Ordering::Relaxed) % (self.workers.len() + 1);
        (self.workers.get(index).map(|(runtime, _)| runtime), self.schedulers.get(index).cloned())
    }

    pub(super) fn listener_scheduler(&self) -> Option<Arc<Scheduler>> {
        self.schedulers.last().cloned()
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        self.stop_senders.clear();
        for (_, thread) in self.workers.drain(..) {
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}
