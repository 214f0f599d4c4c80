//! The node's write-ahead log. The records of all threads share one frame and one sync.
//!
//! Once the log has grown enough and the engine has stored more than at the last checkpoint, the host replaces a group's records with a
//! checkpoint, so that the earlier log can be truncated. It requests one checkpoint at a time. A checkpoint arrives in order with its
//! group's records, so it replaces exactly the records that it covers.

use super::state::{Host, HostedGroup};
use crate::driver::group::GroupNotice;
use crate::error::NodeError;
use crate::sync_observer::SyncTarget;
use bytes::Bytes;
use concur_core::GroupId;
use concur_store::log::{BLOCK_BYTES, LogError};
use std::time::Instant;

/// An idle group is checkpointed once it prevents the truncation of this many checkpoint intervals of the log.
const IDLE_CHECKPOINT_INTERVALS: u64 = 4;

impl Host {
    pub(super) fn append_record(&mut self, group: GroupId, record: &[u8]) {
        self.hosted_group_mut(group).logged_bytes += record.len() as u64;
        self.resources.log.append(group, record);
    }

    /// Persists the appended records and releases the drivers that wait for them. `has_outgoing` is true if tasks on this thread have data
    /// to send.
    pub(crate) async fn flush_log(&mut self, has_outgoing: bool) -> Result<(), NodeError> {
        if self.resources.log.pending_bytes() > 0 {
            if has_outgoing {
                // Let messages and replies be sent while the disk is busy.
                tokio::task::yield_now().await;
            }
            self.persist_log()?;
        }
        self.needs_flush = false;
        for waiter in self.flush_waiters.drain(..) {
            let _ = waiter.send(());
        }
        Ok(())
    }

    /// Makes the appended records durable and notifies the replicas. If the disk is full, the records stay in the log's buffer.
    pub(super) fn persist_log(&mut self) -> Result<(), NodeError> {
        let resources = &mut self.resources;
        let (frame_bytes, write_start) = (resources.log.pending_bytes(), Instant::now());
        let padding_bytes = (BLOCK_BYTES - frame_bytes % BLOCK_BYTES) as u64;
        match resources.log.write() {
            Ok(_) => {}
            Err(LogError::Full { .. }) => {
                self.set_log_full(true);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let start = Instant::now();
        resources.log.sync()?;
        let elapsed = start.elapsed();
        (resources.sync_observer)(SyncTarget::Log, elapsed);
        self.sync_history.record(frame_bytes, write_start.elapsed());
        self.has_unsynced_erasure = false;
        let mut synced_tickets = std::mem::take(&mut self.unsynced_tickets);
        if let Some(first_group) = synced_tickets.first().and_then(|(id, _)| self.groups.get_mut(id)) {
            // Frames are padded to whole blocks. If padding were not counted, small frames would fill more segments between checkpoints
            // than the log recycles.
            first_group.logged_bytes += padding_bytes;
        }
        synced_tickets.drain(..).for_each(|(group, ticket)| self.notify_group(group, GroupNotice::LogDurable(ticket)));
        self.unsynced_tickets = synced_tickets;
        self.set_log_full(self.resources.log.is_full());
        self.request_due_checkpoint();
        Ok(())
    }

    /// Requests a checkpoint from a group that has logged enough since its last one, or that prevents old segments from being truncated.
    fn request_due_checkpoint(&mut self) {
        let checkpoint_bytes = self.resources.checkpoint_bytes;
        if let Some((id, bytes)) = self.resources.log.take_completed_checkpoint()
            && let Some(group) = self.groups.get_mut(&id)
        {
            tracing::debug!(group = group.name, bytes, "wrote a log checkpoint");
            // Each checkpoint rewrites the retained records, so large checkpoints come less often.
            group.checkpoint_threshold_bytes = checkpoint_bytes.max(2 * bytes);
        }
        let log = &self.resources.log;
        if self.awaited_checkpoint.is_some() || log.is_checkpointing() {
            return;
        }
        let idle_group = log
            .oldest_retaining_group()
            .filter(|(_, position)| log.written_position().0 - position.0 > IDLE_CHECKPOINT_INTERVALS * checkpoint_bytes)
            .map(|(id, _)| id);
        if let Some((&id, records)) = idle_group.and_then(|id| self.stopped_groups.get_key_value(&id)) {
            return self.resources.log.checkpoint_lazily(id, records.clone().into_iter());
        }
        let is_due = |id, group: &HostedGroup| match group.logged_bytes >= group.checkpoint_threshold_bytes {
            true => group.condition.stored_position > group.stored_position_at_checkpoint,
            false => idle_group == Some(id),
        };
        if let Some(id) = self.groups.iter().find_map(|(&id, group)| is_due(id, group).then_some(id)) {
            self.awaited_checkpoint = Some(id);
            self.notify_group(id, GroupNotice::WriteCheckpoint);
        }
    }

    /// Starts replacing a group's records. The log writes the checkpoint incrementally, along with new records.
    pub(crate) fn checkpoint(&mut self, id: GroupId, records: impl Iterator<Item = Bytes> + 'static) {
        self.awaited_checkpoint = None;
        self.resources.log.checkpoint_lazily(id, records);
        let group = self.hosted_group_mut(id);
        (group.logged_bytes, group.stored_position_at_checkpoint) = (0, group.condition.stored_position);
    }
}
