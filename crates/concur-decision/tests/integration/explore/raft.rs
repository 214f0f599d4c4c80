//! State-space search for Raft. The protocol reads the clock, which advances only at the replica whose timer fires.

use super::explorer::{Case, state_budget, write};
use concur_core::{ReplicaId, ReplicaSet};
use concur_decision::raft::{Message, Raft, Record};

/// Whether a message is a heartbeat or a read, so that dropping it does not affect safety.
fn is_irrelevant(message: &Message) -> bool {
    matches!(
        message,
        Message::Heartbeat { .. }
            | Message::HeartbeatResponse { .. }
            | Message::ReadIndexRequest { .. }
            | Message::ReadIndexResponse { .. }
    )
}

/// The first replica is the initial leader; the others campaign when their timers fire.
fn case() -> Case<Raft> {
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
fn small_case() -> Case<Raft> {
    Case { cut_links: vec![(0, 1)], ..case() }
}

/// The cases of the complete search, by name.
fn two_leader_cases() -> impl Iterator<Item = (String, Case<Raft>)> {
    let case = |victim| (format!("two leaders; {victim} crashes"), Case { crashes: 1, crashable: ReplicaSet::one(victim), ..small_case() });
    (0..3).map(ReplicaId).map(case)
}

#[test]
#[ignore = "visits 6.6 million states; `cargo xtask full search` runs it"]
fn exhaustive_two_leaders_and_crash() {
    two_leader_cases().for_each(|(name, case)| case.check_exhaustively("raft", &name));
}

#[test]
fn two_leaders_and_crash_are_safe_within_budget() {
    for (name, case) in two_leader_cases() {
        case.check_within(&name, 10 * state_budget());
    }
}

#[test]
fn leader_and_two_candidates_are_safe() {
    case().check("a leader, two candidates");
    Case { crashes: 1, ..case() }.check("a leader, two candidates, a crash");
}

#[test]
fn random_walks_are_safe() {
    Case { crashes: 2, timers: vec![3; 3], ..case() }.walk("elections and crashes", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_entries() {
    let is_lost = |record: &Record| matches!(record, Record::Append { .. });
    Case { is_lost, crashes: 1, ..small_case() }.check_within("entries are lost", usize::MAX);
}
