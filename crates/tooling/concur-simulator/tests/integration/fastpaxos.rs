//! State-space search for Fast Paxos. The first voter coordinates the first ballot, which is open from slot 0. A replica that restarts or
//! suspects it is elected with a higher ballot.

use super::checks::{SearchChecks, state_budget};
use concur_base::{ReplicaId, ReplicaSet};
use concur_decision::fastpaxos::{FastPaxos, Message, Record};
use concur_decision::slots::CatchUp;
use concur_simulator::search::{SearchCase, reconfig_submission, write_submission};

/// Whether a message only propagates known state, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    match message {
        Message::Heartbeat { .. } | Message::LeadResponse { .. } | Message::DiskProbe { .. } => true,
        Message::ReadRequest { .. } | Message::ReadResponse { .. } => true,
        Message::CatchUp(catch_up) => !matches!(catch_up, CatchUp::Decisions { .. }),
        _ => false,
    }
}

/// Also drops decisions, rejections and coordinator announcements. The smaller state space lets a complete search cover more faults.
/// Replicas still learn that a later ballot is open from its proposals.
fn is_gossip_or_notice(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::CatchUp(_) | Message::Decided { .. } | Message::Nack { .. } | Message::Lead { .. })
}

fn base_case() -> SearchCase<FastPaxos> {
    SearchCase { is_irrelevant: is_gossip_or_notice, uses_clock: true, ..SearchCase::default() }
}

#[test]
fn colliding_commands_are_safe() {
    let submissions = vec![write_submission(1, 0), write_submission(2, 0)];
    SearchCase { submissions: submissions.clone(), is_irrelevant: is_gossip, ..base_case() }.check("two commands");
    SearchCase { submissions, timer_firings_max: vec![2, 0, 0], ..base_case() }.check("two commands, coordinator timeouts");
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
fn small_case() -> SearchCase<FastPaxos> {
    SearchCase {
        submissions: vec![write_submission(1, 0), write_submission(0, 0)],
        is_irrelevant: is_irrelevant_to_first_slot,
        ..base_case()
    }
}

/// The two proposers cannot reach each other, and the one that is not the coordinator is elected with a higher ballot.
fn two_coordinators_case() -> SearchCase<FastPaxos> {
    SearchCase { cut_links: vec![(0, 1)], timer_firings_max: vec![0, 2, 1], ..small_case() }
}

#[test]
fn exhaustive_collision_and_crash() {
    SearchCase { crashes_max: 1, ..small_case() }.check_exhaustively("fastpaxos", "a collision, a crash");
}

#[test]
fn exhaustive_two_coordinators_and_crash() {
    for victim in (0..3).map(ReplicaId) {
        let crashable_replicas = ReplicaSet::one(victim);
        SearchCase { crashes_max: 1, crashable_replicas, ..two_coordinators_case() }
            .check_exhaustively("fastpaxos", &format!("two coordinators; {victim} crashes"));
    }
}

#[test]
fn reconfig_entry_during_fast_round_is_safe() {
    SearchCase {
        submissions: vec![write_submission(1, 0), reconfig_submission(0, 0)],
        crashes_max: 1,
        is_irrelevant: is_gossip_or_notice,
        ..small_case()
    }
    .check("a reconfiguration entry, a crash");
}

#[test]
fn random_walks_are_safe() {
    let submissions =
        vec![write_submission(0, 0), write_submission(1, 0), write_submission(2, 0), write_submission(0, 1), write_submission(1, 1)];
    for delivers_own_messages_first in [false, true] {
        let (submissions, timer_firings_max) = (submissions.clone(), vec![8; 3]);
        let case = SearchCase {
            submissions,
            crashes_max: 2,
            timer_firings_max,
            delivers_own_messages_first,
            is_irrelevant: is_gossip,
            ..base_case()
        };
        case.run_random_walks("five commands", state_budget() / 40);
    }
    let (submissions, timer_firings_max) =
        (vec![write_submission(4, 0), write_submission(1, 0), reconfig_submission(0, 0)], vec![4, 4, 4, 4, 4]);
    SearchCase { voter_count: 5, submissions, crashes_max: 2, timer_firings_max, ..base_case() }
        .run_random_walks("five voters and a reconfiguration entry", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. });
    SearchCase { is_lost, crashes_max: 1, ..small_case() }.check_up_to("votes are lost", usize::MAX);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_promises() {
    let is_lost = |record: &Record| matches!(record, Record::Promised { .. } | Record::SlotPromised { .. });
    SearchCase { is_lost, crashes_max: 1, crashable_replicas: ReplicaSet::one(ReplicaId(2)), ..two_coordinators_case() }
        .check_up_to("promises are lost", usize::MAX);
}
