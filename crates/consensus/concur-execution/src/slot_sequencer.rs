//! Slot order: decided slots are applied by number, without gaps.

use bytes::Bytes;
use concur_base::{Epoch, Frontier, Instance, Lane, Mark, Run, Value};
use std::collections::{BTreeMap, VecDeque};

/// The size of the dense window that starts at the first unapplied slot. A replica that returns after a long absence learns new slots long
/// before it has the old ones.
const WINDOW_SLOTS_MAX: usize = 1 << 16;

/// Orders the single lane of a slot protocol: a slot is applied once every lower one is.
#[derive(Debug, Clone)]
pub struct SlotSequencer {
    epoch: Epoch,
    applied_below: u64,
    /// The decisions from `applied_below` on; `None` where a slot is undecided.
    window: VecDeque<Option<SlotDecision>>,
    /// The decisions beyond the window.
    overflow_decisions: BTreeMap<u64, SlotDecision>,
    /// The order of the last applied slot.
    last_order: Option<Bytes>,
    waiting_count: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct SlotDecision {
    value: Value,
    order: Bytes,
}

impl SlotSequencer {
    /// Creates a sequencer that continues from the applied position.
    pub fn new(mark: &Mark<Bytes>) -> Self {
        let mut slots = Self {
            epoch: mark.frontier.epoch,
            applied_below: 0,
            window: VecDeque::new(),
            overflow_decisions: BTreeMap::new(),
            last_order: None,
            waiting_count: 0,
        };
        slots.install_snapshot(mark);
        slots
    }

    /// Adds a run of decided slots. Panics if a waiting slot was decided with a different value, which violates agreement.
    pub fn add_decision(&mut self, run: Run, value: Value, order: Bytes) {
        let end = run.first.number.saturating_add(run.count);
        let first = run.first.number.max(self.applied_below);
        if first >= end {
            return;
        }
        for number in first..end - 1 {
            self.add_slot(number, value.clone(), order.clone());
        }
        self.add_slot(end - 1, value, order);
    }

    fn add_slot(&mut self, number: u64, value: Value, order: Bytes) {
        let window_index = usize::try_from(number - self.applied_below).ok().filter(|&index| index < WINDOW_SLOTS_MAX);
        let earlier_decision = match window_index {
            Some(index) => self.window.get(index).and_then(Option::as_ref),
            None => self.overflow_decisions.get(&number),
        };
        if let Some(earlier_decision) = earlier_decision {
            return assert!(earlier_decision.value == value, "slot {number} must not be decided twice, differently");
        }
        self.waiting_count += 1;
        match window_index {
            Some(index) => self.insert_in_window(index, SlotDecision { value, order }),
            None => drop(self.overflow_decisions.insert(number, SlotDecision { value, order })),
        }
    }

    fn insert_in_window(&mut self, index: usize, decision: SlotDecision) {
        if self.window.len() <= index {
            self.window.resize(index + 1, None);
        }
        self.window[index] = Some(decision);
    }

    /// Moves overflow decisions that now fit into the window.
    fn refill_window(&mut self) {
        while let Some(entry) = self.overflow_decisions.first_entry()
            && *entry.key() < self.applied_below.saturating_add(WINDOW_SLOTS_MAX as u64)
        {
            let (number, decision) = entry.remove_entry();
            self.insert_in_window((number - self.applied_below) as usize, decision);
        }
    }

    /// The next slot to apply, with its order, if it is decided.
    pub fn pop(&mut self) -> Option<(Instance, Value, Bytes)> {
        let SlotDecision { value, order } = self.window.front_mut()?.take()?;
        self.window.pop_front();
        let instance = Instance::slot(self.applied_below);
        self.applied_below += 1;
        self.waiting_count -= 1;
        self.last_order = Some(order.clone());
        self.refill_window();
        Some((instance, value, order))
    }

    /// The undecided slot that execution waits for, if a later one is decided.
    pub fn missing_decisions(&self) -> Option<Instance> {
        let is_blocked = match self.window.front() {
            Some(first) => first.is_none(),
            None => !self.overflow_decisions.is_empty(),
        };
        is_blocked.then(|| Instance::slot(self.applied_below))
    }

    /// The applied slots.
    pub fn frontier(&self) -> Frontier {
        Frontier::slots(self.epoch, self.applied_below)
    }

    /// Whether everything in `other` is applied here.
    pub fn covers(&self, other: &Frontier) -> bool {
        if other.epoch != self.epoch {
            return self.epoch > other.epoch;
        }
        let lane_end = |lane: &Lane| lane.below.max(lane.beyond.end().unwrap_or(0));
        other.lanes.iter().enumerate().all(|(i, lane)| lane_end(lane) <= if i == 0 { self.applied_below } else { 0 })
    }

    /// The number of applied slots.
    pub fn applied_below(&self) -> u64 {
        self.applied_below
    }

    /// The applied position.
    pub fn mark(&self) -> Mark<Bytes> {
        Mark { frontier: self.frontier(), orders: vec![self.last_order.clone()] }
    }

    /// Advances to the position of an installed snapshot. A snapshot older than the applied state is ignored; one from a later epoch resets
    /// the sequencer.
    pub fn install_snapshot(&mut self, mark: &Mark<Bytes>) {
        let applied_below = mark.frontier.below(concur_base::LaneId(0));
        if mark.frontier.epoch > self.epoch {
            let (window, overflow_decisions) = (VecDeque::new(), BTreeMap::new());
            *self = Self { epoch: mark.frontier.epoch, applied_below, window, overflow_decisions, last_order: None, waiting_count: 0 };
        } else if mark.frontier.epoch < self.epoch || applied_below < self.applied_below {
            return;
        }
        let covered_count = usize::try_from(applied_below - self.applied_below).unwrap_or(usize::MAX).min(self.window.len());
        self.waiting_count -= self.window.drain(..covered_count).flatten().count();
        self.applied_below = applied_below;
        let overflow_before = self.overflow_decisions.len();
        self.overflow_decisions = self.overflow_decisions.split_off(&applied_below);
        self.waiting_count -= overflow_before - self.overflow_decisions.len();
        self.refill_window();
        self.last_order = mark.orders.first().cloned().flatten();
    }

    /// The number of decided slots that are waiting for a lower one.
    pub fn waiting_count(&self) -> usize {
        self.waiting_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{BatchId, BootCount, LaneId, ReconfigEntry, ReplicaId};

    fn value(number: u64) -> Value {
        let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number };
        Value::Seal(ReconfigEntry { id, body: Bytes::new() })
    }

    /// A replica that was absent for a day learns new slots immediately. The gap before them must take no memory.
    #[test]
    fn slots_far_ahead_take_no_memory_for_the_gap() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        let far_slot = 1 << 40;
        for number in [far_slot + 2, far_slot, far_slot + 1, 3] {
            slots.add_decision(Run { first: Instance::slot(number), count: 1 }, value(number), Bytes::new());
        }
        assert!(slots.window.len() < 8);
        assert_eq!((slots.missing_decisions(), slots.waiting_count(), slots.pop()), (Some(Instance::slot(0)), 4, None));
        slots.install_snapshot(&Mark { frontier: Frontier::slots(Epoch(0), far_slot), orders: vec![None] });
        let applied_slots: Vec<_> = std::iter::from_fn(|| slots.pop()).map(|(instance, value, _)| (instance, value)).collect();
        assert_eq!(applied_slots, (far_slot..far_slot + 3).map(|number| (Instance::slot(number), value(number))).collect::<Vec<_>>());
        assert_eq!((slots.missing_decisions(), slots.waiting_count()), (None, 0));
    }

    #[test]
    fn slots_beyond_the_window_are_applied_in_order() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        let slot_count = 3 * WINDOW_SLOTS_MAX as u64;
        for number in (0..slot_count).rev() {
            slots.add_decision(Run { first: Instance::slot(number), count: 1 }, Value::Noop, Bytes::new());
        }
        assert!(slots.window.len() <= WINDOW_SLOTS_MAX);
        let applied_slots: Vec<u64> = std::iter::from_fn(|| slots.pop()).map(|(instance, ..)| instance.number).collect();
        assert!(applied_slots.iter().copied().eq(0..slot_count));
        assert_eq!((slots.frontier().below(LaneId(0)), slots.waiting_count()), (slot_count, 0));
    }

    #[test]
    fn slots_apply_only_the_prefix_without_gaps() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        let order = Bytes::from_static(&[7]);
        slots.add_decision(Instance::slot(1).into(), Value::Noop, order.clone());
        assert_eq!(slots.pop(), None);
        assert_eq!(slots.missing_decisions(), Some(Instance::slot(0)));
        slots.add_decision(Run { first: Instance::slot(0), count: 3 }, Value::Noop, order.clone());
        assert_eq!((0..4).filter_map(|_| slots.pop()).count(), 3);
        assert_eq!(slots.mark(), Mark { frontier: Frontier::slots(Epoch(0), 3), orders: vec![Some(order)] });
        assert_eq!((slots.missing_decisions(), slots.waiting_count()), (None, 0));
    }

    #[test]
    fn snapshot_replaces_the_covered_slots() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        slots.add_decision(Instance::slot(5).into(), Value::Noop, Bytes::new());
        slots.install_snapshot(&Mark { frontier: Frontier::slots(Epoch(0), 5), orders: vec![None] });
        assert_eq!(slots.pop(), Some((Instance::slot(5), Value::Noop, Bytes::new())));
    }

    #[test]
    fn older_snapshot_is_ignored() {
        let mut slots = SlotSequencer::new(&Mark { frontier: Frontier::slots(Epoch(1), 9), orders: vec![None] });
        slots.install_snapshot(&Mark { frontier: Frontier::slots(Epoch(1), 3), orders: vec![None] });
        slots.install_snapshot(&Mark { frontier: Frontier::slots(Epoch(0), 30), orders: vec![None] });
        slots.add_decision(Instance::slot(4).into(), Value::Noop, Bytes::new());
        assert_eq!((slots.applied_below(), slots.pop(), slots.waiting_count()), (9, None, 0));
        for n in 0..20 {
            let other = Frontier::slots(Epoch(1), n);
            assert_eq!(slots.covers(&other), slots.frontier().covers(&other), "{n}");
        }
        slots.add_decision(Instance::slot(10).into(), Value::Noop, Bytes::new());
        slots.install_snapshot(&Mark { frontier: Frontier::slots(Epoch(2), 2), orders: vec![None] });
        assert_eq!((slots.frontier(), slots.waiting_count()), (Frontier::slots(Epoch(2), 2), 0));
    }
}
