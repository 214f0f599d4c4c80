//! The commands of transactions across stores, and the ids in them.

use super::fence::FenceState;
use crate::command::FORMAT;
use crate::keyspace::{ForeignKey, ShardAssignment};
use crate::{Account, Txn};
use bytes::Bytes;
use concur_core::wire::encode_to_bytes;
use concur_core::{Epoch, Footprint, GroupId, Malformed, Wire, wire_enum, wire_struct};
use std::fmt;
use std::str::FromStr;

/// The tag follows those of [`Command`](crate::Command), whose decoder rejects it.
const HEADER: [u8; 2] = [FORMAT, 17];

/// A command of the commit protocol. Each may be repeated or delayed, so none needs a session.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CrossCommand {
    /// Checks a participant's part and locks its keys. The reply is `Prepared`, `ConditionFailed` or `Conflict`.
    Prepare {
        /// The transaction.
        id: TxnId,
        /// Its rank against reservations.
        age: Age,
        /// The part.
        part: Txn,
    },
    /// Applies the home's part and records the decision. The reply is `Decided`, `Forgotten` or `HistoryChanged`.
    Commit {
        /// The transaction.
        id: TxnId,
        /// The home's part.
        part: Txn,
        /// The vote of every participant.
        votes: Vec<Vote>,
    },
    /// Returns the home's decision, which is to abort unless it has one. The replies are those of `Commit`.
    Abort {
        /// The transaction.
        id: TxnId,
    },
    /// Releases a participant's locks, and applies the part if its vote is listed. The reply is `Done` or `HistoryChanged`.
    Resolve {
        /// The transaction.
        id: TxnId,
        /// The votes in the home's decision; empty after an abort.
        votes: Vec<Vote>,
    },
    /// Refuses younger `Prepare`s on a part's keys, or renews that reservation. The reply is `Done` or `Conflict`.
    Reserve {
        /// The holder.
        age: Age,
        /// The part, whose values may be empty.
        part: Txn,
    },
    /// Reserves keys ahead of all transactions, for a backup or a member. It needs `root`. The reply is `Status` or `Conflict`.
    ReserveKeys {
        /// The holder, whose age is [`Age::oldest`].
        nonce: u128,
        /// The keys.
        keys: Footprint,
    },
    /// Returns the store's `Fence`. It needs `root`.
    ReadFence,
    /// Applies a part and changes the fence, if that has the expected token. It needs `root`. The reply is `Fence`, `ConditionFailed` or
    /// `Conflict`.
    AdvanceFence {
        /// The current token.
        expected: u64,
        /// The next token, which is random.
        token: u64,
        /// The next state, if it changes.
        state: Option<FenceState>,
        /// Conditions and writes.
        part: Txn,
    },
    /// Ends a reservation. This and the following commands reply `Done`, except for `ListParts`.
    Release {
        /// The holder.
        age: Age,
    },
    /// Resolves a part that is [in doubt](PartState::InDoubt). It needs `root`.
    ForceResolve {
        /// The transaction.
        id: TxnId,
        /// Whether to apply the part.
        commit: bool,
    },
    /// Joins or leaves a scope. Only a node may send this and the following commands.
    SetScope {
        /// The scope's name.
        scope: Option<String>,
    },
    /// Records why a part is still locked.
    MarkPart {
        /// The transaction.
        id: TxnId,
        /// The new state. A part never returns to an earlier one.
        state: PartState,
    },
    /// Lists the parts that wait for a home. The reply is `Parts`.
    ListParts {
        /// The home.
        home: GroupId,
    },
    /// Records which of the home's commits a participant has resolved.
    Settle {
        /// The participant.
        participant: StoreId,
        /// The home's counter before it sent `ListParts`.
        counter: u64,
        /// The reply to `ListParts`.
        held: Vec<TxnId>,
    },
    /// Refuses the tickets below a floor, and drops some of their settled decisions.
    Forget {
        /// The lowest valid ticket.
        floor: u64,
    },
    /// Makes the store a shard of a keyspace.
    SetShard {
        /// The assignment. With `None`, a shard becomes an ordinary store, and leaves its scope.
        shard: Option<ShardAssignment>,
    },
}

/// One history of a store. A recovery or a restore gives the store another id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId {
    /// The store's group.
    pub group: GroupId,
    /// The epoch in which the history began.
    pub history: Epoch,
}

/// The id of one attempt of a transaction. Its text is `GROUP-HISTORY-TICKET-NONCE`, in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId {
    /// A recent value of the home's counter. Ids sort by it.
    pub ticket: u64,
    /// The store that decides.
    pub home: StoreId,
    /// Random bits.
    pub nonce: u128,
}

/// A participant's promise to apply one prepared part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    /// The participant.
    pub store: StoreId,
    /// Its counter when it prepared the part.
    pub number: u64,
}

/// The rank of a transaction across its attempts: the lower has priority. A wrong clock affects only fairness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age {
    /// The client's wall clock at the first attempt; above 0.
    pub started_ms: u64,
    /// Random bits.
    pub nonce: u128,
}

/// The reason why a part is still locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PartState {
    /// Its transaction is in progress.
    Prepared,
    /// Its home does not answer.
    Overdue,
    /// Its decision may have been lost, so an operator must resolve it.
    InDoubt,
}

impl CrossCommand {
    /// Encodes the command for the log, with its sender and the current id of the store that applies it.
    pub fn encode(&self, account: &Account, store: StoreId) -> Bytes {
        encode_to_bytes(|out| {
            out.extend(HEADER);
            account.put(out);
            store.put(out);
            self.put(out);
        })
    }

    /// Whether `bytes` begin like an [encoded](Self::encode) command. They name their own sender, so a frontend must not accept them.
    pub fn is_encoded(bytes: &[u8]) -> bool {
        bytes.starts_with(&HEADER)
    }

    /// Reverses [`encode`](Self::encode).
    pub fn decode(bytes: &Bytes) -> Option<(Account, StoreId, Self)> {
        if Self::is_encoded(bytes) { Wire::from_bytes(&bytes.slice(HEADER.len()..)).ok() } else { None }
    }

    /// Checks the command against a shard's assignment.
    ///
    /// # Errors
    ///
    /// If a part has a foreign key.
    pub fn check_shard(&self, shard: &ShardAssignment) -> Result<(), ForeignKey> {
        match self {
            Self::Prepare { part, .. } | Self::Commit { part, .. } | Self::AdvanceFence { part, .. } | Self::Reserve { part, .. } => {
                shard.check_txn(part)
            }
            _ => Ok(()),
        }
    }

    /// Whether a member may reject the command under overload or on a full disk. The other commands free locks and space.
    pub fn may_grow_store(&self) -> bool {
        matches!(self, Self::Prepare { .. } | Self::Commit { .. } | Self::Reserve { .. })
            || matches!(self, Self::AdvanceFence { part, .. } if !part.is_read_only())
    }
}

impl Age {
    /// An age that precedes every transaction's.
    pub fn oldest(nonce: u128) -> Self {
        Self { started_ms: 0, nonce }
    }
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}-{:032x}", self.home.group.0, self.home.history.0, self.ticket, self.nonce)
    }
}

impl FromStr for TxnId {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let parse = || {
            let mut fields = text.splitn(4, '-');
            let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
            let (home, ticket) = (StoreId { group: GroupId(number()?), history: Epoch(number()?) }, number()?);
            Some(Self { ticket, home, nonce: u128::from_str_radix(fields.next()?, 16).ok()? })
        };
        parse().ok_or(Malformed { what: "transaction id" })
    }
}

wire_enum!(CrossCommand {
    0 => Prepare { id, age, part }, 1 => Commit { id, part, votes }, 2 => Abort { id }, 3 => Resolve { id, votes },
    4 => Reserve { age, part }, 5 => ReserveKeys { nonce, keys }, 6 => Release { age }, 7 => ForceResolve { id, commit },
    8 => SetScope { scope }, 9 => MarkPart { id, state }, 10 => ListParts { home }, 11 => Settle { participant, counter, held },
    12 => Forget { floor }, 13 => AdvanceFence { expected, token, state, part }, 14 => ReadFence, 15 => SetShard { shard },
});
wire_enum!(PartState { 0 => Prepared, 1 => Overdue, 2 => InDoubt });
wire_struct!(StoreId { group, history });
wire_struct!(TxnId { ticket, home, nonce });
wire_struct!(Vote { store, number });
wire_struct!(Age { started_ms, nonce });
