//! The core of `cargo xtask check --overload`: runs a sweep or replays a seed, and reports the result as text.

use crate::suite::replay_command;
use concur_base::Ordering;
use concur_simulator::overload::{Measurements, OverloadSchedule, run, trace};
use concur_simulator::{
    Diagnosis, Explanation, Failure, Observation, Options, Outcome, Progress, RecordedRun, Report, Sweep, SweepConfig, TRACE_LINES_MAX,
    conclude_report, report_failure, report_replayed_failure, sweep_with, write_coverage, write_totals,
};
use std::fmt::Write;
use std::sync::{Mutex, PoisonError};

pub(crate) const FLAG: &str = "--overload";
/// A sweep of at least this many seeds must cover every transition.
const COVERING_SEEDS_MIN: u64 = 100;
const TRANSITIONS: [&str; 2] = ["command rejected: overload", "speed probe sent"];
const LEADER_TRANSITIONS: [&str; 3] = ["transfer from slow leader proposed", "relay to the leader chosen", "batch relayed to the leader"];

/// Runs a sweep of overload schedules, and reports its coverage and the range of each measurement, or else its first failure.
pub(crate) fn report(config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
    let (sweep, measurements) = sweep(config, progress);
    if let Some(failure) = sweep.failures.first() {
        let explanation = explain_failure(&config.options, failure);
        return report_failure(&config.options, sweep, &explanation);
    }

    let traits = config.options.strategy.traits;
    let has_leader = traits.has_leader && traits.order == Ordering::Total;
    let least = u64::from(sweep.coverage.seeds >= COVERING_SEEDS_MIN && config.options.replicas.is_none_or(|count| count >= 3));
    let names = TRANSITIONS.into_iter().chain(LEADER_TRANSITIONS.into_iter().filter(|_| has_leader));
    let mut text = String::new();
    let lacks_coverage = write_coverage(&mut text, &sweep, names.map(|name| (name, least)));
    write_ranges(&mut text, &measurements);
    write_totals(&mut text, config, &sweep);
    conclude_report(sweep, lacks_coverage, text)
}

/// Runs one overload schedule, and reports it with its measurements. A failure includes the end of its trace.
pub(crate) fn report_seed(options: &Options, seed: u64) -> Report {
    let (sweep, measurements) = sweep(&SweepConfig { threads: 1, twice_every: 1, ..SweepConfig::new(options.clone(), seed, 1) }, |_| {});
    let schedule = OverloadSchedule::generate(options, seed);
    let mut text = schedule.to_string();
    let _ = writeln!(text, "covered: {}", sweep.coverage.met.keys().copied().collect::<Vec<_>>().join(", "));
    let _ = writeln!(text, "measured: {}", measurements.first().cloned().unwrap_or_default());

    let Some(failure) = sweep.failures.first() else { return conclude_report(sweep, false, text) };
    let explanation = explain_failure(options, failure);
    report_replayed_failure(options, sweep, &explanation, &text)
}

pub(crate) fn record(options: &Options, seed: u64, observe: impl FnMut(Observation)) -> RecordedRun {
    let schedule = OverloadSchedule::generate(options, seed);
    RecordedRun::new(&schedule.base, concur_simulator::overload::record(&schedule, observe))
}

/// Explains a failure by the end of its trace. A smaller load would not meet the same limits, so the run is not shrunk.
fn explain_failure(options: &Options, failure: &Failure) -> Explanation {
    let schedule = OverloadSchedule::generate(options, failure.seed);
    let (trace, machine_count) = (trace(&schedule), schedule.base.machine_count());
    let violation = failure.to_violation();
    Explanation {
        case: format!("seed {} under overload", failure.seed),
        details: format!("{}{violation}\n", trace.render_diagram(machine_count, TRACE_LINES_MAX)),
        diagnosis: Diagnosis::with_trace(violation, &trace, machine_count, &[]),
    }
}

fn sweep(config: &SweepConfig, progress: impl FnMut(Progress)) -> (Sweep, Vec<Measurements>) {
    let all_measurements = Mutex::new(Vec::new());
    let run_seed = |seed: u64| -> Outcome {
        let (outcome, measurements) = run(&OverloadSchedule::generate(&config.options, seed));
        all_measurements.lock().unwrap_or_else(PoisonError::into_inner).push(measurements);
        outcome
    };
    let sweep = sweep_with(config, &run_seed, &|seed| replay_command(FLAG, &config.options, seed), progress);
    (sweep, all_measurements.into_inner().unwrap_or_else(PoisonError::into_inner))
}

fn write_ranges(text: &mut String, all_measurements: &[Measurements]) {
    let _ = writeln!(text, "{:>9}{:>9}{:>9}", "minimum", "median", "maximum");
    let mut write_range = |name: &str, figure: fn(&Measurements) -> Option<u128>| {
        let mut values: Vec<u128> = all_measurements.iter().filter_map(figure).collect();
        values.sort_unstable();
        if let (Some(minimum), Some(maximum)) = (values.first(), values.last()) {
            let _ = writeln!(text, "{minimum:>9}{:>9}{maximum:>9}  {name}", values[values.len() / 2]);
        }
    };
    write_range("recovery time, ms", |run| Some(run.recovery_time?.as_millis()));
    write_range("goodput, % of capacity", |run| Some(run.goodput_percent?.into()));
    write_range("traffic, % of necessary", |run| Some(run.traffic_percent?.into()));
    write_range("quiet successes, %", |run| Some(run.quiet_success_percent?.into()));
    write_range("quiet median latency, ms", |run| Some(run.quiet_median_latency?.as_millis()));
    write_range("slowest renewal, ms", |run| Some(run.renewal_latency_max?.as_millis()));
}
