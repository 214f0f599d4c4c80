//! Drives a simulated node like a real one. This file starts and stops its process, and the submodules run it. One process drives the
//! replicas of all groups on one log. The log is the real implementation, on an in-memory disk; only time is simulated.

mod disk;
mod messages;
mod requests;
mod resources;
mod step;

use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::kind::Ordering as Order;
use crate::outcome::RetentionSample;
use crate::plan::ChangeKind;
use crate::schedule::Group;
use crate::world::World;
use crate::world::engine_state::EngineState;
use crate::world::events::Event;
use crate::world::local_group::ReplicaDriver;
use crate::world::membership_history::{MembershipHistory, machine_name};
use crate::world::node::Process;
use bytes::Bytes;
use concur_core::{BootCount, Config, Corrupt, GroupId, Ordering, ReplicaId, Rng, Time};
use concur_replica::{MemberState, Output, RecoveredState, Replica, Settings, read_replica_entries};
use concur_store::log::{Log, LogError, LogIdentity, LogOptions, MemDisk};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The bytes of a checkpoint that are written at once, small enough that most checkpoints take several writes.
pub(crate) const CHECKPOINT_STEP_BYTES: usize = 4096;

impl World<'_> {
    /// Starts a node's process.
    pub(crate) fn start_process(&mut self, node_index: usize) -> Result<(), Violation> {
        let (now, world_seed) = (self.now, self.schedule.seed);
        let clock_origin = Time(self.rng.below(1 << 40));
        let node = &mut self.nodes[node_index];
        let Some(mut disk) = node.disk.take() else { return Ok(()) };
        if node.corruption == Some(Fault::FlippedState) {
            // The real engine verifies all its checksums when it opens. Its own tests show that it detects damage.
            return self.handle_rejected_disk(node_index, "the stored state is corrupt");
        }
        if node.corruption == Some(Fault::LostState) {
            // A real node notices the loss from its data directory or from a truncated log. Both have their own tests.
            return self.handle_rejected_disk(node_index, "the stored state is missing");
        }
        node.undo_undetectable_fault(&mut disk);
        // The operator never starts a release below a group's feature level.
        let group_level = self.groups.iter().map(|group| group.membership.latest().level).max();
        node.feature_level = node.feature_level.max(group_level.unwrap_or_default());
        node.boot_count += 1;
        node.disk_boot.boot_count += 1;
        node.clock.restart(now, clock_origin);
        // A restarted machine does not resume the clock of an earlier suspension.
        node.suspended_clock = None;
        let identity = LogIdentity { cluster: 1, node: node_index as u64 };
        let segment_bytes = self.schedule.tuning.segment_bytes;
        let salt = world_seed ^ (node.disk_boot.incarnation - 1);
        let must_exist = node.disk_boot.boot_count > 1 && node.attested_end > 0;
        let options =
            LogOptions { identity, segment_bytes, spare_count: 1, salt, checkpoint_step_bytes: CHECKPOINT_STEP_BYTES, must_exist };
        let disk_backup = node.is_disk_full.then(|| disk.clone());
        let (log, recovered) = match Log::open(disk, options) {
            Ok(opened_log) => opened_log,
            Err(LogError::Full { .. } | LogError::Io { .. }) if disk_backup.is_some() => {
                node.disk = disk_backup;
                self.schedule_after(Duration::from_millis(20), Event::Restart { node: node_index });
                return Ok(());
            }
            Err(error) => return self.handle_rejected_disk(node_index, &error.to_string()),
        };
        if recovered.end.0 < node.synced_end && !node.has_old_disk {
            let (synced_end, end) = (node.synced_end, recovered.end.0);
            return Err(Violation::new("durability", format!("the log of r{node_index} was durable up to {synced_end} but ends at {end}")));
        }
        (node.attested_end, node.synced_end, node.silent_fault) = (recovered.end.0, log.synced_position().0, None);
        node.log_end = recovered.end.0;
        if let Some(torn_tail) = recovered.torn_tail {
            self.coverage.insert(if torn_tail.later_frame_count > 0 {
                "hole before the torn tail at restart"
            } else {
                "torn tail at restart"
            });
        }
        if !recovered.is_new {
            let has_no_records = |group: usize| recovered.groups.get(&group_id(group)).is_none_or(Vec::is_empty);
            let coverage_name = |group| if has_no_records(group) { "restarted without records" } else { "restarted from records" };
            self.coverage.extend((0..self.groups.len()).filter(|&group| self.nodes[node_index].groups[group].may_start).map(coverage_name));
        }
        self.start_replicas(node_index, log, recovered.groups)
    }

    /// Recovers the replicas of all the machine's groups from their durable state.
    fn start_replicas(
        &mut self,
        node_index: usize,
        log: Log<MemDisk>,
        mut records: BTreeMap<GroupId, Vec<Bytes>>,
    ) -> Result<(), Violation> {
        // Earlier records count too, so that a node that restarts often still reaches a checkpoint.
        let checkpoint_position = log.oldest_retaining_group().map_or(log.written_position(), |(_, at)| at).0;
        let mut process = Process::new(log, self.groups.len(), self.now, self.nodes[node_index].clock.read(self.now));
        let mut outputs = Vec::new();
        for group in 0..self.groups.len() {
            let mut out = Output::default();
            let records = records.remove(&group_id(group)).unwrap_or_default();
            match self.recover_replica(group, node_index, records, checkpoint_position, &mut out) {
                Ok(None) => continue,
                Ok(driver) => process.drivers[group] = driver,
                Err(reason) => return self.handle_rejected_disk(node_index, &reason.to_string()),
            }
            outputs.push((group, out));
        }
        let ballot_check =
            process.running_drivers().try_for_each(|(group, driver)| self.check_ballot_after_restart(group, node_index, driver));
        self.nodes[node_index].process = Some(Box::new(process));
        let disk_boot = self.nodes[node_index].disk_boot;
        self.trace_note(node_index, || format!("starts boot {} of disk incarnation {}", disk_boot.boot_count, disk_boot.incarnation));
        ballot_check?;
        for (group, mut out) in outputs {
            let result = self.perform_output(group, node_index, &mut out).and_then(|()| self.check_chains(group, node_index));
            result.map_err(|violation| self.add_group_prefix(group, violation))?;
        }
        self.finish_step(node_index)
    }

    /// Starts a group's replica in a process that already runs other groups.
    pub(crate) fn start_additional_replica(&mut self, group: usize, node_index: usize) -> Result<(), Violation> {
        let Some(process) = &self.nodes[node_index].process else { return Ok(()) };
        let (log_end, mut out) = (process.log.written_position().0, Output::default());
        let driver = match self.recover_replica(group, node_index, Vec::new(), log_end, &mut out) {
            Ok(driver) => driver.expect("the machine is in the group"),
            Err(reason) => return Err(Violation::new("damage", format!("r{node_index} cannot start in an additional group: {reason}"))),
        };
        self.nodes[node_index].process.as_mut().expect("the process is running").drivers[group] = Some(driver);
        self.coverage.insert("a group came to a machine that ran for others");
        self.perform_output(group, node_index, &mut out)?;
        self.finish_step(node_index)
    }

    /// Recovers a group's replica from its durable state; `None` if the machine should not run one.
    fn recover_replica(
        &mut self,
        group: usize,
        node_index: usize,
        records: Vec<Bytes>,
        checkpoint_position: u64,
        out: &mut Output,
    ) -> Result<Option<ReplicaDriver>, Corrupt> {
        let records_bytes = records.iter().map(|record| record.len() as u64 + 64).sum();
        let Some(settings) = self.replica_settings(group, node_index) else { return Ok(None) };
        let spec = &self.groups[group].spec;
        let machine = InstrumentedMachine::new(self.kind, spec, self.schedule.reports_full_state());
        let node = &self.nodes[node_index];
        let entries = &node.groups[group].stored_state;
        let engine_state = self
            .schedule
            .cache_bytes_max()
            .map(|bytes_max| EngineState::new(entries.clone(), node.groups[group].stored_index.clone(), bytes_max));
        let entries = match &engine_state {
            Some(engine_state) => read_replica_entries(engine_state.as_ref())?,
            None => entries.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        };
        let (local_time, wall_ms) = (node.clock.read(self.now), self.wall_ms(node_index));
        let rng = Rng::new(self.rng.next_u64());
        let resume_state = engine_state.clone().map(|engine_state| engine_state as _);
        let replica = Replica::start_from(
            settings,
            RecoveredState { records, state_entries: entries },
            resume_state,
            machine,
            local_time,
            wall_ms,
            rng,
            out,
        )?;
        self.coverage.extend(self.groups[group].checker.recovery_coverage(replica.machine().inner()));
        Ok(Some(ReplicaDriver::new(replica, engine_state, records_bytes, checkpoint_position)))
    }

    /// Checks that a replica's state matches the applied history.
    pub(crate) fn check_chains(&self, group: usize, node_index: usize) -> Result<(), Violation> {
        let Some(driver) = self.nodes[node_index].driver(group) else { return Ok(()) };
        self.groups[group].ledger.check_chains(ReplicaId(node_index as u8), driver.replica.machine().chains())
    }

    /// Checks that neither the durable epoch nor the ballot within it has regressed.
    fn check_ballot_after_restart(&self, group: usize, node_index: usize, driver: &ReplicaDriver) -> Result<(), Violation> {
        let node = &self.nodes[node_index];
        let durable_ballot = node.groups[group].durable_ballot;
        let status = driver.replica.status();
        let (epoch, ballot) = (status.configuration.epoch, status.protocol.ballot);
        let has_ballot = driver.replica.settings().strategy.traits.one_ballot && status.role == MemberState::Voter;
        let has_regressed = epoch < durable_ballot.0 || (epoch == durable_ballot.0 && has_ballot && ballot < durable_ballot.1);
        if node.has_old_disk || !has_regressed {
            return Ok(());
        }
        Err(Violation::new(
            "persistence",
            format!("r{node_index} had persisted {durable_ballot:?} but restarts at ballot {ballot} of {epoch:?}"),
        ))
    }

    fn handle_rejected_disk(&mut self, node_index: usize, reason: &str) -> Result<(), Violation> {
        let node = &self.nodes[node_index];
        if !(node.corruption.is_some() || node.silent_fault.is_some()) {
            return Err(Violation::new("damage", format!("r{node_index} rejects a disk that no fault damaged: {reason}")));
        }
        self.coverage.insert(match node.corruption.or(node.silent_fault.map(|silent_fault| silent_fault.fault)) {
            Some(Fault::LostWrite) => "lost write refused at restart",
            Some(Fault::MisdirectedWrite) => "misdirected write refused at restart",
            Some(Fault::FlippedState) => "damaged state refused at restart",
            Some(Fault::LostSegment) => "lost segment refused at restart",
            Some(Fault::LostState) => "lost state refused at restart",
            _ => "damage refused at restart",
        });
        self.nodes[node_index].is_damaged = true;
        self.trace_note(node_index, || format!("refuses to start: {reason}"));
        if self.schedule.operated {
            self.plan_disk_replacement(node_index);
        }
        Ok(())
    }

    /// The settings of a group's replica; `None` if the machine is not in that group.
    fn replica_settings(&mut self, group: usize, node_index: usize) -> Option<Settings> {
        let Self { schedule, nodes, groups, overload, .. } = &mut *self;
        let (membership, node) = (&groups[group].membership, &mut nodes[node_index]);
        let local_group = &mut node.groups[group];
        let id = local_group.id.filter(|_| local_group.may_start)?;
        if local_group.joined_existing && local_group.stored_state.is_empty() {
            // The operator that starts the node knows the current membership.
            local_group.initial_config = membership.latest_with(id)?.clone();
        }
        let (tuning, initial_config) = (&schedule.tuning, local_group.initial_config.clone());
        let strategy = membership.strategy(&initial_config.strategy);
        let config = Config {
            group: group_id(group),
            epoch: initial_config.epoch,
            me: id,
            quorums: initial_config.quorums(&strategy),
            heartbeat: tuning.heartbeat,
            election: tuning.election,
            window_max: tuning.window_max,
            message_bytes_max: tuning.message_bytes_max,
            retained_bytes_max: tuning.retained_bytes_max,
        };
        // A copy of a disk must not reuse the ids that the original issued.
        let boot_number = if node.has_old_disk { 1 << 31 | node.boot_count } else { node.disk_boot.boot_count };
        let boot = BootCount(node.disk_boot.incarnation << 32 | boot_number);
        let mut settings = Settings::new(Arc::new(config), strategy, boot);
        settings.order = replica_ordering(&groups[group].spec);
        settings.configuration = initial_config;
        settings.incarnation = node.disk_boot.incarnation;
        settings.has_joined_existing = node.groups[group].joined_existing;
        settings.strategy_lookup = schedule.strategies;
        // The tuning varies with the seed, so that a short run reaches every limit and timeout.
        settings.fanout = tuning.volume;
        settings.batches_in_flight_max = tuning.batches_in_flight_max;
        settings.batch_spacing = tuning.batch_spacing;
        settings.batch_commands_max = tuning.batch_commands_max;
        settings.snapshot_chunk_bytes = tuning.transfer_bytes_max;
        settings.feed_bytes_max = tuning.feed_bytes_max;
        settings.caught_up_lag_max = tuning.close_instances_max;
        settings.absence_timeout = tuning.absence_max;
        settings.session_ttl = tuning.session_ttl;
        settings.preferred_leaders = tuning.lead.iter().map(|&machine| machine_name(machine)).collect();
        settings.leader_hold_down = tuning.lead_calm;
        schedule.vary_settings(&mut settings, overload.is_some());
        if let Some(overload) = overload {
            settings.batch_bytes_max = overload.schedule.batch_bytes_max;
        }
        settings.feature_level_max = node.feature_level;
        settings.is_recording_decisions = true;
        Some(settings)
    }

    pub(crate) fn wall_ms(&self, node_index: usize) -> u64 {
        (1_700_000_000_000 + self.now.0 as i64 / 1_000_000 + self.nodes[node_index].wall_offset_ms) as u64
    }

    pub(crate) fn is_running(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot_count == boot && self.nodes[node].process.is_some()
    }

    /// Ends the process after a disk error, and schedules its restart.
    pub(crate) fn stop_on_disk_error(&mut self, node_index: usize, reason: &str) {
        self.trace_note(node_index, || format!("stops: {reason}"));
        self.stop_process(node_index);
        if let Some(disk) = &mut self.nodes[node_index].disk {
            disk.restart();
        }
        let delay = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64));
        self.schedule_after(delay, Event::Restart { node: node_index });
    }

    /// Ends the process, leaving the disk and its page cache unchanged.
    pub(crate) fn stop_process(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        let Some(process) = node.process.take() else { return };
        node.disk = Some(process.log.into_disk());
    }

    /// Cuts the power; any subset of the unsynced sectors survives.
    pub(crate) fn lose_power(&mut self, node_index: usize) {
        self.trace_note(node_index, || "loses power".to_owned());
        self.stop_process(node_index);
        let Self { nodes, rng, .. } = self;
        // Often keep all sectors or none, to hit the edge cases; otherwise choose sector by sector.
        let mode = rng.below(4);
        if let Some(disk) = &mut nodes[node_index].disk {
            disk.crash(|version_count| match mode {
                0 => 0,
                1 => version_count - 1,
                _ => rng.below(version_count),
            });
        }
    }

    /// Checks each replica of a node.
    pub(crate) fn check_node(&mut self, node_index: usize) -> Result<(), Violation> {
        let mut groups = 0..self.groups.len();
        groups.try_for_each(|group| self.check_replica(group, node_index).map_err(|violation| self.add_group_prefix(group, violation)))
    }

    fn check_replica(&mut self, group: usize, node_index: usize) -> Result<(), Violation> {
        let tuning = &self.schedule.tuning;
        let Some(driver) = self.nodes[node_index].driver(group) else { return Ok(()) };
        let exceeds_window = driver.replica.fullest_lane_batch_count() > tuning.batches_in_flight_max;
        let pending_requests_max = 2_000 + self.overload.as_ref().map_or(0, |_| driver.replica.settings().pending_commands_max);
        if exceeds_window || driver.pending_requests.len() > pending_requests_max {
            return Err(Violation::new(
                "bounds",
                format!("r{node_index} exceeds its limit of in-flight batches or pending requests: {:?}", driver.replica.status()),
            ));
        }
        if let Some(samples) = &mut self.retention_samples {
            let concur_core::Inspection { retained: retained_instances, retained_bytes, .. } = driver.replica.inspect();
            samples.push(RetentionSample { at: self.now.since(Time(1_000_000_000)), node: node_index, retained_instances, retained_bytes });
        }
        self.check_leadership(group, node_index).map(drop)
    }
}

/// A group's id in the log and in messages.
fn group_id(group: usize) -> GroupId {
    GroupId(group as u64)
}

/// The replica's ordering, which is the same in every epoch. If the strategy may be switched, a total order cannot be assumed.
fn replica_ordering(spec: &Group) -> Ordering {
    match spec.ordering {
        Order::Total => Ordering::Total,
        Order::PerKey if spec.wishes.iter().any(|planned| planned.kind == ChangeKind::Switch) => Ordering::Partial,
        Order::PerKey => spec.strategy.traits.order,
    }
}

/// Describes a message in readable form.
pub(crate) fn describe_message(membership: &MembershipHistory, bytes: &Bytes) -> String {
    use concur_network::{Body, Envelope};
    match Envelope::decode(bytes) {
        Ok(Envelope { body: Body::Protocol(message), epoch, .. }) => (membership.strategy_of(epoch).describe)(&message),
        Ok(Envelope { body: Body::Coalesced(coalesced), epoch, .. }) => {
            let messages: Vec<String> = coalesced.messages.iter().map(membership.strategy_of(epoch).describe).collect();
            format!("Coalesced {{ messages: [{}], probe: {:?}, echo: {:?} }}", messages.join(", "), coalesced.probe, coalesced.echo)
        }
        Ok(Envelope { body, .. }) => format!("{body:?}"),
        Err(error) => error.to_string(),
    }
}
