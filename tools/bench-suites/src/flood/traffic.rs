//! The clients that measure a cluster's capacity and then flood it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::{PutRequest, PutResponse};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::schedule::Schedule;
use crate::args::FloodArgs;
use concur_bench::BenchError;
use concur_bench::grpc_client::{CallError, Endpoint, RpcMethod, SharedConnection, UnaryClient};
use concur_bench::workload::{OperationGenerator, Workload, WorkloadSpec};

const KEY_COUNT: u64 = 10_000;
/// The client counts at which the capacity is measured.
const CAPACITY_CLIENT_COUNTS: [usize; 5] = [4, 16, 64, 256, 1024];
/// The wait of etcd's Go client between attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(25);
/// A generator that is further behind its schedule skips requests, so that a phase's load does not spill into the next.
const GENERATOR_LAG_MAX: Duration = Duration::from_millis(100);
/// The generator skips requests while its unfinished ones hold this much memory.
const PENDING_BYTES_MAX: usize = 1 << 30;
/// The approximate memory of a request, without its value.
const REQUEST_OVERHEAD_BYTES: usize = 4096;
/// The number of intervals of the goodput timeline in one phase length.
const INTERVALS_PER_PHASE: u32 = 10;

/// Counters by phase, and the goodput over time. An attempt belongs to the phase in which it ended.
#[derive(Debug, Default)]
pub(super) struct TrafficCounts {
    pub(super) phases: [PhaseCounts; 4],
    pub(super) interval: Duration,
    /// The timely replies in each interval.
    pub(super) successes_by_interval: Vec<u64>,
    pub(super) duration: Duration,
}

#[derive(Debug, Default)]
pub(super) struct PhaseCounts {
    pub(super) started_requests: u64,
    pub(super) skipped_requests: u64,
    pub(super) successes: u64,
    pub(super) failures: BTreeMap<&'static str, u64>,
}

/// The connections and the requests of the load.
pub(super) struct Traffic {
    connections: Vec<Arc<SharedConnection>>,
    operations: OperationGenerator,
    value_bytes: usize,
    policy: RetryPolicy,
}

#[derive(Debug, Clone, Copy)]
struct RetryPolicy {
    timeout: Duration,
    retries: u8,
    obeys_pushback: bool,
}

/// When an attempt ended, and its result.
type Attempt = (Instant, Result<(), CallError>);

impl Traffic {
    pub(super) fn new(args: &FloodArgs, endpoints: &[Endpoint], value_bytes: usize) -> Traffic {
        let connect = |endpoint: &Endpoint| SharedConnection::new(endpoint.clone(), args.timeout);
        Traffic {
            connections: endpoints.iter().cycle().take(args.connections).map(connect).collect(),
            operations: OperationGenerator::new(&WorkloadSpec::new(Workload::Put, 0.0, "flood/", KEY_COUNT, value_bytes, 1), 1, 0),
            value_bytes,
            policy: RetryPolicy { timeout: args.timeout, retries: args.retries, obeys_pushback: args.obey_pushback },
        }
    }

    /// Returns the highest goodput of closed loops with more and more clients. It stops before they would overload the cluster.
    pub(super) async fn measure_capacity(&mut self, window: Duration) -> Result<f64, BenchError> {
        let mut capacity = 0.0;
        for client_count in CAPACITY_CLIENT_COUNTS {
            capacity = self.run_closed_loop(client_count, window).await.max(capacity);
            // By Little's law, at the best rate so far, so that one stall does not end the search. The next step may quadruple it.
            let mean_latency_s = client_count as f64 / capacity;
            if capacity > 0.0 && mean_latency_s > self.policy.timeout.as_secs_f64() / 6.0 {
                break;
            }
        }
        if capacity == 0.0 {
            let advice = "raise --timeout, --phase or the amount of --limit, or lower --value-bytes";
            return Err(BenchError::MeasurementFailed(format!("cannot measure the capacity: no put succeeded in time; {advice}")));
        }
        Ok(capacity)
    }

    async fn run_closed_loop(&mut self, client_count: usize, window: Duration) -> f64 {
        let (started_at, mut clients) = (Instant::now(), JoinSet::new());
        for index in 0..client_count {
            let mut client = self.client(index);
            // Several keys per client keep conflicts as rare as in the open loop.
            let requests: Vec<PutRequest> = (0..16).map(|_| self.next_request()).collect();
            let timeout = self.policy.timeout;
            clients.spawn(async move {
                let mut success_count = 0_u32;
                for request in requests.iter().cycle().take_while(|_| started_at.elapsed() < window) {
                    match put_in_time(&mut client, request, timeout).await {
                        Ok(()) => success_count += 1,
                        Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
                    }
                }
                success_count
            });
        }
        f64::from(clients.join_all().await.into_iter().sum::<u32>()) / started_at.elapsed().as_secs_f64()
    }

    /// Starts requests on schedule, regardless of the replies, until `is_finished` is set.
    pub(super) async fn run_open_loop(&mut self, schedule: Schedule, is_finished: &AtomicBool) -> TrafficCounts {
        let mut counts = TrafficCounts { interval: schedule.phase_length / INTERVALS_PER_PHASE, ..TrafficCounts::default() };
        let (attempts_tx, mut attempts) = mpsc::unbounded_channel();
        let pending_max = PENDING_BYTES_MAX / (self.value_bytes + REQUEST_OVERHEAD_BYTES);
        let (mut requests, mut next_index) = (JoinSet::new(), 0);
        while !is_finished.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(1)).await;
            for skipped_in in std::iter::from_fn(|| requests.try_join_next()).flatten().flatten() {
                counts.phases[skipped_in as usize].started_requests -= 1;
                counts.phases[skipped_in as usize].skipped_requests += 1;
            }
            let now = schedule.elapsed();
            let phase = schedule.phase_at(now);
            let first_timely = schedule.requests_due(now.saturating_sub(GENERATOR_LAG_MAX)).max(next_index);
            let due_count = schedule.requests_due(now).max(first_timely);
            let started_count = (due_count - first_timely).min((pending_max - requests.len()) as u64);
            for index in first_timely..first_timely + started_count {
                let put = put_with_retries(self.client(index as usize), self.next_request(), self.policy, attempts_tx.clone());
                // This loop has priority over the tasks, so it can keep its schedule while they wait for the generator's thread.
                requests.spawn(async move {
                    if schedule.elapsed() > now + GENERATOR_LAG_MAX {
                        return Some(phase);
                    }
                    put.await;
                    None
                });
            }
            counts.phases[phase as usize].started_requests += started_count;
            counts.phases[phase as usize].skipped_requests += due_count - next_index - started_count;
            (next_index, counts.duration) = (due_count, now);
            while let Ok(attempt) = attempts.try_recv() {
                counts.record(&schedule, attempt);
            }
        }
        counts
    }

    fn client(&self, index: usize) -> UnaryClient {
        UnaryClient::with_deadline(self.connections[index % self.connections.len()].clone(), self.policy.timeout)
    }

    fn next_request(&mut self) -> PutRequest {
        let operation = self.operations.next_operation();
        PutRequest { key: operation.key, value: operation.value, ..PutRequest::default() }
    }
}

impl TrafficCounts {
    fn record(&mut self, schedule: &Schedule, (ended_at, result): Attempt) {
        let time = ended_at - schedule.started_at;
        let phase = &mut self.phases[schedule.phase_at(time) as usize];
        if let Err(error) = result {
            *phase.failures.entry(error.label()).or_default() += 1;
            return;
        }
        phase.successes += 1;
        let interval = time.div_duration_f64(self.interval) as usize;
        self.successes_by_interval.resize(self.successes_by_interval.len().max(interval + 1), 0);
        self.successes_by_interval[interval] += 1;
    }
}

async fn put_with_retries(mut client: UnaryClient, request: PutRequest, policy: RetryPolicy, attempts: mpsc::UnboundedSender<Attempt>) {
    for retries_left in (0..=policy.retries).rev() {
        let result = put_in_time(&mut client, &request, policy.timeout).await;
        if attempts.send((Instant::now(), result)).is_err() || result.is_ok() || retries_left == 0 {
            return;
        }
        tokio::time::sleep(client.retry_pushback().filter(|_| policy.obeys_pushback).unwrap_or(RETRY_BACKOFF)).await;
    }
}

/// A busy generator may find a late reply before it notices the timeout, so the deadline is checked again.
async fn put_in_time(client: &mut UnaryClient, request: &PutRequest, timeout: Duration) -> Result<(), CallError> {
    let started_at = Instant::now();
    client.call::<PutResponse>(RpcMethod::Put, request).await?;
    if started_at.elapsed() > timeout { Err(CallError::Timeout) } else { Ok(()) }
}
