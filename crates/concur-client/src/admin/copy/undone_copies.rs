//! The check after a recovery, whose survivor may have missed a copy's fence like any other write.

use super::remaining_routes::shard_names;
use super::shard::Shard;
use super::source_repair::find_missed_copy;
use crate::admin::copy_fences::{copy_target, is_in_use, is_original, may_be_restored, origin_of};
use crate::admin::handle::Admin;
use crate::admin::shard_messages::join_namespaces;
use crate::directory::ClusterView;
use bytes::Bytes;
use concur_directory::keyspace_of_shard;
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::JoinSet;

type FencesByPrefix = BTreeMap<Bytes, BTreeMap<String, Fence>>;

impl Admin {
    /// Closes the recovered shards of a finished copy's source whose other shards confirm the copy, and warns of the damage that is left.
    /// It reads only the keyspaces that share a prefix with a recovered route. [`apply_recovery`](Self::apply_recovery) does this
    /// by itself.
    pub async fn restore_copy_fences(&self, view: &ClusterView) {
        self.warn_of_conflicts(view, &self.close_confirmed_sources(view).await).await;
    }

    /// Returns the resulting fences.
    pub(crate) async fn close_confirmed_sources(&self, view: &ClusterView) -> FencesByPrefix {
        let (mut routes, mut closings) = (self.read_recovered_routes(view).await, JoinSet::new());
        for (prefix, fences) in &routes {
            for (shard, fence) in fences {
                let copy = find_missed_copy(shard, fences, |shard| may_be_restored(view, shard));
                let Some(copy) = copy.filter(|copy| copy.is_confirmed) else { continue };
                let Some(Ok(keyspace)) = keyspace_of_shard(shard).map(|name| self.keyspace(name)) else { continue };
                let (shard, prefix, fence) = (shard.clone(), prefix.clone(), fence.clone());
                closings.spawn(async move { Shard::open(&keyspace, shard, prefix, fence).await?.close_again(copy.id, copy.origin).await });
            }
        }

        let mut closed = Vec::new();
        for result in closings.join_all().await {
            match result {
                Ok(source) => {
                    routes.entry(source.prefix.clone()).or_default().insert(source.name.clone(), source.fence.clone());
                    closed.push(source);
                }
                Err(error) => self.connector.warn(&format!("cannot close the source of a finished copy; repeat that copy: {error}")),
            }
        }
        closed.sort_by_key(|source| source.name.clone());
        self.warn_of_late_fences(&closed).await;
        routes
    }

    /// Like [`restore_copy_fences`](Self::restore_copy_fences), but changes nothing.
    pub(crate) async fn warn_of_undone_copies(&self, view: &ClusterView) {
        self.warn_of_conflicts(view, &self.read_recovered_routes(view).await).await;
    }

    async fn read_recovered_routes(&self, view: &ClusterView) -> FencesByPrefix {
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

        let mut take_fences =
            |routes: Vec<&Vec<String>>| routes.into_iter().flatten().filter_map(|shard| fences.remove_entry(shard)).collect();
        routes.into_iter().map(|(prefix, routes)| (prefix.clone(), take_fences(routes))).collect()
    }

    async fn warn_of_conflicts(&self, view: &ClusterView, routes: &FencesByPrefix) {
        for (prefix, fences) in routes {
            for conflict in find_conflicts(fences, |shard| may_be_restored(view, shard)) {
                self.connector.warn(&format!("route `{}`: {conflict}", prefix.escape_ascii()));
            }
        }

        // If both ends of a route were rolled back, only the other routes show the copy.
        let keyspaces = BTreeSet::from_iter(routes.values().flat_map(BTreeMap::keys).filter_map(|shard| keyspace_of_shard(shard)));
        let their_routes = keyspaces.iter().filter_map(|name| view.keyspace(name)).flat_map(|keyspace| &keyspace.routes);
        let other_shards = shard_names(their_routes.filter(|route| !routes.contains_key(&route.prefix)));
        let other_fences = self.read_fences(other_shards).await;
        let fences = Vec::from_iter(routes.values().flatten().chain(&other_fences));
        let finished_copies = fences.iter().filter_map(|(shard, fence)| {
            let (FenceState::Frozen(copy) | FenceState::Moved(copy)) = &fence.state else { return None };
            let is_finished = fences.iter().any(|(_, other)| matches!(&other.state, FenceState::Imported(id) if id == copy));
            let from = keyspace_of_shard(shard).filter(|_| is_finished)?;
            Some((from, copy_target(&fence.state, from)?))
        });
        let finished_copies = BTreeSet::from_iter(finished_copies);
        for (from, to) in finished_copies {
            self.warn_of_remaining_routes(view, from, to).await;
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
        if let Some(copy) = find_missed_copy(shard, fences, &is_recovered).filter(|_| !fence.state.is_read_only()) {
            conflicts
                .insert(format!("{keyspace} accepts writes although it has been copied; close it with `{}`", finish_command(&copy.id)));
            continue;
        }
        let is_incomplete = matches!(fence.state, FenceState::Importing(_)) || is_original(shard, fence);
        for &(_, other, other_fence, other_origin) in shards.iter().filter(|(_, other, ..)| *other != keyspace) {
            let is_source = copy_target(&other_fence.state, keyspace) == Some(other);
            if let Some((own, theirs)) = origin.zip(other_origin).filter(|(own, theirs)| is_source || !own.is_unrelated_to(*theirs)) {
                let (first, second, verb) = (keyspace.min(other), keyspace.max(other), if own == theirs { "are" } else { "may be" });
                conflicts.insert(format!(
                    "{first} and {second} {verb} copies of the same keys, and both accept writes. Move every client to the one that was \
                     active before the recovery or restore, and keep the other until you have checked it for newer writes"
                ));
            } else if let FenceState::Frozen(copy) | FenceState::Moved(copy) = &other_fence.state
                && is_incomplete
                && copy_target(&other_fence.state, other) == Some(keyspace)
            {
                let command = finish_command(copy);
                conflicts.insert(format!("{keyspace} may lack keys of {other}; keep both, and run `{command}` before clients use it"));
            }
        }
    }
    conflicts
}

fn finish_command(copy: &str) -> String {
    format!("concur keyspace copy {} --finish", copy.replace(char::is_control, " "))
}
