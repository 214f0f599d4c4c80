//! The one log of a node: the records of all threads go into one frame and share one sync.
//!
//! Once the engine holds more than at the last checkpoint and the log has grown by enough, the host replaces a group's records by a
//! checkpoint, so that the log before it can be truncated. It asks one group at a time. The checkpoint comes in order with that group's
//! records, so it replaces exactly those that it includes.

use super::state::{Host, HostedGroup};
use crate::node::driver::exchange::Notice;
use crate::node::error::NodeError;
use crate::node::measure::Synced;
use bytes::Bytes;
use concur_core::GroupId;
use concur_store::log::{BLOCK, LogError};
use std::time::Instant;

/// A quiet group gets a checkpoint once it holds back this many checkpoint intervals of the log.
const QUIET_CHECKPOINTS: u64 = 4;

impl Host {
    pub(super) fn append(&mut self, group: GroupId, record: &[u8]) {
        self.group(group).logged_bytes += record.len() as u64;
        self.parts.log.append(group, record);
    }

    /// Persists what was appended, and lets the drivers go on that wait for it. `sent`: tasks of this thread have something to send.
    pub(crate) async fn flush_log(&mut self, sent: bool) -> Result<(), NodeError> {
        if self.parts.log.pending_bytes() > 0 {
            if sent {
                // Messages and replies leave while the disk works.
                tokio::task::yield_now().await;
            }
            self.persist()?;
        }
        self.owes_flush = false;
        for driver in self.flushed.drain(..) {
            let _ = driver.send(());
        }
        Ok(())
    }

    /// Makes what was appended durable, and tells the replicas. On a full disk it stays in the log's buffer.
    pub(super) fn persist(&mut self) -> Result<(), NodeError> {
        let parts = &mut self.parts;
        let padding = (BLOCK - parts.log.pending_bytes() % BLOCK) as u64;
        match parts.log.write() {
            Ok(_) => {}
            Err(LogError::Full { .. }) => {
                self.log_is_full(true);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let began = Instant::now();
        parts.log.sync()?;
        let took = began.elapsed();
        parts.synced.iter().for_each(|measure| measure(Synced::Log, took));
        let mut synced = std::mem::take(&mut self.unsynced);
        if let Some(&(first, _)) = synced.first() {
            // Frames are whole blocks. Uncounted, small ones would fill more segments between two checkpoints than the log uses again.
            self.group(first).logged_bytes += padding;
        }
        synced.drain(..).for_each(|(group, through)| self.notify(group, Notice::Durable(group, through)));
        self.unsynced = synced;
        self.log_is_full(self.parts.log.is_full());
        self.look_at_checkpoints();
        Ok(())
    }

    /// Asks for a checkpoint of a group that logged much since its last one, or that holds old segments back.
    fn look_at_checkpoints(&mut self) {
        let checkpoint_bytes = self.parts.checkpoint_bytes;
        if let Some((id, bytes)) = self.parts.log.take_checkpointed() {
            let group = self.group(id);
            tracing::debug!(group = group.name, bytes, "checkpoint of the log");
            // Each checkpoint rewrites the retained records, so large checkpoints come less often.
            group.checkpoint_at = checkpoint_bytes.max(2 * bytes);
        }
        let log = &self.parts.log;
        if self.awaits_checkpoint || log.is_checkpointing() {
            return;
        }
        let quiet = log.oldest_need().filter(|(_, at)| log.written().0 - at.0 > QUIET_CHECKPOINTS * checkpoint_bytes).map(|(id, _)| id);
        let is_due = |id, group: &HostedGroup| match group.logged_bytes >= group.checkpoint_at {
            true => group.condition.stored_at > group.checkpoint_stored,
            false => quiet == Some(id),
        };
        if let Some(id) = self.groups.iter().find_map(|(&id, group)| is_due(id, group).then_some(id)) {
            self.awaits_checkpoint = true;
            self.notify(id, Notice::Checkpoint(id));
        }
    }

    /// Begins to replace the records of a group. The log writes the checkpoint along with new records.
    pub(crate) fn checkpoint(&mut self, id: GroupId, records: impl Iterator<Item = Bytes> + 'static) {
        self.awaits_checkpoint = false;
        self.parts.log.checkpoint_lazily(id, records);
        let group = self.group(id);
        (group.logged_bytes, group.checkpoint_stored) = (0, group.condition.stored_at);
    }
}
