//! The liveness checker: once the faults have ended, the cluster must reach the state that the directory describes.

use crate::namespaces::machine::WriteId;
use crate::namespaces::node_list::NodeListExt;
use crate::namespaces::residency::is_inside;
use crate::namespaces::world::World;
use crate::namespaces::world::WorldExt;
use concur_base::{GroupId, StateMachine};
use concur_directory::{Availability, Directory, Holder, Lifecycle, Namespace, NodeState, next_directory_change, plan};
use concur_peers::{Configuration, Member};
use concur_replica::Replica;
use concur_simulator::{Pending, group_index, node_index};
use easy_ext::ext;
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

#[ext(ConvergenceExt)]
pub(super) impl World<'_> {
    /// Checks that all targets are reached, all members have caught up, and all leavers have erased their copies.
    fn check_converged(&self) -> Result<(), Pending> {
        let (directory, directory_id) = (&self.run.ledger.directory, self.run.ledger.directory_id());
        let configuration =
            self.run.ledger.groups.get(&directory_id).and_then(|history| history.latest()).filter(|_| directory.version > 0);
        let configuration = configuration.ok_or("the directory has not started")?;
        self.check_members(directory_id, configuration)?;
        for (&group, namespace) in &directory.namespaces {
            self.check_namespace(group, namespace)?;
        }
        if self.run.has_node_list {
            self.check_node_list()?;
        }
        for (name, listed) in &directory.nodes {
            let (node, host) = (&self.nodes[node_index(name)], &self.run.hosts[node_index(name)]);
            let Some((hosting, process)) = host.hosting.as_ref().zip(node.process.as_ref()) else {
                return Err(format!("{name} has not joined"));
            };
            if listed.incarnation != node.disk_boot.incarnation || !listed.has_disk() {
                return Err(format!("{name} has not registered its disk"));
            }
            if directory.awaits_scrub(name) {
                return Err(format!("{name} has not scrubbed its files"));
            }
            if listed.state == NodeState::Leaving && directory.namespaces_on(name).next().is_none() && configuration.voters().len() > 1 {
                return Err(format!("{name} has not left the cluster"));
            }
            let is_holder = |group: &GroupId| directory.namespaces.get(group).is_some_and(|namespace| namespace.holders.contains_key(name));
            let stored =
                (0..node.groups.len()).filter(|&index| !node.groups[index].stored_state.is_empty()).map(|index| self.run.id_of(index));
            let logged = process.idle_records.iter().filter(|(_, records)| !records.is_empty()).map(|(group, _)| group);
            let mut copies = hosting.groups.keys().chain(host.replicas.keys()).chain(logged).copied().chain(stored);
            if let Some(group) = copies.find(|group| !self.run.ledger.is_directory(*group) && !is_holder(group)) {
                return Err(format!("{name} has a copy of {}, which the directory does not list", self.describe(group)));
            }
        }
        if let Some(change) = next_directory_change(directory, configuration, &directory.nodes.keys().cloned().collect(), &BTreeSet::new())
        {
            return Err(format!("the directory has yet to {change}"));
        }
        match plan(directory, &Availability::default()).moves.first() {
            Some(planned_move) => Err(format!("the planner has not begun {planned_move:?}")),
            None => Ok(()),
        }
    }

    fn check_namespace(&self, group: GroupId, namespace: &Namespace) -> Result<(), Pending> {
        let (history, Namespace { lifecycle, target, configuration, holders, .. }) = (&self.run.ledger.groups[&group], namespace);
        let is_member = |(name, holder): (&String, &Holder)| {
            matches!(holder, Holder::Founder | Holder::Member) && configuration.member_by_name(name).is_some()
        };
        let pinned_members =
            history.pinned_members.as_ref().filter(|_| history.intruders.is_empty() && !self.run.ledger.has_recovered_directory());
        let pending = match () {
            () if *lifecycle != Lifecycle::Ready => format!("is {lifecycle:?}, with the holders {holders:?}"),
            () if history.latest().is_none_or(|latest| **latest != *configuration) => "has not reported its epoch".into(),
            () if target.is_some() => format!("has not reached its target {target:?}"),
            () if !holders.iter().all(is_member) => format!("has the holders {holders:?}"),
            () if pinned_members.is_some_and(|members| *members != namespace.voters()) => {
                format!("is pinned to {:?}, but has the voters {:?}", history.pinned_members, namespace.voters())
            }
            () => return self.check_members(group, configuration),
        };
        Err(format!("{} {pending}", self.describe(group)))
    }

    /// Whether a member is outside the group's rule and does not vote. One that the configuration lists outside may continue with its copy.
    fn is_refused(&self, group: GroupId, member: &Member) -> bool {
        let (node, latest) = (node_index(&member.name), self.run.ledger.groups[&group].latest());
        let is_outside = |region| latest.is_some_and(|configuration| !is_inside(configuration, region));
        let has_copy = self.replica(node, group).is_some_and(Replica::has_state);
        !member.role.votes() && is_outside(&self.run.hosts[node].identity.region) && !(has_copy && is_outside(&member.region))
    }

    /// Checks that every member runs in the latest epoch, in its role, and has the whole history.
    fn check_members(&self, group: GroupId, configuration: &Configuration) -> Result<(), Pending> {
        let (history, mut digest) = (&self.run.ledger.groups[&group], None);
        for member in configuration.members.iter().filter(|member| !self.is_refused(group, member)) {
            let pending = |what: &str| format!("{} on {} {what}", self.describe(group), member.name);
            let replica = self.nodes[node_index(&member.name)].check_role(group_index(group), member, configuration.epoch);
            let machine = replica.map_err(|what| pending(&what))?.machine();
            let has_writes = || {
                let stored = BTreeSet::from_iter(machine.image().flat_map(|(_, value)| Vec::from_iter(WriteId::find_all(&value))));
                history.seeded_writes.iter().flatten().chain(&history.last_applied).all(|write| stored.contains(write))
            };
            let is_current = match machine.inner().downcast_ref::<Directory>() {
                Some(directory) => *directory == self.run.ledger.directory,
                None => history.chains.is_caught_up(machine.chains()) && has_writes(),
            };
            if !is_current {
                return Err(pending("lacks a part of the history"));
            }
            if !self.run.ledger.is_directory(group) && *digest.get_or_insert(machine.digest()) != machine.digest() {
                return Err(pending("differs from the first member"));
            }
        }
        Ok(())
    }
}
