//! The check after a recovery, whose survivor may have missed a copy's fence like any other write.

use super::copy_id;
use super::remaining_routes::shard_names;
use super::shard::Shard;
use super::source_repair::{FencesByPrefix, MissedCopy, find_missed_copy, is_imported};
use crate::admin::handle::Admin;
use crate::admin::keyspace::copy_fences::{copy_target, is_in_use, is_original, may_be_restored, origin_of};
use crate::admin::keyspace::shard_messages::join_namespaces;
use crate::directory::ClusterView;
use concur_directory::keyspace_of_shard;
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::JoinSet;

const RECOVERY_ADVICE: &str = "close it with `concur recover --yes`, and name any lost nodes with --lost";

impl Admin {
    /// Closes the recovered shards of a finished copy's source whose other shards confirm the copy, and warns of the damage that is left.
    /// It reads only the keyspaces that share a prefix with a recovered route. [`apply_recovery`](Self::apply_recovery) does this
    /// by itself.
    pub async fn restore_copy_fences(&self, view: &ClusterView) {
        self.warn_of_conflicts(view, &self.close_confirmed_sources(view).await).await;
    }

    /// Closes the recovered source shards that have missed a copy's cutover. Call it after a recovery that was interrupted or not awaited.
    /// A failure causes only a warning, so that it stops no recovery.
    pub async fn close_copied_sources(&self) {
        match self.list().await {
            Ok(view) => drop(self.close_confirmed_sources(&view).await),
            Err(error) => self.connector.warn(&format!("cannot check the sources of keyspace copies: {error}")),
        }
    }

    /// Returns the resulting fences.
    pub(crate) async fn close_confirmed_sources(&self, view: &ClusterView) -> FencesByPrefix {
        let (mut routes, mut closings) = (self.read_recovered_routes(view).await, JoinSet::new());
        for (prefix, fences) in &routes {
            for (shard, fence) in fences {
                let copy = find_missed_copy(shard, &routes, |shard| may_be_restored(view, shard));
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
                Err(error) => self.connector.warn(&format!("the source of a copy may accept writes ({error}); {RECOVERY_ADVICE}")),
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

    /// If both ends of a route were rolled back, only the other routes show the copy, so this reads whole keyspaces.
    async fn read_recovered_routes(&self, view: &ClusterView) -> FencesByPrefix {
        let mut routes = BTreeMap::<_, BTreeMap<_, _>>::new();
        for keyspace in &view.keyspaces {
            for route in &keyspace.routes {
                if route.shards.first().and_then(|shard| view.namespace(shard)).is_some_and(|shard| shard.kind.is_empty()) {
                    routes.entry(&route.prefix).or_default().insert(&keyspace.name, route);
                }
            }
        }
        routes.retain(|_, routes| routes.len() > 1);
        let recovered = routes.values().filter(|routes| shard_names(routes.values().copied()).iter().any(|it| may_be_restored(view, it)));
        let keyspaces = BTreeSet::from_iter(recovered.flat_map(|routes| routes.keys().copied()));
        routes.values_mut().for_each(|routes| routes.retain(|keyspace, _| keyspaces.contains(keyspace)));

        let shards = shard_names(routes.values().flat_map(|routes| routes.values().copied()));
        let mut fences = self.read_fences(shards.clone()).await;
        let unread = join_namespaces(shards.into_iter().filter(|shard| !fences.contains_key(*shard)));
        if !unread.is_empty() {
            self.connector.warn(&format!("cannot read {unread}; if you have copied a keyspace, check it later with `concur recover`"));
        }

        let mut take_fences = |shards: Vec<&str>| shards.into_iter().filter_map(|shard| fences.remove_entry(shard)).collect();
        routes.into_iter().map(|(prefix, routes)| (prefix.clone(), take_fences(shard_names(routes.into_values())))).collect()
    }

    async fn warn_of_conflicts(&self, view: &ClusterView, routes: &FencesByPrefix) {
        for (prefix, fences) in routes {
            for conflict in find_conflicts(routes, fences, |shard| may_be_restored(view, shard)) {
                self.connector.warn(&format!("route `{}`: {conflict}", prefix.escape_ascii()));
            }
        }

        let finished_copies = routes.values().flatten().filter_map(|(shard, fence)| {
            let (FenceState::Frozen(copy) | FenceState::Moved(copy)) = &fence.state else { return None };
            let from = keyspace_of_shard(shard).filter(|_| is_imported(routes, copy))?;
            Some((from, copy_target(&fence.state, from)?))
        });
        let finished_copies = BTreeSet::from_iter(finished_copies);
        for (from, to) in finished_copies {
            self.warn_of_remaining_routes(view, from, to).await;
        }
    }
}

/// `fences` are those of all shards with one prefix.
fn find_conflicts(routes: &FencesByPrefix, fences: &BTreeMap<String, Fence>, is_recovered: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let shards = fences.iter().filter_map(|(name, fence)| {
        let origin_in_use = origin_of(name, fence).filter(|_| is_in_use(fence, fences));
        Some((name, keyspace_of_shard(name)?, fence, origin_in_use))
    });
    let (shards, mut conflicts) = (Vec::from_iter(shards), BTreeSet::new());
    let is_incomplete = |shard: &str, fence: &Fence| matches!(fence.state, FenceState::Importing(_)) || is_original(shard, fence);

    for &(shard, keyspace, fence, origin) in shards.iter().filter(|(name, ..)| is_recovered(name)) {
        let missed = find_missed_copy(shard, routes, &is_recovered).filter(|_| !fence.state.is_read_only());
        if let Some(advice) = missed.and_then(|copy| closing_advice(routes, keyspace, &copy)) {
            conflicts.insert(format!("{keyspace} accepts writes although it has been copied; {advice}"));
            continue;
        }
        for &(other_shard, other, other_fence, other_origin) in shards.iter().filter(|(_, other, ..)| *other != keyspace) {
            let is_source = copy_target(&other_fence.state, keyspace) == Some(other);
            if let Some((own, theirs)) = origin.zip(other_origin).filter(|(own, theirs)| is_source || !own.is_unrelated_to(*theirs)) {
                let (first, second, verb) = (keyspace.min(other), keyspace.max(other), if own == theirs { "are" } else { "may be" });
                conflicts.insert(format!(
                    "{first} and {second} {verb} copies of the same keys, and both accept writes. Move every client to the one that was \
                     active before the recovery or restore, and keep the other until you have checked it for newer writes"
                ));
            } else if let FenceState::Frozen(copy) | FenceState::Moved(copy) = &other_fence.state
                && is_incomplete(shard, fence)
                && copy_target(&other_fence.state, other) == Some(keyspace)
            {
                // A recovered keyspace with that origin may be an earlier source, unless its fence names this one.
                let successor = shards.iter().find(|&&(name, third, fence, origin)| {
                    let is_later = copy_target(&fence.state, keyspace) == Some(third) || !is_recovered(name);
                    ![keyspace, other].contains(&third) && is_later && origin == origin_of(other_shard, other_fence)
                });
                conflicts.insert(match successor {
                    Some((_, third, ..)) if shards.iter().any(|(name, owner, fence, _)| owner == third && is_incomplete(name, fence)) => {
                        format!("{keyspace} and its copy {third} may both lack keys; keep them and {other}, and compare all three")
                    }
                    Some((_, third, ..)) => format!(
                        "{keyspace} serves outdated keys, and {third} has the current ones. Move every client to {third}, and remove this \
                         route from {keyspace} once you have checked both"
                    ),
                    None => {
                        format!("{keyspace} may lack keys of {other}; keep both, and run `{}` before clients use it", finish_command(copy))
                    }
                });
            } else if let FenceState::Importing(copy) = &other_fence.state
                && !fence.state.is_read_only()
                && copy.split(' ').take(2).eq([keyspace, other])
            {
                conflicts.insert(format!("{other} is incomplete, but may have keys that {keyspace} has lost; keep both"));
            }
        }
    }
    conflicts
}

/// A copy cannot be repeated once one of its routes has moved to a third keyspace.
fn closing_advice(routes: &FencesByPrefix, from: &str, copy: &MissedCopy) -> Option<String> {
    let to = copy.id.split(' ').nth(1)?;
    let copied_routes = routes.iter().filter(|(prefix, fences)| {
        let is_selected = [None, Some(*prefix)].into_iter().any(|route| copy.id == copy_id(from, to, route));
        is_selected && fences.keys().any(|shard| keyspace_of_shard(shard) == Some(from))
    });
    let mut targets = copied_routes.flat_map(|(_, fences)| fences).filter(|(shard, _)| keyspace_of_shard(shard) == Some(to));
    if is_imported(routes, &copy.id) && targets.all(|(_, fence)| copy_target(&fence.state, to).is_none()) {
        return Some(format!("close it with `{}`", finish_command(&copy.id)));
    }
    copy.is_confirmed.then(|| RECOVERY_ADVICE.into())
}

fn finish_command(copy: &str) -> String {
    format!("concur keyspace copy {} --finish", copy.replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_directory::RouteOrigin;

    #[test]
    fn only_a_route_of_the_copy_prevents_its_repetition() {
        for (id, neighbour, is_repeatable) in [("a b", "a", false), ("a b", "c", true), ("a b --route 'k'", "a", true)] {
            let shard = |keyspace: &str, route: u32, state| (format!("{keyspace}.{route:08}.000"), Fence { token: 0, state });
            let own = [shard("a", 1, FenceState::Open), shard("b", 2, FenceState::Imported(id.into()))];
            let other = [shard(neighbour, 3, FenceState::Open), shard("b", 4, FenceState::Moved("b c --route 'x'".into()))];
            let copy = MissedCopy { id: id.into(), origin: RouteOrigin::of_original(&own[0].0).unwrap(), is_confirmed: true };

            let advice = closing_advice(&[("k".into(), own.into()), ("x".into(), other.into())].into(), "a", &copy).unwrap();
            assert_eq!(advice.contains("--finish"), is_repeatable, "{id}, {neighbour}");
        }
    }

    #[test]
    fn rolled_back_middle_of_a_chain_refers_to_its_successor() {
        let origin = |shard| RouteOrigin::of_original(shard).unwrap().first_token();
        for (last_origin, last_state, expected) in [
            ("a.00000001.000", FenceState::Imported("b c".into()), "c has the current ones"),
            ("a.00000001.000", FenceState::Importing("b c".into()), "may both lack keys"),
            ("z.00000001.000", FenceState::Imported("b c".into()), "copy a b --finish"),
        ] {
            let fences = [
                ("a.00000001.000", origin("a.00000001.000"), FenceState::Moved("a b".into())),
                ("b.00000002.000", 1, FenceState::Importing("a b".into())),
                ("c.00000003.000", origin(last_origin), FenceState::Imported("b c".into())),
                ("c.00000003.001", origin(last_origin), last_state),
            ];
            let fences = BTreeMap::from(fences.map(|(name, token, state)| (name.to_owned(), Fence { token, state })));
            let conflicts = Vec::from_iter(find_conflicts(&[("k".into(), fences.clone())].into(), &fences, |_| true));
            assert!(matches!(&conflicts[..], [only] if only.contains(expected)), "{conflicts:?}");
        }
    }
}
