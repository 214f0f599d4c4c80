//! Multi-Paxos's messages, records and timers.

use crate::slots::{CatchUp, Shortcut, StoredSlot};
use concur_base::{Ballot, BatchId, ReadId, Urgent, Value, wire_enum, wire_struct};

/// An acceptor's report about one slot in phase 1. It has no vote in slots that it does not report.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SlotReport {
    /// The slot.
    pub slot: u64,
    /// The ballot of the acceptor's last vote; `None` if it knows that the value is decided.
    pub ballot: Option<Ballot>,
    /// The accepted or decided value.
    pub value: Value,
}

/// The messages between replicas. A ballot is owned by the replica that prepares and leads it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// Checks whether the receiver has a live leader. The response makes no promise.
    PrePrepare {
        /// The sequence number of this attempt since the sender's last restart.
        attempt: u64,
    },
    /// The response to `PrePrepare`.
    PrePrepareResponse {
        /// The attempt number of the request.
        attempt: u64,
        /// Whether the sender has no live leader, so that the receiver may proceed.
        is_granted: bool,
        /// The highest known round; the new ballot must be above it.
        round: u64,
        /// The sender's first retained slot. A leader must know every decision below it.
        base: u64,
        /// The sender knows every decision below this slot.
        decided_below: u64,
    },
    /// Phase 1a for all slots: requests a promise, and the receiver's votes starting at `from`.
    Prepare {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The first slot to report. The candidate knows the decisions below it, or has the reports from an earlier chunk.
        from: u64,
        /// Whether this is a leadership transfer, in which case voters do not protect the old leader.
        is_transfer: bool,
    },
    /// Phase 1b: the sender has durably promised the ballot for all slots, and reports as many votes as fit in one message.
    Promise {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The first slot that this chunk covers.
        from: u64,
        /// The reports, by slot.
        reports: Vec<SlotReport>,
        /// Where the next chunk begins; `None` if this is the last.
        next_slot: Option<u64>,
        /// The sender's first retained slot. The slots below are decided and not reported.
        base: u64,
    },
    /// The receiver's ballot is stale.
    StaleBallot {
        /// The higher ballot.
        ballot: Ballot,
    },
    /// The leader is stopping; the receiver must prepare a ballot immediately.
    TimeoutNow {
        /// The leader's ballot.
        ballot: Ballot,
    },
    /// Phase 2a: the leader proposes values for consecutive slots.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// The values.
        values: Vec<Value>,
        /// Every slot below is decided; see [`Message::Decided`].
        decided_below: u64,
    },
    /// Phase 2b: the sender has durably accepted the values in these slots.
    Accepted {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// The number of slots.
        count: u64,
    },
    /// The leader is alive.
    Heartbeat {
        /// The leader's ballot.
        ballot: Ballot,
        /// The last round of reads that began before this heartbeat.
        round: u64,
        /// Every slot below is decided; see [`Message::Decided`].
        decided_below: u64,
        /// From this slot on, phase 1 found no vote at a lower ballot.
        first_new_slot: u64,
    },
    /// The response to `Heartbeat`: the sender knows no higher ballot.
    HeartbeatResponse {
        /// The leader's ballot.
        ballot: Ballot,
        /// The round of the heartbeat.
        round: u64,
        /// The sender knows every decision below this slot.
        decided_below: u64,
    },
    /// Every slot below `decided_below` is decided, and any value that the leader proposed there at this ballot is the decision. The
    /// message therefore reveals decisions only to replicas that voted at this same ballot. The leader sends it immediately to replicas
    /// with waiting clients; it has no response.
    Decided {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot that is not known to be decided.
        decided_below: u64,
    },
    /// A follower requests the frontier at which it may serve reads.
    ReadIndexRequest {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// The follower may serve these reads once it has applied everything below `decided_below`.
    ReadIndexResponse {
        /// The follower's id for the reads.
        id: ReadId,
        /// The leader's ballot.
        ballot: Ballot,
        /// The decided prefix when the leader began the round; see [`Message::Decided`].
        decided_below: u64,
    },
    /// The receiver of a `ReadIndexRequest` is not, or no longer, the leader; the read must be retried.
    ReadIndexRejected {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// A request or response for missed decisions.
    CatchUp(CatchUp),
    /// A quorum read or a direct vote.
    Shortcut(Shortcut),
}

impl Urgent for Message {
    fn is_notice(&self) -> bool {
        matches!(self, Self::Decided { .. })
    }

    fn urgent(&self) -> bool {
        match self {
            Self::PrePrepare { .. } | Self::PrePrepareResponse { .. } | Self::Prepare { .. } | Self::StaleBallot { .. } => true,
            Self::TimeoutNow { .. } | Self::Heartbeat { .. } | Self::HeartbeatResponse { .. } => true,
            Self::Promise { reports, .. } => reports.is_empty(),
            // A `Decided` that overtakes the values that it covers is useless.
            Self::Accept { .. } | Self::Accepted { .. } | Self::Decided { .. } => false,
            Self::ReadIndexRequest { .. } | Self::ReadIndexResponse { .. } | Self::ReadIndexRejected { .. } | Self::CatchUp(_) => false,
            Self::Shortcut(_) => false,
        }
    }
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// The replica promised a ballot, for all slots.
    Promised {
        /// The ballot.
        ballot: Ballot,
    },
    /// The replica accepted values in consecutive slots, at a ballot that it had already promised.
    Accepted {
        /// The ballot.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// The values.
        values: Vec<Value>,
    },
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
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout, for an unresponsive leader or an inconclusive election.
    Election,
    /// The interval at which a leader sends heartbeats and a candidate retransmits its requests.
    Heartbeat,
    /// The interval at which forwarded reads are resent to the leader.
    ReadRetry,
}

/// A batch that this replica proposed as leader and whose outcome it does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LocalProposal {
    pub(super) ballot: Ballot,
    pub(super) id: BatchId,
}

wire_struct!(SlotReport { slot, ballot, value });
wire_enum!(Message {
    0 => PrePrepare { attempt },
    1 => PrePrepareResponse { attempt, is_granted, round, base, decided_below },
    2 => Prepare { ballot, from, is_transfer },
    3 => Promise { ballot, from, reports, next_slot, base },
    4 => StaleBallot { ballot },
    5 => TimeoutNow { ballot },
    6 => Accept { ballot, first, values, decided_below },
    7 => Accepted { ballot, first, count },
    8 => Heartbeat { ballot, round, decided_below, first_new_slot },
    9 => HeartbeatResponse { ballot, round, decided_below },
    10 => Decided { ballot, decided_below },
    11 => ReadIndexRequest { id },
    12 => ReadIndexResponse { id, ballot, decided_below },
    13 => ReadIndexRejected { id },
    14 => CatchUp(message),
    15 => Shortcut(message),
});
wire_enum!(Record {
    0 => Promised { ballot },
    1 => Accepted { ballot, first, values },
    2 => Base { below },
    3 => Slot { slot, state },
});
