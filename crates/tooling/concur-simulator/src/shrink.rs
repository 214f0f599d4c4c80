//! Shrinks a failing run: removes episodes, groups, planned changes, clients and operations as long as the same violation occurs.

use crate::cluster::trace::Trace;
use crate::outcome::{Outcome, Verdict};
use crate::schedule::Schedule;
use crate::simulator::Simulator;
use std::time::{Duration, Instant};

/// The budget for shrinking the failure in a report.
pub(crate) const DEFAULT_SHRINK_BUDGET: ShrinkBudget = ShrinkBudget::Time(Duration::from_secs(30));

/// A reduced run that fails in the same way as the original.
#[derive(Debug, Clone)]
pub struct ShrinkResult {
    /// The reduced schedule.
    pub schedule: Schedule,
    /// Its outcome.
    pub outcome: Outcome,
    /// Its last events.
    pub trace: Trace,
    /// The number of runs that shrinking took.
    pub runs: u64,
}

/// The limit at which shrinking stops, and returns the smallest failing run so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShrinkBudget {
    /// Real time. The result depends on the machine's speed and load.
    Time(Duration),
    /// A number of runs, including the first. The result is the same on every machine, so a test can assert on it.
    Runs(u64),
}

/// Shrinks a run that fails, for at most `budget` of real time. `None` if it does not fail.
pub fn shrink(schedule: &Schedule, budget: Duration) -> Option<ShrinkResult> {
    Simulator::STORE.shrink(schedule, budget)
}

impl Simulator<'_> {
    /// Like [`shrink`], for this simulator's kind of state machine.
    pub fn shrink(&self, schedule: &Schedule, budget: Duration) -> Option<ShrinkResult> {
        self.shrink_within(schedule, ShrinkBudget::Time(budget))
    }

    /// Like [`Self::shrink`], with a budget in time or in runs.
    pub fn shrink_within(&self, schedule: &Schedule, budget: ShrinkBudget) -> Option<ShrinkResult> {
        let run = |schedule: &Schedule| self.run(schedule);
        let mut shrinker = Shrinker::new(schedule.clone(), &run, budget)?;
        shrinker.truncate_clients();
        loop {
            let size_before = schedule_size(&shrinker.smallest);
            shrinker.remove_ranges(1, 0, |schedule| &mut schedule.episodes);
            shrinker.remove_ranges(1, 0, |schedule| &mut schedule.others);
            for group in 0..=shrinker.smallest.others.len() {
                shrinker.remove_ranges(1, 0, |schedule| schedule.planned_changes_mut(group));
                shrinker.remove_ranges(1, 1, |schedule| schedule.clients_mut(group));
                for client in 0..shrinker.smallest.clients_mut(group).len() {
                    shrinker.remove_ranges(usize::MAX, 0, |schedule| &mut schedule.clients_mut(group)[client].operations);
                }
            }
            shrinker.simplify_environment();
            if schedule_size(&shrinker.smallest) == size_before || shrinker.meter.is_spent() {
                break;
            }
        }
        let (outcome, trace) = self.run_traced(&shrinker.smallest);
        Some(ShrinkResult { schedule: shrinker.smallest, outcome, trace, runs: shrinker.meter.run_count })
    }
}

/// Measures how much of a [`ShrinkBudget`] is spent.
pub(crate) struct BudgetMeter {
    budget: ShrinkBudget,
    started_at: Instant,
    run_count: u64,
}

impl BudgetMeter {
    /// Starts after the run that found the failure, which counts as the first.
    pub(crate) fn start(budget: ShrinkBudget) -> Self {
        Self { budget, started_at: Instant::now(), run_count: 1 }
    }

    pub(crate) fn count_run(&mut self) {
        self.run_count += 1;
    }

    pub(crate) fn is_spent(&self) -> bool {
        match self.budget {
            ShrinkBudget::Time(time_max) => self.started_at.elapsed() >= time_max,
            ShrinkBudget::Runs(runs_max) => self.run_count >= runs_max,
        }
    }
}

fn failure_kind(outcome: &Outcome) -> Option<&'static str> {
    match &outcome.verdict {
        Verdict::Valid => None,
        Verdict::Violated(violation) => Some(violation.kind),
        Verdict::Unknown(_) => Some("unknown"),
    }
}

fn schedule_size(schedule: &Schedule) -> (usize, usize, usize, usize) {
    let groups = schedule.groups();
    let changes: usize = groups.iter().map(|group| group.wishes.len()).sum();
    let clients = groups.iter().map(|group| group.clients.len()).sum();
    (schedule.episodes.len(), groups.len() + changes, clients, schedule.operation_count())
}

/// Reduces any description of a failing run, as long as it fails in the same way.
pub struct Shrinker<'a, T> {
    run: &'a dyn Fn(&T) -> Outcome,
    /// The smallest failing run so far.
    pub smallest: T,
    failure_kind: &'static str,
    meter: BudgetMeter,
}

impl<'a, T: Clone> Shrinker<'a, T> {
    /// `None` if the run does not fail.
    pub fn new(failing: T, run: &'a dyn Fn(&T) -> Outcome, budget: ShrinkBudget) -> Option<Self> {
        let failure_kind = failure_kind(&run(&failing))?;
        Some(Self { failure_kind, run, smallest: failing, meter: BudgetMeter::start(budget) })
    }

    /// The number of runs so far, including the first.
    pub fn run_count(&self) -> u64 {
        self.meter.run_count
    }

    /// Keeps a smaller schedule if it fails in the same way.
    fn try_candidate(&mut self, candidate: T) -> bool {
        if self.meter.is_spent() {
            return false;
        }
        self.meter.count_run();
        let fails_alike = failure_kind(&(self.run)(&candidate)) == Some(self.failure_kind);
        if fails_alike {
            self.smallest = candidate;
        }
        fails_alike
    }

    /// Removes ranges of a list, halving their length each time, while it has more than `kept_min` items.
    pub fn remove_ranges<Item>(&mut self, length_max: usize, kept_min: usize, list: impl Fn(&mut T) -> &mut Vec<Item>) {
        let mut length = list(&mut self.smallest).len().min(length_max);
        while length > 0 && !self.meter.is_spent() {
            let mut start = 0;
            while start.max(kept_min) < list(&mut self.smallest).len() {
                let mut candidate = self.smallest.clone();
                let items = list(&mut candidate);
                items.drain(start..(start + length).min(items.len()));
                if !self.try_candidate(candidate) {
                    start += length;
                }
            }
            length /= 2;
        }
    }
}

impl Shrinker<'_, Schedule> {
    /// Keeps only the first operations of every client. Without this, the other passes may trade an early failure for a late one that
    /// depends on the timing of all operations before it.
    fn truncate_clients(&mut self) {
        for kept_count in (0..).map(|exponent| 1 << exponent) {
            let mut candidate = self.smallest.clone();
            for group in 0..=candidate.others.len() {
                candidate.clients_mut(group).iter_mut().for_each(|client| client.operations.truncate(kept_count));
            }
            if schedule_size(&candidate) == schedule_size(&self.smallest) || self.try_candidate(candidate) {
                return;
            }
        }
    }

    fn simplify_environment(&mut self) {
        let simplifications: [fn(&mut Schedule); 9] = [
            |schedule| schedule.network.loss_per_million = 0,
            |schedule| schedule.network.jitter = Duration::ZERO,
            |schedule| schedule.tuning.step_max = Duration::ZERO,
            |schedule| schedule.tuning.batches_in_flight_max = 1,
            |schedule| schedule.tuning.unawaited_max = 0,
            |schedule| schedule.harassed = false,
            |schedule| schedule.tuning.lead.clear(),
            |schedule| schedule.late = false,
            |schedule| schedule.tuning.absence_max = None,
        ];
        for simplify in simplifications {
            let mut candidate = self.smallest.clone();
            simplify(&mut candidate);
            self.try_candidate(candidate);
        }
    }
}
