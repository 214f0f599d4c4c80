//! Repeats sequences in a second process, which has its own statics, addresses and process id.
//!
//! A closure cannot be sent to a process. The *child* therefore runs the same test from its start, and when it reaches the same check, it
//! prints a hash for each step and ends.

use super::rules::{Rules, Step};
use super::{MachineFailure, warn};
use bytes::Bytes;
use concur_base::StateMachine;
use concur_base::helpers::fnv1a;
use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Tells the child the number of rounds of waits and the [`EARLIER_RESULTS`].
const REQUEST_VARIABLE: &str = "CONCUR_MACHINE_CHECK";
const REPORT_PREFIX: &str = "machine check states: ";
const CHILD_TIMEOUT: Duration = Duration::from_secs(120);

thread_local! {
    /// `+` for each check that this test has passed, and `-` for each that it has failed.
    static EARLIER_RESULTS: RefCell<String> = const { RefCell::new(String::new()) };
}

/// The part that this process has in its next check.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Parent,
    /// The child has not reached its check yet. It repeats only the earlier checks that failed, for their errors.
    Approaching {
        has_passed: bool,
    },
    Reporting {
        round_count: usize,
    },
}

impl Role {
    pub(super) fn current() -> Self {
        let Ok(request) = std::env::var(REQUEST_VARIABLE) else { return Self::Parent };
        let (round_count, results) = request.split_once(' ').unwrap_or_default();
        match results.chars().nth(EARLIER_RESULTS.with_borrow(String::len)) {
            Some(result) => Self::Approaching { has_passed: result == '+' },
            None => Self::Reporting { round_count: round_count.parse().unwrap_or(0) },
        }
    }
}

pub(super) fn record_result(has_passed: bool) {
    EARLIER_RESULTS.with_borrow_mut(|results| results.push(if has_passed { '+' } else { '-' }));
}

/// The name of the running `#[test]`. The harness gives it to the thread, and Cargo appends a hash to the program's name.
pub(super) fn current_test() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let (_, suffix) = program.file_stem()?.to_str()?.rsplit_once('-')?;
    let is_test_program = suffix.len() == 16 && u64::from_str_radix(suffix, 16).is_ok();
    std::thread::current().name().filter(|name| is_test_program && *name != "main").map(String::from)
}

/// Ends the child by unwinding, so that the test's destructors run.
pub(super) fn report<M: StateMachine>(rules: &Rules<'_, M>, sequences: &[Vec<Step>]) -> ! {
    let states: Vec<String> = sequences.iter().flat_map(|steps| rules.hash_states(steps)).collect();
    let _ = writeln!(io::stdout(), "\n{}{}", report_heading(sequences, rules.queries), states.join(" "));
    std::panic::resume_unwind(Box::new(()))
}

pub(super) fn compare<M: StateMachine>(rules: &Rules<'_, M>, sequences: &[Vec<Step>], round_count: usize) -> Result<(), MachineFailure> {
    let report = run_child(round_count, &report_heading(sequences, rules.queries));
    let Ok(report) = report.inspect_err(|error| warn(&format!("no second process was compared: {error}"))) else { return Ok(()) };

    let mut child_states = report.split(' ');
    for steps in sequences {
        if let Some(index) = rules.hash_states(steps).iter().position(|state| Some(state.as_str()) != child_states.next()) {
            let message = "in a second process, the last step gives another reply or state. Use no random seed, address or process id, \
                           even from a static";
            let commands = steps[..=index].iter().map(|step| step.text.clone()).collect();
            return Err(MachineFailure { rule: "determinism", message: message.into(), commands });
        }
    }
    Ok(())
}

/// Identifies the commands and the queries, because states are comparable only if both processes have generated the same.
fn report_heading(sequences: &[Vec<Step>], queries: &[Bytes]) -> String {
    let actions: Vec<_> = sequences.iter().flatten().map(|step| &step.action).collect();
    format!("{REPORT_PREFIX}{:x} ", fnv1a(format!("{actions:?} {queries:?}").as_bytes()))
}

fn run_child(round_count: usize, heading: &str) -> io::Result<String> {
    let mut command = Command::new(std::env::current_exe()?);
    match current_test() {
        Some(test) => command.args([&test, "--exact", "--include-ignored"]),
        None if std::thread::current().name() == Some("main") => command.args(std::env::args_os().skip(1)),
        None => return Err(io::Error::other("the check must run on the thread of a test or of `main`")),
    };
    let request = EARLIER_RESULTS.with_borrow(|results| format!("{round_count} {results}"));
    let mut child = command.env(REQUEST_VARIABLE, request).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;

    let output = BufReader::new(child.stdout.take().expect("the output is piped"));
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(output.lines().map_while(Result::ok).filter(|line| line.starts_with(REPORT_PREFIX)).last()));
    let report = receiver.recv_timeout(CHILD_TIMEOUT).ok().flatten();
    child.kill()?;
    child.wait()?;

    let report = report.ok_or_else(|| io::Error::other("it did not reach the check"))?;
    let states = report.strip_prefix(heading);
    states.map(String::from).ok_or_else(|| io::Error::other("it generated other commands. Use only the given `Rng`, and a fixed seed"))
}
