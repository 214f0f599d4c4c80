//! Finds the namespaces that exist, but that a listing does not offer to a backup.
//!
//! A new or recovered directory learns of its namespaces from the nodes. Without a directory, a node lists only its own.

use crate::admin::connection::connector::Connector;
use crate::admin::connection::directory_session::DirectorySession;
use crate::directory::{ClusterView, NamespaceState};
use concur_directory::DIRECTORY_NAME;
use concur_proto::concur::admin::v1::StatusResponse;
use std::collections::BTreeSet;

/// The unlisted namespaces that a node runs, or that the configuration places on a silent node.
pub(in crate::admin) fn unlisted_namespaces(status: &StatusResponse, cluster: &ClusterView) -> BTreeSet<String> {
    let running = status.nodes.iter().flat_map(|node| &node.replicas).map(|replica| &replica.namespace);

    let is_silent = |name: &String| status.nodes.iter().any(|node| node.name == *name && node.replicas.is_empty());
    let unreachable = status.namespaces.iter().filter(|namespace| namespace.voters.iter().any(is_silent)).map(|namespace| &namespace.name);

    let listed: BTreeSet<_> = cluster.namespaces.iter().map(|namespace| &namespace.name).collect();
    running.chain(unreachable).filter(|name| *name != DIRECTORY_NAME && !listed.contains(name)).cloned().collect()
}

/// The namespaces that are starting after a restore or a recovery. Unlike new ones, they have data and earlier epochs.
pub(in crate::admin) fn restarting_namespaces(cluster: &ClusterView) -> impl Iterator<Item = String> {
    let starting = cluster.namespaces.iter().filter(|namespace| namespace.state == NamespaceState::Creating);
    starting.filter(|namespace| namespace.epoch > 1).map(|namespace| namespace.name.clone())
}

/// The epoch of a node's copy of the directory, and the decisions that it has applied in it.
pub(in crate::admin) async fn directory_position(node: &Connector, session: &DirectorySession) -> Option<(u64, u64)> {
    let name = node.connect().await.ok()?.native_status().await.ok()?.name;
    let report = session.reports().await.ok()?.nodes.into_iter().find(|report| report.name == name)?;
    report.replicas.iter().find(|replica| replica.namespace == DIRECTORY_NAME).map(|replica| (replica.epoch, replica.applied))
}
