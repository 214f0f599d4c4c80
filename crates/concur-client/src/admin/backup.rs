//! Saving a whole cluster: one snapshot per namespace, the audit log and a manifest.
//!
//! `concur-backup` has the formats and the storage.

mod clock;
pub(super) mod coverage;
pub(super) mod cut;
pub(super) mod growth;
pub(super) mod job;
mod overlap;
pub(super) mod removal;
pub(super) mod snapshot;

use super::connection::connector::Connector;
use super::connection::directory_session::DirectorySession;
use super::error::{Error, ErrorKind, Result};
use super::handle::{Admin, PARALLEL_CALLS_MAX};
use super::keyspace::shard_messages::{fold_shard_messages, join_namespaces, unknown_keyspace};
use crate::admin::backup::clock::{ClockSkew, local_time_ms};
use crate::admin::backup::coverage::{directory_position, restarting_namespaces, unlisted_namespaces};
use crate::admin::backup::cut::{CutId, PinnedCut};
use crate::admin::backup::job::{BackupDestination, BackupProblem, BackupVerdict, find_snapshot_problems};
use crate::admin::backup::overlap::{save_together, small_namespaces};
use crate::admin::backup::snapshot::confirmation::Confirmation;
use crate::admin::backup::snapshot::destination::{Destination, SaveError};
use crate::admin::backup::snapshot::files::{io_failure, write_durably};
use crate::admin::backup::snapshot::source::{SentSnapshot, save_from_any_member};
use crate::admin::backup::snapshot::transfer::{SnapshotFormat, Transfer};
use crate::directory::{ClusterView, NamespaceView, NodeView, RegionRule};
use crate::error::endpoint_name;
use crate::error::texts::Cause;
use concur_backup::files::{Access, PendingDirectory, StagingArea};
use concur_backup::{BackupSeries, BackupUpload, Manifest, ManifestEntry, PrunedBackups, SavedBackup, SharedCuts, SnapshotInfo};
use concur_base::helpers::CollectMap;
use concur_directory::{AuditChain, ClusterIdentity, RECEIPT_LEVEL, format_backup_id, keyspace_of_shard};
use concur_proto::concur::admin::v1::{ListOperatorsRequest, StatusResponse};
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::metadata::MetadataMap;

/// How long the members keep a backup's own cut after its last renewal.
const OWN_CUT_TTL: Duration = Duration::from_secs(120);
/// How often a backup starts again because it has lost one of its own cuts, or a route has grown.
const RESTARTS_MAX: u32 = 2;
/// The pause between two listings while the directory lacks a namespace.
const LISTING_INTERVAL: Duration = Duration::from_millis(100);

/// Options of [`Admin::save_backup`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// The region in which the backup is stored. Namespaces that may not be there are skipped; if it is `None`, all that have a rule.
    pub region: Option<String>,
    /// The regions in which other jobs store their backups. A skipped namespace is a [problem](BackupProblem::SkippedNamespaces) unless
    /// one of them may hold it. If there are none, it is a problem unless the backup shares [`cuts`](Self::cuts) with such jobs.
    pub other_regions: Vec<String>,
    /// Whether to also save namespaces without a quorum, which may lack acknowledged writes. It also accepts a missing cut, a disputed
    /// state and an overlapping copy.
    pub allow_stale: bool,
    /// The limit on the temporary files of a stream; by default, half of the free space.
    pub spool_bytes_max: Option<u64>,
    /// The [cuts](Admin::cut_backup) to save. The backup makes its own for any other transaction scope. If that fails, those entries
    /// have no [`cut`](ManifestEntry::cut), which is a [problem](BackupProblem::MissingCut).
    pub cuts: Vec<CutId>,
    /// Whether to start again with its own cuts if a namespace of [`cuts`](Self::cuts) fails, as it does once its cut has ended.
    pub replace_lost_cuts: bool,
    /// The only keyspace to save; `None` saves all namespaces.
    pub keyspace: Option<String>,
}

/// The cause of the error of a backup that was written, but lacks the namespaces in [`Manifest::failed`].
#[derive(Clone, thiserror::Error)]
#[error("the backup is incomplete: {}", describe_failures(.manifest))]
#[non_exhaustive]
pub struct IncompleteBackup {
    /// The manifest that was written.
    pub manifest: Manifest,
}

concur_base::debug_as_display!(IncompleteBackup);

impl Admin {
    /// Saves every namespace into an empty or absent directory. To restore them, begin with [`SavedBackup::open`].
    /// [`run_backup`](Self::run_backup) also shares cuts, and prunes a series.
    ///
    /// # Errors
    ///
    /// As for [`save_snapshot`](Self::save_snapshot). A namespace that fails does not stop the others: the error then has the kind
    /// of the first failure, and the cause [`IncompleteBackup`]. If a namespace is skipped or has no cut, the cause is a
    /// [`BackupProblem`]. After any other error, the call removes its files.
    pub async fn save_backup(&self, directory: impl AsRef<Path>, options: &BackupOptions) -> Result<Manifest> {
        self.save_and_check(BackupDestination::Directory(directory.as_ref().into()), options).await
    }

    /// Like [`save_backup`](Self::save_backup), but writes a `tar` stream. That format needs each file's size first, so the backup passes
    /// through a private directory in [`std::env::temp_dir`].
    ///
    /// # Errors
    ///
    /// As for [`save_backup`](Self::save_backup), and if the stream cannot be written. An [`IncompleteBackup`] is written in full.
    pub async fn save_backup_archive(&self, stream: impl Write + Send + 'static, options: &BackupOptions) -> Result<Manifest> {
        self.save_and_check(BackupDestination::Stream(Box::new(stream)), options).await
    }

    /// Like [`save_backup_archive`](Self::save_backup_archive), but adds the backup to a [series](concur_backup::BackupSeries).
    /// The cluster counts it as saved only once all of it is stored.
    ///
    /// # Errors
    ///
    /// As for [`save_backup`](Self::save_backup), and if the storage fails or is outside a saved namespace's residency rule.
    pub async fn upload_backup(&self, upload: BackupUpload, options: &BackupOptions) -> Result<Manifest> {
        self.save_and_check(BackupDestination::Upload(upload), options).await
    }

    async fn save_and_check(&self, destination: BackupDestination, options: &BackupOptions) -> Result<Manifest> {
        let verdict = self.store_backup(destination, options).await?.judge(options, !options.cuts.is_empty());
        verdict.check()?;
        Ok(verdict.manifest)
    }

    async fn store_backup(&self, destination: BackupDestination, options: &BackupOptions) -> Result<WrittenBackup> {
        if let BackupDestination::Directory(directory) = &destination {
            snapshot::files::require_local_path(directory)?;
        }
        let (connector, identity) = self.connector.pinned().await?;

        let mut backup = match destination {
            BackupDestination::Directory(directory) => {
                let id = Manifest::random_id();
                BackupWriter { connector: &connector, id, identity, directory: &directory, options, bytes_max: u64::MAX }.run().await?
            }
            BackupDestination::Stream(stream) => {
                let context = "no backup was made, because the stream cannot be written";
                save_through_spool((connector, identity), Manifest::random_id(), options, context, |backup| backup.write_archive(stream))
                    .await?
            }
            BackupDestination::Upload(upload) => {
                let owner = identity.clone();
                let context = "no backup was made";
                let upload = run_blocking(context, move || upload.begin(owner).map(|()| upload)).await?;
                save_through_spool((connector, identity), upload.id(), options, context, move |backup| upload.finish(backup)).await?
            }
        };

        let confirmations = std::mem::take(&mut backup.confirmations);
        stream::iter(confirmations).for_each_concurrent(PARALLEL_CALLS_MAX, Confirmation::send).await;
        if let Some(skew) = backup.clock_skew {
            self.connector.warn(&format!("the backup has the nodes' date, because {skew}"));
        }
        Ok(backup)
    }

    /// Makes a *cut* of a transaction scope: a state of each of its namespaces, in which every transaction is whole or absent. For `ttl`,
    /// backups in several regions can each [save](BackupOptions::cuts) their share. Also returns the namespaces.
    ///
    /// # Errors
    ///
    /// Fails if a namespace has no quorum or an overdue transaction, if `ttl` exceeds an hour, or if `scope` is `None` and there are several.
    pub async fn cut_backup(&self, scope: Option<&str>, ttl: Duration) -> Result<(CutId, Vec<String>)> {
        let ((connector, _), mut sources) = (self.connector.pinned().await?, BTreeMap::new());
        let (view, session) = list(&connector).await?;
        add_sources(&mut sources, &view, &session, &connector);
        let mut scopes = group_by_scope(sources.values());
        scopes.retain(|name, _| scope.is_none_or(|scope| scope == *name));
        if scopes.len() > 1 {
            return Err(Error::new(
                ErrorKind::MissingInput,
                format!("pass --scope, with one of {}", Vec::from_iter(scopes.into_keys()).join(", ")),
            ));
        }
        let (scope, stores) = scopes
            .pop_first()
            .ok_or_else(|| Error::invalid("there is no such transaction scope; `concur backup save` needs no cut without one"))?;
        let names = stores.iter().map(|(namespace, _)| namespace.name.clone()).collect();
        Ok((PinnedCut::make(scope, stores, ttl).await.map_err(|error| error.with_context("no cut was made"))?.id, names))
    }

    /// Returns [cuts](Self::cut_backup) of all scopes for the job of `region`. Callers that name the same `place` within half of
    /// `ttl` get the same ones.
    ///
    /// # Errors
    ///
    /// Fails if the cluster or the storage is unreachable. A scope that cannot be cut is left out, with a warning.
    pub async fn share_cuts(&self, place: &BackupSeries, region: Option<&str>, ttl: Duration) -> Result<Vec<CutId>> {
        let cuts = self.agree_on_cuts(place, ttl).await?;
        let (place, region, ids) = (place.clone(), region.map(String::from), Vec::from_iter(cuts.iter().map(CutId::to_string)));
        run_blocking("cannot share the cuts", move || SharedCuts::record_started(&place, region.as_deref(), &ids)).await?;
        Ok(cuts)
    }

    async fn agree_on_cuts(&self, place: &BackupSeries, ttl: Duration) -> Result<Vec<CutId>> {
        let ((connector, identity), mut sources) = (self.connector.pinned().await?, BTreeMap::new());
        let (reader, writer) = (place.clone(), place.clone());
        let last = run_blocking("cannot find the shared cuts", move || SharedCuts::read_last(&reader)).await?;

        let time_ms = local_time_ms();
        if let Some(last) = &last
            && Duration::from_millis(time_ms.abs_diff(last.time_ms)) < ttl / 2
            && last.identity.as_ref().zip(identity.as_ref()).is_some_and(|(other, own)| own.is_same_cluster(other))
        {
            if !last.cuts.is_empty() {
                let age_s = time_ms.saturating_sub(last.time_ms) / 1000;
                connector
                    .note(&format!("joining the cut that another run made {age_s} s ago; its namespaces are saved without later writes"));
            }
            return last.cuts.iter().map(|id| id.parse()).collect();
        }

        let (view, session) = list(&connector).await?;
        add_sources(&mut sources, &view, &session, &connector);
        let mut own_cuts = Vec::new();
        for (scope, stores) in group_by_scope(sources.values()) {
            let cut = PinnedCut::make(scope, stores, ttl).await;
            own_cuts.extend(cut.inspect_err(|error| connector.warn(&format!("the scope {scope} has no shared cut: {error}"))));
        }

        let round = last.map_or(0, |last| last.round.saturating_add(1));
        let proposal = SharedCuts { round, time_ms, identity, cuts: own_cuts.iter().map(|cut| cut.id.to_string()).collect() };
        let winner = run_blocking("cannot share the cuts", move || proposal.propose(&writer)).await?;
        for cut in &mut own_cuts {
            if !winner.cuts.contains(&cut.id.to_string()) {
                cut.renew(Duration::ZERO).await;
            }
        }
        winner.cuts.iter().map(|id| id.parse()).collect()
    }
}

/// Saves into a temporary directory first, so that a slow destination keeps no snapshot open.
async fn save_through_spool(
    (connector, identity): (Connector, Option<ClusterIdentity>),
    id: u64,
    options: &BackupOptions,
    error_context: &str,
    store: impl FnOnce(&SavedBackup) -> io::Result<()> + Send + 'static,
) -> Result<WrittenBackup> {
    let temporary = StagingArea::new_in(&std::env::temp_dir()).map_err(|error| io_failure("write to", &std::env::temp_dir(), &error))?;
    let directory = temporary.path();
    let bytes_max = options.spool_bytes_max.unwrap_or_else(SavedBackup::default_spool_bytes_max);
    let backup = BackupWriter { connector: &connector, id, identity, directory: &directory, options, bytes_max }.run().await?;

    run_blocking(error_context, move || store(&SavedBackup::open(&temporary.path())?)).await?;
    Ok(backup)
}

pub(super) async fn run_blocking<T: Send + 'static>(
    error_context: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| Error::failed(format!("{error_context}: {error}")))
}

/// A backup whose files are durable. The cluster lists it as saved once the confirmations are sent.
struct WrittenBackup {
    manifest: Manifest,
    confirmations: Vec<Confirmation>,
    /// The kind and the cause of the first namespace's failure.
    first_failure: Option<(ErrorKind, Cause)>,
    /// The skipped namespaces that none of [`BackupOptions::other_regions`] may hold.
    uncovered: Vec<String>,
    /// Whether a saved namespace is still leaving its transaction scope, so that it is in no cut, and may have prepared parts.
    has_leaving_store: bool,
    clock_skew: Option<ClockSkew>,
}

impl WrittenBackup {
    /// `shares_cuts` says that other jurisdictions' jobs save the same cuts.
    fn judge(self, options: &BackupOptions, shares_cuts: bool) -> BackupVerdict {
        let Self { manifest, first_failure, uncovered, has_leaving_store, .. } = self;
        let mut problems = Vec::new();
        if let Some((kind, cause)) = first_failure {
            problems
                .push(BackupProblem::Incomplete(Error::caused_by(kind, IncompleteBackup { manifest: manifest.clone() }).with_cause(cause)));
        }
        if !options.allow_stale {
            problems.extend(find_snapshot_problems(&manifest, has_leaving_store));
        }

        let relies_on_cuts = shares_cuts && options.other_regions.is_empty();
        let unsaved = match manifest.region {
            None => manifest.skipped.keys().cloned().collect(),
            Some(_) if relies_on_cuts => Vec::new(),
            Some(_) => uncovered,
        };
        if !unsaved.is_empty() {
            problems.push(BackupProblem::SkippedNamespaces(unsaved));
        }
        BackupVerdict { manifest, pruned: PrunedBackups::default(), problems }
    }
}

struct BackupWriter<'a> {
    connector: &'a Connector,
    id: u64,
    directory: &'a Path,
    options: &'a BackupOptions,
    identity: Option<ClusterIdentity>,
    /// The limit on all snapshots together.
    bytes_max: u64,
}

/// A namespace to save, with a connector that reaches its voters.
type Source = (NamespaceView, Connector);

/// The namespaces of the whole cluster.
struct Listing {
    /// The most recent view.
    cluster: ClusterView,
    /// The session that gave the view.
    session: DirectorySession,
    sources: BTreeMap<String, Source>,
    /// The namespaces that exist, but have no source.
    missing: BTreeSet<String>,
    /// The namespaces that can be [saved together](overlap).
    small: BTreeSet<String>,
    unreachable_nodes: Vec<String>,
    clock_skew: Option<ClockSkew>,
}

impl BackupWriter<'_> {
    async fn run(self) -> Result<WrittenBackup> {
        let mut options = self.options.clone();
        let mut restart_count = 0;
        loop {
            let writer = BackupWriter { options: &options, identity: self.identity.clone(), ..self };
            match writer.attempt(restart_count < RESTARTS_MAX).await? {
                ControlFlow::Break(backup) => return Ok(backup),
                ControlFlow::Continue(lost_cuts) if lost_cuts.is_empty() => restart_count += 1,
                ControlFlow::Continue(lost_cuts) => options.cuts.retain(|cut| !lost_cuts.contains(cut)),
            }
        }
    }

    /// If some of the given cuts must be replaced, it returns those, and leaves no files. If it must start again for another
    /// reason, it returns none.
    async fn attempt(self, may_restart: bool) -> Result<ControlFlow<WrittenBackup, Vec<CutId>>> {
        let mut listing = self.await_whole_listing().await?;
        self.select_shards(&listing.cluster, &mut listing.sources)?;
        let Listing { cluster, sources, .. } = &listing;
        if let Some(region) = &self.options.region
            && cluster.has_directory
            && cluster.regions.iter().all(|known| known.name != *region)
        {
            let message = match cluster.regions.iter().find(|known| known.name.eq_ignore_ascii_case(region)) {
                Some(known) => format!("there is no region `{region}`; did you mean `{}`?", known.name),
                None => format!("there is no region `{region}`; add it with `concur region add {region}`"),
            };
            return Err(Error::invalid(message));
        }
        let mut scopes = group_by_scope(sources.values());
        if let Some(cut) = self.options.cuts.iter().find(|cut| scopes.remove(cut.scope.as_str()).is_none()) {
            if self.options.replace_lost_cuts {
                return Ok(ControlFlow::Continue(vec![cut.clone()]));
            }
            return Err(Error::invalid(format!("the cut {cut} names no transaction scope of this cluster, or the same as another")));
        }

        let pending = PendingDirectory::create(self.directory, Access::Private).map_err(|error| self.directory_failure(&error))?;
        let staged = BackupWriter { directory: &pending.temporary_path(), identity: self.identity.clone(), ..self };
        let (cuts, mut own_cuts) = self.choose_cuts(cluster, sources).await;
        let result = tokio::select! {
            result = staged.save_all(&listing, &cuts) => result,
            never = keep_pinned(&mut own_cuts) => match never {},
        };

        let has_failed = |name: &String| result.as_ref().map_or(true, |backup| backup.manifest.failed.contains_key(name));
        let mut has_lost_own_cut = false;
        for cut in &mut own_cuts {
            if may_restart && cuts.keys().any(has_failed) {
                has_lost_own_cut |= cut.find_lost(OWN_CUT_TTL).await.iter().any(has_failed);
            }
            cut.renew(Duration::ZERO).await;
        }

        let lost = cuts.iter().filter(|&(name, cut)| self.options.cuts.contains(cut) && has_failed(name));
        let lost_cuts = Vec::from_iter(lost.map(|(_, cut)| cut.clone()));
        if self.options.replace_lost_cuts && !lost_cuts.is_empty() {
            return Ok(ControlFlow::Continue(lost_cuts));
        }

        let is_whole = result.as_ref().is_ok_and(|backup| backup.manifest.failed.is_empty() && !lacks_cut(&backup.manifest));
        if may_restart && !is_whole && self.has_route_switched(cluster).await {
            self.connector.note("a route has switched to its new shards, so the backup starts again");
            return Ok(ControlFlow::Continue(Vec::new()));
        }
        if has_lost_own_cut {
            self.connector.note("a member has lost the cut, by a restart, an urgent erasure or a full disk, so the backup starts again");
            return Ok(ControlFlow::Continue(Vec::new()));
        }

        if result.is_err() {
            drop(pending);
            self.record_deleted_files(cluster).await;
            return result.map(ControlFlow::Break);
        }

        let backup = result?;
        let Manifest { skipped, failed, .. } = &backup.manifest;
        let saved = sources.keys().enumerate().filter(|(_, name)| !skipped.contains_key(*name) && !failed.contains_key(*name));
        let snapshots: Vec<String> = saved.map(|(index, name)| file_name(index, name)).collect();
        let audit_log = cluster.has_directory.then_some(Manifest::AUDIT_FILE_NAME);
        let names: Vec<&str> = snapshots.iter().map(String::as_str).chain(audit_log).chain([Manifest::FILE_NAME]).collect();
        pending.commit(&names).map_err(|error| self.directory_failure(&error))?;
        Ok(ControlFlow::Break(backup))
    }

    async fn has_route_switched(&self, before: &ClusterView) -> bool {
        !before.keyspaces.is_empty() && list(self.connector).await.is_ok_and(|(after, _)| growth::has_switched(before, &after))
    }

    /// Keeps receipts from counting a run that has failed. If the log has no snapshot of it, or no quorum, nothing is recorded.
    async fn record_deleted_files(&self, cluster: &ClusterView) {
        if cluster.has_directory && !cluster.is_stale && cluster.feature_level >= RECEIPT_LEVEL {
            let _ = Admin::new(self.connector.clone()).record_removal(&BTreeSet::from([self.id]), false).await;
        }
    }

    fn directory_failure(&self, error: &std::io::Error) -> Error {
        if error.kind() == std::io::ErrorKind::DirectoryNotEmpty {
            return Error::invalid(format!("{} is not empty: choose a new directory for each backup", self.directory.display()));
        }
        io_failure("create", self.directory, error)
    }

    /// Applies [`BackupOptions::keyspace`]. A route that is being created or restored would return without some of its shards.
    fn select_shards(&self, cluster: &ClusterView, sources: &mut BTreeMap<String, Source>) -> Result {
        let only = self.options.keyspace.as_ref();
        for keyspace in cluster.keyspaces.iter().filter(|keyspace| only.is_none_or(|name| *name == keyspace.name)) {
            let routes = keyspace.routes.iter().filter(|route| !route.is_removing && self.may_hold(cluster, &route.regions));
            let absent =
                join_namespaces(routes.flat_map(|route| &route.shards).map(String::as_str).filter(|it| !sources.contains_key(*it)));
            match only {
                _ if absent.is_empty() => {}
                Some(_) => return Err(Error::failed(format!("no backup was made, because the cluster does not serve {absent} yet"))),
                None => self.connector.warn(&format!("the backup lacks {absent}, which the cluster does not serve yet")),
            }
        }
        let Some(name) = only else { return Ok(()) };
        cluster.keyspace(name).ok_or_else(|| unknown_keyspace(name))?;
        sources.retain(|_, (namespace, _)| namespace.keyspace.as_ref() == only);
        if sources.is_empty() { Err(Error::invalid(format!("no backup was made, because {name} has no routes"))) } else { Ok(()) }
    }

    /// Returns the cut of each namespace that has one, and the cuts that this backup has made. Those cover only the namespaces that it can
    /// save, so another region's outage does not prevent them.
    async fn choose_cuts(&self, cluster: &ClusterView, sources: &BTreeMap<String, Source>) -> (BTreeMap<String, CutId>, Vec<PinnedCut>) {
        let (mut cuts, mut own_cuts) = (BTreeMap::new(), Vec::new());
        let scopes = group_by_scope(sources.values().filter(|(namespace, _)| self.may_hold(cluster, &namespace.spec.regions)));
        for (namespace, _) in sources.values().filter(|(namespace, _)| is_leaving_scope(namespace)) {
            self.connector
                .warn(&format!("{} is leaving its transaction scope, so it is in no cut, and may have prepared parts", namespace.name));
        }
        for (scope, mut stores) in scopes {
            let mut id = self.options.cuts.iter().find(|cut| cut.scope == scope).cloned();
            if id.is_none() {
                stores.retain(|(namespace, _)| namespace.outage.is_none());
                let result = PinnedCut::make(scope, stores.clone(), OWN_CUT_TTL).await;
                let cut =
                    result.inspect_err(|error| self.connector.warn(&format!("the scope {scope} is saved without a cut: {error}"))).ok();
                id = cut.as_ref().map(|cut| cut.id.clone());
                own_cuts.extend(cut);
            }
            cuts.extend(stores.iter().filter_map(|(namespace, _)| Some((namespace.name.clone(), id.clone()?))));
        }
        (cuts, own_cuts)
    }

    fn may_hold(&self, cluster: &ClusterView, rule: &RegionRule) -> bool {
        region_may_hold(cluster, self.options.region.as_ref(), rule)
    }

    /// Gives the directory one timeout to list the namespaces that exist now, and the new shards of a route the same to open.
    async fn await_whole_listing(&self) -> Result<Listing> {
        let mut listing = self.list_namespaces().await?;
        let (reports, metadata) = self.fetch_reports(&listing).await;
        let clock_skew = ClockSkew::find(&metadata, local_time_ms());
        listing.missing = self.find_missing(&listing, &reports);

        let started_at = Instant::now();
        let should_wait = |Listing { cluster, sources, missing, .. }: &Listing| {
            cluster.has_directory && !cluster.is_stale && (sources.is_empty() || !missing.is_empty() || growth::is_opening(cluster))
        };
        while should_wait(&listing) && started_at.elapsed() < self.connector.timeout() {
            tokio::time::sleep(LISTING_INTERVAL).await;
            let awaited = listing.missing;
            listing = self.list_namespaces().await?;
            listing.missing = &awaited & &self.find_missing(&listing, &self.fetch_reports(&listing).await.0);
        }
        Ok(Listing { clock_skew, small: small_namespaces(&reports), ..listing })
    }

    async fn fetch_reports(&self, listing: &Listing) -> (StatusResponse, MetadataMap) {
        let reports = listing.session.reports_with_metadata().await.inspect_err(|error| {
            self.connector.warn(&format!("cannot ask the nodes for namespaces that the cluster does not list: {error}"));
        });
        reports.unwrap_or_default()
    }

    fn find_missing(&self, Listing { cluster, sources, missing, .. }: &Listing, reports: &StatusResponse) -> BTreeSet<String> {
        let mut missing = missing | &unlisted_namespaces(reports, cluster);
        missing.extend(restarting_namespaces(cluster));

        let keyspace = self.options.keyspace.as_deref();
        let hidden = growth::hidden_shards(cluster);
        missing.retain(|name| !hidden.contains(name));
        missing.retain(|name| !sources.contains_key(name) && (keyspace.is_none() || keyspace_of_shard(name) == keyspace));
        missing
    }

    async fn list_namespaces(&self) -> Result<Listing> {
        let mut unreachable_nodes = Vec::new();
        let (mut cluster, mut session) = list(self.connector).await?;
        let mut sources = BTreeMap::new();
        add_sources(&mut sources, &cluster, &session, self.connector);
        // Without a directory, each node knows only its own namespaces. A node that is cut off may have an old directory, or none.
        let node_addresses = cluster.nodes.iter().map(|node| concur_tls::address(&node.client));
        let mut endpoints = Vec::new();
        if !cluster.has_directory || cluster.is_stale {
            endpoints = self.connector.preferring(node_addresses).endpoints();
            endpoints.extend(self.connector.hidden_nodes().await);
        }
        // The nodes are probed together, so that all that are down cost one timeout.
        let probe = |at_node: Connector| tokio::spawn(async move { at_node.anonymous().connect().await.map(|_| at_node) });
        let probes: Vec<_> = endpoints.iter().map(|endpoint| probe(self.connector.with_endpoints(vec![endpoint.clone()]))).collect();
        let (mut best_position, mut missing) = (None, BTreeSet::new());
        for (endpoint, probe) in endpoints.into_iter().zip(probes) {
            if cluster.has_directory && !cluster.is_stale {
                break;
            }
            let node_first = self.connector.preferring(std::iter::once(endpoint.clone()));
            let listing = async {
                let at_node = probe.await.map_err(|error| Error::failed(error.to_string()))??;
                let (view, session) = list(&at_node).await?;
                let position = if view.is_stale { directory_position(&at_node, &session).await } else { None };
                Ok::<_, Error>((view, session, position))
            };
            match listing.await {
                // Among stale copies, the most advanced knows the latest creations and removals.
                Ok((view, node_session, position))
                    if view.has_directory && (!view.is_stale || !cluster.has_directory || position > best_position) =>
                {
                    (cluster, session, sources, best_position) = (view, node_session, BTreeMap::new(), position);
                    add_sources(&mut sources, &cluster, &session, &node_first);
                }
                // A copy whose position is unknown may be the newest.
                Ok((view, _, None)) if view.has_directory => missing.extend(view.serving_namespaces().map(|it| it.name.clone())),
                _ if cluster.has_directory => {}
                Ok((view, node_session, _)) => add_sources(&mut sources, &view, &node_session, &node_first),
                Err(failure) => {
                    let url = concur_tls::url(&endpoint);
                    self.connector.warn(&format!("the backup lacks any namespace that only {url} knows: {failure}"));
                    unreachable_nodes.push(url);
                }
            }
        }
        if cluster.is_stale {
            if !self.options.allow_stale {
                return Err(Error::from(SaveError::Stale).with_context("no backup was made, because the directory was not read"));
            }
            self.connector.warn("the directory has no quorum, so the backup may lack the newest namespaces");
        } else {
            missing.clear();
        }
        Ok(Listing { cluster, session, sources, missing, small: BTreeSet::new(), unreachable_nodes, clock_skew: None })
    }

    /// Writes the snapshots, the audit log that records them, and then the manifest.
    async fn save_all(&self, listing: &Listing, cuts: &BTreeMap<String, CutId>) -> Result<WrittenBackup> {
        let Listing { cluster, session, sources, missing, unreachable_nodes, clock_skew, .. } = listing;
        let mut manifest = Manifest::new(cluster, self.options.region.clone());
        if let Some(skew) = clock_skew {
            manifest.time_ms = skew.correct(manifest.time_ms);
        }
        manifest.id = Some(format_backup_id(self.id));
        manifest.identity.clone_from(&self.identity);
        manifest.keyspace.clone_from(&self.options.keyspace);
        manifest.unreachable_nodes = if cluster.has_directory { Vec::new() } else { unreachable_nodes.clone() };
        // This stays if the operators cannot be listed.
        manifest.protected = self.connector.options.login.is_some();
        let (mut first_failure, mut silent_nodes, mut confirmations) = (None, BTreeSet::new(), Vec::new());
        let mut sent_together = Box::pin(self.save_small_namespaces(listing, cuts)).await;
        let mut saved_bytes: u64 = sent_together.values().map(|sent| sent.saved.size_bytes).sum();
        for (index, (name, source)) in sources.iter().enumerate() {
            let sent = match sent_together.remove(name) {
                Some(sent) => Ok(sent),
                None => {
                    let transfer = self.transfer(index, source, cuts, self.bytes_max - saved_bytes);
                    let sent = self.save_namespace(cluster, &source.0, &transfer, &silent_nodes).await;
                    saved_bytes += sent.as_ref().map_or(0, |sent| sent.saved.size_bytes);
                    sent
                }
            };
            match sent.and_then(|sent| describe_snapshot(cluster, &source.0, &file_name(index, name), cuts.get(name), sent)) {
                Ok((entry, confirmation)) => {
                    manifest.namespaces.push(entry);
                    confirmations.push(confirmation);
                }
                Err(SaveError::Refused(reason)) => drop(manifest.skipped.insert(name.clone(), reason)),
                Err(error) => {
                    let error = Error::from(error);
                    // A lost region must not cost a timeout for each of its namespaces.
                    let is_silent = |node: &&String| cluster.node(node).is_some_and(|node| !node.is_reachable);
                    silent_nodes.extend(source.0.voters.iter().filter(is_silent).filter(|_| error.is(ErrorKind::Unreachable)));
                    drop(std::fs::remove_file(self.directory.join(file_name(index, name))));
                    first_failure.get_or_insert((error.kind(), error.error_cause()));
                    manifest.failed.insert(name.clone(), error.to_string());
                }
            }
        }

        for name in missing {
            let rule = cluster.namespace(name).map(|namespace| &namespace.spec.regions);
            if let Some(rule) = rule.filter(|rule| !self.may_hold(cluster, rule)) {
                manifest.skipped.insert(name.clone(), format!("it must stay in {rule}"));
            } else {
                first_failure.get_or_insert((ErrorKind::Unreachable, Cause::Other));
                manifest.failed.insert(name.clone(), "its members are unreachable or still starting; see `concur status`".into());
            }
        }

        if let Some((kind, cause)) = first_failure.filter(|_| manifest.namespaces.is_empty()) {
            return Err(Error::new(kind, format!("no backup was made, because {}", describe_failures(&manifest))).with_cause(cause));
        }
        if let Some(reason) = manifest.skipped.values().next().filter(|_| manifest.namespaces.is_empty()) {
            return Err(Error::failed(format!("no backup was made, because every namespace was skipped: {reason}")));
        }
        if manifest.namespaces.is_empty() {
            return Err(Error::failed("no backup was made, because the cluster lists no namespace yet; repeat the command"));
        }

        if cluster.has_directory {
            let context = "no backup was made, because the audit log was not saved";
            let lines = session.directory.audit_log().await.map_err(|error| Error::from(error).with_context(context))?;
            let text: String = lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect();
            write_durably(&self.directory.join(Manifest::AUDIT_FILE_NAME), text.as_bytes())?;
            manifest.audit_entries = lines.len() as u64;
            let first_entry = lines.first().and_then(|line| AuditChain::default().verify(line.trim_end()).ok());
            manifest.audit_start_ms = first_entry.map_or(0, |entry| entry.time_ms);
            self.describe_operators(session, &mut manifest).await;
        }
        write_durably(&self.directory.join(Manifest::FILE_NAME), manifest.to_string().as_bytes())?;

        let view_of = |name: &String| sources.get(name).map(|(namespace, _)| namespace).or(cluster.namespace(name));
        let is_covered = |namespace: &NamespaceView| {
            self.options.other_regions.iter().any(|region| region_may_hold(cluster, Some(region), &namespace.spec.regions))
        };
        let uncovered = manifest.skipped.keys().filter(|name| !view_of(name).is_some_and(is_covered)).cloned().collect();
        let has_leaving_store = manifest.namespaces.iter().any(|entry| view_of(&entry.name).is_some_and(is_leaving_scope));
        Ok(WrittenBackup { manifest, confirmations, first_failure, uncovered, has_leaving_store, clock_skew: *clock_skew })
    }

    /// Records the protection, and the operators that do not return with the primary namespace's users.
    async fn describe_operators(&self, session: &DirectorySession, manifest: &mut Manifest) {
        let list = session.directory.call(false, |mut admin| async move { admin.list_operators(ListOperatorsRequest {}).await }).await;
        let list = list.inspect_err(|error| self.connector.warn(&format!("the backup does not name the operators: {error}")));
        let Ok(list) = list else { return };
        manifest.protected = list.protected;
        manifest.strict_access_grace_s = Some(list.strict_access_grace_seconds).filter(|grace_s| *grace_s > 0);
        manifest.access_exemptions = list.exemptions.map(Into::into);
        let added = list.operators.into_iter().filter(|operator| !operator.mirrored);
        manifest.operators = added.map(|operator| (operator.name.clone(), operator.role().as_str_name().to_lowercase())).collect_map();
        let export = session.directory.call(false, |mut admin| async move { admin.export_operators(ListOperatorsRequest {}).await }).await;
        let export = export.inspect_err(|error| self.connector.warn(&format!("the backup lacks the operators' credentials: {error}")));
        let saved = export.unwrap_or_default().operators;
        manifest.password_hashes = saved.into_iter().map(|operator| (operator.name, operator.password_hash)).collect_map();
    }

    /// Returns the snapshots that it has saved, by their namespaces. They share the limit on the files evenly.
    async fn save_small_namespaces(&self, listing: &Listing, cuts: &BTreeMap<String, CutId>) -> BTreeMap<String, SentSnapshot> {
        let Listing { cluster, sources, small, .. } = listing;
        let mut transfers = Vec::new();
        for (index, (name, source)) in sources.iter().enumerate() {
            if small.contains(name) && self.may_hold(cluster, &source.0.spec.regions) {
                transfers.push(self.transfer(index, source, cuts, self.bytes_max / sources.len() as u64));
            }
        }
        save_together(transfers).await
    }

    fn transfer<'t>(&'t self, index: usize, source: &'t Source, cuts: &'t BTreeMap<String, CutId>, bytes_max: u64) -> Transfer<'t> {
        let (namespace, connector) = source;
        Transfer {
            connector,
            namespace: &namespace.name,
            format: SnapshotFormat::Concur,
            destination: self.options.region.as_deref().map_or(Destination::Undeclared, Destination::Region),
            file: self.directory.join(file_name(index, &namespace.name)),
            root_password: None,
            bytes_max,
            cut: cuts.get(&namespace.name),
            backup_id: Some(self.id),
        }
    }

    /// Writes one snapshot.
    async fn save_namespace(
        &self,
        cluster: &ClusterView,
        namespace: &NamespaceView,
        transfer: &Transfer<'_>,
        silent_nodes: &BTreeSet<&String>,
    ) -> Result<SentSnapshot, SaveError> {
        let rule = &namespace.spec.regions;
        // The serving node decides. Checking here too means that a skipped namespace need not be reachable.
        if !self.may_hold(cluster, rule) {
            return Err(SaveError::Refused(format!("it must stay in {rule}")));
        }
        if !namespace.voters.is_empty() && namespace.voters.iter().chain(&namespace.learners).all(|node| silent_nodes.contains(node)) {
            return Err(Error::unreachable(format!("none of its members responds: {}", namespace.voters.join(", "))).into());
        }
        save_from_any_member(transfer, self.options.allow_stale).await
    }
}

/// A snapshot's entry in the manifest.
fn describe_snapshot(
    cluster: &ClusterView,
    namespace: &NamespaceView,
    file_name: &str,
    cut: Option<&CutId>,
    SentSnapshot { saved, confirmation }: SentSnapshot,
) -> Result<(ManifestEntry, Confirmation), SaveError> {
    match &saved.info {
        SnapshotInfo::Concur(summary) if summary.group == namespace.id => {
            let mut entry = ManifestEntry::new(cluster, namespace, file_name, summary, saved.size_bytes);
            (entry.stale, entry.disks) = (Some(saved.is_stale), saved.origin.disks.clone());
            entry.disputed = saved.is_disputed;
            entry.cut = cut.map(CutId::to_string);
            Ok((entry, confirmation))
        }
        _ => {
            let endpoint = endpoint_name(&saved.endpoint);
            Err(Error::failed(format!("{endpoint} serves another namespace of that name; repeat the command")).into())
        }
    }
}

/// An undeclared or unknown region may hold only the namespaces without a rule.
fn region_may_hold(cluster: &ClusterView, name: Option<&String>, rule: &RegionRule) -> bool {
    let region = cluster.regions.iter().find(|region| Some(&region.name) == name);
    *rule == RegionRule::Anywhere || region.is_some_and(|region| rule.allows(&region.name, &region.jurisdictions))
}

fn is_leaving_scope(namespace: &NamespaceView) -> bool {
    namespace.txn_scope.is_none() && namespace.is_txn_scope_pending
}

fn group_by_scope<'a>(sources: impl Iterator<Item = &'a Source>) -> BTreeMap<&'a str, Vec<&'a Source>> {
    let mut scopes = BTreeMap::<_, Vec<_>>::new();
    for (scope, source) in sources.filter_map(|source| Some((source.0.txn_scope.as_deref()?, source))) {
        scopes.entry(scope).or_default().push(source);
    }
    scopes
}

async fn keep_pinned(cuts: &mut [PinnedCut]) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(OWN_CUT_TTL / 4).await;
        for cut in &mut *cuts {
            cut.renew(OWN_CUT_TTL).await;
        }
    }
}

fn lacks_cut(manifest: &Manifest) -> bool {
    manifest.namespaces.iter().any(|entry| entry.txn_scope.is_some() && entry.cut.is_none())
}

fn describe_failures(manifest: &Manifest) -> String {
    fold_shard_messages(manifest.failed.iter().map(|(name, reason)| (name.as_str(), format!("{name} was not saved: {reason}")))).join("\n")
}

async fn list(connector: &Connector) -> Result<(ClusterView, DirectorySession)> {
    let session = DirectorySession::open(connector).await?;
    Ok((session.list().await?, session))
}

fn add_sources(sources: &mut BTreeMap<String, Source>, view: &ClusterView, session: &DirectorySession, connector: &Connector) {
    // The session's token saves a login for each namespace. Without a directory, only the primary namespace's members could verify it.
    let connector = Connector { auth: session.connector.auth.clone().filter(|_| view.has_directory), ..connector.clone() };
    let hidden = growth::hidden_shards(view);
    for namespace in view.serving_namespaces().filter(|namespace| !hidden.contains(&namespace.name)) {
        let voters = || namespace.voters.iter().filter_map(|name| view.node(name));
        let address = |node: &NodeView| concur_tls::address(&node.client);
        let connector = connector.preferring(voters().map(address)).preferring(voters().filter(|node| node.is_reachable).map(address));
        sources.entry(namespace.name.clone()).or_insert_with(|| (namespace.clone(), connector));
    }
}

/// The name of a namespace's snapshot. The number keeps names distinct on file systems that ignore case.
fn file_name(index: usize, namespace: &str) -> String {
    format!("{index:04}-{}.snapshot", namespace.replace('/', "_"))
}
