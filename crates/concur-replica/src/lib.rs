//! One replica of a group: it accepts client requests, commits them through its protocol, and applies them to the state machine.
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! ```text
//! client request ─ admit ─ propose ─ replicate ─ commit ─ apply ─── reply
//!                  (level,  (batch,   (protocol;   (decided,  (state    (to the waiting
//!                   limits,  forward)  persist,     sequenced) machine)   client, stamped)
//!                   timeout)           send)
//! ```
//!
//! [`Replica::step`] runs these stages, each of which has its own file. A driver offers [`Event`]s and calls `step`. The step fills an
//! [`Output`]: records to persist, messages to send, replies, and changes for the storage engine. The replica performs no I/O, reads no
//! clock and never blocks. The simulator and the node call the same `step`.
//!
//! The replica implements the mechanisms that all protocols share: batching, forwarding to the leader, retrying lost proposals,
//! deduplication, holding messages until their records are durable, serving reads, and catching up by snapshot.
//!
//! [`Replica`] owns the data structures that the stages work on. Each has a file in `state` and is independent of the replica.
//! `state/lifecycle` defines the states of a replica, from empty to removed, and what each allows.
//!
//! A *reconfiguration entry* ([`ReconfigEntry`](concur_core::ReconfigEntry)) changes the membership: it is committed like any other value,
//! ends the epoch, and carries the next configuration. Protocols do not interpret it.
//!
//! - `reconfiguration` proposes the entry, and `epoch_change` moves the replica into the next epoch.
//! - `preferred_leader` uses such an entry to transfer leadership to a preferred voter.
//! - `feed_sender` and `feed_receiver` stream applied entries to learners and to voters that missed the entry; `snapshot_sender` and
//!   `snapshot_receiver` transfer a snapshot if they lag further.
//! - `deferred_send` selects the messages that may be delayed briefly.
//! - `group_time` agrees on elapsed time, `reconciliation` repairs diverged states, and `truncation` computes the log truncation point.
//!
//! Sockets, disks, threads, configuration files and frontends belong to other crates.

mod admission;
mod api;
mod batch_item;
mod batch_order;
mod commit;
mod deferred_send;
mod epoch_change;
mod execution;
mod feed_receiver;
mod feed_sender;
mod flush;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod group_time;
mod housekeeping;
mod long_commands;
mod preferred_leader;
mod progress;
mod propose;
mod read_replies;
mod reads;
mod reconciliation;
mod reconfiguration;
mod replica;
mod replication;
mod settings;
mod snapshot_receiver;
mod snapshot_sender;
mod startup;
mod state;
mod status;
mod term;
mod truncation;

pub use api::*;
pub use concur_execution::{Consistency, Level, SessionPosition, Stamp};
pub use replica::Replica;
pub use startup::read_replica_entries;
pub use state::stored_state::{
    configuration_of, epoch_start_entries, is_replica_key, logged_ms_of, machine_key, rebase_to_epoch, stored_key,
};
