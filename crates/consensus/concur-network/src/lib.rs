//! Messaging between replicas: the choice of receivers ([`Fanout`]), the message format ([`Envelope`]), and the order in which a link sends
//! ([`SendQueue`]).
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! Links carry envelopes as bytes and may lose, duplicate, delay and reorder them. This crate opens no socket: the server and the simulator
//! transport the bytes.

mod envelope;
mod fanout;
mod nearest_quorum;
mod send_queue;

pub use envelope::{
    Body, CoalescedMessages, EncodedChunk, Envelope, FeedChunk, FeedEntry, FeedPosition, IdlePosition, MemberSpeed, SleepMessage,
    SnapshotChunk,
};
pub use fanout::{Fanout, NoThriftyEffect, check_thrifty};
pub use nearest_quorum::NearestQuorum;
pub use send_queue::{FRAGMENT_BYTES, Fragment, LinkLoad, MessageClass, SendQueue};
