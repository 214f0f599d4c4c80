//! The faults of machines and links: the effects of an episode when it begins and when it ends.

use crate::checkers::ledger::Violation;
use crate::cluster::events::MachineEvent;
use crate::cluster::node::CrashPoint;
use crate::cluster::{ActiveEpisode, Cluster, Mode};
use crate::fault::{Episode, Fault};
use concur_base::{Health, ReplicaId, ReplicaSet, Time};
use concur_peers::FEATURE_LEVEL;
use concur_replica::Event as ReplicaEvent;
use concur_store::log::{MemDisk, WriteFault};
use std::time::Duration;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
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

    /// Schedules the episodes, whose times count from now.
    pub fn schedule_episodes(&mut self) {
        for (index, episode) in self.schedule.episodes.iter().enumerate() {
            self.schedule_after(episode.start, MachineEvent::BeginEpisode(index));
            self.schedule_after(episode.start + episode.lasts, MachineEvent::EndEpisode(index));
        }
    }

    /// Whether an episode of this fault is active at a node.
    pub fn is_affected(&self, node: usize, fault: Fault) -> bool {
        let mut episodes = self.active_episodes.iter().flatten().map(|active| &active.episode);
        !self.is_healed && episodes.any(|episode| episode.fault == fault && episode.nodes.contains(ReplicaId(node as u8)))
    }

    /// Whether a fault that may occur at any opportunity during its episode occurs now.
    pub fn strikes(&mut self, node: usize, fault: Fault, per_million: u32) -> bool {
        let has_struck = self.is_affected(node, fault) && self.rng.chance(per_million);
        self.coverage.extend(has_struck.then(|| fault.name()));
        has_struck
    }

    pub(super) fn begin_episode(&mut self, episode_index: usize) -> Result<(), Violation> {
        if self.is_healed {
            return Ok(());
        }
        let active_episode = self.resolve_episode(&self.schedule.episodes[episode_index]);
        self.active_episodes[episode_index] = Some(active_episode.clone());
        self.trace_note(active_episode.episode.first_node(), || format!("begins: {}", active_episode.episode));
        M::begin_fault(self, episode_index, &active_episode)
    }

    pub fn begin_machine_fault(&mut self, ActiveEpisode { episode, positions }: &ActiveEpisode) -> Result<(), Violation> {
        self.coverage.extend((!episode.fault.is_silent_write_fault()).then(|| episode.fault.name()));
        match episode.fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale => self.links.set_message_faults(episode, true),
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain => self.links.set_partition(episode, positions, true),
            Fault::ClientSplit => self.links.set_client_partition(episode.nodes, true),
            _ => {
                let end = self.now + episode.lasts;
                for id in episode.nodes.iter() {
                    self.inject_fault(episode, usize::from(id.0), end)?;
                }
            }
        }
        self.announce_connections();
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

    pub(crate) fn end_episode(&mut self, episode_index: usize) -> Result<(), Violation> {
        if self.is_healed {
            return Ok(());
        }
        let Some(active) = self.active_episodes[episode_index].take() else { return Ok(()) };
        self.trace_note(active.episode.first_node(), || format!("ends: {}", active.episode.fault));
        M::end_fault(self, episode_index, &active)
    }

    pub(crate) fn end_machine_fault(&mut self, ActiveEpisode { episode, positions }: &ActiveEpisode) -> Result<(), Violation> {
        self.announce_connections();
        match episode.fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale => self.links.set_message_faults(episode, false),
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain => self.links.set_partition(episode, positions, false),
            Fault::ClientSplit => self.links.set_client_partition(episode.nodes, false),
            _ => {
                for id in episode.nodes.iter() {
                    self.remove_fault(episode, usize::from(id.0))?;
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
    pub fn heal_machines(&mut self) {
        self.trace_note(0, || "all faults are healed".to_owned());
        self.announce_connections();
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
                self.schedule_after(delay, MachineEvent::Restart { node: node_index });
            }
        }
        self.is_healed = true;
    }

    /// Starts a node if it is down and no fault keeps it down.
    pub fn restart_node(&mut self, node_index: usize) -> Result<(), Violation> {
        let node = &self.nodes[node_index];
        if node.process.is_some() || node.is_damaged || node.is_paused || !node.may_start() {
            return Ok(());
        }
        if node.down_until > self.now {
            let at = node.down_until;
            self.schedule_at(at, MachineEvent::Restart { node: node_index });
            return Ok(());
        }
        self.start_process(node_index)?;
        self.notify_peers(node_index, Health::Up, 900_000);
        Ok(())
    }

    /// Kills a node's process. The operating system and its page cache survive.
    pub fn kill_process(&mut self, node: usize, down_until: Time) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.trace_note(node, || "is killed".to_owned());
        self.nodes[node].down_until = down_until;
        (self.nodes[node].is_paused, self.nodes[node].suspended_clock) = (false, None);
        self.stop_process(node);
        if let Some(disk) = &mut self.nodes[node].disk {
            disk.restart();
        }
        self.notify_peers(node, Health::Down, 800_000);
    }

    pub fn cut_power(&mut self, node: usize, down_until: Time) {
        self.nodes[node].down_until = down_until;
        (self.nodes[node].is_paused, self.nodes[node].suspended_clock) = (false, None);
        self.lose_power(node);
        self.notify_peers(node, Health::Down, 300_000);
    }

    /// Requests a graceful shutdown; the process exits a little later.
    fn request_shutdown(&mut self, node: usize, down_until: Time) -> Result<(), Violation> {
        if self.nodes[node].process.is_none() {
            return Ok(());
        }
        let boot = self.nodes[node].boot_count;
        self.nodes[node].down_until = down_until;
        let delay = Duration::from_micros(self.rng.between(1_000, 200_000)).min(down_until.since(self.now));
        self.schedule_after(delay, MachineEvent::Exit { node, boot });
        if self.nodes[node].is_paused {
            return Ok(());
        }
        let replicas = self.nodes[node].process.iter_mut().flat_map(|process| process.drivers.iter_mut().flatten());
        replicas.for_each(|driver| driver.offer(ReplicaEvent::Shutdown));
        self.request_step(node)
    }

    pub(super) fn finish_shutdown(&mut self, node: usize) {
        let down_until = self.nodes[node].down_until;
        self.kill_process(node, down_until);
        self.schedule_after(down_until.since(self.now), MachineEvent::Restart { node });
    }

    /// Cuts a node's power, and restarts it after a random number of milliseconds.
    pub fn crash(&mut self, node: usize, min_ms: u64, max_ms: u64) {
        let restart_at = (self.now + self.random_millis(min_ms, max_ms)).max(self.nodes[node].down_until);
        self.cut_power(node, restart_at);
        self.schedule_at(restart_at, MachineEvent::Restart { node });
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
        self.schedule_at(restart_at, MachineEvent::Restart { node });
    }

    pub(crate) fn restart_at_level(&mut self, node: usize, level: u32) {
        let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 50_000));
        self.trace_note(node, || format!("switches to a release with feature level {level}"));
        self.kill_process(node, restart_at);
        (self.nodes[node].feature_level, self.nodes[node].is_rolled_back) = (level, false);
        self.schedule_at(restart_at, MachineEvent::Restart { node });
    }
}
