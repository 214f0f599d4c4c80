//! The record of the namespaces that *follow geography*: the planner keeps their real zones and regions, their `lead` and their distances
//! right.
//!
//! An upgrade must move nothing, so a namespace that an earlier release has placed keeps its voters until an operator states its placement
//! again. Any other follows geography from its start.

use crate::{Author, Command, Directory, DirectoryError, Environment, GroupReport, Namespace, NamespaceSpec, Placement, Survival};
use concur_base::GroupId;
use concur_peers::GEOGRAPHY_LEVEL;
use std::collections::BTreeSet;

impl Directory {
    /// Whether the planner moves a namespace by itself for the sake of real regions, zones, `lead` or distance.
    pub fn follows_geography(&self, id: GroupId) -> bool {
        self.namespaces.get(&id).is_some_and(|namespace| self.geographic_ids.contains(&id) || namespace.began_with_geography())
    }

    /// Whether the votes in the primary namespace are spread over real regions. That may cost it voters and speed, so they are only if
    /// it follows geography itself, or if a namespace needs it for a tie-break.
    pub(crate) fn spreads_primary_votes(&self) -> bool {
        self.live_namespaces().any(|(id, namespace)| {
            let is_primary = !namespace.configuration.directory_founders.is_empty();
            (is_primary && self.follows_geography(id)) || namespace.spec.placement.survives_either_region()
        })
    }

    /// Whether the directory's own votes are spread over real regions. They are once a namespace relies on that, or the primary
    /// namespace follows geography.
    pub(crate) fn spreads_own_votes(&self) -> bool {
        self.live_namespaces().any(|(id, namespace)| {
            let is_primary = !namespace.configuration.directory_founders.is_empty();
            let survives_region =
                matches!(namespace.spec.placement, Placement::Planned { survive: Survival::Region | Survival::EitherRegion, .. });
            (is_primary || survives_region) && self.follows_geography(id)
        })
    }

    /// Whether an update that states a placement, a rule or `lead` must be logged as [`Command::Replan`].
    pub(crate) fn needs_replanning(&self, id: GroupId, spec: &NamespaceSpec, environment: &Environment) -> bool {
        let is_placed_by_cluster = spec.placement != Placement::Pinned || self.is_on_every_node(id);
        let is_recorded = self.geographic_ids.contains(&id) || self.namespaces.get(&id).is_some_and(Namespace::was_created_with_geography);
        environment.feature_level >= GEOGRAPHY_LEVEL && is_placed_by_cluster && !is_recorded
    }

    pub(crate) fn replan(
        &mut self,
        id: GroupId,
        spec: NamespaceSpec,
        target: Option<BTreeSet<String>>,
        author: &Author,
    ) -> Result<(), DirectoryError> {
        // The namespace that is on every node has no placement to which a withdrawal could return.
        let update = match self.is_on_every_node(id) {
            true => Command::Update { id, spec, target },
            false => Command::ChangePlacement { id, spec, target },
        };
        self.change(update, author)?;
        self.geographic_ids.insert(id);
        Ok(())
    }

    /// Records a group that the directory is about to adopt, if its cluster was founded at a level that knows geography.
    ///
    /// The members of the primary namespace found the directory, so its level proves that they all apply this alike. Another group's
    /// level proves nothing about the directory's members.
    pub(crate) fn record_founded_group(&mut self, group: &GroupReport) {
        let is_new_cluster = match self.primary_namespace() {
            Some((primary, _)) => self.geographic_ids.contains(&primary),
            None => !group.configuration.directory_founders.is_empty() && self.recovery.history.0 == 0,
        };
        if is_new_cluster && group.configuration.level >= GEOGRAPHY_LEVEL {
            self.geographic_ids.insert(group.id);
        }
    }

    /// The feature level that a new member needs to read the record. A directory that was just founded has yet to reach that level itself.
    pub(crate) fn level_of_geographic_record(&self) -> u32 {
        if self.geographic_ids.is_empty() { 0 } else { GEOGRAPHY_LEVEL }
    }

    pub(crate) fn prune_geographic_ids(&mut self) {
        self.geographic_ids.retain(|id| self.namespaces.contains_key(id));
    }
}

impl Namespace {
    /// Whether its own state shows that no earlier release has placed it.
    fn began_with_geography(&self) -> bool {
        let has_new_survival = matches!(self.spec.placement, Placement::Planned { survive: Survival::Zone | Survival::EitherRegion, .. });
        has_new_survival || self.was_created_with_geography()
    }

    fn was_created_with_geography(&self) -> bool {
        self.first_configuration.as_ref().is_some_and(|first| first.level >= GEOGRAPHY_LEVEL)
    }
}
