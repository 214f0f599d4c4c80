//! The checks of typed machines: timeouts, a second process, upgrades, and the simulation of their collections.

use crate::default_machine_check;
use crate::seed_search::{assert_valid_and_covers, options};
use concur_base::{ELAPSED_MS_MAX, Rng};
use concur_simulations::CheckMode;
use concur_simulator::{MachineCheck, MachineFailure};
use concur_typed::{Context, Machine, Map, Maps, Timers, Typed, encode_command, encode_query};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

// The variations of `Jobs`. All but the first have version 2.
const RELEASED: u8 = 0;
const COMPATIBLE: u8 = 1;
const RANDOM: u8 = 2;
const SEEDED_PER_PROCESS: u8 = 3;
const PANICS: u8 = 4;
const PERIODIC: u8 = 5;
const SHORT_TICKS: u8 = 6;
const UNGATED_EFFECT: u8 = 7;
const OTHER_REPLY: u8 = 8;
const MOVED_COMMAND: u8 = 9;
const OTHER_ANSWER: u8 = 10;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Start(u8),
    Expire(u8),
}

#[derive(Default, Serialize, Deserialize)]
struct Note {}

#[derive(Default, Serialize, Deserialize)]
struct LongerNote {
    #[serde(default)]
    text: String,
}

#[derive(Default)]
struct Jobs<const VARIATION: u8, V = Note, K = u8> {
    timers: Timers<u8, Command>,
    expired: Map<u8, u64>,
    notes: Map<K, V>,
}

trait Stored: Default + Serialize + DeserializeOwned + 'static {}
impl<T: Default + Serialize + DeserializeOwned + 'static> Stored for T {}

impl<const VARIATION: u8, V: Stored, K: Stored + Ord + Clone> Machine for Jobs<VARIATION, V, K> {
    type Command = Command;
    type Reply = bool;
    type Query = ();
    type Answer = bool;
    const VERSION: u32 = if VARIATION == RELEASED { 1 } else { 2 };

    fn introduced_in(_: &Command) -> u32 {
        if VARIATION == MOVED_COMMAND { 2 } else { 1 }
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add_timers("timers", &mut self.timers);
        maps.add("expired", &mut self.expired);
        maps.add("notes", &mut self.notes);
    }

    fn apply(&mut self, command: Command, context: &Context) -> bool {
        static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        match (command, VARIATION) {
            (Command::Start(id), SHORT_TICKS) => self.timers.set(id, Duration::from_secs(9), Command::Expire(id)),
            (Command::Start(id), _) | (Command::Expire(id), PERIODIC) => self.timers.set(id, DAY * 30, Command::Expire(id)),
            (Command::Expire(id), RANDOM) => self.expired.insert(id, RandomState::new().hash_one(id)),
            (Command::Expire(id), SEEDED_PER_PROCESS) => self.expired.insert(id, SEED.hash_one(id)),
            (Command::Expire(_), PANICS) if context.version == 2 => panic!("no such job"),
            (Command::Expire(id), UNGATED_EFFECT) => self.expired.insert(id, 2),
            (Command::Expire(id), _) => self.expired.insert(id, context.version.into()),
        }
        self.notes.insert(K::default(), V::default());
        VARIATION == OTHER_REPLY
    }

    fn query(&self, (): ()) -> bool {
        VARIATION == OTHER_ANSWER
    }

    fn elapse(&mut self, elapsed_ms: u64) {
        assert!(VARIATION != SHORT_TICKS || elapsed_ms <= ELAPSED_MS_MAX);
    }
}

fn generate(rng: &mut Rng) -> Command {
    Command::Start(rng.below(3) as u8)
}

fn parameters() -> MachineCheck {
    MachineCheck { sequences: 2, sequence_length: 3, simulations: 0, ..default_machine_check() }
}

fn check<const VARIATION: u8>(timeout_max: Option<Duration>) -> Result<(), MachineFailure> {
    MachineCheck { timeout_max, ..parameters() }.run(Typed::<Jobs<VARIATION>>::for_tests, generate, encode_command::<Jobs<VARIATION>>)
}

fn upgrade_to<New: Machine<Command = Command>>() -> Result<(), MachineFailure> {
    MachineCheck { queries: vec![encode_query::<Jobs<RELEASED>>(&())], ..parameters() }
        .run_upgrade::<Jobs<RELEASED>, New>(generate, generate)
}

#[track_caller]
fn assert_breaks(result: Result<(), MachineFailure>, rule: &str, cause: &str) {
    let failure = result.unwrap_err();
    println!("{failure}");
    assert!(failure.rule == rule && failure.message.contains(cause));
}

#[test]
fn faults_behind_a_timeout_of_a_month_are_found() {
    assert_breaks(check::<RANDOM>(None), "determinism", "in a second run");
    assert_breaks(check::<PANICS>(None), "panic", "no such job");
}

#[test]
fn seed_per_process_is_found_after_an_earlier_check() {
    check::<SHORT_TICKS>(Some(Duration::from_secs(9))).unwrap();
    assert_breaks(check::<SEEDED_PER_PROCESS>(Some(DAY * 30)), "determinism", "in a second process");
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_pending_timer_fails_only_with_a_limit() {
    check::<PERIODIC>(None).unwrap();
    assert_breaks(check::<RELEASED>(Some(DAY * 29)), "timers", "29 days after");
}

#[test]
fn upgrade_check_names_each_incompatibility() {
    upgrade_to::<Jobs<COMPATIBLE, LongerNote>>().unwrap();
    assert_breaks(upgrade_to::<Jobs<RELEASED, LongerNote>>(), "version", "Raise `VERSION`");
    assert_breaks(upgrade_to::<Jobs<COMPATIBLE, u8>>(), "snapshot", "cannot read the map `notes`");
    assert_breaks(upgrade_to::<Jobs<COMPATIBLE, Note, Reverse<u8>>>(), "snapshot", "orders the keys of the map `notes`");
    assert_breaks(upgrade_to::<Jobs<UNGATED_EFFECT>>(), "state", "expired");
    assert_breaks(upgrade_to::<Jobs<OTHER_REPLY>>(), "reply", "Context::version");
    assert_breaks(upgrade_to::<Jobs<OTHER_ANSWER>>(), "reply", "the answer to the query");
    assert_breaks(upgrade_to::<Jobs<MOVED_COMMAND>>(), "command", "the new release cannot decode");
    assert_breaks(upgrade_to::<Jobs<PANICS>>(), "panic", "no such job");
}

#[test]
fn collections_keep_their_guarantees_under_faults() {
    let situations = ["timer parked", "cursor compacted", "cursor of another history", "outbox full", "claim lost"];
    assert_valid_and_covers(
        |options, seed| CheckMode::Collections.record(options, seed, drop).result.outcome,
        &options("raft"),
        0,
        &situations,
    );
}
