//! [`ReadAhead`] runs each [`ResumingWatch`] of a public watcher in a task, and merges their replies.
//!
//! A watch that resumes takes the client's locks, such as that of a login. Inside the watcher, it would keep them whenever the program
//! stopped polling, and so block the program's other calls.

use super::ResumingWatch;
use crate::keyspace::router::name_shard;
use crate::{Change, ClientError};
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

    /// Moves the cursor to the start of a watch.
    pub(crate) fn record_start(&mut self, watch: &ResumingWatch) {
        advance_cursor(&mut self.cursor, &watch.namespace, watch.delivered_revision(), watch.history());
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

/// Sends a watch's replies and outages, and the error with which it ends.
pub(crate) async fn forward_batches(mut watch: ResumingWatch, sender: BatchSender) {
    if let Some(error) = watch.forward_until_error(&sender).await {
        watch.report_error(error, &sender).await;
    }
}

impl ResumingWatch {
    /// Sends the replies and outages. Returns the error with which the watch ends, or `None` if the watcher is gone.
    pub(crate) async fn forward_until_error(&mut self, sender: &BatchSender) -> Option<ClientError> {
        loop {
            match self.next_or_progress().await {
                Ok(changes) => sender.send(Ok(self.batch(changes))).await.ok()?,
                Err(error) if !error.is_transient() => return Some(error),
                Err(error) => {
                    if !self.report_error(error, sender).await {
                        return None;
                    }
                }
            }
        }
    }

    /// Sends an error, and returns whether to try again. It pauses first in that case.
    pub(crate) async fn report_error(&self, error: ClientError, sender: &BatchSender) -> bool {
        let is_final = !error.is_transient();
        let is_shard = self.client.inner.shard_map.get().is_some();
        let error = if is_shard { name_shard(&self.namespace, error) } else { error };
        if sender.send(Err(error)).await.is_err() || is_final {
            return false;
        }
        self.pause_after_outage().await;
        true
    }

    /// The batch of the changes that the watch has just returned.
    pub(crate) fn batch(&self, changes: Vec<Change>) -> Batch {
        let revision = self.delivered_revision();
        Batch { namespace: self.namespace.clone(), history: self.history(), changes, revision, children: Vec::new() }
    }
}
