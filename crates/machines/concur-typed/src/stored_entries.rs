//! `StoredEntries` is a machine's committed state in its stored form.
//!
//! It runs none of the application's code, so snapshots cannot panic, and the maps can be rebuilt from it. It shares their values.

use bytes::Bytes;
use concur_base::Rng;
use concur_base::helpers::{fnv1a, hash_field};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct StoredEntries {
    pub(crate) entries: BTreeMap<Bytes, Bytes>,
    /// The latest value of each key that was written since the last call of `changes`.
    pub(crate) changes: BTreeMap<Bytes, Option<Bytes>>,
    /// The XOR of all entries' hashes.
    pub(crate) digest: u64,
    /// The XOR of all keys' hashes, which a version's new fields do not affect.
    key_digest: u64,
}

/// One write of the stored state.
#[derive(Debug)]
pub(crate) struct EntryWrite {
    pub(crate) stored_key: Bytes,
    pub(crate) old_value: Option<Bytes>,
    pub(crate) new_value: Option<Bytes>,
}

impl StoredEntries {
    pub(crate) fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        let old_value = match &value {
            Some(value) => self.entries.insert(key.clone(), value.clone()),
            None => self.entries.remove(&key),
        };
        old_value.iter().chain(&value).for_each(|value| self.digest ^= hash_entry(&key, value));
        if old_value.is_some() != value.is_some() {
            self.key_digest ^= hash_entry(&key, &[]);
        }
        self.changes.insert(key, value);
    }

    pub(crate) fn layered_digest(&self) -> u64 {
        self.key_digest << 32 | self.digest >> 32
    }

    pub(crate) fn keys_with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = &Bytes> {
        self.entries.range(Bytes::copy_from_slice(prefix)..).map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }
}

/// Members of different releases compare digests, so this cannot change. The last step keeps similar entries from cancelling out.
fn hash_entry(key: &[u8], value: &[u8]) -> u64 {
    Rng::new(hash_field(fnv1a(key), value)).next_u64()
}
