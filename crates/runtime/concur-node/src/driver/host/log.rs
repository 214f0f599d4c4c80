//! The node's write-ahead log. The records of all threads share one frame and one sync.
//!
//! Records that nothing waits for, such as decisions, stay buffered until the next sync, or for a whole tick. That saves Paxos
//! one sync per write of a lone client. The delay is short, because a forced recovery relies on them.
//!
//! A sync runs in the background, so heartbeats continue on a slow disk. A leader whose disk has stopped would then lead forever. So while
//! a single write or sync is *stalled*, the node drops all envelopes in both directions, as in a partition, and reports the cause.
//!
//! Once the log has grown enough and the engine has stored more than at the last checkpoint, the host replaces a group's records with a
//! checkpoint, so that the earlier log can be truncated. It requests one checkpoint at a time. A checkpoint arrives in order with its
//! group's records, so it replaces exactly the records that it covers.

use super::state::{Host, HostedGroup};
use crate::data_dir::sync_observer::SyncTarget;
use crate::driver::group::GroupNotice;
use crate::driver::log_writer::BatchTimes;
use crate::error::NodeError;
use crate::groups::control::StopReply;
use bytes::Bytes;
use concur_base::{GroupId, Pieces, Ticket};
use concur_store::log::{BLOCK_BYTES, LogError};
use std::future::poll_fn;
use std::task::Context;
use std::time::{Duration, Instant};

/// An idle group is checkpointed once it prevents the truncation of this many checkpoint intervals of the log.
const IDLE_CHECKPOINT_INTERVALS: u64 = 4;
/// The search for a due checkpoint visits every group, so it runs this often per checkpoint interval, and not at each sync.
const SEARCHES_PER_INTERVAL: u64 = 64;

/// A driver blocks for this long on a sync, so that the requests that arrive meanwhile form one batch. It does not wait for a slower disk.
const SYNC_WAIT_MAX: Duration = Duration::from_millis(5);
/// If this much is buffered behind a running sync, the drivers wait for it.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// The records that nothing waits for are synced once they reach this size.
const UNAWAITED_BYTES_MAX: usize = 256 << 10;

/// What the host does once the records that were appended so far are durable.
pub(super) enum SyncWaiter {
    Ticket(GroupId, Ticket),
    /// A group has left its driver. It may start again from these records.
    StoppedGroup(GroupId, Vec<Bytes>),
    Erasure(StopReply),
}

/// The progress of the log's syncs.
#[derive(Default)]
pub(in crate::driver) struct LogState {
    /// The waiters of the buffered records, and those of the running sync.
    buffered_waiters: Vec<SyncWaiter>,
    syncing_waiters: Vec<SyncWaiter>,
    /// The size of the records in the running sync; `None` if it has none.
    syncing_bytes: Option<usize>,
    /// The buffered records must be synced without delay.
    is_sync_requested: bool,
    /// Some of them were already buffered at the last tick.
    has_aged_records: bool,
    /// The bytes of the frames since the host last requested a sync of the engine.
    pub(super) bytes_since_engine_sync: u64,
    /// The last sync took too long to wait for.
    is_slow: bool,
    /// The buffered records wait for disk space.
    is_blocked: bool,
    /// The log position from which the groups are next searched for a due checkpoint.
    next_search_position: u64,
    pub(super) is_stalled: bool,
}

impl LogState {
    pub(super) fn has_unsynced_ticket(&self, id: GroupId) -> bool {
        self.buffered_waiters
            .iter()
            .chain(&self.syncing_waiters)
            .any(|waiter| matches!(waiter, SyncWaiter::Ticket(group, _) if *group == id))
    }
}

impl Host {
    pub(super) fn append_record(&mut self, group: GroupId, record: Pieces) {
        self.hosted_group_mut(group).logged_bytes += record.len() as u64;
        self.resources.log_writer.log.append_pieces(group, record);
    }

    pub(super) fn after_sync(&mut self, waiter: SyncWaiter) {
        let may_wait = matches!(waiter, SyncWaiter::Ticket(..)) && self.resources.log_writer.log.pending_bytes() < UNAWAITED_BYTES_MAX;
        self.log_state.buffered_waiters.push(waiter);
        if !may_wait {
            self.request_log_sync();
        }
    }

    /// Called at each tick.
    pub(super) fn sync_aged_records(&mut self) {
        if std::mem::replace(&mut self.log_state.has_aged_records, !self.log_state.buffered_waiters.is_empty()) {
            self.request_log_sync();
        }
    }

    pub(super) fn request_log_sync(&mut self) {
        if !self.log_state.buffered_waiters.is_empty() {
            (self.log_state.is_sync_requested, self.needs_flush) = (true, true);
        }
    }

    /// Starts making the appended records durable, and releases the drivers that wait. `has_outgoing` is true if tasks on this thread have
    /// data to send.
    pub(crate) async fn flush_log(&mut self, has_outgoing: bool) -> Result<(), NodeError> {
        let writer = &self.resources.log_writer;
        if writer.is_busy() && !writer.is_abandoned() && writer.log.pending_bytes() >= BUFFERED_BYTES_MAX {
            let times = poll_fn(|cx| self.resources.log_writer.poll(cx)).await?;
            self.finish_log_sync(times);
        }
        self.needs_flush = false;
        if !self.resources.log_writer.is_busy() {
            if self.resources.log_writer.log.pending_bytes() == 0 {
                let waiters = std::mem::take(&mut self.log_state.buffered_waiters);
                waiters.into_iter().for_each(|waiter| self.release(waiter));
            } else if self.log_state.is_sync_requested || self.log_state.buffered_waiters.is_empty() {
                self.start_log_sync()?;
                if !self.log_state.is_slow {
                    if has_outgoing {
                        // Let messages and replies be sent while the disk is busy.
                        tokio::task::yield_now().await;
                    }
                    self.wait_for_log(SYNC_WAIT_MAX)?;
                }
            }
        }
        for waiter in self.flush_waiters.drain(..) {
            let _ = waiter.send(());
        }
        Ok(())
    }

    /// Writes and syncs the buffered records in the background, unless a sync is running. If the disk is full, they stay in the buffer.
    pub(super) fn start_log_sync(&mut self) -> Result<(), NodeError> {
        let writer = &mut self.resources.log_writer;
        let frame_bytes = writer.log.pending_bytes();
        if writer.is_busy() || (frame_bytes == 0 && !writer.log.is_checkpointing() && !writer.log.is_scrubbing()) {
            return Ok(());
        }
        match writer.log.write() {
            Ok(_) => {
                writer.log.sync()?;
                (self.log_state.syncing_bytes, self.log_state.is_blocked) = (Some(frame_bytes), false);
                (self.log_state.is_sync_requested, self.log_state.has_aged_records) = (false, false);
                self.log_state.bytes_since_engine_sync += frame_bytes.next_multiple_of(BLOCK_BYTES) as u64;
                std::mem::swap(&mut self.log_state.syncing_waiters, &mut self.log_state.buffered_waiters);
            }
            Err(error) => self.handle_log_error(error)?,
        }
        self.resources.log_writer.submit();
        Ok(())
    }

    /// Writes an empty frame after the last records, which shows that they are durable.
    pub(super) fn attest_log(&mut self) -> Result<(), NodeError> {
        if self.resources.log_writer.is_busy() {
            return Ok(());
        }
        self.resources.log_writer.log.disk_mut().free_idle_buffer();
        match self.resources.log_writer.log.attest() {
            Ok(true) => drop(self.resources.log_writer.log.sync()?),
            Ok(false) => {}
            Err(error) => self.handle_log_error(error)?,
        }
        self.resources.log_writer.submit();
        Ok(())
    }

    fn handle_log_error(&mut self, error: LogError) -> Result<(), NodeError> {
        match error {
            LogError::Full { .. } if self.resources.log_writer.log.disk().is_awaiting_spare() => {}
            LogError::Full { .. } => {
                self.set_log_full(true);
                if !std::mem::replace(&mut self.log_state.is_blocked, true) {
                    tracing::error!(
                        "the log has used up its spare segments: this member cannot vote, follow the other members or restart until its \
                        disk has free space"
                    );
                }
                // Only tickets wait for space. The other waiters see the full disk, and fail or forbid a restart.
                for waiter in std::mem::take(&mut self.log_state.buffered_waiters) {
                    match waiter {
                        SyncWaiter::Ticket(..) => self.log_state.buffered_waiters.push(waiter),
                        _ => self.release(waiter),
                    }
                }
            }
            error => return Err(error.into()),
        }
        Ok(())
    }

    /// Returns whether a sync has finished.
    pub(super) fn poll_log(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        Ok(self.resources.log_writer.poll(cx)?.map(|times| self.finish_log_sync(times)).is_ready())
    }

    /// Blocks until the running sync, if any, has finished.
    pub(super) fn wait_for_log(&mut self, timeout: Duration) -> Result<(), NodeError> {
        if let Some(times) = self.resources.log_writer.wait(timeout)? {
            self.finish_log_sync(times);
        }
        Ok(())
    }

    fn finish_log_sync(&mut self, times: BatchTimes) {
        self.check_log_stall(Instant::now());
        if let Some(frame_bytes) = self.log_state.syncing_bytes.take() {
            (self.resources.sync_observer)(SyncTarget::Log, times.sync);
            self.sync_history.record(frame_bytes, times.total);
            self.log_state.is_slow = times.total > SYNC_WAIT_MAX;
            let mut waiters = std::mem::take(&mut self.log_state.syncing_waiters);
            if let Some(SyncWaiter::Ticket(id, _)) = waiters.first()
                && let Some(first_group) = self.groups.get_mut(id)
            {
                // Frames are padded to whole blocks. If padding were not counted, small frames would fill more segments between checkpoints
                // than the log recycles.
                first_group.logged_bytes += (BLOCK_BYTES - frame_bytes % BLOCK_BYTES) as u64;
            }
            waiters.drain(..).for_each(|waiter| self.release(waiter));
            self.log_state.syncing_waiters = waiters;
            self.set_log_full(self.resources.log_writer.log.is_full());
            self.request_due_checkpoint();
        }
        self.finish_scrub_if_complete();
        self.needs_flush |= !self.log_state.buffered_waiters.is_empty();
    }

    fn release(&mut self, waiter: SyncWaiter) {
        match waiter {
            SyncWaiter::Ticket(group, ticket) => self.notify_group(group, GroupNotice::LogDurable(ticket)),
            SyncWaiter::StoppedGroup(group, records) => self.handle_stopped(group, records),
            SyncWaiter::Erasure(reply) => self.finish_erase(reply),
        }
    }

    /// Isolates the node while its disk is stalled, and rejoins afterwards.
    pub(super) fn check_log_stall(&mut self, now: Instant) {
        let writer = &self.resources.log_writer;
        let is_stalled = writer.is_busy() && writer.current_io_time(now) >= self.resources.log_stall_time;
        if std::mem::replace(&mut self.log_state.is_stalled, is_stalled) == is_stalled {
            return;
        }
        if is_stalled {
            tracing::error!(
                directory = %self.resources.data_dir.root().display(),
                "the disk has not completed a write or sync of the log for {:.0?}: this member rejects writes and ignores its peers until it does",
                self.resources.log_stall_time
            );
        } else {
            tracing::info!("the disk responds again");
        }
        self.publish_storage_status();
    }

    /// Requests a checkpoint from a group that has logged enough since its last one, or that prevents old segments from being truncated.
    fn request_due_checkpoint(&mut self) {
        let checkpoint_bytes = self.resources.checkpoint_bytes;
        if let Some((id, bytes)) = self.resources.log_writer.log.take_completed_checkpoint()
            && let Some(group) = self.groups.get_mut(&id)
        {
            tracing::debug!(group = group.name, bytes, "wrote a log checkpoint");
            // Each checkpoint rewrites the retained records, so large checkpoints come less often. The extra half is the longest wait
            // for a sync of the engine.
            group.checkpoint_threshold_bytes = checkpoint_bytes.max(2 * bytes).saturating_mul(3) / 2;
        }
        let log = &self.resources.log_writer.log;
        if self.awaited_checkpoint.is_some() || log.is_checkpointing() {
            return;
        }
        if log.written_position().0 < self.log_state.next_search_position && !log.is_scrubbing() && !log.is_full() {
            return;
        }
        let scrubbed_group = log.group_blocking_scrub();
        let idle_group = log
            .oldest_retaining_group()
            .filter(|(_, position)| log.written_position().0 - position.0 > IDLE_CHECKPOINT_INTERVALS * checkpoint_bytes)
            .map(|(id, _)| id);
        let idle_group = scrubbed_group.or(idle_group);
        if let Some((&id, records)) = idle_group.and_then(|id| self.stopped_groups.get_key_value(&id)) {
            return self.resources.log_writer.log.checkpoint_lazily(id, records.clone().into_iter());
        }
        let is_due = |id, group: &HostedGroup| match group.logged_bytes >= group.checkpoint_threshold_bytes {
            true => group.condition.stored_position > group.stored_position_at_checkpoint,
            false => idle_group == Some(id),
        };
        let scrubbed_group = scrubbed_group.filter(|id| self.groups.contains_key(id));
        if let Some(id) = scrubbed_group.or_else(|| self.groups.iter().find_map(|(&id, group)| is_due(id, group).then_some(id))) {
            self.awaited_checkpoint = Some(id);
            self.notify_group(id, GroupNotice::WriteCheckpoint);
        } else {
            self.log_state.next_search_position = log.written_position().0 + checkpoint_bytes / SEARCHES_PER_INTERVAL;
        }
    }

    /// Makes a group's checkpoint due if it is in the last third of its interval. Call this when the engine has synced the group's state,
    /// because a checkpoint rewrites the commands that came after that.
    pub(super) fn expedite_checkpoint(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id).filter(|group| group.logged_bytes >= group.checkpoint_threshold_bytes / 3 * 2) {
            group.checkpoint_threshold_bytes = group.logged_bytes;
        }
    }

    /// Starts replacing a group's records. The log writes the checkpoint incrementally, along with new records.
    pub(crate) fn checkpoint(&mut self, id: GroupId, records: impl Iterator<Item = Pieces> + 'static) {
        self.awaited_checkpoint = None;
        self.resources.log_writer.log.checkpoint_in_pieces(id, records);
        let group = self.hosted_group_mut(id);
        (group.logged_bytes, group.stored_position_at_checkpoint) = (0, group.condition.stored_position);
    }
}
