//! [`check_state_machine`] tests an application's state machine against the rules that replication relies on.
//!
//! `rules` runs short command sequences on copies of the machine, which is fast and gives minimal failures. `timeouts` adds waits to them,
//! and `second_process` repeats them elsewhere. `replication` then runs the machine in the fault simulator. None of them knows which replies
//! are correct: that is for the application's own tests.

mod notation;
mod replication;
mod rules;
mod second_process;
mod timeouts;
mod upgrade;

pub use upgrade::check_upgrade;

use crate::checkers::ledger::Violation;
use crate::panic_guard::{forbid_panics, ignore_panics};
use crate::shrink::{BudgetMeter, ShrinkBudget};
use bytes::Bytes;
use concur_base::{ELAPSED_MS_MAX, Rng, StateMachine};
use rules::{Action, Rules, Step};
use second_process::Role;
use std::fmt;
use std::io::Write;
use std::time::{Duration, Instant};
use timeouts::{Round, Timeouts, describe_duration};

/// The real time between two runs of a sequence. The long pause exposes a clock that is read in whole seconds.
const SHORT_PAUSE: Duration = Duration::from_millis(1);
const LONG_PAUSE: Duration = Duration::from_secs(1);
const SHRINK_TIME_MAX: Duration = Duration::from_secs(10);
/// A non-deterministic machine may pass a sequence by chance.
const ATTEMPTS_PER_CANDIDATE: usize = 8;
const DEFAULT_WAIT: Duration = Duration::from_secs(40 * 86_400);
const WAIT_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// A machine's work may grow with the time that passes. No longer wait follows a round that has taken this long, and twice the first round's time.
const ROUND_TIME_MAX: Duration = Duration::from_secs(5);
const MADE_UP_QUERIES_MAX: usize = 64;
const START_TIME_MS: u64 = 1_700_000_000_000;

/// Checks a state machine with the default [`MachineCheck`], which takes about 20 s in a debug build.
///
/// `new_machine` creates an empty machine, `generate` a random command, and `encode` its bytes. Draw keys from a small set, so that
/// commands conflict. Up to 40 days of group time pass between commands, in ticks that exceed [`ELAPSED_MS_MAX`] if the machine accepts them.
///
/// ```no_run
/// # use concur_simulator as concur_sim;
/// # use concur_typed::{ConcurMachineState as MachineState, *};
/// # #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// # struct Seats { owners: Map<u64, u64> }
/// # impl Machine for Seats {
/// #     type Command = (u64, u64);
/// #     type Reply = ();
/// #     type Query = u64;
/// #     type Answer = bool;
/// #     fn introduced_in(_: &Self::Command) -> u32 { 1 }
/// #     fn maps(&mut self, maps: &mut Maps) { maps.add_fields(self); }
/// #     fn apply(&mut self, (seat, buyer): Self::Command, _: &Context) { self.owners.insert(seat, buyer); }
/// #     fn query(&self, seat: u64) -> bool { self.owners.contains_key(&seat) }
/// # }
/// // `Seats` is a typed machine, whose command names a seat and its buyer.
/// let random_command = |rng: &mut concur_sim::Rng| (rng.below(4), rng.below(100));
/// concur_sim::check_state_machine(Typed::<Seats>::for_tests, random_command, encode_command::<Seats>)?;
/// # Ok::<(), concur_sim::MachineFailure>(())
/// ```
///
/// | rule | requirement |
/// | --- | --- |
/// | `determinism` | the same commands give the same replies, state and digest, also a second later, [in a second process](MachineCheck::second_process) and without a waiting client |
/// | `image` | `image` is sorted by key, without duplicates |
/// | `changes` | the reported changes add up to `image` |
/// | `restart` | a machine that restarts, or installs a snapshot, continues like one that does not |
/// | `footprint` | commands whose footprints do not conflict commute, and do not affect such queries |
/// | `panic` | no method panics, even for a truncated command. That includes the panics that a typed machine turns into rejections |
/// | `timers` | nothing awaits time for longer than [`MachineCheck::timeout_max`] |
/// | `effect` | some command changes `image`, because the other rules would otherwise test nothing |
/// | `replication` | replicas agree under every strategy, with crashes, partitions and membership changes |
///
/// A typed machine's field that `Machine::maps` does not list breaks `restart` if it affects a reply, the stored state, or the answer to a
/// query that the check makes up. Otherwise the check warns of it. It also warns if another machine has no [queries](MachineCheck::queries).
///
/// # Errors
///
/// The first broken rule, with a short sequence of commands that breaks it.
pub fn check_state_machine<M: StateMachine, C: fmt::Debug>(
    new_machine: impl Fn() -> M + Sync,
    generate: impl FnMut(&mut Rng) -> C,
    encode: impl Fn(&C) -> Bytes,
) -> Result<(), MachineFailure> {
    MachineCheck::default().run(new_machine, generate, encode)
}

/// The parameters of [`check_state_machine`]. Use a struct literal that ends in `..MachineCheck::default()`.
#[derive(Debug, Clone)]
pub struct MachineCheck {
    /// The seed of the commands and the faults.
    pub seed: u64,
    /// The number of command sequences, at least 1. The default is 32.
    pub sequences: usize,
    /// The number of commands in a sequence, at least 1. The default is 32. The time grows with its square.
    pub sequence_length: usize,
    /// The number of simulated runs per strategy. The default is 4.
    pub simulations: u64,
    /// Encoded queries, whose answers are compared wherever states are.
    pub queries: Vec<Bytes>,
    /// The group time after the last command by which all timers must have fired, including those that timers set. With the default,
    /// `None`, the check waits for 40 days and only prints a warning, because a timer may be periodic.
    pub timeout_max: Option<Duration>,
    /// Whether to compare states with a second process, which runs the calling test or `main` again up to this check. By default only a
    /// `#[test]` does so. Turn it off if the code before the check must not run twice.
    pub second_process: bool,
    /// The limit for shrinking a failure. The default is 10 s. With a budget in time, the check also skips the longer waits if `elapse` is
    /// slow. With a budget in runs it skips none, so its result does not depend on the machine's speed.
    pub shrink_budget: ShrinkBudget,
}

/// A rule that a state machine broke. `Debug` prints the same text as `Display`, so that `unwrap` shows it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MachineFailure {
    /// The rule's name, as listed at [`check_state_machine`] or [`check_upgrade`].
    pub rule: &'static str,
    /// The observed difference, and its usual cause.
    pub message: String,
    /// The commands that break the rule, from an empty machine.
    pub commands: Vec<String>,
}

impl Default for MachineCheck {
    fn default() -> Self {
        let second_process = second_process::current_test().is_some();
        Self {
            seed: 0,
            sequences: 32,
            sequence_length: 32,
            simulations: 4,
            queries: Vec::new(),
            timeout_max: None,
            second_process,
            shrink_budget: ShrinkBudget::Time(SHRINK_TIME_MAX),
        }
    }
}

/// Returns a command's description and its bytes.
type Generator<'a> = &'a mut dyn FnMut(&mut Rng) -> (String, Bytes);
type SequenceCheck<'a> = &'a dyn Fn(&[Step]) -> Result<(), Violation>;

impl MachineCheck {
    /// Like [`check_state_machine`], with these parameters.
    ///
    /// # Errors
    ///
    /// The first broken rule.
    pub fn run<M: StateMachine, C: fmt::Debug>(
        &self,
        new_machine: impl Fn() -> M + Sync,
        mut generate: impl FnMut(&mut Rng) -> C,
        encode: impl Fn(&C) -> Bytes,
    ) -> Result<(), MachineFailure> {
        let mut generate = |rng: &mut Rng| {
            let command = generate(rng);
            (format!("{command:?}"), encode(&command))
        };
        let result = self.check_rules(new_machine, &mut generate, Role::current());
        second_process::record_result(result.is_ok());
        result
    }

    fn check_rules<M: StateMachine>(
        &self,
        new_machine: impl Fn() -> M + Sync,
        generate: Generator<'_>,
        role: Role,
    ) -> Result<(), MachineFailure> {
        let mut rng = Rng::new(self.seed);
        let sequences = self.generate_sequences(&mut rng, generate);
        let truncated_sequences: Vec<_> = sequences.iter().map(|steps| truncate_commands(steps, &mut rng)).collect();
        let rules = Rules { new_machine: &new_machine, queries: &self.queries };
        let timeouts = Timeouts::probe(&rules, &sequences, self.longest_wait());
        let rounds = timeouts.as_ref().map_or_else(Vec::new, |timeouts| timeouts.generate_rounds(&sequences, &mut rng));
        let with_rounds =
            |count| -> Vec<_> { sequences.iter().chain(rounds.iter().take(count).flat_map(|round| &round.sequences)).cloned().collect() };
        match role {
            Role::Approaching { has_passed: true } => return Ok(()),
            Role::Reporting { round_count } => second_process::report(&rules, &with_rounds(round_count)),
            _ => {}
        }

        let budget = self.shrink_budget;

        // Determinism comes first, because its absence breaks the other rules too.
        check_sequences(budget, &sequences, &|steps| rules.check_determinism(steps, SHORT_PAUSE))?;
        check_sequences(budget, &[sequences[..sequences.len().min(4)].concat()], &|steps| rules.check_determinism(steps, LONG_PAUSE))?;
        check_sequences(budget, &truncated_sequences, &|steps| rules.check_determinism(steps, Duration::ZERO))?;
        check_sequences(budget, &sequences, &|steps| rules.check_storage(steps))?;
        check_unstored_state(budget, &rules, &sequences)?;
        check_sequences(budget, &sequences, &|steps| rules.check_footprints(steps))?;

        let round_count = check_rounds(budget, &rounds, &|steps| {
            rules.check_determinism(steps, SHORT_PAUSE)?;
            rules.check_storage(steps)
        })?;
        if let Some(timeouts) = timeouts.filter(|_| round_count == rounds.len()) {
            self.check_timers(&sequences, &|steps| timeouts.check_settles(&rules, steps))?;
        }
        if self.second_process && role == Role::Parent {
            second_process::compare(&rules, &with_rounds(round_count), round_count)?;
        }

        if !sequences.iter().any(|steps| rules.changes_image(steps)) {
            let message = "no command changes the image. Store the whole state, and generate commands that the machine accepts".into();
            return Err(MachineFailure { rule: "effect", message, commands: Vec::new() });
        }
        replication::check(&new_machine, &sequences.concat(), self.seed, self.simulations, budget)
            .map_err(|(message, commands)| MachineFailure { rule: "replication", message, commands })
    }

    fn longest_wait(&self) -> Duration {
        self.timeout_max.unwrap_or(DEFAULT_WAIT).min(WAIT_MAX)
    }

    fn check_timers(&self, sequences: &[Vec<Step>], check: SequenceCheck<'_>) -> Result<(), MachineFailure> {
        if self.timeout_max.is_some() {
            return check_sequences(self.shrink_budget, sequences, check);
        }
        match forbid_panics(|| sequences.iter().try_for_each(|steps| check(steps))) {
            Ok(Ok(())) => {}
            Ok(Err(pending)) => warn(&format!("{}. Set `MachineCheck::timeout_max` to see the commands", pending.message)),
            Err(_) => check_sequences(self.shrink_budget, sequences, check)?,
        }
        Ok(())
    }

    fn generate_sequences(&self, rng: &mut Rng, generate: Generator<'_>) -> Vec<Vec<Step>> {
        let mut time_ms = START_TIME_MS;
        (0..self.sequences.max(1)).map(|_| self.generate_sequence(rng, &mut time_ms, generate)).collect()
    }

    fn generate_sequence(&self, rng: &mut Rng, time_ms: &mut u64, generate: Generator<'_>) -> Vec<Step> {
        let mut steps = Vec::new();
        for _ in 0..self.sequence_length.max(1) {
            let ((text, body), elapsed_ms) = (generate(rng), rng.between(1, ELAPSED_MS_MAX));
            *time_ms += elapsed_ms;
            steps.push(Step { text, action: Action::Apply { body, time_ms: *time_ms } });
            let (text, action) = match rng.below(12) {
                0 => ("(the member restarts)".into(), Action::Restart),
                1 => ("(a lagging member installs the state)".into(), Action::InstallSnapshot),
                2..5 => ("(the changes are stored)".into(), Action::Store),
                5..8 => (format!("({elapsed_ms} ms of group time pass)"), Action::Elapse { tick_ms: elapsed_ms, tick_count: 1 }),
                _ => continue,
            };
            steps.push(Step { text, action });
        }
        steps
    }
}

impl fmt::Display for MachineFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the state machine breaks the rule `{}`: {}", self.rule, self.message)?;
        self.commands.iter().enumerate().try_for_each(|(index, command)| write!(f, "\n{:4}. {command}", index + 1))
    }
}

impl fmt::Debug for MachineFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for MachineFailure {}

/// Looks for state that only queries read, and warns if some may remain unnoticed.
fn check_unstored_state<M: StateMachine>(
    budget: ShrinkBudget,
    rules: &Rules<'_, M>,
    sequences: &[Vec<Step>],
) -> Result<(), MachineFailure> {
    let machine = (rules.new_machine)();
    match machine.unlisted_field_bytes() {
        Some(0) => {}
        Some(size_bytes) => {
            let queries = make_up_queries(&machine);
            check_sequences(budget, sequences, &|steps| rules.check_unlisted_fields(steps, &queries))?;
            warn(&format!(
                "the machine has {size_bytes} bytes of fields that `Machine::maps` does not list. They are not stored, and the check cannot \
                 tell whether they change. Derive `MachineState`, which names such fields"
            ));
        }
        None if rules.queries.is_empty() => {
            warn("no query was run, so state that only queries read may not be stored. Fill `MachineCheck::queries`");
        }
        None => {}
    }
    Ok(())
}

fn make_up_queries(machine: &dyn StateMachine) -> Vec<Bytes> {
    let mut queries = ignore_panics(|| machine.made_up_queries()).unwrap_or_default();
    queries.truncate(MADE_UP_QUERIES_MAX);
    queries
}

fn truncate_commands(steps: &[Step], rng: &mut Rng) -> Vec<Step> {
    let mut steps = steps.to_vec();
    for Step { text, action } in steps.iter_mut().step_by(2) {
        if let Action::Apply { body, .. } = action {
            body.truncate(rng.below(body.len().max(1) as u64) as usize);
            *text = format!("{text}, truncated to {} bytes", body.len());
        }
    }
    steps
}

/// Reports a gap in the check. Unlike `eprintln!`, this also shows in a test that passes.
fn warn(message: &str) {
    let _ = writeln!(std::io::stderr(), "warning from the state machine check: {message}");
}

/// Returns the number of rounds that there was time for.
fn check_rounds(budget: ShrinkBudget, rounds: &[Round], check: SequenceCheck<'_>) -> Result<usize, MachineFailure> {
    let is_time_limited = matches!(budget, ShrinkBudget::Time(_));
    let mut time_max = None;
    for (count, round) in (1..).zip(rounds) {
        let start = Instant::now();
        check_sequences(budget, &round.sequences, check)?;

        let time = start.elapsed();
        if is_time_limited && count < rounds.len() && time > *time_max.get_or_insert(ROUND_TIME_MAX.max(time * 2)) {
            warn(&format!("`elapse` is too slow to check timeouts above {}", describe_duration(round.wait_ms)));
            return Ok(count);
        }
    }
    Ok(rounds.len())
}

fn check_sequences(budget: ShrinkBudget, sequences: &[Vec<Step>], check: SequenceCheck<'_>) -> Result<(), MachineFailure> {
    let check = |steps: &[Step]| -> Result<(), Violation> { forbid_panics(|| check(steps))? };
    sequences.iter().try_for_each(|steps| check(steps).map_err(|violation| shrink_sequence(budget, steps.clone(), violation, &check)))
}

/// Removes ever smaller ranges of steps, as long as the same rule breaks.
fn shrink_sequence(budget: ShrinkBudget, mut steps: Vec<Step>, mut violation: Violation, check: SequenceCheck<'_>) -> MachineFailure {
    let mut meter = BudgetMeter::start(budget);
    let mut range_length = steps.len();
    let mut stable_passes = 0;
    while stable_passes < ATTEMPTS_PER_CANDIDATE {
        range_length = range_length.div_ceil(2).max(1);
        stable_passes += usize::from(range_length == 1);
        let mut start = 0;
        while start < steps.len() && range_length < steps.len() && !meter.is_spent() {
            meter.count_run();
            let candidate = [&steps[..start], &steps[steps.len().min(start + range_length)..]].concat();
            match check(&candidate) {
                Err(smaller) if smaller.kind == violation.kind => (steps, violation, stable_passes) = (candidate, smaller, 0),
                _ => start += range_length,
            }
        }
    }
    MachineFailure { rule: violation.kind, message: violation.message, commands: steps.into_iter().map(|step| step.text).collect() }
}
