//! Restores a cluster from an etcd snapshot.
//!
//! The store continues at the next revision, in a new epoch. The lease clock starts when the new cluster first has a leader, and each lease
//! then has the TTL that remained in the snapshot.

use super::{EtcdSummary, FileError, FileOptions, OfflineError};
use bytes::Bytes;
use concur_node::EntryWriter;
use concur_replica::stored_key;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

/// Whether the file starts like an etcd snapshot.
pub(crate) fn is_etcd_snapshot(file: &mut File) -> std::io::Result<bool> {
    let mut prefix = Vec::new();
    file.take(32).read_to_end(&mut prefix)?;
    file.seek(SeekFrom::Start(0))?;
    Ok(crate::etcd::is_bbolt_file(&prefix))
}

/// Reads an entire file and summarises it.
pub(super) fn inspect(path: &Path, file: File, options: FileOptions) -> Result<EtcdSummary, OfflineError> {
    crate::etcd::inspect(file, options).map_err(|error| OfflineError::Etcd { path: path.to_owned(), error })
}

/// Writes a file's store. Remaining lease TTLs count from `logged_ms`.
pub(super) fn import(write: &mut EntryWriter<'_>, path: &Path, summary: &EtcdSummary, logged_ms: u64) -> Result<(), OfflineError> {
    let to_error = |error: FileError| OfflineError::Etcd { path: path.to_owned(), error };
    let file = File::open(path).map_err(|error| to_error(error.into()))?;
    let emit = |key: Bytes, value: Bytes| -> Result<(), FileError> {
        write(stored_key(&key), value);
        Ok(())
    };
    crate::etcd::Importer::new(file, summary).map_err(to_error)?.emit_entries(logged_ms, emit).map_err(to_error)
}
