//! The state of a run, and its event loop.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::hash::mix_u64;
use crate::load::Cost;
use crate::namespaces::ledger::Ledger;
use crate::namespaces::node::{DIRECTORY_ID, Disk, JobKey, Node, Waiter};
use crate::world::events::Queue;
use bytes::Bytes;
use concur_core::{GroupId, ReplicaId, Rng, Strategy, Time};
use concur_directory::{AdminRequest, HostedRecord};
use concur_peers::{Configuration, Member, Newcomer};
use concur_replica::Output;
use std::collections::BTreeSet;
use std::time::Duration;

/// The primary namespace, which founds the directory.
pub(super) const PRIMARY_ID: GroupId = GroupId(0);
pub(super) const PRIMARY_NAME: &str = "default";
/// The number of its first members.
pub(super) const FOUNDER_COUNT: usize = 3;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The parameters of a run.
#[derive(Debug, Clone)]
pub(super) struct Parameters {
    pub(super) strategy: Strategy,
    pub(super) find_strategy: fn(&str) -> Option<Strategy>,
    pub(super) is_per_key: bool,
    /// The number of machines, including those that the operator may add.
    pub(super) node_count: usize,
    /// The region of each machine; empty if the cluster has none.
    pub(super) regions: Vec<&'static str>,
    pub(super) cost: Cost,
    /// The least and the greatest delay of a message.
    pub(super) delay: (Duration, Duration),
    /// The time after which the planner replaces an unreachable node.
    pub(super) absence_timeout: Duration,
    /// The time after which a leaderless group demotes an unreachable voter.
    pub(super) demotion_timeout: Duration,
    pub(super) feed_bytes_max: usize,
}

pub(super) struct World {
    pub(super) parameters: Parameters,
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) queue: Queue<Event>,
    pub(super) nodes: Vec<Node>,
    pub(super) ledger: Ledger,
    /// The faults that may occur. Healing empties it.
    pub(super) faults: Vec<Fault>,
    /// For each node, its side of the partition.
    pub(super) sides: Vec<bool>,
    pub(super) lost_disk: Option<u64>,
    /// The operator's requests to create a namespace, which may be repeated at any time.
    pub(super) creations: Vec<AdminRequest>,
    last_id: u64,
    /// A buffer for the output of steps.
    pub(super) step_output: Output,
    pub(super) coverage: BTreeSet<&'static str>,
    pub(super) event_count: u64,
    pub(super) fingerprint: u64,
    /// The events of the life cycle, if the run is traced.
    pub(super) trace: Option<Vec<String>>,
}

/// A scheduled event. One with a `run` is ignored if that process has ended.
pub(super) enum Event {
    Message {
        from: usize,
        to: usize,
        group: GroupId,
        bytes: Bytes,
    },
    /// A node's thread is free, and has work.
    Step {
        node: usize,
    },
    /// The engine stores a replica's changes.
    Store {
        node: usize,
        group: GroupId,
    },
    /// A request has ended, with the reply's body if it succeeded.
    Reply {
        node: usize,
        run: u64,
        waiter: Waiter,
        body: Option<Bytes>,
    },
    Pass {
        node: usize,
    },
    /// A job begins its next operation.
    Advance {
        node: usize,
        run: u64,
        job: JobKey,
    },
    EndJob {
        node: usize,
        run: u64,
        job: JobKey,
    },
    /// A node notices which connections work.
    Connections {
        node: usize,
    },
    /// A machine starts its process, or tries to join if it has no disk.
    Start {
        node: usize,
    },
    /// A machine that has left the cluster is switched off.
    Retire {
        node: usize,
    },
    Request(Box<AdminRequest>),
    BeginFault(Fault),
    Crash {
        node: usize,
    },
    EndPartition,
}

impl World {
    /// A cluster whose primary namespace has just decided to found the directory.
    pub(super) fn new(parameters: Parameters, rng: Rng, is_traced: bool) -> Self {
        let mut world = Self {
            now: Time(1_000_000_000),
            rng,
            queue: Queue::default(),
            nodes: (0..parameters.node_count).map(|node| Node::new(node, parameters.regions.get(node).unwrap_or(&""))).collect(),
            ledger: Ledger::default(),
            faults: Vec::new(),
            sides: vec![false; parameters.node_count],
            lost_disk: None,
            creations: Vec::new(),
            last_id: DIRECTORY_ID.0,
            step_output: Output::default(),
            coverage: BTreeSet::new(),
            event_count: 0,
            fingerprint: 0,
            trace: is_traced.then(Vec::new),
            parameters,
        };
        let founder = |node: usize| {
            let Newcomer { name, peer, region, .. } = world.nodes[node].identity.clone();
            Member { id: ReplicaId(node as u8), name, peer, region, weight: 1, incarnation: world.next_id(), ..Member::default() }
        };
        let founders: Vec<Member> = (0..FOUNDER_COUNT).map(founder).collect();
        let mut configuration = Configuration::initial(world.parameters.strategy.traits.name, founders.clone());
        configuration.directory_founders.clone_from(&founders);
        let record = HostedRecord { name: PRIMARY_NAME.into(), is_per_key: world.parameters.is_per_key, configuration, has_joined: false };
        for (node, founder) in founders.iter().enumerate() {
            world.nodes[node].disk.insert(Disk::new(founder.incarnation)).hosting.groups.insert(PRIMARY_ID, record.clone());
            world.schedule(Duration::ZERO, Event::Start { node });
        }
        world
    }

    /// Handles the events of this much time.
    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now + duration;
        while self.queue.next_at().is_some_and(|at| at <= end)
            && let Some((at, event)) = self.queue.pop()
        {
            (self.now, self.event_count, self.fingerprint) = (at, self.event_count + 1, mix_u64(self.fingerprint, at.0));
            self.handle_event(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Message { from, to, group, bytes } => self.handle_message(from, to, group, bytes)?,
            Event::Step { node } => self.handle_step(node)?,
            Event::Store { node, group } => self.handle_store(node, group),
            Event::Reply { node, waiter: Waiter::Client { write, is_closed_loop }, body, .. } => {
                self.handle_client_reply(node, write, is_closed_loop, body.is_some())?
            }
            Event::Reply { node, run, .. } | Event::Advance { node, run, .. } | Event::EndJob { node, run, .. }
                if self.nodes[node].process.as_ref().is_none_or(|process| process.run != run) => {}
            Event::Reply { node, waiter: Waiter::Job(job), body, .. } => self.finish_operation(node, job, body),
            Event::Advance { node, job, .. } => self.advance_job(node, job)?,
            Event::EndJob { node, job, .. } => self.end_job(node, job),
            Event::Pass { node } => self.handle_pass(node)?,
            Event::Connections { node } => self.update_connections(node),
            Event::Start { node } => self.handle_start(node)?,
            Event::Retire { node } => self.retire(node),
            Event::Request(request) => self.send_request(*request),
            Event::BeginFault(fault) => self.begin_fault(fault),
            Event::Crash { node } => self.handle_crash(node),
            Event::EndPartition => self.end_partition(),
        }
        Ok(())
    }

    pub(super) fn schedule(&mut self, delay: Duration, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    /// A number that is higher than all earlier ones, for disks, runs, requests and namespaces.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// A random duration between two numbers of milliseconds.
    pub(super) fn random_millis(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_micros(self.rng.between(min * 1000, max * 1000))
    }

    pub(super) fn choose<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.rng.below(items.len() as u64) as usize].clone())
    }

    /// A random node that runs and has this property.
    pub(super) fn choose_node(&mut self, is_suitable: impl Fn(&Node) -> bool) -> Option<usize> {
        let is_candidate = |node: &usize| self.nodes[*node].process.is_some() && is_suitable(&self.nodes[*node]);
        let candidates: Vec<usize> = (0..self.nodes.len()).filter(is_candidate).collect();
        self.choose(&candidates)
    }

    /// Whether a fault that may occur at any opportunity occurs now.
    pub(super) fn strikes(&mut self, fault: Fault, per_million: u32) -> bool {
        let has_struck = self.faults.contains(&fault) && self.rng.chance(per_million);
        self.coverage.extend(has_struck.then(|| fault.name()));
        has_struck
    }

    pub(super) fn strategy_of(&self, group: GroupId) -> Strategy {
        let directory_strategy =
            || concur_decision::find(concur_peers::FIRST_STRATEGIES[0]).expect("the directory's strategy is registered");
        if group == DIRECTORY_ID { directory_strategy() } else { self.parameters.strategy }
    }

    /// A group's name and id, for messages.
    pub(super) fn describe(&self, group: GroupId) -> String {
        format!("{}#{}", self.ledger.groups.get(&group).map_or("", |history| &history.name), group.0)
    }

    /// Says where a violation occurred.
    pub(super) fn locate(&self, node: usize, group: GroupId, violation: Violation) -> Violation {
        Violation::new(violation.kind, format!("{} on n{node}: {}", self.describe(group), violation.message))
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, node: usize, text: impl FnOnce(&Self) -> String) {
        let line = self.trace.is_some().then(|| format!("{:>9.3} s  n{node}  {}", self.now.0 as f64 / 1e9 - 1.0, text(self)));
        self.trace.iter_mut().zip(line).for_each(|(trace, line)| trace.push(line));
    }
}
