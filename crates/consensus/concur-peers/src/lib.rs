//! Membership: a group's configuration, and the changes from one configuration to the next.
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! A group's history is a chain of epochs. Each has a [`Configuration`]: the members with their roles and weights, the strategy, and the
//! first leader. A reconfiguration entry ends the epoch. It is decided like any other value, and its body is the next configuration. This
//! one mechanism serves every protocol, and is invisible to them.
//!
//! ```text
//!  epoch 4: n1 n2 n3, raft                  epoch 5: n1 n2 n4, raft               epoch 6: n1 n2 n4, epaxos
//!  ─ batch ─ batch ─ batch ─ reconfig ┐     ┌ batch ─ batch ─ batch ─ reconfig ┐  ┌ batch ─ …
//!                                     └─────┘                                  └──┘
//!     a member that applies the entry has applied everything before it, and applies nothing after it in that epoch
//! ```
//!
//! [`Configuration::next`] validates a [`Change`] and builds the resulting configuration. [`Configuration::quorum_error`] checks whether
//! the reachable, caught-up members form a quorum of that configuration. Both are pure functions.
//!
//! [`DiskRecord`] detects a member that restarts from a stale copy of its disk. [`TimeoutRule`] fits a configuration's timeouts to its
//! distances.
//!
//! `concur-replica` commits the reconfiguration entry, moves a replica to the next epoch and sends snapshots to new members. This crate
//! stores the members' addresses but never uses them.

mod change;
mod cluster_time;
mod configuration;
mod first_strategies;
mod history;
mod quorum_checks;
mod residency;
mod stale_disk;
mod timeout_rule;

pub use change::{Change, ChangeError, Newcomer, Outcome};
pub use cluster_time::{CLOCK_TOLERANCE_MS, ClusterTime};
pub use configuration::{
    APPLY_LEVEL, Configuration, DIRECTORY_LEVEL, FEATURE_LEVEL, GEOGRAPHY_LEVEL, IDENTITY_LEVEL, KIND_LEVEL, LOCAL_READS_LEVEL,
    LOCAL_READS_MS_MAX, Member, OPERATOR_CHANGE_LEVEL, PACKED_FORMAT_LEVEL, REGION_QUORUM_LEVEL, RESTORE_LEVEL, Role, SAFE_DEFAULTS_LEVEL,
    SHORTCUT_LEVEL, TIE_BREAK_LEVEL, TRANSACTION_LEVEL,
};
pub use first_strategies::FIRST_STRATEGIES;
pub use history::clock_epoch;
pub use residency::{describe_exclusion, is_region_allowed};
pub use stale_disk::{DiskRecord, DiskReport, StaleDisk};
pub use timeout_rule::{GroupTimeouts, TimeoutRule};
