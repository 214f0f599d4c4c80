//! The liveness checker: once the faults have ended, the cluster must reach the state that the directory describes.

use crate::checkers::ledger::Violation;
use crate::namespaces::machine::Machine;
use crate::namespaces::node::{DIRECTORY_ID, Node, node_index};
use crate::namespaces::residency::is_inside;
use crate::namespaces::world::World;
use concur_core::GroupId;
use concur_directory::{Availability, Holder, Lifecycle, Namespace, NodeState, next_directory_change, plan};
use concur_peers::{Configuration, Member, Role};
use concur_replica::MemberState;
use std::collections::BTreeSet;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// What has not happened yet.
pub(super) type Pending = String;

impl World {
    /// Runs until `check` finds nothing pending.
    pub(super) fn run_until(&mut self, mut check: impl FnMut(&mut Self) -> Result<(), Pending>) -> Result<(), Violation> {
        let deadline = self.now + CONVERGENCE_TIMEOUT;
        loop {
            match check(self) {
                Ok(()) => return Ok(()),
                Err(pending) if self.now >= deadline => {
                    return Err(Violation::new("liveness", format!("after {CONVERGENCE_TIMEOUT:?} without faults, {pending}")));
                }
                Err(_) => self.run_for(CHECK_INTERVAL)?,
            }
        }
    }

    /// Checks that all targets are reached, all members have caught up, and all leavers have erased their copies.
    pub(super) fn check_converged(&self) -> Result<(), Pending> {
        let directory = &self.ledger.directory;
        let configuration = self.ledger.groups.get(&DIRECTORY_ID).and_then(|history| history.latest()).filter(|_| directory.version > 0);
        let configuration = configuration.ok_or("the directory has not started")?;
        self.check_members(DIRECTORY_ID, configuration)?;
        for (&group, namespace) in &directory.namespaces {
            self.check_namespace(group, namespace)?;
        }
        for (name, listed) in &directory.nodes {
            let Node { disk: Some(disk), process: Some(process), .. } = &self.nodes[node_index(name)] else {
                return Err(format!("{name} has not joined"));
            };
            if listed.incarnation != disk.incarnation || !listed.has_disk() {
                return Err(format!("{name} has not registered its disk"));
            }
            if directory.awaits_scrub(name) {
                return Err(format!("{name} has not scrubbed its files"));
            }
            if listed.state == NodeState::Leaving && directory.namespaces_on(name).next().is_none() && configuration.voters().len() > 1 {
                return Err(format!("{name} has not left the cluster"));
            }
            let is_holder = |group: &GroupId| directory.namespaces.get(group).is_some_and(|namespace| namespace.holders.contains_key(name));
            if let Some(group) =
                disk.groups().chain(process.replicas.keys().copied()).find(|group| *group != DIRECTORY_ID && !is_holder(group))
            {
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
        let (history, Namespace { lifecycle, target, configuration, holders, .. }) = (&self.ledger.groups[&group], namespace);
        let is_member = |(name, holder): (&String, &Holder)| {
            matches!(holder, Holder::Founder | Holder::Member) && configuration.member_by_name(name).is_some()
        };
        let pinned_members = history.pinned_members.as_ref().filter(|_| history.intruders.is_empty());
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
        let (node, latest) = (&self.nodes[node_index(&member.name)], self.ledger.groups[&group].latest());
        let is_outside = |region| latest.is_some_and(|configuration| !is_inside(configuration, region));
        let has_copy = node.replica(group).is_some_and(|local| local.replica.has_state());
        !member.role.votes() && is_outside(&node.identity.region) && !(has_copy && is_outside(&member.region))
    }

    /// Checks that every member runs in the latest epoch, in its role, and has the whole history.
    fn check_members(&self, group: GroupId, configuration: &Configuration) -> Result<(), Pending> {
        for member in configuration.members.iter().filter(|member| !self.is_refused(group, member)) {
            let pending = |what: String| Err(format!("{} on {} {what}", self.describe(group), member.name));
            let Some(local) = self.nodes[node_index(&member.name)].replica(group) else { return pending("does not run".into()) };
            let (epoch, state) = (local.configuration().epoch, local.replica.role());
            let has_role = matches!((member.role, state), (Role::Voter, MemberState::Voter) | (Role::Observer, MemberState::Observer));
            if epoch != configuration.epoch || !has_role {
                return pending(format!(
                    "is {state} in epoch {}, and should be {} in {}",
                    epoch.0,
                    member.role.name(),
                    configuration.epoch.0
                ));
            }
            let is_current = match local.replica.machine() {
                Machine::Directory { state, .. } => *state == self.ledger.directory,
                Machine::Namespace { lists, .. } => *lists == self.ledger.groups[&group].lists,
            };
            if !is_current {
                return pending("lacks a part of the history".into());
            }
        }
        Ok(())
    }
}
