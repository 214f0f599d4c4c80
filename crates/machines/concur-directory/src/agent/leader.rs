//! The duties of a group's leader, or acting leader: it reports its configuration to the directory, and proposes the next change. The
//! directory's own leader also runs the planner.
//!
//! The local copy of the directory only shows whether there is work. Each duty is decided on a linearizable read that follows the epoch for
//! which it is computed, and its change fails in any other epoch.

use crate::agent::operation::{Operation, RunningGroup};
use crate::placement::voter_step::Transition;
use crate::placement::votes::wanted_voters;
use crate::{Availability, Command, Directory, Lifecycle, Namespace, NodeState, next_change, next_directory_change, plan_step};
use bytes::Bytes;
use concur_base::GroupId;
use concur_peers::Change;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A group that a node leads.
#[derive(Debug, Clone)]
pub struct LeaderView {
    pub(crate) id: GroupId,
    pub(crate) is_directory: bool,
    pub(crate) group: RunningGroup,
    pub(crate) availability: Arc<Availability>,
    /// The nodes to which the leader is connected, and itself.
    pub(crate) reachable: Arc<BTreeSet<String>>,
    /// The time since the voters changed, if they have while the leader ran the group.
    pub(crate) voters_age: Option<Duration>,
    /// Whether the node has known an order of quorums for this epoch for too long.
    pub(crate) is_order_overdue: bool,
    /// The growths whose parents the node would remove, by the id of the children's route.
    pub(crate) overdue_growths: Arc<BTreeSet<u32>>,
}

impl LeaderView {
    /// The leader's next duties, which are independent of each other. The operations of one duty run in order, until one fails.
    pub fn duties(&self, directory: &Directory) -> Vec<Vec<Operation>> {
        if self.is_directory {
            return self.directory_duties(directory).map(|operation| vec![operation]).collect();
        }
        let namespace = directory.namespaces.get(&self.id).filter(|namespace| namespace.is_live());
        let ordered_change = directory.ordered_change(self.id, self.group.configuration.epoch, self.is_order_overdue);
        let mut duties = Vec::from_iter(ordered_change.map(|change| vec![self.propose(change)]));
        duties.extend(namespace.and_then(|namespace| self.namespace_duty(directory, namespace)));
        duties
    }

    fn directory_duties(&self, directory: &Directory) -> impl Iterator<Item = Operation> {
        let configuration = &self.group.configuration;
        let has_left = |name: &&String| configuration.member_by_name(name).is_none() && directory.namespaces_naming(name).next().is_none();
        let leaving_nodes = directory.nodes.iter().filter(|(_, node)| node.state == NodeState::Leaving).map(|(name, _)| name);
        let forgetting = leaving_nodes.filter(has_left).map(|name| Command::ForgetNode { name: name.clone() });
        let placing = plan_step(directory, &self.availability).map(|planned_move| Command::Place {
            id: planned_move.id,
            generation: directory.namespaces[&planned_move.id].generation,
            target: planned_move.target,
        });
        let change = next_directory_change(directory, configuration, &self.reachable, &self.availability.absent);
        let change = change.filter(|change| !self.awaits_restart(directory, change));
        let listing = if directory.is_paused() { Vec::new() } else { directory.node_list_commands(configuration, &self.availability) };
        forgetting
            .chain(placing)
            .chain(listing)
            .chain(directory.seed_orders())
            .chain(directory.route_removals())
            .chain(directory.growth_commands(&self.overdue_growths, &self.availability))
            .map(Operation::execute)
            .chain(change.map(|change| self.propose(change)))
    }

    fn namespace_duty(&self, directory: &Directory, namespace: &Namespace) -> Option<Vec<Operation>> {
        let (epoch, reported_epoch) = (self.group.configuration.epoch, namespace.configuration.epoch);
        let is_pausing = self.voters_age.is_some_and(|age| age < namespace.spec.settings.move_interval());
        match &namespace.lifecycle {
            Lifecycle::Creating(commands) => Some(self.report(commands)),
            _ if epoch > reported_epoch => Some(self.report(&[])),
            _ if epoch < reported_epoch || directory.is_paused() => None,
            _ => next_change(directory, namespace, &self.reachable)
                .or_else(|| self.primary_change(directory))
                .filter(|change| !self.awaits_restart(directory, change))
                .filter(|change| {
                    !is_pausing
                        || !matches!(change, Change::Replace { .. } | Change::Remove { .. } | Change::Swap { keeps_leaver: false, .. })
                })
                .map(|change| vec![self.propose(change)]),
        }
    }

    fn primary_change(&self, directory: &Directory) -> Option<Change> {
        let change = || directory.next_primary_change(&self.group.configuration, &self.reachable, &self.availability.absent);
        directory.is_on_every_node(self.id).then(change).flatten()
    }

    /// Whether a change must wait for a voter that may only be restarting. An unreachable voter leaves first, even if the others then
    /// crowd one region. That is right for a node that stays down, but a restart must not cost the tolerance that a plan has promised.
    fn awaits_restart(&self, directory: &Directory, change: &Change) -> bool {
        let (Change::Remove { id } | Change::Demote { id } | Change::Replace { id, .. } | Change::Swap { leaver: id, .. }) = change else {
            return false;
        };
        let Availability { unreachable, down, absent, .. } = &*self.availability;
        let is_restarting = |name: &str| unreachable.contains(name) && !down.contains(name);
        let configuration = &self.group.configuration;
        if !configuration.member(*id).is_some_and(|leaver| leaver.role.votes() && is_restarting(&leaver.name)) {
            return false;
        }

        let goal = match directory.namespaces.get(&self.id).and_then(|namespace| namespace.target.as_ref()) {
            Some(target) => target.iter().map(String::as_str).collect(),
            None if self.is_directory => wanted_voters(directory, configuration, &[], &self.reachable, absent),
            None => wanted_voters(directory, configuration, &directory.preferred_voters, &self.reachable, absent),
        };
        Transition::new(directory, configuration, &goal, &self.reachable).gains_by_return(is_restarting)
    }

    /// Executes these commands in the group, and reports its configuration.
    fn report(&self, commands: &[Bytes]) -> Vec<Operation> {
        let mut operations: Vec<Operation> = commands.iter().map(|body| Operation::Write(self.id, body.clone())).collect();
        // The report makes the leavers erase their votes. This read proves that a quorum has started the epoch, and no longer needs them.
        operations.push(Operation::ProbeQuorum(self.id));
        operations.push(Operation::execute(Command::Report(self.group.report(self.id))));
        operations
    }

    fn propose(&self, change: Change) -> Operation {
        Operation::Change(self.id, self.group.configuration.epoch, change)
    }
}
