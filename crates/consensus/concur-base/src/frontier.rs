//! Frontiers: the exact set of instances that a replica has applied, in each lane (sequence of instances).

use crate::{Epoch, Instance, LaneId, Malformed, RangeSet, Reader, Wire, wire_struct};
use std::fmt;

/// The exact set of applied instances of an epoch, by lane. A frontier covers every frontier of an earlier epoch.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct Frontier {
    /// The epoch.
    pub epoch: Epoch,
    /// The lanes; an absent lane is empty.
    pub lanes: Vec<Lane>,
}

/// The applied instances of one lane: every number below `below`, and those in `beyond` (a graph is not applied in lane order).
///
/// For example, with instances 0, 1, 2 and 5 applied, `below` is 3 and `beyond` is {5}. Applying 3 and 4 moves `below` to 6 and empties
/// `beyond`.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct Lane {
    /// Every number below this one.
    pub below: u64,
    /// Further numbers, all above `below`.
    pub beyond: RangeSet,
}

impl Frontier {
    /// The frontier at the start of an epoch, with nothing applied.
    pub fn start(epoch: Epoch) -> Self {
        Self { epoch, lanes: Vec::new() }
    }

    /// The frontier of a slot protocol with the first `count` slots applied.
    pub fn slots(epoch: Epoch, count: u64) -> Self {
        Self { epoch, lanes: vec![Lane { below: count, beyond: RangeSet::new() }] }
    }

    /// Whether `instance`, of this frontier's epoch, is applied.
    pub fn contains(&self, instance: Instance) -> bool {
        self.lanes.get(usize::from(instance.lane.0)).is_some_and(|lane| lane.contains(instance.number))
    }

    /// The number below which every instance of `lane` is applied.
    pub fn below(&self, lane: LaneId) -> u64 {
        self.lanes.get(usize::from(lane.0)).map_or(0, |lane| lane.below)
    }

    /// Marks `instance` as applied; false if it already was.
    pub fn insert(&mut self, instance: Instance) -> bool {
        let index = usize::from(instance.lane.0);
        if self.lanes.len() <= index {
            self.lanes.resize_with(index + 1, Lane::default);
        }
        self.lanes[index].insert(instance.number)
    }

    /// Whether this frontier includes everything in `other`. A later epoch covers every earlier one.
    pub fn covers(&self, other: &Frontier) -> bool {
        if self.epoch != other.epoch {
            return self.epoch > other.epoch;
        }
        let empty_lane = Lane::default();
        other.lanes.iter().enumerate().all(|(i, other_lane)| self.lanes.get(i).unwrap_or(&empty_lane).covers(other_lane))
    }

    /// Adds everything in `other`. If the epochs differ, the later frontier remains.
    pub fn join(&mut self, other: &Frontier) {
        if other.epoch > self.epoch {
            self.clone_from(other);
        }
        if other.epoch < self.epoch {
            return;
        }
        if self.lanes.len() < other.lanes.len() {
            self.lanes.resize_with(other.lanes.len(), Lane::default);
        }
        for (own_lane, other_lane) in self.lanes.iter_mut().zip(&other.lanes) {
            own_lane.join(other_lane);
        }
    }

    /// Intersects with `other` and rounds down to a prefix of each lane. If the epochs differ, the earlier frontier remains. Truncation
    /// uses this to find the instances that every replica has applied.
    pub fn intersect_prefix(&mut self, other: &Frontier) {
        if other.epoch < self.epoch {
            return self.clone_from(other);
        }
        if other.epoch > self.epoch {
            return;
        }
        self.lanes.truncate(other.lanes.len());
        for (own_lane, other_lane) in self.lanes.iter_mut().zip(&other.lanes) {
            *own_lane = Lane { below: own_lane.below.min(other_lane.below), beyond: RangeSet::new() };
        }
    }

    /// The first instance in `other`, a frontier of the same epoch, that is not in this one.
    pub fn first_missing(&self, other: &Frontier) -> Option<Instance> {
        let empty_lane = Lane::default();
        let mut lanes = other.lanes.iter().enumerate();
        lanes.find_map(|(index, other_lane)| {
            let number = self.lanes.get(index).unwrap_or(&empty_lane).first_missing(other_lane)?;
            Some(Instance { lane: LaneId(index as u8), number })
        })
    }

    /// Limits each lane to `ranges_max` ranges beyond its prefix. The lowest ranges, and the gaps before them, are merged into the prefix,
    /// so the frontier can only grow.
    pub fn round_up(&mut self, ranges_max: usize) {
        for lane in &mut self.lanes {
            let last = lane.beyond.range_count().saturating_sub(ranges_max).checked_sub(1);
            if let Some(range) = last.and_then(|last| lane.beyond.iter().nth(last)) {
                lane.below = range.end;
                lane.extend_prefix();
            }
        }
    }

    /// The number of applied instances, saturating at `u64::MAX`.
    pub fn count(&self) -> u64 {
        self.lanes.iter().fold(0, |count: u64, lane| count.saturating_add(lane.below).saturating_add(lane.beyond.count()))
    }
}

impl Lane {
    /// Whether `number` is applied.
    pub fn contains(&self, number: u64) -> bool {
        number < self.below || self.beyond.contains(number)
    }

    /// Marks `number` as applied; false if it already was.
    pub fn insert(&mut self, number: u64) -> bool {
        if self.contains(number) {
            return false;
        }
        if number != self.below {
            return self.beyond.insert(number);
        }
        self.below += 1;
        self.extend_prefix();
        true
    }

    /// Whether this lane includes everything in `other`.
    pub fn covers(&self, other: &Lane) -> bool {
        let covers_prefix = other.below <= self.below || self.beyond.end_of_range(self.below).is_some_and(|end| end >= other.below);
        covers_prefix
            && other
                .beyond
                .iter()
                .all(|r| r.end <= self.below || self.beyond.end_of_range(r.start.max(self.below)).is_some_and(|e| e >= r.end))
    }

    fn first_missing(&self, other: &Lane) -> Option<u64> {
        let prefix = (other.below > 0).then_some(0..other.below);
        prefix.into_iter().chain(other.beyond.iter()).find_map(|range| {
            let first = range.start.max(self.below);
            let first_missing = self.beyond.end_of_range(first).unwrap_or(first);
            (first_missing < range.end).then_some(first_missing)
        })
    }

    fn join(&mut self, other: &Lane) {
        self.below = self.below.max(other.below);
        for r in other.beyond.iter() {
            self.beyond.insert_range(r);
        }
        self.extend_prefix();
    }

    /// Moves the numbers of `beyond` that continue the prefix into it.
    fn extend_prefix(&mut self) {
        self.beyond.remove_below(self.below);
        if let Some(end) = self.beyond.end_of_range(self.below) {
            self.below = end;
            self.beyond.remove_below(end);
        }
    }
}

impl fmt::Debug for Frontier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}{:?}", self.epoch.0, self.lanes)
    }
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}", self.below)?;
        for r in self.beyond.iter() {
            write!(f, "+{}..{}", r.start, r.end)?;
        }
        Ok(())
    }
}

impl Wire for Lane {
    fn put(&self, out: &mut Vec<u8>) {
        self.below.put(out);
        self.beyond.put(out);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let lane = Self { below: u64::get(r)?, beyond: RangeSet::get(r)? };
        if lane.beyond.first().is_some_and(|first| first <= lane.below) {
            return Err(Malformed { what: "lane" });
        }
        Ok(lane)
    }
}

wire_struct!(Frontier { epoch, lanes });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frontier_tracks_instances_applied_out_of_order() {
        let mut f = Frontier::start(Epoch(1));
        for n in [0, 2, 3, 5] {
            assert!(f.insert(Instance { lane: LaneId(1), number: n }));
        }
        assert_eq!(f.lanes[1].below, 1);
        assert!(!f.contains(Instance { lane: LaneId(1), number: 1 }));
        assert!(!f.insert(Instance { lane: LaneId(1), number: 3 }));
        let partial_frontier = f.clone();
        f.insert(Instance { lane: LaneId(1), number: 1 });
        assert_eq!(f.lanes[1].below, 4);
        assert!(f.covers(&partial_frontier));
        assert!(!partial_frontier.covers(&f));
        let mut joined_frontier = partial_frontier.clone();
        joined_frontier.join(&f);
        assert_eq!(joined_frontier, f);
        assert!(Frontier::start(Epoch(2)).covers(&f));
        assert_eq!(Frontier::from_bytes(&f.to_bytes()), Ok(f));
    }

    #[test]
    fn first_missing_is_exact_and_round_up_only_adds_instances() {
        let mut rng = crate::Rng::new(3);
        for _ in 0..500 {
            let mut generate_frontier = |count: u64| {
                let mut f = Frontier::start(Epoch(1));
                for _ in 0..count {
                    f.insert(Instance { lane: LaneId(rng.below(3) as u8), number: rng.below(12) });
                }
                f
            };
            let (frontier, other) = (generate_frontier(12), generate_frontier(12));
            let all_instances = (0..3).flat_map(|lane| (0..12).map(move |number| Instance { lane: LaneId(lane), number }));
            let first_missing = all_instances.clone().find(|instance| other.contains(*instance) && !frontier.contains(*instance));
            assert_eq!(frontier.first_missing(&other), first_missing, "{frontier:?} and {other:?}");
            assert_eq!(frontier.first_missing(&other).is_none(), frontier.covers(&other));
            for ranges_max in 0..3 {
                let mut rounded_frontier = frontier.clone();
                rounded_frontier.round_up(ranges_max);
                assert!(
                    rounded_frontier.covers(&frontier) && rounded_frontier.lanes.iter().all(|lane| lane.beyond.range_count() <= ranges_max),
                    "{frontier:?} {rounded_frontier:?}"
                );
                assert_eq!(Frontier::from_bytes(&rounded_frontier.to_bytes()), Ok(rounded_frontier));
            }
        }
    }
}
