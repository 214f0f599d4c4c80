//! Starts and stops a node's process and its replicas. One process drives the replicas of all groups on one log, which is the real
//! implementation on an in-memory disk.

use crate::checkers::ledger::Violation;
use crate::cluster::engine_state::EngineState;
use crate::cluster::events::MachineEvent;
use crate::cluster::local_group::{ReplicaDriver, member_id};
use crate::cluster::node::{Process, node_name};
use crate::cluster::{Cluster, Mode};
use crate::fault::Fault;
use bytes::Bytes;
use concur_base::{BootCount, Config, Corrupt, GroupId, ReplicaId, Rng, Time};
use concur_replica::{MemberState, Output, RecoveredState, Replica, Settings, read_replica_entries};
use concur_store::log::{Log, LogError, LogIdentity, LogOptions, MemDisk};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The bytes of a checkpoint that are written at once, small enough that most checkpoints take several writes.
const CHECKPOINT_STEP_BYTES: usize = 4096;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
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
        node.feature_level = node.feature_level.max(self.feature_level_min);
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
                self.schedule_after(Duration::from_millis(20), MachineEvent::Restart { node: node_index });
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
            let has_no_records = |group: usize| recovered.groups.get(&self.run.group_id(group)).is_none_or(Vec::is_empty);
            let coverage_name = |group| if has_no_records(group) { "restarted without records" } else { "restarted from records" };
            self.coverage.extend(
                (0..self.nodes[node_index].groups.len()).filter(|&group| self.nodes[node_index].groups[group].may_start).map(coverage_name),
            );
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
        let mut process = Process::new(log, self.nodes[node_index].groups.len(), self.now, self.nodes[node_index].clock.read(self.now));
        let mut outputs = Vec::new();
        for (group, slot) in process.drivers.iter_mut().enumerate() {
            let mut out = Output::default();
            if let Some(trace) = &mut self.trace {
                trace.active_node = Some(node_index);
            }
            let recovery = self.recover_replica(group, node_index, &mut records, checkpoint_position, &mut out);
            if let Some(trace) = &mut self.trace {
                trace.active_node = None;
            }
            match recovery {
                Ok(None) => continue,
                Ok(driver) => *slot = driver,
                Err(reason) => return self.handle_rejected_disk(node_index, &reason.to_string()),
            }
            outputs.push((group, out));
        }
        process.idle_records = records;
        let ballot_check =
            process.running_drivers().try_for_each(|(group, driver)| self.check_ballot_after_restart(group, node_index, driver));
        self.nodes[node_index].process = Some(Box::new(process));
        let disk_boot = self.nodes[node_index].disk_boot;
        self.trace_note(node_index, || format!("starts boot {} of disk incarnation {}", disk_boot.boot_count, disk_boot.incarnation));
        ballot_check?;
        for (group, mut out) in outputs {
            self.perform_output(group, node_index, &mut out)?;
        }
        if self.schedule.sleep_after().is_some() {
            self.schedule_at(self.now, MachineEvent::Pulse { node: node_index, boot: self.nodes[node_index].boot_count });
        }
        self.announce_connections();
        self.finish_step(node_index)
    }

    /// Starts a group's replica in a process that already runs other groups.
    pub fn start_additional_replica(&mut self, group: usize, node_index: usize) -> Result<(), Violation> {
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };
        let mut records = BTreeMap::from_iter(process.idle_records.remove_entry(&self.run.group_id(group)));
        let (log_end, mut out) = (process.log.written_position().0, Output::default());
        let driver = match self.recover_replica(group, node_index, &mut records, log_end, &mut out) {
            Ok(driver) => driver.expect("the machine is in the group"),
            Err(reason) => return Err(Violation::new("damage", format!("r{node_index} cannot start in an additional group: {reason}"))),
        };
        self.check_ballot_after_restart(group, node_index, &driver)?;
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
        records: &mut BTreeMap<GroupId, Vec<Bytes>>,
        checkpoint_position: u64,
        out: &mut Output,
    ) -> Result<Option<Box<ReplicaDriver>>, Corrupt> {
        let Some((settings, machine)) = M::prepare_replica(self, group, node_index) else { return Ok(None) };
        let records = records.remove(&self.run.group_id(group)).unwrap_or_default();
        let records_bytes = records.iter().map(|record| record.len() as u64 + 64).sum();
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
        let recovered_state = RecoveredState { records, state_entries: entries };
        let mut replica = Replica::start_from(settings, recovered_state, resume_state, machine, local_time, wall_ms, rng, out)?;
        replica.recover_skip(node.groups[group].measured_skip);
        out.has_state_changed = true;
        Ok(Some(Box::new(ReplicaDriver::new(replica, engine_state, records_bytes, checkpoint_position))))
    }

    /// A real node's settings for a replica, with the schedule's timeouts and sizes.
    pub(crate) fn node_settings(&self, group: usize, node_index: usize, id: ReplicaId) -> Settings {
        let (node, tuning) = (&self.nodes[node_index], &self.schedule.tuning);
        let initial_config = node.groups[group].initial_config.clone();
        let strategy = M::strategy_of(self, group, initial_config.epoch);
        let config = Config {
            group: self.run.group_id(group),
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
        Settings {
            configuration: initial_config,
            incarnation: node.disk_boot.incarnation,
            has_joined_existing: node.groups[group].joined_existing,
            strategy_lookup: self.schedule.strategies,
            snapshot_chunk_bytes: tuning.transfer_bytes_max,
            absence_timeout: tuning.absence_max,
            feature_level_max: node.feature_level,
            is_recording_decisions: true,
            digest_interval: Some(tuning.election * 8),
            sleep_after: self.schedule.sleep_after(),
            ..Settings::new(Arc::new(config), strategy, boot)
        }
    }

    /// Like `node_settings`, for the member that has the node's name in the stored configuration.
    pub fn settings_by_name(&mut self, group: usize, node: usize) -> Settings {
        let local = &mut self.nodes[node].groups[group];
        // The replica's start reports a corrupt state.
        let stored_configuration = concur_replica::configuration_of(&Vec::from_iter(local.stored_state.clone())).ok().flatten();
        let id = *local.id.insert(member_id(stored_configuration.as_ref().unwrap_or(&local.initial_config), &node_name(node)));
        self.node_settings(group, node, id)
    }

    /// Stops a replica in a process that continues. Its records stay in the log.
    pub fn stop_replica(&mut self, group: usize, node: usize) {
        self.record_stop(group, node);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.idle_records.extend(process.drivers[group].take().map(|driver| (self.run.group_id(group), driver.replica.checkpoint())));
        process.engine_queue.retain(|job| job.group != group);
    }

    /// Ends a node's process, and gives it an empty disk with a new incarnation. It starts again once it hosts a group.
    pub fn wipe_node(&mut self, node: usize) {
        self.stop_process(node);
        let incarnation = self.next_id();
        self.nodes[node].wipe(incarnation);
        self.nodes[node].groups.iter_mut().for_each(|local| local.may_start = false);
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
        M::handle_lost_disk(self, node_index);
        Ok(())
    }

    pub fn wall_ms(&self, node_index: usize) -> u64 {
        (1_700_000_000_000 + self.now.0 as i64 / 1_000_000 + self.nodes[node_index].wall_offset_ms) as u64
    }

    pub fn is_running(&self, node: usize, boot: u64) -> bool {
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
        self.schedule_after(delay, MachineEvent::Restart { node: node_index });
    }

    /// Ends the process, leaving the disk and its page cache unchanged.
    pub(crate) fn stop_process(&mut self, node_index: usize) {
        M::handle_stop(self, node_index);
        let Some(process) = self.nodes[node_index].process.take() else { return };
        self.nodes[node_index].disk = Some(process.log.into_disk());
        self.announce_connections();
    }

    /// Cuts the power; any subset of the unsynced sectors survives.
    pub fn lose_power(&mut self, node_index: usize) {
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

    /// Resumes a paused node and delivers its held events.
    pub fn resume_node(&mut self, node: usize) {
        self.nodes[node].is_paused = false;
        if let Some(clock_reading) = self.nodes[node].suspended_clock.take() {
            self.nodes[node].clock.restart(self.now, clock_reading);
        }
        self.held_events.extract_if(.., |(to, _)| *to == node).for_each(|(_, event)| self.queue.push(self.now, event));
    }
}
