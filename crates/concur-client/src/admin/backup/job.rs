//! One run of a backup job: it agrees on the cuts, saves, prunes the older backups, and judges the result.

use super::BackupOptions;
use super::cut::CutId;
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::shard_messages::join_namespaces;
use concur_backup::{BackupSeries, BackupUpload, LocalStorage, Manifest, PrunedBackups, RemovableBackup, Retention, SharedCuts};
use concur_base::helpers::pluralise;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_CUT_TTL: Duration = Duration::from_secs(600);

/// Where [`Admin::run_backup`] stores a backup.
#[non_exhaustive]
pub enum BackupDestination {
    /// An empty or absent directory.
    ///
    /// With [`BackupJob::keep`] or [`BackupJob::age_max`], its name must begin with [`BackupSeries::NAME_PREFIX`], and its series consists of the directories beside
    /// it whose names have that prefix and the same length.
    Directory(PathBuf),
    /// A `tar` stream.
    Stream(Box<dyn Write + Send>),
    /// A new backup of a series, in a bucket or encrypted.
    Upload(BackupUpload),
}

/// Options of [`Admin::run_backup`]. Start with the default, and set its fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackupJob {
    /// What to save.
    pub options: BackupOptions,
    /// The number of good backups to keep in the destination's series; `None` removes none.
    pub keep: Option<NonZeroUsize>,
    /// The age from which the series' backups are removed, even if `keep` or the last copy of a removed or replaced namespace would
    /// protect them. An expired backup that must stay is a [problem](BackupProblem::Overdue).
    pub age_max: Option<Duration>,
    /// The place where this job [agrees on cuts](Admin::share_cuts) with the jobs of other jurisdictions. Those cuts replace
    /// [`BackupOptions::cuts`].
    pub share_cuts: Option<BackupSeries>,
    /// How long the members keep shared cuts, up to one hour; by default, ten minutes.
    pub cut_ttl: Duration,
    /// Whether a namespace that is skipped is a problem even if the job shares cuts.
    pub fail_on_skip: bool,
}

/// The result of a run that has stored a backup. The backup is good only if [`check`](Self::check) passes.
#[derive(Debug, Clone)]
#[must_use = "the backup may be incomplete or inconsistent; call `check`"]
#[non_exhaustive]
pub struct BackupVerdict {
    /// The manifest that was written.
    pub manifest: Manifest,
    /// The older backups that were removed or spared.
    pub pruned: PrunedBackups,
    /// The problems, in the order in which an operator should address them.
    pub problems: Vec<BackupProblem>,
}

/// Why a run has failed, although it has stored a backup.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum BackupProblem {
    /// The namespaces in [`Manifest::failed`] were not saved. The error has the cause [`IncompleteBackup`](super::IncompleteBackup).
    #[error(transparent)]
    Incomplete(Error),
    /// Pruning, or recording the shared cuts before it, has failed for this reason.
    #[error("the backup is saved, but older ones remain: {0}")]
    NotPruned(String),
    /// This many backups exceed [`BackupJob::age_max`], and had to stay. [`PrunedBackups::overdue`] names them.
    #[error("the backup is saved, but --max-age is not met: {} had to stay. Remove each with `concur backup remove` once you can do without it", pluralise(*.0, "older backup"))]
    Overdue(usize),
    /// This many backups of the series are dated in the future. [`PrunedBackups::from_future`] names them.
    #[error("the backup is saved, but its series has {} from the future. Check this machine's clock; only if that is right, remove each with `concur backup remove`", pluralise(*.0, "backup"))]
    FromFuture(usize),
    /// Another run has already removed this backup. The text is the error that showed it.
    #[error("an overlapping run has pruned this backup: {0}")]
    PrunedByOtherRun(String),
    /// The backup is not wholly from the shared cuts, for this reason.
    #[error("the backup is saved with its own cuts, which other jurisdictions lack, and no older backup is removed: {0}")]
    CutsNotShared(String),
    /// A namespace of a transaction scope is in no consistent cut.
    #[error("the backup is saved without a cut, and may have partial transactions; --allow-stale accepts that")]
    MissingCut,
    /// A namespace is one member's state, because its members differ and no majority agrees.
    #[error("the backup is saved, but has a disputed state, which may be wrong; see `concur status`. --allow-stale accepts that")]
    Disputed,
    /// A keyspace's copy finished between the snapshots of its two sides.
    #[error(
        "the backup is saved, but has {original} from before its copy to {copy} finished, so both would accept writes. Repeat it with new \
         cuts; if both accept writes in the cluster too, first remove one"
    )]
    OverlappingCopy {
        /// The keyspace that was copied.
        original: String,
        /// Its copy.
        copy: String,
    },
    /// Residency rules have kept these namespaces out, and nothing shows that another job saves them.
    #[error(
        "the backup lacks the namespaces with a residency rule ({}): pass a --region that may hold them. If other jobs save \
         them, name their regions in --other-regions or CONCUR_BACKUP_OTHER_REGIONS",
        join_namespaces(.0.iter().map(String::as_str))
    )]
    SkippedNamespaces(Vec<String>),
}

concur_base::debug_as_display!(BackupProblem);

impl Admin {
    /// Does all that `concur backup save` does: it agrees on cuts with other jurisdictions, saves every namespace, prunes the older
    /// backups, and checks that the new one is complete and consistent.
    ///
    /// # Errors
    ///
    /// Fails if no backup was stored, as [`save_backup`](Self::save_backup) and [`upload_backup`](Self::upload_backup) do, or if the job
    /// has [`keep`](BackupJob::keep) or [`age_max`](BackupJob::age_max) and the destination is in no series. Any later failure is a problem in the verdict.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(admin: concur_client::admin::Admin) -> concur_client::admin::Result {
    /// use concur_client::admin::{BackupDestination, BackupJob};
    ///
    /// let mut job = BackupJob::default();
    /// job.keep = std::num::NonZeroUsize::new(7);
    /// let destination = BackupDestination::Directory("backups/concur-backup-2030-01-07".into());
    /// admin.run_backup(destination, &job).await?.check()?;
    /// # Ok(()) }
    /// ```
    pub async fn run_backup(&self, destination: BackupDestination, job: &BackupJob) -> Result<BackupVerdict> {
        let series_member = SeriesMember::of(&destination);
        let mut retention = (job.keep.is_some() || job.age_max.is_some()).then(|| Retention {
            keep: job.keep,
            age_max: job.age_max,
            spared_cuts: BTreeSet::new(),
        });
        if retention.is_some() && series_member.is_none() {
            let prefix = BackupSeries::NAME_PREFIX;
            return Err(Error::invalid(format!(
                "`keep` and `age_max` need a series: an upload, or a directory whose name begins with `{prefix}`"
            )));
        }

        let mut options = job.options.clone();
        let mut sharing_failure = None;
        if let Some(place) = &job.share_cuts {
            options.replace_lost_cuts = true;
            options.cuts.clear();
            match self.share_cuts(place, options.region.as_deref(), job.cut_ttl).await {
                Ok(cuts) => options.cuts = cuts,
                // Another jurisdiction's outage must not prevent this backup.
                Err(error) => sharing_failure = Some(error.to_string()),
            }
        }

        let backup = self.store_backup(destination, &options).await?;
        let clock_skew = backup.clock_skew;
        let shares_cuts = job.share_cuts.is_some() || !options.cuts.is_empty();
        let mut verdict = backup.judge(&options, shares_cuts && !job.fail_on_skip);
        if job.share_cuts.is_some() && sharing_failure.is_none() {
            sharing_failure = describe_lost_cut(&verdict.manifest, &options.cuts);
        }

        if let Some(newest) = series_member.clone() {
            self.warn_of_history_gaps(newest, verdict.manifest.clone()).await;
        }

        // A backup that declares its region counts as good, and would displace those that have the skipped namespaces.
        let lacks_namespaces = verdict.problems.iter().any(|problem| matches!(problem, BackupProblem::SkippedNamespaces(_)));
        if lacks_namespaces && options.region.is_some() {
            retention = retention.filter(|_| job.age_max.is_some()).map(|retention| Retention { keep: None, ..retention });
        }
        if let Some(skew) = clock_skew
            && retention.take().is_some()
        {
            verdict.problems.push(BackupProblem::NotPruned(skew.to_string()));
        }
        match sharing_failure {
            Some(reason) => verdict.problems.push(BackupProblem::CutsNotShared(reason)),
            None => {
                let emptied = verdict.prune(series_member, retention, job.share_cuts.clone()).await;
                if let Err(error) = self.finish_removals(emptied).await {
                    self.connector.warn(&format!("receipts still count the removed backups, until a later run records them: {error}"));
                }
            }
        }

        if !verdict.pruned.from_future.is_empty() {
            verdict.problems.push(BackupProblem::FromFuture(verdict.pruned.from_future.len()));
        }
        if !verdict.pruned.overdue.is_empty() {
            verdict.problems.push(BackupProblem::Overdue(verdict.pruned.overdue.len()));
        }
        Ok(verdict)
    }

    /// A job that may only add to its series cannot list it, and gets no warning.
    async fn warn_of_history_gaps(&self, newest: SeriesMember, manifest: Manifest) {
        let Ok(Ok(names)) = tokio::task::spawn_blocking(move || newest.history_gaps(&manifest)).await else { return };
        if !names.is_empty() {
            self.connector.warn(&format!(
                "the history of {} has a gap since the previous backup; back up more often than `history` lasts, which `concur status` shows",
                join_namespaces(names.iter().map(String::as_str))
            ));
        }
    }
}

impl BackupVerdict {
    /// Checks that the run has no problem.
    ///
    /// # Errors
    ///
    /// The first problem: the error of [`BackupProblem::Incomplete`], or else [`ErrorKind::Failed`] with the problem as its cause.
    pub fn check(&self) -> Result {
        match self.problems.first() {
            None => Ok(()),
            Some(BackupProblem::Incomplete(error)) => Err(error.clone()),
            Some(problem) => Err(Error::caused_by(ErrorKind::Failed, problem.clone())),
        }
    }

    /// Records the saved cuts for the other jurisdictions, and then removes the older backups whose cuts none of them needs.
    /// Returns the backups of which only the marks are left.
    async fn prune(
        &mut self,
        newest: Option<SeriesMember>,
        retention: Option<Retention>,
        cuts_place: Option<BackupSeries>,
    ) -> Vec<RemovableBackup> {
        let manifest = self.manifest.clone();
        let retention = newest.clone().zip(retention);
        let prune = move |pruned: &mut PrunedBackups, emptied: &mut Vec<RemovableBackup>| {
            let spared_cuts = match cuts_place {
                Some(place) => SharedCuts::record_saved(&place, &manifest)?,
                None => BTreeSet::new(),
            };
            match retention {
                Some((newest, retention)) => newest.prune_older(&Retention { spared_cuts, ..retention }, pruned, emptied),
                None => Ok(()),
            }
        };
        let task = tokio::task::spawn_blocking(move || {
            let mut pruned = PrunedBackups::default();
            let mut emptied = Vec::new();
            let result = prune(&mut pruned, &mut emptied);
            (pruned, emptied, result)
        });

        let (pruned, emptied, result) = task.await.unwrap_or_else(|error| (PrunedBackups::default(), Vec::new(), Err(error.into())));
        self.pruned = pruned;
        match result {
            Ok(()) => {}
            Err(error) if newest.is_some_and(|newest| newest.is_removed(&error)) => {
                self.problems.push(BackupProblem::PrunedByOtherRun(error.to_string()));
            }
            Err(error) => self.problems.push(BackupProblem::NotPruned(error.to_string())),
        }
        emptied
    }
}

impl Default for BackupJob {
    fn default() -> Self {
        Self {
            options: BackupOptions::default(),
            keep: None,
            age_max: None,
            share_cuts: None,
            cut_ttl: DEFAULT_CUT_TTL,
            fail_on_skip: false,
        }
    }
}

impl std::fmt::Debug for BackupDestination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Directory(directory) => f.debug_tuple("Directory").field(directory).finish(),
            Self::Stream(_) => f.debug_tuple("Stream").finish_non_exhaustive(),
            Self::Upload(upload) => f.debug_tuple("Upload").field(upload).finish(),
        }
    }
}

/// The place of a new backup in a series.
#[derive(Clone)]
enum SeriesMember {
    Directory(PathBuf),
    Upload { series: BackupSeries, name: String },
}

impl SeriesMember {
    fn of(destination: &BackupDestination) -> Option<Self> {
        match destination {
            BackupDestination::Directory(directory) => {
                let has_prefix = directory.file_name()?.to_string_lossy().starts_with(BackupSeries::NAME_PREFIX);
                has_prefix.then(|| Self::Directory(directory.clone()))
            }
            BackupDestination::Stream(_) => None,
            BackupDestination::Upload(upload) => Some(Self::Upload { series: upload.series().clone(), name: upload.name().to_owned() }),
        }
    }

    fn history_gaps(&self, manifest: &Manifest) -> io::Result<Vec<String>> {
        match self {
            Self::Directory(directory) => {
                let directory = std::path::absolute(directory)?;
                let (Some(parent), Some(name)) = (directory.parent(), directory.file_name()) else { return Ok(Vec::new()) };
                let series = BackupSeries::new(&parent.to_string_lossy(), Arc::new(LocalStorage::new(parent)));
                series.history_gaps(&name.to_string_lossy(), manifest)
            }
            Self::Upload { series, name } => series.history_gaps(name, manifest),
        }
    }

    fn prune_older(&self, retention: &Retention, pruned: &mut PrunedBackups, emptied: &mut Vec<RemovableBackup>) -> io::Result<()> {
        match self {
            Self::Directory(directory) => retention.prune_directories(directory, BackupSeries::NAME_PREFIX, pruned, emptied),
            Self::Upload { series, name } => series.prune_by(retention, name, pruned, emptied),
        }
    }

    /// Whether pruning has failed because this backup is gone.
    fn is_removed(&self, pruning_error: &io::Error) -> bool {
        match self {
            Self::Directory(directory) => !directory.join(Manifest::FILE_NAME).exists(),
            Self::Upload { .. } => pruning_error.kind() == io::ErrorKind::NotFound,
        }
    }
}

/// Names a namespace that was saved from a cut of the backup's own.
fn describe_lost_cut(manifest: &Manifest, shared_cuts: &[CutId]) -> Option<String> {
    let shared_cuts = BTreeSet::from_iter(shared_cuts.iter().map(CutId::to_string));
    let entry = manifest.namespaces.iter().find(|entry| entry.cut.as_ref().is_some_and(|cut| !shared_cuts.contains(cut)))?;
    Some(format!(
        "the shared cut of {} failed, or ended with a restart, a restore, an erasure or its --cut-ttl. Run every jurisdiction's job again \
         once half of --cut-ttl has passed, so that they make a new cut",
        entry.name
    ))
}

/// The reasons for which a restore of this backup may give a state that never existed.
pub(super) fn find_snapshot_problems(manifest: &Manifest, has_leaving_store: bool) -> Vec<BackupProblem> {
    let mut problems = Vec::new();
    if has_leaving_store || manifest.namespaces.iter().any(|entry| entry.txn_scope.is_some() && entry.cut.is_none()) {
        problems.push(BackupProblem::MissingCut);
    }
    if manifest.namespaces.iter().any(|entry| entry.disputed) {
        problems.push(BackupProblem::Disputed);
    }
    if let Some((original, copy)) = manifest.overlapping_copy() {
        problems.push(BackupProblem::OverlappingCopy { original: original.into(), copy: copy.into() });
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::super::WrittenBackup;
    use super::*;
    use serde_json::{Value, json};

    /// A backup whose skipped namespaces no other region may hold.
    fn backup(region: Option<&str>, namespaces: Value, skipped: Value) -> WrittenBackup {
        let manifest = json!({ "version": 1, "region": region, "namespaces": namespaces, "skipped": skipped });
        let manifest: Manifest = serde_json::from_value(manifest).unwrap();
        let uncovered = manifest.skipped.keys().cloned().collect();
        WrittenBackup { manifest, confirmations: Vec::new(), first_failure: None, uncovered, has_leaving_store: false, clock_skew: None }
    }

    #[test]
    fn only_allow_stale_accepts_a_missing_cut_a_disputed_state_or_an_overlapping_copy() {
        use BackupProblem::{Disputed, MissingCut, OverlappingCopy};
        let namespaces = json!([
            { "name": "old.00000001.000", "txn_scope": "old", "route": [[], 1], "origin": "o", "disputed": true },
            { "name": "new.00000002.000", "txn_scope": "new", "cut": "c", "route": [[], 1], "origin": "o", "copied_from": "old" },
        ]);
        let problems = |allow_stale| {
            backup(None, namespaces.clone(), json!({})).judge(&BackupOptions { allow_stale, ..BackupOptions::default() }, false).problems
        };

        assert!(matches!(problems(false)[..], [MissingCut, Disputed, OverlappingCopy { .. }]), "{:?}", problems(false));
        assert!(problems(true).is_empty());
    }

    #[test]
    fn store_that_is_leaving_its_scope_has_no_cut() {
        let backup = WrittenBackup { has_leaving_store: true, ..backup(None, json!([{ "name": "default" }]), json!({})) };
        assert!(matches!(backup.judge(&BackupOptions::default(), false).problems[..], [BackupProblem::MissingCut]));
    }

    #[test]
    fn shared_cuts_excuse_a_skipped_namespace_only_with_a_region_and_without_a_list_of_the_others() {
        let cases = [
            // The region, the other regions, whether cuts are shared, and whether the backup passes.
            (None, vec![], true, false),
            (Some("us"), vec![], false, false),
            (Some("us"), vec![], true, true),
            (Some("us"), vec!["tokyo".to_owned()], true, false),
        ];
        for (region, other_regions, shares_cuts, passes) in cases {
            let options = BackupOptions { other_regions, ..BackupOptions::default() };
            let backup = backup(region, json!([{ "name": "default" }]), json!({ "eu": "it must stay in eu" }));
            assert_eq!(backup.judge(&options, shares_cuts).check().is_ok(), passes, "{region:?}, {options:?}, {shares_cuts}");
        }
    }
}
