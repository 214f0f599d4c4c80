//! `Cluster` is the simulated hardware of every run: virtual time, machines, their links and their faults.
//!
//! A *machine*, or *node*, has a disk with the real log, an engine and a clock. Its process drives a replica of each group that it hosts,
//! as a real node does. Its *boot count* numbers the processes that it has started, so that events for an earlier process can be ignored.
//! Faults are injected until they are all *healed* at one moment.
//!
//! A [`Mode`] supplies everything else: the groups, the clients, the operator and the checkers. Each kind of run has one.

pub(crate) mod bad_link;
mod clock;
mod corruption;
mod cpu_account;
mod disk;
mod egress;
mod engine_state;
pub(crate) mod event_loop;
pub(crate) mod events;
mod faults;
pub(crate) mod fragment_queue;
pub(crate) mod links;
pub(crate) mod local_group;
mod messages;
pub(crate) mod node;
mod process;
mod pulses;
pub(crate) mod recorder;
mod recording;
pub(crate) mod resource_monitor;
mod step;
pub(crate) mod trace;
mod tracing;

use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::checkers::ledger::Violation;
use crate::cluster::events::{InflightMessage, ModeEvent, Queue, Scheduled};
use crate::cluster::links::Links;
use crate::cluster::local_group::LocalGroup;
use crate::cluster::node::{Node, initial_incarnation};
use crate::cluster::recorder::Recorder;
use crate::cluster::trace::Trace;
use crate::fault::Episode;
use crate::schedule::Schedule;
use concur_base::{Epoch, GroupId, Health, ReplicaId, Rng, Strategy, Time};
use concur_replica::{OutgoingMessage, Output, Settings};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The virtual time at which every run begins.
pub const START_TIME: Time = Time(1_000_000_000);

pub struct Cluster<'a, M: Mode<'a>> {
    /// The mode's own state.
    pub run: M,
    pub schedule: &'a Schedule,
    pub now: Time,
    pub queue: Queue<Scheduled<M::Event>>,
    pub rng: Rng,
    pub nodes: Vec<Node>,
    pub links: Links,
    /// Each episode of the schedule while it is active.
    pub(crate) active_episodes: Vec<Option<ActiveEpisode>>,
    pub is_healed: bool,
    /// The highest feature level of any group. The operator never starts a release below it.
    pub(crate) feature_level_min: u32,
    /// Events that arrived for a node while it was paused.
    pub(crate) held_events: Vec<(usize, Scheduled<M::Event>)>,
    pub coverage: BTreeSet<&'static str>,
    pub(crate) trace: Option<Trace>,
    pub recorder: Option<Box<Recorder>>,
    pub fingerprint: u64,
    pub(crate) event_count: u64,
    last_id: u64,
    step_output: Output,
}

/// The part of a run that differs between ordinary, namespace and tree runs. The cluster calls these functions; a group is named by its index.
pub trait Mode<'a>: Sized {
    type Event: ModeEvent;

    /// Whether each process learns which peers it reaches. Otherwise it only gets unreliable hints when a peer stops or starts.
    const HAS_CONNECTIONS: bool = true;
    /// The range of milliseconds for which applied changes wait before they go to the engine. With `None` they wait only until it is idle.
    const FLUSH_DELAY_MS: Option<(u64, u64)> = Some((200, 1000));
    /// How many times sparser its log is than an ordinary run's. Faults search that much longer for a write to tear or a byte to flip.
    const LOG_SPARSENESS: u32 = 8;
    /// Whether the fault `stale` also delays messages, besides repeating them late.
    const DELAYS_STALE_MESSAGES: bool = true;
    /// Whether large values leave a replica as shared pieces. The mode's checks of a step then see only the first piece.
    const ACCEPTS_PIECES: bool = false;

    fn handle_event(world: &mut Cluster<'a, Self>, event: Self::Event) -> Result<(), Violation>;

    /// The settings and the empty state machine of a replica that is about to start; `None` if the node should not run one.
    fn prepare_replica(world: &mut Cluster<'a, Self>, group: usize, node: usize) -> Option<(Settings, InstrumentedMachine)>;

    /// Checks the output of a replica's start or step, before any of it is performed.
    fn check_step(world: &mut Cluster<'a, Self>, group: usize, node: usize, out: &mut Output) -> Result<(), Violation>;

    /// Takes the replies of that output, after the rest is performed.
    fn take_replies(world: &mut Cluster<'a, Self>, group: usize, node: usize, out: &mut Output) -> Result<(), Violation>;

    /// Delivers or drops a message that has reached a node.
    fn receive(world: &mut Cluster<'a, Self>, group: usize, node: usize, message: InflightMessage) -> Result<(), Violation>;

    /// Begins an episode. [`Cluster::begin_machine_fault`] has the usual meaning of its fault.
    fn begin_fault(world: &mut Cluster<'a, Self>, index: usize, active: &ActiveEpisode) -> Result<(), Violation>;

    /// Whether every group can continue without this node's disk.
    fn can_damage(world: &Cluster<'a, Self>, node: usize) -> bool;

    /// Reacts to a node that refuses to start from its damaged disk.
    fn handle_lost_disk(world: &mut Cluster<'a, Self>, node: usize);

    /// Forgets the volatile state of a node's process.
    fn handle_stop(world: &mut Cluster<'a, Self>, node: usize);

    /// The machine of a member, as far as this node's replica knows.
    fn machine_of(&self, group: usize, node: usize, id: ReplicaId) -> Option<usize>;

    /// The protocol of a group's epoch.
    fn strategy_of(world: &Cluster<'a, Self>, group: usize, epoch: Epoch) -> Strategy;

    /// Says where a violation occurred.
    fn locate(world: &Cluster<'a, Self>, group: usize, node: usize, violation: Violation) -> Violation;

    /// A group's id in the log and in messages.
    fn group_id(&self, group: usize) -> GroupId {
        local_group::group_id(group)
    }

    /// Ends an episode, unless all faults are healed by then.
    fn end_fault(world: &mut Cluster<'a, Self>, _index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        world.end_machine_fault(active)
    }

    /// Tells a node's replicas that the connection to a peer has changed.
    fn report_peer(world: &mut Cluster<'a, Self>, node: usize, peer: usize, health: Health) -> Result<(), Violation> {
        world.handle_peer_hint(node, peer, health)
    }

    /// Sends a replica's message.
    fn send(world: &mut Cluster<'a, Self>, group: usize, node: usize, outgoing: OutgoingMessage) {
        world.send_message(group, node, outgoing);
    }

    /// The duration of a sync of `bytes` that would take `latency` on an unlimited disk.
    fn sync_duration(_world: &mut Cluster<'a, Self>, _node: usize, _bytes: usize, latency: Duration) -> Duration {
        latency
    }

    /// Reacts to a sync, before the replicas learn of it.
    fn handle_sync(_world: &mut Cluster<'a, Self>, _node: usize) {}
}

/// An episode, resolved against the membership at its start.
#[derive(Debug, Clone)]
pub struct ActiveEpisode {
    pub episode: Episode,
    /// Each machine's position among the members; a non-member shares a member's position.
    pub(crate) positions: Vec<usize>,
}

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Machines with empty disks, which host no group yet.
    pub fn with_mode(run: M, schedule: &'a Schedule) -> Self {
        let machine_count = schedule.machine_count();
        Self {
            run,
            schedule,
            now: START_TIME,
            queue: Queue::default(),
            rng: Rng::new(schedule.seed),
            nodes: (0..machine_count).map(|machine| Node::new(initial_incarnation(machine), schedule.initial_feature_level())).collect(),
            links: Links::new(machine_count, &schedule.network),
            active_episodes: vec![None; schedule.episodes.len()],
            is_healed: false,
            feature_level_min: 0,
            held_events: Vec::new(),
            coverage: BTreeSet::new(),
            trace: None,
            recorder: None,
            fingerprint: schedule.seed,
            event_count: 0,
            last_id: 1_000,
            step_output: Output::default(),
        }
    }

    /// Makes room for another group on every machine, and returns its index.
    pub fn add_group(&mut self) -> usize {
        for node in &mut self.nodes {
            node.groups.push(LocalGroup::new(None, Arc::default()));
            node.process.iter_mut().for_each(|process| process.drivers.push(None));
        }
        self.nodes[0].groups.len() - 1
    }

    pub fn schedule_after(&mut self, delay: Duration, event: impl Into<Scheduled<M::Event>>) {
        self.schedule_at(self.now + delay, event);
    }

    pub fn schedule_at(&mut self, at: Time, event: impl Into<Scheduled<M::Event>>) {
        self.queue.push(at, event.into());
    }

    /// A number above all earlier ones and all initial incarnations, for disks, requests and values.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// A random duration between two numbers of milliseconds.
    pub fn random_millis(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_micros(self.rng.between(min * 1000, max * 1000))
    }

    pub fn choose<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.rng.below(items.len() as u64) as usize].clone())
    }

    /// A random node that runs and has this property.
    pub fn choose_node(&mut self, is_suitable: impl Fn(&Self, usize) -> bool) -> Option<usize> {
        let is_candidate = |&node: &usize| self.nodes[node].process.is_some() && is_suitable(self, node);
        let candidates: Vec<usize> = (0..self.nodes.len()).filter(is_candidate).collect();
        self.choose(&candidates)
    }
}
