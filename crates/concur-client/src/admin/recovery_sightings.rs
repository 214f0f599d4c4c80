//! A `Sighting` is what a survey has found at the addresses of a node that has not reported.
//!
//! A node whose certificate has expired still serves its open connections, and may have a quorum. A recovery beside it would split the
//! cluster, so any certificate or TLS alert counts as a running node, unless the server has proved that it lacks that node's data.

use super::error::Error;
use concur_directory::NodeView;
use concur_directory::health::{Cause, ReportedFinding};
use concur_proto::concur::admin::v1::Finding;
use concur_tls::{ConnectCause, is_tls, speaks_tls};
use std::time::Duration;

pub(super) struct Sighting {
    pub(super) description: String,
    pub(super) is_running: bool,
}

impl Sighting {
    /// `client_error` is the failure at the node's client address, and `peer_finding` the reason that one of its peers has found.
    pub(super) async fn of(node: &NodeView, client_error: Option<&Error>, peer_finding: Option<&Finding>, time_max: Duration) -> Self {
        let mut observations = Vec::from_iter(client_error.map(|error| format!("{}: {error}", node.client)));
        observations.extend(peer_finding.map(|finding| format!("{}: {}", node.peer, finding.message)));

        let client_cause = client_error.and_then(Error::connect_cause);
        let peer_cause = peer_finding.and_then(ReportedFinding::known_cause);
        let lacks_data =
            matches!(client_cause, Some(ConnectCause::Starting | ConnectCause::OtherCluster)) || peer_cause == Some(Cause::NodeEmpty);
        let is_evident =
            client_cause.is_some_and(ConnectCause::is_tls) || matches!(peer_cause, Some(Cause::TlsFailed | Cause::NodeStarting));
        if lacks_data || is_evident {
            return Self { description: observations.join("; "), is_running: !lacks_data };
        }

        // Without an error, another node has responded at the client address, which is then a load balancer's.
        let at_client = async { client_error.is_some() && is_tls(&node.client) && speaks_tls(&node.client, time_max).await };
        let at_peer = async { is_tls(&node.peer) && speaks_tls(&node.peer, time_max).await };
        let running_address = match tokio::join!(at_client, at_peer) {
            (true, _) => Some(&node.client),
            (_, true) => Some(&node.peer),
            _ => None,
        };
        observations.extend(running_address.map(|address| format!("{address} presents a certificate")));
        Self { description: observations.join("; "), is_running: running_address.is_some() }
    }
}
