//! The stored index reader, which merges the parts and the tail into a store's index in key order.
//!
//! Three checks tie the result to the stored state. Each part has a hash. The version ids merged from the parts must have the same count
//! and hash as the state keys. The first version merged from each part is compared with its record.

use super::part::{Part, PartId, ScanPosition};
use super::tail::{SortedTail, Tail};
use super::version_set::{SetDigest, VersionSet};
use super::writer::{IndexWriter, list_keys};
use crate::index::Version;
use crate::outline::OutlineBuilder;
use crate::record::RecordView;
use crate::startup_scan::{CacheWindow, try_scan};
use crate::state_key::{RECORD_PREFIX, parse_version_id, state_key};
use crate::store::OUTLINE_RECORD_BYTES_MIN;
use crate::store_builder::StoreBuilder;
use crate::{Config, Kv, Ordering, Revision};
use concur_base::{Corrupt, Malformed, StoredState};
use std::sync::Arc;

/// A longer tail is rejected if it is most of the store, because sorting it would take more memory than the index itself.
const LONG_TAIL_VERSIONS_MIN: u32 = 4 << 20;

/// Loads a store from its stored index. Returns `None` if the index has no complete round.
pub(crate) fn load(config: Config, stored_state: &Arc<dyn StoredState>, index: &dyn StoredState) -> Result<Option<Kv>, Corrupt> {
    let ids = list_keys(index)?
        .iter()
        .map(|key| PartId::from_key(key))
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| invalid_index_error("a key is not a part id"))?;
    let Some(round_end) = ids.iter().position(|id| id.is_last_in_round) else { return Ok(None) };
    let (older_round, newer_round) = ids.split_at(round_end + 1);
    if !ids.is_sorted_by(|a, b| a.next() == PartId { is_last_in_round: false, ..*b }) || newer_round.iter().any(|id| id.is_last_in_round) {
        return Err(invalid_index_error("the parts are not consecutive"));
    }
    let base_revision = Part::open(&index.get(&older_round[0].key())?.unwrap_or_default())?.revision;

    let mut builder = StoreBuilder::new(config);
    builder.kv.store.values.stored_state = Some(stored_state.clone());
    try_scan(
        stored_state.as_ref(),
        &[],
        |key, value| if key < &[RECORD_PREFIX][..] { builder.add_entry(key, value).map(|_| true) } else { Ok(false) },
    )?;
    if base_revision > builder.kv.store.revision {
        return Err(invalid_index_error("it is ahead of the stored state"));
    }
    let key_scan = scan_record_keys(&mut builder, stored_state.as_ref(), base_revision)?;
    let (mut tail, mut window) = (Tail::with_capacity(key_scan.tail_count), CacheWindow::new(stored_state.cache_bytes_max()));
    try_scan(stored_state.as_ref(), &state_key(Ordering::Total, &[], (base_revision.next(), 0)), |key, record| {
        let (view, version) = builder.check_record(key, record)?;
        tail.push(view.key, version);
        window.add(key, record, version.serial, builder.boundary);
        Ok(true)
    })?;

    let (merged_digest, samples, large_revisions, parts) = Default::default();
    let mut merge = IndexMerge {
        output: MergeOutput { builder, large_revisions },
        base_revision,
        key_scan,
        tail: tail.into_sorted(),
        merged_digest,
        samples,
        parts,
    };
    merge.merge_round(index, newer_round, None)?;
    merge.merge_round(index, older_round, merge.parts.last().map(|(_, last_position)| last_position.clone()))?;
    merge.merge_tail_while(|_| true)?;
    merge.verify(stored_state.as_ref())?;

    let IndexMerge { output: MergeOutput { mut builder, large_revisions }, key_scan, mut parts, .. } = merge;
    builder.outline_builder = OutlineBuilder::from_index(&builder.kv.store, large_revisions);
    window.load(&mut builder, stored_state.as_ref())?;
    let mut kv = builder.finish()?;
    parts.sort_by_key(|(id, _)| *id);
    kv.index_writer = Some(IndexWriter::resume(parts, key_scan.tail_count.into(), &kv.store));
    Ok(Some(kv))
}

/// The result of scanning the keys of all stored records.
#[derive(Default)]
struct KeyScan {
    /// The digest of the version ids up to the base.
    expected_digest: SetDigest,
    /// The ids up to the base that are below the compacted revision. No other version can have been removed.
    surviving_ids: VersionSet,
    /// The number of versions above the base.
    tail_count: u32,
}

/// Scans the keys of all records, and assigns serial numbers to those up to the base.
fn scan_record_keys(builder: &mut StoreBuilder, stored_state: &dyn StoredState, base_revision: Revision) -> Result<KeyScan, Corrupt> {
    let (mut key_scan, mut failure) = (KeyScan::default(), None);
    let mut add_key = |key: &[u8]| {
        let version_id = parse_version_id(key)
            .filter(|version_id| version_id.0.0 > 0)
            .ok_or_else(|| Corrupt::new("stored state: malformed record key"))?;
        if version_id.0 > base_revision {
            let is_short = |tail_count: &u32| u64::from(*tail_count) <= key_scan.expected_digest.count.max(LONG_TAIL_VERSIONS_MIN.into());
            key_scan.tail_count = key_scan
                .tail_count
                .checked_add(1)
                .filter(is_short)
                .ok_or_else(|| invalid_index_error("it covers too little of the stored state"))?;
            return Ok(());
        }
        builder.assign_serial(version_id.0)?;
        key_scan.expected_digest.add(version_id);
        if version_id.0 < builder.kv.store.compacted_revision {
            key_scan.surviving_ids.push(version_id);
        }
        Ok(())
    };
    stored_state.scan_keys(&[RECORD_PREFIX], &mut |key| add_key(key).map_err(|error| failure = Some(error)).is_ok())?;
    key_scan.surviving_ids.build_buckets();
    failure.map_or(Ok(key_scan), Err)
}

struct IndexMerge {
    output: MergeOutput,
    base_revision: Revision,
    key_scan: KeyScan,
    tail: SortedTail,
    /// The digest of the version ids merged from parts.
    merged_digest: SetDigest,
    samples: Vec<(Vec<u8>, Version)>,
    parts: Vec<(PartId, ScanPosition)>,
}

/// The output of the merge.
struct MergeOutput {
    builder: StoreBuilder,
    /// The revisions that have a large record.
    large_revisions: Vec<Revision>,
}

impl IndexMerge {
    /// Merges the parts of one round, skipping the versions up to `skip_through`, which the next round has already covered.
    fn merge_round(&mut self, index: &dyn StoredState, ids: &[PartId], mut skip_through: Option<ScanPosition>) -> Result<(), Corrupt> {
        let Some(first_id) = ids.first() else { return Ok(()) };
        let mut ids = ids.iter();
        try_scan(index, &first_id.key(), |_, bytes| {
            let Some(id) = ids.next() else { return Ok(false) };
            let (part, mut sample) = (Part::open(bytes)?, None);
            if !(self.base_revision..=self.output.builder.kv.store.revision).contains(&part.revision) {
                return Err(invalid_index_error("a part's revision is out of order"));
            }
            let last_position = part.decode(|key, version| {
                skip_through.take_if(|(last_position, version_id)| (key, version.id()) > (&last_position[..], *version_id));
                if skip_through.is_some() || !self.is_retained(version) {
                    return Ok(());
                }
                sample.get_or_insert_with(|| (key.to_vec(), *version));
                self.merged_digest.add(version.id());
                self.merge_tail_while(|tail_key| tail_key < key)?;
                self.output.append(key, version)
            })?;
            self.samples.extend(sample);
            self.parts.push((*id, last_position));
            Ok(self.merged_digest.count <= self.key_scan.expected_digest.count)
        })
    }

    #[inline]
    fn is_retained(&self, version: &Version) -> bool {
        version.revision <= self.base_revision
            && (version.revision >= self.output.builder.kv.store.compacted_revision || self.key_scan.surviving_ids.contains(version.id()))
    }

    #[inline]
    fn merge_tail_while(&mut self, predicate: impl Fn(&[u8]) -> bool) -> Result<(), Malformed> {
        while let Some((key, version)) = self.tail.peek().filter(|(key, _)| predicate(key)) {
            self.output.append(key, version)?;
            self.tail.advance();
        }
        Ok(())
    }

    fn verify(&self, stored_state: &dyn StoredState) -> Result<(), Corrupt> {
        if self.merged_digest != self.key_scan.expected_digest {
            return Err(invalid_index_error("it does not contain each stored record exactly once"));
        }
        for (key, version) in &self.samples {
            let record = stored_state.get(&state_key(Ordering::Total, key, version.id()))?.unwrap_or_default();
            let view = RecordView::decode(&record)?;
            if view.key != key || Version::from_record(&record, &view, version.serial) != *version {
                return Err(invalid_index_error("a sampled version does not match its stored record"));
            }
        }
        Ok(())
    }
}

impl MergeOutput {
    #[inline]
    fn append(&mut self, key: &[u8], version: &Version) -> Result<(), Malformed> {
        let previous = self.builder.kv.store.keys.append(key, version)?;
        self.builder.count_version(version, previous);
        if version.record_bytes() > OUTLINE_RECORD_BYTES_MIN && version.revision >= self.builder.kv.store.first_revision() {
            self.large_revisions.push(version.revision);
        }
        Ok(())
    }
}

fn invalid_index_error(reason: &str) -> Corrupt {
    Corrupt::new(format!("stored index: {reason}"))
}
