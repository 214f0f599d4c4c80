//! The conflict index: for each key, the highest instance number in each lane that read or wrote it.
//!
//! Every command that this replica pre-accepted, accepted or learned is added, and commands are never removed individually. Keys are
//! evicted in bulk once their commands are applied on all relevant replicas; from then on every lookup reports at least all instances below
//! the eviction bound. A lookup may over-approximate, because execution ignores a dependency on a non-conflicting command. The index does
//! so when an exact result would be too expensive (a scan over very many keys, or very many distinct ranges).

use super::messages::Deps;
use bytes::Bytes;
use concur_core::{Footprint, Instance, Span};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The maximum number of keys that a range lookup scans before it reports a conflict with every command.
const SCAN_KEYS_MAX: usize = 1024;
/// The maximum number of distinct ranges tracked; further ranges conflict with every command.
const RANGES_MAX: usize = 256;
/// The minimum number of keys that one eviction sweep examines.
const SWEEP_KEYS: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ConflictIndex {
    evicted: Vec<u64>,
    all_commands: Vec<u64>,
    wildcard: Vec<u64>,
    keys: BTreeMap<Bytes, AccessBounds>,
    ranges: Vec<(Span, AccessBounds)>,
    /// The key after which the next eviction sweep starts.
    cursor: Option<Bytes>,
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
            evicted: zeros.clone(),
            all_commands: zeros.clone(),
            wildcard: zeros,
            keys: BTreeMap::new(),
            ranges: Vec::new(),
            cursor: None,
        }
    }

    /// Adds an instance.
    pub(super) fn add(&mut self, instance: Instance, footprint: &Footprint) {
        let (lane, bound) = (usize::from(instance.lane.0), instance.number + 1);
        raise(&mut self.all_commands[lane], bound);
        let Footprint::Spans { reads, writes } = footprint else {
            return raise(&mut self.wildcard[lane], bound);
        };
        for span in reads {
            self.record_access(span, lane, bound, false);
        }
        for span in writes {
            self.record_access(span, lane, bound, true);
        }
    }

    fn record_access(&mut self, span: &Span, lane: usize, bound: u64, write: bool) {
        let lanes = self.all_commands.len();
        let access = if let Span::Key(key) = span {
            // Copies the key: a slice of a batch would keep the whole batch in memory.
            if !self.keys.contains_key(key) {
                self.keys.insert(Bytes::copy_from_slice(key), AccessBounds::zeroed(lanes));
            }
            self.keys.get_mut(key)
        } else {
            if self.ranges.len() < RANGES_MAX && self.ranges.iter().all(|(known, _)| known != span) {
                self.ranges.push((span.clone(), AccessBounds::zeroed(lanes)));
            }
            self.ranges.iter_mut().find(|(known, _)| known == span).map(|(_, access)| access)
        };
        match access {
            Some(access) if write => raise(&mut access.writes[lane], bound),
            Some(access) => raise(&mut access.reads[lane], bound),
            None => raise(&mut self.wildcard[lane], bound),
        }
    }

    /// Returns, per lane, an exclusive upper bound on the indexed instances that conflict with `footprint`.
    pub(super) fn dependencies_of(&self, footprint: &Footprint) -> Deps {
        let mut out = Deps(self.evicted.clone());
        match footprint {
            Footprint::Everything => out.join(&self.all_commands),
            Footprint::Spans { reads, writes } => {
                out.join(&self.wildcard);
                reads.iter().for_each(|span| self.collect(span, false, &mut out));
                writes.iter().for_each(|span| self.collect(span, true, &mut out));
            }
        }
        out
    }

    /// Adds the writers of the keys in `span` to `out`, and also their readers if `write` is set.
    fn collect(&self, span: &Span, write: bool, out: &mut Deps) {
        let mut take = |access: &AccessBounds| {
            out.join(&access.writes);
            if write {
                out.join(&access.reads);
            }
        };
        self.ranges.iter().filter(|(range, _)| range.intersects(span)).for_each(|(_, access)| take(access));
        if let Span::Key(key) = span {
            self.keys.get(key).into_iter().for_each(take);
            return;
        }
        let from = Bound::Included(span.start().clone());
        let mut covered = self.keys.range((from, Bound::Unbounded)).take_while(|(key, _)| span.contains(key));
        covered.by_ref().take(SCAN_KEYS_MAX).for_each(|(_, access)| take(access));
        if covered.next().is_some() {
            out.join(&self.all_commands);
        }
    }

    /// Evicts the entries below `bounds`, which every later lookup includes. Each call sweeps only part of the keys.
    pub(super) fn evict(&mut self, bounds: &[u64]) {
        for (current, bound) in self.evicted.iter_mut().zip(bounds) {
            raise(current, *bound);
        }
        let evicted = &self.evicted;
        self.ranges.retain(|(_, access)| !access.is_below(evicted));
        let budget = SWEEP_KEYS.max(self.keys.len() / 8);
        let from = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut scanned = 0;
        let mut evictable = Vec::new();
        for (key, access) in self.keys.range((from, Bound::Unbounded)).take(budget) {
            scanned += 1;
            if access.is_below(evicted) {
                evictable.push(key.clone());
            }
            if scanned == budget {
                self.cursor = Some(key.clone());
            }
        }
        for key in evictable {
            self.keys.remove(&key);
        }
    }

    /// The eviction bound per lane: every lookup includes all instances below it.
    pub(super) fn evicted(&self) -> &[u64] {
        &self.evicted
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

fn raise(bound: &mut u64, to: u64) {
    *bound = (*bound).max(to);
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::{LaneId, Rng};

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
        let (mut index, mut all) = (ConflictIndex::new(3), Vec::new());
        for number in 0..400 {
            let instance = Instance { lane: LaneId(rng.below(3) as u8), number };
            let new = footprint(&mut rng);
            index.add(instance, &new);
            all.push((instance, new));
            if number % 50 == 49 {
                index.evict(&[number - 40, number - 30, number - 20]);
            }
            let query = footprint(&mut rng);
            let listed = index.dependencies_of(&query);
            let mut exact = Deps(index.evicted.clone());
            for (instance, footprint) in &all {
                if footprint.interferes(&query) {
                    assert!(listed.includes(*instance), "{query:?} misses {instance} {footprint:?}");
                    raise(&mut exact.0[usize::from(instance.lane.0)], instance.number + 1);
                }
            }
            assert_eq!(listed, exact, "{query:?}");
        }
        index.evict(&[400, 400, 400]);
        assert_eq!(index.len(), 0);
    }

    #[test]
    fn overapproximates_large_scans_and_many_ranges() {
        let mut index = ConflictIndex::new(1);
        let at = |number| Instance { lane: LaneId(0), number };
        for n in 0..3000u64 {
            index.add(at(n), &Footprint::write(Bytes::from(n.to_be_bytes().to_vec())));
        }
        let wide = Span::From(Bytes::new());
        assert_eq!(index.dependencies_of(&Footprint::Spans { reads: vec![wide], writes: vec![] }), Deps(vec![3000]));
        for n in 0..1000u64 {
            let start = Bytes::from(n.to_be_bytes().to_vec());
            index.add(at(3000 + n), &Footprint::Spans { reads: vec![], writes: vec![Span::From(start)] });
        }
        assert!(index.ranges.len() <= RANGES_MAX);
        assert_eq!(index.dependencies_of(&Footprint::read(Bytes::from_static(b"zzz"))), Deps(vec![4000]));
    }
}
