//! The command line of `cargo xtask check`: a mode, `--out`, and the flags of [`concur_simulator::check()`].

use crate::mode::CheckMode;
use concur_simulator::{CheckRequest, CheckTask, Options, print_first_violation, print_report};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask check [MODE] [--strategy NAME] [--replicas N] [--groups N] [--order total|per-key] [--faults LIST] [--threads N]
                         (--seed X [--out FILE] | [--seeds N] [--first X] [--failures N] [--first-violation])

Without a mode, the runs are those of `concur check`. `--out` writes the run of a mode as an HTML replay.

modes:";

/// Runs a sweep or replays one seed, and prints the result. The exit codes are those of [`concur_simulator::check()`].
pub fn check(args: impl IntoIterator<Item = String>) -> ExitCode {
    let mut args = Vec::from_iter(args);
    let usage = format!("{USAGE} {}", CheckMode::ALL.map(CheckMode::flag).join(" "));
    if args.iter().any(|arg| arg == "-h" || arg == "--help") {
        println!("{usage}");
        return ExitCode::SUCCESS;
    }

    let options = Options::new(concur_decision::registry()[0]);
    let result = match take_modes(&mut args).as_slice() {
        [] => Ok(concur_simulator::check(options, args)),
        [mode] => run_mode(*mode, options, args),
        [first, second, ..] => Err(format!("{} and {} exclude each other", first.flag(), second.flag())),
    };
    result.unwrap_or_else(|error| {
        eprintln!("invalid arguments: {error}\n{usage}");
        ExitCode::from(64)
    })
}

fn run_mode(mode: CheckMode, options: Options, mut args: Vec<String>) -> Result<ExitCode, String> {
    let replay_file = take_replay_file(&mut args)?;
    let CheckRequest { config, task } = CheckRequest::parse(options, &args)?;
    mode.check_options(&config.options)?;

    if let Some(file) = replay_file {
        let CheckTask::Replay(seed) = task else { return Err("--out needs --seed".to_owned()) };
        std::fs::write(&file, mode.replay(&config.options, seed).html).map_err(|error| format!("cannot write {file}: {error}"))?;
        eprintln!("wrote {file}; open it in a browser");
    }

    Ok(match task {
        CheckTask::Replay(seed) => print_report(&mode.report_seed(&config.options, seed)),
        CheckTask::Sweep => print_report(&mode.report(&config, |_| {})),
        CheckTask::FirstViolation => print_first_violation(&mode.sweep(&config)),
    })
}

/// Removes the flags of modes from the arguments, and returns those modes.
fn take_modes(args: &mut Vec<String>) -> Vec<CheckMode> {
    let is_selected = |mode: &CheckMode| args.iter().any(|arg| arg == mode.flag());
    let modes: Vec<CheckMode> = CheckMode::ALL.into_iter().filter(is_selected).collect();
    args.retain(|arg| modes.iter().all(|mode| arg != mode.flag()));
    modes
}

/// Removes `--out FILE` or `--out=FILE` from the arguments, and returns the file.
fn take_replay_file(args: &mut Vec<String>) -> Result<Option<String>, String> {
    let Some(index) = args.iter().position(|arg| arg == "--out" || arg.starts_with("--out=")) else { return Ok(None) };
    match args.remove(index).split_once('=') {
        Some((_, file)) => Ok(Some(file.to_owned())),
        None if index < args.len() => Ok(Some(args.remove(index))),
        None => Err("--out needs a value".to_owned()),
    }
}
