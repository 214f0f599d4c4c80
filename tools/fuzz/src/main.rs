//! A differential fuzzer that sends the same calls to Concur and to etcd, and compares the responses.
//!
//! A *sequence* is a few hundred calls generated from a seed ([`generator`]). Each call goes to both servers ([`server_pair`]): etcd is the
//! *reference* and Concur the *subject*. Responses, error codes, error messages and watch events must be equal, except where a rule in
//! [`normalisation`] allows a difference and gives the reason. A sequence that shows a difference is shrunk ([`shrinker`]) and printed with
//! the command that replays it.
//!
//! The fuzzer either connects to given endpoints or starts both binaries (`--etcd`, `--concur`), with one cluster of each per worker.
//! Before each sequence, both stores are emptied and brought to the same revision. Started clusters are periodically replaced, because a
//! fresh store's first revisions are a special case.
//!
//! Performance, membership, maintenance, auth and concurrent writes to different members are not compared.

mod call;
mod generator;
mod normalisation;
mod server;
mod server_pair;
mod shrinker;
mod symbolic;
mod watch_stream;
mod worker;

use clap::Parser;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use worker::{Plan, SharedState, Targets};

/// Sends the same calls to Concur and to etcd and compares the responses. Exits with 1 if they differ reproducibly, and with 0 if they
/// match or a difference does not recur in a rerun.
#[derive(Debug, Parser)]
#[command(name = "concur-fuzz", version)]
struct Arguments {
    /// Random seed of all sequences
    #[arg(long, env = "CONCUR_FUZZ_SEED", default_value_t = 1)]
    seed: u64,
    /// Stop after this many calls
    #[arg(long, env = "CONCUR_FUZZ_CALLS")]
    calls: Option<u64>,
    /// Stop after this duration, such as 90s or 2m
    #[arg(long, env = "CONCUR_FUZZ_TIME", value_parser = parse_duration)]
    time: Option<Duration>,
    /// Run only this sequence
    #[arg(long, env = "CONCUR_FUZZ_SEQUENCE")]
    sequence: Option<u64>,
    /// Run only these calls of the sequence, by index: 3,17,18
    #[arg(long, env = "CONCUR_FUZZ_KEEP", value_delimiter = ',', requires = "sequence")]
    keep: Option<Vec<usize>>,
    /// Number of calls per sequence
    #[arg(long, env = "CONCUR_FUZZ_LENGTH", default_value_t = 200)]
    length: usize,
    /// Stop after this many differences
    #[arg(long, env = "CONCUR_FUZZ_DIFFERENCES", default_value_t = 1)]
    differences: usize,
    /// The etcd binary to start
    #[arg(long, env = "CONCUR_FUZZ_ETCD", value_name = "PROGRAM", requires = "concur")]
    etcd: Option<PathBuf>,
    /// The concur binary to start
    #[arg(long, env = "CONCUR_FUZZ_CONCUR", value_name = "PROGRAM", requires = "etcd")]
    concur: Option<PathBuf>,
    /// The strategy that Concur is started with [default: the server's default]
    #[arg(long, env = "CONCUR_FUZZ_STRATEGY")]
    strategy: Option<String>,
    /// Number of members in the Concur cluster
    #[arg(long, env = "CONCUR_FUZZ_MEMBERS", default_value_t = 1)]
    members: usize,
    /// Number of cluster pairs to run in parallel
    #[arg(long, env = "CONCUR_FUZZ_WORKERS", default_value_t = 2)]
    workers: u64,
    /// Data directory of the started clusters; an in-memory filesystem is fastest
    #[arg(long, env = "CONCUR_FUZZ_SCRATCH", value_name = "DIRECTORY")]
    scratch: Option<PathBuf>,
    /// Endpoints of a running etcd
    #[arg(long, env = "CONCUR_FUZZ_REFERENCE", value_name = "URL,…", value_delimiter = ',', conflicts_with = "etcd", requires = "subject")]
    reference: Vec<String>,
    /// Endpoints of a running Concur
    #[arg(long, env = "CONCUR_FUZZ_SUBJECT", value_name = "URL,…", value_delimiter = ',', requires = "reference")]
    subject: Vec<String>,
    /// Print the allowed differences and their reasons
    #[arg(long)]
    rules: bool,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    concur_base::parse_duration(text).ok_or_else(|| "expected a number with a unit, such as 90s, 2m or 1h".into())
}

fn build_plan(arguments: &Arguments) -> Result<Plan, String> {
    let targets = match (&arguments.etcd, &arguments.concur) {
        (Some(etcd), Some(concur)) => Targets::Binaries {
            etcd: etcd.clone(),
            concur: concur.clone(),
            members: arguments.members,
            strategy: arguments.strategy.clone(),
            scratch: arguments.scratch.clone().unwrap_or_else(std::env::temp_dir),
        },
        _ if arguments.reference.is_empty() => {
            return Err("pass either two binaries (--etcd, --concur) or endpoints (--reference, --subject)".into());
        }
        _ => Targets::Endpoints { reference: arguments.reference.clone(), subject: arguments.subject.clone() },
    };
    Ok(Plan {
        seed: arguments.seed,
        sequence_length: arguments.length,
        calls_max: arguments.calls.unwrap_or(u64::MAX),
        duration_max: arguments.time,
        only_sequence: arguments.sequence,
        kept_call_indexes: arguments.keep.clone(),
        differences_max: arguments.differences,
        targets,
    })
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.rules {
        print!("{}", normalisation::format_rules());
        return ExitCode::SUCCESS;
    }
    let plan = match build_plan(&arguments) {
        Ok(plan) => plan,
        Err(reason) => {
            eprintln!("concur-fuzz: {reason}");
            return ExitCode::from(64);
        }
    };
    let worker_count =
        if plan.only_sequence.is_some() || matches!(plan.targets, Targets::Endpoints { .. }) { 1 } else { arguments.workers.max(1) };
    let shared = Arc::new(SharedState::new(plan));
    let threads: Vec<_> = (0..worker_count)
        .map(|_| {
            let shared = shared.clone();
            std::thread::spawn(move || worker::run_worker(&shared))
        })
        .collect();
    let mut has_failed = false;
    for thread in threads {
        match thread.join() {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => {
                eprintln!("concur-fuzz: {reason}");
                has_failed = true;
            }
            Err(_) => has_failed = true,
        }
    }
    println!("{}", shared.summary());
    if shared.compared_call_count() == 0 {
        eprintln!("concur-fuzz: nothing was compared");
        has_failed = true;
    }
    if has_failed || shared.difference_count.load(Ordering::Relaxed) > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_consistent_and_durations_parse() {
        use clap::CommandFactory;
        Arguments::command().debug_assert();
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("90s"), Ok(Duration::from_secs(90)));
        assert!(parse_duration("90").is_err() && parse_duration("").is_err() && parse_duration("m").is_err());
    }
}
