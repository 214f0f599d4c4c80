//! Runs of transactions across two or three real stores with different strategies, checked against one reference store.
//!
//! Clients run the real coordinator and cut beside plain reads and writes, and crash at any step. Leaders run the real resolver, often with
//! far too short timeouts. `reference` applies each transaction whole at its `Commit`, and shares no logic with the store.
//!
//! In [`run_keyspace`] the stores are the shards of a keyspace. [`keyspace_capacity`] measures the throughput of one.

mod capacity;
mod clients;
mod coordination;
mod driver;
mod function;
mod keyspace;
mod ledger;
mod network;
mod reference;
mod run;
mod turn_waiters;
mod workload;
mod world;

pub use capacity::{KeyspaceCapacity, KeyspaceLoad, keyspace_capacity};
pub(crate) use run::{KEYSPACE_SUITE, SUITE};
pub use run::{run, run_keyspace};
