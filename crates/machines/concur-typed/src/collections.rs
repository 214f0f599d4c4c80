//! `Maps` lists a machine's collections, and `Overview` summarises them.

use crate::events::{Cursor, EventLog, Events};
use crate::machine_state::MachineState;
use crate::map::{AnyMap, Environment, Map};
use crate::outbox::{EffectQueue, Outbox};
use crate::timers::{TimerQueue, Timers};
use crate::versions::INTERNAL_MARKER;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::collections::BTreeMap;

/// The tags of the collections that consist of several maps, in their stored keys.
pub(crate) const TIMERS_TAG: u8 = b't';
pub(crate) const EVENTS_TAG: u8 = b'e';
pub(crate) const OUTBOX_TAG: u8 = b'o';

/// The list of a machine's collections; see [`Machine::maps`](crate::Machine::maps). All but maps need a namespace with total order.
pub struct Maps<'a>(pub(crate) &'a mut dyn FnMut(&'static str, Collection<'_>));

impl Maps<'_> {
    /// Lists every field of a struct that derives [`MachineState`]. Prefer it to the other methods, which cannot notice a forgotten field.
    pub fn add_fields(&mut self, state: &mut impl MachineState) {
        state.list_fields(self);
    }

    /// Lists a map. The name must be unique, non-empty and free of zero bytes, and cannot change once data is stored.
    pub fn add<K, V>(&mut self, name: &'static str, map: &mut Map<K, V>)
    where
        K: Ord + Clone + Serialize + DeserializeOwned,
        V: Serialize + DeserializeOwned,
    {
        (self.0)(name, Collection::Map(map));
    }

    /// Lists timers. `C` must be the machine's type of command.
    pub fn add_timers<K, C: 'static>(&mut self, name: &'static str, timers: &mut Timers<K, C>) {
        (self.0)(name, Collection::Timers(&mut timers.queue, TypeId::of::<C>()));
    }

    /// Lists events, to which clients subscribe by this name.
    pub fn add_events<E: Serialize + DeserializeOwned + 'static>(&mut self, name: &'static str, events: &mut Events<E>) {
        (self.0)(name, Collection::Events(&mut events.0));
    }

    /// Lists an outbox, whose effects clients deliver by this name.
    pub fn add_outbox<E: Serialize + DeserializeOwned + 'static>(&mut self, name: &'static str, outbox: &mut Outbox<E>) {
        (self.0)(name, Collection::Outbox(&mut outbox.0));
    }
}

/// A collection without the application's types.
pub(crate) enum Collection<'a> {
    Map(&'a mut dyn AnyMap),
    Timers(&'a mut TimerQueue, TypeId),
    Events(&'a mut EventLog),
    Outbox(&'a mut EffectQueue),
}

impl Collection<'_> {
    /// Visits the maps of which it consists.
    pub(crate) fn for_each_map(&mut self, mut visit: impl FnMut(&mut dyn AnyMap)) {
        match self {
            Self::Map(map) => visit(*map),
            Self::Timers(timers, _) => timers.maps().into_iter().for_each(visit),
            Self::Events(events) => events.maps().into_iter().for_each(visit),
            Self::Outbox(outbox) => outbox.maps().into_iter().for_each(visit),
        }
    }

    /// Names the collection, and returns false if it already has a name. A stored key starts with the name and a zero byte. In a
    /// collection of several maps, a marker, the collection's tag and the map's index follow.
    pub(crate) fn bind(&mut self, name: &'static str) -> bool {
        let tag = match self {
            Self::Map(_) => None,
            Self::Timers(..) => Some(TIMERS_TAG),
            Self::Events(_) => Some(EVENTS_TAG),
            Self::Outbox(_) => Some(OUTBOX_TAG),
        };

        let mut index = 0;
        self.for_each_map(|map| {
            let binding = map.binding_mut();
            if binding.name.is_empty() {
                binding.name = name;
                binding.prefix = [name.as_bytes(), &[0]].concat();
                binding.prefix.extend(tag.into_iter().flat_map(|tag| [INTERNAL_MARKER, tag, index]));
                index += 1;
            }
        });
        index > 0
    }

    /// The address and the size of the application's field. Each public collection is as large as the value that it wraps.
    pub(crate) fn memory_location(&self) -> (usize, usize) {
        fn locate<T: ?Sized>(value: &T) -> (usize, usize) {
            (std::ptr::from_ref(value).addr(), size_of_val(value))
        }

        match self {
            Self::Map(map) => locate(&**map),
            Self::Timers(timers, _) => locate(&**timers),
            Self::Events(events) => locate(&**events),
            Self::Outbox(outbox) => locate(&**outbox),
        }
    }

    /// Prepares it for the next command or query.
    pub(crate) fn set_environment(&mut self, environment: Environment) {
        self.for_each_map(|map| map.binding_mut().environment = environment);
        if let Self::Outbox(outbox) = self {
            outbox.exceeded_limit = None;
        }
    }
}

/// A summary of a machine's timers, events and outboxes. Building it takes a few look-ups in each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overview {
    /// The cursor after the last event, by the events' name.
    pub event_ends: BTreeMap<&'static str, Cursor>,
    /// Whether an effect can be claimed, by the outbox's name.
    pub has_due_effects: BTreeMap<&'static str, bool>,
    /// The number of timers that wait for their deadlines.
    pub pending_timers: u64,
    /// The number of timers whose commands have failed.
    pub parked_timers: u64,
    /// The number of incomplete effects.
    pub pending_effects: u64,
    /// The number of those that have been claimed many times.
    pub failing_effects: u64,
    /// The deadline of the next timer to fire, and the name of its collection.
    pub(crate) next_timer: Option<(u64, &'static str)>,
    /// The earliest deadline of a timer, a claim or a backoff.
    pub(crate) next_deadline_ms: Option<u64>,
    /// Whether a deadline was set since the last tick.
    pub(crate) has_recent_deadline: bool,
}

impl Overview {
    pub(crate) fn add(&mut self, name: &'static str, collection: &Collection<'_>, active_version: u32) {
        let deadline_ms = match collection {
            Collection::Map(_) => None,
            Collection::Events(events) => {
                self.event_ends.insert(name, events.end());
                None
            }
            Collection::Timers(timers, _) => {
                let deadline_ms = timers.next_deadline_ms(active_version);
                self.next_timer = self.next_timer.into_iter().chain(deadline_ms.zip(Some(name))).min();
                self.pending_timers += timers.pending.len() as u64;
                self.has_recent_deadline |= !timers.recent.is_empty();
                self.parked_timers += timers.parked.len() as u64;
                deadline_ms
            }
            Collection::Outbox(outbox) => {
                self.has_due_effects.insert(name, outbox.due_sequences().next().is_some());
                self.pending_effects += outbox.schedule.len() as u64;
                self.failing_effects += outbox.failing.len() as u64;
                self.has_recent_deadline |= !outbox.recent.is_empty();
                outbox.next_deadline_ms()
            }
        };
        self.next_deadline_ms = self.next_deadline_ms.into_iter().chain(deadline_ms).min();
    }
}
