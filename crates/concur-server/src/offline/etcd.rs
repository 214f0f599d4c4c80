//! Restores a cluster from an etcd snapshot.
//!
//! The store continues at the next revision, in a new epoch. The lease clock starts when the new cluster first has a leader, and each lease
//! then has the TTL that remained in the snapshot.

use super::snapshot::INSTALL_CHUNK_BYTES;
use super::{EtcdSummary, FORCED_EPOCH_GAP, FileError, FileOptions, OfflineError};
use bytes::Bytes;
use concur_core::{Epoch, GroupId};
use concur_etcd_api::storage_format;
use concur_peers::Configuration;
use concur_replica::{epoch_start_entries, stored_key};
use concur_store::engine::{Engine, EngineError, RedbEngine, WriteBatch};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

/// Whether the file starts like an etcd snapshot.
pub(super) fn is_etcd_snapshot(file: &mut File) -> std::io::Result<bool> {
    let mut prefix = Vec::new();
    file.take(32).read_to_end(&mut prefix)?;
    file.seek(SeekFrom::Start(0))?;
    Ok(storage_format::is_bbolt_file(&prefix))
}

/// Reads an entire file and summarises it.
pub(super) fn inspect(path: &Path, file: File, options: FileOptions) -> Result<EtcdSummary, OfflineError> {
    storage_format::inspect(file, options).map_err(|error| OfflineError::Etcd { path: path.to_owned(), error })
}

/// Installs a file's store into a group with the given initial configuration. Remaining lease TTLs count from `logged_ms`.
pub(super) fn install(
    engine: &mut RedbEngine,
    group: GroupId,
    path: &Path,
    summary: &EtcdSummary,
    initial_configuration: Configuration,
    epoch_min: Epoch,
    logged_ms: u64,
) -> Result<Configuration, OfflineError> {
    let epoch = Epoch(FORCED_EPOCH_GAP).max(epoch_min);
    // Never reuse a term that a client has seen from etcd.
    let new_configuration =
        Configuration { epoch, asked: epoch, history: epoch, term_base: summary.term.max(FORCED_EPOCH_GAP), ..initial_configuration };
    let failure = |failure| match failure {
        InstallError::File(error) => OfflineError::Etcd { path: path.to_owned(), error },
        InstallError::Engine(error) => error.into(),
    };
    install_entries(engine, group, path, summary, &new_configuration, logged_ms).map_err(failure)?;
    Ok(new_configuration)
}

fn install_entries(
    engine: &mut RedbEngine,
    group: GroupId,
    path: &Path,
    summary: &EtcdSummary,
    new_configuration: &Configuration,
    logged_ms: u64,
) -> Result<(), InstallError> {
    engine.begin_install(group)?;
    let file = File::open(path).map_err(FileError::from)?;
    let (mut chunk, mut bytes) = (WriteBatch::new(), 0);
    storage_format::Importer::new(file, summary)?.emit_entries(logged_ms, |key: Bytes, value: Bytes| -> Result<(), InstallError> {
        bytes += key.len() + value.len();
        chunk.push((stored_key(&key), Some(value)));
        if bytes >= INSTALL_CHUNK_BYTES {
            engine.install(group, &std::mem::take(&mut chunk))?;
            bytes = 0;
        }
        Ok(())
    })?;
    let replica_entries = epoch_start_entries(new_configuration);
    let mark = replica_entries.last().map(|(_, mark)| mark.clone()).unwrap_or_default();
    chunk.extend(replica_entries.into_iter().map(|(key, value)| (key, Some(value))));
    engine.install(group, &chunk)?;
    Ok(engine.finish_install(group, &mark)?)
}

enum InstallError {
    File(FileError),
    Engine(EngineError),
}

impl From<FileError> for InstallError {
    fn from(error: FileError) -> Self {
        Self::File(error)
    }
}

impl From<EngineError> for InstallError {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}
