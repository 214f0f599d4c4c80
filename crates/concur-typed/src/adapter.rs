//! `Typed` implements the byte-level `StateMachine` for a `Machine`.

use crate::encoding::{Rejection, decode, decode_reply, decode_request, encode, encode_command, encode_reply, split_version};
use crate::machine::{Context, Machine};
use crate::map::{EntryWrite, Maps};
use crate::versions::{ANNOUNCEMENT_MARKER, Versions};
use bytes::Bytes;
use concur_core::internal::{fnv1a, hash_field};
use concur_core::{ApplyContext, Change, Corrupt, Footprint, Loader, Rng, StateMachine};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The stored key of the [`Versions`]. It is the first, so an outdated member stops before it meets an entry that it cannot decode.
const VERSIONS_KEY: &[u8] = b"\0versions";

/// A [`Machine`] as a [`StateMachine`]. Start members with `System::node_typed` or its siblings: only those announce their versions.
#[derive(Debug)]
pub struct Typed<M> {
    /// In a cell because `image` lists the maps, which needs `&mut M`.
    state: RefCell<M>,
    versions: Versions,
    /// The active version of a state without announcements.
    initial_version: u32,
    tracker: ChangeTracker,
}

impl<M: Machine> Default for Typed<M> {
    fn default() -> Self {
        Self::with_version(1)
    }
}

impl<M: Machine> Typed<M> {
    /// An empty machine in which all commands are active, for tests.
    pub fn for_tests() -> Self {
        Self::with_version(M::VERSION)
    }

    /// The application's state, such as for the closure of a read.
    pub fn state(&self) -> impl Deref<Target = M> {
        self.state.borrow()
    }

    /// The highest version whose commands the group accepts.
    pub fn active_version(&self) -> u32 {
        self.versions.active
    }

    /// Applies a command to this copy alone, as a unit test does.
    ///
    /// # Errors
    ///
    /// The [`Rejection`] that a client would get.
    ///
    /// # Panics
    ///
    /// Panics if a client could not decode the reply.
    pub fn execute(&mut self, command: &M::Command, time_ms: u64) -> Result<M::Reply, Rejection> {
        decode_reply(&self.apply(&encode_command::<M>(command), &ApplyContext { time_ms })).expect("a reply must be deserialisable")
    }

    #[doc(hidden)]
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    fn with_version(version: u32) -> Self {
        const { assert!(M::VERSION > 0, "`Machine::VERSION` starts at 1") };
        let (mut state, mut names) = (M::default(), BTreeSet::new());
        state.maps(&mut Maps(&mut |name, map| {
            assert!(!name.is_empty() && !name.contains('\0'), "the map name {name:?} is empty or contains a zero byte");
            assert!(names.insert(name) && map.name_mut().is_empty(), "`Machine::maps` lists `{name}` twice");
            *map.name_mut() = name;
        }));
        let versions = Versions { active: version, announced: BTreeMap::new() };
        Self { state: RefCell::new(state), versions, initial_version: version, tracker: ChangeTracker::default() }
    }

    fn apply_command(&mut self, command: &[u8], time_ms: u64) -> Result<Bytes, Rejection> {
        let (version, payload) = split_version(command)?;
        if version == ANNOUNCEMENT_MARKER {
            self.set_versions(self.versions.after(&decode_request(payload)?));
            return Ok(encode_reply(()));
        }
        self.versions.require(version)?;
        let context = Context { time_ms, version: self.versions.active };
        self.write_atomically(|state| Ok(encode_reply(state.apply(decode_command::<M>(command)?, &context))))
    }

    /// Runs the application's code, and undoes its writes if it fails.
    fn write_atomically<T>(&mut self, write: impl FnOnce(&mut M) -> Result<T, Rejection>) -> Result<T, Rejection> {
        let (state, tracker) = (self.state.get_mut(), &mut self.tracker);
        let result = reject_panic(|| write(state));
        state.maps(&mut Maps(&mut |name, map| {
            assert!(*map.name_mut() == name, "the map `{name}` was replaced, so its changes are unknown: use `Map::clear`");
            if result.is_ok() { map.commit(&mut |write| tracker.record(write)) } else { map.roll_back() }
        }));
        result
    }

    fn set_versions(&mut self, versions: Versions) {
        let (active, own) = (versions.active, M::VERSION);
        if active > own {
            // Any reply could diverge, and `Corrupt` would tell the operator to discard intact data.
            resume_unwind(Box::new(format!(
                "version {active} of the state machine is active, but this program has version {own}: upgrade it"
            )));
        }
        let old_value = self.stored_versions();
        self.versions = versions;
        self.tracker.record(EntryWrite { stored_key: VERSIONS_KEY.into(), old_value, new_value: self.stored_versions() });
    }

    fn stored_versions(&self) -> Option<Bytes> {
        let is_initial = self.versions.announced.is_empty() && self.versions.active == self.initial_version;
        (!is_initial).then(|| encode(&self.versions).expect("versions are serialisable"))
    }

    fn load_entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        if key == VERSIONS_KEY {
            self.set_versions(decode(value).map_err(Corrupt::new)?);
            return Ok(());
        }
        let (map_name, mut result) = (key.split(|byte| *byte == 0).next().unwrap_or_default(), None);
        self.state.get_mut().maps(&mut Maps(&mut |name, map| {
            if name.as_bytes() == map_name {
                result = Some(map.load_entry(key, value));
            }
        }));
        let value = result.unwrap_or_else(|| Err("`Machine::maps` does not list it".into())).map_err(|error| {
            Corrupt::new(format!(
                "this program cannot read the map `{}` ({error}); first try the program that wrote it",
                map_name.escape_ascii()
            ))
        })?;
        self.tracker.digest ^= hash_entry(key, &value);
        Ok(())
    }
}

impl<M: Machine> StateMachine for Typed<M> {
    fn footprint(&self, command: &[u8]) -> Footprint {
        reject_panic(|| Ok(M::footprint(&decode_command::<M>(command)?))).unwrap_or(Footprint::Everything)
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        self.apply_command(command, context.time_ms).unwrap_or_else(Bytes::from)
    }

    fn elapse(&mut self, elapsed_ms: u64) {
        // No client waits for the result, and the panic hook has reported a failure.
        let _ = self.write_atomically(|state| {
            state.elapse(elapsed_ms);
            Ok(())
        });
    }

    fn awaits_time(&self) -> bool {
        self.state().awaits_time()
    }

    fn query(&self, query: &[u8]) -> Bytes {
        reject_panic(|| Ok(encode_reply(self.state().query(decode_request(query)?)))).unwrap_or_else(Bytes::from)
    }

    fn query_footprint(&self, query: &[u8]) -> Footprint {
        reject_panic(|| Ok(M::query_footprint(&decode_request(query)?))).unwrap_or(Footprint::Everything)
    }

    fn changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.tracker.changes).into_iter().map(|(key, value)| Change { key, value }).collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        let mut image = Vec::from_iter(self.stored_versions().map(|value| (Bytes::from_static(VERSIONS_KEY), value)));
        self.state.borrow_mut().maps(&mut Maps(&mut |_, map| map.append_image(&mut image)));
        image.sort_unstable();
        Box::new(image.into_iter())
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let mut loader = self.loader();
        loader.add(entries.collect())?;
        loader.finish(self)
    }

    fn loader(&self) -> Box<dyn Loader<Self>> {
        Box::new(TypedLoader(Self::with_version(self.initial_version)))
    }

    fn digest(&self) -> u64 {
        self.tracker.digest
    }

    fn digest_version(&self) -> Option<u32> {
        Some(M::VERSION)
    }
}

struct TypedLoader<M>(Typed<M>);

impl<M: Machine> Loader<Typed<M>> for TypedLoader<M> {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        entries.iter().try_for_each(|(key, value)| self.0.load_entry(key, value))
    }

    fn finish(self: Box<Self>, machine: &mut Typed<M>) -> Result<(), Corrupt> {
        *machine = self.0;
        machine.tracker.changes.clear();
        Ok(())
    }
}

#[derive(Debug, Default)]
struct ChangeTracker {
    /// The latest value of each key that was written since the last call of `changes`.
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// The XOR of all entries' hashes.
    digest: u64,
}

impl ChangeTracker {
    fn record(&mut self, EntryWrite { stored_key, old_value, new_value }: EntryWrite) {
        old_value.iter().chain(&new_value).for_each(|value| self.digest ^= hash_entry(&stored_key, value));
        self.changes.insert(stored_key, new_value);
    }
}

/// Members of different releases compare digests, so this cannot change. The last step keeps similar entries from cancelling out.
fn hash_entry(key: &[u8], value: &[u8]) -> u64 {
    Rng::new(hash_field(fnv1a(key), value)).next_u64()
}

/// A command that understates its version is malformed, as it is for the members that do not know it.
fn decode_command<M: Machine>(command: &[u8]) -> Result<M::Command, Rejection> {
    let (version, payload) = split_version(command)?;
    Some(decode_request(payload)?).filter(|command| M::introduced_in(command).max(1) <= version).ok_or(Rejection::Malformed)
}

fn reject_panic<T>(run: impl FnOnce() -> Result<T, Rejection>) -> Result<T, Rejection> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or(Err(Rejection::Panicked))
}
