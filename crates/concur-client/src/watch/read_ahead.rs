//! [`ReadAhead`] runs each [`ResumingWatch`] of a public watcher in a task, and merges their replies.
//!
//! A watch that resumes takes the client's locks, such as that of a login. Inside the watcher, it would keep them whenever the program
//! stopped polling, and so block the program's other calls.

use super::ResumingWatch;
use crate::ClientError;
use crate::keyspace::router::name_shard;
use concur_kv::keyspace::WatchCursor;
use concur_kv_api::backend::{Batch, Batches, advance_cursor};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::Stream;

pub(crate) type BatchSender = mpsc::Sender<Result<Batch, ClientError>>;

/// Collects the watches with which a watcher begins.
pub(crate) struct ReadAhead {
    cursor: WatchCursor,
    sender: BatchSender,
    merged: MergedBatches,
}

/// Dropping it ends the tasks. Each waits with one reply until the program has taken the previous one.
struct MergedBatches {
    receiver: mpsc::Receiver<Result<Batch, ClientError>>,
    tasks: JoinSet<()>,
}

impl ReadAhead {
    pub(crate) fn new(cursor: WatchCursor) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self { cursor, sender, merged: MergedBatches { receiver, tasks: JoinSet::new() } }
    }

    pub(crate) fn add(&mut self, watch: ResumingWatch) {
        advance_cursor(&mut self.cursor, &watch.namespace, watch.delivered_revision(), watch.history());
        self.spawn(|sender| forward_batches(watch, sender));
    }

    /// Runs a task for as long as the watcher exists.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(BatchSender) -> F) {
        self.merged.tasks.spawn(task(self.sender.clone()));
    }

    pub(crate) fn finish(self) -> (Batches, WatchCursor) {
        (Box::pin(self.merged), self.cursor)
    }
}

impl Stream for MergedBatches {
    type Item = Result<Batch, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.poll_recv(context)
    }
}

/// Sends a watch's replies and outages, until it cannot continue.
pub(crate) async fn forward_batches(mut watch: ResumingWatch, sender: BatchSender) {
    let is_shard = watch.client.inner.shard_map.get().is_some();
    loop {
        match watch.next_or_progress().await {
            Ok(changes) => {
                let batch =
                    Batch { namespace: watch.namespace.clone(), history: watch.history(), changes, revision: watch.delivered_revision() };
                if sender.send(Ok(batch)).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                let is_final = !error.is_transient();
                let error = if is_shard { name_shard(&watch.namespace, error) } else { error };
                if sender.send(Err(error)).await.is_err() || is_final {
                    return;
                }
                watch.pause_after_outage().await;
            }
        }
    }
}
