//! Finds the [outlines](crate::store::Store::outlines) of a store that is being loaded, whose records are not in memory.

use crate::index::Version;
use crate::record::View;
use crate::store::{Changes, OUTLINED_BYTES, Store};
use crate::{Record, Revision};
use std::collections::BTreeMap;

/// Outlines each large revision, and the one before it. Other revisions cost no allocation.
#[derive(Debug, Default)]
pub(crate) struct Outlining {
    outlines: BTreeMap<Revision, Changes>,
    before: Heads,
    open: Heads,
}

/// The records of one revision, without their values.
#[derive(Debug, Default)]
struct Heads {
    revision: Revision,
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The size of the records with their values.
    records_bytes: usize,
}

impl Outlining {
    /// Takes the records from a store's index. Only the revisions in `large` have a large record.
    pub(crate) fn of_index(store: &Store, mut large: Vec<Revision>) -> Self {
        large.sort_unstable();
        large.dedup();
        let is_near = |revision: Revision| large.get(large.partition_point(|at| *at < revision)).is_some_and(|at| *at <= revision.next());
        let keys = store.keys.iter().take_while(|_| !large.is_empty());
        let all = keys.flat_map(|(key, versions)| versions.all().map(move |version| (version.place(), key, version)));
        let mut near: Vec<_> = all.filter(|((revision, _), ..)| *revision >= store.log_first() && is_near(*revision)).collect();
        near.sort_unstable_by_key(|(place, ..)| *place);
        let (mut outlining, mut scratch) = (Self::default(), Vec::new());
        for ((revision, sub), key, found) in near {
            let Version { create, version, lease, .. } = *found;
            let view = View { deleted: found.is_delete(), revision, sub, create, version, lease, key, value: &[] };
            outlining.add(revision, Record::new(view, &mut scratch).bytes(), found.record_bytes());
        }
        outlining
    }

    /// Takes the next record in order of revision. `head` is its encoding up to the value.
    pub(crate) fn add(&mut self, revision: Revision, head: &[u8], record_bytes: usize) {
        if revision != self.open.revision {
            self.close();
            self.open.revision = revision;
        }
        self.open.bytes.extend_from_slice(head);
        self.open.ends.push(self.open.bytes.len());
        self.open.records_bytes += record_bytes;
    }

    /// The outlines of the revisions below `end`.
    pub(crate) fn below(mut self, end: Revision) -> BTreeMap<Revision, Changes> {
        self.close();
        self.outlines.split_off(&end);
        self.outlines
    }

    fn close(&mut self) {
        if self.open.records_bytes > OUTLINED_BYTES * self.open.ends.len() {
            for heads in [&self.before, &self.open].into_iter().filter(|heads| !heads.ends.is_empty()) {
                self.outlines.entry(heads.revision).or_insert_with(|| heads.outline());
            }
        }
        std::mem::swap(&mut self.before, &mut self.open);
        self.open.bytes.clear();
        self.open.ends.clear();
        self.open.records_bytes = 0;
    }
}

impl Heads {
    fn outline(&self) -> Changes {
        let spans = [&0].into_iter().chain(&self.ends).zip(&self.ends);
        Changes::new(&spans.map(|(&start, &end)| Record::from_checked(&self.bytes[start..end])).collect::<Vec<_>>())
    }
}
