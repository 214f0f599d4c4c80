//! The SHA-256 trailer that etcd appends to a snapshot. A copied database file has no trailer, so its size is a whole number of sectors.

use crate::BoltError;
use sha2::{Digest, Sha256};
use std::io::{Read, Seek, SeekFrom, Write};

/// The length of the hash.
pub const HASH_BYTES: usize = 32;
/// A database is a whole number of sectors.
const SECTOR_BYTES: u64 = 512;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// Describes whether a file has a hash trailer, and where its database ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trailer {
    /// The length of the database.
    pub database_bytes: u64,
    /// Whether a hash follows the database.
    pub has_hash: bool,
}

impl Trailer {
    /// Infers the layout from the file size.
    pub fn from_file_size(bytes: u64) -> Self {
        let has_hash = bytes % SECTOR_BYTES == HASH_BYTES as u64;
        Self { database_bytes: if has_hash { bytes - HASH_BYTES as u64 } else { bytes }, has_hash }
    }

    /// Reads the whole file and verifies its hash. Fails if the file has none.
    pub fn verify(self, file: &mut (impl Read + Seek)) -> Result<(), BoltError> {
        if !self.has_hash {
            return Err(BoltError::HashMissing);
        }
        file.seek(SeekFrom::Start(0))?;
        let (mut hash, mut remaining_bytes, mut buffer) = (Sha256::new(), self.database_bytes, vec![0; READ_BUFFER_BYTES]);
        while remaining_bytes > 0 {
            let chunk = &mut buffer[..usize::try_from(remaining_bytes).unwrap_or(READ_BUFFER_BYTES).min(READ_BUFFER_BYTES)];
            file.read_exact(chunk)?;
            hash.update(&*chunk);
            remaining_bytes -= chunk.len() as u64;
        }
        let mut trailer = [0; HASH_BYTES];
        file.read_exact(&mut trailer)?;
        if hash.finalize()[..] == trailer { Ok(()) } else { Err(BoltError::HashMismatch) }
    }
}

/// A writer that hashes the bytes that pass through it.
#[derive(Debug)]
pub struct HashingWriter<W> {
    out: W,
    hash: Sha256,
}

impl<W: Write> HashingWriter<W> {
    /// Wraps `out`.
    pub fn new(out: W) -> Self {
        Self { out, hash: Sha256::new() }
    }

    /// Returns the hash of all written bytes, and the inner writer.
    pub fn finish(self) -> ([u8; HASH_BYTES], W) {
        (self.hash.finalize().into(), self.out)
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let written_bytes = self.out.write(bytes)?;
        self.hash.update(&bytes[..written_bytes]);
        Ok(written_bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    #[test]
    fn trailer_is_detected_by_size_and_verified() {
        let mut writer = HashingWriter::new(Vec::new());
        writer.write_all(&[7; 4096]).unwrap();
        let (hash, mut file) = writer.finish();
        file.extend(hash);
        let trailer = Trailer::from_file_size(file.len() as u64);
        assert_eq!(trailer, Trailer { database_bytes: 4096, has_hash: true });
        trailer.verify(&mut Cursor::new(&file)).unwrap();
        for offset in [0, 4095, 4096, 4127] {
            let mut damaged_file = file.clone();
            damaged_file[offset] ^= 1;
            assert!(matches!(trailer.verify(&mut Cursor::new(damaged_file)), Err(BoltError::HashMismatch)), "{offset}");
        }
        assert!(matches!(Trailer::from_file_size(4096).verify(&mut Cursor::new(&file)), Err(BoltError::HashMissing)));
        assert!(matches!(Trailer::from_file_size(8192 + 32).verify(&mut Cursor::new(&file)), Err(BoltError::Io(_))));
    }
}
