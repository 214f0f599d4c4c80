//! `Search` runs the steps of the lab in order.

use crate::baseline::Baseline;
use crate::comparison::Comparison;
use crate::curve::{AXES, Curve, RUNS_PER_STRATEGY, contenders_within_budget};
use crate::namespaces::{assign_namespaces, check_feasible, is_constrained, node_regions};
use crate::parallel::Progress;
use crate::placements::{PLACEMENTS_MAX, RankedCandidate, explain_infeasible, placement_count, rank_candidates};
use crate::search_space::SearchSpace;
use crate::successive_halving::{Runner, SearchError};
use crate::text::{format_approximate, limit_error};
use crate::volume_choice::VolumeChoice;
use concur::{Quorums, Scenario, ValidationError};
use std::sync::OnceLock;

/// About how many runs a search takes, for progress reports: for the default namespace, and for each other one.
const ESTIMATED_RUNS: (usize, usize) = (62, 14);

/// Searches for the system that serves a scenario best.
#[derive(Debug)]
pub struct Search<'s> {
    space: SearchSpace<'s>,
    runner: Runner<'s>,
    crossovers: bool,
    ranking: OnceLock<Result<Ranking, ValidationError>>,
}

/// The result of the closed forms for the default namespace.
#[derive(Debug, Clone)]
struct Ranking {
    /// The ranked candidates; never empty.
    candidates: Vec<RankedCandidate>,
    evaluated_count: usize,
}

impl<'s> Search<'s> {
    /// Prepares a search on every core.
    ///
    /// # Errors
    ///
    /// Fails like [`SearchSpace::new`].
    pub fn new(scenario: &'s Scenario) -> Result<Self, ValidationError> {
        Ok(Self { space: SearchSpace::new(scenario)?, runner: Runner::new(), crossovers: true, ranking: OnceLock::new() })
    }

    /// Sets the allowed numbers of replicas.
    #[must_use]
    pub fn replicas(mut self, counts: impl IntoIterator<Item = usize>) -> Self {
        self.space.counts = counts.into_iter().collect();
        self.ranking = OnceLock::new();
        self
    }

    /// Keeps the system's volume even if it is broadcast. Without this call, broadcast counts as a default, which the search replaces by
    /// thrifty fan-out for a measured gain.
    #[must_use]
    pub fn keep_volume(mut self) -> Self {
        self.space.volume = VolumeChoice::Stated(self.space.volume.fanout());
        self.ranking = OnceLock::new();
        self
    }

    /// Keeps the system's quorums even if they are majorities. Without this call, majorities count as a default, and the search also tries
    /// other quorums.
    #[must_use]
    pub fn keep_quorums(mut self) -> Self {
        self.space.stated_quorums.get_or_insert(Quorums::Majority);
        self.ranking = OnceLock::new();
        self
    }

    /// Sets the number of seeds for the last two candidates, up to 100.
    #[must_use]
    pub fn seeds(mut self, count: u64) -> Self {
        self.runner.seed_count = count.max(1);
        self
    }

    /// Sets the first seed. The same one gives the same result.
    #[must_use]
    pub fn first_seed(mut self, seed: u64) -> Self {
        self.runner.first_seed = seed;
        self
    }

    /// Sets the number of threads.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Self {
        self.runner.threads = threads.max(1);
        self
    }

    /// Sets whether curves and crossovers are computed. They take most of a search's time.
    #[must_use]
    pub fn crossovers(mut self, crossovers: bool) -> Self {
        self.crossovers = crossovers;
        self
    }

    /// Sets a callback for progress, which any thread may call.
    #[must_use]
    pub fn on_progress(mut self, callback: impl Fn(Progress) + Sync + 's) -> Self {
        self.runner.on_progress = Box::new(callback);
        self
    }

    /// The search space of the default namespace.
    pub fn space(&self) -> &SearchSpace<'s> {
        &self.space
    }

    /// The best candidate by the closed forms alone, and how many were evaluated.
    ///
    /// # Errors
    ///
    /// C082 if no candidate meets the constraints, with the best reachable value; C083 if there are too many placements.
    pub fn provisional(&self) -> Result<(RankedCandidate, usize), ValidationError> {
        self.ranking().map(|ranking| (ranking.candidates[0].clone(), ranking.evaluated_count))
    }

    /// Simulates the best candidates of each namespace, and finds the crossovers of the default one.
    ///
    /// # Errors
    /// As [`provisional`](Self::provisional), and C083 if no candidate sustains the workload.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// let scenario = concur::Scenario::from_toml(concur_lab::EXAMPLE)?;
    /// let comparison = concur_lab::Search::new(&scenario)?.crossovers(false).run()?;
    /// println!("{}", comparison.result().system_toml);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn run(self) -> Result<Comparison<'s>, SearchError> {
        let Ranking { candidates, evaluated_count } = self.ranking()?.clone();
        let Self { mut space, runner, crossovers, .. } = self;
        let curve_runs = if crossovers { RUNS_PER_STRATEGY } else { 0 };
        runner.expect_runs(
            ESTIMATED_RUNS.0
                + ESTIMATED_RUNS.1 * space.scenario.system.namespaces.len()
                + curve_runs * space.strategies.len().min(concur::strategies().len()),
        );
        let stated_space = space.clone();
        let mut results = runner.run_with_best_volume(&mut space, &candidates)?;
        let baseline =
            space.scenario.baseline.as_ref().map(|design| Baseline::simulate(&runner, &stated_space, design, &results[0])).transpose()?;
        if let Some(kept) = baseline.as_ref().filter(|baseline| baseline.is_kept) {
            if space.volume != stated_space.volume {
                // All rows have the recommendation's volume.
                results = runner.run_successive_halving(&stated_space, &candidates).unwrap_or_default();
            }
            results.retain(|result| result.ranked.candidate != kept.result.ranked.candidate);
            results.insert(0, kept.result.clone());
            space = kept.space.clone();
        }
        let mut assignments = assign_namespaces(&space, &results[0].ranked.candidate, |space, ranked| {
            Ok(runner.run_with_best_volume(space, ranked)?.swap_remove(0))
        })?;
        space.cluster_diameter = space.places.diameter(&node_regions(&space, &results[0].ranked.candidate, &assignments));
        assignments.iter_mut().for_each(|assignment| assignment.space.cluster_diameter = space.cluster_diameter);
        let is_tie = results[1..].iter().any(|other| other.is_as_good_as(&results[0]));
        let (curves, confirmed_crossovers) = Default::default();
        let mut comparison = Comparison {
            standings: results,
            seen: evaluated_count,
            close: is_tie,
            curves,
            flips: confirmed_crossovers,
            space,
            baseline,
            runner,
            candidates,
            assignments,
        };
        let contenders = contenders_within_budget(&comparison.standings, comparison.contenders());
        comparison.runner.expect_runs(curve_runs * contenders.len());
        for (axis, metrics) in AXES.into_iter().filter(|_| crossovers) {
            let (runner, space, results) = (&comparison.runner, &comparison.space, &comparison.standings);
            let curve = Curve::simulate(runner, space, results, &contenders, axis)?;
            for &metric in metrics {
                comparison.flips.extend(curve.find_crossover(runner, space, results, metric)?);
            }
            comparison.curves.push(curve);
        }
        Ok(comparison)
    }

    fn ranking(&self) -> Result<&Ranking, ValidationError> {
        let rank = || {
            let (space, scenario) = (&self.space, self.space.scenario);
            // A constrained namespace is ranked with and without its constraint.
            let constrained_count = scenario.system.namespaces.iter().filter(|namespace| is_constrained(scenario, namespace)).count();
            let placements = placement_count(space) * (1 + 2 * constrained_count) as f64;
            if placements > PLACEMENTS_MAX {
                let problem = format!(
                    "there are about {} placements, and the limit is {}",
                    format_approximate(placements),
                    format_approximate(PLACEMENTS_MAX)
                );
                return Err(limit_error("candidates", problem, "name fewer `regions` or `replicas` under `[candidates]`"));
            }
            scenario.baseline.iter().try_for_each(|design| space.resolve(design).map(drop))?;
            check_feasible(space)?;
            let (candidates, evaluated_count) = rank_candidates(space);
            if candidates.is_empty() { Err(explain_infeasible(space)) } else { Ok(Ranking { candidates, evaluated_count }) }
        };
        self.ranking.get_or_init(rank).as_ref().map_err(Clone::clone)
    }
}
