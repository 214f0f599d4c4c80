//! When a decision is final: the order in which decisions are applied ([`Sequencer`]), what has been applied ([`Executed`]), and the read
//! consistency levels ([`Level`]).
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! A sequencer turns decisions into one order: [`Slots`] the prefix without gaps, [`Graph`] the strongly connected components of the
//! dependency graph. It applies nothing itself, and knows neither clients nor the state machine.

mod executed;
mod graph;
mod level;
mod parted;
mod sequencer;
mod slots;

pub use executed::{Executed, InSession, Seen};
pub use graph::Graph;
pub use level::{Consistency, Level, Stamp};
pub use parted::{Entries, Since};
pub use sequencer::{Followed, Next, Sequencer};
pub use slots::Slots;
