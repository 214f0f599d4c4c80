//! The write-behind queue passes applied changes to the state engine in small batches, off the reply path.
//!
//! Changes are buffered here and sent to the engine's thread when they reach a size threshold, after [`FLUSH_DELAY`], or before
//! any other command, such as a sync or the barrier of a snapshot. So the delay postpones neither durability nor the log's truncation.
//! Compared with a commit per tick, it saves two thirds of the engine's CPU time below 100 puts per second, and nothing at saturation.
//!
//! While the engine's queue is full the buffer keeps growing. Above [`BUFFERED_BYTES_MAX`] the node rejects client commands until the
//! engine catches up.
//!
//! If the engine has failed, changes are dropped: they remain in memory and in the log.
//!
//! A state machine that reports its full state instead of changes is read only when the engine is idle, and rarely enough that the scan
//! takes a small share of the node's time. At most two copies of its state are queued here.

use crate::ids::is_directory_id;
use bytes::Bytes;
use concur_base::{Change, GroupId, StateMachine, Wire};
use concur_peers::PACKED_FORMAT_LEVEL;
use concur_replica::{FetchedChunk, InstalledSnapshot, Replica, WriteBatch, configuration_of};
use concur_store::engine::{
    EngineCommand, EngineError, EngineEvent, EngineOptions, EngineReader, EngineThread, GroupWrite, RedbEngine, RedbStoredState,
    SubmitError,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The first feature level at which the engine may split large values.
const SPLIT_BODIES_LEVEL: u32 = 6;
/// A group's changes of this size are flushed at once, and those of all groups together at the next tick.
const FLUSH_THRESHOLD_BYTES: usize = 512 << 10;
/// How long smaller changes wait for others to share their transaction.
const FLUSH_DELAY: Duration = Duration::from_secs(1);
/// The interval between syncs that no group requests, as for ticks and renewals. A restart replays them from the log.
const SYNC_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The buffer exceeds this size only if the engine cannot keep up.
const BUFFERED_BYTES_MAX: usize = 128 << 20;
/// After a full-state read, the node waits this multiple of the read's duration before the next one, up to `FULL_READ_BACKOFF_MAX`.
const FULL_READ_BACKOFF_FACTOR: u32 = 20;
const FULL_READ_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The buffered changes of one group.
#[derive(Default)]
struct BufferedChanges {
    changes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    mark: Bytes,
    /// The changes replace the entire state.
    is_full_state: bool,
}

/// The node's single [`WriteBehindQueue`]. All threads share it, so they share its limit and their commands stay in order.
#[derive(Clone)]
pub(crate) struct SharedWriteBehind(Arc<Mutex<WriteBehindQueue>>);

impl SharedWriteBehind {
    pub(crate) fn new(write_behind: WriteBehindQueue) -> Self {
        Self(Arc::new(Mutex::new(write_behind)))
    }

    /// Locks the queue. The lock is never held across an await. A panic while holding it stops the node and leaves only complete commands
    /// in the queue.
    pub(crate) fn lock(&self) -> MutexGuard<'_, WriteBehindQueue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The changes and commands that have not yet been submitted to the engine.
pub(crate) struct WriteBehindQueue {
    engine: EngineThread,
    has_failed: bool,
    has_allowed_split_bodies: bool,
    /// Optional writes are deferred, because disk space is low or the engine's readers are waiting.
    pub(super) defers_maintenance: bool,
    buffered_changes: BTreeMap<GroupId, BufferedChanges>,
    /// When the buffered changes are due.
    flush_at: Option<Instant>,
    /// Commands that did not fit in the engine's queue, in order.
    commands: VecDeque<EngineCommand>,
    has_unsynced_writes: bool,
    /// The next periodic sync must not be omitted.
    pub(super) is_sync_requested: bool,
    next_sync_at: Instant,
    /// Each group's most recent stored state: the one that it started with, or a snapshot whose installation has begun.
    stored_states: BTreeMap<GroupId, RedbStoredState>,
    /// The groups whose snapshot the engine is installing.
    installing_groups: BTreeSet<GroupId>,
    /// For each state machine that reports its full state, the earliest time of the next read.
    next_full_read_at: BTreeMap<GroupId, Instant>,
}

impl WriteBehindQueue {
    /// Starts the engine's thread, and returns the queue and the receiver of engine events.
    pub(crate) fn start(engine: RedbEngine) -> std::io::Result<(Self, mpsc::UnboundedReceiver<EngineEvent>)> {
        let (events, receiver) = mpsc::unbounded_channel();
        let report_event = move |event| {
            if !matches!(event, EngineEvent::Written(..)) {
                let _ = events.send(event);
            }
        };
        let engine = EngineThread::spawn(engine, EngineOptions::default(), report_event)?;
        let (buffered_changes, commands, stored_states, installing_groups, next_full_read_at) = Default::default();
        Ok((
            Self {
                engine,
                has_failed: false,
                has_allowed_split_bodies: false,
                defers_maintenance: false,
                buffered_changes,
                flush_at: None,
                commands,
                has_unsynced_writes: false,
                is_sync_requested: false,
                next_sync_at: Instant::now(),
                stored_states,
                installing_groups,
                next_full_read_at,
            },
            receiver,
        ))
    }

    /// Registers a group's stored state. A group that ran before keeps its entry, which also counts the installs that were aborted.
    pub(crate) fn add_group(&mut self, group: GroupId, stored_state: &RedbStoredState) {
        self.stored_states.entry(group).or_insert_with(|| stored_state.clone()).cache_bytes_max = stored_state.cache_bytes_max.clone();
    }

    /// Stops submitting commands to a failed engine.
    pub(crate) fn mark_engine_failed(&mut self) {
        self.has_failed = true;
        self.buffered_changes.clear();
        self.commands.clear();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Lets the engine check for unused space. The check is skipped if the engine's queue is full.
    pub(crate) fn reclaim_space(&mut self) -> Result<(), EngineError> {
        match (!self.defers_maintenance).then(|| self.engine.submit(EngineCommand::Reclaim)) {
            Some(Err(SubmitError::Failed(error))) => Err(error),
            _ => Ok(()),
        }
    }

    /// Buffers a group's changes.
    pub(crate) fn write(&mut self, group: GroupId, batch: WriteBatch) -> Result<(), EngineError> {
        if self.has_failed {
            return Ok(());
        }
        if batch.is_urgent {
            self.engine.expedite_sync();
        }
        // A node that restarts without the directory's quorum locates its own namespaces in its stored copy.
        self.is_sync_requested |= is_directory_id(group);

        let group_changes = self.buffered_changes.entry(group).or_default();
        if batch.is_full_state {
            // Each unsynced state occupies the file.
            self.is_sync_requested = true;
            *group_changes = BufferedChanges { is_full_state: true, ..BufferedChanges::default() };
        }
        group_changes.bytes +=
            batch.changes.iter().map(|change| change.key.len() + change.value.as_ref().map_or(0, Bytes::len) + 32).sum::<usize>();
        let changes = batch.changes.into_iter().map(|change| (change.key, change.value));
        if group_changes.changes.is_empty() {
            // This reuses the allocation, which is large after a mass deletion.
            group_changes.changes = changes.collect();
        } else {
            group_changes.changes.extend(changes);
        }
        group_changes.mark = batch.mark.to_bytes();
        self.flush_at.get_or_insert_with(|| Instant::now() + FLUSH_DELAY);
        if group_changes.bytes > 2 * BUFFERED_BYTES_MAX {
            // The engine accepts no writes while it verifies its file, but other members keep proposing. Block to bound the buffer.
            self.engine.reader().wait_until_verified()?;
        }
        if batch.is_full_state || group_changes.bytes >= FLUSH_THRESHOLD_BYTES { self.flush() } else { Ok(()) }
    }

    /// Keeps the index in step with changes that were flushed between ticks.
    pub(crate) fn advance_index<M: StateMachine>(&mut self, group: GroupId, replica: &mut Replica<M>) -> Result<(), EngineError> {
        if self.buffered_changes.contains_key(&group) { Ok(()) } else { self.run_maintenance(group, replica).map(drop) }
    }

    /// Reports to the replica whether the engine is still verifying its file. If the engine is keeping up, packs part of its file or
    /// checkpoints part of the index.
    /// Returns whether work may be left for the next tick.
    fn run_maintenance<M: StateMachine>(&mut self, group: GroupId, replica: &mut Replica<M>) -> Result<bool, EngineError> {
        let is_verifying = !self.engine.reader().is_verified();
        replica.set_engine_verifying(is_verifying);
        if self.has_failed || !replica.can_use_packed_format() {
            return Ok(is_verifying);
        }
        if is_verifying || self.defers_maintenance || !self.commands.is_empty() {
            return Ok(true);
        }
        let command = if self.engine.reader().is_packed() {
            let may_split = replica.settings().configuration.level >= SPLIT_BODIES_LEVEL;
            if may_split && !std::mem::replace(&mut self.has_allowed_split_bodies, true) {
                self.enqueue(EngineCommand::AllowSplitBodies)?;
            }

            let batch: Vec<_> = replica.index_changes().into_iter().map(|change| (change.key, change.value)).collect();
            if batch.is_empty() {
                return Ok(false);
            }
            EngineCommand::WriteIndex(group, batch)
        } else if self.engine.queued_bytes() == 0 {
            EngineCommand::Pack
        } else {
            return Ok(true);
        };
        self.has_unsynced_writes = true;
        self.enqueue(command).map(|()| true)
    }

    /// Writes the output that steps do not return: the latest changes and the index. If `now` is given, a state machine that reports its
    /// full state is read only if its backoff has elapsed and the engine is idle. Returns whether work may be left for the next tick.
    pub(crate) fn write_pending_changes<M: StateMachine>(
        &mut self,
        group: GroupId,
        replica: &mut Replica<M>,
        now: Option<Instant>,
    ) -> Result<bool, EngineError> {
        let is_busy = || self.has_failed || !self.commands.is_empty() || self.engine.queued_bytes() > 0;
        let should_defer = replica.reports_full_state()
            && now.is_some_and(|now| self.next_full_read_at.get(&group).is_some_and(|next_read_at| now < *next_read_at) || is_busy());
        let start = Instant::now();
        if !should_defer && let Some(batch) = replica.take_unflushed() {
            let end = Instant::now();
            self.next_full_read_at.insert(group, end + (FULL_READ_BACKOFF_FACTOR * (end - start)).min(FULL_READ_BACKOFF_MAX));
            self.write(group, batch)?;
        }
        Ok(self.run_maintenance(group, replica)? || should_defer)
    }

    /// Passes one chunk of an incoming snapshot to the engine, so that little work remains when the last chunk arrives.
    pub(crate) fn install_chunk<M: StateMachine>(
        &mut self,
        group: GroupId,
        chunk: FetchedChunk,
        replica: &mut Replica<M>,
    ) -> Result<(), EngineError> {
        if chunk.is_first {
            let stored_state = self.stored_states[&group].next_generation();
            replica.attach_staged_snapshot(Arc::new(stored_state.clone()));
            self.stored_states.insert(group, stored_state);
            self.installing_groups.insert(group);
            let level = configuration_of(&chunk.entries.to_vec()).ok().flatten().map_or(0, |configuration| configuration.level);
            self.commands.extend((level >= PACKED_FORMAT_LEVEL).then_some(EngineCommand::Pack));
            self.commands.extend((level >= SPLIT_BODIES_LEVEL).then_some(EngineCommand::AllowSplitBodies));
            self.commands.push_back(EngineCommand::BeginInstall(group));
        }
        self.commands.push_back(EngineCommand::InstallEncoded(group, chunk.entries));
        self.submit_commands()
    }

    /// Discards the installed chunks of a snapshot that the group is no longer fetching.
    pub(crate) fn abort_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        if !self.installing_groups.remove(&group) {
            return Ok(());
        }
        self.commands.push_back(EngineCommand::AbortInstall(group));
        self.submit_commands()
    }

    /// Replaces the state of a group that does not run with an empty one. Installing it drops the old tables without reading them.
    pub(crate) fn erase_group(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.buffered_changes.remove(&group);
        self.stored_states.remove(&group);
        self.next_full_read_at.remove(&group);
        self.commands.extend([EngineCommand::BeginInstall(group), EngineCommand::FinishInstall(group, Bytes::new())]);
        self.submit_commands()
    }

    /// Whether commands are waiting for the engine, so that snapshot fetches should pause.
    pub(crate) fn is_backlogged(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Replaces a group's state with the snapshot whose chunks were installed.
    pub(crate) fn finish_install<M: StateMachine>(
        &mut self,
        group: GroupId,
        install: InstalledSnapshot,
        replica: &mut Replica<M>,
    ) -> Result<(), EngineError> {
        replica.attach_stored_state(Arc::new(self.stored_states[&group].clone()));
        self.installing_groups.remove(&group);
        self.buffered_changes.remove(&group);
        self.commands.push_back(EngineCommand::FinishInstall(group, install.mark.to_bytes()));
        self.submit_commands()
    }

    /// Submits the waiting commands, and the buffered changes if they are old or large enough.
    pub(crate) fn tick(&mut self, now: Instant) -> Result<(), EngineError> {
        let is_due = self.flush_at.is_some_and(|flush_at| now >= flush_at) || self.buffered_bytes() >= FLUSH_THRESHOLD_BYTES;
        if is_due { self.flush() } else { self.submit_commands() }
    }

    /// Submits all buffered changes to the engine. If its queue is full, each tick tries again.
    fn flush(&mut self) -> Result<(), EngineError> {
        self.submit_commands()?;
        if !self.commands.is_empty() {
            self.flush_at = Some(Instant::now());
            return Ok(());
        }
        self.enqueue_buffered();
        self.submit_commands()
    }

    /// Enqueues all buffered changes after the waiting commands.
    fn enqueue_buffered(&mut self) {
        self.flush_at = None;
        for (group, buffered) in std::mem::take(&mut self.buffered_changes) {
            let write = GroupWrite { group, batch: buffered.changes, mark: buffered.mark };
            self.commands.push_back(if buffered.is_full_state { EngineCommand::Replace(write) } else { EngineCommand::Write(write) });
            self.has_unsynced_writes = true;
        }
    }

    /// Requests a sync if the last one was long ago, a group needs it, or disk space is low: only a sync frees the engine's pages.
    pub(crate) fn sync_if_due(&mut self) -> Result<(), EngineError> {
        let is_due = std::mem::take(&mut self.is_sync_requested) || self.defers_maintenance || Instant::now() >= self.next_sync_at;
        if is_due { self.sync() } else { Ok(()) }
    }

    /// Requests a sync if the engine has received changes since the last one.
    pub(crate) fn sync(&mut self) -> Result<(), EngineError> {
        self.flush()?;
        if std::mem::take(&mut self.has_unsynced_writes) {
            self.commands.push_back(EngineCommand::Sync);
            self.next_sync_at = Instant::now() + SYNC_INTERVAL_MAX;
        }
        self.submit_commands()
    }

    /// Writes a group's latest changes, and syncs them without pacing.
    pub(crate) fn sync_urgently<M: StateMachine>(&mut self, group: GroupId, replica: &mut Replica<M>) -> Result<(), EngineError> {
        self.write_pending_changes(group, replica, None)?;
        self.engine.expedite_sync();
        self.enqueue(EngineCommand::Sync)
    }

    /// Enqueues a command after all earlier changes.
    pub(crate) fn enqueue(&mut self, command: EngineCommand) -> Result<(), EngineError> {
        self.enqueue_buffered();
        self.commands.push_back(command);
        self.submit_commands()
    }

    /// A reader of the engine's state; `None` if the engine has failed.
    pub(crate) fn reader(&self) -> Option<Arc<dyn EngineReader>> {
        (!self.has_failed).then(|| self.engine.reader())
    }

    /// Whether the buffer has exceeded its limit, so that new commands should be rejected.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.buffered_bytes() > BUFFERED_BYTES_MAX
    }

    fn buffered_bytes(&self) -> usize {
        self.buffered_changes.values().map(|buffered| buffered.bytes).sum()
    }

    /// Submits the commands that now fit in the engine's queue.
    pub(crate) fn submit_commands(&mut self) -> Result<(), EngineError> {
        if self.has_failed {
            self.commands.clear();
        }
        while let Some(command) = self.commands.pop_front() {
            match self.engine.submit(command) {
                Ok(()) => {}
                Err(SubmitError::QueueFull(command)) => {
                    self.commands.push_front(command);
                    return Ok(());
                }
                Err(SubmitError::Failed(error)) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Returns a replica's entire state as one write batch.
pub(crate) fn full_state_batch<M: StateMachine>(replica: &Replica<M>) -> WriteBatch {
    let changes = replica.snapshot().1.into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
    WriteBatch { changes, mark: replica.mark(), is_urgent: true, is_full_state: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{Epoch, Mark};

    #[test]
    fn only_a_change_of_the_directory_requests_the_next_sync() {
        let dir = concur_testkit::TempDir::new("write-behind");
        let (mut queue, _events) = WriteBehindQueue::start(RedbEngine::open(&dir.join("state"), 1 << 20).unwrap()).unwrap();
        for (group, is_requested) in [(GroupId(7), false), (crate::ids::directory_id(), true)] {
            let changes = vec![Change { key: "k".into(), value: None }];
            queue.write(group, WriteBatch { changes, mark: Mark::start(Epoch(0)), is_urgent: false, is_full_state: false }).unwrap();
            assert_eq!(queue.is_sync_requested, is_requested);
        }
    }
}
