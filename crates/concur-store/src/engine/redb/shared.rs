//! What other threads see of the engine.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

use bytes::Bytes;
use concur_core::{Corrupt, GroupId, StoredImage};
use redb::{Database, Error, ReadTransaction, ReadableDatabase, ReadableTable};

use super::error::{caught, error};
use super::tables::{GROUPS, Map};
use super::{open, read};
use crate::engine::paced::PacedFile;
use crate::engine::{EngineError, EngineRead, Entries, View};

#[derive(Debug)]
pub(super) struct Shared {
    /// The lock is taken for writing to compact the database, or to replace it. A view keeps its database open.
    database: RwLock<Arc<Database>>,
    /// The result of checking every page.
    pub(super) verified: OnceLock<Result<(), EngineError>>,
    pub(super) is_packed: AtomicBool,
    note: PathBuf,
    pub(super) file: Mutex<PacedFile>,
}

/// One generation of a group's state, with all that is written to it later. It is empty before it is begun and after it is replaced.
#[derive(Debug, Clone)]
pub struct EngineImage {
    shared: Weak<Shared>,
    group: GroupId,
    generation: u64,
    map: Map,
    cache_bytes_max: usize,
}

/// A map as one transaction sees it.
struct Viewed {
    transaction: ReadTransaction,
    map: Map,
    note: PathBuf,
    _open: Arc<Database>,
}

impl Shared {
    pub(super) fn new(database: Database, file: PacedFile, path: &Path) -> Self {
        Self {
            database: RwLock::new(Arc::new(database)),
            verified: OnceLock::new(),
            is_packed: AtomicBool::new(false),
            note: open::note(path),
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
        self.noting(|| read(&database.begin_read()?))
    }

    /// Runs code that reads the file. If it fails, the next start verifies everything first.
    pub(super) fn noting<T>(&self, run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        noting(&self.note, run)
    }
}

impl EngineRead for Shared {
    fn groups(&self) -> Result<Vec<GroupId>, EngineError> {
        self.await_verified()?;
        let groups = self.read(|transaction| transaction.open_table(GROUPS)?.iter()?.map(|group| Ok(GroupId(group?.0.value()))).collect());
        groups.map_err(error("read"))
    }

    fn mark(&self, group: GroupId) -> Result<Option<Bytes>, EngineError> {
        Ok(self.view(group)?.map(|view| view.mark))
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.read(|transaction| state(transaction, group)?.map_or(Ok(None), |(map, _)| read::get(transaction, &map, key)));
        found.map_err(error("read"))
    }

    fn view(&self, group: GroupId) -> Result<Option<View>, EngineError> {
        self.await_verified()?;
        let database = self.database().clone();
        let transaction = database.begin_read().map_err(error("read"))?;
        let Some((map, mark)) = state(&transaction, group).map_err(error("read"))? else { return Ok(None) };
        let viewed = Arc::new(Viewed { transaction, map, note: self.note.clone(), _open: database });
        let scanned = viewed.clone();
        Ok(Some(View { scan: Some(Box::new(move |visit| scanned.scan(visit))), ..View::new(mark, move || Ok(viewed.clone().entries())) }))
    }

    fn hurry(&self) {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).hurry(true);
    }

    fn is_packed(&self) -> bool {
        self.is_packed.load(Ordering::Relaxed)
    }

    fn is_verified(&self) -> bool {
        self.verified.get().is_some_and(Result::is_ok)
    }

    fn await_verified(&self) -> Result<(), EngineError> {
        self.verified.wait().clone()
    }
}

impl Viewed {
    fn scan(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), EngineError> {
        noting(&self.note, || read::scan(&self.transaction, &self.map, &[], visit)).map_err(error("read"))
    }

    /// All entries; none follows an error.
    fn entries(self: Arc<Self>) -> Entries {
        let (mut from, mut part) = (Some(Vec::new()), Vec::new().into_iter());
        Box::new(std::iter::from_fn(move || {
            if part.len() == 0 {
                let mut at = from.take()?;
                match noting(&self.note, || read::part(&self.transaction, &self.map, &mut at)) {
                    Ok(next) => (from, part) = (Some(at), next.into_iter()),
                    Err(source) => return Some(Err(error("read")(source))),
                }
            }
            part.next().map(Ok)
        }))
    }
}

impl EngineImage {
    pub(super) fn new(shared: &Arc<Shared>, group: GroupId, generation: u64, cache_bytes_max: usize) -> Self {
        Self { shared: Arc::downgrade(shared), group, generation, map: Map::state(group, generation), cache_bytes_max }
    }

    /// The generation after this one: each [`begin_install`](crate::engine::Engine::begin_install) begins the next.
    #[must_use]
    pub fn following(&self) -> Self {
        let generation = self.generation + 1;
        Self { generation, map: Map::state(self.group, generation), ..self.clone() }
    }

    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Result<T, Error>) -> Result<T, Corrupt> {
        let shared = self.shared.upgrade().ok_or_else(|| Corrupt::new("the state engine is closed"))?;
        shared.read(read).map_err(|error| Corrupt::new(error.to_string()))
    }
}

impl StoredImage for EngineImage {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.read(|transaction| read::get(transaction, &self.map, key))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.read(|transaction| read::scan(transaction, &self.map, from, visit))
    }

    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.read(|transaction| read::scan_keys(transaction, &self.map, from, visit))
    }

    fn index(&self) -> Option<Arc<dyn StoredImage>> {
        Some(Arc::new(Self { map: self.map.index(), ..self.clone() }))
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max
    }
}

/// A group's present state, and its mark.
fn state(transaction: &ReadTransaction, group: GroupId) -> Result<Option<(Map, Bytes)>, Error> {
    let groups = transaction.open_table(GROUPS)?;
    let found = ReadableTable::get(&groups, group.0)?;
    Ok(found.map(|found| (Map::state(group, found.value().0), Bytes::copy_from_slice(found.value().1))))
}

fn noting<T>(note: &Path, run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    caught(run).inspect_err(|_| drop(crate::files::private_options().write(true).create(true).truncate(true).open(note)))
}
