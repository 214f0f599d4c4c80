//! [`UnmetNeeds`] says what a namespace's voters lack by real zones and regions, and whether moves can supply it.

use super::node_set::NodeSet;
use super::{Group, Planner};
use crate::{Availability, Directory, Survival};
use concur_base::GroupId;
use std::collections::BTreeMap;

/// What the voters of a namespace lack. A move in progress counts as done.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnmetNeeds {
    /// The failure that the namespace should survive, if it would not.
    pub survival: Option<Survival>,
    /// The first entry of its `lead`, if no voter is there.
    pub lead: Option<String>,
    /// Whether moves to the nodes that are available now would meet one of these needs.
    pub is_repairable: bool,
    /// Whether those moves wait for an operator, because an earlier release placed the namespace. An update that states its placement,
    /// its regions or its `lead` starts them, from feature level 8.
    pub awaits_order: bool,
}

impl Directory {
    /// The unmet needs of the namespaces whose voters the cluster chooses.
    pub fn unmet_needs(&self, availability: &Availability) -> BTreeMap<GroupId, UnmetNeeds> {
        let planner = Planner::new(self, availability, false);
        let mut known = KnownAnswers::default();
        let mut all_needs = BTreeMap::new();
        for group in &planner.groups {
            let chooses_own_voters = self.is_on_every_node(group.id) && self.preferred_voters.is_empty();
            if !group.is_planned() && !chooses_own_voters {
                continue;
            }

            let survive = group.intent.survive;
            let primary_spread = if chooses_own_voters { self.primary_spread(&planner, group, &mut known) } else { PrimarySpread::Met };
            let lacks_spread = !known.meets(&planner, group.voters, survive);
            let lacks_lead = group.intent.lead_rank(group.voters) > 0;
            if !lacks_spread && !lacks_lead && primary_spread == PrimarySpread::Met {
                continue;
            }

            let can_approach_lead = || match survive {
                Survival::EitherRegion => planner.move_toward_two_pairs(group).or_else(|| planner.approach_lead(group)).is_some(),
                // The planner turns to `lead` only once nothing more urgent is left.
                _ => planner.unmet_need(group).is_none() && planner.approach_lead(group).is_some(),
            };
            let can_spread = primary_spread == PrimarySpread::AwaitsOrder || (lacks_spread && known.can_meet(&planner, group));
            let is_repairable = can_spread || (lacks_lead && can_approach_lead());
            let first_lead = group.namespace.spec.settings.lead.iter().flatten().next();
            let needs = UnmetNeeds {
                survival: if primary_spread == PrimarySpread::Met { lacks_spread.then_some(survive) } else { Some(Survival::Region) },
                lead: first_lead.filter(|_| lacks_lead).cloned(),
                is_repairable,
                awaits_order: is_repairable && !group.follows_geography,
            };
            all_needs.insert(group.id, needs);
        }
        all_needs
    }

    /// Judges the voters that the cluster has chosen for the namespace that is on every node.
    fn primary_spread(&self, planner: &Planner<'_>, group: &Group<'_>, known: &mut KnownAnswers) -> PrimarySpread {
        let spans_three_regions = |nodes: NodeSet| planner.geography.regions.domains.iter().filter(|it| it.intersects(nodes)).count() >= 3;
        let eligible = planner.all_nodes().minus(planner.departing_nodes()).minus(planner.without_disk).minus(planner.learners);
        // Quorums of fixed sizes are the operator's own choice of tolerance.
        let has_majorities = group.namespace.configuration.counts.is_none();
        if !has_majorities || !spans_three_regions(eligible) || known.meets(planner, group.voters, Survival::Region) {
            return PrimarySpread::Met;
        }

        let unreachable_candidates = planner.unreachable.minus(group.voters);
        if !spans_three_regions(eligible.minus(planner.absent).minus(unreachable_candidates)) {
            return PrimarySpread::AwaitsNodes;
        }
        if self.spreads_primary_votes() { PrimarySpread::Met } else { PrimarySpread::AwaitsOrder }
    }
}

/// Whether the namespace that is on every node survives a region. It has no `survive`, but should do so if its nodes are in three.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PrimarySpread {
    /// It does, its votes are on their way, or it need not.
    Met,
    /// Its votes follow labels, as an earlier release has placed them.
    AwaitsOrder,
    /// The nodes that it needs are down.
    AwaitsNodes,
}

/// Thousands of namespaces share a few sets of voters and a few rules, so each answer is computed once.
#[derive(Default)]
struct KnownAnswers {
    meets: BTreeMap<(NodeSet, &'static str), bool>,
    can_meet: BTreeMap<(NodeSet, u32, &'static str), bool>,
}

impl KnownAnswers {
    fn meets(&mut self, planner: &Planner<'_>, voters: NodeSet, survive: Survival) -> bool {
        let labels = voters.iter().map(|node| planner.labels[node]);
        *self.meets.entry((voters, survive.name())).or_insert_with(|| planner.geography.domains.meets(labels, survive))
    }

    fn can_meet(&mut self, planner: &Planner<'_>, group: &Group<'_>) -> bool {
        let mut choice = planner.choice(&group.intent, group.allowed, group.voters);
        choice.usable = choice.usable.intersection(group.voters.union(planner.willing_candidates(group)));
        let key = (choice.usable, group.intent.replicas, group.intent.survive.name());
        if let Some(&answer) = self.can_meet.get(&key) {
            return answer;
        }

        let answer = planner.choose(&choice).is_ok_and(|voters| self.meets(planner, voters, group.intent.survive));
        self.can_meet.insert(key, answer);
        answer
    }
}
