//! Phase 2: the proposer proposes the value found in phase 1, or its own value if there was none.

use super::messages::{BallotRange, Message, Proposal, Record, SLOTS_MAX, iter_slots, push_slot};
use super::prepare::ResponseBatch;
use super::{FOUND_VALUE, Paxos, Stage};
use crate::slots::Vote;
use concur_core::{Ballot, Context, Instance, Phase, ReplicaId, ReplicaSet, Value};
use std::sync::Arc;

impl Paxos {
    /// Starts phase 2 in slots where a quorum has promised this replica's ballot. A reported value may already be decided, so it is
    /// re-proposed. Otherwise the replica proposes its own value or a no-op.
    pub(super) fn start_accept(&mut self, slots: Vec<u64>, cx: &mut Context<Self>) {
        let (mut votes, mut to_prepare) = (Vec::new(), Vec::new());
        for slot in slots {
            let driver = self.driven.get_mut(&slot).expect("the caller checked that the slot is driven");
            let Stage::Prepare { highest_vote, .. } = &mut driver.stage else { continue };
            let (ballot, best) = (driver.ballot, highest_vote.take());
            let value = self.choose_value(slot, best.map(|(_, value)| value), &mut to_prepare, cx);
            let driver = self.driven.get_mut(&slot).expect("the slot was found above");
            driver.next_stage(Stage::Accept { value: value.clone(), votes: ReplicaSet::EMPTY });
            votes.push((slot, ballot, value));
        }
        for message in accept_messages(votes, cx.config.message_bytes_max) {
            // The ballot is durable, so it is never reused for another value after a restart. The request therefore need not wait for this
            // replica's own vote, which is cast when its own copy of the request arrives.
            cx.solicit(Phase::Accept, 0, message);
        }
        self.send_prepare(to_prepare, 0, cx);
    }

    /// The value to propose in a slot after phase 1.
    fn choose_value(
        &mut self,
        slot: u64,
        best: Option<Arc<Value>>,
        to_prepare: &mut Vec<BallotRange>,
        cx: &mut Context<Self>,
    ) -> Arc<Value> {
        let own = self.local_values.get_mut(&slot);
        match (best, own) {
            (None, Some(own)) => {
                own.offered = true;
                let value = Arc::clone(&own.value);
                self.skip_unused_below(slot, to_prepare, cx);
                value
            }
            (None, None) => Arc::new(Value::Noop),
            (Some(best), Some(own)) if best == own.value => {
                own.offered = true;
                best
            }
            (Some(best), own) => {
                cx.note(FOUND_VALUE, Some(Instance::slot(slot)));
                if own.is_some_and(|own| !own.offered) {
                    self.reassign_value(slot, cx);
                }
                best
            }
        }
    }

    /// Accepts values unless a higher ballot was promised; a vote also promises its ballot (Paxos Made Simple §2.2, phase 2b).
    pub(super) fn handle_accept(&mut self, from: ReplicaId, noops: &[BallotRange], proposals: Vec<Proposal>, cx: &mut Context<Self>) {
        let (mut responses, mut accepted_noops) = (ResponseBatch::default(), Vec::new());
        let noop = Arc::new(Value::Noop);
        for (slot, ballot) in iter_slots(noops) {
            if self.accept_slot(slot, ballot, &noop, &mut responses, cx) {
                push_slot(&mut accepted_noops, slot, ballot);
            }
        }
        if !accepted_noops.is_empty() {
            cx.persist(Record::AcceptedNoops { ranges: accepted_noops });
        }
        for Proposal { slot, vote: Vote { ballot, value } } in proposals {
            let value = Arc::new(value);
            if self.accept_slot(slot, ballot, &value, &mut responses, cx) {
                cx.persist(Record::Accepted { slot, vote: Vote { ballot, value: Value::clone(&value) } });
            }
        }
        responses.send(from, &self.slots, cx);
        self.start_ticking(cx);
    }

    /// Accepts a value in one slot. Returns true if the vote must be persisted. A duplicate request gets the same response.
    fn accept_slot(&mut self, slot: u64, ballot: Ballot, value: &Arc<Value>, responses: &mut ResponseBatch, cx: &Context<Self>) -> bool {
        if !self.admits_ballot(slot, ballot, responses, cx) {
            return false;
        }
        let before = self.slots.vote(slot).filter(|(before, _)| *before == ballot).map(|(_, before)| before == value);
        match before {
            Some(false) => return false, // A ballot has one value, so no correct replica sent this.
            Some(true) => {}
            None => self.slots.accept(slot, ballot, Arc::clone(value)),
        }
        self.voted_below = self.voted_below.max(slot + 1);
        push_slot(&mut responses.voted, slot, ballot);
        before.is_none()
    }

    /// Counts a voter's votes. A value is decided once a quorum has accepted it at one ballot.
    pub(super) fn handle_accepted(&mut self, from: ReplicaId, voted: &[BallotRange], cx: &mut Context<Self>) {
        let mut chosen = Vec::new();
        for range in voted {
            for (&slot, driver) in self.driven.range_mut(range.slots()).filter(|(_, driver)| driver.ballot == range.ballot) {
                if let Stage::Accept { value, votes } = &mut driver.stage {
                    votes.insert(from);
                    if cx.config.quorums.is_quorum(Phase::Accept, *votes) {
                        chosen.push((slot, driver.ballot, Arc::clone(value)));
                    }
                }
            }
        }
        self.broadcast_decisions(chosen, cx);
    }
}

/// Packs proposals into `Accept` messages of at most `bytes_max` each.
pub(super) fn accept_messages(votes: Vec<(u64, Ballot, Arc<Value>)>, bytes_max: usize) -> Vec<Message> {
    let (mut out, mut noops, mut proposals, mut slots, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0, 0);
    for (slot, ballot, value) in votes {
        if value.is_noop() {
            push_slot(&mut noops, slot, ballot);
            slots += 1;
            if slots == SLOTS_MAX {
                out.push(Message::Accept { noops: std::mem::take(&mut noops), proposals: std::mem::take(&mut proposals) });
                (slots, bytes) = (0, 0);
            }
            continue;
        }
        if bytes > 0 && bytes + value.size_bytes() > bytes_max {
            out.push(Message::Accept { noops: std::mem::take(&mut noops), proposals: std::mem::take(&mut proposals) });
            (slots, bytes) = (0, 0);
        }
        bytes += value.size_bytes();
        proposals.push(Proposal { slot, vote: Vote { ballot, value: Value::clone(&value) } });
    }
    if !noops.is_empty() || !proposals.is_empty() {
        out.push(Message::Accept { noops, proposals });
    }
    out
}
