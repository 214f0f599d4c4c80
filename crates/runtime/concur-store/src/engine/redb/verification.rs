//! Opening and verifying the engine's file.
//!
//! A file is not written until the checksum of every page is verified, because rewriting a corrupt page would give it a valid checksum.
//! Verification reads all values. Meanwhile a *preview* serves readers: the same file, opened read-only, with only the block heads
//! verified. The heads hold the checksums for everything that is read.
//!
//! A marker file exists until verification completes, and is recreated when a read fails. So after a run that found corruption, the next
//! start skips the preview and fails.

use crate::files::private_options;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use redb::{Builder, Database, Error, ReadableDatabase, ReadableTable};

use super::error::catch_corruption;
use super::map_reader::verify_heads;
use super::tables::{CHECKSUMS, ENGINE_FORMAT_VERSION, GROUPS, META, PACKED_FORMAT, current_states, is_orphaned, list_maps};
use crate::engine::paced_file::PacedFile;

/// Creates the file, or reads all of it and verifies its page checksums. All durable commits are two-phase, so corruption is an error and
/// never rolls back to an earlier commit.
pub(super) fn open_verified(path: &Path, cache_bytes: usize) -> Result<(Database, PacedFile), Error> {
    catch_corruption(|| {
        let file = private_options().read(true).write(true).create(true).truncate(false).open(path)?;
        crate::btrfs::disable_copy_on_write(&file);
        let file = PacedFile::new(file)?;
        let database = Builder::new().set_cache_size(cache_bytes).set_check_integrity_on_open(true).create_with_backend(file.clone())?;
        // A marker that cannot be removed only slows down the next start.
        drop(fs::remove_file(unverified_marker_path(path)));
        Ok((database, file))
    })
}

/// Opens a preview, if the file is fully packed and shows no sign of corruption. Otherwise the caller uses [`open_verified`], which reports
/// any error.
pub(super) fn open_preview(path: &Path, cache_bytes: usize) -> Option<(Database, PacedFile)> {
    private_options().write(true).create_new(true).open(unverified_marker_path(path)).ok()?;
    let file = PacedFile::open_read_only(File::open(path).ok()?).ok()?;
    let mut builder = Builder::new();
    builder.set_cache_size(cache_bytes).set_repair_callback(|repair| repair.abort());
    let database = catch_corruption(|| Ok(builder.create_with_backend(file.clone())?)).ok()?;
    if matches!(catch_corruption(|| has_valid_heads(&database)), Ok(true)) {
        return Some((database, file));
    }
    file.disable_reads();
    drop(catch_corruption(|| database.close().map_err(Error::from)));
    None
}

fn has_valid_heads(database: &Database) -> Result<bool, Error> {
    let transaction = database.begin_read()?;
    let format = ReadableTable::get(&transaction.open_table(META)?, "format")?.map(|format| format.value());
    // Three lists name the maps, so corruption of one shows as a mismatch.
    let (states, maps) = (current_states(&transaction.open_table(GROUPS)?)?, list_maps(transaction.list_tables()?));
    let is_consistent = matches!(format, Some(PACKED_FORMAT..=ENGINE_FORMAT_VERSION))
        && maps.iter().all(|(map, is_plain)| !is_plain && !is_orphaned(map, &states))
        && states.iter().all(|state| maps.iter().any(|(map, _)| map == state))
        && transaction.open_table(CHECKSUMS)?.iter()?.take(maps.len() + 1).count() == maps.len();
    Ok(is_consistent && maps.iter().all(|(map, _)| verify_heads(&transaction, map).is_ok()))
}

pub(super) fn unverified_marker_path(path: &Path) -> PathBuf {
    path.with_extension("unverified")
}
