//! The file `hosted` records what the directory has told this node: the groups to run, their settings, and tombstones. Each change is durable
//! before the node acts on it.

use crate::error::NodeError;
use crate::records::files::HOSTED;
pub use concur_directory::HostedRecord;
use concur_directory::HostingState;
use std::ops::{Deref, DerefMut};
use std::path::Path;

/// The contents of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostedGroups(pub(super) HostingState);

impl HostedGroups {
    /// Reads the file. A data directory without it hosts nothing for the directory.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged, or is from a later release.
    pub fn read(data_dir: &Path) -> Result<Self, NodeError> {
        Ok(Self(HOSTED.read(data_dir)?.unwrap_or_default()))
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        HOSTED.write(data_dir, &self.0)
    }
}

impl Deref for HostedGroups {
    type Target = HostingState;

    fn deref(&self) -> &HostingState {
        &self.0
    }
}

impl DerefMut for HostedGroups {
    fn deref_mut(&mut self) -> &mut HostingState {
        &mut self.0
    }
}
