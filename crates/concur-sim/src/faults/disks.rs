//! Disks that are lost, damaged or replaced by an old copy, and the incarnations that follow.
//!
//! These faults never destroy a quorum. They damage a disk only while, in every group, the undamaged members are a quorum of the latest
//! configuration, hold the start of its epoch durably, and would be a quorum of any configuration about to follow. A lost disk comes back
//! with another incarnation, and its member is an observer until the operators have rebuilt it.
//!
//! Half of the disks are lost at the worst of moments: a minority was cut off and missed what was decided, and as soon as the disk is gone,
//! that minority and the disk's next incarnation are a majority, and the members that know the decisions are cut off.
//!
//! An old copy is put back as soon as every voter can detect it, by the rule of [`DiskSeen`](concur_peers::DiskSeen) and by what it heard:
//! the voters refuse it, as the server's streams do, and the operator empties the disk. No copy is put back that would be a quorum by itself:
//! nothing can protect against that.

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, Fault, apart, is_aimed};
use crate::world::World;
use crate::world::events::Thing;
use crate::world::group::Group;
use crate::world::local::Running;
use crate::world::node::{Copied, Life};
use concur_core::{Epoch, Health, ReplicaId, ReplicaSet, Rng};
use concur_peers::{Change, Configuration, DiskStart, Role};
use std::ops::RangeInclusive;
use std::time::Duration;

impl World<'_> {
    /// Whether a node may lose what it promised, and enough others are left in every group.
    pub(crate) fn may_hurt(&self, index: usize) -> bool {
        (0..self.groups.len()).all(|group| self.may_hurt_in(group, index))
    }

    fn may_hurt_in(&self, group: usize, index: usize) -> bool {
        if !self.schedule.operated {
            let roster = &self.groups[group].roster;
            return roster.is_quorum(roster.newest(), self.unhurt(group, |node| node != index));
        }
        let newest = self.groups[group].roster.newest();
        let entered = |node: usize| self.nodes[node].locals[group].entered >= newest.epoch;
        !self.is_in_doubt(group)
            && self.groups[group].roster.is_quorum(newest, self.unhurt(group, |node| node != index && entered(node)))
            && self.is_sound(group, newest, |node| node != index)
    }

    /// Whether the undamaged members that `others` accepts are a quorum of a configuration, and of every one that its promised promotions
    /// may lead to.
    pub(crate) fn is_sound(&self, group: usize, configuration: &Configuration, others: impl Fn(usize) -> bool) -> bool {
        let unhurt = self.unhurt(group, others);
        let promised: Vec<ReplicaId> =
            configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. })).map(|member| member.id).collect();
        (0..1_u32 << promised.len().min(8)).all(|some| {
            let mut next = configuration.clone();
            for (_, &id) in promised.iter().enumerate().filter(|(place, _)| some & 1 << place != 0) {
                let change = Change::Promote { id, incarnation: 1 };
                // A member that one learner replaces cannot be replaced by another.
                next = next.next(&change, |name| Some(self.groups[group].roster.strategy(name))).unwrap_or(next);
            }
            self.groups[group].roster.is_quorum(&next, unhurt)
        })
    }

    fn unhurt(&self, group: usize, but: impl Fn(usize) -> bool) -> ReplicaSet {
        let sound = |&node: &usize| !self.nodes[node].is_hurt_in(group) && but(node);
        (0..self.nodes.len()).filter(sound).filter_map(|node| self.nodes[node].locals[group].id).collect()
    }

    /// Whether a quorum holds the beginning of the last epoch, so that nobody who left is needed.
    pub(crate) fn is_entered(&self, group: usize) -> bool {
        let newest = self.groups[group].roster.newest();
        self.groups[group].roster.is_quorum(newest, self.unhurt(group, |node| self.nodes[node].locals[group].entered >= newest.epoch))
    }

    /// An incarnation that no disk has had.
    pub(crate) fn next_life(&mut self) -> u64 {
        self.lives += 1;
        1_000 + self.lives
    }

    /// A disk is lost as soon as it may be.
    pub(crate) fn lose_disk_or_wait(&mut self, index: usize, episode: &Episode) {
        let Some(node) = episode.nodes.iter().next().map(|id| usize::from(id.0)) else { return };
        if self.nodes[node].is_hurt() || !self.nodes[node].may_start() {
            return;
        }
        let election = self.schedule.tuning.election;
        if is_aimed(episode) && !self.turns.contains_key(&index) {
            let behind = self.some_others(node);
            self.cut_apart(index, behind);
            let later = Duration::from_nanos(self.rng.between(election.as_nanos() as u64 / 4, election.as_nanos() as u64 * 2));
            return self.after(later, Thing::Again(index));
        }
        if !self.may_hurt(node) {
            let later = Duration::from_micros(self.rng.between(5_000, 50_000));
            return self.after(later, Thing::Again(index));
        }
        self.met.insert(episode.fault.name());
        self.note_world(node, || "loses its disk".to_owned());
        self.cut_power(node, self.now);
        self.nodes[node].damaged = true;
        match self.turns.get(&index).copied() {
            None => self.plan_rebirth(node),
            Some(behind) => {
                self.met.insert("disk lost by one that knew to those that did not");
                let ahead = ReplicaSet::first(self.nodes.len()).minus(behind).without(ReplicaId(node as u8));
                self.cut_apart(index, ahead);
                let later = Duration::from_nanos(self.rng.below(election.as_nanos() as u64 / 4));
                self.after(later, Thing::Reborn { node });
            }
        }
    }

    /// A minority of the members, without `node`; machines, not members.
    fn some_others(&mut self, node: usize) -> ReplicaSet {
        let mut others: Vec<usize> = self.present().into_iter().filter(|&other| other != node).collect();
        let minority = others.len() / 2;
        let machine = |others: &mut Vec<usize>, rng: &mut Rng| others.swap_remove(rng.below(others.len() as u64) as usize);
        (0..minority).map(|_| ReplicaId(machine(&mut others, &mut self.rng) as u8)).collect()
    }

    /// Some machines are cut off from the others, in place of those that this episode had cut off.
    fn cut_apart(&mut self, index: usize, machines: ReplicaSet) {
        self.mend_cut(index);
        self.links.cut(&apart(machines), &self.everywhere(), true);
        self.turns.insert(index, machines);
        self.note_cuts();
    }

    /// Reconnects the machines that an episode of lost disks cut off.
    pub(crate) fn mend_cut(&mut self, index: usize) {
        if let Some(machines) = self.turns.remove(&index) {
            self.links.cut(&apart(machines), &self.everywhere(), false);
        }
    }

    /// Schedules the operator's emptying of a node's disk.
    pub(crate) fn plan_rebirth(&mut self, node: usize) {
        let later = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64 * 2));
        self.after(later, Thing::Reborn { node });
    }

    /// Starts an empty disk with another incarnation, if the machine is still a member.
    pub(crate) fn reborn(&mut self, node: usize) -> Result<(), Violation> {
        if !(self.nodes[node].damaged || self.nodes[node].shunned) {
            return Ok(());
        }
        self.drop_held(node);
        self.stop_process(node);
        let life = self.next_life();
        self.nodes[node].wipe(life);
        self.nodes[node].paused = false;
        for (local, group) in self.nodes[node].locals.iter_mut().zip(&self.groups) {
            if local.id.is_some_and(|id| group.roster.newest().member(id).is_some()) {
                local.mending = true;
            } else {
                // It was removed meanwhile, and nothing of it is left.
                local.leave();
            }
        }
        if self.nodes[node].is_member() {
            self.start(node)?;
            self.tell_peers(node, Health::Up, 900_000);
        }
        Ok(())
    }

    /// A copy is made; the node goes on, and is started twice more, or once, or not at all; then the copy is put back, once it may be and
    /// everyone that votes would notice.
    pub(crate) fn copy_or_put_back(&mut self, index: usize, episode: &Episode) {
        let Some(node) = episode.nodes.iter().next().map(|id| usize::from(id.0)) else { return };
        // This needs an operator, who empties the disk.
        if self.nodes[node].is_hurt() || !self.nodes[node].may_start() || !self.schedule.operated {
            self.nodes[node].copy = None;
            return;
        }
        let starts = if episode.fault == Fault::OldCopy { 2 } else { u64::from(episode.strength % 2) };
        let life = self.nodes[node].life;
        match &self.nodes[node].copy {
            None => self.copy(node),
            Some(copy) if copy.life.incarnation != life.incarnation || self.needs_nobody(node, &copy.epochs) => {
                self.nodes[node].copy = None
            }
            Some(copy) if life.run < copy.life.run + starts => self.start_again(node),
            Some(copy) => {
                let Life { incarnation, run } = copy.life;
                let claimed = DiskStart { incarnation, boot: run + 1, run: self.nodes[node].boot + 1, log_end: Some(copy.log_end) };
                if self.is_known_by_voters(node, &claimed) && self.may_hurt(node) {
                    self.met.insert(episode.fault.name());
                    return self.put_back(node);
                }
            }
        }
        let later = Duration::from_micros(self.rng.between(5_000, 80_000));
        self.after(later, Thing::Again(index));
    }

    fn copy(&mut self, index: usize) {
        // A start from the copy begins in the epoch that the engine holds, and the log may lead one epoch beyond the running replica's.
        let node = &self.nodes[index];
        let reach = |(group, running): (usize, &Running)| {
            (group, node.locals[group].entered..=Epoch(running.replica.settings().config.epoch.0 + 1))
        };
        let epochs: Vec<_> = node.process.iter().flat_map(|process| process.running().map(reach)).collect();
        if self.needs_nobody(index, &epochs) {
            return;
        }
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return };
        let mut disk = process.log.disk_mut().clone();
        disk.restart();
        let log_end = process.log.written().0;
        let copied = Copied {
            disk,
            images: node.locals.iter().map(|local| local.image.clone()).collect(),
            met: node.met.clone(),
            life: node.life,
            log_end,
            epochs,
        };
        node.copy = Some(Box::new(copied));
        self.note_world(index, || "is copied".to_owned());
    }

    /// Checks what this fault promises: an old copy never votes in an epoch in which it is a quorum by itself.
    pub(crate) fn check_old_copy(&self, group: usize, index: usize) -> Result<(), Violation> {
        let node = &self.nodes[index];
        let Some(running) = node.running(group).filter(|running| node.shunned && running.replica.role() == "voter") else { return Ok(()) };
        let epoch = running.replica.settings().config.epoch;
        if self.needs_nobody(index, &[(group, epoch..=epoch)]) {
            return Err(Violation::new("old copy", format!("r{index} runs from an old copy in epoch {}, where it needs nobody", epoch.0)));
        }
        Ok(())
    }

    /// Whether a node is a quorum by itself in one of these epochs of its groups. It would decide or read there before a peer refuses it.
    fn needs_nobody(&self, index: usize, epochs: &[(usize, RangeInclusive<Epoch>)]) -> bool {
        epochs.iter().any(|(group, epochs)| {
            let (roster, me) = (&self.groups[*group].roster, ReplicaSet::one(self.nodes[index].locals[*group].id.unwrap_or_default()));
            roster.latest_first().any(|configuration| epochs.contains(&configuration.epoch) && roster.is_part_quorum(configuration, me))
        })
    }

    fn start_again(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            let up_again = self.now + Duration::from_micros(self.rng.between(1_000, 20_000));
            self.kill(node, up_again);
            self.at(up_again, Thing::Restart { node });
        }
    }

    fn is_known_by_voters(&self, node: usize, claimed: &DiskStart) -> bool {
        let knows = |machine: Option<usize>| {
            machine.is_some_and(|other| self.nodes[other].met.get(&node).is_some_and(|seen| seen.admits(claimed).is_err()))
        };
        let mut both = self.nodes[node].locals.iter().zip(&self.groups);
        let all_know = both.all(|(local, Group { roster, .. })| {
            local.id.is_none_or(|id| roster.newest().voters().without(id).iter().all(|other| knows(roster.machine(other))))
        });
        all_know && self.nodes[node].is_member()
    }

    fn put_back(&mut self, index: usize) {
        let up_again = self.now + Duration::from_micros(self.rng.between(1_000, 20_000));
        self.kill(index, up_again);
        let node = &mut self.nodes[index];
        let Some(copied) = node.copy.take() else { return };
        let Copied { mut disk, images, met, life, .. } = *copied;
        // It is put back where there is room.
        disk.set_capacity_bytes(u64::MAX);
        (node.disk, node.met, node.life) = (Some(disk), met, life);
        node.locals.iter_mut().zip(images).for_each(|(local, image)| drop(local.replace_image(image)));
        (node.shunned, node.down_until, node.paused, node.disk_full) = (true, up_again, false, false);
        self.note_world(index, || format!("is given back an old copy of its disk, of its {}. run", life.run));
        self.at(up_again, Thing::Restart { node: index });
        let later = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64)) + Duration::from_millis(30);
        self.after(later, Thing::Reborn { node: index });
    }
}
