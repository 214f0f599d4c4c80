//! Restart: replaying records, and producing the records of a checkpoint.

use super::{BALLOT_ZERO, Mencius, OwnerProgress, Record, SlotRange, SlotValues};
use crate::slots::{PeerTracker, QuorumReads, Slot, Slots, StoredSlot};
use concur_base::{Ballot, Boot, Context, Corrupt, Instance, LaneId, Phase, ReplicaId, ReplicaSet, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rebuilds a voter from its records. It resumes nothing at ballot zero, and recovers its own undecided slots through phase 1.
pub(super) fn restart(boot: Boot<Mencius>, cx: &mut Context<Mencius>) -> Result<Mencius, Corrupt> {
    if let Some((a, b)) = cx.config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept) {
        return Err(Corrupt::new(format!("the quorums {a:?} (phase 1) and {b:?} (phase 2) share no voter")));
    }
    let mut replica = initial_state(cx);
    let is_restart = !boot.fresh || !boot.records.is_empty();
    for record in boot.records {
        replica.replay(record)?;
    }
    if boot.mark.frontier.epoch > cx.config.epoch {
        return Err(Corrupt::new("the applied state is of a later epoch"));
    }
    let applied_below = if boot.mark.frontier.epoch == cx.config.epoch { boot.mark.frontier.below(LaneId(0)) } else { 0 };
    replica.slots.mark_applied(applied_below);
    replica.decide_own_skips();
    replica.recompute_used_below();
    for (slot, slot_state) in replica.slots.iter_from(applied_below).take_while(|(slot, _)| *slot < replica.used_below) {
        if let Slot::Decided(value) = slot_state {
            cx.decide(Instance::slot(slot), Value::clone(value), ());
        }
    }
    for index in 0..replica.stride() {
        replica.advance_first_undecided(index);
    }
    let Some(index) = replica.voter_index else { return Ok(replica) };
    replica.next_free_slot = replica.first_slot_of(index, replica.slots.decided_below());
    replica.advance_next_free();
    replica.skip_below(replica.used_below, cx);
    if is_restart {
        replica.unresponsive_since_restart = cx.config.others();
        replica.start_ticking(cx);
    }
    Ok(replica)
}

fn initial_state(cx: &Context<Mencius>) -> Mencius {
    let voters: Vec<ReplicaId> = cx.config.voters().iter().collect();
    Mencius {
        me: cx.config.me,
        voter_index: cx.config.index().map(|index| index as u64),
        slots: Slots::default(),
        first_undecided: (0..voters.len() as u64).collect(),
        next_free_slot: 0,
        used_below: 0,
        unsent_skips: Vec::new(),
        proposals: BTreeMap::new(),
        proposal_slots: BTreeMap::new(),
        revocations: BTreeMap::new(),
        owner_progress: vec![OwnerProgress::default(); voters.len()],
        reads: QuorumReads::default(),
        peers: PeerTracker::new(cx.config.others()),
        floor: 0,
        peer_floors: cx.config.others().iter().map(|id| (id, 0)).collect(),
        unresponsive_since_restart: ReplicaSet::EMPTY,
        pending_fetch: None,
        decided_at_last_tick: 0,
        is_ticking: false,
        is_flush_scheduled: false,
        is_leaving: false,
        voters,
    }
}

impl Mencius {
    /// The records of a checkpoint.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let base = Record::Base { below: self.slots.base() };
        std::iter::once(base).chain(self.slots.stored_slots().map(|(slot, state)| Record::Slot { slot, state })).collect()
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::Base { below } => {
                self.slots.mark_applied(below);
            }
            Record::Slot { slot, state } => {
                if slot < self.slots.base() || !self.slots.restore(slot, state) {
                    return Err(Corrupt::new(format!("the record of slot {slot} contradicts itself")));
                }
            }
            Record::Accepted { slot, value } => self.replay_vote(slot, BALLOT_ZERO, &Arc::new(value))?,
            Record::Skipped { spans } => {
                let (index, noop) = (
                    self.voter_index.ok_or_else(|| Corrupt::new("a skip was recorded by a replica that owns no slots"))?,
                    Arc::new(Value::Noop),
                );
                for slot in spans.iter().flat_map(|&span| self.recorded_slots(index, span)).collect::<Vec<_>>() {
                    self.replay_vote(slot, BALLOT_ZERO, &noop)?;
                }
            }
            Record::Promised { owner, span, ballot } => {
                for slot in self.recorded_slots(self.recorded_owner_index(owner)?, span) {
                    if !self.slots.is_decided(slot) && self.slots.promised_ballot(slot) < ballot {
                        self.slots.promise(slot, ballot);
                    }
                }
            }
            Record::RevocationAccepted { ballot, slot_values: SlotValues { owner, noops, values } } => {
                let (index, noop) = (self.recorded_owner_index(owner)?, Arc::new(Value::Noop));
                for slot in noops.iter().flat_map(|&span| self.recorded_slots(index, span)).collect::<Vec<_>>() {
                    self.replay_vote(slot, ballot, &noop)?;
                }
                for (slot, value) in values {
                    self.replay_vote(slot, ballot, &Arc::new(value))?;
                }
            }
        }
        Ok(())
    }

    fn recorded_owner_index(&self, owner: ReplicaId) -> Result<u64, Corrupt> {
        let is_voter = self.voters.contains(&owner);
        if is_voter {
            Ok(self.index_of(owner))
        } else {
            Err(Corrupt::new(format!("a record refers to slots of {owner}, which is not a voter")))
        }
    }

    /// An owner's slots in a recorded range. Unlike `slots_of`, this ignores the window: the slots were inside it when the record was
    /// written, but those decisions may not be known now.
    fn recorded_slots(&self, index: u64, span: SlotRange) -> impl Iterator<Item = u64> + use<> {
        let first = self.first_slot_of(index, span.from.max(self.slots.base()));
        (first..span.end.max(first)).step_by(self.stride() as usize)
    }

    fn replay_vote(&mut self, slot: u64, ballot: Ballot, value: &Arc<Value>) -> Result<(), Corrupt> {
        if slot < self.slots.base() {
            return Ok(());
        }
        if let Some(decided_value) = self.slots.value(slot) {
            let is_same_value = decided_value == value;
            return if is_same_value { Ok(()) } else { Err(Corrupt::new(format!("a vote in slot {slot} contradicts its decision"))) };
        }
        let before = self.slots.vote(slot).is_some_and(|(vote_ballot, before)| vote_ballot == ballot && before != value);
        if before || ballot < self.slots.promised_ballot(slot) {
            return Err(Corrupt::new(format!(
                "the vote at {ballot:?} in slot {slot} contradicts another vote at that ballot, or follows a higher promise"
            )));
        }
        self.slots.accept(slot, ballot, Arc::clone(value));
        Ok(())
    }

    /// Decides this replica's own durable skips, unless a revoker's ballot was promised since; then the revoker decides them, with the same
    /// result.
    fn decide_own_skips(&mut self) {
        let noop = Arc::new(Value::Noop);
        let (index, stride) = (self.voter_index, self.stride());
        let skipped_slots = self.slots.stored_slots().filter(|(slot, slot_state)| {
            let is_skip =
                matches!(slot_state, StoredSlot::Open { vote: Some(vote), .. } if vote.ballot == BALLOT_ZERO && vote.value.is_noop());
            is_skip && Some(slot % stride) == index
        });
        for slot in skipped_slots.map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.slots.decide(slot, Arc::clone(&noop));
        }
    }

    /// Recomputes `used_below` from the compacted slots and those with an accepted or decided value.
    fn recompute_used_below(&mut self) {
        let occupied_slots = self.slots.iter().filter(|(_, slot_state)| match slot_state {
            Slot::Open { vote, .. } => vote.as_ref().is_some_and(|(_, value)| !value.is_noop()),
            Slot::Decided(value) => !value.is_noop(),
        });
        self.used_below = occupied_slots.map(|(slot, _)| slot + 1).max().unwrap_or(0).max(self.slots.base());
    }
}
