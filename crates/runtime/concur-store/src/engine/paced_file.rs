//! `PacedFile` is a redb backend that buffers pages and writes them in order, in small synced steps.
//!
//! redb writes one page at a time, in no particular order, and readers wait meanwhile. So its writes are only buffered here. The pages are
//! flushed in offset order, adjacent ones in a single write, when a commit must be durable or the buffer is large.
//!
//! One large flush would delay every other sync on the disk: those of this node's log, and those of other nodes. So the file is synced
//! every [`FLUSH_STEP_BYTES`], followed by a pause as long as the sync took. In *urgent* mode, such as while a member installs a snapshot, the
//! steps are larger and there are no pauses. Atomicity is unaffected: a transaction commits when its header is written, after all its other
//! pages.
//!
//! A page leaves the buffer once it is durable. After a failed write or sync, the on-disk state of the other pages is unknown, so the file
//! is never written again and all later pages stay in memory. The failure is hidden from redb, which would otherwise reject reads too. The
//! engine checks [`PacedFile::failure`] after each commit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};

const PAGE_BYTES: usize = 4096;
/// How many bytes are written before a sync.
const FLUSH_STEP_BYTES: usize = 512 << 10;
/// The step size in urgent mode.
const URGENT_FLUSH_STEP_BYTES: usize = 1 << 20;
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Buffer thresholds: start a background flush; block after each transaction; block even a single write.
const BACKGROUND_FLUSH_BYTES: usize = 4 << 20;
const BLOCKING_FLUSH_BYTES: usize = 24 << 20;
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// The engine's file. See the [module documentation](self).
#[derive(Debug, Clone)]
pub(super) struct PacedFile(Arc<SharedFile>);

#[derive(Debug)]
struct SharedFile {
    file: FileBackend,
    buffer: Mutex<PageBuffer>,
    /// The same file, locked while it is modified.
    write_lock: Mutex<File>,
    /// Whether to flush without pauses.
    is_urgent: AtomicBool,
    /// Whether redb has extended the file and written nothing since.
    was_just_extended: AtomicBool,
    /// Whether the file was opened read-only, and whether its reads have since been disabled.
    is_read_only: bool,
    are_reads_disabled: AtomicBool,
    /// Whether a background flush is running.
    is_flushing: AtomicBool,
    /// The longest sync since it was last taken, in nanoseconds; 0 if there was none.
    slowest_sync_ns: AtomicU64,
    failure: OnceLock<io::Error>,
    /// Whether the file's contents are being freed, so that reads may fail.
    is_discarded: AtomicBool,
}

#[derive(Debug)]
struct PageBuffer {
    /// The pages that are not durable, by offset.
    pages: BTreeMap<u64, Arc<[u8]>>,
    /// The length as redb sees it, and the length of the file on disk.
    logical_bytes: u64,
    file_bytes: u64,
}

impl PacedFile {
    /// The file starts in urgent mode.
    pub(super) fn new(file: File) -> Result<Self, DatabaseError> {
        Self::with_mode(file, false)
    }

    /// Wraps a file that is neither written nor locked. redb's writes stay in memory.
    pub(super) fn open_read_only(file: File) -> Result<Self, DatabaseError> {
        Self::with_mode(file, true)
    }

    /// Makes all further reads of a read-only file fail. redb reads its own tables on close, and they may be corrupt or overwritten.
    pub(super) fn disable_reads(&self) {
        self.0.are_reads_disabled.store(self.0.is_read_only, Ordering::Relaxed);
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.0.is_read_only
    }

    fn is_writable(&self) -> bool {
        !self.0.is_read_only && self.failure().is_none()
    }

    fn lock_backend(&self) -> Result<&FileBackend, BackendError> {
        if self.0.is_read_only { Err(BackendError::Unsupported) } else { Ok(&self.0.file) }
    }

    fn with_mode(file: File, is_read_only: bool) -> Result<Self, DatabaseError> {
        let logical_bytes = file.metadata()?.len();
        Ok(Self(Arc::new(SharedFile {
            file: FileBackend::new(file.try_clone()?),
            buffer: Mutex::new(PageBuffer { pages: BTreeMap::new(), logical_bytes, file_bytes: logical_bytes }),
            write_lock: Mutex::new(file),
            is_urgent: AtomicBool::new(true),
            was_just_extended: AtomicBool::new(false),
            is_read_only,
            are_reads_disabled: AtomicBool::new(false),
            is_flushing: AtomicBool::new(false),
            slowest_sync_ns: AtomicU64::new(0),
            failure: OnceLock::new(),
            is_discarded: AtomicBool::new(false),
        })))
    }

    pub(super) fn set_urgent(&self, is_urgent: bool) {
        self.0.is_urgent.store(is_urgent, Ordering::Relaxed);
    }

    pub(super) fn take_slowest_sync(&self) -> Option<Duration> {
        Some(self.0.slowest_sync_ns.swap(0, Ordering::Relaxed)).filter(|ns| *ns > 0).map(Duration::from_nanos)
    }

    /// The error that stopped all writes, if any.
    pub(super) fn failure(&self) -> Option<&io::Error> {
        self.0.failure.get()
    }

    /// Marks the file as failed. The first error is kept.
    pub(super) fn mark_failed(&self, error: io::Error) {
        drop(self.0.failure.set(error));
    }

    /// Flushes pages if the buffer is large. Call this after each transaction.
    pub(super) fn flush_if_needed(&self) {
        let buffered_bytes = self.buffered_bytes();
        if buffered_bytes >= BLOCKING_FLUSH_BYTES {
            self.flush_down_to(BACKGROUND_FLUSH_BYTES);
        } else if buffered_bytes >= BACKGROUND_FLUSH_BYTES && self.failure().is_none() && !self.0.is_flushing.swap(true, Ordering::AcqRel) {
            let file = self.clone();
            let flush_in_background = move || {
                file.flush_down_to(FLUSH_STEP_BYTES);
                file.0.is_flushing.store(false, Ordering::Release);
            };
            if thread::Builder::new().name("engine-file".into()).spawn(flush_in_background).is_err() {
                self.0.is_flushing.store(false, Ordering::Release);
            }
        }
    }

    /// Whether the background flush lags so far that more writes would soon block.
    pub(super) fn is_backlogged(&self) -> bool {
        self.buffered_bytes() >= 2 * BACKGROUND_FLUSH_BYTES
    }

    /// Drops all later writes, because the file is no longer needed.
    pub(super) fn stop_writing(&self) {
        self.mark_failed(io::Error::other("the file was replaced"));
    }

    /// Gradually frees the blocks of a file that has no name any more, even if it is still being read.
    pub(super) fn discard(&self) -> io::Result<()> {
        let file = lock(&self.0.write_lock).try_clone()?;
        if std::os::unix::fs::MetadataExt::nlink(&file.metadata()?) > 0 {
            return Ok(());
        }
        self.0.is_discarded.store(true, Ordering::SeqCst);
        crate::log::file_disk::free_in_steps(file)
    }

    pub(super) fn is_discarded(&self) -> bool {
        self.0.is_discarded.load(Ordering::SeqCst)
    }

    fn buffered_bytes(&self) -> usize {
        lock(&self.0.buffer).pages.len() * PAGE_BYTES
    }

    /// Makes all pages durable, or marks the file as failed.
    fn flush(&self) {
        self.flush_down_to(0);
    }

    fn flush_down_to(&self, target_bytes: usize) {
        let file = lock(&self.0.write_lock);
        while self.is_writable() {
            let is_urgent = self.0.is_urgent.load(Ordering::Relaxed);
            match self.flush_step(if is_urgent { URGENT_FLUSH_STEP_BYTES } else { FLUSH_STEP_BYTES }, &file) {
                Err(error) => self.mark_failed(error),
                Ok(_) if self.buffered_bytes() <= target_bytes => return,
                Ok(_) if is_urgent => {}
                Ok(elapsed) => thread::sleep(elapsed.min(PAUSE_MAX)),
            }
        }
    }

    /// Makes the logical length durable, before any page that may refer to it.
    fn extend_file(&self) -> io::Result<()> {
        let PageBuffer { logical_bytes, file_bytes, .. } = *lock(&self.0.buffer);
        if logical_bytes > file_bytes {
            self.0.file.set_len(logical_bytes)?;
            self.0.file.sync_data()?;
            lock(&self.0.buffer).file_bytes = logical_bytes;
        }
        Ok(())
    }

    /// Writes and syncs the first pages. Returns how long the sync took.
    fn flush_step(&self, bytes: usize, file: &File) -> io::Result<Duration> {
        let pages: Vec<_> =
            lock(&self.0.buffer).pages.iter().take(bytes / PAGE_BYTES).map(|(page_offset, page)| (*page_offset, page.clone())).collect();
        self.extend_file()?;
        for contiguous_pages in pages.chunk_by(|(previous_offset, _), (page_offset, _)| previous_offset + PAGE_BYTES as u64 == *page_offset)
        {
            write_all_at(
                file,
                &mut contiguous_pages.iter().map(|(_, page)| IoSlice::new(page)).collect::<Vec<_>>(),
                contiguous_pages[0].0,
            )?;
        }
        let started_at = Instant::now();
        self.0.file.sync_data()?;
        let elapsed = started_at.elapsed();
        self.0.slowest_sync_ns.fetch_max(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX).max(1), Ordering::Relaxed);
        let mut buffer = lock(&self.0.buffer);
        for (page_offset, page) in &pages {
            // A reader that evicts from redb's cache may have rewritten the page.
            if buffer.pages.get(page_offset).is_some_and(|current_page| Arc::ptr_eq(current_page, page)) {
                buffer.pages.remove(page_offset);
            }
        }
        Ok(elapsed)
    }
}

impl StorageBackend for PacedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(lock(&self.0.buffer).logical_bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let (buffer, end) = (lock(&self.0.buffer), offset.saturating_add(out.len() as u64));
        if end > buffer.logical_bytes || self.0.are_reads_disabled.load(Ordering::Relaxed) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let buffered_pages: Vec<_> =
            buffer.pages.range(page_start(offset)..end).map(|(page_offset, page)| (*page_offset, page.clone())).collect();
        let (file_bytes_out, padding_out) = out.split_at_mut((buffer.file_bytes.clamp(offset, end) - offset) as usize);
        drop(buffer);
        if ((buffered_pages.len() * PAGE_BYTES) as u64) < end - page_start(offset) {
            self.0.file.read(offset, file_bytes_out)?;
            padding_out.fill(0);
        }
        for (page_offset, page) in buffered_pages {
            let (page_range, out_range) = page_overlap(page_offset, offset..end);
            out[out_range].copy_from_slice(&page[page_range]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if len > self.len()? {
            lock(&self.0.buffer).logical_bytes = len;
            self.0.was_just_extended.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let _write_guard = lock(&self.0.write_lock);
        let is_shrinking = self.is_writable() && len < lock(&self.0.buffer).file_bytes;
        if is_shrinking && let Err(error) = self.0.file.set_len(len) {
            self.mark_failed(error.into());
        }
        let mut buffer = lock(&self.0.buffer);
        drop(buffer.pages.split_off(&len));
        (buffer.logical_bytes, buffer.file_bytes) = (len, buffer.file_bytes.min(len));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        // redb syncs right after extending the file, and readers wait for that, so skip it. A commit's syncs always follow a header write.
        if !self.0.was_just_extended.swap(false, Ordering::Relaxed) {
            self.flush();
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.was_just_extended.store(false, Ordering::Relaxed);
        let (end, mut page_count) = (offset + data.len() as u64, 0);
        for page_offset in (page_start(offset)..end).step_by(PAGE_BYTES) {
            let (page_range, data_range) = page_overlap(page_offset, offset..end);
            let page = if page_range.len() == PAGE_BYTES {
                Arc::from(&data[data_range])
            } else {
                let mut page = vec![0; PAGE_BYTES];
                self.read(page_offset, &mut page)?;
                page[page_range].copy_from_slice(&data[data_range]);
                Arc::from(page)
            };
            let mut buffer = lock(&self.0.buffer);
            buffer.pages.insert(page_offset, page);
            page_count = buffer.pages.len();
        }
        if page_count * PAGE_BYTES >= BUFFERED_BYTES_MAX {
            self.flush_down_to(BUFFERED_BYTES_MAX - FLUSH_STEP_BYTES);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.flush();
        self.0.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.lock_backend()?.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.lock_backend()?.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.lock_backend()?.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.lock_backend()?.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.lock_backend()?.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.lock_backend()?.query_lock_range(start, end)
    }
}

/// No change can panic half-way, so a poisoned lock still guards a consistent state.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_all_at(file: &File, mut pages: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while !pages.is_empty() {
        let written_bytes = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, pages, offset))?;
        if written_bytes == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut pages, written_bytes);
        offset += written_bytes as u64;
    }
    Ok(())
}

fn page_start(offset: u64) -> u64 {
    offset - offset % PAGE_BYTES as u64
}

/// The intersection of a page and a span of the file, as offsets into each.
fn page_overlap(page: u64, span: Range<u64>) -> (Range<usize>, Range<usize>) {
    let (start, end) = (page.max(span.start), (page + PAGE_BYTES as u64).min(span.end));
    ((start - page) as usize..(end - page) as usize, (start - span.start) as usize..(end - span.start) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::Rng;

    #[test]
    fn reads_see_every_write_and_a_failed_file_never_changes() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let file = PacedFile::new(File::create_new(&path).expect("the path can be created")).expect("the file opens");
        let (mut model, mut durable_contents, mut rng) = (Vec::new(), Vec::new(), Rng::new(5));
        file.set_urgent(false);
        for round in 0..12 {
            if round == 6 {
                file.mark_failed(io::ErrorKind::StorageFull.into());
            }
            model.resize(PAGE_BYTES * rng.between(200, 400) as usize, 0);
            file.set_len(model.len() as u64).expect("the file is resized");
            file.sync_data().expect("the sync succeeds");
            for byte in 1..100 {
                let [write_range, read_range] = [(); 2].map(|()| {
                    let start = rng.below(model.len() as u64) as usize;
                    start..model.len().min(start + rng.below(30_000) as usize)
                });
                model[write_range.clone()].fill(byte);
                file.write(write_range.start as u64, &model[write_range]).expect("the write succeeds");
                let mut actual_bytes = vec![0xff; read_range.len()];
                file.read(read_range.start as u64, &mut actual_bytes).expect("the read succeeds");
                assert!(actual_bytes == model[read_range], "round {round}");
            }
            file.sync_data().expect("the sync succeeds");
            if round < 6 {
                durable_contents.clone_from(&model);
            }
            assert!(std::fs::read(&path).expect("the read succeeds") == durable_contents, "round {round}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn failed_sync_marks_the_file_as_failed() {
        // `/dev/null` accepts writes but fails to sync.
        let file =
            PacedFile::new(File::options().read(true).write(true).open("/dev/null").expect("/dev/null exists")).expect("the file opens");
        file.write(0, &[1; PAGE_BYTES]).expect("the write is buffered");
        assert!(file.failure().is_none());
        file.flush();
        assert!(file.failure().is_some());
        assert_eq!(lock(&file.0.buffer).pages.len(), 1);
    }
}
