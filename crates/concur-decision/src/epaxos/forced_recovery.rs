//! Forced recovery: one surviving voter commits its undecided commands, because any of them may have been acknowledged.

use super::messages::{Deps, InstanceStatus, Vote};
use super::state::EPaxos;
use concur_core::{Context, Instance, LaneId, Value};

impl EPaxos {
    /// Commits every undecided instance whose command is known. The others stay undecided, and block their dependents.
    pub(super) fn commit_known_commands(&mut self, cx: &mut Context<Self>) {
        let mut decisions = Vec::new();
        for (index, lane) in self.lanes.iter().enumerate() {
            for (&number, vote) in &lane.votes {
                let instance = Instance { lane: LaneId(index as u8), number };
                if !self.is_decided(instance) {
                    decisions.extend(self.forced_deps(instance, vote).map(|deps| (instance, deps)));
                }
            }
        }

        for (instance, deps) in decisions {
            let vote = self.vote_mut(instance);
            // The recovery replaces the configuration, and the end of the epoch would drop the commands after this one.
            vote.is_noop |= vote.command.as_ref().is_some_and(Value::is_reconfig);
            (vote.status, vote.deps) = (InstanceStatus::Committed, deps);
            self.deliver_decision(instance, cx);
        }
    }

    /// The dependencies with which to commit an instance; `None` if its value is unknown.
    ///
    /// A pre-accepted command keeps the dependencies that this voter added, because those conflicting commands may have committed on the
    /// fast path. In each lane they stop before an unknown instance, and before a conflicting command that directly depends on this one.
    fn forced_deps(&self, instance: Instance, vote: &Vote) -> Option<Deps> {
        let mut deps = proposed_deps(vote)?.clone();
        let Some(footprint) = vote.command.as_ref().map(Value::footprint) else { return Some(deps) };

        let may_precede = |other: Instance| match self.vote(other).and_then(|vote| Some((vote, proposed_deps(vote)?))) {
            Some((other_vote, other_deps)) => {
                let is_rival = other_vote.command.as_ref().is_some_and(|command| command.footprint().interferes(footprint));
                !is_rival || other_deps.below(instance.lane) <= instance.number
            }
            None => self.is_decided(other),
        };
        for (index, bound) in deps.0.iter_mut().enumerate() {
            let lane = LaneId(index as u8);
            let mut additions = *bound..vote.deps.below(lane).max(*bound);
            let end = additions.end;
            *bound = additions.find(|&number| !may_precede(Instance { lane, number })).unwrap_or(end);
        }
        Some(deps)
    }
}

/// A vote's dependencies without this voter's additions; `None` if its value is unknown.
fn proposed_deps(vote: &Vote) -> Option<&Deps> {
    if vote.status >= InstanceStatus::Accepted {
        Some(&vote.deps)
    } else {
        (vote.command.is_some() && !vote.initial_deps.0.is_empty()).then_some(&vote.initial_deps)
    }
}
