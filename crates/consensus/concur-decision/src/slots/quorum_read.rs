//! Leaderless quorum reads: a quorum reports the slots that it knows of, and the replica applies all of them before it serves the read
//! (Charapko, Ailijani and Demirbas, "Linearizable Quorum Reads in Paxos", 2019).
//!
//! **Why this is linearizable.** A write that was acknowledged before the read began was decided, so a quorum durably accepted it in some
//! slot. The read queries a quorum that intersects that one. The common voter responds with a bound above the slot, because it still has
//! its vote, a later vote or the decision, or has compacted the slot and counts everything below its base.
//!
//! Neither the request nor the response waits for a record. A restart can lose only votes that were not durable, and those decided nothing;
//! a bound that is too high is harmless. Some slots below the bound may be unused; the reader gets them decided.

use concur_base::{Config, Phase, ReadId, ReplicaId, ReplicaSet};
use std::collections::BTreeMap;

/// The maximum number of pending read rounds.
const READS_MAX: usize = 256;

/// The read rounds that are waiting for a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct QuorumReads {
    rounds: BTreeMap<ReadId, ReadRound>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ReadRound {
    responders: ReplicaSet,
    known_below: u64,
    elapsed_ticks: u32,
}

impl QuorumReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    /// Begins a round, counting this replica's `known_below` as its own response. The caller sends the request to all other voters. Returns
    /// false if too many rounds are pending.
    pub(crate) fn begin_round(&mut self, id: ReadId, me: ReplicaId, known_below: u64) -> bool {
        let has_capacity = self.rounds.len() < READS_MAX;
        if has_capacity {
            self.rounds.insert(id, ReadRound { responders: ReplicaSet::one(me), known_below, elapsed_ticks: 0 });
        }
        has_capacity
    }

    /// Records a voter's response that it knows of no slot from `known_below` on.
    pub(crate) fn record_response(&mut self, from: ReplicaId, id: ReadId, known_below: u64) {
        if let Some(round) = self.rounds.get_mut(&id) {
            round.responders.insert(from);
            round.known_below = round.known_below.max(known_below);
        }
    }

    /// Removes the next round to which a quorum has responded, and returns it with the slot below which everything must be applied first.
    /// That quorum intersects every quorum that could have decided a write.
    pub(crate) fn pop_granted(&mut self, config: &Config) -> Option<(ReadId, u64)> {
        let has_quorum = |round: &ReadRound| config.quorums.is_quorum(Phase::Prepare, round.responders);
        let (&id, known_below) = self.rounds.iter().find(|(_, round)| has_quorum(round)).map(|(id, round)| (id, round.known_below))?;
        self.rounds.remove(&id);
        Some((id, known_below))
    }

    /// Abandons the rounds of the reads that no longer wait.
    pub(crate) fn retain(&mut self, is_waiting: impl Fn(ReadId) -> bool) {
        self.rounds.retain(|&id, _| is_waiting(id));
    }

    /// Advances one tick. Returns the reads that have expired after `timeout_ticks` ticks, and the reads due for a retry with the voters
    /// that have not responded.
    pub(crate) fn tick(&mut self, timeout_ticks: u32, voters: ReplicaSet) -> (Vec<ReadId>, Vec<(ReadId, ReplicaSet)>) {
        self.rounds.values_mut().for_each(|round| round.elapsed_ticks += 1);
        let expired_reads: Vec<ReadId> =
            self.rounds.iter().filter(|(_, round)| round.elapsed_ticks > timeout_ticks).map(|(&id, _)| id).collect();
        self.rounds.retain(|_, round| round.elapsed_ticks <= timeout_ticks);
        let due_rounds = self.rounds.iter().filter(|(_, round)| round.elapsed_ticks.is_power_of_two());
        (expired_reads, due_rounds.map(|(&id, round)| (id, voters.minus(round.responders))).collect())
    }
}
