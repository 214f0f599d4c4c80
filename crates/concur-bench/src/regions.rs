//! `concur bench regions`: the latency of each read level, on five durable nodes with injected delays that emulate three regions.
//!
//! One client per region connects to its nearest node, and all regions run concurrently. Each client puts a key, reads it several times at
//! one level, and moves on to the next level. Like a session, it sends its read token with every call.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use hdrhistogram::Histogram;
use serde::Serialize;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint as TonicEndpoint};
use tonic::{Request, Response};

use crate::cluster::{Cluster, ClusterOptions, SystemUnderTest};
use crate::comparison::{concur_system, durable_filesystem, with_scratch_dir};
use crate::grpc_client::Endpoint;
use crate::load;
use crate::measurement::Latency;
use crate::{BenchError, BinaryArgs, MachineInfo, RegionsArgs, SystemInfo};

/// The regions and their node counts. The preferred leader is in the first region.
const REGIONS: [(&str, usize); 3] = [("virginia", 2), ("ireland", 2), ("tokyo", 1)];
/// The round-trip times between the regions.
const ROUND_TRIPS_MS: [[u64; 3]; 3] = [[0, 68, 148], [68, 0, 202], [148, 202, 0]];
pub(crate) const READ_LEVELS: [&str; 6] = ["strong", "bounded=2s", "causal", "monotonic", "read-your-writes", "eventual"];
const READS_PER_PUT: u32 = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The report of `concur bench regions`.
#[derive(Debug, Serialize)]
pub struct RegionsReport {
    /// The machine on which the benchmark ran.
    pub machine: MachineInfo,
    /// The benchmarked system.
    pub system: SystemInfo,
    /// The results per region.
    pub regions: Vec<RegionLatencies>,
}

/// The latencies in one region.
#[derive(Debug, Serialize)]
pub struct RegionLatencies {
    /// The region's name.
    pub name: &'static str,
    /// The number of nodes in the region.
    pub nodes: usize,
    /// The round-trip times to all regions, in report order.
    pub apart_ms: [u64; 3],
    /// The put latency.
    pub put: Latency,
    /// The read latency by level.
    pub reads: BTreeMap<&'static str, Latency>,
}

/// Runs the benchmark, reporting progress through `log_progress`.
pub(crate) fn run(args: &RegionsArgs, mut log_progress: impl FnMut(&str)) -> Result<RegionsReport, BenchError> {
    with_scratch_dir(args.dir.as_ref(), false, |dir| run_in_dir(args, dir, &mut log_progress))
}

fn run_in_dir(args: &RegionsArgs, dir: &Path, log_progress: &mut impl FnMut(&str)) -> Result<RegionsReport, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let (binary, strategy) = (args.concur.clone(), args.strategy.clone());
    let mut system: SystemUnderTest = concur_system(&BinaryArgs { etcd: None, concur: binary, strategy, concur_args: Vec::new() })?;
    // The default timeouts suit one data centre and are too short for a 202 ms round trip.
    system.trailing_args.extend(["--lead", "n1", "--heartbeat-interval", "300ms", "--election-timeout", "3s"].map(String::from));
    let node_regions: Vec<usize> = REGIONS.iter().enumerate().flat_map(|(region, (_, nodes))| vec![region; *nodes]).collect();
    let node_args: Vec<Vec<String>> = node_regions.iter().map(|node_region| emulated_rtt_flag(*node_region, &node_regions)).collect();
    let cluster = Cluster::start(ClusterOptions {
        system: &system,
        dir: &dir.join(&system.name),
        trace_syncs: false,
        keep_data: false,
        node_args: &node_args,
    })?;
    log_progress("five nodes in three regions are ready");
    let endpoints = cluster.endpoints();
    let nearest_endpoint = |region: usize| {
        endpoints[node_regions.iter().position(|node_region| *node_region == region).expect("every region has a node")].clone()
    };
    let histograms = load::build_runtime()?.block_on(async {
        let [a, b, c] = [0, 1, 2].map(|region| RegionClient::new(nearest_endpoint(region), region));
        tokio::try_join!(a?.measure(args.reads), b?.measure(args.reads), c?.measure(args.reads))
    })?;
    let region = |(index, (put, reads)): (usize, ClientHistograms)| {
        let (name, nodes) = REGIONS[index];
        let reads = reads.iter().map(|(level, latencies)| (*level, Latency::from_histogram(latencies))).collect();
        RegionLatencies { name, nodes, apart_ms: ROUND_TRIPS_MS[index], put: Latency::from_histogram(&put), reads }
    };
    let regions = [histograms.0, histograms.1, histograms.2].into_iter().enumerate().map(region).collect();
    Ok(RegionsReport { machine: MachineInfo::detect(filesystem), system: SystemInfo::of(&system), regions })
}

/// Returns the `--distance` flag for a node in the given region.
fn emulated_rtt_flag(node_region: usize, node_regions: &[usize]) -> Vec<String> {
    let remote_nodes = node_regions.iter().enumerate().filter(|(_, other)| **other != node_region);
    let remote_nodes: Vec<String> =
        remote_nodes.map(|(node, other)| format!("n{}={}ms", node + 1, ROUND_TRIPS_MS[node_region][*other])).collect();
    vec!["--distance".into(), remote_nodes.join(",")]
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
    fn new(server: Endpoint, region: usize) -> Result<Self, BenchError> {
        let endpoint =
            TonicEndpoint::from_shared(format!("http://{server}")).map_err(|error| BenchError::MeasurementFailed(error.to_string()))?;
        let channel = endpoint.tcp_nodelay(true).timeout(CALL_TIMEOUT).connect_lazy();
        Ok(Self { kv: KvClient::new(channel), key: format!("regions/{}", REGIONS[region].0).into(), token: None })
    }

    async fn measure(mut self, reads: u32) -> Result<ClientHistograms, BenchError> {
        let mut put_latencies = new_histogram();
        let mut read_latencies: Vec<_> = READ_LEVELS.into_iter().map(|level| (level, new_histogram())).collect();
        for _ in 0..reads.div_ceil(READS_PER_PUT) {
            for (level, latencies) in &mut read_latencies {
                let value = Bytes::from_static(level.as_bytes());
                let put = self.build_request("causal", PutRequest { key: self.key.clone(), value: value.clone(), ..PutRequest::default() });
                let started_at = Instant::now();
                let response = self.kv.put(put).await;
                self.record_response(response, started_at, &mut put_latencies)?;
                for _ in 0..READS_PER_PUT {
                    let range = self.build_request(level, RangeRequest { key: self.key.clone(), ..RangeRequest::default() });
                    let started_at = Instant::now();
                    let response = self.kv.range(range).await;
                    let range_response = self.record_response(response, started_at, latencies)?;
                    if range_response.kvs.first().is_none_or(|kv| kv.value != value) && *level != "eventual" {
                        return Err(BenchError::MeasurementFailed(format!("a {level} read missed its own client's write")));
                    }
                }
            }
        }
        Ok((put_latencies, read_latencies))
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
