//! Latency histograms, counters and the report of a load run.
//!
//! Latencies are stored in a histogram with three significant digits, so memory use is constant and percentiles are accurate to 0.1%. An
//! operation belongs to the window in which it completed (closed loop) or was scheduled (open loop).

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::grpc_client::{CallError, Endpoint};
use crate::resource_usage::ServerUsage;
use crate::workload::{OperationKind, Workload};

/// The histogram's upper bound. Longer latencies are recorded as this value.
pub const LATENCY_NS_MAX: u64 = 120_000_000_000;

/// The measurements of one thread's clients within the window.
#[derive(Debug)]
pub(crate) struct Recorder {
    latencies: BTreeMap<OperationKind, Histogram<u64>>,
    error_counts: BTreeMap<CallError, u64>,
    /// Operations that completed within the window.
    pub(crate) completed_count: u64,
    /// Gets whose key did not exist.
    pub(crate) miss_count: u64,
    /// Open-loop operations that no client was free to send before the window closed.
    pub(crate) unsent_count: u64,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        Recorder { latencies: BTreeMap::new(), error_counts: BTreeMap::new(), completed_count: 0, miss_count: 0, unsent_count: 0 }
    }

    pub(crate) fn record_latency(&mut self, operation_kind: OperationKind, latency: Duration) {
        let latency_ns = u64::try_from(latency.as_nanos()).unwrap_or(LATENCY_NS_MAX);
        self.latencies.entry(operation_kind).or_insert_with(new_histogram).saturating_record(latency_ns.max(1));
    }

    pub(crate) fn record_error(&mut self, error: CallError) {
        *self.error_counts.entry(error).or_default() += 1;
    }

    /// Adds another thread's measurements.
    pub(crate) fn merge(&mut self, other: Recorder) {
        for (operation_kind, latencies) in other.latencies {
            self.latencies.entry(operation_kind).or_insert_with(new_histogram).add(latencies).expect("all histograms have the same bounds");
        }
        for (error, count) in other.error_counts {
            *self.error_counts.entry(error).or_default() += count;
        }
        self.completed_count += other.completed_count;
        self.miss_count += other.miss_count;
        self.unsent_count += other.unsent_count;
    }

    /// Returns the latency over all operations.
    pub(crate) fn overall_latency(&self) -> Latency {
        let mut combined = new_histogram();
        for latencies in self.latencies.values() {
            combined.add(latencies).expect("all histograms have the same bounds");
        }
        Latency::from_histogram(&combined)
    }

    /// Returns the latency per kind of operation; empty unless there are several kinds.
    pub(crate) fn latency_by_kind(&self) -> BTreeMap<String, Latency> {
        if self.latencies.len() < 2 {
            return BTreeMap::new();
        }
        self.latencies
            .iter()
            .map(|(operation_kind, latencies)| (operation_kind.name().to_owned(), Latency::from_histogram(latencies)))
            .collect()
    }

    /// Returns the failure counts by label.
    pub(crate) fn error_counts(&self) -> BTreeMap<String, u64> {
        let mut by_label = BTreeMap::new();
        for (error, count) in &self.error_counts {
            *by_label.entry(error.label().to_owned()).or_default() += count;
        }
        by_label
    }
}

/// An empty histogram of latencies in nanoseconds.
pub fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("the histogram's bounds and precision are valid")
}

/// A latency summary, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Latency {
    /// The number of samples.
    pub count: u64,
    /// The mean.
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The maximum.
    pub max_us: f64,
}

impl Latency {
    /// Summarises a histogram of latencies in nanoseconds.
    pub fn from_histogram(latencies: &Histogram<u64>) -> Latency {
        let quantile_us = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
        Latency {
            count: latencies.len(),
            mean_us: latencies.mean() / 1e3,
            p50_us: quantile_us(0.50),
            p90_us: quantile_us(0.90),
            p99_us: quantile_us(0.99),
            p999_us: quantile_us(0.999),
            max_us: latencies.max() as f64 / 1e3,
        }
    }
}

/// The result of one load run.
#[derive(Debug, Clone, Serialize)]
pub struct LoadReport {
    /// The workload.
    pub workload: Workload,
    /// The servers under load.
    pub endpoints: Vec<Endpoint>,
    /// The number of clients, each with at most one operation in flight.
    pub clients: usize,
    /// The number of connections that the clients shared.
    pub connections: usize,
    /// The value size in bytes.
    pub value_bytes: usize,
    /// Size of the key space.
    pub keys: u64,
    /// The random seed for keys, values and the operation mix.
    pub seed: u64,
    /// The target rate of an open loop, in operations per second; `None` for a closed loop.
    pub rate: Option<f64>,
    /// The length of the measurement window.
    pub seconds: f64,
    /// Operations completed within the window.
    pub operations: u64,
    /// Operations completed per second.
    pub throughput: f64,
    /// The latency of completed operations. In an open loop it is measured from the scheduled time, and includes the time that unsent
    /// operations had waited when the window closed.
    pub latency: Latency,
    /// The latency per kind of operation, if there are several kinds.
    pub by_action: BTreeMap<String, Latency>,
    /// Failed operations by kind.
    pub errors: BTreeMap<String, u64>,
    /// Gets whose key did not exist.
    pub missing: u64,
    /// Open-loop operations for which no client was free.
    pub unsent: u64,
    /// The servers' resource usage, if their process IDs are known.
    pub servers: Option<ServerUsage>,
    /// The load generator's own CPU time per operation.
    pub generator_cpu_us_per_op: Option<f64>,
    /// The window's start and end in Unix seconds, for matching timestamps from other tools.
    pub window: (f64, f64),
}

impl LoadReport {
    /// Returns the total number of failed operations.
    pub fn errors_total(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the servers' total CPU time per operation, if known.
    pub fn server_cpu_us_per_op(&self) -> Option<f64> {
        self.servers.as_ref().map(|servers| servers.cpu_us_per_op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_close(actual: f64, expected: f64) -> bool {
        (actual - expected).abs() <= expected / 500.0
    }

    #[test]
    fn percentiles_have_three_significant_digits() {
        let mut recorder = Recorder::new();
        (1..=10_000).for_each(|us| recorder.record_latency(OperationKind::Put, Duration::from_micros(us)));
        let latency = recorder.overall_latency();
        assert_eq!(latency.count, 10_000);
        assert!(is_close(latency.mean_us, 5_000.5), "{latency:?}");
        assert!(is_close(latency.p50_us, 5_000.0), "{latency:?}");
        assert!(is_close(latency.p90_us, 9_000.0), "{latency:?}");
        assert!(is_close(latency.p99_us, 9_900.0), "{latency:?}");
        assert!(is_close(latency.p999_us, 9_990.0), "{latency:?}");
        assert!(is_close(latency.max_us, 10_000.0), "{latency:?}");
    }

    #[test]
    fn merge_combines_latencies_errors_and_counts() {
        let (mut first, mut other) = (Recorder::new(), Recorder::new());
        (0..500).for_each(|us| first.record_latency(OperationKind::Put, Duration::from_micros(us * 2)));
        (0..500).for_each(|us| other.record_latency(OperationKind::Get, Duration::from_micros(us * 2 + 1)));
        first.record_error(CallError::Timeout);
        other.record_error(CallError::Timeout);
        other.record_error(CallError::Status(14));
        first.completed_count = 3;
        other.completed_count = 4;
        first.merge(other);
        assert_eq!(first.overall_latency().count, 1_000);
        assert!(is_close(first.overall_latency().p50_us, 499.0), "{:?}", first.overall_latency());
        assert_eq!(first.latency_by_kind().keys().collect::<Vec<_>>(), ["get", "put"]);
        assert_eq!(first.error_counts(), BTreeMap::from([("timeout".to_owned(), 2), ("unavailable".to_owned(), 1)]));
        assert_eq!(first.completed_count, 7);
    }

    #[test]
    fn out_of_range_latency_saturates() {
        let mut recorder = Recorder::new();
        recorder.record_latency(OperationKind::Put, Duration::from_secs(1_000_000));
        recorder.record_latency(OperationKind::Put, Duration::ZERO);
        assert!(is_close(recorder.overall_latency().max_us, 120e6), "{:?}", recorder.overall_latency());
        assert!(recorder.latency_by_kind().is_empty());
    }
}
