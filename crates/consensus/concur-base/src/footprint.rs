//! Read and write sets, with which a state machine declares conflicts between commands.

use crate::wire_enum;
use bytes::Bytes;

/// The read and write sets of a command, batch or read. Two footprints conflict if one writes a key that the other reads or writes.
/// Replicas may apply non-conflicting commands in different orders.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Footprint {
    /// Conflicts with every other footprint, empty ones included.
    Everything,
    /// Exactly these keys.
    Spans {
        /// The keys it reads.
        reads: Vec<Span>,
        /// The keys it writes.
        writes: Vec<Span>,
    },
}

/// A key, or a range of keys in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Span {
    /// One key.
    Key(Bytes),
    /// The keys from `start` up to, but not including, `end`.
    Range {
        /// The first key.
        start: Bytes,
        /// The key after the last.
        end: Bytes,
    },
    /// Every key from this one on.
    From(Bytes),
}

impl Footprint {
    /// The footprint that touches no key.
    pub const NOTHING: Self = Self::Spans { reads: Vec::new(), writes: Vec::new() };

    /// Writes one key.
    pub fn write(key: Bytes) -> Self {
        Self::Spans { reads: Vec::new(), writes: vec![Span::Key(key)] }
    }

    /// Reads one key.
    pub fn read(key: Bytes) -> Self {
        Self::Spans { reads: vec![Span::Key(key)], writes: Vec::new() }
    }

    /// Whether the two conflict, so that their order matters.
    pub fn interferes(&self, other: &Footprint) -> bool {
        let (Self::Spans { reads, writes }, Self::Spans { reads: r, writes: w }) = (self, other) else {
            return true;
        };
        spans_overlap(writes, w) || spans_overlap(writes, r) || spans_overlap(reads, w)
    }

    /// Adds the keys of `other`, as a batch does for each of its commands.
    pub fn join(&mut self, other: Footprint) {
        match (self, other) {
            (Self::Everything, _) => {}
            (this, Self::Everything) => *this = Self::Everything,
            (Self::Spans { reads, writes }, Self::Spans { reads: r, writes: w }) => {
                reads.extend(r);
                writes.extend(w);
            }
        }
    }

    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Everything => 1,
            Self::Spans { reads, writes } => reads.iter().chain(writes).map(Span::size_bytes).sum(),
        }
    }

    /// Sorts the spans and drops duplicates.
    pub fn normalise(&mut self) {
        if let Self::Spans { reads, writes } = self {
            for spans in [reads, writes] {
                spans.sort_unstable();
                spans.dedup();
            }
        }
    }
}

/// Whether a span of `a` shares a key with one of `b`. Takes linear time for the keys of normalised footprints, which large batches have.
fn spans_overlap(a: &[Span], b: &[Span]) -> bool {
    let overlap_pairwise = |a: &[Span], b: &[Span]| a.iter().any(|x| b.iter().any(|y| x.intersects(y)));
    if a.len().min(b.len()) <= 2 || !a.is_sorted() || !b.is_sorted() {
        return overlap_pairwise(a, b);
    }
    // Single keys sort before ranges.
    let key_count = |spans: &[Span]| spans.partition_point(|span| matches!(span, Span::Key(_)));
    let ((a, ranges_a), (b, ranges_b)) = (a.split_at(key_count(a)), b.split_at(key_count(b)));
    have_common_span(a, b) || overlap_pairwise(ranges_a, b) || overlap_pairwise(a, ranges_b) || overlap_pairwise(ranges_a, ranges_b)
}

/// Whether two sorted lists have a common element.
fn have_common_span(mut a: &[Span], mut b: &[Span]) -> bool {
    while let (Some(x), Some(y)) = (a.first(), b.first()) {
        match x.cmp(y) {
            std::cmp::Ordering::Less => a = &a[1..],
            std::cmp::Ordering::Greater => b = &b[1..],
            std::cmp::Ordering::Equal => return true,
        }
    }
    false
}

impl Span {
    /// The first key.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::Key(key) | Self::From(key) | Self::Range { start: key, .. } => key,
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Self::Key(key) | Self::From(key) => 4 + key.len(),
            Self::Range { start, end } => 8 + start.len() + end.len(),
        }
    }

    /// Whether the span contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(k) => k == key,
            Self::Range { start, end } => start <= key && key < &end[..],
            Self::From(start) => start <= key,
        }
    }

    /// Whether the two spans share a key.
    pub fn intersects(&self, other: &Span) -> bool {
        match (self, other) {
            (Self::Key(k), s) | (s, Self::Key(k)) => s.contains(k),
            (Self::From(_), Self::From(_)) => true,
            (Self::Range { start, end }, Self::From(from)) | (Self::From(from), Self::Range { start, end }) => start < end && from < end,
            (Self::Range { start: a, end: b }, Self::Range { start: c, end: d }) => a < b && c < d && a < d && c < b,
        }
    }
}

wire_enum!(Span { 0 => Key(key), 1 => Range { start, end }, 2 => From(start) });
wire_enum!(Footprint { 0 => Everything, 1 => Spans { reads, writes } });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_intersect_where_they_share_a_key() {
        let key = |k: &'static str| Span::Key(Bytes::from_static(k.as_bytes()));
        let range = |a: &'static str, b: &'static str| Span::Range {
            start: Bytes::from_static(a.as_bytes()),
            end: Bytes::from_static(b.as_bytes()),
        };
        let from = |a: &'static str| Span::From(Bytes::from_static(a.as_bytes()));
        for (a, b, intersects) in [
            (key("a"), key("a"), true),
            (key("a"), key("b"), false),
            (key("b"), range("a", "b"), false),
            (key("a"), range("a", "b"), true),
            (range("a", "c"), range("b", "d"), true),
            (range("a", "b"), range("b", "d"), false),
            (range("c", "a"), range("a", "z"), false),
            (from("b"), range("a", "b"), false),
            (from("a"), range("b", "c"), true),
            (from("x"), from("y"), true),
        ] {
            assert_eq!(a.intersects(&b), intersects, "{a:?} {b:?}");
            assert_eq!(b.intersects(&a), intersects, "{b:?} {a:?}");
        }
    }

    #[test]
    fn sorted_overlap_agrees_with_pairwise_intersection() {
        let mut rng = crate::Rng::new(1);
        let mut outcome_counts = [0; 2];
        for _ in 0..2_000 {
            let mut generate_spans = || {
                let key = |n: u64| Bytes::copy_from_slice(&n.to_be_bytes());
                let span = |rng: &mut crate::Rng| match (rng.below(400), rng.below(8)) {
                    (from, 0) => Span::Range { start: key(from), end: key(from + rng.below(9)) },
                    (from, 1) if from > 300 => Span::From(key(from)),
                    (at, _) => Span::Key(key(at)),
                };
                let mut spans: Vec<Span> = (0..rng.below(12)).map(|_| span(&mut rng)).collect();
                spans.sort_unstable();
                spans
            };
            let (a, b) = (generate_spans(), generate_spans());
            let expected = a.iter().any(|x| b.iter().any(|y| x.intersects(y)));
            assert_eq!(spans_overlap(&a, &b), expected, "{a:?} {b:?}");
            outcome_counts[usize::from(expected)] += 1;
        }
        assert!(outcome_counts.iter().all(|&outcome_counts| outcome_counts > 200), "{outcome_counts:?}");
    }

    #[test]
    fn footprints_of_reads_do_not_conflict() {
        let k = Bytes::from_static(b"k");
        assert!(!Footprint::read(k.clone()).interferes(&Footprint::read(k.clone())));
        assert!(Footprint::write(k.clone()).interferes(&Footprint::read(k.clone())));
        assert!(Footprint::Everything.interferes(&Footprint::NOTHING));
    }
}
