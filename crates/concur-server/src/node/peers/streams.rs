//! Streams to and from the other nodes.
//!
//! Each node dials every other and sends on the stream it dialled; what it receives comes on streams that the others dialled. A stream
//! begins with a hello on both sides: cluster, node, and which start on which disk this is. A node refuses a foreign cluster, a hello meant
//! for another node, and a voter whose disk was replaced, which has lost its promises. A learner may come with any disk. An old copy of a
//! disk is always refused: [`DiskSeen`](concur_peers::DiskSeen) detects it from what the node remembers of each peer (`memory`), and both
//! sides of a stream check.
//!
//! Clusters with equal names have equal ids on links, so a caller must also show that it is the listed member (`hello`). A node that
//! cannot be dialled opens the stream in the other direction too (`reverse`).
//!
//! A stream is frames on the bare connection (`framed`), which the driver writes itself. If the other side rejects their preface, as an older
//! program or an HTTP proxy does, the node dials again and opens a gRPC stream. Each connection negotiates anew.
//!
//! Links may lose messages. These drop messages to an unreachable peer, and the oldest bulk message when the bulk queue is full. Urgent
//! messages (elections, heartbeats) have a queue of their own that leaves first. Whatever waits when the socket has room leaves as one
//! message.
//!
//! A peer whose address begins with `https://` is dialled by TLS; its listener decides whether to ask for certificates. What a hello proves
//! is the same either way.
//!
//! Messages from a peer with an emulated distance are delayed by their travel time (`distance`).
//!
//! A connection that is reset or refused is reported at once as a hint that the peer's process is gone.

mod accept;
mod attributes;
mod dial;
mod distance;
mod framed;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod hello;
mod memory;
mod outbox;
mod reverse;

pub(crate) use accept::Acceptor;
pub(crate) use dial::connect;

use super::known::{FromPeer, INBOX_MAX, Listed, Me, Peer, Standing, lock};
use super::{Links, Peers};
use crate::metrics::PeerMetrics;
use crate::node::NodeOptions;
use accept::Accepting;
use attributes::AttributeStore;
use bytes::Bytes;
use concur_tls::Dialer;
use dial::Dial;
use hello::{Directory, Shared};
use memory::Memory;
use outbox::Outbox;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// How often the node persists the log positions that peers report.
const KEEP_EVERY: Duration = Duration::from_secs(5);

/// The streams that this node dials.
#[derive(Debug)]
struct Streams {
    shared: Shared,
    accepting: Accepting,
    dialer: Dialer,
    outboxes: BTreeMap<u64, (Peer, Arc<Outbox>)>,
    /// How far the log was durable when peers were told last.
    told: u64,
}

impl Peers {
    /// Makes the dialling side and the acceptor. Must be called on a runtime.
    pub(crate) fn streams(me: Me, data_dir: &Path, options: &NodeOptions, metrics: PeerMetrics) -> (Self, Acceptor) {
        let (dialer, distances) = (options.dialer.clone(), Arc::new(options.distances.clone()));
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        let (memory, standing) = (Arc::new(Memory::read(data_dir)), Arc::<Mutex<Standing>>::default());
        let attributes = Arc::new(AttributeStore::read(data_dir));
        attributes.all().into_iter().for_each(|(node, known)| drop(sender.try_send(FromPeer::Attributes(node, known))));
        let shared = Shared {
            me: me.clone(),
            directory: Arc::default(),
            attributes,
            reached: Arc::default(),
            reverse: Arc::default(),
            memory,
            standing: standing.clone(),
            inbox: sender,
            metrics,
            distances,
        };
        tokio::spawn(keep_memory(shared.clone()));
        let accepting = Accepting::new(shared.clone());
        let acceptor = Acceptor::new(accepting.clone());
        let streams = Streams { shared, accepting, dialer, outboxes: BTreeMap::new(), told: 0 };
        (Self::new(me, Box::new(streams), inbox, standing), acceptor)
    }
}

impl Links for Streams {
    fn keep(&mut self, peers: BTreeMap<u64, Peer>, groups: Vec<Listed>) -> Vec<u64> {
        let mut ended = Vec::new();
        self.outboxes.retain(|node, (dialled, outbox)| {
            let keep = peers.get(node).is_some_and(|peer| peer.address == dialled.address);
            if !keep {
                outbox.close();
                ended.push(*node);
            }
            keep
        });
        for (&node, peer) in peers.iter().filter(|(_, peer)| !peer.address.is_empty()) {
            self.outboxes.entry(node).or_insert_with(|| {
                let outbox = Arc::new(Outbox::default());
                outbox.tell(self.told);
                let dial = Dial { shared: self.shared.clone(), accepting: self.accepting.clone(), dialer: self.dialer.clone() };
                tokio::spawn(dial.run(peer.clone(), outbox.clone()));
                (peer.clone(), outbox)
            });
        }
        lock(&self.shared.standing).refused.retain(|node, _| peers.contains_key(node));
        *lock(&self.shared.directory) = Directory { peers, groups };
        ended
    }

    fn send(&mut self, to: u64, urgent: bool, bytes: Bytes) {
        if let Some((_, outbox)) = self.outboxes.get(&to) {
            outbox.push(urgent, bytes);
        }
    }

    fn send_unhurried(&mut self, to: u64, bytes: Bytes) {
        if let Some((_, outbox)) = self.outboxes.get(&to) {
            outbox.push_unhurried(bytes);
        }
    }

    fn flush(&mut self) -> bool {
        self.outboxes.values().fold(false, |left, (_, outbox)| outbox.flush() | left)
    }

    fn tell(&mut self, log_durable: u64) {
        self.told = log_durable;
        self.outboxes.values().for_each(|(_, outbox)| outbox.tell(log_durable));
    }

    fn ask(&self, address: String) {
        let (dialer, sender) = (self.dialer.clone(), self.shared.inbox.clone());
        let Me { name, token, peer, .. } = self.shared.me.clone();
        tokio::spawn(async move {
            match crate::node::join::ask_one(&dialer, &address, &name, &token, &peer).await {
                Ok(told) => drop(sender.send(FromPeer::Told(told)).await),
                Err(why) => tracing::info!(address, "an unknown node connected, and could not be asked for its membership: {why}"),
            }
        });
    }

    fn close(&mut self) {
        std::mem::take(&mut self.outboxes).into_values().for_each(|(_, outbox)| outbox.close());
    }
}

/// Periodically persists the peers' durable log positions.
async fn keep_memory(shared: Shared) {
    while !shared.inbox.is_closed() {
        shared.memory.keep().await;
        shared.attributes.persist().await;
        tokio::time::sleep(KEEP_EVERY).await;
    }
}
