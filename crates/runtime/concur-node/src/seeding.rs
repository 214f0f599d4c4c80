//! [`write_first_state`] installs the first state of a restored or recovered group, online or offline.
//!
//! `Seeder` is its caller in a running node. It reads sealed copies, and installs the state of a group that
//! [succeeds](concur_directory::Succession) another. Its methods block. A copy is the engine's state with the changes of its log on top. It
//! is read and installed in chunks, which take turns with the running groups' writes.

use crate::error::NodeError;
use crate::groups::control::{GroupError, NodeControl};
use crate::groups::launcher::GroupLauncher;
use crate::kind::{EntryScan, EntryVisitor, SealedCopy};
use bytes::Bytes;
use concur_base::{Corrupt, GroupId, StoredState};
use concur_directory::recovery::GrowthRole;
use concur_directory::{CopyPosition, Seed};
use concur_peers::Configuration;
use concur_replica::{configuration_of, epoch_start_entries, is_replica_key, machine_key, read_replica_entries, stored_key};
use concur_store::engine::{EngineCommand, WriteBatch};
use concur_store::snapshot::{SnapshotError, SnapshotReader};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CHUNK_BYTES: usize = 2 << 20;
/// The disk space that the installation of a large state leaves to the node's other namespaces.
const FREE_BYTES_MIN: u64 = 128 << 20;

/// Takes a stored entry of a first state. Returns `false` once the sink has failed, which [`write_first_state`] reports.
pub type EntryWriter<'a> = dyn FnMut(Bytes, Bytes) -> bool + 'a;

/// The engine that stages one group's first state beside its present one.
pub trait StateSink {
    /// Why the state cannot be installed.
    type Error;

    /// The size from which a chunk is written.
    const CHUNK_BYTES: usize;

    /// Starts staging, and discards what an earlier attempt has staged.
    fn begin(&mut self) -> Result<(), Self::Error>;

    /// Checks that a large state may grow by another full chunk.
    fn check_space(&self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Stages entries. A later entry replaces an earlier one with the same key.
    fn write(&mut self, chunk: WriteBatch) -> Result<(), Self::Error>;

    /// Durably replaces the group's state with the staged one, at `mark`.
    fn finish(self, mark: Bytes) -> Result<(), Self::Error>;

    /// Frees the staged entries after a failure. Otherwise they stay until the next attempt.
    fn abort(&mut self) {}
}

/// Installs the entries that `source` writes as a group's state, at the start of the configuration's epoch.
///
/// # Errors
///
/// The error of the source, or else the first of the sink.
pub fn write_first_state<S: StateSink>(
    source: impl FnOnce(&mut EntryWriter<'_>) -> Result<(), S::Error>,
    configuration: &Configuration,
    mut sink: S,
) -> Result<(), S::Error> {
    sink.begin()?;
    let mark = stage_state(source, configuration, &mut sink).inspect_err(|_| sink.abort())?;
    sink.finish(mark)
}

/// Writes a saved state, for [`write_first_state`]. `scan` visits its stored entries in key order. The replica's entries stay as they are,
/// and `rewrite` turns the state machine's entries into the new ones.
///
/// # Errors
///
/// The error of `scan` or `rewrite`.
pub fn copy_state(
    scan: &EntryScan<'_>,
    rewrite: impl FnOnce(&EntryScan<'_>, &mut EntryVisitor<'_>) -> Result<(), Corrupt>,
    write: &mut EntryWriter<'_>,
) -> Result<(), Corrupt> {
    // The replica's entries sort first.
    scan(&mut |key, value| Ok(is_replica_key(&key) && write(key, value)))?;

    let scan_machine = |visit: &mut EntryVisitor<'_>| scan(&mut |key, value| machine_key(&key).map_or(Ok(true), |key| visit(key, value)));
    rewrite(&scan_machine, &mut |key, value| Ok(write(stored_key(&key), value)))
}

/// Visits the stored entries of a snapshot file.
///
/// # Errors
///
/// Fails if `visit` does, or if the file cannot be read. The message of a read error begins with `description`.
pub fn scan_snapshot(path: &Path, description: &str, visit: &mut EntryVisitor<'_>) -> Result<(), Corrupt> {
    let unreadable = |error: SnapshotError| Corrupt::new(format!("{description}: {error}"));
    for entry in SnapshotReader::open(path).map_err(unreadable)? {
        let (key, value) = entry.map_err(unreadable)?;
        if !visit(key, value)? {
            break;
        }
    }
    Ok(())
}

/// Passes the entries to the sink in chunks, and returns the state's mark.
fn stage_state<S: StateSink>(
    source: impl FnOnce(&mut EntryWriter<'_>) -> Result<(), S::Error>,
    configuration: &Configuration,
    sink: &mut S,
) -> Result<Bytes, S::Error> {
    let mut chunk = WriteBatch::new();
    let mut chunk_bytes = 0;
    let mut sink_result = Ok(());
    source(&mut |key, value| {
        if sink_result.is_err() {
            return false;
        }

        chunk_bytes += key.len() + value.len();
        // A slice would keep a whole chunk of the snapshot in memory, most of which may be dropped versions.
        chunk.push((key, Some(Bytes::copy_from_slice(&value))));
        if chunk_bytes >= S::CHUNK_BYTES {
            chunk_bytes = 0;
            sink_result = sink.check_space().and_then(|()| sink.write(std::mem::take(&mut chunk)));
        }
        sink_result.is_ok()
    })?;
    sink_result?;

    let start_entries = epoch_start_entries(configuration);
    let mark = start_entries.last().map(|(_, mark)| mark.clone()).unwrap_or_default();
    chunk.extend(start_entries.into_iter().map(|(key, value)| (key, Some(value))));
    sink.write(chunk)?;
    Ok(mark)
}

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
            let scan = |visit: &mut EntryVisitor<'_>| match &copy {
                Some(copy) => scan_copy(copy, visit),
                None if seed.growth == Some(GrowthRole::LostChild) => Ok(()),
                None => scan_snapshot(&self.upload_path(id), "cannot read the uploaded snapshot", visit),
            };
            let source = |write: &mut EntryWriter<'_>| -> Result<(), SeedError> {
                let (_, kind) = self.launcher.kinds.find(&seed.configuration.kind, &seed.name)?;
                Ok(copy_state(&scan, |scan, emit| kind.write_seed(seed, scan, emit), write)?)
            };
            write_first_state(source, &seed.configuration, RunningEngineSink { seeder: self, id })?;
        }
        Ok(self.remove_upload(id)?)
    }

    fn open_copy(&self, id: GroupId) -> Result<Option<SealedCopy>, GroupError> {
        self.control.run_on_engine(id, EngineCommand::Sync)?;
        self.launcher.replay_group(id, self.control.stopped_records(id)?)
    }
}

impl std::fmt::Debug for Seeder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seeder").finish_non_exhaustive()
    }
}

/// The engine of a running node, which other groups share.
struct RunningEngineSink<'a> {
    seeder: &'a Seeder,
    id: GroupId,
}

impl RunningEngineSink<'_> {
    fn run(&self, command: EngineCommand) -> Result<(), SeedError> {
        Ok(self.seeder.control.run_on_engine(self.id, command)?)
    }
}

impl StateSink for RunningEngineSink<'_> {
    type Error = SeedError;

    const CHUNK_BYTES: usize = CHUNK_BYTES;

    fn begin(&mut self) -> Result<(), SeedError> {
        self.run(EngineCommand::BeginInstall(self.id))
    }

    fn check_space(&self) -> Result<(), SeedError> {
        match concur_store::free_bytes_in(&self.seeder.launcher.context.config.data_dir).unwrap_or(u64::MAX) {
            free_bytes @ ..FREE_BYTES_MIN => Err(SeedError::OutOfSpace(free_bytes)),
            _ => Ok(()),
        }
    }

    fn write(&mut self, chunk: WriteBatch) -> Result<(), SeedError> {
        self.run(EngineCommand::Install(self.id, chunk))
    }

    fn finish(self, mark: Bytes) -> Result<(), SeedError> {
        self.run(EngineCommand::FinishInstall(self.id, mark))
    }

    fn abort(&mut self) {
        // The caller reports the failure that led here.
        let _ = self.run(EngineCommand::AbortInstall(self.id));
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

#[cfg(test)]
mod tests {
    use super::*;
    use concur_peers::FIRST_STRATEGIES;

    /// Has room for `chunks_max` full chunks, and records its calls.
    struct RecordingSink<'a> {
        calls: &'a mut Vec<String>,
        chunks_max: usize,
    }

    impl StateSink for RecordingSink<'_> {
        type Error = &'static str;

        const CHUNK_BYTES: usize = 4;

        fn begin(&mut self) -> Result<(), Self::Error> {
            Ok(())
        }

        fn check_space(&self) -> Result<(), Self::Error> {
            if self.calls.len() < self.chunks_max { Ok(()) } else { Err("full") }
        }

        fn write(&mut self, chunk: WriteBatch) -> Result<(), Self::Error> {
            self.calls.push(format!("write {}", chunk.len()));
            Ok(())
        }

        fn finish(self, _: Bytes) -> Result<(), Self::Error> {
            self.calls.push("finish".into());
            Ok(())
        }

        fn abort(&mut self) {
            self.calls.push("abort".into());
        }
    }

    #[test]
    fn state_is_written_in_chunks_and_finished_only_if_complete() {
        let configuration = Configuration::initial(FIRST_STRATEGIES[0], Vec::new());
        for (chunks_max, source_result, expected_result, expected_calls) in [
            // The last chunk also has the configuration and the mark.
            (2, Ok(()), Ok(()), &["write 2", "write 2", "write 3", "finish"][..]),
            (1, Ok(()), Err("full"), &["write 2", "abort"]),
            (2, Err("corrupt"), Err("corrupt"), &["write 2", "write 2", "abort"]),
        ] {
            // It ignores the sink's failure, as an import does.
            let source = |write: &mut EntryWriter<'_>| {
                for key in ["a", "b", "c", "d", "e"] {
                    write(key.into(), "v".into());
                }
                source_result
            };
            let mut calls = Vec::new();
            assert_eq!(write_first_state(source, &configuration, RecordingSink { calls: &mut calls, chunks_max }), expected_result);
            assert_eq!(calls, expected_calls);
        }
    }
}
