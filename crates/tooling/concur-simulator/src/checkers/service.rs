//! Checks that progress reaches every member and every client: a group that commits can still starve one of them.
//!
//! Clients leave a member that fails them, and give up on some writes, so their finishing proves neither. Each member must therefore serve,
//! and each client complete, a write and a strong read that began after all faults were healed. Finished clients add the missing ones.

use crate::checkers::ledger::Violation;
use crate::cluster::START_TIME;
use crate::kind::HistoryEntry;
use crate::world::World;
use crate::world::events::Event;
use concur_base::{Level, ReplicaId};
use std::time::Duration;

impl World<'_> {
    /// Returns whether all members and clients of a converged group have made progress. If not, its clients get further operations.
    pub(super) fn check_service(&mut self, group: usize) -> Result<bool, Violation> {
        let clients = &self.run.groups[group].clients;
        let mut members = self.unproven_members(group).into_iter();
        let probes: Vec<(usize, ReplicaId)> = (0..clients.len())
            .filter_map(|index| {
                let client = &clients[index];
                let own_probe = (!self.shows_progress(client.history.iter())).then_some(client.home_node);
                Some((index, members.next().or(own_probe)?))
            })
            .collect();

        let (now, timeout) = (self.now, self.liveness_timeout());
        for &(client, node) in &probes {
            let waited = now.since(*self.run.groups[group].first_probes.entry(node).or_insert(now));
            if waited > timeout {
                let (index, replicas) = (self.run.groups[group].clients[client].index, self.describe_replicas(group));
                let message = format!("{node} has not served client c{index} a write and a strong read within {waited:?};{replicas}");
                return Err(Violation::new("liveness", message));
            }
            self.run.groups[group].clients[client].add_probe(node, now);
            self.schedule_after(Duration::ZERO, Event::AdvanceClient { group, client });
        }
        Ok(probes.is_empty())
    }

    /// The machines of the running members that have yet to serve a write or a strong read.
    fn unproven_members(&self, group: usize) -> Vec<ReplicaId> {
        let state = &self.run.groups[group];
        let machines = state.membership.latest().replica_ids().iter().filter_map(|id| state.membership.machine_of(id));
        let intact_machines = machines.filter(|&machine| !self.nodes[machine].is_damaged).map(|machine| ReplicaId(machine as u8));
        let history = state.clients.iter().flat_map(|client| &client.history);
        intact_machines.filter(|&node| !self.shows_progress(history.clone().filter(|entry| entry.replied_by == node))).collect()
    }

    fn shows_progress<'h>(&self, history: impl Iterator<Item = &'h HistoryEntry> + Clone) -> bool {
        let healed_at = START_TIME + self.schedule.healed;
        let served = history.filter(|entry| entry.invoked_at >= healed_at && entry.returned_at.is_some() && entry.level == Level::Strong);
        [false, true].into_iter().all(|is_read| served.clone().any(|entry| entry.operation.act.is_read() == is_read))
    }
}
