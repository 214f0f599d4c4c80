//! The messages that several operations on keyspaces share.

use super::error::Error;
pub(super) use concur::shard_names::{fold_shard_messages, join_namespaces};
use concur_directory::{ClusterView, KeyspaceView, keyspace_of_shard};

/// Names the shards that a route lists but the cluster lacks, as after a partial restore.
pub(super) fn missing_shards(view: &ClusterView, keyspace: &KeyspaceView) -> Option<String> {
    let shards = keyspace.routes.iter().filter(|route| !route.is_removing).flat_map(|route| &route.shards);
    let names = join_namespaces(shards.map(String::as_str).filter(|shard| view.namespace(shard).is_none()));
    let command = format!("concur namespace restore --keyspace {} --skip-existing", keyspace.name);
    (!names.is_empty()).then(|| format!("the cluster lacks {names}; see `{command}`"))
}

/// Names the shards, of one keyspace or of any, that no route lists. Neither clients nor erasures reach them through the keyspace.
pub(super) fn unrouted_shards(view: &ClusterView, only: Option<&str>) -> Option<String> {
    let unlisted = view.serving_namespaces().filter(|it| it.keyspace.is_none()).map(|it| it.name.as_str());
    let names = join_namespaces(unlisted.filter(|name| keyspace_of_shard(name).is_some_and(|it| only.is_none_or(|only| only == it))));
    (!names.is_empty()).then(|| format!("no route lists {names}, so --keyspace does not reach that data; finish its restore, or remove it"))
}

pub(super) fn unknown_keyspace(name: &str) -> Error {
    Error::invalid(format!("there is no keyspace `{}`; `concur keyspace list` lists them", name.escape_debug()))
}
