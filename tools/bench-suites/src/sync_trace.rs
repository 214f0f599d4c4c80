//! Counts a cluster's disk syncs with `strace`, to verify that a durable system really syncs.
//!
//! In one short extra run, each node starts under `strace`, which logs the start time and duration of every `fsync` and `fdatasync`. Calls
//! within the measurement window are counted, which exposes a system that acknowledges writes without syncing. Tracing adds overhead, so
//! this run's throughput is not reported.
//!
//! Writes made durable by other means (`O_DSYNC`, `io_uring`) are not counted; they would have to be traced separately.

use std::path::Path;
use std::process::{Command, Stdio};

use serde::Serialize;

use crate::ratios::median;

/// One system's disk syncs in the traced run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct SyncCount {
    /// Puts acknowledged in the window.
    pub(crate) puts: u64,
    /// `fsync` and `fdatasync` calls that succeeded in the window, over all nodes.
    pub(crate) syncs: u64,
    /// The mean number of puts per sync, counting each put once on every node.
    pub(crate) puts_per_sync: f64,
    /// The median sync duration, in microseconds.
    pub(crate) sync_p50_us: f64,
}

/// Returns the command prefix that traces a node's syncs into `trace`. The tracer runs as a grandchild, so the node remains the direct
/// child.
pub(crate) fn strace_command(trace: &Path) -> Vec<String> {
    let mut command: Vec<String> =
        ["strace", "-D", "-f", "--seccomp-bpf", "-ttt", "-T", "-e", "trace=fdatasync,fsync", "-o"].map(str::to_owned).into();
    command.push(trace.display().to_string());
    command
}

/// Returns whether `strace` is installed and permitted to trace.
pub(crate) fn can_trace() -> bool {
    let mut command = Command::new("strace");
    command.args(["-f", "--seccomp-bpf", "-e", "trace=fdatasync,fsync", "-o", "/dev/null", "true"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// A successful `fsync` or `fdatasync` call.
#[derive(Debug, Clone, Copy, PartialEq)]
struct SyncCall {
    /// The call's start in Unix seconds, or its end if another thread's trace line interrupted it.
    timestamp_s: f64,
    duration_us: f64,
}

/// Counts the syncs within the window in the traces of a cluster's nodes.
pub(crate) fn count_in_window<'a>(traces: impl IntoIterator<Item = &'a str>, window: (f64, f64), puts: u64) -> SyncCount {
    let mut node_count = 0;
    let lines = traces.into_iter().inspect(|_| node_count += 1).flat_map(str::lines);
    let sync_calls = lines.filter_map(parse_line);
    let durations_us: Vec<f64> =
        sync_calls.filter(|sync| (window.0..window.1).contains(&sync.timestamp_s)).map(|sync| sync.duration_us).collect();
    let syncs = durations_us.len() as u64;
    SyncCount {
        puts,
        syncs,
        puts_per_sync: (puts * node_count) as f64 / syncs.max(1) as f64,
        sync_p50_us: median(durations_us).unwrap_or(0.0),
    }
}

/// Parses a line such as `4121  1700000000.000100 fdatasync(7) = 0 <0.000123>` or
/// `4121  1700000000.000300 <... fdatasync resumed>) = 0 <0.000123>`.
fn parse_line(line: &str) -> Option<SyncCall> {
    let mut words = line.split_ascii_whitespace();
    let timestamp_s = words.nth(1)?.parse().ok()?;
    let is_sync =
        line.contains("fsync(") || line.contains("fdatasync(") || line.contains("fsync resumed>") || line.contains("fdatasync resumed>");
    let duration = line.rsplit_once(") = 0 <").or_else(|| line.rsplit_once("= 0 <"))?.1.strip_suffix('>')?;
    is_sync.then_some(SyncCall { timestamp_s, duration_us: duration.parse::<f64>().ok()? * 1e6 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "\
12 1700000000.000100 fdatasync(7)          = 0 <0.000100>
13 1700000001.000000 fdatasync(8 <unfinished ...>
12 1700000001.000200 fsync(7) = 0 <0.000300>
13 1700000001.000400 <... fdatasync resumed>) = 0 <0.000500>
12 1700000001.500000 fsync(7) = -1 EIO (Input/output error) <0.000300>
12 1700000002.000000 fsync(7) = 0 <0.000300>
12 1700000001.600000 --- SIGURG {si_signo=SIGURG} ---
12 1700000002.100000 +++ killed by SIGKILL +++
";

    #[test]
    fn only_successful_syncs_within_the_window_count() {
        let sync_count = count_in_window([TRACE], (1_700_000_000.0, 1_700_000_002.0), 30);
        assert_eq!((sync_count.syncs, sync_count.puts), (3, 30));
        assert_eq!(sync_count.puts_per_sync, 10.0);
        assert!((sync_count.sync_p50_us - 300.0).abs() < 1e-6, "{sync_count:?}");
        let two_node_count = count_in_window([TRACE, TRACE], (1_700_000_001.0, 1_700_000_002.0), 30);
        assert_eq!((two_node_count.syncs, two_node_count.puts_per_sync), (4, 15.0));
    }

    #[test]
    fn node_without_syncs_counts_zero() {
        assert_eq!(
            count_in_window(["", "garbage\n"], (0.0, f64::MAX), 5),
            SyncCount { puts: 5, syncs: 0, puts_per_sync: 10.0, sync_p50_us: 0.0 }
        );
    }
}
