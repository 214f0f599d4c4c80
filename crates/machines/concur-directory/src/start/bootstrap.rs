//! The protocol by which the empty nodes of a list form one cluster. It performs no I/O.
//!
//! An empty node polls the listed hosts for their [`Presence`], and takes the [step](StartStep) that follows from the replies:
//!
//! 1. If a host belongs to a cluster, the node joins it.
//! 2. If *every* host is empty, with the same list and settings, the node durably promises the [`BootstrapRecord`] that names their disks.
//! 3. Once all have promised that record, or one has started with it, the node starts.
//!
//! A disk promises one record, so two clusters never share a disk. A majority would not be enough: the host that does not answer may have
//! the only data. Replies may be old, because a promise is never withdrawn. The price is that a disk lost between steps 2 and 3 can stall
//! the bootstrap.

use crate::REPLICAS_PER_NAMESPACE_MAX;
use concur_base::helpers::fnv1a;
use concur_base::{Wire, wire_enum, wire_struct};
use concur_peers::Newcomer;
use std::collections::BTreeMap;

/// A node's reply to a poll.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Presence {
    /// It has no data.
    Empty(EmptyNode),
    /// It belongs to a cluster.
    Member {
        /// Its name.
        name: String,
        /// The cluster's id on peer links.
        cluster: u64,
        /// Whether its lineage [is blank](crate::Lineage::is_blank).
        is_blank: bool,
    },
}

/// A node and its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Applicant {
    /// Its name, addresses and region.
    pub node: Newcomer,
    /// The incarnation with which the disk will vote.
    pub incarnation: u64,
    /// The disk's random id.
    pub disk_id: u64,
}

/// The state of a node without data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct EmptyNode {
    /// The node and its disk.
    pub applicant: Applicant,
    /// A hash of its list.
    pub list_hash: u64,
    /// A hash of the settings and the data with which it would bootstrap; `None` until it has read them.
    pub settings_hash: Option<u64>,
    /// The record that its disk has promised.
    pub promise: Option<BootstrapRecord>,
}

/// The disks and the settings of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BootstrapRecord {
    /// Every listed node, sorted by name.
    pub applicants: Vec<Applicant>,
    /// Their common [`EmptyNode::settings_hash`].
    pub settings_hash: u64,
}

/// The next step of a [starting node](crate::StartingNode).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartStep {
    /// Poll again, for this reason.
    Wait(String),
    /// Set [`EmptyNode::settings_hash`], unless the node may not bootstrap.
    ReadSettings,
    /// Store this promise, and only then report it.
    Promise(BootstrapRecord),
    /// Start as a founder of this record's cluster.
    Found(BootstrapRecord),
    /// Ask the members of the cluster with this id for admission.
    Join(u64),
    /// Open the data directory. An empty node becomes one of its configured founders.
    Start,
    /// Ask the configured members to accept this empty node, and fail unless they soon do.
    RequestJoin,
    /// Permanently stop trying to found the cluster, and wait until the configured members accept this node with an empty disk.
    AwaitAdmission,
    /// Have a member commit this node's new address, and then start.
    Move {
        /// Whether every other listed node has answered. The node may then start first, if the members cannot commit without it.
        is_unanimous: bool,
    },
    /// Exit, because the cluster has removed this node.
    ExitAsRemoved,
    /// Fail, because another process runs as this node.
    ExitAsCopy,
}

/// The reply of each listed host, or the reason why it gave none, by the name in the list.
pub type PollReplies = BTreeMap<String, Result<Presence, String>>;

impl Presence {
    /// An empty node that takes no part in this protocol.
    pub fn empty(name: &str) -> Self {
        let applicant = Applicant { node: Newcomer { name: name.into(), ..Newcomer::default() }, ..Applicant::default() };
        Self::Empty(EmptyNode { applicant, ..EmptyNode::default() })
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Empty(empty) => &empty.applicant.node.name,
            Self::Member { name, .. } => name,
        }
    }

    /// Whether the node has this name. Names come from host names, whose case does not matter.
    pub fn has_name(&self, name: &str) -> bool {
        self.name().eq_ignore_ascii_case(name)
    }
}

impl BootstrapRecord {
    /// The new cluster's id on peer links.
    pub fn cluster(&self) -> u64 {
        fnv1a(&self.to_bytes()[..]).max(1)
    }

    /// The first voters, from as many regions as possible. The other nodes of a long list join them.
    pub fn founders(&self) -> Vec<&Applicant> {
        let mut ranked = Vec::from_iter(self.applicants.iter().enumerate());
        ranked.sort_by_key(|(index, own)| self.applicants[..*index].iter().filter(|other| other.node.region == own.node.region).count());
        ranked.into_iter().take(REPLICAS_PER_NAMESPACE_MAX).map(|(_, applicant)| applicant).collect()
    }
}

impl EmptyNode {
    /// Decides on one round of replies. The node's own address need not answer, because some networks cannot route to the sender.
    pub(crate) fn next_step(&self, replies: &PollReplies) -> StartStep {
        self.decide(replies).unwrap_or_else(StartStep::Wait)
    }

    fn decide(&self, replies: &PollReplies) -> Result<StartStep, String> {
        let (mut empty_nodes, mut clusters, mut silent_hosts) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (name, reply) in replies {
            let is_own = *name == self.applicant.node.name;
            match reply {
                Ok(Presence::Empty(other)) if is_own && other.applicant == self.applicant => empty_nodes.push(self),
                Err(_) if is_own => empty_nodes.push(self),
                Ok(_) if is_own => return Err(format!("another node answers at the address of {name}: each node needs its own name")),
                Ok(other) if !other.has_name(name) => silent_hosts.push(format!("{name} (its address belongs to {:?})", other.name())),
                Ok(Presence::Empty(other)) => empty_nodes.push(other),
                Ok(Presence::Member { cluster, .. }) => drop(clusters.insert(*cluster, name.as_str())),
                Err(reason) => silent_hosts.push(format!("{name} ({reason})")),
            }
        }
        // The lists may spell the names differently, and so sort them differently.
        empty_nodes.sort_unstable_by_key(|node| &node.applicant.node.name);
        match Vec::from_iter(clusters)[..] {
            [] if silent_hosts.is_empty() => self.decide_among_empty_nodes(&empty_nodes),
            [] => Err(format!(
                "no answer from {}. A new cluster needs every listed node, because any of them may have data",
                silent_hosts.join(", ")
            )),
            [(cluster, name)] => match &self.promise {
                Some(record) if record.cluster() != cluster => {
                    Err(format!("this node has begun to bootstrap another cluster than {name}'s: empty its data directory to join {name}"))
                }
                Some(record) if self.is_founder_of(record) => self.found(record),
                _ => Ok(StartStep::Join(cluster)),
            },
            [(_, first), (_, second), ..] => Err(format!("{first} and {second} belong to different clusters: list the nodes of only one")),
        }
    }

    fn decide_among_empty_nodes(&self, nodes: &[&Self]) -> Result<StartStep, String> {
        let require = |holds: &dyn Fn(&Self) -> bool, problem: &str| {
            let names = Vec::from_iter(nodes.iter().filter(|node| !holds(node)).map(|node| node.applicant.node.name.as_str()));
            if names.is_empty() { Ok(()) } else { Err(format!("{}: {problem}", names.join(", "))) }
        };
        let Some(settings_hash) = self.settings_hash else { return Ok(StartStep::ReadSettings) };
        require(&|node| node.list_hash == self.list_hash, "the list of nodes differs from this node's")?;
        require(&|node| node.settings_hash.is_some(), "not ready to bootstrap")?;
        require(&|node| node.settings_hash == self.settings_hash, &format!("{SETTINGS} differ from this node's"))?;
        let record = BootstrapRecord { applicants: nodes.iter().map(|node| node.applicant.clone()).collect(), settings_hash };
        require(
            &|node| node.promise.as_ref().is_none_or(|promise| *promise == record),
            "a bootstrap began with other disks, nodes or settings. No listed node has data: stop them all, empty their data directories \
             and start them again",
        )?;
        if self.promise.is_none() {
            return Ok(StartStep::Promise(record));
        }
        require(&|node| node.promise.is_some(), "the bootstrap is not confirmed yet")?;
        if self.is_founder_of(&record) { self.found(&record) } else { Err("the first voters are starting".into()) }
    }

    fn is_founder_of(&self, record: &BootstrapRecord) -> bool {
        record.founders().iter().any(|founder| founder.disk_id == self.applicant.disk_id)
    }

    fn found(&self, record: &BootstrapRecord) -> Result<StartStep, String> {
        match self.settings_hash {
            None => Ok(StartStep::ReadSettings),
            Some(hash) if hash == record.settings_hash => Ok(StartStep::Found(record.clone())),
            Some(_) => Err(format!("{SETTINGS} have changed since the bootstrap began: undo that, or empty this node's data directory")),
        }
    }
}

const SETTINGS: &str = "the token, strategy, namespaces, release, strict access, root password or backups";

wire_enum!(Presence { 0 => Empty(node), 1 => Member { name, cluster, is_blank } });
wire_struct!(Applicant { node, incarnation, disk_id });
wire_struct!(EmptyNode { applicant, list_hash, settings_hash, promise });
wire_struct!(BootstrapRecord { applicants, settings_hash });
