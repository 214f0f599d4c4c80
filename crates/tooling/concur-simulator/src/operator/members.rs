//! An operator's maintenance of its group: it starts added machines, retires removed ones, and rebuilds members whose disks were lost.

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::LocalGroup;
use crate::fault::Fault;
use crate::world::World;
use crate::world::events::Event;
use crate::world::group::Group;
use crate::world::membership_history::change_coverage_names;
use concur_base::{Health, ReplicaId};
use concur_peers::{Change, Configuration, Member, Role};
use std::sync::Arc;
use std::time::Duration;

/// The most new epochs after all faults are healed, when only pending changes may still complete.
const EPOCHS_AFTER_HEAL_MAX: u64 = 40;

impl World<'_> {
    /// Repairs the members whose disks were lost.
    pub(crate) fn maintain_members(&mut self, group: usize) -> Result<(), Violation> {
        let latest = self.run.groups[group].membership.latest().clone();
        if self.is_healed {
            let epoch_at_heal = *self.run.groups[group].operator.epoch_at_heal.get_or_insert(latest.epoch);
            if latest.epoch.0 > epoch_at_heal.0 + EPOCHS_AFTER_HEAL_MAX {
                return Err(Violation::new("convergence", format!("new epochs keep starting after healing; the latest is {latest:?}")));
            }
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].groups[group].is_rebuilding |= self.votes_with_old_incarnation(group, node, &latest);
            if self.nodes[node].groups[group].is_rebuilding {
                self.repair_member(group, node, &latest);
            }
        }
        self.schedule_after(self.schedule.tuning.election / 2, Event::Maintenance { group });
        Ok(())
    }

    /// Whether a healthy node is a voter under the incarnation of a lost disk. This happens if its promotion was in progress during the
    /// loss.
    fn votes_with_old_incarnation(&self, group: usize, node: usize, latest: &Configuration) -> bool {
        let node = &self.nodes[node];
        let has_other_incarnation =
            |member: &Member| member.role == Role::Voter && ![0, node.disk_boot.incarnation].contains(&member.incarnation);
        !node.has_lost_state_in(group) && node.groups[group].id.and_then(|id| latest.member(id)).is_some_and(has_other_incarnation)
    }

    fn repair_member(&mut self, group: usize, node: usize, latest: &Configuration) {
        let member = self.nodes[node].groups[group].id.and_then(|id| latest.member(id));
        let (Some(member), disk_boot) = (member, self.nodes[node].disk_boot) else {
            self.nodes[node].groups[group].is_rebuilding = false;
            return;
        };
        match member.role {
            // Until all members know the new incarnation, an observer may still be promoted with the old one.
            Role::Observer if !self.is_incarnation_known(group, node, member.id) => {}
            Role::Promised { .. } => {}
            Role::Voter if member.incarnation != disk_boot.incarnation => {
                let task = self.run.groups[group].spec.wishes.len() + node;
                let change = Change::Rebuild { id: member.id };
                let others: Vec<ReplicaId> = latest.replica_ids().without(member.id).iter().collect();
                if self.run.groups[group].operator.tasks[task].is_awaiting_reply
                    || others.is_empty()
                    || !self.is_change_safe(group, &change)
                {
                    return;
                }
                let recipient = others[self.rng.below(others.len() as u64) as usize];
                let recipient = self.run.groups[group].membership.machine_of(recipient).unwrap_or(node);
                self.request_change(group, task, recipient, change);
            }
            role => {
                self.coverage.insert(if role == Role::Voter { "rebuilt member is a voter" } else { "rebuilt member is an observer" });
                self.nodes[node].groups[group].is_rebuilding = false;
            }
        }
    }

    /// Whether all running members know the incarnation of a node's disk.
    fn is_incarnation_known(&self, group: usize, node: usize, id: ReplicaId) -> bool {
        let incarnation = self.nodes[node].disk_boot.incarnation;
        let mut peer_drivers = self.nodes.iter().enumerate().filter(|&(other, _)| other != node).filter_map(|(_, node)| node.driver(group));
        peer_drivers
            .all(|driver| driver.replica.status().peers.iter().all(|(peer, status)| *peer != id || status.incarnation >= incarnation))
    }

    /// Handles a configuration that a node has reached.
    pub(crate) fn handle_configuration(&mut self, group: usize, index: usize, configuration: &Arc<Configuration>) -> Result<(), Violation> {
        let Group { membership, ledger, .. } = &mut self.run.groups[group];
        let Some(previous) = membership.record_configuration(ledger, configuration)? else { return Ok(()) };
        self.run.groups[group].operator.changed_at = self.now;
        for coverage_name in change_coverage_names(&previous, configuration) {
            self.coverage.insert(coverage_name);
            let fault = match coverage_name {
                "strategy switched" => Fault::Switch,
                "observer added" => Fault::Observer,
                _ => Fault::Change,
            };
            self.coverage.insert(fault.name());
        }
        self.coverage.extend((configuration.local_reads_ms != previous.local_reads_ms).then_some("lease of local reads changed"));
        if configuration.strategy == self.run.groups[group].spec.strategy.traits.name && previous.strategy != configuration.strategy {
            self.coverage.insert("strategy switched back");
        }
        self.trace_note(index, || format!("is the first to reach {}", describe_configuration(configuration)));
        for member in configuration.members.iter().filter(|member| previous.member(member.id).is_none()) {
            self.handle_added_member(group, member.id, configuration)?;
        }
        for member in previous.members.iter().filter(|member| configuration.member(member.id).is_none()) {
            let Some(node) = self.run.groups[group].membership.machine_of(member.id) else { continue };
            let election_ns = self.schedule.tuning.election.as_nanos() as u64;
            let delay = Duration::from_nanos(self.rng.between(election_ns / 2, 6 * election_ns));
            self.schedule_after(delay, Event::Retire { group, node, id: member.id });
        }
        Ok(())
    }

    fn handle_added_member(&mut self, group: usize, id: ReplicaId, configuration: &Arc<Configuration>) -> Result<(), Violation> {
        let node = self.run.groups[group]
            .membership
            .machine_of(id)
            .filter(|&node| node < self.nodes.len() && self.nodes[node].groups[group].id.is_none());
        let Some(node) = node else {
            return Err(Violation::new("configuration", format!("{id} was added although no operator requested it: {configuration:?}")));
        };
        (self.nodes[node].groups[group].id, self.nodes[node].groups[group].initial_config) = (Some(id), configuration.clone());
        let election_ns = self.schedule.tuning.election.as_nanos() as u64;
        let delay_max_ns = if self.rng.chance(200_000) { 6 * election_ns } else { election_ns };
        let delay = Duration::from_nanos(self.rng.below(delay_max_ns));
        self.schedule_after(delay, Event::StartMember { group, node, id });
        Ok(())
    }

    /// Starts a machine that was added to a group.
    pub(crate) fn start_added_member(&mut self, group: usize, node: usize, id: ReplicaId) -> Result<(), Violation> {
        if self.nodes[node].groups[group].id != Some(id) || self.nodes[node].groups[group].may_start {
            return Ok(());
        }
        if self.nodes[node].may_start() {
            return self.start_in_additional_group(group, node, id);
        }
        (self.nodes[node].groups[group].may_start, self.nodes[node].down_until) = (true, self.now);
        self.start_process(node)?;
        self.notify_peers(node, Health::Up, 900_000);
        Ok(())
    }

    /// Starts this group's replica on a machine that already serves other groups: immediately if it is running, otherwise at its next
    /// start.
    fn start_in_additional_group(&mut self, group: usize, node: usize, id: ReplicaId) -> Result<(), Violation> {
        if self.nodes[node].is_paused {
            self.schedule_after(self.schedule.tuning.election / 2, Event::StartMember { group, node, id });
            return Ok(());
        }
        self.nodes[node].groups[group].may_start = true;
        self.start_additional_replica(group, node)
    }

    /// Permanently stops a removed machine once its data is no longer needed. While it belongs to another group, it keeps its state of this
    /// one and still serves it.
    pub(crate) fn retire_node(&mut self, group: usize, node: usize, id: ReplicaId) -> Result<(), Violation> {
        if self.nodes[node].groups[group].id != Some(id) || self.is_in_some_group(node) {
            return Ok(());
        }
        let local_groups = self.nodes[node].groups.iter().enumerate();
        let former_groups: Vec<usize> = local_groups.filter(|(_, local_group)| local_group.id.is_some()).map(|(group, _)| group).collect();
        if !former_groups.iter().all(|&group| self.has_quorum_entered_epoch(group)) {
            self.schedule_after(self.schedule.tuning.election / 2, Event::Retire { group, node, id });
            return Ok(());
        }
        self.trace_note(node, || "is retired".to_owned());
        self.stop_process(node);
        self.notify_peers(node, Health::Down, 800_000);
        let incarnation = self.next_id();
        let node = &mut self.nodes[node];
        node.wipe(incarnation);
        node.groups.iter_mut().for_each(LocalGroup::leave);
        node.is_paused = false;
        self.coverage.insert("removed node retired");
        Ok(())
    }

    /// Whether the latest configuration of any group includes a machine.
    fn is_in_some_group(&self, node: usize) -> bool {
        let mut groups = self.nodes[node].groups.iter().zip(&self.run.groups);
        groups.any(|(local_group, group)| local_group.id.is_some_and(|id| group.membership.latest().member(id).is_some()))
    }
}

/// Describes a configuration in one line.
fn describe_configuration(configuration: &Configuration) -> String {
    let describe_member = |member: &concur_peers::Member| {
        let role = match member.role {
            Role::Voter => String::new(),
            role => format!(" ({})", role.name()),
        };
        let weight = if member.weight == 1 { String::new() } else { format!(" ×{}", member.weight) };
        format!("{} {}{role}{weight}", member.id, member.name)
    };
    let members: Vec<String> = configuration.members.iter().map(describe_member).collect();
    let first_leader = configuration.first.map_or(String::new(), |first_leader| format!(", first leader {first_leader}"));
    format!("epoch {} of {}: {}{first_leader}", configuration.epoch.0, configuration.strategy, members.join(", "))
}
