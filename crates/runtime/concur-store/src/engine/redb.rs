//! The engine on redb, a copy-on-write B-tree in one file.
//!
//! Each state of a group has a *generation* (see `tables`). Ordinary writes modify the current generation. An install fills the next one;
//! its last transaction makes that generation current and drops the old one. The next open drops the remains of an interrupted install.
//!
//! redb's costs are per entry, and it can verify a file only as a whole. So entries are packed into blocks with their own checksums (see
//! `block`), once no older release will open the file.
//!
//! A file is created under a temporary name and renamed once it is complete. The same applies to the replacement of a file whose writes
//! failed on a full disk. The old file is never written again, since the page cache may show data that is not on the disk.
//!
//! Non-durable commits stay in memory and in the page cache. Durable commits save the allocator state and use two phases (`quick repair`).
//! That is slower, but no reply waits for it, and no repair is needed after a crash.

mod block;
mod error;
mod map_reader;
mod map_writer;
mod rewrite;
mod shared_state;
mod space_survey;
mod tables;
mod verification;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use concur_base::{EncodedEntries, GroupId};
use redb::{CompactionError, CompactionMode, Database, Durability, Error, ReadTransaction, WriteTransaction};

use self::error::engine_error;
use self::map_writer::MapLayout;
use self::rewrite::{MapChange, Rewrite};
use self::shared_state::SharedState;
pub use self::shared_state::{RedbStoredState, StoredStates};
use self::space_survey::SpaceSurvey;
pub use self::tables::ENGINE_FORMAT_VERSION;
use self::tables::{GROUPS, META, MapTables, PACKED_FORMAT, PLAIN_FORMAT, current_states, generation, is_orphaned, list_maps};
use super::paced_file::PacedFile;
use super::thread::batch_bytes;
use super::{Engine, EngineError, EngineReader, GroupWrite, RewriteOptions, RewriteProgress, WriteBatch};
use crate::files::{is_out_of_space, sync_directory};

/// An install syncs after this many bytes, so that its final sync does not grow with the state.
const INSTALL_SYNC_BYTES: usize = 128 << 20;
/// How many bytes one transaction packs.
const PACK_STEP_BYTES: usize = 1 << 20;

/// The on-disk [`Engine`]. See the [module documentation](self).
#[derive(Debug)]
pub struct RedbEngine {
    shared: Arc<SharedState>,
    /// The generations that are being installed.
    pending_installs: BTreeMap<GroupId, PendingInstall>,
    /// The last generation started for each group. A process never reuses one, so a [`RedbStoredState`] never shows another state.
    last_generations: BTreeMap<GroupId, u64>,
    rewrite: Option<Box<Rewrite>>,
    survey: SpaceSurvey,
    format: u64,
    file: PacedFile,
    path: PathBuf,
    cache_bytes: usize,
}

/// A state that is being installed.
#[derive(Debug)]
struct PendingInstall {
    generation: u64,
    /// The bytes staged since the last sync.
    unsynced_bytes: usize,
}

impl RedbEngine {
    /// Opens or creates the file, with a cache of `cache_bytes`. Fails if any part of the file is corrupt.
    pub fn open(path: &Path, cache_bytes: usize) -> Result<RedbEngine, EngineError> {
        Self::open_lazily(path, cache_bytes, u64::MAX)
    }

    /// Like [`open`](Self::open), but verifies only the keys of a packed file larger than `verified_bytes_max`. Its [stored
    /// states](Self::stored_state) can be read at once, and verify each value as it is read. Writes and views need [`Engine::verify`]
    /// first.
    pub fn open_lazily(path: &Path, cache_bytes: usize, verified_bytes_max: u64) -> Result<RedbEngine, EngineError> {
        let file_bytes = fs::metadata(path).map_or(0, |metadata| metadata.len());
        if file_bytes == 0 {
            return Self::create(path, cache_bytes);
        }
        // An interrupted rewrite may have left a large file. If it cannot be removed, the next rewrite reports the error.
        drop(fs::remove_file(path.with_extension("new")));
        if file_bytes > verified_bytes_max
            && let Some(preview) = verification::open_preview(path, cache_bytes)
        {
            return Ok(Self::from_database(preview, path, cache_bytes));
        }
        let mut engine =
            Self::from_database(verification::open_verified(path, cache_bytes).map_err(engine_error("open"))?, path, cache_bytes);
        engine.finish_opening()?;
        engine.file.set_urgent(false);
        Ok(engine)
    }

    /// A handle to a group's current state for its state machine, which may cache `cache_bytes_max` of it. Call this before the first
    /// install.
    pub fn stored_state(&self, group: GroupId, cache_bytes_max: usize) -> Result<RedbStoredState, EngineError> {
        self.stored_states().open(group, cache_bytes_max)
    }

    /// A handle that opens stored states from any thread.
    pub fn stored_states(&self) -> StoredStates {
        StoredStates(Arc::downgrade(&self.shared))
    }

    fn generation(&self, group: GroupId) -> Result<u64, EngineError> {
        self.shared.read(|transaction| generation(&transaction.open_table(GROUPS)?, group)).map_err(engine_error("read"))
    }

    fn from_database((database, file): (Database, PacedFile), path: &Path, cache_bytes: usize) -> Self {
        let (shared, path) = (Arc::new(SharedState::new(database, file.clone(), path)), path.to_owned());
        let (pending_installs, last_generations, survey) = Default::default();
        Self { shared, pending_installs, last_generations, rewrite: None, survey, format: PLAIN_FORMAT, file, path, cache_bytes }
    }

    /// Creates an empty file, which appears atomically.
    fn create(path: &Path, cache_bytes: usize) -> Result<Self, EngineError> {
        let (engine, temporary_path) = Self::create_temporary(path, cache_bytes)?;
        engine.rename_from(&temporary_path)?;
        Ok(engine)
    }

    /// Creates an empty file under a temporary name, and returns that name too.
    fn create_temporary(path: &Path, cache_bytes: usize) -> Result<(Self, PathBuf), EngineError> {
        let temporary_path = path.with_extension("new");
        match fs::remove_file(&temporary_path) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                return Err(engine_error("remove a leftover temporary file")(cause));
            }
            _ => {}
        }
        let create_result =
            verification::open_verified(&temporary_path, cache_bytes).map_err(engine_error("create")).and_then(|database_and_file| {
                let mut engine = Self::from_database(database_and_file, path, cache_bytes);
                engine.finish_opening()?;
                Ok(engine)
            });
        // Frees the space. If the file cannot be removed, the next attempt removes it.
        let engine = create_result.inspect_err(|_| drop(fs::remove_file(&temporary_path)))?;
        Ok((engine, temporary_path))
    }

    /// Gives a complete file its name. It atomically replaces any existing one, which remains after an error.
    fn rename_from(&self, temporary_path: &Path) -> Result<(), EngineError> {
        fs::rename(temporary_path, &self.path).map_err(engine_error("create"))?;
        if let Err(error) = sync_directory(self.path.parent().unwrap_or(Path::new("."))) {
            self.file.mark_failed(error);
        }
        self.file.set_urgent(false);
        Ok(())
    }

    /// Switches to another database, and returns the old one. Closing is slow, so it happens outside the lock, where it does not block
    /// readers.
    fn switch_database(&mut self, database: Arc<Database>, file: PacedFile) -> Arc<Database> {
        let mut current_database = self.shared.database_mut();
        *self.shared.file.lock().unwrap_or_else(PoisonError::into_inner) = file.clone();
        std::mem::replace(&mut self.file, file).disable_reads();
        std::mem::replace(&mut *current_database, database)
    }

    /// Removes a file whose creation was interrupted: it lacks the magic number, which is written last. Call this only if nothing can have
    /// been stored; otherwise such a file is damaged.
    pub fn discard_unfinished(path: &Path) -> io::Result<bool> {
        let mut magic = [0; 9];
        let is_unfinished = match File::open(path).and_then(|mut file| file.read_exact(&mut magic)) {
            Ok(()) => magic == [0; 9],
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        if is_unfinished {
            fs::remove_file(path)?;
        }
        Ok(is_unfinished)
    }

    /// Checks the format of a verified file, and drops the remains of interrupted installs.
    fn finish_opening(&mut self) -> Result<(), EngineError> {
        let transaction = self.begin_write(true)?;
        let format = || Ok::<_, Error>(transaction.open_table(META)?.entry("format")?.or_insert(PLAIN_FORMAT)?.value());
        self.format = format().map_err(engine_error("open"))?;
        if self.format > ENGINE_FORMAT_VERSION {
            return Err(newer_format_error(self.format));
        }
        let clean_up = || {
            let (states, maps) = (current_states(&transaction.open_table(GROUPS)?)?, list_maps(transaction.list_tables()?));
            self.shared.is_packed.store(self.format > PLAIN_FORMAT && maps.iter().all(|(_, is_plain)| !is_plain), Ordering::Relaxed);
            maps.iter().filter(|(map, _)| is_orphaned(map, &states)).try_for_each(|(map, _)| map.delete(&transaction))
        };
        clean_up().map_err(engine_error("open"))?;
        drop(self.shared.verification_result.set(Ok(())));
        self.commit(transaction)
    }

    fn write_batch_to_map(&self, transaction: &WriteTransaction, map: &MapTables, batch: &WriteBatch) -> Result<(), Error> {
        map_writer::put(transaction, map, self.map_layout(transaction, map)?, batch.iter().map(|(key, value)| (&key[..], value.as_deref())))
    }

    fn map_layout(&self, transaction: &WriteTransaction, map: &MapTables) -> Result<MapLayout, Error> {
        Ok(match self.format {
            PLAIN_FORMAT => MapLayout::Plain,
            _ if !self.shared.is_packed() && list_maps(transaction.list_tables()?).contains(&(map.clone(), true)) => MapLayout::Packing,
            _ => MapLayout::Packed { splits_bodies: self.format > PACKED_FORMAT },
        })
    }

    /// Accounts for `bytes` more of an install. Returns the staged map, and whether this transaction must be durable.
    fn advance_install(&mut self, group: GroupId, bytes: usize) -> Result<(MapTables, bool), EngineError> {
        let install = self.pending_installs.get_mut(&group).ok_or_else(no_install_error)?;
        install.unsynced_bytes += bytes;
        let is_durable = install.unsynced_bytes >= INSTALL_SYNC_BYTES;
        if is_durable {
            install.unsynced_bytes = 0;
        }
        Ok((MapTables::for_state(group, install.generation), is_durable))
    }

    /// Simulates a full disk.
    #[cfg(test)]
    pub(super) fn inject_disk_full(&self) {
        self.file.mark_failed(io::ErrorKind::StorageFull.into());
    }

    fn run_transaction(&self, is_durable: bool, modify: impl FnOnce(&WriteTransaction) -> Result<(), Error>) -> Result<(), EngineError> {
        let unverified_error = || EngineError { operation: "write", full: false, message: "its file is not verified yet".into() };
        self.shared.verification_result.get().ok_or_else(unverified_error)?.clone()?;
        let transaction = self.begin_write(is_durable)?;
        self.shared.guard_read(|| modify(&transaction)).map_err(engine_error("write"))?;
        self.commit(transaction)
    }

    fn begin_write(&self, is_durable: bool) -> Result<WriteTransaction, EngineError> {
        let mut transaction = self.shared.database().begin_write().map_err(engine_error("begin a transaction"))?;
        transaction.set_quick_repair(is_durable);
        let durability = if is_durable { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).map_err(engine_error("begin a transaction"))?;
        Ok(transaction)
    }

    fn commit(&self, transaction: WriteTransaction) -> Result<(), EngineError> {
        transaction.commit().map_err(engine_error("commit"))?;
        self.file.flush_if_needed();
        self.stall_error().map_or(Ok(()), Err)
    }
}

impl Drop for RedbEngine {
    fn drop(&mut self) {
        let closed_error = || Err(EngineError { operation: "read", full: false, message: "the engine is closed".into() });
        if self.shared.verification_result.get_or_init(closed_error).is_err() && self.file.is_read_only() {
            // Closing commits, which can panic on a corrupt file. A preview holds no lock and has nothing to write, so it is leaked.
            std::mem::forget(self.shared.database().clone());
        }
    }
}

impl Engine for RedbEngine {
    fn verify(&mut self) -> Result<(), EngineError> {
        if let Some(verification_result) = self.shared.verification_result.get() {
            return verification_result.clone();
        }
        let read_error = |source| EngineError { operation: EngineError::READ_OPERATION, ..engine_error("open")(source) };
        let verification_result =
            verification::open_verified(&self.path, self.cache_bytes).map_err(read_error).and_then(|(database, file)| {
                self.switch_database(Arc::new(database), file);
                self.finish_opening()
            });
        drop(self.shared.verification_result.set(verification_result.clone()));
        verification_result
    }

    fn apply(&mut self, writes: &[GroupWrite], is_durable: bool) -> Result<(), EngineError> {
        self.survey.is_current = false;
        for write in writes {
            if self.rewrite.is_some() {
                let map = MapTables::for_state(write.group, self.generation(write.group)?);
                self.mirror(|| MapChange::Put(map, write.batch.clone()));
            }
        }
        self.run_transaction(is_durable, |transaction| {
            let mut groups = transaction.open_table(GROUPS)?;
            for write in writes {
                let generation = generation(&groups, write.group)?;
                self.write_batch_to_map(transaction, &MapTables::for_state(write.group, generation), &write.batch)?;
                groups.insert(write.group.0, (generation, &write.mark[..]))?;
            }
            Ok(())
        })
    }

    fn replace(&mut self, write: &GroupWrite) -> Result<(), EngineError> {
        let map = MapTables::for_state(write.group, self.generation(write.group)?);
        let batch = self.shared.read(|transaction| diff_state(transaction, &map, &write.batch)).map_err(engine_error("read"))?;
        self.apply(&[GroupWrite { group: write.group, batch, mark: write.mark.clone() }], false)
    }

    fn write_index(&mut self, group: GroupId, batch: &WriteBatch) -> Result<(), EngineError> {
        let index = MapTables::for_state(group, self.generation(group)?).index();
        self.mirror(|| MapChange::Put(index.clone(), batch.clone()));
        self.run_transaction(false, |transaction| self.write_batch_to_map(transaction, &index, batch))
    }

    fn pack(&mut self) -> Result<(), EngineError> {
        if self.shared.is_packed() {
            return Ok(());
        }
        self.format = self.format.max(PACKED_FORMAT);
        self.run_transaction(false, |transaction| {
            transaction.open_table(META)?.insert("format", self.format)?;
            let mut plain_maps = list_maps(transaction.list_tables()?).into_iter().filter(|(_, is_plain)| *is_plain);
            let is_done = plain_maps.next().map_or(Ok(true), |(map, _)| map_writer::pack(transaction, &map, PACK_STEP_BYTES))?;
            self.shared.is_packed.store(is_done && plain_maps.next().is_none(), Ordering::Relaxed);
            Ok(())
        })
    }

    fn allow_split_bodies(&mut self) -> Result<(), EngineError> {
        if std::mem::replace(&mut self.format, ENGINE_FORMAT_VERSION) == ENGINE_FORMAT_VERSION {
            return Ok(());
        }
        self.run_transaction(false, |transaction| Ok(transaction.open_table(META)?.insert("format", self.format).map(drop)?))
    }

    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        let next_generation = self.generation(group)?.max(self.last_generations.get(&group).copied().unwrap_or(0)) + 1;
        self.last_generations.insert(group, next_generation);
        let aborted_install = self.pending_installs.insert(group, PendingInstall { generation: next_generation, unsynced_bytes: 0 });
        if let Some(aborted_install) = &aborted_install {
            self.mirror(|| MapChange::Delete(MapTables::for_state(group, aborted_install.generation)));
        }
        self.mirror(|| MapChange::Put(MapTables::for_state(group, next_generation), WriteBatch::new()));
        self.file.set_urgent(true);
        self.run_transaction(false, |transaction| {
            aborted_install
                .map_or(Ok(()), |aborted_install| MapTables::for_state(group, aborted_install.generation).delete(transaction))?;
            self.write_batch_to_map(transaction, &MapTables::for_state(group, next_generation), &WriteBatch::new())
        })
    }

    fn install(&mut self, group: GroupId, batch: &WriteBatch) -> Result<(), EngineError> {
        let (map, is_durable) = self.advance_install(group, batch_bytes(batch))?;
        self.mirror(|| MapChange::Put(map.clone(), batch.clone()));
        self.run_transaction(is_durable, |transaction| self.write_batch_to_map(transaction, &map, batch))
    }

    fn install_encoded(&mut self, group: GroupId, entries: &EncodedEntries) -> Result<(), EngineError> {
        let (map, is_durable) = self.advance_install(group, entries.size_bytes())?;
        self.mirror(|| MapChange::Put(map.clone(), entries.to_vec().into_iter().map(|(key, value)| (key, Some(value))).collect()));
        let changes = entries.iter().map(|(key, value)| (key, Some(value)));
        self.run_transaction(is_durable, |transaction| map_writer::put(transaction, &map, self.map_layout(transaction, &map)?, changes))
    }

    fn abort_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        let Some(aborted_install) = self.pending_installs.remove(&group) else { return Ok(()) };
        self.mirror(|| MapChange::Delete(MapTables::for_state(group, aborted_install.generation)));
        self.run_transaction(false, |transaction| MapTables::for_state(group, aborted_install.generation).delete(transaction))
            .inspect(|()| self.set_urgent(false))
    }

    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError> {
        let next_generation = self.pending_installs.remove(&group).ok_or_else(no_install_error)?.generation;
        let current_map = MapTables::for_state(group, self.generation(group)?);
        self.mirror(|| MapChange::Delete(current_map.clone()));
        let finish = |transaction: &WriteTransaction| {
            transaction.open_table(GROUPS)?.insert(group.0, (next_generation, &mark[..]))?;
            current_map.delete(transaction)
        };
        self.run_transaction(true, finish).inspect(|()| self.set_urgent(false))
    }

    fn compact(&mut self) -> Result<bool, EngineError> {
        self.verify()?;
        let mut database = self.shared.database_mut();
        let Some(database) = Arc::get_mut(&mut database) else { return Ok(false) };
        match database.compact(CompactionMode::Balanced) {
            Ok(_) => self.stall_error().map_or(Ok(true), Err),
            Err(CompactionError::TransactionInProgress) => Ok(false),
            Err(source) => Err(engine_error("compact")(source)),
        }
    }

    fn rewrite(&mut self, free_bytes: u64) -> Result<(), EngineError> {
        let mut rewrite = Rewrite::begin(self, RewriteOptions { free_bytes, headroom_bytes: 0, is_scrub: false })?;
        rewrite.copy_all(self)?;
        rewrite.finish(self).map(drop)
    }

    fn begin_rewrite(&mut self, options: RewriteOptions) -> Result<(), EngineError> {
        self.rewrite = Some(Rewrite::begin(self, options)?);
        Ok(())
    }

    fn begin_rewrite_if_sparse(&mut self) -> Result<bool, EngineError> {
        // A view would keep the old file's space, and an install is about to use the free pages.
        if !self.shared.is_packed() || self.has_open_views() || !self.pending_installs.is_empty() {
            return Ok(false);
        }

        let verdict = self.shared.read(|transaction| self.survey.advance(transaction, &self.path)).map_err(engine_error("read"))?;
        self.rewrite = verdict.map(|used_bytes| Rewrite::begin_automatically(self, used_bytes)).transpose()?;
        Ok(self.rewrite.is_some())
    }

    fn continue_rewrite(&mut self) -> Result<RewriteProgress, EngineError> {
        let no_rewrite_error = || EngineError { operation: "write a new file", full: false, message: "no rewrite is in progress".into() };
        let mut rewrite = self.rewrite.take().ok_or_else(no_rewrite_error)?;
        if rewrite.copy_step(self)? {
            return rewrite.finish(self);
        }
        self.rewrite = Some(rewrite);
        Ok(RewriteProgress::Pending)
    }

    fn abort_rewrite(&mut self) {
        self.rewrite = None;
    }

    fn has_open_views(&self) -> bool {
        Arc::strong_count(&self.shared.database()) > 1
    }

    fn stall_error(&self) -> Option<EngineError> {
        self.file.failure().map(|cause| EngineError { operation: "write", full: is_out_of_space(cause), message: cause.to_string() })
    }

    fn set_urgent(&mut self, is_urgent: bool) {
        self.file.set_urgent(is_urgent || !self.pending_installs.is_empty());
    }

    fn take_slowest_sync(&mut self) -> Option<Duration> {
        self.file.take_slowest_sync()
    }

    fn reader(&self) -> Arc<dyn EngineReader> {
        self.shared.clone()
    }
}

/// The changes that make a map equal to `target`.
fn diff_state(transaction: &ReadTransaction, map: &MapTables, target: &WriteBatch) -> Result<WriteBatch, Error> {
    let mut target: BTreeMap<&[u8], &Option<Bytes>> = target.iter().map(|(key, value)| (&key[..], value)).collect();
    let mut removals = Vec::new();
    map_reader::scan(transaction, map, &[], |key, value| {
        match target.get(key) {
            Some(Some(target_value)) if target_value == value => drop(target.remove(key)),
            Some(_) => {}
            None => removals.push((Bytes::copy_from_slice(key), None)),
        }
        true
    })?;
    Ok(removals.into_iter().chain(target.into_iter().map(|(key, value)| (Bytes::copy_from_slice(key), value.clone()))).collect())
}

fn newer_format_error(format: u64) -> EngineError {
    let message = format!("its format is {format}, but this release reads formats up to {ENGINE_FORMAT_VERSION}; start a newer concur");
    EngineError { operation: "open", full: false, message }
}

fn no_install_error() -> EngineError {
    EngineError { operation: "install", full: false, message: "no install is in progress".into() }
}
