//! [`Watcher`] turns the batches of one store, or of a keyspace's shards, into a stream of changes.
//!
//! The cursor advances only on delivery. A watch that resumes within a revision receives that revision whole, and the cursor then filters
//! out the changes that were delivered before.

use crate::ClientError;
use bytes::Bytes;
use concur_base::Epoch;
use concur_kv::cross_txn::TxnId;
use concur_kv::keyspace::WatchCursor;
use concur_kv::{Author, Revision, RevisionInfo};
use futures_core::Stream;
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// One change of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// Its new value; `None` if it was deleted.
    pub value: Option<Bytes>,
    /// The previous value, or empty if there was none. A watch must [ask for it](crate::Watch::with_previous).
    pub previous: Bytes,
    /// Whether [`previous`](Self::previous) is empty only because the history was compacted at this change's revision. Members of release
    /// 0.1.2 do not report that.
    pub is_previous_compacted: bool,
    /// The revision of the change. The changes of one transaction in one store share it.
    pub revision: Revision,
    /// The store, or the shard of a keyspace, to which the revision belongs.
    pub namespace: Arc<str>,
    /// When the store made the change, by a member's clock. It is `None` for a change in a tree, or from before feature level 9.
    pub time: Option<SystemTime>,
    /// Who made the change. Only an operator with the role `admin`, or a user with the role `root`, sees names.
    pub author: Author,
    /// The id that the changes of a transaction across stores or shards share.
    pub transaction: Option<TxnId>,
}

/// An open watch: a [`Stream`] that delivers every change once, in order within each store or shard.
///
/// A client's watch moves to another member when its own fails, and waits through an outage. A member's watch ends when that member stops.
///
/// The stream ends after an error from which it cannot continue, such as [`ClientError::Compacted`] or the refusal that follows a
/// restore. Read the keys again then, and start a new watch. Dropping the watcher cancels the watch.
pub struct Watcher {
    /// `None` once the watch has ended.
    batches: Option<Batches>,
    /// The undelivered changes of the latest batch, each with its index in its revision.
    changes: VecDeque<(u32, Change)>,
    /// Where that batch ends, until the cursor has moved there.
    batch_end: Option<(Arc<str>, Revision)>,
    cursor: WatchCursor,
    reports_outages: bool,
}

/// The changes of whole revisions of one store. It has none if it only reports progress.
#[derive(Debug)]
pub struct Batch {
    /// The store or the shard.
    pub namespace: Arc<str>,
    /// The history to which the revisions belong, if it is known.
    pub history: Option<Epoch>,
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The revision up to which all changes have now been sent.
    pub revision: Revision,
    /// The shards that continue a replaced shard's changes. Only its last batch has any, and that has no changes.
    pub children: Vec<String>,
}

/// A backend's side of a watch. A [transient](ClientError::is_transient) error reports an outage, and any other ends the watch.
pub type Batches = Pin<Box<dyn Stream<Item = Result<Batch, ClientError>> + Send + Sync>>;

impl Watcher {
    /// Waits for the next change, and returns `None` once the watch has ended with an error. Dropping the future loses no change.
    pub async fn next(&mut self) -> Option<Result<Change, ClientError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Like [`next`](Self::next), but also returns the changes that have arrived with it. A batch never ends within a revision, so it
    /// has a transaction's changes in one store together.
    pub async fn next_batch(&mut self) -> Option<Result<Vec<Change>, ClientError>> {
        loop {
            match next_batch_or_progress(self).await {
                Some(Ok(changes)) if changes.is_empty() => {}
                result => return result,
            }
        }
    }

    /// The position after the last delivered change, for [`Watch::after`](crate::Watch::after). It converts to and from text.
    ///
    /// While the keys are idle, it advances as the watcher is polled: within seconds on a client, and by default every ten minutes on a
    /// member's own store.
    pub fn cursor(&self) -> &WatchCursor {
        &self.cursor
    }

    /// Receives a batch, unless the latest one has changes left.
    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<(), ClientError>>> {
        while self.changes.is_empty() {
            let Some(batches) = &mut self.batches else { return Poll::Ready(None) };
            let stopped = || Err(ClientError::Refused("the watch has ended, because its member or its runtime has stopped".into()));
            match ready!(batches.as_mut().poll_next(context)).unwrap_or_else(stopped) {
                Ok(batch) => {
                    self.accept_batch(batch);
                    break;
                }
                Err(error) if !error.is_transient() => {
                    self.batches = None;
                    return Poll::Ready(Some(Err(error)));
                }
                Err(error) if self.reports_outages => return Poll::Ready(Some(Err(error))),
                Err(_) => {}
            }
        }
        Poll::Ready(Some(Ok(())))
    }

    fn accept_batch(&mut self, Batch { namespace, history, changes, revision, children }: Batch) {
        if !children.is_empty() {
            self.cursor.advance(&namespace, revision);
            self.cursor.inherit(&namespace, children.iter().map(String::as_str));
            return;
        }

        if let Some(history) = history {
            self.cursor.set_history(&namespace, history);
        }
        for change in changes {
            let earlier = self.changes.back().filter(|(_, earlier)| earlier.revision == change.revision);
            let index = earlier.map_or(0, |(index, _)| index + 1);
            self.changes.push_back((index, change));
        }
        self.batch_end = Some((namespace, revision));
    }

    /// The next change of the latest batch that the cursor has not passed.
    fn take_change(&mut self) -> Option<Change> {
        let mut next = None;
        while next.is_none()
            && let Some((index, change)) = self.changes.pop_front()
        {
            if self.cursor.accept(&change.namespace, change.revision, index) {
                next = Some(change);
            }
        }
        if self.changes.is_empty()
            && let Some((namespace, revision)) = self.batch_end.take()
        {
            self.cursor.advance(&namespace, revision);
        }
        next
    }
}

impl Stream for Watcher {
    type Item = Result<Change, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while ready!(self.poll_batch(context)?).is_some() {
            if let Some(change) = self.take_change() {
                return Poll::Ready(Some(Ok(change)));
            }
        }
        Poll::Ready(None)
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

/// A watcher that has delivered everything up to `cursor`.
pub(crate) fn new_watcher(batches: Batches, cursor: WatchCursor, reports_outages: bool) -> Watcher {
    Watcher { batches: Some(batches), changes: VecDeque::new(), batch_end: None, cursor, reports_outages }
}

/// Like [`Watcher::next_batch`], but returns no changes when only the cursor has advanced.
pub async fn next_batch_or_progress(watcher: &mut Watcher) -> Option<Result<Vec<Change>, ClientError>> {
    let received = poll_fn(|context| watcher.poll_batch(context)).await?;
    Some(received.map(|()| std::iter::from_fn(|| watcher.take_change()).collect()))
}

/// Builds a change. `previous` is empty unless the watch has asked for it.
pub fn change(
    namespace: &Arc<str>,
    revision: Revision,
    key: Bytes,
    value: Option<Bytes>,
    previous: Bytes,
    is_previous_compacted: bool,
    info: Option<&RevisionInfo>,
) -> Change {
    let time = info.and_then(|info| UNIX_EPOCH.checked_add(Duration::from_millis(info.time_ms)));
    let author = info.map_or(Author::Unknown, |info| info.author.clone());
    let transaction = info.and_then(|info| info.transaction);
    Change { key, value, previous, is_previous_compacted, revision, namespace: namespace.clone(), time, author, transaction }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::Waker;

    struct Script(VecDeque<Result<Batch, ClientError>>);

    impl Stream for Script {
        type Item = Result<Batch, ClientError>;

        fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            Poll::Ready(self.0.pop_front())
        }
    }

    fn batch(changes: &[(i64, &'static str)], revision: i64) -> Result<Batch, ClientError> {
        let namespace = Arc::from("orders");
        let changes =
            changes.iter().map(|&(revision, key)| change(&namespace, Revision(revision), key.into(), None, Bytes::new(), false, None));
        Ok(Batch { changes: changes.collect(), namespace, history: None, revision: Revision(revision), children: Vec::new() })
    }

    fn watcher<const N: usize>(cursor: &str, reports_outages: bool, script: [Result<Batch, ClientError>; N]) -> Watcher {
        new_watcher(Box::pin(Script(script.into())), cursor.parse().unwrap(), reports_outages)
    }

    fn now<T>(future: impl Future<Output = T>) -> T {
        let Poll::Ready(value) = pin!(future).poll(&mut Context::from_waker(Waker::noop())) else { panic!("the script never waits") };
        value
    }

    fn next_key(watcher: &mut Watcher) -> Bytes {
        now(watcher.next()).unwrap().unwrap().key
    }

    #[test]
    fn cursor_resumes_within_a_revision() {
        let transaction = || batch(&[(5, "a"), (5, "b"), (6, "c")], 9);
        let mut first = watcher("orders=5", false, [transaction()]);
        assert_eq!(next_key(&mut first), "a");

        let mut second = watcher(&first.cursor().to_string(), false, [transaction()]);
        assert_eq!(next_key(&mut second), "b");
        assert_eq!(next_key(&mut second), "c");
        assert_eq!(second.cursor().to_string(), "orders=10");
    }

    #[test]
    fn batch_completes_its_revisions_and_skips_progress() {
        let mut watcher =
            watcher("orders=2", false, [batch(&[], 4), batch(&[(5, "a"), (5, "b")], 5), batch(&[], 6), batch(&[(7, "c")], 7)]);
        assert_eq!(next_key(&mut watcher), "a");
        for expected in ["b", "c"] {
            let keys = Vec::from_iter(now(watcher.next_batch()).unwrap().unwrap().into_iter().map(|change| change.key));
            assert_eq!(keys, [expected]);
        }
    }

    #[test]
    fn children_inherit_the_cursor_only_after_the_last_change_of_their_parent() {
        let growth = batch(&[], 6).map(|batch| Batch { children: vec!["left".into(), "right".into()], ..batch });
        let mut watcher = watcher("orders=5", false, [batch(&[(5, "a"), (6, "b")], 6), growth]);
        assert_eq!(next_key(&mut watcher), "a");
        assert_eq!(watcher.cursor().to_string(), "orders=5+1");
        assert_eq!(next_key(&mut watcher), "b");

        assert_eq!(now(next_batch_or_progress(&mut watcher)), Some(Ok(Vec::new())));
        assert_eq!(watcher.cursor().to_string(), "left=7,right=7");
    }

    #[test]
    fn outage_is_reported_only_on_request_and_ends_nothing() {
        let script = || [Err(ClientError::NotDone("no member".into())), batch(&[(5, "a")], 5)];
        assert_eq!(next_key(&mut watcher("", false, script())), "a");

        let mut reporting = watcher("", true, script());
        assert!(now(reporting.next()).unwrap().unwrap_err().is_transient());
        assert_eq!(next_key(&mut reporting), "a");
    }

    #[test]
    fn stream_ends_after_a_lasting_error_and_never_without_one() {
        let compacted = ClientError::Compacted { oldest: Revision(9) };
        let mut failed = watcher("", false, [Err(compacted.clone()), batch(&[(9, "a")], 9)]);
        assert_eq!(now(failed.next()), Some(Err(compacted)));
        assert_eq!(now(failed.next()), None);

        let mut stopped = watcher("", false, []);
        assert!(matches!(now(stopped.next()), Some(Err(ClientError::Refused(_)))));
        assert_eq!(now(stopped.next()), None);
    }
}
