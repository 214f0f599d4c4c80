//! Network streams to and from the other nodes.
//!
//! Each node dials every other node and sends on the stream that it dialled; it receives on the streams that the others dialled. A stream
//! starts with a hello from each side, which identifies the cluster, the node, its disk and its run (one lifetime of its process). A node
//! rejects a release older than 0.1.2, another cluster, a hello addressed to another node, and a voter whose disk was replaced and has
//! therefore lost its promises. A learner may use any disk. A stale copy of a disk is always rejected:
//! [`DiskRecord`](concur_peers::DiskRecord) detects it from the node's record of each peer (`disk_history`), and both sides of a stream
//! check.
//!
//! Clusters with the same names have the same link ids, so a peer must also have this node's history, and prove that it is the listed member
//! (`handshake`). A node that cannot be dialled opens the stream for the other direction as well (`reverse_connections`).
//!
//! The dialling node chooses the [`StreamProtocol`], and a listener accepts both. A TCP stream consists of frames on the raw connection
//! (`framing`), which the driver writes directly. A gRPC stream is one bidirectional call on its own HTTP/2 connection (`grpc_channel`). If
//! the other side rejects the frames' preface, as an HTTP proxy does, the node warns and falls back to gRPC.
//! Both protocols detect failures in the same way (`liveness`).
//!
//! Links may lose messages. Streams drop messages to an unreachable peer, and drop the oldest message when a queue is full. Urgent
//! messages (elections, heartbeats, lease renewals) overtake data, even a partly sent envelope (`fragments`), and snapshots come last.
//!
//! A peer whose address starts with `https://` is dialled over TLS; its listener decides whether to request client certificates. The hello
//! is checked in the same way with or without TLS.
//!
//! Messages from a peer with an emulated round-trip time are delayed by half of it (`emulated_latency`).
//!
//! A reset or refused connection is reported immediately, as a hint that the peer's process has exited.

mod acceptor;
mod attributes;
mod decision_rules;
mod dial_task;
mod disk_history;
mod emulated_latency;
mod fragments;
mod framing;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod grpc_channel;
mod handshake;
mod liveness;
mod outbox;
mod reverse_connections;
mod sending;

pub(crate) use acceptor::Acceptor;
pub(crate) use disk_history::DiskHistory;
pub(crate) use grpc_channel::GrpcChannel;

use super::peer_info::{GroupListing, INBOX_MAX, LocalIdentity, Peer, PeerEvent, PeerVerdicts, lock};
use super::{Links, Peers, StreamProtocol};
use crate::config::NodeConfig;
use crate::data_dir::lineage::LineageStore;
use crate::metrics::PeerMetrics;
use acceptor::InboundHandler;
pub(crate) use attributes::AttributeStore;
use concur_base::Pieces;
use concur_directory::Directory;
use concur_network::LinkLoad;
use concur_tls::Dialer;
use dial_task::DialTask;
use handshake::{PeerDirectory, SharedPeerState};
use outbox::Outbox;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// How often the node persists the log positions that peers report.
const PERSIST_INTERVAL: Duration = Duration::from_secs(5);

/// The streams that this node dials.
#[derive(Debug)]
struct Streams {
    shared: SharedPeerState,
    inbound: InboundHandler,
    dialer: Dialer,
    protocol: StreamProtocol,
    /// The addresses in this node's list. Nodes that have moved together find each other there.
    listed_nodes: BTreeMap<String, String>,
    outboxes: BTreeMap<u64, (Peer, Arc<Outbox>)>,
    /// The durable log position last reported to peers.
    reported_durable_position: u64,
}

impl Peers {
    /// Creates the dialling side and the acceptor. Must be called on a runtime.
    pub(crate) fn over_streams(
        identity: LocalIdentity,
        lineage: Arc<LineageStore>,
        data_dir: &Path,
        config: &NodeConfig,
        protocol: StreamProtocol,
        metrics: PeerMetrics,
        local_copy: watch::Receiver<Option<Arc<Directory>>>,
    ) -> (Self, Acceptor) {
        let (dialer, emulated_rtts) = (config.dialer.clone(), Arc::new(config.emulated_rtts.clone()));
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        let (disk_history, peer_verdicts) = (Arc::new(DiskHistory::read(data_dir)), Arc::<Mutex<PeerVerdicts>>::default());
        let attributes = Arc::new(AttributeStore::read(data_dir));
        attributes
            .all()
            .into_iter()
            .for_each(|(node, member_attributes)| drop(sender.try_send(PeerEvent::Attributes(node, member_attributes))));
        let shared = SharedPeerState {
            local_identity: identity.clone(),
            directory: Arc::default(),
            attributes,
            verified_runs: Arc::default(),
            reverse_connections: Arc::default(),
            connections: Arc::default(),
            local_copy,
            disk_history,
            lineage,
            peer_verdicts: peer_verdicts.clone(),
            inbox: sender,
            metrics,
            emulated_rtts,
        };
        tokio::spawn(persist_peer_state(shared.clone()));
        let inbound = InboundHandler::new(shared.clone());
        let acceptor = Acceptor::new(inbound.clone());
        let listed_nodes = config.listing.as_ref().map(|listing| listing.nodes.clone()).unwrap_or_default();
        let streams = Streams { shared, inbound, dialer, protocol, listed_nodes, outboxes: BTreeMap::new(), reported_durable_position: 0 };
        (Self::new(identity, Box::new(streams), inbox, peer_verdicts), acceptor)
    }
}

impl Links for Streams {
    fn set_peers(&mut self, mut peers: BTreeMap<u64, Peer>, groups: Vec<GroupListing>) -> Vec<u64> {
        for (name, address) in &self.listed_nodes {
            peers.values_mut().filter(|peer| peer.name.eq_ignore_ascii_case(name)).for_each(|peer| peer.add_fallback(address));
        }

        let mut closed_nodes = Vec::new();
        self.outboxes.retain(|node, (dialled_peer, outbox)| {
            let is_unchanged = peers.get(node).is_some_and(|peer| peer.address == dialled_peer.address);
            if !is_unchanged {
                outbox.close();
                closed_nodes.push(*node);
            }
            is_unchanged
        });
        for (&node, peer) in peers.iter().filter(|(_, peer)| !peer.address.is_empty()) {
            self.outboxes.entry(node).or_insert_with(|| {
                let outbox = Arc::new(Outbox::default());
                outbox.report_durable(self.reported_durable_position);
                let task = DialTask {
                    shared: self.shared.clone(),
                    inbound: self.inbound.clone(),
                    dialer: self.dialer.clone(),
                    protocol: self.protocol,
                    outbox: outbox.clone(),
                    metrics: self.shared.metrics.outbound(node),
                };
                tokio::spawn(task.run(peer.clone()));
                (peer.clone(), outbox)
            });
        }
        lock(&self.shared.peer_verdicts).disk_rejections.retain(|node, _| peers.contains_key(node));
        *lock(&self.shared.directory) = PeerDirectory { peers, groups };
        closed_nodes
    }

    fn send(&mut self, to: u64, is_urgent: bool, bytes: Pieces) {
        if let Some((_, outbox)) = self.outboxes.get(&to) {
            outbox.push(is_urgent, bytes);
        }
    }

    fn send_deferred(&mut self, to: u64, bytes: Pieces) {
        if let Some((_, outbox)) = self.outboxes.get(&to) {
            outbox.push_deferred(bytes);
        }
    }

    fn flush(&mut self) -> bool {
        self.outboxes.values().fold(false, |has_unsent, (_, outbox)| outbox.flush() | has_unsent)
    }

    fn sample_loads(&mut self) -> Vec<(u64, LinkLoad)> {
        let loads: Vec<_> = self.outboxes.iter().map(|(&node, (_, outbox))| (node, outbox.sample_load())).collect();
        loads.iter().for_each(|(node, load)| self.shared.metrics.set_link_delay(*node, load.peak_delay));
        loads
    }

    fn report_durable(&mut self, durable_position: u64) {
        self.reported_durable_position = durable_position;
        self.outboxes.values().for_each(|(_, outbox)| outbox.report_durable(durable_position));
    }

    fn query_membership(&self, address: String) {
        let (dialer, sender, lineage) = (self.dialer.clone(), self.shared.inbox.clone(), self.shared.lineage.clone());
        let LocalIdentity { name, token, peer_address, link_cluster_id, .. } = self.shared.local_identity.clone();
        tokio::spawn(async move {
            match crate::join::query_configurations(&dialer, &address, &name, &token, &peer_address, &lineage, link_cluster_id).await {
                Ok(report) => drop(sender.send(PeerEvent::MembershipReport(report)).await),
                Err(reason) => tracing::info!(address, "an unknown node connected, and the query for its membership failed: {reason}"),
            }
        });
    }

    fn close(&mut self) {
        std::mem::take(&mut self.outboxes).into_values().for_each(|(_, outbox)| outbox.close());
    }
}

/// Periodically persists the peers' durable log positions.
async fn persist_peer_state(shared: SharedPeerState) {
    while !shared.inbox.is_closed() && lock(&shared.peer_verdicts).stale_disk_reason.is_none() {
        shared.disk_history.persist().await;
        shared.attributes.persist().await;
        tokio::time::sleep(PERSIST_INTERVAL).await;
    }
}
