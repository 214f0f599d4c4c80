//! Ways to select the keys of a range without visiting all of them.
//!
//! A page visits only its own keys, in either direction. A query for the keys that have changed since a revision, with which a cache
//! confirms itself, reads the change log if that is shorter than the range. Both take the range's count from a
//! [cursor](crate::count_cursors). A shortcut never changes a result, so replicas may choose differently.

use crate::command::{RangeQuery, SortOrder, SortTarget};
use crate::index::Versions;
use crate::store::{KeyVersion, RevisionRecords, Store};
use crate::{Ordering, Revision};
use std::collections::vec_deque;

/// The changes from some revision on, all of which are in memory.
pub(crate) struct RecentChanges<'a> {
    revisions: vec_deque::Iter<'a, RevisionRecords>,
    count: u64,
}

impl<'a> RecentChanges<'a> {
    /// The key of each change within a range.
    pub(crate) fn keys_in(self, key: &[u8], range_end: &[u8]) -> impl Iterator<Item = &'a [u8]> {
        let changed_keys = self.revisions.flat_map(RevisionRecords::records).map(|record| record.key());
        changed_keys.filter(move |changed_key| match range_end {
            [] => *changed_key == key,
            [0] => *changed_key >= key,
            _ => (key..range_end).contains(changed_key),
        })
    }
}

impl Store {
    /// The changes from revision `first` on, unless they exceed `count_max` or the log in memory lacks some.
    pub(crate) fn recent_changes(&self, first: Revision, count_max: u64) -> Option<RecentChanges<'_>> {
        // The writes of an open transaction are not in the log yet.
        if self.ordering == Ordering::PerKey || self.visible_revision() != self.revision || first < self.log_start {
            return None;
        }

        let offset = usize::try_from(first.0 - self.log_start.0).ok()?;
        let revisions = self.log.range(offset.min(self.log.len())..);
        let mut count = 0;
        for revision in revisions.clone() {
            count += revision.records().len().max(1) as u64;
            if count > count_max {
                return None;
            }
        }
        Some(RecentChanges { revisions, count })
    }

    /// The live keys that a page can contain, in key order, and the number of keys in the range. `None` unless the query is a page.
    pub(super) fn page_keys<'a>(&'a self, query: &'a RangeQuery) -> Option<(Vec<KeyVersion<'a>>, usize)> {
        // One key beyond the limit determines `more`; the rest are only counted.
        let wanted_count = query.keys_max().saturating_add(1);
        let mut key_versions: Vec<_>;
        if query.is_descending_page() {
            let live_version = |(key, versions): (&'a [u8], &'a Versions)| Some((key, versions.live_at(query.read_revision())?));
            key_versions = self.keys.range_backwards(&query.key, &query.range_end).filter_map(live_version).take(wanted_count).collect();
            key_versions.reverse();
        } else if query.is_in_default_order() && !query.is_filtered() {
            key_versions = self.range(&query.key, &query.range_end, query.read_revision()).take(wanted_count).collect();
        } else {
            return None;
        }

        let count = match key_versions.len() == wanted_count {
            true => self.count_keys(&query.key, &query.range_end, query.read_revision()) as usize,
            false => key_versions.len(),
        };
        Some((key_versions, count))
    }

    /// The live keys that were written from the query's least mod revision on, in key order, and the number of keys in the range.
    /// `None` if the query has no such bound, or if scanning the range is quicker.
    pub(super) fn recently_written_keys<'a>(&'a self, query: &'a RangeQuery) -> Option<(Vec<KeyVersion<'a>>, usize)> {
        if !query.asks_for_recent_writes() || query.min_mod_revision < self.log_start {
            return None;
        }

        let count = self.count_keys(&query.key, &query.range_end, None);
        let mut keys: Vec<_> = self.recent_changes(query.min_mod_revision, count)?.keys_in(&query.key, &query.range_end).collect();
        keys.sort_unstable();
        keys.dedup();
        let key_versions = keys.into_iter().filter_map(|key| Some((key, self.live_version(key)?))).collect();
        Some((key_versions, count as usize))
    }

    /// How many keys and changes a query visits if it continues from a cursor, which is exact up to `count_max`. `None` if it visits
    /// its whole range.
    pub(crate) fn shortcut_visit_count(&self, query: &RangeQuery, count_max: u64) -> Option<u64> {
        let is_ascending_page =
            query.limit > 0 && query.is_in_default_order() && query.sort_target == SortTarget::Key && !query.is_filtered();
        if !is_ascending_page && !query.is_descending_page() && !query.asks_for_recent_writes() {
            return None;
        }

        // The keys since the previous page are visited beside as many of the range.
        let gap = self.count_cursors.gap(&query.key, &query.range_end, query.read_revision())?;
        let counted = 2 * gap.range.map_or(0, |(key, range_end)| self.keys.range_len(&key, &range_end) as u64);
        let selected = if is_ascending_page {
            page_visit_count(self.keys.range(&query.key, &query.range_end), query, count_max)
        } else if query.is_descending_page() {
            page_visit_count(self.keys.range_backwards(&query.key, &query.range_end), query, count_max)
        } else if counted == 0 && query.sort_target != SortTarget::Value {
            self.recent_changes(query.min_mod_revision, gap.cursor_count)?.count
        } else {
            return None;
        };
        Some(counted + selected)
    }
}

impl RangeQuery {
    fn is_descending_page(&self) -> bool {
        let is_descending = self.sort_target == SortTarget::Key && self.sort_order == SortOrder::Descend;
        is_descending && self.limit > 0 && !self.range_end.is_empty() && !self.is_filtered()
    }

    fn asks_for_recent_writes(&self) -> bool {
        self.min_mod_revision > Revision::CURRENT && self.read_revision().is_none() && !self.range_end.is_empty()
    }
}

/// How many keys a page visits, including deleted ones.
fn page_visit_count<'a>(keys: impl Iterator<Item = (&'a [u8], &'a Versions)>, query: &RangeQuery, count_max: u64) -> u64 {
    let mut visit_count = 0;
    let mut live_count = 0;
    for (_, versions) in keys {
        if visit_count > count_max || live_count > query.limit {
            break;
        }
        visit_count += 1;
        live_count += i64::from(versions.live_at(query.read_revision()).is_some());
    }
    visit_count
}
