//! Internal: the benchmark suites behind `cargo xtask bench`.
//!
//! Each suite starts its own clusters of Concur and etcd, drives them with the load generator of `concur-bench`, and measures some figures
//! of `docs/reference/benchmarks.md`. The README describes the method.

mod args;
mod bulk_load;
mod cluster;
mod comparison;
mod delayed_link;
mod disk_probe;
mod distances;
mod feature_driver;
mod flood;
mod idle_leases;
mod large_store;
mod paced_puts;
mod paged_list;
mod pauses;
mod ratios;
mod regions;
mod report_format;
mod resource_limit;
mod scale;
mod sync_trace;

use args::{Cli, FloodArgs, Suite, ThrottleArgs};
use clap::Parser;
use concur_bench::{BenchError, OutputFormat, print_progress, to_json, write_stdout};
use flood::{FloodReport, GoodputChart};
use std::path::{Path, PathBuf};

// Only the program uses it. `cargo test` does not build the program, and would call the dependency unused.
use mimalloc as _;

pub use resource_limit::with_cpu_quotas;

/// Runs the suite that the program's arguments select, and returns the exit code, which is that of [`concur_bench::run`].
pub fn main() -> i32 {
    concur_bench::finish(run(&Cli::parse().suite))
}

fn run(suite: &Suite) -> Result<(), BenchError> {
    check_output_files(suite)?;
    match suite {
        Suite::Compare(args) => {
            write_report(&comparison::run(args, print_progress)?, report_format::format_pairings, args.json_file.as_deref(), args.output)
        }
        Suite::Scale(args) => {
            write_report(&scale::run(args, print_progress)?, report_format::format_scaling, args.json_file.as_deref(), args.output)
        }
        Suite::Pauses(args) => {
            write_report(&pauses::run(args, print_progress)?, report_format::format_pauses, args.json_file.as_deref(), args.output)
        }
        Suite::Regions(args) => {
            write_report(&regions::run(args, print_progress)?, report_format::format_regions, args.json_file.as_deref(), args.output)
        }
        Suite::Large(args) => write_report(
            &large_store::run(args, print_progress)?,
            report_format::format_large_store,
            args.json_file.as_deref(),
            args.output,
        ),
        Suite::Leases(args) => write_report(
            &idle_leases::run(args, print_progress)?,
            report_format::format_idle_leases,
            args.json_file.as_deref(),
            args.output,
        ),
        Suite::Paging(args) => {
            write_report(&paged_list::run(args, print_progress)?, report_format::format_listings, args.json_file.as_deref(), args.output)
        }
        Suite::Distances(args) => {
            write_report(&distances::run(args, print_progress)?, report_format::format_distances, args.json_file.as_deref(), args.output)
        }
        Suite::Flood(args) => run_flood(args),
        Suite::Drive(args) => feature_driver::run(args),
        Suite::Throttle(args) => throttle(args),
    }
}

/// Fails before a long run whose results could not be saved.
fn check_output_files(suite: &Suite) -> Result<(), BenchError> {
    let files = match suite {
        Suite::Compare(args) => vec![&args.json_file],
        Suite::Scale(args) => vec![&args.json_file],
        Suite::Pauses(args) => vec![&args.json_file],
        Suite::Regions(args) => vec![&args.json_file],
        Suite::Large(args) => vec![&args.json_file],
        Suite::Leases(args) => vec![&args.json_file],
        Suite::Paging(args) => vec![&args.json_file],
        Suite::Distances(args) => vec![&args.json_file],
        Suite::Flood(args) => vec![&args.json_file, &args.svg_file],
        Suite::Drive(_) | Suite::Throttle(_) => Vec::new(),
    };
    let has_no_directory = |file: &&PathBuf| file.parent().is_some_and(|parent| !parent.as_os_str().is_empty() && !parent.is_dir());
    match files.into_iter().flatten().find(has_no_directory) {
        Some(file) => Err(BenchError::MeasurementFailed(format!("{}: its directory does not exist", file.display()))),
        None => Ok(()),
    }
}

fn run_flood(args: &FloodArgs) -> Result<(), BenchError> {
    let report = flood::run(args, print_progress)?;
    write_report(&report, FloodReport::to_markdown, args.json_file.as_deref(), args.output)?;
    if report.ours.phases.iter().all(|phase| phase.goodput == 0.0) {
        return Err(BenchError::MeasurementFailed("no put succeeded in any phase; lower --value-bytes or raise --timeout".into()));
    }
    let Some(file) = &args.svg_file else { return Ok(()) };
    write_file(file, concur_charts::svg(&GoodputChart(&report)))
}

/// Lets a script use the quotas. It prints a line once they apply.
fn throttle(args: &ThrottleArgs) -> Result<(), BenchError> {
    let hold_quotas = || {
        println!("throttled");
        std::io::stdin().lines().map_while(Result::ok).for_each(drop);
    };
    with_cpu_quotas(&args.pids, args.percent, hold_quotas).map_err(BenchError::MeasurementFailed)
}

/// Writes a suite's report to stdout and, if requested, to a JSON file.
fn write_report<R: serde::Serialize>(
    report: &R,
    format_table: impl Fn(&R) -> String,
    file: Option<&Path>,
    output: OutputFormat,
) -> Result<(), BenchError> {
    if let Some(file) = file {
        write_file(file, to_json(report)?)?;
    }
    write_stdout(&match output {
        OutputFormat::Table => format_table(report),
        OutputFormat::Json => to_json(report)?,
    })
}

fn write_file(file: &Path, text: String) -> Result<(), BenchError> {
    concur_backup::files::write_report(file, text).map_err(|error| BenchError::MeasurementFailed(format!("{}: {error}", file.display())))
}
