//! A scrub replaces the engine's file and all log segments, so that erased data is in no file.
//!
//! It has three phases. First every running group passes its applied changes to the engine. Then the engine copies its state to a new file.
//! Then the log starts a new segment, the host checkpoints every group into it, and the log deletes the older segments. The engine goes
//! first because it needs the most space, and so is the most likely to fail.
//!
//! A scrub must not fill the disk. It starts only with enough headroom, and gives up if the free space shrinks too far.

use super::scrub_state::{Phase, Scrub};
use super::state::Host;
use crate::data_dir::sync_observer::SyncTarget;
use crate::driver::group::GroupNotice;
use crate::error::NodeError;
use crate::groups::control::GroupError;
use crate::groups::serving_gate::DISK_LOST_MESSAGE;
use concur_store::engine::{EngineCommand, EngineError};
use std::time::Instant;

/// A scrub gives up unless this much space is free in addition to one segment.
const FREE_BYTES_MIN: u64 = 16 << 20;

impl Host {
    /// Starts a requested scrub, and advances the running one.
    pub(super) fn advance_scrub(&mut self, is_tick_due: bool) -> Result<(), NodeError> {
        if self.scrubs.running.is_none() && !self.scrubs.requests.is_empty() {
            self.begin_scrub();
        }
        let Some(phase) = self.scrubs.phase() else { return Ok(()) };
        if is_tick_due && let Some(reason) = self.scrub_obstacle(self.scrub_free_bytes_min()) {
            self.fail_scrub(&reason);
            return Ok(());
        }
        let has_log_work = self.resources.log_writer.log.can_advance_scrub() && self.awaited_checkpoint.is_none();
        match phase {
            Phase::FlushingGroups if self.scrubs.unflushed_groups.is_empty() => {
                let (free_bytes, headroom_bytes) = (self.resources.data_dir.free_bytes().unwrap_or(0), self.scrub_headroom_bytes());
                self.scrubs.is_engine_busy = true;
                self.scrubs.set_phase(Phase::RewritingEngine);
                self.with_engine(|write_behind| write_behind.enqueue(EngineCommand::Scrub { free_bytes, headroom_bytes }));
            }
            Phase::ReplacingSegments { .. } if is_tick_due || has_log_work => self.start_log_sync()?,
            _ => {}
        }
        Ok(())
    }

    fn begin_scrub(&mut self) {
        let obstacle = self.scrub_obstacle(self.scrub_headroom_bytes());
        // A late response to a failed scrub must not count for this one.
        if obstacle.is_none() && (self.scrubs.is_engine_busy || !self.scrubs.unflushed_groups.is_empty()) {
            return;
        }
        let replies = std::mem::take(&mut self.scrubs.requests);
        self.scrubs.running = Some(Scrub { replies, phase: Phase::FlushingGroups, started_at: Instant::now() });
        if let Some(reason) = obstacle {
            return self.fail_scrub(&reason);
        }
        self.scrubs.unflushed_groups = self.groups.keys().copied().collect();
        self.scrubs.unflushed_groups.clone().into_iter().for_each(|id| self.notify_group(id, GroupNotice::Flush));
    }

    fn scrub_free_bytes_min(&self) -> u64 {
        FREE_BYTES_MIN + self.resources.log_writer.log.segment_bytes()
    }

    /// The space that a scrub needs besides the engine's new file: for one more spare, and for checkpoints of all the log's records.
    fn scrub_headroom_bytes(&self) -> u64 {
        let log = &self.resources.log_writer.log;
        self.scrub_free_bytes_min() + log.segment_bytes() + log.bytes_in_use()
    }

    /// The reason why a scrub that needs `free_bytes_min` cannot go on.
    fn scrub_obstacle(&self, free_bytes_min: u64) -> Option<String> {
        if self.is_disk_lost() {
            return Some(DISK_LOST_MESSAGE.into());
        }
        let free_bytes = match self.resources.data_dir.free_bytes() {
            Ok(free_bytes) => free_bytes,
            Err(error) => return Some(error.to_string()),
        };
        if free_bytes >= free_bytes_min && !self.disk_space.is_full() && !self.resources.log_writer.log.is_scrub_out_of_space() {
            return self.engine_error.clone();
        }
        let state_bytes = std::fs::metadata(self.resources.data_dir.state_file()).map_or(0, |metadata| metadata.len());
        let needed_bytes = self.scrub_headroom_bytes() + state_bytes * 3 / 2;
        Some(format!("the disk is too full: a scrub needs up to {needed_bytes} bytes, and {free_bytes} are free"))
    }

    pub(super) fn handle_engine_scrubbed(&mut self, result: Result<u64, EngineError>) {
        self.scrubs.is_engine_busy = false;
        match result {
            _ if self.scrubs.phase() != Some(Phase::RewritingEngine) => {}
            Ok(copied_bytes) => {
                self.scrubs.set_phase(Phase::ReplacingSegments { copied_bytes });
                self.resources.log_writer.log.begin_scrub();
            }
            Err(error) => self.fail_scrub(&error.to_string()),
        }
    }

    /// Ends the scrub if the log's batch that has just finished deleted the last old segment.
    pub(super) fn finish_scrub_if_complete(&mut self) {
        let Some(Phase::ReplacingSegments { copied_bytes }) = self.scrubs.phase() else { return };
        let Some(scrub) = self.scrubs.running.take_if(|_| !self.resources.log_writer.log.is_scrubbing()) else { return };
        let elapsed = scrub.started_at.elapsed();
        tracing::info!(elapsed_ms = elapsed.as_millis(), copied_bytes, "scrubbed the state file and the log");
        (self.resources.sync_observer)(SyncTarget::Scrub, elapsed);
        scrub.replies.into_iter().for_each(|reply| drop(reply.send(Ok(()))));
    }

    fn fail_scrub(&mut self, reason: &str) {
        let Some(scrub) = self.scrubs.running.take() else { return };
        tracing::warn!("{}", GroupError::ScrubFailed(reason.into()));
        self.resources.log_writer.log.abort_scrub();
        if self.scrubs.is_engine_busy {
            self.with_engine(|write_behind| write_behind.enqueue(EngineCommand::AbortScrub));
        }
        scrub.replies.into_iter().for_each(|reply| drop(reply.send(Err(GroupError::ScrubFailed(reason.into())))));
    }
}
