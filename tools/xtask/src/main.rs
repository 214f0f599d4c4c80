//! Internal: `cargo xtask`, the entry point of every check. CONTRIBUTING.md says which check a change needs.

mod alerts;
mod api;
mod benchmarks;
mod defects;
mod full;
mod gate;
mod interfaces;
#[cfg(test)]
mod layers;
#[cfg(test)]
mod links;
mod lint;
mod overload;
mod parser_fuzz;
mod pass_log;
mod released;
mod sdk;
mod shared_build;
mod shell;
mod summary;
mod targets;
mod tools;

use anyhow::Result;
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  ci [STEP...]             the gate that every change must pass, or some of its steps
  full [PART[=COUNT]...]   the long checks; all parts if none is named
      --quick              use reduced counts
      --resume             skip the parts, sweeps and defects that have passed at this commit
      --budget MINUTES     start nothing that is expected to end later than this
      --only TEXT          defects: run only those whose name contains TEXT; separate alternatives with commas
                           overload: run only a STRATEGY, a LIMIT (cpu, disk, link), a STRATEGY/LIMIT, or the `tests`
  status [PART[=COUNT]...] the commit at which each part last passed; takes the flags of `full`
  benchmarks [SECTION...]  measure the shipped build and generate docs/reference/benchmarks.md; takes the flags of tools/benchmarks/measure.py
  bless                    rewrite golden files and generated code
  api-listing COMMIT       record the public API of a released commit in tests/released/api
";

/// The command line is wrong.
#[derive(Debug)]
struct UsageError(String);

impl std::fmt::Display for UsageError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for UsageError {}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<UsageError>() => {
            eprintln!("error: {error}\n\n{}", help());
            ExitCode::from(64)
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> Result<()> {
    match arguments {
        _ if matches!(arguments, [] | ["help"]) || arguments.iter().any(|argument| matches!(*argument, "-h" | "--help")) => {
            print!("{}", help());
            Ok(())
        }
        ["ci", steps @ ..] => gate::run(steps),
        ["full", arguments @ ..] => full::run(arguments),
        ["status", arguments @ ..] => full::print_status(arguments),
        ["benchmarks", arguments @ ..] => benchmarks::run(arguments),
        ["bless"] => gate::bless(),
        ["api-listing", commit] => api::write_listing(commit),
        ["api-listing", ..] => Err(UsageError("api-listing takes one commit".into()).into()),
        _ => Err(UsageError(format!("unknown command `{}`", arguments.join(" "))).into()),
    }
}

fn help() -> String {
    format!("{USAGE}\nsteps: {}\n\n{}", gate::step_names(), full::describe_parts())
}
