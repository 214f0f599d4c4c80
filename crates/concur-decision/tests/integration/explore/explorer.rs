//! Exhaustive search over the schedules of a small cluster: a few voters and two or three commands; messages reordered or lost; timers at
//! any time; crashes between any two effects; and restarts from the durable records.
//!
//! A state consists of the voters' cores, their durable records, the undelivered messages, and the observed decisions. Records are durable
//! at the end of each step, unless the replica crashes within it. In that case any prefix of them is durable, and the messages that waited
//! only for that prefix may have been sent. A message that is never delivered counts as lost. A replica's messages to itself arrive either
//! immediately or in any order, like the others. Time does not advance, and any armed timer may fire a limited number of times. If a
//! protocol reads the clock, each replica's clock shows when its last timer was due.
//!
//! Every state is checked: no replica in any run decides differently, in value or order; of two conflicting decided commands in a graph, at
//! least one depends on the other; and all of the protocol's assertions hold.
//!
//! The limits are chosen so that the search terminates, and a truncated search is reported. Random walks cover larger cases. Cases whose
//! disks drop one kind of record confirm that the search detects bugs.

use bytes::Bytes;
use concur_core::{
    Batch, BatchId, Boot, BootCount, Config, Context, Effect, Epoch, Footprint, GroupId, Input, Instance, Mark, Order, Protocol,
    ReconfigEntry, ReplicaId, ReplicaSet, Rng, Ticket, Time, Value,
};
use std::cell::OnceCell;
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The events that may occur in a search, and their limits.
#[derive(Debug)]
pub(crate) struct Case<P: Protocol> {
    pub(crate) voters: usize,
    /// Rivals: values that were proposed earlier and whose messages were all lost, so that only their proposer knows them.
    pub(crate) rivals: Vec<(ReplicaId, Value)>,
    /// The values to submit, each with its proposer.
    pub(crate) submits: Vec<(ReplicaId, Value)>,
    /// The maximum total number of crashes.
    pub(crate) crashes: u8,
    /// The replicas that may crash.
    pub(crate) crashable: ReplicaSet,
    /// Pairs that cannot reach each other.
    pub(crate) cut_links: Vec<(u8, u8)>,
    /// How many times timers may fire at each replica; never at unlisted replicas.
    pub(crate) timers: Vec<u8>,
    /// Whether a replica's messages to itself arrive immediately.
    pub(crate) own_messages_first: bool,
    /// The initial leader, for protocols that have one.
    pub(crate) first_leader: Option<ReplicaId>,
    /// Whether the protocol reads the clock.
    pub(crate) uses_clock: bool,
    /// Selects the messages that the search omits because they only propagate decisions.
    pub(crate) is_irrelevant: fn(&P::Message) -> bool,
    /// Selects the records that the disks lose.
    pub(crate) is_lost: fn(&P::Record) -> bool,
}

impl<P: Protocol> Default for Case<P> {
    fn default() -> Self {
        Self {
            voters: 3,
            rivals: Vec::new(),
            submits: Vec::new(),
            crashes: 0,
            crashable: ReplicaSet(u64::MAX),
            cut_links: Vec::new(),
            timers: Vec::new(),
            own_messages_first: true,
            first_leader: None,
            uses_clock: false,
            is_irrelevant: |_| false,
            is_lost: |_| false,
        }
    }
}

impl<P: Protocol> Case<P> {
    /// Visits as many states as the budget allows. Returns true if the search was complete.
    pub(crate) fn check(self, name: &str) -> bool {
        self.check_within(name, state_budget())
    }

    /// Visits at most `states_max` states. Returns true if the search was complete.
    pub(crate) fn check_within(self, name: &str, states_max: usize) -> bool {
        !self.search(name, states_max).is_truncated
    }

    /// Visits every state, and checks their number against `docs/exhaustive-search.md`.
    pub(crate) fn check_exhaustively(self, protocol: &str, name: &str) {
        let states = self.search(&format!("{protocol}: {name}"), usize::MAX).visited.len();
        let row = format!("| {protocol} | {name} | {states} |");
        let is_documented = include_str!("../../../../../docs/exhaustive-search.md").lines().any(|line| line == row);
        assert!(is_documented, "docs/exhaustive-search.md should contain: {row}");
    }

    fn search(self, name: &str, states_max: usize) -> Explorer<P> {
        let mut explorer = Explorer::new(self, states_max);
        let start = explorer.start();
        explorer.explore(&start);
        let end = if explorer.is_truncated { "truncated" } else { "complete" };
        println!("{name}: {} states, {end}, {} commands seen decided", explorer.visited.len(), explorer.decided_commands);
        assert!(explorer.decided_commands > 0);
        explorer
    }

    /// Runs `walks` random schedules.
    pub(crate) fn walk(self, name: &str, walks: usize) {
        let mut explorer = Explorer::new(self, 0);
        let steps: usize = (0..walks).map(|seed| explorer.walk(seed as u64, 200)).sum();
        println!("{name}: {walks} walks of {} steps on average, {} commands seen decided", steps / walks, explorer.decided_commands);
    }
}

struct Explorer<P: Protocol> {
    case: Case<P>,
    states_max: usize,
    /// An arbitrary record, persisted to advance a new context's ticket counter.
    sample_record: Option<P::Record>,
    visited: HashSet<u64>,
    decided_commands: u64,
    path: Vec<Action<P>>,
    is_truncated: bool,
}

#[derive(Clone)]
struct State<P: Protocol> {
    nodes: Vec<Rc<Node<P>>>,
    in_flight: Vec<Rc<InFlightMessage<P>>>,
    submitted: u8,
    crashes: u8,
    timers: Vec<u8>,
    decided: Rc<BTreeMap<Instance, (Value, P::Order)>>,
}

#[derive(Clone)]
struct Node<P: Protocol> {
    core: Option<P>,
    /// The number of times that the replica has started.
    boots: u64,
    /// The number of records persisted in this run.
    persisted: u64,
    durable: Vec<P::Record>,
    armed: BTreeMap<P::Timer, Time>,
    clock: Time,
    hash: OnceCell<u64>,
}

struct InFlightMessage<P: Protocol> {
    from: ReplicaId,
    to: ReplicaId,
    message: P::Message,
    hash: u64,
}

enum Action<P: Protocol> {
    Submit(usize),
    Deliver(Rc<InFlightMessage<P>>),
    Fire(ReplicaId, P::Timer),
    Crash(ReplicaId),
    Restart(ReplicaId),
    /// The replica crashed within the previous step, with this many of that step's records durable.
    CrashInside(ReplicaId, usize),
}

/// A fast multiply-and-mix hasher, good enough to distinguish millions of states.
#[derive(Default)]
struct StateHasher(u64);

impl Hasher for StateHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }
    fn write_u8(&mut self, n: u8) {
        self.write_u64(u64::from(n));
    }
    fn write_u32(&mut self, n: u32) {
        self.write_u64(u64::from(n));
    }
    fn write_u64(&mut self, n: u64) {
        let wide = u128::from(self.0 ^ n ^ 0x9e37_79b9_7f4a_7c15) * 0xda94_2042_e4dd_58b5;
        self.0 = (wide as u64).rotate_left(23) ^ (wide >> 64) as u64;
    }
    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }
    fn finish(&self) -> u64 {
        Rng::new(self.0).next_u64()
    }
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = StateHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

impl<P: Protocol> Explorer<P> {
    fn new(case: Case<P>, states_max: usize) -> Self {
        Self { case, states_max, sample_record: None, visited: HashSet::new(), decided_commands: 0, path: Vec::new(), is_truncated: false }
    }

    fn start(&mut self) -> State<P> {
        let voters = self.case.voters;
        let nodes = (0..voters).map(|_| Rc::new(Node::dead(Vec::new(), 0))).collect();
        let mut timers = self.case.timers.clone();
        timers.resize(voters, 0);
        let mut state =
            State { nodes, in_flight: Vec::new(), submitted: 0, crashes: self.case.crashes, timers, decided: Rc::new(BTreeMap::new()) };
        for id in 0..voters {
            state = self.restart(&state, ReplicaId(id as u8));
        }
        for (at, value) in self.case.rivals.clone() {
            state = self.step(state, at, Input::Submit(value)).swap_remove(0).0;
            state.in_flight.clear();
        }
        state
    }

    /// Visits every state that is reachable from `state`.
    fn explore(&mut self, state: &State<P>) {
        if self.visited.len() >= self.states_max {
            self.is_truncated = true;
            return;
        }
        if !self.visited.insert(state.key()) {
            return;
        }
        for action in state.actions(&self.case) {
            self.path.push(action);
            for (next, crash_action) in self.apply_action(state) {
                let crashed_inside = crash_action.is_some();
                self.path.extend(crash_action);
                self.explore(&next);
                if crashed_inside {
                    self.path.pop();
                }
            }
            self.path.pop();
        }
    }

    /// Runs one random schedule, and returns its length.
    fn walk(&mut self, seed: u64, steps: usize) -> usize {
        let mut rng = Rng::new(seed);
        let mut state = self.start();
        for step in 0..steps {
            let actions = state.actions(&self.case);
            if actions.is_empty() {
                self.path.clear();
                return step;
            }
            let pick = rng.below(actions.len() as u64) as usize;
            self.path.extend(actions.into_iter().nth(pick));
            let mut successors = self.apply_action(&state);
            // The first successor is the one without a crash within the step.
            let crash = successors.len() > 1 && rng.below(20) == 0;
            let pick = if crash { 1 + rng.below(successors.len() as u64 - 1) as usize } else { 0 };
            let (next, crash_action) = successors.swap_remove(pick);
            self.path.extend(crash_action);
            state = next;
        }
        self.path.clear();
        steps
    }

    /// Applies the last action of the path. Returns the successor without a crash within the step first, then those with one.
    fn apply_action(&mut self, state: &State<P>) -> Vec<(State<P>, Option<Action<P>>)> {
        let mut next = state.clone();
        let (at, input) = match self.path.last().expect("the path has an action") {
            Action::Submit(index) => {
                next.submitted |= 1 << index;
                let (at, value) = self.case.submits[*index].clone();
                (at, Input::Submit(value))
            }
            Action::Deliver(in_flight) => {
                let position = next.in_flight.iter().position(|other| Rc::ptr_eq(other, in_flight)).expect("in flight");
                next.in_flight.remove(position);
                (in_flight.to, Input::Receive { from: in_flight.from, message: in_flight.message.clone() })
            }
            Action::Fire(at, timer) => {
                next.timers[usize::from(at.0)] -= 1;
                (*at, Input::Expired(*timer))
            }
            Action::Crash(at) => {
                next.crashes -= 1;
                return vec![(next.crash(*at), None)];
            }
            Action::Restart(at) => {
                let at = *at;
                return vec![(self.restart(&next, at), None)];
            }
            Action::CrashInside(..) => unreachable!("follows an action"),
        };
        self.step(next, at, input)
    }

    /// Creates a context whose tickets continue after `persisted` records.
    fn context(&self, me: ReplicaId, now: Time, persisted: u64) -> Context<P> {
        let config = Config {
            group: GroupId(1),
            epoch: Epoch(1),
            me,
            quorums: P::quorums(ReplicaSet::first(self.case.voters)),
            heartbeat: Duration::from_millis(2),
            election: Duration::from_millis(1), // The election timeout is shorter than a heartbeat, so any suspicion may be wrong.
            window_max: 16,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
        };
        let mut cx = Context::new(now, Rng::new(1), Arc::new(config));
        for _ in 0..persisted {
            cx.persist(self.sample_record.clone().expect("something was persisted"));
        }
        cx.take_effects();
        cx
    }

    fn restart(&mut self, state: &State<P>, at: ReplicaId) -> State<P> {
        let mut next = state.clone();
        let Node { durable, boots, clock, .. } = state.node(at).clone();
        let (fresh, boots) = (boots == 0, boots + 1);
        let boot =
            Boot { records: durable.clone(), mark: Mark::start(Epoch(1)), first: self.case.first_leader, fresh, boot: BootCount(boots) };
        let mut cx = self.context(at, clock, 0);
        let core = P::recover(boot, &mut cx).unwrap_or_else(|corrupt| panic!("{corrupt}"));
        let node = Node { core: Some(core), clock, ..Node::dead(durable, boots) };
        self.perform_effects(&mut next, at, node, cx.take_effects(), usize::MAX);
        next
    }

    /// Steps one replica, and delivers its messages to itself if `own_messages_first` is set.
    fn step(&mut self, state: State<P>, at: ReplicaId, input: Input<P>) -> Vec<(State<P>, Option<Action<P>>)> {
        let mut crashed = Vec::new();
        let mut state = state;
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut node = state.node(at).clone();
            if let Input::Expired(timer) = &input {
                let due = node.armed.remove(timer).unwrap_or_default();
                node.clock = node.clock.max(due);
            }
            let mut cx = self.context(at, node.clock, node.persisted);
            node.core.as_mut().expect("only live replicas are stepped").step(input, &mut cx);
            let effects = cx.take_effects();
            let records = effects.iter().filter(|effect| matches!(effect, Effect::Persist(_))).count();
            if state.crashes > 0 && self.case.crashable.contains(at) {
                for durable_records in 0..records {
                    let mut torn = state.clone();
                    torn.crashes -= 1;
                    self.perform_effects(&mut torn, at, node.clone(), effects.clone(), durable_records);
                    crashed.push((torn.crash(at), Some(Action::CrashInside(at, durable_records))));
                }
            }
            self.perform_effects(&mut state, at, node, effects, records);
            if self.case.own_messages_first
                && let Some(position) = state.in_flight.iter().position(|in_flight| in_flight.from == at && in_flight.to == at)
            {
                let in_flight = state.in_flight.remove(position);
                inputs.push(Input::Receive { from: at, message: in_flight.message.clone() });
            }
        }
        crashed.insert(0, (state, None));
        crashed
    }

    /// Performs effects, of whose records only the first `durable` become durable.
    fn perform_effects(&mut self, state: &mut State<P>, at: ReplicaId, mut node: Node<P>, effects: Vec<Effect<P>>, durable: usize) {
        let (mut records, limit) = (0, Ticket(node.persisted.saturating_add(durable as u64)));
        for effect in effects {
            match effect {
                Effect::Persist(record) => {
                    node.persisted += 1;
                    self.sample_record.get_or_insert_with(|| record.clone());
                    if records < durable && !(self.case.is_lost)(&record) {
                        node.durable.push(record);
                    }
                    records += 1;
                }
                Effect::Send { to, message, after } if after <= limit => self.transmit(state, at, to, message),
                Effect::Solicit { message, after, .. } if after <= limit => {
                    self.transmit(state, at, ReplicaSet::first(self.case.voters), message);
                }
                Effect::Arm { timer, due } => drop(node.armed.insert(timer, if self.case.uses_clock { due } else { Time(0) })),
                Effect::Disarm { timer } => drop(node.armed.remove(&timer)),
                // A decision takes effect immediately: execution and replies do not wait for further records.
                Effect::Decide { run, value, order } => {
                    for number in run.first.number..run.first.number + run.count {
                        self.check_decision(state, Instance { number, ..run.first }, &value, &order);
                    }
                }
                _ => {}
            }
        }
        node.hash = OnceCell::new();
        state.nodes[usize::from(at.0)] = Rc::new(node);
    }

    fn transmit(&self, state: &mut State<P>, from: ReplicaId, to: ReplicaSet, message: P::Message) {
        if (self.case.is_irrelevant)(&message) {
            return;
        }
        let is_cut = |to: ReplicaId| self.case.cut_links.iter().any(|&(a, b)| [(a, b), (b, a)].contains(&(from.0, to.0)));
        for to in to.iter().filter(|&to| !is_cut(to)) {
            let hash = hash_of(&(from, to, &message));
            if let Err(position) = state.in_flight.binary_search_by_key(&hash, |in_flight| in_flight.hash) {
                state.in_flight.insert(position, Rc::new(InFlightMessage { from, to, message: message.clone(), hash }));
            }
        }
    }

    fn check_decision(&mut self, state: &mut State<P>, instance: Instance, value: &Value, order: &P::Order) {
        if let Some(before) = state.decided.get(&instance) {
            assert!(before.0 == *value && before.1 == *order, "{instance} decided as {before:?} and as {value:?} {order:?}");
            return;
        }
        for (other, (theirs, their_order)) in &*state.decided {
            let (Some(ours), Some(theirs_deps)) = (order.dependencies(), their_order.dependencies()) else { continue };
            let depends_on = |deps: &[u64], of: &Instance| of.number < deps[usize::from(of.lane.0)];
            assert!(
                !value.interferes(theirs) || depends_on(ours, other) || depends_on(theirs_deps, &instance),
                "{instance} {order:?} and {other} {their_order:?} interfere, but neither depends on the other"
            );
        }
        self.decided_commands += u64::from(!value.is_noop());
        Rc::make_mut(&mut state.decided).insert(instance, (value.clone(), order.clone()));
    }
}

impl<P: Protocol> State<P> {
    fn node(&self, at: ReplicaId) -> &Node<P> {
        &self.nodes[usize::from(at.0)]
    }

    fn crash(mut self, at: ReplicaId) -> Self {
        self.nodes[usize::from(at.0)] = Rc::new(self.node(at).crashed());
        self.in_flight.retain(|in_flight| in_flight.from != at || in_flight.to != at);
        self
    }

    fn key(&self) -> u64 {
        let nodes: Vec<u64> = self.nodes.iter().map(|node| node.hash()).collect();
        let in_flight: Vec<u64> = self.in_flight.iter().map(|in_flight| in_flight.hash).collect();
        hash_of(&(nodes, in_flight, self.submitted, self.crashes, &self.timers, &self.decided))
    }

    fn actions(&self, case: &Case<P>) -> Vec<Action<P>> {
        let mut out = Vec::new();
        let is_alive = |id: ReplicaId| self.node(id).core.is_some();
        for (index, (at, _)) in case.submits.iter().enumerate() {
            if self.submitted & (1 << index) == 0 && is_alive(*at) {
                out.push(Action::Submit(index));
            }
        }
        out.extend(self.in_flight.iter().filter(|in_flight| is_alive(in_flight.to)).cloned().map(Action::Deliver));
        for id in (0..case.voters as u8).map(ReplicaId) {
            if !is_alive(id) {
                out.push(Action::Restart(id));
                continue;
            }
            if self.timers[usize::from(id.0)] > 0 {
                out.extend(self.node(id).armed.keys().map(|&timer| Action::Fire(id, timer)));
            }
            if self.crashes > 0 && case.crashable.contains(id) {
                out.push(Action::Crash(id));
            }
        }
        out
    }
}

impl<P: Protocol> Node<P> {
    fn dead(durable: Vec<P::Record>, boots: u64) -> Self {
        Self { core: None, boots, persisted: 0, durable, armed: BTreeMap::new(), clock: Time(0), hash: OnceCell::new() }
    }

    fn crashed(&self) -> Self {
        Self { clock: self.clock, ..Self::dead(self.durable.clone(), self.boots) }
    }

    fn hash(&self) -> u64 {
        *self.hash.get_or_init(|| hash_of(&(&self.core, self.boots, &self.durable, &self.armed, self.clock)))
    }
}

impl<P: Protocol> fmt::Debug for Action<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Submit(index) => write!(f, "submit {index}"),
            Self::Deliver(in_flight) => write!(f, "{} → {}  {:?}", in_flight.from, in_flight.to, in_flight.message),
            Self::Fire(at, timer) => write!(f, "{at} {timer:?}"),
            Self::Crash(at) => write!(f, "{at} crashes"),
            Self::Restart(at) => write!(f, "{at} restarts"),
            Self::CrashInside(at, durable_records) => {
                write!(f, "{at} crashed within that step, with {durable_records} of its records durable")
            }
        }
    }
}

impl<P: Protocol> Drop for Explorer<P> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failing schedule:");
            self.path.iter().for_each(|action| eprintln!("  {action:?}"));
        }
    }
}

/// A batch that writes one key, submitted at its origin.
pub(crate) fn write(origin: u8, number: u64) -> (ReplicaId, Value) {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    let footprint = Footprint::write(Bytes::from_static(b"k"));
    (ReplicaId(origin), Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::new() }))
}

/// A reconfiguration entry, submitted at its origin.
pub(crate) fn reconfig_entry(origin: u8, number: u64) -> (ReplicaId, Value) {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    (ReplicaId(origin), Value::Seal(ReconfigEntry { id, body: Bytes::new() }))
}

/// The maximum number of states that a search visits; the number of walks is proportional. The budget is lower with debug assertions, to
/// keep the tests fast. An overnight run with `EXPLORE_STATES_MAX=20000000` covers nearly everything.
pub(crate) fn state_budget() -> usize {
    let override_max = std::env::var("EXPLORE_STATES_MAX").ok().and_then(|max| max.parse().ok());
    override_max.unwrap_or(if cfg!(debug_assertions) { 8_000 } else { 200_000 })
}
