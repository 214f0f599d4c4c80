//! [`Goal`] says from a listing of the directory how far an operation has come. Servers and clients evaluate it alike.

use crate::keyspace::growth_view::growth_progress;
use crate::{ClusterView, NamespaceState, NamespaceView, NodeState, NodeView};
use concur_base::GroupId;

/// The number of namespaces whose reasons a message lists.
const REASONS_MAX: usize = 4;

/// The state in which an operation is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Goal<'a> {
    /// Every node has joined, no namespace is starting or moving, and the directory has its voters. A new cluster has also agreed on its
    /// first feature level and, if it has a list of nodes, has founded its directory. A node that has joined the directory may be down.
    Settled,
    /// An added node has started.
    NodeJoined(&'a str),
    /// A node whose disk was lost has started, and votes again in each of its namespaces that has a quorum.
    NodeRebuilt(&'a str),
    /// A draining node is a member of no namespace and, if it is reachable, has deleted its copies. A leaving one has left.
    NodeEvacuated(&'a str),
    /// The directory has a quorum, and lists the namespace.
    NamespaceListed(&'a str),
    /// A new namespace serves clients.
    NamespaceStarted(&'a str),
    /// The namespace has the specified members, and its former holders outside its rule have scrubbed their files.
    NamespacePlaced {
        /// Its name.
        name: &'a str,
        /// The [`placement_id`](NamespaceView::placement_id) in the request's reply. With it, the goal fails if the order is replaced.
        placement_id: Option<u64>,
    },
    /// A recovered or restored namespace serves clients, and has the voters that its order named.
    NamespaceReplaced {
        /// Its name.
        name: &'a str,
        /// Its [new id](crate::SuccessionView::id).
        id: GroupId,
    },
    /// A store has joined its transaction scope, or has left it and finished its transactions.
    TxnScopeApplied(&'a str),
    /// The reachable nodes have deleted a namespace's released copies.
    CopiesReleased(&'a str),
    /// A removed namespace is deleted, and scrubbed by every holder that can scrub.
    NamespaceErased {
        /// Its name.
        name: &'a str,
        /// Its id, since the name can be used again.
        id: GroupId,
        /// Whether unreachable holders are left out.
        force: bool,
    },
    /// Every node that can scrub has done so for the erasure with this id. The others keep their orders.
    KeysScrubbed(u64),
    /// A store's erasures with a deadline are purged and scrubbed, up to one of them.
    ErasuresFinished {
        /// The store's id.
        id: GroupId,
        /// The [number](crate::ErasureBacklog) of that erasure.
        number: u64,
    },
    /// The keyspace is listed, every shard has confirmed the state of its route, and the removed routes are gone.
    KeyspaceReady(&'a str),
    /// The keyspace is ready, and its shards have the specified members.
    KeyspaceSettled(&'a str),
    /// The holders have deleted the keyspace's removed shards.
    KeyspaceRemoved(&'a str),
    /// All new shards of a growth are open. This is the namespace of one of them.
    RouteGrown(&'a str),
}

/// The state of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// It has reached its goal.
    Done,
    /// It is in progress, and waits for this reason.
    Waiting(String),
    /// It cannot finish without the operator, for this reason.
    Failed(String),
}

impl Goal<'_> {
    /// How far the cluster is from this goal.
    pub fn progress(self, view: &ClusterView) -> Progress {
        if let Some(reason) = view.directory_outage() {
            return Progress::Waiting(reason);
        }
        match self {
            Self::Settled => settling_progress(view),
            Self::NodeJoined(name) | Self::NodeRebuilt(name) => match view.node(name) {
                None => Progress::Failed(format!("another command has removed {name}")),
                Some(node) if !node.has_joined => Progress::Waiting(node_wait(node)),
                Some(node) if matches!(self, Self::NodeRebuilt(_)) => rebuild_progress(view, node),
                Some(_) => Progress::Done,
            },
            Self::NodeEvacuated(name) => view.node(name).map_or(Progress::Done, |node| evacuation_progress(view, node)),
            Self::NamespaceListed(name) | Self::NamespaceStarted(name) | Self::NamespacePlaced { name, .. } => {
                match (self, view.namespace(name).filter(|namespace| namespace.state != NamespaceState::Erasing)) {
                    (_, None) => Progress::Failed(format!("another command has removed {name}")),
                    (Self::NamespacePlaced { placement_id: Some(id), .. }, Some(namespace)) if id != namespace.placement_id => {
                        Progress::Failed(format!("another command has withdrawn or replaced the change of {name}"))
                    }
                    (Self::NamespacePlaced { .. }, Some(namespace)) => move_progress(view, namespace),
                    (Self::NamespaceStarted(_), Some(namespace)) if namespace.state == NamespaceState::Creating => {
                        waiting(format!("starting {name} on {}", namespace.voters.join(", ")), [namespace])
                    }
                    _ => Progress::Done,
                }
            }
            Self::NamespaceErased { name, id, force } => removal_progress(view, name, id, force),
            Self::NamespaceReplaced { name, id } => succession_progress(view, name, id),
            Self::TxnScopeApplied(name) => match view.namespace(name).filter(|namespace| namespace.is_txn_scope_pending) {
                Some(NamespaceView { outage: Some(outage), .. }) => Progress::Waiting(outage.message.clone()),
                Some(NamespaceView { txn_scope: Some(scope), .. }) => Progress::Waiting(format!("{name} is joining the scope {scope}")),
                Some(_) => {
                    Progress::Waiting(format!("{name} waits until every namespace has finished its transactions; see `concur txn list`"))
                }
                None => Goal::NamespaceListed(name).progress(view),
            },
            Self::CopiesReleased(name) => {
                let mut leavers = view.namespace(name).into_iter().flat_map(|namespace| &namespace.leavers);
                let awaited = leavers.find(|node| view.node(node).is_some_and(|node| node.is_reachable));
                awaited.map_or(Progress::Done, |node| Progress::Waiting(format!("{node} is deleting its former copy")))
            }
            Self::KeysScrubbed(id) => scrub_progress(view, id),
            Self::ErasuresFinished { id, number } => backlog_progress(view, id, number),
            Self::RouteGrown(child) => growth_progress(view, child),
            Self::KeyspaceReady(name) => keyspace_progress(view, name),
            Self::KeyspaceSettled(name) => match keyspace_progress(view, name) {
                Progress::Done => shards_progress(
                    "move",
                    shards_of(view, name).filter(|shard| !is_removed(shard)).map(|shard| move_progress(view, shard)),
                ),
                progress => progress,
            },
            Self::KeyspaceRemoved(name) => {
                let erasure =
                    |shard: &NamespaceView| removal_progress(view, &shard.name, shard.id, shard.state == NamespaceState::Abandoned);
                shards_progress("erase", shards_of(view, name).filter(|shard| is_removed(shard)).map(erasure))
            }
        }
    }

    /// A sentence that says how to withdraw the operation, or why that is impossible.
    pub fn withdrawal(self, view: &ClusterView) -> Option<String> {
        let command = match self {
            Self::Settled | Self::NamespaceListed(_) | Self::TxnScopeApplied(_) | Self::KeyspaceReady(_) | Self::KeyspaceSettled(_) => {
                return None;
            }
            Self::NodeRebuilt(name) => {
                return (!view.node(name)?.has_joined).then(|| format!("To withdraw it, start {name} with its old data directory"));
            }
            Self::NodeJoined(name) | Self::NodeEvacuated(name) => match view.node(name)? {
                NodeView { state: NodeState::Leaving, withdrawal: None, .. } => {
                    return Some(format!("It cannot be withdrawn, because {name} may already have been told to stop"));
                }
                node => node.withdrawal.as_ref()?,
            },
            Self::NamespacePlaced { name, placement_id: Some(id) } if view.namespace(name)?.placement_id != id => return None,
            Self::NamespaceStarted(name) | Self::NamespacePlaced { name, .. } => view.namespace(name)?.withdrawal.as_ref()?,
            Self::NamespaceReplaced { name, id } => {
                return (view.succession(name)?.id == id).then(|| format!("To withdraw it, run `concur namespace cancel {name}`"));
            }
            Self::RouteGrown(_) => return Some("Until the new shards take over, the old number of shards withdraws it".into()),
            Self::ErasuresFinished { .. } => return Some("It cannot be withdrawn, because the keys are deleted".into()),
            Self::NamespaceErased { .. } | Self::CopiesReleased(_) | Self::KeysScrubbed(_) | Self::KeyspaceRemoved(_) => {
                return Some("It cannot be withdrawn, because the holders delete the data at once".into());
            }
        };
        Some(format!("To withdraw it, run `{command}`"))
    }
}

fn settling_progress(view: &ClusterView) -> Progress {
    let missing_nodes: Vec<String> = view.nodes.iter().filter(|node| !node.has_joined).filter_map(NodeView::wait_line).collect();
    let is_changing = |namespace: &&NamespaceView| matches!(namespace.state, NamespaceState::Creating | NamespaceState::Moving);
    match view.moves.len() + view.successions.len() + view.namespaces.iter().filter(is_changing).count() {
        _ if !missing_nodes.is_empty() => Progress::Waiting(missing_nodes.join("; ")),
        0 => view.directory_change.clone().or_else(|| bootstrap_wait(view)).map_or(Progress::Done, Progress::Waiting),
        count => waiting(format!("moves left: {count}"), &view.namespaces),
    }
}

/// The step that a new cluster has yet to take by itself, although it already serves clients.
fn bootstrap_wait(view: &ClusterView) -> Option<String> {
    // A tenant's listing lacks the primary namespace, which would show that the directory knows the list.
    let is_partial = view.has_directory && !view.nodes.is_empty() && !view.namespaces.iter().any(|namespace| namespace.is_primary);
    if view.is_node_list_starting() && !is_partial {
        return Some("the cluster is founding its directory".into());
    }

    // Founders begin at level 0, and raise it once they have heard from each other. Earlier releases list no levels.
    if view.feature_level == 0 {
        return None;
    }
    let is_reachable = |name: &String| view.node(name).is_some_and(|node| node.is_reachable);
    let awaits_level = |namespace: &&NamespaceView| {
        namespace.feature_level == 0 && namespace.outage.is_none() && namespace.voters.iter().chain(&namespace.learners).all(is_reachable)
    };
    let namespace = view.serving_namespaces().find(awaits_level)?;
    Some(format!("the members of {} have yet to agree on a feature level; if that lasts, upgrade them all", namespace.name))
}

fn rebuild_progress(view: &ClusterView, node: &NodeView) -> Progress {
    let namespaces = || node.rebuilding.iter().filter_map(|name| view.namespace(name)).filter(|namespace| namespace.outage.is_none());
    match namespaces().count() {
        0 => Progress::Done,
        count => waiting(format!("namespaces left to rebuild on {}: {count}", node.name), namespaces()),
    }
}

fn evacuation_progress(view: &ClusterView, node: &NodeView) -> Progress {
    let name = &node.name;
    let (stranded, count) = (view.stranded_namespaces(name), node.namespaces.len());
    let has_copies = view.namespaces.iter().any(|namespace| namespace.leavers.contains(name));
    match node.state {
        NodeState::Active => Progress::Failed(format!("another command has made {name} active again")),
        _ if count > stranded.len() => {
            waiting(format!("namespaces left on {name}: {count}"), node.namespaces.iter().filter_map(|name| view.namespace(name)))
        }
        _ if count > 0 => Progress::Failed(format!("{name} is not empty:\n{}", stranded.join("\n"))),
        _ if has_copies && node.is_reachable => Progress::Waiting(format!("{name} is erasing its copies")),
        NodeState::Leaving => Progress::Waiting(node_wait(node)),
        // The operator may stop a drained node, which must not cost the directory a vote that another node can take.
        NodeState::Draining => view.directory_change.clone().filter(|_| node.is_directory_voter).map_or(Progress::Done, Progress::Waiting),
    }
}

fn move_progress(view: &ClusterView, namespace: &NamespaceView) -> Progress {
    let NamespaceView { name, voters, target, .. } = namespace;
    let has_moves = !target.is_empty() || view.moves.iter().any(|planned_move| planned_move.id == namespace.id);
    match (&namespace.blocked, &namespace.outage) {
        (Some(reason), _) if !has_moves && namespace.is_rule_enforced => Progress::Failed(format!("{name} cannot move: {reason}")),
        _ if view.is_settled(name) && namespace.is_rule_enforced => Progress::Done,
        (_, Some(outage)) if outage.is_data_lost => Progress::Failed(outage.message.clone()),
        _ if !has_moves => waiting(format!("{name} has the voters {}", voters.join(", ")), [namespace]),
        _ => {
            let target = if target.is_empty() { String::new() } else { format!(" to {}", target.join(", ")) };
            waiting(format!("moving {name} from {}{target}", voters.join(", ")), [namespace])
        }
    }
}

fn succession_progress(view: &ClusterView, name: &str, id: GroupId) -> Progress {
    match (view.succession(name).filter(|succession| succession.id == id), view.namespace(name).filter(|namespace| namespace.id == id)) {
        (Some(succession), _) if succession.has_failed => Progress::Failed(succession.waiting.clone()),
        (Some(succession), _) => Progress::Waiting(succession.waiting.clone()),
        (None, None) => Progress::Failed(format!("another command has withdrawn the order, or replaced {name}")),
        (None, Some(namespace)) if namespace.state == NamespaceState::Moving && !namespace.target.is_empty() => {
            waiting(format!("{name} is getting the voters {}", namespace.target.join(", ")), [namespace])
        }
        // The order has warned of missing voters, so the planner's complaint is left out.
        (None, Some(NamespaceView { state: NamespaceState::Creating, waiting: Some(reason), .. })) => {
            Progress::Waiting(format!("starting {name}: {reason}"))
        }
        (None, Some(_)) => Goal::NamespaceStarted(name).progress(view),
    }
}

fn removal_progress(view: &ClusterView, name: &str, id: GroupId, force: bool) -> Progress {
    let holders = view.namespaces.iter().filter(|namespace| namespace.id == id).flat_map(|namespace| &namespace.leavers);
    let (mut awaited, unreachable): (Vec<_>, Vec<_>) =
        holders.cloned().partition(|name| view.node(name).is_some_and(|node| node.is_reachable));
    let scrubbing = view.nodes.iter().filter(|node| node.unscrubbed.contains(&id) && view.scrub_obstacle(&node.name).is_none());
    awaited.extend(scrubbing.map(|node| node.name.clone()));
    awaited.sort_unstable();
    match unreachable.join(", ") {
        nodes if !force && !nodes.is_empty() => Progress::Waiting(format!(
            "{name} is still on unreachable nodes: {nodes}; `concur namespace remove {name} --force` frees its name"
        )),
        _ if awaited.is_empty() => Progress::Done,
        _ => Progress::Waiting(format!("erasing {name} on {}", awaited.join(", "))),
    }
}

fn backlog_progress(view: &ClusterView, id: GroupId, number: u64) -> Progress {
    let backlog = view.erasure_backlogs.iter().find(|backlog| backlog.namespace_id == id && backlog.first_number <= number);
    backlog.map_or(Progress::Done, |backlog| Progress::Waiting(backlog.wait_reason(view)))
}

fn scrub_progress(view: &ClusterView, id: u64) -> Progress {
    let Some(erasure) = view.erasures.iter().find(|erasure| erasure.id == id) else { return Progress::Done };
    let scrubbing: Vec<_> = erasure.awaited.iter().filter(|node| view.scrub_obstacle(node).is_none()).cloned().collect();
    let name = &erasure.namespace;
    let keeps_copy = |node: &String| view.namespace(name).is_some_and(|namespace| namespace.former_holders.contains(node));
    if erasure.awaited.iter().any(keeps_copy) {
        return Progress::Failed(format!(
            "the former copies of {name} may have the keys; they are scrubbed after `concur namespace release {name}`"
        ));
    }
    match view.namespace(&erasure.namespace).and_then(|namespace| namespace.outage.as_ref()) {
        Some(outage) => Progress::Waiting(outage.message.clone()),
        None if erasure.awaited.is_empty() => Progress::Waiting("waiting for the leader's report".into()),
        None if scrubbing.is_empty() => Progress::Done,
        None => Progress::Waiting(format!("scrubbing the files of {}", scrubbing.join(", "))),
    }
}

fn keyspace_progress(view: &ClusterView, name: &str) -> Progress {
    let Some(keyspace) = view.keyspace(name) else { return Progress::Waiting(format!("the directory does not list the keyspace {name}")) };
    let (ready_count, count) = (keyspace.routes.iter().map(|route| route.ready_count as usize).sum::<usize>(), keyspace.shards().count());
    let summary = match keyspace.routes.iter().any(|route| route.is_removing) {
        true => "the removed route is finishing its transactions; see `concur txn list`".into(),
        false if ready_count == count => return Progress::Done,
        false => format!("{ready_count} of {count} shards are ready"),
    };
    let outage = shards_of(view, name).find_map(|shard| Some(shard.outage.as_ref()?.message.clone()));
    let missing = || keyspace.shards().find(|shard| view.namespace(shard).is_none()).map(|shard| format!("{shard} is not restored yet"));
    Progress::Waiting(outage.or_else(missing).into_iter().fold(summary, |summary, reason| format!("{summary}; {reason}")))
}

/// A keyspace's shards, including those that are being erased.
fn shards_of<'a>(view: &'a ClusterView, name: &str) -> impl Iterator<Item = &'a NamespaceView> {
    view.namespaces.iter().filter(move |namespace| crate::keyspace_of_shard(&namespace.name) == Some(name))
}

fn is_removed(namespace: &NamespaceView) -> bool {
    matches!(namespace.state, NamespaceState::Erasing | NamespaceState::Abandoned)
}

/// The first failure of a shard, or else the number of waiting shards with one's reason.
fn shards_progress(verb: &str, shards: impl Iterator<Item = Progress>) -> Progress {
    let mut reasons = Vec::new();
    for progress in shards {
        match progress {
            Progress::Done => {}
            Progress::Waiting(reason) => reasons.push(reason),
            Progress::Failed(_) => return progress,
        }
    }
    reasons.first().map_or(Progress::Done, |reason| Progress::Waiting(format!("shards left to {verb}: {}; {reason}", reasons.len())))
}

fn node_wait(node: &NodeView) -> String {
    format!("waiting for {}: {}", node.name, node.waiting.as_deref().unwrap_or(node.state.as_str()))
}

/// A summary, followed by the reasons why these namespaces wait. Faults and moves in progress precede the moves that queue behind them.
fn waiting<'a>(summary: String, namespaces: impl IntoIterator<Item = &'a NamespaceView>) -> Progress {
    let mut namespaces = Vec::from_iter(namespaces);
    namespaces.sort_by_key(|namespace| (namespace.outage.is_none(), namespace.target.is_empty()));
    let reason = |NamespaceView { name, blocked, waiting, outage, .. }: &NamespaceView| match (blocked, waiting, outage) {
        (_, Some(_), Some(outage)) => Some(outage.message.clone()),
        (Some(reason), ..) => Some(format!("{name} cannot move: {reason}")),
        (None, reason, _) => reason.as_ref().map(|reason| format!("{name} waits: {reason}")),
    };
    let mut reasons = namespaces.into_iter().filter_map(reason);
    let message = reasons.by_ref().take(REASONS_MAX).fold(summary, |message, reason| format!("{message}; {reason}"));
    Progress::Waiting(if reasons.next().is_some() { format!("{message}; `concur namespace list` shows the others") } else { message })
}
