//! Messages between nodes: what leaves, what arrives, and which of them a node refuses.

use crate::checkers::ledger::Violation;
use crate::nodes::id_of;
use crate::world::World;
use crate::world::events::{Letter, Thing};
use bytes::Bytes;
use concur_core::{Health, ReplicaId};
use concur_network::Envelope;
use concur_peers::FEATURE_LEVEL;
use concur_replica::{Event, Outgoing};
use std::time::Duration;

impl World<'_> {
    /// Sends to the member with that number in the group, if a connection between the two can be made.
    pub(crate) fn send(&mut self, group: usize, from: usize, outgoing: Outgoing) {
        let Some(to) = self.groups[group].roster.machine(outgoing.to) else { return };
        let Some(me) = self.nodes[from].locals[group].id else { return };
        let log_durable = self.nodes[from].synced;
        let start = self.nodes[from].disk_start();
        if self.links.is_cut(from, to) || self.refuses(to, from) {
            self.record_send(group, (from, to), &outgoing.bytes, None);
            return;
        }
        let fate = self.links.send(&self.schedule.network, from, to, &mut self.rng);
        let foreign = self.nodes[from].foreign;
        let level = self.nodes[from].level;
        let id = self.record_send(group, (from, to), &outgoing.bytes, fate.first);
        let letter =
            Letter { to: outgoing.to, from: me, sender: from, start, log_durable, foreign, level, bytes: outgoing.bytes, stale: false, id };
        if let Some(delay) = fate.second {
            let id = self.record_send(group, (from, to), &letter.bytes, fate.second);
            let letter = Letter { stale: fate.stale, id, ..letter.clone() };
            self.after(delay, Thing::Arrive { node: to, letter });
            self.met.insert(if fate.stale { "stale message" } else { "message repeated" });
        }
        match fate.first {
            Some(delay) => self.after(delay, Thing::Arrive { node: to, letter }),
            None => {
                self.met.insert("message lost");
            }
        }
    }

    /// Whether two nodes refuse each other: one has seen a later incarnation, or a later state, of the other's disk. A node that one peer
    /// has refused for an old copy of its disk talks to nobody any more.
    fn refuses(&self, node: usize, other: usize) -> bool {
        let later = |a: usize, b: usize| {
            let (a, start) = (&self.nodes[a], self.nodes[b].disk_start());
            a.met.get(&b).is_some_and(|seen| seen.incarnation > start.incarnation || seen.admits(&start).is_err())
        };
        self.nodes[node].shunned || self.nodes[other].shunned || later(node, other) || later(other, node)
    }

    /// Whether a message to a node that is down is delayed, so that the node may get answers to what it began before its restart.
    fn waits_for_restart(&mut self) -> bool {
        !self.healed && self.schedule.late && self.rng.chance(600_000)
    }

    pub(crate) fn arrive(&mut self, node: usize, letter: Letter) -> Result<(), Violation> {
        let Letter { to, from, sender, start, log_durable, foreign, level, bytes, stale, id } = letter;
        let group = Envelope::group_of(&bytes).and_then(|id| (0..self.groups.len()).find(|&group| id_of(group) == id));
        let Some(group) = group else { return Err(Violation::new("envelope", format!("r{node} gets a message for no group"))) };
        // A machine that has rejoined since has another number, and a node on an old copy receives nothing.
        if self.nodes[node].locals[group].id != Some(to) || self.nodes[node].shunned || (!stale && self.links.is_cut(sender, node)) {
            let reason = if self.links.is_cut(sender, node) { "the link is cut" } else { "the receiver was replaced" };
            self.record_arrival(group, id, Some(reason));
            return Ok(());
        }
        if self.nodes[node].process.is_none() && self.waits_for_restart() {
            let election = self.schedule.tuning.election.as_nanos() as u64;
            let later = Duration::from_nanos(self.rng.between(1, 2 * election));
            self.met.insert("message waits for a restart");
            self.late_until = self.late_until.max(self.now + later);
            let letter = Letter { to, from, sender, start, log_durable, foreign, level, bytes, stale: true, id };
            self.after(later, Thing::Arrive { node, letter });
            return Ok(());
        }
        let unreadable = (foreign != self.nodes[node].foreign).then_some("the receiver runs another version");
        self.record_arrival(group, id, if self.nodes[node].running(group).is_none() { Some("the receiver is down") } else { unreadable });
        if unreadable.is_some() {
            return self.arrive_unread(group, node, from, &bytes);
        }
        if self.nodes[node].process.is_some() {
            self.nodes[node].hear(sender, &start, log_durable);
        }
        self.hear_level(group, node, from, (start.incarnation, start.boot), level)?;
        self.trace_arrival(group, node, from, &bytes);
        self.offer(group, node, Event::Message { from, bytes })
    }

    /// The handshake: each run of a process says once which feature level its program knows.
    fn hear_level(&mut self, group: usize, node: usize, from: ReplicaId, run: (u64, u64), level: u32) -> Result<(), Violation> {
        if self.schedule.first_level() == FEATURE_LEVEL {
            return Ok(()); // Nothing is ever raised.
        }
        let Some(running) = self.nodes[node].running_mut(group) else { return Ok(()) };
        if running.heard.get(&from).is_some_and(|heard| *heard >= run) {
            return Ok(());
        }
        running.heard.insert(from, run);
        self.offer(group, node, Event::Level(from, level))
    }

    /// A message arrives that a program of another version wrote: real connections are refused before one is sent, and should one
    /// come through all the same, it is not read.
    fn arrive_unread(&mut self, group: usize, node: usize, from: ReplicaId, bytes: &Bytes) -> Result<(), Violation> {
        self.met.insert("message of another version refused");
        let mut bytes = bytes.to_vec();
        // The version comes first.
        bytes[0] ^= 0x80;
        let bytes = Bytes::from(bytes);
        if Envelope::decode(&bytes).is_ok() {
            return Err(Violation::new("version", format!("r{node} reads a message of another version from {from}: {bytes:?}")));
        }
        self.trace_arrival(group, node, from, &bytes);
        self.offer(group, node, Event::Message { from, bytes })
    }

    /// A connection reports a peer's health to every group that both nodes are members of.
    pub(crate) fn hint(&mut self, node: usize, about: usize, health: Health) -> Result<(), Violation> {
        for group in 0..self.groups.len() {
            let id = self.nodes[about].locals[group].id;
            if let (Some(id), Some(running)) = (id, self.nodes[node].running_mut(group)) {
                running.offer(Event::Peer(id, health));
            }
        }
        if self.nodes[about].is_member() { self.take_turn(node) } else { Ok(()) }
    }
}
