//! State-space search for Fast Paxos. The first voter coordinates the first ballot, which is open from slot 0. A replica that restarts or
//! suspects it is elected with a higher ballot.

use super::explorer::{Case, reconfig_entry, state_budget, write};
use concur_core::{ReplicaId, ReplicaSet};
use concur_decision::fastpaxos::{FastPaxos, Message, Record};
use concur_decision::slots::CatchUp;

/// Whether a message only propagates known state, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    match message {
        Message::Heartbeat { .. } | Message::LeadResponse { .. } | Message::DiskProbe { .. } => true,
        Message::ReadRequest { .. } | Message::ReadResponse { .. } => true,
        Message::CatchUp(learn) => !matches!(learn, CatchUp::Decisions { .. }),
        _ => false,
    }
}

/// Also drops decisions, rejections and coordinator announcements. The smaller state space lets a complete search cover more faults.
/// Replicas still learn that a later ballot is open from its proposals.
fn is_gossip_or_notice(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::CatchUp(_) | Message::Decided { .. } | Message::Nack { .. } | Message::Lead { .. })
}

fn case() -> Case<FastPaxos> {
    Case { is_irrelevant: is_gossip_or_notice, uses_clock: true, ..Case::default() }
}

#[test]
fn colliding_commands_are_safe() {
    let submits = vec![write(1, 0), write(2, 0)];
    Case { submits: submits.clone(), is_irrelevant: is_gossip, ..case() }.check("two commands");
    Case { submits, timers: vec![2, 0, 0], ..case() }.check("two commands, coordinator timeouts");
}

/// Also drops messages about later slots, so a value that loses the first slot is not explored further.
fn is_irrelevant_to_first_slot(message: &Message) -> bool {
    match message {
        Message::Propose { slot, .. } | Message::Accept { slot, .. } | Message::PrepareSlot { slot, .. } => *slot > 0,
        _ => is_gossip_or_notice(message),
    }
}

/// A case small enough for a complete search: the coordinator and another replica propose in one slot, and votes are cast in the fast round
/// and in its recovery round.
fn small_case() -> Case<FastPaxos> {
    Case { submits: vec![write(1, 0), write(0, 0)], is_irrelevant: is_irrelevant_to_first_slot, ..case() }
}

/// The two proposers cannot reach each other, and the one that is not the coordinator is elected with a higher ballot.
fn two_coordinators_case() -> Case<FastPaxos> {
    Case { cut_links: vec![(0, 1)], timers: vec![0, 2, 1], ..small_case() }
}

#[test]
fn exhaustive_collision_and_crash() {
    Case { crashes: 1, ..small_case() }.check_exhaustively("fastpaxos", "a collision, a crash");
}

#[test]
fn exhaustive_two_coordinators_and_crash() {
    for victim in (0..3).map(ReplicaId) {
        let crashable = ReplicaSet::one(victim);
        Case { crashes: 1, crashable, ..two_coordinators_case() }
            .check_exhaustively("fastpaxos", &format!("two coordinators; {victim} crashes"));
    }
}

#[test]
fn reconfig_entry_during_fast_round_is_safe() {
    Case { submits: vec![write(1, 0), reconfig_entry(0, 0)], crashes: 1, is_irrelevant: is_gossip_or_notice, ..small_case() }
        .check("a reconfiguration entry, a crash");
}

#[test]
fn random_walks_are_safe() {
    let submits = vec![write(0, 0), write(1, 0), write(2, 0), write(0, 1), write(1, 1)];
    for own_messages_first in [false, true] {
        let (submits, timers) = (submits.clone(), vec![8; 3]);
        let case = Case { submits, crashes: 2, timers, own_messages_first, is_irrelevant: is_gossip, ..case() };
        case.walk("five commands", state_budget() / 40);
    }
    let (submits, timers) = (vec![write(4, 0), write(1, 0), reconfig_entry(0, 0)], vec![4, 4, 4, 4, 4]);
    Case { voters: 5, submits, crashes: 2, timers, ..case() }.walk("five voters and a reconfiguration entry", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. });
    Case { is_lost, crashes: 1, ..small_case() }.check_within("votes are lost", usize::MAX);
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_promises() {
    let is_lost = |record: &Record| matches!(record, Record::Promised { .. } | Record::SlotPromised { .. });
    Case { is_lost, crashes: 1, crashable: ReplicaSet::one(ReplicaId(2)), ..two_coordinators_case() }
        .check_within("promises are lost", usize::MAX);
}
