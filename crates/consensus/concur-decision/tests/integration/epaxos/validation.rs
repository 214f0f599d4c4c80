//! Recovery in groups of five, where more than one voter may be outside a fast quorum.

use super::world::{World, frontier, instance, mark, setup, write_batch};
use crate::common::{batch_with, replica_id};
use concur_base::*;
use concur_decision::epaxos::{Deps, EPaxos, Message, Timer, Verdict};

const VOTER_COUNT: usize = 5;

impl World {
    /// Crashes a replica, and tells the others.
    fn fail(&mut self, replica: usize) {
        self.crash(replica, 0);
        (0..VOTER_COUNT).for_each(|other| self.step(other, Input::Peer(replica_id(replica), Health::Down)));
    }

    /// Delivers the messages that pass `filter`, including those sent in response, and drops the rest.
    fn deliver_only(&mut self, filter: impl Fn(usize, usize, &Message) -> bool) {
        self.deliver_all_except(|from, to, message| from != to && !filter(from.0.into(), to.0.into(), message));
        self.in_flight.clear();
    }

    /// Proposes a command on one key at `replica`, which `acceptors` pre-accept. All replies are lost if `should_drop_replies` is set.
    fn propose(&mut self, replica: usize, acceptors: &[usize], should_drop_replies: bool) -> Instance {
        self.step(replica, Input::Submit(write_batch(replica, 0)));
        self.deliver_only(|from, to, message| match message {
            Message::PreAccept { .. } => acceptors.contains(&to),
            Message::PreAcceptOk { .. } => acceptors.contains(&from) && !should_drop_replies,
            _ => false,
        });
        instance(replica as u8, 0)
    }

    /// Lets `replica` recover `instance`, exchanging messages only with `participants`.
    fn recover_instance(&mut self, replica: usize, instance: Instance, participants: &[usize]) {
        self.step(replica, Input::Peer(ReplicaId(instance.lane.0), Health::Down));
        for _ in 0..200 {
            self.step(replica, Input::Expired(Timer::Tick));
            let is_recover = |message: &Message| matches!(message, Message::Recover { instance: recovered_instance, .. } if *recovered_instance == instance);
            if self.in_flight.iter().any(|(_, _, message)| is_recover(message)) {
                self.deliver_only(|from, to, message| {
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
            self.deliver_all();
            if instances.iter().all(|instance| self.decisions.contains_key(instance)) {
                return;
            }
        }
        panic!(
            "{instances:?} are not decided: {:?}",
            self.nodes.iter().flat_map(|node| &node.protocol).map(Protocol::inspect).collect::<Vec<_>>()
        );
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
    let mut world = World::new(setup(VOTER_COUNT));
    let instance = world.propose(0, &[1, 2], false);
    assert!(world.note_count("fast path") > 0);
    let decision = world.decisions.remove(&instance).expect("the proposer has decided the instance");
    world.fail(0);
    world.fail(1);
    world.run_until_decided(&[instance]);
    assert!(world.note_count("command validated") > 0);
    assert_eq!(world.decisions[&instance], decision);
}

#[test]
fn recovery_decides_noop_if_conflicting_command_is_decided() {
    let mut world = World::new(setup(VOTER_COUNT));
    let lost_instance = world.propose(0, &[2], true);
    let decided_instance = world.propose(1, &[3, 4], false);
    assert!(!world.is_noop(decided_instance));
    world.step(1, Input::Expired(Timer::Tick));
    // Only the replicas that pre-accepted this command learn of its commit; the one that pre-accepted the other does not.
    let (value, deps) = world.decisions[&decided_instance].clone();
    for to in [3, 4] {
        let payload = concur_decision::epaxos::Payload::Command(value.clone());
        let message = Message::Commit { instance: decided_instance, payload, deps: deps.clone() };
        world.step(to, Input::Receive { from: ReplicaId(1), message });
    }
    world.in_flight.clear();
    world.fail(0);
    world.fail(1);
    world.run_until_decided(&[lost_instance]);
    assert!(world.note_count("recovery in doubt") > 0, "{:?}", world.trace_note_counts);
    assert!(world.is_noop(lost_instance));
}

/// The suspect instance is decided with a dependency on the other, which is then decided too.
#[test]
fn recovery_waits_for_suspect_instances() {
    let mut world = World::new(setup(VOTER_COUNT));
    let first = world.propose(0, &[2], true);
    let second = world.propose(1, &[3], true);
    world.fail(0);
    world.recover_instance(2, first, &[1, 3]);
    assert!(world.note_count("recovery in doubt") > 0, "{:?}", world.trace_note_counts);
    assert!(!world.decisions.contains_key(&first));
    world.run_until_decided(&[first, second]);
    assert!(!world.is_noop(second));
    assert!(world.is_noop(first) || world.decisions[&second].1.includes(first) || world.decisions[&first].1.includes(second));
}

#[test]
fn recoveries_that_wait_for_each_other_finish() {
    let mut world = World::new(setup(VOTER_COUNT));
    let first = world.propose(0, &[2], true);
    let second = world.propose(1, &[3], true);
    // Each recovery includes the other instance's coordinator, which then crashes.
    world.recover_instance(2, first, &[1, 3]);
    world.recover_instance(3, second, &[0, 2]);
    assert_eq!(world.note_count("recovery in doubt"), 2, "{:?}", world.trace_note_counts);
    assert!(world.decisions.is_empty());
    world.fail(0);
    world.fail(1);
    world.run_until_decided(&[first, second]);
}

/// The verdict of `replica` on the first command of lane 1, which writes the key "k" and depends on lane 0 up to `below`.
fn request_verdict(world: &mut World, replica: usize, below: u64) -> Option<Verdict> {
    world.in_flight.clear();
    let (first, initial_deps) = (instance(1, 0), Deps(vec![below, 0, 0, 0, 0]));
    let ballot = concur_decision::epaxos::Ballot { round: 1, owner: ReplicaId(2) };
    world.step(replica, Input::Receive { from: ReplicaId(2), message: Message::Recover { instance: first, ballot } });
    let message = Message::Validate { instance: first, ballot, value: write_batch(0, 99), initial_deps };
    world.step(replica, Input::Receive { from: ReplicaId(2), message });
    world.in_flight.iter().find_map(|(_, _, message)| match message {
        Message::ValidateOk { verdict, .. } => Some(verdict.clone()),
        _ => None,
    })
}

/// A world in which replica 4 has decided and applied four commands of lane 0, on the keys "k", "k", "k" and "other".
fn world_with_four_commands() -> World {
    let mut world = World::new(setup(VOTER_COUNT));
    for (number, key) in (0..).zip(["k", "k", "k", "other"]) {
        let payload = concur_decision::epaxos::Payload::Command(batch_with(Footprint::write(key.into()), 0, number));
        let message = Message::Commit { instance: instance(0, number), payload, deps: Deps(vec![number, 0, 0, 0, 0]) };
        world.step(4, Input::Receive { from: ReplicaId(0), message });
    }
    world.step(4, Input::Floor(frontier(&[4])));
    world
}

#[test]
fn verdict_examines_retained_evicted_instances() {
    for (below, expected) in [(0, Verdict::Impossible), (2, Verdict::Impossible), (3, Verdict::Possible { suspects: vec![] })] {
        let mut world = world_with_four_commands();
        (0..VOTER_COUNT - 1).for_each(|peer| world.step(4, Input::Peer(replica_id(peer), Health::Down)));
        world.step(4, Input::Expired(Timer::Tick));
        assert_eq!(world.inspect(4).retained, 4, "no replica has pledged yet");
        assert_eq!(request_verdict(&mut world, 4, below), Some(expected), "dependencies below {below}");
    }
}

#[test]
fn compaction_waits_for_the_pledges_of_a_slow_quorum() {
    use concur_decision::epaxos::Pledge;
    let mut world = world_with_four_commands();
    (0..VOTER_COUNT - 1).for_each(|peer| world.step(4, Input::Peer(replica_id(peer), Health::Down)));
    let retained_after_pledge = |world: &mut World, from: usize, pre_accepted_below: u64| {
        let pledge = Pledge { bounds: vec![4, 0, 0, 0, 0], pre_accepted_below: vec![4, pre_accepted_below, 0, 0, 0] };
        world.step(4, Input::Receive { from: replica_id(from), message: Message::Pledge { pledge } });
        (0..VOTER_COUNT - 1).for_each(|peer| world.step(4, Input::Peer(replica_id(peer), Health::Down)));
        world.step(4, Input::Expired(Timer::Tick));
        world.inspect(4).retained
    };
    assert_eq!(retained_after_pledge(&mut world, 0, 0), 4);
    assert_eq!(retained_after_pledge(&mut world, 4, 0), 4);
    // A replica that pre-accepted an instance before its pledge may have added no dependencies to it, so its pledge counts only once that
    // instance is decided.
    assert_eq!(retained_after_pledge(&mut world, 1, 1), 4);
    assert_eq!(retained_after_pledge(&mut world, 3, 0), 0);
    // A command with fewer dependencies is ruled out by a slow quorum. One with at least as many conflicts with nothing that could be
    // compacted.
    assert_eq!(request_verdict(&mut world, 4, 3), Some(Verdict::Impossible));
    let mut records = vec![Vec::new(); VOTER_COUNT];
    records[4] = world.nodes[4].protocol.as_ref().expect("the replica is running").checkpoint();
    let mut restarted_world = World::from_records(setup(VOTER_COUNT), records);
    assert_eq!(request_verdict(&mut restarted_world, 4, 4), None, "the dependencies of a command do not change");
    assert_eq!(request_verdict(&mut restarted_world, 4, 3), Some(Verdict::Impossible));
}

/// A snapshot shows that instances are decided, but not their values, so a replica that voted on them must still respond to recoveries.
#[test]
fn votes_under_an_installed_snapshot_still_count() {
    let mut world = World::new(setup(VOTER_COUNT));
    let pre_accepted_instance = world.propose(0, &[4], true);
    world.step(4, Input::Installed(mark(&[1])));
    world.in_flight.clear();
    let ballot = concur_decision::epaxos::Ballot { round: 1, owner: ReplicaId(2) };
    world.step(4, Input::Receive { from: ReplicaId(2), message: Message::Recover { instance: pre_accepted_instance, ballot } });
    let reports_pre_accept = |message: &Message| {
        matches!(
            message,
            Message::RecoverOk { report: concur_decision::epaxos::RecoveryReport::PreAccepted { is_unchanged: true, .. }, .. }
        )
    };
    assert!(world.in_flight.iter().any(|(_, _, message)| reports_pre_accept(message)), "{:?}", world.in_flight);
    // The pre-accepted instance also casts doubt on commands that do not depend on it, unless it is known to be a no-op.
    assert_eq!(request_verdict(&mut world, 4, 0), Some(Verdict::Possible { suspects: vec![pre_accepted_instance] }));
}
