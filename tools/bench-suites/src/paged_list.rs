//! `cargo xtask bench paging`: the time to read all keys in pages.
//!
//! As in Kubernetes, each page starts after the previous page's last key, and is read at the first page's revision.

use std::path::Path;
use std::time::Instant;

use concur_base::helpers::format_thousands;
use concur_proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde::Serialize;

use crate::args::PagingArgs;
use crate::cluster::{Cluster, ClusterOptions, SystemUnderTest};
use crate::comparison::{MachineInfo, SystemInfo, all_systems, durable_filesystem, with_scratch_dir};
use crate::paced_puts::CALL_TIMEOUT;
use crate::{bulk_load, ratios};
use concur_bench::grpc_client::{CallError, RpcMethod, SharedConnection, UnaryClient};
use concur_bench::resource_usage::CpuSample;
use concur_bench::workload::{Workload, WorkloadSpec};
use concur_bench::{BenchError, Endpoint, load};

/// The key prefix and its exclusive range end.
const KEY_RANGE: (&str, &str) = ("list/", "list0");

#[derive(Debug, Serialize)]
pub(crate) struct ListReport {
    pub(crate) machine: MachineInfo,
    pub(crate) page_keys: usize,
    pub(crate) value_bytes: usize,
    pub(crate) rounds: usize,
    /// For each number of keys: Concur, and then the baselines.
    pub(crate) listings: Vec<Listing>,
}

/// The medians of one system's rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Listing {
    pub(crate) system: SystemInfo,
    pub(crate) keys: u64,
    pub(crate) seconds: f64,
    pub(crate) cpu_us_per_key: f64,
}

/// Benchmarks each system, reporting progress through `log_progress`.
pub(crate) fn run(args: &PagingArgs, log_progress: fn(&str)) -> Result<ListReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), false, |dir| {
        let machine = MachineInfo::detect(durable_filesystem(dir)?);
        let (systems, mut listings) = (all_systems(&args.binaries, args.alone)?, Vec::new());
        for &keys in &args.keys {
            for system in &systems {
                let listing = measure_listing(args, system, &dir.join(&system.name), keys)?;
                log_progress(&format!("{} · {} keys · {:.2} s", system.name, format_thousands(keys), listing.seconds));
                listings.push(listing);
            }
        }
        Ok(ListReport { machine, page_keys: args.page_keys, value_bytes: args.value_bytes, rounds: args.rounds, listings })
    })
}

fn measure_listing(args: &PagingArgs, system: &SystemUnderTest, dir: &Path, keys: u64) -> Result<Listing, BenchError> {
    let mut cluster = Cluster::start(ClusterOptions { system, dir, trace_syncs: false, keep_data: false, node_args: &[Vec::new()] })?;
    let (endpoints, pids, runtime) = (cluster.endpoints(), cluster.pids(), load::build_runtime()?);
    bulk_load::load_keys(&endpoints, &WorkloadSpec::new(Workload::Put, 0.0, KEY_RANGE.0, keys, args.value_bytes, 1), keys)?;
    let (mut durations, mut cpu_times) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        let (cpu_before, started_at) = (CpuSample::read(&pids)?, Instant::now());
        let outcome = runtime.block_on(list_keys(&endpoints[0], args.page_keys));
        durations.push(started_at.elapsed().as_secs_f64());
        cluster.check_alive()?;
        cpu_times.push(CpuSample::read(&pids)?.seconds_since(&cpu_before));
        let listed_count = outcome.map_err(|error| BenchError::MeasurementFailed(format!("cannot read a page: {error}")))?;
        if listed_count != keys {
            return Err(BenchError::MeasurementFailed(format!("{} listed {listed_count} of {keys} keys", system.name)));
        }
    }
    let [seconds, cpu_seconds] = [durations, cpu_times].map(|values| ratios::median(values).unwrap_or_default());
    Ok(Listing { system: SystemInfo::of(system), keys, seconds, cpu_us_per_key: cpu_seconds * 1e6 / keys as f64 })
}

/// Returns the number of keys received.
async fn list_keys(endpoint: &Endpoint, page_keys: usize) -> Result<u64, CallError> {
    let mut client = UnaryClient::new(SharedConnection::new(endpoint.clone(), CALL_TIMEOUT), CALL_TIMEOUT);
    let mut request =
        RangeRequest { key: KEY_RANGE.0.into(), range_end: KEY_RANGE.1.into(), limit: page_keys as i64, ..Default::default() };
    let mut key_count = 0;
    loop {
        let page: RangeResponse = client.call(RpcMethod::Range, &request).await?;
        key_count += page.kvs.len() as u64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(key_count) };
        request.key = [&last.key[..], b"\0"].concat().into();
        if request.revision == 0 {
            request.revision = page.header.ok_or(CallError::MalformedResponse)?.revision;
        }
    }
}
