//! Builds a page of the answer to a [`HistoryQuery`]. The versions are selected from the index, and only then are their values read.

use super::cursor::{Cursor, Refusal};
use super::query::{HistoryError, HistoryPage, HistoryQuery, KeyHistory};
use super::queued::QueuedRanges;
use crate::budget::Budget;
use crate::cost::{PROCESSED_KEY_NS, RECORD_NS};
use crate::index::{Version, Versions};
use crate::kv::KEY_OVERHEAD_BYTES;
use crate::timeline::Crossing;
use crate::values::load_values;
use crate::{Answer, KeyValue, Kv, KvError, Ordering, Revision};
use bytes::Bytes;
use concur_base::Wire;
use std::collections::BTreeSet;

/// A page ends once it has reached any of these limits.
const PAGE_VERSIONS_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 2 << 20;
const VISITED_KEYS_MAX: usize = 65_536;
/// The group's thread reads these values from scattered places on the disk, and sends no heartbeats meanwhile.
const UNCACHED_VALUES_MAX: usize = 512;

type VersionId = (Revision, u64);

/// The versions that a page will have.
#[derive(Default)]
struct Selection<'a> {
    keys: Vec<SelectedKey<'a>>,
    version_count: usize,
    size_bytes: usize,
    visited_count: usize,
    uncached_count: usize,
    /// The key at which the next page begins, and its last version in this page.
    next: Option<(&'a [u8], Option<VersionId>)>,
}

struct SelectedKey<'a> {
    key: &'a [u8],
    base: Option<&'a Version>,
    changes: Vec<&'a Version>,
    has_erased_versions: bool,
}

/// A key's versions, without those that the purge of a queued erasure will remove.
struct VisibleVersions<'a> {
    versions: &'a Versions,
    hidden_through: VersionId,
    /// The version that the purge will leave live without its predecessors.
    survivor: Option<VersionId>,
}

impl Kv {
    /// Serves a validated query. The page shows the names of authors, and has no keys if it exceeds the budget.
    pub(crate) fn answer_history(&self, query: &HistoryQuery, budget: &mut Budget) -> Answer {
        self.read_history_page(query, budget).map_or_else(Answer::from, |page| Answer::History(Box::new(page)))
    }

    fn read_history_page(&self, query: &HistoryQuery, budget: &mut Budget) -> Result<HistoryPage, Refusal> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey.into());
        }
        let cursor = self.open_cursor(query)?;
        let mut page = HistoryPage {
            revision: self.store.revision,
            from: cursor.from.last,
            to: cursor.to.last,
            oldest_ms: self.store.timeline.oldest().map(|(_, time_ms)| time_ms),
            is_complete: self.has_complete_timeline(),
            has_later_erasure: self.has_erasure_after(cursor.from.last),
            shows_names: true,
            ..HistoryPage::default()
        };
        if query.is_lookup() {
            self.add_transactions(query, cursor, &mut page);
            return Ok(page);
        }

        let selection = self.select_versions(query, &cursor)?;
        self.record_work(selection.visited_count as u64 * PROCESSED_KEY_NS + selection.version_count as u64 * RECORD_NS);
        if !budget.charge(selection.size_bytes) {
            return Ok(page);
        }

        let revisions: BTreeSet<_> = selection.keys.iter().flat_map(SelectedKey::versions).map(|version| version.revision).collect();
        page.revisions = revisions.into_iter().filter_map(|revision| self.revision_info(revision)).collect();
        page.keys = self.read_selected(&selection.keys, query.keys_only);
        if let Some((key, after)) = selection.next {
            page.cursor = Cursor { from: cursor.from, to: cursor.to, key: Bytes::copy_from_slice(key), after }.to_bytes();
        }
        Ok(page)
    }

    fn add_transactions(&self, query: &HistoryQuery, cursor: Cursor, page: &mut HistoryPage) {
        let ids: BTreeSet<_> = query.transactions.iter().copied().collect();
        if cursor.after.is_none() {
            let prepared_writes = self.prepared_parts().filter(|(id, part)| ids.contains(id) && !part.txn.is_read_only());
            page.prepared = prepared_writes.map(|(id, _)| id).collect();
        }

        let after = cursor.after.map_or(page.from, |(revision, _)| revision);
        let (revisions, next) = self.store.timeline.find_transactions(&ids, after, page.to, versions_max(query));
        page.revisions = revisions;
        if let Some(revision) = next {
            page.cursor = Cursor { after: Some((revision, 0)), ..cursor }.to_bytes();
        }
    }

    fn select_versions<'a>(&'a self, query: &'a HistoryQuery, cursor: &'a Cursor) -> Result<Selection<'a>, HistoryError> {
        let from = cursor.from.last;
        let mut queued_ranges = QueuedRanges::new(&self.erasure_queue, &cursor.key, &query.range_end);
        let mut selection = Selection::default();

        for (key, versions) in self.store.keys.range(&cursor.key, &query.range_end) {
            if selection.is_full(query) || selection.visited_count == VISITED_KEYS_MAX {
                selection.next = Some((key, None));
                break;
            }
            selection.visited_count += 1;

            let visible = VisibleVersions::new(versions, queued_ranges.last_revision(key));
            visible.check_unambiguous(cursor.from)?;
            visible.check_unambiguous(cursor.to)?;

            let resumed_after = cursor.after.filter(|_| cursor.key == key);
            let mut last_id = resumed_after.unwrap_or_default().max((from, u64::MAX));
            let mut changes = visible.after(last_id).take_while(|version| version.revision <= cursor.to.last).peekable();
            let base = visible.live_at(from).filter(|_| resumed_after.is_none());
            let has_erased_versions = self.lacks_version_at(&visible, from);
            let is_listed = changes.peek().is_some() || has_erased_versions || (base.is_some() && !query.changed_only);
            if !is_listed {
                continue;
            }

            let mut selected = SelectedKey { key, base, changes: Vec::new(), has_erased_versions };
            if let Some(version) = base {
                self.count_version(&mut selection, key, version, query);
            }
            for version in changes {
                if selection.is_full(query) {
                    selection.next = Some((key, Some(last_id)));
                    break;
                }
                self.count_version(&mut selection, key, version, query);
                selected.changes.push(version);
                last_id = version.id();
            }

            selection.size_bytes += key.len() + KEY_OVERHEAD_BYTES;
            selection.keys.push(selected);
            if selection.next.is_some() {
                break;
            }
        }
        Ok(selection)
    }

    fn count_version(&self, selection: &mut Selection<'_>, key: &[u8], version: &Version, query: &HistoryQuery) {
        selection.version_count += 1;
        selection.size_bytes += KEY_OVERHEAD_BYTES + if query.keys_only { key.len() } else { version.record_bytes() };

        let needs_value = !query.keys_only && !version.is_delete();
        selection.uncached_count += usize::from(needs_value && self.store.values.cached_record(version).is_none());
    }

    /// Whether an erasure has removed, or will remove, the versions that tell a key's state at a revision.
    fn lacks_version_at(&self, visible: &VisibleVersions<'_>, revision: Revision) -> bool {
        let Some(oldest) = visible.after(VersionId::default()).next() else { return false };
        let is_survivor = || visible.survivor == Some(oldest.id()) || self.store.timeline.marks.is_survivor(oldest.id());
        oldest.revision > revision && is_survivor()
    }

    fn read_selected(&self, keys: &[SelectedKey<'_>], keys_only: bool) -> Vec<KeyHistory> {
        let names: Vec<_> = keys.iter().map(|selected| Bytes::copy_from_slice(selected.key)).collect();
        let mut key_values = Vec::new();
        let mut stored_values = Vec::new();
        for (selected, key) in keys.iter().zip(&names) {
            for version in selected.versions() {
                let mut key_value = without_value(key.clone(), version);
                if !keys_only && !version.is_delete() {
                    match self.store.values.cached_record(version) {
                        Some(record) => key_value.value = record.key_value().value,
                        None => stored_values.extend(self.store.values.defer_read(key, version).map(|value| (key_values.len(), value))),
                    }
                }
                key_values.push(key_value);
            }
        }
        load_values(&mut key_values, &stored_values);

        let mut key_values = key_values.into_iter();
        let to_history = |(selected, key): (&SelectedKey<'_>, Bytes)| KeyHistory {
            key,
            base: selected.base.and_then(|_| key_values.next()),
            changes: key_values.by_ref().take(selected.changes.len()).collect(),
            has_erased_versions: selected.has_erased_versions,
        };
        keys.iter().zip(names).map(to_history).collect()
    }
}

fn versions_max(query: &HistoryQuery) -> usize {
    if query.limit == 0 { PAGE_VERSIONS_MAX } else { PAGE_VERSIONS_MAX.min(query.limit as usize) }
}

fn without_value(key: Bytes, &Version { revision, create_revision, version, lease, .. }: &Version) -> KeyValue {
    KeyValue { key, value: Bytes::new(), create_revision, mod_revision: revision, version, lease }
}

impl Selection<'_> {
    fn is_full(&self, query: &HistoryQuery) -> bool {
        self.version_count.max(self.keys.len()) >= versions_max(query)
            || self.size_bytes >= PAGE_BYTES_MAX
            || self.uncached_count >= UNCACHED_VALUES_MAX
    }
}

impl SelectedKey<'_> {
    fn versions(&self) -> impl Iterator<Item = &Version> {
        self.base.iter().chain(&self.changes).copied()
    }
}

impl<'a> VisibleVersions<'a> {
    fn new(versions: &'a Versions, erasure_revision: Option<Revision>) -> Self {
        let (hidden_through, survivor) = match erasure_revision.and_then(|revision| versions.at_revision(revision)) {
            None => (VersionId::default(), None),
            Some(tombstone) if tombstone.is_delete() => (tombstone.id(), None),
            Some(live) => match versions.before(live.id()) {
                Some(predecessor) => (predecessor.id(), Some(live.id())),
                None => (VersionId::default(), None),
            },
        };
        Self { versions, hidden_through, survivor }
    }

    fn after(&self, version_id: VersionId) -> impl Iterator<Item = &'a Version> + use<'a> {
        self.versions.after(version_id.max(self.hidden_through))
    }

    fn live_at(&self, revision: Revision) -> Option<&'a Version> {
        self.versions.live_at(Some(revision)).filter(|version| version.id() > self.hidden_through)
    }

    /// Checks that the key is the same at each revision that a bound may mean.
    fn check_unambiguous(&self, Crossing { first, last }: Crossing) -> Result<(), HistoryError> {
        let has_changed = first < last && self.after((first, u64::MAX)).next().is_some_and(|version| version.revision <= last);
        if has_changed { Err(HistoryError::AmbiguousTime { first, last }) } else { Ok(()) }
    }
}
