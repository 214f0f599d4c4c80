//! Proposals. In a fast round a replica sends its value to all voters. In a classic round the coordinator assigns the slot, and other
//! replicas redirect to it.

use super::messages::Message;
use super::state::{FastPaxos, LocalProposal, Role};
use super::{BACKLOG_MAX, FAST, REPROPOSED};
use concur_core::{Ballot, BatchId, Context, Instance, Phase, REPLICAS_MAX, Refusal, ReplicaId, ReplicaSet, Ticket, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

impl FastPaxos {
    /// Proposes a batch or reconfiguration entry.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        if self.proposals.contains_key(&id) {
            return;
        }
        if self.voter_index.is_none() {
            return cx.refuse(id, Refusal::Redirect(None));
        }
        if self.leaving || (!value.is_reconfig() && self.is_full(id, cx)) {
            return cx.refuse(id, Refusal::Busy);
        }
        let proposal = LocalProposal { value: Arc::new(value), slot: None, ballot: None, voted: ReplicaSet::EMPTY, ticks: 0 };
        self.proposals.insert(id, proposal);
        self.route_proposal(id, cx);
    }

    /// `window_max` is a per-proposer limit, and every voter may forward its proposals.
    fn is_full(&self, id: BatchId, cx: &Context<Self>) -> bool {
        let window = cx.config.window_max.max(1);
        let of_origin = self.proposals.keys().filter(|other| other.origin == id.origin).count();
        let backlog = self.slots.known() - self.slots.decided();
        of_origin >= window || self.proposals.len() >= window.saturating_mul(REPLICAS_MAX) || backlog >= BACKLOG_MAX / 2
    }

    /// Proposes a value that has no slot yet in the current kind of round, or redirects to the coordinator.
    fn route_proposal(&mut self, id: BatchId, cx: &mut Context<Self>) {
        let is_reconfig = self.proposals[&id].value.is_reconfig();
        match (&self.role, self.fast) {
            (Role::Preparing(_), _) => {}
            (Role::Leading(_), Some(_)) if is_reconfig => self.close_for_reconfig(cx),
            (Role::Leading(_), None) => self.propose_classic(id, cx),
            (_, Some(fast)) if !is_reconfig => self.propose_fast(id, fast, cx),
            _ => self.redirect(id, cx),
        }
    }

    /// Proposes every value that is waiting for a slot.
    pub(super) fn route_waiting_proposals(&mut self, cx: &mut Context<Self>) {
        let waiting: Vec<BatchId> = self.proposals.iter().filter(|(_, proposal)| proposal.slot.is_none()).map(|(&id, _)| id).collect();
        for id in waiting {
            if self.proposals.contains_key(&id) {
                self.route_proposal(id, cx);
            }
        }
    }

    fn redirect(&mut self, id: BatchId, cx: &mut Context<Self>) {
        self.proposals.remove(&id);
        let coordinator = self.coordinator();
        self.wants_coordinator |= coordinator.is_none() || cx.now.since(self.last_contact) >= cx.config.election;
        cx.refuse(id, Refusal::Redirect(coordinator));
    }

    /// As coordinator of a classic ballot, assigns a value the next slot, unless the previous coordinator already assigned it one.
    fn propose_classic(&mut self, id: BatchId, cx: &mut Context<Self>) {
        let (known, value) = (self.slot_of(id), Arc::clone(&self.proposals[&id].value));
        let Some(slot) = known.or_else(|| self.next_classic_slot()) else { return };
        // A value that this replica proposed there in an earlier round moves to another slot.
        let displaced = self.proposal_slots.insert(slot, id);
        let Some(proposal) = self.proposals.get_mut(&id) else { return };
        (proposal.slot, proposal.ballot) = (Some(slot), None);
        if known.is_none() {
            self.start_accept(slot, self.promised, value, cx);
        }
        if let Some(other) = displaced.filter(|&other| other != id) {
            self.repropose(other, slot, cx);
        }
    }

    /// Sends a value to all voters, in the slot that seems to be the next free one.
    fn propose_fast(&mut self, id: BatchId, fast: u64, cx: &mut Context<Self>) {
        let slot = self.slots.known().max(fast);
        if slot >= self.slots.decided().saturating_add(BACKLOG_MAX) {
            self.proposals.remove(&id);
            return cx.refuse(id, Refusal::Busy);
        }
        self.slots.observe_slots_below(slot + 1);
        self.proposal_slots.insert(slot, id);
        let Some(proposal) = self.proposals.get_mut(&id) else { return };
        proposal.slot = Some(slot);
        self.send_proposal(id, fast, cx);
        self.start_ticking(cx);
    }

    /// A proposal makes no promise, so it waits for no record: a voter votes only once, whatever is proposed.
    fn send_proposal(&mut self, id: BatchId, fast: u64, cx: &mut Context<Self>) {
        let Some(proposal) = self.proposals.get_mut(&id) else { return };
        let Some(slot) = proposal.slot else { return };
        let ballot = self.promised;
        if proposal.ballot != Some(ballot) {
            (proposal.ballot, proposal.voted, proposal.ticks) = (Some(ballot), ReplicaSet::EMPTY, 0);
        }
        let missing = cx.config.voters().minus(proposal.voted);
        let value = Value::clone(&proposal.value);
        cx.send_after(Ticket(0), missing, Message::Propose { ballot, fast, slot, value });
    }

    /// Re-proposes the values of earlier rounds in their slots after a new round has begun.
    pub(super) fn repropose_stale(&mut self, cx: &mut Context<Self>) {
        let (Some(fast), promised) = (self.fast, self.promised) else { return };
        let stale = |proposal: &LocalProposal| {
            proposal.ballot.is_some_and(|ballot| ballot < promised) && proposal.slot.is_some_and(|slot| slot >= fast)
        };
        let stale: Vec<BatchId> = self.proposals.iter().filter(|(_, proposal)| stale(proposal)).map(|(&id, _)| id).collect();
        for id in stale {
            self.send_proposal(id, fast, cx);
        }
    }

    /// Retransmits proposals that lack votes, with backoff and at most one message's worth of values per tick.
    pub(super) fn retransmit_proposals(&mut self, cx: &mut Context<Self>) {
        self.repropose_stale(cx);
        let Some(fast) = self.fast else { return };
        let (mut due, mut bytes) = (Vec::new(), 0);
        for (&id, proposal) in self.proposals.iter_mut().filter(|(_, proposal)| proposal.ballot.is_some()) {
            proposal.ticks = proposal.ticks.saturating_add(1);
            let is_due = proposal.ticks >= 2 && (proposal.ticks.is_power_of_two() || proposal.ticks.is_multiple_of(16));
            if is_due && bytes <= cx.config.message_bytes_max && proposal.slot.is_some_and(|slot| slot >= fast) {
                bytes += proposal.value.size_bytes() * cx.config.voters().minus(proposal.voted).len();
                due.push(id);
            }
        }
        for id in due {
            self.send_proposal(id, fast, cx);
        }
    }

    /// Counts a vote for one of this replica's proposals. Matching votes from a fast quorum at one ballot choose the value. The proposer
    /// learns this first, one round trip after proposing.
    pub(super) fn count_proposal_vote(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, id: Option<BatchId>, cx: &mut Context<Self>) {
        let Some(proposal) = id.and_then(|id| self.proposals.get_mut(&id)) else { return };
        if proposal.slot != Some(slot) || proposal.ballot != Some(ballot) {
            return;
        }
        proposal.voted.insert(from);
        if cx.config.quorums.is_quorum(Phase::Fast, proposal.voted) {
            let (value, voted) = (Arc::clone(&proposal.value), proposal.voted);
            cx.note(FAST, Some(Instance::slot(slot)));
            self.broadcast_decision(slot, &value, voted, cx);
            self.learn_decision(slot, value, cx);
        }
    }

    /// Completes the local proposal that a slot decided, if any, and re-proposes a local value that lost the slot.
    pub(super) fn resolve_proposal(&mut self, slot: u64, id: Option<BatchId>, cx: &mut Context<Self>) {
        if let Some(proposal) = id.and_then(|id| self.proposals.remove(&id))
            && let Some(own_slot) = proposal.slot
        {
            self.proposal_slots.remove(&own_slot);
        }
        self.repropose_if_lost(slot, id, cx);
    }

    /// Moves this replica's value to a later slot if another value was selected or decided for `slot`. (If the value ends up decided in the
    /// first slot too, it is decided twice and applied once.)
    pub(super) fn repropose_if_lost(&mut self, slot: u64, winner: Option<BatchId>, cx: &mut Context<Self>) {
        let Some(loser) = self.proposal_slots.get(&slot).copied().filter(|&id| Some(id) != winner) else { return };
        self.proposal_slots.remove(&slot);
        self.repropose(loser, slot, cx);
    }

    fn repropose(&mut self, loser: BatchId, slot: u64, cx: &mut Context<Self>) {
        let Some(proposal) = self.proposals.get_mut(&loser) else { return };
        (proposal.slot, proposal.ballot, proposal.voted) = (None, None, ReplicaSet::EMPTY);
        cx.note(REPROPOSED, Some(Instance::slot(slot)));
        self.route_proposal(loser, cx);
    }

    /// Rejects the values that are waiting for a slot, because this replica is no longer the coordinator.
    pub(super) fn reject_waiting_proposals(&mut self, cx: &mut Context<Self>) {
        let waiting: Vec<BatchId> = self.proposals.iter().filter(|(_, proposal)| proposal.slot.is_none()).map(|(&id, _)| id).collect();
        for id in waiting {
            self.redirect(id, cx);
        }
    }

    /// Fails the proposals in slots covered by a snapshot. They were either decided or lost; a client that resubmits them finds out which.
    pub(super) fn fail_proposals_below(&mut self, below: u64, cx: &mut Context<Self>) {
        let rest = self.proposal_slots.split_off(&below);
        let covered: BTreeMap<u64, BatchId> = std::mem::replace(&mut self.proposal_slots, rest);
        for id in covered.into_values() {
            self.proposals.remove(&id);
            cx.refuse(id, Refusal::Lost);
        }
    }
}
