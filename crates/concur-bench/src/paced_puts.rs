//! Puts sent at a fixed rate, regardless of how fast the servers respond.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::{PutRequest, PutResponse};
use hdrhistogram::Histogram;
use tokio::task::LocalSet;
use tonic::transport::{Channel, Endpoint as Dial};

use crate::comparison::CONNECTIONS_MAX;
use crate::disk_probe::DiskProbe;
use crate::grpc_client::{RpcMethod, SharedConnection, UnaryClient};
use crate::measurement::{LATENCY_NS_MAX, Latency, histogram};
use crate::{BenchError, Endpoint};

/// The measurements of one step.
pub(crate) struct StepStats {
    pub(crate) elapsed: Duration,
    pub(crate) latency: Latency,
    pub(crate) errors: u64,
}

/// The rate and contents of paced puts.
pub(crate) struct PaceConfig {
    /// Puts per second.
    pub(crate) rate: f64,
    pub(crate) value_bytes: usize,
    /// The key prefix.
    pub(crate) prefix: &'static str,
    pub(crate) keys: u64,
}

/// The timeout of one call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The distance between consecutive keys, so that consecutive puts do not hit adjacent keys in the store.
const STRIDE: u64 = 7919;

/// The results of a series of paced puts.
pub(crate) struct PacedPuts {
    elapsed: Duration,
    /// The maximum latency, excluding disk stalls that the probe observed during the put.
    pub(crate) unstalled_max: Duration,
    latencies: Histogram<u64>,
    errors: u64,
}

impl PacedPuts {
    /// Sends puts until `end` completes, then waits for the outstanding responses.
    pub(crate) async fn run(endpoints: &[Endpoint], config: &PaceConfig, probe: &DiskProbe, end: impl Future<Output = ()>) -> Self {
        let value = Bytes::from(vec![b'v'; config.value_bytes]);
        let key = |number: u64| Bytes::from(format!("{}{:08}", config.prefix, number.wrapping_mul(STRIDE) % config.keys));
        Self::run_with(endpoints, config.rate, probe, end, |number| (key(number), value.clone()), |_, _| {}).await
    }

    /// Like [`run`](Self::run), but takes each key and value from `make_entry` and calls `on_sent` as each put is sent.
    pub(crate) async fn run_with(
        endpoints: &[Endpoint],
        rate: f64,
        probe: &DiskProbe,
        end: impl Future<Output = ()>,
        make_entry: impl Fn(u64) -> (Bytes, Bytes),
        mut on_sent: impl FnMut(u64, Instant),
    ) -> Self {
        let results =
            Rc::new(RefCell::new(Self { elapsed: Duration::ZERO, unstalled_max: Duration::ZERO, latencies: histogram(), errors: 0 }));
        let links: Vec<_> =
            endpoints.iter().cycle().take(CONNECTIONS_MAX).map(|endpoint| SharedConnection::new(endpoint.clone(), CALL_TIMEOUT)).collect();
        let (local, interval, start) = (LocalSet::new(), Duration::from_secs_f64(1.0 / rate), Instant::now());
        let send = async {
            for number in 0u64.. {
                let due = start + interval.mul_f64(number as f64);
                tokio::time::sleep_until(due.into()).await;
                let (key, value) = make_entry(number);
                let mut caller = UnaryClient::new(links[number as usize % links.len()].clone(), CALL_TIMEOUT);
                let (results, probe, stalled) = (results.clone(), probe.clone(), probe.total_stall_time());
                on_sent(number, Instant::now());
                local.spawn_local(async move {
                    let response = caller.call::<PutResponse>(RpcMethod::Put, &PutRequest { key, value, ..PutRequest::default() }).await;
                    let mut results = results.borrow_mut();
                    results.errors += u64::from(response.is_err());
                    let latency = due.elapsed();
                    record_latency(&mut results.latencies, latency);
                    results.unstalled_max = results.unstalled_max.max(latency.saturating_sub(probe.total_stall_time() - stalled));
                });
            }
        };
        local
            .run_until(async {
                tokio::select! { () = end => {} () = send => {} }
            })
            .await;
        local.await;
        Self { elapsed: start.elapsed(), ..Rc::into_inner(results).expect("no put is in flight").into_inner() }
    }

    pub(crate) fn stats(&self) -> StepStats {
        StepStats { elapsed: self.elapsed, latency: Latency::from_histogram(&self.latencies), errors: self.errors }
    }

    pub(crate) fn succeeded(&self) -> u64 {
        self.latencies.len() - self.errors
    }

    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }
}

pub(crate) fn record_latency(latencies: &mut Histogram<u64>, latency: Duration) {
    latencies.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(LATENCY_NS_MAX).max(1));
}

/// Opens a pool of connections, distributed across the endpoints.
pub(crate) fn open_channels(endpoints: &[Endpoint]) -> Result<Vec<Channel>, BenchError> {
    let dial = |at: usize| {
        let dial = Dial::from_shared(format!("http://{}", endpoints[at % endpoints.len()]));
        let dial = dial.map_err(|error| BenchError::Failed(error.to_string()))?;
        Ok(dial.tcp_nodelay(true).timeout(CALL_TIMEOUT).connect_lazy())
    };
    (0..CONNECTIONS_MAX).map(dial).collect()
}
