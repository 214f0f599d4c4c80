//! A [`Survey`] is all that a rollout knows: what each machine's bundle would change, and the state of the cluster.

use crate::certificates::NodeIdentity;
use crate::{Error, InstallReport};
use concur::apply::Plan;
use concur_directory::ClusterView;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
pub(super) struct Survey {
    /// The members of the file, in its order.
    pub(super) members: Vec<Machine>,
    /// The nodes that are in the cluster, but not in the file.
    pub(super) departed: Vec<DepartedMachine>,
    /// The cluster, or why it cannot be compared with the file now. It was observed before the machines were asked.
    pub(super) cluster: Result<ClusterState, Error>,
}

#[derive(Debug, Clone)]
pub(super) struct Machine {
    pub(super) node: NodeIdentity,
    /// The dry run of its installation.
    pub(super) report: InstallReport,
}

/// The machine of a node that has left the file. It may be dead.
#[derive(Debug, Clone)]
pub(super) struct DepartedMachine {
    pub(super) node: NodeIdentity,
    /// The dry run of the bundle with which it retires.
    pub(super) report: Result<InstallReport, Error>,
}

/// A cluster whose directory has a quorum.
#[derive(Debug, Clone)]
pub(super) struct ClusterState {
    pub(super) view: ClusterView,
    /// The size of each namespace, by name.
    pub(super) used_bytes: BTreeMap<String, u64>,
    /// What `concur apply` would do.
    pub(super) apply: Plan,
}

impl Survey {
    /// The present or former member of this name, and its machine's report, if that has answered.
    pub(super) fn find(&self, name: &str) -> Option<(&NodeIdentity, Option<&InstallReport>)> {
        let members = self.members.iter().map(|machine| (&machine.node, Some(&machine.report)));
        let departed = self.departed.iter().map(|machine| (&machine.node, machine.report.as_ref().ok()));
        members.chain(departed).find(|(node, _)| node.name == name)
    }
}

/// The host at which ssh reaches a node, which is that of its peer address.
pub(super) fn ssh_host(node: &NodeIdentity) -> &str {
    node.hosts.first().map_or("", String::as_str)
}
