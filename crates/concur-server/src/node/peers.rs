//! The driver's view of the other nodes: which to reach, and the messages to and from them.
//!
//! Nodes are known by their ids, which follow from their names; the driver maps them to each group's replica ids. Whom to reach and whom to
//! accept changes while the node runs ([`Peers::keep`]). [`Links`] carries the messages: over streams, or within one program ([`Local`]).
//! Links may lose what is sent.
//!
//! Once a peer tells a node that its disk is an old copy, the node exchanges no messages for the rest of its run: peers that do not
//! remember the disk would count its vote. A node whose disk is refused for another reason continues with the peers that accept it.

mod known;
mod local;
#[cfg(feature = "serve")]
mod streams;

use bytes::Bytes;
use concur_core::Health;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

pub(crate) use known::{Attributes, FromPeer, Listed, Me, Met, Peer, Told};
use known::{INBOX_MAX, Standing, lock};
pub use local::Local;
#[cfg(feature = "serve")]
pub(crate) use streams::connect;
#[cfg(fuzzing)]
pub use streams::fuzzing::read_frames;

/// How often peers are told how far the log is durable, at most.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// How peers are reached.
pub(crate) trait Links: Debug {
    /// Sets the peers to dial and accept, and the groups to list on request. Returns which links ended. Must be called on the runtime.
    fn keep(&mut self, peers: BTreeMap<u64, Peer>, groups: Vec<Listed>) -> Vec<u64>;

    /// Queues an envelope for a peer.
    fn send(&mut self, to: u64, urgent: bool, bytes: Bytes);

    /// The same for one that may wait a moment for the next.
    fn send_unhurried(&mut self, to: u64, bytes: Bytes) {
        self.send(to, false, bytes);
    }

    /// Sends the queued envelopes without blocking. Returns whether some are left for a task, which runs only when the caller yields.
    fn flush(&mut self) -> bool;

    /// Tells the peers how far the log is durable.
    fn tell(&mut self, log_durable: u64);

    /// Asks a node of this cluster which configurations it knows; [`FromPeer::Told`] is the answer. Must be called on the runtime.
    fn ask(&self, address: String);

    /// Ends all links.
    fn close(&mut self);
}

/// The sending side of all links, and the one queue of incoming messages.
#[derive(Debug)]
pub(crate) struct Peers {
    me: Me,
    links: Box<dyn Links>,
    inbox: mpsc::Receiver<FromPeer>,
    connected: BTreeSet<u64>,
    /// How far the log was durable when peers were told last, and when that was.
    told: (u64, Option<Instant>),
    standing: Arc<Mutex<Standing>>,
    /// This node's disk is an old copy: nothing is exchanged any more.
    silenced: bool,
}

impl Peers {
    fn new(me: Me, links: Box<dyn Links>, inbox: mpsc::Receiver<FromPeer>, standing: Arc<Mutex<Standing>>) -> Self {
        Self { me, links, inbox, connected: BTreeSet::new(), told: (0, None), standing, silenced: false }
    }

    /// Why this node's disk is refused by its peers, if it is.
    pub(crate) fn refusal(&self) -> Option<String> {
        let standing = lock(&self.standing);
        standing.old_copy.as_ref().or_else(|| standing.refused.values().next()).cloned()
    }

    /// Whether a peer has said that this node was removed from all its groups.
    pub(crate) fn is_removed(&self) -> bool {
        lock(&self.standing).removed
    }

    /// Tells the peers how far the log is durable, unless they were told a moment ago.
    pub(crate) fn tell(&mut self, log_durable: u64) {
        let (told, at) = self.told;
        if log_durable > told && at.is_none_or(|at| at.elapsed() >= TELL_EVERY) {
            self.told = (log_durable, Some(Instant::now()));
            self.links.tell(log_durable);
        }
    }

    pub(crate) fn me(&self) -> &Me {
        &self.me
    }

    /// The cluster that this node belongs to.
    pub(crate) fn cluster(&self) -> u64 {
        self.me.cluster
    }

    /// Sets the peers to reach; see [`Links::keep`].
    pub(crate) fn keep(&mut self, peers: Vec<Peer>, groups: Vec<Listed>) {
        if lock(&self.standing).is_silenced() {
            return;
        }
        let others = peers.into_iter().filter(|peer| peer.node != self.me.node);
        let wanted: BTreeMap<u64, Peer> = others.map(|peer| (peer.node, peer)).collect();
        self.connected.retain(|node| wanted.contains_key(node));
        for ended in self.links.keep(wanted, groups) {
            self.connected.remove(&ended);
        }
    }

    /// See [`Links::ask`].
    pub(crate) fn ask(&self, address: String) {
        self.links.ask(address);
    }

    /// See [`Links::send`].
    pub(crate) fn send(&mut self, to: u64, urgent: bool, bytes: Bytes) {
        self.links.send(to, urgent, bytes);
    }

    /// See [`Links::send_unhurried`].
    pub(crate) fn send_unhurried(&mut self, to: u64, bytes: Bytes) {
        self.links.send_unhurried(to, bytes);
    }

    /// See [`Links::flush`].
    pub(crate) fn flush(&mut self) -> bool {
        self.links.flush()
    }

    /// Ends all links once a peer has said that this node's disk is an old copy. Returns true the first time that it does.
    pub(crate) fn heed_refusal(&mut self) -> bool {
        let is_new = !self.silenced && lock(&self.standing).is_silenced();
        if is_new {
            self.silenced = true;
            self.links.close();
            self.connected.clear();
        }
        is_new
    }

    /// Appends the received messages to `into`, without blocking.
    pub(crate) fn poll(&mut self, cx: &mut std::task::Context<'_>, into: &mut Vec<FromPeer>) -> bool {
        let before = into.len();
        let _ = self.inbox.poll_recv_many(cx, into, INBOX_MAX);
        for event in &into[before..] {
            match event {
                FromPeer::Health(id, Health::Up) => self.connected.insert(*id),
                FromPeer::Health(id, Health::Down) => self.connected.remove(id),
                _ => true,
            };
        }
        into.len() > before
    }

    /// The connected peers.
    pub(crate) fn connected(&self) -> &BTreeSet<u64> {
        &self.connected
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.links.close();
    }
}
