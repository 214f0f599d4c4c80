//! The report of `cargo xtask bench flood`, and its tables.

use concur_base::helpers::format_thousands;
use std::collections::BTreeMap;
use std::fmt::Write;

use serde::Serialize;

use super::lease_holders::LeaseOutcome;
use super::schedule::FloodPhase;
use crate::comparison::{MachineInfo, SystemInfo};
use crate::report_format::{THREE_NODES, format_setup};
use crate::resource_limit::ResourceLimit;
use concur_bench::{Latency, format_micros};

/// The report warns if the generator skipped a larger fraction of a phase's requests.
const SKIPPED_FRACTION_MAX: f64 = 0.05;

/// The report of `cargo xtask bench flood`.
#[derive(Debug, Serialize)]
pub(crate) struct FloodReport {
    /// The machine on which the benchmark ran.
    pub(crate) machine: MachineInfo,
    /// The limit on each member.
    pub(crate) limit: Option<ResourceLimit>,
    /// The value size in bytes.
    pub(crate) value_bytes: usize,
    /// The number of connections that carried the load.
    pub(crate) connections: usize,
    /// The deadline of each attempt.
    pub(crate) timeout_seconds: f64,
    /// The maximum number of retries of a put.
    pub(crate) retries: u8,
    /// Whether clients waited for `grpc-retry-pushback-ms`.
    pub(crate) obeys_pushback: bool,
    /// The system under test.
    pub(crate) ours: SystemFlood,
    /// The baseline.
    pub(crate) theirs: Option<SystemFlood>,
}

/// One system's results.
#[derive(Debug, Serialize)]
pub(crate) struct SystemFlood {
    /// The system.
    pub(crate) system: SystemInfo,
    /// Puts per second without overload.
    pub(crate) capacity: f64,
    /// The phases, in order.
    pub(crate) phases: Vec<PhaseResult>,
    /// The middle of each interval in seconds, and the goodput in it.
    pub(crate) goodput_timeline: Vec<(f64, f64)>,
    /// The fate of the renewed leases.
    pub(crate) leases: LeaseOutcome,
    /// The most leader changes that a member saw; `None` if a member did not report them.
    pub(crate) leader_changes: Option<u64>,
    /// The highest resident memory of a member; `None` without `/proc`.
    pub(crate) peak_resident_mib: Option<f64>,
    /// The highest latency of the quiet client that counts as normal.
    pub(crate) normal_latency_max_us: f64,
    /// The time from the end of the flood to normal latency; `None` if the run ended first.
    pub(crate) recovery_seconds: Option<f64>,
}

/// The load and the results of one phase. Rates are per second.
#[derive(Debug, Serialize)]
pub(crate) struct PhaseResult {
    /// The phase.
    pub(crate) phase: FloodPhase,
    /// Its start, from the start of the first phase.
    pub(crate) start_seconds: f64,
    /// Its length.
    pub(crate) seconds: f64,
    /// The scheduled rate of new requests.
    pub(crate) target_rate: f64,
    /// The rate of new requests that the generator started.
    pub(crate) offered_rate: f64,
    /// The scheduled requests that the generator could not start in time.
    pub(crate) skipped_requests: u64,
    /// The rate of attempts, including retries.
    pub(crate) attempt_rate: f64,
    /// The rate of successful replies within the deadline.
    pub(crate) goodput: f64,
    /// The number of failed attempts, by kind.
    pub(crate) failures: BTreeMap<&'static str, u64>,
    /// The latency of the quiet client's successful puts.
    pub(crate) quiet_latency: Latency,
    /// The number of the quiet client's failed puts.
    pub(crate) quiet_failures: u64,
}

impl FloodReport {
    /// Returns the system under test, and then the baseline.
    pub(crate) fn systems(&self) -> impl Iterator<Item = &SystemFlood> {
        std::iter::once(&self.ours).chain(&self.theirs)
    }

    pub(crate) fn to_markdown(&self) -> String {
        let mut text = format_setup(&self.machine, THREE_NODES, &self.ours.system, self.theirs.as_ref().map(|theirs| &theirs.system));
        let limit = self.limit.map_or(String::new(), |limit| format!("Each member is limited to {limit}. "));
        let pushback = if self.obeys_pushback { "obey" } else { "ignore" };
        // Writing into a string cannot fail.
        _ = writeln!(
            text,
            "{limit}Puts of {} bytes on {} connections have a deadline of {} s and up to {} retries. Clients {pushback} the pushback hint.\n",
            self.value_bytes, self.connections, self.timeout_seconds, self.retries
        );
        text += "| system | phase | target/s | offered/s | with retries | goodput/s | of capacity | rejected/s | other failures/s \
                 | quiet p50 | p99 | failed |\n";
        _ = writeln!(text, "|{}", " --- |".repeat(12));
        for system in self.systems() {
            system.phases.iter().for_each(|phase| _ = writeln!(text, "| {} | {} |", system.system.name, phase.cells(system).join(" | ")));
        }
        text += "\n| system | capacity/s | leases lost | leader changes | peak memory | normal latency after |\n";
        _ = writeln!(text, "|{}", " --- |".repeat(6));
        self.systems().for_each(|system| _ = writeln!(text, "| {} |", system.cells().join(" | ")));
        for system in self.systems() {
            for phase in system.phases.iter().filter(|phase| phase.skipped_fraction() > SKIPPED_FRACTION_MAX) {
                _ = writeln!(
                    text,
                    "\nThe generator fell behind, and skipped {:.0}% of the requests to {} in the phase \"{}\". Slow the cluster down with --limit.",
                    100.0 * phase.skipped_fraction(),
                    system.system.name,
                    phase.phase.name()
                );
            }
        }
        text
    }
}

impl SystemFlood {
    fn cells(&self) -> [String; 6] {
        let leases = match self.leases {
            LeaseOutcome { held, lost, unconfirmed: 0 } => format!("{lost} of {held}"),
            LeaseOutcome { held, lost, unconfirmed } => format!("{lost} of {held}, and {unconfirmed} unconfirmed"),
        };
        let recovery_phase_s = self.phases.last().map_or(0.0, |phase| phase.seconds);
        [
            self.system.name.clone(),
            format_rate(self.capacity),
            leases,
            self.leader_changes.map_or("unknown".into(), format_thousands),
            self.peak_resident_mib.map_or("unknown".into(), |mib| format!("{mib:.0} MiB")),
            self.recovery_seconds.map_or(format!("over {recovery_phase_s:.0} s"), |seconds| format!("{seconds:.1} s")),
        ]
    }
}

impl PhaseResult {
    fn skipped_fraction(&self) -> f64 {
        self.skipped_requests as f64 / (self.skipped_requests as f64 + self.offered_rate * self.seconds).max(1.0)
    }

    fn cells(&self, system: &SystemFlood) -> [String; 11] {
        let rejected_count = self.failures.get("resource-exhausted").copied().unwrap_or_default();
        let other_count = self.failures.values().sum::<u64>() - rejected_count;
        let latency = |us| if self.quiet_latency.count == 0 { "–".into() } else { format_micros(us) };
        [
            self.phase.name().into(),
            format_rate(self.target_rate),
            format_rate(self.offered_rate),
            format_rate(self.attempt_rate),
            format_rate(self.goodput),
            format!("{:.0}%", 100.0 * self.goodput / system.capacity),
            format_rate(rejected_count as f64 / self.seconds),
            format_rate(other_count as f64 / self.seconds),
            latency(self.quiet_latency.p50_us),
            latency(self.quiet_latency.p99_us),
            format!("{} of {}", self.quiet_failures, self.quiet_failures + self.quiet_latency.count),
        ]
    }
}

/// Rounds a rate, but keeps a rare event distinct from none.
fn format_rate(rate: f64) -> String {
    if rate > 0.0 && rate < 1.0 { "<1".into() } else { format_thousands(rate.round() as u64) }
}
