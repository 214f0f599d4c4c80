//! `Search` runs the steps of the lab in order.

use crate::model::parallel::Progress;
use crate::model::placements::{PLACEMENTS_MAX, RankedCandidate, explain_infeasible, placement_count, rank_candidates};
use crate::model::search_space::{MEMBERS_MAX, SearchSpace, sorted_unique};
use crate::model::text::{format_approximate, limit_error};
use crate::model::volume_choice::VolumeChoice;
use crate::search::baseline::Baseline;
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR, tie_margin_ms};
use crate::search::comparison::Comparison;
use crate::search::curve::{RUNS_PER_STRATEGY, contenders_within_budget};
use crate::search::layout::{check_combined_load, overload_finding};
use crate::search::namespaces::{
    Assignment, assign_namespaces, check_feasible, cluster_regions, has_own_workload, is_constrained, restrict_to_nodes,
};
use crate::search::successive_halving::{ALTERNATIVE_ROUNDS, Runner, SearchError};
use concur::{Objective, Quorums, Scenario, ValidationError};
use std::collections::BTreeSet;

/// About how many runs a search takes, for progress reports: for the default namespace, and for each other one.
const ESTIMATED_RUNS: (usize, usize) = (80, 18);
/// The most jurisdictions into which a search by cost tries to move the default namespace.
const SHARED_JURISDICTIONS_MAX: usize = 3;
/// Optional numbers of replicas are tried only if there are then at most this many placements in the scenario's regions.
const OPTIONAL_PLACEMENTS_MAX: f64 = 5_000.0;

/// Searches for the system that serves a scenario best.
#[derive(Debug)]
pub struct Search<'s> {
    space: SearchSpace<'s>,
    runner: Runner<'s>,
    crossovers: bool,
    /// No cell fills this lazily, because callers rely on shortening `'s`.
    ranking: Option<Ranking<'s>>,
}

/// The result of the closed forms for the default namespace.
#[derive(Debug, Clone)]
struct Ranking<'s> {
    space: SearchSpace<'s>,
    /// The ranked candidates; never empty.
    candidates: Vec<RankedCandidate>,
    evaluated_count: usize,
}

/// The simulated candidates of the default namespace, and the choices for the others.
struct Selection<'s> {
    ranking: Ranking<'s>,
    results: Vec<CandidateResult>,
    baseline: Option<Baseline<'s>>,
    assignments: Vec<Assignment<'s>>,
}

impl<'s> Search<'s> {
    /// Prepares a search on every core.
    ///
    /// # Errors
    ///
    /// Fails like [`SearchSpace::new`].
    pub fn new(scenario: &'s Scenario) -> Result<Self, ValidationError> {
        let mut space = SearchSpace::new(scenario)?;
        space.choose_two_region_namespaces();
        add_replica_counts(&mut space);
        Ok(Self { space, runner: Runner::new(), crossovers: true, ranking: None })
    }

    /// Sets the allowed numbers of replicas.
    #[must_use]
    pub fn replicas(mut self, counts: impl IntoIterator<Item = usize>) -> Self {
        self.space.counts = counts.into_iter().collect();
        self.ranking = None;
        self
    }

    /// Keeps the system's volume even if it is broadcast. Without this call, broadcast counts as a default, which the search replaces by
    /// thrifty fan-out for a measured gain.
    #[must_use]
    pub fn keep_volume(mut self) -> Self {
        self.space.volume = VolumeChoice::Stated(self.space.volume.fanout());
        self.ranking = None;
        self
    }

    /// Keeps the system's quorums even if they are majorities. Without this call, majorities count as a default, and the search also tries
    /// other quorums.
    #[must_use]
    pub fn keep_quorums(mut self) -> Self {
        self.space.stated_quorums.get_or_insert(Quorums::Majority);
        self.ranking = None;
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

    /// Adds the provider's useful other regions, and ranks the candidates, as [`run`](Self::run) would. Until then, [`space`](Self::space)
    /// and [`provisional`](Self::provisional) cover only the scenario's regions.
    ///
    /// # Errors
    ///
    /// As [`provisional`](Self::provisional).
    pub fn rank(self) -> Result<Self, ValidationError> {
        Ok(Self { ranking: Some(self.ranking()?), ..self })
    }

    /// The search space of the default namespace.
    pub fn space(&self) -> &SearchSpace<'s> {
        self.ranking.as_ref().map_or(&self.space, |ranking| &ranking.space)
    }

    /// The best candidate by the closed forms alone, and how many were evaluated.
    ///
    /// # Errors
    ///
    /// C082 if no candidate meets the constraints, with the best reachable value; C083 if there are too many placements.
    pub fn provisional(&self) -> Result<(RankedCandidate, usize), ValidationError> {
        check_size(&self.space)?;
        let ranking = self.ranking.clone().map_or_else(|| Ranking::of(self.space.clone()), Ok);
        ranking.map(|ranking| (ranking.candidates[0].clone(), ranking.evaluated_count))
    }

    /// Simulates the best candidates of each namespace, and finds the crossovers of the default one.
    ///
    /// # Errors
    /// As [`provisional`](Self::provisional), and C083 if neither a namespace nor a [keyspace](Comparison::keyspaces) sustains the
    /// workload.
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
        let ranking = self.ranking()?;
        let Self { space: named_space, runner, crossovers, .. } = self;
        let curve_runs = if crossovers { RUNS_PER_STRATEGY } else { 0 };
        runner.expect_runs(
            ESTIMATED_RUNS.0
                + ESTIMATED_RUNS.1 * named_space.scenario.system.namespaces.len()
                + curve_runs * named_space.strategies.len().min(concur::strategies().len()),
        );
        let is_widened = ranking.space.regions != named_space.regions;
        let selection = match ranking.select(&runner, true) {
            // Only the simulator shows that the links to added regions are too slow.
            Err(error @ (SearchError::Invalid(_) | SearchError::Overload(_))) if is_widened => {
                Ranking::of(named_space.clone()).ok().and_then(|named| named.select(&runner, true).ok()).ok_or(error)
            }
            selection => selection,
        };
        let Selection { ranking: Ranking { space, candidates, evaluated_count }, results, baseline, assignments } =
            selection?.share_nodes(&runner);

        let uses_added_regions = !space.added_regions(&results[0].ranked.candidate).is_empty();
        let named_space = SearchSpace { volume: space.volume, workload: space.workload.clone(), ..named_space };
        let within_named_regions = uses_added_regions.then(|| Ranking::of(named_space.clone()).ok()?.simulate_best(&runner)).flatten();
        let suggests_regions = !is_widened && (keeps_regions(space.scenario) || baseline.is_some());
        let with_other_regions = suggests_regions.then(|| find_better_regions(&runner, &named_space, &results[0])).flatten();
        let is_tie = results[1..].iter().any(|other| other.is_as_good_as(&results[0]));
        let (curves, confirmed_crossovers) = Default::default();
        let mut comparison = Comparison {
            standings: results,
            seen: evaluated_count,
            close: is_tie,
            curves,
            crossovers: confirmed_crossovers,
            space,
            given_systems: Vec::new(),
            baseline,
            runner,
            candidates,
            assignments,
            within_named_regions,
            with_other_regions,
            without_observers: None,
            sized_keyspaces: Vec::new(),
            keyspace_nodes: Vec::new(),
            suggestions: Default::default(),
        };
        comparison.place_keyspaces()?;
        comparison.without_observers = comparison.simulate_without_observers()?;
        comparison.complete_rivals()?;
        let contenders = contenders_within_budget(&comparison.standings, comparison.contenders());
        comparison.runner.expect_runs(curve_runs * contenders.len());
        comparison.add_curves(&contenders, |_| crossovers)?;
        Ok(comparison)
    }

    fn ranking(&self) -> Result<Ranking<'s>, ValidationError> {
        let rank = || {
            check_size(&self.space)?;
            let rank_named = || Ranking::of(self.space.clone());
            let Some(wide_space) = Some(&self.space).filter(|space| !keeps_regions(space.scenario)).and_then(widen) else {
                return rank_named();
            };
            match Ranking::of(wide_space) {
                // A third region brings the duty to survive the loss of one. Unasked, that may cost neither latency nor today's system.
                Ok(wide) if self.space.depends_on_its_regions() => {
                    let wide_ms = wide.candidates[0].now_ms;
                    let is_faster = |named: &Ranking<'_>| named.candidates[0].now_ms + tie_margin_ms(wide_ms) < wide_ms;
                    Ok(rank_named().ok().filter(|named| self.space.scenario.baseline.is_some() || is_faster(named)).unwrap_or(wide))
                }
                Ok(wide) => Ok(wide),
                Err(error) => rank_named().map_err(|_| error),
            }
        };
        self.ranking.clone().map_or_else(rank, Ok)
    }
}

impl<'s> Ranking<'s> {
    fn of(space: SearchSpace<'s>) -> Result<Self, ValidationError> {
        space.scenario.baseline.iter().try_for_each(|design| space.resolve(design).map(drop))?;
        check_feasible(&space)?;
        let (candidates, evaluated_count) = rank_candidates(&space);
        if candidates.is_empty() { Err(explain_infeasible(&space)) } else { Ok(Self { space, candidates, evaluated_count }) }
    }

    fn select(self, runner: &Runner<'_>, may_keep_baseline: bool) -> Result<Selection<'s>, SearchError> {
        let selection = self.clone().select_layout(runner, may_keep_baseline, false);
        match selection.as_ref().err().and_then(overload_finding) {
            Some(_) => self.select_with_divided_rate(runner),
            None => selection,
        }
    }

    /// Parts that overload a machine only together get keyspaces in a second attempt.
    fn select_with_divided_rate(mut self, runner: &Runner<'_>) -> Result<Selection<'s>, SearchError> {
        let selection = self.clone().select_layout(runner, false, true)?;
        if selection.check_combined_load().is_ok() {
            return Ok(selection);
        }

        self.space.shards_small_parts = true;
        let selection = self.select_layout(runner, false, true)?;
        selection.check_combined_load()?;
        Ok(selection)
    }

    /// If the scenario's own workload `is_overload` for one namespace, the namespaces divide it, and keyspaces take their parts.
    fn select_layout(self, runner: &Runner<'_>, may_keep_baseline: bool, is_overload: bool) -> Result<Selection<'s>, SearchError> {
        let Self { mut space, mut candidates, evaluated_count } = self;
        let stated_space = space.clone();
        let mut results;
        if is_overload {
            space.take_rate_share();
            (candidates, results) = runner.run_with_best_layout(&mut space, &candidates, None)?;
        } else {
            results = runner.run_with_best_volume(&mut space, &candidates)?;
        }
        let mut baseline =
            space.scenario.baseline.as_ref().map(|design| Baseline::simulate(runner, &stated_space, design, &results)).transpose()?;
        baseline.iter_mut().for_each(|baseline| baseline.is_kept &= may_keep_baseline);
        if let Some(kept) = baseline.as_ref().filter(|baseline| baseline.is_kept) {
            if space.volume != stated_space.volume {
                // All rows have the recommendation's volume.
                results = runner.run_successive_halving(&stated_space, &candidates).unwrap_or_default();
            }
            results.retain(|result| result.ranked.candidate != kept.result.ranked.candidate);
            results.insert(0, kept.result.clone());
            space = kept.space.clone();
        }

        let mut assignments = assign_namespaces(&space, &results[0], |own_space, ranked| {
            let mut results = match is_overload || has_own_workload(own_space) {
                true => runner.run_with_best_layout(own_space, ranked, Some(&space))?.1,
                false => runner.run_with_best_volume(own_space, ranked)?,
            };
            Ok(results.swap_remove(0))
        })?;
        space.cluster_diameter = space.places.diameter(&cluster_regions(&space, &results[0].ranked.candidate, &assignments));
        assignments.iter_mut().for_each(|assignment| assignment.space.cluster_diameter = space.cluster_diameter);
        Ok(Selection { ranking: Self { space, candidates, evaluated_count }, results, baseline, assignments })
    }

    /// The winner of a short search, if some candidate meets the constraints in the simulator.
    fn simulate_best(self, runner: &Runner<'_>) -> Option<(SearchSpace<'s>, CandidateResult)> {
        let best = runner.run_rounds(&self.space, &self.candidates, &ALTERNATIVE_ROUNDS).ok()?.swap_remove(0);
        Some((self.space, best))
    }
}

impl Selection<'_> {
    fn check_combined_load(&self) -> Result<(), SearchError> {
        let others = self.assignments.iter().map(|assignment| (&assignment.space, &assignment.result));
        check_combined_load(&Vec::from_iter(others.chain([(&self.ranking.space, &self.results[0])])))
    }

    /// A namespace with a jurisdiction cannot follow the default one, so a cluster may be cheaper if the default one moves there.
    fn share_nodes(self, runner: &Runner<'_>) -> Self {
        let space = &self.ranking.space;
        if space.objective() != Objective::Cost {
            return self;
        }

        let restricted = self.assignments.iter().filter(|assignment| !assignment.space.jurisdiction.is_empty());
        let jurisdictions = BTreeSet::from_iter(restricted.map(|assignment| &assignment.space.regions));
        let select_within = |regions: &Vec<usize>| {
            let (candidates, _) = rank_candidates(&restrict_to_nodes(space, &regions.repeat(MEMBERS_MAX)));
            let ranking = Ranking { space: space.clone(), candidates, evaluated_count: self.ranking.evaluated_count };
            Some(ranking).filter(|ranking| !ranking.candidates.is_empty())?.select(runner, false).ok()
        };
        let alternatives = Vec::from_iter(jurisdictions.into_iter().take(SHARED_JURISDICTIONS_MAX).filter_map(select_within));

        let cost = |selection: &Self| selection.ranking.space.cluster_cost(&selection.results[0], &selection.assignments, 0).total;
        alternatives.into_iter().fold(self, |best, other| if cost(&other) < cost(&best) * (1.0 - MODEL_ERROR) { other } else { best })
    }
}

/// Whether a scenario describes existing machines or its own network, so that other regions are only suggested.
pub(crate) fn keeps_regions(scenario: &Scenario) -> bool {
    let has_links = !scenario.system.links.is_empty() || scenario.bandwidths.iter().any(|link| link.between.is_some());
    has_links || !scenario.system.members.is_empty()
}

/// The space with as many useful other regions as the limits allow, if there are any.
pub(crate) fn widen<'s>(space: &SearchSpace<'s>) -> Option<SearchSpace<'s>> {
    let names = space.useful_neighbours();
    let mut spaces = (1..=names.len()).rev().map(|count| space.with_regions(&names[..count]));
    spaces.find(|wide_space| wide_space.places.names.len() <= crate::model::region_table::REGIONS_MAX && check_size(wide_space).is_ok())
}

/// A candidate with other regions that gains more than the model's error over `best`.
fn find_better_regions<'s>(
    runner: &Runner<'_>,
    space: &SearchSpace<'s>,
    best: &CandidateResult,
) -> Option<(SearchSpace<'s>, CandidateResult)> {
    let ranking = Ranking::of(widen(space)?).ok()?;
    let predicted_ratio = ranking.candidates[0].rounded_score(&ranking.space) as f64 / best.ranked.rounded_score(space) as f64;
    let (wide_space, result) = (predicted_ratio < 1.0 - MODEL_ERROR).then(|| ranking.simulate_best(runner))??;
    let is_better = result.beats(best, space.objective()) && !wide_space.added_regions(&result.ranked.candidate).is_empty();
    is_better.then_some((wide_space, result))
}

/// Adds to the default numbers of replicas: as many as the goal needs, four for small quorums, and seven for many regions with clients.
fn add_replica_counts(space: &mut SearchSpace<'_>) {
    if !space.scenario.candidates.replicas.is_empty() || space.stated_quorums.is_some() {
        return;
    }
    let needed_count = space.goals.regions_lost.clamp(1, MEMBERS_MAX / 2) * 2 + 1;
    space.counts = sorted_unique([&space.counts[..], &[needed_count]].concat());
    for count in [4].into_iter().chain((space.clients.len() >= 7).then_some(7)) {
        let larger_space = SearchSpace { counts: sorted_unique([&space.counts[..], &[count]].concat()), ..space.clone() };
        if placement_count(&larger_space) <= OPTIONAL_PLACEMENTS_MAX {
            *space = larger_space;
        }
    }
}

fn check_size(space: &SearchSpace<'_>) -> Result<(), ValidationError> {
    // A constrained namespace is ranked with and without its constraint.
    let constrained_count = space.scenario.system.namespaces.iter().filter(|namespace| is_constrained(space.scenario, namespace)).count();
    let placements = placement_count(space) * (1 + 2 * constrained_count) as f64;
    if placements > PLACEMENTS_MAX {
        let [count, limit] = [placements, PLACEMENTS_MAX].map(format_approximate);
        let problem = format!("there are about {count} placements, and the limit is {limit}");
        return Err(limit_error("candidates", problem, "name fewer `regions` or `replicas` under `[candidates]`"));
    }
    Ok(())
}
