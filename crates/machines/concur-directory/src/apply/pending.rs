//! Tells an operator's unfinished order from the cluster's own moves, and describes what a namespace waits for.

use super::Subject;
use super::model::Model;
use crate::{ClusterView, Goal, NamespaceState, NamespaceView, Placement, Progress, keyspace_of_shard};

/// Whether a namespace has yet to become what an operator has ordered.
pub(super) fn has_unfinished_order(model: &Model, view: &ClusterView, namespace: &NamespaceView) -> bool {
    let is_erasing = |node: &String| !namespace.former_holders.contains(node) && view.scrub_obstacle(node).is_none();
    if namespace.state == NamespaceState::Creating || !namespace.is_rule_enforced || namespace.outside.iter().any(is_erasing) {
        return true;
    }
    if namespace.ordered_quorums.is_some() || model.directory.is_arbiter_pending(model.namespace(namespace.id)) {
        return true;
    }
    if namespace.is_on_every_node {
        let mut model = model.isolate(namespace.id);
        let voters = model.namespace(namespace.id).voters();
        return model.settle(namespace.id).is_ok() && model.namespace(namespace.id).voters() != voters;
    }

    // The planner's own target, for a repair or for balance, is no operator's order.
    let mut modelled = model.namespace(namespace.id).clone();
    if modelled.spec.placement != Placement::Pinned {
        modelled.target = None;
        modelled.configuration.members.retain(|member| !namespace.replaced_voters.contains(&member.name));
    }
    modelled.configuration.allowed_regions = model.directory.allowed_regions(&modelled.spec.regions).map(Vec::from_iter);
    let is_growing = !namespace.target.is_empty() && namespace.voters.len() != namespace.target.len();
    let replaces_outsider = namespace.voters.iter().any(|voter| namespace.outside.contains(voter));
    is_growing || replaces_outsider || !model.directory.is_placed(&modelled) || is_approaching_needs(model, view, namespace)
}

/// Whether the planner's moves bring a namespace closer to its `survive` or its `lead`. The directory cannot tell whether an operator has
/// just ordered that, or a suitable node has returned.
fn is_approaching_needs(model: &Model, view: &ClusterView, namespace: &NamespaceView) -> bool {
    let modelled = model.namespace(namespace.id);
    let last_move = view.moves.iter().rfind(|planned_move| planned_move.id == namespace.id);
    let Some(final_voters) = last_move.map(|planned_move| &planned_move.target).or(modelled.target.as_ref()) else { return false };
    namespace.follows_geography && model.shortfall(namespace.id, final_voters) < model.shortfall(namespace.id, &modelled.voters())
}

/// Whether a move cannot finish, so that a new placement must replace it instead of waiting.
pub(super) fn is_stuck(model: &Model, namespace: &NamespaceView) -> bool {
    let missing_nodes = model.missing_nodes();
    let needs_missing_node = namespace.target.iter().chain(&namespace.joining).any(|node| missing_nodes.contains(node));
    namespace.state != NamespaceState::Creating && (namespace.blocked.is_some() || needs_missing_node)
}

pub(super) fn is_moving(namespace: &NamespaceView) -> bool {
    !namespace.target.is_empty() || !namespace.joining.is_empty()
}

pub(super) fn describe_wait(view: &ClusterView, namespace: &NamespaceView) -> String {
    let name = &namespace.name;
    if let Some(quorums) = namespace.ordered_quorums {
        let outage = namespace.outage.as_ref().map(|outage| format!("; {}", outage.message)).unwrap_or_default();
        return format!("{name} is changing its quorums ({quorums}){outage}");
    }
    let goal = match namespace.state {
        NamespaceState::Creating => Goal::NamespaceStarted(name),
        _ => Goal::NamespacePlaced { name, placement_id: None },
    };
    match goal.progress(view) {
        Progress::Waiting(reason) | Progress::Failed(reason) => reason,
        Progress::Done => format!("the members of {name} are changing"),
    }
}

/// Why a namespace cannot be reconfigured at all.
pub(super) fn describe_disruption(view: &ClusterView, namespace: &NamespaceView) -> Option<String> {
    let name = &namespace.name;
    let succession = view.succession(name).map(|_| format!("{name} is being recovered or restored; wait for that"));
    succession.or_else(|| namespace.outage.as_ref().map(|outage| outage.message.clone()))
}

/// Why a namespace or a route must not be created: an empty one would hide that a restore has not brought back its data.
pub(super) fn describe_unrestored(view: &ClusterView, subject: &Subject) -> Option<String> {
    let name = subject.name();
    let is_route = matches!(subject, Subject::Route { .. });
    let is_concerned = |missing: &String| if is_route { keyspace_of_shard(missing) == Some(name) } else { missing == name };
    if !view.unrestored.iter().any(is_concerned) {
        return None;
    }

    let flag = if is_route { "--keyspace " } else { "" };
    Some(format!(
        "a restore has not brought back the data of {name}, and it would be created empty. Restore it from a backup that has it, or accept \
         the loss with `concur restore {flag}{name} --accept-gaps`"
    ))
}
