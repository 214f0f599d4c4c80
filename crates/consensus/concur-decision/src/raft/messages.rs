//! Raft's messages, records and timers.

use crate::slots::Shortcut;
use concur_base::{Malformed, Order, PieceSink, ReadId, Reader, ReplicaId, Urgent, Value, Wire, wire_enum, wire_newtype, wire_struct};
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

/// Identifies a log prefix by its length and the term of its last entry (term 0 if it is empty). Two logs that contain the same position
/// are identical up to it (§5.3). Positions are ordered by term, then by length, which determines the more up-to-date log (§5.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPosition {
    /// The term of the last entry.
    pub term: Term,
    /// The number of entries.
    pub length: u64,
}

/// The messages between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// Checks whether the receiver would vote for the sender in the next term. The response makes no promise (dissertation §9.6).
    PreVote {
        /// The term after the sender's.
        term: Term,
        /// The end of the sender's log.
        last_log: LogPosition,
    },
    /// The response to `PreVote`.
    PreVoteResponse {
        /// The term of the request.
        requested_term: Term,
        /// Whether the voter would vote for the candidate.
        is_granted: bool,
        /// The voter's own term.
        term: Term,
    },
    /// Requests the receiver's vote (§5.2).
    RequestVote {
        /// The candidate's term.
        term: Term,
        /// The end of the candidate's log.
        last_log: LogPosition,
        /// Whether this is a leadership transfer, in which case voters do not protect the old leader.
        is_transfer: bool,
    },
    /// The response to `RequestVote`, sent once the vote is durable.
    VoteResponse {
        /// The candidate's term.
        term: Term,
        /// Whether the voter votes for the candidate.
        is_granted: bool,
    },
    /// The receiver's term is stale.
    StaleTerm {
        /// The sender's term.
        term: Term,
    },
    /// The leader instructs the receiver to start an election immediately (dissertation §3.10).
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// The paper's AppendEntries: appends entries after `prev` (§5.3).
    Append {
        /// The leader's term.
        term: Term,
        /// The position immediately before the entries.
        prev: LogPosition,
        /// The number of committed entries.
        commit_length: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The follower's log durably matches the leader's up to `length`.
    AppendResponse {
        /// The leader's term.
        term: Term,
        /// The number of entries.
        length: u64,
    },
    /// The follower's log does not contain the `prev` position of an `Append`.
    AppendRejected {
        /// The leader's term.
        term: Term,
        /// The length of the rejected position.
        prev_length: u64,
        /// Where the leader should retry: the end of the follower's log, or its first entry of the conflicting term. See `replication`.
        hint: u64,
    },
    /// The leader has compacted the entries that the receiver needs, so the receiver must fetch a snapshot.
    SnapshotRequired {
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
        /// The committed prefix.
        commit_position: LogPosition,
    },
    /// The response to `Heartbeat`: the follower knows no later term.
    HeartbeatResponse {
        /// The leader's term.
        term: Term,
        /// The round of the heartbeat.
        round: u64,
    },
    /// Announces the committed prefix. The leader sends it immediately to replicas with waiting clients; it has no response.
    Commit {
        /// The leader's term.
        term: Term,
        /// The committed prefix.
        commit_position: LogPosition,
    },
    /// A follower requests the frontier at which it may serve reads.
    ReadIndexRequest {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// The follower may serve these reads once it has applied `commit_position`.
    ReadIndexResponse {
        /// The follower's id for the reads.
        id: ReadId,
        /// The committed prefix when the leader began the round.
        commit_position: LogPosition,
    },
    /// The receiver of a `ReadIndexRequest` is not, or no longer, the leader; the read must be retried.
    ReadIndexRejected {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// A quorum read or a direct vote.
    Shortcut(Shortcut),
}

impl Message {
    /// The terms in the message, apart from those of its entries, which are never higher than the leader's.
    pub(super) fn terms(&self) -> [Term; 2] {
        match *self {
            Self::PreVote { term, last_log } | Self::RequestVote { term, last_log, .. } => [term, last_log.term],
            Self::PreVoteResponse { requested_term, term, .. } => [requested_term, term],
            Self::Append { term, prev, .. } => [term, prev.term],
            Self::Heartbeat { term, commit_position, .. } | Self::Commit { term, commit_position } => [term, commit_position.term],
            Self::ReadIndexResponse { commit_position, .. } => [commit_position.term; 2],
            Self::VoteResponse { term, .. }
            | Self::StaleTerm { term }
            | Self::TimeoutNow { term }
            | Self::AppendResponse { term, .. }
            | Self::AppendRejected { term, .. }
            | Self::SnapshotRequired { term, .. }
            | Self::HeartbeatResponse { term, .. } => [term; 2],
            Self::ReadIndexRequest { .. } | Self::ReadIndexRejected { .. } | Self::Shortcut(_) => [Term(0); 2],
        }
    }
}

impl Urgent for Message {
    fn is_notice(&self) -> bool {
        matches!(self, Self::Commit { .. })
    }

    fn urgent(&self) -> bool {
        match self {
            Self::PreVote { .. } | Self::PreVoteResponse { .. } | Self::RequestVote { .. } | Self::VoteResponse { .. } => true,
            Self::StaleTerm { .. } | Self::TimeoutNow { .. } | Self::Heartbeat { .. } | Self::HeartbeatResponse { .. } => true,
            Self::Append { .. } | Self::AppendResponse { .. } | Self::AppendRejected { .. } | Self::SnapshotRequired { .. } => false,
            // A `Commit` must not overtake the entries that it covers.
            Self::Commit { .. } | Self::ReadIndexRequest { .. } | Self::ReadIndexResponse { .. } | Self::ReadIndexRejected { .. } => false,
            Self::Shortcut(_) => false,
        }
    }
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// The current term and this replica's vote in it.
    HardState {
        /// The term.
        term: Term,
        /// The vote.
        voted_for: Option<ReplicaId>,
    },
    /// The log is truncated to `first_position` entries, and these are appended.
    Append {
        /// The position of the first entry.
        first_position: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The log is reset to this position; the applied state replaces all earlier entries.
    Base {
        /// The prefix covered by the applied state.
        position: LogPosition,
    },
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout, for an unresponsive leader or an inconclusive election.
    Election,
    /// The interval at which a leader sends heartbeats and a candidate re-requests missing votes.
    Heartbeat,
    /// The interval at which forwarded reads are resent to the leader.
    ReadRetry,
}

impl Wire for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.term.put(out);
        self.value.put(out);
    }
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        self.term.put_pieces(sink);
        self.value.put_pieces(sink);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self { term: Wire::get(r)?, value: Arc::new(Wire::get(r)?) })
    }
}

wire_newtype!(Term);
wire_struct!(LogPosition { term, length });
wire_enum!(Message {
    0 => PreVote { term, last_log },
    1 => PreVoteResponse { requested_term, is_granted, term },
    2 => RequestVote { term, last_log, is_transfer },
    3 => VoteResponse { term, is_granted },
    4 => StaleTerm { term },
    5 => TimeoutNow { term },
    6 => Append { term, prev, commit_length, entries },
    7 => AppendResponse { term, length },
    8 => AppendRejected { term, prev_length, hint },
    9 => SnapshotRequired { term, base },
    10 => Heartbeat { term, round, commit_position },
    11 => HeartbeatResponse { term, round },
    12 => Commit { term, commit_position },
    13 => ReadIndexRequest { id },
    14 => ReadIndexResponse { id, commit_position },
    15 => ReadIndexRejected { id },
    16 => Shortcut(message),
});
wire_enum!(Record {
    0 => HardState { term, voted_for },
    1 => Append { first_position, entries },
    2 => Base { position },
});
