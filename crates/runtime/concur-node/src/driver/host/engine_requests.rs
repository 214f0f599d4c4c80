//! Engine events, and requests that wait for the engine: to store all applied changes so that they can be read from it, or to defragment.
//!
//! The engine has its own thread, so neither request blocks the node. Changes applied in the meantime are buffered in `write_behind`; the
//! node rejects commands only when that backlog is very large.

use super::log::SyncWaiter;
use super::state::Host;
use crate::data_dir::sync_observer::SyncTarget;
use crate::driver::group::GroupNotice;
use crate::driver::reports::EngineRequest;
use crate::driver::write_behind::WriteBehindQueue;
use crate::groups::control::GroupError;
use crate::handle::{DefragmentError, SnapshotSource};
use bytes::Bytes;
use concur_base::{GroupId, Mark, Wire};
use concur_store::engine::{EngineCommand, EngineError, EngineEvent};

/// The minimum free space for a defragmentation.
const DEFRAGMENT_FREE_BYTES_MIN: u64 = 8 << 20;
/// The space that a defragmentation's second file leaves for the log, capped at half the free space.
const LOG_HEADROOM_BYTES: u64 = 256 << 20;

impl Host {
    /// Passes a group's request to the engine. If the engine has failed, callers see only a closed channel.
    pub(super) fn submit_engine_request(&mut self, group: GroupId, request: EngineRequest) {
        let id = self.engine_requests.next_id;
        let command = match request {
            EngineRequest::Defragment(_) if self.is_disk_lost() => return,
            // A stalled engine is still readable: it keeps the unwritten changes in memory.
            EngineRequest::Snapshot(..) if self.disk_space.is_engine_stalled => EngineCommand::Barrier(id),
            EngineRequest::Defragment(reply) if self.disk_space.is_engine_stalled => return self.request_immediate_rewrite(reply),
            _ if self.engine_error.is_some() => return self.fail_engine_request(group, request),
            // Defragmentation moves data before it frees any, so the engine would run out of space.
            EngineRequest::Defragment(reply)
                if self.resources.data_dir.free_bytes().is_ok_and(|free_bytes| free_bytes < DEFRAGMENT_FREE_BYTES_MIN) =>
            {
                let _ = reply.send(Err(DefragmentError::NoSpace));
                return;
            }
            EngineRequest::Defragment(reply) if self.engine_requests.is_defragmenting() => {
                return self.engine_requests.defragment_waiters.push(reply);
            }
            EngineRequest::Defragment(_) => EngineCommand::Defragment(
                id,
                self.resources.data_dir.free_bytes().map_or(0, |free_bytes| free_bytes - (free_bytes / 2).min(LOG_HEADROOM_BYTES)),
            ),
            EngineRequest::Snapshot(..)
            | EngineRequest::OpenView(_)
            | EngineRequest::StartGroup
            | EngineRequest::Erase(_)
            | EngineRequest::Barrier(_) => EngineCommand::Barrier(id),
        };
        self.engine_requests.next_id += 1;
        self.engine_requests.by_id.insert(id, (group, request));
        self.publish_storage_status();
        self.with_engine(|write_behind| write_behind.enqueue(command));
    }

    /// Drops a request that the engine will not complete.
    pub(super) fn fail_engine_request(&mut self, group: GroupId, request: EngineRequest) {
        match request {
            EngineRequest::OpenView(view) => self.notify_group(group, GroupNotice::ViewUnavailable(view)),
            EngineRequest::StartGroup => self.fail_start(group, GroupError::StorageUnavailable),
            EngineRequest::Erase(reply) | EngineRequest::Barrier(reply) => drop(reply.send(Err(GroupError::StorageUnavailable))),
            EngineRequest::Snapshot(..) | EngineRequest::Defragment(_) => {}
        }
    }

    fn complete_engine_request(&mut self, id: u64, has_succeeded: bool) {
        let Some((group, request)) = self.engine_requests.by_id.remove(&id) else { return };
        match request {
            EngineRequest::Snapshot(reply, is_caught_up) => {
                if let Some(engine) = self.resources.write_behind.lock().reader() {
                    let _ = reply.send(SnapshotSource { engine, group, caught_up: is_caught_up });
                }
            }
            EngineRequest::Defragment(reply) => {
                // An open snapshot still needs its pages.
                let result = if has_succeeded { Ok(()) } else { Err(DefragmentError::Busy) };
                for reply in self.engine_requests.defragment_waiters.drain(..).chain([reply]) {
                    let _ = reply.send(result);
                }
            }
            EngineRequest::OpenView(view) => self.notify_group(group, GroupNotice::OpenView(view)),
            EngineRequest::StartGroup => self.launch_group(group),
            EngineRequest::Barrier(reply) if self.disk_space.is_engine_stalled => drop(reply.send(Err(GroupError::NoSpace))),
            EngineRequest::Barrier(reply) => drop(reply.send(Ok(()))),
            EngineRequest::Erase(reply) => self.after_sync(SyncWaiter::Erasure(reply)),
        }
    }

    /// Runs `enqueue` on the write-behind queue, and handles any engine failure that it reveals.
    pub(super) fn with_engine(&mut self, enqueue: impl FnOnce(&mut WriteBehindQueue) -> Result<(), EngineError>) {
        let result = enqueue(&mut self.resources.write_behind.lock());
        if let Err(error) = result {
            self.handle_engine_failure(&error);
        }
    }

    pub(super) fn handle_engine_event(&mut self, event: EngineEvent) {
        match event {
            EngineEvent::Durable(group, mark) => {
                if !self.is_disk_lost()
                    && let Err(error) = self.resources.data_dir.mark_state_created()
                {
                    tracing::warn!("{error}; the existence of the state file will be recorded later");
                }
                if let Ok(mark) = Mark::<Bytes>::from_bytes(&mark) {
                    self.notify_group(group, GroupNotice::StateStored(Box::new(mark.frontier)));
                    self.expedite_checkpoint(group);
                }
            }
            EngineEvent::Failed(error) => self.handle_engine_failure(&error),
            EngineEvent::Stalled(error) => self.handle_engine_stall(&error),
            EngineEvent::Rewritten(result) => self.handle_rewrite_result(result),
            EngineEvent::Reclaimed(result) => self.handle_reclaim_result(result),
            EngineEvent::Scrubbed(result) => self.handle_engine_scrubbed(result),
            EngineEvent::Completed(id, has_succeeded) => self.complete_engine_request(id, has_succeeded),
            EngineEvent::Synced(elapsed) => (self.resources.sync_observer)(SyncTarget::Engine, elapsed),
            EngineEvent::Written(..) => {}
        }
    }
}
