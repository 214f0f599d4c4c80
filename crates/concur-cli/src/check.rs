//! `concur check`: turns flags into a sweep of the simulator, and prints its report.

mod latency;
mod replay;
pub(crate) mod topology;

use crate::exit::{Exit, Failure, Outcome, Tone, say};
use crate::output::Output;
use crate::serve::decision_making_of;
use clap::{Args, ValueEnum};
use concur_core::Strategy;
use concur_sim::{Fault, Options, Progress, Report, Sweeping};
use serde_json::{Value, json};
use std::io::{IsTerminal, Write};
use std::path::PathBuf;

/// Test a strategy in the simulator: replicas, clients and faults, with every checker
///
/// A seed is one run of 3 to 7 replicas with clients and faults. The exit code is 0 if all runs are valid, 1 if a checker found a violation
/// (with the line that replays it) or the sweep did not cover something, and 2 if a checker ran out of budget.
#[derive(Debug, Args)]
pub(crate) struct Check {
    /// The strategy, one of those that `concur strategies` lists [default: the default of a system]
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME")]
    strategy: Option<String>,
    /// The number of seeds to run
    #[arg(long, env = "CONCUR_SEEDS", default_value_t = 1_000, value_name = "N")]
    seeds: u64,
    /// Run this seed only, and print what happened in it
    #[arg(long, env = "CONCUR_SEED", value_name = "X")]
    seed: Option<u64>,
    /// Write the run of `--seed` as an HTML page that plays it step by step, and opens at the violation if there is one
    #[arg(long, env = "CONCUR_REPLAY", requires = "seed", conflicts_with = "latency", value_name = "FILE")]
    replay: Option<PathBuf>,
    /// The first seed of a sweep
    #[arg(long, env = "CONCUR_FIRST_SEED", default_value_t = 0, value_name = "X")]
    first: u64,
    /// The number of replicas [default: 3 to 7, drawn from each seed]
    #[arg(long, env = "CONCUR_REPLICAS", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// The number of groups that share the machines. The first uses the strategy that is checked, the others any
    #[arg(long, env = "CONCUR_GROUPS", default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    groups: u8,
    /// The faults to inject, by name or group: network, partition, crash, disk, hints, epochs, all, none
    #[arg(long, env = "CONCUR_FAULTS", default_value = "all", value_name = "LIST")]
    faults: String,
    /// How the store orders writes [default: drawn from each seed]
    #[arg(long, env = "CONCUR_ORDER", value_enum, value_name = "ORDER")]
    order: Option<Order>,
    /// The number of threads [default: one for each core]
    #[arg(long, env = "CONCUR_THREADS", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Instead of a sweep, measure commit latencies by site, and compare them with the closed form and published figures
    #[arg(long, env = "CONCUR_LATENCY", conflicts_with_all = ["seeds", "seed", "first", "replicas", "groups", "faults", "order", "threads"])]
    latency: bool,
    /// A CSV file of round trips in milliseconds: `site,A,B`, then a line for each site [default: the published tables]
    #[arg(long, env = "CONCUR_TOPOLOGY", requires = "latency", value_name = "FILE")]
    topology: Option<PathBuf>,
    /// Cloud regions in place of a file, such as `frankfurt,us-east-1,seoul`
    #[arg(long, env = "CONCUR_REGIONS", requires = "latency", conflicts_with = "topology", value_delimiter = ',', value_name = "NAMES")]
    regions: Vec<String>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Order {
    /// Every write takes the next revision of the store
    Total,
    /// Each key has versions of its own
    PerKey,
}

impl Check {
    pub(crate) fn run(self) -> Outcome {
        if self.latency {
            let one = self.strategy.is_some().then(|| self.strategy()).transpose()?;
            let strategies = one.map_or_else(|| concur::registry().to_vec(), |strategy| vec![strategy]);
            return latency::run(&strategies, self.topology.as_deref(), &self.regions, &self.output);
        }
        if let Some(seed) = self.seed
            && on_the_command_line("--seeds")
        {
            let instead = format!("--first {seed} --seeds {}", self.seeds);
            let what = format!("--seed runs one seed and --seeds a sweep. For a sweep that begins with seed {seed}, write `{instead}`");
            return Err(Failure::new(Exit::Usage, what));
        }
        let options = self.options()?;
        if let (Some(file), Some(seed)) = (&self.replay, self.seed) {
            replay::write(&options, seed, file)?;
        }
        let report = match self.seed {
            Some(seed) => Report::of_seed(&options, seed),
            None => self.sweep(options),
        };
        self.output.show(&value(&report), |_| report.text.clone())?;
        crate::exit::done(report.exit_code.into())
    }

    fn strategy(&self) -> Result<Strategy, Failure> {
        Ok(decision_making_of(self.strategy.as_deref())?.0)
    }

    fn options(&self) -> Result<Options, Failure> {
        let invalid = |message| Failure::new(Exit::Invalid, message);
        let mut options = Options::new(self.strategy()?);
        options.replicas = self.replicas.map(usize::from);
        options.groups = self.groups.into();
        options.ordering = match self.order {
            Some(Order::Total) => Options::ordering_named("total"),
            Some(Order::PerKey) => Options::ordering_named("per-key"),
            None => None,
        };
        options.faults = Fault::parse(&self.faults).map_err(|word| {
            let names: Vec<&str> = Fault::ALL.iter().map(|fault| fault.name()).collect();
            invalid(format!("no fault is called `{word}`: choose from {}, or a group of them", names.join(", ")))
        })?;
        Ok(options)
    }

    fn sweep(&self, options: Options) -> Report {
        let mut sweeping = Sweeping::new(options, self.first, self.seeds);
        if let Some(threads) = self.threads {
            sweeping.threads = threads.into();
        }
        let terminal = std::io::stderr().is_terminal();
        let report = Report::of(&sweeping, |progress| {
            if terminal {
                show(progress);
            }
        });
        if terminal {
            drop(write!(std::io::stderr().lock(), "\r\x1b[K"));
        }
        if report.exit_code != 0 {
            say(Tone::Note, &format!("{} of {} seeds failed", report.sweep.failures.len(), report.sweep.coverage.seeds));
        }
        report
    }
}

/// Whether a flag was typed. `CONCUR_SEEDS` may stay set while one seed is replayed.
fn on_the_command_line(flag: &str) -> bool {
    let is_it = |argument: String| argument.strip_prefix(flag).is_some_and(|rest| rest.is_empty() || rest.starts_with('='));
    std::env::args_os().filter_map(|argument| argument.into_string().ok()).any(is_it)
}

fn show(progress: Progress) {
    let Progress { done, seeds, failures, took } = progress;
    let rate = done as f64 / took.as_secs_f64().max(1e-3);
    let left = if done == 0 { String::from("?") } else { format!("{:.0} s", (seeds - done.min(seeds)) as f64 / rate.max(1e-3)) };
    let failed = if failures == 0 { String::new() } else { format!(" · {failures} failed") };
    drop(write!(std::io::stderr().lock(), "\r\x1b[K{done} of {seeds} seeds · {rate:.0}/s · {left} left{failed}"));
}

fn value(report: &Report) -> Value {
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
