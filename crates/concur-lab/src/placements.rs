//! Every placement, strategy, quorum and leader that meets the constraints, ranked by the closed forms.
//!
//! The first pass computes the healthy latency alone, once for all strategies with the same delay and quorum sizes. The second pass adds
//! the latency after each loss for the best candidates of the first.

use crate::candidate::Candidate;
use crate::closed_forms::{ClientRouting, Distances, PHASES};
use crate::setting::{DEFAULT_NAMESPACE, MEMBERS_MAX, Setting, score};
use crate::text::{counted, infeasible, list, ms, time};
use concur::{DecisionMaking, ValidationError};
use concur_core::{Delay, Phase, QuorumRule, ReplicaSet};

/// The most placements that a search evaluates.
pub(crate) const PLACEMENTS_MAX: f64 = 400_000.0;
/// How many candidates of each strategy, quorum and number of replicas are kept.
const SHORTLIST_MAX: usize = 400;

/// A candidate with its latencies by the closed forms.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct Ranked {
    /// The candidate.
    pub candidate: Candidate,
    /// The healthy mean latency in ms.
    pub now_ms: f64,
    /// The mean latency in ms after the worst loss.
    pub after_ms: f64,
}

impl Ranked {
    /// Its [`score`](crate::score()).
    pub fn score(&self) -> f64 {
        score(self.now_ms, self.after_ms)
    }
}

/// What the first pass minimises.
#[derive(Clone, Copy, PartialEq)]
enum Objective {
    /// The mean latency, within the latency goal.
    Mean,
    /// The write latency of the slowest region.
    SlowestWrite,
}

/// Returns the best candidates of each strategy and number of replicas that meet the constraints, the best first, and how many
/// candidates were evaluated.
pub fn ranked(setting: &Setting<'_>) -> (Vec<Ranked>, usize) {
    let (candidates, evaluated) = shortlist(setting, Objective::Mean);
    let rank =
        |candidate: Candidate| Ranked { now_ms: setting.mean_ms(&candidate, &[]), after_ms: setting.after_ms(&candidate), candidate };
    let mut ranked: Vec<Ranked> = candidates.into_iter().map(rank).collect();
    // Ties go to the less complex candidate, then to the first places.
    ranked.sort_by_cached_key(|ranked| {
        let candidate = &ranked.candidate;
        ((ranked.score() * 1e3).round() as u64, candidate.complexity(), candidate.replicas.clone(), candidate.leader)
    });
    (ranked, evaluated)
}

/// How many placements [`ranked`] evaluates.
pub(crate) fn placement_count(setting: &Setting<'_>) -> f64 {
    let count = |&replicas: &usize| {
        let mut ways = vec![0.0; replicas + 1];
        ways[0] = 1.0;
        for (_, least, most) in bounds(setting, replicas) {
            ways = (0..=replicas).map(|placed| (least..=most.min(placed)).map(|here| ways[placed - here]).sum()).collect();
        }
        ways[replicas]
    };
    counts(setting).iter().map(count).sum()
}

/// Explains why [`ranked`] is empty, with the best reachable figure.
pub(crate) fn explain_infeasible(setting: &Setting<'_>) -> ValidationError {
    let subject = match (setting.namespace.as_str(), setting.jurisdiction.as_str()) {
        (DEFAULT_NAMESPACE, _) => "no candidate".into(),
        (namespace, "") => format!("no candidate for `{namespace}`"),
        (namespace, jurisdiction) => format!("no candidate for `{namespace}` in the jurisdiction {jurisdiction}"),
    };
    let survivors =
        shortlist(setting, Objective::SlowestWrite).0.into_iter().map(|candidate| (setting.slowest_write_ms(&candidate), candidate));
    if let Some(((best_ms, best), goal)) = survivors.min_by(|a, b| a.0.total_cmp(&b.0)).zip(setting.goals.write_latency) {
        let (goal, best_ms, title) = (time(ms(goal)), best_ms.ceil(), best.strategy.0.traits.title);
        let what = format!(
            "{subject} answers every region's writes within {goal}; the best reachable is {best_ms} ms, with {title} {}",
            setting.placement(&best)
        );
        return infeasible(
            "goals.write_latency",
            what,
            format!(
                "write `write_latency = \"{best_ms} ms\"` with a margin for processing and load, or allow more regions under `[candidates]`"
            ),
        );
    }
    let (goal, replicas) = (setting.goals.regions_lost, counts(setting).into_iter().max().unwrap_or_default());
    let reachable = replicas.min(setting.regions.len()).saturating_sub(1) / 2;
    if goal > reachable {
        let what = format!(
            "{subject} survives the loss of any {}; with {} and {}, the best reachable is {reachable}",
            counted(goal, "regions"),
            counted(setting.regions.len(), "regions"),
            counted(replicas, "replicas")
        );
        let needed = goal.saturating_mul(2).saturating_add(1);
        return infeasible(
            "goals.regions_lost",
            what,
            format!("allow {needed} regions and {needed} replicas under `[candidates]`, or lower the goal"),
        );
    }
    let losses = list(setting.losses.iter().map(|lost| setting.places.list(lost, "and")), "or");
    let what = match losses.as_str() {
        "" => format!("{subject} has 1 to {MEMBERS_MAX} replicas and an allowed strategy"),
        losses => format!("{subject} with at most {} keeps a quorum after the loss of {losses}", counted(replicas, "replicas")),
    };
    infeasible("candidates", what, "allow more regions or replicas under `[candidates]`")
}

fn counts(setting: &Setting<'_>) -> Vec<usize> {
    setting.counts.iter().copied().filter(|count| (1..=MEMBERS_MAX).contains(count)).collect()
}

fn shortlist(setting: &Setting<'_>, objective: Objective) -> (Vec<Candidate>, usize) {
    let (mut shortlist, mut evaluated) = (Vec::new(), 0);
    for count in counts(setting) {
        let mut placements = Vec::new();
        enumerate_placements(&bounds(setting, count), count, &mut Vec::new(), &mut placements);
        let mut done: Vec<(Delay, [usize; 3], Vec<Candidate>)> = Vec::new();
        for &strategy in &setting.strategies {
            let traits = strategy.0.traits;
            for quorums in quorums(setting, strategy, count) {
                let template = Candidate { strategy, replicas: vec![0; count], leader: None, quorums, order: setting.order_of(strategy) };
                let sizes = PHASES.map(|phase| template.quorum_system().size(phase));
                evaluated += placements.len() * if traits.has_leader { count } else { 1 };
                let kept = match done.iter().find(|(delay, of, _)| (*delay, *of) == (traits.delay, sizes) && traits.has_leader) {
                    Some((_, _, kept)) => kept.iter().map(|kept| Candidate { strategy, order: template.order, ..kept.clone() }).collect(),
                    None => first_pass(setting, &template, &placements, sizes, objective),
                };
                shortlist.extend(kept.iter().cloned());
                done.push((traits.delay, sizes, kept));
            }
        }
    }
    (shortlist, evaluated)
}

fn first_pass(
    setting: &Setting<'_>,
    template: &Candidate,
    placements: &[Vec<usize>],
    sizes: [usize; 3],
    objective: Objective,
) -> Vec<Candidate> {
    let has_leader = template.strategy.0.traits.has_leader;
    let mut kept: Vec<(f64, usize, usize)> = Vec::new();
    let trim = |kept: &mut Vec<(f64, usize, usize)>| {
        kept.sort_by(|a, b| a.0.total_cmp(&b.0).then((a.1, a.2).cmp(&(b.1, b.2))));
        kept.truncate(SHORTLIST_MAX);
    };
    for (index, replicas) in placements.iter().enumerate().filter(|(_, replicas)| setting.survives_losses(replicas, sizes)) {
        let entries = ClientRouting::of(setting, replicas, &[]);
        let mut distances = Distances::between(setting, replicas, &[], sizes);
        // One `lead` list serves all namespaces: each takes the first region in which it has a voter.
        let preferred = setting.lead.iter().find(|region| replicas.contains(region));
        let may_lead = |&replica: &usize| {
            let is_first_of_region = replica == 0 || replicas[replica - 1] != replicas[replica];
            if has_leader { is_first_of_region && preferred.is_none_or(|region| *region == replicas[replica]) } else { replica == 0 }
        };
        for leader in (0..replicas.len()).filter(may_lead) {
            distances.leader = leader;
            let slowest_ms = || distances.slowest_write_ms(setting, template, &entries);
            match objective {
                Objective::SlowestWrite => kept.push((slowest_ms(), index, leader)),
                Objective::Mean if setting.goals.write_latency.is_some_and(|goal| slowest_ms() > ms(goal)) => {}
                Objective::Mean => kept.push((entries.mean_ms(|entry| distances.operation_ms(setting, template, entry)), index, leader)),
            }
        }
        if kept.len() > 10 * SHORTLIST_MAX {
            trim(&mut kept);
        }
    }
    trim(&mut kept);
    let candidate = |(_, index, leader): (f64, usize, usize)| Candidate {
        replicas: placements[index].clone(),
        leader: has_leader.then_some(leader),
        ..template.clone()
    };
    kept.into_iter().map(candidate).collect()
}

/// The quorums that a strategy may use: its own, and with a leader and five replicas or more, smaller ones for writes. Only the default
/// namespace can have those.
fn quorums(setting: &Setting<'_>, strategy: DecisionMaking, count: usize) -> Vec<Option<(usize, usize, usize)>> {
    let own = (strategy.0.quorums)(ReplicaSet::first(count));
    let (prepare, accept) = (own.size(Phase::Prepare), own.size(Phase::Accept));
    let is_flexible = strategy.0.traits.has_leader && prepare == accept && !matches!(own.rule, QuorumRule::Counts { .. });
    let smaller = (2..accept).filter(|_| is_flexible && setting.namespace == DEFAULT_NAMESPACE);
    std::iter::once(None).chain(smaller.map(|accept| Some((count + 1 - accept, accept, count + 1 - accept)))).collect()
}

/// Each region with the fewest and the most replicas that it may hold. Regions hold several only if there are fewer regions than replicas.
fn bounds(setting: &Setting<'_>, count: usize) -> Vec<(usize, usize, usize)> {
    let even = count.div_ceil(setting.regions.len().max(1));
    let most = |region: usize| setting.members.as_ref().map_or(even.max(setting.required[region]), |members| members[region]);
    setting.regions.iter().map(|&region| (region, setting.required[region], most(region))).collect()
}

fn enumerate_placements(bounds: &[(usize, usize, usize)], remaining: usize, next: &mut Vec<usize>, all: &mut Vec<Vec<usize>>) {
    let required: usize = bounds.iter().map(|(_, least, _)| least).sum();
    if remaining == 0 && required == 0 {
        return all.push(next.clone());
    }
    let Some((&(region, least, most), rest)) = bounds.split_first().filter(|_| required <= remaining) else { return };
    for here in (least..=most.min(remaining)).rev() {
        next.extend(std::iter::repeat_n(region, here));
        enumerate_placements(rest, remaining - here, next, all);
        next.truncate(next.len() - here);
    }
}
