//! State-space search for Mencius. Suspicion is immediate: any replica may revoke another's slots at any moment, whether or not the owner
//! is alive.

use super::checks::{SearchChecks, state_budget};
use concur_base::{ReplicaId, ReplicaSet};
use concur_decision::mencius::{Mencius, Message, Record};
use concur_simulator::search::{SearchCase, reconfig_submission, write_submission};

/// Whether a message only propagates or requests known state, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    matches!(message, Message::CatchUp { .. } | Message::ReadRequest { .. } | Message::ReadResponse { .. } | Message::SlotRequest { .. })
}

/// Also drops commit notices and rejections. The smaller state space lets a complete search cover more faults.
fn is_gossip_or_notice(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::Commit { .. } | Message::Nack { .. })
}

fn base_case() -> SearchCase<Mencius> {
    SearchCase { is_irrelevant: is_gossip_or_notice, ..SearchCase::default() }
}

/// A case small enough for a complete search: two replicas that cannot reach each other propose, while the third revokes their slots.
fn small_case() -> SearchCase<Mencius> {
    SearchCase {
        submissions: vec![write_submission(0, 0), write_submission(1, 0)],
        timer_firings_max: vec![0, 0, 2],
        cut_links: vec![(0, 1)],
        ..base_case()
    }
}

#[test]
#[ignore = "cargo xtask full search"]
fn exhaustive_owners_revoker_and_crash() {
    let crashable_replicas = ReplicaSet::one(ReplicaId(0));
    SearchCase { crashes_max: 1, crashable_replicas, ..small_case() }
        .check_exhaustively("mencius", "two owners, of whom one crashes, and a revoker");
}

#[test]
fn two_commands_are_safe() {
    let submissions = vec![write_submission(0, 0), write_submission(1, 0)];
    SearchCase { submissions: submissions.clone(), is_irrelevant: is_gossip, ..base_case() }.check("two commands");
    SearchCase { submissions: submissions.clone(), crashes_max: 1, ..base_case() }.check("two commands, a crash");
    SearchCase { submissions, timer_firings_max: vec![0, 0, 2], ..base_case() }.check("two commands, a revoker");
}

#[test]
fn reconfig_entry_is_safe_with_two_revokers() {
    let submissions = vec![reconfig_submission(0, 0), write_submission(1, 0)];
    SearchCase { submissions, crashes_max: 1, timer_firings_max: vec![0, 1, 1], ..base_case() }
        .check("a reconfiguration entry, two revokers, a crash");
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
}

#[test]
#[should_panic(expected = "decided as")]
#[ignore = "cargo xtask full search"]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. } | Record::RevocationAccepted { .. });
    SearchCase { is_lost, crashes_max: 1, ..small_case() }.check_up_to("votes are lost", usize::MAX);
}
