//! Rule O4 of the paper (§3.1): which value a coordinator may propose, given the reported votes.

use concur_base::{Ballot, BatchId, QuorumSystem, ReplicaId, ReplicaSet};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a vote by its ballot and the id of its value (`None` for a no-op).
pub(super) type VoteId = (Ballot, Option<BatchId>);

/// Returns the id of the value to propose, given the last votes of a phase 1 quorum. Returns `None` if there are no votes, in which case
/// any value is safe.
///
/// Only the highest ballot with votes matters. If it has a single value, only that value may have been chosen. If it has several, the
/// ballot was fast. A value may then have been chosen if its voters and the non-responders together form a fast quorum. At most one value
/// qualifies, because two fast quorums and the responding quorum share a voter. If none qualifies, the value with the most votes is
/// selected.
pub(super) fn select_value(quorums: &QuorumSystem, responders: ReplicaSet, votes: &BTreeMap<ReplicaId, VoteId>) -> Option<Option<BatchId>> {
    let reported_votes = || votes.iter().filter(|(id, _)| responders.contains(**id));
    let highest_ballot = reported_votes().map(|(_, (ballot, _))| *ballot).max()?;
    let voters_for = |value_id: Option<BatchId>| -> ReplicaSet {
        reported_votes().filter(|(_, vote_id)| **vote_id == (highest_ballot, value_id)).map(|(&id, _)| id).collect()
    };
    let values: BTreeSet<Option<BatchId>> =
        reported_votes().filter(|(_, (ballot, _))| *ballot == highest_ballot).map(|(_, (_, value))| *value).collect();
    if values.len() > 1 {
        let mut possibly_chosen = values.iter().filter(|&&value| quorums.may_be_chosen(responders, voters_for(value)));
        let first = possibly_chosen.next();
        assert!(possibly_chosen.next().is_none(), "two values may have been chosen, so the quorums do not intersect as required");
        if let Some(&value) = first {
            return Some(value);
        }
    }
    values.iter().copied().max_by_key(|&value| (voters_for(value).len(), std::cmp::Reverse(value)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{BootCount, Phase};

    fn id(number: u64) -> Option<BatchId> {
        Some(BatchId { origin: ReplicaId(0), boot: BootCount(1), number })
    }

    fn select(voter_count: usize, responders: &[u8], votes: &[(u8, u64, u64)]) -> Option<Option<BatchId>> {
        let vote_id = |&(voter, round, value): &(u8, u64, u64)| (ReplicaId(voter), (Ballot { round, owner: ReplicaId(0) }, id(value)));
        let quorums = QuorumSystem::majority(ReplicaSet::first(voter_count));
        select_value(&quorums, responders.iter().map(|&voter_count| ReplicaId(voter_count)).collect(), &votes.iter().map(vote_id).collect())
    }

    #[test]
    fn selects_the_value_of_the_highest_ballot() {
        assert_eq!(select(5, &[0, 1, 2], &[]), None);
        assert_eq!(select(5, &[0, 1, 2], &[(0, 2, 1), (1, 4, 2)]), Some(id(2)));
        assert_eq!(select(5, &[0, 1], &[(0, 2, 1), (3, 4, 2)]), Some(id(1)), "only responders count");
    }

    #[test]
    fn selects_the_value_that_may_have_been_chosen() {
        // A fast quorum is 4 of 5. Two of three responses are for b: with the two non-responders, b may have been chosen but a cannot.
        assert_eq!(select(5, &[0, 1, 2], &[(0, 2, 1), (1, 2, 2), (2, 2, 2)]), Some(id(2)));
        // All voters responded and neither value was chosen, so the value with the most votes is selected.
        assert_eq!(select(5, &[0, 1, 2, 3, 4], &[(0, 2, 1), (1, 2, 1), (2, 2, 2), (3, 2, 2), (4, 2, 2)]), Some(id(2)));
        // Three responses with three different values.
        assert_eq!(select(4, &[0, 1, 2], &[(0, 2, 3), (1, 2, 2), (2, 2, 1)]), Some(id(1)));
        // A fast quorum is 5 of 6. Three of four responses are for b, and two voters did not respond.
        assert_eq!(select(6, &[0, 1, 2, 3], &[(0, 2, 1), (1, 2, 2), (2, 2, 2), (3, 2, 2)]), Some(id(2)));
        assert_eq!(select(7, &[0, 1, 2, 3], &[(0, 2, 1), (1, 2, 2), (2, 2, 2), (3, 2, 2)]), Some(id(2)));
    }

    /// A value chosen by a fast quorum is found from any phase 1 quorum, however the other voters voted.
    #[test]
    fn always_selects_the_value_chosen_by_a_fast_quorum() {
        for voter_count in 1..=7_usize {
            let quorums = QuorumSystem::majority(ReplicaSet::first(voter_count));
            let sets = || (0..1_u64 << voter_count).map(ReplicaSet);
            for fast_quorum in sets().filter(|&set| quorums.is_quorum(Phase::Fast, set)) {
                for responders in sets().filter(|&set| quorums.is_quorum(Phase::Prepare, set)) {
                    let ballot = Ballot { round: 2, owner: ReplicaId(0) };
                    let vote_of = |voter: ReplicaId| if fast_quorum.contains(voter) { 9 } else { 1 };
                    let votes = ReplicaSet::first(voter_count).iter().map(|voter| (voter, (ballot, id(vote_of(voter))))).collect();
                    assert_eq!(
                        select_value(&quorums, responders, &votes),
                        Some(id(9)),
                        "{voter_count} voters, {fast_quorum:?} chose, {responders:?} responded"
                    );
                }
            }
        }
    }
}
