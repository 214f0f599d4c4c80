//! Reads and interprets the fences from which copies and restores learn where a route's keys have gone.

use super::handle::Admin;
use crate::Keyspace;
use concur_directory::{keyspace_of_shard, route_fingerprint, source_fingerprint};
use concur_kv::cross_txn::{CrossCommand, CrossReply, Fence, FenceState};
use std::collections::BTreeMap;
use tokio::task::JoinSet;

impl Admin {
    /// The fences of those shards that are available. They are read together, so that all others cost one timeout.
    pub(super) async fn read_fences(&self, shards: Vec<&str>) -> BTreeMap<String, Fence> {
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
pub(super) fn copy_target<'a>(fence: &'a FenceState, source: &str) -> Option<&'a str> {
    let (FenceState::Frozen(copy) | FenceState::Moved(copy) | FenceState::Imported(copy)) = fence else { return None };
    let mut names = copy.split(' ');
    if names.next() == Some(source) { names.next() } else { None }
}

/// Whether a fence's token shows a finished copy of this shard's route, and not of another with the same name.
pub(super) fn is_copied_from(fence_token: u64, shard: &str) -> bool {
    route_fingerprint(shard) == Some(source_fingerprint(fence_token))
}

/// Whether a shard is writable, and may be a finished copy. Cancelling a further copy erases the source's name, but not its fingerprint.
pub(super) fn may_be_writable_copy(fence: &Fence) -> bool {
    !fence.state.is_read_only() && source_fingerprint(fence.token) != 0
}
