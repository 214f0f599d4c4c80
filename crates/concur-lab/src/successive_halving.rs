//! Successive halving: the best candidates by the closed forms are simulated, and after each round the better half continues with more
//! seeds. All candidates of a round use the same seeds, so that their differences are not noise.

mod challengers;

use crate::candidate::Candidate;
use crate::candidate_result::CandidateResult;
use crate::downscale::{ScaledWorkload, service_time_s};
use crate::fault::Fault;
use crate::objective::{convert_score, objective_value};
use crate::parallel::{Progress, parallel_map};
use crate::placements::{RankedCandidate, p99_error};
use crate::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use crate::text::{error_finding, format_approximate};
use crate::trial::{Conditions, Trial, run_trial};
use concur::{Objective, Order, ValidationError};
use concur_core::CommitPath;
use concur_sim::load::LoadError;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many candidates run in each round, and the most seeds with which they have run by its end.
const DEFAULT_ROUNDS: [(usize, u64); 3] = [(10, 1), (4, 3), (2, 100)];
const NAMESPACE_ROUNDS: [(usize, u64); 2] = [(5, 1), (2, 2)];
pub(crate) const ALTERNATIVE_ROUNDS: [(usize, u64); 2] = [(2, 1), (1, 2)];
/// The most losses under which a candidate is simulated. The closed forms cover all, and choose the worst.
const SIMULATED_LOSSES_MAX: usize = 16;
/// The share of the best closed form with a leader that direct votes must save, to be simulated.
const DIRECT_VOTES_GAIN_MIN: f64 = 0.05;
/// A later round takes fewer seeds if it would need more events than this.
const ROUND_EVENTS_MAX: f64 = 500_000.0;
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
    /// The simulator rejected a run.
    Load(LoadError),
}

concur_core::debug_as_display!(SearchError);

/// Runs trials in parallel and reports the progress.
pub(crate) struct Runner<'s> {
    /// The first seed.
    pub(crate) first_seed: u64,
    /// The number of seeds of the last round.
    pub(crate) seed_count: u64,
    pub(crate) threads: usize,
    pub(crate) on_progress: Box<dyn Fn(Progress) + Sync + 's>,
    done_count: AtomicUsize,
    expected_count: AtomicUsize,
}

/// One trial to run: the candidate, the conditions, and the offset of its seed.
pub(crate) type TrialSpec<'a> = (&'a Candidate, Conditions, u64);

impl Runner<'_> {
    pub(crate) fn new() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Self { first_seed: 1, seed_count: 10, threads, on_progress: Box::new(|_| ()), done_count: 0.into(), expected_count: 0.into() }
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
        let first_count = rounds[0].0.max(space.scenario.candidates.strategies.len() + 1);
        let selected = self.filter_by_capacity(space, select_candidates(space, ranked))?;
        let mut results: Vec<CandidateResult> = selected.into_iter().take(first_count).map(CandidateResult::new).collect();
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

        let winner = self.confirm_winner(space, &mut results, seed_count)?;
        results[..=winner].rotate_right(1);
        let p99s = results.iter().map(|result| (result.quantile_ms(0.99), &result.ranked.candidate));
        if results[0].misses_p99(space)
            && let Some((p99_ms, nearest)) = p99s.min_by(|a, b| a.0.total_cmp(&b.0))
        {
            return Err(p99_error(space, nearest, p99_ms).into());
        }
        Ok(results)
    }

    /// Sorts the results, and returns the index of the preferred one among those close to the best. Both have then run under every loss,
    /// and the winner with all seeds. Further losses could only worsen the scores of the others.
    fn confirm_winner(&self, space: &SearchSpace<'_>, results: &mut [CandidateResult], seed_count: u64) -> Result<usize, LoadError> {
        loop {
            sort_results(space, results);
            let is_close = |&rank: &usize| !results[rank].misses_p99(space) && results[rank].is_within_model_error_of(&results[0]);
            let close_ranks = (0..results.len()).filter(is_close);
            let winner = close_ranks.min_by_key(|&rank| preference(space, &results[rank].ranked.candidate)).unwrap_or_default();

            let done_before = self.done_count.load(Ordering::Relaxed);
            self.run_remaining_losses(space, &mut results[0])?;
            self.run_remaining_losses(space, &mut results[winner])?;
            self.run_round(space, &mut results[winner..=winner], 0..seed_count)?;
            if self.done_count.load(Ordering::Relaxed) == done_before {
                return Ok(winner);
            }
        }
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
            Some((loss @ Fault::Lost(_), _)) => std::iter::once(loss).chain(&space.harms).cloned().collect(),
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
            let members = space.member_regions(&result.ranked.candidate);
            let losses = space.losses_by_severity(&result.ranked.candidate).into_iter();
            losses.filter(|lost| lost.iter().any(|region| members.contains(region))).take(SIMULATED_LOSSES_MAX).map(Fault::Lost).collect()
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

    /// Drops the candidates that cannot sustain the workload.
    fn filter_by_capacity(&self, space: &SearchSpace<'_>, candidates: Vec<RankedCandidate>) -> Result<Vec<RankedCandidate>, SearchError> {
        let (workload, pending_max) = (&space.workload, space.scenario.system.limits.pending_commands_max as f64);
        let (mut sustaining, mut capacity_max) = (Vec::new(), 0.0_f64);
        for ranked in candidates {
            let service_s = service_time_s(space, &ranked.candidate, workload.reads);
            let slowest_s = ScaledWorkload::new(space, &ranked.candidate, 1.0, workload.reads, &[]).slowest_s;
            let capacity = match workload.rate {
                _ if service_s * workload.rate.map_or(workload.clients as f64, |_| 1.0) > QUEUEING_MAX_S => Some(1.0 / service_s),
                Some(rate) if rate * service_s > 0.5 || rate * slowest_s > pending_max / 2.0 => {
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
        Err(ValidationError { findings: vec![error_finding("C083", "workload", problem, reason, fix.into())] }.into())
    }
}

/// Sorts by score, with the candidates that miss `p99_max` last.
fn sort_results(space: &SearchSpace<'_>, results: &mut [CandidateResult]) {
    results.sort_by(|a, b| a.score().total_cmp(&b.score()));
    results.sort_by_cached_key(|result| result.misses_p99(space));
}

/// The order among candidates within the model's error: the less complex first, then those in the scenario's own regions.
fn preference(space: &SearchSpace<'_>, candidate: &Candidate) -> ((u8, usize, bool), bool) {
    (candidate.complexity(), candidate.replicas.iter().any(|&region| space.is_added(region)))
}

/// The candidates to simulate: first the best of each protocol family (same commit path and order) and of each strategy that the scenario
/// names, then the best of each other size and quorum. Custom quorums are left out if their best candidate only ties with one of the same
/// family and size.
fn select_candidates(space: &SearchSpace<'_>, ranked: &[RankedCandidate]) -> Vec<RankedCandidate> {
    let family = |ranked: &RankedCandidate| (ranked.candidate.write_path(), ranked.candidate.order == Order::Total);
    let size = |ranked: &RankedCandidate| (family(ranked), ranked.candidate.replicas.len());
    let (mut family_leaders, mut variants, mut ties): (Vec<&RankedCandidate>, Vec<&RankedCandidate>, Vec<&RankedCandidate>) =
        Default::default();
    let plain_leader = ranked.iter().find(|ranked| ranked.candidate.write_path() == (CommitPath::Leader, false));
    let direct_score_max = plain_leader.map_or(f64::INFINITY, |plain| plain.rounded_score(space) as f64 * (1.0 - DIRECT_VOTES_GAIN_MIN));
    let is_promising = |ranked: &&RankedCandidate| {
        !ranked.candidate.strategy.0.has_direct_votes() || (ranked.rounded_score(space) as f64) < direct_score_max
    };

    for candidate in ranked.iter().filter(is_promising) {
        let same_size = || family_leaders.iter().chain(&variants).chain(&ties).filter(|other| size(other) == size(candidate));
        if same_size().any(|other| other.candidate.quorums == candidate.candidate.quorums) {
            continue;
        }
        if candidate.candidate.quorums.is_some() && same_size().any(|other| other.rounded_score(space) == candidate.rounded_score(space)) {
            ties.push(candidate);
        } else if family_leaders.iter().any(|other| family(other) == family(candidate)) {
            variants.push(candidate);
        } else {
            family_leaders.push(candidate);
        }
    }
    // The simplest candidate may be recommended, so it is always simulated.
    let least_complexity = ranked.iter().map(|ranked| ranked.candidate.complexity()).min();
    variants.sort_by_key(|ranked| Some(ranked.candidate.complexity()) != least_complexity);

    let named = &space.scenario.candidates.strategies;
    let mut selected: Vec<&RankedCandidate> = family_leaders;
    for candidate in ranked.iter().filter(|ranked| named.contains(&ranked.candidate.strategy)) {
        if selected.iter().all(|other| other.candidate.strategy != candidate.candidate.strategy) {
            variants.retain(|variant| variant.candidate != candidate.candidate);
            selected.push(candidate);
        }
    }

    let variant_count = DEFAULT_ROUNDS[0].0.saturating_sub(selected.len()).max(1);
    selected.into_iter().chain(variants.into_iter().take(variant_count)).cloned().collect()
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
            Self::Invalid(invalid) => invalid.fmt(f),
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
