//! Joining a cluster: a node without data requests the cluster's id and membership from the listed members.
//!
//! The node stores the response in its data directory before acting on it, and records that this incarnation began by joining. Such a disk
//! never votes unless a configuration names it. After a restart the node requests only the namespaces that it has been added to since
//! (`added_namespaces.rs`), and bootstraps those that are new in its configuration (`new_namespaces.rs`).

pub mod added_namespaces;
#[cfg(feature = "serve")]
mod membership_query;
#[cfg(feature = "serve")]
pub(crate) mod new_namespaces;
#[cfg(feature = "serve")]
mod quorum_probe;

use super::error::NodeError;
pub use crate::records::contents::{JoinRecord, JoinedGroup};
use crate::records::files::JOINED;
#[cfg(feature = "serve")]
pub(crate) use membership_query::{MembershipQuery, query_configurations, query_own_groups};
#[cfg(feature = "serve")]
pub use quorum_probe::find_running_quorums;
use std::path::Path;

impl JoinRecord {
    /// Reads the join record from a data directory.
    pub fn read(data_dir: &Path) -> Result<Option<Self>, NodeError> {
        JOINED.read(data_dir)
    }

    /// Writes the join record to a data directory.
    pub(crate) fn write(&self, data_dir: &Path) -> std::io::Result<()> {
        JOINED.try_write(data_dir, self)
    }
}
