//! `Explorer` steps the protocols of a search's states, and checks each step.

use super::{Counterexample, SearchCase, SearchReport};
use crate::checkers::decisions::describe_value;
use crate::cluster::trace::{abbreviate, list_replicas};
use crate::panic_guard::{catch_panic, raise};
use concur_base::{
    Boot, BootCount, Config, Context, Effect, Epoch, Footprint, GroupId, Health, Input, Instance, Mark, Order, Phase, Protocol, ReadId,
    ReplicaId, ReplicaSet, Rng, Shortcuts, Ticket, Time, Value, Wire,
};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The number of bits in `State::submitted_mask`.
const SUBMISSIONS_MAX: usize = u8::BITS as usize;

pub(super) struct Explorer<P: Protocol> {
    case: SearchCase<P>,
    states_max: usize,
    /// An arbitrary record, persisted to advance a new context's ticket counter.
    sample_record: Option<P::Record>,
    visited_hashes: HashSet<u64>,
    decided_command_count: u64,
    transitions: BTreeSet<(ReplicaId, &'static str)>,
    path: Vec<Action<P>>,
    is_truncated: bool,
    /// Whether the first leader's initial exchange is running, during which every link works.
    is_establishing: bool,
}

#[derive(Clone)]
pub(super) struct State<P: Protocol> {
    nodes: Vec<Rc<Node<P>>>,
    in_flight: Vec<Rc<InFlightMessage<P>>>,
    submitted_mask: u8,
    /// The length of the decided prefix when the read began.
    read_length_min: Option<u64>,
    remaining_suspicion: Option<(ReplicaId, ReplicaId)>,
    remaining_crashes: u8,
    remaining_timer_firings: Vec<u8>,
    decisions: Rc<BTreeMap<Instance, (Value, P::Order)>>,
    /// The first replica to decide each instance. It only serves reports, so it is not part of the state's hash.
    deciders: Rc<BTreeMap<Instance, ReplicaId>>,
}

#[derive(Clone)]
struct Node<P: Protocol> {
    protocol: Option<P>,
    /// The number of times that the replica has started.
    boot_count: u64,
    /// The number of records persisted in this run.
    persisted_count: u64,
    durable_records: Vec<P::Record>,
    armed_timers: BTreeMap<P::Timer, Time>,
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
    Read(ReplicaId),
    Suspect(ReplicaId, ReplicaId),
    Deliver(Rc<InFlightMessage<P>>),
    FireTimer(ReplicaId, P::Timer),
    Crash(ReplicaId),
    Restart(ReplicaId),
    /// The replica crashed within the previous step, with this many of that step's records durable.
    CrashWithinStep(ReplicaId, usize),
}

/// A fast multiply-and-mix hasher, good enough to distinguish millions of states.
#[derive(Default)]
struct StateHasher(u64);

// The search is instantiated in the crate of its protocol, which could not inline these otherwise.
impl Hasher for StateHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }
    #[inline]
    fn write_u8(&mut self, n: u8) {
        self.write_u64(u64::from(n));
    }
    #[inline]
    fn write_u32(&mut self, n: u32) {
        self.write_u64(u64::from(n));
    }
    #[inline]
    fn write_u64(&mut self, n: u64) {
        let product = u128::from(self.0 ^ n ^ 0x9e37_79b9_7f4a_7c15) * 0xda94_2042_e4dd_58b5;
        self.0 = (product as u64).rotate_left(23) ^ (product >> 64) as u64;
    }
    #[inline]
    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }
    #[inline]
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
    pub(super) fn new(case: SearchCase<P>, states_max: usize) -> Self {
        assert!(case.submissions.len() <= SUBMISSIONS_MAX, "a search takes at most {SUBMISSIONS_MAX} submissions");
        Self {
            case,
            states_max,
            sample_record: None,
            visited_hashes: HashSet::new(),
            decided_command_count: 0,
            transitions: BTreeSet::new(),
            path: Vec::new(),
            is_truncated: false,
            is_establishing: false,
        }
    }

    /// Runs `body`, in which a violation is a panic that leaves its schedule in `path`.
    pub(super) fn run(mut self, body: impl FnOnce(&mut Self)) -> Result<SearchReport, Counterexample> {
        if let Err(violation) = catch_panic(|| body(&mut self)) {
            let schedule = self.path.iter().map(|action| action.describe(&self.case)).collect();
            return Err(Counterexample { message: format!("{}: {}", violation.kind, violation.message), schedule });
        }
        Ok(SearchReport {
            state_count: self.visited_hashes.len(),
            is_complete: !self.is_truncated,
            decided_command_count: self.decided_command_count,
            transitions: self.transitions,
        })
    }

    pub(super) fn initial_state(&mut self) -> State<P> {
        let voters = self.case.voter_count;
        let nodes = (0..voters).map(|_| Rc::new(Node::new_down(Vec::new(), 0))).collect();
        let mut remaining_timer_firings = self.case.timer_firings_max.clone();
        remaining_timer_firings.resize(voters, 0);
        let mut state = State {
            nodes,
            in_flight: Vec::new(),
            submitted_mask: 0,
            read_length_min: None,
            remaining_suspicion: self.case.suspicion,
            remaining_crashes: self.case.crashes_max,
            remaining_timer_firings,
            decisions: Rc::new(BTreeMap::new()),
            deciders: Rc::new(BTreeMap::new()),
        };

        self.is_establishing = self.case.is_established;
        for id in 0..voters {
            state = self.restart(&state, ReplicaId(id as u8));
        }
        while self.is_establishing
            && let Some(next) = state.in_flight.pop()
        {
            state = self.step(state, next.to, Input::Receive { from: next.from, message: next.message.clone() }).swap_remove(0).0;
        }
        self.is_establishing = false;

        for (at, value) in self.case.rival_proposals.clone() {
            state = self.step(state, at, Input::Submit(value)).swap_remove(0).0;
            state.in_flight.clear();
        }
        state
    }

    /// Visits every state that is reachable from `state`.
    pub(super) fn explore(&mut self, state: &State<P>) {
        if self.visited_hashes.len() >= self.states_max {
            self.is_truncated = true;
            return;
        }
        if !self.visited_hashes.insert(state.state_hash()) {
            return;
        }
        for action in state.enabled_actions(&self.case) {
            self.path.push(action);
            for (next_state, crash_action) in self.apply_action(state) {
                let has_crashed_within_step = crash_action.is_some();
                self.path.extend(crash_action);
                self.explore(&next_state);
                if has_crashed_within_step {
                    self.path.pop();
                }
            }
            self.path.pop();
        }
    }

    /// Runs one random schedule, and returns its length.
    pub(super) fn run_random_walk(&mut self, seed: u64, steps_max: usize) -> usize {
        let mut rng = Rng::new(seed);
        let mut state = self.initial_state();
        for step in 0..steps_max {
            let actions = state.enabled_actions(&self.case);
            if actions.is_empty() {
                self.path.clear();
                return step;
            }
            let index = rng.below(actions.len() as u64) as usize;
            self.path.extend(actions.into_iter().nth(index));
            let mut successors = self.apply_action(&state);
            // The first successor is the one without a crash within the step.
            let should_crash = successors.len() > 1 && rng.below(20) == 0;
            let index = if should_crash { 1 + rng.below(successors.len() as u64 - 1) as usize } else { 0 };
            let (next_state, crash_action) = successors.swap_remove(index);
            self.path.extend(crash_action);
            state = next_state;
        }
        self.path.clear();
        steps_max
    }

    /// Applies the last action of the path. Returns the successor without a crash within the step first, then those with one.
    fn apply_action(&mut self, state: &State<P>) -> Vec<(State<P>, Option<Action<P>>)> {
        let mut next_state = state.clone();
        let (at, input) = match self.path.last().expect("the path has an action") {
            Action::Submit(index) => {
                next_state.submitted_mask |= 1 << index;
                let (at, value) = self.case.submissions[*index].clone();
                (at, Input::Submit(value))
            }
            Action::Read(at) => {
                next_state.read_length_min = (0..).find(|&slot| !state.decisions.contains_key(&Instance::slot(slot)));
                (*at, Input::Read { id: ReadId { boot: BootCount(1), number: 0 }, footprint: Footprint::Everything })
            }
            Action::Suspect(at, peer) => {
                next_state.remaining_suspicion = None;
                (*at, Input::Peer(*peer, Health::Down))
            }
            Action::Deliver(in_flight) => {
                let position =
                    next_state.in_flight.iter().position(|other| Rc::ptr_eq(other, in_flight)).expect("a message to deliver is in flight");
                next_state.in_flight.remove(position);
                (in_flight.to, Input::Receive { from: in_flight.from, message: in_flight.message.clone() })
            }
            Action::FireTimer(at, timer) => {
                next_state.remaining_timer_firings[usize::from(at.0)] -= 1;
                (*at, Input::Expired(*timer))
            }
            Action::Crash(at) => {
                next_state.remaining_crashes -= 1;
                return vec![(next_state.crash(*at), None)];
            }
            Action::Restart(at) => {
                let at = *at;
                return vec![(self.restart(&next_state, at), None)];
            }
            Action::CrashWithinStep(..) => unreachable!("a crash within a step is recorded after another action, never applied itself"),
        };
        self.step(next_state, at, input)
    }

    /// Creates a context whose tickets continue after `persisted_count` records.
    fn context(&self, me: ReplicaId, now: Time, persisted_count: u64) -> Context<P> {
        let config = Config {
            group: GroupId(1),
            epoch: Epoch(1),
            me,
            quorums: self.case.quorums(),
            heartbeat: Duration::from_millis(2),
            election: Duration::from_millis(1), // The election timeout is shorter than a heartbeat, so any suspicion may be wrong.
            window_max: 16,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
        };
        let mut cx = Context::new(now, Rng::new(1), Arc::new(config));
        cx.shortcuts = self.case.shortcuts;
        for _ in 0..persisted_count {
            cx.persist(self.sample_record.clone().expect("a sample record was saved when the first record was persisted"));
        }
        cx.take_effects();
        cx
    }

    fn restart(&mut self, state: &State<P>, at: ReplicaId) -> State<P> {
        let mut next_state = state.clone();
        let Node { durable_records, boot_count, clock, .. } = state.node(at).clone();
        let (fresh, boot_count) = (boot_count == 0, boot_count + 1);
        let boot = Boot {
            records: durable_records.clone(),
            mark: Mark::start(Epoch(1)),
            first: self.case.first_leader,
            fresh,
            boot: BootCount(boot_count),
        };
        let mut cx = self.context(at, clock, 0);
        let protocol =
            P::recover(boot, &mut cx).unwrap_or_else(|corrupt| raise("damage", format!("{at} cannot recover from its records: {corrupt}")));
        let node = Node { protocol: Some(protocol), clock, ..Node::new_down(durable_records, boot_count) };
        self.perform_effects(&mut next_state, at, node, cx.take_effects(), usize::MAX);
        next_state
    }

    /// Steps one replica, and delivers its messages to itself if `delivers_own_messages_first` is set.
    fn step(&mut self, state: State<P>, at: ReplicaId, input: Input<P>) -> Vec<(State<P>, Option<Action<P>>)> {
        let mut successors = Vec::new();
        let mut state = state;
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut node = state.node(at).clone();
            if let Input::Expired(timer) = &input {
                let due = node.armed_timers.remove(timer).unwrap_or_default();
                node.clock = node.clock.max(due);
            }
            let mut cx = self.context(at, node.clock, node.persisted_count);
            node.protocol.as_mut().expect("only live replicas are stepped").step(input, &mut cx);
            let effects = cx.take_effects();
            let record_count = effects.iter().filter(|effect| matches!(effect, Effect::Persist(_))).count();
            if state.remaining_crashes > 0 && self.case.crashable_replicas.contains(at) {
                for durable_records in 0..record_count {
                    let mut crashed_state = state.clone();
                    crashed_state.remaining_crashes -= 1;
                    self.perform_effects(&mut crashed_state, at, node.clone(), effects.clone(), durable_records);
                    successors.push((crashed_state.crash(at), Some(Action::CrashWithinStep(at, durable_records))));
                }
            }
            self.perform_effects(&mut state, at, node, effects, record_count);
            if self.case.delivers_own_messages_first
                && let Some(position) = state.in_flight.iter().position(|in_flight| in_flight.from == at && in_flight.to == at)
            {
                let in_flight = state.in_flight.remove(position);
                inputs.push(Input::Receive { from: at, message: in_flight.message.clone() });
            }
        }
        successors.insert(0, (state, None));
        successors
    }

    /// Performs effects, of whose records only the first `durable_count` become durable.
    fn perform_effects(&mut self, state: &mut State<P>, at: ReplicaId, mut node: Node<P>, effects: Vec<Effect<P>>, durable_count: usize) {
        let (mut record_count, limit) = (0, Ticket(node.persisted_count.saturating_add(durable_count as u64)));
        for effect in effects {
            match effect {
                Effect::Persist(record) => {
                    node.persisted_count += 1;
                    self.sample_record.get_or_insert_with(|| record.clone());
                    if record_count < durable_count && !(self.case.is_lost)(&record) {
                        node.durable_records.push(record);
                    }
                    record_count += 1;
                }
                Effect::Send { to, message, after } if after <= limit => self.transmit(state, at, to, message),
                Effect::Solicit { message, after, .. } if after <= limit => {
                    self.transmit(state, at, ReplicaSet::first(self.case.voter_count), message);
                }
                Effect::Arm { timer, due } => drop(node.armed_timers.insert(timer, if self.case.uses_clock { due } else { Time(0) })),
                Effect::Disarm { timer } => drop(node.armed_timers.remove(&timer)),
                // A decision takes effect immediately: execution and replies do not wait for further records.
                Effect::Decide { run, value, order } => {
                    if self.case.shortcuts > Shortcuts::None && !value.is_noop() && !state.decisions.contains_key(&run.first) {
                        self.check_durability(state, at, &value);
                    }
                    for number in run.first.number..run.first.number + run.count {
                        self.check_decision(state, at, Instance { number, ..run.first }, &value, &order);
                    }
                }
                Effect::ReadAt { frontier, .. } if Some(frontier.count()) < state.read_length_min => {
                    raise("stale read", format!("{at} grants a read after {} instances, and misses a decision", frontier.count()));
                }
                Effect::Note { name, .. } => drop(self.transitions.insert((at, name))),
                _ => {}
            }
        }
        node.hash = OnceCell::new();
        state.nodes[usize::from(at.0)] = Rc::new(node);
    }

    fn transmit(&self, state: &mut State<P>, from: ReplicaId, to: ReplicaSet, message: P::Message) {
        if (self.case.is_irrelevant)(&message) && !self.is_establishing {
            return;
        }
        let is_cut = |to: ReplicaId| self.case.cut_links.iter().any(|&(a, b)| [(a, b), (b, a)].contains(&(from.0, to.0)));
        let is_deaf = |to: ReplicaId| to != from && self.case.deaf_replicas.contains(to);
        for to in to.iter().filter(|&to| self.is_establishing || !(is_cut(to) || is_deaf(to))) {
            let hash = hash_of(&(from, to, &message));
            if let Err(position) = state.in_flight.binary_search_by_key(&hash, |in_flight| in_flight.hash) {
                state.in_flight.insert(position, Rc::new(InFlightMessage { from, to, message: message.clone(), hash }));
            }
        }
    }

    /// Checks that a newly decided command was on an accept quorum's disks before this step.
    fn check_durability(&self, state: &State<P>, at: ReplicaId, value: &Value) {
        let (quorums, encoded_value) = (self.case.quorums(), value.to_bytes());
        let has_value = |record: &P::Record| record.to_bytes().windows(encoded_value.len()).any(|bytes| bytes == encoded_value);
        let holders = quorums.voters.iter().filter(|&id| state.node(id).durable_records.iter().any(has_value)).collect();
        if !quorums.is_quorum(Phase::Accept, holders) {
            raise("persistence", format!("{at} decided {}, which is durable only at {}", describe_value(value), list_replicas(holders)));
        }
    }

    fn check_decision(&mut self, state: &mut State<P>, at: ReplicaId, instance: Instance, value: &Value, order: &P::Order) {
        if let Some((first_value, first_order)) = state.decisions.get(&instance) {
            if first_value == value && first_order == order {
                return;
            }
            let [mut first, mut second] = [first_value, value].map(describe_value);
            if first_value == value {
                first += &abbreviate(&format!(" with the Order {first_order:?}"));
                second += &abbreviate(&format!(" with the Order {order:?}"));
            } else if first == second {
                second += " with other contents";
            }
            raise("agreement", format!("{instance} was decided as {first} by {}, but as {second} by {at}", state.deciders[&instance]));
        }
        for (other, (other_value, other_order)) in &*state.decisions {
            let (Some(own_deps), Some(other_deps)) = (order.dependencies(), other_order.dependencies()) else { continue };
            let depends_on = |deps: &[u64], dependency: &Instance| dependency.number < deps[usize::from(dependency.lane.0)];
            if value.interferes(other_value) && !depends_on(own_deps, other) && !depends_on(other_deps, &instance) {
                let decisions = format!(
                    "{} decided {other} after {other_deps:?}, and {at} decided {instance} after {own_deps:?}",
                    state.deciders[other]
                );
                raise("unordered", format!("{decisions}; they conflict, but neither depends on the other"));
            }
        }
        self.decided_command_count += u64::from(!value.is_noop());
        Rc::make_mut(&mut state.decisions).insert(instance, (value.clone(), order.clone()));
        Rc::make_mut(&mut state.deciders).insert(instance, at);
    }
}

impl<P: Protocol> State<P> {
    fn node(&self, at: ReplicaId) -> &Node<P> {
        &self.nodes[usize::from(at.0)]
    }

    fn crash(mut self, at: ReplicaId) -> Self {
        self.nodes[usize::from(at.0)] = Rc::new(self.node(at).after_crash());
        self.in_flight.retain(|in_flight| in_flight.from != at || in_flight.to != at);
        self
    }

    fn state_hash(&self) -> u64 {
        let nodes: Vec<u64> = self.nodes.iter().map(|node| node.hash()).collect();
        let in_flight: Vec<u64> = self.in_flight.iter().map(|in_flight| in_flight.hash).collect();
        let inputs = (self.submitted_mask, self.read_length_min, self.remaining_suspicion);
        hash_of(&(nodes, in_flight, inputs, self.remaining_crashes, &self.remaining_timer_firings, &self.decisions))
    }

    fn enabled_actions(&self, case: &SearchCase<P>) -> Vec<Action<P>> {
        let mut actions = Vec::new();
        let is_alive = |id: ReplicaId| self.node(id).protocol.is_some();
        for (index, (at, _)) in case.submissions.iter().enumerate() {
            if self.submitted_mask & (1 << index) == 0 && is_alive(*at) {
                actions.push(Action::Submit(index));
            }
        }
        actions.extend(self.remaining_suspicion.filter(|&(at, _)| is_alive(at)).map(|(at, peer)| Action::Suspect(at, peer)));
        actions.extend(self.in_flight.iter().filter(|in_flight| is_alive(in_flight.to)).cloned().map(Action::Deliver));
        for id in (0..case.voter_count as u8).map(ReplicaId) {
            if !is_alive(id) {
                actions.push(Action::Restart(id));
                continue;
            }
            if self.read_length_min.is_none() && case.readers.contains(id) {
                actions.push(Action::Read(id));
            }
            if self.remaining_timer_firings[usize::from(id.0)] > 0 {
                actions.extend(self.node(id).armed_timers.keys().map(|&timer| Action::FireTimer(id, timer)));
            }
            if self.remaining_crashes > 0 && case.crashable_replicas.contains(id) {
                actions.push(Action::Crash(id));
            }
        }
        actions
    }
}

impl<P: Protocol> Node<P> {
    fn new_down(durable_records: Vec<P::Record>, boot_count: u64) -> Self {
        Self {
            protocol: None,
            boot_count,
            persisted_count: 0,
            durable_records,
            armed_timers: BTreeMap::new(),
            clock: Time(0),
            hash: OnceCell::new(),
        }
    }

    fn after_crash(&self) -> Self {
        Self { clock: self.clock, ..Self::new_down(self.durable_records.clone(), self.boot_count) }
    }

    fn hash(&self) -> u64 {
        *self.hash.get_or_init(|| hash_of(&(&self.protocol, self.boot_count, &self.durable_records, &self.armed_timers, self.clock)))
    }
}

impl<P: Protocol> Action<P> {
    /// The action in the notation of the diagrams.
    fn describe(&self, case: &SearchCase<P>) -> String {
        match self {
            Self::Submit(index) => {
                let (at, value) = &case.submissions[*index];
                format!("{at} is asked to propose {}", describe_value(value))
            }
            Self::Read(at) => format!("{at} reads"),
            Self::Suspect(at, peer) => format!("{at} suspects {peer}"),
            Self::Deliver(in_flight) => format!("{}→{} {}", in_flight.from, in_flight.to, abbreviate(&format!("{:?}", in_flight.message))),
            Self::FireTimer(at, timer) => format!("{at} times out: {}", abbreviate(&format!("{timer:?}"))),
            Self::Crash(at) => format!("{at} crashes"),
            Self::Restart(at) => format!("{at} restarts"),
            Self::CrashWithinStep(at, durable_records) => {
                format!("{at} crashed within that step, with {durable_records} of its records durable")
            }
        }
    }
}
