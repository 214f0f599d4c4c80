//! The engine on redb, a copy-on-write B-tree in one file.
//!
//! Each state of a group has a *generation* (`tables`). Ordinary writes change the present one. An install fills the next; its last
//! transaction makes that the present one and drops the old. The next opening drops what an interrupted install has left.
//!
//! redb's work is by the entry, and it verifies a file only as a whole. So entries are packed into blocks with checksums of their own
//! (`block`), once no older program will open the file.
//!
//! A file is created under another name and renamed once it is complete. The same holds for a file that replaces one whose writes failed on
//! a full disk. Nothing is ever written to the old file again, since what the system's cache shows of it need not be on the disk.
//!
//! Commits that need not be durable stay in memory and in the page cache. Durable commits save the allocator's state and use two phases
//! (`quick repair`). That is slower, but no reply waits for it, and nothing has to be repaired after a crash.

mod ahead;
mod block;
mod error;
mod open;
mod read;
mod shared;
mod tables;
mod write;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use concur_core::{EncodedEntries, GroupId};
use redb::{CompactionError, Database, Durability, Error, ReadTransaction, ReadableDatabase, ReadableTable, WriteTransaction};

use self::ahead::{Ahead, Part};
use self::error::error;
pub use self::shared::EngineImage;
use self::shared::Shared;
pub use self::tables::ENGINE_FORMAT_VERSION;
use self::tables::{GROUPS, META, Map, PLAIN_FORMAT, generation, is_left_over, maps, states};
use self::write::Form;
use super::paced::PacedFile;
use super::thread::bulk_bytes;
use super::{Bulk, Engine, EngineError, EngineRead, Write};
use crate::files::{says_no_room, sync_directory};

/// After how many bytes a part of a new state is durable: what is left for the end does not grow with the state.
const INSTALL_SYNC_BYTES: usize = 128 << 20;
/// How much of a state one transaction packs.
const PACK_BYTES: usize = 1 << 20;

/// The engine. See the [module](self).
#[derive(Debug)]
pub struct RedbEngine {
    shared: Arc<Shared>,
    /// The generations that are being installed.
    installs: BTreeMap<GroupId, Installed>,
    /// The last generation that was begun. None is used twice in a run, so an [`EngineImage`] never shows another state.
    begun: BTreeMap<GroupId, u64>,
    format: u64,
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
    ahead: Ahead,
}

impl RedbEngine {
    /// Opens the file or creates it, with a cache of `cache_bytes`. Fails if anything in the file has changed since it was written.
    pub fn open(path: &Path, cache_bytes: usize) -> Result<RedbEngine, EngineError> {
        Self::open_early(path, cache_bytes, u64::MAX)
    }

    /// The same, but of a packed file above `verified_bytes_max` it verifies only the keys. Its [images](Self::image) can be read at once, and
    /// verify each value that is. Writes and views need [`Engine::verify`] first.
    pub fn open_early(path: &Path, cache_bytes: usize, verified_bytes_max: u64) -> Result<RedbEngine, EngineError> {
        let bytes = fs::metadata(path).map_or(0, |metadata| metadata.len());
        if bytes == 0 {
            return Self::create(path, cache_bytes, |_| Ok(()));
        }
        // An interrupted rewrite may have left a large file. If it cannot be removed, the next rewrite says so.
        drop(fs::remove_file(path.with_extension("new")));
        if bytes > verified_bytes_max
            && let Some(preview) = open::preview(path, cache_bytes)
        {
            return Ok(Self::of(preview, path, cache_bytes));
        }
        let mut engine = Self::of(open::checked(path, cache_bytes).map_err(error("open"))?, path, cache_bytes);
        engine.prepare()?;
        engine.file.hurry(false);
        Ok(engine)
    }

    /// The present state of a group, for its state machine, which may keep `cache_bytes_max` of it in memory. Ask before the first install.
    pub fn image(&self, group: GroupId, cache_bytes_max: usize) -> Result<EngineImage, EngineError> {
        Ok(EngineImage::new(&self.shared, group, self.generation(group)?, cache_bytes_max))
    }

    fn generation(&self, group: GroupId) -> Result<u64, EngineError> {
        self.shared.read(|transaction| generation(&transaction.open_table(GROUPS)?, group)).map_err(error("read"))
    }

    fn of((database, file): (Database, PacedFile), path: &Path, cache_bytes: usize) -> Self {
        let (shared, path) = (Arc::new(Shared::new(database, file.clone(), path)), path.to_owned());
        Self { shared, installs: BTreeMap::new(), begun: BTreeMap::new(), format: PLAIN_FORMAT, file, path, cache_bytes }
    }

    /// Creates and fills a new file, which replaces an existing one. If this is interrupted, the old file or the new one remains, complete.
    /// After an error it is the old one.
    fn create(path: &Path, cache_bytes: usize, fill: impl FnOnce(&mut Self) -> Result<(), EngineError>) -> Result<Self, EngineError> {
        let temporary = path.with_extension("new");
        match fs::remove_file(&temporary) {
            Err(refused) if refused.kind() != io::ErrorKind::NotFound => {
                return Err(error("remove what an interrupted attempt left")(refused));
            }
            _ => {}
        }
        let made = open::checked(&temporary, cache_bytes).map_err(error("create")).and_then(|opened| {
            let mut engine = Self::of(opened, path, cache_bytes);
            engine.prepare()?;
            fill(&mut engine)?;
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
    fn copy_to(&self, other: &mut Self) -> Result<(), EngineError> {
        if self.format > PLAIN_FORMAT {
            other.pack()?;
        }
        let source = self.shared.database().begin_read().map_err(error("read"))?;
        for (map, _) in maps(source.list_tables().map_err(error("read"))?) {
            let (mut from, mut more) = (Vec::new(), true);
            while more {
                let part = self.shared.noting(|| read::part(&source, &map, &mut from)).map_err(error("read"))?;
                let bulk: Bulk = part.into_iter().map(|(key, value)| (key, Some(value))).collect();
                other.transact(false, |transaction| other.put(transaction, &map, &bulk))?;
                more = !bulk.is_empty();
            }
        }
        other.transact(true, |transaction| {
            for group in source.open_table(GROUPS)?.iter()? {
                let (group, state) = group?;
                transaction.open_table(GROUPS)?.insert(group.value(), state.value())?;
            }
            Ok(())
        })
    }

    /// Goes on with another database.
    fn change_to(&mut self, database: Arc<Database>, file: PacedFile) {
        let old = std::mem::replace(&mut *self.shared.database_mut(), database);
        *self.shared.file.lock().unwrap_or_else(PoisonError::into_inner) = file.clone();
        std::mem::replace(&mut self.file, file).retire();
        // Closing it takes long, and readers do not wait for that.
        drop(old);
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

    /// Checks the format of a verified file, and drops what interrupted installs left.
    fn prepare(&mut self) -> Result<(), EngineError> {
        let transaction = self.begin(true)?;
        let format = || Ok::<_, Error>(transaction.open_table(META)?.entry("format")?.or_insert(PLAIN_FORMAT)?.value());
        self.format = format().map_err(error("open"))?;
        if self.format > ENGINE_FORMAT_VERSION {
            return Err(newer(self.format));
        }
        let tidy = || {
            let (states, maps) = (states(&transaction.open_table(GROUPS)?)?, maps(transaction.list_tables()?));
            self.shared.is_packed.store(self.format > PLAIN_FORMAT && maps.iter().all(|(_, is_plain)| !is_plain), Ordering::Relaxed);
            maps.iter().filter(|(map, _)| is_left_over(map, &states)).try_for_each(|(map, _)| map.delete(&transaction))
        };
        tidy().map_err(error("open"))?;
        drop(self.shared.verified.set(Ok(())));
        self.commit(transaction)
    }

    fn put(&self, transaction: &WriteTransaction, map: &Map, bulk: &Bulk) -> Result<(), Error> {
        write::put(transaction, map, self.form(transaction, map)?, bulk.iter().map(|(key, value)| (&key[..], value.as_deref())))
    }

    fn put_parts(&self, transaction: &WriteTransaction, map: &Map, parts: impl IntoIterator<Item = Part>) -> Result<(), Error> {
        parts.into_iter().try_for_each(|part| write::put_part(transaction, map, self.form(transaction, map)?, part))
    }

    fn form(&self, transaction: &WriteTransaction, map: &Map) -> Result<Form, Error> {
        Ok(match self.format {
            PLAIN_FORMAT => Form::Plain,
            _ if !self.shared.is_packed() && maps(transaction.list_tables()?).contains(&(map.clone(), true)) => Form::Packing,
            _ => Form::Packed,
        })
    }

    /// The state that is being installed, whether it is to be durable after so many more bytes, and its parts that wait.
    fn installing(&mut self, group: GroupId, bytes: usize) -> Result<(Map, bool, &mut Ahead), EngineError> {
        let installed = self.installs.get_mut(&group).ok_or_else(not_begun)?;
        installed.unsynced_bytes += bytes;
        let durable = installed.unsynced_bytes >= INSTALL_SYNC_BYTES;
        if durable {
            installed.unsynced_bytes = 0;
        }
        Ok((Map::state(group, installed.generation), durable, &mut installed.ahead))
    }

    /// Lets the disk fail.
    #[cfg(test)]
    pub(super) fn fill_disk(&self) {
        self.file.fail(io::ErrorKind::StorageFull.into());
    }

    fn transact(&self, durable: bool, change: impl FnOnce(&WriteTransaction) -> Result<(), Error>) -> Result<(), EngineError> {
        let unverified = || EngineError { operation: "write", full: false, message: "its file is not verified yet".into() };
        self.shared.verified.get().ok_or_else(unverified)?.clone()?;
        let transaction = self.begin(durable)?;
        self.shared.noting(|| change(&transaction)).map_err(error("write"))?;
        self.commit(transaction)
    }

    fn begin(&self, durable: bool) -> Result<WriteTransaction, EngineError> {
        let mut transaction = self.shared.database().begin_write().map_err(error("begin a transaction"))?;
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

impl Drop for RedbEngine {
    fn drop(&mut self) {
        let closed = || Err(EngineError { operation: "read", full: false, message: "it is closed".into() });
        if self.shared.verified.get_or_init(closed).is_err() && self.file.is_unchanging() {
            // Closing is a commit, which damage makes panic. A preview holds no lock, and has nothing to write.
            std::mem::forget(self.shared.database().clone());
        }
    }
}

impl Engine for RedbEngine {
    fn verify(&mut self) -> Result<(), EngineError> {
        if let Some(verified) = self.shared.verified.get() {
            return verified.clone();
        }
        let unreadable = |source| EngineError { operation: EngineError::DAMAGED, ..error("open")(source) };
        let verified = open::checked(&self.path, self.cache_bytes).map_err(unreadable).and_then(|(database, file)| {
            self.change_to(Arc::new(database), file);
            self.prepare()
        });
        drop(self.shared.verified.set(verified.clone()));
        verified
    }

    fn apply(&mut self, writes: &[Write], durable: bool) -> Result<(), EngineError> {
        self.transact(durable, |transaction| {
            let mut groups = transaction.open_table(GROUPS)?;
            for write in writes {
                let generation = generation(&groups, write.group)?;
                self.put(transaction, &Map::state(write.group, generation), &write.bulk)?;
                groups.insert(write.group.0, (generation, &write.mark[..]))?;
            }
            Ok(())
        })
    }

    fn replace(&mut self, write: &Write) -> Result<(), EngineError> {
        let map = Map::state(write.group, self.generation(write.group)?);
        let bulk = self.shared.read(|transaction| difference(transaction, &map, &write.bulk)).map_err(error("read"))?;
        self.apply(&[Write { group: write.group, bulk, mark: write.mark.clone() }], false)
    }

    fn write_index(&mut self, group: GroupId, bulk: &Bulk) -> Result<(), EngineError> {
        let index = Map::state(group, self.generation(group)?).index();
        self.transact(false, |transaction| self.put(transaction, &index, bulk))
    }

    fn pack(&mut self) -> Result<(), EngineError> {
        if self.shared.is_packed() {
            return Ok(());
        }
        self.format = ENGINE_FORMAT_VERSION;
        self.transact(false, |transaction| {
            transaction.open_table(META)?.insert("format", self.format)?;
            let mut plain = maps(transaction.list_tables()?).into_iter().filter(|(_, is_plain)| *is_plain);
            let is_done = plain.next().map_or(Ok(true), |(map, _)| write::pack(transaction, &map, PACK_BYTES))?;
            self.shared.is_packed.store(is_done && plain.next().is_none(), Ordering::Relaxed);
            Ok(())
        })
    }

    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        let next = self.generation(group)?.max(self.begun.get(&group).copied().unwrap_or(0)) + 1;
        self.begun.insert(group, next);
        let given_up = self.installs.insert(group, Installed { generation: next, unsynced_bytes: 0, ahead: Ahead::start() });
        self.file.hurry(true);
        self.transact(false, |transaction| {
            given_up.map_or(Ok(()), |given_up| Map::state(group, given_up.generation).delete(transaction))?;
            self.put(transaction, &Map::state(group, next), &Bulk::new())
        })
    }

    fn install(&mut self, group: GroupId, bulk: &Bulk) -> Result<(), EngineError> {
        let (map, durable, ahead) = self.installing(group, bulk_bytes(bulk))?;
        let earlier: Vec<Part> = ahead.collect();
        self.transact(durable, |transaction| self.put_parts(transaction, &map, earlier).and_then(|()| self.put(transaction, &map, bulk)))
    }

    fn install_encoded(&mut self, group: GroupId, entries: &EncodedEntries) -> Result<(), EngineError> {
        let (map, durable, ahead) = self.installing(group, entries.size_bytes())?;
        let oldest = ahead.push(entries);
        self.transact(durable, |transaction| self.put_parts(transaction, &map, oldest))
    }

    fn give_up_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        let Some(given_up) = self.installs.remove(&group) else { return Ok(()) };
        self.transact(false, |transaction| Map::state(group, given_up.generation).delete(transaction)).inspect(|()| self.hurry(false))
    }

    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError> {
        let Installed { generation: next, ahead, .. } = self.installs.remove(&group).ok_or_else(not_begun)?;
        let present = Map::state(group, self.generation(group)?);
        let finish = |transaction: &WriteTransaction| {
            self.put_parts(transaction, &Map::state(group, next), ahead)?;
            transaction.open_table(GROUPS)?.insert(group.0, (next, &mark[..]))?;
            present.delete(transaction)
        };
        self.transact(true, finish).inspect(|()| self.hurry(false))
    }

    fn compact(&mut self) -> Result<bool, EngineError> {
        self.verify()?;
        let mut database = self.shared.database_mut();
        let Some(database) = Arc::get_mut(&mut database) else { return Ok(false) };
        match database.compact() {
            Ok(_) => self.stalled().map_or(Ok(true), Err),
            Err(CompactionError::TransactionInProgress) => Ok(false),
            Err(source) => Err(error("compact")(source)),
        }
    }

    fn rewrite(&mut self, free_bytes: u64) -> Result<(), EngineError> {
        self.verify()?;
        let stats = self.begin(false)?.stats().map_err(error("read"))?;
        // Pages are not filled to the brim.
        let needed = (stats.stored_bytes() + stats.metadata_bytes()) * 3 / 2 + (2 << 20);
        if needed > free_bytes {
            let message = format!("that takes {needed} bytes, and {free_bytes} are free");
            return Err(EngineError { operation: "write a new file", full: true, message });
        }
        let new = Self::create(&self.path, self.cache_bytes, |new| self.copy_to(new))?;
        self.change_to(new.shared.database().clone(), new.file.clone());
        self.stalled().map_or(Ok(()), Err)
    }

    fn is_viewed(&self) -> bool {
        Arc::strong_count(&self.shared.database()) > 1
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

/// The changes that make a map equal to `wanted`.
fn difference(transaction: &ReadTransaction, map: &Map, wanted: &Bulk) -> Result<Bulk, Error> {
    let mut wanted: BTreeMap<&[u8], &Option<Bytes>> = wanted.iter().map(|(key, value)| (&key[..], value)).collect();
    let mut gone = Vec::new();
    read::scan(transaction, map, &[], |key, value| {
        match wanted.get(key) {
            Some(Some(same)) if same == value => drop(wanted.remove(key)),
            Some(_) => {}
            None => gone.push((Bytes::copy_from_slice(key), None)),
        }
        true
    })?;
    Ok(gone.into_iter().chain(wanted.into_iter().map(|(key, value)| (Bytes::copy_from_slice(key), value.clone()))).collect())
}

fn newer(found: u64) -> EngineError {
    let message = format!("its format is {found}, and this program reads up to {ENGINE_FORMAT_VERSION}; start a newer concur");
    EngineError { operation: "open", full: false, message }
}

fn not_begun() -> EngineError {
    EngineError { operation: "install", full: false, message: "no install was begun".into() }
}
