//! The simplest, the fastest and the cheapest system, beside the recommended one.

use crate::model::objective::{convert_score, format_objective, objective_value};
use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::search::candidate_result::{CandidateResult, mean_of, tie_margin_ms};
use crate::search::choice::{is_latency, is_noticeable, simplicity};
use crate::search::comparison::Comparison;
use crate::search::namespaces::etcd_namespace;
use crate::search::result::Recommendation;
use crate::search::successive_halving::SearchError;
use concur::Objective;
use serde::Serialize;
use std::time::Duration;

/// A system for the default namespace that is best in some respect.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Pick {
    /// The respects in which it is best. Each label belongs to exactly one pick.
    pub labels: Vec<PickLabel>,
    /// The rank of its [row](crate::ResultRow). `None` for a system without a row, such as the simplest without its observers.
    pub rank: Option<usize>,
    /// The system and its latencies.
    pub system: Recommendation,
    /// How many voters may fail.
    pub tolerated_failures: usize,
    /// The healthy mean latency of reads and writes together.
    pub mean_ms: f64,
    /// Their healthy p99 latency.
    pub p99_ms: f64,
    /// Their mean latency under the worst failure, if one was simulated.
    pub after_ms: Option<f64>,
    /// US dollars a month for this namespace alone. Unless cost is the objective, all picks serve the recommendation's throughput.
    pub monthly_cost: f64,
}

/// The respect in which a [`Pick`] is best, among the simulated candidates that meet the constraints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PickLabel {
    /// The lab's choice.
    Recommended,
    /// The fewest departures from Raft with three voters and majorities, and no observers unless a goal needs them.
    Simplest,
    /// The best healthy value of the objective; for the objective `cost`, of the mean latency. The recommendation wins a tie.
    Fastest,
    /// The lowest cost. A candidate without another label must save more than the model's error.
    Cheapest,
}

impl PickLabel {
    /// Its name in the verdict.
    pub fn name(self) -> &'static str {
        match self {
            Self::Recommended => "recommended",
            Self::Simplest => "simplest",
            Self::Fastest => "fastest",
            Self::Cheapest => "cheapest",
        }
    }
}

impl<'s> Comparison<'s> {
    /// The recommended, the simplest, the fastest and the cheapest system of the default namespace, in that order and each only once.
    pub fn picks(&self) -> Vec<Pick> {
        self.picked_results().into_iter().map(|(result, labels)| self.pick(result, labels)).collect()
    }

    /// The result and the labels of each of the [`picks`](Self::picks).
    pub(crate) fn picked_results(&self) -> Vec<(&CandidateResult, Vec<PickLabel>)> {
        let simplest = self.without_observers.as_ref().map_or_else(|| self.simplest(), |(_, result)| result);
        let fastest = self.fastest();
        let cheapest = self.cheapest([self.best(), simplest, fastest]);

        let mut picks: Vec<(&CandidateResult, Vec<PickLabel>)> = vec![(self.best(), vec![PickLabel::Recommended])];
        for (result, label) in [(simplest, PickLabel::Simplest), (fastest, PickLabel::Fastest), (cheapest, PickLabel::Cheapest)] {
            match picks.iter_mut().find(|(known, _)| std::ptr::eq(*known, result)) {
                Some((_, labels)) => labels.push(label),
                None => picks.push((result, vec![label])),
            }
        }
        picks
    }

    /// The simplest of the `standings`, with its observers.
    pub(crate) fn simplest(&self) -> &CandidateResult {
        self.feasible_results().min_by_key(|result| simplicity(&result.ranked.candidate)).unwrap_or(self.best())
    }

    /// The fastest of the systems that meet the constraints, including those that the verdict names beside the `standings`.
    fn fastest(&self) -> &CandidateResult {
        let today = self.baseline.iter().filter(|today| today.unmet_constraint().is_none()).map(|today| &today.result);
        let alternatives = self.within_named_regions.iter().chain(&self.without_observers).map(|(_, result)| result);
        let results = self.feasible_results().chain(alternatives).chain(today);
        let fastest = results.min_by(|a, b| self.healthy_time(a).total_cmp(&self.healthy_time(b))).unwrap_or(self.best());

        let objective = self.space.speed_objective();
        let shown_value = |result: &CandidateResult| format_objective(objective, objective_value(objective, &result.now));
        if shown_value(fastest) == shown_value(self.best()) { self.best() } else { fastest }
    }

    /// The fastest system, or the recommendation if the difference is too small to need an explanation.
    pub(crate) fn clearly_fastest(&self) -> &CandidateResult {
        let fastest = self.fastest();
        let is_tie = self.healthy_time(self.best()) <= self.healthy_time(fastest) + tie_margin_ms(self.healthy_time(fastest));
        if is_tie { self.best() } else { fastest }
    }

    fn healthy_time(&self, result: &CandidateResult) -> f64 {
        let objective = self.space.speed_objective();
        convert_score(objective, objective_value(objective, &result.now))
    }

    /// The `standings` that meet `p99_max`.
    pub(crate) fn feasible_results(&self) -> impl Iterator<Item = &CandidateResult> + Clone {
        self.standings.iter().filter(|result| !result.misses_p99(&self.space))
    }

    /// Simulates the simplest candidate without its observers, if it has any and meets the goals without them.
    pub(crate) fn simulate_without_observers(&self) -> Result<Option<(SearchSpace<'s>, CandidateResult)>, SearchError> {
        let candidate = &self.simplest().ranked.candidate;
        let stated_observers = Some((candidate.clone(), Vec::new()));
        let space = SearchSpace { stated_observers, cluster_diameter: Duration::ZERO, ..self.space.clone() };
        // A search for another objective keeps only the observers that it needs.
        if !is_latency(space.objective()) || self.space.observers(candidate).is_empty() || !space.allows(candidate) {
            return Ok(None);
        }

        let mut result = CandidateResult::new(RankedCandidate::new(&space, candidate.clone()));
        self.runner.run_round(&space, std::slice::from_mut(&mut result), 0..1)?;
        self.runner.run_remaining_losses(&space, &mut result)?;
        Ok((!result.misses_p99(&space)).then_some((space, result)))
    }

    fn cheapest<'a>(&'a self, other_picks: [&'a CandidateResult; 3]) -> &'a CandidateResult {
        let cost = |result: &CandidateResult| self.comparable_cost(result).round();
        let by_cost = |a: &&CandidateResult, b: &&CandidateResult| cost(a).total_cmp(&cost(b));
        let cheapest_pick = other_picks.into_iter().min_by(by_cost).unwrap_or(self.best());
        let cheaper = self.feasible_results().filter(|other| is_noticeable(Objective::Cost, cost(other), cost(cheapest_pick)));
        cheaper.min_by(by_cost).unwrap_or(cheapest_pick)
    }

    /// The cost at the recommendation's throughput. Clients that never pause would otherwise make the slowest system the cheapest.
    fn comparable_cost(&self, result: &CandidateResult) -> f64 {
        if self.space.objective() == Objective::Cost || std::ptr::eq(result, self.best()) {
            return result.monthly_cost();
        }
        let space = self.space_of(result);
        let rate = space.billed_rate(1.0, mean_of(&self.best().now, |trial| trial.throughput));
        let node_count = space.member_regions(&result.ranked.candidate).len();
        space.monthly_cost(node_count, rate * mean_of(&result.now, |trial| trial.far_bytes)).total
    }

    fn pick(&self, result: &CandidateResult, labels: Vec<PickLabel>) -> Pick {
        let space = self.space_of(result);
        let etcd_namespace = if std::ptr::eq(result, self.best()) { self.etcd_namespace() } else { etcd_namespace(space.scenario).into() };
        Pick {
            labels,
            rank: self.standings.iter().position(|other| std::ptr::eq(other, result)).map(|index| index + 1),
            system: Recommendation::new(space, result, &etcd_namespace),
            tolerated_failures: result.ranked.candidate.quorum_system().tolerated_failures(),
            mean_ms: result.mean_ms(),
            p99_ms: result.quantile_ms(0.99),
            after_ms: result.scored_fault().map(|_| result.mean_under_fault_ms()),
            monthly_cost: self.comparable_cost(result),
        }
    }
}
