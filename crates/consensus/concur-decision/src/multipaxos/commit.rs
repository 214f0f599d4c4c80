//! Commit: the leader counts votes, followers learn the decisions, and every replica compacts its slots.

use super::PROPOSAL_LOST;
use super::messages::Message;
use super::state::{MultiPaxos, Role};
use crate::slots::ReadIndex;
use concur_base::{Ballot, Context, Instance, LaneId, Phase, Refusal, ReplicaId, ReplicaSet, Value};
use std::sync::Arc;

impl MultiPaxos {
    /// Decides the slots that a quorum has durably accepted at this leader's ballot.
    pub(super) fn advance_commit(&mut self, first: u64, end: u64, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let quorums = &cx.config.quorums;
        let accepted_proposals =
            leader.pending_proposals.range(first..end).filter(|(_, proposal)| quorums.is_quorum(Phase::Accept, proposal.accepted_by));
        let chosen_slots: Vec<u64> = accepted_proposals.map(|(&slot, _)| slot).collect();
        let old_decided_below = self.slots.decided_below();
        for slot in chosen_slots {
            let Role::Leader(leader) = &mut self.role else { return };
            if let Some(id) = leader.pending_proposals.remove(&slot).and_then(|proposal| proposal.id) {
                leader.proposed_ids.remove(&id);
            }
            let value = Arc::clone(self.slots.vote(slot).expect("a leader must have accepted its own proposals").1);
            self.slots.decide(slot, Arc::clone(&value));
            self.deliver_decision(slot, &value, cx);
        }
        let decided_below = self.slots.decided_below();
        if decided_below == old_decided_below {
            return;
        }
        let ids = (old_decided_below..decided_below).filter_map(|slot| self.slots.value(slot)?.id());
        let origins: ReplicaSet = ids.map(|id| id.origin).collect();
        // Replicas with waiting clients are notified immediately; the others learn from the next `Accept`. If nothing is pending there is
        // no next `Accept`, so all are notified: watches on other replicas would otherwise wait for the heartbeat. A quorum holds the
        // values durably, so they stay decided whatever this replica loses in a crash.
        let is_idle = matches!(&self.role, Role::Leader(leader) if leader.pending_proposals.is_empty());
        let to = if is_idle { cx.config.others() } else { origins.intersection(cx.config.others()) };
        cx.send_after(self.promise_ticket, to, Message::Decided { ballot: self.promised_ballot, decided_below });
        self.begin_read_round(cx);
    }

    /// Delivers a newly learned decision to execution, and fails a local proposal that lost the slot.
    pub(super) fn deliver_decision(&mut self, slot: u64, value: &Arc<Value>, cx: &mut Context<Self>) {
        cx.decide(Instance::slot(slot), Value::clone(value), ());
        if let Some(proposal) = self.local_proposals.remove(&slot).filter(|proposal| value.id() != Some(proposal.id)) {
            cx.note(PROPOSAL_LOST, Some(Instance::slot(slot)));
            cx.refuse(proposal.id, Refusal::Lost);
        }
    }

    /// Learns from the leader of the promised ballot that every slot below `decided_below` is decided. This reveals the decision only in
    /// slots where this replica voted at that same ballot. Earlier votes were already handled, so only those from `first_new_vote` on are
    /// new.
    pub(super) fn learn_decided_prefix(&mut self, decided_below: u64, first_new_vote: u64, cx: &mut Context<Self>) {
        let from = self.announced_below.min(first_new_vote).max(self.slots.decided_below());
        self.announced_below = self.announced_below.max(decided_below);
        let current_vote =
            |slot: u64| self.slots.vote(slot).filter(|(ballot, _)| *ballot == self.promised_ballot).map(|(_, value)| Arc::clone(value));
        let announced_slots = self.slots.iter_from(from).map(|(slot, _)| slot).take_while(|&slot| slot < self.announced_below);
        let decisions: Vec<(u64, Arc<Value>)> = announced_slots.filter_map(|slot| Some((slot, current_vote(slot)?))).collect();
        for (slot, value) in decisions {
            self.slots.decide(slot, Arc::clone(&value));
            self.deliver_decision(slot, &value, cx);
        }
    }

    /// Handles the leader's immediate commit notification, sent because a client is waiting here.
    pub(super) fn handle_decided(&mut self, from: ReplicaId, ballot: Ballot, decided_below: u64, cx: &mut Context<Self>) {
        if self.follow_leader(from, ballot, cx) {
            self.learn_decided_prefix(decided_below, u64::MAX, cx);
        }
    }

    /// Fails the proposals that this replica made as a former leader from `first_new_slot` on. The new leader's phase 1 found no
    /// lower-ballot vote there, so those slots may never be used. (If a later leader finds this replica's vote first, the value is decided
    /// after all, and execution skips the duplicate.)
    pub(super) fn fail_stale_proposals(&mut self, ballot: Ballot, first_new_slot: u64, cx: &mut Context<Self>) {
        let lost_slots: Vec<u64> =
            self.local_proposals.range(first_new_slot..).filter(|(_, proposal)| proposal.ballot < ballot).map(|(&slot, _)| slot).collect();
        for slot in lost_slots {
            self.fail_proposal(slot, cx);
        }
    }

    /// Rejects as lost the locally submitted batch that was proposed in this slot.
    pub(super) fn fail_proposal(&mut self, slot: u64, cx: &mut Context<Self>) {
        if let Some(proposal) = self.local_proposals.remove(&slot) {
            cx.note(PROPOSAL_LOST, Some(Instance::slot(slot)));
            cx.refuse(proposal.id, Refusal::Lost);
        }
    }

    /// Compacts durably applied slots, retaining a bounded suffix for lagging replicas.
    pub(super) fn compact_log(&mut self, frontier: &concur_base::Frontier, cx: &mut Context<Self>) {
        let floor = match frontier.epoch.cmp(&cx.config.epoch) {
            std::cmp::Ordering::Less => return,
            std::cmp::Ordering::Equal => frontier.below(LaneId(0)),
            std::cmp::Ordering::Greater => self.slots.decided_below(),
        };
        self.slots.compact(floor, cx.config.retained_bytes_max);
    }
}
