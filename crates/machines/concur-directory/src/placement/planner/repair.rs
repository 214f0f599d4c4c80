//! The moves that a namespace cannot do without: toward its number of voters and its rule, and away from absent and draining nodes.
//!
//! They may make its quorum slower, and take the nearest node that costs no tolerance.

use super::node_set::{NodeSet, minority_max};
use super::{Group, Planner, Reason, Step};
use crate::Survival;
use std::cmp::Reverse;

impl Planner<'_> {
    /// The next step toward the number of voters, the rule and the spread that a namespace's specification demands.
    pub(super) fn repair_placement(&self, group: &Group<'_>) -> Option<Step> {
        let count = group.voters.len();
        if group.intent.survive == Survival::EitherRegion {
            self.move_toward_two_pairs(group)
        } else if count > group.intent.replicas {
            self.shrink(group)
        } else if count < group.intent.replicas {
            Some(Step { from: None, to: Some(self.best_newcomer(group, None, self.all_nodes())?), reason: Reason::ReplicaCount })
        } else {
            self.replace_any(group, group.voters.minus(group.allowed)).or_else(|| self.spread(group))
        }
    }

    /// A newcomer outside the rule gets no data, so the move in progress can end only without it.
    pub(super) fn exclude_newcomer(&self, group: &Group<'_>) -> Option<Step> {
        let outsiders = group.newcomers.minus(group.allowed);
        self.replace_any(group, outsiders).or_else(|| {
            let excluded = outsiders.iter().next()?;
            let to = if group.voters.len() > 1 { None } else { Some(self.best_current_voter(group)?) };
            Some(Step { from: Some(excluded), to, reason: Reason::Unfit(excluded) })
        })
    }

    /// Replaces one of the `replaceable` voters whose node is gone, or a newcomer that cannot catch up.
    pub(super) fn replace_absent(&self, group: &Group<'_>, replaceable: NodeSet) -> Option<Step> {
        let gone = NodeSet::union_of([self.absent, self.leaving, self.down.intersection(group.newcomers)]);
        let has_space = |step: &Step| step.to.is_none_or(|to| !self.short_of_space.contains(to));
        let full_newcomers = group.newcomers.intersection(self.out_of_space);
        let step = self.replace_any(group, replaceable.intersection(gone));
        let step = step.or_else(|| self.replace_any(group, replaceable.intersection(full_newcomers)).filter(has_space));
        match group.intent.survive {
            Survival::EitherRegion => step.or_else(|| self.drop_fifth_voter(group, gone)).or_else(|| self.leave_abandoned_home(group)),
            _ => step,
        }
    }

    /// Replaces one of these voters. The most crowded label goes first, because the newcomer may crowd another.
    pub(super) fn replace_any(&self, group: &Group<'_>, leavers: NodeSet) -> Option<Step> {
        let mut leavers: Vec<usize> = leavers.iter().collect();
        leavers.sort_by_key(|&node| (!self.unreachable.contains(node), Reverse(self.geography.labels.count_with(node, group.voters))));
        leavers.into_iter().find_map(|leaver| self.replace(group, leaver, Reason::Unfit(leaver)))
    }

    /// The best node `among` these to join the voters. A busy one is awaited, because a worse one would have to be replaced again.
    pub(super) fn best_newcomer(&self, group: &Group<'_>, leaver: Option<usize>, among: NodeSet) -> Option<usize> {
        let (geography, intent) = (&self.geography, &group.intent);
        let staying = group.voters_after(leaver, None);
        let lead_site = intent.lead_site(group.voters);
        let neighbours = if staying.is_empty() { group.voters } else { staying };

        let key = |&node: &usize| {
            let distance: u32 = match lead_site {
                Some(site) => geography.distance(site, node),
                None => neighbours.iter().map(|voter| geography.distance(voter, node)).sum(),
            };
            (
                self.out_of_space.contains(node),
                self.cost_in_tolerance(group, leaver, node),
                self.short_of_space.contains(node),
                self.learners.contains(node),
                intent.lead_rank(staying.with(node)),
                distance,
                [&geography.zones, &geography.labels, &geography.regions].map(|partition| partition.count_with(node, staying)),
                self.route_load(group, node),
                self.loads[node],
                self.busy.contains(node),
            )
        };
        let awaited = if self.is_paced { self.busy.union(self.out_of_space) } else { self.busy };
        self.candidates(group).intersection(among).iter().min_by_key(key).filter(|&node| !awaited.contains(node))
    }

    /// How much a newcomer crowds the voters, most serious first: beyond a minority of a zone and of a region, and then at all.
    fn cost_in_tolerance(&self, group: &Group<'_>, leaver: Option<usize>, newcomer: usize) -> [u32; 4] {
        let (zones, regions) = (&self.geography.zones, &self.geography.regions);
        let staying = group.voters_after(leaver, None);
        let count_max = minority_max(staying.len() + 1);
        let zone_excess = zones.excess_with(newcomer, staying, count_max);
        let region_excess = regions.excess_with(newcomer, staying, count_max);

        let [region_count, zone_count] = [regions, zones].map(|partition| partition.count_with(newcomer, staying));
        // A namespace that seeks proximity is content with the spread that it has.
        let [region_rise, zone_rise] = [regions, zones].map(|partition| {
            leaver.map_or(0, |leaver| partition.count_with(newcomer, staying).saturating_sub(partition.count_with(leaver, staying)))
        });
        match (group.intent.survive, group.intent.seeks_proximity()) {
            (Survival::Zone | Survival::EitherRegion, _) => [zone_excess, 0, 0, 0],
            (Survival::Region, false) => [zone_excess, region_excess, region_count, zone_count],
            (Survival::Region, true) => [zone_excess, region_excess, region_rise, zone_rise],
            (Survival::Node, false) => [zone_excess, 0, region_rise, zone_count],
            (Survival::Node, true) => [zone_excess, 0, region_rise, zone_rise],
        }
    }

    fn replace(&self, group: &Group<'_>, leaver: usize, reason: Reason) -> Option<Step> {
        let (geography, survive) = (&self.geography, group.intent.survive);
        let (from, to) = (Some(leaver), Some(self.best_newcomer(group, Some(leaver), self.successors_of(group, leaver))?));
        let after = group.voters_after(from, to);
        let breaks_survival = geography.is_acceptable(survive, group.voters) && !geography.is_acceptable(survive, after);

        // A second zone of another voter's region is better than a lost voter, but worse than one that is only draining.
        let is_still_useful = group.allowed.minus(self.absent).minus(self.leaving).minus(group.newcomers).contains(leaver);
        let loses_region = self.keeps_real_regions(group) && !geography.regions.survives_loss(after);
        if breaks_survival || (loses_region && is_still_useful) {
            return None;
        }
        Some(Step { from, to, reason })
    }

    /// Whether a namespace survives a real region, and a drain must keep that. An earlier release promised only a spread over labels.
    fn keeps_real_regions(&self, group: &Group<'_>) -> bool {
        group.follows_geography && group.intent.survive == Survival::Region && self.geography.regions.survives_loss(group.voters)
    }

    /// Whether a draining voter could leave if its namespace had to survive only a zone.
    pub(super) fn could_drain_within_zones(&self, group: &Group<'_>) -> bool {
        let has_successor = |leaver| {
            let survives_zone = |newcomer| self.geography.zones.survives_loss(group.voters_after(Some(leaver), Some(newcomer)));
            self.candidates(group).iter().any(survives_zone)
        };
        self.keeps_real_regions(group) && group.voters.intersection(self.draining).iter().any(has_successor)
    }

    /// Moves a voter out of the most crowded label, if the namespace would not survive the loss of that label.
    fn spread(&self, group: &Group<'_>) -> Option<Step> {
        if self.geography.is_acceptable(group.intent.survive, group.voters) {
            return None;
        }
        let partition = if group.intent.survive == Survival::Zone { &self.geography.zones } else { &self.geography.labels };
        let key = |&node: &usize| {
            let region_count = self.geography.regions.count_with(node, group.voters);
            let crowding = (partition.count_with(node, group.voters), partition.shared.contains(node));
            (crowding, !group.intent.is_last_lead(node, group.voters), region_count, self.loads[node])
        };
        let step = self.replace(group, group.voters.iter().max_by_key(key)?, Reason::Survival)?;
        (partition.crowding(group.voters_after(step.from, step.to)) < partition.crowding(group.voters)).then_some(step)
    }

    /// Removes the voter that is least useful. If the rest would survive fewer zones or regions than both the present voters and the
    /// final ones, another voter goes first, or a voter outside the rule is replaced first. An unreachable voter is never kept for that.
    fn shrink(&self, group: &Group<'_>) -> Option<Step> {
        let key = |&node: &usize| self.dispensability(group, node);
        let removal = |node| Step { from: Some(node), to: None, reason: Reason::ReplicaCount };
        let least_useful = group.voters.iter().max_by_key(key)?;
        if self.unreachable.contains(least_useful) {
            return Some(removal(least_useful));
        }

        let unfit = self.absent.union(self.departing_nodes());
        let final_voters = self.choose(&self.choice(&group.intent, group.allowed, group.voters.minus(unfit))).unwrap_or_default();
        let partitions = [&self.geography.zones, &self.geography.regions];
        let floors = partitions.map(|partition| partition.survived_losses(group.voters).min(partition.survived_losses(final_voters)));
        let keeps_floors = |node: &usize| {
            partitions.iter().zip(floors).all(|(partition, floor)| partition.survived_losses(group.voters.without(*node)) >= floor)
        };
        if let Some(node) = group.voters.iter().filter(keeps_floors).max_by_key(key) {
            return Some(removal(node));
        }

        let leavers = group.voters.intersection(self.forbidden_nodes(group).union(unfit));
        let crowding = |voters| self.geography.crowding(voters);
        match self.replace_any(group, leavers) {
            Some(step) if crowding(group.voters_after(step.from, step.to)) < crowding(group.voters) => Some(step),
            // The best newcomer may be a busy node.
            None if !leavers.is_empty() && self.candidates(group).intersects(self.busy) => None,
            _ => Some(removal(least_useful)),
        }
    }

    /// Orders the voters of a namespace that has too many. The greatest leaves first.
    fn dispensability(&self, group: &Group<'_>, node: usize) -> impl Ord + use<> {
        let (geography, intent, voters) = (&self.geography, &group.intent, group.voters);
        let zone_count = geography.zones.count_with(node, voters);
        let required_spread = match intent.survive {
            Survival::Region => (geography.regions.count_with(node, voters), zone_count),
            Survival::Zone => (0, zone_count),
            Survival::Node | Survival::EitherRegion => (0, 0),
        };
        let distance: u32 = match intent.lead_site(voters) {
            Some(site) => geography.distance(site, node),
            None => voters.iter().map(|voter| geography.distance(voter, node)).sum(),
        };
        (
            self.forbidden_nodes(group).union(self.absent).contains(node),
            required_spread,
            self.unreachable.contains(node),
            self.departing_nodes().contains(node),
            zone_count,
            !intent.is_last_lead(node, voters),
            distance,
            geography.regions.count_with(node, voters),
            self.route_load(group, node),
            self.loads[node],
        )
    }

    /// The voter that stays if a namespace's only newcomer is dropped.
    fn best_current_voter(&self, group: &Group<'_>) -> Option<usize> {
        let voters = group.namespace.configuration.members.iter().filter(|member| member.role.votes()).map(|member| &member.name);
        let unfit_sets = [self.absent.union(self.without_disk), self.forbidden_nodes(group), self.unreachable, self.departing_nodes()];
        self.set_of(voters).iter().min_by_key(|&node| unfit_sets.map(|set| set.contains(node)))
    }
}
