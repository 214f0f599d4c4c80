//! `Player` runs a scenario on the real protocol cores, with links that queue messages and disks that keep records.

use super::parser::{Expectation, MessageFilter, ReplicaSelector, Step};
use bytes::Bytes;
use concur_base::{
    AnyBoot, AnyEffect, AnyInput, AnyProtocol, Batch, BatchId, BootCount, Config, Epoch, Footprint, GroupId, Health, Instance, Mark,
    ModelDisk, Ordering, ReadId, ReconfigEntry, ReplicaId, ReplicaSet, Rng, StartContext, Strategy, Time, Value,
};
use concur_execution::Sequencer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// The time allowed for `heal`.
const HEAL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often `elect` wakes its candidate at most.
const ELECTION_ATTEMPTS_MAX: usize = 60;
/// An exchange of more messages than this is considered endless.
const MESSAGES_MAX: usize = 100_000;

/// A sender and a receiver.
type Link = (ReplicaId, ReplicaId);

/// All replicas, and all messages in flight.
pub(super) struct Player {
    strategy: Strategy,
    now: Time,
    nodes: Vec<Node>,
    /// The messages in flight on each link, oldest first.
    links: BTreeMap<Link, VecDeque<Bytes>>,
    /// The sender, recipients and kind of the recent messages, in order of first use, with their counts.
    sent_counts: Vec<(String, usize)>,
    values_by_name: BTreeMap<String, Value>,
    /// Each instance that any replica decided, with its value and order.
    decisions: BTreeMap<Instance, (Value, Bytes)>,
}

/// One replica's core, its disk, and the effects that it has reported.
struct Node {
    id: ReplicaId,
    config: Arc<Config>,
    core: Option<Box<dyn AnyProtocol>>,
    boot_count: u64,
    disk: ModelDisk<Bytes, Bytes>,
    is_sync_paused: bool,
    decisions: BTreeMap<Instance, (Value, Option<Vec<u64>>)>,
    transitions: BTreeSet<&'static str>,
    rejected_batches: BTreeSet<BatchId>,
    submitted_values: BTreeMap<BatchId, Value>,
    read_count: u64,
    is_read_granted: bool,
}

impl Player {
    pub(super) fn new(strategy: Strategy, count: usize, message_bytes_max: usize) -> Result<Self, String> {
        if !(1..=9).contains(&count) {
            return Err("a scenario must have 1 to 9 replicas".into());
        }
        let voters = ReplicaSet::first(count);
        let config = |me: ReplicaId| Config {
            group: GroupId(0),
            epoch: Epoch(0),
            me,
            quorums: (strategy.quorums)(voters),
            heartbeat: HEARTBEAT_INTERVAL,
            election: ELECTION_TIMEOUT,
            window_max: 64,
            message_bytes_max,
            retained_bytes_max: 1 << 20,
        };
        let node = |me: ReplicaId| Node {
            id: me,
            config: Arc::new(config(me)),
            core: None,
            boot_count: 0,
            disk: ModelDisk::new(Vec::new()),
            is_sync_paused: false,
            decisions: BTreeMap::new(),
            transitions: BTreeSet::new(),
            rejected_batches: BTreeSet::new(),
            submitted_values: BTreeMap::new(),
            read_count: 0,
            is_read_granted: false,
        };
        let nodes = voters.iter().map(node).collect();
        let mut player = Self {
            strategy,
            now: Time(1_000_000_000),
            nodes,
            links: BTreeMap::new(),
            sent_counts: Vec::new(),
            values_by_name: BTreeMap::new(),
            decisions: BTreeMap::new(),
        };
        for id in voters.iter() {
            player.restart(id)?;
        }
        Ok(player)
    }

    pub(super) fn run_step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Strategy(_) | Step::MessageBytes(_) | Step::Replicas(_) => {
                Err("this setting must come once, before all other steps".into())
            }
            Step::Submit(target, name, keys) => {
                let mut footprint = if keys.is_empty() { Footprint::Everything } else { Footprint::NOTHING };
                keys.into_iter().for_each(|key| footprint.join(Footprint::write(Bytes::from(key))));
                self.submit(target, name, |id| Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::new() }))
            }
            Step::Seal(target, name) => self.submit(target, name, |id| Value::Seal(ReconfigEntry { id, body: Bytes::new() })),
            Step::Deliver(filter) => self.deliver(&filter),
            Step::Lose(filter) => self.take_messages(&filter).map(|messages| assert!(!messages.is_empty())),
            Step::Repeat(filter) => {
                for (link, message) in self.take_messages(&filter)? {
                    self.links.entry(link).or_default().extend([message.clone(), message]);
                }
                Ok(())
            }
            Step::Talk(target) => self.deliver_until_empty(self.resolve_selector(target)),
            Step::Elect(target, voters) => self.elect(target, self.resolve_selector(voters).with(target)),
            Step::Wake(target) => self.fire_timer(target),
            Step::Run(sides, duration) => {
                let sides: Vec<ReplicaSet> = sides.into_iter().map(|target| self.resolve_selector(target)).collect();
                self.run(&sides, self.now + duration)
            }
            Step::Hold(target) => self.node(target).map(|node| node.is_sync_paused = true),
            Step::Sync(target) => self.sync(target),
            Step::Crash(target) => self.crash(target),
            Step::Restart(target) => self.restart(target),
            Step::Hint(target, peer, is_up) => self.step_core(target, AnyInput::Peer(peer, if is_up { Health::Up } else { Health::Down })),
            Step::Want(target, instance) => self.step_core(target, AnyInput::Wanted(instance)),
            Step::Read(target) => {
                let node = self.node(target)?;
                (node.read_count, node.is_read_granted) = (node.read_count + 1, false);
                let id = ReadId { boot: BootCount(node.boot_count), number: node.read_count };
                self.step_core(target, AnyInput::Read { id, footprint: Footprint::Everything })
            }
            Step::Heal => self.heal(),
            Step::Expect(expectation) => self.check_expectation(&expectation),
        }
    }

    fn resolve_selector(&self, selector: ReplicaSelector) -> ReplicaSet {
        match selector {
            ReplicaSelector::All => ReplicaSet::first(self.nodes.len()),
            ReplicaSelector::Listed(set) => set,
        }
    }

    fn node(&mut self, id: ReplicaId) -> Result<&mut Node, String> {
        self.nodes.get_mut(usize::from(id.0)).ok_or_else(|| format!("there is no replica {id}"))
    }

    fn submit(&mut self, replica: ReplicaId, name: String, make_value: impl FnOnce(BatchId) -> Value) -> Result<(), String> {
        let number = self.values_by_name.len() as u64;
        let value = match self.values_by_name.get(&name) {
            // The same batch is submitted again, possibly at another replica.
            Some(value) => value.clone(),
            None => make_value(BatchId { origin: replica, boot: BootCount(self.node(replica)?.boot_count), number }),
        };
        self.values_by_name.insert(name, value.clone());
        let id = value.id().expect("a submitted value has an id");
        self.node(replica)?.rejected_batches.remove(&id);
        self.node(replica)?.submitted_values.insert(id, value.clone());
        self.step_core(replica, AnyInput::Submit(value))
    }

    fn step_core(&mut self, replica: ReplicaId, input: AnyInput) -> Result<(), String> {
        let now = self.now;
        let node = self.node(replica)?;
        let Some(core) = &mut node.core else { return Err(format!("{replica} is down")) };
        let mut effects = Vec::new();
        core.step(now, input, &mut effects);
        self.perform_effects(replica, effects)
    }

    /// Performs a core's effects. Its records become durable immediately unless its syncs are paused.
    fn perform_effects(&mut self, replica: ReplicaId, effects: Vec<AnyEffect>) -> Result<(), String> {
        let voters = ReplicaSet::first(self.nodes.len());
        for effect in effects {
            let node = self.node(replica)?;
            match effect {
                AnyEffect::Persist(record) => node.disk.persist(record),
                AnyEffect::Send { to, message, after, .. } => node.disk.send(after, to.intersection(voters), message),
                AnyEffect::Solicit { message, after, .. } => node.disk.send(after, voters, message),
                AnyEffect::Decide { run, value, order, dependencies } => {
                    for number in run.first.number..run.first.number + run.count {
                        let instance = Instance { number, ..run.first };
                        let decision = (value.clone(), order.clone());
                        let known_decision = self.decisions.entry(instance).or_insert_with(|| decision.clone());
                        if *known_decision != decision {
                            return Err(format!(
                                "{replica} decided {:?} at {instance}, but {:?} was already decided there",
                                decision.0, known_decision.0
                            ));
                        }
                        self.node(replica)?.decisions.insert(instance, (value.clone(), dependencies.clone()));
                    }
                }
                AnyEffect::ReadAt { .. } => node.is_read_granted = true,
                AnyEffect::Refuse { id, .. } => {
                    node.rejected_batches.insert(id);
                }
                AnyEffect::Note { name, .. } => {
                    node.transitions.insert(name);
                }
                AnyEffect::Dropped { why: error } => return Err(format!("{replica} dropped an undecodable message: {error}")),
                AnyEffect::RefuseRead { .. } | AnyEffect::Fetch { .. } => {}
            }
        }
        if !self.node(replica)?.is_sync_paused {
            self.sync(replica)?;
        }
        self.release_messages(replica)
    }

    fn sync(&mut self, replica: ReplicaId) -> Result<(), String> {
        self.node(replica)?.disk.sync();
        self.release_messages(replica)
    }

    /// Sends the messages whose records are durable. A replica receives its own messages at once.
    fn release_messages(&mut self, replica: ReplicaId) -> Result<(), String> {
        let mut sendable = VecDeque::from(self.node(replica)?.disk.take_sendable());
        while let Some((to, message)) = sendable.pop_front() {
            self.count_sent(replica, to.without(replica), &message);
            for other in to.iter().filter(|&other| other != replica) {
                self.links.entry((replica, other)).or_default().push_back(message.clone());
            }
            if to.contains(replica) && self.node(replica)?.core.is_some() {
                self.step_core(replica, AnyInput::Receive { from: replica, message })?;
            }
        }
        Ok(())
    }

    fn count_sent(&mut self, from: ReplicaId, to: ReplicaSet, message: &Bytes) {
        let recipients: String = to.iter().map(|id| id.0.to_string()).collect();
        let label = format!("{}>{recipients} {}", from.0, kind_of(&self.describe(message)));
        match self.sent_counts.iter_mut().find(|(known_label, _)| *known_label == label) {
            Some((_, count)) => *count += 1,
            None => self.sent_counts.extend((!to.is_empty()).then_some((label, 1))),
        }
    }

    /// Summarises the messages sent since the last call.
    pub(super) fn take_sent_messages(&mut self) -> Vec<String> {
        self.sent_counts.drain(..).map(|(label, count)| if count == 1 { label } else { format!("{label}*{count}") }).collect()
    }

    fn describe(&self, message: &Bytes) -> String {
        (self.strategy.describe)(message)
    }

    /// Removes the matching messages from their links.
    fn take_messages(&mut self, filter: &MessageFilter) -> Result<Vec<(Link, Bytes)>, String> {
        let (from, to) = (self.resolve_selector(filter.from), self.resolve_selector(filter.to));
        let describe = self.strategy.describe;
        let matches_kind = |message: &Bytes| filter.kind.as_ref().is_none_or(|kind| kind_of(&describe(message)) == kind);
        let mut messages = Vec::new();
        for (&link, queue) in self.links.iter_mut().filter(|((a, b), _)| from.contains(*a) && to.contains(*b)) {
            let mut indexes: Vec<usize> = (0..queue.len()).filter(|&position| matches_kind(&queue[position])).collect();
            if filter.last {
                indexes.drain(..indexes.len().saturating_sub(1));
            }
            for position in indexes.into_iter().rev() {
                messages.push((link, queue.remove(position).expect("the index is in the queue")));
            }
        }
        if messages.is_empty() {
            return Err(format!("no such message is in flight; in flight: {}", self.describe_in_flight()));
        }
        messages.reverse();
        Ok(messages)
    }

    fn describe_in_flight(&self) -> String {
        let messages = self.links.iter().flat_map(|((from, to), queue)| queue.iter().map(move |message| (from, to, message)));
        let descriptions: Vec<String> = messages.map(|(from, to, message)| format!("{from} > {to} {}", self.describe(message))).collect();
        if descriptions.is_empty() { "nothing".into() } else { descriptions.join("; ") }
    }

    fn deliver(&mut self, filter: &MessageFilter) -> Result<(), String> {
        for ((from, to), message) in self.take_messages(filter)? {
            self.step_core(to, AnyInput::Receive { from, message })?;
        }
        Ok(())
    }

    fn deliver_until_empty(&mut self, replicas: ReplicaSet) -> Result<(), String> {
        for _ in 0..MESSAGES_MAX {
            let is_running = |id: ReplicaId| self.nodes.get(usize::from(id.0)).is_some_and(|node| node.core.is_some());
            let is_deliverable = |((from, to), queue): &(&Link, &VecDeque<Bytes>)| {
                replicas.contains(*from) && replicas.contains(*to) && is_running(*to) && !queue.is_empty()
            };
            let Some((&(from, to), _)) = self.links.iter().find(is_deliverable) else { return Ok(()) };
            let message = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front).expect("the queue is not empty");
            self.step_core(to, AnyInput::Receive { from, message })?;
        }
        Err("the exchange of messages does not end".into())
    }

    fn is_leader(&self, replica: ReplicaId) -> bool {
        self.nodes[usize::from(replica.0)].core.as_ref().is_some_and(|core| core.inspect().is_leader())
    }

    fn elect(&mut self, replica: ReplicaId, replicas: ReplicaSet) -> Result<(), String> {
        for _ in 0..ELECTION_ATTEMPTS_MAX {
            self.fire_timer(replica)?;
            while !self.is_leader(replica) {
                let involves_candidate =
                    |(from, to): &Link| (*from == replica || *to == replica) && replicas.contains(*from) && replicas.contains(*to);
                let Some((&(from, to), _)) = self.links.iter().find(|(link, queue)| involves_candidate(link) && !queue.is_empty()) else {
                    break;
                };
                let message = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front).expect("the queue is not empty");
                self.step_core(to, AnyInput::Receive { from, message })?;
            }
            if self.is_leader(replica) {
                return Ok(());
            }
        }
        Err(format!("{replica} was not elected"))
    }

    fn wake_at(&self, replica: ReplicaId) -> Option<Time> {
        self.nodes[usize::from(replica.0)].core.as_ref()?.wake_at()
    }

    fn fire_timer(&mut self, replica: ReplicaId) -> Result<(), String> {
        self.node(replica)?;
        let at = self.wake_at(replica).ok_or_else(|| format!("{replica} has no timer set"))?;
        self.now = self.now.max(at);
        self.step_core(replica, AnyInput::Tick)
    }

    fn run(&mut self, sides: &[ReplicaSet], deadline: Time) -> Result<(), String> {
        sides.iter().try_for_each(|&side| self.deliver_until_empty(side))?;
        let all = sides.iter().fold(ReplicaSet::EMPTY, |all, &side| all.union(side));
        loop {
            let next = all.iter().filter_map(|id| self.wake_at(id).map(|at| (at, id))).min();
            let Some((at, replica)) = next.filter(|(at, _)| *at <= deadline) else { break };
            self.now = self.now.max(at);
            self.step_core(replica, AnyInput::Tick)?;
            sides.iter().filter(|side| side.contains(replica)).try_for_each(|&side| self.deliver_until_empty(side))?;
        }
        self.now = self.now.max(deadline);
        Ok(())
    }

    fn crash(&mut self, replica: ReplicaId) -> Result<(), String> {
        let node = self.node(replica)?;
        if node.core.take().is_none() {
            return Err(format!("{replica} is down already"));
        }
        node.disk.crash(0);
        // The clients of its submissions are gone.
        node.submitted_values.clear();
        node.is_sync_paused = false;
        Ok(())
    }

    fn restart(&mut self, replica: ReplicaId) -> Result<(), String> {
        let (strategy, now) = (self.strategy, self.now);
        let node = self.node(replica)?;
        if node.core.is_some() {
            return Err(format!("{replica} is already running"));
        }
        node.boot_count += 1;
        let boot = AnyBoot {
            records: node.disk.durable.clone(),
            mark: initial_mark(),
            first: None,
            fresh: node.boot_count == 1,
            boot: BootCount(node.boot_count),
        };
        let start = StartContext { now, rng: Rng::new(u64::from(replica.0) << 32 | node.boot_count), config: Arc::clone(&node.config) };
        let mut effects = Vec::new();
        let core = (strategy.recover)(boot, start, &mut effects).map_err(|corrupt| format!("{replica}: {corrupt}"))?;
        node.core = Some(core);
        self.perform_effects(replica, effects)
    }

    fn heal(&mut self) -> Result<(), String> {
        let all = ReplicaSet::first(self.nodes.len());
        for id in all.iter() {
            self.node(id)?.is_sync_paused = false;
            self.sync(id)?;
            if self.node(id)?.core.is_none() {
                self.restart(id)?;
            }
        }
        let deadline = self.now + HEAL_TIMEOUT;
        while self.now < deadline {
            self.run(&[all], self.now + HEARTBEAT_INTERVAL)?;
            let instances: Vec<Instance> = self.decisions.keys().copied().collect();
            let has_decided_all = |node: &Node| {
                let is_resolved =
                    |id: &BatchId| node.rejected_batches.contains(id) || node.decisions.values().any(|(value, _)| value.id() == Some(*id));
                instances.iter().all(|instance| node.decisions.contains_key(instance)) && node.submitted_values.keys().all(is_resolved)
            };
            if self.nodes.iter().all(has_decided_all) {
                return Ok(());
            }
            // Request the instances that block execution.
            for id in all.iter() {
                let is_missing = |instance: &&Instance| !self.nodes[usize::from(id.0)].decisions.contains_key(instance);
                let Some(&instance) = instances.iter().find(is_missing) else { continue };
                self.step_core(id, AnyInput::Wanted(instance))?;
            }
        }
        Err("some replicas have not decided every instance and submission".into())
    }

    fn name_of(&self, value: &Value) -> String {
        let named = self.values_by_name.iter().find(|(_, known_value)| *known_value == value).map(|(name, _)| name.clone());
        named.unwrap_or_else(|| if value.is_noop() { "noop".into() } else { format!("{value:?}") })
    }

    fn check_expectation(&self, expectation: &Expectation) -> Result<(), String> {
        match expectation {
            Expectation::Decided(selector, names) => self.check_each(*selector, |node| {
                let decided: BTreeSet<String> = node.decided_values().map(|value| self.name_of(value)).collect();
                let expected_value: BTreeSet<String> = names.iter().cloned().collect();
                (decided == expected_value).then_some(()).ok_or_else(|| format!("has decided {decided:?}"))
            }),
            Expectation::DecidedAt(selector, name, instance) => self.check_each(*selector, |node| {
                let actual = node.decisions.get(instance).map_or("nothing".to_owned(), |(value, _)| self.name_of(value));
                (actual == *name).then_some(()).ok_or_else(|| format!("has decided {actual} there"))
            }),
            Expectation::Role(selector, role) => self.check_each(*selector, |node| {
                let actual_role = node.core.as_ref().map_or("down", |core| core.inspect().role);
                (actual_role == role).then_some(()).ok_or_else(|| format!("is {actual_role}"))
            }),
            Expectation::Transition(selector, transition, is_expected) => self.check_each(*selector, |node| {
                if !self.strategy.traits.transitions.contains(&transition.as_str()) {
                    return Err(format!("`{transition}` is not a transition of this strategy"));
                }
                let has_transition = node.transitions.contains(transition.as_str());
                (has_transition == *is_expected).then_some(()).ok_or_else(|| format!("has made the transitions {:?}", node.transitions))
            }),
            Expectation::Rejected(selector, name) => self.check_each(*selector, |node| {
                let id = self.values_by_name.get(name).and_then(Value::id).ok_or_else(|| format!("has no batch named {name}"))?;
                node.rejected_batches.contains(&id).then_some(()).ok_or_else(|| "has not rejected it".into())
            }),
            Expectation::ReadIndexGranted(selector, expected_value) => self.check_each(*selector, |node| {
                (node.is_read_granted == *expected_value).then_some(()).ok_or_else(|| format!("has a read index: {}", node.is_read_granted))
            }),
            Expectation::InFlight(filter, expected_value) => {
                let (from, to) = (self.resolve_selector(filter.from), self.resolve_selector(filter.to));
                let matches_kind = |message: &Bytes| filter.kind.as_ref().is_none_or(|kind| kind_of(&self.describe(message)) == kind);
                let matching_links = self.links.iter().filter(|((a, b), _)| from.contains(*a) && to.contains(*b));
                let is_in_flight = matching_links.flat_map(|(_, queue)| queue).any(matches_kind);
                (is_in_flight == *expected_value).then_some(()).ok_or_else(|| format!("in flight: {}", self.describe_in_flight()))
            }
            Expectation::AppliedBefore(first, second) => self.check_each(ReplicaSelector::All, |node| {
                let order = node.apply_order(self.strategy.traits.order);
                let position = |name: &str| order.iter().position(|value| self.name_of(value) == name);
                match (position(first), position(second)) {
                    (Some(a), Some(b)) if a > b => Err(format!("applies {second} before {first}")),
                    _ => Ok(()),
                }
            }),
        }
    }

    fn check_each(&self, selector: ReplicaSelector, check: impl Fn(&Node) -> Result<(), String>) -> Result<(), String> {
        for id in self.resolve_selector(selector).iter() {
            let node = self.nodes.get(usize::from(id.0)).ok_or_else(|| format!("there is no replica {id}"))?;
            check(node).map_err(|error| format!("{} {error}", node.id))?;
        }
        Ok(())
    }
}

impl Node {
    fn decided_values(&self) -> impl Iterator<Item = &Value> {
        self.decisions.values().map(|(value, _)| value).filter(|value| !value.is_noop())
    }

    /// The values decided here, in apply order, as far as they can be applied.
    fn apply_order(&self, ordering: Ordering) -> Vec<Value> {
        let mut sequencer = Sequencer::new(ordering, &initial_mark());
        for (&instance, (value, dependencies)) in &self.decisions {
            sequencer.add_decision(instance.into(), value.clone(), Bytes::new(), dependencies.clone());
        }
        std::iter::from_fn(|| sequencer.pop()).map(|next| next.value).collect()
    }
}

/// The mark of a replica that has applied nothing.
fn initial_mark() -> Mark<Bytes> {
    Mark::start(Epoch(0))
}

/// A message's kind is the first word of its description.
fn kind_of(description: &str) -> &str {
    description.split([' ', '(', '{']).next().unwrap_or_default()
}
