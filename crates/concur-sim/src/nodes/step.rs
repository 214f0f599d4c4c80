//! A step of a node: it offers events to its replicas, steps those that have work, and performs their output. The checkers see every step.

use crate::checkers::ledger::Violation;
use crate::nodes::group_id;
use crate::world::World;
use crate::world::events::Event;
use crate::world::node::Process;
use concur_core::{Epoch, Ordering, ReplicaId};
use concur_replica::{Event as ReplicaEvent, Output, Settings};
use std::time::Duration;

impl World<'_> {
    /// Offers an event to a group's replica.
    pub(crate) fn offer(&mut self, group: usize, index: usize, event: ReplicaEvent) -> Result<(), Violation> {
        let Some(running) = self.nodes[index].running_mut(group) else { return Ok(()) };
        running.offer(event);
        self.request_step(index)
    }

    /// Steps a machine's replicas as soon as its CPU is free.
    pub(crate) fn request_step(&mut self, index: usize) -> Result<(), Violation> {
        let Some(process) = &mut self.nodes[index].process else { return Ok(()) };
        if process.step_at.is_some() {
            return Ok(());
        }
        if process.busy_until <= self.now {
            return self.step(index);
        }
        let at = process.busy_until;
        process.step_at = Some(at);
        let boot = self.nodes[index].boot;
        self.schedule_at(at, Event::Step { node: index, boot });
        Ok(())
    }

    pub(crate) fn handle_step(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        self.step(node)
    }

    pub(crate) fn handle_wake(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        let now = self.now;
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        if process.wake_at.is_none_or(|at| at > now) {
            return Ok(()); // An earlier step rescheduled the wake-up.
        }
        process.wake_at = None;
        if process.step_at.is_some() {
            return Ok(());
        }
        if process.busy_until > now {
            let at = process.busy_until;
            process.step_at = Some(at);
            self.schedule_at(at, Event::Step { node, boot });
            return Ok(());
        }
        self.step(node)
    }

    fn step(&mut self, index: usize) -> Result<(), Violation> {
        let (local, wall_ms) = (self.nodes[index].clock.read(self.now), self.wall_ms(index));
        let process = self.nodes[index].process.as_mut().expect("only a running process steps");
        process.step_at = None;
        assert!(process.stepped_at <= local, "the monotonic clock of r{index} went backwards");
        process.stepped_at = local;
        // A timer that was set before the clock's rate changed may find no replica due. In that case all replicas step.
        let none_due = !process.running().any(|(_, running)| running.is_due(local));
        for group in 0..self.groups.len() {
            let Some(running) = self.nodes[index].running_mut(group).filter(|running| none_due || running.is_due(local)) else { continue };
            let mut out = std::mem::take(&mut self.out);
            out.clear();
            running.step(local, wall_ms, &mut out);
            self.perform_output(group, index, &mut out).map_err(|violation| self.tag_group(group, violation))?;
            self.out = out;
        }
        self.finish_step(index)
    }

    /// Performs the output of a replica's step. Its records are only appended here, and written later for all groups at once.
    pub(crate) fn perform_output(&mut self, group: usize, index: usize, out: &mut Output) -> Result<(), Violation> {
        self.record_step(group, index, out);
        self.check_step(group, index, out)?;
        for outgoing in out.sends.drain(..) {
            self.send(group, index, outgoing);
        }
        let Process { log, replicas, engine_queue, .. } = &mut **self.nodes[index].process.as_mut().expect("only a running process steps");
        let running = replicas[group].as_mut().expect("only a running replica steps");
        if !out.records.is_empty() {
            running.appended = out.last_ticket;
        }
        out.snapshot_parts.drain(..).for_each(|part| running.snapshot_parts.add(part));
        for record in out.records.drain(..) {
            running.logged_bytes += record.len() as u64;
            log.append(group_id(group), &record);
        }
        if out.write_batch.is_none() && engine_queue.iter().all(|job| job.group != group) {
            out.write_batch = running.replica.take_unflushed();
        }
        if out.install.is_some() || out.write_batch.is_some() {
            self.queue_engine_write(group, index, out);
        }
        self.schedule_view_reads(group, index, &mut out.view_requests);
        for (token, result) in out.replies.drain(..) {
            self.handle_replica_reply(group, index, token, result)?;
        }
        Ok(())
    }

    /// Writes the records of a machine's replicas, and marks its CPU as busy for the duration of their steps.
    pub(crate) fn finish_step(&mut self, index: usize) -> Result<(), Violation> {
        self.write_log(index)?;
        let step_max = self.schedule.tuning.step_max.as_nanos() as u64;
        let duration = if step_max == 0 { 0 } else { self.rng.below(step_max) };
        if let Some(process) = &mut self.nodes[index].process {
            process.busy_until = self.now + Duration::from_nanos(duration);
            self.set_wake(index);
        }
        Ok(())
    }

    /// Passes a step's output to the checkers.
    fn check_step(&mut self, group: usize, index: usize, out: &mut Output) -> Result<(), Violation> {
        let me = ReplicaId(index as u8);
        let is_first_step = self.nodes[index].running(group).is_some_and(|running| running.last_protocol.is_none());
        let ledger = &mut self.groups[group].ledger;
        if is_first_step {
            ledger.record_start(me, self.now);
        }
        let is_quorumless = out.notes.iter().any(|(name, _)| *name == "read without a quorum");
        ledger.record_quorumless_step(me, is_quorumless, self.now, self.schedule.tuning.election)?;
        self.check_old_copy(group, index)?;
        let protocol_name = self.step_protocol(group, index, out);
        for &(name, _) in &out.notes {
            self.count_transition(protocol_name, name);
            self.chase_transition(group, index, name);
            self.maybe_plan_reconfig_crash(group, index, name);
        }
        self.trace_step(group, index, out);
        let term = if out.notes.is_empty() { None } else { self.check_leadership(group, index)? };
        out.decided.iter().try_for_each(|decision| self.groups[group].ledger.decisions.add(me, decision))?;
        if let Some(commits) = &mut self.commits {
            let own = out.decided.iter().filter_map(|decision| decision.value.id()).filter(|batch| batch.origin == me);
            commits.extend(own.map(|batch| (self.now, batch)));
        }
        self.check_applied_instances(group, index, out)?;
        let running = self.nodes[index].running(group).expect("only a running replica steps");
        running.replica.machine().take_records(&mut self.machine_records);
        let mut records = std::mem::take(&mut self.machine_records);
        let applied = records.applied.drain(..).try_for_each(|applied| {
            self.groups[group].ledger.record_applied((me, self.now), applied)?;
            self.groups[group].checker.check_applied(index, running.replica.machine().inner())
        });
        records.queries.drain(..).for_each(|query_record| self.groups[group].ledger.record_served(query_record));
        self.machine_records = records;
        term.into_iter().for_each(|(epoch, ballot)| self.chase_leader(group, index, epoch, ballot));
        applied?;
        self.serve_watcher(group, index)?;
        if let Some(configuration) = out.configuration.take() {
            self.handle_configuration(group, index, &configuration)?;
        }
        if out.install.is_some() { self.check_chains(group, index) } else { Ok(()) }
    }

    /// The protocol that a replica ran in the step that it has just taken. A protocol instance ends with its epoch. The next begins only in
    /// a later step, once the engine has stored the start of the new epoch.
    fn step_protocol(&mut self, group: usize, index: usize, out: &Output) -> &'static str {
        let running = self.nodes[index].running_mut(group).expect("only a running replica steps");
        let (next, epoch) = (running.replica.settings().strategy.traits.name, running.replica.settings().config.epoch);
        let ended_epoch = out.notes.iter().any(|(name, _)| *name == "reconfiguration applied");
        // The entries that a replica applies at startup may end the epoch in which it crashed.
        let before = if ended_epoch { epoch.0.saturating_sub(1) } else { epoch.0 };
        let first = self.groups[group].roster.strategy_of(Epoch(before)).traits.name;
        running.last_protocol.replace(next).unwrap_or(first)
    }

    /// Counts a transition. A transition of the protocol under test counts only if that protocol made it, since other protocols use the
    /// same names.
    fn count_transition(&mut self, protocol_name: &'static str, name: &'static str) {
        let own = self.schedule.strategy.traits;
        if protocol_name == own.name || !own.transitions.contains(&name) {
            self.covered.insert(name);
        }
    }

    /// The epoch and ballot at which a replica leads. Checks that no other replica, and no other run of this one, leads at them. A
    /// coordinator gets the same check, but does not otherwise count as a leader.
    pub(crate) fn check_leadership(&mut self, group: usize, index: usize) -> Result<Option<(Epoch, u64)>, Violation> {
        let (boot, has_old_disk) = (self.nodes[index].boot, self.nodes[index].has_old_disk);
        let running = self.nodes[index].running(group).expect("only a running replica leads");
        let Settings { strategy, config, .. } = running.replica.settings();
        // An old disk copy may lead again at an earlier ballot, but no peer receives its messages.
        if !strategy.traits.one_ballot || has_old_disk {
            return Ok(None);
        }
        let (has_leader, epoch, protocol) = (strategy.traits.has_leader, config.epoch, running.replica.inspect());
        if protocol.role != if has_leader { "leader" } else { "coordinator" } {
            return Ok(None);
        }
        let me = ReplicaId(index as u8);
        // Several replicas may coordinate a round in turn. The inspection shows only a ballot's round, so the owner is added.
        let owner = (!has_leader).then_some(me);
        self.groups[group].ledger.record_leader((me, boot), (epoch, protocol.ballot, owner))?;
        Ok(has_leader.then_some((epoch, protocol.ballot)))
    }

    /// Checks that all replicas apply the same instances, and none of an epoch after its reconfiguration entry.
    fn check_applied_instances(&mut self, group: usize, index: usize, out: &Output) -> Result<(), Violation> {
        let me = ReplicaId(index as u8);
        let running = self.nodes[index].running_mut(group).expect("only a running replica applies");
        for &(epoch, instance, id) in &out.executed {
            if epoch < running.epoch {
                let message = format!("r{index} applied {instance} of epoch {} after entering epoch {}", epoch.0, running.epoch.0);
                return Err(Violation::new("sealed", message));
            }
            running.epoch = epoch;
            let total = self.groups[group].roster.strategy_of(epoch).traits.order == Ordering::Total;
            let ends_epoch = self.groups[group].ledger.record_instance(me, epoch, instance, id, total)?;
            running.epoch.0 += u64::from(ends_epoch);
        }
        Ok(())
    }

    /// Schedules the next wake-up.
    pub(crate) fn set_wake(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return };
        let Some(wake) = process.running().map(|(_, running)| running.replica.wake_at()).min() else { return };
        let at = node.clock.world_time_at(wake).max(process.busy_until).max(self.now + Duration::from_nanos(1));
        if process.wake_at.is_some_and(|planned| planned <= at && planned > self.now) {
            return;
        }
        process.wake_at = Some(at);
        let boot = node.boot;
        self.schedule_at(at, Event::Wake { node: index, boot });
    }
}
