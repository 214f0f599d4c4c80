//! Phase 1: a proposer whose ballot is higher than any promised before learns the voters' last votes.

use super::messages::{BallotRange, Decision, Message, Record, Rejection, ReportedVote, iter_slots, push_slot};
use super::{Paxos, Stage};
use crate::slots::{CatchUp, Slot, Slots, Vote};
use concur_core::{Ballot, Context, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

/// A voter's responses to one message, buffered until the state that they report is persisted.
#[derive(Debug, Default)]
pub(super) struct ResponseBatch {
    /// Promises in slots without a vote.
    pub(super) promised: Vec<BallotRange>,
    /// Promises in slots with a vote.
    votes: Vec<ReportedVote>,
    /// Votes.
    pub(super) voted: Vec<BallotRange>,
    /// Rejections due to a higher promised ballot.
    rejections: Vec<Rejection>,
    /// Decisions.
    values: Vec<Decision>,
    /// Whether the request referred to a compacted slot.
    compacted: bool,
    /// Messages that have reached the size limit.
    full_messages: Vec<Message>,
    bytes: usize,
}

impl ResponseBatch {
    fn reserve(&mut self, value: &Value, bytes_max: usize) {
        if self.bytes > 0 && self.bytes + value.size_bytes() > bytes_max {
            let promise = Message::Promise { promised: std::mem::take(&mut self.promised), votes: std::mem::take(&mut self.votes) };
            let decided = Message::Decided { chosen: Vec::new(), values: std::mem::take(&mut self.values) };
            self.full_messages.extend([promise, decided]);
            self.bytes = 0;
        }
        self.bytes += value.size_bytes();
    }

    fn add_vote(&mut self, voted: ReportedVote, bytes_max: usize) {
        self.reserve(&voted.vote.value, bytes_max);
        self.votes.push(voted);
    }

    pub(super) fn add_decided(&mut self, slot: u64, value: &Value, bytes_max: usize) {
        self.reserve(value, bytes_max);
        self.values.push(Decision { slot, value: value.clone() });
    }

    pub(super) fn add_compacted(&mut self) {
        self.compacted = true;
    }

    /// Sends the responses. Promises and votes wait until all pending records are durable.
    pub(super) fn send(self, to: ReplicaId, slots: &Slots, cx: &mut Context<Paxos>) {
        let to = ReplicaSet::one(to);
        self.full_messages.into_iter().for_each(|message| cx.send(to, message));
        if !self.promised.is_empty() || !self.votes.is_empty() {
            cx.send(to, Message::Promise { promised: self.promised, votes: self.votes });
        }
        if !self.voted.is_empty() {
            cx.send(to, Message::Accepted { voted: self.voted });
        }
        if !self.rejections.is_empty() {
            cx.send(to, Message::Nack { rejections: self.rejections });
        }
        // A quorum holds every decision durably, so this message waits for no record.
        if !self.values.is_empty() {
            cx.send_after(Ticket(0), to, Message::Decided { chosen: Vec::new(), values: self.values });
        }
        if self.compacted {
            cx.send_after(Ticket(0), to, Message::CatchUp(CatchUp::Compacted { below: slots.base() }));
        }
    }
}

impl Paxos {
    /// Promises ballots unless higher ones were promised (Paxos Made Simple §2.2, phase 1b). A duplicate request gets the same response.
    pub(super) fn handle_prepare(&mut self, from: ReplicaId, ranges: &[BallotRange], cx: &mut Context<Self>) {
        if from != cx.config.me {
            self.slot_picker.record_contention();
        }
        let (mut responses, mut fresh) = (ResponseBatch::default(), Vec::new());
        for (slot, ballot) in iter_slots(ranges) {
            if !self.admits_ballot(slot, ballot, &mut responses, cx) {
                continue;
            }
            if self.slots.promised(slot) < ballot {
                self.slots.promise(slot, ballot);
                push_slot(&mut fresh, slot, ballot);
            }
            match self.slots.vote(slot) {
                None => push_slot(&mut responses.promised, slot, ballot),
                Some((voted, value)) => {
                    let vote = Vote { ballot: voted, value: Value::clone(value) };
                    responses.add_vote(ReportedVote { slot, ballot, vote }, cx.config.message_bytes_max);
                }
            }
        }
        if !fresh.is_empty() {
            cx.persist(Record::Promised { ranges: fresh });
        }
        responses.send(from, &self.slots, cx);
        self.start_ticking(cx);
    }

    /// Whether the slot is undecided and has no higher promise. If not, adds the decision, a compaction notice or a rejection to
    /// `responses`.
    pub(super) fn admits_ballot(&self, slot: u64, ballot: Ballot, responses: &mut ResponseBatch, cx: &Context<Self>) -> bool {
        match self.slots.get(slot) {
            None if slot < self.slots.base() => responses.add_compacted(),
            Some(Slot::Decided(value)) => responses.add_decided(slot, value, cx.config.message_bytes_max),
            Some(Slot::Open { promised, .. }) if *promised > ballot => {
                responses.rejections.push(Rejection { slot, requested: ballot, promised: *promised })
            }
            _ => return true,
        }
        false
    }

    /// Counts a voter's promises for this replica's ballots.
    pub(super) fn handle_promise(&mut self, from: ReplicaId, joined: &[BallotRange], votes: Vec<ReportedVote>, cx: &mut Context<Self>) {
        let mut ready = Vec::new();
        for range in joined {
            for (&slot, driver) in self.driven.range_mut(range.slots()).filter(|(_, driver)| driver.ballot == range.ballot) {
                if let Stage::Prepare { responders: responses, .. } = &mut driver.stage {
                    responses.insert(from);
                    ready.push(slot);
                }
            }
        }
        for ReportedVote { slot, ballot, vote } in votes {
            let Some(driver) = self.driven.get_mut(&slot).filter(|driver| driver.ballot == ballot) else { continue };
            if let Stage::Prepare { responders: responses, highest_vote } = &mut driver.stage {
                responses.insert(from);
                // What counts is the ballot of the vote, not the ballot that the voter promised (Paxos Made Simple §2.2, phase 2a).
                if highest_vote.as_ref().is_none_or(|(highest, _)| vote.ballot > *highest) {
                    *highest_vote = Some((vote.ballot, Arc::new(vote.value)));
                }
                ready.push(slot);
            }
        }
        ready.retain(|slot| match &self.driven[slot].stage {
            Stage::Prepare { responders: responses, .. } => cx.config.quorums.is_quorum(Phase::Prepare, *responses),
            Stage::Accept { .. } => false,
        });
        self.start_accept(ready, cx);
    }
}
