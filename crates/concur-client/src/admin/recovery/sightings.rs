//! A `Sighting` is what a survey has found at the addresses of a node that has not reported.
//!
//! A node whose certificate has expired still serves its open connections, and may have a quorum. A recovery beside it would split the
//! cluster, so any certificate or TLS alert counts as a running node, unless the server has proved that it lacks that node's data.

use crate::admin::error::Error;
use concur_directory::NodeView;
use concur_directory::health::{Cause, ReportedFinding};
use concur_proto::concur::admin::v1::Finding;
use concur_tls::{ConnectCause, is_tls, speaks_tls};
use std::time::Duration;

pub(in crate::admin) struct Sighting {
    pub(in crate::admin) description: String,
    pub(in crate::admin) is_running: bool,
}

/// What a survey knows of a node that has not reported.
pub(in crate::admin) struct Evidence<'a> {
    pub(in crate::admin) node: &'a NodeView,
    /// The failure at its client address.
    pub(in crate::admin) client_error: Option<&'a Error>,
    /// Whether another node advertises that address too.
    pub(in crate::admin) shares_address: bool,
    /// The reason that one of its peers has found.
    pub(in crate::admin) peer_finding: Option<&'a Finding>,
}

impl Sighting {
    /// Judges the evidence, and probes the node's addresses if that does not decide.
    pub(in crate::admin) async fn of(evidence: Evidence<'_>, time_max: Duration) -> Self {
        let Evidence { node, client_error, shares_address, peer_finding } = evidence;
        let mut observations = Vec::from_iter(client_error.map(|error| format!("{}: {error}", node.client)));
        observations.extend(peer_finding.map(|finding| format!("{}: {}", node.peer, finding.message)));

        let client_cause = client_error.and_then(Error::connect_cause);
        if let Some(is_running) = judge(peer_finding.and_then(ReportedFinding::known_cause), client_cause, shares_address) {
            return Self { description: observations.join("; "), is_running };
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

/// Whether a node is running with its data, if the failures show that. Only its peers know which node has responded.
fn judge(peer_cause: Option<Cause>, client_cause: Option<ConnectCause>, shares_address: bool) -> Option<bool> {
    match (peer_cause, client_cause) {
        (Some(Cause::TlsFailed | Cause::NodeStarting), _) => Some(true),
        (Some(Cause::NodeEmpty), _) => Some(false),
        (_, Some(cause)) if cause.is_from_tls_server() => Some(true),
        // The survey counts a starting node that may have data as responding, so this one is empty.
        (_, Some(ConnectCause::Starting)) if !shares_address => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConnectCause::{Alert, Dns, InvalidCertificate, LacksTls, OtherCluster, Refused, Starting, Timeout};

    #[test]
    fn server_at_the_client_address_never_outweighs_a_certificate_at_the_peer_address() {
        for cause in [Starting, OtherCluster, Refused] {
            assert_eq!(judge(Some(Cause::TlsFailed), Some(cause), false), Some(true), "{cause:?}");
        }
    }

    #[test]
    fn client_address_decides_only_by_tls_or_by_an_empty_node_of_its_own() {
        assert_eq!(judge(None, Some(Alert), false), Some(true));
        assert_eq!(judge(None, Some(InvalidCertificate), true), Some(true));
        assert_eq!(judge(None, Some(Starting), false), Some(false));
        for cause in [Starting, OtherCluster, LacksTls, Refused, Timeout, Dns] {
            assert_eq!(judge(None, Some(cause), true), None, "{cause:?}");
        }
    }
}
