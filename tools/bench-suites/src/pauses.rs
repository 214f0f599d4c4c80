//! `cargo xtask bench pauses`: write latency in steady state, while a member joins and while one restarts, first on an idle machine and then on
//! a busy one.
//!
//! Each system runs once on a fresh, preloaded three-node cluster. Puts arrive at a fixed rate across the key space. Latency is measured
//! from the scheduled time, so a pause shows in every put that it delays. A joining member is added as a learner and promoted as soon as
//! the cluster allows it. The restarted member is a killed follower that receives no client requests. On the busy machine, CPU-bound
//! processes compete for the cores.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::oneshot;

use concur_base::helpers::format_thousands;

use crate::args::PausesArgs;
use crate::bulk_load;
use crate::cluster::{Cluster, ClusterOptions, DEFAULT_NODE_COUNT, EventTiming, SystemUnderTest};
use crate::comparison::{MachineInfo, SystemInfo, baseline_system, concur_system, durable_filesystem, with_scratch_dir};
use crate::disk_probe::{DiskProbe, wait_for_stall_free_disk};
use crate::paced_puts::{PaceConfig, PacedPuts, StepStats};
use concur_bench::measurement::Latency;
use concur_bench::workload::{Workload, WorkloadSpec};
use concur_bench::{BenchError, load};

const KEY_PREFIX: &str = "pauses/";
/// How long puts continue after an event.
const POST_EVENT_DURATION: Duration = Duration::from_secs(3);
/// The longest steady-state measurement on a busy machine.
const BUSY_STEADY_DURATION_MAX: Duration = Duration::from_secs(30);

/// The report of `cargo xtask bench pauses`.
#[derive(Debug, Serialize)]
pub(crate) struct PausesReport {
    /// The machine on which the benchmark ran.
    pub(crate) machine: MachineInfo,
    /// The number of keys in the store.
    pub(crate) keys: u64,
    /// The value size in bytes.
    pub(crate) value_bytes: usize,
    /// Puts per second.
    pub(crate) rate: f64,
    /// The system under test.
    pub(crate) ours: SystemPauses,
    /// The baseline.
    pub(crate) theirs: Option<SystemPauses>,
}

/// One system's results.
#[derive(Debug, Serialize)]
pub(crate) struct SystemPauses {
    /// The system.
    pub(crate) system: SystemInfo,
    /// The measured events, in order.
    pub(crate) moments: Vec<PauseEvent>,
}

/// A cluster event and the write latency during it.
#[derive(Debug, Serialize)]
pub(crate) struct PauseEvent {
    /// A description of the event.
    pub(crate) what: String,
    /// The number of competing CPU-bound processes.
    pub(crate) busy: usize,
    /// The event's duration: the time until the joining or restarted member acknowledged a put.
    pub(crate) took_seconds: f64,
    /// Whether the benchmark timed out waiting for the member to serve.
    pub(crate) given_up: bool,
    /// The time until a joining member was promoted.
    pub(crate) promoted_seconds: Option<f64>,
    /// The write latency.
    pub(crate) latency: Latency,
    /// The slowest single-block sync that the benchmark's own probe measured on the same disk.
    pub(crate) disk_max_us: f64,
    /// The maximum write latency, excluding the disk stalls that the probe observed.
    pub(crate) unstalled_max_us: f64,
    /// The number of failed writes.
    pub(crate) errors: u64,
}

/// Benchmarks each system, reporting progress through `log_progress`.
pub(crate) fn run(args: &PausesArgs, mut log_progress: impl FnMut(&str)) -> Result<PausesReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), args.keep, |dir| run_in_dir(args, dir, &mut log_progress))
}

fn run_in_dir(args: &PausesArgs, dir: &Path, log_progress: &mut impl FnMut(&str)) -> Result<PausesReport, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let ours = concur_system(&args.binaries)?;
    let theirs = if args.alone { None } else { Some(baseline_system(&args.binaries)?) };
    let mut run = |system: &SystemUnderTest| run_system(args, system, &dir.join(&system.name), log_progress);
    let ours = run(&ours)?;
    let theirs = theirs.as_ref().map(run).transpose()?;
    let (keys, value_bytes, rate) = (args.keys, args.value_bytes, args.rate);
    Ok(PausesReport { machine: MachineInfo::detect(filesystem), keys, value_bytes, rate, ours, theirs })
}

fn run_system(
    args: &PausesArgs,
    system: &SystemUnderTest,
    dir: &Path,
    log_progress: &mut impl FnMut(&str),
) -> Result<SystemPauses, BenchError> {
    let options = ClusterOptions { system, dir, trace_syncs: false, keep_data: args.keep, node_args: &[] };
    let mut run = SystemRun { args, options, cluster: Cluster::start(options)?, busy_process_count: 0, events: Vec::new(), log_progress };
    bulk_load::load_keys(
        &run.cluster.endpoints(),
        &WorkloadSpec::new(Workload::Put, 0.0, KEY_PREFIX, args.keys, args.value_bytes, 1),
        args.keys,
    )?;
    (run.log_progress)(&format!("{} · {} keys loaded", system.name, format_thousands(args.keys)));
    run.measure_all_events(0, args.steady)?;
    if args.busy > 0 && !args.steady_only {
        run.measure_all_events(usize::from(args.busy), args.steady.min(BUSY_STEADY_DURATION_MAX))?;
    }
    Ok(SystemPauses { system: SystemInfo::of(system), moments: run.events })
}

struct SystemRun<'a, S> {
    args: &'a PausesArgs,
    options: ClusterOptions<'a>,
    cluster: Cluster,
    /// The number of competing CPU-bound processes.
    busy_process_count: usize,
    events: Vec<PauseEvent>,
    log_progress: &'a mut S,
}

impl<S: FnMut(&str)> SystemRun<'_, S> {
    /// Measures every event with this many busy processes.
    fn measure_all_events(&mut self, busy_process_count: usize, steady_duration: Duration) -> Result<(), BenchError> {
        self.busy_process_count = busy_process_count;
        self.cluster.set_busy_processes(busy_process_count)?;
        self.measure_event("steady state", None, |_| {
            std::thread::sleep(steady_duration);
            Ok(steady_duration.into())
        })?;
        if self.args.steady_only {
            return Ok(());
        }
        let options = self.options;
        for _ in 0..self.args.joins {
            self.measure_event("a member joins", None, |cluster| cluster.add_member(options))?;
            self.cluster.remove_last_member()?;
        }
        for _ in 0..self.args.restarts {
            let leader = self.cluster.find_leader()?;
            let follower = (0..DEFAULT_NODE_COUNT).rev().find(|index| leader != Some(*index)).expect("at most one node is the leader");
            self.measure_event("a member restarts", Some(follower), |cluster| {
                cluster.restart_node(options, follower).map(EventTiming::from)
            })?;
        }
        Ok(())
    }

    /// Sends paced puts to all nodes except `excluded_node`, during an event and for a while after it.
    fn measure_event(
        &mut self,
        description: &str,
        excluded_node: Option<usize>,
        run_event: impl FnOnce(&mut Cluster) -> Result<EventTiming, BenchError> + Send,
    ) -> Result<(), BenchError> {
        wait_for_stall_free_disk(self.options.dir, self.args.calm).map_err(probe_error)?;
        let (args, cluster, runtime) = (self.args, &mut self.cluster, load::build_runtime()?);
        let endpoints = cluster.endpoints().into_iter().enumerate().filter(|(index, _)| Some(*index) != excluded_node);
        let endpoints: Vec<_> = endpoints.map(|(_, endpoint)| endpoint).collect();
        let pace_config = PaceConfig { rate: args.rate, value_bytes: args.value_bytes, key_prefix: KEY_PREFIX, key_count: args.keys };
        let probe = &DiskProbe::default();
        let (event_result, paced_puts, probe_result) = std::thread::scope(|scope| {
            let ((end, keep_probing), dir) = (oneshot::channel::<()>(), self.options.dir);
            let probe_thread = scope.spawn(move || probe.run(dir, |_| !end.is_closed()));
            let (event_done_tx, event_done_rx) = oneshot::channel::<()>();
            let event_thread = scope.spawn(|| {
                let event_result = run_event(cluster);
                drop(event_done_tx);
                event_result
            });
            let paced_puts = runtime.block_on(async {
                let end = async {
                    drop(event_done_rx.await);
                    tokio::time::sleep(POST_EVENT_DURATION).await;
                };
                PacedPuts::run(&endpoints, &pace_config, probe, end).await
            });
            drop(keep_probing);
            (
                event_thread.join().expect("the event thread does not panic"),
                paced_puts,
                probe_thread.join().expect("the probe thread does not panic"),
            )
        });
        let disk_max_us = probe_result.map_err(probe_error)?.as_secs_f64() * 1e6;
        let (EventTiming { elapsed, time_to_promotion, has_timed_out }, StepStats { latency, error_count, .. }) =
            (event_result?, paced_puts.stats());
        self.cluster.check_alive()?;
        (self.log_progress)(&format!(
            "{} · {description}, {} busy processes · {}{:.1} s · put p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms · disk {:.1} ms · errors {error_count}",
            self.options.system.name,
            self.busy_process_count,
            if has_timed_out { "over " } else { "" },
            elapsed.as_secs_f64(),
            latency.p50_us / 1e3,
            latency.p99_us / 1e3,
            latency.max_us / 1e3,
            disk_max_us / 1e3
        ));
        self.events.push(PauseEvent {
            what: description.into(),
            busy: self.busy_process_count,
            took_seconds: elapsed.as_secs_f64(),
            given_up: has_timed_out,
            promoted_seconds: time_to_promotion.map(|time_to_promotion| time_to_promotion.as_secs_f64()),
            latency,
            disk_max_us,
            unstalled_max_us: paced_puts.latency_without_stalls_max.as_secs_f64() * 1e6,
            errors: error_count,
        });
        Ok(())
    }
}

fn probe_error(error: std::io::Error) -> BenchError {
    BenchError::MeasurementFailed(format!("the disk probe failed: {error}"))
}
