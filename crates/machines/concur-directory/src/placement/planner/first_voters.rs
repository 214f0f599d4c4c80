//! The choice of a whole set of voters: for a new namespace, a new route or a successor, or as proof that a placement exists.

use super::Planner;
use super::geography::Intent;
use super::node_set::{NodeSet, minority_max};
use crate::{Availability, Directory, DirectoryError, NAMESPACES_PER_NODE_MAX, NamespaceSpec, Placement, Survival};
use DirectoryError::Impossible;
use concur_base::{ErrorMessage, Remedy};
use std::cmp::Reverse;
use std::collections::BTreeSet;

impl Directory {
    /// The voters that the planner would give a new namespace if every node were available.
    ///
    /// # Errors
    ///
    /// [`DirectoryError::Impossible`] if the nodes cannot give it this placement.
    pub fn predict_voters(&self, spec: &NamespaceSpec) -> Result<BTreeSet<String>, DirectoryError> {
        choose_voters(self, spec, &BTreeSet::new(), &Availability::default())
    }
}

/// The voters of a new namespace, or of one whose placement changes. It keeps as many of its `current` voters as it can.
pub(crate) fn choose_voters(
    directory: &Directory,
    spec: &NamespaceSpec,
    current: &BTreeSet<String>,
    availability: &Availability,
) -> Result<BTreeSet<String>, DirectoryError> {
    if spec.placement == Placement::Pinned {
        return Ok(current.clone());
    }
    let planner = Planner::new(directory, availability, false);
    let intent = planner.intent_of(spec);
    let choice = planner.choice(&intent, planner.allowed_nodes(&spec.regions), planner.set_of(current));

    // With fewer than three voters, the reachable ones would be no majority.
    let can_spare_voter = intent.replicas >= 3 && !availability.standby.is_empty();
    let voters = match planner.choose(&choice) {
        Err(Impossible(reason)) if can_spare_voter => planner.choose_with_standby(&choice, availability).ok_or_else(|| {
            let names = Vec::from_iter(availability.standby.iter().cloned()).join(", ");
            Impossible(ErrorMessage { text: format!("{reason}. It may help to start the unreachable nodes: {names}"), ..reason })
        })?,
        result => result?,
    };
    Ok(planner.names_of(voters))
}

/// The voters of each shard of a new route, given the specification of each.
pub(crate) fn choose_shard_voters(
    directory: &Directory,
    specs: &[NamespaceSpec],
    availability: &Availability,
) -> Result<Vec<BTreeSet<String>>, DirectoryError> {
    let mut planner = Planner::new(directory, availability, false);
    let mut route_loads = vec![0; planner.names.len()];
    let place_shard = |spec: &NamespaceSpec| {
        let intent = planner.intent_of(spec);
        let allowed = planner.allowed_nodes(&spec.regions);
        let voters = planner.choose(&Choice { route_loads: &route_loads, ..planner.choice(&intent, allowed, NodeSet::EMPTY) })?;
        for node in voters.iter() {
            planner.loads[node] += 1;
            route_loads[node] += 1;
        }
        planner.rank_nodes();
        Ok(planner.names_of(voters))
    };
    specs.iter().map(place_shard).collect()
}

/// The terms of one choice of voters.
#[derive(Clone, Copy)]
pub(super) struct Choice<'a> {
    pub(super) intent: &'a Intent,
    pub(super) allowed: NodeSet,
    /// The nodes that may be chosen.
    pub(super) usable: NodeSet,
    /// The voters to keep where others would be no better.
    pub(super) current: NodeSet,
    /// For each node, the number of shards of the same route; empty for another namespace.
    pub(super) route_loads: &'a [usize],
}

/// How far voters are spread beyond what a majority needs to survive one loss.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spread {
    Widest,
    /// Not at the cost of proximity.
    Sufficient,
}

impl Planner<'_> {
    pub(super) fn choice<'c>(&self, intent: &'c Intent, allowed: NodeSet, current: NodeSet) -> Choice<'c> {
        Choice { intent, allowed, usable: allowed.intersection(current.union(self.receivers())), current, route_loads: &[] }
    }

    pub(super) fn choose(&self, choice: &Choice<'_>) -> Result<NodeSet, DirectoryError> {
        let Intent { replicas, survive, .. } = *choice.intent;
        if survive == Survival::EitherRegion {
            return self.choose_two_pairs(choice);
        }
        if choice.usable.len() < replicas {
            return Err(self.refusal(
                choice,
                format!(
                    "{replicas} replicas need as many nodes that are active, reachable, in an allowed region and below \
                     {NAMESPACES_PER_NODE_MAX} namespaces, and those are: {}; add nodes, or ask for fewer replicas",
                    self.list(choice.usable)
                ),
            ));
        }

        let voters = self.best_voters(choice);
        let is_acceptable = match survive {
            Survival::Zone => self.geography.domains.meets(voters.iter().map(|node| self.labels[node]), survive),
            _ => self.geography.is_acceptable(survive, voters),
        };
        if !is_acceptable {
            let domain = survive.name();
            let reason = format!(
                "{replicas} replicas on the usable nodes cannot survive the loss of a {domain}: that takes at least three replicas, in \
                 three {domain}s"
            );
            return Err(self.refusal(choice, reason));
        }
        Ok(voters)
    }

    /// Takes `count` usable nodes one by one, each time the best. Distances count from `centre`.
    pub(super) fn pick(&self, choice: &Choice<'_>, count: u32, spread: Spread, centre: Option<usize>) -> NodeSet {
        let zones = &self.geography.zones;
        let voters = self.pick_avoiding(choice, count, spread, centre, NodeSet::EMPTY);
        if !voters.intersects(zones.shared) {
            return voters;
        }

        // A node whose label is a whole region counts in each of its zones, and may have left no room for the later picks.
        let zoned_voters = self.pick_avoiding(choice, count, spread, centre, zones.shared);
        let fitting_count = |voters| zones.take_at_most(voters, minority_max(choice.intent.replicas)).len();
        if fitting_count(zoned_voters) > fitting_count(voters) { zoned_voters } else { voters }
    }

    /// Like [`Self::pick`], but an `avoided` node is taken only if every other would crowd a zone or region more.
    fn pick_avoiding(&self, choice: &Choice<'_>, count: u32, spread: Spread, centre: Option<usize>, avoided: NodeSet) -> NodeSet {
        let (geography, intent) = (&self.geography, choice.intent);
        let count_max = minority_max(intent.replicas);
        let counts_regions = intent.survive == Survival::Region;

        let mut voters = NodeSet::EMPTY;
        for _ in 0..count {
            let key = |&node: &usize| {
                let zone_count = geography.zones.count_with(node, voters);
                let region_count = if counts_regions { geography.regions.count_with(node, voters) } else { 0 };
                let region_excess = if counts_regions { geography.regions.excess_with(node, voters, count_max) } else { 0 };
                let excess = (geography.zones.excess_with(node, voters, count_max), region_excess);
                let crowding = (region_count, zone_count, geography.labels.count_with(node, voters));

                // A namespace that asks for no spread still gets one over regions, and `lead` must not take that away.
                let unrequired_crowding = (intent.survive == Survival::Node).then(|| match spread {
                    Spread::Widest => geography.regions.count_with(node, voters),
                    Spread::Sufficient => geography.regions.excess_with(node, voters, count_max),
                });

                let is_last_resort = self.short_of_space.union(self.learners).contains(node);
                let distance = centre.map(|centre| geography.distance(centre, node));
                (
                    (excess, avoided.contains(node)),
                    (spread == Spread::Widest).then_some(crowding),
                    !choice.current.contains(node),
                    is_last_resort,
                    unrequired_crowding,
                    intent.lead_rank(voters.with(node)),
                    distance,
                    // Load must not decide the tolerance, which a plan predicts without it.
                    (crowding, geography.regions.count_with(node, voters)),
                    choice.route_loads.get(node),
                    self.loads[node],
                )
            };
            if let Some(best) = choice.usable.minus(voters).iter().min_by_key(key) {
                voters.insert(best);
            }
        }
        voters
    }

    fn best_voters(&self, choice: &Choice<'_>) -> NodeSet {
        let intent = choice.intent;
        let lead_site = intent.lead_site(choice.usable);
        let is_zonal = intent.survive == Survival::Zone;

        // Of equally good options, the first wins.
        let mut options = Vec::new();
        if !is_zonal {
            options.push((Spread::Widest, lead_site));
        }
        if lead_site.is_some() {
            options.push((Spread::Sufficient, lead_site));
        } else if is_zonal {
            let centres = self.geography.regions.domains.iter().filter_map(|region| region.intersection(choice.usable).iter().next());
            options.extend(centres.map(|centre| (Spread::Sufficient, Some(centre))));
        }

        let rate = |(spread, centre): (Spread, Option<usize>)| {
            let voters = self.pick(choice, intent.replicas, spread, centre);
            let kept_count = Reverse(voters.intersection(choice.current).len());
            let radius = centre.map(|centre| self.geography.radius(centre, voters, intent.near_count()));
            let tie_breakers = is_zonal.then(|| (self.geography.crowding(voters), self.total_load(choice, voters)));
            let excess = self.geography.excess(intent.survive, voters);
            let survived_losses = (intent.survive == Survival::Node)
                .then(|| Reverse([&self.geography.regions, &self.geography.zones].map(|partition| partition.survived_losses(voters))));
            ((excess, kept_count, survived_losses, intent.lead_rank(voters), radius, tie_breakers), voters)
        };
        options.into_iter().map(rate).min_by_key(|(rating, _)| *rating).map_or(NodeSet::EMPTY, |(_, voters)| voters)
    }

    /// The shards of the same route that these nodes have, and their namespaces.
    pub(super) fn total_load(&self, choice: &Choice<'_>, nodes: NodeSet) -> (usize, usize) {
        let route_load = nodes.iter().filter_map(|node| choice.route_loads.get(node)).sum();
        (route_load, nodes.iter().map(|node| self.loads[node]).sum())
    }

    /// The voters if one standby node may be among them. The result is the same as if that node had failed a moment after the request.
    fn choose_with_standby(&self, choice: &Choice<'_>, availability: &Availability) -> Option<NodeSet> {
        let unfit = NodeSet::union_of([self.departing_nodes(), self.without_disk, self.full]);
        let standby = self.set_of(&availability.standby).intersection(choice.allowed).minus(unfit);
        // A node that has just gone down is the most likely to return.
        let mut nodes = standby.minus(self.absent).iter().chain(standby.intersection(self.absent).iter());
        nodes.find_map(|node| self.choose(&Choice { usable: choice.usable.with(node), ..*choice }).ok())
    }

    /// Adds the way out for a namespace that should survive a region, and may use only two.
    fn refusal(&self, choice: &Choice<'_>, reason: String) -> DirectoryError {
        let labelled = choice.allowed.minus(self.geography.unlabelled);
        let region_count = self.geography.regions.domains.iter().filter(|region| region.intersects(labelled)).count();
        if choice.intent.survive != Survival::Region || region_count != 2 {
            return Impossible(reason.into());
        }
        Impossible(Remedy::PlanPlacement.with(format!(
            "{reason}. With two regions, use --survive either-region, which needs two nodes in each, and one node at a third site that \
             gets none of the namespace's data"
        )))
    }
}
