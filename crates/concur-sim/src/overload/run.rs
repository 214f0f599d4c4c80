//! Runs an overload schedule in the ordinary event loop.

use crate::cluster::trace::Trace;
use crate::observation::{Observation, RecordedOutcome};
use crate::outcome::Outcome;
use crate::overload::measurements::Measurements;
use crate::overload::schedule::OverloadSchedule;
use crate::recording::record_world;
use crate::store::StoreKind;
use crate::world::World;
use crate::world::overload_state::OverloadState;

/// Runs a schedule with the key-value store.
pub fn run(schedule: &OverloadSchedule) -> (Outcome, Measurements) {
    let (outcome, measurements, _) = run_world(schedule, false);
    (outcome, measurements)
}

/// Runs a schedule and passes every observation to `observe`, in order.
pub fn record(schedule: &OverloadSchedule, observe: impl FnMut(Observation)) -> RecordedOutcome {
    record_world(new_world(schedule, false), observe)
}

/// Runs a schedule and returns its last events.
pub fn trace(schedule: &OverloadSchedule) -> Trace {
    run_world(schedule, true).2.unwrap_or_default()
}

fn new_world(schedule: &OverloadSchedule, is_traced: bool) -> World<'_> {
    let mut world = World::new(&StoreKind, &schedule.base, is_traced);
    world.run.overload = Some(OverloadState::new(schedule));
    world.schedule_phases();
    world
}

fn run_world(schedule: &OverloadSchedule, is_traced: bool) -> (Outcome, Measurements, Option<Trace>) {
    let mut world = new_world(schedule, is_traced);
    let outcome = world.finish_with(World::run_events);
    (outcome, world.overload().measurements.clone(), world.trace)
}
