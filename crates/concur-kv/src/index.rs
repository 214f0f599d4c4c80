//! The index: every key in order, and everything about its versions but their values.
//!
//! It is all that has to stay in memory of a key, so it is packed. Neighbouring keys share a leaf: one buffer for their bytes and one for
//! their newest versions. An ordered map finds the leaf. A key with one version costs no allocation of its own.
//!
//! A full leaf is split in half, unless keys come in a *run*, each right after the one before. A run fills whole leaves, each allocated once.

mod key;
mod shortcuts;

use self::key::{Fence, compare, preload, touch};
use self::shortcuts::{Shortcuts, Spot};
use crate::hash::hash;
use crate::record::{RECORD_OVERHEAD_BYTES, View};
use crate::{LeaseId, Revision};
use concur_core::Malformed;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

/// A leaf with more keys, or with more bytes of keys, is split.
const LEAF_KEYS_MAX: usize = 64;
const LEAF_BYTES_MAX: usize = 16 << 10;
/// For how many keys a full leaf makes room. Doubling would leave a quarter of the index unused.
const GROWTH_KEYS: usize = 8;
/// From this length on, a run is expected to go on.
const RUN_KEYS: usize = 16;

/// What the index knows of a [`Record`](crate::Record).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) revision: Revision,
    pub(crate) create: Revision,
    /// How often the key was written since it was created; 0 for a deletion.
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
    /// The record's share of the digest. It also verifies a record that is read from the disk.
    pub(crate) hash: u64,
    /// The record's number in [`Values`](crate::values::Values). It differs between replicas. All versions from a stored index
    /// have 0, which no record in memory has then.
    pub(crate) serial: u64,
    pub(crate) sub: u32,
    pub(crate) record_bytes: u32,
}

impl Version {
    pub(crate) fn of(record: &[u8], view: &View<'_>, serial: u64) -> Self {
        let (revision, create, version, lease) = (view.revision, view.create, view.version, view.lease);
        let (sub, record_bytes) = (view.sub as u32, record.len() as u32);
        Self { revision, create, version, lease, hash: hash(record), serial, sub, record_bytes }
    }

    pub(crate) fn is_delete(&self) -> bool {
        self.version == 0
    }

    /// The revision, and which of its changes this is.
    pub(crate) fn place(&self) -> (Revision, u64) {
        (self.revision, u64::from(self.sub))
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.record_bytes as usize
    }

    /// The length of the value, if this version of `key` is no deletion.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> usize {
        let numbers = [self.revision.0, i64::from(self.sub), self.create.0, self.version, self.lease.0];
        crate::Record::value_bytes(self.record_bytes(), numbers, key.len())
    }

    /// What it counts towards the quota.
    pub(crate) fn size_bytes(&self) -> u64 {
        u64::from(self.record_bytes) + RECORD_OVERHEAD_BYTES
    }
}

/// The versions of one key that are kept. The newest is stored apart, since most keys have only one.
#[derive(Debug)]
pub(crate) struct Versions {
    pub(crate) latest: Version,
    older: Option<Box<Older>>,
}

/// In order of revision.
#[derive(Debug)]
struct Older(VecDeque<Version>);

impl Versions {
    fn push(&mut self, version: Version) {
        let before = std::mem::replace(&mut self.latest, version);
        let older = &mut self.older.get_or_insert_with(|| Box::new(Older(VecDeque::new()))).0;
        if older.len() == older.capacity() {
            older.reserve_exact(1 + older.len() / 2);
        }
        older.push_back(before);
    }

    /// The newest version that is not newer than `revision`.
    pub(crate) fn at(&self, revision: Revision) -> Option<&Version> {
        self.up_to((revision, u64::MAX))
    }

    /// The version that a change made.
    pub(crate) fn made_by(&self, place: (Revision, u64)) -> Option<&Version> {
        self.up_to(place).filter(|version| version.place() == place)
    }

    fn up_to(&self, place: (Revision, u64)) -> Option<&Version> {
        if self.latest.place() <= place {
            return Some(&self.latest);
        }
        let older = &self.older.as_ref()?.0;
        older.get(older.partition_point(|version| version.place() <= place).checked_sub(1)?)
    }

    /// Takes out the oldest version if it is older than `bound` and not the last one.
    pub(crate) fn pop_before(&mut self, bound: (Revision, u64)) -> Option<Version> {
        let older = &mut self.older.as_mut()?.0;
        if older.front()?.place() >= bound {
            return None;
        }
        let oldest = older.pop_front();
        if older.is_empty() {
            self.older = None;
        }
        oldest
    }

    /// All that are kept, oldest first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Version> {
        self.older.iter().flat_map(|older| &older.0).chain([&self.latest])
    }
}

/// Keys and their versions.
#[derive(Debug)]
pub(crate) struct Index {
    /// The number of each leaf, by the least key that it may hold. That of the first is empty, so every key has a leaf.
    numbers: BTreeMap<Fence, usize>,
    leaves: Vec<Leaf>,
    unused: Vec<usize>,
    /// The leaf that was changed last. Neighbouring keys are often written together.
    last: usize,
    run: Run,
    shortcuts: Shortcuts,
}

/// Where the next key of a run would go, and how many came before it. It is a hint: removals do not update it.
#[derive(Debug, Default)]
struct Run {
    leaf: usize,
    at: usize,
    keys: usize,
}

#[derive(Debug, Default)]
struct Leaf {
    /// No later leaf has a key below this one. `None`: there is no later leaf.
    below: Option<Box<[u8]>>,
    bytes: Vec<u8>,
    /// Where each key ends in `bytes`.
    ends: Vec<u32>,
    versions: Vec<Versions>,
}

impl Index {
    pub(crate) fn new() -> Self {
        Self {
            numbers: BTreeMap::from([(Fence::from(&[][..]), 0)]),
            leaves: vec![Leaf::default()],
            unused: Vec::new(),
            last: 0,
            run: Run::default(),
            shortcuts: Shortcuts::default(),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Versions> {
        let (leaf, found) = self.find(key);
        found.ok().map(|at| &leaf.versions[at])
    }

    /// Has the processor load what writes of these keys will touch, all at once.
    pub(crate) fn preload<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        // Each loop follows one more pointer, and is short enough for the processor to run far ahead in it.
        let mut spots = Vec::with_capacity(keys.size_hint().1.unwrap_or(0));
        spots.extend(keys.filter_map(|key| self.shortcuts.get(key)).filter_map(|(number, at)| Some((self.leaves.get(number)?, at))));
        spots.retain(|(leaf, at)| *at < leaf.ends.len());
        let older = || spots.iter().filter_map(|(leaf, at)| leaf.versions[*at].older.as_deref());
        touch(
            spots
                .iter()
                .map(|(leaf, at)| leaf.ends[*at] ^ leaf.versions[*at].latest.record_bytes ^ leaf.versions[*at].latest.revision.0 as u32),
        );
        touch(spots.iter().filter_map(|(leaf, at)| leaf.bytes.get(leaf.start(*at)).copied()));
        touch(older().map(|older| older.0.len() as u32));
        touch(older().filter_map(|older| Some(older.0.back()?.record_bytes)));
    }

    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Versions> {
        let leaf = self.leaf_mut(key);
        leaf.find(key).ok().map(|at| &mut leaf.versions[at])
    }

    /// Gives a key the version that `make` derives from its latest, and returns that one. It stays in the index if `keeps_older`.
    pub(crate) fn write(&mut self, key: &[u8], keeps_older: bool, make: impl FnOnce(Option<&Version>) -> Version) -> Option<Version> {
        match self.find_to_write(key) {
            Ok((number, at)) => {
                let versions = &mut self.leaves[number].versions[at];
                let before = versions.latest;
                let next = make(Some(&before));
                if keeps_older {
                    versions.push(next)
                } else {
                    versions.latest = next
                }
                Some(before)
            }
            Err(at) => {
                self.insert(at, key, Versions { latest: make(None), older: None });
                None
            }
        }
    }

    /// Adds a version above all others, by key and place, to an index that was only appended to. Returns whether the key existed before it.
    #[inline]
    pub(crate) fn append(&mut self, key: &[u8], version: &Version) -> Result<bool, Malformed> {
        let leaf = &mut self.leaves[self.last];
        let end = leaf.ends.len();
        if end == 0 || compare(leaf.key(end - 1), key).is_lt() {
            if !leaf.has_room(key) {
                self.split(end, key, true);
            }
            self.leaves[self.last].push(key, version);
            return Ok(false);
        }
        let before = leaf.versions[end - 1].latest;
        if leaf.key(end - 1) != key || before.place() >= version.place() {
            return Err(Malformed { what: "order of versions" });
        }
        leaf.versions[end - 1].push(*version);
        Ok(!before.is_delete())
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Versions> {
        let leaf = self.leaf_mut(key);
        let removed = leaf.remove(leaf.find(key).ok()?);
        // The first leaf stays.
        if leaf.ends.is_empty() && self.last != 0 {
            let least = self.search(key).0.to_vec();
            self.unused.extend(self.numbers.remove(&least[..]));
            self.leaves[self.last] = Leaf::default();
        }
        Some(removed)
    }

    /// The keys from `key` on, below `range_end`: by etcd's rules, nothing for one key, `\0` for no end.
    pub(crate) fn range<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Versions)> {
        let (first, found) = self.find(key);
        let (Ok(start) | Err(start)) = found;
        let end = move |leaf: &Leaf| match range_end {
            [] => start + usize::from(found.is_ok()),
            [0] => leaf.ends.len(),
            end => leaf.find(end).unwrap_or_else(|at| at),
        };
        let later = (!range_end.is_empty()).then(|| self.numbers.range::<[u8], _>((Excluded(key), Unbounded)));
        let later = later.into_iter().flatten().take_while(move |(least, _)| range_end == [0] || &least[..] < range_end);
        let leaves = std::iter::once((first, start)).chain(later.map(|(_, number)| (&self.leaves[*number], 0)));
        leaves.flat_map(move |(leaf, start)| (start..end(leaf)).map(|at| (leaf.key(at), &leaf.versions[at])))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &Versions)> {
        self.range(&[], &[0])
    }

    /// Shows the versions after a place of the key `from`, by key and place, while `visit` returns true. Returns whether it always did.
    pub(crate) fn walk_after<'a>(
        &'a self,
        from: &'a [u8],
        place: (Revision, u64),
        mut visit: impl FnMut(&'a [u8], &Version) -> bool,
    ) -> bool {
        let mut skipped = self.get(from).map(|_| place);
        self.range(from, &[0]).all(|(key, Versions { latest, older })| {
            let skipped = skipped.take();
            let is_skipped = |version: &Version| skipped.is_some_and(|place| version.place() <= place);
            older.as_deref().is_none_or(|Older(older)| older.range(older.partition_point(is_skipped)..).all(|version| visit(key, version)))
                && (is_skipped(latest) || visit(key, latest))
        })
    }

    /// The key's leaf, and where in it the key is or belongs.
    fn find(&self, key: &[u8]) -> (&Leaf, Result<usize, usize>) {
        if let Some((number, at)) = self.shortcut(key) {
            return (&self.leaves[number], Ok(at));
        }
        let leaf = &self.leaves[self.number(key)];
        (leaf, leaf.find(key))
    }

    /// Where the key is, or where it belongs in the leaf that is last then.
    fn find_to_write(&mut self, key: &[u8]) -> Result<Spot, usize> {
        if let Some(spot) = self.shortcut(key) {
            return Ok(spot);
        }
        let at = self.leaf_mut(key).find(key)?;
        self.shortcuts.set(key, (self.last, at), self.leaves.len());
        Ok((self.last, at))
    }

    #[inline]
    fn shortcut(&self, key: &[u8]) -> Option<Spot> {
        let holds = |leaf: &Leaf, at| at < leaf.ends.len() && compare(leaf.key(at), key).is_eq();
        self.shortcuts.get(key).filter(|&(number, at)| self.leaves.get(number).is_some_and(|leaf| holds(leaf, at)))
    }

    fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        self.last = self.number(key);
        &mut self.leaves[self.last]
    }

    fn number(&self, key: &[u8]) -> usize {
        let last = &self.leaves[self.last];
        let is_there = !last.ends.is_empty()
            && compare(last.key(0), key).is_le()
            && last.below.as_deref().is_none_or(|below| compare(key, below).is_lt());
        if is_there {
            return self.last;
        }
        let number = self.search(key).1;
        preload(&self.leaves[number].ends);
        preload(&self.leaves[number].bytes);
        number
    }

    fn search(&self, key: &[u8]) -> (&[u8], usize) {
        let (least, number) = self.numbers.range(..=Fence::from(key)).next_back().expect("every key has a leaf");
        (least, *number)
    }

    /// Inserts a key into the leaf that was changed last.
    fn insert(&mut self, mut at: usize, key: &[u8], versions: Versions) {
        if (self.run.leaf, self.run.at) != (self.last, at) && std::mem::take(&mut self.run.keys) >= RUN_KEYS {
            self.leaves[self.run.leaf].trim();
        }
        let is_run = self.run.keys >= RUN_KEYS;
        while !self.leaves[self.last].has_room(key) {
            at = self.split(at, key, is_run);
        }
        let leaf = &mut self.leaves[self.last];
        if leaf.versions.len() == leaf.versions.capacity() {
            leaf.grow(if is_run { LEAF_KEYS_MAX } else { GROWTH_KEYS }, key.len());
        }
        leaf.insert(at, key, versions);
        self.run = Run { leaf: self.last, at: at + 1, keys: self.run.keys + 1 };
    }

    /// Splits the leaf that was changed last, for a key that belongs `at` a position in it. Returns its position in the one that is last then.
    fn split(&mut self, at: usize, key: &[u8], is_run: bool) -> usize {
        let (number, leaf) = (self.last, &mut self.leaves[self.last]);
        let cut = if is_run || leaf.ends.len() == 1 { at } else { leaf.ends.len() / 2 };
        let upper = leaf.take_from(cut);
        let goes_up = at > cut || upper.ends.is_empty();
        let least: Box<[u8]> = if upper.ends.is_empty() { key } else { upper.key(0) }.into();
        leaf.below = Some(least.clone());
        if goes_up || !is_run {
            leaf.trim();
        }
        self.add_leaf(&least, upper);
        if goes_up {
            return at - cut;
        }
        self.last = number;
        at
    }

    fn add_leaf(&mut self, least: &[u8], leaf: Leaf) {
        self.last = self.unused.pop().unwrap_or(self.leaves.len());
        self.numbers.insert(least.into(), self.last);
        if let Some(unused) = self.leaves.get_mut(self.last) { *unused = leaf } else { self.leaves.push(leaf) }
    }
}

impl Leaf {
    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    #[inline]
    fn key(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    /// Where the key is, or where it belongs.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.ends.len());
        if high > 0 && compare(self.key(high - 1), key).is_lt() {
            return Err(high); // Keys often come in order.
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

    fn has_room(&self, key: &[u8]) -> bool {
        self.ends.is_empty() || (self.ends.len() < LEAF_KEYS_MAX && self.bytes.len() + key.len() <= LEAF_BYTES_MAX)
    }

    /// Makes room for more keys of a length, as far as a leaf may hold them.
    fn grow(&mut self, keys: usize, key_bytes: usize) {
        let keys = keys.min(LEAF_KEYS_MAX - self.ends.len()).min(LEAF_BYTES_MAX.saturating_sub(self.bytes.len()) / key_bytes.max(1)).max(1);
        self.versions.reserve_exact(keys);
        self.ends.reserve_exact(keys);
        self.bytes.reserve_exact(keys * key_bytes);
    }

    /// Adds a key above all others, and expects more.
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
        let (start, end) = (self.start(at), self.bytes.len());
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
        let length = self.bytes.drain(self.start(at)..self.ends[at] as usize).len() as u32;
        self.ends.remove(at);
        self.ends[at..].iter_mut().for_each(|end| *end -= length);
        let removed = self.versions.remove(at);
        if self.versions.capacity() > 2 * self.versions.len() + GROWTH_KEYS {
            *self = self.take_from(0);
        }
        removed
    }

    /// Gives back the room that is worth a copy.
    fn trim(&mut self) {
        if self.versions.capacity() > self.versions.len() + GROWTH_KEYS / 2 {
            *self = self.take_from(0);
        } else if self.bytes.capacity() > self.bytes.len() + self.bytes.len() / 8 {
            self.bytes = self.bytes.to_vec();
        }
    }

    /// Moves the keys from `at` on into buffers of exactly their size; an allocator need not give back what a buffer shrinks by.
    fn take_from(&mut self, at: usize) -> Self {
        let start = self.start(at);
        let bytes = self.bytes[start..].to_vec();
        self.bytes.truncate(start);
        Self {
            below: self.below.take(),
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
    fn runs_of_any_length_leave_little_room_unused() {
        for length in [1, 10, 17, 40, 65, 128, 200, 20_000] {
            let (mut index, mut rng) = (Index::new(), Rng::new(length));
            let mut keys = Vec::new();
            for run in (0..20_000 / length).map(|_| rng.next_u64()) {
                keys.extend((0..length).map(|at| [run.to_be_bytes(), at.to_be_bytes()].concat()));
            }
            let (revision, lease) = (Revision(1), LeaseId::NONE);
            let version = Version { revision, create: revision, version: 1, lease, hash: 0, serial: 0, sub: 0, record_bytes: 0 };
            assert!(keys.iter().all(|key| index.write(key, true, |_| version).is_none()));
            keys.sort();
            assert!(index.iter().map(|(key, _)| key).eq(&keys));
            assert!(keys.iter().all(|key| index.get(key).is_some()));
            let room: usize = index.leaves.iter().map(|leaf| leaf.versions.capacity()).sum();
            assert!(room < keys.len() * 11 / 10, "runs of {length}: room for {room}");
            assert!(index.leaves.len() < keys.len() / 30, "runs of {length}: {} leaves", index.leaves.len());
        }
    }

    #[test]
    fn index_agrees_with_an_ordered_map_while_it_grows_and_shrinks() {
        let (mut index, mut model, mut rng) = (Index::new(), BTreeMap::new(), Rng::new(3));
        let draw = |rng: &mut Rng| {
            let number = rng.below(1500);
            number.to_string().repeat(if number.is_multiple_of(200) { 6000 } else { 1 }).into_bytes()
        };
        for serial in 0..30_000 {
            let key = draw(&mut rng);
            index.preload([&key[..]].into_iter());
            if rng.chance(if serial / 7500 % 2 == 0 { 800_000 } else { 10_000 }) {
                let (revision, lease) = (Revision(1), LeaseId::NONE);
                let version = Version { revision, create: revision, version: 1, lease, hash: 0, serial, sub: 0, record_bytes: 0 };
                assert_eq!(index.write(&key, false, |_| version).map(|before| before.serial), model.insert(key, serial));
            } else {
                assert_eq!(index.remove(&key).map(|versions| versions.latest.serial), model.remove(&key));
            }
            if serial % 50 == 0 {
                let key = draw(&mut rng);
                for end in [vec![], vec![0], draw(&mut rng)] {
                    let within =
                        |other: &[u8]| if end.is_empty() { other == key } else { other >= &key[..] && (end == [0] || other < &end[..]) };
                    let expected = model.iter().map(|(key, serial)| (&key[..], *serial)).filter(|(key, _)| within(key));
                    assert!(index.range(&key, &end).map(|(key, versions)| (key, versions.latest.serial)).eq(expected), "{serial}");
                }
            }
        }
        model.keys().for_each(|key| drop(index.remove(key)));
        assert_eq!(index.numbers.len(), 1);
    }
}
