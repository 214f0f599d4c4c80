//! A keyspace's watch consists of one watch per shard, and gains those of the routes that are added later.

use super::router::{Router, name_shard, no_route, refused, try_join_all};
use crate::error::failure_in;
use crate::watch::ResumingWatch;
use crate::watch::read_ahead::{BatchSender, ReadAhead, forward_batches};
use crate::{ClientError, Watch};
use concur_kv::Revision;
use concur_kv::keyspace::{KeyspaceMap, ShardRange, WatchCursor};
use concur_kv_api::backend::Batches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often a watch that extends beyond one route looks for new routes.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A new route gets its users and permissions only after its shards have started, so a watch tolerates this many refusals.
const NEW_ROUTE_REFUSALS_MAX: u32 = 24;

pub(super) async fn open(router: &Arc<Router>, watch: Watch) -> Result<(Batches, WatchCursor), ClientError> {
    if watch.revision != Revision::CURRENT {
        return Err(refused("each shard of a keyspace has its own revisions; resume from a cursor instead"));
    }
    let map = router.refresh().await?;
    let shards = BTreeSet::from_iter(map.shards());
    if let Some(shard) = watch.cursor.iter().flat_map(WatchCursor::shards).find(|shard| !shards.contains(shard)) {
        return Err(refused(format!(
            "the cursor names `{shard}`, which is not a shard of this keyspace; read the keys again, and start a new watch"
        )));
    }
    let watches = open_shards(router, &map, &watch, &BTreeSet::new()).await?;
    if watches.is_empty() {
        return Err(no_route());
    }

    let mut read_ahead = ReadAhead::new(watch.cursor.clone().unwrap_or_default());
    let known_shards = watches.keys().cloned().collect();
    for shard_watch in watches.into_values() {
        read_ahead.add(shard_watch);
    }
    if !map.covers(&watch.key, &watch.range_end) {
        read_ahead.spawn(|sender| follow_new_routes(router.clone(), watch, known_shards, sender));
    }
    Ok(read_ahead.finish())
}

/// Watches the shards of each new route, from their beginning.
async fn follow_new_routes(router: Arc<Router>, watch: Watch, mut known_shards: BTreeSet<String>, sender: BatchSender) {
    let watch = watch.after(WatchCursor::default());
    let mut tasks = JoinSet::new();
    // The refusals by new routes since a shard was last added.
    let mut refusal_count = 0;
    loop {
        tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
        // The shards report an outage or a removal themselves.
        let map = router.refresh().await.unwrap_or_default();
        match open_shards(&router, &map, &watch, &known_shards).await {
            Ok(watches) => {
                for (shard, shard_watch) in watches {
                    known_shards.insert(shard);
                    refusal_count = 0;
                    tasks.spawn(forward_batches(shard_watch, sender.clone()));
                }
            }
            Err(error) => _ = sender.send(Err(new_route_error(error, &mut refusal_count))).await,
        }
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

/// Opens the watches of the shards that are not `known`.
async fn open_shards(
    router: &Router,
    map: &KeyspaceMap,
    watch: &Watch,
    known: &BTreeSet<String>,
) -> Result<BTreeMap<String, ResumingWatch>, ClientError> {
    let mut ranges = map.split(&watch.key, &watch.range_end);
    ranges.retain(|range| !known.contains(&range.shard));
    let stores = router.stores(ranges.iter().map(|range| range.shard.clone()).collect()).await?;
    let calls = stores.into_iter().zip(ranges).map(|(store, ShardRange { shard, key, range_end })| {
        let mut watch = watch.clone();
        (watch.key, watch.range_end) = (key, range_end);
        async move {
            let opened = ResumingWatch::open(store.client().clone(), watch).await.map_err(|error| name_shard(&shard, error))?;
            Ok((shard, opened))
        }
    });
    Ok(try_join_all(calls.collect()).await?.into_iter().collect())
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
