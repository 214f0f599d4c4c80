//! State-space search for Mencius. Suspicion is immediate: any replica may revoke another's slots at any moment, whether or not the owner
//! is alive.

use super::explorer::{Case, reconfig_entry, state_budget, write};
use concur_core::{ReplicaId, ReplicaSet};
use concur_decision::mencius::{Mencius, Message, Record};

/// Whether a message only propagates or requests known state, so that dropping it does not affect safety.
fn is_gossip(message: &Message) -> bool {
    matches!(message, Message::CatchUp { .. } | Message::ReadRequest { .. } | Message::ReadResponse { .. } | Message::SlotRequest { .. })
}

/// Also drops commit notices and rejections. The smaller state space lets a complete search cover more faults.
fn is_gossip_or_notice(message: &Message) -> bool {
    is_gossip(message) || matches!(message, Message::Commit { .. } | Message::Nack { .. })
}

fn case() -> Case<Mencius> {
    Case { is_irrelevant: is_gossip_or_notice, ..Case::default() }
}

/// A case small enough for a complete search: two replicas that cannot reach each other propose, while the third revokes their slots.
fn small_case() -> Case<Mencius> {
    Case { submits: vec![write(0, 0), write(1, 0)], timers: vec![0, 0, 2], cut_links: vec![(0, 1)], ..case() }
}

#[test]
fn exhaustive_owners_revoker_and_crash() {
    let crashable = ReplicaSet::one(ReplicaId(0));
    Case { crashes: 1, crashable, ..small_case() }.check_exhaustively("mencius", "two owners, of whom one crashes, and a revoker");
}

#[test]
fn two_commands_are_safe() {
    let submits = vec![write(0, 0), write(1, 0)];
    Case { submits: submits.clone(), is_irrelevant: is_gossip, ..case() }.check("two commands");
    Case { submits: submits.clone(), crashes: 1, ..case() }.check("two commands, a crash");
    Case { submits, timers: vec![0, 0, 2], ..case() }.check("two commands, a revoker");
}

#[test]
fn reconfig_entry_is_safe_with_two_revokers() {
    let submits = vec![reconfig_entry(0, 0), write(1, 0)];
    Case { submits, crashes: 1, timers: vec![0, 1, 1], ..case() }.check("a reconfiguration entry, two revokers, a crash");
}

#[test]
fn random_walks_are_safe() {
    let submits = vec![write(0, 0), write(1, 0), write(2, 0), write(0, 1), write(1, 1)];
    for own_messages_first in [false, true] {
        let (submits, timers) = (submits.clone(), vec![4; 3]);
        let case = Case { submits, crashes: 2, timers, own_messages_first, is_irrelevant: is_gossip, ..case() };
        case.walk("five commands", state_budget() / 40);
    }
}

#[test]
#[should_panic(expected = "decided")]
fn search_detects_lost_votes() {
    let is_lost = |record: &Record| matches!(record, Record::Accepted { .. } | Record::RevocationAccepted { .. });
    Case { is_lost, crashes: 1, ..small_case() }.check_within("votes are lost", usize::MAX);
}
