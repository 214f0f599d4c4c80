//! `OutlineBuilder` computes the [outlines](crate::store::Store::outlines) of a store that is being loaded, whose records are not in
//! memory. An *outline* is a revision's records without their values.

use crate::index::Version;
use crate::record::RecordView;
use crate::store::{OUTLINE_RECORD_BYTES_MIN, RevisionRecords, Store};
use crate::{Record, Revision};
use std::collections::BTreeMap;

/// Outlines each large revision, and the one before it. Other revisions cost no allocation.
#[derive(Debug, Default)]
pub(crate) struct OutlineBuilder {
    outlines: BTreeMap<Revision, RevisionRecords>,
    previous_headers: RecordHeaders,
    current_headers: RecordHeaders,
}

/// The records of one revision, without their values.
#[derive(Debug, Default)]
struct RecordHeaders {
    revision: Revision,
    bytes: Vec<u8>,
    header_ends: Vec<usize>,
    /// The size of the records with their values.
    records_bytes: usize,
}

impl OutlineBuilder {
    /// Builds the outlines from a store's index. `large_revisions` lists the revisions that have a large record.
    pub(crate) fn from_index(store: &Store, mut large_revisions: Vec<Revision>) -> Self {
        large_revisions.sort_unstable();
        large_revisions.dedup();
        let is_outlined = |revision: Revision| {
            large_revisions
                .get(large_revisions.partition_point(|large_revision| *large_revision < revision))
                .is_some_and(|large_revision| *large_revision <= revision.next())
        };
        let keys = store.keys.iter().take_while(|_| !large_revisions.is_empty());
        let all_versions = keys.flat_map(|(key, versions)| versions.iter().map(move |version| (version.id(), key, version)));
        let mut outlined_versions: Vec<_> =
            all_versions.filter(|((revision, _), ..)| *revision >= store.first_revision() && is_outlined(*revision)).collect();
        outlined_versions.sort_unstable_by_key(|(version_id, ..)| *version_id);
        let (mut builder, mut scratch) = (Self::default(), Vec::new());
        for ((revision, sub_revision), key, indexed_version) in outlined_versions {
            let Version { create_revision, version, lease, .. } = *indexed_version;
            let view = RecordView {
                is_tombstone: indexed_version.is_delete(),
                revision,
                sub_revision,
                create_revision,
                version,
                lease,
                key,
                value: &[],
            };
            builder.add(revision, Record::new(view, &mut scratch).bytes(), indexed_version.record_bytes());
        }
        builder
    }

    /// Adds the next record in revision order. `header` is its encoding without the value.
    pub(crate) fn add(&mut self, revision: Revision, header: &[u8], record_bytes: usize) {
        if revision != self.current_headers.revision {
            self.close_revision();
            self.current_headers.revision = revision;
        }
        self.current_headers.bytes.extend_from_slice(header);
        self.current_headers.header_ends.push(self.current_headers.bytes.len());
        self.current_headers.records_bytes += record_bytes;
    }

    /// Returns the outlines of the revisions below `end`.
    pub(crate) fn finish(mut self, end: Revision) -> BTreeMap<Revision, RevisionRecords> {
        self.close_revision();
        self.outlines.split_off(&end);
        self.outlines
    }

    fn close_revision(&mut self) {
        if self.current_headers.records_bytes > OUTLINE_RECORD_BYTES_MIN * self.current_headers.header_ends.len() {
            for headers in [&self.previous_headers, &self.current_headers].into_iter().filter(|headers| !headers.header_ends.is_empty()) {
                self.outlines.entry(headers.revision).or_insert_with(|| headers.to_outline());
            }
        }
        std::mem::swap(&mut self.previous_headers, &mut self.current_headers);
        self.current_headers.bytes.clear();
        self.current_headers.header_ends.clear();
        self.current_headers.records_bytes = 0;
    }
}

impl RecordHeaders {
    fn to_outline(&self) -> RevisionRecords {
        let spans = [&0].into_iter().chain(&self.header_ends).zip(&self.header_ends);
        RevisionRecords::new(&spans.map(|(&start, &end)| Record::from_validated(&self.bytes[start..end])).collect::<Vec<_>>())
    }
}
