//! The reason for the recommendation: what its departures gain, and why the fastest system is not chosen.

use crate::model::objective::{convert_score, format_objective, objective_noun, objective_value};
use crate::model::text::{format_latency, format_percent, join_list};
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR};
use crate::search::choice::{
    DepartureKind, NOTICEABLE_MS, PLAIN_VOTERS, is_latency, is_noticeable, sacrifices_tolerance, tolerance_of_majorities,
};
use crate::search::comparison::Comparison;
use crate::search::departures::Contrast;
use concur::Objective;
use concur_base::helpers::pluralise;

impl Comparison<'_> {
    /// Why the lab recommends this system for the default namespace, in a few sentences. Empty for given systems.
    pub fn reason(&self) -> String {
        if !self.given_systems.is_empty() {
            return String::new();
        }
        let declined = self.declined_sentence();
        let is_plain = DepartureKind::all_of(&self.best().ranked.candidate, PLAIN_VOTERS).is_empty();
        let plain_sentence = || (is_plain && declined.is_some()).then(|| "Nothing more complex pays for itself.".to_owned());
        let adopted = self.adopted_sentences().or_else(plain_sentence);
        let sentences: Vec<String> = [adopted, self.observers_sentence(), declined].into_iter().flatten().collect();
        if sentences.is_empty() {
            let quality = if self.space.objective() == Objective::Cost { "cheaper" } else { "faster" };
            format!("No other candidate is noticeably {quality}.")
        } else {
            sentences.join(" ")
        }
    }

    /// The objective's value without each departure. Departures that have the same counterpart share a sentence.
    fn adopted_sentences(&self) -> Option<String> {
        let contrasts = self.adopted_contrasts();
        let counterpart = |contrast: &Contrast<'_>| contrast.without.map(std::ptr::from_ref);
        let sentence = |group: &[Contrast<'_>]| {
            let departures = join_list(group.iter().map(Contrast::description), "and");
            match group[0].without {
                Some(without) => format!("With {departures}, {}.", self.improvement_phrase(self.best(), without, group)),
                None => format!("Without {departures}, no system as simple meets the constraints."),
            }
        };
        let sentences: Vec<String> = contrasts.chunk_by(|a, b| counterpart(a) == counterpart(b)).map(sentence).collect();
        (!sentences.is_empty()).then(|| sentences.join(" "))
    }

    /// A phrase such as "the mean latency is 64 ms instead of 88 ms". It gives the values under failure if the gain lies there.
    fn improvement_phrase(&self, with: &CandidateResult, without: &CandidateResult, group: &[Contrast<'_>]) -> String {
        let objective = self.space.objective();
        let healthy = [with, without].map(|result| objective_value(objective, &result.now));
        let gains_while_healthy = is_noticeable(objective, convert_score(objective, healthy[0]), convert_score(objective, healthy[1]));
        let (values, condition) = match gains_while_healthy {
            true => (healthy, ""),
            false => ([with, without].map(|result| convert_score(objective, result.worst_scored_ms())), " under failure"),
        };

        let is_protocol = group.iter().any(|contrast| contrast.kind == DepartureKind::Protocol);
        let owner = if is_protocol { format!("{}'s ", without.ranked.candidate.strategy.0.traits.title) } else { String::new() };
        let [own, other] = values.map(|value| format_objective(objective, value));
        format!("the {}{condition} is {own} instead of {owner}{other}", objective_noun(objective))
    }

    /// The gain of the observers, if only they distinguish the recommendation from the simplest system.
    fn observers_sentence(&self) -> Option<String> {
        let (_, bare) = self.without_observers.as_ref().filter(|(_, bare)| bare.ranked.candidate == self.best().ranked.candidate)?;
        let regions = self.space.places.join_names(&self.space.observers(&bare.ranked.candidate), "and");
        Some(format!("Observers bring reads nearer to the clients, in {regions}."))
    }

    fn declined_sentence(&self) -> Option<String> {
        let fastest = Some(self.clearly_fastest()).filter(|fastest| !std::ptr::eq(*fastest, self.best()))?;
        let (objective, candidate) = (self.space.objective(), &fastest.ranked.candidate);
        if objective == Objective::Cost {
            return Some("The fastest system is not recommended, because the objective is cost.".into());
        }
        let critical_regions = self.space.places.join_names(&self.space.critical_places(candidate), "or");
        if !critical_regions.is_empty() && self.space.critical_places(&self.best().ranked.candidate).is_empty() {
            return Some(format!("The fastest system is not chosen, because losing {critical_regions} stops it."));
        }
        if sacrifices_tolerance(&self.space, candidate) {
            let tolerated = candidate.quorum_system().tolerated_failures();
            // The recommendation tolerates no more, so the objection is to the voters that buy nothing.
            if tolerated >= self.best().ranked.candidate.quorum_system().tolerated_failures() {
                let (voters, needed) = (candidate.replicas.len(), 2 * tolerated + 1);
                return Some(format!(
                    "The fastest system is not chosen, because its {voters} voters tolerate no more failures than {needed} would."
                ));
            }
            return Some(format!(
                "The fastest system is not chosen, because its quorums let {} voters tolerate only {}; majorities would tolerate {}.",
                candidate.replicas.len(),
                pluralise(tolerated, "failure"),
                tolerance_of_majorities(candidate)
            ));
        }

        // A departure explains more only if the fastest system as a whole would be worth it.
        let declined = self.declined_contrasts().into_iter().next().filter(|_| fastest.beats(self.best(), objective));
        let (without, source) = match &declined {
            Some(contrast) => (contrast.without?, format!(" by using {}", contrast.description())),
            None => (self.best(), String::new()),
        };
        let percent = (self.score_gain(fastest, without) * 100.0).floor();
        if percent < 1.0 {
            return Some(format!("The fastest system gains nothing{source} once failures count."));
        }

        let gain = format_percent(percent / 100.0);
        let gain_ms = without.score() - fastest.score();
        Some(if percent < MODEL_ERROR * 100.0 {
            let counted = if fastest.after.is_empty() { "" } else { " once failures count" };
            format!("The fastest system gains only {gain}{source}{counted}; a change must gain {}.", format_percent(MODEL_ERROR))
        } else if is_latency(objective) && gain_ms <= NOTICEABLE_MS {
            format!("The fastest system gains only {}{source}, which users would not notice.", format_latency(gain_ms))
        } else if fastest.beats(without, objective) {
            format!("The fastest system gains {gain}, but only with changes that do not each pay for themselves.")
        } else {
            format!("The fastest system gains {gain}{source}, which is within the variation between seeds.")
        })
    }
}
