//! Entry points for `tools/parser-fuzz`.

use crate::etcd::file::{Directory, DirectoryError, FileError, FileOptions, Import, examine};
use bytes::Bytes;
use std::io::Cursor;
use std::path::Path;

pub use crate::node::peers::read_frames;

/// The image of the store in a snapshot file of etcd.
pub fn import_etcd_file(file: &[u8], options: FileOptions) -> Result<Vec<(Bytes, Bytes)>, FileError> {
    let (summary, mut image) = (examine(Cursor::new(file), options)?, Vec::new());
    Import::new(Cursor::new(file), &summary)?.entries(0, |key, value| -> Result<(), FileError> {
        image.push((key, value));
        Ok(())
    })?;
    Ok(image)
}

/// How many entries of the log in a data directory of etcd are missing from its database.
pub fn count_unapplied_entries(path: &Path) -> Result<usize, DirectoryError> {
    let directory = Directory::open(path)?;
    assert!(directory.log.beyond.iter().all(|entry| directory.holds(entry.at)), "the entries are not in order");
    Ok(directory.lacks(&directory.log.beyond).len())
}
