//! The [`Mode`] of a run with namespaces: starts the replicas that a node hosts, and passes their steps to the checkers.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::apply::ApplyExt;
use crate::namespaces::apply::operator::ApplyOperatorExt;
use crate::namespaces::clients::ClientsExt;
use crate::namespaces::faults::FaultsExt;
use crate::namespaces::host::{Host, HostedReplica, Waiter};
use crate::namespaces::local_reads::LocalReadsExt;
use crate::namespaces::machine::new_machine;
use crate::namespaces::network::NetworkExt;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::process::ProcessExt;
use crate::namespaces::residency::ResidencyExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{Event, NamespaceRun, World};
use bytes::Bytes;
use concur_base::{BootCount, Epoch, GroupId, Health, Ordering, ReplicaId, Strategy};
use concur_directory::Directory;
use concur_peers::{Configuration, Member, Role};
use concur_replica::{Event as ReplicaEvent, Output, Request, RequestId, Settings};
use concur_simulator::kind::OpId;
use concur_simulator::{
    ActiveEpisode, InflightMessage, InstrumentedMachine, Mode, Node, Violation, describe_epoch, group_index, node_name,
};
use easy_ext::ext;
use std::sync::Arc;
use std::time::Duration;

impl<'a> Mode<'a> for NamespaceRun {
    type Event = Event;

    fn handle_event(world: &mut World, event: Event) -> Result<(), Violation> {
        match event {
            Event::Reply { node, waiter: Waiter::Client(write), body, .. } => world.handle_client_reply(node, write, body.is_some())?,
            Event::Reply { waiter: Waiter::Reader { .. } | Waiter::LateReader, .. } => {}
            Event::Reply { node, boot, .. } | Event::Advance { node, boot, .. } | Event::EndJob { node, boot, .. }
                if !world.is_running(node, boot) => {}
            Event::Reply { node, waiter: Waiter::Job(job), body, .. } => world.finish_operation(node, job, body)?,
            Event::Advance { node, job, .. } => world.advance_job(node, job)?,
            Event::EndJob { node, job, .. } => world.end_job(node, job),
            Event::Pass { node } => world.handle_pass(node)?,
            Event::Join { node } => world.handle_join(node)?,
            Event::Retire { node } => world.retire(node),
            Event::Request(request) => world.send_request(*request),
            Event::Step { operator, order } => world.deliver_step(operator, *order),
            Event::Crash { node, boot } if !world.is_healed && world.is_running(node, boot) => world.crash(node, 20, 500),
            Event::Crash { .. } => {}
        }
        Ok(())
    }

    fn prepare_replica(world: &mut World, index: usize, node: usize) -> Option<(Settings, InstrumentedMachine)> {
        let (group, run, disk) = (world.run.group_id(index), world.next_id(), world.incarnation(node));
        let Host { hosting: Some(hosting), replicas, .. } = &mut world.run.hosts[node] else { return None };
        let record = hosting.groups.get(&group).filter(|_| !hosting.is_sealed(group))?;
        let is_hidden = world.run.ledger.is_directory(group) || hosting.hidden.contains(&group);
        let local = HostedReplica { run, name: record.name.clone(), is_hidden, ..HostedReplica::default() };
        replicas.entry(group).or_insert(local).learn_members(&record.configuration);
        world.run.ledger.group_mut(group).record_start(disk, record);
        world.replica_parts(node, group)
    }

    fn check_step(world: &mut World, index: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let (group, version) = (world.run.group_id(index), world.run.ledger.directory.version);
        let replica = world.nodes[node].replica(index).expect("only a running replica steps");
        let local = world.run.hosts[node].replicas.get_mut(&group).expect("the node hosts it");
        let is_start = !std::mem::replace(&mut local.has_stepped, true);
        let configuration = (is_start || out.configuration.is_some()).then(|| replica.settings().configuration.clone());
        configuration.iter().for_each(|configuration| local.learn_members(configuration));
        let leader = if out.records.is_empty() { local.leader } else { replica.inspect().leader };
        let has_new_leader = std::mem::replace(&mut local.leader, leader) != leader;
        let applied_count = world.run.ledger.record_step(group, &world.nodes[node], out, is_start)?;
        if world.run.has_two_regions {
            let quorums = &mut world.run.ledger.groups.entry(group).or_default().quorums;
            quorums.record_member(replica.settings(), replica.role())?;
            world.coverage.extend(quorums.has_tie_break(replica.settings().config.epoch).then_some("tie broken"));
            world.coverage.extend(out.trace_notes.iter().map(|(note, _)| *note).filter(|note| *note == "region relapsed"));
        }
        if let Some((cost, process)) = world.run.cost.as_ref().zip(world.nodes[node].process.as_mut()) {
            process.step_cost += Duration::from_nanos(std::mem::take(&mut local.input).step_cost_ns(cost, applied_count, out));
        }
        if has_new_leader || configuration.is_some() || (world.run.ledger.is_directory(group) && out.has_state_changed) {
            world.request_pass(node);
        }
        configuration.iter().try_for_each(|configuration| world.check_configuration(node, group, configuration))?;
        if !world.run.ledger.is_directory(group) {
            world.check_payloads(node, group, out)?;
        }
        if world.run.has_local_reads {
            world.track_read_leases(group, world.run.ledger.directory.version != version);
        }
        if world.run.ledger.directory.version == version { Ok(()) } else { world.follow_directory() }
    }

    fn take_replies(world: &mut World, index: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let group = world.run.group_id(index);
        for (request_id, result) in out.replies.drain(..) {
            let waiter = world.run.hosts[node].replicas.get_mut(&group).and_then(|local| local.waiters.remove(&request_id));
            world.record_reply(node, (index, 0, request_id.0), result.as_ref().map(|_| None));
            let waiter = waiter.expect("a request gets one reply");
            if world.run.has_two_regions && result.is_ok() {
                world.check_revealed_state(node, group, waiter)?;
            }
            if matches!(waiter, Waiter::LateReader) && result.is_ok() {
                world.check_late_read(group)?;
            }
            world.schedule_reply(Duration::ZERO, node, waiter, result.ok().map(|reply| reply.body));
        }
        Ok(())
    }

    fn receive(world: &mut World, index: usize, node: usize, mut message: InflightMessage) -> Result<(), Violation> {
        let drop_reason = world.identify_sender(node, world.run.group_id(index), &mut message).err();
        world.deliver(index, node, message, drop_reason)
    }

    fn report_peer(world: &mut World, node: usize, peer: usize, health: Health) -> Result<(), Violation> {
        if health == Health::Up {
            world.admit_peer(node, peer)?;
        }
        for group in Vec::from_iter(world.run.hosts[node].replicas.keys().copied()) {
            world.report_connection(node, group, peer, health);
        }
        world.request_pass(node);
        Ok(())
    }

    fn begin_fault(world: &mut World, _index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        world.begin_fault(active)
    }

    /// Faults take at most one disk, before any disaster. The directory knows it, and every group has a quorum without it.
    fn can_damage(world: &World, node: usize) -> bool {
        let disk = world.incarnation(node);
        let is_registered = world.run.ledger.directory.nodes.get(&node_name(node)).is_some_and(|listed| listed.incarnation == disk);
        let is_first_loss = world.run.lost_disk.is_none() && !world.run.has_had_disaster;
        is_first_loss && !world.nodes.iter().any(Node::has_lost_state) && is_registered && world.can_survive_without(disk)
    }

    fn handle_lost_disk(world: &mut World, node: usize) {
        (world.run.lost_disk, world.run.hosts[node].hosting) = (Some(world.incarnation(node)), None);
        world.wipe_node(node);
        world.schedule_after(Duration::ZERO, Event::Join { node });
    }

    fn handle_stop(world: &mut World, node: usize) {
        let host = &mut world.run.hosts[node];
        (host.replicas, host.agent, host.jobs, host.pass_at) = Default::default();
    }

    fn machine_of(&self, index: usize, node: usize, id: ReplicaId) -> Option<usize> {
        self.hosts[node].replicas.get(&self.group_id(index))?.nodes_by_id.get(&id).copied()
    }

    fn group_id(&self, index: usize) -> GroupId {
        self.id_of(index)
    }

    fn strategy_of(world: &World, index: usize, epoch: Epoch) -> Strategy {
        let group = world.run.group_id(index);
        match world.run.ledger.groups.get(&group).and_then(|history| history.configurations.get(&epoch)) {
            Some(configuration) => world.schedule.strategy_named(&configuration.strategy),
            None => world.strategy_of(group),
        }
    }

    fn locate(world: &World, index: usize, node: usize, violation: Violation) -> Violation {
        world.locate(node, world.run.group_id(index), violation)
    }

    /// When capacity is measured, a node's only thread syncs after its step.
    fn sync_duration(world: &mut World, node: usize, bytes: usize, latency: Duration) -> Duration {
        let Some((cost, process)) = world.run.cost.zip(world.nodes[node].process.as_mut()) else { return latency };
        process.step_cost += Duration::from_nanos(cost.sync + bytes as u64 * cost.sync_kib / 1024);
        process.step_cost
    }
}

#[ext(DriverExt)]
pub(super) impl World<'_> {
    /// The settings and the empty state machine of a group that the node hosts.
    fn replica_parts(&mut self, node: usize, group: GroupId) -> Option<(Settings, InstrumentedMachine)> {
        let host = &self.run.hosts[node];
        let record = host.hosting.as_ref()?.groups.get(&group)?;
        let (region, machine) = (host.identity.region.clone(), new_machine(record));
        let order = if record.is_per_key { Ordering::Partial } else { Ordering::Total };
        let settings = self.settings_by_name(group_index(group), node);
        // One process may run a state twice, after a seal or as a successor, and must not repeat the ids of its batches.
        let boot_count = if self.run.has_disasters { BootCount(self.next_id()) } else { settings.boot_count };
        Some((Settings { region, order, boot_count, ..settings }, machine))
    }

    /// Offers a request to a replica. It fails if the replica does not run.
    fn submit(&mut self, node: usize, group: GroupId, waiter: Waiter, request: Request) {
        let (request_id, index) = (RequestId(self.next_id()), group_index(group));
        let Some(local) = self.run.hosts[node].replicas.get_mut(&group) else {
            return self.schedule_reply(Duration::ZERO, node, waiter, None);
        };
        local.waiters.insert(request_id, waiter);
        local.input.request_count += 1;
        if let (Waiter::Client(write), Request::Command { body, .. }) = (waiter, &request) {
            self.record_request(node, (index, 0, request_id.0), OpId { client: 0, number: write.0 }, "write", Some(body));
        }
        self.queue_input(index, node, ReplicaEvent::Request { request_id, request });
    }

    fn schedule_reply(&mut self, delay: Duration, node: usize, waiter: Waiter, body: Option<Bytes>) {
        self.schedule_after(delay, Event::Reply { node, boot: self.nodes[node].boot_count, waiter, body });
    }

    /// Checks a configuration that a node has, and the change that led to it.
    fn check_configuration(&mut self, node: usize, group: GroupId, next: &Arc<Configuration>) -> Result<(), Violation> {
        if !self.run.ledger.group_mut(group).record_configuration(next)? {
            return Ok(());
        }
        self.note(node, |world| format!("{} enters {}", world.describe(group), describe_epoch(next)));
        if self.run.ledger.is_directory(group) {
            let Directory { nodes, version, .. } = &self.run.ledger.directory;
            let is_forgotten = |member: &Member| *version > 0 && member.role == Role::Observer && !nodes.contains_key(&member.name);
            self.coverage.extend(next.members.iter().any(is_forgotten).then_some("forgotten node still a member"));
            return Ok(());
        }
        // With a list of nodes, the primary namespace has no targets.
        if !self.run.has_node_list || next.directory_founders.is_empty() {
            self.run.ledger.groups[&group].check_move(next)?;
        }
        if self.run.apply.is_enabled {
            self.check_applied_epoch(group, next)?;
        }
        self.check_newcomers(group, next)
    }

    /// Checks where a step of a namespace stores and sends writes.
    fn check_payloads(&mut self, node: usize, group: GroupId, out: &Output) -> Result<(), Violation> {
        let configuration = &self.replica(node, group).expect("only a running replica steps").settings().configuration;
        // A step that ends an epoch has sent what belongs to that epoch.
        let first_epoch = out.applied_instances.first().map_or(configuration.epoch, |(epoch, ..)| *epoch);
        for message in out.sends.iter().filter(|message| configuration.member(message.to).is_none()) {
            let Some(to) = self.run.machine_of(group_index(group), node, message.to) else { continue };
            self.run.ledger.check_recipient(group, first_epoch, &node_name(to), &message.bytes)?;
        }
        self.check_sent_payloads(node, group, first_epoch, out)?;
        self.check_stored_payloads(node, group, out)
    }
}
