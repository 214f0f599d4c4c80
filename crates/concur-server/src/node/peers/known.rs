//! What nodes know of one another, whichever way they are reached.

use bytes::Bytes;
use concur_core::{GroupId, Health, wire_struct};
use concur_peers::{Configuration, DiskStart, Member, OldCopy};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Messages from peers that may wait for the driver; more wait in the sockets.
pub(crate) const INBOX_MAX: usize = 256;

/// Who this node is to its peers.
#[derive(Debug, Clone)]
pub(crate) struct Me {
    /// The cluster.
    pub(crate) cluster: u64,
    /// What tells clusters apart that have the same members.
    pub(crate) token: String,
    /// Its name.
    pub(crate) name: String,
    /// Its id.
    pub(crate) node: u64,
    /// This start, and on which disk.
    pub(crate) start: DiskStart,
    /// Where clients reach it.
    pub(crate) client_urls: Vec<String>,
    /// Where peers reach it, as far as it was told.
    pub(crate) peer: String,
    /// The highest feature level that this program knows.
    pub(crate) level: u32,
    /// The name it was started with, if the member list has another name for it; else empty.
    pub(crate) started_as: String,
}

impl Me {
    pub(crate) fn attributes(&self) -> Attributes {
        Attributes { name: self.started_as.clone(), client_urls: self.client_urls.clone(), uids: Vec::new() }
    }
}

/// What a member says of itself, and no configuration stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// The name it was started with, if the member list has another name for it.
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    /// Its [`uid`](Member::uid) in each of its groups; empty if it did not say.
    pub(crate) uids: Vec<u64>,
}

wire_struct!(Attributes { name, client_urls, uids });

impl Attributes {
    /// Whether they are this member's, and not those of an earlier member with its name.
    pub(crate) fn describe(&self, member: &Member) -> bool {
        member.uid == 0 || self.uids.is_empty() || self.uids.contains(&member.uid)
    }
}

/// A peer, as the configurations of the groups have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    /// Its id.
    pub(crate) node: u64,
    /// Its name.
    pub(crate) name: String,
    /// Where it listens for peers: `host:port`, or with `https://` before it by TLS.
    pub(crate) address: String,
    /// The other addresses that its groups list for it.
    pub(crate) fallbacks: Vec<String>,
    /// Whether it votes in a group, so that it must come with the disk with which it voted.
    pub(crate) votes: bool,
    /// The incarnation of that disk, if a configuration names it; else 0.
    pub(crate) incarnation: u64,
}

impl Peer {
    pub(crate) fn new(node: u64, name: &str, address: &str) -> Self {
        Self { node, name: name.to_owned(), address: address.to_owned(), fallbacks: Vec::new(), votes: false, incarnation: 0 }
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> + Clone {
        std::iter::once(&self.address).chain(&self.fallbacks)
    }

    pub(crate) fn add_fallback(&mut self, address: &str) {
        if !address.is_empty() && self.addresses().all(|known| known != address) {
            self.fallbacks.push(address.to_owned());
        }
    }
}

/// A group, as a node that joins is told of it.
#[derive(Debug, Clone)]
pub(crate) struct Listed {
    pub(crate) id: GroupId,
    pub(crate) namespace: String,
    pub(crate) per_key: bool,
    pub(crate) configuration: Arc<Configuration>,
    /// This node takes itself for a founder, and has not taken part yet.
    pub(crate) is_blank: bool,
}

/// What comes from peers.
#[derive(Debug)]
pub(crate) enum FromPeer {
    /// Envelopes, in the order they were sent.
    Frames(u64, Vec<Bytes>),
    /// A hint about a connection.
    Health(u64, Health),
    /// A node of this cluster that no known configuration lists has connected and gave this address. It may know a later configuration.
    Stranger(String),
    /// A member replied with the configurations that it knows.
    Told(Told),
    /// A peer called or answered, and said who it is.
    Met(u64, Met),
    /// A member's attributes: from its hello, from another member, or from this node's data directory.
    Attributes(u64, Attributes),
}

/// What a peer's hello says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Met {
    /// The highest feature level that its program knows.
    pub(crate) level: u32,
    /// The cluster id in its configuration, or 0.
    pub(crate) cluster_id: u64,
}

/// What peers say of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// A peer recognised the disk as an old copy.
    pub(crate) old_copy: Option<String>,
    /// The peers that refuse it for another reason, with their messages.
    pub(crate) refused: BTreeMap<u64, String>,
    /// A peer knows that this node was removed.
    pub(crate) removed: bool,
}

impl Standing {
    /// A node sends nothing more once it learns that its disk is an old copy.
    pub(crate) fn is_silenced(&self) -> bool {
        self.old_copy.is_some()
    }
}

pub(crate) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn old_copy(name: &str, why: OldCopy) -> String {
    format!(
        "{name} {why}: an old copy of its data directory was restored, which has forgotten what it promised. Stop it and bring the newest data \
         directory back, or empty it and let it be rebuilt with `concur member replace {name}`. If that leaves no quorum, as when all \
         volumes were restored from snapshots, stop all members and run `concur recover` on the one with the newest copy"
    )
}

/// The configurations that a member of a cluster knows.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) cluster: u64,
    pub(crate) configurations: Vec<(GroupId, Configuration)>,
}
