//! A node's durable storage.
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! - [`log`]: the write-ahead log, one per node. Its codec and recovery are independent of the disk implementation.
//! - [`dir`]: the data directory, its lock and its identity.
//! - [`engine`]: the applied state, written in the background.
//! - [`snapshot`]: a group's state as a byte stream.
//!
//! This crate depends on no protocol, runtime or clock. At startup a node opens the directory, opens the log, marks the log as created,
//! loads the engine, and replays the log from the engine's marks, in that order.

#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
mod btrfs;
mod file_lock;
mod files;

pub mod dir;
pub mod engine;
pub mod log;
mod reserve;
pub mod snapshot;

pub use file_lock::FileLock;
pub use files::{create_private_directory, create_private_file, is_out_of_space};
pub use reserve::free_bytes_in;
