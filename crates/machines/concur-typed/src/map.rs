//! `Map` is an ordered map that records its writes.
//!
//! It holds its values encoded. A member that has restarted therefore reads the same values as one that has not, even if a type's
//! `Serialize` omits something, and no value can change unrecorded.

use crate::CALLER_LEVEL;
use crate::encoding::{Encoded, decode, encode};
use crate::key_samples::{self, KeySamples};
use crate::lossy_option::has_lossy_option;
use crate::stored_entries::EntryWrite;
use bytes::Bytes;
use concur_base::{Change, DEADLINE_TOLERANCE_MS, Epoch, EpochContext, GroupId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::RangeBounds;

/// An ordered map in the state of a [`Machine`](crate::Machine). A `Map<(), V>` holds a single value.
///
/// Each read decodes a value and each write encodes one, so prefer many small entries to a large one. Equal values must have equal
/// encodings, which excludes `HashMap` and `HashSet`. Assigning a new map has the effect of [`clear`](Self::clear), but a
/// command is rejected if it then writes to that map, or if it moves a map to another field.
///
/// ```
/// # use concur_typed::{ConcurMachineState as MachineState, *};
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     sales: Map<String, u64>,
/// }
///
/// impl Machine for Shop {
/// #   type Command = String;
/// #   type Reply = ();
/// #   type Query = ();
/// #   type Answer = ();
/// #   fn introduced_in(_: &Self::Command) -> u32 { 1 }
/// #   fn maps(&mut self, maps: &mut Maps) { maps.add_fields(self) }
/// #   fn query(&self, (): ()) {}
///     fn apply(&mut self, product: String, _: &Context) {
///         // `get` returns a copy, so a change needs an `insert`.
///         let count = self.sales.get(&product).unwrap_or(0);
///         self.sales.insert(product, count + 1);
///     }
/// }
///
/// let mut shop = Typed::<Shop>::for_tests();
/// shop.execute(&"tea".into(), 0)?;
/// shop.execute(&"tea".into(), 0)?;
/// assert_eq!(shop.state().sales.get("tea"), Some(2));
/// # Ok::<(), Rejection>(())
/// ```
#[derive(Debug)]
pub struct Map<K, V> {
    pub(crate) binding: Binding,
    entries: BTreeMap<K, Bytes>,
    /// The writes of the current command.
    journal: Vec<(K, EntryWrite)>,
    value_type: PhantomData<fn() -> V>,
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { binding: Binding::default(), entries: BTreeMap::new(), journal: Vec::new(), value_type: PhantomData }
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
    /// Panics if the entry would not survive a restart: the machine does not list this map, or the key or the value would not be decoded
    /// as it is.
    pub fn insert(&mut self, key: K, value: V) {
        assert!(
            !self.binding.name.is_empty(),
            "this map is not stored: list it in `Machine::maps`, run the machine through `Typed`, and use `Map::clear` instead of assigning"
        );
        let is_lossy = self.binding.environment.epoch.feature_level >= CALLER_LEVEL && has_lossy_option(&value);
        assert!(!is_lossy, "the map `{}` would store `Some(None)` or `Some(())` as `None`: use an enum", self.binding.name);
        let value = encode(&value).and_then(|value| Self::normalise(&value));
        let value = value.unwrap_or_else(|error| panic!("a value of the map `{}` cannot be stored: {error}", self.binding.name));
        // Equal keys may have different encodings.
        let key = self.entries.get_key_value(&key).map_or(key, |(existing_key, _)| existing_key.clone());
        let stored_key = self.stored_key(&key);
        // The removal of this key would make the member store its whole state from then on.
        let is_reserved = Change { key: stored_key.clone(), value: None }.is_full_state_marker();
        let is_storable = !is_reserved && self.decode_key(&stored_key).is_ok_and(|decoded| decoded == key);
        assert!(is_storable, "a key of the map `{}` cannot be stored", self.binding.name);

        self.binding.unfinished_writes += 1;
        let old_value = self.entries.insert(key.clone(), value.clone());
        self.journal.push((key, EntryWrite { stored_key, old_value, new_value: Some(value) }));
        self.binding.unfinished_writes -= 1;
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.remove_encoded(key).as_ref().map(Self::decode_value)
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.binding.unfinished_writes += 1;
        std::mem::take(&mut self.entries).into_iter().for_each(|(key, value)| self.record_removal(key, value));
        self.binding.unfinished_writes -= 1;
    }

    pub(crate) fn encoded(&self) -> &BTreeMap<K, Bytes> {
        &self.entries
    }

    pub(crate) fn remove_encoded<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<Bytes>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.entries.remove_entry(key)?;
        self.binding.unfinished_writes += 1;
        self.record_removal(key, value.clone());
        self.binding.unfinished_writes -= 1;
        Some(value)
    }

    fn record_removal(&mut self, key: K, value: Bytes) {
        let stored_key = self.stored_key(&key);
        self.journal.push((key, EntryWrite { stored_key, old_value: Some(value), new_value: None }));
    }

    fn stored_key(&self, key: &K) -> Bytes {
        [&self.binding.prefix[..], &encode(key).expect("a key must be serialisable")[..]].concat().into()
    }

    fn decode_key(&self, stored_key: &[u8]) -> Result<K, String> {
        let key = decode(stored_key.get(self.binding.prefix.len()..).unwrap_or_default())?;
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

/// A map's connection to its machine.
#[derive(Debug, Default)]
pub(crate) struct Binding {
    /// Empty until the machine has listed the map.
    pub(crate) name: &'static str,
    /// The start of its stored keys.
    pub(crate) prefix: Vec<u8>,
    pub(crate) environment: Environment,
    /// The number of writes that a panic has interrupted, and that the journal may therefore lack.
    pub(crate) unfinished_writes: u32,
}

/// The inputs of a collection that are equal on all members.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Environment {
    pub(crate) epoch: EpochContext,
    pub(crate) clock: Clock,
    /// The current command's `Context::time_ms`, or 0 outside commands.
    pub(crate) time_ms: u64,
}

impl Default for Environment {
    fn default() -> Self {
        let clock = Clock { now_ms: 0, tolerance_ms: DEADLINE_TOLERANCE_MS };
        Self { epoch: EpochContext::new(GroupId(0), Epoch(0), CALLER_LEVEL), clock, time_ms: 0 }
    }
}

/// The group time that has passed while a collection had a deadline.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Clock {
    pub(crate) now_ms: u64,
    pub(crate) tolerance_ms: u64,
}

impl Clock {
    /// The first reading at which `delay_ms` have certainly passed in real time.
    pub(crate) fn deadline_after(self, delay_ms: u64) -> u64 {
        self.now_ms.saturating_add(self.tolerance_ms).saturating_add(delay_ms)
    }
}

/// A [`Map`] without its types.
pub(crate) trait AnyMap {
    fn binding_mut(&mut self) -> &mut Binding;
    /// Keeps the current command's writes, and reports them in order.
    fn commit(&mut self, record: &mut dyn FnMut(EntryWrite));
    fn roll_back(&mut self);
    fn sample_keys(&self) -> KeySamples;
    fn find_inversion<'a>(&self, samples: &'a KeySamples) -> Option<[&'a Encoded; 2]>;
    /// Adds a stored entry, and returns its normalised value.
    fn load_entry(&mut self, stored_key: &[u8], value: &[u8]) -> Result<Bytes, String>;
}

impl<K: Ord + Clone + Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> AnyMap for Map<K, V> {
    fn binding_mut(&mut self) -> &mut Binding {
        &mut self.binding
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

    fn sample_keys(&self) -> KeySamples {
        key_samples::generate::<K>()
    }

    fn find_inversion<'a>(&self, samples: &'a KeySamples) -> Option<[&'a Encoded; 2]> {
        key_samples::find_inversion::<K>(samples)
    }

    fn load_entry(&mut self, stored_key: &[u8], value: &[u8]) -> Result<Bytes, String> {
        let (key, value) = (self.decode_key(stored_key)?, Self::normalise(value)?);
        self.entries.insert(key, value.clone());
        Ok(value)
    }
}

/// A map of numbered events or effects, without their type. They are in a typed map so that loading normalises them.
pub(crate) trait Payloads: AnyMap {
    fn by_sequence(&self) -> &BTreeMap<u64, Bytes>;
    fn discard(&mut self, sequence: u64);
}

impl<V: Serialize + DeserializeOwned> Payloads for Map<u64, V> {
    fn by_sequence(&self) -> &BTreeMap<u64, Bytes> {
        &self.entries
    }

    fn discard(&mut self, sequence: u64) {
        self.remove_encoded(&sequence);
    }
}
