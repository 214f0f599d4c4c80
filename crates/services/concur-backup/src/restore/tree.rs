//! Converts between a tree and its snapshot file, for imports and exports.

use super::{OfflineError, group_id};
use concur_base::StateMachine;
use concur_peers::{Configuration, FIRST_STRATEGIES};
use concur_replica::{epoch_start_entries, machine_key, stored_key};
use concur_store::snapshot::{SnapshotError, SnapshotHeader, SnapshotReader, SnapshotWriter};
use concur_tree::{KIND, Tree};
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Writes `tree` as a snapshot of `namespace`, for a restore. Equal trees give equal files.
///
/// # Errors
///
/// Fails if the file cannot be written.
pub fn write_tree_snapshot(tree: Tree, namespace: &str, path: &Path) -> Result<(), OfflineError> {
    // A restore replaces the members and the strategy.
    let replica_entries =
        epoch_start_entries(&Configuration { kind: KIND.into(), ..Configuration::initial(FIRST_STRATEGIES[0], Vec::new()) });
    let mark = replica_entries.last().map(|(_, mark)| mark.clone()).unwrap_or_default();
    let write = || -> Result<(), SnapshotError> {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        let mut writer =
            SnapshotWriter::new(BufWriter::new(&file), &SnapshotHeader { cluster: 0, node: 0, group: group_id(namespace), mark })?;
        for (key, value) in replica_entries.into_iter().chain(tree.image().map(|(key, value)| (stored_key(&key), value))) {
            writer.write_entry(&key, &value)?;
        }
        writer.finish()?;
        Ok(file.sync_all()?)
    };
    write().map_err(|error| OfflineError::Snapshot { path: path.to_owned(), error })
}

/// Loads the tree in a snapshot file. [`inspect_file`](super::inspect_file) shows whether a file has one.
///
/// # Errors
///
/// Fails if the file cannot be read, is corrupt, or holds another kind of namespace.
pub fn read_tree_snapshot(path: &Path) -> Result<Tree, OfflineError> {
    let read = || -> Result<Tree, SnapshotError> {
        let to_error = |_| SnapshotError::Damaged { chunk: 0, what: "its entries do not form a tree" };
        let mut tree = Tree::new();
        let mut loader = tree.loader();
        for entry in SnapshotReader::new(BufReader::new(File::open(path)?))? {
            let (key, value) = entry?;
            loader.add(Vec::from_iter(machine_key(&key).map(|key| (key, value)))).map_err(to_error)?;
        }
        loader.finish(&mut tree).map_err(to_error)?;
        Ok(tree)
    };
    read().map_err(|error| OfflineError::Snapshot { path: path.to_owned(), error })
}
