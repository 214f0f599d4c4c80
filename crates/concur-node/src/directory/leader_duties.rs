//! The duties of a group's leader, or acting leader: it reports its configuration to the directory, and proposes the next change. The
//! directory's own leader also runs the planner.
//!
//! The local copy of the directory only shows whether there is work. Each step is decided on a linearizable read that follows the epoch for
//! which it is computed, and its change fails in any other epoch.

use super::agent::describe;
use super::{DirectoryContext, directory_id};
use crate::control::LocalGroup;
use crate::handle::TokenRequest;
use bytes::Bytes;
use concur_core::{ReadToken, Wire};
use concur_directory::{Availability, Command, Directory, Lifecycle, NodeState, next_change, next_directory_change, plan_step};
use concur_peers::{Change, Outcome};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// A group that this node leads.
pub(super) struct LeaderView {
    pub(super) group: LocalGroup,
    pub(super) availability: Arc<Availability>,
    /// The nodes to which this one is connected, and itself.
    pub(super) reachable: Arc<BTreeSet<String>>,
    pub(super) voters_changed_at: Option<Instant>,
}

enum Step {
    /// Execute these commands in the group, and report its configuration.
    Report(Vec<Bytes>),
    Change(Change),
    /// Change the directory.
    Execute(Box<Command>),
}

pub(super) fn has_work(directory: &Directory, view: &LeaderView) -> bool {
    !next_steps(directory, view).is_empty()
}

pub(super) async fn run_step(context: Arc<DirectoryContext>, view: LeaderView) -> Result<(), String> {
    let directory = context.read().await.map_err(|error| format!("cannot read the directory: {error}"))?;
    let mut result = Ok(());
    for step in next_steps(&directory, &view) {
        let step_result = match step {
            Step::Report(commands) => report(&context, &view.group, commands).await,
            Step::Change(change) => propose_change(&context, &view.group, change).await,
            Step::Execute(command) => context.execute(*command, None).await.map_err(|error| describe("record a plan", &error)),
        };
        result = result.and(step_result);
    }
    result
}

fn next_steps(directory: &Directory, view: &LeaderView) -> Vec<Step> {
    let (id, configuration) = (view.group.entry.id, &view.group.configuration);
    if id == directory_id() {
        let has_left = |name: &&String| configuration.member_by_name(name).is_none() && directory.namespaces_on(name).next().is_none();
        let leaving_nodes = directory.nodes.iter().filter(|(_, node)| node.state == NodeState::Leaving).map(|(name, _)| name);
        let forgetting = leaving_nodes.filter(has_left).map(|name| Command::ForgetNode { name: name.clone() });
        let placing = plan_step(directory, &view.availability).map(|planned_move| Command::Place {
            id: planned_move.id,
            generation: directory.namespaces[&planned_move.id].generation,
            target: planned_move.target,
        });
        let change = next_directory_change(directory, configuration, &view.reachable, &view.availability.absent);
        return forgetting.chain(placing).map(Box::new).map(Step::Execute).chain(change.map(Step::Change)).collect();
    }
    let Some(namespace) = directory.namespaces.get(&id).filter(|namespace| namespace.is_live()) else { return Vec::new() };
    let is_pausing = view.voters_changed_at.is_some_and(|at| at.elapsed() < namespace.spec.settings.move_interval());
    let step = match &namespace.lifecycle {
        Lifecycle::Creating(commands) => Some(Step::Report(commands.clone())),
        _ if configuration.epoch > namespace.configuration.epoch => Some(Step::Report(Vec::new())),
        _ if configuration.epoch < namespace.configuration.epoch => None,
        _ => next_change(directory, namespace, &view.reachable)
            .filter(|change| !is_pausing || !matches!(change, Change::Replace { .. } | Change::Remove { .. }))
            .map(Step::Change),
    };
    step.into_iter().collect()
}

async fn report(context: &DirectoryContext, group: &LocalGroup, commands: Vec<Bytes>) -> Result<(), String> {
    let (handle, name) = (group.entry.any_handle(), &group.entry.name);
    for body in commands {
        let result = handle.with_token(ReadToken::default(), TokenRequest::Write { session: None, body }, context.timeout()).await;
        result.map_err(|error| format!("cannot initialise the namespace {name}: {error}"))?;
    }
    // The report makes the leavers erase their votes. This read proves that a quorum has started the epoch, and no longer needs them.
    handle.probe_quorum(context.timeout()).await.map_err(|error| format!("the namespace {name} has no quorum: {error}"))?;
    context.execute(Command::Report(group.report()), None).await.map_err(|error| describe(&format!("report the members of {name}"), &error))
}

async fn propose_change(context: &DirectoryContext, group: &LocalGroup, change: Change) -> Result<(), String> {
    let failure = |reason: &dyn std::fmt::Display| format!("cannot {change} in {}: {reason}", group.entry.name);
    let reply = group.entry.any_handle().change_in_epoch(group.configuration.epoch, change.clone(), context.timeout()).await;
    match Outcome::from_bytes(&reply.map_err(|error| failure(&error))?.body).map_err(|error| failure(&error))? {
        Outcome::Done(_) => Ok(()),
        Outcome::Refused(error) => Err(failure(&error)),
    }
}
