//! The engine's file, written in order and in small steps.
//!
//! redb writes one page at a time, in no order, and readers wait meanwhile. So its pages are only collected here. They go to the disk
//! sorted, neighbours in one write, when a commit is to be durable or many have come.
//!
//! If the disk got them in one piece, every other sync would wait behind it: those of this node's log, and those of other nodes on the same
//! disk. So the file is synced every [`STEP_BYTES`], and then left alone for as long as the sync took. If somebody waits for the commit,
//! such as a member that installs a snapshot, the steps are larger and it does not rest. Transactions stay as they are: one counts once its
//! header is written, after everything else.
//!
//! A page leaves memory when it is durable. After a failed write or sync nobody knows what the disk holds of the others, so the file is
//! never written again and all later pages stay in memory. redb is not told, because it would refuse reads too. The engine asks after each
//! commit ([`PacedFile::failure`]).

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
const STEP_BYTES: usize = 512 << 10;
/// The same if somebody waits.
const HURRIED_STEP_BYTES: usize = 1 << 20;
/// The longest pause.
const REST_MAX: Duration = Duration::from_millis(20);
/// From so many collected bytes on they are written in the background; the next transaction waits for that; even a single write does.
const COLLECTED_BYTES: usize = 4 << 20;
const COLLECTED_BYTES_AWAITED: usize = 24 << 20;
const COLLECTED_BYTES_MAX: usize = 64 << 20;

/// The file. See the [module](self).
#[derive(Debug, Clone)]
pub(super) struct PacedFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: FileBackend,
    collected: Mutex<Collected>,
    /// The same file, held while it changes.
    writing: Mutex<File>,
    /// Whether somebody waits.
    hurried: AtomicBool,
    /// Whether redb has asked for a longer file, and has written nothing since.
    grown: AtomicBool,
    /// Whether it was opened for reading alone, and whether that has ended.
    unchanging: bool,
    retired: AtomicBool,
    /// Whether a thread writes in the background.
    relieving: AtomicBool,
    /// The longest sync since it was asked for last, in nanoseconds; 0: there was none.
    slowest_ns: AtomicU64,
    failure: OnceLock<io::Error>,
}

#[derive(Debug)]
struct Collected {
    /// The pages that are not durable, by offset.
    pages: BTreeMap<u64, Arc<[u8]>>,
    /// The length that redb knows, and how much of that the file has.
    bytes: u64,
    file_bytes: u64,
}

impl PacedFile {
    /// It begins in a hurry.
    pub(super) fn new(file: File) -> Result<Self, DatabaseError> {
        Self::of(file, false)
    }

    /// A file that is neither written nor locked. What redb writes stays in memory.
    pub(super) fn unchanging(file: File) -> Result<Self, DatabaseError> {
        Self::of(file, true)
    }

    /// Lets all further reads of an unchanging file fail. redb reads its own tables when it closes, which may be damaged or gone.
    pub(super) fn retire(&self) {
        self.0.retired.store(self.0.unchanging, Ordering::Relaxed);
    }

    pub(super) fn is_unchanging(&self) -> bool {
        self.0.unchanging
    }

    fn is_written(&self) -> bool {
        !self.0.unchanging && self.failure().is_none()
    }

    fn locks(&self) -> Result<&FileBackend, BackendError> {
        if self.0.unchanging { Err(BackendError::Unsupported) } else { Ok(&self.0.file) }
    }

    fn of(file: File, unchanging: bool) -> Result<Self, DatabaseError> {
        let bytes = file.metadata()?.len();
        Ok(Self(Arc::new(Shared {
            file: FileBackend::new(file.try_clone()?)?,
            collected: Mutex::new(Collected { pages: BTreeMap::new(), bytes, file_bytes: bytes }),
            writing: Mutex::new(file),
            hurried: AtomicBool::new(true),
            grown: AtomicBool::new(false),
            unchanging,
            retired: AtomicBool::new(false),
            relieving: AtomicBool::new(false),
            slowest_ns: AtomicU64::new(0),
            failure: OnceLock::new(),
        })))
    }

    pub(super) fn hurry(&self, hurried: bool) {
        self.0.hurried.store(hurried, Ordering::Relaxed);
    }

    pub(super) fn slowest(&self) -> Option<Duration> {
        Some(self.0.slowest_ns.swap(0, Ordering::Relaxed)).filter(|ns| *ns > 0).map(Duration::from_nanos)
    }

    /// Why nothing becomes durable any more, if so.
    pub(super) fn failure(&self) -> Option<&io::Error> {
        self.0.failure.get()
    }

    /// Gives the file up. The first reason stays.
    pub(super) fn fail(&self, error: io::Error) {
        drop(self.0.failure.set(error));
    }

    /// Call it after each transaction: it has pages written if there are many.
    pub(super) fn relieve(&self) {
        let bytes = self.collected_bytes();
        if bytes >= COLLECTED_BYTES_AWAITED {
            self.write_down_to(COLLECTED_BYTES);
        } else if bytes >= COLLECTED_BYTES && self.failure().is_none() && !self.0.relieving.swap(true, Ordering::AcqRel) {
            let file = self.clone();
            let write = move || {
                file.write_down_to(STEP_BYTES);
                file.0.relieving.store(false, Ordering::Release);
            };
            if thread::Builder::new().name("engine-file".into()).spawn(write).is_err() {
                self.0.relieving.store(false, Ordering::Release);
            }
        }
    }

    fn collected_bytes(&self) -> usize {
        lock(&self.0.collected).pages.len() * PAGE_BYTES
    }

    /// Makes everything durable, or gives the file up.
    fn flush(&self) {
        self.write_down_to(0);
    }

    fn write_down_to(&self, left_bytes: usize) {
        let file = lock(&self.0.writing);
        while self.is_written() {
            let hurried = self.0.hurried.load(Ordering::Relaxed);
            match self.step(if hurried { HURRIED_STEP_BYTES } else { STEP_BYTES }, &file) {
                Err(error) => self.fail(error),
                Ok(_) if self.collected_bytes() <= left_bytes => return,
                Ok(_) if hurried => {}
                Ok(took) => thread::sleep(took.min(REST_MAX)),
            }
        }
    }

    /// Makes the length that redb knows durable, before any page that may speak of it.
    fn grow(&self) -> io::Result<()> {
        let Collected { bytes, file_bytes, .. } = *lock(&self.0.collected);
        if bytes > file_bytes {
            self.0.file.set_len(bytes)?;
            self.0.file.sync_data()?;
            lock(&self.0.collected).file_bytes = bytes;
        }
        Ok(())
    }

    /// Writes and syncs the first pages. Returns how long the sync took.
    fn step(&self, bytes: usize, file: &File) -> io::Result<Duration> {
        let pages: Vec<_> = lock(&self.0.collected).pages.iter().take(bytes / PAGE_BYTES).map(|(at, page)| (*at, page.clone())).collect();
        self.grow()?;
        for neighbours in pages.chunk_by(|(before, _), (at, _)| before + PAGE_BYTES as u64 == *at) {
            write_all_at(file, &mut neighbours.iter().map(|(_, page)| IoSlice::new(page)).collect::<Vec<_>>(), neighbours[0].0)?;
        }
        let began = Instant::now();
        self.0.file.sync_data()?;
        let took = began.elapsed();
        self.0.slowest_ns.fetch_max(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).max(1), Ordering::Relaxed);
        let mut collected = lock(&self.0.collected);
        for (at, page) in &pages {
            // A reader that needs room in redb's cache may have written the page again.
            if collected.pages.get(at).is_some_and(|present| Arc::ptr_eq(present, page)) {
                collected.pages.remove(at);
            }
        }
        Ok(took)
    }
}

impl StorageBackend for PacedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0.collected).bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let (collected, end) = (lock(&self.0.collected), offset.saturating_add(out.len() as u64));
        if end > collected.bytes || self.0.retired.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let newer: Vec<_> = collected.pages.range(page_of(offset)..end).map(|(at, page)| (*at, page.clone())).collect();
        let (in_file, beyond) = out.split_at_mut((collected.file_bytes.clamp(offset, end) - offset) as usize);
        drop(collected);
        if ((newer.len() * PAGE_BYTES) as u64) < end - page_of(offset) {
            self.0.file.read(offset, in_file)?;
            beyond.fill(0);
        }
        for (at, page) in newer {
            let (of_page, of_out) = overlap(at, offset..end);
            out[of_out].copy_from_slice(&page[of_page]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if len > self.len()? {
            lock(&self.0.collected).bytes = len;
            self.0.grown.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let _writing = lock(&self.0.writing);
        let shrinks = self.is_written() && len < lock(&self.0.collected).file_bytes;
        if shrinks && let Err(error) = self.0.file.set_len(len) {
            self.fail(error);
        }
        let mut collected = lock(&self.0.collected);
        drop(collected.pages.split_off(&len));
        (collected.bytes, collected.file_bytes) = (len, collected.file_bytes.min(len));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        // redb syncs a new length at once, and readers wait for that. A commit's syncs follow a write of the header.
        if !self.0.grown.swap(false, Ordering::Relaxed) {
            self.flush();
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.grown.store(false, Ordering::Relaxed);
        let (end, mut pages) = (offset + data.len() as u64, 0);
        for at in (page_of(offset)..end).step_by(PAGE_BYTES) {
            let (of_page, of_data) = overlap(at, offset..end);
            let page = if of_page.len() == PAGE_BYTES {
                Arc::from(&data[of_data])
            } else {
                let mut page = vec![0; PAGE_BYTES];
                self.read(at, &mut page)?;
                page[of_page].copy_from_slice(&data[of_data]);
                Arc::from(page)
            };
            let mut collected = lock(&self.0.collected);
            collected.pages.insert(at, page);
            pages = collected.pages.len();
        }
        if pages * PAGE_BYTES >= COLLECTED_BYTES_MAX {
            self.write_down_to(COLLECTED_BYTES_MAX - STEP_BYTES);
        }
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        self.flush();
        self.0.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.locks()?.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.locks()?.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.locks()?.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.locks()?.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.locks()?.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.locks()?.query_lock_range(start, end)
    }
}

/// No change can panic half-way, so a poisoned lock still guards a consistent state.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_all_at(file: &File, mut pages: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while !pages.is_empty() {
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, pages, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut pages, written);
        offset += written as u64;
    }
    Ok(())
}

fn page_of(offset: u64) -> u64 {
    offset - offset % PAGE_BYTES as u64
}

/// The bytes that a page and a span of the file share, counted from the start of each.
fn overlap(page: u64, span: Range<u64>) -> (Range<usize>, Range<usize>) {
    let (start, end) = (page.max(span.start), (page + PAGE_BYTES as u64).min(span.end));
    ((start - page) as usize..(end - page) as usize, (start - span.start) as usize..(end - span.start) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;
    use concur_core::Rng;

    #[test]
    fn reads_see_every_write_and_a_failed_file_never_changes() {
        let scratch = Scratch::new("paced");
        let path = scratch.path().join("file");
        let file = PacedFile::new(File::create_new(&path).expect("creates")).expect("a file");
        let (mut model, mut durable, mut rng) = (Vec::new(), Vec::new(), Rng::new(5));
        file.hurry(false);
        for round in 0..12 {
            if round == 6 {
                file.fail(io::ErrorKind::StorageFull.into());
            }
            model.resize(PAGE_BYTES * rng.between(200, 400) as usize, 0);
            file.set_len(model.len() as u64).expect("resizes");
            file.sync_data().expect("syncs");
            for byte in 1..100 {
                let [written, read] = [(); 2].map(|()| {
                    let start = rng.below(model.len() as u64) as usize;
                    start..model.len().min(start + rng.below(30_000) as usize)
                });
                model[written.clone()].fill(byte);
                file.write(written.start as u64, &model[written]).expect("writes");
                let mut found = vec![0xff; read.len()];
                file.read(read.start as u64, &mut found).expect("reads");
                assert!(found == model[read], "round {round}");
            }
            file.sync_data().expect("syncs");
            if round < 6 {
                durable.clone_from(&model);
            }
            assert!(std::fs::read(&path).expect("reads") == durable, "round {round}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn failed_sync_gives_the_file_up() {
        // This file takes every write and cannot make any durable.
        let file = PacedFile::new(File::options().read(true).write(true).open("/dev/null").expect("there is one")).expect("a file");
        file.write(0, &[1; PAGE_BYTES]).expect("is collected");
        assert!(file.failure().is_none());
        file.flush();
        assert!(file.failure().is_some());
        assert_eq!(lock(&file.0.collected).pages.len(), 1);
    }
}
