//! Asks every node which certificates it has loaded, and tests new connections to it.
//!
//! Open connections survive a wrong certificate, so they prove nothing. Each node is therefore asked over a new connection, and it opens a
//! new one to each of its peers for their reports.

use super::connection::client;
use super::connection::connector::Connector;
use super::error::Result;
use super::handle::Admin;
use crate::directory::NodeView;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{self as pb, LoadedCertificates, NodeHealth};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longer than a node waits for the report of a silent peer.
const STATUS_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// The certificates of one node, and the results of new connections to it and from it.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct NodeCertificates {
    /// The node's name.
    pub name: String,
    /// Whether it has reported, to this client or through a peer.
    pub has_reported: bool,
    /// The certificates of its listeners and its dialer. Empty if it has not reported, uses no TLS, or runs an earlier release.
    pub loaded: Vec<LoadedCertificates>,
    /// Why this client could not ask it over a new connection.
    pub connection_error: Option<String>,
    /// The peers to which it could not open a new connection.
    pub unreached_peers: Vec<String>,
}

impl Admin {
    /// Lists the certificates and the trusted CAs that each node has loaded, sorted by node. It needs no quorum, and a `viewer` may call it.
    ///
    /// # Errors
    ///
    /// Fails if no endpoint responds, or the cluster is protected and the user is not an operator. A silent node is part of the result.
    pub async fn certificates(&self) -> Result<Vec<NodeCertificates>> {
        let view = self.list_all_namespaces().await?;
        let mut connector = self.directory().await?.connector.with_own_connections();
        connector.options.timeout = connector.options.timeout.max(STATUS_TIMEOUT_MIN);
        let responses = join_all(view.nodes.iter().map(|node| fetch_reports(&connector, node))).await;

        let mut nodes = BTreeMap::new();
        for (node, response) in view.nodes.iter().zip(&responses) {
            let reports = response.as_deref().unwrap_or_default();
            let unreached_peers = reports.iter().filter(|report| !is_reported(report)).map(|report| report.name.clone()).collect();
            let connection_error = response.as_ref().err().cloned();
            nodes.insert(&node.name, NodeCertificates { name: node.name.clone(), connection_error, unreached_peers, ..Default::default() });
        }

        // A node may know of a newcomer that the listing lacks.
        for report in responses.iter().flatten().flatten() {
            let node = nodes.entry(&report.name).or_insert_with(|| NodeCertificates {
                name: report.name.clone(),
                connection_error: Some("the directory does not list it yet".into()),
                ..Default::default()
            });
            if is_reported(report) && node.loaded.is_empty() {
                node.has_reported = true;
                node.loaded = report.certificates.clone();
            }
        }
        Ok(nodes.into_values().collect())
    }
}

/// The reports that one node collects, with its own.
async fn fetch_reports(connector: &Connector, node: &NodeView) -> Result<Vec<pb::NodeStatus>, String> {
    if node.client.is_empty() {
        return Err("it has no client address".into());
    }

    let address = connector.check.address_of(&node.name, &node.client);
    let connection = connector.connect_to(&address).await.map_err(|error| error.to_string())?;
    let responder = connection.native_status().await.map_err(|status| status.message().to_owned())?.name;
    if responder != node.name {
        return Err(format!("{responder} responds at its address"));
    }

    let response = connection.attempt(client!(AdminClient, connection).status(pb::StatusRequest {})).await;
    Ok(response.map_err(|status| status.message().to_owned())?.into_inner().nodes)
}

fn is_reported(report: &pb::NodeStatus) -> bool {
    matches!(report.health(), NodeHealth::Healthy | NodeHealth::Degraded)
}
