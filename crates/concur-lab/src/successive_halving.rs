//! Successive halving: the best candidates by the closed forms are simulated, and after each round the better half continues with more
//! seeds. All candidates of a round use the same seeds, so that their differences are not noise.

use crate::candidate::Candidate;
use crate::downscale::{Downscale, service_s};
use crate::parallel::{Progress, parallel_map};
use crate::placements::Ranked;
use crate::setting::{DEFAULT_NAMESPACE, Setting};
use crate::standing::Standing;
use crate::text::{approximate, finding};
use crate::trial::{Conditions, Trial, trial};
use concur::{Order, ValidationError};
use concur_sim::load::LoadError;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many candidates run in each round, and the most seeds with which they have run by its end.
const DEFAULT_ROUNDS: [(usize, u64); 3] = [(8, 1), (4, 3), (2, 100)];
const NAMESPACE_ROUNDS: [(usize, u64); 2] = [(4, 1), (2, 2)];
/// A later round takes fewer seeds if it would need more events than this.
const ROUND_EVENTS_MAX: f64 = 500_000.0;
/// The multiple of the scenario's rate that is offered to measure a capacity.
const OVERLOAD: f64 = 1.5;
/// A closed loop whose operations would queue for longer is not simulated.
const QUEUEING_MAX_S: f64 = 600.0;

/// The reason why a search has no result.
#[derive(Debug, Clone, PartialEq)]
pub enum SearchError {
    /// The scenario is invalid, exceeds a limit, or has no candidate that meets its constraints.
    Invalid(ValidationError),
    /// The simulator rejected a run.
    Load(LoadError),
}

/// Runs trials in parallel and reports the progress.
pub(crate) struct Runner<'s> {
    /// The first seed.
    pub(crate) seed: u64,
    /// The number of seeds of the last round.
    pub(crate) seeds: u64,
    pub(crate) threads: usize,
    pub(crate) on_progress: Box<dyn Fn(Progress) + Sync + 's>,
    done: AtomicUsize,
    expected: AtomicUsize,
}

/// One trial to run: the candidate, the conditions, and the offset of its seed.
pub(crate) type Run<'a> = (&'a Candidate, Conditions, u64);

impl Runner<'_> {
    pub(crate) fn new() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Self { seed: 1, seeds: 10, threads, on_progress: Box::new(|_| ()), done: 0.into(), expected: 0.into() }
    }

    /// Sets how many more runs the progress reports announce.
    pub(crate) fn expect(&self, runs: usize) {
        self.expected.store(self.done.load(Ordering::Relaxed) + runs, Ordering::Relaxed);
    }

    pub(crate) fn run(&self, setting: &Setting<'_>, runs: &[Run<'_>]) -> Result<Vec<Trial>, LoadError> {
        let run = |(candidate, conditions, offset): &Run<'_>| {
            let trial = trial(setting, candidate, conditions, self.seed.wrapping_add(*offset));
            let done = self.done.fetch_add(1, Ordering::Relaxed) + 1;
            (self.on_progress)(Progress { done, of: self.expected.load(Ordering::Relaxed).max(done) });
            trial
        };
        parallel_map(self.threads, runs, run).into_iter().collect()
    }

    /// Simulates the best of `ranked`, which is not empty. Returns the recommended candidate first, then the others by their scores.
    pub(crate) fn race(&self, setting: &Setting<'_>, ranked: &[Ranked]) -> Result<Vec<Standing>, SearchError> {
        let rounds: &[_] = if setting.namespace == DEFAULT_NAMESPACE { &DEFAULT_ROUNDS } else { &NAMESPACE_ROUNDS };
        let mut racing: Vec<Standing> = self.within_capacity(setting, entrants(ranked))?.into_iter().map(Standing::new).collect();
        let (mut eliminated, mut from) = (Vec::new(), 0_u64);
        for &(count, seeds) in rounds {
            eliminated.splice(0..0, racing.split_off(count.min(racing.len())));
            let runs = racing.iter().flat_map(|standing| standing.after.iter().map(|(_, trials)| trials).chain([&standing.now]));
            let events_each: f64 = runs.filter_map(|trials| trials.first()).map(|trial| trial.events as f64).sum();
            let to = seeds.min(self.seeds).min(from.saturating_add((ROUND_EVENTS_MAX / events_each.max(1.0)) as u64)).max(from);
            self.run_round(setting, &mut racing, from..to)?;
            racing.sort_by(|a, b| a.score().total_cmp(&b.score()));
            from = to;
        }
        racing.extend(eliminated.into_iter().filter(|standing| !standing.now.is_empty()));
        // Of those within a standard error of the best, the least complex is recommended.
        let tied = racing.iter().enumerate().filter(|(rank, standing)| *rank == 0 || standing.is_as_good_as(&racing[0]));
        let simplest = tied.min_by_key(|(_, standing)| standing.ranked.candidate.complexity()).map_or(0, |(rank, _)| rank);
        racing[..=simplest].rotate_right(1);
        Ok(racing)
    }

    fn run_round(&self, setting: &Setting<'_>, racing: &mut [Standing], seeds: Range<u64>) -> Result<(), LoadError> {
        let healthy = Conditions::of(setting);
        let (mut runs, mut labels) = (Vec::new(), Vec::new());
        for (index, standing) in racing.iter().enumerate() {
            let candidate = &standing.ranked.candidate;
            for fault in std::iter::once(None).chain(setting.faults_of(candidate).into_iter().map(Some)) {
                let conditions = fault.as_ref().map_or_else(|| healthy.clone(), |fault| healthy.under(fault, candidate));
                runs.extend(seeds.clone().map(|seed| (candidate, conditions.clone(), seed)));
                labels.extend(seeds.clone().map(|_| (index, fault.clone())));
            }
        }
        let trials = self.run(setting, &runs)?;
        for ((index, fault), trial) in labels.into_iter().zip(trials) {
            let standing = &mut racing[index];
            match fault.map(|fault| (standing.after.iter().position(|(known, _)| *known == fault), fault)) {
                None => standing.now.push(trial),
                Some((Some(known), _)) => standing.after[known].1.push(trial),
                Some((None, fault)) => standing.after.push((fault, vec![trial])),
            }
        }
        Ok(())
    }

    /// Drops the entrants that cannot sustain the workload.
    fn within_capacity(&self, setting: &Setting<'_>, entrants: Vec<Ranked>) -> Result<Vec<Ranked>, SearchError> {
        let (workload, pending_max) = (&setting.workload, setting.scenario.system.limits.pending_commands_max as f64);
        let (mut kept, mut capacity_max) = (Vec::new(), 0.0_f64);
        for entrant in entrants {
            let service_s = service_s(setting, &entrant.candidate, workload.reads);
            let slowest_s = Downscale::new(setting, &entrant.candidate, 1.0, workload.reads, &[]).slowest_s;
            let capacity = match workload.rate {
                _ if service_s * workload.rate.map_or(workload.clients as f64, |_| 1.0) > QUEUEING_MAX_S => Some(1.0 / service_s),
                Some(rate) if rate * service_s > 0.5 || rate * slowest_s > pending_max / 2.0 => {
                    let overload = Conditions { load: OVERLOAD, answers_max: 2_000, ..Conditions::of(setting) };
                    Some(self.run(setting, &[(&entrant.candidate, overload, 0)])?[0].throughput).filter(|capacity| *capacity < rate)
                }
                _ => None,
            };
            match capacity {
                Some(capacity) => capacity_max = capacity_max.max(capacity),
                None => kept.push(entrant),
            }
        }
        if !kept.is_empty() {
            return Ok(kept);
        }
        let demand = workload.rate.map_or(format!("{} clients", workload.clients), |rate| format!("a rate of {rate}"));
        let what = format!(
            "no candidate carries more than about {} operations a second, and `{}` has {demand}",
            approximate(capacity_max),
            setting.namespace
        );
        let why = "beyond its capacity, a system queues operations until it rejects them";
        let fix = "split the data over several systems, read at a weaker level, or raise the bandwidth; `concur bench` measures your own machines";
        Err(ValidationError { findings: vec![finding("C083", "workload", what, why, fix.into())] }.into())
    }
}

/// The candidates to simulate: first the best of each kind of protocol, then the best of each other size and quorum.
fn entrants(ranked: &[Ranked]) -> Vec<Ranked> {
    let kind = |ranked: &Ranked| (ranked.candidate.strategy.0.traits.delay, ranked.candidate.order == Order::Total);
    let size = |ranked: &Ranked| (kind(ranked), ranked.candidate.replicas.len(), ranked.candidate.quorums);
    let (mut first, mut second): (Vec<&Ranked>, Vec<&Ranked>) = Default::default();
    for next in ranked {
        if !first.iter().any(|other| kind(other) == kind(next)) {
            first.push(next);
        } else if !first.iter().chain(&second).any(|other| size(other) == size(next)) {
            second.push(next);
        }
    }
    first.into_iter().chain(second).take(DEFAULT_ROUNDS[0].0).cloned().collect()
}

impl fmt::Debug for Runner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner")
            .field("seed", &self.seed)
            .field("seeds", &self.seeds)
            .field("threads", &self.threads)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for SearchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(invalid) => invalid.fmt(f),
            Self::Load(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for SearchError {}

impl From<ValidationError> for SearchError {
    fn from(invalid: ValidationError) -> Self {
        Self::Invalid(invalid)
    }
}

impl From<LoadError> for SearchError {
    fn from(error: LoadError) -> Self {
        Self::Load(error)
    }
}
