//! [`ClusterMeasurements`] joins a survey with the rules that the directory has for each namespace.

use crate::survey::{NamespaceMeasurements, NodeMeasurements, UnreachableNode};
use concur_base::MemberState;
use serde::Serialize;
use std::collections::BTreeMap;

/// The measurements of all reachable nodes, and the rules of the namespaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClusterMeasurements {
    /// The nodes that responded, sorted by name.
    pub nodes: Vec<NodeMeasurements>,
    /// The other nodes, sorted by name.
    pub unreachable: Vec<UnreachableNode>,
    /// Whether the cluster has a directory.
    pub has_directory: bool,
    /// Whether an upgrade is unfinished, so that a switch to direct votes may be refused.
    #[serde(skip)]
    pub lacks_direct_votes: bool,
    /// The nodes that may take further namespaces.
    pub active_nodes: Vec<String>,
    /// The nodes that are being drained or removed.
    pub draining_nodes: Vec<String>,
    /// The rules of each namespace. A namespace has none if the directory could not be listed.
    pub rules: BTreeMap<String, NamespaceRules>,
}

/// What an operator has specified about a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NamespaceRules {
    /// Whether the planner chooses its members.
    pub is_planned: bool,
    /// Whether it must survive the loss of any region.
    pub survives_region: bool,
    /// The regions in which its members may be; `None` allows any.
    pub allowed_regions: Option<Vec<String>>,
    /// Its own preferred leaders, as regions or nodes.
    pub lead: Vec<String>,
    /// Whether its members are changing.
    pub is_moving: bool,
    /// Whether every node holds it, and an operator may name its preferred voters.
    pub is_on_every_node: bool,
    /// Whether it has local reads, so that its latencies follow from its lease rather than from its setup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_local_reads: bool,
}

impl ClusterMeasurements {
    /// The views of each namespace's reachable members, each with its node.
    pub fn namespaces(&self) -> BTreeMap<&str, Vec<(&NodeMeasurements, &NamespaceMeasurements)>> {
        let mut namespaces = BTreeMap::<&str, Vec<_>>::new();
        for node in &self.nodes {
            for namespace in node.namespaces.iter().filter(|namespace| namespace.role != MemberState::Removed) {
                namespaces.entry(&namespace.name).or_default().push((node, namespace));
            }
        }
        namespaces
    }
}

/// What the first alarm among a namespace's members means, and the command that ends it.
pub fn describe_alarm(views: &[(&NodeMeasurements, &NamespaceMeasurements)]) -> Option<(String, &'static str)> {
    Some(match views.iter().find_map(|(_, view)| view.alarms.first())?.as_str() {
        "NOSPACE" => {
            ("has exceeded its quota and rejects writes; free space or raise the quota, and disarm NOSPACE".into(), "alarm disarm")
        }
        "DIVERGED" | "INCONSISTENT" => ("has members whose states differ".into(), "status"),
        alarm => (format!("has the alarm {alarm}"), "alarm list"),
    })
}
