//! The coordinator role: taking over after phase 1, and switching between classic and fast rounds.
//!
//! A ballot is classic for the slots below some `k`, and fast from `k` on. To return to fast rounds, a coordinator sends "any" for the
//! slots that it has not used at its ballot, without a phase 1. Falling back to classic rounds requires a new ballot and a phase 1.

use super::election::election_ticks;
use super::messages::{Message, Progress};
use super::state::{CONTENTION_PENALTY, CoordinatorState, FastPaxos, Role};
use super::value_selection::select_value;
use super::{
    CLOSED_FOR_RECONFIG, COORDINATOR_ELECTED, COORDINATOR_RESIGNED, FELL_BACK_TO_CLASSIC, HOLE_FILLED, RETURNED_TO_FAST, only_replica,
};
use crate::saturation::is_saturated;
use crate::slots::Slot;
use crate::timeouts::DISK_STALL_ELECTIONS;
use concur_base::{Ballot, Context, Instance, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

/// The contention score at which the coordinator falls back: after four consecutive contended slots, or if more than a fifth are contended
/// for some time.
const CONTENTION_SCORE_MAX: u32 = 4 * CONTENTION_PENALTY;
/// The number of consecutive fast decisions after which the fallback count is reset.
const BACKOFF_RESET_DECISIONS: u32 = 64;
/// How many ticks rounds stay classic after the first fallback. Each further fallback doubles the period, up to a factor of 16.
const HOLD_DOWN_TICKS: u32 = 4;
const FALLBACK_COUNT_MAX: u32 = 4;
/// The maximum number of holes filled in one tick.
const HOLES_MAX: usize = 256;

impl FastPaxos {
    /// Coordinates the first ballot of an epoch, which every voter promises on entering the epoch.
    pub(super) fn become_initial_coordinator(&mut self, ticket: Ticket, cx: &mut Context<Self>) {
        assert!(self.slots.known_below() == 0 && self.promised_ballot.owner == self.me, "the first ballot must come before any vote");
        let coordinator = CoordinatorState {
            first_fast_slot: self.first_fast_slot,
            acknowledged_by: cx.config.others(),
            ..CoordinatorState::new(ticket, 0, 0, 0)
        };
        self.role = Role::CoordinatorState(Box::new(coordinator));
    }

    /// Starts coordinating the ballot that a quorum has promised: re-proposes the reported values, and opens a fast round for the later
    /// slots.
    pub(super) fn become_coordinator(&mut self, cx: &mut Context<Self>) {
        let Role::PrepareState(prepare_state) = std::mem::replace(&mut self.role, Role::Follower) else { return };
        let first = prepare_state.decided_below().max(self.slots.decided_below());
        let end = prepare_state.reported_end.max(first);
        self.role = Role::CoordinatorState(Box::new(CoordinatorState::new(
            prepare_state.promise_ticket,
            first,
            end,
            prepare_state.hold_down_ticks.unwrap_or(0),
        )));
        if prepare_state.hold_down_ticks.is_none() {
            cx.note(COORDINATOR_ELECTED, None);
        }
        self.slots.observe_slots_below(end);
        let undecided_slots: Vec<u64> = (first..end).filter(|&slot| !self.slots.is_decided(slot)).collect();
        for slot in undecided_slots {
            let selected_id = select_value(&cx.config.quorums, prepare_state.complete_voters, &prepare_state.vote_ids(slot));
            let votes = prepare_state.votes.get(&slot).into_iter().flat_map(|votes| votes.values());
            let value = selected_id.and_then(|id| votes.map(|(_, value)| value).find(|value| value.id() == id).cloned());
            if value.is_none() {
                cx.note(HOLE_FILLED, Some(Instance::slot(slot)));
            }
            self.start_accept(slot, self.promised_ballot, value.unwrap_or_else(|| Arc::new(Value::Noop)), cx);
        }
        if self.can_open_fast_round(cx) {
            self.open_fast_round(cx);
        } else {
            self.send_lead(cx.config.others(), cx);
        }
        self.route_waiting_proposals(cx);
        self.start_ticking(cx);
    }

    /// Whether a classic ballot may become fast: a fast quorum appears alive, the hold-down period is over, and no reconfiguration is in
    /// progress.
    pub(super) fn can_open_fast_round(&self, cx: &Context<Self>) -> bool {
        let Role::CoordinatorState(coordinator) = &self.role else { return false };
        let has_few_holes = self.slots.known_below().saturating_sub(coordinator.next_slot) <= HOLES_MAX as u64;
        // Each collision sends values again, which saturated links cannot afford.
        let is_held_down = coordinator.hold_down_ticks > 0 || is_saturated(&cx.link_delays);
        !is_held_down && has_few_holes && self.is_fast_round_pending() && self.is_fast_quorum_alive(cx)
    }

    /// Whether the ballot will become fast once collisions stop.
    pub(super) fn is_fast_round_pending(&self) -> bool {
        matches!(&self.role, Role::CoordinatorState(coordinator) if coordinator.first_fast_slot.is_none())
            && self.allows_fast_rounds
            && !self.has_pending_reconfig()
    }

    fn has_pending_reconfig(&self) -> bool {
        let is_submitted = self.proposals.values().any(|proposal| proposal.value.is_reconfig());
        is_submitted
            || self.is_proposing_reconfig()
            || self.slots.iter_from(self.slots.decided_below().saturating_sub(1)).any(|(_, slot_state)| match slot_state {
                Slot::Open { vote, .. } => vote.as_ref().is_some_and(|(_, value)| value.is_reconfig()),
                Slot::Decided(value) => value.is_reconfig(),
            })
    }

    fn is_fast_quorum_alive(&self, cx: &Context<Self>) -> bool {
        cx.config.quorums.is_quorum(Phase::Fast, self.live_voters(cx))
    }

    /// The voters that seem to be alive, this replica included.
    pub(super) fn live_voters(&self, cx: &Context<Self>) -> ReplicaSet {
        let ticks = election_ticks(cx);
        cx.config.voters().iter().filter(|&id| id == self.me || self.peers.is_alive(id, ticks)).collect()
    }

    /// Sends "any" for every slot not used at this ballot. Slots used at an earlier ballot are filled first.
    fn open_fast_round(&mut self, cx: &mut Context<Self>) {
        self.fill_holes(HOLES_MAX, cx);
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        assert!(coordinator.first_fast_slot.is_none(), "a ballot must become fast only once");
        coordinator.first_fast_slot = Some(coordinator.next_slot);
        coordinator.acknowledged_by = ReplicaSet::EMPTY;
        let next_slot = coordinator.next_slot;
        self.promise_ballot(self.promised_ballot, Some(next_slot), cx);
        self.send_lead(cx.config.others(), cx);
        self.route_waiting_proposals(cx);
    }

    /// Announces that this replica is the coordinator, and whether its ballot is fast.
    pub(super) fn send_lead(&self, to: ReplicaSet, cx: &mut Context<Self>) {
        let Role::CoordinatorState(coordinator) = &self.role else { return };
        let lead = Message::Lead { ballot: self.promised_ballot, first_fast_slot: coordinator.first_fast_slot, progress: self.progress() };
        cx.send_after(coordinator.promise_ticket, to, lead);
    }

    /// Handles the coordinator's heartbeat.
    pub(super) fn handle_lead(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        first_fast_slot: Option<u64>,
        peer_progress: Progress,
        cx: &mut Context<Self>,
    ) {
        if ballot < self.promised_ballot {
            let ballot = self.promised_ballot;
            return cx.send(only_replica(from), Message::Nack { ballot });
        }
        self.follow_coordinator(ballot, cx);
        self.learn_first_fast_slot(ballot, first_fast_slot, cx);
        self.record_peer_progress(from, peer_progress, cx);
        let (first_fast_slot, progress) = (self.first_fast_slot, self.progress());
        cx.send(only_replica(from), Message::LeadResponse { ballot, first_fast_slot, progress });
    }

    /// Learns the slot from which the promised ballot is fast. This never changes, so any sender can be trusted.
    pub(super) fn learn_first_fast_slot(&mut self, ballot: Ballot, first_fast_slot: Option<u64>, cx: &mut Context<Self>) {
        if ballot == self.promised_ballot && self.first_fast_slot.is_none() && first_fast_slot.is_some() {
            self.promise_ballot(ballot, first_fast_slot, cx);
            self.repropose_stale_values(cx);
        }
    }

    /// Records that a voter follows this coordinator.
    pub(super) fn handle_lead_response(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        first_fast_slot: Option<u64>,
        peer_progress: Progress,
        cx: &mut Context<Self>,
    ) {
        let is_current = ballot == self.promised_ballot;
        if let Role::CoordinatorState(coordinator) = &mut self.role
            && is_current
            && first_fast_slot == coordinator.first_fast_slot
        {
            coordinator.acknowledged_by.insert(from);
        }
        self.record_peer_progress(from, peer_progress, cx);
    }

    /// Whether a slot is undecided, a voter has not acknowledged the round's mode, or a fast round is waiting to open.
    pub(super) fn has_coordinator_work(&self, cx: &Context<Self>) -> bool {
        let Role::CoordinatorState(coordinator) = &self.role else { return false };
        !coordinator.tallies.is_empty() || self.is_fast_round_pending() || !cx.config.others().is_subset(coordinator.acknowledged_by)
    }

    /// The coordinator's tick: checks its quorum and disk, retransmits, and switches between classic and fast rounds.
    pub(super) fn tick_coordinator(&mut self, cx: &mut Context<Self>) {
        let live_voters = self.live_voters(cx);
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        coordinator.disk_stall_ticks += 1;
        coordinator.hold_down_ticks = coordinator.hold_down_ticks.saturating_sub(1);
        // A message to self is delivered only once all earlier records are durable. If it does not arrive, the disk has stalled.
        let is_disk_stalled = coordinator.disk_stall_ticks > election_ticks(cx) * DISK_STALL_ELECTIONS + 1;
        if is_disk_stalled || !cx.config.quorums.is_quorum(Phase::Prepare, live_voters) {
            cx.note(COORDINATOR_RESIGNED, None);
            return self.step_down(cx);
        }
        cx.send(only_replica(self.me), Message::DiskProbe { ballot: self.promised_ballot });
        self.send_lead(cx.config.others(), cx);
        let is_fast = matches!(&self.role, Role::CoordinatorState(coordinator) if coordinator.first_fast_slot.is_some());
        if self.is_contended() || (is_fast && (!self.is_fast_quorum_alive(cx) || is_saturated(&cx.link_delays))) {
            return self.fall_back(cx);
        }
        if self.reprepare_if_stalled(cx) {
            return;
        }
        self.retransmit_tallies(cx);
        self.fill_holes(HOLES_MAX, cx);
        self.watch_fast_holes(HOLES_MAX, cx);
        if self.can_open_fast_round(cx) {
            cx.note(RETURNED_TO_FAST, None);
            self.open_fast_round(cx);
        }
    }

    pub(super) fn handle_disk_probe(&mut self, from: ReplicaId, ballot: Ballot) {
        let is_current = from == self.me && ballot == self.promised_ballot;
        if let Role::CoordinatorState(coordinator) = &mut self.role
            && is_current
        {
            coordinator.disk_stall_ticks = 0;
        }
    }

    /// Whether the ballot is fast and too many of its slots are contended.
    pub(super) fn is_contended(&self) -> bool {
        matches!(&self.role, Role::CoordinatorState(coordinator) if coordinator.first_fast_slot.is_some() && coordinator.contention.score >= CONTENTION_SCORE_MAX)
    }

    /// Closes the fast round because of contention or saturated links, or because too few voters are alive.
    pub(super) fn fall_back(&mut self, cx: &mut Context<Self>) {
        if self.is_fast_quorum_alive(cx) {
            self.fallback_count = (self.fallback_count + 1).min(FALLBACK_COUNT_MAX);
        }
        cx.note(FELL_BACK_TO_CLASSIC, None);
        self.start_prepare(Some(HOLD_DOWN_TICKS << self.fallback_count), cx);
    }

    /// Reruns phase 1 if the decisions below `first_slot` cannot be learned, because the replicas that knew them have failed and may have
    /// compacted them. No replica is driving those slots, and other voters report the votes that decided them.
    fn reprepare_if_stalled(&mut self, cx: &mut Context<Self>) -> bool {
        let (decided_below, timeout_ticks) = (self.slots.decided_below(), 2 * election_ticks(cx) + 1);
        let Role::CoordinatorState(coordinator) = &mut self.role else { return false };
        if decided_below >= coordinator.first_slot {
            return false;
        }
        coordinator.catch_up_stall_ticks =
            if decided_below > coordinator.decided_at_last_tick { 0 } else { coordinator.catch_up_stall_ticks + 1 };
        coordinator.decided_at_last_tick = decided_below;
        if coordinator.catch_up_stall_ticks <= timeout_ticks {
            return false;
        }
        let hold_down_ticks = coordinator.hold_down_ticks;
        self.start_prepare(Some(hold_down_ticks), cx);
        true
    }

    /// Closes the fast round for a reconfiguration entry, which is never proposed in one.
    pub(super) fn close_for_reconfig(&mut self, cx: &mut Context<Self>) {
        cx.note(CLOSED_FOR_RECONFIG, None);
        self.start_prepare(Some(0), cx);
    }

    /// Fills abandoned slots with no-ops while the ballot is classic. No value was sent for them at this ballot, and phase 1 found no vote.
    fn fill_holes(&mut self, count_max: usize, cx: &mut Context<Self>) {
        for _ in 0..count_max {
            let known_below = self.slots.known_below();
            let Role::CoordinatorState(coordinator) = &mut self.role else { return };
            if coordinator.first_fast_slot.is_some() || coordinator.next_slot >= known_below {
                return;
            }
            let slot = coordinator.next_slot;
            coordinator.next_slot += 1;
            if !self.slots.is_decided(slot) {
                cx.note(HOLE_FILLED, Some(Instance::slot(slot)));
                self.start_accept(slot, self.promised_ballot, Arc::new(Value::Noop), cx);
            }
        }
    }

    /// Allocates the next undecided slot of a classic ballot.
    pub(super) fn next_classic_slot(&mut self) -> Option<u64> {
        let known_below = self.slots.known_below();
        let Role::CoordinatorState(coordinator) = &mut self.role else { return None };
        if coordinator.first_fast_slot.is_some() {
            return None;
        }
        // Skip slots that another coordinator has decided at a higher ballot unknown to this replica.
        let mut slot = coordinator.next_slot;
        while self.slots.is_decided(slot) {
            slot += 1;
        }
        coordinator.next_slot = slot + 1;
        self.slots.observe_slots_below(known_below.max(slot + 1));
        Some(slot)
    }

    /// Removes a decided slot's tally and decays the contention score.
    pub(super) fn record_decision(&mut self, slot: u64) {
        let Role::CoordinatorState(coordinator) = &mut self.role else { return };
        coordinator.tallies.remove(&slot);
        if coordinator.first_fast_slot.is_none_or(|first_fast_slot| slot < first_fast_slot) {
            return;
        }
        coordinator.contention.score = coordinator.contention.score.saturating_sub(1);
        coordinator.contention.uncontended_streak += 1;
        if coordinator.contention.uncontended_streak >= BACKOFF_RESET_DECISIONS {
            self.fallback_count = 0;
        }
    }
}
