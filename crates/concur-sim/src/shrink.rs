//! Shrinks a failing run: removes episodes, groups, planned changes, clients and operations as long as the same violation occurs.

use crate::outcome::{Outcome, Verdict};
use crate::schedule::Schedule;
use crate::simulator::Simulator;
use crate::world::trace::Trace;
use std::time::{Duration, Instant};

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

/// Shrinks a run that fails, for at most `budget` of real time. `None` if it does not fail.
pub fn shrink(schedule: &Schedule, budget: Duration) -> Option<ShrinkResult> {
    Simulator::STORE.shrink(schedule, budget)
}

impl Simulator<'_> {
    /// Like [`shrink`], for this simulator's kind of state machine.
    pub fn shrink(&self, schedule: &Schedule, budget: Duration) -> Option<ShrinkResult> {
        let kind = failure_kind(&self.run(schedule))?;
        let mut shrinker = Shrinker {
            simulator: *self,
            smallest_schedule: schedule.clone(),
            failure_kind: kind,
            deadline: Instant::now() + budget,
            run_count: 1,
        };
        shrinker.truncate_clients();
        loop {
            let size_before = schedule_size(&shrinker.smallest_schedule);
            shrinker.remove_episodes();
            shrinker.remove_groups();
            for group in 0..=shrinker.smallest_schedule.others.len() {
                shrinker.remove_changes(group);
                shrinker.remove_clients(group);
                shrinker.remove_operations(group);
            }
            shrinker.simplify_environment();
            if schedule_size(&shrinker.smallest_schedule) == size_before || shrinker.is_out_of_time() {
                break;
            }
        }
        let (outcome, trace) = self.run_traced(&shrinker.smallest_schedule);
        Some(ShrinkResult { schedule: shrinker.smallest_schedule, outcome, trace, runs: shrinker.run_count })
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

struct Shrinker<'a> {
    simulator: Simulator<'a>,
    smallest_schedule: Schedule,
    failure_kind: &'static str,
    deadline: Instant,
    run_count: u64,
}

impl Shrinker<'_> {
    fn is_out_of_time(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Keeps a smaller schedule if it fails in the same way.
    fn try_candidate(&mut self, candidate: Schedule) -> bool {
        if self.is_out_of_time() {
            return false;
        }
        self.run_count += 1;
        let fails_alike = failure_kind(&self.simulator.run(&candidate)) == Some(self.failure_kind);
        if fails_alike {
            self.smallest_schedule = candidate;
        }
        fails_alike
    }

    /// Keeps only the first operations of every client. Without this, the other passes may trade an early failure for a late one that
    /// depends on the timing of all operations before it.
    fn truncate_clients(&mut self) {
        for kept_count in (0..).map(|exponent| 1 << exponent) {
            let mut candidate = self.smallest_schedule.clone();
            for group in 0..=candidate.others.len() {
                candidate.clients_mut(group).iter_mut().for_each(|client| client.operations.truncate(kept_count));
            }
            if schedule_size(&candidate) == schedule_size(&self.smallest_schedule) || self.try_candidate(candidate) {
                return;
            }
        }
    }

    fn remove_episodes(&mut self) {
        let mut index = 0;
        while index < self.smallest_schedule.episodes.len() {
            let mut candidate = self.smallest_schedule.clone();
            candidate.episodes.remove(index);
            if !self.try_candidate(candidate) {
                index += 1;
            }
        }
    }

    /// Removes groups other than the first.
    fn remove_groups(&mut self) {
        let mut index = 0;
        while index < self.smallest_schedule.others.len() {
            let mut candidate = self.smallest_schedule.clone();
            candidate.others.remove(index);
            if !self.try_candidate(candidate) {
                index += 1;
            }
        }
    }

    fn remove_changes(&mut self, group: usize) {
        let mut index = 0;
        while index < self.smallest_schedule.planned_changes_mut(group).len() {
            let mut candidate = self.smallest_schedule.clone();
            candidate.planned_changes_mut(group).remove(index);
            if !self.try_candidate(candidate) {
                index += 1;
            }
        }
    }

    fn remove_clients(&mut self, group: usize) {
        let mut index = 0;
        while index < self.smallest_schedule.clients_mut(group).len() && self.smallest_schedule.clients_mut(group).len() > 1 {
            let mut candidate = self.smallest_schedule.clone();
            candidate.clients_mut(group).remove(index);
            if !self.try_candidate(candidate) {
                index += 1;
            }
        }
    }

    /// Removes ranges of operations, halving their length each time.
    fn remove_operations(&mut self, group: usize) {
        for client in 0..self.smallest_schedule.clients_mut(group).len() {
            let mut length = self.smallest_schedule.clients_mut(group)[client].operations.len();
            while length > 0 && !self.is_out_of_time() {
                let mut start = 0;
                while start < self.smallest_schedule.clients_mut(group)[client].operations.len() {
                    let mut candidate = self.smallest_schedule.clone();
                    let operations = &mut candidate.clients_mut(group)[client].operations;
                    let end = (start + length).min(operations.len());
                    operations.drain(start..end);
                    if !self.try_candidate(candidate) {
                        start += length;
                    }
                }
                length /= 2;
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
            let mut candidate = self.smallest_schedule.clone();
            simplify(&mut candidate);
            self.try_candidate(candidate);
        }
    }
}
