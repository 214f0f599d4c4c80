//! [`KeyspaceWatcher`] merges one [`Watcher`] per shard. Each reads one reply ahead, and the cursor advances only on delivery.

use super::router::{Router, check_history, name_shard, no_route, refused, try_join_all};
use crate::error::failure_in;
use crate::{Change, ClientError, Watch, Watcher};
use concur_kv::Revision;
use concur_kv::keyspace::{KeyspaceMap, ShardRange, WatchCursor};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often a watch that extends beyond one route looks for new routes.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A new route gets its users and permissions only after its shards have started, so a watch tolerates this many refusals.
const NEW_ROUTE_REFUSALS_MAX: u32 = 24;

/// An open watch of a [`Keyspace`](super::Keyspace). It delivers every change once, in order within each shard.
#[derive(Debug)]
pub struct KeyspaceWatcher {
    router: Arc<Router>,
    watch: Watch,
    cursor: WatchCursor,
    shards: BTreeSet<String>,
    tasks: JoinSet<Update>,
    batch: Option<Batch>,
    /// The refusals by new routes since a shard was last added.
    refusal_count: u32,
}

/// A change of a keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardChange {
    /// The shard, to which the change's revision belongs.
    pub shard: String,
    /// The change.
    pub change: Change,
}

/// The undelivered changes of one reply, each with its index in its revision.
#[derive(Debug)]
struct Batch {
    shard: String,
    changes: VecDeque<(u32, Change)>,
    last_revision: Revision,
}

#[derive(Debug)]
enum Update {
    Reply(String, Box<Watcher>, Result<Vec<Change>, ClientError>),
    NewShards(Result<Vec<(String, Watcher)>, ClientError>),
}

impl KeyspaceWatcher {
    /// Waits for the next change. Dropping the future loses none.
    ///
    /// # Errors
    ///
    /// As for [`Watcher::next`], in any shard. The other shards' changes continue to arrive. A new route's refusal is
    /// [`ClientError::NotDone`] for about two minutes.
    pub async fn next(&mut self) -> Result<ShardChange, ClientError> {
        loop {
            if let Some(change) = self.next_or_progress().await? {
                return Ok(change);
            }
        }
    }

    /// Like [`next`](Self::next), but waits through outages of any length.
    ///
    /// # Errors
    ///
    /// As for [`Watcher::next_retrying`].
    pub async fn next_retrying(&mut self) -> Result<ShardChange, ClientError> {
        loop {
            match self.next().await {
                Err(error) if error.is_transient() => {}
                result => return result,
            }
        }
    }

    /// The position after the last delivered change, for [`Keyspace::resume_watch`](super::Keyspace::resume_watch). It converts to and from text.
    pub fn cursor(&self) -> &WatchCursor {
        &self.cursor
    }

    pub(super) async fn open(router: Arc<Router>, watch: Watch, cursor: Option<WatchCursor>) -> Result<Self, ClientError> {
        if watch.revision != 0 {
            return Err(refused("each shard of a keyspace has its own revisions; resume from a cursor instead"));
        }
        let map = router.refresh().await?;
        let shards = BTreeSet::from_iter(map.shards());
        if let Some(shard) = cursor.iter().flat_map(WatchCursor::shards).find(|shard| !shards.contains(shard)) {
            return Err(refused(format!(
                "the cursor names `{shard}`, which is not a shard of this keyspace; read the keys again, and start a new watch"
            )));
        }
        let watchers = open_shards(&router, &map, &watch, cursor.as_ref(), &BTreeSet::new()).await?;
        if watchers.is_empty() {
            return Err(no_route());
        }
        let mut merged = Self {
            router,
            watch,
            cursor: cursor.unwrap_or_default(),
            shards: BTreeSet::new(),
            tasks: JoinSet::new(),
            batch: None,
            refusal_count: 0,
        };
        merged.add_shards(watchers);
        if !map.covers(&merged.watch.key, &merged.watch.range_end) {
            merged.poll_routes();
        }
        Ok(merged)
    }

    /// Returns `None` whenever the cursor may have advanced without a change.
    pub(crate) async fn next_or_progress(&mut self) -> Result<Option<ShardChange>, ClientError> {
        let Some(mut batch) = self.batch.take() else { return self.receive().await.map(|()| None) };
        let next = batch
            .changes
            .pop_front()
            .filter(|(index, change)| self.cursor.accept(&batch.shard, Revision(change.revision.cast_signed()), *index));
        let next = next.map(|(_, change)| ShardChange { shard: batch.shard.clone(), change });
        if batch.changes.is_empty() {
            self.cursor.advance(&batch.shard, batch.last_revision);
        } else {
            self.batch = Some(batch);
        }
        Ok(next)
    }

    async fn receive(&mut self) -> Result<(), ClientError> {
        match self.tasks.join_next().await.and_then(Result::ok).ok_or_else(|| refused("the watch's runtime has stopped"))? {
            Update::Reply(shard, watcher, result) => {
                let last_revision = watcher.delivered_revision();
                self.read_ahead(shard.clone(), watcher, result.is_err());
                let changes = result.map_err(|error| name_shard(&shard, error))?;
                let changes =
                    changes.chunk_by(|a, b| a.revision == b.revision).flat_map(|changes| (0..).zip(changes.iter().cloned())).collect();
                self.batch = Some(Batch { shard, changes, last_revision });
                Ok(())
            }
            Update::NewShards(result) => {
                let result = result.map(|watchers| self.add_shards(watchers));
                self.poll_routes();
                result.map_err(|error| new_route_error(error, &mut self.refusal_count))
            }
        }
    }

    fn add_shards(&mut self, watchers: Vec<(String, Watcher)>) {
        for (shard, watcher) in watchers {
            self.cursor.advance(&shard, watcher.delivered_revision());
            if let Some(history) = watcher.history() {
                self.cursor.set_history(&shard, history);
            }
            self.refusal_count = 0;
            self.shards.insert(shard.clone());
            self.read_ahead(shard, watcher.into(), false);
        }
    }

    fn read_ahead(&mut self, shard: String, mut watcher: Box<Watcher>, has_failed: bool) {
        let delay = self.router.options.backoff_max;
        self.tasks.spawn(async move {
            if has_failed {
                tokio::time::sleep(delay).await;
            }
            let result = watcher.next_or_progress().await;
            Update::Reply(shard, watcher, result)
        });
    }

    fn poll_routes(&mut self) {
        let (router, watch, known) = (self.router.clone(), self.watch.clone(), self.shards.clone());
        self.tasks.spawn(async move {
            tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
            // The shards report an outage or a removal themselves.
            let map = router.refresh().await.unwrap_or_default();
            Update::NewShards(open_shards(&router, &map, &watch, Some(&WatchCursor::default()), &known).await)
        });
    }
}

/// Counts a new route's refusals, and makes the first ones transient.
fn new_route_error(error: ClientError, refusal_count: &mut u32) -> ClientError {
    *refusal_count = refusal_count.saturating_add(u32::from(!error.is_transient()));
    if *refusal_count > NEW_ROUTE_REFUSALS_MAX || matches!(error, ClientError::Compacted { .. }) {
        return error;
    }
    ClientError::NotDone(failure_in("a new route cannot be watched yet", &error))
}

/// Opens the watches of the shards that are not `known`. A shard that the cursor lacks is newer than it, and starts at its beginning.
async fn open_shards(
    router: &Router,
    map: &KeyspaceMap,
    watch: &Watch,
    cursor: Option<&WatchCursor>,
    known: &BTreeSet<String>,
) -> Result<Vec<(String, Watcher)>, ClientError> {
    let mut ranges = map.split(&watch.key, &watch.range_end);
    ranges.retain(|range| !known.contains(&range.shard));
    let stores = router.stores(ranges.iter().map(|range| range.shard.clone()).collect()).await?;
    let calls = stores.into_iter().zip(ranges).map(|(store, ShardRange { shard, key, range_end })| {
        let revision = cursor.map_or(0, |cursor| cursor.start_revision(&shard).map_or(1, |revision| revision.0.unsigned_abs()));
        let watch = Watch { key, range_end, revision, previous: watch.previous };
        let history = cursor.and_then(|cursor| cursor.history(&shard));
        async move {
            let watcher = Watcher::reopen(store.client().clone(), watch).await.map_err(|error| name_shard(&shard, error))?;
            check_history(&shard, history, watcher.history())?;
            Ok((shard, watcher))
        }
    });
    try_join_all(calls.collect()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_refusals_by_a_new_route_are_permanent() {
        let (denied, mut count) = (ClientError::from(concur_kv::KvError::PermissionDenied), 0);
        for _ in 0..NEW_ROUTE_REFUSALS_MAX {
            assert!(new_route_error(ClientError::NotDone("no leader".into()), &mut count).is_transient());
            assert!(new_route_error(denied.clone(), &mut count).is_transient());
        }
        assert_eq!(new_route_error(denied.clone(), &mut count), denied);
    }
}
