//! The checkers that every run must pass, and the records that they inspect.

pub(crate) mod decisions;
pub(crate) mod history;
pub(crate) mod instrumented_store;
mod leader_stability;
pub(crate) mod ledger;
mod linearizability;
mod liveness;
mod preferred_leader;
mod read_levels;
mod watch;
