//! The state and event loop of a load simulation.

use crate::load::clients::{ClientPool, LoadGenerator};
use crate::load::machine::Machine;
use crate::load::model::{Load, LoadError, LoadFault, LoadResult};
use crate::load::node::Node;
use crate::load::validation::validate;
use crate::world::events::Queue;
use bytes::Bytes;
use concur_core::{Rng, Time};
use concur_peers::Configuration;
use std::sync::Arc;
use std::time::Duration;

/// When the replicas start.
const START: Time = Time(1_000_000_000);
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
    pub(super) machines: Vec<Machine>,
    /// The arrival time of the last message between each pair of replicas, indexed by from × to.
    pub(super) last_arrival: Vec<Time>,
    /// When each link finishes sending its queue, indexed by from × to.
    link_free_at: Vec<Time>,
    pub(super) pool: ClientPool,
    /// The load generator, used if it shares the replicas' machine.
    pub(super) generator: LoadGenerator,
    /// When the clients start, when the measurement starts, and when it ends.
    pub(super) begins_at: Time,
    pub(super) measured_from: Time,
    pub(super) ends_at: Time,
    /// The number of replies during the measurement, including those to requests from the warm-up.
    pub(super) completed: u64,
    pub(super) result: LoadResult,
}

/// A scheduled event.
pub(super) enum Event {
    /// A message arrives.
    Message { to: usize, from: usize, bytes: Bytes },
    /// A request arrives.
    Request { to: usize, operation: usize },
    /// A reply arrives.
    Reply { operation: usize, by: usize, done: bool },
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
    /// A fault's replicas lose or regain power.
    Power { trouble: usize, on: bool },
}

impl<'a> Simulation<'a> {
    pub(super) fn new(load: &'a Load) -> Result<Self, LoadError> {
        let initial_config = validate(load)?;
        let restarts = load.troubles.iter().any(|trouble| matches!(trouble, LoadFault::Down { .. }));
        let machine = |replica: usize| if load.one_machine.is_some() { 0 } else { replica };
        let node = |(replica, &place): (usize, &usize)| Node::new(place, machine(replica), restarts);
        let machines =
            load.one_machine.map_or_else(|| load.replicas.iter().map(|_| Machine::new(1)).collect(), |cores| vec![Machine::new(cores)]);
        let startup_elections = if initial_config.first.is_some() || !load.strategy.traits.has_leader { 1 } else { STARTUP_ELECTIONS };
        let begins_at = START + load.election * startup_elections;
        let measured_from = begins_at + load.warm_up;
        let mut rng = Rng::new(load.seed);
        let places = load.round_trips.len();
        Ok(Self {
            load,
            initial_config: Arc::new(initial_config),
            now: START,
            queue: Queue::default(),
            nodes: load.replicas.iter().enumerate().map(node).collect(),
            machines,
            last_arrival: vec![START; load.replicas.len() * load.replicas.len()],
            link_free_at: vec![START; places * places],
            pool: ClientPool::new(load, rng.fork()),
            generator: LoadGenerator::default(),
            rng,
            begins_at,
            measured_from,
            ends_at: measured_from + load.lasts,
            completed: 0,
            result: LoadResult { bytes: vec![vec![0; places]; places], ..LoadResult::default() },
        })
    }

    pub(super) fn run(mut self) -> Result<LoadResult, LoadError> {
        (0..self.nodes.len()).for_each(|index| self.start(index));
        self.schedule_initial_events();
        let mut events_at_instant = 0;
        while let Some((at, event)) = self.queue.pop() {
            if at >= self.ends_at {
                self.now = self.ends_at;
                break;
            }
            events_at_instant = if at > self.now { 0 } else { events_at_instant + 1 };
            if events_at_instant > EVENTS_PER_INSTANT_MAX {
                return Err(LoadError::new(
                    "time stands still because operations take no time: give the places a round trip, or set a cost",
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
        for client in 0..self.pool.groups.len() {
            let group = self.pool.groups[client];
            let clients = &self.load.clients[group];
            if clients.rate.is_none() {
                // Stagger the clients' starts.
                let delay_max = self.load.round_trips[clients.place].iter().max().copied().unwrap_or_default();
                let spread = (delay_max + Duration::from_millis(1)).as_nanos() as u64;
                let at = self.begins_at + Duration::from_nanos(self.rng.below(spread));
                self.queue.push(at, Event::StartOperation { client });
            } else if client == 0 || self.pool.groups[client - 1] != group {
                self.schedule_arrival(client, self.begins_at);
            }
        }
        for (trouble, what) in self.load.troubles.iter().enumerate() {
            if let LoadFault::Down { from, lasts, .. } = what {
                self.queue.push(self.begins_at + *from, Event::Power { trouble, on: false });
                self.queue.push(self.begins_at + *from + *lasts, Event::Power { trouble, on: true });
            }
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Message { to, from, bytes } => self.handle_message(to, from, bytes),
            Event::Request { to, operation } => self.handle_request(to, operation),
            Event::Reply { operation, by, done } if self.load.one_machine.is_some() => self.queue_at_generator(operation, by, done),
            Event::Reply { operation, by, done } => self.handle_reply(operation, by, done),
            Event::GeneratorDone => self.finish_generator_step(),
            Event::StartOperation { client } => self.begin_operation(client),
            Event::Arrival { client } => {
                if self.pool.outstanding[self.pool.groups[client]] < self.load.outstanding_max {
                    self.begin_operation(client);
                }
                self.schedule_arrival(self.pool.next_in_group(client), self.now);
            }
            Event::Retry { operation, attempt } => self.retry_operation(operation, attempt),
            Event::StepDone { node, boot } if self.is_running(node, boot) => self.finish_step(node),
            Event::Synced { node, boot } if self.is_running(node, boot) => self.handle_synced(node),
            Event::Wake { node, boot } if self.is_running(node, boot) => self.handle_wake(node),
            Event::StepDone { .. } | Event::Synced { .. } | Event::Wake { .. } => {}
            Event::Power { trouble, on } => self.set_power(trouble, on),
        }
    }

    fn finish(mut self) -> LoadResult {
        let lasted = self.now.since(self.measured_from);
        let measured_ops = self.pool.operations.iter().filter(|operation| operation.started_at >= self.measured_from);
        let seconds = lasted.as_secs_f64().max(1e-9);
        let is_leader = |node: &Node| node.process.as_ref().is_some_and(|process| process.replica.inspect().role == "leader");
        self.result.unanswered = measured_ops.filter(|operation| !operation.answered).count();
        self.result.throughput = self.completed as f64 / seconds;
        self.result.busy = self.nodes.iter().map(|node| (node.busy_time.as_secs_f64() / seconds).min(1.0)).collect();
        self.result.clients_busy = self.generator.busy_time.as_secs_f64() / seconds;
        self.result.leader = self.nodes.iter().position(is_leader);
        self.result.lasted = lasted;
        self.result
    }

    /// Schedules an event.
    pub(super) fn schedule_at(&mut self, at: Time, event: Event) {
        self.queue.push(at, event);
    }

    /// Whether the measurement has begun.
    pub(super) fn is_measuring(&self) -> bool {
        self.now >= self.measured_from
    }

    /// The part of a task that starts now that falls within the measurement.
    pub(super) fn measured_part(&self, duration: Duration) -> Duration {
        (self.now + duration).min(self.ends_at).since(self.now.max(self.measured_from))
    }

    /// The delay of a message between two places, or `None` if the link is cut.
    pub(super) fn one_way_delay(&mut self, from: usize, to: usize) -> Option<Duration> {
        if self.is_cut(from, to) {
            return None;
        }
        let jitter = self.load.jitter.as_nanos() as u64;
        let extra = if jitter == 0 { 0 } else { self.rng.below(jitter) };
        Some(self.load.round_trips[from][to] / 2 + Duration::from_nanos(extra))
    }

    /// Queues bytes on the link between two places at `at`, and returns when the last of them has left.
    pub(super) fn transmit(&mut self, from: usize, to: usize, bytes: usize, at: Time) -> Time {
        let bandwidth = self.load.bandwidths.get(from).and_then(|row| row.get(to));
        let Some(&bandwidth) = bandwidth.filter(|bandwidth| **bandwidth > 0) else { return at };
        let free_at = &mut self.link_free_at[from * self.load.round_trips.len() + to];
        *free_at = (*free_at).max(at) + Duration::from_secs_f64(bytes as f64 / bandwidth as f64);
        *free_at
    }

    pub(super) fn is_cut(&self, a: usize, b: usize) -> bool {
        self.load.troubles.iter().any(|trouble| match *trouble {
            LoadFault::Cut { places, from, lasts } => (places == (a, b) || places == (b, a)) && self.is_fault_active(from, lasts),
            _ => false,
        })
    }

    /// The slowdown factors of a replica's steps and syncs.
    pub(super) fn slowdown_factors(&self, index: usize) -> (u32, u32) {
        let mut factors = (1, 1);
        for trouble in &self.load.troubles {
            match *trouble {
                LoadFault::SlowProcessor { replica, factor, from, lasts } if replica == index && self.is_fault_active(from, lasts) => {
                    factors.0 *= factor
                }
                LoadFault::SlowDisk { replica, factor, from, lasts } if replica == index && self.is_fault_active(from, lasts) => {
                    factors.1 *= factor
                }
                _ => {}
            }
        }
        factors
    }

    fn is_fault_active(&self, from: Duration, lasts: Duration) -> bool {
        self.now >= self.begins_at + from && self.now < self.begins_at + from + lasts
    }
}
