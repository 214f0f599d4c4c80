//! The status of a cluster without a directory or a health report, by polling each member.
//!
//! etcd has neither. A cluster of Concur may also run without a directory, or hide both from the user.

use crate::admin::health::status::{ClusterStatus, NodeStatus, derive_etcd_status, fetch_etcd_status};
use crate::admin::{Connector, MEMBER_STATUS_TIMEOUT, Result};
use crate::connection::address::is_same_address;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::scope::Scope;
use crate::error::texts::Cause;
use concur_proto::concur::admin::v1::{NamespaceStatus, NodeHealth};
use concur_proto::concur::v1::MemberStatus;
use concur_proto::etcdserverpb as pb;
use std::collections::BTreeMap;
use tokio::task::JoinHandle;

/// The members of the primary namespace. If the server has no primary store, those of its own namespaces.
pub(crate) async fn list_members(connector: &Connector) -> Result<Vec<pb::Member>> {
    let connection = Connector { scope: Scope::Primary, ..connector.clone() }.connect().await?;
    let mut members = match connection.list_members().await {
        Ok(members) => members,
        Err(error) => {
            let native = connection.native_status().await.ok().filter(|native| !native.groups.is_empty()).ok_or(error)?;
            let members = native.groups.into_iter().flat_map(|group| group.members);
            let by_name: BTreeMap<_, _> = members.map(|member| (member.name.clone(), member)).collect();
            let convert = |MemberStatus { node, name, client, .. }| {
                let address = if name == native.name { connection.endpoint.clone() } else { client };
                pb::Member { id: node, name, client_ur_ls: Vec::from_iter((!address.is_empty()).then_some(address)), ..Default::default() }
            };
            by_name.into_values().map(convert).collect()
        }
    };
    fill_missing_addresses(connector, &mut members).await;
    Ok(members)
}

/// Asks all members for their status at once.
pub(crate) fn poll_members(connector: &Connector, members: Vec<pb::Member>) -> Vec<JoinHandle<NodeStatus>> {
    let member_ids: Vec<_> = members.iter().map(|member| member.id).collect();
    members.into_iter().map(|member| tokio::spawn(fetch_report(connector.clone(), member, member_ids.clone()))).collect()
}

impl ClusterStatus {
    /// Fills an empty health report from the nodes' own responses.
    pub(crate) fn derive_health_from_nodes(&mut self) {
        self.health.nodes = self.nodes.iter().map(NodeStatus::to_report).collect();
        let primary = self.nodes.iter().find_map(NodeStatus::primary_group).map(|group| group.namespace.clone());
        self.health.namespaces.extend(primary.map(|name| NamespaceStatus { name, is_primary: true, ..Default::default() }));
    }

    /// Adds the nodes that vote only in other namespaces. Without a directory, their client addresses are unknown.
    pub(crate) fn add_other_voters(&mut self) {
        let Some(primary) = self.primary().cloned() else { return };
        for node in &mut self.nodes {
            node.primary_namespace = node.native_status.as_ref().map(|_| primary.name.clone());
        }
        // A voter that was added by address has a row under another name.
        let has_primary_rows = self.nodes.iter().any(|node| node.primary_group().is_some());
        for report in &self.health.nodes {
            let has_row = self.nodes.iter().any(|node| node.member_name == report.name)
                || (has_primary_rows && primary.voters.contains(&report.name));
            if !has_row && self.health.namespaces.iter().any(|namespace| namespace.voters.contains(&report.name)) {
                let is_reachable = report.health() != NodeHealth::Unreachable;
                let etcd_status = if is_reachable { Ok(Default::default()) } else { Err("it does not respond to its peers".into()) };
                let mut node = NodeStatus::new(&report.name, String::new(), etcd_status, None, &[]);
                node.primary_namespace = Some(primary.name.clone());
                self.nodes.push(node);
            }
        }
    }
}

/// Fills in the client addresses of members that have not contacted the others, by probing `--endpoints`.
async fn fill_missing_addresses(connector: &Connector, members: &mut [pb::Member]) {
    let is_listed = |members: &[pb::Member], endpoint: &str| {
        members.iter().flat_map(|member| &member.client_ur_ls).any(|url| is_same_address(&concur_tls::address(url), endpoint))
    };
    for endpoint in connector.endpoints() {
        if members.iter().all(|member| !member.client_ur_ls.is_empty()) || is_listed(members, &endpoint) {
            continue;
        }
        let warning = format!("{endpoint} is not a member of the cluster that is shown; pass it alone in --endpoints to see its own");
        let Ok(channel) = connector.open_channel(&endpoint).await else {
            // A new check accepts any cluster.
            if ClusterCheck::new(&connector.options).connect(&endpoint, MEMBER_STATUS_TIMEOUT).await.is_ok() {
                connector.warn(&warning);
            }
            continue;
        };
        let Ok(connection) = connector.log_in_at(&endpoint, channel).await else { continue };
        let id = fetch_etcd_status(&connection).await.ok().and_then(|status| status.header).map(|header| header.member_id);
        if let Some(member) = members.iter_mut().find(|member| Some(member.id) == id) {
            member.client_ur_ls = vec![endpoint];
        } else if id.is_some() {
            connector.warn(&warning);
        }
    }
}

async fn fetch_report(connector: Connector, member: pb::Member, member_ids: Vec<u64>) -> NodeStatus {
    let connector = connector.with_status_timeout();
    let endpoint = member.client_ur_ls.first().map(|url| concur_tls::address(url)).unwrap_or_default();
    let (etcd_status, native) = match connector.connect_to(&endpoint).await {
        _ if endpoint.is_empty() => (Err("its client address is not known yet: pass it in --endpoints".into()), None),
        Ok(connection) => (fetch_etcd_status(&connection).await, connection.native_status().await.ok()),
        Err(error) => (Err(error.into_failure()), None),
    };
    // Several members may advertise one load balancer.
    let (etcd_status, native) = match native {
        Some(other) if other.node != member.id && member_ids.contains(&other.node) => {
            (Err(format!("{} responds at its address", other.name).into()), None)
        }
        _ => (etcd_status, native),
    };
    let is_store = !etcd_status.as_ref().is_err_and(|failure| failure.cause() == Cause::PrimaryNotHosted);
    let derived = native.as_ref().filter(|_| !is_store).and_then(|native| {
        Some(derive_etcd_status(native, native.groups.iter().find(|group| group.namespace == "default").or(native.groups.first())?))
    });
    let etcd_status = etcd_status.or_else(|failure| derived.ok_or(failure));
    let mut status = NodeStatus::new(&member.name, endpoint, etcd_status, native, &member_ids);
    status.id = member.id;
    status
}
