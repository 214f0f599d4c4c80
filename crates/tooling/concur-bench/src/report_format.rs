//! Formats the report of a load run as plain text.

use crate::measurement::{Latency, LoadReport};
use concur_base::helpers::{format_thousands, pluralise};
use std::fmt::Write;

/// Formats a load run as a few lines of text.
pub(crate) fn format_load(report: &LoadReport) -> String {
    let mut text = String::new();
    let mode = report.rate.map_or("closed loop".to_owned(), |rate| format!("open loop at {}/s", format_thousands(rate as u64)));
    // Writing into a string cannot fail.
    _ = writeln!(
        text,
        "{} · {} over {} to {} · {mode} · {}-byte values, {} keys · {:.1} s",
        report.workload.name(),
        pluralise(report.clients, "client"),
        pluralise(report.connections, "connection"),
        pluralise(report.endpoints.len(), "endpoint"),
        report.value_bytes,
        format_thousands(report.keys),
        report.seconds
    );
    _ = writeln!(
        text,
        "operations  {}   {}/s   errors {}",
        format_thousands(report.operations),
        format_thousands(report.throughput.round() as u64),
        format_errors(report)
    );
    _ = writeln!(text, "latency     {}", format_latency(&report.latency));
    for (operation_kind, kind_latency) in &report.by_action {
        _ = writeln!(text, "  {operation_kind:<10}{}", format_latency(kind_latency));
    }
    if report.missing > 0 {
        _ = writeln!(text, "missing     {} gets found no key", format_thousands(report.missing));
    }
    if report.unsent > 0 {
        _ = writeln!(
            text,
            "unsent      {} scheduled operations had no free client; their waiting time counts as latency",
            format_thousands(report.unsent)
        );
    }
    if let Some(servers) = &report.servers {
        let resident: Vec<String> = servers.resident_mib.iter().map(|mib| format!("{mib:.0} MiB")).collect();
        _ = writeln!(text, "servers     {:.1} µs CPU per operation   resident {}", servers.cpu_us_per_op, resident.join(", "));
    }
    if let Some(cpu) = report.generator_cpu_us_per_op {
        _ = writeln!(text, "generator   {cpu:.1} µs CPU per operation");
    }
    text
}

fn format_errors(report: &LoadReport) -> String {
    if report.errors.is_empty() {
        return "0".into();
    }
    let counts_by_kind: Vec<String> = report.errors.iter().map(|(kind, count)| format!("{kind} {}", format_thousands(*count))).collect();
    format!("{} ({})", format_thousands(report.errors_total()), counts_by_kind.join(", "))
}

fn format_latency(latency: &Latency) -> String {
    if latency.count == 0 {
        return "no operation completed".into();
    }
    let [p50, p90, p99, p999, max] = [latency.p50_us, latency.p90_us, latency.p99_us, latency.p999_us, latency.max_us].map(format_micros);
    format!("p50 {p50}   p90 {p90}   p99 {p99}   p99.9 {p999}   max {max}")
}

/// Formats a time in microseconds with a suitable unit.
pub fn format_micros(us: f64) -> String {
    match us {
        us if us < 1_000.0 => format!("{us:.0} µs"),
        us if us < 100_000.0 => format!("{:.2} ms", us / 1e3),
        us if us < 1_000_000.0 => format!("{:.0} ms", us / 1e3),
        us => format!("{:.2} s", us / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_use_suitable_units() {
        assert_eq!(
            [0.4, 283.2, 1_530.0, 43_000.0, 250_000.0, 2_500_000.0].map(format_micros),
            ["0 µs", "283 µs", "1.53 ms", "43.00 ms", "250 ms", "2.50 s"]
        );
    }
}
