//! The engine's state that is shared with reader threads.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

use bytes::Bytes;
use concur_base::{Corrupt, GroupId, StoredState};
use redb::{Database, Error, ReadTransaction, ReadableDatabase, ReadableTable};

use super::error::{catch_corruption, engine_error};
use super::tables::{GROUPS, MapTables, generation};
use super::{map_reader, verification};
use crate::engine::paced_file::PacedFile;
use crate::engine::{EngineError, EngineReader, Entries, StateView};

#[derive(Debug)]
pub(super) struct SharedState {
    /// The write lock is taken to compact or replace the database. A view keeps its database open.
    database: RwLock<Arc<Database>>,
    /// The result of verifying every page.
    pub(super) verification_result: OnceLock<Result<(), EngineError>>,
    pub(super) is_packed: AtomicBool,
    unverified_marker_path: PathBuf,
    pub(super) file: Mutex<PacedFile>,
}

/// A handle to one generation of a group's state, including later writes. It is empty before the generation starts and after it is
/// replaced.
#[derive(Debug, Clone)]
pub struct RedbStoredState {
    shared: Weak<SharedState>,
    group: GroupId,
    generation: u64,
    map: MapTables,
    /// The limit of the state machine's cache, which clones share.
    pub cache_bytes_max: Arc<AtomicUsize>,
}

/// A map as one transaction sees it.
struct MapView {
    transaction: ReadTransaction,
    map: MapTables,
    unverified_marker_path: PathBuf,
    file: PacedFile,
    _database: Arc<Database>,
}

impl SharedState {
    pub(super) fn new(database: Database, file: PacedFile, path: &Path) -> Self {
        Self {
            database: RwLock::new(Arc::new(database)),
            verification_result: OnceLock::new(),
            is_packed: AtomicBool::new(false),
            unverified_marker_path: verification::unverified_marker_path(path),
            file: Mutex::new(file),
        }
    }

    pub(super) fn database(&self) -> RwLockReadGuard<'_, Arc<Database>> {
        self.database.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn database_mut(&self) -> RwLockWriteGuard<'_, Arc<Database>> {
        self.database.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Result<T, Error>) -> Result<T, Error> {
        let database = self.database();
        self.guard_read(|| read(&database.begin_read()?))
    }

    /// Runs code that reads the file. If it fails, the next start verifies the whole file first.
    pub(super) fn guard_read<T>(&self, operation: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        guard_read(&self.unverified_marker_path, operation)
    }
}

impl EngineReader for SharedState {
    fn groups(&self) -> Result<Vec<GroupId>, EngineError> {
        self.wait_until_verified()?;
        let groups = self.read(|transaction| transaction.open_table(GROUPS)?.iter()?.map(|group| Ok(GroupId(group?.0.value()))).collect());
        groups.map_err(engine_error("read"))
    }

    fn mark(&self, group: GroupId) -> Result<Option<Bytes>, EngineError> {
        Ok(self.view(group)?.map(|view| view.mark))
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let read_result = self
            .read(|transaction| current_state(transaction, group)?.map_or(Ok(None), |(map, _)| map_reader::get(transaction, &map, key)));
        read_result.map_err(engine_error("read"))
    }

    fn view(&self, group: GroupId) -> Result<Option<StateView>, EngineError> {
        self.wait_until_verified()?;
        let database_guard = self.database();
        let (database, file) = (database_guard.clone(), self.file.lock().unwrap_or_else(PoisonError::into_inner).clone());
        drop(database_guard);
        let transaction = database.begin_read().map_err(engine_error("read"))?;
        let Some((map, mark)) = current_state(&transaction, group).map_err(engine_error("read"))? else { return Ok(None) };
        let map_view =
            Arc::new(MapView { transaction, map, unverified_marker_path: self.unverified_marker_path.clone(), file, _database: database });
        let scan_view = map_view.clone();
        Ok(Some(StateView {
            scan: Some(Box::new(move |visit| scan_view.scan(visit))),
            ..StateView::new(mark, move || Ok(map_view.clone().entries()))
        }))
    }

    fn set_urgent(&self) {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).set_urgent(true);
    }

    fn is_packed(&self) -> bool {
        self.is_packed.load(Ordering::Relaxed)
    }

    fn is_verified(&self) -> bool {
        self.verification_result.get().is_some_and(Result::is_ok)
    }

    fn wait_until_verified(&self) -> Result<(), EngineError> {
        self.verification_result.wait().clone()
    }
}

impl MapView {
    fn scan(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), EngineError> {
        self.read(|| map_reader::scan(&self.transaction, &self.map, &[], visit))
    }

    /// Runs code that reads the view. A failure shows no corruption if a scrub has discarded the view's file.
    fn read<T>(&self, operation: impl FnOnce() -> Result<T, Error>) -> Result<T, EngineError> {
        match catch_corruption(operation) {
            Err(_) if self.file.is_discarded() => {
                Err(EngineError { operation: "read", full: false, message: "a scrub has replaced its file; try again".into() })
            }
            result => guard_read(&self.unverified_marker_path, || result).map_err(engine_error("read")),
        }
    }

    /// Iterates over all entries, and ends after an error.
    fn entries(self: Arc<Self>) -> Entries {
        let (mut from, mut chunk) = (Some(Vec::new()), Vec::new().into_iter());
        Box::new(std::iter::from_fn(move || {
            if chunk.len() == 0 {
                let mut cursor = from.take()?;
                match self.read(|| map_reader::read_chunk(&self.transaction, &self.map, &mut cursor)) {
                    Ok(next_chunk) => (from, chunk) = (Some(cursor), next_chunk.into_iter()),
                    Err(error) => return Some(Err(error)),
                }
            }
            chunk.next().map(Ok)
        }))
    }
}

/// Opens the stored states of groups, also after the engine has moved to its thread.
#[derive(Debug, Clone)]
pub struct StoredStates(pub(super) Weak<SharedState>);

impl StoredStates {
    /// A handle to a group's current state, as [`RedbEngine::stored_state`](super::RedbEngine::stored_state) returns it.
    pub fn open(&self, group: GroupId, cache_bytes_max: usize) -> Result<RedbStoredState, EngineError> {
        let closed_error = || EngineError { operation: "read", full: false, message: "the engine is closed".into() };
        let shared = self.0.upgrade().ok_or_else(closed_error)?;
        let current_generation =
            shared.read(|transaction| generation(&transaction.open_table(GROUPS)?, group)).map_err(engine_error("read"))?;
        Ok(RedbStoredState::new(&shared, group, current_generation, cache_bytes_max))
    }
}

impl RedbStoredState {
    fn new(shared: &Arc<SharedState>, group: GroupId, generation: u64, cache_bytes_max: usize) -> Self {
        let cache_bytes_max = Arc::new(AtomicUsize::new(cache_bytes_max));
        Self { shared: Arc::downgrade(shared), group, generation, map: MapTables::for_state(group, generation), cache_bytes_max }
    }

    /// A handle to the next generation, which the next [`begin_install`](crate::engine::Engine::begin_install) starts.
    #[must_use]
    pub fn next_generation(&self) -> Self {
        let generation = self.generation + 1;
        Self { generation, map: MapTables::for_state(self.group, generation), ..self.clone() }
    }

    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Result<T, Error>) -> Result<T, Corrupt> {
        let shared = self.shared.upgrade().ok_or_else(|| Corrupt::new("the state engine is closed"))?;
        shared.read(read).map_err(|error| Corrupt::new(error.to_string()))
    }
}

impl StoredState for RedbStoredState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.read(|transaction| map_reader::get(transaction, &self.map, key))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.read(|transaction| map_reader::scan(transaction, &self.map, from, visit))
    }

    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.read(|transaction| map_reader::scan_keys(transaction, &self.map, from, visit))
    }

    fn index(&self) -> Option<Arc<dyn StoredState>> {
        Some(Arc::new(Self { map: self.map.index(), ..self.clone() }))
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max.load(Ordering::Relaxed)
    }
}

/// A group's current state and its mark.
fn current_state(transaction: &ReadTransaction, group: GroupId) -> Result<Option<(MapTables, Bytes)>, Error> {
    let groups = transaction.open_table(GROUPS)?;
    let group_entry = ReadableTable::get(&groups, group.0)?;
    Ok(group_entry.map(|group_entry| (MapTables::for_state(group, group_entry.value().0), Bytes::copy_from_slice(group_entry.value().1))))
}

fn guard_read<T>(marker_path: &Path, operation: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_corruption(operation)
        .inspect_err(|_| drop(crate::files::private_options().write(true).create(true).truncate(true).open(marker_path)))
}
