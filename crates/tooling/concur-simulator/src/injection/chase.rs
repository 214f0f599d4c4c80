//! The `chase` fault targets a node that has just made a rare transition: it became leader, recovered another node's instances, or lost its
//! proposal. Defects in these paths show only if the next such event follows before all nodes have learned of this one.
//!
//! A *strike* isolates a node, either before any of its messages arrives or between two of them, often until the next strike. One node
//! after another is thus left with data that no other has. Sometimes the node also loses power. Sometimes half of the other nodes lose
//! power and restart at once, so they receive new requests for any vote that they failed to persist. With a leaderless protocol, the chase
//! often strikes a node again while it recovers from a power loss, and then keeps it isolated while the others finish without it; its
//! clients can still reach it.

use crate::checkers::ledger::Violation;
use crate::cluster::events::MachineEvent;
use crate::fault::{Episode, split_episode};
use crate::world::World;
use crate::world::chase::{Chase, Strike};
use crate::world::events::Event;
use concur_base::{Epoch, Health, ReplicaId, ReplicaSet};
use concur_replica::{MemberState, Status};
use std::time::Duration;

/// The most crashes per run of nodes that are changing epoch or transferring a snapshot.
const RECONFIG_CRASHES_MAX: u32 = 12;

impl World<'_> {
    /// Begins or ends a chase episode.
    pub(crate) fn set_chase_active(&mut self, is_active: bool) {
        self.run.chase.strikes_twice = self.rng.chance(500_000) && !self.schedule.strategy.traits.has_leader;
        self.run.chase.active_episode_count =
            if is_active { self.run.chase.active_episode_count + 1 } else { self.run.chase.active_episode_count.saturating_sub(1) };
        if self.run.chase.active_episode_count == 0 {
            self.reconnect_isolated_node();
        }
    }

    /// Ends the chase when all faults are healed.
    pub(crate) fn end_chase(&mut self) {
        self.reconnect_isolated_node();
        self.run.chase = Chase::default();
    }

    /// Plans a strike on a node that leads at a new highest ballot.
    pub(crate) fn maybe_strike_leader(&mut self, group: usize, node: usize, epoch: Epoch, ballot: u64) {
        let highest_term = self.run.chase.highest_ballots.entry(group).or_default();
        if self.run.chase.active_episode_count > 0 && (epoch, ballot) > *highest_term {
            *highest_term = (epoch, ballot);
            self.plan_strike(node);
        }
    }

    /// Considers a strike after a node's transition: the rarer the transition, the likelier the strike. With a leader-based protocol,
    /// becoming leader is the main trigger.
    pub(crate) fn maybe_strike_after_transition(&mut self, group: usize, node: usize, name: &'static str) {
        if self.run.chase.active_episode_count == 0 {
            return;
        }
        let count = self.run.chase.transition_counts.entry(name).or_default();
        *count += 1;
        let count = *count;
        self.run.chase.transitions_total += 1;
        let is_repeat_target = self.run.chase.repeat_target == Some(node);
        let one_in = match (
            reconfig_crash_probability(name),
            self.run.groups[group].spec.strategy.traits.has_leader,
            self.run.chase.strikes_twice,
        ) {
            // Transitions of an epoch change are rare, and matter most.
            (Some(_), ..) => 1 + count / 4,
            (None, true, _) => count * 8,
            (None, false, false) => count.min(4),
            // The probability depends on the transition's share of all transitions. A second strike rarely follows a common transition.
            (None, false, true) => 1 + count * (if is_repeat_target { 64 } else { 8 }) / self.run.chase.transitions_total,
        };
        if (is_repeat_target || self.now >= self.run.chase.cooldown_until) && self.rng.below(one_in) == 0 {
            let (elections_min, elections_max) = if self.run.chase.strikes_twice { (2, 4) } else { (0, 1) };
            let election_ns = self.schedule.tuning.election.as_nanos() as u64;
            self.run.chase.cooldown_until =
                self.now + Duration::from_nanos(self.rng.between(elections_min * election_ns, elections_max * election_ns));
            self.plan_strike(node);
        }
    }

    fn plan_strike(&mut self, node: usize) {
        let mut strike =
            [Strike::PowerLoss, Strike::Isolate, Strike::Isolate, Strike::CrashOthers, Strike::CrashOthers][self.rng.below(5) as usize];
        if self.run.chase.strikes_twice {
            // A node that lost power is struck again while it recovers, and then stays isolated for a long time.
            strike = if self.run.chase.repeat_target.take() == Some(node) { Strike::IsolateUntilNext } else { Strike::PowerLoss };
            self.run.chase.repeat_target = (strike == Strike::PowerLoss).then_some(node);
        }
        let delay_max = self.delay_max_from(node);
        let strike_delay_max = match self.rng.below(3) {
            // The others' loss of unsynced state matters only before the node's messages arrive.
            _ if strike == Strike::CrashOthers => delay_max / 2,
            // A long isolation should hide the node's latest work, so the node needs time to do that work first.
            0 if strike != Strike::IsolateUntilNext => delay_max / 2,
            1 => delay_max * 6 + self.schedule.tuning.sync.1 * 2,
            _ => {
                self.run.chase.strike_after_syncs = Some((node, self.rng.between(1, 3), strike));
                return;
            }
        };
        let delay = Duration::from_nanos(self.rng.below(strike_delay_max.as_nanos() as u64 + 1));
        self.schedule_after(delay, Event::Strike { node, strike });
    }

    /// Counts a node's completed sync. If the node is struck now, the messages that waited for the sync are lost.
    pub(crate) fn maybe_strike_after_sync(&mut self, node: usize) {
        let Some((target, syncs_left, strike)) = self.run.chase.strike_after_syncs.take_if(|(target, ..)| *target == node) else { return };
        if syncs_left > 1 {
            self.run.chase.strike_after_syncs = Some((target, syncs_left - 1, strike));
        } else {
            self.schedule_after(Duration::ZERO, Event::Strike { node, strike });
        }
    }

    pub(super) fn delay_max_from(&self, node: usize) -> Duration {
        self.schedule.network.one_way[node].iter().max().copied().unwrap_or_default()
    }

    pub(crate) fn perform_strike(&mut self, node: usize, strike: Strike) -> Result<(), Violation> {
        if self.run.chase.active_episode_count == 0 {
            return Ok(());
        }
        self.reconnect_isolated_node();
        self.trace_note(node, || "is isolated".to_owned());
        self.run.chase.strike_count += 1;
        self.run.chase.isolated_node = Some((node, self.run.chase.strike_count));
        self.links.set_partition(&isolation_episode(node), &self.identity_positions(), true);
        self.notify_peers(node, Health::Down, 1_000_000);
        let election_timeout = self.schedule.tuning.election;
        match strike {
            Strike::Isolate | Strike::IsolateUntilNext => {}
            Strike::PowerLoss => {
                let duration_max = if self.rng.chance(500_000) { election_timeout } else { Duration::from_millis(5) };
                self.power_cycle(node, duration_max);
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
            let duration_min = self.delay_max_from(node) + Duration::from_millis(1);
            let duration_max = if self.rng.chance(500_000) { duration_min * 2 } else { duration_min + election_timeout * 2 };
            let delay = Duration::from_nanos(self.rng.between(duration_min.as_nanos() as u64, duration_max.as_nanos() as u64));
            self.schedule_after(delay, Event::EndStrike { strike_number: self.run.chase.strike_count });
        }
        Ok(())
    }

    /// The identity mapping from machines to partition positions.
    pub(crate) fn identity_positions(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// May schedule a power loss for a node that is changing epoch or catching up, or for the node that it catches up from.
    pub(crate) fn maybe_plan_reconfig_crash(&mut self, group: usize, node: usize, name: &'static str) {
        if !self.schedule.harassed || self.is_healed || self.run.chase.reconfig_crash_count >= RECONFIG_CRASHES_MAX {
            return;
        }
        let Some(per_million) = reconfig_crash_probability(name) else { return };
        if !self.rng.chance(per_million) {
            return;
        }
        self.run.chase.reconfig_crash_count += 1;
        let driver = self.nodes[node].driver(group);
        let source =
            driver.and_then(|driver| driver.replica.status().feed_source).and_then(|id| self.run.groups[group].membership.machine_of(id));
        let node = source.filter(|_| self.rng.chance(400_000)).unwrap_or(node);
        let tuning = &self.schedule.tuning;
        let delay_max = [Duration::from_millis(1), tuning.sync.1 * 2, tuning.engine.1 * 2, tuning.election / 2];
        let delay_max = delay_max[self.rng.below(4) as usize];
        let delay = Duration::from_nanos(self.rng.below(delay_max.as_nanos() as u64 + 1));
        let boot = self.nodes[node].boot_count;
        self.schedule_after(delay, Event::ReconfigCrash { node, boot });
    }

    pub(crate) fn crash_during_reconfig(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) || self.is_healed {
            return Ok(());
        }
        let drivers = self.nodes[node].process.iter().flat_map(|process| process.running_drivers());
        let names: Vec<&str> = drivers.map(|(_, driver)| crash_coverage_name(&driver.replica.status())).collect();
        self.coverage.extend(names);
        let downtime_max = if self.rng.chance(500_000) { self.schedule.tuning.election } else { Duration::from_millis(5) };
        self.power_cycle(node, downtime_max);
        Ok(())
    }

    /// Cuts a node's power and restarts it within `downtime_max`.
    fn power_cycle(&mut self, node: usize, downtime_max: Duration) {
        let restart_at = self.now + Duration::from_nanos(self.rng.between(1_000_000, downtime_max.as_nanos() as u64));
        self.cut_power(node, restart_at);
        self.schedule_at(restart_at, MachineEvent::Restart { node });
    }

    /// Reconnects the node that this strike isolated, unless a later strike has superseded it.
    pub(crate) fn end_strike(&mut self, strike: u64) {
        if self.run.chase.isolated_node.is_some_and(|(_, strike_number)| strike_number == strike) {
            self.reconnect_isolated_node();
        }
    }

    fn reconnect_isolated_node(&mut self) {
        if let Some((node, _)) = self.run.chase.isolated_node.take() {
            self.links.set_partition(&isolation_episode(node), &self.identity_positions(), false);
        }
    }
}

/// The probability per million that a transition of an epoch change or a catch-up triggers a power loss; `None` for other transitions.
fn reconfig_crash_probability(name: &str) -> Option<u32> {
    Some(match name {
        "reconfiguration proposed" | "promotion proposed" | "reconfiguration applied" | "epoch entered" => 50_000,
        "reconfiguration applied from the feed" | "epoch entered by snapshot" | "epoch entered as first leader" => 80_000,
        "snapshot fetched" | "state installed" | "snapshot of a later epoch installed" | "snapshot required" => 80_000,
        "feed applied" => 4_000,
        _ => return None,
    })
}

/// The coverage name for a crash of a replica in this state.
fn crash_coverage_name(status: &Status) -> &'static str {
    match status.role {
        MemberState::Joining if status.is_fetching_snapshot => "newcomer crashed in its transfer",
        MemberState::ChangingEpoch => "crashed between two epochs",
        _ if status.feed_source.is_some() => "crashed while it followed",
        _ => "crashed near a change",
    }
}

fn isolation_episode(node: usize) -> Episode {
    split_episode(ReplicaSet::one(ReplicaId(node as u8)))
}
