//! The public types of a series of backups. Each forwards to its namesake in `concur-backup`.
//!
//! They cannot be re-exports: [`DownloadOptions`] contains a [`System`], which that crate does not know, and the signatures of all the
//! others lead to it.

use crate::{Member, System};
use concur_backup::{BackupStorage, Manifest, PrunedBackups, RuleOverrides, SavedBackup};
use concur_directory::ClusterIdentity;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Result;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The backups below one prefix of a bucket, or in one directory. All methods block.
#[derive(Clone)]
pub struct BackupSeries(concur_backup::BackupSeries);

impl BackupSeries {
    /// The start of the name of each backup.
    pub const NAME_PREFIX: &str = concur_backup::BackupSeries::NAME_PREFIX;

    /// The series in `storage`, which messages call `location`.
    pub fn new(location: &str, storage: Arc<dyn BackupStorage>) -> Self {
        Self(concur_backup::BackupSeries::new(location, storage))
    }

    /// The URL or path of a backup or an object.
    pub fn location_of(&self, name: &str) -> String {
        self.0.location_of(name)
    }

    /// Reads every index, and lists the objects of each backup.
    ///
    /// # Errors
    ///
    /// Fails if a request does. A fault of one backup only makes it [unreadable](SeriesListing::unreadable).
    pub fn list(&self) -> Result<SeriesListing> {
        let listing = self.0.list()?;
        let backups = listing.backups.into_iter().map(StoredBackup::new).collect();
        Ok(SeriesListing { backups, unfinished: listing.unfinished, unreadable: listing.unreadable })
    }

    /// Finds a backup by its name. [`LATEST`](super::BackupLocation::LATEST) is the newest complete and current one.
    ///
    /// # Errors
    ///
    /// Fails if it has no valid index. The latest is also refused if it lacks an object, or a newer backup is unreadable. So that an empty
    /// cluster cannot hide a lost one, it is refused among good backups of several clusters, regions or keyspaces, and if access to any
    /// backup is denied.
    pub fn find(&self, name: &str) -> Result<StoredBackup> {
        self.0.find(name).map(StoredBackup::new)
    }

    /// Removes the backups that precede the last `keep` complete, current and intact ones, all but the last `keep` of the others, and
    /// abandoned uploads. `newest` has just been saved, and only older backups of its cluster, region and keyspace are considered.
    /// A backup stays if it belongs to `spared_cuts`, has other files, or has a namespace of which no later backup has a good copy.
    ///
    /// # Errors
    ///
    /// Fails if `newest` is not listed, or if a listing or a deletion fails.
    pub fn prune(&self, newest: &str, keep: NonZeroUsize, spared_cuts: &BTreeSet<String>) -> Result<PrunedBackups> {
        self.0.prune(newest, keep, spared_cuts)
    }

    /// Like [`prune`](Self::prune), but `result` shows what was removed even if it fails.
    ///
    /// # Errors
    ///
    /// As for [`prune`](Self::prune).
    pub fn prune_into(&self, newest: &str, keep: NonZeroUsize, spared_cuts: &BTreeSet<String>, result: &mut PrunedBackups) -> Result<()> {
        self.0.prune_into(newest, keep, spared_cuts, result)
    }
}

impl From<concur_backup::BackupSeries> for BackupSeries {
    fn from(series: concur_backup::BackupSeries) -> Self {
        Self(series)
    }
}

impl From<BackupSeries> for concur_backup::BackupSeries {
    fn from(series: BackupSeries) -> Self {
        series.0
    }
}

impl fmt::Debug for BackupSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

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
}

/// A backup of a [`BackupSeries`] whose index has been read. All methods block.
#[derive(Debug)]
pub struct StoredBackup {
    /// If it was found as the latest, the number of newer backups that are not good.
    pub newer_flawed_count: usize,
    /// If it was found as the latest, the failed runs and the older unreadable backups that did not count, each with the reason.
    pub passed_over: BTreeMap<String, String>,
    /// If it comes from a listing, the objects that its index names and the storage lacks.
    pub missing_objects: Vec<String>,
    inner: concur_backup::StoredBackup,
}

impl StoredBackup {
    /// Its URL or path.
    pub fn location(&self) -> String {
        self.inner.location()
    }

    /// The unencrypted part of its manifest: the time, the origin, and each namespace's name and state.
    pub fn summary(&self) -> &Manifest {
        self.inner.summary()
    }

    /// Whether a download needs an identity.
    pub fn is_encrypted(&self) -> bool {
        self.inner.is_encrypted()
    }

    /// The size of its objects.
    pub fn size_bytes(&self) -> u64 {
        self.inner.size_bytes()
    }

    /// Compares each object with its hash, which needs no identity. It leaves out and returns the namespaces whose rules lack `region`.
    ///
    /// # Errors
    ///
    /// Names the first object that is damaged or cannot be read.
    pub fn verify_hashes(&self, region: Option<&str>) -> Result<Vec<&str>> {
        self.inner.verify_hashes(region)
    }

    /// Downloads it into a private directory in [`std::env::temp_dir`].
    ///
    /// # Errors
    ///
    /// Fails if an object is damaged, or cannot be read or decrypted, or if the files exceed their limit.
    pub fn download(&self, options: &DownloadOptions) -> Result<SavedBackup> {
        self.inner.download(&options.clone().into())
    }

    /// Downloads it into an empty or absent directory, and returns the names of the files. Repeating the call changes nothing.
    ///
    /// # Errors
    ///
    /// As for [`download`](Self::download). The directory is then unchanged.
    pub fn download_to(&self, directory: &Path, options: &DownloadOptions) -> Result<Vec<String>> {
        self.inner.download_to(directory, &options.clone().into())
    }

    fn new(inner: concur_backup::StoredBackup) -> Self {
        Self {
            newer_flawed_count: inner.newer_flawed_count,
            passed_over: inner.passed_over.clone(),
            missing_objects: inner.missing_objects.clone(),
            inner,
        }
    }
}

/// The keys for a download, and its choice of snapshots. It always has the manifest and the audit log.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct DownloadOptions {
    /// Files with private keys for `age`.
    pub identities: Vec<PathBuf>,
    /// The limit on the temporary files; by default, half of the free space.
    pub spool_bytes_max: Option<u64>,
    /// The only namespace to download.
    pub namespace: Option<String>,
    /// The only keyspace to download.
    pub keyspace: Option<String>,
    /// Leaves out the snapshots that this region may not hold.
    pub region: Option<String>,
    /// The new cluster, which may give that region a jurisdiction.
    pub system: System,
    /// The restore's changes to the residency rules.
    pub rule_overrides: RuleOverrides,
}

impl From<DownloadOptions> for concur_backup::DownloadOptions {
    fn from(options: DownloadOptions) -> Self {
        let DownloadOptions { identities, spool_bytes_max, namespace, keyspace, region, system, rule_overrides } = options;

        let region_name = region.as_deref().unwrap_or_default();
        let member = Member { region: region_name.into(), ..Member::new("", "", "") };
        let system = System { members: vec![member], ..system };
        let jurisdictions = system.jurisdictions_by_region().remove(region_name).unwrap_or_default();

        Self { identities, spool_bytes_max, namespace, keyspace, region, jurisdictions, rule_overrides }
    }
}

/// The place and the keys of one new backup. Its random name makes every write safe to repeat.
#[derive(Debug)]
pub struct BackupUpload(concur_backup::BackupUpload);

impl BackupUpload {
    /// Names a backup after `timestamp`. It is encrypted for the public keys in the files `recipients`, if there are any.
    /// The keys in `shared_recipients` then open it too, except for the snapshots that have a residency rule.
    ///
    /// # Errors
    ///
    /// Fails if the program `age` is missing, or rejects the keys.
    pub fn new(series: &BackupSeries, timestamp: &str, recipients: &[PathBuf], shared_recipients: &[PathBuf]) -> Result<Self> {
        concur_backup::BackupUpload::new(&series.0, timestamp, recipients, shared_recipients).map(Self)
    }

    /// The series to which the backup is added.
    pub fn series(&self) -> BackupSeries {
        BackupSeries(self.0.series().clone())
    }

    /// The backup's id in the audit log.
    pub fn id(&self) -> u64 {
        self.0.id()
    }

    /// The backup's name in its series.
    pub fn name(&self) -> &str {
        self.0.name()
    }

    #[doc(hidden)]
    pub fn begin(&self, identity: Option<ClusterIdentity>) -> Result<()> {
        self.0.begin(identity)
    }

    #[doc(hidden)]
    pub fn finish(&self, backup: &SavedBackup) -> Result<()> {
        self.0.finish(backup)
    }
}

/// One round of backups.
#[derive(Debug, Serialize, Deserialize)]
pub struct SharedCuts {
    /// Its number.
    pub round: u64,
    /// When the cuts were made, in milliseconds since 1970.
    pub time_ms: u64,
    /// Their cluster.
    pub identity: Option<ClusterIdentity>,
    /// Their ids.
    pub cuts: Vec<String>,
}

impl SharedCuts {
    /// Reads the last round.
    pub fn read_last(place: &BackupSeries) -> Result<Option<Self>> {
        Ok(concur_backup::SharedCuts::read_last(&place.0)?.map(Self::new))
    }

    /// Offers these cuts for their round, and returns the winner's.
    pub fn propose(&self, place: &BackupSeries) -> Result<Self> {
        let proposal = concur_backup::SharedCuts {
            round: self.round,
            time_ms: self.time_ms,
            identity: self.identity.clone(),
            cuts: self.cuts.clone(),
        };
        proposal.propose(&place.0).map(Self::new)
    }

    /// Records the cuts that a region begins to save.
    pub fn record_started(place: &BackupSeries, region: Option<&str>, cuts: &[String]) -> Result<()> {
        concur_backup::SharedCuts::record_started(&place.0, region, cuts)
    }

    /// Records the cuts of a backup, if it is good, and returns the cuts to keep.
    pub fn record_saved(place: &BackupSeries, manifest: &Manifest) -> Result<BTreeSet<String>> {
        concur_backup::SharedCuts::record_saved(&place.0, manifest)
    }

    fn new(concur_backup::SharedCuts { round, time_ms, identity, cuts }: concur_backup::SharedCuts) -> Self {
        Self { round, time_ms, identity, cuts }
    }
}
