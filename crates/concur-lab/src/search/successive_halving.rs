//! Successive halving: the best candidates by the closed forms are simulated, and after each round the better half continues with more
//! seeds. All candidates of a round use the same seeds, so that their differences are not noise.

mod challengers;
mod first_round;

use crate::model::candidate::Candidate;
use crate::model::downscale::{ScaledWorkload, service_time_s};
use crate::model::fault::Fault;
use crate::model::objective::{convert_score, objective_value};
use crate::model::parallel::{Progress, parallel_map};
use crate::model::placements::{RankedCandidate, p99_error};
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use crate::model::text::{error_finding, format_approximate};
use crate::model::trial::{Conditions, Trial, run_trial};
use crate::search::candidate_result::{CandidateResult, choose_result};
use crate::search::choice::{DepartureKind, plain_voter_count, sacrifices_tolerance};
use crate::search::spread::{SATURATION_SEEDS_MIN, is_near_saturation};
use concur::{Objective, ValidationError};
use concur_simulator::load::LoadError;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many candidates run in each round, and the most seeds with which they have run by its end.
const DEFAULT_ROUNDS: [(usize, u64); 3] = [(10, 1), (4, 3), (2, 100)];
const NAMESPACE_ROUNDS: [(usize, u64); 2] = [(5, 1), (2, 2)];
pub(crate) const ALTERNATIVE_ROUNDS: [(usize, u64); 2] = [(2, 1), (1, 2)];
/// The most losses under which a candidate is simulated. The closed forms cover all, and choose the worst.
const SIMULATED_LOSSES_MAX: usize = 16;
/// The most seeds of a system that the winner is compared with, if it did not reach the last round.
const COUNTERPART_SEEDS_MAX: u64 = 3;
/// A later round takes fewer seeds if it would need more events than this.
const ROUND_EVENTS_MAX: f64 = 500_000.0;
/// The most candidates whose capacity is measured, unless the first round has more.
const CAPACITY_PROBES_MAX: usize = 12;
/// The multiple of the scenario's rate that is offered to measure a capacity.
const OVERLOAD_FACTOR: f64 = 1.5;
/// The multiple of one replica's capacity that is offered to measure the peak throughput.
const SATURATION_FACTOR: f64 = 8.0;
/// The least work in flight at that load. Nearby replicas need it to fill their batches, and to keep their leader busy.
const SATURATION_BACKLOG_MIN_S: f64 = 0.16;
/// A closed loop whose operations would queue for longer is not simulated.
const QUEUEING_MAX_S: f64 = 600.0;

/// The reason why a search has no result.
#[derive(Clone, PartialEq)]
pub enum SearchError {
    /// The scenario is invalid, exceeds a limit, or has no candidate that meets its constraints.
    Invalid(ValidationError),
    /// No candidate sustains the workload of one namespace.
    Overload(ValidationError),
    /// The simulator rejected a run.
    Load(LoadError),
}

concur_base::debug_as_display!(SearchError);

/// Runs trials in parallel and reports the progress.
pub(crate) struct Runner<'s> {
    /// The first seed.
    pub(crate) first_seed: u64,
    /// The number of seeds of the last round.
    pub(crate) seed_count: u64,
    pub(crate) threads: usize,
    pub(crate) on_progress: Box<dyn Fn(Progress) + Sync + 's>,
    /// The pauses of writes that have been simulated, each under the text of its load.
    pub(crate) pauses_ms: Mutex<BTreeMap<String, f64>>,
    done_count: AtomicUsize,
    expected_count: AtomicUsize,
}

/// One trial to run: the candidate, the conditions, and the offset of its seed.
pub(crate) type TrialSpec<'a> = (&'a Candidate, Conditions, u64);

impl Runner<'_> {
    pub(crate) fn new() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            first_seed: 1,
            seed_count: 10,
            threads,
            on_progress: Box::new(|_| ()),
            pauses_ms: Mutex::default(),
            done_count: 0.into(),
            expected_count: 0.into(),
        }
    }

    /// Sets how many more runs the progress reports announce.
    pub(crate) fn expect_runs(&self, runs: usize) {
        self.expected_count.store(self.done_count.load(Ordering::Relaxed) + runs, Ordering::Relaxed);
    }

    pub(crate) fn run(&self, space: &SearchSpace<'_>, runs: &[TrialSpec<'_>]) -> Result<Vec<Trial>, LoadError> {
        let run = |(candidate, conditions, offset): &TrialSpec<'_>| {
            let trial = run_trial(space, candidate, conditions, self.first_seed.wrapping_add(*offset));
            let done = self.done_count.fetch_add(1, Ordering::Relaxed) + 1;
            (self.on_progress)(Progress { done, of: self.expected_count.load(Ordering::Relaxed).max(done) });
            trial
        };
        parallel_map(self.threads, runs, run).into_iter().collect()
    }

    /// Simulates the best of `ranked`, which is not empty. Returns the recommended candidate first, then the others by their scores.
    pub(crate) fn run_successive_halving(
        &self,
        space: &SearchSpace<'_>,
        ranked: &[RankedCandidate],
    ) -> Result<Vec<CandidateResult>, SearchError> {
        let rounds: &[_] = if space.namespace == DEFAULT_NAMESPACE { &DEFAULT_ROUNDS } else { &NAMESPACE_ROUNDS };
        self.run_rounds(space, ranked, rounds)
    }

    /// [Successive halving](Self::run_successive_halving) with the given rounds.
    pub(crate) fn run_rounds(
        &self,
        space: &SearchSpace<'_>,
        ranked: &[RankedCandidate],
        rounds: &[(usize, u64)],
    ) -> Result<Vec<CandidateResult>, SearchError> {
        let first_count = rounds[0].0.max(space.scenario.candidates.strategies.len() + 2);
        let selected = self.filter_by_capacity(space, first_round::select_candidates(space, ranked), first_count)?;
        let mut results: Vec<CandidateResult> = selected.into_iter().map(CandidateResult::new).collect();
        self.run_round(space, &mut results, 0..1)?;
        self.run_challengers(space, ranked, &mut results)?;

        let (mut remaining_count, mut seed_count) = (results.len(), 1);
        for &(count, seeds_max) in &rounds[1..] {
            remaining_count = remaining_count.min(count);
            let remaining = &mut results[..remaining_count];
            let runs_per_seed = 1 + space.faults_of(&remaining[0].ranked.candidate).len();
            let events_per_seed = remaining.iter().map(|result| result.now[0].events as f64).sum::<f64>() * runs_per_seed as f64;
            let affordable_count = seed_count + (ROUND_EVENTS_MAX / events_per_seed.max(1.0)) as u64;
            seed_count = seeds_max.min(self.seed_count).min(affordable_count);
            self.run_round(space, remaining, 0..seed_count)?;
            sort_results(space, remaining);
        }

        if results.iter().any(|result| is_near_saturation(space, result)) {
            seed_count = seed_count.max(SATURATION_SEEDS_MIN.min(self.seed_count));
        }
        let winner = self.confirm_winner(space, ranked, &mut results, seed_count)?;
        results[..=winner].rotate_right(1);
        let p99s = results.iter().map(|result| (result.quantile_ms(0.99), &result.ranked.candidate));
        if results[0].misses_p99(space)
            && let Some((p99_ms, nearest)) = p99s.min_by(|a, b| a.0.total_cmp(&b.0))
        {
            return Err(p99_error(space, nearest, p99_ms).into());
        }
        Ok(results)
    }

    /// Sorts the results, and returns the index of the chosen one. It has then run with all seeds, and beside the best system without each
    /// of its departures. These systems and the best score have run under every loss; further losses could only worsen the other scores.
    fn confirm_winner(
        &self,
        space: &SearchSpace<'_>,
        ranked: &[RankedCandidate],
        results: &mut Vec<CandidateResult>,
        seed_count: u64,
    ) -> Result<usize, SearchError> {
        let mut overloaded: Vec<&RankedCandidate> = Vec::new();
        loop {
            sort_results(space, results);
            let feasible: Vec<&CandidateResult> = results.iter().take_while(|result| !result.misses_p99(space)).collect();
            let winner = choose_result(space, &feasible);
            let winning_candidate = results[winner].ranked.candidate.clone();

            let done_before = self.done_count.load(Ordering::Relaxed);
            self.run_remaining_losses(space, &mut results[0])?;
            self.run_remaining_losses(space, &mut results[winner])?;
            self.run_round(space, &mut results[winner..=winner], 0..seed_count)?;

            let voters_min = plain_voter_count(ranked.iter().map(|ranked| &ranked.candidate));
            for departure in DepartureKind::all_of(&winning_candidate, voters_min) {
                let is_counterpart = |other: &Candidate| {
                    departure.is_counterpart(&winning_candidate, other, voters_min) && !sacrifices_tolerance(space, other)
                };
                let Some(predicted_best) = ranked.iter().find(|other| is_counterpart(&other.candidate)) else { continue };
                let is_simulated = results.iter().any(|result| result.ranked.candidate.is_equivalent(&predicted_best.candidate));
                if !is_simulated && !overloaded.contains(&predicted_best) && !self.add_if_sustainable(space, predicted_best, results)? {
                    overloaded.push(predicted_best);
                }

                let counterparts = results.iter_mut().filter(|result| is_counterpart(&result.ranked.candidate));
                if let Some(counterpart) = counterparts.min_by(|a, b| a.score().total_cmp(&b.score())) {
                    self.run_remaining_losses(space, counterpart)?;
                    self.run_round(space, std::slice::from_mut(counterpart), 0..seed_count.min(COUNTERPART_SEEDS_MAX))?;
                }
            }

            if self.done_count.load(Ordering::Relaxed) == done_before {
                return Ok(winner);
            }
        }
    }

    /// Appends the first seed of a candidate to `results`. Returns false if it cannot sustain the workload.
    fn add_if_sustainable(
        &self,
        space: &SearchSpace<'_>,
        ranked: &RankedCandidate,
        results: &mut Vec<CandidateResult>,
    ) -> Result<bool, SearchError> {
        match self.filter_by_capacity(space, vec![ranked.clone()], 1) {
            Err(SearchError::Overload(_)) => return Ok(false),
            sustaining => sustaining?,
        };
        let mut result = CandidateResult::new(ranked.clone());
        self.run_round(space, std::slice::from_mut(&mut result), 0..1)?;
        results.push(result);
        Ok(true)
    }

    /// Runs trials, and scores them by the scenario's objective.
    fn run_scored(&self, space: &SearchSpace<'_>, mut runs: Vec<TrialSpec<'_>>) -> Result<Vec<Trial>, LoadError> {
        let (objective, mut trials) = (space.objective(), self.run(space, &runs)?);
        if objective == Objective::Throughput {
            let mut closed_loop = space.clone();
            (closed_loop.workload.clients, closed_loop.workload.rate) = (1, None);
            for (candidate, conditions, _) in &mut runs {
                let latency_s = ScaledWorkload::new(&closed_loop, candidate, 1.0, conditions.reads, &conditions.lost).slowest_s;
                conditions.load =
                    (SATURATION_FACTOR * latency_s).max(SATURATION_BACKLOG_MIN_S) / service_time_s(space, candidate, conditions.reads);
            }
            trials
                .iter_mut()
                .zip(self.run(&closed_loop, &runs)?)
                .for_each(|(trial, saturated)| trial.capacity = Some(saturated.throughput));
        }
        for trial in &mut trials {
            trial.objective_ms = Some(convert_score(objective, objective_value(objective, std::slice::from_ref(trial))));
        }
        Ok(trials)
    }

    /// Runs the missing ones of these seeds: healthy, under the worst loss so far, and under the other faults.
    pub(crate) fn run_round(&self, space: &SearchSpace<'_>, results: &mut [CandidateResult], seeds: Range<u64>) -> Result<(), LoadError> {
        self.run_missing(space, results, seeds, |result| match result.scored_fault() {
            Some((loss @ Fault::Lost(_), _)) => std::iter::once(loss).chain(&space.other_faults).cloned().collect(),
            _ => space.faults_of(&result.ranked.candidate),
        })?;

        let lacks_zones = |result: &&mut CandidateResult| space.objective() != Objective::Cost && result.now[0].zone_loss_ms.is_none();
        for result in results.iter_mut().filter(lacks_zones) {
            let mut trials = Vec::new();
            for (zoned_space, moved, lost) in space.zone_losses(&result.ranked.candidate) {
                trials.extend(self.run_scored(&zoned_space, vec![(&moved, Conditions { lost, ..Conditions::of(space) }, 0)])?);
            }
            result.now[0].zone_loss_ms = trials.iter().map(Trial::scored_ms).reduce(f64::max);
        }
        Ok(())
    }

    /// Runs the first seed under every loss of members that a candidate promises to survive.
    pub(crate) fn run_remaining_losses(&self, space: &SearchSpace<'_>, result: &mut CandidateResult) -> Result<(), LoadError> {
        self.run_missing(space, std::slice::from_mut(result), 0..1, |result| {
            space.losses_by_severity(&result.ranked.candidate).into_iter().take(SIMULATED_LOSSES_MAX).map(Fault::Lost).collect()
        })
    }

    fn run_missing(
        &self,
        space: &SearchSpace<'_>,
        results: &mut [CandidateResult],
        seeds: Range<u64>,
        faults_of: impl Fn(&CandidateResult) -> Vec<Fault>,
    ) -> Result<(), LoadError> {
        let healthy_conditions = Conditions::of(space);
        let (mut runs, mut labels) = (Vec::new(), Vec::new());
        for (index, result) in results.iter().enumerate() {
            let candidate = &result.ranked.candidate;
            for fault in std::iter::once(None).chain(faults_of(result).into_iter().map(Some)) {
                let (conditions, done_count) = match &fault {
                    None => (healthy_conditions.clone(), result.now.len()),
                    Some(fault) => {
                        let known = result.after.iter().find(|(known, _)| known == fault);
                        (healthy_conditions.under(fault, candidate), known.map_or(0, |(_, trials)| trials.len()))
                    }
                };
                for seed in seeds.start.max(done_count as u64)..seeds.end {
                    runs.push((candidate, conditions.clone(), seed));
                    labels.push((index, fault.clone(), seed as usize));
                }
            }
        }

        let trials = self.run_scored(space, runs)?;
        for ((index, fault, seed), mut trial) in labels.into_iter().zip(trials) {
            let result = &mut results[index];
            if let Some(healthy) = result.now.get(seed).filter(|_| space.objective() == Objective::Cost) {
                // A failure is too brief to change the bill.
                (trial.monthly_cost, trial.objective_ms) = (healthy.monthly_cost, healthy.objective_ms);
            }
            match fault.map(|fault| (result.after.iter().position(|(known, _)| *known == fault), fault)) {
                None => result.now.push(trial),
                Some((Some(known), _)) => result.after[known].1.push(trial),
                Some((None, fault)) => result.after.push((fault, vec![trial])),
            }
        }
        Ok(())
    }

    /// The first `count` candidates that can sustain the workload.
    fn filter_by_capacity(
        &self,
        space: &SearchSpace<'_>,
        candidates: Vec<RankedCandidate>,
        count: usize,
    ) -> Result<Vec<RankedCandidate>, SearchError> {
        let (workload, pending_max) = (&space.workload, space.scenario.system.limits.pending_commands_max as f64);
        let (mut sustaining, mut capacity_max) = (Vec::new(), 0.0_f64);
        for ranked in candidates.into_iter().take(count.max(CAPACITY_PROBES_MAX)) {
            if sustaining.len() == count {
                break;
            }
            let service_s = service_time_s(space, &ranked.candidate, workload.reads);
            let slowest_s = ScaledWorkload::new(space, &ranked.candidate, 1.0, workload.reads, &[]).slowest_s;
            let capacity = match workload.rate {
                _ if service_s * workload.rate.map_or(workload.clients as f64, |_| 1.0) > QUEUEING_MAX_S => Some(1.0 / service_s),
                Some(rate) if rate * service_s > 0.5 || rate * space.busiest_share() * slowest_s > pending_max / 2.0 => {
                    let overload = Conditions { load: OVERLOAD_FACTOR, answers_max: 2_000, ..Conditions::of(space) };
                    Some(self.run(space, &[(&ranked.candidate, overload, 0)])?[0].throughput).filter(|capacity| *capacity < rate)
                }
                _ => None,
            };
            match capacity {
                Some(capacity) => capacity_max = capacity_max.max(capacity),
                None => sustaining.push(ranked),
            }
        }
        if !sustaining.is_empty() {
            return Ok(sustaining);
        }
        let demand = workload.rate.map_or(format!("{} clients", workload.clients), |rate| format!("a rate of {rate}"));
        let problem = format!(
            "no candidate sustains more than about {} operations a second, and `{}` has {demand}",
            format_approximate(capacity_max),
            space.namespace
        );
        let reason = "beyond its capacity, a system queues operations until it rejects them";
        let fix = "split the data over several systems, read at a weaker level, or raise the bandwidth; `concur bench` measures your own machines";
        Err(SearchError::Overload(ValidationError { findings: vec![error_finding("C083", "workload", problem, reason, fix.into())] }))
    }
}

/// Sorts by score, with the candidates that miss `p99_max` last.
pub(crate) fn sort_results(space: &SearchSpace<'_>, results: &mut [CandidateResult]) {
    results.sort_by(|a, b| a.score().total_cmp(&b.score()));
    results.sort_by_cached_key(|result| result.misses_p99(space));
}

impl fmt::Debug for Runner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner")
            .field("seed", &self.first_seed)
            .field("seeds", &self.seed_count)
            .field("threads", &self.threads)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for SearchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(invalid) | Self::Overload(invalid) => invalid.fmt(f),
            Self::Load(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for SearchError {}

impl From<ValidationError> for SearchError {
    fn from(error: ValidationError) -> Self {
        Self::Invalid(error)
    }
}

impl From<LoadError> for SearchError {
    fn from(error: LoadError) -> Self {
        Self::Load(error)
    }
}
