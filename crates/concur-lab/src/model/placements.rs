//! Every placement, strategy, quorum and leader that meets the constraints, ranked by their closed-form latency.
//!
//! The first pass computes the healthy latency alone, once for all strategies with the same delay and quorums. The second pass adds
//! the latency after each loss for the best candidates of the first.

use crate::model::candidate::Candidate;
use crate::model::closed_forms::{ClientRouting, QuorumShape, ReplicaRtts};
use crate::model::search_space::{DEFAULT_NAMESPACE, MEMBERS_MAX, SearchSpace, describe_quorums, score, stated_regions_lost};
use crate::model::text::{format_latency, infeasible_error, join_list, to_ms};
use concur::{Execution, Objective, Quorums, ValidationError};
use concur_base::helpers::pluralise;

/// How to survive the loss of a region with only two. It completes a sentence.
pub(crate) const EITHER_REGION_ADVICE: &str = "give a `[[namespace]]` of the scenario the setting `survive = \"either-region\"`, with \
     `node_list = true` under `[system]`. It needs two nodes in each of two regions, and one at a third site that holds none of its data";

/// The most placements that a search evaluates.
pub(crate) const PLACEMENTS_MAX: f64 = 400_000.0;
/// Uneven placements are tried only if there are then at most this many placements.
const UNEVEN_PLACEMENTS_MAX: f64 = 10_000.0;
/// How many candidates of each strategy, quorum and number of replicas are kept.
const SHORTLIST_MAX: usize = 400;

/// A candidate with its latencies by the closed forms.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct RankedCandidate {
    /// The candidate.
    pub candidate: Candidate,
    /// The healthy mean latency in ms.
    pub now_ms: f64,
    /// The mean latency in ms after the worst loss.
    pub after_ms: f64,
}

impl RankedCandidate {
    pub(crate) fn new(space: &SearchSpace<'_>, candidate: Candidate) -> Self {
        let (now_ms, after_ms) = space.healthy_and_worst_ms(Objective::Mean, &candidate);
        Self { candidate, now_ms, after_ms }
    }

    /// The [`score`](crate::score()) of its mean latencies.
    pub fn score(&self) -> f64 {
        score(self.now_ms, self.after_ms)
    }

    /// The score of the scenario's objective in whole microseconds, so that rounding errors break no tie.
    pub(crate) fn rounded_score(&self, space: &SearchSpace<'_>) -> u64 {
        let (healthy_ms, worst_ms) = match space.objective() {
            Objective::Mean | Objective::Throughput => (self.now_ms, self.after_ms),
            objective => space.healthy_and_worst_ms(objective, &self.candidate),
        };
        (score(healthy_ms, worst_ms) * 1e3).round() as u64
    }
}

/// The quantity that the first pass minimises.
#[derive(Clone, Copy, PartialEq)]
enum Criterion {
    /// The scenario's objective, within the latency goal.
    Objective,
    /// The write latency of the slowest region.
    SlowestWrite,
    /// The p99 latency, within the goal for writes.
    P99,
}

/// Returns the best candidates of each strategy and number of replicas that meet the constraints, the best first, and how many
/// candidates were evaluated.
pub fn rank_candidates(space: &SearchSpace<'_>) -> (Vec<RankedCandidate>, usize) {
    let (candidates, evaluated_count) = shortlist(space, Criterion::Objective);
    let mut scored = Vec::new();
    for equivalents in candidates.chunk_by(Candidate::is_equivalent) {
        let first = RankedCandidate::new(space, equivalents[0].clone());
        let score = first.rounded_score(space);
        scored.extend(equivalents.iter().map(|candidate| (score, RankedCandidate { candidate: candidate.clone(), ..first })));
    }

    // Ties go to the less complex candidate, then to more regions, then to voters near clients, then to the lower region indexes.
    let remoteness_by_region: Vec<f64> = (0..space.places.names.len()).map(|region| space.remoteness_ms(region)).collect();
    scored.sort_by_cached_key(|(score, ranked)| {
        let candidate = &ranked.candidate;
        let position = concur::all_strategies().iter().position(|strategy| strategy.traits.name == candidate.name());
        let remoteness_ms: f64 = candidate.replicas.iter().map(|&region| remoteness_by_region[region]).sum();
        (
            *score,
            candidate.complexity(),
            position,
            std::cmp::Reverse(candidate.regions().len()),
            remoteness_ms.round() as u64,
            candidate.replicas.clone(),
            candidate.leader,
        )
    });
    (scored.into_iter().map(|(_, ranked)| ranked).collect(), evaluated_count)
}

/// A candidate without a placement for each closed form.
pub(crate) fn distinct_templates(space: &SearchSpace<'_>) -> Vec<Candidate> {
    let passes = valid_replica_counts(space).into_iter().flat_map(|count| plan_passes(space, count));
    // With one voter in each region, quorums by region are majorities.
    let passes = passes.filter(|pass| pass.shape != QuorumShape::ByRegion || space.stated_quorums.is_some());
    passes.map(|mut pass| pass.templates.swap_remove(0)).collect()
}

/// The error for a `p99_max` that no candidate meets.
pub(crate) fn p99_error(space: &SearchSpace<'_>, best: &Candidate, best_ms: f64) -> ValidationError {
    let limit = format_latency(space.p99_max.map_or(0.0, to_ms));
    let (namespace, title, placement) = (&space.namespace, best.strategy.0.traits.title, space.describe_placement(best));
    let problem = format!(
        "no candidate for `{namespace}` has a p99 within {limit}; the best found is {} ms, with {title} {placement}",
        best_ms.ceil()
    );
    infeasible_error("candidates.p99_max", problem, "raise `p99_max` above that, with a margin for processing and load")
}

/// How many placements [`rank_candidates`] evaluates.
pub(crate) fn placement_count(space: &SearchSpace<'_>) -> f64 {
    valid_replica_counts(space).into_iter().map(|count| count_within(&region_bounds(space, count), count)).sum()
}

/// The number of placements of `replicas` within the [bounds](region_bounds).
fn count_within(bounds: &[(usize, usize)], replicas: usize) -> f64 {
    let mut ways = vec![0.0; replicas + 1];
    ways[0] = 1.0;
    for &(_, replicas_max) in bounds {
        ways = (0..=replicas).map(|placed_count| ways[placed_count.saturating_sub(replicas_max)..=placed_count].iter().sum()).collect();
    }
    ways[replicas]
}

/// Explains why [`rank_candidates`] found no candidate, with the best reachable value.
pub(crate) fn explain_infeasible(space: &SearchSpace<'_>) -> ValidationError {
    let subject = match (space.namespace.as_str(), space.jurisdiction.as_str()) {
        (DEFAULT_NAMESPACE, _) => "no candidate".into(),
        (namespace, "") => format!("no candidate for `{namespace}`"),
        (namespace, jurisdiction) => format!("no candidate for `{namespace}` in the jurisdiction {jurisdiction}"),
    };
    let stated_quorums = space.stated_quorums.filter(|quorums| *quorums != Quorums::Majority);
    let subject = stated_quorums.map_or(subject.clone(), |quorums| format!("{subject} with {}", describe_quorums(quorums)));
    let counts = valid_replica_counts(space);
    let has_valid_quorums = |&count: &usize| space.strategies.iter().any(|&strategy| !space.quorum_choices(strategy, count).is_empty());
    if stated_quorums.is_some() && !counts.is_empty() && !counts.iter().any(has_valid_quorums) {
        let problem = format!(
            "{subject} is valid: {} cannot use them with {} replicas",
            join_list(space.strategies.iter().map(|strategy| strategy.0.traits.title), "and"),
            join_list(counts.iter().map(usize::to_string), "or")
        );
        return infeasible_error("quorums", problem, "allow other `strategies` or `replicas` under `[candidates]`, or remove the quorums");
    }
    let feasible_candidates =
        shortlist(space, Criterion::SlowestWrite).0.into_iter().map(|candidate| (space.slowest_write_ms(&candidate), candidate));
    if let Some(((best_ms, best), goal)) = feasible_candidates.min_by(|a, b| a.0.total_cmp(&b.0)).zip(space.goals.write_latency)
        && best_ms > to_ms(goal)
    {
        let (goal, best_ms, title) = (format_latency(to_ms(goal)), best_ms.ceil(), best.strategy.0.traits.title);
        let extent = if space.execution == Execution::Everywhere { " on every member" } else { "" };
        let problem = format!(
            "{subject} completes every region's writes{extent} within {goal}; the best reachable is {best_ms} ms, with {title} {}",
            space.describe_placement(&best)
        );
        return infeasible_error(
            "goals.write_latency",
            problem,
            format!(
                "write `write_latency = \"{best_ms} ms\"` with a margin for processing and load, or allow more regions under `[candidates]`"
            ),
        );
    }
    let with_p99 = |candidate| (space.predicted_ms(Objective::P99, &candidate, &space.observers(&candidate), &[]), candidate);
    if let Some((best_ms, best)) = shortlist(space, Criterion::P99).0.into_iter().map(with_p99).min_by(|a, b| a.0.total_cmp(&b.0)) {
        return p99_error(space, &best, best_ms);
    }
    if space.survives_either_region {
        let problem = format!("{subject} has two voters in each of two regions, as `survive = \"either-region\"` requires");
        return infeasible_error("namespace", problem, "add a second region that its rule allows under `[candidates]`");
    }
    if space.goals.regions_lost > stated_regions_lost(space.scenario) && space.region_groups.len() < 3 && space.needs_third_site() {
        let problem =
            format!("{subject} survives the loss of a region, and `survive = \"either-region\"` needs that of `{DEFAULT_NAMESPACE}`");
        return infeasible_error("candidates", problem, "add a third site under `[candidates]`; one node there is enough");
    }

    let (goal, replicas) = (space.goals.regions_lost, counts.into_iter().max().unwrap_or_default());
    let has_other_way = space.may_need_either_region() && (goal == 1 || (goal == 0 && !space.losses.is_empty()));
    let other_way = match has_other_way && !space.needs_only_zones() {
        true => format!("; to keep the data in two regions, {EITHER_REGION_ADVICE}"),
        false => String::new(),
    };
    let tolerable_losses = replicas.min(space.regions.len()).saturating_sub(1) / 2;
    if goal > tolerable_losses {
        let problem = format!(
            "{subject} survives the loss of any {}; with {} and {}, the best reachable is {tolerable_losses}",
            pluralise(goal, "region"),
            pluralise(space.regions.len(), "region"),
            pluralise(replicas, "replica")
        );
        let needed_count = goal.saturating_mul(2).saturating_add(1);
        return infeasible_error(
            "goals.regions_lost",
            problem,
            format!("allow {needed_count} regions and {needed_count} replicas under `[candidates]`, or lower the goal{other_way}"),
        );
    }
    let losses = join_list(space.losses.iter().map(|lost_regions| space.places.join_names(lost_regions, "and")), "or");
    let problem = match losses.as_str() {
        "" if goal > 0 => format!("{subject} survives the loss of any {}", pluralise(goal, "region")),
        "" if space.needs_only_zones() => format!("{subject} survives the loss of a zone"),
        "" => format!("{subject} has 1 to {MEMBERS_MAX} replicas and an allowed strategy"),
        losses => format!("{subject} with at most {} keeps a quorum after the loss of {losses}", pluralise(replicas, "replica")),
    };
    infeasible_error("candidates", problem, format!("allow more regions or replicas under `[candidates]`{other_way}"))
}

fn valid_replica_counts(space: &SearchSpace<'_>) -> Vec<usize> {
    space.counts.iter().copied().filter(|count| (1..=MEMBERS_MAX).contains(count)).collect()
}

fn shortlist(space: &SearchSpace<'_>, criterion: Criterion) -> (Vec<Candidate>, usize) {
    let (mut shortlist, mut evaluated_count) = (Vec::new(), 0);
    for count in valid_replica_counts(space) {
        let mut placements = Vec::new();
        enumerate_placements(&region_bounds(space, count), count, &mut Vec::new(), &mut placements);
        let mut passes = plan_passes(space, count);
        for (index, replicas) in placements.iter().enumerate() {
            // All passes share the round trips of a placement, which take most of the time.
            let mut distances = None;
            for pass in &mut passes {
                if pass.shape == QuorumShape::ByRegion && !space.tries_quorums_by_region(replicas) {
                    continue;
                }
                evaluated_count += pass.templates.len() * if pass.has_leader() { count } else { 1 };
                if space.survives_losses(replicas, pass.shape) && !concentrates_risk(space, replicas, pass.shape) {
                    let (routings, rtts) =
                        distances.get_or_insert_with(|| (routings(space, replicas), ReplicaRtts::new(space, replicas, &[])));
                    pass.evaluate(space, (index, replicas), routings, rtts, criterion);
                }
            }
        }
        shortlist.extend(passes.into_iter().flat_map(|pass| pass.into_candidates(&placements)));
    }
    (shortlist, evaluated_count)
}

/// Whether an uneven placement stops with its largest region, although the scenario does not settle for zones.
pub(crate) fn concentrates_risk(space: &SearchSpace<'_>, replicas: &[usize], shape: QuorumShape) -> bool {
    let Some(tolerated_failures) = shape.tolerated_failures(replicas.len()) else { return false };
    let replicas_max = replicas.len().div_ceil(space.regions.len()).max(tolerated_failures);
    let accepts_risk = space.needs_only_zones() || space.survives_either_region;
    !accepts_risk && replicas.chunk_by(PartialEq::eq).any(|region| region.len() > replicas_max)
}

/// The clients' routes to a placement without observers, and with them if some would be nearer.
fn routings(space: &SearchSpace<'_>, replicas: &[usize]) -> Vec<ClientRouting> {
    let observers = Some(space.possible_observers(replicas)).filter(|observers| !observers.is_empty());
    std::iter::once(Vec::new()).chain(observers).map(|observers| ClientRouting::new(space, replicas, &observers, &[])).collect()
}

/// The first pass for the strategies and quorums that have the same closed form.
struct FirstPass {
    /// A candidate for each of them, without a placement.
    templates: Vec<Candidate>,
    shape: QuorumShape,
    /// The best so far: the objective, the index of the placement, and the leader.
    shortlisted: Vec<(f64, usize, usize)>,
}

fn plan_passes(space: &SearchSpace<'_>, count: usize) -> Vec<FirstPass> {
    let mut passes: Vec<FirstPass> = Vec::new();
    for &strategy in &space.strategies {
        let traits = strategy.0.traits;
        for quorums in space.quorum_choices(strategy, count) {
            let template = Candidate { strategy, replicas: vec![0; count], leader: None, quorums: None, order: space.order_of(strategy) }
                .with_quorum_rule(quorums);
            let shape = QuorumShape::of(&template);
            let has_same_closed_form = |pass: &&mut FirstPass| {
                traits.has_leader && pass.has_leader() && pass.shape == shape && pass.templates[0].has_same_write_path(&template)
            };
            match passes.iter_mut().find(has_same_closed_form) {
                Some(pass) => pass.templates.push(template),
                None => passes.push(FirstPass { templates: vec![template], shape, shortlisted: Vec::new() }),
            }
        }
    }
    passes
}

impl FirstPass {
    fn has_leader(&self) -> bool {
        self.templates[0].strategy.0.traits.has_leader
    }

    /// Evaluates a placement with each replica that may lead.
    fn evaluate(
        &mut self,
        space: &SearchSpace<'_>,
        (index, replicas): (usize, &[usize]),
        routings: &[ClientRouting],
        rtts: &mut ReplicaRtts,
        criterion: Criterion,
    ) {
        let (template, has_leader) = (&self.templates[0], self.has_leader());
        rtts.set_protocol(template, self.shape);
        let may_lead = |&replica: &usize| replica == 0 || (has_leader && replicas[replica - 1] != replicas[replica]);
        for leader in (0..replicas.len()).filter(may_lead) {
            rtts.leader = leader;
            let latency_ms = |routing: &ClientRouting| {
                rtts.set_observers(&routing.observers, &[]);
                let slowest_ms = || rtts.slowest_write_ms(space, template, routing);
                match criterion {
                    Criterion::SlowestWrite => Some(slowest_ms()),
                    Criterion::P99 if space.goals.write_latency.is_some_and(|goal| slowest_ms() > to_ms(goal)) => None,
                    Criterion::P99 => Some(rtts.objective_ms(space, Objective::P99, template, routing)),
                    Criterion::Objective if rtts.latency_excess_ms(space, template, routing) > 0.0 => None,
                    Criterion::Objective => Some(rtts.objective_ms(space, space.objective(), template, routing)),
                }
            };
            self.shortlisted.extend(routings.iter().filter_map(latency_ms).reduce(f64::min).map(|latency_ms| (latency_ms, index, leader)));
        }
        if self.shortlisted.len() > 10 * SHORTLIST_MAX {
            self.trim();
        }
    }

    fn trim(&mut self) {
        self.shortlisted.sort_by(|a, b| a.0.total_cmp(&b.0).then((a.1, a.2).cmp(&(b.1, b.2))));
        self.shortlisted.truncate(SHORTLIST_MAX);
    }

    fn into_candidates(mut self, placements: &[Vec<usize>]) -> Vec<Candidate> {
        self.trim();
        let candidate = |template: &Candidate, &(_, index, leader): &(f64, usize, usize)| Candidate {
            replicas: placements[index].clone(),
            leader: self.has_leader().then_some(leader),
            ..template.clone()
        };
        self.shortlisted.iter().flat_map(|entry| self.templates.iter().map(move |template| candidate(template, entry))).collect()
    }
}

/// Each region with the most replicas that it may hold, in separate zones: a minority, or all if the loss of a zone is the goal. If that
/// gives too many placements, they are spread evenly.
fn region_bounds(space: &SearchSpace<'_>, count: usize) -> Vec<(usize, usize)> {
    let bounds = |replicas_max: usize| -> Vec<(usize, usize)> {
        space.regions.iter().map(|&region| (region, space.member_counts.as_ref().map_or(replicas_max, |members| members[region]))).collect()
    };
    if space.needs_only_zones() {
        return bounds(count);
    }
    if space.survives_either_region {
        return bounds(count / 2);
    }
    let even_share = count.div_ceil(space.regions.len().max(1));
    let uneven_bounds = bounds(even_share.max((count - 1) / 2));
    if count_within(&uneven_bounds, count) <= UNEVEN_PLACEMENTS_MAX { uneven_bounds } else { bounds(even_share) }
}

fn enumerate_placements(bounds: &[(usize, usize)], remaining: usize, placement: &mut Vec<usize>, placements: &mut Vec<Vec<usize>>) {
    if remaining == 0 {
        return placements.push(placement.clone());
    }
    let Some((&(region, replicas_max), rest)) = bounds.split_first() else { return };
    for region_count in (0..=replicas_max.min(remaining)).rev() {
        placement.extend(std::iter::repeat_n(region, region_count));
        enumerate_placements(rest, remaining - region_count, placement, placements);
        placement.truncate(placement.len() - region_count);
    }
}
