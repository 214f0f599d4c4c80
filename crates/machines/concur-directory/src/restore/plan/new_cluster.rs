//! `NewClusterPlanner` places the namespaces of a backup on the members of a new cluster.
//!
//! It asks an empty directory with those members to create each namespace. The result depends only on the backup and the members, so every
//! member computes the same one.

use super::placement::{PlacementGap, PlacementPlanner, SavedPlacement, drop_unknown_leaders};
use crate::{
    Command, Directory, DirectoryError, DirectoryRequest, Environment, NamespaceSettings, NewNamespace, Placement, PlacementFallback,
    REPLICAS_PER_NAMESPACE_MAX, RegionRule, RequestInternals, RestoreGap,
};
use concur_base::{GroupId, ReplicaId, ReplicaSet, Strategy};
use concur_peers::Newcomer;
use std::collections::{BTreeMap, BTreeSet};

/// Places the namespaces of a backup on the members of a new cluster.
#[derive(Debug)]
pub struct NewClusterPlanner {
    directory: Directory,
    environment: Environment,
    /// The members that may get namespaces, in the order of the configuration.
    candidates: Vec<(ReplicaId, String)>,
    fallback: PlacementFallback,
    plan: NewClusterPlan,
}

/// A namespace to place.
#[derive(Debug, Clone, Copy)]
pub struct RestoredGroup<'a> {
    /// Its id in the new cluster.
    pub id: GroupId,
    /// Its name.
    pub name: &'a str,
    /// The name of its strategy.
    pub strategy: &'a str,
    /// Its first voters, if the new cluster's configuration lists it.
    pub configured_voters: Option<ReplicaSet>,
}

/// The result of a [`NewClusterPlanner`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct NewClusterPlan {
    /// What the new cluster's directory adopts.
    pub placements: BTreeMap<GroupId, (Placement, RegionRule)>,
    /// One warning for each part of a specification that was not kept.
    pub warnings: Vec<String>,
    /// The placements that were not kept.
    pub gaps: Vec<RestoreGap>,
}

impl NewClusterPlanner {
    /// A planner for these members. `regions` has the jurisdictions of each region.
    pub fn new(
        members: Vec<(ReplicaId, Newcomer)>,
        regions: &BTreeMap<String, BTreeSet<String>>,
        primary_group: GroupId,
        find_strategy: fn(&str) -> Option<Strategy>,
        fallback: PlacementFallback,
    ) -> Self {
        let mut directory = Directory::default();
        let mut candidates = Vec::new();
        for (id, node) in members {
            candidates.push((id, node.name.clone()));
            let registration = Command::Register { node: node.clone(), incarnation: 1, groups: Vec::new(), regions: regions.clone() };
            // Neither command can fail in this order.
            let _ = directory.execute(Command::AddNode(node)).and_then(|()| directory.execute(registration));
        }

        let environment = Environment {
            find_strategy,
            availability: Default::default(),
            cluster_id: 0,
            feature_level: concur_peers::FEATURE_LEVEL,
            primary_group,
            initial_commands: Vec::new(),
            has_stores: true,
        };
        Self { directory, environment, candidates, fallback, plan: NewClusterPlan::default() }
    }

    /// Keeps as much of a namespace's placement as the members can satisfy, and returns its first voters. The result is empty if no member
    /// is in its regions.
    pub fn place(&mut self, group: RestoredGroup<'_>, saved: &SavedPlacement) -> ReplicaSet {
        let allowed = self.allowed_members(&saved.regions);
        if allowed.is_empty() {
            return ReplicaSet::EMPTY;
        }

        // A name from a configuration file may be one that the directory would reject.
        let mut namespace = NewNamespace::new(group.id.0.to_string());
        namespace.strategy = group.strategy.into();
        namespace.regions = saved.regions.clone();

        // The configured voters replace pinned ones without a warning.
        let is_pinned_by_configuration = group.configured_voters.is_some() && saved.placement == Placement::Pinned;
        let mut planner = PlacementPlanner::new(saved.clone(), self.fallback, allowed.iter().count());
        let planned_voters = loop {
            let refusal = match self.create(group.id, planner.propose(namespace.clone())) {
                Ok(voters) => break Some(voters),
                Err(refusal) => refusal,
            };
            if is_pinned_by_configuration || !planner.fall_back(&refusal) {
                break None;
            }
        };

        if let Some(PlacementGap { warning, gap }) = planner.gap(group.name) {
            self.plan.warnings.push(warning);
            self.plan.gaps.push(gap);
        }
        self.plan.placements.insert(group.id, (planner.placement(), saved.regions.clone()));
        group.configured_voters.or(planned_voters).unwrap_or_else(|| allowed.iter().take(REPLICAS_PER_NAMESPACE_MAX).collect())
    }

    /// Drops the preferred leaders that are neither members nor regions.
    pub fn drop_unknown_leaders(&mut self, name: &str, settings: &mut NamespaceSettings) {
        let is_known = |leader: &str| self.directory.nodes.contains_key(leader) || self.directory.regions.contains_key(leader);
        for leader in drop_unknown_leaders(settings, is_known) {
            self.plan.warnings.push(format!("{name} no longer prefers the leader {leader}: there is no such member or region"));
        }
    }

    /// The plan for all placed namespaces.
    pub fn finish(self) -> NewClusterPlan {
        self.plan
    }

    fn allowed_members(&self, rule: &RegionRule) -> ReplicaSet {
        let regions = self.directory.allowed_regions(rule);
        self.select_members(|name| regions.as_ref().is_none_or(|regions| regions.contains(&self.directory.nodes[name].region)))
    }

    fn select_members(&self, predicate: impl Fn(&str) -> bool) -> ReplicaSet {
        self.candidates.iter().filter(|(_, name)| predicate(name)).map(|(id, _)| *id).collect()
    }

    fn create(&mut self, id: GroupId, namespace: NewNamespace) -> Result<ReplicaSet, DirectoryError> {
        let (request, _) = DirectoryRequest::create_namespace(namespace).into_parts(id.0);
        if let Some(command) = self.directory.prepare(request, &self.environment)? {
            self.directory.execute(command)?;
        }

        let voters = self.directory.namespaces[&id].voters();
        Ok(self.select_members(|name| voters.contains(name)))
    }
}
