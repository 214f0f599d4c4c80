//! The write-ahead log: one durable stream of records per node, shared by its groups.
//!
//! **Structure.** The node [appends](Log::append) records to an in-memory buffer, [writes](Log::write) them together as one *frame*, and
//! makes them durable with one [sync](Log::sync). A *position* is a byte offset in the stream; everything below the position that `sync`
//! returns is durable. The stream is divided into fixed-size segments, which are preallocated with zeros and recycled, because syncing an
//! overwritten block is much faster than growing a file. Each frame starts on a block boundary, so later frames never write to a synced
//! block.
//!
//! **Torn writes and corruption.** A power loss preserves any subset of the unsynced sectors: the last frames may be missing, torn, or
//! intact after a gap. That is normal. They were never acknowledged as durable, so recovery truncates them ([`TornTail`]). A synced write
//! that the disk corrupted or lost looks the same to a checksum, but truncating *that* could lose a vote. So every frame carries
//! `synced_through`, the position that was known to be durable before the frame was written; the frame *attests* that position. An invalid
//! frame at or above every later frame's `synced_through` is a torn tail. An invalid frame below one is [`LogError::Damage`], and the node
//! must not vote with the remaining log. Recovery therefore scans every block after the first invalid frame. `log/recovery.rs` has an
//! example.
//!
//! **The last frame** has no later frame to attest it. If a failing disk flips a byte there, it looks like a torn tail and is truncated.
//! Every frame attests the synced ones before it, and opening attests all recovered frames. When the log becomes idle, [`Log::attest`]
//! writes an empty frame for this purpose, so the window is short.
//!
//! **Truncated frames never reappear.** A power loss may leave an intact frame after a gap. When later frames fill the gap, that frame must
//! not become valid again. Its position cannot rule it out, since it is in the same segment. So each opening of the log starts a *run* with
//! a new number. Opening writes an empty frame with this number over the first invalid block, and syncs it before anything else. Run
//! numbers never decrease along the stream, so a frame of an older run after a newer one is stale. Within one run no position is written
//! twice. The old frames in a recycled segment carry other positions. Checksums are seeded with the segment number and a salt, which also
//! prevents a client from forging a frame inside a value.
//!
//! **Rewriting on open.** Opening rewrites and syncs the unattested frames before it returns them. If a process died between write and
//! sync, or its sync failed, those frames are visible in the page cache but would not survive a power loss.
//!
//! **Detecting lost segments.** A log that has lost its newest segments looks like one that never had them. So the disk
//! [records](Disk::record_newest) the number of the newest segment in a separate place: a segment is first created, then recorded, and only
//! then written to. A log that ends before the recorded segment is damaged. A log without such a record was written by an older release,
//! and gets one.
//!
//! **Space reclamation.** A [checkpoint](Log::checkpoint) of a group replaces all its older records. It is written incrementally, along
//! with other writes, so no write waits for all of it; records appended for the group meanwhile become part of it. Every frame carries the
//! *floor*, the truncation point: the position of the oldest record that any group still needs. Once a floor is durable, segments entirely
//! below it are recycled. If a log's first segment lies above the floor, a segment is missing. The log keeps some spare segments ready,
//! plus some recycled ones, so a log of constant size creates no new files. If no more spares can be created, the log [is
//! full](Log::is_full): the remaining spares are for checkpoints and protocol records, and the owner must reject client writes.
//!
//! **Scrubbing.** Replaced records stay readable in live and recycled segments. A [scrub](Log::begin_scrub) replaces all those files.
//!
//! **Failure.** A failed write or sync poisons the log: every later call returns the same error. Nothing is retried, because the on-disk
//! state after a failed sync is unknown.
//!
//! **Out of scope.** The log has no clock and no thread, and never writes or syncs on its own initiative. It does not index records; they are
//! read once, on open. It does not repair damage; a node is rebuilt from its peers. It cannot detect that an older copy of the whole disk
//! was restored; peers can, because they remember each other's incarnations and boot counts.

pub mod deferred_disk;
mod disk;
mod error;
pub mod file_disk;
mod format;
pub mod mem_disk;
mod recovery;
mod scrub;
#[cfg(test)]
mod tests;
mod write_sizes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;
use concur_base::Pieces;

use crate::files::is_out_of_space;
pub use concur_base::GroupId;

pub use self::deferred_disk::{DeferredDisk, DiskBatch};
pub use self::disk::{AlignedBuffer, BLOCK_BYTES, Disk};
pub use self::error::{Damage, LogError};
pub use self::file_disk::FileDisk;
use self::format::{
    CONTINUATION_FLAG, ChecksumSeed, FRAME_HEADER_BYTES, FrameHeader, MORE_FRAGMENTS_FLAG, RECORD_HEADER_BYTES, RecordKind, SegmentHeader,
    decode_record, record_header,
};
pub use self::format::{FORMAT_VERSION, LogIdentity};
pub use self::mem_disk::{MemDisk, SECTOR_BYTES, WriteFault};
pub use self::recovery::{RecoveredLog, TornTail};
use self::scrub::Scrub;

/// The default size of a segment.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;

/// How many recycled segments are kept beyond the target number of spares: about as many as one checkpoint frees.
const EXTRA_SPARES_MAX: usize = 2;

/// The total size of the spares, which a member can still log on a full disk. Segments below a quarter of it are meant for small disks,
/// and keep their configured number.
const SPARE_BYTES_MIN: u64 = 64 << 20;

/// Segments with this bit in their number are spares, without content.
const SPARE_BIT: u64 = 1 << 63;

/// A larger buffer is freed after it was written.
const RETAINED_BUFFER_BYTES_MAX: usize = 8 << 20;
/// A larger buffer is freed when the log is idle.
const IDLE_BUFFER_BYTES_MAX: usize = 512 << 10;

/// A byte offset in the log stream. Positions only increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// Options for opening a log.
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// The node that owns the log.
    pub identity: LogIdentity,
    /// The segment size of a new log; an existing one keeps its own. A multiple of [`BLOCK_BYTES`], at least two blocks, at most 1 GiB.
    pub segment_bytes: u64,
    /// How many spare segments to keep ready, at least one. One is used when the current segment is full; the others are the reserve for a
    /// full disk.
    pub spare_count: usize,
    /// A random number for a new log; an existing one keeps its own.
    pub salt: u64,
    /// The bytes of a checkpoint written per step, or twice the bytes appended for the group since the last step if that is more.
    pub checkpoint_step_bytes: usize,
    /// Whether the log must exist. Then an empty directory is [`LogError::Missing`] and not a new log.
    pub must_exist: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions {
            identity: LogIdentity::default(),
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            spare_count: 2,
            salt: 0,
            checkpoint_step_bytes: 256 << 10,
            must_exist: false,
        }
    }
}

/// A checkpoint or a group removal. Once it is durable, the group needs no earlier records.
#[derive(Clone, Copy, Debug)]
struct TruncationPoint {
    group: GroupId,
    /// The position of the checkpoint or the removal record.
    start: u64,
    /// Whether the group was removed and has not been appended to since.
    is_removed: bool,
}

/// A checkpoint whose records are not all buffered yet.
struct PendingCheckpoint {
    group: GroupId,
    start: u64,
    /// The checkpoint's records that are not yet buffered.
    remaining_records: Box<dyn Iterator<Item = Pieces>>,
    /// Records appended for the group since the checkpoint began, which are not yet copied into it.
    appended_records: VecDeque<Pieces>,
    /// How many bytes were appended for the group since the last step.
    appended_bytes: usize,
    /// The size of the checkpoint so far.
    bytes: u64,
}

impl std::fmt::Debug for PendingCheckpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingCheckpoint").field("group", &self.group).field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// The write-ahead log. See the [module documentation](self).
///
/// Invariants between calls: no position is written twice in a run; positions, runs and floors never decrease; the live segments have
/// consecutive numbers; `synced_position` ≤ `tail_position`; and a record is durable only after a sync that began after its write.
#[derive(Debug)]
pub struct Log<D: Disk> {
    disk: D,
    identity: LogIdentity,
    segment_bytes: u64,
    salt: u64,
    /// The run number, which each open increments.
    run_number: u64,
    /// The segments with content, oldest first. The last one is being written.
    live_segments: VecDeque<u64>,
    /// The ready spare segments, and their target number.
    spares: BTreeSet<u64>,
    spare_count_target: usize,
    /// A spare that the disk is preparing.
    preparing_spare: Option<u64>,
    /// The number of the most recent spare.
    last_spare: u64,
    /// Whether creating a spare failed for lack of disk space.
    is_out_of_space: bool,
    /// The position of the next frame, or the end of a full segment.
    tail_position: u64,
    /// The segments written since the last sync.
    dirty_segments: BTreeSet<u64>,
    /// Everything below this position is durable.
    synced_position: u64,
    /// The `synced_through` of the last frame.
    attested_position: u64,
    /// The end of the last frame that holds records.
    content_end: u64,
    /// The floor in the last written frame, and the durable one.
    written_floor: u64,
    durable_floor: u64,
    /// The first position that each group needs.
    retained_from: BTreeMap<GroupId, u64>,
    /// The checkpoint in progress, and its step size.
    pending_checkpoint: Option<PendingCheckpoint>,
    checkpoint_step_bytes: usize,
    /// The group and size of the last completed checkpoint, until they are taken.
    completed_checkpoint: Option<(GroupId, u64)>,
    /// The truncation points that are buffered, and those that are written but not synced, in order.
    pending_truncations: Vec<TruncationPoint>,
    written_truncations: Vec<TruncationPoint>,
    /// The next frame: space for its header, then the records.
    pending_frame: AlignedBuffer,
    scrub: Option<Scrub>,
    /// The error that poisoned the log.
    failure: Option<LogError>,
}

impl<D: Disk> Log<D> {
    /// Opens or creates the log on `disk`, and returns its records. All returned records are durable.
    pub fn open(disk: D, options: LogOptions) -> Result<(Self, RecoveredLog), LogError> {
        recovery::open(disk, options)
    }

    /// Adds a record to the next [`write`](Log::write).
    pub fn append(&mut self, group: GroupId, record: &[u8]) {
        self.retain_group(group);
        self.buffer_record(group, RecordKind::Record, record, &[]);
        self.repeat_in_checkpoint(group, || Bytes::copy_from_slice(record).into());
    }

    /// Like [`append`](Log::append), for a record in pieces.
    pub fn append_pieces(&mut self, group: GroupId, record: Pieces) {
        self.retain_group(group);
        self.buffer_record(group, RecordKind::Record, &record.head, record.tail.as_slice());
        self.repeat_in_checkpoint(group, || record);
    }

    /// Queues an appended record for the group's pending checkpoint, if it has one.
    fn repeat_in_checkpoint(&mut self, group: GroupId, record: impl FnOnce() -> Pieces) {
        if let Some(checkpoint) = self.pending_checkpoint.as_mut().filter(|checkpoint| checkpoint.group == group) {
            let record = record();
            checkpoint.appended_bytes += record.len();
            checkpoint.appended_records.push_back(record);
        }
    }

    /// Starts a checkpoint: once all `records` are durable, they replace all earlier records of `group`. Each [`write`](Log::write) writes
    /// one step of them. Only one checkpoint is in progress at a time; starting another writes the rest of the previous one at once.
    pub fn checkpoint(&mut self, group: GroupId, records: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let records: Vec<Bytes> = records.into_iter().map(|record| Bytes::copy_from_slice(record.as_ref())).collect();
        self.checkpoint_lazily(group, records.into_iter());
    }

    /// Like [`checkpoint`](Log::checkpoint), but produces the records on demand.
    pub fn checkpoint_lazily(&mut self, group: GroupId, records: impl Iterator<Item = Bytes> + 'static) {
        self.checkpoint_in_pieces(group, records.map(Pieces::from));
    }

    /// Like [`checkpoint_lazily`](Log::checkpoint_lazily), for records in pieces.
    pub fn checkpoint_in_pieces(&mut self, group: GroupId, records: impl Iterator<Item = Pieces> + 'static) {
        self.continue_checkpoint(usize::MAX);
        self.retain_group(group);
        self.buffer_record(group, RecordKind::CheckpointBegin, &[], &[]);
        let (remaining_records, appended_records) = (Box::new(records), VecDeque::new());
        self.pending_checkpoint =
            Some(PendingCheckpoint { group, start: self.tail_position, remaining_records, appended_records, appended_bytes: 0, bytes: 0 });
    }

    /// Whether a checkpoint is still being written.
    pub fn is_checkpointing(&self) -> bool {
        self.pending_checkpoint.is_some()
    }

    /// Takes the group and size of the last completed checkpoint.
    pub fn take_completed_checkpoint(&mut self) -> Option<(GroupId, u64)> {
        self.completed_checkpoint.take()
    }

    /// Buffers at least `step_bytes` of the pending checkpoint's records, and its end record after the last one.
    fn continue_checkpoint(&mut self, step_bytes: usize) {
        let Some(mut checkpoint) = self.pending_checkpoint.take() else { return };
        let group = checkpoint.group;
        let step_bytes = step_bytes.max(2 * std::mem::take(&mut checkpoint.appended_bytes));
        let mut bytes = 0;
        while bytes < step_bytes {
            let Some(record) = checkpoint.remaining_records.next().or_else(|| checkpoint.appended_records.pop_front()) else { break };
            self.buffer_record(group, RecordKind::CheckpointRecord, &record.head, record.tail.as_slice());
            bytes += record.len();
        }
        checkpoint.bytes += bytes as u64;
        if bytes >= step_bytes {
            self.pending_checkpoint = Some(checkpoint);
            return;
        }
        self.completed_checkpoint = Some((group, checkpoint.bytes));
        self.buffer_record(group, RecordKind::CheckpointEnd, &[], &[]);
        self.pending_truncations.push(TruncationPoint { group, start: checkpoint.start, is_removed: false });
    }

    /// Records that a group was removed, so none of its records are needed any more.
    pub fn remove_group(&mut self, group: GroupId) {
        self.pending_checkpoint.take_if(|checkpoint| checkpoint.group == group);
        self.buffer_record(group, RecordKind::RemoveGroup, &[], &[]);
        self.pending_truncations.push(TruncationPoint { group, start: self.tail_position, is_removed: true });
    }

    /// The bytes buffered for the next [`write`](Log::write), excluding the next checkpoint step. The owner bounds them by calling `write`.
    pub fn pending_bytes(&self) -> usize {
        self.pending_frame.len().saturating_sub(FRAME_HEADER_BYTES)
    }

    /// Writes the buffered records as one frame, or as several at a segment boundary. Returns the position after them, which is not durable
    /// yet.
    ///
    /// After [`LogError::Full`] the rest stays buffered and the call may be retried. Every other error is fatal.
    pub fn write(&mut self) -> Result<Position, LogError> {
        self.check_not_poisoned()?;
        self.continue_checkpoint(self.checkpoint_step_bytes);
        if self.is_scrubbing() && self.pending_bytes() == 0 {
            // A scrub advances with the floor, which only a frame makes durable.
            self.pending_frame.resize(FRAME_HEADER_BYTES);
            self.write_frame()?;
        }
        while self.pending_bytes() > 0 {
            self.write_frame()?;
        }
        self.written_truncations.append(&mut self.pending_truncations);
        self.pad_segment_for_scrub()?;
        Ok(Position(self.tail_position))
    }

    /// Makes the written frames durable, and returns the durable position.
    pub fn sync(&mut self) -> Result<Position, LogError> {
        self.check_not_poisoned()?;
        while let Some(&segment) = self.dirty_segments.first() {
            self.disk.sync(segment).map_err(|error| self.poison("sync", segment, &error))?;
            self.dirty_segments.pop_first();
        }
        self.synced_position = self.tail_position;
        self.durable_floor = self.written_floor;
        for TruncationPoint { group, start, is_removed } in std::mem::take(&mut self.written_truncations) {
            match is_removed {
                true => self.retained_from.remove(&group),
                false => self.retained_from.insert(group, start),
            };
        }
        self.release_segments()?;
        self.end_completed_scrub();
        self.fill_spares()?;
        Ok(Position(self.synced_position))
    }

    /// Writes an empty frame if the last records are durable but not attested by a later frame. Call this when idle. It does not sync.
    /// Returns whether it wrote a frame.
    pub fn attest(&mut self) -> Result<bool, LogError> {
        self.check_not_poisoned()?;
        // An idle log has no syncs that would complete its spares.
        self.fill_spares()?;
        if self.pending_frame.is_empty() && self.pending_frame.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.pending_frame = AlignedBuffer::default();
        }
        if self.attested_position >= self.content_end || self.synced_position < self.content_end || self.pending_bytes() > 0 {
            return Ok(false);
        }
        self.pending_frame.resize(FRAME_HEADER_BYTES);
        self.write_frame()?;
        Ok(true)
    }

    /// The position below which everything is durable.
    pub fn synced_position(&self) -> Position {
        Position(self.synced_position)
    }

    /// The position below which everything is written.
    pub fn written_position(&self) -> Position {
        Position(self.tail_position)
    }

    /// The run number: how many times the log was opened.
    pub fn run_number(&self) -> u64 {
        self.run_number
    }

    /// The total size of the live segments, excluding spares.
    pub fn bytes_in_use(&self) -> u64 {
        self.live_segments.len() as u64 * self.segment_bytes
    }

    /// The size of a segment.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The group that retains the oldest position; checkpointing it frees the most space. `None` if no group has records.
    pub fn oldest_retaining_group(&self) -> Option<(GroupId, Position)> {
        self.retained_from.iter().min_by_key(|(_, position)| **position).map(|(group, position)| (*group, Position(*position)))
    }

    /// Whether the disk has no space for another spare segment. The remaining spares are for checkpoints and protocol records, so the owner
    /// must reject client writes.
    pub fn is_full(&self) -> bool {
        self.is_out_of_space && self.spares.len() < self.spare_count_target
    }

    /// Retries creating spare segments after the disk was full. Returns whether the log is no longer full.
    pub fn refill_spares(&mut self) -> Result<bool, LogError> {
        self.check_not_poisoned()?;
        self.is_out_of_space = false;
        self.fill_spares()?;
        Ok(!self.is_full())
    }

    /// The error that poisoned the log, if any.
    pub fn failure(&self) -> Option<&LogError> {
        self.failure.as_ref()
    }

    /// The disk.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// The disk, so that a test or simulator can damage it.
    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Returns the disk, as if the process had crashed: unwritten records are lost, and the fate of unsynced ones depends on the disk.
    pub fn into_disk(self) -> D {
        self.disk
    }

    fn check_not_poisoned(&self) -> Result<(), LogError> {
        match &self.failure {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    fn poison(&mut self, operation: &'static str, segment: u64, error: &io::Error) -> LogError {
        let error = LogError::io(operation, segment, error);
        self.failure = Some(error.clone());
        error
    }

    /// The position of the oldest record that any group needs.
    fn floor(&self) -> u64 {
        self.retained_from.values().copied().min().unwrap_or(self.synced_position)
    }

    /// Retains a group's records from the current position on, unless it already has earlier ones.
    fn retain_group(&mut self, group: GroupId) {
        self.retained_from.entry(group).or_insert(self.tail_position);
        for truncation in self.pending_truncations.iter_mut().chain(&mut self.written_truncations) {
            truncation.is_removed &= truncation.group != group;
        }
    }

    fn buffer_record(&mut self, group: GroupId, kind: RecordKind, head: &[u8], tail: &[Bytes]) {
        if self.failure.is_some() {
            return;
        }
        if self.pending_frame.is_empty() {
            self.pending_frame.resize(FRAME_HEADER_BYTES);
        }
        let content_bytes = head.len() + tail.iter().map(Bytes::len).sum::<usize>();
        self.pending_frame.extend_from_slice(&record_header(group, kind.code(), content_bytes));
        self.pending_frame.extend_from_slice(head);
        for piece in tail {
            self.pending_frame.extend_from_slice(piece);
        }
    }

    /// Writes one frame with all buffered records, or as many as fit into the segment.
    fn write_frame(&mut self) -> Result<(), LogError> {
        if self.tail_position.is_multiple_of(self.segment_bytes) {
            self.begin_segment()?;
        }
        let available_bytes = (self.segment_bytes - self.tail_position % self.segment_bytes) as usize;
        let next_frame =
            if self.pending_frame.len() > available_bytes { self.split_frame(available_bytes) } else { AlignedBuffer::default() };
        let record_bytes = self.pending_bytes();
        let floor = self.floor();
        let segment = self.tail_position / self.segment_bytes;
        let seed = ChecksumSeed::new(self.salt, segment);
        FrameHeader::encode(self.pending_frame.as_mut_slice(), seed, self.tail_position, self.run_number, self.synced_position, floor);
        self.pending_frame.resize(self.pending_frame.len().next_multiple_of(BLOCK_BYTES));
        self.dirty_segments.insert(segment);
        let offset = self.tail_position % self.segment_bytes;
        let frame_bytes = self.pending_frame.len() as u64;
        if let Err(error) = self.disk.write_buffer(segment, offset, &mut self.pending_frame) {
            return Err(self.poison("write", segment, &error));
        }
        self.tail_position += frame_bytes;
        self.attested_position = self.synced_position;
        self.written_floor = floor;
        if record_bytes > 0 {
            self.content_end = self.tail_position;
        }
        if next_frame.is_empty() && self.pending_frame.capacity() <= RETAINED_BUFFER_BYTES_MAX {
            self.pending_frame.resize(0);
        } else {
            self.pending_frame = next_frame;
        }
        Ok(())
    }

    /// Shortens the pending frame to `available_bytes`, splitting a record if necessary, and returns the rest as another frame.
    fn split_frame(&mut self, available_bytes: usize) -> AlignedBuffer {
        let bytes = self.pending_frame.as_mut_slice();
        let mut offset = FRAME_HEADER_BYTES;
        let record = loop {
            let record = decode_record(bytes, offset).expect("pending records were encoded here");
            if record.content.end > available_bytes {
                break record;
            }
            offset = record.content.end;
        };
        let mut next_frame = AlignedBuffer::default();
        next_frame.resize(FRAME_HEADER_BYTES);
        // An empty fragment would be useless, so the record starts in the next frame instead.
        let fitting_bytes = available_bytes.saturating_sub(record.content.start).min(record.content.len());
        if fitting_bytes == 0 {
            next_frame.extend_from_slice(&bytes[offset..]);
            self.pending_frame.resize(offset);
            return next_frame;
        }
        let first_header = record_header(record.group, record.code | MORE_FRAGMENTS_FLAG, fitting_bytes);
        bytes[offset..offset + RECORD_HEADER_BYTES].copy_from_slice(&first_header);
        let second_header = record_header(record.group, record.code | CONTINUATION_FLAG, record.content.len() - fitting_bytes);
        next_frame.extend_from_slice(&second_header);
        next_frame.extend_from_slice(&bytes[record.content.start + fitting_bytes..]);
        self.pending_frame.resize(available_bytes);
        next_frame
    }

    /// Makes a spare segment the current one. Its header is synced before it is renamed.
    fn begin_segment(&mut self) -> Result<(), LogError> {
        let spare = self.take_spare()?;
        let segment = self.tail_position / self.segment_bytes;
        let header = SegmentHeader {
            segment,
            segment_bytes: self.segment_bytes,
            identity: self.identity,
            salt: self.salt,
            synced_through: self.synced_position,
        };
        let mut block = AlignedBuffer::default();
        block.resize(BLOCK_BYTES);
        header.encode(block.as_mut_slice());
        let initialise_result = self.disk.write(spare, 0, block.as_slice()).and_then(|()| self.disk.sync(spare));
        let rename_result = initialise_result.and_then(|()| self.disk.rename(spare, segment));
        rename_result.and_then(|()| self.disk.record_newest(segment)).map_err(|error| self.poison("begin", segment, &error))?;
        self.live_segments.push_back(segment);
        self.tail_position += BLOCK_BYTES as u64;
        self.fill_spares()
    }

    /// Takes a ready spare segment. If there is none, waits for one or creates it.
    fn take_spare(&mut self) -> Result<u64, LogError> {
        self.fill_spares()?;
        if let Some(spare) = self.spares.pop_first() {
            return Ok(spare);
        }
        if self.preparing_spare.is_none() {
            self.is_out_of_space = false;
            self.fill_spares()?;
        }
        if let Some(spare) = self.preparing_spare {
            self.poll_spare(spare, true)?;
        }
        self.spares.pop_first().ok_or(LogError::Full { needed_bytes: self.segment_bytes })
    }

    /// Prepares spares, one at a time, until there are enough or the disk is full.
    fn fill_spares(&mut self) -> Result<(), LogError> {
        loop {
            if let Some(spare) = self.preparing_spare {
                self.poll_spare(spare, false)?;
            }
            if self.preparing_spare.is_some() || self.is_out_of_space || self.clean_spare_count() >= self.spare_count_target {
                return Ok(());
            }
            let spare = self.next_spare();
            match self.disk.prepare(spare, self.segment_bytes) {
                Ok(()) => self.preparing_spare = Some(spare),
                Err(error) => self.handle_spare_error(spare, &error)?,
            }
        }
    }

    fn poll_spare(&mut self, spare: u64, should_wait: bool) -> Result<(), LogError> {
        match self.disk.poll_ready(spare, should_wait) {
            Ok(true) => {
                self.preparing_spare = None;
                self.spares.insert(spare);
                self.remove_surplus_stale_spares()
            }
            Ok(false) => Ok(()),
            Err(error) => {
                self.preparing_spare = None;
                self.handle_spare_error(spare, &error)
            }
        }
    }

    fn handle_spare_error(&mut self, spare: u64, error: &io::Error) -> Result<(), LogError> {
        if !is_out_of_space(error) {
            return Err(self.poison("create", spare, error));
        }
        self.is_out_of_space = true;
        Ok(())
    }

    fn next_spare(&mut self) -> u64 {
        self.last_spare += 1;
        SPARE_BIT | self.last_spare
    }

    /// Frees the segments that no group needs any more, oldest first, so that the others stay consecutive.
    fn release_segments(&mut self) -> Result<(), LogError> {
        while self.live_segments.len() > 1 && (self.live_segments[0] + 1) * self.segment_bytes <= self.durable_floor {
            let segment = self.live_segments[0];
            self.recycle_segment(segment)?;
            self.live_segments.pop_front();
        }
        Ok(())
    }

    fn scale_spare_count(&self, count: usize) -> usize {
        let is_small = self.segment_bytes < SPARE_BYTES_MIN / 4;
        if is_small { count } else { count.max(SPARE_BYTES_MIN.div_ceil(self.segment_bytes) as usize) }
    }

    /// Turns a segment into a spare, or removes it if there are too many. Surplus spares save creating new ones later.
    fn recycle_segment(&mut self, segment: u64) -> Result<(), LogError> {
        if self.is_scrubbing() || self.spares.len() >= self.spare_count_target + self.scale_spare_count(EXTRA_SPARES_MAX) {
            return self.disk.remove(segment).map_err(|error| self.poison("remove", segment, &error));
        }
        let spare = self.next_spare();
        self.disk.rename(segment, spare).map_err(|error| self.poison("recycle", segment, &error))?;
        self.spares.insert(spare);
        Ok(())
    }
}
