//! The short answers to the three questions with which people come to the lab.

use super::{latency_phrase, slowest_region_phrase};
use crate::model::search_space::SearchSpace;
use crate::model::subjects::{SUBJECT, merge_sentences};
use crate::model::text::{capitalise, format_dollars, join_list};
use crate::output::requirements::Requirements;
use crate::search::comparison::Comparison;
use crate::search::namespaces::has_listed_regions;
use crate::search::result::{Answer, Recommendation};
use concur::RoundTripSource;

impl Comparison<'_> {
    /// The consistency that the application needs, the places of its data, and the latency that its users get.
    pub fn answers(&self) -> Vec<Answer> {
        let recommendations = self.recommendations();
        vec![
            Answer { question: "How much consistency do you need?", answer: self.consistency_answer() },
            Answer { question: "Where may the data lie?", answer: self.residency_answer(&recommendations) },
            Answer { question: "What will users experience?", answer: self.experience_answer(&recommendations) },
        ]
    }

    /// The advice for each stated need and regulation.
    pub(super) fn requirement_sentences(&self) -> impl Iterator<Item = String> {
        let requirements = Requirements::of(self.space.scenario);
        let stated = requirements.iter().filter(|own| own.is_stated);
        let sentences = stated.map(|own| (own.namespace.as_str(), format!("{} {}", own.consistency_template, own.residency_template)));
        merge_sentences(sentences, self.assignments.len() + 1).into_iter()
    }

    fn consistency_answer(&self) -> String {
        let requirements = Requirements::of(self.space.scenario);
        let stated = requirements.iter().filter(|own| !own.needs.is_empty());
        let sentences = stated.map(|own| (own.namespace.as_str(), own.consistency_template.clone()));
        let sentences = merge_sentences(sentences, self.assignments.len() + 1);
        if sentences.is_empty() { requirements[0].consistency.clone() } else { sentences.join(" ") }
    }

    fn residency_answer(&self, recommendations: &[Recommendation]) -> String {
        let describe = |recommendation: &Recommendation| {
            let rule = match (&recommendation.jurisdiction, self.space.scenario.regulations.get(&recommendation.namespace)) {
                (None, _) if has_listed_regions(self.space.scenario, &recommendation.namespace) => "must stay within its `regions`".into(),
                (None, _) => "may lie anywhere".into(),
                (Some(jurisdiction), None) => format!("must stay within {jurisdiction}"),
                (Some(jurisdiction), Some(law)) => format!("stays within {jurisdiction} (suggested for {}, not legal advice)", law.name),
            };
            let mut hosts = recommendation.regions.clone();
            hosts.extend(self.deployed_observers(recommendation).into_iter().filter(|region| !recommendation.regions.contains(region)));
            hosts.dedup();
            format!("The data of {SUBJECT} {rule} and is placed in {}.", join_list(hosts, "and"))
        };

        let sentences = recommendations.iter().map(|recommendation| (recommendation.namespace.as_str(), describe(recommendation)));
        let places = merge_sentences(sentences, recommendations.len()).join(" ");
        format!("{places} The whole cluster costs about {} a month.", format_dollars(self.cost().total))
    }

    /// The latencies of the namespaces that the scenario declares, and then those of the default one.
    fn experience_answer(&self, recommendations: &[Recommendation]) -> String {
        let others = self.assignments.iter().map(|assignment| &assignment.space).zip(&recommendations[1..]);
        let declared = others.filter(|(_, recommendation)| recommendation.is_declared);

        let mut sentences = Vec::new();
        let mut mentions_estimates = false;
        for (space, recommendation) in declared.chain([(&self.space, &recommendations[0])]) {
            let scope = if self.assignments.is_empty() { String::new() } else { format!("in `{}`, ", recommendation.namespace) };
            let is_first_estimate = !mentions_estimates && uses_estimates(space, recommendation);
            mentions_estimates |= is_first_estimate;
            let basis = if is_first_estimate { "by estimated distances, " } else { "" };
            let slowest = slowest_region_phrase(recommendation).map(|phrase| format!("; {phrase}")).unwrap_or_default();
            sentences.push(capitalise(&format!("{scope}{basis}{}{slowest}.", latency_phrase(recommendation))));
        }
        sentences.join(" ")
    }
}

/// Whether some round trip between a namespace's members and clients is estimated from distance.
pub(super) fn uses_estimates(space: &SearchSpace<'_>, recommendation: &Recommendation) -> bool {
    let members = recommendation.regions.iter().chain(&recommendation.observers).filter_map(|name| space.places.find(name));
    let used_regions: Vec<usize> = members.chain(space.clients.iter().map(|(region, _)| *region)).collect();
    let sources = space.places.sources(&space.scenario.system.links);
    sources
        .iter()
        .any(|(a, b, source)| matches!(source, RoundTripSource::Estimated { .. }) && used_regions.contains(a) && used_regions.contains(b))
}
