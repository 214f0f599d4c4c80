//! Every placement, strategy, quorum and leader that meets the constraints, ranked by their closed-form latency.
//!
//! The first pass computes the healthy latency alone, once for all strategies with the same delay and quorum sizes. The second pass adds
//! the latency after each loss for the best candidates of the first.

use crate::candidate::Candidate;
use crate::closed_forms::{ClientRouting, PHASES, ReplicaRtts};
use crate::search_space::{DEFAULT_NAMESPACE, MEMBERS_MAX, SearchSpace, score};
use crate::text::{format_latency, infeasible_error, join_list, pluralise, to_ms};
use concur::{DecisionMaking, ValidationError};
use concur_core::{CommitPath, Phase, QuorumRule, ReplicaSet};

/// The most placements that a search evaluates.
pub(crate) const PLACEMENTS_MAX: f64 = 400_000.0;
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
    /// Its [`score`](crate::score()).
    pub fn score(&self) -> f64 {
        score(self.now_ms, self.after_ms)
    }
}

/// The quantity that the first pass minimises.
#[derive(Clone, Copy, PartialEq)]
enum Objective {
    /// The mean latency, within the latency goal.
    Mean,
    /// The write latency of the slowest region.
    SlowestWrite,
}

/// Returns the best candidates of each strategy and number of replicas that meet the constraints, the best first, and how many
/// candidates were evaluated.
pub fn rank_candidates(space: &SearchSpace<'_>) -> (Vec<RankedCandidate>, usize) {
    let (candidates, evaluated_count) = shortlist(space, Objective::Mean);
    let rank = |candidate: Candidate| RankedCandidate {
        now_ms: space.mean_ms(&candidate, &[]),
        after_ms: space.mean_after_loss_ms(&candidate),
        candidate,
    };
    let mut ranked: Vec<RankedCandidate> = candidates.into_iter().map(rank).collect();
    // Ties go to the less complex candidate, then to the lower region indexes.
    ranked.sort_by_cached_key(|ranked| {
        let candidate = &ranked.candidate;
        ((ranked.score() * 1e3).round() as u64, candidate.complexity(), candidate.replicas.clone(), candidate.leader)
    });
    (ranked, evaluated_count)
}

/// How many placements [`rank_candidates`] evaluates.
pub(crate) fn placement_count(space: &SearchSpace<'_>) -> f64 {
    let count = |&replicas: &usize| {
        let mut ways = vec![0.0; replicas + 1];
        ways[0] = 1.0;
        for (_, replicas_min, replicas_max) in region_bounds(space, replicas) {
            ways = (0..=replicas)
                .map(|placed_count| {
                    (replicas_min..=replicas_max.min(placed_count)).map(|region_count| ways[placed_count - region_count]).sum()
                })
                .collect();
        }
        ways[replicas]
    };
    valid_replica_counts(space).iter().map(count).sum()
}

/// Explains why [`rank_candidates`] found no candidate, with the best reachable value.
pub(crate) fn explain_infeasible(space: &SearchSpace<'_>) -> ValidationError {
    let subject = match (space.namespace.as_str(), space.jurisdiction.as_str()) {
        (DEFAULT_NAMESPACE, _) => "no candidate".into(),
        (namespace, "") => format!("no candidate for `{namespace}`"),
        (namespace, jurisdiction) => format!("no candidate for `{namespace}` in the jurisdiction {jurisdiction}"),
    };
    let feasible_candidates =
        shortlist(space, Objective::SlowestWrite).0.into_iter().map(|candidate| (space.slowest_write_ms(&candidate), candidate));
    if let Some(((best_ms, best), goal)) = feasible_candidates.min_by(|a, b| a.0.total_cmp(&b.0)).zip(space.goals.write_latency) {
        let (goal, best_ms, title) = (format_latency(to_ms(goal)), best_ms.ceil(), best.strategy.0.traits.title);
        let problem = format!(
            "{subject} completes every region's writes within {goal}; the best reachable is {best_ms} ms, with {title} {}",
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
    let (goal, replicas) = (space.goals.regions_lost, valid_replica_counts(space).into_iter().max().unwrap_or_default());
    let tolerable_losses = replicas.min(space.regions.len()).saturating_sub(1) / 2;
    if goal > tolerable_losses {
        let problem = format!(
            "{subject} survives the loss of any {}; with {} and {}, the best reachable is {tolerable_losses}",
            pluralise(goal, "regions"),
            pluralise(space.regions.len(), "regions"),
            pluralise(replicas, "replicas")
        );
        let needed_count = goal.saturating_mul(2).saturating_add(1);
        return infeasible_error(
            "goals.regions_lost",
            problem,
            format!("allow {needed_count} regions and {needed_count} replicas under `[candidates]`, or lower the goal"),
        );
    }
    let losses = join_list(space.losses.iter().map(|lost_regions| space.places.join_names(lost_regions, "and")), "or");
    let problem = match losses.as_str() {
        "" => format!("{subject} has 1 to {MEMBERS_MAX} replicas and an allowed strategy"),
        losses => format!("{subject} with at most {} keeps a quorum after the loss of {losses}", pluralise(replicas, "replicas")),
    };
    infeasible_error("candidates", problem, "allow more regions or replicas under `[candidates]`")
}

fn valid_replica_counts(space: &SearchSpace<'_>) -> Vec<usize> {
    space.counts.iter().copied().filter(|count| (1..=MEMBERS_MAX).contains(count)).collect()
}

fn shortlist(space: &SearchSpace<'_>, objective: Objective) -> (Vec<Candidate>, usize) {
    let (mut shortlist, mut evaluated_count) = (Vec::new(), 0);
    for count in valid_replica_counts(space) {
        let mut placements = Vec::new();
        enumerate_placements(&region_bounds(space, count), count, &mut Vec::new(), &mut placements);
        let mut finished_passes: Vec<(CommitPath, [usize; 3], Vec<Candidate>)> = Vec::new();
        for &strategy in &space.strategies {
            let traits = strategy.0.traits;
            for quorums in quorum_choices(space, strategy, count) {
                let template = Candidate { strategy, replicas: vec![0; count], leader: None, quorums, order: space.order_of(strategy) };
                let sizes = PHASES.map(|phase| template.quorum_system().size(phase));
                evaluated_count += placements.len() * if traits.has_leader { count } else { 1 };
                let shortlisted = match finished_passes
                    .iter()
                    .find(|(delay, pass_sizes, _)| (*delay, *pass_sizes) == (traits.delay, sizes) && traits.has_leader)
                {
                    Some((_, _, shortlisted)) => {
                        shortlisted.iter().map(|shortlisted| Candidate { strategy, order: template.order, ..shortlisted.clone() }).collect()
                    }
                    None => first_pass(space, &template, &placements, sizes, objective),
                };
                shortlist.extend(shortlisted.iter().cloned());
                finished_passes.push((traits.delay, sizes, shortlisted));
            }
        }
    }
    (shortlist, evaluated_count)
}

fn first_pass(
    space: &SearchSpace<'_>,
    template: &Candidate,
    placements: &[Vec<usize>],
    sizes: [usize; 3],
    objective: Objective,
) -> Vec<Candidate> {
    let has_leader = template.strategy.0.traits.has_leader;
    let mut shortlisted: Vec<(f64, usize, usize)> = Vec::new();
    let trim = |shortlisted: &mut Vec<(f64, usize, usize)>| {
        shortlisted.sort_by(|a, b| a.0.total_cmp(&b.0).then((a.1, a.2).cmp(&(b.1, b.2))));
        shortlisted.truncate(SHORTLIST_MAX);
    };
    for (index, replicas) in placements.iter().enumerate().filter(|(_, replicas)| space.survives_losses(replicas, sizes)) {
        let routing = ClientRouting::new(space, replicas, &[]);
        let mut rtts = ReplicaRtts::rtts_between(space, replicas, &[], sizes);
        // One `lead` list serves all namespaces: each takes the first region in which it has a voter.
        let preferred_region = space.preferred_leader_regions.iter().find(|region| replicas.contains(region));
        let may_lead = |&replica: &usize| {
            let is_first_of_region = replica == 0 || replicas[replica - 1] != replicas[replica];
            if has_leader { is_first_of_region && preferred_region.is_none_or(|region| *region == replicas[replica]) } else { replica == 0 }
        };
        for leader in (0..replicas.len()).filter(may_lead) {
            rtts.leader = leader;
            let slowest_ms = || rtts.slowest_write_ms(space, template, &routing);
            match objective {
                Objective::SlowestWrite => shortlisted.push((slowest_ms(), index, leader)),
                Objective::Mean if space.goals.write_latency.is_some_and(|goal| slowest_ms() > to_ms(goal)) => {}
                Objective::Mean => {
                    shortlisted.push((routing.mean_ms(|entry_replica| rtts.operation_ms(space, template, entry_replica)), index, leader))
                }
            }
        }
        if shortlisted.len() > 10 * SHORTLIST_MAX {
            trim(&mut shortlisted);
        }
    }
    trim(&mut shortlisted);
    let candidate = |(_, index, leader): (f64, usize, usize)| Candidate {
        replicas: placements[index].clone(),
        leader: has_leader.then_some(leader),
        ..template.clone()
    };
    shortlisted.into_iter().map(candidate).collect()
}

/// The quorums that a strategy may use: its own, and with a leader and five replicas or more, smaller ones for writes. Only the default
/// namespace can have those.
fn quorum_choices(space: &SearchSpace<'_>, strategy: DecisionMaking, count: usize) -> Vec<Option<(usize, usize, usize)>> {
    let default_quorums = (strategy.0.quorums)(ReplicaSet::first(count));
    let (prepare, accept) = (default_quorums.size(Phase::Prepare), default_quorums.size(Phase::Accept));
    let is_flexible = strategy.0.traits.has_leader && prepare == accept && !matches!(default_quorums.rule, QuorumRule::Counts { .. });
    let smaller_accept_sizes = (2..accept).filter(|_| is_flexible && space.namespace == DEFAULT_NAMESPACE);
    std::iter::once(None).chain(smaller_accept_sizes.map(|accept| Some((count + 1 - accept, accept, count + 1 - accept)))).collect()
}

/// Each region with the fewest and the most replicas that it may hold. Regions hold several only if there are fewer regions than replicas.
fn region_bounds(space: &SearchSpace<'_>, count: usize) -> Vec<(usize, usize, usize)> {
    let even_share = count.div_ceil(space.regions.len().max(1));
    let replicas_max =
        |region: usize| space.member_counts.as_ref().map_or(even_share.max(space.required_replicas[region]), |members| members[region]);
    space.regions.iter().map(|&region| (region, space.required_replicas[region], replicas_max(region))).collect()
}

fn enumerate_placements(bounds: &[(usize, usize, usize)], remaining: usize, placement: &mut Vec<usize>, placements: &mut Vec<Vec<usize>>) {
    let required: usize = bounds.iter().map(|(_, replicas_min, _)| replicas_min).sum();
    if remaining == 0 && required == 0 {
        return placements.push(placement.clone());
    }
    let Some((&(region, replicas_min, replicas_max), rest)) = bounds.split_first().filter(|_| required <= remaining) else { return };
    for region_count in (replicas_min..=replicas_max.min(remaining)).rev() {
        placement.extend(std::iter::repeat_n(region, region_count));
        enumerate_placements(rest, remaining - region_count, placement, placements);
        placement.truncate(placement.len() - region_count);
    }
}
