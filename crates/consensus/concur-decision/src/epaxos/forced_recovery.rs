//! Forced recovery: one surviving voter commits its undecided commands, because any of them may have been acknowledged.
//!
//! A command gets only the dependencies that it has in every possible decision: the accepted ones, or else its coordinator's. This voter's
//! additions are left out, because a quorum without this voter may have decided the command. They could then close a cycle, or block it.
//!
//! Two conflicting commands may therefore lack a dependency between them. At most one of them was decided with the dependencies that it
//! gets here, and the other followed it. So the commands are delivered in the order of their [`Evidence`], which execution then prefers.

use super::messages::{InstanceStatus, Vote};
use super::state::EPaxos;
use bytes::Bytes;
use concur_base::{Batch, Context, Footprint, Instance, LaneId, Value};
use std::collections::BTreeMap;

/// What a vote shows about the decision of its instance, strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// A quorum has contributed to its dependencies.
    Accepted,
    /// This voter added no dependencies, so it may be part of a fast quorum.
    FastPathVote,
    /// Only a quorum without this voter can have decided it.
    NoDecidingVote,
    /// This voter is its coordinator, and logs a fast commit before it replies. Only a recovery can have decided it.
    OwnProposal,
}

impl EPaxos {
    /// Commits every undecided instance whose command is known. The others stay undecided, and block their dependents.
    pub(super) fn commit_known_commands(&mut self, cx: &mut Context<Self>) {
        let mut undecided = BTreeMap::<Evidence, Vec<_>>::new();
        for (index, lane) in self.lanes.iter().enumerate() {
            for (&number, vote) in &lane.votes {
                let instance = Instance { lane: LaneId(index as u8), number };
                if !self.is_decided(instance)
                    && let Some(evidence) = self.evidence_for(instance, vote)
                {
                    undecided.entry(evidence).or_default().push((instance, vote));
                }
            }
        }

        let instances: Vec<Instance> = undecided.values().flat_map(|votes| sort_by_arrival(votes)).collect();
        for instance in instances {
            commit_vote(self.vote_mut(instance));
            self.deliver_decision(instance, cx);
        }
    }

    /// Returns `None` if the instance's value is unknown.
    fn evidence_for(&self, instance: Instance, vote: &Vote) -> Option<Evidence> {
        if vote.status >= InstanceStatus::Accepted {
            Some(Evidence::Accepted)
        } else if vote.command.is_none() || vote.initial_deps.0.is_empty() {
            None
        } else if self.lane == Some(instance.lane) {
            Some(Evidence::OwnProposal)
        } else if vote.status == InstanceStatus::PreAccepted && vote.deps == vote.initial_deps {
            Some(Evidence::FastPathVote)
        } else {
            Some(Evidence::NoDecidingVote)
        }
    }
}

/// Sorts conflicting commands topologically by their arrival at this voter, as far as the dependencies in its votes show that.
fn sort_by_arrival(votes: &[(Instance, &Vote)]) -> Vec<Instance> {
    let precedes = |earlier: usize, later: usize| {
        let covers = |from: usize, to: usize| votes[to].0.number < votes[from].1.deps.below(votes[to].0.lane);
        let commands = votes[earlier].1.command.as_ref().zip(votes[later].1.command.as_ref());
        covers(later, earlier) && !covers(earlier, later) && commands.is_some_and(|(first, second)| first.interferes(second))
    };
    let count_predecessors = |later: usize| (0..votes.len()).filter(|&earlier| precedes(earlier, later)).count();
    let mut remaining = Vec::from_iter((0..votes.len()).map(|index| (count_predecessors(index), index)));

    let mut sorted = Vec::new();
    while let Some(position) = (0..remaining.len()).min_by_key(|&position| remaining[position]) {
        let (_, next) = remaining.swap_remove(position);
        sorted.push(votes[next].0);
        for (predecessor_count, later) in &mut remaining {
            *predecessor_count -= usize::from(precedes(next, *later));
        }
    }
    sorted
}

fn commit_vote(vote: &mut Vote) {
    let is_accepted = vote.status >= InstanceStatus::Accepted;
    if !is_accepted {
        vote.deps.clone_from(&vote.initial_deps);
    }

    // The recovery replaces the configuration, and the end of the epoch would drop the commands after a reconfiguration entry. An accepted
    // entry may have joined other commands into one component, so an empty batch keeps its edges.
    if let Some(id) = vote.command.as_ref().filter(|command| command.is_reconfig()).and_then(Value::id) {
        vote.command = Some(Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: Bytes::new() }));
        vote.is_noop |= !is_accepted;
    }
    vote.status = InstanceStatus::Committed;
}
