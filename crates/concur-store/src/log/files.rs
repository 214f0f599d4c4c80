//! Segments in files.
//!
//! Each segment is a file, `0123456789abcdef.wal`, of full size from the beginning and filled with zeros: overwriting existing blocks
//! changes no metadata of the file, which makes the fastest sync. Files are opened with `O_DIRECT` if the file system allows it (tested
//! once, by a real write). A sync is `fdatasync`; creating, renaming and removing a file sync the directory too.
//!
//! [`FileDisk::with_dsync`] replaces a write and its `fdatasync` by one write with `O_DSYNC`. The disk holds the last write back and the sync
//! performs it, so a caller that times the sync still measures how long durability takes.
//!
//! Writing tens of megabytes of zeros takes long. So a separate thread prepares segments under temporary names, and the log waits only if
//! it has used up all spares before the next one exists. Opening removes temporary files that a crash left.
//!
//! The newest segment is named by an empty file in another directory, `newest-0123456789abcdef`, which is renamed each time. That takes no
//! space and one sync.
//!
//! Nothing here locks the files: [`DataDir`](crate::dir::DataDir) makes sure that one process owns the data directory.

use crate::files::{create_private_directory, create_private_file, private_options};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::disk::{AlignedBuffer, BLOCK, Disk};
use crate::files::sync_directory;

/// How many zeros are written at once while a segment is prepared. Then they are synced, and the disk is left alone for as long as that
/// took, so the log's own syncs and those of others on the disk do not wait behind a whole segment. If somebody waits for the segment,
/// there is no pause.
const ZERO_BYTES: u64 = 512 << 10;
const ZERO_BYTES_HURRIED: u64 = 2 << 20;
/// How much of a removed segment is freed at once.
const FREE_BYTES: u64 = 1 << 20;
const REST_MAX: Duration = Duration::from_millis(20);

/// The disk. See the [module](self).
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    direct: bool,
    open: BTreeMap<u64, File>,
    preparing: BTreeMap<u64, JoinHandle<io::Result<File>>>,
    /// Frees the blocks of the segment that was removed last.
    freeing: Option<JoinHandle<()>>,
    /// Tells preparing threads to give up, or that somebody waits.
    orders: Arc<Orders>,
    /// For callers whose own buffer is not aligned.
    bounce: AlignedBuffer,
    /// The directory that names the newest segment, and that segment.
    names: Option<(PathBuf, Option<u64>)>,
    dsync: Option<Dsync>,
}

/// The state of a disk that writes with `O_DSYNC`.
#[derive(Debug, Default)]
struct Dsync {
    /// The segment that was written or synced last, opened with the flag.
    file: Option<(u64, File)>,
    /// The segment and offset of the write that waits for its sync.
    held: Option<(u64, u64)>,
    bytes: AlignedBuffer,
    /// A held write failed. Another call than its sync may have reported that, so no later sync may succeed.
    failed: bool,
}

impl Dsync {
    /// Writes the held bytes at `offset`, if there is one. The whole segment is durable when this returns.
    fn persist(&mut self, directory: &Path, direct: bool, id: u64, offset: Option<u64>) -> io::Result<()> {
        let open = match self.file.take() {
            Some(open) if open.0 == id => open,
            _ => {
                let flags = rustix::fs::OFlags::DSYNC.bits() as i32 | if direct { direct_flag() } else { 0 };
                let file = OpenOptions::new().write(true).custom_flags(flags).open(segment_path(directory, id))?;
                // The flag covers only this descriptor's writes, not those that an earlier process left unsynced.
                file.sync_data()?;
                (id, file)
            }
        };
        let (_, file) = self.file.insert(open);
        offset.map_or(Ok(()), |offset| file.write_all_at(self.bytes.as_slice(), offset))
    }
}

#[derive(Debug, Default)]
struct Orders {
    cancelled: AtomicBool,
    hurry: AtomicBool,
}

/// The prefix of the file that names the newest segment.
const NEWEST: &str = "newest-";

/// Removes every such file from `directory`, durably.
pub(crate) fn forget_names(directory: &Path) -> io::Result<()> {
    let found = names_in(directory)?;
    for &id in &found {
        fs::remove_file(name_path(directory, id))?;
    }
    if found.is_empty() { Ok(()) } else { sync_directory(directory) }
}

fn segment_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id:016x}.wal"))
}

fn name_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{NEWEST}{id:016x}"))
}

fn names_in(directory: &Path) -> io::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        ids.extend(name.to_str().and_then(|name| u64::from_str_radix(name.strip_prefix(NEWEST)?, 16).ok()));
    }
    Ok(ids)
}

impl FileDisk {
    /// The disk in `directory`, which is created if necessary.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<FileDisk> {
        let directory = directory.into();
        create_private_directory(&directory)?;
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(path)?;
            }
        }
        let direct = allows_direct(&directory.join("direct.tmp"));
        sync_directory(&directory)?;
        Ok(FileDisk {
            directory,
            direct,
            open: BTreeMap::new(),
            preparing: BTreeMap::new(),
            freeing: None,
            orders: Arc::default(),
            bounce: AlignedBuffer::default(),
            names: None,
            dsync: None,
        })
    }

    /// Names the newest segment in `directory`, which must not be that of the segments.
    pub fn naming_in(mut self, directory: impl Into<PathBuf>) -> io::Result<FileDisk> {
        let directory = directory.into();
        let newest = names_in(&directory)?.into_iter().max();
        self.names = Some((directory, newest));
        Ok(self)
    }

    /// Makes writes durable with `O_DSYNC` instead of `fdatasync`. A device that ignores forced unit access then loses synced writes when the
    /// power fails, so test that first. Fails outside Linux, where the flag need not reach the medium.
    pub fn with_dsync(mut self) -> io::Result<FileDisk> {
        if !cfg!(target_os = "linux") {
            return Err(io::Error::new(ErrorKind::Unsupported, "the log uses O_DSYNC only on Linux: turn the setting off"));
        }
        self.dsync.get_or_insert_default();
        Ok(self)
    }

    /// Whether the file system allows `O_DIRECT`.
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    fn path(&self, id: u64) -> PathBuf {
        segment_path(&self.directory, id)
    }

    /// Leaves no write held back.
    fn write_held(&mut self) -> io::Result<()> {
        let Some(dsync) = &mut self.dsync else { return Ok(()) };
        if dsync.failed {
            return Err(io::Error::other("an earlier write to the log failed"));
        }
        let written = dsync.held.take().map_or(Ok(()), |(id, offset)| dsync.persist(&self.directory, self.direct, id, Some(offset)));
        dsync.failed = written.is_err();
        written
    }

    /// Leaves no write and no `O_DSYNC` descriptor that refers to a segment by this number.
    fn release(&mut self, id: u64) -> io::Result<()> {
        if self.dsync.as_ref().and_then(|dsync| dsync.held).is_some_and(|(held, _)| held == id) {
            self.write_held()?;
        }
        if let Some(dsync) = &mut self.dsync {
            dsync.file.take_if(|(open, _)| *open == id);
        }
        Ok(())
    }

    fn file(&mut self, id: u64) -> io::Result<&File> {
        use std::collections::btree_map::Entry;
        match self.open.entry(id) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => Ok(entry.insert(options(self.direct).open(segment_path(&self.directory, id))?)),
        }
    }
}

impl Disk for FileDisk {
    fn list(&self) -> io::Result<Vec<u64>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let digits = name.to_str().and_then(|name| name.strip_suffix(".wal")).filter(|digits| digits.len() == 16);
            ids.extend(digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()));
        }
        Ok(ids)
    }

    fn create(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        self.prepare(id, bytes)?;
        self.ready(id, true).map(drop)
    }

    fn prepare(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        let (directory, path, direct) = (self.directory.clone(), self.path(id), self.direct);
        let orders = Arc::clone(&self.orders);
        let thread = thread::Builder::new().name("wal-prepare".into());
        let handle = thread.spawn(move || prepare(&directory, &path, bytes, direct, &orders))?;
        self.preparing.insert(id, handle);
        Ok(())
    }

    fn ready(&mut self, id: u64, wait: bool) -> io::Result<bool> {
        let Some(handle) = self.preparing.remove(&id) else {
            return Ok(true);
        };
        if !wait && !handle.is_finished() {
            self.preparing.insert(id, handle);
            return Ok(false);
        }
        self.orders.hurry.store(wait, Ordering::Relaxed);
        let joined = handle.join();
        self.orders.hurry.store(false, Ordering::Relaxed);
        let file = joined.map_err(|_| io::Error::other("the thread that prepares segments panicked"))??;
        self.open.insert(id, file);
        Ok(true)
    }

    fn rename(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.release(from)?;
        self.release(to)?;
        fs::rename(self.path(from), self.path(to))?;
        if let Some(file) = self.open.remove(&from) {
            self.open.insert(to, file);
        }
        sync_directory(&self.directory)
    }

    fn remove(&mut self, id: u64) -> io::Result<()> {
        self.release(id)?;
        let file = self.open.remove(&id);
        fs::remove_file(self.path(id))?;
        sync_directory(&self.directory)?;
        let before = self.freeing.take();
        let free = move || {
            drop(before.map(JoinHandle::join));
            drop(file.map(free_in_steps));
        };
        // Without a thread, or after an error, closing the file frees its blocks at once.
        self.freeing = thread::Builder::new().name("wal-free".into()).spawn(free).ok();
        Ok(())
    }

    fn name(&mut self, id: u64) -> io::Result<()> {
        let Some((directory, newest)) = &mut self.names else { return Ok(()) };
        match *newest {
            Some(before) if before == id => return Ok(()),
            Some(before) => fs::rename(name_path(directory, before), name_path(directory, id))?,
            None => drop(create_private_file(&name_path(directory, id))?),
        }
        *newest = Some(id);
        sync_directory(directory)
    }

    fn named(&self) -> io::Result<Option<u64>> {
        Ok(self.names.as_ref().and_then(|(_, newest)| *newest))
    }

    fn read(&mut self, id: u64, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.write_held()?;
        if !self.direct || is_aligned(into) {
            return self.file(id)?.read_exact_at(into, offset);
        }
        let mut bounce = std::mem::take(&mut self.bounce);
        bounce.resize(into.len());
        let read = self.file(id)?.read_exact_at(bounce.as_mut_slice(), offset);
        into.copy_from_slice(bounce.as_slice());
        self.bounce = bounce;
        read
    }

    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_held()?;
        if let Some(dsync) = &mut self.dsync {
            dsync.bytes.resize(0);
            dsync.bytes.extend_from_slice(bytes);
            dsync.held = Some((id, offset));
            return Ok(());
        }
        if !self.direct || is_aligned(bytes) {
            return self.file(id)?.write_all_at(bytes, offset);
        }
        let mut bounce = std::mem::take(&mut self.bounce);
        bounce.resize(0);
        bounce.extend_from_slice(bytes);
        let written = self.file(id)?.write_all_at(bounce.as_slice(), offset);
        self.bounce = bounce;
        written
    }

    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.write_held()?;
        match &mut self.dsync {
            Some(dsync) => dsync.persist(&self.directory, self.direct, id, None),
            None => self.file(id)?.sync_data(),
        }
    }
}

impl Drop for FileDisk {
    /// Waits for the preparing threads, so that none writes into a directory that another process has locked since.
    fn drop(&mut self) {
        self.orders.cancelled.store(true, Ordering::Relaxed);
        for (_, handle) in std::mem::take(&mut self.preparing) {
            // The result does not matter: an unfinished file was removed, and a finished one is a spare.
            drop(handle.join());
        }
    }
}

/// Frees the blocks of a file without a name. A file system that discards them would hold up every sync for a whole segment.
fn free_in_steps(file: File) -> io::Result<()> {
    for steps in (0..file.metadata()?.len() / FREE_BYTES).rev() {
        let began = Instant::now();
        file.set_len(steps * FREE_BYTES)?;
        thread::sleep((2 * began.elapsed()).min(REST_MAX));
    }
    Ok(())
}

/// Creates a file of zeros under a temporary name, then gives it its own.
fn prepare(directory: &Path, path: &Path, bytes: u64, direct: bool, orders: &Orders) -> io::Result<File> {
    let temporary = path.with_extension("tmp");
    let made = write_zeros(&temporary, bytes, direct, orders)
        .and_then(|file| fs::rename(&temporary, path).map(|()| file))
        .and_then(|file| sync_directory(directory).map(|()| file));
    if made.is_err() {
        // Returns the first error. If the file cannot be removed, the next opening removes it.
        drop(fs::remove_file(&temporary));
    }
    made
}

fn write_zeros(path: &Path, bytes: u64, direct: bool, orders: &Orders) -> io::Result<File> {
    let file = options(direct).create(true).truncate(true).open(path)?;
    let mut zeros = AlignedBuffer::default();
    zeros.resize(ZERO_BYTES.min(bytes) as usize);
    let mut at = 0;
    while at < bytes {
        if orders.cancelled.load(Ordering::Relaxed) {
            return Err(ErrorKind::Interrupted.into());
        }
        let len = ZERO_BYTES.min(bytes - at);
        file.write_all_at(&zeros.as_slice()[..len as usize], at)?;
        at += len;
        let hurried = orders.hurry.load(Ordering::Relaxed);
        if !hurried || at.is_multiple_of(ZERO_BYTES_HURRIED) {
            let began = Instant::now();
            file.sync_data()?;
            if !hurried {
                thread::sleep(began.elapsed().min(REST_MAX));
            }
        }
    }
    file.sync_all()?;
    Ok(file)
}

fn options(direct: bool) -> OpenOptions {
    let mut options = private_options();
    options.read(true).write(true);
    if direct {
        options.custom_flags(direct_flag());
    }
    options
}

#[cfg(target_os = "linux")]
fn direct_flag() -> i32 {
    rustix::fs::OFlags::DIRECT.bits() as i32
}

#[cfg(not(target_os = "linux"))]
fn direct_flag() -> i32 {
    0
}

/// Whether files beside `path` can be written and read with `O_DIRECT`.
fn allows_direct(path: &Path) -> bool {
    let mut block = AlignedBuffer::default();
    block.resize(BLOCK);
    let tried = cfg!(target_os = "linux")
        && options(true)
            .create(true)
            .truncate(true)
            .open(path)
            .is_ok_and(|file| file.write_all_at(block.as_slice(), 0).is_ok() && file.read_exact_at(block.as_mut_slice(), 0).is_ok());
    // If it stays, the next opening removes it.
    drop(fs::remove_file(path));
    tried
}

fn is_aligned(bytes: &[u8]) -> bool {
    (bytes.as_ptr() as usize).is_multiple_of(BLOCK)
}
