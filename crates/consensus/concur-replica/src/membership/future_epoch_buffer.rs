//! A buffer for messages of epochs that this replica has not entered yet.

use concur_base::{Epoch, ReplicaId};
use concur_network::Body;
use std::collections::VecDeque;

/// The buffer's limits, in messages and in bytes.
const MESSAGES_MAX: usize = 1024;
const BYTES_MAX: usize = 4 << 20;

/// Messages of epochs that this replica has not entered yet. When the buffer is full the oldest are dropped, and their senders retry later.
#[derive(Debug, Default)]
pub(crate) struct FutureEpochBuffer {
    messages: VecDeque<(ReplicaId, Epoch, Body)>,
    bytes: usize,
}

impl FutureEpochBuffer {
    pub(crate) fn push(&mut self, from: ReplicaId, epoch: Epoch, body: Body) {
        self.bytes += body.size_bytes();
        self.messages.push_back((from, epoch, body));
        while self.messages.len() > MESSAGES_MAX || self.bytes > BYTES_MAX {
            let Some((_, _, dropped_body)) = self.messages.pop_front() else { return };
            self.bytes -= dropped_body.size_bytes();
        }
    }

    /// Empties the buffer, and returns the messages of `epoch` with their senders.
    pub(crate) fn take_epoch(&mut self, epoch: Epoch) -> impl Iterator<Item = (ReplicaId, Body)> + use<> {
        std::mem::take(self)
            .messages
            .into_iter()
            .filter(move |(_, message_epoch, _)| *message_epoch == epoch)
            .map(|(from, _, body)| (from, body))
    }
}
