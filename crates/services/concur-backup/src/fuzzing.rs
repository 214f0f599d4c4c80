//! Entry points for `tools/parser-fuzz`.

use crate::etcd::{DataDirectory, DirectoryError, FileError, FileOptions, Importer, inspect};
use bytes::Bytes;
use std::io::Cursor;
use std::path::Path;

/// Converts an etcd snapshot file to the store's state entries.
pub fn import_etcd_file(file: &[u8], options: FileOptions) -> Result<Vec<(Bytes, Bytes)>, FileError> {
    let (summary, mut entries) = (inspect(Cursor::new(file), options)?, Vec::new());
    Importer::new(Cursor::new(file), &summary)?.emit_entries(0, |key, value| -> Result<(), FileError> {
        entries.push((key, value));
        Ok(())
    })?;
    Ok(entries)
}

/// Counts the log entries in an etcd data directory that its database has not applied.
pub fn count_unapplied_entries(path: &Path) -> Result<usize, DirectoryError> {
    let directory = DataDirectory::open(path)?;
    assert!(directory.log.unapplied_entries.iter().all(|entry| directory.has_entry(entry.position)), "the entries are not in order");
    Ok(directory.unapplied_entries(&directory.log.unapplied_entries).len())
}
