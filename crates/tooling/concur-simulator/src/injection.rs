//! The faults that only an ordinary run has: those that recur, and those that depend on its groups' members and leaders.

mod ambush;
mod chase;
mod disk_loss;

use crate::checkers::ledger::Violation;
use crate::cluster::events::MachineEvent;
use crate::cluster::{ActiveEpisode, START_TIME};
use crate::fault::Fault;
use crate::world::World;
use crate::world::events::Event;
use concur_base::Health;
use concur_peers::FEATURE_LEVEL;
use std::time::Duration;

impl World<'_> {
    pub(crate) fn begin_fault(&mut self, episode_index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        let fault = active.episode.fault;
        match fault {
            Fault::LostDisk | Fault::OldCopy | Fault::RecentCopy => self.repeat_episode(episode_index)?,
            Fault::Flap | Fault::CrashLoop | Fault::Suspicion | Fault::Upgrade => {
                self.coverage.insert(fault.name());
                self.repeat_episode(episode_index)?;
            }
            Fault::Chase => {
                self.coverage.insert(fault.name());
                self.set_chase_active(true);
            }
            _ => self.begin_machine_fault(active)?,
        }
        self.update_leader_reachability();
        Ok(())
    }

    /// Heals all faults. From now on the liveness bounds apply to the clients' remaining operations.
    pub(crate) fn heal_all_faults(&mut self) -> Result<(), Violation> {
        self.end_chase();
        self.run.disk_loss_partitions.clear();
        self.heal_machines();
        self.run.groups.iter_mut().flat_map(|group| &mut group.clients).for_each(|client| client.reset_progress_timer(self.now));
        Ok(())
    }

    /// Injects a recurring fault once more, and schedules the next repetition.
    pub(crate) fn repeat_episode(&mut self, episode_index: usize) -> Result<(), Violation> {
        let Some(ActiveEpisode { episode, positions }) = self.active_episodes[episode_index].clone() else { return Ok(()) };
        let end = START_TIME + episode.start + episode.lasts;
        if self.is_healed || self.now >= end {
            return Ok(());
        }
        match episode.fault {
            Fault::Flap => {
                let period = (episode.lasts / (2 + episode.strength / 10)).max(Duration::from_millis(1));
                let is_cut = (self.now.since(START_TIME + episode.start).as_nanos() / period.as_nanos()).is_multiple_of(2);
                self.links.set_flapping_partition(episode_index, &episode, &positions, is_cut);
                self.update_leader_reachability();
                self.schedule_after(period, Event::RepeatEpisode(episode_index));
            }
            Fault::CrashLoop => {
                for id in episode.nodes.iter() {
                    let restart_at = self.now + Duration::from_micros(self.rng.between(1_000, 30_000));
                    self.cut_power(usize::from(id.0), restart_at);
                    self.schedule_at(restart_at, MachineEvent::Restart { node: usize::from(id.0) });
                }
                let interval = Duration::from_micros(self.rng.between(30_000, 400_000));
                self.schedule_after(interval, Event::RepeatEpisode(episode_index));
            }
            Fault::Suspicion => {
                let members = self.member_machines();
                let peer = members[self.rng.below(members.len() as u64) as usize];
                for node in episode.nodes.iter().map(|id| usize::from(id.0)).filter(|&node| node != peer) {
                    self.schedule_after(Duration::ZERO, MachineEvent::PeerHint { node, peer, health: Health::Down });
                    self.schedule_after(Duration::from_millis(5), MachineEvent::PeerHint { node, peer, health: Health::Up });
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
}
