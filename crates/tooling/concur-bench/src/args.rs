//! Command-line arguments of `concur bench` and their value parsers.

use crate::{Endpoint, Workload};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

/// The output format of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text.
    Table,
    /// Machine-readable, with all measurements.
    Json,
}

/// Flags of `concur bench`.
#[derive(Debug, Clone, Args)]
pub struct LoadArgs {
    /// Use ZooKeeper's protocol instead of etcd's API: each client has its own connection and session, and a key is the path of a node.
    #[arg(long, env = "CONCUR_BENCH_ZOOKEEPER")]
    pub zookeeper: bool,
    /// Call through concur-client instead of etcd's API: the clients of a thread share one instance, which chooses its member and retries.
    #[arg(long, env = "CONCUR_BENCH_NATIVE", conflicts_with_all = ["zookeeper", "connections"])]
    pub native: bool,
    /// Servers to benchmark, as comma-separated host:port; connections are distributed across them. CONCUR_ENDPOINTS does not apply.
    /// With --zookeeper, the default port is 2181.
    #[arg(default_value_if("zookeeper", "true", "127.0.0.1:2181"))]
    #[arg(long, env = "CONCUR_BENCH_ENDPOINTS", value_delimiter = ',', default_value = "127.0.0.1:2379", value_name = "HOST:PORT,…")]
    pub endpoints: Vec<Endpoint>,
    /// File with a cluster's endpoints, CA and login. It implies --native, which alone has TLS and logins. CONCUR_CLIENT_PROFILE does not
    /// apply.
    #[arg(long, env = "CONCUR_BENCH_CLIENT_PROFILE", conflicts_with_all = ["zookeeper", "connections", "endpoints"], value_name = "FILE")]
    pub client_profile: Option<PathBuf>,
    /// The clients' region, under which `concur advise` counts their requests [default: their member's]
    #[arg(long, env = "CONCUR_CLIENT_REGION", value_parser = parse_region, value_name = "REGION")]
    pub client_region: Option<String>,
    /// The workload to run.
    #[arg(long, env = "CONCUR_BENCH_WORKLOAD", value_enum, default_value = "put")]
    pub workload: Workload,
    /// The fraction of reads in the mixed workload, from 0 to 1.
    #[arg(long, env = "CONCUR_BENCH_READ_RATIO", value_parser = parse_ratio, default_value = "0.9", value_name = "RATIO")]
    pub read_ratio: f64,
    /// Number of clients, each with one operation in flight; in an open loop, the maximum number of operations in flight.
    #[arg(long, short = 'c', env = "CONCUR_BENCH_CLIENTS", value_parser = parse_count, default_value = "64", value_name = "N")]
    pub clients: usize,
    /// Number of HTTP/2 connections that the clients share [default: three per endpoint, at most one per client].
    #[arg(long, env = "CONCUR_BENCH_CONNECTIONS", value_parser = parse_count, value_name = "N")]
    pub connections: Option<usize>,
    /// Number of load generator threads.
    #[arg(long, env = "CONCUR_BENCH_THREADS", value_parser = parse_count, default_value = "1", value_name = "N")]
    pub threads: usize,
    /// Length of the measurement window, with a unit (500ms, 10s, 2m).
    #[arg(long, short = 'd', env = "CONCUR_BENCH_DURATION", value_parser = parse_duration, default_value = "10s")]
    pub duration: Duration,
    /// Stop after this many operations, not counting the warm-up, instead of after a duration.
    #[arg(long, short = 'n', env = "CONCUR_BENCH_OPERATIONS", conflicts_with = "duration", value_name = "N")]
    pub operations: Option<u64>,
    /// Length of the warm-up, which is excluded from the results.
    #[arg(long, env = "CONCUR_BENCH_WARM_UP", value_parser = parse_duration, default_value = "2s", value_name = "DURATION")]
    pub warm_up: Duration,
    /// Run an open loop at this many operations per second; latency is measured from each operation's scheduled send time.
    #[arg(long, env = "CONCUR_BENCH_RATE", value_parser = parse_rate, value_name = "PER_SECOND")]
    pub rate: Option<f64>,
    /// Value size in bytes.
    #[arg(long, env = "CONCUR_BENCH_VALUE_BYTES", value_parser = parse_value_bytes, default_value = "256", value_name = "BYTES")]
    pub value_bytes: usize,
    /// Size of the key space; keys are chosen from it at random.
    #[arg(long, env = "CONCUR_BENCH_KEYS", value_parser = clap::value_parser!(u64).range(1..), default_value = "10000", value_name = "N")]
    pub keys: u64,
    /// Prefix of every key.
    #[arg(long, env = "CONCUR_BENCH_KEY_PREFIX", default_value = "bench/", value_name = "TEXT")]
    pub key_prefix: String,
    /// Random seed for keys, values and the operation mix.
    #[arg(long, env = "CONCUR_BENCH_SEED", default_value = "1", value_name = "N")]
    pub seed: u64,
    /// Do not populate the key space before a read workload, or before any workload with --zookeeper.
    #[arg(long, env = "CONCUR_BENCH_NO_FILL")]
    pub no_fill: bool,
    /// Timeout of each operation.
    #[arg(long, env = "CONCUR_BENCH_TIMEOUT", value_parser = parse_duration, default_value = "10s", value_name = "DURATION")]
    pub timeout: Duration,
    /// IDs of local server processes whose CPU time and memory are reported.
    #[arg(long, env = "CONCUR_BENCH_SERVER_PIDS", value_delimiter = ',', value_name = "PID,…")]
    pub server_pids: Vec<u32>,
    /// Select those server processes by executable name instead.
    #[arg(long, env = "CONCUR_BENCH_SERVER_NAME", conflicts_with = "server_pids", value_name = "NAME")]
    pub server_name: Option<String>,
    /// Output format.
    #[arg(long, short = 'o', env = "CONCUR_BENCH_OUTPUT", value_enum, default_value = "table")]
    pub output: OutputFormat,
}

/// Parses the region that a client names.
///
/// # Errors
///
/// Fails if members would not accept the name.
pub fn parse_region(text: &str) -> Result<String, String> {
    let is_valid = concur_measure::is_region_label(text.as_bytes());
    if is_valid { Ok(text.into()) } else { Err("expected up to 64 letters, digits, `-`, `_`, `.` and `:`".into()) }
}

/// Parses a duration with a unit. A bare number is rejected as ambiguous.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = concur_base::parse_duration(text).ok_or("expected a number with a unit, such as 500ms, 10s, 2m or 1h")?;
    Some(duration).filter(|duration| *duration <= DURATION_MAX).ok_or_else(|| "the maximum duration is 24h".into())
}

/// The longest accepted duration.
const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);

/// Parses a fraction.
pub fn parse_ratio(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio)).ok_or_else(|| "expected a number from 0 to 1".into())
}

/// Parses a number of operations per second.
pub fn parse_rate(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|rate| (0.001..=10e6).contains(rate))
        .ok_or_else(|| "expected operations per second, from 0.001 to 10,000,000".into())
}

/// Parses a positive number of clients, rounds or the like.
pub fn parse_count(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|count| (1..=100_000).contains(count)).ok_or_else(|| "expected an integer from 1 to 100,000".into())
}

/// Parses the size of a value.
pub fn parse_value_bytes(text: &str) -> Result<usize, String> {
    let bytes = concur_base::parse_size(text).filter(|bytes| *bytes <= 64 << 20);
    bytes.map(|bytes| bytes as usize).ok_or_else(|| "expected a number of bytes, or a size such as 4KiB, at most 64 MiB".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_take_the_syntax_of_sizes() {
        assert_eq!(parse_value_bytes("256"), Ok(256));
        assert_eq!(parse_value_bytes("4KiB"), Ok(4096));
        assert!(parse_value_bytes("65MiB").is_err());
    }

    #[test]
    fn durations_require_a_unit() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("0s"), Ok(Duration::ZERO));
        assert!(parse_duration("1.2.3s").is_err());
    }
}
