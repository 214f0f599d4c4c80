//! Phase 1: a proposer whose ballot is higher than any promised before learns the voters' last votes.

use super::messages::{BallotRange, Decision, Message, Record, Rejection, ReportedVote, iter_slots, push_slot};
use super::{Paxos, Stage};
use crate::slots::{CatchUp, Slot, Slots, Vote};
use concur_base::{Ballot, Context, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

/// A voter's responses to one message, buffered until the state that they report is persisted.
#[derive(Debug, Default)]
pub(super) struct ResponseBatch {
    /// Promises in slots without a vote.
    pub(super) promised_ranges: Vec<BallotRange>,
    /// Promises in slots with a vote.
    votes: Vec<ReportedVote>,
    /// The slots in which values were accepted.
    pub(super) accepted_ranges: Vec<BallotRange>,
    /// Rejections due to a higher promised ballot.
    rejections: Vec<Rejection>,
    /// The decisions of slots that are already decided.
    decisions: Vec<Decision>,
    /// Whether the request referred to a compacted slot.
    has_compacted_slot: bool,
    /// Messages that have reached the size limit.
    full_messages: Vec<Message>,
    bytes: usize,
}

impl ResponseBatch {
    fn reserve_space(&mut self, value: &Value, bytes_max: usize) {
        if self.bytes > 0 && self.bytes + value.size_bytes() > bytes_max {
            let promise_message =
                Message::Promise { promised_ranges: std::mem::take(&mut self.promised_ranges), votes: std::mem::take(&mut self.votes) };
            let decided_message = Message::Decided { decided_ranges: Vec::new(), values: std::mem::take(&mut self.decisions) };
            self.full_messages.extend([promise_message, decided_message]);
            self.bytes = 0;
        }
        self.bytes += value.size_bytes();
    }

    fn add_vote(&mut self, reported_vote: ReportedVote, bytes_max: usize) {
        self.reserve_space(&reported_vote.vote.value, bytes_max);
        self.votes.push(reported_vote);
    }

    pub(super) fn add_decision(&mut self, slot: u64, value: &Value, bytes_max: usize) {
        self.reserve_space(value, bytes_max);
        self.decisions.push(Decision { slot, value: value.clone() });
    }

    pub(super) fn add_compaction_notice(&mut self) {
        self.has_compacted_slot = true;
    }

    /// Sends the responses. Promises and votes wait until all pending records are durable.
    pub(super) fn send(self, to: ReplicaId, slots: &Slots, cx: &mut Context<Paxos>) {
        let to = ReplicaSet::one(to);
        self.full_messages.into_iter().for_each(|message| cx.send(to, message));
        if !self.promised_ranges.is_empty() || !self.votes.is_empty() {
            cx.send(to, Message::Promise { promised_ranges: self.promised_ranges, votes: self.votes });
        }
        if !self.accepted_ranges.is_empty() {
            cx.send(to, Message::Accepted { accepted_ranges: self.accepted_ranges });
        }
        if !self.rejections.is_empty() {
            cx.send(to, Message::Nack { rejections: self.rejections });
        }
        // A quorum holds every decision durably, so this message waits for no record.
        if !self.decisions.is_empty() {
            cx.send_after(Ticket(0), to, Message::Decided { decided_ranges: Vec::new(), values: self.decisions });
        }
        if self.has_compacted_slot {
            cx.send_after(Ticket(0), to, Message::CatchUp(CatchUp::Compacted { below: slots.base() }));
        }
    }
}

impl Paxos {
    /// Promises ballots unless higher ones were promised (Paxos Made Simple §2.2, phase 1b). A duplicate request gets the same response.
    pub(super) fn handle_prepare(&mut self, from: ReplicaId, ranges: &[BallotRange], cx: &mut Context<Self>) {
        if from != cx.config.me {
            self.slot_picker.record_contention(from);
        }
        let (mut responses, mut new_promises) = (ResponseBatch::default(), Vec::new());
        for (slot, ballot) in iter_slots(ranges) {
            if !self.admits_ballot(slot, ballot, &mut responses, cx) {
                continue;
            }
            if self.slots.promised_ballot(slot) < ballot {
                self.slots.promise(slot, ballot);
                push_slot(&mut new_promises, slot, ballot);
            }
            match self.slots.vote(slot) {
                None => push_slot(&mut responses.promised_ranges, slot, ballot),
                Some((vote_ballot, value)) => {
                    let vote = Vote { ballot: vote_ballot, value: Value::clone(value) };
                    responses.add_vote(ReportedVote { slot, ballot, vote }, cx.config.message_bytes_max);
                }
            }
        }
        if !new_promises.is_empty() {
            cx.persist(Record::Promised { ranges: new_promises });
        }
        responses.send(from, &self.slots, cx);
        self.start_ticking(cx);
    }

    /// Whether the slot is undecided and has no higher promise. If not, adds the decision, a compaction notice or a rejection to
    /// `responses`.
    pub(super) fn admits_ballot(&self, slot: u64, ballot: Ballot, responses: &mut ResponseBatch, cx: &Context<Self>) -> bool {
        match self.slots.get(slot) {
            None if slot < self.slots.base() => responses.add_compaction_notice(),
            Some(Slot::Decided(value)) => responses.add_decision(slot, value, cx.config.message_bytes_max),
            Some(Slot::Open { promised_ballot, .. }) if *promised_ballot > ballot => {
                responses.rejections.push(Rejection { slot, requested_ballot: ballot, promised_ballot: *promised_ballot })
            }
            _ => return true,
        }
        false
    }

    /// Counts a voter's promises for this replica's ballots.
    pub(super) fn handle_promise(
        &mut self,
        from: ReplicaId,
        promised_ranges: &[BallotRange],
        votes: Vec<ReportedVote>,
        cx: &mut Context<Self>,
    ) {
        let mut ready_slots = Vec::new();
        for range in promised_ranges {
            for (&slot, driven_slot) in
                self.driven_slots.range_mut(range.slots()).filter(|(_, driven_slot)| driven_slot.ballot == range.ballot)
            {
                if let Stage::Prepare { responders, .. } = &mut driven_slot.stage {
                    responders.insert(from);
                    ready_slots.push(slot);
                }
            }
        }
        for ReportedVote { slot, ballot, vote } in votes {
            let Some(driven_slot) = self.driven_slots.get_mut(&slot).filter(|driven_slot| driven_slot.ballot == ballot) else { continue };
            if let Stage::Prepare { responders, highest_vote } = &mut driven_slot.stage {
                responders.insert(from);
                // What counts is the ballot of the vote, not the ballot that the voter promised (Paxos Made Simple §2.2, phase 2a).
                if highest_vote.as_ref().is_none_or(|(highest, _)| vote.ballot > *highest) {
                    *highest_vote = Some((vote.ballot, Arc::new(vote.value)));
                }
                ready_slots.push(slot);
            }
        }
        ready_slots.retain(|slot| match &self.driven_slots[slot].stage {
            Stage::Prepare { responders, .. } => cx.config.quorums.is_quorum(Phase::Prepare, *responders),
            Stage::Accept { .. } => false,
        });
        self.start_accept(ready_slots, cx);
    }
}
