//! The checkers that every run must pass, whatever its state machine, and the records that they inspect.

#[allow(missing_docs, reason = "its public items are for `internal`")]
pub(crate) mod chains;
pub(crate) mod confirmations;
#[allow(missing_docs, reason = "its public items are for `internal`")]
pub(crate) mod decisions;
#[allow(missing_docs, reason = "its public items are for `internal`")]
pub(crate) mod instrumented_machine;
mod leader_stability;
mod lease_renewals;
pub(crate) mod ledger;
mod liveness;
mod overlapping_reads;
mod overload;
mod preferred_leader;
mod service;
mod watcher;
