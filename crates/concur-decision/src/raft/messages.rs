//! Raft's messages, records and timers.

use concur_core::{Malformed, Order, ReadId, Reader, ReplicaId, Urgent, Value, Wire, wire_enum, wire_newtype, wire_struct};
use std::sync::Arc;

/// A term: a period with at most one leader. Term 0 has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// The highest term; a message with a higher one is dropped.
pub(super) const TERM_MAX: Term = Term(1 << 48);

impl Term {
    /// The term after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Order for Term {}

/// A log entry. The value is shared, so the log, the record and the messages hold one copy.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term whose leader appended it.
    pub term: Term,
    /// The value.
    pub value: Arc<Value>,
}

/// A prefix of a log, named by its length and the term of its last entry (term 0 if it is empty). Two logs that both have a point are equal
/// up to it (§5.3). Points are ordered by term, then by length, which tells whose log is more up to date (§5.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Point {
    /// The term of the last entry.
    pub term: Term,
    /// The number of entries.
    pub length: u64,
}

/// The messages between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// The sender asks whether the receiver would vote for it in the term after its own. The answer promises nothing (dissertation §9.6).
    PreVote {
        /// The term after the sender's.
        term: Term,
        /// The sender's whole log.
        log: Point,
    },
    /// The answer to `PreVote`.
    PreVoted {
        /// The term asked about.
        asked: Term,
        /// Whether the voter would vote for the sender.
        granted: bool,
        /// The voter's own term.
        term: Term,
    },
    /// The sender asks for the receiver's vote (§5.2).
    Vote {
        /// The candidate's term.
        term: Term,
        /// The candidate's whole log.
        log: Point,
        /// The old leader asked for this election, so no voter has to protect it.
        transfer: bool,
    },
    /// The answer to `Vote`, sent once the vote is durable.
    Voted {
        /// The candidate's term.
        term: Term,
        /// Whether the voter votes for the candidate.
        granted: bool,
    },
    /// The receiver's term is over.
    Newer {
        /// The sender's term.
        term: Term,
    },
    /// The leader asks the receiver to start an election at once (dissertation §3.10).
    HandOver {
        /// The leader's term.
        term: Term,
    },
    /// The leader asks the receiver to append entries after `prior` (§5.3).
    Append {
        /// The leader's term.
        term: Term,
        /// The point that the entries continue.
        prior: Point,
        /// How many instances are decided.
        decided: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The follower's log agrees with the leader's up to `length`, durably.
    Appended {
        /// The leader's term.
        term: Term,
        /// The number of entries.
        length: u64,
    },
    /// The follower's log lacks the point that an `Append` named.
    Rejected {
        /// The leader's term.
        term: Term,
        /// The length of that point.
        at: u64,
        /// Where the leader should try next: the end of the follower's log, or the start of its entries of the conflicting term. See
        /// `replicate`.
        hint: u64,
    },
    /// The leader has truncated the entries that the receiver needs: the receiver must fetch a snapshot.
    Behind {
        /// The leader's term.
        term: Term,
        /// The snapshot covers at least this many instances.
        base: u64,
    },
    /// The leader is alive.
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// The last round of reads that began before this heartbeat.
        round: u64,
        /// The decided prefix.
        decided: Point,
    },
    /// The answer to `Heartbeat`: the follower knows no later term.
    Heard {
        /// The leader's term.
        term: Term,
        /// The round of the heartbeat.
        round: u64,
    },
    /// This much is decided. The leader sends it at once to replicas where clients wait for it; nobody answers it.
    Decided {
        /// The leader's term.
        term: Term,
        /// The decided prefix.
        decided: Point,
    },
    /// A follower asks for a frontier at which it may serve reads.
    Read {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// The follower may serve these reads once it has applied `decided`.
    ReadAt {
        /// The follower's id for the reads.
        id: ReadId,
        /// What was decided when the leader began the round.
        decided: Point,
    },
    /// The receiver of a `Read` does not lead, or no longer: ask again or elsewhere.
    ReadLost {
        /// The follower's id for the reads.
        id: ReadId,
    },
}

impl Message {
    /// The terms in the message, apart from those of its entries, which are never higher than the leader's.
    pub(super) fn terms(&self) -> [Term; 2] {
        match *self {
            Self::PreVote { term, log } | Self::Vote { term, log, .. } => [term, log.term],
            Self::PreVoted { asked, term, .. } => [asked, term],
            Self::Append { term, prior, .. } => [term, prior.term],
            Self::Heartbeat { term, decided, .. } | Self::Decided { term, decided } => [term, decided.term],
            Self::ReadAt { decided, .. } => [decided.term; 2],
            Self::Voted { term, .. }
            | Self::Newer { term }
            | Self::HandOver { term }
            | Self::Appended { term, .. }
            | Self::Rejected { term, .. }
            | Self::Behind { term, .. }
            | Self::Heard { term, .. } => [term; 2],
            Self::Read { .. } | Self::ReadLost { .. } => [Term(0); 2],
        }
    }
}

impl Urgent for Message {
    fn is_notice(&self) -> bool {
        matches!(self, Self::Decided { .. })
    }

    fn urgent(&self) -> bool {
        match self {
            Self::PreVote { .. } | Self::PreVoted { .. } | Self::Vote { .. } | Self::Voted { .. } => true,
            Self::Newer { .. } | Self::HandOver { .. } | Self::Heartbeat { .. } | Self::Heard { .. } => true,
            Self::Append { .. } | Self::Appended { .. } | Self::Rejected { .. } | Self::Behind { .. } => false,
            // A `Decided` must not overtake the entries that it covers.
            Self::Decided { .. } | Self::Read { .. } | Self::ReadAt { .. } | Self::ReadLost { .. } => false,
        }
    }
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// The current term and this replica's vote in it.
    Ballot {
        /// The term.
        term: Term,
        /// The vote.
        vote: Option<ReplicaId>,
    },
    /// The log is cut to `at` entries, then continues with these.
    Append {
        /// The position of the first entry.
        at: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The log is empty and goes on from here: applied state replaces everything before.
    Base {
        /// What the applied state covers.
        point: Point,
    },
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout, for a leader that falls silent and for an election without a result.
    Election,
    /// The interval at which a leader sends heartbeats, and a candidate asks again for missing votes.
    Pulse,
    /// The time to ask the leader again for forwarded reads.
    Forward,
}

impl Wire for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.term.put(out);
        self.value.put(out);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self { term: Wire::get(r)?, value: Arc::new(Wire::get(r)?) })
    }
}

wire_newtype!(Term);
wire_struct!(Point { term, length });
wire_enum!(Message {
    0 => PreVote { term, log },
    1 => PreVoted { asked, granted, term },
    2 => Vote { term, log, transfer },
    3 => Voted { term, granted },
    4 => Newer { term },
    5 => HandOver { term },
    6 => Append { term, prior, decided, entries },
    7 => Appended { term, length },
    8 => Rejected { term, at, hint },
    9 => Behind { term, base },
    10 => Heartbeat { term, round, decided },
    11 => Heard { term, round },
    12 => Decided { term, decided },
    13 => Read { id },
    14 => ReadAt { id, decided },
    15 => ReadLost { id },
});
wire_enum!(Record {
    0 => Ballot { term, vote },
    1 => Append { at, entries },
    2 => Base { point },
});
