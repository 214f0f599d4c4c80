//! The systems that the figures draw, and their names.

use crate::model::client_places::is_client_only;
use crate::output::captioned::Captioned;
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use concur_charts::Picture;

impl Comparison<'_> {
    /// The name of a system in the figures: the title of its protocol, such as "Raft". Today's system, and systems that share a protocol,
    /// add their role, as in "Raft (simplest)". A given system keeps its own name.
    pub fn label(&self, result: &CandidateResult) -> String {
        let is_result = |other: &CandidateResult| std::ptr::eq(other, result);
        if let Some((_, (name, _))) = self.standings.iter().zip(&self.given_systems).find(|(other, _)| is_result(other)) {
            return name.clone();
        }
        let title = result.ranked.candidate.strategy.0.traits.title;
        if self.replaced_baseline().is_some_and(is_result) {
            return format!("{title} (today)");
        }
        if self.within_named_regions.iter().any(|(_, other)| is_result(other)) {
            let scenario = self.space.scenario;
            let has_cities = scenario.region_names().any(|name| is_client_only(scenario, name));
            return format!("{title} ({} regions)", if has_cities { "nearest" } else { "named" });
        }
        if self.with_other_regions.iter().any(|(_, other)| is_result(other)) {
            return format!("{title} (other regions)");
        }

        let is_namesake = |other: &CandidateResult| !is_result(other) && other.ranked.candidate.name() == result.ranked.candidate.name();
        if !self.drawn_results().into_iter().any(is_namesake) {
            return title.into();
        }
        let pick = self.picked_results().into_iter().find(|(other, _)| is_result(other));
        format!("{title} ({})", pick.map_or("alternative", |(_, labels)| labels[0].name()))
    }

    /// Every name that a system may have in a figure, with the name of its strategy.
    pub fn strategies_by_label(&self) -> Vec<(String, &'static str)> {
        let mut strategies = Vec::new();
        for result in self.standings.iter().chain(self.drawn_results()) {
            let traits = &result.ranked.candidate.strategy.0.traits;
            strategies.extend([self.label(result), traits.title.into(), traits.name.into()].map(|label| (label, traits.name)));
        }
        strategies
    }

    /// The systems of the report's table and today's system, or else every given system. The recommended one is the first.
    pub(crate) fn drawn_results(&self) -> Vec<&CandidateResult> {
        if !self.given_systems.is_empty() {
            return self.standings.iter().collect();
        }
        let mut results = Vec::from_iter(self.picked_results().into_iter().map(|(result, _)| result));
        // Today's system may be the fastest, and so one of the picks.
        let today = self.replaced_baseline().filter(|today| !results.iter().any(|result| std::ptr::eq(*result, *today)));
        results.extend(today);
        results
    }

    /// A picture of systems, in the colours of their protocols.
    pub(super) fn with_colours(&self, picture: impl Picture + 'static) -> Captioned {
        Captioned { protocols: self.strategies_by_label(), ..Captioned::new(picture) }
    }

    /// A picture of systems, with a note and their placements below it.
    pub(super) fn with_placements(&self, picture: impl Picture + 'static, note: &str) -> Captioned {
        let mut footnotes = Vec::from_iter((!note.is_empty()).then(|| note.to_owned()));
        footnotes.extend(self.placement_footnotes(&picture.names()));
        Captioned { footnotes, ..self.with_colours(picture) }
    }

    /// A sentence on the placement of each system that has one of these names.
    pub(super) fn placement_footnotes(&self, names: &[String]) -> Vec<String> {
        // Of the other candidates, a figure shows only the best of a protocol, and that comes first in the standings.
        let results = self.drawn_results().into_iter().chain(&self.standings);
        let labelled = Vec::from_iter(results.map(|result| (self.label(result), result)));
        let describe = |name: &String| {
            let (_, result) = labelled.iter().find(|(label, _)| label == name)?;
            Some(format!("{name} runs {}.", self.space_of(result).describe_placement(&result.ranked.candidate)))
        };
        names.iter().filter_map(describe).collect()
    }

    fn replaced_baseline(&self) -> Option<&CandidateResult> {
        self.baseline.as_ref().filter(|baseline| !baseline.is_kept).map(|baseline| &baseline.result)
    }
}
