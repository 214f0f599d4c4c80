//! The information that nodes have about one another, independent of the transport.

pub(crate) use crate::records::contents::Attributes;
use bytes::Bytes;
use concur_base::{GroupId, Health};
use concur_peers::{Configuration, DiskReport, Member, StaleDisk};
use concur_replica::PeerIdentity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum number of peer messages queued for the driver. Further messages wait in the sockets.
pub(crate) const INBOX_MAX: usize = 256;

/// The identity that this node presents to its peers.
#[derive(Debug, Clone)]
pub(crate) struct LocalIdentity {
    /// The cluster id used on peer links.
    pub(crate) link_cluster_id: u64,
    /// Distinguishes clusters that have the same members.
    pub(crate) token: String,
    /// The member name.
    pub(crate) name: String,
    /// The node id.
    pub(crate) node_id: u64,
    /// Identifies this run and its disk.
    pub(crate) disk: DiskReport,
    /// The client URLs.
    pub(crate) client_urls: Vec<String>,
    /// The configured peer address.
    pub(crate) peer_address: String,
    /// The region in the identity file, or empty.
    pub(crate) region: String,
    /// The highest feature level that this binary supports.
    pub(crate) feature_level: u32,
    pub(crate) extensions: Arc<BTreeSet<String>>,
    /// The name that the node was started with, if the member list has a different one; otherwise empty.
    pub(crate) display_name: String,
}

impl LocalIdentity {
    pub(crate) fn attributes(&self) -> Attributes {
        Attributes { name: self.display_name.clone(), client_urls: self.client_urls.clone(), uids: Vec::new() }
    }
}

impl Attributes {
    /// Whether these attributes belong to `member`, and not to an earlier member with the same name.
    pub(crate) fn belongs_to(&self, member: &Member) -> bool {
        member.member_id == 0 || self.uids.is_empty() || self.uids.contains(&member.member_id)
    }
}

/// A peer, as listed in the groups' configurations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The node id.
    pub(crate) node_id: u64,
    /// The member name.
    pub(crate) name: String,
    /// The peer address: `host:port`, prefixed with `https://` for TLS.
    pub(crate) address: String,
    /// The other addresses that its groups list for it.
    pub(crate) fallback_addresses: Vec<String>,
    /// Whether the peer votes in any group, in which case it must keep the disk with which it voted.
    pub(crate) is_voter: bool,
    /// The incarnation of that disk, if a configuration names it; else 0.
    pub(crate) incarnation: u64,
}

impl Peer {
    pub(crate) fn new(node_id: u64, name: &str, address: &str) -> Self {
        Self {
            node_id,
            name: name.to_owned(),
            address: address.to_owned(),
            fallback_addresses: Vec::new(),
            is_voter: false,
            incarnation: 0,
        }
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> + Clone {
        std::iter::once(&self.address).chain(&self.fallback_addresses)
    }

    pub(crate) fn add_fallback(&mut self, address: &str) {
        if !address.is_empty() && self.addresses().all(|known_address| known_address != address) {
            self.fallback_addresses.push(address.to_owned());
        }
    }
}

/// A group, as it is reported to a joining node.
#[derive(Debug, Clone)]
pub(crate) struct GroupListing {
    pub(crate) id: GroupId,
    pub(crate) namespace: String,
    pub(crate) is_per_key: bool,
    pub(crate) configuration: Arc<Configuration>,
    /// This node is configured as an initial member, but has not participated in the group yet.
    pub(crate) is_bootstrapping: bool,
}

/// An event from a peer.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// Envelopes, in the order they were sent.
    Frames(u64, Vec<Bytes>),
    /// A hint about a connection.
    Health(u64, Health),
    /// A node of this cluster that no known configuration lists has connected and gave this address. It may know a later configuration.
    UnknownPeer(String),
    /// A member replied with the configurations that it knows.
    MembershipReport(MembershipReport),
    /// A peer identified itself, on an incoming or outgoing connection.
    Hello(u64, PeerInfo),
    /// A member's attributes: from its hello, from another member, or from this node's data directory.
    Attributes(u64, Attributes),
}

/// The information from a peer's hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerInfo {
    /// The peer's member name.
    pub(crate) name: String,
    /// Its region and its disk.
    pub(crate) identity: PeerIdentity,
    /// The highest feature level that the peer supports.
    pub(crate) feature_level: u32,
    /// The kinds and strategies that it has announced.
    pub(crate) extensions: Arc<BTreeSet<String>>,
    /// The history of the directory that the peer runs, or 0.
    pub(crate) directory_history: concur_base::Epoch,
    /// The cluster id in the peer's configuration, or 0.
    pub(crate) cluster_id: u64,
}

/// The peers' verdicts on this node and its disk.
#[derive(Debug, Default)]
pub(crate) struct PeerVerdicts {
    /// A peer detected that the disk is a stale copy, or this node that it is gone.
    pub(crate) stale_disk_reason: Option<String>,
    /// The peers that reject the disk for another reason, with their messages.
    pub(crate) disk_rejections: BTreeMap<u64, String>,
    /// The peers that have accepted the disk since this node started.
    pub(crate) accepting_peers: BTreeSet<u64>,
    /// A peer reported that this node was removed.
    pub(crate) is_removed: bool,
}

impl PeerVerdicts {
    #[cfg(feature = "serve")]
    pub(crate) fn record_acceptance(&mut self, peer: u64) {
        self.disk_rejections.remove(&peer);
        self.accepting_peers.insert(peer);
    }

    /// Whether a peer knows that this member has voted with another disk. A peer that first accepted this disk has changed its own data
    /// directory since, and must not be able to stop a healthy cluster.
    pub(crate) fn has_lost_votes(&self) -> bool {
        self.disk_rejections.keys().any(|peer| !self.accepting_peers.contains(peer))
    }

    /// Whether the node must stop exchanging messages, which it does once it learns that its disk is a stale copy, or that it was removed.
    /// Several such nodes could otherwise form a quorum.
    pub(crate) fn must_isolate(&self) -> bool {
        self.stale_disk_reason.is_some() || self.is_removed
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn stale_disk_message(name: &str, reason: StaleDisk) -> String {
    format!(
        "{name} {reason}: an old copy of its data directory was restored, which lacks its latest votes. Stop it and restore the newest data \
        directory, or move this one away and rebuild the member with `concur member replace {name}`. If that leaves no quorum, as when all \
        volumes were restored from snapshots, stop all members and run `concur recover` on the one with the newest copy"
    )
}

/// The configurations that a cluster member reported.
#[derive(Debug)]
pub(crate) struct MembershipReport {
    pub(crate) link_cluster_id: u64,
    pub(crate) configurations: Vec<(GroupId, Configuration)>,
}
