//! `TestCluster` runs a few replicas with simulated links, disks and engines, which a test can pause, partition and crash.
//!
//! After every step it checks the invariants of all replicas: each request gets one reply, tickets count the records, no due work is left,
//! and a step without events does nothing.

use crate::sum_machine::SumMachine;
use bytes::Bytes;
use concur_base::*;
use concur_network::Fanout;
use concur_peers::{Change as Reconfiguration, Configuration, Outcome, TimeoutRule};
use concur_replica::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(200);

/// The settings of a group.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) strategy: Strategy,
    pub(crate) replica_count: usize,
    pub(crate) order: Ordering,
    pub(crate) retained_bytes_max: usize,
    pub(crate) snapshot_chunk_bytes: usize,
    pub(crate) transfer_retained_bytes_max: u64,
    pub(crate) pending_commands_max: usize,
    pub(crate) batch_commands_max: usize,
    pub(crate) batches_in_flight_max: usize,
    pub(crate) queue_delay_target: Option<Duration>,
    pub(crate) batch_spacing: Duration,
    pub(crate) session_ttl: Duration,
    pub(crate) sessions_max: usize,
    pub(crate) absence_timeout: Option<Duration>,
    pub(crate) sleep_after: Option<Duration>,
    pub(crate) caught_up_lag_max: u64,
    pub(crate) preferred_leaders: Vec<String>,
    pub(crate) hold_down: Option<Duration>,
    pub(crate) timeout_rule: Option<TimeoutRule>,
    /// The group's initial feature level.
    pub(crate) feature_level: u32,
    /// The state machine reports its full state instead of incremental changes.
    pub(crate) reports_full_state: bool,
    pub(crate) digest_version: Option<u32>,
    /// Something in the state machine expires.
    pub(crate) has_deadlines: bool,
    pub(crate) skippable_ms: u64,
    /// See [`SumMachine::tolerance_ms`] and [`SumMachine::slow_step_count`]. A slow command advances one step per millisecond.
    pub(crate) tolerance_ms: Option<u64>,
    pub(crate) slow_step_count: usize,
    /// Multiplies [`HEARTBEAT_INTERVAL`] and [`ELECTION_TIMEOUT`].
    pub(crate) timeout_factor: u32,
    /// Added to the latency of every message.
    pub(crate) one_way_delay: Duration,
    pub(crate) ack_before_apply: bool,
    pub(crate) bundle_commands_min: Option<usize>,
    /// The members whose fan-out is thrifty.
    pub(crate) thrifty_members: ReplicaSet,
    pub(crate) seed: u64,
}

impl Setup {
    pub(crate) fn new(strategy: Strategy, replica_count: usize) -> Self {
        Self {
            strategy,
            replica_count,
            order: strategy.traits.order,
            retained_bytes_max: 1 << 20,
            snapshot_chunk_bytes: 64,
            transfer_retained_bytes_max: 1 << 20,
            pending_commands_max: 1000,
            batch_commands_max: 8,
            batches_in_flight_max: BATCHES_IN_FLIGHT_MAX,
            queue_delay_target: None,
            batch_spacing: Duration::from_millis(5),
            session_ttl: Duration::from_secs(600),
            sessions_max: 1000,
            sleep_after: None,
            absence_timeout: None,
            caught_up_lag_max: 1024,
            preferred_leaders: Vec::new(),
            hold_down: None,
            timeout_rule: None,
            feature_level: concur_peers::FEATURE_LEVEL,
            reports_full_state: false,
            digest_version: None,
            has_deadlines: false,
            skippable_ms: 0,
            tolerance_ms: None,
            slow_step_count: 0,
            timeout_factor: 1,
            one_way_delay: Duration::ZERO,
            ack_before_apply: false,
            bundle_commands_min: None,
            thrifty_members: ReplicaSet::EMPTY,
            seed: 1,
        }
    }
}

pub(crate) struct Node {
    pub(crate) replica: Option<Replica<SumMachine>>,
    pub(crate) boot_count: u64,
    /// The log, and how many of its records are durable.
    pub(crate) records: Vec<Bytes>,
    pub(crate) durable_count: usize,
    pub(crate) last_ticket: Ticket,
    pub(crate) is_sync_paused: bool,
    /// The engine's stored state, and its queued writes.
    pub(crate) stored_state: BTreeMap<Bytes, Bytes>,
    pub(crate) engine_queue: VecDeque<(bool, WriteBatch)>,
    pub(crate) is_engine_paused: bool,
    /// The view chunks that were read but not yet offered.
    pub(crate) view_events: VecDeque<Event>,
    pub(crate) are_views_paused: bool,
    /// Requests for views that wait for the end of a slow command.
    view_requests: Vec<ViewRequest>,
    /// The chunks of the snapshot that is being fetched, and the unread entries of each open view.
    pub(crate) incoming_snapshot: SnapshotCollector,
    pub(crate) open_views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
    /// The incarnation of the disk, and the configuration with which the replica joined, unless it is an initial member.
    pub(crate) incarnation: u64,
    pub(crate) join_configuration: Option<Arc<Configuration>>,
}

pub(crate) struct TestCluster {
    pub(crate) setup: Setup,
    pub(crate) now: Time,
    pub(crate) rng: Rng,
    pub(crate) nodes: Vec<Node>,
    packets: BTreeMap<(Time, u64), (ReplicaId, ReplicaId, Bytes)>,
    sent_count: u64,
    /// The directed links that drop all messages.
    pub(crate) cut_links: BTreeSet<(usize, usize)>,
    /// The rates of message loss and duplication, in parts per million.
    pub(crate) loss_ppm: u32,
    pub(crate) duplicate_ppm: u32,
    /// Added to the latency of the messages that these nodes send.
    pub(crate) extra_delays: BTreeMap<usize, Duration>,
    /// Each node's distance from a common origin on a line, as a one-way delay. Nodes that are not listed are at the origin.
    pub(crate) positions: BTreeMap<usize, Duration>,
    /// Links deliver in order, like TCP connections.
    pub(crate) has_fifo_links: bool,
    pub(crate) replies: BTreeMap<RequestId, Result<Reply, Refused>>,
    /// For each reply to a command that waits for all members: those that had not confirmed it, and when it was sent.
    pub(crate) confirmations: BTreeMap<RequestId, (ReplicaSet, Time)>,
    request_count: u64,
    pub(crate) trace_notes: BTreeSet<&'static str>,
    /// The receiver of each deferrable message.
    pub(crate) deferred_receivers: Vec<usize>,
    /// How far the wall clocks were set back.
    pub(crate) wall_clock_setback: Duration,
    /// The sent messages, if a test captures them.
    pub(crate) captured_messages: Option<Vec<(usize, OutgoingMessage)>>,
}

impl TestCluster {
    pub(crate) fn new(setup: Setup) -> Self {
        let node = || Node {
            replica: None,
            boot_count: 0,
            records: Vec::new(),
            durable_count: 0,
            last_ticket: Ticket(0),
            is_sync_paused: false,
            stored_state: BTreeMap::new(),
            engine_queue: VecDeque::new(),
            is_engine_paused: false,
            view_events: VecDeque::new(),
            are_views_paused: false,
            view_requests: Vec::new(),
            incoming_snapshot: SnapshotCollector::default(),
            open_views: BTreeMap::new(),
            incarnation: 1,
            join_configuration: None,
        };
        let mut cluster = Self {
            now: Time(1 << 30),
            rng: Rng::new(setup.seed),
            nodes: (0..setup.replica_count).map(|_| node()).collect(),
            packets: BTreeMap::new(),
            sent_count: 0,
            cut_links: BTreeSet::new(),
            loss_ppm: 0,
            duplicate_ppm: 0,
            extra_delays: BTreeMap::new(),
            positions: BTreeMap::new(),
            has_fifo_links: false,
            replies: BTreeMap::new(),
            confirmations: BTreeMap::new(),
            request_count: 0,
            trace_notes: BTreeSet::new(),
            deferred_receivers: Vec::new(),
            wall_clock_setback: Duration::ZERO,
            captured_messages: None,
            setup,
        };
        (0..cluster.nodes.len()).for_each(|index| cluster.start(index));
        cluster
    }

    pub(crate) fn config(&self, index: usize) -> Config {
        Config {
            group: GroupId(3),
            epoch: Epoch(0),
            me: ReplicaId(index as u8),
            quorums: (self.setup.strategy.quorums)(ReplicaSet::first(self.setup.replica_count)),
            heartbeat: HEARTBEAT_INTERVAL * self.setup.timeout_factor,
            election: ELECTION_TIMEOUT * self.setup.timeout_factor,
            window_max: 64,
            message_bytes_max: 1 << 20,
            retained_bytes_max: self.setup.retained_bytes_max,
        }
    }

    fn settings(&self, index: usize) -> Settings {
        let node = &self.nodes[index];
        let boot = BootCount((node.incarnation << 32) | node.boot_count);
        let mut settings = Settings::new(Arc::new(self.config(index)), self.setup.strategy, boot);
        settings.order = self.setup.order;
        settings.snapshot_chunk_bytes = self.setup.snapshot_chunk_bytes;
        settings.transfer_retained_bytes_max = self.setup.transfer_retained_bytes_max;
        settings.pending_commands_max = self.setup.pending_commands_max;
        settings.batch_commands_max = self.setup.batch_commands_max;
        settings.batches_in_flight_max = self.setup.batches_in_flight_max;
        settings.queue_delay_target = self.setup.queue_delay_target;
        settings.batch_spacing = self.setup.batch_spacing;
        // Some replicas coalesce small changes, as a node's replicas do.
        settings.write_batch_bytes_min = if index % 2 == 1 { 256 } else { 0 };
        settings.ack_before_apply = self.setup.ack_before_apply;
        settings.bundle_commands_min = self.setup.bundle_commands_min;
        settings.fanout = if self.setup.thrifty_members.contains(ReplicaId(index as u8)) { Fanout::Thrifty } else { Fanout::Broadcast };
        settings.session_ttl = self.setup.session_ttl;
        settings.sessions_max = self.setup.sessions_max;
        settings.sleep_after = self.setup.sleep_after;
        settings.absence_timeout = self.setup.absence_timeout;
        settings.caught_up_lag_max = self.setup.caught_up_lag_max;
        settings.preferred_leaders.clone_from(&self.setup.preferred_leaders);
        settings.hold_down = self.setup.hold_down.unwrap_or(settings.hold_down);
        settings.timeout_rule.clone_from(&self.setup.timeout_rule);
        settings.strategy_lookup = concur_decision::find;
        settings.incarnation = node.incarnation << 8 | index as u64;
        settings.configuration = Arc::new(Configuration { level: self.setup.feature_level, ..(*settings.configuration).clone() });
        if let Some(join_configuration) = &node.join_configuration {
            let strategy = concur_decision::find(&join_configuration.strategy).expect("the strategy is registered");
            let config = Config { epoch: join_configuration.epoch, quorums: join_configuration.quorums(&strategy), ..self.config(index) };
            settings = Settings {
                config: Arc::new(config),
                strategy,
                configuration: join_configuration.clone(),
                has_joined_existing: true,
                ..settings
            };
        }
        settings
    }

    fn wall_ms(&self, index: usize) -> u64 {
        // The clocks differ, and no replica's clock is always ahead.
        1_700_000_000_000 + self.now.0 / 1_000_000 - self.wall_clock_setback.as_millis() as u64 - 300 * index as u64
    }

    /// Starts a replica from its disk.
    pub(crate) fn start(&mut self, index: usize) {
        self.try_start(index).expect("an untouched disk must be accepted");
    }

    /// Starts a replica from a disk that a test may have damaged.
    pub(crate) fn try_start(&mut self, index: usize) -> Result<(), Corrupt> {
        self.nodes[index].boot_count += 1;
        self.nodes[index].last_ticket = Ticket(0);
        let (settings, now, wall_ms) = (self.settings(index), self.now, self.wall_ms(index));
        let node = &self.nodes[index];
        let state_entries = node.stored_state.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
        let recovered_state = RecoveredState { records: node.records.clone(), state_entries };
        let mut machine = SumMachine::new(settings.order == Ordering::Total);
        (machine.reports_full_state, machine.has_deadlines) = (self.setup.reports_full_state, self.setup.has_deadlines);
        (machine.tolerance_ms, machine.slow_step_count) = (self.setup.tolerance_ms, self.setup.slow_step_count);
        machine.skippable_ms = self.setup.skippable_ms;
        machine.digest_version = self.setup.digest_version;
        let (rng, mut out) = (self.rng.fork(), Output::default());
        let replica = Replica::start(settings, recovered_state, machine, now, wall_ms, rng, &mut out)?;
        self.nodes[index].replica = Some(replica);
        self.perform_output(index, out);
        self.complete_pending_io(index);
        Ok(())
    }

    /// Starts a new node without state, which joins with this configuration.
    pub(crate) fn start_joining_node(&mut self, configuration: Arc<Configuration>) -> usize {
        let node = Node {
            replica: None,
            boot_count: 0,
            records: Vec::new(),
            durable_count: 0,
            last_ticket: Ticket(0),
            is_sync_paused: false,
            stored_state: BTreeMap::new(),
            engine_queue: VecDeque::new(),
            is_engine_paused: false,
            view_events: VecDeque::new(),
            are_views_paused: false,
            view_requests: Vec::new(),
            incoming_snapshot: SnapshotCollector::default(),
            open_views: BTreeMap::new(),
            incarnation: 1,
            join_configuration: Some(configuration),
        };
        self.nodes.push(node);
        self.start(self.nodes.len() - 1);
        self.nodes.len() - 1
    }

    /// Destroys a replica's disk and starts it on a new one.
    pub(crate) fn replace_disk(&mut self, index: usize, configuration: Arc<Configuration>) {
        let node = &mut self.nodes[index];
        (node.records, node.durable_count, node.stored_state, node.engine_queue) = (Vec::new(), 0, BTreeMap::new(), VecDeque::new());
        (node.replica, node.boot_count, node.incarnation, node.join_configuration) = (None, 0, node.incarnation + 1, Some(configuration));
        self.start(index);
    }

    /// Requests a change and waits for the result.
    pub(crate) fn request_change(&mut self, index: usize, change: Reconfiguration) -> Outcome {
        let request_id = self.send_request(index, Request::Change { change, timeout: Duration::from_secs(30) });
        Outcome::from_bytes(&self.await_ok(request_id).body).expect("the reply is an outcome")
    }

    /// Advances time until `condition` holds.
    pub(crate) fn run_until(&mut self, description: &str, mut condition: impl FnMut(&Self) -> bool) {
        for _ in 0..3000 {
            if condition(self) {
                return;
            }
            self.run_for(Duration::from_millis(10));
        }
        panic!("timed out waiting until {description}; trace notes: {:?}", self.trace_notes);
    }

    /// Crashes a replica. A random prefix of its unsynced records and queued engine writes survives.
    pub(crate) fn crash(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.view_requests.clear();
        node.replica = None;
        let unsynced_count = (node.records.len() - node.durable_count) as u64;
        node.records.truncate(node.durable_count + self.rng.below(unsynced_count + 1) as usize);
        node.durable_count = node.records.len();
        for _ in 0..self.rng.below(node.engine_queue.len() as u64 + 1) {
            node.write_next_batch();
        }
        node.engine_queue.clear();
        (node.is_sync_paused, node.is_engine_paused) = (false, false);
    }

    pub(crate) fn replica(&self, index: usize) -> &Replica<SumMachine> {
        self.nodes[index].replica.as_ref().expect("the replica is running")
    }

    /// Sends a request to a replica, which need not be running. Returns the request id, which the reply carries.
    pub(crate) fn send_request(&mut self, index: usize, request: Request) -> RequestId {
        self.request_count += 1;
        let request_id = RequestId(self.request_count);
        if self.nodes[index].replica.is_some() {
            self.offer(index, Event::Request { request_id, request });
        }
        request_id
    }

    pub(crate) fn submit_command(&mut self, index: usize, session: Option<SessionPosition>, body: &[u8]) -> RequestId {
        let body = Bytes::copy_from_slice(body);
        self.send_request(index, Request::Command { session, body, timeout: Duration::from_secs(30) })
    }

    /// Submits a command that overtakes the others, as a lease renewal does.
    pub(crate) fn submit_with_high_priority(&mut self, index: usize, body: &[u8]) -> RequestId {
        self.request_count += 1;
        let request = Request::Command { session: None, body: Bytes::copy_from_slice(body), timeout: Duration::from_secs(30) };
        let options = CommandOptions { priority: Priority::High, ..CommandOptions::default() };
        self.offer(index, Event::Command { request_id: RequestId(self.request_count), request, options });
        RequestId(self.request_count)
    }

    /// Submits a command whose reply waits for all members.
    pub(crate) fn submit_everywhere(
        &mut self,
        index: usize,
        session: Option<SessionPosition>,
        body: &[u8],
        timeout: Duration,
    ) -> RequestId {
        self.request_count += 1;
        let (request_id, body) = (RequestId(self.request_count), Bytes::copy_from_slice(body));
        let options = CommandOptions { executes_everywhere: true, ..CommandOptions::default() };
        self.offer(index, Event::Command { request_id, request: Request::Command { session, body, timeout }, options });
        request_id
    }

    pub(crate) fn submit_strong_read(&mut self, index: usize, key: u8) -> RequestId {
        let key = Bytes::copy_from_slice(&[key]);
        let (footprint, query) = (Footprint::read(key.clone()), Some(key));
        self.send_request(index, Request::Read { consistency: Consistency::Strong, footprint, query, timeout: Duration::from_secs(30) })
    }

    /// Advances time until the reply arrives; panics on a timeout.
    pub(crate) fn await_reply(&mut self, request_id: RequestId) -> Result<Reply, Refused> {
        for _ in 0..3000 {
            if let Some(reply) = self.replies.get(&request_id) {
                return reply.clone();
            }
            self.run_for(Duration::from_millis(10));
        }
        panic!("{request_id:?} got no reply; trace notes: {:?}", self.trace_notes);
    }

    pub(crate) fn await_ok(&mut self, request_id: RequestId) -> Reply {
        self.await_reply(request_id).unwrap_or_else(|error| panic!("{request_id:?} was rejected: {error:?}"))
    }

    /// Offers an event to a replica, and steps it.
    pub(crate) fn offer(&mut self, index: usize, event: Event) {
        let Some(replica) = &mut self.nodes[index].replica else { return };
        replica.offer(event);
        self.step(index);
    }

    /// Runs one step, and the steps that disk completions trigger.
    pub(crate) fn step(&mut self, index: usize) {
        let out = self.step_once(index);
        self.perform_output(index, out);
        self.complete_pending_io(index);
    }

    fn step_once(&mut self, index: usize) -> Output {
        let (now, wall_ms) = (self.now, self.wall_ms(index));
        let replica = self.nodes[index].replica.as_mut().expect("the replica is running");
        let mut out = Output::default();
        let may_defer = self.setup.ack_before_apply || self.trace_notes.contains("long command suspended");
        replica.offer_round_trips(|_| self.setup.one_way_delay * 2);
        replica.step(now, wall_ms, &mut out);
        // A replica that acknowledges before it applies, or completes a long batch, does the rest in the next step.
        if replica.is_applying() || (may_defer && replica.wake_at() <= now) {
            return out;
        }
        assert!(replica.wake_at() > now, "a step must leave no due work");
        let mut second_output = Output::default();
        replica.step(now, wall_ms, &mut second_output);
        assert!(second_output.is_empty(), "a step must finish its work, and left {second_output:?}");
        out
    }

    /// Completes the pending disk and engine operations, unless a test has paused them.
    pub(crate) fn complete_pending_io(&mut self, index: usize) {
        loop {
            let node = &mut self.nodes[index];
            if !node.is_sync_paused && node.durable_count < node.records.len() {
                node.durable_count = node.records.len();
                let last_ticket = node.last_ticket;
                self.deliver(index, Event::RecordsDurable(last_ticket));
            } else if !node.is_engine_paused && !node.engine_queue.is_empty() {
                let durable_frontier = node.write_next_batch();
                self.deliver(index, Event::StateStored(durable_frontier));
            } else if let Some(view_event) = (!node.are_views_paused).then(|| node.view_events.pop_front()).flatten() {
                self.deliver(index, view_event);
            } else {
                return;
            }
        }
    }

    fn deliver(&mut self, index: usize, event: Event) {
        self.nodes[index].replica.as_mut().expect("the replica is running").offer(event);
        let out = self.step_once(index);
        self.perform_output(index, out);
    }

    fn perform_output(&mut self, index: usize, mut out: Output) {
        let node = &mut self.nodes[index];
        if out.write_batch.is_none() && node.engine_queue.is_empty() {
            out.write_batch = node.replica.as_mut().and_then(Replica::take_unflushed);
        }
        if !out.records.is_empty() {
            assert_eq!(out.last_ticket.0 - node.last_ticket.0, out.records.len() as u64, "tickets must count the records");
            node.last_ticket = out.last_ticket;
        }
        node.records.extend(out.records);
        out.snapshot_chunks.into_iter().for_each(|chunk| node.incoming_snapshot.add(chunk));
        node.engine_queue.extend(out.installed_snapshot.map(|install| (true, node.incoming_snapshot.into_write_batch(install))));
        node.engine_queue.extend(out.write_batch.map(|batch| (batch.is_full_state, batch)));
        node.view_requests.extend(out.view_requests);
        let is_applying = node.replica.as_ref().is_some_and(Replica::is_applying);
        for request in if is_applying { Vec::new() } else { std::mem::take(&mut node.view_requests) } {
            let view_event = node.read_view(request, self.setup.snapshot_chunk_bytes);
            node.view_events.extend(view_event);
        }
        self.trace_notes.extend(out.trace_notes.iter().map(|(name, _)| *name));
        self.confirmations.extend(out.unconfirmed_members.iter().map(|&(request_id, members)| (request_id, (members, self.now))));
        for (request_id, reply) in out.replies {
            assert!(self.replies.insert(request_id, reply).is_none(), "{request_id:?} got two replies");
        }
        self.deferred_receivers.extend(out.deferrable_sends.iter().map(|send_index| usize::from(out.sends[*send_index].to.0)));
        for outgoing in out.sends {
            assert_ne!(usize::from(outgoing.to.0), index, "a replica must not send to itself");
            self.captured_messages.iter_mut().for_each(|captured_messages| captured_messages.push((index, outgoing.clone())));
            let is_duplicated = self.rng.chance(self.duplicate_ppm);
            for _ in 0..=usize::from(is_duplicated) {
                if !self.rng.chance(self.loss_ppm) {
                    let position = |index: usize| self.positions.get(&index).copied().unwrap_or_default();
                    let delay = self.setup.one_way_delay
                        + position(index).abs_diff(position(usize::from(outgoing.to.0)))
                        + self.extra_delays.get(&index).copied().unwrap_or_default()
                        + Duration::from_micros(self.rng.between(500, if self.loss_ppm > 0 { 20_000 } else { 1_500 }));
                    self.sent_count += 1;
                    let packet = (ReplicaId(index as u8), outgoing.to, outgoing.bytes.clone());
                    let earlier_packets =
                        self.packets.iter().filter(|(_, (from, to, _))| self.has_fifo_links && (*from, *to) == (packet.0, packet.1));
                    let due = earlier_packets.fold(self.now + delay, |due, ((earlier, _), _)| due.max(*earlier));
                    self.packets.insert((due, self.sent_count), packet);
                }
            }
        }
    }

    /// Advances time.
    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let wake_at =
                |replica: &Replica<SumMachine>| if replica.is_applying() { self.now + Duration::from_millis(1) } else { replica.wake_at() };
            let wake_times = self.nodes.iter().filter_map(|node| node.replica.as_ref().map(wake_at));
            let packet = self.packets.first_key_value().map(|(&(due, _), _)| due);
            let Some(next) = wake_times.chain(packet).min().filter(|&next| next <= end) else { break };
            self.now = self.now.max(next);
            while let Some(entry) = self.packets.first_entry().filter(|entry| entry.key().0 <= self.now) {
                let (from, to, bytes) = entry.remove();
                let to = usize::from(to.0);
                if to < self.nodes.len() && !self.cut_links.contains(&(usize::from(from.0), to)) {
                    self.offer(to, Event::Message { from, bytes });
                }
            }
            for index in 0..self.nodes.len() {
                if self.nodes[index].replica.as_ref().is_some_and(|replica| replica.wake_at() <= self.now) {
                    self.step(index);
                }
            }
        }
        self.now = end;
    }

    /// Restores all links.
    pub(crate) fn heal_links(&mut self) {
        self.cut_links.clear();
    }

    /// Cuts every link of a replica.
    pub(crate) fn isolate(&mut self, index: usize) {
        let others = (0..self.nodes.len()).filter(|&other| other != index);
        self.cut_links.extend(others.flat_map(|other| [(index, other), (other, index)]));
    }

    /// Whether all running replicas have the same applied frontier and the same state.
    pub(crate) fn replicas_agree(&self) -> bool {
        let state = |node: &Node| node.replica.as_ref().map(|replica| (replica.status().applied_frontier, replica.digest()));
        let states: Vec<_> = self.nodes.iter().filter_map(state).collect();
        states.windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Ends all faults and advances time until all replicas agree.
    pub(crate) fn converge(&mut self) {
        (self.cut_links, self.loss_ppm, self.duplicate_ppm) = (BTreeSet::new(), 0, 0);
        for index in 0..self.nodes.len() {
            if self.nodes[index].replica.is_none() {
                self.start(index);
            }
            (self.nodes[index].is_sync_paused, self.nodes[index].is_engine_paused) = (false, false);
            self.complete_pending_io(index);
        }
        for _ in 0..300 {
            self.run_for(Duration::from_millis(100));
            let is_idle = |node: &Node| node.replica.as_ref().is_some_and(|replica| replica.status().unapplied_count == 0);
            if self.replicas_agree() && self.nodes.iter().all(is_idle) {
                return;
            }
        }
        let status = |node: &Node| node.replica.as_ref().map(Replica::status);
        panic!("the replicas did not converge: {:#?}", self.nodes.iter().map(status).collect::<Vec<_>>());
    }

    /// The number of commands on a key that a replica has applied.
    pub(crate) fn applied_count(&self, index: usize, key: u8) -> u64 {
        self.replica(index).machine().sums.get(&key).map_or(0, |&(count, _)| count)
    }
}

impl Node {
    /// Reads the engine's state as it will be once everything queued is written.
    fn read_view(&mut self, request: ViewRequest, bytes_max: usize) -> Option<Event> {
        let (ViewRequest::Open(view) | ViewRequest::Next(view)) = request;
        if request == ViewRequest::Open(view) {
            let replica = self.replica.as_mut()?;
            self.engine_queue.extend(replica.take_unflushed().map(|batch| (batch.is_full_state, batch)));
            self.open_views.insert(view, replica.snapshot().1.into());
        }
        let unread_entries = self.open_views.get_mut(&view)?;
        let unread_count = unread_entries.len();
        let mut entries = unread_entries.iter().cloned().map(Ok::<_, ()>).peekable();
        let chunk = ViewChunk::read(&mut entries, bytes_max).ok()?;
        unread_entries.drain(..chunk.entries.len().min(unread_count));
        Some(Event::ViewChunkRead(view, Some(chunk)))
    }

    pub(crate) fn write_next_batch(&mut self) -> Frontier {
        let (is_full_state, batch) = self.engine_queue.pop_front().expect("a write is queued");
        if is_full_state {
            self.stored_state.clear();
        }
        for Change { key, value } in batch.changes {
            match value {
                Some(value) => drop(self.stored_state.insert(key, value)),
                None => drop(self.stored_state.remove(&key)),
            }
        }
        batch.mark.frontier
    }
}
