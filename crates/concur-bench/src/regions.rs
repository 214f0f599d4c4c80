//! What each level of read costs in each region: five durable nodes in three regions, with emulated delays between them.
//!
//! A client in each region asks its nearest node, and all regions work at the same time. It puts a key, reads it a few times at one level, and goes on with
//! the next; its token goes with every call, as a session's does.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use hdrhistogram::Histogram;
use serde::Serialize;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint as Dial};
use tonic::{Request, Response};

use crate::cluster::{Cluster, Start, System};
use crate::compare::{concur, durable_filesystem, in_own_directory};
use crate::load;
use crate::measure::Latency;
use crate::wire::Endpoint;
use crate::{BenchError, Machine, ProgramArgs, RegionsArgs, SystemUsed};

/// The regions, and how many nodes each has. The first has the node that leads, where one does.
const REGIONS: [(&str, usize); 3] = [("virginia", 2), ("ireland", 2), ("tokyo", 1)];
/// The round trips between them, in ms.
const APART_MS: [[u64; 3]; 3] = [[0, 68, 148], [68, 0, 202], [148, 202, 0]];
/// The levels of reads.
pub(crate) const LEVELS: [&str; 6] = ["strong", "bounded=2s", "causal", "monotonic", "read-your-writes", "eventual"];
/// How many reads follow a put.
const READS_A_PUT: u32 = 10;
/// How long one call may take.
const CALL_WITHIN: Duration = Duration::from_secs(10);

/// What each level costs in each region.
#[derive(Debug, Serialize)]
pub struct Regions {
    /// Where it ran.
    pub machine: Machine,
    /// What ran.
    pub system: SystemUsed,
    /// The regions, with their nodes and what clients waited there.
    pub regions: Vec<Region>,
}

/// The latencies in one region.
#[derive(Debug, Serialize)]
pub struct Region {
    /// Its name.
    pub name: &'static str,
    /// How many nodes it has.
    pub nodes: usize,
    /// The round trips to the regions, in their order, in ms.
    pub apart_ms: [u64; 3],
    /// How long puts took.
    pub put: Latency,
    /// How long reads took, by level.
    pub reads: BTreeMap<&'static str, Latency>,
}

/// Runs the measurement; `say` is told how far it is.
pub(crate) fn run(args: &RegionsArgs, mut say: impl FnMut(&str)) -> Result<Regions, BenchError> {
    in_own_directory(args.dir.as_ref(), false, |dir| run_in(args, dir, &mut say))
}

fn run_in(args: &RegionsArgs, dir: &Path, say: &mut impl FnMut(&str)) -> Result<Regions, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let (program, strategy) = (args.concur.clone(), args.strategy.clone());
    let mut system: System = concur(&ProgramArgs { etcd: None, concur: program, strategy, concur_args: Vec::new() })?;
    // A round trip of 202 ms is too long for timers that suit one data centre.
    system.trailing.extend(["--lead", "n1", "--heartbeat-interval", "300ms", "--election-timeout", "3s"].map(String::from));
    let homes: Vec<usize> = REGIONS.iter().enumerate().flat_map(|(region, (_, nodes))| vec![region; *nodes]).collect();
    let apart: Vec<Vec<String>> = homes.iter().map(|home| distances(*home, &homes)).collect();
    let cluster = Cluster::start(Start { system: &system, dir: &dir.join(&system.name), traced: false, keep: false, apart: &apart })?;
    say("five nodes in three regions are there");
    let endpoints = cluster.endpoints();
    let nearest = |region: usize| endpoints[homes.iter().position(|home| *home == region).expect("every region has a node")].clone();
    let measured = load::runtime()?.block_on(async {
        let [a, b, c] = [0, 1, 2].map(|region| Session::new(nearest(region), region));
        tokio::try_join!(a?.measure(args.reads), b?.measure(args.reads), c?.measure(args.reads))
    })?;
    let region = |(place, (put, reads)): (usize, Waited)| {
        let (name, nodes) = REGIONS[place];
        let reads = reads.iter().map(|(level, waited)| (*level, Latency::of(waited))).collect();
        Region { name, nodes, apart_ms: APART_MS[place], put: Latency::of(&put), reads }
    };
    let regions = [measured.0, measured.1, measured.2].into_iter().enumerate().map(region).collect();
    Ok(Regions { machine: Machine::here(filesystem), system: SystemUsed::of(&system), regions })
}

/// The flag that says how far a node of this region is from the others.
fn distances(home: usize, homes: &[usize]) -> Vec<String> {
    let far = homes.iter().enumerate().filter(|(_, other)| **other != home);
    let far: Vec<String> = far.map(|(node, other)| format!("n{}={}ms", node + 1, APART_MS[home][*other])).collect();
    vec!["--distance".into(), far.join(",")]
}

/// How long puts and reads took, the latter by level.
type Waited = (Histogram<u64>, Vec<(&'static str, Histogram<u64>)>);

/// A client in a region.
struct Session {
    kv: KvClient<Channel>,
    key: Bytes,
    token: Option<MetadataValue<Ascii>>,
}

impl Session {
    fn new(server: Endpoint, region: usize) -> Result<Self, BenchError> {
        let dial = Dial::from_shared(format!("http://{server}")).map_err(|error| BenchError::Failed(error.to_string()))?;
        let channel = dial.tcp_nodelay(true).timeout(CALL_WITHIN).connect_lazy();
        Ok(Self { kv: KvClient::new(channel), key: format!("regions/{}", REGIONS[region].0).into(), token: None })
    }

    async fn measure(mut self, reads: u32) -> Result<Waited, BenchError> {
        let mut puts = histogram();
        let mut levels: Vec<_> = LEVELS.into_iter().map(|level| (level, histogram())).collect();
        for _ in 0..reads.div_ceil(READS_A_PUT) {
            for (level, waited) in &mut levels {
                let value = Bytes::from_static(level.as_bytes());
                let put = self.call("causal", PutRequest { key: self.key.clone(), value: value.clone(), ..PutRequest::default() });
                let began = Instant::now();
                let answer = self.kv.put(put).await;
                self.answered(answer, began, &mut puts)?;
                for _ in 0..READS_A_PUT {
                    let range = self.call(level, RangeRequest { key: self.key.clone(), ..RangeRequest::default() });
                    let began = Instant::now();
                    let answer = self.kv.range(range).await;
                    let found = self.answered(answer, began, waited)?;
                    if found.kvs.first().is_none_or(|kv| kv.value != value) && *level != "eventual" {
                        return Err(BenchError::Failed(format!("a {level} read missed a write that its own client had done")));
                    }
                }
            }
        }
        Ok((puts, levels))
    }

    fn call<T>(&self, level: &'static str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("concur-level", MetadataValue::from_static(level));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("concur-token", token.clone());
        }
        request
    }

    fn answered<T>(
        &mut self,
        answer: Result<Response<T>, tonic::Status>,
        began: Instant,
        waited: &mut Histogram<u64>,
    ) -> Result<T, BenchError> {
        let answer = answer.map_err(|status| BenchError::Failed(format!("a call failed: {}", status.message())))?;
        waited.saturating_record(began.elapsed().as_nanos() as u64);
        self.token = answer.metadata().get("concur-token").cloned().or(self.token.take());
        Ok(answer.into_inner())
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000_000, 3).expect("the bounds are sound")
}
