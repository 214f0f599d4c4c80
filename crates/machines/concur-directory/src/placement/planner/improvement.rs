//! The moves that bring a namespace to its best place, or back there after a repair. Only a namespace that
//! [follows geography](crate::Directory::follows_geography) gets them.
//!
//! There are three aims, in this order: surviving real zones and regions, a voter where `lead` asks, and a near quorum. A move serves one
//! aim and harms no earlier one, and balancing harms none. So the moves end.

use super::node_set::{NodeSet, minority_max};
use super::{Group, Planner, Reason, Step};
use crate::Survival;
use std::cmp::Reverse;

impl Planner<'_> {
    pub(super) fn improve(&self, group: &Group<'_>) -> Option<Step> {
        if !group.follows_geography || self.unmet_need(group).is_some() {
            return None;
        }
        let step = self.improve_tolerance(group).or_else(|| self.approach_lead(group)).or_else(|| self.shorten_quorum(group))?;
        // A busy node is awaited, because a worse one would have to be replaced again.
        let is_busy = step.from.into_iter().chain(step.to).any(|node| self.busy.contains(node));
        (!is_busy).then_some(step)
    }

    /// Moves a voter to a more preferred entry of `lead`.
    pub(super) fn approach_lead(&self, group: &Group<'_>) -> Option<Step> {
        let better_leads = &group.intent.leads[..group.intent.lead_rank(group.voters)];
        let newcomers = NodeSet::union_of(better_leads.iter().copied());
        self.best_exchange(group, group.voters, newcomers, None, Reason::Lead)
    }

    /// Moves a voter out of a zone or region whose loss the namespace should survive, and would not.
    fn improve_tolerance(&self, group: &Group<'_>) -> Option<Step> {
        let (zones, regions) = (&self.geography.zones, &self.geography.regions);
        let partitions = match group.intent.survive {
            Survival::Node => return None,
            Survival::Zone | Survival::EitherRegion => &[zones][..],
            Survival::Region => &[regions, zones],
        };
        let count_max = minority_max(group.intent.replicas);
        partitions.iter().find_map(|partition| {
            let leavers = group.voters.intersection(partition.domains_with(group.voters, count_max + 1));
            // A shared voter makes room in all its domains when it leaves, and otherwise the exchange may gain nothing.
            let counted_voters = group.voters.minus(leavers.intersection(partition.shared));
            let newcomers = self.all_nodes().minus(partition.domains_with(counted_voters, count_max));
            let step = self.best_exchange(group, leavers, newcomers, group.intent.lead_site(group.voters), Reason::Survival)?;
            (partition.excess(group.voters_after(step.from, step.to)) < partition.excess(group.voters)).then_some(step)
        })
    }

    /// Moves a voter nearer, if enough such moves would make the quorum faster.
    fn shorten_quorum(&self, group: &Group<'_>) -> Option<Step> {
        let (geography, intent, voters) = (&self.geography, &group.intent, group.voters);
        if !intent.seeks_proximity() || intent.survive == Survival::EitherRegion {
            return None;
        }
        let inner_circle = |centre: usize| {
            let radius = geography.radius(centre, voters, intent.near_count());
            (radius, radius.checked_sub(1).map_or(NodeSet::EMPTY, |shorter| geography.within(centre, shorter)))
        };
        let most_central_voter = || {
            voters.iter().min_by_key(|&voter| {
                let (radius, nearer) = inner_circle(voter);
                (radius, Reverse(nearer.intersection(voters).len()))
            })
        };
        let centre = intent.lead_site(voters).or_else(most_central_voter)?;
        let (_, nearer) = inner_circle(centre);

        // A domain may keep as many voters as the most crowded one has now.
        let count_max = minority_max(intent.replicas);
        let mut room = nearer.intersection(voters.union(self.willing_candidates(group)));
        room = geography.zones.take_at_most(room, count_max.max(geography.zones.crowding(voters).0));
        if intent.survive == Survival::Region {
            room = geography.regions.take_at_most(room, count_max.max(geography.regions.crowding(voters).0));
        }
        if room.len() < intent.near_count() {
            return None;
        }

        let leavers = voters.minus(nearer).iter().filter(|&node| !intent.is_last_lead(node, voters)).collect();
        self.best_exchange(group, leavers, nearer, Some(centre), Reason::Distance)
    }

    /// The best replacement of one of the `leavers` by one of the `newcomers` that lowers no tolerance. Distances count from `centre`,
    /// or else from the leader after the move, or else from all voters.
    fn best_exchange(
        &self,
        group: &Group<'_>,
        leavers: NodeSet,
        newcomers: NodeSet,
        centre: Option<usize>,
        reason: Reason,
    ) -> Option<Step> {
        let (geography, intent) = (&self.geography, &group.intent);
        let newcomers = newcomers.intersection(self.willing_candidates(group));
        let pairs =
            leavers.iter().flat_map(|from| newcomers.intersection(self.successors_of(group, from)).iter().map(move |to| (from, to)));

        let key = |&(from, to): &(usize, usize)| {
            let after = group.voters_after(Some(from), Some(to));
            let centres = centre.or_else(|| intent.lead_site(after)).map_or(after, NodeSet::one);
            let distance: u32 = centres.iter().flat_map(|centre| after.iter().map(move |voter| geography.distance(centre, voter))).sum();
            (
                geography.excess(intent.survive, after),
                intent.lead_rank(after),
                distance,
                geography.crowding(after),
                (self.route_load(group, to), self.loads[to]),
                Reverse((self.route_load(group, from), self.loads[from])),
                self.busy.contains(to),
            )
        };
        let (from, to) =
            pairs.filter(|&(from, to)| self.keeps_tolerance(group, group.voters_after(Some(from), Some(to)))).min_by_key(key)?;
        Some(Step { from: Some(from), to: Some(to), reason })
    }

    fn keeps_tolerance(&self, group: &Group<'_>, after: NodeSet) -> bool {
        let (geography, survive) = (&self.geography, group.intent.survive);
        let excesses = geography.excess(survive, after).into_iter().zip(geography.excess(survive, group.voters));
        if excesses.into_iter().any(|(after, before)| after > before) {
            return false;
        }
        // A namespace that only has to survive a zone gives up any further tolerance for proximity.
        let partitions = [&geography.zones, &geography.regions];
        survive == Survival::Zone
            || partitions.iter().all(|partition| partition.survived_losses(after) >= partition.survived_losses(group.voters))
            || self.leads_to_region_survival(group, after)
    }

    /// Whether a move is a step toward surviving a region, and the nodes allow the remaining steps. That outranks surviving a second zone.
    fn leads_to_region_survival(&self, group: &Group<'_>, after: NodeSet) -> bool {
        let (regions, replicas) = (&self.geography.regions, group.intent.replicas);
        if group.intent.survive != Survival::Region || regions.excess(after) >= regions.excess(group.voters) {
            return false;
        }
        regions.take_at_most(group.voters.union(self.willing_candidates(group)), minority_max(replicas)).len() >= replicas
    }
}
