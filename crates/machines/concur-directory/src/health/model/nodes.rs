//! The rules for nodes. They run after those for namespaces, which decide whether a node without a quorum is the exception.

use super::legacy::SCRUB_ERROR_PREFIX;
use super::reports::{ReportedFinding, has_cause};
use crate::health::finding::{Cause, Finding, Remedy};
use crate::{ClusterView, DIRECTORY_NAME, NodeState};
use concur_base::helpers::pluralise;
use concur_proto::concur::admin::v1::{self as pb, NamespaceStatus, NodeHealth, NodeStatus, StatusResponse};
use std::collections::{BTreeMap, BTreeSet};

/// The causes that explain why a node is cut off, and have a better remedy.
const EXCLUSIONS: [Cause; 6] =
    [Cause::DiskSlow, Cause::ThreadStalled, Cause::DiskRejected, Cause::DiskLost, Cause::NodeSuperseded, Cause::OtherHistory];

/// The names of namespaces in one sentence.
const NAMES_MAX: usize = 3;

/// Adds each node's findings, and sets its health. `cut_off_replicas` has the namespaces that serve without each node, and
/// `lost_regions` the regions without which namespaces continue by a tie-break.
pub(super) fn assess(
    status: &mut StatusResponse,
    cut_off_replicas: &BTreeMap<String, Vec<String>>,
    lost_regions: &BTreeSet<String>,
    directory: Option<&ClusterView>,
) {
    let members = member_names(status, directory);
    let returning_nodes = directory.map(|directory| returning_nodes(status, lost_regions, directory)).unwrap_or_default();
    let return_advice = if returning_nodes.is_empty() { String::new() } else { describe_return(status) };
    for node in &mut status.nodes {
        add_scrub_error(node, directory);
        let mut findings = node.findings.clone();
        if node.health() == NodeHealth::Unreachable {
            // The report of such a node has only the reason that its peer has found.
            let reason = findings.extract_if(.., |finding| finding.known_cause().is_some_and(Cause::is_absence)).last();
            let is_only_down = reason.as_ref().is_none_or(|reason| reason.known_cause() == Some(Cause::NodeUnreachable));
            if is_only_down && returning_nodes.contains(&node.name) {
                findings.push(survived_absence(reason).with_advice(&return_advice).into());
            } else if members.contains(&node.name) {
                findings.push(absence(&node.name, reason, directory));
            }
        }
        let is_explained = has_cause(&findings, Cause::ReportMissing) || has_cause(&findings, Cause::NodeCutOff);
        if node.health() == NodeHealth::Unknown && !is_explained {
            let finding = Finding::new(Cause::ReportMissing, "it is connected, but sends no report on a new connection");
            findings.push(
                finding.with_advice("check its release, its peer address and DNS record, and the expiry of the peer certificates").into(),
            );
        }
        if !EXCLUSIONS.iter().any(|&cause| has_cause(&findings, cause)) {
            findings.extend(cut_off_replicas.get(&node.name).map(|namespaces| cut_off(namespaces).into()));
        }

        if matches!(node.health(), NodeHealth::Healthy | NodeHealth::Degraded) {
            let is_degraded = findings.iter().any(ReportedFinding::is_error) || is_leaderless(node, &status.namespaces);
            node.set_health(if is_degraded { NodeHealth::Degraded } else { NodeHealth::Healthy });
        }
        status.findings.extend(findings.into_iter().map(|finding| pb::Finding { node: node.name.clone(), ..finding }));
    }
}

/// A configuration file may still name nodes that have left.
fn member_names(status: &StatusResponse, directory: Option<&ClusterView>) -> BTreeSet<String> {
    if let Some(directory) = directory {
        return directory.nodes.iter().map(|node| node.name.clone()).collect();
    }
    let voters = status.namespaces.iter().flat_map(|namespace| &namespace.voters);
    let learners = status.nodes.iter().flat_map(|node| &node.replicas).flat_map(|replica| &replica.learners);
    voters.chain(learners).cloned().collect()
}

/// The nodes of the lost regions, unless some namespace has stopped. A region with a node that is being removed will not just return.
fn returning_nodes<'a>(status: &StatusResponse, lost_regions: &BTreeSet<String>, directory: &'a ClusterView) -> BTreeSet<&'a String> {
    if lost_regions.is_empty() || status.findings.iter().any(|finding| finding.known_cause().is_some_and(Cause::is_outage)) {
        return BTreeSet::new();
    }
    let domains = directory.failure_domains();
    let leaving_nodes = directory.nodes.iter().filter(|node| node.state == NodeState::Leaving);
    let abandoned_regions = BTreeSet::from_iter(leaving_nodes.map(|node| domains.region_of(&node.region)));
    let will_return = |region: &str| lost_regions.contains(region) && !abandoned_regions.contains(region);
    let nodes = directory.nodes.iter().filter(|node| node.has_joined && will_return(domains.region_of(&node.region)));
    nodes.map(|node| &node.name).collect()
}

fn survived_absence(reason: Option<pb::Finding>) -> Finding {
    let message = reason.map_or_else(|| "unreachable".to_owned(), |reason| format!("unreachable ({})", reason.message));
    Finding::new(Cause::NodeUnreachable, message)
}

/// The advice for a lost region. It names the namespaces that have lost a voter with it, and have none left to spare.
fn describe_return(status: &StatusResponse) -> String {
    let unreachable = status.nodes.iter().filter(|node| node.health() == NodeHealth::Unreachable);
    let unreachable = BTreeSet::from_iter(unreachable.map(|node| &node.name));
    let is_at_risk = |namespace: &&NamespaceStatus| {
        let lost_count = namespace.voters.iter().filter(|voter| unreachable.contains(voter)).count();
        namespace.name != DIRECTORY_NAME && lost_count > 0 && 2 * (lost_count + 1) >= namespace.voters.len()
    };
    let names = Vec::from_iter(status.namespaces.iter().filter(is_at_risk).map(|namespace| namespace.name.as_str()));

    let step = "bring the region back, and it catches up by itself";
    let at_risk = match names.len() {
        0 => return step.into(),
        1..=NAMES_MAX => names.join(", "),
        count => format!("{} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    };
    format!("{step}. Until then, one more failure could stop {at_risk}")
}

fn add_scrub_error(node: &mut NodeStatus, directory: Option<&ClusterView>) {
    let error = directory.and_then(|directory| directory.node(&node.name)?.scrub_error.as_ref());
    if let Some(error) = error.filter(|_| !has_cause(&node.findings, Cause::ScrubFailed)) {
        let message = format!("{SCRUB_ERROR_PREFIX}{error}");
        node.findings.push(Finding::new(Cause::ScrubFailed, &message).with_advice("check its disk and its free space").into());
        node.errors.push(message);
    }
}

fn is_leaderless(node: &NodeStatus, namespaces: &[NamespaceStatus]) -> bool {
    let primary = namespaces.iter().find(|namespace| namespace.is_primary).map(|namespace| &namespace.name);
    let leaderless: Vec<_> = node.replicas.iter().filter(|replica| replica.leader.is_empty()).collect();
    leaderless.iter().any(|replica| Some(&replica.namespace) == primary || leaderless.len() == node.replicas.len())
}

fn absence(name: &str, reason: Option<pb::Finding>, directory: Option<&ClusterView>) -> pb::Finding {
    let Some(reason) = reason else { return unreachable(name, directory).into() };
    match reason.known_cause() {
        Some(Cause::NodeUnreachable) => {
            let finding = unreachable(name, directory);
            Finding { message: format!("{} ({})", finding.message, reason.message), ..finding }.into()
        }
        Some(Cause::NodeEmpty) => {
            let remedy = Remedy::destructive("it does not join, and its previous disk is permanently lost", &["recover"]);
            pb::Finding { remedy: Some(remedy.into()), ..reason }
        }
        _ => reason,
    }
}

fn unreachable(name: &str, directory: Option<&ClusterView>) -> Finding {
    if directory.and_then(|directory| directory.node(name)).is_some_and(|node| !node.has_joined) {
        return Finding::new(Cause::NodeUnreachable, "unreachable, and the cluster waits for it to join")
            .with_advice("start it, with an empty data directory if its disk was declared lost; if it will never run, remove it");
    }

    if directory.is_some_and(|directory| directory.has_handed_over(name)) {
        return Finding::new(Cause::NodeUnreachable, "unreachable, but it has handed over its votes and namespaces")
            .with_advice("a retired node leaves the cluster within about a minute; start or remove a drained one");
    }

    let remedy = Remedy::destructive(&format!("{name} is permanently lost"), &["recover"]);
    Finding::new(Cause::NodeUnreachable, "unreachable, so it may be stopped, destroyed or only cut off")
        .with_remedy(remedy.as_alternative_to("start it or repair the network"))
}

fn cut_off(namespaces: &[String]) -> Finding {
    let subject = match namespaces {
        [name] => format!("namespace {name}"),
        _ => pluralise(namespaces.len(), "namespace"),
    };
    Finding::new(Cause::NodeCutOff, format!("it is cut off from the other nodes, which have a quorum in {subject}"))
        .with_advice("no recovery is needed: check its network, its peer certificate and its log")
}
