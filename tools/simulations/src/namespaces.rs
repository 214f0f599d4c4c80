//! Runs of a whole cluster: the directory, and namespaces that are created, moved, removed and created again while clients write.
//!
//! Each node runs a real replica of the directory and of each namespace that it hosts. Every decision comes from `concur-directory`, as on
//! a real node: the simulator only performs the operations that the agent requests. An operator adds, drains and removes nodes, and
//! changes namespaces, while nodes crash between any two operations.
//!
//! ```no_run
//! use concur_simulator::{Options, Verdict};
//! use concur_simulations::namespaces;
//!
//! let outcome = namespaces::run(&Options::new(concur_decision::registry()[0]), 7);
//! assert_eq!(outcome.verdict, Verdict::Valid);
//! ```
//!
//! The machines, links and disks are those of every run, and the namespaces are real stores and trees. `ledger` checks safety at every
//! step, `residency` checks where the data goes and what the audit log says about it, and `convergence` checks liveness after the faults
//! have ended. Clients read only in runs with two regions. Of the handshake between nodes, only the region, the disk and the
//! lineage that a node declares are simulated. [`disasters`] runs the same cluster through recoveries and restores, and
//! [`apply`] through changes of its system.

mod agent;
pub mod apply;
mod apply_state;
mod capacity;
mod clients;
mod convergence;
mod directories;
pub mod disasters;
mod driver;
mod faults;
mod host;
mod ledger;
mod local_reads;
mod machine;
mod network;
mod node_list;
mod operator;
mod process;
mod quorums;
mod report;
mod residency;
mod run;
mod succession;
mod world;

pub use capacity::write_capacity;
pub(crate) use report::SUITE;
pub use report::{report, report_seed, run};
