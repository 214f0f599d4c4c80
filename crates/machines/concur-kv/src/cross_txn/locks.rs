//! `LockIndex` finds conflicts with prepared parts, which hold shared locks on their reads and exclusive locks on their writes.

use bytes::Bytes;
use concur_base::{Footprint, Span};
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// The footprint of a read that may touch any key, and so waits for every exclusive lock.
///
/// No key is empty. [`Footprint::Everything`] and spans that begin with the empty key are therefore only barriers, and wait for no lock.
pub fn all_keys() -> Footprint {
    Footprint::Spans { reads: vec![whole_store()], writes: Vec::new() }
}

/// The reservation that refuses every part.
pub fn all_keys_exclusively() -> Footprint {
    Footprint::Spans { reads: Vec::new(), writes: vec![whole_store()] }
}

fn whole_store() -> Span {
    Span::From(Bytes::from_static(&[0]))
}

/// The spans that a footprint reads, and those that it writes.
pub(super) fn split_spans(keys: &Footprint) -> (&[Span], &[Span]) {
    if let Footprint::Spans { reads, writes } = keys { (reads, writes) } else { (&[], &[]) }
}

pub(super) fn span_count(keys: &Footprint) -> usize {
    let (reads, writes) = split_spans(keys);
    reads.len() + writes.len()
}

#[derive(Debug, Default)]
pub(super) struct LockIndex {
    shared: SpanCounts,
    exclusive: SpanCounts,
}

/// The number of holders of each span.
#[derive(Debug, Default)]
struct SpanCounts {
    keys: BTreeMap<Bytes, isize>,
    ranges: BTreeMap<Span, isize>,
    /// Enough ranges to cover all others, sorted by both start and end. It is rebuilt by the first lookup after a change.
    outer_ranges: OnceLock<Vec<Span>>,
}

impl LockIndex {
    /// Takes the locks of a part with a `change` of 1, and releases them with -1.
    pub(super) fn update(&mut self, keys: &Footprint, change: isize) {
        let (reads, writes) = split_spans(keys);
        reads.iter().for_each(|span| self.shared.update(span, change));
        writes.iter().for_each(|span| self.exclusive.update(span, change));
    }

    pub(super) fn conflicts_with(&self, keys: &Footprint) -> bool {
        let (reads, writes) = split_spans(keys);
        reads.iter().chain(writes).any(|span| self.exclusive.intersects(span)) || writes.iter().any(|span| self.shared.intersects(span))
    }

    /// The number of distinct locked ranges.
    pub(super) fn range_count(&self) -> usize {
        self.shared.ranges.len() + self.exclusive.ranges.len()
    }
}

impl SpanCounts {
    /// Copies the span, because it may outlive the part whose memory it shares.
    fn update(&mut self, span: &Span, change: isize) {
        let start = Bytes::copy_from_slice(span.start());
        if !matches!(span, Span::Key(_)) {
            self.outer_ranges.take();
        }
        match span {
            Span::Key(_) => update_count(&mut self.keys, start, change),
            Span::Range { end, .. } => update_count(&mut self.ranges, Span::Range { start, end: Bytes::copy_from_slice(end) }, change),
            Span::From(_) => update_count(&mut self.ranges, Span::From(start), change),
        }
    }

    fn intersects(&self, span: &Span) -> bool {
        let has_key = || self.keys.range::<Bytes, _>(span.start()..).next().is_some_and(|(key, _)| span.contains(key));
        let ranges = self.outer_ranges.get_or_init(|| self.find_outer_ranges());
        let next_range = ranges.get(ranges.partition_point(|range| ends_by(range, span.start())));
        !span.start().is_empty() && (has_key() || next_range.is_some_and(|range| range.intersects(span)))
    }

    fn find_outer_ranges(&self) -> Vec<Span> {
        let mut ranges: Vec<Span> = self.ranges.keys().filter(|range| !ends_by(range, range.start())).cloned().collect();
        ranges.sort_by(|a, b| a.start().cmp(b.start()));
        ranges.dedup_by(|next, previous| !matches!(previous, Span::Range { end, .. } if !ends_by(next, end)));
        ranges
    }
}

fn ends_by(range: &Span, key: &Bytes) -> bool {
    matches!(range, Span::Range { end, .. } if end <= key)
}

fn update_count<K: Ord>(counts: &mut BTreeMap<K, isize>, key: K, change: isize) {
    let count = counts.remove(&key).unwrap_or(0) + change;
    counts.extend((count > 0).then_some((key, count)));
}
