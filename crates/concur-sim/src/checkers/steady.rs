//! Checks that a leader with an unbroken quorum keeps leading. A member that is cut off, even partly or on and off, must not disturb it,
//! nor when it comes back.
//!
//! The check applies only where a protocol can guarantee this. Partitions are the only faults, and no message is lost or still delayed by
//! an earlier fault. The leader and a majority have reached each other without a break for an election timeout, and when that began nobody
//! had seen a higher ballot. From then on that majority refuses every candidate, because it hears its leader.

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, Fault};
use crate::world::World;
use crate::world::links::Links;
use crate::world::node::Node;
use crate::world::steady::Steady;
use concur_core::{Epoch, Phase, ReplicaId, ReplicaSet, Time};
use std::time::Duration;

/// After so many checks, two per election timeout, the leader and its majority know each other.
const LOOKS: u32 = 3;

/// How long a message may be late.
const LATE: Duration = Duration::from_secs(10);

impl World<'_> {
    /// Links may have been cut.
    pub(crate) fn note_cuts(&mut self) {
        let Self { groups, links, .. } = self;
        for steady in groups.iter_mut().filter_map(|group| group.steady.as_mut()) {
            let leader = steady.leader;
            steady.reached = steady.reached.iter().filter(|&id| id == leader || is_open(links, leader, id)).collect();
        }
    }

    /// Checks that a steady leader still leads.
    pub(crate) fn look_at_leader(&mut self, group: usize) -> Result<(), Violation> {
        let newest = self.groups[group].roster.newest().epoch;
        if !self.groups[group].roster.strategy_of(newest).traits.has_leader || !self.is_calm(group) {
            self.groups[group].steady = None;
            return Ok(());
        }
        let boots: Vec<u64> = self.nodes.iter().map(|node| node.boot).collect();
        let before = std::mem::take(&mut self.groups[group].steady);
        let Some(mut steady) = before.filter(|steady| self.goes_on(group, steady, newest, &boots)) else {
            self.groups[group].steady = self.find_leader(group, boots);
            return Ok(());
        };
        steady.looks += 1;
        // A disk fault may have stopped it, and it may not have restarted yet.
        let Some(running) = self.nodes[usize::from(steady.leader.0)].running(group) else { return Ok(()) };
        let protocol = running.replica.inspect();
        if protocol.role == "leader" && protocol.ballot == steady.ballot {
            self.met.extend((steady.looks >= LOOKS).then_some("a leader with a quorum kept on"));
            self.groups[group].steady = Some(steady);
            return Ok(());
        }
        if steady.looks < LOOKS {
            return Ok(());
        }
        let Steady { leader, ballot, reached, .. } = steady;
        let now = format!("it is {} at {}", protocol.role, protocol.ballot);
        Err(Violation::new("disturbed", format!("{leader} led at {ballot} and reached {reached:?} all along, and {now}")))
    }

    fn goes_on(&self, group: usize, steady: &Steady, epoch: Epoch, boots: &[u64]) -> bool {
        steady.epoch == epoch && steady.boots == boots && self.is_majority(group, steady.reached)
    }

    fn is_majority(&self, group: usize, machines: ReplicaSet) -> bool {
        let newest = self.groups[group].roster.newest();
        let ids: ReplicaSet = machines.iter().filter_map(|machine| self.nodes[usize::from(machine.0)].locals[group].id).collect();
        newest.quorums(&self.groups[group].roster.strategy(&newest.strategy)).is_quorum(Phase::Accept, ids)
    }

    /// Nothing strikes but partitions, and nothing that struck before has left messages under way.
    fn is_calm(&self, group: usize) -> bool {
        let since = self.now.since(Time(1_000_000_000));
        let harmless = |episode: &Episode| match episode.fault {
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain | Fault::Flap | Fault::ClientSplit | Fault::ClockJump => true,
            Fault::Delay | Fault::Stale => episode.start > since || episode.start + episode.lasts + LATE < since,
            _ => episode.start > since || self.healed || episode.start + episode.lasts < since,
        };
        // What such a message leads to is over a little later.
        let settled = self.schedule.tuning.election * 2;
        let none_late = self.late_until == Time(0) || self.now > self.late_until + settled;
        none_late
            && (self.healed || self.schedule.network.loss_per_million == 0)
            && self.schedule.episodes.iter().all(harmless)
            && self.voting_machines(group).all(|node| !node.paused && (node.damaged || node.running(group).is_some()))
    }

    fn voting_machines(&self, group: usize) -> impl Iterator<Item = &Node> {
        let roster = &self.groups[group].roster;
        roster.newest().voters().iter().filter_map(|id| roster.machine(id)).map(|machine| &self.nodes[machine])
    }

    /// A leader that a majority follows, if nobody has seen a higher ballot.
    fn find_leader(&self, group: usize, boots: Vec<u64>) -> Option<Steady> {
        let epoch = self.groups[group].roster.newest().epoch;
        let running = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((ReplicaId(index as u8), node.running(group)?)));
        let here = running.filter(|(_, running)| running.replica.settings().config.epoch == epoch);
        let seen: Vec<_> = here.map(|(machine, running)| (machine, running.replica.inspect())).collect();
        let (leader, ballot) =
            seen.iter().filter(|(_, it)| it.role == "leader").map(|&(machine, ref it)| (machine, it.ballot)).max_by_key(|it| it.1)?;
        if seen.iter().any(|(_, it)| it.ballot > ballot) {
            return None;
        }
        let id = self.nodes[usize::from(leader.0)].locals[group].id;
        let follows = seen.iter().filter(|(_, it)| it.ballot == ballot && it.leader == id);
        let open = |machine: &ReplicaId| *machine == leader || is_open(&self.links, leader, *machine);
        let reached: ReplicaSet = follows.map(|&(machine, _)| machine).filter(open).collect();
        self.is_majority(group, reached).then_some(Steady { leader, epoch, ballot, reached, looks: 0, boots })
    }
}

fn is_open(links: &Links, a: ReplicaId, b: ReplicaId) -> bool {
    let (a, b) = (usize::from(a.0), usize::from(b.0));
    !(links.is_cut(a, b) || links.is_cut(b, a))
}
