//! A replica on its machine: its durable state and its process.

use crate::cluster::fragment_queue::FragmentQueue;
use crate::cluster::resource_monitor::ResourceMonitor;
use crate::load::model::{Cost, Load};
use crate::load::store::CountingStore;
use bytes::Bytes;
use concur_base::{BootCount, Change, Config, Epoch, Frontier, GroupId, Ordering, ReplicaId, ReplicaSet, Rng, Ticket, Time};
use concur_network::Fanout;
use concur_peers::{Configuration, Role};
use concur_replica::{Event, Output, RecoveredState, Replica, Settings, SnapshotCollector, ViewChunk, WriteBatch};
use concur_store::log::{Log, LogIdentity, LogOptions, MemDisk};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(super) const GROUP: GroupId = GroupId(0);
/// The log growth that triggers a checkpoint.
const CHECKPOINT_BYTES: u64 = 32 << 20;
/// How often a node collects the changes that no step has emitted.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// The most requests that one step handles.
const STEP_REQUESTS_MAX: usize = 256;

/// A replica's node, running or not.
pub(super) struct Node {
    pub(super) place: usize,
    pub(super) machine: usize,
    pub(super) process: Option<Process>,
    /// The number of starts.
    pub(super) boot_count: u64,
    /// The number of active faults that keep it down.
    pub(super) outage_count: u32,
    /// Its thread's CPU time during the measurement.
    pub(super) busy_time: Duration,
    disk: MemDisk,
    /// The engine's state, kept only if the replica may restart from it or send it to an observer.
    stored_state: Option<BTreeMap<Bytes, Bytes>>,
}

/// A running replica.
pub(super) struct Process {
    pub(super) replica: Replica<CountingStore>,
    pub(super) log: Log<MemDisk>,
    /// Its state in the CPU queue.
    pub(super) cpu_state: ResourceState,
    /// Whether input was offered since the last step began.
    pub(super) has_input: bool,
    pub(super) input: PendingInput,
    /// Requests that no step has taken yet.
    pub(super) requests: VecDeque<(Event, usize)>,
    /// The output of the current step.
    pub(super) output: Output,
    /// Its state in the disk queue.
    pub(super) disk_state: ResourceState,
    /// The ticket of the last record that was appended.
    pub(super) last_appended: Ticket,
    pub(super) wake_at: Option<Time>,
    /// Its connections on links of limited bandwidth, by peer.
    pub(super) connections: BTreeMap<usize, Connection>,
    pub(super) resource_monitor: ResourceMonitor,
    pub(super) is_link_report_scheduled: bool,
    flushed_at: Time,
    checkpoint_position: u64,
    views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
    snapshot_chunks: SnapshotCollector,
}

/// A replica's connection to one peer.
#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) queue: FragmentQueue,
    /// Whether it waits until its link has room again.
    pub(super) is_blocked: bool,
}

/// A replica's state in the queue of a CPU or a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum ResourceState {
    #[default]
    Idle,
    Queued,
    Active,
}

/// The input since the last step.
#[derive(Debug, Default)]
pub struct PendingInput {
    /// The number of messages from peers.
    pub message_count: u64,
    /// The number of requests from clients.
    pub request_count: u64,
    /// The size of the input.
    pub bytes: u64,
}

impl PendingInput {
    /// The nanoseconds for a step that handles this input, applies `applied_count` commands and produces `out`.
    pub fn step_cost_ns(&self, cost: &Cost, applied_count: u64, out: &Output) -> u64 {
        let Cost { step, message_in, message_out, send, request, apply, kib, .. } = *cost;
        // A message to several recipients shares one encoding.
        let is_new_encoding = |(index, outgoing): &(usize, &concur_replica::OutgoingMessage)| {
            *index == 0 || out.sends[index - 1].bytes.as_ptr() != outgoing.bytes.as_ptr()
        };
        let encoding_count = out.sends.iter().enumerate().filter(is_new_encoding).count() as u64;
        let sent_bytes: usize = out.sends.iter().map(|outgoing| outgoing.bytes.len()).sum();
        let reply_bytes: usize = out.replies.iter().map(|(_, result)| result.as_ref().map_or(0, |reply| reply.body.len())).sum();
        let bytes = self.bytes + (sent_bytes + reply_bytes) as u64;
        step + self.message_count * message_in
            + encoding_count * message_out
            + out.sends.len() as u64 * send
            + self.request_count * request
            + applied_count * apply
            + bytes * kib / 1024
    }
}

impl Node {
    pub(super) fn new(place: usize, machine: usize, stores_state: bool) -> Self {
        let state = stores_state.then(BTreeMap::new);
        Self {
            place,
            machine,
            process: None,
            boot_count: 0,
            outage_count: 0,
            busy_time: Duration::ZERO,
            disk: MemDisk::default(),
            stored_state: state,
        }
    }

    /// Starts the process from its durable state. Its initial effects go to the process's output.
    pub(super) fn start(&mut self, settings: Settings, ordering: concur_kv::Ordering, now: Time, rng: Rng) {
        self.boot_count += 1;
        let identity = LogIdentity { cluster: 1, node: u64::from(settings.config.me.0) };
        let options = LogOptions { identity, segment_bytes: 1 << 20, spare_count: 1, ..LogOptions::default() };
        let (log, mut recovered) = Log::open(std::mem::take(&mut self.disk), options).expect("load runs never damage a disk");
        let records = recovered.groups.remove(&GROUP).unwrap_or_default();
        let state = self.stored_state.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let store = CountingStore::new(ordering, self.stored_state.is_some());
        let mut output = Output::default();
        let replica =
            Replica::start(settings, RecoveredState { records, state_entries: state }, store, now, wall_ms(now), rng, &mut output);
        self.process = Some(Process {
            replica: replica.expect("the durable state is valid"),
            checkpoint_position: log.written_position().0,
            log,
            cpu_state: ResourceState::Idle,
            has_input: false,
            input: PendingInput::default(),
            requests: VecDeque::new(),
            output,
            disk_state: ResourceState::Idle,
            last_appended: Ticket(0),
            wake_at: None,
            connections: BTreeMap::new(),
            resource_monitor: ResourceMonitor::default(),
            is_link_report_scheduled: false,
            flushed_at: now,
            views: BTreeMap::new(),
            snapshot_chunks: SnapshotCollector::default(),
        });
    }

    /// Cuts the power, losing all unsynced data. Returns the replica's states in the CPU and disk queues.
    pub(super) fn cut_power(&mut self) -> Option<(ResourceState, ResourceState)> {
        let Process { log, cpu_state, disk_state, .. } = self.process.take()?;
        self.disk = log.into_disk();
        self.disk.crash(|_| 0);
        Some((cpu_state, disk_state))
    }

    /// Writes a step's changes to the engine, which takes no time. Returns the stored frontier, and whether the replica is waiting for it.
    pub(super) fn store_changes(&mut self, now: Time, out: &mut Output) -> Option<(Frontier, bool)> {
        let process = self.process.as_mut().expect("only a running replica writes to the engine");
        if out.write_batch.is_none() && (now.since(process.flushed_at) >= FLUSH_INTERVAL || !out.view_requests.is_empty()) {
            (out.write_batch, process.flushed_at) = (process.replica.take_unflushed(), now);
        }
        let collector = &mut process.snapshot_chunks;
        out.snapshot_chunks.drain(..).for_each(|chunk| collector.add(chunk));
        let (install, batch) = (out.installed_snapshot.take().map(|install| collector.into_write_batch(install)), out.write_batch.take());
        let is_urgent = install.is_some() || batch.as_ref().is_some_and(|batch| batch.is_urgent);
        let mut stored_frontier = None;
        for (replaces_state, WriteBatch { changes, mark, is_full_state, .. }) in
            install.map(|batch| (true, batch)).into_iter().chain(batch.map(|batch| (false, batch)))
        {
            if let Some(state) = &mut self.stored_state {
                if replaces_state || is_full_state {
                    state.clear();
                }
                for Change { key, value } in changes {
                    match value {
                        Some(value) => state.insert(key, value),
                        None => state.remove(&key),
                    };
                }
            }
            stored_frontier = Some(mark.frontier);
        }
        stored_frontier.map(|frontier| (frontier, is_urgent))
    }

    /// Opens a view: a consistent copy of the engine's state, from which a snapshot is read.
    pub(super) fn open_view(&mut self, view: u64) {
        let entries = self.stored_state.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let process = self.process.as_mut().expect("only a running replica opens a view");
        process.views.retain(|&view, _| process.replica.needs_view(view));
        process.views.insert(view, entries);
    }

    /// Reads the next chunk of a view.
    pub(super) fn read_view(&mut self, view: u64) -> Option<ViewChunk> {
        let process = self.process.as_mut()?;
        let remaining = process.views.get_mut(&view)?;
        let mut entries = remaining.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
        let Ok(chunk) = ViewChunk::read(&mut entries, process.replica.settings().snapshot_chunk_bytes);
        remaining.drain(..chunk.entries.len());
        Some(chunk)
    }
}

impl Process {
    /// Takes the requests for the next step. A real node reads its connections in turn, so an overloaded one still replies.
    pub(super) fn take_requests(&mut self) {
        let count = self.requests.len().min(STEP_REQUESTS_MAX);
        for (request, bytes) in self.requests.drain(..count) {
            self.input.request_count += 1;
            self.input.bytes += bytes as u64;
            self.replica.offer(request);
        }
    }

    /// Writes the appended records, and returns their size in bytes.
    pub(super) fn write_log(&mut self) -> u64 {
        if self.log.written_position().0 - self.checkpoint_position > CHECKPOINT_BYTES {
            self.checkpoint_position = self.log.written_position().0;
            self.log.checkpoint(GROUP, self.replica.checkpoint());
        }
        let bytes = self.log.pending_bytes() as u64;
        self.log.write().expect("disk writes never fail in load runs");
        bytes
    }
}

pub(super) fn wall_ms(now: Time) -> u64 {
    1_700_000_000_000 + now.0 / 1_000_000
}

/// The initial configuration of the group.
pub(super) fn initial_configuration(load: &Load) -> Configuration {
    let places = load.member_places();
    let mut initial_config = Configuration::of_voters(Epoch(0), load.strategy.traits.name, ReplicaSet::first(places.len()));
    initial_config.counts = load.quorums.map(|(prepare, accept, fast)| (prepare as u64, accept as u64, fast as u64));
    initial_config.quorums_by_region = load.quorums_by_region;
    for (replica, member) in initial_config.members.iter_mut().enumerate() {
        member.weight = load.weights.get(replica).copied().unwrap_or(1);
        if replica >= load.replicas.len() {
            member.role = Role::Observer;
        }
        if load.quorums_by_region || !load.observers.is_empty() {
            member.region = places[replica].to_string();
        }
    }
    initial_config.first = load.leader.filter(|_| load.strategy.traits.has_leader).map(|leader| ReplicaId(leader as u8));
    initial_config
}

/// The settings of a replica for its n-th start.
pub(super) fn replica_settings(load: &Load, initial_config: &Arc<Configuration>, me: usize, boot_count: u64) -> Settings {
    let config = Config {
        group: GROUP,
        epoch: Epoch(0),
        me: ReplicaId(me as u8),
        quorums: initial_config.quorums(&load.strategy),
        heartbeat: load.heartbeat,
        election: load.election,
        window_max: 1024,
        message_bytes_max: 4 << 20,
        retained_bytes_max: 64 << 20,
    };
    let mut settings = Settings::new(Arc::new(config), load.strategy, BootCount(boot_count));
    settings.configuration = initial_config.clone();
    // The scenario chooses the first leader, and its election is not measured.
    settings.is_bootstrap = boot_count == 1;
    // The lab scales values and bandwidths down, so speed probes, whose size is fixed, would fill the links.
    settings.detects_slow_members = false;
    settings.order = match load.ordering {
        concur_kv::Ordering::Total => Ordering::Total,
        concur_kv::Ordering::PerKey => load.strategy.traits.order,
    };
    settings.fanout = if load.thrifty { Fanout::Thrifty } else { Fanout::Broadcast };
    settings.batches_in_flight_max = load.batches_in_flight_max.unwrap_or(settings.batches_in_flight_max);
    settings.batch_commands_max = load.batch_commands_max.unwrap_or(settings.batch_commands_max);
    if load.batch_commands_max == Some(1) {
        // Batches of a single command gain nothing from spacing.
        settings.batch_spacing = Duration::ZERO;
    }
    settings
}
