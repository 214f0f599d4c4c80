//! Internal: the simulations that test Concur's own features, which `cargo xtask check` runs.
//!
//! `concur-simulator` tests a protocol or a state machine in one group, and is part of the `concur` program. This crate runs the rest of the
//! product on the same simulated machines. [`namespaces`] runs a cluster with a directory, [`tree`] a tree with ZooKeeper clients,
//! [`transactions`] transactions across stores, and `collections` the timers, events and outbox of a typed machine. [`growth`] grows a
//! keyspace's route, on groups that are only logs. [`CheckMode`] lists all kinds of run. `script` and `suite` describe, sweep and shrink them.
//!
//! Each of the modules with machines calls its `Cluster` a `World`. That type belongs to `concur-simulator`, so a file adds its methods
//! through an extension trait, which `#[ext]` declares. A file that calls them imports the trait.

mod check;
mod collections;
pub mod growth;
mod mode;
pub mod namespaces;
mod overload;
mod script;
mod single_group;
mod suite;
pub mod transactions;
pub mod tree;

// Only the program uses it. `cargo test` does not build the program, and would call the dependency unused.
use mimalloc as _;

pub use check::check;
pub use mode::CheckMode;
