//! The driver's interface to other nodes: which ones to connect to, and the messages to and from them.
//!
//! Nodes are identified by ids derived from their names; the driver maps these to each group's replica ids. The set of peers to dial and
//! accept changes at run time ([`Peers::set_peers`]). [`Links`] carries the messages, over streams or within one process
//! ([`InProcessTransport`]). Links may lose messages.
//!
//! Once a peer reports that a node's disk is a stale copy, the node exchanges no messages for the rest of its run, because peers that do
//! not remember the disk would count its vote. A node whose disk is rejected for another reason continues with the peers that accept it.

mod in_process;
#[cfg(feature = "serve")]
mod in_process_queries;
mod peer_info;
#[cfg(feature = "serve")]
mod streams;

use concur_base::{Health, Pieces};
use concur_network::LinkLoad;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

pub use in_process::InProcessTransport;
#[cfg(feature = "serve")]
pub(crate) use in_process_queries::{InProcessQueries, QueryHandler, Responder};
pub(crate) use peer_info::{Attributes, GroupListing, LocalIdentity, MembershipReport, Peer, PeerEvent, PeerInfo};
use peer_info::{INBOX_MAX, PeerVerdicts, lock};
#[cfg(all(test, feature = "serve"))]
pub(crate) use streams::AttributeStore;
#[cfg(fuzzing)]
pub use streams::fuzzing::read_frames;
#[cfg(feature = "serve")]
pub(crate) use streams::{DiskHistory, GrpcChannel};

/// The transport between members.
#[derive(Debug)]
pub enum PeerTransport {
    /// Network streams, accepted on these listeners and dialled with this protocol.
    #[cfg(feature = "serve")]
    Streams(concur_http::Listeners, StreamProtocol),
    /// Channels within this process.
    InProcess(InProcessTransport),
}

/// The protocol of the streams that a node opens. Its listeners accept both.
#[cfg(feature = "serve")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamProtocol {
    /// Frames on the raw connection. The node falls back to gRPC for a peer that rejects them.
    Tcp,
    /// gRPC over HTTP/2.
    Grpc,
}

#[cfg(feature = "serve")]
impl StreamProtocol {
    /// The name in configuration files, logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Grpc => "grpc",
        }
    }
}

/// The minimum interval between reports of the durable log position to peers.
const DURABLE_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A transport to peers.
pub(crate) trait Links: Debug {
    /// Sets the peers to dial and accept, and the groups to list on request. Returns the nodes whose links were closed. Must be called on
    /// the runtime.
    fn set_peers(&mut self, peers: BTreeMap<u64, Peer>, groups: Vec<GroupListing>) -> Vec<u64>;

    /// Queues an envelope for a peer.
    fn send(&mut self, to: u64, is_urgent: bool, bytes: Pieces);

    /// Queues an envelope that may be delayed briefly and coalesced with the next.
    fn send_deferred(&mut self, to: u64, bytes: Pieces) {
        self.send(to, false, bytes);
    }

    /// Sends the queued envelopes without blocking. Returns true if envelopes remain for the writer task, which runs only when the caller yields.
    fn flush(&mut self) -> bool;

    /// Measures how long data has waited on each link since the last call. A transport without queues returns nothing.
    fn sample_loads(&mut self) -> Vec<(u64, LinkLoad)> {
        Vec::new()
    }

    /// Reports the durable log position to the peers.
    fn report_durable(&mut self, durable_position: u64);

    /// Requests the configurations of a node in this cluster. The response is [`PeerEvent::MembershipReport`]. Must be called on the
    /// runtime.
    fn query_membership(&self, address: String);

    /// Closes all links.
    fn close(&mut self);
}

/// The sending side of all links, and the single queue of incoming messages.
#[derive(Debug)]
pub(crate) struct Peers {
    local_identity: LocalIdentity,
    links: Box<dyn Links>,
    inbox: mpsc::Receiver<PeerEvent>,
    connected_nodes: BTreeSet<u64>,
    /// The durable log position last reported to peers, and when it was reported.
    last_report: (u64, Option<Instant>),
    peer_verdicts: Arc<Mutex<PeerVerdicts>>,
    /// This node's disk is a stale copy, so it no longer exchanges messages.
    is_isolated: bool,
}

impl Peers {
    fn new(
        local_identity: LocalIdentity,
        links: Box<dyn Links>,
        inbox: mpsc::Receiver<PeerEvent>,
        peer_verdicts: Arc<Mutex<PeerVerdicts>>,
    ) -> Self {
        Self { local_identity, links, inbox, connected_nodes: BTreeSet::new(), last_report: (0, None), peer_verdicts, is_isolated: false }
    }

    /// The reason why peers reject this node's disk, if they do.
    pub(crate) fn disk_rejection(&self) -> Option<String> {
        let peer_verdicts = lock(&self.peer_verdicts);
        peer_verdicts.stale_disk_reason.as_ref().or_else(|| peer_verdicts.disk_rejections.values().next()).cloned()
    }

    /// Makes the node isolate itself, as if a peer had found its disk stale.
    pub(crate) fn reject_own_disk(&self, reason: &str) {
        lock(&self.peer_verdicts).stale_disk_reason = Some(reason.into());
    }

    /// See [`PeerVerdicts::has_lost_votes`].
    pub(crate) fn has_lost_votes(&self) -> bool {
        lock(&self.peer_verdicts).has_lost_votes()
    }

    /// Whether a peer has reported that this node was removed from all its groups.
    pub(crate) fn is_removed(&self) -> bool {
        lock(&self.peer_verdicts).is_removed
    }

    /// Reports the durable log position to the peers, at most once per `DURABLE_REPORT_INTERVAL`.
    pub(crate) fn report_durable(&mut self, durable_position: u64) {
        let (reported_position, reported_at) = self.last_report;
        if durable_position > reported_position && reported_at.is_none_or(|reported_at| reported_at.elapsed() >= DURABLE_REPORT_INTERVAL) {
            self.last_report = (durable_position, Some(Instant::now()));
            self.links.report_durable(durable_position);
        }
    }

    pub(crate) fn local_identity(&self) -> &LocalIdentity {
        &self.local_identity
    }

    /// The cluster that this node belongs to.
    pub(crate) fn link_cluster_id(&self) -> u64 {
        self.local_identity.link_cluster_id
    }

    /// Sets the peers to connect to; see [`Links::set_peers`].
    pub(crate) fn set_peers(&mut self, peers: Vec<Peer>, groups: Vec<GroupListing>) {
        if lock(&self.peer_verdicts).must_isolate() {
            return;
        }
        let other_peers = peers.into_iter().filter(|peer| peer.node_id != self.local_identity.node_id);
        let by_node: BTreeMap<u64, Peer> = other_peers.map(|peer| (peer.node_id, peer)).collect();
        self.connected_nodes.retain(|node| by_node.contains_key(node));
        for closed_node in self.links.set_peers(by_node, groups) {
            self.connected_nodes.remove(&closed_node);
        }
    }

    /// See [`Links::query_membership`].
    pub(crate) fn query_membership(&self, address: String) {
        self.links.query_membership(address);
    }

    /// See [`Links::send`].
    pub(crate) fn send(&mut self, to: u64, is_urgent: bool, bytes: Pieces) {
        self.links.send(to, is_urgent, bytes);
    }

    /// See [`Links::send_deferred`].
    pub(crate) fn send_deferred(&mut self, to: u64, bytes: Pieces) {
        self.links.send_deferred(to, bytes);
    }

    /// See [`Links::flush`].
    pub(crate) fn flush(&mut self) -> bool {
        self.links.flush()
    }

    /// See [`Links::sample_loads`].
    pub(crate) fn sample_loads(&mut self) -> Vec<(u64, LinkLoad)> {
        self.links.sample_loads()
    }

    /// Closes all links once a peer has reported that this node was removed, or that its disk is a stale copy. Returns true only on the
    /// call that closes them.
    pub(crate) fn isolate_if_rejected(&mut self) -> bool {
        let is_new = !self.is_isolated && lock(&self.peer_verdicts).must_isolate();
        if is_new {
            self.is_isolated = true;
            self.links.close();
            self.connected_nodes.clear();
        }
        is_new
    }

    /// Appends the received messages to `events`, without blocking. Returns whether there were any.
    pub(crate) fn poll(&mut self, cx: &mut std::task::Context<'_>, events: &mut Vec<PeerEvent>) -> bool {
        let len_before = events.len();
        let _ = self.inbox.poll_recv_many(cx, events, INBOX_MAX);
        for event in &events[len_before..] {
            match event {
                PeerEvent::Health(id, Health::Up) => self.connected_nodes.insert(*id),
                PeerEvent::Health(id, Health::Down) => self.connected_nodes.remove(id),
                _ => true,
            };
        }
        events.len() > len_before
    }

    /// The connected peers.
    pub(crate) fn connected_nodes(&self) -> &BTreeSet<u64> {
        &self.connected_nodes
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.links.close();
    }
}

/// Limits for peer listeners, which have few connections with high throughput.
#[cfg(feature = "serve")]
pub(crate) fn listener_limits() -> concur_http::ServeLimits {
    concur_http::ServeLimits {
        connections_max: 256,
        stream_window_bytes: 16 << 20,
        connection_window_bytes: 32 << 20,
        frame_bytes_max: 1 << 20,
        // Frees the connections of peers that have vanished without closing them.
        ping_interval: Duration::from_secs(30),
        ping_apart_min: Duration::ZERO,
        drain_time_max: Duration::ZERO,
        ..concur_http::ServeLimits::default()
    }
}
