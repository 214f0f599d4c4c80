//! Slot order: decided slots are applied by number, without gaps.

use bytes::Bytes;
use concur_core::{Epoch, Frontier, Instance, Lane, Mark, Run, Value};
use std::collections::{BTreeMap, VecDeque};

/// The size of the dense window that starts at the first unapplied slot. A replica that returns after a long absence learns new slots long
/// before it has the old ones.
const WINDOW_SLOTS_MAX: usize = 1 << 16;

/// Orders the single lane of a slot protocol: a slot is applied once every lower one is.
#[derive(Debug, Clone)]
pub struct SlotSequencer {
    epoch: Epoch,
    below: u64,
    /// The decisions from `below` on; `None` where a slot is undecided.
    window: VecDeque<Option<SlotDecision>>,
    /// The decisions beyond the window.
    overflow: BTreeMap<u64, SlotDecision>,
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
            below: 0,
            window: VecDeque::new(),
            overflow: BTreeMap::new(),
            last_order: None,
            waiting_count: 0,
        };
        slots.install(mark);
        slots
    }

    /// Adds a run of decided slots. Panics if a waiting slot was decided with a different value, which violates agreement.
    pub fn add_decision(&mut self, run: Run, value: Value, order: Bytes) {
        let end = run.first.number.saturating_add(run.count);
        let first = run.first.number.max(self.below);
        if first >= end {
            return;
        }
        for number in first..end - 1 {
            self.add_slot(number, value.clone(), order.clone());
        }
        self.add_slot(end - 1, value, order);
    }

    fn add_slot(&mut self, number: u64, value: Value, order: Bytes) {
        let window_index = usize::try_from(number - self.below).ok().filter(|&index| index < WINDOW_SLOTS_MAX);
        let earlier = match window_index {
            Some(index) => self.window.get(index).and_then(Option::as_ref),
            None => self.overflow.get(&number),
        };
        if let Some(earlier) = earlier {
            return assert_eq!(earlier.value, value, "slot {number} must not be decided twice, differently");
        }
        self.waiting_count += 1;
        match window_index {
            Some(index) => self.insert_in_window(index, SlotDecision { value, order }),
            None => drop(self.overflow.insert(number, SlotDecision { value, order })),
        }
    }

    fn insert_in_window(&mut self, index: usize, decided: SlotDecision) {
        if self.window.len() <= index {
            self.window.resize(index + 1, None);
        }
        self.window[index] = Some(decided);
    }

    /// Moves overflow decisions that now fit into the window.
    fn refill_window(&mut self) {
        while let Some(entry) = self.overflow.first_entry()
            && *entry.key() < self.below.saturating_add(WINDOW_SLOTS_MAX as u64)
        {
            let (number, decided) = entry.remove_entry();
            self.insert_in_window((number - self.below) as usize, decided);
        }
    }

    /// The next slot to apply, with its order, if it is decided.
    pub fn pop(&mut self) -> Option<(Instance, Value, Bytes)> {
        let SlotDecision { value, order } = self.window.front_mut()?.take()?;
        self.window.pop_front();
        let instance = Instance::slot(self.below);
        self.below += 1;
        self.waiting_count -= 1;
        self.last_order = Some(order.clone());
        self.refill_window();
        Some((instance, value, order))
    }

    /// The undecided slot that execution waits for, if a later one is decided.
    pub fn wanted(&self) -> Option<Instance> {
        let is_blocked = match self.window.front() {
            Some(first) => first.is_none(),
            None => !self.overflow.is_empty(),
        };
        is_blocked.then(|| Instance::slot(self.below))
    }

    /// The applied slots.
    pub fn frontier(&self) -> Frontier {
        Frontier::slots(self.epoch, self.below)
    }

    /// Whether everything in `other` is applied here.
    pub fn covers(&self, other: &Frontier) -> bool {
        if other.epoch != self.epoch {
            return self.epoch > other.epoch;
        }
        let lane_end = |lane: &Lane| lane.below.max(lane.beyond.end().unwrap_or(0));
        other.lanes.iter().enumerate().all(|(i, lane)| lane_end(lane) <= if i == 0 { self.below } else { 0 })
    }

    /// The number of applied slots.
    pub fn below(&self) -> u64 {
        self.below
    }

    /// The applied position.
    pub fn mark(&self) -> Mark<Bytes> {
        Mark { frontier: self.frontier(), orders: vec![self.last_order.clone()] }
    }

    /// Advances to the position of an installed snapshot. A snapshot older than the applied state is ignored; one from a later epoch resets
    /// the sequencer.
    pub fn install(&mut self, mark: &Mark<Bytes>) {
        let below = mark.frontier.below(concur_core::LaneId(0));
        if mark.frontier.epoch > self.epoch {
            let (window, overflow) = (VecDeque::new(), BTreeMap::new());
            *self = Self { epoch: mark.frontier.epoch, below, window, overflow, last_order: None, waiting_count: 0 };
        } else if mark.frontier.epoch < self.epoch || below < self.below {
            return;
        }
        let covered = usize::try_from(below - self.below).unwrap_or(usize::MAX).min(self.window.len());
        self.waiting_count -= self.window.drain(..covered).flatten().count();
        self.below = below;
        let overflow_before = self.overflow.len();
        self.overflow = self.overflow.split_off(&below);
        self.waiting_count -= overflow_before - self.overflow.len();
        self.refill_window();
        self.last_order = mark.orders.first().cloned().flatten();
    }

    /// The number of decided slots that are waiting for a lower one.
    pub fn waiting(&self) -> usize {
        self.waiting_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::{BatchId, BootCount, LaneId, ReconfigEntry, ReplicaId};

    fn value(number: u64) -> Value {
        let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number };
        Value::Seal(ReconfigEntry { id, body: Bytes::new() })
    }

    /// A replica that was absent for a day learns new slots immediately. The gap before them must take no memory.
    #[test]
    fn slots_far_ahead_take_no_memory_for_the_gap() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        let far = 1 << 40;
        for number in [far + 2, far, far + 1, 3] {
            slots.add_decision(Run { first: Instance::slot(number), count: 1 }, value(number), Bytes::new());
        }
        assert!(slots.window.len() < 8);
        assert_eq!((slots.wanted(), slots.waiting(), slots.pop()), (Some(Instance::slot(0)), 4, None));
        slots.install(&Mark { frontier: Frontier::slots(Epoch(0), far), orders: vec![None] });
        let popped: Vec<_> = std::iter::from_fn(|| slots.pop()).map(|(instance, value, _)| (instance, value)).collect();
        assert_eq!(popped, (far..far + 3).map(|number| (Instance::slot(number), value(number))).collect::<Vec<_>>());
        assert_eq!((slots.wanted(), slots.waiting()), (None, 0));
    }

    #[test]
    fn slots_beyond_the_window_are_applied_in_order() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        let all = 3 * WINDOW_SLOTS_MAX as u64;
        for number in (0..all).rev() {
            slots.add_decision(Run { first: Instance::slot(number), count: 1 }, Value::Noop, Bytes::new());
        }
        assert!(slots.window.len() <= WINDOW_SLOTS_MAX);
        let popped: Vec<u64> = std::iter::from_fn(|| slots.pop()).map(|(instance, ..)| instance.number).collect();
        assert!(popped.iter().copied().eq(0..all));
        assert_eq!((slots.frontier().below(LaneId(0)), slots.waiting()), (all, 0));
    }

    #[test]
    fn slots_apply_only_the_prefix_without_gaps() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        let order = Bytes::from_static(&[7]);
        slots.add_decision(Instance::slot(1).into(), Value::Noop, order.clone());
        assert_eq!(slots.pop(), None);
        assert_eq!(slots.wanted(), Some(Instance::slot(0)));
        slots.add_decision(Run { first: Instance::slot(0), count: 3 }, Value::Noop, order.clone());
        assert_eq!((0..4).filter_map(|_| slots.pop()).count(), 3);
        assert_eq!(slots.mark(), Mark { frontier: Frontier::slots(Epoch(0), 3), orders: vec![Some(order)] });
        assert_eq!((slots.wanted(), slots.waiting()), (None, 0));
    }

    #[test]
    fn snapshot_replaces_the_covered_slots() {
        let mut slots = SlotSequencer::new(&Mark::start(Epoch(0)));
        slots.add_decision(Instance::slot(5).into(), Value::Noop, Bytes::new());
        slots.install(&Mark { frontier: Frontier::slots(Epoch(0), 5), orders: vec![None] });
        assert_eq!(slots.pop(), Some((Instance::slot(5), Value::Noop, Bytes::new())));
    }

    #[test]
    fn older_snapshot_is_ignored() {
        let mut slots = SlotSequencer::new(&Mark { frontier: Frontier::slots(Epoch(1), 9), orders: vec![None] });
        slots.install(&Mark { frontier: Frontier::slots(Epoch(1), 3), orders: vec![None] });
        slots.install(&Mark { frontier: Frontier::slots(Epoch(0), 30), orders: vec![None] });
        slots.add_decision(Instance::slot(4).into(), Value::Noop, Bytes::new());
        assert_eq!((slots.below(), slots.pop(), slots.waiting()), (9, None, 0));
        for n in 0..20 {
            let other = Frontier::slots(Epoch(1), n);
            assert_eq!(slots.covers(&other), slots.frontier().covers(&other), "{n}");
        }
        slots.add_decision(Instance::slot(10).into(), Value::Noop, Bytes::new());
        slots.install(&Mark { frontier: Frontier::slots(Epoch(2), 2), orders: vec![None] });
        assert_eq!((slots.frontier(), slots.waiting()), (Frontier::slots(Epoch(2), 2), 0));
    }
}
