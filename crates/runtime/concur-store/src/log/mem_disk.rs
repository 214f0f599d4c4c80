//! `MemDisk` is an in-memory disk with fault injection: power loss, process death, a full disk, and lost or misdirected writes.
//!
//! Unsynced writes are tracked individually. For each 512-byte sector, a [crash](MemDisk::crash) keeps any one of the versions written
//! since the last sync, or none, as the caller chooses. After a failed sync the sectors stay readable, but no later sync makes them
//! durable; real kernels behave the same way. The disk is deterministic: the caller makes all choices.
//!
//! Renaming and removing segments is durable at once, as [`Disk`] requires. The disk has no notion of time; a simulator adds delays.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use super::disk::{BLOCK_BYTES, Disk};

/// The unit that a device writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// An in-memory [`Disk`] with fault injection. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct MemDisk {
    segments: BTreeMap<u64, Segment>,
    /// How many segments were created.
    created_segment_count: u64,
    newest_segment: Option<u64>,
    capacity_bytes: u64,
    /// The number of mutating operations, including failed ones.
    operation_count: u64,
    /// The operation at which the process dies.
    kill_at_operation: Option<u64>,
    write_fault: Option<WriteFault>,
    should_fail_next_sync: bool,
    /// A shadow copy of the disk without silent write faults. It exists from the first such fault until a test chooses one of the two.
    fault_free_copy: Option<Box<MemDisk>>,
    /// The buffers of synced writes, for reuse.
    buffer_pool: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
struct Segment {
    /// Its size in bytes.
    size_bytes: u64,
    /// The durable content of each block, without trailing zero sectors. Most of a log's blocks are padding, and a simulation has thousands
    /// of them.
    durable_blocks: Vec<Vec<u8>>,
    /// The writes since the last sync, oldest first.
    cached_writes: Vec<CachedWrite>,
}

/// The sectors of one block that one write covers.
#[derive(Clone, Debug)]
struct CachedWrite {
    /// The first sector, and how many there are.
    first_sector: usize,
    sector_count: usize,
    /// Their content, without trailing zero sectors.
    bytes: Vec<u8>,
    /// Whether a sync has failed since, so that no sync will persist this write. It then covers a single sector.
    is_abandoned: bool,
}

const ZERO_SECTOR: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];
const BLOCK_SECTORS: usize = BLOCK_BYTES / SECTOR_BYTES;

/// The bytes up to the last sector that is not all zeros.
fn trim_zero_sectors(sectors: &[u8]) -> &[u8] {
    let last = sectors.as_chunks::<SECTOR_BYTES>().0.iter().rposition(|sector| *sector != ZERO_SECTOR);
    &sectors[..last.map_or(0, |last| (last + 1) * SECTOR_BYTES)]
}

impl CachedWrite {
    fn sectors(&self) -> std::ops::Range<usize> {
        self.first_sector..self.first_sector + self.sector_count
    }

    fn sector(&self, index: usize) -> &[u8] {
        let byte_offset = (index - self.first_sector) * SECTOR_BYTES;
        self.bytes.get(byte_offset..byte_offset + SECTOR_BYTES).unwrap_or(&ZERO_SECTOR)
    }
}

impl Segment {
    fn empty(size_bytes: u64) -> Self {
        Segment { size_bytes, durable_blocks: vec![Vec::new(); (size_bytes as usize).div_ceil(BLOCK_BYTES)], cached_writes: Vec::new() }
    }

    /// Persists all writes that no failed sync has abandoned. Their buffers go to `buffer_pool`.
    fn sync(&mut self, buffer_pool: &mut Vec<Vec<u8>>) {
        let Segment { durable_blocks, cached_writes, .. } = self;
        for write in cached_writes.iter_mut().filter(|write| !write.is_abandoned) {
            if write.sector_count == BLOCK_SECTORS {
                std::mem::swap(&mut durable_blocks[write.first_sector / BLOCK_SECTORS], &mut write.bytes);
                continue;
            }
            for index in write.sectors() {
                persist_sector(durable_blocks, index, write.sector(index));
            }
        }
        if cached_writes.iter().any(|write| write.is_abandoned) {
            // A sector that was written again after the failed sync is durable like any other.
            let synced_sectors: Vec<_> = cached_writes.iter().filter(|write| !write.is_abandoned).map(CachedWrite::sectors).collect();
            cached_writes.retain(|write| write.is_abandoned && !synced_sectors.iter().any(|sectors| sectors.contains(&write.first_sector)));
        } else {
            buffer_pool.extend(cached_writes.drain(..).map(|write| write.bytes));
            buffer_pool.truncate(POOLED_BUFFERS_MAX);
        }
    }

    /// Abandons all unsynced writes. They stay readable, sector by sector.
    fn abandon_writes(&mut self) {
        let writes = std::mem::take(&mut self.cached_writes);
        let sector = |write: &CachedWrite, index| CachedWrite {
            first_sector: index,
            sector_count: 1,
            bytes: write.sector(index).to_vec(),
            is_abandoned: true,
        };
        self.cached_writes = writes.iter().flat_map(|write| write.sectors().map(move |index| sector(write, index))).collect();
    }
}

/// Makes one sector durable.
fn persist_sector(durable_blocks: &mut [Vec<u8>], index: usize, sector: &[u8]) {
    let (block, byte_offset) = (&mut durable_blocks[index / BLOCK_SECTORS], index % BLOCK_SECTORS * SECTOR_BYTES);
    if block.len() < byte_offset + SECTOR_BYTES {
        block.resize(byte_offset + SECTOR_BYTES, 0);
    }
    block[byte_offset..byte_offset + SECTOR_BYTES].copy_from_slice(sector);
}

/// The maximum number of pooled buffers.
const POOLED_BUFFERS_MAX: usize = 16;

/// A fault for the next write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFault {
    /// Writes this many bytes, rounded down to sectors, and fails.
    Short {
        /// Bytes written.
        bytes: u64,
    },
    /// Writes nothing and reports success.
    Lost,
    /// Writes to another location and reports success.
    Misdirected {
        /// The segment that is overwritten, if it exists.
        segment: u64,
        /// The offset in that segment. Bytes beyond its end are dropped.
        offset: u64,
    },
}

impl WriteFault {
    /// Whether the fault makes the disk acknowledge a write at this location without performing it.
    fn is_silent(self, id: u64, offset: u64) -> bool {
        match self {
            WriteFault::Short { .. } => false,
            WriteFault::Lost => true,
            WriteFault::Misdirected { segment, offset: target_offset } => (segment, target_offset) != (id, offset),
        }
    }
}

impl Default for MemDisk {
    fn default() -> Self {
        MemDisk {
            created_segment_count: 0,
            segments: BTreeMap::new(),
            newest_segment: None,
            capacity_bytes: u64::MAX,
            operation_count: 0,
            kill_at_operation: None,
            write_fault: None,
            should_fail_next_sync: false,
            fault_free_copy: None,
            buffer_pool: Vec::new(),
        }
    }
}

impl MemDisk {
    /// Simulates a power loss. For every sector with unsynced writes, `choose(n)` returns a number below `n`: 0 loses all the writes, and
    /// the other numbers select the version to keep, oldest first.
    pub fn crash(&mut self, mut choose: impl FnMut(u64) -> u64) {
        if let Some(shadow_copy) = &mut self.fault_free_copy {
            shadow_copy.lose_power(&mut choose);
        }
        self.lose_power(&mut choose);
    }

    fn lose_power(&mut self, choose: &mut dyn FnMut(u64) -> u64) {
        for segment in self.segments.values_mut() {
            let cached_writes = std::mem::take(&mut segment.cached_writes);
            let mut versions: Vec<(usize, usize)> = cached_writes
                .iter()
                .enumerate()
                .flat_map(|(write_index, write)| write.sectors().map(move |index| (index, write_index)))
                .collect();
            versions.sort_unstable();
            for versions in versions.chunk_by(|a, b| a.0 == b.0) {
                let choice = choose(versions.len() as u64 + 1) as usize;
                if let Some(&(index, write_index)) = choice.checked_sub(1).and_then(|version| versions.get(version)) {
                    persist_sector(&mut segment.durable_blocks, index, cached_writes[write_index].sector(index));
                }
            }
        }
        self.restart();
    }

    /// Simulates a process restart without a power loss: the cache survives, and pending faults are cancelled.
    pub fn restart(&mut self) {
        self.kill_at_operation = None;
        self.write_fault = None;
        self.should_fail_next_sync = false;
        self.apply_to_shadow_copy(Self::restart);
    }

    /// Whether a write was silently lost or misdirected, and a test can still undo that.
    pub fn has_silent_fault(&self) -> bool {
        self.fault_free_copy.is_some()
    }

    /// Replaces the disk with its fault-free shadow copy, which has received every operation since the first silent fault.
    pub fn undo_silent_faults(&mut self) {
        if let Some(shadow_copy) = self.fault_free_copy.take() {
            *self = *shadow_copy;
        }
    }

    /// Makes the silent faults permanent by dropping the shadow copy.
    pub fn commit_silent_faults(&mut self) {
        self.fault_free_copy = None;
    }

    /// Repeats an operation on the shadow copy. Its result is the same, so it is ignored.
    fn apply_to_shadow_copy<T>(&mut self, operation: impl FnOnce(&mut MemDisk) -> T) {
        if let Some(shadow_copy) = &mut self.fault_free_copy {
            operation(shadow_copy);
        }
    }

    /// Kills the process after `operations` more mutating operations (0 kills it at the next one). Every later call fails, and a write that
    /// is interrupted is half done.
    pub fn kill_after(&mut self, operations: u64) {
        self.kill_at_operation = Some(self.operation_count + operations);
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.kill_after(operations));
    }

    /// The number of mutating operations so far.
    pub fn operation_count(&self) -> u64 {
        self.operation_count
    }

    /// Limits the total size of all segments.
    pub fn set_capacity_bytes(&mut self, bytes: u64) {
        self.capacity_bytes = bytes;
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.set_capacity_bytes(bytes));
    }

    /// How many segments were created.
    pub fn created_segment_count(&self) -> u64 {
        self.created_segment_count
    }

    /// The total size of all segments.
    pub fn used_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.size_bytes).sum()
    }

    /// Injects a fault into the next write.
    pub fn inject_write_fault(&mut self, fault: WriteFault) {
        self.write_fault = Some(fault);
    }

    /// Makes the next sync fail.
    pub fn fail_next_sync(&mut self) {
        self.should_fail_next_sync = true;
        self.apply_to_shadow_copy(Self::fail_next_sync);
    }

    /// Flips bits of one byte, in the cache and on the disk. Returns whether there is such a byte.
    pub fn flip_bits(&mut self, id: u64, offset: u64, mask: u8) -> bool {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.flip_bits(id, offset, mask));
        let Some(segment) = self.segments.get_mut(&id).filter(|segment| offset < segment.size_bytes) else {
            return false;
        };
        let flip = |bytes: &mut Vec<u8>, byte_offset: usize| {
            bytes.resize(bytes.len().max((byte_offset + 1).next_multiple_of(SECTOR_BYTES)), 0);
            bytes[byte_offset] ^= mask;
        };
        let offset = offset as usize;
        flip(&mut segment.durable_blocks[offset / BLOCK_BYTES], offset % BLOCK_BYTES);
        for write in segment.cached_writes.iter_mut().filter(|write| write.sectors().contains(&(offset / SECTOR_BYTES))) {
            flip(&mut write.bytes, offset - write.first_sector * SECTOR_BYTES);
        }
        true
    }

    /// The numbers and sizes of all segments, in order.
    pub fn segments(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.segments.iter().map(|(id, segment)| (*id, segment.size_bytes))
    }

    /// Simulates the loss of a segment. Returns whether it existed.
    pub fn lose_segment(&mut self, id: u64) -> bool {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.lose_segment(id));
        self.segments.remove(&id).is_some()
    }

    /// Clears the record of the newest segment, as in a log written by a release that keeps no such record.
    pub fn clear_newest(&mut self) {
        self.apply_to_shadow_copy(Self::clear_newest);
        self.newest_segment = None;
    }

    /// Counts a mutating operation. Fails if the process is dead, and returns `true` if it dies during this operation.
    fn count_operation(&mut self) -> io::Result<bool> {
        let operation_number = self.operation_count;
        self.operation_count += 1;
        match self.kill_at_operation {
            Some(kill_at_operation) if operation_number > kill_at_operation => Err(process_dead_error()),
            Some(kill_at_operation) => Ok(operation_number == kill_at_operation),
            None => Ok(false),
        }
    }

    /// Counts an atomic operation.
    fn count_atomic_operation(&mut self) -> io::Result<()> {
        if self.count_operation()? { Err(process_dead_error()) } else { Ok(()) }
    }

    fn cache_write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let segment = self.segments.get_mut(&id).ok_or_else(|| missing_segment_error(id))?;
        if offset + bytes.len() as u64 > segment.size_bytes {
            return Err(io::Error::new(ErrorKind::InvalidInput, "a write beyond the end of a segment"));
        }
        let mut first_sector = offset as usize / SECTOR_BYTES;
        let mut rest = &bytes[..bytes.len() / SECTOR_BYTES * SECTOR_BYTES];
        while !rest.is_empty() {
            let available_bytes = BLOCK_BYTES - first_sector % BLOCK_SECTORS * SECTOR_BYTES;
            let (block_bytes, remaining) = rest.split_at(available_bytes.min(rest.len()));
            let mut buffer = self.buffer_pool.pop().unwrap_or_default();
            buffer.clear();
            buffer.extend_from_slice(trim_zero_sectors(block_bytes));
            let sector_count = block_bytes.len() / SECTOR_BYTES;
            segment.cached_writes.push(CachedWrite { first_sector, sector_count, bytes: buffer, is_abandoned: false });
            (first_sector, rest) = (first_sector + sector_count, remaining);
        }
        Ok(())
    }
}

impl Disk for MemDisk {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.segments.keys().copied().collect())
    }

    fn create(&mut self, id: u64, bytes: u64) -> io::Result<()> {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.create(id, bytes));
        self.count_atomic_operation()?;
        if self.segments.contains_key(&id) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, format!("segment {id:016x} exists")));
        }
        if self.used_bytes().saturating_add(bytes) > self.capacity_bytes {
            return Err(io::Error::new(ErrorKind::StorageFull, "no space left on the simulated disk"));
        }
        self.segments.insert(id, Segment::empty(bytes));
        self.created_segment_count += 1;
        Ok(())
    }

    fn rename(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.rename(from, to));
        self.count_atomic_operation()?;
        if self.segments.contains_key(&to) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, format!("segment {to:016x} exists")));
        }
        let segment = self.segments.remove(&from).ok_or_else(|| missing_segment_error(from))?;
        self.segments.insert(to, segment);
        Ok(())
    }

    fn remove(&mut self, id: u64) -> io::Result<()> {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.remove(id));
        self.count_atomic_operation()?;
        self.segments.remove(&id).map(drop).ok_or_else(|| missing_segment_error(id))
    }

    fn record_newest(&mut self, id: u64) -> io::Result<()> {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.record_newest(id));
        self.count_atomic_operation()?;
        self.newest_segment = Some(id);
        Ok(())
    }

    fn recorded_newest(&self) -> io::Result<Option<u64>> {
        Ok(self.newest_segment)
    }

    fn read(&mut self, id: u64, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        assert_aligned(offset, buffer.len());
        if self.kill_at_operation.is_some_and(|kill_at_operation| self.operation_count > kill_at_operation) {
            return Err(process_dead_error());
        }
        let segment = self.segments.get(&id).ok_or_else(|| missing_segment_error(id))?;
        let start = offset as usize;
        if (start + buffer.len()) as u64 > segment.size_bytes {
            return Err(io::Error::from(ErrorKind::UnexpectedEof));
        }
        for (block, buffer) in segment.durable_blocks[start / BLOCK_BYTES..].iter().zip(buffer.as_chunks_mut::<BLOCK_BYTES>().0) {
            let (content, padding) = buffer.split_at_mut(block.len());
            content.copy_from_slice(block);
            padding.fill(0);
        }
        let requested_sectors = start / SECTOR_BYTES..(start + buffer.len()) / SECTOR_BYTES;
        for write in &segment.cached_writes {
            let sectors = write.sectors();
            for index in sectors.start.max(requested_sectors.start)..sectors.end.min(requested_sectors.end) {
                let byte_offset = (index - requested_sectors.start) * SECTOR_BYTES;
                buffer[byte_offset..byte_offset + SECTOR_BYTES].copy_from_slice(write.sector(index));
            }
        }
        Ok(())
    }

    fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        assert_aligned(offset, bytes.len());
        let fault = self.write_fault.take();
        let is_silent = fault.is_some_and(|fault| fault.is_silent(id, offset));
        if is_silent && self.fault_free_copy.is_none() {
            self.fault_free_copy = Some(Box::new(self.clone()));
        }
        self.apply_to_shadow_copy(|shadow_copy| {
            shadow_copy.write_fault = fault.filter(|_| !is_silent);
            shadow_copy.write(id, offset, bytes)
        });
        if self.count_operation()? {
            let half_bytes = bytes.len() / 2 / SECTOR_BYTES * SECTOR_BYTES;
            self.cache_write(id, offset, &bytes[..half_bytes])?;
            return Err(process_dead_error());
        }
        match fault {
            None => self.cache_write(id, offset, bytes),
            Some(WriteFault::Lost) => Ok(()),
            Some(WriteFault::Short { bytes: written_bytes }) => {
                let written_bytes = (written_bytes as usize).min(bytes.len()) / SECTOR_BYTES * SECTOR_BYTES;
                self.cache_write(id, offset, &bytes[..written_bytes])?;
                Err(io::Error::other("the simulated disk made a short write"))
            }
            Some(WriteFault::Misdirected { segment, offset }) => {
                let available_bytes = self.segments.get(&segment).map_or(0, |target| target.size_bytes);
                let available_bytes = available_bytes.saturating_sub(offset).min(bytes.len() as u64) as usize / SECTOR_BYTES * SECTOR_BYTES;
                if available_bytes > 0 { self.cache_write(segment, offset, &bytes[..available_bytes]) } else { Ok(()) }
            }
        }
    }

    fn sync(&mut self, id: u64) -> io::Result<()> {
        self.apply_to_shadow_copy(|shadow_copy| shadow_copy.sync(id));
        let is_killed = self.count_operation()?;
        let segment = self.segments.get_mut(&id).ok_or_else(|| missing_segment_error(id))?;
        if is_killed {
            return Err(process_dead_error());
        }
        if std::mem::take(&mut self.should_fail_next_sync) {
            segment.abandon_writes();
            return Err(io::Error::other("the simulated disk could not sync"));
        }
        segment.sync(&mut self.buffer_pool);
        Ok(())
    }
}

fn assert_aligned(offset: u64, len: usize) {
    assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "the offset must be block-aligned");
    assert!(len.is_multiple_of(BLOCK_BYTES), "the length must be block-aligned");
}

fn missing_segment_error(id: u64) -> io::Error {
    io::Error::new(ErrorKind::NotFound, format!("no segment {id:016x}"))
}

fn process_dead_error() -> io::Error {
    io::Error::new(ErrorKind::BrokenPipe, "the simulated process is dead")
}
