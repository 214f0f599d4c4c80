//! The revision bump of a restore: it raises the revision of a stored state and marks all earlier history as compacted.
//!
//! It drops the timeline, which the leader then starts again.

use crate::record::RecordView;
use crate::state_key::RECORD_PREFIX;
use crate::stored_state::{SUMMARY_KEY, StoreSummary};
use crate::timeline::TIMELINE_PREFIX;
use crate::{Ordering, Revision};
use bytes::Bytes;
use concur_base::{Corrupt, Wire};
use std::collections::BTreeMap;

/// The memory for keys in one scan of [`RevisionBump::plan`].
const WINDOW_BYTES_MAX: usize = 64 << 20;
/// The memory that a key takes beyond its bytes.
const KEY_OVERHEAD_BYTES: usize = 80;

type VersionId = (Revision, u64);

/// Rewrites the state entries of a totally ordered store in two passes: first [`observe`](Self::observe) every entry, then
/// [`rewrite`](Self::rewrite) every entry.
#[derive(Debug)]
pub struct RevisionBump {
    revision: Revision,
    /// A bitmap of the versions that were overwritten or deleted.
    superseded: BTreeMap<(i64, u64), u64>,
    window: KeyWindow,
}

/// The range of keys that one scan tracks. It shrinks whenever they exceed its memory.
#[derive(Debug, Default)]
struct KeyWindow {
    start: Box<[u8]>,
    end: Option<Box<[u8]>>,
    latest_versions: BTreeMap<Box<[u8]>, VersionId>,
    bytes: usize,
    bytes_max: usize,
}

impl RevisionBump {
    /// Creates a bump to `revision`, which must be above the store's revision. It holds every live key in memory.
    pub fn new(revision: Revision) -> Self {
        Self { revision, superseded: BTreeMap::new(), window: KeyWindow { bytes_max: usize::MAX, ..KeyWindow::default() } }
    }

    /// Runs the first pass with at most 64 MiB of keys in memory. `scan` must [`observe`](Self::observe) every entry, and is repeated for
    /// each such range of keys.
    ///
    /// # Errors
    ///
    /// The error of `scan`.
    pub fn plan<E>(revision: Revision, scan: impl FnMut(&mut Self) -> Result<(), E>) -> Result<Self, E> {
        Self::plan_within(WINDOW_BYTES_MAX, revision, scan)
    }

    fn plan_within<E>(bytes_max: usize, revision: Revision, mut scan: impl FnMut(&mut Self) -> Result<(), E>) -> Result<Self, E> {
        let (mut bump, mut next_start) = (Self::new(revision), Some(Box::default()));
        while let Some(start) = next_start {
            bump.window = KeyWindow { start, bytes_max, ..KeyWindow::default() };
            scan(&mut bump)?;
            next_start = std::mem::take(&mut bump.window).end;
        }
        Ok(bump)
    }

    /// Processes the next entry of the first pass.
    ///
    /// # Errors
    ///
    /// If the entry is a malformed record.
    pub fn observe(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        if key.first() == Some(&RECORD_PREFIX)
            && let Some((word, bit)) = self.window.replace_version(&RecordView::decode(value)?).map(bitmap_position)
        {
            *self.superseded.entry(word).or_default() |= bit;
        }
        Ok(())
    }

    /// Returns the entry's new value, or `None` if the compaction removes the entry.
    ///
    /// # Errors
    ///
    /// If the entry is malformed, or the store has per-key ordering.
    pub fn rewrite(&self, key: &[u8], value: Bytes) -> Result<Option<Bytes>, Corrupt> {
        match key {
            [RECORD_PREFIX, ..] => {
                let view = RecordView::decode(&value)?;
                let (word, bit) = bitmap_position((view.revision, view.sub_revision));
                let is_latest = !view.is_tombstone && self.superseded.get(&word).is_none_or(|bits| bits & bit == 0);
                Ok(is_latest.then_some(value))
            }
            [SUMMARY_KEY] => match StoreSummary::from_bytes(&value)? {
                StoreSummary { ordering: Ordering::PerKey, .. } => {
                    Err(Corrupt::new("stored state: a store that is ordered per key has no revision"))
                }
                summary => Ok(Some(
                    StoreSummary { revision: self.revision, compacted_revision: self.revision, compaction_cursor: None, ..summary }
                        .to_bytes(),
                )),
            },
            [TIMELINE_PREFIX, ..] => Ok(None),
            _ => Ok(Some(value)),
        }
    }
}

impl KeyWindow {
    /// Returns the version that a record supersedes, if its key is in the window.
    fn replace_version(&mut self, record: &RecordView<'_>) -> Option<VersionId> {
        if *record.key < *self.start || self.end.as_deref().is_some_and(|end| record.key >= end) {
            return None;
        }
        let key_bytes = record.key.len() + KEY_OVERHEAD_BYTES;
        if record.is_tombstone {
            return self.latest_versions.remove(record.key).inspect(|_| self.bytes -= key_bytes);
        }
        let previous = self.latest_versions.insert(record.key.into(), (record.revision, record.sub_revision));
        self.bytes += if previous.is_none() { key_bytes } else { 0 };
        while self.bytes > self.bytes_max
            && self.latest_versions.len() > 1
            && let Some((key, _)) = self.latest_versions.pop_last()
        {
            self.bytes -= key.len() + KEY_OVERHEAD_BYTES;
            self.end = Some(key);
        }
        previous
    }
}

/// A version's word, which covers one sub-revision of 64 revisions, and its bit there.
fn bitmap_position((revision, sub_revision): VersionId) -> ((i64, u64), u64) {
    ((revision.0 >> 6, sub_revision), 1 << (revision.0 & 63))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyValue, LeaseId, PortableEntry, PortableVersion};

    #[test]
    fn small_windows_keep_exactly_the_live_versions() {
        let (mut entries, mut live) = (Vec::new(), BTreeMap::new());
        for index in 0..500 {
            let (key, revision, deleted) = (Bytes::from((index * index % 101).to_string()), Revision(2 + index / 2), index % 7 == 0);
            let kv = KeyValue {
                key: key.clone(),
                value: Bytes::new(),
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: LeaseId::NONE,
            };
            let entry = PortableEntry::Version(PortableVersion { kv, sub: index as u64 % 2, deleted }).to_entry().unwrap();
            live.insert(key, (!deleted).then(|| entry.1.clone()));
            entries.push(entry);
        }
        let scan = |bump: &mut RevisionBump| {
            entries.iter().try_for_each(|(key, value)| bump.observe(key, value).map(|()| assert!(bump.window.latest_versions.len() < 5)))
        };
        let bump = RevisionBump::plan_within(5 * KEY_OVERHEAD_BYTES, Revision(1000), scan).unwrap();
        for (key, value) in entries {
            assert_eq!(live.values().flatten().any(|latest| *latest == value), bump.rewrite(&key, value).unwrap().is_some());
        }
    }
}
