//! The removal of one backup, in steps that may each be interrupted and repeated.
//!
//! ```text
//!   make it unusable ──▶ delete its data ──▶ the caller records that in the audit log ──▶ delete the mark
//! ```
//!
//! The *mark* is the one file that still says which backup this was. In a directory it is the renamed manifest, and in a series the
//! marker with which the upload began. So the audit log never shows a removal before the data is gone, and never misses one.

use super::index::{INDEX_NAME, MARKER_NAME, Marker};
use super::manifest::Manifest;
use super::saved::SavedBackup;
use super::series::BackupSeries;
use super::{invalid, with_context};
use concur_directory::{BACKUP_ID_MIN, History, parse_backup_id};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Result};
use std::path::{Path, PathBuf};

/// The name of a directory's manifest once its removal has begun.
pub(super) const MARK_NAME: &str = "removed.json";
/// The file with which a download records where its original is.
pub(super) const ORIGINAL_NAME: &str = "fetched-from.txt";

/// A backup that is about to be removed, or whose removal was interrupted. All methods block.
#[derive(Debug, Clone)]
pub struct RemovableBackup {
    id: Option<u64>,
    /// `None` in a series without the index.
    manifest: Option<Manifest>,
    place: Place,
    /// The location of the backup of which this one is a download.
    original: Option<String>,
}

#[derive(Debug, Clone)]
enum Place {
    Directory(PathBuf),
    /// A `tar` file, which has no mark.
    Archive(PathBuf),
    Series {
        series: BackupSeries,
        name: String,
    },
}

impl RemovableBackup {
    /// Opens a backup's directory, or a `tar` archive of one. It follows a symbolic link, whose removal would delete no data.
    ///
    /// # Errors
    ///
    /// Fails if the path is not a backup.
    pub fn open(path: &Path) -> Result<Self> {
        let target = fs::canonicalize(path).map_err(with_context(format!("cannot read {}", path.display())))?;
        let path = if path.is_symlink() { &target } else { path };
        if !path.is_dir() {
            let unpacked = SavedBackup::open(path)?;
            let original = read_original(&unpacked.directory);
            return Ok(Self { original, ..Self::new(unpacked.manifest, Place::Archive(path.into())) });
        }

        let file_name = if path.join(MARK_NAME).exists() { MARK_NAME } else { Manifest::FILE_NAME };
        Ok(Self::in_directory(path, Manifest::read_file(path, file_name)?.0))
    }

    /// Opens a backup of a series, which may be unfinished.
    ///
    /// # Errors
    ///
    /// Fails if it has neither a readable index nor a marker.
    pub fn open_in_series(series: &BackupSeries, name: &str) -> Result<Self> {
        if !name.starts_with(BackupSeries::NAME_PREFIX) {
            return Err(invalid(format!(
                "{} is not the name of one backup; choose one from `concur backup list`",
                series.location_of(name)
            )));
        }
        match series.find(name) {
            Ok(stored) => match &stored.index.plain_directory {
                Some(directory) => Self::open(directory),
                None => Ok(Self::in_series(series, name, stored.summary().clone())),
            },
            Err(error) => series.read_json(name, MARKER_NAME).map(|marker| Self::unfinished(series, name, &marker)).map_err(|_| error),
        }
    }

    /// Its path or URL.
    pub fn location(&self) -> String {
        match &self.place {
            Place::Directory(path) | Place::Archive(path) => path.display().to_string(),
            Place::Series { series, name } => series.location_of(name),
        }
    }

    /// Its manifest, or the unencrypted part of that; `None` if its upload is unfinished.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
    }

    /// The location from which it was fetched, if it is only a copy.
    pub fn original(&self) -> Option<&str> {
        self.original.as_deref()
    }

    /// The ids under which an audit log lists it, which are none for a fetched copy.
    /// `log_start_ms` is the time of the log's first entry.
    ///
    /// An earlier release recorded no id, so each snapshot is then identified by its entry, unless several entries fit.
    pub fn ids_in(&self, history: &History, log_start_ms: u64) -> BTreeSet<u64> {
        if self.original.is_some() {
            return BTreeSet::new();
        }

        let mut listed = history.namespaces.values().flat_map(|namespace| &namespace.backups);
        if let Some(id) = self.id.filter(|id| listed.any(|backup| backup.id == *id)) {
            return BTreeSet::from([id]);
        }
        let Some(manifest) = self.manifest().filter(|manifest| manifest.time_ms != 0 && manifest.audit_start_ms == log_start_ms) else {
            return BTreeSet::new();
        };

        let mut numbers = BTreeSet::new();
        for entry in &manifest.namespaces {
            let namespace = entry.group_id().and_then(|id| history.namespaces.get(&id.0));
            let fitting = namespace.into_iter().flat_map(|namespace| &namespace.backups).filter(|backup| {
                let is_during_run = backup.time_ms >= manifest.time_ms && backup.id <= manifest.audit_entries.min(BACKUP_ID_MIN - 1);
                is_during_run && backup.region == manifest.region.as_deref().unwrap_or_default()
            });
            if let [backup] = Vec::from_iter(fitting)[..] {
                numbers.insert(backup.id);
            }
        }
        numbers
    }

    /// Makes it unusable, and deletes everything but its mark. A directory keeps the files that are not the backup's.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be deleted. Repeating the call continues the removal.
    pub fn delete_data(&self) -> Result<()> {
        match &self.place {
            Place::Directory(directory) => self.delete_files(directory).map_err(with_context(format!("cannot remove {}", self.location()))),
            Place::Archive(file) => delete_file(file).map_err(with_context(format!("cannot remove {}", self.location()))),
            Place::Series { series, name } => {
                let objects = series.list_objects(name)?;
                let contents = objects.keys().map(String::as_str).filter(|object| ![INDEX_NAME, MARKER_NAME].contains(object));
                [INDEX_NAME].into_iter().chain(contents).try_for_each(|object| delete_object(series, name, object))
            }
        }
    }

    /// Whether [`delete_data`](Self::delete_data) has only hidden it, in a bucket that keeps deleted versions.
    pub fn is_only_hidden(&self) -> bool {
        matches!(&self.place, Place::Series { series, .. } if series.has_kept_deleted_versions())
    }

    /// Ends the removal.
    ///
    /// # Errors
    ///
    /// Fails if the mark cannot be deleted.
    pub fn delete_mark(&self) -> Result<()> {
        match &self.place {
            Place::Directory(directory) => {
                for name in [MARK_NAME, ORIGINAL_NAME] {
                    delete_file(&directory.join(name)).map_err(with_context(format!("cannot remove {}", self.location())))?;
                }
                // It may have other files, or be a mount point.
                let _ = fs::remove_dir(directory);
                Ok(())
            }
            Place::Archive(_) => Ok(()),
            Place::Series { series, name } => delete_object(series, name, MARKER_NAME),
        }
    }

    pub(super) fn in_directory(directory: &Path, manifest: Manifest) -> Self {
        Self { original: read_original(directory), ..Self::new(manifest, Place::Directory(directory.into())) }
    }

    pub(super) fn in_series(series: &BackupSeries, name: &str, summary: Manifest) -> Self {
        Self::new(summary, Place::Series { series: series.clone(), name: name.into() })
    }

    pub(super) fn unfinished(series: &BackupSeries, name: &str, marker: &Marker) -> Self {
        let place = Place::Series { series: series.clone(), name: name.into() };
        Self { id: marker.id.as_deref().and_then(parse_backup_id), manifest: None, place, original: None }
    }

    fn new(manifest: Manifest, place: Place) -> Self {
        Self { id: manifest.id.as_deref().and_then(parse_backup_id), manifest: Some(manifest), place, original: None }
    }

    fn delete_files(&self, directory: &Path) -> Result<()> {
        let (manifest_path, mark_path) = (directory.join(Manifest::FILE_NAME), directory.join(MARK_NAME));
        // A mounted bucket may not support renaming.
        if manifest_path.exists() && fs::rename(&manifest_path, &mark_path).is_err() {
            ignore_missing(fs::copy(&manifest_path, &mark_path).map(drop))?;
            delete_file(&manifest_path)?;
        }

        let snapshots = self.manifest.iter().flat_map(|manifest| &manifest.namespaces).map(|entry| entry.file.as_str());
        for name in snapshots.chain([Manifest::AUDIT_FILE_NAME]) {
            delete_file(&directory.join(name))?;
        }
        // The files must not return after a crash, once the audit log says that they are gone.
        match File::open(directory).and_then(|directory| directory.sync_all()) {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::InvalidInput) => Ok(()),
            result => ignore_missing(result),
        }
    }
}

/// The location from which the backup in a directory was fetched. A file that cannot be read still shows that it is a copy.
fn read_original(directory: &Path) -> Option<String> {
    let path = directory.join(ORIGINAL_NAME);
    path.exists().then(|| fs::read_to_string(&path).unwrap_or_default().trim().to_owned())
}

fn delete_file(path: &Path) -> Result<()> {
    ignore_missing(fs::remove_file(path))
}

fn delete_object(series: &BackupSeries, name: &str, object: &str) -> Result<()> {
    let key = format!("{name}/{object}");
    ignore_missing(series.storage.delete(&key)).map_err(series.failure("remove", &key))
}

/// An overlapping run may have deleted the file.
fn ignore_missing(result: Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
