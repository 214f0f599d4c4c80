//! `OperationHandle` names the goal of a change. No node stores it: any node computes the progress from a listing of the directory.

use concur_base::GroupId;
use concur_directory::{ClusterView, Goal, NamespaceState, NamespaceView, Progress};
use concur_proto::concur::admin::v1 as pb;
use pb::operation::State;
use std::fmt;

/// Its text may be polled at a node of a later release, and so cannot change.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OperationHandle {
    Node { name: String, goal: NodeGoal },
    Namespace { name: String, id: GroupId, goal: NamespaceGoal },
    Erasure { namespace: String, id: u64 },
    Keyspace { name: String, goal: KeyspaceGoal },
    Growth { child: String },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyspaceGoal {
    Readiness,
    Placement,
    Removal,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NodeGoal {
    Join,
    Rebuild,
    Evacuation,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NamespaceGoal {
    Creation,
    /// The namespace has the placement with this id.
    Placement(u64),
    Removal,
    /// The namespace is recovered or restored, under the id of the handle.
    Replacement,
    /// The reachable nodes have deleted its former copies.
    Release,
    /// It has joined or left its transaction scope.
    TxnScope,
    /// Its erasures with a deadline are purged and scrubbed, up to the one with this number.
    Purge(u64),
    /// A member that is joining in this epoch votes.
    Promotion {
        epoch: u64,
        member: String,
    },
}

impl OperationHandle {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once('/').filter(|(_, rest)| !rest.is_empty())?;
        let node = |goal| Some(Self::Node { name: rest.into(), goal });
        let namespace = |name: &str, id: &str, goal| Some(Self::Namespace { name: name.into(), id: GroupId(id.parse().ok()?), goal });
        match (kind, rest.splitn(4, '/').collect::<Vec<_>>().as_slice()) {
            ("join", _) => node(NodeGoal::Join),
            ("rebuild", _) => node(NodeGoal::Rebuild),
            ("evacuate", _) => node(NodeGoal::Evacuation),
            ("create", &[name, id]) => namespace(name, id, NamespaceGoal::Creation),
            ("place", &[name, id, placement]) => namespace(name, id, NamespaceGoal::Placement(placement.parse().ok()?)),
            ("replace", &[name, id]) => namespace(name, id, NamespaceGoal::Replacement),
            ("release", &[name, id]) => namespace(name, id, NamespaceGoal::Release),
            ("scope", &[name, id]) => namespace(name, id, NamespaceGoal::TxnScope),
            ("purge", &[name, id, number]) => namespace(name, id, NamespaceGoal::Purge(number.parse().ok()?)),
            ("remove", &[name, id]) => namespace(name, id, NamespaceGoal::Removal),
            ("promote", &[name, id, epoch, member]) => {
                namespace(name, id, NamespaceGoal::Promotion { epoch: epoch.parse().ok()?, member: member.into() })
            }
            ("keyspace", &["ready", name]) => Some(Self::Keyspace { name: name.into(), goal: KeyspaceGoal::Readiness }),
            ("keyspace", &["place", name]) => Some(Self::Keyspace { name: name.into(), goal: KeyspaceGoal::Placement }),
            ("keyspace", &["remove", name]) => Some(Self::Keyspace { name: name.into(), goal: KeyspaceGoal::Removal }),
            ("keyspace", &["grow", child]) => Some(Self::Growth { child: child.into() }),
            ("erase", &[name, id]) => Some(Self::Erasure { namespace: name.into(), id: id.parse().ok()? }),
            _ => None,
        }
    }

    pub(super) fn evaluate(&self, view: &ClusterView) -> pb::Operation {
        let goal = self.goal();
        let progress = if view.is_stale { goal.progress(view) } else { self.refine(goal.progress(view), view) };
        let withdrawal = goal.withdrawal(view).filter(|_| !matches!(progress, Progress::Done)).unwrap_or_default();
        pb::Operation { withdrawal, ..self.with_progress(progress) }
    }

    pub(super) fn with_progress(&self, progress: Progress) -> pb::Operation {
        let (state, reason) = match progress {
            Progress::Done => (State::Done, String::new()),
            Progress::Waiting(reason) => (State::Running, reason),
            Progress::Failed(reason) => (State::Failed, reason),
        };
        pb::Operation { name: self.to_string(), state: state.into(), reason, withdrawal: String::new() }
    }

    fn goal(&self) -> Goal<'_> {
        match self {
            Self::Node { name, goal: NodeGoal::Join } => Goal::NodeJoined(name),
            Self::Node { name, goal: NodeGoal::Rebuild } => Goal::NodeRebuilt(name),
            Self::Node { name, goal: NodeGoal::Evacuation } => Goal::NodeEvacuated(name),
            Self::Namespace { name, id, goal } => match goal {
                NamespaceGoal::Creation => Goal::NamespaceStarted(name),
                NamespaceGoal::Placement(placement_id) => Goal::NamespacePlaced { name, placement_id: Some(*placement_id) },
                NamespaceGoal::Removal => Goal::NamespaceErased { name, id: *id, force: false },
                NamespaceGoal::Replacement => Goal::NamespaceReplaced { name, id: *id },
                NamespaceGoal::Release => Goal::CopiesReleased(name),
                NamespaceGoal::TxnScope => Goal::TxnScopeApplied(name),
                NamespaceGoal::Purge(number) => Goal::ErasuresFinished { id: *id, number: *number },
                NamespaceGoal::Promotion { .. } => Goal::NamespaceListed(name),
            },
            Self::Keyspace { name, goal: KeyspaceGoal::Readiness } => Goal::KeyspaceReady(name),
            Self::Keyspace { name, goal: KeyspaceGoal::Placement } => Goal::KeyspaceSettled(name),
            Self::Keyspace { name, goal: KeyspaceGoal::Removal } => Goal::KeyspaceRemoved(name),
            Self::Growth { child } => Goal::RouteGrown(child),
            Self::Erasure { id, .. } => Goal::KeysScrubbed(*id),
        }
    }

    /// A [`Goal`] ignores the namespace's id, and the nodes that cannot scrub. An operation is done only when nothing is left.
    fn refine(&self, progress: Progress, view: &ClusterView) -> Progress {
        let unscrubbed: Vec<&String> = match self {
            Self::Keyspace { name, goal } if *goal != KeyspaceGoal::Removal && view.keyspace(name).is_none() => {
                return Progress::Failed(format!("the keyspace {name} has been removed"));
            }
            Self::Keyspace { .. } | Self::Growth { .. } | Self::Node { .. } | Self::Namespace { goal: NamespaceGoal::Replacement, .. } => {
                return progress;
            }
            Self::Erasure { id, .. } => {
                view.erasures.iter().filter(|erasure| erasure.id == *id).flat_map(|erasure| &erasure.awaited).collect()
            }
            Self::Namespace { name, id, goal } => {
                let live = view.namespace(name).filter(|namespace| namespace.id == *id && namespace.state != NamespaceState::Erasing);
                match (goal, live) {
                    (NamespaceGoal::Removal, None) => {
                        view.nodes.iter().filter(|node| node.unscrubbed.contains(id)).map(|node| &node.name).collect()
                    }
                    (NamespaceGoal::Removal, Some(_)) => return Progress::Failed(format!("{name} is not being removed")),
                    (_, None) if !view.has_directory => return Progress::Waiting(format!("only the members of {name} know its progress")),
                    (_, None) => return Progress::Failed(format!("{name} has been removed")),
                    (NamespaceGoal::Promotion { epoch, member }, Some(namespace)) => return promotion_progress(namespace, *epoch, member),
                    (_, Some(_)) => return progress,
                }
            }
        };
        let obstacles: Vec<String> = unscrubbed.into_iter().filter_map(|node| view.scrub_obstacle(node)).collect();
        match progress {
            Progress::Done if !obstacles.is_empty() => Progress::Waiting(format!("some files are not scrubbed: {}", obstacles.join("; "))),
            progress => progress,
        }
    }
}

fn promotion_progress(namespace: &NamespaceView, epoch: u64, member: &String) -> Progress {
    if namespace.epoch < epoch || namespace.learners.contains(member) {
        namespace.outage.as_ref().map_or_else(|| catching_up(member), |outage| Progress::Waiting(outage.message.clone()))
    } else if namespace.voters.contains(member) {
        Progress::Done
    } else {
        Progress::Failed(format!("another change has removed {member} from {}", namespace.name))
    }
}

pub(super) fn catching_up(member: &str) -> Progress {
    Progress::Waiting(format!("waiting for {member} to start and catch up"))
}

impl fmt::Display for OperationHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { name, goal: NodeGoal::Join } => write!(f, "join/{name}"),
            Self::Node { name, goal: NodeGoal::Rebuild } => write!(f, "rebuild/{name}"),
            Self::Node { name, goal: NodeGoal::Evacuation } => write!(f, "evacuate/{name}"),
            Self::Namespace { name, id: GroupId(id), goal } => match goal {
                NamespaceGoal::Creation => write!(f, "create/{name}/{id}"),
                NamespaceGoal::Placement(placement_id) => write!(f, "place/{name}/{id}/{placement_id}"),
                NamespaceGoal::Replacement => write!(f, "replace/{name}/{id}"),
                NamespaceGoal::Release => write!(f, "release/{name}/{id}"),
                NamespaceGoal::TxnScope => write!(f, "scope/{name}/{id}"),
                NamespaceGoal::Purge(number) => write!(f, "purge/{name}/{id}/{number}"),
                NamespaceGoal::Removal => write!(f, "remove/{name}/{id}"),
                NamespaceGoal::Promotion { epoch, member } => write!(f, "promote/{name}/{id}/{epoch}/{member}"),
            },
            Self::Keyspace { name, goal: KeyspaceGoal::Readiness } => write!(f, "keyspace/ready/{name}"),
            Self::Keyspace { name, goal: KeyspaceGoal::Placement } => write!(f, "keyspace/place/{name}"),
            Self::Keyspace { name, goal: KeyspaceGoal::Removal } => write!(f, "keyspace/remove/{name}"),
            Self::Growth { child } => write!(f, "keyspace/grow/{child}"),
            Self::Erasure { namespace, id } => write!(f, "erase/{namespace}/{id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_round_trip() {
        for text in
            "join/n1 rebuild/https://a:1 evacuate/n1 create/a/1 place/a/0/2 remove/a/1 promote/a/1/2/https://a:1 erase/a/3".split(' ')
        {
            assert_eq!(OperationHandle::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "join", "evacuate/", "other/a", "create/a", "create/a/b", "create/a/1/2", "erase/a/-1"] {
            assert_eq!(OperationHandle::parse(text), None, "{text}");
        }
    }

    #[test]
    fn erasure_and_removal_wait_for_unreachable_nodes() {
        let node = pb::Node { name: "n1".into(), state: 1, unscrubbed_namespace_ids: vec![1], ..Default::default() };
        let erasures = vec![pb::PendingErasure { id: 2, namespace: "a".into(), awaited: vec!["n1".into()] }];
        let view = pb::Cluster { has_directory: true, nodes: vec![node], erasures, ..Default::default() }.try_into().unwrap();
        for text in ["remove/a/1", "erase/a/2"] {
            let operation = OperationHandle::parse(text).unwrap().evaluate(&view);
            assert!(operation.state() == State::Running && operation.reason.contains("n1 is unreachable"), "{operation:?}");
        }
    }
}
