//! The threads that serve clients' connections: the listener's own, and others with a current-thread runtime each.
//!
//! They get connections in turn. A connection stays on its thread with all its calls, so only requests to the node and their answers cross
//! threads. No thread takes work from another.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// How long a thread that stops waits for blocking work that its clients left behind, such as the hash of a password.
const BLOCKING_TIME_MAX: Duration = Duration::from_secs(1);

/// The default has the listener's thread alone. Dropping it ends the others and waits for them.
#[derive(Debug, Default)]
pub(super) struct Threads {
    others: Vec<(Handle, JoinHandle<()>)>,
    /// Each thread runs until its sender is dropped.
    running: Vec<oneshot::Sender<()>>,
    turn: AtomicUsize,
}

impl Threads {
    /// Starts all but one of `count` threads.
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let mut threads = Self::default();
        for number in 1..count {
            let (running, stopped) = oneshot::channel();
            let (tell, started) = std::sync::mpsc::channel();
            let run = move || match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = tell.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                    runtime.shutdown_timeout(BLOCKING_TIME_MAX);
                }
                Err(error) => drop(tell.send(Err(error))),
            };
            let thread = std::thread::Builder::new().name(format!("clients-{number}")).spawn(run)?;
            threads.others.push((started.recv().map_err(io::Error::other)??, thread));
            threads.running.push(running);
        }
        Ok(threads)
    }

    /// The runtime that serves the next connection; `None`: the listener's own.
    pub(super) fn next(&self) -> Option<&Handle> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % (self.others.len() + 1);
        self.others.get(turn).map(|(runtime, _)| runtime)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.running.clear();
        for (_, thread) in self.others.drain(..) {
            // A thread that panicked has said so.
            let _ = thread.join();
        }
    }
}
