//! Phase 2: the proposer proposes the value found in phase 1, or its own value if there was none.

use super::messages::{BallotRange, Message, Proposal, Record, SLOTS_MAX, iter_slots, push_slot};
use super::prepare::ResponseBatch;
use super::{FOUND_VALUE, Paxos, Stage};
use crate::slots::Vote;
use concur_base::{Ballot, Context, Instance, Phase, ReplicaId, ReplicaSet, Value};
use std::sync::Arc;

impl Paxos {
    /// Starts phase 2 in slots where a quorum has promised this replica's ballot. A reported value may already be decided, so it is
    /// re-proposed. Otherwise the replica proposes its own value or a no-op.
    pub(super) fn start_accept(&mut self, slots: Vec<u64>, cx: &mut Context<Self>) {
        let (mut votes, mut prepare_ranges) = (Vec::new(), Vec::new());
        for slot in slots {
            let driven_slot = self.driven_slots.get_mut(&slot).expect("the caller checked that the slot is driven");
            let Stage::Prepare { highest_vote, .. } = &mut driven_slot.stage else { continue };
            let (ballot, highest_value) = (driven_slot.ballot, highest_vote.take());
            let value = self.choose_value(slot, highest_value.map(|(_, value)| value), &mut prepare_ranges, cx);
            let driven_slot = self.driven_slots.get_mut(&slot).expect("the slot was found above");
            driven_slot.enter_stage(Stage::Accept { value: value.clone(), votes: ReplicaSet::EMPTY });
            votes.push((slot, ballot, value));
        }
        for message in accept_messages(votes, cx.config.message_bytes_max) {
            // The ballot is durable, so it is never reused for another value after a restart. The request therefore need not wait for this
            // replica's own vote, which is cast when its own copy of the request arrives.
            cx.solicit(Phase::Accept, 0, message);
        }
        self.send_prepare(prepare_ranges, 0, cx);
    }

    /// The value to propose in a slot after phase 1.
    fn choose_value(
        &mut self,
        slot: u64,
        highest_value: Option<Arc<Value>>,
        prepare_ranges: &mut Vec<BallotRange>,
        cx: &mut Context<Self>,
    ) -> Arc<Value> {
        let local_value = self.local_values.get_mut(&slot);
        match (highest_value, local_value) {
            (None, Some(local_value)) => {
                local_value.is_proposed = true;
                let value = Arc::clone(&local_value.value);
                self.skip_unused_below(slot, prepare_ranges, cx);
                value
            }
            (None, None) => Arc::new(Value::Noop),
            (Some(highest_value), Some(local_value)) if highest_value == local_value.value => {
                local_value.is_proposed = true;
                highest_value
            }
            (Some(highest_value), local_value) => {
                cx.note(FOUND_VALUE, Some(Instance::slot(slot)));
                if local_value.is_some_and(|local_value| !local_value.is_proposed) {
                    self.reassign_value(slot, cx);
                }
                highest_value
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
        let previous_vote =
            self.slots.vote(slot).filter(|(previous_vote, _)| *previous_vote == ballot).map(|(_, previous_vote)| previous_vote == value);
        match previous_vote {
            Some(false) => return false, // A ballot has one value, so no correct replica sent this.
            Some(true) => {}
            None => self.slots.accept(slot, ballot, Arc::clone(value)),
        }
        self.voted_below = self.voted_below.max(slot + 1);
        push_slot(&mut responses.accepted_ranges, slot, ballot);
        previous_vote.is_none()
    }

    /// Counts a voter's votes. A value is decided once a quorum has accepted it at one ballot.
    pub(super) fn handle_accepted(&mut self, from: ReplicaId, accepted_ranges: &[BallotRange], cx: &mut Context<Self>) {
        let mut decisions = Vec::new();
        for range in accepted_ranges {
            for (&slot, driven_slot) in
                self.driven_slots.range_mut(range.slots()).filter(|(_, driven_slot)| driven_slot.ballot == range.ballot)
            {
                if let Stage::Accept { value, votes } = &mut driven_slot.stage {
                    votes.insert(from);
                    if cx.config.quorums.is_quorum(Phase::Accept, *votes) {
                        decisions.push((slot, driven_slot.ballot, Arc::clone(value)));
                    }
                }
            }
        }
        self.broadcast_decisions(decisions, cx);
    }
}

/// Packs proposals into `Accept` messages of at most `bytes_max` each.
pub(super) fn accept_messages(votes: Vec<(u64, Ballot, Arc<Value>)>, bytes_max: usize) -> Vec<Message> {
    let (mut messages, mut noops, mut proposals, mut slots, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0, 0);
    for (slot, ballot, value) in votes {
        if value.is_noop() {
            push_slot(&mut noops, slot, ballot);
            slots += 1;
            if slots == SLOTS_MAX {
                messages.push(Message::Accept { noops: std::mem::take(&mut noops), proposals: std::mem::take(&mut proposals) });
                (slots, bytes) = (0, 0);
            }
            continue;
        }
        if bytes > 0 && bytes + value.size_bytes() > bytes_max {
            messages.push(Message::Accept { noops: std::mem::take(&mut noops), proposals: std::mem::take(&mut proposals) });
            (slots, bytes) = (0, 0);
        }
        bytes += value.size_bytes();
        proposals.push(Proposal { slot, vote: Vote { ballot, value: Value::clone(&value) } });
    }
    if !noops.is_empty() || !proposals.is_empty() {
        messages.push(Message::Accept { noops, proposals });
    }
    messages
}
