//! A small deterministic world for protocols that decide a single sequence. Messages wait in a pool, disks lag, crashes lose records that
//! are not durable, and links can be cut. Messages and records are encoded and decoded.
//!
//! After every step the world checks that no two replicas decide differently, in value or order; that a ballot has at most one leader; that
//! no replica durably votes for two values in one slot at one ballot; that every read gets one response, with a sufficient frontier; and
//! that a checkpoint is equivalent to the records that it replaces.
//!
//! Each protocol's directory implements [`TestProtocol`] and adds helpers for its scenarios. Link delays, applied state and clients are
//! left to the simulator.

mod random_schedules;
mod test_protocol;
mod world;

pub(crate) use random_schedules::SchedulePlan;
pub(crate) use test_protocol::{HEARTBEAT_INTERVAL, Setup, TestProtocol, batch, batch_id, mark, replica_id};
pub(crate) use world::World;
