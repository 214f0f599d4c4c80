//! Disk space handling: how a node behaves when the disk fills up, and how it recovers.
//!
//! The disk is full for the log when no spare segment can be created, and for the engine when a write fails for lack of space. In both
//! cases the node rejects commands that need space, releases its reserve, and polls the free space until both can continue.
//!
//! An engine whose write failed this way is *stalled*: it leaves its file unchanged and keeps later changes in memory. The log retains
//! everything that is not durable in that file. Once there is space, the engine copies its state to a new file, which replaces the old one
//! when it is complete. A restart in the meantime uses the old file and the log. The reserve is often large enough for the copy, so a small
//! state becomes durable again immediately, and with it the start of an epoch.

use super::disk_loss::disk_loss_finding;
use super::state::{Host, REWRITE_BACKOFF_MIN};
use crate::driver::group::{GroupNotice, StorageStatus};
use crate::driver::write_behind::WriteBehindQueue;
use crate::error::NodeError;
use crate::handle::DefragmentError;
use concur_directory::finding::{Cause, Finding, Remedy};
use concur_store::engine::{EngineCommand, EngineError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const SLOW_DISK_ERROR: &str = "the disk is too slow for the write load";
const STALLED_DISK_ERROR: &str = "the disk has stalled: a write or sync of the log does not complete";
/// How often the node checks a full disk for free space.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RECLAIM_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after an automatic defragmentation has failed.
const RECLAIM_BACKOFF: Duration = Duration::from_secs(600);
const REWRITE_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// If this much space was freed since the last rewrite attempt, the engine retries without backoff.
const FREED_BYTES_MIN: u64 = 4 << 20;
/// The free space that the engine needs to accept writes again after it ran out.
const ENGINE_FREE_BYTES_MIN: u64 = 24 << 20;
/// The maximum size of the changes held in memory for a stalled engine. Above it the node stops.
const STALLED_BYTES_MAX: usize = 512 << 20;

impl Host {
    /// Counts changes that cannot be written to disk. The node rejects its own clients' writes meanwhile, but still applies other members'
    /// proposals.
    pub(super) fn count_unstored_bytes(&mut self, bytes: usize) {
        // A driver may send this report before it learns that the engine has recovered.
        if self.engine_error.is_some() {
            self.disk_space.stalled_bytes += bytes;
        }
    }

    /// Fails if the unstored changes exceed their limit, or if the engine's file is corrupt.
    pub(super) fn check_engine(&self) -> Result<(), EngineError> {
        self.disk_space.corruption.clone().map_or(Ok(()), Err)?;
        let Some(reason) = self.engine_error.as_ref().filter(|_| self.disk_space.stalled_bytes > STALLED_BYTES_MAX) else { return Ok(()) };
        let message = format!("{reason}, and the limit is {} MiB. Check the disk, then restart this node", STALLED_BYTES_MAX >> 20);
        Err(EngineError { operation: "hold more changes in memory", full: self.disk_space.is_engine_full, message })
    }

    /// Handles a permanent engine failure. The node rejects writes until it is restarted; if the file is corrupt, it stops.
    pub(super) fn handle_engine_failure(&mut self, error: &EngineError) {
        if error.is_damage() {
            self.disk_space.corruption = Some(error.clone());
        }
        if error.is_damage() || self.resources.write_behind.lock().has_failed() {
            return;
        }
        for (group, request) in std::mem::take(&mut self.engine_requests).by_id.into_values() {
            self.fail_engine_request(group, request);
        }
        self.resources.write_behind.lock().mark_engine_failed();
        self.handle_engine_stall(&EngineError { full: false, ..error.clone() });
    }

    /// Handles an engine that cannot make changes durable. The node rejects commands that need space until the engine has a new file or, if
    /// the disk was not full, until it is restarted.
    pub(super) fn handle_engine_stall(&mut self, error: &EngineError) {
        if error.full {
            tracing::error!("{error}; changes remain in memory and in the log, and the state will be rewritten once the disk has space");
            self.engine_error = Some("the state engine is waiting for disk space".into());
            (self.disk_space.rewrite_at, self.disk_space.is_engine_stalled) = (Some(Instant::now()), true);
            self.set_disk_full(self.disk_space.is_log_full, true);
        } else {
            tracing::error!("{error}; writes are rejected but reads are served. Check the disk, then restart this node");
            (self.engine_error, self.disk_space.rewrite_at, self.disk_space.is_engine_stalled) = (Some(error.to_string()), None, false);
        }
        self.publish_storage_status();
    }

    /// Records whether the log lacks the space for another spare segment.
    pub(super) fn set_log_full(&mut self, is_full: bool) {
        self.set_disk_full(is_full, self.disk_space.is_engine_full);
    }

    fn set_disk_full(&mut self, log_full: bool, engine_full: bool) {
        let was_full = self.disk_space.is_full();
        (self.disk_space.is_log_full, self.disk_space.is_engine_full) = (log_full, engine_full);
        if self.disk_space.is_full() == was_full {
            return;
        }
        if was_full {
            tracing::info!("the disk has free space again: all writes are accepted");
        } else {
            tracing::error!(
                directory = %self.resources.data_dir.root().display(),
                "the disk is full: writes that need space are rejected, but reads and deletions are served. Free space on this file system"
            );
            self.disk_space.is_reserve_released = true;
            if let Err(error) = self.resources.data_dir.release_reserve() {
                tracing::error!("{error}");
            }
        }
        self.publish_storage_status();
    }

    /// Notifies the drivers if the storage status has changed.
    pub(super) fn publish_storage_status(&mut self) {
        let is_full = self.disk_space.is_full();
        let is_unusable = is_full || self.engine_error.is_some();
        let is_stalled = self.log_state.is_stalled;
        let is_disk_slow = !is_unusable && (is_stalled || self.resources.write_behind.lock().is_over_limit());
        // Without a disk, the gate refuses writes, with an error after which clients try another node.
        let rejects_growth = (is_unusable || is_disk_slow) && !self.is_disk_lost();
        if is_disk_slow && !is_stalled && !self.published_status.is_disk_slow {
            tracing::warn!("{SLOW_DISK_ERROR}: writes that need space are rejected until it has caught up");
        }
        self.resources.write_behind.lock().defers_maintenance =
            rejects_growth || self.is_disk_lost() || self.disk_space.is_reserve_released || self.engine_requests.is_defragmenting();

        let full = |message: &str| Finding::new(Cause::DiskFull, message).with_advice("free space on it, or delete and compact data");
        let slow = |message: &str| Finding::new(Cause::DiskSlow, message).with_advice("reduce its load, or replace it");
        let disk_error = match () {
            () if self.is_disk_lost() => Some(disk_loss_finding()),
            () if is_full => Some(full("the disk is full")),
            () if is_stalled => Some(slow(STALLED_DISK_ERROR)),
            () => is_disk_slow.then(|| slow(SLOW_DISK_ERROR)),
        };
        let rejection = self.disk_rejection.as_ref().filter(|_| !self.is_disk_lost()).map(|reason| {
            let name = self.resources.peers.local_identity().name.as_str();
            let condition = format!("the newest data of {name} is lost, and it has started empty or with an earlier disk");
            Finding::new(Cause::DiskRejected, reason).with_remedy(Remedy::destructive(&condition, &["member", "replace", name]))
        });
        let errors = [disk_error, self.engine_error.as_deref().map(full), rejection].into_iter().flatten().collect();
        let status = StorageStatus { rejects_growth, is_disk_slow, is_engine_stalled: self.engine_error.is_some(), errors };
        if status != self.published_status {
            self.published_status = status.clone();
            self.notify_all_groups(GroupNotice::StorageStatus(Box::new(status)));
        }
    }

    /// Checks whether a full disk has regained enough space for the log, the engine and the reserve.
    pub(super) fn check_disk_space(&mut self, now: Instant) -> Result<(), NodeError> {
        if now < self.disk_space.next_check_at || self.is_disk_lost() || !(self.disk_space.is_full() || self.disk_space.is_reserve_released)
        {
            return Ok(());
        }
        self.disk_space.next_check_at = now + SPACE_CHECK_INTERVAL;
        let free_bytes = self.resources.data_dir.free_bytes().unwrap_or(0);
        if self
            .disk_space
            .rewrite_at
            .is_some_and(|rewrite_at| now >= rewrite_at || free_bytes > self.disk_space.free_bytes_at_last_rewrite + FREED_BYTES_MIN)
        {
            (self.disk_space.rewrite_at, self.disk_space.free_bytes_at_last_rewrite) = (None, free_bytes);
            self.with_engine(|write_behind| write_behind.enqueue(EngineCommand::Rewrite(free_bytes)));
        }
        let segment_bytes = self.resources.log_writer.log.segment_bytes();
        if self.disk_space.is_log_full && free_bytes >= segment_bytes {
            self.wait_for_log(Duration::MAX)?;
            self.resources.log_writer.log.refill_spares()?;
            self.start_log_sync()?;
        }
        let engine_full = self.disk_space.is_engine_full && (self.engine_error.is_some() || free_bytes < ENGINE_FREE_BYTES_MIN);
        self.set_disk_full(self.resources.log_writer.log.is_full(), engine_full);
        let reserve_bytes = self.resources.reserve_bytes.min(8 * segment_bytes);
        if !self.disk_space.is_full() && free_bytes > reserve_bytes + 2 * segment_bytes {
            self.disk_space.is_reserve_released = !self.resources.data_dir.ensure_reserve(reserve_bytes)?;
        }
        Ok(())
    }

    /// Lets the engine return unused space to the file system, unless the disk is in trouble.
    pub(super) fn reclaim_space(&mut self, now: Instant) {
        if now < self.disk_space.next_reclaim_at {
            return;
        }

        self.disk_space.next_reclaim_at = now + RECLAIM_INTERVAL;
        self.with_engine(WriteBehindQueue::reclaim_space);
    }

    pub(super) fn handle_reclaim_result(&mut self, result: Result<u64, EngineError>) {
        match result {
            Ok(copied_bytes) => tracing::info!(copied_bytes, "defragmented the state file, because half of it was unused"),
            Err(error) => {
                tracing::warn!(
                    "the state file keeps its unused space until a retry in {RECLAIM_BACKOFF:?}: {error}. `etcdctl defrag` needs less free space"
                );
                self.disk_space.next_reclaim_at = Instant::now() + RECLAIM_BACKOFF;
            }
        }
    }

    /// Defragments a stalled engine by rewriting its file without backoff, unless a rewrite is already running.
    pub(super) fn request_immediate_rewrite(&mut self, reply: oneshot::Sender<Result<(), DefragmentError>>) {
        self.disk_space.rewrite_at = self.disk_space.rewrite_at.map(|_| Instant::now());
        self.engine_requests.rewrite_waiters.push(reply);
    }

    /// Handles the result of the engine's attempt to write a new file.
    pub(super) fn handle_rewrite_result(&mut self, result: Result<(), EngineError>) {
        let response = result.clone().map_err(|error| if error.full { DefragmentError::NoSpace } else { DefragmentError::Stopped });
        for reply in self.engine_requests.rewrite_waiters.drain(..) {
            let _ = reply.send(response);
        }
        match result {
            _ if self.resources.write_behind.lock().has_failed() => {}
            Ok(()) => {
                tracing::info!("the state engine's file was rewritten and is complete");
                (self.engine_error, self.disk_space.rewrite_backoff, self.disk_space.stalled_bytes) = (None, REWRITE_BACKOFF_MIN, 0);
                self.disk_space.is_engine_stalled = false;
                self.publish_storage_status();
            }
            Err(error) if error.full => {
                tracing::warn!(
                    "the disk has too little space to rewrite the state engine's file: {error}. Free space on this file system, or delete \
                    data, compact any key-value stores, and restart this node"
                );
                self.disk_space.rewrite_at = Some(Instant::now() + self.disk_space.rewrite_backoff);
                self.disk_space.rewrite_backoff = (2 * self.disk_space.rewrite_backoff).min(REWRITE_BACKOFF_MAX);
            }
            Err(error) => self.handle_engine_stall(&error),
        }
    }
}
