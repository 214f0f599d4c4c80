//! The decision that precedes every start of a node. It performs no I/O.
//!
//! A node takes a [`Census`] of the hosts that it knows. Its [`DiskState`], the census and its [`StartPolicy`] then give one [`StartStep`].
//! The policies differ mainly in when empty nodes may found a cluster.
//!
//! Two clusters from the same flags, two restores of one backup, and a cluster and its forced recovery have the same names and ids, but
//! different *histories*. A node's `lineage` identifies its history. Handshakes and membership replies carry it, so no snapshot,
//! configuration or order to erase arrives from another history. `data_dir/lineage.rs` in `concur-node` lists those paths.
//!
//! An empty node starts no second history while it can reach a listed member that has data. The servers of a `zoo.cfg` admit such a node
//! by themselves (`start/ensemble.rs`). `start` in `concur-node` performs all these steps.

pub(crate) mod bootstrap;
pub(crate) mod cluster_identity;
pub(crate) mod lineage;
pub(crate) mod node_list;

use crate::{EmptyNode, PollReplies, Presence, StartStep};
use concur_base::{Phase, QuorumSystem, ReplicaSet};
use concur_peers::Configuration;
use std::collections::BTreeMap;

/// A node that has not opened its data directory yet.
#[derive(Debug, Clone)]
pub struct StartingNode {
    /// How it is started.
    pub policy: StartPolicy,
    /// What it was asked to do if its disk is empty.
    pub intent: StartIntent,
    /// What its disk holds.
    pub disk: DiskState,
    /// Its name, its disk's incarnation if it has one, and its state in a unanimous bootstrap.
    pub identity: EmptyNode,
}

/// What a node was asked to do if its disk is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartIntent {
    /// Found a cluster, unless a host has data.
    Found,
    /// Wait until a host has data. Empty disks may only be unmounted, and a new cluster would deny every acknowledged write.
    Rejoin,
    /// Join a running cluster, as a member that an operator adds.
    Join,
}

/// Why an empty node founds no cluster, and how to ask for one.
const NO_FOUNDING_REQUEST: &str = "this node was not asked to create a cluster. Check the nodes' volumes and data directories. \
    Only to create one, start every node with `--initial-cluster-state new`";

/// The rules of one way to start.
#[derive(Debug, Clone)]
pub enum StartPolicy {
    /// A list of nodes: only all of them together found a cluster.
    Unanimous,
    /// A file, etcd's flags or an embedding program: any quorum of empty members founds a cluster, and an operator admits later disks.
    Quorum(Founders),
    /// A `zoo.cfg`: any quorum founds a cluster, whose members admit later disks by themselves.
    Ensemble(Founders),
}

/// The first members of the cluster that a configuration describes.
#[derive(Debug, Clone)]
pub struct Founders {
    /// The id that their cluster has on peer links.
    pub cluster: u64,
    /// Their names, by replica id.
    pub names: Vec<String>,
    /// The quorums of the groups in which this node votes.
    pub quorums: Vec<QuorumSystem>,
}

/// What a starting node's disk holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// Nothing.
    Empty,
    /// The files of a founder that has been part of no quorum.
    Blank,
    /// Data of the cluster with this id.
    Member(u64),
    /// Data of the cluster with this id, which last ran at another address.
    Moved(u64),
}

/// One round of replies, by the names that the node has for the hosts.
#[derive(Debug, Clone, Default)]
pub struct Census {
    /// Every polled host. Early releases report no presence.
    pub presences: PollReplies,
    /// The hosts that run with data.
    pub members: BTreeMap<String, MemberReport>,
}

/// What a running member knows of the starting node.
#[derive(Debug, Clone, Default)]
pub struct MemberReport {
    /// The id of its cluster on peer links.
    pub cluster: u64,
    /// The configurations of its groups.
    pub configurations: Vec<Configuration>,
    /// The incarnation of the first disk that had the node's name.
    pub founding_disk: Option<u64>,
    /// Whether it is connected to a process with the node's name; `None` if it was not asked, or commits no addresses.
    pub is_connected: Option<bool>,
}

impl StartingNode {
    /// The step that needs no census, if there is one.
    pub fn immediate_step(&self) -> Option<StartStep> {
        match (&self.policy, self.disk) {
            (StartPolicy::Quorum(_), DiskState::Empty) => (self.intent == StartIntent::Join).then_some(StartStep::RequestJoin),
            (StartPolicy::Quorum(_), _) => Some(StartStep::Start),
            (StartPolicy::Ensemble(_), DiskState::Empty) => (self.intent == StartIntent::Join).then_some(StartStep::AwaitAdmission),
            (StartPolicy::Ensemble(founders), disk) => (disk == DiskState::Member(founders.cluster)).then_some(StartStep::Start),
            (StartPolicy::Unanimous, _) => None,
        }
    }

    /// Decides on one census.
    pub fn next_step(&self, census: &Census) -> StartStep {
        if let Some(step) = self.immediate_step() {
            return step;
        }
        let has_original = |cluster| census.member(self.name(), cluster).is_some();
        match (&self.policy, self.disk) {
            (StartPolicy::Unanimous, DiskState::Empty) => self.bootstrap_unanimously(census),
            (StartPolicy::Unanimous, DiskState::Member(id) | DiskState::Moved(id)) if has_original(id) => StartStep::ExitAsCopy,
            (StartPolicy::Unanimous, DiskState::Moved(cluster)) => self.change_address(cluster, census),
            (StartPolicy::Unanimous, _) => StartStep::Start,
            (StartPolicy::Quorum(founders) | StartPolicy::Ensemble(founders), disk) => match disk {
                DiskState::Empty | DiskState::Blank => self.bootstrap_by_quorum(founders, census),
                DiskState::Member(_) | DiskState::Moved(_) => founders.describe_split(census).map_or(StartStep::Start, StartStep::Wait),
            },
        }
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        &self.identity.applicant.node.name
    }

    fn bootstrap_unanimously(&self, census: &Census) -> StartStep {
        let may_found = self.intent == StartIntent::Found || self.identity.promise.is_some();
        match self.identity.next_step(&census.presences) {
            StartStep::ReadSettings | StartStep::Promise(_) if !may_found => StartStep::Wait(format!(
                "no listed node has data, and {NO_FOUNDING_REQUEST} or with --restore, and renew any --new-cluster-until, which is \
                 Helm's `bootstrap`. With bundles, install those of `concur bundle create --restore` or `--new-cluster`"
            )),
            step => step,
        }
    }

    fn bootstrap_by_quorum(&self, founders: &Founders, census: &Census) -> StartStep {
        if census.members.is_empty()
            && let Some(name) = census.presences.keys().find(|name| census.has_data(name))
        {
            return StartStep::Wait(format!("member {name} has data, and is starting; see its log"));
        }
        if census.members.is_empty() && self.disk == DiskState::Empty && self.intent != StartIntent::Found {
            return StartStep::Wait(format!("no member with data answers, and {NO_FOUNDING_REQUEST}"));
        }

        let is_removed = census.has_removed(self.name());
        let is_accepted = census.members.values().all(|member| member.cluster == founders.cluster && self.is_founder_for(member));
        match self.policy {
            _ if is_accepted && !is_removed => StartStep::Start,
            StartPolicy::Ensemble(_) => StartStep::AwaitAdmission,
            // A node that cannot complete a quorum does no harm, and the members tell it why they reject it.
            _ if !founders.have_quorum_without_data(census) => StartStep::Start,
            _ if is_removed => StartStep::ExitAsRemoved,
            _ => StartStep::AwaitAdmission,
        }
    }

    /// Whether a member knows of no other disk with this node's name.
    fn is_founder_for(&self, member: &MemberReport) -> bool {
        let incarnation = self.identity.applicant.incarnation;
        let mut entries = member.configurations.iter().filter_map(|configuration| configuration.member_by_name(self.name()));
        member.founding_disk.is_none_or(|disk| disk == incarnation)
            && entries.all(|entry| entry.member_id == 0 && [0, incarnation].contains(&entry.incarnation))
    }

    fn change_address(&self, cluster: u64, census: &Census) -> StartStep {
        let mut other_names = census.presences.keys().filter(|name| *name != self.name());
        let is_connected = |name: &&String| census.member(name, cluster).is_some_and(|member| member.is_connected == Some(true));
        if let Some(name) = other_names.clone().find(is_connected) {
            return StartStep::Wait(format!("{name} is still connected to another process with this node's name: stop one of the two"));
        }

        let has_answered = |name: &String| census.presence(name).is_some() || census.member(name, cluster).is_some();
        StartStep::Move { is_unanimous: other_names.all(has_answered) }
    }
}

impl Founders {
    fn have_quorum_without_data(&self, census: &Census) -> bool {
        let ids = ReplicaSet::first(self.names.len());
        let empty: ReplicaSet = ids.iter().filter(|id| !census.has_data(&self.names[usize::from(id.0)])).collect();
        self.quorums.iter().any(|quorums| quorums.is_quorum(Phase::Accept, empty.intersection(quorums.voters)))
    }

    /// Why a node with another cluster's data must wait, if most founders have bootstrapped without it.
    fn describe_split(&self, census: &Census) -> Option<String> {
        let has_founded = |name: &&str| census.cluster_of(name) == Some(self.cluster);
        let names = Vec::from_iter(self.names.iter().map(String::as_str).filter(has_founded));
        (2 * names.len() > self.names.len()).then(|| {
            format!(
                "servers {} have bootstrapped another ensemble, without this server's data. To keep that data, stop them, move their data \
                 directories away, and start them again. To keep theirs, do so with this server's",
                names.join(", ")
            )
        })
    }
}

impl Census {
    /// A host's presence, unless another node answers at its address.
    pub fn presence(&self, name: &str) -> Option<&Presence> {
        self.presences.get(name)?.as_ref().ok().filter(|presence| presence.has_name(name))
    }

    /// The report of a host that runs under this name in this cluster.
    pub fn member(&self, name: &str, cluster: u64) -> Option<&MemberReport> {
        let is_other_node = matches!(self.presences.get(name), Some(Ok(presence)) if !presence.has_name(name));
        self.members.get(name).filter(|member| member.cluster == cluster && !is_other_node)
    }

    /// The cluster whose data a host reports in its presence.
    fn cluster_of(&self, name: &str) -> Option<u64> {
        match self.presence(name)? {
            Presence::Member { cluster, is_blank: false, .. } => Some(*cluster),
            _ => None,
        }
    }

    fn has_data(&self, name: &str) -> bool {
        self.members.contains_key(name) || self.cluster_of(name).is_some()
    }

    /// Whether a group has removed this member, and none lists it.
    fn has_removed(&self, name: &str) -> bool {
        let mut configurations = self.members.values().flat_map(|member| &member.configurations);
        configurations.clone().all(|configuration| configuration.member_by_name(name).is_none())
            && configurations.any(|configuration| configuration.removed_members.iter().any(|(removed, _)| removed == name))
    }
}
