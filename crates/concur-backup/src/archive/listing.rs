//! Finds and prunes the backups of a series.

use super::index::{INDEX_NAME, INDEX_VERSION, Index, MARKER_NAME, Marker};
use super::invalid;
use super::location::BackupLocation;
use super::manifest::{Manifest, ManifestEntry};
use super::retention::{Prunable, PrunedBackups, apply_retention};
use super::series::BackupSeries;
use super::stored::StoredBackup;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};
use std::num::NonZeroUsize;
use std::path::PathBuf;

/// The age at which an unfinished backup is taken to have no writer.
const UNFINISHED_AGE_MAX_MS: u64 = 7 * 24 * 3600 * 1000;

/// The result of [`BackupSeries::list`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SeriesListing {
    /// The backups, oldest first.
    pub backups: Vec<StoredBackup>,
    /// The names of running and interrupted uploads.
    pub unfinished: Vec<String>,
    /// The other names without a readable index, each with the reason.
    pub unreadable: BTreeMap<String, String>,
}

impl BackupSeries {
    /// Reads every index.
    ///
    /// # Errors
    ///
    /// Fails if a request does.
    pub fn list(&self) -> Result<SeriesListing> {
        let mut listing = SeriesListing::default();
        for name in self.list_objects("")?.into_keys().filter(|name| name.starts_with(Self::NAME_PREFIX)) {
            let etags = self.list_objects(&name)?;
            if etags.is_empty() {
                continue;
            }
            match self.open(&name) {
                Ok(backup) => listing.backups.push(StoredBackup { etags, ..backup }),
                Err(_) if etags.contains_key(Manifest::FILE_NAME) => {
                    listing.unreadable.insert(name.clone(), format!("{} is a plain backup, which has no index", self.location_of(&name)));
                }
                Err(error) if error.kind() == ErrorKind::NotFound && etags.contains_key(MARKER_NAME) => listing.unfinished.push(name),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
                    listing.unreadable.insert(name, error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        listing.backups.sort_by_key(|backup| backup.summary().time_ms);
        Ok(listing)
    }

    /// Finds a backup by its name. [`BackupLocation::LATEST`] is the newest complete and current one.
    ///
    /// # Errors
    ///
    /// Fails if it has no valid index. The latest is also refused among several clusters, so that an empty one cannot hide a lost one.
    pub fn find(&self, name: &str) -> Result<StoredBackup> {
        if name != BackupLocation::LATEST {
            let hint = "name a finished backup from `concur backup list`, or add /latest to a series";
            let add_hint = |error: Error| Error::new(error.kind(), format!("{error}; {hint}"));
            return self.open(name).map_err(|error| if error.kind() == ErrorKind::NotFound { add_hint(error) } else { error });
        }

        let refusal = |reason: &str| invalid(format!("{}: {reason}; choose a name from `concur backup list`", self.location_of(name)));
        let SeriesListing { mut backups, unreadable, .. } = self.list()?;
        let position = backups.iter().rposition(|backup| backup.summary().is_good());
        if let Some((_, reason)) = unreadable.last_key_value().filter(|(name, _)| position.is_none_or(|good| **name > backups[good].name)) {
            return Err(refusal(reason));
        }
        let position = position.ok_or_else(|| refusal("there is no complete and current backup"))?;
        let latest = backups.remove(position);

        let is_comparable = |other: &Manifest| other.has_same_coverage(latest.summary()) && other.is_same_cluster(latest.summary());
        if let Some(other) = backups.iter().rfind(|other| !is_comparable(other.summary())) {
            return Err(refusal(&format!("{} and {} are of different clusters, regions or keyspaces", other.name, latest.name)));
        }
        Ok(StoredBackup { newer_flawed_count: backups.len() - position, ..latest })
    }

    /// Applies the rules of [`prune_backups`](super::prune_backups) after `newest` was saved, and removes its cluster's abandoned uploads.
    /// The backups of `spared_cuts` stay.
    ///
    /// # Errors
    ///
    /// Fails if `newest` is not listed, or if a listing or a deletion fails.
    pub fn prune(&self, newest: &str, keep: NonZeroUsize, spared_cuts: &BTreeSet<String>) -> Result<PrunedBackups> {
        let SeriesListing { mut backups, unfinished, unreadable } = self.list()?;
        let position = backups.iter().position(|backup| backup.name == newest);
        let newest = backups.remove(position.ok_or_else(|| Error::new(ErrorKind::NotFound, "it is no longer listed"))?);
        let has_original_name = |name: &String| name.len() == newest.name.len();
        backups.retain(|backup| has_original_name(&backup.name));

        let mut result = apply_retention(&newest, backups, keep, spared_cuts)?;
        result.spared.extend(unreadable.keys().map(|name| (self.location_of(name).into(), "it has no readable index".into())));

        let summary = newest.summary();
        for name in unfinished.iter().filter(|name| has_original_name(name) && summary.is_good()) {
            let Ok(Marker { time_ms, identity: Some(owner) }) = self.read_json(name, MARKER_NAME) else { continue };
            let is_own = summary.identity.as_ref().is_some_and(|own| own.is_same_cluster(&owner));
            if is_own && summary.time_ms.saturating_sub(time_ms) > UNFINISHED_AGE_MAX_MS {
                self.remove(name, self.list_objects(name)?.keys())?;
                result.removed.push(self.location_of(name).into());
            }
        }
        Ok(result)
    }

    /// Deletes the index first and the marker last, so that an interruption leaves an unfinished backup.
    fn remove<'a>(&self, name: &str, objects: impl Iterator<Item = &'a String>) -> Result<()> {
        let contents = objects.map(String::as_str).filter(|object| ![INDEX_NAME, MARKER_NAME].contains(object));
        for key in [INDEX_NAME].into_iter().chain(contents).chain([MARKER_NAME]).map(|object| format!("{name}/{object}")) {
            if let Some(error) = self.storage.delete(&key).err().filter(|error| error.kind() != ErrorKind::NotFound) {
                return Err(self.failure("remove", &key)(error));
            }
        }
        Ok(())
    }

    fn open(&self, name: &str) -> Result<StoredBackup> {
        let index: Index = self.read_json(name, INDEX_NAME)?;
        if index.version != INDEX_VERSION {
            let reason = format!("its version is {}, but this release reads only version {INDEX_VERSION}", index.version);
            return Err(self.failure("read", name)(invalid(reason)));
        }
        Ok(StoredBackup { series: self.clone(), name: name.into(), index, etags: BTreeMap::new(), newer_flawed_count: 0 })
    }
}

impl Prunable for StoredBackup {
    fn path(&self) -> PathBuf {
        self.location().into()
    }

    fn manifest(&self) -> &Manifest {
        self.summary()
    }

    fn check_files(&self) -> Result<()> {
        self.index.objects.keys().try_for_each(|object| self.check_object(object))
    }

    fn has_intact_snapshot(&self, entry: &ManifestEntry) -> bool {
        [Manifest::FILE_NAME, &entry.file].iter().all(|file| self.check_object(&self.index.object_name(file)).is_ok())
    }

    fn has_other_files(&self) -> bool {
        self.etags.keys().any(|name| name != INDEX_NAME && name != MARKER_NAME && !self.index.objects.contains_key(name))
    }

    fn remove(&self) -> Result<bool> {
        self.series.remove(&self.name, self.etags.keys()).map(|()| true)
    }
}
