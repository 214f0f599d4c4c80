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

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::BenchError;
use crate::grpc_client::{CallError, Endpoint};
use crate::load_client::{ClientProtocol, Connector, KeyLookup, LoadClient};
use crate::measurement::{LoadReport, Recorder};
use crate::precise_timer::PreciseTimer;
use crate::resource_usage::{self, CpuSample};
use crate::workload::{OperationGenerator, OperationKind, Workload, WorkloadSpec};

/// The delay after a failure, which keeps a client from retrying in a tight loop.
const FAILURE_BACKOFF: Duration = Duration::from_millis(5);
/// The interval between updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The default number of shared connections per endpoint.
pub const CONNECTIONS_PER_ENDPOINT: usize = 3;

/// The condition that ends a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StopCondition {
    /// After this duration.
    Elapsed(Duration),
    /// After this many completed or failed operations.
    Operations(u64),
}

/// The settings of a run.
#[derive(Debug, Clone)]
pub struct LoadPlan {
    /// The API through which clients call.
    pub protocol: ClientProtocol,
    /// The servers.
    pub endpoints: Vec<Endpoint>,
    /// The native client's options, if a client profile gives them.
    pub profile_options: Option<concur_client::Options>,
    /// The region that requests name.
    pub client_region: Option<String>,
    /// The number of clients.
    pub client_count: usize,
    /// The number of connections that the clients share.
    pub connection_count: usize,
    /// The number of the generator's threads.
    pub thread_count: usize,
    /// The operations to perform.
    pub workload: Workload,
    /// The fraction of reads in the mixed workload.
    pub read_ratio: f64,
    /// The size of each value.
    pub value_bytes: usize,
    /// The size of the key space.
    pub key_count: u64,
    /// The prefix of every key.
    pub key_prefix: String,
    /// The seed of keys, values and the operation mix.
    pub seed: u64,
    /// The end of the measurement window.
    pub stop_condition: StopCondition,
    /// The time before the measurement window.
    pub warm_up: Duration,
    /// Operations per second in an open loop; `None` for a closed loop.
    pub rate: Option<f64>,
    /// The timeout of each operation.
    pub timeout: Duration,
    /// The local processes whose CPU time and memory are reported.
    pub server_pids: Vec<u32>,
    /// Whether to populate the key space first.
    pub populate_keys: bool,
    /// Whether to draw a progress line on a terminal.
    pub show_progress: bool,
}

impl LoadPlan {
    fn connector(&self) -> Connector<'_> {
        Connector {
            protocol: self.protocol,
            endpoints: &self.endpoints,
            profile_options: self.profile_options.as_ref(),
            client_region: self.client_region.as_deref(),
            connection_count: self.connection_count,
            timeout: self.timeout,
        }
    }
}

/// Runs the load and measures it.
pub fn run(plan: &LoadPlan) -> Result<LoadReport, BenchError> {
    let spec = workload_spec(plan);
    if plan.populate_keys {
        populate_keys(plan)?;
    }
    let operation_count = Arc::new(AtomicU64::new(0));
    let (ready_tx, ready_rx) = mpsc::channel();
    let workers: Vec<_> = (0..plan.thread_count)
        .map(|thread| {
            let (start_tx, start_rx) = mpsc::channel();
            let (plan, spec, ready_tx, operation_count) = (plan.clone(), spec.clone(), ready_tx.clone(), operation_count.clone());
            (start_tx, thread::spawn(move || run_worker(&plan, &spec, thread, &ready_tx, &start_rx, operation_count)))
        })
        .collect();
    drop(ready_tx);
    for _ in 0..plan.thread_count {
        ready_rx.recv().map_err(|_| BenchError::MeasurementFailed("a load generator thread exited early".into()))??;
    }
    let started_at = Instant::now();
    let window = MeasurementWindow { started_at, opens_at: started_at + plan.warm_up, stop_condition: plan.stop_condition };
    let (start_senders, threads): (Vec<_>, Vec<_>) = workers.into_iter().unzip();
    for start_tx in start_senders {
        // If the thread has exited, joining it reports the failure.
        _ = start_tx.send(window);
    }
    let samples = sample_window(plan, window, &ready_rx, &operation_count);
    let mut recorder = Recorder::new();
    for thread in threads {
        recorder.merge(thread.join().map_err(|_| BenchError::MeasurementFailed("a load generator thread panicked".into()))?);
    }
    Ok(build_report(plan, samples?, &recorder))
}

/// The measurement window: the period in which responses are recorded.
#[derive(Debug, Clone, Copy)]
struct MeasurementWindow {
    started_at: Instant,
    opens_at: Instant,
    stop_condition: StopCondition,
}

impl MeasurementWindow {
    /// Returns the closing time of a timed window.
    fn closes_at(&self) -> Option<Instant> {
        match self.stop_condition {
            StopCondition::Elapsed(duration) => Some(self.opens_at + duration),
            StopCondition::Operations(_) => None,
        }
    }

    fn contains(&self, instant: Instant, operation_count: u64) -> bool {
        instant >= self.opens_at && !self.is_over(instant, operation_count)
    }

    fn is_over(&self, instant: Instant, operation_count: u64) -> bool {
        match self.stop_condition {
            StopCondition::Elapsed(duration) => instant >= self.opens_at + duration,
            StopCondition::Operations(limit) => operation_count >= limit,
        }
    }
}

/// The samples that the main thread takes at both ends of the window.
struct WindowSamples {
    seconds: f64,
    wall_clock_range: (f64, f64),
    /// `None` if a server process exited during the window.
    server_cpu: Option<(CpuSample, CpuSample)>,
    generator_cpu_seconds: Option<f64>,
}

/// Waits for the window to open and to close, and reads the CPU counters at both moments.
fn sample_window(
    plan: &LoadPlan,
    window: MeasurementWindow,
    worker_results: &mpsc::Receiver<Result<(), BenchError>>,
    operation_count: &AtomicU64,
) -> Result<WindowSamples, BenchError> {
    let own_pid = [std::process::id()];
    thread::sleep(window.opens_at.saturating_duration_since(Instant::now()));
    let (opened_at, opened_at_unix_s) = (Instant::now(), wall_clock());
    let cpu_before = CpuSample::read(&plan.server_pids)?;
    let generator_cpu_before = CpuSample::read(&own_pid).ok();
    let mut progress = ProgressLine {
        is_enabled: plan.show_progress && std::io::stderr().is_terminal(),
        window_opened_at: opened_at,
        stop_condition: plan.stop_condition,
    };
    loop {
        let now = Instant::now();
        let wait =
            window.closes_at().map_or(PROGRESS_INTERVAL, |closes_at| closes_at.saturating_duration_since(now).min(PROGRESS_INTERVAL));
        // From here on, workers send only errors. The channel closes when all of them have finished.
        match worker_results.recv_timeout(wait) {
            Ok(result) => result?,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) if window.closes_at().is_some_and(|closes_at| Instant::now() >= closes_at) => break,
            Err(RecvTimeoutError::Timeout) => progress.draw(operation_count.load(Ordering::Relaxed)),
        }
    }
    let (closed_at, closed_at_unix_s) = (Instant::now(), wall_clock());
    let cpu_after = CpuSample::read(&plan.server_pids).ok();
    let generator_cpu_after = CpuSample::read(&own_pid).ok();
    progress.clear();
    Ok(WindowSamples {
        seconds: (closed_at - opened_at).as_secs_f64(),
        wall_clock_range: (opened_at_unix_s, closed_at_unix_s),
        server_cpu: cpu_after.map(|cpu_after| (cpu_before, cpu_after)),
        generator_cpu_seconds: generator_cpu_before
            .zip(generator_cpu_after)
            .map(|(cpu_before, cpu_after)| cpu_after.seconds_since(&cpu_before)),
    })
}

fn wall_clock() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

fn build_report(plan: &LoadPlan, samples: WindowSamples, recorder: &Recorder) -> LoadReport {
    let operations = recorder.completed_count;
    let per_op = |seconds: f64| seconds * 1e6 / operations.max(1) as f64;
    let server_cpu_samples = samples.server_cpu.filter(|_| !plan.server_pids.is_empty());
    let servers = server_cpu_samples
        .and_then(|(cpu_before, cpu_after)| resource_usage::usage_between(&plan.server_pids, &cpu_before, &cpu_after, operations).ok());
    LoadReport {
        workload: plan.workload,
        endpoints: plan.endpoints.clone(),
        clients: plan.client_count,
        connections: plan.connection_count,
        value_bytes: plan.value_bytes,
        keys: plan.key_count,
        seed: plan.seed,
        rate: plan.rate,
        seconds: samples.seconds,
        operations,
        throughput: operations as f64 / samples.seconds,
        latency: recorder.overall_latency(),
        by_action: recorder.latency_by_kind(),
        errors: recorder.error_counts(),
        missing: recorder.miss_count,
        unsent: recorder.unsent_count,
        servers,
        generator_cpu_us_per_op: samples.generator_cpu_seconds.map(per_op),
        window: samples.wall_clock_range,
    }
}

/// Runs one worker thread: connects its clients, waits for the start signal and runs them to completion.
fn run_worker(
    plan: &LoadPlan,
    spec: &WorkloadSpec,
    thread: usize,
    ready_tx: &mpsc::Sender<Result<(), BenchError>>,
    start_rx: &mpsc::Receiver<MeasurementWindow>,
    operation_count: Arc<AtomicU64>,
) -> Recorder {
    let recorder = Arc::new(Mutex::new(Recorder::new()));
    let runtime = match build_runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            // The receiver is dropped only if the run was aborted.
            drop(ready_tx.send(Err(error)));
            return Recorder::new();
        }
    };
    let outcome = runtime.block_on(async {
        let clients = plan.connector().connect((thread..plan.client_count).step_by(plan.thread_count)).await?;
        drop(ready_tx.send(Ok(())));
        let Ok(window) = start_rx.recv() else { return Ok(()) };
        let state = SharedRunState { window, operation_count, recorder: recorder.clone() };
        match plan.rate {
            None => run_closed_loop(plan, spec, clients, &state).await,
            Some(rate) => run_open_loop(plan, spec, clients, &state, thread, rate).await?,
        }
        Ok(())
    });
    if let Err(error) = outcome {
        drop(ready_tx.send(Err(error)));
    }
    runtime.shutdown_background();
    let mut recorder = lock_recorder(&recorder);
    std::mem::replace(&mut *recorder, Recorder::new())
}

/// Builds a current-thread runtime.
pub fn build_runtime() -> Result<tokio::runtime::Runtime, BenchError> {
    let result = tokio::runtime::Builder::new_current_thread().enable_all().build();
    result.map_err(|error| BenchError::MeasurementFailed(format!("cannot start the load generator's runtime: {error}")))
}

fn lock_recorder(recorder: &Mutex<Recorder>) -> MutexGuard<'_, Recorder> {
    recorder.lock().expect("the recorder lock is not poisoned")
}

/// State shared by a worker's clients: the stop condition and the recorder.
#[derive(Clone)]
struct SharedRunState {
    window: MeasurementWindow,
    operation_count: Arc<AtomicU64>,
    recorder: Arc<Mutex<Recorder>>,
}

impl SharedRunState {
    fn is_over(&self, instant: Instant) -> bool {
        self.window.is_over(instant, self.operation_count.load(Ordering::Relaxed))
    }

    /// Records an outcome. It counts towards throughput if it completed within the window, and towards latency if `measured_at` is within
    /// the window.
    fn record(
        &self,
        operation_kind: OperationKind,
        outcome: Result<KeyLookup, CallError>,
        started_at: Instant,
        ended_at: Instant,
        measured_at: Instant,
    ) {
        let operation_count = self.operation_count.load(Ordering::Relaxed);
        let (has_ended_in_window, is_measured) =
            (self.window.contains(ended_at, operation_count), self.window.contains(measured_at, operation_count));
        if !has_ended_in_window && !is_measured {
            return;
        }
        self.operation_count.fetch_add(u64::from(has_ended_in_window), Ordering::Relaxed);
        let mut recorder = lock_recorder(&self.recorder);
        match outcome {
            Ok(lookup) => {
                recorder.completed_count += u64::from(has_ended_in_window);
                if is_measured {
                    recorder.record_latency(operation_kind, ended_at.saturating_duration_since(started_at));
                    recorder.miss_count += u64::from(lookup == KeyLookup::Miss);
                }
            }
            Err(error) if is_measured => recorder.record_error(error),
            Err(_) => {}
        }
    }
}

/// Returns when the window closes. Operations still in flight are not recorded.
async fn run_closed_loop(plan: &LoadPlan, spec: &WorkloadSpec, clients: Vec<(usize, LoadClient)>, state: &SharedRunState) {
    let mut tasks = JoinSet::new();
    for (client_index, mut client) in clients {
        let mut operations = OperationGenerator::new(spec, plan.seed, client_index as u64);
        let state = state.clone();
        tasks.spawn(async move {
            loop {
                let started_at = Instant::now();
                if state.is_over(started_at) {
                    return;
                }
                let operation = operations.next_operation();
                let outcome = client.execute(&operation).await;
                let ended_at = Instant::now();
                state.record(operation.kind, outcome, started_at, ended_at, ended_at);
                if outcome.is_err() {
                    tokio::time::sleep(FAILURE_BACKOFF).await;
                }
            }
        });
    }
    match state.window.closes_at() {
        Some(closes_at) => tokio::time::sleep_until(closes_at.into()).await,
        None => drop(tasks.join_next().await),
    }
}

async fn run_open_loop(
    plan: &LoadPlan,
    spec: &WorkloadSpec,
    clients: Vec<(usize, LoadClient)>,
    state: &SharedRunState,
    thread: usize,
    rate: f64,
) -> Result<(), BenchError> {
    let interval = Duration::from_secs_f64(plan.thread_count as f64 / rate);
    let start = state.window.started_at + interval.mul_f64(thread as f64 / plan.thread_count as f64);
    let due_permits = Arc::new(Semaphore::new(0));
    let next_sequence_number = Arc::new(AtomicU64::new(0));
    let is_closed = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for (client_index, mut client) in clients {
        let mut operations = OperationGenerator::new(spec, plan.seed, client_index as u64);
        let (state, due_permits, next_sequence_number, is_closed) =
            (state.clone(), due_permits.clone(), next_sequence_number.clone(), is_closed.clone());
        tasks.spawn(async move {
            while let Ok(permit) = client.idle_until(due_permits.acquire()).await {
                permit.forget();
                if is_closed.load(Ordering::Relaxed) {
                    return;
                }
                let scheduled_at = start + interval.mul_f64(next_sequence_number.fetch_add(1, Ordering::Relaxed) as f64);
                let operation = operations.next_operation();
                let outcome = client.execute(&operation).await;
                state.record(operation.kind, outcome, scheduled_at, Instant::now(), scheduled_at);
            }
        });
    }
    let mut timer = PreciseTimer::new()?;
    let mut released_count = 0;
    loop {
        let now = Instant::now();
        if state.is_over(now) {
            break;
        }
        let due_count = (now.saturating_duration_since(start).as_secs_f64() / interval.as_secs_f64()) as u64 + u64::from(now >= start);
        due_permits.add_permits((due_count - released_count) as usize);
        released_count = due_count;
        let next_due_at = start + interval.mul_f64(released_count as f64);
        timer.wait_until(state.window.closes_at().map_or(next_due_at, |closes_at| closes_at.min(next_due_at))).await?;
    }
    is_closed.store(true, Ordering::Relaxed);
    due_permits.close();
    record_unsent(state, spec, next_sequence_number.load(Ordering::Relaxed)..released_count, |sequence_number| {
        start + interval.mul_f64(sequence_number as f64)
    });
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// Records scheduled operations that no client was free to send. Their latency is the time that they had waited when the window closed.
fn record_unsent(
    state: &SharedRunState,
    spec: &WorkloadSpec,
    sequence_numbers: std::ops::Range<u64>,
    scheduled_at: impl Fn(u64) -> Instant,
) {
    let operation_kind = match spec.workload {
        Workload::Put => OperationKind::Put,
        Workload::Create => OperationKind::Create,
        Workload::Get | Workload::GetSerializable | Workload::Mixed => OperationKind::Get,
    };
    let now = Instant::now();
    let mut recorder = lock_recorder(&state.recorder);
    for sequence_number in sequence_numbers.filter(|sequence_number| scheduled_at(*sequence_number) >= state.window.opens_at) {
        recorder.unsent_count += 1;
        recorder.record_latency(operation_kind, now.saturating_duration_since(scheduled_at(sequence_number)));
    }
}

fn workload_spec(plan: &LoadPlan) -> WorkloadSpec {
    WorkloadSpec::new(plan.workload, plan.read_ratio, &plan.key_prefix, plan.key_count, plan.value_bytes, plan.seed)
}

/// Writes every key once.
pub fn populate_keys(plan: &LoadPlan) -> Result<(), BenchError> {
    let runtime = build_runtime()?;
    let outcome = runtime.block_on(plan.connector().populate(&workload_spec(plan), plan.seed));
    runtime.shutdown_background();
    outcome
}

/// A terminal progress line that is redrawn in place.
struct ProgressLine {
    is_enabled: bool,
    window_opened_at: Instant,
    stop_condition: StopCondition,
}

impl ProgressLine {
    fn draw(&mut self, operation_count: u64) {
        if !self.is_enabled {
            return;
        }
        let elapsed = self.window_opened_at.elapsed().as_secs_f64();
        let rate = operation_count as f64 / elapsed.max(1e-9);
        let remaining = match self.stop_condition {
            StopCondition::Elapsed(duration) => duration.as_secs_f64() - elapsed,
            StopCondition::Operations(limit) => limit.saturating_sub(operation_count) as f64 / rate.max(1e-9),
        };
        // A failure to draw progress is no reason to stop measuring.
        drop(write!(std::io::stderr(), "\r\x1b[2K{operation_count} operations, {rate:.0}/s, {remaining:.0} s remaining"));
    }

    fn clear(&mut self) {
        if self.is_enabled {
            drop(write!(std::io::stderr(), "\r\x1b[2K"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(stop_condition: StopCondition) -> MeasurementWindow {
        let started_at = Instant::now();
        MeasurementWindow { started_at, opens_at: started_at + Duration::from_secs(1), stop_condition }
    }

    #[test]
    fn timed_window_is_half_open() {
        let timed_window = window(StopCondition::Elapsed(Duration::from_secs(2)));
        let connection_index = |ms| timed_window.started_at + Duration::from_millis(ms);
        assert!(!timed_window.contains(connection_index(999), 0));
        assert!(timed_window.contains(connection_index(1_000), 0));
        assert!(timed_window.contains(connection_index(2_999), u64::MAX));
        assert!(!timed_window.contains(connection_index(3_000), 0));
        assert_eq!(timed_window.closes_at(), Some(connection_index(3_000)));
    }

    #[test]
    fn counted_window_closes_at_its_operation_limit() {
        let counted_window = window(StopCondition::Operations(10));
        let far_future = counted_window.started_at + Duration::from_secs(1_000);
        assert!(counted_window.contains(far_future, 9));
        assert!(!counted_window.contains(far_future, 10));
        assert!(!counted_window.contains(counted_window.started_at, 0), "the warm-up is excluded");
        assert_eq!(counted_window.closes_at(), None);
    }

    #[test]
    fn open_loop_records_latency_by_schedule_and_throughput_by_completion() {
        let window = window(StopCondition::Elapsed(Duration::from_secs(1)));
        let state = SharedRunState { window, operation_count: Arc::default(), recorder: Arc::new(Mutex::new(Recorder::new())) };
        let connection_index = |ms| window.started_at + Duration::from_millis(ms);
        state.record(OperationKind::Put, Ok(KeyLookup::Hit), connection_index(900), connection_index(1_100), connection_index(900));
        state.record(OperationKind::Put, Ok(KeyLookup::Hit), connection_index(1_500), connection_index(1_900), connection_index(1_500));
        state.record(OperationKind::Put, Ok(KeyLookup::Hit), connection_index(1_900), connection_index(2_300), connection_index(1_900));
        state.record(
            OperationKind::Put,
            Err(CallError::Timeout),
            connection_index(1_900),
            connection_index(2_300),
            connection_index(1_900),
        );
        state.record(OperationKind::Put, Err(CallError::Timeout), connection_index(100), connection_index(200), connection_index(100));
        let recorder = lock_recorder(&state.recorder);
        assert_eq!(recorder.completed_count, 2, "two operations completed within the window");
        assert_eq!(recorder.overall_latency().count, 2, "two operations were scheduled within the window");
        assert!((recorder.overall_latency().p50_us - 400e3).abs() < 1e3);
        assert_eq!(recorder.error_counts().into_values().sum::<u64>(), 1);
    }
}
