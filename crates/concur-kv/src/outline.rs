//! `OutlineBuilder` computes the [outlines](crate::store::Store::outlines) of a store that is being loaded, whose records are not in
//! memory.

use crate::index::Version;
use crate::record::RecordView;
use crate::store::{OUTLINE_RECORD_BYTES_MIN, RevisionRecords, Store};
use crate::{Record, Revision};
use std::collections::BTreeMap;

/// Outlines each large revision, and the one before it. Other revisions cost no allocation.
#[derive(Debug, Default)]
pub(crate) struct OutlineBuilder {
    outlines: BTreeMap<Revision, RevisionRecords>,
    previous: RecordHeaders,
    current: RecordHeaders,
}

/// The records of one revision, without their values.
#[derive(Debug, Default)]
struct RecordHeaders {
    revision: Revision,
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The size of the records with their values.
    records_bytes: usize,
}

impl OutlineBuilder {
    /// Builds the outlines from a store's index. `large` lists the revisions that have a large record.
    pub(crate) fn from_index(store: &Store, mut large: Vec<Revision>) -> Self {
        large.sort_unstable();
        large.dedup();
        let is_outlined =
            |revision: Revision| large.get(large.partition_point(|at| *at < revision)).is_some_and(|at| *at <= revision.next());
        let keys = store.keys.iter().take_while(|_| !large.is_empty());
        let all = keys.flat_map(|(key, versions)| versions.iter().map(move |version| (version.id(), key, version)));
        let mut outlined: Vec<_> =
            all.filter(|((revision, _), ..)| *revision >= store.first_revision() && is_outlined(*revision)).collect();
        outlined.sort_unstable_by_key(|(version_id, ..)| *version_id);
        let (mut builder, mut scratch) = (Self::default(), Vec::new());
        for ((revision, sub), key, indexed) in outlined {
            let Version { create_revision, version, lease, .. } = *indexed;
            let view = RecordView { deleted: indexed.is_delete(), revision, sub, create_revision, version, lease, key, value: &[] };
            builder.add(revision, Record::new(view, &mut scratch).bytes(), indexed.record_bytes());
        }
        builder
    }

    /// Adds the next record in revision order. `header` is its encoding without the value.
    pub(crate) fn add(&mut self, revision: Revision, header: &[u8], record_bytes: usize) {
        if revision != self.current.revision {
            self.close_revision();
            self.current.revision = revision;
        }
        self.current.bytes.extend_from_slice(header);
        self.current.ends.push(self.current.bytes.len());
        self.current.records_bytes += record_bytes;
    }

    /// Returns the outlines of the revisions below `end`.
    pub(crate) fn finish(mut self, end: Revision) -> BTreeMap<Revision, RevisionRecords> {
        self.close_revision();
        self.outlines.split_off(&end);
        self.outlines
    }

    fn close_revision(&mut self) {
        if self.current.records_bytes > OUTLINE_RECORD_BYTES_MIN * self.current.ends.len() {
            for headers in [&self.previous, &self.current].into_iter().filter(|headers| !headers.ends.is_empty()) {
                self.outlines.entry(headers.revision).or_insert_with(|| headers.outline());
            }
        }
        std::mem::swap(&mut self.previous, &mut self.current);
        self.current.bytes.clear();
        self.current.ends.clear();
        self.current.records_bytes = 0;
    }
}

impl RecordHeaders {
    fn outline(&self) -> RevisionRecords {
        let spans = [&0].into_iter().chain(&self.ends).zip(&self.ends);
        RevisionRecords::new(&spans.map(|(&start, &end)| Record::from_checked(&self.bytes[start..end])).collect::<Vec<_>>())
    }
}
