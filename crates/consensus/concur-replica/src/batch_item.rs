//! The items of a batch: client commands, and the replica's own entries for sessions, group time, ordering, reconciliation and digests.

use bytes::Bytes;
use concur_base::{BatchId, Frontier, Malformed, Reader, SessionId, Wire, wire_enum};
use concur_execution::{CapturedEntries, DigestReport, SessionPosition};

/// One item of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Item {
    /// A command of the state machine.
    Command {
        /// Its position in a session.
        session: Option<SessionPosition>,
        /// The command.
        body: Bytes,
    },
    /// A read that is committed like a command. Only its origin evaluates it.
    Query {
        /// The query.
        body: Bytes,
    },
    /// Opens a session.
    OpenSession {
        /// The session's id.
        session: SessionId,
    },
    /// Expires the sessions that have had no command for this long.
    ExpireSessions {
        /// A duration rather than a timestamp: the proposer reads its clock again when it builds the batch, and may get a lower value.
        idle_ms: u64,
    },
    /// Advances group time by the interval since the last applied tick. Needs feature level 1.
    TimeTick {
        /// The number of earlier applied ticks. Of several ticks with the same number, only the first takes effect.
        tick_count: u64,
        /// The elapsed time, by the proposer's monotonic clock.
        elapsed_ms: u64,
    },
    /// The proposer captures its state at this position, for all members. Needs feature level 1.
    CaptureState,
    /// A chunk of the captured state. Needs feature level 1.
    StateChunk {
        /// The id of the batch that contained the `CaptureState`.
        capture_id: BatchId,
        /// The index of this chunk.
        chunk_index: u64,
        /// The number of chunks.
        chunk_count: u64,
        /// State entries of the state machine.
        entries: CapturedEntries,
    },
    /// The batch is applied after this position, which its proposer had applied. Only in a partial order. Needs feature level 2.
    AfterFrontier {
        /// The position.
        frontier: Frontier,
    },
    /// The batch is applied only after this earlier batch from the same boot of its proposer: see `proposer::batch_order`. Precedes all
    /// other items. Needs feature level 2.
    AfterBatch {
        /// The number of the earlier batch.
        number: u64,
    },
    /// A [`TimeTick`](Self::TimeTick) that may count up to the current tolerance, and sets the next tolerance. Needs feature level 4.
    AdaptiveTick {
        /// See [`TimeTick`](Self::TimeTick).
        tick_count: u64,
        /// See [`TimeTick`](Self::TimeTick).
        elapsed_ms: u64,
        /// The tolerance added to later deadlines.
        tolerance_ms: u64,
    },
    /// An infrequent [`TimeTick`](Self::TimeTick) of any length that advances time only for sessions. Needs feature level 4.
    SessionTick {
        /// See [`TimeTick`](Self::TimeTick).
        tick_count: u64,
        /// See [`TimeTick`](Self::TimeTick).
        elapsed_ms: u64,
    },
    /// Expires sessions early, because there are too many. Needs feature level 5.
    EvictSessions {
        /// The number of sessions that remain.
        kept_count: u64,
    },
    /// Skips time, and then acts as an ordinary tick. Needs feature level 6.
    SparseTick {
        /// See [`TimeTick`](Self::TimeTick).
        tick_count: u64,
        /// The time that counts only for the deadlines from before the last tick.
        skipped_ms: u64,
        /// The time since the end of the skip.
        elapsed_ms: u64,
        /// The next tolerance, if it acts as an [`AdaptiveTick`](Self::AdaptiveTick).
        tolerance_ms: Option<u64>,
    },
    /// Every member computes the digest of its state machine at this position. Needs feature level 5.
    ComputeDigest,
    /// The digest that the proposer has computed. Needs feature level 5.
    ReportDigest {
        /// The id of the batch that contained the `ComputeDigest`.
        round: BatchId,
        /// The digest.
        report: DigestReport,
    },
}

wire_enum!(Item {
    0 => Command { session, body },
    1 => Query { body },
    2 => OpenSession { session },
    3 => ExpireSessions { idle_ms },
    4 => TimeTick { tick_count, elapsed_ms },
    5 => CaptureState,
    6 => StateChunk { capture_id, chunk_index, chunk_count, entries },
    7 => AfterBatch { number },
    8 => AfterFrontier { frontier },
    9 => AdaptiveTick { tick_count, elapsed_ms, tolerance_ms },
    10 => SessionTick { tick_count, elapsed_ms },
    11 => EvictSessions { kept_count },
    12 => SparseTick { tick_count, skipped_ms, elapsed_ms, tolerance_ms },
    124 => ComputeDigest,
    125 => ReportDigest { round, report },
});

impl Item {
    /// The state machine command in this item, if any.
    pub(crate) fn command(&self) -> Option<&[u8]> {
        if let Self::Command { body, .. } = self { Some(body) } else { None }
    }

    /// Whether it is passed to the state machine, and may change more than its clock.
    pub(crate) fn changes_machine(&self) -> bool {
        matches!(self, Self::Command { .. } | Self::TimeTick { .. } | Self::AdaptiveTick { .. })
    }

    /// The approximate size that it adds to a batch.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Command { body, .. } | Self::Query { body } => 16 + body.len(),
            Self::StateChunk { entries, .. } => 32 + entries.iter().map(|(key, value)| 16 + key.len() + value.len()).sum::<usize>(),
            Self::AfterFrontier { frontier } => 16 + 16 * frontier.lanes.len(),
            Self::ReportDigest { .. } => 48,
            Self::OpenSession { .. }
            | Self::ComputeDigest
            | Self::ExpireSessions { .. }
            | Self::EvictSessions { .. }
            | Self::TimeTick { .. }
            | Self::AdaptiveTick { .. }
            | Self::SessionTick { .. }
            | Self::SparseTick { .. }
            | Self::CaptureState
            | Self::AfterBatch { .. } => 16,
        }
    }
}

/// Decodes the items of a batch one by one, up to the first malformed one.
pub(crate) fn decode(commands: &Bytes) -> impl Iterator<Item = Result<Item, Malformed>> + use<> {
    let mut r = Reader::new(commands.clone());
    std::iter::from_fn(move || if r.is_empty() { None } else { Some(Item::get(&mut r)) })
}

/// The position after which a batch is applied, if it names one.
pub(crate) fn required_frontier(commands: &Bytes) -> Option<Frontier> {
    let mut items = decode(commands).skip_while(|item| matches!(item, Ok(Item::AfterBatch { .. })));
    match items.next() {
        Some(Ok(Item::AfterFrontier { frontier })) => Some(frontier),
        _ => None,
    }
}
