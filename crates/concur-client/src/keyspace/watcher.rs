//! A keyspace's watch consists of one watch per shard, and gains those of the routes that are added later.

use super::router::{Router, no_route, refused, try_join_all};
use super::shard_watch::ShardWatch;
use crate::error::{failure_in, may_be_replaced};
use crate::watch::read_ahead::{BatchSender, ReadAhead};
use crate::{ClientError, Watch};
use concur_kv::Revision;
use concur_kv::keyspace::{KeyspaceMap, ShardRange, WatchCursor};
use concur_kv_api::backend::Batches;
use std::collections::BTreeSet;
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
    let mut cursor = watch.cursor.clone().unwrap_or_default();
    // The node's own routes may be from before a growth that the cursor has passed.
    let map = router.refresh_with_quorum_if(|map| find_foreign_shard(map, &cursor).is_some()).await?;
    if let Some(shard) = find_foreign_shard(&map, &cursor) {
        return Err(refused(format!(
            "the cursor names `{shard}`, which is not a shard of this keyspace; read the keys again, and start a new watch"
        )));
    }
    let shares = match &watch.cursor {
        Some(cursor) => map.split_for_cursor(&watch.key, &watch.range_end, cursor),
        None => map.split(&watch.key, &watch.range_end),
    };
    if shares.is_empty() {
        return Err(no_route());
    }

    let watches = open_shares(router, &shares, &watch).await?;
    for (share, opened) in shares.iter().zip(&watches) {
        if opened.iter().all(|shard_watch| shard_watch.shard() != share.shard) {
            cursor.inherit(&share.shard, opened.iter().map(ShardWatch::shard));
        }
    }
    let mut read_ahead = ReadAhead::new(cursor);
    for shard_watch in watches.into_iter().flatten() {
        read_ahead.record_start(&shard_watch.stream);
        read_ahead.spawn(|sender| shard_watch.forward(router.clone(), sender));
    }
    if !map.covers(&watch.key, &watch.range_end) {
        read_ahead.spawn(|sender| follow_new_routes(router.clone(), watch, shares, sender));
    }
    Ok(read_ahead.finish())
}

/// A shard of the cursor that the keyspace never had.
fn find_foreign_shard<'a>(map: &KeyspaceMap, cursor: &'a WatchCursor) -> Option<&'a str> {
    let shards = BTreeSet::from_iter(map.shards());
    cursor.shards().find(|shard| !shards.contains(shard) && !map.has_replaced(shard))
}

/// Watches the shards of each new route, from their beginning. The watches of the known shares follow their own routes' growths.
async fn follow_new_routes(router: Arc<Router>, watch: Watch, mut known_shares: Vec<ShardRange>, sender: BatchSender) {
    let watch = watch.after(WatchCursor::default());
    let mut tasks = JoinSet::new();
    // The refusals by new routes since a shard was last added.
    let mut refusal_count = 0;
    loop {
        tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
        // The shards report an outage or a removal themselves.
        let map = router.refresh().await.unwrap_or_default();
        let shares = new_shares(&map, &watch, &known_shares);
        match open_shares(&router, &shares, &watch).await {
            Ok(watches) => {
                known_shares.extend(shares);
                for shard_watch in watches.into_iter().flatten() {
                    refusal_count = 0;
                    tasks.spawn(shard_watch.forward(router.clone(), sender.clone()));
                }
            }
            Err(error) => _ = sender.send(Err(new_route_error(error, &mut refusal_count))).await,
        }
    }
}

/// The shares that do not descend from a known one, in the oldest shards of their routes.
fn new_shares(map: &KeyspaceMap, watch: &Watch, known_shares: &[ShardRange]) -> Vec<ShardRange> {
    let mut known = WatchCursor::default();
    for share in known_shares {
        known.advance(&share.shard, Revision::EMPTY);
    }

    let mut shares = map.split_for_cursor(&watch.key, &watch.range_end, &known);
    shares.retain(|share| known.start_revision(&share.shard).is_none());
    shares
}

/// Counts a new route's refusals, and makes the first ones transient.
fn new_route_error(error: ClientError, refusal_count: &mut u32) -> ClientError {
    *refusal_count = refusal_count.saturating_add(u32::from(!error.is_transient()));
    if *refusal_count > NEW_ROUTE_REFUSALS_MAX || matches!(error, ClientError::Compacted { .. }) {
        return error;
    }
    ClientError::NotDone(failure_in("a new route cannot be watched yet", &error))
}

/// Opens the watches of some shares. Each share has one, or else those of the shards that have replaced it.
async fn open_shares(router: &Arc<Router>, shares: &[ShardRange], watch: &Watch) -> Result<Vec<Vec<ShardWatch>>, ClientError> {
    // This limits the concurrent logins.
    if let Err(error) = router.stores(shares.iter().map(|share| share.shard.clone()).collect()).await
        && !may_be_replaced(&error)
    {
        return Err(error);
    }

    let calls = shares.iter().map(|share| ShardWatch::open_or_inherit(router.clone(), share.clone(), watch.clone()));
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
