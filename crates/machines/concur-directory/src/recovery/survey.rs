//! [`RecoverySurvey`] has every node's own report, so it can tell a lost quorum from a partition or an election.

use crate::health::surviving_pair::EpochVoters;
use crate::{ClusterView, DIRECTORY_NAME, NamespaceState, NamespaceView, NodeView};
use concur_base::helpers::CollectMap;
use concur_base::{GroupId, Strategy};
use concur_peers::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// What an operator can observe of a cluster.
#[derive(Debug, Clone)]
pub struct RecoverySurvey {
    /// The newest listing of the directory.
    pub view: ClusterView,
    /// Whether that directory was recovered, and has not been resumed.
    pub is_directory_paused: bool,
    /// The nodes that have responded, to the operator or to a peer. The others are silent.
    pub reports: BTreeMap<String, NodeReport>,
    /// The nodes whose addresses accept connections. A silent one among them is probably empty, and waits to join.
    pub listening_nodes: BTreeSet<String>,
    /// The configurations that the nodes have shown, by namespace and epoch. Without one, a quorum is a majority.
    pub configurations: BTreeMap<(String, u64), Configuration>,
    /// Looks up a strategy by name.
    pub find_strategy: fn(&str) -> Option<Strategy>,
}

/// What a node says of itself.
#[derive(Debug, Clone, Default)]
pub struct NodeReport {
    /// Its running replicas by namespace, including the directory.
    pub replicas: BTreeMap<String, ReplicaReport>,
    /// Its replicas that have learned of their removal. The remaining members may not know of it yet.
    pub removed_replicas: BTreeMap<String, ReplicaReport>,
    /// Whether it is known to run no others.
    pub is_complete: bool,
    /// Whether it runs without its data directory. It then has no vote, and only a backup can use its copies.
    pub has_lost_disk: bool,
    /// The namespaces whose copies it has erased on a [missed order](crate::Directory::missed_order_findings). Others may be sealed.
    pub erased_votes: BTreeSet<String>,
}

/// What a node says of one replica.
#[derive(Debug, Clone)]
pub struct ReplicaReport {
    /// Its group.
    pub id: GroupId,
    /// Its epoch.
    pub epoch: u64,
    /// The voters of that epoch.
    pub voters: Vec<String>,
    /// Whether it votes, which an empty disk under a voter's name does not.
    pub is_voter: bool,
    /// Whether it votes, and has a quorum and a leader.
    pub is_serving: bool,
    /// Whether its state differs from the other members'.
    pub is_diverged: bool,
    /// The revision of its state. Its log may have later writes.
    pub revision: u64,
    /// The number of decisions that it has applied in its epoch.
    pub applied: u64,
}

/// Whether a group can continue without the silent nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumState {
    /// It has a quorum.
    Serving,
    /// Its running voters could form a quorum.
    Possible,
    /// They could not.
    Lost,
}

impl RecoverySurvey {
    /// The state of a namespace's quorum, or of the directory's.
    pub fn quorum_state(&self, name: &str) -> QuorumState {
        let listed = self.view.namespace(name);
        let replicas = self.current_replicas(name);
        if name == DIRECTORY_NAME && !self.view.is_stale {
            return QuorumState::Serving;
        }

        // A recovered directory needs a moment to adopt a successor that it has missed.
        let is_successor = |replica: &ReplicaReport| {
            listed.is_some_and(|it| replica.id != it.id && replica.id.is_related_to(it.id) && replica.epoch > it.epoch)
        };
        if self.replicas(name).any(|(_, replica)| replica.is_serving && is_successor(replica)) {
            return QuorumState::Possible;
        }

        let newest = self.epoch_voters(name);
        let EpochVoters { epoch, voters, survivors } = &newest;
        let can_vote = |node: &String| survivors.contains(&node);

        let configuration = self.configurations.get(&(name.to_owned(), *epoch));
        let has_majority = match configuration.and_then(|it| Some((it, (self.find_strategy)(&it.strategy)?))) {
            Some((configuration, strategy)) => {
                let available = configuration.members.iter().filter(|member| can_vote(&member.name)).map(|member| member.id);
                configuration.quorum_error(&strategy, available.collect()).is_none()
            }
            None => 2 * voters.iter().filter(|voter| can_vote(voter)).count() > voters.len(),
        };
        let has_directory_quorum = || self.quorum_state(DIRECTORY_NAME) != QuorumState::Lost;
        let is_possible = has_majority || listed.is_some_and(|it| self.view.has_surviving_pair(it, &newest, has_directory_quorum()));

        // A replica may count a connected voter whose copy is lost or sealed.
        let may_be_misled = configuration.is_some() && voters.iter().any(|voter| !self.is_silent(voter) && !can_vote(voter));
        if replicas.values().any(|replica| replica.is_serving) && (is_possible || !may_be_misled) {
            return QuorumState::Serving;
        }
        if is_possible { QuorumState::Possible } else { QuorumState::Lost }
    }

    /// Checks that a namespace, or the directory, cannot continue without the silent nodes.
    ///
    /// # Errors
    ///
    /// The reason to refuse its recovery.
    pub fn check_quorum_lost(&self, name: &str) -> Result<(), String> {
        if self.quorum_state(name) == QuorumState::Lost {
            return Ok(());
        }
        Err(format!(
            "the running voters of `{name}` can form a quorum, so it needs no recovery. Wait for their election, repair the network between \
             them, or stop the nodes that you give up"
        ))
    }

    /// The names and epochs of the groups that lack a quorum, and have a voter that responds but does not vote. The nodes report at
    /// different times, so that voter may just have left. Such a loss is real only if a later survey finds it in the same epoch.
    pub fn unconfirmed_losses(&self) -> BTreeSet<(String, u64)> {
        let names = self.live_namespaces().map(|namespace| namespace.name.as_str()).chain([DIRECTORY_NAME]);
        let unconfirmed_loss = |name: &str| {
            let (replicas, (epoch, voters)) = (self.current_replicas(name), self.newest_voters(name));
            let may_have_left = |voter: &String| !self.is_silent(voter) && replicas.get(voter).is_none_or(|replica| !replica.is_voter);
            voters.into_iter().any(may_have_left).then(|| (name.to_owned(), epoch))
        };
        names.filter(|name| self.quorum_state(name) == QuorumState::Lost).filter_map(unconfirmed_loss).collect()
    }

    /// The listed nodes. The copy of a lost directory may be too old to list all of its own voters.
    pub(super) fn known_nodes(&self) -> BTreeSet<&String> {
        let lost = self.newest_replica(DIRECTORY_NAME).filter(|_| self.quorum_state(DIRECTORY_NAME) == QuorumState::Lost);
        self.view.nodes.iter().map(|node| &node.name).chain(lost.into_iter().flat_map(|replica| &replica.voters)).collect()
    }

    pub(super) fn is_silent(&self, node: &str) -> bool {
        !self.reports.contains_key(node)
    }

    pub(super) fn has_lost_disk(&self, node: &str) -> bool {
        self.reports.get(node).is_some_and(|report| report.has_lost_disk)
    }

    pub(super) fn silent_nodes(&self) -> impl Iterator<Item = &NodeView> {
        self.view.nodes.iter().filter(|node| self.is_silent(&node.name))
    }

    pub(super) fn live_namespaces(&self) -> impl Iterator<Item = &NamespaceView> {
        self.view.namespaces.iter().filter(|namespace| !matches!(namespace.state, NamespaceState::Erasing | NamespaceState::Abandoned))
    }

    /// The listed nodes that run an earlier directory.
    pub(super) fn superseded_nodes(&self) -> impl Iterator<Item = &String> {
        let current = self.current_replicas(DIRECTORY_NAME);
        let nodes = self.replicas(DIRECTORY_NAME).map(|(node, _)| node);
        nodes.filter(move |node| !current.contains_key(node) && self.view.node(node).is_some())
    }

    /// The most advanced replica that has data, and its node.
    pub(super) fn best_replica(&self, name: &str) -> Option<(&String, &ReplicaReport)> {
        let has_data = |replica: &ReplicaReport| replica.is_voter || replica.applied > 0 || replica.revision > 1;
        let copies = self.current_replicas(name).into_iter().filter(|(node, replica)| has_data(replica) && !self.has_lost_disk(node));
        copies.max_by_key(|(_, replica)| (!replica.is_diverged, replica.epoch, replica.revision, replica.applied))
    }

    /// A responding node that keeps a sealed copy: a voter, or else the holder of a former copy.
    pub(super) fn stopped_copy<'a>(&self, namespace: &'a NamespaceView) -> Option<&'a String> {
        let running = self.current_replicas(&namespace.name);
        let voters = namespace.voters.iter().filter(|node| !running.contains_key(node) && !self.is_rebuilding(node, &namespace.name));
        // A learner would offer its copy of the present group, which is empty.
        let former_holders = namespace.former_holders.iter().filter(|node| !namespace.learners.contains(node));
        voters.chain(former_holders).find(|node| !self.is_silent(node) && !self.has_lost_disk(node))
    }

    /// Whether a node should vote in a namespace, but lacks its data.
    pub(super) fn is_rebuilding(&self, node: &str, namespace: &str) -> bool {
        self.view.node(node).is_some_and(|node| node.rebuilding.iter().any(|name| name == namespace))
            || self.reports.get(node).is_some_and(|report| report.erased_votes.contains(namespace))
    }

    /// Whether a voter counts although it reports no replica of the group. Otherwise its copy is lost or sealed.
    fn has_unreported_vote(&self, node: &String, name: &str) -> bool {
        let Some(report) = self.reports.get(node).filter(|_| !self.is_rebuilding(node, name)) else { return false };
        let may_run = !report.is_complete && !report.replicas.contains_key(name);
        let Some(listed) = self.view.namespace(name) else { return may_run };

        // A pending order has sealed the copy instead.
        let is_starting = listed.state == NamespaceState::Creating && self.view.succession(name).is_none();
        may_run || is_starting
    }

    /// The group's newest known epoch, its voters, and those of them that can vote.
    pub(super) fn epoch_voters(&self, name: &str) -> EpochVoters<'_> {
        let (replicas, removed) = (self.current_replicas(name), self.removed_replicas(name));
        let (epoch, voters) = self.newest_voters(name);
        let can_vote = |node: &&String| match replicas.get(*node) {
            _ if self.has_lost_disk(node) => false,
            // A learner may not have heard of its promotion yet.
            Some(replica) => replica.is_voter || (replica.epoch < epoch && !replica.voters.contains(node)),
            // It has only heard of its removal, and still votes in the epoch that ends with it.
            None if removed.get(*node).is_some_and(|replica| replica.epoch == epoch) => !self.is_rebuilding(node, name),
            None => self.has_unreported_vote(node, name),
        };
        let survivors = voters.iter().copied().filter(can_vote).collect();
        EpochVoters { epoch, voters, survivors }
    }

    /// The group's newest known epoch, and its voters.
    fn newest_voters(&self, name: &str) -> (u64, Vec<&String>) {
        match (self.newest_replica(name), self.view.namespace(name)) {
            (Some(newest), _) => (newest.epoch, Vec::from_iter(&newest.voters)),
            (None, Some(listed)) => (listed.epoch, Vec::from_iter(&listed.voters)),
            (None, None) => (0, self.view.nodes.iter().filter(|node| node.is_directory_voter).map(|node| &node.name).collect()),
        }
    }

    /// A replica in the group's newest epoch. A removed voter may be the only one.
    fn newest_replica(&self, name: &str) -> Option<&ReplicaReport> {
        let (removed, members) = (self.removed_replicas(name), self.current_replicas(name));
        removed.into_values().chain(members.into_values()).max_by_key(|replica| replica.epoch)
    }

    /// The removed replicas of the group that has this name now, unless the listing has a later epoch.
    fn removed_replicas(&self, name: &str) -> BTreeMap<&String, &ReplicaReport> {
        let listed = self.view.namespace(name).map(|listed| (listed.id, listed.epoch));
        let group = listed.or_else(|| self.current_replicas(name).values().map(|replica| (replica.id, replica.epoch)).max());
        let removed = self.reports.iter().filter_map(|(node, report)| Some((node, report.removed_replicas.get(name)?)));
        removed.filter(|(_, replica)| group.is_some_and(|(id, epoch)| replica.id == id && replica.epoch >= epoch)).collect_map()
    }

    /// The replicas of the group that has this name now. A node that was away may run an earlier group, or one that has left it.
    fn current_replicas(&self, name: &str) -> BTreeMap<&String, &ReplicaReport> {
        let listed = self.view.namespace(name);
        let newest = self.replicas(name).map(|(_, replica)| replica).max_by_key(|replica| replica.epoch);
        let is_current = |(node, replica): &(&String, &ReplicaReport)| match listed {
            Some(listed) => {
                replica.id == listed.id && (listed.voters.contains(node) || listed.learners.contains(node) || replica.epoch > listed.epoch)
            }
            None => newest.is_some_and(|newest| replica.id == newest.id),
        };
        self.replicas(name).filter(is_current).collect_map()
    }

    fn replicas<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a String, &'a ReplicaReport)> {
        self.reports.iter().filter_map(move |(node, report)| Some((node, report.replicas.get(name)?)))
    }
}
