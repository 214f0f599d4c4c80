//! The items of a batch.

use bytes::Bytes;
use concur_core::{BatchId, Frontier, Malformed, Reader, SessionId, Wire, wire_enum};
use concur_execution::{Entries, InSession};

/// One item of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Item {
    /// A command of the state machine.
    Apply {
        /// Its place in a session.
        session: Option<InSession>,
        /// The command.
        body: Bytes,
    },
    /// A read that is decided like a command. Only its origin answers it.
    Query {
        /// The query.
        body: Bytes,
    },
    /// Opens a session.
    Open {
        /// The session's id.
        session: SessionId,
    },
    /// Expires the sessions that have had no command for this long.
    Expire {
        /// A duration and not a point in time: the proposer reads its clock again when it makes the batch, and that may give a lower value.
        idle_ms: u64,
    },
    /// This much time has passed since the last tick was applied. Needs feature level 1.
    Tick {
        /// How many ticks were applied before. If several ticks name the same number, the first one counts.
        after: u64,
        /// The time that has passed, by the proposer's monotonic clock.
        by_ms: u64,
    },
    /// The proposer captures its state at this position, for all members. Needs feature level 1.
    Take,
    /// A part of the captured state. Needs feature level 1.
    State {
        /// The id of the batch that held the `Take`.
        of: BatchId,
        /// The number of this part.
        part: u64,
        /// How many parts there are.
        parts: u64,
        /// Entries of the state machine's image.
        entries: Entries,
    },
    /// The batch is applied after this position, which its proposer had applied. Only in a partial order. Needs feature level 2.
    Behind {
        /// The position.
        frontier: Frontier,
    },
    /// The batch is applied after this one of the same run of its proposer, or not at all: see [`crate::order`]. Stands before all other
    /// items. Needs feature level 2.
    After {
        /// The number of the earlier batch.
        number: u64,
    },
    /// A [`Tick`](Self::Tick) that may count up to the present allowance, and sets the next one. Needs feature level 4.
    AdaptiveTick {
        /// See [`Tick`](Self::Tick).
        after: u64,
        /// See [`Tick`](Self::Tick).
        by_ms: u64,
        /// What deadlines get on top from here on.
        allowance_ms: u64,
    },
    /// A rare [`Tick`](Self::Tick) that counts for sessions alone, however much time has passed. Needs feature level 4.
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
    2 => Open { session },
    3 => Expire { idle_ms },
    4 => Tick { after, by_ms },
    5 => Take,
    6 => State { of, part, parts, entries },
    7 => After { number },
    8 => Behind { frontier },
    9 => AdaptiveTick { after, by_ms, allowance_ms },
    10 => SessionTick { after, by_ms },
});

impl Item {
    /// The state machine's command, if it is one.
    pub(crate) fn command(&self) -> Option<&[u8]> {
        if let Self::Apply { body, .. } = self { Some(body) } else { None }
    }

    /// About how many bytes it adds to a batch.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Apply { body, .. } | Self::Query { body } => 16 + body.len(),
            Self::State { entries, .. } => 32 + entries.iter().map(|(key, value)| 16 + key.len() + value.len()).sum::<usize>(),
            Self::Behind { frontier } => 16 + 16 * frontier.lanes.len(),
            Self::Open { .. }
            | Self::Expire { .. }
            | Self::Tick { .. }
            | Self::AdaptiveTick { .. }
            | Self::SessionTick { .. }
            | Self::Take
            | Self::After { .. } => 16,
        }
    }
}

/// Decodes the items of a batch one by one, up to the first malformed one.
pub(crate) fn decode(commands: &Bytes) -> impl Iterator<Item = Result<Item, Malformed>> + use<> {
    let mut r = Reader::new(commands.clone());
    std::iter::from_fn(move || if r.is_empty() { None } else { Some(Item::get(&mut r)) })
}

/// The position after which a batch is applied, if it names one.
pub(crate) fn behind(commands: &Bytes) -> Option<Frontier> {
    let mut items = decode(commands).skip_while(|item| matches!(item, Ok(Item::After { .. })));
    match items.next() {
        Some(Ok(Item::Behind { frontier })) => Some(frontier),
        _ => None,
    }
}
