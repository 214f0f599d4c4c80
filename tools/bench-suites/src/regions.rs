//! `cargo xtask bench regions`: the latency of puts and of each read level, on five durable nodes whose links emulate three regions.
//!
//! One client per region connects to its nearest node. First each client runs alone. Then all run concurrently: each puts a key, reads it
//! several times at one level, and moves on to the next level. Like a session, a client sends its read token with every call.
//! Last, all read at a steady pace, from a namespace with local reads if the system has them.

mod paced_reads;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::{MoveLeaderRequest, PutRequest, RangeRequest, StatusRequest};
use hdrhistogram::Histogram;
use serde::Serialize;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint as TonicEndpoint};
use tonic::{Request, Response};

use crate::args::{BinaryArgs, RegionsArgs};
use crate::cluster::{Cluster, SystemUnderTest};
use crate::comparison::{MachineInfo, SystemInfo, baseline_systems, durable_filesystem, strategy_systems, with_scratch_dir};
use concur_bench::grpc_client::Endpoint;
use concur_bench::measurement::Latency;
use concur_bench::{BenchError, load};
pub(crate) use paced_reads::PacedLatencies;

/// The regions and their node counts. The first node leads.
const REGIONS: [(&str, usize); 3] = [("virginia", 2), ("ireland", 2), ("tokyo", 1)];
/// The round-trip times between the regions.
const ROUND_TRIPS_MS: [[u64; 3]; 3] = [[0, 68, 148], [68, 0, 202], [148, 202, 0]];
pub(crate) const READ_LEVELS: [&str; 6] = ["strong", "bounded=2s", "causal", "monotonic", "read-your-writes", "eventual"];
const READS_PER_PUT: u32 = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The time in which every node learns of the last write or change of leader.
const SETTLING_TIME: Duration = Duration::from_millis(300);

/// The report of `cargo xtask bench regions`.
#[derive(Debug, Serialize)]
pub(crate) struct RegionsReport {
    /// The machine on which the benchmark ran.
    pub(crate) machine: MachineInfo,
    /// The benchmarked system.
    pub(crate) system: SystemInfo,
    /// The results per region.
    pub(crate) regions: Vec<RegionLatencies>,
    /// The further strategies and the baselines.
    pub(crate) others: Vec<SystemLatencies>,
}

/// The latencies of one system.
#[derive(Debug, Serialize)]
pub(crate) struct SystemLatencies {
    /// The system.
    pub(crate) system: SystemInfo,
    /// The results per region.
    pub(crate) regions: Vec<RegionLatencies>,
}

/// The latencies in one region.
#[derive(Debug, Serialize)]
pub(crate) struct RegionLatencies {
    /// The region's name.
    pub(crate) name: &'static str,
    /// The number of nodes in the region.
    pub(crate) nodes: usize,
    /// The round-trip times to all regions, in report order.
    pub(crate) apart_ms: [u64; 3],
    /// The round trip to the nearest majority, which no put can beat.
    pub(crate) floor_ms: u64,
    /// The latency of a put while no other client runs.
    pub(crate) lone_put: Latency,
    /// The latency of a strong read while no other client runs.
    pub(crate) lone_read: Latency,
    /// The put latency while all regions run.
    pub(crate) put: Latency,
    /// The read latency by level while all regions run. A baseline has only `strong`.
    pub(crate) reads: BTreeMap<&'static str, Latency>,
    /// The latencies of steady strong reads. Concur serves them as local reads, and a baseline as ordinary ones.
    pub(crate) paced: PacedLatencies,
}

/// Runs the benchmark, reporting progress through `log_progress`.
pub(crate) fn run(args: &RegionsArgs, mut log_progress: impl FnMut(&str)) -> Result<RegionsReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), false, |dir| run_in_dir(args, dir, &mut log_progress))
}

fn run_in_dir(args: &RegionsArgs, dir: &Path, log_progress: &mut impl FnMut(&str)) -> Result<RegionsReport, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let binaries =
        BinaryArgs { etcd: args.against.clone(), concur: args.concur.clone(), strategy: args.strategy.clone(), concur_args: Vec::new() };
    let baselines = if args.against.is_some() { baseline_systems(&binaries)? } else { Vec::new() };

    let mut results = Vec::new();
    for (systems, levels) in [(strategy_systems(&binaries)?, &READ_LEVELS[..]), (baselines, &READ_LEVELS[..1])] {
        for system in systems {
            log_progress(&format!("{}: five nodes in three regions", system.name));
            let regions = measure_system(&system, &dir.join(results.len().to_string()), levels, args.reads)?;
            results.push(SystemLatencies { system: SystemInfo::of(&system), regions });
        }
    }

    let SystemLatencies { system, regions } = results.remove(0);
    Ok(RegionsReport { machine: MachineInfo::detect(filesystem), system, regions, others: results })
}

fn measure_system(system: &SystemUnderTest, dir: &Path, levels: &[&'static str], reads: u32) -> Result<Vec<RegionLatencies>, BenchError> {
    let node_regions: Vec<usize> = REGIONS.iter().enumerate().flat_map(|(region, (_, nodes))| vec![region; *nodes]).collect();
    let round_trip = |a: usize, b: usize| Duration::from_millis(ROUND_TRIPS_MS[node_regions[a]][node_regions[b]]);
    let cluster = Cluster::start_at_distances(system, dir, node_regions.len(), round_trip)?;

    let (runtime, endpoints) = (load::build_runtime()?, cluster.endpoints());
    let server = |region: usize| &endpoints[node_regions.partition_point(|&other| other < region)];
    let client = |region: usize| RegionClient::new(server(region), region);
    move_leader_to_first_node(&cluster, &runtime)?;
    let (lone, concurrent) = runtime.block_on(async {
        let mut lone = Vec::new();
        for region in 0..REGIONS.len() {
            lone.push(client(region)?.measure_alone(reads).await?);
        }
        let measure = async |region| client(region)?.measure(levels, reads).await;
        tokio::try_join!(measure(0), measure(1), measure(2)).map(|histograms| (lone, <[_; 3]>::from(histograms)))
    })?;
    let paced = runtime.block_on(async {
        let is_baseline = levels.len() == 1;
        let has_local_reads = !is_baseline && paced_reads::create_namespace(&endpoints).await?;
        paced_reads::measure([0, 1, 2].map(server), has_local_reads, reads).await
    })?;
    if cluster.find_leader()? != Some(0) {
        return Err(BenchError::MeasurementFailed("the leader changed during the measurement; use an idle machine".into()));
    }

    let region = |(index, (([lone_put, lone_read], (put, reads)), paced)): (usize, (([Latency; 2], ClientHistograms), PacedLatencies))| {
        let ((name, nodes), apart_ms) = (REGIONS[index], ROUND_TRIPS_MS[index]);
        let mut node_distances_ms: Vec<u64> = node_regions.iter().map(|&region| apart_ms[region]).collect();
        node_distances_ms.sort_unstable();
        let floor_ms = node_distances_ms[node_regions.len() / 2];
        let reads = reads.iter().map(|(level, latencies)| (*level, Latency::from_histogram(latencies))).collect();
        RegionLatencies { name, nodes, apart_ms, floor_ms, lone_put, lone_read, put: Latency::from_histogram(&put), reads, paced }
    };
    Ok(lone.into_iter().zip(concurrent).zip(paced).enumerate().map(region).collect())
}

/// Waits until the first node leads. A strategy without a leader reports that node from the start.
fn move_leader_to_first_node(cluster: &Cluster, runtime: &tokio::runtime::Runtime) -> Result<(), BenchError> {
    let (endpoints, deadline) = (cluster.endpoints(), Instant::now() + LEADER_TIMEOUT);
    let transfer = async |leader: usize| {
        let status = MaintenanceClient::new(connect(&endpoints[0]).ok()?).status(StatusRequest {}).await.ok()?;
        let request = MoveLeaderRequest { target_id: status.into_inner().header?.member_id };
        MaintenanceClient::new(connect(&endpoints[leader]).ok()?).move_leader(request).await.ok()
    };

    while Instant::now() < deadline {
        match cluster.find_leader()? {
            Some(0) => return Ok(()),
            Some(leader) => drop(runtime.block_on(transfer(leader))),
            None => {}
        }
        std::thread::sleep(SETTLING_TIME);
    }
    Err(BenchError::MeasurementFailed(format!("n1 did not become the leader within {LEADER_TIMEOUT:?}")))
}

fn connect(server: &Endpoint) -> Result<Channel, BenchError> {
    let endpoint =
        TonicEndpoint::from_shared(format!("http://{server}")).map_err(|error| BenchError::MeasurementFailed(error.to_string()))?;
    Ok(endpoint.tcp_nodelay(true).timeout(CALL_TIMEOUT).connect_lazy())
}

/// The put latencies, and the read latencies by level.
type ClientHistograms = (Histogram<u64>, Vec<(&'static str, Histogram<u64>)>);

/// A client in a region.
struct RegionClient {
    kv: KvClient<Channel>,
    key: Bytes,
    token: Option<MetadataValue<Ascii>>,
}

impl RegionClient {
    fn new(server: &Endpoint, region: usize) -> Result<Self, BenchError> {
        Ok(Self { kv: KvClient::new(connect(server)?), key: format!("regions/{}", REGIONS[region].0).into(), token: None })
    }

    /// The latencies of puts, and of strong reads.
    async fn measure_alone(mut self, count: u32) -> Result<[Latency; 2], BenchError> {
        let (mut puts, mut reads) = (new_histogram(), new_histogram());
        for _ in 0..count {
            self.put("strong", &mut puts).await?;
        }

        tokio::time::sleep(SETTLING_TIME).await;
        for _ in 0..count {
            self.read("strong", &mut reads).await?;
        }
        Ok([&puts, &reads].map(Latency::from_histogram))
    }

    async fn measure(mut self, levels: &[&'static str], reads: u32) -> Result<ClientHistograms, BenchError> {
        let mut put_latencies = new_histogram();
        let mut read_latencies: Vec<_> = levels.iter().map(|&level| (level, new_histogram())).collect();
        for _ in 0..reads.div_ceil(READS_PER_PUT) {
            for (level, latencies) in &mut read_latencies {
                self.put(level, &mut put_latencies).await?;
                for _ in 0..READS_PER_PUT {
                    self.read(level, latencies).await?;
                }
            }
        }
        Ok((put_latencies, read_latencies))
    }

    /// Writes the name of the level that is read next.
    async fn put(&mut self, level: &'static str, latencies: &mut Histogram<u64>) -> Result<(), BenchError> {
        let put = self.build_request("causal", PutRequest { key: self.key.clone(), value: level.into(), ..PutRequest::default() });
        let started_at = Instant::now();
        let response = self.kv.put(put).await;
        self.record_response(response, started_at, latencies).map(drop)
    }

    async fn read(&mut self, level: &'static str, latencies: &mut Histogram<u64>) -> Result<(), BenchError> {
        let range = self.build_request(level, RangeRequest { key: self.key.clone(), ..RangeRequest::default() });
        let started_at = Instant::now();
        let response = self.kv.range(range).await;
        let range_response = self.record_response(response, started_at, latencies)?;
        if range_response.kvs.first().is_none_or(|kv| kv.value != level) && level != "eventual" {
            return Err(BenchError::MeasurementFailed(format!("a {level} read missed its own client's write")));
        }
        Ok(())
    }

    fn build_request<T>(&self, level: &'static str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("concur-level", MetadataValue::from_static(level));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("concur-token", token.clone());
        }
        request
    }

    fn record_response<T>(
        &mut self,
        response: Result<Response<T>, tonic::Status>,
        started_at: Instant,
        latencies: &mut Histogram<u64>,
    ) -> Result<T, BenchError> {
        let response = response.map_err(|status| BenchError::MeasurementFailed(format!("a call failed: {}", status.message())))?;
        latencies.saturating_record(started_at.elapsed().as_nanos() as u64);
        self.token = response.metadata().get("concur-token").cloned().or(self.token.take());
        Ok(response.into_inner())
    }
}

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000_000, 3).expect("the histogram's bounds are valid")
}
