//! Simulates *challengers*: further candidates that could change the winner of the first round.
//!
//! The closed forms know nothing of partitions, slow machines and bandwidth, so their favourite placement may do badly in the simulator.
//! They are nearly a lower bound, however, which rules out most other candidates.

use super::{Runner, SearchError};
use crate::model::candidate::Candidate;
use crate::model::fault::Fault;
use crate::model::objective::objective_value;
use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::model::text::to_ms;
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR, mean_of};
use crate::search::choice::{DepartureKind, NOTICEABLE_MS, is_latency, plain_voter_count, preference, sacrifices_tolerance};
use concur::Objective;

const CHALLENGERS_MAX: usize = 16;
/// No further challenger starts once their healthy runs have taken this many events.
const EVENTS_MAX: f64 = 400_000.0;
/// The most simulated candidates that are [alike](are_alike).
const ALIKE_MAX: usize = 3;
/// The share of the winner's score that a challenger must be expected to gain. It is below the model's error, because the expectation errs too.
const GAIN_MIN: f64 = 0.07;

impl Runner<'_> {
    /// Adds the challengers among `ranked` to the `results` of the first seed, and sorts those.
    pub(super) fn run_challengers(
        &self,
        space: &SearchSpace<'_>,
        ranked: &[RankedCandidate],
        results: &mut Vec<CandidateResult>,
    ) -> Result<(), SearchError> {
        let mut winner = self.confirm_winner(space, ranked, results, 1)?;
        if space.objective() == Objective::Throughput {
            // It has no closed form.
            return Ok(());
        }

        let (mut unseen, mut events) = (ranked.iter(), 0.0);
        for _ in 0..CHALLENGERS_MAX {
            let Some(challenger) = next_challenger(space, &mut unseen, results, winner).filter(|_| events < EVENTS_MAX) else { break };
            if !self.add_if_sustainable(space, challenger, results)? {
                continue;
            }
            events += results.last().map_or(0.0, |result| mean_of(&result.now, |trial| trial.events as f64));
            winner = self.confirm_winner(space, ranked, results, 1)?;
        }
        Ok(())
    }
}

/// The next candidate that is expected to replace the winner, or to have the best score by a margin over it.
fn next_challenger<'r>(
    space: &SearchSpace<'_>,
    unseen: &mut impl Iterator<Item = &'r RankedCandidate>,
    results: &[CandidateResult],
    winner: usize,
) -> Option<&'r RankedCandidate> {
    let [best_score, winner_score] =
        [0, winner].map(|rank| if results[rank].misses_p99(space) { f64::INFINITY } else { results[rank].score() });
    let unnoticed_ms = if is_latency(space.objective()) { NOTICEABLE_MS } else { 0.0 };
    let close_score = (winner_score / (1.0 - MODEL_ERROR)).max(winner_score + unnoticed_ms);
    let beating_score = |score: f64| (score * (1.0 - GAIN_MIN)).min(score - unnoticed_ms * GAIN_MIN / MODEL_ERROR);

    // An overhead is the part of a healthy value that its closed form lacks.
    let predict = |objective, candidate: &Candidate| space.predicted_ms(objective, candidate, &space.observers(candidate), &[]);
    let [score_overheads, p99_overheads] = [space.objective(), Objective::P99].map(|objective| -> Vec<f64> {
        results.iter().map(|result| objective_value(objective, &result.now) - predict(objective, &result.ranked.candidate)).collect()
    });
    let simulated = || results.iter().map(|result| &result.ranked.candidate);

    for ranked in unseen {
        let candidate = &ranked.candidate;
        let alike_count = simulated().filter(|other| are_alike(space, candidate, other)).count();
        if alike_count >= ALIKE_MAX || simulated().any(|other| other.is_equivalent(candidate)) {
            continue;
        }
        let predicted_score = ranked.rounded_score(space) as f64 / 1e3;
        if predicted_score > close_score {
            break;
        }

        // Under a bandwidth limit, the overhead of one placement says little about that of another.
        let least_of = |overheads: &[f64]| {
            let family =
                simulated().zip(overheads).filter(|(other, _)| space.scenario.bandwidths.is_empty() && other.is_same_family(candidate));
            family.map(|(_, overhead)| *overhead).reduce(f64::min).unwrap_or_default()
        };
        let is_preferred = alike_count == 0 && preference(space, candidate) < preference(space, &results[winner].ranked.candidate);
        let expected_score = predicted_score + least_of(&score_overheads);
        let is_justified =
            !sacrifices_tolerance(space, candidate) && expected_score < beating_score(counterpart_score(space, candidate, results));
        let may_be_chosen = is_justified && expected_score < if is_preferred { close_score } else { beating_score(winner_score) };
        let may_win = may_be_chosen || expected_score < best_score.min(beating_score(winner_score));
        if may_win && space.p99_max.is_none_or(|limit| predict(Objective::P99, candidate) + least_of(&p99_overheads) <= to_ms(limit)) {
            return Some(ranked);
        }
    }
    None
}

/// The best score among the results that lack one of a candidate's departures; infinite if there are none.
fn counterpart_score(space: &SearchSpace<'_>, candidate: &Candidate, results: &[CandidateResult]) -> f64 {
    let voters_min = plain_voter_count(results.iter().map(|result| &result.ranked.candidate));
    let departures = DepartureKind::all_of(candidate, voters_min);
    let is_counterpart = |other: &Candidate| {
        departures.iter().any(|departure| departure.is_counterpart(candidate, other, voters_min)) && !sacrifices_tolerance(space, other)
    };
    let counterparts = results.iter().filter(|result| is_counterpart(&result.ranked.candidate) && !result.misses_p99(space));
    counterparts.map(CandidateResult::score).fold(f64::INFINITY, f64::min)
}

/// Whether two candidates differ only in regions that no fault other than a loss touches.
fn are_alike(space: &SearchSpace<'_>, a: &Candidate, b: &Candidate) -> bool {
    let role = |candidate: &Candidate, region: usize| (candidate.replicas.contains(&region), candidate.leader_region() == Some(region));
    let is_same_role = |region: usize| role(a, region) == role(b, region);
    let is_equally_exposed = |fault: &Fault| match *fault {
        Fault::Slow(region) | Fault::SlowDisk(region) => is_same_role(region),
        Fault::Cut(one, other) => is_same_role(one) && is_same_role(other),
        Fault::Lost(_) => true,
    };
    let has_same_protocol = a.quorums == b.quorums && a.is_same_family(b);
    has_same_protocol && preference(space, a) == preference(space, b) && space.other_faults.iter().all(is_equally_exposed)
}
