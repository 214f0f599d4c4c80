//! A load run: clients issue operations, and the responses within a measurement window are recorded.
//!
//! Each thread drives its share of the clients on its own runtime. In a **closed loop**, a client sends a request, waits for the response
//! and repeats, which measures throughput at saturation. In an **open loop**, operations are scheduled at fixed intervals regardless of the
//! servers' speed, and latency is measured from the *scheduled* time. A stall therefore shows in every operation that it delays, not only
//! in those in flight. The warm-up runs the same load but is not recorded. Server CPU time is sampled at both ends of the window, while the
//! load is still running.
//!
//! Ramps, multi-phase schedules and clients on several machines are not supported.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use concur_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::BenchError;
use crate::grpc_client::{CallError, Endpoint, RpcMethod, SharedConnection, UnaryClient};
use crate::measurement::{LoadReport, Recorder};
use crate::precise_timer::PreciseTimer;
use crate::resource_usage::{self, CpuSample};
use crate::workload::{Operation, OperationGenerator, OperationKind, Workload, WorkloadSpec};

/// The number of clients that populate the key space before a read workload.
const FILL_CLIENTS: u64 = 64;
/// The delay after a failure, which keeps a client from retrying in a tight loop.
const FAILURE_BACKOFF: Duration = Duration::from_millis(5);
/// The interval between updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The condition that ends a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum StopCondition {
    /// After this duration.
    Elapsed(Duration),
    /// After this many completed or failed operations.
    Operations(u64),
}

/// The settings of a run.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) clients: usize,
    pub(crate) connections: usize,
    pub(crate) threads: usize,
    pub(crate) workload: Workload,
    pub(crate) read_ratio: f64,
    pub(crate) value_bytes: usize,
    pub(crate) keys: u64,
    pub(crate) key_prefix: String,
    pub(crate) seed: u64,
    pub(crate) until: StopCondition,
    pub(crate) warm_up: Duration,
    /// Operations per second in an open loop; `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) timeout: Duration,
    pub(crate) server_pids: Vec<u32>,
    /// Whether to populate the key space first.
    pub(crate) populate_keys: bool,
    /// Whether to draw a progress line on a terminal.
    pub(crate) progress: bool,
}

/// Runs the load and measures it.
pub(crate) fn run(plan: &Plan) -> Result<LoadReport, BenchError> {
    let spec = workload_spec(plan);
    if plan.populate_keys {
        populate_keys(plan)?;
    }
    let counted = Arc::new(AtomicU64::new(0));
    let (ready, readiness) = mpsc::channel();
    let workers: Vec<_> = (0..plan.threads)
        .map(|thread| {
            let (start_tx, start_rx) = mpsc::channel();
            let (plan, spec, ready, counted) = (plan.clone(), spec.clone(), ready.clone(), counted.clone());
            (start_tx, thread::spawn(move || run_worker(&plan, &spec, thread, &ready, &start_rx, counted)))
        })
        .collect();
    drop(ready);
    for _ in 0..plan.threads {
        readiness.recv().map_err(|_| BenchError::Failed("a load generator thread exited early".into()))??;
    }
    let start = Instant::now();
    let window = Window { start, opens_at: start + plan.warm_up, until: plan.until };
    let (start_senders, threads): (Vec<_>, Vec<_>) = workers.into_iter().unzip();
    for start_tx in start_senders {
        // If the thread has exited, joining it reports the failure.
        _ = start_tx.send(window);
    }
    let observed = sample_window(plan, window, &readiness, &counted);
    let mut recorder = Recorder::new();
    for thread in threads {
        recorder.merge(thread.join().map_err(|_| BenchError::Failed("a load generator thread panicked".into()))?);
    }
    Ok(build_report(plan, observed?, &recorder))
}

/// The measurement window: the period in which responses are recorded.
#[derive(Debug, Clone, Copy)]
struct Window {
    start: Instant,
    opens_at: Instant,
    until: StopCondition,
}

impl Window {
    /// Returns the closing time of a timed window.
    fn closes_at(&self) -> Option<Instant> {
        match self.until {
            StopCondition::Elapsed(duration) => Some(self.opens_at + duration),
            StopCondition::Operations(_) => None,
        }
    }

    fn contains(&self, instant: Instant, counted: u64) -> bool {
        instant >= self.opens_at && !self.is_over(instant, counted)
    }

    fn is_over(&self, instant: Instant, counted: u64) -> bool {
        match self.until {
            StopCondition::Elapsed(duration) => instant >= self.opens_at + duration,
            StopCondition::Operations(limit) => counted >= limit,
        }
    }
}

/// The samples that the main thread takes at both ends of the window.
struct WindowSamples {
    seconds: f64,
    wall_clock_range: (f64, f64),
    /// `None` if a server process exited during the window.
    servers: Option<(CpuSample, CpuSample)>,
    generator_cpu_seconds: Option<f64>,
}

/// Waits for the window to open and to close, and reads the CPU counters at both moments.
fn sample_window(
    plan: &Plan,
    window: Window,
    ended: &mpsc::Receiver<Result<(), BenchError>>,
    counted: &AtomicU64,
) -> Result<WindowSamples, BenchError> {
    let own_pid = [std::process::id()];
    thread::sleep(window.opens_at.saturating_duration_since(Instant::now()));
    let (opened, opened_wall) = (Instant::now(), wall_clock());
    let earlier = CpuSample::read(&plan.server_pids)?;
    let generator_earlier = CpuSample::read(&own_pid).ok();
    let mut progress = ProgressLine { enabled: plan.progress && std::io::stderr().is_terminal(), opened, until: plan.until };
    loop {
        let now = Instant::now();
        let wait = window.closes_at().map_or(PROGRESS_INTERVAL, |closes| closes.saturating_duration_since(now).min(PROGRESS_INTERVAL));
        // From here on, workers send only errors. The channel closes when all of them have finished.
        match ended.recv_timeout(wait) {
            Ok(result) => result?,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) if window.closes_at().is_some_and(|closes| Instant::now() >= closes) => break,
            Err(RecvTimeoutError::Timeout) => progress.draw(counted.load(Ordering::Relaxed)),
        }
    }
    let (closed, closed_wall) = (Instant::now(), wall_clock());
    let later = CpuSample::read(&plan.server_pids).ok();
    let generator_later = CpuSample::read(&own_pid).ok();
    progress.clear();
    Ok(WindowSamples {
        seconds: (closed - opened).as_secs_f64(),
        wall_clock_range: (opened_wall, closed_wall),
        servers: later.map(|later| (earlier, later)),
        generator_cpu_seconds: generator_earlier.zip(generator_later).map(|(earlier, later)| later.seconds_since(&earlier)),
    })
}

fn wall_clock() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

fn build_report(plan: &Plan, observed: WindowSamples, recorder: &Recorder) -> LoadReport {
    let operations = recorder.completed;
    let per_op = |seconds: f64| seconds * 1e6 / operations.max(1) as f64;
    let measured = observed.servers.filter(|_| !plan.server_pids.is_empty());
    let servers = measured.and_then(|(earlier, later)| resource_usage::usage_between(&plan.server_pids, &earlier, &later, operations).ok());
    LoadReport {
        workload: plan.workload,
        endpoints: plan.endpoints.clone(),
        clients: plan.clients,
        connections: plan.connections,
        value_bytes: plan.value_bytes,
        keys: plan.keys,
        seed: plan.seed,
        rate: plan.rate,
        seconds: observed.seconds,
        operations,
        throughput: operations as f64 / observed.seconds,
        latency: recorder.overall(),
        by_action: recorder.by_action(),
        errors: recorder.errors(),
        missing: recorder.missing,
        unsent: recorder.unsent,
        servers,
        generator_cpu_us_per_op: observed.generator_cpu_seconds.map(per_op),
        window: observed.wall_clock_range,
    }
}

/// Runs one worker thread: connects its clients, waits for the start signal and runs them to completion.
fn run_worker(
    plan: &Plan,
    spec: &WorkloadSpec,
    thread: usize,
    ready: &mpsc::Sender<Result<(), BenchError>>,
    start_rx: &mpsc::Receiver<Window>,
    counted: Arc<AtomicU64>,
) -> Recorder {
    let recorder = Arc::new(Mutex::new(Recorder::new()));
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            // The receiver is dropped only if the run was aborted.
            drop(ready.send(Err(error)));
            return Recorder::new();
        }
    };
    let outcome = runtime.block_on(async {
        let clients = connect(plan, (thread..plan.clients).step_by(plan.threads)).await?;
        drop(ready.send(Ok(())));
        let Ok(window) = start_rx.recv() else { return Ok(()) };
        let state = SharedRunState { window, counted, recorder: recorder.clone() };
        match plan.rate {
            None => run_closed_loop(plan, spec, clients, &state).await,
            Some(rate) => run_open_loop(plan, spec, clients, &state, thread, rate).await?,
        }
        Ok(())
    });
    if let Err(error) = outcome {
        drop(ready.send(Err(error)));
    }
    runtime.shutdown_background();
    let mut recorder = lock(&recorder);
    std::mem::replace(&mut *recorder, Recorder::new())
}

/// Builds a current-thread runtime.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, BenchError> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
    built.map_err(|error| BenchError::Failed(format!("cannot start the load generator's runtime: {error}")))
}

fn lock(recorder: &Mutex<Recorder>) -> MutexGuard<'_, Recorder> {
    recorder.lock().expect("the recorder lock is not poisoned")
}

/// Connects the given clients. Connections are assigned to endpoints, and clients to connections, round-robin.
async fn connect(plan: &Plan, numbers: impl Iterator<Item = usize>) -> Result<Vec<(usize, UnaryClient)>, BenchError> {
    let links: Vec<Arc<SharedConnection>> =
        (0..plan.connections).map(|at| SharedConnection::new(plan.endpoints[at % plan.endpoints.len()].clone(), plan.timeout)).collect();
    let mut clients = Vec::new();
    for number in numbers {
        let at = number % links.len();
        let mut caller = UnaryClient::new(links[at].clone(), plan.timeout);
        let endpoint = || plan.endpoints[at % plan.endpoints.len()].clone();
        caller.connect().await.map_err(|_| BenchError::Unreachable(endpoint()))?;
        clients.push((number, caller));
    }
    Ok(clients)
}

/// State shared by a worker's clients: the stop condition and the recorder.
#[derive(Clone)]
struct SharedRunState {
    window: Window,
    counted: Arc<AtomicU64>,
    recorder: Arc<Mutex<Recorder>>,
}

impl SharedRunState {
    fn is_over(&self, instant: Instant) -> bool {
        self.window.is_over(instant, self.counted.load(Ordering::Relaxed))
    }

    /// Records an outcome. It counts towards throughput if it completed within the window, and towards latency if `measured_at` is within
    /// the window.
    fn record(
        &self,
        action: OperationKind,
        outcome: Result<KeyLookup, CallError>,
        started_at: Instant,
        ended: Instant,
        measured_at: Instant,
    ) {
        let counted = self.counted.load(Ordering::Relaxed);
        let (ended_within, measured) = (self.window.contains(ended, counted), self.window.contains(measured_at, counted));
        if !ended_within && !measured {
            return;
        }
        self.counted.fetch_add(u64::from(ended_within), Ordering::Relaxed);
        let mut recorder = lock(&self.recorder);
        match outcome {
            Ok(lookup) => {
                recorder.completed += u64::from(ended_within);
                if measured {
                    recorder.record_latency(action, ended.saturating_duration_since(started_at));
                    recorder.missing += u64::from(lookup == KeyLookup::Miss);
                }
            }
            Err(failure) if measured => recorder.record_error(failure),
            Err(_) => {}
        }
    }
}

/// Returns when the window closes. Operations still in flight are not recorded.
async fn run_closed_loop(plan: &Plan, spec: &WorkloadSpec, clients: Vec<(usize, UnaryClient)>, state: &SharedRunState) {
    let mut tasks = JoinSet::new();
    for (number, mut caller) in clients {
        let mut operations = OperationGenerator::new(spec, plan.seed, number as u64);
        let state = state.clone();
        tasks.spawn(async move {
            loop {
                let started_at = Instant::now();
                if state.is_over(started_at) {
                    return;
                }
                let operation = operations.next();
                let outcome = execute_operation(&mut caller, &operation).await;
                let ended = Instant::now();
                state.record(operation.action, outcome, started_at, ended, ended);
                if outcome.is_err() {
                    tokio::time::sleep(FAILURE_BACKOFF).await;
                }
            }
        });
    }
    match state.window.closes_at() {
        Some(closes) => tokio::time::sleep_until(closes.into()).await,
        None => drop(tasks.join_next().await),
    }
}

async fn run_open_loop(
    plan: &Plan,
    spec: &WorkloadSpec,
    clients: Vec<(usize, UnaryClient)>,
    state: &SharedRunState,
    thread: usize,
    rate: f64,
) -> Result<(), BenchError> {
    let interval = Duration::from_secs_f64(plan.threads as f64 / rate);
    let start = state.window.start + interval.mul_f64(thread as f64 / plan.threads as f64);
    let due = Arc::new(Semaphore::new(0));
    let next_ticket = Arc::new(AtomicU64::new(0));
    let closed = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for (number, mut caller) in clients {
        let mut operations = OperationGenerator::new(spec, plan.seed, number as u64);
        let (state, due, next_ticket, closed) = (state.clone(), due.clone(), next_ticket.clone(), closed.clone());
        tasks.spawn(async move {
            while let Ok(permit) = due.acquire().await {
                permit.forget();
                if closed.load(Ordering::Relaxed) {
                    return;
                }
                let scheduled_at = start + interval.mul_f64(next_ticket.fetch_add(1, Ordering::Relaxed) as f64);
                let operation = operations.next();
                let outcome = execute_operation(&mut caller, &operation).await;
                state.record(operation.action, outcome, scheduled_at, Instant::now(), scheduled_at);
            }
        });
    }
    let mut timer = PreciseTimer::new()?;
    let mut released = 0;
    loop {
        let now = Instant::now();
        if state.is_over(now) {
            break;
        }
        let due_total = (now.saturating_duration_since(start).as_secs_f64() / interval.as_secs_f64()) as u64 + u64::from(now >= start);
        due.add_permits((due_total - released) as usize);
        released = due_total;
        let next = start + interval.mul_f64(released as f64);
        timer.wait_until(state.window.closes_at().map_or(next, |closes| closes.min(next))).await?;
    }
    closed.store(true, Ordering::Relaxed);
    due.close();
    count_unsent(state, spec, next_ticket.load(Ordering::Relaxed)..released, |ticket| start + interval.mul_f64(ticket as f64));
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// Records scheduled operations that no client was free to send. Their latency is the time that they had waited when the window closed.
fn count_unsent(state: &SharedRunState, spec: &WorkloadSpec, tickets: std::ops::Range<u64>, scheduled_at: impl Fn(u64) -> Instant) {
    let action = if spec.workload.has_reads() { OperationKind::Get } else { OperationKind::Put };
    let now = Instant::now();
    let mut recorder = lock(&state.recorder);
    for ticket in tickets.filter(|ticket| scheduled_at(*ticket) >= state.window.opens_at) {
        recorder.unsent += 1;
        recorder.record_latency(action, now.saturating_duration_since(scheduled_at(ticket)));
    }
}

/// Whether a get found its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyLookup {
    Hit,
    Miss,
}

async fn execute_operation(caller: &mut UnaryClient, operation: &Operation) -> Result<KeyLookup, CallError> {
    let (key, value) = (operation.key.clone(), operation.value.clone());
    if operation.action == OperationKind::Put {
        let response: PutResponse = caller.call(RpcMethod::Put, &PutRequest { key, value, ..PutRequest::default() }).await?;
        return response.header.map(|_| KeyLookup::Hit).ok_or(CallError::Malformed);
    }
    let request = RangeRequest { key, serializable: operation.action == OperationKind::GetSerializable, ..RangeRequest::default() };
    let response: RangeResponse = caller.call(RpcMethod::Range, &request).await?;
    Ok(if response.kvs.is_empty() { KeyLookup::Miss } else { KeyLookup::Hit })
}

fn workload_spec(plan: &Plan) -> WorkloadSpec {
    WorkloadSpec::new(plan.workload, plan.read_ratio, &plan.key_prefix, plan.keys, plan.value_bytes, plan.seed)
}

/// Writes every key once.
pub(crate) fn populate_keys(plan: &Plan) -> Result<(), BenchError> {
    let (runtime, spec) = (runtime()?, workload_spec(plan));
    let spec = &spec;
    let outcome = runtime.block_on(async {
        let fill_clients = FILL_CLIENTS.min(plan.keys);
        let plan = Plan { clients: fill_clients as usize, connections: plan.endpoints.len(), threads: 1, ..plan.clone() };
        let mut tasks = JoinSet::new();
        for (number, mut caller) in connect(&plan, 0..plan.clients).await? {
            let mut operations = OperationGenerator::new(spec, plan.seed, u64::MAX - 1 - number as u64);
            let keys = (number as u64..plan.keys).step_by(plan.clients);
            tasks.spawn(async move {
                for key in keys {
                    execute_operation(&mut caller, &operations.fill_operation(key)).await?;
                }
                Ok::<(), CallError>(())
            });
        }
        while let Some(joined) = tasks.join_next().await {
            let written = joined.map_err(|_| BenchError::Failed("a client panicked while populating the key space".into()))?;
            written.map_err(|failure| BenchError::Failed(format!("cannot populate the key space: {failure}")))?;
        }
        Ok(())
    });
    runtime.shutdown_background();
    outcome
}

/// Writes one key through an endpoint. A server that acknowledges the write is ready.
pub(crate) async fn check_ready(endpoint: &Endpoint, timeout: Duration) -> Result<(), CallError> {
    let mut caller = UnaryClient::new(SharedConnection::new(endpoint.clone(), timeout), timeout);
    let operation = Operation { action: OperationKind::Put, key: Bytes::from_static(b"bench-ready"), value: Bytes::new() };
    execute_operation(&mut caller, &operation).await.map(|_| ())
}

/// A terminal progress line that is redrawn in place.
struct ProgressLine {
    enabled: bool,
    opened: Instant,
    until: StopCondition,
}

impl ProgressLine {
    fn draw(&mut self, counted: u64) {
        if !self.enabled {
            return;
        }
        let elapsed = self.opened.elapsed().as_secs_f64();
        let rate = counted as f64 / elapsed.max(1e-9);
        let remaining = match self.until {
            StopCondition::Elapsed(duration) => duration.as_secs_f64() - elapsed,
            StopCondition::Operations(limit) => limit.saturating_sub(counted) as f64 / rate.max(1e-9),
        };
        // A failure to draw progress is no reason to stop measuring.
        drop(write!(std::io::stderr(), "\r\x1b[2K{counted} operations, {rate:.0}/s, {remaining:.0} s remaining"));
    }

    fn clear(&mut self) {
        if self.enabled {
            drop(write!(std::io::stderr(), "\r\x1b[2K"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(until: StopCondition) -> Window {
        let start = Instant::now();
        Window { start, opens_at: start + Duration::from_secs(1), until }
    }

    #[test]
    fn timed_window_is_half_open() {
        let timed = window(StopCondition::Elapsed(Duration::from_secs(2)));
        let at = |ms| timed.start + Duration::from_millis(ms);
        assert!(!timed.contains(at(999), 0));
        assert!(timed.contains(at(1_000), 0));
        assert!(timed.contains(at(2_999), u64::MAX));
        assert!(!timed.contains(at(3_000), 0));
        assert_eq!(timed.closes_at(), Some(at(3_000)));
    }

    #[test]
    fn counted_window_closes_at_its_operation_limit() {
        let counted = window(StopCondition::Operations(10));
        let late = counted.start + Duration::from_secs(1_000);
        assert!(counted.contains(late, 9));
        assert!(!counted.contains(late, 10));
        assert!(!counted.contains(counted.start, 0), "the warm-up is excluded");
        assert_eq!(counted.closes_at(), None);
    }

    #[test]
    fn open_loop_records_latency_by_schedule_and_throughput_by_completion() {
        let window = window(StopCondition::Elapsed(Duration::from_secs(1)));
        let state = SharedRunState { window, counted: Arc::default(), recorder: Arc::new(Mutex::new(Recorder::new())) };
        let at = |ms| window.start + Duration::from_millis(ms);
        state.record(OperationKind::Put, Ok(KeyLookup::Hit), at(900), at(1_100), at(900));
        state.record(OperationKind::Put, Ok(KeyLookup::Hit), at(1_500), at(1_900), at(1_500));
        state.record(OperationKind::Put, Ok(KeyLookup::Hit), at(1_900), at(2_300), at(1_900));
        state.record(OperationKind::Put, Err(CallError::Timeout), at(1_900), at(2_300), at(1_900));
        state.record(OperationKind::Put, Err(CallError::Timeout), at(100), at(200), at(100));
        let recorder = lock(&state.recorder);
        assert_eq!(recorder.completed, 2, "two operations completed within the window");
        assert_eq!(recorder.overall().count, 2, "two operations were scheduled within the window");
        assert!((recorder.overall().p50_us - 400e3).abs() < 1e3);
        assert_eq!(recorder.errors().into_values().sum::<u64>(), 1);
    }
}
