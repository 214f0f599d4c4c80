//! The short answers to the three questions with which people come to the lab.

use super::{latency_phrase, slowest_region_phrase};
use crate::comparison::Comparison;
use crate::cost::format_dollars;
use crate::requirements::Requirements;
use crate::result::{Answer, Recommendation};
use crate::search_space::SearchSpace;
use crate::text::{capitalise, join_list};
use concur::RoundTripSource;

/// The most namespaces in one answer. The verdict covers all of them.
const NAMESPACES_MAX: usize = 3;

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
        let stated = Requirements::of(self.space.scenario).into_iter().filter(|namespace| namespace.is_stated);
        stated.map(|namespace| format!("{} {}", namespace.consistency, namespace.residency))
    }

    fn consistency_answer(&self) -> String {
        let requirements = Requirements::of(self.space.scenario);
        let stated = requirements.iter().filter(|namespace| !namespace.needs.is_empty());
        let sentences: Vec<&str> = stated.map(|namespace| namespace.consistency.as_str()).take(NAMESPACES_MAX).collect();
        if sentences.is_empty() { requirements[0].consistency.clone() } else { sentences.join(" ") }
    }

    fn residency_answer(&self, recommendations: &[Recommendation]) -> String {
        let describe = |Recommendation { namespace, jurisdiction, regions, observers, .. }: &Recommendation| {
            let rule = match (jurisdiction, self.space.scenario.regulations.get(namespace)) {
                (None, _) => "may lie anywhere".into(),
                (Some(jurisdiction), None) => format!("must stay within {jurisdiction}"),
                (Some(jurisdiction), Some(law)) => format!("stays within {jurisdiction} (suggested for {}, not legal advice)", law.name),
            };
            let mut hosts = Vec::from_iter(regions.iter().chain(observers));
            hosts.dedup();
            format!("`{namespace}` {rule} and is placed in {}", join_list(hosts, "and"))
        };

        let restricted = recommendations[1..].iter().filter(|recommendation| recommendation.jurisdiction.is_some());
        let clauses: Vec<String> = recommendations[..1].iter().chain(restricted).take(NAMESPACES_MAX).map(describe).collect();
        format!("The namespace {}; the whole cluster costs about {} a month.", clauses.join("; "), format_dollars(self.cost().total))
    }

    /// The latencies of the namespaces that the scenario declares, and then those of the default one.
    fn experience_answer(&self, recommendations: &[Recommendation]) -> String {
        let others = self.assignments.iter().map(|assignment| &assignment.space).zip(&recommendations[1..]);
        let declared = others.filter(|(_, recommendation)| recommendation.is_declared).take(NAMESPACES_MAX - 1);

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
fn uses_estimates(space: &SearchSpace<'_>, recommendation: &Recommendation) -> bool {
    let members = recommendation.regions.iter().chain(&recommendation.observers).filter_map(|name| space.places.find(name));
    let used_regions: Vec<usize> = members.chain(space.clients.iter().map(|(region, _)| *region)).collect();
    let sources = space.places.sources(&space.scenario.system.links);
    sources
        .iter()
        .any(|(a, b, source)| matches!(source, RoundTripSource::Estimated { .. }) && used_regions.contains(a) && used_regions.contains(b))
}
