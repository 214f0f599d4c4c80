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
///
/// An [`OverloadSchedule`] adds limited resources and open-loop clients to an ordinary [`Schedule`](crate::Schedule), with the timeouts
/// and limits of a real node. All safety checkers of an ordinary run apply. Every run has the same phases:
///
/// | time | phase |
/// | --- | --- |
/// | 3 s | a lease is granted, and is renewed from then on. A few *planned writes* measure the cost of a write without overload |
/// | 6 s | the *disturbance*: any of a [`Flood`](super::Flood), a [`ClosedLoop`](super::ClosedLoop) and a [`Degradation`](super::Degradation) |
/// | afterwards | recovery: the run continues until every member has served at normal latency for two seconds |
///
/// Each member has a *quiet client*, which writes and reads five times per second. [`Measurements`] lists the limits that a run must meet.
///
/// ```no_run
/// # use concur_simulator as concur_sim;
/// # use concur_decision::raft::Raft as MyProtocol;
/// use concur_sim::overload::{self, OverloadSchedule};
/// use concur_sim::{Options, Verdict};
///
/// let options = Options::of::<MyProtocol>();
/// let (outcome, measurements) = overload::run(&OverloadSchedule::generate(&options, 7));
/// assert_eq!(outcome.verdict, Verdict::Valid, "{measurements}");
/// ```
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
