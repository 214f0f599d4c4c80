//! Restart: replaying records, checkpoints and compaction.

use super::messages::{BallotRange, Record, iter_slots};
use super::{Paxos, SlotPicker};
use crate::slots::{PeerTracker, QuorumReads, Slot, Slots, Vote};
use concur_base::{Ballot, Boot, Config, Context, Corrupt, Frontier, Instance, LaneId, Phase, Value};
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

impl Paxos {
    /// Rebuilds a voter from its records. It resumes no ballot: undecided slots are recovered at a higher one.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        check_quorums(&cx.config)?;
        let mut slots = Slots::default();
        for record in boot.records {
            replay(&mut slots, record)?;
        }
        let applied_below = match boot.mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => 0,
            Ordering::Equal => boot.mark.frontier.below(LaneId(0)),
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        slots.mark_applied(applied_below);
        let last_voted_slot = slots.iter().filter(|(_, slot_state)| !matches!(slot_state, Slot::Open { vote: None, .. })).last();
        let voted_below = last_voted_slot.map_or(0, |(slot, _)| slot + 1).max(slots.decided_below());
        for (slot, slot_state) in slots.iter_from(applied_below) {
            if let Slot::Decided(value) = slot_state {
                cx.decide(Instance::slot(slot), Value::clone(value), ());
            }
        }
        let mut replica = Self {
            needs_snapshot: applied_below < slots.base(),
            slots,
            voted_below,
            peers: PeerTracker::new(cx.config.others()),
            reads: QuorumReads::default(),
            slot_picker: SlotPicker::default(),
            driven_slots: BTreeMap::new(),
            watched_slots: BTreeMap::new(),
            local_values: BTreeMap::new(),
            proposal_slots: BTreeMap::new(),
            unassigned_values: VecDeque::new(),
            stagger_ticks: None,
            is_ticking: false,
            is_leaving: false,
        };
        replica.start_ticking(cx);
        Ok(replica)
    }

    /// The records of a checkpoint.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let slots = self.slots.for_checkpoint();
        let base = std::iter::once(Record::Base { below: slots.base() });
        base.chain(slots.stored_slots().map(|(slot, state)| Record::Slot { slot, state })).collect()
    }

    /// Compacts the slots below `frontier`, which are durably applied locally.
    pub(super) fn raise_floor(&mut self, frontier: &Frontier, cx: &Context<Self>) {
        if frontier.epoch == cx.config.epoch {
            self.slots.compact(frontier.below(LaneId(0)), cx.config.retained_bytes_max);
        }
    }
}

fn replay(slots: &mut Slots, record: Record) -> Result<(), Corrupt> {
    match record {
        Record::Base { below } => drop(slots.mark_applied(below)),
        Record::Slot { slot, state } => {
            if slot < slots.base() || !slots.restore(slot, state) {
                return Err(Corrupt::new(format!("the record of slot {slot} contradicts itself")));
            }
        }
        Record::Promised { ranges } => {
            for (slot, ballot) in validated_slots(&ranges)? {
                check_ballot_order(slots, slot, ballot)?;
                slots.promise(slot, ballot);
            }
        }
        Record::AcceptedNoops { ranges } => {
            let noop = Arc::new(Value::Noop);
            for (slot, ballot) in validated_slots(&ranges)? {
                check_ballot_order(slots, slot, ballot)?;
                slots.accept(slot, ballot, Arc::clone(&noop));
            }
        }
        Record::Accepted { slot, vote: Vote { ballot, value } } => {
            validated_slots(&[BallotRange { first: slot, count: 1, ballot }])?;
            check_ballot_order(slots, slot, ballot)?;
            slots.accept(slot, ballot, Arc::new(value));
        }
        Record::Chosen { slot } => {
            let vote = slots.vote(slot).map(|(_, value)| Arc::clone(value));
            let value = vote.ok_or_else(|| Corrupt::new(format!("slot {slot} is recorded as chosen, but its vote is missing")))?;
            slots.decide(slot, value);
        }
        Record::Decided { slot, value } => {
            if slots.value(slot).is_some_and(|decided_value| **decided_value != value) {
                return Err(Corrupt::new(format!("slot {slot} is decided twice, differently")));
            }
            slots.decide(slot, Arc::new(value));
        }
    }
    Ok(())
}

fn validated_slots(ranges: &[BallotRange]) -> Result<Vec<(u64, Ballot)>, Corrupt> {
    match ranges.iter().find(|range| !range.is_well_formed()) {
        Some(range) => Err(Corrupt::new(format!("{range:?} is malformed"))),
        None => Ok(iter_slots(ranges).collect()),
    }
}

/// Checks that the ballots recorded for a slot never decrease, and that none follows its decision.
fn check_ballot_order(slots: &Slots, slot: u64, ballot: Ballot) -> Result<(), Corrupt> {
    if slots.is_decided(slot) || ballot < slots.promised_ballot(slot) {
        return Err(Corrupt::new(format!(
            "{ballot:?} is recorded for slot {slot} after the higher promise {:?}, or after the slot's decision",
            slots.promised_ballot(slot)
        )));
    }
    Ok(())
}

/// Checks that every phase 1 quorum intersects every phase 2 quorum; otherwise a proposer could miss a decided value (Paxos Made Simple
/// §2.2, P2c).
fn check_quorums(config: &Config) -> Result<(), Corrupt> {
    match config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept) {
        Some((a, b)) => Err(Corrupt::new(format!("the quorums {a:?} (phase 1) and {b:?} (phase 2) share no voter"))),
        None => Ok(()),
    }
}
