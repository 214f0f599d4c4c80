//! The coordinator role: taking over after phase 1, and switching between classic and fast rounds.
//!
//! A ballot is classic for the slots below some `k`, and fast from `k` on. To return to fast rounds, a coordinator sends "any" for the
//! slots that it has not used at its ballot, without a phase 1. Falling back to classic rounds requires a new ballot and a phase 1.

use super::election::election_ticks;
use super::messages::{Message, Progress};
use super::state::{CONTENTION_PENALTY, FastPaxos, Leading, Role};
use super::value_selection::select_value;
use super::{CLOSED_FOR_RECONFIG, ELECTED, FELL_BACK, HOLE_FILLED, RESIGNED, RETURNED_TO_FAST, one};
use crate::slots::Slot;
use concur_core::{Ballot, Context, Instance, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

/// The contention score at which the coordinator falls back: after four consecutive contended slots, or if more than a fifth are contended
/// for some time.
const CONTENTION_SCORE_MAX: u32 = 4 * CONTENTION_PENALTY;
/// The number of consecutive fast decisions after which the fallback count is reset.
const BACKOFF_RESET_DECISIONS: u32 = 64;
/// How many ticks rounds stay classic after the first fallback. Each further fallback doubles the period, up to a factor of 16.
const HOLD_DOWN_TICKS: u32 = 4;
const FALLBACKS_MAX: u32 = 4;
/// The maximum number of holes filled in one tick.
const HOLES_MAX: usize = 256;

impl FastPaxos {
    /// Coordinates the first ballot of an epoch, which every voter promises on entering the epoch.
    pub(super) fn become_initial_coordinator(&mut self, ticket: Ticket, cx: &mut Context<Self>) {
        assert!(self.slots.known() == 0 && self.promised.owner == self.me, "the first ballot must come before any vote");
        let coordinator = Leading { fast: self.fast, acknowledged: cx.config.others(), ..Leading::new(ticket, 0, 0, 0) };
        self.role = Role::Leading(Box::new(coordinator));
    }

    /// Starts coordinating the ballot that a quorum has promised: re-proposes the reported values, and opens a fast round for the later
    /// slots.
    pub(super) fn become_coordinator(&mut self, cx: &mut Context<Self>) {
        let Role::Preparing(preparing) = std::mem::replace(&mut self.role, Role::Follower) else { return };
        let first = preparing.below().max(self.slots.decided());
        let end = preparing.end.max(first);
        self.role = Role::Leading(Box::new(Leading::new(preparing.ticket, first, end, preparing.hold_down_ticks.unwrap_or(0))));
        if preparing.hold_down_ticks.is_none() {
            cx.note(ELECTED, None);
        }
        self.slots.observe_slots_below(end);
        let undecided: Vec<u64> = (first..end).filter(|&slot| !self.slots.is_decided(slot)).collect();
        for slot in undecided {
            let picked = select_value(&cx.config.quorums, preparing.complete, &preparing.vote_ids(slot));
            let votes = preparing.votes.get(&slot).into_iter().flat_map(|votes| votes.values());
            let value = picked.and_then(|id| votes.map(|(_, value)| value).find(|value| value.id() == id).cloned());
            if value.is_none() {
                cx.note(HOLE_FILLED, Some(Instance::slot(slot)));
            }
            self.start_accept(slot, self.promised, value.unwrap_or_else(|| Arc::new(Value::Noop)), cx);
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
        let Role::Leading(coordinator) = &self.role else { return false };
        let few_holes = self.slots.known().saturating_sub(coordinator.next) <= HOLES_MAX as u64;
        coordinator.hold_down_ticks == 0 && few_holes && self.is_fast_round_pending() && self.is_fast_quorum_alive(cx)
    }

    /// Whether the ballot will become fast once collisions stop.
    pub(super) fn is_fast_round_pending(&self) -> bool {
        matches!(&self.role, Role::Leading(coordinator) if coordinator.fast.is_none())
            && self.fast_rounds_enabled
            && !self.has_pending_reconfig()
    }

    fn has_pending_reconfig(&self) -> bool {
        let is_submitted = self.proposals.values().any(|proposal| proposal.value.is_reconfig());
        is_submitted
            || self.is_proposing_reconfig()
            || self.slots.iter_from(self.slots.decided().saturating_sub(1)).any(|(_, kept)| match kept {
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
        let Role::Leading(coordinator) = &mut self.role else { return };
        assert!(coordinator.fast.is_none(), "a ballot must become fast only once");
        coordinator.fast = Some(coordinator.next);
        coordinator.acknowledged = ReplicaSet::EMPTY;
        let next = coordinator.next;
        self.promise(self.promised, Some(next), cx);
        self.send_lead(cx.config.others(), cx);
        self.route_waiting_proposals(cx);
    }

    /// Announces that this replica is the coordinator, and whether its ballot is fast.
    pub(super) fn send_lead(&self, to: ReplicaSet, cx: &mut Context<Self>) {
        let Role::Leading(coordinator) = &self.role else { return };
        let lead = Message::Lead { ballot: self.promised, fast: coordinator.fast, progress: self.progress() };
        cx.send_after(coordinator.ticket, to, lead);
    }

    /// Handles the coordinator's heartbeat.
    pub(super) fn handle_lead(&mut self, from: ReplicaId, ballot: Ballot, fast: Option<u64>, message: Progress, cx: &mut Context<Self>) {
        if ballot < self.promised {
            let ballot = self.promised;
            return cx.send(one(from), Message::Nack { ballot });
        }
        self.follow(ballot, cx);
        self.learn_fast(ballot, fast, cx);
        self.record_peer_progress(from, message, cx);
        let (fast, progress) = (self.fast, self.progress());
        cx.send(one(from), Message::LeadResponse { ballot, fast, progress });
    }

    /// Learns the slot from which the promised ballot is fast. This never changes, so any sender can be trusted.
    pub(super) fn learn_fast(&mut self, ballot: Ballot, fast: Option<u64>, cx: &mut Context<Self>) {
        if ballot == self.promised && self.fast.is_none() && fast.is_some() {
            self.promise(ballot, fast, cx);
            self.repropose_stale(cx);
        }
    }

    /// Records that a voter follows this coordinator.
    pub(super) fn handle_lead_response(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        fast: Option<u64>,
        message: Progress,
        cx: &mut Context<Self>,
    ) {
        let current = ballot == self.promised;
        if let Role::Leading(coordinator) = &mut self.role
            && current
            && fast == coordinator.fast
        {
            coordinator.acknowledged.insert(from);
        }
        self.record_peer_progress(from, message, cx);
    }

    /// Whether a slot is undecided, a voter has not acknowledged the round's mode, or a fast round is waiting to open.
    pub(super) fn has_coordinator_work(&self, cx: &Context<Self>) -> bool {
        let Role::Leading(coordinator) = &self.role else { return false };
        !coordinator.tallies.is_empty() || self.is_fast_round_pending() || !cx.config.others().is_subset(coordinator.acknowledged)
    }

    /// The coordinator's tick: checks its quorum and disk, retransmits, and switches between classic and fast rounds.
    pub(super) fn tick_coordinator(&mut self, cx: &mut Context<Self>) {
        let live = self.live_voters(cx);
        let Role::Leading(coordinator) = &mut self.role else { return };
        coordinator.disk_stall_ticks += 1;
        coordinator.hold_down_ticks = coordinator.hold_down_ticks.saturating_sub(1);
        // A message to self is delivered only once all earlier records are durable. If it does not arrive, the disk has stalled.
        let disk_stalled = coordinator.disk_stall_ticks > election_ticks(cx) + 1;
        if disk_stalled || !cx.config.quorums.is_quorum(Phase::Prepare, live) {
            cx.note(RESIGNED, None);
            return self.step_down(cx);
        }
        cx.send(one(self.me), Message::DiskProbe { ballot: self.promised });
        self.send_lead(cx.config.others(), cx);
        let is_fast = matches!(&self.role, Role::Leading(coordinator) if coordinator.fast.is_some());
        if self.is_contended() || (is_fast && !self.is_fast_quorum_alive(cx)) {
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
        let current = from == self.me && ballot == self.promised;
        if let Role::Leading(coordinator) = &mut self.role
            && current
        {
            coordinator.disk_stall_ticks = 0;
        }
    }

    /// Whether the ballot is fast and too many of its slots are contended.
    pub(super) fn is_contended(&self) -> bool {
        matches!(&self.role, Role::Leading(coordinator) if coordinator.fast.is_some() && coordinator.contention.score >= CONTENTION_SCORE_MAX)
    }

    /// Closes the fast round because of contention, or because too few voters are alive.
    pub(super) fn fall_back(&mut self, cx: &mut Context<Self>) {
        if self.is_fast_quorum_alive(cx) {
            self.fallbacks = (self.fallbacks + 1).min(FALLBACKS_MAX);
        }
        cx.note(FELL_BACK, None);
        self.start_prepare(Some(HOLD_DOWN_TICKS << self.fallbacks), cx);
    }

    /// Reruns phase 1 if the decisions below `first` cannot be learned, because the replicas that knew them have failed and may have
    /// compacted them. No replica is driving those slots, and other voters report the votes that decided them.
    fn reprepare_if_stalled(&mut self, cx: &mut Context<Self>) -> bool {
        let (decided, timeout_ticks) = (self.slots.decided(), 2 * election_ticks(cx) + 1);
        let Role::Leading(coordinator) = &mut self.role else { return false };
        if decided >= coordinator.first {
            return false;
        }
        coordinator.catch_up_stall_ticks =
            if decided > coordinator.decided_at_last_tick { 0 } else { coordinator.catch_up_stall_ticks + 1 };
        coordinator.decided_at_last_tick = decided;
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
    fn fill_holes(&mut self, limit: usize, cx: &mut Context<Self>) {
        for _ in 0..limit {
            let known = self.slots.known();
            let Role::Leading(coordinator) = &mut self.role else { return };
            if coordinator.fast.is_some() || coordinator.next >= known {
                return;
            }
            let slot = coordinator.next;
            coordinator.next += 1;
            if !self.slots.is_decided(slot) {
                cx.note(HOLE_FILLED, Some(Instance::slot(slot)));
                self.start_accept(slot, self.promised, Arc::new(Value::Noop), cx);
            }
        }
    }

    /// Allocates the next undecided slot of a classic ballot.
    pub(super) fn next_classic_slot(&mut self) -> Option<u64> {
        let known = self.slots.known();
        let Role::Leading(coordinator) = &mut self.role else { return None };
        if coordinator.fast.is_some() {
            return None;
        }
        // Skip slots that another coordinator has decided at a higher ballot unknown to this replica.
        let mut slot = coordinator.next;
        while self.slots.is_decided(slot) {
            slot += 1;
        }
        coordinator.next = slot + 1;
        self.slots.observe_slots_below(known.max(slot + 1));
        Some(slot)
    }

    /// Removes a decided slot's tally and decays the contention score.
    pub(super) fn record_decision(&mut self, slot: u64) {
        let Role::Leading(coordinator) = &mut self.role else { return };
        coordinator.tallies.remove(&slot);
        if coordinator.fast.is_none_or(|fast| slot < fast) {
            return;
        }
        coordinator.contention.score = coordinator.contention.score.saturating_sub(1);
        coordinator.contention.uncontended_streak += 1;
        if coordinator.contention.uncontended_streak >= BACKOFF_RESET_DECISIONS {
            self.fallbacks = 0;
        }
    }
}
