//! State-space search for Raft. The protocol reads the clock, which advances only at the replica whose timer fires.

use super::checks::{SearchChecks, state_budget};
use concur_base::{ReplicaId, ReplicaSet};
use concur_decision::raft::{Message, Raft, Record};
use concur_simulator::search::{SearchCase, write_submission};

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
fn base_case() -> SearchCase<Raft> {
    let (first_leader, timer_firings_max) = (Some(ReplicaId(0)), vec![0, 1, 1]);
    SearchCase {
        submissions: vec![write_submission(0, 0), write_submission(1, 0)],
        first_leader,
        timer_firings_max,
        uses_clock: true,
        is_irrelevant,
        ..SearchCase::default()
    }
}

/// A case small enough for a complete search: the initial leader and its successor cannot reach each other.
fn small_case() -> SearchCase<Raft> {
    SearchCase { cut_links: vec![(0, 1)], ..base_case() }
}

/// The cases of the complete search, by name.
fn two_leader_cases() -> impl Iterator<Item = (String, SearchCase<Raft>)> {
    let case = |victim| {
        (
            format!("two leaders; {victim} crashes"),
            SearchCase { crashes_max: 1, crashable_replicas: ReplicaSet::one(victim), ..small_case() },
        )
    };
    (0..3).map(ReplicaId).map(case)
}

#[test]
#[ignore = "visits 6.5 million states; `cargo xtask full search` runs it"]
fn exhaustive_two_leaders_and_crash() {
    // With a thread each, one case's failure does not hide the others.
    std::thread::scope(|scope| {
        for (name, case) in two_leader_cases() {
            scope.spawn(move || case.check_exhaustively("raft", &name));
        }
    });
}

#[test]
fn two_leaders_and_crash_are_safe_within_budget() {
    for (name, case) in two_leader_cases() {
        case.check_up_to(&name, 10 * state_budget());
    }
}

#[test]
fn leader_and_two_candidates_are_safe() {
    base_case().check("a leader, two candidates");
    SearchCase { crashes_max: 1, ..base_case() }.check("a leader, two candidates, a crash");
}

#[test]
fn random_walks_are_safe() {
    SearchCase { crashes_max: 2, timer_firings_max: vec![3; 3], ..base_case() }
        .run_random_walks("elections and crashes", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_entries() {
    let is_lost = |record: &Record| matches!(record, Record::Append { .. });
    SearchCase { is_lost, crashes_max: 1, ..small_case() }.check_up_to("entries are lost", usize::MAX);
}
