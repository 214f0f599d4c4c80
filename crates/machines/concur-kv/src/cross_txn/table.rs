//! `Table` is a map in the stored state that tracks its own changes, size and digest.

use crate::hash::hash;
use crate::record::RECORD_OVERHEAD_BYTES;
use bytes::Bytes;
use concur_base::{Change, Malformed, Wire};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

/// The first byte of every table's state keys. The table's tag and the encoded key follow.
pub(crate) const CROSS_PREFIX: u8 = b'c';

#[derive(Debug)]
pub(super) struct Table<const TAG: u8, K, V> {
    rows: BTreeMap<K, V>,
    changed_keys: BTreeSet<K>,
    pub(super) digest: u64,
    pub(super) size_bytes: u64,
}

impl<const TAG: u8, K: Wire + Ord + Copy, V: Wire> Table<TAG, K, V> {
    pub(super) fn insert(&mut self, key: K, value: &V) {
        self.remove(&key);
        self.changed_keys.insert(key);
        self.load(&key.to_bytes(), &value.to_bytes()).expect("an encoded row decodes");
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.rows.remove(key)?;
        let (digest, size_bytes) = Self::measure(&key.to_bytes(), &value.to_bytes());
        (self.digest, self.size_bytes) = (self.digest.wrapping_sub(digest), self.size_bytes.saturating_sub(size_bytes));
        self.changed_keys.insert(*key);
        Some(value)
    }

    pub(super) fn remove_where(&mut self, is_removed: impl Fn(&V) -> bool) -> Vec<V> {
        let keys: Vec<K> = self.rows.iter().filter(|(_, value)| is_removed(value)).map(|(key, _)| *key).collect();
        keys.iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Adds a row from a copy of its encoding, so that it does not keep a whole batch or chunk in memory.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<&V, Malformed> {
        let row = (K::from_bytes(&Bytes::copy_from_slice(key))?, V::from_bytes(&Bytes::copy_from_slice(value))?);
        let (digest, size_bytes) = Self::measure(key, value);
        (self.digest, self.size_bytes) = (self.digest.wrapping_add(digest), self.size_bytes + size_bytes);
        Ok(self.rows.entry(row.0).or_insert(row.1))
    }

    pub(super) fn take_changes(&mut self, changes: &mut Vec<Change>) {
        while let Some(key) = self.changed_keys.pop_first() {
            changes.push(Change { key: Self::state_key(&key), value: self.rows.get(&key).map(Wire::to_bytes) });
        }
    }

    /// The state entries, in no particular order.
    pub(super) fn entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.rows.iter().map(|(key, value)| (Self::state_key(key), value.to_bytes()))
    }

    fn state_key(key: &K) -> Bytes {
        (CROSS_PREFIX, TAG, *key).to_bytes()
    }

    fn measure(key: &[u8], value: &[u8]) -> (u64, u64) {
        (hash(&(TAG, hash(key), hash(value)).to_bytes()), (key.len() + value.len()) as u64 + RECORD_OVERHEAD_BYTES)
    }
}

impl<const TAG: u8, K, V> Default for Table<TAG, K, V> {
    fn default() -> Self {
        Self { rows: BTreeMap::new(), changed_keys: BTreeSet::new(), digest: 0, size_bytes: 0 }
    }
}

impl<const TAG: u8, K, V> Deref for Table<TAG, K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}
