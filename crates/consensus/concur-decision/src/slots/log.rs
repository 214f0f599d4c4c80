//! The slot log: a replica's promises, votes and decisions from its compaction base on.

use concur_base::{Ballot, Instance, UncommittedEntry, Value, wire_enum, wire_struct};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A vote for a value, cast at a ballot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Vote {
    /// The ballot.
    pub ballot: Ballot,
    /// The value.
    pub value: Value,
}

/// A slot's state as stored in a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum StoredSlot {
    /// The slot is undecided, as far as the replica knows.
    Open {
        /// The highest ballot promised for this slot.
        promised_ballot: Ballot,
        /// The last vote, if there is one.
        vote: Option<Vote>,
    },
    /// The slot is decided.
    Decided {
        /// The decided value.
        value: Value,
    },
}

wire_struct!(Vote { ballot, value });
wire_enum!(StoredSlot { 0 => Open { promised_ballot, vote }, 1 => Decided { value } });

/// One slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Slot {
    /// Undecided, as far as this replica knows.
    Open {
        /// The highest ballot promised for this slot, in protocols that promise slot by slot.
        promised_ballot: Ballot,
        /// The last vote.
        vote: Option<(Ballot, Arc<Value>)>,
    },
    /// Decided: promises and votes no longer matter.
    Decided(Arc<Value>),
}

impl Default for Slot {
    fn default() -> Self {
        Self::Open { promised_ballot: Ballot::default(), vote: None }
    }
}

impl Slot {
    fn size_bytes(&self) -> u64 {
        match self {
            Self::Open { vote: Some((_, value)), .. } | Self::Decided(value) => value.size_bytes() as u64,
            Self::Open { vote: None, .. } => 0,
        }
    }
}

/// One lane of slots. The slots below the base are decided, compacted and replaced by the applied state.
///
/// Assertions check that a slot's promised ballot never decreases, that votes never return to a lower ballot, that a decided slot gets no
/// promise or vote, and that a slot is never decided with two different values.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Slots {
    base: u64,
    entries: BTreeMap<u64, Slot>,
    /// Every slot below this one is decided.
    decided_below: u64,
    /// This replica knows of no slot from this one on.
    known_below: u64,
    /// The size of all retained values, in bytes.
    bytes: u64,
    /// The slots below this one are no longer needed locally, and retained only for lagging replicas. Never below the base.
    floor: u64,
    /// The size of the values below `floor`, in bytes.
    floor_bytes: u64,
}

impl Slots {
    /// The first retained slot.
    pub(crate) fn base(&self) -> u64 {
        self.base
    }

    /// The first slot that is not known to be decided.
    pub(crate) fn decided_below(&self) -> u64 {
        self.decided_below
    }

    /// One past the highest slot known to this replica.
    pub(crate) fn known_below(&self) -> u64 {
        self.known_below
    }

    /// One past the highest slot that has a state here, or is compacted.
    pub(crate) fn stored_below(&self) -> u64 {
        self.entries.last_key_value().map_or(self.base, |(slot, _)| slot + 1)
    }

    /// Learns that the slots below `known_below` exist, because some replica has used or is waiting for the last of them.
    pub(crate) fn observe_slots_below(&mut self, known_below: u64) {
        self.known_below = self.known_below.max(known_below);
    }

    /// The number of retained slots and the size of their values in bytes.
    pub(crate) fn retained_count_and_bytes(&self) -> (u64, u64) {
        (self.entries.len() as u64, self.bytes)
    }

    /// Whether the slot is known to be decided, whether compacted or not.
    pub(crate) fn is_decided(&self, slot: u64) -> bool {
        slot < self.decided_below || matches!(self.entries.get(&slot), Some(Slot::Decided(_)))
    }

    /// The decided value, if it is known and not compacted.
    pub(crate) fn value(&self, slot: u64) -> Option<&Arc<Value>> {
        match self.entries.get(&slot)? {
            Slot::Decided(value) => Some(value),
            Slot::Open { .. } => None,
        }
    }

    /// The slot's state, if any is stored.
    pub(crate) fn get(&self, slot: u64) -> Option<&Slot> {
        self.entries.get(&slot)
    }

    /// The vote in an undecided slot.
    pub(crate) fn vote(&self, slot: u64) -> Option<(Ballot, &Arc<Value>)> {
        match self.entries.get(&slot)? {
            Slot::Open { vote, .. } => vote.as_ref().map(|(ballot, value)| (*ballot, value)),
            Slot::Decided(_) => None,
        }
    }

    /// The votes in all undecided slots.
    pub(crate) fn uncommitted_entries(&self, ballot_number: fn(Ballot) -> u64) -> Vec<UncommittedEntry> {
        let entry_in = |slot: u64| {
            let (ballot, value) = self.vote(slot)?;
            Some(UncommittedEntry::new(Instance::slot(slot), ballot_number(ballot), Value::clone(value)))
        };
        self.iter_from(self.decided_below).filter_map(|(slot, _)| entry_in(slot)).collect()
    }

    /// The highest ballot promised for an undecided slot.
    pub(crate) fn promised_ballot(&self, slot: u64) -> Ballot {
        match self.entries.get(&slot) {
            Some(Slot::Open { promised_ballot, .. }) => *promised_ballot,
            _ => Ballot::default(),
        }
    }

    /// Promises a ballot for one undecided slot. The caller persists the promise.
    pub(crate) fn promise(&mut self, slot: u64, ballot: Ballot) {
        assert!(!self.is_decided(slot), "a decided slot needs no ballot");
        self.observe_slots_below(slot + 1);
        if let Slot::Open { promised_ballot, .. } = self.entries.entry(slot).or_default() {
            assert!(ballot >= *promised_ballot, "the promised ballot must not fall");
            *promised_ballot = ballot;
        }
    }

    /// Accepts a value in an undecided slot, which also promises the ballot. The caller persists the vote.
    pub(crate) fn accept(&mut self, slot: u64, ballot: Ballot, value: Arc<Value>) {
        self.promise(slot, ballot);
        let entry = self.entries.entry(slot).or_default();
        self.bytes -= entry.size_bytes();
        if let Slot::Open { vote, .. } = entry {
            assert!(vote.as_ref().is_none_or(|(previous, _)| *previous <= ballot), "a vote must not go back to a lower ballot");
            *vote = Some((ballot, value));
        }
        self.bytes += entry.size_bytes();
    }

    /// Records a slot's decision and returns true if it is new. Panics if the slot was decided with a different value.
    pub(crate) fn decide(&mut self, slot: u64, value: Arc<Value>) -> bool {
        self.observe_slots_below(slot + 1);
        if slot < self.base {
            return false;
        }
        let entry = self.entries.entry(slot).or_default();
        if let Slot::Decided(previous) = entry {
            assert!(*previous == value, "slot {slot} must not be decided twice, differently");
            return false;
        }
        self.bytes -= entry.size_bytes();
        *entry = Slot::Decided(value);
        self.bytes += entry.size_bytes();
        self.advance_decided_prefix();
        true
    }

    fn advance_decided_prefix(&mut self) {
        while matches!(self.entries.get(&self.decided_below), Some(Slot::Decided(_))) {
            self.decided_below += 1;
        }
    }

    /// Records that the applied state covers every slot below `below`, so all of them are decided. If that extends the decided prefix,
    /// drops those slots and returns true; otherwise the known decisions stay for lagging replicas.
    pub(crate) fn mark_applied(&mut self, below: u64) -> bool {
        if below <= self.decided_below {
            return false;
        }
        self.observe_slots_below(below);
        let remaining_entries = self.entries.split_off(&below);
        self.bytes = remaining_entries.values().map(Slot::size_bytes).sum();
        self.entries = remaining_entries;
        (self.base, self.floor, self.floor_bytes, self.decided_below) = (below, below, 0, below);
        self.advance_decided_prefix();
        true
    }

    /// The slots that a checkpoint keeps. No later record refers to the others, because they are decided.
    pub(crate) fn for_checkpoint(&self) -> Self {
        let mut log = self.clone();
        log.compact(self.floor, super::CHECKPOINT_RETAINED_BYTES_MAX);
        log
    }

    /// Marks the slots below `floor` as no longer needed locally, and drops the oldest of them until the rest fit in `bytes_max`.
    pub(crate) fn compact(&mut self, floor: u64, bytes_max: usize) {
        self.compact_retaining(floor, bytes_max, [0, u64::MAX], bytes_max);
    }

    /// Like [`compact`](Self::compact), taking peers into account. Some voter lacks the slots from `needed_by_any` on, which are retained
    /// up to `bytes_max`. Some live voter lacks those from `needed_by_live` on, which are retained up to `live_bytes_max`.
    pub(crate) fn compact_retaining(
        &mut self,
        floor: u64,
        bytes_max: usize,
        [needed_by_any, needed_by_live]: [u64; 2],
        live_bytes_max: usize,
    ) {
        while self.floor < floor.min(self.decided_below) {
            self.floor_bytes += self.entries.get(&self.floor).map_or(0, Slot::size_bytes);
            self.floor += 1;
        }
        while self.base < self.floor {
            let (slot, bytes) = (self.base, self.floor_bytes);
            if !(slot < needed_by_any || (slot < needed_by_live && bytes > bytes_max as u64) || bytes > live_bytes_max as u64) {
                return;
            }
            let size = self.entries.remove(&slot).map_or(0, |slot| slot.size_bytes());
            self.bytes -= size;
            self.floor_bytes -= size;
            self.base += 1;
        }
    }

    /// The decisions starting at `slot`, up to the first gap or `bytes_max`, but at least one if any exist.
    pub(crate) fn decisions_from(&self, slot: u64, bytes_max: usize) -> Vec<Value> {
        let (mut values, mut bytes) = (Vec::new(), 0);
        for (offset, (&number, state)) in self.entries.range(slot..).enumerate() {
            let Slot::Decided(value) = state else { break };
            bytes += value.size_bytes();
            if number != slot + offset as u64 || (offset > 0 && bytes > bytes_max) {
                break;
            }
            values.push(Value::clone(value));
        }
        values
    }

    /// The undecided slots below `known_below`, in order, including those with no stored state.
    pub(crate) fn holes(&self) -> impl Iterator<Item = u64> + '_ {
        (self.decided_below..self.known_below).filter(|&slot| !self.is_decided(slot))
    }

    /// The undecided slots from `slot` on.
    pub(crate) fn holes_from(&self, slot: u64) -> impl Iterator<Item = u64> + '_ {
        (self.decided_below.max(slot)..self.known_below).filter(|&slot| !self.is_decided(slot))
    }

    /// All retained slots, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Slot)> {
        self.entries.iter().map(|(&slot, state)| (slot, state))
    }

    /// The retained slots starting at `slot`.
    pub(crate) fn iter_from(&self, slot: u64) -> impl Iterator<Item = (u64, &Slot)> {
        self.entries.range(slot..).map(|(&slot, state)| (slot, state))
    }

    /// The retained slots in checkpoint form.
    pub(crate) fn stored_slots(&self) -> impl Iterator<Item = (u64, StoredSlot)> + '_ {
        self.iter().map(|(slot, state)| {
            let state = match state {
                Slot::Open { promised_ballot, vote } => {
                    let vote = vote.as_ref().map(|(ballot, value)| Vote { ballot: *ballot, value: Value::clone(value) });
                    StoredSlot::Open { promised_ballot: *promised_ballot, vote }
                }
                Slot::Decided(value) => StoredSlot::Decided { value: Value::clone(value) },
            };
            (slot, state)
        })
    }

    /// Restores a slot from a checkpoint. Returns false if the record is inconsistent.
    pub(crate) fn restore(&mut self, slot: u64, state: StoredSlot) -> bool {
        match state {
            StoredSlot::Open { promised_ballot, vote } => {
                let is_valid = vote.as_ref().is_none_or(|vote| vote.ballot <= promised_ballot) && !self.is_decided(slot);
                if is_valid {
                    if let Some(Vote { ballot, value }) = vote {
                        self.accept(slot, ballot, Arc::new(value));
                    }
                    self.promise(slot, promised_ballot);
                }
                is_valid
            }
            StoredSlot::Decided { value } => {
                let is_valid = self.value(slot).is_none_or(|previous| **previous == value);
                if is_valid {
                    self.decide(slot, Arc::new(value));
                }
                is_valid
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::ReplicaId;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, owner: ReplicaId(0) }
    }

    #[test]
    fn decided_prefix_advances_over_earlier_decisions() {
        let mut slots = Slots::default();
        slots.accept(0, ballot(1), Arc::new(Value::Noop));
        assert!(slots.decide(1, Arc::new(Value::Noop)));
        assert_eq!((slots.decided_below(), slots.known_below()), (0, 2));
        assert_eq!(slots.holes().collect::<Vec<_>>(), [0]);
        assert!(slots.decide(0, Arc::new(Value::Noop)));
        assert!(!slots.decide(0, Arc::new(Value::Noop)));
        assert_eq!(slots.decided_below(), 2);
        assert_eq!(slots.decisions_from(0, 1 << 20).len(), 2);
        assert_eq!(slots.decisions_from(0, 1).len(), 1);
    }

    #[test]
    fn mark_applied_drops_the_covered_slots() {
        let mut slots = Slots::default();
        slots.accept(0, ballot(1), Arc::new(Value::Noop));
        slots.accept(5, ballot(2), Arc::new(Value::Noop));
        slots.decide(3, Arc::new(Value::Noop));
        assert!(slots.mark_applied(3));
        assert!(!slots.mark_applied(2));
        assert_eq!((slots.base(), slots.decided_below(), slots.known_below()), (3, 4, 6));
        assert_eq!(slots.vote(5).map(|(ballot, _)| ballot), Some(ballot(2)));
        slots.compact(9, 0);
        assert_eq!((slots.base(), slots.decided_below()), (4, 4));
        assert_eq!(slots.retained_count_and_bytes(), (1, 1));
    }

    #[test]
    fn compaction_retains_slots_for_live_voters_within_limits() {
        let mut slots = Slots::default();
        assert!((0..9).all(|slot| slots.decide(slot, Arc::new(Value::Noop))));
        slots.compact_retaining(8, 100, [3, 5], 100);
        assert_eq!(slots.base(), 3, "every voter has the slots below");
        slots.compact_retaining(8, 0, [3, 5], 100);
        assert_eq!(slots.base(), 5, "every live voter has them");
        slots.compact_retaining(8, 0, [3, 5], 1);
        assert_eq!(slots.base(), 7, "retention for live voters is bounded too");
    }

    #[test]
    fn slots_are_restored_from_a_checkpoint() {
        let mut slots = Slots::default();
        slots.accept(1, ballot(1), Arc::new(Value::Noop));
        slots.promise(1, ballot(4));
        slots.decide(0, Arc::new(Value::Noop));
        let mut restored = Slots::default();
        for (slot, state) in slots.stored_slots() {
            assert!(restored.restore(slot, state));
        }
        assert_eq!(restored, slots);
        assert!(!restored.restore(0, StoredSlot::Open { promised_ballot: ballot(1), vote: None }));
    }
}
