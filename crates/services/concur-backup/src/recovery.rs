//! Offline recovery, which makes a node that has permanently lost its quorum the only member of its groups.
//!
//! It bypasses consensus. The operator is responsible for any data loss.

mod force_new_cluster;

pub use force_new_cluster::{RecoveredGroup, RecoveryOptions, RecoveryReport, force_new_cluster, recover};
