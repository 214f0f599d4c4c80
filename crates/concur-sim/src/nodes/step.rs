//! A step of a node: it offers events to its replicas, steps those that have work, and performs their output. The checkers see every step.

use crate::checkers::ledger::Violation;
use crate::nodes::group_id;
use crate::world::World;
use crate::world::events::Event;
use crate::world::node::Process;
use concur_core::{Epoch, Ordering, Phase, ReplicaId};
use concur_replica::{Event as ReplicaEvent, Output, Settings};
use std::time::Duration;

impl World<'_> {
    /// Offers an event to a group's replica.
    pub(crate) fn offer(&mut self, group: usize, node_index: usize, event: ReplicaEvent) -> Result<(), Violation> {
        let Some(driver) = self.nodes[node_index].driver_mut(group) else { return Ok(()) };
        driver.offer(event);
        self.request_step(node_index)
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
        self.schedule_at(at, Event::Step { node: node_index, boot });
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
        if process.next_step_at.is_some() {
            return Ok(());
        }
        if process.busy_until > now {
            let at = process.busy_until;
            process.next_step_at = Some(at);
            self.schedule_at(at, Event::Step { node, boot });
            return Ok(());
        }
        self.step(node)
    }

    fn step(&mut self, node_index: usize) -> Result<(), Violation> {
        let (local_time, wall_ms) = (self.nodes[node_index].clock.read(self.now), self.wall_ms(node_index));
        let process = self.nodes[node_index].process.as_mut().expect("only a running process steps");
        process.next_step_at = None;
        assert!(process.last_step_at <= local_time, "the monotonic clock of r{node_index} went backwards");
        process.last_step_at = local_time;
        let process_pause = process.cpu.recent_pause(self.now);
        // A timer that was set before the clock's rate changed may find no replica due. In that case all replicas step.
        let is_none_due = !process.running_drivers().any(|(_, driver)| driver.is_due(local_time));
        for group in 0..self.groups.len() {
            let Some(driver) = self.nodes[node_index].driver_mut(group).filter(|driver| is_none_due || driver.is_due(local_time)) else {
                continue;
            };
            let mut out = std::mem::take(&mut self.step_output);
            out.clear();
            driver.replica.set_process_pause(process_pause);
            driver.step(local_time, wall_ms, &mut out);
            self.charge_step(node_index, &out);
            self.perform_output(group, node_index, &mut out).map_err(|violation| self.add_group_prefix(group, violation))?;
            self.step_output = out;
        }
        self.finish_step(node_index)
    }

    /// Performs the output of a replica's step. Its records are only appended here, and written later for all groups at once.
    pub(crate) fn perform_output(&mut self, group: usize, node_index: usize, out: &mut Output) -> Result<(), Violation> {
        self.record_step(group, node_index, out);
        self.check_step(group, node_index, out)?;
        for outgoing in out.sends.drain(..) {
            self.queue_message(group, node_index, outgoing);
        }
        let Process { log, drivers, engine_queue, .. } =
            &mut **self.nodes[node_index].process.as_mut().expect("only a running process steps");
        let driver = drivers[group].as_mut().expect("only a running replica steps");
        if !out.records.is_empty() {
            driver.last_appended = out.last_ticket;
        }
        out.snapshot_chunks.drain(..).for_each(|chunk| driver.snapshot_chunks.add(chunk));
        for record in out.records.drain(..) {
            driver.logged_bytes += record.len() as u64;
            log.append(group_id(group), &record);
        }
        if out.write_batch.is_none() && engine_queue.iter().all(|job| job.group != group) {
            out.write_batch = driver.replica.take_unflushed();
        }
        if out.installed_snapshot.is_some() || out.write_batch.is_some() {
            self.queue_engine_write(group, node_index, out);
        }
        self.schedule_view_reads(group, node_index, &mut out.view_requests);
        for (token, unconfirmed) in out.unconfirmed_members.drain(..) {
            self.check_confirmation(group, node_index, token, unconfirmed)?;
        }
        for (token, result) in out.replies.drain(..) {
            self.handle_replica_reply(group, node_index, token, result)?;
        }
        Ok(())
    }

    /// Writes the records of a machine's replicas, and marks its CPU as busy for the duration of their steps.
    pub(crate) fn finish_step(&mut self, node_index: usize) -> Result<(), Violation> {
        self.write_log(node_index)?;
        let step_max = self.schedule.tuning.step_max.as_nanos() as u64;
        let duration = if step_max == 0 { 0 } else { self.rng.below(step_max) };
        if let Some(process) = &mut self.nodes[node_index].process {
            process.busy_until = (self.now + Duration::from_nanos(duration)).max(process.cpu.paused_until);
            self.schedule_wake(node_index);
        }
        Ok(())
    }

    /// Passes a step's output to the checkers.
    fn check_step(&mut self, group: usize, node_index: usize, out: &mut Output) -> Result<(), Violation> {
        let me = ReplicaId(node_index as u8);
        let is_first_step = self.nodes[node_index].driver(group).is_some_and(|driver| driver.last_protocol.is_none());
        let ledger = &mut self.groups[group].ledger;
        if is_first_step {
            ledger.record_start(me, self.now);
        }
        let is_quorumless = out.trace_notes.iter().any(|(name, _)| *name == "read without a quorum");
        ledger.record_quorumless_step(me, is_quorumless, self.now, self.schedule.tuning.election)?;
        self.check_old_copy(group, node_index)?;
        let protocol_name = self.protocol_of_last_step(group, node_index, out);
        for &(name, _) in &out.trace_notes {
            self.count_transition(protocol_name, name);
            self.maybe_strike_after_transition(group, node_index, name);
            self.maybe_plan_reconfig_crash(group, node_index, name);
        }
        self.trace_step(group, node_index, out);
        let term = if out.trace_notes.is_empty() { None } else { self.check_leadership(group, node_index)? };
        out.decisions.iter().try_for_each(|decision| self.groups[group].ledger.decisions.record(me, decision))?;
        if let Some(commits) = &mut self.commit_times {
            let own_batches = out.decisions.iter().filter_map(|decision| decision.value.id()).filter(|batch| batch.origin == me);
            commits.extend(own_batches.map(|batch| (self.now, batch)));
        }
        self.check_applied_instances(group, node_index, out)?;
        let driver = self.nodes[node_index].driver(group).expect("only a running replica steps");
        driver.replica.machine().take_records(&mut self.machine_records);
        let mut records = std::mem::take(&mut self.machine_records);
        let applied = records.applied_commands.drain(..).try_for_each(|applied| {
            self.groups[group].ledger.record_applied_command((me, self.now), applied)?;
            self.groups[group].checker.check_applied(node_index, driver.replica.machine().inner())
        });
        records.queries.drain(..).for_each(|query_record| self.groups[group].ledger.record_served_query(query_record));
        self.machine_records = records;
        term.into_iter().for_each(|(epoch, ballot)| self.maybe_strike_leader(group, node_index, epoch, ballot));
        applied?;
        self.serve_watcher(group, node_index)?;
        if let Some(configuration) = out.configuration.take() {
            self.handle_configuration(group, node_index, &configuration)?;
        }
        if out.installed_snapshot.is_some() { self.check_chains(group, node_index) } else { Ok(()) }
    }

    /// The protocol that a replica ran in the step that it has just taken. A protocol instance ends with its epoch. The next begins only in
    /// a later step, once the engine has stored the start of the new epoch.
    fn protocol_of_last_step(&mut self, group: usize, node_index: usize, out: &Output) -> &'static str {
        let driver = self.nodes[node_index].driver_mut(group).expect("only a running replica steps");
        let (current_protocol, epoch) = (driver.replica.settings().strategy.traits.name, driver.replica.settings().config.epoch);
        let has_ended_epoch = out.trace_notes.iter().any(|(name, _)| *name == "reconfiguration applied");
        // The entries that a replica applies at startup may end the epoch in which it crashed.
        let step_epoch = if has_ended_epoch { epoch.0.saturating_sub(1) } else { epoch.0 };
        let initial_protocol = self.groups[group].membership.strategy_of(Epoch(step_epoch)).traits.name;
        driver.last_protocol.replace(current_protocol).unwrap_or(initial_protocol)
    }

    /// Counts a transition. A transition of the protocol under test counts only if that protocol made it, since other protocols use the
    /// same names.
    fn count_transition(&mut self, protocol_name: &'static str, name: &'static str) {
        let tested_traits = self.schedule.strategy.traits;
        if protocol_name == tested_traits.name || !tested_traits.transitions.contains(&name) {
            self.coverage.insert(name);
        }
    }

    /// The epoch and ballot at which a replica leads. Checks that no other replica, and no other process of this one, leads at them. A
    /// coordinator gets the same check, but does not otherwise count as a leader.
    pub(crate) fn check_leadership(&mut self, group: usize, node_index: usize) -> Result<Option<(Epoch, u64)>, Violation> {
        let (boot, has_old_disk) = (self.nodes[node_index].boot_count, self.nodes[node_index].has_old_disk);
        let driver = self.nodes[node_index].driver(group).expect("only a running replica leads");
        let Settings { strategy, config, .. } = driver.replica.settings();
        // An old disk copy may lead again at an earlier ballot, but no peer receives its messages.
        if !strategy.traits.one_ballot || has_old_disk {
            return Ok(None);
        }
        let (has_leader, epoch, inspection) = (strategy.traits.has_leader, config.epoch, driver.replica.inspect());
        if inspection.role != if has_leader { "leader" } else { "coordinator" } {
            return Ok(None);
        }
        let me = ReplicaId(node_index as u8);
        // Several replicas may coordinate a round in turn, and two may be elected in one round if prepare quorums need not intersect. The
        // inspection shows only a ballot's round, so the owner is added.
        let may_share_round = !has_leader || config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Prepare).is_some();
        let owner = may_share_round.then_some(me);
        self.groups[group].ledger.record_leader((me, boot), (epoch, inspection.ballot, owner))?;
        Ok(has_leader.then_some((epoch, inspection.ballot)))
    }

    /// Checks that all replicas apply the same instances, and none of an epoch after its reconfiguration entry.
    fn check_applied_instances(&mut self, group: usize, node_index: usize, out: &Output) -> Result<(), Violation> {
        let me = ReplicaId(node_index as u8);
        let driver = self.nodes[node_index].driver_mut(group).expect("only a running replica applies");
        for &(epoch, instance, id) in &out.applied_instances {
            if epoch < driver.epoch {
                let message = format!("r{node_index} applied {instance} of epoch {} after entering epoch {}", epoch.0, driver.epoch.0);
                return Err(Violation::new("sealed", message));
            }
            driver.epoch = epoch;
            let is_total_order = self.groups[group].membership.strategy_of(epoch).traits.order == Ordering::Total;
            let ends_epoch = self.groups[group].ledger.record_instance(me, epoch, instance, id, is_total_order)?;
            driver.epoch.0 += u64::from(ends_epoch);
        }
        Ok(())
    }

    /// Schedules the next wake-up.
    pub(crate) fn schedule_wake(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else { return };
        let Some(local_wake_at) = process.running_drivers().map(|(_, driver)| driver.replica.wake_at()).min() else { return };
        let at = node.clock.world_time_at(local_wake_at).max(process.busy_until).max(self.now + Duration::from_nanos(1));
        if process.wake_at.is_some_and(|planned_at| planned_at <= at && planned_at > self.now) {
            return;
        }
        process.wake_at = Some(at);
        let boot = node.boot_count;
        self.schedule_at(at, Event::Wake { node: node_index, boot });
    }
}
