//! `cargo xtask bench compare`: the comparison of Concur with etcd that produces the published table.
//!
//! Each system runs as a three-node cluster of real processes on this machine, with data on a real disk and the load generator on the same
//! machine. In each round, every system runs once with fresh data; the order is reversed between rounds. A run covers every *case*: a
//! workload at a client count, with connections distributed across the nodes. With fewer clients than nodes, the result would depend on
//! which nodes they happen to use, so such a case runs once at the leader and once at a follower. The table reports the median of the
//! per-round ratios. The same number of open-loop rounds follows, at 70% of the fastest etcd's peak throughput. One extra run counts disk
//! syncs.
//!
//! The first strategy is paired with each baseline, and every other strategy with the first.
//!
//! Faults under load, multi-machine clusters and network delay are out of scope.

mod binaries;

pub(crate) use binaries::{all_systems, baseline_system, baseline_systems, concur_system, strategy_systems};

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use crate::args::CompareArgs;
use crate::cluster::{Cluster, ClusterOptions, DEFAULT_NODE_COUNT, SystemUnderTest};
use crate::ratios::{self, PairedMetric};
use crate::sync_trace::{self, SyncCount};
use concur_bench::BenchError;
use concur_bench::load::{self, LoadPlan, StopCondition};
use concur_bench::load_client::ClientProtocol;
use concur_bench::measurement::LoadReport;
use concur_bench::workload::Workload;

/// The maximum number of connections that the clients of a case share.
pub(crate) const CONNECTIONS_MAX: usize = 3 * DEFAULT_NODE_COUNT;
/// The number of clients in the run that counts disk syncs.
const TRACED_CLIENTS: usize = 64;
/// The duration of that run.
const TRACED_DURATION: Duration = Duration::from_secs(3);
/// The open-loop rate as a fraction of the fastest etcd's peak throughput.
pub(crate) const OPEN_LOOP_LOAD_FACTOR: f64 = 0.7;
/// The maximum number of in-flight operations in the open loop.
const OPEN_LOOP_CLIENTS: usize = 1000;

/// Every pair of systems that a run compares.
#[derive(Debug, Serialize)]
pub(crate) struct Pairings {
    /// The first strategy and the fastest etcd.
    #[serde(flatten)]
    pub(crate) first: Pairing,
    pub(crate) others: Vec<Pairing>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Pairing {
    #[serde(flatten)]
    pub(crate) closed_loop: Comparison,
    /// One entry for each workload.
    pub(crate) open_loop: Vec<CaseResult>,
}

/// A case and, for an open loop, its rate in operations per second.
type CaseAndRate = (Case, Option<f64>);
/// One system's reports, indexed by round and then by load.
type ReportsByRound = Vec<Vec<LoadReport>>;

/// The result of comparing two systems.
#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    /// The machine on which the benchmark ran.
    pub(crate) machine: MachineInfo,
    /// The system under test.
    pub(crate) ours: SystemInfo,
    /// The baseline.
    pub(crate) theirs: SystemInfo,
    /// The number of rounds; each system runs once per round.
    pub(crate) rounds: usize,
    /// The length of each measurement window.
    pub(crate) seconds: f64,
    /// The length of the warm-up before each window.
    pub(crate) warm_up_seconds: f64,
    /// The value size in bytes.
    pub(crate) value_bytes: usize,
    /// Size of the key space.
    pub(crate) keys: u64,
    /// The workload's random seed.
    pub(crate) seed: u64,
    /// One entry per workload and client count.
    pub(crate) cases: Vec<CaseResult>,
    /// Disk syncs in the traced run; `None` if tracing is unavailable or disabled.
    pub(crate) syncs: Option<SyncComparison>,
}

/// The machine on which a benchmark ran.
#[derive(Debug, Serialize)]
pub(crate) struct MachineInfo {
    /// The CPU model, or the architecture if the model is unknown.
    pub(crate) processor: String,
    /// The number of cores available to this process.
    pub(crate) cores: usize,
    /// The kernel release.
    pub(crate) kernel: String,
    /// The filesystem that held the data.
    pub(crate) filesystem: String,
}

/// The name and version of a benchmarked system.
#[derive(Debug, Serialize)]
pub(crate) struct SystemInfo {
    /// The name shown in reports.
    pub(crate) name: String,
    /// The version that its binary reports.
    pub(crate) version: String,
}

/// The disk sync counts of both systems.
#[derive(Debug, Serialize)]
pub(crate) struct SyncComparison {
    /// The count of the system under test.
    pub(crate) ours: SyncCount,
    /// The count of the baseline.
    pub(crate) theirs: SyncCount,
}

/// A workload at a given client count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Case {
    /// The workload.
    pub(crate) workload: Workload,
    /// The number of clients.
    pub(crate) clients: usize,
    /// The nodes to which the clients connect.
    pub(crate) placement: Placement,
}

/// The nodes to which the clients of a case connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Placement {
    /// All nodes, evenly.
    Spread,
    /// Only the leader, or the first node if there is no leader.
    Leader,
    /// One follower.
    Follower,
}

/// The results of both systems for one case.
#[derive(Debug, Serialize)]
pub(crate) struct CaseResult {
    /// The case.
    #[serde(flatten)]
    pub(crate) case: Case,
    /// Operations per second.
    pub(crate) throughput: Option<PairedMetric>,
    /// Median latency in microseconds.
    pub(crate) p50_us: Option<PairedMetric>,
    /// p99 latency in microseconds.
    pub(crate) p99_us: Option<PairedMetric>,
    /// Total CPU time of the three nodes per operation, in microseconds.
    pub(crate) server_cpu_us_per_op: Option<PairedMetric>,
    /// Resident memory per node at the end of the case, in MiB.
    pub(crate) resident_mib: Option<PairedMetric>,
    /// Failed operations over all rounds.
    pub(crate) errors: ErrorCount,
    /// The reports of the system under test, in round order.
    pub(crate) ours: Vec<LoadReport>,
    /// The reports of the baseline, in round order.
    pub(crate) theirs: Vec<LoadReport>,
}

/// Failed operations of both systems.
#[derive(Debug, Serialize)]
pub(crate) struct ErrorCount {
    /// Failures of the system under test.
    pub(crate) ours: u64,
    /// Failures of the baseline.
    pub(crate) theirs: u64,
}

/// Runs the comparison, reporting progress through `log_progress`.
pub(crate) fn run(args: &CompareArgs, mut log_progress: impl FnMut(&str)) -> Result<Pairings, BenchError> {
    with_scratch_dir(args.dir.as_ref(), args.keep, |dir| run_in_dir(args, dir, &mut log_progress))
}

fn run_in_dir(args: &CompareArgs, dir: &Path, log_progress: &mut impl FnMut(&str)) -> Result<Pairings, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let (Some(&workload), false) = (args.workloads.first(), args.clients.is_empty()) else {
        return Err(BenchError::InvalidArgument("a comparison needs at least one workload and one client count".into()));
    };
    if args.workloads.contains(&Workload::Create) {
        return Err(BenchError::InvalidArgument(
            "--workloads create needs `cargo xtask bench --zookeeper`; etcd's API has only put".into(),
        ));
    }
    let mut baselines = select_baselines(args, workload, dir, log_progress)?;
    let mut systems = strategy_systems(&args.binaries)?;
    if args.calibrate {
        baselines.truncate(1);
        systems = vec![SystemUnderTest { name: "etcd-again".into(), ..baselines[0].clone() }];
    }
    let strategy_count = systems.len();
    systems.extend(baselines);

    let closed_loop_loads: Vec<CaseAndRate> = build_cases(&args.workloads, &args.clients).into_iter().map(|case| (case, None)).collect();
    let closed_loop_runs = run_rounds(args, &systems, &closed_loop_loads, (dir, "closed"), log_progress)?;
    // Rank etcd builds before Concur builds, and the fastest first within each kind.
    let rank_baselines = |workload| {
        let mut baselines: Vec<_> = (strategy_count..systems.len())
            .map(|index| (index, peak_throughput(&closed_loop_loads, &closed_loop_runs[index], workload)))
            .collect();
        let is_etcd = |index: usize| systems[index].name == binaries::ETCD_NAME;
        baselines.sort_by(|a, b| is_etcd(b.0).cmp(&is_etcd(a.0)).then(b.1.total_cmp(&a.1)));
        baselines
    };
    let open_loop_load = |&workload: &Workload| {
        let rate = (OPEN_LOOP_LOAD_FACTOR * rank_baselines(workload)[0].1).round().max(1.0);
        (Case { workload, clients: OPEN_LOOP_CLIENTS, placement: Placement::Spread }, Some(rate))
    };
    let open_loop_loads: Vec<CaseAndRate> =
        if args.no_open_loop { Vec::new() } else { args.workloads.iter().map(open_loop_load).collect() };
    let open_loop_runs = run_rounds(args, &systems, &open_loop_loads, (dir, "open"), log_progress)?;
    let syncs = count_syncs(args, &systems, dir, log_progress)?;

    let build_pairing = |(ours, theirs): (usize, usize)| Pairing {
        closed_loop: Comparison {
            machine: MachineInfo::detect(filesystem.clone()),
            ours: SystemInfo::of(&systems[ours]),
            theirs: SystemInfo::of(&systems[theirs]),
            rounds: args.rounds,
            seconds: args.duration.as_secs_f64(),
            warm_up_seconds: args.warm_up.as_secs_f64(),
            value_bytes: args.value_bytes,
            keys: args.keys,
            seed: args.seed,
            cases: pair_results(&closed_loop_loads, &closed_loop_runs[ours], &closed_loop_runs[theirs]),
            syncs: syncs.as_ref().map(|syncs| SyncComparison { ours: syncs[ours].clone(), theirs: syncs[theirs].clone() }),
        },
        open_loop: pair_results(&open_loop_loads, &open_loop_runs[ours], &open_loop_runs[theirs]),
    };
    let pairs =
        rank_baselines(workload).into_iter().map(|(baseline, _)| (0, baseline)).chain((1..strategy_count).map(|strategy| (strategy, 0)));
    let mut pairings: Vec<Pairing> = pairs.map(build_pairing).collect();
    Ok(Pairings { first: pairings.remove(0), others: pairings })
}

/// Returns the baselines that the flags name. The default is the newest installed etcd, plus the older one that is fastest in a trial run.
fn select_baselines(
    args: &CompareArgs,
    workload: Workload,
    dir: &Path,
    log_progress: &mut impl FnMut(&str),
) -> Result<Vec<SystemUnderTest>, BenchError> {
    let mut baselines = baseline_systems(&args.binaries)?;
    if args.binaries.etcd.is_none() && baselines.len() > 2 {
        let older_baselines = baselines.split_off(1);
        let trial_load = [(
            Case { workload, clients: args.clients.iter().copied().fold(DEFAULT_NODE_COUNT, usize::max), placement: Placement::Spread },
            None,
        )];
        let runs = run_rounds(&CompareArgs { rounds: 1, ..args.clone() }, &older_baselines, &trial_load, (dir, "trial"), log_progress)?;
        let peaks = runs.iter().map(|runs| peak_throughput(&trial_load, runs, workload));
        baselines.extend(peaks.zip(older_baselines).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, system)| system));
    }
    Ok(baselines)
}

/// Runs all rounds of one phase of the comparison. Returns each system's reports.
fn run_rounds(
    args: &CompareArgs,
    systems: &[SystemUnderTest],
    loads: &[CaseAndRate],
    (dir, phase): (&Path, &str),
    log_progress: &mut impl FnMut(&str),
) -> Result<Vec<ReportsByRound>, BenchError> {
    let mut runs = vec![ReportsByRound::new(); systems.len()];
    if loads.is_empty() {
        return Ok(runs);
    }
    for round in 0..args.rounds {
        for index in ratios::run_order(round, systems.len()) {
            let SystemInfo { name, version } = SystemInfo::of(&systems[index]);
            runs[index].push(run_cases(
                args,
                &systems[index],
                loads,
                &dir.join(format!("{phase}-{}-{index}-{name}", round + 1)),
                |case, report| {
                    log_progress(&format!(
                        "{phase} round {} of {} · {name} {version} · {}",
                        round + 1,
                        args.rounds,
                        format_progress(case, report)
                    ));
                },
            )?);
        }
    }
    Ok(runs)
}

/// The highest median throughput among the cases of a workload.
fn peak_throughput(loads: &[CaseAndRate], runs: &ReportsByRound, workload: Workload) -> f64 {
    let case_indices = (0..loads.len()).filter(|index| loads[*index].0.workload == workload);
    case_indices.filter_map(|index| ratios::median(runs.iter().map(|round| round[index].throughput))).fold(0.0, f64::max)
}

/// Returns every combination of workload and client count.
fn build_cases(workloads: &[Workload], clients: &[usize]) -> Vec<Case> {
    let mut cases = Vec::new();
    for workload in workloads {
        for clients in clients {
            let placements: &[Placement] =
                if *clients < DEFAULT_NODE_COUNT { &[Placement::Leader, Placement::Follower] } else { &[Placement::Spread] };
            cases.extend(placements.iter().map(|placement| Case { workload: *workload, clients: *clients, placement: *placement }));
        }
    }
    cases
}

/// Starts a fresh cluster and runs every case on it in order.
fn run_cases(
    args: &CompareArgs,
    system: &SystemUnderTest,
    loads: &[CaseAndRate],
    dir: &Path,
    mut on_report: impl FnMut(Case, &LoadReport),
) -> Result<Vec<LoadReport>, BenchError> {
    let mut cluster = Cluster::start(ClusterOptions { system, dir, trace_syncs: false, keep_data: args.keep, node_args: &[] })?;
    let mut reports = Vec::new();
    let mut is_populated = false;
    for (case, rate) in loads {
        let populate_keys = case.workload.has_reads() && !is_populated;
        is_populated |= populate_keys;
        let report = load::run(&LoadPlan { populate_keys, rate: *rate, ..build_plan(args, system, &cluster, *case)? })?;
        cluster.check_alive()?;
        on_report(*case, &report);
        reports.push(report);
    }
    Ok(reports)
}

fn build_plan(args: &CompareArgs, system: &SystemUnderTest, cluster: &Cluster, case: Case) -> Result<LoadPlan, BenchError> {
    let mut endpoints = cluster.endpoints();
    let is_native = args.native && system.name != binaries::ETCD_NAME;
    // The native client uses one member, which must have the same role in every round.
    if case.placement != Placement::Spread || is_native {
        let leader = cluster.find_leader()?.unwrap_or(0);
        let index = if case.placement == Placement::Follower { (leader + 1) % DEFAULT_NODE_COUNT } else { leader };
        endpoints = vec![endpoints.swap_remove(index)];
    }
    Ok(LoadPlan {
        endpoints,
        protocol: if is_native { ClientProtocol::Native } else { ClientProtocol::Etcd },
        client_region: None,
        profile_options: None,
        client_count: case.clients,
        connection_count: if is_native { 1 } else { case.clients.min(CONNECTIONS_MAX) },
        thread_count: 1,
        workload: case.workload,
        read_ratio: args.read_ratio,
        value_bytes: args.value_bytes,
        key_count: args.keys,
        key_prefix: "bench/".into(),
        seed: args.seed,
        stop_condition: StopCondition::Elapsed(args.duration),
        warm_up: args.warm_up,
        rate: None,
        timeout: Duration::from_secs(10),
        server_pids: cluster.pids(),
        populate_keys: false,
        show_progress: false,
    })
}

fn format_progress(case: Case, report: &LoadReport) -> String {
    let errors = if report.errors.is_empty() { String::new() } else { format!(" · errors {:?}", report.errors) };
    format!(
        "{} {} {:?}: {:.0}/s · p50 {:.0} µs · p99 {:.0} µs · server CPU {:.1} µs/op{errors}",
        case.workload.name(),
        case.clients,
        case.placement,
        report.throughput,
        report.latency.p50_us,
        report.latency.p99_us,
        report.server_cpu_us_per_op().unwrap_or(f64::NAN),
    )
}

/// Pairs the per-round reports of two systems into one result per case.
fn pair_results(loads: &[CaseAndRate], ours: &ReportsByRound, theirs: &ReportsByRound) -> Vec<CaseResult> {
    let by_case = |rounds: &ReportsByRound, index: usize| rounds.iter().map(|round| round[index].clone()).collect::<Vec<_>>();
    let pair_reports = |ours: &[LoadReport], theirs: &[LoadReport], metric: fn(&LoadReport) -> Option<f64>| {
        ratios::pair_metric(ours.iter().zip(theirs).map(|(ours, theirs)| (metric(ours), metric(theirs))))
    };
    let build_result = |(index, (case, _)): (usize, &CaseAndRate)| {
        let (ours, theirs) = (by_case(ours, index), by_case(theirs, index));
        CaseResult {
            case: *case,
            throughput: pair_reports(&ours, &theirs, |report| Some(report.throughput)),
            p50_us: pair_reports(&ours, &theirs, |report| Some(report.latency.p50_us)),
            p99_us: pair_reports(&ours, &theirs, |report| Some(report.latency.p99_us)),
            server_cpu_us_per_op: pair_reports(&ours, &theirs, LoadReport::server_cpu_us_per_op),
            resident_mib: pair_reports(&ours, &theirs, mean_resident_mib),
            errors: ErrorCount {
                ours: ours.iter().map(LoadReport::errors_total).sum(),
                theirs: theirs.iter().map(LoadReport::errors_total).sum(),
            },
            ours,
            theirs,
        }
    };
    loads.iter().enumerate().map(build_result).collect()
}

/// Returns the mean resident memory per node.
fn mean_resident_mib(report: &LoadReport) -> Option<f64> {
    let servers = report.servers.as_ref()?;
    Some(servers.resident_mib.iter().sum::<f64>() / servers.resident_mib.len() as f64)
}

fn count_syncs(
    args: &CompareArgs,
    systems: &[SystemUnderTest],
    dir: &Path,
    log_progress: &mut impl FnMut(&str),
) -> Result<Option<Vec<SyncCount>>, BenchError> {
    if args.no_syncs {
        return Ok(None);
    }
    if !sync_trace::can_trace() {
        log_progress("disk syncs are not counted: strace is not installed or tracing is not permitted");
        return Ok(None);
    }
    let count_for_system = |(index, system): (usize, &SystemUnderTest)| {
        let dir = dir.join(format!("traced-{index}-{}", system.name));
        let cluster = Cluster::start(ClusterOptions { system, dir: &dir, trace_syncs: true, keep_data: args.keep, node_args: &[] })?;
        let case = Case { workload: Workload::Put, clients: TRACED_CLIENTS, placement: Placement::Spread };
        let report =
            load::run(&LoadPlan { stop_condition: StopCondition::Elapsed(TRACED_DURATION), ..build_plan(args, system, &cluster, case)? })?;
        let traces = cluster.stop_and_read_traces()?;
        let sync_count = sync_trace::count_in_window(traces.iter().map(String::as_str), report.window, report.operations);
        log_progress(&format!("traced · {} · {} syncs for {} puts", system.name, sync_count.syncs, sync_count.puts));
        Ok(sync_count)
    };
    systems.iter().enumerate().map(count_for_system).collect::<Result<_, _>>().map(Some)
}

impl SystemInfo {
    pub(crate) fn of(system: &SystemUnderTest) -> SystemInfo {
        SystemInfo { name: system.name.clone(), version: binaries::binary_version(&system.binary) }
    }
}

impl MachineInfo {
    pub(crate) fn detect(filesystem: String) -> MachineInfo {
        let processor = fs::read_to_string("/proc/cpuinfo").ok().and_then(|text| {
            let line = text.lines().find(|line| line.starts_with("model name"))?;
            Some(line.split_once(':')?.1.trim().to_owned())
        });
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").map(|text| text.trim().to_owned());
        MachineInfo {
            processor: processor.unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            kernel: kernel.unwrap_or_else(|_| std::env::consts::OS.to_owned()),
            filesystem,
        }
    }
}

/// Creates a scratch directory for a measurement and removes it afterwards unless `keep_data` is set. Clusters remove their own
/// subdirectories.
pub(crate) fn with_scratch_dir<T>(
    parent: Option<&PathBuf>,
    keep_data: bool,
    run: impl FnOnce(&Path) -> Result<T, BenchError>,
) -> Result<T, BenchError> {
    let dir = parent.cloned().unwrap_or_else(std::env::temp_dir).join(format!("concur-bench-{}", std::process::id()));
    fs::create_dir_all(&dir).map_err(|error| BenchError::InvalidArgument(format!("cannot create {}: {error}", dir.display())))?;
    let run_result = run(&dir);
    if !keep_data {
        drop(fs::remove_dir(&dir));
    }
    run_result
}

/// Returns the name of a directory's filesystem. In-memory filesystems are rejected, because disk syncs cost nothing there.
#[cfg(target_os = "linux")]
pub(crate) fn durable_filesystem(dir: &Path) -> Result<String, BenchError> {
    let stats = rustix::fs::statfs(dir)
        .map_err(|error| BenchError::InvalidArgument(format!("{}: {}", dir.display(), std::io::Error::from(error))))?;
    let name = filesystem_name(stats.f_type as u64 & 0xffff_ffff);
    if matches!(name.as_str(), "tmpfs" | "ramfs") {
        return Err(BenchError::InvalidArgument(format!(
            "{} is on {name}, an in-memory filesystem where syncs cost nothing, so the results would be meaningless; \
             pass a directory on a disk with --dir",
            dir.display()
        )));
    }
    Ok(name)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn durable_filesystem(_dir: &Path) -> Result<String, BenchError> {
    Ok("unknown".into())
}

/// Maps a statfs(2) magic number to a filesystem name.
#[cfg(target_os = "linux")]
fn filesystem_name(magic: u64) -> String {
    match magic {
        0x0102_1994 => "tmpfs".into(),
        0x8584_58f6 => "ramfs".into(),
        0xef53 => "ext4".into(),
        0x5846_5342 => "xfs".into(),
        0x9123_683e => "btrfs".into(),
        0x2fc1_2fc1 => "zfs".into(),
        0x794c_7630 => "overlayfs".into(),
        0xf2f5_2010 => "f2fs".into(),
        0x6969 => "nfs".into(),
        other => format!("filesystem {other:#x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_client_counts_run_at_leader_and_follower() {
        let cases = build_cases(&[Workload::Put, Workload::Get], &[1, 64]);
        let summaries: Vec<_> = cases.iter().map(|case| (case.workload.name(), case.clients, case.placement)).collect();
        assert_eq!(
            summaries,
            [
                ("put", 1, Placement::Leader),
                ("put", 1, Placement::Follower),
                ("put", 64, Placement::Spread),
                ("get", 1, Placement::Leader),
                ("get", 1, Placement::Follower),
                ("get", 64, Placement::Spread),
            ]
        );
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn in_memory_filesystem_is_rejected() {
        assert_eq!(filesystem_name(0x0102_1994), "tmpfs");
        assert_eq!(filesystem_name(0xef53), "ext4");
        // `/dev/shm` is a tmpfs wherever it is mounted.
        if fs::read_to_string("/proc/mounts").is_ok_and(|mounts| mounts.lines().any(|line| line.contains(" /dev/shm tmpfs "))) {
            let error = durable_filesystem(Path::new("/dev/shm")).unwrap_err();
            assert_eq!(error.exit_code(), 3);
            assert!(error.to_string().contains("tmpfs"), "{error}");
        }
    }
}
