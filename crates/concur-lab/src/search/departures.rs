//! What each departure from the plain system gains, for the recommendation and for the fastest system.

use crate::model::candidate::Candidate;
use crate::model::objective::{convert_score, relative_gain};
use crate::model::search_space::describe_quorums;
use crate::search::candidate_result::CandidateResult;
use crate::search::choice::{DepartureKind, PLAIN_VOTERS, plain_voter_count, sacrifices_tolerance};
use crate::search::comparison::Comparison;
use crate::search::namespaces::etcd_namespace;
use crate::search::result::Recommendation;
use serde::Serialize;

/// A departure from Raft with three voters and majorities, beside the best system without it.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Departure {
    /// What differs.
    pub kind: DepartureKind,
    /// The difference in words, such as "direct votes" or "5 voters".
    pub description: String,
    /// Whether the recommendation has it. Otherwise the fastest system has it, and it does not pay there.
    pub is_adopted: bool,
    /// The [`score`](crate::score()) with it.
    pub score: f64,
    /// The best system that lacks it and is otherwise no more complex. `None` if none meets the constraints.
    pub without: Option<Recommendation>,
    /// The score of that system.
    pub score_without: Option<f64>,
    /// The share by which it improves the objective, with failures weighted as in the score.
    pub gain: Option<f64>,
}

/// A departure of a simulated candidate, and the best result without it.
pub(crate) struct Contrast<'a> {
    pub(crate) kind: DepartureKind,
    pub(crate) with: &'a CandidateResult,
    pub(crate) without: Option<&'a CandidateResult>,
}

impl Comparison<'_> {
    /// The recommendation's departures that the lab chose, and then those of the fastest system that do not pay. Empty for given systems,
    /// and if today's system is kept.
    pub fn departures(&self) -> Vec<Departure> {
        let adopted = self.adopted_contrasts().into_iter().map(|contrast| self.departure(&contrast, true));
        let declined = self.declined_contrasts().into_iter().map(|contrast| self.departure(&contrast, false));
        adopted.chain(declined).collect()
    }

    pub(crate) fn adopted_contrasts(&self) -> Vec<Contrast<'_>> {
        self.contrasts(self.best())
    }

    pub(crate) fn declined_contrasts(&self) -> Vec<Contrast<'_>> {
        let objective = self.space.objective();
        let mut contrasts = self.contrasts(self.clearly_fastest());
        contrasts.retain(|Contrast { with, without, .. }| without.is_some_and(|without| !with.beats(without, objective)));
        contrasts
    }

    /// The share by which one result's score improves the objective over another's.
    pub(crate) fn score_gain(&self, with: &CandidateResult, without: &CandidateResult) -> f64 {
        let objective = self.space.objective();
        relative_gain(objective, convert_score(objective, without.score()), convert_score(objective, with.score()))
    }

    fn contrasts<'a>(&'a self, result: &'a CandidateResult) -> Vec<Contrast<'a>> {
        if !self.given_systems.is_empty() || self.keeps_baseline() {
            return Vec::new();
        }

        let candidate = &result.ranked.candidate;
        let rivals = self.feasible_results().filter(|other| !sacrifices_tolerance(&self.space, &other.ranked.candidate));
        let voters_min = plain_voter_count(rivals.clone().map(|other| &other.ranked.candidate));
        let contrast = |kind: DepartureKind| {
            let voters_min = if candidate.replicas.len() > voters_min { voters_min } else { PLAIN_VOTERS };
            let counterparts = rivals.clone().filter(|other| kind.is_counterpart(candidate, &other.ranked.candidate, voters_min));
            Contrast { kind, with: result, without: counterparts.min_by(|a, b| a.score().total_cmp(&b.score())) }
        };
        DepartureKind::all_of(candidate, PLAIN_VOTERS).into_iter().filter(|kind| self.may_omit(*kind, candidate)).map(contrast).collect()
    }

    /// Whether the scenario leaves a departure to the lab.
    fn may_omit(&self, kind: DepartureKind, candidate: &Candidate) -> bool {
        let space = &self.space;
        match kind {
            DepartureKind::Protocol => {
                space.strategies.iter().any(|strategy| strategy.0.traits.has_leader && !strategy.0.has_direct_votes())
            }
            DepartureKind::Voters => space.counts.iter().any(|&count| count < candidate.replicas.len()),
            DepartureKind::Quorums => space.stated_quorums.is_none(),
        }
    }

    fn departure(&self, contrast: &Contrast<'_>, is_adopted: bool) -> Departure {
        let Contrast { kind, with, without } = *contrast;
        Departure {
            kind,
            description: contrast.description(),
            is_adopted,
            score: with.score(),
            without: without.map(|without| Recommendation::new(&self.space, without, etcd_namespace(self.space.scenario))),
            score_without: without.map(CandidateResult::score),
            gain: without.map(|without| self.score_gain(with, without)),
        }
    }
}

impl Contrast<'_> {
    pub(crate) fn description(&self) -> String {
        let candidate = &self.with.ranked.candidate;
        match self.kind {
            DepartureKind::Protocol if candidate.strategy.0.has_direct_votes() => "direct votes".into(),
            DepartureKind::Protocol => candidate.strategy.0.traits.title.into(),
            DepartureKind::Voters => format!("{} voters", candidate.replicas.len()),
            DepartureKind::Quorums if candidate.custom_sizes().is_some() => "flexible quorums".into(),
            DepartureKind::Quorums => describe_quorums(candidate.quorum_rule()),
        }
    }
}
