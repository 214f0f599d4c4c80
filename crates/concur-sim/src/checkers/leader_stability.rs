//! Checks that a leader with an uninterrupted quorum keeps leading. A member that is partitioned away, even partly or intermittently, must
//! not disrupt it, during the partition or when it rejoins.
//!
//! The check applies only where a protocol can guarantee this. Partitions must be the only faults, with no message lost or still delayed by
//! an earlier fault. The leader and a majority must have been connected without interruption for an election timeout, and no replica may
//! have seen a higher ballot when that period began. From then on the majority rejects every candidate, because it hears from its leader.

use crate::checkers::ledger::Violation;
use crate::fault::{Episode, Fault};
use crate::world::World;
use crate::world::links::Links;
use crate::world::node::Node;
use crate::world::stable_leader::StableLeader;
use concur_core::{Epoch, Phase, ReplicaId, ReplicaSet, Time};
use std::time::Duration;

/// The number of checks, at two per election timeout, after which a leader counts as established with its majority.
const CHECKS_MIN: u32 = 3;

/// The longest delay that a fault adds to a message.
const MESSAGE_DELAY_MAX: Duration = Duration::from_secs(10);

impl World<'_> {
    /// Updates the nodes that each stable leader reaches, after links may have been cut.
    pub(crate) fn update_leader_reachability(&mut self) {
        let Self { groups, links, .. } = self;
        for stable in groups.iter_mut().filter_map(|group| group.stable_leader.as_mut()) {
            let leader = stable.leader;
            stable.connected = stable.connected.iter().filter(|&id| id == leader || is_connected(links, leader, id)).collect();
        }
    }

    /// Checks that a stable leader still leads.
    pub(crate) fn check_leader_stability(&mut self, group: usize) -> Result<(), Violation> {
        let latest = self.groups[group].roster.latest().epoch;
        if !self.groups[group].roster.strategy_of(latest).traits.has_leader || !self.has_only_partitions(group) {
            self.groups[group].stable_leader = None;
            return Ok(());
        }
        let boots: Vec<u64> = self.nodes.iter().map(|node| node.boot).collect();
        let before = std::mem::take(&mut self.groups[group].stable_leader);
        let Some(mut stable) = before.filter(|stable| self.is_still_stable(group, stable, latest, &boots)) else {
            self.groups[group].stable_leader = self.find_stable_leader(group, boots);
            return Ok(());
        };
        stable.checks += 1;
        // A disk fault may have stopped the leader, and it may not have restarted yet.
        let Some(running) = self.nodes[usize::from(stable.leader.0)].running(group) else { return Ok(()) };
        let protocol = running.replica.inspect();
        if protocol.role == "leader" && protocol.ballot == stable.ballot {
            self.covered.extend((stable.checks >= CHECKS_MIN).then_some("a leader with a quorum kept on"));
            self.groups[group].stable_leader = Some(stable);
            return Ok(());
        }
        if stable.checks < CHECKS_MIN {
            return Ok(());
        }
        let StableLeader { leader, ballot, connected, .. } = stable;
        let now = format!("is now {} at ballot {}", protocol.role, protocol.ballot);
        Err(Violation::new("disturbed", format!("{leader} led at ballot {ballot} and stayed connected to {connected:?}, but {now}")))
    }

    fn is_still_stable(&self, group: usize, stable: &StableLeader, epoch: Epoch, boots: &[u64]) -> bool {
        stable.epoch == epoch && stable.boots == boots && self.is_majority(group, stable.connected)
    }

    fn is_majority(&self, group: usize, machines: ReplicaSet) -> bool {
        let latest = self.groups[group].roster.latest();
        let ids: ReplicaSet = machines.iter().filter_map(|machine| self.nodes[usize::from(machine.0)].groups[group].id).collect();
        latest.quorums(&self.groups[group].roster.strategy(&latest.strategy)).is_quorum(Phase::Accept, ids)
    }

    /// Whether partitions are the only active faults, and no earlier fault has left messages in flight.
    fn has_only_partitions(&self, group: usize) -> bool {
        let since = self.now.since(Time(1_000_000_000));
        let is_harmless = |episode: &Episode| match episode.fault {
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain | Fault::Flap | Fault::ClientSplit | Fault::ClockJump => true,
            Fault::Delay | Fault::Stale => episode.start > since || episode.start + episode.lasts + MESSAGE_DELAY_MAX < since,
            _ => episode.start > since || self.healed || episode.start + episode.lasts < since,
        };
        // The effects of a late message take a little longer to settle.
        let settling_time = self.schedule.tuning.election * 2;
        let no_late_messages = self.late_until == Time(0) || self.now > self.late_until + settling_time;
        no_late_messages
            && (self.healed || self.schedule.network.loss_per_million == 0)
            && self.schedule.episodes.iter().all(is_harmless)
            && self.voting_machines(group).all(|node| !node.paused && (node.damaged || node.running(group).is_some()))
    }

    fn voting_machines(&self, group: usize) -> impl Iterator<Item = &Node> {
        let roster = &self.groups[group].roster;
        roster.latest().voters().iter().filter_map(|id| roster.machine(id)).map(|machine| &self.nodes[machine])
    }

    /// A leader that a majority follows, provided that no replica has seen a higher ballot.
    fn find_stable_leader(&self, group: usize, boots: Vec<u64>) -> Option<StableLeader> {
        let epoch = self.groups[group].roster.latest().epoch;
        let running = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((ReplicaId(index as u8), node.running(group)?)));
        let in_epoch = running.filter(|(_, running)| running.replica.settings().config.epoch == epoch);
        let inspections: Vec<_> = in_epoch.map(|(machine, running)| (machine, running.replica.inspect())).collect();
        let (leader, ballot) = inspections
            .iter()
            .filter(|(_, inspection)| inspection.role == "leader")
            .map(|&(machine, ref inspection)| (machine, inspection.ballot))
            .max_by_key(|inspection| inspection.1)?;
        if inspections.iter().any(|(_, inspection)| inspection.ballot > ballot) {
            return None;
        }
        let id = self.nodes[usize::from(leader.0)].groups[group].id;
        let followers = inspections.iter().filter(|(_, inspection)| inspection.ballot == ballot && inspection.leader == id);
        let is_reachable = |machine: &ReplicaId| *machine == leader || is_connected(&self.links, leader, *machine);
        let connected: ReplicaSet = followers.map(|&(machine, _)| machine).filter(is_reachable).collect();
        self.is_majority(group, connected).then_some(StableLeader { leader, epoch, ballot, connected, checks: 0, boots })
    }
}

fn is_connected(links: &Links, a: ReplicaId, b: ReplicaId) -> bool {
    let (a, b) = (usize::from(a.0), usize::from(b.0));
    !(links.is_cut(a, b) || links.is_cut(b, a))
}
