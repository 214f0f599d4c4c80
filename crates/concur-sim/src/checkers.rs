//! The checkers that every run must pass, and the records that they inspect.

pub(crate) mod decisions;
pub(crate) mod history;
mod lead;
pub(crate) mod ledger;
mod levels;
mod linear;
mod progress;
mod steady;
mod watch;
pub(crate) mod witness;
