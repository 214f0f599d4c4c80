//! `cargo xtask bench large`: the duration and peak memory of each step on a store with millions of keys.
//!
//! Each system runs once on a fresh cluster. The generator loads the keys and overwrites a tenth of them. It then kills and restarts all
//! nodes, so that the following steps start with cold in-process caches. Finally it reads random keys, watches the overwrites from their
//! first revision with previous values, and compacts.
//!
//! There are no repeated rounds, and the page cache is not dropped: the kernel may still cache the files.

use std::path::Path;
use std::time::{Duration, Instant};

use concur_base::helpers::format_thousands;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchRequest};
use serde::Serialize;
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};

use crate::args::LargeArgs;
use crate::bulk_load;
use crate::cluster::{Cluster, ClusterOptions, SystemUnderTest};
use crate::comparison::{CONNECTIONS_MAX, MachineInfo, SystemInfo, baseline_system, concur_system, durable_filesystem, with_scratch_dir};
use crate::paced_puts::CALL_TIMEOUT;
use crate::scale::dir_size_bytes;
use concur_bench::load::{self, LoadPlan, StopCondition};
use concur_bench::load_client::ClientProtocol;
use concur_bench::workload::{Workload, WorkloadSpec};
use concur_bench::{BenchError, Latency, resource_usage};

/// The key prefix and its exclusive range end.
const KEY_RANGE: (&str, &str) = ("large/", "large0");
const READER_COUNT: usize = 64;
/// The timeout of the watch and of the compaction.
const STEP_TIMEOUT: Duration = Duration::from_secs(1800);
const QUOTA_FLAG: &str = "--quota-backend-bytes";

#[derive(Debug, Serialize)]
pub(crate) struct LargeStoreReport {
    pub(crate) machine: MachineInfo,
    pub(crate) nodes: usize,
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    pub(crate) ours: SystemSteps,
    pub(crate) theirs: Option<SystemSteps>,
}

#[derive(Debug, Serialize)]
pub(crate) struct SystemSteps {
    pub(crate) system: SystemInfo,
    pub(crate) steps: Vec<Step>,
}

/// The result of one step. Memory and disk use are the maximum over the nodes.
#[derive(Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) what: String,
    pub(crate) took_seconds: f64,
    /// The read latency; `None` for other steps.
    pub(crate) latency: Option<Latency>,
    /// Failed calls, reads that found no key, and events without their previous value.
    pub(crate) errors: u64,
    pub(crate) peak_resident_mib: f64,
    /// Resident memory without mapped files, after the step.
    pub(crate) anonymous_mib: f64,
    pub(crate) disk_mib: f64,
}

/// A step's error count and latency.
type StepResult = Result<(u64, Option<Latency>), BenchError>;

/// Benchmarks each system, reporting every step through `log_progress`.
pub(crate) fn run(args: &LargeArgs, log_progress: impl Fn(&str)) -> Result<LargeStoreReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), args.keep, |dir| {
        let machine = MachineInfo::detect(durable_filesystem(dir)?);
        let theirs = if args.alone { None } else { Some(baseline_system(&args.binaries)?) };
        let run_one_system = |system: SystemUnderTest| run_system(args, &with_quota(args, &system), &dir.join(&system.name), &log_progress);
        let (ours, theirs) = (run_one_system(concur_system(&args.binaries)?)?, theirs.map(run_one_system).transpose()?);
        Ok(LargeStoreReport { machine, nodes: args.nodes, keys: args.keys, value_bytes: args.value_bytes, ours, theirs })
    })
}

/// Raises the quota to four times the data size, and to at least 8 GiB, unless the user has set one.
fn with_quota(args: &LargeArgs, system: &SystemUnderTest) -> SystemUnderTest {
    let mut system = system.clone();
    if !system.trailing_args.iter().any(|argument| argument.starts_with(QUOTA_FLAG)) {
        system.trailing_args.push(format!("{QUOTA_FLAG}={}", args.keys.saturating_mul(4 * (args.value_bytes as u64 + 128)).max(8 << 30)));
    }
    system
}

fn run_system(args: &LargeArgs, system: &SystemUnderTest, dir: &Path, log_progress: &impl Fn(&str)) -> Result<SystemSteps, BenchError> {
    let options = ClusterOptions { system, dir, trace_syncs: false, keep_data: args.keep, node_args: &vec![Vec::new(); args.nodes] };
    let (mut cluster, mut steps) = (Cluster::start(options)?, Vec::new());
    let mut step = |description: String, run_step: &mut dyn FnMut(&mut Cluster) -> StepResult| {
        let step = measure_step(&mut cluster, dir, description, run_step)?;
        let Step { what: description, took_seconds, peak_resident_mib, errors, .. } = &step;
        log_progress(&format!("{} · {description} · {took_seconds:.1} s · peak {peak_resident_mib:.0} MiB · errors {errors}", system.name));
        steps.push(step);
        Ok::<(), BenchError>(())
    };
    let (spec, overwrite_count) =
        (WorkloadSpec::new(Workload::Put, 0.0, KEY_RANGE.0, args.keys, args.value_bytes, 1), args.keys.div_ceil(10));
    let (mut load_revision, mut overwrite_revision) = (0, 0);
    for (verb, count, revision) in [("load", args.keys, &mut load_revision), ("overwrite", overwrite_count, &mut overwrite_revision)] {
        step(format!("{verb} {} keys", format_thousands(count)), &mut |cluster| {
            let load_result = bulk_load::load_keys(&cluster.endpoints(), &spec, count)?;
            *revision = load_result.revision;
            Ok((load_result.retry_count, None))
        })?;
    }
    step("kill and restart".into(), &mut |cluster| cluster.restart_all(options).map(|()| (0, None)))?;
    step(format!("read {} random keys", format_thousands(args.reads)), &mut |cluster| read_random_keys(args, cluster))?;
    step(format!("watch {} old events with prev_kv", format_thousands(overwrite_count)), &mut |cluster| {
        call_first_node(cluster, "the watch", async |channel| watch_history(channel, load_revision + 1, overwrite_count).await)
    })?;
    step("compact".into(), &mut |cluster| {
        let mut request = tonic::Request::new(CompactionRequest { revision: overwrite_revision, physical: true });
        request.set_timeout(STEP_TIMEOUT);
        call_first_node(cluster, "the compaction", async |channel| KvClient::new(channel).compact(request).await.map(|_| 0))
    })?;
    Ok(SystemSteps { system: SystemInfo::of(system), steps })
}

fn measure_step(
    cluster: &mut Cluster,
    dir: &Path,
    description: String,
    run_step: &mut dyn FnMut(&mut Cluster) -> StepResult,
) -> Result<Step, BenchError> {
    resource_usage::reset_peak_rss(&cluster.pids())?;
    let started_at = Instant::now();
    let outcome = run_step(cluster);
    let took_seconds = started_at.elapsed().as_secs_f64();
    // Check the nodes first: an out-of-memory exit is more informative than the call that failed because of it.
    cluster.check_alive()?;
    let ((errors, latency), pids) = (outcome?, cluster.pids());
    let disk_mib = (1..=pids.len()).map(|node| dir_size_bytes(&dir.join(format!("n{node}")))).max().unwrap_or(0) as f64 / 1048576.0;
    let (peak_resident_mib, anonymous_mib) =
        (resource_usage::max_status_field_mib(&pids, "VmHWM:")?, resource_usage::max_status_field_mib(&pids, "RssAnon:")?);
    Ok(Step { what: description, took_seconds, latency, errors, peak_resident_mib, anonymous_mib, disk_mib })
}

fn read_random_keys(args: &LargeArgs, cluster: &Cluster) -> StepResult {
    let report = load::run(&LoadPlan {
        endpoints: cluster.endpoints(),
        protocol: ClientProtocol::Etcd,
        client_region: None,
        profile_options: None,
        client_count: READER_COUNT,
        connection_count: CONNECTIONS_MAX,
        thread_count: 1,
        workload: Workload::Get,
        read_ratio: 1.0,
        value_bytes: args.value_bytes,
        key_count: args.keys,
        key_prefix: KEY_RANGE.0.into(),
        seed: 1,
        stop_condition: StopCondition::Operations(args.reads),
        warm_up: Duration::ZERO,
        rate: None,
        timeout: CALL_TIMEOUT,
        server_pids: Vec::new(),
        populate_keys: false,
        show_progress: false,
    })?;
    Ok((report.errors_total() + report.missing, Some(report.latency)))
}

/// Makes one long-running call to the first node. The call returns its error count.
fn call_first_node(cluster: &Cluster, description: &str, call: impl AsyncFnOnce(Channel) -> Result<u64, Status>) -> StepResult {
    let to_error = |reason: &str| BenchError::MeasurementFailed(format!("{description} failed: {reason}"));
    let endpoint =
        TonicEndpoint::from_shared(format!("http://{}", cluster.endpoints()[0])).map_err(|error| to_error(&error.to_string()))?;
    let response = load::build_runtime()?.block_on(async { tokio::time::timeout(STEP_TIMEOUT, call(endpoint.connect_lazy())).await });
    let response = response.map_err(|_| to_error(&format!("timed out after {} s", STEP_TIMEOUT.as_secs())))?;
    Ok((response.map_err(|status| to_error(status.message()))?, None))
}

/// Reads `event_count` events from `start_revision` on. Returns how many lacked their previous value.
async fn watch_history(channel: Channel, start_revision: i64, event_count: u64) -> Result<u64, Status> {
    let create_request =
        WatchCreateRequest { key: KEY_RANGE.0.into(), range_end: KEY_RANGE.1.into(), start_revision, prev_kv: true, ..Default::default() };
    let requests = tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create_request)) })
        .chain(tokio_stream::pending());
    // etcd sends up to 1,000 revisions per response, regardless of their size.
    let mut responses = WatchClient::new(channel).max_decoding_message_size(usize::MAX).watch(requests).await?.into_inner();
    let (mut received_count, mut missing_prev_kv_count) = (0, 0);
    while received_count < event_count {
        let response =
            responses.message().await?.ok_or_else(|| Status::aborted(format!("the stream ended after {received_count} events")))?;
        if response.canceled {
            return Err(Status::aborted(format!(
                "the server cancelled the watch after {received_count} events: {}",
                response.cancel_reason
            )));
        }
        received_count += response.events.len() as u64;
        missing_prev_kv_count += response.events.iter().filter(|event| event.prev_kv.is_none()).count() as u64;
    }
    Ok(missing_prev_kv_count)
}
