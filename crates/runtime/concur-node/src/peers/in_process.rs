//! An in-process transport, which connects members without sockets.

use super::peer_info::{
    GroupListing, INBOX_MAX, LocalIdentity, MembershipReport, Peer, PeerEvent, PeerInfo, PeerVerdicts, lock, stale_disk_message,
};
use super::{Links, Peers};
use bytes::Bytes;
use concur_base::{GroupId, Health, Pieces};
use concur_peers::{Configuration, DiskRecord, FEATURE_LEVEL};
use concur_replica::PeerIdentity;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Connects members within one process, without sockets. It remembers each member's disk, and rejects a member that returns with a stale
/// copy.
#[derive(Debug, Clone, Default)]
pub struct InProcessTransport {
    network: Arc<Mutex<InProcessNetwork>>,
    #[cfg(feature = "serve")]
    pub(crate) queries: super::InProcessQueries,
}

#[derive(Debug, Default)]
struct InProcessNetwork {
    inboxes: BTreeMap<u64, mpsc::Sender<PeerEvent>>,
    disk_records: BTreeMap<u64, DiskRecord>,
    /// What each member in `inboxes` would say in a handshake.
    hellos: BTreeMap<u64, PeerInfo>,
    /// The groups that each member in `inboxes` runs.
    listings: BTreeMap<u64, Vec<GroupListing>>,
}

impl InProcessTransport {
    /// Adds a member, or returns why its disk is rejected.
    fn join(&self, identity: &LocalIdentity, inbox: mpsc::Sender<PeerEvent>) -> Result<(), String> {
        let InProcessNetwork { inboxes, disk_records, hellos, .. } = &mut *lock(&self.network);
        let disk_record = disk_records.entry(identity.node_id).or_default();
        disk_record.verify(&identity.disk).map_err(|reason| stale_disk_message(&identity.name, reason))?;
        disk_record.record_boot(&identity.disk);
        let peer_identity = PeerIdentity { region: Some(identity.region.clone()), incarnation: identity.disk.incarnation };
        // All members run in one process, so they support the same feature level.
        let hello = PeerInfo {
            name: identity.name.clone(),
            identity: peer_identity,
            feature_level: FEATURE_LEVEL,
            extensions: identity.extensions.clone(),
            cluster_id: 0,
            directory_history: Default::default(),
        };
        for (&other_node, other_inbox) in inboxes.iter() {
            let _ = other_inbox.try_send(PeerEvent::Hello(identity.node_id, hello.clone()));
            let _ = other_inbox.try_send(PeerEvent::Health(identity.node_id, Health::Up));
            let _ = inbox.try_send(PeerEvent::Hello(other_node, hellos[&other_node].clone()));
            let _ = inbox.try_send(PeerEvent::Health(other_node, Health::Up));
        }
        inboxes.insert(identity.node_id, inbox);
        hellos.insert(identity.node_id, hello);
        Ok(())
    }

    fn leave(&self, node_id: u64) {
        let InProcessNetwork { inboxes, listings, .. } = &mut *lock(&self.network);
        inboxes.remove(&node_id);
        listings.remove(&node_id);
        for inbox in inboxes.values() {
            let _ = inbox.try_send(PeerEvent::Health(node_id, Health::Down));
        }
    }

    /// Sends a member the newest configuration of each group that lists it.
    fn report_membership(&self, node_id: u64, link_cluster_id: u64) {
        let InProcessNetwork { inboxes, hellos, listings, .. } = &*lock(&self.network);
        let (Some(inbox), Some(hello)) = (inboxes.get(&node_id), hellos.get(&node_id)) else { return };

        let mut newest: BTreeMap<GroupId, Configuration> = BTreeMap::new();
        for GroupListing { id, configuration, .. } in listings.values().flatten() {
            let is_newer = newest.get(id).is_none_or(|known| known.epoch < configuration.epoch);
            if is_newer && configuration.member_by_name(&hello.name).is_some() {
                newest.insert(*id, Configuration::clone(configuration));
            }
        }
        let report = MembershipReport { link_cluster_id, configurations: newest.into_iter().collect() };
        let _ = inbox.try_send(PeerEvent::MembershipReport(report));
    }

    fn record_durable(&self, node_id: u64, durable_position: u64) {
        if let Some(disk_record) = lock(&self.network).disk_records.get_mut(&node_id) {
            disk_record.record_durable(durable_position);
        }
    }

    fn send(&self, from: u64, to: u64, frames: Vec<Bytes>) {
        let InProcessNetwork { inboxes, .. } = &*lock(&self.network);
        if let Some(inbox) = inboxes.get(&to) {
            // Links may lose messages, so drop these if the inbox is full.
            let _ = inbox.try_send(PeerEvent::Frames(from, frames));
        }
    }
}

/// One member's links to the others.
#[derive(Debug)]
struct InProcessLinks {
    node_id: u64,
    link_cluster_id: u64,
    transport: InProcessTransport,
    /// The queued frames for each peer.
    frames: BTreeMap<u64, Vec<Bytes>>,
    has_joined: bool,
}

impl Peers {
    /// Connects to the other members in this process.
    pub(crate) fn in_process(identity: LocalIdentity, transport: InProcessTransport) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_MAX * 16);
        let mut peer_verdicts = PeerVerdicts::default();
        let join_result = transport.join(&identity, sender);
        let links = InProcessLinks {
            node_id: identity.node_id,
            link_cluster_id: identity.link_cluster_id,
            transport,
            frames: BTreeMap::new(),
            has_joined: join_result.is_ok(),
        };
        if let Err(reason) = join_result {
            tracing::error!("this node's disk was rejected: {reason}");
            peer_verdicts.stale_disk_reason = Some(reason);
        }
        Self::new(identity, Box::new(links), inbox, Arc::new(Mutex::new(peer_verdicts)))
    }
}

impl Links for InProcessLinks {
    fn set_peers(&mut self, peers: BTreeMap<u64, Peer>, groups: Vec<GroupListing>) -> Vec<u64> {
        if self.has_joined {
            lock(&self.transport.network).listings.insert(self.node_id, groups);
        }
        self.frames.retain(|node, _| peers.contains_key(node));
        for node in peers.into_keys() {
            self.frames.entry(node).or_default();
        }
        Vec::new()
    }

    fn send(&mut self, to: u64, _: bool, bytes: Pieces) {
        if let Some(frames) = self.frames.get_mut(&to) {
            frames.push(bytes.into_bytes());
        }
    }

    fn flush(&mut self) -> bool {
        for (&to, frames) in self.frames.iter_mut().filter(|(_, frames)| !frames.is_empty()) {
            self.transport.send(self.node_id, to, std::mem::take(frames));
        }
        false
    }

    fn report_durable(&mut self, durable_position: u64) {
        self.transport.record_durable(self.node_id, durable_position);
    }

    /// The members of one process need no addresses, so all of them answer.
    fn query_membership(&self, _: String) {
        self.transport.report_membership(self.node_id, self.link_cluster_id);
    }

    fn close(&mut self) {
        if std::mem::take(&mut self.has_joined) {
            self.transport.leave(self.node_id);
        }
        self.frames.clear();
    }
}
