//! Finds the outages that a plan causes even if every node is healthy. The others show only just before a restart.

use super::consent::{Consent, Risk};
use super::plan::{Action, RolloutPlan};
use concur::apply::{Plan, Subject};
use concur_directory::health::{QuorumLoss, quorum_losses};
use concur_directory::{ClusterView, DIRECTORY_NAME};
use concur_proto::concur::admin::v1::{NodeStatus, ReplicaStatus, StatusResponse};

/// A quorum that a restart would cost now.
pub(super) struct Outage {
    pub(super) risk: Risk,
    /// Whether the namespace has members that are up, and will get their votes by themselves.
    pub(super) awaits_promotion: bool,
}

pub(super) fn explain_loss(loss: QuorumLoss, view: &ClusterView) -> Outage {
    let joining = view.namespace(&loss.namespace).into_iter().flat_map(|listed| &listed.joining);
    let returning = joining.filter(|name| view.node(name).is_some_and(|node| node.is_reachable));
    let returning = Vec::from_iter(returning.map(String::as_str));

    let mut reason = loss.reason;
    if !returning.is_empty() {
        reason += &format!("; {} will vote after keeping up with its writes for a while, which can take minutes", returning.join(", "));
    }
    Outage { risk: Risk { consent: Consent::Outage(loss.namespace), reason }, awaits_promotion: !returning.is_empty() }
}

/// One risk for each group that has no quorum during one of the plan's restarts.
pub(super) fn find_certain_outages(plan: &RolloutPlan, view: &ClusterView, apply: &Plan) -> Vec<Risk> {
    let node_count = view.nodes.len();
    let mut view = view.clone();
    for node in &mut view.nodes {
        node.rebuilding.clear();
    }
    // A restart waits for the members that are about to vote.
    for listed in &mut view.namespaces {
        listed.voters.retain(|voter| !listed.replaced_voters.contains(voter));
        listed.voters.append(&mut listed.joining);
    }
    if plan.has_action(Action::PrepareRetirement) {
        anticipate(&mut view, &apply.before_retirement());
    }
    let status = healthy_status(&view);

    // A group that has every node may take the new ones before the restarts.
    let may_grow = |name: &str| {
        let listed = view.namespaces.iter().find(|listed| listed.name == name);
        plan.has_action(Action::Add) && listed.is_none_or(|listed| listed.voters.len() == node_count)
    };
    let is_restart = |action| matches!(action, Action::Restart | Action::Retire);

    let mut risks: Vec<Risk> = Vec::new();
    for node in plan.steps.iter().filter(|step| is_restart(step.action)).flat_map(|step| &step.nodes) {
        for loss in quorum_losses(&status, &view, node, concur::find) {
            if may_grow(&loss.namespace) {
                continue;
            }
            let consent = Consent::Outage(loss.namespace);
            if risks.iter().all(|risk| risk.consent != consent) {
                risks.push(Risk { consent, reason: loss.reason });
            }
        }
    }
    risks
}

/// Gives the namespaces the voters that they have after `preparation`, and adds those voters that have yet to join. All shards of a route
/// get the voters of its weakest one.
fn anticipate(view: &mut ClusterView, preparation: &Plan) {
    for change in &preparation.changes {
        let Some(after) = &change.after else { continue };
        let names = match &change.subject {
            Subject::Namespace(name) => vec![name.clone()],
            Subject::Route { keyspace, prefix } => {
                let route = view.keyspace(keyspace).and_then(|keyspace| keyspace.route(prefix));
                route.map(|route| route.shards.clone()).unwrap_or_default()
            }
            _ => continue,
        };

        for listed in view.namespaces.iter_mut().filter(|listed| names.contains(&listed.name)) {
            listed.voters = after.voters.iter().map(|voter| voter.name.clone()).collect();
            listed.weights = after.voters.iter().map(|voter| (voter.name.clone(), voter.weight)).collect();
            listed.quorums = after.quorums;
            listed.strategy.clone_from(&after.strategy);
        }
        for voter in &after.voters {
            // The forecast reads only a node's name and region.
            if let Some(mut node) = view.nodes.first().cloned().filter(|_| view.node(&voter.name).is_none()) {
                node.name.clone_from(&voter.name);
                node.region.clone_from(&voter.region);
                view.nodes.push(node);
            }
        }
    }
}

/// The reports of nodes whose copies are all up to date.
fn healthy_status(view: &ClusterView) -> StatusResponse {
    let report_of = |name: &String| {
        let namespaces = view.namespaces.iter().filter(|listed| listed.voters.contains(name)).map(|listed| listed.name.as_str());
        let replicas = namespaces.chain([DIRECTORY_NAME]).map(|name| ReplicaStatus { namespace: name.into(), ..ReplicaStatus::default() });
        NodeStatus { name: name.clone(), replicas: replicas.collect(), ..NodeStatus::default() }
    };
    StatusResponse { nodes: view.nodes.iter().map(|node| report_of(&node.name)).collect(), ..StatusResponse::default() }
}
