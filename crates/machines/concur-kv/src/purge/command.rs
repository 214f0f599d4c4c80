//! The commands of erasures with a deadline, and their replies.

use super::QueuedErasure;
use crate::command::FORMAT;
use crate::{Account, KvError, Revision};
use bytes::Bytes;
use concur_base::{Wire, wire_enum, wire_struct};

/// The feature level from which an [`ErasureCommand`] may be proposed.
pub const PURGE_LEVEL: u32 = 7;

/// It extends the header of transactions' commands. Every release's frontends refuse such a command unless they can decode it as one of
/// those, so a client cannot name its own sender.
const HEADER: &[u8] = &[FORMAT, 17, 0xe0];

/// A step of erasures with a deadline. Each is ordered against all other commands, and may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErasureCommand {
    /// Deletes keys, and queues the purge of their history. With auth enabled, the sender needs the `root` role.
    Queue(Account, ErasureRequest),
    /// Removes the history of the queued erasures up to this number.
    Purge(u64),
    /// Drops the purged erasures up to this number from the queue.
    Release(u64),
    /// Keeps purges back for this many milliseconds, because a purge ends a backup's cut. No erasure waits beyond the time of its scrubs.
    Postpone(u64),
    /// Moves the dates that are after this time back to it, because a clock that was ahead has set them. It needs feature level 9.
    Redate(u64),
}

/// What an erasure with a deadline is asked to do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErasureRequest {
    /// The id of its receipt.
    pub id: u64,
    /// Who has ordered it, for the audit log.
    pub operator: String,
    /// The key, or the start of the range.
    pub key: Bytes,
    /// The end of the range, as in [`DeleteRange::range_end`](crate::DeleteRange::range_end).
    pub range_end: Bytes,
    /// The live keys of the range that it deletes.
    pub selection: Selection,
    /// The time until its deadline.
    pub within_ms: u64,
    /// The receipt that it repeats, or 0.
    pub repeats: u64,
}

/// The live keys that an erasure deletes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Selection {
    /// All of them.
    #[default]
    All,
    /// None, so it only purges their history.
    HistoryOnly,
    /// Those that were last written at or before this revision. It *spares* the others.
    WrittenUpTo(Revision),
}

/// The reply to an [`ErasureCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErasureReply {
    /// The erasure is queued, by this command or an earlier one. Only the first reply names some of the spared keys.
    Queued(QueuedErasure, Vec<Bytes>),
    /// Any other command is done.
    Done,
    /// A queued erasure has this id, and another range or selection.
    IdReused,
    /// Too many erasures wait for their purge.
    QueueFull,
    /// The store has rejected the command.
    Refused(KvError),
}

impl ErasureCommand {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        [HEADER, &self.to_bytes()].concat().into()
    }

    /// Reverses [`encode`](Self::encode); `None` for any other command.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        // The copy keeps the queue from holding a whole batch in memory.
        Self::from_bytes(&Bytes::copy_from_slice(bytes.strip_prefix(HEADER)?)).ok()
    }
}

impl ErasureRequest {
    /// The most spared keys that a reply names.
    pub const SPARED_KEYS_MAX: usize = 100;

    /// Whether its range shares a key with another.
    pub(crate) fn overlaps(&self, key: &[u8], range_end: &[u8]) -> bool {
        precedes_end(key, &self.key, &self.range_end) && precedes_end(&self.key, key, range_end)
    }
}

/// Whether a key is within or before a range.
fn precedes_end(key: &[u8], start: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        [] => key <= start,
        [0] => true,
        _ => key < range_end,
    }
}

wire_enum!(ErasureCommand { 0 => Queue(account, request), 1 => Purge(number), 2 => Release(number), 3 => Postpone(duration_ms), 4 => Redate(now_ms) });
wire_struct!(ErasureRequest { id, operator, key, range_end, selection, within_ms, repeats });
wire_enum!(Selection { 0 => All, 1 => HistoryOnly, 2 => WrittenUpTo(revision) });
wire_enum!(ErasureReply { 0 => Queued(erasure, spared_keys), 1 => Done, 2 => IdReused, 3 => QueueFull, 4 => Refused(error) });
