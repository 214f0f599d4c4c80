//! Disks that are lost, damaged or replaced by an old copy, and the new incarnations that follow.
//!
//! These faults never destroy a quorum. They damage a disk only while, in every group, the undamaged members are a quorum of the latest
//! configuration, have durably stored the start of its epoch, and would be a quorum of any imminent configuration. A lost disk returns with
//! a new incarnation, and its member is an observer until the operators have rebuilt it.
//!
//! Half of the disk losses are timed for the worst moment. First a minority is partitioned away and misses some decisions. When the disk is
//! lost, that minority and the disk's new incarnation form a majority, and the members that know the decisions are partitioned away
//! instead.
//!
//! An old copy is restored as soon as every voter can detect it from its [`DiskRecord`](concur_peers::DiskRecord) record. The voters reject
//! it, as the server's peer streams do, and the operator erases the disk. A copy that would be a quorum by itself is never restored,
//! because nothing can protect against that.

use crate::checkers::ledger::Violation;
use crate::cluster::Mode;
use crate::cluster::events::MachineEvent;
use crate::cluster::local_group::ReplicaDriver;
use crate::cluster::node::{DiskBoot, DiskCopy};
use crate::fault::{Episode, Fault, is_targeted, split_episode};
use crate::world::World;
use crate::world::events::Event;
use crate::world::group::Group;
use concur_base::{Epoch, Health, ReplicaId, ReplicaSet, Rng};
use concur_peers::{Change, Configuration, DiskReport, Role};
use concur_replica::MemberState;
use std::ops::RangeInclusive;
use std::time::Duration;

impl World<'_> {
    /// Whether a node may lose its durable state, because the group has enough other healthy members.
    pub(crate) fn can_damage_in(&self, group: usize, node_index: usize) -> bool {
        if !self.schedule.operated {
            let membership = &self.run.groups[group].membership;
            return membership.is_quorum(membership.latest(), self.healthy_members(group, |node| node != node_index));
        }
        let latest = self.run.groups[group].membership.latest();
        let has_entered_epoch = |node: usize| self.nodes[node].groups[group].stored_epoch >= latest.epoch;
        !self.has_pending_change(group)
            && self.run.groups[group]
                .membership
                .is_quorum(latest, self.healthy_members(group, |node| node != node_index && has_entered_epoch(node)))
            && self.has_healthy_quorum(group, latest, |node| node != node_index)
    }

    /// Whether the undamaged members that `is_included` accepts are a quorum of a configuration, and of every configuration that its
    /// pending promotions may lead to.
    pub(crate) fn has_healthy_quorum(&self, group: usize, configuration: &Configuration, is_included: impl Fn(usize) -> bool) -> bool {
        let healthy_set = self.healthy_members(group, is_included);
        let learners: Vec<ReplicaId> =
            configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. })).map(|member| member.id).collect();
        (0..1_u32 << learners.len().min(8)).all(|subset| {
            let mut next = configuration.clone();
            for (_, &id) in learners.iter().enumerate().filter(|(position, _)| subset & 1 << position != 0) {
                let change = Change::Promote { id, incarnation: 1 };
                // A member that one learner replaces cannot be replaced by another.
                next = next.next(&change, |name| Some(self.run.groups[group].membership.strategy(name))).unwrap_or(next);
            }
            self.run.groups[group].membership.is_quorum(&next, healthy_set)
        })
    }

    fn healthy_members(&self, group: usize, is_included: impl Fn(usize) -> bool) -> ReplicaSet {
        let is_healthy = |&node: &usize| !self.nodes[node].has_lost_state_in(group) && is_included(node);
        (0..self.nodes.len()).filter(is_healthy).filter_map(|node| self.nodes[node].groups[group].id).collect()
    }

    /// Whether a quorum has stored the start of the latest epoch, so that no removed member is still needed.
    pub(crate) fn has_quorum_entered_epoch(&self, group: usize) -> bool {
        let latest = self.run.groups[group].membership.latest();
        self.run.groups[group]
            .membership
            .is_quorum(latest, self.healthy_members(group, |node| self.nodes[node].groups[group].stored_epoch >= latest.epoch))
    }

    /// Destroys a disk as soon as that is safe.
    pub(crate) fn lose_disk_or_wait(&mut self, episode_index: usize, episode: &Episode) {
        let Some(node) = episode.nodes.iter().next().map(|id| usize::from(id.0)) else { return };
        if self.nodes[node].has_lost_state() || !self.nodes[node].may_start() {
            return;
        }
        let election_timeout = self.schedule.tuning.election;
        if is_targeted(episode) && !self.run.disk_loss_partitions.contains_key(&episode_index) {
            let lagging_nodes = self.random_minority(node);
            self.set_partition(episode_index, lagging_nodes);
            let delay =
                Duration::from_nanos(self.rng.between(election_timeout.as_nanos() as u64 / 4, election_timeout.as_nanos() as u64 * 2));
            return self.schedule_after(delay, Event::RepeatEpisode(episode_index));
        }
        if !Mode::can_damage(self, node) {
            let delay = Duration::from_micros(self.rng.between(5_000, 50_000));
            return self.schedule_after(delay, Event::RepeatEpisode(episode_index));
        }
        self.coverage.insert(episode.fault.name());
        self.trace_note(node, || "loses its disk".to_owned());
        self.cut_power(node, self.now);
        self.nodes[node].is_damaged = true;
        match self.run.disk_loss_partitions.get(&episode_index).copied() {
            None => self.plan_disk_replacement(node),
            Some(lagging_nodes) => {
                self.coverage.insert("disk lost by one that knew to those that did not");
                let up_to_date_nodes = ReplicaSet::first(self.nodes.len()).minus(lagging_nodes).without(ReplicaId(node as u8));
                self.set_partition(episode_index, up_to_date_nodes);
                let delay = Duration::from_nanos(self.rng.below(election_timeout.as_nanos() as u64 / 4));
                self.schedule_after(delay, Event::ReplaceDisk { node });
            }
        }
    }

    /// A random minority of the members other than `node`, as machine numbers.
    fn random_minority(&mut self, node: usize) -> ReplicaSet {
        let mut others: Vec<usize> = self.member_machines().into_iter().filter(|&other| other != node).collect();
        let minority_size = others.len() / 2;
        let take_random = |others: &mut Vec<usize>, rng: &mut Rng| others.swap_remove(rng.below(others.len() as u64) as usize);
        (0..minority_size).map(|_| ReplicaId(take_random(&mut others, &mut self.rng) as u8)).collect()
    }

    /// Partitions these machines from the others, replacing the episode's previous partition.
    fn set_partition(&mut self, episode_index: usize, machines: ReplicaSet) {
        self.heal_partition(episode_index);
        self.links.set_partition(&split_episode(machines), &self.identity_positions(), true);
        self.run.disk_loss_partitions.insert(episode_index, machines);
        self.update_leader_reachability();
    }

    /// Heals the partition of a lost-disk episode.
    pub(crate) fn heal_partition(&mut self, episode_index: usize) {
        if let Some(machines) = self.run.disk_loss_partitions.remove(&episode_index) {
            self.links.set_partition(&split_episode(machines), &self.identity_positions(), false);
        }
    }

    /// Schedules the operator's replacement of a node's disk by an empty one.
    pub(crate) fn plan_disk_replacement(&mut self, node: usize) {
        let delay = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64 * 2));
        self.schedule_after(delay, Event::ReplaceDisk { node });
    }

    /// Gives a node an empty disk with a new incarnation, and starts it if it is still a member.
    pub(crate) fn replace_disk(&mut self, node: usize) -> Result<(), Violation> {
        if !(self.nodes[node].is_damaged || self.nodes[node].has_old_disk) {
            return Ok(());
        }
        self.stop_process(node);
        let incarnation = self.next_id();
        self.nodes[node].wipe(incarnation);
        self.nodes[node].is_paused = false;
        for (local, group) in self.nodes[node].groups.iter_mut().zip(&self.run.groups) {
            if local.id.is_some_and(|id| group.membership.latest().member(id).is_some()) {
                local.is_rebuilding = true;
            } else {
                // It was removed in the meantime, and none of its state remains.
                local.leave();
            }
        }
        if self.nodes[node].is_member() {
            self.start_process(node)?;
            self.notify_peers(node, Health::Up, 900_000);
        }
        Ok(())
    }

    /// Advances an old-copy episode. The disk is copied; the node continues and restarts up to twice; then the copy is restored, once that
    /// is safe and every voter would detect it.
    pub(crate) fn advance_old_copy_episode(&mut self, episode_index: usize, episode: &Episode) {
        let Some(node) = episode.nodes.iter().next().map(|id| usize::from(id.0)) else { return };
        // This fault needs an operator to erase the disk afterwards.
        if self.nodes[node].has_lost_state() || !self.nodes[node].may_start() || !self.schedule.operated {
            self.nodes[node].disk_copy = None;
            return;
        }
        let restart_count = if episode.fault == Fault::OldCopy { 2 } else { u64::from(episode.strength % 2) };
        let disk_boot = self.nodes[node].disk_boot;
        match &self.nodes[node].disk_copy {
            None => self.copy_disk(node),
            Some(copy) if copy.disk_boot.incarnation != disk_boot.incarnation || self.is_sole_quorum(node, &copy.epochs) => {
                self.nodes[node].disk_copy = None
            }
            Some(copy) if disk_boot.boot_count < copy.disk_boot.boot_count + restart_count => self.kill_and_restart(node),
            Some(copy) => {
                let DiskBoot { incarnation, boot_count } = copy.disk_boot;
                let report = DiskReport {
                    incarnation,
                    boot_count: boot_count + 1,
                    nonce: self.nodes[node].boot_count + 1,
                    log_end: Some(copy.log_end),
                };
                if self.is_rejected_by_all_voters(node, &report) && Mode::can_damage(self, node) {
                    self.coverage.insert(episode.fault.name());
                    return self.restore_disk_copy(node);
                }
            }
        }
        let delay = Duration::from_micros(self.rng.between(5_000, 80_000));
        self.schedule_after(delay, Event::RepeatEpisode(episode_index));
    }

    fn copy_disk(&mut self, node_index: usize) {
        // A start from the copy begins in the engine's stored epoch, and the log may lead one epoch beyond the running replica's.
        let node = &self.nodes[node_index];
        let epoch_range = |(group, driver): (usize, &ReplicaDriver)| {
            (group, node.groups[group].stored_epoch..=Epoch(driver.replica.settings().config.epoch.0 + 1))
        };
        let epochs: Vec<_> = node.process.iter().flat_map(|process| process.running_drivers().map(epoch_range)).collect();
        if self.is_sole_quorum(node_index, &epochs) {
            self.coverage.insert("disk of a sole quorum not copied");
            return;
        }
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else { return };
        let mut disk = process.log.disk_mut().clone();
        disk.restart();
        let log_end = process.log.written_position().0;
        let disk_copy = DiskCopy {
            disk,
            stored_states: node.groups.iter().map(|local| local.stored_state.clone()).collect(),
            peer_disks: node.peer_disks.clone(),
            disk_boot: node.disk_boot,
            log_end,
            epochs,
        };
        node.disk_copy = Some(Box::new(disk_copy));
        self.trace_note(node_index, || "has its disk copied".to_owned());
    }

    /// Checks this fault's precondition: an old copy never votes in an epoch in which it is a quorum by itself.
    pub(crate) fn check_old_copy(&self, group: usize, node_index: usize) -> Result<(), Violation> {
        let node = &self.nodes[node_index];
        let Some(driver) = node.driver(group).filter(|driver| node.has_old_disk && driver.replica.role() == MemberState::Voter) else {
            return Ok(());
        };
        let epoch = driver.replica.settings().config.epoch;
        if self.is_sole_quorum(node_index, &[(group, epoch..=epoch)]) {
            return Err(Violation::new(
                "old copy",
                format!("r{node_index} runs from an old copy in epoch {}, where it is a quorum by itself", epoch.0),
            ));
        }
        Ok(())
    }

    /// Whether a node is a quorum by itself in one of these epochs of its groups. It could then commit or read before any peer rejects it.
    fn is_sole_quorum(&self, node_index: usize, epochs: &[(usize, RangeInclusive<Epoch>)]) -> bool {
        epochs.iter().any(|(group, epochs)| {
            let (membership, own_set) =
                (&self.run.groups[*group].membership, ReplicaSet::one(self.nodes[node_index].groups[*group].id.unwrap_or_default()));
            membership
                .latest_first()
                .any(|configuration| epochs.contains(&configuration.epoch) && membership.is_quorum_for_any_phase(configuration, own_set))
        })
    }

    fn kill_and_restart(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 20_000));
            self.kill_process(node, restart_at);
            self.schedule_at(restart_at, MachineEvent::Restart { node });
        }
    }

    fn is_rejected_by_all_voters(&self, node: usize, report: &DiskReport) -> bool {
        let rejects = |machine: Option<usize>| {
            machine.is_some_and(|other| self.nodes[other].peer_disks.get(&node).is_some_and(|record| record.verify(report).is_err()))
        };
        let mut groups = self.nodes[node].groups.iter().zip(&self.run.groups);
        let all_reject = groups.all(|(local, Group { membership, .. })| {
            local.id.is_none_or(|id| membership.latest().voters().without(id).iter().all(|other| rejects(membership.machine_of(other))))
        });
        all_reject && self.nodes[node].is_member()
    }

    fn restore_disk_copy(&mut self, node_index: usize) {
        let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 20_000));
        self.kill_process(node_index, restart_at);
        let node = &mut self.nodes[node_index];
        let Some(disk_copy) = node.disk_copy.take() else { return };
        let DiskCopy { mut disk, stored_states, peer_disks, disk_boot, .. } = *disk_copy;
        // The copy is restored onto a disk with free space.
        disk.set_capacity_bytes(u64::MAX);
        (node.disk, node.peer_disks, node.disk_boot) = (Some(disk), peer_disks, disk_boot);
        node.groups.iter_mut().zip(stored_states).for_each(|(local, state)| drop(local.replace_state(state)));
        (node.has_old_disk, node.down_until, node.is_paused, node.is_disk_full) = (true, restart_at, false, false);
        self.trace_note(node_index, || format!("has its disk replaced by an old copy from run {}", disk_boot.boot_count));
        self.schedule_at(restart_at, MachineEvent::Restart { node: node_index });
        let delay = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64)) + Duration::from_millis(30);
        self.schedule_after(delay, Event::ReplaceDisk { node: node_index });
    }
}
