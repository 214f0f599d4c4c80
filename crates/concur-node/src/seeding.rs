//! `Seeder` reads sealed copies, and installs the first state of a group that [succeeds](concur_directory::Succession) another.
//!
//! Its methods block. A copy is the engine's state with the changes of its log on top. It is read and installed in chunks, which take turns
//! with the running groups' writes.

use crate::control::{GroupError, NodeControl};
use crate::error::NodeError;
use crate::kind::{EntryVisitor, SealedCopy};
use crate::launcher::GroupLauncher;
use bytes::Bytes;
use concur_core::{Corrupt, GroupId, StoredState};
use concur_directory::{CopyPosition, Seed};
use concur_replica::{configuration_of, epoch_start_entries, is_replica_key, machine_key, read_replica_entries, stored_key};
use concur_store::engine::EngineCommand;
use concur_store::snapshot::{SnapshotError, SnapshotReader};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

const CHUNK_BYTES: usize = 2 << 20;
/// The disk space that the installation of a large state leaves to the node's other namespaces.
const FREE_BYTES_MIN: u64 = 128 << 20;

#[derive(Clone)]
pub(crate) struct Seeder {
    pub(crate) launcher: Arc<GroupLauncher>,
    pub(crate) control: NodeControl,
}

/// Why a copy cannot be read, or a state cannot be installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SeedError {
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("{}", .0.what)]
    State(#[from] Corrupt),
    #[error("its disk has {0} bytes free, and must keep {FREE_BYTES_MIN} for its other namespaces; free space there")]
    OutOfSpace(u64),
}

impl Seeder {
    /// The file from which a restored group is seeded.
    pub(crate) fn upload_path(&self, id: GroupId) -> PathBuf {
        self.launcher.context.config.data_dir.join(format!("seed-{:x}.snapshot", id.0))
    }

    pub(crate) fn remove_upload(&self, id: GroupId) -> Result<(), NodeError> {
        match std::fs::remove_file(self.upload_path(id)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.and_then(|()| std::fs::File::open(&self.launcher.context.config.data_dir)?.sync_all()),
        }
        .map_err(crate::error::io("cannot delete the uploaded snapshot"))
    }

    /// The position of a sealed copy; `None` if it has no state.
    pub(crate) fn position(&self, id: GroupId) -> Result<Option<CopyPosition>, SeedError> {
        Ok(self.open_copy(id)?.map(|copy| copy.position))
    }

    /// Durably installs a successor's state, unless an earlier attempt has.
    pub(crate) fn install(&self, id: GroupId, seed: &Seed) -> Result<(), SeedError> {
        self.control.run_on_engine(id, EngineCommand::Sync)?;
        let stored_state = self.launcher.stored_states.open(id, 0).map_err(NodeError::from)?;
        if configuration_of(&read_replica_entries(&stored_state)?)?.is_none() {
            let copy = match seed.copy {
                Some(group) => Some(self.open_copy(group)?.ok_or_else(|| Corrupt::new("the copy has no state"))?),
                None => None,
            };
            self.control.run_on_engine(id, EngineCommand::BeginInstall(id))?;
            let staged = self.stage(id, seed, |visit| match &copy {
                Some(copy) => scan_copy(copy, visit),
                None => self.scan_upload(id, visit),
            });
            let mark = staged.inspect_err(|_| drop(self.control.run_on_engine(id, EngineCommand::AbortInstall(id))))?;
            self.control.run_on_engine(id, EngineCommand::FinishInstall(id, mark))?;
        }
        Ok(self.remove_upload(id)?)
    }

    /// Passes the successor's entries to the engine, and returns its mark.
    fn stage(&self, id: GroupId, seed: &Seed, scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>) -> Result<Bytes, SeedError> {
        let (_, kind) = self.launcher.kinds.find(&seed.configuration.kind, &seed.name)?;
        let (mut chunk, mut chunk_bytes, mut engine_result) = (Vec::new(), 0, Ok(()));
        let mut emit = |key: Bytes, value: Bytes| {
            chunk_bytes += key.len() + value.len();
            // A slice would keep a whole chunk of the snapshot in memory, most of which may be dropped versions.
            chunk.push((key, Some(Bytes::copy_from_slice(&value))));
            if chunk_bytes >= CHUNK_BYTES && engine_result.is_ok() {
                chunk_bytes = 0;
                engine_result = self.install_chunk(id, std::mem::take(&mut chunk));
            }
            engine_result.is_ok()
        };
        // The replica's entries sort first.
        scan(&mut |key, value| Ok(is_replica_key(&key) && emit(key, value)))?;
        let scan_machine =
            |visit: &mut EntryVisitor<'_>| scan(&mut |key, value| machine_key(&key).map_or(Ok(true), |key| visit(key, value)));
        kind.write_seed(seed, &scan_machine, &mut |key, value| Ok(emit(stored_key(&key), value)))?;
        engine_result?;
        let start_entries = epoch_start_entries(&seed.configuration);
        let mark = start_entries.last().map(|(_, mark)| mark.clone()).unwrap_or_default();
        chunk.extend(start_entries.into_iter().map(|(key, value)| (key, Some(value))));
        self.control.run_on_engine(id, EngineCommand::Install(id, chunk))?;
        Ok(mark)
    }

    fn install_chunk(&self, id: GroupId, chunk: Vec<(Bytes, Option<Bytes>)>) -> Result<(), SeedError> {
        match concur_store::free_bytes_in(&self.launcher.context.config.data_dir).unwrap_or(u64::MAX) {
            free_bytes @ ..FREE_BYTES_MIN => Err(SeedError::OutOfSpace(free_bytes)),
            _ => Ok(self.control.run_on_engine(id, EngineCommand::Install(id, chunk))?),
        }
    }

    fn open_copy(&self, id: GroupId) -> Result<Option<SealedCopy>, GroupError> {
        self.control.run_on_engine(id, EngineCommand::Sync)?;
        self.launcher.replay_group(id, self.control.stopped_records(id)?)
    }

    fn scan_upload(&self, id: GroupId, visit: &mut EntryVisitor<'_>) -> Result<(), Corrupt> {
        let unreadable = |error: SnapshotError| Corrupt::new(format!("cannot read the uploaded snapshot: {error}"));
        for entry in SnapshotReader::open(&self.upload_path(id)).map_err(unreadable)? {
            let (key, value) = entry.map_err(unreadable)?;
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }
}

impl std::fmt::Debug for Seeder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seeder").finish_non_exhaustive()
    }
}

/// Visits a copy's entries in key order. `visit` may wait for the engine, so it must not run during a read.
fn scan_copy(copy: &SealedCopy, visit: &mut EntryVisitor<'_>) -> Result<(), Corrupt> {
    let (mut changes, mut next_key) = (copy.changes.iter().peekable(), Some(Bytes::new()));
    while let Some(first_key) = next_key.take() {
        let (mut chunk, mut chunk_bytes) = (Vec::new(), 0);
        if let Some(stored_state) = &copy.stored_state {
            stored_state.scan(&first_key, &mut |key, value| {
                if chunk_bytes >= CHUNK_BYTES {
                    next_key = Some(Bytes::copy_from_slice(key));
                } else if !copy.changes.contains_key(key) {
                    chunk_bytes += key.len() + value.len();
                    chunk.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                }
                next_key.is_none()
            })?;
        }
        while let Some((key, value)) = changes.next_if(|(key, _)| next_key.as_ref().is_none_or(|next_key| *key < next_key)) {
            chunk.extend(value.clone().map(|value| (key.clone(), value)));
        }
        chunk.sort();
        for (key, value) in chunk {
            if !visit(key, value)? {
                return Ok(());
            }
        }
    }
    Ok(())
}
