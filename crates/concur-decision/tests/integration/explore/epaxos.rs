//! State-space search for EPaxos. The explorer's election timeout is shorter than a heartbeat, so replicas suspect each other immediately
//! and any suspicion may be wrong.

use super::explorer::{Case, reconfig_entry, state_budget, write};
use concur_core::{ReplicaId, Value};
use concur_decision::epaxos::{EPaxos, Message, Record};

/// Whether a message only propagates decisions, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    matches!(message, Message::Heartbeat { .. } | Message::Pledge { .. } | Message::CatchUpRequest { .. } | Message::CatchUpResponse { .. })
}

/// Also drops commits and rejections. The smaller state space lets a complete search cover more faults.
fn is_gossip_or_commit(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::Commit { .. } | Message::Nack { .. })
}

fn check(name: &str, submits: Vec<(ReplicaId, Value)>, crashes: u8, timers: [u8; 3], is_irrelevant: fn(&Message) -> bool) {
    Case::<EPaxos> { submits, crashes, timers: timers.to_vec(), is_irrelevant, ..Case::default() }.check(name);
}

/// Places a rival at the first replica, so that the last replica's command takes the slow path if the first is in its quorum.
fn check_against_rival(name: &str, crashes: u8, timers: [u8; 3]) {
    let (rivals, submits, timers) = (vec![write(0, 0)], vec![write(2, 0)], timers.to_vec());
    Case::<EPaxos> { rivals, submits, crashes, timers, is_irrelevant: is_gossip_or_commit, ..Case::default() }.check(name);
}

#[test]
fn two_commands_are_safe() {
    check("two commands", vec![write(0, 0), write(1, 0)], 0, [0, 0, 0], is_gossip);
    check("two commands, a suspicion", vec![write(0, 0), write(1, 0)], 0, [0, 0, 1], is_gossip_or_commit);
}

#[test]
fn one_command_is_safe_under_every_fault() {
    check("one command, all suspect", vec![write(0, 0)], 0, [1, 1, 1], is_gossip_or_commit);
    check("one command, two suspect, a crash", vec![write(0, 0)], 1, [0, 1, 1], is_gossip_or_commit);
}

#[test]
fn slow_path_is_safe_with_suspicions() {
    check_against_rival("a rival, two suspect", 0, [1, 1, 0]);
    check_against_rival("a rival, one suspects, a crash", 1, [0, 1, 0]);
    check_against_rival("a rival, the coordinator crashes and restarts", 1, [0, 0, 2]);
}

#[test]
fn two_commands_are_safe_with_crash_and_suspicion() {
    check("two commands, a crash, a suspicion", vec![write(0, 0), write(1, 0)], 1, [0, 0, 1], is_gossip_or_commit);
    check("two commands, a crash, its own suspicion", vec![write(0, 0), write(1, 0)], 1, [1, 0, 0], is_gossip_or_commit);
}

/// A case small enough for a complete search: one command, a conflicting command that only one replica knows, a recovery whether or not the
/// coordinator is alive, and a crash and restart of any replica at any moment.
fn small_case() -> Case<EPaxos> {
    let (rivals, submits, timers) = (vec![write(1, 0)], vec![write(0, 0)], vec![0, 0, 1]);
    Case { rivals, submits, timers, crashes: 1, is_irrelevant: is_gossip_or_commit, ..Case::default() }
}

#[test]
fn exhaustive_rival_recovery_and_crash() {
    small_case().check_exhaustively("epaxos", "a rival, a recovery, a crash");
    let two = Case { timers: vec![1, 0, 1], cut_links: vec![(0, 1)], ..small_case() };
    two.check_exhaustively("epaxos", "a rival, its own recovery and another's, a crash");
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Committed { .. } | Record::PreAccepted { .. } | Record::Accepted { .. });
    Case { is_lost, ..small_case() }.check_within("votes are lost", usize::MAX);
}

#[test]
fn three_commands_are_safe() {
    check("three commands", vec![write(0, 0), write(1, 0), write(2, 0)], 0, [0, 0, 0], is_gossip_or_commit);
}

#[test]
fn reconfig_entry_and_command_are_safe() {
    check("a reconfiguration entry and a command", vec![reconfig_entry(0, 0), write(1, 0)], 0, [0, 0, 0], is_gossip_or_commit);
    check("a reconfiguration entry and a command, a suspicion", vec![reconfig_entry(0, 0), write(1, 0)], 0, [0, 0, 1], is_gossip_or_commit);
}

#[test]
fn random_walks_are_safe() {
    let submits = vec![write(0, 0), write(1, 0), write(2, 0), write(0, 1), write(1, 1)];
    for own_messages_first in [false, true] {
        let (submits, timers) = (submits.clone(), vec![4; 3]);
        let case = Case::<EPaxos> { submits, crashes: 2, timers, own_messages_first, is_irrelevant: is_gossip, ..Case::default() };
        case.walk("five commands", state_budget() / 40);
    }
    // Five voters, so that more than one voter may be outside a fast quorum.
    let (submits, timers) = (vec![write(4, 0), write(1, 0)], vec![2, 0, 1, 0, 0]);
    let case = Case::<EPaxos> { voters: 5, submits, crashes: 1, timers, is_irrelevant: is_gossip_or_commit, ..Case::default() };
    case.walk("five voters", state_budget() / 4);
    // Two conflicting commands, each pre-accepted by some voters, whose coordinators may crash. A command that may have committed on the
    // fast path is validated.
    let (submits, timers) = (vec![write(0, 0), write(1, 0)], vec![0, 0, 2, 2, 2]);
    let case = Case::<EPaxos> { voters: 5, submits, crashes: 2, timers, is_irrelevant: is_gossip_or_commit, ..Case::default() };
    case.walk("five voters, two commands to validate", state_budget() / 4);
    // One replica votes for a no-op and another for the command, with a second command in between.
    let (rivals, submits, timers) = (vec![write(0, 0)], vec![write(2, 0), write(1, 0)], vec![1, 1, 0]);
    let case = Case::<EPaxos> { rivals, submits, timers, is_irrelevant: is_gossip_or_commit, ..Case::default() };
    case.walk("a rival and two commands", state_budget() / 4);
}
