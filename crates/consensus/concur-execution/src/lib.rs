//! Execution order: the order in which decisions are applied ([`Sequencer`]), deduplication of applied commands ([`AppliedTable`]), and the
//! read levels ([`Level`]).
//!
//! Internal: only the items re-exported by the public crates, such as `concur`, are stable.
//!
//! A sequencer turns decisions into a single order: [`SlotSequencer`] yields the gap-free prefix, and [`DependencyGraph`] the strongly
//! connected components of the dependency graph. It applies nothing itself, and knows nothing of clients or the state machine.

mod applied_table;
mod digest_comparison;
mod graph;
mod reconciliation;
mod reply_cache;
mod sequencer;
mod slot_sequencer;
mod stamp;

pub use applied_table::{AppliedTable, DedupResult, SessionPosition};
pub use digest_comparison::{Digest, DigestComparison, DigestReport};
pub use graph::DependencyGraph;
pub use reconciliation::{CapturedEntries, ReplayEntry};
pub use reply_cache::ReplyLimits;
pub use sequencer::{NextDecision, Sequencer, SourcePosition};
pub use slot_sequencer::SlotSequencer;
pub use stamp::{Consistency, Level, Stamp};
