//! Plans a revert: the ordinary writes that undo some changes of a range, and keep all others.
//!
//! The planners perform no I/O. A client feeds them the pages of [`HistoryQuery`](crate::HistoryQuery), and commits their [`RevertPart`]s.
//!
//! A change is *selected* if it matches the [`ChangeSelector`], and is *undone* by writing the version that it replaced. These rules
//! decide which selected changes are kept instead:
//!
//! 1. A change is kept if a later change of its key is kept, so a key's undone changes are its latest.
//! 2. A key is kept if it has had a lease, because a lock must not return without its owner.
//! 3. A key is kept if an erasure has removed some of its versions, because its earlier state is unknown.
//! 4. A transaction is undone wholly or not at all. It consists of one revision, or of one in each of several stores. If this keeps
//!    a change of a key that already has its earlier value again, the later changes are kept too.
//!
//! [`PerKeyPlanner`] applies the first three, in bounded memory. [`AtomicPlanner`] applies all four. In this example, the transactions
//! `T1` and `T2` are selected, and Ada's later write is not:
//!
//! ```text
//!   key a   T1 ──────────────      kept with T1
//!   key b   T1 ── T2 ────────      kept with T2, and so T1 is kept by rule 1
//!   key c         T2 ── Ada ─      kept by rule 1, and so T2 is kept by rule 4
//! ```
//!
//! The stores need not be read at one instant, and no clock decides what belongs to a transaction. After the range, every store is asked
//! for the revisions and the prepared parts of the selected transactions, and a transaction with any part beyond the selection is kept.
//! A part's [guard](crate::cross_txn::Guard::unchanged_since) fails it if one of its keys was written, or any key erased, after the read.
//!
//! A planner cannot see a write that has only read an undone value.

mod atomic;
mod key_run;
mod part;
mod per_key;
mod summary;

pub use atomic::{AtomicPlan, AtomicPlanner, PlanTooLarge};
pub use key_run::ChangeSelector;
pub use part::RevertPart;
pub use per_key::{PerKeyBatch, PerKeyPlanner};
pub use summary::{RevertAction, RevertSummary};
