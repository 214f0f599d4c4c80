//! Selects the candidates of the first round, so that each protocol competes in the form in which it could be recommended.

use crate::model::candidate::Candidate;
use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::search::choice::{choose, is_noticeable, simplicity};
use concur::Objective;

/// The best candidate of a protocol family with some number of voters and some quorums, and its score by the closed forms.
#[derive(Clone, Copy)]
struct Variant<'r> {
    ranked: &'r RankedCandidate,
    score: f64,
}

/// The candidates to simulate, the most important first: the choice by the closed forms, the simplest, each strategy that the scenario
/// names, the fastest, each protocol family's own choice, the cheapest, and then the other variants. `ranked` is not empty.
pub(super) fn select_candidates(space: &SearchSpace<'_>, ranked: &[RankedCandidate]) -> Vec<RankedCandidate> {
    let variants = best_variants(space, ranked.iter());
    let simplest = variants.iter().map(|variant| variant.ranked).min_by_key(|ranked| simplicity(&ranked.candidate));

    let mut selected = Vec::from_iter(choose_variant(space, &variants));
    selected.extend(simplest);
    for &strategy in &space.scenario.candidates.strategies {
        if selected.iter().all(|other| other.candidate.strategy != strategy) {
            let own_variants = best_variants(space, ranked.iter().filter(|ranked| ranked.candidate.strategy == strategy));
            selected.extend(choose_variant(space, &own_variants));
        }
    }

    selected.extend(match space.objective() {
        Objective::Cost => ranked.iter().min_by(|a, b| a.now_ms.total_cmp(&b.now_ms)),
        _ => ranked.first(),
    });
    for variant in &variants {
        let is_same_family = |other: &Variant<'_>| other.ranked.candidate.is_same_family(&variant.ranked.candidate);
        selected.extend(choose_variant(space, &Vec::from_iter(variants.iter().copied().filter(is_same_family))));
    }
    selected.extend(simplest.and_then(|simplest| cheaper_placement(space, ranked, &simplest.candidate)));

    // Custom quorums that only tie with a simpler variant of the same size teach nothing.
    let is_redundant = |variant: &Variant<'_>| {
        let candidate = &variant.ranked.candidate;
        variants.iter().any(|other| {
            let simpler = &other.ranked.candidate;
            let is_same_size = simpler.is_same_family(candidate) && simpler.replicas.len() == candidate.replicas.len();
            is_same_size && other.score == variant.score && simplicity(simpler) < simplicity(candidate)
        })
    };
    selected.extend(variants.iter().filter(|variant| !is_redundant(variant)).map(|variant| variant.ranked));

    let mut distinct: Vec<RankedCandidate> = Vec::new();
    for ranked in selected {
        if !distinct.contains(ranked) {
            distinct.push(ranked.clone());
        }
    }
    distinct
}

fn is_same_variant(a: &Candidate, b: &Candidate) -> bool {
    a.is_same_family(b) && a.replicas.len() == b.replicas.len() && a.quorums == b.quorums
}

fn best_variants<'r>(space: &SearchSpace<'_>, ranked: impl Iterator<Item = &'r RankedCandidate>) -> Vec<Variant<'r>> {
    let mut variants: Vec<Variant<'r>> = Vec::new();
    for ranked in ranked {
        if !variants.iter().any(|known| is_same_variant(&known.ranked.candidate, &ranked.candidate)) {
            variants.push(Variant { ranked, score: ranked.rounded_score(space) as f64 / 1e3 });
        }
    }
    variants
}

fn choose_variant<'r>(space: &SearchSpace<'_>, variants: &[Variant<'r>]) -> Option<&'r RankedCandidate> {
    let candidates: Vec<&Candidate> = variants.iter().map(|variant| &variant.ranked.candidate).collect();
    let beats = |a: usize, b: usize| is_noticeable(space.objective(), variants[a].score, variants[b].score);
    variants.get(choose(space, &candidates, beats)).map(|variant| variant.ranked)
}

/// The placement of the simplest variant with the least traffic, if it is noticeably cheaper. Without a `rate`, the slowest placement
/// would seem cheapest.
fn cheaper_placement<'r>(space: &SearchSpace<'_>, ranked: &'r [RankedCandidate], simplest: &Candidate) -> Option<&'r RankedCandidate> {
    space.workload.rate?;
    let cost = |candidate: &Candidate| space.predicted_ms(Objective::Cost, candidate, &space.observers(candidate), &[]);
    let placements = ranked.iter().filter(|ranked| ranked.candidate.strategy == simplest.strategy);
    let costs = placements.filter(|ranked| is_same_variant(&ranked.candidate, simplest)).map(|ranked| (cost(&ranked.candidate), ranked));
    let (least_cost, cheapest) = costs.min_by(|a, b| a.0.total_cmp(&b.0))?;
    is_noticeable(Objective::Cost, least_cost, cost(simplest)).then_some(cheapest)
}
