//! Proposals. In a fast round a replica sends its value to all voters. In a classic round the coordinator assigns the slot, and other
//! replicas redirect to it.
//!
//! A distant replica's value reaches the voters after a busy near proposer has taken its slot, however often it tries. That is no collision,
//! so the coordinator would never fall back. A value that keeps losing therefore goes to the coordinator, which falls back to classic
//! rounds if the value keeps losing there too.

use super::messages::Message;
use super::state::{FastPaxos, LocalProposal, Role};
use super::{BACKLOG_MAX, FAST_DECISION, VALUE_REPROPOSED};
use crate::saturation::is_retransmit_due;
use concur_base::{Ballot, BatchId, Context, Instance, Phase, REPLICAS_MAX, Refusal, ReplicaId, ReplicaSet, Ticket, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of lost slots after which a replica stops proposing a value in fast rounds.
const LOSSES_MAX: u32 = 2;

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
        if self.is_leaving || (!value.is_reconfig() && self.is_window_full(id, cx)) {
            return cx.refuse(id, Refusal::Busy);
        }
        let proposal = LocalProposal {
            value: Arc::new(value),
            slot: None,
            ballot: None,
            accepted_by: ReplicaSet::EMPTY,
            loss_count: 0,
            elapsed_ticks: 0,
        };
        self.proposals.insert(id, proposal);
        self.route_proposal(id, cx);
    }

    /// `window_max` is a per-proposer limit, and every voter may forward its proposals.
    fn is_window_full(&self, id: BatchId, cx: &Context<Self>) -> bool {
        let window = cx.config.window_max.max(1);
        let origin_proposal_count = self.proposals.keys().filter(|other| other.origin == id.origin).count();
        let backlog = self.slots.known_below() - self.slots.decided_below();
        origin_proposal_count >= window || self.proposals.len() >= window.saturating_mul(REPLICAS_MAX) || backlog >= BACKLOG_MAX / 2
    }

    /// Proposes a value that has no slot yet in the current kind of round, or redirects to the coordinator.
    fn route_proposal(&mut self, id: BatchId, cx: &mut Context<Self>) {
        let is_reconfig = self.proposals[&id].value.is_reconfig();
        let is_starving = self.proposals[&id].loss_count >= LOSSES_MAX;
        // A proposal waits behind the data on every link. A value that is forwarded crosses one link, and lease renewals overtake there.
        let has_delayed_link = cx.link_delays.by_peer.iter().any(|(_, delay)| !delay.is_zero());
        match (&self.role, self.first_fast_slot) {
            (Role::PrepareState(_), _) => {}
            (Role::CoordinatorState(_), Some(_)) if is_reconfig => self.close_for_reconfig(cx),
            (Role::CoordinatorState(_), Some(_)) if is_starving => self.fall_back(cx),
            (Role::CoordinatorState(_), None) => self.propose_classic(id, cx),
            (Role::Follower, Some(_)) if (has_delayed_link || is_starving) && self.coordinator().is_some() => {
                self.redirect_proposal(id, cx)
            }
            (_, Some(first_fast_slot)) if !is_reconfig => self.propose_fast(id, first_fast_slot, cx),
            _ => self.redirect_proposal(id, cx),
        }
    }

    /// Proposes every value that is waiting for a slot.
    pub(super) fn route_waiting_proposals(&mut self, cx: &mut Context<Self>) {
        let waiting_ids: Vec<BatchId> = self.proposals.iter().filter(|(_, proposal)| proposal.slot.is_none()).map(|(&id, _)| id).collect();
        for id in waiting_ids {
            if self.proposals.contains_key(&id) {
                self.route_proposal(id, cx);
            }
        }
    }

    fn redirect_proposal(&mut self, id: BatchId, cx: &mut Context<Self>) {
        self.proposals.remove(&id);
        let coordinator = self.coordinator();
        self.wants_coordinator |= coordinator.is_none() || cx.now.since(self.last_contact) >= cx.config.election;
        cx.refuse(id, Refusal::Redirect(coordinator));
    }

    /// As coordinator of a classic ballot, assigns a value the next slot, unless the previous coordinator already assigned it one.
    fn propose_classic(&mut self, id: BatchId, cx: &mut Context<Self>) {
        let (assigned_slot, value) = (self.slot_of(id), Arc::clone(&self.proposals[&id].value));
        let Some(slot) = assigned_slot.or_else(|| self.next_classic_slot()) else { return };
        // A value that this replica proposed there in an earlier round moves to another slot.
        let displaced_id = self.proposal_slots.insert(slot, id);
        let Some(proposal) = self.proposals.get_mut(&id) else { return };
        (proposal.slot, proposal.ballot) = (Some(slot), None);
        if assigned_slot.is_none() {
            self.start_accept(slot, self.promised_ballot, value, cx);
        }
        if let Some(other) = displaced_id.filter(|&other| other != id) {
            self.repropose(other, slot, cx);
        }
    }

    /// Sends a value to all voters, in the slot that seems to be the next free one.
    fn propose_fast(&mut self, id: BatchId, first_fast_slot: u64, cx: &mut Context<Self>) {
        let slot = self.slots.known_below().max(first_fast_slot);
        if slot >= self.slots.decided_below().saturating_add(BACKLOG_MAX) {
            self.proposals.remove(&id);
            return cx.refuse(id, Refusal::Busy);
        }
        self.slots.observe_slots_below(slot + 1);
        self.proposal_slots.insert(slot, id);
        let Some(proposal) = self.proposals.get_mut(&id) else { return };
        proposal.slot = Some(slot);
        self.send_proposal(id, first_fast_slot, cx);
        self.start_ticking(cx);
    }

    /// A proposal makes no promise, so it waits for no record: a voter votes only once, whatever is proposed.
    fn send_proposal(&mut self, id: BatchId, first_fast_slot: u64, cx: &mut Context<Self>) {
        let Some(proposal) = self.proposals.get_mut(&id) else { return };
        let Some(slot) = proposal.slot else { return };
        let ballot = self.promised_ballot;
        if proposal.ballot != Some(ballot) {
            (proposal.ballot, proposal.accepted_by, proposal.elapsed_ticks) = (Some(ballot), ReplicaSet::EMPTY, 0);
        }
        let missing_voters = cx.config.voters().minus(proposal.accepted_by);
        let value = Value::clone(&proposal.value);
        cx.send_after(Ticket(0), missing_voters, Message::Propose { ballot, first_fast_slot, slot, value });
    }

    /// Re-proposes the values of earlier rounds in their slots after a new round has begun.
    pub(super) fn repropose_stale_values(&mut self, cx: &mut Context<Self>) {
        let (Some(first_fast_slot), promised_ballot) = (self.first_fast_slot, self.promised_ballot) else { return };
        let stale = |proposal: &LocalProposal| {
            proposal.ballot.is_some_and(|ballot| ballot < promised_ballot) && proposal.slot.is_some_and(|slot| slot >= first_fast_slot)
        };
        let stale: Vec<BatchId> = self.proposals.iter().filter(|(_, proposal)| stale(proposal)).map(|(&id, _)| id).collect();
        for id in stale {
            self.send_proposal(id, first_fast_slot, cx);
        }
    }

    /// Retransmits proposals that lack votes, with backoff and at most one message's worth of values per tick.
    pub(super) fn retransmit_proposals(&mut self, cx: &mut Context<Self>) {
        self.repropose_stale_values(cx);
        let Some(first_fast_slot) = self.first_fast_slot else { return };
        let (mut due_ids, mut bytes) = (Vec::new(), 0);
        for (&id, proposal) in self.proposals.iter_mut().filter(|(_, proposal)| proposal.ballot.is_some()) {
            proposal.elapsed_ticks = proposal.elapsed_ticks.saturating_add(1);
            let is_due = is_retransmit_due(proposal.elapsed_ticks, proposal.value.size_bytes());
            if is_due && bytes <= cx.config.message_bytes_max && proposal.slot.is_some_and(|slot| slot >= first_fast_slot) {
                bytes += proposal.value.size_bytes() * cx.config.voters().minus(proposal.accepted_by).len();
                due_ids.push(id);
            }
        }
        for id in due_ids {
            self.send_proposal(id, first_fast_slot, cx);
        }
    }

    /// Counts a vote for one of this replica's proposals. Matching votes from a fast quorum at one ballot choose the value. The proposer
    /// learns this first, one round trip after proposing.
    pub(super) fn count_proposal_vote(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, id: Option<BatchId>, cx: &mut Context<Self>) {
        let Some(proposal) = id.and_then(|id| self.proposals.get_mut(&id)) else { return };
        if proposal.slot != Some(slot) || proposal.ballot != Some(ballot) {
            return;
        }
        proposal.accepted_by.insert(from);
        if cx.config.quorums.is_quorum(Phase::Fast, proposal.accepted_by) {
            let (value, accepted_by) = (Arc::clone(&proposal.value), proposal.accepted_by);
            cx.note(FAST_DECISION, Some(Instance::slot(slot)));
            self.broadcast_decision(slot, &value, accepted_by, cx);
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
        (proposal.slot, proposal.ballot, proposal.accepted_by) = (None, None, ReplicaSet::EMPTY);
        proposal.loss_count = (proposal.loss_count + 1).min(LOSSES_MAX);
        cx.note(VALUE_REPROPOSED, Some(Instance::slot(slot)));
        self.route_proposal(loser, cx);
    }

    /// Rejects the values that are waiting for a slot, because this replica is no longer the coordinator.
    pub(super) fn reject_waiting_proposals(&mut self, cx: &mut Context<Self>) {
        let waiting_ids: Vec<BatchId> = self.proposals.iter().filter(|(_, proposal)| proposal.slot.is_none()).map(|(&id, _)| id).collect();
        for id in waiting_ids {
            self.redirect_proposal(id, cx);
        }
    }

    /// Fails the proposals in slots covered by a snapshot. They were either decided or lost; a client that resubmits them finds out which.
    pub(super) fn fail_proposals_below(&mut self, below: u64, cx: &mut Context<Self>) {
        let remaining_slots = self.proposal_slots.split_off(&below);
        let covered_slots: BTreeMap<u64, BatchId> = std::mem::replace(&mut self.proposal_slots, remaining_slots);
        for id in covered_slots.into_values() {
            self.proposals.remove(&id);
            cx.refuse(id, Refusal::Lost);
        }
    }
}
