//! The items of a batch.

use bytes::Bytes;
use concur_core::{BatchId, Frontier, Malformed, Reader, SessionId, Wire, wire_enum};
use concur_execution::{CapturedEntries, SessionPosition};

/// One item of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Item {
    /// A command of the state machine.
    Apply {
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
    Tick {
        /// The number of earlier applied ticks. Of several ticks with the same number, only the first takes effect.
        after: u64,
        /// The elapsed time, by the proposer's monotonic clock.
        by_ms: u64,
    },
    /// The proposer captures its state at this position, for all members. Needs feature level 1.
    CaptureState,
    /// A part of the captured state. Needs feature level 1.
    StatePart {
        /// The id of the batch that contained the `CaptureState`.
        of: BatchId,
        /// The index of this part.
        part: u64,
        /// The number of parts.
        parts: u64,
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
    /// A [`Tick`](Self::Tick) that may count up to the current allowance, and sets the next allowance. Needs feature level 4.
    AdaptiveTick {
        /// See [`Tick`](Self::Tick).
        after: u64,
        /// See [`Tick`](Self::Tick).
        by_ms: u64,
        /// The allowance added to later deadlines.
        allowance_ms: u64,
    },
    /// An infrequent [`Tick`](Self::Tick) of any length that advances time only for sessions. Needs feature level 4.
    SessionTick {
        /// See [`Tick`](Self::Tick).
        after: u64,
        /// See [`Tick`](Self::Tick).
        by_ms: u64,
    },
}

wire_enum!(Item {
    0 => Apply { session, body },
    1 => Query { body },
    2 => OpenSession { session },
    3 => ExpireSessions { idle_ms },
    4 => Tick { after, by_ms },
    5 => CaptureState,
    6 => StatePart { of, part, parts, entries },
    7 => AfterBatch { number },
    8 => AfterFrontier { frontier },
    9 => AdaptiveTick { after, by_ms, allowance_ms },
    10 => SessionTick { after, by_ms },
});

impl Item {
    /// The state machine command in this item, if any.
    pub(crate) fn command(&self) -> Option<&[u8]> {
        if let Self::Apply { body, .. } = self { Some(body) } else { None }
    }

    /// The approximate size that it adds to a batch.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Apply { body, .. } | Self::Query { body } => 16 + body.len(),
            Self::StatePart { entries, .. } => 32 + entries.iter().map(|(key, value)| 16 + key.len() + value.len()).sum::<usize>(),
            Self::AfterFrontier { frontier } => 16 + 16 * frontier.lanes.len(),
            Self::OpenSession { .. }
            | Self::ExpireSessions { .. }
            | Self::Tick { .. }
            | Self::AdaptiveTick { .. }
            | Self::SessionTick { .. }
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
