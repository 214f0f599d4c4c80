//! The voters of the two groups that every node holds: the directory's own, and the primary namespace of a node list.
//!
//! Their other members observe, so a vote moves without a transfer. [`Electorate`] chooses the members that should vote, and
//! [`rebalance_votes`] the next change toward them.

use crate::placement::voter_step::{Transition, VoterStep};
use crate::{Directory, NodeState};
use concur_peers::{APPLY_LEVEL, Change, Configuration, Member, Role};
use std::collections::{BTreeMap, BTreeSet};

/// Under majorities, unfit voters keep their votes rather than leave fewer voters than this.
const VOTERS_MIN: usize = 3;

/// The next change of the voters. `preferred` lists nodes and regions; if it is empty, three or five members vote, spread over the regions.
/// `absent` are the nodes that have long been unreachable.
pub(crate) fn rebalance_votes(
    directory: &Directory,
    configuration: &Configuration,
    preferred: &[String],
    reachable: &BTreeSet<String>,
    absent: &BTreeSet<String>,
) -> Option<Change> {
    let electorate = Electorate::new(directory, configuration, reachable, absent);
    let voters = if preferred.is_empty() { electorate.spread_voters() } else { electorate.preferred_voters(preferred) };
    let goal: BTreeSet<&str> = voters.iter().map(|member| member.name.as_str()).collect();

    let id_of = |name: &str| configuration.member_by_name(name).map(|member| member.id);
    let (leaver, newcomer) = match Transition::new(directory, configuration, &goal, reachable).next_step()? {
        VoterStep::Add(newcomer) => return Some(Change::Promote { id: id_of(newcomer)?, incarnation: 0 }),
        VoterStep::Remove(leaver) => return Some(Change::Demote { id: id_of(leaver)? }),
        VoterStep::Replace { leaver, newcomer } => (id_of(leaver)?, id_of(newcomer)?),
    };
    if configuration.level >= APPLY_LEVEL {
        return Some(Change::Swap { id: newcomer, incarnation: 0, leaver, keeps_leaver: true });
    }

    // With another voter, quorums of fixed sizes might not intersect. The departing voter then makes room for its successor.
    let voter_count = configuration.members.iter().filter(|member| has_vote(member)).count();
    let needs_room = configuration.counts.is_some() && voter_count == goal.len();
    if voter_count > goal.len() || needs_room {
        return Some(Change::Demote { id: leaver });
    }
    Some(Change::Promote { id: newcomer, incarnation: 0 })
}

/// The members of a group, by their fitness to vote. A fit member is active, and has not long been unreachable.
struct Electorate<'a> {
    directory: &'a Directory,
    configuration: &'a Configuration,
    reachable: &'a BTreeSet<String>,
    fit_voters: Vec<&'a Member>,
    unfit_voters: Vec<&'a Member>,
    /// The fit observers that may vote, whether or not they can take a vote now.
    observers: Vec<&'a Member>,
}

impl<'a> Electorate<'a> {
    fn new(directory: &'a Directory, configuration: &'a Configuration, reachable: &'a BTreeSet<String>, absent: &BTreeSet<String>) -> Self {
        let is_fit = |member: &&Member| {
            let is_active = directory.nodes.get(&member.name).is_none_or(|node| node.state == NodeState::Active);
            is_active && !absent.contains(&member.name)
        };
        let learners = directory.learner_nodes();
        let may_vote = |member: &&Member| {
            !learners.contains(&member.name) && directory.nodes.get(&member.name).is_some_and(|node| node.incarnation != 0)
        };
        let (fit_voters, unfit_voters) = configuration.members.iter().filter(|member| has_vote(member)).partition(is_fit);
        let observers = configuration.members.iter().filter(|member| !has_vote(member)).filter(is_fit).filter(may_vote).collect();
        Self { directory, configuration, reachable, fit_voters, unfit_voters, observers }
    }

    /// The voters that the cluster chooses by itself. They differ from the present ones as little as an even spread allows.
    fn spread_voters(&self) -> Vec<&'a Member> {
        let eligible = self.fit_voters.iter().chain(&self.observers);
        let wanted_count = match self.configuration.counts {
            None => directory_voter_count(eligible.map(|member| self.region_of(member))),
            Some((prepare, accept, _)) => custom_voter_count(eligible.count(), prepare as usize, accept as usize),
        };

        let mut chosen = self.fit_voters.clone();
        while let Some(index) = self.most_crowded(&chosen).filter(|_| chosen.len() > wanted_count) {
            chosen.remove(index);
        }
        while let Some(candidate) = self.least_crowded(self.ready_observers(), &chosen) {
            if chosen.len() >= wanted_count {
                let Some(index) = self.most_crowded(&chosen) else { break };
                let improves_spread = self.count_in_region(candidate, &chosen) + 1 < self.count_in_region(chosen[index], &chosen);
                if !improves_spread {
                    break;
                }
                chosen.remove(index);
            }
            chosen.push(candidate);
        }
        self.fill_with_unfit_voters(chosen, wanted_count)
    }

    /// The voters that come closest to an operator's list. A present voter goes before an observer that fits as well, so no vote flaps.
    fn preferred_voters(&self, entries: &[String]) -> Vec<&'a Member> {
        let mut candidates = self.fit_voters.clone();
        candidates.sort_by_key(|member| !self.reachable.contains(&member.name));
        candidates.extend(self.ready_observers());

        let mut chosen = Vec::new();
        let mut listed_regions = Vec::new();
        let mut substitute_regions = Vec::new();
        for entry in entries {
            let candidate = candidates.iter().find(|member| member.name == *entry);
            match (candidate, self.directory.nodes.get(entry)) {
                (Some(member), _) => chosen.push(*member),
                (None, Some(node)) => substitute_regions.push(&node.region),
                (None, None) => listed_regions.push(entry),
            }
        }

        for region in listed_regions.into_iter().chain(substitute_regions) {
            let candidate = candidates.iter().copied().find(|member| self.region_of(member) == region && !is_among(member, &chosen));
            chosen.extend(candidate);
        }
        while let Some(substitute) = self.least_crowded(candidates.iter().copied(), &chosen).filter(|_| chosen.len() < entries.len()) {
            chosen.push(substitute);
        }

        let count_min = match self.configuration.counts {
            None => VOTERS_MIN.min(entries.len()),
            Some((prepare, accept, _)) => prepare.max(accept) as usize,
        };
        self.fill_with_unfit_voters(chosen, count_min)
    }

    /// Keeps unfit voters while too few others can vote. A draining voter is of more use than an absent one.
    fn fill_with_unfit_voters(&self, mut chosen: Vec<&'a Member>, count_min: usize) -> Vec<&'a Member> {
        let mut unfit_voters = self.unfit_voters.clone();
        unfit_voters.sort_by_key(|member| !self.reachable.contains(&member.name));
        unfit_voters.truncate(count_min.saturating_sub(chosen.len()));
        chosen.extend(unfit_voters);
        chosen
    }

    /// The observers that can take a vote now.
    fn ready_observers(&self) -> impl Iterator<Item = &'a Member> {
        self.observers.iter().copied().filter(|member| self.reachable.contains(&member.name) && !self.directory.awaits_node(&member.name))
    }

    /// The first candidate that is not chosen yet, among those whose region has the fewest chosen voters.
    fn least_crowded(&self, candidates: impl Iterator<Item = &'a Member>, chosen: &[&'a Member]) -> Option<&'a Member> {
        candidates.filter(|member| !is_among(member, chosen)).min_by_key(|member| self.count_in_region(member, chosen))
    }

    /// The index of a voter in the region that has the most, and preferably of an unreachable one.
    fn most_crowded(&self, chosen: &[&'a Member]) -> Option<usize> {
        (0..chosen.len()).max_by_key(|&index| (self.count_in_region(chosen[index], chosen), !self.reachable.contains(&chosen[index].name)))
    }

    fn count_in_region(&self, member: &'a Member, chosen: &[&'a Member]) -> usize {
        chosen.iter().filter(|voter| self.region_of(voter) == self.region_of(member)).count()
    }

    /// A configuration has only the region under which a member was added, but a node can report its region at any later start.
    fn region_of(&self, member: &'a Member) -> &'a String {
        self.directory.nodes.get(&member.name).map_or(&member.region, |node| &node.region)
    }
}

/// Whether a member votes, or will once it has caught up.
fn has_vote(member: &Member) -> bool {
    member.role != Role::Observer
}

fn is_among(member: &Member, members: &[&Member]) -> bool {
    members.iter().any(|other| other.id == member.id)
}

/// The number of voters under quorums of fixed sizes: enough for each quorum, and so few that the quorums intersect.
fn custom_voter_count(eligible_count: usize, prepare: usize, accept: usize) -> usize {
    let intersecting_max = (prepare + accept).saturating_sub(1);
    eligible_count.min(5).min(intersecting_max).max(prepare).max(accept)
}

/// The number of the directory's voters, given the region of each node that may vote: five if there are enough nodes, unless only three
/// would survive the loss of a region.
fn directory_voter_count<'a>(regions: impl Iterator<Item = &'a String>) -> usize {
    let mut sizes = BTreeMap::<_, usize>::new();
    regions.for_each(|region| *sizes.entry(region).or_default() += 1);
    let votes_per_region_max = if sizes.len() >= 3 { 2 } else { 5 };
    if sizes.into_values().map(|size| size.min(votes_per_region_max)).sum::<usize>() >= 5 { 5 } else { 3 }
}
