//! A rewrite copies the engine's maps into a new file, in order of map name and key, while writes continue.
//!
//! After each step, the new file equals the old one below the *cursor*. A write below the cursor is therefore *mirrored*: the next step
//! applies it to the new file too. A write above it is copied later. A step copies at least twice as much as was written since the last
//! one, so the cursor reaches the end under any load.
//!
//! Entries are re-encoded, so the new file has none of the removed values that free pages and shared block bodies retain.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use redb::{Database, ReadableDatabase, ReadableTable};

use super::error::engine_error;
use super::tables::{GROUPS, MapTables, PACKED_FORMAT, list_maps};
use super::{RedbEngine, map_reader};
use crate::engine::paced_file::PacedFile;
use crate::engine::thread::batch_bytes;
use crate::engine::{Engine, EngineError, EngineReader, RewriteOptions, RewriteProgress, WriteBatch};

/// How many bytes a step copies, unless the new file's disk writes lag.
const STEP_BYTES: usize = 256 << 10;
/// The bytes charged for each chunk in addition to its entries, so that a step is short even if there are many small maps.
const CHUNK_OVERHEAD_BYTES: usize = 16 << 10;
/// The free space that an automatic rewrite leaves for the log and for new data.
const AUTOMATIC_HEADROOM_BYTES: u64 = 128 << 20;
/// How long a view may keep reading a scrubbed file.
const VIEW_GRACE_PERIOD: Duration = Duration::from_secs(30);
const VIEW_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A change of the old file since the last step.
#[derive(Debug)]
pub(super) enum MapChange {
    Put(MapTables, WriteBatch),
    Delete(MapTables),
}

/// A rewrite in progress. Dropping it removes the new file.
#[derive(Debug)]
pub(super) struct Rewrite {
    target: RedbEngine,
    /// `None` once the file is renamed.
    temporary_path: Option<PathBuf>,
    is_scrub: bool,
    is_automatic: bool,
    /// The name of a map and a key in it. Everything before them is copied.
    cursor: (String, Vec<u8>),
    changes: Vec<MapChange>,
    copied_bytes: u64,
}

impl RedbEngine {
    /// Passes a change to the rewrite, if one is in progress.
    pub(super) fn mirror(&mut self, change: impl FnOnce() -> MapChange) {
        self.survey.is_current = false;
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.changes.push(change());
        }
    }

    fn check_rewrite_space(&self, options: RewriteOptions) -> Result<(), EngineError> {
        // Allow for partly filled pages.
        let needed_bytes = |data_bytes: u64| (data_bytes * 3 / 2 + (2 << 20)).saturating_add(options.headroom_bytes);
        // Measuring the data reads every page, so first try the size of the file.
        let is_stored = self.stall_error().is_none();
        if is_stored && fs::metadata(&self.path).is_ok_and(|metadata| needed_bytes(metadata.size()) <= options.free_bytes) {
            return Ok(());
        }
        let stats = self.begin_write(false)?.stats().map_err(engine_error("read"))?;
        check_space(needed_bytes(stats.stored_bytes() + stats.metadata_bytes()), options.free_bytes)
    }

    fn check_headroom(&self, needed_bytes: u64) -> Result<(), EngineError> {
        check_space(needed_bytes + AUTOMATIC_HEADROOM_BYTES, crate::reserve::free_bytes_in(&self.path).unwrap_or(0))
    }
}

fn check_space(needed_bytes: u64, free_bytes: u64) -> Result<(), EngineError> {
    if needed_bytes > free_bytes {
        let message = format!("it needs {needed_bytes} bytes, but only {free_bytes} are free");
        return Err(EngineError { operation: "write a new file", full: true, message });
    }
    Ok(())
}

impl Rewrite {
    pub(super) fn begin(source: &mut RedbEngine, options: RewriteOptions) -> Result<Box<Self>, EngineError> {
        source.abort_rewrite();
        source.verify()?;
        source.check_rewrite_space(options)?;
        let (target, temporary_path) = RedbEngine::create_temporary(&source.path, source.cache_bytes)?;
        target.file.set_urgent(false);
        let (temporary_path, is_scrub) = (Some(temporary_path), options.is_scrub);
        Ok(Box::new(Self {
            target,
            temporary_path,
            is_scrub,
            is_automatic: false,
            cursor: Default::default(),
            changes: Vec::new(),
            copied_bytes: 0,
        }))
    }

    pub(super) fn begin_automatically(source: &mut RedbEngine, used_bytes: u64) -> Result<Box<Self>, EngineError> {
        // Pages may be half empty.
        source.check_headroom(2 * used_bytes)?;

        let mut rewrite = Self::begin(source, RewriteOptions { free_bytes: u64::MAX, headroom_bytes: 0, is_scrub: false })?;
        rewrite.is_automatic = true;
        Ok(rewrite)
    }

    /// Copies everything without pauses.
    pub(super) fn copy_all(&mut self, source: &RedbEngine) -> Result<(), EngineError> {
        self.target.file.set_urgent(true);
        self.copy(source, usize::MAX).map(drop)
    }

    /// Does one step. Returns whether the copy is complete.
    pub(super) fn copy_step(&mut self, source: &RedbEngine) -> Result<bool, EngineError> {
        if self.is_automatic {
            source.check_headroom(0)?;
        }
        let written_bytes = self.apply_changes()?;
        self.copy(source, (2 * written_bytes).max(if self.target.file.is_backlogged() { 0 } else { STEP_BYTES }))
    }

    /// Applies the changes below the cursor to the new file. Returns the size of the others.
    fn apply_changes(&mut self) -> Result<usize, EngineError> {
        let (mut changes, mut skipped_bytes) = (std::mem::take(&mut self.changes), 0);
        changes.retain_mut(|change| {
            let MapChange::Put(map, batch) = change else { return true };
            if self.is_scrub && map.is_index() {
                return false;
            }
            let bytes = batch_bytes(batch);
            batch.retain(|(key, _)| (&map.name, &key[..]) < (&self.cursor.0, &self.cursor.1[..]));
            skipped_bytes += bytes - batch_bytes(batch);
            // An empty batch creates its map.
            map.name <= self.cursor.0
        });
        if !changes.is_empty() {
            self.target.run_transaction(false, |transaction| {
                changes.iter().try_for_each(|change| match change {
                    MapChange::Put(map, batch) => self.target.write_batch_to_map(transaction, map, batch),
                    MapChange::Delete(map) => map.delete(transaction),
                })
            })?;
        }
        Ok(skipped_bytes)
    }

    /// Copies about `budget_bytes` from the cursor on. Returns whether it reached the end.
    fn copy(&mut self, source: &RedbEngine, mut budget_bytes: usize) -> Result<bool, EngineError> {
        if self.target.format < source.format {
            self.target.pack()?;
        }
        if source.format > PACKED_FORMAT {
            self.target.allow_split_bodies()?;
        }
        let transaction = source.shared.database().begin_read().map_err(engine_error("read"))?;
        for (map, _) in list_maps(transaction.list_tables().map_err(engine_error("read"))?) {
            if map.name < self.cursor.0 || (self.is_scrub && map.is_index()) {
                continue;
            }
            if map.name > self.cursor.0 {
                self.cursor = (map.name.clone(), Vec::new());
            }
            loop {
                if budget_bytes == 0 {
                    return Ok(false);
                }
                let read_result = source.shared.guard_read(|| map_reader::read_chunk(&transaction, &map, &mut self.cursor.1));
                let chunk = read_result.map_err(engine_error("read"))?;
                let bytes: usize = chunk.iter().map(|(key, value)| key.len() + value.len()).sum();
                let batch: WriteBatch = chunk.into_iter().map(|(key, value)| (key, Some(value))).collect();
                self.target.run_transaction(false, |transaction| self.target.write_batch_to_map(transaction, &map, &batch))?;
                // The next chunk must be read in the same step if it may be the empty one, or appended keys would always precede it.
                budget_bytes = budget_bytes.saturating_sub(if bytes < STEP_BYTES / 2 { 0 } else { bytes });
                self.copied_bytes += bytes as u64;
                if batch.is_empty() {
                    break;
                }
            }
            budget_bytes = budget_bytes.saturating_sub(CHUNK_OVERHEAD_BYTES);
            self.cursor = (format!("{}\0", map.name), Vec::new());
        }
        Ok(true)
    }

    /// Makes the complete copy durable, and switches the engine to it.
    pub(super) fn finish(mut self: Box<Self>, source: &mut RedbEngine) -> Result<RewriteProgress, EngineError> {
        let source_transaction = source.shared.database().begin_read().map_err(engine_error("read"))?;
        self.target.run_transaction(true, |transaction| {
            for group in source_transaction.open_table(GROUPS)?.iter()? {
                let (group, state) = group?;
                transaction.open_table(GROUPS)?.insert(group.value(), state.value())?;
            }
            Ok(())
        })?;
        drop(source_transaction);
        self.temporary_path.iter().try_for_each(|temporary_path| self.target.rename_from(temporary_path))?;
        self.temporary_path = None;
        let old_file = source.file.clone();
        let old_database = source.switch_database(self.target.shared.database().clone(), self.target.file.clone());
        source.shared.is_packed.store(self.target.shared.is_packed(), Ordering::Relaxed);
        // If the rename is not durable, a power loss restores the old file.
        source.stall_error().map_or(Ok(()), Err)?;
        old_file.stop_writing();
        source.survey.record_rewrite(&source.path, self.copied_bytes);
        // All members may finish an automatic rewrite together, and freeing a large file at once would delay their logs' syncs.
        if self.is_scrub || (self.is_automatic && Arc::strong_count(&old_database) == 1) {
            // Without a thread, the last view closes the file.
            drop(thread::Builder::new().name("engine-free".into()).spawn(move || discard_after_views(old_database, &old_file)));
        }
        Ok(RewriteProgress::Done { copied_bytes: self.copied_bytes })
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        if let Some(temporary_path) = &self.temporary_path {
            self.target.file.stop_writing();
            // If the file cannot be removed, the next rewrite or start removes it.
            drop(fs::remove_file(temporary_path));
        }
    }
}

/// Frees a replaced file once its views are closed, or their grace period is over.
fn discard_after_views(database: Arc<Database>, file: &PacedFile) {
    let deadline = Instant::now() + VIEW_GRACE_PERIOD;
    while Arc::strong_count(&database) > 1 && Instant::now() < deadline {
        thread::sleep(VIEW_POLL_INTERVAL);
    }
    drop(database);
    // After an error, closing the file frees its blocks.
    drop(file.discard());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::GroupWrite;
    use concur_base::GroupId;

    #[test]
    fn view_of_a_discarded_file_fails_without_reporting_damage() {
        let scratch = tempfile::tempdir().unwrap();
        let (path, group) = (scratch.path().join("state.redb"), GroupId(1));
        let mut engine = RedbEngine::open(&path, 0).unwrap();
        engine.apply(&[GroupWrite { group, batch: vec![("a".into(), Some(vec![1; 100_000].into()))], mark: "m".into() }], true).unwrap();
        let (view, old_file) = (engine.reader().view(group).unwrap().unwrap(), engine.file.clone());
        old_file.discard().unwrap();
        assert!(view.scan(&mut |_, _| true).is_ok(), "a file that has a name is not discarded");
        engine.rewrite(u64::MAX).unwrap();
        old_file.discard().unwrap();
        assert!(view.scan(&mut |_, _| true).is_err_and(|error| !error.is_damage()));
        drop(view);
        assert!(!path.with_extension("unverified").exists() && engine.reader().get(group, b"a").unwrap().is_some());
    }
}
