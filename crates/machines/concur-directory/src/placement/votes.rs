//! The voters of the two groups that every node holds: the directory's own, and the primary namespace of a node list.
//!
//! Their other members observe, so a vote moves without a transfer. [`Electorate`] chooses the members that should vote, and
//! [`rebalance_votes`] the next change toward them.

use crate::placement::voter_step::{Transition, VoterStep};
use crate::{Directory, NodeState};
use concur_base::ReplicaId;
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
    let goal = wanted_voters(directory, configuration, preferred, reachable, absent);

    // A voter that is only restarting must not lose its vote before one that has long been absent.
    let has_absent_leaver = configuration
        .members
        .iter()
        .any(|member| has_vote(member) && absent.contains(&member.name) && !goal.contains(member.name.as_str()));
    let present: BTreeSet<String>;
    let reachable = if has_absent_leaver {
        present = configuration.members.iter().map(|member| &member.name).filter(|name| !absent.contains(*name)).cloned().collect();
        &present
    } else {
        reachable
    };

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

/// The members that should vote. The arguments are those of [`rebalance_votes`].
pub(crate) fn wanted_voters<'a>(
    directory: &'a Directory,
    configuration: &'a Configuration,
    preferred: &[String],
    reachable: &'a BTreeSet<String>,
    absent: &BTreeSet<String>,
) -> BTreeSet<&'a str> {
    let electorate = Electorate::new(directory, configuration, reachable, absent);
    let voters = if preferred.is_empty() { electorate.spread_voters() } else { electorate.preferred_voters(preferred) };
    voters.iter().map(|member| member.name.as_str()).collect()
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
    /// Whether votes move for the sake of real regions. Otherwise they follow labels, as they did below feature level 8.
    spreads_over_regions: bool,
    sites: BTreeMap<ReplicaId, Site>,
}

/// Where a member is. Members with equal numbers share that domain.
#[derive(Clone, Copy)]
struct Site {
    label: usize,
    zone: usize,
    region: usize,
    /// The index of the first entry of the group's `lead` that names it, or else the number of entries.
    lead_rank: usize,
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
        let is_primary = !configuration.directory_founders.is_empty();
        let spreads_over_regions = if is_primary { directory.spreads_primary_votes() } else { directory.spreads_own_votes() };
        let sites = locate_members(directory, configuration);
        Self { directory, configuration, reachable, fit_voters, unfit_voters, observers, spreads_over_regions, sites }
    }

    /// The voters that the cluster chooses by itself. They differ from the present ones as little as an even spread allows.
    fn spread_voters(&self) -> Vec<&'a Member> {
        let eligible = self.fit_voters.iter().chain(&self.observers);
        let wanted_count = match self.configuration.counts {
            None => {
                let sites: Vec<Site> = eligible.map(|member| self.sites[&member.id]).collect();
                let region_count = BTreeSet::from_iter(sites.iter().map(|site| site.region)).len();
                let counts_regions = self.spreads_over_regions && region_count >= 3;
                directory_voter_count(sites.iter().map(|site| if counts_regions { site.region } else { site.label }))
            }
            Some((prepare, accept, _)) => custom_voter_count(eligible.count(), prepare as usize, accept as usize),
        };

        let mut chosen = self.fit_voters.clone();
        while let Some(index) = self.most_crowded(&chosen).filter(|_| chosen.len() > wanted_count) {
            chosen.remove(index);
        }
        while let Some(candidate) = self.least_crowded(self.ready_observers(), &chosen) {
            if chosen.len() >= wanted_count {
                let Some(index) = self.most_crowded(&chosen).filter(|_| !self.spreads_over_regions) else { break };
                let improves_spread = self.crowding(candidate, &chosen).0 + 1 < self.crowding(chosen[index], &chosen).0;
                if !improves_spread {
                    break;
                }
                chosen.remove(index);
            }
            chosen.push(candidate);
        }
        while self.spreads_over_regions
            && let Some(better) = self.best_exchange(&chosen)
        {
            chosen = better;
        }
        self.fill_with_unfit_voters(chosen, wanted_count)
    }

    /// The voters after the best exchange of one for an observer, if that lowers their [cost](Self::cost).
    fn best_exchange(&self, chosen: &[&'a Member]) -> Option<Vec<&'a Member>> {
        let mut best = None;
        // No exchange of equal cost is less than this.
        let mut best_key = (self.cost(chosen), false);
        for candidate in self.ready_observers().filter(|member| !is_among(member, chosen)) {
            for (index, leaver) in chosen.iter().enumerate() {
                let mut voters = chosen.to_vec();
                voters[index] = candidate;
                let key = (self.cost(&voters), self.reachable.contains(&leaver.name));
                if key < best_key {
                    (best, best_key) = (Some(voters), key);
                }
            }
        }
        best
    }

    /// The pairs of voters that share a region, those that share a zone, and the rank of the best leader. Lower is better.
    fn cost(&self, voters: &[&'a Member]) -> (usize, usize, Option<usize>) {
        let sites: Vec<Site> = voters.iter().map(|voter| self.sites[&voter.id]).collect();
        let pairs = || sites.iter().flat_map(|a| sites.iter().map(move |b| (a, b)));
        let region_pairs = pairs().filter(|(a, b)| a.region == b.region).count();
        let zone_pairs = pairs().filter(|(a, b)| a.zone == b.zone).count();
        (region_pairs, zone_pairs, sites.iter().map(|site| site.lead_rank).min())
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
        let key = |member: &&Member| (self.crowding(member, chosen), self.sites[&member.id].lead_rank);
        candidates.filter(|member| !is_among(member, chosen)).min_by_key(key)
    }

    /// The index of a voter in the region that has the most, and preferably of an unreachable one that `lead` does not name.
    fn most_crowded(&self, chosen: &[&'a Member]) -> Option<usize> {
        (0..chosen.len()).max_by_key(|&index| {
            let voter = chosen[index];
            let (crowding, finer_crowding) = self.crowding(voter, chosen);
            (crowding, !self.reachable.contains(&voter.name), finer_crowding, self.sites[&voter.id].lead_rank)
        })
    }

    /// The numbers of chosen voters that share two of a member's domains: the one over which votes are spread, and one that breaks ties.
    fn crowding(&self, member: &Member, chosen: &[&'a Member]) -> (usize, usize) {
        let own = self.sites[&member.id];
        let count = |domain: fn(&Site) -> usize| chosen.iter().filter(|voter| domain(&self.sites[&voter.id]) == domain(&own)).count();
        match self.spreads_over_regions {
            true => (count(|site| site.region), count(|site| site.zone)),
            false => (count(|site| site.label), count(|site| site.region)),
        }
    }

    fn region_of(&self, member: &'a Member) -> &'a String {
        label_of(self.directory, member)
    }
}

/// A configuration has only the label under which a member was added, but a node can report its label at any later start.
fn label_of<'a>(directory: &'a Directory, member: &'a Member) -> &'a String {
    directory.nodes.get(&member.name).map_or(&member.region, |node| &node.region)
}

fn locate_members(directory: &Directory, configuration: &Configuration) -> BTreeMap<ReplicaId, Site> {
    let domains = directory.failure_domains();
    let is_primary = !configuration.directory_founders.is_empty();
    let primary = directory.primary_namespace().filter(|(id, _)| is_primary && directory.follows_geography(*id));
    let lead = primary.and_then(|(_, namespace)| namespace.spec.settings.lead.as_deref()).unwrap_or_default();

    let mut numbers = BTreeMap::<&str, usize>::new();
    let mut sites = BTreeMap::new();
    for member in &configuration.members {
        let label = label_of(directory, member);
        let is_named =
            |entry: &String| if directory.nodes.contains_key(entry) { *entry == member.name } else { domains.names(entry, label) };
        let lead_rank = lead.iter().position(is_named).unwrap_or(lead.len());
        let [label, zone, region] = [label.as_str(), domains.zone_of(label), domains.region_of(label)].map(|name| {
            let unused_number = numbers.len();
            *numbers.entry(name).or_insert(unused_number)
        });
        sites.insert(member.id, Site { label, zone, region, lead_rank });
    }
    sites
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
fn directory_voter_count(regions: impl Iterator<Item = usize>) -> usize {
    let mut sizes = BTreeMap::<_, usize>::new();
    regions.for_each(|region| *sizes.entry(region).or_default() += 1);
    let votes_per_region_max = if sizes.len() >= 3 { 2 } else { 5 };
    if sizes.into_values().map(|size| size.min(votes_per_region_max)).sum::<usize>() >= 5 { 5 } else { 3 }
}
