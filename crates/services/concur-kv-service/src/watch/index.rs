//! An index from keys to their watchers.
//!
//! Single-key watchers are found by hash. Nearly every range is a prefix, and prefixes are found by looking up each prefix of the key, so a
//! 40-byte key costs at most 40 lookups even with a thousand watched prefixes. Other ranges are sorted by their start, and those that start
//! at or before the key are scanned linearly.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use concur_base::helpers::prefix_end;

use super::hub::WatcherKey;

/// The keys that a watcher watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum WatchedRange {
    Key(Bytes),
    Prefix(Bytes),
    Range { start: Bytes, end: Bytes },
    From(Bytes),
}

impl WatchedRange {
    /// Interprets a range as etcd does. Returns `None` if the range is empty.
    pub(super) fn new(key: Bytes, range_end: Bytes) -> Option<Self> {
        let key = if key.is_empty() { Bytes::from_static(&[0]) } else { key };
        match &range_end[..] {
            [] => Some(Self::Key(key)),
            [0] => Some(Self::From(key)),
            end if key >= end => None,
            end if prefix_end(&key) == end => Some(Self::Prefix(key)),
            _ => Some(Self::Range { start: key, end: range_end }),
        }
    }

    /// The key and the end of the range, as in a request.
    pub(super) fn bounds(&self) -> (&[u8], Vec<u8>) {
        match self {
            Self::Key(key) => (key, Vec::new()),
            Self::Prefix(prefix) => (prefix, prefix_end(prefix)),
            Self::Range { start, end } => (start, end.to_vec()),
            Self::From(start) => (start, vec![0]),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Key(key) | Self::Prefix(key) | Self::From(key) => key.len(),
            Self::Range { start, end } => start.len() + end.len(),
        }
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(watched_key) => watched_key == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Range { start, end } => start <= key && key < &end[..],
            Self::From(start) => start <= key,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WatcherIndex {
    keys: HashMap<Bytes, BTreeSet<WatcherKey>>,
    prefixes: HashMap<Bytes, BTreeSet<WatcherKey>>,
    /// The number of watched prefixes of each length.
    prefix_lengths: BTreeMap<usize, usize>,
    /// Sorted by start. A range without an end covers every key from its start on.
    ranges: BTreeMap<(Bytes, WatcherKey), Option<Bytes>>,
}

impl WatcherIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.ranges.is_empty()
    }

    /// The most entries that a lookup visits without a match.
    pub(super) fn lookup_cost(&self) -> usize {
        self.prefix_lengths.len() + self.ranges.len()
    }

    pub(super) fn insert(&mut self, range: &WatchedRange, watcher: WatcherKey) {
        match range {
            WatchedRange::Key(key) => {
                self.keys.entry(key.clone()).or_default().insert(watcher);
            }
            WatchedRange::Prefix(prefix) => {
                self.prefixes.entry(prefix.clone()).or_default().insert(watcher);
                *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
            }
            WatchedRange::Range { start, end } => {
                self.ranges.insert((start.clone(), watcher), Some(end.clone()));
            }
            WatchedRange::From(start) => {
                self.ranges.insert((start.clone(), watcher), None);
            }
        }
    }

    pub(super) fn remove(&mut self, range: &WatchedRange, watcher: WatcherKey) {
        match range {
            WatchedRange::Key(key) => remove_watcher(&mut self.keys, key, watcher),
            WatchedRange::Prefix(prefix) => {
                remove_watcher(&mut self.prefixes, prefix, watcher);
                if let Some(count) = self.prefix_lengths.get_mut(&prefix.len()) {
                    *count -= 1;
                    if *count == 0 {
                        self.prefix_lengths.remove(&prefix.len());
                    }
                }
            }
            WatchedRange::Range { start, .. } | WatchedRange::From(start) => {
                self.ranges.remove(&(start.clone(), watcher));
            }
        }
    }

    /// Calls `visit` with each watcher of `key`.
    pub(super) fn for_each_watcher(&self, key: &[u8], mut visit: impl FnMut(WatcherKey)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().for_each(|&watcher| visit(watcher));
        }
        for (&length, _) in self.prefix_lengths.range(..=key.len()) {
            if let Some(watchers) = self.prefixes.get(&key[..length]) {
                watchers.iter().for_each(|&watcher| visit(watcher));
            }
        }
        for ((start, watcher), end) in &self.ranges {
            if &start[..] > key {
                break;
            }
            if end.as_ref().is_none_or(|end| key < &end[..]) {
                visit(*watcher);
            }
        }
    }
}

fn remove_watcher(map: &mut HashMap<Bytes, BTreeSet<WatcherKey>>, key: &Bytes, watcher: WatcherKey) {
    if let Some(watchers) = map.get_mut(key) {
        watchers.remove(&watcher);
        if watchers.is_empty() {
            map.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn ranges_follow_etcd_semantics() {
        assert_eq!(WatchedRange::new(bytes("a"), bytes("")), Some(WatchedRange::Key(bytes("a"))));
        assert_eq!(WatchedRange::new(bytes("a"), bytes("b")), Some(WatchedRange::Prefix(bytes("a"))));
        assert_eq!(WatchedRange::new(bytes("a"), bytes("c")), Some(WatchedRange::Range { start: bytes("a"), end: bytes("c") }));
        assert_eq!(WatchedRange::new(bytes("a"), bytes("\0")), Some(WatchedRange::From(bytes("a"))));
        assert_eq!(WatchedRange::new(bytes(""), bytes("\0")), Some(WatchedRange::From(bytes("\0"))));
        assert_eq!(WatchedRange::new(bytes("b"), bytes("a")), None);
        assert_eq!(WatchedRange::new(bytes("b"), bytes("b")), None);
    }

    #[test]
    fn index_finds_exactly_the_covering_watchers() {
        let ranges = [("a", ""), ("a", "b"), ("a", "c"), ("ab", "\0"), ("ab", "ac"), ("b", ""), ("", "\0"), ("abc", "abd")];
        let ranges = ranges.map(|(key, end)| WatchedRange::new(bytes(key), bytes(end)).expect("the range is not empty"));
        let mut index = WatcherIndex::default();
        for (index_in_list, range) in ranges.iter().enumerate() {
            index.insert(range, WatcherKey(index_in_list as u64));
        }
        let check = |index: &WatcherIndex, remaining_ranges: &[usize]| {
            for key in ["a", "ab", "abc", "abcd", "ac", "b", "ba", "c", "\0", "z"] {
                let mut found_watchers = Vec::new();
                index.for_each_watcher(key.as_bytes(), |watcher| found_watchers.push(watcher.0 as usize));
                found_watchers.sort_unstable();
                let expected: Vec<usize> =
                    remaining_ranges.iter().copied().filter(|&index_in_list| ranges[index_in_list].covers(key.as_bytes())).collect();
                assert_eq!(found_watchers, expected, "{key:?}");
            }
        };
        let mut remaining_ranges: Vec<usize> = (0..ranges.len()).collect();
        check(&index, &remaining_ranges);
        while let Some(index_in_list) = remaining_ranges.pop() {
            index.remove(&ranges[index_in_list], WatcherKey(index_in_list as u64));
            check(&index, &remaining_ranges);
        }
        assert!(index.is_empty());
    }
}
