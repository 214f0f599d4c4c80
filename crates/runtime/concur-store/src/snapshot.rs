//! The snapshot format: one group's applied state as a byte stream, for a file or a connection.
//!
//! A snapshot starts with a header that has its cluster, its group and its *mark*: the applied position of the state (opaque here; in
//! practice an encoded frontier). Chunks of entries follow in insertion order, and a final chunk holds their totals; without it the stream
//! is incomplete. Each chunk's checksum is seeded with the previous one, and the first with the header's. So reordered chunks, or chunks
//! from two snapshots, never form a valid snapshot.
//!
//! | part | fields and their sizes in bytes |
//! | --- | --- |
//! | header | `CONCURSN`, version (4), CRC-32 (4) of the version and the rest of the header; cluster (8), source node (8), group (8), mark length (4), mark |
//! | chunk | kind (1: entries 1, end 2), length (4), CRC-32 (4), content |
//! | entries | for each: key length (4), key, value length (4), value |
//! | end | entry count (8), total bytes of keys and values (8) |
//!
//! Lengths are little-endian. The reader does not trust them: it allocates memory as bytes arrive, up to the maximum chunk size. It returns
//! a chunk's entries only after it has verified the whole chunk.
//!
//! Out of scope: compression, encryption and random access.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::Path;

use bytes::{Buf, Bytes};
use concur_base::GroupId;
use thiserror::Error;

/// The format version that this release writes, and the newest that it reads.
pub const FORMAT_VERSION: u32 = 1;

/// The target chunk size. A chunk with a large entry exceeds it.
const CHUNK_BYTES: usize = 64 << 10;
/// The largest chunk; the key and value of an entry together must be smaller.
pub const CHUNK_BYTES_MAX: usize = 256 << 20;
/// The largest mark.
pub const MARK_BYTES_MAX: usize = 16 << 20;

const MAGIC: &[u8; 8] = b"CONCURSN";
const HEADER_BYTES: usize = 44;
const CHUNK_HEADER_BYTES: usize = 9;
const ENTRIES_CHUNK: u8 = 1;
const END_CHUNK: u8 = 2;

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The cluster.
    pub cluster: u64,
    /// The node that created the snapshot.
    pub node: u64,
    /// The group.
    pub group: GroupId,
    /// The applied position of the state.
    pub mark: Bytes,
}

/// An error in reading or writing a snapshot.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The stream failed, or ended early ([`ErrorKind::UnexpectedEof`]).
    #[error("snapshot I/O failed: {0}")]
    Io(#[from] io::Error),

    /// The stream is corrupt or is not a snapshot.
    #[error("the snapshot is damaged{}: {what}. Discard it and take or fetch another", in_chunk(*chunk))]
    Damaged {
        /// The number of the chunk; 0 is the header, or the snapshot as a whole.
        chunk: u64,
        /// A description of the damage.
        what: &'static str,
    },

    /// A newer release wrote the snapshot.
    #[error("the snapshot has format {found}, but this release reads formats up to {FORMAT_VERSION}. Use a newer concur")]
    NewerFormat {
        /// Its format.
        found: u32,
    },

    /// An entry or mark is too large.
    #[error("{what} of {bytes} bytes is too large for a snapshot (limit {bytes_max} bytes)")]
    TooLarge {
        /// What is too large: an entry or a mark.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

/// Writes a snapshot, which is complete only after [`finish`](SnapshotWriter::finish).
#[derive(Debug)]
pub struct SnapshotWriter<W: Write> {
    stream: W,
    chunk: Vec<u8>,
    crc: u32,
    entry_count: u64,
    entry_bytes: u64,
}

impl<W: Write> SnapshotWriter<W> {
    /// Starts a snapshot. Use a buffered stream: each chunk takes two writes.
    pub fn new(mut stream: W, header: &SnapshotHeader) -> Result<Self, SnapshotError> {
        check_size("a mark", header.mark.len(), MARK_BYTES_MAX)?;
        let mut bytes = Vec::with_capacity(HEADER_BYTES + header.mark.len());
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&header.cluster.to_le_bytes());
        bytes.extend_from_slice(&header.node.to_le_bytes());
        bytes.extend_from_slice(&header.group.0.to_le_bytes());
        bytes.extend_from_slice(&(header.mark.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&header.mark);
        let crc = header_crc(&bytes[..HEADER_BYTES], &header.mark);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        stream.write_all(&bytes)?;
        Ok(SnapshotWriter { stream, chunk: Vec::new(), crc, entry_count: 0, entry_bytes: 0 })
    }

    /// Adds an entry.
    pub fn write_entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), SnapshotError> {
        check_size("an entry", key.len().saturating_add(value.len()), CHUNK_BYTES_MAX - 8)?;
        if self.chunk.len() + 8 + key.len() + value.len() > CHUNK_BYTES.max(8 + key.len() + value.len()) {
            self.flush_chunk(ENTRIES_CHUNK)?;
        }
        for field in [key, value] {
            self.chunk.extend_from_slice(&(field.len() as u32).to_le_bytes());
            self.chunk.extend_from_slice(field);
        }
        self.entry_count += 1;
        self.entry_bytes += (key.len() + value.len()) as u64;
        Ok(())
    }

    /// Finishes the snapshot, then flushes and returns the stream. The underlying file is not synced.
    pub fn finish(mut self) -> Result<W, SnapshotError> {
        if !self.chunk.is_empty() {
            self.flush_chunk(ENTRIES_CHUNK)?;
        }
        self.chunk.extend_from_slice(&self.entry_count.to_le_bytes());
        self.chunk.extend_from_slice(&self.entry_bytes.to_le_bytes());
        self.flush_chunk(END_CHUNK)?;
        self.stream.flush()?;
        Ok(self.stream)
    }

    fn flush_chunk(&mut self, kind: u8) -> Result<(), SnapshotError> {
        self.crc = chunk_crc(self.crc, kind, &self.chunk);
        let mut header = [kind; CHUNK_HEADER_BYTES];
        header[1..5].copy_from_slice(&(self.chunk.len() as u32).to_le_bytes());
        header[5..9].copy_from_slice(&self.crc.to_le_bytes());
        self.stream.write_all(&header)?;
        self.stream.write_all(&self.chunk)?;
        self.chunk.clear();
        Ok(())
    }
}

/// Reads a snapshot. The iterator returns its entries, and ends without an error only at the end of a complete snapshot.
#[derive(Debug)]
pub struct SnapshotReader<R: Read> {
    stream: R,
    header: SnapshotHeader,
    /// The rest of the current chunk.
    chunk_remainder: Bytes,
    crc: u32,
    chunk_number: u64,
    entry_count: u64,
    entry_bytes: u64,
    /// Whether the end was reached or an error returned.
    is_finished: bool,
}

impl<R: Read> SnapshotReader<R> {
    /// Reads and checks the header.
    pub fn new(mut stream: R) -> Result<Self, SnapshotError> {
        let damaged_error = |what| SnapshotError::Damaged { chunk: 0, what };
        let mut fixed_header = [0; HEADER_BYTES];
        stream.read_exact(&mut fixed_header)?;
        let mut fields = &fixed_header[..];
        if fields.copy_to_bytes(8) != MAGIC[..] {
            return Err(damaged_error("it is not a snapshot"));
        }
        let (version, crc) = (fields.get_u32_le(), fields.get_u32_le());
        if version > FORMAT_VERSION {
            return Err(SnapshotError::NewerFormat { found: version });
        }
        let (cluster, node, group) = (fields.get_u64_le(), fields.get_u64_le(), GroupId(fields.get_u64_le()));
        let mark_bytes = fields.get_u32_le() as usize;
        if mark_bytes > MARK_BYTES_MAX {
            return Err(damaged_error("its mark is too long"));
        }
        let mark = read_bytes(&mut stream, mark_bytes)?;
        if header_crc(&fixed_header, &mark) != crc {
            return Err(damaged_error("header checksum mismatch"));
        }
        let header = SnapshotHeader { cluster, node, group, mark: mark.into() };
        Ok(SnapshotReader {
            stream,
            header,
            chunk_remainder: Bytes::new(),
            crc,
            chunk_number: 0,
            entry_count: 0,
            entry_bytes: 0,
            is_finished: false,
        })
    }

    /// The header.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    fn read_entry(&mut self) -> Result<Option<(Bytes, Bytes)>, SnapshotError> {
        while self.chunk_remainder.is_empty() {
            if self.read_chunk()? {
                return Ok(None);
            }
        }
        let (key, value) = match (self.take_field(), self.take_field()) {
            (Some(key), Some(value)) => (key, value),
            _ => return Err(self.damaged_error("an entry extends past the end of its chunk")),
        };
        self.entry_count += 1;
        self.entry_bytes += (key.len() + value.len()) as u64;
        Ok(Some((key, value)))
    }

    /// Reads the next chunk; returns whether it was the last.
    fn read_chunk(&mut self) -> Result<bool, SnapshotError> {
        self.chunk_number += 1;
        let mut header = [0; CHUNK_HEADER_BYTES];
        self.stream.read_exact(&mut header)?;
        let (kind, mut fields) = (header[0], &header[1..]);
        let (bytes, crc) = (fields.get_u32_le() as usize, fields.get_u32_le());
        if bytes > CHUNK_BYTES_MAX {
            return Err(self.damaged_error("the chunk is too long"));
        }
        let content = read_bytes(&mut self.stream, bytes)?;
        self.crc = chunk_crc(self.crc, kind, &content);
        if self.crc != crc {
            return Err(self.damaged_error("checksum mismatch"));
        }
        match kind {
            ENTRIES_CHUNK => {
                self.chunk_remainder = content.into();
                Ok(false)
            }
            END_CHUNK if content[..] == [self.entry_count.to_le_bytes(), self.entry_bytes.to_le_bytes()].concat() => Ok(true),
            END_CHUNK => Err(self.damaged_error("the totals do not match the entries")),
            _ => Err(self.damaged_error("unknown chunk kind")),
        }
    }

    fn take_field(&mut self) -> Option<Bytes> {
        let bytes = self.chunk_remainder.try_get_u32_le().ok()? as usize;
        (bytes <= self.chunk_remainder.len()).then(|| self.chunk_remainder.split_to(bytes))
    }

    fn damaged_error(&self, what: &'static str) -> SnapshotError {
        SnapshotError::Damaged { chunk: self.chunk_number, what }
    }
}

impl<R: Read> Iterator for SnapshotReader<R> {
    type Item = Result<(Bytes, Bytes), SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let next = self.read_entry().transpose();
        self.is_finished = !matches!(next, Some(Ok(_)));
        next
    }
}

impl SnapshotReader<BufReader<File>> {
    /// Opens a snapshot file.
    pub fn open(path: &Path) -> Result<Self, SnapshotError> {
        Self::new(BufReader::with_capacity(4 * CHUNK_BYTES, File::open(path)?))
    }
}

fn in_chunk(chunk: u64) -> String {
    if chunk == 0 { String::new() } else { format!(" in chunk {chunk}") }
}

fn check_size(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), SnapshotError> {
    if bytes > bytes_max { Err(SnapshotError::TooLarge { what, bytes, bytes_max }) } else { Ok(()) }
}

fn header_crc(fixed_header: &[u8], mark: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&fixed_header[8..12]);
    crc.update(&fixed_header[16..]);
    crc.update(mark);
    crc.finalize()
}

fn chunk_crc(previous_crc: u32, kind: u8, content: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new_with_initial(previous_crc);
    crc.update(&[kind]);
    crc.update(&(content.len() as u32).to_le_bytes());
    crc.update(content);
    crc.finalize()
}

/// Reads exactly `bytes` bytes, allocating memory only as they arrive.
fn read_bytes(stream: &mut impl Read, bytes: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(bytes.min(CHUNK_BYTES));
    stream.take(bytes as u64).read_to_end(&mut content)?;
    if content.len() < bytes { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SnapshotHeader {
        SnapshotHeader { cluster: 1, node: 2, group: GroupId(3), mark: Bytes::from_static(b"here") }
    }

    fn entries(count: usize, value_bytes: usize) -> Vec<(Bytes, Bytes)> {
        (0..count).map(|i| (Bytes::from(format!("key {i}")), Bytes::from(vec![i as u8; value_bytes + i]))).collect()
    }

    fn encode_snapshot(entries: &[(Bytes, Bytes)]) -> Vec<u8> {
        let mut writer = SnapshotWriter::new(Vec::new(), &header()).expect("the header is written");
        entries.iter().for_each(|(key, value)| writer.write_entry(key, value).expect("the write succeeds"));
        writer.finish().expect("the snapshot is finished")
    }

    fn read(bytes: &[u8]) -> Result<Vec<(Bytes, Bytes)>, SnapshotError> {
        let reader = SnapshotReader::new(bytes)?;
        assert_eq!(reader.header(), &header());
        reader.collect()
    }

    #[test]
    fn snapshot_round_trips() {
        for (count, value_bytes) in [(0, 0), (1, 0), (3, 200_000), (5_000, 30)] {
            let written_entries = entries(count, value_bytes);
            assert_eq!(read(&encode_snapshot(&written_entries)).expect("the read succeeds"), written_entries);
        }
    }

    #[test]
    fn reader_rejects_corruption_and_truncation() {
        let intact_bytes = encode_snapshot(&entries(20, 40));
        for offset in 0..intact_bytes.len() {
            let mut corrupted_bytes = intact_bytes.clone();
            corrupted_bytes[offset] ^= 0x40;
            assert!(read(&corrupted_bytes).is_err(), "a flipped bit at offset {offset} is detected");
            assert!(
                matches!(read(&intact_bytes[..offset]), Err(SnapshotError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof),
                "truncation at offset {offset} is detected"
            );
        }
    }

    #[test]
    fn reader_rejects_missing_and_moved_chunks() {
        let written_entries = entries(3, CHUNK_BYTES);
        let intact_bytes = encode_snapshot(&written_entries);
        let first_chunk_offset = HEADER_BYTES + 4;
        let second_chunk_offset = first_chunk_offset + CHUNK_HEADER_BYTES + 8 + written_entries[0].0.len() + written_entries[0].1.len();
        let without_first_chunk = [&intact_bytes[..first_chunk_offset], &intact_bytes[second_chunk_offset..]].concat();
        assert!(matches!(read(&without_first_chunk), Err(SnapshotError::Damaged { chunk: 1, .. })));
    }

    #[test]
    fn reader_allocates_only_for_received_bytes() {
        let mut corrupted_bytes = encode_snapshot(&entries(1, 10));
        corrupted_bytes[40..44].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(read(&corrupted_bytes), Err(SnapshotError::Damaged { chunk: 0, .. })));
        let mut corrupted_bytes = encode_snapshot(&entries(1, 10));
        corrupted_bytes[49..53].copy_from_slice(&(CHUNK_BYTES_MAX as u32).to_le_bytes());
        assert!(matches!(read(&corrupted_bytes), Err(SnapshotError::Io(_))));
    }

    #[test]
    fn newer_format_is_rejected() {
        let mut newer_bytes = encode_snapshot(&[]);
        newer_bytes[8] = 2;
        assert!(matches!(read(&newer_bytes), Err(SnapshotError::NewerFormat { found: 2 })));
    }
}
