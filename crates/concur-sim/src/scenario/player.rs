//! `Player` runs a scenario on the real protocol cores, with links that queue messages and disks that keep records.

use super::parse::{Expectation, MessageFilter, ReplicaSelector, Step};
use bytes::Bytes;
use concur_core::{
    AnyBoot, AnyEffect, AnyInput, AnyProtocol, Batch, BatchId, BootCount, Config, Epoch, Footprint, GroupId, Health, Instance, Mark,
    ModelDisk, Ordering, ReadId, ReconfigEntry, ReplicaId, ReplicaSet, Rng, StartContext, Strategy, Time, Value,
};
use concur_execution::Sequencer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const ELECTION: Duration = Duration::from_millis(400);
const HEARTBEAT: Duration = Duration::from_millis(100);
/// The time allowed for `heal`.
const HEAL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often `elect` wakes its candidate at most.
const ELECTIONS_MAX: usize = 60;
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
    names: BTreeMap<String, Value>,
    /// Each instance that any replica decided, with its value and order.
    decided: BTreeMap<Instance, (Value, Bytes)>,
}

/// One replica's core, its disk, and the effects that it has reported.
struct Node {
    id: ReplicaId,
    config: Arc<Config>,
    core: Option<Box<dyn AnyProtocol>>,
    runs: u64,
    disk: ModelDisk<Bytes, Bytes>,
    is_disk_held: bool,
    decided: BTreeMap<Instance, (Value, Option<Vec<u64>>)>,
    transitions: BTreeSet<&'static str>,
    refused: BTreeSet<BatchId>,
    submitted: BTreeMap<BatchId, Value>,
    reads: u64,
    granted: bool,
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
            heartbeat: HEARTBEAT,
            election: ELECTION,
            window_max: 64,
            message_bytes_max,
            retained_bytes_max: 1 << 20,
        };
        let node = |me: ReplicaId| Node {
            id: me,
            config: Arc::new(config(me)),
            core: None,
            runs: 0,
            disk: ModelDisk::new(Vec::new()),
            is_disk_held: false,
            decided: BTreeMap::new(),
            transitions: BTreeSet::new(),
            refused: BTreeSet::new(),
            submitted: BTreeMap::new(),
            reads: 0,
            granted: false,
        };
        let nodes = voters.iter().map(node).collect();
        let mut player =
            Self { strategy, now: Time(1_000_000_000), nodes, links: BTreeMap::new(), names: BTreeMap::new(), decided: BTreeMap::new() };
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
            Step::Deliver(links) => self.deliver(&links),
            Step::Lose(links) => self.take_messages(&links).map(|taken| assert!(!taken.is_empty())),
            Step::Repeat(links) => {
                for (link, message) in self.take_messages(&links)? {
                    self.links.entry(link).or_default().extend([message.clone(), message]);
                }
                Ok(())
            }
            Step::Talk(target) => self.deliver_until_quiet(self.resolve(target)),
            Step::Elect(target, by) => self.elect(target, self.resolve(by).with(target)),
            Step::Wake(target) => self.wake(target),
            Step::Run(groups, duration) => {
                let groups: Vec<ReplicaSet> = groups.into_iter().map(|target| self.resolve(target)).collect();
                self.run(&groups, self.now + duration)
            }
            Step::Hold(target) => self.node(target).map(|node| node.is_disk_held = true),
            Step::Sync(target) => self.sync(target),
            Step::Crash(target) => self.crash(target),
            Step::Restart(target) => self.restart(target),
            Step::Hint(target, about, up) => self.input(target, AnyInput::Peer(about, if up { Health::Up } else { Health::Down })),
            Step::Want(target, instance) => self.input(target, AnyInput::Wanted(instance)),
            Step::Read(target) => {
                let node = self.node(target)?;
                (node.reads, node.granted) = (node.reads + 1, false);
                let id = ReadId { boot: BootCount(node.runs), number: node.reads };
                self.input(target, AnyInput::Read { id, footprint: Footprint::Everything })
            }
            Step::Heal => self.heal(),
            Step::Expect(expectation) => self.expect(&expectation),
        }
    }

    fn resolve(&self, target: ReplicaSelector) -> ReplicaSet {
        match target {
            ReplicaSelector::All => ReplicaSet::first(self.nodes.len()),
            ReplicaSelector::Listed(set) => set,
        }
    }

    fn node(&mut self, id: ReplicaId) -> Result<&mut Node, String> {
        self.nodes.get_mut(usize::from(id.0)).ok_or_else(|| format!("there is no {id}"))
    }

    fn submit(&mut self, target: ReplicaId, name: String, make: impl FnOnce(BatchId) -> Value) -> Result<(), String> {
        let number = self.names.len() as u64;
        let value = match self.names.get(&name) {
            // The same batch is submitted again, possibly at another replica.
            Some(value) => value.clone(),
            None => make(BatchId { origin: target, boot: BootCount(self.node(target)?.runs), number }),
        };
        self.names.insert(name, value.clone());
        let id = value.id().expect("a submitted value has an id");
        self.node(target)?.refused.remove(&id);
        self.node(target)?.submitted.insert(id, value.clone());
        self.input(target, AnyInput::Submit(value))
    }

    fn input(&mut self, target: ReplicaId, input: AnyInput) -> Result<(), String> {
        let now = self.now;
        let node = self.node(target)?;
        let Some(core) = &mut node.core else { return Err(format!("{target} is down")) };
        let mut effects = Vec::new();
        core.step(now, input, &mut effects);
        self.perform_effects(target, effects)
    }

    /// Performs a core's effects. Its records become durable immediately unless its disk is held.
    fn perform_effects(&mut self, target: ReplicaId, effects: Vec<AnyEffect>) -> Result<(), String> {
        let voters = ReplicaSet::first(self.nodes.len());
        for effect in effects {
            let node = self.node(target)?;
            match effect {
                AnyEffect::Persist(record) => node.disk.persist(record),
                AnyEffect::Send { to, message, after, .. } => node.disk.send(after, to.intersection(voters), message),
                AnyEffect::Solicit { message, after, .. } => node.disk.send(after, voters, message),
                AnyEffect::Decide { run, value, order, dependencies } => {
                    for number in run.first.number..run.first.number + run.count {
                        let instance = Instance { number, ..run.first };
                        let new = (value.clone(), order.clone());
                        let known = self.decided.entry(instance).or_insert_with(|| new.clone());
                        if *known != new {
                            return Err(format!("{target} decided {:?} at {instance}, but {:?} was already decided there", new.0, known.0));
                        }
                        self.node(target)?.decided.insert(instance, (value.clone(), dependencies.clone()));
                    }
                }
                AnyEffect::ReadAt { .. } => node.granted = true,
                AnyEffect::Refuse { id, .. } => {
                    node.refused.insert(id);
                }
                AnyEffect::Note { name, .. } => {
                    node.transitions.insert(name);
                }
                AnyEffect::Dropped { why: error } => return Err(format!("{target} dropped an undecodable message: {error}")),
                AnyEffect::RefuseRead { .. } | AnyEffect::Fetch { .. } => {}
            }
        }
        if !self.node(target)?.is_disk_held {
            self.sync(target)?;
        }
        self.release_messages(target)
    }

    fn sync(&mut self, target: ReplicaId) -> Result<(), String> {
        self.node(target)?.disk.sync();
        self.release_messages(target)
    }

    /// Sends the messages whose records are durable. A replica receives its own messages at once.
    fn release_messages(&mut self, target: ReplicaId) -> Result<(), String> {
        let mut leaving = VecDeque::from(self.node(target)?.disk.take_sendable());
        while let Some((to, message)) = leaving.pop_front() {
            for other in to.iter().filter(|&other| other != target) {
                self.links.entry((target, other)).or_default().push_back(message.clone());
            }
            if to.contains(target) && self.node(target)?.core.is_some() {
                self.input(target, AnyInput::Receive { from: target, message })?;
            }
        }
        Ok(())
    }

    fn describe(&self, message: &Bytes) -> String {
        (self.strategy.describe)(message)
    }

    /// Removes the matching messages from their links.
    fn take_messages(&mut self, links: &MessageFilter) -> Result<Vec<(Link, Bytes)>, String> {
        let (from, to) = (self.resolve(links.from), self.resolve(links.to));
        let describe = self.strategy.describe;
        let matches_kind = |message: &Bytes| links.kind.as_ref().is_none_or(|kind| is_of_kind(&describe(message), kind));
        let mut taken = Vec::new();
        for (&link, queue) in self.links.iter_mut().filter(|((a, b), _)| from.contains(*a) && to.contains(*b)) {
            let mut indexes: Vec<usize> = (0..queue.len()).filter(|&position| matches_kind(&queue[position])).collect();
            if links.last {
                indexes.drain(..indexes.len().saturating_sub(1));
            }
            for position in indexes.into_iter().rev() {
                taken.push((link, queue.remove(position).expect("the index is in the queue")));
            }
        }
        if taken.is_empty() {
            return Err(format!("no such message is in flight; in flight: {}", self.describe_in_flight()));
        }
        taken.reverse();
        Ok(taken)
    }

    fn describe_in_flight(&self) -> String {
        let each = self.links.iter().flat_map(|((from, to), queue)| queue.iter().map(move |message| (from, to, message)));
        let shown: Vec<String> = each.map(|(from, to, message)| format!("{from} > {to} {}", self.describe(message))).collect();
        if shown.is_empty() { "nothing".into() } else { shown.join("; ") }
    }

    fn deliver(&mut self, links: &MessageFilter) -> Result<(), String> {
        for ((from, to), message) in self.take_messages(links)? {
            self.input(to, AnyInput::Receive { from, message })?;
        }
        Ok(())
    }

    fn deliver_until_quiet(&mut self, among: ReplicaSet) -> Result<(), String> {
        for _ in 0..MESSAGES_MAX {
            let is_running = |id: ReplicaId| self.nodes.get(usize::from(id.0)).is_some_and(|node| node.core.is_some());
            let ready = |((from, to), queue): &(&Link, &VecDeque<Bytes>)| {
                among.contains(*from) && among.contains(*to) && is_running(*to) && !queue.is_empty()
            };
            let Some((&(from, to), _)) = self.links.iter().find(ready) else { return Ok(()) };
            let message = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front).expect("the queue is not empty");
            self.input(to, AnyInput::Receive { from, message })?;
        }
        Err("the exchange of messages does not end".into())
    }

    fn is_leader(&self, target: ReplicaId) -> bool {
        self.nodes[usize::from(target.0)].core.as_ref().is_some_and(|core| core.inspect().role == "leader")
    }

    fn elect(&mut self, target: ReplicaId, among: ReplicaSet) -> Result<(), String> {
        for _ in 0..ELECTIONS_MAX {
            self.wake(target)?;
            while !self.is_leader(target) {
                let involves_candidate =
                    |(from, to): &Link| (*from == target || *to == target) && among.contains(*from) && among.contains(*to);
                let Some((&(from, to), _)) = self.links.iter().find(|(link, queue)| involves_candidate(link) && !queue.is_empty()) else {
                    break;
                };
                let message = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front).expect("the queue is not empty");
                self.input(to, AnyInput::Receive { from, message })?;
            }
            if self.is_leader(target) {
                return Ok(());
            }
        }
        Err(format!("{target} was not elected"))
    }

    fn wake_at(&self, target: ReplicaId) -> Option<Time> {
        self.nodes[usize::from(target.0)].core.as_ref()?.wake_at()
    }

    fn wake(&mut self, target: ReplicaId) -> Result<(), String> {
        self.node(target)?;
        let at = self.wake_at(target).ok_or_else(|| format!("{target} has no timer set"))?;
        self.now = self.now.max(at);
        self.input(target, AnyInput::Tick)
    }

    fn run(&mut self, groups: &[ReplicaSet], end: Time) -> Result<(), String> {
        groups.iter().try_for_each(|&group| self.deliver_until_quiet(group))?;
        let all = groups.iter().fold(ReplicaSet::EMPTY, |all, &group| all.union(group));
        loop {
            let next = all.iter().filter_map(|id| self.wake_at(id).map(|at| (at, id))).min();
            let Some((at, target)) = next.filter(|(at, _)| *at <= end) else { break };
            self.now = self.now.max(at);
            self.input(target, AnyInput::Tick)?;
            groups.iter().filter(|group| group.contains(target)).try_for_each(|&group| self.deliver_until_quiet(group))?;
        }
        self.now = self.now.max(end);
        Ok(())
    }

    fn crash(&mut self, target: ReplicaId) -> Result<(), String> {
        let node = self.node(target)?;
        if node.core.take().is_none() {
            return Err(format!("{target} is down already"));
        }
        node.disk.crash(0);
        // The clients of its submissions are gone.
        node.submitted.clear();
        node.is_disk_held = false;
        Ok(())
    }

    fn restart(&mut self, target: ReplicaId) -> Result<(), String> {
        let (strategy, now) = (self.strategy, self.now);
        let node = self.node(target)?;
        if node.core.is_some() {
            return Err(format!("{target} is already running"));
        }
        node.runs += 1;
        let boot = AnyBoot {
            records: node.disk.durable.clone(),
            mark: initial_mark(),
            first: None,
            fresh: node.runs == 1,
            boot: BootCount(node.runs),
        };
        let start = StartContext { now, rng: Rng::new(u64::from(target.0) << 32 | node.runs), config: Arc::clone(&node.config) };
        let mut effects = Vec::new();
        let core = (strategy.recover)(boot, start, &mut effects).map_err(|corrupt| format!("{target}: {corrupt}"))?;
        node.core = Some(core);
        self.perform_effects(target, effects)
    }

    fn heal(&mut self) -> Result<(), String> {
        let all = ReplicaSet::first(self.nodes.len());
        for id in all.iter() {
            self.node(id)?.is_disk_held = false;
            self.sync(id)?;
            if self.node(id)?.core.is_none() {
                self.restart(id)?;
            }
        }
        let end = self.now + HEAL_TIMEOUT;
        while self.now < end {
            self.run(&[all], self.now + HEARTBEAT)?;
            let instances: Vec<Instance> = self.decided.keys().copied().collect();
            let settled = |node: &Node| {
                let done = |id: &BatchId| node.refused.contains(id) || node.decided.values().any(|(value, _)| value.id() == Some(*id));
                instances.iter().all(|instance| node.decided.contains_key(instance)) && node.submitted.keys().all(done)
            };
            if self.nodes.iter().all(settled) {
                return Ok(());
            }
            // Request the instances that block execution.
            for id in all.iter() {
                let is_missing = |instance: &&Instance| !self.nodes[usize::from(id.0)].decided.contains_key(instance);
                let Some(&instance) = instances.iter().find(is_missing) else { continue };
                self.input(id, AnyInput::Wanted(instance))?;
            }
        }
        Err("some replicas have not decided every instance and submission".into())
    }

    fn name_of(&self, value: &Value) -> String {
        let named = self.names.iter().find(|(_, known)| *known == value).map(|(name, _)| name.clone());
        named.unwrap_or_else(|| if value.is_noop() { "noop".into() } else { format!("{value:?}") })
    }

    fn expect(&self, expectation: &Expectation) -> Result<(), String> {
        match expectation {
            Expectation::Decided(target, names) => self.check_each(*target, |node| {
                let decided: BTreeSet<String> = node.decided_values().map(|value| self.name_of(value)).collect();
                let wanted: BTreeSet<String> = names.iter().cloned().collect();
                (decided == wanted).then_some(()).ok_or_else(|| format!("has decided {decided:?}"))
            }),
            Expectation::DecidedAt(target, name, instance) => self.check_each(*target, |node| {
                let found = node.decided.get(instance).map_or("nothing".to_owned(), |(value, _)| self.name_of(value));
                (found == *name).then_some(()).ok_or_else(|| format!("has decided {found} there"))
            }),
            Expectation::Role(target, role) => self.check_each(*target, |node| {
                let matches_kind = node.core.as_ref().map_or("down", |core| core.inspect().role);
                (matches_kind == role).then_some(()).ok_or_else(|| format!("is {matches_kind}"))
            }),
            Expectation::Transition(target, note, expected) => self.check_each(*target, |node| {
                if !self.strategy.traits.transitions.contains(&note.as_str()) {
                    return Err(format!("`{note}` is not a transition of this strategy"));
                }
                let has = node.transitions.contains(note.as_str());
                (has == *expected).then_some(()).ok_or_else(|| format!("has made the transitions {:?}", node.transitions))
            }),
            Expectation::Refused(target, name) => self.check_each(*target, |node| {
                let id = self.names.get(name).and_then(Value::id).ok_or_else(|| format!("has no batch named {name}"))?;
                node.refused.contains(&id).then_some(()).ok_or_else(|| "has not rejected it".into())
            }),
            Expectation::Granted(target, wanted) => self.check_each(*target, |node| {
                (node.granted == *wanted).then_some(()).ok_or_else(|| format!("has granted = {}", node.granted))
            }),
            Expectation::InFlight(links, wanted) => {
                let (from, to) = (self.resolve(links.from), self.resolve(links.to));
                let matches_kind = |message: &Bytes| links.kind.as_ref().is_none_or(|kind| is_of_kind(&self.describe(message), kind));
                let matching_links = self.links.iter().filter(|((a, b), _)| from.contains(*a) && to.contains(*b));
                let is_in_flight = matching_links.flat_map(|(_, queue)| queue).any(matches_kind);
                (is_in_flight == *wanted).then_some(()).ok_or_else(|| format!("in flight: {}", self.describe_in_flight()))
            }
            Expectation::Before(first, second) => self.check_each(ReplicaSelector::All, |node| {
                let order = node.apply_order(self.strategy.traits.order);
                let position = |name: &str| order.iter().position(|value| self.name_of(value) == name);
                match (position(first), position(second)) {
                    (Some(a), Some(b)) if a > b => Err(format!("applies {second} before {first}")),
                    _ => Ok(()),
                }
            }),
        }
    }

    fn check_each(&self, target: ReplicaSelector, expectation: impl Fn(&Node) -> Result<(), String>) -> Result<(), String> {
        for id in self.resolve(target).iter() {
            let node = self.nodes.get(usize::from(id.0)).ok_or_else(|| format!("there is no {id}"))?;
            expectation(node).map_err(|error| format!("{} {error}", node.id))?;
        }
        Ok(())
    }
}

impl Node {
    fn decided_values(&self) -> impl Iterator<Item = &Value> {
        self.decided.values().map(|(value, _)| value).filter(|value| !value.is_noop())
    }

    /// The values decided here, in apply order, as far as they can be applied.
    fn apply_order(&self, ordering: Ordering) -> Vec<Value> {
        let mut sequencer = Sequencer::new(ordering, &initial_mark());
        for (&instance, (value, dependencies)) in &self.decided {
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
fn is_of_kind(description: &str, kind: &str) -> bool {
    description.strip_prefix(kind).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '(', '{']))
}
