//! Fast Paxos's messages, records and timers.

use crate::slots::{CatchUp, StoredSlot, Vote};
use concur_base::{Ballot, BatchId, ReadId, Urgent, Value, wire_enum, wire_struct};

/// A voter's state in one slot, as reported in phase 1.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SlotReport {
    /// The slot.
    pub slot: u64,
    /// The vote, or the decision.
    pub state: StoredSlot,
}

/// A replica's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The replica knows every decision below this slot.
    pub decided_below: u64,
    /// One past the highest slot known to the replica.
    pub known_below: u64,
    /// The replica has durably applied every slot below this one.
    pub floor: u64,
}

/// The messages between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// Checks whether the receiver would promise this ballot, without disrupting the coordinator.
    PreVote {
        /// The ballot.
        ballot: Ballot,
    },
    /// The response to `PreVote`.
    PreVoteResponse {
        /// The ballot of the request.
        ballot: Ballot,
        /// Whether the sender would promise the ballot and has no live coordinator.
        is_granted: bool,
        /// The highest round that the sender knows.
        round: u64,
    },
    /// Phase 1a for every slot from `from` on.
    Prepare {
        /// The ballot to promise.
        ballot: Ballot,
        /// The first slot to report.
        from: u64,
    },
    /// Phase 1b: the sender has promised the ballot, and reports its votes from `from` up to `to`.
    Promise {
        /// The ballot.
        ballot: Ballot,
        /// The first slot that this response covers.
        from: u64,
        /// Every slot below this one is decided. `slots` omits those that are compacted.
        decided_below: u64,
        /// The first slot of the next response, or `u64::MAX` if this is the last.
        to: u64,
        /// The votes and decisions in the range.
        slots: Vec<SlotReport>,
    },
    /// The sender has promised a higher ballot.
    Nack {
        /// The promised ballot.
        ballot: Ballot,
    },
    /// The coordinator's heartbeat, which also serves as phase 2a with "any" for every slot from `first_fast_slot` on.
    Lead {
        /// The coordinator's ballot.
        ballot: Ballot,
        /// The round is fast from this slot on. `None` means that proposers send their values to the coordinator.
        first_fast_slot: Option<u64>,
        /// The coordinator's progress.
        progress: Progress,
    },
    /// The response to `Lead`, reflecting the sender's durable state.
    LeadResponse {
        /// The ballot.
        ballot: Ballot,
        /// The first fast slot of the ballot, if known to the sender.
        first_fast_slot: Option<u64>,
        /// The sender's progress.
        progress: Progress,
    },
    /// A proposer's value, for a slot of a fast round.
    Propose {
        /// The round.
        ballot: Ballot,
        /// The first fast slot of the ballot.
        first_fast_slot: u64,
        /// The slot that the proposer believes to be the next free one.
        slot: u64,
        /// The value.
        value: Value,
    },
    /// Phase 2a of a classic round.
    Accept {
        /// The ballot.
        ballot: Ballot,
        /// The slot.
        slot: u64,
        /// The value.
        value: Value,
    },
    /// Phase 2b in either kind of round: a durable vote. In a fast round it also promises the next round for this slot.
    Accepted {
        /// The ballot.
        ballot: Ballot,
        /// The slot.
        slot: u64,
        /// The id of the value; `None` for a no-op.
        id: Option<BatchId>,
    },
    /// Phase 1a of the recovery round (the odd round after a fast one), for one slot.
    PrepareSlot {
        /// The ballot to promise.
        ballot: Ballot,
        /// The slot.
        slot: u64,
    },
    /// Phase 1b for one slot.
    PromiseSlot {
        /// The ballot.
        ballot: Ballot,
        /// The slot.
        slot: u64,
        /// The last vote in the slot, if any.
        vote: Option<Vote>,
    },
    /// A value that the receiver accepted is decided.
    Decided {
        /// The slot.
        slot: u64,
        /// The id of the value; `None` for a no-op.
        id: Option<BatchId>,
    },
    /// Reports the sender's progress. A receiver that is not ticking responds with its own; a coordinator responds with `Lead`.
    Heartbeat {
        /// The sender's progress.
        progress: Progress,
    },
    /// A request or response for missed decisions.
    CatchUp(CatchUp),
    /// Requests the receiver's highest known slot, for a quorum read.
    ReadRequest {
        /// The read.
        id: ReadId,
    },
    /// The response to `ReadRequest`.
    ReadResponse {
        /// The read.
        id: ReadId,
        /// One past the highest slot known to the sender.
        known_below: u64,
    },
    /// The coordinator is stopping; the receiver must take over immediately.
    TimeoutNow {
        /// The coordinator's ballot.
        ballot: Ballot,
    },
    /// A replica's message to itself, whose delivery shows that its disk is keeping up.
    DiskProbe {
        /// The ballot at which it was sent.
        ballot: Ballot,
    },
}

wire_struct!(SlotReport { slot, state });
wire_struct!(Progress { decided_below, known_below, floor });
wire_enum!(Message {
    0 => PreVote { ballot },
    1 => PreVoteResponse { ballot, is_granted, round },
    2 => Prepare { ballot, from },
    3 => Promise { ballot, from, decided_below, to, slots },
    4 => Nack { ballot },
    5 => Lead { ballot, first_fast_slot, progress },
    6 => LeadResponse { ballot, first_fast_slot, progress },
    7 => Propose { ballot, first_fast_slot, slot, value },
    8 => Accept { ballot, slot, value },
    9 => Accepted { ballot, slot, id },
    10 => PrepareSlot { ballot, slot },
    11 => PromiseSlot { ballot, slot, vote },
    12 => Decided { slot, id },
    13 => CatchUp(catch_up),
    14 => ReadRequest { id },
    15 => ReadResponse { id, known_below },
    16 => TimeoutNow { ballot },
    17 => DiskProbe { ballot },
    18 => Heartbeat { progress },
});

impl Urgent for Message {
    fn urgent(&self) -> bool {
        matches!(
            self,
            Self::PreVote { .. }
                | Self::PreVoteResponse { .. }
                | Self::Prepare { .. }
                | Self::Nack { .. }
                | Self::Lead { .. }
                | Self::LeadResponse { .. }
                | Self::TimeoutNow { .. }
                | Self::DiskProbe { .. }
        )
    }
}

/// The records that survive a crash. Decisions are recorded only in checkpoints: a replica that lost them requests them or rediscovers them
/// from the votes. This saves one disk write per decision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// The replica promised a ballot for every slot, or learned that the ballot is fast.
    Promised {
        /// The ballot.
        ballot: Ballot,
        /// The first fast slot of the ballot, if known.
        first_fast_slot: Option<u64>,
    },
    /// The replica accepted a value.
    Accepted {
        /// The slot.
        slot: u64,
        /// The ballot.
        ballot: Ballot,
        /// Whether the round was fast, in which case the vote also promises the recovery round.
        is_fast: bool,
        /// The value.
        value: Value,
    },
    /// The replica promised a ballot for one slot.
    SlotPromised {
        /// The slot.
        slot: u64,
        /// The ballot.
        ballot: Ballot,
    },
    /// Every slot below `below` is decided and compacted.
    Base {
        /// The first slot that is kept.
        below: u64,
    },
    /// In a checkpoint: one slot.
    Slot {
        /// The slot.
        slot: u64,
        /// The slot's state.
        state: StoredSlot,
    },
}

wire_enum!(Record {
    0 => Promised { ballot, first_fast_slot },
    1 => Accepted { slot, ballot, is_fast, value },
    2 => SlotPromised { slot, ballot },
    3 => Base { below },
    4 => Slot { slot, state },
});

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The heartbeat interval, which drives retransmission, failure detection and catch-up.
    Tick,
    /// The coordinator's timeout for missing votes in fast slots.
    FastQuorum,
}
