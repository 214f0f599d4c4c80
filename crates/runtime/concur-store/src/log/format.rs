//! The log's on-disk format. All numbers are little-endian.
//!
//! A segment starts with a header block:
//!
//! | bytes | content |
//! | --- | --- |
//! | 0–7 | `CONCURWL` |
//! | 8–11 | format version |
//! | 12–15 | CRC-32 of the version and of bytes 16 to the end of the block |
//! | 16–23 | segment number (also its generation: a number is never reused for different log content) |
//! | 24–31 | segment size |
//! | 32–47 | cluster, node |
//! | 48–55 | salt |
//! | 56–63 | `synced_through` when the segment was started |
//!
//! The first sixteen bytes have the same meaning in every version, so an older release can tell a newer log from a damaged one.
//!
//! Frames follow, each starting on a block boundary and zero-padded to the next:
//!
//! | bytes | content |
//! | --- | --- |
//! | 0–3 | `FRAM` |
//! | 4–7 | CRC-32 of bytes 8–47, seeded with the salt and the segment number |
//! | 8–15 | the frame's own position |
//! | 16–23 | run: how many times the log had been opened when this frame was written |
//! | 24–31 | `synced_through`: the durable position before this frame was written |
//! | 32–39 | floor: recovery needs nothing below this position |
//! | 40–43 | body length |
//! | 44–47 | CRC-32 of the body, seeded with the seed above, the position and the run |
//!
//! The body consists of records: group (8 bytes), kind (1), length (4), content. A record that does not fit into the rest of a segment is
//! split into fragments: all but the last carry [`MORE_FRAGMENTS_FLAG`], and all but the first carry [`CONTINUATION_FLAG`].

use super::disk::BLOCK_BYTES;
use concur_base::GroupId;

/// The node that owns the log. A log with another identity is rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogIdentity {
    /// The cluster.
    pub cluster: u64,
    /// The node id.
    pub node: u64,
}

/// The format version that this release writes, and the newest that it reads.
pub const FORMAT_VERSION: u32 = 1;

const SEGMENT_MAGIC: &[u8; 8] = b"CONCURWL";
const FRAME_MAGIC: &[u8; 4] = b"FRAM";

/// The size of a frame's header.
pub(super) const FRAME_HEADER_BYTES: usize = 48;
/// The size of a record's header.
pub(super) const RECORD_HEADER_BYTES: usize = 13;

/// Marks a record whose content continues in the next record.
pub(super) const MORE_FRAGMENTS_FLAG: u8 = 0x80;
/// Marks a record that continues the previous one.
pub(super) const CONTINUATION_FLAG: u8 = 0x40;

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) segment: u64,
    pub(super) segment_bytes: u64,
    pub(super) identity: LogIdentity,
    pub(super) salt: u64,
    pub(super) synced_through: u64,
}

/// The reason a segment header was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    /// The header is missing or corrupt.
    Corrupt,
    /// A newer release wrote the header.
    NewerFormat(u32),
}

impl SegmentHeader {
    /// Writes the header into the first block of `block`.
    pub(super) fn encode(&self, block: &mut [u8]) {
        assert_eq!(block.len(), BLOCK_BYTES);
        block.fill(0);
        block[0..8].copy_from_slice(SEGMENT_MAGIC);
        block[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        block[16..24].copy_from_slice(&self.segment.to_le_bytes());
        block[24..32].copy_from_slice(&self.segment_bytes.to_le_bytes());
        block[32..40].copy_from_slice(&self.identity.cluster.to_le_bytes());
        block[40..48].copy_from_slice(&self.identity.node.to_le_bytes());
        block[48..56].copy_from_slice(&self.salt.to_le_bytes());
        block[56..64].copy_from_slice(&self.synced_through.to_le_bytes());
        let crc = segment_header_crc(block);
        block[12..16].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes a header.
    pub(super) fn decode(block: &[u8]) -> Result<SegmentHeader, HeaderError> {
        if block.len() != BLOCK_BYTES || &block[0..8] != SEGMENT_MAGIC || u32_at(block, 12) != segment_header_crc(block) {
            return Err(HeaderError::Corrupt);
        }
        match u32_at(block, 8) {
            0 => Err(HeaderError::Corrupt),
            version if version > FORMAT_VERSION => Err(HeaderError::NewerFormat(version)),
            _ => Ok(SegmentHeader {
                segment: u64_at(block, 16),
                segment_bytes: u64_at(block, 24),
                identity: LogIdentity { cluster: u64_at(block, 32), node: u64_at(block, 40) },
                salt: u64_at(block, 48),
                synced_through: u64_at(block, 56),
            }),
        }
    }
}

/// The checksum that a header of any version must carry.
pub(super) fn segment_header_crc(block: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&block[8..12]);
    crc.update(&block[16..]);
    crc.finalize()
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) position: u64,
    pub(super) run_number: u64,
    pub(super) synced_through: u64,
    pub(super) floor: u64,
    pub(super) body_bytes: u32,
    pub(super) body_crc: u32,
}

/// The initial value for every checksum in a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChecksumSeed(u32);

impl ChecksumSeed {
    pub(super) fn new(salt: u64, segment: u64) -> ChecksumSeed {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&salt.to_le_bytes());
        crc.update(&segment.to_le_bytes());
        ChecksumSeed(crc.finalize())
    }

    fn body_crc(self, position: u64, run_number: u64, body: &[u8]) -> u32 {
        let mut crc = crc32fast::Hasher::new_with_initial(self.0);
        crc.update(&position.to_le_bytes());
        crc.update(&run_number.to_le_bytes());
        crc.update(body);
        crc.finalize()
    }

    fn frame_header_crc(self, bytes: &[u8]) -> u32 {
        let mut crc = crc32fast::Hasher::new_with_initial(self.0);
        crc.update(&bytes[8..FRAME_HEADER_BYTES]);
        crc.finalize()
    }
}

impl FrameHeader {
    /// Fills in the header of a frame whose body is already in place.
    pub(super) fn encode(frame: &mut [u8], seed: ChecksumSeed, position: u64, run_number: u64, synced_through: u64, floor: u64) {
        let (header, body) = frame.split_at_mut(FRAME_HEADER_BYTES);
        let body_bytes = u32::try_from(body.len()).expect("a frame fits into a segment");
        header[0..4].copy_from_slice(FRAME_MAGIC);
        header[8..16].copy_from_slice(&position.to_le_bytes());
        header[16..24].copy_from_slice(&run_number.to_le_bytes());
        header[24..32].copy_from_slice(&synced_through.to_le_bytes());
        header[32..40].copy_from_slice(&floor.to_le_bytes());
        header[40..44].copy_from_slice(&body_bytes.to_le_bytes());
        header[44..48].copy_from_slice(&seed.body_crc(position, run_number, body).to_le_bytes());
        let crc = seed.frame_header_crc(header);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the header of the frame at `position`. `available_bytes` is the distance from there to the end of the segment.
    pub(super) fn decode(bytes: &[u8], seed: ChecksumSeed, position: u64, available_bytes: u64) -> Option<FrameHeader> {
        if !has_frame_signature(bytes, position) || u32_at(bytes, 4) != seed.frame_header_crc(bytes) {
            return None;
        }
        let header = FrameHeader {
            position,
            run_number: u64_at(bytes, 16),
            synced_through: u64_at(bytes, 24),
            floor: u64_at(bytes, 32),
            body_bytes: u32_at(bytes, 40),
            body_crc: u32_at(bytes, 44),
        };
        let fits_in_segment = u64::from(header.body_bytes) + FRAME_HEADER_BYTES as u64 <= available_bytes;
        (fits_in_segment && header.synced_through <= position && header.floor <= position).then_some(header)
    }

    /// Whether `body` matches the frame's checksum.
    pub(super) fn matches_body(&self, seed: ChecksumSeed, body: &[u8]) -> bool {
        body.len() == self.body_bytes as usize && seed.body_crc(self.position, self.run_number, body) == self.body_crc
    }

    /// The size on disk, with padding.
    pub(super) fn disk_bytes(&self) -> u64 {
        (FRAME_HEADER_BYTES as u64 + u64::from(self.body_bytes)).next_multiple_of(BLOCK_BYTES as u64)
    }
}

/// Whether these bytes have a frame's magic number and this position. The checksum is not verified.
pub(super) fn has_frame_signature(bytes: &[u8], position: u64) -> bool {
    bytes.len() >= FRAME_HEADER_BYTES && &bytes[0..4] == FRAME_MAGIC && u64_at(bytes, 8) == position
}

/// The kinds of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// An appended record.
    Record,
    /// Starts a checkpoint of the group.
    CheckpointBegin,
    /// A record of the checkpoint.
    CheckpointRecord,
    /// Completes the checkpoint, which then replaces all older records.
    CheckpointEnd,
    /// The group was removed.
    RemoveGroup,
}

impl RecordKind {
    pub(super) fn code(self) -> u8 {
        match self {
            RecordKind::Record => 0,
            RecordKind::CheckpointBegin => 1,
            RecordKind::CheckpointRecord => 2,
            RecordKind::CheckpointEnd => 3,
            RecordKind::RemoveGroup => 4,
        }
    }

    pub(super) fn from_code(code: u8) -> Option<RecordKind> {
        match code & !(MORE_FRAGMENTS_FLAG | CONTINUATION_FLAG) {
            0 => Some(RecordKind::Record),
            1 => Some(RecordKind::CheckpointBegin),
            2 => Some(RecordKind::CheckpointRecord),
            3 => Some(RecordKind::CheckpointEnd),
            4 => Some(RecordKind::RemoveGroup),
            _ => None,
        }
    }
}

/// Encodes the header of a record.
pub(super) fn record_header(group: GroupId, code: u8, bytes: usize) -> [u8; RECORD_HEADER_BYTES] {
    let bytes = u32::try_from(bytes).expect("a record is at most 4 GiB");
    let mut header = [0; RECORD_HEADER_BYTES];
    header[0..8].copy_from_slice(&group.0.to_le_bytes());
    header[8] = code;
    header[9..13].copy_from_slice(&bytes.to_le_bytes());
    header
}

/// One record in a frame body: its group, its kind with the fragment flags, and the span of its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordSpan {
    pub(super) group: GroupId,
    pub(super) code: u8,
    pub(super) content: std::ops::Range<usize>,
}

/// Decodes the record that starts at `offset`; `None` if it extends past `body`.
pub(super) fn decode_record(body: &[u8], offset: usize) -> Option<RecordSpan> {
    let header = body.get(offset..offset.checked_add(RECORD_HEADER_BYTES)?)?;
    let start = offset + RECORD_HEADER_BYTES;
    let end = start.checked_add(u32_at(header, 9) as usize)?;
    (end <= body.len()).then(|| RecordSpan { group: GroupId(u64_at(header, 0)), code: header[8], content: start..end })
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}
