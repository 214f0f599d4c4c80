//! One machine: its disk with one log for all groups, its engine, its clock, and while it runs, the process that drives its replicas.

use crate::fault::Fault;
use crate::world::clock::Clock;
use crate::world::local_group::{EngineJob, LocalGroup, RunningReplica, StateEntries};
use concur_core::{Epoch, Frontier, Time};
use concur_peers::{DiskRecord, DiskReport};
use concur_store::log::{Log, MemDisk};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// A group that logs less than another gets a checkpoint once the log has grown by this many checkpoint intervals.
pub(crate) const QUIET_CHECKPOINTS: u64 = 4;

/// A machine, running or not.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) process: Option<Box<Process>>,
    /// Its state for each group.
    pub(crate) groups: Vec<LocalGroup>,
    /// The disk while no process has it open.
    pub(crate) disk: Option<MemDisk>,
    /// The number of starts.
    pub(crate) boot: u64,
    /// Its disk's incarnation, and the number of the run within it.
    pub(crate) disk_run: DiskRun,
    /// The end of its log at its last start.
    pub(crate) log_end: u64,
    /// Its records of other machines' disks, stored on its own disk.
    pub(crate) peer_disks: BTreeMap<usize, DiskRecord>,
    /// Whether its disk is an old copy, which its peers reject.
    pub(crate) has_old_disk: bool,
    /// A copy of its durable state, to be restored later.
    pub(crate) disk_copy: Option<Box<DiskCopy>>,
    /// Whether it rejected its disk and stays down.
    pub(crate) damaged: bool,
    /// The fault that corrupted or deleted part of its log or state.
    pub(crate) corruption: Option<Fault>,
    /// Whether it runs, or is about to run, a version that is incompatible with the group's original one.
    pub(crate) other_version: bool,
    /// The feature level of its release, and whether it was rolled back to that release.
    pub(crate) level: u32,
    pub(crate) rolled_back: bool,
    /// The reading of its monotonic clock while the machine is suspended.
    pub(crate) suspended: Option<Time>,
    /// A silent write fault that has happened or is pending.
    pub(crate) silent_fault: Option<SilentWriteFault>,
    pub(crate) paused: bool,
    pub(crate) clock: Clock,
    pub(crate) wall_offset_ms: i64,
    /// The slowdown factors of syncs and of the engine.
    pub(crate) sync_factor: u32,
    pub(crate) engine_factor: u32,
    pub(crate) stalled_until: Time,
    /// The point at which it next loses power, and the end of that outage.
    pub(crate) crash_at: Option<(CrashPoint, Time)>,
    /// The earliest time of a restart.
    pub(crate) down_until: Time,
    pub(crate) disk_full: bool,
    /// Every log byte before this position is attested by a later durable write.
    pub(crate) attested: u64,
    /// Every log byte before this position was reported as durable.
    pub(crate) synced: u64,
}

/// A write that the disk loses or misdirects while reporting success.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SilentWriteFault {
    pub(crate) fault: Fault,
    /// The log position from which data may be wrong; `None` before the write.
    pub(crate) from: Option<u64>,
}

/// A disk's incarnation and a run within it; later values compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct DiskRun {
    pub(crate) incarnation: u64,
    pub(crate) run: u64,
}

/// A copy of a machine's durable state.
#[derive(Debug)]
pub(crate) struct DiskCopy {
    pub(crate) disk: MemDisk,
    /// The engine's state for each group.
    pub(crate) stored_states: Vec<StateEntries>,
    pub(crate) peer_disks: BTreeMap<usize, DiskRecord>,
    pub(crate) disk_run: DiskRun,
    /// The end of the log in the copy.
    pub(crate) log_end: u64,
    /// For each group, the epochs in which a node started from the copy may run.
    pub(crate) epochs: Vec<(usize, RangeInclusive<Epoch>)>,
}

/// The point at which a targeted power loss occurs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// After a write, before its sync.
    Written,
    /// After a sync, before any of its effects.
    Synced,
}

/// A running process: one log, one processor and one engine for the replicas of all groups.
#[derive(Debug)]
pub(crate) struct Process {
    /// The replica of each group, if the machine has one.
    pub(crate) replicas: Vec<Option<RunningReplica>>,
    pub(crate) log: Log<MemDisk>,
    /// The CPU is busy until then.
    pub(crate) busy_until: Time,
    /// The reading of its monotonic clock at the last step.
    pub(crate) stepped_at: Time,
    pub(crate) step_at: Option<Time>,
    pub(crate) wake_at: Option<Time>,
    /// Whether a write is being synced, and where that write begins.
    pub(crate) syncing: bool,
    pub(crate) writing_from: u64,
    pub(crate) engine_queue: VecDeque<EngineJob>,
    pub(crate) stopping: bool,
}

impl Process {
    /// A process that opened its log, and has no replica yet.
    pub(crate) fn new(log: Log<MemDisk>, groups: usize, now: Time, local: Time) -> Self {
        Self {
            replicas: (0..groups).map(|_| None).collect(),
            writing_from: log.written().0,
            log,
            busy_until: now,
            stepped_at: local,
            step_at: None,
            wake_at: None,
            syncing: false,
            engine_queue: VecDeque::new(),
            stopping: false,
        }
    }

    /// The replicas that it drives, each with its group.
    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &RunningReplica)> {
        self.replicas.iter().enumerate().filter_map(|(group, running)| Some((group, running.as_ref()?)))
    }
}

impl Node {
    /// Creates a founding or spare machine.
    pub(crate) fn new(incarnation: u64, level: u32, groups: Vec<LocalGroup>) -> Self {
        Self {
            groups,
            disk_run: DiskRun { incarnation, run: 0 },
            log_end: 0,
            peer_disks: BTreeMap::new(),
            has_old_disk: false,
            disk_copy: None,
            process: None,
            disk: Some(MemDisk::default()),
            boot: 0,
            damaged: false,
            corruption: None,
            other_version: false,
            level,
            rolled_back: false,
            suspended: None,
            silent_fault: None,
            paused: false,
            clock: Clock::default(),
            wall_offset_ms: 0,
            sync_factor: 1,
            engine_factor: 1,
            stalled_until: Time(0),
            crash_at: None,
            down_until: Time(0),
            disk_full: false,
            attested: 0,
            synced: 0,
        }
    }

    /// Whether it is a member of a group, or was until recently.
    pub(crate) fn is_member(&self) -> bool {
        self.groups.iter().any(|local| local.id.is_some())
    }

    /// Whether it was started for a group and has not been retired.
    pub(crate) fn may_start(&self) -> bool {
        self.groups.iter().any(|local| local.may_start)
    }

    /// The replica of a group, while it runs.
    pub(crate) fn running(&self, group: usize) -> Option<&RunningReplica> {
        self.process.as_ref()?.replicas[group].as_ref()
    }

    pub(crate) fn running_mut(&mut self, group: usize) -> Option<&mut RunningReplica> {
        self.process.as_mut()?.replicas[group].as_mut()
    }

    /// The disk identity that it reports to peers. Each start has a unique number.
    pub(crate) fn disk_start(&self) -> DiskReport {
        DiskReport { incarnation: self.disk_run.incarnation, boot: self.disk_run.run, nonce: self.boot, log_end: Some(self.log_end) }
    }

    /// Records a message's information about its sender's disk. A late message from an earlier start is ignored.
    pub(crate) fn record_peer_disk(&mut self, sender: usize, start: &DiskReport, log_durable: u64) {
        let seen = self.peer_disks.entry(sender).or_default();
        if (start.incarnation, start.boot) >= (seen.incarnation, seen.boot) {
            seen.record_boot(start);
            seen.record_durable(log_durable);
        }
    }

    /// Whether it has lost durable state of any group.
    pub(crate) fn is_compromised(&self) -> bool {
        (0..self.groups.len()).any(|group| self.is_compromised_in(group))
    }

    /// Whether it has lost durable state of this group. If so, it must not vote there with this disk.
    pub(crate) fn is_compromised_in(&self, group: usize) -> bool {
        self.corruption.is_some() || self.silent_fault.is_some() || self.damaged || self.has_old_disk || self.groups[group].rebuilding
    }

    /// Before a start, undoes a silent write fault unless a later write attests it, and cancels one that is still pending.
    pub(crate) fn undo_undetectable_fault(&mut self, disk: &mut MemDisk) {
        let Some(SilentWriteFault { from, .. }) = self.silent_fault else { return };
        if from.is_none_or(|from| self.attested <= from) {
            disk.undo_silent_faults();
            self.silent_fault = None;
        }
    }

    /// Erases the disk and begins a new incarnation.
    pub(crate) fn wipe(&mut self, incarnation: u64) {
        self.disk = Some(MemDisk::default());
        self.groups.iter_mut().for_each(LocalGroup::wipe);
        self.peer_disks.clear();
        self.disk_run = DiskRun { incarnation, run: 0 };
        (self.damaged, self.corruption, self.has_old_disk, self.disk_full) = (false, None, false, false);
        (self.attested, self.synced, self.silent_fault) = (0, 0, None);
        (self.crash_at, self.disk_copy) = (None, None);
    }

    /// Completes a job of the engine. Returns the frontier up to which the group's state is durable.
    pub(crate) fn complete_job(&mut self, job: EngineJob) -> Frontier {
        let local = &mut self.groups[job.group];
        local.stored_epoch = local.stored_epoch.max(job.frontier.epoch);
        let frontier = job.frontier.clone();
        if let Some(stored) = &job.stored {
            job.clone().apply(&mut stored.entries());
            stored.index.iter().for_each(|index| job.apply_to_index(&mut index.entries()));
            job.apply_to_index(&mut local.index);
        }
        job.apply(&mut local.stored_state);
        frontier
    }
}
