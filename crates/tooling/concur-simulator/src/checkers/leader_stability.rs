//! Checks that a leader with an uninterrupted quorum keeps leading. A member that is partitioned away, even partly or intermittently, must
//! not disrupt it, during the partition or when it rejoins.
//!
//! The check applies only where a protocol can guarantee this. Partitions must be the only faults, with no message lost or still delayed by
//! an earlier fault. The leader and a majority must have been connected without interruption for an election timeout, and no replica may
//! have seen a higher ballot when that period began. From then on the majority rejects every candidate, because it hears from its leader.

use crate::checkers::ledger::Violation;
use crate::cluster::links::Links;
use crate::cluster::node::Node;
use crate::cluster::trace::list_replicas;
use crate::fault::{Episode, Fault};
use crate::world::stable_leader::StableLeader;
use crate::world::{OrdinaryRun, World};
use concur_base::{Epoch, Phase, ReplicaId, ReplicaSet, Time};
use std::time::Duration;

/// The number of checks, at two per election timeout, after which a leader counts as established with its majority.
const CHECKS_MIN: u32 = 3;

/// The longest delay that a fault adds to a message.
const MESSAGE_DELAY_MAX: Duration = Duration::from_secs(10);

impl World<'_> {
    /// Updates the nodes that each stable leader reaches, after links may have been cut.
    pub(crate) fn update_leader_reachability(&mut self) {
        let Self { run: OrdinaryRun { groups, .. }, links, .. } = self;
        for stable_leader in groups.iter_mut().filter_map(|group| group.stable_leader.as_mut()) {
            let leader = stable_leader.leader;
            stable_leader.connected_nodes =
                stable_leader.connected_nodes.iter().filter(|&id| id == leader || is_connected(links, leader, id)).collect();
        }
    }

    /// Checks that a stable leader still leads.
    pub(crate) fn check_leader_stability(&mut self, group: usize) -> Result<(), Violation> {
        let latest_epoch = self.run.groups[group].membership.latest().epoch;
        if !self.run.groups[group].membership.strategy_of(latest_epoch).traits.has_leader || !self.has_only_partitions(group) {
            self.run.groups[group].stable_leader = None;
            return Ok(());
        }
        let boot_counts: Vec<u64> = self.nodes.iter().map(|node| node.boot_count).collect();
        let previous = std::mem::take(&mut self.run.groups[group].stable_leader);
        let Some(mut stable_leader) =
            previous.filter(|stable_leader| self.is_still_stable(group, stable_leader, latest_epoch, &boot_counts))
        else {
            self.run.groups[group].stable_leader = self.find_stable_leader(group, boot_counts);
            return Ok(());
        };
        stable_leader.check_count += 1;
        // A disk fault may have stopped the leader, and it may not have restarted yet.
        let Some(driver) = self.nodes[usize::from(stable_leader.leader.0)].driver(group) else { return Ok(()) };
        let inspection = driver.replica.inspect();
        if inspection.is_leader() && inspection.ballot == stable_leader.ballot {
            self.coverage.extend((stable_leader.check_count >= CHECKS_MIN).then_some("a leader with a quorum kept on"));
            self.run.groups[group].stable_leader = Some(stable_leader);
            return Ok(());
        }
        if stable_leader.check_count < CHECKS_MIN {
            return Ok(());
        }
        let StableLeader { leader, ballot, connected_nodes, .. } = stable_leader;
        let current_state = format!("is now {} at ballot {}", inspection.role, inspection.ballot);
        Err(Violation::new(
            "disturbed",
            format!("{leader} led at ballot {ballot} and stayed connected to {}, but {current_state}", list_replicas(connected_nodes)),
        ))
    }

    fn is_still_stable(&self, group: usize, stable_leader: &StableLeader, epoch: Epoch, boot_counts: &[u64]) -> bool {
        stable_leader.epoch == epoch && stable_leader.boot_counts == boot_counts && self.is_majority(group, stable_leader.connected_nodes)
    }

    fn is_majority(&self, group: usize, machines: ReplicaSet) -> bool {
        let latest = self.run.groups[group].membership.latest();
        let ids: ReplicaSet = machines.iter().filter_map(|machine| self.nodes[usize::from(machine.0)].groups[group].id).collect();
        latest.quorums(&self.run.groups[group].membership.strategy(&latest.strategy)).is_quorum(Phase::Accept, ids)
    }

    /// Whether partitions are the only active faults, and no earlier fault has left messages in flight.
    fn has_only_partitions(&self, group: usize) -> bool {
        let elapsed = self.now.since(Time(1_000_000_000));
        let is_harmless = |episode: &Episode| match episode.fault {
            Fault::Split | Fault::OneWay | Fault::Bridge | Fault::Chain | Fault::Flap | Fault::ClientSplit | Fault::ClockJump => true,
            Fault::Delay | Fault::Stale => episode.start > elapsed || episode.start + episode.lasts + MESSAGE_DELAY_MAX < elapsed,
            _ => episode.start > elapsed || self.is_healed || episode.start + episode.lasts < elapsed,
        };
        // The effects of a late message outlast its arrival.
        let grace_period = self.schedule.tuning.election * 2;
        let has_no_late_messages = self.run.last_delayed_arrival == Time(0) || self.now > self.run.last_delayed_arrival + grace_period;
        has_no_late_messages
            && (self.is_healed || self.schedule.network.loss_per_million == 0)
            && self.schedule.episodes.iter().all(is_harmless)
            && self.voting_machines(group).all(|node| !node.is_paused && (node.is_damaged || node.driver(group).is_some()))
    }

    fn voting_machines(&self, group: usize) -> impl Iterator<Item = &Node> {
        let membership = &self.run.groups[group].membership;
        membership.latest().voters().iter().filter_map(|id| membership.machine_of(id)).map(|machine| &self.nodes[machine])
    }

    /// A leader that a majority follows, provided that no replica has seen a higher ballot.
    fn find_stable_leader(&self, group: usize, boot_counts: Vec<u64>) -> Option<StableLeader> {
        let epoch = self.run.groups[group].membership.latest().epoch;
        let running = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((ReplicaId(index as u8), node.driver(group)?)));
        let in_epoch = running.filter(|(_, running)| running.replica.settings().config.epoch == epoch);
        let inspections: Vec<_> = in_epoch.map(|(machine, running)| (machine, running.replica.inspect())).collect();
        let (leader, ballot) = inspections
            .iter()
            .filter(|(_, inspection)| inspection.is_leader())
            .map(|&(machine, ref inspection)| (machine, inspection.ballot))
            .max_by_key(|inspection| inspection.1)?;
        if inspections.iter().any(|(_, inspection)| inspection.ballot > ballot) {
            return None;
        }
        let id = self.nodes[usize::from(leader.0)].groups[group].id;
        let followers = inspections.iter().filter(|(_, inspection)| inspection.ballot == ballot && inspection.leader == id);
        let is_reachable = |machine: &ReplicaId| *machine == leader || is_connected(&self.links, leader, *machine);
        let connected_nodes: ReplicaSet = followers.map(|&(machine, _)| machine).filter(is_reachable).collect();
        self.is_majority(group, connected_nodes).then_some(StableLeader {
            leader,
            epoch,
            ballot,
            connected_nodes,
            check_count: 0,
            boot_counts,
        })
    }
}

fn is_connected(links: &Links, a: ReplicaId, b: ReplicaId) -> bool {
    let (a, b) = (usize::from(a.0), usize::from(b.0));
    !(links.is_cut(a, b) || links.is_cut(b, a))
}
