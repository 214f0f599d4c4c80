//! The types and traits that all Concur crates share.
//!
//! This crate is internal: only the items that `concur-core` and `concur` re-export are stable.
//!
//! - [`Protocol`]: a consensus protocol, as a state machine that takes an [`Input`] and returns [`Effect`]s.
//! - [`StateMachine`]: the replicated application.
//! - [`Value`] and [`Frontier`]: a decided value, and a replica's applied position.
//! - [`Footprint`]: the read and write sets that determine which commands conflict.
//! - [`QuorumSystem`]: the sets of replicas that form a quorum.
//! - [`ReplicaId`], [`Epoch`], [`Instance`] and [`BatchId`]: typed identifiers.
//!
//! The crate contains no protocol, performs no I/O and reads no clock: time and randomness are arguments ([`Time`], [`Rng`]). Transport,
//! log truncation and membership belong to other crates.

mod commit_path;
mod confirmation;
mod detailed_inspection;
mod encoded_entries;
mod error_cause;
mod footprint;
mod frontier;
pub mod helpers;
mod ids;
mod key_locks;
mod latency_formula;
mod link_delays;
mod member_state;
mod model_disk;
mod pieces;
mod protocol;
mod quorum;
mod range_set;
mod read_level;
mod read_token;
mod remedy;
#[cfg(feature = "serde")]
mod serialize;
mod state_machine;
mod stored_state;
mod time;
mod trace;
mod type_erasure;
mod units;
mod value;
pub mod wire;

pub use commit_path::*;
pub use confirmation::Confirmation;
pub use detailed_inspection::{DetailedInspection, UncommittedEntry};
pub use encoded_entries::{EncodedEntries, EntriesEncoder};
pub use error_cause::ErrorCause;
pub use footprint::*;
pub use frontier::*;
pub use ids::*;
pub use key_locks::{KeyLocks, RESERVATION_DELAY};
pub use latency_formula::{IdleWrite, LatencyFormula};
pub use link_delays::LinkDelays;
pub use member_state::MemberState;
pub use model_disk::*;
pub use pieces::{PieceSink, Pieces, Tail};
pub use protocol::*;
pub use quorum::*;
pub use range_set::*;
pub use read_level::*;
pub use read_token::*;
pub use remedy::{ErrorMessage, Remedy};
pub use state_machine::*;
pub use stored_state::{StateLost, StoredState};
pub use time::*;
pub use trace::*;
pub use type_erasure::*;
pub use units::*;
pub use value::*;
pub use wire::{Malformed, Reader, Wire};
