//! `StagingArea` is a private temporary directory that a later run removes if its writer has died.
//!
//! The writer locks a marker file in it. A network file system may not share locks, so the marker names the kernel and the mount on
//! which a free lock proves the writer's death. Other machines wait for a week.

use super::file::parent_of;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{ErrorKind, Read, Result, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(super) const NAME_PREFIX: &str = ".concur-partial-";
pub(super) const MARKER_NAME: &str = "concur-writer";
const MARKER_BYTES_MAX: u64 = 256;
const CONTENT_NAME: &str = "content";
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const STICKY_BIT: u32 = 0o1000;

/// A place for one temporary file or directory, which is removed with this value.
#[derive(Debug)]
pub struct StagingArea {
    root: PathBuf,
    marker: Option<File>,
}

impl StagingArea {
    /// Creates an area in `parent`, after removing the abandoned ones there.
    pub fn new_in(parent: &Path) -> Result<Self> {
        Self::create(parent, tempfile::Builder::new().prefix(&Self::own_prefix()))
    }

    /// Creates an empty area that keeps other runs from reserving `path`, and creates that path's parent. Fails with
    /// [`ErrorKind::AlreadyExists`] if the path is reserved or in use.
    pub fn reserve_name(path: &Path) -> Result<Self> {
        let parent = parent_of(path);
        let name = path.file_name().unwrap_or_default().display();

        // A parent that is a file must not look like a name that is taken.
        DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(std::io::Error::other)?;
        let area = Self::create(parent, tempfile::Builder::new().prefix(&format!("{NAME_PREFIX}{name}")).rand_bytes(0))?;

        // Another run ends its reservation only after it has used the name.
        if path.symlink_metadata().is_ok() { Err(ErrorKind::AlreadyExists.into()) } else { Ok(area) }
    }

    fn create(parent: &Path, builder: &mut tempfile::Builder<'_, '_>) -> Result<Self> {
        remove_abandoned(parent);

        let mut live_areas = lock_live_areas();
        let root = builder.permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        let mut marker = File::create_new(root.path().join(MARKER_NAME))?;
        if let (Ok(()), Ok(domain)) = (marker.try_lock(), lock_domain(&marker)) {
            marker.write_all(domain.as_bytes())?;
        }

        live_areas.insert(root.path().to_owned());
        Ok(Self { root: root.keep(), marker: Some(marker) })
    }

    /// The path at which the caller creates its file or directory.
    pub fn path(&self) -> PathBuf {
        self.root.join(CONTENT_NAME)
    }

    /// Removes this process's areas, and exits before another thread can create one.
    pub fn remove_all_and_exit(code: i32) -> ! {
        let live_areas = lock_live_areas();
        live_areas.iter().for_each(|root| remove(root));
        std::process::exit(code)
    }

    pub(crate) fn own_prefix() -> String {
        format!("{NAME_PREFIX}{}-", std::process::id())
    }
}

impl Drop for StagingArea {
    fn drop(&mut self) {
        // NFS cannot remove a directory with an open file.
        drop(self.marker.take());
        remove(&self.root);
        lock_live_areas().remove(&self.root);
    }
}

/// The guard also delays [`StagingArea::remove_all_and_exit`].
pub(super) fn lock_live_areas() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    static LIVE_AREAS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    LIVE_AREAS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_area = entry.file_name().to_string_lossy().starts_with(NAME_PREFIX)
            && entry.metadata().is_ok_and(|metadata| metadata.is_dir() && !is_foreign(&metadata, parent));
        if is_area && is_abandoned(&entry.path()).unwrap_or(false) {
            remove(&entry.path());
        }
    }
}

/// Whether an entry is another user's in a directory such as `/tmp`, where anybody could have planted it.
pub(super) fn is_foreign(entry: &fs::Metadata, parent: &Path) -> bool {
    entry.uid() != rustix::process::geteuid().as_raw() && parent.metadata().is_ok_and(|parent| parent.mode() & STICKY_BIT != 0)
}

fn is_abandoned(root: &Path) -> Result<bool> {
    let marker = File::options().read(true).write(true).open(root.join(MARKER_NAME))?;
    let metadata = marker.metadata()?;
    if metadata.modified()?.elapsed().is_ok_and(|age| age > AGE_MAX) {
        return Ok(true);
    }

    let writers_domain = std::io::read_to_string((&marker).take(metadata.len().min(MARKER_BYTES_MAX)))?;
    Ok(writers_domain == lock_domain(&marker)? && marker.try_lock().is_ok())
}

fn lock_domain(marker: &File) -> Result<String> {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(format!("{boot_id}{}\n", marker.metadata()?.dev()))
}

/// The rename keeps a surviving writer from publishing half of its files. The marker outlasts them, in case this run is killed too.
fn remove(root: &Path) {
    let discarded = root.join("discarded");
    let _ = fs::rename(root.join(CONTENT_NAME), &discarded);
    let _ = fs::remove_file(&discarded).or_else(|_| fs::remove_dir_all(&discarded));
    let _ = fs::remove_dir_all(root);
}
