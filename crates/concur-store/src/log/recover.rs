//! Opening a log: recovery reads the stream from its first segment on, decides whether it ends in a torn tail or in damage, and begins a
//! new run.
//!
//! The order matters. The segment headers come first, since they tell the owner and the size of the segments. Then the frames, one after
//! another, up to the first invalid one. Then every block after that one, in search of frames which prove that the invalid one was durable.
//! Only if there is no contradiction does recovery write anything: first the frames that no later one attests, once more, then the empty
//! frame of the new run.
//!
//! For example, a log has written these frames, one block of 4096 bytes each. It synced after A, after B, and then not before the power
//! failed:
//!
//! ```text
//! position          4096    8192    12288   16384
//! frame             A       B       C       D
//! synced_through    4096    8192    12288   12288
//! after the crash   valid   valid   torn    valid
//! ```
//!
//! Recovery reads A and B and stops at C, at position 12288. It looks further and finds D, which was written when only the frames below
//! 12288 were durable. So nobody was ever told that C is durable. C and D are a torn tail, and both are cut off. Recovery writes the empty
//! frame of the new run over C. D stays on the disk, but belongs to an older run and is ignored.
//!
//! Had the log synced C and D and then written a frame E, that one would carry `synced_through` = 20480. With the same torn C, recovery
//! would find E, which says that everything below 20480 was durable. Then the disk has changed a synced frame: that is damage, and the node
//! must not vote.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::disk::{AlignedBuffer, BLOCK, Disk};
use super::error::LogError;
use super::format::{
    CONTINUED, FORMAT_VERSION, FRAME_HEADER, FrameHeader, HeaderFault, Kind, MORE, Seed, SegmentHeader, claims_frame, record_at,
};
use super::{GroupId, Log, LogOptions, Position, SPARE};

/// How many bytes are read from the disk at once.
const WINDOW_BYTES: u64 = 1 << 20;
/// The largest size of a segment.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// No log reaches a higher position or run. Recovery refuses one, so that counting on from it cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;

/// The content of an opened log. All of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// For each group, the records from its last complete checkpoint on, in the order in which they were appended.
    pub groups: BTreeMap<GroupId, Vec<Bytes>>,
    /// The torn tail that was cut off, if there was one.
    pub torn: Option<TornTail>,
    /// Whether the log is new.
    pub fresh: bool,
    /// The position after the last record.
    pub end: Position,
    /// Whether some records are gone because applied state replaced them.
    pub shortened: bool,
}

/// Frames at the end that a crash left incomplete. Nobody was told that they were durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub segment: u64,
    /// The offset in the segment of the first frame that was cut off.
    pub offset: u64,
    /// How many complete frames after it were cut off too.
    pub frames_beyond: u64,
}

pub(super) fn open<D: Disk>(disk: D, options: LogOptions) -> Result<(Log<D>, Recovered), LogError> {
    check_segment_bytes(options.segment_bytes)?;
    if options.spares == 0 {
        return Err(LogError::Options { what: "fewer than one spare segment", value: 0 });
    }
    let mut log = begin(disk, options)?;
    let named = log.disk.named().map_err(|error| LogError::failed("name", 0, &error))?;
    let Some(&last) = log.live.back() else {
        return create(log, options.must_exist || named.is_some());
    };
    let attested = check_headers(&mut log)?;
    if let Some(named) = named.filter(|named| *named > last) {
        return Err(LogError::damage(named, 0, "the segment is missing"));
    }
    let found = scan(&mut log, attested)?;
    let beyond = found.end / log.segment_bytes;
    let newest = last.min(beyond);
    if named != Some(newest) {
        // Named before the segments beyond it are removed.
        log.disk.name(newest).map_err(|error| LogError::failed("name", newest, &error))?;
    }
    while let Some(&segment) = log.live.back().filter(|segment| **segment > beyond) {
        log.live.pop_back();
        log.retire(segment)?;
    }
    let first = log.live[0];
    log.tail = found.end;
    log.run = found.run_max;
    rewrite(&mut log, found.attested)?;
    log.needs = found.replay.groups.iter().map(|(group, held)| (*group, held.start)).collect();
    begin_run(&mut log)?;
    let shortened = first > 0 || found.replay.shortened;
    let groups = found.replay.groups.into_iter().map(|(group, held)| (group, held.records)).collect();
    Ok((log, Recovered { groups, torn: found.torn, fresh: false, end: Position(found.end), shortened }))
}

fn check_segment_bytes(bytes: u64) -> Result<(), LogError> {
    if !bytes.is_multiple_of(BLOCK as u64) || !(2 * BLOCK as u64..=SEGMENT_BYTES_MAX).contains(&bytes) {
        return Err(LogError::Options { what: "segments of such a size", value: bytes });
    }
    Ok(())
}

/// The log before anything is read: which segments there are.
fn begin<D: Disk>(disk: D, options: LogOptions) -> Result<Log<D>, LogError> {
    let mut ids = disk.list().map_err(|error| LogError::failed("list", 0, &error))?;
    ids.sort_unstable();
    let (live, spares): (Vec<u64>, Vec<u64>) = ids.into_iter().partition(|id| id & SPARE == 0);
    Ok(Log {
        disk,
        identity: options.identity,
        segment_bytes: options.segment_bytes,
        salt: options.salt,
        run: 0,
        live: VecDeque::from(live),
        spare_next: spares.last().map_or(0, |spare| spare & !SPARE),
        spares: BTreeSet::from_iter(spares),
        spares_wanted: options.spares,
        preparing: None,
        no_space: false,
        tail: 0,
        dirty: BTreeSet::new(),
        synced: 0,
        attested: 0,
        content_end: 0,
        floor_written: 0,
        floor_durable: 0,
        needs: BTreeMap::new(),
        unfinished: None,
        checkpointed_bytes: None,
        checkpoint_step_bytes: options.checkpoint_step_bytes.max(1),
        checkpoints_pending: Vec::new(),
        checkpoints_written: Vec::new(),
        pending: AlignedBuffer::default(),
        failed: None,
    })
}

fn create<D: Disk>(mut log: Log<D>, must_exist: bool) -> Result<(Log<D>, Recovered), LogError> {
    if must_exist {
        return Err(LogError::Missing);
    }
    // Spares without a log are left over from an interrupted creation. Nobody recorded their size, so they are removed.
    while let Some(spare) = log.spares.pop_first() {
        log.disk.remove(spare).map_err(|error| LogError::failed("remove", spare, &error))?;
    }
    begin_run(&mut log)?;
    Ok((log, Recovered { fresh: true, ..Recovered::default() }))
}

/// Writes and syncs the empty frame that begins a run and attests everything before it.
fn begin_run<D: Disk>(log: &mut Log<D>) -> Result<(), LogError> {
    log.run += 1;
    log.synced = log.tail;
    log.content_end = log.tail;
    log.pending.resize(FRAME_HEADER);
    log.write_frame()?;
    log.sync()?;
    Ok(())
}

/// Checks that the segments belong together and to the node that opens them. Returns the highest position that their headers attest.
fn check_headers<D: Disk>(log: &mut Log<D>) -> Result<u64, LogError> {
    let mut block = AlignedBuffer::default();
    block.resize(BLOCK);
    let mut attested = 0;
    for (index, &segment) in log.live.iter().enumerate() {
        let expected = log.live[0] + index as u64;
        if segment != expected {
            return Err(LogError::damage(expected, 0, "the segment is missing"));
        }
        log.disk.read(segment, 0, block.as_mut_slice()).map_err(|error| unreadable(segment, 0, &error))?;
        let header = SegmentHeader::decode(block.as_slice()).map_err(|fault| match fault {
            HeaderFault::Unreadable => LogError::damage(segment, 0, "its header is not as it was written"),
            HeaderFault::Newer(found) => LogError::Newer { segment, found, supported: FORMAT_VERSION },
        })?;
        if header.identity != log.identity {
            return Err(LogError::Foreign { found: header.identity, expected: log.identity });
        }
        if header.segment != segment {
            return Err(LogError::damage(segment, 0, "its header is that of another segment"));
        }
        if index == 0 {
            check_segment_bytes(header.segment_bytes).map_err(|_| LogError::damage(segment, 0, "its header states an impossible size"))?;
            log.segment_bytes = header.segment_bytes;
            log.salt = header.salt;
        }
        if header.segment_bytes != log.segment_bytes || header.salt != log.salt {
            return Err(LogError::damage(segment, 0, "its header is that of another log"));
        }
        if segment > COUNTER_MAX / log.segment_bytes {
            return Err(LogError::damage(segment, 0, "its header states an impossible number"));
        }
        attested = attested.max(header.synced_through);
    }
    Ok(attested)
}

/// The error for a failed read: a file that is too short is damaged, and anything else is a failure of the disk.
fn unreadable(segment: u64, offset: u64, error: &std::io::Error) -> LogError {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => LogError::damage(segment, offset, "the segment is shorter than it was"),
        _ => LogError::failed("read", segment, error),
    }
}

/// The result of the scan.
struct Found {
    replay: Replay,
    /// Where the stream ends.
    end: u64,
    /// The `synced_through` of the last frame.
    attested: u64,
    /// The highest run of any frame, cut off or not.
    run_max: u64,
    torn: Option<TornTail>,
}

fn scan<D: Disk>(log: &mut Log<D>, attested_by_headers: u64) -> Result<Found, LogError> {
    let (segments, bytes) = (log.live.clone(), log.segment_bytes);
    let mut reader = Reader::new(&mut log.disk, bytes, log.salt);
    let mut replay = Replay::default();
    let mut last: Option<FrameHeader> = None;
    let mut end = segments[0] * bytes + BLOCK as u64;
    let final_end = (segments[segments.len() - 1] + 1) * bytes;
    while end < final_end {
        end = if end.is_multiple_of(bytes) { end + BLOCK as u64 } else { end };
        let run = last.map_or(0, |frame| frame.run);
        match reader.frame(end)? {
            Some(frame) if frame.run >= run => {
                if frame.run > run {
                    replay.new_run();
                }
                replay.apply(reader.body(&frame), end, bytes)?;
                end += frame.disk_bytes();
                last = Some(frame);
            }
            _ => break,
        }
    }
    let (run, floor) = last.map_or((0, 0), |frame| (frame.run, frame.floor));
    let beyond = look_beyond(&mut reader, end, final_end, run)?;
    if beyond.attested.max(attested_by_headers) > end {
        return Err(LogError::damage(end / bytes, end % bytes, "a frame that was durable is not as it was written"));
    }
    if segments[0] * bytes > floor {
        return Err(LogError::damage(segments[0] - 1, 0, "the segment is missing"));
    }
    let torn = (beyond.frames > 0 || beyond.claimed).then_some(TornTail {
        segment: end / bytes,
        offset: end % bytes,
        frames_beyond: beyond.frames,
    });
    let attested = last.map_or(end, |frame| frame.synced_through);
    Ok(Found { replay, end, attested, run_max: run.max(beyond.run_max), torn })
}

/// What lies after the first invalid frame.
#[derive(Default)]
struct Beyond {
    /// The highest `synced_through` of a frame there.
    attested: u64,
    /// How many frames there belong to the last run or a later one.
    frames: u64,
    /// Whether the invalid frame was really written there, and is not just the segment's earlier content.
    claimed: bool,
    run_max: u64,
}

fn look_beyond<D: Disk>(reader: &mut Reader<'_, D>, end: u64, final_end: u64, run: u64) -> Result<Beyond, LogError> {
    let mut beyond = Beyond::default();
    let mut at = end;
    while at < final_end {
        let Some(frame) = reader.frame(at)? else {
            beyond.claimed |= at == end && reader.claimed(at)?;
            at += BLOCK as u64;
            continue;
        };
        beyond.run_max = beyond.run_max.max(frame.run);
        if frame.run >= run {
            beyond.frames += 1;
            beyond.attested = beyond.attested.max(frame.synced_through);
        }
        at += frame.disk_bytes();
    }
    Ok(beyond)
}

/// Writes the frames that no later one attests once more, and syncs them. They may exist only in a cache, which a power loss destroys.
fn rewrite<D: Disk>(log: &mut Log<D>, attested: u64) -> Result<(), LogError> {
    let (bytes, salt, end) = (log.segment_bytes, log.salt, log.tail);
    let mut at = attested.max(log.live[0] * bytes + BLOCK as u64);
    let mut segments = BTreeSet::new();
    while at < end {
        at = if at.is_multiple_of(bytes) { at + BLOCK as u64 } else { at };
        let segment = at / bytes;
        let len = WINDOW_BYTES.min(end - at).min(bytes - at % bytes);
        let mut reader = Reader::new(&mut log.disk, bytes, salt);
        reader.load(at, len)?;
        let Reader { disk, window, .. } = reader;
        disk.write(segment, at % bytes, &window.as_slice()[..len as usize]).map_err(|error| LogError::failed("write", segment, &error))?;
        segments.insert(segment);
        at += len;
    }
    for segment in segments {
        log.disk.sync(segment).map_err(|error| LogError::failed("sync", segment, &error))?;
    }
    Ok(())
}

/// Reads frames through a window on the disk.
struct Reader<'a, D> {
    disk: &'a mut D,
    segment_bytes: u64,
    salt: u64,
    window: AlignedBuffer,
    /// The position of the window's first byte.
    window_start: u64,
}

impl<'a, D: Disk> Reader<'a, D> {
    fn new(disk: &'a mut D, segment_bytes: u64, salt: u64) -> Self {
        Reader { disk, segment_bytes, salt, window: AlignedBuffer::default(), window_start: 0 }
    }

    /// The frame at `position`, if there is a valid one. Its body is then in the window.
    fn frame(&mut self, position: u64) -> Result<Option<FrameHeader>, LogError> {
        let room = self.segment_bytes - position % self.segment_bytes;
        let seed = Seed::new(self.salt, position / self.segment_bytes);
        let Some(frame) = FrameHeader::decode(self.bytes(position, BLOCK as u64)?, seed, position, room) else {
            return Ok(None);
        };
        self.bytes(position, frame.disk_bytes())?;
        // A torn write cannot explain these numbers, because the header's checksum is right.
        if frame.run > COUNTER_MAX || !frame.synced_through.is_multiple_of(BLOCK as u64) {
            let (segment, offset) = (position / self.segment_bytes, position % self.segment_bytes);
            return Err(LogError::damage(segment, offset, "a frame states an impossible run or position"));
        }
        Ok(frame.matches(seed, self.body(&frame)).then_some(frame))
    }

    /// Whether a frame was written for `position`, valid or not.
    fn claimed(&mut self, position: u64) -> Result<bool, LogError> {
        Ok(claims_frame(self.bytes(position, BLOCK as u64)?, position))
    }

    /// The body of the frame that [`frame`](Reader::frame) returned last.
    fn body(&self, frame: &FrameHeader) -> &[u8] {
        let start = (frame.position - self.window_start) as usize + FRAME_HEADER;
        &self.window.as_slice()[start..start + frame.body_bytes as usize]
    }

    fn bytes(&mut self, position: u64, len: u64) -> Result<&[u8], LogError> {
        let held = self.window_start + self.window.len() as u64;
        if position < self.window_start || position + len > held {
            let room = self.segment_bytes - position % self.segment_bytes;
            self.load(position, len.max(WINDOW_BYTES.min(room)))?;
        }
        let start = (position - self.window_start) as usize;
        Ok(&self.window.as_slice()[start..start + len as usize])
    }

    fn load(&mut self, position: u64, len: u64) -> Result<(), LogError> {
        let (segment, offset) = (position / self.segment_bytes, position % self.segment_bytes);
        self.window.resize(len as usize);
        self.window_start = position;
        self.disk.read(segment, offset, self.window.as_mut_slice()).map_err(|error| unreadable(segment, offset, &error))
    }
}

/// The records of one group.
#[derive(Default)]
struct Held {
    records: Vec<Bytes>,
    /// The position of the first one.
    start: u64,
}

/// A record whose last pieces were not read yet.
struct Partial {
    group: GroupId,
    kind: Kind,
    start: u64,
    content: Vec<u8>,
}

/// Assembles records from frames, and what each group holds from records.
#[derive(Default)]
struct Replay {
    groups: BTreeMap<GroupId, Held>,
    partial: Option<Partial>,
    /// A checkpoint whose end was not read yet.
    checkpoint: Option<(GroupId, Held)>,
    /// Whether a checkpoint replaced any records.
    shortened: bool,
}

impl Replay {
    /// Drops what the previous run did not complete.
    fn new_run(&mut self) {
        self.partial = None;
        self.checkpoint = None;
    }

    fn apply(&mut self, body: &[u8], position: u64, segment_bytes: u64) -> Result<(), LogError> {
        let damage = |what| LogError::damage(position / segment_bytes, position % segment_bytes, what);
        let body = Bytes::copy_from_slice(body);
        let mut at = 0;
        while at < body.len() {
            let record = record_at(&body, at).ok_or_else(|| damage("a record does not end within its frame"))?;
            let kind = Kind::of(record.code).ok_or_else(|| damage("a record is of no known kind"))?;
            at = record.content.end;
            self.piece(record.group, kind, record.code, body.slice(record.content), position);
        }
        Ok(())
    }

    fn piece(&mut self, group: GroupId, kind: Kind, code: u8, content: Bytes, position: u64) {
        let (first, last) = (code & CONTINUED == 0, code & MORE == 0);
        if first && last {
            return self.record(group, kind, content, position);
        }
        if first {
            self.partial = Some(Partial { group, kind, start: position, content: Vec::new() });
        }
        // The first pieces of this record were in a segment that is freed, because a checkpoint replaced the record.
        let Some(partial) = self.partial.as_mut().filter(|partial| partial.group == group && partial.kind == kind) else {
            return;
        };
        partial.content.extend_from_slice(&content);
        if last && let Some(partial) = self.partial.take() {
            self.record(group, kind, partial.content.into(), partial.start);
        }
    }

    fn record(&mut self, group: GroupId, kind: Kind, content: Bytes, start: u64) {
        match kind {
            Kind::Record => self.groups.entry(group).or_insert(Held { records: Vec::new(), start }).records.push(content),
            Kind::CheckpointBegin => self.checkpoint = Some((group, Held { records: Vec::new(), start })),
            Kind::CheckpointRecord => {
                if let Some((_, held)) = self.checkpoint.as_mut().filter(|(of, _)| *of == group) {
                    held.records.push(content);
                }
            }
            Kind::CheckpointEnd => {
                if let Some((_, held)) = self.checkpoint.take().filter(|(of, _)| *of == group) {
                    self.shortened |= self.groups.insert(group, held).is_some();
                }
            }
            Kind::Forget => drop(self.groups.remove(&group)),
        }
    }
}
