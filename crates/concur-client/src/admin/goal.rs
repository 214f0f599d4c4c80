//! [`Goal`] says from a listing of the directory how far an operation has come.

use crate::directory::{ClusterView, NamespaceState, NamespaceView, NodeState};
use concur_core::GroupId;
use std::collections::BTreeSet;

/// A state for which [`Admin::wait_for`](super::Admin::wait_for) waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Goal<'a> {
    /// Every node has joined, and no namespace is moving.
    Settled,
    /// A draining node has no copy left, or a leaving one has left.
    NodeEvacuated(&'a str),
    /// The directory has a quorum, and lists the namespace.
    NamespaceListed(&'a str),
    /// A new namespace serves clients.
    NamespaceStarted(&'a str),
    /// The namespace has the specified members, and its former holders outside its rule have scrubbed their files.
    NamespacePlaced(&'a str),
    /// A removed namespace is deleted, and scrubbed by every holder that can scrub.
    NamespaceErased {
        /// Its name.
        name: &'a str,
        /// Its id, since the name can be used again.
        id: GroupId,
        /// Whether unreachable holders are left out.
        force: bool,
    },
    /// Every node that can scrub has done so for the [erasure](super::Erasure) with this id. The others keep their orders.
    KeysScrubbed(u64),
}

/// The state of an awaited operation.
pub(crate) enum Progress {
    Done,
    /// It is in progress, as described.
    Pending(String),
    /// It cannot finish without the operator, for this reason.
    Blocked(String),
}

impl Goal<'_> {
    pub(crate) fn progress(self, view: &ClusterView) -> Progress {
        match self {
            Self::Settled => settling_progress(view),
            Self::NodeEvacuated(name) => evacuation_progress(view, name),
            Self::NamespaceListed(name) | Self::NamespaceStarted(name) | Self::NamespacePlaced(name) => {
                match (self, view.namespace(name).filter(|namespace| namespace.state != NamespaceState::Erasing)) {
                    (_, None) => Progress::Blocked(format!("another command has removed {name}")),
                    (Self::NamespacePlaced(_), Some(namespace)) => move_progress(view, namespace),
                    (Self::NamespaceStarted(_), Some(namespace)) if namespace.state == NamespaceState::Creating => {
                        Progress::Pending(format!("starting {name} on {}", namespace.voters.join(", ")))
                    }
                    _ => Progress::Done,
                }
            }
            Self::NamespaceErased { name, id, force } => {
                let holders = view.namespaces.iter().filter(|namespace| namespace.id == id).flat_map(|namespace| &namespace.leavers);
                let holders = holders.filter(|holder| !force || view.node(holder).is_some_and(|node| node.is_reachable));
                let scrubbing = view.nodes.iter().filter(|node| node.unscrubbed.contains(&id) && view.scrub_obstacle(&node.name).is_none());
                let mut awaited: Vec<_> = holders.chain(scrubbing.map(|node| &node.name)).cloned().collect();
                awaited.sort_unstable();
                if awaited.is_empty() { Progress::Done } else { Progress::Pending(format!("erasing {name} on {}", awaited.join(", "))) }
            }
            Self::KeysScrubbed(id) => scrub_progress(view, id),
        }
    }
}

fn settling_progress(view: &ClusterView) -> Progress {
    let absent_nodes: Vec<&str> = view.nodes.iter().filter(|node| !node.has_joined).map(|node| node.name.as_str()).collect();
    let is_changing = |namespace: &&NamespaceView| matches!(namespace.state, NamespaceState::Creating | NamespaceState::Moving);
    match view.moves.len() + view.namespaces.iter().filter(is_changing).count() {
        _ if !absent_nodes.is_empty() => Progress::Pending(format!("waiting for {} to join", absent_nodes.join(", "))),
        0 => Progress::Done,
        count => Progress::Pending(with_delays(format!("moves left: {count}"), &view.namespaces)),
    }
}

fn evacuation_progress(view: &ClusterView, name: &str) -> Progress {
    let Some(node) = view.node(name) else { return Progress::Done };
    let (stranded, count) = (view.stranded_namespaces(name), node.namespaces.len());
    let has_copies = view.namespaces.iter().any(|namespace| namespace.leavers.contains(&node.name));
    match node.state {
        NodeState::Active => Progress::Blocked(format!("another command has ended the drain of {name}")),
        _ if count > stranded.len() => {
            let namespaces = node.namespaces.iter().filter_map(|namespace| view.namespace(namespace));
            Progress::Pending(with_delays(format!("namespaces left on {name}: {count}"), namespaces))
        }
        _ if count > 0 => Progress::Blocked(format!("{name} is not empty:\n{}", stranded.join("\n"))),
        _ if has_copies && node.is_reachable => Progress::Pending(format!("{name} is erasing its copies")),
        NodeState::Leaving => Progress::Pending(format!("{name} is leaving the directory")),
        _ => Progress::Done,
    }
}

fn move_progress(view: &ClusterView, namespace: &NamespaceView) -> Progress {
    let NamespaceView { name, voters, learners, target, outside, .. } = namespace;
    let has_moves = !target.is_empty() || view.moves.iter().any(|planned_move| planned_move.id == namespace.id);
    let former_holders: Vec<_> = outside.iter().filter(|node| !voters.contains(node) && !learners.contains(node)).cloned().collect();
    match &namespace.blocked {
        Some(reason) if !has_moves && namespace.is_rule_enforced => Progress::Blocked(format!("{name} cannot move: {reason}")),
        _ if !has_moves && !former_holders.is_empty() => {
            let message = format!("{name} has moved; scrubbing the files of {}", former_holders.join(", "));
            let obstacles = former_holders.iter().filter_map(|node| view.scrub_obstacle(node));
            Progress::Pending(obstacles.fold(message, |message, obstacle| format!("{message}; {obstacle}")))
        }
        _ if view.is_settled(name) && namespace.is_rule_enforced => Progress::Done,
        _ => {
            let target = if target.is_empty() { String::new() } else { format!(" to {}", target.join(", ")) };
            Progress::Pending(with_delays(format!("moving {name} from {}{target}", voters.join(", ")), [namespace]))
        }
    }
}

fn scrub_progress(view: &ClusterView, id: u64) -> Progress {
    let Some(erasure) = view.erasures.iter().find(|erasure| erasure.id == id) else { return Progress::Done };
    let scrubbing: Vec<_> = erasure.awaited.iter().filter(|node| view.scrub_obstacle(node).is_none()).cloned().collect();
    match view.namespace(&erasure.namespace).and_then(|namespace| namespace.outage.as_ref()) {
        Some(outage) => Progress::Pending(outage.message.clone()),
        None if erasure.awaited.is_empty() => Progress::Pending("waiting for the leader's report".into()),
        None if scrubbing.is_empty() => Progress::Done,
        None => Progress::Pending(format!("scrubbing the files of {}", scrubbing.join(", "))),
    }
}

/// A progress message, followed by the reasons why the moves of these namespaces are slow or stalled.
fn with_delays<'a>(message: String, namespaces: impl IntoIterator<Item = &'a NamespaceView>) -> String {
    let delay = |namespace: &NamespaceView| {
        let (name, interval) = (&namespace.name, namespace.spec.settings.move_interval());
        let pause = || format!("{name} pauses for {} s between two changes of its members (--move-interval)", interval.as_secs_f64());
        let outage = namespace.outage.as_ref().map(|outage| outage.message.clone());
        let stall = namespace.blocked.as_ref().map(|reason| format!("{name} cannot move: {reason}"));
        outage.or(stall).or_else(|| (!interval.is_zero()).then(pause))
    };
    let moving = namespaces.into_iter().filter(|namespace| namespace.state == NamespaceState::Moving);
    moving.filter_map(delay).collect::<BTreeSet<_>>().iter().fold(message, |message, delay| format!("{message}; {delay}"))
}
