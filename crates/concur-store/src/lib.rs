//! Durable storage of a node.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! - [`log`]: the write-ahead log, one for each node; its codec and recovery do not depend on the disk.
//! - [`dir`]: the data directory, its lock and its identity.
//! - [`engine`]: the applied state, written in the background.
//! - [`snapshot`]: a group's state as a stream of bytes.
//!
//! Nothing here knows a protocol, a runtime or a clock. A node opens the directory, opens the log, notes the log in the directory, loads
//! the engine, and replays the log from the engine's marks on, in this order.

mod files;

pub mod dir;
pub mod engine;
pub mod log;
mod reserve;
pub mod snapshot;

pub use files::{create_private_directory, create_private_file, says_no_room};

#[cfg(test)]
mod testing;
