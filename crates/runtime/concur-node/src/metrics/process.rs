//! Process metrics from `/proc`, under the standard Prometheus names.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The unit of times in `/proc`, which is the same on every Linux platform.
const CLOCK_TICKS_PER_SECOND: f64 = 100.0;

/// The gauges that are read at each scrape.
#[derive(Debug, Default)]
pub(super) struct ProcessMetrics {
    resident_bytes: Gauge<u64, AtomicU64>,
    virtual_bytes: Gauge<u64, AtomicU64>,
    open_fds: Gauge<u64, AtomicU64>,
    fds_max: Gauge<u64, AtomicU64>,
    start_time_s: Gauge<f64, AtomicU64>,
    cpu_seconds: Counter<f64, AtomicU64>,
}

impl ProcessMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("process_resident_memory_bytes", "Resident memory size in bytes", self.resident_bytes.clone());
        registry.register("process_virtual_memory_bytes", "Virtual memory size in bytes", self.virtual_bytes.clone());
        registry.register("process_open_fds", "Number of open file descriptors", self.open_fds.clone());
        registry.register("process_max_fds", "Maximum number of open file descriptors", self.fds_max.clone());
        registry.register("os_fd_used", "Number of open file descriptors", self.open_fds.clone());
        registry.register("os_fd_limit", "Maximum number of open file descriptors", self.fds_max.clone());
        registry.register(
            "process_start_time_seconds",
            "Start time of the process in seconds since the Unix epoch",
            self.start_time_s.clone(),
        );
        registry.register("process_cpu_seconds", "Total user and system CPU time in seconds", self.cpu_seconds.clone());
        registry.register(
            "concur_log_lines_dropped",
            "Log lines that could not be written",
            crate::metrics::log_loss::DROPPED_LINES.clone(),
        );
        registry.register(
            "concur_logins_failed",
            "Logins with a wrong user or password",
            crate::metrics::failed_logins::FAILED_LOGINS.clone(),
        );
    }

    pub(super) fn refresh(&self) {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        self.resident_bytes.set(read_bytes_field(&status, "VmRSS:"));
        self.virtual_bytes.set(read_bytes_field(&status, "VmSize:"));
        self.open_fds.set(std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64));
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
        self.fds_max.set(value_after(&limits, "Max open files").and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0));
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // The command name, in parentheses, may contain spaces.
        let fields: Vec<f64> = stat.rsplit(')').next().unwrap_or("").split_whitespace().map(|field| field.parse().unwrap_or(0.0)).collect();
        let seconds_in_field = |field: usize| fields.get(field - 3).copied().unwrap_or(0.0) / CLOCK_TICKS_PER_SECOND;
        let cpu_s = seconds_in_field(14) + seconds_in_field(15);
        self.cpu_seconds.inc_by((cpu_s - self.cpu_seconds.get()).max(0.0));
        let system_stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let boot_time_s: f64 = value_after(&system_stat, "btime").and_then(|rest| rest.trim().parse().ok()).unwrap_or(0.0);
        self.start_time_s.set(boot_time_s + seconds_in_field(22));
    }
}

/// Returns the rest of the line that starts with `name`.
fn value_after<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name))
}

fn read_bytes_field(status: &str, name: &str) -> u64 {
    let kilobytes = value_after(status, name).and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kilobytes.unwrap_or(0) << 10
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn proc_files_yield_plausible_values() {
        let process = ProcessMetrics::default();
        process.refresh();
        assert!(process.resident_bytes.get() > 1 << 20 && process.virtual_bytes.get() >= process.resident_bytes.get());
        assert!(process.open_fds.get() >= 3 && process.fds_max.get() >= process.open_fds.get());
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs_f64();
        assert!(process.start_time_s.get() > 1e9 && process.start_time_s.get() < now + 10.0, "{}", process.start_time_s.get());
    }
}
