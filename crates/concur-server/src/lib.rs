//! The server: a node, and the frontends that serve it to clients.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! ```text
//!  serve ──▶ etcd · native        frontends, one directory each: they send requests to a handle
//!                 │
//!              handle             the requests of a group: command, read at a level, watch, reconfigure, status
//!                 │
//!            node::driver         groups, their replicas, the log and the engine; node::peers: streams to the other members
//! ```
//!
//! [`node`] opens the lower half, and `fronts` adds the upper half. The driver and the peer links do not depend on any frontend. Without
//! the `serve` feature only the lower half is built, for members that share a process: no HTTP, TLS, gRPC, tokens or metrics.
//!
//! [`serve`] serves HTTP/1 and HTTP/2 on one port, and [`etcd::frontend`] routes each request by its path. A frontend converts the request
//! into a command or a query and submits it to a [`handle`]. The [`node`] passes it to the replica and returns the response. [`auth`]
//! authenticates the user, [`watch`] sends the store's changes to watchers, and [`metrics`] exports Prometheus metrics.
//!
//! Only this crate and the client depend on sockets and tokio.

// Some items are used only by listeners and dialling, which need the `serve` feature.
#![cfg_attr(not(feature = "serve"), allow(dead_code))]

mod aliases;
#[cfg(feature = "serve")]
pub mod auth;
#[cfg(feature = "serve")]
mod chunked_response;
#[cfg(feature = "serve")]
pub mod etcd;
#[cfg(feature = "serve")]
mod frontends;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
pub mod handle;
#[cfg(feature = "serve")]
mod http_rules;
mod identity;
#[cfg(feature = "serve")]
pub mod metrics;
#[cfg(feature = "serve")]
pub mod native;
pub mod node;
#[cfg(feature = "serve")]
pub mod offline;
mod random;
#[cfg(feature = "serve")]
pub mod serve;
mod wake_gate;
pub mod watch;

pub use concur_tls::ClientName;
#[cfg(feature = "serve")]
pub use http_rules::HttpRules;
pub use identity::{ETCD_VERSION, Identity};
