//! The in-memory index: all keys in order, with the metadata of their versions but without values.
//!
//! Only the index must stay in memory for every key, so it is packed. Adjacent keys share a leaf, which has one buffer for their bytes and
//! one for their newest versions. An ordered map finds the leaf. A key with a single version needs no allocation of its own.
//!
//! A full leaf is split in half, unless keys arrive in a *run*: each directly after the previous one. A run fills whole leaves, each
//! allocated once.

mod key;

use self::key::{Fence, compare, prefetch};
use crate::hash::hash;
use crate::record::{RECORD_OVERHEAD_BYTES, RecordView};
use crate::{LeaseId, Revision};
use concur_core::Malformed;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

/// A leaf that exceeds either limit is split.
const LEAF_KEYS_MAX: usize = 64;
const LEAF_BYTES_MAX: usize = 16 << 10;
/// The number of keys by which a leaf's capacity grows. Doubling would leave a quarter of the index unused.
const GROWTH_KEYS: usize = 8;
/// A run of this length is expected to continue.
const RUN_KEYS: usize = 16;

/// The index's metadata for a [`Record`](crate::Record).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) revision: Revision,
    pub(crate) create_revision: Revision,
    /// The number of writes since the key was created; 0 for a tombstone.
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
    /// The record's contribution to the digest. It also verifies a record that is read from disk.
    pub(crate) hash: u64,
    /// The record's serial number in [`Values`](crate::values::Values), which differs between replicas. Versions loaded from a stored index
    /// have 0, which no cached record has in that case.
    pub(crate) serial: u64,
    pub(crate) sub: u32,
    pub(crate) record_bytes: u32,
}

impl Version {
    pub(crate) fn from_record(record: &[u8], view: &RecordView<'_>, serial: u64) -> Self {
        let (revision, create_revision, version, lease) = (view.revision, view.create_revision, view.version, view.lease);
        let (sub, record_bytes) = (view.sub as u32, record.len() as u32);
        Self { revision, create_revision, version, lease, hash: hash(record), serial, sub, record_bytes }
    }

    pub(crate) fn is_delete(&self) -> bool {
        self.version == 0
    }

    /// The version id: the revision and the sub-revision.
    pub(crate) fn id(&self) -> (Revision, u64) {
        (self.revision, u64::from(self.sub))
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.record_bytes as usize
    }

    /// The length of the value. This version of `key` must not be a tombstone.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> usize {
        let numbers = [self.revision.0, i64::from(self.sub), self.create_revision.0, self.version, self.lease.0];
        crate::Record::value_bytes(self.record_bytes(), numbers, key.len())
    }

    /// The size that counts towards the quota.
    pub(crate) fn size_bytes(&self) -> u64 {
        u64::from(self.record_bytes) + RECORD_OVERHEAD_BYTES
    }
}

/// The retained versions of one key. The newest is stored inline, since most keys have only one.
#[derive(Debug)]
pub(crate) struct Versions {
    pub(crate) latest: Version,
    older: Option<Box<OlderVersions>>,
}

/// All versions but the newest, in revision order.
#[derive(Debug)]
struct OlderVersions(VecDeque<Version>);

impl Versions {
    fn push(&mut self, version: Version) {
        let previous = std::mem::replace(&mut self.latest, version);
        let older = &mut self.older.get_or_insert_with(|| Box::new(OlderVersions(VecDeque::new()))).0;
        if older.len() == older.capacity() {
            older.reserve_exact(1 + older.len() / 2);
        }
        older.push_back(previous);
    }

    /// The newest version that is not newer than `revision`.
    pub(crate) fn at(&self, revision: Revision) -> Option<&Version> {
        self.latest_up_to((revision, u64::MAX))
    }

    /// The version with exactly this id.
    pub(crate) fn find(&self, version_id: (Revision, u64)) -> Option<&Version> {
        self.latest_up_to(version_id).filter(|version| version.id() == version_id)
    }

    fn latest_up_to(&self, version_id: (Revision, u64)) -> Option<&Version> {
        if self.latest.id() <= version_id {
            return Some(&self.latest);
        }
        let older = &self.older.as_ref()?.0;
        older.get(older.partition_point(|version| version.id() <= version_id).checked_sub(1)?)
    }

    /// Removes the oldest version if it is older than `bound` and not the only one.
    pub(crate) fn pop_before(&mut self, bound: (Revision, u64)) -> Option<Version> {
        let older = &mut self.older.as_mut()?.0;
        if older.front()?.id() >= bound {
            return None;
        }
        let oldest = older.pop_front();
        if older.is_empty() {
            self.older = None;
        }
        oldest
    }

    /// All retained versions, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Version> {
        self.older.iter().flat_map(|older| &older.0).chain([&self.latest])
    }
}

/// Keys and their versions.
#[derive(Debug)]
pub(crate) struct Index {
    /// Leaf ids by their lower bound. The first leaf's bound is empty, so every key has a leaf.
    leaf_ids: BTreeMap<Fence, usize>,
    leaves: Vec<Leaf>,
    free_leaves: Vec<usize>,
    /// The most recently modified leaf. Adjacent keys are often written together.
    last_leaf: usize,
    run: Run,
}

/// The insert position of a run's next key, and the run's length. This is a hint: removals do not update it.
#[derive(Debug, Default)]
struct Run {
    leaf: usize,
    position: usize,
    keys: usize,
}

#[derive(Debug, Default)]
struct Leaf {
    /// The lower bound of the next leaf; `None` for the last leaf.
    upper_bound: Option<Box<[u8]>>,
    bytes: Vec<u8>,
    /// Where each key ends in `bytes`.
    ends: Vec<u32>,
    versions: Vec<Versions>,
}

impl Index {
    pub(crate) fn new() -> Self {
        Self {
            leaf_ids: BTreeMap::from([(Fence::from(&[][..]), 0)]),
            leaves: vec![Leaf::default()],
            free_leaves: Vec::new(),
            last_leaf: 0,
            run: Run::default(),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Versions> {
        let (leaf, found) = self.find(key);
        found.ok().map(|at| &leaf.versions[at])
    }

    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Versions> {
        let leaf = self.leaf_mut(key);
        leaf.find(key).ok().map(|at| &mut leaf.versions[at])
    }

    /// Writes the version that `make_version` derives from the key's latest, and returns the previous version. That version stays in the
    /// index if `keeps_older` is set.
    pub(crate) fn write(
        &mut self,
        key: &[u8],
        keeps_older: bool,
        make_version: impl FnOnce(Option<&Version>) -> Version,
    ) -> Option<Version> {
        match self.find_for_write(key) {
            Ok((number, at)) => {
                let versions = &mut self.leaves[number].versions[at];
                let previous = versions.latest;
                let next = make_version(Some(&previous));
                if keeps_older {
                    versions.push(next)
                } else {
                    versions.latest = next
                }
                Some(previous)
            }
            Err(at) => {
                self.insert(at, key, Versions { latest: make_version(None), older: None });
                None
            }
        }
    }

    /// Appends a version that sorts after all others by key and id. The index must have been built by appends only. Returns whether the key
    /// was live before.
    #[inline]
    pub(crate) fn append(&mut self, key: &[u8], version: &Version) -> Result<bool, Malformed> {
        let leaf = &mut self.leaves[self.last_leaf];
        let end = leaf.ends.len();
        if end == 0 || compare(leaf.key(end - 1), key).is_lt() {
            if !leaf.has_capacity(key) {
                self.split(end, key, true);
            }
            self.leaves[self.last_leaf].push(key, version);
            return Ok(false);
        }
        let previous = leaf.versions[end - 1].latest;
        if leaf.key(end - 1) != key || previous.id() >= version.id() {
            return Err(Malformed { what: "version order" });
        }
        leaf.versions[end - 1].push(*version);
        Ok(!previous.is_delete())
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Versions> {
        let leaf = self.leaf_mut(key);
        let removed = leaf.remove(leaf.find(key).ok()?);
        // The first leaf is never removed.
        if leaf.ends.is_empty() && self.last_leaf != 0 {
            let lower_bound = self.search_fences(key).0.to_vec();
            self.free_leaves.extend(self.leaf_ids.remove(&lower_bound[..]));
            self.leaves[self.last_leaf] = Leaf::default();
        }
        Some(removed)
    }

    /// The keys from `key` up to `range_end`. As in etcd, an empty end means a single key and `\0` means no upper bound.
    pub(crate) fn range<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Versions)> {
        let (first, found) = self.find(key);
        let (Ok(start) | Err(start)) = found;
        let end = move |leaf: &Leaf| match range_end {
            [] => start + usize::from(found.is_ok()),
            [0] => leaf.ends.len(),
            end => leaf.find(end).unwrap_or_else(|at| at),
        };
        let later = (!range_end.is_empty()).then(|| self.leaf_ids.range::<[u8], _>((Excluded(key), Unbounded)));
        let later = later.into_iter().flatten().take_while(move |(lower_bound, _)| range_end == [0] || &lower_bound[..] < range_end);
        let leaves = std::iter::once((first, start)).chain(later.map(|(_, number)| (&self.leaves[*number], 0)));
        leaves.flat_map(move |(leaf, start)| (start..end(leaf)).map(|at| (leaf.key(at), &leaf.versions[at])))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &Versions)> {
        self.range(&[], &[0])
    }

    /// Visits the versions after the given version of `from`, in order of key and id, while `visit` returns true. Returns whether it
    /// reached the end.
    pub(crate) fn scan_after<'a>(
        &'a self,
        from: &'a [u8],
        version_id: (Revision, u64),
        mut visit: impl FnMut(&'a [u8], &Version) -> bool,
    ) -> bool {
        let mut skipped = self.get(from).map(|_| version_id);
        self.range(from, &[0]).all(|(key, Versions { latest, older })| {
            let skipped = skipped.take();
            let is_skipped = |version: &Version| skipped.is_some_and(|version_id| version.id() <= version_id);
            older
                .as_deref()
                .is_none_or(|OlderVersions(older)| older.range(older.partition_point(is_skipped)..).all(|version| visit(key, version)))
                && (is_skipped(latest) || visit(key, latest))
        })
    }

    /// The key's leaf, and the key's position or insertion point in it.
    fn find(&self, key: &[u8]) -> (&Leaf, Result<usize, usize>) {
        let leaf = &self.leaves[self.find_leaf(key)];
        (leaf, leaf.find(key))
    }

    /// The key's leaf number and position, or else its insertion point in the leaf that becomes `last_leaf`.
    fn find_for_write(&mut self, key: &[u8]) -> Result<(usize, usize), usize> {
        let at = self.leaf_mut(key).find(key)?;

        Ok((self.last_leaf, at))
    }

    fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        self.last_leaf = self.find_leaf(key);
        &mut self.leaves[self.last_leaf]
    }

    fn find_leaf(&self, key: &[u8]) -> usize {
        let last = &self.leaves[self.last_leaf];
        let is_in_last_leaf = !last.ends.is_empty()
            && compare(last.key(0), key).is_le()
            && last.upper_bound.as_deref().is_none_or(|below| compare(key, below).is_lt());
        if is_in_last_leaf {
            return self.last_leaf;
        }
        let number = self.search_fences(key).1;
        prefetch(&self.leaves[number].ends);
        prefetch(&self.leaves[number].bytes);
        number
    }

    fn search_fences(&self, key: &[u8]) -> (&[u8], usize) {
        let (lower_bound, number) = self.leaf_ids.range(..=Fence::from(key)).next_back().expect("every key has a leaf");
        (lower_bound, *number)
    }

    /// Inserts a key into `last_leaf`.
    fn insert(&mut self, mut at: usize, key: &[u8], versions: Versions) {
        if (self.run.leaf, self.run.position) != (self.last_leaf, at) && std::mem::take(&mut self.run.keys) >= RUN_KEYS {
            self.leaves[self.run.leaf].trim();
        }
        let is_run = self.run.keys >= RUN_KEYS;
        while !self.leaves[self.last_leaf].has_capacity(key) {
            at = self.split(at, key, is_run);
        }
        let leaf = &mut self.leaves[self.last_leaf];
        if leaf.versions.len() == leaf.versions.capacity() {
            leaf.grow(if is_run { LEAF_KEYS_MAX } else { GROWTH_KEYS }, key.len());
        }
        leaf.insert(at, key, versions);
        self.run = Run { leaf: self.last_leaf, position: at + 1, keys: self.run.keys + 1 };
    }

    /// Splits `last_leaf` for a key whose insertion point is `at`. Returns the insertion point in the new `last_leaf`.
    fn split(&mut self, at: usize, key: &[u8], is_run: bool) -> usize {
        let (number, leaf) = (self.last_leaf, &mut self.leaves[self.last_leaf]);
        let split_at = if is_run || leaf.ends.len() == 1 { at } else { leaf.ends.len() / 2 };
        let upper = leaf.split_off(split_at);
        let is_in_upper = at > split_at || upper.ends.is_empty();
        let lower_bound: Box<[u8]> = if upper.ends.is_empty() { key } else { upper.key(0) }.into();
        leaf.upper_bound = Some(lower_bound.clone());
        if is_in_upper || !is_run {
            leaf.trim();
        }
        self.add_leaf(&lower_bound, upper);
        if is_in_upper {
            return at - split_at;
        }
        self.last_leaf = number;
        at
    }

    fn add_leaf(&mut self, lower_bound: &[u8], leaf: Leaf) {
        self.last_leaf = self.free_leaves.pop().unwrap_or(self.leaves.len());
        self.leaf_ids.insert(lower_bound.into(), self.last_leaf);
        if let Some(unused) = self.leaves.get_mut(self.last_leaf) { *unused = leaf } else { self.leaves.push(leaf) }
    }
}

impl Leaf {
    fn key_start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |previous| self.ends[previous] as usize)
    }

    #[inline]
    fn key(&self, at: usize) -> &[u8] {
        &self.bytes[self.key_start(at)..self.ends[at] as usize]
    }

    /// The key's position, or else its insertion point.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.ends.len());
        if high > 0 && compare(self.key(high - 1), key).is_lt() {
            return Err(high); // Keys often arrive in order.
        }
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.key(middle), key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    fn has_capacity(&self, key: &[u8]) -> bool {
        self.ends.is_empty() || (self.ends.len() < LEAF_KEYS_MAX && self.bytes.len() + key.len() <= LEAF_BYTES_MAX)
    }

    /// Reserves capacity for more keys of the given length, up to the leaf's limits.
    fn grow(&mut self, keys: usize, key_bytes: usize) {
        let keys = keys.min(LEAF_KEYS_MAX - self.ends.len()).min(LEAF_BYTES_MAX.saturating_sub(self.bytes.len()) / key_bytes.max(1)).max(1);
        self.versions.reserve_exact(keys);
        self.ends.reserve_exact(keys);
        self.bytes.reserve_exact(keys * key_bytes);
    }

    /// Appends a key above all others, and reserves capacity for more.
    #[inline]
    fn push(&mut self, key: &[u8], version: &Version) {
        if self.versions.len() == self.versions.capacity() {
            self.grow(LEAF_KEYS_MAX, key.len());
        }
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len() as u32);
        self.versions.push(Versions { latest: *version, older: None });
    }

    fn insert(&mut self, at: usize, key: &[u8], versions: Versions) {
        let (start, end) = (self.key_start(at), self.bytes.len());
        self.bytes.reserve_exact(key.len());
        self.bytes.extend_from_slice(key);
        if start < end {
            self.bytes.copy_within(start..end, start + key.len());
            self.bytes[start..start + key.len()].copy_from_slice(key);
        }
        self.ends.insert(at, start as u32);
        self.ends[at..].iter_mut().for_each(|end| *end += key.len() as u32);
        self.versions.insert(at, versions);
    }

    fn remove(&mut self, at: usize) -> Versions {
        let length = self.bytes.drain(self.key_start(at)..self.ends[at] as usize).len() as u32;
        self.ends.remove(at);
        self.ends[at..].iter_mut().for_each(|end| *end -= length);
        let removed = self.versions.remove(at);
        if self.versions.capacity() > 2 * self.versions.len() + GROWTH_KEYS {
            *self = self.split_off(0);
        }
        removed
    }

    /// Releases unused capacity if the saving is worth a copy.
    fn trim(&mut self) {
        if self.versions.capacity() > self.versions.len() + GROWTH_KEYS / 2 {
            *self = self.split_off(0);
        } else if self.bytes.capacity() > self.bytes.len() + self.bytes.len() / 8 {
            self.bytes = self.bytes.to_vec();
        }
    }

    /// Moves the keys from `at` on into exactly sized buffers. Shrinking in place would not do: an allocator need not reclaim the
    /// difference.
    fn split_off(&mut self, at: usize) -> Self {
        let start = self.key_start(at);
        let bytes = self.bytes[start..].to_vec();
        self.bytes.truncate(start);
        Self {
            upper_bound: self.upper_bound.take(),
            bytes,
            ends: self.ends.drain(at..).map(|end| end - start as u32).collect(),
            versions: self.versions.drain(at..).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::Rng;

    #[test]
    fn sequential_inserts_waste_little_capacity() {
        for length in [1, 10, 17, 40, 65, 128, 200, 20_000] {
            let (mut index, mut rng) = (Index::new(), Rng::new(length));
            let mut keys = Vec::new();
            for run in (0..20_000 / length).map(|_| rng.next_u64()) {
                keys.extend((0..length).map(|at| [run.to_be_bytes(), at.to_be_bytes()].concat()));
            }
            let (revision, lease) = (Revision(1), LeaseId::NONE);
            let version = Version { revision, create_revision: revision, version: 1, lease, hash: 0, serial: 0, sub: 0, record_bytes: 0 };
            assert!(keys.iter().all(|key| index.write(key, true, |_| version).is_none()));
            keys.sort();
            assert!(index.iter().map(|(key, _)| key).eq(&keys));
            assert!(keys.iter().all(|key| index.get(key).is_some()));
            let capacity: usize = index.leaves.iter().map(|leaf| leaf.versions.capacity()).sum();
            assert!(capacity < keys.len() * 11 / 10, "runs of {length}: capacity {capacity}");
            assert!(index.leaves.len() < keys.len() / 30, "runs of {length}: {} leaves", index.leaves.len());
        }
    }

    #[test]
    fn index_matches_btree_map_while_growing_and_shrinking() {
        let (mut index, mut model, mut rng) = (Index::new(), BTreeMap::new(), Rng::new(3));
        let random_key = |rng: &mut Rng| {
            let number = rng.below(1500);
            number.to_string().repeat(if number.is_multiple_of(200) { 6000 } else { 1 }).into_bytes()
        };
        for serial in 0..30_000 {
            let key = random_key(&mut rng);
            if rng.chance(if serial / 7500 % 2 == 0 { 800_000 } else { 10_000 }) {
                let (revision, lease) = (Revision(1), LeaseId::NONE);
                let version = Version { revision, create_revision: revision, version: 1, lease, hash: 0, serial, sub: 0, record_bytes: 0 };
                assert_eq!(index.write(&key, false, |_| version).map(|previous| previous.serial), model.insert(key, serial));
            } else {
                assert_eq!(index.remove(&key).map(|versions| versions.latest.serial), model.remove(&key));
            }
            if serial % 50 == 0 {
                let key = random_key(&mut rng);
                for end in [vec![], vec![0], random_key(&mut rng)] {
                    let within =
                        |other: &[u8]| if end.is_empty() { other == key } else { other >= &key[..] && (end == [0] || other < &end[..]) };
                    let expected = model.iter().map(|(key, serial)| (&key[..], *serial)).filter(|(key, _)| within(key));
                    assert!(index.range(&key, &end).map(|(key, versions)| (key, versions.latest.serial)).eq(expected), "{serial}");
                }
            }
        }
        model.keys().for_each(|key| drop(index.remove(key)));
        assert_eq!(index.leaf_ids.len(), 1);
    }
}
