//! `cargo xtask bench scale`: the time, latency, memory and disk cost of many clients, watchers, leases and keys.
//!
//! Each system runs these steps once, in order, on a fresh three-node cluster:
//!
//! 1. Clients put concurrently, each over its own connection.
//! 2. Watchers, 100 per stream, receive the events of puts sent at a fixed rate.
//! 3. Leases with one key each are granted, and later expire together while puts continue at that rate.
//! 4. Many keys are written once each.
//!
//! The latency of a paced put is measured from its scheduled time. There are no repeated rounds, because a run is long and its figures are
//! large. Repeat it if the systems differ only slightly.

mod watchers;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use concur_base::helpers::format_thousands;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::args::ScaleArgs;
use crate::cluster::{Cluster, ClusterOptions, SystemUnderTest};
use crate::comparison::{CONNECTIONS_MAX, MachineInfo, SystemInfo, baseline_system, concur_system, durable_filesystem, with_scratch_dir};
use crate::disk_probe::DiskProbe;
use crate::paced_puts::{CALL_TIMEOUT, PaceConfig, PacedPuts, StepStats, open_channels, record_latency};
use concur_bench::load::{self, LoadPlan, StopCondition};
use concur_bench::load_client::ClientProtocol;
use concur_bench::measurement::{Latency, new_histogram};
use concur_bench::workload::Workload;
use concur_bench::{BenchError, Endpoint, resource_usage};

/// The number of concurrent lease grants.
const GRANT_CONCURRENCY: usize = 64;
/// How long to wait for all leases to be removed after their TTL.
const LEASE_EXPIRY_TIMEOUT: Duration = Duration::from_secs(900);

/// The prefix of leased keys and its exclusive range end.
const LEASE_KEY_RANGE: (&str, &str) = ("scale/lease/", "scale/lease0");

/// The results of both systems.
#[derive(Debug, Serialize)]
pub(crate) struct ScaleReport {
    /// The machine on which the benchmark ran.
    pub(crate) machine: MachineInfo,
    /// The value size in bytes.
    pub(crate) value_bytes: usize,
    /// The length of each measurement window.
    pub(crate) seconds: f64,
    /// Paced puts per second.
    pub(crate) rate: f64,
    /// The system under test.
    pub(crate) ours: SystemScaling,
    /// The baseline.
    pub(crate) theirs: SystemScaling,
}

/// One system's results.
#[derive(Debug, Serialize)]
pub(crate) struct SystemScaling {
    /// The system.
    pub(crate) system: SystemInfo,
    /// Its steps, in order.
    pub(crate) steps: Vec<ScaleStep>,
}

/// The result of one step.
#[derive(Debug, Serialize)]
pub(crate) struct ScaleStep {
    /// A description of the cluster's contents after the step.
    pub(crate) what: String,
    /// The step's duration.
    pub(crate) took_seconds: f64,
    /// The operation whose latency was measured.
    pub(crate) measured: String,
    /// The latency of that operation.
    pub(crate) latency: Latency,
    /// Failed calls and missing events.
    pub(crate) errors: u64,
    /// The largest resident memory of any node, in MiB.
    pub(crate) resident_mib: f64,
    /// Disk use of the node with the most data, in MiB.
    pub(crate) disk_mib: f64,
}

/// Benchmarks both systems, reporting progress through `log_progress`.
pub(crate) fn run(args: &ScaleArgs, mut log_progress: impl FnMut(&str)) -> Result<ScaleReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), args.keep, |dir| run_in_dir(args, dir, &mut log_progress))
}

fn run_in_dir(args: &ScaleArgs, dir: &Path, log_progress: &mut impl FnMut(&str)) -> Result<ScaleReport, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let (ours, theirs) = (concur_system(&args.binaries)?, baseline_system(&args.binaries)?);
    let mut run_one_system = |system: &SystemUnderTest| run_system(args, system, &dir.join(&system.name), log_progress);
    let (ours, theirs) = (run_one_system(&ours)?, run_one_system(&theirs)?);
    let machine = MachineInfo::detect(filesystem);
    let (value_bytes, seconds, rate) = (args.value_bytes, args.duration.as_secs_f64(), args.rate);
    Ok(ScaleReport { machine, value_bytes, seconds, rate, ours, theirs })
}

fn run_system(
    args: &ScaleArgs,
    system: &SystemUnderTest,
    dir: &Path,
    log_progress: &mut impl FnMut(&str),
) -> Result<SystemScaling, BenchError> {
    let mut cluster = Cluster::start(ClusterOptions { system, dir, trace_syncs: false, keep_data: args.keep, node_args: &[] })?;
    let runtime = load::build_runtime()?;
    let mut steps: Vec<ScaleStep> = Vec::new();
    let mut record_step = |cluster: &mut Cluster, description: String, measured_operation: &str, stats: StepStats| {
        cluster.check_alive()?;
        let resident_mib = resource_usage::resident_mib(&cluster.pids())?.into_iter().fold(0.0, f64::max);
        let disk_mib =
            (1..=cluster.pids().len()).map(|node| dir_size_bytes(&dir.join(format!("n{node}")))).max().unwrap_or(0) as f64 / 1048576.0;
        let StepStats { elapsed, latency, error_count } = stats;
        log_progress(&format!(
            "{} · {description} · {:.1} s · {measured_operation} p50 {:.0} µs, p99 {:.0} µs · {resident_mib:.0} MiB · errors {error_count}",
            system.name,
            elapsed.as_secs_f64(),
            latency.p50_us,
            latency.p99_us
        ));
        steps.push(ScaleStep {
            what: description,
            took_seconds: elapsed.as_secs_f64(),
            measured: measured_operation.into(),
            latency,
            errors: error_count,
            resident_mib,
            disk_mib,
        });
        Ok::<(), BenchError>(())
    };

    let stats = measure_clients(args, &cluster)?;
    record_step(&mut cluster, format!("{} concurrent writers", format_thousands(args.clients as u64)), "put", stats)?;

    let channels = runtime.block_on(async { open_channels(&cluster.endpoints()) })?;
    let (watchers, stats) = runtime.block_on(watchers::open_and_measure(args, &cluster.endpoints(), &channels))?;
    record_step(&mut cluster, format!("{} watchers", format_thousands(args.watchers as u64)), "put to event", stats)?;
    runtime.block_on(watchers.close());

    let first_grant_at = Instant::now();
    let stats = runtime.block_on(measure_lease_grants(args, &channels))?;
    record_step(&mut cluster, format!("{} leases with a key each", format_thousands(args.leases as u64)), "lease grant", stats)?;
    let stats = runtime.block_on(measure_lease_expiry(args, &cluster.endpoints(), &channels, first_grant_at + args.lease_ttl))?;
    record_step(&mut cluster, format!("{} leases expiring", format_thousands(args.leases as u64)), "concurrent put", stats)?;

    let started_at = Instant::now();
    load::populate_keys(&build_plan(args, &cluster, CONNECTIONS_MAX, CONNECTIONS_MAX))?;
    let elapsed = started_at.elapsed();
    let stats = runtime.block_on(async {
        PacedPuts::run(&cluster.endpoints(), &pace_config(args), &DiskProbe::default(), tokio::time::sleep(args.duration)).await.stats()
    });
    record_step(&mut cluster, format!("{} keys", format_thousands(args.keys)), "put after loading", StepStats { elapsed, ..stats })?;
    Ok(SystemScaling { system: SystemInfo::of(system), steps })
}

fn build_plan(args: &ScaleArgs, cluster: &Cluster, client_count: usize, connection_count: usize) -> LoadPlan {
    LoadPlan {
        endpoints: cluster.endpoints(),
        protocol: ClientProtocol::Etcd,
        client_region: None,
        profile_options: None,
        client_count,
        connection_count,
        thread_count: 1,
        workload: Workload::Put,
        read_ratio: 0.0,
        value_bytes: args.value_bytes,
        key_count: args.keys,
        key_prefix: "scale/key/".into(),
        seed: 1,
        stop_condition: StopCondition::Elapsed(args.duration),
        warm_up: Duration::from_secs(1),
        rate: None,
        timeout: CALL_TIMEOUT,
        server_pids: Vec::new(),
        populate_keys: false,
        show_progress: false,
    }
}

fn measure_clients(args: &ScaleArgs, cluster: &Cluster) -> Result<StepStats, BenchError> {
    // Use few keys, so that this step barely grows the store for the later steps.
    let report = load::run(&LoadPlan { key_count: 1000, ..build_plan(args, cluster, args.clients, args.clients) })?;
    Ok(StepStats { elapsed: Duration::from_secs_f64(report.seconds), latency: report.latency, error_count: report.errors_total() })
}

fn pace_config(args: &ScaleArgs) -> PaceConfig {
    PaceConfig { rate: args.rate, value_bytes: args.value_bytes, key_prefix: "scale/paced/", key_count: 1000 }
}

fn lease_key(number: usize) -> String {
    format!("{}{number:09}", LEASE_KEY_RANGE.0)
}

/// Grants the leases and attaches one key to each.
async fn measure_lease_grants(args: &ScaleArgs, channels: &[Channel]) -> Result<StepStats, BenchError> {
    let (started_at, ttl) = (Instant::now(), args.lease_ttl.as_secs().max(1) as i64);
    let mut grant_tasks = JoinSet::new();
    for granter in 0..GRANT_CONCURRENCY {
        let (channel, leases) = (channels[granter % channels.len()].clone(), args.leases);
        grant_tasks.spawn(async move {
            let (mut latencies, mut errors) = (new_histogram(), 0);
            for number in (granter..leases).step_by(GRANT_CONCURRENCY) {
                let sent_at = Instant::now();
                let grant_response = LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
                record_latency(&mut latencies, sent_at.elapsed());
                let Ok(grant_response) = grant_response else {
                    errors += 1;
                    continue;
                };
                let put = PutRequest { key: lease_key(number).into(), lease: grant_response.into_inner().id, ..PutRequest::default() };
                errors += u64::from(KvClient::new(channel.clone()).put(put).await.is_err());
            }
            (latencies, errors)
        });
    }
    let (mut latencies, mut error_count) = (new_histogram(), 0);
    while let Some(granter) = grant_tasks.join_next().await {
        let (task_latencies, task_errors) =
            granter.map_err(|_| BenchError::MeasurementFailed("a load generator client panicked".into()))?;
        latencies.add(task_latencies).expect("all histograms have the same bounds");
        error_count += task_errors;
    }
    Ok(StepStats { elapsed: started_at.elapsed(), latency: Latency::from_histogram(&latencies), error_count })
}

/// Sends paced puts from the first lease's expiry until all leased keys are deleted.
async fn measure_lease_expiry(
    args: &ScaleArgs,
    endpoints: &[Endpoint],
    channels: &[Channel],
    first_expiry_at: Instant,
) -> Result<StepStats, BenchError> {
    tokio::time::sleep_until(first_expiry_at.into()).await;
    let (started_at, channel) = (Instant::now(), channels[0].clone());
    let all_expired = async {
        while started_at.elapsed() < LEASE_EXPIRY_TIMEOUT {
            let (key, range_end) = (LEASE_KEY_RANGE.0.into(), LEASE_KEY_RANGE.1.into());
            let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
            let count_response = KvClient::new(channel.clone()).range(range).await;
            if count_response.is_ok_and(|count_response| count_response.into_inner().count == 0) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    };
    let stats = PacedPuts::run(endpoints, &pace_config(args), &DiskProbe::default(), all_expired).await.stats();
    if started_at.elapsed() >= LEASE_EXPIRY_TIMEOUT {
        return Err(BenchError::MeasurementFailed(format!(
            "the leases were not removed within {} s of their expiry",
            LEASE_EXPIRY_TIMEOUT.as_secs()
        )));
    }
    Ok(StepStats { elapsed: started_at.elapsed(), ..stats })
}

/// Returns the total size of the files under a directory. Files deleted during the scan count as 0.
pub(crate) fn dir_size_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let entry_size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => dir_size_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.flatten().map(entry_size).sum()
}
