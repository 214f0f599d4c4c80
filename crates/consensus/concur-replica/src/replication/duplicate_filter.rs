//! `DuplicateFilter` drops a large protocol message whose first copy still waits on the link.
//!
//! Timers allow for saturated links, but an urgent request can be repeated, and its large response would then be queued again each time.

use crate::context::Context;
use concur_base::{Pieces, ReplicaId, ReplicaSet, Time};
use std::collections::VecDeque;

/// Smaller messages are cheaper to send again than to compare.
const MESSAGE_BYTES_MIN: usize = 32 << 10;
/// The number of messages that are remembered. Beyond it, the oldest are forgotten.
const MESSAGES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct DuplicateFilter {
    /// The large messages that were sent to backlogged peers and may still be queued, oldest first.
    queued_messages: VecDeque<(ReplicaId, Time, Pieces)>,
}

impl DuplicateFilter {
    /// The receivers for which no copy of this message is queued.
    pub(super) fn filter(&mut self, to: ReplicaSet, message: &Pieces, cx: &Context) -> ReplicaSet {
        let delays = &cx.link_delays;
        self.queued_messages
            .retain(|&(peer, sent_at, _)| delays.backlogged_peers.contains(peer) && cx.now.since(sent_at) <= delays.allowance_for(peer));
        if message.len() < MESSAGE_BYTES_MIN {
            return to;
        }
        let holders = self.queued_messages.iter().filter(|(_, _, queued_message)| queued_message == message).map(|&(peer, ..)| peer);
        let receivers = to.minus(holders.collect());
        self.queued_messages.extend(receivers.intersection(delays.backlogged_peers).iter().map(|peer| (peer, cx.now, message.clone())));
        self.queued_messages.drain(..self.queued_messages.len().saturating_sub(MESSAGES_MAX));
        receivers
    }
}
