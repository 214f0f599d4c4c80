//! A tree of nodes with ZooKeeper's semantics, as a deterministic state machine.
//!
//! [`Tree`] applies a [`Command`] and returns a [`Reply`]. It keeps all nodes in memory and has no history of old values. A frontend
//! evaluates a [`Read`] locally, and serves watches from the tree's journal of [`JournalEntry`] values. [`TreeBuilder`] creates a tree from
//! imported nodes.
//!
//! The checks, their order and the metadata follow ZooKeeper 3.9. Connections, watches and authentication belong to the frontend.

mod acl;
mod acl_inheritance;
mod acl_table;
mod admission;
mod arena;
mod builder;
mod children;
mod command;
mod encoding;
mod erasure;
mod error;
mod expiry;
mod journal;
mod loader;
mod multi;
mod mutation;
pub mod native;
mod node;
mod nodes;
mod path;
mod pending_writes;
mod quota;
mod read;
mod reply;
mod session;
mod session_commands;
mod state_machine;
mod stored_state;
mod sweep_index;
mod tree;
mod validation;

pub use acl::{Acl, Identity, Permissions, X509_ALIAS_SCHEME};
pub use builder::{ImportedNode, TreeBuilder};
pub use command::{Command, Generation, Operation, Query, Read, SessionId, Settings, Write};
pub use erasure::ERASE_LEVEL;
pub use error::TreeError;
pub use journal::{JournalEntry, JournalEvent, JournalPosition};
pub use node::{NodeKind, Stat, Zxid};
pub use nodes::Metadata;
pub use path::{CONFIG_PATH, QUOTA_PATH, validate_path};
pub use read::REPLY_BYTES_MAX;
pub use reply::{ListEntry, Outcome, Reply};
pub use session::SessionInfo;
pub use stored_state::state_zxid;
pub use tree::{Statistics, Tree};
pub use validation::TTL_MS_MAX;

/// The name under which data directories record this kind of group.
pub const KIND: &str = "tree";
