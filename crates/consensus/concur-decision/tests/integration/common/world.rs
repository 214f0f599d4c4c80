//! The replicas of a test world, their disks, and the messages between them.

use super::single_replica::SingleReplica;
use super::test_protocol::{Setup, TestProtocol, config, replica_id};
use concur_base::*;
use concur_decision::slots::Shortcut;
use concur_execution::Sequencer;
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
    /// Every instance that any replica has decided.
    pub(crate) decisions: BTreeMap<Instance, (Value, P::Order)>,
    /// The decided values by slot, if the order is total.
    pub(crate) chosen_values: BTreeMap<u64, Value>,
    /// For each applied instance, the conflicting ones that were applied before it, if the order is partial.
    pub(crate) predecessors: BTreeMap<Instance, Frontier>,
    /// The highest number of instances that any replica has applied.
    pub(crate) applied_count_max: u64,
    /// One past the last slot whose value was applied at its origin.
    pub(crate) acknowledged_below: u64,
    /// The position that each pending read must cover.
    pub(crate) pending_reads: BTreeMap<(ReplicaId, ReadId), Frontier>,
    pub(crate) trace_note_counts: BTreeMap<&'static str, u64>,
    leaders: BTreeMap<u64, ReplicaId>,
    /// Each voter's bound for quorum reads, after its last step.
    read_bounds: BTreeMap<ReplicaId, u64>,
    /// The durable votes, by replica, slot and ballot.
    durable_votes: BTreeMap<(usize, u64, Ballot), Value>,
    boot_count: u64,
}

pub(crate) struct Node<P: TestProtocol> {
    /// `None` while the replica is down.
    pub(crate) protocol: Option<P>,
    pub(crate) cx: Context<P>,
    pub(crate) timers: BTreeMap<P::Timer, Time>,
    pub(crate) disk: ModelDisk<P::Record, P::Message>,
    /// Whether records become durable immediately.
    pub(crate) has_instant_sync: bool,
    /// Orders the decisions, and knows which are applied.
    pub(crate) sequencer: Sequencer,
    /// The mark of the durably stored state.
    pub(crate) saved_mark: Mark<P::Order>,
    pub(crate) snapshot_requests: Vec<(ReplicaId, u64)>,
    pub(crate) rejections: Vec<(BatchId, Refusal)>,
    pub(crate) granted_reads: Vec<(ReadId, u64)>,
    pub(crate) rejected_reads: Vec<(ReadId, Refusal)>,
}

impl<P: TestProtocol> World<P> {
    /// Starts replicas without any records.
    pub(crate) fn new(setup: Setup) -> Self {
        let no_records = vec![Vec::new(); setup.replica_count()];
        Self::from_records(setup, no_records)
    }

    /// Starts replicas from these records.
    pub(crate) fn from_records(setup: Setup, records_per_replica: Vec<Vec<P::Record>>) -> Self {
        let nodes = records_per_replica.into_iter().enumerate().map(|(i, records)| Node::new(&setup, i, records)).collect();
        let mut world = Self {
            setup,
            now: Time::from_millis(10_000),
            nodes,
            in_flight: Vec::new(),
            cut_links: BTreeSet::new(),
            chosen_values: BTreeMap::new(),
            decisions: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            applied_count_max: 0,
            acknowledged_below: 0,
            pending_reads: BTreeMap::new(),
            trace_note_counts: BTreeMap::new(),
            leaders: BTreeMap::new(),
            read_bounds: BTreeMap::new(),
            durable_votes: BTreeMap::new(),
            boot_count: 0,
        };
        for i in 0..world.nodes.len() {
            let is_first_boot = world.setup.is_first_boot && world.nodes[i].disk.durable.is_empty();
            world.boot(i, is_first_boot).expect("the replica recovers from its initial records");
        }
        world
    }

    /// Restarts a replica from its durable state.
    pub(crate) fn restart(&mut self, i: usize) -> Result<(), Corrupt> {
        self.boot(i, false)
    }

    fn boot(&mut self, i: usize, is_first_boot: bool) -> Result<(), Corrupt> {
        self.boot_count += 1;
        let rng = Rng::new(self.setup.seed * 1_000_003 + self.boot_count);
        let node = &mut self.nodes[i];
        node.cx = Context::new(self.now, rng, Arc::new(config::<P>(&self.setup, i)));
        let (records, mark) = (node.disk.durable.clone(), node.saved_mark.clone());
        let boot = Boot { records, mark, first: self.setup.first_leader, fresh: is_first_boot, boot: BootCount(self.boot_count) };
        node.protocol = Some(P::recover(boot, &mut node.cx)?);
        node.cx.shortcuts = self.setup.shortcuts;
        let orders = node.saved_mark.orders.iter().map(|order| order.as_ref().map(Wire::to_bytes)).collect();
        node.sequencer = Sequencer::new(P::TRAITS.order, &Mark { frontier: node.saved_mark.frontier.clone(), orders });
        self.perform_effects(i);
        Ok(())
    }

    /// Crashes a replica. The first `surviving_records` of its unsynced records survive.
    pub(crate) fn crash(&mut self, i: usize, surviving_records: usize) {
        self.check_votes(i, surviving_records);
        let node = &mut self.nodes[i];
        node.protocol = None;
        node.disk.crash(surviving_records);
        node.timers.clear();
        node.snapshot_requests.clear();
        self.pending_reads.retain(|&(reader, _), _| reader != replica_id(i));
        // A replica's messages to itself do not survive its process.
        self.in_flight.retain(|(from, to, _)| (*from, *to) != (replica_id(i), replica_id(i)));
    }

    pub(crate) fn step(&mut self, i: usize, input: Input<P>) {
        if let Input::Read { id, footprint } = &input
            && self.nodes[i].protocol.is_some()
        {
            let required_frontier = match P::TRAITS.order {
                Ordering::Total => Frontier::slots(Epoch(0), P::required_read_position(self)),
                Ordering::Partial => self.conflicting_instances(footprint, |instance| self.predecessors.contains_key(&instance)),
            };
            self.pending_reads.insert((replica_id(i), *id), required_frontier);
        }
        let node = &mut self.nodes[i];
        node.cx.now = self.now;
        let Some(protocol) = &mut node.protocol else { return };
        protocol.step(input, &mut node.cx);
        self.perform_effects(i);
    }

    fn perform_effects(&mut self, i: usize) {
        for effect in self.nodes[i].cx.take_effects() {
            let node = &mut self.nodes[i];
            match effect {
                Effect::Persist(record) => node.disk.persist(round_trip(&record)),
                Effect::Send { to, message, after } => node.disk.send(after, to, message),
                Effect::Solicit { message, after, .. } => node.disk.send(after, self.setup.quorums.voters, message),
                Effect::Arm { timer, due } => drop(node.timers.insert(timer, due)),
                Effect::Disarm { timer } => drop(node.timers.remove(&timer)),
                Effect::Decide { run, value, order } => self.record_decision(i, run, &value, &order),
                Effect::ReadAt { id, frontier } => self.complete_read(i, id, &frontier),
                Effect::Refuse { id, reason } => node.rejections.push((id, reason)),
                Effect::RefuseRead { id, reason } => {
                    self.pending_reads.remove(&(replica_id(i), id)).expect("a read completes only once");
                    node.rejected_reads.push((id, reason));
                }
                Effect::Fetch { from, frontier } => node.snapshot_requests.push((from, frontier.count())),
                Effect::Note { name, .. } => *self.trace_note_counts.entry(name).or_default() += 1,
            }
        }
        if P::TRAITS.has_leader {
            self.check_leader(i);
            self.check_read_bounds(i);
        }
        self.release_messages(i);
        if self.nodes[i].has_instant_sync {
            self.sync(i);
        }
    }

    fn record_decision(&mut self, i: usize, run: Run, value: &Value, order: &P::Order) {
        for instance in run.instances() {
            let (first_value, first_order) = &*self.decisions.entry(instance).or_insert_with(|| (value.clone(), order.clone()));
            assert_eq!((first_value, first_order), (value, order), "seed {}: replica {i} decides {instance} differently", self.setup.seed);
            if P::TRAITS.order == Ordering::Total {
                self.chosen_values.insert(instance.number, value.clone());
            }
        }
        self.nodes[i].sequencer.add_decision(run, value.clone(), order.to_bytes(), order.dependencies().map(<[u64]>::to_vec));
        self.apply_decisions(i);
    }

    fn apply_decisions(&mut self, i: usize) {
        while let Some(next) = self.nodes[i].sequencer.pop() {
            if P::TRAITS.order == Ordering::Partial {
                let predecessors =
                    self.conflicting_instances(next.value.footprint(), |instance| self.nodes[i].sequencer.contains(instance));
                let first_seen = self.predecessors.entry(next.instance).or_insert_with(|| predecessors.clone());
                assert_eq!(*first_seen, predecessors, "seed {}: replica {i} applies {} out of order", self.setup.seed, next.instance);
            } else if next.value.id().is_some_and(|id| id.origin == replica_id(i)) {
                self.acknowledged_below = self.acknowledged_below.max(next.instance.number + 1);
            }
        }
        self.applied_count_max = self.applied_count_max.max(self.nodes[i].applied_count());
    }

    /// The selected decided instances that conflict with `footprint`.
    fn conflicting_instances(&self, footprint: &Footprint, is_selected: impl Fn(Instance) -> bool) -> Frontier {
        let mut instances = Frontier::start(Epoch(0));
        for (&instance, (value, _)) in &self.decisions {
            if is_selected(instance) && !value.is_noop() && value.footprint().interferes(footprint) {
                instances.insert(instance);
            }
        }
        instances
    }

    fn complete_read(&mut self, i: usize, id: ReadId, frontier: &Frontier) {
        let required_frontier = self.pending_reads.remove(&(replica_id(i), id)).expect("a read completes only once");
        assert!(
            frontier.covers(&required_frontier),
            "seed {}: replica {i} reads at {frontier:?}, and must cover {required_frontier:?}",
            self.setup.seed
        );
        self.nodes[i].granted_reads.push((id, frontier.count()));
    }

    fn check_leader(&mut self, i: usize) {
        let inspection = self.inspect(i);
        if inspection.is_leader() {
            let first_seen = *self.leaders.entry(inspection.ballot).or_insert(replica_id(i));
            assert_eq!(first_seen, replica_id(i), "seed {}: two leaders at {}", self.setup.seed, inspection.ballot);
        }
    }

    /// Checks that an accept quorum's bounds stay above every decided slot, through truncations, snapshots and restarts. A voter whose
    /// vote was not counted may still lose its entry to a deposed leader.
    fn check_read_bounds(&mut self, i: usize) {
        let Some(bound) = self.probe_read_bound(i) else { return };
        self.read_bounds.insert(replica_id(i), bound);

        let (end, bounds, quorums) = (self.decided_end(), &self.read_bounds, &self.setup.quorums);
        let holders = quorums.voters.iter().filter(|id| bounds.get(id).is_none_or(|&bound| bound >= end)).collect();
        assert!(quorums.is_quorum(Phase::Accept, holders), "seed {}: the read bounds {bounds:?} fall below {end}", self.setup.seed);
    }

    /// The bound with which a copy of the voter responds to a quorum read.
    fn probe_read_bound(&self, i: usize) -> Option<u64> {
        let wrap = P::SHORTCUT_MESSAGE.filter(|_| self.setup.shortcuts > Shortcuts::None)?;
        let message = wrap(Shortcut::ReadRequest { id: ReadId { boot: BootCount(0), number: 0 } });
        let mut cx = Context::new(self.now, Rng::new(0), self.nodes[i].cx.config.clone());
        self.nodes[i].protocol.clone()?.step(Input::Receive { from: replica_id(i), message }, &mut cx);

        let Some(Effect::Send { message, .. }) = cx.take_effects().pop() else { panic!("voter {i} ignores a quorum read") };
        // The first byte is the protocol's tag for the shortcuts.
        match Shortcut::from_bytes(&message.to_bytes().slice(1..)) {
            Ok(Shortcut::ReadResponse { vote_end, .. }) => Some(vote_end),
            _ => panic!("voter {i} responds to a quorum read with {message:?}"),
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
            let first_seen = self.durable_votes.entry((i, slot, ballot)).or_insert_with(|| value.clone());
            assert_eq!(*first_seen, value, "seed {}: replica {i} votes twice in slot {slot} at {ballot:?}", self.setup.seed);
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
            self.step(usize::from(to.0), Input::Receive { from, message: round_trip(message) });
        }
    }

    /// Delivers messages in order until none are in flight. No time passes.
    pub(crate) fn deliver_all(&mut self) {
        self.deliver_all_except(|_, _, _| false);
    }

    /// Delivers messages in order until only the held ones remain.
    pub(crate) fn deliver_all_except(&mut self, is_held: impl Fn(ReplicaId, ReplicaId, &P::Message) -> bool) {
        while let Some(next) = self.in_flight.iter().position(|(from, to, message)| !is_held(*from, *to, message)) {
            self.deliver(next);
        }
    }

    /// Advances the clock to the earliest timer and fires it. Returns false if no timer is due by `until`.
    pub(crate) fn fire_timer(&mut self, until: Time) -> bool {
        let armed_timers =
            self.nodes.iter().enumerate().flat_map(|(i, node)| node.timers.iter().map(move |(&timer, &due)| (due, i, timer)));
        let Some((due, i, timer)) = armed_timers.min().filter(|&(due, ..)| due <= until) else { return false };
        self.now = self.now.max(due);
        self.nodes[i].timers.remove(&timer);
        self.step(i, Input::Expired(timer));
        true
    }

    /// Advances time, delivering messages instantly.
    pub(crate) fn run_for_ms(&mut self, duration_ms: u64) {
        let until = self.now + Duration::from_millis(duration_ms);
        self.deliver_all();
        while self.fire_timer(until) {
            self.deliver_all();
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
        self.step(i, Input::Submit(self.setup.batch(i, number)));
    }

    pub(crate) fn read(&mut self, i: usize, number: u64) -> ReadId {
        let id = ReadId { boot: BootCount(self.boot_count), number };
        self.step(i, Input::Read { id, footprint: self.setup.key(number).map_or(Footprint::Everything, Footprint::read) });
        id
    }

    /// Stores the applied state durably, allows compaction, and replaces the records with a checkpoint, which must be equivalent to them.
    pub(crate) fn compact(&mut self, i: usize) {
        self.sync(i);
        let node = &mut self.nodes[i];
        node.saved_mark = node.mark();
        let floor = node.saved_mark.frontier.clone();
        self.step(i, Input::Floor(floor));
        self.sync(i);
        let node = &mut self.nodes[i];
        let Some(protocol) = &node.protocol else { return };
        node.disk.durable = protocol.checkpoint();
        let recover_checkpoint = |records: &[P::Record]| {
            let protocol = Self::recover(&self.setup, i, records.to_vec(), node.saved_mark.clone());
            protocol.expect("the replica recovers from its checkpoint").checkpoint()
        };
        let stable_checkpoint = if P::CHECKPOINT_NEEDS_SECOND_RECOVERY {
            recover_checkpoint(&recover_checkpoint(&node.disk.durable))
        } else {
            node.disk.durable.clone()
        };
        assert_eq!(
            recover_checkpoint(&stable_checkpoint),
            stable_checkpoint,
            "seed {}: replica {i} writes a different checkpoint after recovering from one",
            self.setup.seed
        );
    }

    /// Installs the first snapshot that replica `i` requested, if the source has it.
    pub(crate) fn install_snapshot(&mut self, i: usize) {
        if self.nodes[i].snapshot_requests.is_empty() {
            return;
        }
        let (from, position_min) = self.nodes[i].snapshot_requests.remove(0);
        let source = &self.nodes[usize::from(from.0)];
        let (encoded_mark, snapshot_mark, own_frontier) = (source.sequencer.mark(), source.mark(), self.nodes[i].sequencer.frontier());
        let is_ahead = source.sequencer.covers(&own_frontier) && source.applied_count() > own_frontier.count();
        if source.protocol.is_some() && source.applied_count() >= position_min && is_ahead {
            self.nodes[i].sequencer.install_snapshot(&encoded_mark);
            self.nodes[i].saved_mark = snapshot_mark.clone();
            self.step(i, Input::Installed(snapshot_mark));
            self.apply_decisions(i);
        }
    }

    /// The replica with the highest ballot among those that consider themselves leader or coordinator.
    pub(crate) fn leader(&self) -> Option<usize> {
        let is_leader =
            |i: &usize| self.nodes[*i].protocol.is_some() && (self.inspect(*i).is_leader() || self.inspect(*i).is_coordinator());
        (0..self.nodes.len()).filter(is_leader).max_by_key(|&i| self.inspect(i).ballot)
    }

    /// One past the last instance that any replica has decided.
    pub(crate) fn decided_end(&self) -> u64 {
        self.chosen_values.last_key_value().map_or(0, |(&slot, _)| slot + 1)
    }

    /// The replica's reported state.
    pub(crate) fn inspect(&self, i: usize) -> Inspection {
        self.nodes[i].protocol.as_ref().expect("the replica is running").inspect()
    }

    pub(crate) fn note_count(&self, name: &str) -> u64 {
        self.trace_note_counts.get(name).copied().unwrap_or(0)
    }

    /// Whether no messages are in flight and no timers are armed.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.nodes.iter().all(|node| node.timers.is_empty())
    }

    /// Recovers a standalone protocol instance from records and an applied state.
    pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<P::Record>, mark: Mark<P::Order>) -> Result<P, Corrupt> {
        SingleReplica::recover(setup, i, records, mark).map(|replica| replica.protocol)
    }
}

impl<P: TestProtocol> Node<P> {
    fn new(setup: &Setup, i: usize, records: Vec<P::Record>) -> Self {
        Self {
            protocol: None,
            cx: Context::new(Time(0), Rng::new(0), Arc::new(config::<P>(setup, i))),
            timers: BTreeMap::new(),
            disk: ModelDisk::new(records),
            has_instant_sync: true,
            sequencer: Sequencer::new(P::TRAITS.order, &Mark::start(Epoch(0))),
            saved_mark: Mark::start(Epoch(0)),
            snapshot_requests: Vec::new(),
            rejections: Vec::new(),
            granted_reads: Vec::new(),
            rejected_reads: Vec::new(),
        }
    }

    pub(crate) fn applied_count(&self) -> u64 {
        self.sequencer.applied_count()
    }

    fn mark(&self) -> Mark<P::Order> {
        let Mark { frontier, orders } = self.sequencer.mark();
        let decode = |order| P::Order::from_bytes(&order).expect("the encoding round-trips");
        Mark { frontier, orders: orders.into_iter().map(|order| order.map(decode)).collect() }
    }
}

fn round_trip<T: Wire>(value: &T) -> T {
    T::from_bytes(&value.to_bytes()).expect("the encoding round-trips")
}
