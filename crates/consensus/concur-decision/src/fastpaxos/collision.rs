//! Collision recovery. The coordinator tallies the fast-round votes of each undecided slot, and recovers the slot if no value can reach a
//! fast quorum or no votes arrive.
//!
//! Coordinated recovery (§3.2): once a phase 1 quorum has voted and no value can still reach a fast quorum, the coordinator selects a value
//! by rule O4. It proposes that value, for this slot only, at the odd ballot above its own. The fast votes serve as promises, because each
//! of them also promised that ballot. If votes are missing for too long, the coordinator runs an explicit phase 1 for the slot.

use super::election::election_ticks;
use super::messages::{Message, Timer};
use super::state::{FastPaxos, Role, Stage, Tally};
use super::value_selection::{VoteId, select_value};
use super::{BACKLOG_MAX, CLASSIC_DECISION, COLLISION, COORDINATED_RECOVERY, HOLE_FILLED, main_ballot, recovery_ballot};
use crate::saturation::is_saturated;
use crate::slots::Vote;
use concur_base::helpers::CollectMap;
use concur_base::{Ballot, BatchId, Context, Instance, Phase, ReplicaId, ReplicaSet, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl FastPaxos {
    /// Starts phase 2 for a value, at the coordinator's main ballot or its recovery ballot. Called once per slot and ballot.
    pub(super) fn start_accept(&mut self, slot: u64, ballot: Ballot, value: Arc<Value>, cx: &mut Context<Self>) {
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        let fast = coordinator.first_fast_slot.is_some_and(|fast| slot >= fast);
        assert_eq!(fast, ballot != self.promised_ballot, "a ballot must be classic or fast for a slot, not both");
        let tally = coordinator.tallies.entry(slot).or_default();
        assert!(!matches!(tally.stage, Stage::Accept { .. }), "a coordinator must propose one value at a ballot");
        tally.stage = Stage::Accept { ballot, value: Arc::clone(&value), votes: ReplicaSet::EMPTY };
        tally.elapsed_ticks = 0;
        self.slots.observe_slots_below(slot + 1);
        // This replica's ballot is durable, so it is never reused after a restart.
        let (ticket, value) = (coordinator.promise_ticket, Value::clone(&value));
        cx.send_after(ticket, cx.config.voters(), Message::Accept { ballot, slot, value });
        self.start_ticking(cx);
    }

    /// Counts a fast or classic vote, which may decide one of this replica's proposals or a slot that it coordinates.
    pub(super) fn handle_accepted(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, id: Option<BatchId>, cx: &mut Context<Self>) {
        self.count_proposal_vote(from, ballot, slot, id, cx);
        let (decided_below, promised_ballot) = (self.slots.decided_below(), self.promised_ballot);
        if self.slots.is_decided(slot) {
            return;
        }
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        if slot >= coordinator.first_slot.max(decided_below).saturating_add(BACKLOG_MAX) || main_ballot(ballot) != promised_ballot {
            return;
        }
        if ballot == promised_ballot && coordinator.first_fast_slot.is_some_and(|fast| slot >= fast) {
            self.record_report(from, slot, Some((ballot, id)), cx);
            self.evaluate_slot(slot, false, cx);
            if self.is_contended() {
                self.fall_back(cx);
            }
            return;
        }
        let Some(Tally { stage: Stage::Accept { ballot: accept_ballot, value, votes }, .. }) = coordinator.tallies.get_mut(&slot) else {
            return;
        };
        if *accept_ballot != ballot || value.id() != id {
            return;
        }
        votes.insert(from);
        if cx.config.quorums.is_quorum(Phase::Accept, *votes) {
            let (value, votes) = (Arc::clone(value), *votes);
            cx.note(CLASSIC_DECISION, Some(Instance::slot(slot)));
            // On saturated links, a voter that has not responded is about to receive the value. Otherwise it requests it.
            let holders = if is_saturated(&cx.link_delays) { cx.config.voters() } else { votes };
            self.broadcast_decision(slot, &value, holders, cx);
            self.learn_decision(slot, value, cx);
        }
    }

    /// Records that a voter has voted in the fast round or promised the recovery round.
    fn record_report(&mut self, from: ReplicaId, slot: u64, report: Option<VoteId>, cx: &mut Context<Self>) {
        self.watch_slot(slot, cx);
        self.slots.observe_slots_below(slot + 1);
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        let tally = coordinator.tallies.entry(slot).or_default();
        tally.reports.entry(from).or_insert(report);
    }

    /// Keeps a proposer's value, in case it is chosen.
    pub(super) fn record_value(&mut self, slot: u64, ballot: Ballot, value: &Value, cx: &mut Context<Self>) {
        let is_current = ballot == self.promised_ballot && !self.slots.is_decided(slot);
        let fast =
            matches!(&self.role, Role::CoordinatorState(coordinator) if coordinator.first_fast_slot.is_some_and(|fast| slot >= fast));
        if let Some(id) = value.id()
            && is_current
            && fast
        {
            self.watch_slot(slot, cx);
            let Role::CoordinatorState(coordinator) = &mut self.role else { return };
            let values = &mut coordinator.tallies.entry(slot).or_default().values;
            if values.len() < concur_base::REPLICAS_MAX {
                values.entry(id).or_insert_with(|| Arc::new(value.clone()));
            }
        }
    }

    /// Starts a timed wait for the votes in a new fast-round slot.
    fn watch_slot(&mut self, slot: u64, cx: &mut Context<Self>) {
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        if coordinator.tallies.contains_key(&slot) {
            return;
        }
        if coordinator.awaiting_votes_new.is_empty() && coordinator.awaiting_votes_old.is_empty() {
            cx.arm(Timer::FastQuorum, cx.config.heartbeat / 2);
        }
        coordinator.awaiting_votes_new.push(slot);
        coordinator.tallies.insert(slot, Tally::default());
    }

    /// Recovers the slots that have waited one to two timer periods for votes.
    pub(super) fn handle_fast_quorum_timeout(&mut self, cx: &mut Context<Self>) {
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        let newer_slots = std::mem::take(&mut coordinator.awaiting_votes_new);
        let expired_slots = std::mem::replace(&mut coordinator.awaiting_votes_old, newer_slots);
        if !coordinator.awaiting_votes_old.is_empty() {
            cx.arm(Timer::FastQuorum, cx.config.heartbeat / 2);
        }
        for slot in expired_slots {
            self.evaluate_slot(slot, true, cx);
        }
    }

    /// Re-evaluates every slot, because a voter whose votes were expected has failed.
    pub(super) fn evaluate_all_slots(&mut self, cx: &mut Context<Self>) {
        let Role::CoordinatorState(coordinator) = &self.role else { return };
        let slots: Vec<u64> = coordinator.tallies.keys().copied().collect();
        for slot in slots {
            self.evaluate_slot(slot, false, cx);
        }
    }

    /// Decides a fast-round slot, recovers it, or waits for more votes.
    fn evaluate_slot(&mut self, slot: u64, has_timed_out: bool, cx: &mut Context<Self>) {
        let (ballot, live_voters, config) = (self.promised_ballot, self.live_voters(cx), cx.config.clone());
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        let Some(tally) = coordinator.tallies.get_mut(&slot) else { return };
        if matches!(tally.stage, Stage::Accept { .. }) {
            return;
        }
        let responders: ReplicaSet = tally.reports.keys().copied().collect();
        let value_ids: BTreeSet<Option<BatchId>> =
            tally.reports.values().flatten().filter(|(vote_ballot, _)| *vote_ballot == ballot).map(|(_, id)| *id).collect();
        if value_ids.len() > 1 && !tally.has_collision {
            tally.has_collision = true;
            coordinator.contention.record_contended_slot();
            cx.note(COLLISION, Some(Instance::slot(slot)));
        }
        let voters_for = |id: &Option<BatchId>| tally.voters_for((ballot, *id));
        if let Some(&id) = value_ids.iter().find(|id| config.quorums.is_quorum(Phase::Fast, voters_for(id))) {
            return match self.value_of(slot, id) {
                // The proposer broadcasts the decision.
                Some(value) => self.learn_decision(slot, value, cx),
                None if has_timed_out => self.send_prepare_slot(slot, ReplicaSet::EMPTY, cx),
                None => {}
            };
        }
        let outstanding_voters = live_voters.minus(responders);
        let is_fast_quorum_possible = value_ids.is_empty()
            || value_ids.iter().any(|id| config.quorums.is_quorum(Phase::Fast, voters_for(id).union(outstanding_voters)));
        let should_wait = is_fast_quorum_possible && !has_timed_out && tally.stage == Stage::FastVotes;
        if config.quorums.is_quorum(Phase::Prepare, responders) {
            if !should_wait {
                self.recover_slot(slot, responders, cx);
            }
        } else if has_timed_out {
            self.send_prepare_slot(slot, responders, cx);
        }
    }

    /// Selects a value by rule O4 and starts phase 2 for it.
    fn recover_slot(&mut self, slot: u64, responders: ReplicaSet, cx: &mut Context<Self>) {
        let ballot = recovery_ballot(self.promised_ballot);
        let Role::CoordinatorState(coordinator) = &self.role else { return };
        let reports = &coordinator.tallies[&slot].reports;
        let vote_ids: BTreeMap<ReplicaId, VoteId> = reports.iter().filter_map(|(&voter, report)| Some((voter, (*report)?))).collect_map();
        let Some(id) = select_value(&cx.config.quorums, responders, &vote_ids) else {
            cx.note(HOLE_FILLED, Some(Instance::slot(slot)));
            return self.start_accept(slot, ballot, Arc::new(Value::Noop), cx);
        };
        let Some(value) = self.value_of(slot, id) else {
            // The voters that accepted the value have it. If none of them is alive, the others suffice: any phase 1 quorum finds a chosen
            // value.
            let holders: ReplicaSet = vote_ids.iter().filter(|(_, (_, voted_id))| *voted_id == id).map(|(&voter, _)| voter).collect();
            let (are_holders_down, other_responders) = (holders.intersection(self.live_voters(cx)).is_empty(), responders.minus(holders));
            let has_sent_prepare = coordinator.tallies[&slot].stage == Stage::Prepare;
            return match has_sent_prepare && are_holders_down && cx.config.quorums.is_quorum(Phase::Prepare, other_responders) {
                true => self.recover_slot(slot, other_responders, cx),
                false => self.send_prepare_slot(slot, ReplicaSet::EMPTY, cx),
            };
        };
        cx.note(COORDINATED_RECOVERY, Some(Instance::slot(slot)));
        if let Role::CoordinatorState(coordinator) = &mut self.role
            && !coordinator.tallies[&slot].has_collision
        {
            coordinator.contention.record_contended_slot();
        }
        self.start_accept(slot, ballot, value, cx);
    }

    /// Sends phase 1a of the recovery round for one slot to all voters not in `excluded_voters`.
    fn send_prepare_slot(&mut self, slot: u64, excluded_voters: ReplicaSet, cx: &mut Context<Self>) {
        let ballot = recovery_ballot(self.promised_ballot);
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        // If the request was already sent, the next tick retransmits it.
        let Some(tally) = coordinator.tallies.get_mut(&slot).filter(|tally| tally.stage == Stage::FastVotes) else { return };
        tally.stage = Stage::Prepare;
        cx.send_after(coordinator.promise_ticket, cx.config.voters().minus(excluded_voters), Message::PrepareSlot { ballot, slot });
        self.start_ticking(cx);
    }

    /// Records a voter's promise and last vote for one slot.
    pub(super) fn handle_promise_slot(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, vote: Option<Vote>, cx: &mut Context<Self>) {
        let is_current = main_ballot(ballot) == self.promised_ballot && ballot != self.promised_ballot && !self.slots.is_decided(slot);
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        let Some(tally) = coordinator.tallies.get_mut(&slot).filter(|_| is_current) else { return };
        let vote_id = vote.as_ref().map(|vote| (vote.ballot, vote.value.id()));
        if let Some(Vote { value, .. }) = vote
            && let Some(id) = value.id()
            && tally.reports.get(&from).is_none_or(|report| *report == vote_id)
        {
            tally.values.entry(id).or_insert_with(|| Arc::new(value));
        }
        self.record_report(from, slot, vote_id, cx);
        self.evaluate_slot(slot, false, cx);
    }

    /// The value with this id that was proposed in a slot, if known locally.
    pub(super) fn value_of(&self, slot: u64, id: Option<BatchId>) -> Option<Arc<Value>> {
        let Some(batch_id) = id else { return Some(Arc::new(Value::Noop)) };
        let voted_value = self.slots.vote(slot).map(|(_, value)| value).filter(|value| value.id() == id);
        let tallied_value = match &self.role {
            Role::CoordinatorState(coordinator) => coordinator.tallies.get(&slot).and_then(|tally| tally.values.get(&batch_id)),
            _ => None,
        };
        voted_value.or(tallied_value).cloned().or_else(|| self.proposals.get(&batch_id).map(|proposal| Arc::clone(&proposal.value)))
    }

    /// Whether a reconfiguration entry is in phase 2.
    pub(super) fn is_proposing_reconfig(&self) -> bool {
        let Role::CoordinatorState(coordinator) = &self.role else { return false };
        coordinator.tallies.values().any(|tally| matches!(&tally.stage, Stage::Accept { value, .. } if value.is_reconfig()))
    }

    /// The slot in which the value with this id is in phase 2, if any.
    pub(super) fn slot_of(&self, id: BatchId) -> Option<u64> {
        let Role::CoordinatorState(coordinator) = &self.role else { return None };
        let tally_entry =
            coordinator.tallies.iter().find(|(_, tally)| matches!(&tally.stage, Stage::Accept { value, .. } if value.id() == Some(id)));
        tally_entry.map(|(&slot, _)| slot)
    }

    /// Watches undecided fast-round slots for which no votes have arrived, so that they are eventually recovered.
    pub(super) fn watch_fast_holes(&mut self, count_max: usize, cx: &mut Context<Self>) {
        let Role::CoordinatorState(coordinator) = &self.role else { return };
        let Some(fast) = coordinator.first_fast_slot else { return };
        let holes: Vec<u64> = self.slots.holes_from(fast).take(count_max).collect();
        for slot in holes {
            self.watch_slot(slot, cx);
        }
    }

    /// Retransmits unanswered requests, with at most one message's worth of values per tick.
    pub(super) fn retransmit_tallies(&mut self, cx: &mut Context<Self>) {
        let (ballot_for_recovery, timeout_ticks) = (recovery_ballot(self.promised_ballot), election_ticks(cx));
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        let mut bytes = 0;
        for (&slot, tally) in &mut coordinator.tallies {
            tally.elapsed_ticks = tally.elapsed_ticks.saturating_add(1);
            if tally.elapsed_ticks < 2
                || !(tally.elapsed_ticks.is_power_of_two() || tally.elapsed_ticks.is_multiple_of(timeout_ticks.max(1)))
            {
                continue;
            }
            match &tally.stage {
                Stage::FastVotes => {}
                Stage::Prepare => {
                    let missing_voters = cx.config.voters();
                    cx.send_after(coordinator.promise_ticket, missing_voters, Message::PrepareSlot { ballot: ballot_for_recovery, slot });
                }
                Stage::Accept { ballot, value, votes } if bytes <= cx.config.message_bytes_max => {
                    let (missing_voters, value) = (cx.config.voters().minus(*votes), Value::clone(value));
                    bytes += value.size_bytes() * missing_voters.len();
                    cx.send_after(coordinator.promise_ticket, missing_voters, Message::Accept { ballot: *ballot, slot, value });
                }
                Stage::Accept { .. } => {}
            }
        }
    }
}
