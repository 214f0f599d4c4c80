//! The `chase` fault targets a node that has just made a rare transition: it became leader, recovered another node's work, or lost its
//! proposal. Defects in these paths show only if the next such event follows before all nodes have learned of this one.
//!
//! A *strike* isolates a node, either before any of its messages arrives or between two of them, often until the next strike. One node
//! after another is thus left with data that no other has. Sometimes the node also loses power. Sometimes half of the other nodes lose
//! power and restart at once, so they are asked again about anything that they failed to persist. With a leaderless protocol, the chase
//! often strikes a node again while it recovers from a power loss, and then keeps it isolated while the others finish without it; its
//! clients can still reach it.

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, split_episode};
use crate::world::World;
use crate::world::chase::{Chase, Strike};
use crate::world::events::Event;
use concur_core::{Epoch, Health, ReplicaId, ReplicaSet};
use concur_replica::{MemberState, Status};
use std::time::Duration;

/// The most crashes per run of nodes that are changing epoch or transferring state.
const RECONFIG_CRASHES_MAX: u32 = 12;

impl World<'_> {
    /// Begins or ends a chase episode.
    pub(crate) fn set_chase(&mut self, on: bool) {
        self.chase.strikes_twice = self.rng.chance(500_000) && !self.schedule.strategy.traits.has_leader;
        self.chase.episodes = if on { self.chase.episodes + 1 } else { self.chase.episodes.saturating_sub(1) };
        if self.chase.episodes == 0 {
            self.reconnect_isolated();
        }
    }

    /// Ends the chase when all faults are healed.
    pub(crate) fn end_chase(&mut self) {
        self.reconnect_isolated();
        self.chase = Chase::default();
    }

    /// Plans a strike on a node that leads at a new highest ballot.
    pub(crate) fn chase_leader(&mut self, group: usize, node: usize, epoch: Epoch, ballot: u64) {
        let highest = self.chase.ballots.entry(group).or_default();
        if self.chase.episodes > 0 && (epoch, ballot) > *highest {
            *highest = (epoch, ballot);
            self.plan_strike(node);
        }
    }

    /// Considers a strike after a node's transition: the rarer the transition, the likelier the strike. With a leader-based protocol,
    /// becoming leader is the main trigger.
    pub(crate) fn chase_transition(&mut self, group: usize, node: usize, name: &'static str) {
        if self.chase.episodes == 0 {
            return;
        }
        let count = self.chase.transition_counts.entry(name).or_default();
        *count += 1;
        let count = *count;
        self.chase.transitions_total += 1;
        let is_repeat_target = self.chase.repeat_target == Some(node);
        let odds = match (reconfig_crash_odds(name), self.groups[group].spec.strategy.traits.has_leader, self.chase.strikes_twice) {
            // Transitions of an epoch change are rare, and matter most.
            (Some(_), ..) => 1 + count / 4,
            (None, true, _) => count * 8,
            (None, false, false) => count.min(4),
            // The odds depend on the transition's share of all transitions. A second strike rarely follows a common one.
            (None, false, true) => 1 + count * (if is_repeat_target { 64 } else { 8 }) / self.chase.transitions_total,
        };
        if (is_repeat_target || self.now >= self.chase.quiet_until) && self.rng.below(odds) == 0 {
            let (least, most) = if self.chase.strikes_twice { (2, 4) } else { (0, 1) };
            let election = self.schedule.tuning.election.as_nanos() as u64;
            self.chase.quiet_until = self.now + Duration::from_nanos(self.rng.between(least * election, most * election));
            self.plan_strike(node);
        }
    }

    fn plan_strike(&mut self, node: usize) {
        let mut strike =
            [Strike::PowerLoss, Strike::Isolate, Strike::Isolate, Strike::CrashOthers, Strike::CrashOthers][self.rng.below(5) as usize];
        if self.chase.strikes_twice {
            // A node that lost power is struck again while it recovers, and then stays isolated for a long time.
            strike = if self.chase.repeat_target.take() == Some(node) { Strike::IsolateUntilNext } else { Strike::PowerLoss };
            self.chase.repeat_target = (strike == Strike::PowerLoss).then_some(node);
        }
        let delay_max = self.delay_max_from(node);
        let most = match self.rng.below(3) {
            // The others' loss of unsynced state matters only before the node's messages arrive.
            _ if strike == Strike::CrashOthers => delay_max / 2,
            // A long isolation should hide the node's latest work, so the node needs time to do that work first.
            0 if strike != Strike::IsolateUntilNext => delay_max / 2,
            1 => delay_max * 6 + self.schedule.tuning.sync.1 * 2,
            _ => {
                self.chase.strike_after_syncs = Some((node, self.rng.between(1, 3), strike));
                return;
            }
        };
        let later = Duration::from_nanos(self.rng.below(most.as_nanos() as u64 + 1));
        self.schedule_after(later, Event::Strike { node, strike });
    }

    /// Counts a node's completed sync. If the node is struck now, the messages that waited for the sync are lost.
    pub(crate) fn chase_synced(&mut self, node: usize) {
        let Some((target, syncs_left, strike)) = self.chase.strike_after_syncs.take_if(|(target, ..)| *target == node) else { return };
        if syncs_left > 1 {
            self.chase.strike_after_syncs = Some((target, syncs_left - 1, strike));
        } else {
            self.schedule_after(Duration::ZERO, Event::Strike { node, strike });
        }
    }

    fn delay_max_from(&self, node: usize) -> Duration {
        self.schedule.network.one_way[node].iter().max().copied().unwrap_or_default()
    }

    pub(crate) fn perform_strike(&mut self, node: usize, strike: Strike) -> Result<(), Violation> {
        if self.chase.episodes == 0 {
            return Ok(());
        }
        self.reconnect_isolated();
        self.trace_note(node, || "is isolated".to_owned());
        self.chase.strikes += 1;
        self.chase.isolated = Some((node, self.chase.strikes));
        self.links.cut(&isolation(node), &self.identity_positions(), true);
        self.notify_peers(node, Health::Down, 1_000_000);
        let election = self.schedule.tuning.election;
        match strike {
            Strike::Isolate | Strike::IsolateUntilNext => {}
            Strike::PowerLoss => {
                let most = if self.rng.chance(500_000) { election } else { Duration::from_millis(5) };
                self.power_cycle(node, most);
            }
            Strike::CrashOthers => {
                let members = self.member_machines();
                let first = self.rng.below(members.len() as u64) as usize;
                for offset in 0..members.len() / 2 {
                    let other = members[(first + offset) % members.len()];
                    if other != node {
                        self.power_cycle(other, Duration::from_millis(5));
                    }
                }
            }
        }
        if strike == Strike::PowerLoss || (strike != Strike::IsolateUntilNext && self.rng.chance(300_000)) {
            let least = self.delay_max_from(node) + Duration::from_millis(1);
            let most = if self.rng.chance(500_000) { least * 2 } else { least + election * 2 };
            let later = Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64));
            self.schedule_after(later, Event::EndStrike { strike: self.chase.strikes });
        }
        Ok(())
    }

    /// The identity mapping from machines to partition positions.
    pub(crate) fn identity_positions(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// May schedule a power loss for a node that is changing epoch or catching up, or for the source of its state.
    pub(crate) fn maybe_plan_reconfig_crash(&mut self, group: usize, node: usize, name: &'static str) {
        if !self.schedule.harassed || self.healed || self.chase.reconfig_crashes >= RECONFIG_CRASHES_MAX {
            return;
        }
        let Some(odds) = reconfig_crash_odds(name) else { return };
        if !self.rng.chance(odds) {
            return;
        }
        self.chase.reconfig_crashes += 1;
        let running = self.nodes[node].running(group);
        let source = running.and_then(|running| running.replica.status().follows).and_then(|id| self.groups[group].roster.machine(id));
        let node = source.filter(|_| self.rng.chance(400_000)).unwrap_or(node);
        let tuning = &self.schedule.tuning;
        let most = [Duration::from_millis(1), tuning.sync.1 * 2, tuning.engine.1 * 2, tuning.election / 2];
        let most = most[self.rng.below(4) as usize];
        let later = Duration::from_nanos(self.rng.below(most.as_nanos() as u64 + 1));
        let boot = self.nodes[node].boot;
        self.schedule_after(later, Event::ReconfigCrash { node, boot });
    }

    pub(crate) fn crash_during_reconfig(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) || self.healed {
            return Ok(());
        }
        let replicas = self.nodes[node].process.iter().flat_map(|process| process.running());
        let names: Vec<&str> = replicas.map(|(_, running)| crash_coverage_name(&running.replica.status())).collect();
        self.covered.extend(names);
        let most = if self.rng.chance(500_000) { self.schedule.tuning.election } else { Duration::from_millis(5) };
        self.power_cycle(node, most);
        Ok(())
    }

    /// Cuts a node's power and restarts it within `most`.
    fn power_cycle(&mut self, node: usize, most: Duration) {
        let restart_at = self.now + Duration::from_nanos(self.rng.between(1_000_000, most.as_nanos() as u64));
        self.cut_power(node, restart_at);
        self.schedule_at(restart_at, Event::Restart { node });
    }

    /// Reconnects the node that this strike isolated, unless a later strike has superseded it.
    pub(crate) fn end_strike(&mut self, strike: u64) {
        if self.chase.isolated.is_some_and(|(_, by)| by == strike) {
            self.reconnect_isolated();
        }
    }

    fn reconnect_isolated(&mut self) {
        if let Some((node, _)) = self.chase.isolated.take() {
            self.links.cut(&isolation(node), &self.identity_positions(), false);
        }
    }
}

/// The probability per million that a transition of an epoch change or a catch-up triggers a power loss; `None` for other transitions.
fn reconfig_crash_odds(name: &str) -> Option<u32> {
    Some(match name {
        "reconfiguration proposed" | "promotion proposed" | "reconfiguration applied" | "epoch entered" => 50_000,
        "reconfiguration applied from the feed" | "epoch entered by snapshot" | "epoch entered as first leader" => 80_000,
        "state fetched" | "state installed" | "snapshot of a later epoch installed" | "feed gone" => 80_000,
        "feed applied" => 4_000,
        _ => return None,
    })
}

/// The coverage name for a crash of a replica in this state.
fn crash_coverage_name(status: &Status) -> &'static str {
    match status.role {
        MemberState::Joining if status.fetching => "newcomer crashed in its transfer",
        MemberState::ChangingEpoch => "crashed between two epochs",
        _ if status.follows.is_some() => "crashed while it followed",
        _ => "crashed near a change",
    }
}

fn isolation(node: usize) -> Episode {
    split_episode(ReplicaSet::one(ReplicaId(node as u8)))
}
