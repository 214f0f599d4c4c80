//! The placement of a namespace that survives either of two regions, its *homes*: two voters in each.
//!
//! A voter is replaced only within its home. A lost home stays one, because its voters are meant to return. Only another rule, another
//! `lead`, or the removal of its nodes changes a home. Unless a voter is down, the namespace then has a fifth voter on the way, so that a
//! majority survives any region:
//!
//! ```text
//!   A A B B  ──add──▶  A A B B C  ──replace──▶  A A B C C  ──remove──▶  A A C C
//! ```

use super::first_voters::{Choice, Spread};
use super::node_set::NodeSet;
use super::{Group, Planner, Reason, Step};
use crate::DirectoryError::{self, Impossible};
use std::cmp::Reverse;

const VOTERS_PER_HOME: u32 = 2;

impl Planner<'_> {
    pub(super) fn choose_two_pairs(&self, choice: &Choice<'_>) -> Result<NodeSet, DirectoryError> {
        let Some(homes) = self.best_homes(choice, true) else {
            return Err(Impossible(
                format!(
                    "surviving either region takes two regions that each have two nodes which are active, reachable and allowed, and such \
                 nodes are: {}; add nodes",
                    self.list(choice.usable.minus(self.geography.unlabelled))
                )
                .into(),
            ));
        };

        let cannot_vote = NodeSet::union_of([self.departing_nodes(), self.without_disk, self.learners]);
        let third_sites = self.all_nodes().minus(NodeSet::union_of(homes)).minus(self.geography.unlabelled).minus(cannot_vote);
        if third_sites.is_empty() || self.takes_third_site(choice, homes) {
            let [first, second] = homes.map(|home| self.geography.domains.region_of(self.labels[home.lowest()]));
            return Err(Impossible(
                format!(
                    "surviving either region needs an active node at a third site, outside {first} and {second}, so that the directory \
                 survives and can break the tie; add one with its own region. It gets none of the namespace's data"
                )
                .into(),
            ));
        }

        let pair_in = |home: NodeSet| {
            self.pick(&Choice { usable: choice.usable.intersection(home), ..*choice }, VOTERS_PER_HOME, Spread::Widest, None)
        };
        Ok(NodeSet::union_of(homes.map(pair_in)))
    }

    /// The next step toward two allowed voters in each home.
    pub(super) fn move_toward_two_pairs(&self, group: &Group<'_>) -> Option<Step> {
        let (regions, voters) = (&self.geography.regions, group.voters);
        let is_two_and_two = self.geography.is_two_and_two(voters);
        // During an outage, a move toward `lead` would replace the lost home.
        let follows_lead = !voters.intersects(self.unreachable);
        let abandoned = self.abandoned_voters(group);
        let is_placed = is_two_and_two && voters.is_subset(group.allowed) && (!follows_lead || group.intent.lead_rank(voters) == 0);
        if is_placed && abandoned.is_empty() {
            return None;
        }

        let homes_without = |leavers: NodeSet| {
            let kept = voters.intersection(group.allowed).minus(leavers);
            let usable = kept.union(self.candidates(group));
            let choice = Choice { usable, ..self.choice(&group.intent, group.allowed, voters.minus(leavers)) };
            let homes = self.best_homes(&choice, follows_lead).filter(|homes| !self.takes_third_site(&choice, *homes))?;
            Some((kept, homes))
        };
        // If no other region can take their place, the abandoned voters stay, and must not hold up other repairs.
        let (kept, homes) = homes_without(abandoned).or_else(|| homes_without(NodeSet::EMPTY))?;
        let reason = abandoned.minus(kept).intersection(self.departing_nodes()).iter().next().map_or(Reason::TwoPairs, Reason::Unfit);
        let mut surplus = voters.minus(kept.intersection(NodeSet::union_of(homes)));
        let mut vacancies = NodeSet::EMPTY;
        for home in homes {
            let count = kept.intersection(home).len();
            if count > VOTERS_PER_HOME {
                surplus = surplus.union(kept.intersection(home));
            } else if count < VOTERS_PER_HOME {
                vacancies = vacancies.union(home);
            }
        }

        // A move ends only once all of its target votes, so a voter that the tie-break has demoted leaves before its neighbour.
        let demoted = group.namespace.configuration.members.iter().filter(|member| !member.role.votes()).map(|member| &member.name);
        let stalled = self.set_of(demoted).intersection(self.unreachable);
        let unfit_sets = [stalled, self.unreachable, self.forbidden_nodes(group), self.departing_nodes()];
        let from = surplus.iter().max_by_key(|&node| {
            let unfitness = unfit_sets.map(|set| set.contains(node));
            let crowding = (regions.count_with(node, voters), self.geography.zones.count_with(node, voters));
            (unfitness, !group.intent.is_last_lead(node, voters), crowding, self.loads[node])
        });
        if vacancies.is_empty() {
            return Some(Step { from: Some(from?), to: None, reason });
        }

        // A voter that leaves an intact home, for example for an allowed zone, is replaced there.
        let vacancies =
            from.map(|from| regions.domain_of(from).intersection(vacancies)).filter(|nodes| !nodes.is_empty()).unwrap_or(vacancies);
        let to = self.best_newcomer(group, from, vacancies)?;
        let needs_fifth_voter = is_two_and_two && follows_lead && regions.count_with(to, voters) == 0;
        Some(Step { from: from.filter(|_| !needs_fifth_voter), to: Some(to), reason })
    }

    /// Redirects a move that waits for a node in a home that has since been given up.
    pub(super) fn leave_abandoned_home(&self, group: &Group<'_>) -> Option<Step> {
        let stalled = self.abandoned_voters(group).intersection(group.newcomers).intersection(self.unreachable);
        if stalled.is_empty() {
            return None;
        }
        self.move_toward_two_pairs(group).filter(|step| step.from.is_some_and(|from| stalled.contains(from)))
    }

    /// The voters in the homes that an operator gives up. Such a home has no spare node, and a voter there is being removed, or all of
    /// them drain. The drain of one voter is usually maintenance.
    fn abandoned_voters(&self, group: &Group<'_>) -> NodeSet {
        let is_abandoned = |&voter: &usize| {
            let home = self.geography.regions.domain_of(voter);
            let voters = group.voters.intersection(home);
            let staying = voters.minus(self.departing_nodes());
            let is_given_up = staying.is_empty() || (voters.intersects(self.leaving) && staying.len() < VOTERS_PER_HOME);
            is_given_up && !self.candidates(group).intersects(home)
        };
        group.voters.iter().filter(is_abandoned).collect()
    }

    /// Whether one of these homes is new to a namespace, and may be meant as its third site: no other region can serve as that. A region
    /// that could be a home but for its unavailable nodes does not count, because it may be the lost one. A new rule outranks this.
    fn takes_third_site(&self, choice: &Choice<'_>, homes: [NodeSet; 2]) -> bool {
        let has_new_home = !choice.current.is_empty() && homes.iter().any(|home| !home.intersects(choice.current));
        if !has_new_home || !choice.current.is_subset(choice.allowed) {
            return false;
        }

        let staying = self.all_nodes().minus(self.departing_nodes()).minus(self.geography.unlabelled);
        let running = staying.minus(self.unreachable).minus(self.without_disk);
        let is_third_site = |&region: &NodeSet| {
            let allowed = region.intersection(choice.allowed);
            let is_lost_home = allowed.len() >= VOTERS_PER_HOME && allowed.intersection(running).len() < VOTERS_PER_HOME;
            !homes.contains(&region) && region.intersects(staying) && !is_lost_home
        };
        !self.geography.regions.domains.iter().any(is_third_site)
    }

    /// Ends a move to a new home whose first node has failed, and has no neighbour that could stand in.
    pub(super) fn drop_fifth_voter(&self, group: &Group<'_>, unfit: NodeSet) -> Option<Step> {
        let is_fifth_voter = |&node: &usize| self.geography.is_two_and_two(group.voters.without(node));
        let newcomer = group.newcomers.intersection(unfit).iter().find(is_fifth_voter)?;
        Some(Step { from: Some(newcomer), to: None, reason: Reason::Unfit(newcomer) })
    }

    /// The two regions that spare the third site, then with the best leader, then with the most present voters, then the nearest to each other.
    fn best_homes(&self, choice: &Choice<'_>, follows_lead: bool) -> Option<[NodeSet; 2]> {
        let usable = choice.usable.minus(self.geography.unlabelled);
        let regions = self.geography.regions.domains.iter().copied();
        let regions: Vec<NodeSet> = regions.filter(|region| region.intersection(usable).len() >= VOTERS_PER_HOME).collect();
        let pairs = regions.iter().enumerate().flat_map(|(index, &first)| regions[index + 1..].iter().map(move |&second| [first, second]));

        pairs.min_by_key(|homes| {
            let nodes = NodeSet::union_of(*homes).intersection(usable);
            let lead_rank = follows_lead.then(|| choice.intent.lead_rank(nodes));
            let kept_count: u32 = homes.iter().map(|home| home.intersection(choice.current).len().min(VOTERS_PER_HOME)).sum();
            let [first, second] = homes.map(NodeSet::lowest);
            let (route_load, load) = self.total_load(choice, nodes);
            let mean_loads = [route_load, load].map(|total| total / nodes.len() as usize);
            (self.takes_third_site(choice, *homes), lead_rank, Reverse(kept_count), self.geography.distance(first, second), mean_loads)
        })
    }
}
