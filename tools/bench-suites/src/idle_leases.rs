//! `cargo xtask bench leases`: the CPU time and the disk writes of a cluster that holds many leases and has no clients.
//!
//! Each system runs once on a fresh three-node cluster. The leases have no keys, and are neither renewed nor left to expire.

use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::LeaseGrantRequest;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::args::LeasesArgs;
use crate::cluster::{Cluster, ClusterOptions};
use crate::comparison::{MachineInfo, SystemInfo, all_systems, durable_filesystem, with_scratch_dir};
use crate::paced_puts::{CALL_TIMEOUT, open_channels};
use concur_bench::resource_usage::{self, CpuSample};
use concur_bench::{BenchError, Endpoint, load};

const GRANT_CONCURRENCY: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize)]
pub(crate) struct IdleLeasesReport {
    pub(crate) machine: MachineInfo,
    pub(crate) leases: usize,
    pub(crate) ttl_seconds: u64,
    pub(crate) seconds: f64,
    /// Concur, and then the baselines.
    pub(crate) systems: Vec<IdleCost>,
}

/// Rates are the sums of all nodes, and memory is that of the largest.
#[derive(Debug, Serialize)]
pub(crate) struct IdleCost {
    pub(crate) system: SystemInfo,
    pub(crate) cpu_ms_per_second: f64,
    pub(crate) written_kib_per_second: f64,
    pub(crate) resident_mib: f64,
}

/// Benchmarks each system, reporting progress through `log_progress`.
pub(crate) fn run(args: &LeasesArgs, log_progress: fn(&str)) -> Result<IdleLeasesReport, BenchError> {
    check_ttl(args, Duration::ZERO)?;
    with_scratch_dir(args.dir.as_ref(), false, |dir| {
        let (machine, mut systems) = (MachineInfo::detect(durable_filesystem(dir)?), Vec::new());
        for system in &all_systems(&args.binaries, args.alone)? {
            let dir = &dir.join(&system.name);
            let mut cluster = Cluster::start(ClusterOptions { system, dir, trace_syncs: false, keep_data: false, node_args: &[] })?;
            let started_at = Instant::now();
            load::build_runtime()?.block_on(grant_leases(args, &cluster.endpoints()))?;
            log_progress(&format!("{} · leases granted in {:.1?}", system.name, started_at.elapsed()));
            check_ttl(args, started_at.elapsed())?;
            std::thread::sleep(args.warm_up);
            let cost = measure_idle_cost(SystemInfo::of(system), &cluster.pids(), args.duration);
            cluster.check_alive()?;
            systems.push(cost?);
        }
        let (ttl_seconds, seconds) = (args.lease_ttl.as_secs(), args.duration.as_secs_f64());
        Ok(IdleLeasesReport { machine, leases: args.leases, ttl_seconds, seconds, systems })
    })
}

fn check_ttl(args: &LeasesArgs, grant_time: Duration) -> Result<(), BenchError> {
    let run_seconds = (grant_time + args.warm_up + args.duration).as_secs();
    if run_seconds >= args.lease_ttl.as_secs() {
        return Err(BenchError::InvalidArgument(format!("leases would expire during the run; raise --lease-ttl above {run_seconds}s")));
    }
    Ok(())
}

async fn grant_leases(args: &LeasesArgs, endpoints: &[Endpoint]) -> Result<(), BenchError> {
    let (mut tasks, ttl) = (JoinSet::new(), args.lease_ttl.as_secs() as i64);
    for (first_id, channel) in (1..).zip(open_channels(endpoints)?.into_iter().cycle()).take(GRANT_CONCURRENCY) {
        tasks.spawn(grant_in_sequence(LeaseClient::new(channel), (first_id..=args.leases as i64).step_by(GRANT_CONCURRENCY), ttl));
    }
    let result: Result<(), Status> = tasks.join_all().await.into_iter().collect();
    result.map_err(|status| BenchError::MeasurementFailed(format!("cannot grant a lease: {}", status.message())))
}

async fn grant_in_sequence(mut client: LeaseClient<Channel>, ids: impl Iterator<Item = i64>, ttl: i64) -> Result<(), Status> {
    for id in ids {
        let started_at = Instant::now();
        while let Err(status) = client.lease_grant(LeaseGrantRequest { ttl, id }).await {
            // An earlier attempt was applied after all.
            if status.code() == Code::FailedPrecondition && status.message().contains("already exists") {
                break;
            }
            if started_at.elapsed() > CALL_TIMEOUT {
                return Err(status);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    Ok(())
}

fn measure_idle_cost(system: SystemInfo, pids: &[u32], window: Duration) -> Result<IdleCost, BenchError> {
    let (started_at, cpu_before, written_before) = (Instant::now(), CpuSample::read(pids)?, resource_usage::written_bytes(pids)?);
    std::thread::sleep(window);
    let seconds = started_at.elapsed().as_secs_f64();
    Ok(IdleCost {
        system,
        cpu_ms_per_second: CpuSample::read(pids)?.seconds_since(&cpu_before) * 1e3 / seconds,
        written_kib_per_second: resource_usage::written_bytes(pids)?.saturating_sub(written_before) as f64 / 1024.0 / seconds,
        resident_mib: resource_usage::max_status_field_mib(pids, "VmRSS:")?,
    })
}
