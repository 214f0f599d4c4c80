//! `SavedIds` is the file `saved-ids`, which links the namespaces of a restored cluster to their backup.

use crate::error::NodeError;
use crate::records::files::SAVED_IDS;
use concur_base::GroupId;
use std::collections::BTreeMap;
use std::path::Path;

/// The ids that the namespaces of a restored cluster had in their backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedIds(BTreeMap<GroupId, GroupId>);

impl SavedIds {
    /// Records that the group `restored` has the data of the group `saved`.
    pub fn insert(&mut self, restored: GroupId, saved: GroupId) {
        if restored != saved {
            self.0.insert(restored, saved);
        }
    }

    /// Writes the file, unless every namespace has kept its id.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        if self.0.is_empty() {
            return Ok(());
        }
        SAVED_IDS.write(data_dir, &self.0)
    }

    /// The id that a restored group had in the backup, if that differs.
    pub(crate) fn get(&self, restored: GroupId) -> Option<GroupId> {
        self.0.get(&restored).copied()
    }

    pub(crate) fn load(data_dir: &Path) -> Self {
        Self(SAVED_IDS.read(data_dir).unwrap_or_default())
    }
}
