//! The state of a run, and its event loop.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::hash::mix_u64;
use crate::tree::client_state::Client;
use crate::tree::connection::Connection;
use crate::tree::ledger::Ledger;
use crate::tree::node::{Backup, Node};
use crate::world::events::Queue;
use bytes::Bytes;
use concur_core::{ReplicaId, Rng, Strategy, Time};
use concur_peers::{Configuration, Member};
use concur_replica::Output;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub(super) struct Parameters {
    pub(super) strategy: Strategy,
    pub(super) find_strategy: fn(&str) -> Option<Strategy>,
    /// The number of initial members. One more machine may join.
    pub(super) founder_count: usize,
    pub(super) client_count: usize,
    pub(super) session_timeout: Duration,
    pub(super) sync_time: Duration,
    /// The greatest delay of a message between members.
    pub(super) delay_ms_max: u64,
    pub(super) feed_bytes_max: usize,
    pub(super) pending_commands_max: usize,
    pub(super) outstanding_requests_max: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Clients pipeline requests, move and leave, under faults.
    Active,
    /// The faults have ended, and every client completes a write.
    Recovery,
    /// Clients only ping or read, and must keep their connections. Before `settled_at`, a loss only returns the run to `Recovery`.
    Idle { settled_at: Time },
    /// The clients are gone.
    Abandoned,
}

pub(super) struct World {
    pub(super) parameters: Parameters,
    pub(super) phase: Phase,
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) queue: Queue<Event>,
    pub(super) nodes: Vec<Node>,
    pub(super) nodes_by_id: BTreeMap<ReplicaId, usize>,
    pub(super) initial_configuration: Arc<Configuration>,
    /// The newest configuration of any replica.
    pub(super) configuration: Arc<Configuration>,
    pub(super) clients: Vec<Client>,
    /// All connections of the run, by id.
    pub(super) connections: Vec<Connection>,
    pub(super) ledger: Ledger,
    /// The faults that may occur. Healing empties it.
    pub(super) faults: Vec<Fault>,
    pub(super) backup: Option<Backup>,
    pub(super) restore_count: u32,
    last_id: u64,
    /// A buffer for the output of steps.
    pub(super) step_output: Output,
    pub(super) event_count: u64,
    pub(super) fingerprint: u64,
    /// The faults, requests and responses, if the run is traced.
    pub(super) trace: Option<Vec<String>>,
}

pub(super) enum Event {
    /// An event for a node's process. It waits while the process is paused, and is dropped if there is none.
    Process(usize, ProcessEvent),
    Start(usize),
    /// A client checks its timers.
    WakeClient(usize),
    /// A connection has data for its client.
    ClientReadable(usize),
    BeginFault(Fault),
    Backup,
    EndPartition,
}

/// An event with a `run` is for that process only.
pub(super) enum ProcessEvent {
    Message {
        from: ReplicaId,
        bytes: Bytes,
        restore_count: u32,
    },
    /// The replica steps if a step is due.
    Wake,
    Synced {
        run: u64,
    },
    Store,
    ServerTick {
        run: u64,
    },
    /// A connection has data for its server.
    Readable(usize),
    /// The node notices which of its peers it reaches.
    Peers,
}

impl World {
    pub(super) fn new(parameters: Parameters, rng: Rng, is_traced: bool) -> Self {
        let founder = |node: usize| {
            let name = node_name(node);
            Member { id: ReplicaId(node as u8), peer: name.clone(), name, weight: 1, incarnation: node as u64 + 1, ..Member::default() }
        };
        let founders = (0..parameters.founder_count).map(founder).collect();
        let configuration = Arc::new(Configuration::initial(parameters.strategy.traits.name, founders));
        let mut world = Self {
            phase: Phase::Active,
            now: Time(1_000_000_000),
            rng,
            queue: Queue::default(),
            nodes: (0..=parameters.founder_count).map(|_| Node::default()).collect(),
            nodes_by_id: BTreeMap::new(),
            initial_configuration: configuration.clone(),
            configuration: configuration.clone(),
            clients: (0..parameters.client_count).map(Client::new).collect(),
            connections: Vec::new(),
            ledger: Ledger::new(parameters.session_timeout),
            faults: Vec::new(),
            backup: None,
            restore_count: 0,
            last_id: 0,
            step_output: Output::default(),
            event_count: 0,
            fingerprint: 0,
            trace: is_traced.then(Vec::new),
            parameters,
        };
        world.found_group(configuration, &BTreeMap::new(), Duration::ZERO);
        (0..world.clients.len()).for_each(|client| world.schedule_client(client));
        world
    }

    /// Handles the events of this much time.
    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now + duration;
        while self.queue.next_at().is_some_and(|at| at <= end)
            && let Some((at, event)) = self.queue.pop()
        {
            (self.now, self.event_count, self.fingerprint) = (at, self.event_count + 1, mix_u64(self.fingerprint, at.0));
            match event {
                Event::Process(node, event) => self.handle_process_event(node, event)?,
                Event::Start(node) => self.handle_start(node)?,
                Event::WakeClient(client) => self.wake_client(client)?,
                Event::ClientReadable(connection) => self.deliver_to_client(connection)?,
                Event::BeginFault(fault) => self.begin_fault(fault),
                Event::Backup => self.take_backup(),
                Event::EndPartition => self.end_partition(),
            }
        }
        self.now = end;
        Ok(())
    }

    fn handle_process_event(&mut self, node: usize, event: ProcessEvent) -> Result<(), Violation> {
        let Some(process) = &self.nodes[node].process else { return Ok(()) };
        match event {
            _ if self.now < process.paused_until => self.queue.push(process.paused_until, Event::Process(node, event)),
            ProcessEvent::Message { restore_count, .. } if restore_count != self.restore_count => {}
            ProcessEvent::Synced { run } | ProcessEvent::ServerTick { run } if run != process.run => {}
            ProcessEvent::Message { from, bytes, .. } => self.step_with(node, concur_replica::Event::Message { from, bytes })?,
            ProcessEvent::Wake => self.handle_wake(node)?,
            ProcessEvent::Synced { .. } => self.handle_synced(node)?,
            ProcessEvent::Store => self.handle_store(node),
            ProcessEvent::ServerTick { .. } => self.tick_server(node)?,
            ProcessEvent::Readable(connection) => self.deliver_to_server(connection)?,
            ProcessEvent::Peers => self.update_peers(node),
        }
        Ok(())
    }

    pub(super) fn schedule(&mut self, delay: Duration, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    /// A number that is higher than all earlier ones, for runs, requests and values.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// A random duration between two numbers of milliseconds.
    pub(super) fn random_millis(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_micros(self.rng.between(min * 1000, max * 1000))
    }

    pub(super) fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.below(items.len() as u64) as usize]
    }

    /// Whether a fault that may occur at any opportunity occurs now.
    pub(super) fn strikes(&mut self, fault: Fault, per_million: u32) -> bool {
        let has_struck = self.faults.contains(&fault) && self.rng.chance(per_million);
        self.ledger.coverage.extend(has_struck.then(|| fault.name()));
        has_struck
    }

    pub(super) fn cover(&mut self, situation: &'static str) {
        self.ledger.coverage.insert(situation);
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, text: impl FnOnce(&Self) -> String) {
        let line = self.trace.is_some().then(|| format!("{:>9.4} s  {}", self.now.0 as f64 / 1e9 - 1.0, text(self)));
        self.trace.iter_mut().zip(line).for_each(|(trace, line)| trace.push(line));
    }
}

pub(super) fn node_name(index: usize) -> String {
    format!("n{index}")
}

pub(super) fn node_index(name: &str) -> usize {
    name[1..].parse().expect("the name comes from `node_name`")
}
