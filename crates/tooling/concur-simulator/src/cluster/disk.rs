//! A node's storage. The records of all groups go to one log, with one sync at a time for all pending records. The applied state goes to
//! one engine, off the reply path.

use crate::checkers::ledger::Violation;
use crate::cluster::engine_state::EngineState;
use crate::cluster::events::MachineEvent;
use crate::cluster::local_group::{EngineJob, ReplicaDriver, StateEntries};
use crate::cluster::node::{CrashPoint, LOW_TRAFFIC_CHECKPOINT_FACTOR, Node, Process, SilentWriteFault};
use crate::cluster::trace::StorageEvent;
use crate::cluster::{Cluster, Mode};
use concur_base::{Pieces, StoredState, Ticket};
use concur_replica::{Event as ReplicaEvent, MemberState, Output, Settings, ViewChunk, ViewRequest};
use concur_store::log::{LogError, SECTOR_BYTES};
use std::time::Duration;

/// The delay before retrying a write that found the disk full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest job of a slow engine, in election timeouts.
const SLOW_JOB_ELECTIONS_MAX: u32 = 8;
/// The rate at which a read finds that its view was dropped. It ends with the other faults, or a snapshot of many chunks would never arrive.
const LOST_VIEWS_PER_MILLION: u32 = 20_000;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Starts writing all appended records, unless a write is in progress.
    pub fn write_log(&mut self, node_index: usize) -> Result<(), Violation> {
        let checkpoint_bytes = self.schedule.tuning.checkpoint_bytes;
        let node = &mut self.nodes[node_index];
        let process = node.process.as_mut().expect("only a running process writes its log");
        if process.is_syncing || process.log.pending_bytes() == 0 {
            return Ok(());
        }
        if let Some((group, coverage_name)) = process.group_due_for_checkpoint(checkpoint_bytes) {
            process.begin_checkpoint(group);
            self.coverage.insert(coverage_name);
            if let Some(trace) = &mut self.trace {
                trace.push_storage(self.now, node_index, StorageEvent::Checkpoint, format!("begins a checkpoint of group {group}"));
            }
        }
        let write_start = process.log.written_position().0;
        // A single-sector write cannot tear, so most of these power losses wait for a longer write.
        let may_crash = process.log.pending_bytes() > SECTOR_BYTES || self.rng.chance(150_000 / M::LOG_SPARSENESS);
        let pending_bytes = process.log.pending_bytes();
        let write_result = process.log.write();
        // A silent fault may have hit one part of the write before the next part failed.
        if let Some(SilentWriteFault { fault, start_position: fault_from @ None }) = &mut node.silent_fault
            && process.log.disk().has_silent_fault()
        {
            *fault_from = Some(write_start);
            self.coverage.insert(fault.name());
        }
        match write_result {
            Ok(_) => {}
            Err(LogError::Full { .. }) => {
                self.coverage.insert("log full");
                let boot = node.boot_count;
                self.schedule_after(DISK_FULL_RETRY_DELAY, MachineEvent::RetryWrite { node: node_index, boot });
                return Ok(());
            }
            Err(_) => {
                self.coverage.insert("write failed");
                self.stop_on_disk_error(node_index, "a write failed");
                return Ok(());
            }
        }
        process.write_start = write_start;
        process.is_syncing = true;
        process.drivers.iter_mut().flatten().for_each(|driver| driver.last_syncing = driver.last_appended.take());
        if let Some((CrashPoint::AfterWrite, down_until)) = node.planned_crash.filter(|_| may_crash) {
            node.planned_crash = None;
            node.down_until = down_until;
            self.coverage.insert("power lost between write and sync");
            // A sparse log has so few long writes that chance alone rarely tears one.
            if M::LOG_SPARSENESS > 1 && pending_bytes > SECTOR_BYTES && self.rng.chance(700_000) {
                let mut is_first_sector = true;
                self.with_disk(node_index, |disk| disk.crash(|count| if std::mem::take(&mut is_first_sector) { count - 1 } else { 0 }));
            }
            self.lose_power(node_index);
            return Ok(());
        }
        let (duration_min, duration_max) = self.schedule.tuning.sync;
        let duration = Duration::from_nanos(self.rng.between(duration_min.as_nanos() as u64, duration_max.as_nanos() as u64));
        let (boot, slowdown, stalled_until) = (node.boot_count, node.sync_slowdown, node.stalled_until);
        let at = (self.now + M::sync_duration(self, node_index, pending_bytes, duration * slowdown)).max(stalled_until);
        self.schedule_at(at, MachineEvent::Synced { node: node_index, boot });
        Ok(())
    }

    pub(crate) fn retry_write(&mut self, node: usize) -> Result<(), Violation> {
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        if process.log.refill_spares().is_err() {
            self.stop_on_disk_error(node, "the log failed");
            return Ok(());
        }
        self.write_log(node)
    }

    pub(crate) fn handle_synced(&mut self, node_index: usize, boot: u64) -> Result<(), Violation> {
        let node = &mut self.nodes[node_index];
        if node.stalled_until > self.now {
            let at = node.stalled_until;
            self.schedule_at(at, MachineEvent::Synced { node: node_index, boot });
            return Ok(());
        }
        let process = node.process.as_mut().expect("the process is running");
        if process.log.sync().is_err() {
            self.coverage.insert("sync failed");
            self.stop_on_disk_error(node_index, "a sync failed");
            return Ok(());
        }
        assert!(std::mem::take(&mut process.is_syncing), "a sync was in progress");
        let durable_tickets: Vec<(usize, Ticket)> =
            process.running_drivers().filter_map(|(group, driver)| Some((group, driver.last_syncing?))).collect();
        (node.attested_end, node.synced_end) = (process.write_start, process.log.synced_position().0);
        if node.silent_fault.and_then(|silent_fault| silent_fault.start_position).is_some_and(|from| from < node.attested_end) {
            process.log.disk_mut().commit_silent_faults();
        }
        if let Some((CrashPoint::AfterSync, down_until)) = node.planned_crash {
            node.planned_crash = None;
            node.down_until = down_until;
            self.coverage.insert("power lost between sync and send");
            self.lose_power(node_index);
            return Ok(());
        }
        durable_tickets.iter().try_for_each(|&(group, _)| self.check_ballot(group, node_index))?;
        // Start the next write before releasing the messages that waited for this one, so the disk is never idle.
        self.write_log(node_index)?;
        M::handle_sync(self, node_index);
        for (group, last_ticket) in durable_tickets {
            if let Some(driver) = self.nodes[node_index].driver_mut(group) {
                driver.offer(ReplicaEvent::RecordsDurable(last_ticket));
            }
        }
        self.request_step(node_index)
    }

    /// Checks that a voter's durable ballot never decreases. The ballot is known while all its records are durable.
    fn check_ballot(&mut self, group: usize, node_index: usize) -> Result<(), Violation> {
        let is_durable_voter = |driver: &&ReplicaDriver| driver.last_appended.is_none() && driver.replica.role() == MemberState::Voter;
        let Some(driver) = self.nodes[node_index].driver(group).filter(is_durable_voter) else { return Ok(()) };
        let Settings { config, strategy, .. } = driver.replica.settings();
        // If the protocol has no single ballot, only the epoch is checked.
        let ballot = if strategy.traits.one_ballot { driver.replica.inspect().ballot } else { 0 };
        let durable_ballot = (config.epoch, ballot);
        let Node { groups, has_old_disk, .. } = &mut self.nodes[node_index];
        let previous_ballot = groups[group].durable_ballot;
        groups[group].durable_ballot = previous_ballot.max(durable_ballot);
        if durable_ballot < previous_ballot && !*has_old_disk {
            return Err(Violation::new(
                "persistence",
                format!("r{node_index} had persisted {previous_ballot:?} but is now at {durable_ballot:?}"),
            ));
        }
        Ok(())
    }

    /// Queues a step's state changes for the engine.
    pub(crate) fn queue_engine_write(&mut self, group: usize, node_index: usize, out: &mut Output) {
        let node = &mut self.nodes[node_index];
        let process = node.process.as_mut().expect("only a running process writes to the engine");
        let is_idle = process.engine_queue.is_empty();
        let driver = process.drivers[group].as_mut().expect("only a running replica writes to the engine");
        let install = out.installed_snapshot.take().map(|install| driver.snapshot_chunks.into_write_batch(install));
        if let Some(engine_state) = driver.engine_state.as_mut().filter(|_| install.is_some()) {
            *engine_state = EngineState::new(StateEntries::new(), StateEntries::new(), engine_state.cache_bytes_max());
            driver.replica.attach_stored_state(engine_state.clone());
        }
        let engine_state = driver.engine_state.clone();
        let index_changes = if out.write_batch.is_some() { driver.replica.index_changes() } else { Vec::new() };
        for (replaces_state, batch, index_changes) in [(true, install, Vec::new()), (false, out.write_batch.take(), index_changes)] {
            let Some(batch) = batch else { continue };
            if replaces_state {
                self.coverage.insert("state installed");
            }
            let frontier = batch.mark.frontier;
            let replaces_state = replaces_state || batch.is_full_state;
            let can_merge = process.is_last_job_queued(is_idle) && !replaces_state;
            match process.engine_queue.back_mut().filter(|job| can_merge && !job.replaces_state && job.group == group) {
                Some(job) => {
                    job.changes.extend(batch.changes);
                    job.index_changes.extend(index_changes);
                    job.frontier = frontier;
                }
                None => process.engine_queue.push_back(EngineJob {
                    group,
                    replaces_state,
                    changes: batch.changes,
                    index_changes,
                    frontier,
                    engine_state: engine_state.clone(),
                }),
            }
        }
        if is_idle {
            self.start_engine_job(node_index);
        }
    }

    fn start_engine_job(&mut self, node_index: usize) {
        let node = &self.nodes[node_index];
        if node.process.as_ref().is_none_or(|process| process.engine_queue.is_empty()) {
            return;
        }
        let (duration_min, duration_max) = self.schedule.tuning.engine;
        let (boot, slowdown) = (node.boot_count, node.engine_slowdown);
        let duration = Duration::from_nanos(self.rng.between(duration_min.as_nanos() as u64, duration_max.as_nanos() as u64));
        // A slow engine's job may outlast the fault, but not the timeout of the liveness check.
        let duration = (duration * slowdown).min(duration.max(self.schedule.tuning.election * SLOW_JOB_ELECTIONS_MAX));
        self.schedule_after(duration, MachineEvent::Stored { node: node_index, boot });
    }

    pub(crate) fn handle_stored(&mut self, node_index: usize) -> Result<(), Violation> {
        let process = self.nodes[node_index].process.as_mut().expect("the process is running");
        let Some(job) = process.engine_queue.pop_front() else { return Ok(()) };
        let group = job.group;
        let frontier = self.nodes[node_index].complete_job(job);
        self.start_engine_job(node_index);
        self.offer(group, node_index, ReplicaEvent::StateStored(frontier))
    }

    /// Schedules the reads that a replica requested from its views. A view is a consistent copy of the engine's state, from which a
    /// snapshot is read.
    pub(crate) fn schedule_view_reads(&mut self, group: usize, node_index: usize, requests: &mut Vec<ViewRequest>) {
        for request in requests.drain(..) {
            let (ViewRequest::Open(view) | ViewRequest::Next(view)) = request;
            if request == ViewRequest::Open(view) {
                self.open_view(group, node_index, view);
            }
            let (duration_min, duration_max) = self.schedule.tuning.engine;
            let node = &self.nodes[node_index];
            let (boot, slowdown) = (node.boot_count, node.engine_slowdown);
            let duration = if request == ViewRequest::Open(view) {
                // A view opens once the engine has stored all applied changes.
                let queued_jobs = node.process.as_ref().map_or(0, |process| process.engine_queue.len() as u32);
                Duration::from_nanos(self.rng.between(duration_min.as_nanos() as u64, duration_max.as_nanos() as u64))
                    * (1 + queued_jobs)
                    * slowdown
            } else {
                // Each chunk is prefetched while the previous one is in flight.
                Duration::from_nanos(self.rng.below(duration_min.as_nanos() as u64 + 1)) * slowdown
            };
            self.schedule_after(
                duration.min(self.schedule.tuning.election * SLOW_JOB_ELECTIONS_MAX),
                MachineEvent::ViewRead { group, node: node_index, boot, view },
            );
        }
    }

    fn open_view(&mut self, group: usize, node_index: usize, view: u64) {
        let state = self.applied_state(group, node_index);
        let driver = self.nodes[node_index].driver_mut(group).expect("only a running replica opens a view");
        driver.views.retain(|&view, _| driver.replica.needs_view(view));
        driver.views.insert(view, state.into_iter().collect());
    }

    /// The state that the engine will have once it has stored all of a running replica's applied changes.
    pub fn applied_state(&mut self, group: usize, node_index: usize) -> StateEntries {
        self.flush(group, node_index);
        let Node { groups, process, .. } = &self.nodes[node_index];
        let (mut state, process) = (groups[group].stored_state.clone(), process.as_ref().expect("the process is running"));
        process.engine_queue.iter().filter(|job| job.group == group).for_each(|job| job.clone().apply(&mut state));
        state
    }

    /// Stores all of a replica's applied changes at once.
    pub fn sync_engine(&mut self, group: usize, node: usize) {
        self.flush(group, node);
        let Some(process) = &mut self.nodes[node].process else { return };
        let (own_jobs, other_jobs) = std::mem::take(&mut process.engine_queue).into_iter().partition(|job| job.group == group);
        process.engine_queue = other_jobs;
        for job in own_jobs {
            self.nodes[node].complete_job(job);
        }
    }

    pub(super) fn handle_flush(&mut self, group: usize, node: usize) {
        if self.nodes[node].driver_mut(group).and_then(|driver| driver.flush_at.take_if(|at| *at <= self.now)).is_some() {
            self.flush(group, node);
        }
    }

    fn flush(&mut self, group: usize, node: usize) {
        if let Some(pending_batch) = self.nodes[node].driver_mut(group).and_then(|driver| driver.replica.take_unflushed()) {
            self.queue_engine_write(group, node, &mut Output { write_batch: Some(pending_batch), ..Output::default() });
        }
    }

    /// Completes the read of a view's chunk. Occasionally the engine has dropped the view.
    pub(crate) fn handle_view_read(&mut self, group: usize, node_index: usize, view: u64) -> Result<(), Violation> {
        let bytes_max = self.schedule.tuning.transfer_bytes_max;
        let Some(driver) = self.nodes[node_index].driver_mut(group) else { return Ok(()) };
        if self.rng.chance(LOST_VIEWS_PER_MILLION) && !self.is_healed {
            driver.views.remove(&view);
            self.coverage.insert("view lost");
        }
        let chunk = driver.views.get_mut(&view).map(|remaining| {
            let mut entries = remaining.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
            let Ok(chunk) = ViewChunk::read(&mut entries, bytes_max);
            remaining.drain(..chunk.entries.len());
            chunk
        });
        self.offer(group, node_index, ReplicaEvent::ViewChunkRead(view, chunk))
    }
}

impl Process {
    /// The group that is due for a checkpoint, if the log has grown enough since its last one. The most overdue group goes first, so that
    /// large checkpoints of some groups cannot starve the others. The group that logged most has the shortest interval.
    fn group_due_for_checkpoint(&self, checkpoint_bytes: u64) -> Option<(usize, &'static str)> {
        let log_end = self.log.written_position().0;
        let (busiest_group, _) = self.running_drivers().max_by_key(|(_, driver)| driver.logged_bytes)?;
        let candidates = self.running_drivers().map(|(group, driver)| {
            let interval_factor = if group == busiest_group { 1 } else { LOW_TRAFFIC_CHECKPOINT_FACTOR };
            ((log_end - driver.checkpoint_position) / interval_factor, group)
        });
        let (_, group) = candidates.filter(|&(growth, _)| growth > checkpoint_bytes).max()?;
        Some((group, if group == busiest_group { "log checkpoint" } else { "log checkpoint of a quiet group" }))
    }

    /// Begins a checkpoint of a group.
    fn begin_checkpoint(&mut self, group: usize) {
        let driver = self.drivers[group].as_mut().expect("only a running replica is checkpointed");
        (driver.checkpoint_position, driver.logged_bytes) = (self.log.written_position().0, 0);
        let records: Vec<Pieces> = driver.replica.checkpoint_in_pieces().collect();
        let bytes = records.iter().map(|record| record.len() as u64 + 64).sum();
        driver.checkpoint_bytes_max = driver.checkpoint_bytes_max.max(bytes);
        self.log.checkpoint_in_pieces(driver.replica.settings().config.group, records.into_iter());
    }

    /// Whether the last job in the engine's queue has not begun.
    fn is_last_job_queued(&self, was_idle: bool) -> bool {
        self.engine_queue.len() > usize::from(!was_idle)
    }
}
