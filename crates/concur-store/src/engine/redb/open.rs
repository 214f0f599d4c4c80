//! Opening the file, and verifying it.
//!
//! Nothing is written to a file before the checksum of every page was compared: a page that is written again would get a new checksum for
//! its damage. That reads all values. A *preview* serves readers in the meantime: the same file, opened so that it cannot change, of which
//! only the heads were verified. They vouch for everything that is read.
//!
//! A note beside the file stays until all is verified, and is made again when a read fails. So a start after a run that found damage has no preview, and fails.

use crate::files::private_options;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use redb::{Builder, Database, Error, ReadableDatabase, ReadableTable};

use super::error::caught;
use super::read::verify_heads;
use super::tables::{ENGINE_FORMAT_VERSION, GROUPS, META, SUMS, is_left_over, maps, states};
use crate::engine::paced::PacedFile;

/// Creates the file, or reads all of it and compares the checksums of its pages. Everything durable was committed in two phases, so damage is an
/// error and never makes an earlier commit current again.
pub(super) fn checked(path: &Path, cache_bytes: usize) -> Result<(Database, PacedFile), Error> {
    caught(|| {
        let file = PacedFile::new(private_options().read(true).write(true).create(true).truncate(false).open(path)?)?;
        let database = Builder::new().set_cache_size(cache_bytes).set_check_integrity_on_open(true).create_with_backend(file.clone())?;
        // A note that cannot be removed costs the next start time.
        drop(fs::remove_file(note(path)));
        Ok((database, file))
    })
}

/// A preview, if the file is wholly packed and nothing speaks against one. If something does, [`checked`] says what.
pub(super) fn preview(path: &Path, cache_bytes: usize) -> Option<(Database, PacedFile)> {
    private_options().write(true).create_new(true).open(note(path)).ok()?;
    let file = PacedFile::unchanging(File::open(path).ok()?).ok()?;
    let mut builder = Builder::new();
    builder.set_cache_size(cache_bytes).set_repair_callback(|repair| repair.abort());
    let database = caught(|| Ok(builder.create_with_backend(file.clone())?)).ok()?;
    if matches!(caught(|| has_sound_heads(&database)), Ok(true)) {
        return Some((database, file));
    }
    file.retire();
    drop(caught(|| database.close().map_err(Error::from)));
    None
}

fn has_sound_heads(database: &Database) -> Result<bool, Error> {
    let transaction = database.begin_read()?;
    let format = ReadableTable::get(&transaction.open_table(META)?, "format")?.map(|format| format.value());
    // Three lists name the maps, so damage of one shows.
    let (states, maps) = (states(&transaction.open_table(GROUPS)?)?, maps(transaction.list_tables()?));
    let agree = format == Some(ENGINE_FORMAT_VERSION)
        && maps.iter().all(|(map, is_plain)| !is_plain && !is_left_over(map, &states))
        && states.iter().all(|state| maps.iter().any(|(map, _)| map == state))
        && transaction.open_table(SUMS)?.iter()?.take(maps.len() + 1).count() == maps.len();
    Ok(agree && maps.iter().all(|(map, _)| verify_heads(&transaction, map).is_ok()))
}

pub(super) fn note(path: &Path) -> PathBuf {
    path.with_extension("unverified")
}
