//! The contract of Concur.
//!
//! Everything that the other crates agree on stands here: typed numbers ([`ReplicaId`], [`Epoch`], [`Instance`], [`BatchId`]), what a group
//! decides ([`Value`]) and how far a replica has applied it ([`Frontier`]), which commands conflict ([`Footprint`]), which sets of replicas
//! form a quorum ([`QuorumSystem`]), what a replicated program is ([`StateMachine`]), and above all what a consensus protocol is:
//! [`Protocol`], a state machine that takes an [`Input`] and asks for [`Effect`]s.
//!
//! The crate contains no protocol, performs no I/O and reads no clock: time and randomness are arguments ([`Time`], [`Rng`]). Transport,
//! log truncation and membership belong to other crates.

mod delay;
mod disk;
mod entries;
mod erased;
mod footprint;
mod frontier;
mod ids;
mod level;
mod machine;
mod protocol;
mod quorum;
mod ranges;
mod stored;
mod time;
mod token;
mod trace;
mod units;
mod value;
pub mod wire;

pub use delay::*;
pub use disk::*;
pub use entries::{EncodedEntries, EntriesEncoder};
pub use erased::*;
pub use footprint::*;
pub use frontier::*;
pub use ids::*;
pub use level::*;
pub use machine::*;
pub use protocol::*;
pub use quorum::*;
pub use ranges::*;
pub use stored::{StateLost, StoredImage};
pub use time::*;
pub use token::*;
pub use trace::*;
pub use units::*;
pub use value::*;
pub use wire::{Malformed, Reader, Wire};
