//! Multi-Paxos helpers for the common world: promises and votes, flexible quorums, and leader control.

use crate::common::TestProtocol;
use concur_base::{Ballot, Corrupt, Input, Mark, QuorumRule, QuorumSystem, ReplicaSet, Value};
use concur_decision::multipaxos::{Message, MultiPaxos, Record, Timer};
use concur_decision::slots::Shortcut;

pub(crate) use crate::common::{HEARTBEAT_INTERVAL, Setup, batch, replica_id};

pub(crate) type World = crate::common::World<MultiPaxos>;

impl TestProtocol for MultiPaxos {
    const SHORTCUT_MESSAGE: Option<fn(Shortcut) -> Self::Message> = Some(Self::Message::Shortcut);

    /// No client has a reply for a decision that no replica has applied.
    fn required_read_position(world: &World) -> u64 {
        world.applied_count_max
    }

    fn votes(record: &Record) -> Vec<(u64, Ballot, Value)> {
        match record {
            Record::Accepted { ballot, first, values } => {
                (*first..).zip(values).map(|(slot, value)| (slot, *ballot, value.clone())).collect()
            }
            _ => Vec::new(),
        }
    }
}

pub(crate) fn ballot(round: u64, owner: usize) -> Ballot {
    Ballot { round, owner: replica_id(owner) }
}

/// Quorums with the given sizes for phase 1 and phase 2.
pub(crate) fn flexible_quorums(voters: usize, prepare: usize, accept: usize) -> QuorumSystem {
    QuorumSystem { voters: ReplicaSet::first(voters), rule: QuorumRule::Counts { prepare, accept, fast: voters } }
}

/// The records of a replica that promised `promised` and cast `votes`, each given as slot, ballot and batch number.
pub(crate) fn records(promised: Ballot, votes: &[(u64, Ballot, u64)]) -> Vec<Record> {
    let mut votes = votes.to_vec();
    votes.sort_by_key(|&(_, ballot, _)| ballot);
    let vote_records = votes.into_iter().flat_map(|(slot, ballot, number)| {
        [Record::Promised { ballot }, Record::Accepted { ballot, first: slot, values: vec![batch(0, number)] }]
    });
    vote_records.chain([Record::Promised { ballot: promised }]).collect()
}

pub(crate) fn mark(applied_count: u64) -> Mark<()> {
    crate::common::mark(applied_count, ())
}

/// Recovers a standalone protocol instance from records and an applied state.
pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<Record>, applied_count: u64) -> Result<MultiPaxos, Corrupt> {
    World::recover(setup, i, records, mark(applied_count))
}

impl World {
    /// Delivers messages in order, holding back those that match `is_held`. A replica's messages to itself are never held.
    pub(crate) fn deliver_all_but(&mut self, is_held: impl Fn(&Message) -> bool) {
        self.deliver_all_except(|from, to, message| from != to && is_held(message));
    }

    /// Fires only the election timer of replica `i`.
    pub(crate) fn campaign(&mut self, i: usize) {
        self.now = self.now + MultiPaxos::ELECTION_TIMEOUT * 3;
        self.step(i, Input::Expired(Timer::Election));
    }

    pub(crate) fn role(&self, i: usize) -> &'static str {
        self.inspect(i).role
    }

    pub(crate) fn ballot(&self, i: usize) -> u64 {
        self.inspect(i).ballot
    }

    /// The batch numbers of the decided values; 0 is a no-op.
    pub(crate) fn decided_batch_numbers(&self) -> Vec<u64> {
        self.chosen_values.values().map(|value| value.id().map_or(0, |id| id.number)).collect()
    }
}
