//! Proposals at the leader, which is the first to accept each value.

use super::messages::{LocalProposal, Message, Record, Timer};
use super::progress::Progress;
use super::restart::RECORD_BYTES_MAX;
use super::state::{Leader, MultiPaxos, Proposal, Role};
use crate::slots::LeaderReads;
use concur_base::{Ballot, Context, REPLICAS_MAX, Refusal, ReplicaSet, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl MultiPaxos {
    /// Proposes a batch or reconfiguration entry, or rejects it with a redirect to the leader. A value that is already pending is not
    /// proposed again. If the value was applied before, execution detects the duplicate and skips it.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        let rejection = match &mut self.role {
            Role::Leader(leader) if leader.transfer.is_some() => Refusal::Redirect(None),
            Role::Leader(leader) if leader.proposed_ids.contains(&id) => return,
            Role::Leader(leader) if leader.pending_proposals.len() >= proposals_max(cx) => Refusal::Busy,
            Role::Leader(leader) => {
                let slot = leader.next_slot;
                self.local_proposals.insert(slot, LocalProposal { ballot: self.promised_ballot, id });
                self.propose(vec![(slot, Arc::new(value))], cx);
                return self.replicate(cx);
            }
            Role::Follower(_) | Role::PrePrepareState(_) | Role::Candidate(_) => Refusal::Redirect(self.leader()),
        };
        cx.refuse(id, rejection);
    }

    /// Becomes the leader of the promised ballot, which either a quorum has promised or every voter entered the epoch with. First
    /// re-proposes the values found in phase 1.
    pub(super) fn become_leader(&mut self, votes: BTreeMap<u64, (Ballot, Arc<Value>)>, reported_end: u64, cx: &mut Context<Self>) {
        assert_eq!(self.promised_ballot.owner, cx.config.me, "a leader must own its ballot");
        cx.note(super::ELECTED, None);
        cx.disarm(Timer::Election);
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        let own_votes_end = self.slots.iter_from(self.slots.decided_below()).last().map_or(0, |(slot, _)| slot + 1);
        let first_new_slot = reported_end.max(own_votes_end).max(self.slots.decided_below());
        self.role = Role::Leader(Box::new(Leader {
            first_new_slot,
            next_slot: first_new_slot,
            pending_proposals: BTreeMap::new(),
            proposed_ids: BTreeSet::new(),
            peers: cx.config.voters().iter().map(|id| Progress::new(id, cx.now)).collect(),
            reads: LeaderReads::default(),
            transfer: None,
        }));
        let proposals = self.recovered_proposals(votes, first_new_slot, cx);
        self.propose(proposals, cx);
        self.send_heartbeat(cx);
        self.replicate(cx);
    }

    /// Proposes these values and accepts them locally. The leader's own vote counts once it is durable, through a message to itself.
    fn propose(&mut self, proposals: Vec<(u64, Arc<Value>)>, cx: &mut Context<Self>) {
        for run in split_into_runs(proposals) {
            let (first, count) = (run[0].0, run.len() as u64);
            let Role::Leader(leader) = &mut self.role else { return };
            leader.next_slot = leader.next_slot.max(first + count);
            for (slot, value) in &run {
                let id = value.id();
                leader.pending_proposals.insert(*slot, Proposal { accepted_by: ReplicaSet::EMPTY, id });
                leader.proposed_ids.extend(id);
            }
            self.accept_run(self.promised_ballot, run, cx);
            cx.send(ReplicaSet::one(cx.config.me), Message::Accepted { ballot: self.promised_ballot, first, count });
        }
    }

    /// Accepts values in consecutive undecided slots. Every later message waits for the record.
    pub(super) fn accept_run(&mut self, ballot: Ballot, run: Vec<(u64, Arc<Value>)>, cx: &mut Context<Self>) {
        assert_eq!(ballot, self.promised_ballot, "a replica must promise a ballot before it votes at it");
        let values = run.iter().map(|(_, value)| Value::clone(value)).collect();
        cx.persist(Record::Accepted { ballot, first: run[0].0, values });
        for (slot, value) in run {
            self.slots.accept(slot, ballot, value);
        }
    }
}

/// Splits proposals, sorted by slot, into runs of consecutive slots that fit in one record.
pub(super) fn split_into_runs(proposals: Vec<(u64, Arc<Value>)>) -> Vec<Vec<(u64, Arc<Value>)>> {
    let mut runs: Vec<Vec<(u64, Arc<Value>)>> = Vec::new();
    let mut bytes = 0;
    for (slot, value) in proposals {
        bytes += value.size_bytes();
        match runs.last_mut() {
            Some(run) if run.last().is_some_and(|(last, _)| last + 1 == slot) && bytes <= RECORD_BYTES_MAX => run.push((slot, value)),
            _ => {
                bytes = value.size_bytes();
                runs.push(vec![(slot, value)]);
            }
        }
    }
    runs
}

/// `window_max` is a per-proposer limit, and every voter may forward its proposals to the leader.
fn proposals_max(cx: &Context<MultiPaxos>) -> usize {
    cx.config.window_max.max(1) * REPLICAS_MAX
}
