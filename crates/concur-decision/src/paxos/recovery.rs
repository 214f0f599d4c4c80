//! Contention and failures: rejected ballots, and slots whose proposers have gone silent.
//!
//! Two proposers that keep preempting each other decide nothing (Paxos Made Simple §2.4), so no proposer retries immediately. A value that
//! has not reached phase 2 moves to a free slot. A replica whose value has, or that is recovering another's slot, retries after a
//! randomised exponential backoff, with a round above all that it has seen.

use super::messages::{NUMBER_MAX, Rejection};
use super::proposal::IN_TURN_ROUND;
use super::{BACKED_OFF, BALLOT_REJECTED, DrivenSlot, Paxos, Stage};
use concur_core::{Context, Instance, Phase, ReplicaId};

/// The maximum number of slots that one replica recovers concurrently.
const HOLES_MAX: usize = 256;
/// The maximum number of times that the backoff range is doubled.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;

/// An undecided slot that this replica does not drive.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Watch {
    /// The remaining ticks before this replica recovers the slot, drawn at the first tick.
    wait_ticks: Option<u32>,
    /// The number of attempts by this replica.
    pub(super) attempts: u32,
    /// The highest round that another replica has promised in the slot.
    highest_round: u64,
}

impl Paxos {
    /// Handles rejections from a voter that has promised higher ballots. This replica backs off from a slot only if the remaining voters
    /// cannot form a quorum.
    pub(super) fn handle_nack(&mut self, from: ReplicaId, rejections: &[Rejection], cx: &mut Context<Self>) {
        for rejection in rejections {
            let Some(driver) = self.driven.get_mut(&rejection.slot).filter(|driver| driver.ballot == rejection.requested) else { continue };
            if rejection.promised <= driver.ballot {
                continue;
            }
            driver.rejected_by.insert(from);
            driver.highest_round = driver.highest_round.max(rejection.promised.round);
            let phase = if let Stage::Prepare { .. } = driver.stage { Phase::Prepare } else { Phase::Accept };
            if !cx.config.quorums.is_quorum(phase, cx.config.voters().minus(driver.rejected_by)) {
                self.back_off(rejection.slot, cx);
            }
        }
    }

    /// Leaves a slot to the replica that preempted this one.
    pub(super) fn back_off(&mut self, slot: u64, cx: &mut Context<Self>) {
        let Some(DrivenSlot { attempts, highest_round, is_hole, .. }) = self.driven.remove(&slot) else { return };
        cx.note(BALLOT_REJECTED, Some(Instance::slot(slot)));
        let own = self.local_values.get(&slot).map(|own| own.offered);
        let mut watch = Watch { wait_ticks: None, attempts: attempts.saturating_add(1), highest_round };
        if own == Some(true) || is_hole {
            cx.note(BACKED_OFF, Some(Instance::slot(slot)));
            watch.wait_ticks = Some(1 + cx.rng.below(1 << watch.attempts.min(BACKOFF_DOUBLINGS_MAX)) as u32);
        }
        self.watches.insert(slot, watch);
        if own == Some(false) {
            self.reassign_value(slot, cx);
        }
        self.start_ticking(cx);
    }

    /// Ages the undecided slots that this replica does not drive, and recovers those that have timed out.
    pub(super) fn recover_holes(&mut self, cx: &mut Context<Self>) {
        let driven = self.driven.values().filter(|driver| driver.is_hole).count();
        let holes: Vec<u64> = self.slots.holes().filter(|slot| !self.driven.contains_key(slot)).take(HOLES_MAX).collect();
        let (mut to_prepare, mut attempt, mut taken) = (Vec::new(), 0, driven);
        for slot in holes {
            let timeout_ticks = self.recovery_timeout(slot, cx);
            let watch = self.watches.entry(slot).or_default();
            let wait = watch.wait_ticks.get_or_insert(timeout_ticks);
            *wait = wait.saturating_sub(1);
            let round = self.slots.promised(slot).round.max(watch.highest_round).max(IN_TURN_ROUND) + 1;
            if *wait == 0 && taken < HOLES_MAX && round < NUMBER_MAX {
                let attempts = watch.attempts;
                taken += 1;
                attempt = attempt.max(attempts);
                self.start_driving(slot, round, &mut to_prepare, cx);
                let hole = !self.local_values.contains_key(&slot);
                self.driven.get_mut(&slot).expect("the replica started driving the slot above").is_hole = hole;
            }
        }
        self.send_prepare(to_prepare, attempt, cx);
    }

    /// How many ticks a slot is left to its proposer: an election timeout if the proposer appears alive, plus random jitter so that not all
    /// replicas take over at once.
    fn recovery_timeout(&mut self, slot: u64, cx: &mut Context<Self>) -> u32 {
        let joined = self.slots.promised(slot);
        let election = self.election_ticks(cx);
        let own = joined.owner == cx.config.me && joined.round > 0;
        let failed = joined.round > 0 && (self.peers.is_down(joined.owner) || !self.peers.is_alive(joined.owner, election));
        let base_ticks = if own || failed { 0 } else { election };
        1 + base_ticks + *self.stagger.get_or_insert_with(|| cx.rng.below(u64::from(election) + 1) as u32)
    }

    /// Shortens the recovery timeout of the slots started by a peer that has probably failed.
    pub(super) fn expedite_recovery_of(&mut self, failed: ReplicaId, cx: &mut Context<Self>) {
        let delay = 1 + cx.rng.below(u64::from(self.election_ticks(cx) / 2) + 1) as u32;
        for (&slot, watch) in &mut self.watches {
            if self.slots.promised(slot).owner == failed {
                watch.wait_ticks = watch.wait_ticks.map(|wait| wait.min(delay));
            }
        }
    }
}
