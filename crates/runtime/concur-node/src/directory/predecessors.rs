//! The earlier ids of a namespace, by which a running client tells a recovery or a restore from a new namespace of the same name.
//!
//! The directory knows the replacements in its own cluster. A restored cluster has a new directory, and derives its ids from the names.
//! So each node that the restore creates keeps the backup's ids in the file `saved-ids`.

use super::DirectoryHandle;
use concur_base::GroupId;
use concur_directory::Directory;

impl DirectoryHandle {
    /// The groups from which this one descends through recoveries and restores, the latest first.
    pub fn predecessors(&self, directory: Option<&Directory>, id: GroupId) -> Vec<GroupId> {
        let mut ids = directory.map(|directory| directory.predecessors(id)).unwrap_or_default();
        let saved_id = ids.iter().chain([&id]).find_map(|restored| self.0.saved_ids.get(*restored));
        ids.extend(saved_id);
        ids
    }
}
