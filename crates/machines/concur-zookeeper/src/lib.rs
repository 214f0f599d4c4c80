//! ZooKeeper's client protocol without I/O.
//!
//! [`Server`] serves one member's clients from a [`Tree`](concur_tree::Tree). It takes frames, replies and the time as arguments and
//! returns [`Effect`]s, so a node and the simulator drive the same code. [`codec`] encodes and decodes the frames of both directions.
//!
//! The behaviour is that of ZooKeeper 3.9. Read-only mode, local sessions and Kerberos are absent.

mod certificate;
pub mod codec;
mod config;
mod effect;
pub mod export;
pub mod import;
mod reconfiguration;
mod server;

pub use certificate::certificate_identities;
pub use config::{Health, MemberInfo, Role, SaslUsers, ServerConfig};
pub use effect::{CloseReason, ConnectionId, Effect, Peer, ProposalId};
pub use reconfiguration::{ReconfigError, Reconfiguration, ServerSpec};
pub use server::{
    FOUR_LETTER_WORDS, RequestDetails, RequestRoute, ServedRequest, Server, ServerStatistics, TICK_INTERVAL, VERSION, password_hash,
};
