//! The messages that several operations on keyspaces share.

use super::error::Error;
pub(super) use concur::shard_names::{fold_shard_messages, join_namespaces};
use concur_directory::{ClusterView, KeyspaceView};

/// Names the shards that a route lists but the cluster lacks, as after a partial restore.
pub(super) fn missing_shards(view: &ClusterView, keyspace: &KeyspaceView) -> Option<String> {
    let shards = keyspace.routes.iter().filter(|route| !route.is_removing).flat_map(|route| &route.shards);
    let names = join_namespaces(shards.map(String::as_str).filter(|shard| view.namespace(shard).is_none()));
    let command = format!("concur namespace restore --keyspace {} --skip-existing", keyspace.name);
    (!names.is_empty()).then(|| format!("the cluster lacks {names}; see `{command}`"))
}

pub(super) fn unknown_keyspace(name: &str) -> Error {
    Error::invalid(format!("there is no keyspace `{}`; `concur keyspace list` lists them", name.escape_debug()))
}
