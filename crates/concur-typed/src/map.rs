//! `Map` is an ordered map that records its writes.
//!
//! It holds its values encoded. A member that has restarted therefore reads the same values as one that has not, even if a type's
//! `Serialize` omits something, and no value can change unrecorded.

use crate::encoding::{decode, encode};
use bytes::Bytes;
use concur_core::Change;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::RangeBounds;

/// An ordered map in the state of a [`Machine`](crate::Machine). A `Map<(), V>` holds a single value.
///
/// Each read decodes a value and each write encodes one, so prefer many small entries to a large one. Equal values must have equal
/// encodings, which excludes `HashMap` and `HashSet`. A machine must not assign to a map or move it: that stops every member.
#[derive(Debug)]
pub struct Map<K, V> {
    /// Empty until the machine has listed the map.
    name: &'static str,
    entries: BTreeMap<K, Bytes>,
    /// The writes of the current command.
    journal: Vec<(K, EntryWrite)>,
    value_type: PhantomData<fn() -> V>,
}

/// The list of a machine's maps; see [`Machine::maps`](crate::Machine::maps).
pub struct Maps<'a>(pub(crate) &'a mut dyn FnMut(&'static str, &mut dyn AnyMap));

impl Maps<'_> {
    /// Lists a map. The name must be unique, non-empty and free of zero bytes, and cannot change once data is stored.
    pub fn add<K, V>(&mut self, name: &'static str, map: &mut Map<K, V>)
    where
        K: Ord + Clone + Serialize + DeserializeOwned,
        V: Serialize + DeserializeOwned,
    {
        (self.0)(name, map);
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { name: "", entries: BTreeMap::new(), journal: Vec::new(), value_type: PhantomData }
    }
}

impl<K: Ord + Clone + Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> Map<K, V> {
    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key).map(Self::decode_value)
    }

    /// Whether the map has a key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.entries.contains_key(key)
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// All entries, in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, V)> {
        self.range(..)
    }

    /// The entries in a range of keys, in key order.
    ///
    /// # Panics
    ///
    /// Panics if the range ends before it starts.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, V)> {
        self.entries.range(range).map(|(key, value)| (key, Self::decode_value(value)))
    }

    /// Sets the value of a key.
    ///
    /// # Panics
    ///
    /// Panics if the entry would not survive a restart: the machine does not list this map, or the key or the value cannot be decoded.
    pub fn insert(&mut self, key: K, value: V) {
        assert!(!self.name.is_empty(), "this map is not stored: list it in `Machine::maps`, and run the machine through `Typed`");
        let value = encode(&value).and_then(|value| Self::normalise(&value));
        let value = value.unwrap_or_else(|error| panic!("a value of the map `{}` cannot be stored: {error}", self.name));
        // Equal keys may have different encodings.
        let key = self.entries.get_key_value(&key).map_or(key, |(existing_key, _)| existing_key.clone());
        let stored_key = self.stored_key(&key);
        // The removal of this key would make the member store its whole state from then on.
        let is_reserved = Change { key: stored_key.clone(), value: None }.is_full_state_marker();
        let is_storable = !is_reserved && self.decode_key(&stored_key).is_ok_and(|decoded| decoded == key);
        assert!(is_storable, "a key of the map `{}` cannot be stored", self.name);
        let old_value = self.entries.insert(key.clone(), value.clone());
        self.journal.push((key, EntryWrite { stored_key, old_value, new_value: Some(value) }));
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.entries.remove_entry(key)?;
        self.record_removal(key, value.clone());
        Some(Self::decode_value(&value))
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        std::mem::take(&mut self.entries).into_iter().for_each(|(key, value)| self.record_removal(key, value));
    }

    fn record_removal(&mut self, key: K, value: Bytes) {
        let stored_key = self.stored_key(&key);
        self.journal.push((key, EntryWrite { stored_key, old_value: Some(value), new_value: None }));
    }

    /// The map's name, a zero byte, and the encoded key.
    fn stored_key(&self, key: &K) -> Bytes {
        [self.name.as_bytes(), &[0], &encode(key).expect("a key must be serialisable")[..]].concat().into()
    }

    fn decode_key(&self, stored_key: &[u8]) -> Result<K, String> {
        let key = decode(stored_key.get(self.name.len() + 1..).unwrap_or_default())?;
        if self.stored_key(&key) == stored_key { Ok(key) } else { Err("the type of its keys has changed".into()) }
    }

    fn decode_value(value: &Bytes) -> V {
        decode(value).expect("the value was decoded when it was inserted")
    }

    /// Encodes a value as this version does, so that digests do not depend on the version that wrote it.
    fn normalise(value: &[u8]) -> Result<Bytes, String> {
        encode(&decode::<V>(value)?)
    }
}

/// One write of the stored state.
#[derive(Debug)]
pub(crate) struct EntryWrite {
    pub(crate) stored_key: Bytes,
    pub(crate) old_value: Option<Bytes>,
    pub(crate) new_value: Option<Bytes>,
}

/// A [`Map`] without its types.
pub(crate) trait AnyMap {
    fn name_mut(&mut self) -> &mut &'static str;
    /// Keeps the current command's writes, and reports them in order.
    fn commit(&mut self, record: &mut dyn FnMut(EntryWrite));
    fn roll_back(&mut self);
    fn append_image(&self, image: &mut Vec<(Bytes, Bytes)>);
    /// Adds a stored entry, and returns its normalised value.
    fn load_entry(&mut self, stored_key: &[u8], value: &[u8]) -> Result<Bytes, String>;
}

impl<K: Ord + Clone + Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> AnyMap for Map<K, V> {
    fn name_mut(&mut self) -> &mut &'static str {
        &mut self.name
    }

    fn commit(&mut self, record: &mut dyn FnMut(EntryWrite)) {
        std::mem::take(&mut self.journal).into_iter().for_each(|(_, write)| record(write));
    }

    fn roll_back(&mut self) {
        for (key, write) in std::mem::take(&mut self.journal).into_iter().rev() {
            match write.old_value {
                Some(value) => self.entries.insert(key, value),
                None => self.entries.remove(&key),
            };
        }
    }

    fn append_image(&self, image: &mut Vec<(Bytes, Bytes)>) {
        image.extend(self.entries.iter().map(|(key, value)| (self.stored_key(key), value.clone())));
    }

    fn load_entry(&mut self, stored_key: &[u8], value: &[u8]) -> Result<Bytes, String> {
        let (key, value) = (self.decode_key(stored_key)?, Self::normalise(value)?);
        self.entries.insert(key, value.clone());
        Ok(value)
    }
}
