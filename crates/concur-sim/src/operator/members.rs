//! An operator looks after its group's members: it starts added machines, stops removed ones for good, and rebuilds members whose disks
//! were lost.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::world::World;
use crate::world::events::Thing;
use crate::world::group::Group;
use crate::world::local::Local;
use crate::world::roster::changes;
use concur_core::{Health, ReplicaId};
use concur_peers::{Change, Configuration, Member, Role};
use std::sync::Arc;
use std::time::Duration;

/// How many epochs there may be after everything is healed: only pending changes may still complete.
const EPOCHS_AFTER_MAX: u64 = 40;

impl World<'_> {
    /// The operator looks after those whose disks were lost.
    pub(crate) fn care(&mut self, group: usize) -> Result<(), Violation> {
        let newest = self.groups[group].roster.newest().clone();
        if self.healed {
            let healed_in = *self.groups[group].operator.healed_in.get_or_insert(newest.epoch);
            if newest.epoch.0 > healed_in.0 + EPOCHS_AFTER_MAX {
                return Err(Violation::new("convergence", format!("epochs go on without end, to {newest:?}")));
            }
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].locals[group].mending |= self.votes_in_another_life(group, node, &newest);
            if self.nodes[node].locals[group].mending {
                self.mend(group, node, &newest);
            }
        }
        self.after(self.schedule.tuning.election / 2, Thing::Care { group });
        Ok(())
    }

    /// Whether a sound node was given the vote of a disk that it lost: a promotion was under way when it lost it.
    fn votes_in_another_life(&self, group: usize, node: usize, newest: &Configuration) -> bool {
        let node = &self.nodes[node];
        let other = |member: &Member| member.role == Role::Voter && ![0, node.life.incarnation].contains(&member.incarnation);
        !node.is_hurt_in(group) && node.locals[group].id.and_then(|id| newest.member(id)).is_some_and(other)
    }

    fn mend(&mut self, group: usize, node: usize, newest: &Configuration) {
        let member = self.nodes[node].locals[group].id.and_then(|id| newest.member(id));
        let (Some(member), life) = (member, self.nodes[node].life) else {
            self.nodes[node].locals[group].mending = false;
            return;
        };
        match member.role {
            // Until all know of it, an observer may still be promoted with its old incarnation.
            Role::Observer if !self.is_met(group, node, member.id) => {}
            Role::Promised { .. } => {}
            Role::Voter if member.incarnation != life.incarnation => {
                let slot = self.groups[group].drawn.wishes.len() + node;
                let change = Change::Rebuild { id: member.id };
                let others: Vec<ReplicaId> = newest.everyone().without(member.id).iter().collect();
                if self.groups[group].operator.slots[slot].busy || others.is_empty() || !self.is_careful(group, &change) {
                    return;
                }
                let asked = others[self.rng.below(others.len() as u64) as usize];
                let asked = self.groups[group].roster.machine(asked).unwrap_or(node);
                self.ask(group, slot, asked, change);
            }
            role => {
                self.met.insert(if role == Role::Voter { "a lost disk votes again" } else { "a lost disk observes again" });
                self.nodes[node].locals[group].mending = false;
            }
        }
    }

    /// Whether all running members know the incarnation of a node's disk.
    fn is_met(&self, group: usize, node: usize, id: ReplicaId) -> bool {
        let life = self.nodes[node].life.incarnation;
        let mut others = self.nodes.iter().enumerate().filter(|&(other, _)| other != node).filter_map(|(_, node)| node.running(group));
        others.all(|running| running.replica.status().peers.iter().all(|(peer, status)| *peer != id || status.incarnation >= life))
    }

    /// A node has a configuration.
    pub(crate) fn configured(&mut self, group: usize, index: usize, configuration: &Arc<Configuration>) -> Result<(), Violation> {
        let Group { roster, ledger, .. } = &mut self.groups[group];
        let Some(before) = roster.learn(ledger, configuration)? else { return Ok(()) };
        self.groups[group].operator.changed_at = self.now;
        for word in changes(&before, configuration) {
            self.met.insert(word);
            let fault = match word {
                "strategy switched" => Fault::Switch,
                "observer added" => Fault::Observer,
                _ => Fault::Change,
            };
            self.met.insert(fault.name());
        }
        if configuration.strategy == self.groups[group].drawn.strategy.traits.name && before.strategy != configuration.strategy {
            self.met.insert("strategy switched back");
        }
        self.note_world(index, || format!("first in {}", in_short(configuration)));
        for member in configuration.members.iter().filter(|member| before.member(member.id).is_none()) {
            self.comes_in(group, member.id, configuration)?;
        }
        for member in before.members.iter().filter(|member| configuration.member(member.id).is_none()) {
            let Some(node) = self.groups[group].roster.machine(member.id) else { continue };
            let election = self.schedule.tuning.election.as_nanos() as u64;
            let later = Duration::from_nanos(self.rng.between(election / 2, 6 * election));
            self.after(later, Thing::Retire { group, node, id: member.id });
        }
        Ok(())
    }

    fn comes_in(&mut self, group: usize, id: ReplicaId, configuration: &Arc<Configuration>) -> Result<(), Violation> {
        let node =
            self.groups[group].roster.machine(id).filter(|&node| node < self.nodes.len() && self.nodes[node].locals[group].id.is_none());
        let Some(node) = node else {
            return Err(Violation::new("configuration", format!("{id} comes in, whom nobody wanted in: {configuration:?}")));
        };
        (self.nodes[node].locals[group].id, self.nodes[node].locals[group].home) = (Some(id), configuration.clone());
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let most = if self.rng.chance(200_000) { 6 * election } else { election };
        let later = Duration::from_nanos(self.rng.below(most));
        self.after(later, Thing::Enlist { group, node, id });
        Ok(())
    }

    /// A machine that was added is started.
    pub(crate) fn enlist(&mut self, group: usize, node: usize, id: ReplicaId) -> Result<(), Violation> {
        if self.nodes[node].locals[group].id != Some(id) || self.nodes[node].locals[group].may_start {
            return Ok(());
        }
        if self.nodes[node].may_start() {
            return self.enlist_beside(group, node, id);
        }
        (self.nodes[node].locals[group].may_start, self.nodes[node].down_until) = (true, self.now);
        self.start(node)?;
        self.tell_peers(node, Health::Up, 900_000);
        Ok(())
    }

    /// A machine that was started for others begins in this group too: at once if it runs, or with its next start.
    fn enlist_beside(&mut self, group: usize, node: usize, id: ReplicaId) -> Result<(), Violation> {
        if self.nodes[node].paused {
            self.after(self.schedule.tuning.election / 2, Thing::Enlist { group, node, id });
            return Ok(());
        }
        self.nodes[node].locals[group].may_start = true;
        self.start_beside(group, node)
    }

    /// A machine that was removed is stopped for good, once nobody needs what it holds: while it is in another group it keeps what it has of this
    /// one, and answers for it.
    pub(crate) fn retire(&mut self, group: usize, node: usize, id: ReplicaId) -> Result<(), Violation> {
        if self.nodes[node].locals[group].id != Some(id) || self.is_in_some_group(node) {
            return Ok(());
        }
        let locals = self.nodes[node].locals.iter().enumerate();
        let left: Vec<usize> = locals.filter(|(_, local)| local.id.is_some()).map(|(group, _)| group).collect();
        if !left.iter().all(|&group| self.is_entered(group)) {
            self.after(self.schedule.tuning.election / 2, Thing::Retire { group, node, id });
            return Ok(());
        }
        self.note_world(node, || "is stopped for good".to_owned());
        self.drop_held(node);
        self.stop_process(node);
        self.tell_peers(node, Health::Down, 800_000);
        let life = self.next_life();
        let node = &mut self.nodes[node];
        node.wipe(life);
        node.locals.iter_mut().for_each(Local::leave);
        node.paused = false;
        self.met.insert("a removed machine stopped for good");
        Ok(())
    }

    /// Whether the last configuration of any group names a machine.
    fn is_in_some_group(&self, node: usize) -> bool {
        let mut both = self.nodes[node].locals.iter().zip(&self.groups);
        both.any(|(local, group)| local.id.is_some_and(|id| group.roster.newest().member(id).is_some()))
    }
}

/// A configuration in a line.
fn in_short(configuration: &Configuration) -> String {
    let one = |member: &concur_peers::Member| {
        let role = match member.role {
            Role::Voter => String::new(),
            role => format!(" ({})", role.word()),
        };
        let weight = if member.weight == 1 { String::new() } else { format!(" ×{}", member.weight) };
        format!("{} {}{role}{weight}", member.id, member.name)
    };
    let members: Vec<String> = configuration.members.iter().map(one).collect();
    let first = configuration.first.map_or(String::new(), |first| format!(", {first} leads first"));
    format!("epoch {} of {}: {}{first}", configuration.epoch.0, configuration.strategy, members.join(", "))
}
