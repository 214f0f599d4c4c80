//! Runs of a tree with ZooKeeper clients: each member has a real replica of the real tree, and the real ZooKeeper server.
//!
//! The clients behave like ZooKeeper's Java client, and every request and response passes through the real codec.
//!
//! ```no_run
//! use concur_simulator::{Options, Verdict};
//! use concur_simulations::tree;
//!
//! let outcome = tree::run(&Options::new(concur_decision::registry()[0]), 7);
//! assert_eq!(outcome.verdict, Verdict::Valid);
//! ```
//!
//! The machines, links and disks are those of every run. The checker takes only the order of transactions from the replicas (`ledger`).
//! `model` computes the state after each transaction, and `ordering` and `watches` compare every response and event with it. Those modules
//! use the tree's plain data types, and none of its logic.

mod client;
mod client_state;
mod connection;
mod driver;
mod faults;
mod frontend;
mod ledger;
mod machine;
mod model;
mod network;
mod ordering;
mod report;
mod request;
mod run;
mod watches;
mod wire;
mod workload;
mod world;

pub(crate) use report::SUITE;
pub use report::{report, report_seed, run};
