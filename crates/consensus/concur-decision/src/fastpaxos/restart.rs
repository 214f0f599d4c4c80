//! Restart: replaying records, installed snapshots, checkpoints and compaction.

use super::election::election_ticks;
use super::messages::{Record, Timer};
use super::state::{FastPaxos, Role};
use super::{COORDINATOR_RESTARTED, NUMBER_MAX, is_main_ballot, recovery_ballot};
use crate::slots::{PeerTracker, QuorumReads, Slot, Slots};
use crate::timeouts::random_duration;
use concur_base::{Ballot, Boot, Context, Corrupt, Frontier, Instance, LaneId, Mark, Phase, Value};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

impl FastPaxos {
    /// Rebuilds the replica from its records. It resumes neither its proposals nor its ballot, which was durable before it was sent. A fast
    /// round in which it voted continues.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        if let Some((a, b)) = cx.config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept) {
            return Err(Corrupt::new(format!("the quorums {a:?} (phase 1) and {b:?} (phase 2) share no voter")));
        }
        let mut replica = Self {
            me: cx.config.me,
            voter_index: cx.config.index(),
            allows_fast_rounds: cx.config.quorums.supports_fast_rounds(),
            promised_ballot: Ballot::default(),
            first_fast_slot: None,
            highest_round: 0,
            slots: Slots::default(),
            peers: PeerTracker::new(cx.config.others()),
            floor: 0,
            peer_floors: BTreeMap::new(),
            role: Role::Follower,
            proposals: BTreeMap::new(),
            proposal_slots: BTreeMap::new(),
            reads: QuorumReads::default(),
            last_contact: cx.now,
            election_wait: None,
            wants_coordinator: false,
            fallback_count: 0,
            has_requested_catch_up: false,
            is_ticking: false,
            is_leaving: false,
        };
        let has_no_records = boot.records.is_empty();
        for record in boot.records {
            replica.replay(record)?;
        }
        let applied_below = match boot.mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => 0,
            Ordering::Equal => boot.mark.frontier.below(LaneId(0)),
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        replica.slots.mark_applied(applied_below);
        replica.redeliver_decisions(applied_below, cx);
        if replica.voter_index.is_some() {
            if has_no_records {
                replica.enter_epoch(boot.fresh && applied_below == 0, cx);
            } else if replica.promised_ballot.owner == replica.me {
                cx.note(COORDINATOR_RESTARTED, None);
            }
            replica.schedule_first_tick(cx);
        }
        Ok(replica)
    }

    /// Enters an epoch by promising its first ballot, which needs no phase 1 and is fast from slot 0 if the quorums allow. The ballot's
    /// owner coordinates it only if it cannot have done so before a restart.
    fn enter_epoch(&mut self, is_first_boot: bool, cx: &mut Context<Self>) {
        let Some(owner) = cx.config.voters().iter().next() else { return };
        let ticket = self.promise_ballot(Ballot { round: 2, owner }, self.allows_fast_rounds.then_some(0), cx);
        if owner == self.me && is_first_boot {
            self.become_initial_coordinator(ticket, cx);
        }
    }

    fn redeliver_decisions(&mut self, applied_below: u64, cx: &mut Context<Self>) {
        for (slot, slot_state) in self.slots.iter_from(applied_below) {
            if let Slot::Decided(value) = slot_state {
                cx.decide(Instance::slot(slot), Value::clone(value), ());
            }
        }
    }

    /// Schedules an early first tick, staggered across replicas, so that a missing coordinator is replaced quickly.
    fn schedule_first_tick(&mut self, cx: &mut Context<Self>) {
        self.is_ticking = true;
        let position = u32::try_from(self.voter_index.unwrap_or(0)).unwrap_or(0);
        let delay = cx.config.heartbeat / 4 * position + random_duration(cx, cx.config.heartbeat / 4);
        cx.arm(Timer::Tick, delay);
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::Promised { ballot, first_fast_slot } => {
                let is_valid = is_main_ballot(ballot)
                    && (ballot > self.promised_ballot
                        || (ballot == self.promised_ballot && self.first_fast_slot.is_none_or(|k| first_fast_slot == Some(k))));
                // The checkpoint of a replica that has made no promise contains the default ballot.
                if !is_valid && ballot != Ballot::default() {
                    return Err(Corrupt::new(format!("{ballot:?} was promised after {:?}", self.promised_ballot)));
                }
                (self.promised_ballot, self.first_fast_slot) = (ballot, first_fast_slot);
            }
            Record::Accepted { slot, ballot, is_fast, value } => return self.replay_vote(slot, ballot, is_fast, value),
            Record::SlotPromised { slot, ballot } => {
                if slot >= NUMBER_MAX || ballot.round >= NUMBER_MAX || ballot < self.slots.promised_ballot(slot) {
                    return Err(Corrupt::new(format!(
                        "{ballot:?} was promised for slot {slot} after {:?}",
                        self.slots.promised_ballot(slot)
                    )));
                }
                if !self.slots.is_decided(slot) {
                    self.slots.promise(slot, ballot);
                }
            }
            Record::Base { below } => {
                self.slots.mark_applied(below);
            }
            Record::Slot { slot, state } => {
                if slot >= NUMBER_MAX || !self.slots.restore(slot, state) {
                    return Err(Corrupt::new(format!("the record of slot {slot} contradicts itself")));
                }
            }
        }
        Ok(())
    }

    fn replay_vote(&mut self, slot: u64, ballot: Ballot, is_fast: bool, value: Value) -> Result<(), Corrupt> {
        let is_valid = slot < NUMBER_MAX && ballot.round > 1 && ballot.round < NUMBER_MAX && (!is_fast || is_main_ballot(ballot));
        if !is_valid || ballot < self.slots.promised_ballot(slot) {
            return Err(Corrupt::new(format!(
                "the vote in slot {slot} at {ballot:?} is malformed, or below the slot's promise of {:?}",
                self.slots.promised_ballot(slot)
            )));
        }
        if !self.slots.is_decided(slot) {
            self.slots.accept(slot, ballot, Arc::new(value));
            if is_fast {
                self.slots.promise(slot, recovery_ballot(ballot));
            }
        }
        Ok(())
    }

    /// The records of a checkpoint.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let mut records = vec![
            Record::Promised { ballot: self.promised_ballot, first_fast_slot: self.first_fast_slot },
            Record::Base { below: self.slots.base() },
        ];
        records.extend(self.slots.stored_slots().map(|(slot, state)| Record::Slot { slot, state }));
        records
    }

    /// Handles a peer's snapshot that is now installed and durable.
    pub(super) fn handle_snapshot_installed(&mut self, mark: &Mark<()>, cx: &mut Context<Self>) {
        let below = mark.frontier.below(LaneId(0));
        if mark.frontier.epoch != cx.config.epoch || !self.slots.mark_applied(below) {
            return;
        }
        if let Role::CoordinatorState(coordinator) = &mut self.role {
            coordinator.tallies = coordinator.tallies.split_off(&below);
        }
        self.fail_proposals_below(below, cx);
    }

    /// Raises the compaction floor: everything below `frontier` is durably applied locally.
    pub(super) fn raise_floor(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        let floor = match frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => return,
            Ordering::Equal => frontier.below(LaneId(0)),
            // The epoch has ended, so compaction waits for no peer.
            Ordering::Greater => return self.slots.compact(self.slots.decided_below(), cx.config.retained_bytes_max),
        };
        self.floor = self.floor.max(floor);
        self.compact(cx);
    }

    /// Compacts durably applied slots. Slots that some voter lacks are retained up to `retained_bytes_max`; slots that a live voter lacks,
    /// up to four times that limit or one message.
    pub(super) fn compact(&mut self, cx: &Context<Self>) {
        let ticks = election_ticks(cx);
        let applied_by_all = cx.config.others().iter().map(|id| self.peer_floors.get(&id).copied().unwrap_or(0)).min().unwrap_or(u64::MAX);
        let live_decided_below = self.peers.min_decided_below(|id| self.peers.is_alive(id, ticks));
        let retained_bytes_max = cx.config.retained_bytes_max;
        let live_bytes_max = retained_bytes_max.saturating_mul(4).max(cx.config.message_bytes_max);
        self.slots.compact_retaining(self.floor, retained_bytes_max, [applied_by_all, live_decided_below], live_bytes_max);
    }
}
