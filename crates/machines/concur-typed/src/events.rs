//! `Events` is a bounded sequence of notifications, which clients read at a `Cursor`.

use crate::encoding::{Encoded, Rejection};
use crate::map::{AnyMap, Map, Payloads};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Logged commands depend on it, so it cannot change.
const DEFAULT_LIMIT: u64 = 10_000;
/// A page ends with the event that reaches either limit.
const PAGE_EVENTS_MAX: usize = 1024;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The latest events of a machine, which subscribers receive in order, without gaps or repeats.
///
/// ```
/// # use concur_typed::{ConcurMachineState as MachineState, *};
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     sold_seats: Events<u32>,
/// }
///
/// impl Machine for Shop {
/// #   type Command = u32;
/// #   type Reply = ();
/// #   type Query = ();
/// #   type Answer = ();
/// #   fn introduced_in(_: &Self::Command) -> u32 { 1 }
/// #   fn maps(&mut self, maps: &mut Maps) { maps.add_fields(self) }
/// #   fn query(&self, (): ()) {}
///     fn apply(&mut self, seat: u32, _: &Context) {
///         self.sold_seats.push(seat);
///     }
/// }
///
/// let mut shop = Typed::<Shop>::for_tests();
/// shop.execute(&7, 0)?;
/// assert_eq!(shop.state().sold_seats.cursor().sequence, 1);
/// # Ok::<(), Rejection>(())
/// ```
#[derive(Debug)]
pub struct Events<E>(pub(crate) EventLog<Map<u64, E>>);

/// A position between two events, which is valid at every member until the namespace is restored or recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cursor {
    /// The namespace's id.
    pub group: u64,
    /// The number of its history.
    pub history: u64,
    /// The number of earlier events.
    pub sequence: u64,
}

impl<E> Default for Events<E> {
    fn default() -> Self {
        Self(EventLog { limit: Map::default(), events: Map::default() })
    }
}

impl<E: Serialize + DeserializeOwned> Events<E> {
    /// Appends an event, and drops the oldest ones beyond the limit.
    ///
    /// # Panics
    ///
    /// As for [`Map::insert`].
    pub fn push(&mut self, event: E) {
        let sequence = self.cursor().sequence;
        self.0.events.insert(sequence, event);

        let limit = self.0.limit.get(&()).unwrap_or(DEFAULT_LIMIT);
        for dropped in self.0.first_sequence()..(sequence + 1).saturating_sub(limit) {
            self.0.events.discard(dropped);
        }
    }

    /// Sets how many events later pushes retain: at least 1, and 10,000 by default. The limit is replicated, so only a command can set it.
    pub fn set_limit(&mut self, limit: u64) {
        self.0.limit.insert((), limit.max(1));
    }

    /// The cursor after the last event. If a query returns it, a subscription from there has exactly the events that the answer lacks.
    pub fn cursor(&self) -> Cursor {
        self.0.end()
    }
}

/// Consecutive events. Iterating over them advances the cursor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The cursor before the first event.
    pub cursor: Cursor,
    /// The events.
    pub events: std::collections::VecDeque<Encoded>,
}

impl Iterator for EventPage {
    type Item = Encoded;

    fn next(&mut self) -> Option<Encoded> {
        self.events.pop_front().inspect(|_| self.cursor.sequence += 1)
    }
}

#[derive(Debug)]
pub(crate) struct EventLog<P: ?Sized = dyn Payloads> {
    limit: Map<(), u64>,
    /// The last event is never dropped, so it determines the next sequence number.
    events: P,
}

impl<P: Payloads + ?Sized> EventLog<P> {
    pub(crate) fn end(&self) -> Cursor {
        let epoch = self.limit.binding.environment.epoch;
        let sequence = self.events.by_sequence().last_key_value().map_or(0, |(sequence, _)| sequence + 1);
        Cursor { group: epoch.group.0, history: epoch.history.0, sequence }
    }

    fn first_sequence(&self) -> u64 {
        self.events.by_sequence().first_key_value().map_or(0, |(sequence, _)| *sequence)
    }
}

impl EventLog {
    pub(crate) fn maps(&mut self) -> [&mut dyn AnyMap; 2] {
        [&mut self.limit, &mut self.events]
    }

    /// The state must be at least as recent as the cursor, as it is in a strong read.
    pub(crate) fn read(&self, cursor: Option<Cursor>) -> Result<EventPage, Rejection> {
        let end = self.end();
        let cursor = cursor.unwrap_or(end);
        if (cursor.group, cursor.history) != (end.group, end.history) || cursor.sequence > end.sequence {
            return Err(Rejection::HistoryMismatch);
        }
        if cursor.sequence < self.first_sequence() {
            return Err(Rejection::Compacted);
        }

        let (mut page, mut size_bytes) = (EventPage { cursor, events: Default::default() }, 0);
        for (_, event) in self.events.by_sequence().range(cursor.sequence..).take(PAGE_EVENTS_MAX) {
            page.events.push_back(Encoded(event.clone()));
            size_bytes += event.len();
            if size_bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        Ok(page)
    }
}
