//! Classic Paxos helpers for the common world: votes, and links with a delay.

use crate::common::{Setup, TestProtocol, replica_id};
use concur_base::{Ballot, ReplicaId, Value};
use concur_decision::paxos::{Paxos, Record};
use std::time::Duration;

pub(crate) type World = crate::common::World<Paxos>;
pub(crate) type SingleReplica = crate::common::SingleReplica<Paxos>;

impl TestProtocol for Paxos {
    fn votes(record: &Record) -> Vec<(u64, Ballot, Value)> {
        if let Record::Accepted { slot, vote } = record { vec![(*slot, vote.ballot, vote.value.clone())] } else { Vec::new() }
    }
}

pub(crate) fn ballot(round: u64, owner: usize) -> Ballot {
    Ballot { round, owner: replica_id(owner) }
}

impl World {
    pub(crate) fn with_voters(voter_count: usize) -> Self {
        Self::new(Setup::with_voters(voter_count))
    }

    /// Runs for `count` message delays of one millisecond.
    pub(crate) fn run_hops(&mut self, count: u64) {
        (0..count).for_each(|_| self.run_hop_except(|_, _| false));
    }

    /// Advances time by a millisecond, and delivers the messages in flight, except those on held links. Only a replica's messages to itself
    /// arrive in the same hop in which they are sent.
    pub(crate) fn run_hop_except(&mut self, is_held: impl Fn(ReplicaId, ReplicaId) -> bool) {
        self.deliver_all_except(|from, to, _| from != to);
        self.now = self.now + Duration::from_millis(1);
        let arrivals: Vec<_> = self.in_flight.extract_if(.., |(from, to, _)| !is_held(*from, *to)).collect();
        arrivals.iter().for_each(|(from, to, message)| self.receive(*from, *to, message));
        while self.fire_timer(self.now) {}
        self.deliver_all_except(|from, to, _| from != to);
    }

    /// The number of slots in which a batch was decided.
    pub(crate) fn decision_count(&self, value: &Value) -> usize {
        self.chosen_values.values().filter(|chosen| *chosen == value).count()
    }
}
