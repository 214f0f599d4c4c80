//! State-space search for Multi-Paxos. The protocol reads the clock, which advances only at the replica whose timer fires.

use super::checks::{SearchChecks, state_budget};
use concur_base::{ReplicaId, ReplicaSet};
use concur_decision::multipaxos::{Message, MultiPaxos, Record};
use concur_simulator::search::{SearchCase, reconfig_submission, write_submission};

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
fn base_case() -> SearchCase<MultiPaxos> {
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
fn small_case() -> SearchCase<MultiPaxos> {
    SearchCase { cut_links: vec![(0, 1)], ..base_case() }
}

#[test]
#[ignore = "cargo xtask full search"]
fn exhaustive_two_leaders_and_crash() {
    for victim in (0..3).map(ReplicaId) {
        let crashable_replicas = ReplicaSet::one(victim);
        SearchCase { crashes_max: 1, crashable_replicas, ..small_case() }
            .check_exhaustively("multipaxos", &format!("two leaders; {victim} crashes"));
    }
}

#[test]
fn leader_and_two_candidates_are_safe() {
    base_case().check("a leader, two candidates");
    SearchCase { crashes_max: 1, ..base_case() }.check("a leader, two candidates, a crash");
    SearchCase { submissions: vec![write_submission(0, 0), reconfig_submission(1, 0)], crashes_max: 1, ..base_case() }
        .check("a leader, two candidates, a reconfiguration entry, a crash");
}

#[test]
fn random_walks_are_safe() {
    SearchCase { crashes_max: 2, timer_firings_max: vec![3; 3], ..base_case() }
        .run_random_walks("elections and crashes", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. });
    SearchCase { is_lost, crashes_max: 1, ..small_case() }.check_up_to("votes are lost", usize::MAX);
}
