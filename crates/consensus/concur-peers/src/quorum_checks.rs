//! Checks that a configuration's custom quorums suit its voters and its strategy. `System::validate` makes the same checks for a file.

use crate::{ChangeError, Configuration, REGION_QUORUM_LEVEL};
use concur_base::{Family, Phase, QuorumRule, Strategy};

impl Configuration {
    /// Checks the custom quorum sizes or the quorums by region, if there are any, against the voters.
    pub(crate) fn check_quorums(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        let problem = match self.counts {
            Some(_) if self.quorums_by_region => Some("quorums by region have no sizes".into()),
            Some(counts) => self.size_problem(counts, strategy),
            None if self.quorums_by_region => self.region_problem(strategy),
            None => None,
        };
        problem.map_or(Ok(()), |why| Err(ChangeError::Sizes { voters: self.voters().len() as u64, why }))
    }

    /// Checks that no sizes, weights or regions replace quorums that the strategy defines itself.
    ///
    /// # Errors
    ///
    /// [`ChangeError::Sizes`] if they do.
    pub fn check_own_quorums(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        let is_replaced = self.will_be_weighted() || self.quorums(strategy) != (strategy.quorums)(self.voters());
        if is_replaced && strategy.has_own_quorums(self.voters()) {
            let why = format!("{} has its own quorums, which sizes, weights and regions cannot replace", strategy.traits.title);
            return Err(ChangeError::Sizes { voters: self.voters().len() as u64, why });
        }
        Ok(())
    }

    fn size_problem(&self, (prepare, accept, fast): (u64, u64, u64), strategy: &Strategy) -> Option<String> {
        let (quorums, voters) = (self.quorums(strategy), self.voters().len());
        let is_too_large = [Phase::Prepare, Phase::Accept].into_iter().any(|phase| quorums.size(phase) > voters);
        let intersecting_phases: &[Phase] = if strategy.prepares_meet { &[Phase::Prepare, Phase::Accept] } else { &[Phase::Accept] };
        let disjoint_quorums = intersecting_phases.iter().find_map(|&phase| quorums.find_disjoint_quorums(Phase::Prepare, phase));
        Some(match (disjoint_quorums, (strategy.quorums)(self.voters()).rule) {
            _ if self.will_be_weighted() => "they count every vote as one, but the members' weights differ".into(),
            (Some((a, b)), _) => format!("the quorums {{{}}} and {{{}}} do not intersect", self.names_of(a), self.names_of(b)),
            _ if is_too_large => "a quorum would exceed the number of voters".into(),
            (_, QuorumRule::Counts { prepare: p, accept: a, fast: f }) if [p, a, f].map(|size| size as u64) != [prepare, accept, fast] => {
                format!("{} is proven only for sizes {p}, {a} and {f}", strategy.traits.title)
            }
            _ => return None,
        })
    }

    /// Checks newly requested sizes. They must also keep the strategy's fast path, which a membership change is allowed to disable.
    pub(crate) fn check_fast_path(&self, strategy: &Strategy) -> Result<(), ChangeError> {
        let (quorums, defaults) = (self.quorums(strategy), (strategy.quorums)(self.voters()));
        if strategy.traits.family != Family::Optimistic || quorums == defaults || self.counts.is_none() {
            return Ok(());
        }
        let is_too_small = [Phase::Accept, Phase::Fast].into_iter().any(|phase| quorums.size(phase) < defaults.size(phase));
        if is_too_small || !quorums.supports_fast_rounds() {
            let why = format!("{} could not recover a fast round with these sizes", strategy.traits.title);
            return Err(ChangeError::Sizes { voters: self.voters().len() as u64, why });
        }
        Ok(())
    }

    fn region_problem(&self, strategy: &Strategy) -> Option<String> {
        if self.level < REGION_QUORUM_LEVEL {
            return Some(format!("quorums by region need feature level {REGION_QUORUM_LEVEL}"));
        }
        if !strategy.traits.has_leader {
            return Some(format!("quorums by region need a strategy with a leader, and {} has none", strategy.traits.title));
        }
        if self.will_be_weighted() {
            return Some("quorums by region count every vote as one, but the members' weights differ".into());
        }
        let voter_without_region = self.members.iter().find(|member| member.role.votes() && member.region.is_empty())?;
        Some(format!("quorums are counted by region, and {} has no region", voter_without_region.name))
    }
}
