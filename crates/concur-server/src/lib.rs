//! The node, and the front ends on it.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! ```text
//!   serve ──▶ etcd · native        front ends, each in a folder of its own: they ask a handle
//!                  │
//!               handle             what may be asked of a group: command, read at a level, watch, change, status
//!                  │
//!             node::driver         groups, their replicas, the log and the engine; node::peers: streams to the other members
//! ```
//!
//! [`node`] opens the lower half, and `fronts` puts the upper half on it. The driver and the links to other members know no front end. Without the feature
//! `serve` there is only the lower half, for members of one program: no HTTP, TLS, gRPC, tokens or metrics.
//!
//! [`serve`] speaks HTTP/1 and HTTP/2 on one port, and [`etcd::front`] sends each request to the service that its path names. A front end
//! turns the request into a command or a query and gives it to a [`handle`]. The [`node`] passes it to the replica and brings the answer
//! back. [`auth`] identifies the user, [`watch`] sends the store's changes to watchers, and [`metrics`] counts.
//!
//! Only this crate and the client know sockets and tokio.

// What only listeners and dialling use.
#![cfg_attr(not(feature = "serve"), allow(dead_code))]

#[cfg(feature = "serve")]
pub mod auth;
#[cfg(feature = "serve")]
pub mod etcd;
#[cfg(feature = "serve")]
mod fronts;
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
#[cfg(feature = "serve")]
mod parts;
mod random;
mod seldom;
#[cfg(feature = "serve")]
pub mod serve;
pub mod watch;

pub use concur_tls::ClientName;
#[cfg(feature = "serve")]
pub use http_rules::HttpRules;
pub use identity::{ETCD_VERSION, Identity};
