//! The engine on redb, a copy-on-write B-tree in one file.
//!
//! The table `groups` has the *generation* and the mark of each group's state. The state itself is a table named after the group and the
//! generation. Ordinary writes change the table of the present generation. An install fills the table of the next generation; its last
//! transaction names that one in `groups` and drops the old table. A table that `groups` does not name is left over from an interrupted
//! install, and the next opening drops it.
//!
//! A file is created under another name and renamed once it is complete. The same holds for a file that replaces one whose writes failed on
//! a full disk. Nothing is ever written to the old file again, since what the system's cache shows of it need not be on the disk.
//!
//! Commits that need not be durable stay in memory and in the page cache. Durable commits save the allocator's state and use two phases
//! (`quick repair`). That is slower, but no reply waits for it, and nothing has to be repaired after a crash. A start reads the whole file
//! anyway, to build the index of its keys, and checks the checksum of every page first.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use concur_core::{Corrupt, GroupId, StoredImage};
use redb::{
    Builder, CompactionError, Database, Durability, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    TableHandle, WriteTransaction,
};

use super::paced::PacedFile;
use super::thread::bulk_bytes;
use super::{Bulk, Engine, EngineError, EngineRead, Entries, View, Write};
use crate::files::{says_no_room, sync_directory};

/// The table format that this program writes, and the newest that it reads.
pub const ENGINE_FORMAT_VERSION: u64 = 1;

/// After how many bytes a part of a new state is durable: what is left for the end does not grow with the state.
const INSTALL_SYNC_BYTES: usize = 128 << 20;

/// How much of the state one transaction copies into a new file.
const COPY_BYTES: usize = 4 << 20;
/// The entries of a view share buffers of this size.
const VIEW_BUFFER_BYTES: usize = 32 << 10;

const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
/// By group: the generation of its state, and its mark.
const GROUPS: TableDefinition<'_, u64, (u64, &[u8])> = TableDefinition::new("groups");

type State<'a> = TableDefinition<'a, &'static [u8], &'static [u8]>;
type ReadOnlyState = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// The engine. See the [module](self).
#[derive(Debug)]
pub struct RedbEngine {
    shared: Arc<Shared>,
    /// The generations that are being installed.
    installs: BTreeMap<GroupId, Installed>,
    /// The last generation that was begun. None is used twice in a run, so an [`EngineImage`] never shows another state.
    begun: BTreeMap<GroupId, u64>,
    file: PacedFile,
    path: PathBuf,
    cache_bytes: usize,
}

/// A state that is being installed.
#[derive(Debug)]
struct Installed {
    generation: u64,
    /// How much of it is not durable yet.
    unsynced_bytes: usize,
}

/// The lock is taken for writing to compact the database, or to replace it. A view keeps its database open.
#[derive(Debug)]
struct Shared(RwLock<Arc<Database>>);

/// One generation of a group's state, with all that is written to it later. It is empty before it is begun and after it is replaced.
#[derive(Debug, Clone)]
pub struct EngineImage {
    shared: Weak<Shared>,
    group: GroupId,
    generation: u64,
    table: String,
    cache_bytes_max: usize,
}

impl RedbEngine {
    /// Opens the file or creates it, with a cache of `cache_bytes`. Fails if anything in the file has changed since it was written.
    pub fn open(path: &Path, cache_bytes: usize) -> Result<RedbEngine, EngineError> {
        if fs::metadata(path).map_or(0, |metadata| metadata.len()) == 0 {
            return Self::create(path, cache_bytes, |_| Ok(()));
        }
        // An interrupted rewrite may have left a large file. If it cannot be removed, the next rewrite says so.
        drop(fs::remove_file(path.with_extension("new")));
        // Damage may make the library panic before it compares the checksums of the pages.
        let opened = catch_unwind(AssertUnwindSafe(|| open_checked(path, cache_bytes)));
        let engine = Self::of(opened.unwrap_or_else(|_| Err(damaged("a page makes no sense")))?, path, cache_bytes)?;
        engine.file.hurry(false);
        Ok(engine)
    }

    /// The present state of a group, for its state machine, which may keep `cache_bytes_max` of it in memory. Ask before the first install.
    pub fn image(&self, group: GroupId, cache_bytes_max: usize) -> Result<EngineImage, EngineError> {
        let generation = generation(&self.begin(false)?, group)?.unwrap_or(0);
        Ok(EngineImage { shared: Arc::downgrade(&self.shared), group, generation, table: table(group, generation), cache_bytes_max })
    }

    fn of((database, file): (Database, PacedFile), path: &Path, cache_bytes: usize) -> Result<Self, EngineError> {
        let shared = Arc::new(Shared(RwLock::new(Arc::new(database))));
        let engine = Self { shared, installs: BTreeMap::new(), begun: BTreeMap::new(), file, path: path.to_owned(), cache_bytes };
        engine.prepare()?;
        Ok(engine)
    }

    /// Creates and fills a new file, which replaces an existing one. If this is interrupted, the old file or the new one remains, complete.
    /// After an error it is the old one.
    fn create(path: &Path, cache_bytes: usize, fill: impl FnOnce(&Self) -> Result<(), EngineError>) -> Result<Self, EngineError> {
        let temporary = path.with_extension("new");
        match fs::remove_file(&temporary) {
            Err(refused) if refused.kind() != io::ErrorKind::NotFound => {
                return Err(error("remove what an interrupted attempt left")(refused));
            }
            _ => {}
        }
        let made = database(&temporary, cache_bytes, "create").and_then(|opened| {
            let engine = Self::of(opened, path, cache_bytes)?;
            fill(&engine)?;
            fs::rename(&temporary, path).map_err(error("create"))?;
            Ok(engine)
        });
        // Frees the space. If the file cannot be removed, the next attempt removes it.
        let engine = made.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
        if let Err(error) = sync_directory(path.parent().unwrap_or(Path::new("."))) {
            engine.file.fail(error);
        }
        engine.file.hurry(false);
        Ok(engine)
    }

    /// Copies every state, those that are being installed too, into an empty engine, durably.
    fn copy_to(&self, other: &Self) -> Result<(), EngineError> {
        let source = self.shared.begin()?;
        for table in source.list_tables().map_err(error("read"))?.filter(|table| table.name().starts_with("state-")) {
            let state = source.open_table(State::new(table.name())).map_err(error("read"))?;
            let (mut entries, mut bytes) = (entries(self.shared.read().clone(), &state)?, COPY_BYTES);
            while std::mem::take(&mut bytes) >= COPY_BYTES {
                let (transaction, mut bulk) = (other.begin(false)?, Bulk::new());
                while bytes < COPY_BYTES
                    && let Some((key, value)) = entries.next().transpose()?
                {
                    bytes += key.len() + value.len();
                    bulk.push((key, Some(value)));
                }
                put(&transaction, table.name(), &bulk)?;
                other.commit(transaction)?;
            }
        }
        let transaction = other.begin(true)?;
        for group in source.open_table(GROUPS).map_err(error("read"))?.iter().map_err(error("read"))? {
            let (group, state) = group.map_err(error("read"))?;
            transaction.open_table(GROUPS).map_err(error("write"))?.insert(group.value(), state.value()).map_err(error("write"))?;
        }
        other.commit(transaction)
    }

    /// Removes a file whose creation was cut short: it lacks its magic number, which is written last. Call this only where nothing can have
    /// been stored; elsewhere such a file is damaged.
    pub fn discard_unfinished(path: &Path) -> io::Result<bool> {
        let mut magic = [0; 9];
        let unfinished = match File::open(path).and_then(|mut file| file.read_exact(&mut magic)) {
            Ok(()) => magic == [0; 9],
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        if unfinished {
            fs::remove_file(path)?;
        }
        Ok(unfinished)
    }

    /// Checks the format and drops what interrupted installs left.
    fn prepare(&self) -> Result<(), EngineError> {
        let transaction = self.begin(true)?;
        {
            let mut meta = transaction.open_table(META).map_err(error("open"))?;
            let found = meta.get("format").map_err(error("open"))?.map(|found| found.value());
            match found {
                Some(found) if found > ENGINE_FORMAT_VERSION => return Err(newer(found)),
                Some(_) => {}
                None => drop(meta.insert("format", ENGINE_FORMAT_VERSION).map_err(error("open"))?),
            }
            let groups = transaction.open_table(GROUPS).map_err(error("open"))?;
            let mut named = Vec::new();
            for group in groups.iter().map_err(error("open"))? {
                let (group, state) = group.map_err(error("open"))?;
                named.push(table(GroupId(group.value()), state.value().0));
            }
            let tables: Vec<_> = transaction.list_tables().map_err(error("open"))?.collect();
            for left in
                tables.into_iter().filter(|table| table.name().starts_with("state-") && !named.iter().any(|name| name == table.name()))
            {
                transaction.delete_table(left).map_err(error("open"))?;
            }
        }
        self.commit(transaction)
    }

    /// Lets the disk fail.
    #[cfg(test)]
    pub(super) fn fill_disk(&self) {
        self.file.fail(io::ErrorKind::StorageFull.into());
    }

    fn begin(&self, durable: bool) -> Result<WriteTransaction, EngineError> {
        let mut transaction = self.shared.read().begin_write().map_err(error("begin a transaction"))?;
        transaction.set_quick_repair(durable);
        let durability = if durable { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).map_err(error("begin a transaction"))?;
        Ok(transaction)
    }

    fn commit(&self, transaction: WriteTransaction) -> Result<(), EngineError> {
        transaction.commit().map_err(error("commit"))?;
        self.file.relieve();
        self.stalled().map_or(Ok(()), Err)
    }
}

impl Engine for RedbEngine {
    fn apply(&mut self, writes: &[Write], durable: bool) -> Result<(), EngineError> {
        let transaction = self.begin(durable)?;
        for write in writes {
            let generation = generation(&transaction, write.group)?.unwrap_or(0);
            put(&transaction, &table(write.group, generation), &write.bulk)?;
            let mut groups = transaction.open_table(GROUPS).map_err(error("write"))?;
            groups.insert(write.group.0, (generation, &write.mark[..])).map_err(error("write"))?;
        }
        self.commit(transaction)
    }

    fn replace(&mut self, write: &Write) -> Result<(), EngineError> {
        let transaction = self.begin(false)?;
        let generation = generation(&transaction, write.group)?.unwrap_or(0);
        let name = table(write.group, generation);
        put(&transaction, &name, &difference(&transaction, &name, &write.bulk)?)?;
        {
            let mut groups = transaction.open_table(GROUPS).map_err(error("write"))?;
            groups.insert(write.group.0, (generation, &write.mark[..])).map_err(error("write"))?;
        }
        self.commit(transaction)
    }

    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        let transaction = self.begin(false)?;
        let next = generation(&transaction, group)?.max(self.begun.get(&group).copied()).unwrap_or(0) + 1;
        self.begun.insert(group, next);
        if let Some(given_up) = self.installs.insert(group, Installed { generation: next, unsynced_bytes: 0 }) {
            transaction.delete_table(State::new(&table(group, given_up.generation))).map_err(error("give up an install"))?;
        }
        drop(transaction.open_table(State::new(&table(group, next))).map_err(error("install"))?);
        self.file.hurry(true);
        self.commit(transaction)
    }

    fn install(&mut self, group: GroupId, bulk: &Bulk) -> Result<(), EngineError> {
        let installed = self.installs.get_mut(&group).ok_or_else(not_begun)?;
        installed.unsynced_bytes += bulk_bytes(bulk);
        let durable = installed.unsynced_bytes >= INSTALL_SYNC_BYTES;
        if durable {
            installed.unsynced_bytes = 0;
        }
        let name = table(group, installed.generation);
        let transaction = self.begin(durable)?;
        put(&transaction, &name, bulk)?;
        self.commit(transaction)
    }

    fn give_up_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        let Some(given_up) = self.installs.remove(&group) else { return Ok(()) };
        let (transaction, name) = (self.begin(false)?, table(group, given_up.generation));
        transaction.delete_table(State::new(&name)).map_err(error("give up an install"))?;
        self.commit(transaction).inspect(|()| self.hurry(false))
    }

    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError> {
        let next = self.installs.remove(&group).ok_or_else(not_begun)?.generation;
        let transaction = self.begin(true)?;
        if let Some(present) = generation(&transaction, group)? {
            transaction.delete_table(State::new(&table(group, present))).map_err(error("install"))?;
        }
        {
            let mut groups = transaction.open_table(GROUPS).map_err(error("install"))?;
            groups.insert(group.0, (next, &mark[..])).map_err(error("install"))?;
        }
        self.commit(transaction).inspect(|()| self.hurry(false))
    }

    fn compact(&mut self) -> Result<bool, EngineError> {
        let mut database = self.shared.0.write().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = Arc::get_mut(&mut database) else { return Ok(false) };
        match database.compact() {
            Ok(_) => self.stalled().map_or(Ok(true), Err),
            Err(CompactionError::TransactionInProgress) => Ok(false),
            Err(source) => Err(error("compact")(source)),
        }
    }

    fn rewrite(&mut self, free_bytes: u64) -> Result<(), EngineError> {
        let stats = self.begin(false)?.stats().map_err(error("read"))?;
        // Pages are not filled to the brim.
        let needed = (stats.stored_bytes() + stats.metadata_bytes()) * 3 / 2 + (2 << 20);
        if needed > free_bytes {
            let message = format!("that takes {needed} bytes, and {free_bytes} are free");
            return Err(EngineError { operation: "write a new file", full: true, message });
        }
        let new = Self::create(&self.path, self.cache_bytes, |new| self.copy_to(new))?;
        let database = new.shared.read().clone();
        let old = std::mem::replace(&mut *self.shared.0.write().unwrap_or_else(PoisonError::into_inner), database);
        // Closing it takes long, and readers do not wait for that.
        drop(old);
        self.file = new.file;
        self.stalled().map_or(Ok(()), Err)
    }

    fn is_viewed(&self) -> bool {
        Arc::strong_count(&self.shared.read()) > 1
    }

    fn stalled(&self) -> Option<EngineError> {
        self.file.failure().map(|why| EngineError { operation: "write", full: says_no_room(why), message: why.to_string() })
    }

    fn hurry(&mut self, hurried: bool) {
        self.file.hurry(hurried || !self.installs.is_empty());
    }

    fn slowest_sync(&mut self) -> Option<Duration> {
        self.file.slowest()
    }

    fn reader(&self) -> Arc<dyn EngineRead> {
        self.shared.clone()
    }
}

impl Shared {
    fn read(&self) -> RwLockReadGuard<'_, Arc<Database>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self) -> Result<ReadTransaction, EngineError> {
        self.read().begin_read().map_err(error("read"))
    }

    /// A consistent pair of a group's state table and mark.
    fn state(database: &Database, group: GroupId) -> Result<Option<(ReadOnlyState, Bytes)>, EngineError> {
        let transaction = database.begin_read().map_err(error("read"))?;
        let groups = transaction.open_table(GROUPS).map_err(error("read"))?;
        let Some(found) = ReadableTable::get(&groups, group.0).map_err(error("read"))? else {
            return Ok(None);
        };
        let (generation, mark) = found.value();
        let state = transaction.open_table(State::new(&table(group, generation))).map_err(error("read"))?;
        Ok(Some((state, Bytes::copy_from_slice(mark))))
    }
}

impl EngineRead for Shared {
    fn groups(&self) -> Result<Vec<GroupId>, EngineError> {
        let database = self.read();
        let groups = database.begin_read().map_err(error("read"))?.open_table(GROUPS).map_err(error("read"))?;
        let ids = groups.iter().map_err(error("read"))?.map(|group| group.map(|(id, _)| GroupId(id.value())));
        ids.collect::<Result<_, _>>().map_err(error("read"))
    }

    fn mark(&self, group: GroupId) -> Result<Option<Bytes>, EngineError> {
        Ok(Self::state(&self.read(), group)?.map(|(_, mark)| mark))
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let database = self.read();
        let Some((state, _)) = Self::state(&database, group)? else {
            return Ok(None);
        };
        let found = ReadableTable::get(&state, key).map_err(error("read"))?;
        Ok(found.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn view(&self, group: GroupId) -> Result<Option<View>, EngineError> {
        let database = self.read().clone();
        let Some((state, mark)) = Self::state(&database, group)? else {
            return Ok(None);
        };
        Ok(Some(View::new(mark, move || entries(database.clone(), &state))))
    }
}

impl EngineImage {
    /// The generation after this one: each [`Engine::begin_install`] begins the next.
    #[must_use]
    pub fn following(&self) -> Self {
        let generation = self.generation + 1;
        Self { generation, table: table(self.group, generation), ..self.clone() }
    }

    fn read<T: Default>(&self, read: impl FnOnce(&ReadOnlyState) -> Result<T, redb::Error>) -> Result<T, Corrupt> {
        let shared = self.shared.upgrade().ok_or_else(|| Corrupt::new("the state engine is closed"))?;
        let database = shared.read();
        let read = || match database.begin_read()?.open_table(State::new(&self.table)) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(T::default()),
            state => read(&state?),
        };
        let found = catch_unwind(AssertUnwindSafe(read)).map_err(|_| Corrupt::new("a page makes no sense"))?;
        found.map_err(|error| Corrupt::new(error.to_string()))
    }
}

impl StoredImage for EngineImage {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.read(|state| Ok(ReadableTable::get(state, key)?.map(|value| Bytes::copy_from_slice(value.value()))))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.read(|state| {
            for entry in ReadableTable::range(state, from..)? {
                let (key, value) = entry?;
                if !visit(key.value(), value.value()) {
                    break;
                }
            }
            Ok(())
        })
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max
    }
}

/// All entries of a table. Its database stays open for as long as they are read.
fn entries(database: Arc<Database>, state: &ReadOnlyState) -> Result<Entries, EngineError> {
    let mut buffer = BytesMut::new();
    let mut copy = move |bytes: &[u8]| {
        if buffer.capacity() < bytes.len() {
            buffer = BytesMut::with_capacity(VIEW_BUFFER_BYTES.max(bytes.len()));
        }
        buffer.extend_from_slice(bytes);
        buffer.split().freeze()
    };
    Ok(Box::new(state.range_owned::<&[u8]>(..).map_err(error("read"))?.map(move |entry| {
        let _open = &database;
        let (key, value) = entry.map_err(error("read"))?;
        Ok((copy(key.value()), copy(value.value())))
    })))
}

/// Opens the file, reads all of it and compares the checksums of its pages. Everything durable was committed in two phases, so damage is an
/// error and never makes an earlier commit current again.
fn open_checked(path: &Path, cache_bytes: usize) -> Result<(Database, PacedFile), EngineError> {
    let (mut database, file) = database(path, cache_bytes, "open")?;
    database.check_integrity().map_err(error("open"))?;
    Ok((database, file))
}

/// Opens the file as it is, or creates it.
fn database(path: &Path, cache_bytes: usize, operation: &'static str) -> Result<(Database, PacedFile), EngineError> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path).map_err(error(operation))?;
    let file = PacedFile::new(file).map_err(error(operation))?;
    Ok((Builder::new().set_cache_size(cache_bytes).create_with_backend(file.clone()).map_err(error(operation))?, file))
}

/// The name of the table for a group's state.
fn table(group: GroupId, generation: u64) -> String {
    format!("state-{:016x}-{generation:016x}", group.0)
}

fn generation(transaction: &WriteTransaction, group: GroupId) -> Result<Option<u64>, EngineError> {
    let groups = transaction.open_table(GROUPS).map_err(error("read"))?;
    let found = groups.get(group.0).map_err(error("read"))?;
    Ok(found.map(|found| found.value().0))
}

/// The changes that make a table equal to `wanted`.
fn difference(transaction: &WriteTransaction, table: &str, wanted: &Bulk) -> Result<Bulk, EngineError> {
    let state = transaction.open_table(State::new(table)).map_err(error("write"))?;
    let mut wanted: BTreeMap<&[u8], &Option<Bytes>> = wanted.iter().map(|(key, value)| (&key[..], value)).collect();
    let mut gone = Vec::new();
    for entry in state.iter().map_err(error("read"))? {
        let (key, value) = entry.map_err(error("read"))?;
        match wanted.get(key.value()) {
            Some(Some(same)) if same == value.value() => {
                wanted.remove(key.value());
            }
            Some(_) => {}
            None => gone.push((Bytes::copy_from_slice(key.value()), None)),
        }
    }
    Ok(gone.into_iter().chain(wanted.into_iter().map(|(key, value)| (Bytes::copy_from_slice(key), value.clone()))).collect())
}

fn put(transaction: &WriteTransaction, table: &str, bulk: &Bulk) -> Result<(), EngineError> {
    let mut state = transaction.open_table(State::new(table)).map_err(error("write"))?;
    // The sort is stable, so the last change of a key comes first, and stays.
    let mut changes: Vec<_> = bulk.iter().rev().collect();
    changes.sort_by(|(a, _), (b, _)| a.cmp(b));
    changes.dedup_by(|(a, _), (b, _)| a == b);
    let within = state.last().map_err(error("read"))?.map_or(0, |(last, _)| changes.partition_point(|(key, _)| &key[..] <= last.value()));
    for (key, value) in &changes[..within] {
        match value {
            Some(value) => drop(state.insert(&key[..], &value[..]).map_err(error("write"))?),
            None => drop(state.remove(&key[..]).map_err(error("write"))?),
        }
    }
    // New revisions and the parts of a snapshot come after everything else. A cursor fills whole pages with them.
    let mut end = state.upper_bound_mut(Bound::<&[u8]>::Unbounded).map_err(error("write"))?;
    for (key, value) in changes[within..].iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        end.insert_before(&key[..], &value[..]).map_err(error("write"))?;
    }
    end.close().map_err(error("write"))
}

fn error<E: Into<redb::Error>>(operation: &'static str) -> impl Fn(E) -> EngineError {
    move |source| {
        let source = source.into();
        if let redb::Error::Corrupted(what) = &source {
            return damaged(what);
        }
        let full = matches!(&source, redb::Error::Io(error) if says_no_room(error));
        EngineError { operation, full, message: source.to_string() }
    }
}

fn damaged(what: &str) -> EngineError {
    let message = format!(
        "it is damaged: {what}. Move the data directory away, replace the disk if it reports errors, and let the node join again with \
         an empty directory: it is rebuilt from its peers"
    );
    EngineError { operation: "read what it holds", full: false, message }
}

fn newer(found: u64) -> EngineError {
    let message = format!("its format is {found}, and this program reads up to {ENGINE_FORMAT_VERSION}; start a newer concur");
    EngineError { operation: "open", full: false, message }
}

fn not_begun() -> EngineError {
    EngineError { operation: "install", full: false, message: "no install was begun".into() }
}
