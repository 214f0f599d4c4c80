//! The messages, records and timers of classic Paxos.
//!
//! Most messages carry ranges of consecutive slots at one ballot, so one message can serve many slots.

use crate::slots::{CatchUp, StoredSlot, Vote};
use concur_base::{Ballot, ReadId, Urgent, Value, wire_enum, wire_struct};
use std::ops::Range;

/// The bound for slots and rounds: arithmetic on smaller numbers never overflows.
pub(super) const NUMBER_MAX: u64 = 1 << 62;
/// The maximum number of slots in one message.
pub(super) const SLOTS_MAX: u64 = 4096;

/// Consecutive slots at one ballot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BallotRange {
    /// The first slot.
    pub first: u64,
    /// The number of slots.
    pub count: u64,
    /// The ballot.
    pub ballot: Ballot,
}

impl BallotRange {
    pub(super) fn slots(&self) -> Range<u64> {
        self.first..self.first + self.count
    }

    /// Whether the range is non-empty, its numbers are within bounds, and its ballot is valid.
    pub(super) fn is_well_formed(&self) -> bool {
        (1..=SLOTS_MAX).contains(&self.count) && self.first < NUMBER_MAX && (1..NUMBER_MAX).contains(&self.ballot.round)
    }
}

/// Adds a slot to the ranges, extending the last range if possible.
pub(super) fn push_slot(ranges: &mut Vec<BallotRange>, slot: u64, ballot: Ballot) {
    match ranges.last_mut() {
        Some(last) if last.ballot == ballot && last.slots().end == slot && last.count < SLOTS_MAX => last.count += 1,
        _ => ranges.push(BallotRange { first: slot, count: 1, ballot }),
    }
}

/// Splits ranges into groups that each fit in one message.
pub(super) fn split_into_messages(ranges: Vec<BallotRange>) -> Vec<Vec<BallotRange>> {
    let (mut groups, mut slots) = (vec![Vec::new()], 0);
    for range in ranges {
        if slots + range.count > SLOTS_MAX {
            groups.push(Vec::new());
            slots = 0;
        }
        slots += range.count;
        groups.last_mut().expect("the list starts with one group and never shrinks").push(range);
    }
    groups
}

/// Iterates over the slots in the ranges, with their ballots.
pub(super) fn iter_slots(ranges: &[BallotRange]) -> impl Iterator<Item = (u64, Ballot)> + '_ {
    ranges.iter().flat_map(|range| range.slots().map(|slot| (slot, range.ballot)))
}

/// A promise for a slot in which the voter has voted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReportedVote {
    /// The slot.
    pub slot: u64,
    /// The promised ballot.
    pub ballot: Ballot,
    /// The voter's last vote.
    pub vote: Vote,
}

/// A value proposed in phase 2.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The slot.
    pub slot: u64,
    /// The ballot and the value.
    pub vote: Vote,
}

/// The rejection of a request by a voter that had promised a higher ballot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Rejection {
    /// The slot.
    pub slot: u64,
    /// The ballot of the request.
    pub requested_ballot: Ballot,
    /// The higher ballot that the voter had promised.
    pub promised_ballot: Ballot,
}

/// The decision of a slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The slot.
    pub slot: u64,
    /// The value.
    pub value: Value,
}

/// The messages between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// Phase 1a: requests promises for these ballots (The Part-Time Parliament's *NextBallot*).
    Prepare {
        /// The slots and their ballots.
        ranges: Vec<BallotRange>,
    },
    /// Phase 1b: the sender has promised the ballots, and reports its last vote in each slot (*LastVote*).
    Promise {
        /// The slots in which it has not voted.
        promised_ranges: Vec<BallotRange>,
        /// The slots in which it has voted.
        votes: Vec<ReportedVote>,
    },
    /// Phase 2a: the sender proposes values (*BeginBallot*).
    Accept {
        /// The slots in which it proposes no-ops.
        noops: Vec<BallotRange>,
        /// The slots in which it proposes values.
        proposals: Vec<Proposal>,
    },
    /// Phase 2b: the sender has accepted the values (*Voted*).
    Accepted {
        /// The slots and the ballots of the votes.
        accepted_ranges: Vec<BallotRange>,
    },
    /// The sender has promised higher ballots.
    Nack {
        /// The slots and their ballots.
        rejections: Vec<Rejection>,
    },
    /// These slots are decided (*Success*).
    Decided {
        /// Decisions identified by ballot. A replica that voted in the slot at this ballot or a higher one has the value.
        decided_ranges: Vec<BallotRange>,
        /// Decisions with their values, for replicas that requested them.
        values: Vec<Decision>,
    },
    /// Requests the values of decided slots in which the sender did not vote.
    ValueRequest {
        /// The slots and their ballots.
        decided_ranges: Vec<BallotRange>,
    },
    /// A progress summary, or a request or response for missed decisions.
    CatchUp(CatchUp),
    /// Requests the bound on the receiver's votes, for a quorum read.
    ReadRequest {
        /// The sender's id for the reads.
        id: ReadId,
    },
    /// The response to `ReadRequest`.
    ReadResponse {
        /// The id for the reads.
        id: ReadId,
        /// One past the last slot with a vote or a decision.
        voted_below: u64,
    },
}

impl Urgent for Message {}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// In a checkpoint: every slot below `below` is decided and replaced by the applied state.
    Base {
        /// The first slot kept.
        below: u64,
    },
    /// In a checkpoint: one slot.
    Slot {
        /// The slot.
        slot: u64,
        /// The slot's state.
        state: StoredSlot,
    },
    /// The replica promised these ballots.
    Promised {
        /// The slots and their ballots.
        ranges: Vec<BallotRange>,
    },
    /// The replica accepted no-ops, and so promised their ballots.
    AcceptedNoops {
        /// The slots and their ballots.
        ranges: Vec<BallotRange>,
    },
    /// The replica accepted a value, and so promised its ballot.
    Accepted {
        /// The slot.
        slot: u64,
        /// The vote.
        vote: Vote,
    },
    /// The value of the replica's last vote in this slot is decided.
    Chosen {
        /// The slot.
        slot: u64,
    },
    /// A slot is decided.
    Decided {
        /// The slot.
        slot: u64,
        /// The decided value.
        value: Value,
    },
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The heartbeat interval, which drives retransmission, catch-up and recovery.
    Tick,
}

wire_struct!(BallotRange { first, count, ballot });
wire_struct!(ReportedVote { slot, ballot, vote });
wire_struct!(Proposal { slot, vote });
wire_struct!(Rejection { slot, requested_ballot, promised_ballot });
wire_struct!(Decision { slot, value });
wire_enum!(Message {
    0 => Prepare { ranges },
    1 => Promise { promised_ranges, votes },
    2 => Accept { noops, proposals },
    3 => Accepted { accepted_ranges },
    4 => Nack { rejections },
    5 => Decided { decided_ranges, values },
    6 => ValueRequest { decided_ranges },
    7 => CatchUp(catch_up),
    8 => ReadRequest { id },
    9 => ReadResponse { id, voted_below },
});
wire_enum!(Record {
    0 => Base { below },
    1 => Slot { slot, state },
    2 => Promised { ranges },
    3 => AcceptedNoops { ranges },
    4 => Accepted { slot, vote },
    5 => Chosen { slot },
    6 => Decided { slot, value },
});

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{ReplicaId, Wire};

    #[test]
    fn wire_round_trips() {
        let ballot = Ballot { round: 2, owner: ReplicaId(1) };
        let mut ranges = Vec::new();
        [3, 4, 6].into_iter().for_each(|slot| push_slot(&mut ranges, slot, ballot));
        assert_eq!(ranges.len(), 2);
        assert_eq!(iter_slots(&ranges).map(|(slot, _)| slot).collect::<Vec<_>>(), [3, 4, 6]);
        let vote = Vote { ballot, value: Value::Noop };
        for message in [
            Message::Prepare { ranges: ranges.clone() },
            Message::Promise { promised_ranges: ranges.clone(), votes: vec![ReportedVote { slot: 9, ballot, vote: vote.clone() }] },
            Message::Accept { noops: ranges.clone(), proposals: vec![Proposal { slot: 9, vote: vote.clone() }] },
            Message::Nack { rejections: vec![Rejection { slot: 1, requested_ballot: ballot, promised_ballot: ballot }] },
            Message::Decided { decided_ranges: ranges.clone(), values: vec![Decision { slot: 7, value: Value::Noop }] },
            Message::CatchUp(CatchUp::Request { from: 3 }),
        ] {
            assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
        }
        for record in [Record::Promised { ranges }, Record::Accepted { slot: 1, vote }, Record::Chosen { slot: 1 }] {
            assert_eq!(Record::from_bytes(&record.to_bytes()), Ok(record));
        }
    }

    #[test]
    fn messages_split_at_the_slot_limit() {
        let mut sparse_ranges = Vec::new();
        for slot in (0..5 * SLOTS_MAX).filter(|slot| slot % 3 != 0) {
            push_slot(&mut sparse_ranges, slot, Ballot { round: 1, ..Ballot::default() });
        }
        let count = |ranges: &[BallotRange]| ranges.iter().map(|range| range.count).sum::<u64>();
        let groups = split_into_messages(sparse_ranges.clone());
        assert!(groups.iter().all(|group| count(group) <= SLOTS_MAX && group.iter().all(BallotRange::is_well_formed)));
        assert_eq!(groups.concat(), sparse_ranges);
        let mut contiguous_ranges = Vec::new();
        (0..2 * SLOTS_MAX).for_each(|slot| push_slot(&mut contiguous_ranges, slot, Ballot { round: 1, ..Ballot::default() }));
        assert!(contiguous_ranges.iter().all(BallotRange::is_well_formed));
    }
}
