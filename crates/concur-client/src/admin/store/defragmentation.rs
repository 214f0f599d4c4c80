//! Returns the unused space of a node's state file to its file system.

use crate::admin::connection::connector::Purpose;
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::admin::health::status::{ClusterStatus, NodeStatus};
use crate::connection::scope::Scope;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::{DefragmentRequest, StatusRequest};
use std::time::Duration;

/// The sizes of a node's state file, which all its namespaces share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Defragmentation {
    /// The size before.
    pub previous_bytes: u64,
    /// The size afterwards.
    pub bytes: u64,
}

impl Admin {
    /// Defragments the named nodes, or else all, one at a time. That deletes no data, and needs no quorum. Returns each node's name and
    /// result, because a node that is down must not keep the others' disks full.
    ///
    /// # Errors
    ///
    /// Fails if no node responds, or a name is unknown. A node's own result fails if it takes longer than `wait_time`.
    pub async fn defragment(&self, names: &[String], wait_time: Duration) -> Result<Vec<(String, Result<Defragmentation>)>> {
        let status = self.status().await?;
        if let Some(unknown) = names.iter().find(|name| !status.nodes.iter().any(|node| node.name.eq_ignore_ascii_case(name))) {
            return Err(Error::invalid(format!("there is no node {unknown:?}; `concur status` lists the nodes")));
        }

        let mut results = Vec::new();
        for node in &status.nodes {
            if names.is_empty() || names.iter().any(|name| node.name.eq_ignore_ascii_case(name)) {
                self.connector.note(&format!("defragmenting {}", node.name));
                results.push((node.name.clone(), self.defragment_node(&status, node, wait_time).await));
            }
        }
        Ok(results)
    }

    async fn defragment_node(&self, status: &ClusterStatus, node: &NodeStatus, wait_time: Duration) -> Result<Defragmentation> {
        if let Err(failure) = &node.etcd_status {
            return Err(Error::unreachable(failure.clone()).with_context("unreachable"));
        }
        let scope = store_on(status, node).ok_or_else(|| Error::failed("it hosts no key-value namespace, which this call needs"))?;
        let address = self.connector.check.address_of(&node.name, &node.endpoint);
        let mut connection = self.connector.within(scope, Purpose::Root).connect_to(&address).await?;
        connection.timeout = wait_time;

        let mut maintenance = client!(MaintenanceClient, connection);
        let before = connection.call(RequestKind::Read, maintenance.status(StatusRequest {})).await?;
        connection.call(RequestKind::Read, maintenance.defragment(DefragmentRequest {})).await?;
        let after = connection.call(RequestKind::Read, maintenance.status(StatusRequest {})).await?;
        Ok(Defragmentation { previous_bytes: before.db_size.unsigned_abs(), bytes: after.db_size.unsigned_abs() })
    }
}

/// Any namespace through which a node serves etcd's API.
fn store_on(status: &ClusterStatus, node: &NodeStatus) -> Option<Scope> {
    if node.primary_status().is_some() {
        return Some(Scope::Primary);
    }
    let report = status.health.nodes.iter().find(|report| report.name == node.name)?;
    // Only a store reports whether it has users.
    report.replicas.iter().find(|replica| replica.auth_enabled.is_some()).map(|replica| Scope::of(&replica.namespace))
}
