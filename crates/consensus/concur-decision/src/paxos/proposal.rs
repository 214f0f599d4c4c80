//! Proposals: assigning a slot to a value, and filling the unused slots below it with no-ops.
//!
//! **Slot choice.** A replica may use any slot at any of its own ballots, so the choice affects only performance. If all replicas took the
//! next free slot, one of several concurrent proposers would win and the others would lose a round trip or two. So slots are assigned to
//! the voters round-robin, in *turns*. A replica uses round 2 in its first *untouched* slot, meaning one in which it knows of no promise.
//!
//! The untouched slots below belong to voters that may have nothing to propose, and would block execution. So the same message also
//! prepares them, in round 1, to fill them with no-ops. If the owner of such a slot proposes concurrently, its round 2 wins whichever
//! message arrives first, and neither replica loses time. If the slot is already filled, the owner takes its next turn.
//!
//! For example, with voters r0, r1 and r2 in an idle group, r2 proposes `v`: it prepares slot 2 in round 2, and slots 0 and 1 in round 1.
//! After two round trips slots 0 and 1 hold no-ops and slot 2 holds `v`. So idle or failed replicas never delay a busy one.
//!
//! A replica that has seen no competing proposer during its last few proposals takes every slot in order, so that none is wasted,
//! unless links are saturated.
//!
//! **Distant replicas.** A distant replica's requests would always arrive after its turn was filled. So a replica that finds its slot
//! filled doubles its *lookahead* each time until it finds an untouched slot, and then reduces it gradually. The slots in between are left
//! to the other replicas for a round trip, and then filled with no-ops. If near proposers outrun even the longest lookahead, the replica
//! forwards its value to one of them.
//!
//! The costs are a no-op in the log for every skipped turn (a few bytes, at most N−1 per value), and an extra round trip for a replica that
//! looks ahead while the others become idle.

use super::messages::{BallotRange, Message, NUMBER_MAX, Record, push_slot};
use super::{DrivenSlot, LocalValue, Paxos, TURN_SKIPPED, VALUE_MOVED};
use crate::saturation::is_saturated;
use crate::slots::Slot;
use concur_base::{Ballot, Context, Instance, LinkDelays, Phase, Refusal, ReplicaId, Value};
use std::sync::Arc;

/// After this many proposals without a competing proposer, a replica takes every slot.
const UNCONTENDED_PROPOSALS_MIN: u32 = 4;
/// The maximum lookahead, in turns.
const LOOKAHEAD_MAX: u64 = 64;
/// The maximum number of lower slots that one proposal fills. The rest are recovered as holes.
const SKIPPED_SLOTS_MAX: u64 = 512;
/// The number of known undecided slots at which the replica rejects new proposals.
const BACKLOG_MAX: u64 = 1 << 14;

/// The round in which a replica takes a slot out of turn, or fills it with a no-op.
pub(super) const OUT_OF_TURN_ROUND: u64 = 1;
/// The round in which a replica takes a slot of its own turn.
pub(super) const IN_TURN_ROUND: u64 = 2;

/// The state for choosing slots.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct SlotPicker {
    /// Every slot below this one was touched, or will be recovered as a hole.
    touched_below: u64,
    /// How many turns ahead the next proposal is placed.
    pub(super) lookahead_turns: u64,
    /// The number of proposals since this replica last saw a competing proposer.
    uncontended_proposal_count: u32,
    /// The last competing proposer, once the lookahead is at its limit.
    rival: Option<ReplicaId>,
    /// Some replica knows the decisions of all slots below this one.
    peer_decided_below: u64,
}

impl SlotPicker {
    /// Records that another replica is proposing.
    pub(super) fn record_contention(&mut self, proposer: ReplicaId) {
        self.rival = (self.lookahead_turns == LOOKAHEAD_MAX).then_some(proposer);
        self.uncontended_proposal_count = 0;
    }

    /// Whether another replica has proposed during this replica's last few proposals, or links are saturated. One lost slot then makes the
    /// replica send all its later batches again.
    fn keeps_turns(&self, delays: &LinkDelays) -> bool {
        self.uncontended_proposal_count < UNCONTENDED_PROPOSALS_MIN || is_saturated(delays)
    }

    /// Records that some replica knows every decision below this slot.
    pub(super) fn record_peer_decided(&mut self, below: u64) {
        self.peer_decided_below = self.peer_decided_below.max(below);
    }

    /// Doubles the lookahead, because this turn's slot was already filled.
    pub(super) fn record_lost_turn(&mut self) {
        self.lookahead_turns = (2 * self.lookahead_turns).clamp(1, LOOKAHEAD_MAX);
    }

    /// Reduces the lookahead, because this turn's slot was free.
    pub(super) fn record_won_turn(&mut self) {
        self.lookahead_turns = self.lookahead_turns.saturating_sub(1);
        self.rival = None;
    }
}

impl Paxos {
    /// Proposes a batch or reconfiguration entry, unless it is already proposed, or decided and not yet applied.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        let is_same_value = |(_, slot_state): (u64, &Slot)| matches!(slot_state, Slot::Decided(value) if value.id() == Some(id));
        if self.proposal_slots.contains_key(&id) || self.slots.iter_from(self.slots.decided_below()).any(is_same_value) {
            return;
        }
        match self.rejection_reason(cx) {
            Some(reason) => cx.refuse(id, reason),
            None => {
                self.unassigned_values.push_back(Arc::new(value));
                self.assign_slots(cx);
            }
        }
    }

    /// The reason why this replica cannot propose, if any.
    fn rejection_reason(&self, cx: &Context<Self>) -> Option<Refusal> {
        if cx.config.index().is_none() {
            return Some(Refusal::Redirect(None));
        }
        let backlog = self.slots.known_below() - self.slots.decided_below();
        let is_full = self.proposal_slots.len() >= cx.config.window_max.max(1)
            || backlog >= BACKLOG_MAX
            || self.slots.known_below() >= NUMBER_MAX / 2;
        (is_full || self.is_leaving).then_some(Refusal::Busy)
    }

    /// Assigns a slot to each unassigned local value, and starts phase 1 there.
    pub(super) fn assign_slots(&mut self, cx: &mut Context<Self>) {
        let mut prepare_ranges = Vec::new();
        while let Some(value) = self.unassigned_values.pop_front() {
            let id = value.id().expect("a no-op is never submitted, so the value has an id");
            let slot = self.choose_slot(cx);
            // On saturated links the owners' requests may still be queued, so their slots are left to them until phase 2 of this one.
            if self.slot_picker.lookahead_turns == 0 && !is_saturated(&cx.link_delays) {
                self.skip_unused_below(slot, &mut prepare_ranges, cx);
            }
            let round = if is_own_turn(slot, cx) { IN_TURN_ROUND } else { OUT_OF_TURN_ROUND };
            self.start_driving(slot, round, &mut prepare_ranges, cx);
            self.local_values.insert(slot, LocalValue { value, is_proposed: false });
            self.proposal_slots.insert(id, slot);
            self.slot_picker.uncontended_proposal_count = self.slot_picker.uncontended_proposal_count.saturating_add(1);
        }
        self.send_prepare(prepare_ranges, 0, cx);
    }

    /// The slot for the next value of this replica.
    fn choose_slot(&self, cx: &Context<Self>) -> u64 {
        let from = self.lowest_candidate_slot();
        if !self.slot_picker.keeps_turns(&cx.link_delays) {
            return from.max(self.slots.known_below());
        }
        let from = from + self.slot_picker.lookahead_turns * cx.config.voters().len() as u64;
        // A shrinking lookahead would place this value before an earlier one.
        let last_local_slot = self.local_values.keys().next_back().copied().filter(|_| is_saturated(&cx.link_delays));
        let from = from.max(last_local_slot.unwrap_or(0));
        (from..).find(|&slot| is_own_turn(slot, cx) && self.is_untouched(slot)).expect("there is always a free slot above the used ones")
    }

    /// The lowest slot that this replica may choose.
    fn lowest_candidate_slot(&self) -> u64 {
        self.slot_picker.touched_below.max(self.slots.decided_below()).max(self.slot_picker.peer_decided_below)
    }

    /// Whether this replica knows of no promise in the slot.
    fn is_untouched(&self, slot: u64) -> bool {
        slot >= self.slots.decided_below() && self.slots.get(slot).is_none()
    }

    /// Also prepares the untouched slots below one of this replica's own, to fill them with no-ops.
    pub(super) fn skip_unused_below(&mut self, slot: u64, prepare_ranges: &mut Vec<BallotRange>, cx: &mut Context<Self>) {
        let from = self.lowest_candidate_slot().max(slot.saturating_sub(SKIPPED_SLOTS_MAX));
        for lower_slot in from..slot {
            if self.is_untouched(lower_slot) {
                cx.note(TURN_SKIPPED, Some(Instance::slot(lower_slot)));
                self.start_driving(lower_slot, OUT_OF_TURN_ROUND, prepare_ranges, cx);
            }
        }
        self.slot_picker.touched_below = self.slot_picker.touched_below.max(slot);
    }

    /// Moves a value to another slot if it was not proposed in phase 2 of this one, and will not be. (Once it has been proposed, any
    /// replica that recovers the slot may decide it there, so the value waits for that decision.)
    pub(super) fn reassign_value(&mut self, slot: u64, cx: &mut Context<Self>) {
        let Some(local_value) = self.local_values.remove(&slot) else { return };
        // Saturated links cannot afford another copy of the value.
        let rival = self.slot_picker.rival.filter(|&rival| !self.peers.is_down(rival) && !is_saturated(&cx.link_delays));
        if let Some(id) = local_value.value.id().filter(|id| rival.is_some_and(|rival| rival != id.origin)) {
            self.proposal_slots.remove(&id);
            return cx.refuse(id, Refusal::Redirect(rival));
        }

        if is_own_turn(slot, cx) {
            self.slot_picker.record_lost_turn();
        }
        cx.note(VALUE_MOVED, Some(Instance::slot(slot)));
        self.unassigned_values.push_back(local_value.value);
        if is_saturated(&cx.link_delays) {
            self.reassign_unsent_values_above(slot);
        }
    }

    /// Moves the later values that are still in phase 1 behind a value that lost its slot. They would otherwise commit before it, be
    /// skipped, and cross the links again.
    fn reassign_unsent_values_above(&mut self, slot: u64) {
        let unsent_slots: Vec<u64> =
            self.local_values.range(slot..).filter(|(_, local_value)| !local_value.is_proposed).map(|(&slot, _)| slot).collect();
        let unsent_values = unsent_slots.iter().filter_map(|slot| self.local_values.remove(slot));
        self.unassigned_values.extend(unsent_values.map(|local_value| local_value.value));
    }

    /// Starts driving a slot by promising an own ballot in it. [`Paxos::send_prepare`] persists the promise and sends the request.
    pub(super) fn start_driving(&mut self, slot: u64, round: u64, prepare_ranges: &mut Vec<BallotRange>, cx: &Context<Self>) {
        let ballot = Ballot { round, owner: cx.config.me };
        assert!(ballot > self.slots.promised_ballot(slot), "a replica must use each ballot once");
        self.slots.promise(slot, ballot);
        let watch = self.watched_slots.remove(&slot).unwrap_or_default();
        self.driven_slots.insert(slot, DrivenSlot::new(ballot, watch.attempt_count));
        push_slot(prepare_ranges, slot, ballot);
    }

    /// Persists this replica's promises and sends `Prepare` to the voters, including itself. The messages wait for the record: a ballot is
    /// in the ledger before it is used, so it is never reused after a restart (The Part-Time Parliament §2.3; Paxos Made Simple §2.5).
    pub(super) fn send_prepare(&mut self, prepare_ranges: Vec<BallotRange>, attempt: u32, cx: &mut Context<Self>) {
        if prepare_ranges.is_empty() {
            return;
        }
        cx.persist(Record::Promised { ranges: prepare_ranges.clone() });
        // Competing proposers choose their slots by the promises that they know of, so they need the request as early as a retry.
        let attempt = attempt.max(u32::from(self.slot_picker.keeps_turns(&cx.link_delays)));
        cx.solicit(Phase::Prepare, attempt, Message::Prepare { ranges: prepare_ranges });
        self.start_ticking(cx);
    }
}

/// Whether the slot belongs to this replica's turn.
pub(super) fn is_own_turn(slot: u64, cx: &Context<Paxos>) -> bool {
    let voters = cx.config.voters().len() as u64;
    cx.config.index().is_some_and(|index| slot % voters.max(1) == index as u64)
}
