//! Copies a live keyspace, or one of its routes, to a keyspace with other shards.
//!
//! The shards' [fences](concur_kv::cross_txn::Fence) are the only state, and keep at most one side writable:
//!
//! 1. A run *claims* every target shard, which stops all earlier runs, and then every source shard, which ends their pause.
//! 2. The [`Mirror`] copies, follows and verifies.
//! 3. The run freezes the source, and the mirror catches up. After a failure, the run thaws the source.
//! 4. The run marks the source as moved, so that no read of it can miss a write to the target.
//! 5. The run opens the target. Once any shard is open, no claim can succeed, and later runs only repair and open the others.

mod mirror;
mod other_copies;
mod remaining_routes;
mod shard;
mod source_history;
mod source_repair;
mod target_repair;
mod undone_copies;

use super::shard_messages::{join_namespaces, unrouted_shards};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::directory::{ClusterView, DirectoryRequest, RegionRule};
use crate::retry::random_nonzero;
use crate::{ClientError, Keyspace};
use bytes::Bytes;
use concur_directory::{BackupRecord, RECEIPT_LEVEL, RequestInternals, RouteView};
use concur_kv::cross_txn::FenceState;
use mirror::{Mirror, Pass};
use remaining_routes::describe_remaining_route;
use shard::{Shard, update_all};
use source_history::{SourceHistories, has_fingerprint};
use std::time::{Duration, Instant};

/// How often a run starts again because a compaction has overtaken its watch.
const RESTARTS_MAX: u32 = 5;
/// How often a run tries to get close enough to the source for a short pause.
const CATCH_UP_ROUNDS_MAX: u32 = 20;

/// Options of [`Admin::copy_keyspace`].
#[derive(Debug, Clone)]
pub struct CopyOptions {
    /// The prefix of the only route to copy; by default, all routes are copied.
    pub route: Option<Bytes>,
    /// Whether to end by making the source read-only and the target writable.
    pub finish: bool,
    /// How long the last changes may take before the source becomes writable again, and the copy fails. The default is ten seconds.
    pub pause_max: Duration,
    /// Whether to finish although keys have leases. A lease cannot leave its shard, so such keys are never copied. A key with a
    /// TTL is copied with what is left of that.
    pub skip_leased: bool,
    /// Whether to check only that the copy can start, and report nothing.
    pub dry_run: bool,
}

impl Default for CopyOptions {
    fn default() -> Self {
        Self { route: None, finish: false, pause_max: Duration::from_secs(10), skip_leased: false, dry_run: false }
    }
}

/// The result of [`Admin::copy_keyspace`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyReport {
    /// The number of keys in the target's routes.
    pub key_count: u64,
    /// The number of puts and deletions that this run made.
    pub write_count: u64,
    /// The number of keys that were left out because they have leases.
    pub leased_count: u64,
    /// Whether the target is writable, and the source read-only.
    pub is_finished: bool,
    /// For how long writes were refused, if this run paused them.
    pub pause: Option<Duration>,
}

impl Admin {
    /// Copies the keys and users of `from` to the empty routes with the same prefixes in `to`, while clients write, and verifies them. Clients cannot
    /// write to those routes until a call with [`CopyOptions::finish`]. A repeated call writes only the keys that differ or have a TTL.
    ///
    /// The data passes through this process. If the future is dropped during the pause, the source stays read-only until the next call, or
    /// [`cancel_keyspace_copy`](Self::cancel_keyspace_copy).
    ///
    /// # Errors
    ///
    /// Fails if the target lacks a route of the source, allows more regions, has keys of its own, or is in another copy. Also fails
    /// if a shard is unavailable for a minute, the pause would be too long, another call takes over, or a read-only source's keys are in
    /// use in a third keyspace. If the source was restored or recovered since an earlier call, the target may have newer keys, so it fails
    /// until [`cancel_keyspace_copy`](Self::cancel_keyspace_copy) has accepted their loss.
    pub async fn copy_keyspace(&self, from: &str, to: &str, options: &CopyOptions) -> Result<CopyReport> {
        let (mut restart_count, mut write_count, mut own_tokens) = (0, 0, None);
        loop {
            let view = self.list().await?;
            let mut run = Run::open(self, &view, from, to, options.route.as_ref()).await?;
            if own_tokens.is_some_and(|tokens: Vec<u64>| run.target_tokens() != tokens) {
                return Err(Error::failed(
                    "another `concur keyspace copy` has cancelled this one or taken over, or the target was restored",
                ));
            }
            let result = Box::pin(self.run_copy(&mut run, &view, from, to, options)).await;
            write_count += run.targets.iter().map(|shard| shard.write_count).sum::<u64>();
            match result {
                Err(error) if restart_count < RESTARTS_MAX && matches!(error.downcast_ref(), Some(ClientError::Compacted { .. })) => {
                    self.connector.note("a compaction has overtaken the copy, which compares all keys again");
                    restart_count += 1;
                    own_tokens = Some(run.target_tokens());
                }
                Ok(report) => {
                    if report.is_finished && !run.sources.iter().all(Shard::is_moved) {
                        self.connector.warn(&format!("{from} serves outdated reads; remove it, or upgrade every node and repeat the copy"));
                    }
                    if report.is_finished && options.route.is_some() {
                        self.warn_of_remaining_routes(&view, from, to).await;
                    }
                    return Ok(CopyReport { write_count, ..report });
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Stops a copy, and makes its source writable. The target's shards stay read-only, unless their source is gone, or they are empty
    /// and the source was not paused.
    ///
    /// # Errors
    ///
    /// Fails if a shard is unavailable, if the source is being restored, or if the copy has finished and its target's routes still exist.
    /// Also fails if a third keyspace accepts writes to a copy of the same keys.
    pub async fn cancel_keyspace_copy(&self, from: &str, to: &str, route: Option<Bytes>) -> Result {
        let view = self.list().await?;
        // A restored source has no route until its shards have reported it, and must not count as gone.
        if let Some(reason) = unrouted_shards(&view, Some(from)) {
            return Err(Error::failed(format!("the copy cannot be cancelled yet: {reason}")));
        }
        if self.open_orphaned_routes(&view, from, to, route.as_ref()).await? {
            self.connector
                .warn(&format!("the source is gone, so {to} now accepts writes, although its keys may be incomplete or outdated"));
            if select_routes(&view, from, route.as_ref()).is_err() {
                return Ok(());
            }
        }
        let mut run = Run::open(self, &view, from, to, route.as_ref()).await?;
        run.check_source_closed(from, to)?;
        let was_paused = run.sources.iter().any(Shard::is_frozen);
        if run.sources.iter().any(Shard::is_fenced_late) {
            self.connector.warn(&format!("a recovery has rolled {from} back, so it may also lack changes from before the copy's pause"));
        }
        let histories = run.read_source_histories().await?;
        let rollback = histories.describe_rollback(&run.targets, from, to).filter(|_| !run.is_committed());
        if was_paused && rollback.is_some() {
            // Some target shards may have been rolled back to before their claim, and clients may have written to them.
            run.check_target(&histories).await?;
        } else if was_paused && !run.targets.iter().all(Shard::is_importing) {
            let target = if route.is_some() { format!("this route from {to}") } else { to.into() };
            return Err(Error::failed(format!(
                "the copy has finished, and {to} may have newer data; to return to {from} and lose that, remove {target} first. \
                 To keep {to}, repeat the copy with --finish"
            )));
        }
        run.targets.retain(Shard::is_importing);
        run.check_target(&histories).await?;
        self.check_reopened_sources(&view, to, &run.sources, &run.targets).await?;
        if let Some(rollback) = rollback {
            self.connector.warn(&format!("{rollback}. The next copy replaces them"));
        }
        run.claim(&histories).await?;
        // During a pause, clients may be trying the target.
        if was_paused { Ok(()) } else { Ok(update_all(&mut run.targets, Shard::open_if_empty).await?) }
    }

    /// Opens the unfinished routes whose source no longer exists, and returns whether there were any.
    async fn open_orphaned_routes(&self, view: &ClusterView, from: &str, to: &str, route: Option<&Bytes>) -> Result<bool> {
        let mut routes = select_routes(view, to, route).unwrap_or_default();
        routes.retain(|route| !view.is_stale && view.keyspace(from).and_then(|source| source.route(&route.prefix)).is_none());
        let mut shards = Shard::open_all(&self.keyspace(to)?, &routes).await?;
        shards.retain(|shard| shard.fence.state == FenceState::Importing(copy_id(from, to, route)));
        self.check_other_copies(view, to, shards.iter().collect()).await?;
        update_all(&mut shards, |shard| shard.set_state(FenceState::Open)).await?;
        Ok(!shards.is_empty())
    }

    async fn run_copy(&self, run: &mut Run, view: &ClusterView, from: &str, to: &str, options: &CopyOptions) -> Result<CopyReport> {
        self.check_reopened_sources(view, to, &run.sources, &run.targets).await?;
        if run.is_committed() {
            if options.dry_run {
                let closable = run.recovered_sources(view);
                run.sources.retain(|source| !closable.contains_key(&source.name));
                return run.check_source_closed(from, to).map(|()| CopyReport::default());
            }
            Box::pin(self.repair_and_open(run, view, from, to)).await?;
            // The run leaves out the routes with a copy of their own.
            let (copied, mut routes) = (select_routes(view, from, options.route.as_ref())?, select_routes(view, to, None)?);
            routes.retain(|route| copied.iter().any(|source| source.prefix == route.prefix));
            let key_count = shard::count_keys(&Shard::open_all(&run.target, &routes).await?).await?;
            return Ok(CopyReport { key_count, is_finished: true, ..CopyReport::default() });
        }
        run.routes.iter().try_for_each(|route| check_route(view, route, to))?;
        let histories = run.read_source_histories().await?;
        run.check_target(&histories).await?;
        if let Some(rollback) = histories.describe_rollback(&run.targets, from, to) {
            return Err(Error::failed(format!(
                "{rollback}. Run `concur keyspace copy {} --cancel`, which leaves them readable. Then write what you want to keep to \
                 {from}, and repeat the copy",
                run.id
            )));
        }
        if run.targets.iter().any(|target| target.is_importing() && !has_fingerprint(target.fence.token)) {
            self.connector.warn(&format!("{to} has no record of its source, so its keys are replaced even if {from} was created again"));
        }
        if options.dry_run {
            return Ok(CopyReport::default());
        }
        Box::pin(self.record_sources(run, view, to)).await;
        run.claim(&histories).await?;
        let (source, target) = (self.keyspace_admin(from).await?, self.keyspace_admin(to).await?);
        let copy_users = || Box::pin(target.copy_users_from(&source, options.route.as_ref()));
        copy_users().await?;
        let mut mirror = Box::pin(self.copy_and_verify(run, options)).await?;
        let mut pause = None;
        if options.finish {
            let routes = select_routes(&self.list().await?, from, options.route.as_ref())?;
            if !routes.iter().map(|route| &route.shards).eq(run.routes.iter().map(|route| &route.shards)) {
                return Err(Error::failed(format!("the routes of {from} have changed during the copy; run it again")));
            }
            copy_users().await?;
            pause = Some(Box::pin(run.finish(&mut mirror, options)).await?);
        }
        let key_count = shard::count_keys(&run.targets).await?;
        Ok(CopyReport { key_count, leased_count: mirror.leased_count(), is_finished: options.finish, pause, ..CopyReport::default() })
    }

    /// Lets the receipts of each keyspace list the other. One shard stands for its route.
    ///
    /// After a failure, a node records the copy once it sees the fence. It cannot tell when the copy began, so more receipts list it.
    async fn record_sources(&self, run: &Run, view: &ClusterView, to: &str) {
        if view.feature_level < RECEIPT_LEVEL {
            return;
        }

        let first_id = |route: &RouteView| Some(view.namespace(route.shards.first()?)?.id);
        for route in &run.routes {
            let target = view.keyspace(to).and_then(|keyspace| keyspace.route(&route.prefix));
            let Some((id, source)) = target.and_then(first_id).zip(first_id(route)) else { continue };
            let _ = self.send(DirectoryRequest::record_about_backups(BackupRecord::Copy { id, source })).await;
        }
    }

    async fn copy_and_verify(&self, run: &mut Run, options: &CopyOptions) -> Result<Mirror> {
        let prefix = options.route.clone().unwrap_or_default();
        let mut mirror = Mirror::open(run.source.clone(), run.target.clone(), prefix, run.sources.clone()).await?;
        for route in &run.routes {
            let label = &if route.prefix.is_empty() { String::new() } else { format!("route `{}`: ", route.prefix.escape_ascii()) };
            let report = |verb: &'static str| move |count| self.connector.note(&format!("{label}{verb} {count} keys"));
            if mirror.reconcile(&route.prefix, Pass::Copy, &mut run.targets, report("copied")).await? > 0
                && let count @ 1.. = mirror.reconcile(&route.prefix, Pass::Verify, &mut run.targets, report("verified")).await?
            {
                return Err(Error::failed(format!(
                    "the verification found and corrected {count} wrong keys in the target; run the copy again"
                )));
            }
        }
        Ok(mirror)
    }
}

/// One call's view of a copy.
struct Run {
    id: String,
    routes: Vec<RouteView>,
    source: Keyspace,
    target: Keyspace,
    sources: Vec<Shard>,
    targets: Vec<Shard>,
}

impl Run {
    /// Reads the fences of the source's shards, and of those in the target that exist.
    async fn open(admin: &Admin, view: &ClusterView, from: &str, to: &str, route: Option<&Bytes>) -> Result<Self> {
        if from == to {
            return Err(Error::invalid("a keyspace cannot be copied to itself; create another with `concur keyspace create`"));
        }
        if view.is_stale {
            return Err(Error::unreachable("a copy needs the directory's quorum"));
        }
        let id = copy_id(from, to, route);
        let (routes, source, target) = (select_routes(view, from, route)?, admin.keyspace(from)?, admin.keyspace(to)?);
        if routes.iter().filter_map(|route| view.namespace(route.shards.first()?)).any(|shard| !shard.kind.is_empty()) {
            return Err(Error::invalid(format!("the shards of {from} run a custom state machine, whose keys only its program can move")));
        }
        let target_routes = Vec::from_iter(routes.iter().filter_map(|route| view.keyspace(to)?.route(&route.prefix).cloned()));
        let (sources, targets) = (Shard::open_all(&source, &routes).await?, Shard::open_all(&target, &target_routes).await?);
        let mut run = Self { id, routes, source, target, sources, targets };
        if run.is_committed() && route.is_none() {
            // A route that was added or rolled back later has a copy of its own.
            let is_separate = |shard: &&Shard| shard.fence.state == FenceState::Imported(copy_id(from, to, Some(&shard.prefix)));
            let separate = Vec::from_iter(run.targets.iter().filter(is_separate).map(|shard| shard.prefix.clone()));
            run.retain_routes(|prefix| !separate.contains(prefix));
        }

        // The copy of one route takes over what a recovery has left of the whole copy.
        let whole_copy = FenceState::Importing(copy_id(from, to, None));
        let takes_over = route.is_some()
            && run.targets.iter().any(|target| target.fence.state == whole_copy)
            && !run.remaining_routes(from).is_empty()
            && admin.is_whole_copy_committed(view, from, to).await;

        for (shard, is_source) in run.sources.iter().map(|shard| (shard, true)).chain(run.targets.iter().map(|shard| (shard, false))) {
            if let FenceState::Frozen(other) | FenceState::Moved(other) | FenceState::Importing(other) = &shard.fence.state
                && *other != run.id
                && !(takes_over && shard.fence.state == whole_copy)
            {
                return Err(Error::failed(format!(
                    "{} is read-only because of `concur keyspace copy {other}`, which continues only with those arguments",
                    if is_source { from } else { to }
                )));
            }
        }
        Ok(run)
    }

    fn retain_routes(&mut self, is_kept: impl Fn(&Bytes) -> bool) {
        self.routes.retain(|route| is_kept(&route.prefix));
        self.sources.retain(|shard| is_kept(&shard.prefix));
        self.targets.retain(|shard| is_kept(&shard.prefix));
    }

    /// Every other run changes these first, even if it only cancels.
    fn target_tokens(&self) -> Vec<u64> {
        self.targets.iter().map(|shard| shard.fence.token).collect()
    }

    fn is_committed(&self) -> bool {
        self.targets.iter().any(|shard| shard.fence.state == FenceState::Imported(self.id.clone()))
    }

    fn check_source_closed(&self, from: &str, to: &str) -> Result {
        let open = join_namespaces(self.sources.iter().filter(|source| !source.is_frozen()).map(|source| source.name.as_str()));
        if open.is_empty() || !self.is_committed() {
            return Ok(());
        }
        let advice = match self.remaining_routes(from).first() {
            Some(prefix) => describe_remaining_route(from, to, prefix),
            None => "keep both keyspaces. After a restore or a recovery, `concur recover` names the next step".into(),
        };
        Err(Error::failed(format!("the copy has finished, but {from} accepts writes too, in {open}; {advice}")))
    }

    /// Each claim checks this too, but would leave the empty shards of a wrong target read-only.
    async fn check_target(&self, histories: &SourceHistories) -> Result {
        let has_source = |target: &Shard| self.sources.iter().any(|source| histories.may_have_supplied(source, target));
        for route in &self.routes {
            let targets = self.targets.iter().filter(|shard| shard.prefix == route.prefix);
            let unclaimed = Vec::from_iter(targets.filter(|shard| !shard.is_importing() || !has_source(shard)).cloned());
            if shard::count_keys(&unclaimed).await? > 0 {
                return Err(Error::invalid(format!("route `{}`: {}", route.prefix.escape_ascii(), shard::NOT_EMPTY)));
            }
        }
        Ok(())
    }

    async fn claim(&mut self, histories: &SourceHistories) -> Result {
        let random = random_nonzero();
        let claim_target = |shard: Shard| {
            let token = histories.target_token(&shard.prefix, random);
            shard.claim_target(token, FenceState::Importing(self.id.clone()))
        };
        update_all(&mut self.targets, claim_target).await?;
        Ok(update_all(&mut self.sources, |shard| shard.claim_source(random)).await?)
    }

    /// Moves the writes to the target, and returns the length of the pause.
    async fn finish(&mut self, mirror: &mut Mirror, options: &CopyOptions) -> Result<Duration> {
        let check_leases = |mirror: &Mirror| match mirror.leased_count() {
            count @ 1.. if !options.skip_leased => Err(Error::failed(format!(
                "keys with a lease cannot be copied, and the source has {count}; stop the owners of the leases. Or pass --skip-leased, \
                 which leaves those keys out of the target, so that a held lock can get a second holder"
            ))),
            _ => Ok(()),
        };
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            let started_at = Instant::now();
            mirror.catch_up(&mut self.targets).await?;
            if started_at.elapsed() < options.pause_max / 10 {
                break;
            }
        }
        check_leases(mirror)?;
        let (paused_at, mut frozen) = (Instant::now(), self.sources.clone());
        let drain = async {
            update_all(&mut frozen, |shard| shard.set_state(FenceState::Frozen(self.id.clone()))).await?;
            // The counts differ while leases expire.
            while mirror.catch_up(&mut self.targets).await? != shard::count_keys(&self.targets).await? + mirror.leased_count() {}
            check_leases(mirror)
        };
        let too_slow =
            |_| Err(Error::failed("the target did not match the source within --pause-max; see `concur status` and `concur txn list`"));
        if let Err(error) = tokio::time::timeout(options.pause_max, drain).await.unwrap_or_else(too_slow) {
            return Err(error.with_context(match shard::thaw_all(&self.sources).await {
                true => "the copy is not finished, and has ended its pause",
                false => "some shards may stay read-only until the copy is repeated or cancelled",
            }));
        }
        self.sources = frozen;
        self.open_target().await?;
        Ok(paused_at.elapsed())
    }

    async fn open_target(&mut self) -> Result {
        let result = update_all(&mut self.sources, |shard| shard.mark_moved(self.id.clone())).await;
        result.map_err(|error| Error::from(error).with_context("some keys may stay unavailable until the copy is repeated"))?;

        let mark_imported = |target: Shard| {
            let source = self.sources.iter().find(|source| source.prefix == target.prefix);
            target.mark_imported(self.id.clone(), source.and_then(Shard::origin))
        };
        let result = update_all(&mut self.targets, mark_imported).await;
        result.map_err(|error| Error::from(error).with_context("some keys may stay read-only until the copy is repeated"))
    }
}

/// The command's arguments, which identify the copy in the fences.
fn copy_id(from: &str, to: &str, route: Option<&Bytes>) -> String {
    format!("{from} {to}{}", route.map(|prefix| format!(" --route '{}'", prefix.escape_ascii())).unwrap_or_default())
}

fn select_routes(view: &ClusterView, name: &str, prefix: Option<&Bytes>) -> Result<Vec<RouteView>> {
    let keyspace = view.keyspace(name).ok_or_else(|| Error::invalid(format!("there is no keyspace `{name}`")))?;
    let routes = Vec::from_iter(keyspace.routes.iter().filter(|route| prefix.is_none_or(|prefix| route.prefix == prefix)).cloned());
    if routes.is_empty() {
        let prefix = prefix.map(|prefix| format!(" `{}`", prefix.escape_ascii())).unwrap_or_default();
        return Err(Error::invalid(format!("the keyspace {name} has no route{prefix}; see `concur keyspace add-route`")));
    }
    Ok(routes)
}

fn check_route(view: &ClusterView, source: &RouteView, to: &str) -> Result {
    select_routes(view, to, Some(&source.prefix))?.iter().try_for_each(|target| check_regions(view, source, target))
}

/// The target's rule must also imply the source's for regions that are added later.
fn check_regions(view: &ClusterView, source: &RouteView, target: &RouteView) -> Result {
    let jurisdictions = |name: &str| view.regions.iter().find(|region| region.name == name).map_or(&[][..], |region| &region.jurisdictions);
    match &target.regions {
        rule if *rule == source.regions || source.regions == RegionRule::Anywhere => Ok(()),
        RegionRule::Regions(names) if names.iter().all(|name| source.regions.allows(name, jurisdictions(name))) => Ok(()),
        rule => Err(Error::invalid(format!(
            "the route `{}` must stay in {}, but its regions in the target are: {rule}; see `concur keyspace set`",
            source.prefix.escape_ascii(),
            source.regions
        ))),
    }
}
