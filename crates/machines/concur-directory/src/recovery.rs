//! The recovery planner turns what the nodes report into the steps that make a cluster healthy again. It is a pure function, which
//! `concur recover` and the simulator share, and each step is an ordinary request.
//!
//! A plan assumes that the *silent* nodes are lost, which only an operator can know. It follows from the present state alone, so a new
//! plan continues an interrupted one. `survey` judges the quorums, and `lost_nodes` decides what becomes of the silent nodes.
//!
//! `directory` replaces a directory that has lost its quorum, and `succession` replaces a namespace. `growth` has the rules for the
//! shards of a growing route. `admin/recovery` in `concur-client` carries out a plan.

pub(crate) mod directory;
mod growth;
mod lost_nodes;
mod plan;
pub(crate) mod succession;
mod survey;

pub use plan::{NamespaceAction, NamespaceRecovery, RecoveryPlan, RecoveryStep};
pub use succession::GrowthRole;
pub use survey::{NodeReport, QuorumState, RecoverySurvey, ReplicaReport};

use crate::{DIRECTORY_NAME, GrowthStage, GrowthView, NamespaceView, SuccessionView};

/// The gRPC metadata with which a starting node says that it may have data, so that it does not count as silent.
pub const OPENING_DATA_KEY: &str = "concur-opening-data";
/// The gRPC metadata with which any starting node refuses a call, so that a client chooses another.
pub const STARTING_KEY: &str = "concur-starting";

/// Plans the recovery of a cluster.
pub fn plan_recovery(survey: &RecoverySurvey) -> RecoveryPlan {
    let nodes = survey.known_nodes().into_iter().cloned();
    let (silent_nodes, responding_nodes) = nodes.partition(|node| survey.is_silent(node));
    let mut plan = RecoveryPlan { responding_nodes, silent_nodes, ..RecoveryPlan::default() };
    if survey.view.has_directory {
        plan_directory(survey, &mut plan);
    }

    // An open cluster accepts no other request until its primary namespace serves.
    // A parent's recovery may cancel its growth, which removes the children without a quorum of theirs. So the parents come last.
    let is_cancelled = |name: &str| growth_of_child(survey, name).is_some_and(|growth| growth.stage == GrowthStage::Cancelling);
    // No key depends on a parent whose children are open, so a lost one is removed instead of restored.
    let is_dispensable = |name: &str| is_cancelled(name) || (survey.view.is_superseded_parent(name) && !has_copy(survey, name));
    let mut namespaces = Vec::from_iter(survey.live_namespaces().filter(|namespace| !is_dispensable(&namespace.name)));
    namespaces.sort_by_key(|namespace| (!namespace.is_primary, growths(survey).any(|growth| growth.parents.contains(&namespace.name))));
    let mut is_blocked = false;
    for namespace in namespaces {
        let (recovery, step) = plan_namespace(survey, namespace);
        plan.steps.extend(step.filter(|_| !is_blocked));
        is_blocked |= recovery.action == NamespaceAction::RecoverOffline
            || (namespace.is_primary && !namespace.is_protected && recovery.action == NamespaceAction::Restore);
        plan.command = plan.command.take().or_else(|| recovery.action.command(namespace));
        plan.torn_scopes.extend(namespace.txn_scope.clone().filter(|_| recovery.action != NamespaceAction::Keep));
        if recovery.action == NamespaceAction::Recover
            && survey.view.has_continued_without(namespace, &survey.epoch_voters(&namespace.name))
        {
            plan.lost_tie_breaks.insert(namespace.name.clone());
        }
        plan.namespaces.push(recovery);
    }

    // A restore under a free name has no namespace yet.
    let unlisted = pending_orders(survey).filter(|order| !is_blocked && survey.live_namespaces().all(|it| it.name != order.namespace));
    plan.steps.extend(unlisted.filter_map(|order| plan_withdrawal(survey, order)));

    // A namespace's members are known only once its earlier order has ended.
    let has_earlier_order = survey.live_namespaces().any(|namespace| survey.view.succession(&namespace.name).is_some());
    if !is_blocked && !has_earlier_order {
        lost_nodes::plan_lost_nodes(survey, &mut plan);
    }

    if let Some(reason) = describe_lost_disks(survey).or_else(|| describe_cut_off_nodes(survey)) {
        plan.refuse(reason);
    } else if let Some(reason) = describe_undecided_quorum(survey, &plan) {
        // A namespace may be waiting for the directory's recovery.
        plan.steps.retain(RecoveryStep::is_for_directory);
        if plan.steps.is_empty() || survey.quorum_state(DIRECTORY_NAME) == QuorumState::Possible {
            plan.refuse(reason);
        }
    }
    plan
}

fn plan_directory(survey: &RecoverySurvey, plan: &mut RecoveryPlan) {
    let action = NamespaceAction::of(survey.quorum_state(DIRECTORY_NAME));
    let survivor = survey.best_replica(DIRECTORY_NAME).map(|(node, _)| node.clone());
    plan.namespaces.push(NamespaceRecovery { name: DIRECTORY_NAME.into(), action, survivor, revision: None });

    let is_lost = action == NamespaceAction::Recover;
    if is_lost {
        plan.steps.push(RecoveryStep::RecoverDirectory);
    } else {
        plan.steps.extend(survey.superseded_nodes().map(|node| RecoveryStep::SwitchDirectory { node: node.clone() }));
    }
    if is_lost || survey.is_directory_paused {
        plan.steps.push(RecoveryStep::ResumeDirectory);
    }
}

fn plan_namespace(survey: &RecoverySurvey, namespace: &NamespaceView) -> (NamespaceRecovery, Option<RecoveryStep>) {
    let name = namespace.name.clone();
    let best = survey.best_replica(&name);
    let mut recovery = NamespaceRecovery {
        name: name.clone(),
        action: NamespaceAction::of(survey.quorum_state(&name)),
        survivor: best.map(|(node, _)| node).or_else(|| survey.stopped_copy(namespace)).cloned(),
        revision: best.map(|(_, replica)| replica.revision),
    };

    if let Some(order) = pending_orders(survey).find(|order| order.namespace == name) {
        let step = plan_withdrawal(survey, order).unwrap_or(RecoveryStep::AwaitOrder { name, id: order.id });
        return (NamespaceRecovery { action: NamespaceAction::Recover, ..recovery }, Some(step));
    }
    if recovery.action != NamespaceAction::Recover {
        return (recovery, None);
    }

    let Some(survivor) = &recovery.survivor else {
        if can_import_again(survey, &name) {
            return (recovery, Some(RecoveryStep::RecoverNamespace { name, id: namespace.id, epoch: namespace.epoch, source: None }));
        }
        return (NamespaceRecovery { action: NamespaceAction::Restore, ..recovery }, None);
    };
    if namespace.is_primary && !survey.view.has_directory {
        recovery.action = NamespaceAction::RecoverOffline;
        return (recovery, None);
    }

    // The directory compares the members' whole logs. But it may have missed a move, and prefers an empty learner to a former copy.
    let is_member = namespace.voters.contains(survivor) || namespace.learners.contains(survivor);
    let has_learner = namespace.learners.iter().any(|node| !survey.is_silent(node));
    let source = (!is_member && (best.is_some() || has_learner)).then(|| survivor.clone());
    let step = RecoveryStep::RecoverNamespace { name, id: namespace.id, epoch: namespace.epoch, source };
    (recovery, Some(step))
}

fn growths(survey: &RecoverySurvey) -> impl Iterator<Item = &GrowthView> {
    survey.view.keyspaces.iter().flat_map(|keyspace| &keyspace.routes).filter_map(|route| route.growth.as_ref())
}

/// Whether a shard can get its keys from its parent. A closed one has no backup, so it also waits for the restore of a lost parent.
fn can_import_again(survey: &RecoverySurvey, name: &str) -> bool {
    let Some(growth) = growth_of_child(survey, name) else { return false };
    let mut children = growth.children.iter().zip(growth.parents.iter().cycle()).enumerate();
    children.any(|(index, (child, parent))| child == name && (has_copy(survey, parent) || !growth.is_child_open(index)))
}

fn has_copy(survey: &RecoverySurvey, name: &str) -> bool {
    let listed = survey.live_namespaces().find(|namespace| namespace.name == name);
    listed.is_some_and(|namespace| survey.best_replica(name).is_some() || survey.stopped_copy(namespace).is_some())
}

/// The growth in which a shard is a child.
fn growth_of_child<'a>(survey: &'a RecoverySurvey, name: &str) -> Option<&'a GrowthView> {
    growths(survey).find(|growth| growth.children.iter().any(|child| child == name))
}

/// The recoveries and restores that are under way. A recovery of the directory drops them.
fn pending_orders(survey: &RecoverySurvey) -> impl Iterator<Item = &SuccessionView> {
    survey.view.successions.iter().filter(|_| survey.quorum_state(DIRECTORY_NAME) != QuorumState::Lost)
}

fn plan_withdrawal(survey: &RecoverySurvey, order: &SuccessionView) -> Option<RecoveryStep> {
    let is_stuck = order.has_failed || order.survivors.iter().chain(&order.voters).any(|node| survey.is_silent(node));
    is_stuck.then(|| RecoveryStep::WithdrawOrder { name: order.namespace.clone(), id: order.id })
}

fn describe_lost_disks(survey: &RecoverySurvey) -> Option<String> {
    let nodes = Vec::from_iter(survey.reports.keys().map(String::as_str).filter(|node| survey.has_lost_disk(node)));
    (!nodes.is_empty()).then(|| {
        format!(
            "some nodes run without their data directories, and have no vote: {}. Their open files may be the last copy, so run \
             `concur backup save rescued --allow-stale`, and then stop them. After the recovery, restore a namespace only if its \
             revision in that backup exceeds the one in the plan",
            nodes.join(", ")
        )
    })
}

fn describe_cut_off_nodes(survey: &RecoverySurvey) -> Option<String> {
    // A recovery would ignore these nodes' copies, which may be the most advanced.
    let cut_off = survey.view.nodes.iter().filter(|node| !node.is_reachable && !survey.is_silent(&node.name));
    let cut_off = Vec::from_iter(cut_off.map(|node| node.name.as_str()));
    (!cut_off.is_empty()).then(|| {
        format!(
            "some nodes are running, but are not connected to the others: {}. Wait if they are starting, repair the network, or stop \
             the nodes that you give up; `concur status` shows whether one is rejected",
            cut_off.join(", ")
        )
    })
}

fn describe_undecided_quorum(survey: &RecoverySurvey, plan: &RecoveryPlan) -> Option<String> {
    let undecided = plan.namespaces.iter().find(|namespace| namespace.action == NamespaceAction::Wait)?;
    survey.check_quorum_lost(&undecided.name).err()
}
