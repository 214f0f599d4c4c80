//! Multi-Paxos's messages, records and timers.

use crate::slots::{Kept, Learn};
use concur_core::{Ballot, BatchId, ReadId, Urgent, Value, wire_enum, wire_struct};

/// An acceptor's report about one slot in phase 1. It has no vote in slots that it does not report.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Report {
    /// The slot.
    pub slot: u64,
    /// The ballot of its last vote there; `None` if it knows that the value is decided.
    pub ballot: Option<Ballot>,
    /// The value voted for, or decided.
    pub value: Value,
}

/// The messages between replicas. A ballot is owned by the replica that prepares and leads it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// The sender asks whether the receiver hears a leader. The answer promises nothing.
    PrePrepare {
        /// The number of this question in the sender's run.
        attempt: u64,
    },
    /// The answer to `PrePrepare`.
    PrePrepared {
        /// The number of the question.
        attempt: u64,
        /// The sender hears no leader, so the receiver may go ahead.
        granted: bool,
        /// The highest round known; the new ballot has to lie above it.
        round: u64,
        /// The first slot that the sender keeps. A leader has to know every decision below it.
        base: u64,
        /// The sender knows every decision below this slot.
        decided: u64,
    },
    /// Phase 1a for all slots: the receiver is to promise this ballot, and to report its votes from this slot on.
    Prepare {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The first slot to report. The candidate knows the decisions below it, or has the reports from an earlier part.
        from: u64,
        /// The old leader asked for this election, so no voter has to protect it.
        transfer: bool,
    },
    /// Phase 1b: the sender has durably promised the ballot for all slots. It reports as many votes as one message holds.
    Promise {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The first slot that this part covers.
        from: u64,
        /// The reports, by slot.
        reports: Vec<Report>,
        /// Where the next part begins; `None` if this is the last.
        next: Option<u64>,
        /// The first slot that the sender keeps. It reports nothing below, where everything is decided.
        base: u64,
    },
    /// The receiver's ballot is outdated.
    Newer {
        /// The higher ballot.
        ballot: Ballot,
    },
    /// The leader is about to stop: the receiver is to prepare a ballot at once.
    HandOver {
        /// The leader's ballot.
        ballot: Ballot,
    },
    /// Phase 2a: the leader asks for votes in consecutive slots.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// The values.
        values: Vec<Value>,
        /// Every slot below is decided; see [`Message::Decided`].
        decided: u64,
    },
    /// Phase 2b: the sender has voted, durably, in these slots.
    Accepted {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// How many slots.
        count: u64,
    },
    /// The leader is alive.
    Heartbeat {
        /// The leader's ballot.
        ballot: Ballot,
        /// The last round of reads that began before this heartbeat.
        round: u64,
        /// Every slot below is decided; see [`Message::Decided`].
        decided: u64,
        /// From this slot on, phase 1 found no vote at a lower ballot.
        opened: u64,
    },
    /// The answer to `Heartbeat`: the sender knows no higher ballot.
    Heard {
        /// The leader's ballot.
        ballot: Ballot,
        /// The round of the heartbeat.
        round: u64,
        /// The sender knows every decision below this slot.
        decided: u64,
    },
    /// Every slot below `decided` is decided, and where the leader proposed a value at this ballot, that value is the decision. So it tells
    /// the decision only to replicas that voted at this very ballot. The leader sends it at once to replicas where clients wait; nobody
    /// answers it.
    Decided {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot that is not known to be decided.
        decided: u64,
    },
    /// A follower asks for a frontier at which it may serve reads.
    Read {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// The follower may serve these reads once it has applied everything below `decided`.
    ReadAt {
        /// The follower's id for the reads.
        id: ReadId,
        /// The leader's ballot.
        ballot: Ballot,
        /// What was decided when the leader began the round; see [`Message::Decided`].
        decided: u64,
    },
    /// The receiver of a `Read` does not lead, or no longer: ask again or elsewhere.
    ReadLost {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// Questions and answers about missed decisions.
    Learn(Learn),
}

impl Urgent for Message {
    fn is_notice(&self) -> bool {
        matches!(self, Self::Decided { .. })
    }

    fn urgent(&self) -> bool {
        match self {
            Self::PrePrepare { .. } | Self::PrePrepared { .. } | Self::Prepare { .. } | Self::Newer { .. } => true,
            Self::HandOver { .. } | Self::Heartbeat { .. } | Self::Heard { .. } => true,
            Self::Promise { reports, .. } => reports.is_empty(),
            // A `Decided` that overtakes the values that it covers tells nothing.
            Self::Accept { .. } | Self::Accepted { .. } | Self::Decided { .. } => false,
            Self::Read { .. } | Self::ReadAt { .. } | Self::ReadLost { .. } | Self::Learn(_) => false,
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
    /// The replica voted in consecutive slots, at a ballot that it had promised before.
    Accepted {
        /// The ballot.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// The values.
        values: Vec<Value>,
    },
    /// In a checkpoint: every slot below is decided, and applied state replaces it.
    Base {
        /// The first slot kept.
        below: u64,
    },
    /// In a checkpoint: one slot.
    Slot {
        /// The slot.
        slot: u64,
        /// What the replica keeps of it.
        kept: Kept,
    },
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout, for a leader that falls silent and for an election without a result.
    Election,
    /// The interval at which a leader sends heartbeats, and a candidate repeats unanswered questions.
    Pulse,
    /// The time to ask the leader again for forwarded reads.
    Forward,
}

/// A batch that this replica proposed while it led, and whose fate it does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Given {
    pub(super) ballot: Ballot,
    pub(super) id: BatchId,
}

wire_struct!(Report { slot, ballot, value });
wire_enum!(Message {
    0 => PrePrepare { attempt },
    1 => PrePrepared { attempt, granted, round, base, decided },
    2 => Prepare { ballot, from, transfer },
    3 => Promise { ballot, from, reports, next, base },
    4 => Newer { ballot },
    5 => HandOver { ballot },
    6 => Accept { ballot, first, values, decided },
    7 => Accepted { ballot, first, count },
    8 => Heartbeat { ballot, round, decided, opened },
    9 => Heard { ballot, round, decided },
    10 => Decided { ballot, decided },
    11 => Read { id },
    12 => ReadAt { id, ballot, decided },
    13 => ReadLost { id },
    14 => Learn(said),
});
wire_enum!(Record {
    0 => Promised { ballot },
    1 => Accepted { ballot, first, values },
    2 => Base { below },
    3 => Slot { slot, kept },
});
