//! The removal of old backups. In doubt, a backup stays.

use super::manifest::{Manifest, ManifestEntry};
use super::removal::{MARK_NAME, RemovableBackup};
use super::saved::SavedBackup;
use super::with_context;
use concur_directory::keyspace_of_shard;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{ErrorKind, Result};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// An operator keeps a backup by renaming it.
pub(super) const RENAMED_REASON: &str = "its name is not of this series";

/// The age at which an unfinished backup is taken to have no writer, and the lowest to which an age limit reduces that.
pub(super) const UNFINISHED_AGE_MAX: Duration = Duration::from_hours(7 * 24);
const UNFINISHED_AGE_MIN: Duration = Duration::from_hours(24);
/// By how much the pause before the newest backup may exceed the earlier pauses of its series, before its date needs confirmation.
/// A short age limit lowers this to half of that limit.
const EXTRA_PAUSE_MAX: Duration = Duration::from_hours(8 * 24);
/// How much later a run must be to confirm another's date. A scheduler's immediate retry reads the same wrong clock.
const CONFIRMATION_DELAY: Duration = Duration::from_hours(1);
const DATE_JUMP_REASON: &str =
    "the series has paused for unusually long, or a clock is ahead. If the clocks are right, a run that is an hour later removes it";
pub(super) const FUTURE_REASON: &str = "it is dated in the future, so a clock is or was wrong";

/// The result of pruning a series of backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrunedBackups {
    /// The directories that were removed.
    pub removed: Vec<PathBuf>,
    /// The directories that stay beyond the limit, each with the reason.
    pub spared: BTreeMap<PathBuf, String>,
    /// Those of them that exceed the age limit, or whose age is unknown.
    pub overdue: BTreeSet<PathBuf>,
    /// Those of them that are [dated in the future](Manifest::is_from_future).
    pub from_future: BTreeSet<PathBuf>,
    /// The directories that do not count towards the limit, each with its damage.
    pub damaged: BTreeMap<PathBuf, String>,
    /// Whether the bucket has only hidden the removed backups. It keeps their data until its own rules expire those versions.
    pub versions_remain: bool,
}

/// The limits on the backups of a series.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Retention {
    /// The number of good backups to keep; `None` for all.
    pub keep: Option<NonZeroUsize>,
    /// The age, at the time of the newest backup, from which a backup is removed although `keep` or the last copy of a removed or
    /// replaced namespace would protect it. After an unusually long pause in the series, that time counts only once a later run confirms it.
    pub age_max: Option<Duration>,
    /// The cuts whose backups stay.
    pub spared_cuts: BTreeSet<String>,
}

/// A backup in any kind of location.
pub(super) trait Prunable {
    fn path(&self) -> PathBuf;
    fn manifest(&self) -> &Manifest;
    fn check_files(&self) -> Result<()>;
    fn has_intact_snapshot(&self, entry: &ManifestEntry) -> bool;
    fn has_other_files(&self) -> bool;
    /// Returns `None` if an overlapping run has removed it.
    fn to_removable(&self) -> Option<RemovableBackup>;
}

impl Retention {
    /// Removes the backups that exceed the age limit or precede the last `keep` complete, current and intact ones, and all but the last
    /// `keep` of the others. `newest` has just been saved. It considers only the directories beside `newest` whose names begin with `prefix`
    /// and are as long as its own, and that hold an older backup of the same cluster for the same region and keyspace.
    /// A backup stays if it has other files, or a namespace of which no later backup has a current and intact copy. The
    /// shards that have grown from a shard count as its copy.
    ///
    /// The backups whose data it deletes are added to `emptied`, also if it fails. The caller records their removal, and then
    /// [deletes their marks](RemovableBackup::delete_mark).
    ///
    /// # Errors
    ///
    /// Fails if `newest` or its parent cannot be read, or a file cannot be removed.
    pub fn prune_directories(
        &self,
        newest: &Path,
        prefix: &str,
        result: &mut PrunedBackups,
        emptied: &mut Vec<RemovableBackup>,
    ) -> Result<()> {
        let newest = SavedBackup::open(newest)?;
        let mut others = Vec::new();
        let mut interrupted = Vec::new();
        for path in list_directories(&newest.directory, prefix)? {
            let has_original_name = path.file_name().map(OsStr::len) == newest.directory.file_name().map(OsStr::len);
            match SavedBackup::open(&path) {
                Ok(backup) if has_original_name => others.push(backup),
                Ok(backup) => self.pass_over(&backup, &newest.manifest, RENAMED_REASON, result),
                Err(_) => match find_interrupted_removal(&path, &newest.manifest) {
                    Some(backup) => interrupted.push(backup),
                    None if has_original_name || self.age_max.is_some() => {
                        self.spare_unreadable(path, "it has no readable manifest", result)
                    }
                    None => {}
                },
            }
        }
        let resumed = delete_all(interrupted, &mut PrunedBackups::default(), emptied);
        self.apply(&newest, others, Vec::new(), result, emptied).and(resumed)
    }

    pub(super) fn keeping(keep: NonZeroUsize, spared_cuts: &BTreeSet<String>) -> Self {
        Self { keep: Some(keep), age_max: None, spared_cuts: spared_cuts.clone() }
    }

    /// Runs `prune` for a caller that has no cluster in which to record the removals.
    pub(super) fn prune_without_record(&self, prune: impl FnOnce(&Self, &mut Vec<RemovableBackup>) -> Result<()>) -> Result<()> {
        let mut emptied = Vec::new();
        let outcome = prune(self, &mut emptied);
        outcome.and(emptied.iter().try_for_each(RemovableBackup::delete_mark))
    }

    /// Removes the backups that exceed the limits, and the abandoned ones among the `uploads`, each of which comes with its date.
    pub(super) fn apply<B: Prunable>(
        &self,
        newest: &B,
        others: Vec<B>,
        uploads: Vec<(u64, RemovableBackup)>,
        result: &mut PrunedBackups,
        emptied: &mut Vec<RemovableBackup>,
    ) -> Result<()> {
        let manifest = newest.manifest();
        let older = self.select_older(manifest, others, result);
        let earlier_ms = Vec::from_iter(older.iter().map(|backup| backup.manifest().time_ms));
        let extra_pause_max = self.age_max.map_or(EXTRA_PAUSE_MAX, |age_max| EXTRA_PAUSE_MAX.min(age_max / 2));
        let now_ms = confirmed_time_ms(manifest.time_ms, &earlier_ms, extra_pause_max);

        let (mut retained, mut good_copies) = (vec![newest], Vec::<&ManifestEntry>::new());
        let mut quota = Quota::new(self.keep);
        quota.admit(newest, result);
        let mut removals = Vec::new();
        for backup in &older {
            let is_expired = self.is_expired(backup.manifest(), now_ms);
            if !is_expired && quota.admit(backup, result) {
                if self.is_expired(backup.manifest(), manifest.time_ms) {
                    result.spare(backup.path(), DATE_JUMP_REASON.into(), true);
                }
                retained.push(backup);
                continue;
            }

            let mut protected = backup.manifest().namespaces.iter().filter(|entry| !is_expired || is_live(entry, manifest, &retained));
            let last_copy = protected.find(|entry| {
                !good_copies.iter().any(|copy| replaces(copy, entry))
                    && find_good_copy(&retained, entry).inspect(|copy| good_copies.push(copy)).is_none()
                    && !retained.iter().any(|later| has_good_descendants(*later, entry))
            });
            if let Some(reason) = self.reason_to_spare(backup, last_copy, manifest) {
                self.spare(backup, manifest, &reason, result);
                retained.push(backup);
                continue;
            }
            removals.extend(backup.to_removable());
        }

        let abandoned_age = self.age_max.unwrap_or(UNFINISHED_AGE_MAX).clamp(UNFINISHED_AGE_MIN, UNFINISHED_AGE_MAX);
        let abandoned = uploads.into_iter().filter(|(time_ms, _)| Duration::from_millis(now_ms.saturating_sub(*time_ms)) > abandoned_age);
        removals.extend(abandoned.map(|(_, upload)| upload));
        delete_all(removals, result, emptied)
    }

    /// Leaves a backup alone that is not of this series, and names it only if it is too old.
    pub(super) fn pass_over(&self, backup: &impl Prunable, newest: &Manifest, reason: &str, result: &mut PrunedBackups) {
        if self.is_expired(backup.manifest(), newest.time_ms) {
            result.spare(backup.path(), reason.into(), true);
        }
    }

    /// Leaves a backup alone, and names it at any age.
    pub(super) fn spare(&self, backup: &impl Prunable, newest: &Manifest, reason: &str, result: &mut PrunedBackups) {
        result.spare(backup.path(), reason.into(), self.is_expired(backup.manifest(), newest.time_ms));
    }

    /// The age of such a backup is unknown, so it counts as too old.
    pub(super) fn spare_unreadable(&self, path: PathBuf, reason: &str, result: &mut PrunedBackups) {
        result.spare(path, reason.into(), self.age_max.is_some());
    }

    /// The earlier backups of the same cluster, region and keyspace, newest first.
    fn select_older<B: Prunable>(&self, newest: &Manifest, mut others: Vec<B>, result: &mut PrunedBackups) -> Vec<B> {
        for other in others.iter().filter(|other| other.manifest().is_from_future()) {
            result.spare(other.path(), FUTURE_REASON.into(), false);
            result.from_future.insert(other.path());
        }
        others.retain(|other| other.manifest().time_ms < newest.time_ms && !other.manifest().is_from_future());
        others.sort_by_key(|other| std::cmp::Reverse(other.manifest().time_ms));

        let mut older = Vec::new();
        for other in others {
            if !other.manifest().has_same_coverage(newest) {
                self.pass_over(&other, newest, "it is of another region or keyspace", result);
            } else if !other.manifest().is_same_cluster(newest) {
                self.spare(&other, newest, "nothing shows that it is this cluster's", result);
            } else {
                older.push(other);
            }
        }
        older
    }

    fn reason_to_spare(&self, backup: &impl Prunable, last_copy: Option<&ManifestEntry>, newest: &Manifest) -> Option<String> {
        let mut cuts = backup.manifest().namespaces.iter().flat_map(|entry| &entry.cut);
        Some(match last_copy {
            Some(entry) if newest.namespaces.iter().any(|later| later.name == entry.name && later.id != entry.id) => {
                format!("it has the last good copy of {} from before its restore, recovery or removal", entry.name)
            }
            Some(entry) => format!("it has the last good copy of {}", entry.name),
            None if cuts.any(|cut| self.spared_cuts.contains(cut)) => {
                "it has the last cut that all jurisdictions have saved, or one that another is saving".into()
            }
            None if backup.has_other_files() => "it also has other files".into(),
            None => return None,
        })
    }

    fn is_expired(&self, backup: &Manifest, now_ms: u64) -> bool {
        self.age_max.is_some_and(|age_max| Duration::from_millis(now_ms.saturating_sub(backup.time_ms)) > age_max)
    }
}

impl PrunedBackups {
    fn spare(&mut self, path: PathBuf, reason: String, is_overdue: bool) {
        if is_overdue {
            self.overdue.insert(path.clone());
        }
        self.spared.insert(path, reason);
    }
}

/// Counts the backups that [`Retention::keep`] protects, from the newest on.
struct Quota {
    keep: Option<NonZeroUsize>,
    good_count: usize,
    flawed_count: usize,
}

impl Quota {
    fn new(keep: Option<NonZeroUsize>) -> Self {
        Self { keep, good_count: 0, flawed_count: 0 }
    }

    fn admit(&mut self, backup: &impl Prunable, result: &mut PrunedBackups) -> bool {
        let Some(keep) = self.keep else { return true };
        if self.good_count >= keep.get() {
            return false;
        }

        // A failed read looks like damage, so such a backup stays until enough later ones are good.
        if let Err(error) = backup.check_files() {
            result.damaged.insert(backup.path(), error.to_string());
            return true;
        }
        let count = if backup.manifest().is_good() { &mut self.good_count } else { &mut self.flawed_count };
        *count += 1;
        *count <= keep.get()
    }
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
        !fs::read_dir(&self.directory).is_ok_and(|mut files| files.all(is_own_file)) && self.directory.join(Manifest::FILE_NAME).exists()
    }

    fn to_removable(&self) -> Option<RemovableBackup> {
        self.directory.exists().then(|| RemovableBackup::in_directory(&self.directory, self.manifest.clone()))
    }
}

/// The time at which ages are measured. `earlier_ms` has the dates of the series before `newest_ms`, newest first.
///
/// The job and the nodes may share one wrong clock, and then only the series shows it. A daily job whose newest backup is 40 days after the
/// one before measures at the time of that earlier one. Its next run follows the usual pause, and measures at its own time.
fn confirmed_time_ms(newest_ms: u64, earlier_ms: &[u64], extra_pause_max: Duration) -> u64 {
    let pause = |later_ms: u64, earlier_ms: u64| Duration::from_millis(later_ms.saturating_sub(earlier_ms));
    let recent_count = earlier_ms.partition_point(|time_ms| pause(newest_ms, *time_ms) < CONFIRMATION_DELAY);
    let earlier_ms = &earlier_ms[recent_count..];

    let usual_pause = earlier_ms.array_windows().map(|[later, earlier]| pause(*later, *earlier)).max().unwrap_or_default();
    match earlier_ms.first() {
        Some(&previous_ms) if pause(newest_ms, previous_ms) > usual_pause + extra_pause_max => previous_ms,
        _ => newest_ms,
    }
}

/// A retention policy locks the recent backups, which must not keep the older ones. Each provider has its own errors for that, so only an
/// outage ends the work. The first error is returned.
fn delete_all(backups: Vec<RemovableBackup>, result: &mut PrunedBackups, emptied: &mut Vec<RemovableBackup>) -> Result<()> {
    let mut outcome = Ok(());
    for backup in backups {
        match backup.delete_data() {
            Ok(()) => {
                result.removed.push(backup.location().into());
                emptied.push(backup);
            }
            Err(error) if error.kind() == ErrorKind::TimedOut => return outcome.and(Err(error)),
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome
}

/// The directories beside `newest` whose names begin with `prefix`.
fn list_directories(newest: &Path, prefix: &str) -> Result<Vec<PathBuf>> {
    let parent = newest.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut paths = Vec::new();
    for child in fs::read_dir(parent).map_err(with_context(format!("cannot read {}", parent.display())))? {
        let child = child?;
        if child.file_type()?.is_dir() && child.file_name().to_string_lossy().starts_with(prefix) {
            paths.push(child.path());
        }
    }
    Ok(paths)
}

/// A backup of the same cluster whose mark is left.
fn find_interrupted_removal(directory: &Path, newest: &Manifest) -> Option<RemovableBackup> {
    let (manifest, _) = Manifest::read_file(directory, MARK_NAME).ok()?;
    manifest.is_same_cluster(newest).then(|| RemovableBackup::in_directory(directory, manifest))
}

/// Whether a snapshot's namespace may still depend on it. It does not once the newest backup shows its removal, or a retained one has a
/// good copy of the namespace that has replaced it. A namespace that has failed to be saved is still there.
fn is_live(entry: &ManifestEntry, newest: &Manifest, retained: &[&impl Prunable]) -> bool {
    // A shard that has failed may have got this one's keys in a growth.
    let keyspace = keyspace_of_shard(&entry.name);
    let may_have_grown = keyspace.is_some() && newest.failed.keys().any(|name| keyspace_of_shard(name) == keyspace);
    let is_removed = newest.is_whole_listing() && newest.omits(&entry.name);
    let is_good_successor = |later: &&ManifestEntry| later.name == entry.name && !later.is_same_namespace(entry) && is_flawless(later);
    let is_replaced = || {
        retained
            .iter()
            .any(|backup| backup.manifest().namespaces.iter().find(is_good_successor).is_some_and(|it| backup.has_intact_snapshot(it)))
    };
    (!is_removed || may_have_grown) && !is_replaced()
}

/// Whether a backup has a good copy of each shard into which a growth has divided this one.
fn has_good_descendants(backup: &impl Prunable, entry: &ManifestEntry) -> bool {
    let shard_count = |entry: &ManifestEntry| entry.route.as_ref().map_or(0, |(_, count)| *count as usize);
    let descendants = Vec::from_iter(backup.manifest().namespaces.iter().filter(|later| later.ancestors.contains(&entry.name)));

    let has_all = descendants.first().is_some_and(|first| descendants.len() * shard_count(entry) == shard_count(first));
    has_all && descendants.iter().all(|later| is_flawless(later) && backup.has_intact_snapshot(later))
}

fn is_flawless(entry: &ManifestEntry) -> bool {
    entry.stale == Some(false) && !entry.lacks_cut() && !entry.disputed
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
