//! One replica of a group: it accepts client requests, commits them through its protocol, and applies them to the state machine.
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! ```text
//! client request ─ admit ─ propose ─ replicate ─ commit ─ apply ─── reply
//!                  (level,  (batch,   (protocol;   (decided,  (state    (to the waiting
//!                   limits,  forward)  persist,     sequenced) machine)   client)
//!                   timeout)           send)
//! ```
//!
//! [`Replica::step`] runs these stages, and passes each component the state that it needs. A driver offers [`Event`]s and calls `step`. The
//! step fills an [`Output`]: records to persist, messages to send, replies, and changes for the storage engine. The replica performs no
//! I/O, reads no clock and never blocks. The simulator and the node call the same `step`.
//!
//! The replica implements the mechanisms that all protocols share: batching, forwarding to the leader, retrying lost proposals,
//! deduplication, holding messages until their records are durable, serving reads, and catching up by snapshot.
//!
//! [`Replica`] consists of components. Each component owns its state, and borrows the rest as arguments:
//!
//! | module | responsibility |
//! | --- | --- |
//! | `inbox` | queues the driver's events |
//! | `proposer` | batches, forwards and retries commands |
//! | `replication` | queues the protocol's inputs, holds its messages until their records are durable, and selects thrifty receivers |
//! | `applier` | applies committed batches, delays them in a group with local reads, and repairs diverged states |
//! | `divergence` | compares the members' digests |
//! | `reads` | requests read barriers, holds the lease of local reads, and serves reads |
//! | `lock_waiters` | holds the requests that have met a transaction's lock, and reserves their keys |
//! | `confirmations` | holds a reply until the other members have applied its command |
//! | `storage` | flushes changes to the engine, and computes the log truncation point |
//! | `peers` | tracks the other members' liveness and progress |
//! | `sleep` | pauses the protocol of an idle group |
//! | `congestion` | tracks the queueing delays of the members' links |
//! | `network_delay` | tells whether distance, rather than the members' work, explains a latency |
//! | `full_disks` | tracks which members have run out of disk space |
//! | `slow_members` | finds the voters whose disk, links or processor are much slower than the others' |
//! | `relay` | reaches the leader through another voter |
//! | `residency` | keeps keys and values inside the group's allowed regions |
//! | `membership` | proposes membership changes and leadership transfers, applies tie-breaks, and derives the term |
//! | `group_time` | advances the replicated clock, and expires sessions |
//! | `session_limits` | bounds the number of sessions and their cached replies |
//! | `feed` | streams applied entries to learners, and to voters that missed the end of an epoch |
//! | `snapshot` | transfers the state to members that lag further |
//!
//! The components share `context` (the settings, the clock and the `lifecycle` state) and `applied_state` (the state machine and its
//! position). The code in `replica` coordinates several components, for example at an epoch change.
//!
//! A *reconfiguration entry* ([`ReconfigEntry`](concur_base::ReconfigEntry)) changes the membership: it is committed like any other value,
//! ends the epoch, and carries the next configuration. Protocols do not interpret it.
//!
//! Sockets, disks, threads, configuration files and frontends belong to other crates.

mod api;
mod applied_state;
mod applier;
mod batch_item;
mod confirmations;
mod congestion;
mod context;
mod divergence;
mod feed;
mod full_disks;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod group_time;
mod inbox;
mod lifecycle;
mod lock_waiters;
mod log_replay;
mod membership;
mod network_delay;
mod output_pieces;
mod peers;
mod proposer;
mod reads;
mod relay;
mod replica;
mod replication;
mod residency;
mod session_limits;
mod settings;
mod sleep;
mod slow_members;
mod snapshot;
mod storage;
mod stored_state;

pub use api::*;
pub use concur_execution::{Consistency, Level, SessionPosition, Stamp};
pub use concur_network::LinkLoad;
pub use group_time::MeasuredSkip;
pub use log_replay::{ReplayedLog, replay_log};
pub use replica::Replica;
pub use sleep::{SLEEP_LEVEL, STARVATION_ALLOWANCE};
pub use stored_state::{
    DIGEST_COMPARISON_KEY, configuration_of, epoch_start_entries, is_diverged, is_replica_key, logged_ms_of, machine_key,
    read_replica_entries, rebase_to_epoch, stored_key,
};
