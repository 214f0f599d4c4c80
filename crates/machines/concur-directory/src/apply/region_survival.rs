//! Refuses a new order to survive the loss of a region if the allowed nodes are in too few regions.
//!
//! The directory accepts three labels, which may be the zones of one region. So an order that it has stored keeps its effect, and a
//! restore can bring one back.

use super::model::Model;
use super::{ChangePlan, ClusterSpec, FindStrategy, PlanError};
use crate::{ClusterView, Directory, DirectoryError, FailureDomains, Namespace, NodeState, Placement, Survival};
use std::collections::BTreeSet;

/// A majority outlasts any one region only if the voters are in this many.
const REGIONS_MIN: usize = 3;

impl Directory {
    /// Checks the namespaces that should survive a region, and are new or have a new `survive` or rule since the directory `before`.
    ///
    /// # Errors
    ///
    /// [`DirectoryError::Impossible`] if one may use fewer than three regions, unless it fell short before.
    pub fn check_region_survival(&self, before: &Self) -> Result<(), DirectoryError> {
        let domains = self.failure_domains();
        for (id, namespace) in self.live_namespaces().filter(|(_, namespace)| must_survive_region(namespace)) {
            let stored = before.namespaces.get(&id).filter(|stored| must_survive_region(stored));
            let is_kept = |stored: &Namespace| {
                stored.spec.regions == namespace.spec.regions || before.usable_regions(stored, &domains).len() < REGIONS_MIN
            };
            if stored.is_some_and(is_kept) {
                continue;
            }

            let regions = Vec::from_iter(self.usable_regions(namespace, &domains));
            if regions.len() < REGIONS_MIN {
                let owner = self.keyspace_of(&namespace.name).unwrap_or(&namespace.name);
                return Err(DirectoryError::Impossible(format!(
                    "{owner} cannot survive the loss of a region, because its allowed nodes are only in {}, and the zones of a region fail \
                     together. Allow nodes in three regions, or set `survive` to zone; with two regions and a third site, set it to \
                     either-region",
                    regions.join(" and ")
                ).into()));
            }
        }
        Ok(())
    }

    fn usable_regions<'a>(&'a self, namespace: &Namespace, domains: &'a FailureDomains) -> BTreeSet<&'a str> {
        let active_nodes = self.nodes.iter().filter(|(_, node)| node.state == NodeState::Active);
        let allowed_nodes = active_nodes.filter(|(name, _)| self.allows_node(&namespace.spec.regions, name));
        allowed_nodes.map(|(_, node)| domains.region_of(&node.region)).collect()
    }
}

impl ChangePlan {
    /// Like [`Directory::check_region_survival`], for the steps that lead from `view` to `spec`.
    ///
    /// # Errors
    ///
    /// [`PlanError::Invalid`], with the namespace or the route.
    pub fn check_region_survival(&self, spec: &ClusterSpec, view: &ClusterView, find_strategy: FindStrategy) -> Result<(), PlanError> {
        let mut before = Model::of(view, find_strategy);
        before.expect_nodes(&spec.nodes);
        let mut model = before.healed();
        for change in &self.changes {
            for request in change.steps.iter().filter_map(|step| step.request()) {
                // A step that the model refuses follows a switch or a change of quorums, or has an obstacle.
                let _ = model.send(request);
            }
            let result = model.directory.check_region_survival(&before.directory);
            result.map_err(|error| PlanError::invalid(&change.subject, Some("survive"), error))?;
        }
        Ok(())
    }
}

fn must_survive_region(namespace: &Namespace) -> bool {
    matches!(namespace.spec.placement, Placement::Planned { survive: Survival::Region, .. })
}
