//! `Comparison` holds every run of a search.

use crate::model::cost::MonthlyCost;
use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::search::baseline::Baseline;
use crate::search::candidate_result::{CandidateResult, mean_of};
use crate::search::curve::{AXES, Axis, Crossover, Curve};
use crate::search::deployment;
use crate::search::namespaces::{Assignment, has_own_load, node_regions, sized_node_regions};
use crate::search::successive_halving::{Runner, SearchError};
use std::sync::OnceLock;

/// Every run of a search. It borrows the scenario to render figures; [`Comparison::result`] gives the owned summary.
///
/// ```no_run
/// # let scenario = concur::Scenario::from_toml(concur_lab::EXAMPLE)?;
/// let comparison = concur_lab::Search::new(&scenario)?.run()?;
/// std::fs::write("report.html", comparison.report("Orders")?.html())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Comparison<'s> {
    /// The simulated candidates of the default namespace: the recommended one first, then the others by their scores.
    pub standings: Vec<CandidateResult>,
    /// How many candidates the closed forms evaluated.
    pub seen: usize,
    /// Whether another candidate tied with the recommended one, which is the less complex.
    pub close: bool,
    /// The best candidate of each strategy as one parameter changes.
    pub curves: Vec<Curve>,
    /// The confirmed crossovers.
    pub crossovers: Vec<Crossover>,
    pub(crate) space: SearchSpace<'s>,
    /// The name and the space of each of the `standings`, if they were given and not searched for.
    pub(crate) given_systems: Vec<(String, SearchSpace<'s>)>,
    pub(crate) baseline: Option<Baseline<'s>>,
    pub(crate) runner: Runner<'s>,
    /// The ranking by the closed forms.
    pub(crate) candidates: Vec<RankedCandidate>,
    /// The candidates chosen for the other namespaces.
    pub(crate) assignments: Vec<Assignment<'s>>,
    /// The best default namespace in the scenario's own regions, if the recommended one uses others.
    pub(crate) within_named_regions: Option<(SearchSpace<'s>, CandidateResult)>,
    /// A better default namespace in other regions, if the scenario keeps its own.
    pub(crate) with_other_regions: Option<(SearchSpace<'s>, CandidateResult)>,
    /// The simplest candidate without its observers, if it has some and needs none.
    pub(crate) without_observers: Option<(SearchSpace<'s>, CandidateResult)>,
    /// The keyspace of each namespace whose load needs one, with only that namespace's route.
    pub(crate) sized_keyspaces: Vec<concur::Keyspace>,
    /// The region of each node of the cluster, if there are such keyspaces.
    pub(crate) keyspace_nodes: Vec<usize>,
    pub(crate) suggestions: OnceLock<Vec<String>>,
}

impl<'s> Comparison<'s> {
    /// The recommended candidate of the default namespace.
    pub fn best(&self) -> &CandidateResult {
        &self.standings[0]
    }

    /// The best candidate of another strategy.
    pub fn runner_up(&self) -> Option<&CandidateResult> {
        self.contenders().get(1).map(|index| &self.standings[*index])
    }

    /// The *contenders*: the index in `standings` of each strategy's best candidate, or of every given system.
    pub fn contenders(&self) -> Vec<usize> {
        if !self.given_systems.is_empty() {
            return (0..self.standings.len()).collect();
        }
        let name = |index: usize| self.standings[index].ranked.candidate.name();
        (0..self.standings.len()).filter(|&index| (0..index).all(|earlier| name(earlier) != name(index))).collect()
    }

    /// The search space of the default namespace.
    pub fn space(&self) -> &SearchSpace<'s> {
        &self.space
    }

    /// The recommended system: the scenario's own, with the members, strategies, quorums and leaders that the lab chose.
    pub fn system(&self) -> concur::System {
        deployment::build_system(&self.space, &self.best().ranked.candidate, &self.assignments)
    }

    /// The file of the recommended system, with the scenario's tables and comments on how to deploy it.
    pub fn system_toml(&self) -> String {
        deployment::system_file(self.space.scenario, self.system())
    }

    /// The cost of the recommended cluster, with all its namespaces.
    pub fn cost(&self) -> MonthlyCost {
        self.space.cluster_cost(self.best(), &self.assignments, self.keyspace_nodes.len())
    }

    /// The space and the chosen candidate of each namespace, the default one first.
    pub(crate) fn namespace_results(&self) -> impl Iterator<Item = (&SearchSpace<'s>, &CandidateResult)> {
        let others = self.assignments.iter().map(|assignment| (&assignment.space, &assignment.result));
        std::iter::once((&self.space, self.best())).chain(others)
    }

    pub(crate) fn node_regions(&self) -> Vec<usize> {
        node_regions(&self.space, &self.best().ranked.candidate, &self.assignments)
    }

    /// Whether today's system is the recommendation.
    pub(crate) fn keeps_baseline(&self) -> bool {
        self.baseline.as_ref().is_some_and(|baseline| baseline.is_kept)
    }

    /// The space in which one of its results was simulated.
    pub(crate) fn space_of(&self, result: &CandidateResult) -> &SearchSpace<'s> {
        let alternatives = self.without_observers.iter().chain(&self.within_named_regions).chain(&self.with_other_regions);
        let alternatives = alternatives.map(|(space, other)| (space, other));
        let today = self.baseline.iter().map(|today| (&today.space, &today.result));
        if let Some((space, _)) = alternatives.chain(today).find(|(_, other)| std::ptr::eq(*other, result)) {
            return space;
        }
        let given = self.standings.iter().zip(&self.given_systems).find(|(other, _)| std::ptr::eq(*other, result));
        given.map_or(&self.space, |(_, (_, space))| space)
    }

    /// That space in the cluster that this result would need, whose timeouts may differ from the recommendation's.
    pub(crate) fn deployed_space(&self, result: &CandidateResult) -> SearchSpace<'s> {
        let space = self.space_of(result);
        if std::ptr::eq(result, self.best()) {
            return space.clone();
        }

        // A namespace that merely shares the recommendation's voters would share those of this result.
        let mut nodes = space.member_regions(&result.ranked.candidate);
        for Assignment { space: other_space, result: other, .. } in &self.assignments {
            let has_own_voters = other.ranked.candidate.replicas != self.best().ranked.candidate.replicas;
            if has_own_voters || has_own_load(other_space) || !other_space.jurisdiction.is_empty() {
                nodes.extend(other_space.member_regions(&other.ranked.candidate));
            }
        }
        // A search only appends places, so the longer table has all.
        let places = std::cmp::max_by_key(&space.places, &self.space.places, |places| places.names.len());
        SearchSpace { cluster_diameter: places.diameter(&nodes), ..space.clone() }
    }

    /// Simulates the curves of some axes, and confirms their crossovers.
    pub(crate) fn add_curves(&mut self, contenders: &[usize], is_wanted: impl Fn(&Axis) -> bool) -> Result<(), SearchError> {
        let spaces = Vec::from_iter(self.standings.iter().map(|result| self.deployed_space(result)));
        for (axis, metrics) in AXES.into_iter().filter(|(axis, _)| is_wanted(axis)) {
            let curve = Curve::simulate(&self.runner, &spaces, &self.standings, contenders, axis)?;
            for &metric in metrics {
                self.crossovers.extend(curve.find_crossover(&self.runner, &spaces, &self.standings, metric)?);
            }
            self.curves.push(curve);
        }
        Ok(())
    }
}

impl SearchSpace<'_> {
    /// The cost of a cluster with this default namespace. Namespaces share its nodes, and those with their own load add traffic.
    pub(crate) fn cluster_cost(&self, default: &CandidateResult, assignments: &[Assignment<'_>], node_count_min: usize) -> MonthlyCost {
        let bytes_per_second = |space: &SearchSpace<'_>, result: &CandidateResult| {
            mean_of(&result.now, |trial| trial.far_bytes * space.billed_rate(1.0, trial.throughput))
        };
        let others = assignments.iter().filter(|other| has_own_load(&other.space));
        let other_bytes: f64 = others.map(|other| bytes_per_second(&other.space, &other.result)).sum();

        let node_count = sized_node_regions(self, &default.ranked.candidate, assignments).len().max(node_count_min);
        self.price(node_count, bytes_per_second(self, default) + other_bytes)
    }
}
