//! The `Disk` abstraction under the log, and the aligned buffer that the log writes from.
//!
//! A disk is a flat directory of numbered, fixed-size segments. The log gives the numbers their meaning; the disk only stores bytes. There
//! are two implementations: [`FileDisk`](super::FileDisk) stores segments in files, and [`MemDisk`](super::MemDisk) in memory, where tests
//! can inject crashes and corruption. This layer does no caching, verification or retries.

use std::io;

/// The unit of every read and write: devices and page caches write it whole, and `O_DIRECT` requires it.
pub const BLOCK_BYTES: usize = 4096;

/// A flat directory of fixed-size segments. Offsets and lengths are multiples of [`BLOCK_BYTES`].
///
/// Errors are the operating system's. A full disk is [`io::ErrorKind::StorageFull`], and a read past the end of a segment
/// [`io::ErrorKind::UnexpectedEof`].
pub trait Disk {
    /// The numbers of all segments, in any order.
    fn list(&self) -> io::Result<Vec<u64>>;

    /// Creates a segment of zeros. Its size, its content and its directory entry are durable when this returns.
    fn create(&mut self, id: u64, bytes: u64) -> io::Result<()>;

    /// Starts creating a segment, and may return before it exists. The default implementation creates it synchronously.
    fn prepare(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        self.create(id, bytes)
    }

    /// Whether a prepared segment exists; with `should_wait`, blocks until it does. An error means that the preparation failed and left
    /// nothing behind.
    fn poll_ready(&mut self, _id: u64, _should_wait: bool) -> io::Result<bool> {
        Ok(true)
    }

    /// Gives a segment another number and keeps its content. Atomic, and durable when this returns.
    fn rename(&mut self, from: u64, to: u64) -> io::Result<()>;

    /// Removes a segment. Durable when this returns.
    fn remove(&mut self, id: u64) -> io::Result<()>;

    /// Records the number of the newest segment, durably and separately from all segments, so that its loss can be detected. The default
    /// implementation does nothing.
    fn record_newest(&mut self, _id: u64) -> io::Result<()> {
        Ok(())
    }

    /// The last number passed to [`record_newest`](Disk::record_newest); `None` if unknown.
    fn recorded_newest(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Fills `buffer` from `offset`.
    fn read(&mut self, id: u64, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`. Durable only after [`sync`](Disk::sync); until then a power loss keeps any subset of the sectors.
    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Like [`write`](Disk::write), but the disk may exchange the buffer for an empty one instead of copying it.
    fn write_buffer(&mut self, id: u64, offset: u64, buffer: &mut AlignedBuffer) -> io::Result<()> {
        self.write(id, offset, buffer.as_slice())
    }

    /// Makes everything written to this segment durable.
    fn sync(&mut self, id: u64) -> io::Result<()>;
}

/// A buffer aligned to [`BLOCK_BYTES`], so that a disk can pass it to the device without copying.
#[derive(Debug, Default)]
pub struct AlignedBuffer {
    /// The allocation, one block larger than the capacity.
    storage: Vec<u8>,
    /// Where the aligned bytes begin.
    start: usize,
    /// The length of the content.
    len: usize,
    /// All bytes from this offset on are zero, so padding need not be cleared again.
    dirty_len: usize,
}

impl AlignedBuffer {
    /// The bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.storage[self.start..self.start + self.len]
    }

    /// The bytes, mutable.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        self.dirty_len = self.dirty_len.max(self.len);
        &mut self.storage[self.start..self.start + self.len]
    }

    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many bytes fit without another allocation.
    pub fn capacity(&self) -> usize {
        self.storage.len().saturating_sub(BLOCK_BYTES)
    }

    /// Appends bytes.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let offset = self.len;
        self.grow(offset + bytes.len());
        self.len += bytes.len();
        self.as_mut_slice()[offset..].copy_from_slice(bytes);
    }

    /// Shortens the buffer to `len` bytes, or extends it with zeros.
    pub fn resize(&mut self, len: usize) {
        let old_len = self.len;
        self.grow(len);
        self.len = len;
        let dirty_end = self.dirty_len.min(len);
        if dirty_end > old_len {
            self.storage[self.start + old_len..self.start + dirty_end].fill(0);
        }
    }

    fn grow(&mut self, needed_bytes: usize) {
        if needed_bytes <= self.capacity() {
            return;
        }
        let capacity = needed_bytes.max(self.capacity() * 2).next_multiple_of(BLOCK_BYTES);
        let storage = vec![0; capacity + BLOCK_BYTES];
        // In practice `align_offset` always succeeds for bytes. If it does not, an unaligned buffer only costs a copy.
        let start = match storage.as_ptr().align_offset(BLOCK_BYTES) {
            offset if offset < BLOCK_BYTES => offset,
            _ => 0,
        };
        let old_buffer = std::mem::replace(self, AlignedBuffer { storage, start, len: self.len, dirty_len: 0 });
        self.as_mut_slice().copy_from_slice(old_buffer.as_slice());
    }
}
