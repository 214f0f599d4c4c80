//! Reads the tail of etcd's write-ahead log: the entries that the database has not applied.
//!
//! The log is a sequence of segments, named `SEQUENCE-INDEX.wal` in hexadecimal, each of which records the member and cluster ids. A record
//! is a length (8 bytes, little-endian; the highest byte is the padding after the record, with its top bit set if there is any) and a
//! message: kind (1), checksum (2), data (3). The checksum is a running CRC-32C over the data of all records, and continues across
//! segments.
//!
//! The last segment is preallocated and ends in zeros. A crash can tear its last record, which was then never acknowledged. Corruption
//! anywhere else is an error.
//!
//! The log's commit index is unreliable: etcd writes it with the next batch, after it has responded. Every entry in the log therefore
//! counts. This module does not replay entries; it only reports what each would change.

use prost::encoding::{WireType, decode_key, decode_varint};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

/// The largest record accepted, far above etcd's request size limit.
const RECORD_BYTES_MAX: u64 = 256 << 20;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;
const LENGTH_BYTES: u64 = 8;

/// An error in reading etcd's write-ahead log.
#[derive(thiserror::Error)]
pub enum LogError {
    /// An I/O operation failed.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// There is no log.
    #[error("there is no log in {}. If etcd was started with --wal-dir, copy that directory there", path.display())]
    Missing {
        /// The expected log directory.
        path: PathBuf,
    },
    /// The log is corrupt.
    #[error("{} is damaged at byte {at}: {what}. The writes that etcd acknowledged cannot be determined from it; use another member's directory", path.display())]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The offset of the corrupt record.
        at: u64,
        /// A description of the corruption.
        what: &'static str,
    },
}

concur_base::debug_as_display!(LogError);

/// A position in a log. Among a majority of logs, the one with the highest last position holds every committed entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// An entry that the database may not have applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) position: Position,
    pub(crate) effect: Effect,
}

/// What an entry changes, as far as that is known without replaying it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Changes no imported data.
    NoChange,
    /// Grants a lease.
    GrantLease(i64),
    /// Revokes a lease.
    RevokeLease(i64),
    /// Makes a member a voter.
    AddVoter(u64),
    /// Removes a member or makes it a learner.
    RemoveVoter(u64),
    /// Changes keys, users or alarms, or is of an unknown type.
    ChangeStore,
    /// Stands for all earlier entries, which are committed and no longer in the log.
    Snapshot,
}

/// The tail of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogTail {
    /// The id of the member that wrote the log.
    pub(crate) member_id: u64,
    pub(crate) cluster_id: u64,
    pub(crate) last_position: Position,
    /// The entries after the applied one, in order.
    pub(crate) unapplied_entries: Vec<Entry>,
}

/// Reads the log in a directory, starting at the segment that holds the applied entry.
pub(crate) fn read_tail(directory: &Path, applied_index: u64) -> Result<LogTail, LogError> {
    let paths = list_segments(directory, applied_index)?;
    let (mut tail, mut crc) = (LogTail::default(), 0);
    for (i, path) in paths.iter().enumerate() {
        let mut segment = Segment::open(path, i + 1 == paths.len())?;
        while let Some(record) = segment.next_record(&mut crc)? {
            tail.apply_record(&record, applied_index).ok_or_else(|| segment.corruption_error("malformed record"))?;
        }
    }
    Ok(tail)
}

/// Lists the segments in order, from the one that holds the applied entry. Older ones may have been purged.
fn list_segments(directory: &Path, applied_index: u64) -> Result<Vec<PathBuf>, LogError> {
    let io_error = |source| LogError::Io { path: directory.to_owned(), source };
    let missing_log_error = || LogError::Missing { path: directory.to_owned() };
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(missing_log_error()),
        entries => entries.map_err(io_error)?,
    };
    let mut segments = Vec::new();
    for entry in entries {
        let path = entry.map_err(io_error)?.path();
        if let Some((sequence, index)) = path.file_name().and_then(|name| parse_segment_name(name.to_str()?)) {
            segments.push((sequence, index, path));
        }
    }
    segments.sort();
    let first_needed = segments.iter().rposition(|&(_, index, _)| index <= applied_index).unwrap_or(0);
    let segments = segments.split_off(first_needed);
    if let Some(pair) = segments.windows(2).find(|pair| pair[0].0 + 1 != pair[1].0) {
        return Err(LogError::Damaged { path: pair[1].2.clone(), at: 0, what: "the previous segment is missing" });
    }
    if segments.is_empty() { Err(missing_log_error()) } else { Ok(segments.into_iter().map(|(.., path)| path).collect()) }
}

fn parse_segment_name(name: &str) -> Option<(u64, u64)> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    Some((u64::from_str_radix(sequence, 16).ok()?, u64::from_str_radix(index, 16).ok()?))
}

struct Segment<'a> {
    path: &'a Path,
    file: BufReader<File>,
    size_bytes: u64,
    remaining_bytes: u64,
    /// The offset of the most recently read record.
    record_offset: u64,
    is_last: bool,
}

/// A record with a valid checksum.
struct Record {
    kind: u64,
    data: Vec<u8>,
}

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

impl<'a> Segment<'a> {
    fn open(path: &'a Path, is_last: bool) -> Result<Self, LogError> {
        let io_error = |source| LogError::Io { path: path.to_owned(), source };
        let file = File::open(path).map_err(io_error)?;
        let size_bytes = file.metadata().map_err(io_error)?.len();
        Ok(Self { path, file: BufReader::new(file), size_bytes, remaining_bytes: size_bytes, record_offset: 0, is_last })
    }

    /// Returns the next record, or `None` at the end.
    fn next_record(&mut self, crc: &mut u32) -> Result<Option<Record>, LogError> {
        if self.remaining_bytes < LENGTH_BYTES {
            return Ok(None);
        }
        self.record_offset = self.size_bytes - self.remaining_bytes;
        let mut field = [0; LENGTH_BYTES as usize];
        self.read(&mut field)?;
        let field = u64::from_le_bytes(field);
        if field == 0 {
            return Ok(None);
        }
        let length = field & (u64::MAX >> 8);
        let padding = if field >> 63 == 1 { (field >> 56) & 7 } else { 0 };
        if length + padding > self.remaining_bytes || length > RECORD_BYTES_MAX {
            return self.end_if_torn(true, "a record is longer than the file");
        }
        let mut bytes = vec![0; (length + padding) as usize];
        self.read(&mut bytes)?;
        let is_torn = has_empty_sector(&bytes, self.record_offset + LENGTH_BYTES);
        let Some((record, stored_crc)) = read_record(&bytes[..length as usize]) else {
            return self.end_if_torn(is_torn, "malformed record");
        };
        if record.kind == CHECKSUM {
            // The first segment's checksum continues from a segment that is not read.
            if *crc != 0 && *crc != stored_crc {
                return Err(self.corruption_error("its checksum does not continue from the previous segment"));
            }
            *crc = stored_crc;
        } else {
            let computed_crc = crc32c::crc32c_append(*crc, &record.data);
            if computed_crc != stored_crc {
                return self.end_if_torn(is_torn, "checksum mismatch");
            }
            *crc = computed_crc;
        }
        Ok(Some(record))
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<(), LogError> {
        self.remaining_bytes -= buffer.len() as u64;
        self.file.read_exact(buffer).map_err(|source| LogError::Io { path: self.path.to_owned(), source })
    }

    /// A torn record in the last segment ends the log. Any other invalid record is corruption.
    fn end_if_torn(&self, is_torn: bool, reason: &'static str) -> Result<Option<Record>, LogError> {
        if is_torn && self.is_last { Ok(None) } else { Err(self.corruption_error(reason)) }
    }

    fn corruption_error(&self, reason: &'static str) -> LogError {
        LogError::Damaged { path: self.path.to_owned(), at: self.record_offset, what: reason }
    }
}

/// Whether `bytes`, which start at file offset `offset`, include a sector that was never written.
fn has_empty_sector(bytes: &[u8], offset: u64) -> bool {
    let first = ((SECTOR_BYTES - offset % SECTOR_BYTES) as usize).min(bytes.len());
    let (first, rest) = bytes.split_at(first);
    std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize)).any(|sector| sector.iter().all(|&byte| byte == 0))
}

/// Decodes a record and its stored checksum.
fn read_record(bytes: &[u8]) -> Option<(Record, u32)> {
    let (mut record, mut crc) = (Record { kind: 0, data: Vec::new() }, 0);
    for_each_field(bytes, |field| match field {
        (1, Value::Number(kind)) => record.kind = kind,
        (2, Value::Number(number)) => crc = number as u32,
        (3, Value::Bytes(data)) => record.data = data.to_vec(),
        _ => {}
    })?;
    Some((record, crc))
}

impl LogTail {
    /// Processes one record. Returns `None` if it is malformed.
    fn apply_record(&mut self, record: &Record, applied_index: u64) -> Option<()> {
        match record.kind {
            METADATA => for_each_field(&record.data, |field| match field {
                (1, Value::Number(member)) => self.member_id = member,
                (2, Value::Number(cluster)) => self.cluster_id = cluster,
                _ => {}
            }),
            ENTRY => {
                let (position, effect) = read_entry(&record.data)?;
                // A new leader's entries overwrite uncommitted ones.
                while self.unapplied_entries.pop_if(|entry| entry.position.index >= position.index).is_some() {}
                let previous_index = self.unapplied_entries.last().map_or(applied_index, |entry| entry.position.index);
                if position.index > previous_index.saturating_add(1) {
                    self.unapplied_entries
                        .push(Entry { position: Position { index: position.index - 1, ..position }, effect: Effect::Snapshot });
                }
                if position.index > applied_index {
                    self.unapplied_entries.push(Entry { position, effect });
                }
                self.last_position = position;
                Some(())
            }
            SNAPSHOT => {
                let mut position = Position::default();
                for_each_field(&record.data, |field| match field {
                    (1, Value::Number(index)) => position.index = index,
                    (2, Value::Number(term)) => position.term = term,
                    _ => {}
                })?;
                // A leader's snapshot replaces the log, but may not have replaced the database yet.
                if position.index > self.last_position.index {
                    self.last_position = position;
                    self.unapplied_entries.clear();
                    if position.index > applied_index {
                        self.unapplied_entries.push(Entry { position, effect: Effect::Snapshot });
                    }
                }
                Some(())
            }
            STATE | CHECKSUM => Some(()),
            _ => None,
        }
    }
}

fn read_entry(bytes: &[u8]) -> Option<(Position, Effect)> {
    let (mut position, mut kind, mut data) = (Position::default(), 0, &[][..]);
    for_each_field(bytes, |field| match field {
        (1, Value::Number(number)) => kind = number,
        (2, Value::Number(term)) => position.term = term,
        (3, Value::Number(index)) => position.index = index,
        (4, Value::Bytes(bytes)) => data = bytes,
        _ => {}
    })?;
    let effect = match kind {
        0 => request_effect(data),
        1 => conf_change_effect(data),
        _ => None,
    };
    Some((position, effect.unwrap_or(Effect::ChangeStore)))
}

/// The effect of an `InternalRaftRequest`, or of a v2 API request, whose keys are not imported.
fn request_effect(bytes: &[u8]) -> Option<Effect> {
    let (mut effect, mut is_v2) = (Effect::NoChange, false);
    for_each_field(bytes, |(number, value)| {
        let field_effect = match (number, value) {
            // Field 2 is the method of a v2 request, or an embedded v2 request.
            (2, _) => {
                is_v2 = true;
                Effect::NoChange
            }
            // The request's id and header, and reads of keys, users and roles.
            (1 | 100 | 3 | 1013 | 1102 | 1106 | 1107 | 1202, _) => Effect::NoChange,
            // A skipped compaction only keeps more history, and a skipped lease checkpoint resets the lease to its full TTL.
            (7 | 11, _) => Effect::NoChange,
            // Authentication, the cluster version and member addresses.
            (1012 | 1300..=1302 | 9900, _) => Effect::NoChange,
            (8, Value::Bytes(grant)) => varint_field(grant, 2).map_or(Effect::ChangeStore, |id| Effect::GrantLease(id as i64)),
            (9, Value::Bytes(revoke)) => varint_field(revoke, 1).map_or(Effect::ChangeStore, |id| Effect::RevokeLease(id as i64)),
            // Listing alarms uses the same request type as raising one.
            (10, Value::Bytes(alarm)) if varint_field(alarm, 1).is_none_or(|action| action == 0) => Effect::NoChange,
            _ => Effect::ChangeStore,
        };
        if field_effect != Effect::NoChange {
            effect = field_effect;
        }
    })?;
    Some(if is_v2 { Effect::NoChange } else { effect })
}

/// The effect of a `ConfChange`.
fn conf_change_effect(bytes: &[u8]) -> Option<Effect> {
    let node = varint_field(bytes, 3)?;
    match varint_field(bytes, 2).unwrap_or(0) {
        0 => Some(Effect::AddVoter(node)),
        1 | 3 => Some(Effect::RemoveVoter(node)),
        2 => Some(Effect::NoChange),
        _ => None,
    }
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Calls `visit` with each field of a protobuf message. Returns `None` if the message is malformed.
fn for_each_field<'a>(mut bytes: &'a [u8], mut visit: impl FnMut((u32, Value<'a>))) -> Option<()> {
    while !bytes.is_empty() {
        let (number, kind) = decode_key(&mut bytes).ok()?;
        let value = match kind {
            WireType::Varint => Value::Number(decode_varint(&mut bytes).ok()?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                let (value, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                Value::Bytes(value)
            }
            _ => return None,
        };
        visit((number, value));
    }
    Some(())
}

fn varint_field(bytes: &[u8], field_number: u32) -> Option<u64> {
    let mut result = None;
    for_each_field(bytes, |field| match field {
        (number, Value::Number(value)) if number == field_number => result = Some(value),
        _ => {}
    })?;
    result
}
