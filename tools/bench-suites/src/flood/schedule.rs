//! The phases of a flood, and the load in each.

use std::time::{Duration, Instant};

use serde::Serialize;

/// The planned load, as a fraction of the capacity.
const PLANNED_LOAD_FRACTION: f64 = 0.1;

/// A phase of `cargo xtask bench flood`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FloodPhase {
    /// The planned load: a tenth of the capacity.
    Planned,
    /// Five times the planned load.
    Busy,
    /// Fifty times the planned load.
    Flood,
    /// The planned load again.
    Recovery,
}

impl FloodPhase {
    pub(super) const ALL: [FloodPhase; 4] = [Self::Planned, Self::Busy, Self::Flood, Self::Recovery];

    /// The name in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Busy => "5 times",
            Self::Flood => "50 times",
            Self::Recovery => "recovery",
        }
    }

    fn load_factor(self) -> f64 {
        match self {
            Self::Planned | Self::Recovery => 1.0,
            Self::Busy => 5.0,
            Self::Flood => 50.0,
        }
    }
}

/// The times and rates of the phases. The recovery phase has no fixed end.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) started_at: Instant,
    pub(super) phase_length: Duration,
    pub(super) capacity: f64,
}

impl Schedule {
    pub(super) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(super) fn start_of(&self, phase: FloodPhase) -> Duration {
        self.phase_length
            * match phase {
                FloodPhase::Planned => 0,
                FloodPhase::Busy => 1,
                FloodPhase::Flood => 2,
                FloodPhase::Recovery => 4,
            }
    }

    /// Returns the end of a phase, in a run that ends at `run_end`.
    pub(super) fn end_of(&self, phase: FloodPhase, run_end: Duration) -> Duration {
        FloodPhase::ALL.get(phase as usize + 1).map_or(run_end, |&next| self.start_of(next).min(run_end))
    }

    pub(super) fn phase_at(&self, time: Duration) -> FloodPhase {
        FloodPhase::ALL.into_iter().rfind(|&phase| self.start_of(phase) <= time).unwrap_or(FloodPhase::Planned)
    }

    /// Returns the new requests per second.
    pub(super) fn rate(&self, phase: FloodPhase) -> f64 {
        self.capacity * PLANNED_LOAD_FRACTION * phase.load_factor()
    }

    /// Returns the number of requests that are due up to a time.
    pub(super) fn requests_due(&self, time: Duration) -> u64 {
        let due = |phase| self.rate(phase) * self.end_of(phase, time).saturating_sub(self.start_of(phase)).as_secs_f64();
        FloodPhase::ALL.into_iter().map(due).sum::<f64>() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_rises_fifty_fold_and_returns_to_the_plan() {
        let schedule = Schedule { started_at: Instant::now(), phase_length: Duration::from_secs(2), capacity: 100.0 };
        let times = [0, 2, 4, 7, 8, 18].map(Duration::from_secs);
        assert_eq!(times.map(|time| schedule.requests_due(time)), [0, 20, 120, 1620, 2120, 2220]);
        assert_eq!(times.map(|time| schedule.phase_at(time) as usize), [0, 1, 2, 2, 3, 3]);
    }
}
