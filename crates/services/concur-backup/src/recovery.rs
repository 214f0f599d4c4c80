//! Offline recovery, which makes a node that has permanently lost its quorum the only member of its groups.
//!
//! It bypasses consensus. The operator is responsible for any data loss.

mod force_new_cluster;

pub use force_new_cluster::{
    RecoveredGroup, RecoveryOptions, RecoveryReport, force_new_cluster, force_new_cluster_and_report, force_new_cluster_with_kinds,
    recover, recover_and_report, recover_as_sole_member, recover_with, recover_with_kinds,
};
