//! The replies to [`CrossCommand`](super::CrossCommand)s.

use super::command::{StoreId, TxnId, Vote};
use super::fence::{CopyTarget, Fence};
use crate::keyspace::ShardAssignment;
use crate::keyspace::growth::{GrowthError, GrowthStatus};
use crate::{KvError, RESPONSE_BYTES_MAX, RangeAnswer, Reply, Revision};
use bytes::Bytes;
use concur_base::{Wire, wire_enum, wire_struct};

/// The most stores in one transaction.
pub const STORES_MAX: usize = 256;
/// The most keys that one part deletes.
pub const DELETED_KEYS_MAX: usize = 4096;

/// The reply to a [`CrossCommand`](super::CrossCommand).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CrossReply {
    /// The command was rejected and recorded nothing. Another copy of it may still succeed.
    Refused(CrossError),
    /// The part is locked.
    Prepared {
        /// The participant's vote.
        vote: Vote,
        /// The result of each read; `None` if they exceed the size limit.
        reads: Option<Vec<RangeAnswer>>,
    },
    /// A condition of the participant's part is false.
    ConditionFailed,
    /// The keys are locked or reserved, or the store is at its limit of locks. A reservation conflicts only if waiting is futile.
    Conflict,
    /// The home has decided.
    Decided {
        /// The decision.
        decision: Decision,
        /// The result of each read, if this command committed; empty if they exceed the size limit.
        reads: Option<Vec<RangeAnswer>>,
        /// The current revision.
        revision: Revision,
        /// A ticket for the next transaction.
        ticket: u64,
    },
    /// The ticket is invalid. The transaction cannot commit now; if it did earlier, every participant has applied it.
    Forgotten,
    /// The store was recovered or restored, and has no trace of the transaction.
    HistoryChanged,
    /// The command succeeded.
    Done {
        /// The current revision.
        revision: Revision,
    },
    /// The transactions that have a prepared part.
    Parts(Vec<TxnId>),
    /// The state after the command.
    Status(CrossStatus),
    /// The fence after the command.
    Fence(Fence),
    /// The part has a snapshot lock.
    Locked {
        /// Identifies the lock.
        vote: Vote,
        /// The result of each read; `None` if they are large.
        reads: Option<Vec<RangeAnswer>>,
        /// The revision at which to read; 0 with per-key ordering.
        revision: Revision,
    },
    /// No copy of a `Commit` was applied, or ever will be. A driver gives this to its coordinator if it has proof.
    NotApplied,
    /// The store's role in growths, after the command.
    Growth(GrowthStatus),
}

/// The outcome that a home records. It never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Committed, with the parts that have these votes.
    Committed(Vec<Vote>),
    /// Aborted, because a condition of the home's part was false.
    ConditionFailed,
    /// Aborted, because the home's keys were locked.
    Conflict,
    /// Aborted by the client or a participant.
    Aborted,
}

/// A summary of a store's transactions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CrossStatus {
    /// The store's scope.
    pub scope: Option<String>,
    /// The ticket for a transaction with this home.
    pub ticket: u64,
    /// A counter of the prepared parts, resolved parts, and commits with participants.
    pub version: u64,
    /// The number of prepared parts.
    pub part_count: u64,
    /// The number of retained decisions.
    pub outcome_count: u64,
    /// The number of reservations.
    pub reservation_count: u64,
    /// The participants that may not have resolved all of this home's commits.
    pub unsettled: Vec<StoreId>,
    /// The store's place in a keyspace.
    pub shard: Option<Box<ShardAssignment>>,
}

/// The reason why a store rejects a command of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CrossError {
    /// The error that a plain request would get.
    #[error(transparent)]
    Store(#[from] KvError),
    /// The store has no scope.
    #[error("the namespace is not in a transaction scope; add it with `concur namespace set NAME --txn-scope SCOPE`")]
    NotInScope,
    /// The part uses a feature that only a plain transaction has.
    #[error("a part has conditions, then reads, then writes; it cannot have a failure branch, nesting, a past revision or prev_kv")]
    UnsupportedPart,
    /// A participant's part touches a key with an ordinary lease, or attaches such a lease.
    #[error("only the home's part may touch leased keys or attach leases; make this namespace the home")]
    LeasedKey,
    /// The part deletes more than [`DELETED_KEYS_MAX`] keys.
    #[error("a part may delete at most {DELETED_KEYS_MAX} keys; delete a smaller range")]
    TooManyDeletes,
    /// The transaction has no home, too many parts, or two parts for one store.
    #[error("a transaction needs one part for each of 1 to {STORES_MAX} namespaces, one of which is its home")]
    InvalidParts,
    /// The part's reads exceed [`RESPONSE_BYTES_MAX`].
    #[error("the part reads more than {} MiB; read fewer keys", RESPONSE_BYTES_MAX >> 20)]
    ResponseTooLarge,
    /// An operator tried to decide a part that is absent, or that its home can still decide.
    #[error("the namespace has no part of this transaction that is in doubt; `concur txn list` shows its parts")]
    NotInDoubt,
    /// The store's [`Fence`] refuses writes. A plain write gets this reply too.
    #[error("the shard is read-only because of `concur keyspace copy`; `concur status` names its keyspaces and the next step")]
    ReadOnly,
    /// The store refuses reads too. The message ends as that of [`ReadOnly`](Self::ReadOnly), by which clients recognise a copy.
    #[error("the keys have moved to the keyspace `{name}`: {cause}", name = .0.as_str(), cause = Self::ReadOnly)]
    Moved(CopyTarget),
    /// The part's [`Guard`](super::Guard) names another history of the store.
    #[error("the namespace has been recovered or restored since the client began to use it; run the transaction again")]
    HistoryChanged,
    /// The part exceeds the limits of [`check_part_size`](super::check_part_size).
    #[error(
        "a part with more than 128 conditions or operations may have 1.5 MiB of keys and values, where each counts at least 384 bytes, and \
         256 ranges; use fewer keys in one transaction"
    )]
    PartTooLarge,
    /// One of the [TTLs](super::Guard::ttls) is below one second, or names no put without a lease.
    #[error("a TTL must be at least one second, and belong to a put without a lease")]
    InvalidTtl,
    /// The store has refused a step of a growth.
    #[error(transparent)]
    Growth(#[from] GrowthError),
}

concur_base::debug_as_display!(CrossError);

impl CrossError {
    /// Decodes the reply to a plain command; `None` unless it is such an error.
    pub fn from_reply(reply: &Bytes) -> Option<Self> {
        if let Ok(CrossReply::Refused(error)) = CrossReply::from_bytes(reply) { Some(error) } else { None }
    }
}

impl CrossReply {
    /// Decodes a reply of the state machine, including the plain rejection of a malformed or oversized command.
    pub fn decode(bytes: &Bytes) -> Self {
        Self::from_bytes(bytes).unwrap_or_else(|_| match Reply::from_bytes(bytes) {
            Ok(Reply::Refused(error)) => Self::Refused(error.into()),
            _ => Self::Refused(KvError::Malformed.into()),
        })
    }
}

impl Decision {
    /// The votes for [`Resolve`](super::CrossCommand::Resolve).
    pub fn votes(&self) -> &[Vote] {
        if let Self::Committed(votes) = self { votes } else { &[] }
    }
}

impl CrossStatus {
    /// Whether the store has left its scope and no transaction needs it, so that it may be removed.
    pub fn is_drained(&self) -> bool {
        self.scope.is_none() && self.part_count == 0 && self.unsettled.is_empty()
    }
}

// No tag is the format byte of a plain reply.
wire_enum!(CrossReply {
    32 => Refused(error), 33 => Prepared { vote, reads }, 34 => ConditionFailed, 35 => Conflict,
    36 => Decided { decision, reads, revision, ticket }, 37 => Forgotten, 38 => HistoryChanged, 39 => Done { revision },
    40 => Parts(ids), 41 => Status(status), 42 => Fence(fence), 43 => Locked { vote, reads, revision }, 44 => NotApplied,
    45 => Growth(status),
});
wire_enum!(Decision { 0 => Committed(votes), 1 => ConditionFailed, 2 => Conflict, 3 => Aborted });
wire_enum!(CrossError {
    0 => Store(error), 1 => NotInScope, 2 => UnsupportedPart, 3 => LeasedKey, 4 => TooManyDeletes, 5 => InvalidParts,
    6 => ResponseTooLarge, 7 => NotInDoubt, 8 => ReadOnly, 9 => Moved(target), 10 => HistoryChanged, 11 => PartTooLarge,
    12 => InvalidTtl, 13 => Growth(error),
});
wire_struct!(CrossStatus { scope, ticket, version, part_count, outcome_count, reservation_count, unsettled, shard });
