//! `CoreCluster` is a small simulation of a protocol's cores alone. A *core* is an instance of the [`Protocol`](concur_base::Protocol);
//! here it has a minimal stand-in for the replica around it.
//!
//! Each step is one event at one core, so a test can inspect the cluster and inject a fault between any two. Records become durable after
//! a delay, and messages wait for the records that they depend on. Links lose, duplicate and reorder messages. Nodes apply decisions, store
//! the applied state later, and send snapshots on request. `rules` checks every decision, application and read.
//!
//! Membership, sessions, and the real log and engine are left to the sweeps.

mod event_loop;
mod faults;
mod recovery;
mod rules;

pub(crate) use faults::Conditions;
pub(crate) use recovery::{RecoverySource, SurvivingState};

use crate::cluster::START_TIME;
use crate::cluster::trace::{StorageEvent, Trace};
use crate::diagnosis::Diagnosis;
use crate::panic_guard::{catch_panic, raise};
use bytes::Bytes;
use concur_base::{
    AnyInput, AnyProtocol, Batch, BatchId, BootCount, Config, Epoch, Footprint, Frontier, GroupId, Inspection, Instance, Mark, ModelDisk,
    QuorumSystem, ReadId, ReplicaId, ReplicaSet, Rng, Shortcuts, Strategy, Ticket, Time, TraceEvent, TraceEventKind, Value,
};
use concur_execution::Sequencer;
use faults::Clock;
use rules::{PendingRead, Rules};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The election timeout of these clusters.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(200);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(40);
/// The delay of a snapshot, or of a redirected proposal.
const TRANSFER_DELAY: Duration = Duration::from_millis(10);
const EPOCH: Epoch = Epoch(1);

/// The most events at one instant. A core that answers its own messages for ever exceeds it.
const EVENTS_PER_INSTANT_MAX: usize = 100_000;

/// The parameters of a [`CoreCluster`].
#[derive(Debug, Clone)]
pub(crate) struct ClusterConfig {
    pub(crate) strategy: Strategy,
    pub(crate) quorums: QuorumSystem,
    pub(crate) seed: u64,
    pub(crate) window_max: usize,
    pub(crate) message_bytes_max: usize,
    /// How many bytes of decided values a core should retain.
    pub(crate) retained_bytes_max: usize,
    /// The size of each batch's commands.
    pub(crate) command_bytes: usize,
    /// The leader that the epoch names, if any.
    pub(crate) first_leader: Option<ReplicaId>,
    pub(crate) shortcuts: Shortcuts,
}

impl ClusterConfig {
    /// A group with the protocol's own quorums.
    pub(crate) fn new(strategy: Strategy, replica_count: usize, seed: u64) -> Self {
        Self {
            strategy,
            quorums: (strategy.quorums)(ReplicaSet::first(replica_count)),
            seed,
            window_max: 64,
            message_bytes_max: 2_048,
            retained_bytes_max: 1 << 20,
            command_bytes: 64,
            first_leader: None,
            shortcuts: Shortcuts::None,
        }
    }

    /// Runs a test on a new cluster. If it fails, runs it again with a trace, for the diagram.
    pub(crate) fn run<T>(&self, test: impl Fn(&mut CoreCluster) -> T) -> Result<T, Diagnosis> {
        CoreCluster::new(self.clone(), None).run(&test).map_err(|violation| {
            let mut cluster = CoreCluster::new(self.clone(), Some(Trace::default()));
            let violation = cluster.run(&test).err().unwrap_or(violation);
            let states = catch_panic(|| cluster.describe_nodes()).unwrap_or_default();
            let mut trace = cluster.trace.take().unwrap_or_default();
            if violation.kind == "panic" {
                trace.push_panic(cluster.now);
            }
            let mut diagnosis = Diagnosis::with_trace(violation, &trace, cluster.nodes.len(), &states);
            diagnosis.has_stopped_replica = cluster.nodes.iter().any(|node| node.core.is_none());
            diagnosis
        })
    }
}

/// For each key, the applied batches in order, each with the instance that applied it.
type Chains = BTreeMap<u8, Vec<(BatchId, Instance)>>;

/// One replica: its core, its disk and its applied state.
struct Node {
    /// The core, while it runs.
    core: Option<Box<dyn AnyProtocol>>,
    boot_count: u64,
    clock: Clock,
    disk: ModelDisk<Bytes, HeldMessage>,
    /// A checkpoint, and the number of records that it replaces.
    checkpoint: Option<(Vec<Bytes>, usize)>,
    sequencer: Sequencer,
    /// The instances that were reported to the core as blocking execution.
    reported_missing: BTreeSet<Instance>,
    /// The source and the position of the snapshot that the core has requested last.
    wanted_snapshot: Option<(usize, Frontier)>,
    reads: BTreeMap<ReadId, PendingRead>,
    chains: Chains,
    /// The stored part of the applied state.
    stored_mark: Mark<Bytes>,
    stored_chains: Chains,
    is_storing: bool,
    /// The highest ballot that the core reported, and the highest that it made durable.
    ballot: u64,
    durable_ballot: u64,
    /// Whether the core reported itself as the leader or the coordinator after its last step.
    is_leading: bool,
}

/// The first byte of a message, which `wire_enum!` uses for its variant. It only aims faults, so another encoding does no harm.
pub(crate) type MessageKind = u8;

/// A message that waits until records are durable.
#[derive(Debug, Clone)]
struct HeldMessage {
    bytes: Bytes,
    /// The sender and the kind of the message that the core was handling.
    cause: Option<(usize, MessageKind)>,
}

/// A message that has left its sender.
#[derive(Debug, Clone)]
pub(crate) struct SentMessage {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) bytes: Bytes,
    /// The kind of the receiver's request, if this is the reply to one.
    pub(crate) replies_to: Option<MessageKind>,
    pub(crate) is_delivered: bool,
    /// Whether the link drops it, although it is up.
    pub(crate) is_lost: bool,
}

impl SentMessage {
    pub(crate) fn kind(&self) -> MessageKind {
        self.bytes.first().copied().unwrap_or_default()
    }
}

/// A scheduled event. A message is named by its index among the sent messages.
#[derive(Debug, Clone)]
enum Event {
    Message { index: usize },
    OwnMessage { index: usize, boot: u64 },
    LateMessage { index: usize },
    Synced { node: usize, boot: u64, last_ticket: Ticket },
    Stored { node: usize, boot: u64 },
    Tick { node: usize },
    Snapshot { from: usize, to: usize },
    Submit { node: usize, id: BatchId },
    RetryRequests,
}

/// The visible results of a step, at which a test may aim a fault.
#[derive(Debug, Clone, Default)]
pub(crate) struct Activity {
    /// The sender of the message that the core handled.
    pub(crate) sender: Option<usize>,
    /// Whether that message was delivered late by the test.
    pub(crate) is_late: bool,
    pub(crate) has_persisted: bool,
    pub(crate) has_raised_ballot: bool,
    pub(crate) has_begun_leading: bool,
    /// Whether the core was the first to decide an instance.
    pub(crate) has_decided: bool,
    /// Whether the node applied one of its own batches, so that a client has its reply.
    pub(crate) has_acknowledged: bool,
    pub(crate) transition: Option<&'static str>,
}

pub(crate) struct CoreCluster {
    pub(crate) cluster_config: ClusterConfig,
    pub(crate) now: Time,
    pub(crate) rng: Rng,
    nodes: Vec<Node>,
    conditions: Conditions,
    queue: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    /// The number of events at the current instant.
    events_at_instant: usize,
    rules: Rules,
    /// Proposals that their origin has not applied yet.
    pending_proposals: BTreeMap<BatchId, Value>,
    read_count: u64,
    pub(crate) sent_messages: Vec<SentMessage>,
    /// The results of the last step.
    pub(crate) activity: Activity,
    pub(crate) trace: Option<Trace>,
}

impl CoreCluster {
    /// Creates a group whose nodes are down.
    pub(crate) fn new(cluster_config: ClusterConfig, trace: Option<Trace>) -> Self {
        let replica_count = cluster_config.quorums.voters.len();
        let mut cluster = Self {
            now: START_TIME,
            rng: Rng::new(cluster_config.seed),
            nodes: (0..replica_count).map(|_| Node::new(&cluster_config, &Mark::start(EPOCH), Chains::new())).collect(),
            conditions: Conditions::healthy(replica_count),
            queue: BTreeMap::new(),
            sequence: 0,
            events_at_instant: 0,
            rules: Rules::default(),
            pending_proposals: BTreeMap::new(),
            read_count: 0,
            sent_messages: Vec::new(),
            activity: Activity::default(),
            trace,
            cluster_config,
        };
        cluster.schedule_after(ELECTION_TIMEOUT, Event::RetryRequests);
        cluster
    }

    /// Starts all nodes, and runs a test until it ends, violates a rule or panics.
    pub(crate) fn run<T>(&mut self, test: impl FnOnce(&mut Self) -> T) -> Result<T, crate::Violation> {
        catch_panic(|| {
            self.start_all();
            test(self)
        })
    }

    pub(crate) fn replica_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn config(&self, node: usize) -> Config {
        Config {
            group: GroupId(1),
            epoch: EPOCH,
            me: replica_id(node),
            quorums: self.cluster_config.quorums.clone(),
            heartbeat: HEARTBEAT_INTERVAL,
            election: ELECTION_TIMEOUT,
            window_max: self.cluster_config.window_max,
            message_bytes_max: self.cluster_config.message_bytes_max,
            retained_bytes_max: self.cluster_config.retained_bytes_max,
        }
    }

    /// Submits a client's write of a key at a node.
    pub(crate) fn submit_write(&mut self, node: usize, key: u8) -> BatchId {
        let id = BatchId { origin: replica_id(node), boot: BootCount(1), number: self.rules.submitted_values.len() as u64 };
        let footprint = Footprint::write(Bytes::copy_from_slice(&[key]));
        let commands = vec![key; self.cluster_config.command_bytes].into();
        let value = Value::Batch(Batch { id, logged_ms: 0, footprint, commands });
        self.rules.submitted_values.insert(id, value.clone());
        self.pending_proposals.insert(id, value);
        self.schedule_after(Duration::ZERO, Event::Submit { node, id });
        id
    }

    /// Submits a client's read of a key at a node.
    pub(crate) fn submit_read(&mut self, node: usize, key: u8) {
        if !self.is_running(node) {
            return;
        }
        let id = ReadId { boot: BootCount(self.nodes[node].boot_count), number: self.read_count };
        self.read_count += 1;
        let read = self.rules.begin_read(key);
        self.nodes[node].reads.insert(id, read);
        self.trace_detail(node, || format!("begins read #{}", id.number));
        self.step_core(node, AnyInput::Read { id, footprint: Footprint::read(Bytes::copy_from_slice(&[key])) });
    }

    /// Writes a checkpoint of everything that a node's core still needs.
    pub(crate) fn write_checkpoint(&mut self, node: usize) {
        if !self.nodes[node].disk.unsynced.is_empty() {
            return;
        }
        let Some(records) = self.attribute_panics(node, |cluster| cluster.nodes[node].core.as_ref().map(|core| core.checkpoint())) else {
            return;
        };
        self.trace_storage(node, StorageEvent::Checkpoint, || format!("writes a checkpoint of {}", count_records(records.len())));
        self.nodes[node].checkpoint = Some((records, self.nodes[node].disk.durable.len()));
    }

    /// The durable records of all nodes. Each begins with its epoch.
    pub(crate) fn durable_records(&self) -> impl Iterator<Item = &Bytes> {
        self.nodes.iter().flat_map(|node| &node.disk.durable)
    }

    pub(crate) fn is_running(&self, node: usize) -> bool {
        self.nodes[node].core.is_some()
    }

    /// Whether a node believes that it is the leader or the coordinator.
    pub(crate) fn is_leading(&self, node: usize) -> bool {
        self.nodes[node].is_leading
    }

    /// Whether every proposal has been applied at its origin.
    pub(crate) fn is_all_applied(&self) -> bool {
        self.pending_proposals.is_empty()
    }

    /// Whether all nodes are running and have applied the same batches.
    pub(crate) fn has_converged(&self) -> bool {
        self.nodes.iter().all(|node| node.core.is_some() && node.chains == self.rules.chains)
    }

    pub(crate) fn decided_count(&self) -> u64 {
        self.rules.decisions.len() as u64
    }

    /// The total size of the decided values.
    pub(crate) fn decided_bytes(&self) -> u64 {
        self.rules.decisions.values().map(|decision| decision.value.size_bytes() as u64).sum()
    }

    pub(crate) fn inspect(&self, node: usize) -> Option<Inspection> {
        self.nodes[node].core.as_ref().map(|core| core.inspect())
    }

    /// Runs the next event. Returns its node, if that node runs.
    pub(crate) fn step(&mut self) -> Option<usize> {
        let (at, event) = self.take_next_event();
        self.events_at_instant = if at > self.now { 0 } else { self.events_at_instant + 1 };
        if self.events_at_instant >= EVENTS_PER_INSTANT_MAX {
            raise("liveness", format!("time does not advance: {EVENTS_PER_INSTANT_MAX} events occurred at one instant"));
        }
        self.now = at;
        self.activity = Activity::default();
        self.handle_event(event)
    }

    /// Runs until the condition holds, for at most `timeout`. Returns whether it holds.
    pub(crate) fn run_until(&mut self, timeout: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now + timeout;
        while !condition(self) {
            if self.now >= deadline {
                return false;
            }
            self.step();
        }
        true
    }

    /// Runs until every proposal is applied at its origin, which must happen within this many election timeouts.
    pub(crate) fn expect_progress(&mut self, elections: u32, situation: &str) {
        if !self.run_until(ELECTION_TIMEOUT * elections, Self::is_all_applied) {
            let id = self.pending_proposals.keys().next().expect("a proposal is pending");
            raise("liveness", format!("{situation}, {} did not apply its write {id:?} within {elections} election timeouts", id.origin));
        }
    }

    /// Runs until all nodes have applied the same batches, which must happen within this many election timeouts.
    pub(crate) fn expect_convergence(&mut self, elections: u32, situation: &str) {
        if self.run_until(ELECTION_TIMEOUT * elections, Self::has_converged) {
            return;
        }
        for (node, node_state) in self.nodes.iter().enumerate() {
            for (key, chain) in &self.rules.chains {
                if let Some((id, instance)) = chain.get(node_state.chains.get(key).map_or(0, Vec::len)) {
                    let lack = format!("r{node} did not apply {id:?} in {instance} within {elections} election timeouts");
                    raise("convergence", format!("{situation}, {lack}, although another replica has applied it"));
                }
            }
        }
        raise("convergence", format!("{situation}, the replicas did not converge within {elections} election timeouts"));
    }

    /// The earliest event, which is a scheduled one or a core's timer.
    fn take_next_event(&mut self) -> (Time, Event) {
        let timers = self.nodes.iter().enumerate().filter_map(|(node, node_state)| {
            let due = node_state.core.as_ref()?.wake_at()?;
            Some((node_state.clock.world_time_at(due)?.max(self.now), node))
        });
        let next_timer = timers.min();
        let next_event = self.queue.first_entry().expect("the retry event is always scheduled");
        match next_timer {
            Some((at, node)) if at < next_event.key().0 => (at, Event::Tick { node }),
            _ => (next_event.key().0, next_event.remove()),
        }
    }

    fn schedule_after(&mut self, delay: Duration, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    fn random_delay(&mut self, min_us: u64, max_us: u64) -> Duration {
        Duration::from_micros(self.rng.between(min_us, max_us))
    }

    /// Records a fault or a change of role, if the run keeps a trace.
    pub(crate) fn trace_note(&mut self, node: usize, text: impl FnOnce() -> String) {
        self.trace_event(node, || TraceEventKind::World { text: text() });
    }

    /// Records a routine event, which a diagram shows only if it concerns the violation.
    fn trace_detail(&mut self, node: usize, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push_detail(TraceEvent { at: self.now, replica: replica_id(node), what: TraceEventKind::World { text: text() } });
        }
    }

    fn trace_storage(&mut self, node: usize, kind: StorageEvent, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push_storage(self.now, node, kind, text());
        }
    }

    /// Calls into a node's core, so that a diagram can mark the node if the call panics.
    fn attribute_panics<T>(&mut self, node: usize, call: impl FnOnce(&mut Self) -> T) -> T {
        if let Some(trace) = &mut self.trace {
            trace.active_node = Some(node);
        }
        let result = call(self);
        if let Some(trace) = &mut self.trace {
            trace.active_node = None;
        }
        result
    }

    fn trace_event(&mut self, node: usize, what: impl FnOnce() -> TraceEventKind) {
        if let Some(trace) = &mut self.trace {
            trace.push(TraceEvent { at: self.now, replica: replica_id(node), what: what() });
        }
    }

    /// The state of each node, in a few words.
    fn describe_nodes(&self) -> Vec<String> {
        let describe = |node: usize| match self.inspect(node) {
            Some(Inspection { role, ballot, undecided, .. }) => {
                let applied_count = self.nodes[node].sequencer.applied_count();
                format!("r{node}: {role}, ballot {ballot}, {applied_count} applied, {undecided} undecided")
            }
            None => format!("r{node}: down"),
        };
        (0..self.nodes.len()).map(describe).collect()
    }
}

impl Node {
    fn new(config: &ClusterConfig, stored_mark: &Mark<Bytes>, chains: Chains) -> Self {
        Self {
            core: None,
            boot_count: 0,
            clock: Clock::default(),
            disk: ModelDisk::new(Vec::new()),
            checkpoint: None,
            sequencer: Sequencer::new(config.strategy.traits.order, stored_mark),
            reported_missing: BTreeSet::new(),
            wanted_snapshot: None,
            reads: BTreeMap::new(),
            chains: chains.clone(),
            stored_mark: stored_mark.clone(),
            stored_chains: chains,
            is_storing: false,
            ballot: 0,
            durable_ballot: 0,
            is_leading: false,
        }
    }
}

fn count_records(count: usize) -> String {
    if count == 1 { "1 record".to_owned() } else { format!("{count} records") }
}

pub(crate) fn replica_id(node: usize) -> ReplicaId {
    ReplicaId(node as u8)
}

/// The indexes of these replicas.
pub(crate) fn nodes_of(replicas: ReplicaSet) -> impl Iterator<Item = usize> {
    replicas.iter().map(|id| usize::from(id.0))
}
