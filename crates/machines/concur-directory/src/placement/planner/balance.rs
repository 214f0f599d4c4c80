//! The moves that even out the nodes' loads. A node's load is the number of its namespaces. Each route of a keyspace is balanced first,
//! because one route may have all the traffic.
//!
//! Balance is worth nothing else that a namespace has: neither its spread, nor a preferred leader, nor the speed of any of its quorums.

use super::node_set::NodeSet;
use super::{Group, Planner, Reason, Step};
use std::cmp::Reverse;

impl Planner<'_> {
    /// Moves a voter with at least `load_min` to a node whose load is lower by more than a tenth, and by more than one namespace.
    pub(super) fn balance(&self, group: &Group<'_>, load_min: usize) -> Option<Step> {
        let candidates = self.willing_candidates(group).minus(self.busy);
        let best_pair = |from: usize| {
            let is_worthwhile = |to: &usize| {
                let difference = self.loads[from].saturating_sub(self.loads[*to]);
                difference > 1 && 10 * difference > self.loads[from]
            };
            // Most passes end here, before the costlier test.
            self.receivers_by_load.first().copied().filter(is_worthwhile)?;

            let equals = candidates.intersection(self.equals_of(group, from));
            let keeps_route_balance = |to: usize| group.route.is_none() || self.route_load(group, to) < self.route_load(group, from);
            let mut receivers = self.receivers_by_load.iter().copied().take_while(is_worthwhile);
            receivers.find(|&to| equals.contains(to) && keeps_route_balance(to)).map(|to| (from, to))
        };
        let pairs = group.voters.minus(self.busy).iter().filter(|&from| self.loads[from] >= load_min).filter_map(best_pair);
        let (from, to) = pairs.min_by_key(|&(from, to)| (self.loads[to], Reverse(self.loads[from])))?;
        Some(Step { from: Some(from), to: Some(to), reason: Reason::Load(from, to) })
    }

    /// Moves a shard to a node that has at least two fewer of its route. Busy nodes are awaited, so that few shards move twice.
    pub(super) fn balance_route(&self, group: &Group<'_>) -> Option<Step> {
        let (loads, candidates) = (&self.route_loads[group.route?], self.willing_candidates(group));
        let is_busy = |(from, to): (usize, usize)| self.busy.contains(from) || self.busy.contains(to);
        let pairs =
            group.voters.iter().flat_map(|from| candidates.intersection(self.equals_of(group, from)).iter().map(move |to| (from, to)));
        let pairs = pairs.filter(|&(from, to)| loads[from] > loads[to] + 1);
        let (from, to) = pairs.min_by_key(|&(from, to)| (loads[to], Reverse(loads[from]), is_busy((from, to)), self.loads[to]))?;
        (!is_busy((from, to))).then_some(Step { from: Some(from), to: Some(to), reason: Reason::RouteLoad(from, to) })
    }

    /// The nodes that would serve a namespace as well as its voter `from`.
    fn equals_of(&self, group: &Group<'_>, from: usize) -> NodeSet {
        let (geography, intent) = (&self.geography, &group.intent);
        let staying = group.voters.without(from);
        let mut equals = self.successors_of(group, from).intersection(self.no_farther_than(group, from));

        for partition in [&geography.labels, &geography.zones, &geography.regions] {
            equals = equals.minus(partition.domains_with(staying, partition.count_with(from, staying) + 1));
        }
        for lead in intent.leads.iter().filter(|lead| lead.intersection(group.voters) == NodeSet::one(from)) {
            equals = equals.intersection(*lead);
        }
        equals
    }

    /// The nodes that are no farther than the voter `from` from any voter that may lead. This holds for a voter outside the nearest
    /// quorum too, because fast quorums need it, and so does a majority after one failure.
    fn no_farther_than(&self, group: &Group<'_>, from: usize) -> NodeSet {
        let (geography, intent) = (&self.geography, &group.intent);
        // Labels such as `r1` and `r2` may be racks. If nothing says otherwise, they are taken to be near.
        if !intent.seeks_proximity() && group.voters.is_subset(geography.uncharted) {
            return self.all_nodes();
        }

        let staying = group.voters.without(from);
        let has_preferred_leader = intent.lead_rank(group.voters) < intent.leads.len();
        let elected_leaders = if has_preferred_leader {
            NodeSet::EMPTY
        } else if staying.is_empty() {
            // A single voter stays near the clients that it has.
            NodeSet::one(from)
        } else {
            staying
        };
        let leaders = elected_leaders.union(NodeSet::from_iter(intent.lead_site(group.voters)));
        let surroundings = leaders.iter().map(|leader| geography.within(leader, geography.distance(leader, from)));
        surroundings.fold(self.all_nodes(), NodeSet::intersection)
    }
}
