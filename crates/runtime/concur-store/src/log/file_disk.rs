//! `FileDisk` stores log segments in files.
//!
//! Each segment is a file, `0123456789abcdef.wal`, preallocated to its full size with zeros: overwriting existing blocks changes no file
//! metadata, which gives the fastest sync. Files are opened with `O_DIRECT` if the file system supports it (tested once, with a real
//! write). A sync is `fdatasync`; creating, renaming and removing a file also sync the directory.
//!
//! [`FileDisk::with_dsync`] replaces a write and its `fdatasync` with one `O_DSYNC` write. The last write is deferred until the sync, so a
//! caller that times the sync still measures the latency of durability.
//!
//! Writing tens of megabytes of zeros is slow. So a background thread prepares segments under temporary names, and the log waits only if it
//! runs out of spares. Opening removes temporary files left by a crash. During a bulk load the zeros would halve the log's bandwidth, and
//! a metadata update adds little to a large write, so the blocks of new segments are then only allocated.
//!
//! The newest segment is recorded by an empty marker file in another directory, `newest-0123456789abcdef`, which is renamed for each new
//! segment. That costs one sync and no space.
//!
//! The files are not locked here: [`DataDir`](crate::dir::DataDir) ensures that one process owns the data directory.

use crate::btrfs;
use crate::files::{create_private_directory, create_private_file, is_out_of_space, private_options};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::disk::{AlignedBuffer, BLOCK_BYTES, Disk};
use super::write_sizes::WriteSizes;
use crate::files::sync_directory;

/// The step size for zeroing a segment. Each step is synced and followed by a pause as long as the step took, so that other syncs on the
/// disk, including the log's, do not wait behind a whole segment. If the log is waiting for the segment, there is no pause.
const ZERO_STEP_BYTES: u64 = 512 << 10;
const ZERO_PAUSE_MAX: Duration = Duration::from_millis(200);
const URGENT_ZERO_STEP_BYTES: u64 = 2 << 20;
/// How much of a removed segment is freed at once.
const FREE_STEP_BYTES: u64 = 1 << 20;
const FREE_PAUSE_MAX: Duration = Duration::from_millis(20);

/// A [`Disk`] backed by files. See the [module documentation](self).
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    is_direct: bool,
    open_files: BTreeMap<u64, File>,
    prepare_threads: BTreeMap<u64, JoinHandle<io::Result<File>>>,
    /// Frees the blocks of the segment that was removed last.
    free_thread: Option<JoinHandle<()>>,
    /// Signals cancellation, urgency or a bulk load to the preparing threads.
    flags: Arc<PrepareFlags>,
    write_sizes: WriteSizes,
    /// A bounce buffer for callers whose own buffer is not aligned.
    bounce_buffer: AlignedBuffer,
    /// The directory of the marker file, and the segment that it records.
    newest_marker: Option<(PathBuf, Option<u64>)>,
    dsync: Option<DsyncState>,
}

/// The state of a disk that writes with `O_DSYNC`.
#[derive(Debug, Default)]
struct DsyncState {
    /// The segment that was written or synced last, opened with the flag.
    file: Option<(u64, File)>,
    /// The segment and offset of the write that is deferred until its sync.
    deferred_write: Option<(u64, u64)>,
    deferred_bytes: AlignedBuffer,
    /// Whether a deferred write failed. A call other than its sync may have reported the error, so no later sync may succeed.
    has_failed: bool,
}

impl DsyncState {
    /// Writes the deferred bytes at `offset`, if given. The whole segment is durable when this returns.
    fn persist(&mut self, directory: &Path, is_direct: bool, id: u64, offset: Option<u64>) -> io::Result<()> {
        let open_file = match self.file.take() {
            Some(open_file) if open_file.0 == id => open_file,
            _ => {
                let flags = rustix::fs::OFlags::DSYNC.bits() as i32 | if is_direct { direct_flag() } else { 0 };
                let file = OpenOptions::new().write(true).custom_flags(flags).open(segment_path(directory, id))?;
                // The flag covers only this descriptor's writes, not those that an earlier process left unsynced.
                file.sync_data()?;
                (id, file)
            }
        };
        let (_, file) = self.file.insert(open_file);
        offset.map_or(Ok(()), |offset| file.write_all_at(self.deferred_bytes.as_slice(), offset))
    }
}

#[derive(Debug, Default)]
struct PrepareFlags {
    is_cancelled: AtomicBool,
    is_urgent: AtomicBool,
    is_bulk_load: AtomicBool,
}

/// The prefix of the marker file that records the newest segment.
const NEWEST_PREFIX: &str = "newest-";

/// Durably removes all newest-segment marker files from `directory`.
pub(crate) fn remove_newest_markers(directory: &Path) -> io::Result<()> {
    let marker_ids = list_markers(directory)?;
    for &id in &marker_ids {
        fs::remove_file(marker_path(directory, id))?;
    }
    if marker_ids.is_empty() { Ok(()) } else { sync_directory(directory) }
}

fn segment_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id:016x}.wal"))
}

fn marker_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{NEWEST_PREFIX}{id:016x}"))
}

fn list_markers(directory: &Path) -> io::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        ids.extend(name.to_str().and_then(|name| u64::from_str_radix(name.strip_prefix(NEWEST_PREFIX)?, 16).ok()));
    }
    Ok(ids)
}

impl FileDisk {
    /// Opens the disk in `directory`, which is created if necessary.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<FileDisk> {
        let directory = directory.into();
        create_private_directory(&directory)?;
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(path)?;
            }
        }
        let is_direct = supports_direct_io(&directory.join("direct.tmp"));
        let disk = FileDisk {
            directory,
            is_direct,
            open_files: BTreeMap::new(),
            prepare_threads: BTreeMap::new(),
            free_thread: None,
            flags: Arc::default(),
            write_sizes: WriteSizes::default(),
            bounce_buffer: AlignedBuffer::default(),
            newest_marker: None,
            dsync: None,
        };
        disk.list()?.into_iter().try_for_each(|id| convert_copy_on_write_segment(&disk.path(id)))?;
        sync_directory(&disk.directory)?;
        Ok(disk)
    }

    /// Records the newest segment in `directory`, which must differ from the segment directory.
    pub fn with_marker_directory(mut self, directory: impl Into<PathBuf>) -> io::Result<FileDisk> {
        let directory = directory.into();
        let newest = list_markers(&directory)?.into_iter().max();
        self.newest_marker = Some((directory, newest));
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

    /// Whether the file system supports `O_DIRECT`.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    fn path(&self, id: u64) -> PathBuf {
        segment_path(&self.directory, id)
    }

    /// Performs the deferred write, if any.
    fn flush_deferred(&mut self) -> io::Result<()> {
        let Some(dsync) = &mut self.dsync else { return Ok(()) };
        if dsync.has_failed {
            return Err(io::Error::other("an earlier write to the log failed"));
        }
        let write_result =
            dsync.deferred_write.take().map_or(Ok(()), |(id, offset)| dsync.persist(&self.directory, self.is_direct, id, Some(offset)));
        dsync.has_failed = write_result.is_err();
        write_result
    }

    /// Flushes any deferred write to a segment and closes its `O_DSYNC` descriptor, so that nothing refers to its number.
    fn release_dsync_file(&mut self, id: u64) -> io::Result<()> {
        if self.dsync.as_ref().and_then(|dsync| dsync.deferred_write).is_some_and(|(deferred_id, _)| deferred_id == id) {
            self.flush_deferred()?;
        }
        if let Some(dsync) = &mut self.dsync {
            dsync.file.take_if(|(open_id, _)| *open_id == id);
        }
        Ok(())
    }

    fn file(&mut self, id: u64) -> io::Result<&File> {
        use std::collections::btree_map::Entry;
        match self.open_files.entry(id) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => Ok(entry.insert(open_options(self.is_direct).open(segment_path(&self.directory, id))?)),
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
        self.poll_ready(id, true).map(drop)
    }

    fn prepare(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        let (directory, path, is_direct) = (self.directory.clone(), self.path(id), self.is_direct);
        let flags = Arc::clone(&self.flags);
        let thread = thread::Builder::new().name("wal-prepare".into());
        let handle = thread.spawn(move || prepare(&directory, &path, bytes, is_direct, &flags))?;
        self.prepare_threads.insert(id, handle);
        Ok(())
    }

    fn poll_ready(&mut self, id: u64, should_wait: bool) -> io::Result<bool> {
        let Some(handle) = self.prepare_threads.remove(&id) else {
            return Ok(true);
        };
        if !should_wait && !handle.is_finished() {
            self.prepare_threads.insert(id, handle);
            return Ok(false);
        }
        self.flags.is_urgent.store(should_wait, Ordering::Relaxed);
        let join_result = handle.join();
        self.flags.is_urgent.store(false, Ordering::Relaxed);
        let file = join_result.map_err(|_| io::Error::other("the thread that prepares segments panicked"))??;
        self.open_files.insert(id, file);
        Ok(true)
    }

    fn rename(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.release_dsync_file(from)?;
        self.release_dsync_file(to)?;
        fs::rename(self.path(from), self.path(to))?;
        if let Some(file) = self.open_files.remove(&from) {
            self.open_files.insert(to, file);
        }
        sync_directory(&self.directory)
    }

    fn remove(&mut self, id: u64) -> io::Result<()> {
        self.release_dsync_file(id)?;
        let file = self.open_files.remove(&id);
        fs::remove_file(self.path(id))?;
        sync_directory(&self.directory)?;
        let previous_thread = self.free_thread.take();
        let free_blocks = move || {
            drop(previous_thread.map(JoinHandle::join));
            drop(file.map(free_in_steps));
        };
        // Without a thread, or after an error, closing the file frees its blocks at once.
        self.free_thread = thread::Builder::new().name("wal-free".into()).spawn(free_blocks).ok();
        Ok(())
    }

    fn record_newest(&mut self, id: u64) -> io::Result<()> {
        let Some((directory, newest)) = &mut self.newest_marker else { return Ok(()) };
        match *newest {
            Some(previous) if previous == id => return Ok(()),
            Some(previous) => fs::rename(marker_path(directory, previous), marker_path(directory, id))?,
            None => drop(create_private_file(&marker_path(directory, id))?),
        }
        *newest = Some(id);
        sync_directory(directory)
    }

    fn recorded_newest(&self) -> io::Result<Option<u64>> {
        Ok(self.newest_marker.as_ref().and_then(|(_, newest)| *newest))
    }

    fn read(&mut self, id: u64, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.flush_deferred()?;
        if !self.is_direct || is_aligned(buffer) {
            return self.file(id)?.read_exact_at(buffer, offset);
        }
        let mut bounce_buffer = std::mem::take(&mut self.bounce_buffer);
        bounce_buffer.resize(buffer.len());
        let read_result = self.file(id)?.read_exact_at(bounce_buffer.as_mut_slice(), offset);
        buffer.copy_from_slice(bounce_buffer.as_slice());
        self.bounce_buffer = bounce_buffer;
        read_result
    }

    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.flush_deferred()?;
        self.write_sizes.record_write(bytes.len());
        self.flags.is_bulk_load.store(self.write_sizes.is_bulk_load(), Ordering::Relaxed);
        if let Some(dsync) = &mut self.dsync {
            dsync.deferred_bytes.resize(0);
            dsync.deferred_bytes.extend_from_slice(bytes);
            dsync.deferred_write = Some((id, offset));
            return Ok(());
        }
        if !self.is_direct || is_aligned(bytes) {
            return self.file(id)?.write_all_at(bytes, offset);
        }
        let mut bounce_buffer = std::mem::take(&mut self.bounce_buffer);
        bounce_buffer.resize(0);
        bounce_buffer.extend_from_slice(bytes);
        let write_result = self.file(id)?.write_all_at(bounce_buffer.as_slice(), offset);
        self.bounce_buffer = bounce_buffer;
        write_result
    }

    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.flush_deferred()?;
        match &mut self.dsync {
            Some(dsync) => dsync.persist(&self.directory, self.is_direct, id, None),
            None => self.file(id)?.sync_data(),
        }
    }
}

impl Drop for FileDisk {
    /// Waits for the preparing threads, so that none writes into a directory that another process has locked since.
    fn drop(&mut self) {
        self.flags.is_cancelled.store(true, Ordering::Relaxed);
        for (_, handle) in std::mem::take(&mut self.prepare_threads) {
            // The result does not matter: an unfinished file was removed, and a finished one is a spare.
            drop(handle.join());
        }
    }
}

/// Frees the blocks of an unlinked file gradually. On a file system that discards freed blocks, freeing a whole segment would stall every
/// sync.
pub(crate) fn free_in_steps(file: File) -> io::Result<()> {
    for remaining_steps in (0..file.metadata()?.len().div_ceil(FREE_STEP_BYTES)).rev() {
        let started_at = Instant::now();
        file.set_len(remaining_steps * FREE_STEP_BYTES)?;
        thread::sleep((2 * started_at.elapsed()).min(FREE_PAUSE_MAX));
    }
    Ok(())
}

/// Creates a zero-filled file under a temporary name, then renames it.
fn prepare(directory: &Path, path: &Path, bytes: u64, is_direct: bool, flags: &PrepareFlags) -> io::Result<File> {
    // An attempt that cannot succeed would take the last free blocks from the engine and from the files that startup writes.
    if rustix::fs::statvfs(directory).is_ok_and(|stat| stat.f_blocks > 0 && stat.f_bavail.saturating_mul(stat.f_frsize) < bytes) {
        return Err(ErrorKind::StorageFull.into());
    }
    let temporary_path = path.with_extension("tmp");
    let create_result = write_zeros(&temporary_path, bytes, is_direct, flags)
        .and_then(|file| fs::rename(&temporary_path, path).map(|()| file))
        .and_then(|file| sync_directory(directory).map(|()| file));
    if create_result.is_err() {
        // Keep the first error. If the file cannot be removed, the next open removes it.
        drop(fs::remove_file(&temporary_path));
    }
    create_result
}

fn write_zeros(path: &Path, bytes: u64, is_direct: bool, flags: &PrepareFlags) -> io::Result<File> {
    let file = open_options(is_direct).create(true).truncate(true).open(path)?;
    btrfs::disable_copy_on_write(&file);
    let mut zeros = AlignedBuffer::default();
    zeros.resize(ZERO_STEP_BYTES.min(bytes) as usize);
    let mut offset = 0;
    while offset < bytes {
        if flags.is_cancelled.load(Ordering::Relaxed) {
            return Err(ErrorKind::Interrupted.into());
        }
        // If the file system cannot allocate the blocks, writing them either works or reports the cause.
        if flags.is_bulk_load.load(Ordering::Relaxed) && allocate_blocks(&file, offset, bytes - offset).is_ok() {
            break;
        }
        let len = ZERO_STEP_BYTES.min(bytes - offset);
        // With `O_DIRECT`, the write takes most of the time.
        let started_at = Instant::now();
        file.write_all_at(&zeros.as_slice()[..len as usize], offset)?;
        offset += len;
        let is_urgent = flags.is_urgent.load(Ordering::Relaxed);
        if !is_urgent || offset.is_multiple_of(URGENT_ZERO_STEP_BYTES) {
            file.sync_data()?;
            if !is_urgent {
                thread::sleep(started_at.elapsed().min(ZERO_PAUSE_MAX));
            }
        }
    }
    file.sync_all()?;
    Ok(file)
}

/// Extends a file with reserved blocks that read as zeros.
#[cfg(target_os = "linux")]
fn allocate_blocks(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), offset, bytes)?)
}

#[cfg(not(target_os = "linux"))]
fn allocate_blocks(_: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Replaces a copy-on-write segment, from an earlier release or a copied directory, with one that is overwritten in place. Without space
/// for that, the segment stays until the next open. The caller syncs the directory.
fn convert_copy_on_write_segment(path: &Path) -> io::Result<()> {
    let (mut segment, temporary_path) = (File::open(path)?, path.with_extension("tmp"));
    if !btrfs::is_copy_on_write(&segment) {
        return Ok(());
    }
    let convert_result = create_private_file(&temporary_path).and_then(|mut copy| {
        btrfs::disable_copy_on_write(&copy);
        // Between two `File`s, `io::copy` may share the blocks instead of writing them.
        io::copy(&mut segment as &mut dyn io::Read, &mut copy)?;
        copy.sync_all()?;
        fs::rename(&temporary_path, path)
    });
    convert_result.or_else(|error| {
        drop(fs::remove_file(&temporary_path));
        if is_out_of_space(&error) { Ok(()) } else { Err(error) }
    })
}

fn open_options(is_direct: bool) -> OpenOptions {
    let mut options = private_options();
    options.read(true).write(true);
    if is_direct {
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
fn supports_direct_io(path: &Path) -> bool {
    let mut block = AlignedBuffer::default();
    block.resize(BLOCK_BYTES);
    let is_supported = cfg!(target_os = "linux")
        && open_options(true)
            .create(true)
            .truncate(true)
            .open(path)
            .is_ok_and(|file| file.write_all_at(block.as_slice(), 0).is_ok() && file.read_exact_at(block.as_mut_slice(), 0).is_ok());
    // If this fails, the next open removes the file.
    drop(fs::remove_file(path));
    is_supported
}

fn is_aligned(bytes: &[u8]) -> bool {
    (bytes.as_ptr() as usize).is_multiple_of(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_of_a_bulk_load_reads_as_zeros_and_keeps_its_writes() {
        const SEGMENT_BYTES: usize = 4 * BLOCK_BYTES;
        let directory = tempfile::tempdir().expect("a temporary directory is created");
        let mut disk = FileDisk::open(directory.path()).expect("the directory opens");
        disk.flags.is_bulk_load.store(true, Ordering::Relaxed);
        disk.create(1, SEGMENT_BYTES as u64).expect("the segment is created");
        disk.write(1, BLOCK_BYTES as u64, &[7; BLOCK_BYTES]).expect("the write succeeds");
        disk.sync(1).expect("the sync succeeds");

        let mut expected = vec![0; SEGMENT_BYTES];
        expected[BLOCK_BYTES..2 * BLOCK_BYTES].fill(7);
        assert!(fs::read(disk.path(1)).expect("the segment is readable") == expected);
    }
}
