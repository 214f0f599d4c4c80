//! A step of a node: it offers events to its replicas, steps those that have work, and performs their output. The mode sees every step.

use crate::checkers::ledger::Violation;
use crate::cluster::events::MachineEvent;
use crate::cluster::node::{Node, Process};
use crate::cluster::{Cluster, Mode};
use concur_base::Pieces;
use concur_replica::{Event as ReplicaEvent, OutgoingMessage, Output};
use std::time::Duration;

/// The time from a queued input to the step that handles it.
const INPUT_DELAY: Duration = Duration::from_micros(100);

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Offers an event to a group's replica.
    pub(crate) fn offer(&mut self, group: usize, node_index: usize, event: ReplicaEvent) -> Result<(), Violation> {
        let Some(driver) = self.nodes[node_index].driver_mut(group) else { return Ok(()) };
        driver.offer(event);
        self.request_step(node_index)
    }

    /// Like `offer`, but the step is a later event. So the caller may be in a step itself, and its process does not end under it.
    pub fn queue_input(&mut self, group: usize, node: usize, event: ReplicaEvent) {
        let Some(driver) = self.nodes[node].driver_mut(group) else { return };
        driver.offer(event);
        self.queue_step(node);
    }

    pub fn queue_step(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.next_step_at.is_none()) else { return };
        let at = *process.next_step_at.insert(process.busy_until.max(self.now + INPUT_DELAY));
        self.schedule_at(at, MachineEvent::Step { node, boot: self.nodes[node].boot_count });
    }

    /// Steps a machine's replicas as soon as its CPU is free.
    pub(crate) fn request_step(&mut self, node_index: usize) -> Result<(), Violation> {
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };
        if process.next_step_at.is_some() {
            return Ok(());
        }
        if process.busy_until <= self.now {
            return self.step(node_index);
        }
        let at = process.busy_until;
        process.next_step_at = Some(at);
        let boot = self.nodes[node_index].boot_count;
        self.schedule_at(at, MachineEvent::Step { node: node_index, boot });
        Ok(())
    }

    pub(crate) fn handle_wake(&mut self, node: usize) -> Result<(), Violation> {
        let now = self.now;
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        if process.wake_at.is_none_or(|at| at > now) {
            return Ok(()); // An earlier step rescheduled the wake-up.
        }
        process.wake_at = None;
        self.request_step(node)
    }

    pub(super) fn step(&mut self, node_index: usize) -> Result<(), Violation> {
        let (local_time, wall_ms) = (self.nodes[node_index].clock.read(self.now), self.wall_ms(node_index));
        let process = self.nodes[node_index].process.as_mut().expect("only a running process steps");
        process.next_step_at = None;
        assert!(process.last_step_at <= local_time, "the monotonic clock of r{node_index} went backwards");
        process.last_step_at = local_time;
        let process_pause = process.cpu.recent_pause(self.now);
        // A timer that was set before the clock's rate changed may find no replica due. In that case all replicas step.
        let is_none_due = !process.running_drivers().any(|(_, driver)| driver.is_due(local_time));
        for group in 0..self.nodes[node_index].groups.len() {
            let Some(driver) = self.nodes[node_index].driver_mut(group).filter(|driver| is_none_due || driver.is_due(local_time)) else {
                continue;
            };
            let mut out = std::mem::take(&mut self.step_output);
            out.clear();
            out.accepts_pieces = M::ACCEPTS_PIECES && self.schedule.accepts_pieces();
            driver.replica.set_process_pause(process_pause);
            let (run, one_way) = (&self.run, &self.schedule.network.one_way[node_index]);
            driver.replica.offer_round_trips(|id| run.machine_of(group, node_index, id).map(|peer| one_way[peer] * 2).unwrap_or_default());
            if let Some(trace) = &mut self.trace {
                trace.active_node = Some(node_index);
            }
            driver.step(local_time, wall_ms, &mut out);
            if let Some(trace) = &mut self.trace {
                trace.active_node = None;
            }
            super::pulses::check_reads_after_sleep(driver, local_time, &out)
                .map_err(|violation| M::locate(self, group, node_index, violation))?;
            self.perform_output(group, node_index, &mut out)?;
            self.step_output = out;
        }
        self.finish_step(node_index)
    }

    /// Performs the output of a replica's step. Its records are only appended here, and written later for all groups at once.
    pub(crate) fn perform_output(&mut self, group: usize, node_index: usize, out: &mut Output) -> Result<(), Violation> {
        self.record_step(group, node_index, out);
        M::check_step(self, group, node_index, out).map_err(|violation| M::locate(self, group, node_index, violation))?;
        self.check_digests(group, node_index).map_err(|violation| M::locate(self, group, node_index, violation))?;
        self.check_sleep(group, node_index, out).map_err(|violation| M::locate(self, group, node_index, violation))?;
        if !out.send_tails.is_empty() || !out.record_tails.is_empty() {
            self.coverage.insert("large value shared in pieces");
        }
        for (outgoing, tail, _) in out.drain_sends() {
            // The receiver reads the pieces from its socket as one buffer.
            let bytes = Pieces { head: outgoing.bytes, tail }.into_bytes();
            M::send(self, group, node_index, OutgoingMessage { bytes, ..outgoing });
        }
        let Node { process, groups, .. } = &mut self.nodes[node_index];
        let Process { log, drivers, engine_queue, .. } = &mut **process.as_mut().expect("only a running process steps");
        let driver = drivers[group].as_mut().expect("only a running replica steps");
        groups[group].measured_skip = driver.replica.measured_skip();
        if !out.records.is_empty() {
            driver.last_appended = Some(out.last_ticket);
        }
        out.snapshot_chunks.drain(..).for_each(|chunk| driver.snapshot_chunks.add(chunk));
        for record in out.drain_records() {
            driver.logged_bytes += record.len() as u64;
            log.append_pieces(self.run.group_id(group), record);
        }
        if let Some((min_ms, max_ms)) = M::FLUSH_DELAY_MS {
            if out.has_state_changed && driver.flush_at.is_none() {
                let at = (self.now + Duration::from_millis(self.rng.between(min_ms, max_ms))).max(groups[group].unflushed_until);
                self.queue.push(*driver.flush_at.insert(at), MachineEvent::Flush { group, node: node_index }.into());
            }
        } else if out.write_batch.is_none() && engine_queue.iter().all(|job| job.group != group) {
            out.write_batch = driver.replica.take_unflushed();
        }
        if out.installed_snapshot.is_some() || out.write_batch.is_some() {
            self.queue_engine_write(group, node_index, out);
        }
        self.schedule_view_reads(group, node_index, &mut out.view_requests);
        M::take_replies(self, group, node_index, out).map_err(|violation| M::locate(self, group, node_index, violation))
    }

    /// Checks that a replica's comparison of digests has found no difference, which no fault of a run may cause.
    fn check_digests(&self, group: usize, node_index: usize) -> Result<(), Violation> {
        let divergence = self.nodes[node_index].driver(group).map(|driver| driver.replica.divergence()).unwrap_or_default();
        let members = divergence.diverged_members.union(divergence.disputed_members);
        if members.is_empty() {
            Ok(())
        } else {
            Err(Violation::new("state", format!("r{node_index} found that the digests of {members:?} differ")))
        }
    }

    /// Writes the records of a machine's replicas, and marks its CPU as busy for the duration of their steps.
    pub(crate) fn finish_step(&mut self, node_index: usize) -> Result<(), Violation> {
        self.write_log(node_index)?;
        let step_max = self.schedule.tuning.step_max.as_nanos() as u64;
        let duration = if step_max == 0 { 0 } else { self.rng.below(step_max) };
        if let Some(process) = &mut self.nodes[node_index].process {
            let duration = Duration::from_nanos(duration) + std::mem::take(&mut process.step_cost);
            process.busy_until = (self.now + duration).max(process.cpu.paused_until);
            self.schedule_wake(node_index);
        }
        Ok(())
    }

    /// Schedules the next wake-up.
    pub(crate) fn schedule_wake(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else { return };
        let Some(local_wake_at) = process.running_drivers().map(|(_, driver)| driver.wake_at()).min() else { return };
        let at = node.clock.world_time_at(local_wake_at).max(process.busy_until).max(self.now + Duration::from_nanos(1));
        if process.wake_at.is_some_and(|planned_at| planned_at <= at && planned_at > self.now) {
            return;
        }
        process.wake_at = Some(at);
        let boot = node.boot_count;
        self.schedule_at(at, MachineEvent::Wake { node: node_index, boot });
    }
}
