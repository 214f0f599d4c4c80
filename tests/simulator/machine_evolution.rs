//! The checks find a typed machine's plain fields, and tell compatible changes of its types from incompatible ones.

use crate::default_machine_check;
use concur_base::Rng;
use concur_simulator::{MachineCheck, MachineFailure};
use concur_typed::{Context, Events, Machine, Map, Maps, Outbox, Typed, encode_command};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::marker::PhantomData;

trait Part: Debug + Default + Serialize + DeserializeOwned + 'static {}
impl<T: Debug + Default + Serialize + DeserializeOwned + 'static> Part for T {}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Released {
    seat: u8,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct WithDefault {
    #[serde(default)]
    note: String,
    seat: u8,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct WithoutDefault {
    seat: u8,
    note: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Renamed {
    #[serde(default)]
    place: u8,
}

/// A machine with its own type for commands, queries, replies, answers, stored values, events and effects.
#[derive(Default)]
struct Shop<const VERSION: u32, C = Released, Q = Released, R = Released, A = Released, V = Released, E = Released, F = Released> {
    values: Map<(), V>,
    events: Events<E>,
    effects: Outbox<F>,
    types: PhantomData<(C, Q, R, A)>,
}

impl<const VERSION: u32, C: Part, Q: Part, R: Part, A: Part, V: Part, E: Part, F: Part> Machine for Shop<VERSION, C, Q, R, A, V, E, F> {
    type Command = C;
    type Reply = R;
    type Query = Q;
    type Answer = A;
    const VERSION: u32 = VERSION;

    fn introduced_in(_: &C) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("values", &mut self.values);
        maps.add_events("events", &mut self.events);
        maps.add_outbox("effects", &mut self.effects);
    }

    fn apply(&mut self, _: C, _: &Context) -> R {
        self.values.insert((), V::default());
        self.events.push(E::default());
        self.effects.push(F::default());
        R::default()
    }

    fn query(&self, _: Q) -> A {
        A::default()
    }
}

fn parameters() -> MachineCheck {
    MachineCheck { sequences: 2, sequence_length: 4, simulations: 0, second_process: false, ..default_machine_check() }
}

fn upgrade_to<New: Machine<Command: Part>>() -> Result<(), MachineFailure> {
    parameters().run_upgrade::<Shop<1>, New>(|_| Released::default(), |_| Default::default())
}

#[track_caller]
fn assert_breaks(result: Result<(), MachineFailure>, rule: &str, cause: &str) {
    let failure = result.unwrap_err();
    assert_eq!(failure.rule, rule, "{failure}");
    assert!(failure.message.contains(cause), "{failure}");
    assert!(!failure.to_string().contains("\\x"), "{failure}");
}

#[test]
fn every_type_may_gain_a_field_with_a_default() {
    type New = WithDefault;
    upgrade_to::<Shop<2, New, New, New, New, New, New, New>>().unwrap();
}

#[test]
fn incompatible_change_of_each_type_is_refused_in_readable_terms() {
    type Same = Released;
    type Bad = WithoutDefault;

    assert_breaks(upgrade_to::<Shop<2, Bad>>(), "command", "the new release cannot decode");
    assert_breaks(upgrade_to::<Shop<2, Same, Bad>>(), "reply", r#"the answer to the query {"seat": 1} has changed"#);
    assert_breaks(upgrade_to::<Shop<2, Same, Same, Bad>>(), "reply", "a new client cannot decode the old form");
    assert_breaks(upgrade_to::<Shop<2, Same, Same, Renamed>>(), "reply", r#"{"place": 0} instead of {"seat": 0}, and an old client"#);
    assert_breaks(upgrade_to::<Shop<2, Same, Same, Same, Bad>>(), "reply", "a new client cannot decode the old form");
    assert_breaks(upgrade_to::<Shop<2, Same, Same, Same, Same, Bad>>(), "snapshot", "`values`");
    assert_breaks(upgrade_to::<Shop<2, Same, Same, Same, Same, Same, Bad>>(), "snapshot", "`events`");
    assert_breaks(upgrade_to::<Shop<2, Same, Same, Same, Same, Same, Same, Renamed>>(), "snapshot", "`effects`");

    let stored_form = r#"the entry values[null] is {"note": "", "seat": 0} instead of {"seat": 0}"#;
    assert_breaks(upgrade_to::<Shop<1, Same, Same, Same, Same, WithDefault>>(), "version", stored_form);
}

/// It counts its sales in a plain field. A query panics unless it names the seat `REPORTED`, which no made-up query does from 3 on.
#[derive(Default)]
struct Counting<const REPORTED: u8> {
    seats: Map<u64, ()>,
    sales: u64,
}

impl<const REPORTED: u8> Machine for Counting<REPORTED> {
    type Command = u64;
    type Reply = ();
    type Query = u8;
    type Answer = u64;

    fn introduced_in(_: &u64) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("seats", &mut self.seats);
    }

    fn apply(&mut self, seat: u64, _: &Context) {
        self.seats.insert(seat, ());
        self.sales += 1;
    }

    fn query(&self, seat: u8) -> u64 {
        assert_eq!(seat, REPORTED);
        self.sales
    }
}

fn check<M: Machine<Command = u64>>() -> Result<(), MachineFailure> {
    parameters().run(Typed::<M>::for_tests, |rng: &mut Rng| rng.below(5), encode_command::<M>)
}

#[test]
fn plain_field_that_a_query_reports_is_found() {
    assert_breaks(check::<Counting<2>>(), "restart", "the answer to the query 2 is 0 instead of 1");
}

#[test]
fn plain_field_that_no_made_up_query_reports_raises_a_warning() {
    const CHILD_VARIABLE: &str = "CONCUR_TEST_PLAIN_FIELD";
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        return check::<Counting<9>>().unwrap();
    }

    // The warning bypasses the test harness, so only another process can read it.
    let test_name = std::thread::current().name().unwrap().to_owned();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let output = child.args([&test_name, "--exact"]).env(CHILD_VARIABLE, "1").output().unwrap();

    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{output:?}");
    assert!(warnings.contains("8 bytes of fields that `Machine::maps` does not list"), "{warnings}");
}
