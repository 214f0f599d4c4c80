//! A store with very many keys: how long each step takes, and how much memory at its peak.
//!
//! Each system takes one turn with a fresh cluster. The generator loads the keys and overwrites a tenth. It kills all nodes and starts them
//! again, so the following steps find no value in a cache of the process. Then it reads random keys, watches the overwrites from their first
//! revision with the previous values, and compacts.
//!
//! What is not here: rounds, and an empty page cache. The kernel may still hold the files.

use std::path::Path;
use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchRequest};
use serde::Serialize;
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::transport::{Channel, Endpoint as Dial};

use crate::cluster::{Cluster, Start, System};
use crate::compare::{CONNECTIONS_MAX, concur, durable_filesystem, etcd, in_own_directory};
use crate::load::{self, Plan, Until};
use crate::pace::CALL_WITHIN;
use crate::scale::bytes_under;
use crate::text::grouped;
use crate::workload::{Shape, Workload};
use crate::{BenchError, LargeArgs, Latency, Machine, SystemUsed, bulk, usage};

/// The keys begin with the first and lie below the second.
const KEYS: (&str, &str) = ("large/", "large0");
const READERS: usize = 64;
/// How long the watch or the compaction may take.
const STEP_WITHIN: Duration = Duration::from_secs(1800);
const QUOTA: &str = "--quota-backend-bytes";

#[derive(Debug, Serialize)]
pub(crate) struct Large {
    pub(crate) machine: Machine,
    pub(crate) nodes: usize,
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    pub(crate) ours: Turn,
    pub(crate) theirs: Option<Turn>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Turn {
    pub(crate) system: SystemUsed,
    pub(crate) steps: Vec<Step>,
}

/// One step. Memory and disk are those of the node that takes most.
#[derive(Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) what: String,
    pub(crate) took_seconds: f64,
    /// Of a read; other steps have none.
    pub(crate) latency: Option<Latency>,
    /// Failed calls, reads that found no key, and events without their previous value.
    pub(crate) errors: u64,
    pub(crate) peak_resident_mib: f64,
    /// Resident memory without mapped files, after the step.
    pub(crate) anonymous_mib: f64,
    pub(crate) disk_mib: f64,
}

/// The errors of a step, and its latency.
type Outcome = Result<(u64, Option<Latency>), BenchError>;

/// Runs the turns; `say` is told of each step.
pub(crate) fn run(args: &LargeArgs, say: impl Fn(&str)) -> Result<Large, BenchError> {
    in_own_directory(args.dir.as_ref(), args.keep, |dir| {
        let machine = Machine::here(durable_filesystem(dir)?);
        let theirs = if args.alone { None } else { Some(etcd(&args.programs)?) };
        let turn = |system: System| turn(args, &with_quota(args, &system), &dir.join(&system.name), &say);
        let (ours, theirs) = (turn(concur(&args.programs)?)?, theirs.map(turn).transpose()?);
        Ok(Large { machine, nodes: args.nodes, keys: args.keys, value_bytes: args.value_bytes, ours, theirs })
    })
}

/// Raises the quota to four times the data, and to 8 GiB at least. A quota that the user gave stays.
fn with_quota(args: &LargeArgs, system: &System) -> System {
    let mut system = system.clone();
    if !system.trailing.iter().any(|argument| argument.starts_with(QUOTA)) {
        system.trailing.push(format!("{QUOTA}={}", args.keys.saturating_mul(4 * (args.value_bytes as u64 + 128)).max(8 << 30)));
    }
    system
}

fn turn(args: &LargeArgs, system: &System, dir: &Path, say: &impl Fn(&str)) -> Result<Turn, BenchError> {
    let start = Start { system, dir, traced: false, keep: args.keep, apart: &vec![Vec::new(); args.nodes] };
    let (mut cluster, mut steps) = (Cluster::start(start)?, Vec::new());
    let mut step = |what: String, act: &mut dyn FnMut(&mut Cluster) -> Outcome| {
        let step = measure(&mut cluster, dir, what, act)?;
        let Step { what, took_seconds, peak_resident_mib, errors, .. } = &step;
        say(&format!("{} · {what} · {took_seconds:.1} s · peak {peak_resident_mib:.0} MiB · errors {errors}", system.name));
        steps.push(step);
        Ok::<(), BenchError>(())
    };
    let (shape, part) = (Shape::new(Workload::Put, 0.0, KEYS.0, args.keys, args.value_bytes, 1), args.keys.div_ceil(10));
    let (mut loaded, mut overwritten) = (0, 0);
    for (verb, count, revision) in [("load", args.keys, &mut loaded), ("overwrite", part, &mut overwritten)] {
        step(format!("{verb} {} keys", grouped(count)), &mut |cluster| {
            let written = bulk::write(&cluster.endpoints(), &shape, count)?;
            *revision = written.revision;
            Ok((written.retries, None))
        })?;
    }
    step("kill and restart".into(), &mut |cluster| cluster.restart_all(start).map(|()| (0, None)))?;
    step(format!("read {} random keys", grouped(args.reads)), &mut |cluster| read(args, cluster))?;
    step(format!("watch {} old events with prev_kv", grouped(part)), &mut |cluster| {
        ask(cluster, "the watch", async |channel| watch(channel, loaded + 1, part).await)
    })?;
    step("compact".into(), &mut |cluster| {
        let mut request = tonic::Request::new(CompactionRequest { revision: overwritten, physical: true });
        request.set_timeout(STEP_WITHIN);
        ask(cluster, "the compaction", async |channel| KvClient::new(channel).compact(request).await.map(|_| 0))
    })?;
    Ok(Turn { system: SystemUsed::of(system), steps })
}

fn measure(cluster: &mut Cluster, dir: &Path, what: String, act: &mut dyn FnMut(&mut Cluster) -> Outcome) -> Result<Step, BenchError> {
    usage::reset_peaks(&cluster.pids())?;
    let began = Instant::now();
    let outcome = act(cluster);
    let took_seconds = began.elapsed().as_secs_f64();
    // A node that ran out of memory explains more than the call that failed.
    cluster.check_alive()?;
    let ((errors, latency), pids) = (outcome?, cluster.pids());
    let disk_mib = (1..=pids.len()).map(|node| bytes_under(&dir.join(format!("n{node}")))).max().unwrap_or(0) as f64 / 1048576.0;
    let (peak_resident_mib, anonymous_mib) = (usage::largest_mib(&pids, "VmHWM:")?, usage::largest_mib(&pids, "RssAnon:")?);
    Ok(Step { what, took_seconds, latency, errors, peak_resident_mib, anonymous_mib, disk_mib })
}

fn read(args: &LargeArgs, cluster: &Cluster) -> Outcome {
    let report = load::run(&Plan {
        endpoints: cluster.endpoints(),
        clients: READERS,
        connections: CONNECTIONS_MAX,
        threads: 1,
        workload: Workload::Get,
        read_ratio: 1.0,
        value_bytes: args.value_bytes,
        keys: args.keys,
        key_prefix: KEYS.0.into(),
        seed: 1,
        until: Until::Operations(args.reads),
        warm_up: Duration::ZERO,
        rate: None,
        timeout: CALL_WITHIN,
        server_pids: Vec::new(),
        fill: false,
        progress: false,
    })?;
    Ok((report.errors_total() + report.missing, Some(report.latency)))
}

/// Makes one long call to the first node. The call returns its count of errors.
fn ask(cluster: &Cluster, what: &str, call: impl AsyncFnOnce(Channel) -> Result<u64, Status>) -> Outcome {
    let failed = |why: &str| BenchError::Failed(format!("{what} failed: {why}"));
    let dial = Dial::from_shared(format!("http://{}", cluster.endpoints()[0])).map_err(|error| failed(&error.to_string()))?;
    let answer = load::runtime()?.block_on(async { tokio::time::timeout(STEP_WITHIN, call(dial.connect_lazy())).await });
    let answer = answer.map_err(|_| failed(&format!("it took more than {} s", STEP_WITHIN.as_secs())))?;
    Ok((answer.map_err(|status| failed(status.message()))?, None))
}

/// Reads so many events from a revision on. Returns how many lacked their previous value.
async fn watch(channel: Channel, start_revision: i64, events: u64) -> Result<u64, Status> {
    let create = WatchCreateRequest { key: KEYS.0.into(), range_end: KEYS.1.into(), start_revision, prev_kv: true, ..Default::default() };
    let requests =
        tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).chain(tokio_stream::pending());
    // etcd sends a thousand revisions in one response, however large they are.
    let mut responses = WatchClient::new(channel).max_decoding_message_size(usize::MAX).watch(requests).await?.into_inner();
    let (mut seen, mut lacking) = (0, 0);
    while seen < events {
        let response = responses.message().await?.ok_or_else(|| Status::aborted(format!("the stream ended after {seen} events")))?;
        if response.canceled {
            return Err(Status::aborted(format!("the server cancelled it after {seen} events: {}", response.cancel_reason)));
        }
        seen += response.events.len() as u64;
        lacking += response.events.iter().filter(|event| event.prev_kv.is_none()).count() as u64;
    }
    Ok(lacking)
}
