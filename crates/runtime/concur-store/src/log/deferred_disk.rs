//! `DeferredDisk` lets another thread perform the log's writes and syncs.
//!
//! It queues the operations that change a disk, and reports success at once. The owner takes them as a [`DiskBatch`], which carries the
//! disk with it, runs the batch anywhere, and returns it. The disk sees the same operations in the same order as without this layer, so a
//! crash leaves a state that recovery already handles.
//!
//! **A position that [`Log::sync`](super::Log::sync) returns is durable only once the batch has run.** Until the batch is returned, the
//! log may buffer records, but must not write or sync.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::disk::{AlignedBuffer, Disk};
use super::error::LogError;
use super::{IDLE_BUFFER_BYTES_MAX, RETAINED_BUFFER_BYTES_MAX};

/// A [`Disk`] that can queue its operations. See the [module documentation](self).
#[derive(Debug)]
pub struct DeferredDisk<D> {
    /// `None` while the owner has taken the batch.
    batch: Option<DiskBatch<D>>,
    is_deferring: bool,
    /// The last preparation failed. Waits are then not deferred, or the log would retry a full disk forever without reporting it.
    has_failed_preparation: bool,
}

/// A disk, and the operations that are queued for it.
#[derive(Debug)]
pub struct DiskBatch<D> {
    disk: D,
    operations: Vec<Operation>,
    /// The content of the queued writes.
    bytes: AlignedBuffer,
    /// The result of a wait for a spare segment, until the log asks for it.
    awaited_spare: Option<(u64, io::Result<bool>)>,
}

#[derive(Debug)]
enum Operation {
    Write { id: u64, offset: u64, content: Range<usize> },
    Sync(u64),
    Rename { from: u64, to: u64 },
    Remove(u64),
    RecordNewest(u64),
    AwaitSpare(u64),
}

impl<D: Disk> DeferredDisk<D> {
    /// Wraps a disk. Operations pass through until [`start_deferring`](Self::start_deferring), so that the log can be opened.
    pub fn new(disk: D) -> Self {
        let batch = DiskBatch { disk, operations: Vec::new(), bytes: AlignedBuffer::default(), awaited_spare: None };
        Self { batch: Some(batch), is_deferring: false, has_failed_preparation: false }
    }

    /// Queues all later operations.
    pub fn start_deferring(&mut self) {
        self.is_deferring = true;
    }

    /// Whether the queued operations end with a wait for a spare segment. The log reports that as [`LogError::Full`], and the write must be
    /// retried after the batch.
    pub fn is_awaiting_spare(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| matches!(batch.operations.last(), Some(Operation::AwaitSpare(_))))
    }

    /// Takes the queued operations, if there are any.
    pub fn take_batch(&mut self) -> Option<DiskBatch<D>> {
        self.batch.take_if(|batch| !batch.operations.is_empty())
    }

    /// Returns the disk after its batch has run.
    pub fn return_batch(&mut self, batch: DiskBatch<D>) {
        self.batch = Some(batch);
    }

    /// Frees a large write buffer, unless a queued write needs it. Call this when idle.
    pub fn free_idle_buffer(&mut self) {
        if let Some(batch) = &mut self.batch
            && batch.bytes.is_empty()
            && batch.bytes.capacity() > IDLE_BUFFER_BYTES_MAX
        {
            batch.bytes = AlignedBuffer::default();
        }
    }

    fn batch(&self) -> io::Result<&DiskBatch<D>> {
        self.batch.as_ref().ok_or_else(busy_error)
    }

    fn batch_mut(&mut self) -> io::Result<&mut DiskBatch<D>> {
        self.batch.as_mut().ok_or_else(busy_error)
    }

    fn submit(&mut self, operation: Operation) -> io::Result<()> {
        match (self.is_deferring, self.batch_mut()?) {
            (true, batch) => batch.operations.push(operation),
            (false, batch) => batch.perform(&operation)?,
        }
        Ok(())
    }
}

fn busy_error() -> io::Error {
    io::Error::other("the previous batch of disk operations is still running")
}

impl<D: Disk> DiskBatch<D> {
    /// Performs the operations, and returns the duration of the last sync. `on_operation` is told before each one whether it is a single
    /// I/O, as opposed to a wait for a whole segment to be written. After an error, the log must not be used again.
    pub fn run(&mut self, mut on_operation: impl FnMut(bool)) -> Result<Duration, LogError> {
        let (mut operations, mut sync_time) = (std::mem::take(&mut self.operations), Duration::ZERO);
        for operation in operations.drain(..) {
            on_operation(!matches!(operation, Operation::AwaitSpare(_)));
            let sync_started_at = matches!(operation, Operation::Sync(_)).then(Instant::now);
            self.perform(&operation).map_err(|error| operation.error(&error))?;
            sync_time = sync_started_at.map_or(sync_time, |started_at| started_at.elapsed());
        }
        self.operations = operations;
        match self.bytes.capacity() > RETAINED_BUFFER_BYTES_MAX {
            true => self.bytes = AlignedBuffer::default(),
            false => self.bytes.resize(0),
        }
        Ok(sync_time)
    }

    fn perform(&mut self, operation: &Operation) -> io::Result<()> {
        match *operation {
            Operation::Write { id, offset, ref content } => self.disk.write(id, offset, &self.bytes.as_slice()[content.clone()]),
            Operation::Sync(id) => self.disk.sync(id),
            Operation::Rename { from, to } => self.disk.rename(from, to),
            Operation::Remove(id) => self.disk.remove(id),
            Operation::RecordNewest(id) => self.disk.record_newest(id),
            Operation::AwaitSpare(id) => {
                self.awaited_spare = Some((id, self.disk.poll_ready(id, true)));
                Ok(())
            }
        }
    }
}

impl Operation {
    fn error(&self, error: &io::Error) -> LogError {
        let (name, segment) = match *self {
            Self::Write { id, .. } => ("write", id),
            Self::Sync(id) => ("sync", id),
            Self::Rename { from, .. } => ("rename", from),
            Self::Remove(id) => ("remove", id),
            Self::RecordNewest(id) => ("begin", id),
            Self::AwaitSpare(id) => ("create", id),
        };
        LogError::io(name, segment, error)
    }
}

impl<D: Disk> Disk for DeferredDisk<D> {
    fn list(&self) -> io::Result<Vec<u64>> {
        self.batch()?.disk.list()
    }

    fn create(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        self.batch_mut()?.disk.create(id, bytes)
    }

    /// Not queued: no queued operation refers to a segment that is still to be created.
    fn prepare(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        self.batch_mut()?.disk.prepare(id, bytes)
    }

    fn poll_ready(&mut self, id: u64, should_wait: bool) -> io::Result<bool> {
        let defers_wait = should_wait && self.is_deferring && !self.has_failed_preparation;
        let batch = self.batch_mut()?;
        let result = match batch.awaited_spare.take_if(|(awaited_id, _)| *awaited_id == id) {
            Some((_, result)) => result,
            None => batch.disk.poll_ready(id, should_wait && !defers_wait),
        };
        match result {
            Ok(false) if defers_wait => batch.operations.push(Operation::AwaitSpare(id)),
            Ok(false) => {}
            Ok(true) | Err(_) => self.has_failed_preparation = result.is_err(),
        }
        result
    }

    fn rename(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.submit(Operation::Rename { from, to })
    }

    fn remove(&mut self, id: u64) -> io::Result<()> {
        self.submit(Operation::Remove(id))
    }

    fn record_newest(&mut self, id: u64) -> io::Result<()> {
        self.submit(Operation::RecordNewest(id))
    }

    fn recorded_newest(&self) -> io::Result<Option<u64>> {
        self.batch()?.disk.recorded_newest()
    }

    /// Does not see queued writes. The log reads only while it opens.
    fn read(&mut self, id: u64, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.batch_mut()?.disk.read(id, offset, buffer)
    }

    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !self.is_deferring {
            return self.batch_mut()?.disk.write(id, offset, bytes);
        }
        let buffer = &mut self.batch_mut()?.bytes;
        let content = buffer.len()..buffer.len() + bytes.len();
        buffer.extend_from_slice(bytes);
        self.submit(Operation::Write { id, offset, content })
    }

    fn write_buffer(&mut self, id: u64, offset: u64, buffer: &mut AlignedBuffer) -> io::Result<()> {
        if !self.is_deferring || !self.batch()?.bytes.is_empty() {
            return self.write(id, offset, buffer.as_slice());
        }
        let content = 0..buffer.len();
        std::mem::swap(&mut self.batch_mut()?.bytes, buffer);
        self.submit(Operation::Write { id, offset, content })
    }

    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.submit(Operation::Sync(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{BLOCK_BYTES, GroupId, Log, LogOptions, MemDisk};

    const GROUP: GroupId = GroupId(7);

    fn options() -> LogOptions {
        LogOptions { segment_bytes: 4 * BLOCK_BYTES as u64, spare_count: 1, ..LogOptions::default() }
    }

    fn open<D: Disk>(disk: D) -> Log<DeferredDisk<D>> {
        let (mut log, _) = Log::open(DeferredDisk::new(disk), options()).unwrap();
        log.disk_mut().start_deferring();
        log
    }

    fn run_batch<D: Disk>(log: &mut Log<DeferredDisk<D>>) -> Result<(), LogError> {
        let mut batch = log.disk_mut().take_batch().unwrap();
        let result = batch.run(|_| {});
        log.disk_mut().return_batch(batch);
        result.map(drop)
    }

    #[test]
    fn crash_at_any_operation_keeps_the_records_of_completed_batches() {
        let record = |number: u8| vec![number; 5000];
        for operation_count in 0..150 {
            let (mut log, mut durable_count) = (open(MemDisk::default()), 0);
            log.disk_mut().batch_mut().unwrap().disk.kill_after(operation_count);
            for number in 0..u8::MAX {
                match number % 5 {
                    4 => log.checkpoint(GROUP, [record(number)]),
                    _ => log.append(GROUP, &record(number)),
                }
                if log.write().and_then(|_| log.sync()).and_then(|_| run_batch(&mut log)).is_err() {
                    break;
                }
                durable_count = number + 1;
            }
            let mut disk = log.into_disk().batch.unwrap().disk;
            disk.crash(|bound| operation_count % bound);
            let records = Log::open(disk, options()).unwrap().1.groups.remove(&GROUP).unwrap_or_default();
            let recovered_count = records.last().map_or(0, |record| record[0] + 1);
            assert!((durable_count..=durable_count + 1).contains(&recovered_count), "crash after {operation_count} operations");
        }
    }

    #[test]
    fn log_cannot_write_while_a_batch_is_running() {
        let mut log = open(MemDisk::default());
        log.append(GROUP, b"first");
        log.write().unwrap();
        let _batch = log.disk_mut().take_batch().unwrap();
        log.append(GROUP, b"second");
        assert!(log.write().unwrap_err().to_string().contains("still running"));
    }

    #[test]
    fn large_buffer_is_freed_only_after_its_write() {
        let (mut disk, content) = (DeferredDisk::new(MemDisk::default()), vec![7; 2 * IDLE_BUFFER_BYTES_MAX]);
        disk.create(1, content.len() as u64).unwrap();
        disk.start_deferring();
        disk.write(1, 0, &content).unwrap();
        disk.free_idle_buffer();
        disk.batch_mut().unwrap().run(|_| {}).unwrap();
        let mut stored = vec![0; content.len()];
        disk.read(1, 0, &mut stored).unwrap();
        assert!(stored == content);
        disk.free_idle_buffer();
        assert_eq!(disk.batch().unwrap().bytes.capacity(), 0);
    }

    /// A disk whose segments are created only when somebody waits for them.
    #[derive(Default)]
    struct LazyDisk {
        disk: MemDisk,
        segment_bytes: u64,
    }

    impl Disk for LazyDisk {
        fn prepare(&mut self, _: u64, bytes: u64) -> io::Result<()> {
            self.segment_bytes = bytes;
            Ok(())
        }

        fn poll_ready(&mut self, id: u64, should_wait: bool) -> io::Result<bool> {
            if should_wait { self.disk.create(id, self.segment_bytes).map(|()| true) } else { Ok(false) }
        }

        fn list(&self) -> io::Result<Vec<u64>> {
            self.disk.list()
        }

        fn create(&mut self, id: u64, bytes: u64) -> io::Result<()> {
            self.disk.create(id, bytes)
        }

        fn rename(&mut self, from: u64, to: u64) -> io::Result<()> {
            self.disk.rename(from, to)
        }

        fn remove(&mut self, id: u64) -> io::Result<()> {
            self.disk.remove(id)
        }

        fn read(&mut self, id: u64, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
            self.disk.read(id, offset, buffer)
        }

        fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
            self.disk.write(id, offset, bytes)
        }

        fn sync(&mut self, id: u64) -> io::Result<()> {
            self.disk.sync(id)
        }
    }

    #[test]
    fn wait_for_a_spare_is_deferred_once_and_a_full_disk_is_then_reported() {
        for has_space in [true, false] {
            let mut log = open(LazyDisk::default());
            let disk = &mut log.disk_mut().batch_mut().unwrap().disk.disk;
            disk.set_capacity_bytes(if has_space { u64::MAX } else { disk.used_bytes() });
            log.append(GROUP, &[1; 3 * BLOCK_BYTES]);
            assert!(matches!(log.write(), Err(LogError::Full { .. })) && log.disk().is_awaiting_spare() && !log.is_full());
            run_batch(&mut log).unwrap();
            assert_eq!((log.write().is_ok(), log.is_full(), log.disk().is_awaiting_spare()), (has_space, !has_space, false));
        }
    }
}
