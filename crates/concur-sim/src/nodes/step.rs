//! A step of a node: it offers events to its replicas, steps those that have work, and performs their output. The checkers see every step.

use crate::checkers::ledger::Violation;
use crate::nodes::id_of;
use crate::world::World;
use crate::world::events::Thing;
use crate::world::node::Process;
use concur_core::{Epoch, Ordering, ReplicaId};
use concur_replica::{Event, Output, Settings};
use std::time::Duration;

impl World<'_> {
    /// Tells a group's replica of something.
    pub(crate) fn offer(&mut self, group: usize, index: usize, event: Event) -> Result<(), Violation> {
        let Some(running) = self.nodes[index].running_mut(group) else { return Ok(()) };
        running.offer(event);
        self.take_turn(index)
    }

    /// The replicas of a machine take a step as soon as it has the processor.
    pub(crate) fn take_turn(&mut self, index: usize) -> Result<(), Violation> {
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
        self.at(at, Thing::Step { node: index, boot });
        Ok(())
    }

    pub(crate) fn step_due(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        self.step(node)
    }

    pub(crate) fn wake(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        let now = self.now;
        let process = self.nodes[node].process.as_mut().expect("it is running");
        if process.wake_at.is_none_or(|at| at > now) {
            return Ok(()); // An earlier step moved it.
        }
        process.wake_at = None;
        if process.step_at.is_some() {
            return Ok(());
        }
        if process.busy_until > now {
            let at = process.busy_until;
            process.step_at = Some(at);
            self.at(at, Thing::Step { node, boot });
            return Ok(());
        }
        self.step(node)
    }

    fn step(&mut self, index: usize) -> Result<(), Violation> {
        let (local, wall_ms) = (self.nodes[index].clock.read(self.now), self.wall_ms(index));
        let process = self.nodes[index].process.as_mut().expect("only a running process steps");
        process.step_at = None;
        assert!(process.stepped_at <= local, "the monotonic clock of r{index} went back");
        process.stepped_at = local;
        // A timer that was set before the clock's rate changed finds nobody due: then everybody looks at the time.
        let nobody = !process.running().any(|(_, running)| running.is_due(local));
        for group in 0..self.groups.len() {
            let Some(running) = self.nodes[index].running_mut(group).filter(|running| nobody || running.is_due(local)) else { continue };
            let mut out = std::mem::take(&mut self.out);
            out.clear();
            running.step(local, wall_ms, &mut out);
            self.perform(group, index, &mut out).map_err(|violation| self.named(group, violation))?;
            self.out = out;
        }
        self.end_turn(index)
    }

    /// Does what a step of a group's replica asks for, except writing its records: that is done for all groups at once.
    pub(crate) fn perform(&mut self, group: usize, index: usize, out: &mut Output) -> Result<(), Violation> {
        self.record_step(group, index, out);
        self.witness(group, index, out)?;
        for outgoing in out.sends.drain(..) {
            self.send(group, index, outgoing);
        }
        let Process { log, replicas, engine, .. } = &mut **self.nodes[index].process.as_mut().expect("only a running process steps");
        let running = replicas[group].as_mut().expect("only a running replica steps");
        if !out.records.is_empty() {
            running.appended = out.through;
        }
        out.fetched.drain(..).for_each(|part| running.collected.add(part));
        for record in out.records.drain(..) {
            running.logged_bytes += record.len() as u64;
            log.append(id_of(group), &record);
        }
        if out.bulk.is_none() && engine.iter().all(|job| job.group != group) {
            out.bulk = running.replica.take_owed();
        }
        if out.install.is_some() || out.bulk.is_some() {
            self.store(group, index, out);
        }
        self.read(group, index, &mut out.views);
        for (token, result) in out.replies.drain(..) {
            self.reply(group, index, token, result)?;
        }
        Ok(())
    }

    /// What the replicas of a machine logged is written, and its processor is taken for as long as their steps took.
    pub(crate) fn end_turn(&mut self, index: usize) -> Result<(), Violation> {
        self.write(index)?;
        let step_max = self.schedule.tuning.step_max.as_nanos() as u64;
        let took = if step_max == 0 { 0 } else { self.rng.below(step_max) };
        if let Some(process) = &mut self.nodes[index].process {
            process.busy_until = self.now + Duration::from_nanos(took);
            self.set_wake(index);
        }
        Ok(())
    }

    /// What the step shows goes to the checkers.
    fn witness(&mut self, group: usize, index: usize, out: &mut Output) -> Result<(), Violation> {
        let me = ReplicaId(index as u8);
        let starts = self.nodes[index].running(group).is_some_and(|running| running.voted_by.is_none());
        let ledger = &mut self.groups[group].ledger;
        if starts {
            ledger.starts(me, self.now);
        }
        let alone = out.notes.iter().any(|(name, _)| *name == "read without a quorum");
        ledger.serves_alone(me, alone, self.now, self.schedule.tuning.election)?;
        self.check_old_copy(group, index)?;
        let voted_by = self.voted_by(group, index, out);
        for &(name, _) in &out.notes {
            self.note_passed(voted_by, name);
            self.chase_passing(group, index, name);
            self.harass(group, index, name);
        }
        self.trace_step(group, index, out);
        let led = if out.notes.is_empty() { None } else { self.leads(group, index)? };
        out.decided.iter().try_for_each(|decision| self.groups[group].ledger.decisions.add(me, decision))?;
        if let Some(commits) = &mut self.commits {
            let own = out.decided.iter().filter_map(|decision| decision.value.id()).filter(|batch| batch.origin == me);
            commits.extend(own.map(|batch| (self.now, batch)));
        }
        self.executed(group, index, out)?;
        let running = self.nodes[index].running(group).expect("only a running replica steps");
        running.replica.machine().take_notes(&mut self.notes);
        let mut notes = std::mem::take(&mut self.notes);
        let applied = notes.applied.drain(..).try_for_each(|mut applied| {
            let changes = std::mem::take(&mut applied.changes);
            self.groups[group].ledger.applied((me, self.now), applied)?;
            self.changed(group, index, &changes)
        });
        notes.looked.drain(..).for_each(|looked| self.groups[group].ledger.looked(looked));
        self.notes = notes;
        led.into_iter().for_each(|(epoch, ballot)| self.chase_leader(group, index, epoch, ballot));
        applied?;
        self.serve_watcher(group, index)?;
        if let Some(configuration) = out.configuration.take() {
            self.configured(group, index, &configuration)?;
        }
        if out.install.is_some() { self.check_chains(group, index) } else { Ok(()) }
    }

    /// By which protocol a replica voted in the step that it has just taken: a vote ends where its epoch does, and another begins only
    /// when the engine holds the beginning of the next, which is in a later step.
    fn voted_by(&mut self, group: usize, index: usize, out: &Output) -> &'static str {
        let running = self.nodes[index].running_mut(group).expect("only a running replica steps");
        let (next, epoch) = (running.replica.settings().strategy.traits.name, running.replica.settings().config.epoch);
        let passed = out.notes.iter().any(|(name, _)| *name == "seal executed");
        // What it applies as it starts may end the epoch in which it went down.
        let before = if passed { epoch.0.saturating_sub(1) } else { epoch.0 };
        let first = self.groups[group].roster.strategy_of(Epoch(before)).traits.name;
        running.voted_by.replace(next).unwrap_or(first)
    }

    /// Counts a transition. One of the swept protocol counts only if that protocol made it, since others have transitions of the same name.
    fn note_passed(&mut self, voted_by: &'static str, name: &'static str) {
        let own = self.schedule.strategy.traits;
        if voted_by == own.name || !own.transitions.contains(&name) {
            self.met.insert(name);
        }
    }

    /// The epoch and ballot at which a replica leads. Checks that no other replica, and no other run of this one, leads at them. A
    /// coordinator gets the same check, but does not otherwise count as a leader.
    pub(crate) fn leads(&mut self, group: usize, index: usize) -> Result<Option<(Epoch, u64)>, Violation> {
        let (boot, shunned) = (self.nodes[index].boot, self.nodes[index].shunned);
        let running = self.nodes[index].running(group).expect("only a running replica leads");
        let Settings { strategy, config, .. } = running.replica.settings();
        // An old copy may lead again what it led before: nobody hears of it.
        if !strategy.traits.one_ballot || shunned {
            return Ok(None);
        }
        let (has_leader, epoch, protocol) = (strategy.traits.has_leader, config.epoch, running.replica.inspect());
        if protocol.role != if has_leader { "leader" } else { "coordinator" } {
            return Ok(None);
        }
        let me = ReplicaId(index as u8);
        // Several replicas may coordinate a round in turn. The inspection shows only a ballot's round, so the owner is added.
        let owner = (!has_leader).then_some(me);
        self.groups[group].ledger.leads((me, boot), (epoch, protocol.ballot, owner))?;
        Ok(has_leader.then_some((epoch, protocol.ballot)))
    }

    /// Checks that all replicas apply the same, and nothing of an epoch after its reconfiguration entry.
    fn executed(&mut self, group: usize, index: usize, out: &Output) -> Result<(), Violation> {
        let me = ReplicaId(index as u8);
        let running = self.nodes[index].running_mut(group).expect("only a running replica executes");
        for &(epoch, instance, id) in &out.executed {
            if epoch < running.epoch {
                let message = format!("r{index} executed {instance} of epoch {}, and had passed on to {}", epoch.0, running.epoch.0);
                return Err(Violation::new("sealed", message));
            }
            running.epoch = epoch;
            let total = self.groups[group].roster.strategy_of(epoch).traits.order == Ordering::Total;
            let ends = self.groups[group].ledger.instance(me, epoch, instance, id, total)?;
            running.epoch.0 += u64::from(ends);
        }
        Ok(())
    }

    /// Plans the next wake-up.
    pub(crate) fn set_wake(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return };
        let Some(wake) = process.running().map(|(_, running)| running.replica.wake_at()).min() else { return };
        let at = node.clock.when(wake).max(process.busy_until).max(self.now + Duration::from_nanos(1));
        if process.wake_at.is_some_and(|planned| planned <= at && planned > self.now) {
            return;
        }
        process.wake_at = Some(at);
        let boot = node.boot;
        self.at(at, Thing::Wake { node: index, boot });
    }
}
