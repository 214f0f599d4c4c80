//! Runs of transactions across two or three real stores with different strategies, checked against one reference store.
//!
//! Clients run the real coordinator and cut beside plain reads and writes, and crash at any step. Leaders run the real resolver, often with
//! far too short timeouts. `reference` applies each transaction whole at its `Commit`, and shares no logic with the store.

mod clients;
mod driver;
mod ledger;
mod network;
mod reference;
mod run;
mod workload;
mod world;

pub(crate) use run::SUITE;
pub use run::run;
