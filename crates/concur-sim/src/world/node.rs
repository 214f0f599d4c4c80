//! One machine: its disk with one log for all groups, its engine, its clock, and while it runs, the process that drives its replicas.

use crate::fault::Fault;
use crate::world::clock::Clock;
use crate::world::local::{Image, Job, Local, Running};
use concur_core::{Epoch, Frontier, Time};
use concur_peers::{DiskSeen, DiskStart};
use concur_store::log::{Log, MemDisk};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// A group that logs less than another gets a checkpoint once the log has grown by this many checkpoint intervals.
pub(crate) const QUIET_CHECKPOINTS: u64 = 4;

/// A machine, up or down.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) process: Option<Box<Process>>,
    /// What it has of each group.
    pub(crate) locals: Vec<Local>,
    /// The disk while no process has it.
    pub(crate) disk: Option<MemDisk>,
    /// How often it was started.
    pub(crate) boot: u64,
    /// Its disk's incarnation, and the start within it.
    pub(crate) life: Life,
    /// Where its log ended when it was started.
    pub(crate) log_end: u64,
    /// What it remembers of other machines' disks; stored on its own disk.
    pub(crate) met: BTreeMap<usize, DiskSeen>,
    /// Its disk is an old copy: its peers refuse it.
    pub(crate) shunned: bool,
    /// A copy of all that is durable, to be put back later.
    pub(crate) copy: Option<Box<Copied>>,
    /// It refused its disk and stays down.
    pub(crate) damaged: bool,
    /// A byte of its disk was changed, of the log or of the state.
    pub(crate) flipped: Option<Fault>,
    /// It runs, or is going to, a program of another version than the group began with.
    pub(crate) foreign: bool,
    /// The feature level that its program knows, and whether it is one that was put back in the place of a newer.
    pub(crate) level: u32,
    pub(crate) went_back: bool,
    /// What its monotonic clock shows while the machine is suspended.
    pub(crate) suspended: Option<Time>,
    /// Its disk lied about a write, or is about to.
    pub(crate) lie: Option<Lie>,
    pub(crate) paused: bool,
    pub(crate) clock: Clock,
    pub(crate) wall_offset_ms: i64,
    /// How many times longer syncs and the engine take.
    pub(crate) sync_factor: u32,
    pub(crate) engine_factor: u32,
    pub(crate) stalled_until: Time,
    /// Lose power at the next such point, until when.
    pub(crate) crash_at: Option<(Point, Time)>,
    /// No restart before.
    pub(crate) down_until: Time,
    pub(crate) disk_full: bool,
    /// Everything in the log below is attested by something durable behind it.
    pub(crate) attested: u64,
    /// Everything in the log below was said to be durable.
    pub(crate) synced: u64,
}

/// A write that a disk lies about.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lie {
    pub(crate) fault: Fault,
    /// From where on the log may not be as it was written; `None` before the write.
    pub(crate) from: Option<u64>,
}

/// A disk's incarnation, and a start in it; later ones are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Life {
    pub(crate) incarnation: u64,
    pub(crate) run: u64,
}

/// What a machine had durable at some moment.
#[derive(Debug)]
pub(crate) struct Copied {
    pub(crate) disk: MemDisk,
    /// What the engine held of each group.
    pub(crate) images: Vec<Image>,
    pub(crate) met: BTreeMap<usize, DiskSeen>,
    pub(crate) life: Life,
    /// Where a log that is opened on it ends.
    pub(crate) log_end: u64,
    /// The epochs of each group in which a start from it may run.
    pub(crate) epochs: Vec<(usize, RangeInclusive<Epoch>)>,
}

/// Where a power loss is aimed at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Point {
    /// After a write, before its sync.
    Written,
    /// After a sync, before anything follows from it.
    Synced,
}

/// A running process: one log, one processor and one engine for the replicas of all groups.
#[derive(Debug)]
pub(crate) struct Process {
    /// The replica of each group that the machine has one of.
    pub(crate) replicas: Vec<Option<Running>>,
    pub(crate) log: Log<MemDisk>,
    /// The processor is taken until then.
    pub(crate) busy_until: Time,
    /// What its monotonic clock showed at the last step.
    pub(crate) stepped_at: Time,
    pub(crate) step_at: Option<Time>,
    pub(crate) wake_at: Option<Time>,
    /// A write is being synced, and where it begins.
    pub(crate) syncing: bool,
    pub(crate) writing_from: u64,
    pub(crate) engine: VecDeque<Job>,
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
            engine: VecDeque::new(),
            stopping: false,
        }
    }

    /// The replicas that it drives, each with its group.
    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Running)> {
        self.replicas.iter().enumerate().filter_map(|(group, running)| Some((group, running.as_ref()?)))
    }
}

impl Node {
    /// A machine that begins groups, or stands by.
    pub(crate) fn new(incarnation: u64, level: u32, locals: Vec<Local>) -> Self {
        Self {
            locals,
            life: Life { incarnation, run: 0 },
            log_end: 0,
            met: BTreeMap::new(),
            shunned: false,
            copy: None,
            process: None,
            disk: Some(MemDisk::default()),
            boot: 0,
            damaged: false,
            flipped: None,
            foreign: false,
            level,
            went_back: false,
            suspended: None,
            lie: None,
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

    /// Whether it is in a group, or was lately.
    pub(crate) fn is_member(&self) -> bool {
        self.locals.iter().any(|local| local.id.is_some())
    }

    /// Whether it was started for a group, and not stopped for good.
    pub(crate) fn may_start(&self) -> bool {
        self.locals.iter().any(|local| local.may_start)
    }

    /// The replica of a group, while it runs.
    pub(crate) fn running(&self, group: usize) -> Option<&Running> {
        self.process.as_ref()?.replicas[group].as_ref()
    }

    pub(crate) fn running_mut(&mut self, group: usize) -> Option<&mut Running> {
        self.process.as_mut()?.replicas[group].as_mut()
    }

    /// What it tells peers of its disk. Each start has a number of its own.
    pub(crate) fn disk_start(&self) -> DiskStart {
        DiskStart { incarnation: self.life.incarnation, boot: self.life.run, run: self.boot, log_end: Some(self.log_end) }
    }

    /// Remembers what a message says of its sender's disk. One that comes late, from an earlier start, says nothing new.
    pub(crate) fn hear(&mut self, sender: usize, start: &DiskStart, log_durable: u64) {
        let seen = self.met.entry(sender).or_default();
        if (start.incarnation, start.boot) >= (seen.incarnation, seen.boot) {
            seen.meet(start);
            seen.hear(log_durable);
        }
    }

    /// Whether it lost promises made to any group.
    pub(crate) fn is_hurt(&self) -> bool {
        (0..self.locals.len()).any(|group| self.is_hurt_in(group))
    }

    /// Whether it lost promises made to this group. If so, it must not vote there with this disk.
    pub(crate) fn is_hurt_in(&self, group: usize) -> bool {
        self.flipped.is_some() || self.lie.is_some() || self.damaged || self.shunned || self.locals[group].mending
    }

    /// Before a start, undoes the disk's last lie unless a later write attests it, and cancels a lie that is still pending.
    pub(crate) fn keep_honest(&mut self, disk: &mut MemDisk) {
        let Some(Lie { from, .. }) = self.lie else { return };
        if from.is_none_or(|from| self.attested <= from) {
            disk.tell_the_truth();
            self.lie = None;
        }
    }

    /// Erases the disk and begins a new incarnation.
    pub(crate) fn wipe(&mut self, incarnation: u64) {
        self.disk = Some(MemDisk::default());
        self.locals.iter_mut().for_each(Local::wipe);
        self.met.clear();
        self.life = Life { incarnation, run: 0 };
        (self.damaged, self.flipped, self.shunned, self.disk_full) = (false, None, false, false);
        (self.attested, self.synced, self.lie) = (0, 0, None);
        (self.crash_at, self.copy) = (None, None);
    }

    /// Completes a job of the engine. Returns the frontier up to which the group's state is durable.
    pub(crate) fn keep(&mut self, job: Job) -> Frontier {
        let local = &mut self.locals[job.group];
        local.entered = local.entered.max(job.frontier.epoch);
        let frontier = job.frontier.clone();
        if let Some(stored) = &job.stored {
            job.clone().apply(&mut stored.entries());
            stored.index.iter().for_each(|index| job.apply_to_index(&mut index.entries()));
            job.apply_to_index(&mut local.index);
        }
        job.apply(&mut local.image);
        frontier
    }
}
