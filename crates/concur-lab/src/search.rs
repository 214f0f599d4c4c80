//! `Search` runs the steps of the lab in order.

use crate::comparison::Comparison;
use crate::curve::{AXES, Curve, RUNS_PER_STRATEGY, contenders_within_budget};
use crate::namespaces::{assign, constrained, reserve};
use crate::parallel::Progress;
use crate::placements::{PLACEMENTS_MAX, Ranked, explain_infeasible, placement_count, ranked};
use crate::setting::Setting;
use crate::successive_halving::{Runner, SearchError};
use crate::text::{approximate, over_limit};
use concur::{Scenario, ValidationError};
use std::sync::OnceLock;

/// About how many runs a search takes, for progress reports: for the default namespace, and for each other one.
const RUNS: (usize, usize) = (60, 12);

/// Searches for the system that serves a scenario best.
#[derive(Debug)]
pub struct Search<'s> {
    setting: Setting<'s>,
    runner: Runner<'s>,
    crossovers: bool,
    ranking: OnceLock<Result<Ranking<'s>, ValidationError>>,
}

/// The result of the closed forms for the default namespace.
#[derive(Debug, Clone)]
struct Ranking<'s> {
    setting: Setting<'s>,
    /// Not empty.
    candidates: Vec<Ranked>,
    evaluated: usize,
}

impl<'s> Search<'s> {
    /// Prepares a search on every core.
    ///
    /// # Errors
    /// As [`Setting::new`].
    pub fn new(scenario: &'s Scenario) -> Result<Self, ValidationError> {
        Ok(Self { setting: Setting::new(scenario)?, runner: Runner::new(), crossovers: true, ranking: OnceLock::new() })
    }

    /// Sets the allowed numbers of replicas.
    #[must_use]
    pub fn replicas(mut self, counts: impl IntoIterator<Item = usize>) -> Self {
        self.setting.counts = counts.into_iter().collect();
        self.ranking = OnceLock::new();
        self
    }

    /// Sets the number of seeds for the last two candidates, up to 100.
    #[must_use]
    pub fn seeds(mut self, count: u64) -> Self {
        self.runner.seeds = count.max(1);
        self
    }

    /// Sets the first seed. The same one gives the same result.
    #[must_use]
    pub fn first_seed(mut self, seed: u64) -> Self {
        self.runner.seed = seed;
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
    pub fn setting(&self) -> &Setting<'s> {
        &self.setting
    }

    /// The best candidate by the closed forms alone, and how many were evaluated.
    ///
    /// # Errors
    /// C082 if no candidate meets the constraints, with the best reachable figure; C083 if there are too many placements.
    pub fn provisional(&self) -> Result<(Ranked, usize), ValidationError> {
        self.ranking().map(|ranking| (ranking.candidates[0].clone(), ranking.evaluated))
    }

    /// Simulates the best candidates of each namespace, and finds the crossovers of the default one.
    ///
    /// # Errors
    /// As [`provisional`](Self::provisional), and C083 if no candidate carries the workload.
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
        let Ranking { setting, candidates, evaluated } = self.ranking()?.clone();
        let Self { setting: unconstrained, runner, crossovers, .. } = self;
        let curve_runs = if crossovers { RUNS_PER_STRATEGY } else { 0 };
        runner.expect(RUNS.0 + RUNS.1 * setting.scenario.system.namespaces.len() + curve_runs * setting.strategies.len());
        let standings = runner.race(&setting, &candidates)?;
        let assignments =
            assign(&unconstrained, &standings[0].ranked.candidate, |setting, ranked| Ok(runner.race(setting, ranked)?.swap_remove(0)))?;
        let close = standings[1..].iter().any(|other| other.is_as_good_as(&standings[0]));
        let (curves, flips) = Default::default();
        let mut comparison =
            Comparison { standings, seen: evaluated, close, curves, flips, setting, unconstrained, runner, candidates, assignments };
        let contenders = contenders_within_budget(&comparison.standings, comparison.contenders());
        comparison.runner.expect(curve_runs * contenders.len());
        for (axis, measures) in AXES.into_iter().filter(|_| crossovers) {
            let (runner, setting, standings) = (&comparison.runner, &comparison.setting, &comparison.standings);
            let curve = Curve::measure(runner, setting, standings, &contenders, axis)?;
            for &measure in measures {
                comparison.flips.extend(curve.crossover(runner, setting, standings, measure)?);
            }
            comparison.curves.push(curve);
        }
        Ok(comparison)
    }

    fn ranking(&self) -> Result<&Ranking<'s>, ValidationError> {
        let rank = || {
            // A constrained namespace is ranked with and without its constraint.
            let placements = placement_count(&self.setting) * (1 + 2 * constrained(self.setting.scenario).len()) as f64;
            if placements > PLACEMENTS_MAX {
                let what =
                    format!("there are about {} placements, and the limit is {}", approximate(placements), approximate(PLACEMENTS_MAX));
                return Err(over_limit("candidates", what, "name fewer `regions` or `replicas` under `[candidates]`"));
            }
            let setting = reserve(&self.setting)?;
            let (candidates, evaluated) = ranked(&setting);
            if candidates.is_empty() { Err(explain_infeasible(&setting)) } else { Ok(Ranking { setting, candidates, evaluated }) }
        };
        self.ranking.get_or_init(rank).as_ref().map_err(Clone::clone)
    }
}
