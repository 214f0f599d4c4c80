//! What the state engine has still to write: off the reply path, in small bulks.
//!
//! Changes gather here, and go to the engine's thread when there are enough, or at the next tick. While its queue is full they go on
//! gathering; beyond [`GATHERED_BYTES_MAX`] the node refuses clients' commands until the engine has caught up.
//!
//! If the engine has failed, changes are dropped: memory and the log keep what it lacks.
//!
//! A state machine that reports everything is asked only when the engine has nothing else to do, and so seldom that going through
//! its state takes little of the node's time: at most two copies of the state wait here.

use bytes::Bytes;
use concur_core::{Change, GroupId, StateMachine, Wire};
use concur_peers::PACKED_LEVEL;
use concur_replica::{Bulk, Install, Replica, SnapshotPart, configuration_of};
use concur_store::engine::{
    EngineCommand, EngineError, EngineEvent, EngineImage, EngineOptions, EngineRead, EngineThread, RedbEngine, Refused, Write,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Changes of this many bytes go to the engine without waiting for a tick.
const BULK_BYTES: usize = 512 << 10;
/// More than this waits only if the engine cannot keep up.
const GATHERED_BYTES_MAX: usize = 128 << 20;
/// After reading a machine that reports everything, the node waits this many times as long as the read took, up to `REST_MAX`.
const REST_FACTOR: u32 = 20;
const REST_MAX: Duration = Duration::from_secs(10);

/// What one group changed.
#[derive(Default)]
struct Gathered {
    changes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    mark: Bytes,
    /// The changes are the whole state.
    whole: bool,
}

/// The one [`Behind`] of a node, for all its threads: they share its bound, and none overtakes another's commands.
#[derive(Clone)]
pub(crate) struct SharedBehind(Arc<Mutex<Behind>>);

impl SharedBehind {
    pub(crate) fn new(behind: Behind) -> Self {
        Self(Arc::new(Mutex::new(behind)))
    }

    /// Never held across an await. A thread that panics with it stops the node, and leaves only whole commands behind.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Behind> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Everything that the engine has still to write.
pub(crate) struct Behind {
    engine: EngineThread,
    failed: bool,
    /// The disk is short of room, or the engine's readers wait: it gets nothing that can be put off.
    pub(super) spares: bool,
    gathered: BTreeMap<GroupId, Gathered>,
    /// Commands that the engine's queue had no room for, in order.
    commands: VecDeque<EngineCommand>,
    unsynced: bool,
    /// The state of each group that was begun last: the one that it started with, or a snapshot.
    images: BTreeMap<GroupId, EngineImage>,
    /// The groups whose snapshot the engine is collecting.
    collecting: BTreeSet<GroupId>,
    /// The earliest time at which to read each machine that reports everything again.
    rests: BTreeMap<GroupId, Instant>,
}

impl Behind {
    /// Gives an engine its thread, and returns its reports too. `images` has the state of every group.
    pub(crate) fn start(
        engine: RedbEngine,
        images: BTreeMap<GroupId, EngineImage>,
    ) -> std::io::Result<(Self, mpsc::UnboundedReceiver<EngineEvent>)> {
        let (events, receiver) = mpsc::unbounded_channel();
        let report = move |event| {
            if !matches!(event, EngineEvent::Written(..)) {
                let _ = events.send(event);
            }
        };
        let engine = EngineThread::spawn(engine, EngineOptions::default(), report)?;
        let (gathered, commands, collecting, rests) = Default::default();
        Ok((Self { engine, failed: false, spares: false, gathered, commands, unsynced: false, images, collecting, rests }, receiver))
    }

    /// Sends nothing more to an engine that has failed.
    pub(crate) fn leave_engine(&mut self) {
        self.failed = true;
        self.gathered.clear();
        self.commands.clear();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Adds what a group changed.
    pub(crate) fn write(&mut self, group: GroupId, bulk: Bulk) -> Result<(), EngineError> {
        if self.failed {
            return Ok(());
        }
        if bulk.urgent {
            self.engine.hurry();
        }
        let gathered = self.gathered.entry(group).or_default();
        if bulk.whole {
            *gathered = Gathered { whole: true, ..Gathered::default() };
        }
        gathered.bytes +=
            bulk.changes.iter().map(|change| change.key.len() + change.value.as_ref().map_or(0, Bytes::len) + 32).sum::<usize>();
        let changes = bulk.changes.into_iter().map(|change| (change.key, change.value));
        if gathered.changes.is_empty() {
            // This reuses the allocation, which is large after a mass deletion.
            gathered.changes = changes.collect();
        } else {
            gathered.changes.extend(changes);
        }
        gathered.mark = bulk.mark.to_bytes();
        if gathered.bytes > 2 * GATHERED_BYTES_MAX {
            // An engine that verifies its file takes nothing, and other members go on proposing.
            self.engine.reader().await_verified()?;
        }
        if gathered.bytes >= BULK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Lets the index keep pace with changes that did not wait for a tick.
    pub(crate) fn follow_with_index<M: StateMachine>(&mut self, group: GroupId, replica: &mut Replica<M>) -> Result<(), EngineError> {
        if self.gathered.contains_key(&group) { Ok(()) } else { self.prepare_next_start(group, replica) }
    }

    /// Tells the replica whether the engine is verified. One that keeps up packs some of its file, or else writes some of the index.
    fn prepare_next_start<M: StateMachine>(&mut self, group: GroupId, replica: &mut Replica<M>) -> Result<(), EngineError> {
        let verifies = !self.engine.reader().is_verified();
        replica.engine_verifies(verifies);
        if verifies || self.failed || self.spares || !self.commands.is_empty() || !replica.may_pack() {
            return Ok(());
        }
        let command = if self.engine.reader().is_packed() {
            let bulk: Vec<_> = replica.index_changes().into_iter().map(|change| (change.key, change.value)).collect();
            (!bulk.is_empty()).then_some(EngineCommand::Index(group, bulk))
        } else {
            (self.engine.queued_bytes() == 0).then_some(EngineCommand::Pack)
        };
        self.unsynced |= command.is_some();
        command.map_or(Ok(()), |command| self.then(command))
    }

    /// Takes what no step hands out: the latest changes, and the index. With `now`, a machine that reports everything is asked only
    /// if it is time, and the engine idle.
    pub(crate) fn take_owed<M: StateMachine>(
        &mut self,
        group: GroupId,
        replica: &mut Replica<M>,
        now: Option<Instant>,
    ) -> Result<(), EngineError> {
        let is_busy = || self.failed || !self.commands.is_empty() || self.engine.queued_bytes() > 0;
        let rests =
            replica.reports_everything() && now.is_some_and(|now| self.rests.get(&group).is_some_and(|until| now < *until) || is_busy());
        let began = Instant::now();
        if !rests && let Some(bulk) = replica.take_owed() {
            let ended = Instant::now();
            self.rests.insert(group, ended + (REST_FACTOR * (ended - began)).min(REST_MAX));
            self.write(group, bulk)?;
        }
        self.prepare_next_start(group, replica)
    }

    /// Has the engine collect a part of a snapshot that a group fetches, so that little is left to do when the last one is there.
    pub(crate) fn collect<M: StateMachine>(
        &mut self,
        group: GroupId,
        part: SnapshotPart,
        replica: &mut Replica<M>,
    ) -> Result<(), EngineError> {
        if part.first {
            let image = self.images[&group].following();
            replica.fetched_into(Arc::new(image.clone()));
            self.images.insert(group, image);
            self.collecting.insert(group);
            if configuration_of(&part.entries.to_vec())
                .is_ok_and(|found| found.is_some_and(|configuration| configuration.level >= PACKED_LEVEL))
            {
                self.commands.push_back(EngineCommand::Pack);
            }
            self.commands.push_back(EngineCommand::BeginInstall(group));
        }
        self.commands.push_back(EngineCommand::InstallEncoded(group, part.entries));
        self.submit()
    }

    /// Drops the collected parts of a snapshot that a group no longer fetches.
    pub(crate) fn collect_no_more(&mut self, group: GroupId) -> Result<(), EngineError> {
        if !self.collecting.remove(&group) {
            return Ok(());
        }
        self.commands.push_back(EngineCommand::GiveUpInstall(group));
        self.submit()
    }

    /// Whether so much waits for the engine that no more of a snapshot should come.
    pub(crate) fn has_enough(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Replaces a group's state by the snapshot that was collected.
    pub(crate) fn install<M: StateMachine>(
        &mut self,
        group: GroupId,
        install: Install,
        replica: &mut Replica<M>,
    ) -> Result<(), EngineError> {
        replica.stored_in(Arc::new(self.images[&group].clone()));
        self.collecting.remove(&group);
        self.gathered.remove(&group);
        self.commands.push_back(EngineCommand::FinishInstall(group, install.mark.to_bytes()));
        self.submit()
    }

    /// Hands everything that gathered to the engine.
    pub(crate) fn flush(&mut self) -> Result<(), EngineError> {
        self.submit()?;
        if !self.commands.is_empty() {
            return Ok(());
        }
        self.gather_up();
        self.submit()
    }

    /// Queues all gathered changes after the waiting commands.
    fn gather_up(&mut self) {
        for (group, gathered) in std::mem::take(&mut self.gathered) {
            let write = Write { group, bulk: gathered.changes, mark: gathered.mark };
            self.commands.push_back(if gathered.whole { EngineCommand::Replace(write) } else { EngineCommand::Write(write) });
            self.unsynced = true;
        }
    }

    /// Asks the engine to sync, if it got changes since the last sync.
    pub(crate) fn sync(&mut self) -> Result<(), EngineError> {
        self.flush()?;
        if std::mem::take(&mut self.unsynced) {
            self.commands.push_back(EngineCommand::Sync);
        }
        self.submit()
    }

    /// Has the engine carry out a command after all changes so far.
    pub(crate) fn then(&mut self, command: EngineCommand) -> Result<(), EngineError> {
        self.gather_up();
        self.commands.push_back(command);
        self.submit()
    }

    /// A reader of the engine's state; `None` if the engine has failed.
    pub(crate) fn reader(&self) -> Option<Arc<dyn EngineRead>> {
        (!self.failed).then(|| self.engine.reader())
    }

    /// Whether the engine is so far behind that nothing more should be added.
    pub(crate) fn is_overfull(&self) -> bool {
        self.gathered.values().map(|gathered| gathered.bytes).sum::<usize>() > GATHERED_BYTES_MAX
    }

    fn submit(&mut self) -> Result<(), EngineError> {
        if self.failed {
            self.commands.clear();
        }
        while let Some(command) = self.commands.pop_front() {
            match self.engine.submit(command) {
                Ok(()) => {}
                Err(Refused::Busy(command)) => {
                    self.commands.push_front(command);
                    return Ok(());
                }
                Err(Refused::Failed(error)) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The whole state, as the engine is to have it.
pub(crate) fn whole<M: StateMachine>(replica: &Replica<M>) -> Bulk {
    let changes = replica.snapshot().1.into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
    Bulk { changes, mark: replica.mark(), urgent: true, whole: true }
}
