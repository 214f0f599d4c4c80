//! State-space search for EPaxos. The explorer's election timeout is shorter than a heartbeat, so replicas suspect each other immediately
//! and any suspicion may be wrong.

use super::checks::{SearchChecks, state_budget};
use concur_base::{ReplicaId, Value};
use concur_decision::epaxos::{EPaxos, Message, Record};
use concur_simulator::search::{SearchCase, reconfig_submission, write_submission};

/// Whether a message only propagates decisions, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    matches!(message, Message::Heartbeat { .. } | Message::Pledge { .. } | Message::CatchUpRequest { .. } | Message::CatchUpResponse { .. })
}

/// Also drops commits and rejections. The smaller state space lets a complete search cover more faults.
fn is_gossip_or_commit(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::Commit { .. } | Message::Nack { .. })
}

fn check(
    name: &str,
    submissions: Vec<(ReplicaId, Value)>,
    crashes_max: u8,
    timer_firings_max: [u8; 3],
    is_irrelevant: fn(&Message) -> bool,
) {
    SearchCase::<EPaxos> {
        submissions,
        crashes_max,
        timer_firings_max: timer_firings_max.to_vec(),
        is_irrelevant,
        ..SearchCase::default()
    }
    .check(name);
}

/// Places a rival at the first replica, so that the last replica's command takes the slow path if the first is in its quorum.
fn check_against_rival(name: &str, crashes_max: u8, timer_firings_max: [u8; 3]) {
    let (rival_proposals, submissions, timer_firings_max) =
        (vec![write_submission(0, 0)], vec![write_submission(2, 0)], timer_firings_max.to_vec());
    SearchCase::<EPaxos> {
        rival_proposals,
        submissions,
        crashes_max,
        timer_firings_max,
        is_irrelevant: is_gossip_or_commit,
        ..SearchCase::default()
    }
    .check(name);
}

#[test]
fn two_commands_are_safe() {
    check("two commands", vec![write_submission(0, 0), write_submission(1, 0)], 0, [0, 0, 0], is_gossip);
    check("two commands, a suspicion", vec![write_submission(0, 0), write_submission(1, 0)], 0, [0, 0, 1], is_gossip_or_commit);
}

#[test]
fn one_command_is_safe_under_every_fault() {
    check("one command, all suspect", vec![write_submission(0, 0)], 0, [1, 1, 1], is_gossip_or_commit);
    check("one command, two suspect, a crash", vec![write_submission(0, 0)], 1, [0, 1, 1], is_gossip_or_commit);
}

#[test]
fn slow_path_is_safe_with_suspicions() {
    check_against_rival("a rival, two suspect", 0, [1, 1, 0]);
    check_against_rival("a rival, one suspects, a crash", 1, [0, 1, 0]);
    check_against_rival("a rival, the coordinator crashes and restarts", 1, [0, 0, 2]);
}

#[test]
fn two_commands_are_safe_with_crash_and_suspicion() {
    check("two commands, a crash, a suspicion", vec![write_submission(0, 0), write_submission(1, 0)], 1, [0, 0, 1], is_gossip_or_commit);
    check(
        "two commands, a crash, its own suspicion",
        vec![write_submission(0, 0), write_submission(1, 0)],
        1,
        [1, 0, 0],
        is_gossip_or_commit,
    );
}

/// A case small enough for a complete search: one command, a conflicting command that only one replica knows, a recovery whether or not the
/// coordinator is alive, and a crash and restart of any replica at any moment.
fn small_case() -> SearchCase<EPaxos> {
    let (rival_proposals, submissions, timer_firings_max) = (vec![write_submission(1, 0)], vec![write_submission(0, 0)], vec![0, 0, 1]);
    SearchCase {
        rival_proposals,
        submissions,
        timer_firings_max,
        crashes_max: 1,
        is_irrelevant: is_gossip_or_commit,
        ..SearchCase::default()
    }
}

#[test]
fn exhaustive_rival_recovery_and_crash() {
    small_case().check_exhaustively("epaxos", "a rival, a recovery, a crash");
    let two_recoveries_case = SearchCase { timer_firings_max: vec![1, 0, 1], cut_links: vec![(0, 1)], ..small_case() };
    two_recoveries_case.check_exhaustively("epaxos", "a rival, its own recovery and another's, a crash");
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Committed { .. } | Record::PreAccepted { .. } | Record::Accepted { .. });
    SearchCase { is_lost, ..small_case() }.check_up_to("votes are lost", usize::MAX);
}

#[test]
fn three_commands_are_safe() {
    check(
        "three commands",
        vec![write_submission(0, 0), write_submission(1, 0), write_submission(2, 0)],
        0,
        [0, 0, 0],
        is_gossip_or_commit,
    );
}

#[test]
fn reconfig_entry_and_command_are_safe() {
    check(
        "a reconfiguration entry and a command",
        vec![reconfig_submission(0, 0), write_submission(1, 0)],
        0,
        [0, 0, 0],
        is_gossip_or_commit,
    );
    check(
        "a reconfiguration entry and a command, a suspicion",
        vec![reconfig_submission(0, 0), write_submission(1, 0)],
        0,
        [0, 0, 1],
        is_gossip_or_commit,
    );
}

#[test]
fn random_walks_are_safe() {
    let submissions =
        vec![write_submission(0, 0), write_submission(1, 0), write_submission(2, 0), write_submission(0, 1), write_submission(1, 1)];
    for delivers_own_messages_first in [false, true] {
        let (submissions, timer_firings_max) = (submissions.clone(), vec![4; 3]);
        let case = SearchCase::<EPaxos> {
            submissions,
            crashes_max: 2,
            timer_firings_max,
            delivers_own_messages_first,
            is_irrelevant: is_gossip,
            ..SearchCase::default()
        };
        case.run_random_walks("five commands", state_budget() / 40);
    }
    // Five voters, so that more than one voter may be outside a fast quorum.
    let (submissions, timer_firings_max) = (vec![write_submission(4, 0), write_submission(1, 0)], vec![2, 0, 1, 0, 0]);
    let case = SearchCase::<EPaxos> {
        voter_count: 5,
        submissions,
        crashes_max: 1,
        timer_firings_max,
        is_irrelevant: is_gossip_or_commit,
        ..SearchCase::default()
    };
    case.run_random_walks("five voters", state_budget() / 4);
    // Two conflicting commands, each pre-accepted by some voters, whose coordinators may crash. A command that may have committed on the
    // fast path is validated.
    let (submissions, timer_firings_max) = (vec![write_submission(0, 0), write_submission(1, 0)], vec![0, 0, 2, 2, 2]);
    let case = SearchCase::<EPaxos> {
        voter_count: 5,
        submissions,
        crashes_max: 2,
        timer_firings_max,
        is_irrelevant: is_gossip_or_commit,
        ..SearchCase::default()
    };
    case.run_random_walks("five voters, two commands to validate", state_budget() / 4);
    // One replica votes for a no-op and another for the command, with a second command in between.
    let (rival_proposals, submissions, timer_firings_max) =
        (vec![write_submission(0, 0)], vec![write_submission(2, 0), write_submission(1, 0)], vec![1, 1, 0]);
    let case = SearchCase::<EPaxos> {
        rival_proposals,
        submissions,
        timer_firings_max,
        is_irrelevant: is_gossip_or_commit,
        ..SearchCase::default()
    };
    case.run_random_walks("a rival and two commands", state_budget() / 4);
}
