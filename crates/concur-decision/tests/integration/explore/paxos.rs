//! State-space search for classic Paxos. Suspicion is immediate: any replica may recover any slot that it knows of, at any moment.

use super::explorer::{Case, reconfig_entry, state_budget, write};
use concur_decision::paxos::{Message, Paxos, Record};

/// Whether a message only propagates known state, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    matches!(message, Message::CatchUp(_) | Message::ValueRequest { .. } | Message::ReadRequest { .. } | Message::ReadResponse { .. })
}

/// Also drops rejections, and decisions that do not respond to a request. The smaller state space lets a complete search cover more faults.
fn is_gossip_or_notice(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::Nack { .. }) || matches!(message, Message::Decided { values, .. } if values.is_empty())
}

fn case() -> Case<Paxos> {
    Case { is_irrelevant: is_gossip_or_notice, ..Case::default() }
}

#[test]
fn two_commands_are_safe() {
    let submits = vec![write(0, 0), write(1, 0)];
    Case { submits: submits.clone(), is_irrelevant: is_gossip, ..case() }.check("two commands");
    Case { submits, timers: vec![0, 0, 1], ..case() }.check("two commands, a suspicion");
}

#[test]
fn two_commands_are_safe_with_crash_and_suspicion() {
    let submits = vec![write(0, 0), write(0, 1)];
    Case { submits: vec![write(0, 0), write(1, 0)], crashes: 1, ..case() }.check("two commands, a crash");
    Case { submits: submits.clone(), crashes: 1, timers: vec![1, 0, 0], ..case() }
        .check("two commands from one replica, which crashes and restarts");
    Case { submits, crashes: 1, timers: vec![0, 0, 1], ..case() }.check("two commands from one replica, a crash, a suspicion");
}

#[test]
fn one_command_is_safe_under_every_fault() {
    Case { submits: vec![write(0, 0)], timers: vec![1, 1, 1], ..case() }.check("one command, all suspect");
    Case { submits: vec![write(0, 0)], crashes: 1, timers: vec![0, 1, 1], ..case() }.check("one command, two suspect, a crash");
    Case { submits: vec![write(0, 0)], crashes: 1, timers: vec![1, 1, 0], ..case() }.check("one command, a crash, its own suspicion");
}

/// A case small enough for a complete search: two of three replicas compete for one slot at different ballots, and each reaches only the
/// third. One replica crashes at any moment and restarts.
fn small_case() -> Case<Paxos> {
    Case { submits: vec![write(0, 0), write(1, 0)], crashes: 1, cut_links: vec![(0, 1)], ..case() }
}

#[test]
fn exhaustive_two_ballots_and_crash() {
    small_case().check_exhaustively("paxos", "two ballots, a crash");
    let (rivals, submits) = (vec![write(0, 0)], vec![write(1, 0)]);
    Case { rivals, submits, timers: vec![1, 0, 0], ..small_case() }.check("two ballots and a third, a crash");
    Case { timers: vec![0, 1, 0], ..small_case() }.check("two ballots and another, a crash");
}

#[test]
fn rival_and_reconfig_entry_are_safe() {
    let rivals = vec![write(0, 0)];
    Case { rivals, submits: vec![reconfig_entry(1, 0)], crashes: 1, timers: vec![1, 0, 0], ..case() }
        .check("a rival and a reconfiguration entry, a crash");
}

#[test]
fn random_walks_are_safe() {
    let submits = vec![write(0, 0), write(1, 0), write(2, 0), write(0, 1), write(1, 1)];
    for own_messages_first in [false, true] {
        let (submits, timers) = (submits.clone(), vec![4; 3]);
        let case = Case { submits, crashes: 2, timers, own_messages_first, is_irrelevant: is_gossip, ..case() };
        case.walk("five commands", state_budget() / 40);
    }
    let (submits, timers) = (vec![write(4, 0), write(1, 0)], vec![2, 0, 2, 0, 1]);
    Case { voters: 5, submits, crashes: 2, timers, ..case() }.walk("five voters", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. } | Record::AcceptedNoops { .. } | Record::Chosen { .. });
    Case { is_lost, ..small_case() }.check_within("votes are lost", usize::MAX);
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_promises() {
    let is_lost = |record: &Record| matches!(record, Record::Promised { .. });
    Case { is_lost, ..small_case() }.check_within("promises are lost", usize::MAX);
}
