//! Plans the way from a namespace's present setup to another, with the planner behind `concur apply`.
//!
//! Measurements hold no view of the directory. So the planner gets an imaginary cluster, in which one namespace has the present setup.

use super::profile::Profile;
use super::steps::{Setup, Step};
use crate::model::search_space::DEFAULT_NAMESPACE;
use concur_directory::apply::{Action, ClusterSpec, DesiredGroup, DesiredNamespace, PlanError, Voters, plan_changes};
use concur_directory::{NewNode, QuorumChoice};
use concur_measure::ClusterMeasurements;

/// The way to another setup.
pub(super) struct Transition {
    pub(super) steps: Vec<Step>,
    /// Why `concur apply` would ask for consent.
    pub(super) risk: Option<String>,
}

impl Transition {
    pub(super) fn plan(profile: &Profile, next: &Setup, measurements: &ClusterMeasurements) -> Result<Self, PlanError> {
        let present = &profile.setup;
        let rules = measurements.rules.get(&profile.view.name).filter(|_| measurements.has_directory);
        let is_on_every_node = rules.is_some_and(|rules| rules.is_on_every_node);

        let mut spec = ClusterSpec::default();
        for node in measurements.nodes.iter().filter(|node| present.voters.contains(&node.name) || next.voters.contains(&node.name)) {
            let mut new_node = NewNode::new(&node.name, format!("127.0.0.1:{}", spec.nodes.len() + 1));
            new_node.region.clone_from(&node.region);
            spec.nodes.push(new_node);
        }
        spec.namespaces = vec![desired_namespace(present, is_on_every_node)];
        let view = spec.settled_view(concur::find)?;

        // Only a directory records a preference.
        let mut goal = desired_namespace(next, is_on_every_node);
        goal.group.settings.lead = next.leader.clone().filter(|_| rules.is_some()).map(|leader| vec![leader]);
        spec.namespaces = vec![goal];
        let plan = plan_changes(&spec, &view.into(), concur::find)?;

        let present_lead = rules.map_or(&[][..], |rules| &rules.lead);
        let mut steps: Vec<Step> = plan.steps().filter_map(|step| advice_step(&step.action, present_lead)).collect();

        // An operator's choice lasts through other changes, for as long as that member leads.
        let needs_transfer = rules.is_none() || (profile.view.is_leader_chosen && next.leader != present.leader);
        if let Some(leader) = next.leader.as_ref().filter(|_| needs_transfer) {
            steps.push(Step::MoveLeader(leader.clone()));
        }

        let risk = plan.changes.iter().flat_map(|change| &change.risks).next();
        Ok(Self { steps, risk: risk.map(|risk| risk.reason.clone()) })
    }
}

/// Advice keeps the order, so the plan does not depend on it.
fn desired_namespace(setup: &Setup, is_on_every_node: bool) -> DesiredNamespace {
    let mut group = DesiredGroup::new(&setup.strategy);
    group.quorums = Some(setup.quorum_choice());
    group.voters = Some(match is_on_every_node {
        true => Voters::Preferred(setup.voters.clone()),
        false => Voters::Pinned(setup.voters.iter().cloned().collect()),
    });
    DesiredNamespace { name: DEFAULT_NAMESPACE.into(), kind: String::new(), is_per_key: false, txn_scope: None, group }
}

/// `None` for an action that no change of a setup leads to.
fn advice_step(action: &Action, present_lead: &[String]) -> Option<Step> {
    match action {
        Action::Switch { strategy, .. } => Some(Step::Switch(strategy.clone())),
        Action::SetQuorums { quorums, .. } => Some(match *quorums {
            QuorumChoice::Sizes { prepare, accept, fast } => Step::Quorums(Some((prepare, accept, fast))),
            QuorumChoice::ByRegion => Step::QuorumsByRegion,
            _ => Step::Quorums(None),
        }),
        Action::Place(update) => update.members.clone().map(Step::Members),
        Action::PreferVoters(voters) => Some(Step::PreferVoters(voters.clone())),
        Action::Configure(settings) => Some(Step::prefer_leader(settings.lead.as_ref()?.first()?, present_lead)),
        _ => None,
    }
}
