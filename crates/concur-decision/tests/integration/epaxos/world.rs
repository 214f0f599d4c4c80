//! A small world for EPaxos protocol instances, with virtual time; links that delay, lose and duplicate messages; partitions; slow disks;
//! crashes that keep any prefix of the unsynced records; clients that write and read; execution by dependency graph; and periodic
//! snapshots.
//!
//! The world checks that no instance is decided differently, that conflicting commands are applied in the same order, and that a read sees
//! every write acknowledged before it began. The simulator uses encoded bytes, the real log and more faults; this world uses typed values.

use super::graph::DependencyGraph;
use bytes::Bytes;
use concur_core::*;
use concur_decision::epaxos::{Deps, EPaxos, Message, Record, Timer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) voter_count: usize,
    pub(crate) seed: u64,
    pub(crate) client_count: usize,
    /// The number of keys that clients choose from. If 0, every command conflicts with all others.
    pub(crate) key_count: u64,
    /// The number of writes that each client makes after the faults end.
    pub(crate) writes_per_client: u64,
    pub(crate) retained_bytes_max: usize,
    /// How long faults are injected.
    pub(crate) fault_duration: Duration,
}

pub(crate) struct World {
    setup: Setup,
    rng: Rng,
    now: Time,
    events: BTreeMap<(Time, u64), Event>,
    event_sequence: u64,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    /// The directed links that are down.
    cut_links: BTreeSet<(usize, usize)>,
    is_injecting_faults: bool,
    decisions: BTreeMap<Instance, (Value, Deps)>,
    /// For each key, the order in which conflicting batches must be applied: that of the first replica to apply them.
    apply_orders: BTreeMap<Option<u64>, Vec<BatchId>>,
    acknowledged_writes: BTreeMap<Option<u64>, BTreeSet<BatchId>>,
    pub(crate) trace_note_counts: BTreeMap<&'static str, u64>,
    pub(crate) largest_scc_size: usize,
    pub(crate) snapshot_install_count: u64,
}

struct Node {
    protocol: Option<EPaxos>,
    cx: Context<EPaxos>,
    boot_count: u64,
    timers: BTreeMap<Timer, Time>,
    disk: ModelDisk<Record, Message>,
    is_syncing: bool,
    graph: DependencyGraph,
    state: AppliedState,
    snapshot: (Frontier, AppliedState),
    reads_awaiting_apply: BTreeMap<u64, (Frontier, Option<u64>, BTreeSet<BatchId>)>,
    reads_awaiting_frontier: BTreeMap<u64, (Option<u64>, BTreeSet<BatchId>)>,
}

/// The applied batches of each key, in order.
#[derive(Debug, Clone, Default)]
struct AppliedState {
    logs: BTreeMap<Option<u64>, Vec<BatchId>>,
    applied_ids: BTreeSet<BatchId>,
}

struct Client {
    node: usize,
    number: u64,
    key: Option<u64>,
    pending_write: Option<Value>,
    completed_writes: u64,
    generation: u64,
}

enum Event {
    Deliver {
        from: usize,
        to: usize,
        message: Message,
        boot_count: u64,
    },
    Sync {
        node: usize,
        boot_count: u64,
    },
    Timer {
        node: usize,
        timer: Timer,
        due: Time,
        boot_count: u64,
    },
    /// A client continues or retries, unless its generation has changed since.
    Client(usize, u64),
    Read(usize),
    Snapshot(usize),
    Restart(usize),
    Fault,
    EndFaults,
}

impl World {
    pub(crate) fn new(setup: Setup) -> Self {
        let mut rng = Rng::new(setup.seed);
        let nodes = (0..setup.voter_count).map(|id| Node::new(id, &setup, rng.fork())).collect();
        let clients = (0..setup.client_count)
            .map(|client| Client {
                node: client % setup.voter_count,
                number: client as u64,
                key: None,
                pending_write: None,
                completed_writes: 0,
                generation: 0,
            })
            .collect();
        let mut world = Self {
            rng,
            now: Time(0),
            events: BTreeMap::new(),
            event_sequence: 0,
            nodes,
            clients,
            cut_links: BTreeSet::new(),
            is_injecting_faults: setup.fault_duration > Duration::ZERO,
            decisions: BTreeMap::new(),
            apply_orders: BTreeMap::new(),
            acknowledged_writes: BTreeMap::new(),
            trace_note_counts: BTreeMap::new(),
            largest_scc_size: 0,
            snapshot_install_count: 0,
            setup,
        };
        for node in 0..world.setup.voter_count {
            world.restart(node);
            world.schedule(Duration::from_millis(30 + node as u64), Event::Snapshot(node));
            world.schedule(Duration::from_millis(5 + node as u64), Event::Read(node));
        }
        for client in 0..world.clients.len() {
            world.schedule_client(client, Duration::from_millis(1));
        }
        if world.is_injecting_faults {
            world.schedule(Duration::from_millis(10), Event::Fault);
            world.schedule(world.setup.fault_duration, Event::EndFaults);
        }
        world
    }

    /// Runs until every client has made its writes after the faults and every replica has applied them. Panics if that takes longer than
    /// `limit`.
    pub(crate) fn run_to_completion(&mut self, limit: Duration) -> Duration {
        while let Some((&(at, sequence), _)) = self.events.first_key_value() {
            let event = self.events.remove(&(at, sequence)).expect("the key was just read");
            self.now = at;
            self.handle_event(event);
            if !self.is_injecting_faults && self.is_finished() {
                return at.since(Time(0));
            }
            assert!(
                at.since(Time(0)) < limit,
                "seed {}: the run did not finish within its time limit\n{}",
                self.setup.seed,
                self.describe_state()
            );
        }
        panic!("seed {}: no events are left\n{}", self.setup.seed, self.describe_state());
    }

    fn is_finished(&self) -> bool {
        let are_clients_finished = self.clients.iter().all(|client| client.completed_writes >= self.setup.writes_per_client);
        are_clients_finished
            && self.nodes.iter().all(|node| {
                let has_applied_all = self.decisions.keys().all(|&instance| node.graph.frontier().contains(instance));
                node.protocol.is_some()
                    && node.reads_awaiting_frontier.is_empty()
                    && node.reads_awaiting_apply.is_empty()
                    && has_applied_all
                    && node.graph.waiting_count() == 0
            })
    }

    fn describe_state(&self) -> String {
        let mut description = String::new();
        for (id, node) in self.nodes.iter().enumerate() {
            let missing_decisions: Vec<_> = node.graph.missing_decisions().take(5).collect();
            let inspection = node.protocol.as_ref().map(Protocol::inspect);
            description += &format!(
                "{id}: {:?}, {} instances waiting, missing {missing_decisions:?} {inspection:?}\n",
                node.graph.frontier(),
                node.graph.waiting_count()
            );
        }
        description
            + &format!("completed writes per client: {:?}", self.clients.iter().map(|client| client.completed_writes).collect::<Vec<_>>())
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.event_sequence += 1;
        self.events.insert((self.now + after, self.event_sequence), event);
    }

    fn random_micros(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_micros(self.rng.between(low, high))
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, message, boot_count } => {
                let is_to_self = from == to;
                if self.nodes[to].protocol.is_some() && (!is_to_self || self.nodes[to].boot_count == boot_count) {
                    self.step(to, Input::Receive { from: ReplicaId(from as u8), message });
                }
            }
            Event::Sync { node, boot_count } => self.sync(node, boot_count),
            Event::Timer { node, timer, due, boot_count } => {
                if self.nodes[node].boot_count == boot_count && self.nodes[node].timers.get(&timer) == Some(&due) {
                    self.nodes[node].timers.remove(&timer);
                    self.step(node, Input::Expired(timer));
                }
            }
            Event::Client(client, generation) => {
                if self.clients[client].generation == generation {
                    self.run_client(client);
                }
            }
            Event::Read(node) => self.start_read(node),
            Event::Snapshot(node) => self.save_snapshot(node),
            Event::Restart(node) => self.restart(node),
            Event::Fault => self.inject_fault(),
            Event::EndFaults => {
                self.is_injecting_faults = false;
                self.cut_links.clear();
                self.clients.iter_mut().for_each(|client| client.completed_writes = 0);
                for node in 0..self.nodes.len() {
                    if self.nodes[node].protocol.is_none() {
                        self.restart(node);
                    }
                }
            }
        }
    }

    fn step(&mut self, at: usize, input: Input<EPaxos>) {
        let node = &mut self.nodes[at];
        node.cx.now = self.now;
        let Some(protocol) = &mut node.protocol else { return };
        protocol.step(input, &mut node.cx);
        self.perform_effects(at);
    }

    fn perform_effects(&mut self, at: usize) {
        let mut has_new_decision = false;
        for effect in self.nodes[at].cx.take_effects() {
            match effect {
                Effect::Persist(record) => {
                    // Round-trip the record through its encoding.
                    self.nodes[at].disk.persist(Record::from_bytes(&record.to_bytes()).expect("an encoded record or message decodes"));
                    self.begin_sync(at);
                }
                Effect::Send { to, message, after } => self.nodes[at].disk.send(after, to, message),
                Effect::Solicit { message, after, .. } => {
                    let voters = ReplicaSet::first(self.setup.voter_count);
                    self.nodes[at].disk.send(after, voters, message);
                }
                Effect::Arm { timer, due } => {
                    self.nodes[at].timers.insert(timer, due);
                    let boot_count = self.nodes[at].boot_count;
                    self.schedule(due.since(self.now), Event::Timer { node: at, timer, due, boot_count });
                }
                Effect::Disarm { timer } => drop(self.nodes[at].timers.remove(&timer)),
                Effect::Decide { run, value, order } => {
                    self.record_decision(at, run.first, value, order);
                    has_new_decision = true;
                }
                Effect::ReadAt { id, frontier } => {
                    if let Some((key, acknowledged_before_read)) = self.nodes[at].reads_awaiting_frontier.remove(&id.number) {
                        self.nodes[at].reads_awaiting_apply.insert(id.number, (frontier, key, acknowledged_before_read));
                    }
                }
                Effect::RefuseRead { id, .. } => drop(self.nodes[at].reads_awaiting_frontier.remove(&id.number)),
                Effect::Refuse { id, .. } => {
                    let client = self.clients.iter().position(|client| client.pending_write.as_ref().and_then(Value::id) == Some(id));
                    if let Some(client) = client {
                        let after = self.random_micros(500, 20_000);
                        self.schedule_client(client, after);
                    }
                }
                Effect::Fetch { from, frontier } => self.fetch_snapshot(at, usize::from(from.0), &frontier),
                Effect::Note { name, .. } => *self.trace_note_counts.entry(name).or_default() += 1,
            }
        }
        self.release_messages(at);
        self.apply_decisions(at);
        if has_new_decision && self.nodes[at].protocol.is_some() {
            let missing_decisions: Vec<Instance> = self.nodes[at].graph.missing_decisions().collect();
            missing_decisions.into_iter().for_each(|instance| self.step(at, Input::Wanted(instance)));
        }
    }

    fn begin_sync(&mut self, at: usize) {
        if !std::mem::replace(&mut self.nodes[at].is_syncing, true) {
            let (delay, boot_count) = (self.random_micros(100, 3_000), self.nodes[at].boot_count);
            self.schedule(delay, Event::Sync { node: at, boot_count });
        }
    }

    fn sync(&mut self, at: usize, boot_count: u64) {
        let node = &mut self.nodes[at];
        if node.boot_count != boot_count || node.protocol.is_none() {
            return;
        }
        node.is_syncing = false;
        node.disk.sync();
        self.release_messages(at);
    }

    fn release_messages(&mut self, from: usize) {
        for (to, message) in self.nodes[from].disk.take_sendable() {
            to.iter().for_each(|to| self.transmit(from, usize::from(to.0), message.clone()));
        }
    }

    fn transmit(&mut self, from: usize, to: usize, message: Message) {
        let boot_count = self.nodes[to].boot_count;
        if from == to {
            return self.schedule(Duration::ZERO, Event::Deliver { from, to, message, boot_count });
        }
        if self.cut_links.contains(&(from, to)) || (self.is_injecting_faults && self.rng.chance(30_000)) {
            return;
        }
        let message = Message::from_bytes(&message.to_bytes()).expect("an encoded record or message decodes");
        let is_delayed = self.is_injecting_faults && self.rng.chance(20_000);
        let mut delay = if is_delayed { self.random_micros(5_000, 400_000) } else { self.random_micros(500, 4_000) };
        if self.is_injecting_faults && self.rng.chance(20_000) {
            self.schedule(delay, Event::Deliver { from, to, message: message.clone(), boot_count });
            delay = self.random_micros(500, 100_000);
        }
        self.schedule(delay, Event::Deliver { from, to, message, boot_count });
    }

    fn record_decision(&mut self, at: usize, instance: Instance, value: Value, deps: Deps) {
        if let Some((first_value, first_deps)) = self.decisions.get(&instance) {
            assert!(*first_value == value && *first_deps == deps, "seed {}: {instance} is decided differently", self.setup.seed);
        }
        self.nodes[at].graph.add_decision(instance, value.clone(), deps.0.clone());
        self.decisions.insert(instance, (value, deps));
    }

    fn apply_decisions(&mut self, at: usize) {
        let mut component_size = 0;
        while let Some((_, value)) = self.nodes[at].graph.next() {
            component_size += 1;
            self.largest_scc_size = self.largest_scc_size.max(component_size);
            if self.nodes[at].graph.is_between_components() {
                component_size = 0;
            }
            let id = value.id().expect("the graph does not return no-ops");
            let node = &mut self.nodes[at];
            if node.state.applied_ids.insert(id) {
                let key = key_of(&value);
                let log = node.state.logs.entry(key).or_default();
                let apply_order = self.apply_orders.entry(key).or_default();
                assert!(
                    log.len() >= apply_order.len() || apply_order[log.len()] == id,
                    "seed {}: {at} applies {id:?} out of order",
                    self.setup.seed
                );
                log.push(id);
                if log.len() > apply_order.len() {
                    apply_order.push(id);
                }
            }
            self.acknowledge_write(at, id);
        }
        self.serve_reads(at);
    }

    fn acknowledge_write(&mut self, at: usize, id: BatchId) {
        let is_waiting = |client: &Client| client.node == at && client.pending_write.as_ref().and_then(Value::id) == Some(id);
        if let Some(client) = self.clients.iter().position(is_waiting) {
            self.acknowledged_writes.entry(self.clients[client].key).or_default().insert(id);
            self.clients[client].pending_write = None;
            self.clients[client].completed_writes += 1;
            let after = self.random_micros(10, 200);
            self.schedule_client(client, after);
        }
    }

    /// Schedules a client's next action, and cancels any that was scheduled earlier.
    fn schedule_client(&mut self, client: usize, after: Duration) {
        self.clients[client].generation += 1;
        self.schedule(after, Event::Client(client, self.clients[client].generation));
    }

    fn run_client(&mut self, client: usize) {
        let state = &mut self.clients[client];
        if state.pending_write.is_none() {
            if !self.is_injecting_faults && state.completed_writes >= self.setup.writes_per_client {
                return;
            }
            state.number += 1 << 16;
            state.key = (self.setup.key_count > 0).then(|| self.rng.below(self.setup.key_count));
            let id = BatchId { origin: ReplicaId(state.node as u8), boot: BootCount(1), number: state.number };
            let key = |key: u64| Footprint::write(Bytes::from(key.to_be_bytes().to_vec()));
            let footprint = state.key.map_or(Footprint::Everything, key);
            state.pending_write = Some(Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::from_static(&[7; 100]) }));
        }
        let (at, value) = (state.node, state.pending_write.clone().expect("the pending write was set above"));
        if self.nodes[at].state.applied_ids.contains(&value.id().expect("a client's write is a batch, which has an id")) {
            return self.acknowledge_write(at, value.id().expect("a client's write is a batch, which has an id"));
        }
        // Schedule a retry, in case the client's replica crashes or installs a snapshot.
        self.schedule_client(client, Duration::from_millis(700));
        self.step(at, Input::Submit(value));
    }

    fn start_read(&mut self, at: usize) {
        let after = self.random_micros(20_000, 60_000);
        self.schedule(after, Event::Read(at));
        if self.nodes[at].protocol.is_none() || self.is_finished() {
            return;
        }
        let key = (self.setup.key_count > 0).then(|| self.rng.below(self.setup.key_count));
        let acknowledged_before_read = self.acknowledged_writes.get(&key).cloned().unwrap_or_default();
        self.event_sequence += 1;
        let number = self.event_sequence;
        self.nodes[at].reads_awaiting_frontier.insert(number, (key, acknowledged_before_read));
        let footprint = key.map_or(Footprint::Everything, |key| Footprint::read(Bytes::from(key.to_be_bytes().to_vec())));
        let id = ReadId { boot: BootCount(self.nodes[at].boot_count), number };
        self.step(at, Input::Read { id, footprint });
    }

    fn serve_reads(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let state = &node.state;
        let seed = self.setup.seed;
        node.reads_awaiting_apply.retain(|_, (frontier, _, acknowledged_before_read)| {
            let is_ready = node.graph.frontier().covers(frontier);
            assert!(
                !is_ready || acknowledged_before_read.is_subset(&state.applied_ids),
                "seed {seed}: a read at {at} misses an acknowledged write"
            );
            !is_ready
        });
    }

    /// Saves the applied state, as an engine would, and sometimes makes a checkpoint of the log.
    fn save_snapshot(&mut self, at: usize) {
        let after = self.random_micros(20_000, 80_000);
        self.schedule(after, Event::Snapshot(at));
        let node = &mut self.nodes[at];
        if node.protocol.is_none() || !node.graph.is_between_components() {
            return;
        }
        node.snapshot = (node.graph.frontier().clone(), node.state.clone());
        let frontier = node.snapshot.0.clone();
        self.step(at, Input::Floor(frontier));
        if self.rng.below(4) == 0 {
            let node = &mut self.nodes[at];
            let (boot_count, records) = (node.boot_count, node.protocol.as_ref().expect("the node is running").checkpoint());
            self.sync(at, boot_count);
            self.nodes[at].disk.durable = records;
        }
    }

    fn fetch_snapshot(&mut self, at: usize, from: usize, frontier: &Frontier) {
        let source = &self.nodes[from];
        let (source_frontier, state) = (source.graph.frontier().clone(), source.state.clone());
        let is_usable = source_frontier.covers(frontier) && source_frontier.covers(self.nodes[at].graph.frontier());
        if source.protocol.is_none() || !is_usable || self.cut_links.contains(&(from, at)) || !source.graph.is_between_components() {
            return;
        }
        self.snapshot_install_count += 1;
        let node = &mut self.nodes[at];
        node.state = state.clone();
        node.graph.install_snapshot(source_frontier.clone());
        node.snapshot = (source_frontier.clone(), state);
        self.step(at, Input::Installed(Mark { frontier: source_frontier, orders: Vec::new() }));
    }

    fn inject_fault(&mut self) {
        if !self.is_injecting_faults {
            return;
        }
        let after = self.random_micros(5_000, 150_000);
        self.schedule(after, Event::Fault);
        let at = self.rng.below(self.nodes.len() as u64) as usize;
        match self.rng.below(8) {
            0 | 1 if self.nodes[at].protocol.is_some() => self.crash(at),
            2 => {
                for other in 0..self.nodes.len() {
                    self.cut_links.insert((at, other));
                    self.cut_links.insert((other, at));
                }
            }
            3 => {
                let other = self.rng.below(self.nodes.len() as u64) as usize;
                self.cut_links.insert((at, other));
            }
            4 | 5 => self.cut_links.clear(),
            6 => {
                let other = self.rng.below(self.nodes.len() as u64) as usize;
                let health = if self.rng.below(2) == 0 { Health::Down } else { Health::Up };
                self.step(at, Input::Peer(ReplicaId(other as u8), health));
            }
            _ => {}
        }
    }

    fn crash(&mut self, at: usize) {
        let surviving_records = self.rng.below(self.nodes[at].disk.unsynced.len() as u64 + 1) as usize;
        let node = &mut self.nodes[at];
        node.disk.crash(surviving_records);
        node.protocol = None;
        node.boot_count += 1;
        let after = self.random_micros(1_000, 400_000);
        self.schedule(after, Event::Restart(at));
    }

    fn restart(&mut self, at: usize) {
        if self.nodes[at].protocol.is_some() {
            return;
        }
        let new_node = Node::new(at, &self.setup, self.rng.fork());
        let boot_count = self.nodes[at].boot_count + 1;
        let old_node = std::mem::replace(&mut self.nodes[at], new_node);
        let node = &mut self.nodes[at];
        (node.boot_count, node.disk, node.snapshot) = (boot_count, old_node.disk, old_node.snapshot);
        node.state = node.snapshot.1.clone();
        node.graph = DependencyGraph::new(node.snapshot.0.clone());
        node.cx.now = self.now;
        let mark = Mark { frontier: node.snapshot.0.clone(), orders: Vec::new() };
        let boot = Boot { records: node.disk.durable.clone(), mark, first: None, fresh: false, boot: BootCount(boot_count) };
        let seed = self.setup.seed;
        node.protocol = Some(EPaxos::recover(boot, &mut node.cx).unwrap_or_else(|corrupt| panic!("seed {seed}: {corrupt}")));
        self.perform_effects(at);
        for client in 0..self.clients.len() {
            if self.clients[client].node == at && self.now > Time(0) {
                self.schedule_client(client, Duration::from_millis(2));
            }
        }
    }

    /// Checks that all replicas applied the same batches in the same order, and that no acknowledged write is missing.
    pub(crate) fn check_final_state(&self) {
        for node in &self.nodes {
            assert_eq!(
                node.state.logs, self.apply_orders,
                "seed {}: a replica applied other batches, or in another order",
                self.setup.seed
            );
            for (key, ids) in &self.acknowledged_writes {
                assert!(
                    ids.iter().all(|id| self.apply_orders[key].contains(id)),
                    "seed {}: an acknowledged write is lost",
                    self.setup.seed
                );
            }
        }
    }
}

impl Node {
    fn new(id: usize, setup: &Setup, rng: Rng) -> Self {
        let config = Config {
            group: GroupId(1),
            epoch: Epoch(1),
            me: ReplicaId(id as u8),
            quorums: EPaxos::quorums(ReplicaSet::first(setup.voter_count)),
            heartbeat: HEARTBEAT_INTERVAL,
            election: ELECTION_TIMEOUT,
            window_max: 64,
            message_bytes_max: 4096,
            retained_bytes_max: setup.retained_bytes_max,
        };
        let start = Frontier::start(Epoch(1));
        Self {
            protocol: None,
            cx: Context::new(Time(0), rng, Arc::new(config)),
            boot_count: 0,
            timers: BTreeMap::new(),
            disk: ModelDisk::new(Vec::new()),
            is_syncing: false,
            graph: DependencyGraph::new(start.clone()),
            state: AppliedState::default(),
            snapshot: (start, AppliedState::default()),
            reads_awaiting_apply: BTreeMap::new(),
            reads_awaiting_frontier: BTreeMap::new(),
        }
    }
}

fn key_of(value: &Value) -> Option<u64> {
    let Footprint::Spans { writes, .. } = value.footprint() else { return None };
    writes.first().map(|span| u64::from_be_bytes(span.start()[..].try_into().expect("a key has eight bytes")))
}
