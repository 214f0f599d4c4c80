//! The chase strikes a node that just did something rare: it began to lead, finished another's work, or lost its proposal. Defects in these
//! paths show only when the next such event follows before all nodes know of this one.
//!
//! A strike cuts a node off, before any of its messages arrives or between two of them, often until the next strike. So one node after
//! another is left with data that only it has. Sometimes the node loses power as well. Sometimes half of the others do and restart at once,
//! so that they are asked again about whatever they failed to persist. In a leaderless protocol, the chase often strikes a node again while
//! it recovers from a power loss, and then hides it while the others finish without it; its clients still reach it.

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, apart};
use crate::world::World;
use crate::world::chase::{Chase, Strike};
use crate::world::events::Thing;
use concur_core::{Epoch, Health, ReplicaId, ReplicaSet};
use concur_replica::Status;
use std::time::Duration;

/// How many nodes a run may strike while they change epoch or transfer state.
const BLOWS_MAX: u32 = 12;

impl World<'_> {
    /// An episode begins or ends.
    pub(crate) fn chase(&mut self, on: bool) {
        self.chase.patient = self.rng.chance(500_000) && !self.schedule.strategy.traits.has_leader;
        self.chase.episodes = if on { self.chase.episodes + 1 } else { self.chase.episodes.saturating_sub(1) };
        if self.chase.episodes == 0 {
            self.release_chased();
        }
    }

    /// Everything is healed.
    pub(crate) fn end_chase(&mut self) {
        self.release_chased();
        self.chase = Chase::default();
    }

    /// A node leads.
    pub(crate) fn chase_leader(&mut self, group: usize, node: usize, epoch: Epoch, ballot: u64) {
        let highest = self.chase.ballots.entry(group).or_default();
        if self.chase.episodes > 0 && (epoch, ballot) > *highest {
            *highest = (epoch, ballot);
            self.plan_strike(node);
        }
    }

    /// A node made a transition. The rarer it is, the likelier a strike; where there is a leader, becoming it triggers the strike.
    pub(crate) fn chase_passing(&mut self, group: usize, node: usize, name: &'static str) {
        if self.chase.episodes == 0 {
            return;
        }
        let passed = self.chase.passed.entry(name).or_default();
        *passed += 1;
        let passed = *passed;
        self.chase.passed_all += 1;
        let prey = self.chase.prey == Some(node);
        let odds = match (delicate(name), self.groups[group].drawn.strategy.traits.has_leader, self.chase.patient) {
            // Transitions of an epoch change are rare enough, and matter most.
            (Some(_), ..) => 1 + passed / 4,
            (None, true, _) => passed * 8,
            (None, false, false) => passed.min(4),
            // The odds follow its share of all transitions. A second strike hardly ever comes at a common transition.
            (None, false, true) => 1 + passed * (if prey { 64 } else { 8 }) / self.chase.passed_all,
        };
        if (prey || self.now >= self.chase.quiet_until) && self.rng.below(odds) == 0 {
            let (least, most) = if self.chase.patient { (2, 4) } else { (0, 1) };
            let election = self.schedule.tuning.election.as_nanos() as u64;
            self.chase.quiet_until = self.now + Duration::from_nanos(self.rng.between(least * election, most * election));
            self.plan_strike(node);
        }
    }

    fn plan_strike(&mut self, node: usize) {
        let mut strike = [Strike::PowerLoss, Strike::CutOff, Strike::CutOff, Strike::Forget, Strike::Forget][self.rng.below(5) as usize];
        if self.chase.patient {
            // A node that lost power is struck again while it recovers, and then stays hidden for long.
            strike = if self.chase.prey.take() == Some(node) { Strike::Hide } else { Strike::PowerLoss };
            self.chase.prey = (strike == Strike::PowerLoss).then_some(node);
        }
        let farthest = self.farthest(node);
        let most = match self.rng.below(3) {
            // What half of the others lose matters as long as nobody has heard of the node.
            _ if strike == Strike::Forget => farthest / 2,
            // What a node is hidden with is what it did last: it takes a while to get there.
            0 if strike != Strike::Hide => farthest / 2,
            1 => farthest * 6 + self.schedule.tuning.sync.1 * 2,
            _ => {
                self.chase.aim = Some((node, self.rng.between(1, 3), strike));
                return;
            }
        };
        let later = Duration::from_nanos(self.rng.below(most.as_nanos() as u64 + 1));
        self.after(later, Thing::Chase { node, strike });
    }

    /// A node's sync returned. What waited for it is not heard if the node is struck now.
    pub(crate) fn chase_synced(&mut self, node: usize) {
        let Some((aimed, left, strike)) = self.chase.aim.take_if(|(aimed, ..)| *aimed == node) else { return };
        if left > 1 {
            self.chase.aim = Some((aimed, left - 1, strike));
        } else {
            self.after(Duration::ZERO, Thing::Chase { node, strike });
        }
    }

    fn farthest(&self, node: usize) -> Duration {
        self.schedule.network.one_way[node].iter().max().copied().unwrap_or_default()
    }

    pub(crate) fn strike_chased(&mut self, node: usize, strike: Strike) -> Result<(), Violation> {
        if self.chase.episodes == 0 {
            return Ok(());
        }
        self.release_chased();
        self.note_world(node, || "is cut off".to_owned());
        self.chase.strikes += 1;
        self.chase.isolated = Some((node, self.chase.strikes));
        self.links.cut(&isolation(node), &self.everywhere(), true);
        self.tell_peers(node, Health::Down, 1_000_000);
        let election = self.schedule.tuning.election;
        match strike {
            Strike::CutOff | Strike::Hide => {}
            Strike::PowerLoss => {
                let most = if self.rng.chance(500_000) { election } else { Duration::from_millis(5) };
                self.restart_soon(node, most);
            }
            Strike::Forget => {
                let present = self.present();
                let first = self.rng.below(present.len() as u64) as usize;
                for place in 0..present.len() / 2 {
                    let other = present[(first + place) % present.len()];
                    if other != node {
                        self.restart_soon(other, Duration::from_millis(5));
                    }
                }
            }
        }
        if strike == Strike::PowerLoss || (strike != Strike::Hide && self.rng.chance(300_000)) {
            let least = self.farthest(node) + Duration::from_millis(1);
            let most = if self.rng.chance(500_000) { least * 2 } else { least + election * 2 };
            let later = Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64));
            self.after(later, Thing::Unchase { strike: self.chase.strikes });
        }
        Ok(())
    }

    /// The identity mapping from machines to places.
    pub(crate) fn everywhere(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// A node is changing epoch or catching up: it, or the source of its state, may lose power at once or a little later.
    pub(crate) fn harass(&mut self, group: usize, node: usize, name: &'static str) {
        if !self.schedule.harassed || self.healed || self.chase.blows >= BLOWS_MAX {
            return;
        }
        let Some(odds) = delicate(name) else { return };
        if !self.rng.chance(odds) {
            return;
        }
        self.chase.blows += 1;
        let running = self.nodes[node].running(group);
        let follows = running.and_then(|running| running.replica.status().follows).and_then(|id| self.groups[group].roster.machine(id));
        let node = follows.filter(|_| self.rng.chance(400_000)).unwrap_or(node);
        let tuning = &self.schedule.tuning;
        let most = [Duration::from_millis(1), tuning.sync.1 * 2, tuning.engine.1 * 2, tuning.election / 2];
        let most = most[self.rng.below(4) as usize];
        let later = Duration::from_nanos(self.rng.below(most.as_nanos() as u64 + 1));
        let boot = self.nodes[node].boot;
        self.after(later, Thing::Blow { node, boot });
    }

    pub(crate) fn blow(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) || self.healed {
            return Ok(());
        }
        let replicas = self.nodes[node].process.iter().flat_map(|process| process.running());
        let words: Vec<&str> = replicas.map(|(_, running)| crashes(&running.replica.status())).collect();
        self.met.extend(words);
        let most = if self.rng.chance(500_000) { self.schedule.tuning.election } else { Duration::from_millis(5) };
        self.restart_soon(node, most);
        Ok(())
    }

    /// A node loses power and comes up within `most`.
    fn restart_soon(&mut self, node: usize, most: Duration) {
        let up_again = self.now + Duration::from_nanos(self.rng.between(1_000_000, most.as_nanos() as u64));
        self.cut_power(node, up_again);
        self.at(up_again, Thing::Restart { node });
    }

    /// Reconnects the node that this strike cut off, unless a later strike has taken its place.
    pub(crate) fn unchase(&mut self, strike: u64) {
        if self.chase.isolated.is_some_and(|(_, by)| by == strike) {
            self.release_chased();
        }
    }

    fn release_chased(&mut self) {
        if let Some((node, _)) = self.chase.isolated.take() {
            self.links.cut(&isolation(node), &self.everywhere(), false);
        }
    }
}

/// The odds in a million that a transition in an epoch change, or in catching up, triggers a power loss; `None` if it is neither.
fn delicate(name: &str) -> Option<u32> {
    Some(match name {
        "seal proposed" | "promotion proposed" | "seal executed" | "epoch entered" => 50_000,
        "seal executed from the feed" | "epoch entered by state" | "entered as first" => 80_000,
        "state fetched" | "state installed" | "state of a later epoch installed" | "feed gone" => 80_000,
        "fed" => 4_000,
        _ => return None,
    })
}

/// The coverage name for a crash of a replica in this state.
fn crashes(status: &Status) -> &'static str {
    match status.role {
        "joining" if status.fetching => "newcomer crashed in its transfer",
        "sealed" => "crashed between two epochs",
        _ if status.follows.is_some() => "crashed while it followed",
        _ => "crashed near a change",
    }
}

fn isolation(node: usize) -> Episode {
    apart(ReplicaSet::one(ReplicaId(node as u8)))
}
