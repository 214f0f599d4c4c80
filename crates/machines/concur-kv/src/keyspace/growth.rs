//! A route *grows* by handing the keys of each old shard, a *parent*, to several new ones, its *children*.
//!
//! ```text
//!   parent    Begin ── serves, compacts up to S ── Seal ── resolves its parts ── final revision R
//!                 ╲           ╲           ╲                                          ╲
//!   child        Import ──── Import ──── Import ──────────────────────────── last Import: opens at R + 1
//! ```
//!
//! 1. [`Begin`](GrowthCommand::Begin) records the parent's revision *S*. From then on it keeps every deletion, and refuses erasures.
//! 2. The parent's leader [reads](crate::Kv::read_imports) the latest version of each key, in the order of their revisions. A key that
//!    changes behind the scan appears again, so one scan copies the keys and follows the writes.
//! 3. The first import closes a child, before the directory lists it. The child stores the versions byte for byte, and keeps only the
//!    latest of each key. It is compacted to its own revision, so the gaps between their revisions are no damage.
//! 4. [`Seal`](GrowthCommand::Seal) stops the parent's keys and its lease clock. Once it has no prepared part, its revision *R* is final.
//! 5. The import that reaches *R* also has the users and the lease clock, and opens the child.
//!
//! A store refuses requests when it applies or serves them (`refusals.rs`), so at most one store accepts a key's writes and reads. Every
//! command may be repeated or delayed. None counts against the quota, because a full store is a reason to grow.
//!
//! [`GrowthDriver`] takes these steps for a parent's leader. The directory founds a child in a later epoch than its parent's, so
//! fencing tokens keep rising.

mod child_feed;
mod command;
mod driver;
mod export;
mod import;
mod parent;
mod refusals;
mod state;

pub use command::{GROWTH_LEVEL, GrowthCommand, GrowthError, Import, ImportPosition};
pub use driver::{GrowthAction, GrowthDriver, GrowthGoal, GrowthMilestone, GrowthOrder, GrowthReport};
pub use export::ImportPage;
pub(crate) use state::GrowthState;
pub use state::{GrowthPhase, GrowthStatus};
