//! Drives a simulated node like a real one: this file starts and stops its process, and the submodules run it. One process drives the
//! replicas of all groups on one log, which is the real one, over a disk in memory; only time is simulated.

mod disk;
mod messages;
mod requests;
mod step;

use crate::checkers::ledger::Violation;
use crate::checkers::witness::Witness;
use crate::fault::Fault;
use crate::outcome::Kept;
use crate::plan::Kind;
use crate::schedule::Group;
use crate::world::World;
use crate::world::events::Thing;
use crate::world::local::Running;
use crate::world::node::Process;
use crate::world::roster::{Roster, name_of};
use crate::world::stored::Stored;
use bytes::Bytes;
use concur_core::{BootCount, Config, Corrupt, GroupId, Ordering, ReplicaId, Rng, Time};
use concur_kv::Ordering as Order;
use concur_replica::{Output, Recovered, Replica, Settings, own_entries};
use concur_store::log::{Log, LogError, LogIdentity, LogOptions, MemDisk};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// So much of a checkpoint is written at once: most take several writes.
pub(crate) const CHECKPOINT_STEP_BYTES: usize = 4096;

impl World<'_> {
    /// Starts a node's process.
    pub(crate) fn start(&mut self, index: usize) -> Result<(), Violation> {
        let (now, world_seed) = (self.now, self.schedule.seed);
        let origin = Time(self.rng.below(1 << 40));
        let node = &mut self.nodes[index];
        let Some(mut disk) = node.disk.take() else { return Ok(()) };
        if node.flipped == Some(Fault::FlippedState) {
            // The real engine verifies all its checksums when it opens. Its own tests show that it detects damage.
            return self.refuse_disk(index, "the state is damaged");
        }
        if node.flipped == Some(Fault::LostState) {
            // A real node notices the loss from its data directory or from a truncated log. Both have their own tests.
            return self.refuse_disk(index, "the state is gone");
        }
        node.keep_honest(&mut disk);
        // The operator never starts a program below the feature level of a group.
        let raised = self.groups.iter().map(|group| group.roster.newest().level).max();
        node.level = node.level.max(raised.unwrap_or_default());
        node.boot += 1;
        node.life.run += 1;
        node.clock.restart(now, origin);
        // A machine that is started anew does not wake up with the time at which it was suspended.
        node.suspended = None;
        let identity = LogIdentity { cluster: 1, node: index as u64 };
        let segment_bytes = self.schedule.tuning.segment_bytes;
        let salt = world_seed ^ (node.life.incarnation - 1);
        let must_exist = node.life.run > 1 && node.attested > 0;
        let options = LogOptions { identity, segment_bytes, spares: 1, salt, checkpoint_step_bytes: CHECKPOINT_STEP_BYTES, must_exist };
        let backup = node.disk_full.then(|| disk.clone());
        let (log, recovered) = match Log::open(disk, options) {
            Ok(opened) => opened,
            Err(LogError::Full { .. } | LogError::Failed { .. }) if backup.is_some() => {
                node.disk = backup;
                self.after(Duration::from_millis(20), Thing::Restart { node: index });
                return Ok(());
            }
            Err(error) => return self.refuse_disk(index, &error.to_string()),
        };
        if recovered.end.0 < node.synced && !node.shunned {
            let (synced, end) = (node.synced, recovered.end.0);
            return Err(Violation::new("durability", format!("the log of r{index} was durable up to {synced} and ends at {end}")));
        }
        (node.attested, node.synced, node.lie) = (recovered.end.0, log.synced().0, None);
        node.log_end = recovered.end.0;
        if let Some(torn) = recovered.torn {
            self.met.insert(if torn.frames_beyond > 0 { "hole before the torn tail at restart" } else { "torn tail at restart" });
        }
        if !recovered.fresh {
            let empty = |group: usize| recovered.groups.get(&id_of(group)).is_none_or(Vec::is_empty);
            let words = |group| if empty(group) { "restarted without records" } else { "restarted from records" };
            self.met.extend((0..self.groups.len()).filter(|&group| self.nodes[index].locals[group].may_start).map(words));
        }
        self.start_replicas(index, log, recovered.groups)
    }

    /// The replicas of all groups that the machine is in come up from what is durable of them.
    fn start_replicas(&mut self, index: usize, log: Log<MemDisk>, mut records: BTreeMap<GroupId, Vec<Bytes>>) -> Result<(), Violation> {
        // Earlier records count too, so that a node that restarts often still reaches a checkpoint.
        let checkpoint_at = log.oldest_need().map_or(log.written(), |(_, at)| at).0;
        let mut process = Process::new(log, self.groups.len(), self.now, self.nodes[index].clock.read(self.now));
        let mut outs = Vec::new();
        for group in 0..self.groups.len() {
            let mut out = Output::default();
            let records = records.remove(&id_of(group)).unwrap_or_default();
            match self.recover(group, index, records, checkpoint_at, &mut out) {
                Ok(None) => continue,
                Ok(running) => process.replicas[group] = running,
                Err(why) => return self.refuse_disk(index, &why.to_string()),
            }
            outs.push((group, out));
        }
        let persisted = process.running().try_for_each(|(group, running)| self.check_persisted(group, index, running));
        self.nodes[index].process = Some(Box::new(process));
        let life = self.nodes[index].life;
        self.note_world(index, || format!("starts, the {}. time in life {} of its disk", life.run, life.incarnation));
        persisted?;
        for (group, mut out) in outs {
            let performed = self.perform(group, index, &mut out).and_then(|()| self.check_chains(group, index));
            performed.map_err(|violation| self.named(group, violation))?;
        }
        self.end_turn(index)
    }

    /// Starts a group's replica in a process that already runs other groups.
    pub(crate) fn start_beside(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let Some(process) = &self.nodes[index].process else { return Ok(()) };
        let (written, mut out) = (process.log.written().0, Output::default());
        let running = match self.recover(group, index, Vec::new(), written, &mut out) {
            Ok(running) => running.expect("the machine is in the group"),
            Err(why) => return Err(Violation::new("damage", format!("r{index} cannot begin in another group: {why}"))),
        };
        self.nodes[index].process.as_mut().expect("it runs").replicas[group] = Some(running);
        self.met.insert("a group came to a machine that ran for others");
        self.perform(group, index, &mut out)?;
        self.end_turn(index)
    }

    /// A group's replica from what is durable of it; `None` if the machine is not to run one.
    fn recover(
        &mut self,
        group: usize,
        index: usize,
        records: Vec<Bytes>,
        checkpoint_at: u64,
        out: &mut Output,
    ) -> Result<Option<Running>, Corrupt> {
        let records_bytes = records.iter().map(|record| record.len() as u64 + 64).sum();
        let Some(settings) = self.settings(group, index) else { return Ok(None) };
        let drawn = &self.groups[group].drawn;
        let machine = Witness::new(drawn.ordering, drawn.keys, self.schedule.reports_everything());
        let node = &self.nodes[index];
        let image = &node.locals[group].image;
        let stored =
            self.schedule.cache_bytes_max().map(|bytes_max| Stored::new(image.clone(), node.locals[group].index.clone(), bytes_max));
        let image = match &stored {
            Some(stored) => own_entries(stored.as_ref())?,
            None => image.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        };
        let (local, wall_ms) = (node.clock.read(self.now), self.wall_ms(index));
        let rng = Rng::new(self.rng.next_u64());
        let from = stored.clone().map(|stored| stored as _);
        let replica = Replica::start_from(settings, Recovered { records, image }, from, machine, local, wall_ms, rng, out)?;
        if replica.machine().kv().started_from_index() == Ok(true) {
            self.met.insert("restarted from the stored index");
        }
        Ok(Some(Running::new(replica, stored, records_bytes, checkpoint_at)))
    }

    /// Checks that a replica's state matches the applied history.
    pub(crate) fn check_chains(&self, group: usize, index: usize) -> Result<(), Violation> {
        let Some(running) = self.nodes[index].running(group) else { return Ok(()) };
        self.groups[group].ledger.check_chains(ReplicaId(index as u8), running.replica.machine().chains())
    }

    /// Checks that neither the durable epoch nor the ballot within it went back.
    fn check_persisted(&self, group: usize, index: usize, running: &Running) -> Result<(), Violation> {
        let node = &self.nodes[index];
        let floor = node.locals[group].ballot;
        let status = running.replica.status();
        let (epoch, ballot) = (status.configuration.epoch, status.protocol.ballot);
        let votes = running.replica.settings().strategy.traits.one_ballot && status.role == "voter";
        let fell = epoch < floor.0 || (epoch == floor.0 && votes && ballot < floor.1);
        if node.shunned || !fell {
            return Ok(());
        }
        Err(Violation::new("persistence", format!("r{index} had made {floor:?} durable and restarts at {ballot} of {epoch:?}")))
    }

    fn refuse_disk(&mut self, index: usize, why: &str) -> Result<(), Violation> {
        let node = &self.nodes[index];
        if !(node.flipped.is_some() || node.lie.is_some()) {
            return Err(Violation::new("damage", format!("r{index} refuses a disk that nobody hurt: {why}")));
        }
        self.met.insert(match node.flipped.or(node.lie.map(|lie| lie.fault)) {
            Some(Fault::LostWrite) => "lost write refused at restart",
            Some(Fault::MisdirectedWrite) => "misdirected write refused at restart",
            Some(Fault::FlippedState) => "damaged state refused at restart",
            Some(Fault::LostSegment) => "lost segment refused at restart",
            Some(Fault::LostState) => "lost state refused at restart",
            _ => "damage refused at restart",
        });
        self.nodes[index].damaged = true;
        self.note_world(index, || format!("refuses to start: {why}"));
        if self.schedule.operated {
            self.plan_rebirth(index);
        }
        Ok(())
    }

    /// How a group's replica is set up; `None` if the machine is not in that group.
    fn settings(&mut self, group: usize, index: usize) -> Option<Settings> {
        let Self { schedule, nodes, groups, .. } = &mut *self;
        let (roster, node) = (&groups[group].roster, &mut nodes[index]);
        let local = &mut node.locals[group];
        let id = local.id.filter(|_| local.may_start)?;
        if local.joins && local.image.is_empty() {
            // The operator who starts it knows the membership.
            local.home = roster.newest_with(id)?.clone();
        }
        let (tuning, home) = (&schedule.tuning, local.home.clone());
        let strategy = roster.strategy(&home.strategy);
        let config = Config {
            group: id_of(group),
            epoch: home.epoch,
            me: id,
            quorums: home.quorums(&strategy),
            heartbeat: tuning.heartbeat,
            election: tuning.election,
            window_max: tuning.window_max,
            message_bytes_max: tuning.message_bytes_max,
            retained_bytes_max: tuning.retained_bytes_max,
        };
        // A copy of a disk must not reuse the ids that the original issued.
        let run = if node.shunned { 1 << 31 | node.boot } else { node.life.run };
        let boot = BootCount(node.life.incarnation << 32 | run);
        let mut settings = Settings::new(Arc::new(config), strategy, boot);
        settings.order = order(&groups[group].drawn);
        settings.configuration = home;
        settings.incarnation = node.life.incarnation;
        settings.joins = node.locals[group].joins;
        settings.strategies = schedule.strategies;
        settings.volume = tuning.volume;
        settings.batches_in_flight_max = tuning.batches_in_flight_max;
        settings.batch_spacing = tuning.batch_spacing;
        settings.batch_commands_max = tuning.batch_commands_max;
        settings.transfer_bytes_max = tuning.transfer_bytes_max;
        settings.feed_bytes_max = tuning.feed_bytes_max;
        settings.close_instances_max = tuning.close_instances_max;
        settings.absence_max = tuning.absence_max;
        settings.session_ttl = tuning.session_ttl;
        settings.lead = tuning.lead.iter().map(|&machine| name_of(machine)).collect();
        settings.lead_calm = tuning.lead_calm;
        settings.votes_first = schedule.votes_first();
        settings.bundle_commands_min = schedule.bundle_commands_min();
        settings.level = node.level;
        settings.record_executions = true;
        Some(settings)
    }

    pub(crate) fn wall_ms(&self, index: usize) -> u64 {
        (1_700_000_000_000 + self.now.0 as i64 / 1_000_000 + self.nodes[index].wall_offset_ms) as u64
    }

    pub(crate) fn is_running(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].process.is_some()
    }

    /// A disk error kills the process; it restarts a little later.
    pub(crate) fn die(&mut self, index: usize, why: &str) {
        self.note_world(index, || format!("stops: {why}"));
        self.stop_process(index);
        if let Some(disk) = &mut self.nodes[index].disk {
            disk.restart();
        }
        let later = Duration::from_nanos(self.rng.below(self.schedule.tuning.election.as_nanos() as u64));
        self.after(later, Thing::Restart { node: index });
    }

    /// The process is gone; the disk stays as the system has it.
    pub(crate) fn stop_process(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(process) = node.process.take() else { return };
        node.disk = Some(process.log.into_disk());
    }

    /// Power is lost: of what was not synced, any subset of sectors stays.
    pub(crate) fn lose_power(&mut self, index: usize) {
        self.note_world(index, || "loses power".to_owned());
        self.stop_process(index);
        let Self { nodes, rng, .. } = self;
        // Often all or nothing, which hits the borders; otherwise sector by sector.
        let mood = rng.below(4);
        if let Some(disk) = &mut nodes[index].disk {
            disk.crash(|versions| match mood {
                0 => 0,
                1 => versions - 1,
                _ => rng.below(versions),
            });
        }
    }

    /// Inspects each replica of a node.
    pub(crate) fn look_at(&mut self, index: usize) -> Result<(), Violation> {
        let mut groups = 0..self.groups.len();
        groups.try_for_each(|group| self.look_at_replica(group, index).map_err(|violation| self.named(group, violation)))
    }

    fn look_at_replica(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let tuning = &self.schedule.tuning;
        let Some(running) = self.nodes[index].running(group) else { return Ok(()) };
        let flights = running.replica.batches_in_flight() > tuning.batches_in_flight_max;
        if flights || running.tokens.len() > 2_000 {
            return Err(Violation::new("bounds", format!("r{index} holds more than it may: {:?}", running.replica.status())));
        }
        if let Some(kept) = &mut self.kept {
            let concur_core::Inspection { retained, retained_bytes, .. } = running.replica.inspect();
            kept.push(Kept { at: self.now.since(Time(1_000_000_000)), node: index, retained, retained_bytes });
        }
        self.leads(group, index).map(drop)
    }
}

/// The name of a group in what is logged and sent.
fn id_of(group: usize) -> GroupId {
    GroupId(group as u64)
}

/// What the store orders, in every epoch alike. Where another strategy may come, a total order is not taken for granted.
fn order(drawn: &Group) -> Ordering {
    match drawn.ordering {
        Order::Total => Ordering::Total,
        Order::PerKey if drawn.wishes.iter().any(|wish| wish.kind == Kind::Switch) => Ordering::Partial,
        Order::PerKey => drawn.strategy.traits.order,
    }
}

/// Describes a message in readable form.
pub(crate) fn describe(roster: &Roster, bytes: &Bytes) -> String {
    use concur_network::{Body, Envelope};
    match Envelope::decode(bytes) {
        Ok(Envelope { body: Body::Protocol(message), epoch, .. }) => (roster.strategy_of(epoch).describe)(&message),
        Ok(Envelope { body, .. }) => format!("{body:?}"),
        Err(error) => error.to_string(),
    }
}
