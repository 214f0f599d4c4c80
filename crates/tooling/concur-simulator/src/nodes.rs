//! The [`Mode`] of an ordinary run: its replicas' settings, and the checks of their steps, messages and replies.

mod driver_controls;
mod messages;
mod requests;
mod resources;
mod step;

use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::checkers::ledger::Violation;
use crate::cluster::events::InflightMessage;
use crate::cluster::{ActiveEpisode, Mode, START_TIME};
use crate::fault::Fault;
use crate::kind::Ordering as Order;
use crate::outcome::RetentionSample;
use crate::plan::ChangeKind;
use crate::schedule::Group;
use crate::world::events::Event;
use crate::world::membership_history::machine_name;
use crate::world::{OrdinaryRun, World};
use concur_base::{Epoch, Ordering, ReplicaId, Strategy};
use concur_replica::{OutgoingMessage, Output, Settings};
use std::time::Duration;

impl<'a> Mode<'a> for OrdinaryRun<'a> {
    type Event = Event;

    const HAS_CONNECTIONS: bool = false;
    const FLUSH_DELAY_MS: Option<(u64, u64)> = None;
    const LOG_SPARSENESS: u32 = 1;
    const DELAYS_STALE_MESSAGES: bool = false;
    const ACCEPTS_PIECES: bool = true;

    fn handle_event(world: &mut World<'a>, event: Event) -> Result<(), Violation> {
        world.handle_event(event)
    }

    fn prepare_replica(world: &mut World<'a>, group: usize, node: usize) -> Option<(Settings, InstrumentedMachine)> {
        let (settings, spec) = (world.replica_settings(group, node)?, &world.run.groups[group].spec);
        Some((settings, InstrumentedMachine::new(world.run.kind, spec, world.schedule.reports_full_state())))
    }

    fn check_step(world: &mut World<'a>, group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        if let Some(bytes_max) = world.schedule.retention_change(world.now).filter(|_| world.run.overload.is_none())
            && let Some(driver) = world.nodes[node].driver_mut(group)
        {
            driver.replica.trim_memory(bytes_max);
        }
        world.set_driver_controls(group, node);
        world.check_step(group, node, out)
    }

    fn take_replies(world: &mut World<'a>, group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        out.unconfirmed_members.drain(..).try_for_each(|(token, unconfirmed)| world.check_confirmation(group, node, token, unconfirmed))?;
        out.replies.drain(..).try_for_each(|(token, result)| world.handle_replica_reply(group, node, token, result))
    }

    fn receive(world: &mut World<'a>, group: usize, node: usize, message: InflightMessage) -> Result<(), Violation> {
        world.receive_message(group, node, message)
    }

    fn begin_fault(world: &mut World<'a>, index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        world.begin_fault(index, active)
    }

    fn end_fault(world: &mut World<'a>, index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        match active.episode.fault {
            Fault::Flap => world.links.set_flapping_partition(index, &active.episode, &active.positions, false),
            Fault::LostDisk => world.heal_partition(index),
            Fault::Chase => world.set_chase_active(false),
            _ => world.end_machine_fault(active)?,
        }
        Ok(())
    }

    fn can_damage(world: &World<'a>, node: usize) -> bool {
        (0..world.run.groups.len()).all(|group| world.can_damage_in(group, node))
    }

    fn handle_lost_disk(world: &mut World<'a>, node: usize) {
        if world.schedule.operated {
            world.plan_disk_replacement(node);
        }
    }

    fn handle_stop(world: &mut World<'a>, node: usize) {
        for request in world.take_held_requests(node) {
            world.mark_undelivered(request.group, request.requester, request.attempt);
        }
    }

    fn machine_of(&self, group: usize, _node: usize, id: ReplicaId) -> Option<usize> {
        self.groups[group].membership.machine_of(id)
    }

    fn strategy_of(world: &World<'a>, group: usize, epoch: Epoch) -> Strategy {
        world.run.groups[group].membership.strategy_of(epoch)
    }

    fn locate(world: &World<'a>, group: usize, _node: usize, violation: Violation) -> Violation {
        world.add_group_prefix(group, violation)
    }

    fn send(world: &mut World<'a>, group: usize, node: usize, outgoing: OutgoingMessage) {
        world.queue_message(group, node, outgoing);
    }

    fn sync_duration(world: &mut World<'a>, node: usize, bytes: usize, latency: Duration) -> Duration {
        world.limit_sync(node, bytes, latency)
    }

    fn handle_sync(world: &mut World<'a>, node: usize) {
        world.maybe_strike_after_sync(node);
    }
}

impl World<'_> {
    /// Checks that a replica's state matches the applied history.
    pub(crate) fn check_chains(&self, group: usize, node_index: usize) -> Result<(), Violation> {
        let Some(driver) = self.nodes[node_index].driver(group) else { return Ok(()) };
        self.run.groups[group].ledger.check_chains(ReplicaId(node_index as u8), driver.replica.machine().chains())
    }

    /// The settings of a group's replica; `None` if the machine is not in that group.
    fn replica_settings(&mut self, group: usize, node_index: usize) -> Option<Settings> {
        let (membership, local_group) = (&self.run.groups[group].membership, &mut self.nodes[node_index].groups[group]);
        let id = local_group.id.filter(|_| local_group.may_start)?;
        if local_group.joined_existing && local_group.stored_state.is_empty() {
            // The operator that starts the node knows the current membership.
            local_group.initial_config = membership.latest_with(id)?.clone();
        }
        let (tuning, mut settings) = (&self.schedule.tuning, self.node_settings(group, node_index, id));
        settings.order = replica_ordering(&self.run.groups[group].spec);
        // The tuning varies with the seed, so that a short run reaches every limit and timeout.
        settings.fanout = tuning.volume;
        settings.batches_in_flight_max = tuning.batches_in_flight_max;
        settings.batch_spacing = tuning.batch_spacing;
        settings.batch_commands_max = tuning.batch_commands_max;
        settings.feed_bytes_max = tuning.feed_bytes_max;
        settings.caught_up_lag_max = tuning.close_instances_max;
        settings.session_ttl = tuning.session_ttl;
        settings.preferred_leaders = tuning.lead.iter().map(|&machine| machine_name(machine)).collect();
        settings.hold_down = tuning.lead_calm;
        match &self.run.overload {
            Some(overload) => settings.batch_bytes_max = overload.schedule.batch_bytes_max,
            None => self.schedule.vary_settings(&mut settings),
        }
        // The limits of these runs assume that only their clients propose.
        if self.run.is_measured() {
            (settings.digest_interval, settings.sleep_after) = (None, None);
        } else if self.schedule.has_driver_controls() {
            // A few clients never reach a node's limits.
            (settings.pending_commands_max, settings.pending_reads_max, settings.batch_bytes_max) = (4, 4, 512);
        }
        Some(settings)
    }

    /// Checks each replica of a node.
    pub(crate) fn check_node(&mut self, node_index: usize) -> Result<(), Violation> {
        let mut groups = 0..self.run.groups.len();
        groups.try_for_each(|group| self.check_replica(group, node_index).map_err(|violation| self.add_group_prefix(group, violation)))
    }

    fn check_replica(&mut self, group: usize, node_index: usize) -> Result<(), Violation> {
        let tuning = &self.schedule.tuning;
        let Some(driver) = self.nodes[node_index].driver(group) else { return Ok(()) };
        let exceeds_window = driver.replica.fullest_lane_batch_count() > tuning.batches_in_flight_max;
        let pending_requests_max = 2_000 + self.run.overload.as_ref().map_or(0, |_| driver.replica.settings().pending_commands_max);
        if exceeds_window || driver.pending_requests.len() > pending_requests_max {
            return Err(Violation::new(
                "bounds",
                format!("r{node_index} exceeds its limit of in-flight batches or pending requests: {:?}", driver.replica.status()),
            ));
        }
        if let Some(samples) = &mut self.run.retention_samples {
            let concur_base::Inspection { retained: retained_instances, retained_bytes, .. } = driver.replica.inspect();
            samples.push(RetentionSample { at: self.now.since(START_TIME), node: node_index, retained_instances, retained_bytes });
        }
        self.check_leadership(group, node_index).map(drop)
    }
}

/// The replica's ordering, which is the same in every epoch. If the strategy may be switched, a total order cannot be assumed.
fn replica_ordering(spec: &Group) -> Ordering {
    match spec.ordering {
        Order::Total => Ordering::Total,
        Order::PerKey if spec.wishes.iter().any(|planned| planned.kind == ChangeKind::Switch) => Ordering::Partial,
        Order::PerKey => spec.strategy.traits.order,
    }
}
