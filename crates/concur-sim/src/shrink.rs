//! Shrinks a failing run: leaves out episodes, groups, wishes, clients and operations as long as the run fails in the same way.

use crate::outcome::{Outcome, Verdict};
use crate::run::{run, run_traced};
use crate::schedule::Schedule;
use crate::world::trace::Trace;
use std::time::{Duration, Instant};

/// A small run that fails as a larger one did.
#[derive(Debug, Clone)]
pub struct Shrunk {
    /// What is left.
    pub schedule: Schedule,
    /// How it ends.
    pub outcome: Outcome,
    /// The last events of a run.
    pub trace: Trace,
    /// How many runs it took.
    pub runs: u64,
}

/// Shrinks a run that fails, for at most `budget` of real time. `None` if it does not fail.
pub fn shrink(schedule: &Schedule, budget: Duration) -> Option<Shrunk> {
    let kind = kind(&run(schedule))?;
    let mut shrinking = Shrinking { best: schedule.clone(), kind, until: Instant::now() + budget, runs: 1 };
    shrinking.ends();
    loop {
        let before = size(&shrinking.best);
        shrinking.episodes();
        shrinking.groups();
        for group in 0..=shrinking.best.others.len() {
            shrinking.wishes(group);
            shrinking.clients(group);
            shrinking.operations(group);
        }
        shrinking.surroundings();
        if size(&shrinking.best) == before || shrinking.is_over() {
            break;
        }
    }
    let (outcome, trace) = run_traced(&shrinking.best);
    Some(Shrunk { schedule: shrinking.best, outcome, trace, runs: shrinking.runs })
}

fn kind(outcome: &Outcome) -> Option<&'static str> {
    match &outcome.verdict {
        Verdict::Valid => None,
        Verdict::Violated(violation) => Some(violation.kind),
        Verdict::Unknown(_) => Some("unknown"),
    }
}

fn size(schedule: &Schedule) -> (usize, usize, usize, usize) {
    let groups = schedule.groups();
    let wishes: usize = groups.iter().map(|group| group.wishes.len()).sum();
    let clients = groups.iter().map(|group| group.clients.len()).sum();
    (schedule.episodes.len(), groups.len() + wishes, clients, schedule.operations())
}

struct Shrinking {
    best: Schedule,
    kind: &'static str,
    until: Instant,
    runs: u64,
}

impl Shrinking {
    fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Keeps a smaller schedule if it fails as well.
    fn offer(&mut self, smaller: Schedule) -> bool {
        if self.is_over() {
            return false;
        }
        self.runs += 1;
        let fails = kind(&run(&smaller)) == Some(self.kind);
        if fails {
            self.best = smaller;
        }
        fails
    }

    /// Keeps only the first operations of every client. Otherwise the other steps may trade an early failure for a late one, which needs
    /// all operations before it to come at its moment.
    fn ends(&mut self) {
        for kept in (0..).map(|power| 1 << power) {
            let mut smaller = self.best.clone();
            for group in 0..=smaller.others.len() {
                smaller.clients_of(group).iter_mut().for_each(|client| client.operations.truncate(kept));
            }
            if size(&smaller) == size(&self.best) || self.offer(smaller) {
                return;
            }
        }
    }

    fn episodes(&mut self) {
        let mut index = 0;
        while index < self.best.episodes.len() {
            let mut smaller = self.best.clone();
            smaller.episodes.remove(index);
            if !self.offer(smaller) {
                index += 1;
            }
        }
    }

    /// Leaves out other groups than the first.
    fn groups(&mut self) {
        let mut index = 0;
        while index < self.best.others.len() {
            let mut smaller = self.best.clone();
            smaller.others.remove(index);
            if !self.offer(smaller) {
                index += 1;
            }
        }
    }

    fn wishes(&mut self, group: usize) {
        let mut index = 0;
        while index < self.best.wishes_of(group).len() {
            let mut smaller = self.best.clone();
            smaller.wishes_of(group).remove(index);
            if !self.offer(smaller) {
                index += 1;
            }
        }
    }

    fn clients(&mut self, group: usize) {
        let mut index = 0;
        while index < self.best.clients_of(group).len() && self.best.clients_of(group).len() > 1 {
            let mut smaller = self.best.clone();
            smaller.clients_of(group).remove(index);
            if !self.offer(smaller) {
                index += 1;
            }
        }
    }

    /// Leaves out runs of operations, ever shorter ones.
    fn operations(&mut self, group: usize) {
        for client in 0..self.best.clients_of(group).len() {
            let mut length = self.best.clients_of(group)[client].operations.len();
            while length > 0 && !self.is_over() {
                let mut start = 0;
                while start < self.best.clients_of(group)[client].operations.len() {
                    let mut smaller = self.best.clone();
                    let operations = &mut smaller.clients_of(group)[client].operations;
                    let end = (start + length).min(operations.len());
                    operations.drain(start..end);
                    if !self.offer(smaller) {
                        start += length;
                    }
                }
                length /= 2;
            }
        }
    }

    fn surroundings(&mut self) {
        let simpler: [fn(&mut Schedule); 9] = [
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
        for simplify in simpler {
            let mut smaller = self.best.clone();
            simplify(&mut smaller);
            self.offer(smaller);
        }
    }
}
