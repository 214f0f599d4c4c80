//! `concur check` as a library function. An `examples/check.rs` that calls it builds quickly and can check an unregistered protocol.
//!
//! The CLI's additions, such as other output formats, are not included.

use crate::fault::Fault;
use crate::kind::{Kind, StoreKind};
use crate::report::Report;
use crate::schedule::Options;
use crate::simulator::Simulator;
use crate::sweep::{Sweep, SweepConfig};
use crate::{namespaces, overload, tree};
use std::process::ExitCode;

const USAGE: &str = "check [--strategy NAME] [--replicas N] [--groups N] [--order total|per-key] [--faults LIST] [--threads N] \
                     [--overload | --namespaces | --tree] ([--seed X] | [--seeds N] [--first X] [--failures N] [--first-violation])";

/// Runs a sweep or replays one seed, depending on the flags, and prints the result. Returns 0 if every invariant held, 1 on a violation or
/// insufficient coverage, 2 if a checker was inconclusive, and 64 if the flags are invalid.
///
/// `--strategy` overrides the protocol in `options`.
pub fn check(options: Options, args: impl IntoIterator<Item = String>) -> ExitCode {
    Simulator::STORE.check(options, args)
}

impl Simulator<'_> {
    /// Like [`check`], for this simulator's kind of state machine.
    pub fn check(&self, options: Options, args: impl IntoIterator<Item = String>) -> ExitCode {
        let args: Vec<String> = args.into_iter().collect();
        match run_check(*self, options, &args) {
            Ok(exit_code) => ExitCode::from(exit_code),
            Err(error) => {
                eprintln!("invalid arguments: {error}\nusage: {USAGE}");
                ExitCode::from(64)
            }
        }
    }
}

fn run_check(simulator: Simulator<'_>, mut options: Options, args: &[String]) -> Result<u8, String> {
    let text = |flag: &str| args.iter().position(|arg| arg == flag).and_then(|position| args.get(position + 1)).map(String::as_str);
    let flag_number = |flag: &str| text(flag).map(|text| text.parse::<u64>().map_err(|_| flag.to_owned())).transpose();
    if let Some(name) = text("--strategy") {
        options.strategy = (options.strategies)(name).ok_or("--strategy")?;
    }
    options.replicas = flag_number("--replicas")?.map(|replicas| replicas as usize);
    options.groups = flag_number("--groups")?.map_or(1, |groups| groups.max(1) as usize);
    options.ordering = text("--order").map(|word| Options::parse_ordering(word).ok_or("--order")).transpose()?;
    if let Some(list) = text("--faults") {
        options.faults = Fault::parse(list).map_err(|_| "--faults")?;
    }
    let is_overload = args.iter().any(|arg| arg == "--overload");
    if is_overload && (simulator.kind.name() != StoreKind.name() || options.groups > 1) {
        return Err("--overload runs one group of the key-value store".to_owned());
    }
    let has_namespaces = args.iter().any(|arg| arg == "--namespaces");
    if has_namespaces && (is_overload || simulator.kind.name() != StoreKind.name() || options.groups > 1 || options.replicas.is_some()) {
        return Err("--namespaces chooses its own groups, replicas and state machine, and excludes --overload".to_owned());
    }
    let has_tree = args.iter().any(|arg| arg == "--tree");
    let has_own_system = simulator.kind.name() != StoreKind.name() || options.groups > 1 || options.replicas.is_some();
    if has_tree && (is_overload || has_namespaces || has_own_system || options.ordering.is_some()) {
        return Err("--tree chooses its own replicas, order and state machine, and excludes --overload and --namespaces".to_owned());
    }
    if let Some(seed) = flag_number("--seed")? {
        if let Some(seeds) = flag_number("--seeds")? {
            return Err(format!("--seed replays one seed and --seeds sweeps many: use `--first {seed} --seeds {seeds}`"));
        }
        return Ok(print_report(&match () {
            () if is_overload => overload::report_seed(&options, seed),
            () if has_namespaces => namespaces::report_seed(&options, seed),
            () if has_tree => tree::report_seed(&options, seed),
            () => simulator.report_seed(&options, seed),
        }));
    }
    let mut config = SweepConfig::new(options, flag_number("--first")?.unwrap_or(0), flag_number("--seeds")?.unwrap_or(1_000));
    config.threads = flag_number("--threads")?.map_or(config.threads, |threads| threads as usize);
    if args.iter().any(|arg| arg == "--first-violation") {
        let config = SweepConfig { failures_max: 1, ..config };
        return Ok(print_first_violation(&match () {
            () if is_overload => overload::report(&config, |_| {}).sweep,
            () if has_namespaces => namespaces::report(&config, |_| {}).sweep,
            () if has_tree => tree::report(&config, |_| {}).sweep,
            () => simulator.sweep(&config, |_| {}),
        }));
    }
    config.failures_max = flag_number("--failures")?.map_or(config.failures_max, |failures| failures as usize);
    Ok(print_report(&match () {
        () if is_overload => overload::report(&config, |_| {}),
        () if has_namespaces => namespaces::report(&config, |_| {}),
        () if has_tree => tree::report(&config, |_| {}),
        () => simulator.report(&config, |_| {}),
    }))
}

fn print_report(report: &Report) -> u8 {
    print!("{}", report.text);
    report.exit_code
}

/// Prints only the first violation of a sweep.
fn print_first_violation(sweep: &Sweep) -> u8 {
    let Some(failure) = sweep.failures.first() else {
        println!("valid: {} seeds", sweep.coverage.seeds);
        return 0;
    };
    match &failure.violation {
        Some(violation) => println!("violated: {} at seed {}\n{}", violation.kind, failure.seed, violation.message),
        None => println!("unknown: {} at seed {}", failure.message, failure.seed),
    }
    if failure.violation.is_some() { 1 } else { 2 }
}
