//! Reverse connections, for a node that can reach a peer but cannot be reached by it, such as after an address change or behind a firewall.
//!
//! Such a node has an outgoing connection but no incoming one. It dials a second connection with `reverse` set in its hello, on which the
//! two sides swap roles: the peer's dial task sends, and this node receives. It uses the protocol of the first connection.

use super::framing::{Reader, Writer};
use super::outbox::OutgoingStream;
use crate::peers::peer_info::lock;
use concur_proto::concur::peer::v1::Frames;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;

/// An accepted connection on which this node sends.
#[derive(Debug)]
pub(super) enum ReverseConnection {
    Framed(Reader, Writer),
    Grpc {
        /// The call's request body, which carries the peer's pongs and keepalives.
        replies: Box<Streaming<Frames>>,
        /// Takes the stream that continues the response after the hello.
        response_body: oneshot::Sender<OutgoingStream>,
    },
}

/// Passes accepted reverse connections to the dial tasks, and counts each peer's incoming streams.
#[derive(Debug, Default)]
pub(crate) struct ReverseConnections {
    dial_tasks: Mutex<BTreeMap<u64, mpsc::Sender<ReverseConnection>>>,
    incoming_counts: Mutex<BTreeMap<u64, usize>>,
}

impl ReverseConnections {
    /// Subscribes to the reverse connections that a peer opens from now on.
    pub(super) fn subscribe(&self, node: u64) -> mpsc::Receiver<ReverseConnection> {
        let (sender, receiver) = mpsc::channel(1);
        let mut diallers = lock(&self.dial_tasks);
        diallers.retain(|_, dialler| !dialler.is_closed());
        diallers.insert(node, sender);
        receiver
    }

    /// Passes a connection to the peer's dial task, or closes it if that is not possible.
    pub(super) fn offer(&self, node: u64, connection: ReverseConnection) {
        if let Some(dialler) = lock(&self.dial_tasks).get(&node) {
            let _ = dialler.try_send(connection);
        }
    }

    pub(super) fn has_incoming(&self, node: u64) -> bool {
        lock(&self.incoming_counts).contains_key(&node)
    }

    /// Counts an incoming stream until the guard is dropped.
    pub(super) fn count_incoming(self: &Arc<Self>, node: u64) -> IncomingGuard {
        *lock(&self.incoming_counts).entry(node).or_default() += 1;
        IncomingGuard(self.clone(), node)
    }
}

pub(super) struct IncomingGuard(Arc<ReverseConnections>, u64);

impl Drop for IncomingGuard {
    fn drop(&mut self) {
        let mut counts = lock(&self.0.incoming_counts);
        if let Some(remaining_count @ 1..) = counts.remove(&self.1).map(|count| count - 1) {
            counts.insert(self.1, remaining_count);
        }
    }
}
