//! Drives a node's replica, and passes what it applies to the ledger.

use crate::checkers::chains::MachineRecords;
use crate::checkers::ledger::Violation;
use crate::tree::machine::ObservedTree;
use crate::tree::node::{Disk, Engine, Frontend, Node, Process, StateEntries};
use crate::tree::world::{Event, ProcessEvent, World, node_index, node_name};
use concur_core::{BootCount, Config, GroupId, ReplicaId, ReplicaSet, Ticket, Time};
use concur_peers::Configuration;
use concur_replica::{Event as ReplicaEvent, Output, RecoveredState, Replica, Settings};
use std::sync::Arc;
use std::time::Duration;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// Small enough that most snapshots have several chunks.
const SNAPSHOT_CHUNK_BYTES: usize = 512;
/// The time from an input to the step that handles it.
const STEP_DELAY: Duration = Duration::from_micros(100);
const NEVER: Time = Time(u64::MAX);

impl World {
    /// Gives the members of a configuration new disks with this state, and starts them after `delay`.
    pub(super) fn found_group(&mut self, configuration: Arc<Configuration>, state: &StateEntries, delay: Duration) {
        self.nodes.iter_mut().for_each(|node| node.disk = None);
        self.nodes_by_id = configuration.members.iter().map(|member| (member.id, node_index(&member.name))).collect();
        for node in configuration.members.iter().map(|member| node_index(&member.name)) {
            let (configuration, state) = (configuration.clone(), state.clone());
            let disk = Disk { configuration, has_joined: false, ready_at: self.now + delay, records: Vec::new(), state };
            self.nodes[node].disk = Some(disk);
            self.schedule(delay, Event::Start(node));
        }
        self.configuration = configuration;
    }

    pub(super) fn handle_start(&mut self, node: usize) -> Result<(), Violation> {
        let (run, rng) = (self.next_id(), self.rng.fork());
        let Node { disk: Some(disk), process: None, .. } = &self.nodes[node] else { return Ok(()) };
        if self.now < disk.ready_at {
            return Ok(());
        }
        let damage = |error: concur_core::Corrupt| Violation::new("damage", format!("n{node}: {error}"));
        let state_entries = Vec::from_iter(disk.state.clone());
        let stored_configuration = concur_replica::configuration_of(&state_entries).map_err(damage)?;
        let current = stored_configuration.as_ref().unwrap_or(&disk.configuration);
        let me = current.member_by_name(&node_name(node)).map_or_else(|| current.non_member_id(), |member| member.id);
        let settings = Settings {
            incarnation: node as u64 + 1,
            has_joined_existing: disk.has_joined,
            ..self.replica_settings(&disk.configuration, me, BootCount(run))
        };
        let (recovered_state, mut out) = (RecoveredState { records: disk.records.clone(), state_entries }, Output::default());
        let replica = Replica::start(settings, recovered_state, ObservedTree::instrumented(), self.now, wall_ms(self.now), rng, &mut out);
        let replica = replica.map_err(damage)?;
        self.nodes[node].process = Some(Process {
            run,
            frontend: Frontend::new(&self.parameters, &ObservedTree::of(replica.machine()).tree),
            replica,
            engine: Engine::default(),
            paused_until: Time(0),
            connected_peers: ReplicaSet::default(),
            unsynced_records: Vec::new(),
            last_ticket: Ticket::default(),
            running_sync: None,
            step_at: NEVER,
            wake_times: Vec::new(),
        });
        self.note(|_| format!("n{node} starts"));
        out.has_state_changed = true;
        self.perform_output(node, &mut out)?;
        self.announce_peers();
        self.request_step(node, self.now);
        Ok(())
    }

    fn replica_settings(&self, configuration: &Arc<Configuration>, me: ReplicaId, boot: BootCount) -> Settings {
        let strategy = (self.parameters.find_strategy)(&configuration.strategy).unwrap_or(self.parameters.strategy);
        let config = Config {
            group: GroupId(0),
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
            configuration: configuration.clone(),
            strategy_lookup: self.parameters.find_strategy,
            pending_commands_max: self.parameters.pending_commands_max,
            snapshot_chunk_bytes: SNAPSHOT_CHUNK_BYTES,
            ..Settings::new(Arc::new(config), strategy, boot)
        }
    }

    pub(super) fn process_mut(&mut self, node: usize) -> &mut Process {
        self.nodes[node].process.as_mut().expect("the process is running")
    }

    pub(super) fn offer(&mut self, node: usize, event: ReplicaEvent) {
        self.process_mut(node).replica.offer(event);
        self.request_step(node, self.now);
    }

    pub(super) fn request_step(&mut self, node: usize, at: Time) {
        let at = at.max(self.now + STEP_DELAY);
        let process = self.process_mut(node);
        process.step_at = process.step_at.min(at);
        // An earlier event stays queued when the deadline moves away, and is then queued again.
        if process.wake_times.last().is_none_or(|earliest| at < *earliest) {
            process.wake_times.push(at);
            self.queue.push(at, Event::Process(node, ProcessEvent::Wake));
        }
    }

    pub(super) fn handle_wake(&mut self, node: usize) -> Result<(), Violation> {
        let now = self.now;
        let process = self.process_mut(node);
        process.wake_times.retain(|at| *at > now);
        match process.step_at {
            at if at <= now => return self.step(node),
            at => self.request_step(node, at),
        }
        Ok(())
    }

    /// Offers an event, and steps at once unless a step is imminent.
    pub(super) fn step_with(&mut self, node: usize, event: ReplicaEvent) -> Result<(), Violation> {
        let soon = self.now + STEP_DELAY;
        let process = self.process_mut(node);
        process.replica.offer(event);
        if process.step_at <= soon { Ok(()) } else { self.step(node) }
    }

    fn step(&mut self, node: usize) -> Result<(), Violation> {
        let now = self.now;
        self.process_mut(node).step_at = NEVER;
        let mut out = std::mem::take(&mut self.step_output);
        out.clear();
        self.process_mut(node).replica.step(now, wall_ms(now), &mut out);
        self.perform_output(node, &mut out)?;
        self.step_output = out;
        let wake_at = self.process_mut(node).replica.wake_at();
        self.request_step(node, wake_at);
        Ok(())
    }

    fn perform_output(&mut self, node: usize, out: &mut Output) -> Result<(), Violation> {
        self.check_applied(node).map_err(|violation| Violation::new(violation.kind, format!("on n{node}, {}", violation.message)))?;
        if let Some(configuration) = &out.configuration {
            self.follow_configuration(configuration);
        }
        let process = self.process_mut(node);
        let me = process.replica.settings().config.me;
        if !out.records.is_empty() {
            process.unsynced_records.append(&mut out.records);
            process.last_ticket = out.last_ticket;
            self.begin_sync(node);
        }
        out.sends.drain(..).for_each(|message| self.send_message((node, me), message));
        self.serve_step(node, out)?;
        self.perform_engine_output(node, out);
        Ok(())
    }

    fn check_applied(&mut self, node: usize) -> Result<(), Violation> {
        let machine = self.nodes[node].process.as_ref().expect("the process is running").replica.machine();
        let mut records = MachineRecords::default();
        machine.take_records(&mut records);
        records.applied_commands.iter().try_for_each(|record| self.ledger.record_applied(record))?;
        ObservedTree::of(machine).steps.take().into_iter().try_for_each(|step| self.ledger.record_step(step, self.now))?;
        std::mem::take(&mut self.ledger.expired_sessions).into_iter().try_for_each(|session| self.check_expiry(session))
    }

    /// Starts the machine that a new configuration adds.
    fn follow_configuration(&mut self, configuration: &Arc<Configuration>) {
        if configuration.epoch <= self.configuration.epoch {
            return;
        }
        self.ledger.coverage.extend((configuration.strategy != self.configuration.strategy).then_some("strategy switched"));
        self.ledger.coverage.extend((configuration.voters() != self.configuration.voters()).then_some("voters changed"));
        self.configuration = configuration.clone();
        self.note(|_| {
            let members = Vec::from_iter(configuration.members.iter().map(|member| format!("{} ({})", member.name, member.role.name())));
            format!("epoch {} begins: {}, {}", configuration.epoch.0, configuration.strategy, members.join(", "))
        });
        for member in &configuration.members {
            let node = node_index(&member.name);
            self.nodes_by_id.insert(member.id, node);
            if self.nodes[node].disk.is_none() {
                let (records, state) = Default::default();
                self.nodes[node].disk =
                    Some(Disk { configuration: configuration.clone(), has_joined: true, ready_at: self.now, records, state });
                self.schedule(Duration::ZERO, Event::Start(node));
            }
        }
    }

    fn begin_sync(&mut self, node: usize) {
        let process = self.process_mut(node);
        if process.running_sync.is_none() && !process.unsynced_records.is_empty() {
            process.running_sync = Some((process.unsynced_records.len(), process.last_ticket));
            let event = ProcessEvent::Synced { run: process.run };
            self.schedule(self.parameters.sync_time, Event::Process(node, event));
        }
    }

    pub(super) fn handle_synced(&mut self, node: usize) -> Result<(), Violation> {
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return Ok(()) };
        let Some((count, ticket)) = process.running_sync.take() else { return Ok(()) };
        disk.records.extend(process.unsynced_records.drain(..count));
        self.begin_sync(node);
        self.step_with(node, ReplicaEvent::RecordsDurable(ticket))
    }
}

fn wall_ms(now: Time) -> u64 {
    1_700_000_000_000 + now.0 / 1_000_000
}
