//! The part of `cargo xtask bench regions` that suits local reads: every region reads steadily, first without writes, and then at one write
//! per second.
//!
//! Reads start at fixed intervals, whether or not earlier ones have ended. A client that waited for each read would send fewer while they
//! are slow, and hide the delay that writes cause.

use std::time::{Duration, Instant};

use concur_client::Options;
use concur_client::directory::{Directory, DirectoryRequest, NewNamespace, Placement};
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

use super::{LEADER_TIMEOUT, SETTLING_TIME, connect, new_histogram};
use concur_bench::BenchError;
use concur_bench::grpc_client::Endpoint;
use concur_bench::measurement::Latency;

const NAMESPACE: &str = "flags";
const KEY: &str = "regions/flag";
const LEASE_MS: u64 = 300;
/// The first feature level with local reads.
const LOCAL_READS_LEVEL: u32 = 8;
const READ_INTERVAL: Duration = Duration::from_millis(10);
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the members get their first leases.
const WARM_UP: Duration = Duration::from_millis(600);
const PUTS_PER_REGION_MAX: u32 = 10;

/// The latencies of a client that starts a strong read every 10 ms.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub(crate) struct PacedLatencies {
    /// The namespace's lease, if it has local reads.
    pub(crate) local_reads_ms: Option<u64>,
    /// A strong read while nobody writes.
    pub(crate) quiet_read: Latency,
    /// A strong read at one write per second, which the regions send in turn.
    pub(crate) read: Latency,
    /// This region's share of those writes.
    pub(crate) put: Latency,
}

/// Creates a namespace with local reads, in which all nodes vote and the first leads. Returns false if the release has none.
pub(super) async fn create_namespace(endpoints: &[Endpoint]) -> Result<bool, BenchError> {
    let directory = Directory::open(Options::new([endpoints[0].to_string()])).map_err(setup_error)?;
    let view = directory.send(DirectoryRequest::list()).await.map_err(setup_error)?;
    let Some(primary) = view.namespaces.first().filter(|_| view.feature_level >= LOCAL_READS_LEVEL) else { return Ok(false) };

    let mut namespace = NewNamespace::new(NAMESPACE);
    namespace.strategy.clone_from(&primary.strategy);
    namespace.placement = Placement::Pinned;
    namespace.members.clone_from(&primary.voters);
    namespace.settings.lead = Some(vec!["n1".into()]);
    namespace.settings.local_reads_ms = Some(LEASE_MS);
    directory.send(DirectoryRequest::create_namespace(namespace)).await.map_err(setup_error)?;

    let deadline = Instant::now() + LEADER_TIMEOUT;
    while Instant::now() < deadline {
        let view = directory.send(DirectoryRequest::list()).await.map_err(setup_error)?;
        let has_lease = view.namespace(NAMESPACE).is_some_and(|namespace| namespace.local_reads_ms.is_some());
        if has_lease && is_leader(&endpoints[0]).await? {
            return Ok(true);
        }
        tokio::time::sleep(SETTLING_TIME).await;
    }
    Err(setup_error(format!("n1 did not lead it within {LEADER_TIMEOUT:?}")))
}

async fn is_leader(server: &Endpoint) -> Result<bool, BenchError> {
    let Ok(status) = MaintenanceClient::new(connect(server)?).status(build_request(StatusRequest {}, true)).await else { return Ok(false) };
    let status = status.into_inner();
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

fn setup_error(reason: impl std::fmt::Display) -> BenchError {
    BenchError::MeasurementFailed(format!("cannot create the namespace with local reads: {reason}"))
}

/// Measures at one server per region. Each region sends up to `put_count` puts.
pub(super) async fn measure(servers: [&Endpoint; 3], has_local_reads: bool, put_count: u32) -> Result<Vec<PacedLatencies>, BenchError> {
    let mut clients = Vec::new();
    for server in servers {
        clients.push(PacedClient { kv: KvClient::new(connect(server)?), has_local_reads });
    }
    let read_everywhere = async |duration: Duration| {
        let reads = tokio::try_join!(clients[0].read_for(duration), clients[1].read_for(duration), clients[2].read_for(duration))?;
        Ok::<_, BenchError>(<[Latency; 3]>::from(reads))
    };

    let put_count = put_count.min(PUTS_PER_REGION_MAX);
    clients[0].put().await?;
    read_everywhere(WARM_UP).await?;
    let quiet_reads = read_everywhere(WRITE_INTERVAL * put_count).await?;
    let (reads, puts) = tokio::try_join!(read_everywhere(WRITE_INTERVAL * put_count * 3), write_in_turn(&clients, put_count))?;

    let mut results = Vec::new();
    for ((quiet_read, read), puts) in quiet_reads.into_iter().zip(reads).zip(puts) {
        let local_reads_ms = has_local_reads.then_some(LEASE_MS);
        results.push(PacedLatencies { local_reads_ms, quiet_read, read, put: Latency::from_histogram(&puts) });
    }
    Ok(results)
}

async fn write_in_turn(clients: &[PacedClient], put_count: u32) -> Result<Vec<Histogram<u64>>, BenchError> {
    let mut latencies = vec![new_histogram(); clients.len()];
    let mut interval = tokio::time::interval(WRITE_INTERVAL);
    for _ in 0..put_count {
        for (client, latencies) in clients.iter().zip(&mut latencies) {
            interval.tick().await;
            latencies.saturating_record(client.put().await?.as_nanos() as u64);
        }
    }
    Ok(latencies)
}

/// A client of etcd's API, without read levels or tokens.
#[derive(Clone)]
struct PacedClient {
    kv: KvClient<Channel>,
    has_local_reads: bool,
}

impl PacedClient {
    async fn read_for(&self, duration: Duration) -> Result<Latency, BenchError> {
        let mut reads = JoinSet::new();
        let mut interval = tokio::time::interval(READ_INTERVAL);
        for _ in 0..duration.as_millis() / READ_INTERVAL.as_millis() {
            interval.tick().await;
            reads.spawn(self.clone().read());
        }

        let mut latencies = new_histogram();
        for latency in reads.join_all().await {
            latencies.saturating_record(latency?.as_nanos() as u64);
        }
        Ok(Latency::from_histogram(&latencies))
    }

    async fn read(mut self) -> Result<Duration, BenchError> {
        let request = build_request(RangeRequest { key: KEY.into(), ..RangeRequest::default() }, self.has_local_reads);
        let started_at = Instant::now();
        let response = self.kv.range(request).await.map_err(call_error)?;
        let latency = started_at.elapsed();

        if response.into_inner().kvs.is_empty() {
            return Err(BenchError::MeasurementFailed("a strong read missed an acknowledged write".into()));
        }
        Ok(latency)
    }

    async fn put(&self) -> Result<Duration, BenchError> {
        let request = build_request(PutRequest { key: KEY.into(), value: "on".into(), ..PutRequest::default() }, self.has_local_reads);
        let started_at = Instant::now();
        self.kv.clone().put(request).await.map_err(call_error)?;
        Ok(started_at.elapsed())
    }
}

fn build_request<T>(message: T, has_local_reads: bool) -> Request<T> {
    let mut request = Request::new(message);
    if has_local_reads {
        request.metadata_mut().insert("concur-namespace", MetadataValue::from_static(NAMESPACE));
    }
    request
}

fn call_error(status: tonic::Status) -> BenchError {
    BenchError::MeasurementFailed(format!("a call failed: {}", status.message()))
}
