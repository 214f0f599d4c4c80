//! An in-process transport, which connects members without sockets.

use super::peer_info::{GroupListing, INBOX_MAX, LocalIdentity, Peer, PeerEvent, PeerInfo, PeerVerdicts, lock, stale_disk_message};
use super::{Links, Peers};
use bytes::Bytes;
use concur_core::Health;
use concur_peers::{DiskRecord, FEATURE_LEVEL};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Connects members within one process, without sockets. For as long as it exists, it checks each member's disk against the one seen
/// before.
#[derive(Debug, Clone, Default)]
pub struct InProcessTransport {
    network: Arc<Mutex<InProcessNetwork>>,
}

#[derive(Debug, Default)]
struct InProcessNetwork {
    inboxes: BTreeMap<u64, mpsc::Sender<PeerEvent>>,
    seen: BTreeMap<u64, DiskRecord>,
}

impl InProcessTransport {
    /// Adds a member, or returns why its disk is rejected.
    fn join(&self, me: &LocalIdentity, inbox: mpsc::Sender<PeerEvent>) -> Result<(), String> {
        let InProcessNetwork { inboxes, seen } = &mut *lock(&self.network);
        let seen_disk = seen.entry(me.node).or_default();
        seen_disk.verify(&me.start).map_err(|reason| stale_disk_message(&me.name, reason))?;
        seen_disk.record_boot(&me.start);
        for (&other, to) in inboxes.iter() {
            // All members run in one process, so they support the same feature level.
            let peer_info = || PeerInfo { level: FEATURE_LEVEL, cluster_id: 0 };
            let _ = to.try_send(PeerEvent::Hello(me.node, peer_info()));
            let _ = to.try_send(PeerEvent::Health(me.node, Health::Up));
            let _ = inbox.try_send(PeerEvent::Hello(other, peer_info()));
            let _ = inbox.try_send(PeerEvent::Health(other, Health::Up));
        }
        inboxes.insert(me.node, inbox);
        Ok(())
    }

    fn leave(&self, me: u64) {
        let InProcessNetwork { inboxes, .. } = &mut *lock(&self.network);
        inboxes.remove(&me);
        for to in inboxes.values() {
            let _ = to.try_send(PeerEvent::Health(me, Health::Down));
        }
    }

    fn record_durable(&self, me: u64, log_durable: u64) {
        if let Some(seen) = lock(&self.network).seen.get_mut(&me) {
            seen.record_durable(log_durable);
        }
    }

    fn send(&self, me: u64, to: u64, frames: Vec<Bytes>) {
        let InProcessNetwork { inboxes, .. } = &*lock(&self.network);
        if let Some(inbox) = inboxes.get(&to) {
            // Links may lose messages, so drop these if the inbox is full.
            let _ = inbox.try_send(PeerEvent::Frames(me, frames));
        }
    }
}

/// One member's links to the others.
#[derive(Debug)]
struct InProcessLinks {
    me: u64,
    transport: InProcessTransport,
    /// The queued frames for each peer.
    frames: BTreeMap<u64, Vec<Bytes>>,
    has_joined: bool,
}

impl Peers {
    /// Connects to the other members in this process.
    pub(crate) fn local(me: LocalIdentity, transport: InProcessTransport) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_MAX * 16);
        let mut peer_verdicts = PeerVerdicts::default();
        let joined = transport.join(&me, sender);
        let links = InProcessLinks { me: me.node, transport, frames: BTreeMap::new(), has_joined: joined.is_ok() };
        if let Err(reason) = joined {
            tracing::error!("this node's disk was rejected: {reason}");
            peer_verdicts.stale_disk = Some(reason);
        }
        Self::new(me, Box::new(links), inbox, Arc::new(Mutex::new(peer_verdicts)))
    }
}

impl Links for InProcessLinks {
    fn set_peers(&mut self, peers: BTreeMap<u64, Peer>, _: Vec<GroupListing>) -> Vec<u64> {
        self.frames.retain(|node, _| peers.contains_key(node));
        for node in peers.into_keys() {
            self.frames.entry(node).or_default();
        }
        Vec::new()
    }

    fn send(&mut self, to: u64, _: bool, bytes: Bytes) {
        if let Some(frames) = self.frames.get_mut(&to) {
            frames.push(bytes);
        }
    }

    fn flush(&mut self) -> bool {
        for (&to, frames) in self.frames.iter_mut().filter(|(_, frames)| !frames.is_empty()) {
            self.transport.send(self.me, to, std::mem::take(frames));
        }
        false
    }

    fn report_durable(&mut self, log_durable: u64) {
        self.transport.record_durable(self.me, log_durable);
    }

    fn query_membership(&self, _: String) {}

    fn close(&mut self) {
        if std::mem::take(&mut self.has_joined) {
            self.transport.leave(self.me);
        }
        self.frames.clear();
    }
}
