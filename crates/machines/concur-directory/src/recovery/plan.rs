//! [`RecoveryPlan`] is what an operator reads and confirms.

use super::survey::QuorumState;
use crate::{ClusterView, DirectoryRequest, NamespaceState, NamespaceUpdate, NamespaceView, Placement, RequestInternals};
use concur_base::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The steps that make a cluster healthy again, if its silent nodes are lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// The nodes that have reported.
    pub responding_nodes: Vec<String>,
    /// The nodes that have reported neither to the operator nor to a peer. They include emptied nodes that wait to join.
    pub silent_nodes: Vec<String>,
    /// Those that stay in the cluster, and must be started with empty data directories.
    pub awaited_nodes: Vec<String>,
    /// What was found at the addresses of each node that has not reported.
    pub sightings: BTreeMap<String, String>,
    /// The directory and the namespaces.
    pub namespaces: Vec<NamespaceRecovery>,
    /// The transaction scopes in which a namespace may lose its part of a transaction that the others keep.
    pub torn_scopes: BTreeSet<String>,
    /// The recovered namespaces whose tie the directory has broken in favour of silent nodes. No survivor needed to have their writes.
    pub lost_tie_breaks: BTreeSet<String>,
    /// The erasures that each recovered namespace may lose.
    pub undone_erasures: BTreeMap<String, crate::UndoneErasures>,
    /// The steps, in order.
    pub steps: Vec<RecoveryStep>,
    /// Why nothing may be recovered now. The plan then has no steps.
    pub refusal: Option<String>,
    /// The command for the first namespace that the steps cannot bring back. `BACKUP` and `DATA_DIR` stand for paths.
    pub command: Option<Vec<String>>,
}

/// What survives of a namespace, or of the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceRecovery {
    /// Its name, or `@directory`.
    pub name: String,
    /// What it needs.
    pub action: NamespaceAction,
    /// The node with its most advanced state. A recovery prefers another survivor whose log goes further.
    pub survivor: Option<String>,
    /// The revision that survives at least. It is unknown for a stopped copy, which may precede an earlier recovery or restore.
    pub revision: Option<u64>,
}

/// What a namespace needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NamespaceAction {
    /// It has a quorum, and loses nothing.
    Keep,
    /// Its running voters could form a quorum.
    Wait,
    /// It continues from a survivor's copy. The new shard of a growing route needs none, because its parent has its keys.
    Recover,
    /// The same, but the survivor must be stopped, because the cluster has no directory.
    RecoverOffline,
    /// No copy survives, so it needs a backup.
    Restore,
}

/// One step of a [`RecoveryPlan`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecoveryStep {
    /// Replaces the directory with its newest copy.
    RecoverDirectory,
    /// Makes a node give up an earlier directory.
    SwitchDirectory {
        /// The node.
        node: String,
    },
    /// Lets the recovered directory move and erase namespaces.
    ResumeDirectory,
    /// Waits for a pending recovery or restore.
    AwaitOrder {
        /// The namespace.
        name: String,
        /// The id of the order.
        id: GroupId,
    },
    /// Withdraws a recovery or restore that cannot finish.
    WithdrawOrder {
        /// The namespace.
        name: String,
        /// The id of the order.
        id: GroupId,
    },
    /// Replaces a namespace with its most advanced copy.
    RecoverNamespace {
        /// Its name.
        name: String,
        /// The id for which this step is valid.
        id: GroupId,
        /// The epoch in which it is valid.
        epoch: u64,
        /// The survivor, if the directory would not find it.
        source: Option<String>,
    },
    /// Changes a namespace's placement.
    PlaceNamespace {
        /// Its name.
        name: String,
        /// Whether it is the primary namespace. A cluster with a list of nodes places that by itself, and rejects the change.
        is_primary: bool,
        /// The change.
        update: Box<NamespaceUpdate>,
        /// The number of lost voters whose places no node can take.
        vacancy_count: usize,
    },
    /// Declares a node's disk lost, so that an empty one may join.
    RebuildNode {
        /// The node.
        node: String,
    },
    /// Removes a node.
    RemoveNode {
        /// The node.
        node: String,
    },
}

impl RecoveryPlan {
    /// Whether these nodes include every silent one. If one of them responds, the operator is mistaken, and the plan becomes a refusal.
    /// Other names are ignored, because an interrupted plan may have removed them.
    pub fn confirm_lost(&mut self, lost_nodes: &[String]) -> bool {
        let lost_nodes = Vec::from_iter(lost_nodes.iter().filter_map(|name| self.find_node(name)).cloned());
        if let Some(node) = lost_nodes.iter().find(|node| self.responding_nodes.contains(node)) {
            self.refuse(format!("{node} responds, so it is not lost; run `concur recover` for the present plan"));
        }
        self.refusal.is_none() && self.silent_nodes.iter().all(|node| lost_nodes.contains(node))
    }

    /// The silent or responding node that has this name, in any letter case.
    pub fn find_node(&self, name: &str) -> Option<&String> {
        let nodes = self.silent_nodes.iter().chain(&self.responding_nodes);
        nodes.filter(|node| node.eq_ignore_ascii_case(name)).max_by_key(|node| *node == name)
    }

    /// Whether a confirmation of this plan also holds for a later one, which gives up no other node and no more writes.
    pub fn covers(&self, later: &Self) -> bool {
        let is_confirmed = |step: &RecoveryStep| match step {
            RecoveryStep::RecoverNamespace { name, .. } => self.steps.contains(step) && later.revision_of(name) >= self.revision_of(name),
            RecoveryStep::RebuildNode { node } => self.awaited_nodes.contains(node),
            _ => self.steps.contains(step),
        };
        let has_no_further_loss = later.silent_nodes.iter().all(|node| self.silent_nodes.contains(node));
        later.refusal.is_none() && has_no_further_loss && later.steps.iter().all(is_confirmed)
    }

    /// The nodes that the steps remove.
    pub fn removed_nodes(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().filter_map(|step| if let RecoveryStep::RemoveNode { node } = step { Some(node.as_str()) } else { None })
    }

    pub(super) fn refuse(&mut self, reason: String) {
        self.refusal.get_or_insert(reason);
        (self.steps, self.awaited_nodes, self.torn_scopes, self.command) = Default::default();
        self.lost_tie_breaks.clear();
    }

    fn revision_of(&self, name: &str) -> Option<u64> {
        self.namespaces.iter().find(|namespace| namespace.name == name)?.revision
    }
}

impl NamespaceAction {
    /// The name in listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Wait => "wait",
            Self::Recover => "recover",
            Self::RecoverOffline => "recover_offline",
            Self::Restore => "restore",
        }
    }

    pub(super) fn of(quorum: QuorumState) -> Self {
        match quorum {
            QuorumState::Serving => Self::Keep,
            QuorumState::Possible => Self::Wait,
            QuorumState::Lost => Self::Recover,
        }
    }

    pub(super) fn command(self, namespace: &NamespaceView) -> Option<Vec<String>> {
        let line = match self {
            Self::RecoverOffline => "concur recover --force-new-cluster --data-dir DATA_DIR --yes".into(),
            Self::Restore => format!("concur restore {} --from BACKUP --yes", namespace.name),
            Self::Keep | Self::Wait | Self::Recover => return None,
        };
        Some(line.split(' ').map(String::from).collect())
    }
}

impl RecoveryStep {
    /// Whether it repairs the directory, which all other steps need.
    pub fn is_for_directory(&self) -> bool {
        matches!(self, Self::RecoverDirectory | Self::SwitchDirectory { .. } | Self::ResumeDirectory)
    }

    /// Its request to a directory with this listing; `None` if it has none, or its subject has changed. `planned` is the plan's listing.
    pub fn request(&self, planned: &ClusterView, view: &ClusterView) -> Option<DirectoryRequest> {
        let is_unreachable = |name: &str| view.node(name).is_some_and(|node| !node.is_reachable);
        match self {
            Self::RecoverNamespace { name, id, epoch, source } => {
                view.namespace(name).filter(|namespace| (namespace.id, namespace.epoch) == (*id, *epoch))?;
                // The directory's own check stays, in case a voter returns, unless it has counted sealed copies or former voters.
                let request = DirectoryRequest::recover_namespace(name, source.clone());
                Some(if planned.namespace(name)?.outage.is_some() { request } else { request.ignore_quorum() })
            }
            Self::WithdrawOrder { name, id } => (view.succession(name)?.id == *id).then(|| DirectoryRequest::cancel_namespace_change(name)),
            Self::PlaceNamespace { name, update, .. } => {
                // An earlier step may have cancelled a growth, and so removed its children.
                view.namespace(name).filter(|it| !matches!(it.state, NamespaceState::Erasing | NamespaceState::Abandoned))?;
                Some(DirectoryRequest::update_namespace(name, (**update).clone()).reviewed())
            }
            Self::RebuildNode { node } => is_unreachable(node).then(|| DirectoryRequest::rebuild_node(node)),
            Self::RemoveNode { node } => is_unreachable(node).then(|| DirectoryRequest::remove_node(node, true).reviewed()),
            Self::RecoverDirectory | Self::SwitchDirectory { .. } | Self::ResumeDirectory | Self::AwaitOrder { .. } => None,
        }
    }
}

impl fmt::Display for RecoveryStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RecoverDirectory => f.write_str(
                "recover the directory; pending moves stop, and changes of operators and settings that no survivor has are lost",
            ),
            Self::SwitchDirectory { node } => write!(f, "switch {node} to the recovered directory; changes that only its own has are lost"),
            Self::ResumeDirectory => f.write_str("resume the directory"),
            Self::AwaitOrder { name, .. } => write!(f, "finish the pending recovery or restore of {name}"),
            Self::WithdrawOrder { name, .. } => write!(f, "withdraw the recovery or restore of {name}, which cannot finish"),
            Self::RecoverNamespace { name, .. } => write!(f, "recover {name}; writes that no survivor has are lost"),
            Self::PlaceNamespace { name, is_primary, update, vacancy_count } => {
                let shortfall = if *vacancy_count > 0 { format!(" ({vacancy_count} fewer than before)") } else { String::new() };
                let changes = [
                    update.placement.as_ref().and_then(describe_relaxation),
                    update.members.as_ref().map(|members| format!("the voters {}{shortfall}", members.join(", "))),
                    update.observers.as_ref().map(|_| "only its surviving observers".to_owned()),
                ];
                let exception = if *is_primary { " (with a node list, the cluster chooses instead)" } else { "" };
                write!(f, "give {name} {}{exception}", Vec::from_iter(changes.into_iter().flatten()).join(", and "))
            }
            Self::RebuildNode { node } => write!(f, "let {node} join again with an empty data directory"),
            Self::RemoveNode { node } => write!(f, "remove {node} from the cluster"),
        }
    }
}

fn describe_relaxation(placement: &Placement) -> Option<String> {
    let Placement::Planned { replicas, survive } = placement else { return None };
    Some(format!("`--replicas {replicas} --survive {}`, as too few regions or zones remain", survive.name()))
}
