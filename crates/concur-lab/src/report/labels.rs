//! The names of the series in a figure. A series is a whole system, so its protocol names it only if nothing else differs.

use crate::candidate_result::CandidateResult;
use crate::captioned::Captioned;
use crate::comparison::Comparison;
use concur_viz::Picture;

impl Comparison<'_> {
    /// The name of one of the `standings`: its strategy and, if the contenders' placements differ, its rank, as in `raft #3`.
    pub fn label(&self, result: &CandidateResult) -> String {
        let name = result.ranked.candidate.name();
        match self.standings.iter().position(|other| std::ptr::eq(other, result)) {
            Some(index) if index < self.given_systems.len() => self.given_systems[index].0.clone(),
            Some(index) if self.has_several_placements() => format!("{name} #{}", index + 1),
            _ => name.into(),
        }
    }

    /// A picture of the contenders, with a note and their placements below it.
    pub(super) fn with_placements(&self, picture: impl Picture + 'static, note: &str) -> Captioned {
        let mut footnotes = Vec::from_iter((!note.is_empty()).then(|| note.to_owned()));
        footnotes.extend(self.placement_footnotes(&picture.names()));
        Captioned { footnotes, ..Captioned::new(picture) }
    }

    /// A sentence on the placement of each contender that has one of these names.
    pub(super) fn placement_footnotes(&self, names: &[String]) -> Vec<String> {
        let describe = |result: &CandidateResult| {
            let label = self.label(result);
            names.contains(&label).then(|| format!("{label} runs {}.", self.space_of(result).describe_placement(&result.ranked.candidate)))
        };
        self.contender_results().into_iter().filter_map(describe).collect()
    }

    fn has_several_placements(&self) -> bool {
        let candidates: Vec<_> = self.contender_results().into_iter().map(|result| &result.ranked.candidate).collect();
        let leader = candidates.iter().find_map(|candidate| candidate.leader_region());
        let mut placements: Vec<_> = candidates
            .into_iter()
            .map(|candidate| {
                (&candidate.replicas, self.space.observers(candidate), candidate.quorums, candidate.leader_region().or(leader))
            })
            .collect();
        placements.dedup();
        placements.len() > 1
    }
}
