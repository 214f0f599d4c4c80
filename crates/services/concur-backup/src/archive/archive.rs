//! A backup as an uncompressed `tar` stream. The reader accepts the plain files of one directory, in any order and under any prefix.

use super::{invalid, with_context};
use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Result, Seek, SeekFrom, Write};
use std::path::{Component, Path, PathBuf};
use tar::{Archive, Builder, Entry, EntryType, Header};

const BUFFER_BYTES: usize = 256 << 10;
const BLOCK_BYTES: usize = 512;
/// The limit on the bytes between two files, and after the last. The `tar` crate reads extended headers into memory.
const METADATA_BYTES_MAX: u64 = 4 << 20;
const ENTRIES_MAX: usize = 1 << 16;
/// GNU tar's entry types for an archive's label, and for a directory in an incremental archive.
const GNU_LABEL: u8 = b'V';
const GNU_DIRECTORY: u8 = b'D';

pub(super) fn pack<'a>(directory: &Path, file_names: impl Iterator<Item = &'a str>, stream: impl Write) -> Result<()> {
    let mut builder = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, stream));
    for name in file_names {
        let (file, mut header) = (File::open(directory.join(name))?, Header::new_gnu());
        header.set_metadata(&file.metadata()?);
        builder.append_data(&mut header, name, file)?;
    }
    builder.into_inner()?.flush()
}

/// Extracts the files into an empty directory, without their prefix.
pub(super) fn unpack(stream: impl Read, directory: &Path, bytes_max: u64) -> Result<()> {
    let truncation_error = || invalid("the archive is truncated");
    let remaining_bytes = Cell::new(METADATA_BYTES_MAX);
    let stream = skip_label(BufReader::with_capacity(BUFFER_BYTES, stream))?;
    let mut archive = Archive::new(LimitedReader { stream, remaining_bytes: &remaining_bytes });
    let (mut common_prefix, mut allowed_bytes) = (None, bytes_max);
    for (index, entry) in archive.entries()?.enumerate() {
        // The crate's own messages quote the input.
        let mut entry = entry.map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None if index == 0 => invalid("it is neither a backup's directory nor a whole, uncompressed tar archive of one"),
            None => invalid("the archive is truncated or damaged"),
        })?;
        let sparse_file = if entry.header().entry_type().is_file() { pax_sparse_file(&mut entry) } else { None };
        let path = sparse_file.as_ref().map_or(entry.path()?.into_owned(), |(path, _)| path.clone());
        let path: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
        let entry_error = |reason: &str| invalid(format!("the archive's entry {:.200} {reason}", format!("{path:?}")));
        let name = match (entry.header().entry_type(), path.file_name()) {
            _ if index >= ENTRIES_MAX => return Err(invalid(format!("the archive has more than {ENTRIES_MAX} entries"))),
            (EntryType::XGlobalHeader, _) => continue,
            _ if !path.components().all(|part| matches!(part, Component::Normal(_))) => return Err(entry_error("has an unsafe path")),
            (kind, _) if kind.is_dir() || kind.as_byte() == GNU_DIRECTORY => continue,
            // macOS stores extended attributes in such files.
            (EntryType::Regular, Some(name)) if name.as_encoded_bytes().starts_with(b"._") => continue,
            (EntryType::Regular | EntryType::GNUSparse, Some(name)) => name,
            _ => return Err(entry_error("is not a plain file")),
        };
        let (prefix, target) = (path.with_file_name(""), directory.join(name));
        if *common_prefix.get_or_insert_with(|| prefix.clone()) != prefix || target.exists() {
            return Err(entry_error("belongs to a second backup; pack each one by itself"));
        }
        let size_bytes = sparse_file.as_ref().map_or(entry.size(), |(_, size_bytes)| *size_bytes);
        allowed_bytes = allowed_bytes.checked_sub(size_bytes).ok_or_else(|| spool_error(bytes_max))?;
        remaining_bytes.set(size_bytes.saturating_add(METADATA_BYTES_MAX));
        let copied_bytes = File::create_new(&target).and_then(|mut file| match sparse_file {
            Some(_) => copy_pax_sparse(&mut entry, &mut file, size_bytes),
            None => io::copy(&mut entry, &mut file),
        });
        if copied_bytes.map_err(with_context(format!("cannot unpack into {}, which TMPDIR chooses", directory.display())))? < size_bytes {
            return Err(truncation_error());
        }
    }
    // An archive ends with two empty blocks. The crate stops after the first, and also accepts a stream without any.
    let mut padding = Vec::new();
    archive.into_inner().read_to_end(&mut padding)?;
    if padding.iter().any(|byte| *byte != 0) {
        return Err(invalid("data follows the end of the archive; pass each backup by itself"));
    }
    if padding.len() < BLOCK_BYTES { Err(truncation_error()) } else { Ok(()) }
}

/// Drops a leading label, whose header the `tar` crate rejects because it has no size.
fn skip_label(mut stream: impl Read) -> Result<impl Read> {
    let mut block = Vec::new();
    stream.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
    if block.len() == BLOCK_BYTES && Header::from_byte_slice(&block).entry_type().as_byte() == GNU_LABEL {
        block.clear();
    }
    Ok(io::Cursor::new(block).chain(stream))
}

/// The path and the size of a file with holes in the PAX format, which BSD's `tar` writes by default.
fn pax_sparse_file(entry: &mut Entry<'_, impl Read>) -> Option<(PathBuf, u64)> {
    let records = Vec::from_iter(entry.pax_extensions().ok()??.map_while(Result::ok));
    let value_of = |key: &str| records.iter().find(|record| record.key() == Ok(key))?.value().ok();
    Some((value_of("GNU.sparse.name")?.into(), value_of("GNU.sparse.realsize")?.parse().ok()?))
}

/// Expands such a file. Its entry lists the count, offsets and lengths of its extents in decimal lines, and their data follows in the next block.
fn copy_pax_sparse(entry: impl Read, file: &mut File, size_bytes: u64) -> Result<u64> {
    let damage = || invalid("the archive is truncated or damaged");
    let mut map = BufReader::new(entry).take(METADATA_BYTES_MAX);
    let mut read_number = || -> Result<u64> { map.by_ref().lines().next().ok_or_else(damage)??.parse().map_err(|_| damage()) };
    let extent_count = read_number()?;
    let extents = (0..extent_count).map(|_| Ok((read_number()?, read_number()?))).collect::<Result<Vec<_>>>()?;
    map.set_limit(map.limit() % BLOCK_BYTES as u64);
    io::copy(&mut map, &mut io::sink())?;

    let mut data = map.into_inner();
    for (offset, length) in extents {
        file.seek(SeekFrom::Start(offset))?;
        if offset.saturating_add(length) > size_bytes || io::copy(&mut data.by_ref().take(length), file)? < length {
            return Err(damage());
        }
    }
    file.set_len(size_bytes).map(|()| size_bytes)
}

pub(super) fn spool_error(bytes_max: u64) -> io::Error {
    let reason = format!("it needs more than the {bytes_max} bytes that a stream may take in {}", std::env::temp_dir().display());
    io::Error::new(io::ErrorKind::StorageFull, format!("{reason}; set TMPDIR to a larger disk, raise --spool-limit, or use a directory"))
}

/// Like [`io::Take`], with a limit that can change while the archive owns the reader.
struct LimitedReader<'a, R> {
    stream: R,
    remaining_bytes: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let count = self.stream.by_ref().take(self.remaining_bytes.get()).read(buffer)?;
        self.remaining_bytes.set(self.remaining_bytes.get() - count as u64);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive_of(entries: &[(&str, EntryType)]) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        for (path, kind) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_entry_type(*kind);
            header.set_size(300);
            header.set_cksum();
            builder.append(&header, &[7; 300][..]).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn try_unpack(stream: impl Read) -> Result<()> {
        unpack(stream, tempfile::tempdir()?.path(), 600)
    }

    #[test]
    fn truncated_and_concatenated_archives_are_refused() {
        let bytes = archive_of(&[("./b/", EntryType::Directory), ("./b/one", EntryType::Regular), ("b/two", EntryType::Regular)]);
        try_unpack(&bytes[..]).unwrap();
        (0..bytes.len()).step_by(128).for_each(|length| assert!(try_unpack(&bytes[..length]).is_err(), "{length}"));
        assert!(try_unpack(&bytes.repeat(2)[..]).unwrap_err().to_string().contains("data follows"));
    }

    #[test]
    fn unsafe_entries_are_refused() {
        for (path, kind, reason) in [
            ("../two", EntryType::Regular, "unsafe path"),
            ("/two", EntryType::Regular, "unsafe path"),
            ("two", EntryType::Symlink, "not a plain file"),
            ("two", EntryType::Link, "not a plain file"),
            ("one", EntryType::Regular, "second backup"),
            ("b/two", EntryType::Regular, "second backup"),
        ] {
            let error = try_unpack(&archive_of(&[("one", EntryType::Regular), (path, kind)])[..]).unwrap_err();
            assert!(error.to_string().contains(reason), "{path}: {error}");
        }
    }

    #[test]
    fn oversized_name_is_not_read_into_memory() {
        let (mut header, mut name) = (Header::new_gnu(), io::repeat(b'a').take(4 * METADATA_BYTES_MAX));
        header.set_entry_type(EntryType::GNULongName);
        header.set_size(name.limit());
        header.set_cksum();
        assert!(try_unpack(header.as_bytes().chain(&mut name)).is_err() && name.limit() > 2 * METADATA_BYTES_MAX);
    }
}
