//! The removal of old backups. In doubt, a backup stays.

use super::manifest::{Manifest, ManifestEntry};
use super::saved::SavedBackup;
use super::with_context;
use crate::files::StagingArea;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

/// The result of [`prune_backups`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrunedBackups {
    /// The directories that were removed.
    pub removed: Vec<PathBuf>,
    /// The directories that stay beyond the limit, each with the reason.
    pub spared: BTreeMap<PathBuf, String>,
    /// The directories that do not count towards the limit, each with its damage.
    pub damaged: BTreeMap<PathBuf, String>,
}

/// Removes the backups that precede the last `keep` complete, current and intact ones, and all but the last `keep` of the others.
/// `newest` has just been saved. It considers only the directories beside `newest` whose names begin with `prefix` and are as long as
/// its own, and that hold an older backup of the same cluster for the same region and keyspace.
/// A backup stays if it has other files, or a namespace of which no later backup has a current and intact copy.
///
/// # Errors
///
/// Fails if `newest` or its parent cannot be read, or a file cannot be removed.
pub fn prune_backups(newest: &Path, prefix: &str, keep: NonZeroUsize) -> Result<PrunedBackups> {
    prune_backups_sparing(newest, prefix, keep, &BTreeSet::new())
}

/// Like [`prune_backups`], but also keeps the backups of these cuts.
pub fn prune_backups_sparing(newest: &Path, prefix: &str, keep: NonZeroUsize, cuts: &BTreeSet<String>) -> Result<PrunedBackups> {
    let mut result = PrunedBackups::default();
    prune_backups_into(newest, prefix, keep, cuts, &mut result)?;
    Ok(result)
}

/// Like [`prune_backups_sparing`], but `result` shows what was removed even if it fails.
pub fn prune_backups_into(
    newest: &Path,
    prefix: &str,
    keep: NonZeroUsize,
    cuts: &BTreeSet<String>,
    result: &mut PrunedBackups,
) -> Result<()> {
    let newest = SavedBackup::open(newest)?;
    let others = list_directories(&newest, prefix, &mut result.spared)?;
    let denial = apply_retention(&newest, others, keep, cuts, result)?;
    denial.map_or(Ok(()), Err)
}

/// A backup in any kind of location.
pub(super) trait Prunable {
    fn path(&self) -> PathBuf;
    fn manifest(&self) -> &Manifest;
    fn check_files(&self) -> Result<()>;
    fn has_intact_snapshot(&self, entry: &ManifestEntry) -> bool;
    fn has_other_files(&self) -> bool;
    /// Returns false if an overlapping run has removed it.
    fn remove(&self) -> Result<bool>;
}

/// The rules of [`prune_backups`]. A removal that is denied does not stop the others, and the first such error is returned at the end.
pub(super) fn apply_retention<B: Prunable>(
    newest: &B,
    mut others: Vec<B>,
    keep: NonZeroUsize,
    spared_cuts: &BTreeSet<String>,
    result: &mut PrunedBackups,
) -> Result<Option<Error>> {
    let manifest = newest.manifest();
    others.retain(|other| other.manifest().has_same_coverage(manifest) && other.manifest().time_ms < manifest.time_ms);
    others.sort_by_key(|other| std::cmp::Reverse(other.manifest().time_ms));
    let (older, foreign): (Vec<_>, Vec<_>) = others.into_iter().partition(|other| other.manifest().is_same_cluster(manifest));
    result.spared.extend(foreign.iter().map(|backup| (backup.path(), "nothing shows that it is this cluster's".into())));

    let (mut retained, mut good_copies) = (vec![newest], Vec::<&ManifestEntry>::new());
    let mut is_good = |backup: &B| {
        let checked = backup.check_files().map_err(|error| result.damaged.insert(backup.path(), error.to_string()));
        checked.is_ok() && backup.manifest().is_good()
    };
    let mut good_count = usize::from(is_good(newest));
    let mut flawed_count = 1 - good_count;
    let mut first_denial = None;
    for backup in &older {
        if good_count < keep.get() {
            let count = if is_good(backup) { &mut good_count } else { &mut flawed_count };
            *count += 1;
            if *count <= keep.get() {
                retained.push(backup);
                continue;
            }
        }
        let last_copy = backup.manifest().namespaces.iter().find(|entry| {
            !good_copies.iter().any(|copy| replaces(copy, entry))
                && find_good_copy(&retained, entry).inspect(|copy| good_copies.push(copy)).is_none()
        });
        let reason = match last_copy {
            Some(entry) if manifest.namespaces.iter().any(|later| later.name == entry.name && later.id != entry.id) => {
                format!("it has the last good copy of {} from before its restore, recovery or removal", entry.name)
            }
            Some(entry) => format!("it has the last good copy of {}", entry.name),
            None if backup.manifest().namespaces.iter().flat_map(|entry| &entry.cut).any(|cut| spared_cuts.contains(cut)) => {
                "it has the last cut that all jurisdictions have saved, or one that another is saving".into()
            }
            None if backup.has_other_files() => "it also has other files".into(),
            None => {
                match backup.remove() {
                    Ok(is_removed) => result.removed.extend(is_removed.then(|| backup.path())),
                    // A retention policy locks the recent backups, which must not keep the older ones.
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => first_denial = first_denial.or(Some(error)),
                    Err(error) => return Err(error),
                }
                continue;
            }
        };
        result.spared.insert(backup.path(), reason);
        retained.push(backup);
    }
    Ok(first_denial)
}

impl Prunable for SavedBackup {
    fn path(&self) -> PathBuf {
        self.directory.clone()
    }

    fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn check_files(&self) -> Result<()> {
        self.verify_checksums()
    }

    fn has_intact_snapshot(&self, entry: &ManifestEntry) -> bool {
        self.verify_snapshot(entry).is_ok()
    }

    fn has_other_files(&self) -> bool {
        let file_names = BTreeSet::from_iter(self.file_names());
        let is_own_file = |file: Result<fs::DirEntry>| file.is_ok_and(|file| file_names.contains(&*file.file_name().to_string_lossy()));
        !fs::read_dir(&self.directory).is_ok_and(|mut files| files.all(is_own_file)) && self.directory.exists()
    }

    fn remove(&self) -> Result<bool> {
        match remove_backup(&self.directory) {
            Err(_) if !self.directory.exists() => Ok(false),
            result => result.map(|()| true).map_err(with_context(format!("cannot remove {}", self.directory.display()))),
        }
    }
}

/// Moves a backup aside first, if the file system can, so that a later run finishes an interrupted removal.
fn remove_backup(directory: &Path) -> Result<()> {
    let staging = StagingArea::new_in(&directory.with_file_name("."))?;
    let remains = if fs::rename(directory, staging.path()).is_ok() { staging.path() } else { directory.to_owned() };
    fs::remove_file(remains.join(Manifest::FILE_NAME))?;
    fs::remove_dir_all(remains)
}

fn list_directories(newest: &SavedBackup, prefix: &str, spared: &mut BTreeMap<PathBuf, String>) -> Result<Vec<SavedBackup>> {
    let parent = newest.directory.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut backups = Vec::new();
    for child in fs::read_dir(parent).map_err(with_context(format!("cannot read {}", parent.display())))? {
        let child = child?;
        if !child.file_type()?.is_dir()
            || !child.file_name().to_string_lossy().starts_with(prefix)
            || child.file_name().len() != newest.directory.file_name().unwrap_or_default().len()
        {
            continue;
        }
        match SavedBackup::open(&child.path()) {
            Ok(backup) => backups.push(backup),
            Err(_) => drop(spared.insert(child.path(), "it has no readable manifest".into())),
        }
    }
    Ok(backups)
}

fn find_good_copy<'a>(backups: &[&'a impl Prunable], entry: &ManifestEntry) -> Option<&'a ManifestEntry> {
    backups.iter().find_map(|backup| {
        let copy = backup.manifest().namespaces.iter().find(|copy| replaces(copy, entry));
        copy.filter(|copy| backup.has_intact_snapshot(copy))
    })
}

/// Whether a later snapshot is at least as useful as an earlier one.
fn replaces(later: &ManifestEntry, earlier: &ManifestEntry) -> bool {
    let is_as_recent = later.stale == Some(false) || earlier.stale == Some(true) && later.revision >= earlier.revision;
    later.is_same_namespace(earlier) && is_as_recent && (!later.lacks_cut() || earlier.lacks_cut()) && (!later.disputed || earlier.disputed)
}
