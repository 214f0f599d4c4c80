//! ZooKeeper's transaction log format.
//!
//! After the header, each record is an Adler-32 checksum in 8 bytes, a length, a transaction and the byte `B`. The rest of the file is
//! preallocated with zeros. A transaction states the result of a write, so replaying it needs no checks.

use super::ImportError;
use super::database::{CONTAINER_OWNER, TTL_OWNER};
use super::header::{DIGEST_VERSION, FILE_HEADER_BYTES, check_file_header};
use crate::codec::jute::Reader;
use crate::codec::{DecodeError, opcode};
use bytes::Bytes;
use concur_tree::{Acl, Zxid};
use std::io::{self, Read};

const RECORD_HEADER_BYTES: usize = 12;
const RECORD_END: u8 = b'B';
/// A scan takes a longer record for damage. Concur serves no node of this size.
const SCANNED_RECORD_BYTES_MAX: u32 = 256 << 20;
const DIGEST_BYTES: usize = 12;

// The types that no client sends.
const ERROR: i32 = -1;
const CREATE_SESSION: i32 = -10;
const DELETE_CONTAINER: i32 = 20;

pub(super) struct Transaction {
    pub(super) session: u64,
    pub(super) zxid: u64,
    pub(super) time_ms: u64,
    /// Empty if the write failed.
    pub(super) changes: Vec<Change>,
    /// The digest of all nodes after the transaction.
    pub(super) digest: Option<u64>,
}

pub(super) enum Change {
    Create { path: String, data: Option<Bytes>, acl: Vec<Acl>, owner: u64, parent_created_count: i32 },
    Delete { path: String },
    SetData { path: String, data: Option<Bytes>, version: i32 },
    SetAcl { path: String, acl: Vec<Acl>, aversion: i32 },
    OpenSession { timeout_ms: i32 },
    CloseSession,
}

pub(super) struct LogReader<'a> {
    contents: &'a Bytes,
    offset: usize,
}

impl<'a> LogReader<'a> {
    pub(super) fn new(contents: &'a Bytes) -> Result<Self, ImportError> {
        // A crash can leave a new log without its header.
        if contents.is_empty() {
            return Err(ImportError::TornTail { offset: 0 });
        }
        check_file_header(contents, b"ZKLG").map(|()| Self { contents, offset: FILE_HEADER_BYTES })
    }

    pub(super) fn next_transaction(&mut self) -> Result<Option<Transaction>, ImportError> {
        let (offset, rest) = (self.offset, &self.contents[self.offset..]);
        if is_padding(rest) {
            return Ok(None);
        }
        let Some(record) = valid_record(rest) else {
            // A damaged length can look like a torn record, but valid records follow it.
            let is_torn = is_incomplete(rest) && (1..rest.len()).all(|start| valid_record(&rest[start..]).is_none());
            let damage = ImportError::damaged(offset, "the record's length, checksum or end marker is wrong");
            return Err(if is_torn { ImportError::TornTail { offset } } else { damage });
        };
        self.offset += RECORD_HEADER_BYTES + record.len() + 1;
        // A copy, so that a node's data does not keep the whole log in memory.
        decode_transaction(&Bytes::copy_from_slice(record)).map(Some).map_err(|error| ImportError::undecodable(offset, error))
    }
}

/// The zxid and the date, in milliseconds since 1970, of a log's last transaction before its padding or any damage. It holds one record
/// in memory at a time.
///
/// # Errors
///
/// Fails if `log` does.
pub fn last_transaction(mut log: impl Read) -> io::Result<Option<(Zxid, u64)>> {
    let mut append = |buffer: &mut Vec<u8>, count: usize| log.by_ref().take(count as u64).read_to_end(buffer);
    let (mut buffer, mut last) = (Vec::new(), None);
    append(&mut buffer, FILE_HEADER_BYTES)?;
    loop {
        buffer.clear();
        append(&mut buffer, RECORD_HEADER_BYTES)?;
        let length = buffer.last_chunk().map(|length| u32::from_be_bytes(*length)).filter(|length| *length <= SCANNED_RECORD_BYTES_MAX);
        append(&mut buffer, length.map_or(0, |length| length as usize + 1))?;
        let header = valid_record(&buffer).and_then(|record| decode_header(&mut Reader::new(&Bytes::copy_from_slice(record))).ok());
        let Some((_, zxid, time_ms)) = header else { return Ok(last) };
        last = Some((Zxid(zxid), time_ms));
    }
}

/// The checksum and the transaction of the record at the start of `bytes`, and the bytes from its end marker on.
fn split_record(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (checksum, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (record, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    Some((u64::from_be_bytes(*checksum), record, rest))
}

fn valid_record(bytes: &[u8]) -> Option<&[u8]> {
    let (checksum, record, rest) = split_record(bytes)?;
    let is_framed = !record.is_empty() && rest.first() == Some(&RECORD_END);
    (is_framed && u32::try_from(checksum).is_ok_and(|checksum| checksum == adler2::adler32_slice(record))).then_some(record)
}

fn is_incomplete(bytes: &[u8]) -> bool {
    split_record(bytes).is_none_or(|(_, _, rest)| is_padding(rest))
}

fn is_padding(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

/// A transaction's session, zxid and date.
fn decode_header(reader: &mut Reader<'_>) -> Result<(u64, u64, u64), DecodeError> {
    let (session, _cxid) = (reader.unsigned_long()?, reader.int()?);
    Ok((session, reader.unsigned_long()?, reader.unsigned_long()?))
}

fn decode_transaction(record: &Bytes) -> Result<Transaction, DecodeError> {
    let reader = &mut Reader::new(record);
    let (session, zxid, time_ms) = decode_header(reader)?;
    let changes = match reader.int()? {
        opcode::MULTI => decode_multi(session, reader)?,
        CREATE_SESSION => vec![Change::OpenSession { timeout_ms: reader.int()? }],
        opcode::CLOSE_SESSION => decode_close_session(record.slice(record.len() - reader.remaining()..), reader)?,
        kind => Vec::from_iter(decode_change(kind, session, reader)?),
    };
    let has_digest = reader.remaining() == DIGEST_BYTES && reader.int()? == DIGEST_VERSION;
    let digest = if has_digest { Some(reader.unsigned_long()?) } else { None };
    Ok(Transaction { session, zxid, time_ms, changes, digest })
}

/// From release 3.6 the body lists the session's ephemeral nodes, unless that is switched off. Only its contents show which form it has.
fn decode_close_session(body: Bytes, reader: &mut Reader<'_>) -> Result<Vec<Change>, DecodeError> {
    let has_paths = Reader::new(&body).strings().is_ok_and(|paths| paths.iter().all(|path| path.starts_with('/')));
    let paths = if has_paths { reader.strings()? } else { Vec::new() };
    Ok(paths.into_iter().map(|path| Change::Delete { path }).chain([Change::CloseSession]).collect())
}

/// A failed multi still lists the writes before the error.
fn decode_multi(session: u64, reader: &mut Reader<'_>) -> Result<Vec<Change>, DecodeError> {
    let parts = reader.list(|reader| Ok((reader.int()?, reader.buffer()?.unwrap_or_default())))?;
    if parts.iter().any(|(kind, _)| *kind == ERROR) {
        return Ok(Vec::new());
    }
    parts.iter().filter_map(|(kind, body)| decode_change(*kind, session, &mut Reader::new(body)).transpose()).collect()
}

fn decode_change(kind: i32, session: u64, reader: &mut Reader<'_>) -> Result<Option<Change>, DecodeError> {
    Ok(Some(match kind {
        opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
            let (path, data, acl) = (reader.string()?, reader.buffer()?, reader.acl()?);
            let is_ephemeral = matches!(kind, opcode::CREATE | opcode::CREATE2) && reader.bool()?;
            let parent_created_count = reader.int()?;
            let owner = match kind {
                opcode::CREATE_CONTAINER => CONTAINER_OWNER,
                opcode::CREATE_TTL => TTL_OWNER | reader.unsigned_long()?,
                _ if is_ephemeral => session,
                _ => 0,
            };
            Change::Create { path, data, acl, owner, parent_created_count }
        }
        opcode::DELETE | DELETE_CONTAINER => Change::Delete { path: reader.string()? },
        opcode::SET_DATA | opcode::RECONFIG => Change::SetData { path: reader.string()?, data: reader.buffer()?, version: reader.int()? },
        opcode::SET_ACL => Change::SetAcl { path: reader.string()?, acl: reader.acl()?, aversion: reader.int()? },
        opcode::CHECK => return Ok(None),
        ERROR => return reader.int().map(|_| None),
        _ => return Err(DecodeError::UnexpectedType(kind)),
    }))
}
