//! Puts sent at a fixed rate, regardless of how fast the servers respond.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::{PutRequest, PutResponse};
use hdrhistogram::Histogram;
use tokio::task::LocalSet;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};

use crate::comparison::CONNECTIONS_MAX;
use crate::disk_probe::DiskProbe;
use concur_bench::grpc_client::{RpcMethod, SharedConnection, UnaryClient};
use concur_bench::measurement::{LATENCY_NS_MAX, Latency, new_histogram};
use concur_bench::{BenchError, Endpoint};

/// The measurements of one step.
pub(crate) struct StepStats {
    pub(crate) elapsed: Duration,
    pub(crate) latency: Latency,
    pub(crate) error_count: u64,
}

/// The rate and contents of paced puts.
pub(crate) struct PaceConfig {
    /// Puts per second.
    pub(crate) rate: f64,
    pub(crate) value_bytes: usize,
    /// The key prefix.
    pub(crate) key_prefix: &'static str,
    pub(crate) key_count: u64,
}

/// The timeout of one call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The distance between consecutive keys, so that consecutive puts do not hit adjacent keys in the store.
const KEY_STRIDE: u64 = 7919;

/// The results of a series of paced puts.
pub(crate) struct PacedPuts {
    elapsed: Duration,
    /// The maximum latency, excluding disk stalls that the probe observed during the put.
    pub(crate) latency_without_stalls_max: Duration,
    latencies: Histogram<u64>,
    error_count: u64,
}

impl PacedPuts {
    /// Sends puts until `stop_signal` completes, then waits for the outstanding responses.
    pub(crate) async fn run(endpoints: &[Endpoint], config: &PaceConfig, probe: &DiskProbe, stop_signal: impl Future<Output = ()>) -> Self {
        let value = Bytes::from(vec![b'v'; config.value_bytes]);
        let key = |sequence_number: u64| {
            Bytes::from(format!("{}{:08}", config.key_prefix, sequence_number.wrapping_mul(KEY_STRIDE) % config.key_count))
        };
        Self::run_with(endpoints, config.rate, probe, stop_signal, |sequence_number| (key(sequence_number), value.clone()), |_, _| {}).await
    }

    /// Like [`run`](Self::run), but takes each key and value from `make_entry` and calls `on_sent` as each put is sent.
    pub(crate) async fn run_with(
        endpoints: &[Endpoint],
        rate: f64,
        probe: &DiskProbe,
        stop_signal: impl Future<Output = ()>,
        make_entry: impl Fn(u64) -> (Bytes, Bytes),
        mut on_sent: impl FnMut(u64, Instant),
    ) -> Self {
        let results = Rc::new(RefCell::new(Self {
            elapsed: Duration::ZERO,
            latency_without_stalls_max: Duration::ZERO,
            latencies: new_histogram(),
            error_count: 0,
        }));
        let connections: Vec<_> =
            endpoints.iter().cycle().take(CONNECTIONS_MAX).map(|endpoint| SharedConnection::new(endpoint.clone(), CALL_TIMEOUT)).collect();
        let (local_set, interval, start) = (LocalSet::new(), Duration::from_secs_f64(1.0 / rate), Instant::now());
        let send_loop = async {
            for sequence_number in 0..u64::MAX {
                let due_at = start + interval.mul_f64(sequence_number as f64);
                tokio::time::sleep_until(due_at.into()).await;
                let (key, value) = make_entry(sequence_number);
                let mut client = UnaryClient::new(connections[sequence_number as usize % connections.len()].clone(), CALL_TIMEOUT);
                let (results, probe, stall_time_at_send) = (results.clone(), probe.clone(), probe.total_stall_time());
                on_sent(sequence_number, Instant::now());
                local_set.spawn_local(async move {
                    let response = client.call::<PutResponse>(RpcMethod::Put, &PutRequest { key, value, ..PutRequest::default() }).await;
                    let mut results = results.borrow_mut();
                    results.error_count += u64::from(response.is_err());
                    let latency = due_at.elapsed();
                    record_latency(&mut results.latencies, latency);
                    results.latency_without_stalls_max =
                        results.latency_without_stalls_max.max(latency.saturating_sub(probe.total_stall_time() - stall_time_at_send));
                });
            }
        };
        local_set
            .run_until(async {
                tokio::select! { () = stop_signal => {} () = send_loop => {} }
            })
            .await;
        local_set.await;
        Self { elapsed: start.elapsed(), ..Rc::into_inner(results).expect("no put is in flight").into_inner() }
    }

    pub(crate) fn stats(&self) -> StepStats {
        StepStats { elapsed: self.elapsed, latency: Latency::from_histogram(&self.latencies), error_count: self.error_count }
    }

    pub(crate) fn success_count(&self) -> u64 {
        self.latencies.len() - self.error_count
    }

    pub(crate) fn error_count(&self) -> u64 {
        self.error_count
    }
}

pub(crate) fn record_latency(latencies: &mut Histogram<u64>, latency: Duration) {
    latencies.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(LATENCY_NS_MAX).max(1));
}

/// Opens a pool of connections, distributed across the endpoints.
pub(crate) fn open_channels(endpoints: &[Endpoint]) -> Result<Vec<Channel>, BenchError> {
    let endpoint_for = |index: usize| {
        let endpoint = TonicEndpoint::from_shared(format!("http://{}", endpoints[index % endpoints.len()]));
        let endpoint = endpoint.map_err(|error| BenchError::MeasurementFailed(error.to_string()))?;
        Ok(endpoint.tcp_nodelay(true).timeout(CALL_TIMEOUT).connect_lazy())
    };
    (0..CONNECTIONS_MAX).map(endpoint_for).collect()
}
