//! A small deterministic world for protocols that decide one sequence. Messages wait in a bag, disks lag, crashes lose what was not
//! durable, and links are cut. Messages and records are encoded and decoded.
//!
//! The world checks after every step that no two replicas decide differently, in value or order; that a ballot has at most one leader; that
//! no replica votes durably for two values in one slot at one ballot; that a read gets one answer, whose frontier covers what it must; and
//! that a checkpoint is equivalent to the records that it replaces.
//!
//! The folder of each protocol implements [`Cast`], and adds helpers for its scenarios. Links with delays, applied state and clients belong
//! to the simulator.

mod cast;
mod random;
mod world;

pub(crate) use cast::{Cast, HEARTBEAT, Setup, batch, id, mark, r};
pub(crate) use random::Plan;
pub(crate) use world::World;
