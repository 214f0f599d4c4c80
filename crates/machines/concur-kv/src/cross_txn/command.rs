//! The commands of transactions across stores.

pub use super::id::{StoreId, TxnId};

use super::fence::FenceState;
use super::part::{Guard, is_large_part};
use crate::command::FORMAT;
use crate::keyspace::growth::GrowthCommand;
use crate::keyspace::{ForeignKey, ShardAssignment};
use crate::{Account, Txn};
use bytes::Bytes;
use concur_base::wire::encode_to_bytes;
use concur_base::{Footprint, GroupId, Wire, wire_enum, wire_struct};
use std::collections::BTreeMap;

/// The tag follows those of [`Command`](crate::Command), whose decoder rejects it.
const HEADER: &[u8] = &[FORMAT, 17];
/// The header of a command that is applied by the rules of [`SNAPSHOT_LEVEL`]. No account begins with its last byte.
///
/// It must extend [`HEADER`]. Earlier releases propose a client's command with any other tag as it is, so it could name its own sender.
const SNAPSHOT_LEVEL_HEADER: &[u8] = &[FORMAT, 17, 0xff];
/// The header of a command that needs [`LARGE_PART_LEVEL`]. The rules of [`SNAPSHOT_LEVEL`] apply to it too.
const LARGE_PART_HEADER: &[u8] = &[FORMAT, 17, 0xfe];

/// The feature level that adds snapshot locks, turns, guards and the limits on readers.
pub const SNAPSHOT_LEVEL: u32 = 6;
/// The feature level that adds parts with more than [`TXN_OPS_MAX`](crate::TXN_OPS_MAX) conditions or operations, and puts with TTLs.
pub const LARGE_PART_LEVEL: u32 = 7;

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
        /// The next token.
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
    /// `Prepare` with a guard. This and the following commands need [`SNAPSHOT_LEVEL`].
    PrepareGuarded {
        /// The transaction.
        id: TxnId,
        /// Its rank against reservations.
        age: Age,
        /// The part.
        part: Txn,
        /// Its further conditions.
        guard: Guard,
    },
    /// `Commit` with a guard. It yields to older reservations, and ends its own if it commits.
    CommitGuarded {
        /// The transaction.
        id: TxnId,
        /// Its rank against reservations.
        age: Age,
        /// The home's part.
        part: Txn,
        /// Its further conditions.
        guard: Guard,
        /// The vote of every participant.
        votes: Vec<Vote>,
    },
    /// Checks a part without writes and takes a snapshot lock. The reply is `Locked`, `ConditionFailed` or `Conflict`.
    Lock {
        /// The transaction. Its home only names the scope.
        id: TxnId,
        /// Its rank against reservations.
        age: Age,
        /// The part.
        part: Txn,
        /// Its further conditions.
        guard: Guard,
        /// A transaction's only part is read at one instant, and so takes no lock.
        is_only_part: bool,
    },
    /// Releases a snapshot lock. The reply is `Done` if it has been held since the vote, and otherwise `Conflict`.
    Unlock {
        /// The transaction.
        id: TxnId,
        /// The vote of `Lock`, unless the attempt has failed.
        vote: Option<Vote>,
    },
    /// Waits for a [`Turn`](super::Turn), without the log. The reply is `Done`, `ConditionFailed`, or after the wait `Conflict`.
    AwaitTurn {
        /// The transaction's rank.
        age: Age,
        /// The part, whose values may be empty.
        part: Txn,
        /// The longest wait.
        wait_ms: u32,
        /// Whether a condition that can no longer hold ends the wait.
        checks_conditions: bool,
    },
    /// Starts or ends the pause of a reader. Only a node may send it. The reply is `Done`.
    PauseReader {
        /// The hash of the user's name.
        user: u64,
        /// Whether the pause starts.
        is_paused: bool,
    },
    /// `AdvanceFence` for puts with TTLs, which leaves the fence's state. It needs [`LARGE_PART_LEVEL`].
    AdvanceFenceWithTtls {
        /// The current token.
        expected: u64,
        /// The next token.
        token: u64,
        /// Conditions and writes.
        part: Txn,
        /// The [TTLs](Guard::ttls) of its puts.
        ttls: BTreeMap<u32, i64>,
    },
    /// A step of a route's growth. Only a node may send it. The reply is `Growth`.
    Growth(GrowthCommand),
}

/// A participant's promise to apply one prepared part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    /// The participant.
    pub store: StoreId,
    /// Distinguishes this preparation of the part from any other.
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
        self.encode_at_level(account, store, 0)
    }

    /// Like [`encode`](Self::encode), for a group at this feature level. The command keeps that level's meaning in the log.
    pub fn encode_at_level(&self, account: &Account, store: StoreId, level: u32) -> Bytes {
        let header = if self.needs_large_part_level() {
            LARGE_PART_HEADER
        } else if level >= SNAPSHOT_LEVEL || self.needs_snapshot_level() {
            SNAPSHOT_LEVEL_HEADER
        } else {
            HEADER
        };
        encode_to_bytes(|out| {
            out.extend(header);
            account.put(out);
            store.put(out);
            self.put(out);
        })
    }

    /// Whether `bytes` begin like an [encoded](Self::encode) command. They name their own sender, so a frontend must not accept them.
    pub fn is_encoded(bytes: &[u8]) -> bool {
        bytes.starts_with(HEADER)
    }

    /// Whether an encoded command has the meaning of the levels below [`SNAPSHOT_LEVEL`].
    pub(super) fn is_legacy(bytes: &[u8]) -> bool {
        !bytes.starts_with(SNAPSHOT_LEVEL_HEADER) && !Self::allows_large_part(bytes)
    }

    /// Whether an encoded command has the meaning of [`LARGE_PART_LEVEL`].
    pub(super) fn allows_large_part(bytes: &[u8]) -> bool {
        bytes.starts_with(LARGE_PART_HEADER)
    }

    /// Whether the command may be proposed only from [`LARGE_PART_LEVEL`] on.
    pub fn needs_large_part_level(&self) -> bool {
        self.has_ttls() || self.part().is_some_and(is_large_part)
    }

    /// Whether the command may be proposed only from [`HISTORY_LEVEL`](crate::HISTORY_LEVEL) on.
    pub fn needs_history_level(&self) -> bool {
        matches!(self, Self::Growth(_)) || self.guard().is_some_and(|guard| guard.unchanged_since.is_some())
    }

    fn has_ttls(&self) -> bool {
        matches!(self, Self::AdvanceFenceWithTtls { .. }) || self.guard().is_some_and(|guard| !guard.ttls.is_empty())
    }

    fn guard(&self) -> Option<&Guard> {
        match self {
            Self::PrepareGuarded { guard, .. } | Self::CommitGuarded { guard, .. } | Self::Lock { guard, .. } => Some(guard),
            _ => None,
        }
    }

    /// Whether the command may be proposed only from [`SNAPSHOT_LEVEL`] on.
    pub fn needs_snapshot_level(&self) -> bool {
        matches!(
            self,
            Self::PrepareGuarded { .. }
                | Self::CommitGuarded { .. }
                | Self::Lock { .. }
                | Self::Unlock { .. }
                | Self::AwaitTurn { .. }
                | Self::PauseReader { .. }
        )
    }

    /// The command's conditions, reads and writes.
    pub fn part(&self) -> Option<&Txn> {
        match self {
            Self::Prepare { part, .. }
            | Self::PrepareGuarded { part, .. }
            | Self::Commit { part, .. }
            | Self::CommitGuarded { part, .. }
            | Self::Lock { part, .. }
            | Self::Reserve { part, .. }
            | Self::AwaitTurn { part, .. }
            | Self::AdvanceFence { part, .. }
            | Self::AdvanceFenceWithTtls { part, .. } => Some(part),
            _ => None,
        }
    }

    /// Whether the command reads or changes the fence, as only a keyspace's copy does.
    pub fn uses_fence(&self) -> bool {
        matches!(self, Self::ReadFence | Self::AdvanceFence { .. } | Self::AdvanceFenceWithTtls { .. })
    }

    /// Reverses [`encode`](Self::encode).
    pub fn decode(bytes: &Bytes) -> Option<(Account, StoreId, Self)> {
        let header = [LARGE_PART_HEADER, SNAPSHOT_LEVEL_HEADER, HEADER].into_iter().find(|header| bytes.starts_with(header))?;
        let body = bytes.slice(header.len()..);
        let (account, store, command): (_, _, Self) = Wire::from_bytes(&body).ok()?;
        let is_malformed =
            (Self::is_legacy(bytes) && command.needs_snapshot_level()) || (command.has_ttls() && !Self::allows_large_part(bytes));
        (!is_malformed).then_some((account, store, command))
    }

    /// Checks the command against a shard's assignment.
    ///
    /// # Errors
    ///
    /// If a part has a foreign key.
    pub fn check_shard(&self, shard: &ShardAssignment) -> Result<(), ForeignKey> {
        self.part().map_or(Ok(()), |part| shard.check_txn(part))
    }

    /// Whether a member may reject the command under overload or on a full disk. The other commands free locks and space.
    pub fn may_grow_store(&self) -> bool {
        match self {
            Self::AdvanceFence { part, .. } => !part.is_read_only(),
            Self::AwaitTurn { .. } => false,
            Self::Growth(command) => matches!(command, GrowthCommand::Import(_)),
            command => command.part().is_some(),
        }
    }
}

impl Age {
    /// An age that precedes every transaction's.
    pub fn oldest(nonce: u128) -> Self {
        Self { started_ms: 0, nonce }
    }
}

wire_enum!(CrossCommand {
    0 => Prepare { id, age, part }, 1 => Commit { id, part, votes }, 2 => Abort { id }, 3 => Resolve { id, votes },
    4 => Reserve { age, part }, 5 => ReserveKeys { nonce, keys }, 6 => Release { age }, 7 => ForceResolve { id, commit },
    8 => SetScope { scope }, 9 => MarkPart { id, state }, 10 => ListParts { home }, 11 => Settle { participant, counter, held },
    12 => Forget { floor }, 13 => AdvanceFence { expected, token, state, part }, 14 => ReadFence, 15 => SetShard { shard },
    16 => PrepareGuarded { id, age, part, guard }, 17 => CommitGuarded { id, age, part, guard, votes },
    18 => Lock { id, age, part, guard, is_only_part }, 19 => Unlock { id, vote },
    20 => AwaitTurn { age, part, wait_ms, checks_conditions }, 21 => PauseReader { user, is_paused },
    22 => AdvanceFenceWithTtls { expected, token, part, ttls }, 23 => Growth(command),
});
wire_enum!(PartState { 0 => Prepared, 1 => Overdue, 2 => InDoubt });
wire_struct!(Vote { store, number });
wire_struct!(Age { started_ms, nonce });
