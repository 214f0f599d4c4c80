//! One replica of a group: it takes client requests, has its protocol decide them, and applies the decisions to the state machine.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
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
//! The replica does once what every protocol needs: batching, forwarding to the leader, retrying lost proposals, at-most-once, holding
//! messages until their records are durable, serving reads, and catching up by snapshot.
//!
//! [`Replica`] holds the tables that the stages work on. Each table has a file in `state` and knows nothing of the replica. `state/life`
//! names the states of a replica, from empty to removed, and what it may do in each.
//!
//! A *reconfiguration entry* changes the members: it is decided like any value, ends the epoch, and carries the next configuration. (In the
//! code it is a [`Seal`](concur_core::Seal).) No protocol knows of it.
//!
//! - `change` proposes the entry, and `epoch` moves the replica into the next epoch.
//! - `haste` says which messages may wait for the next.
//! - `lead` hands the lead over to a preferred voter, by such an entry.
//! - `feed` and `follow` bring learners, and voters that missed the entry, up to it; `source` and `transfer` send them a snapshot if they
//!   lack more.
//! - `time` agrees on how much time has passed, `reconcile` gives all members one state if their states may differ, and `truncate` says
//!   what the log may drop.
//!
//! Not here: sockets, disks, threads, configuration files, front ends.

mod admit;
mod api;
mod change;
mod commit;
mod epoch;
mod execute;
mod feed;
mod follow;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod haste;
mod housekeep;
mod item;
mod keep;
mod lead;
mod order;
mod progress;
mod propose;
mod read;
mod reconcile;
mod replica;
mod replicate;
mod reply;
mod settings;
mod source;
mod start;
mod state;
mod status;
mod suspend;
mod term;
mod time;
mod transfer;
mod truncate;

pub use api::*;
pub use concur_execution::{Consistency, InSession, Level, Stamp};
pub use replica::Replica;
pub use start::own_entries;
pub use state::image::{configuration_of, is_of_replica, kept_key, logged_ms_of, machine_key, stand_elsewhere, stand_first};
