//! Fault injection: the effects of an episode when it begins, while it lasts and when it ends.

mod chase;
mod corruption;
mod disk_loss;

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, Fault};
use crate::world::World;
use crate::world::active_episode::ActiveEpisode;
use crate::world::events::Event;
use crate::world::node::CrashPoint;
use concur_core::{Health, ReplicaId, ReplicaSet, Time};
use concur_peers::FEATURE_LEVEL;
use concur_replica::Event as ReplicaEvent;
use concur_store::log::{MemDisk, WriteFault};
use std::time::Duration;

impl World<'_> {
    /// The machines that are members, or were until recently.
    pub(crate) fn member_machines(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].is_member()).collect()
    }

    /// Maps an episode's nodes to the current members, since it was generated before the membership was known.
    fn resolve_episode(&self, episode: &Episode) -> ActiveEpisode {
        let members = self.member_machines();
        let positions: Vec<usize> =
            (0..self.nodes.len()).map(|node| members.iter().position(|&other| other == node).unwrap_or(node % members.len())).collect();
        let targets = |id: ReplicaId| usize::from(id.0) % members.len();
        let targets: Vec<usize> = episode.nodes.iter().map(targets).collect();
        let affects_all = episode.nodes.len() == self.schedule.replicas;
        let is_partition = matches!(episode.fault, Fault::Split | Fault::OneWay | Fault::Flap | Fault::ClientSplit);
        let is_affected =
            |node: &usize| affects_all || (targets.contains(&positions[*node]) && (is_partition || self.nodes[*node].is_member()));
        let nodes: ReplicaSet = (0..self.nodes.len()).filter(is_affected).map(|node| ReplicaId(node as u8)).collect();
        ActiveEpisode { episode: Episode { nodes, ..episode.clone() }, positions }
    }

    pub(crate) fn begin_episode(&mut self, episode_index: usize) -> Result<(), Violation> {
        if self.is_healed {
            return Ok(());
        }
        let active_episode = self.resolve_episode(&self.schedule.episodes[episode_index]);
        self.active_episodes[episode_index] = Some(active_episode.clone());
        let ActiveEpisode { episode, positions } = active_episode;
        if !episode.fault.is_of_epochs() && !episode.fault.is_silent_write_fault() && episode.fault != Fault::RecentCopy {
            self.coverage.insert(episode.fault.name());
        }
        self.trace_note(episode.nodes.iter().next().map_or(0, |id| usize::from(id.0)), || format!("begins: {episode}"));
        match episode.fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale => self.links.set_message_faults(&episode, true),
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain => self.links.set_partition(&episode, &positions, true),
            Fault::Flap | Fault::CrashLoop | Fault::Suspicion | Fault::Upgrade => self.repeat_episode(episode_index)?,
            Fault::LostDisk | Fault::OldCopy | Fault::RecentCopy => self.repeat_episode(episode_index)?,
            Fault::ClientSplit => self.links.set_client_partition(episode.nodes, true),
            Fault::Chase => self.set_chase_active(true),
            _ => {
                let end = self.now + episode.lasts;
                for id in episode.nodes.iter() {
                    self.inject_fault(&episode, usize::from(id.0), end)?;
                }
            }
        }
        self.update_leader_reachability();
        Ok(())
    }

    /// Injects an episode's fault at one node.
    fn inject_fault(&mut self, episode: &Episode, node: usize, end: Time) -> Result<(), Violation> {
        match episode.fault {
            Fault::Kill => self.kill_process(node, end),
            Fault::PowerLoss | Fault::PowerLossSome | Fault::PowerLossAll => self.cut_power(node, end),
            Fault::FlippedByte => {
                self.cut_power(node, end);
                self.corrupt_log(node);
            }
            Fault::FlippedState => {
                self.cut_power(node, end);
                self.corrupt_state(node);
            }
            Fault::LostSegment | Fault::LostState => {
                self.cut_power(node, end);
                self.lose_files(node, episode.fault);
            }
            Fault::MixedVersions => self.switch_version(node, true),
            Fault::CrashAtWrite => self.nodes[node].planned_crash = Some((CrashPoint::AfterWrite, end)),
            Fault::CrashAtSync => self.nodes[node].planned_crash = Some((CrashPoint::AfterSync, end)),
            Fault::Pause => self.nodes[node].is_paused = true,
            Fault::Suspend => {
                let now = self.now;
                let node = &mut self.nodes[node];
                (node.is_paused, node.suspended_clock) = (true, Some(node.clock.read(now)));
            }
            Fault::Stop => return self.request_shutdown(node, end),
            Fault::SlowDisk => self.nodes[node].sync_slowdown = 1 + episode.strength,
            Fault::SlowEngine => self.nodes[node].engine_slowdown = 1 + episode.strength,
            Fault::StalledDisk => self.nodes[node].stalled_until = end,
            Fault::FullDisk => {
                self.nodes[node].is_disk_full = true;
                self.with_disk(node, |disk| disk.set_capacity_bytes(disk.used_bytes()));
            }
            Fault::FailedSync if self.nodes[node].process.is_some() => self.with_disk(node, MemDisk::fail_next_sync),
            Fault::ShortWrite if self.nodes[node].process.is_some() => {
                let bytes = self.rng.below(8_192);
                self.with_disk(node, |disk| disk.inject_write_fault(WriteFault::Short { bytes }));
            }
            Fault::FailedSync | Fault::ShortWrite => {}
            Fault::LostWrite | Fault::MisdirectedWrite => self.plan_silent_fault(node, episode.fault),
            Fault::ClockJump => self.jump_wall_clock(node, episode.strength),
            Fault::Drift => {
                let drift_max = i64::from(episode.strength) * 1_000;
                let drift = self.rng.below(2 * drift_max as u64) as i64 - drift_max;
                self.nodes[node].clock.set_drift(self.now, drift);
                self.schedule_wake(node);
            }
            _ => unreachable!("{} is not a per-node fault", episode.fault),
        }
        Ok(())
    }

    /// Injects a recurring fault once more, and schedules the next repetition.
    pub(crate) fn repeat_episode(&mut self, episode_index: usize) -> Result<(), Violation> {
        let Some(ActiveEpisode { episode, positions }) = self.active_episodes[episode_index].clone() else { return Ok(()) };
        let end = Time(1_000_000_000) + episode.start + episode.lasts;
        if self.is_healed || self.now >= end {
            return Ok(());
        }
        match episode.fault {
            Fault::Flap => {
                let period = (episode.lasts / (2 + episode.strength / 10)).max(Duration::from_millis(1));
                let is_cut = (self.now.since(Time(1_000_000_000) + episode.start).as_nanos() / period.as_nanos()).is_multiple_of(2);
                self.links.set_flapping_partition(episode_index, &episode, &positions, is_cut);
                self.update_leader_reachability();
                self.schedule_after(period, Event::RepeatEpisode(episode_index));
            }
            Fault::CrashLoop => {
                for id in episode.nodes.iter() {
                    let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 30_000));
                    self.cut_power(usize::from(id.0), restart_at);
                    self.schedule_at(restart_at, Event::Restart { node: usize::from(id.0) });
                }
                let interval = Duration::from_micros(self.rng.between(30_000, 400_000));
                self.schedule_after(interval, Event::RepeatEpisode(episode_index));
            }
            Fault::Suspicion => {
                let members = self.member_machines();
                let peer = members[self.rng.below(members.len() as u64) as usize];
                for node in episode.nodes.iter().map(|id| usize::from(id.0)).filter(|&node| node != peer) {
                    self.schedule_after(Duration::ZERO, Event::PeerHint { node, peer, health: Health::Down });
                    self.schedule_after(Duration::from_millis(5), Event::PeerHint { node, peer, health: Health::Up });
                }
                let interval = self.rng.between(1_000, 1_000 + 2_000 * u64::from(101 - episode.strength));
                self.schedule_after(Duration::from_micros(interval), Event::RepeatEpisode(episode_index));
            }
            Fault::Upgrade => {
                self.upgrade_one_node();
                let interval = Duration::from_micros(self.rng.between(20_000, 400_000));
                self.schedule_after(interval, Event::RepeatEpisode(episode_index));
            }
            Fault::LostDisk => self.lose_disk_or_wait(episode_index, &episode),
            Fault::OldCopy | Fault::RecentCopy => self.advance_old_copy_episode(episode_index, &episode),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn end_episode(&mut self, episode_index: usize) -> Result<(), Violation> {
        if self.is_healed {
            return Ok(());
        }
        let Some(ActiveEpisode { episode, positions }) = self.active_episodes[episode_index].take() else { return Ok(()) };
        self.trace_note(episode.nodes.iter().next().map_or(0, |id| usize::from(id.0)), || format!("ends: {}", episode.fault));
        match episode.fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale => self.links.set_message_faults(&episode, false),
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain => self.links.set_partition(&episode, &positions, false),
            Fault::Flap => self.links.set_flapping_partition(episode_index, &episode, &positions, false),
            Fault::LostDisk => self.heal_partition(episode_index),
            Fault::ClientSplit => self.links.set_client_partition(episode.nodes, false),
            Fault::Chase => self.set_chase_active(false),
            _ => {
                for id in episode.nodes.iter() {
                    self.remove_fault(&episode, usize::from(id.0))?;
                }
            }
        }
        Ok(())
    }

    /// Ends an episode's effect on one node.
    fn remove_fault(&mut self, episode: &Episode, node: usize) -> Result<(), Violation> {
        match episode.fault {
            Fault::Pause | Fault::Suspend if self.nodes[node].is_paused => self.resume_node(node),
            Fault::SlowDisk => self.nodes[node].sync_slowdown = 1,
            Fault::SlowEngine => self.nodes[node].engine_slowdown = 1,
            Fault::FullDisk => {
                self.nodes[node].is_disk_full = false;
                self.with_disk(node, |disk| disk.set_capacity_bytes(u64::MAX));
                self.retry_full_log(node);
            }
            Fault::ClockJump => self.jump_wall_clock(node, episode.strength),
            Fault::Drift => {
                self.nodes[node].clock.set_drift(self.now, 0);
                self.schedule_wake(node);
            }
            Fault::CrashAtWrite | Fault::CrashAtSync => {
                self.nodes[node].planned_crash = None;
                return self.restart_node(node);
            }
            Fault::LostWrite | Fault::MisdirectedWrite => self.expose_silent_fault(node, Duration::from_millis(20)),
            Fault::MixedVersions => self.switch_version(node, false),
            Fault::Kill | Fault::Stop | Fault::CrashLoop => return self.restart_node(node),
            Fault::FlippedByte | Fault::FlippedState | Fault::LostSegment | Fault::LostState => return self.restart_node(node),
            Fault::PowerLoss | Fault::PowerLossSome | Fault::PowerLossAll => return self.restart_node(node),
            _ => {}
        }
        Ok(())
    }

    /// Heals all faults. Nodes that are down restart within an election timeout.
    pub(crate) fn heal_all_faults(&mut self) -> Result<(), Violation> {
        self.trace_note(0, || "all faults are healed".to_owned());
        self.end_chase();
        self.disk_loss_partitions.clear();
        self.links.heal();
        for node_index in 0..self.nodes.len() {
            let now = self.now;
            let node = &mut self.nodes[node_index];
            (node.sync_slowdown, node.engine_slowdown, node.stalled_until) = (1, 1, now);
            (node.planned_crash, node.down_until, node.is_disk_full) = (None, now, false);
            node.clock.set_drift(now, 0);
            self.with_disk(node_index, |disk| disk.set_capacity_bytes(u64::MAX));
            self.retry_full_log(node_index);
            if self.nodes[node_index].is_paused {
                self.resume_node(node_index);
            }
            if self.nodes[node_index].runs_other_version {
                self.switch_version(node_index, false);
            }
            if self.nodes[node_index].feature_level < FEATURE_LEVEL {
                self.restart_at_level(node_index, FEATURE_LEVEL);
            }
            self.expose_silent_fault(node_index, self.schedule.tuning.election);
            self.schedule_wake(node_index);
            if self.nodes[node_index].process.is_none() {
                let delay = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64));
                self.schedule_after(delay, Event::Restart { node: node_index });
            }
        }
        self.start_liveness_checks();
        Ok(())
    }

    /// Starts a node if it is down and no fault keeps it down.
    pub(crate) fn restart_node(&mut self, node_index: usize) -> Result<(), Violation> {
        let node = &self.nodes[node_index];
        if node.process.is_some() || node.is_damaged || node.is_paused || !node.may_start() {
            return Ok(());
        }
        if node.down_until > self.now {
            let at = node.down_until;
            self.schedule_at(at, Event::Restart { node: node_index });
            return Ok(());
        }
        self.start_process(node_index)?;
        self.notify_peers(node_index, Health::Up, 900_000);
        Ok(())
    }

    /// Notifies most peers that their connection to a node was reset or established.
    pub(crate) fn notify_peers(&mut self, peer: usize, health: Health, per_million: u32) {
        for node in (0..self.nodes.len()).filter(|&node| node != peer) {
            let is_notified = !self.links.is_cut(peer, node) && self.nodes[node].is_member() && self.rng.chance(per_million);
            if is_notified {
                let delay = self.schedule.network.one_way[peer][node];
                self.schedule_after(delay, Event::PeerHint { node, peer, health });
            }
        }
    }

    /// Kills a node's process. The operating system and its page cache survive.
    pub(crate) fn kill_process(&mut self, node: usize, down_until: Time) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.trace_note(node, || "is killed".to_owned());
        self.drop_held_requests(node);
        self.nodes[node].down_until = down_until;
        (self.nodes[node].is_paused, self.nodes[node].suspended_clock) = (false, None);
        self.stop_process(node);
        if let Some(disk) = &mut self.nodes[node].disk {
            disk.restart();
        }
        self.notify_peers(node, Health::Down, 800_000);
    }

    pub(crate) fn cut_power(&mut self, node: usize, down_until: Time) {
        self.drop_held_requests(node);
        self.nodes[node].down_until = down_until;
        (self.nodes[node].is_paused, self.nodes[node].suspended_clock) = (false, None);
        self.lose_power(node);
        self.notify_peers(node, Health::Down, 300_000);
    }

    /// Requests a graceful shutdown; the process exits a little later.
    fn request_shutdown(&mut self, node: usize, down_until: Time) -> Result<(), Violation> {
        let Some(process) = &mut self.nodes[node].process else { return Ok(()) };
        process.is_stopping = true;
        let boot = self.nodes[node].boot_count;
        self.nodes[node].down_until = down_until;
        let delay = Duration::from_micros(self.rng.between(1_000, 200_000)).min(down_until.since(self.now));
        self.schedule_after(delay, Event::Exit { node, boot });
        if self.nodes[node].is_paused {
            return Ok(());
        }
        let replicas = self.nodes[node].process.iter_mut().flat_map(|process| process.drivers.iter_mut().flatten());
        replicas.for_each(|driver| driver.offer(ReplicaEvent::Shutdown));
        self.request_step(node)
    }

    pub(crate) fn finish_shutdown(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if self.is_running(node, boot) && self.nodes[node].process.as_ref().is_some_and(|process| process.is_stopping) {
            let down_until = self.nodes[node].down_until;
            self.kill_process(node, down_until);
            self.schedule_after(down_until.since(self.now), Event::Restart { node });
        }
        Ok(())
    }

    /// Drops the operator's requests that were held for a process that has ended.
    pub(crate) fn drop_held_requests(&mut self, node: usize) {
        for request in self.take_held_requests(node) {
            self.mark_undelivered(request.group, request.requester, request.attempt);
        }
    }

    /// Makes a wall clock jump by some seconds, or by an hour or more.
    fn jump_wall_clock(&mut self, node: usize, strength: u32) {
        let jump_max_ms = u64::from(strength) * if strength > 66 { 100_000 } else { 100 };
        self.nodes[node].wall_offset_ms += self.rng.below(2 * jump_max_ms) as i64 - jump_max_ms as i64;
    }

    pub(crate) fn with_disk(&mut self, node: usize, action: impl FnOnce(&mut MemDisk)) {
        let node = &mut self.nodes[node];
        if let Some(process) = &mut node.process {
            action(process.log.disk_mut());
        } else if let Some(disk) = &mut node.disk {
            action(disk);
        }
    }

    /// Retries writing to a log that was full.
    fn retry_full_log(&mut self, node_index: usize) {
        if let Some(process) = &mut self.nodes[node_index].process
            && process.log.refill_spares().is_err()
        {
            self.stop_on_disk_error(node_index, "the log failed");
        }
    }

    /// Restarts a node with the incompatible version, or with the original one.
    fn switch_version(&mut self, node: usize, runs_other_version: bool) {
        let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 50_000));
        self.kill_process(node, restart_at);
        self.nodes[node].runs_other_version = runs_other_version;
        self.schedule_at(restart_at, Event::Restart { node });
    }

    /// Upgrades one node that runs the older release. While several still run it, an upgraded node may be rolled back instead. That node is
    /// upgraded again before the others, so the group cannot raise its feature level in the meantime.
    fn upgrade_one_node(&mut self) {
        let (old_nodes, upgraded_nodes): (Vec<usize>, Vec<usize>) =
            self.member_machines().into_iter().partition(|&node| self.nodes[node].feature_level < FEATURE_LEVEL);
        if old_nodes.is_empty() {
            return;
        }
        let rolled_back_node = old_nodes.iter().copied().find(|&node| self.nodes[node].is_rolled_back);
        if rolled_back_node.is_none() && old_nodes.len() > 1 && !upgraded_nodes.is_empty() && self.rng.chance(300_000) {
            let node = upgraded_nodes[self.rng.below(upgraded_nodes.len() as u64) as usize];
            self.coverage.insert("program taken back");
            self.restart_at_level(node, self.schedule.initial_feature_level());
            self.nodes[node].is_rolled_back = true;
            return;
        }
        let node = rolled_back_node.unwrap_or_else(|| old_nodes[self.rng.below(old_nodes.len() as u64) as usize]);
        self.restart_at_level(node, FEATURE_LEVEL);
    }

    fn restart_at_level(&mut self, node: usize, level: u32) {
        let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 50_000));
        self.trace_note(node, || format!("switches to a release with feature level {level}"));
        self.kill_process(node, restart_at);
        (self.nodes[node].feature_level, self.nodes[node].is_rolled_back) = (level, false);
        self.schedule_at(restart_at, Event::Restart { node });
    }
}
