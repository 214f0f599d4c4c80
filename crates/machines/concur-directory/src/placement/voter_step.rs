//! [`Transition`] orders the single changes between two sets of voters, so that the voters survive as many failures of regions and zones
//! as possible on the way.
//!
//! A step replaces a voter, or brings the number of voters closer to the goal. Unreachable voters leave first. A step that looks best by
//! itself can lead to a dead end: to grow from three voters to five, the fourth should be in a fourth region, which may be one that is about
//! to be left. The choice therefore searches for a whole path.

use crate::{Directory, FailureDomains};
use concur_base::{QuorumRule, QuorumSystem, REPLICAS_MAX, ReplicaId, ReplicaSet};
use concur_peers::{Configuration, Role};
use std::cmp::Reverse;
use std::collections::BTreeSet;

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
    domains: FailureDomains,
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

/// The numbers of regions and of zones that may fail; `None` if quorums of fixed sizes do not allow that many voters.
type Tolerance = Option<(usize, usize)>;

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
        Self { configuration, domains: directory.failure_domains(), staying, pending: Pending { leavers, newcomers, arrived: Vec::new() } }
    }

    /// The first step of the best path; `None` if the goal is reached.
    pub(crate) fn next_step(&self) -> Option<VoterStep<'a>> {
        self.best_path().map(|(step, _)| step)
    }

    /// Whether the best path would survive more regions or zones if these leavers were reachable, and so did not have to go first.
    pub(crate) fn gains_by_return(mut self, is_returning: impl Fn(&str) -> bool) -> bool {
        let floor_now = self.best_path().map(|(_, floor)| floor);
        for leaver in &mut self.pending.leavers {
            leaver.is_reachable |= is_returning(leaver.name);
        }
        let floor_after_return = self.best_path().map(|(_, floor)| floor);
        floor_after_return > floor_now
    }

    /// The first step of the best path, and the numbers of regions and of zones that may fail throughout.
    fn best_path(&self) -> Option<(VoterStep<'a>, (usize, usize))> {
        let options = self.options(&self.pending);
        if options.is_empty() {
            return None;
        }
        let start = self.tolerance(&self.pending);
        let goal = self.tolerance(&Pending { leavers: Vec::new(), newcomers: Vec::new(), arrived: self.pending.newcomers.clone() });

        let (regions_max, zones_max) = start.zip(goal).map_or((0, 0), |(start, goal)| (start.0.min(goal.0), start.1.min(goal.1)));
        let floors = (0..=regions_max).rev().flat_map(|regions| (regions.max(1)..=zones_max).rev().map(move |zones| (regions, zones)));
        for floor in floors {
            let mut dead_ends = BTreeSet::new();
            if let Some((step, _)) = options.iter().find(|(_, next)| self.has_path(next, floor, &mut dead_ends)) {
                return Some((*step, floor));
            }
        }
        options.first().map(|(step, _)| (*step, (0, 0)))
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

    /// Whether the goal can be reached through voters that all survive the `floor` of regions and of zones.
    fn has_path(&self, pending: &Pending<'a>, floor: (usize, usize), dead_ends: &mut BTreeSet<SearchKey<'a>>) -> bool {
        if self.tolerance(pending).is_none_or(|(regions, zones)| regions < floor.0 || zones < floor.1) {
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

    /// A strategy's own quorums count as majorities.
    fn tolerance(&self, pending: &Pending<'a>) -> Tolerance {
        let voters: Vec<&Voter> = self.staying.iter().chain(&pending.leavers).chain(&pending.arrived).take(REPLICAS_MAX).collect();
        let voter_count = voters.len() as u64;
        let rule = match self.configuration.counts {
            _ if voters.is_empty() => return None,
            Some((prepare, accept, _)) if prepare.saturating_add(accept) <= voter_count || prepare.max(accept) > voter_count => {
                return None;
            }
            Some((prepare, accept, fast)) => QuorumRule::Counts { prepare: prepare as usize, accept: accept as usize, fast: fast as usize },
            None if self.configuration.quorums_by_region => {
                QuorumRule::by_region((0..).zip(&voters).map(|(id, voter)| (ReplicaId(id), voter.region)))
            }
            None if voters.iter().all(|voter| voter.weight == voters[0].weight) => QuorumRule::Majority,
            None => QuorumRule::Weighted { weights: voters.iter().map(|voter| voter.weight).collect() },
        };

        let quorums = QuorumSystem { voters: ReplicaSet::first(voters.len()), rule };
        let tolerance = self.domains.tolerance_of_quorums(&quorums, |id| voters[usize::from(id.0)].region);
        Some((tolerance.regions, tolerance.zones))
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
