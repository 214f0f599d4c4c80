//! The servers' CPU time and memory, read from `/proc`.
//!
//! When the load generator shares a machine with the servers, throughput depends on both, but server CPU time per operation does not. The
//! kernel's counters are exact over a window, to a resolution of one 10 ms tick.
//!
//! Remote servers and systems without `/proc` are not supported.

use std::fs;
use std::path::Path;

use serde::Serialize;

use crate::BenchError;

/// The resource usage of the server processes during the measurement window.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ServerUsage {
    /// The process IDs.
    pub pids: Vec<u32>,
    /// Their total CPU time in the window.
    pub cpu_seconds: f64,
    /// Their total CPU time per operation.
    pub cpu_us_per_op: f64,
    /// The resident memory of each process at the end of the window.
    pub resident_mib: Vec<f64>,
}

/// The cumulative CPU time of a set of processes at one instant.
#[derive(Debug, Clone, PartialEq)]
pub struct CpuSample {
    cpu_seconds: f64,
}

impl CpuSample {
    /// Reads the counters of the processes.
    pub fn read(pids: &[u32]) -> Result<CpuSample, BenchError> {
        let mut ticks = 0;
        for pid in pids {
            ticks += read_proc_file(*pid, "stat", cpu_ticks)?;
        }
        Ok(CpuSample { cpu_seconds: ticks as f64 / rustix::param::clock_ticks_per_second() as f64 })
    }

    /// CPU time since the earlier sample.
    pub fn seconds_since(&self, earlier: &CpuSample) -> f64 {
        self.cpu_seconds - earlier.cpu_seconds
    }
}

/// Returns the processes' usage between two samples, during which `operation_count` operations completed.
pub(crate) fn usage_between(pids: &[u32], earlier: &CpuSample, later: &CpuSample, operation_count: u64) -> Result<ServerUsage, BenchError> {
    let cpu_seconds = later.seconds_since(earlier);
    let cpu_us_per_op = cpu_seconds * 1e6 / operation_count.max(1) as f64;
    Ok(ServerUsage { pids: pids.to_vec(), cpu_seconds, cpu_us_per_op, resident_mib: resident_mib(pids)? })
}

/// Resident memory of each process.
pub fn resident_mib(pids: &[u32]) -> Result<Vec<f64>, BenchError> {
    pids.iter().map(|pid| read_proc_file(*pid, "status", |text| resident_kib(text).map(|kib| kib as f64 / 1024.0))).collect()
}

/// Resets the kernel's peak resident memory counter of each process.
pub fn reset_peak_rss(pids: &[u32]) -> Result<(), BenchError> {
    pids.iter().map(|pid| format!("/proc/{pid}/clear_refs")).try_for_each(|path| {
        fs::write(&path, "5")
            .map_err(|error| BenchError::MeasurementFailed(format!("cannot reset the peak memory counter: {path}: {error}")))
    })
}

/// Returns the maximum of a `/proc/PID/status` field over the processes.
pub fn max_status_field_mib(pids: &[u32], field_name: &str) -> Result<f64, BenchError> {
    pids.iter().try_fold(0.0, |largest, pid| {
        Ok(f64::max(largest, read_proc_file(*pid, "status", |text| status_field_kib(text, field_name))? as f64 / 1024.0))
    })
}

/// Returns the bytes that the processes have written to storage.
pub fn written_bytes(pids: &[u32]) -> Result<u64, BenchError> {
    let parse = |text: &str| text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok());
    pids.iter().map(|pid| read_proc_file(*pid, "io", parse)).sum()
}

/// Returns the IDs of the processes with this executable name.
pub(crate) fn find_pids_by_name(name: &str) -> Result<Vec<u32>, BenchError> {
    let entries = fs::read_dir("/proc").map_err(|error| BenchError::MeasurementFailed(format!("cannot read /proc: {error}")))?;
    let all_pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let mut pids: Vec<u32> = all_pids.filter(|pid| executable_name(*pid).as_deref() == Some(name)).collect();
    pids.retain(|pid| *pid != std::process::id());
    pids.sort_unstable();
    if pids.is_empty() {
        return Err(BenchError::InvalidArgument(format!("no running process is named `{name}`")));
    }
    Ok(pids)
}

/// Returns the file name in a process's `argv[0]`.
fn executable_name(pid: u32) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let argv0 = line.split(|byte| *byte == 0).next().filter(|argv0| !argv0.is_empty())?;
    Some(Path::new(std::str::from_utf8(argv0).ok()?).file_name()?.to_str()?.to_owned())
}

fn read_proc_file<T>(pid: u32, file: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, BenchError> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path)
        .map_err(|error| BenchError::MeasurementFailed(format!("cannot measure server process {pid}: {path}: {error}")))?;
    parse(&text).ok_or_else(|| {
        BenchError::MeasurementFailed(format!("cannot measure server process {pid}: {path} does not match the format in proc(5)"))
    })
}

/// Returns user plus system time. The parenthesised process name may contain any character, so fields are counted from its end.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

fn resident_kib(status: &str) -> Option<u64> {
    status_field_kib(status, "VmRSS:")
}

fn status_field_kib(status: &str, field_name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field_name))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_after_any_process_name() {
        let stat = "4121 (a) R 9 (b) S 1 4121 4121 0 -1 4194560 3057 0 12 0 250 125 3 4 20 0 9 0 77 1000 200 18446744073709551615";
        assert_eq!(cpu_ticks(stat), Some(375));
        assert_eq!(cpu_ticks("4121 (a) S 1 2"), None);
        assert_eq!(cpu_ticks(""), None);
    }

    #[test]
    fn resident_memory_is_read_from_vmrss() {
        assert_eq!(resident_kib("Name:\tx\nVmHWM:\t  9000 kB\nVmRSS:\t  8192 kB\n"), Some(8192));
        assert_eq!(resident_kib("Name:\tkthreadd\n"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn own_process_can_be_sampled() {
        let own_pid = [std::process::id()];
        let earlier = CpuSample::read(&own_pid).unwrap();
        let usage = usage_between(&own_pid, &earlier, &CpuSample::read(&own_pid).unwrap(), 0).unwrap();
        assert!(usage.cpu_seconds >= 0.0);
        assert!(usage.resident_mib[0] > 0.5, "{usage:?}");
        assert!(CpuSample::read(&[u32::MAX]).is_err());
    }
}
