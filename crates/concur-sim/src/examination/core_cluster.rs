//! `CoreCluster` is a small simulation of a protocol's cores alone. A *core* is an instance of the [`Protocol`]; here it has a minimal
//! stand-in for the replica around it.
//!
//! Each step is one event at one core, so a test can inspect the cluster between any two. Records become durable after a delay, and
//! messages wait for the records that they depend on. Links lose, duplicate and reorder messages. Nodes apply decisions, store the applied
//! state later, and send snapshots on request. Every decision and application is compared with the first node's.
//!
//! Membership, sessions, and the real log and engine are left to the sweeps.

mod event_loop;

use crate::panic_guard::catch_panic;
use bytes::Bytes;
use concur_core::{
    Batch, BatchId, Boot, BootCount, Config, Context, Effect, Epoch, Footprint, GroupId, Input, Inspection, Instance, Mark, ModelDisk,
    Protocol, ReadId, ReplicaId, ReplicaSet, Rng, Ticket, Time, Value, Wire,
};
use concur_execution::Sequencer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The election timeout of these clusters.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_millis(200);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(40);
/// The delay of a snapshot, or of a redirected proposal.
const TRANSFER_DELAY: Duration = Duration::from_millis(10);

/// The most events at one instant. A core whose timers have no delay exceeds it.
const EVENTS_PER_INSTANT_MAX: usize = 100_000;

/// The parameters of a [`CoreCluster`].
#[derive(Debug, Clone, Copy)]
pub(super) struct ClusterConfig {
    pub(super) replica_count: usize,
    pub(super) seed: u64,
    /// The rates at which messages are lost and duplicated.
    pub(super) loss_per_million: u32,
    pub(super) duplicates_per_million: u32,
    /// How many bytes of decided values a core should retain.
    pub(super) retained_bytes_max: usize,
}

/// One replica: its core, its disk and its applied state.
pub(super) struct Node<P: Protocol> {
    /// The core and its context, while it runs.
    pub(super) core: Option<(P, Context<P>)>,
    boot_count: u64,
    timers: BTreeMap<P::Timer, Time>,
    disk: ModelDisk<P::Record, P::Message>,
    /// A checkpoint, and the number of records that it replaces.
    checkpoint: Option<(Vec<P::Record>, usize)>,
    sequencer: Sequencer,
    /// The instances that were reported to the core as blocking execution.
    reported_missing: BTreeSet<Instance>,
    /// For each key, the ids of the applied batches, in order.
    chains: BTreeMap<u8, Vec<BatchId>>,
    /// The stored part of the applied state.
    pub(super) stored_mark: Mark<Bytes>,
    stored_chains: BTreeMap<u8, Vec<BatchId>>,
    /// The highest ballot that the core reported, and the highest that it made durable.
    ballot: u64,
    durable_ballot: u64,
}

/// A scheduled event.
#[derive(Debug, Clone)]
enum Event<M, T> {
    Message { from: ReplicaId, to: usize, message: M },
    Synced { node: usize, boot: u64, last_ticket: Ticket },
    Stored { node: usize, boot: u64 },
    Timer { node: usize, boot: u64, timer: T },
    Snapshot { from: usize, to: usize },
    Submit { node: usize, id: BatchId },
    RetryProposals,
}

/// The distinct encodings of all sent messages and persisted records.
#[derive(Debug, Clone, Default)]
pub(super) struct Encodings {
    pub(super) messages: BTreeSet<Bytes>,
    pub(super) records: BTreeSet<Bytes>,
}

/// The records from which a copy of a core is recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoverySource {
    /// The durable records: the last checkpoint and the records after it.
    Durable,
    /// The durable records and the unsynced ones.
    AllRecords,
    /// A checkpoint taken now.
    Checkpoint,
}

/// The part of a replica's state that survives a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SurvivingState {
    /// All durable records, from the first.
    Records,
    /// The last checkpoint and the records after it.
    LastCheckpoint,
    /// Only a checkpoint taken now, if the core is running.
    CurrentCheckpoint,
}

/// A decision that a core reports during recovery: the instance, the value and the order.
pub(super) type RecoveredDecision<P> = (Instance, Value, <P as Protocol>::Order);

pub(super) struct CoreCluster<P: Protocol> {
    pub(super) cluster_config: ClusterConfig,
    pub(super) now: Time,
    rng: Rng,
    pub(super) nodes: Vec<Node<P>>,
    queue: BTreeMap<(Time, u64), Event<P::Message, P::Timer>>,
    sequence: u64,
    /// The number of events at the current instant.
    events_at_instant: usize,
    /// The first decision of each instance.
    pub(super) decisions: BTreeMap<Instance, (Value, P::Order)>,
    /// The longest history of each key.
    chains: BTreeMap<u8, Vec<BatchId>>,
    /// Proposals that their origin has not applied yet.
    pending_proposals: BTreeMap<BatchId, Value>,
    proposal_count: u64,
    read_count: u64,
    pub(super) granted_read_count: u64,
    pub(super) encodings: Encodings,
    pub(super) sent_messages: Vec<(ReplicaId, usize, P::Message)>,
    /// The leader of each ballot.
    leaders: BTreeMap<u64, ReplicaId>,
}

impl<P: Protocol> CoreCluster<P> {
    /// Creates a group with all nodes running.
    pub(super) fn new(setup: ClusterConfig) -> Self {
        let mut cluster = Self::empty(setup);
        cluster.nodes = (0..setup.replica_count).map(|_| Node::new(&Mark::start(Epoch(1)), BTreeMap::new())).collect();
        (0..setup.replica_count).for_each(|node| cluster.start(node));
        cluster
    }

    fn empty(cluster_config: ClusterConfig) -> Self {
        let mut cluster = Self {
            cluster_config,
            now: Time::from_millis(1_000),
            rng: Rng::new(cluster_config.seed),
            nodes: Vec::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            events_at_instant: 0,
            decisions: BTreeMap::new(),
            chains: BTreeMap::new(),
            pending_proposals: BTreeMap::new(),
            proposal_count: 0,
            read_count: 0,
            granted_read_count: 0,
            encodings: Encodings::default(),
            sent_messages: Vec::new(),
            leaders: BTreeMap::new(),
        };
        cluster.schedule_after(ELECTION_TIMEOUT, Event::RetryProposals);
        cluster
    }

    /// A copy of the group after all nodes lost power, with no message in flight. Every node except `absent_nodes` recovers from its
    /// `surviving_state`.
    pub(super) fn after_power_loss(&self, surviving_state: SurvivingState, absent_nodes: ReplicaSet) -> Self {
        let mut recovered_cluster = Self::empty(ClusterConfig {
            loss_per_million: 0,
            duplicates_per_million: 0,
            seed: self.cluster_config.seed ^ self.sequence,
            ..self.cluster_config
        });
        (recovered_cluster.now, recovered_cluster.decisions, recovered_cluster.chains) =
            (self.now, self.decisions.clone(), self.chains.clone());
        (recovered_cluster.proposal_count, recovered_cluster.leaders) = (self.proposal_count, self.leaders.clone());
        for node in &self.nodes {
            let mut copy = Node::new(&node.stored_mark, node.stored_chains.clone());
            let (mut records, mut ballot, mut checkpoint) = (node.disk.durable.clone(), node.durable_ballot, None);
            match (surviving_state, &node.core) {
                (SurvivingState::Records, _) => {}
                (SurvivingState::CurrentCheckpoint, Some((core, _))) => {
                    (records, ballot) = (node.disk.records().cloned().collect(), node.ballot);
                    checkpoint = Some((core.checkpoint(), records.len()));
                }
                _ => checkpoint = node.checkpoint.clone(),
            }
            (copy.disk, copy.boot_count, copy.checkpoint) = (ModelDisk::new(records), node.boot_count, checkpoint);
            (copy.ballot, copy.durable_ballot) = (ballot, ballot);
            recovered_cluster.nodes.push(copy);
        }
        let present_nodes = (0..recovered_cluster.nodes.len()).filter(|&node| !absent_nodes.contains(ReplicaId(node as u8)));
        present_nodes.for_each(|node| recovered_cluster.start(node));
        recovered_cluster
    }

    pub(super) fn config(&self, node: usize) -> Config {
        Config {
            group: GroupId(1),
            epoch: Epoch(1),
            me: ReplicaId(node as u8),
            quorums: P::quorums(ReplicaSet::first(self.cluster_config.replica_count)),
            heartbeat: HEARTBEAT_INTERVAL,
            election: ELECTION_TIMEOUT,
            window_max: 64,
            message_bytes_max: 2_048,
            retained_bytes_max: self.cluster_config.retained_bytes_max,
        }
    }

    fn schedule_at(&mut self, at: Time, event: Event<P::Message, P::Timer>) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), event);
    }

    fn schedule_after(&mut self, delay: Duration, event: Event<P::Message, P::Timer>) {
        self.schedule_at(self.now + delay, event);
    }

    fn random_delay(&mut self, min_us: u64, max_us: u64) -> Duration {
        Duration::from_micros(self.rng.between(min_us, max_us))
    }

    // Actions that tests perform on the cluster.

    /// Submits a client's write of a key at a node.
    pub(super) fn submit_write(&mut self, node: usize, key: u8) -> BatchId {
        let id = BatchId { origin: ReplicaId(node as u8), boot: BootCount(1), number: self.proposal_count };
        self.proposal_count += 1;
        let footprint = Footprint::write(Bytes::copy_from_slice(&[key]));
        let value = Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::copy_from_slice(&[key; 64]) });
        self.pending_proposals.insert(id, value);
        self.schedule_after(Duration::ZERO, Event::Submit { node, id });
        id
    }

    /// Submits a client's read of a key at a node.
    pub(super) fn submit_read(&mut self, node: usize, key: u8) {
        let id = ReadId { boot: BootCount(self.nodes[node].boot_count), number: self.read_count };
        self.read_count += 1;
        self.step_core(node, Input::Read { id, footprint: Footprint::read(Bytes::copy_from_slice(&[key])) });
    }

    /// Cuts a node's power; a prefix of its unsynced records survives.
    pub(super) fn crash(&mut self, node: usize) {
        let surviving_count = self.rng.below(self.nodes[node].disk.unsynced.len() as u64 + 1) as usize;
        let node_state = &mut self.nodes[node];
        node_state.core = None;
        node_state.ballot = node_state.durable_ballot;
        node_state.disk.crash(surviving_count);
        node_state.timers.clear();
        node_state.sequencer = Sequencer::new(P::TRAITS.order, &node_state.stored_mark);
        node_state.reported_missing.clear();
        node_state.chains = node_state.stored_chains.clone();
    }

    /// Writes a checkpoint of everything that a node's core still needs.
    pub(super) fn write_checkpoint(&mut self, node: usize) {
        let node_state = &mut self.nodes[node];
        if let Some((core, _)) = &node_state.core
            && node_state.disk.unsynced.is_empty()
        {
            node_state.checkpoint = Some((core.checkpoint(), node_state.disk.durable.len()));
        }
    }

    /// Starts a node from its disk.
    pub(super) fn start(&mut self, node: usize) {
        let node_state = &mut self.nodes[node];
        node_state.boot_count += 1;
        let records = node_state.latest_records(false);
        let (core, cx) =
            self.recover(node, records, self.now).unwrap_or_else(|error| panic!("r{node} cannot recover from its own records: {error}"));
        self.nodes[node].core = Some((core, cx));
        self.perform_effects(node);
    }

    /// Starts every node that is down.
    pub(super) fn start_all(&mut self) {
        let down_nodes = (0..self.nodes.len()).filter(|&node| self.nodes[node].core.is_none());
        down_nodes.collect::<Vec<_>>().into_iter().for_each(|node| self.start(node));
    }

    /// A core recovered from these records, and its context.
    fn recover(&self, node: usize, records: Vec<P::Record>, now: Time) -> Result<(P, Context<P>), String> {
        let node_state = &self.nodes[node];
        let mark = typed_mark::<P>(&node_state.stored_mark);
        let boot = Boot { records, mark, first: None, fresh: false, boot: BootCount(node_state.boot_count) };
        let rng = Rng::new(self.cluster_config.seed ^ (node as u64) << 32 ^ node_state.boot_count << 8);
        let mut cx = Context::new(now, rng, Arc::new(self.config(node)));
        let core = P::recover(boot, &mut cx).map_err(|corrupt| corrupt.to_string())?;
        Ok((core, cx))
    }

    /// Recovers a copy of a running core. Returns its inspection and the decisions that it reports during recovery.
    pub(super) fn recover_copy(&self, node: usize, source: RecoverySource) -> Result<(Inspection, Vec<RecoveredDecision<P>>), String> {
        let node_state = &self.nodes[node];
        let records = match (source, &node_state.core) {
            (RecoverySource::Checkpoint, Some((core, _))) => core.checkpoint(),
            (RecoverySource::Durable, _) => node_state.latest_records(false),
            _ => node_state.latest_records(true),
        };
        let (core, mut cx) = catch_panic(|| self.recover(node, records, self.now)).map_err(|panic| panic.message)??;
        let mut decisions = Vec::new();
        for effect in cx.take_effects() {
            if let Effect::Decide { run, value, order } = effect {
                let numbers = run.first.number..run.first.number + run.count;
                decisions.extend(numbers.map(|number| (Instance { number, ..run.first }, value.clone(), order.clone())));
            }
        }
        Ok((core.inspect(), decisions))
    }

    /// Whether every proposal has been applied at its origin.
    pub(super) fn is_all_applied(&self) -> bool {
        self.pending_proposals.is_empty()
    }

    /// The total size of the decided values.
    pub(super) fn decided_bytes(&self) -> u64 {
        self.decisions.values().map(|(value, _)| value.size_bytes() as u64).sum()
    }

    /// Whether all nodes are running and have applied the same batches.
    pub(super) fn has_converged(&self) -> bool {
        self.nodes.iter().all(|node| node.core.is_some() && node.chains == self.chains)
    }

    pub(super) fn inspect(&self, node: usize) -> Option<Inspection> {
        self.nodes[node].core.as_ref().map(|(core, _)| core.inspect())
    }

    /// Runs the next event. Returns its node, if that node runs.
    pub(super) fn step(&mut self) -> Option<usize> {
        let ((at, _), event) = self.queue.pop_first().expect("the retry event is always scheduled");
        self.events_at_instant = if at > self.now { 0 } else { self.events_at_instant + 1 };
        assert!(
            self.events_at_instant < EVENTS_PER_INSTANT_MAX,
            "time does not advance: {EVENTS_PER_INSTANT_MAX} events occurred at one instant, the last being {event:?}"
        );
        self.now = self.now.max(at);
        self.handle_event(event)
    }

    /// Runs events until `is_done` holds or `timeout` has passed. Returns whether it held.
    pub(super) fn run_until(&mut self, timeout: Duration, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let deadline = self.now + timeout;
        while !is_done(self) {
            if self.now >= deadline {
                return false;
            }
            self.step();
        }
        true
    }

    /// Delivers a message directly, such as a duplicate of an earlier one.
    pub(super) fn deliver(&mut self, from: ReplicaId, to: usize, message: P::Message) {
        self.step_core(to, Input::Receive { from, message });
    }
}

impl<P: Protocol> Node<P> {
    fn new(stored: &Mark<Bytes>, chains: BTreeMap<u8, Vec<BatchId>>) -> Self {
        Self {
            core: None,
            boot_count: 0,
            timers: BTreeMap::new(),
            disk: ModelDisk::new(Vec::new()),
            checkpoint: None,
            sequencer: Sequencer::new(P::TRAITS.order, stored),
            reported_missing: BTreeSet::new(),
            chains: chains.clone(),
            stored_mark: stored.clone(),
            stored_chains: chains,
            ballot: 0,
            durable_ballot: 0,
        }
    }

    /// The durable records, and the unsynced ones if `includes_unsynced`. The checkpoint replaces the records that it covers.
    fn latest_records(&self, includes_unsynced: bool) -> Vec<P::Record> {
        let unsynced = if includes_unsynced { &self.disk.unsynced[..] } else { &[] };
        let (checkpoint, replaced_count) =
            self.checkpoint.as_ref().map_or((&[][..], 0), |(records, replaced_count)| (records, *replaced_count));
        checkpoint.iter().chain(&self.disk.durable[replaced_count..]).chain(unsynced).cloned().collect()
    }
}

fn typed_mark<P: Protocol>(mark: &Mark<Bytes>) -> Mark<P::Order> {
    let order = |o: &Option<Bytes>| o.as_ref().and_then(|bytes| P::Order::from_bytes(bytes).ok());
    Mark { frontier: mark.frontier.clone(), orders: mark.orders.iter().map(order).collect() }
}
