//! What the reports prove about a node that has sent none. That one node cannot reach it does not show that it is down.

use super::reports::ReportedFinding;
use crate::health::finding::{Cause, Finding};
use concur_proto::concur::admin::v1::{NodeHealth, NodeStatus};

/// Whether a peer has reached a node's host, and has found that the node does not run there. Silence proves nothing.
pub fn is_stopped(report: &NodeStatus) -> bool {
    // A peer that suspects the network or DNS says how to repair it.
    report.findings.iter().any(|reason| reason.known_cause() == Some(Cause::NodeUnreachable) && reason.remedy.is_none())
}

/// The reports of the nodes that may get a report from this one, although the assessing node did not.
pub fn witnesses_of<'a>(report: &NodeStatus, reports: &'a [NodeStatus]) -> Vec<&'a NodeStatus> {
    let is_beyond_reach = match report.health() {
        NodeHealth::Unreachable => is_only_unreachable(report) && !is_stopped(report),
        NodeHealth::Unknown => reports.iter().any(|other| has_lost(other, &report.name)),
        NodeHealth::Healthy | NodeHealth::Degraded => false,
    };
    reports.iter().filter(|other| is_beyond_reach && is_connected(other, &report.name)).collect()
}

/// Takes an unreachable node for running if some nodes have lost it, and others have not.
///
/// Connections to a frozen node stay open for some seconds, so it proves nothing that all nodes still have theirs.
pub(super) fn recognise_partitions(reports: &mut [NodeStatus]) {
    for index in 0..reports.len() {
        let report = &reports[index];
        if report.health() != NodeHealth::Unreachable {
            continue;
        }
        let witnesses = Vec::from_iter(witnesses_of(report, reports).into_iter().map(|witness| witness.name.as_str()));
        let separated = Vec::from_iter(reports.iter().filter(|other| has_lost(other, &report.name)).map(|other| other.name.as_str()));
        if witnesses.is_empty() || separated.is_empty() {
            continue;
        }

        let message = format!("it is connected to {}, but cut off from {}", witnesses.join(", "), separated.join(", "));
        let advice = format!("no recovery is needed: repair the network. To see the other side, ask {}", witnesses[0]);
        let finding = Finding::new(Cause::NodeCutOff, message).with_advice(advice);

        reports[index].set_health(NodeHealth::Unknown);
        reports[index].findings = vec![finding.into()];
    }
}

/// `down` if all these nodes are known to have stopped, and otherwise `unreachable`.
pub(super) fn describe_absence<'a>(names: impl IntoIterator<Item = &'a str>, reports: &[NodeStatus]) -> &'static str {
    let has_stopped = |name: &str| reports.iter().any(|report| report.name == name && is_stopped(report));
    if names.into_iter().all(has_stopped) { "down" } else { "unreachable" }
}

/// Whether no peer has found a better reason for a node's absence, such as an expired certificate.
fn is_only_unreachable(report: &NodeStatus) -> bool {
    report.findings.iter().all(|reason| reason.known_cause() == Some(Cause::NodeUnreachable))
}

fn is_connected(report: &NodeStatus, peer: &String) -> bool {
    let shares_group = report.replicas.iter().any(|replica| replica.voters.contains(peer) || replica.learners.contains(peer));
    shares_group && !has_lost(report, peer)
}

fn has_lost(report: &NodeStatus, peer: &String) -> bool {
    report.replicas.iter().any(|replica| replica.disconnected.contains(peer))
}
