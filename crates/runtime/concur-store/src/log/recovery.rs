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

use concur_base::helpers::CollectMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::disk::{AlignedBuffer, BLOCK_BYTES, Disk};
use super::error::LogError;
use super::format::{
    CONTINUATION_FLAG, ChecksumSeed, FORMAT_VERSION, FRAME_HEADER_BYTES, FrameHeader, HeaderError, MORE_FRAGMENTS_FLAG, RecordKind,
    SegmentHeader, decode_record, has_frame_signature,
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
    pub is_truncated: bool,
}

/// Frames at the end of the log that a crash left incomplete. They were never acknowledged as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub segment: u64,
    /// The offset in the segment of the first truncated frame.
    pub offset: u64,
    /// The number of complete frames after it that were also truncated.
    pub later_frame_count: u64,
}

pub(super) fn open<D: Disk>(disk: D, options: LogOptions) -> Result<(Log<D>, RecoveredLog), LogError> {
    check_segment_bytes(options.segment_bytes)?;
    if options.spare_count == 0 {
        return Err(LogError::InvalidOptions { what: "`spare_count` (at least 1)", value: 0 });
    }
    let mut log = list_segments(disk, options)?;
    let recorded_newest = log.disk.recorded_newest().map_err(|error| LogError::io("look up the newest", 0, &error))?;
    let Some(&last_segment) = log.live_segments.back() else {
        log.spare_count_target = log.scale_spare_count(options.spare_count);
        return create(log, options.must_exist || recorded_newest.is_some());
    };
    let attested_position = check_headers(&mut log)?;
    log.spare_count_target = log.scale_spare_count(options.spare_count);
    if let Some(recorded_newest) = recorded_newest.filter(|recorded_newest| *recorded_newest > last_segment) {
        return Err(LogError::damage(recorded_newest, 0, "the segment is missing"));
    }
    let scan_result = scan(&mut log, attested_position)?;
    let end_segment = scan_result.end / log.segment_bytes;
    let newest_segment = last_segment.min(end_segment);
    if recorded_newest != Some(newest_segment) {
        // Record it before the later segments are removed.
        log.disk.record_newest(newest_segment).map_err(|error| LogError::io("record the newest", newest_segment, &error))?;
    }
    while let Some(&segment) = log.live_segments.back().filter(|segment| **segment > end_segment) {
        log.live_segments.pop_back();
        log.recycle_segment(segment)?;
    }
    let first_segment = log.live_segments[0];
    log.tail_position = scan_result.end;
    log.run_number = scan_result.run_max;
    rewrite_unattested(&mut log, scan_result.attested_position)?;
    log.retained_from = scan_result.replay.groups.iter().map(|(group, group_records)| (*group, group_records.start)).collect_map();
    begin_run(&mut log)?;
    let is_truncated = first_segment > 0 || scan_result.replay.is_truncated;
    let groups = scan_result.replay.groups.into_iter().map(|(group, group_records)| (group, group_records.records)).collect_map();
    Ok((log, RecoveredLog { groups, torn_tail: scan_result.torn_tail, is_new: false, end: Position(scan_result.end), is_truncated }))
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
    let (live_segments, spares): (Vec<u64>, Vec<u64>) = ids.into_iter().partition(|id| id & SPARE_BIT == 0);
    Ok(Log {
        disk,
        identity: options.identity,
        segment_bytes: options.segment_bytes,
        salt: options.salt,
        run_number: 0,
        live_segments: VecDeque::from(live_segments),
        last_spare: spares.last().map_or(0, |spare| spare & !SPARE_BIT),
        spares: BTreeSet::from_iter(spares),
        spare_count_target: options.spare_count,
        preparing_spare: None,
        is_out_of_space: false,
        tail_position: 0,
        dirty_segments: BTreeSet::new(),
        synced_position: 0,
        attested_position: 0,
        content_end: 0,
        written_floor: 0,
        durable_floor: 0,
        retained_from: BTreeMap::new(),
        pending_checkpoint: None,
        completed_checkpoint: None,
        checkpoint_step_bytes: options.checkpoint_step_bytes.max(1),
        pending_truncations: Vec::new(),
        written_truncations: Vec::new(),
        pending_frame: AlignedBuffer::default(),
        scrub: None,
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
    log.run_number += 1;
    log.synced_position = log.tail_position;
    log.content_end = log.tail_position;
    log.pending_frame.resize(FRAME_HEADER_BYTES);
    log.write_frame()?;
    log.sync()?;
    Ok(())
}

/// Checks that the segments belong to one log and to this node. Returns the highest position that their headers attest.
fn check_headers<D: Disk>(log: &mut Log<D>) -> Result<u64, LogError> {
    let mut block = AlignedBuffer::default();
    block.resize(BLOCK_BYTES);
    let mut attested_position = 0;
    for (index, &segment) in log.live_segments.iter().enumerate() {
        let expected_segment = log.live_segments[0] + index as u64;
        if segment != expected_segment {
            return Err(LogError::damage(expected_segment, 0, "the segment is missing"));
        }
        log.disk.read(segment, 0, block.as_mut_slice()).map_err(|error| read_error(segment, 0, &error))?;
        let header = SegmentHeader::decode(block.as_slice()).map_err(|header_error| match header_error {
            HeaderError::Corrupt => LogError::damage(segment, 0, "the segment header is corrupt"),
            HeaderError::NewerFormat(format) => LogError::NewerFormat { segment, found: format, supported: FORMAT_VERSION },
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
        attested_position = attested_position.max(header.synced_through);
    }
    Ok(attested_position)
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
    attested_position: u64,
    /// The highest run of any frame, including truncated ones.
    run_max: u64,
    torn_tail: Option<TornTail>,
}

fn scan<D: Disk>(log: &mut Log<D>, attested_by_headers: u64) -> Result<ScanResult, LogError> {
    let (segments, segment_bytes) = (log.live_segments.clone(), log.segment_bytes);
    let mut reader = FrameReader::new(&mut log.disk, segment_bytes, log.salt);
    let mut replay = Replay::default();
    let mut last_frame: Option<FrameHeader> = None;
    let mut end = segments[0] * segment_bytes + BLOCK_BYTES as u64;
    let limit = (segments[segments.len() - 1] + 1) * segment_bytes;
    while end < limit {
        end = if end.is_multiple_of(segment_bytes) { end + BLOCK_BYTES as u64 } else { end };
        let run_number = last_frame.map_or(0, |frame| frame.run_number);
        match reader.read_frame(end)? {
            Some(frame) if frame.run_number >= run_number => {
                if frame.run_number > run_number {
                    replay.start_run();
                }
                replay.apply(reader.body(&frame), end, segment_bytes)?;
                end += frame.disk_bytes();
                last_frame = Some(frame);
            }
            _ => break,
        }
    }
    let (run_number, floor) = last_frame.map_or((0, 0), |frame| (frame.run_number, frame.floor));
    let tail_scan = scan_tail(&mut reader, end, limit, run_number)?;
    if tail_scan.attested_position.max(attested_by_headers) > end {
        return Err(LogError::damage(end / segment_bytes, end % segment_bytes, "a durable frame is corrupt"));
    }
    if segments[0] * segment_bytes > floor {
        return Err(LogError::damage(segments[0] - 1, 0, "the segment is missing"));
    }
    let torn_tail = (tail_scan.frame_count > 0 || tail_scan.has_torn_frame).then_some(TornTail {
        segment: end / segment_bytes,
        offset: end % segment_bytes,
        later_frame_count: tail_scan.frame_count,
    });
    let attested_position = last_frame.map_or(end, |frame| frame.synced_through);
    Ok(ScanResult { replay, end, attested_position, run_max: run_number.max(tail_scan.run_max), torn_tail })
}

/// The result of scanning the blocks after the first invalid frame.
#[derive(Default)]
struct TailScan {
    /// The highest `synced_through` of a frame there.
    attested_position: u64,
    /// How many frames there belong to the last run or a later one.
    frame_count: u64,
    /// Whether the invalid frame is a torn write rather than the segment's earlier content.
    has_torn_frame: bool,
    run_max: u64,
}

fn scan_tail<D: Disk>(reader: &mut FrameReader<'_, D>, end: u64, limit: u64, run_number: u64) -> Result<TailScan, LogError> {
    let mut tail_scan = TailScan::default();
    let mut position = end;
    while position < limit {
        let Some(frame) = reader.read_frame(position)? else {
            tail_scan.has_torn_frame |= position == end && reader.is_frame_at(position)?;
            position += BLOCK_BYTES as u64;
            continue;
        };
        tail_scan.run_max = tail_scan.run_max.max(frame.run_number);
        if frame.run_number >= run_number {
            tail_scan.frame_count += 1;
            tail_scan.attested_position = tail_scan.attested_position.max(frame.synced_through);
        }
        // The body is scanned too: once the new run overwrites this header, a frame inside it would become visible.
        position += BLOCK_BYTES as u64;
    }
    Ok(tail_scan)
}

/// Rewrites and syncs the frames that no later frame attests. They may exist only in a cache, which a power loss would destroy.
fn rewrite_unattested<D: Disk>(log: &mut Log<D>, attested_position: u64) -> Result<(), LogError> {
    let (segment_bytes, salt, end) = (log.segment_bytes, log.salt, log.tail_position);
    let mut position = attested_position.max(log.live_segments[0] * segment_bytes + BLOCK_BYTES as u64);
    let mut segments = BTreeSet::new();
    while position < end {
        position = if position.is_multiple_of(segment_bytes) { position + BLOCK_BYTES as u64 } else { position };
        let segment = position / segment_bytes;
        let len = WINDOW_BYTES.min(end - position).min(segment_bytes - position % segment_bytes);
        let mut reader = FrameReader::new(&mut log.disk, segment_bytes, salt);
        reader.load_window(position, len)?;
        let FrameReader { disk, window, .. } = reader;
        disk.write(segment, position % segment_bytes, &window.as_slice()[..len as usize])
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
        let available_bytes = self.segment_bytes - position % self.segment_bytes;
        let seed = ChecksumSeed::new(self.salt, position / self.segment_bytes);
        let Some(frame) = FrameHeader::decode(self.bytes(position, BLOCK_BYTES as u64)?, seed, position, available_bytes) else {
            return Ok(None);
        };
        self.bytes(position, frame.disk_bytes())?;
        // A torn write cannot explain these numbers, because the header's checksum is valid.
        if frame.run_number > COUNTER_MAX || !frame.synced_through.is_multiple_of(BLOCK_BYTES as u64) {
            let (segment, offset) = (position / self.segment_bytes, position % self.segment_bytes);
            return Err(LogError::damage(segment, offset, "a frame has an invalid run or position"));
        }
        Ok(frame.matches_body(seed, self.body(&frame)).then_some(frame))
    }

    /// Whether a frame was written for `position`, valid or not.
    fn is_frame_at(&mut self, position: u64) -> Result<bool, LogError> {
        Ok(has_frame_signature(self.bytes(position, BLOCK_BYTES as u64)?, position))
    }

    /// The body of the frame that [`read_frame`](FrameReader::read_frame) returned last.
    fn body(&self, frame: &FrameHeader) -> &[u8] {
        let start = (frame.position - self.window_start) as usize + FRAME_HEADER_BYTES;
        &self.window.as_slice()[start..start + frame.body_bytes as usize]
    }

    fn bytes(&mut self, position: u64, len: u64) -> Result<&[u8], LogError> {
        let window_end = self.window_start + self.window.len() as u64;
        if position < self.window_start || position + len > window_end {
            let available_bytes = self.segment_bytes - position % self.segment_bytes;
            self.load_window(position, len.max(WINDOW_BYTES.min(available_bytes)))?;
        }
        let start = (position - self.window_start) as usize;
        Ok(&self.window.as_slice()[start..start + len as usize])
    }

    fn load_window(&mut self, position: u64, len: u64) -> Result<(), LogError> {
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
    partial_record: Option<PartialRecord>,
    /// A checkpoint whose end has not been read yet.
    partial_checkpoint: Option<(GroupId, GroupRecords)>,
    /// Whether a checkpoint replaced any records.
    is_truncated: bool,
}

impl Replay {
    /// Drops the record and the checkpoint that the previous run left incomplete.
    fn start_run(&mut self) {
        self.partial_record = None;
        self.partial_checkpoint = None;
    }

    fn apply(&mut self, body: &[u8], position: u64, segment_bytes: u64) -> Result<(), LogError> {
        let damage_error = |what| LogError::damage(position / segment_bytes, position % segment_bytes, what);
        let body = Bytes::copy_from_slice(body);
        let mut offset = 0;
        while offset < body.len() {
            let record = decode_record(&body, offset).ok_or_else(|| damage_error("a record extends past the end of its frame"))?;
            let kind = RecordKind::from_code(record.code).ok_or_else(|| damage_error("a record has an unknown kind"))?;
            offset = record.content.end;
            self.apply_fragment(record.group, kind, record.code, body.slice(record.content), position);
        }
        Ok(())
    }

    fn apply_fragment(&mut self, group: GroupId, kind: RecordKind, code: u8, content: Bytes, position: u64) {
        let (is_first, is_last) = (code & CONTINUATION_FLAG == 0, code & MORE_FRAGMENTS_FLAG == 0);
        if is_first && is_last {
            return self.apply_record(group, kind, content, position);
        }
        if is_first {
            self.partial_record = Some(PartialRecord { group, kind, start: position, content: Vec::new() });
        }
        // Without a partial record, the first fragments were in a segment that was freed after a checkpoint replaced the record.
        let Some(partial_record) =
            self.partial_record.as_mut().filter(|partial_record| partial_record.group == group && partial_record.kind == kind)
        else {
            return;
        };
        partial_record.content.extend_from_slice(&content);
        if is_last && let Some(partial_record) = self.partial_record.take() {
            self.apply_record(group, kind, partial_record.content.into(), partial_record.start);
        }
    }

    fn apply_record(&mut self, group: GroupId, kind: RecordKind, content: Bytes, start: u64) {
        match kind {
            RecordKind::Record => self.groups.entry(group).or_insert(GroupRecords { records: Vec::new(), start }).records.push(content),
            RecordKind::CheckpointBegin => self.partial_checkpoint = Some((group, GroupRecords { records: Vec::new(), start })),
            RecordKind::CheckpointRecord => {
                if let Some((_, group_records)) =
                    self.partial_checkpoint.as_mut().filter(|(checkpoint_group, _)| *checkpoint_group == group)
                {
                    group_records.records.push(content);
                }
            }
            RecordKind::CheckpointEnd => {
                if let Some((_, group_records)) = self.partial_checkpoint.take().filter(|(checkpoint_group, _)| *checkpoint_group == group)
                {
                    self.is_truncated |= self.groups.insert(group, group_records).is_some();
                }
            }
            RecordKind::RemoveGroup => drop(self.groups.remove(&group)),
        }
    }
}
