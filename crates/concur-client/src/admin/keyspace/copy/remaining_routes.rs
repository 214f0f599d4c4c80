//! The routes that a finished copy has not moved: it left them out, they are new, or a recovery has rolled both of their ends back.
//!
//! A copy with `--route` moves each of them.

use super::shard::Shard;
use super::{Run, copy_id};
use crate::admin::handle::Admin;
use crate::directory::ClusterView;
use bytes::Bytes;
use concur_directory::RouteView;
use concur_kv::cross_txn::FenceState;

impl Admin {
    /// Warns of those that both keyspaces have, because a client that switched as a whole would miss their keys without an error.
    pub(super) async fn warn_of_remaining_routes(&self, view: &ClusterView, from: &str, to: &str) {
        let Some((source, target)) = view.keyspace(from).zip(view.keyspace(to)) else { return };
        let shared = Vec::from_iter(source.routes.iter().filter_map(|route| Some([route, target.route(&route.prefix)?])));
        let fences = self.read_fences(shard_names(shared.iter().flatten().copied())).await;

        let states = |route: &RouteView| Option::<Vec<_>>::from_iter(route.shards.iter().map(|shard| Some(&fences.get(shard)?.state)));
        for [source, target] in shared {
            if states(source).zip(states(target)).is_some_and(|(sources, targets)| is_remaining(from, &sources, &targets)) {
                self.connector.warn(&describe_remaining_route(from, to, &source.prefix));
            }
        }
    }

    /// Whether the copy of all routes has finished in some route, so that none of its runs can claim the others again.
    pub(super) async fn is_whole_copy_committed(&self, view: &ClusterView, from: &str, to: &str) -> bool {
        let shards = shard_names(view.keyspace(to).into_iter().flat_map(|target| &target.routes));
        self.read_fences(shards).await.values().any(|fence| fence.state == FenceState::Imported(copy_id(from, to, None)))
    }
}

impl Run {
    /// The prefixes in which no shard shows a cutover.
    pub(super) fn remaining_routes(&self, from: &str) -> Vec<&Bytes> {
        let prefixes = self.routes.iter().map(|route| &route.prefix);
        prefixes.filter(|prefix| is_remaining(from, &route_states(&self.sources, prefix), &route_states(&self.targets, prefix))).collect()
    }
}

fn route_states<'a>(shards: &'a [Shard], prefix: &Bytes) -> Vec<&'a FenceState> {
    shards.iter().filter(|shard| shard.prefix == prefix).map(|shard| &shard.fence.state).collect()
}

/// Whether a route's source accepts writes, and its target takes part in no copy but an unfinished one from there.
fn is_remaining(from: &str, sources: &[&FenceState], targets: &[&FenceState]) -> bool {
    let awaits_source = |state: &&FenceState| match state {
        FenceState::Importing(copy) => copy.split(' ').next() == Some(from),
        state => **state == FenceState::Open,
    };
    sources.iter().all(|state| !state.is_read_only()) && targets.iter().all(awaits_source)
}

pub(super) fn describe_remaining_route(from: &str, to: &str, prefix: &Bytes) -> String {
    let (copy, prefix) = (copy_id(from, to, Some(prefix)), prefix.escape_ascii());
    format!("clients must use {from} for `{prefix}`, and not {to}, until `concur keyspace copy {copy} --finish` has moved that route")
}

pub(super) fn shard_names<'a>(routes: impl IntoIterator<Item = &'a RouteView>) -> Vec<&'a str> {
    routes.into_iter().flat_map(|route| &route.shards).map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use FenceState::{Imported, Importing, Moved, Open};

    #[test]
    fn route_in_another_copy_is_not_remaining() {
        assert!(is_remaining("a", &[&Imported("z a".into())], &[&Open, &Importing("a b".into())]));
        assert!(!is_remaining("a", &[&Importing("z a".into())], &[&Open]));
        for target in [Imported("a b".into()), Moved("b c".into()), Importing("z b".into())] {
            assert!(!is_remaining("a", &[&Open], &[&Open, &target]), "{target:?}");
        }
    }
}
