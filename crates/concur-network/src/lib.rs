//! How replicas send messages: to whom ([`Volume`]) and in which envelope ([`Envelope`]).
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! Links carry envelopes as bytes and may lose, duplicate, delay and reorder them. This crate opens no socket: the server and the simulator
//! carry the bytes.

mod envelope;
mod volume;

pub use envelope::{After, Body, EncodedChunk, Envelope, Fed, Feed, StateChunk};
pub use volume::Volume;
