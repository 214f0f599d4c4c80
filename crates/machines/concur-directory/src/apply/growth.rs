//! Plans a change of a route's `shards`: the order of a [growth](crate::Growth), the wait for it, or its cancellation.

use super::forecast::find_new_nodes;
use super::model::Model;
use super::spec::ClusterSpec;
use super::{Action, Consent, Difference, PlanError, PlannedChange, Risk, Subject};
use crate::{ClusterView, DirectoryError, GrowthStage, RouteView};
use std::collections::BTreeMap;

const SHARDS_KEY: &str = "shards";

/// The risk of a growth in this keyspace, from this number of shards.
pub(super) fn growth_risk(keyspace: &str, old_count: u32) -> Risk {
    let mut reason = format!(
        "the growth of {keyspace} cannot be undone. It ends every lock, election and lease of the route once, and the route's revision \
         history ends with its old shards"
    );
    if old_count == 1 {
        reason += ". From then on, the route's locks, elections, services and caches work only with a {tag} in their names";
    }
    Risk { consent: Consent::Clients(keyspace.into()), reason }
}

/// The error with which a rollout stops if its growth has been cancelled, and would have to be ordered again.
pub(super) fn cancellation_error(change: &PlannedChange, view: &ClusterView) -> Option<PlanError> {
    let Subject::Route { keyspace, prefix } = &change.subject else { return None };
    let reason = view.keyspace(keyspace)?.route(prefix)?.cancellation.as_ref()?;
    let grows_again = change.steps.iter().any(|step| matches!(step.action, Action::Grow { .. }));
    grows_again.then(|| PlanError::Conflict(format!("the growth of the {} was cancelled, because {reason}", change.subject)))
}

/// Adds the steps that bring a route to a number of shards. `change` has the route's other steps.
pub(super) struct GrowthPlanner<'a> {
    pub(super) spec: &'a ClusterSpec,
    pub(super) view: &'a ClusterView,
    pub(super) model: &'a Model,
    pub(super) route: &'a RouteView,
}

impl GrowthPlanner<'_> {
    pub(super) fn plan(&self, change: &mut PlannedChange, shard_count: u32, lowers_quota: bool) -> Result<(), PlanError> {
        let ordered_count = self.route.ordered_shard_count();
        let unfinished = self.route.growth.as_ref().filter(|growth| !growth.has_opened());
        if shard_count == ordered_count {
            // The other steps follow, because some of them would reach only the old shards.
            if let Some(growth) = unfinished {
                change.steps.insert(0, change.subject.step(Action::Await(growth.describe(self.view))));
            }
            return Ok(());
        }

        let difference = Difference { key: SHARDS_KEY, from: ordered_count.to_string(), to: shard_count.to_string() };
        change.differences.insert(0, difference);
        if unfinished.is_some_and(|growth| growth.stage == GrowthStage::Copying && growth.parents.len() == shard_count as usize) {
            change.steps.insert(0, change.subject.step(Action::CancelGrowth { shard_count }));
            return Ok(());
        }

        // The children inherit the result of the other steps. A quota that is meant for them may be too low for their parents.
        let position = change.steps.len().saturating_sub(usize::from(lowers_quota));
        change.steps.insert(position, change.subject.step(Action::Grow { shard_count }));
        change.risks.push(growth_risk(change.subject.name(), ordered_count));

        match self.rehearse(self.model.clone(), change, position) {
            Ok(counts) => change.new_shard_counts = counts,
            Err(DirectoryError::NotReady(reason)) => change.obstacle = Some(reason.to_string()),
            Err(_) => change.obstacle = Some(self.model.describe_missing_nodes()),
        }
        if !self.model.missing_nodes().is_empty() || change.obstacle.is_some() {
            match self.rehearse(self.model.healed(), change, position) {
                Ok(counts) => change.new_shard_counts = counts,
                Err(DirectoryError::NotReady(reason)) => change.obstacle = Some(reason.to_string()),
                Err(error) => return Err(PlanError::invalid(&change.subject, Some(SHARDS_KEY), error)),
            }
        }

        // The children would otherwise begin on the old nodes, and their keys would be copied twice.
        let mut awaited_nodes = find_new_nodes(self.spec, self.view);
        awaited_nodes.retain(|node| change.new_shard_counts.contains_key(node));
        if !awaited_nodes.is_empty() {
            let nodes = awaited_nodes.join(", ");
            change.obstacle = Some(format!("its new shards are meant for nodes that have not joined yet ({nodes}); start them first"));
        }
        Ok(())
    }

    /// Orders the steps up to the growth at `position`, and returns how many children each node gets.
    fn rehearse(&self, mut model: Model, change: &PlannedChange, position: usize) -> Result<BTreeMap<String, u32>, DirectoryError> {
        for request in change.steps[..position].iter().filter_map(|step| step.request()) {
            // The path has validated it, perhaps after steps that are no requests.
            let _ = model.send(request);
        }
        model.enforce_rules();
        if let Some(request) = change.steps[position].request() {
            model.send(request)?;
        }

        let mut counts = BTreeMap::new();
        let children = model.directory.live_namespaces().filter(|(id, _)| !self.model.directory.namespaces.contains_key(id));
        for node in children.flat_map(|(_, child)| child.holders.keys()) {
            *counts.entry(node.clone()).or_default() += 1;
        }
        Ok(counts)
    }
}
