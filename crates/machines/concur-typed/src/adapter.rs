//! `Typed` implements the byte-level `StateMachine` for a `Machine`.

mod commands;
mod key_order;
mod ticks;
mod transaction;
mod undecodable;

use crate::collections::{Collection, Overview};
use crate::encoding::{Rejection, decode, decode_reply, decode_request, encode};
use crate::key_samples::make_up_values;
use crate::machine::Machine;
use crate::map::Environment;
use crate::monitor::{CallbackReport, GuardedDrop, Monitor, catch_panic};
use crate::requests::{decode_command, encode_command, encode_query, split_caller, with_caller};
use crate::stored_entries::StoredEntries;
use crate::versions::Versions;
use bytes::Bytes;
use concur_base::{ApplyContext, Change, Corrupt, EpochContext, Footprint, Loader, StateMachine};
use concur_execution::Digest;
use std::any::TypeId;
use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::panic::resume_unwind;
use std::time::Duration;
use transaction::for_each_collection;

/// The stored key of the [`Versions`]. It is the first, so an outdated member stops before it meets an entry that it cannot decode.
const VERSIONS_KEY: &[u8] = b"\0versions";
/// The stored key of the clock. It is absent until a collection has a deadline, so that earlier releases have the same state until then.
const CLOCK_KEY: &[u8] = b"\0~clock";
const UNLISTED_MAP: &str = "`Machine::maps` does not list it; a renamed field needs `#[state(name = \"...\")]` with its old name";

/// A [`Machine`] as a [`StateMachine`]. Register it with `Builder::machine`: only then do members announce their versions.
///
/// A unit test runs one copy with [`for_tests`](Self::for_tests) and [`execute`](Self::execute), as in the example of [`Machine`].
#[derive(Debug)]
pub struct Typed<M> {
    /// In a cell because a query may list the maps, which needs `&mut M`.
    state: RefCell<GuardedDrop<M>>,
    names: BTreeSet<&'static str>,
    /// Whether it has collections other than maps.
    needs_total_order: bool,
    versions: Versions,
    /// The active version of a state without announcements.
    initial_version: u32,
    stored: StoredEntries,
    environment: Environment,
    overview: Overview,
    monitor: Monitor,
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
        Ref::map(self.state.borrow(), GuardedDrop::get)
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
        self.execute_as("", command, time_ms)
    }

    /// Like [`execute`](Self::execute), with a [caller](crate::Context::caller). It checks no permission.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    pub fn execute_as(&mut self, caller: &str, command: &M::Command, time_ms: u64) -> Result<M::Reply, Rejection> {
        let command = with_caller(caller, &encode_command::<M>(command)).ok_or(Rejection::Malformed)?;
        decode_reply(&self.apply(&command, &ApplyContext { time_ms })).expect("a reply must be deserialisable")
    }

    /// Checks that the machine can be created, and can run in a namespace with this order.
    #[doc(hidden)]
    pub fn validate(is_ordered_per_key: bool) -> Result<(), String> {
        let machine = catch_panic(Self::default).map_err(|message| format!("the machine's `default` or `maps` panics: {message}"))?;
        if machine.needs_total_order && is_ordered_per_key {
            return Err("the machine has timers, events or an outbox, which need a namespace with total order".into());
        }
        Ok(())
    }

    /// Makes the machine time its callbacks with a monotonic clock. That affects only its [report](Self::callback_report).
    #[doc(hidden)]
    pub fn with_stopwatch(mut self, stopwatch: fn() -> Duration) -> Self {
        self.monitor.stopwatch = Some(stopwatch);
        self
    }

    #[doc(hidden)]
    pub fn callback_report(&self) -> CallbackReport {
        *self.monitor.report.borrow()
    }

    #[doc(hidden)]
    pub fn overview(&self) -> &Overview {
        &self.overview
    }

    #[doc(hidden)]
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Whether no collection has an entry. Concur's own keys start with a zero byte.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.stored.entries.last_key_value().is_none_or(|(key, _)| key.starts_with(b"\0"))
    }

    fn with_version(version: u32) -> Self {
        const { assert!(M::VERSION > 0, "`Machine::VERSION` starts at 1") };
        let (mut state, mut names, mut needs_total_order) = (GuardedDrop::new(M::default()), BTreeSet::new(), false);
        for_each_collection(state.get_mut(), |name, mut collection| {
            assert!(!name.is_empty() && !name.contains('\0'), "the map name {name:?} is empty or contains a zero byte");
            assert!(names.insert(name) && collection.bind(name), "`Machine::maps` lists `{name}` twice");
            if let Collection::Timers(_, command_type) = collection {
                assert!(command_type == TypeId::of::<M::Command>(), "the timers `{name}` must hold the type `Machine::Command`");
            }
            needs_total_order |= !matches!(collection, Collection::Map(_));
        });

        Self {
            state: RefCell::new(state),
            names,
            needs_total_order,
            versions: Versions { active: version, announced: BTreeMap::new(), key_order: None },
            initial_version: version,
            stored: StoredEntries::default(),
            environment: Environment::default(),
            overview: Overview::default(),
            monitor: Monitor::default(),
        }
    }

    fn set_versions(&mut self, versions: Versions) {
        let (active, own) = (versions.active, M::VERSION);
        if active > own {
            // Any reply could diverge, and `Corrupt` would tell the operator to discard intact data.
            resume_unwind(Box::new(format!(
                "version {active} of the state machine is active, but this program has version {own}: upgrade it"
            )));
        }
        if let Some((version, key_order)) = &versions.key_order {
            self.enforce_key_order(*version, key_order);
        }
        self.versions = versions;
        self.stored.write(VERSIONS_KEY.into(), self.stored_versions());
    }

    /// Members of different versions compare their keys once the group has a key order, which no earlier release can record.
    fn layered_digest_version(&self) -> Option<u32> {
        self.versions.key_order.as_ref().and(M::VERSION.try_into().ok()).map(Digest::layered_version)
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
        if key == CLOCK_KEY {
            self.environment.clock = decode(value).map_err(Corrupt::new)?;
            self.store_clock();
            return Ok(());
        }

        let map_name = key.split(|byte| *byte == 0).next().unwrap_or_default();
        let load = || {
            let mut result = None;
            for_each_collection(self.state.get_mut().get_mut(), |_, mut collection| {
                collection.for_each_map(|map| {
                    let prefix = &map.binding_mut().prefix;
                    if !prefix.is_empty() && key.starts_with(prefix) {
                        result = Some(map.load_entry(key, value));
                    }
                });
            });
            result.unwrap_or_else(|| Err(UNLISTED_MAP.into()))
        };
        let value = catch_panic(load).unwrap_or_else(Err).map_err(|error| {
            Corrupt::new(format!(
                "this program cannot read the map `{}` ({error}); first try the program that wrote it",
                map_name.escape_ascii()
            ))
        })?;
        self.stored.write(Bytes::copy_from_slice(key), Some(value));
        Ok(())
    }
}

impl<M: Machine> StateMachine for Typed<M> {
    fn footprint(&self, command: &[u8]) -> Footprint {
        // A namespace that was created with per-key order at run time has not been validated.
        if self.needs_total_order {
            return Footprint::Everything;
        }
        let command = self.strip_decoded_mark(command).unwrap_or(command);
        let (_, command) = split_caller(command);
        self.monitor.run("footprint", || Ok(M::footprint(&decode_command::<M>(command)?))).unwrap_or(Footprint::Everything)
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        let decoded_command = self.strip_decoded_mark(command);
        let result = self.apply_command(decoded_command.unwrap_or(command), context.time_ms);
        if let (Some(command), Err(Rejection::Malformed | Rejection::Panicked)) = (decoded_command, &result) {
            self.stop_if_undecodable(command);
        }
        result.unwrap_or_else(Bytes::from)
    }

    fn elapse(&mut self, elapsed_ms: u64) {
        self.tick(elapsed_ms);
    }

    fn awaits_time(&self) -> bool {
        self.machine_awaits_time() || self.overview.next_deadline_ms.is_some()
    }

    fn skippable_time_ms(&self) -> u64 {
        let deadline_ms = self.overview.next_deadline_ms.filter(|_| !self.overview.has_recent_deadline && !self.machine_awaits_time());
        deadline_ms.map_or(0, |deadline_ms| deadline_ms.saturating_sub(self.environment.clock.now_ms))
    }

    fn skip_time(&mut self, skipped_ms: u64) {
        if self.settle_recent_deadlines(skipped_ms).is_ok() {
            self.advance_clock(skipped_ms);
        }
    }

    fn deadline_tolerance_ms(&self) -> Option<u64> {
        self.stored.entries.contains_key(CLOCK_KEY).then_some(self.environment.clock.tolerance_ms)
    }

    fn set_deadline_tolerance_ms(&mut self, tolerance_ms: u64) {
        if self.deadline_tolerance_ms().is_some() {
            self.environment.clock.tolerance_ms = tolerance_ms;
            self.store_clock();
        }
    }

    fn set_epoch_context(&mut self, context: EpochContext) {
        self.environment.epoch = context;
        self.refresh_overview();
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.monitor.run("query", || self.answer(query)).unwrap_or_else(Bytes::from)
    }

    fn query_footprint(&self, query: &[u8]) -> Footprint {
        self.monitor.run("query_footprint", || Ok(M::query_footprint(&decode_request(query)?))).unwrap_or(Footprint::Everything)
    }

    fn changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.stored.changes).into_iter().map(|(key, value)| Change { key, value }).collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(self.stored.entries.iter().map(|(key, value)| (key.clone(), value.clone())))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let mut loader = self.loader();
        loader.add(entries.collect())?;
        loader.finish(self)
    }

    fn loader(&self) -> Box<dyn Loader<Self>> {
        Box::new(TypedLoader(catch_panic(|| Self::with_version(self.initial_version)).map_err(Corrupt::new)))
    }

    fn digest(&self) -> u64 {
        if self.layered_digest_version().is_some() { self.stored.layered_digest() } else { self.stored.digest }
    }

    fn digest_version(&self) -> Option<u32> {
        self.layered_digest_version().or(Some(M::VERSION))
    }

    fn unlisted_field_bytes(&self) -> Option<usize> {
        let mut state = self.state.borrow_mut();
        let state = state.get_mut();
        let start = std::ptr::from_ref::<M>(state).addr();

        let mut listed_bytes = 0;
        for_each_collection(state, |_, collection| {
            let (address, size_bytes) = collection.memory_location();
            // A collection behind a pointer says nothing about the fields of the struct.
            if (start..start + size_of::<M>()).contains(&address) {
                listed_bytes += size_bytes;
            }
        });
        Some(size_of::<M>().saturating_sub(listed_bytes))
    }

    fn made_up_queries(&self) -> Vec<Bytes> {
        let queries = catch_panic(|| make_up_values::<M::Query>().iter().map(encode_query::<M>).collect());
        queries.unwrap_or_default()
    }
}

struct TypedLoader<M>(Result<Typed<M>, Corrupt>);

impl<M: Machine> Loader<Typed<M>> for TypedLoader<M> {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        let loaded = self.0.as_mut().map_err(|error| error.clone())?;
        for (key, value) in entries {
            loaded.load_entry(&key, &value)?;
            loaded.stored.changes.clear();
        }
        Ok(())
    }

    fn finish(self: Box<Self>, machine: &mut Typed<M>) -> Result<(), Corrupt> {
        let previous = std::mem::replace(machine, self.0?);
        machine.monitor = previous.monitor;
        machine.set_epoch_context(previous.environment.epoch);
        Ok(())
    }
}
