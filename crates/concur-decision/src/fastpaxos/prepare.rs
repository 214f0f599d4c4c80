//! Phase 1 for every slot from the first undecided one on: promises and their votes, one message's worth at a time.
//!
//! A voter also reports its decided prefix. Those slots are learned rather than re-proposed, so a voter that has compacted decided slots
//! still responds correctly.

use super::messages::{Message, SlotReport};
use super::state::{FastPaxos, Preparing, Role};
use super::{BACKLOG_MAX, is_main_ballot, one};
use crate::slots::{CatchUp, Slot, StoredSlot, Vote};
use concur_core::{Ballot, Context, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

impl FastPaxos {
    /// Starts phase 1 at this replica's next ballot. Its own promise is durable before the ballot is sent, so the ballot is never reused
    /// after a restart.
    pub(super) fn start_prepare(&mut self, hold_down_ticks: Option<u32>, cx: &mut Context<Self>) {
        let ballot = Ballot { round: self.next_round(), owner: self.me };
        if !is_main_ballot(ballot) {
            return; // Ballot rounds are exhausted.
        }
        let ticket = self.promise(ballot, None, cx);
        let from = self.slots.decided();
        self.role = Role::Preparing(Box::new(Preparing {
            ticket,
            hold_down_ticks,
            next_slot: BTreeMap::new(),
            from,
            complete: ReplicaSet::EMPTY,
            below: BTreeMap::new(),
            votes: BTreeMap::new(),
            end: from,
            last_progress: cx.now,
        }));
        cx.send(cx.config.voters(), Message::Prepare { ballot, from });
        self.start_ticking(cx);
    }

    /// Resends `Prepare` to the voters whose reports are incomplete, and steps down after two election timeouts without progress. The total
    /// time is unbounded: large values in many slots need many messages, and starting over would request all of them again.
    pub(super) fn retransmit_prepare(&mut self, cx: &mut Context<Self>) {
        let Role::Preparing(preparing) = &self.role else { return };
        if cx.now.since(preparing.last_progress) >= cx.config.election * 2 {
            return self.step_down(cx);
        }
        let ballot = self.promised;
        for id in cx.config.voters().minus(preparing.complete).iter() {
            let from = preparing.next_slot.get(&id).copied().unwrap_or(preparing.from);
            cx.send_after(preparing.ticket, one(id), Message::Prepare { ballot, from });
        }
    }

    /// Handles a candidate's phase 1a. Its ballot must not be lower than the promise for any slot.
    pub(super) fn handle_prepare(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, cx: &mut Context<Self>) {
        let highest = self.promised.max(self.highest_slot_promise());
        if ballot < highest {
            return cx.send(one(from), Message::Nack { ballot: highest });
        }
        self.follow(ballot, cx);
        let below = self.slots.decided();
        let (to, slots) = self.collect_reports(slot.max(below), cx.config.message_bytes_max);
        cx.send(one(from), Message::Promise { ballot, from: slot, below, to: to.max(slot + 1), slots });
    }

    fn highest_slot_promise(&self) -> Ballot {
        let joined = self.slots.iter_from(self.slots.decided()).map(|(_, kept)| match kept {
            Slot::Open { promised, .. } => *promised,
            Slot::Decided(_) => Ballot::default(),
        });
        joined.max().unwrap_or_default()
    }

    /// Returns the first slot of the next message, and as many votes and decisions starting at `from` as fit in one message.
    fn collect_reports(&self, from: u64, bytes_max: usize) -> (u64, Vec<SlotReport>) {
        let (mut out, mut bytes) = (Vec::new(), 0);
        for (slot, kept) in self.slots.iter_from(from) {
            let state = match kept {
                Slot::Open { vote: None, .. } => continue,
                Slot::Open { promised, vote: Some((ballot, value)) } => {
                    StoredSlot::Open { promised: *promised, vote: Some(Vote { ballot: *ballot, value: Value::clone(value) }) }
                }
                Slot::Decided(value) => StoredSlot::Decided { value: Value::clone(value) },
            };
            bytes += 32 + size_bytes(&state);
            if !out.is_empty() && bytes > bytes_max {
                return (slot, out);
            }
            out.push(SlotReport { slot, state });
        }
        (u64::MAX, out)
    }

    /// Records a voter's promise and its reports for one range of slots.
    pub(super) fn handle_promise(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        [slot, below, to]: [u64; 3],
        slots: Vec<SlotReport>,
        cx: &mut Context<Self>,
    ) {
        let Role::Preparing(preparing) = &mut self.role else { return };
        let expected = *preparing.next_slot.entry(from).or_insert(preparing.from);
        // No replica votes far beyond the decided slots, so valid reports are close together and their number is bounded by durable state.
        let mut previous_slot = below.max(slot);
        let has_large_gap = slots
            .iter()
            .any(|reported| reported.slot.saturating_sub(std::mem::replace(&mut previous_slot, reported.slot)) > BACKLOG_MAX * 2);
        if ballot != self.promised || slot != expected || preparing.complete.contains(from) || has_large_gap {
            return;
        }
        preparing.next_slot.insert(from, to);
        preparing.last_progress = cx.now;
        let known = preparing.below.entry(from).or_default();
        *known = below.max(*known);
        let mut decided = Vec::new();
        for SlotReport { slot, state } in slots {
            preparing.end = preparing.end.max(slot + 1);
            match state {
                StoredSlot::Open { vote, .. } => {
                    let vote = vote.map(|vote| (vote.ballot, Arc::new(vote.value)));
                    preparing.votes.entry(slot).or_default().extend(vote.map(|vote| (from, vote)));
                }
                StoredSlot::Decided { value } => decided.push((slot, Arc::new(value))),
            }
        }
        if to == u64::MAX {
            preparing.complete.insert(from);
        } else {
            cx.send_after(preparing.ticket, one(from), Message::Prepare { ballot, from: to });
        }
        let has_quorum = cx.config.quorums.is_quorum(Phase::Prepare, preparing.complete);
        for (slot, value) in decided {
            self.learn_decision(slot, value, cx);
        }
        if below > self.slots.decided() {
            self.request_decisions(one(from), cx);
        }
        if has_quorum {
            self.become_coordinator(cx);
        }
    }

    /// Requests the decisions from the first undecided slot on. A request makes no promise, so it waits for no record.
    pub(super) fn request_decisions(&mut self, to: ReplicaSet, cx: &mut Context<Self>) {
        self.catch_up_requested = true;
        cx.send_after(Ticket(0), to, Message::CatchUp(CatchUp::Request { from: self.slots.decided() }));
    }
}

fn size_bytes(kept: &StoredSlot) -> usize {
    match kept {
        StoredSlot::Open { vote, .. } => vote.as_ref().map_or(0, |vote| vote.value.size_bytes()),
        StoredSlot::Decided { value } => value.size_bytes(),
    }
}
