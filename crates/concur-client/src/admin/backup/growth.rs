//! Backups of growing routes. A backup has only the listed shards of a route, so it has each key once.
//!
//! A sealed parent and a closed child refuse to be cut or saved. A backup that has met one starts again with the new shards.

use crate::directory::ClusterView;
use concur_directory::{GrowthStage, RouteView};
use std::collections::BTreeSet;

/// The children before a switch, and the parents after it.
pub(in crate::admin) fn hidden_shards(cluster: &ClusterView) -> BTreeSet<&String> {
    routes(cluster).filter_map(|route| route.growth.as_ref()).flat_map(|growth| growth.hidden_shards()).collect()
}

/// Whether a listed shard may still be closed.
pub(super) fn is_opening(cluster: &ClusterView) -> bool {
    routes(cluster).filter_map(|route| route.growth.as_ref()).any(|growth| growth.stage == GrowthStage::Switched && !growth.has_opened())
}

/// Whether a growth has replaced a listed shard between two listings, or has opened the last closed one.
pub(super) fn has_switched(before: &ClusterView, after: &ClusterView) -> bool {
    let replaced = BTreeSet::from_iter(routes(after).flat_map(|route| route.earlier_routes.iter().flatten()));
    let has_lost_shard = routes(before).flat_map(|route| &route.shards).any(|shard| replaced.contains(shard));
    has_lost_shard || (is_opening(before) && !is_opening(after))
}

fn routes(cluster: &ClusterView) -> impl Iterator<Item = &RouteView> {
    cluster.keyspaces.iter().flat_map(|keyspace| &keyspace.routes)
}
