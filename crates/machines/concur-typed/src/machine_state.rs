//! `MachineState` is the derived list of a machine's collections.

use crate::collections::Maps;
use crate::events::Events;
use crate::map::Map;
use crate::outbox::Outbox;
use crate::timers::Timers;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// A struct whose fields are all replicated. Derive it, and call [`Maps::add_fields`] in [`Machine::maps`](crate::Machine::maps).
///
/// Each field is a [`Map`], [`Timers`], [`Events`] or an [`Outbox`], and is stored under its name, so the order of the fields does not
/// matter. To rename a field, keep its stored name in `#[state(name = "...")]`. A member refuses to load data whose name no field has.
///
/// ```
/// # use concur_typed::{ConcurMachineState as MachineState, Events, Map};
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     #[state(name = "seats")]
///     owners: Map<u32, String>,
///     sales: Map<(), u64>,
///     sold_seats: Events<u32>,
/// }
/// ```
///
/// A plain field would be lost at a restart, so this fails with "the field `sales` would not be replicated":
///
/// ```compile_fail,E0277
/// # use concur_typed::ConcurMachineState as MachineState;
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     sales: u64,
/// }
/// ```
///
/// If your manifest renames the dependency, put `#[state(module = "new_name::typed")]` on the struct.
#[diagnostic::on_unimplemented(message = "`{Self}` does not declare its state", note = "add `#[derive(MachineState)]` to the struct")]
pub trait MachineState {
    #[doc(hidden)]
    fn list_fields(&mut self, maps: &mut Maps<'_>);
}

/// The type of a field of a [`MachineState`].
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "a field of the type `{Self}` would not be replicated",
    note = "make it a `Map`, `Timers`, `Events` or `Outbox`"
)]
pub trait StateField {
    fn list_as(&mut self, name: &'static str, maps: &mut Maps<'_>);
}

impl<K: Ord + Clone + Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> StateField for Map<K, V> {
    fn list_as(&mut self, name: &'static str, maps: &mut Maps<'_>) {
        maps.add(name, self);
    }
}

impl<K, C: 'static> StateField for Timers<K, C> {
    fn list_as(&mut self, name: &'static str, maps: &mut Maps<'_>) {
        maps.add_timers(name, self);
    }
}

impl<E: Serialize + DeserializeOwned + 'static> StateField for Events<E> {
    fn list_as(&mut self, name: &'static str, maps: &mut Maps<'_>) {
        maps.add_events(name, self);
    }
}

impl<E: Serialize + DeserializeOwned + 'static> StateField for Outbox<E> {
    fn list_as(&mut self, name: &'static str, maps: &mut Maps<'_>) {
        maps.add_outbox(name, self);
    }
}

/// A marker has no state to lose.
impl<T: ?Sized> StateField for PhantomData<T> {
    fn list_as(&mut self, _: &'static str, _: &mut Maps<'_>) {}
}
