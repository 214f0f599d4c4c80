//! Runs the application's code as a transaction over its collections.

use super::Typed;
use crate::collections::{Collection, Maps, Overview};
use crate::encoding::Rejection;
use crate::machine::{Context, Machine};
use crate::map::Environment;
use crate::stored_entries::StoredEntries;
use bytes::Bytes;
use concur_base::StateMachine;
use std::collections::BTreeSet;
use std::panic::resume_unwind;

impl<M: Machine> Typed<M> {
    /// Runs a callback, and undoes its writes if it fails.
    pub(super) fn write_atomically<T>(
        &mut self,
        callback: &'static str,
        time_ms: u64,
        write: impl FnOnce(&mut M) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        self.transact(callback, time_ms, || false, write)
    }

    /// Runs a callback that applies a command, and undoes its writes if it fails or the machine [rejects](Context::reject) the command.
    pub(super) fn apply_atomically<T>(
        &mut self,
        context: &Context,
        write: impl FnOnce(&mut M) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        self.transact("apply", context.time_ms, || context.is_rejected(), write)
    }

    fn transact<T>(
        &mut self,
        callback: &'static str,
        time_ms: u64,
        is_rejected: impl Fn() -> bool,
        write: impl FnOnce(&mut M) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        let (state, environment) = (self.state.get_mut().get_mut(), Environment { time_ms, ..self.environment });
        let result = self.monitor.run(callback, || {
            for_each_collection(state, |_, mut collection| collection.set_environment(environment));
            let value = write(state)?;
            if !is_rejected() {
                check_limits(state)?;
            }
            Ok(value)
        });

        let commits = result.is_ok() && !is_rejected();
        match self.monitor.run("maps", || Ok(finish(state, commits, &self.names, &self.stored))) {
            Ok(writes) => {
                writes.into_iter().for_each(|(key, value)| self.stored.write(key, value));
                self.refresh_overview();
                result
            }
            Err(rejection) => {
                self.rebuild();
                Err(rejection)
            }
        }
    }

    pub(super) fn refresh_overview(&mut self) {
        if !self.needs_total_order {
            return;
        }
        let overview = self.monitor.run("maps", || {
            let mut overview = Overview::default();
            for_each_collection(self.state.get_mut().get_mut(), |name, mut collection| {
                collection.set_environment(self.environment);
                overview.add(name, &collection, self.versions.active);
            });
            Ok(overview)
        });
        self.overview = overview.unwrap_or_default();
    }

    /// Reloads the committed state, when the journals cannot restore it.
    fn rebuild(&mut self) {
        let stored = std::mem::take(&mut self.stored);
        if let Err(error) = self.load(&mut stored.entries.into_iter()) {
            // Without a state, any reply would diverge.
            resume_unwind(Box::new(format!("the state machine cannot undo a failed command: {error}")));
        }
        self.stored.changes = stored.changes;
        self.monitor.rebuild_count += 1;
    }
}

pub(super) fn for_each_collection<M: Machine>(state: &mut M, mut visit: impl FnMut(&'static str, Collection<'_>)) {
    state.maps(&mut Maps(&mut visit));
}

/// Calls `visit` with the collection that a request names. It returns `None` if the request is malformed for that collection.
pub(super) fn with_collection<M: Machine, T>(
    state: &mut M,
    name: &str,
    mut visit: impl FnMut(Collection<'_>) -> Option<T>,
) -> Result<T, Rejection> {
    let mut result = None;
    for_each_collection(state, |listed_name, collection| {
        if listed_name == name {
            result = visit(collection);
        }
    });
    result.ok_or(Rejection::Malformed)
}

fn check_limits<M: Machine>(state: &mut M) -> Result<(), Rejection> {
    let mut result = Ok(());
    for_each_collection(state, |name, collection| {
        if let Collection::Outbox(outbox) = collection
            && let Some(limit) = outbox.exceeded_limit
        {
            result = Err(Rejection::OutboxFull { outbox: name.into(), limit });
        }
    });
    result
}

/// Commits or undoes the journals, and returns the writes to store. Panics if the journals do not describe the changes.
fn finish<M: Machine>(state: &mut M, commits: bool, names: &BTreeSet<&str>, stored: &StoredEntries) -> Vec<(Bytes, Option<Bytes>)> {
    let mut writes = Vec::new();
    for_each_collection(state, |name, mut collection| {
        assert!(names.contains(name), "`Machine::maps` must list `{name}` in every state");
        // Other collections cannot be replaced, because their numbers must never repeat.
        let was_assigned = commits && matches!(collection, Collection::Map(_)) && collection.bind(name);

        collection.for_each_map(|map| {
            let binding = map.binding_mut();
            assert!(binding.name == name, "the collection `{name}` was replaced or moved: use `Map::clear`");
            assert!(binding.unfinished_writes == 0, "a key of the map `{name}` panicked during a write");
            if was_assigned {
                writes.extend(stored.keys_with_prefix(&binding.prefix).map(|key| (key.clone(), None)));
            }
            if commits { map.commit(&mut |write| writes.push((write.stored_key, write.new_value))) } else { map.roll_back() }
        });
    });
    writes
}
