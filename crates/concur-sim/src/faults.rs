//! Faults at work: what an episode does when it begins, while it lasts, and when it ends.

mod chase;
mod damage;
mod disks;

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, Fault};
use crate::world::World;
use crate::world::events::Thing;
use crate::world::node::Point;
use crate::world::struck::Struck;
use concur_core::{Health, ReplicaId, ReplicaSet, Time};
use concur_peers::FEATURE_LEVEL;
use concur_replica::Event;
use concur_store::log::{MemDisk, WriteFault};
use std::time::Duration;

impl World<'_> {
    /// The machines that are members, or were lately.
    pub(crate) fn present(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].is_member()).collect()
    }

    /// The nodes that an episode strikes. It was drawn before the membership was known.
    fn strikes(&self, episode: &Episode) -> Struck {
        let present = self.present();
        let places: Vec<usize> =
            (0..self.nodes.len()).map(|node| present.iter().position(|&other| other == node).unwrap_or(node % present.len())).collect();
        let meant = |id: ReplicaId| usize::from(id.0) % present.len();
        let meant: Vec<usize> = episode.nodes.iter().map(meant).collect();
        let everyone = episode.nodes.len() == self.schedule.replicas;
        let apart = matches!(episode.fault, Fault::Split | Fault::OneWay | Fault::Flap | Fault::ClientSplit);
        let mine = |node: &usize| everyone || (meant.contains(&places[*node]) && (apart || self.nodes[*node].is_member()));
        let nodes: ReplicaSet = (0..self.nodes.len()).filter(mine).map(|node| ReplicaId(node as u8)).collect();
        Struck { episode: Episode { nodes, ..episode.clone() }, places }
    }

    pub(crate) fn begin_episode(&mut self, index: usize) -> Result<(), Violation> {
        if self.healed {
            return Ok(());
        }
        let struck = self.strikes(&self.schedule.episodes[index]);
        self.struck[index] = Some(struck.clone());
        let Struck { episode, places } = struck;
        if !episode.fault.is_of_epochs() && !episode.fault.is_lie() && episode.fault != Fault::RecentCopy {
            self.met.insert(episode.fault.name());
        }
        self.note_world(episode.nodes.iter().next().map_or(0, |id| usize::from(id.0)), || format!("begins: {episode}"));
        match episode.fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale => self.links.noise(&episode, true),
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain => self.links.cut(&episode, &places, true),
            Fault::Flap | Fault::CrashLoop | Fault::Suspicion | Fault::Upgrade => self.again(index)?,
            Fault::LostDisk | Fault::OldCopy | Fault::RecentCopy => self.again(index)?,
            Fault::ClientSplit => self.links.cut_clients(episode.nodes, true),
            Fault::Chase => self.chase(true),
            _ => {
                let end = self.now + episode.lasts;
                for id in episode.nodes.iter() {
                    self.strike(&episode, usize::from(id.0), end)?;
                }
            }
        }
        self.note_cuts();
        Ok(())
    }

    /// An episode strikes one node.
    fn strike(&mut self, episode: &Episode, node: usize, end: Time) -> Result<(), Violation> {
        match episode.fault {
            Fault::Kill => self.kill(node, end),
            Fault::PowerLoss | Fault::PowerLossSome | Fault::PowerLossAll => self.cut_power(node, end),
            Fault::FlippedByte => {
                self.cut_power(node, end);
                self.flip(node);
            }
            Fault::FlippedState => {
                self.cut_power(node, end);
                self.flip_state(node);
            }
            Fault::LostSegment | Fault::LostState => {
                self.cut_power(node, end);
                self.lose_files(node, episode.fault);
            }
            Fault::MixedVersions => self.change_program(node, true),
            Fault::CrashAtWrite => self.nodes[node].crash_at = Some((Point::Written, end)),
            Fault::CrashAtSync => self.nodes[node].crash_at = Some((Point::Synced, end)),
            Fault::Pause => self.nodes[node].paused = true,
            Fault::Suspend => {
                let now = self.now;
                let node = &mut self.nodes[node];
                (node.paused, node.suspended) = (true, Some(node.clock.read(now)));
            }
            Fault::Stop => return self.ask_to_stop(node, end),
            Fault::SlowDisk => self.nodes[node].sync_factor = 1 + episode.strength,
            Fault::SlowEngine => self.nodes[node].engine_factor = 1 + episode.strength,
            Fault::StalledDisk => self.nodes[node].stalled_until = end,
            Fault::FullDisk => {
                self.nodes[node].disk_full = true;
                self.with_disk(node, |disk| disk.set_capacity_bytes(disk.used_bytes()));
            }
            Fault::FailedSync if self.nodes[node].process.is_some() => self.with_disk(node, MemDisk::fail_next_sync),
            Fault::ShortWrite if self.nodes[node].process.is_some() => {
                let bytes = self.rng.below(8_192);
                self.with_disk(node, |disk| disk.spoil_next_write(WriteFault::Short { bytes }));
            }
            Fault::FailedSync | Fault::ShortWrite => {}
            Fault::LostWrite | Fault::MisdirectedWrite => self.plan_lie(node, episode.fault),
            Fault::ClockJump => self.jump(node, episode.strength),
            Fault::Drift => {
                let most = i64::from(episode.strength) * 1_000;
                let drift = self.rng.below(2 * most as u64) as i64 - most;
                self.nodes[node].clock.drift(self.now, drift);
                self.set_wake(node);
            }
            _ => unreachable!("{} does not strike nodes one by one", episode.fault),
        }
        Ok(())
    }

    /// An episode that strikes again and again does so, and plans the next time.
    pub(crate) fn again(&mut self, index: usize) -> Result<(), Violation> {
        let Some(Struck { episode, places }) = self.struck[index].clone() else { return Ok(()) };
        let end = Time(1_000_000_000) + episode.start + episode.lasts;
        if self.healed || self.now >= end {
            return Ok(());
        }
        match episode.fault {
            Fault::Flap => {
                let period = (episode.lasts / (2 + episode.strength / 10)).max(Duration::from_millis(1));
                let on = (self.now.since(Time(1_000_000_000) + episode.start).as_nanos() / period.as_nanos()).is_multiple_of(2);
                self.links.flap(index, &episode, &places, on);
                self.note_cuts();
                self.after(period, Thing::Again(index));
            }
            Fault::CrashLoop => {
                for id in episode.nodes.iter() {
                    let up_again = self.now + Duration::from_micros(self.rng.between(1_000, 30_000));
                    self.cut_power(usize::from(id.0), up_again);
                    self.at(up_again, Thing::Restart { node: usize::from(id.0) });
                }
                let next = Duration::from_micros(self.rng.between(30_000, 400_000));
                self.after(next, Thing::Again(index));
            }
            Fault::Suspicion => {
                let present = self.present();
                let about = present[self.rng.below(present.len() as u64) as usize];
                for node in episode.nodes.iter().map(|id| usize::from(id.0)).filter(|&node| node != about) {
                    self.after(Duration::ZERO, Thing::Hint { node, about, health: Health::Down });
                    self.after(Duration::from_millis(5), Thing::Hint { node, about, health: Health::Up });
                }
                let next = self.rng.between(1_000, 1_000 + 2_000 * u64::from(101 - episode.strength));
                self.after(Duration::from_micros(next), Thing::Again(index));
            }
            Fault::Upgrade => {
                self.upgrade_somebody();
                let next = Duration::from_micros(self.rng.between(20_000, 400_000));
                self.after(next, Thing::Again(index));
            }
            Fault::LostDisk => self.lose_disk_or_wait(index, &episode),
            Fault::OldCopy | Fault::RecentCopy => self.copy_or_put_back(index, &episode),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn end_episode(&mut self, index: usize) -> Result<(), Violation> {
        if self.healed {
            return Ok(());
        }
        let Some(Struck { episode, places }) = self.struck[index].take() else { return Ok(()) };
        self.note_world(episode.nodes.iter().next().map_or(0, |id| usize::from(id.0)), || format!("ends: {}", episode.fault));
        match episode.fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale => self.links.noise(&episode, false),
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain => self.links.cut(&episode, &places, false),
            Fault::Flap => self.links.flap(index, &episode, &places, false),
            Fault::LostDisk => self.mend_cut(index),
            Fault::ClientSplit => self.links.cut_clients(episode.nodes, false),
            Fault::Chase => self.chase(false),
            _ => {
                for id in episode.nodes.iter() {
                    self.relent(&episode, usize::from(id.0))?;
                }
            }
        }
        Ok(())
    }

    /// Ends an episode's effect on one node.
    fn relent(&mut self, episode: &Episode, node: usize) -> Result<(), Violation> {
        match episode.fault {
            Fault::Pause | Fault::Suspend if self.nodes[node].paused => self.resume(node),
            Fault::SlowDisk => self.nodes[node].sync_factor = 1,
            Fault::SlowEngine => self.nodes[node].engine_factor = 1,
            Fault::FullDisk => {
                self.nodes[node].disk_full = false;
                self.with_disk(node, |disk| disk.set_capacity_bytes(u64::MAX));
                self.refill(node);
            }
            Fault::ClockJump => self.jump(node, episode.strength),
            Fault::Drift => {
                self.nodes[node].clock.drift(self.now, 0);
                self.set_wake(node);
            }
            Fault::CrashAtWrite | Fault::CrashAtSync => {
                self.nodes[node].crash_at = None;
                return self.restart(node);
            }
            Fault::LostWrite | Fault::MisdirectedWrite => self.find_lie(node, Duration::from_millis(20)),
            Fault::MixedVersions => self.change_program(node, false),
            Fault::Kill | Fault::Stop | Fault::CrashLoop => return self.restart(node),
            Fault::FlippedByte | Fault::FlippedState | Fault::LostSegment | Fault::LostState => return self.restart(node),
            Fault::PowerLoss | Fault::PowerLossSome | Fault::PowerLossAll => return self.restart(node),
            _ => {}
        }
        Ok(())
    }

    /// Everything is healed: what is down comes up within an election timeout.
    pub(crate) fn heal(&mut self) -> Result<(), Violation> {
        self.note_world(0, || "everything is healed".to_owned());
        self.end_chase();
        self.turns.clear();
        self.links.heal();
        for index in 0..self.nodes.len() {
            let now = self.now;
            let node = &mut self.nodes[index];
            (node.sync_factor, node.engine_factor, node.stalled_until) = (1, 1, now);
            (node.crash_at, node.down_until, node.disk_full) = (None, now, false);
            node.clock.drift(now, 0);
            self.with_disk(index, |disk| disk.set_capacity_bytes(u64::MAX));
            self.refill(index);
            if self.nodes[index].paused {
                self.resume(index);
            }
            if self.nodes[index].foreign {
                self.change_program(index, false);
            }
            if self.nodes[index].level < FEATURE_LEVEL {
                self.run_program_of(index, FEATURE_LEVEL);
            }
            self.find_lie(index, self.schedule.tuning.election);
            self.set_wake(index);
            if self.nodes[index].process.is_none() {
                let later = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64));
                self.after(later, Thing::Restart { node: index });
            }
        }
        self.healed_now();
        Ok(())
    }

    /// Starts a node if it is down and may come up.
    pub(crate) fn restart(&mut self, index: usize) -> Result<(), Violation> {
        let node = &self.nodes[index];
        if node.process.is_some() || node.damaged || node.paused || !node.may_start() {
            return Ok(());
        }
        if node.down_until > self.now {
            let at = node.down_until;
            self.at(at, Thing::Restart { node: index });
            return Ok(());
        }
        self.start(index)?;
        self.tell_peers(index, Health::Up, 900_000);
        Ok(())
    }

    /// Peers notice that a connection to a node was reset or made, most of the time.
    pub(crate) fn tell_peers(&mut self, about: usize, health: Health, per_million: u32) {
        for node in (0..self.nodes.len()).filter(|&node| node != about) {
            let hears = !self.links.is_cut(about, node) && self.nodes[node].is_member() && self.rng.chance(per_million);
            if hears {
                let delay = self.schedule.network.one_way[about][node];
                self.after(delay, Thing::Hint { node, about, health });
            }
        }
    }

    /// The process is killed; the system and its caches go on.
    pub(crate) fn kill(&mut self, node: usize, until: Time) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.note_world(node, || "is killed".to_owned());
        self.drop_held(node);
        self.nodes[node].down_until = until;
        (self.nodes[node].paused, self.nodes[node].suspended) = (false, None);
        self.stop_process(node);
        if let Some(disk) = &mut self.nodes[node].disk {
            disk.restart();
        }
        self.tell_peers(node, Health::Down, 800_000);
    }

    pub(crate) fn cut_power(&mut self, node: usize, until: Time) {
        self.drop_held(node);
        self.nodes[node].down_until = until;
        (self.nodes[node].paused, self.nodes[node].suspended) = (false, None);
        self.lose_power(node);
        self.tell_peers(node, Health::Down, 300_000);
    }

    /// The process is asked to stop, and does after a while.
    fn ask_to_stop(&mut self, node: usize, until: Time) -> Result<(), Violation> {
        let Some(process) = &mut self.nodes[node].process else { return Ok(()) };
        process.stopping = true;
        let boot = self.nodes[node].boot;
        self.nodes[node].down_until = until;
        let later = Duration::from_micros(self.rng.between(1_000, 200_000)).min(until.since(self.now));
        self.after(later, Thing::Exit { node, boot });
        if self.nodes[node].paused {
            return Ok(());
        }
        let replicas = self.nodes[node].process.iter_mut().flat_map(|process| process.replicas.iter_mut().flatten());
        replicas.for_each(|running| running.offer(Event::Leave));
        self.take_turn(node)
    }

    pub(crate) fn exit(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if self.is_running(node, boot) && self.nodes[node].process.as_ref().is_some_and(|process| process.stopping) {
            let until = self.nodes[node].down_until;
            self.kill(node, until);
            self.after(until.since(self.now), Thing::Restart { node });
        }
        Ok(())
    }

    /// Drops the events that waited for a process that is gone.
    pub(crate) fn drop_held(&mut self, node: usize) {
        for sent in self.take_held_requests(node) {
            self.never_came(sent.group, sent.by, sent.attempt);
        }
    }

    /// Makes a wall clock jump by some seconds, or by an hour and more.
    fn jump(&mut self, node: usize, strength: u32) {
        let most = u64::from(strength) * if strength > 66 { 100_000 } else { 100 };
        self.nodes[node].wall_offset_ms += self.rng.below(2 * most) as i64 - most as i64;
    }

    pub(crate) fn with_disk(&mut self, node: usize, hurt: impl FnOnce(&mut MemDisk)) {
        let node = &mut self.nodes[node];
        if let Some(process) = &mut node.process {
            hurt(process.log.disk_mut());
        } else if let Some(disk) = &mut node.disk {
            hurt(disk);
        }
    }

    /// Retries writing to a log that was full.
    fn refill(&mut self, index: usize) {
        if let Some(process) = &mut self.nodes[index].process
            && process.log.refill().is_err()
        {
            self.die(index, "the log failed");
        }
    }

    /// A node is stopped, and started again with a program of another version, or of the first.
    fn change_program(&mut self, node: usize, foreign: bool) {
        let up_again = self.now + Duration::from_micros(self.rng.between(1_000, 50_000));
        self.kill(node, up_again);
        self.nodes[node].foreign = foreign;
        self.at(up_again, Thing::Restart { node });
    }

    /// One of those that run an older program gets the new one. While several do, one that has the new one may go back: it is upgraded
    /// again before the others are, so that the group cannot have raised its level meanwhile.
    fn upgrade_somebody(&mut self) {
        let (old, new): (Vec<usize>, Vec<usize>) = self.present().into_iter().partition(|&node| self.nodes[node].level < FEATURE_LEVEL);
        if old.is_empty() {
            return;
        }
        let back = old.iter().copied().find(|&node| self.nodes[node].went_back);
        if back.is_none() && old.len() > 1 && !new.is_empty() && self.rng.chance(300_000) {
            let node = new[self.rng.below(new.len() as u64) as usize];
            self.met.insert("program taken back");
            self.run_program_of(node, self.schedule.first_level());
            self.nodes[node].went_back = true;
            return;
        }
        let node = back.unwrap_or_else(|| old[self.rng.below(old.len() as u64) as usize]);
        self.run_program_of(node, FEATURE_LEVEL);
    }

    fn run_program_of(&mut self, node: usize, level: u32) {
        let up_again = self.now + Duration::from_micros(self.rng.between(1_000, 50_000));
        self.note_world(node, || format!("goes over to a program of feature level {level}"));
        self.kill(node, up_again);
        (self.nodes[node].level, self.nodes[node].went_back) = (level, false);
        self.at(up_again, Thing::Restart { node });
    }
}
