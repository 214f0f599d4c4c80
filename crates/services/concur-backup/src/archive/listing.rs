//! Finds and prunes the backups of a series.

use super::index::{INDEX_NAME, INDEX_VERSION, Index, MARKER_NAME, Marker};
use super::invalid;
use super::location::BackupLocation;
use super::manifest::{Manifest, ManifestEntry};
use super::removal::{MARK_NAME, RemovableBackup};
use super::retention::{FUTURE_REASON, Prunable, PrunedBackups, RENAMED_REASON, Retention};
use super::series::BackupSeries;
use super::stored::StoredBackup;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};
use std::num::NonZeroUsize;
use std::path::PathBuf;

/// The number of backups that a listing reads at once.
const READERS_MAX: usize = 8;
/// Why the pruning of a series leaves a plain backup alone.
const PLAIN_REASON: &str = "it is a plain backup, and only a job that saves plain backups prunes those";

/// The result of [`BackupSeries::list`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SeriesListing {
    /// The backups, oldest first.
    pub backups: Vec<StoredBackup>,
    /// The names of running and interrupted uploads.
    pub unfinished: Vec<String>,
    /// The other names without a readable index, such as archived backups, each with the reason.
    pub unreadable: BTreeMap<String, String>,
    /// The error of a backup that the credentials may not read.
    denial: Option<Error>,
}

impl SeriesListing {
    /// The cluster of each backup. Clusters are numbered from 1, in the order of their first backups.
    pub fn cluster_numbers(&self) -> Vec<usize> {
        let mut last_of_cluster = Vec::<&Manifest>::new();
        let mut numbers = Vec::new();
        for summary in self.backups.iter().map(StoredBackup::summary) {
            if let Some(position) = last_of_cluster.iter().position(|last| last.is_same_cluster(summary)) {
                last_of_cluster[position] = summary;
                numbers.push(position + 1);
            } else {
                last_of_cluster.push(summary);
                numbers.push(last_of_cluster.len());
            }
        }
        numbers
    }
}

/// How much a listing reads of each backup that has an index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingDepth {
    Index,
    /// Also the names and ETags of its objects, which take a second request.
    Objects,
}

/// The contents of one name in a series.
enum SeriesEntry {
    Backup(Box<StoredBackup>),
    Unfinished,
    Unreadable(Error),
    /// A file, or a backup that another run has just removed.
    Absent,
}

impl BackupSeries {
    /// Reads every index, or the manifest of a plain backup, and lists the objects of each backup.
    ///
    /// # Errors
    ///
    /// Fails if a request does. A fault of one backup only makes it [unreadable](SeriesListing::unreadable).
    pub fn list(&self) -> Result<SeriesListing> {
        self.list_to(ListingDepth::Objects)
    }

    /// Finds a backup by its name. [`BackupLocation::LATEST`] is the newest complete and current one.
    ///
    /// # Errors
    ///
    /// Fails if it has no valid index. The latest is also refused if it lacks an object or is dated in the future, or a newer backup is
    /// unreadable. So that an empty cluster cannot hide a lost one, it is refused among good backups of several clusters, regions or
    /// keyspaces, and if access to any backup is denied.
    pub fn find(&self, name: &str) -> Result<StoredBackup> {
        if name == BackupLocation::LATEST {
            return self.find_latest();
        }

        let hint = "name a finished backup from `concur backup list`, or add /latest to a series";
        let add_hint = |error: Error| Error::new(error.kind(), format!("{error}; {hint}"));
        self.open(name).map_err(|error| if error.kind() == ErrorKind::NotFound { add_hint(error) } else { error })
    }

    /// Applies the rules of [`Retention::prune_directories`] after `newest` was saved, and removes its cluster's abandoned uploads.
    /// The backups of `spared_cuts` stay.
    ///
    /// # Errors
    ///
    /// Fails if `newest` is not listed, or if a listing or a deletion fails.
    pub fn prune(&self, newest: &str, keep: NonZeroUsize, spared_cuts: &BTreeSet<String>) -> Result<PrunedBackups> {
        let mut result = PrunedBackups::default();
        self.prune_into(newest, keep, spared_cuts, &mut result)?;
        Ok(result)
    }

    /// Like [`prune`](Self::prune), but `result` shows what was removed even if it fails.
    pub fn prune_into(&self, newest: &str, keep: NonZeroUsize, spared_cuts: &BTreeSet<String>, result: &mut PrunedBackups) -> Result<()> {
        Retention::keeping(keep, spared_cuts).prune_without_record(|retention, emptied| self.prune_by(retention, newest, result, emptied))
    }

    /// Like [`Retention::prune_directories`], for a series. It also removes its cluster's abandoned uploads.
    ///
    /// # Errors
    ///
    /// As for [`prune`](Self::prune).
    pub fn prune_by(
        &self,
        retention: &Retention,
        newest: &str,
        result: &mut PrunedBackups,
        emptied: &mut Vec<RemovableBackup>,
    ) -> Result<()> {
        let outcome = self.remove_older(retention, newest, result, emptied);
        result.versions_remain = self.has_kept_deleted_versions();
        outcome
    }

    fn remove_older(
        &self,
        retention: &Retention,
        newest: &str,
        result: &mut PrunedBackups,
        emptied: &mut Vec<RemovableBackup>,
    ) -> Result<()> {
        let SeriesListing { mut backups, unfinished, unreadable, .. } = self.list()?;
        let plain_backups = Vec::from_iter(backups.extract_if(.., |backup| backup.index.plain_directory.is_some()));
        if plain_backups.iter().any(|backup| backup.name == newest) {
            return Err(Error::other(format!("{} is a plain backup, which has no index", self.location_of(newest))));
        }
        if let Some(reason) = unreadable.get(newest) {
            return Err(Error::other(reason.clone()));
        }
        let position = backups.iter().position(|backup| backup.name == newest);
        let newest = backups.remove(position.ok_or_else(|| Error::new(ErrorKind::NotFound, "it is no longer listed"))?);
        let has_original_name = |name: &String| name.len() == newest.name.len();
        let summary = newest.summary();
        let (backups, renamed): (Vec<_>, Vec<_>) = backups.into_iter().partition(|backup| has_original_name(&backup.name));

        for backup in &renamed {
            retention.pass_over(backup, summary, RENAMED_REASON, result);
        }
        for backup in &plain_backups {
            retention.spare(backup, summary, PLAIN_REASON, result);
        }
        for name in unreadable.keys() {
            retention.spare_unreadable(self.location_of(name).into(), "it has no readable index", result);
        }

        let mut uploads = Vec::new();
        for name in unfinished.iter().filter(|name| has_original_name(name) && summary.is_good()) {
            let Ok(marker) = self.read_json::<Marker>(name, MARKER_NAME) else { continue };
            if summary.identity.as_ref().zip(marker.identity.as_ref()).is_some_and(|(own, owner)| own.is_same_cluster(owner)) {
                uploads.push((marker.time_ms, RemovableBackup::unfinished(self, name, &marker)));
            }
        }
        retention.apply(&newest, backups, uploads, result, emptied)
    }

    /// Reads every index, because any of them may show another cluster.
    fn find_latest(&self) -> Result<StoredBackup> {
        let location = self.location_of(BackupLocation::LATEST);
        let refusal = |reason: &str| invalid(format!("{location}: {reason}; choose a name from `concur backup list`"));
        let SeriesListing { mut backups, unfinished, unreadable, denial } = self.list_to(ListingDepth::Index)?;
        if let Some(error) = denial {
            return Err(refusal(&format!("{error}. That backup may be of another cluster")));
        }

        let position = find_newest_good(&backups);
        if let Some((_, reason)) = unreadable.last_key_value().filter(|(name, _)| position.is_none_or(|good| **name > backups[good].name)) {
            return Err(refusal(reason));
        }
        let position = position.ok_or_else(|| refusal("there is no complete and current backup"))?;
        let latest = backups.remove(position);
        if latest.summary().is_from_future() {
            return Err(refusal(&format!("{} may not be the newest: {FUTURE_REASON}", latest.name)));
        }
        if let Some(object) = self.find_missing_object(&latest)? {
            return Err(refusal(&format!("{} is damaged: it lacks {}", latest.name, object.escape_debug())));
        }

        let mut passed_over = unreadable;
        let newer_unfinished = unfinished.into_iter().filter(|name| *name > latest.name);
        passed_over.extend(newer_unfinished.map(|name| (name, "it is unfinished".into())));

        let flaw = "it is incomplete, stale, disputed or inconsistent";
        for (other_position, other) in backups.iter().enumerate().rev() {
            let is_comparable = other.summary().has_same_coverage(latest.summary()) && other.summary().is_same_cluster(latest.summary());
            if !is_comparable && other.summary().is_good() {
                return Err(refusal(&format!("{} and {} are of different clusters, regions or keyspaces", other.name, latest.name)));
            }

            if !is_comparable {
                passed_over.insert(other.name.clone(), format!("{flaw}, and of another cluster, region or keyspace"));
            } else if other_position >= position && other.summary().is_good() {
                passed_over
                    .insert(other.name.clone(), "its date is later, but its data is older, as after a run with a wrong clock".into());
            } else if other_position >= position {
                passed_over.insert(other.name.clone(), flaw.into());
            }
        }
        let newer_flawed_count = backups[position..].iter().filter(|backup| !backup.summary().is_good()).count();
        Ok(StoredBackup { newer_flawed_count, passed_over, ..latest })
    }

    /// Ignores the snapshots that have a residency rule, because a copy for another jurisdiction leaves them out.
    fn find_missing_object<'b>(&self, backup: &'b StoredBackup) -> Result<Option<&'b String>> {
        let stored = self.list_objects(&backup.name)?;
        let restricted = backup.summary().namespaces.iter().filter(|entry| entry.is_restricted());
        let optional = BTreeSet::from_iter(restricted.map(|entry| backup.index.object_name(&entry.file)));
        Ok(backup.index.objects.keys().find(|object| !stored.contains_key(*object) && !optional.contains(*object)))
    }

    pub(super) fn list_to(&self, depth: ListingDepth) -> Result<SeriesListing> {
        let names = Vec::from_iter(self.list_objects("")?.into_keys().filter(|name| name.starts_with(Self::NAME_PREFIX)));
        let entries = self.read_entries(&names, depth)?;

        let mut listing = SeriesListing::default();
        for (name, entry) in names.into_iter().zip(entries) {
            match entry {
                SeriesEntry::Backup(backup) => listing.backups.push(*backup),
                SeriesEntry::Unfinished => listing.unfinished.push(name),
                SeriesEntry::Unreadable(error) => {
                    listing.unreadable.insert(name, error.to_string());
                    if error.kind() == ErrorKind::PermissionDenied {
                        listing.denial = Some(error);
                    }
                }
                SeriesEntry::Absent => {}
            }
        }

        // Credentials that open no backup are at fault themselves.
        if let Some(error) = listing.denial.take_if(|_| listing.backups.is_empty()) {
            return Err(error);
        }
        listing.backups.sort_by_key(|backup| backup.summary().time_ms);
        Ok(listing)
    }

    /// Returns the entries in the order of `names`.
    fn read_entries(&self, names: &[String], depth: ListingDepth) -> Result<Vec<SeriesEntry>> {
        let read_share = |share: &[String]| share.iter().map(|name| self.read_entry(name, depth, true)).collect::<Result<Vec<_>>>();
        let shares = names.chunks(names.len().div_ceil(READERS_MAX).max(1));

        std::thread::scope(|scope| {
            let readers = Vec::from_iter(shares.map(|share| scope.spawn(move || read_share(share))));
            let mut entries = Vec::new();
            for reader in readers {
                entries.extend(reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            Ok(entries)
        })
    }

    /// Reads the index before it lists the objects. In the other order, an upload that finishes meanwhile would seem to lack some.
    fn read_entry(&self, name: &str, depth: ListingDepth, may_repeat: bool) -> Result<SeriesEntry> {
        let opened = match self.open(name) {
            Ok(backup) if depth == ListingDepth::Index => return Ok(SeriesEntry::Backup(backup.into())),
            Err(error) if !concerns_one_backup(&error) => return Err(error),
            opened => opened,
        };
        let etags = match self.list_objects(name) {
            Ok(etags) => etags,
            Err(error) if concerns_one_backup(&error) => return Ok(SeriesEntry::Unreadable(error)),
            Err(error) => return Err(error),
        };

        Ok(match opened {
            _ if etags.is_empty() => SeriesEntry::Absent,
            Ok(backup) => {
                let missing_objects = backup.index.objects.keys().filter(|object| !etags.contains_key(*object)).cloned().collect();
                SeriesEntry::Backup(StoredBackup { etags, missing_objects, ..backup }.into())
            }
            Err(_) if etags.contains_key(Manifest::FILE_NAME) && self.storage.directory().is_none() => {
                let reason = "is a plain backup, which has no index, so commands take it only from a local directory";
                SeriesEntry::Unreadable(invalid(format!("{} {reason}", self.location_of(name))))
            }
            Err(_) if etags.contains_key(MARK_NAME) => {
                SeriesEntry::Unreadable(invalid(format!("the removal of {} is unfinished", self.location_of(name))))
            }
            // The upload has finished meanwhile, or the storage has missed the read. Either way it is not abandoned.
            Err(error) if error.kind() == ErrorKind::NotFound && etags.contains_key(INDEX_NAME) && may_repeat => {
                return self.read_entry(name, depth, false);
            }
            Err(error) if etags.contains_key(INDEX_NAME) => SeriesEntry::Unreadable(error),
            Err(error) if error.kind() == ErrorKind::NotFound && etags.contains_key(MARKER_NAME) => SeriesEntry::Unfinished,
            Err(error) if error.kind() == ErrorKind::NotFound && self.storage.directory().is_some() => {
                let (location, manifest) = (self.location_of(name), Manifest::FILE_NAME);
                let remedy = "If it is not a backup, move it out of the series";
                SeriesEntry::Unreadable(invalid(format!("{location} has neither {manifest} nor {INDEX_NAME}. {remedy}")))
            }
            Err(error) => SeriesEntry::Unreadable(error),
        })
    }

    fn open(&self, name: &str) -> Result<StoredBackup> {
        let directory = self.storage.directory().map(|series| series.join(name));
        let index = match directory.filter(|directory| directory.join(Manifest::FILE_NAME).exists() && !directory.join(INDEX_NAME).exists())
        {
            Some(plain_directory) => Index::of_plain_backup(plain_directory)?,
            None => self.read_json(name, INDEX_NAME)?,
        };
        if index.version != INDEX_VERSION {
            let reason = format!("its version is {}, but this release reads only version {INDEX_VERSION}", index.version);
            return Err(self.failure("read", name)(invalid(reason)));
        }
        Ok(StoredBackup {
            series: self.clone(),
            name: name.into(),
            index,
            etags: BTreeMap::new(),
            newer_flawed_count: 0,
            passed_over: BTreeMap::new(),
            missing_objects: Vec::new(),
        })
    }
}

/// The position of the good backup with the latest data, among backups in the order of their dates. Revisions are more reliable than clocks.
fn find_newest_good(backups: &[StoredBackup]) -> Option<usize> {
    let good = backups.iter().map(StoredBackup::summary).enumerate().filter(|(_, summary)| summary.is_good());
    let newest = good.reduce(|earlier, later| if earlier.1.has_later_writes(later.1) { earlier } else { later });
    newest.map(|(position, _)| position)
}

/// Whether an error says that one backup is missing, damaged, archived or another owner's, while the storage works.
fn concerns_one_backup(error: &Error) -> bool {
    use ErrorKind::{InvalidData, NotADirectory, NotFound, PermissionDenied, Unsupported};
    matches!(error.kind(), NotFound | NotADirectory | InvalidData | Unsupported | PermissionDenied)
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

    fn to_removable(&self) -> Option<RemovableBackup> {
        Some(RemovableBackup::in_series(&self.series, &self.name, self.summary().clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::retention::UNFINISHED_AGE_MAX;
    use super::super::storage::BackupStorage;
    use super::*;
    use crate::LocalStorage;
    use concur_testkit::TempDir;
    use serde_json::{Value, json};
    use std::io::{Cursor, Read};
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    const DAY_MS: u64 = 24 * 3600 * 1000;
    const SNAPSHOT: &str = "default.snapshot.gz";

    /// A bucket in memory that counts its requests.
    #[derive(Default)]
    struct MemoryStorage {
        objects: Mutex<BTreeMap<String, Vec<u8>>>,
        /// The error of each backup that cannot be read.
        read_faults: Mutex<BTreeMap<String, ErrorKind>>,
        /// The number of reads of the first day's index that still fail as if it were missing.
        index_miss_count: AtomicUsize,
        locked_backup: Option<String>,
        /// The error of deleting it, if that is not a denial.
        lock_fault: Option<ErrorKind>,
        has_versioning: bool,
        request_count: AtomicUsize,
    }

    impl BackupStorage for MemoryStorage {
        fn put(&self, key: &str, contents: &mut dyn Read) -> Result<Option<String>> {
            self.create(key, std::io::read_to_string(contents)?.as_bytes()).map(|()| None)
        }

        fn create(&self, key: &str, contents: &[u8]) -> Result<()> {
            self.objects.lock().unwrap().insert(key.into(), contents.into());
            Ok(())
        }

        fn get(&self, key: &str) -> Result<Box<dyn Read + Send>> {
            self.request_count.fetch_add(1, SeqCst);
            if let Some(kind) = self.read_faults.lock().unwrap().get(key.split('/').next().unwrap()) {
                return Err((*kind).into());
            }
            let is_first_index = key == format!("{}/{INDEX_NAME}", name(1));
            if is_first_index && self.index_miss_count.try_update(SeqCst, SeqCst, |count| count.checked_sub(1)).is_ok() {
                return Err(ErrorKind::NotFound.into());
            }
            Ok(Box::new(Cursor::new(self.objects.lock().unwrap().get(key).ok_or(ErrorKind::NotFound)?.clone())))
        }

        fn list(&self, prefix: &str) -> Result<BTreeMap<String, Option<String>>> {
            self.request_count.fetch_add(1, SeqCst);
            let objects = self.objects.lock().unwrap();
            let names = objects.keys().filter_map(|key| key.strip_prefix(prefix)?.trim_start_matches('/').split('/').next());
            Ok(names.map(|name| (name.into(), Some("tag".into()))).collect())
        }

        fn delete(&self, key: &str) -> Result<()> {
            if self.locked_backup.as_ref().is_some_and(|name| key.starts_with(name)) {
                return Err(self.lock_fault.unwrap_or(ErrorKind::PermissionDenied).into());
            }
            self.objects.lock().unwrap().remove(key);
            Ok(())
        }

        fn has_kept_deleted_versions(&self) -> bool {
            self.has_versioning
        }
    }

    impl MemoryStorage {
        /// Adds a backup that is good, unless `changes` to its manifest make it otherwise.
        fn add(&self, day: u64, changes: Value) {
            let namespace = json!({ "name": "default", "file": "default.snapshot", "id": "1", "stale": false, "disks": [1] });
            let mut summary = json!({ "version": 1, "time_ms": day, "region": "frankfurt", "namespaces": [namespace] });
            summary.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());

            let object = json!({ "bytes": 0, "sha256": "", "etag": "tag" });
            let objects = json!({ SNAPSHOT: object, "manifest.json.gz": object });
            let index = json!({ "version": 1, "encrypted": false, "summary": summary, "objects": objects });
            for file in [MARKER_NAME, SNAPSHOT, "manifest.json.gz"] {
                self.create(&format!("{}/{file}", name(day)), b"").unwrap();
            }
            self.create(&format!("{}/{INDEX_NAME}", name(day)), index.to_string().as_bytes()).unwrap();
        }

        fn fail_reads(&self, day: u64, kind: ErrorKind) {
            self.read_faults.lock().unwrap().insert(name(day), kind);
        }
    }

    fn name(day: u64) -> String {
        format!("{}{day:04}", BackupSeries::NAME_PREFIX)
    }

    /// A series with a good backup of each day from 1 to `last_day`.
    fn series_until(last_day: u64, storage: MemoryStorage) -> (BackupSeries, Arc<MemoryStorage>) {
        for day in 1..=last_day {
            storage.add(day, json!({}));
        }
        let storage = Arc::new(storage);
        (BackupSeries::new("series", storage.clone()), storage)
    }

    /// The manifest's list of these namespaces, each with its id.
    fn namespaces(names: &[(&str, &str)]) -> Value {
        let entry = |(name, id): &(&str, &str)| json!({ "name": name, "file": "default.snapshot", "id": id, "stale": false, "disks": [1] });
        names.iter().map(entry).collect()
    }

    /// Prunes after the backup of day 100, with a limit of 30 days.
    fn expire(series: &BackupSeries, spared_cuts: &[&str]) -> PrunedBackups {
        let spared_cuts = spared_cuts.iter().map(ToString::to_string).collect();
        let retention = Retention { keep: NonZeroUsize::new(7), age_max: Some(Duration::from_millis(30)), spared_cuts };
        let mut result = PrunedBackups::default();
        series.prune_by(&retention, &name(100), &mut result, &mut Vec::new()).unwrap();
        result
    }

    fn paths(days: &[u64]) -> Vec<PathBuf> {
        days.iter().map(|day| format!("series/{}", name(*day)).into()).collect()
    }

    #[test]
    fn removed_and_replaced_tenants_expire_but_a_live_one_keeps_its_last_copy() {
        let (series, storage) = series_until(0, MemoryStorage::default());
        let default = ("default", "1");
        storage.add(1, json!({ "namespaces": namespaces(&[default, ("failing", "2")]) }));
        storage.add(2, json!({ "namespaces": namespaces(&[default, ("failing", "2")]) }));
        storage.add(3, json!({ "namespaces": namespaces(&[default, ("removed", "3")]) }));
        storage.add(4, json!({ "namespaces": namespaces(&[default, ("replaced", "4")]) }));
        storage.add(70, json!({}));
        storage.add(100, json!({ "namespaces": namespaces(&[default, ("replaced", "5")]), "failed": { "failing": "" } }));

        let result = expire(&series, &[]);
        assert_eq!(result.removed, paths(&[4, 3, 1]));
        assert_eq!(Vec::from_iter(result.overdue), paths(&[2]));
        assert_eq!(result.spared[&paths(&[2])[0]], "it has the last good copy of failing");
    }

    #[test]
    fn namespace_does_not_expire_after_a_partial_listing_or_for_a_stale_successor() {
        let mut stale_successor = namespaces(&[("default", "1"), ("orders", "3")]);
        stale_successor[1]["stale"] = json!(true);

        for newest in [json!({ "stale_listing": true }), json!({ "namespaces": stale_successor })] {
            let (series, storage) = series_until(0, MemoryStorage::default());
            storage.add(1, json!({ "namespaces": namespaces(&[("default", "1"), ("orders", "2")]) }));
            storage.add(100, newest);
            assert_eq!(Vec::from_iter(expire(&series, &[]).overdue), paths(&[1]));
        }
    }

    #[test]
    fn age_limit_names_the_shared_cut_and_the_foreign_and_unreadable_backups_that_it_spares() {
        let (series, storage) = series_until(5, MemoryStorage::default());
        storage.add(1, json!({ "namespaces": [{ "name": "default", "id": "1", "stale": false, "disks": [2] }] }));
        storage.add(2, json!({ "region": "virginia" }));
        storage.add(3, json!({ "namespaces": [{ "name": "default", "id": "1", "stale": false, "disks": [1], "cut": "shared" }] }));
        storage.fail_reads(4, ErrorKind::Unsupported);
        storage.add(99, json!({ "region": "virginia" }));
        storage.add(100, json!({}));

        let result = expire(&series, &["shared"]);
        assert_eq!(result.removed, paths(&[5]));
        assert_eq!(Vec::from_iter(result.overdue), paths(&[1, 2, 3, 4]));
    }

    #[test]
    fn latest_names_the_failed_runs_and_older_unreadable_backups_that_it_passes_over() {
        let (series, storage) = series_until(8, MemoryStorage::default());
        storage.add(1, json!({ "region": null, "skipped": { "patients": "" } }));
        storage.fail_reads(2, ErrorKind::Unsupported);
        storage.fail_reads(3, ErrorKind::InvalidData);
        storage.add(4, json!({ "failed": { "orders": "" } }));
        storage.add(7, json!({ "failed": { "orders": "" } }));
        storage.delete(&format!("{}/{INDEX_NAME}", name(8))).unwrap();

        let latest = series.find("latest").unwrap();
        assert_eq!(latest.name, name(6));
        assert_eq!(latest.newer_flawed_count, 1);
        assert_eq!(Vec::from_iter(latest.passed_over.into_keys()), [1, 2, 3, 7, 8].map(name));
    }

    #[test]
    fn latest_takes_one_request_per_backup_and_refuses_even_the_oldest_foreign_one() {
        let (series, storage) = series_until(100, MemoryStorage::default());
        assert_eq!(series.find("latest").unwrap().name, name(100));
        assert_eq!(storage.request_count.load(SeqCst), 102);

        let other_cluster = json!({ "namespaces": [{ "name": "default", "id": "1", "stale": false, "disks": [2] }] });
        for changes in [other_cluster, json!({ "region": "virginia" }), json!({ "keyspace": "players" })] {
            storage.add(1, changes);
            let error = series.find("latest").unwrap_err();
            assert!(error.to_string().contains("different clusters, regions or keyspaces"), "{error}");
        }
    }

    #[test]
    fn latest_refuses_an_unreadable_newer_backup() {
        let (series, storage) = series_until(2, MemoryStorage::default());
        for kind in [ErrorKind::Unsupported, ErrorKind::PermissionDenied, ErrorKind::InvalidData] {
            storage.fail_reads(2, kind);
            let error = series.find("latest").unwrap_err();
            assert!(error.to_string().contains(&name(2)), "{error}");
        }
    }

    #[test]
    fn latest_refuses_a_denied_older_backup_because_it_may_be_of_another_cluster() {
        let (series, storage) = series_until(2, MemoryStorage::default());
        storage.fail_reads(1, ErrorKind::PermissionDenied);

        let error = series.find("latest").unwrap_err().to_string();
        assert!(error.contains(&name(1)) && error.contains("may be of another cluster"), "{error}");
        assert_eq!(series.list().unwrap().backups.len(), 1);
    }

    #[test]
    fn latest_is_refused_if_it_lacks_an_object() {
        let (series, storage) = series_until(2, MemoryStorage::default());
        storage.delete(&format!("{}/{SNAPSHOT}", name(2))).unwrap();

        let error = series.find("latest").unwrap_err().to_string();
        assert!(error.contains(&format!("{} is damaged: it lacks {SNAPSHOT}", name(2))), "{error}");
    }

    #[test]
    fn latest_may_be_a_copy_without_the_snapshots_of_another_jurisdiction() {
        let (series, storage) = series_until(0, MemoryStorage::default());
        let namespace = json!({ "name": "default", "file": "default.snapshot", "stale": false, "allowed_regions": ["frankfurt"] });
        storage.add(1, json!({ "namespaces": [namespace] }));
        storage.delete(&format!("{}/{SNAPSHOT}", name(1))).unwrap();

        assert_eq!(series.find("latest").unwrap().name, name(1));
    }

    #[test]
    fn listing_tells_clusters_apart() {
        let (series, storage) = series_until(4, MemoryStorage::default());
        for day in [2, 4] {
            storage.add(day, json!({ "namespaces": [{ "name": "default", "id": "1", "stale": false, "disks": [2] }] }));
        }
        assert_eq!(series.list().unwrap().cluster_numbers(), [1, 2, 1, 2]);
    }

    #[test]
    fn outage_and_missing_permission_are_not_blamed_on_a_backup() {
        let (series, storage) = series_until(2, MemoryStorage::default());
        storage.fail_reads(1, ErrorKind::Other);
        assert_eq!(series.find("latest").unwrap_err().kind(), ErrorKind::Other);

        storage.fail_reads(1, ErrorKind::PermissionDenied);
        storage.fail_reads(2, ErrorKind::PermissionDenied);
        assert_eq!(series.list().unwrap_err().kind(), ErrorKind::PermissionDenied);
    }

    #[test]
    fn listing_names_the_missing_objects_of_a_backup() {
        let (series, storage) = series_until(2, MemoryStorage::default());
        storage.delete(&format!("{}/{SNAPSHOT}", name(1))).unwrap();

        let backups = series.list().unwrap().backups;
        assert_eq!(backups[0].missing_objects, [SNAPSHOT]);
        assert!(backups[1].missing_objects.is_empty());
    }

    #[test]
    fn pruning_spares_an_archived_backup_and_removes_the_others() {
        let (series, storage) = series_until(3, MemoryStorage::default());
        storage.fail_reads(1, ErrorKind::Unsupported);

        let pruned = series.prune(&name(3), NonZeroUsize::MIN, &BTreeSet::new()).unwrap();
        assert_eq!(pruned.removed, [PathBuf::from(series.location_of(&name(2)))]);
        assert_eq!(Vec::from_iter(pruned.spared.into_keys()), [PathBuf::from(series.location_of(&name(1)))]);
    }

    /// A folder with a plain backup of each of these days, and an indexed one of day 100.
    fn mixed_folder(directory: &TempDir, plain_days: &[u64]) -> (BackupSeries, Arc<LocalStorage>) {
        let (storage, indexed) = (Arc::new(LocalStorage::new(directory.file("series"))), MemoryStorage::default());
        indexed.add(100, json!({}));
        indexed.objects.into_inner().unwrap().iter().for_each(|(key, contents)| storage.create(key, contents).unwrap());

        for &day in plain_days {
            let namespace = json!({ "name": "default", "file": "default.snapshot", "hash": "0", "id": "1", "stale": false, "disks": [1] });
            let manifest = json!({ "version": 1, "time_ms": day, "region": "frankfurt", "namespaces": [namespace] });
            storage.create(&format!("{}/{}", name(day), Manifest::FILE_NAME), manifest.to_string().as_bytes()).unwrap();
        }
        (BackupSeries::new("series", storage.clone()), storage)
    }

    #[test]
    fn plain_backup_beside_indexed_ones_stays_and_is_overdue_only_if_it_is_old() {
        let directory = TempDir::new("mixed-series");
        let (series, _) = mixed_folder(&directory, &[1, 99]);

        let pruned = expire(&series, &[]);
        assert_eq!(pruned.spared, paths(&[1, 99]).into_iter().map(|path| (path, PLAIN_REASON.into())).collect());
        assert_eq!(Vec::from_iter(pruned.overdue), paths(&[1]));
        assert_eq!(series.list().unwrap().backups.len(), 3);

        let error = series.prune(&name(99), NonZeroUsize::MIN, &BTreeSet::new()).unwrap_err().to_string();
        assert!(error.contains("is a plain backup"), "{error}");
    }

    #[test]
    fn newer_folder_without_a_manifest_stops_latest_and_is_explained() {
        let directory = TempDir::new("foreign-folder");
        let (series, storage) = mixed_folder(&directory, &[99]);
        storage.create(&format!("{}/notes.txt", name(101)), b"").unwrap();

        let error = series.find("latest").unwrap_err().to_string();
        assert!(error.contains(&format!("{} has neither manifest.json nor index.json", name(101))), "{error}");
    }

    #[test]
    fn pruning_reports_the_versions_that_remain_even_if_it_fails() {
        for has_versioning in [false, true] {
            let (series, _) = series_until(3, MemoryStorage { has_versioning, locked_backup: Some(name(2)), ..MemoryStorage::default() });

            let mut result = PrunedBackups::default();
            series.prune_into(&name(3), NonZeroUsize::MIN, &BTreeSet::new(), &mut result).unwrap_err();
            assert_eq!(result.removed, paths(&[1]));
            assert_eq!(result.versions_remain, has_versioning);
        }
    }

    #[test]
    fn locked_backup_fails_the_pruning_but_keeps_no_older_one() {
        let (series, storage) = series_until(3, MemoryStorage { locked_backup: Some(name(2)), ..MemoryStorage::default() });

        let mut pruned = PrunedBackups::default();
        let error = series.prune_into(&name(3), NonZeroUsize::MIN, &BTreeSet::new(), &mut pruned).unwrap_err();
        assert!(error.to_string().contains(&name(2)), "{error}");
        assert_eq!(pruned.removed, [PathBuf::from(series.location_of(&name(1)))]);
        assert_eq!(Vec::from_iter(storage.list("").unwrap().into_keys()), [2, 3].map(name));
    }

    #[test]
    fn only_an_outage_ends_the_pruning() {
        for (fault, removed) in [(ErrorKind::Other, paths(&[1])), (ErrorKind::TimedOut, paths(&[]))] {
            let storage = MemoryStorage { locked_backup: Some(name(2)), lock_fault: Some(fault), ..MemoryStorage::default() };
            let (series, _) = series_until(3, storage);

            let mut pruned = PrunedBackups::default();
            let error = series.prune_into(&name(3), NonZeroUsize::MIN, &BTreeSet::new(), &mut pruned).unwrap_err();
            assert_eq!(error.kind(), fault);
            assert_eq!(pruned.removed, removed);
        }
    }

    #[test]
    fn backup_whose_listed_index_is_not_found_is_no_abandoned_upload() {
        for miss_count in [1, usize::MAX] {
            let (series, storage) = series_until(1, MemoryStorage { index_miss_count: miss_count.into(), ..MemoryStorage::default() });
            let identity = json!({ "link_cluster_id": 1, "founders": { "1": { "incarnation": 1, "nonce": 1 } } });
            let marker = json!({ "time_ms": 1, "identity": identity });
            storage.create(&format!("{}/{MARKER_NAME}", name(1)), marker.to_string().as_bytes()).unwrap();
            storage.add(2, json!({ "time_ms": 7 * DAY_MS }));
            storage.add(3, json!({ "time_ms": 10 * DAY_MS, "identity": identity }));

            let pruned = series.prune(&name(3), NonZeroUsize::new(7).unwrap(), &BTreeSet::new()).unwrap();
            assert_eq!(pruned.removed, paths(&[]));
            assert_eq!(pruned.spared.len(), usize::from(miss_count > 1));
        }
    }

    #[test]
    fn backup_that_cannot_be_checked_is_not_displaced_by_failed_runs() {
        let (series, storage) = series_until(2, MemoryStorage::default());
        storage.delete(&format!("{}/{SNAPSHOT}", name(2))).unwrap();
        storage.add(3, json!({ "failed": { "orders": "" } }));

        let pruned = series.prune(&name(3), NonZeroUsize::MIN, &BTreeSet::new()).unwrap();
        assert_eq!(pruned.removed, paths(&[]));
        assert_eq!(Vec::from_iter(pruned.damaged.into_keys()), paths(&[2]));
    }

    /// Adds a backup with this number and date, and prunes with a limit of 30 days.
    fn run_job(series: &BackupSeries, storage: &MemoryStorage, number: u64, time_ms: u64) -> PrunedBackups {
        storage.add(number, json!({ "time_ms": time_ms }));
        let retention = Retention { age_max: Some(Duration::from_millis(30 * DAY_MS)), ..Retention::default() };
        let mut result = PrunedBackups::default();
        series.prune_by(&retention, &name(number), &mut result, &mut Vec::new()).unwrap();
        result
    }

    #[test]
    fn date_that_jumps_ahead_expires_nothing_until_a_later_run_confirms_it() {
        let (series, storage) = series_until(0, MemoryStorage::default());
        for day in 1..=2 {
            run_job(&series, &storage, day, day * DAY_MS);
        }

        // The second run is a scheduler's retry.
        for (number, time_ms) in [(3, 42 * DAY_MS), (4, 42 * DAY_MS + 10_000)] {
            let result = run_job(&series, &storage, number, time_ms);
            assert_eq!(result.removed, paths(&[]));
            assert_eq!(Vec::from_iter(result.overdue), paths(&[1, 2]));
        }
        assert_eq!(run_job(&series, &storage, 5, 43 * DAY_MS).removed, paths(&[2, 1]));
    }

    #[test]
    fn jump_of_a_week_does_not_empty_a_series_with_a_short_age_limit() {
        let (series, storage) = series_until(0, MemoryStorage::default());
        for day in [1, 2, 9] {
            storage.add(day, json!({ "time_ms": day * DAY_MS }));
        }

        let retention = Retention { age_max: Some(Duration::from_millis(3 * DAY_MS)), ..Retention::default() };
        let mut result = PrunedBackups::default();
        series.prune_by(&retention, &name(9), &mut result, &mut Vec::new()).unwrap();
        assert_eq!(result.removed, paths(&[]));
        assert_eq!(Vec::from_iter(result.overdue), paths(&[1, 2]));
    }

    #[test]
    fn long_pause_is_no_jump_if_it_is_the_usual_one() {
        let (series, storage) = series_until(0, MemoryStorage::default());
        for number in 1..=6 {
            let result = run_job(&series, &storage, number, number * 20 * DAY_MS);
            assert!(result.overdue.is_empty(), "{result:?}");
        }
        assert_eq!(series.list().unwrap().backups.len(), 2);
    }

    #[test]
    fn backup_from_the_future_is_reported_and_is_not_the_latest() {
        let (series, storage) = series_until(1, MemoryStorage::default());
        storage.add(9, json!({ "time_ms": u64::MAX }));

        let result = run_job(&series, &storage, 2, 2);
        assert_eq!(Vec::from_iter(result.from_future), paths(&[9]));
        let error = series.find("latest").unwrap_err().to_string();
        assert!(error.contains(&name(9)) && error.contains("in the future"), "{error}");
    }

    #[test]
    fn latest_has_the_latest_writes_whatever_the_dates_are() {
        let (series, storage) = series_until(0, MemoryStorage::default());
        // The clock was behind for the run of revision 30, and ahead for that of revision 10.
        for (day, revision) in [(1, 30), (2, 20), (3, 10)] {
            let mut entries = namespaces(&[("default", "1")]);
            entries[0]["revision"] = json!(revision);
            storage.add(day, json!({ "namespaces": entries }));
        }

        let latest = series.find("latest").unwrap();
        assert_eq!(latest.name, name(1));
        assert_eq!(Vec::from_iter(latest.passed_over.into_keys()), [2, 3].map(name));
    }

    #[test]
    fn locked_backup_does_not_keep_an_abandoned_upload() {
        let (series, storage) = series_until(0, MemoryStorage { locked_backup: Some(name(2)), ..MemoryStorage::default() });
        let identity = json!({ "link_cluster_id": 1, "founders": { "1": { "incarnation": 1, "nonce": 1 } } });
        let marker = json!({ "time_ms": 1, "identity": identity });
        storage.create(&format!("{}/{MARKER_NAME}", name(1)), marker.to_string().as_bytes()).unwrap();
        storage.add(2, json!({ "time_ms": UNFINISHED_AGE_MAX.as_secs() * 1000 }));
        storage.add(3, json!({ "time_ms": 2 * UNFINISHED_AGE_MAX.as_secs() * 1000, "identity": identity }));

        let error = series.prune(&name(3), NonZeroUsize::MIN, &BTreeSet::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        assert_eq!(Vec::from_iter(storage.list("").unwrap().into_keys()), [2, 3].map(name));
    }
}
