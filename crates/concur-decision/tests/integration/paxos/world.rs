//! A small deterministic world for classic Paxos protocol instances, with fixed link delays, disks that stall, and crashes that lose
//! unsynced records. It checks that no two replicas decide differently. The simulator adds encoded bytes, applied state and random faults.

use bytes::Bytes;
use concur_core::*;
use concur_decision::paxos::{Message, Paxos, Record, Timer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn replica_id(n: usize) -> ReplicaId {
    ReplicaId(n as u8)
}

pub(crate) fn ballot(round: u64, owner: usize) -> Ballot {
    Ballot { round, owner: replica_id(owner) }
}

pub(crate) fn batch(origin: usize, number: u64) -> Value {
    let id = BatchId { origin: replica_id(origin), boot: BootCount(1), number };
    Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: Bytes::from_static(b"put") })
}

pub(crate) fn config(voters: usize, me: usize) -> Config {
    Config {
        group: GroupId(1),
        epoch: Epoch(0),
        me: replica_id(me),
        quorums: Paxos::quorums(ReplicaSet::first(voters)),
        heartbeat: HEARTBEAT_INTERVAL,
        election: ELECTION_TIMEOUT,
        window_max: 8,
        message_bytes_max: 1 << 20,
        retained_bytes_max: 1 << 20,
    }
}

pub(crate) fn boot(records: Vec<Record>, below: u64) -> Boot<Paxos> {
    let mark = Mark { frontier: Frontier::slots(Epoch(0), below), orders: Vec::new() };
    Boot { fresh: records.is_empty(), records, mark, first: None, boot: BootCount(1) }
}

/// A single protocol instance with its context, stepped by hand.
pub(crate) struct SingleReplica {
    pub(crate) protocol: Paxos,
    pub(crate) cx: Context<Paxos>,
}

impl SingleReplica {
    pub(crate) fn new(config: Config, boot: Boot<Paxos>) -> Self {
        let mut cx = Context::new(Time::from_millis(1000), Rng::new(1), Arc::new(config));
        let protocol = Paxos::recover(boot, &mut cx).expect("the replica recovers from the records");
        cx.take_effects();
        Self { protocol, cx }
    }

    pub(crate) fn step(&mut self, input: Input<Paxos>) -> Vec<Effect<Paxos>> {
        self.protocol.step(input, &mut self.cx);
        self.cx.take_effects()
    }

    pub(crate) fn receive(&mut self, from: usize, message: Message) -> Vec<Effect<Paxos>> {
        self.step(Input::Receive { from: replica_id(from), message })
    }

    /// Delivers a message, and returns the messages sent in response.
    pub(crate) fn responses_to(&mut self, from: usize, message: Message) -> Vec<Message> {
        sent_messages(&self.receive(from, message))
    }
}

pub(crate) fn sent_messages(effects: &[Effect<Paxos>]) -> Vec<Message> {
    let message = |effect: &Effect<Paxos>| match effect {
        Effect::Send { message, .. } | Effect::Solicit { message, .. } => Some(message.clone()),
        _ => None,
    };
    effects.iter().filter_map(message).collect()
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) nodes: Vec<Node>,
    in_flight: BTreeMap<(Time, u64), (ReplicaId, ReplicaId, Message)>,
    sent_count: u64,
    /// The delay of each link.
    pub(crate) link_delay: fn(ReplicaId, ReplicaId) -> Duration,
    /// The replicas that cannot be reached.
    pub(crate) isolated_replicas: BTreeSet<ReplicaId>,
    pub(crate) chosen_values: BTreeMap<u64, Value>,
    pub(crate) trace_note_counts: BTreeMap<&'static str, u64>,
}

pub(crate) struct Node {
    pub(crate) protocol: Option<Paxos>,
    cx: Context<Paxos>,
    pub(crate) timers: BTreeMap<Timer, Time>,
    pub(crate) disk: ModelDisk<Record, Message>,
    pub(crate) is_disk_stalled: bool,
    pub(crate) decisions: BTreeMap<u64, (Value, Time)>,
    pub(crate) rejections: Vec<(BatchId, Refusal)>,
    pub(crate) granted_reads: Vec<(ReadId, Frontier)>,
}

impl World {
    pub(crate) fn new(voters: usize) -> Self {
        let node = |me| Node {
            protocol: None,
            cx: Context::new(Time(0), Rng::new(me as u64), Arc::new(config(voters, me))),
            timers: BTreeMap::new(),
            disk: ModelDisk::new(Vec::new()),
            is_disk_stalled: false,
            decisions: BTreeMap::new(),
            rejections: Vec::new(),
            granted_reads: Vec::new(),
        };
        let mut world = Self {
            now: Time::from_millis(10_000),
            nodes: (0..voters).map(node).collect(),
            in_flight: BTreeMap::new(),
            sent_count: 0,
            link_delay: |_, _| Duration::from_millis(1),
            isolated_replicas: BTreeSet::new(),
            chosen_values: BTreeMap::new(),
            trace_note_counts: BTreeMap::new(),
        };
        (0..voters).for_each(|i| world.restart(i));
        world
    }

    pub(crate) fn crash(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        node.protocol = None;
        node.timers.clear();
        node.disk.crash(0);
        self.in_flight.retain(|_, (from, to, _)| *from != replica_id(i) || *to != replica_id(i));
    }

    pub(crate) fn restart(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        node.cx = Context::new(self.now, Rng::new(self.sent_count), node.cx.config.clone());
        node.protocol =
            Some(Paxos::recover(boot(node.disk.durable.clone(), 0), &mut node.cx).expect("the replica recovers from its durable records"));
        self.perform_effects(i);
    }

    pub(crate) fn step(&mut self, i: usize, input: Input<Paxos>) {
        let node = &mut self.nodes[i];
        let Some(protocol) = &mut node.protocol else { return };
        node.cx.now = self.now;
        protocol.step(input, &mut node.cx);
        self.perform_effects(i);
    }

    pub(crate) fn submit(&mut self, i: usize, number: u64) {
        self.step(i, Input::Submit(batch(i, number)));
    }

    fn perform_effects(&mut self, i: usize) {
        let effects = self.nodes[i].cx.take_effects();
        let voters = self.nodes[i].cx.config.voters();
        for effect in effects {
            let node = &mut self.nodes[i];
            match effect {
                Effect::Persist(record) => node.disk.persist(record),
                Effect::Send { to, message, after } => node.disk.send(after, to, message),
                Effect::Solicit { message, after, .. } => node.disk.send(after, voters, message),
                Effect::Arm { timer, due } => drop(node.timers.insert(timer, due)),
                Effect::Disarm { timer } => drop(node.timers.remove(&timer)),
                Effect::Decide { run, value, .. } => {
                    for slot in run.first.number..run.first.number + run.count {
                        assert_eq!(
                            *self.chosen_values.entry(slot).or_insert_with(|| value.clone()),
                            value,
                            "slot {slot} is decided differently"
                        );
                        node.decisions.entry(slot).or_insert((value.clone(), self.now));
                    }
                }
                Effect::ReadAt { id, frontier } => node.granted_reads.push((id, frontier)),
                Effect::Refuse { id, reason } => node.rejections.push((id, reason)),
                Effect::Note { name, .. } => *self.trace_note_counts.entry(name).or_default() += 1,
                Effect::RefuseRead { .. } | Effect::Fetch { .. } => {}
            }
        }
        if !self.nodes[i].is_disk_stalled {
            self.nodes[i].disk.sync();
        }
        self.release_messages(i);
    }

    /// Sends the messages whose records are now durable.
    fn release_messages(&mut self, i: usize) {
        for (to, message) in self.nodes[i].disk.take_sendable() {
            for to in to.iter() {
                let latency = if to == replica_id(i) { Duration::ZERO } else { (self.link_delay)(replica_id(i), to) };
                self.sent_count += 1;
                self.in_flight.insert((self.now + latency, self.sent_count), (replica_id(i), to, message.clone()));
            }
        }
    }

    /// Resumes a stalled disk.
    pub(crate) fn sync(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        node.is_disk_stalled = false;
        node.disk.sync();
        self.release_messages(i);
    }

    /// Advances the world by `duration`.
    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let next_delivery = self.in_flight.first_key_value().map(|(&(at, _), _)| at);
            let timers = self.nodes.iter().enumerate().flat_map(|(i, node)| node.timers.iter().map(move |(&timer, &at)| (at, i, timer)));
            let timer = timers.min();
            let next = next_delivery.into_iter().chain(timer.map(|(at, ..)| at)).min();
            let Some(next) = next.filter(|&at| at <= end) else { break };
            self.now = self.now.max(next);
            if next_delivery == Some(next) {
                let (_, (from, to, message)) = self.in_flight.pop_first().expect("a delivery is due, so a message is in flight");
                if from == to || !(self.isolated_replicas.contains(&from) || self.isolated_replicas.contains(&to)) {
                    self.step(usize::from(to.0), Input::Receive { from, message });
                }
            } else if let Some((_, i, timer)) = timer {
                self.nodes[i].timers.remove(&timer);
                self.step(i, Input::Expired(timer));
            }
        }
        self.now = end;
    }

    /// The number of slots in which a batch was decided.
    pub(crate) fn decision_count(&self, value: &Value) -> usize {
        self.chosen_values.values().filter(|chosen| *chosen == value).count()
    }
}
