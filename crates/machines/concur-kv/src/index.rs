//! The in-memory index: all keys in order, with the metadata of their versions but without values.
//!
//! Only the index must stay in memory for every key, so it is packed. Adjacent keys share a leaf, which has one buffer for their bytes and
//! one for their newest versions. An ordered map finds the leaf. A key with a single version needs no allocation of its own.
//!
//! A full leaf is split in half, unless keys arrive in a *run*: each directly after the previous one. A run fills whole leaves, each
//! allocated once.

mod key;
mod reverse;

use self::key::{Fence, compare_keys, prefetch};
use crate::hash::hash;
use crate::record::{RECORD_OVERHEAD_BYTES, RecordView};
use crate::{LeaseId, Record, Revision};
use concur_base::Malformed;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

/// A leaf that exceeds either limit is split.
const LEAF_KEYS_MAX: usize = 64;
const LEAF_BYTES_MAX: usize = 16 << 10;
/// The number of keys by which a leaf's capacity grows. Doubling would leave a quarter of the index unused.
const GROWTH_KEYS: usize = 8;
/// A run of this length is expected to continue.
const RUN_KEYS_MIN: usize = 16;

/// The index's metadata for a [`Record`].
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
    pub(crate) sub_revision: u32,
    pub(crate) record_bytes: u32,
}

impl Version {
    pub(crate) fn from_record(record: &[u8], view: &RecordView<'_>, serial: u64) -> Self {
        let (revision, create_revision, version, lease) = (view.revision, view.create_revision, view.version, view.lease);
        let (sub_revision, record_bytes) = (view.sub_revision as u32, record.len() as u32);
        Self { revision, create_revision, version, lease, hash: hash(record), serial, sub_revision, record_bytes }
    }

    /// Its contribution to the digest of the live keys, while it is its key's latest version.
    pub(crate) fn live_hash(&self) -> u64 {
        if self.is_delete() { 0 } else { self.hash }
    }

    pub(crate) fn is_delete(&self) -> bool {
        self.version == 0
    }

    /// The version id: the revision and the sub-revision.
    pub(crate) fn id(&self) -> (Revision, u64) {
        (self.revision, u64::from(self.sub_revision))
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.record_bytes as usize
    }

    /// The length of the value. This version of `key` must not be a tombstone.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> usize {
        let numbers = [self.revision.0, i64::from(self.sub_revision), self.create_revision.0, self.version, self.lease.0];
        Record::value_bytes(self.record_bytes(), numbers, key.len())
    }

    /// Its contribution to the size of the live keys, while it is its key's latest version.
    pub(crate) fn live_bytes(&self) -> u64 {
        if self.is_delete() { 0 } else { self.size_bytes() }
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
    older_versions: Option<Box<OlderVersions>>,
}

/// All versions but the newest, in revision order.
#[derive(Debug)]
struct OlderVersions(VecDeque<Version>);

impl Versions {
    fn push(&mut self, version: Version) {
        let previous_version = std::mem::replace(&mut self.latest, version);
        let older = &mut self.older_versions.get_or_insert_with(|| Box::new(OlderVersions(VecDeque::new()))).0;
        if older.len() == older.capacity() {
            older.reserve_exact(1 + older.len() / 2);
        }
        older.push_back(previous_version);
    }

    /// The newest version that is not newer than `revision`.
    pub(crate) fn at_revision(&self, revision: Revision) -> Option<&Version> {
        self.latest_up_to((revision, u64::MAX))
    }

    /// The version at a revision or in the current state, if the key is live there.
    #[inline]
    pub(crate) fn live_at(&self, revision: Option<Revision>) -> Option<&Version> {
        revision.map_or(Some(&self.latest), |revision| self.at_revision(revision)).filter(|version| !version.is_delete())
    }

    /// The version with exactly this id.
    pub(crate) fn find(&self, version_id: (Revision, u64)) -> Option<&Version> {
        self.latest_up_to(version_id).filter(|version| version.id() == version_id)
    }

    /// The version that precedes the one with this id.
    pub(crate) fn before(&self, (revision, sub_revision): (Revision, u64)) -> Option<&Version> {
        match sub_revision.checked_sub(1) {
            Some(previous_sub_revision) => self.latest_up_to((revision, previous_sub_revision)),
            None => self.at_revision(Revision(revision.0 - 1)),
        }
    }

    fn latest_up_to(&self, version_id: (Revision, u64)) -> Option<&Version> {
        if self.latest.id() <= version_id {
            return Some(&self.latest);
        }
        let older = &self.older_versions.as_ref()?.0;
        older.get(older.partition_point(|version| version.id() <= version_id).checked_sub(1)?)
    }

    /// Removes the oldest version if it is older than `bound` and not the only one.
    pub(crate) fn pop_before(&mut self, bound: (Revision, u64)) -> Option<Version> {
        let older = &mut self.older_versions.as_mut()?.0;
        if older.front()?.id() >= bound {
            return None;
        }
        let oldest = older.pop_front();
        if older.is_empty() {
            self.older_versions = None;
        }
        oldest
    }

    /// The versions after this id, oldest first.
    pub(crate) fn after(&self, version_id: (Revision, u64)) -> impl Iterator<Item = &Version> {
        let is_skipped = move |version: &Version| version.id() <= version_id;
        let older = self.older_versions.iter().flat_map(move |older| older.0.range(older.0.partition_point(is_skipped)..));
        older.chain(Some(&self.latest).filter(|latest| !is_skipped(latest)))
    }

    /// All retained versions, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Version> {
        self.older_versions.iter().flat_map(|older| &older.0).chain([&self.latest])
    }
}

/// Keys and their versions.
#[derive(Debug)]
pub(crate) struct Index {
    /// Leaf ids by their lower bound. The first leaf's bound is empty, so every key has a leaf.
    leaf_ids: BTreeMap<Fence, usize>,
    leaves: Vec<Leaf>,
    free_leaf_ids: Vec<usize>,
    /// The most recently modified leaf. Adjacent keys are often written together.
    last_leaf_id: usize,
    insert_run: InsertRun,
}

/// The insert position of a run's next key, and the run's length. This is a hint: removals do not update it.
#[derive(Debug, Default)]
struct InsertRun {
    leaf_id: usize,
    position: usize,
    key_count: usize,
}

#[derive(Debug, Default)]
struct Leaf {
    /// The lower bound of the next leaf; `None` for the last leaf.
    upper_bound: Option<Box<[u8]>>,
    key_buffer: Vec<u8>,
    /// Where each key ends in `key_buffer`.
    key_ends: Vec<u32>,
    versions: Vec<Versions>,
}

impl Index {
    pub(crate) fn new() -> Self {
        Self {
            leaf_ids: BTreeMap::from([(Fence::from(&[][..]), 0)]),
            leaves: vec![Leaf::default()],
            free_leaf_ids: Vec::new(),
            last_leaf_id: 0,
            insert_run: InsertRun::default(),
        }
    }

    /// The number of keys, including deleted ones. It visits every leaf.
    pub(crate) fn len(&self) -> usize {
        self.leaves.iter().map(|leaf| leaf.key_ends.len()).sum()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Versions> {
        let (leaf, search_result) = self.find(key);
        search_result.ok().map(|position| &leaf.versions[position])
    }

    /// The entry of a record, unless a compaction or an erasure has removed it.
    pub(crate) fn find_version(&self, record: &Record) -> Option<&Version> {
        self.get(record.key())?.find(record.version_id())
    }

    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Versions> {
        let leaf = self.leaf_mut(key);
        leaf.find(key).ok().map(|position| &mut leaf.versions[position])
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
            Ok((leaf_id, position)) => {
                let versions = &mut self.leaves[leaf_id].versions[position];
                let previous_version = versions.latest;
                let next_version = make_version(Some(&previous_version));
                if keeps_older {
                    versions.push(next_version)
                } else {
                    versions.latest = next_version
                }
                Some(previous_version)
            }
            Err(position) => {
                self.insert(position, key, Versions { latest: make_version(None), older_versions: None });
                None
            }
        }
    }

    /// Appends a version that sorts after all others by key and id. The index must have been built by appends only. Returns the key's
    /// previous version.
    #[inline]
    pub(crate) fn append(&mut self, key: &[u8], version: &Version) -> Result<Option<Version>, Malformed> {
        let leaf = &mut self.leaves[self.last_leaf_id];
        let end = leaf.key_ends.len();
        if end == 0 || compare_keys(leaf.key(end - 1), key).is_lt() {
            if !leaf.has_capacity(key) {
                self.split_last_leaf(end, key, true);
            }
            self.leaves[self.last_leaf_id].push(key, version);
            return Ok(None);
        }
        let previous_version = leaf.versions[end - 1].latest;
        if leaf.key(end - 1) != key || previous_version.id() >= version.id() {
            return Err(Malformed { what: "version order" });
        }
        leaf.versions[end - 1].push(*version);
        Ok(Some(previous_version))
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Versions> {
        let leaf = self.leaf_mut(key);
        let removed_versions = leaf.remove(leaf.find(key).ok()?);
        // The first leaf is never removed.
        if leaf.key_ends.is_empty() && self.last_leaf_id != 0 {
            let lower_bound = self.search_fences(key).0.to_vec();
            self.free_leaf_ids.extend(self.leaf_ids.remove(&lower_bound[..]));
            self.leaves[self.last_leaf_id] = Leaf::default();
        }
        Some(removed_versions)
    }

    /// The keys from `key` up to `range_end`. As in etcd, an empty end means a single key and `\0` means no upper bound.
    pub(crate) fn range<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Versions)> {
        self.leaves_in(key, range_end)
            .flat_map(|(leaf, positions)| positions.map(|position| (leaf.key(position), &leaf.versions[position])))
    }

    /// The number of keys in a range, including deleted ones. It visits only the leaves.
    pub(crate) fn range_len(&self, key: &[u8], range_end: &[u8]) -> usize {
        self.leaves_in(key, range_end).map(|(_, positions)| positions.len()).sum()
    }

    /// The leaves of a range, each with the positions of its keys in that range.
    fn leaves_in<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> impl Iterator<Item = (&'a Leaf, std::ops::Range<usize>)> {
        let (first_leaf, search_result) = self.find(key);
        let (Ok(start) | Err(start)) = search_result;
        let end_in_leaf = move |leaf: &Leaf| match range_end {
            [] => start + usize::from(search_result.is_ok()),
            [0] => leaf.key_ends.len(),
            end_in_leaf => leaf.find(end_in_leaf).unwrap_or_else(|position| position),
        };
        let later_leaves = (!range_end.is_empty()).then(|| self.leaf_ids.range::<[u8], _>((Excluded(key), Unbounded)));
        let later_leaves =
            later_leaves.into_iter().flatten().take_while(move |(lower_bound, _)| range_end == [0] || &lower_bound[..] < range_end);
        let leaves = std::iter::once((first_leaf, start)).chain(later_leaves.map(|(_, leaf_id)| (&self.leaves[*leaf_id], 0)));
        leaves.map(move |(leaf, start)| (leaf, start..end_in_leaf(leaf)))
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
        let mut skip_through = self.get(from).map(|_| version_id);
        self.range(from, &[0]).all(|(key, Versions { latest, older_versions })| {
            let skip_through = skip_through.take();
            let is_skipped = |version: &Version| skip_through.is_some_and(|version_id| version.id() <= version_id);
            older_versions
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

    /// The key's leaf id and position, or else its insertion point in the leaf that becomes `last_leaf_id`.
    fn find_for_write(&mut self, key: &[u8]) -> Result<(usize, usize), usize> {
        let position = self.leaf_mut(key).find(key)?;

        Ok((self.last_leaf_id, position))
    }

    fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        self.last_leaf_id = self.find_leaf(key);
        &mut self.leaves[self.last_leaf_id]
    }

    fn find_leaf(&self, key: &[u8]) -> usize {
        let last_leaf = &self.leaves[self.last_leaf_id];
        let is_in_last_leaf = !last_leaf.key_ends.is_empty()
            && compare_keys(last_leaf.key(0), key).is_le()
            && last_leaf.upper_bound.as_deref().is_none_or(|upper_bound| compare_keys(key, upper_bound).is_lt());
        if is_in_last_leaf {
            return self.last_leaf_id;
        }
        let leaf_id = self.search_fences(key).1;
        prefetch(&self.leaves[leaf_id].key_ends);
        prefetch(&self.leaves[leaf_id].key_buffer);
        leaf_id
    }

    fn search_fences(&self, key: &[u8]) -> (&[u8], usize) {
        let (lower_bound, leaf_id) = self.leaf_ids.range(..=Fence::from(key)).next_back().expect("every key has a leaf");
        (lower_bound, *leaf_id)
    }

    /// Inserts a key into the leaf `last_leaf_id`.
    fn insert(&mut self, mut position: usize, key: &[u8], versions: Versions) {
        if (self.insert_run.leaf_id, self.insert_run.position) != (self.last_leaf_id, position)
            && std::mem::take(&mut self.insert_run.key_count) >= RUN_KEYS_MIN
        {
            self.leaves[self.insert_run.leaf_id].shrink_to_fit();
        }
        let is_run = self.insert_run.key_count >= RUN_KEYS_MIN;
        while !self.leaves[self.last_leaf_id].has_capacity(key) {
            position = self.split_last_leaf(position, key, is_run);
        }
        let leaf = &mut self.leaves[self.last_leaf_id];
        if leaf.versions.len() == leaf.versions.capacity() {
            leaf.reserve_keys(if is_run { LEAF_KEYS_MAX } else { GROWTH_KEYS }, key.len());
        }
        leaf.insert(position, key, versions);
        self.insert_run = InsertRun { leaf_id: self.last_leaf_id, position: position + 1, key_count: self.insert_run.key_count + 1 };
    }

    /// Splits the leaf `last_leaf_id` for a key whose insertion point is `position`. Returns the insertion point in the leaf that
    /// `last_leaf_id` names afterwards.
    fn split_last_leaf(&mut self, position: usize, key: &[u8], is_run: bool) -> usize {
        let (leaf_id, leaf) = (self.last_leaf_id, &mut self.leaves[self.last_leaf_id]);
        let split_position = if is_run || leaf.key_ends.len() == 1 { position } else { leaf.key_ends.len() / 2 };
        let upper_leaf = leaf.split_off(split_position);
        let is_in_upper = position > split_position || upper_leaf.key_ends.is_empty();
        let lower_bound: Box<[u8]> = if upper_leaf.key_ends.is_empty() { key } else { upper_leaf.key(0) }.into();
        leaf.upper_bound = Some(lower_bound.clone());
        if is_in_upper || !is_run {
            leaf.shrink_to_fit();
        }
        self.add_leaf(&lower_bound, upper_leaf);
        if is_in_upper {
            return position - split_position;
        }
        self.last_leaf_id = leaf_id;
        position
    }

    fn add_leaf(&mut self, lower_bound: &[u8], leaf: Leaf) {
        self.last_leaf_id = self.free_leaf_ids.pop().unwrap_or(self.leaves.len());
        self.leaf_ids.insert(lower_bound.into(), self.last_leaf_id);
        if let Some(free_leaf) = self.leaves.get_mut(self.last_leaf_id) { *free_leaf = leaf } else { self.leaves.push(leaf) }
    }
}

impl Leaf {
    fn key_start(&self, position: usize) -> usize {
        position.checked_sub(1).map_or(0, |previous_position| self.key_ends[previous_position] as usize)
    }

    #[inline]
    fn key(&self, position: usize) -> &[u8] {
        &self.key_buffer[self.key_start(position)..self.key_ends[position] as usize]
    }

    /// The key's position, or else its insertion point.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.key_ends.len());
        if high > 0 && compare_keys(self.key(high - 1), key).is_lt() {
            return Err(high); // Keys often arrive in order.
        }
        while low < high {
            let middle = low.midpoint(high);
            match compare_keys(self.key(middle), key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    fn has_capacity(&self, key: &[u8]) -> bool {
        self.key_ends.is_empty() || (self.key_ends.len() < LEAF_KEYS_MAX && self.key_buffer.len() + key.len() <= LEAF_BYTES_MAX)
    }

    /// Reserves capacity for more keys of the given length, up to the leaf's limits.
    fn reserve_keys(&mut self, key_count: usize, key_bytes: usize) {
        let key_count = key_count
            .min(LEAF_KEYS_MAX - self.key_ends.len())
            .min(LEAF_BYTES_MAX.saturating_sub(self.key_buffer.len()) / key_bytes.max(1))
            .max(1);
        self.versions.reserve_exact(key_count);
        self.key_ends.reserve_exact(key_count);
        self.key_buffer.reserve_exact(key_count * key_bytes);
    }

    /// Appends a key above all others, and reserves capacity for more.
    #[inline]
    fn push(&mut self, key: &[u8], version: &Version) {
        if self.versions.len() == self.versions.capacity() {
            self.reserve_keys(LEAF_KEYS_MAX, key.len());
        }
        self.key_buffer.extend_from_slice(key);
        self.key_ends.push(self.key_buffer.len() as u32);
        self.versions.push(Versions { latest: *version, older_versions: None });
    }

    fn insert(&mut self, position: usize, key: &[u8], versions: Versions) {
        let (start, end) = (self.key_start(position), self.key_buffer.len());
        self.key_buffer.reserve_exact(key.len());
        self.key_buffer.extend_from_slice(key);
        if start < end {
            self.key_buffer.copy_within(start..end, start + key.len());
            self.key_buffer[start..start + key.len()].copy_from_slice(key);
        }
        self.key_ends.insert(position, start as u32);
        self.key_ends[position..].iter_mut().for_each(|end| *end += key.len() as u32);
        self.versions.insert(position, versions);
    }

    fn remove(&mut self, position: usize) -> Versions {
        let length = self.key_buffer.drain(self.key_start(position)..self.key_ends[position] as usize).len() as u32;
        self.key_ends.remove(position);
        self.key_ends[position..].iter_mut().for_each(|end| *end -= length);
        let removed_versions = self.versions.remove(position);
        if self.versions.capacity() > 2 * self.versions.len() + GROWTH_KEYS {
            *self = self.split_off(0);
        }
        removed_versions
    }

    /// Releases unused capacity if the saving is worth a copy.
    fn shrink_to_fit(&mut self) {
        if self.versions.capacity() > self.versions.len() + GROWTH_KEYS / 2 {
            *self = self.split_off(0);
        } else if self.key_buffer.capacity() > self.key_buffer.len() + self.key_buffer.len() / 8 {
            self.key_buffer = self.key_buffer.to_vec();
        }
    }

    /// Moves the keys from `position` on into exactly sized buffers. Shrinking in place is not enough: an allocator need not reclaim the
    /// difference.
    fn split_off(&mut self, position: usize) -> Self {
        let start = self.key_start(position);
        let key_buffer = self.key_buffer[start..].to_vec();
        self.key_buffer.truncate(start);
        Self {
            upper_bound: self.upper_bound.take(),
            key_buffer,
            key_ends: self.key_ends.drain(position..).map(|end| end - start as u32).collect(),
            versions: self.versions.drain(position..).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::Rng;

    #[test]
    fn sequential_inserts_waste_little_capacity() {
        for run_length in [1, 10, 17, 40, 65, 128, 200, 20_000] {
            let (mut index, mut rng) = (Index::new(), Rng::new(run_length));
            let mut keys = Vec::new();
            for run_prefix in (0..20_000 / run_length).map(|_| rng.next_u64()) {
                keys.extend((0..run_length).map(|position| [run_prefix.to_be_bytes(), position.to_be_bytes()].concat()));
            }
            let (revision, lease) = (Revision(1), LeaseId::NONE);
            let version =
                Version { revision, create_revision: revision, version: 1, lease, hash: 0, serial: 0, sub_revision: 0, record_bytes: 0 };
            assert!(keys.iter().all(|key| index.write(key, true, |_| version).is_none()));
            keys.sort();
            assert!(index.iter().map(|(key, _)| key).eq(&keys));
            assert!(keys.iter().all(|key| index.get(key).is_some()));
            let capacity: usize = index.leaves.iter().map(|leaf| leaf.versions.capacity()).sum();
            assert!(capacity < keys.len() * 11 / 10, "runs of {run_length}: capacity {capacity}");
            assert!(index.leaves.len() < keys.len() / 30, "runs of {run_length}: {} leaves", index.leaves.len());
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
                let version =
                    Version { revision, create_revision: revision, version: 1, lease, hash: 0, serial, sub_revision: 0, record_bytes: 0 };
                assert_eq!(
                    index.write(&key, false, |_| version).map(|previous_version| previous_version.serial),
                    model.insert(key, serial)
                );
            } else {
                assert_eq!(index.remove(&key).map(|versions| versions.latest.serial), model.remove(&key));
            }
            if serial % 50 == 0 {
                let key = random_key(&mut rng);
                for end in [vec![], vec![0], random_key(&mut rng)] {
                    let is_in_range =
                        |other: &[u8]| if end.is_empty() { other == key } else { other >= &key[..] && (end == [0] || other < &end[..]) };
                    let expected = model.iter().map(|(key, serial)| (&key[..], *serial)).filter(|(key, _)| is_in_range(key));
                    assert!(index.range(&key, &end).map(|(key, versions)| (key, versions.latest.serial)).eq(expected), "{serial}");
                }
            }
        }
        model.keys().for_each(|key| drop(index.remove(key)));
        assert_eq!(index.leaf_ids.len(), 1);
    }
}
