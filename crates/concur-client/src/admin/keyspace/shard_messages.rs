//! The messages that several operations on keyspaces share.

use crate::admin::error::Error;
pub(in crate::admin) use concur_directory::shard_names::{fold_shard_messages, join_namespaces};
use concur_directory::{ClusterView, KeyspaceView, health};

pub(in crate::admin) fn missing_shards(view: &ClusterView, keyspace: &KeyspaceView) -> Option<String> {
    health::missing_shards(view, keyspace).map(|finding| finding.to_string())
}

pub(in crate::admin) fn unrouted_shards(view: &ClusterView, only: Option<&str>) -> Option<String> {
    health::unrouted_shards(view, only).map(|finding| finding.to_string())
}

pub(in crate::admin) fn unknown_keyspace(name: &str) -> Error {
    Error::invalid(format!("there is no keyspace `{}`; `concur keyspace list` lists them", name.escape_debug()))
}
