//! Mencius's messages, records and timers.

use crate::slots::{CatchUp, StoredSlot};
use concur_base::{Ballot, ReadId, ReplicaId, Urgent, Value, wire_enum, wire_struct};

/// The slots of one owner within a range of numbers: every n-th one, for n voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SlotRange {
    /// The first number.
    pub from: u64,
    /// One more than the last number.
    pub end: u64,
}

/// The proposed, accepted or decided values of some of one owner's slots.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SlotValues {
    /// The owner.
    pub owner: ReplicaId,
    /// The ranges in which each of the owner's slots holds a no-op.
    pub noops: Vec<SlotRange>,
    /// The values, with their slots.
    pub values: Vec<(u64, Value)>,
}

/// A voter's state in a slot when it promised a ballot. A report covers several slots only if they hold a no-op at the same ballot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SlotReport {
    /// The slots.
    pub span: SlotRange,
    /// The ballot of the vote; `None` if the value is decided.
    pub ballot: Option<Ballot>,
    /// The accepted or decided value.
    pub value: Value,
}

/// The messages between replicas, with the paper's names in brackets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// The owner proposes a value in its slot, at ballot zero (SUGGEST).
    Accept {
        /// The slot.
        slot: u64,
        /// The value.
        value: Value,
        /// Slots that the sender has skipped and not yet broadcast.
        skipped_ranges: Vec<SlotRange>,
    },
    /// The sender has accepted the value and skipped all its free slots below it (ACCEPT).
    Accepted {
        /// The slot.
        slot: u64,
        /// Slots that the sender has skipped and not yet broadcast.
        skipped_ranges: Vec<SlotRange>,
    },
    /// The owner's proposal in its slot is decided (LEARN).
    Commit {
        /// The slot.
        slot: u64,
    },
    /// Decided slots: an owner's skips (SKIP), the result of a revocation, or a response to a request.
    Decisions {
        /// The slots and their values.
        slot_values: SlotValues,
    },
    /// Phase 1a of a revocation, for another owner's slots or the sender's own from before a restart (PREPARE).
    Prepare {
        /// The owner.
        owner: ReplicaId,
        /// The slots.
        span: SlotRange,
        /// The ballot.
        ballot: Ballot,
    },
    /// Phase 1b: the sender has promised the ballot in all of these slots that it has not decided (ACK).
    Promise {
        /// The owner.
        owner: ReplicaId,
        /// The slots.
        span: SlotRange,
        /// The ballot.
        ballot: Ballot,
        /// The reports are complete below this slot; the rest did not fit.
        end: u64,
        /// The sender's votes and decisions in the slots.
        reports: Vec<SlotReport>,
    },
    /// Phase 2a of a revocation, for all of these slots at once (PROPOSE).
    Propose {
        /// The slots that were prepared.
        span: SlotRange,
        /// The ballot.
        ballot: Ballot,
        /// The values.
        slot_values: SlotValues,
    },
    /// Phase 2b: the sender has accepted the values in all of the slots.
    ProposeOk {
        /// The owner.
        owner: ReplicaId,
        /// The slots that were prepared.
        span: SlotRange,
        /// The ballot.
        ballot: Ballot,
    },
    /// The sender has promised a higher ballot in some of these slots.
    Nack {
        /// The owner.
        owner: ReplicaId,
        /// The slots of the request.
        span: SlotRange,
        /// The highest ballot promised in them.
        ballot: Ballot,
    },
    /// Requests the decisions of these slots, which are used or precede used ones. Their owner skips those that it has not used.
    SlotRequest {
        /// The owner.
        owner: ReplicaId,
        /// The slots.
        span: SlotRange,
    },
    /// Requests the bound on the slots that may hold values, for a quorum read.
    ReadRequest {
        /// The round of reads.
        id: ReadId,
    },
    /// The response to `ReadRequest`: the sender knows of no value from slot `used_below` on.
    ReadResponse {
        /// The round of reads.
        id: ReadId,
        /// One past the last slot that may hold a value.
        used_below: u64,
    },
    /// A progress summary, or a request or response for missed decisions.
    CatchUp {
        /// The catch-up request, response or summary.
        catch_up: CatchUp,
        /// The sender's next free slot.
        next_free_slot: u64,
        /// The sender has durably applied everything below this slot.
        floor: u64,
    },
}

impl Urgent for Message {
    fn urgent(&self) -> bool {
        use Message::{Nack, Prepare, ReadRequest, ReadResponse, SlotRequest};
        match self {
            Prepare { .. } | Nack { .. } | SlotRequest { .. } | ReadRequest { .. } | ReadResponse { .. } => true,
            Message::CatchUp { catch_up, .. } => !matches!(catch_up, CatchUp::Decisions { .. }),
            _ => false,
        }
    }
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// The replica accepted the owner's proposal at ballot zero. In its own slot, this record is the proposal.
    Accepted {
        /// The slot.
        slot: u64,
        /// The value.
        value: Value,
    },
    /// The replica skipped its own slots: a vote for no-ops at ballot zero, which decides them.
    Skipped {
        /// The skipped slots.
        spans: Vec<SlotRange>,
    },
    /// The replica promised a ballot in those of these slots that were undecided.
    Promised {
        /// The owner.
        owner: ReplicaId,
        /// The slots.
        span: SlotRange,
        /// The ballot.
        ballot: Ballot,
    },
    /// The replica accepted a revoker's values in those of these slots that were undecided.
    RevocationAccepted {
        /// The ballot.
        ballot: Ballot,
        /// The slots and their values.
        slot_values: SlotValues,
    },
    /// The first record of a checkpoint: every slot below `below` is compacted.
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
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The heartbeat interval, which drives retransmission, catch-up, revocation and timeouts.
    Tick,
    /// The delay after which unsent skips are broadcast.
    FlushSkips,
}

wire_struct!(SlotRange { from, end });
wire_struct!(SlotValues { owner, noops, values });
wire_struct!(SlotReport { span, ballot, value });
wire_enum!(Message {
    0 => Accept { slot, value, skipped_ranges },
    1 => Accepted { slot, skipped_ranges },
    2 => Commit { slot },
    3 => Decisions { slot_values },
    4 => Prepare { owner, span, ballot },
    5 => Promise { owner, span, ballot, end, reports },
    6 => Propose { span, ballot, slot_values },
    7 => ProposeOk { owner, span, ballot },
    8 => Nack { owner, span, ballot },
    9 => SlotRequest { owner, span },
    10 => ReadRequest { id },
    11 => ReadResponse { id, used_below },
    12 => CatchUp { catch_up, next_free_slot, floor },
});
wire_enum!(Record {
    0 => Accepted { slot, value },
    1 => Skipped { spans },
    2 => Promised { owner, span, ballot },
    3 => RevocationAccepted { ballot, slot_values },
    4 => Base { below },
    5 => Slot { slot, state },
});
