//! Reads and interprets the fences from which cancellations and restores learn where a route's keys have gone.

use crate::Keyspace;
use crate::admin::handle::Admin;
use concur_directory::{RouteOrigin, keyspace_of_shard};
use concur_kv::cross_txn::{CrossCommand, CrossReply, Fence, FenceState};
use std::collections::BTreeMap;
use tokio::task::JoinSet;

impl Admin {
    /// The fences of those shards that are available. They are read together, so that all others cost one timeout.
    pub(in crate::admin) async fn read_fences(&self, shards: Vec<&str>) -> BTreeMap<String, Fence> {
        let (mut reads, mut keyspaces) = (JoinSet::new(), BTreeMap::new());
        for shard in shards {
            let Some(name) = keyspace_of_shard(shard) else { continue };
            if let Ok(keyspace) = keyspaces.entry(name).or_insert_with(|| self.keyspace(name)) {
                reads.spawn(read_fence(keyspace.clone(), shard.to_owned()));
            }
        }
        reads.join_all().await.into_iter().flatten().collect()
    }
}

async fn read_fence(keyspace: Keyspace, shard: String) -> Option<(String, Fence)> {
    let store = keyspace.router.stores(vec![shard.clone()]).await.ok()?.pop()?;
    let reply = store.client().execute_cross(&CrossCommand::ReadFence, store.client().deadline()).await.ok()?.0;
    if let CrossReply::Fence(fence) = reply { Some((shard, fence)) } else { None }
}

/// The keyspace to which a fence shows that `source` has handed over its writes, or is doing so.
pub(in crate::admin) fn copy_target<'a>(fence: &'a FenceState, source: &str) -> Option<&'a str> {
    let (FenceState::Frozen(copy) | FenceState::Moved(copy) | FenceState::Imported(copy)) = fence else { return None };
    let mut names = copy.split(' ');
    if names.next() == Some(source) { names.next() } else { None }
}

/// An unfinished target has no origin yet, because its token holds its source's history instead.
pub(in crate::admin) fn origin_of(shard: &str, fence: &Fence) -> Option<RouteOrigin> {
    RouteOrigin::of_shard(shard, fence.token).filter(|_| !matches!(fence.state, FenceState::Importing(_)))
}

/// Whether a shard accepts writes, or is only paused for its copy to one of the others.
pub(in crate::admin) fn is_in_use(fence: &Fence, others: &BTreeMap<String, Fence>) -> bool {
    match &fence.state {
        FenceState::Frozen(copy) => others.values().any(|other| matches!(&other.state, FenceState::Importing(id) if id == copy)),
        state => !state.is_read_only(),
    }
}
