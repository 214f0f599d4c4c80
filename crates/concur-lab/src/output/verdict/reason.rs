//! The reason for the recommendation: a table of it and its rivals, and the rule by which they were ranked.

use super::table::{EMPTY_CELL, list_regions, quorums_line};
use crate::model::objective::objective_noun;
use crate::model::search_space::DEFAULT_NAMESPACE;
use crate::model::text::{format_dollars, format_latency, format_percent};
use crate::output::search_result::RankedSystem;
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR, mean_of};
use crate::search::choice::{NOTICEABLE_MS, is_latency, is_noticeable};
use crate::search::comparison::Comparison;
use crate::search::namespaces::etcd_namespace;
use crate::search::result::Recommendation;
use crate::search::rivals::Objection;
use concur::Objective;
use concur_base::helpers::pluralise;
use concur_charts::TextTable;

impl Comparison<'_> {
    /// The rule behind the [`ranking`](Self::ranking). Empty for given systems.
    pub fn reason(&self) -> String {
        if !self.given_systems.is_empty() {
            return String::new();
        }

        let objective = self.space.objective();
        let scope = if self.assignments.is_empty() { String::new() } else { format!(" of `{DEFAULT_NAMESPACE}`") };
        let weights = "three quarters while healthy, and one quarter after the worst failure, for the same clients";
        let score = match objective {
            Objective::Cost => format!("the monthly cost{scope}"),
            Objective::Throughput => format!("the time for 100,000 operations{scope} at the peak throughput: {weights}"),
            _ => format!("the {}{scope}: {weights}", objective_noun(objective)),
        };

        let mut gain = format_percent(MODEL_ERROR);
        if is_latency(objective) {
            gain += &format!(" and {}", format_latency(NOTICEABLE_MS));
        }
        let today = if self.baseline.is_some() { " So must any change to today's system." } else { "" };
        format!(
            "The score is {score}. Another protocol than Raft, more than three voters, or other quorums must each lower it by {gain}, \
             against the best system without that change.{today} Of closer systems, the simpler wins, and then one without added regions."
        )
    }

    /// The recommendation for the default namespace and its rivals, with the figures by which they were ranked.
    pub fn ranking(&self) -> Vec<RankedSystem> {
        let results = self.ranked_results();
        results.iter().map(|result| self.ranked_system(result, &results)).collect()
    }

    /// The [`ranking`](Self::ranking) as text. Outcomes refer to its rows by their numbers.
    pub fn ranking_table(&self) -> TextTable {
        let columns = ["row", "system", "voters", "healthy", "after failure", "score", "outcome"].map(String::from).to_vec();
        let format = if self.space.objective() == Objective::Cost { format_dollars } else { format_latency };

        let mut rows = Vec::new();
        for (index, (ranked, result)) in self.ranking().into_iter().zip(self.ranked_results()).enumerate() {
            let RankedSystem { name, system, healthy, after_failure, failure, score, outcome } = ranked;
            let name = Vec::from_iter(std::iter::once(name).chain(quorums_line(&result.ranked.candidate))).join("\n");
            let mut members = list_regions(&system.regions, system.leader.as_ref(), |_| false);
            if !system.observers.is_empty() {
                members += &format!("\nobservers: {}", list_regions(&system.observers, None, |_| false));
            }
            let after = after_failure.zip(failure).map_or(EMPTY_CELL.into(), |(value, failure)| format!("{}\n{failure}", format(value)));
            rows.push(vec![
                (index + 1).to_string(),
                name,
                members,
                format(healthy),
                after,
                score.map_or(EMPTY_CELL.into(), format),
                outcome,
            ]);
        }
        TextTable::new(columns, rows, "")
    }

    fn ranked_system(&self, result: &CandidateResult, rows: &[&CandidateResult]) -> RankedSystem {
        let space = self.space_of(result);
        let is_recommended = std::ptr::eq(result, self.best());
        let objection = (!is_recommended).then(|| self.objection(result));

        // Only the losses that a system survives were simulated, so its score would flatter one that stops.
        let stops = matches!(objection, Some(Objection::CriticalPlaces(_))) || (!is_recommended && result.ranked.after_ms.is_infinite());
        let failure = self.worst_failure(result).filter(|_| !stops && space.objective() != Objective::Cost);
        let [healthy, after_failure] = result.score_parts();

        let etcd_namespace = if is_recommended { self.etcd_namespace() } else { etcd_namespace(space.scenario).into() };
        RankedSystem {
            name: self.label(result),
            system: Recommendation::new(space, result, &etcd_namespace),
            healthy,
            after_failure: failure.as_ref().map(|_| after_failure),
            failure,
            score: (!stops).then(|| result.score()),
            outcome: objection.map_or("recommended".into(), |objection| self.describe_objection(result, objection, rows)),
        }
    }

    /// The failure in a result's score, unless none was simulated.
    fn worst_failure(&self, result: &CandidateResult) -> Option<String> {
        let zone_loss_ms = result.now[0].zone_loss_ms;
        match result.scored_fault() {
            Some((fault, trials)) if zone_loss_ms.is_none_or(|zone_ms| zone_ms <= mean_of(trials, |trial| trial.scored_ms())) => {
                Some(fault.describe(&self.space_of(result).places))
            }
            _ => zone_loss_ms.map(|_| "a zone is lost".into()),
        }
    }

    fn describe_objection(&self, rival: &CandidateResult, objection: Objection<'_>, rows: &[&CandidateResult]) -> String {
        let (space, candidate) = (self.space_of(rival), &rival.ranked.candidate);
        match objection {
            Objection::Constraint(predicate) => predicate,
            Objection::CriticalPlaces(places) => format!("stops without {}", space.places.join_names(&places, "or")),
            Objection::OtherRegions => "outside the file's regions".into(),
            Objection::Tolerance => {
                let failures = pluralise(candidate.quorum_system().tolerated_failures(), "failure");
                format!("{} voters tolerate only {failures}", candidate.replicas.len())
            }
            Objection::Score => match whole_gain(self.best(), rival) {
                Some(gain) => format!("row 1 gains {}", format_percent(gain)),
                None => "no gain over row 1".into(),
            },
            Objection::SmallGain(other) => {
                let row = rows.iter().position(|known| std::ptr::eq(*known, other)).unwrap_or_default() + 1;
                let objective = space.objective();
                match whole_gain(rival, other) {
                    None => format!("no gain over row {row}"),
                    Some(gain) if gain < MODEL_ERROR => format!("gains only {} over row {row}", format_percent(gain)),
                    Some(_) if !is_noticeable(objective, rival.score(), other.score()) => {
                        format!("gains under {} over row {row}", format_latency(NOTICEABLE_MS))
                    }
                    Some(_) if !rival.beats(other, objective) => format!("its gain over row {row} varies too much between seeds"),
                    Some(_) => "found only after the choice".into(),
                }
            }
        }
    }
}

/// The share by which one score is below another, unless it is under a percent. It is rounded down, so that it passes no threshold.
fn whole_gain(result: &CandidateResult, other: &CandidateResult) -> Option<f64> {
    let percent = (100.0 * (1.0 - result.score() / other.score())).floor();
    (percent >= 1.0).then_some(percent / 100.0)
}
