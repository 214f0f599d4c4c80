//! Finds out why a peer sends no report. A failed call does not prove that it is gone.

use super::Surveyor;
use crate::queries::enrolment::query_presence;
use concur_directory::Presence;
use concur_directory::finding::{Cause, Finding};
use concur_tls::ConnectCause;
use std::time::Duration;
use tokio::time::timeout;

const PRESENCE_TIMEOUT: Duration = Duration::from_secs(1);
const TLS_ADVICE: &str = "replace the expired or wrong certificates or CA files, which needs no restart";

impl Surveyor {
    /// Why a peer that has no link to this node has failed a query.
    pub(super) async fn explain_absence(&self, name: &str, address: &str) -> Finding {
        let node = &self.directory.0.node;
        let is_own_history = |cluster| cluster == node.local_identity.link_cluster_id && !node.lineage.is_refused(address);
        match timeout(PRESENCE_TIMEOUT, query_presence(&node.config.dialer, address)).await {
            Ok(Ok(presence)) if !presence.has_name(name) => Finding::new(Cause::NodeUnreachable, "another node has the address"),
            Ok(Ok(Presence::Empty(_) | Presence::Member { is_blank: true, .. })) => {
                Finding::new(Cause::NodeEmpty, "running with an empty data directory, and waiting to join")
            }
            Ok(Ok(Presence::Member { cluster, .. })) if is_own_history(cluster) => {
                Finding::new(Cause::NodeStarting, "running, but not serving yet").with_advice("wait, or read the log")
            }
            Ok(Ok(Presence::Member { .. })) => Finding::new(Cause::NodeUnreachable, "a node of another cluster has the address"),
            Ok(Err(_)) => self.explain_connect_failure(address).await,
            Err(_) => explain_silence(address),
        }
    }

    /// Why a peer that has a link to this node accepts no new connection, if the cause is known.
    pub(super) async fn explain_reconnect_failure(&self, id: u64, address: &str) -> Option<Finding> {
        let failure = concur_tls::diagnose(&self.directory.0.node.config.dialer, address).await?;
        let advice = match failure.cause {
            ConnectCause::Dns => "repair DNS",
            cause if cause.is_tls() => TLS_ADVICE,
            _ => return self.explain_one_way_link(id).await,
        };
        let message = format!("{} is connected to it, but could not reconnect: {failure}", self.directory.node_name());
        Some(Finding::new(Cause::ReportMissing, message).with_advice(advice))
    }

    /// The warning for a peer that cannot be dialled, if its pulses show that it runs. It may be behind a firewall.
    pub(super) async fn explain_one_way_link(&self, id: u64) -> Option<Finding> {
        let snapshot = self.directory.0.control.snapshot().await.ok()?;
        if !snapshot.responsive_nodes.contains(&id) {
            return None;
        }
        let message = format!("it is running and connected, but {} cannot dial it", self.directory.node_name());
        Some(
            Finding::new(Cause::ReportMissing, message)
                .with_advice("unless it is meant only to dial out, check its peer address and its firewall"),
        )
    }

    /// The warning for a peer that this node reaches only at a remembered address.
    pub(super) fn check_name(&self, address: &str) -> Option<Finding> {
        let failure = concur_tls::lookup_failure(address)?;
        let message = format!("{} could not reach it after a restart: {failure}", self.directory.node_name());
        Some(Finding::new(Cause::RestartAtRisk, message).with_advice("repair DNS"))
    }

    async fn explain_connect_failure(&self, address: &str) -> Finding {
        let Some(failure) = concur_tls::diagnose(&self.directory.0.node.config.dialer, address).await else {
            return Finding::new(Cause::NodeUnreachable, "the address accepts connections, but gives no report");
        };
        match failure.cause {
            ConnectCause::Refused => Finding::new(Cause::NodeUnreachable, "connection refused"),
            ConnectCause::Dns | ConnectCause::Timeout => explain_silence(address),
            cause if cause.is_from_tls_server() => {
                let message = format!("running, but {} cannot connect: {failure}", self.directory.node_name());
                Finding::new(Cause::TlsFailed, message).with_advice(TLS_ADVICE)
            }
            _ => Finding::new(Cause::NodeUnreachable, failure.to_string()).with_advice("repair the network"),
        }
    }
}

pub(super) fn explain_silence(address: &str) -> Finding {
    match concur_tls::lookup_failure(address) {
        Some(failure) => Finding::new(Cause::NodeUnreachable, failure.to_string()).with_advice("repair DNS"),
        None => Finding::new(Cause::NodeUnreachable, "no response").with_advice("repair the network"),
    }
}
