//! State-space search for Multi-Paxos. The protocol reads the clock, which advances only at the replica whose timer fires.

use super::explorer::{Case, reconfig_entry, state_budget, write};
use concur_core::{ReplicaId, ReplicaSet};
use concur_decision::multipaxos::{Message, MultiPaxos, Record};

/// Whether a message is a heartbeat, a read or only propagates decisions, so that dropping it does not affect safety.
fn is_irrelevant(message: &Message) -> bool {
    matches!(
        message,
        Message::Heartbeat { .. }
            | Message::HeartbeatResponse { .. }
            | Message::ReadIndexRequest { .. }
            | Message::ReadIndexResponse { .. }
            | Message::ReadIndexRejected { .. }
            | Message::Decided { .. }
            | Message::StaleBallot { .. }
            | Message::CatchUp(_)
    )
}

/// The first replica is the initial leader; the others campaign when their timers fire.
fn case() -> Case<MultiPaxos> {
    let (first_leader, timers) = (Some(ReplicaId(0)), vec![0, 1, 1]);
    Case {
        submits: vec![write(0, 0), write(1, 0)],
        first_leader,
        timers,
        uses_clock: true,
        is_irrelevant: is_irrelevant,
        ..Case::default()
    }
}

/// A case small enough for a complete search: the initial leader and its successor cannot reach each other.
fn small_case() -> Case<MultiPaxos> {
    Case { cut_links: vec![(0, 1)], ..case() }
}

#[test]
fn exhaustive_two_leaders_and_crash() {
    for victim in (0..3).map(ReplicaId) {
        let crashable = ReplicaSet::one(victim);
        Case { crashes: 1, crashable, ..small_case() }.check_exhaustively("multipaxos", &format!("two leaders; {victim} crashes"));
    }
}

#[test]
fn leader_and_two_candidates_are_safe() {
    case().check("a leader, two candidates");
    Case { crashes: 1, ..case() }.check("a leader, two candidates, a crash");
    Case { submits: vec![write(0, 0), reconfig_entry(1, 0)], crashes: 1, ..case() }
        .check("a leader, two candidates, a reconfiguration entry, a crash");
}

#[test]
fn random_walks_are_safe() {
    Case { crashes: 2, timers: vec![3; 3], ..case() }.walk("elections and crashes", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. });
    Case { is_lost, crashes: 1, ..small_case() }.check_within("votes are lost", usize::MAX);
}
