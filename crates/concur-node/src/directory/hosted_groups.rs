//! The file `hosted` records what the directory has told this node: the groups to run, their settings, and tombstones. Each change is durable
//! before the node acts on it.

use crate::error::{NodeError, io, read_error};
use bytes::Bytes;
use concur_core::Wire;
pub use concur_directory::HostedRecord;
use concur_directory::HostingState;
use concur_store::dir::{read_checksummed, write_checksummed};
use std::ops::{Deref, DerefMut};
use std::path::Path;

const FILE_NAME: &str = "hosted";
const VERSION: u8 = 1;
/// The version of a file that ends with seals. Earlier releases reject it, and so cannot run a sealed group.
const SEALS_VERSION: u8 = 2;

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
        let path = data_dir.join(FILE_NAME);
        let decode = |bytes| {
            let bytes = Bytes::from(bytes);
            let state = match bytes.first() {
                Some(&VERSION) => <(u8, HostingState)>::from_bytes(&bytes).ok().map(|(_, state)| state),
                Some(&SEALS_VERSION) => {
                    <(u8, HostingState, _)>::from_bytes(&bytes).ok().map(|(_, state, seals)| HostingState { seals, ..state })
                }
                _ => None,
            };
            state.map(Self).ok_or_else(crate::error::unknown_format)
        };
        read_checksummed(&path).and_then(|contents| contents.map_or(Ok(Self::default()), decode)).map_err(read_error(
            &path,
            "which records the namespaces of this node. Move the data directory away and rebuild the node from its peers",
        ))
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        let path = data_dir.join(FILE_NAME);
        let contents = match self.seals.is_empty() {
            true => (VERSION, self.0.clone()).to_bytes(),
            false => (SEALS_VERSION, self.0.clone(), self.seals.clone()).to_bytes(),
        };
        write_checksummed(&path, &contents).map_err(io(format!("cannot write {}", path.display())))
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
