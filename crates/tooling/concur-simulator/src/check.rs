//! `concur check` as a library function. An `examples/check.rs` that calls it builds quickly and can check an unregistered protocol.
//!
//! The CLI's additions, such as other output formats, are not included.

use crate::diagnosis::wrap;
use crate::fault::Fault;
use crate::report::Report;
use crate::schedule::Options;
use crate::simulator::Simulator;
use crate::sweep::{Sweep, SweepConfig};
use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

const USAGE: &str = "check [--strategy NAME] [--replicas N] [--groups N] [--order total|per-key] [--faults LIST] [--threads N] \
                     ([--seed X] | [--seeds N] [--first X] [--failures N] [--first-violation])";

const VALUE_FLAGS: [&str; 10] =
    ["--strategy", "--replicas", "--groups", "--order", "--faults", "--threads", "--seed", "--seeds", "--first", "--failures"];
const FIRST_VIOLATION: &str = "--first-violation";
/// The long flags that `cargo test` and `cargo bench` may pass on.
const HARNESS_FLAGS: &str = "--bench --color --exact --format --ignored --include-ignored --list --logfile --no-capture --nocapture \
                             --quiet --report-time --show-output --shuffle --shuffle-seed --skip --test --test-threads";

/// Runs a sweep or replays one seed, depending on the flags, and prints the result. Returns 0 if every invariant held, 1 on a violation or
/// insufficient coverage, 2 if a checker was inconclusive, and 64 if the flags are invalid.
///
/// `--strategy` overrides the protocol in `options`. The program's name and a test harness's flags and filters are ignored.
pub fn check(options: Options, args: impl IntoIterator<Item = String>) -> ExitCode {
    Simulator::STORE.check(options, args)
}

impl Simulator<'_> {
    /// Like [`check`], for this simulator's kind of state machine.
    pub fn check(&self, options: Options, args: impl IntoIterator<Item = String>) -> ExitCode {
        let args: Vec<String> = args.into_iter().collect();
        let CheckRequest { config, task } = match CheckRequest::parse(options, &args) {
            Ok(request) => request,
            Err(error) => {
                eprintln!("invalid arguments: {error}\nusage: {USAGE}");
                return ExitCode::from(64);
            }
        };

        match task {
            CheckTask::Replay(seed) => print_report(&self.report_seed(&config.options, seed)),
            CheckTask::Sweep => print_report(&self.report(&config, |_| {})),
            CheckTask::FirstViolation => print_first_violation(&self.sweep_with_adversary(&config, |_| {})),
        }
    }
}

/// The parsed flags of [`check`].
#[derive(Debug)]
pub struct CheckRequest {
    /// The options of each run, and the seeds of a sweep.
    pub config: SweepConfig,
    /// The work that the flags select.
    pub task: CheckTask,
}

/// The work of a [`CheckRequest`].
#[derive(Debug, Clone, Copy)]
pub enum CheckTask {
    /// Run this seed, and print its details.
    Replay(u64),
    /// Run all seeds, and print their coverage and failures.
    Sweep,
    /// Run seeds until one fails, and print only its violation.
    FirstViolation,
}

impl CheckRequest {
    /// Applies the flags to `options`.
    ///
    /// # Errors
    ///
    /// Describes an unknown flag, an invalid value, or flags that exclude each other.
    pub fn parse(mut options: Options, args: &[String]) -> Result<Self, String> {
        let flags = parse_flags(args)?;
        let invalid = |flag: &str| format!("`{}` is not a valid value of {flag}", flags[flag]);
        let number = |flag: &str| flags.get(flag).map(|text| text.parse::<u64>().map_err(|_| invalid(flag))).transpose();
        if let Some(name) = flags.get("--strategy") {
            options.strategy = (options.strategies)(name).ok_or_else(|| invalid("--strategy"))?;
        }
        options.replicas = number("--replicas")?.map(|replicas| replicas as usize);
        options.groups = number("--groups")?.map_or(1, |groups| groups.max(1) as usize);
        options.ordering = flags.get("--order").map(|word| Options::parse_ordering(word).ok_or_else(|| invalid("--order"))).transpose()?;
        if let Some(list) = flags.get("--faults") {
            options.faults = Fault::parse(list).map_err(|_| invalid("--faults"))?;
        }

        let task = match (number("--seed")?, number("--seeds")?) {
            (Some(seed), Some(seeds)) => {
                return Err(format!("--seed replays one seed and --seeds sweeps many: use `--first {seed} --seeds {seeds}`"));
            }
            (None, Some(0)) => return Err("--seeds must be at least 1".into()),
            (Some(seed), None) => CheckTask::Replay(seed),
            (None, _) if flags.contains_key(FIRST_VIOLATION) => CheckTask::FirstViolation,
            (None, _) => CheckTask::Sweep,
        };

        let mut config = SweepConfig::new(options, number("--first")?.unwrap_or(0), number("--seeds")?.unwrap_or(1_000));
        config.threads = number("--threads")?.map_or(config.threads, |threads| threads as usize);
        config.failures_max = match task {
            CheckTask::FirstViolation => 1,
            _ => number("--failures")?.map_or(config.failures_max, |failures| failures as usize),
        };
        Ok(Self { config, task })
    }
}

/// The value of each flag, which is empty for a switch. Of a repeated flag, the first counts.
fn parse_flags(args: &[String]) -> Result<BTreeMap<&str, &str>, String> {
    let (mut flags, mut args) = (BTreeMap::new(), args.iter().map(String::as_str));
    while let Some(arg) = args.next() {
        let (flag, value) = match arg.split_once('=') {
            Some((flag, value)) if VALUE_FLAGS.contains(&flag) => (flag, value),
            None if VALUE_FLAGS.contains(&arg) => (arg, args.next().ok_or_else(|| format!("{arg} needs a value"))?),
            None if arg == FIRST_VIOLATION => (arg, ""),
            _ if !arg.starts_with("--") || HARNESS_FLAGS.split(' ').any(|flag| arg.split('=').next() == Some(flag)) => continue,
            _ => return Err(format!("unknown argument `{arg}`")),
        };
        flags.entry(flag).or_insert(value);
    }
    Ok(flags)
}

/// Prints a report, and returns its exit code.
pub fn print_report(report: &Report) -> ExitCode {
    print_result(&report.text, report.exit_code)
}

/// Prints the first failure of a sweep, and returns the exit code for it.
pub fn print_first_violation(sweep: &Sweep) -> ExitCode {
    let Some(failure) = sweep.failures.first() else { return print_result(&format!("valid: {} seeds\n", sweep.coverage.seeds), 0) };
    match &failure.violation {
        Some(violation) => {
            print_result(&format!("violated: {} at seed {}\n{}", violation.kind, failure.seed, wrap("what", &violation.message)), 1)
        }
        None => print_result(&format!("unknown: {} at seed {}\n", failure.message, failure.seed), 2),
    }
}

/// The exit code is the result even if the reader has closed its pipe.
fn print_result(text: &str, exit_code: u8) -> ExitCode {
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::from(exit_code)
}
