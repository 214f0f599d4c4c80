//! Chooses `survive = "either-region"` for each namespace whose rule leaves it two regions. No majority survives the loss of either.

use crate::model::cluster_kind::{has_fixed_members, is_deployed, primary_name};
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace, stated_regions_lost};
use crate::model::survival::supports_tie_break;
use crate::search::namespaces::{allows_region, has_rule};
use crate::search::steps::keeps_regions;
use concur::directory::Survival;
use concur::{Namespace, Quorums};

impl SearchSpace<'_> {
    /// Records those namespaces in the space of the default one, which must then survive the loss of a region too.
    pub(crate) fn choose_two_region_namespaces(&mut self) {
        let scenario = self.scenario;
        let system = &scenario.system;
        let namespaces =
            Vec::from_iter(system.namespaces.iter().filter(|namespace| has_rule(namespace) && self.allows_tie_break(namespace)));
        if namespaces.is_empty() {
            return;
        }

        let hosts = if keeps_regions(scenario) { self.clone() } else { self.with_regions(&self.neighbours()) };
        let has_third_site = hosts.region_groups.len() >= 3;
        for namespace in namespaces.into_iter().filter(|_| has_third_site) {
            let allowed = hosts.labels(&hosts.regions).into_iter().filter(|label| allows_region(system, namespace, label));
            if hosts.domains.region_count(allowed) == 2 {
                self.two_region_namespaces.push(namespace.name.clone());
                self.goals.regions_lost = 1;
            }
        }
        self.set_regions(self.regions.clone());
    }

    /// Whether the scenario states nothing that a tie-break excludes, and no other failure to survive.
    fn allows_tie_break(&self, namespace: &Namespace) -> bool {
        let system = &self.scenario.system;
        // The lab places the voters of `default` only, and the primary namespace must have one at the third site.
        let places_primary = !is_deployed(system) || primary_name(system) == DEFAULT_NAMESPACE;
        let is_pinned = has_fixed_members(system) || (system.node_list && !namespace.members.is_empty());
        let has_other_goal = self.needs_only_zones() || namespace.survive == Survival::Zone || stated_regions_lost(self.scenario) > 1;
        let has_majorities = namespace.quorums.is_none_or(|quorums| quorums == Quorums::Majority);
        let has_strategy = match &namespace.decision_making {
            Some(strategy) => supports_tie_break(strategy),
            None => self.strategies.iter().any(supports_tie_break),
        };
        places_primary && !is_pinned && !has_other_goal && has_majorities && has_strategy
    }
}
