//! The load generator behind `concur bench`: puts load on a running cluster and measures what it costs.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! It speaks etcd's v3 API, so it drives any server of that API, ours or a real etcd. A run is a closed loop (a fixed number of clients, each
//! with one operation at a time) or an open one (a fixed number of operations a second, with latency counted from the moment at which each was
//! due). It reports throughput, percentiles, failures by kind and, if it is told the servers' processes, their CPU time for each operation and
//! their memory. [`CompareArgs`], [`ScaleArgs`], [`LargeArgs`] and [`PausesArgs`] describe the larger commands, which start
//! clusters of both systems themselves and print the tables of `docs/benchmarks.md`.
//!
//! What is not here: correctness. A wrong answer counts as an answer; the simulator and the checkers look for those.

mod args;
mod bulk;
mod cluster;
mod compare;
mod error;
mod large;
mod load;
mod measure;
mod metronome;
mod pace;
mod pauses;
mod print;
mod probe;
mod ratios;
mod regions;
mod scale;
mod syncs;
mod text;
mod usage;
mod wire;
mod workload;

use std::io::Write;
use std::path::Path;

pub use args::{BenchArgs, BenchCommand, CompareArgs, LargeArgs, LoadArgs, Output, PausesArgs, ProgramArgs, RegionsArgs, ScaleArgs};
pub use compare::{Case, CaseResult, Comparison, ErrorCount, Machine, Placement, Syncs, SystemUsed};
pub use error::BenchError;
pub use measure::{Latency, LoadReport};
pub use pauses::{Moment, Paused, Pauses};
pub use ratios::Paired;
pub use regions::{Region, Regions};
pub use scale::{Scaled, Scaling, Step};
pub use syncs::SyncCount;
pub use usage::ServerUse;
pub use wire::Endpoint;
pub use workload::Workload;

/// Connections to each endpoint that clients share unless told otherwise.
const CONNECTIONS_PER_ENDPOINT: usize = 3;

/// Does what the flags say: report on standard output, messages on standard error. Returns the program's exit code: 0 when
/// something was measured, 1 when it failed, 2 when a server could not be reached, 3 when the request makes no sense.
pub fn run(args: BenchArgs) -> i32 {
    let outcome = match &args.command {
        Some(BenchCommand::Compare(compare)) => run_compare(compare),
        Some(BenchCommand::Scale(scale)) => run_scale(scale),
        Some(BenchCommand::Pauses(pauses)) => run_pauses(pauses),
        Some(BenchCommand::Regions(regions)) => run_regions(regions),
        Some(BenchCommand::Large(large)) => run_large(large),
        None => run_load(&args.load),
    };
    match outcome {
        Ok(()) => 0,
        Err(error) => {
            say(&format!("error: {error}"));
            error.exit_code()
        }
    }
}

fn run_load(args: &LoadArgs) -> Result<(), BenchError> {
    let plan = plan(args)?;
    let report = load::run(&plan)?;
    if report.servers.is_none() && !plan.server_pids.is_empty() {
        say("warning: a server process ended before the window did; what the servers used is not known");
    }
    write(&match args.output {
        Output::Table => print::load(&report),
        Output::Json => json(&report)?,
    })?;
    if report.operations == 0 {
        return Err(BenchError::Failed("no operation was answered within the window".into()));
    }
    Ok(())
}

fn run_compare(args: &CompareArgs) -> Result<(), BenchError> {
    report(&compare::run(args, say)?, print::pairings, args.json_file.as_deref(), args.output)
}

fn run_scale(args: &ScaleArgs) -> Result<(), BenchError> {
    report(&scale::run(args, say)?, print::scaling, args.json_file.as_deref(), args.output)
}

fn run_pauses(args: &PausesArgs) -> Result<(), BenchError> {
    report(&pauses::run(args, say)?, print::pauses, args.json_file.as_deref(), args.output)
}

fn run_regions(args: &RegionsArgs) -> Result<(), BenchError> {
    report(&regions::run(args, say)?, print::regions, args.json_file.as_deref(), args.output)
}

fn run_large(args: &LargeArgs) -> Result<(), BenchError> {
    report(&large::run(args, say)?, print::large, args.json_file.as_deref(), args.output)
}

/// Writes a report of a larger measurement where it is wanted.
fn report<R: serde::Serialize>(report: &R, table: impl Fn(&R) -> String, file: Option<&Path>, output: Output) -> Result<(), BenchError> {
    if let Some(file) = file {
        std::fs::write(file, json(report)?).map_err(|error| BenchError::Failed(format!("{}: {error}", file.display())))?;
    }
    write(&match output {
        Output::Table => table(report),
        Output::Json => json(report)?,
    })
}

/// One run.
pub fn measure(args: &LoadArgs) -> Result<LoadReport, BenchError> {
    load::run(&plan(args)?)
}

/// Runs a whole comparison, and returns the closed loops of the first strategy beside the fastest etcd. Progress goes to standard error.
pub fn compare(args: &CompareArgs) -> Result<Comparison, BenchError> {
    compare::run(args, say).map(|pairings| pairings.first.closed_loop)
}

fn plan(args: &LoadArgs) -> Result<load::Plan, BenchError> {
    let server_pids = match &args.server_name {
        Some(name) => usage::pids_named(name)?,
        None => args.server_pids.clone(),
    };
    let connections = args.connections.unwrap_or(CONNECTIONS_PER_ENDPOINT * args.endpoints.len());
    Ok(load::Plan {
        endpoints: args.endpoints.clone(),
        clients: args.clients,
        connections: connections.min(args.clients),
        threads: args.threads.min(args.clients),
        workload: args.workload,
        read_ratio: args.read_ratio,
        value_bytes: args.value_bytes,
        keys: args.keys,
        key_prefix: args.key_prefix.clone(),
        seed: args.seed,
        until: args.operations.map_or(load::Until::Elapsed(args.duration), load::Until::Operations),
        warm_up: args.warm_up,
        rate: args.rate,
        timeout: args.timeout,
        server_pids,
        fill: args.workload.reads() && !args.no_fill,
        progress: true,
    })
}

fn say(message: &str) {
    // A message that nobody can read is no reason to stop.
    drop(writeln!(std::io::stderr(), "{message}"));
}

fn write(text: &str) -> Result<(), BenchError> {
    let written = std::io::stdout().write_all(text.as_bytes()).and_then(|()| std::io::stdout().flush());
    written.map_err(|error| BenchError::Failed(format!("the report cannot be written: {error}")))
}

fn json(report: &impl serde::Serialize) -> Result<String, BenchError> {
    let text = serde_json::to_string_pretty(report)
        .map_err(|error| BenchError::Failed(format!("the report cannot be written as JSON: {error}")))?;
    Ok(text + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use std::time::Duration;

    #[derive(Debug, Parser)]
    struct Program {
        #[command(flatten)]
        bench: BenchArgs,
    }

    fn parse(line: &str) -> Result<BenchArgs, clap::Error> {
        Program::try_parse_from(std::iter::once("bench").chain(line.split_whitespace())).map(|program| program.bench)
    }

    #[test]
    fn without_flags_it_is_a_closed_loop_of_puts() {
        let plan = plan(&parse("").unwrap().load).unwrap();
        assert_eq!((plan.workload, plan.clients, plan.connections, plan.rate), (Workload::Put, 64, 3, None));
        assert_eq!((plan.value_bytes, plan.keys, plan.fill), (256, 10_000, false));
        assert_eq!(plan.until, load::Until::Elapsed(Duration::from_secs(10)));
    }

    #[test]
    fn flags_say_what_is_run() {
        let line = "--endpoints 127.0.0.1:1,http://127.0.0.1:2 --workload get -c 4 --rate 1500.5 -n 100 --server-pids 7,8 -o json";
        let args = parse(line).unwrap().load;
        assert_eq!((args.output, args.server_pids.as_slice()), (Output::Json, [7, 8].as_slice()));
        let plan = plan(&args).unwrap();
        assert_eq!((plan.endpoints.len(), plan.connections, plan.rate, plan.fill), (2, 4, Some(1500.5), true));
        assert_eq!(plan.until, load::Until::Operations(100));
    }

    #[test]
    fn a_comparison_takes_lists_and_its_own_flags() {
        let args =
            parse("compare --clients 1,1000 --workloads put,get --rounds 7 --against-etcd /bin/etcd --concur-arg --insecure").unwrap();
        let Some(BenchCommand::Compare(compare)) = args.command else { panic!("{args:?}") };
        assert_eq!((compare.clients, compare.rounds), (vec![1, 1000], 7));
        assert_eq!(compare.workloads, [Workload::Put, Workload::Get]);
        assert_eq!((compare.programs.etcd, compare.programs.concur_args), (Some("/bin/etcd".into()), vec!["--insecure".to_owned()]));
        let Some(BenchCommand::Compare(plain)) = parse("compare").unwrap().command else { panic!("no subcommand") };
        assert_eq!((plain.clients, plain.rounds, plain.workloads), (vec![1, 64, 256], 5, vec![Workload::Put]));
    }

    #[test]
    fn wrong_flags_are_refused() {
        let wrong = [
            "--clients 0",
            "--keys 0",
            "--read-ratio 1.5",
            "--rate 0",
            "--rate -1",
            "--duration 10",
            "--duration 10parsecs",
            "--duration -1s",
            "--duration 99999999h",
            "--endpoints https://x:1",
            "--endpoints nowhere",
            "--duration 1s --operations 5",
            "--server-pids 1 --server-name etcd",
            "--clients 3 compare",
            "compare --calibrate --strategy raft",
            "compare --rounds 0",
            "pauses --alone --etcd /bin/etcd",
            "pauses --rate 0",
            "large --nodes 2",
        ];
        for line in wrong {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn an_endpoint_where_nothing_listens_is_named() {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(listener);
        let args = parse(&format!("--endpoints 127.0.0.1:{port} --warm-up 0s --duration 1ms")).unwrap();
        let error = measure(&args.load).unwrap_err();
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains(&port.to_string()), "{error}");
    }
}
