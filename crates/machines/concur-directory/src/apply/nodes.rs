//! Compares a description's nodes with the cluster's. A node joins, moves and retires by its own start, so no step changes one.

use super::PlanError;
use super::spec::{ClusterSpec, is_live};
use crate::{ClusterView, NewNode, NodeState, NodeView};

/// A sentence with a remedy for each difference.
///
/// # Errors
///
/// Fails if the description seems to be another cluster's, or changes a node's region.
pub(super) fn compare_nodes(spec: &ClusterSpec, view: &ClusterView) -> Result<Vec<String>, PlanError> {
    let mut differences = copies_outside_rules(view);
    if spec.nodes.is_empty() {
        return Ok(differences);
    }
    check_same_cluster(&spec.nodes, view)?;

    for desired in &spec.nodes {
        let name = &desired.name;
        let Some(node) = view.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name)) else {
            let remedy = if view.is_node_list { "start it with this file" } else { "add it with `concur member add`" };
            differences.push(format!("{name} is in the file, but has not joined the cluster; {remedy}"));
            continue;
        };
        if !node.region.is_empty() && node.region != desired.region {
            let message = format!(
                "{name} is in the region {0}, and a node's region cannot change. Write `region = \"{0}\"`, or add a node under another name \
                 and retire this one",
                node.region
            );
            return Err(PlanError::Invalid { subject: None, key: Some("region"), message });
        }
        if node.region != desired.region {
            differences.push(format!("{name} has no region yet; restart it with this file"));
        }
        if !desired.peer.is_empty() && !has_address(node, desired) {
            differences.push(format!("{name} has the address {}, not {}; restart it there with this file", node.peer, desired.peer));
        }
        let are_clients_known = !node.client.is_empty() && !desired.client.is_empty() && !desired.client.ends_with(":0");
        if are_clients_known && host_port(&node.client) != host_port(&desired.client) {
            let remedy = "restart it with this file, and without --advertise-client-urls";
            differences.push(format!("{name} has the client address {}, not {}; {remedy}", node.client, desired.client));
        }
    }

    for node in view.nodes.iter().filter(|node| node.state != NodeState::Leaving) {
        if !spec.nodes.iter().any(|desired| desired.name.eq_ignore_ascii_case(&node.name)) {
            let name = &node.name;
            let remedy = match node.state {
                NodeState::Draining if view.is_node_list => "it is draining; if it has this file, stop it once its /readyz/node passes",
                NodeState::Draining => "it is draining, so stop it once `concur node list` shows no namespace that waits for it",
                _ if !node.is_reachable => "add it to the file or, if it is lost, run `concur recover`",
                _ if view.is_node_list => "add it to the file, or retire it: restart it with this file, before any other node",
                _ => "add it to the file, or remove it with `concur member remove`",
            };
            differences.push(format!("{name} is in the cluster, but not in the file; {remedy}"));
        }
    }
    Ok(differences)
}

/// Names such as `n1` occur in many clusters, so only an address shows that a file describes this one.
fn check_same_cluster(nodes: &[NewNode], view: &ClusterView) -> Result<(), PlanError> {
    let has_addresses = nodes.iter().any(|node| !node.peer.is_empty());
    let shares_address = nodes.iter().any(|desired| view.nodes.iter().any(|node| has_address(node, desired)));
    if !has_addresses || shares_address {
        return Ok(());
    }
    let example = view.nodes.first().map(|node| format!(" ({} is at {})", node.name, node.peer)).unwrap_or_default();
    let message = format!(
        "no member has the address of one of this cluster's nodes{example}, so the file may describe another cluster. Check --endpoints, \
         or take the members from `concur config export`"
    );
    Err(PlanError::Invalid { subject: None, key: Some("peer"), message })
}

fn has_address(node: &NodeView, desired: &NewNode) -> bool {
    host_port(&node.peer) == host_port(&desired.peer)
}

/// An address without its scheme, which may follow from a node's flags.
fn host_port(address: &str) -> String {
    address.rsplit("://").next().unwrap_or(address).to_ascii_lowercase()
}

/// The copies outside a residency rule that no wait would remove.
fn copies_outside_rules(view: &ClusterView) -> Vec<String> {
    let mut sentences = Vec::new();
    for namespace in view.namespaces.iter().filter(|namespace| is_live(namespace)) {
        let name = &namespace.name;
        let former_members = namespace.outside.iter().filter(|node| !namespace.voters.contains(node) && !namespace.learners.contains(node));
        for node in former_members {
            if namespace.former_holders.contains(node) {
                sentences.push(format!("{node} keeps a former copy of {name} outside its rule; run `concur namespace release {name}`"));
            } else if let Some(obstacle) = view.scrub_obstacle(node) {
                sentences.push(format!("{node} may still hold data of {name} outside its rule, because {obstacle}; repair or remove it"));
            }
        }
    }
    sentences
}
