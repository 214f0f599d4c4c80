//! A small deterministic world for all protocols. Messages wait in a pool, disks lag, crashes lose records that
//! are not durable, and links can be cut. Messages and records are encoded and decoded.
//!
//! After every step the world checks that no two replicas decide differently, in value or order; that a ballot has at most one leader; that
//! no replica durably votes for two values in one slot at one ballot; that every read gets one response, with a sufficient frontier; that
//! conflicting values are applied in one order; and that a checkpoint is equivalent to the records that it replaces.
//!
//! Each protocol's directory implements [`TestProtocol`] and adds helpers for its scenarios. Link delays, applied state and clients are
//! left to the simulator.

mod single_replica;
mod test_protocol;
mod world;

pub(crate) use single_replica::{SingleReplica, sent_messages};
pub(crate) use test_protocol::{HEARTBEAT_INTERVAL, Setup, TestProtocol, batch, batch_id, batch_with, mark, replica_id};
pub(crate) use world::World;
