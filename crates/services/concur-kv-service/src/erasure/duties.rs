//! The node's task for the [erasures with a deadline](concur_kv::purge) of the stores that it leads: it purges them when they are due, and
//! reports them to the directory until that has ordered their scrubs.
//!
//! Each step follows from the replicated queue and the directory alone, so a new leader continues wherever the old one stopped. A purge
//! discards history for good, so the leader's clock only tells it when to look, and the cluster's clocks decide.

use super::copy_records::CopyRecorder;
use crate::{StoreHandle, StoreRequestError};
use concur_base::{Epoch, GroupId, Wire};
use concur_directory::{AdminRequest, Command, Directory, ErasureRecord, ErasureReport, PurgeRecord};
use concur_kv::Kv;
use concur_kv::purge::{ErasureCommand, ErasureQueue, ErasureReply, PURGE_LEVEL, QueueStatus, QueuedErasure, Selection};
use concur_node::handle::{ClientId, Level};
use concur_node::{DirectoryHandle, GroupEntry, Groups};
use concur_peers::{CLOCK_TOLERANCE_MS, SAFE_DEFAULTS_LEVEL};
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::{AbortHandle, JoinSet};

/// The longest interval between passes. A change of the directory also starts one.
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// The most erasures in one report.
const REPORTED_ERASURES_MAX: usize = 2048;

/// Runs until the node stops. `timeout` limits each request to a store.
pub async fn maintain_erasures(directory: &DirectoryHandle, groups: &Groups, timeout: Duration) {
    let mut changes = directory.subscribe();
    let mut tasks = JoinSet::new();
    let mut running = BTreeMap::<GroupId, AbortHandle>::new();
    let mut copy_recorder = CopyRecorder::default();
    loop {
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());

        let copy = directory.local_copy();
        for group in groups.all() {
            let is_due = group.service().is_some_and(|store| has_duties(group.id, store, copy.as_deref()));
            if is_due && let Some(store) = ErasureStore::of(&group, directory, timeout) {
                running.entry(group.id).or_insert_with(|| tasks.spawn(store.perform_duties()));
            }
            if let Some(copy) = &copy {
                copy_recorder.check(&group, directory, copy);
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(PASS_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Decides from local state, so that a store without duties stays asleep.
fn has_duties(id: GroupId, store: &StoreHandle, directory: Option<&Directory>) -> bool {
    let state = store.serving_state();
    let is_leader = state.identity().is_some_and(|identity| identity.member == state.leader());
    if !is_leader || state.feature_level() < PURGE_LEVEL {
        return false;
    }

    let (status, history) = (state.erasure_status(), Epoch(state.history()));
    let (queued_number, purged_number) = directory.map_or((0, 0), |directory| directory.reported_erasures(id, history));
    let has_unreported = status.purge_at_ms.is_some() && status.last_number > queued_number;
    // A recovered directory may have lost a purge that it had confirmed.
    let has_lost_purge = purged_number < queued_number && queued_number <= status.purged_number;
    status.has_purged
        || needs_cluster_time(status, state.feature_level())
        || has_unreported
        || has_lost_purge
        || directory.is_some_and(|directory| directory.has_outdated_erasures(id, history))
}

/// Whether this node's clock says that a purge is due, or that an erasure is dated in the future.
fn needs_cluster_time(status: QueueStatus, feature_level: u32) -> bool {
    let now_ms = wall_ms();
    status.purge_at_ms.is_some_and(|time_ms| time_ms <= now_ms) || needs_redating(status, feature_level, now_ms)
}

fn needs_redating(status: QueueStatus, feature_level: u32, now_ms: u64) -> bool {
    feature_level >= SAFE_DEFAULTS_LEVEL && status.latest_ms > now_ms.saturating_add(CLOCK_TOLERANCE_MS)
}

/// Why a request of an [`ErasureStore`] failed, or why its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ErasureError {
    /// The store rejected the request, or did not answer in time.
    #[error(transparent)]
    Request(#[from] StoreRequestError),
    /// The store applied the command, but its reply is malformed.
    #[error("cannot decode the erasure's reply")]
    MalformedReply,
}

/// A store on this node, with the directory to which it reports its erasures.
#[derive(Debug, Clone)]
pub struct ErasureStore {
    id: GroupId,
    handle: StoreHandle,
    directory: DirectoryHandle,
    timeout: Duration,
}

impl ErasureStore {
    /// Returns `None` unless the group is a store.
    pub fn of(group: &GroupEntry, directory: &DirectoryHandle, timeout: Duration) -> Option<Self> {
        Some(Self { id: group.id, handle: group.service::<StoreHandle>()?.clone(), directory: directory.clone(), timeout })
    }

    /// The store's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The store's feature level.
    pub fn feature_level(&self) -> u32 {
        self.handle.serving_state().feature_level()
    }

    /// Commits a command. The store must be at [`PURGE_LEVEL`].
    pub async fn execute(&self, command: &ErasureCommand) -> Result<ErasureReply, ErasureError> {
        let result = self.handle.execute(ClientId::default(), command.encode(), Instant::now() + self.timeout).await;
        ErasureReply::from_bytes(&result?.0).map_err(|_| ErasureError::MalformedReply)
    }

    /// Keeps a purge from ending a backup's cut within `ttl`, as far as the erasures' deadlines allow.
    pub async fn postpone_purge(&self, ttl: Duration) -> Result<(), ErasureError> {
        let duration_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let purge_at_ms = self.handle.serving_state().erasure_status().purge_at_ms;
        let is_due_earlier = purge_at_ms.is_some_and(|time_ms| time_ms < wall_ms().saturating_add(duration_ms));

        if duration_ms > 0 && is_due_earlier && self.feature_level() >= PURGE_LEVEL {
            self.execute(&ErasureCommand::Postpone(duration_ms)).await?;
        }
        Ok(())
    }

    /// Reads the store, and returns the epoch of the read too. A strong read follows every erasure, but not every write of a key.
    pub async fn read<T: Send + 'static>(
        &self,
        level: Level,
        read: impl FnOnce(&Kv) -> T + Send + 'static,
    ) -> Result<(T, Epoch), ErasureError> {
        let (footprint, deadline) = (self.handle.metadata_footprint(), Instant::now() + self.timeout);
        Ok(self.handle.read_with_epoch(level, footprint, deadline, read).await?)
    }

    /// Tells the directory what it lacks. Returns the numbers of the last erasure and the last purge that it then has, or `None` if the
    /// store or the directory is unavailable.
    pub async fn report(&self) -> Option<(u64, u64)> {
        let history = Epoch(self.handle.serving_state().history());
        let copy = self.directory.current_copy().await?;
        let reported = copy.reported_erasures(self.id, history);
        let (mut report, epoch) = self.read(Level::Strong, move |kv| erasure_report(kv.erasure_queue(), history, reported)).await.ok()?;
        if report.queued.is_empty() && report.purge.is_none() && !copy.has_outdated_erasures(self.id, history) {
            return Some(reported);
        }

        if let Some(purge) = &mut report.purge {
            purge.epoch = epoch;
        }
        if !self.directory.report(Command::ReportErasures { id: self.id, report }, PURGE_LEVEL).await {
            return None;
        }
        Some(self.directory.current_copy().await?.reported_erasures(self.id, history))
    }

    /// A later pass repeats what fails.
    async fn perform_duties(self) -> Option<()> {
        let (status, _) = self.read(Level::Strong, |kv| kv.erasure_queue().status()).await.ok()?;
        if needs_cluster_time(status, self.feature_level()) {
            self.follow_schedule(status).await.ok()?;
        }

        // A snapshot with queued erasures may have been restored into a cluster without a directory.
        if !self.directory.exists().await {
            self.directory.request(AdminRequest::Bootstrap, false, Vec::new(), "").await.ok()?;
        }
        let (_, purged_number) = self.report().await?;

        let has_confirmed = move |kv: &Kv| kv.erasure_queue().after(0).next().is_some_and(|first| first.number <= purged_number);
        if self.read(Level::Eventual, has_confirmed).await.ok()?.0 {
            self.execute(&ErasureCommand::Release(purged_number)).await.ok()?;
        }
        Some(())
    }

    /// Corrects the erasures' dates, and purges those that are due.
    async fn follow_schedule(&self, status: QueueStatus) -> Result<(), ErasureError> {
        let time = self.directory.cluster_time().await;
        if needs_redating(status, self.feature_level(), time.latest_ms) {
            self.execute(&ErasureCommand::Redate(time.latest_ms)).await?;
        }

        let (due_number, _) = self.read(Level::Eventual, move |kv| kv.erasure_queue().due_purge(time.earliest_ms)).await?;
        if let Some(number) = due_number {
            self.execute(&ErasureCommand::Purge(number)).await?;
        }
        Ok(())
    }
}

/// The report for a directory that has the erasures and the purges up to these numbers. It lacks the purge's epoch.
pub fn erasure_report(queue: &ErasureQueue, history: Epoch, (queued_number, purged_number): (u64, u64)) -> ErasureReport {
    let status = queue.status();
    let queued = queue.after(queued_number).take(REPORTED_ERASURES_MAX).map(erasure_record).collect();
    let mut report = ErasureReport { history, queued, purge: None };
    if queue.after(queued_number).nth(REPORTED_ERASURES_MAX).is_some() {
        return report;
    }

    let purged = queue.after(purged_number).filter(|erasure| erasure.number <= status.purged_number);
    let (number, erasure) = match purged.clone().next_back() {
        Some(last) => (last.number, last.request.id),
        None if purged_number < queued_number && queued_number <= status.purged_number => (queued_number, 0),
        None => return report,
    };
    report.purge = Some(PurgeRecord {
        number,
        erasure,
        epoch: Epoch::default(),
        scrub_at_ms: purged.clone().map(QueuedErasure::scrub_at_ms).min().unwrap_or(0),
        deadline_ms: purged.map(QueuedErasure::deadline_ms).min().unwrap_or_else(wall_ms),
        last_queued: status.last_number,
        next_deadline_ms: queue.unpurged().map(QueuedErasure::deadline_ms).min(),
    });
    report
}

fn erasure_record(erasure: &QueuedErasure) -> ErasureRecord {
    ErasureRecord {
        number: erasure.number,
        operator: erasure.request.operator.clone(),
        erasure: erasure.request.id,
        key_count: erasure.key_count,
        revision: erasure.revision.0.unsigned_abs(),
        deadline_ms: erasure.deadline_ms(),
        history_only: erasure.request.selection == Selection::HistoryOnly,
        repeats: erasure.request.repeats,
        spared_count: erasure.spared_count,
    }
}

fn wall_ms() -> u64 {
    u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
