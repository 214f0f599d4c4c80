//! The key-value store as a kind of group: watches, lease expiry, quota, compaction and authentication.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable. It depends on no wire format.
//!
//! [`store_kinds`] registers the store with a node. Each of its groups then offers a [`StoreHandle`], through which frontends read, write
//! and [`watch`]. The `auth` module identifies their users.

// Some items are used only by authentication, which needs the `auth` feature.
#![cfg_attr(not(feature = "auth"), allow(dead_code))]

#[cfg(feature = "auth")]
pub mod auth;
mod auth_cache;
pub mod erasure;
mod handle;
mod history_budget;
mod history_keeper;
mod kind;
mod lease_expiry;
mod loader;
mod lock_ttl;
mod per_key_maintenance;
mod quota;
mod restored_users;
mod root_inheritance;
mod serving_state;
mod status;
mod tasks;
mod transactions;
mod turn_waiters;
mod user_lease;
pub mod watch;

pub use auth_cache::{AuthCache, TOKEN_TTL};
pub use handle::{StoreHandle, StoreRequestError, WatchRequests, full_read_footprint};
pub use kind::{StoreOptions, store_kinds};
pub use lock_ttl::LockTtlTooShort;
pub use restored_users::{
    NewClusterUsers, PresentUsers, RestoredUsersError, RootState, RunningClusterUsers, USERS_END_KEY, UserPolicy, replace_root_reference,
};
pub use root_inheritance::{PASSWORD_HASH_BYTES, ROOT, ROOT_REFERENCE, reference_commands, root_hash};
pub use serving_state::ServingState;
pub use status::{Member, Status, alarm_name};
pub use transactions::TransactionDuties;

/// The version of etcd whose semantics the store implements.
pub const ETCD_VERSION: &str = "3.7.0";
