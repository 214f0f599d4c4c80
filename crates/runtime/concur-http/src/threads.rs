//! The threads that serve client connections: either the listener's own, or workers that each have a current-thread runtime.
//!
//! Connections are assigned round-robin. A connection and all its calls stay on one thread, so only requests to the node and their
//! responses cross threads. There is no work stealing.

use crate::scheduling::Scheduler;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// How long a stopping thread waits for leftover blocking work, such as password hashing.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_secs(1);

/// The threads of a node's client connections, of every protocol. Dropping it stops and joins them, so no connection may own it.
#[derive(Debug, Default)]
pub struct ClientThreads {
    workers: Vec<Worker>,
    /// Each thread runs until its sender is dropped.
    stop_senders: Vec<oneshot::Sender<()>>,
    /// The default, which serves peers and probes, has none.
    listener_scheduler: Option<Arc<Scheduler>>,
    next_index: AtomicUsize,
}

#[derive(Debug)]
struct Worker {
    runtime: Handle,
    scheduler: Arc<Scheduler>,
    thread: JoinHandle<()>,
}

impl ClientThreads {
    /// Starts the threads. With a count of one there is none, and the listener's thread serves the connections.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot start a thread, or has too many open files.
    pub fn start(thread_count: usize) -> io::Result<Arc<Self>> {
        let mut threads = Self::default();
        threads.listener_scheduler = Some(Arc::default());

        let worker_count = if thread_count > 1 { thread_count } else { 0 };
        for thread_number in 1..=worker_count {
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
            let thread = std::thread::Builder::new().name(format!("clients-{thread_number}")).spawn(run)?;
            let runtime = handle_receiver.recv().map_err(io::Error::other)??;
            threads.workers.push(Worker { runtime, scheduler: Arc::default(), thread });
            threads.stop_senders.push(stop_sender);
        }
        Ok(Arc::new(threads))
    }

    /// Serves a connection on the next thread, as one of `tasks`.
    pub fn spawn<F>(&self, tasks: &mut JoinSet<()>, stream: TcpStream, serve: impl FnOnce(TcpStream) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_scheduled(tasks, stream, |stream, _| serve(stream));
    }

    /// Like [`spawn`](Self::spawn), for a connection that uses its thread's scheduler.
    pub(super) fn spawn_scheduled<F>(
        &self,
        tasks: &mut JoinSet<()>,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream, Option<Arc<Scheduler>>) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.workers.is_empty() {
            tasks.spawn(serve(stream, self.listener_scheduler()));
            return;
        }

        let worker = &self.workers[self.next_index.fetch_add(1, Ordering::Relaxed) % self.workers.len()];
        let scheduler = worker.scheduler.clone();
        // Register the socket again, because it wakes only the runtime that it is registered with.
        let stream = stream.into_std();
        let task = async move {
            match stream.and_then(TcpStream::from_std) {
                Ok(stream) => serve(stream, Some(scheduler)).await,
                Err(error) => tracing::warn!(%error, "cannot move a connection to its thread; closing it"),
            }
        };
        tasks.spawn_on(task, &worker.runtime);
    }

    pub(super) fn listener_scheduler(&self) -> Option<Arc<Scheduler>> {
        self.listener_scheduler.clone()
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        self.stop_senders.clear();
        for worker in self.workers.drain(..) {
            // The panic hook has already reported a panic.
            let _ = worker.thread.join();
        }
    }
}
