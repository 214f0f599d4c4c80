//! `concur check`: runs a *sweep*, one simulation for each seed in a range, and prints its report.

mod latency;
mod replay;
mod round_trips;
pub(crate) mod topology;

use crate::start::serve::parse_strategy;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::{Args, ValueEnum};
use concur_base::Strategy;
use concur_simulator::{Fault, Options, Progress, Report, SweepConfig};
use serde_json::{Value, json};
use std::io::{IsTerminal, Write};
use std::path::PathBuf;

/// Test a strategy in the simulator, with fault injection and all checkers
///
/// Each seed is one run of 3 to 7 replicas with clients and faults. The exit code is 0 if all runs pass, 1 if a checker found a violation
/// (the replay command is printed) or the sweep missed a coverage goal, and 2 if a checker ran out of budget.
/// The simulations of Concur's own features, such as trees and transactions, run in a checkout, with `cargo xtask check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Strategy to test (see `concur strategy list`) [default: the default strategy]
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME")]
    strategy: Option<String>,
    /// Number of seeds to run
    #[arg(long, env = "CONCUR_SEEDS", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    seeds: u64,
    /// Run only this seed and print its details
    #[arg(long, env = "CONCUR_SEED", value_name = "X")]
    seed: Option<u64>,
    /// Write the run of `--seed` as a step-by-step HTML replay, which opens at the violation if there is one
    #[arg(long = "out", env = "CONCUR_REPLAY", requires = "seed", conflicts_with = "latency", value_name = "FILE")]
    replay: Option<PathBuf>,
    /// First seed of the sweep
    #[arg(long, env = "CONCUR_FIRST_SEED", default_value_t = 0, value_name = "X")]
    first: u64,
    /// Number of replicas [default: 3 to 7, chosen per seed]
    #[arg(long, env = "CONCUR_REPLICAS", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// Number of groups that share the machines; the first uses the strategy under test, the others any strategy
    #[arg(long, env = "CONCUR_GROUPS", default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    groups: u8,
    /// Faults to inject, by name or group: network, partition, crash, disk, hints, epochs, all, none
    #[arg(long, env = "CONCUR_FAULTS", default_value = "all", value_name = "LIST")]
    faults: String,
    /// Write order of the store [default: chosen per seed]
    #[arg(long, env = "CONCUR_ORDER", value_enum, value_name = "ORDER")]
    order: Option<Order>,
    /// Number of threads [default: one per core]
    #[arg(long, env = "CONCUR_THREADS", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Measure commit latency per site instead of running a sweep, and compare it with the closed form and published figures
    #[arg(long, env = "CONCUR_LATENCY", conflicts_with_all = ["seeds", "seed", "first", "replicas", "groups", "faults", "order", "threads"])]
    latency: bool,
    /// With `--latency`, count the round trips of puts and strong reads in each role, alone and beside another writer
    #[arg(long, env = "CONCUR_ROUND_TRIPS", requires = "latency")]
    round_trips: bool,
    /// CSV file of round trips in milliseconds: a `site,A,B` header, then one row per site [default: the published tables]
    #[arg(long, env = "CONCUR_TOPOLOGY", requires = "latency", value_name = "FILE")]
    topology: Option<PathBuf>,
    /// Cloud regions to use instead of a file, such as `frankfurt,us-east-1,seoul`
    #[arg(long, env = "CONCUR_REGIONS", requires = "latency", conflicts_with = "topology", value_delimiter = ',', value_name = "NAMES")]
    regions: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Order {
    /// Every write takes the next revision of the store
    Total,
    /// Each key has its own versions
    PerKey,
}

impl CheckArgs {
    pub(crate) fn run(self) -> CliResult {
        if self.latency {
            let selected_strategy = self.strategy.is_some().then(|| self.strategy()).transpose()?;
            if self.round_trips {
                let strategies = selected_strategy.as_ref().map_or(concur::all_strategies(), std::slice::from_ref);
                return round_trips::run(strategies, self.topology.as_deref(), &self.regions, &self.output);
            }
            let strategies = selected_strategy.map_or_else(|| concur::strategies().to_vec(), |strategy| vec![strategy]);
            return latency::run(&strategies, self.topology.as_deref(), &self.regions, &self.output);
        }
        if let Some(seed) = self.seed
            && is_on_command_line("--seeds")
        {
            let suggestion = format!("--first {seed} --seeds {}", self.seeds);
            let message = format!("--seed cannot be used with --seeds; to start a sweep at seed {seed}, use `{suggestion}`");
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        let options = self.simulation_options()?;
        if let (Some(file), Some(seed)) = (&self.replay, self.seed) {
            replay::write_replay(&options, seed, file)?;
        }
        let report = match self.seed {
            Some(seed) => Report::of_seed(&options, seed),
            None => self.run_sweep(options),
        };
        self.output.print(&report_json(&report), |_| report.text.clone())?;
        crate::terminal::exit::from_exit_code(report.exit_code.into())
    }

    fn strategy(&self) -> Result<Strategy, Failure> {
        Ok(parse_strategy(self.strategy.as_deref())?.0)
    }

    fn simulation_options(&self) -> Result<Options, Failure> {
        let invalid_input = |message| Failure::new(ExitStatus::InvalidInput, message);
        let mut options = Options::new(self.strategy()?);
        options.strategies = concur::find;
        options.replicas = self.replicas.map(usize::from);
        options.groups = self.groups.into();
        options.ordering = match self.order {
            Some(Order::Total) => Options::parse_ordering("total"),
            Some(Order::PerKey) => Options::parse_ordering("per-key"),
            None => None,
        };
        options.faults = Fault::parse(&self.faults).map_err(|name| {
            let names: Vec<&str> = Fault::ALL.iter().map(|fault| fault.name()).collect();
            invalid_input(format!("unknown fault `{name}`: expected a fault group or one of {}", names.join(", ")))
        })?;
        Ok(options)
    }

    fn run_sweep(&self, options: Options) -> Report {
        crate::version::note_if_unoptimised();
        let mut sweep = SweepConfig::new(options, self.first, self.seeds);
        if let Some(threads) = self.threads {
            sweep.threads = threads.into();
        }
        let is_terminal = std::io::stderr().is_terminal();
        let on_progress = |progress| {
            if is_terminal {
                print_progress(progress);
            }
        };
        let report = Report::of(&sweep, on_progress);
        if is_terminal {
            drop(write!(std::io::stderr().lock(), "\r\x1b[K"));
        }
        if report.exit_code != 0 {
            print_message(MessageKind::Note, &format!("{} of {} seeds failed", report.sweep.failures.len(), report.sweep.coverage.seeds));
        }
        report
    }
}

/// Whether a flag was given on the command line rather than by its variable. `CONCUR_SEEDS` may stay set while a seed is replayed.
fn is_on_command_line(flag: &str) -> bool {
    let is_flag = |argument: String| argument.strip_prefix(flag).is_some_and(|rest| rest.is_empty() || rest.starts_with('='));
    std::env::args_os().filter_map(|argument| argument.into_string().ok()).any(is_flag)
}

fn print_progress(progress: Progress) {
    let Progress { done, seeds, failures, took } = progress;
    let rate = done as f64 / took.as_secs_f64().max(1e-3);
    let remaining_time = if done == 0 { String::from("?") } else { format!("{:.0} s", (seeds - done.min(seeds)) as f64 / rate.max(1e-3)) };
    let failure_note = if failures == 0 { String::new() } else { format!(" · {failures} failed") };
    drop(write!(std::io::stderr().lock(), "\r\x1b[K{done} of {seeds} seeds · {rate:.0}/s · {remaining_time} left{failure_note}"));
}

fn report_json(report: &Report) -> Value {
    let sweep = &report.sweep;
    let failures: Vec<Value> = sweep
        .failures
        .iter()
        .map(|failure| {
            let kind = failure.violation.as_ref().map(|violation| violation.kind);
            json!({ "seed": failure.seed, "kind": kind, "message": failure.message, "replay": failure.replay })
        })
        .collect();
    json!({
        "verdict": report.verdict,
        "seeds": sweep.coverage.seeds,
        "operations": sweep.completed,
        "events": sweep.events,
        "seconds": sweep.took.as_secs_f64(),
        "seeds_per_second": sweep.rate(),
        "fingerprint": format!("{:016x}", sweep.fingerprint),
        "failures": failures,
        "coverage": sweep.coverage.met,
    })
}
