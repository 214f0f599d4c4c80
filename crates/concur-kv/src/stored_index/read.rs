//! Reading the stored index: parts and tail are merged into a store's index, in order of key.
//!
//! Three checks tie the result to the image: each part has a hash; the places taken from the parts add up to the same count and hash as
//! the image's keys; and the first version taken from each part is compared with its record.

use super::part::{Part, PartId, Position};
use super::places::{Places, Tally};
use super::tail::{Sorted, Tail};
use super::write::{IndexWriter, keys_of};
use crate::image_key::{RECORD, image_key, place_of};
use crate::index::Version;
use crate::load::Loading;
use crate::outline::Outlining;
use crate::record::View;
use crate::scan::{Recent, try_scan};
use crate::store::OUTLINED_BYTES;
use crate::{Config, Kv, Ordering, Revision};
use concur_core::{Corrupt, Malformed, StoredImage};
use std::sync::Arc;

/// A longer tail is refused if it is most of the store: sorting it would take more memory than the index does.
const LONG_TAIL_VERSIONS: u32 = 4 << 20;

/// The store of an image, by its stored index. `None` if that has no whole round.
pub(crate) fn read(config: Config, image: &Arc<dyn StoredImage>, index: &dyn StoredImage) -> Result<Option<Kv>, Corrupt> {
    let ids = keys_of(index)?.iter().map(|key| PartId::of(key)).collect::<Option<Vec<_>>>().ok_or_else(|| refused("a key of no part"))?;
    let Some(end) = ids.iter().position(|id| id.ends_round) else { return Ok(None) };
    let (older, newer) = ids.split_at(end + 1);
    if !ids.is_sorted_by(|a, b| a.next() == PartId { ends_round: false, ..*b }) || newer.iter().any(|id| id.ends_round) {
        return Err(refused("the parts do not follow each other"));
    }
    let base = Part::open(&index.get(&older[0].key())?.unwrap_or_default())?.taken;

    let mut loading = Loading::new(config);
    loading.kv.store.values.stored = Some(image.clone());
    try_scan(image.as_ref(), &[], |key, value| if key < &[RECORD][..] { loading.take(key, value).map(|_| true) } else { Ok(false) })?;
    if base > loading.kv.store.revision {
        return Err(refused("it is ahead of the image"));
    }
    let listed = list(&mut loading, image.as_ref(), base)?;
    let (mut tail, mut recent) = (Tail::with_capacity(listed.tail), Recent::new(image.cache_bytes_max()));
    try_scan(image.as_ref(), &image_key(Ordering::Total, &[], (base.next(), 0)), |key, record| {
        let (view, version) = loading.check(key, record)?;
        tail.push(view.key, version);
        recent.add(key, record, version.serial, loading.boundary);
        Ok(true)
    })?;

    let (taken, samples, large, parts) = Default::default();
    let mut merge = Merge { built: Built { loading, large }, base, listed, tail: tail.sorted(), taken, samples, parts };
    merge.round(index, newer, None)?;
    merge.round(index, older, merge.parts.last().map(|(_, last)| last.clone()))?;
    merge.tail_while(|_| true)?;
    merge.verify(image.as_ref())?;

    let Merge { built: Built { mut loading, large }, listed, mut parts, .. } = merge;
    loading.outlining = Outlining::of_index(&loading.kv.store, large);
    recent.hold(&mut loading, image.as_ref())?;
    let mut kv = loading.end()?;
    parts.sort_by_key(|(id, _)| *id);
    kv.index_writer = Some(IndexWriter::resumed(parts, listed.tail.into(), &kv.store));
    Ok(Some(kv))
}

/// What the keys of an image say.
#[derive(Default)]
struct Listed {
    /// The places up to the base.
    expected: Tally,
    /// Those of them below the compacted revision. No other version can have been removed.
    left: Places,
    /// How many places are above the base.
    tail: u32,
}

/// Goes through the keys of all records, and numbers those up to the base.
fn list(loading: &mut Loading, image: &dyn StoredImage, base: Revision) -> Result<Listed, Corrupt> {
    let (mut listed, mut failure) = (Listed::default(), None);
    let mut add = |key: &[u8]| {
        let place = place_of(key).filter(|place| place.0.0 > 0).ok_or_else(|| Corrupt::new("image: a key of no kind"))?;
        if place.0 > base {
            let is_short = |tail: &u32| u64::from(*tail) <= listed.expected.count.max(LONG_TAIL_VERSIONS.into());
            listed.tail = listed.tail.checked_add(1).filter(is_short).ok_or_else(|| refused("it lacks most of the image"))?;
            return Ok(());
        }
        loading.number(place.0)?;
        listed.expected.add(place);
        if place.0 < loading.kv.store.compacted {
            listed.left.push(place);
        }
        Ok(())
    };
    image.scan_keys(&[RECORD], &mut |key| add(key).map_err(|why| failure = Some(why)).is_ok())?;
    listed.left.seal();
    failure.map_or(Ok(listed), Err)
}

struct Merge {
    built: Built,
    base: Revision,
    listed: Listed,
    tail: Sorted,
    /// The places that were taken from parts.
    taken: Tally,
    samples: Vec<(Vec<u8>, Version)>,
    parts: Vec<(PartId, Position)>,
}

/// What the merge has put out.
struct Built {
    loading: Loading,
    /// The revisions that have a large record.
    large: Vec<Revision>,
}

impl Merge {
    /// Takes the parts of one round, without the versions up to a position that the next round has `passed`.
    fn round(&mut self, index: &dyn StoredImage, ids: &[PartId], mut passed: Option<Position>) -> Result<(), Corrupt> {
        let Some(first) = ids.first() else { return Ok(()) };
        let mut ids = ids.iter();
        try_scan(index, &first.key(), |_, bytes| {
            let Some(id) = ids.next() else { return Ok(false) };
            let (part, mut sample) = (Part::open(bytes)?, None);
            if !(self.base..=self.built.loading.kv.store.revision).contains(&part.taken) {
                return Err(refused("a part's revision is out of order"));
            }
            let last = part.decode(|key, version| {
                passed.take_if(|(last, place)| (key, version.place()) > (&last[..], *place));
                if passed.is_some() || !self.wants(version) {
                    return Ok(());
                }
                sample.get_or_insert_with(|| (key.to_vec(), *version));
                self.taken.add(version.place());
                self.tail_while(|newer| newer < key)?;
                self.built.append(key, version)
            })?;
            self.samples.extend(sample);
            self.parts.push((*id, last));
            Ok(self.taken.count <= self.listed.expected.count)
        })
    }

    #[inline]
    fn wants(&self, version: &Version) -> bool {
        version.revision <= self.base
            && (version.revision >= self.built.loading.kv.store.compacted || self.listed.left.contains(version.place()))
    }

    #[inline]
    fn tail_while(&mut self, is_due: impl Fn(&[u8]) -> bool) -> Result<(), Malformed> {
        while let Some((key, version)) = self.tail.peek().filter(|(key, _)| is_due(key)) {
            self.built.append(key, version)?;
            self.tail.advance();
        }
        Ok(())
    }

    fn verify(&self, image: &dyn StoredImage) -> Result<(), Corrupt> {
        if self.taken != self.listed.expected {
            return Err(refused("it does not have each record of the image once"));
        }
        for (key, version) in &self.samples {
            let record = image.get(&image_key(Ordering::Total, key, version.place()))?.unwrap_or_default();
            let view = View::read(&record)?;
            if view.key != key || Version::of(&record, &view, version.serial) != *version {
                return Err(refused("it is of another image"));
            }
        }
        Ok(())
    }
}

impl Built {
    #[inline]
    fn append(&mut self, key: &[u8], version: &Version) -> Result<(), Malformed> {
        let existed = self.loading.kv.store.keys.append(key, version)?;
        self.loading.count(version, existed);
        if version.record_bytes() > OUTLINED_BYTES && version.revision >= self.loading.kv.store.log_first() {
            self.large.push(version.revision);
        }
        Ok(())
    }
}

fn refused(why: &str) -> Corrupt {
    Corrupt::new(format!("stored index: {why}"))
}
