//! The replicas of a test world, their disks, and the messages between them.

use super::test_protocol::{Setup, TestProtocol, batch, config, replica_id};
use concur_core::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct World<P: TestProtocol> {
    pub(crate) setup: Setup,
    pub(crate) now: Time,
    pub(crate) nodes: Vec<Node<P>>,
    /// The undelivered messages.
    pub(crate) in_flight: Vec<(ReplicaId, ReplicaId, P::Message)>,
    /// The directed links that are down.
    pub(crate) cut_links: BTreeSet<(ReplicaId, ReplicaId)>,
    /// Every value that any replica has decided.
    pub(crate) chosen: BTreeMap<u64, Value>,
    /// The order of each decided value.
    pub(crate) orders: BTreeMap<u64, P::Order>,
    /// The highest number of instances that any replica has applied.
    pub(crate) executed: u64,
    /// One past the last slot whose value was applied at its origin.
    pub(crate) acknowledged: u64,
    /// The position that each pending read must cover.
    pub(crate) pending_reads: BTreeMap<(ReplicaId, ReadId), u64>,
    pub(crate) notes: BTreeMap<&'static str, u64>,
    leaders: BTreeMap<u64, ReplicaId>,
    /// The durable votes, by replica, slot and ballot.
    voted: BTreeMap<(usize, u64, Ballot), Value>,
    boots: u64,
}

pub(crate) struct Node<P: TestProtocol> {
    /// `None` while the replica is down.
    pub(crate) core: Option<P>,
    pub(crate) cx: Context<P>,
    pub(crate) timers: BTreeMap<P::Timer, Time>,
    pub(crate) disk: ModelDisk<P::Record, P::Message>,
    /// Whether records become durable immediately.
    pub(crate) instant_sync: bool,
    /// The number of applied instances, and the order of the last.
    pub(crate) executed: u64,
    last_order: Option<P::Order>,
    /// The mark of the durably stored state.
    pub(crate) saved_mark: Mark<P::Order>,
    /// Values that are decided but not yet applied.
    unapplied: BTreeMap<u64, (Value, P::Order)>,
    pub(crate) fetches: Vec<(ReplicaId, u64)>,
    pub(crate) refused: Vec<(BatchId, Refusal)>,
    pub(crate) reads: Vec<(ReadId, u64)>,
    pub(crate) refused_reads: Vec<(ReadId, Refusal)>,
}

impl<P: TestProtocol> World<P> {
    /// Starts replicas without any records.
    pub(crate) fn new(setup: Setup) -> Self {
        let no_records = vec![Vec::new(); setup.replicas()];
        Self::from_records(setup, no_records)
    }

    /// Starts replicas from these records.
    pub(crate) fn from_records(setup: Setup, per_replica: Vec<Vec<P::Record>>) -> Self {
        let nodes = per_replica.into_iter().enumerate().map(|(i, stored)| Node::new(&setup, i, stored)).collect();
        let mut world = Self {
            setup,
            now: Time::from_millis(10_000),
            nodes,
            in_flight: Vec::new(),
            cut_links: BTreeSet::new(),
            chosen: BTreeMap::new(),
            orders: BTreeMap::new(),
            executed: 0,
            acknowledged: 0,
            pending_reads: BTreeMap::new(),
            notes: BTreeMap::new(),
            leaders: BTreeMap::new(),
            voted: BTreeMap::new(),
            boots: 0,
        };
        for i in 0..world.nodes.len() {
            let fresh = world.setup.fresh && world.nodes[i].disk.durable.is_empty();
            world.boot(i, fresh).expect("consistent records");
        }
        world
    }

    /// Restarts a replica from its durable state.
    pub(crate) fn start(&mut self, i: usize) -> Result<(), Corrupt> {
        self.boot(i, false)
    }

    fn boot(&mut self, i: usize, fresh: bool) -> Result<(), Corrupt> {
        self.boots += 1;
        let rng = Rng::new(self.setup.seed * 1_000_003 + self.boots);
        let node = &mut self.nodes[i];
        node.cx = Context::new(self.now, rng, Arc::new(config::<P>(&self.setup, i)));
        let (records, mark) = (node.disk.durable.clone(), node.saved_mark.clone());
        let boot = Boot { records, mark, first: self.setup.first_leader, fresh, boot: BootCount(self.boots) };
        node.core = Some(P::recover(boot, &mut node.cx)?);
        node.executed = node.saved_mark.frontier.below(LaneId(0));
        node.last_order = node.saved_mark.order(LaneId(0)).cloned();
        self.take_effects(i);
        Ok(())
    }

    /// Crashes a replica. The first `surviving_records` of its unsynced records survive.
    pub(crate) fn crash(&mut self, i: usize, surviving_records: usize) {
        self.check_votes(i, surviving_records);
        let node = &mut self.nodes[i];
        node.core = None;
        node.disk.crash(surviving_records);
        node.timers.clear();
        node.unapplied.clear();
        node.fetches.clear();
        self.pending_reads.retain(|&(by, _), _| by != replica_id(i));
        // A replica's messages to itself do not survive its process.
        self.in_flight.retain(|(from, to, _)| (*from, *to) != (replica_id(i), replica_id(i)));
    }

    pub(crate) fn input(&mut self, i: usize, input: Input<P>) {
        if let Input::Read { id, .. } = &input
            && self.nodes[i].core.is_some()
        {
            self.pending_reads.insert((replica_id(i), *id), P::required_read_position(self));
        }
        let node = &mut self.nodes[i];
        node.cx.now = self.now;
        let Some(core) = &mut node.core else { return };
        core.step(input, &mut node.cx);
        self.take_effects(i);
    }

    fn take_effects(&mut self, i: usize) {
        for effect in self.nodes[i].cx.take_effects() {
            let node = &mut self.nodes[i];
            match effect {
                Effect::Persist(record) => node.disk.persist(round_trip(&record)),
                Effect::Send { to, message, after } => node.disk.send(after, to, message),
                Effect::Solicit { .. } => unreachable!("these protocols send to explicit recipients"),
                Effect::Arm { timer, due } => drop(node.timers.insert(timer, due)),
                Effect::Disarm { timer } => drop(node.timers.remove(&timer)),
                Effect::Decide { run, value, order } => self.decide(i, run, &value, &order),
                Effect::ReadAt { id, frontier } => self.complete_read(i, id, frontier.below(LaneId(0))),
                Effect::Refuse { id, reason } => node.refused.push((id, reason)),
                Effect::RefuseRead { id, reason } => {
                    self.pending_reads.remove(&(replica_id(i), id)).expect("a read completes only once");
                    node.refused_reads.push((id, reason));
                }
                Effect::Fetch { from, frontier } => node.fetches.push((from, frontier.below(LaneId(0)))),
                Effect::Note { name, .. } => *self.notes.entry(name).or_default() += 1,
            }
        }
        if P::TRAITS.has_leader {
            self.check_leader(i);
        }
        self.release_messages(i);
        if self.nodes[i].instant_sync {
            self.sync(i);
        }
    }

    fn decide(&mut self, i: usize, run: Run, value: &Value, order: &P::Order) {
        let seed = self.setup.seed;
        for slot in run.instances().map(|instance| instance.number) {
            let known = self.chosen.entry(slot).or_insert_with(|| value.clone());
            assert_eq!(known, value, "seed {seed}: replica {i} decides differently in slot {slot}");
            let known = self.orders.entry(slot).or_insert_with(|| order.clone());
            assert_eq!(known, order, "seed {seed}: replica {i} orders slot {slot} differently");
            if slot >= self.nodes[i].executed {
                self.nodes[i].unapplied.insert(slot, (value.clone(), order.clone()));
            }
        }
        self.execute(i);
    }

    fn execute(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        while let Some((value, order)) = node.unapplied.remove(&node.executed) {
            node.executed += 1;
            node.last_order = Some(order);
            if value.id().is_some_and(|id| id.origin == replica_id(i)) {
                self.acknowledged = self.acknowledged.max(node.executed);
            }
        }
        self.executed = self.executed.max(node.executed);
    }

    fn complete_read(&mut self, i: usize, id: ReadId, below: u64) {
        let required = self.pending_reads.remove(&(replica_id(i), id)).expect("a read completes only once");
        assert!(below >= required, "seed {}: replica {i} reads at {below}, and must cover {required}", self.setup.seed);
        self.nodes[i].reads.push((id, below));
    }

    fn check_leader(&mut self, i: usize) {
        let inspection = self.inspect(i);
        if inspection.role == "leader" {
            let known = *self.leaders.entry(inspection.ballot).or_insert(replica_id(i));
            assert_eq!(known, replica_id(i), "seed {}: two leaders at {}", self.setup.seed, inspection.ballot);
        }
    }

    /// Makes all persisted records durable, and sends the messages that waited for them.
    pub(crate) fn sync(&mut self, i: usize) {
        self.check_votes(i, usize::MAX);
        self.nodes[i].disk.sync();
        self.release_messages(i);
    }

    /// Checks the votes in the first `count` unsynced records, which are about to become durable.
    fn check_votes(&mut self, i: usize, count: usize) {
        for (slot, ballot, value) in self.nodes[i].disk.unsynced.iter().take(count).flat_map(P::votes) {
            let known = self.voted.entry((i, slot, ballot)).or_insert_with(|| value.clone());
            assert_eq!(*known, value, "seed {}: replica {i} votes twice in slot {slot} at {ballot:?}", self.setup.seed);
        }
    }

    fn release_messages(&mut self, i: usize) {
        for (to, message) in self.nodes[i].disk.take_sendable() {
            self.in_flight.extend(to.iter().map(|to| (replica_id(i), to, message.clone())));
        }
    }

    pub(crate) fn deliver(&mut self, index: usize) {
        let (from, to, message) = self.in_flight.remove(index);
        self.receive(from, to, &message);
    }

    /// Delivers a message, unless its link is down.
    pub(crate) fn receive(&mut self, from: ReplicaId, to: ReplicaId, message: &P::Message) {
        if !self.cut_links.contains(&(from, to)) {
            self.input(usize::from(to.0), Input::Receive { from, message: round_trip(message) });
        }
    }

    /// Delivers messages in order until none are in flight. No time passes.
    pub(crate) fn settle(&mut self) {
        self.settle_except(|_, _, _| false);
    }

    /// Delivers messages in order until only the held ones remain.
    pub(crate) fn settle_except(&mut self, is_held: impl Fn(ReplicaId, ReplicaId, &P::Message) -> bool) {
        while let Some(next) = self.in_flight.iter().position(|(from, to, message)| !is_held(*from, *to, message)) {
            self.deliver(next);
        }
    }

    /// Advances the clock to the earliest timer and fires it. Returns false if no timer is due by `until`.
    pub(crate) fn fire_timer(&mut self, until: Time) -> bool {
        let armed = self.nodes.iter().enumerate().flat_map(|(i, node)| node.timers.iter().map(move |(&timer, &due)| (due, i, timer)));
        let Some((due, i, timer)) = armed.min().filter(|&(due, ..)| due <= until) else { return false };
        self.now = self.now.max(due);
        self.nodes[i].timers.remove(&timer);
        self.input(i, Input::Expired(timer));
        true
    }

    /// Advances time, delivering messages instantly.
    pub(crate) fn run(&mut self, millis: u64) {
        let until = self.now + Duration::from_millis(millis);
        self.settle();
        while self.fire_timer(until) {
            self.settle();
        }
        self.now = until;
    }

    /// Cuts every link between the selected replicas and the others.
    pub(crate) fn isolate(&mut self, selected: &[usize]) {
        let pairs = (0..self.nodes.len()).flat_map(|a| (0..self.nodes.len()).map(move |b| (a, b)));
        self.cut_links
            .extend(pairs.filter(|(a, b)| selected.contains(a) != selected.contains(b)).map(|(a, b)| (replica_id(a), replica_id(b))));
    }

    pub(crate) fn submit(&mut self, i: usize, number: u64) {
        self.input(i, Input::Submit(batch(i, number)));
    }

    pub(crate) fn read(&mut self, i: usize, number: u64) -> ReadId {
        let id = ReadId { boot: BootCount(self.boots), number };
        self.input(i, Input::Read { id, footprint: Footprint::Everything });
        id
    }

    /// Stores the applied state durably, allows truncation, and replaces the records with a checkpoint, which must be equivalent to them.
    pub(crate) fn compact(&mut self, i: usize) {
        self.sync(i);
        let node = &mut self.nodes[i];
        node.saved_mark = node.mark();
        let floor = node.saved_mark.frontier.clone();
        self.input(i, Input::Floor(floor));
        self.sync(i);
        let node = &mut self.nodes[i];
        let Some(core) = &node.core else { return };
        node.disk.durable = core.checkpoint();
        let recover_checkpoint = |records: &[P::Record]| {
            let core = Self::recover(&self.setup, i, records.to_vec(), node.saved_mark.clone());
            core.expect("a consistent checkpoint").checkpoint()
        };
        let settled =
            if P::CHECKPOINT_SETTLES { recover_checkpoint(&recover_checkpoint(&node.disk.durable)) } else { node.disk.durable.clone() };
        assert_eq!(recover_checkpoint(&settled), settled, "seed {}: replica {i}", self.setup.seed);
    }

    /// Installs the first snapshot that replica `i` requested, if the source has it.
    pub(crate) fn install(&mut self, i: usize) {
        if self.nodes[i].fetches.is_empty() {
            return;
        }
        let (from, position_min) = self.nodes[i].fetches.remove(0);
        let source = &self.nodes[usize::from(from.0)];
        let (executed, state) = (source.executed, source.mark());
        if source.core.is_some() && executed >= position_min && executed > self.nodes[i].executed {
            let node = &mut self.nodes[i];
            node.executed = executed;
            node.last_order = state.order(LaneId(0)).cloned();
            node.saved_mark = state.clone();
            node.unapplied.retain(|&slot, _| slot >= executed);
            self.input(i, Input::Installed(state));
            self.execute(i);
        }
    }

    /// The replica with the highest ballot among those that consider themselves leader or coordinator.
    pub(crate) fn leader(&self) -> Option<usize> {
        let is_leader = |i: &usize| self.nodes[*i].core.is_some() && matches!(self.inspect(*i).role, "leader" | "coordinator");
        (0..self.nodes.len()).filter(is_leader).max_by_key(|&i| self.inspect(i).ballot)
    }

    /// One past the last instance that any replica has decided.
    pub(crate) fn decided(&self) -> u64 {
        self.chosen.last_key_value().map_or(0, |(&slot, _)| slot + 1)
    }

    /// The replica's reported state.
    pub(crate) fn inspect(&self, i: usize) -> Inspection {
        self.nodes[i].core.as_ref().expect("running").inspect()
    }

    pub(crate) fn note_count(&self, name: &str) -> u64 {
        self.notes.get(name).copied().unwrap_or(0)
    }

    /// Whether no messages are in flight and no timers are armed.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.nodes.iter().all(|node| node.timers.is_empty())
    }

    /// Recovers a standalone core from records and an applied state.
    pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<P::Record>, mark: Mark<P::Order>) -> Result<P, Corrupt> {
        let mut cx = Context::new(Time(0), Rng::new(0), Arc::new(config::<P>(setup, i)));
        P::recover(Boot { records, mark, first: None, fresh: false, boot: BootCount(1) }, &mut cx)
    }
}

impl<P: TestProtocol> Node<P> {
    fn new(setup: &Setup, i: usize, stored: Vec<P::Record>) -> Self {
        Self {
            core: None,
            cx: Context::new(Time(0), Rng::new(0), Arc::new(config::<P>(setup, i))),
            timers: BTreeMap::new(),
            disk: ModelDisk::new(stored),
            instant_sync: true,
            executed: 0,
            last_order: None,
            saved_mark: Mark::start(Epoch(0)),
            unapplied: BTreeMap::new(),
            fetches: Vec::new(),
            refused: Vec::new(),
            reads: Vec::new(),
            refused_reads: Vec::new(),
        }
    }

    fn mark(&self) -> Mark<P::Order> {
        let orders = self.last_order.iter().cloned().map(Some).collect();
        Mark { frontier: Frontier::slots(Epoch(0), self.executed), orders }
    }
}

fn round_trip<T: Wire>(value: &T) -> T {
    T::from_bytes(&value.to_bytes()).expect("the encoding round-trips")
}
