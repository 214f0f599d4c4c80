//! Drives a node's replicas as a real node does by default: one thread steps those that have work, and then syncs all their records at once.

use crate::checkers::ledger::Violation;
use crate::namespaces::machine::{KEY_COUNT, Machine};
use crate::namespaces::node::{DIRECTORY_ID, LocalReplica, Node, Waiter};
use crate::namespaces::world::{Event, World};
use concur_core::{BootCount, Config, GroupId, Health, Ordering, Time};
use concur_peers::Configuration;
use concur_replica::{Event as ReplicaEvent, MemberState, Output, RecoveredState, Replica, Request, RequestId, Settings};
use std::sync::Arc;
use std::time::Duration;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(750);
/// Small enough that most snapshots have several chunks.
const SNAPSHOT_CHUNK_BYTES: usize = 1024;

impl World {
    /// Starts a replica from the node's record of the group, and from what its disk has.
    pub(super) fn start_replica(&mut self, node: usize, group: GroupId) -> Result<(), Violation> {
        let (run, rng) = (self.next_id(), self.rng.fork());
        let Node { identity, disk: Some(disk), .. } = &self.nodes[node] else { unreachable!("a running node has a disk") };
        let record = disk.hosting.groups[&group].clone();
        let state_entries: Vec<_> =
            disk.states.get(&group).into_iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let damage = |error: concur_core::Corrupt| self.locate(node, group, Violation::new("damage", error.to_string()));
        let stored_configuration = concur_replica::configuration_of(&state_entries).map_err(damage)?;
        let current = stored_configuration.as_ref().unwrap_or(&record.configuration);
        let me = current.member_by_name(&identity.name).map_or_else(|| current.non_member_id(), |member| member.id);
        let settings = Settings {
            incarnation: disk.incarnation,
            has_joined_existing: record.has_joined,
            region: identity.region.clone(),
            order: if record.is_per_key { Ordering::Partial } else { Ordering::Total },
            ..self.replica_settings(group, &record.configuration, me, BootCount(run))
        };
        let recovered_state = RecoveredState { records: disk.records.get(&group).cloned().unwrap_or_default(), state_entries };
        let (machine, mut out) = (Machine::new(group == DIRECTORY_ID), Output::default());
        let replica = Replica::start(settings, recovered_state, machine, self.now, wall_ms(self.now), rng, &mut out).map_err(damage)?;
        let mut local = LocalReplica {
            replica,
            run,
            name: record.name.clone(),
            is_per_key: record.is_per_key,
            is_hidden: group == DIRECTORY_ID || disk.hosting.hidden.contains(&group),
            nodes_by_id: Default::default(),
            ids_by_node: Default::default(),
            waiters: Default::default(),
            wake_at: Time(0),
            input: Default::default(),
            unsynced_records: Vec::new(),
            last_ticket: Default::default(),
            unstored_batches: Vec::new(),
            store_at: None,
            snapshot_chunks: Default::default(),
            views: Default::default(),
            checked_lengths: [0; KEY_COUNT],
            leader: None,
        };
        let configuration = local.configuration().clone();
        [&record.configuration, &configuration].into_iter().for_each(|configuration| local.learn_members(configuration));
        let history = self.ledger.group_mut(group);
        history.name = record.name;
        history.record_start(disk.incarnation);
        // A founder needs nothing but its record to start the first epoch.
        if !record.has_joined {
            history.stored_epochs.entry(disk.incarnation).or_insert(record.configuration.epoch);
        }
        history.record_configuration(&Arc::new(record.configuration)).map_err(|violation| self.locate(node, group, violation))?;
        let hellos: Vec<_> = self.nodes.iter().map(Node::hello).collect();
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        let connected_hellos = hellos.into_iter().enumerate().filter(|(peer, _)| *peer != node && process.connections[*peer]);
        connected_hellos.filter_map(|(_, hello)| hello).for_each(|hello| local.offer(hello));
        for (_, id) in local.ids_by_node.clone().into_iter().filter(|(peer, _)| *peer != node && process.connections[*peer]) {
            local.offer(ReplicaEvent::PeerHealth(id, Health::Up));
        }
        process.replicas.insert(group, local);
        out.has_state_changed = true;
        self.check_ballot(node, group)?;
        self.perform_output(node, group, &mut out, Duration::ZERO)?;
        self.request_step(node, self.now);
        Ok(())
    }

    fn replica_settings(&self, group: GroupId, configuration: &Configuration, me: concur_core::ReplicaId, boot: BootCount) -> Settings {
        let strategy = self.strategy_of(group);
        let config = Config {
            group,
            epoch: configuration.epoch,
            me,
            quorums: configuration.quorums(&strategy),
            heartbeat: HEARTBEAT_INTERVAL,
            election: ELECTION_TIMEOUT,
            window_max: 1024,
            message_bytes_max: 4 << 20,
            retained_bytes_max: self.parameters.feed_bytes_max,
        };
        Settings {
            configuration: Arc::new(configuration.clone()),
            strategy_lookup: self.parameters.find_strategy,
            absence_timeout: Some(self.parameters.demotion_timeout),
            snapshot_chunk_bytes: SNAPSHOT_CHUNK_BYTES,
            is_recording_decisions: true,
            ..Settings::new(Arc::new(config), strategy, boot)
        }
    }

    /// Stops a replica, and fails its requests.
    pub(super) fn stop_replica(&mut self, node: usize, group: GroupId) {
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        let run = process.run;
        for waiter in process.replicas.remove(&group).into_iter().flat_map(|local| local.waiters.into_values()) {
            self.schedule(Duration::ZERO, Event::Reply { node, run, waiter, body: None });
        }
    }

    /// Offers a request to a replica. It fails if the replica does not run.
    pub(super) fn submit(&mut self, node: usize, group: GroupId, waiter: Waiter, request: Request) {
        let request_id = RequestId(self.next_id());
        let Some(process) = &mut self.nodes[node].process else { return };
        let run = process.run;
        let Some(local) = process.replicas.get_mut(&group) else {
            return self.schedule(Duration::ZERO, Event::Reply { node, run, waiter, body: None });
        };
        local.waiters.insert(request_id, waiter);
        local.input.request_count += 1;
        local.offer(ReplicaEvent::Request { request_id, request });
        self.request_step(node, self.now);
    }

    /// Makes a node step at this time, or once its thread is free.
    pub(super) fn request_step(&mut self, node: usize, at: Time) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let at = at.max(process.busy_until);
        if process.step_at.is_none_or(|planned_at| at < planned_at) {
            process.step_at = Some(at);
            self.queue.push(at, Event::Step { node });
        }
    }

    /// Steps a node now, or once its thread is free.
    pub(super) fn step_soon(&mut self, node: usize) -> Result<(), Violation> {
        if let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.busy_until < self.now) {
            process.step_at = Some(self.now);
            return self.handle_step(node);
        }
        self.request_step(node, self.now);
        Ok(())
    }

    pub(super) fn handle_step(&mut self, node: usize) -> Result<(), Violation> {
        let (now, cost) = (self.now, self.parameters.cost);
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.step_at == Some(now)) else { return Ok(()) };
        let has_synced = process.busy_until == now;
        let is_due = |local: &LocalReplica| local.wake_at <= now || has_synced && !local.unsynced_records.is_empty();
        let due_groups: Vec<GroupId> = process.replicas.iter().filter(|(_, local)| is_due(local)).map(|(&group, _)| group).collect();
        let (mut busy_ns, mut out) = (0, std::mem::take(&mut self.step_output));
        for group in due_groups {
            if has_synced {
                self.finish_sync(node, group)?;
            }
            let local = self.nodes[node].replica_mut(group).expect("the replica is running");
            out.clear();
            local.replica.step(now, wall_ms(now), &mut out);
            local.wake_at = local.replica.wake_at();
            busy_ns += std::mem::take(&mut local.input).step_cost_ns(&cost, local.unchecked_write_count(), &out);
            self.perform_output(node, group, &mut out, Duration::from_nanos(busy_ns))?;
        }
        self.step_output = out;
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        let unsynced_bytes: usize = process.replicas.values().flat_map(|local| &local.unsynced_records).map(|record| record.len()).sum();
        if unsynced_bytes > 0 {
            busy_ns += cost.sync + unsynced_bytes as u64 * cost.sync_kib / 1024;
        }
        // Time must advance between two steps, even if they cost nothing.
        (process.busy_until, process.step_at) = (now + Duration::from_nanos(busy_ns.max(1)), None);
        let wake_at = if unsynced_bytes > 0 { Some(now) } else { process.replicas.values().map(|local| local.wake_at).min() };
        wake_at.into_iter().for_each(|at| self.request_step(node, at));
        Ok(())
    }

    fn finish_sync(&mut self, node: usize, group: GroupId) -> Result<(), Violation> {
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return Ok(()) };
        let Some(local) = process.replicas.get_mut(&group).filter(|local| !local.unsynced_records.is_empty()) else { return Ok(()) };
        disk.records.entry(group).or_default().append(&mut local.unsynced_records);
        local.offer(ReplicaEvent::RecordsDurable(local.last_ticket));
        self.check_ballot(node, group)
    }

    /// Checks the ballot of a replica that has just started or synced, and wakes the agent if the leader has changed.
    fn check_ballot(&mut self, node: usize, group: GroupId) -> Result<(), Violation> {
        let local = self.nodes[node].replica_mut(group).expect("the replica is running");
        if local.replica.role() != MemberState::Voter {
            return Ok(());
        }
        let (inspection, Settings { incarnation, config, strategy, .. }) = (local.replica.inspect(), local.replica.settings());
        let ballot = strategy.traits.one_ballot.then_some(inspection.ballot);
        let result = self.ledger.group_mut(group).record_vote(*incarnation, config.epoch, ballot);
        if std::mem::replace(&mut local.leader, inspection.leader) != inspection.leader {
            self.request_pass(node);
        }
        result.map_err(|violation| self.locate(node, group, violation))
    }

    /// Checks and performs the output of a step that ends after `delay`.
    fn perform_output(&mut self, node: usize, group: GroupId, out: &mut Output, delay: Duration) -> Result<(), Violation> {
        self.check_step(node, group, out).map_err(|violation| self.locate(node, group, violation))?;
        for message in out.sends.drain(..) {
            let local = self.nodes[node].replica(group).expect("the replica is running");
            if let Some(&to) = local.nodes_by_id.get(&message.to) {
                self.send_message(node, to, group, message.bytes, delay);
            }
        }
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        let (run, local) = (process.run, process.replicas.get_mut(&group).expect("the replica is running"));
        for (request_id, result) in out.replies.drain(..) {
            let waiter = local.waiters.remove(&request_id).expect("a request gets one reply");
            self.queue.push(self.now + delay, Event::Reply { node, run, waiter, body: result.ok().map(|reply| reply.body) });
        }
        if !out.records.is_empty() {
            local.unsynced_records.append(&mut out.records);
            local.last_ticket = out.last_ticket;
        }
        if let Some(configuration) = &out.configuration {
            local.learn_members(configuration);
        }
        if out.configuration.is_some() || (group == DIRECTORY_ID && out.has_state_changed) {
            self.request_pass(node);
        }
        self.perform_engine_output(node, group, out);
        Ok(())
    }

    /// Passes a step's decisions, state and messages to the ledger.
    fn check_step(&mut self, node: usize, group: GroupId, out: &Output) -> Result<(), Violation> {
        let local = self.nodes[node].replica_mut(group).expect("the replica is running");
        let (me, disk, epoch) = (local.replica.settings().config.me, local.replica.settings().incarnation, local.configuration().epoch);
        // A step that ends an epoch has sent what belongs to that epoch.
        let first_epoch = out.applied_instances.first().map_or(epoch, |(epoch, ..)| *epoch);
        out.decisions.iter().try_for_each(|decision| self.ledger.record_decision(group, me, decision))?;
        let history = self.ledger.group_mut(group);
        let has_new_epoch = out.configuration.is_some() && history.record_configuration(local.configuration())?;
        if has_new_epoch && group != DIRECTORY_ID {
            history.check_move(local.configuration())?;
        }
        if (out.configuration.is_some() || !out.trace_notes.is_empty()) && local.replica.role() == MemberState::Voter {
            history.record_vote(disk, epoch, None)?;
        }
        if out.installed_snapshot.is_some() {
            local.checked_lengths = [0; KEY_COUNT];
            self.coverage.insert("snapshot installed");
        }
        let version = self.ledger.directory.version;
        match local.replica.machine() {
            Machine::Directory { unchecked_commands, .. } => unchecked_commands
                .take()
                .iter()
                .try_for_each(|(version, time_ms, command)| self.ledger.record_directory_command(*version, *time_ms, command))?,
            Machine::Namespace { lists, .. } => {
                for (key, list) in lists.iter().enumerate().filter(|_| out.has_state_changed) {
                    let start = std::mem::replace(&mut local.checked_lengths[key], list.len());
                    self.ledger.record_writes(group, key, list, start)?;
                }
                let local = self.nodes[node].replica(group).expect("the replica is running");
                let is_outsider = |to| local.configuration().member(to).is_none();
                for message in out.sends.iter().filter(|message| is_outsider(message.to)) {
                    let Some(&to) = local.nodes_by_id.get(&message.to) else { continue };
                    self.ledger.check_recipient(group, first_epoch, &self.nodes[to].identity.name, &message.bytes)?;
                }
            }
        }
        if group != DIRECTORY_ID {
            self.check_stored_payloads(node, group, out)?;
            self.check_sent_payloads(node, group, first_epoch, out)?;
        }
        if has_new_epoch {
            self.ledger.groups[&group].configurations.get(&epoch).map_or(Ok(()), |next| self.check_newcomers(group, next))?;
            self.note(node, |world| format!("{} enters {}", world.describe(group), describe_epoch(world.ledger.groups[&group].latest())));
        }
        if self.ledger.directory.version != version {
            self.follow_directory()?;
        }
        Ok(())
    }
}

impl LocalReplica {
    /// The number of writes that the last step has applied.
    fn unchecked_write_count(&self) -> u64 {
        let Machine::Namespace { lists, .. } = self.replica.machine() else { return 0 };
        lists.iter().zip(self.checked_lengths).map(|(list, checked_length)| list.len().saturating_sub(checked_length) as u64).sum()
    }
}

fn describe_epoch(configuration: Option<&Arc<Configuration>>) -> String {
    let Some(Configuration { epoch, members, .. }) = configuration.map(Arc::as_ref) else { return String::new() };
    let members: Vec<String> = members.iter().map(|member| format!("{} ({}, {})", member.name, member.id, member.role.name())).collect();
    format!("epoch {}: {}", epoch.0, members.join(", "))
}

fn wall_ms(now: Time) -> u64 {
    1_700_000_000_000 + now.0 / 1_000_000
}
