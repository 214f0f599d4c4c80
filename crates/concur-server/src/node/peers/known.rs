//! What nodes know of one another, whichever way they are reached.

use bytes::Bytes;
use concur_core::{GroupId, Health};
use concur_peers::{Configuration, DiskStart, OldCopy};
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

/// A peer, as the configurations of the groups have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    /// Its id.
    pub(crate) node: u64,
    /// Its name.
    pub(crate) name: String,
    /// Where it listens for peers: `host:port`, or with `https://` before it by TLS.
    pub(crate) address: String,
    /// Whether it votes in a group, so that it must come with the disk with which it voted.
    pub(crate) votes: bool,
    /// The incarnation of that disk, if a configuration names it; else 0.
    pub(crate) incarnation: u64,
}

/// A group, as a node that joins is told of it.
#[derive(Debug, Clone)]
pub(crate) struct Listed {
    pub(crate) id: GroupId,
    pub(crate) namespace: String,
    pub(crate) per_key: bool,
    pub(crate) configuration: Arc<Configuration>,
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
}

/// What a peer's hello says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Met {
    /// Where clients reach it.
    pub(crate) client_urls: Vec<String>,
    /// The highest feature level that its program knows.
    pub(crate) level: u32,
    /// The name it was started with, if the member list has another name for it.
    pub(crate) name: String,
}

/// What peers say of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// A peer recognised the disk as an old copy.
    pub(crate) old_copy: Option<String>,
    /// The peers that refuse it for another reason, with their messages.
    pub(crate) refused: BTreeMap<u64, String>,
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
         directory back, or empty it and let it be rebuilt with `concur member replace {name}`"
    )
}

/// The configurations that a member of a cluster knows.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) cluster: u64,
    pub(crate) configurations: Vec<(GroupId, Configuration)>,
}
