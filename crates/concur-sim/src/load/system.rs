//! The system as it runs: one event after the other, in the order of time.

use crate::load::check::check;
use crate::load::clients::{Crowd, Program};
use crate::load::machine::Machine;
use crate::load::model::{Load, LoadError, Measured, Trouble};
use crate::load::node::Node;
use crate::world::events::Queue;
use bytes::Bytes;
use concur_core::{Rng, Time};
use concur_peers::Configuration;
use std::sync::Arc;
use std::time::Duration;

/// When the replicas start.
const START: Time = Time(1_000_000_000);
/// In how many election timeouts somebody leads, if nobody does from the beginning.
const SETTLED_ELECTIONS: u32 = 8;
/// This many events at one instant mean that time stands still.
const AT_ONCE_MAX: u64 = 100_000;

/// The system. See the [module](self).
pub(super) struct System<'a> {
    pub(super) load: &'a Load,
    pub(super) founding: Arc<Configuration>,
    pub(super) now: Time,
    pub(super) queue: Queue<Thing>,
    pub(super) rng: Rng,
    pub(super) nodes: Vec<Node>,
    pub(super) machines: Vec<Machine>,
    /// When the last message of a replica arrives at another, from × to.
    pub(super) arrived: Vec<Time>,
    /// When each link has sent everything that it was given, from × to.
    link_free_at: Vec<Time>,
    pub(super) crowd: Crowd,
    /// The clients' program, if it shares the replicas' machine.
    pub(super) program: Program,
    /// When the clients begin, when it is measured from then on, and until when.
    pub(super) begins_at: Time,
    pub(super) measured_from: Time,
    pub(super) ends_at: Time,
    /// How many answers came in the measured time, whenever they were asked.
    pub(super) answered: u64,
    pub(super) measured: Measured,
}

/// A scheduled event.
pub(super) enum Thing {
    /// A message arrives.
    Message { to: usize, from: usize, bytes: Bytes },
    /// A request arrives.
    Request { to: usize, operation: usize },
    /// An answer arrives.
    Answer { operation: usize, by: usize, done: bool },
    /// The clients' program has handled answers.
    Handled,
    /// A client begins its next operation.
    Begin { client: usize },
    /// One of the clients that do not wait for answers begins one, and the others follow.
    Come { client: usize },
    /// Nobody answered, and the client asks again.
    Again { operation: usize, attempt: u32 },
    /// A step has taken its time.
    Stepped { node: usize, boot: u64 },
    /// A sync returns.
    Synced { node: usize, boot: u64 },
    /// A timer may be due.
    Wake { node: usize, boot: u64 },
    /// The replicas of a trouble lose power, or have it again.
    Power { trouble: usize, on: bool },
}

impl<'a> System<'a> {
    pub(super) fn new(load: &'a Load) -> Result<Self, LoadError> {
        let founding = check(load)?;
        let restarts = load.troubles.iter().any(|trouble| matches!(trouble, Trouble::Down { .. }));
        let machine = |replica: usize| if load.one_machine.is_some() { 0 } else { replica };
        let node = |(replica, &place): (usize, &usize)| Node::new(place, machine(replica), restarts);
        let machines =
            load.one_machine.map_or_else(|| load.replicas.iter().map(|_| Machine::new(1)).collect(), |cores| vec![Machine::new(cores)]);
        let settled = if founding.first.is_some() || !load.strategy.traits.has_leader { 1 } else { SETTLED_ELECTIONS };
        let begins_at = START + load.election * settled;
        let measured_from = begins_at + load.warm_up;
        let mut rng = Rng::new(load.seed);
        let places = load.round_trips.len();
        Ok(Self {
            load,
            founding: Arc::new(founding),
            now: START,
            queue: Queue::default(),
            nodes: load.replicas.iter().enumerate().map(node).collect(),
            machines,
            arrived: vec![START; load.replicas.len() * load.replicas.len()],
            link_free_at: vec![START; places * places],
            crowd: Crowd::new(load, rng.fork()),
            program: Program::default(),
            rng,
            begins_at,
            measured_from,
            ends_at: measured_from + load.lasts,
            answered: 0,
            measured: Measured { bytes: vec![vec![0; places]; places], ..Measured::default() },
        })
    }

    pub(super) fn run(mut self) -> Result<Measured, LoadError> {
        (0..self.nodes.len()).for_each(|index| self.start(index));
        self.begin();
        let mut at_once = 0;
        while let Some((at, thing)) = self.queue.pop() {
            if at >= self.ends_at {
                self.now = self.ends_at;
                break;
            }
            at_once = if at > self.now { 0 } else { at_once + 1 };
            if at_once > AT_ONCE_MAX {
                return Err(LoadError::new("time stands still, since an operation takes none: give the places a distance, or work a cost"));
            }
            self.now = at;
            self.measured.events += 1;
            self.happen(thing);
            if self.measured.answers.len() >= self.load.answers_max || self.measured.events >= self.load.events_max {
                break;
            }
        }
        Ok(self.finish())
    }

    /// Everything that is known from the beginning goes into the queue.
    fn begin(&mut self) {
        for client in 0..self.crowd.groups.len() {
            let group = self.crowd.groups[client];
            let clients = &self.load.clients[group];
            if clients.rate.is_none() {
                // Clients are not in step with each other.
                let farthest = self.load.round_trips[clients.place].iter().max().copied().unwrap_or_default();
                let spread = (farthest + Duration::from_millis(1)).as_nanos() as u64;
                let at = self.begins_at + Duration::from_nanos(self.rng.below(spread));
                self.queue.push(at, Thing::Begin { client });
            } else if client == 0 || self.crowd.groups[client - 1] != group {
                self.come(client, self.begins_at);
            }
        }
        for (trouble, what) in self.load.troubles.iter().enumerate() {
            if let Trouble::Down { from, lasts, .. } = what {
                self.queue.push(self.begins_at + *from, Thing::Power { trouble, on: false });
                self.queue.push(self.begins_at + *from + *lasts, Thing::Power { trouble, on: true });
            }
        }
    }

    fn happen(&mut self, thing: Thing) {
        match thing {
            Thing::Message { to, from, bytes } => self.arrive(to, from, bytes),
            Thing::Request { to, operation } => self.request(to, operation),
            Thing::Answer { operation, by, done } if self.load.one_machine.is_some() => self.arrive_at_program(operation, by, done),
            Thing::Answer { operation, by, done } => self.answer(operation, by, done),
            Thing::Handled => self.handled(),
            Thing::Begin { client } => self.begin_operation(client),
            Thing::Come { client } => {
                if self.crowd.outstanding[self.crowd.groups[client]] < self.load.outstanding_max {
                    self.begin_operation(client);
                }
                self.come(self.crowd.next(client), self.now);
            }
            Thing::Again { operation, attempt } => self.ask_again(operation, attempt),
            Thing::Stepped { node, boot } if self.is_running(node, boot) => self.stepped(node),
            Thing::Synced { node, boot } if self.is_running(node, boot) => self.synced(node),
            Thing::Wake { node, boot } if self.is_running(node, boot) => self.wake(node),
            Thing::Stepped { .. } | Thing::Synced { .. } | Thing::Wake { .. } => {}
            Thing::Power { trouble, on } => self.power(trouble, on),
        }
    }

    fn finish(mut self) -> Measured {
        let lasted = self.now.since(self.measured_from);
        let asked = self.crowd.operations.iter().filter(|operation| operation.asked >= self.measured_from);
        let seconds = lasted.as_secs_f64().max(1e-9);
        let leads = |node: &Node| node.process.as_ref().is_some_and(|process| process.replica.inspect().role == "leader");
        self.measured.unanswered = asked.filter(|operation| !operation.answered).count();
        self.measured.throughput = self.answered as f64 / seconds;
        self.measured.busy = self.nodes.iter().map(|node| (node.worked.as_secs_f64() / seconds).min(1.0)).collect();
        self.measured.clients_busy = self.program.worked.as_secs_f64() / seconds;
        self.measured.leader = self.nodes.iter().position(leads);
        self.measured.lasted = lasted;
        self.measured
    }

    /// Schedules an event.
    pub(super) fn at(&mut self, at: Time, thing: Thing) {
        self.queue.push(at, thing);
    }

    /// Whether the measured time has begun.
    pub(super) fn measures(&self) -> bool {
        self.now >= self.measured_from
    }

    /// How much of work that begins now lies in the measured time.
    pub(super) fn measured_part(&self, takes: Duration) -> Duration {
        (self.now + takes).min(self.ends_at).since(self.now.max(self.measured_from))
    }

    /// How long a message is on its way between two places, or `None` if that is cut.
    pub(super) fn way(&mut self, from: usize, to: usize) -> Option<Duration> {
        if self.is_cut(from, to) {
            return None;
        }
        let jitter = self.load.jitter.as_nanos() as u64;
        let late = if jitter == 0 { 0 } else { self.rng.below(jitter) };
        Some(self.load.round_trips[from][to] / 2 + Duration::from_nanos(late))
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
            Trouble::Cut { places, from, lasts } => (places == (a, b) || places == (b, a)) && self.is_on(from, lasts),
            _ => false,
        })
    }

    /// How many times as long a replica's steps and syncs take.
    pub(super) fn slowness(&self, index: usize) -> (u32, u32) {
        let mut slow = (1, 1);
        for trouble in &self.load.troubles {
            match *trouble {
                Trouble::SlowProcessor { replica, factor, from, lasts } if replica == index && self.is_on(from, lasts) => slow.0 *= factor,
                Trouble::SlowDisk { replica, factor, from, lasts } if replica == index && self.is_on(from, lasts) => slow.1 *= factor,
                _ => {}
            }
        }
        slow
    }

    fn is_on(&self, from: Duration, lasts: Duration) -> bool {
        self.now >= self.begins_at + from && self.now < self.begins_at + from + lasts
    }
}
