//! `cargo xtask bench flood`: goodput, latency and recovery of a cluster whose load rises fifty-fold.
//!
//! Each system runs once on a fresh three-node cluster. A closed loop measures its capacity, and a tenth of that is its planned load. An
//! open loop of clients that time out and retry then offers the planned load, 5 times, 50 times, and the planned load again. *Goodput*
//! counts only the replies that arrive within their deadline.
//!
//! A quiet client and some lease holders run on a thread of their own, so that a busy generator does not delay them.

mod chart;
mod lease_holders;
mod quiet_client;
mod report;
mod schedule;
mod traffic;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::args::FloodArgs;
use crate::cluster::{Cluster, ClusterOptions, SystemUnderTest};
use crate::comparison::{MachineInfo, SystemInfo, baseline_system, concur_system, durable_filesystem, with_scratch_dir};
use crate::resource_limit::{ResourceLimit, with_limited_cluster};
pub(crate) use chart::GoodputChart;
use concur_bench::{BenchError, Endpoint, load, resource_usage};
use lease_holders::LeaseHolders;
use quiet_client::Probes;
pub(crate) use report::FloodReport;
use report::{PhaseResult, SystemFlood};
use schedule::{FloodPhase, Schedule};
use traffic::{Traffic, TrafficCounts};

const METRICS_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_WAIT_SECONDS_MAX: u32 = 120;
const IDLE_BYTES_PER_SECOND_MAX: u64 = 512 << 10;

/// Benchmarks each system, reporting progress through `log_progress`.
pub(crate) fn run(args: &FloodArgs, log_progress: fn(&str)) -> Result<FloodReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), args.keep, |dir| {
        let machine = MachineInfo::detect(durable_filesystem(dir)?);
        let ours = concur_system(&args.binaries)?;
        let baseline = (!args.alone).then(|| baseline_system(&args.binaries));
        let theirs = baseline.and_then(|baseline| baseline.inspect_err(|error| log_progress(&format!("warning: {error}"))).ok());
        let is_bandwidth_limited = matches!(args.limit, Some(ResourceLimit::Disk { .. } | ResourceLimit::Link { .. }));
        let value_bytes = args.value_bytes.unwrap_or(if is_bandwidth_limited { 4096 } else { 256 });
        let run_system = |system: &SystemUnderTest| {
            let options = ClusterOptions { system, dir: &dir.join(&system.name), trace_syncs: false, keep_data: args.keep, node_args: &[] };
            with_limited_cluster(args.limit, options, |cluster| flood_cluster(args, value_bytes, system, cluster, log_progress))
        };
        Ok(FloodReport {
            machine,
            limit: args.limit,
            value_bytes,
            connections: args.connections,
            timeout_seconds: args.timeout.as_secs_f64(),
            retries: args.retries,
            obeys_pushback: args.obey_pushback,
            ours: run_system(&ours)?,
            theirs: theirs.as_ref().map(run_system).transpose()?,
        })
    })
}

fn flood_cluster(
    args: &FloodArgs,
    value_bytes: usize,
    system: &SystemUnderTest,
    cluster: &mut Cluster,
    log_progress: fn(&str),
) -> Result<SystemFlood, BenchError> {
    let (endpoints, runtime, observer_runtime) = (cluster.endpoints(), load::build_runtime()?, load::build_runtime()?);
    if matches!(args.limit, Some(ResourceLimit::Disk { .. })) {
        wait_for_idle_disks(&cluster.pids())?;
    }
    let mut traffic = Traffic::new(args, &endpoints, value_bytes);
    let capacity = args.capacity.map_or_else(|| runtime.block_on(traffic.measure_capacity(args.phase / 4)), Ok)?;
    log_progress(&format!("{} · capacity {capacity:.0}/s · the phases take at least {:.0?}", system.name, args.phase * 5));

    let leader_changes_before = read_leader_changes(&endpoints);
    let leases = observer_runtime.block_on(LeaseHolders::grant(&endpoints))?;
    let schedule = Schedule { started_at: Instant::now(), phase_length: args.phase, capacity };
    let is_finished = AtomicBool::new(false);
    let observe = async {
        let probes = tokio::select! {
            probes = Probes::collect(&endpoints, schedule, args.timeout, args.recovery_max) => probes,
            never = leases.keep_renewing() => match never {},
        };
        is_finished.store(true, Ordering::Relaxed);
        (probes, leases.finish().await)
    };
    let (counts, (probes, leases)) = std::thread::scope(|scope| {
        let observer = scope.spawn(|| observer_runtime.block_on(observe));
        (runtime.block_on(traffic.run_open_loop(schedule, &is_finished)), observer.join().expect("the observer does not panic"))
    });
    cluster.check_alive()?;

    let leader_changes = leader_changes_before.zip(read_leader_changes(&endpoints));
    Ok(SystemFlood {
        system: SystemInfo::of(system),
        capacity,
        phases: FloodPhase::ALL.map(|phase| summarize_phase(phase, &schedule, &counts, &probes)).into(),
        goodput_timeline: goodput_timeline(&counts),
        leases,
        leader_changes: leader_changes
            .and_then(|(before, after)| before.iter().zip(after).map(|(old, new)| new.saturating_sub(*old)).max()),
        peak_resident_mib: resource_usage::max_status_field_mib(&cluster.pids(), "VmHWM:").ok(),
        normal_latency_max_us: probes.normal_latency_max().as_secs_f64() * 1e6,
        recovery_seconds: probes.recovery_time().map(|time| time.as_secs_f64()),
    })
}

/// Waits while new members preallocate their logs. On a limited disk, that would lower the measured capacity severalfold.
fn wait_for_idle_disks(pids: &[u32]) -> Result<(), BenchError> {
    for _ in 0..IDLE_WAIT_SECONDS_MAX {
        let written_before = resource_usage::written_bytes(pids)?;
        std::thread::sleep(Duration::from_secs(1));
        if resource_usage::written_bytes(pids)? < written_before + IDLE_BYTES_PER_SECOND_MAX {
            break;
        }
    }
    Ok(())
}

fn summarize_phase(phase: FloodPhase, schedule: &Schedule, counts: &TrafficCounts, probes: &Probes) -> PhaseResult {
    let start = schedule.start_of(phase);
    let seconds = schedule.end_of(phase, counts.duration).saturating_sub(start).as_secs_f64();
    let (counts, (quiet_latency, quiet_failures)) = (&counts.phases[phase as usize], probes.summarize(phase));
    PhaseResult {
        phase,
        start_seconds: start.as_secs_f64(),
        seconds,
        target_rate: schedule.rate(phase),
        offered_rate: counts.started_requests as f64 / seconds,
        skipped_requests: counts.skipped_requests,
        attempt_rate: (counts.successes + counts.failures.values().sum::<u64>()) as f64 / seconds,
        goodput: counts.successes as f64 / seconds,
        failures: counts.failures.clone(),
        quiet_latency,
        quiet_failures,
    }
}

/// Returns the goodput in each complete interval.
fn goodput_timeline(counts: &TrafficCounts) -> Vec<(f64, f64)> {
    let interval_s = counts.interval.as_secs_f64();
    let successes = counts.successes_by_interval.iter().copied().chain(std::iter::repeat(0));
    let intervals = successes.take(counts.duration.div_duration_f64(counts.interval) as usize).enumerate();
    intervals.map(|(index, count)| ((index as f64 + 0.5) * interval_s, count as f64 / interval_s)).collect()
}

/// Returns each member's count of leader changes, which Concur and etcd export under the same name.
fn read_leader_changes(endpoints: &[Endpoint]) -> Option<Vec<u64>> {
    let read = |endpoint: &Endpoint| {
        let mut addresses = std::net::ToSocketAddrs::to_socket_addrs(&endpoint.to_string()).ok()?;
        let (mut socket, mut page) =
            (addresses.find_map(|address| TcpStream::connect_timeout(&address, METRICS_TIMEOUT).ok())?, String::new());
        socket.set_read_timeout(Some(METRICS_TIMEOUT)).ok()?;
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        socket.read_to_string(&mut page).ok()?;
        page.lines().find_map(|line| line.strip_prefix("etcd_server_leader_changes_seen_total ")?.parse().ok())
    };
    endpoints.iter().map(read).collect()
}
