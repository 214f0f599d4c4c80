//! What a node writes: the records of all groups to one log, one sync at a time for all that waits, and what was applied to one engine, off
//! the reply path.

use crate::checkers::ledger::Violation;
use crate::nodes::id_of;
use crate::world::World;
use crate::world::events::Thing;
use crate::world::local::{Image, Job};
use crate::world::node::{Lie, Node, Point, Process, QUIET_CHECKPOINTS};
use crate::world::stored::Stored;
use concur_core::{StoredImage, Ticket};
use concur_replica::{Event, Output, Settings, ViewAsk, ViewPart};
use concur_store::log::{LogError, SECTOR};
use std::time::Duration;

/// The delay before retrying a write that found the disk full.
const FULL_RETRY: Duration = Duration::from_millis(100);
/// The longest job of a slow engine, in election timeouts.
const SLOW_ELECTIONS_MAX: u32 = 8;
/// Of a million reads of a view, so many find it gone.
const LOST_VIEWS: u32 = 20_000;

impl World<'_> {
    /// Starts a write of all that was appended, unless one is under way.
    pub(crate) fn write(&mut self, index: usize) -> Result<(), Violation> {
        let checkpoint_bytes = self.schedule.tuning.checkpoint_bytes;
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running process writes");
        if process.syncing || process.log.pending_bytes() == 0 {
            return Ok(());
        }
        if let Some((group, word)) = process.checkpoint_due(checkpoint_bytes) {
            process.checkpoint(group);
            self.met.insert(word);
        }
        let from = process.log.written().0;
        // A write of one sector cannot tear: most of these power losses wait for a longer one.
        let strikes = process.log.pending_bytes() > SECTOR || self.rng.chance(150_000);
        let written = process.log.write();
        // The disk may have lied about one part of the write and failed in the next.
        if let Some(Lie { fault, from: told @ None }) = &mut node.lie
            && process.log.disk().has_lied()
        {
            *told = Some(from);
            self.met.insert(fault.name());
        }
        match written {
            Ok(_) => {}
            Err(LogError::Full { .. }) => {
                self.met.insert("log full");
                let boot = node.boot;
                self.after(FULL_RETRY, Thing::Rewrite { node: index, boot });
                return Ok(());
            }
            Err(_) => {
                self.met.insert("write failed");
                self.die(index, "a write failed");
                return Ok(());
            }
        }
        process.writing_from = from;
        process.syncing = true;
        process.replicas.iter_mut().flatten().for_each(|running| running.syncing = running.appended);
        if let Some((Point::Written, until)) = node.crash_at.filter(|_| strikes) {
            node.crash_at = None;
            node.down_until = until;
            self.met.insert("power lost between write and sync");
            self.lose_power(index);
            return Ok(());
        }
        let (least, most) = self.schedule.tuning.sync;
        let took = Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64));
        let (boot, factor, stalled) = (node.boot, node.sync_factor, node.stalled_until);
        let at = (self.now + took * factor).max(stalled);
        self.at(at, Thing::Synced { node: index, boot });
        Ok(())
    }

    pub(crate) fn rewrite(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        let process = self.nodes[node].process.as_mut().expect("it is running");
        if process.log.refill().is_err() {
            self.die(node, "the log failed");
            return Ok(());
        }
        self.write(node)
    }

    pub(crate) fn synced(&mut self, index: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(index, boot) {
            return Ok(());
        }
        let node = &mut self.nodes[index];
        if node.stalled_until > self.now {
            let at = node.stalled_until;
            self.at(at, Thing::Synced { node: index, boot });
            return Ok(());
        }
        let process = node.process.as_mut().expect("it is running");
        if process.log.sync().is_err() {
            self.met.insert("sync failed");
            self.die(index, "a sync failed");
            return Ok(());
        }
        assert!(std::mem::take(&mut process.syncing), "a sync was under way");
        let durable: Vec<(usize, Ticket)> = process.running().map(|(group, running)| (group, running.syncing)).collect();
        (node.attested, node.synced) = (process.writing_from, process.log.synced().0);
        if node.lie.and_then(|lie| lie.from).is_some_and(|from| from < node.attested) {
            process.log.disk_mut().stand_by_its_lies();
        }
        if let Some((Point::Synced, until)) = node.crash_at {
            node.crash_at = None;
            node.down_until = until;
            self.met.insert("power lost between sync and send");
            self.lose_power(index);
            return Ok(());
        }
        if process.log.pending_bytes() == 0 {
            (0..self.groups.len()).try_for_each(|group| self.check_ballot(group, index))?;
        }
        // Start the next write before releasing the messages that waited for this one, so the disk is never idle.
        self.write(index)?;
        self.chase_synced(index);
        for (group, through) in durable {
            if let Some(running) = self.nodes[index].running_mut(group) {
                running.offer(Event::Durable(through));
            }
        }
        self.take_turn(index)
    }

    /// All that a voter said is durable: its ballot never falls behind that.
    fn check_ballot(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let Some(running) = self.nodes[index].running(group).filter(|running| running.replica.role() == "voter") else { return Ok(()) };
        let Settings { config, strategy, .. } = running.replica.settings();
        // Where there is no such ballot, only the epoch is looked at.
        let ballot = if strategy.traits.one_ballot { running.replica.inspect().ballot } else { 0 };
        let durable = (config.epoch, ballot);
        let Node { locals, shunned, .. } = &mut self.nodes[index];
        let before = locals[group].ballot;
        locals[group].ballot = before.max(durable);
        if durable < before && !*shunned {
            return Err(Violation::new("persistence", format!("r{index} had made {before:?} durable and is at {durable:?}")));
        }
        Ok(())
    }

    /// Gives the engine what a step changed.
    pub(crate) fn store(&mut self, group: usize, index: usize, out: &mut Output) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running process stores");
        let idle = process.engine.is_empty();
        let running = process.replicas[group].as_mut().expect("only a running replica stores");
        let install = out.install.take().map(|install| running.collected.install(install));
        if let Some(stored) = running.stored.as_mut().filter(|_| install.is_some()) {
            *stored = Stored::new(Image::new(), Image::new(), stored.cache_bytes_max());
            running.replica.stored_in(stored.clone());
        }
        let stored = running.stored.clone();
        let index_changes = if out.bulk.is_some() { running.replica.index_changes() } else { Vec::new() };
        for (replace, bulk, index_changes) in [(true, install, Vec::new()), (false, out.bulk.take(), index_changes)] {
            let Some(bulk) = bulk else { continue };
            if replace {
                self.met.insert("state installed");
            }
            let frontier = bulk.mark.frontier;
            let replace = replace || bulk.whole;
            let waits = process.engine_waits(idle) && !replace;
            match process.engine.back_mut().filter(|job| waits && !job.replace && job.group == group) {
                Some(job) => {
                    job.changes.extend(bulk.changes);
                    job.index_changes.extend(index_changes);
                    job.frontier = frontier;
                }
                None => {
                    process.engine.push_back(Job { group, replace, changes: bulk.changes, index_changes, frontier, stored: stored.clone() })
                }
            }
        }
        if idle {
            self.start_engine(index);
        }
    }

    fn start_engine(&mut self, index: usize) {
        let node = &self.nodes[index];
        if node.process.as_ref().is_none_or(|process| process.engine.is_empty()) {
            return;
        }
        let (least, most) = self.schedule.tuning.engine;
        let (boot, factor) = (node.boot, node.engine_factor);
        let took = Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64));
        // A slow engine's job may outlast the fault, but not the timeout of the liveness check.
        let took = (took * factor).min(took.max(self.schedule.tuning.election * SLOW_ELECTIONS_MAX));
        self.after(took, Thing::Stored { node: index, boot });
    }

    pub(crate) fn stored(&mut self, index: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(index, boot) {
            return Ok(());
        }
        let process = self.nodes[index].process.as_mut().expect("it is running");
        let Some(job) = process.engine.pop_front() else { return Ok(()) };
        let group = job.group;
        let frontier = self.nodes[index].keep(job);
        self.start_engine(index);
        self.offer(group, index, Event::Stored(frontier))
    }

    /// Schedules the reads of engine views that a replica asked for.
    pub(crate) fn read(&mut self, group: usize, index: usize, asks: &mut Vec<ViewAsk>) {
        for ask in asks.drain(..) {
            let (ViewAsk::Open(view) | ViewAsk::Next(view)) = ask;
            if ask == ViewAsk::Open(view) {
                self.open_view(group, index, view);
            }
            let (least, most) = self.schedule.tuning.engine;
            let node = &self.nodes[index];
            let (boot, factor) = (node.boot, node.engine_factor);
            let took = if ask == ViewAsk::Open(view) {
                // It is opened once the engine has what was applied.
                let waits = node.process.as_ref().map_or(0, |process| process.engine.len() as u32);
                Duration::from_nanos(self.rng.between(least.as_nanos() as u64, most.as_nanos() as u64)) * (1 + waits) * factor
            } else {
                // A part was read while the one before it was on its way.
                Duration::from_nanos(self.rng.below(least.as_nanos() as u64 + 1)) * factor
            };
            self.after(took.min(self.schedule.tuning.election * SLOW_ELECTIONS_MAX), Thing::Viewed { group, node: index, boot, view });
        }
    }

    /// The state as it stands once the engine has all that was applied so far.
    fn open_view(&mut self, group: usize, index: usize, view: u64) {
        let running = self.nodes[index].running_mut(group).expect("only a running replica reads");
        running.views.retain(|&view, _| running.replica.needs_view(view));
        if let Some(owed) = running.replica.take_owed() {
            self.store(group, index, &mut Output { bulk: Some(owed), ..Output::default() });
        }
        let Node { locals, process, .. } = &mut self.nodes[index];
        let (mut image, process) = (locals[group].image.clone(), process.as_mut().expect("it runs"));
        process.engine.iter().filter(|job| job.group == group).for_each(|job| job.clone().apply(&mut image));
        let running = process.replicas[group].as_mut().expect("it runs");
        running.views.insert(view, image.into_iter().collect());
    }

    /// A part of a view was read; now and then the engine has dropped the view.
    pub(crate) fn viewed(&mut self, group: usize, index: usize, boot: u64, view: u64) -> Result<(), Violation> {
        if !self.is_running(index, boot) {
            return Ok(());
        }
        let bytes_max = self.schedule.tuning.transfer_bytes_max;
        let running = self.nodes[index].running_mut(group).expect("it is running");
        if self.rng.chance(LOST_VIEWS) {
            running.views.remove(&view);
            self.met.insert("view lost");
        }
        let part = running.views.get_mut(&view).map(|left| {
            let mut entries = left.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
            let Ok(part) = ViewPart::read(&mut entries, bytes_max);
            left.drain(..part.entries.len());
            part
        });
        self.offer(group, index, Event::View(view, part))
    }
}

impl Process {
    /// The group whose records a checkpoint is to replace, if the log has grown by enough since its last: of several the one that waits
    /// longest for its turn, or large checkpoints of some would keep the others from theirs. The group that logged most waits least.
    fn checkpoint_due(&self, checkpoint_bytes: u64) -> Option<(usize, &'static str)> {
        let written = self.log.written().0;
        let (busiest, _) = self.running().max_by_key(|(_, running)| running.logged_bytes)?;
        let turns = self.running().map(|(group, running)| {
            let patience = if group == busiest { 1 } else { QUIET_CHECKPOINTS };
            ((written - running.checkpoint_at) / patience, group)
        });
        let (_, group) = turns.filter(|&(grown, _)| grown > checkpoint_bytes).max()?;
        Some((group, if group == busiest { "log checkpoint" } else { "log checkpoint of a quiet group" }))
    }

    /// Begins a checkpoint of a group.
    fn checkpoint(&mut self, group: usize) {
        let running = self.replicas[group].as_mut().expect("only a running replica is checkpointed");
        (running.checkpoint_at, running.logged_bytes) = (self.log.written().0, 0);
        let records = running.replica.checkpoint();
        let bytes = records.iter().map(|record| record.len() as u64 + 64).sum();
        let [_, last, next] = running.checkpoints_bytes;
        running.checkpoints_bytes = [last, next, bytes];
        self.log.checkpoint(id_of(group), records);
    }

    /// Whether the last job in the engine's queue has not begun.
    fn engine_waits(&self, was_idle: bool) -> bool {
        self.engine.len() > usize::from(!was_idle)
    }
}
