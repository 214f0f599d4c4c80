//! State-space search for classic Paxos. Suspicion is immediate: any replica may recover any slot that it knows of, at any moment.

use super::checks::{SearchChecks, state_budget};
use concur_decision::paxos::{Message, Paxos, Record};
use concur_simulator::search::{SearchCase, reconfig_submission, write_submission};

/// Whether a message only propagates known state, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    matches!(message, Message::CatchUp(_) | Message::ValueRequest { .. } | Message::ReadRequest { .. } | Message::ReadResponse { .. })
}

/// Also drops rejections, and decisions that do not respond to a request. The smaller state space lets a complete search cover more faults.
fn is_gossip_or_notice(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::Nack { .. }) || matches!(message, Message::Decided { values, .. } if values.is_empty())
}

fn base_case() -> SearchCase<Paxos> {
    SearchCase { is_irrelevant: is_gossip_or_notice, ..SearchCase::default() }
}

#[test]
fn two_commands_are_safe() {
    let submissions = vec![write_submission(0, 0), write_submission(1, 0)];
    SearchCase { submissions: submissions.clone(), is_irrelevant: is_gossip, ..base_case() }.check("two commands");
    SearchCase { submissions, timer_firings_max: vec![0, 0, 1], ..base_case() }.check("two commands, a suspicion");
}

#[test]
fn two_commands_are_safe_with_crash_and_suspicion() {
    let submissions = vec![write_submission(0, 0), write_submission(0, 1)];
    SearchCase { submissions: vec![write_submission(0, 0), write_submission(1, 0)], crashes_max: 1, ..base_case() }
        .check("two commands, a crash");
    SearchCase { submissions: submissions.clone(), crashes_max: 1, timer_firings_max: vec![1, 0, 0], ..base_case() }
        .check("two commands from one replica, which crashes and restarts");
    SearchCase { submissions, crashes_max: 1, timer_firings_max: vec![0, 0, 1], ..base_case() }
        .check("two commands from one replica, a crash, a suspicion");
}

#[test]
fn one_command_is_safe_under_every_fault() {
    SearchCase { submissions: vec![write_submission(0, 0)], timer_firings_max: vec![1, 1, 1], ..base_case() }
        .check("one command, all suspect");
    SearchCase { submissions: vec![write_submission(0, 0)], crashes_max: 1, timer_firings_max: vec![0, 1, 1], ..base_case() }
        .check("one command, two suspect, a crash");
    SearchCase { submissions: vec![write_submission(0, 0)], crashes_max: 1, timer_firings_max: vec![1, 1, 0], ..base_case() }
        .check("one command, a crash, its own suspicion");
}

/// A case small enough for a complete search: two of three replicas compete for one slot at different ballots, and each reaches only the
/// third. One replica crashes at any moment and restarts.
fn small_case() -> SearchCase<Paxos> {
    SearchCase { submissions: vec![write_submission(0, 0), write_submission(1, 0)], crashes_max: 1, cut_links: vec![(0, 1)], ..base_case() }
}

#[test]
fn exhaustive_two_ballots_and_crash() {
    small_case().check_exhaustively("paxos", "two ballots, a crash");
    let (rival_proposals, submissions) = (vec![write_submission(0, 0)], vec![write_submission(1, 0)]);
    SearchCase { rival_proposals, submissions, timer_firings_max: vec![1, 0, 0], ..small_case() }.check("two ballots and a third, a crash");
    SearchCase { timer_firings_max: vec![0, 1, 0], ..small_case() }.check("two ballots and another, a crash");
}

#[test]
fn rival_and_reconfig_entry_are_safe() {
    let rival_proposals = vec![write_submission(0, 0)];
    SearchCase {
        rival_proposals,
        submissions: vec![reconfig_submission(1, 0)],
        crashes_max: 1,
        timer_firings_max: vec![1, 0, 0],
        ..base_case()
    }
    .check("a rival and a reconfiguration entry, a crash");
}

#[test]
fn random_walks_are_safe() {
    let submissions =
        vec![write_submission(0, 0), write_submission(1, 0), write_submission(2, 0), write_submission(0, 1), write_submission(1, 1)];
    for delivers_own_messages_first in [false, true] {
        let (submissions, timer_firings_max) = (submissions.clone(), vec![4; 3]);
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
    let (submissions, timer_firings_max) = (vec![write_submission(4, 0), write_submission(1, 0)], vec![2, 0, 2, 0, 1]);
    SearchCase { voter_count: 5, submissions, crashes_max: 2, timer_firings_max, ..base_case() }
        .run_random_walks("five voters", state_budget() / 10);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. } | Record::AcceptedNoops { .. } | Record::Chosen { .. });
    SearchCase { is_lost, ..small_case() }.check_up_to("votes are lost", usize::MAX);
}

#[test]
#[should_panic(expected = "decided as")]
fn search_detects_lost_promises() {
    let is_lost = |record: &Record| matches!(record, Record::Promised { .. });
    SearchCase { is_lost, ..small_case() }.check_up_to("promises are lost", usize::MAX);
}
