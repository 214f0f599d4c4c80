//! The tree as a kind of group, with its listeners for ZooKeeper's clients.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! ```text
//!   socket tasks (frontend) ── frames ──▶ TreeTasks ── commands ──▶ replica
//!                           ◀── frames ── (Server)  ◀── replies, journal ──
//! ```
//!
//! [`with_trees`] registers the kind. Each tree then has background tasks that drive a [`concur_zookeeper::Server`] on the group's thread, so
//! reads, replies and events of a connection leave in one order. `ZooKeeperFrontend` owns the ports and the sockets, and a [`TreeHandle`] is
//! a tree's interface for all frontends. Without the `serve` feature there are no listeners.

// Only listeners create connections.
#![cfg_attr(not(feature = "serve"), allow(dead_code))]

mod close_log;
mod connections;
mod ensemble;
#[cfg(feature = "serve")]
mod frontend;
mod handle;
mod kind;
mod link;
mod login;
#[cfg(feature = "serve")]
mod measurements;
mod member;
mod options;
mod proposals;
mod quorum_probe;
mod reconfig;
pub mod records;
mod tasks;

pub use concur_zookeeper::{ServerConfig, certificate_identities};
#[cfg(feature = "serve")]
pub use frontend::ZooKeeperFrontend;
pub use handle::TreeHandle;
pub use kind::{TreeKind, with_trees};
pub use login::{AccessEnd, LoginOutcome, LoginVerifier, TreeCredentials};
pub use options::{EnsembleServer, TreeOptions};
