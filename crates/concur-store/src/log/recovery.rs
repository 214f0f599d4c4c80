//! Log recovery, which reads the stream from its first segment, decides whether it ends in a torn tail or in damage, and starts a new run.
//!
//! The order matters. Recovery first reads the segment headers, which give the owner and the segment size. Then it reads frames up to the
//! first invalid one. Then it scans every later block for frames that prove that the invalid one was durable. Only if it finds none does
//! recovery write anything: it rewrites the unattested frames, then writes the empty frame of the new run.
//!
//! For example, a log has written these frames, one block of 4096 bytes each. It synced after A and after B, and then lost power:
//!
//! ```text
//! position          4096    8192    12288   16384
//! frame             A       B       C       D
//! synced_through    4096    8192    12288   12288
//! after the crash   valid   valid   torn    valid
//! ```
//!
//! Recovery reads A and B and stops at C, at position 12288. It scans on and finds D, which was written when only the frames below 12288
//! were durable. So C was never acknowledged as durable. C and D are a torn tail, and both are truncated. Recovery writes the empty frame
//! of the new run over C. D stays on the disk, but belongs to an older run and is ignored.
//!
//! Had the log synced C and D and then written a frame E, that frame would carry `synced_through` = 20480. With the same torn C, recovery
//! would find E, which attests that everything below 20480 was durable. The disk has then corrupted a synced frame: that is damage, and the
//! node must not vote.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::disk::{AlignedBuffer, BLOCK_BYTES, Disk};
use super::error::LogError;
use super::format::{
    CONTINUED_FLAG, ChecksumSeed, FORMAT_VERSION, FRAME_HEADER_BYTES, FrameHeader, HeaderError, MORE_FLAG, RecordKind, SegmentHeader,
    decode_record, looks_like_frame,
};
use super::{GroupId, Log, LogOptions, Position, SPARE_BIT};

/// How many bytes are read from the disk at once.
const WINDOW_BYTES: u64 = 1 << 20;
/// The largest size of a segment.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// No log reaches a higher position or run. Recovery rejects higher values, so that incrementing cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;

/// The contents of an opened log, all of which are durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// For each group, the records from its last complete checkpoint on, in the order in which they were appended.
    pub groups: BTreeMap<GroupId, Vec<Bytes>>,
    /// The torn tail that was truncated, if any.
    pub torn_tail: Option<TornTail>,
    /// Whether the log is new.
    pub is_new: bool,
    /// The position after the last record.
    pub end: Position,
    /// Whether some records were discarded because applied state replaced them.
    pub truncated: bool,
}

/// Frames at the end of the log that a crash left incomplete. They were never acknowledged as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub segment: u64,
    /// The offset in the segment of the first truncated frame.
    pub offset: u64,
    /// The number of complete frames after it that were also truncated.
    pub later_frames: u64,
}

pub(super) fn open<D: Disk>(disk: D, options: LogOptions) -> Result<(Log<D>, RecoveredLog), LogError> {
    check_segment_bytes(options.segment_bytes)?;
    if options.spares == 0 {
        return Err(LogError::InvalidOptions { what: "`spares` (at least 1)", value: 0 });
    }
    let mut log = list_segments(disk, options)?;
    let recorded = log.disk.recorded_newest().map_err(|error| LogError::io("name", 0, &error))?;
    let Some(&last) = log.live_segments.back() else {
        return create(log, options.must_exist || recorded.is_some());
    };
    let attested = check_headers(&mut log)?;
    if let Some(recorded) = recorded.filter(|recorded| *recorded > last) {
        return Err(LogError::damage(recorded, 0, "the segment is missing"));
    }
    let scan_result = scan(&mut log, attested)?;
    let beyond = scan_result.end / log.segment_bytes;
    let newest = last.min(beyond);
    if recorded != Some(newest) {
        // Record it before the later segments are removed.
        log.disk.record_newest(newest).map_err(|error| LogError::io("name", newest, &error))?;
    }
    while let Some(&segment) = log.live_segments.back().filter(|segment| **segment > beyond) {
        log.live_segments.pop_back();
        log.recycle_segment(segment)?;
    }
    let first = log.live_segments[0];
    log.tail = scan_result.end;
    log.run = scan_result.run_max;
    rewrite_unattested(&mut log, scan_result.attested)?;
    log.retained_from = scan_result.replay.groups.iter().map(|(group, group_records)| (*group, group_records.start)).collect();
    begin_run(&mut log)?;
    let truncated = first > 0 || scan_result.replay.truncated;
    let groups = scan_result.replay.groups.into_iter().map(|(group, group_records)| (group, group_records.records)).collect();
    Ok((log, RecoveredLog { groups, torn_tail: scan_result.torn_tail, is_new: false, end: Position(scan_result.end), truncated }))
}

fn check_segment_bytes(bytes: u64) -> Result<(), LogError> {
    if !bytes.is_multiple_of(BLOCK_BYTES as u64) || !(2 * BLOCK_BYTES as u64..=SEGMENT_BYTES_MAX).contains(&bytes) {
        return Err(LogError::InvalidOptions { what: "`segment_bytes`", value: bytes });
    }
    Ok(())
}

/// Lists the segments and builds the log's initial state, before anything is read.
fn list_segments<D: Disk>(disk: D, options: LogOptions) -> Result<Log<D>, LogError> {
    let mut ids = disk.list().map_err(|error| LogError::io("list", 0, &error))?;
    ids.sort_unstable();
    let (live, spares): (Vec<u64>, Vec<u64>) = ids.into_iter().partition(|id| id & SPARE_BIT == 0);
    Ok(Log {
        disk,
        identity: options.identity,
        segment_bytes: options.segment_bytes,
        salt: options.salt,
        run: 0,
        live_segments: VecDeque::from(live),
        last_spare: spares.last().map_or(0, |spare| spare & !SPARE_BIT),
        spares: BTreeSet::from_iter(spares),
        spares_target: options.spares,
        preparing: None,
        out_of_space: false,
        tail: 0,
        dirty_segments: BTreeSet::new(),
        synced: 0,
        attested: 0,
        content_end: 0,
        floor_written: 0,
        floor_durable: 0,
        retained_from: BTreeMap::new(),
        pending_checkpoint: None,
        completed_checkpoint: None,
        checkpoint_step_bytes: options.checkpoint_step_bytes.max(1),
        truncations_pending: Vec::new(),
        truncations_written: Vec::new(),
        pending: AlignedBuffer::default(),
        failure: None,
    })
}

fn create<D: Disk>(mut log: Log<D>, must_exist: bool) -> Result<(Log<D>, RecoveredLog), LogError> {
    if must_exist {
        return Err(LogError::Missing);
    }
    // Spares without a log are left over from an interrupted creation. Their size is unknown, so they are removed.
    while let Some(spare) = log.spares.pop_first() {
        log.disk.remove(spare).map_err(|error| LogError::io("remove", spare, &error))?;
    }
    begin_run(&mut log)?;
    Ok((log, RecoveredLog { is_new: true, ..RecoveredLog::default() }))
}

/// Writes and syncs the empty frame that starts a run and attests everything before it.
fn begin_run<D: Disk>(log: &mut Log<D>) -> Result<(), LogError> {
    log.run += 1;
    log.synced = log.tail;
    log.content_end = log.tail;
    log.pending.resize(FRAME_HEADER_BYTES);
    log.write_frame()?;
    log.sync()?;
    Ok(())
}

/// Checks that the segments belong to one log and to this node. Returns the highest position that their headers attest.
fn check_headers<D: Disk>(log: &mut Log<D>) -> Result<u64, LogError> {
    let mut block = AlignedBuffer::default();
    block.resize(BLOCK_BYTES);
    let mut attested = 0;
    for (index, &segment) in log.live_segments.iter().enumerate() {
        let expected = log.live_segments[0] + index as u64;
        if segment != expected {
            return Err(LogError::damage(expected, 0, "the segment is missing"));
        }
        log.disk.read(segment, 0, block.as_mut_slice()).map_err(|error| read_error(segment, 0, &error))?;
        let header = SegmentHeader::decode(block.as_slice()).map_err(|fault| match fault {
            HeaderError::Unreadable => LogError::damage(segment, 0, "the segment header is corrupt"),
            HeaderError::NewerFormat(scan_result) => LogError::NewerFormat { segment, found: scan_result, supported: FORMAT_VERSION },
        })?;
        if header.identity != log.identity {
            return Err(LogError::WrongOwner { found: header.identity, expected: log.identity });
        }
        if header.segment != segment {
            return Err(LogError::damage(segment, 0, "the header belongs to another segment"));
        }
        if index == 0 {
            check_segment_bytes(header.segment_bytes)
                .map_err(|_| LogError::damage(segment, 0, "the header has an invalid segment size"))?;
            log.segment_bytes = header.segment_bytes;
            log.salt = header.salt;
        }
        if header.segment_bytes != log.segment_bytes || header.salt != log.salt {
            return Err(LogError::damage(segment, 0, "the header belongs to another log"));
        }
        if segment > COUNTER_MAX / log.segment_bytes {
            return Err(LogError::damage(segment, 0, "the header has an invalid segment number"));
        }
        attested = attested.max(header.synced_through);
    }
    Ok(attested)
}

/// Classifies a failed read: a file that is too short is damage, and anything else is an I/O error.
fn read_error(segment: u64, offset: u64, error: &std::io::Error) -> LogError {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => LogError::damage(segment, offset, "the segment is truncated"),
        _ => LogError::io("read", segment, error),
    }
}

/// The result of the scan.
struct ScanResult {
    replay: Replay,
    /// Where the stream ends.
    end: u64,
    /// The `synced_through` of the last frame.
    attested: u64,
    /// The highest run of any frame, including truncated ones.
    run_max: u64,
    torn_tail: Option<TornTail>,
}

fn scan<D: Disk>(log: &mut Log<D>, attested_by_headers: u64) -> Result<ScanResult, LogError> {
    let (segments, bytes) = (log.live_segments.clone(), log.segment_bytes);
    let mut reader = FrameReader::new(&mut log.disk, bytes, log.salt);
    let mut replay = Replay::default();
    let mut last: Option<FrameHeader> = None;
    let mut end = segments[0] * bytes + BLOCK_BYTES as u64;
    let limit = (segments[segments.len() - 1] + 1) * bytes;
    while end < limit {
        end = if end.is_multiple_of(bytes) { end + BLOCK_BYTES as u64 } else { end };
        let run = last.map_or(0, |frame| frame.run);
        match reader.read_frame(end)? {
            Some(frame) if frame.run >= run => {
                if frame.run > run {
                    replay.start_run();
                }
                replay.apply(reader.body(&frame), end, bytes)?;
                end += frame.disk_bytes();
                last = Some(frame);
            }
            _ => break,
        }
    }
    let (run, floor) = last.map_or((0, 0), |frame| (frame.run, frame.floor));
    let beyond = scan_tail(&mut reader, end, limit, run)?;
    if beyond.attested.max(attested_by_headers) > end {
        return Err(LogError::damage(end / bytes, end % bytes, "a durable frame is corrupt"));
    }
    if segments[0] * bytes > floor {
        return Err(LogError::damage(segments[0] - 1, 0, "the segment is missing"));
    }
    let torn_tail = (beyond.frames > 0 || beyond.has_torn_frame).then_some(TornTail {
        segment: end / bytes,
        offset: end % bytes,
        later_frames: beyond.frames,
    });
    let attested = last.map_or(end, |frame| frame.synced_through);
    Ok(ScanResult { replay, end, attested, run_max: run.max(beyond.run_max), torn_tail })
}

/// The result of scanning the blocks after the first invalid frame.
#[derive(Default)]
struct TailScan {
    /// The highest `synced_through` of a frame there.
    attested: u64,
    /// How many frames there belong to the last run or a later one.
    frames: u64,
    /// Whether the invalid frame is a torn write rather than the segment's earlier content.
    has_torn_frame: bool,
    run_max: u64,
}

fn scan_tail<D: Disk>(reader: &mut FrameReader<'_, D>, end: u64, limit: u64, run: u64) -> Result<TailScan, LogError> {
    let mut beyond = TailScan::default();
    let mut position = end;
    while position < limit {
        let Some(frame) = reader.read_frame(position)? else {
            beyond.has_torn_frame |= position == end && reader.is_frame_at(position)?;
            position += BLOCK_BYTES as u64;
            continue;
        };
        beyond.run_max = beyond.run_max.max(frame.run);
        if frame.run >= run {
            beyond.frames += 1;
            beyond.attested = beyond.attested.max(frame.synced_through);
        }
        position += frame.disk_bytes();
    }
    Ok(beyond)
}

/// Rewrites and syncs the frames that no later frame attests. They may exist only in a cache, which a power loss would destroy.
fn rewrite_unattested<D: Disk>(log: &mut Log<D>, attested: u64) -> Result<(), LogError> {
    let (bytes, salt, end) = (log.segment_bytes, log.salt, log.tail);
    let mut position = attested.max(log.live_segments[0] * bytes + BLOCK_BYTES as u64);
    let mut segments = BTreeSet::new();
    while position < end {
        position = if position.is_multiple_of(bytes) { position + BLOCK_BYTES as u64 } else { position };
        let segment = position / bytes;
        let len = WINDOW_BYTES.min(end - position).min(bytes - position % bytes);
        let mut reader = FrameReader::new(&mut log.disk, bytes, salt);
        reader.load(position, len)?;
        let FrameReader { disk, window, .. } = reader;
        disk.write(segment, position % bytes, &window.as_slice()[..len as usize])
            .map_err(|error| LogError::io("write", segment, &error))?;
        segments.insert(segment);
        position += len;
    }
    for segment in segments {
        log.disk.sync(segment).map_err(|error| LogError::io("sync", segment, &error))?;
    }
    Ok(())
}

/// Reads frames through a window on the disk.
struct FrameReader<'a, D> {
    disk: &'a mut D,
    segment_bytes: u64,
    salt: u64,
    window: AlignedBuffer,
    /// The position of the window's first byte.
    window_start: u64,
}

impl<'a, D: Disk> FrameReader<'a, D> {
    fn new(disk: &'a mut D, segment_bytes: u64, salt: u64) -> Self {
        FrameReader { disk, segment_bytes, salt, window: AlignedBuffer::default(), window_start: 0 }
    }

    /// Reads the frame at `position`, if it is valid. Its body is then in the window.
    fn read_frame(&mut self, position: u64) -> Result<Option<FrameHeader>, LogError> {
        let available = self.segment_bytes - position % self.segment_bytes;
        let seed = ChecksumSeed::new(self.salt, position / self.segment_bytes);
        let Some(frame) = FrameHeader::decode(self.bytes(position, BLOCK_BYTES as u64)?, seed, position, available) else {
            return Ok(None);
        };
        self.bytes(position, frame.disk_bytes())?;
        // A torn write cannot explain these numbers, because the header's checksum is valid.
        if frame.run > COUNTER_MAX || !frame.synced_through.is_multiple_of(BLOCK_BYTES as u64) {
            let (segment, offset) = (position / self.segment_bytes, position % self.segment_bytes);
            return Err(LogError::damage(segment, offset, "a frame has an invalid run or position"));
        }
        Ok(frame.matches(seed, self.body(&frame)).then_some(frame))
    }

    /// Whether a frame was written for `position`, valid or not.
    fn is_frame_at(&mut self, position: u64) -> Result<bool, LogError> {
        Ok(looks_like_frame(self.bytes(position, BLOCK_BYTES as u64)?, position))
    }

    /// The body of the frame that [`read_frame`](FrameReader::read_frame) returned last.
    fn body(&self, frame: &FrameHeader) -> &[u8] {
        let start = (frame.position - self.window_start) as usize + FRAME_HEADER_BYTES;
        &self.window.as_slice()[start..start + frame.body_bytes as usize]
    }

    fn bytes(&mut self, position: u64, len: u64) -> Result<&[u8], LogError> {
        let group_records = self.window_start + self.window.len() as u64;
        if position < self.window_start || position + len > group_records {
            let available = self.segment_bytes - position % self.segment_bytes;
            self.load(position, len.max(WINDOW_BYTES.min(available)))?;
        }
        let start = (position - self.window_start) as usize;
        Ok(&self.window.as_slice()[start..start + len as usize])
    }

    fn load(&mut self, position: u64, len: u64) -> Result<(), LogError> {
        let (segment, offset) = (position / self.segment_bytes, position % self.segment_bytes);
        self.window.resize(len as usize);
        self.window_start = position;
        self.disk.read(segment, offset, self.window.as_mut_slice()).map_err(|error| read_error(segment, offset, &error))
    }
}

/// The records of one group.
#[derive(Default)]
struct GroupRecords {
    records: Vec<Bytes>,
    /// The position of the first one.
    start: u64,
}

/// A record whose last fragments have not been read yet.
struct PartialRecord {
    group: GroupId,
    kind: RecordKind,
    start: u64,
    content: Vec<u8>,
}

/// Reassembles records from frames, and applies them to each group's record list.
#[derive(Default)]
struct Replay {
    groups: BTreeMap<GroupId, GroupRecords>,
    partial: Option<PartialRecord>,
    /// A checkpoint whose end has not been read yet.
    checkpoint: Option<(GroupId, GroupRecords)>,
    /// Whether a checkpoint replaced any records.
    truncated: bool,
}

impl Replay {
    /// Drops the record and the checkpoint that the previous run left incomplete.
    fn start_run(&mut self) {
        self.partial = None;
        self.checkpoint = None;
    }

    fn apply(&mut self, body: &[u8], position: u64, segment_bytes: u64) -> Result<(), LogError> {
        let damage = |what| LogError::damage(position / segment_bytes, position % segment_bytes, what);
        let body = Bytes::copy_from_slice(body);
        let mut at = 0;
        while at < body.len() {
            let record = decode_record(&body, at).ok_or_else(|| damage("a record extends past the end of its frame"))?;
            let kind = RecordKind::from_code(record.code).ok_or_else(|| damage("a record has an unknown kind"))?;
            at = record.content.end;
            self.apply_fragment(record.group, kind, record.code, body.slice(record.content), position);
        }
        Ok(())
    }

    fn apply_fragment(&mut self, group: GroupId, kind: RecordKind, code: u8, content: Bytes, position: u64) {
        let (first, last) = (code & CONTINUED_FLAG == 0, code & MORE_FLAG == 0);
        if first && last {
            return self.apply_record(group, kind, content, position);
        }
        if first {
            self.partial = Some(PartialRecord { group, kind, start: position, content: Vec::new() });
        }
        // Without a partial record, the first fragments were in a segment that was freed after a checkpoint replaced the record.
        let Some(partial) = self.partial.as_mut().filter(|partial| partial.group == group && partial.kind == kind) else {
            return;
        };
        partial.content.extend_from_slice(&content);
        if last && let Some(partial) = self.partial.take() {
            self.apply_record(group, kind, partial.content.into(), partial.start);
        }
    }

    fn apply_record(&mut self, group: GroupId, kind: RecordKind, content: Bytes, start: u64) {
        match kind {
            RecordKind::Record => self.groups.entry(group).or_insert(GroupRecords { records: Vec::new(), start }).records.push(content),
            RecordKind::CheckpointBegin => self.checkpoint = Some((group, GroupRecords { records: Vec::new(), start })),
            RecordKind::CheckpointRecord => {
                if let Some((_, group_records)) = self.checkpoint.as_mut().filter(|(checkpoint_group, _)| *checkpoint_group == group) {
                    group_records.records.push(content);
                }
            }
            RecordKind::CheckpointEnd => {
                if let Some((_, group_records)) = self.checkpoint.take().filter(|(checkpoint_group, _)| *checkpoint_group == group) {
                    self.truncated |= self.groups.insert(group, group_records).is_some();
                }
            }
            RecordKind::RemoveGroup => drop(self.groups.remove(&group)),
        }
    }
}
