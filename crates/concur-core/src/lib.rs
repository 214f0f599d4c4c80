//! The types and traits with which you write a consensus protocol for Concur.
//!
//! # Where to start
//!
//! Each of these has an example.
//!
//! 1. A [`Protocol`] is the logic of one voter. It handles each [`Input`] by calling the methods of a [`Context`].
//! 2. [`Traits::new`] names the protocol, and says what kind it is.
//! 3. [`Wire`] encodes its messages and records.
//! 4. A [`QuorumSystem`] says which sets of voters form a quorum.
//!
//! A protocol decides a [`Value`] for each [`Instance`], and a [`Frontier`] is the set of instances that a replica has applied. The other
//! items are identifiers, and the arguments and results of these traits.
//!
//! A protocol performs no I/O and reads no clock: [`Time`] and [`Rng`] are arguments. Concur provides the transport, the log and the
//! membership. `concur-sim` tests a protocol, and `concur` runs it.

pub use concur_base::{Boot, Config, Context, Corrupt, Effect, Health, Input, Mark, Order, Protocol, Refusal, Strategy, Urgent};

// The description and the inspection of a protocol.
pub use concur_base::{CommitPath, DetailedInspection, Family, Floor, Inspection, Ordering, Traits, UncommittedEntry};

// The optional methods of a protocol.
pub use concur_base::{IdleWrite, LatencyFormula, LinkDelays, ProposalRouting, Shortcuts};

// Voters and quorums.
pub use concur_base::{Phase, QuorumRule, QuorumSystem, REPLICAS_MAX, ReplicaId, ReplicaSet};

// Values and their positions.
pub use concur_base::{Batch, Footprint, Frontier, Instance, LaneId, ReconfigEntry, Run, Value};

// Identifiers.
pub use concur_base::{Ballot, BatchId, BootCount, Epoch, GroupId, ReadId, Ticket};

// The encoding.
pub use concur_base::{Malformed, PieceSink, Pieces, Reader, Wire, wire_enum, wire_newtype, wire_struct};

// Time and randomness.
pub use concur_base::{DEADLINE_TOLERANCE_MS, Rng, Time};
