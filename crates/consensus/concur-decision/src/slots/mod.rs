//! Building blocks shared by the slot-based protocols: logs with and without holes, flow control, catch-up, quorum reads, read index
//! and shortcuts around a leader.
//!
//! This module is protocol-agnostic. Each protocol has its own ballots, quorums and timers, and defines what a vote means and when it
//! counts.
//!
//! Elections and recovery are separate. Multi-Paxos and Fast Paxos both elect and prepare, but they elect different roles, and their promises
//! have different meanings.

pub(super) mod catch_up;
mod entry_log;
mod log;
mod quorum_read;
pub(super) mod read_index;
mod send_window;
pub(super) mod shortcuts;

pub use catch_up::CatchUp;
pub(crate) use catch_up::{CatchUpOutcome, PeerTracker};
pub(crate) use entry_log::{EntryLog, LogEntry};
pub(crate) use log::{Slot, Slots};
pub use log::{StoredSlot, Vote};
pub(crate) use quorum_read::QuorumReads;
pub(crate) use read_index::{ForwardedReads, LeaderReads, READ_FORWARDED, READ_SERVED, ReadIndex};
pub(crate) use send_window::{IN_FLIGHT_MAX, SendWindow};
pub use shortcuts::Shortcut;

/// The size of the decisions below the floor that a checkpoint keeps. They only spare a lagging member a snapshot after this one's restart,
/// and rewriting all of them made the log's writes a third larger.
const CHECKPOINT_RETAINED_BYTES_MAX: usize = 256 << 10;
