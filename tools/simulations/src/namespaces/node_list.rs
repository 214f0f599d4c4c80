//! Clusters that are started with a list of nodes: empty nodes announce themselves, and unlisted ones retire.

use crate::namespaces::host::RunningJob;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{World, directory_of};
use concur_directory::{Command, NodeState, Operation};
use concur_simulator::{Pending, node_name};
use easy_ext::ext;

#[ext(NodeListExt)]
pub(super) impl World<'_> {
    /// Decides on an announcement at a node that has just read the directory, if the newcomer is still empty.
    fn prepare_admission(&mut self, node: usize, newcomer: usize, job: &mut RunningJob) -> Option<()> {
        let (directory, replica) = (directory_of(&self.nodes[node])?, self.replica(node, self.run.hosts[node].directory_id())?);
        let host = Some(&self.run.hosts[newcomer]).filter(|host| host.hosting.is_none())?;
        let command =
            directory.prepare_admission(&host.identity, &replica.settings().configuration, &self.environment(node)).ok()?.command?;
        self.coverage.insert(if matches!(command, Command::AddNode(_)) { "new node announced" } else { "lost disk announced" });
        (job.duties, job.fingerprint) = ([[Operation::Execute(Box::new(command))].into()].into(), Some(directory.fingerprint()));
        Some(())
    }

    /// Restarts a random node without its own name in its list, or with it again.
    fn edit_node_list(&mut self) {
        let Some(node) = self.choose_node(|_, _| true) else { return };
        let was_unlisted = self.run.hosts[node].is_unlisted;
        self.run.hosts[node].is_unlisted = !was_unlisted;
        self.note(node, |_| format!("restarts {} its list", if was_unlisted { "in" } else { "outside" }));
        self.coverage
            .extend((was_unlisted && self.run.ledger.directory.is_retiring(&node_name(node))).then_some("retiring node listed again"));
        self.crash(node, 20, 500);
    }

    /// Switches off the nodes that have retired. A node that a later order needs is switched on again.
    fn switch_off_retired_nodes(&mut self) {
        for node in Vec::from_iter((0..self.nodes.len()).filter(|&node| self.run.hosts[node].is_unlisted)) {
            let ledger = &self.run.ledger;
            let Some(members) = ledger.groups[&ledger.directory_id()].latest() else { return };
            let is_leaving = self.is_leaving(&node_name(node));
            let is_needed =
                ledger.directory.namespaces_on(&node_name(node)).any(|namespace| namespace.configuration.directory_founders.is_empty());
            let has_retired = ledger.directory.retirement_obstacle(&node_name(node), members).is_none();
            let is_off = has_retired || (self.nodes[node].is_damaged && is_leaving && !is_needed);
            if self.run.hosts[node].hosting.is_some() && std::mem::replace(&mut self.nodes[node].is_damaged, is_off) != is_off {
                self.note(node, |_| if is_off { "has retired" } else { "is needed again" }.into());
                self.crash(node, 20, 500);
            }
        }
    }

    /// Checks that every active node holds the primary namespace, and that no listed node retires.
    fn check_node_list(&self) -> Result<(), Pending> {
        let directory = &self.run.ledger.directory;
        let (_, primary) = directory.primary_namespace().filter(|(id, _)| directory.is_on_every_node(*id)).ok_or("no node is listed")?;
        for host in &self.run.hosts {
            let name = &host.identity.name;
            match directory.nodes.get(name).map(|listed| listed.state) {
                Some(NodeState::Draining) if !host.is_unlisted && directory.is_retiring(name) => {
                    return Err(format!("{name} retires, although it is in its list"));
                }
                Some(NodeState::Active) if !host.is_unlisted && primary.configuration.member_by_name(name).is_none() => {
                    return Err(format!("{name} does not hold the primary namespace"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
