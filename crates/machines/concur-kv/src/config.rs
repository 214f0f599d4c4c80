//! The configuration of a store.

use crate::TXN_OPS_MAX;

/// How the changes of a namespace are ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Ordering {
    /// Every write takes the next global revision, so all writes conflict.
    #[default]
    Total,
    /// Each key counts its own changes; writes to different keys commute. No history, no compaction.
    PerKey,
}

/// The configuration of a store, identical on all replicas. A store loaded from stored state uses the stored configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// How changes are ordered.
    pub ordering: Ordering,
    /// The maximum size of the store.
    pub quota_bytes: u64,
    /// The limit on the length of each list of a transaction.
    pub txn_ops_max: usize,
}

/// The default quota: 2 GiB.
pub const QUOTA_BYTES: u64 = 2 << 30;

impl Default for Config {
    fn default() -> Self {
        Self { ordering: Ordering::Total, quota_bytes: QUOTA_BYTES, txn_ops_max: TXN_OPS_MAX }
    }
}
