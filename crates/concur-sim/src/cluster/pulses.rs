//! A node's part in the sleep of its groups: it reports the responsive members, and paces the wakes.

use crate::checkers::ledger::Violation;
use crate::cluster::events::MachineEvent;
use crate::cluster::{Cluster, Mode};
use concur_core::ReplicaSet;
use concur_replica::{Event, Output};

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    pub(super) fn handle_pulse(&mut self, node: usize, boot: u64) {
        let (now, election) = (self.now, self.schedule.tuning.election);
        self.schedule_after(election / 4, MachineEvent::Pulse { node, boot });
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            let is_compatible = self.nodes[peer].runs_other_version == self.nodes[node].runs_other_version;
            if is_compatible && self.are_connected(node, peer) && !self.rejects_peer(peer, node) {
                let delivery = self.links.generate_delivery(&self.schedule.network, node, peer, &mut self.rng);
                self.nodes[peer].pulses.extend(delivery.original_delay.filter(|delay| *delay < election).map(|_| (node, now)));
            }
        }

        self.nodes[node].pulses.retain(|_, heard_at| now.since(*heard_at) <= election);
        for group in 0..self.nodes[node].groups.len() {
            let members: ReplicaSet = self.nodes[node].pulses.keys().filter_map(|&peer| self.nodes[peer].groups[group].id).collect();
            let Some(driver) = self.nodes[node].driver_mut(group) else { continue };
            if std::mem::replace(&mut driver.responsive_members, members) != members {
                self.coverage.extend(driver.replica.is_asleep().then_some("a member failed or returned during sleep"));
                self.queue_input(group, node, Event::ResponsiveMembers(members));
            } else if driver.replica.awaits_wake() && self.rng.chance(700_000) {
                self.queue_input(group, node, Event::Wake);
            }
        }
    }

    /// Checks that a group does not fall asleep together with a member that lags.
    pub(super) fn check_sleep(&self, group: usize, node: usize, out: &Output) -> Result<(), Violation> {
        let has_fallen_asleep = out.trace_notes.contains(&("group fell asleep", None));
        let Some(initiator) = self.nodes[node].driver(group).filter(|driver| has_fallen_asleep && driver.replica.is_asleep()) else {
            return Ok(());
        };

        let frontier = initiator.replica.mark().frontier;
        let members = initiator.responsive_members.intersection(initiator.replica.settings().configuration.replica_ids());
        let mut sleepers = self.nodes.iter().filter_map(|peer| peer.replica(group)).filter(|replica| replica.is_asleep());
        match sleepers.find(|replica| members.contains(replica.settings().config.me) && !replica.mark().frontier.covers(&frontier)) {
            Some(replica) => Err(Violation::new("sleep", format!("{replica:?} sleeps without {frontier:?}"))),
            None => Ok(()),
        }
    }
}
