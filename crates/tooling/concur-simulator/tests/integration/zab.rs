//! State-space search for ZAB. The protocol reads the clock, which advances only at the replica whose timer fires.

use super::checks::{SearchChecks, state_budget};
use concur_base::{ReplicaId, ReplicaSet};
use concur_decision::zab::{Message, Record, Zab};
use concur_simulator::search::{SearchCase, write_submission};

/// Whether a message is a heartbeat, or a notice of a decision that the leader has already made.
fn is_irrelevant(message: &Message) -> bool {
    matches!(message, Message::Heartbeat { .. } | Message::HeartbeatResponse { .. } | Message::Commit { .. })
}

/// The first replica is the initial leader; the others stand for election when their timers fire.
fn base_case() -> SearchCase<Zab> {
    SearchCase {
        submissions: vec![write_submission(0, 0), write_submission(2, 0)],
        first_leader: Some(ReplicaId(0)),
        timer_firings_max: vec![0, 1, 1],
        uses_clock: true,
        is_irrelevant,
        ..SearchCase::default()
    }
}

/// A case small enough for a complete search: the initial leader cannot reach the candidate that wins a tie.
fn small_case() -> SearchCase<Zab> {
    SearchCase { cut_links: vec![(0, 2)], ..base_case() }
}

#[test]
#[ignore = "cargo xtask full search"]
fn exhaustive_two_leaders_and_crash() {
    for victim in (0..3).map(ReplicaId) {
        SearchCase { crashes_max: 1, crashable_replicas: ReplicaSet::one(victim), ..small_case() }
            .check_exhaustively("zab", &format!("two leaders; {victim} crashes"));
    }
}

#[test]
fn leader_and_two_candidates_are_safe() {
    base_case().check("a leader, two candidates");
    SearchCase { crashes_max: 1, ..base_case() }.check("a leader, two candidates, a crash");
}

/// The walks deliver every kind of message, so replicas also join a running epoch.
#[test]
fn random_walks_are_safe() {
    let submissions = (0..6).map(|number| write_submission(number % 3, u64::from(number))).collect();
    SearchCase { submissions, crashes_max: 2, timer_firings_max: vec![3; 3], is_irrelevant: |_| false, ..base_case() }
        .run_random_walks("elections and crashes", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_entries() {
    let is_lost = |record: &Record| matches!(record, Record::Append { .. } | Record::Truncate { .. });
    SearchCase { is_lost, crashes_max: 1, crashable_replicas: ReplicaSet::one(ReplicaId(1)), ..small_case() }
        .check_up_to("entries are lost", usize::MAX);
}
