//! The conflict index: for each key, the highest instance number in each lane that read or wrote it.
//!
//! Every command that this replica pre-accepted, accepted or learned is added, and commands are never removed individually. Keys are
//! evicted in bulk once their commands are applied on all relevant replicas; from then on every lookup reports at least all instances below
//! the eviction bound. A lookup may over-approximate, because execution ignores a dependency on a non-conflicting command. The index does
//! so when an exact result would be too expensive (a scan over very many keys, or very many distinct ranges).

use super::messages::Deps;
use bytes::Bytes;
use concur_base::{Footprint, Instance, Span};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The maximum number of keys that a range lookup scans before it reports a conflict with every command.
const SCAN_KEYS_MAX: usize = 1024;
/// The maximum number of distinct ranges tracked; further ranges conflict with every command.
const RANGES_MAX: usize = 256;
/// The minimum number of keys that one eviction sweep examines.
const SWEEP_KEYS_MIN: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ConflictIndex {
    eviction_bounds: Vec<u64>,
    all_commands_bounds: Vec<u64>,
    wildcard_bounds: Vec<u64>,
    keys: BTreeMap<Bytes, AccessBounds>,
    ranges: Vec<(Span, AccessBounds)>,
    /// The key after which the next eviction sweep starts.
    sweep_cursor: Option<Bytes>,
}

/// Per lane, one past the last instance number that read or wrote a key or range.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct AccessBounds {
    reads: Box<[u64]>,
    writes: Box<[u64]>,
}

impl ConflictIndex {
    pub(super) fn new(lanes: usize) -> Self {
        let zeros = vec![0; lanes];
        Self {
            eviction_bounds: zeros.clone(),
            all_commands_bounds: zeros.clone(),
            wildcard_bounds: zeros,
            keys: BTreeMap::new(),
            ranges: Vec::new(),
            sweep_cursor: None,
        }
    }

    /// Adds an instance.
    pub(super) fn add(&mut self, instance: Instance, footprint: &Footprint) {
        let (lane, bound) = (usize::from(instance.lane.0), instance.number + 1);
        raise_bound(&mut self.all_commands_bounds[lane], bound);
        let Footprint::Spans { reads, writes } = footprint else {
            return raise_bound(&mut self.wildcard_bounds[lane], bound);
        };
        for span in reads {
            self.record_access(span, lane, bound, false);
        }
        for span in writes {
            self.record_access(span, lane, bound, true);
        }
    }

    fn record_access(&mut self, span: &Span, lane: usize, bound: u64, is_write: bool) {
        let lanes = self.all_commands_bounds.len();
        let access = if let Span::Key(key) = span {
            // Copies the key: a slice of a batch would keep the whole batch in memory.
            if !self.keys.contains_key(key) {
                self.keys.insert(Bytes::copy_from_slice(key), AccessBounds::zeroed(lanes));
            }
            self.keys.get_mut(key)
        } else {
            if self.ranges.len() < RANGES_MAX && self.ranges.iter().all(|(tracked_span, _)| tracked_span != span) {
                self.ranges.push((span.clone(), AccessBounds::zeroed(lanes)));
            }
            self.ranges.iter_mut().find(|(tracked_span, _)| tracked_span == span).map(|(_, access)| access)
        };
        match access {
            Some(access) if is_write => raise_bound(&mut access.writes[lane], bound),
            Some(access) => raise_bound(&mut access.reads[lane], bound),
            None => raise_bound(&mut self.wildcard_bounds[lane], bound),
        }
    }

    /// Returns, per lane, an exclusive upper bound on the indexed instances that conflict with `footprint`.
    pub(super) fn dependencies_of(&self, footprint: &Footprint) -> Deps {
        let mut deps = Deps(self.eviction_bounds.clone());
        match footprint {
            Footprint::Everything => deps.join(&self.all_commands_bounds),
            Footprint::Spans { reads, writes } => {
                deps.join(&self.wildcard_bounds);
                reads.iter().for_each(|span| self.collect_conflicts(span, false, &mut deps));
                writes.iter().for_each(|span| self.collect_conflicts(span, true, &mut deps));
            }
        }
        deps
    }

    /// Adds the writers of the keys in `span` to `deps`, and also their readers if `is_write` is set.
    fn collect_conflicts(&self, span: &Span, is_write: bool, deps: &mut Deps) {
        let mut join_access = |access: &AccessBounds| {
            deps.join(&access.writes);
            if is_write {
                deps.join(&access.reads);
            }
        };
        self.ranges.iter().filter(|(range, _)| range.intersects(span)).for_each(|(_, access)| join_access(access));
        if let Span::Key(key) = span {
            self.keys.get(key).into_iter().for_each(join_access);
            return;
        }
        let from = Bound::Included(span.start().clone());
        let mut covered_keys = self.keys.range((from, Bound::Unbounded)).take_while(|(key, _)| span.contains(key));
        covered_keys.by_ref().take(SCAN_KEYS_MAX).for_each(|(_, access)| join_access(access));
        if covered_keys.next().is_some() {
            deps.join(&self.all_commands_bounds);
        }
    }

    /// Evicts the entries below `bounds`, which every later lookup includes. Each call sweeps only part of the keys.
    pub(super) fn evict(&mut self, bounds: &[u64]) {
        for (current, bound) in self.eviction_bounds.iter_mut().zip(bounds) {
            raise_bound(current, *bound);
        }
        let eviction_bounds = &self.eviction_bounds;
        self.ranges.retain(|(_, access)| !access.is_below(eviction_bounds));
        let budget = SWEEP_KEYS_MIN.max(self.keys.len() / 8);
        let from = self.sweep_cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut scanned_count = 0;
        let mut evictable_keys = Vec::new();
        for (key, access) in self.keys.range((from, Bound::Unbounded)).take(budget) {
            scanned_count += 1;
            if access.is_below(eviction_bounds) {
                evictable_keys.push(key.clone());
            }
            if scanned_count == budget {
                self.sweep_cursor = Some(key.clone());
            }
        }
        for key in evictable_keys {
            self.keys.remove(&key);
        }
    }

    /// The eviction bound per lane: every lookup includes all instances below it.
    pub(super) fn eviction_bounds(&self) -> &[u64] {
        &self.eviction_bounds
    }

    /// The number of indexed keys and ranges.
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.ranges.len()
    }
}

impl AccessBounds {
    fn zeroed(lanes: usize) -> Self {
        Self { reads: vec![0; lanes].into(), writes: vec![0; lanes].into() }
    }

    fn is_below(&self, bounds: &[u64]) -> bool {
        self.reads.iter().chain(&*self.writes).zip(bounds.iter().cycle()).all(|(current, bound)| current <= bound)
    }
}

fn raise_bound(bound: &mut u64, to: u64) {
    *bound = (*bound).max(to);
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{LaneId, Rng};

    fn span(rng: &mut Rng) -> Span {
        let key = |n: u64| Bytes::from(vec![b'a' + n as u8]);
        let n = rng.below(8);
        match rng.below(8) {
            0 => Span::From(key(n)),
            1 => Span::Range { start: key(n), end: key(n + 1 + rng.below(4)) },
            _ => Span::Key(key(n)),
        }
    }

    fn footprint(rng: &mut Rng) -> Footprint {
        if rng.below(20) == 0 {
            return Footprint::Everything;
        }
        let mut spans = || (0..rng.below(3)).map(|_| span(rng)).collect();
        Footprint::Spans { reads: spans(), writes: spans() }
    }

    #[test]
    fn reports_exactly_the_conflicts_above_the_eviction_bound() {
        let mut rng = Rng::new(3);
        let (mut index, mut added_instances) = (ConflictIndex::new(3), Vec::new());
        for number in 0..400 {
            let instance = Instance { lane: LaneId(rng.below(3) as u8), number };
            let new_footprint = footprint(&mut rng);
            index.add(instance, &new_footprint);
            added_instances.push((instance, new_footprint));
            if number % 50 == 49 {
                index.evict(&[number - 40, number - 30, number - 20]);
            }
            let query = footprint(&mut rng);
            let reported_deps = index.dependencies_of(&query);
            let mut exact_deps = Deps(index.eviction_bounds.clone());
            for (instance, footprint) in &added_instances {
                if footprint.interferes(&query) {
                    assert!(reported_deps.includes(*instance), "{query:?} misses {instance} {footprint:?}");
                    raise_bound(&mut exact_deps.0[usize::from(instance.lane.0)], instance.number + 1);
                }
            }
            assert_eq!(reported_deps, exact_deps, "{query:?}");
        }
        index.evict(&[400, 400, 400]);
        assert_eq!(index.len(), 0);
    }

    #[test]
    fn overapproximates_large_scans_and_many_ranges() {
        let mut index = ConflictIndex::new(1);
        let instance_at = |number| Instance { lane: LaneId(0), number };
        for n in 0..3000u64 {
            index.add(instance_at(n), &Footprint::write(Bytes::from(n.to_be_bytes().to_vec())));
        }
        let all_keys = Span::From(Bytes::new());
        assert_eq!(index.dependencies_of(&Footprint::Spans { reads: vec![all_keys], writes: vec![] }), Deps(vec![3000]));
        for n in 0..1000u64 {
            let start = Bytes::from(n.to_be_bytes().to_vec());
            index.add(instance_at(3000 + n), &Footprint::Spans { reads: vec![], writes: vec![Span::From(start)] });
        }
        assert!(index.ranges.len() <= RANGES_MAX);
        assert_eq!(index.dependencies_of(&Footprint::read(Bytes::from_static(b"zzz"))), Deps(vec![4000]));
    }
}
