//! The links between nodes that are down, as the nodes themselves report them. A node that answers one peer may be cut off from another.

use crate::DIRECTORY_NAME;
use concur_proto::concur::admin::v1::NodeStatus;
use std::collections::BTreeSet;

/// The pairs of nodes of which one does not hear the other.
pub(super) struct BrokenLinks<'a>(BTreeSet<(&'a str, &'a str)>);

impl<'a> BrokenLinks<'a> {
    /// Every node is a member of the directory's group, so its replica there reports all of its links.
    pub(super) fn of(reports: &'a [NodeStatus]) -> Self {
        let mut links = BTreeSet::new();
        for node in reports {
            let directory = node.replicas.iter().find(|replica| replica.namespace == DIRECTORY_NAME);
            for peer in directory.into_iter().flat_map(|replica| &replica.disconnected) {
                links.insert((node.name.as_str(), peer.as_str()));
            }
        }
        Self(links)
    }

    /// Whether the survivors include a majority of `voter_count` voters that all hear each other.
    pub(super) fn leave_majority(&self, survivors: &[&str], voter_count: usize) -> bool {
        self.has_connected_subset(survivors, voter_count / 2 + 1)
    }

    /// Two of these nodes whose link is down.
    pub(super) fn find_among<'n>(&self, nodes: &[&'n str]) -> Option<[&'n str; 2]> {
        nodes.iter().find_map(|&node| Some([node, *nodes.iter().find(|peer| self.is_broken(node, peer))?]))
    }

    pub(super) fn is_broken(&self, first: &str, second: &str) -> bool {
        self.0.contains(&(first, second)) || self.0.contains(&(second, first))
    }

    fn has_connected_subset(&self, nodes: &[&str], size: usize) -> bool {
        let Some((first, others)) = nodes.split_first().filter(|_| (1..=nodes.len()).contains(&size)) else { return size == 0 };
        let neighbours = Vec::from_iter(others.iter().copied().filter(|other| !self.is_broken(first, other)));
        self.has_connected_subset(&neighbours, size - 1) || self.has_connected_subset(others, size)
    }
}
