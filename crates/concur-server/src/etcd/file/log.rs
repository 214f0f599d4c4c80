//! Reads the end of an etcd's write-ahead log: what it holds beyond what the database has applied.
//!
//! The log is a sequence of segments, `SEQUENCE-INDEX.wal` in hexadecimal, each of which says whose log it is. A record is a length (8
//! bytes, little-endian; the highest byte is the padding after the record, with its top bit set if there is any) and a message: kind (1),
//! checksum (2), data (3). Checksums are CRC-32C over the data of all records so far, and go on from segment to segment.
//!
//! The last segment is longer than what was written, and ends in zeros. A crash can tear its last record; that one was never
//! acknowledged. Damage anywhere else is an error.
//!
//! The log does not say reliably what is committed: etcd writes the commit index with the next batch, after it has answered. So every entry
//! in the log counts. This module does not replay entries; it only reports what each would change.

use prost::encoding::{WireType, decode_key, decode_varint};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

/// The longest record that is accepted. What clients may send to etcd is far smaller.
const RECORD_BYTES_MAX: u64 = 256 << 20;
/// What a disk writes whole or not at all.
const SECTOR_BYTES: u64 = 512;
const LENGTH_BYTES: u64 = 8;

/// Why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The operating system refused.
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
        /// Where it should be.
        path: PathBuf,
    },
    /// It is not as it was written.
    #[error("{} is damaged at byte {at}: {what}. What etcd acknowledged is not known from it; take another member's directory", path.display())]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// Where its record begins.
        at: u64,
        /// What was found.
        what: &'static str,
    },
}

/// A position in a log. Among a majority of logs, the one that ends highest holds every committed entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// An entry that the database may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) at: Position,
    pub(crate) effect: Effect,
}

/// What an entry changes, as far as it can be told without replaying it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing that is imported.
    Nothing,
    /// Grants a lease.
    Granted(i64),
    /// Revokes a lease.
    Revoked(i64),
    /// A member votes.
    Votes(u64),
    /// A member does not vote.
    Leaves(u64),
    /// Keys, users, alarms, or what this program does not know.
    Store,
    /// All that came before it, which is committed and no longer in the log.
    Snapshot,
}

/// The end of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogEnd {
    /// Whose log it is.
    pub(crate) member: u64,
    pub(crate) cluster: u64,
    pub(crate) last: Position,
    /// The entries after the applied one, in order.
    pub(crate) beyond: Vec<Entry>,
}

/// Reads the log in a directory, from the segment on that holds the applied entry.
pub(crate) fn read_end(directory: &Path, applied: u64) -> Result<LogEnd, LogError> {
    let paths = segments(directory, applied)?;
    let (mut end, mut sum) = (LogEnd::default(), 0);
    for (i, path) in paths.iter().enumerate() {
        let mut segment = Segment::open(path, i + 1 == paths.len())?;
        while let Some(record) = segment.next_record(&mut sum)? {
            end.take(&record, applied).ok_or_else(|| segment.damaged("a record that cannot be read"))?;
        }
    }
    Ok(end)
}

/// The segments that matter, in order. Older ones may have been removed.
fn segments(directory: &Path, applied: u64) -> Result<Vec<PathBuf>, LogError> {
    let failed = |source| LogError::Io { path: directory.to_owned(), source };
    let missing = || LogError::Missing { path: directory.to_owned() };
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(missing()),
        entries => entries.map_err(failed)?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.map_err(failed)?.path();
        if let Some((sequence, index)) = path.file_name().and_then(|name| segment_name(name.to_str()?)) {
            found.push((sequence, index, path));
        }
    }
    found.sort();
    let first = found.iter().rposition(|&(_, index, _)| index <= applied).unwrap_or(0);
    let found = found.split_off(first);
    if let Some(pair) = found.windows(2).find(|pair| pair[0].0 + 1 != pair[1].0) {
        return Err(LogError::Damaged { path: pair[1].2.clone(), at: 0, what: "the segment before it is missing" });
    }
    if found.is_empty() { Err(missing()) } else { Ok(found.into_iter().map(|(.., path)| path).collect()) }
}

fn segment_name(name: &str) -> Option<(u64, u64)> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    Some((u64::from_str_radix(sequence, 16).ok()?, u64::from_str_radix(index, 16).ok()?))
}

struct Segment<'a> {
    path: &'a Path,
    file: BufReader<File>,
    bytes: u64,
    /// How much of it follows what was read.
    left: u64,
    /// Where the record begins that was read last.
    at: u64,
    is_last: bool,
}

/// A record whose checksum is right.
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
        let failed = |source| LogError::Io { path: path.to_owned(), source };
        let file = File::open(path).map_err(failed)?;
        let bytes = file.metadata().map_err(failed)?.len();
        Ok(Self { path, file: BufReader::new(file), bytes, left: bytes, at: 0, is_last })
    }

    /// The next record, or nothing at the end.
    fn next_record(&mut self, sum: &mut u32) -> Result<Option<Record>, LogError> {
        if self.left < LENGTH_BYTES {
            return Ok(None);
        }
        self.at = self.bytes - self.left;
        let mut field = [0; LENGTH_BYTES as usize];
        self.read(&mut field)?;
        let field = u64::from_le_bytes(field);
        if field == 0 {
            return Ok(None);
        }
        let length = field & (u64::MAX >> 8);
        let padding = if field >> 63 == 1 { (field >> 56) & 7 } else { 0 };
        if length + padding > self.left || length > RECORD_BYTES_MAX {
            return self.torn_if(true, "a record that is longer than the file");
        }
        let mut bytes = vec![0; (length + padding) as usize];
        self.read(&mut bytes)?;
        let torn = has_empty_sector(&bytes, self.at + LENGTH_BYTES);
        let Some((record, expected)) = read_record(&bytes[..length as usize]) else {
            return self.torn_if(torn, "a record that cannot be read");
        };
        if record.kind == CHECKSUM {
            // The first segment's checksum continues from a segment that is not read.
            if *sum != 0 && *sum != expected {
                return Err(self.damaged("it does not go on where the segment before it ends"));
            }
            *sum = expected;
        } else {
            let next = crc32c(*sum, &record.data);
            if next != expected {
                return self.torn_if(torn, "a checksum that is wrong");
            }
            *sum = next;
        }
        Ok(Some(record))
    }

    fn read(&mut self, into: &mut [u8]) -> Result<(), LogError> {
        self.left -= into.len() as u64;
        self.file.read_exact(into).map_err(|source| LogError::Io { path: self.path.to_owned(), source })
    }

    /// A torn record ends the log; anything else that is wrong is damage.
    fn torn_if(&self, torn: bool, what: &'static str) -> Result<Option<Record>, LogError> {
        if torn && self.is_last { Ok(None) } else { Err(self.damaged(what)) }
    }

    fn damaged(&self, what: &'static str) -> LogError {
        LogError::Damaged { path: self.path.to_owned(), at: self.at, what }
    }
}

/// Whether some sector of what stands at a place was never written.
fn has_empty_sector(bytes: &[u8], at: u64) -> bool {
    let first = ((SECTOR_BYTES - at % SECTOR_BYTES) as usize).min(bytes.len());
    let (first, rest) = bytes.split_at(first);
    std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize)).any(|sector| sector.iter().all(|&byte| byte == 0))
}

/// A record, and the checksum that it names.
fn read_record(bytes: &[u8]) -> Option<(Record, u32)> {
    let (mut record, mut sum) = (Record { kind: 0, data: Vec::new() }, 0);
    each_field(bytes, |field| match field {
        (1, Value::Number(kind)) => record.kind = kind,
        (2, Value::Number(number)) => sum = number as u32,
        (3, Value::Bytes(data)) => record.data = data.to_vec(),
        _ => {}
    })?;
    Some((record, sum))
}

impl LogEnd {
    /// Takes in one record; `None` if it is malformed.
    fn take(&mut self, record: &Record, applied: u64) -> Option<()> {
        match record.kind {
            METADATA => each_field(&record.data, |field| match field {
                (1, Value::Number(member)) => self.member = member,
                (2, Value::Number(cluster)) => self.cluster = cluster,
                _ => {}
            }),
            ENTRY => {
                let (at, effect) = read_entry(&record.data)?;
                // A new leader's entries take the place of those that were never committed.
                while self.beyond.pop_if(|entry| entry.at.index >= at.index).is_some() {}
                let before = self.beyond.last().map_or(applied, |entry| entry.at.index);
                if at.index > before.saturating_add(1) {
                    self.beyond.push(Entry { at: Position { index: at.index - 1, ..at }, effect: Effect::Snapshot });
                }
                if at.index > applied {
                    self.beyond.push(Entry { at, effect });
                }
                self.last = at;
                Some(())
            }
            SNAPSHOT => {
                let mut at = Position::default();
                each_field(&record.data, |field| match field {
                    (1, Value::Number(index)) => at.index = index,
                    (2, Value::Number(term)) => at.term = term,
                    _ => {}
                })?;
                // A leader's snapshot replaces the log, but may not have replaced the database yet.
                if at.index > self.last.index {
                    self.last = at;
                    self.beyond.clear();
                    if at.index > applied {
                        self.beyond.push(Entry { at, effect: Effect::Snapshot });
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
    let (mut at, mut kind, mut data) = (Position::default(), 0, &[][..]);
    each_field(bytes, |field| match field {
        (1, Value::Number(number)) => kind = number,
        (2, Value::Number(term)) => at.term = term,
        (3, Value::Number(index)) => at.index = index,
        (4, Value::Bytes(bytes)) => data = bytes,
        _ => {}
    })?;
    let effect = match kind {
        0 => effect_of_request(data),
        1 => effect_of_change(data),
        _ => None,
    };
    Some((at, effect.unwrap_or(Effect::Store)))
}

/// What an `InternalRaftRequest` changes, or a request of the v2 API, whose keys are not imported.
fn effect_of_request(bytes: &[u8]) -> Option<Effect> {
    let (mut effect, mut is_v2) = (Effect::Nothing, false);
    each_field(bytes, |(number, value)| {
        let found = match (number, value) {
            // A v2 request has its method here, or stands here itself.
            (2, _) => {
                is_v2 = true;
                Effect::Nothing
            }
            // Who asks, and reads: of keys, and of users and roles.
            (1 | 100 | 3 | 1013 | 1102 | 1106 | 1107 | 1202, _) => Effect::Nothing,
            // A skipped compaction only keeps more history, and a skipped lease checkpoint gives the lease its whole time again.
            (7 | 11, _) => Effect::Nothing,
            // A password that was checked; the cluster's version and its members' addresses.
            (1012 | 1300..=1302 | 9900, _) => Effect::Nothing,
            (8, Value::Bytes(grant)) => number_in(grant, 2).map_or(Effect::Store, |id| Effect::Granted(id as i64)),
            (9, Value::Bytes(revoke)) => number_in(revoke, 1).map_or(Effect::Store, |id| Effect::Revoked(id as i64)),
            // To list alarms is a request like raising one.
            (10, Value::Bytes(alarm)) if number_in(alarm, 1).is_none_or(|action| action == 0) => Effect::Nothing,
            _ => Effect::Store,
        };
        if found != Effect::Nothing {
            effect = found;
        }
    })?;
    Some(if is_v2 { Effect::Nothing } else { effect })
}

/// What a `ConfChange` changes.
fn effect_of_change(bytes: &[u8]) -> Option<Effect> {
    let node = number_in(bytes, 3)?;
    match number_in(bytes, 2).unwrap_or(0) {
        0 => Some(Effect::Votes(node)),
        1 | 3 => Some(Effect::Leaves(node)),
        2 => Some(Effect::Nothing),
        _ => None,
    }
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Calls `tell` with each field of a Protocol Buffers message; `None` if it is malformed.
fn each_field<'a>(mut bytes: &'a [u8], mut tell: impl FnMut((u32, Value<'a>))) -> Option<()> {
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
        tell((number, value));
    }
    Some(())
}

fn number_in(bytes: &[u8], wanted: u32) -> Option<u64> {
    let mut found = None;
    each_field(bytes, |field| match field {
        (number, Value::Number(value)) if number == wanted => found = Some(value),
        _ => {}
    })?;
    found
}

/// CRC-32C, going on from that of what came before.
fn crc32c(before: u32, bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!before, |sum, &byte| CRC_TABLE[usize::from(sum as u8 ^ byte)] ^ (sum >> 8))
}

const CRC_TABLE: [u32; 256] = {
    let (mut table, mut at) = ([0; 256], 0);
    while at < 256 {
        let (mut sum, mut bit) = (at as u32, 0);
        while bit < 8 {
            sum = if sum & 1 == 1 { (sum >> 1) ^ 0x82F6_3B78 } else { sum >> 1 };
            bit += 1;
        }
        table[at] = sum;
        at += 1;
    }
    table
};
