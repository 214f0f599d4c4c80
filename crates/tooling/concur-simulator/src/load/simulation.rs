//! The state and event loop of a load simulation.

use crate::cluster::events::Queue;
use crate::load::clients::{ClientPool, LoadGenerator};
use crate::load::machine::Machine;
use crate::load::model::{Load, LoadError, LoadFault, LoadResult};
use crate::load::node::Node;
use crate::load::validation::validate;
use bytes::Bytes;
use concur_base::{Rng, Time};
use concur_peers::Configuration;
use std::sync::Arc;
use std::time::Duration;

/// When the replicas start.
const START_TIME: Time = Time(1_000_000_000);
/// The election timeouts allowed for electing a leader, if there is no initial one.
const STARTUP_ELECTIONS: u32 = 8;
/// More events than this at one instant mean that time does not advance.
const EVENTS_PER_INSTANT_MAX: u64 = 100_000;

/// The state of a running load simulation.
pub(super) struct Simulation<'a> {
    pub(super) load: &'a Load,
    pub(super) initial_config: Arc<Configuration>,
    pub(super) now: Time,
    pub(super) queue: Queue<Event>,
    pub(super) rng: Rng,
    pub(super) nodes: Vec<Node>,
    /// The place of each member.
    pub(super) places: Vec<usize>,
    pub(super) machines: Vec<Machine>,
    /// The arrival time of the last message between each pair of replicas, indexed by from × to.
    pub(super) last_arrival: Vec<Time>,
    /// When each link finishes sending its queue, indexed by from × to.
    link_free_at: Vec<Time>,
    pub(super) client_pool: ClientPool,
    /// The load generator, used if it shares the replicas' machine.
    pub(super) generator: LoadGenerator,
    /// When the clients start, when the measurement starts, and when it ends.
    pub(super) clients_start_at: Time,
    pub(super) measurement_start: Time,
    pub(super) measurement_end: Time,
    /// The number of replies during the measurement, including those to requests from the warm-up.
    pub(super) completed_count: u64,
    pub(super) result: LoadResult,
}

/// A scheduled event.
pub(super) enum Event {
    /// A message arrives.
    Message { to: usize, from: usize, bytes: Bytes },
    /// A request arrives.
    Request { to: usize, operation: usize },
    /// A reply arrives.
    Reply { operation: usize, replica: usize, succeeded: bool },
    /// The load generator has processed its replies.
    GeneratorDone,
    /// A client begins its next operation.
    StartOperation { client: usize },
    /// An open-loop client begins an operation, and the next arrival is scheduled.
    Arrival { client: usize },
    /// A request timed out, and the client retries.
    Retry { operation: usize, attempt: u32 },
    /// A step's CPU time has elapsed.
    StepDone { node: usize, boot: u64 },
    /// A sync completes.
    Synced { node: usize, boot: u64 },
    /// A timer may be due.
    Wake { node: usize, boot: u64 },
    /// A link has room for another fragment of a blocked connection.
    Writable { node: usize, boot: u64, to: usize },
    /// A node measures the queueing delays of its connections.
    LinkReport { node: usize, boot: u64 },
    /// A fault's replicas lose or regain power.
    Power { fault_index: usize, is_on: bool },
}

impl<'a> Simulation<'a> {
    pub(super) fn new(load: &'a Load) -> Result<Self, LoadError> {
        let initial_config = validate(load)?;
        let places = load.member_places();
        let stores_state = !load.observers.is_empty() || load.faults.iter().any(|fault| matches!(fault, LoadFault::Down { .. }));
        let machine = |replica: usize| if load.one_machine.is_some() { 0 } else { replica };
        let node = |(replica, &place): (usize, &usize)| Node::new(place, machine(replica), stores_state);
        let machines = load.one_machine.map_or_else(|| places.iter().map(|_| Machine::new(1)).collect(), |cores| vec![Machine::new(cores)]);
        let startup_elections = if initial_config.first.is_some() || !load.strategy.traits.has_leader { 1 } else { STARTUP_ELECTIONS };
        let clients_start_at = START_TIME + load.election * startup_elections;
        let measurement_start = clients_start_at + load.warm_up;
        let mut rng = Rng::new(load.seed);
        let place_count = load.round_trips.len();
        Ok(Self {
            load,
            initial_config: Arc::new(initial_config),
            now: START_TIME,
            queue: Queue::default(),
            nodes: places.iter().enumerate().map(node).collect(),
            machines,
            last_arrival: vec![START_TIME; places.len() * places.len()],
            link_free_at: vec![START_TIME; place_count * place_count],
            client_pool: ClientPool::new(load, rng.fork()),
            generator: LoadGenerator::default(),
            rng,
            clients_start_at,
            measurement_start,
            measurement_end: measurement_start + load.lasts,
            completed_count: 0,
            result: LoadResult { bytes: vec![vec![0; place_count]; place_count], ..LoadResult::default() },
            places,
        })
    }

    pub(super) fn run(mut self) -> Result<LoadResult, LoadError> {
        (0..self.nodes.len()).for_each(|index| self.start_replica(index));
        self.schedule_initial_events();
        let mut events_at_instant = 0;
        while let Some((at, event)) = self.queue.pop() {
            if at >= self.measurement_end {
                self.now = self.measurement_end;
                break;
            }
            events_at_instant = if at > self.now { 0 } else { events_at_instant + 1 };
            if events_at_instant > EVENTS_PER_INSTANT_MAX {
                return Err(LoadError::new(
                    "virtual time does not advance because operations take no time: give the places a round trip, or set a cost",
                ));
            }
            self.now = at;
            self.result.events += 1;
            self.handle_event(event);
            if self.result.answers.len() >= self.load.answers_max || self.result.events >= self.load.events_max {
                break;
            }
        }
        Ok(self.finish())
    }

    /// Schedules the events that are known in advance.
    fn schedule_initial_events(&mut self) {
        for client in 0..self.client_pool.group_of_client.len() {
            let group = self.client_pool.group_of_client[client];
            let clients = &self.load.clients[group];
            if clients.rate.is_none() {
                // Stagger the clients' starts.
                let delay_max = self.load.round_trips[clients.place].iter().max().copied().unwrap_or_default();
                let spread_ns = (delay_max + Duration::from_millis(1)).as_nanos() as u64;
                let at = self.clients_start_at + Duration::from_nanos(self.rng.below(spread_ns));
                self.queue.push(at, Event::StartOperation { client });
            } else if client == 0 || self.client_pool.group_of_client[client - 1] != group {
                self.schedule_arrival(client, self.clients_start_at);
            }
        }
        for (fault_index, fault) in self.load.faults.iter().enumerate() {
            if let LoadFault::Down { from, lasts: fault_duration, .. } = fault {
                self.queue.push(self.clients_start_at + *from, Event::Power { fault_index, is_on: false });
                self.queue.push(self.clients_start_at + *from + *fault_duration, Event::Power { fault_index, is_on: true });
            }
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Message { to, from, bytes } => self.handle_message(to, from, bytes),
            Event::Request { to, operation } => self.handle_request(to, operation),
            Event::Reply { operation, replica, succeeded } if self.load.one_machine.is_some() => {
                self.queue_at_generator(operation, replica, succeeded)
            }
            Event::Reply { operation, replica, succeeded } => self.handle_reply(operation, replica, succeeded),
            Event::GeneratorDone => self.finish_generator_step(),
            Event::StartOperation { client } => self.begin_operation(client),
            Event::Arrival { client } => {
                if self.client_pool.outstanding_counts[self.client_pool.group_of_client[client]] < self.load.outstanding_max {
                    self.begin_operation(client);
                }
                self.schedule_arrival(self.client_pool.next_in_group(client), self.now);
            }
            Event::Retry { operation, attempt } => self.retry_operation(operation, attempt),
            Event::StepDone { node, boot } if self.is_running(node, boot) => self.finish_step(node),
            Event::Synced { node, boot } if self.is_running(node, boot) => self.handle_synced(node),
            Event::Wake { node, boot } if self.is_running(node, boot) => self.handle_wake(node),
            Event::Writable { node, boot, to } if self.is_running(node, boot) => self.handle_writable(node, to),
            Event::LinkReport { node, boot } if self.is_running(node, boot) => self.report_link_loads(node),
            Event::StepDone { .. } | Event::Synced { .. } | Event::Wake { .. } | Event::Writable { .. } | Event::LinkReport { .. } => {}
            Event::Power { fault_index, is_on } => self.set_power(fault_index, is_on),
        }
    }

    fn finish(mut self) -> LoadResult {
        let duration = self.now.since(self.measurement_start);
        let measured_ops = self.client_pool.operations.iter().filter(|operation| operation.started_at >= self.measurement_start);
        let seconds = duration.as_secs_f64().max(1e-9);
        let is_leader = |node: &Node| node.process.as_ref().is_some_and(|process| process.replica.inspect().is_leader());
        self.result.unanswered = measured_ops.filter(|operation| !operation.is_completed).count();
        self.result.throughput = self.completed_count as f64 / seconds;
        self.result.busy = self.nodes.iter().map(|node| (node.busy_time.as_secs_f64() / seconds).min(1.0)).collect();
        self.result.clients_busy = self.generator.busy_time.as_secs_f64() / seconds;
        self.result.leader = self.nodes.iter().position(is_leader);
        self.result.lasted = duration;
        self.result
    }

    /// Schedules an event.
    pub(super) fn schedule_at(&mut self, at: Time, event: Event) {
        self.queue.push(at, event);
    }

    /// Whether the measurement has begun.
    pub(super) fn is_measuring(&self) -> bool {
        self.now >= self.measurement_start
    }

    /// The part of `duration`, starting now, that falls within the measurement.
    pub(super) fn measured_duration(&self, duration: Duration) -> Duration {
        (self.now + duration).min(self.measurement_end).since(self.now.max(self.measurement_start))
    }

    /// The delay of a message between two places, or `None` if the link is cut.
    pub(super) fn one_way_delay(&mut self, from: usize, to: usize) -> Option<Duration> {
        if self.is_cut(from, to) {
            return None;
        }
        let jitter = self.load.jitter.as_nanos() as u64;
        let jitter_sample_ns = if jitter == 0 { 0 } else { self.rng.below(jitter) };
        Some(self.current_round_trips()[from][to] / 2 + Duration::from_nanos(jitter_sample_ns))
    }

    /// The table of round trips between places that applies now.
    pub(super) fn current_round_trips(&self) -> &'a [Vec<Duration>] {
        let change = self.load.round_trip_changes.iter().rfind(|(at, _)| self.now >= self.clients_start_at + *at);
        change.map_or(&self.load.round_trips, |(_, round_trips)| round_trips)
    }

    /// Queues bytes on the link between two places at `at`, and returns when the last of them has left.
    pub(super) fn transmit(&mut self, from: usize, to: usize, bytes: usize, at: Time) -> Time {
        let Some(bandwidth) = self.bandwidth(from, to) else { return at };
        let free_at = &mut self.link_free_at[from * self.load.round_trips.len() + to];
        *free_at = (*free_at).max(at) + Duration::from_secs_f64(bytes as f64 / bandwidth as f64);
        *free_at
    }

    /// The bytes per second from one place to another, if they are limited.
    pub(super) fn bandwidth(&self, from: usize, to: usize) -> Option<u64> {
        let bandwidth = *self.load.bandwidths.get(from)?.get(to)?;
        (bandwidth > 0).then_some(bandwidth)
    }

    /// The time that the link between two places needs for its queue.
    pub(super) fn link_backlog(&self, from: usize, to: usize) -> Duration {
        self.link_free_at[from * self.load.round_trips.len() + to].since(self.now)
    }

    pub(super) fn is_cut(&self, a: usize, b: usize) -> bool {
        self.load.faults.iter().any(|fault| match *fault {
            LoadFault::Cut { places: cut_places, from, lasts: fault_duration } => {
                (cut_places == (a, b) || cut_places == (b, a)) && self.is_fault_active(from, fault_duration)
            }
            _ => false,
        })
    }

    /// The slowdown factors of a replica's steps and syncs.
    pub(super) fn slowdown_factors(&self, index: usize) -> (u32, u32) {
        let mut factors = (1, 1);
        for fault in &self.load.faults {
            match *fault {
                LoadFault::SlowProcessor { replica, factor, from, lasts: fault_duration }
                    if replica == index && self.is_fault_active(from, fault_duration) =>
                {
                    factors.0 *= factor
                }
                LoadFault::SlowDisk { replica, factor, from, lasts: fault_duration }
                    if replica == index && self.is_fault_active(from, fault_duration) =>
                {
                    factors.1 *= factor
                }
                _ => {}
            }
        }
        factors
    }

    fn is_fault_active(&self, from: Duration, fault_duration: Duration) -> bool {
        self.now >= self.clients_start_at + from && self.now < self.clients_start_at + from + fault_duration
    }
}
