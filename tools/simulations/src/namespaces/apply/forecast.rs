//! The checker of forecasts: a node retires and then joins as a new one, and each time the real moves must be those that `diff` announces.
//!
//! Among equally good moves, the cluster may choose others. The checker therefore requires only what an operator relies on.

use crate::namespaces::apply::ApplyExt;
use crate::namespaces::apply::goal::GoalExt;
use crate::namespaces::apply::operator::ApplyOperatorExt;
use crate::namespaces::apply::tolerance::ToleranceExt;
use crate::namespaces::apply::voter_names;
use crate::namespaces::apply::zones::is_named_by;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::world::{PRIMARY_ID, World};
use concur_base::GroupId;
use concur_directory::apply::{ChangePlan, ClusterSpec, MoveForecast, forecast_moves};
use concur_directory::{AdminRequest, ClusterView, NodeState};
use concur_peers::Configuration;
use concur_simulator::{Violation, node_index, node_name};
use easy_ext::ext;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type Configurations = BTreeMap<GroupId, Arc<Configuration>>;

#[ext(ForecastExt)]
pub(super) impl World<'_> {
    /// Begins in a cluster that has converged, and ends the checks of consent: a drain needs none.
    fn retire_and_add_node(&mut self) -> Result<(), Violation> {
        self.run.apply.is_enabled = false;
        let name = node_name(self.rng.below(self.nodes.len() as u64) as usize);
        let view = self.cluster_view(0, false).expect("every node has the directory");
        let with_node = ClusterSpec::of(&view, 0);
        let mut without_node = with_node.clone();
        without_node.nodes.retain(|node| node.name != name);

        let forecast = forecast_moves(&without_node, &view, &ChangePlan::default(), self.schedule.strategies);
        let before = self.configurations_by_group();
        self.change_node_state(&name, NodeState::Draining)?;
        self.check_forecast(&forecast, &before)?;

        let view = self.cluster_view(0, false).expect("every node has the directory");
        let forecast =
            omit_empty_node(view, &name).map(|view| forecast_moves(&with_node, &view, &ChangePlan::default(), self.schedule.strategies));
        let before = self.configurations_by_group();
        self.change_node_state(&name, NodeState::Active)?;
        forecast.map_or(Ok(()), |forecast| self.check_forecast(&forecast, &before))
    }

    /// Drains a node or ends its drain, and waits for all moves.
    fn change_node_state(&mut self, name: &str, state: NodeState) -> Result<(), Violation> {
        let request = if state == NodeState::Active { AdminRequest::CancelNodeChange } else { AdminRequest::DrainNode };
        self.run_until(CONVERGENCE_TIMEOUT, |world| {
            if world.run.ledger.directory.nodes[name].state != state {
                world.send_request(request(name.into()));
                return Err(format!("{name} is not {}", state.as_str()));
            }
            world.check_converged()?;
            world.check_leaders_are_idle()?;

            let directory = &world.run.ledger.directory;
            let nodes = directory.nodes.keys().cloned().collect();
            match directory.next_primary_change(&world.latest_configuration(PRIMARY_ID), &nodes, &BTreeSet::new()) {
                Some(change) => Err(format!("the primary namespace has yet to {change}")),
                None => Ok(()),
            }
        })
    }

    fn check_forecast(&mut self, forecast: &MoveForecast, before: &Configurations) -> Result<(), Violation> {
        let mut is_exact = true;
        for (group, after) in self.configurations_by_group() {
            let namespace = &self.run.ledger.directory.namespaces[&group];
            let expected = forecast.moves.iter().find(|expected| expected.namespace == namespace.name);
            let old_voters = BTreeSet::from_iter(voter_names(&before[&group]));
            let new_voters = BTreeSet::from_iter(voter_names(&after));
            let expected_voters = match expected {
                Some(expected) => expected.after.voters.iter().map(|voter| voter.name.clone()).collect(),
                None => old_voters.clone(),
            };
            is_exact &= new_voters == expected_voters;

            let has_lead_voter = |voters: &BTreeSet<String>| {
                let first_entry = namespace.spec.settings.lead.iter().flatten().next();
                let label_of = |name: &String| &self.run.hosts[node_index(name)].identity.region;
                first_entry.is_some_and(|entry| voters.iter().any(|name| is_named_by(label_of(name), entry)))
            };
            let loses_lead = has_lead_voter(&old_voters) && !has_lead_voter(&new_voters);
            let loses_tolerance = !self.tolerance_of(&after).covers(self.tolerance_of(&before[&group]));
            let warns_of_tolerance = expected.is_some_and(|expected| !expected.after.tolerance.covers(expected.before.tolerance));
            let stays_on_retired_node = forecast.retired_nodes.iter().any(|node| new_voters.contains(node));
            let is_called_blocked = forecast.blocked.iter().any(|(name, _)| *name == namespace.name);

            let faults = [
                ("moves although none should", forecast.moves.is_empty() && new_voters != old_voters),
                ("has another number of voters", new_voters.len() != expected_voters.len()),
                ("differs in whether it leaves its `lead`", loses_lead != expected.is_some_and(|expected| expected.lost_lead.is_some())),
                ("loses tolerance unannounced", loses_tolerance && !warns_of_tolerance),
                ("differs in whether it is blocked", group != PRIMARY_ID && stays_on_retired_node != is_called_blocked),
            ];
            if let Some((fault, _)) = faults.into_iter().find(|(_, is_present)| *is_present) {
                let message =
                    format!("{} {fault}: it went from {old_voters:?} to {new_voters:?}, not to {expected_voters:?}", namespace.name);
                return Err(Violation::new("forecast", message));
            }
        }

        if !forecast.moves.is_empty() {
            self.coverage.insert(match (is_exact, forecast.new_nodes.is_empty()) {
                (false, _) => "other moves than forecast",
                (true, true) => "moves of a retirement forecast",
                (true, false) => "moves to a new node forecast",
            });
        }
        Ok(())
    }

    fn configurations_by_group(&self) -> Configurations {
        self.run.ledger.directory.live_namespaces().map(|(group, _)| (group, self.latest_configuration(group))).collect()
    }
}

/// The listing of the cluster without a node; `None` if the node has more than an observer of the primary namespace.
fn omit_empty_node(mut view: ClusterView, name: &String) -> Option<ClusterView> {
    for namespace in &mut view.namespaces {
        if namespace.is_primary {
            namespace.learners.retain(|learner| learner != name);
            if let Some(observers) = &mut namespace.spec.observers {
                observers.remove(name);
            }
        }
        if namespace.voters.contains(name) || namespace.learners.contains(name) {
            return None;
        }
    }
    view.nodes.retain(|node| node.name != *name);
    Some(view)
}
