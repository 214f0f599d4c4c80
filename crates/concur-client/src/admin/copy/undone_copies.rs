//! The check after a recovery, whose survivor may have missed a copy's fence like any other write.

use crate::admin::copy_fences::{copy_target, is_in_use, is_original, may_be_restored, origin_of};
use crate::admin::handle::Admin;
use crate::admin::shard_messages::join_namespaces;
use crate::directory::ClusterView;
use concur_directory::keyspace_of_shard;
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::{BTreeMap, BTreeSet};

impl Admin {
    /// Warns if a recovered shard has missed a keyspace's copy, and is a writable source or an incomplete target. It reads only the
    /// routes that share a prefix with a recovered or restored one. [`apply_recovery`](Self::apply_recovery) does this by itself.
    pub async fn warn_of_undone_copies(&self, view: &ClusterView) {
        let mut routes = BTreeMap::<_, Vec<_>>::new();
        for route in view.keyspaces.iter().flat_map(|keyspace| &keyspace.routes) {
            if route.shards.first().and_then(|shard| view.namespace(shard)).is_some_and(|shard| shard.kind.is_empty()) {
                routes.entry(&route.prefix).or_default().push(&route.shards);
            }
        }
        routes.retain(|_, routes| routes.len() > 1 && routes.iter().copied().flatten().any(|shard| may_be_restored(view, shard)));

        let shards = Vec::from_iter(routes.values().flatten().copied().flatten().map(String::as_str));
        let mut fences = self.read_fences(shards.clone()).await;
        let unread = join_namespaces(shards.into_iter().filter(|shard| !fences.contains_key(*shard)));
        if !unread.is_empty() {
            self.connector.warn(&format!("cannot read {unread}; if you have copied a keyspace, check it later with `concur recover`"));
        }

        for (prefix, routes) in routes {
            let fences = BTreeMap::from_iter(routes.into_iter().flatten().filter_map(|shard| fences.remove_entry(shard)));
            for conflict in find_conflicts(&fences, |shard| may_be_restored(view, shard)) {
                self.connector.warn(&format!("route `{}`: {conflict}", prefix.escape_ascii()));
            }
        }
    }
}

/// `fences` are those of all shards with one prefix.
fn find_conflicts(fences: &BTreeMap<String, Fence>, is_recovered: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let shards = fences.iter().filter_map(|(name, fence)| {
        let origin_in_use = origin_of(name, fence).filter(|_| is_in_use(fence, fences));
        Some((name, keyspace_of_shard(name)?, fence, origin_in_use))
    });
    let (shards, mut conflicts) = (Vec::from_iter(shards), BTreeSet::new());

    for &(shard, keyspace, fence, origin) in shards.iter().filter(|(name, ..)| is_recovered(name)) {
        let is_incomplete = matches!(fence.state, FenceState::Importing(_)) || is_original(shard, fence);
        for &(_, other, other_fence, other_origin) in shards.iter().filter(|(_, other, ..)| *other != keyspace) {
            let is_source = copy_target(&other_fence.state, keyspace) == Some(other);
            if let Some((own, theirs)) = origin.zip(other_origin).filter(|(own, theirs)| is_source || !own.is_unrelated_to(*theirs)) {
                let (first, second, verb) = (keyspace.min(other), keyspace.max(other), if own == theirs { "are" } else { "may be" });
                let target = if is_source { other } else { "the copy's target" };
                conflicts.insert(format!(
                    "{first} and {second} {verb} copies of the same keys, and both accept writes. Of two copies, clients must use only \
                     {target}; keep the source until you have checked it for writes that the target lacks"
                ));
            } else if let FenceState::Frozen(copy) | FenceState::Moved(copy) = &other_fence.state
                && is_incomplete
                && copy_target(&other_fence.state, other) == Some(keyspace)
            {
                let command = format!("concur keyspace copy {} --finish", copy.replace(char::is_control, " "));
                conflicts.insert(format!("{keyspace} may lack keys of {other}; keep both, and run `{command}` before clients use it"));
            }
        }
    }
    conflicts
}
