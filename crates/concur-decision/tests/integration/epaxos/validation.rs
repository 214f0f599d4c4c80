//! Recovery in groups of five, where more than one voter may be outside a fast quorum.

use bytes::Bytes;
use concur_core::*;
use concur_decision::epaxos::{Deps, EPaxos, Message, Record, Timer, Verdict};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const VOTER_COUNT: u8 = 5;

/// Five protocol instances whose links deliver only the messages that a test allows. Records are durable immediately.
struct Group {
    protocols: Vec<Option<EPaxos>>,
    contexts: Vec<Context<EPaxos>>,
    in_flight: Vec<(u8, u8, Message)>,
    decisions: BTreeMap<Instance, (Value, Deps)>,
    trace_notes: Vec<&'static str>,
}

impl Group {
    fn new() -> Self {
        let contexts = (0..VOTER_COUNT).map(|me| {
            let config = Config {
                group: GroupId(1),
                epoch: Epoch(1),
                me: ReplicaId(me),
                quorums: EPaxos::quorums(ReplicaSet::first(usize::from(VOTER_COUNT))),
                heartbeat: Duration::from_millis(20),
                election: Duration::from_millis(100),
                window_max: 64,
                message_bytes_max: 4096,
                retained_bytes_max: 0,
            };
            Context::new(Time(0), Rng::new(u64::from(me)), Arc::new(config))
        });
        let contexts = contexts.collect();
        let mut group = Self {
            protocols: vec![None; usize::from(VOTER_COUNT)],
            contexts,
            in_flight: Vec::new(),
            decisions: BTreeMap::new(),
            trace_notes: Vec::new(),
        };
        (0..VOTER_COUNT).for_each(|replica| group.start(replica, Vec::new()));
        group
    }

    fn start(&mut self, replica: u8, records: Vec<Record>) {
        let boot = Boot { records, mark: Mark::start(Epoch(1)), first: None, fresh: false, boot: BootCount(1) };
        let protocol = EPaxos::recover(boot, &mut self.contexts[usize::from(replica)]).expect("the replica recovers from the records");
        self.protocols[usize::from(replica)] = Some(protocol);
        self.perform_effects(replica);
    }

    fn crash(&mut self, replica: u8) {
        self.protocols[usize::from(replica)] = None;
        for other in 0..VOTER_COUNT {
            self.step(other, Input::Peer(ReplicaId(replica), Health::Down));
        }
    }

    fn step(&mut self, replica: u8, input: Input<EPaxos>) {
        if let Some(protocol) = &mut self.protocols[usize::from(replica)] {
            protocol.step(input, &mut self.contexts[usize::from(replica)]);
            self.perform_effects(replica);
        }
    }

    fn perform_effects(&mut self, replica: u8) {
        for effect in self.contexts[usize::from(replica)].take_effects() {
            match effect {
                Effect::Send { to, message, .. } => self.in_flight.extend(to.iter().map(|to| (replica, to.0, message.clone()))),
                Effect::Solicit { message, .. } => self.in_flight.extend((0..VOTER_COUNT).map(|to| (replica, to, message.clone()))),
                Effect::Decide { run, value, order } => {
                    let previous_decision = self.decisions.insert(run.first, (value.clone(), order.clone()));
                    assert!(
                        previous_decision.is_none_or(|previous_decision| previous_decision == (value, order)),
                        "{} is decided differently",
                        run.first
                    );
                }
                Effect::Note { name, .. } => self.trace_notes.push(name),
                _ => {}
            }
        }
    }

    /// Delivers the messages that pass `filter`, including those sent in response, and drops the rest.
    fn deliver(&mut self, filter: impl Fn(u8, u8, &Message) -> bool) {
        while !self.in_flight.is_empty() {
            let (from, to, message) = self.in_flight.remove(0);
            if from == to || filter(from, to, &message) {
                self.step(to, Input::Receive { from: ReplicaId(from), message });
            }
        }
    }

    /// Proposes a command on one key at `replica`, which `acceptors` pre-accept. All replies are lost if `should_drop_replies` is set.
    fn propose(&mut self, replica: u8, acceptors: &[u8], should_drop_replies: bool) -> Instance {
        let id = BatchId { origin: ReplicaId(replica), boot: BootCount(1), number: 0 };
        let footprint = Footprint::write(Bytes::from_static(b"k"));
        self.step(replica, Input::Submit(Value::Batch(Batch { id, logged_ms: 0, footprint, commands: Bytes::new() })));
        self.deliver(|from, to, message| match message {
            Message::PreAccept { .. } => acceptors.contains(&to),
            Message::PreAcceptOk { .. } => acceptors.contains(&from) && !should_drop_replies,
            _ => false,
        });
        Instance { lane: LaneId(replica), number: 0 }
    }

    /// Lets `replica` recover `instance`, exchanging messages only with `participants`.
    fn recover(&mut self, replica: u8, instance: Instance, participants: &[u8]) {
        self.step(replica, Input::Peer(ReplicaId(instance.lane.0), Health::Down));
        for _ in 0..200 {
            self.step(replica, Input::Expired(Timer::Tick));
            let is_recover = |message: &Message| matches!(message, Message::Recover { instance: recovered_instance, .. } if *recovered_instance == instance);
            if self.in_flight.iter().any(|(_, _, message)| is_recover(message)) {
                self.deliver(|from, to, message| {
                    let other = if from == replica { to } else { from };
                    participants.contains(&other)
                        && (is_recover(message)
                            || matches!(message, Message::RecoverOk { .. } | Message::Validate { .. } | Message::ValidateOk { .. }))
                });
                return;
            }
            self.in_flight.clear();
        }
        panic!("a failed coordinator must trigger recovery");
    }

    /// Runs all live replicas, with every link up, until `instances` are decided.
    fn run_until_decided(&mut self, instances: &[Instance]) {
        for _ in 0..1000 {
            (0..VOTER_COUNT).for_each(|replica| self.step(replica, Input::Expired(Timer::Tick)));
            self.deliver(|_, _, _| true);
            if instances.iter().all(|instance| self.decisions.contains_key(instance)) {
                return;
            }
        }
        panic!("{instances:?} are not decided: {:?}", self.protocols.iter().flatten().map(Protocol::inspect).collect::<Vec<_>>());
    }

    fn is_noop(&self, instance: Instance) -> bool {
        self.decisions[&instance].0.is_noop()
    }
}

#[test]
fn quorum_sizes_match_the_paper() {
    let sizes = |voters: usize| {
        let quorums = EPaxos::quorums(ReplicaSet::first(voters));
        (quorums.size(Phase::Accept), quorums.size(Phase::Fast))
    };
    assert_eq!((1..=9).map(sizes).collect::<Vec<_>>(), [(1, 1), (2, 2), (2, 2), (3, 3), (3, 3), (4, 4), (4, 5), (5, 5), (5, 6)]);
    for voters in 1..=16 {
        let quorums = EPaxos::quorums(ReplicaSet::first(voters));
        for (a, b) in [(Phase::Accept, Phase::Accept), (Phase::Accept, Phase::Fast), (Phase::Fast, Phase::Fast)] {
            assert_eq!(quorums.find_disjoint_quorums(a, b), None, "{voters} voters");
        }
    }
}

#[test]
fn fast_commit_survives_its_coordinator_and_one_more_voter() {
    let mut group = Group::new();
    let instance = group.propose(0, &[1, 2], false);
    assert!(group.trace_notes.contains(&"fast path"));
    let decision = group.decisions.remove(&instance).expect("the proposer has decided the instance");
    group.crash(0);
    group.crash(1);
    group.run_until_decided(&[instance]);
    assert!(group.trace_notes.contains(&"command validated"));
    assert_eq!(group.decisions[&instance], decision);
}

#[test]
fn recovery_decides_noop_if_conflicting_command_is_decided() {
    let mut group = Group::new();
    let lost_instance = group.propose(0, &[2], true);
    let decided_instance = group.propose(1, &[3, 4], false);
    assert!(!group.is_noop(decided_instance));
    group.step(1, Input::Expired(Timer::Tick));
    // Only the replicas that pre-accepted this command learn of its commit; the one that pre-accepted the other does not.
    let (value, deps) = group.decisions[&decided_instance].clone();
    for to in [3, 4] {
        let payload = concur_decision::epaxos::Payload::Command(value.clone());
        let message = Message::Commit { instance: decided_instance, payload, deps: deps.clone() };
        group.step(to, Input::Receive { from: ReplicaId(1), message });
    }
    group.in_flight.clear();
    group.crash(0);
    group.crash(1);
    group.run_until_decided(&[lost_instance]);
    assert!(group.trace_notes.contains(&"recovery in doubt"), "{:?}", group.trace_notes);
    assert!(group.is_noop(lost_instance));
}

/// The suspect instance is decided with a dependency on the other, which is then decided too.
#[test]
fn recovery_waits_for_suspect_instances() {
    let mut group = Group::new();
    let first = group.propose(0, &[2], true);
    let second = group.propose(1, &[3], true);
    group.crash(0);
    group.recover(2, first, &[1, 3]);
    assert!(group.trace_notes.contains(&"recovery in doubt"), "{:?}", group.trace_notes);
    assert!(!group.decisions.contains_key(&first));
    group.run_until_decided(&[first, second]);
    assert!(!group.is_noop(second));
    assert!(group.is_noop(first) || group.decisions[&second].1.includes(first) || group.decisions[&first].1.includes(second));
}

#[test]
fn recoveries_that_wait_for_each_other_finish() {
    let mut group = Group::new();
    let first = group.propose(0, &[2], true);
    let second = group.propose(1, &[3], true);
    // Each recovery includes the other instance's coordinator, which then crashes.
    group.recover(2, first, &[1, 3]);
    group.recover(3, second, &[0, 2]);
    assert_eq!(group.trace_notes.iter().filter(|&&note| note == "recovery in doubt").count(), 2, "{:?}", group.trace_notes);
    assert!(group.decisions.is_empty());
    group.crash(0);
    group.crash(1);
    group.run_until_decided(&[first, second]);
}

fn instance(lane: u8, number: u64) -> Instance {
    Instance { lane: LaneId(lane), number }
}

fn write_batch(key: &'static [u8], number: u64) -> Value {
    let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number };
    Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::write(Bytes::from_static(key)), commands: Bytes::new() })
}

/// The verdict of `replica` on the first command of lane 1, which writes the key "k" and depends on lane 0 up to `below`.
fn request_verdict(group: &mut Group, replica: u8, below: u64) -> Option<Verdict> {
    group.in_flight.clear();
    let (first, initial_deps) = (instance(1, 0), Deps(vec![below, 0, 0, 0, 0]));
    let ballot = concur_decision::epaxos::Ballot { round: 1, owner: ReplicaId(2) };
    group.step(replica, Input::Receive { from: ReplicaId(2), message: Message::Recover { instance: first, ballot } });
    let message = Message::Validate { instance: first, ballot, value: write_batch(b"k", 99), initial_deps };
    group.step(replica, Input::Receive { from: ReplicaId(2), message });
    group.in_flight.iter().find_map(|(_, _, message)| match message {
        Message::ValidateOk { verdict, .. } => Some(verdict.clone()),
        _ => None,
    })
}

/// A group in which replica 4 has decided and applied four commands of lane 0, on the keys "k", "k", "k" and "other".
fn group_with_four_commands() -> Group {
    let mut group = Group::new();
    for number in 0..4 {
        let payload = concur_decision::epaxos::Payload::Command(write_batch(if number == 3 { b"other" } else { b"k" }, number));
        let message = Message::Commit { instance: instance(0, number), payload, deps: Deps(vec![number, 0, 0, 0, 0]) };
        group.step(4, Input::Receive { from: ReplicaId(0), message });
    }
    let lane = Lane { below: 4, beyond: RangeSet::new() };
    group.step(4, Input::Floor(Frontier { epoch: Epoch(1), lanes: vec![lane] }));
    group
}

fn retained_count(group: &Group, replica: u8) -> u64 {
    group.protocols[usize::from(replica)].as_ref().expect("the replica is running").inspect().retained
}

#[test]
fn verdict_examines_retained_evicted_instances() {
    for (below, expected) in [(0, Verdict::Impossible), (2, Verdict::Impossible), (3, Verdict::Possible { suspects: vec![] })] {
        let mut group = group_with_four_commands();
        (0..VOTER_COUNT - 1).for_each(|peer| group.step(4, Input::Peer(ReplicaId(peer), Health::Down)));
        group.step(4, Input::Expired(Timer::Tick));
        assert_eq!(retained_count(&group, 4), 4, "no replica has pledged yet");
        assert_eq!(request_verdict(&mut group, 4, below), Some(expected), "dependencies below {below}");
    }
}

#[test]
fn compaction_waits_for_the_pledges_of_a_slow_quorum() {
    use concur_decision::epaxos::Pledge;
    let mut group = group_with_four_commands();
    (0..VOTER_COUNT - 1).for_each(|peer| group.step(4, Input::Peer(ReplicaId(peer), Health::Down)));
    let retained_after_pledge = |group: &mut Group, from: u8, pre_accepted_below: u64| {
        let pledge = Pledge { bounds: vec![4, 0, 0, 0, 0], pre_accepted_below: vec![4, pre_accepted_below, 0, 0, 0] };
        group.step(4, Input::Receive { from: ReplicaId(from), message: Message::Pledge { pledge } });
        (0..VOTER_COUNT - 1).for_each(|peer| group.step(4, Input::Peer(ReplicaId(peer), Health::Down)));
        group.step(4, Input::Expired(Timer::Tick));
        retained_count(group, 4)
    };
    assert_eq!(retained_after_pledge(&mut group, 0, 0), 4);
    assert_eq!(retained_after_pledge(&mut group, 4, 0), 4);
    // A replica that pre-accepted an instance before its pledge may have added no dependencies to it, so its pledge counts only once that
    // instance is decided.
    assert_eq!(retained_after_pledge(&mut group, 1, 1), 4);
    assert_eq!(retained_after_pledge(&mut group, 3, 0), 0);
    // A command with fewer dependencies is ruled out by a slow quorum. One with at least as many conflicts with nothing that could be
    // compacted.
    assert_eq!(request_verdict(&mut group, 4, 3), Some(Verdict::Impossible));
    let mut restarted_group = Group::new();
    let records = group.protocols[4].as_ref().expect("the replica is running").checkpoint();
    restarted_group.start(4, records);
    assert_eq!(request_verdict(&mut restarted_group, 4, 4), None, "the dependencies of a command do not change");
    assert_eq!(request_verdict(&mut restarted_group, 4, 3), Some(Verdict::Impossible));
}

/// A snapshot shows that instances are decided, but not their values, so a replica that voted on them must still respond to recoveries.
#[test]
fn votes_under_an_installed_snapshot_still_count() {
    let mut group = Group::new();
    let pre_accepted_instance = group.propose(0, &[4], true);
    let lane = Lane { below: 1, beyond: RangeSet::new() };
    let frontier = Frontier { epoch: Epoch(1), lanes: vec![lane] };
    group.step(4, Input::Installed(Mark { frontier, orders: Vec::new() }));
    group.in_flight.clear();
    let ballot = concur_decision::epaxos::Ballot { round: 1, owner: ReplicaId(2) };
    group.step(4, Input::Receive { from: ReplicaId(2), message: Message::Recover { instance: pre_accepted_instance, ballot } });
    let reports_pre_accept = |message: &Message| {
        matches!(
            message,
            Message::RecoverOk { report: concur_decision::epaxos::RecoveryReport::PreAccepted { is_unchanged: true, .. }, .. }
        )
    };
    assert!(group.in_flight.iter().any(|(_, _, message)| reports_pre_accept(message)), "{:?}", group.in_flight);
    // The pre-accepted instance also casts doubt on commands that do not depend on it, unless it is known to be a no-op.
    assert_eq!(request_verdict(&mut group, 4, 0), Some(Verdict::Possible { suspects: vec![pre_accepted_instance] }));
}
