//! One machine: its disk with one log for all groups, its engine, its clock, and while it runs, the process that drives its replicas.

use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::cluster::clock::Clock;
use crate::cluster::cpu_account::CpuAccount;
use crate::cluster::egress::Egress;
use crate::cluster::local_group::{EngineJob, LocalGroup, ReplicaDriver, StateEntries};
use crate::cluster::resource_monitor::ResourceMonitor;
use crate::fault::Fault;
use bytes::Bytes;
use concur_base::{Epoch, Frontier, GroupId, Time};
use concur_peers::{DiskRecord, DiskReport, Member, Role};
use concur_replica::{MemberState, Replica};
use concur_store::log::{Log, MemDisk};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A group that logs less than another gets a checkpoint once the log has grown by this many checkpoint intervals.
pub(crate) const LOW_TRAFFIC_CHECKPOINT_FACTOR: u64 = 4;

/// A machine, running or not.
#[derive(Debug, Default)]
pub struct Node {
    pub process: Option<Box<Process>>,
    /// Its state for each group.
    pub groups: Vec<LocalGroup>,
    /// The disk while no process has it open.
    pub(crate) disk: Option<MemDisk>,
    /// The number of starts.
    pub boot_count: u64,
    /// Its disk's incarnation, and the boot count within that incarnation.
    pub disk_boot: DiskBoot,
    /// The end of its log at its last start.
    pub(crate) log_end: u64,
    /// Its records of other machines' disks, stored on its own disk.
    pub peer_disks: BTreeMap<usize, DiskRecord>,
    /// Whether its disk is an old copy, which its peers reject.
    pub(crate) has_old_disk: bool,
    /// A copy of its durable state, to be restored later.
    pub(crate) disk_copy: Option<Box<DiskCopy>>,
    /// Whether its disk was lost or rejected at a start, so that it stays down.
    pub is_damaged: bool,
    /// The fault that corrupted or deleted part of its log or state.
    pub(crate) corruption: Option<Fault>,
    /// Whether it runs, or is about to run, a version that is incompatible with the group's original one.
    pub(crate) runs_other_version: bool,
    /// The feature level of its release, and whether it was rolled back to that release.
    pub(crate) feature_level: u32,
    pub(crate) is_rolled_back: bool,
    /// The reading of its monotonic clock while the machine is suspended.
    pub suspended_clock: Option<Time>,
    /// A silent write fault that has happened or is pending.
    pub(crate) silent_fault: Option<SilentWriteFault>,
    pub is_paused: bool,
    /// When each other machine's last pulse arrived.
    pub(crate) pulses: BTreeMap<usize, Time>,
    /// Whether it is behind a partition that outlasts the healing of faults.
    pub(crate) is_cut_off: bool,
    pub clock: Clock,
    pub wall_offset_ms: i64,
    /// The slowdown factors of syncs and of the engine.
    pub(crate) sync_slowdown: u32,
    pub(crate) engine_slowdown: u32,
    pub stalled_until: Time,
    /// The point at which it next loses power, and the end of that outage.
    pub(crate) planned_crash: Option<(CrashPoint, Time)>,
    /// The earliest time of a restart.
    pub down_until: Time,
    pub(crate) is_disk_full: bool,
    /// Every log byte before this position is *attested*: a later durable write records that it was durable.
    pub(crate) attested_end: u64,
    /// Every log byte before this position was reported as durable.
    pub synced_end: u64,
}

/// A write that the disk loses or misdirects while reporting success.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SilentWriteFault {
    pub(crate) fault: Fault,
    /// The log position from which data may be wrong; `None` before the write.
    pub(crate) start_position: Option<u64>,
}

/// A disk's incarnation and a boot count within it; later values compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct DiskBoot {
    pub incarnation: u64,
    pub boot_count: u64,
}

/// A copy of a machine's durable state.
#[derive(Debug)]
pub(crate) struct DiskCopy {
    pub(crate) disk: MemDisk,
    /// The engine's state for each group.
    pub(crate) stored_states: Vec<StateEntries>,
    pub(crate) peer_disks: BTreeMap<usize, DiskRecord>,
    pub(crate) disk_boot: DiskBoot,
    /// The end of the log in the copy.
    pub(crate) log_end: u64,
    /// For each group, the epochs in which a node started from the copy may run.
    pub(crate) epochs: Vec<(usize, RangeInclusive<Epoch>)>,
}

/// The point at which a targeted power loss occurs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// After a write, before its sync.
    AfterWrite,
    /// After a sync, before any of its effects.
    AfterSync,
}

/// A running process: one log, one processor and one engine for the replicas of all groups.
#[derive(Debug)]
pub struct Process {
    /// The driver of each group's replica, if the machine has one.
    pub(crate) drivers: Vec<Option<Box<ReplicaDriver>>>,
    /// The log's records of the groups that have no running replica.
    pub idle_records: BTreeMap<GroupId, Vec<Bytes>>,
    /// The other machines that it believes it reaches, in a mode with connections.
    pub(crate) connected_peers: BTreeSet<usize>,
    pub log: Log<MemDisk>,
    /// The CPU is busy until then.
    pub(crate) busy_until: Time,
    /// The reading of its monotonic clock at the last step.
    pub(crate) last_step_at: Time,
    pub(crate) next_step_at: Option<Time>,
    pub(crate) wake_at: Option<Time>,
    /// Whether a write is being synced, and where that write begins.
    pub(crate) is_syncing: bool,
    pub(crate) write_start: u64,
    pub(crate) engine_queue: VecDeque<EngineJob>,
    /// The CPU time that the mode has charged for the current step.
    pub step_cost: Duration,
    /// Only an overload run uses these three.
    pub(crate) cpu: CpuAccount,
    pub(crate) egress: Egress,
    pub(crate) resource_monitor: ResourceMonitor,
}

impl Process {
    /// A process that opened its log, and has no replica yet.
    pub(crate) fn new(log: Log<MemDisk>, group_count: usize, now: Time, local_time: Time) -> Self {
        Self {
            drivers: (0..group_count).map(|_| None).collect(),
            write_start: log.written_position().0,
            log,
            busy_until: now,
            last_step_at: local_time,
            next_step_at: None,
            wake_at: None,
            is_syncing: false,
            engine_queue: VecDeque::new(),
            step_cost: Duration::ZERO,
            idle_records: BTreeMap::new(),
            connected_peers: BTreeSet::new(),
            cpu: CpuAccount::default(),
            egress: Egress::default(),
            resource_monitor: ResourceMonitor::default(),
        }
    }

    /// The drivers of its replicas, each with its group.
    pub fn running_drivers(&self) -> impl Iterator<Item = (usize, &ReplicaDriver)> {
        self.drivers.iter().enumerate().filter_map(|(group, driver)| Some((group, driver.as_deref()?)))
    }
}

impl Node {
    /// Creates an initial or spare machine.
    pub(crate) fn new(incarnation: u64, feature_level: u32) -> Self {
        Self {
            disk_boot: DiskBoot { incarnation, boot_count: 0 },
            disk: Some(MemDisk::default()),
            feature_level,
            sync_slowdown: 1,
            engine_slowdown: 1,
            ..Self::default()
        }
    }

    /// Whether it is a member of a group, or was until recently.
    pub fn is_member(&self) -> bool {
        self.groups.iter().any(|local_group| local_group.id.is_some())
    }

    /// Whether it was started for a group and has not been retired.
    pub fn may_start(&self) -> bool {
        self.groups.iter().any(|local_group| local_group.may_start)
    }

    /// The driver of a group's replica, while it runs.
    pub fn driver(&self, group: usize) -> Option<&ReplicaDriver> {
        self.process.as_ref()?.drivers[group].as_deref()
    }

    pub(crate) fn driver_mut(&mut self, group: usize) -> Option<&mut ReplicaDriver> {
        self.process.as_mut()?.drivers[group].as_deref_mut()
    }

    /// The disk identity that it reports to peers. Each start has a unique number.
    pub fn disk_report(&self) -> DiskReport {
        DiskReport {
            incarnation: self.disk_boot.incarnation,
            boot_count: self.disk_boot.boot_count,
            nonce: self.boot_count,
            log_end: Some(self.log_end),
        }
    }

    /// Records a message's information about its sender's disk. A late message from an earlier start is ignored.
    pub fn record_peer_disk(&mut self, sender: usize, report: &DiskReport, log_durable: u64) {
        let record = self.peer_disks.entry(sender).or_default();
        if (report.incarnation, report.boot_count) >= (record.incarnation, record.boot_count) {
            record.record_boot(report);
            record.record_durable(log_durable);
        }
    }

    /// Whether it has lost durable state of any group.
    pub fn has_lost_state(&self) -> bool {
        (0..self.groups.len()).any(|group| self.has_lost_state_in(group))
    }

    /// Whether it has lost durable state of this group. If so, it must not vote there with this disk.
    pub(crate) fn has_lost_state_in(&self, group: usize) -> bool {
        self.corruption.is_some() || self.silent_fault.is_some() || self.is_damaged || self.has_old_disk || self.groups[group].is_rebuilding
    }

    /// Before a start, undoes a silent write fault unless a later write attests it, and cancels one that is still pending.
    pub(crate) fn undo_undetectable_fault(&mut self, disk: &mut MemDisk) {
        let Some(SilentWriteFault { start_position, .. }) = self.silent_fault else { return };
        if start_position.is_none_or(|from| self.attested_end <= from) {
            disk.undo_silent_faults();
            self.silent_fault = None;
        }
    }

    /// Erases the disk and begins a new incarnation.
    pub fn wipe(&mut self, incarnation: u64) {
        self.disk = Some(MemDisk::default());
        self.groups.iter_mut().for_each(LocalGroup::wipe);
        self.peer_disks.clear();
        self.disk_boot = DiskBoot { incarnation, boot_count: 0 };
        (self.is_damaged, self.corruption, self.has_old_disk, self.is_disk_full) = (false, None, false, false);
        (self.attested_end, self.synced_end, self.silent_fault) = (0, 0, None);
        (self.planned_crash, self.disk_copy) = (None, None);
    }

    /// Completes a job of the engine. Returns the frontier up to which the group's state is durable.
    pub(crate) fn complete_job(&mut self, job: EngineJob) -> Frontier {
        let local_group = &mut self.groups[job.group];
        local_group.stored_epoch = local_group.stored_epoch.max(job.frontier.epoch);
        let frontier = job.frontier.clone();
        if let Some(engine_state) = &job.engine_state {
            job.clone().apply(&mut engine_state.entries());
            engine_state.index.iter().for_each(|index| job.apply_to_index(&mut index.entries()));
            job.apply_to_index(&mut local_group.stored_index);
        }
        job.apply(&mut local_group.stored_state);
        frontier
    }

    /// A group's replica, while it runs.
    pub fn replica(&self, group: usize) -> Option<&Replica<InstrumentedMachine>> {
        self.driver(group).map(|driver| &driver.replica)
    }

    /// Whether its process believes that it reaches a peer.
    pub fn reaches(&self, peer: usize) -> bool {
        self.process.as_ref().is_some_and(|process| process.connected_peers.contains(&peer))
    }

    /// A group's replica if it runs in this epoch with the member's role, or else what it lacks.
    pub fn check_role(&self, group: usize, member: &Member, epoch: Epoch) -> Result<&Replica<InstrumentedMachine>, String> {
        let replica = self.replica(group).ok_or("does not run")?;
        let (own_epoch, state) = (replica.settings().configuration.epoch, replica.role());
        match (member.role, state) {
            (Role::Voter, MemberState::Voter) | (Role::Observer, MemberState::Observer) if own_epoch == epoch => Ok(replica),
            _ => Err(format!("is {state} in epoch {}, and should be {} in {}", own_epoch.0, member.role.name(), epoch.0)),
        }
    }
}

/// The first incarnation of a machine's disk.
pub fn initial_incarnation(machine: usize) -> u64 {
    machine as u64 + 1
}

/// A machine's name in a mode whose replicas find their member by name.
pub fn node_name(index: usize) -> String {
    format!("n{index}")
}

pub fn node_index(name: &str) -> usize {
    name[1..].parse().expect("the name comes from `node_name`")
}
