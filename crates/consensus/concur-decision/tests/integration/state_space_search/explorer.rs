//! Exhaustive search over the schedules of a small cluster: a few voters and two or three commands; messages reordered or lost; timers at
//! any time; crashes between any two effects; and restarts from the durable records.
//!
//! A state consists of the voters' protocol instances, their durable records, the undelivered messages, and the observed decisions. Records
//! are durable at the end of each step, unless the replica crashes within it. In that case any prefix of them is durable, and the messages
//! that waited only for that prefix may have been sent. A message that is never delivered counts as lost. A replica's messages to itself
//! arrive either immediately or in any order, like the others. Time does not advance, and any armed timer may fire a limited number of
//! times. If a protocol reads the clock, each replica's clock shows when its last timer was due.
//!
//! Every state is checked: no replica in any run decides differently, in value or order; of two conflicting decided commands in a graph, at
//! least one depends on the other; a read covers the prefix that was decided before it began; with shortcuts, an accept
//! quorum durably holds each decided command; and all of the protocol's assertions hold.
//!
//! The limits are chosen so that the search terminates, and a truncated search is reported. Random walks cover larger cases. Cases whose
//! disks drop one kind of record confirm that the search detects bugs.

use bytes::Bytes;
use concur_core::{
    Batch, BatchId, Boot, BootCount, Config, Context, Effect, Epoch, Footprint, GroupId, Health, Input, Instance, Mark, Order, Phase,
    Protocol, QuorumRule, QuorumSystem, ReadId, ReconfigEntry, ReplicaId, ReplicaSet, Rng, Shortcuts, Ticket, Time, Value, Wire,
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
pub(crate) struct SearchCase<P: Protocol> {
    pub(crate) voter_count: usize,
    /// Replaces the protocol's default quorums.
    pub(crate) quorum_rule: Option<QuorumRule>,
    pub(crate) shortcuts: Shortcuts,
    /// The replicas of which one may begin a read, at any time. The order must be total.
    pub(crate) readers: ReplicaSet,
    /// Rivals: values that were proposed earlier and whose messages were all lost, so that only their proposer knows them.
    pub(crate) rival_proposals: Vec<(ReplicaId, Value)>,
    /// The values to submit, each with its proposer.
    pub(crate) submissions: Vec<(ReplicaId, Value)>,
    /// The maximum total number of crashes.
    pub(crate) crashes_max: u8,
    /// The replicas that may crash.
    pub(crate) crashable_replicas: ReplicaSet,
    /// Pairs that cannot reach each other.
    pub(crate) cut_links: Vec<(u8, u8)>,
    /// The replicas that receive only their own messages.
    pub(crate) deaf_replicas: ReplicaSet,
    /// A replica that may be told once that its connection to a peer is down, and that peer.
    pub(crate) suspicion: Option<(ReplicaId, ReplicaId)>,
    /// Whether the first leader's initial exchange with all voters is complete when the search begins.
    pub(crate) is_established: bool,
    /// How many times timers may fire at each replica; never at unlisted replicas.
    pub(crate) timer_firings_max: Vec<u8>,
    /// Whether a replica's messages to itself arrive immediately.
    pub(crate) delivers_own_messages_first: bool,
    /// The initial leader, for protocols that have one.
    pub(crate) first_leader: Option<ReplicaId>,
    /// Whether the protocol reads the clock.
    pub(crate) uses_clock: bool,
    /// Selects the messages that the search omits because they only propagate decisions.
    pub(crate) is_irrelevant: fn(&P::Message) -> bool,
    /// Selects the records that the disks lose.
    pub(crate) is_lost: fn(&P::Record) -> bool,
}

impl<P: Protocol> Default for SearchCase<P> {
    fn default() -> Self {
        Self {
            voter_count: 3,
            quorum_rule: None,
            shortcuts: Shortcuts::None,
            readers: ReplicaSet::EMPTY,
            rival_proposals: Vec::new(),
            submissions: Vec::new(),
            crashes_max: 0,
            crashable_replicas: ReplicaSet(u64::MAX),
            cut_links: Vec::new(),
            deaf_replicas: ReplicaSet::EMPTY,
            suspicion: None,
            is_established: false,
            timer_firings_max: Vec::new(),
            delivers_own_messages_first: true,
            first_leader: None,
            uses_clock: false,
            is_irrelevant: |_| false,
            is_lost: |_| false,
        }
    }
}

impl<P: Protocol> SearchCase<P> {
    /// Visits as many states as the budget allows. Returns true if the search was complete.
    pub(crate) fn check(self, name: &str) -> bool {
        self.check_up_to(name, state_budget())
    }

    /// Visits at most `states_max` states. Returns true if the search was complete.
    pub(crate) fn check_up_to(self, name: &str, states_max: usize) -> bool {
        !self.search(name, states_max).is_truncated
    }

    /// Visits every state, and checks their number against `crates/consensus/concur-decision/tests/README.md`.
    pub(crate) fn check_exhaustively(self, protocol: &str, name: &str) {
        let state_count = self.search(&format!("{protocol}: {name}"), usize::MAX).visited_hashes.len();
        let row = format!("| {protocol} | {name} | {state_count} |");
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/README.md")).unwrap();
        let is_documented = page.lines().any(|line| line == row);
        assert!(is_documented, "crates/consensus/concur-decision/tests/README.md should contain: {row}");
    }

    /// Visits every state, and checks that these replicas have made these transitions.
    pub(crate) fn check_reaching(self, name: &str, transitions: &[(u8, &str)]) {
        let explorer = self.search(&format!("{}: {name}", P::TRAITS.name), usize::MAX);
        for transition in transitions {
            assert!(explorer.transitions.contains(transition), "no schedule reaches {transition:?}");
        }
    }

    fn quorums(&self) -> QuorumSystem {
        let voters = ReplicaSet::first(self.voter_count);
        self.quorum_rule.clone().map_or_else(|| P::quorums(voters), |rule| QuorumSystem { voters, rule })
    }

    fn search(self, name: &str, states_max: usize) -> Explorer<P> {
        let mut explorer = Explorer::new(self, states_max);
        let start = explorer.initial_state();
        explorer.explore(&start);
        let completeness = if explorer.is_truncated { "truncated" } else { "complete" };
        println!(
            "{name}: {} states, {completeness}, {} commands seen decided",
            explorer.visited_hashes.len(),
            explorer.decided_command_count
        );
        assert!(explorer.decided_command_count > 0);
        explorer
    }

    /// Runs `walk_count` random schedules.
    pub(crate) fn run_random_walks(self, name: &str, walk_count: usize) {
        let mut explorer = Explorer::new(self, 0);
        let steps: usize = (0..walk_count).map(|seed| explorer.run_random_walk(seed as u64, 200)).sum();
        println!(
            "{name}: {walk_count} walks of {} steps on average, {} commands seen decided",
            steps / walk_count,
            explorer.decided_command_count
        );
    }
}

struct Explorer<P: Protocol> {
    case: SearchCase<P>,
    states_max: usize,
    /// An arbitrary record, persisted to advance a new context's ticket counter.
    sample_record: Option<P::Record>,
    visited_hashes: HashSet<u64>,
    decided_command_count: u64,
    transitions: HashSet<(u8, &'static str)>,
    path: Vec<Action<P>>,
    is_truncated: bool,
    /// Whether the first leader's initial exchange is running, during which every link works.
    is_establishing: bool,
}

#[derive(Clone)]
struct State<P: Protocol> {
    nodes: Vec<Rc<Node<P>>>,
    in_flight: Vec<Rc<InFlightMessage<P>>>,
    submitted_mask: u8,
    /// The length of the decided prefix when the read began.
    read_length_min: Option<u64>,
    remaining_suspicion: Option<(ReplicaId, ReplicaId)>,
    remaining_crashes: u8,
    remaining_timer_firings: Vec<u8>,
    decisions: Rc<BTreeMap<Instance, (Value, P::Order)>>,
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
        let product = u128::from(self.0 ^ n ^ 0x9e37_79b9_7f4a_7c15) * 0xda94_2042_e4dd_58b5;
        self.0 = (product as u64).rotate_left(23) ^ (product >> 64) as u64;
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
    fn new(case: SearchCase<P>, states_max: usize) -> Self {
        Self {
            case,
            states_max,
            sample_record: None,
            visited_hashes: HashSet::new(),
            decided_command_count: 0,
            transitions: HashSet::new(),
            path: Vec::new(),
            is_truncated: false,
            is_establishing: false,
        }
    }

    fn initial_state(&mut self) -> State<P> {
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
    fn explore(&mut self, state: &State<P>) {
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
    fn run_random_walk(&mut self, seed: u64, steps_max: usize) -> usize {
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
        let protocol = P::recover(boot, &mut cx).unwrap_or_else(|corrupt| panic!("{corrupt}"));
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
                        self.check_durability(state, &value);
                    }
                    for number in run.first.number..run.first.number + run.count {
                        self.check_decision(state, Instance { number, ..run.first }, &value, &order);
                    }
                }
                Effect::ReadAt { frontier, .. } => {
                    assert!(Some(frontier.count()) >= state.read_length_min, "{at} reads at {frontier:?}, and misses a decision");
                }
                Effect::Note { name, .. } => drop(self.transitions.insert((at.0, name))),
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
    fn check_durability(&self, state: &State<P>, value: &Value) {
        let (quorums, encoded_value) = (self.case.quorums(), value.to_bytes());
        let has_value = |record: &P::Record| record.to_bytes().windows(encoded_value.len()).any(|bytes| bytes == encoded_value);
        let holders = quorums.voters.iter().filter(|&id| state.node(id).durable_records.iter().any(has_value)).collect();
        assert!(quorums.is_quorum(Phase::Accept, holders), "{value:?} is decided, but durable only at {holders:?}");
    }

    fn check_decision(&mut self, state: &mut State<P>, instance: Instance, value: &Value, order: &P::Order) {
        if let Some(previous_decision) = state.decisions.get(&instance) {
            assert!(
                previous_decision.0 == *value && previous_decision.1 == *order,
                "{instance} decided as {previous_decision:?} and as {value:?} {order:?}"
            );
            return;
        }
        for (other, (other_value, other_order)) in &*state.decisions {
            let (Some(own_deps), Some(other_deps)) = (order.dependencies(), other_order.dependencies()) else { continue };
            let depends_on = |deps: &[u64], dependency: &Instance| dependency.number < deps[usize::from(dependency.lane.0)];
            assert!(
                !value.interferes(other_value) || depends_on(own_deps, other) || depends_on(other_deps, &instance),
                "{instance} {order:?} and {other} {other_order:?} interfere, but neither depends on the other"
            );
        }
        self.decided_command_count += u64::from(!value.is_noop());
        Rc::make_mut(&mut state.decisions).insert(instance, (value.clone(), order.clone()));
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

impl<P: Protocol> fmt::Debug for Action<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Submit(index) => write!(f, "submit {index}"),
            Self::Read(at) => write!(f, "{at} reads"),
            Self::Suspect(at, peer) => write!(f, "{at} suspects {peer}"),
            Self::Deliver(in_flight) => write!(f, "{} → {}  {:?}", in_flight.from, in_flight.to, in_flight.message),
            Self::FireTimer(at, timer) => write!(f, "{at} {timer:?}"),
            Self::Crash(at) => write!(f, "{at} crashes"),
            Self::Restart(at) => write!(f, "{at} restarts"),
            Self::CrashWithinStep(at, durable_records) => {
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
pub(crate) fn write_submission(origin: u8, number: u64) -> (ReplicaId, Value) {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    let footprint = Footprint::write(Bytes::from_static(b"k"));
    (ReplicaId(origin), Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::new() }))
}

/// A reconfiguration entry, submitted at its origin.
pub(crate) fn reconfig_submission(origin: u8, number: u64) -> (ReplicaId, Value) {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    (ReplicaId(origin), Value::Seal(ReconfigEntry { id, body: Bytes::new() }))
}

/// The maximum number of states that a search visits; the number of walks is proportional. The budget is lower with debug assertions, to
/// keep the tests fast. An overnight run with `EXPLORE_STATES_MAX=20000000` covers nearly everything.
pub(crate) fn state_budget() -> usize {
    let override_max = std::env::var("EXPLORE_STATES_MAX").ok().and_then(|max| max.parse().ok());
    override_max.unwrap_or(if concur_core::internal::ARE_INVARIANTS_CHECKED { 8_000 } else { 200_000 })
}
