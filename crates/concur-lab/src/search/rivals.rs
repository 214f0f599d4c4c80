//! The *rivals* of the recommendation, and the part of the [rule](super::choice) that decided against each.

use crate::search::candidate_result::{CandidateResult, choose_result};
use crate::search::choice::{DepartureKind, plain_voter_count, sacrifices_tolerance};
use crate::search::comparison::Comparison;
use crate::search::picks::PickLabel;
use crate::search::successive_halving::{SearchError, sort_results};

/// Why a rival is not recommended.
pub(crate) enum Objection<'a> {
    /// It is today's system, and misses the constraint that this predicate names.
    Constraint(String),
    /// The loss of any of these places stops it, and no such loss stops the recommendation.
    CriticalPlaces(Vec<usize>),
    /// It has regions that the scenario does not allow.
    OtherRegions,
    /// Its quorums tolerate fewer failures than majorities would.
    Tolerance,
    /// It gains too little over this system, which is the recommendation or lacks one of the rival's departures.
    SmallGain(&'a CandidateResult),
    /// The recommendation has the better score.
    Score,
}

impl Comparison<'_> {
    /// The recommendation, and then its rivals by their scores. Empty for given systems.
    pub(crate) fn ranked_results(&self) -> Vec<&CandidateResult> {
        if !self.given_systems.is_empty() {
            return Vec::new();
        }

        let is_rival = |labels: &[PickLabel]| labels.iter().any(|label| *label != PickLabel::Cheapest);
        let mut results =
            Vec::from_iter(self.picked_results().into_iter().filter(|(_, labels)| is_rival(labels)).map(|(result, _)| result));
        results.extend(self.adopted_contrasts().into_iter().filter_map(|contrast| contrast.without));
        results.extend(self.feasible_results().min_by(|a, b| a.score().total_cmp(&b.score())));
        results.extend(self.within_named_regions.iter().chain(&self.with_other_regions).map(|(_, result)| result));
        match &self.baseline {
            Some(today) if today.is_kept => results.extend(self.best_change()),
            Some(today) => results.push(&today.result),
            None => {}
        }

        // An objection may refer to a further system, which then needs its own row.
        let mut distinct: Vec<&CandidateResult> = vec![self.best()];
        while let Some(result) = results.pop() {
            if distinct.iter().any(|known| std::ptr::eq(*known, result)) {
                continue;
            }
            distinct.push(result);
            if let Objection::SmallGain(other) = self.objection(result) {
                results.push(other);
            }
        }
        distinct[1..].sort_by(|a, b| a.score().total_cmp(&b.score()));
        distinct
    }

    pub(crate) fn objection(&self, rival: &CandidateResult) -> Objection<'_> {
        let (best, objective) = (self.best(), self.space.objective());
        let (space, candidate) = (self.space_of(rival), &rival.ranked.candidate);
        let today = self.baseline.as_ref().filter(|today| std::ptr::eq(&today.result, rival));
        if let Some(predicate) = today.and_then(|today| today.unmet_constraint()) {
            return Objection::Constraint(predicate);
        }
        let critical_places = space.critical_places(candidate);
        if !critical_places.is_empty() && !space.needs_only_zones() && self.space.critical_places(&best.ranked.candidate).is_empty() {
            return Objection::CriticalPlaces(critical_places);
        }
        if self.with_other_regions.iter().any(|(_, other)| std::ptr::eq(other, rival)) {
            return Objection::OtherRegions;
        }
        if best.beats(rival, objective) {
            return Objection::Score;
        }
        if sacrifices_tolerance(space, candidate) && !sacrifices_tolerance(&self.space, &best.ranked.candidate) {
            return Objection::Tolerance;
        }

        let is_ahead = rival.score() < best.score();
        match self.unbeaten_counterpart(rival) {
            _ if is_ahead && !rival.beats(best, objective) => Objection::SmallGain(best),
            Some(counterpart) if is_ahead || rival.score() < counterpart.score() => Objection::SmallGain(counterpart),
            _ if is_ahead => Objection::SmallGain(best),
            _ => Objection::Score,
        }
    }

    /// Simulates every loss for each system that the verdict shows. The search ran only the predicted worst one for some of them.
    pub(crate) fn complete_rivals(&mut self) -> Result<(), SearchError> {
        loop {
            let picks = self.picked_results().into_iter().map(|(result, _)| result);
            let position = |result: &CandidateResult| self.standings.iter().position(|other| std::ptr::eq(other, result));
            let indexes = Vec::from_iter(self.ranked_results().into_iter().chain(picks).filter_map(position));

            let fault_count = |standings: &[CandidateResult]| standings.iter().map(|result| result.after.len()).sum::<usize>();
            let count_before = fault_count(&self.standings);
            for index in indexes {
                let space = self.deployed_space(&self.standings[index]);
                self.runner.run_remaining_losses(&space, &mut self.standings[index])?;
            }
            if fault_count(&self.standings) == count_before {
                return Ok(());
            }
            sort_results(&self.space, &mut self.standings[1..]);
        }
    }

    /// The system that the lab would choose without today's.
    fn best_change(&self) -> Option<&CandidateResult> {
        let mut changes = Vec::from_iter(self.feasible_results().skip(1));
        changes.sort_by(|a, b| a.score().total_cmp(&b.score()));
        changes.get(choose_result(&self.space, &changes)).copied()
    }

    /// The best system that lacks one of a result's departures, unless the result gains noticeably over all of those.
    fn unbeaten_counterpart(&self, result: &CandidateResult) -> Option<&CandidateResult> {
        let candidate = &result.ranked.candidate;
        let eligible = self.feasible_results().filter(|other| !sacrifices_tolerance(&self.space, &other.ranked.candidate));
        let voters_min = plain_voter_count(eligible.clone().map(|other| &other.ranked.candidate));
        let departures = DepartureKind::all_of(candidate, voters_min);

        let is_counterpart =
            |other: &&CandidateResult| departures.iter().any(|kind| kind.is_counterpart(candidate, &other.ranked.candidate, voters_min));
        let unbeaten = eligible.filter(is_counterpart).filter(|other| !result.beats(other, self.space.objective()));
        unbeaten.min_by(|a, b| a.score().total_cmp(&b.score()))
    }
}
