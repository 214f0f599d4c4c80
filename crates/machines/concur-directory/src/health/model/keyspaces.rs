//! The rules for keyspaces, whose routes must match the namespaces that exist.

use crate::health::finding::{Cause, Finding};
use crate::keyspace::shard_names::join_namespaces;
use crate::{ClusterView, KeyspaceView, keyspace_of_shard};

/// Names the shards that a route lists but the cluster lacks, as after a partial restore.
pub fn missing_shards(view: &ClusterView, keyspace: &KeyspaceView) -> Option<Finding> {
    let shards = keyspace.routes.iter().filter(|route| !route.is_removing).flat_map(|route| &route.shards);
    let names = join_namespaces(shards.map(String::as_str).filter(|shard| view.namespace(shard).is_none()));
    let advice = format!("see `concur restore --keyspace {} --skip-existing`", keyspace.name);
    (!names.is_empty()).then(|| Finding::new(Cause::ShardsMissing, format!("the cluster lacks {names}")).with_advice(advice))
}

/// Names the shards, of one keyspace or of any, that no route lists. Neither clients nor erasures reach them through the keyspace.
pub fn unrouted_shards(view: &ClusterView, only: Option<&str>) -> Option<Finding> {
    let unlisted = view.serving_namespaces().filter(|it| it.keyspace.is_none()).map(|it| it.name.as_str());
    let names = join_namespaces(unlisted.filter(|name| keyspace_of_shard(name).is_some_and(|it| only.is_none_or(|only| only == it))));
    let message = format!("no route lists {names}, so --keyspace does not reach that data");
    (!names.is_empty()).then(|| Finding::new(Cause::ShardsUnrouted, message).with_advice("finish its restore, or remove it"))
}

pub(super) fn assess(view: &ClusterView) -> impl Iterator<Item = Finding> {
    view.keyspaces.iter().filter_map(|keyspace| missing_shards(view, keyspace)).chain(unrouted_shards(view, None))
}
