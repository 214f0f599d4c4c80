//! Restart: replaying records, and producing the records of a checkpoint.

use super::{Mencius, Record, SlotRange, SlotValues, Watch, ZERO};
use crate::slots::{PeerTracker, QuorumReads, Slot, Slots, StoredSlot};
use concur_core::{Ballot, Boot, Context, Corrupt, Instance, LaneId, Phase, ReplicaId, ReplicaSet, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rebuilds a voter from its records. It resumes nothing at ballot zero, and recovers its own undecided slots through phase 1.
pub(super) fn restart(boot: Boot<Mencius>, cx: &mut Context<Mencius>) -> Result<Mencius, Corrupt> {
    if let Some((a, b)) = cx.config.quorums.disjoint(Phase::Prepare, Phase::Accept) {
        return Err(Corrupt::new(format!("the quorums {a:?} (phase 1) and {b:?} (phase 2) share no voter")));
    }
    let mut this = initial_state(cx);
    let restarted = !boot.fresh || !boot.records.is_empty();
    for record in boot.records {
        this.replay(record)?;
    }
    if boot.mark.frontier.epoch > cx.config.epoch {
        return Err(Corrupt::new("the applied state is of a later epoch"));
    }
    let applied = if boot.mark.frontier.epoch == cx.config.epoch { boot.mark.frontier.below(LaneId(0)) } else { 0 };
    this.slots.mark_applied(applied);
    this.decide_own_skips();
    this.recompute_used();
    for (slot, kept) in this.slots.iter_from(applied).take_while(|(slot, _)| *slot < this.used) {
        if let Slot::Decided(value) = kept {
            cx.decide(Instance::slot(slot), Value::clone(value), ());
        }
    }
    for index in 0..this.stride() {
        this.advance_undecided(index);
    }
    let Some(index) = this.voter_index else { return Ok(this) };
    this.next = this.first_slot_of(index, this.slots.decided());
    this.advance_next_free();
    this.skip_below(this.used, cx);
    if restarted {
        this.silent_since_restart = cx.config.others();
        this.start_ticking(cx);
    }
    Ok(this)
}

fn initial_state(cx: &Context<Mencius>) -> Mencius {
    let voters: Vec<ReplicaId> = cx.config.voters().iter().collect();
    Mencius {
        me: cx.config.me,
        voter_index: cx.config.index().map(|index| index as u64),
        slots: Slots::default(),
        first_undecided: (0..voters.len() as u64).collect(),
        next: 0,
        used: 0,
        unsent_skips: Vec::new(),
        proposals: BTreeMap::new(),
        proposed: BTreeMap::new(),
        revocations: BTreeMap::new(),
        watches: vec![Watch::default(); voters.len()],
        reads: QuorumReads::default(),
        peers: PeerTracker::new(cx.config.others()),
        floor: 0,
        peer_floors: cx.config.others().iter().map(|id| (id, 0)).collect(),
        silent_since_restart: ReplicaSet::EMPTY,
        pending_fetch: None,
        decided_at_last_tick: 0,
        ticking: false,
        flushing: false,
        leaving: false,
        voters,
    }
}

impl Mencius {
    /// The records of a checkpoint.
    pub(super) fn records(&self) -> Vec<Record> {
        let base = Record::Base { below: self.slots.base() };
        std::iter::once(base).chain(self.slots.records().map(|(slot, state)| Record::Slot { slot, state })).collect()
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
            Record::Accepted { slot, value } => self.replay_vote(slot, ZERO, &Arc::new(value))?,
            Record::Skipped { spans } => {
                let (index, noop) = (
                    self.voter_index.ok_or_else(|| Corrupt::new("a skip was recorded by a replica that owns no slots"))?,
                    Arc::new(Value::Noop),
                );
                for slot in spans.iter().flat_map(|&span| self.recorded_slots(index, span)).collect::<Vec<_>>() {
                    self.replay_vote(slot, ZERO, &noop)?;
                }
            }
            Record::Promised { owner, span, ballot } => {
                for slot in self.recorded_slots(self.recorded_owner_index(owner)?, span) {
                    if !self.slots.is_decided(slot) && self.slots.promised(slot) < ballot {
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
        let known = self.voters.contains(&owner);
        if known {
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
        if let Some(decided) = self.slots.value(slot) {
            let same = decided == value;
            return if same { Ok(()) } else { Err(Corrupt::new(format!("a vote in slot {slot} contradicts its decision"))) };
        }
        let before = self.slots.vote(slot).is_some_and(|(voted, before)| voted == ballot && before != value);
        if before || ballot < self.slots.promised(slot) {
            return Err(Corrupt::new(format!("a second vote at {ballot:?} in slot {slot}, or one after a promise")));
        }
        self.slots.accept(slot, ballot, Arc::clone(value));
        Ok(())
    }

    /// Decides this replica's own durable skips, unless a revoker's ballot was promised since; then the revoker decides them, with the same
    /// result.
    fn decide_own_skips(&mut self) {
        let noop = Arc::new(Value::Noop);
        let (index, stride) = (self.voter_index, self.stride());
        let skipped = self.slots.records().filter(|(slot, kept)| {
            let skip = matches!(kept, StoredSlot::Open { vote: Some(vote), .. } if vote.ballot == ZERO && vote.value.is_noop());
            skip && Some(slot % stride) == index
        });
        for slot in skipped.map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.slots.decide(slot, Arc::clone(&noop));
        }
    }

    /// Recomputes `used` from the compacted slots and those with an accepted or decided value.
    fn recompute_used(&mut self) {
        let occupied = self.slots.iter().filter(|(_, kept)| match kept {
            Slot::Open { vote, .. } => vote.as_ref().is_some_and(|(_, value)| !value.is_noop()),
            Slot::Decided(value) => !value.is_noop(),
        });
        self.used = occupied.map(|(slot, _)| slot + 1).max().unwrap_or(0).max(self.slots.base());
    }
}
