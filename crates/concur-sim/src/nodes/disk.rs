//! A node's storage. The records of all groups go to one log, with one sync at a time for all pending records. The applied state goes to
//! one engine, off the reply path.

use crate::checkers::ledger::Violation;
use crate::nodes::group_id;
use crate::world::World;
use crate::world::engine_state::EngineState;
use crate::world::events::Event;
use crate::world::local_group::{EngineJob, StateEntries};
use crate::world::node::{CrashPoint, Node, Process, QUIET_CHECKPOINTS, SilentWriteFault};
use concur_core::{StoredState, Ticket};
use concur_replica::{Event as ReplicaEvent, MemberState, Output, Settings, ViewPart, ViewRequest};
use concur_store::log::{LogError, SECTOR_BYTES};
use std::time::Duration;

/// The delay before retrying a write that found the disk full.
const DISK_FULL_RETRY: Duration = Duration::from_millis(100);
/// The longest job of a slow engine, in election timeouts.
const SLOW_ELECTIONS_MAX: u32 = 8;
/// The rate at which a read finds that its view was dropped.
const LOST_VIEWS_PER_MILLION: u32 = 20_000;

impl World<'_> {
    /// Starts writing all appended records, unless a write is in progress.
    pub(crate) fn write_log(&mut self, index: usize) -> Result<(), Violation> {
        let checkpoint_bytes = self.schedule.tuning.checkpoint_bytes;
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running process writes");
        if process.syncing || process.log.pending_bytes() == 0 {
            return Ok(());
        }
        if let Some((group, coverage_name)) = process.checkpoint_due(checkpoint_bytes) {
            process.checkpoint(group);
            self.covered.insert(coverage_name);
        }
        let from = process.log.written().0;
        // A single-sector write cannot tear, so most of these power losses wait for a longer write.
        let may_crash = process.log.pending_bytes() > SECTOR_BYTES || self.rng.chance(150_000);
        let written = process.log.write();
        // A silent fault may have hit one part of the write before the next part failed.
        if let Some(SilentWriteFault { fault, from: fault_from @ None }) = &mut node.silent_fault
            && process.log.disk().has_silent_fault()
        {
            *fault_from = Some(from);
            self.covered.insert(fault.name());
        }
        match written {
            Ok(_) => {}
            Err(LogError::Full { .. }) => {
                self.covered.insert("log full");
                let boot = node.boot;
                self.schedule_after(DISK_FULL_RETRY, Event::RetryWrite { node: index, boot });
                return Ok(());
            }
            Err(_) => {
                self.covered.insert("write failed");
                self.stop_on_disk_error(index, "a write failed");
                return Ok(());
            }
        }
        process.writing_from = from;
        process.syncing = true;
        process.replicas.iter_mut().flatten().for_each(|running| running.syncing = running.appended);
        if let Some((CrashPoint::Written, until)) = node.crash_at.filter(|_| may_crash) {
            node.crash_at = None;
            node.down_until = until;
            self.covered.insert("power lost between write and sync");
            self.lose_power(index);
            return Ok(());
        }
        let (least, most) = self.schedule.tuning.sync;
        let duration = Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64));
        let (boot, factor, stalled) = (node.boot, node.sync_factor, node.stalled_until);
        let at = (self.now + duration * factor).max(stalled);
        self.schedule_at(at, Event::Synced { node: index, boot });
        Ok(())
    }

    pub(crate) fn retry_write(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        if process.log.refill_spares().is_err() {
            self.stop_on_disk_error(node, "the log failed");
            return Ok(());
        }
        self.write_log(node)
    }

    pub(crate) fn handle_synced(&mut self, index: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(index, boot) {
            return Ok(());
        }
        let node = &mut self.nodes[index];
        if node.stalled_until > self.now {
            let at = node.stalled_until;
            self.schedule_at(at, Event::Synced { node: index, boot });
            return Ok(());
        }
        let process = node.process.as_mut().expect("the process is running");
        if process.log.sync().is_err() {
            self.covered.insert("sync failed");
            self.stop_on_disk_error(index, "a sync failed");
            return Ok(());
        }
        assert!(std::mem::take(&mut process.syncing), "a sync was in progress");
        let durable: Vec<(usize, Ticket)> = process.running().map(|(group, running)| (group, running.syncing)).collect();
        (node.attested, node.synced) = (process.writing_from, process.log.synced().0);
        if node.silent_fault.and_then(|silent_fault| silent_fault.from).is_some_and(|from| from < node.attested) {
            process.log.disk_mut().commit_silent_faults();
        }
        if let Some((CrashPoint::Synced, until)) = node.crash_at {
            node.crash_at = None;
            node.down_until = until;
            self.covered.insert("power lost between sync and send");
            self.lose_power(index);
            return Ok(());
        }
        if process.log.pending_bytes() == 0 {
            (0..self.groups.len()).try_for_each(|group| self.check_ballot(group, index))?;
        }
        // Start the next write before releasing the messages that waited for this one, so the disk is never idle.
        self.write_log(index)?;
        self.chase_synced(index);
        for (group, through) in durable {
            if let Some(running) = self.nodes[index].running_mut(group) {
                running.offer(ReplicaEvent::Durable(through));
            }
        }
        self.request_step(index)
    }

    /// Checks that a voter's durable ballot never decreases. Called when all its records are durable.
    fn check_ballot(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let Some(running) = self.nodes[index].running(group).filter(|running| running.replica.role() == MemberState::Voter) else {
            return Ok(());
        };
        let Settings { config, strategy, .. } = running.replica.settings();
        // If the protocol has no single ballot, only the epoch is checked.
        let ballot = if strategy.traits.one_ballot { running.replica.inspect().ballot } else { 0 };
        let durable = (config.epoch, ballot);
        let Node { groups, has_old_disk, .. } = &mut self.nodes[index];
        let before = groups[group].ballot;
        groups[group].ballot = before.max(durable);
        if durable < before && !*has_old_disk {
            return Err(Violation::new("persistence", format!("r{index} had persisted {before:?} but is now at {durable:?}")));
        }
        Ok(())
    }

    /// Queues a step's state changes for the engine.
    pub(crate) fn queue_engine_write(&mut self, group: usize, index: usize, out: &mut Output) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running process stores");
        let idle = process.engine_queue.is_empty();
        let running = process.replicas[group].as_mut().expect("only a running replica stores");
        let install = out.install.take().map(|install| running.snapshot_parts.install(install));
        if let Some(stored) = running.stored.as_mut().filter(|_| install.is_some()) {
            *stored = EngineState::new(StateEntries::new(), StateEntries::new(), stored.cache_bytes_max());
            running.replica.attach_stored_state(stored.clone());
        }
        let stored = running.stored.clone();
        let index_changes = if out.write_batch.is_some() { running.replica.index_changes() } else { Vec::new() };
        for (replace, batch, index_changes) in [(true, install, Vec::new()), (false, out.write_batch.take(), index_changes)] {
            let Some(batch) = batch else { continue };
            if replace {
                self.covered.insert("state installed");
            }
            let frontier = batch.mark.frontier;
            let replace = replace || batch.is_full_state;
            let queued = process.is_last_job_queued(idle) && !replace;
            match process.engine_queue.back_mut().filter(|job| queued && !job.replace && job.group == group) {
                Some(job) => {
                    job.changes.extend(batch.changes);
                    job.index_changes.extend(index_changes);
                    job.frontier = frontier;
                }
                None => process.engine_queue.push_back(EngineJob {
                    group,
                    replace,
                    changes: batch.changes,
                    index_changes,
                    frontier,
                    stored: stored.clone(),
                }),
            }
        }
        if idle {
            self.start_engine(index);
        }
    }

    fn start_engine(&mut self, index: usize) {
        let node = &self.nodes[index];
        if node.process.as_ref().is_none_or(|process| process.engine_queue.is_empty()) {
            return;
        }
        let (least, most) = self.schedule.tuning.engine;
        let (boot, factor) = (node.boot, node.engine_factor);
        let duration = Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64));
        // A slow engine's job may outlast the fault, but not the timeout of the liveness check.
        let duration = (duration * factor).min(duration.max(self.schedule.tuning.election * SLOW_ELECTIONS_MAX));
        self.schedule_after(duration, Event::Stored { node: index, boot });
    }

    pub(crate) fn handle_stored(&mut self, index: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(index, boot) {
            return Ok(());
        }
        let process = self.nodes[index].process.as_mut().expect("the process is running");
        let Some(job) = process.engine_queue.pop_front() else { return Ok(()) };
        let group = job.group;
        let frontier = self.nodes[index].complete_job(job);
        self.start_engine(index);
        self.offer(group, index, ReplicaEvent::Stored(frontier))
    }

    /// Schedules the reads of engine views that a replica requested.
    pub(crate) fn schedule_view_reads(&mut self, group: usize, index: usize, requests: &mut Vec<ViewRequest>) {
        for request in requests.drain(..) {
            let (ViewRequest::Open(view) | ViewRequest::Next(view)) = request;
            if request == ViewRequest::Open(view) {
                self.open_view(group, index, view);
            }
            let (least, most) = self.schedule.tuning.engine;
            let node = &self.nodes[index];
            let (boot, factor) = (node.boot, node.engine_factor);
            let duration = if request == ViewRequest::Open(view) {
                // A view opens once the engine has stored all applied changes.
                let queued = node.process.as_ref().map_or(0, |process| process.engine_queue.len() as u32);
                Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64)) * (1 + queued) * factor
            } else {
                // Each part is prefetched while the previous one is in flight.
                Duration::from_nanos(self.rng.below(least.as_nanos() as u64 + 1)) * factor
            };
            self.schedule_after(
                duration.min(self.schedule.tuning.election * SLOW_ELECTIONS_MAX),
                Event::ViewRead { group, node: index, boot, view },
            );
        }
    }

    /// Opens a view of the state that the engine will have once it has stored all applied changes.
    fn open_view(&mut self, group: usize, index: usize, view: u64) {
        let running = self.nodes[index].running_mut(group).expect("only a running replica reads");
        running.views.retain(|&view, _| running.replica.needs_view(view));
        if let Some(pending_batch) = running.replica.take_unflushed() {
            self.queue_engine_write(group, index, &mut Output { write_batch: Some(pending_batch), ..Output::default() });
        }
        let Node { groups, process, .. } = &mut self.nodes[index];
        let (mut state, process) = (groups[group].stored_state.clone(), process.as_mut().expect("the process is running"));
        process.engine_queue.iter().filter(|job| job.group == group).for_each(|job| job.clone().apply(&mut state));
        let running = process.replicas[group].as_mut().expect("the process is running");
        running.views.insert(view, state.into_iter().collect());
    }

    /// Completes the read of a view's part. Occasionally the engine has dropped the view.
    pub(crate) fn handle_view_read(&mut self, group: usize, index: usize, boot: u64, view: u64) -> Result<(), Violation> {
        if !self.is_running(index, boot) {
            return Ok(());
        }
        let bytes_max = self.schedule.tuning.transfer_bytes_max;
        let running = self.nodes[index].running_mut(group).expect("the process is running");
        if self.rng.chance(LOST_VIEWS_PER_MILLION) {
            running.views.remove(&view);
            self.covered.insert("view lost");
        }
        let part = running.views.get_mut(&view).map(|remaining| {
            let mut entries = remaining.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
            let Ok(part) = ViewPart::read(&mut entries, bytes_max);
            remaining.drain(..part.entries.len());
            part
        });
        self.offer(group, index, ReplicaEvent::View(view, part))
    }
}

impl Process {
    /// The group that is due for a checkpoint, if the log has grown enough since its last one. The most overdue group goes first, so that
    /// large checkpoints of some groups cannot starve the others. The group that logged most has the shortest interval.
    fn checkpoint_due(&self, checkpoint_bytes: u64) -> Option<(usize, &'static str)> {
        let written = self.log.written().0;
        let (busiest, _) = self.running().max_by_key(|(_, running)| running.logged_bytes)?;
        let candidates = self.running().map(|(group, running)| {
            let interval_factor = if group == busiest { 1 } else { QUIET_CHECKPOINTS };
            ((written - running.checkpoint_at) / interval_factor, group)
        });
        let (_, group) = candidates.filter(|&(growth, _)| growth > checkpoint_bytes).max()?;
        Some((group, if group == busiest { "log checkpoint" } else { "log checkpoint of a quiet group" }))
    }

    /// Begins a checkpoint of a group.
    fn checkpoint(&mut self, group: usize) {
        let running = self.replicas[group].as_mut().expect("only a running replica is checkpointed");
        (running.checkpoint_at, running.logged_bytes) = (self.log.written().0, 0);
        let records = running.replica.checkpoint();
        let bytes = records.iter().map(|record| record.len() as u64 + 64).sum();
        let [_, last, next] = running.checkpoints_bytes;
        running.checkpoints_bytes = [last, next, bytes];
        self.log.checkpoint(group_id(group), records);
    }

    /// Whether the last job in the engine's queue has not begun.
    fn is_last_job_queued(&self, was_idle: bool) -> bool {
        self.engine_queue.len() > usize::from(!was_idle)
    }
}
