//! `cargo xtask bench distances`: the latency of puts and strong reads under an open-loop load, between
//! voters that are equally far apart.
//!
//! The *floor* is one round trip, because every operation must reach a second voter. The leader
//! and one follower are loaded at the same time, so operations overlap, and reads run beside
//! writers. Each case gets a new cluster, because members adapt to the delays that they have seen.

use std::path::Path;
use std::thread;
use std::time::Duration;

use serde::Serialize;

use crate::args::DistancesArgs;
use crate::bulk_load;
use crate::cluster::{Cluster, SystemUnderTest};
use crate::comparison::{MachineInfo, SystemInfo, baseline_systems, durable_filesystem, strategy_systems, with_scratch_dir};
use concur_bench::load::{self, CONNECTIONS_PER_ENDPOINT, LoadPlan, StopCondition};
use concur_bench::load_client::ClientProtocol;
use concur_bench::workload::{OperationKind, Workload, WorkloadSpec};
use concur_bench::{BenchError, Endpoint, Latency};

const KEY_PREFIX: &str = "bench/";
const KEY_COUNT: u64 = 1000;
const VALUE_BYTES: usize = 256;
const READ_RATIO: f64 = 0.5;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The operations in flight at a member are limited to this many, or to those of two seconds.
const CLIENTS_MAX: usize = 10_000;

#[derive(Debug, Serialize)]
pub(crate) struct DistancesReport {
    pub(crate) machine: MachineInfo,
    /// Operations per second at each of the two loaded members.
    pub(crate) rate: f64,
    /// For each number of voters and each round trip: the strategies, and then the baselines.
    pub(crate) cases: Vec<DistanceCase>,
}

/// The measurements of one cluster.
#[derive(Debug, Serialize)]
pub(crate) struct DistanceCase {
    pub(crate) system: SystemInfo,
    pub(crate) voters: usize,
    pub(crate) round_trip_ms: f64,
    pub(crate) leader: MemberLatencies,
    pub(crate) follower: MemberLatencies,
    /// Another member led at the end, so `leader` and `follower` may mix both roles.
    pub(crate) has_leader_changed: bool,
}

/// The latencies of the clients of one member.
#[derive(Debug, Serialize)]
pub(crate) struct MemberLatencies {
    pub(crate) put: Latency,
    pub(crate) read: Latency,
    /// The operations that failed, missed their key, or were never sent.
    pub(crate) failures: u64,
}

/// Benchmarks each case, reporting progress through `log_progress`.
pub(crate) fn run(args: &DistancesArgs, log_progress: fn(&str)) -> Result<DistancesReport, BenchError> {
    let mut systems = strategy_systems(&args.binaries)?;
    if !args.alone {
        systems.extend(baseline_systems(&args.binaries)?);
    }

    with_scratch_dir(args.dir.as_ref(), false, |dir| {
        let machine = MachineInfo::detect(durable_filesystem(dir)?);
        let mut cases = Vec::new();
        for &voters in &args.voters {
            for &round_trip in &args.round_trips {
                for system in &systems {
                    log_progress(&format!("{} · {voters} voters · {round_trip:?} apart", system.name));
                    let cluster_dir = dir.join(cases.len().to_string());
                    cases.push(measure_case(args, system, &cluster_dir, voters, round_trip)?);
                }
            }
        }
        Ok(DistancesReport { machine, rate: args.rate, cases })
    })
}

fn measure_case(
    args: &DistancesArgs,
    system: &SystemUnderTest,
    dir: &Path,
    voters: usize,
    round_trip: Duration,
) -> Result<DistanceCase, BenchError> {
    let mut cluster = Cluster::start_at_distances(system, dir, voters, |_, _| round_trip)?;
    let endpoints = cluster.endpoints();
    let keys = WorkloadSpec::new(Workload::Put, 0.0, KEY_PREFIX, KEY_COUNT, VALUE_BYTES, 1);
    bulk_load::load_keys(&endpoints, &keys, KEY_COUNT)?;

    let no_leader = || BenchError::MeasurementFailed(format!("{} has no leader; use an idle machine", system.name));
    let leader_index = cluster.find_leader()?.ok_or_else(no_leader)?;
    let follower_index = (leader_index + 1) % voters;

    // Different seeds keep the two members from receiving the same operation at the same moment.
    let (leader, follower) = thread::scope(|scope| {
        let follower = scope.spawn(|| measure_member(args, &endpoints[follower_index], 2));
        let leader = measure_member(args, &endpoints[leader_index], 1);
        (leader, follower.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    cluster.check_alive()?;

    Ok(DistanceCase {
        system: SystemInfo::of(system),
        voters,
        round_trip_ms: round_trip.as_micros() as f64 / 1e3,
        leader: leader?,
        follower: follower?,
        has_leader_changed: cluster.find_leader()? != Some(leader_index),
    })
}

/// Offers one member an equal mix of puts and strong reads.
fn measure_member(args: &DistancesArgs, endpoint: &Endpoint, seed: u64) -> Result<MemberLatencies, BenchError> {
    let report = load::run(&LoadPlan {
        protocol: ClientProtocol::Etcd,
        endpoints: vec![endpoint.clone()],
        profile_options: None,
        client_region: None,
        client_count: ((2.0 * args.rate).ceil() as usize).min(CLIENTS_MAX),
        connection_count: CONNECTIONS_PER_ENDPOINT,
        thread_count: 1,
        workload: Workload::Mixed,
        read_ratio: READ_RATIO,
        value_bytes: VALUE_BYTES,
        key_count: KEY_COUNT,
        key_prefix: KEY_PREFIX.into(),
        seed,
        stop_condition: StopCondition::Elapsed(args.duration),
        warm_up: args.warm_up,
        rate: Some(args.rate),
        timeout: CALL_TIMEOUT,
        server_pids: Vec::new(),
        populate_keys: false,
        show_progress: false,
    })?;

    let failures = report.errors_total() + report.missing + report.unsent;
    let latency_of = |kind: OperationKind| report.by_action.get(kind.name()).copied();
    match (latency_of(OperationKind::Put), latency_of(OperationKind::Get)) {
        (Some(put), Some(read)) => Ok(MemberLatencies { put, read, failures }),
        _ if failures > 0 => Err(BenchError::MeasurementFailed(format!(
            "no put or no read succeeded at {endpoint}, and {failures} failed; lower --rate, or use an idle machine"
        ))),
        _ => Err(BenchError::InvalidArgument("the window is too short for both a put and a read; raise --duration or --rate".into())),
    }
}
