//! Contention and failures: rejected ballots, and slots whose proposers have become unresponsive.
//!
//! Two proposers that keep preempting each other decide nothing (Paxos Made Simple §2.4), so no proposer retries immediately. A value that
//! has not reached phase 2 moves to a free slot. A replica whose value has, or that is recovering another's slot, retries after a
//! randomised exponential backoff, with a round above all that it has seen.

use super::messages::{NUMBER_MAX, Rejection};
use super::proposal::IN_TURN_ROUND;
use super::{BACKED_OFF, BALLOT_REJECTED, DrivenSlot, Paxos, Stage};
use concur_base::{Context, Instance, Phase, ReplicaId};

/// The maximum number of slots that one replica recovers concurrently.
const HOLES_MAX: usize = 256;
/// The maximum number of times that the backoff range is doubled.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;

/// An undecided slot that this replica *watches*: it does not drive the slot, but recovers it after a timeout.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct WatchedSlot {
    /// The remaining ticks before this replica recovers the slot, chosen at random at the first tick.
    wait_ticks: Option<u32>,
    /// The number of attempts by this replica.
    pub(super) attempt_count: u32,
    /// The highest round that another replica has promised in the slot.
    highest_round: u64,
}

impl Paxos {
    /// Handles rejections from a voter that has promised higher ballots. This replica backs off from a slot only if the remaining voters
    /// cannot form a quorum.
    pub(super) fn handle_nack(&mut self, from: ReplicaId, rejections: &[Rejection], cx: &mut Context<Self>) {
        for rejection in rejections {
            let Some(driven_slot) =
                self.driven_slots.get_mut(&rejection.slot).filter(|driven_slot| driven_slot.ballot == rejection.requested_ballot)
            else {
                continue;
            };
            if rejection.promised_ballot <= driven_slot.ballot {
                continue;
            }
            driven_slot.rejected_by.insert(from);
            driven_slot.highest_round = driven_slot.highest_round.max(rejection.promised_ballot.round);
            let phase = if let Stage::Prepare { .. } = driven_slot.stage { Phase::Prepare } else { Phase::Accept };
            if !cx.config.quorums.is_quorum(phase, cx.config.voters().minus(driven_slot.rejected_by)) {
                self.back_off(rejection.slot, cx);
            }
        }
    }

    /// Leaves a slot to the replica that preempted this one.
    pub(super) fn back_off(&mut self, slot: u64, cx: &mut Context<Self>) {
        let Some(DrivenSlot { attempt_count, highest_round, is_hole, .. }) = self.driven_slots.remove(&slot) else { return };
        cx.note(BALLOT_REJECTED, Some(Instance::slot(slot)));
        let is_local_value_offered = self.local_values.get(&slot).map(|is_local_value_offered| is_local_value_offered.is_proposed);
        let mut watch = WatchedSlot { wait_ticks: None, attempt_count: attempt_count.saturating_add(1), highest_round };
        if is_local_value_offered == Some(true) || is_hole {
            cx.note(BACKED_OFF, Some(Instance::slot(slot)));
            watch.wait_ticks = Some(1 + cx.rng.below(1 << watch.attempt_count.min(BACKOFF_DOUBLINGS_MAX)) as u32);
        }
        self.watched_slots.insert(slot, watch);
        if is_local_value_offered == Some(false) {
            self.reassign_value(slot, cx);
        }
        self.start_ticking(cx);
    }

    /// Ages the undecided slots that this replica does not drive, and recovers those that have timed out.
    pub(super) fn recover_holes(&mut self, cx: &mut Context<Self>) {
        let recovering_count = self.driven_slots.values().filter(|driven_slot| driven_slot.is_hole).count();
        let holes: Vec<u64> = self.slots.holes().filter(|slot| !self.driven_slots.contains_key(slot)).take(HOLES_MAX).collect();
        let (mut prepare_ranges, mut attempt, mut active_count) = (Vec::new(), 0, recovering_count);
        for slot in holes {
            let timeout_ticks = self.recovery_timeout(slot, cx);
            let watch = self.watched_slots.entry(slot).or_default();
            let wait_ticks = watch.wait_ticks.get_or_insert(timeout_ticks);
            *wait_ticks = wait_ticks.saturating_sub(1);
            let round = self.slots.promised_ballot(slot).round.max(watch.highest_round).max(IN_TURN_ROUND) + 1;
            if *wait_ticks == 0 && active_count < HOLES_MAX && round < NUMBER_MAX {
                let attempts = watch.attempt_count;
                active_count += 1;
                attempt = attempt.max(attempts);
                self.start_driving(slot, round, &mut prepare_ranges, cx);
                let is_hole = !self.local_values.contains_key(&slot);
                self.driven_slots.get_mut(&slot).expect("the replica started driving the slot above").is_hole = is_hole;
            }
        }
        self.send_prepare(prepare_ranges, attempt, cx);
    }

    /// How many ticks a slot is left to its proposer: an election timeout if the proposer appears alive, plus random jitter so that not all
    /// replicas take over at once.
    fn recovery_timeout(&mut self, slot: u64, cx: &mut Context<Self>) -> u32 {
        let promised_ballot = self.slots.promised_ballot(slot);
        let election_ticks = self.election_ticks(cx);
        let is_own_ballot = promised_ballot.owner == cx.config.me && promised_ballot.round > 0;
        let has_proposer_failed = promised_ballot.round > 0
            && (self.peers.is_down(promised_ballot.owner) || !self.peers.is_alive(promised_ballot.owner, election_ticks));
        let base_ticks = if is_own_ballot || has_proposer_failed { 0 } else { election_ticks };
        1 + base_ticks + *self.stagger_ticks.get_or_insert_with(|| cx.rng.below(u64::from(election_ticks) + 1) as u32)
    }

    /// Shortens the recovery timeout of the slots started by a peer that has probably failed.
    pub(super) fn expedite_recovery_of(&mut self, failed_peer: ReplicaId, cx: &mut Context<Self>) {
        let delay_ticks = 1 + cx.rng.below(u64::from(self.election_ticks(cx) / 2) + 1) as u32;
        for (&slot, watch) in &mut self.watched_slots {
            if self.slots.promised_ballot(slot).owner == failed_peer {
                watch.wait_ticks = watch.wait_ticks.map(|wait_ticks| wait_ticks.min(delay_ticks));
            }
        }
    }
}
