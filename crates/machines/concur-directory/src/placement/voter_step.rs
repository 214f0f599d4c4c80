//! [`Transition`] orders the single changes between two sets of voters, so that the voters survive as many region failures as possible on
//! the way.
//!
//! A step replaces a voter, or brings the number of voters closer to the goal. Unreachable voters leave first. A step that looks best by
//! itself can lead to a dead end: to grow from three voters to five, the fourth should be in a fourth region, which may be one that is about
//! to be left. The choice therefore searches for a whole path.

use crate::Directory;
use concur_peers::{Configuration, Role};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The number of dead ends after which a search settles for a lower tolerance.
const DEAD_ENDS_MAX: usize = 256;

/// One change of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoterStep<'a> {
    Replace { leaver: &'a str, newcomer: &'a str },
    Add(&'a str),
    Remove(&'a str),
}

/// The way from a group's voters to a goal.
pub(crate) struct Transition<'a> {
    configuration: &'a Configuration,
    /// The nodes that vote in the goal and do already.
    staying: Vec<Voter<'a>>,
    pending: Pending<'a>,
}

/// The voters that have yet to leave and to come.
#[derive(Clone)]
struct Pending<'a> {
    leavers: Vec<Voter<'a>>,
    newcomers: Vec<Voter<'a>>,
    /// The newcomers that have come.
    arrived: Vec<Voter<'a>>,
}

#[derive(Clone, Copy)]
struct Voter<'a> {
    name: &'a str,
    region: &'a str,
    weight: u64,
    is_reachable: bool,
}

/// The number of regions that may fail; `None` if quorums of fixed sizes do not allow that many voters.
type Tolerance = Option<usize>;

/// The regions of the pending leavers and newcomers. Nodes of one region are interchangeable in the search.
type SearchKey<'a> = [Vec<&'a str>; 2];

impl<'a> Transition<'a> {
    /// A member that votes once it has caught up counts as a voter.
    pub(crate) fn new(
        directory: &'a Directory,
        configuration: &'a Configuration,
        goal: &BTreeSet<&'a str>,
        reachable: &BTreeSet<String>,
    ) -> Self {
        let describe = |name: &'a str| {
            let member = configuration.member_by_name(name);
            let region = directory.nodes.get(name).map(|node| &node.region).or(member.map(|member| &member.region));
            Voter {
                name,
                region: region.map_or("", String::as_str),
                weight: member.map_or(1, |member| member.weight),
                is_reachable: reachable.contains(name),
            }
        };
        let voters = configuration.members.iter().filter(|member| member.role != Role::Observer).map(|member| describe(&member.name));
        let (staying, leavers): (Vec<Voter>, Vec<Voter>) = voters.partition(|voter| goal.contains(voter.name));
        let newcomers = goal.iter().copied().filter(|name| staying.iter().all(|voter| voter.name != *name)).map(describe).collect();
        Self { configuration, staying, pending: Pending { leavers, newcomers, arrived: Vec::new() } }
    }

    /// The first step of the best path; `None` if the goal is reached.
    pub(crate) fn next_step(&self) -> Option<VoterStep<'a>> {
        let options = self.options(&self.pending);
        let start = self.tolerance(&self.pending);
        let goal = self.tolerance(&Pending { leavers: Vec::new(), newcomers: Vec::new(), arrived: self.pending.newcomers.clone() });

        for floor in (1..=start.min(goal).unwrap_or(0)).rev() {
            let mut dead_ends = BTreeSet::new();
            if let Some((step, _)) = options.iter().find(|(_, next)| self.has_path(next, floor, &mut dead_ends)) {
                return Some(*step);
            }
        }
        options.first().map(|(step, _)| *step)
    }

    /// Whether a step must wait for the members that have yet to catch up. The path has counted on their votes, and without them the step
    /// would lower the tolerance. The departure of an unreachable voter never waits.
    pub(crate) fn must_wait(mut self, step: VoterStep<'a>) -> bool {
        let next = self.pending.after(step);
        let unreachable_count = |pending: &Pending<'a>| pending.leavers.iter().filter(|leaver| !leaver.is_reachable).count();
        let is_repair = unreachable_count(&next) < unreachable_count(&self.pending);

        let assumed_count = self.staying.len();
        self.staying.retain(|voter| self.configuration.member_by_name(voter.name).is_some_and(|member| member.role.votes()));
        let has_learners = self.staying.len() < assumed_count;

        has_learners && !is_repair && self.tolerance(&next) < self.tolerance(&self.pending)
    }

    /// Whether the goal can be reached through voters that all survive `floor` region failures.
    fn has_path(&self, pending: &Pending<'a>, floor: usize, dead_ends: &mut BTreeSet<SearchKey<'a>>) -> bool {
        if self.tolerance(pending) < Some(floor) {
            return false;
        }
        if pending.leavers.is_empty() && pending.newcomers.is_empty() {
            return true;
        }
        let key = pending.search_key();
        if dead_ends.len() >= DEAD_ENDS_MAX || dead_ends.contains(&key) {
            return false;
        }

        let is_found = self.options(pending).iter().any(|(_, next)| self.has_path(next, floor, dead_ends));
        if !is_found {
            dead_ends.insert(key);
        }
        is_found
    }

    /// The possible steps with their results. The most tolerant come first, and among those the replacements.
    fn options(&self, pending: &Pending<'a>) -> Vec<(VoterStep<'a>, Pending<'a>)> {
        let Pending { leavers, newcomers, .. } = pending;
        let has_unreachable_leaver = leavers.iter().any(|leaver| !leaver.is_reachable);
        let next_leavers = || leavers.iter().filter(|leaver| !has_unreachable_leaver || !leaver.is_reachable);

        let mut steps = Vec::new();
        for leaver in next_leavers() {
            steps.extend(newcomers.iter().map(|newcomer| VoterStep::Replace { leaver: leaver.name, newcomer: newcomer.name }));
        }
        if newcomers.len() > leavers.len() && !has_unreachable_leaver {
            steps.extend(newcomers.iter().map(|newcomer| VoterStep::Add(newcomer.name)));
        }
        if leavers.len() > newcomers.len() {
            steps.extend(next_leavers().map(|leaver| VoterStep::Remove(leaver.name)));
        }

        let mut options: Vec<_> = steps.into_iter().map(|step| (step, pending.after(step))).collect();
        options.sort_by_cached_key(|(_, next)| Reverse(self.tolerance(next)));
        options
    }

    /// The number of regions whose loss leaves a quorum. A strategy's own quorums count as majorities.
    fn tolerance(&self, pending: &Pending<'a>) -> Tolerance {
        let Configuration { counts, quorums_by_region, .. } = *self.configuration;
        let mut votes_by_region = BTreeMap::<&str, u64>::new();
        for voter in self.staying.iter().chain(&pending.leavers).chain(&pending.arrived) {
            let votes = votes_by_region.entry(voter.region).or_default();
            *votes = match (quorums_by_region, counts) {
                (true, _) => 1,
                (false, Some(_)) => *votes + 1,
                (false, None) => *votes + voter.weight,
            };
        }

        let total: u64 = votes_by_region.values().sum();
        let needed = match counts {
            Some((prepare, accept, _)) if prepare.saturating_add(accept) <= total => return None,
            Some((prepare, accept, _)) => prepare.max(accept),
            None => total / 2 + 1,
        };
        let mut spare = total.checked_sub(needed)?;

        let mut region_votes: Vec<u64> = votes_by_region.into_values().collect();
        region_votes.sort_unstable_by_key(|votes| Reverse(*votes));
        let mut lost_count = 0;
        for votes in region_votes {
            let Some(rest) = spare.checked_sub(votes) else { break };
            spare = rest;
            lost_count += 1;
        }
        Some(lost_count)
    }
}

impl<'a> Pending<'a> {
    fn after(&self, step: VoterStep<'a>) -> Self {
        let (leaver, newcomer) = match step {
            VoterStep::Replace { leaver, newcomer } => (Some(leaver), Some(newcomer)),
            VoterStep::Add(newcomer) => (None, Some(newcomer)),
            VoterStep::Remove(leaver) => (Some(leaver), None),
        };
        let mut next = self.clone();
        next.leavers.retain(|voter| Some(voter.name) != leaver);
        if let Some(index) = next.newcomers.iter().position(|voter| Some(voter.name) == newcomer) {
            next.arrived.push(next.newcomers.remove(index));
        }
        next
    }

    fn search_key(&self) -> SearchKey<'a> {
        [&self.leavers, &self.newcomers].map(|voters| {
            let mut regions: Vec<&str> = voters.iter().map(|voter| voter.region).collect();
            regions.sort_unstable();
            regions
        })
    }
}
