//! Reverse connections, for a node that can reach a peer but cannot be reached by it, such as after an address change or behind a firewall.
//!
//! Such a node has an outgoing connection but no incoming one. It dials a second connection with `reverse` set in its hello, on which the
//! two sides swap roles: the peer's dial task sends, and this node receives.

use super::framing::{Reader, Writer};
use crate::peers::peer_info::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// The lowest feature level that accepts reverse connections.
pub(super) const REVERSE_LEVEL: u32 = 4;

/// Passes accepted reverse connections to the dial tasks, and counts each peer's incoming streams.
#[derive(Debug, Default)]
pub(crate) struct ReverseConnections {
    diallers: Mutex<BTreeMap<u64, mpsc::Sender<(Reader, Writer)>>>,
    incoming: Mutex<BTreeMap<u64, usize>>,
}

impl ReverseConnections {
    /// Subscribes to the reverse connections that a peer opens from now on.
    pub(super) fn subscribe(&self, node: u64) -> mpsc::Receiver<(Reader, Writer)> {
        let (sender, receiver) = mpsc::channel(1);
        let mut diallers = lock(&self.diallers);
        diallers.retain(|_, dialler| !dialler.is_closed());
        diallers.insert(node, sender);
        receiver
    }

    /// Passes a connection to the peer's dial task, or closes it if that is not possible.
    pub(super) fn offer(&self, node: u64, connection: (Reader, Writer)) {
        if let Some(dialler) = lock(&self.diallers).get(&node) {
            let _ = dialler.try_send(connection);
        }
    }

    pub(super) fn has_incoming(&self, node: u64) -> bool {
        lock(&self.incoming).contains_key(&node)
    }

    /// Counts an incoming stream until the guard is dropped.
    pub(super) fn count_incoming(self: &Arc<Self>, node: u64) -> IncomingGuard {
        *lock(&self.incoming).entry(node).or_default() += 1;
        IncomingGuard(self.clone(), node)
    }
}

pub(super) struct IncomingGuard(Arc<ReverseConnections>, u64);

impl Drop for IncomingGuard {
    fn drop(&mut self) {
        let mut incoming = lock(&self.0.incoming);
        if let Some(others @ 1..) = incoming.remove(&self.1).map(|count| count - 1) {
            incoming.insert(self.1, others);
        }
    }
}
