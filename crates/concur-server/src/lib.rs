//! The assembly of a Concur server: which kinds of groups and which frontends a node has.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! ```text
//!   concur-etcd-api    concur-native-api      frontends, on listeners of concur-http
//!          │                  │
//!        concur-kv-service    │               the key-value store as a kind of group
//!                  │          │
//!                   concur-node               groups of any kind, the driver, the log, the engine and peer links
//! ```
//!
//! [`NodeOptions`] holds the options of all these parts, and [`ClientFrontend`] serves both APIs on the same ports.
//! Without the `serve` feature there are no frontends.

#[cfg(feature = "serve")]
mod client_frontend;
#[cfg(feature = "serve")]
mod namespace_ports;
mod options;
#[cfg(feature = "serve")]
mod rescue_socket;
#[cfg(feature = "serve")]
mod root_reset;

#[cfg(feature = "serve")]
pub use client_frontend::ClientFrontend;
#[cfg(feature = "serve")]
pub use concur_etcd_api::SPLIT_TXN_OPS_MAX;
#[cfg(feature = "serve")]
pub use concur_native_api::{ConfiguredTrees, RegionCatalog};
pub use options::NodeOptions;
#[cfg(feature = "serve")]
pub use root_reset::{RootResetError, reset_root_password};
