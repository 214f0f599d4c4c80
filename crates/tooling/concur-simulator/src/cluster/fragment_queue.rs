//! `FragmentQueue` is the node's real [`SendQueue`] for one connection, together with the receiver's reassembly of envelopes.

use bytes::Bytes;
use concur_base::Time;
use concur_network::{Fragment, LinkLoad, SendQueue};
use concur_replica::OutgoingMessage;

#[derive(Debug, Default)]
pub(crate) struct FragmentQueue {
    queue: SendQueue,
    /// The earlier fragments of each class's current envelope.
    partial_envelopes: [Vec<u8>; 3],
}

impl FragmentQueue {
    pub(crate) fn push(&mut self, outgoing: OutgoingMessage, now: Time) {
        self.queue.push(outgoing.is_urgent, outgoing.bytes, now);
    }

    /// Takes the next fragment. Returns its size, and the envelope that it ends.
    pub(crate) fn pop(&mut self, fragment_bytes: usize, now: Time) -> Option<(usize, Option<Bytes>)> {
        let Fragment { class, is_first, is_last, bytes } = self.queue.pop(fragment_bytes, now)?;
        if is_first && is_last {
            return Some((bytes.len(), Some(bytes)));
        }

        let partial_envelope = &mut self.partial_envelopes[class as usize];
        partial_envelope.extend_from_slice(&bytes);
        Some((bytes.len(), is_last.then(|| std::mem::take(partial_envelope).into())))
    }

    /// Records that the socket has taken all that it can, so that any remaining envelopes wait for the link.
    pub(crate) fn update_blocked(&mut self, now: Time) {
        self.queue.set_blocked(!self.queue.is_empty(), || now);
    }

    pub(crate) fn sample_load(&mut self, now: Time) -> LinkLoad {
        self.queue.sample_load(now)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}
