//! Validates a change of a route's number of shards, and plans the children of a [growth](super::growth).

use super::requests::{Prepared, random_number, show};
use crate::DirectoryError::{self, Impossible, Invalid, NotReady};
use crate::placement::extensions::NamespaceNeeds;
use crate::placement::planner::choose_shard_voters;
use crate::{
    Directory, Environment, GroupReport, Growth, GrowthStage, GrowthStep, KeyspaceStep, Lifecycle, Namespace, NamespaceSettings,
    NamespaceSpec, PARENT_RETENTION, Placement, Route, SHARDS_PER_ROUTE_MAX, Survival,
};
use concur_base::GroupId;
use concur_peers::{Configuration, SAFE_DEFAULTS_LEVEL};
use std::collections::BTreeSet;

impl Directory {
    /// Begins, continues or cancels a growth, so that the listed `route` ends with this number of shards.
    pub(super) fn prepare_shard_count(&self, name: &str, route: &Route, count: u32, seed: u64, environment: &Environment) -> Prepared {
        let growth = self.growth_at(name, &route.prefix);
        match growth {
            Some(growth) if growth.stage == GrowthStage::Copying && count == growth.children.shard_count => return Ok(None),
            Some(growth) if growth.stage == GrowthStage::Copying && count == growth.parents.shard_count => {
                return Ok(Some(KeyspaceStep::Growth { route_id: growth.children.id, step: GrowthStep::Cancel }));
            }
            Some(growth) if growth.stage == GrowthStage::Switched && count == growth.parents.shard_count => {
                let new_count = growth.children.shard_count;
                let reason = format!("the route has already switched to {new_count} shards, so its growth cannot be cancelled any more");
                return Err(Invalid(format!("{reason}; keep {new_count}").into()));
            }
            _ if count == route.shard_count => return Ok(None),
            _ => {}
        }

        check_new_count(route, count)?;
        if let Some(growth) = growth {
            return Err(unfinished_growth_error(growth));
        }
        if environment.feature_level < SAFE_DEFAULTS_LEVEL {
            return Err(NotReady(
                format!("a route grows only from feature level {SAFE_DEFAULTS_LEVEL}; upgrade and start every node").into(),
            ));
        }
        if route.is_removing {
            return Err(NotReady("the route is being removed".into()));
        }
        self.check_room_for_shards(name, count)?;

        let parents = route.shard_names(name).map(|parent| self.require_parent(&parent)).collect::<Result<Vec<_>, _>>()?;
        let children = Route { id: random_number(seed, u32::MAX) as u32, shard_count: count, ..route.clone() };
        let step = GrowthStep::Grow { parent_id: route.id, children: self.plan_children(name, &children, &parents, seed, environment)? };
        Ok(Some(KeyspaceStep::Growth { route_id: children.id, step }))
    }

    fn require_parent(&self, name: &str) -> Result<&Namespace, DirectoryError> {
        let obstacle = match self.namespace(name).map(|(_, parent)| parent).filter(|parent| parent.is_live()) {
            None => "is not restored yet",
            Some(_) if self.succession(name).is_some() => "is being recovered or restored",
            // Its removal would close the gap, although its children would keep the keys.
            Some(_) if self.restore_gaps().iter().any(|gap| gap.namespace == name && gap.erasures().is_some()) => {
                "may have keys that were erased before its restore, as `concur status` shows"
            }
            Some(parent) if parent.lifecycle != Lifecycle::Ready || parent.configuration.is_provisional => "is starting",
            // Its keys would have to pass between regions that are not all allowed.
            Some(parent) if !self.is_rule_enforced(parent) => "is moving to other regions",
            Some(parent) => return Ok(parent),
        };
        Err(NotReady(format!("the route cannot grow while its shard {name} {obstacle}; retry afterwards").into()))
    }

    /// Places the children on all eligible nodes. The parents do not count in that balance, because they will be removed.
    fn plan_children(
        &self,
        name: &str,
        route: &Route,
        parents: &[&Namespace],
        seed: u64,
        environment: &Environment,
    ) -> Result<Vec<(GroupReport, NamespaceSpec)>, DirectoryError> {
        let parent_of = |index: usize| parents[index % parents.len()];
        let specs = Vec::from_iter((0..route.shard_count as usize).map(|index| child_spec(parent_of(index))));
        let needs = NamespaceNeeds::of(&parent_of(0).configuration);
        let chosen = environment.availability.among_fit_nodes(&needs, |nodes| choose_shard_voters(self, &specs, nodes))?;

        let mut children = Vec::new();
        for (index, (spec, voters)) in specs.into_iter().zip(chosen).enumerate() {
            let id = GroupId(random_number(seed, index as u32));
            let name = route.shard_name(name, index as u32);
            self.check_new_namespace(id, &name)?;
            let configuration = self.child_configuration(parent_of(index), &spec, voters, environment)?;
            children.push((GroupReport { id, name, is_per_key: false, configuration }, spec));
        }
        Ok(children)
    }

    fn child_configuration(
        &self,
        parent: &Namespace,
        spec: &NamespaceSpec,
        voters: BTreeSet<String>,
        environment: &Environment,
    ) -> Result<Configuration, DirectoryError> {
        let inherited = &parent.configuration;
        let pinned = NamespaceSpec { placement: Placement::Pinned, ..spec.clone() };
        let mut configuration = self.first_configuration("", &inherited.strategy, false, &pinned, &Vec::from_iter(voters), environment)?;

        configuration.counts = inherited.counts;
        configuration.quorums_by_region = inherited.quorums_by_region;
        if let Some(strategy) = (environment.find_strategy)(&inherited.strategy) {
            let unfit_quorums = |error| Impossible(format!("the new shards cannot have the quorums of {}: {error}", parent.name).into());
            configuration.check_strategy(&strategy).map_err(unfit_quorums)?;
        }
        Ok(configuration.into_child_of(inherited))
    }
}

/// The refusal of a change that must wait for the end of a growth.
pub(super) fn unfinished_growth_error(growth: &Growth) -> DirectoryError {
    let subject = format!("the route `{}` of `{}`", show(&growth.parents.prefix), growth.keyspace);
    let old_count = growth.parents.shard_count;
    let new_count = growth.children.shard_count;
    let message = match growth.stage {
        GrowthStage::Copying => {
            format!("{subject} is growing to {new_count} shards; wait for that, or cancel it by applying `shards = {old_count}`")
        }
        GrowthStage::Cancelling => format!("the growth of {subject} is being cancelled; retry when that has ended"),
        GrowthStage::Switched if !growth.has_opened() => format!("{subject} is opening its {new_count} new shards; retry afterwards"),
        GrowthStage::Switched => format!(
            "{subject} has just grown, and keeps its earlier shards for {} minutes; retry when `concur keyspace show` no longer mentions them",
            PARENT_RETENTION.as_secs() / 60
        ),
    };
    NotReady(message.into())
}

fn check_new_count(route: &Route, count: u32) -> Result<(), DirectoryError> {
    let old_count = route.shard_count;
    let reason = if !route.has_stores {
        "its shards are custom state machines, whose state the cluster cannot divide".into()
    } else if count < old_count {
        "its shards cannot be merged. To get fewer, copy its keys to another keyspace".into()
    } else if count > SHARDS_PER_ROUTE_MAX || old_count * 2 > SHARDS_PER_ROUTE_MAX {
        format!("a route has at most {SHARDS_PER_ROUTE_MAX}, and grows only to a multiple of its number")
    } else if !route.can_grow_to(count) {
        let nearest = count.next_multiple_of(old_count).min(SHARDS_PER_ROUTE_MAX / old_count * old_count);
        format!("it grows only to a multiple of {old_count}, such as {nearest}")
    } else {
        return Ok(());
    };
    Err(Invalid(format!("the route cannot go from {old_count} to {count} shards: {reason}").into()))
}

/// A child has its parent's specification, except for what only one shard can have: named voters and a port.
fn child_spec(parent: &Namespace) -> NamespaceSpec {
    let placement = match parent.pinned_voters() {
        Some(voters) => Placement::Planned { replicas: voters.len() as u32, survive: Survival::Node },
        None => parent.spec.placement.clone(),
    };
    let settings = NamespaceSettings { etcd_port: None, ..parent.spec.settings.clone() };
    NamespaceSpec { placement, settings, ..parent.spec.clone() }
}
