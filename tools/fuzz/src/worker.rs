//! A fuzzer worker, which runs sequences on one pair of clusters.

use crate::call::Call;
use crate::generator::{GeneratorOptions, generate_sequence};
use crate::server::ServerHandle;
use crate::server_pair::{CallCounts, Difference, ServerPair, WATCH_SYNC_TIMEOUT};
use crate::shrinker::shrink;
use concur_testkit::{Cluster, Server, TempDir};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Started clusters are replaced by fresh ones after this many sequences.
const FRESH_CLUSTER_INTERVAL: u64 = 50;
/// How many times a sequence with a difference is rerun to reproduce it.
const REPRODUCE_ATTEMPTS_MAX: usize = 2;

/// The servers to compare: running endpoints, or binaries to start.
pub(crate) enum Targets {
    Endpoints { reference: Vec<String>, subject: Vec<String> },
    Binaries { etcd: PathBuf, concur: PathBuf, members: usize, strategy: Option<String>, scratch: PathBuf },
}

/// The settings of a fuzzing run.
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) sequence_length: usize,
    pub(crate) calls_max: u64,
    pub(crate) duration_max: Option<Duration>,
    pub(crate) only_sequence: Option<u64>,
    pub(crate) kept_call_indexes: Option<Vec<usize>>,
    pub(crate) differences_max: usize,
    pub(crate) targets: Targets,
}

/// State shared by all workers.
pub(crate) struct SharedState {
    pub(crate) plan: Plan,
    pub(crate) difference_count: AtomicUsize,
    started_at: Instant,
    next_sequence: AtomicU64,
    call_count: AtomicU64,
    sequence_count: AtomicU64,
    /// The number of sequences whose difference could not be reproduced.
    unreproducible_count: AtomicUsize,
    is_stopped: AtomicBool,
    call_counts: Mutex<CallCounts>,
    versions: Mutex<(String, String)>,
}

impl SharedState {
    pub(crate) fn new(plan: Plan) -> Self {
        Self {
            plan,
            difference_count: AtomicUsize::new(0),
            started_at: Instant::now(),
            next_sequence: AtomicU64::new(0),
            call_count: AtomicU64::new(0),
            sequence_count: AtomicU64::new(0),
            unreproducible_count: AtomicUsize::new(0),
            is_stopped: AtomicBool::new(false),
            call_counts: Mutex::new([0; Call::KINDS.len()]),
            versions: Mutex::default(),
        }
    }

    /// Returns the next sequence number, or `None` when the run is over.
    fn next_sequence(&self) -> Option<u64> {
        let is_done = self.is_stopped.load(Ordering::Relaxed)
            || self.call_count.load(Ordering::Relaxed) >= self.plan.calls_max
            || self.plan.duration_max.is_some_and(|max| self.started_at.elapsed() >= max)
            || self.difference_count.load(Ordering::Relaxed) >= self.plan.differences_max;
        let number = self.next_sequence.fetch_add(1, Ordering::Relaxed);
        match self.plan.only_sequence {
            Some(only_sequence) => (number == 0).then_some(only_sequence),
            None => (!is_done).then_some(number),
        }
    }

    fn record_counts(&self, counts: &CallCounts) {
        let mut total = self.call_counts.lock().expect("the lock is not poisoned");
        total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
        self.call_count.fetch_add(counts.iter().sum(), Ordering::Relaxed);
        self.sequence_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of calls compared so far.
    pub(crate) fn compared_call_count(&self) -> u64 {
        self.call_count.load(Ordering::Relaxed)
    }

    /// Formats a summary of the run.
    pub(crate) fn summary(&self) -> String {
        let counts = self.call_counts.lock().expect("the lock is not poisoned");
        let kinds = Call::KINDS.iter().zip(counts.iter()).filter(|(_, count)| **count > 0).map(|(kind, count)| format!("{kind} {count}"));
        let (calls, seconds) = (self.call_count.load(Ordering::Relaxed), self.started_at.elapsed().as_secs_f64());
        let versions = self.versions.lock().expect("the lock is not poisoned");
        format!(
            "{calls} calls in {} sequences against etcd {} ({}), {seconds:.0} s, {:.0} calls/s: {}\n{} differences, {} not reproducible",
            self.sequence_count.load(Ordering::Relaxed),
            versions.0,
            versions.1,
            calls as f64 / seconds.max(0.001),
            kinds.collect::<Vec<_>>().join(", "),
            self.difference_count.load(Ordering::Relaxed),
            self.unreproducible_count.load(Ordering::Relaxed),
        )
    }
}

/// A server pair and the clusters started for it.
pub(crate) struct Harness<'a> {
    plan: &'a Plan,
    pub(crate) pair: ServerPair,
    /// How long both servers may take to deliver the same watch events.
    pub(crate) watch_sync_timeout: Duration,
    /// Whether the clusters have not run any sequence yet.
    is_fresh: bool,
    /// Killed on drop.
    _clusters: Option<(Cluster, Cluster)>,
}

/// Waits until every member serves a read, and returns the members' URLs.
async fn ready_endpoints(cluster: &Cluster) -> Vec<String> {
    for i in 0..cluster.size() {
        cluster.get(i, "ready").await;
    }
    cluster.client_addresses().iter().map(|address| format!("http://{address}")).collect()
}

impl<'a> Harness<'a> {
    async fn new(plan: &'a Plan) -> Result<Self, String> {
        let (reference, subject, clusters) = match &plan.targets {
            Targets::Endpoints { reference, subject } => (reference.clone(), subject.clone(), None),
            Targets::Binaries { etcd: etcd_binary, concur, members, strategy, scratch } => {
                let reference = Cluster::new(Server::Etcd(etcd_binary.clone()), TempDir::new_in(scratch, "etcd"), 1).spawn_all();
                let mut subject = Cluster::new(Server::Concur(concur.clone()), TempDir::new_in(scratch, "concur"), *members);
                if let Some(strategy) = strategy {
                    subject = subject.with_args(&["--strategy", strategy]);
                }
                let subject = subject.start_all();
                (ready_endpoints(&reference).await, ready_endpoints(&subject).await, Some((reference, subject)))
            }
        };
        let pair = ServerPair::new(ServerHandle::connect(&reference).await?, ServerHandle::connect(&subject).await?).await?;
        Ok(Self { plan, pair, watch_sync_timeout: WATCH_SYNC_TIMEOUT, is_fresh: clusters.is_some(), _clusters: clusters })
    }

    /// Prepares both servers for a sequence: restarts them if `needs_fresh_clusters` is set and the fuzzer started them, and otherwise
    /// resets them.
    async fn prepare(&mut self, needs_fresh_clusters: bool) -> Result<(), String> {
        if needs_fresh_clusters && matches!(self.plan.targets, Targets::Binaries { .. }) {
            if !self.is_fresh {
                let (counts, timeout) = (self.pair.call_counts, self.watch_sync_timeout);
                *self = Self::new(self.plan).await?;
                (self.pair.call_counts, self.watch_sync_timeout) = (counts, timeout);
            }
            return self.pair.begin_on_fresh_stores().await;
        }
        self.pair.reset().await
    }

    /// Runs a sequence on both servers.
    pub(crate) async fn run(&mut self, calls: &[Call], needs_fresh_clusters: bool) -> Result<Option<Difference>, String> {
        if let Err(reason) = self.prepare(needs_fresh_clusters).await {
            // If a started cluster cannot be reset, replace both.
            if !matches!(self.plan.targets, Targets::Binaries { .. }) {
                return Err(reason);
            }
            let (counts, timeout) = (self.pair.call_counts, self.watch_sync_timeout);
            *self = Self::new(self.plan).await?;
            (self.pair.call_counts, self.watch_sync_timeout) = (counts, timeout);
            self.prepare(needs_fresh_clusters).await?;
        }
        self.is_fresh = false;
        self.pair.watch_sync_timeout = self.watch_sync_timeout;
        Ok(self.pair.run(calls).await)
    }
}

/// Runs sequences until the run is over.
pub(crate) fn run_worker(shared: &SharedState) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let result = runtime.block_on(run_sequences(shared));
    shared.is_stopped.fetch_or(result.is_err(), Ordering::Relaxed);
    result
}

async fn run_sequences(shared: &SharedState) -> Result<(), String> {
    let plan = &shared.plan;
    let mut harness = Harness::new(plan).await?;
    let etcd_version = harness.pair.etcd_version().to_owned();
    let options = GeneratorOptions { call_count: plan.sequence_length, is_etcd_3_7: is_3_7_or_later(&etcd_version) };
    let subject_description = match &plan.targets {
        Targets::Binaries { strategy, members, .. } => {
            format!("{}, {members} members", strategy.as_deref().unwrap_or("the default strategy"))
        }
        Targets::Endpoints { subject, .. } => subject.join(","),
    };
    *shared.versions.lock().expect("the lock is not poisoned") = (etcd_version, subject_description);
    while let Some(number) = shared.next_sequence() {
        let mut calls: Vec<(usize, Call)> = generate_sequence(plan.seed, number, options).into_iter().enumerate().collect();
        if let Some(kept_indexes) = &plan.kept_call_indexes {
            calls.retain(|(position, _)| kept_indexes.contains(position));
        }
        check_sequence(shared, &mut harness, number, calls).await?;
    }
    Ok(())
}

async fn check_sequence(shared: &SharedState, harness: &mut Harness<'_>, number: u64, calls: Vec<(usize, Call)>) -> Result<(), String> {
    let needs_fresh_clusters = number.is_multiple_of(FRESH_CLUSTER_INTERVAL);
    let strip_indexes = |calls: &[(usize, Call)]| calls.iter().map(|(_, call)| call.clone()).collect::<Vec<_>>();
    let counts_before = harness.pair.call_counts;
    let difference = harness.run(&strip_indexes(&calls), needs_fresh_clusters).await?;
    let counts: CallCounts = std::array::from_fn(|kind| harness.pair.call_counts[kind] - counts_before[kind]);
    shared.record_counts(&counts);
    let Some(difference) = difference else { return Ok(()) };
    let original_failure = (calls.clone(), difference.clone());
    let reproduced_difference = {
        let mut reproduced_difference = None;
        for _ in 0..REPRODUCE_ATTEMPTS_MAX {
            reproduced_difference = reproduced_difference.or(harness.run(&strip_indexes(&calls), needs_fresh_clusters).await?);
        }
        reproduced_difference
    };
    let (calls, difference, is_unreproducible) = match reproduced_difference {
        Some(difference) => {
            let (calls, difference) = shrink(harness, calls, difference, needs_fresh_clusters).await?;
            (calls, difference, false)
        }
        None => (original_failure.0, original_failure.1, true),
    };
    let counter = if is_unreproducible { &shared.unreproducible_count } else { &shared.difference_count };
    counter.fetch_add(1, Ordering::Relaxed);
    print_difference(shared, number, &calls, &difference, is_unreproducible);
    Ok(())
}

fn print_difference(shared: &SharedState, number: u64, calls: &[(usize, Call)], difference: &Difference, is_unreproducible: bool) {
    let mut text = format!(
        "\n-- sequence {number}{}\n",
        if is_unreproducible { ": differed once, but not when rerun; this does not affect the exit code" } else { "" }
    );
    // An unreproducible sequence cannot be shrunk, so show only its last calls.
    let skipped_count = if is_unreproducible { difference.index.saturating_sub(12) } else { 0 };
    for (index, (position, call)) in calls.iter().enumerate().take(difference.index + 1).skip(skipped_count) {
        text.push_str(&format!("{} {position:>4}  {call}\n", if index == difference.index { ">" } else { " " }));
    }
    text.push_str(&format!("   etcd:   {:?}\n   concur: {:?}\n", difference.reference, difference.subject));
    let kept_indexes: Vec<String> = calls.iter().take(difference.index + 1).map(|(position, _)| position.to_string()).collect();
    let kept_indexes = if is_unreproducible { String::new() } else { format!(" --keep {}", kept_indexes.join(",")) };
    let Plan { seed, sequence_length, .. } = &shared.plan;
    text.push_str(&format!("   replay: concur-fuzz --seed {seed} --length {sequence_length} --sequence {number}{kept_indexes} …\n"));
    println!("{text}");
}

/// Returns whether an etcd version is 3.7 or later.
fn is_3_7_or_later(version: &str) -> bool {
    let mut components = version.split('.').map(|component| component.parse::<u32>().unwrap_or(0));
    (components.next().unwrap_or(0), components.next().unwrap_or(0)) >= (3, 7)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(is_3_7_or_later("3.7.3") && is_3_7_or_later("3.10.0") && is_3_7_or_later("4.0.0"));
        assert!(!is_3_7_or_later("3.6.16") && !is_3_7_or_later("3.4.23") && !is_3_7_or_later(""));
    }
}
