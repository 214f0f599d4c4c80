//! `CountCursors` remembers the number of keys in recently counted ranges, so that a paged list takes linear time, in either direction.
//!
//! Each page reports how many keys remain. A *cursor* holds that count for the previous page, so only the keys between the two pages are
//! visited. A count at a past revision never changes, and writes adjust the counts of the current state. Counts are exact with or without
//! a cursor, so replicas may have different cursors.
//!
//! A page costs the same among a million keys as among 100,000. Creating or deleting a key costs two comparisons per cursor.

use crate::Revision;
use crate::index::Index;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of lists that can proceed at once without recounting.
const CURSORS_MAX: usize = 64;
/// A range with fewer keys, or with longer bounds, gets no cursor.
const SCANNED_KEYS_MIN: u64 = 1024;
const BOUNDS_BYTES_MAX: usize = 4096;

/// The cursors, least recently used first. The mutex exists only because queries borrow the store.
#[derive(Debug, Default)]
pub(crate) struct CountCursors(Mutex<Vec<Cursor>>);

#[derive(Debug)]
struct Cursor {
    key: Box<[u8]>,
    range_end: Box<[u8]>,
    /// `None` for the current state.
    revision: Option<Revision>,
    live_count: u64,
    /// An unused cursor is dropped once its upkeep has cost about as much as a recount.
    writes_left: u64,
}

/// The difference between a cursor's range and a part of it.
pub(crate) struct Gap {
    /// The key and the end of the difference, unless the two are equal.
    pub(crate) range: Option<(Vec<u8>, Vec<u8>)>,
    /// The number of live keys in the cursor's range.
    pub(crate) cursor_count: u64,
}

impl Cursor {
    /// The rest of this cursor's range, without a part that shares one of its bounds.
    fn passed_range<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        if *self.key != *key {
            Some((&self.key, key))
        } else if *self.range_end != *range_end {
            Some((range_end, &self.range_end))
        } else {
            None
        }
    }
}

impl CountCursors {
    /// The number of live keys in a range, at a committed revision or in the current state.
    pub(crate) fn count(&self, index: &Index, key: &[u8], range_end: &[u8], revision: Option<Revision>) -> u64 {
        let mut cursors = self.lock();
        let mut remaining_keys = liveness(index, key, range_end, revision);
        let (mut live_count, mut scanned_count, mut used_position) = (0, 0, None);
        if let Some(position) = nearest(&cursors, key, range_end, revision) {
            let cursor = &cursors[position];
            let passed_range = cursor.passed_range(key, range_end);
            let mut passed_keys = passed_range.into_iter().flat_map(|(start, end)| liveness(index, start, end, revision));
            let mut passed_count = 0;
            // The cursor may be further away than the range's end, so both scans advance until one finishes.
            for is_live in remaining_keys.by_ref() {
                let Some(is_passed_key_live) = passed_keys.next() else {
                    (live_count, used_position) = (cursor.live_count - passed_count, Some(position));
                    break;
                };
                passed_count += u64::from(is_passed_key_live);
                (live_count, scanned_count) = (live_count + u64::from(is_live), scanned_count + 1);
            }
        } else {
            remaining_keys.for_each(|is_live| (live_count, scanned_count) = (live_count + u64::from(is_live), scanned_count + 1));
        }
        if (used_position.is_some() || scanned_count >= SCANNED_KEYS_MIN) && key.len() + range_end.len() <= BOUNDS_BYTES_MAX {
            if let Some(position) = used_position.or((cursors.len() == CURSORS_MAX).then_some(0)) {
                cursors.remove(position);
            }
            cursors.push(Cursor { key: key.into(), range_end: range_end.into(), revision, live_count, writes_left: live_count / 2 });
        }
        live_count
    }

    /// What separates a range from the cursor that [`count`](Self::count) would use.
    pub(crate) fn gap(&self, key: &[u8], range_end: &[u8], revision: Option<Revision>) -> Option<Gap> {
        let cursors = self.lock();
        let cursor = &cursors[nearest(&cursors, key, range_end, revision)?];
        let range = cursor.passed_range(key, range_end).map(|(start, end)| (start.to_vec(), end.to_vec()));
        Some(Gap { range, cursor_count: cursor.live_count })
    }

    /// Records that a key was created, or else deleted.
    pub(crate) fn record_change(&mut self, key: &[u8], is_created: bool) {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).retain_mut(|cursor| {
            if cursor.revision.is_none() && *cursor.key <= *key && (*cursor.range_end == [0] || *key < *cursor.range_end) {
                cursor.live_count = if is_created { cursor.live_count + 1 } else { cursor.live_count - 1 };
            }
            cursor.writes_left = cursor.writes_left.saturating_sub(1);
            cursor.writes_left > 0
        });
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Cursor>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The position of the smallest cursor that contains the range, and shares its end or else its start.
fn nearest(cursors: &[Cursor], key: &[u8], range_end: &[u8], revision: Option<Revision>) -> Option<usize> {
    let candidates = || cursors.iter().enumerate().filter(|(_, cursor)| cursor.revision == revision);
    let forwards = candidates().filter(|(_, cursor)| *cursor.range_end == *range_end && *cursor.key <= *key);
    if let Some((position, _)) = forwards.max_by_key(|(_, cursor)| &cursor.key) {
        return Some(position);
    }

    // An empty end means a single key, and the end `\0` lies beyond all others.
    if matches!(range_end, [] | [0]) {
        return None;
    }
    let backwards = candidates().filter(|(_, cursor)| *cursor.key == *key && (*cursor.range_end == [0] || *cursor.range_end > *range_end));
    backwards.min_by_key(|(_, cursor)| (*cursor.range_end == [0], &cursor.range_end)).map(|(position, _)| position)
}

/// Whether each indexed key of a range is live.
fn liveness<'a>(index: &'a Index, key: &'a [u8], range_end: &'a [u8], revision: Option<Revision>) -> impl Iterator<Item = bool> {
    index.range(key, range_end).map(move |(_, versions)| versions.live_at(revision).is_some())
}
