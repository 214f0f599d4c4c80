//! `SetHistory` is the command that starts a store's timeline and sets its period.

use super::{Author, Origin};
use crate::command::FORMAT;
use crate::{Command, Kv, KvError, Ordering, Reply};
use bytes::Bytes;
use concur_base::Wire;

/// The feature level from which a store may have a timeline.
pub const HISTORY_LEVEL: u32 = 9;

/// It extends the header of transactions' commands. Every release's frontends refuse such a command unless they can decode it as one of
/// those, so only a node can propose it.
const HEADER: &[u8] = &[FORMAT, 17, 0xe1];

/// Starts the timeline unless it has started, and sets the period. It may be repeated, and needs [`HISTORY_LEVEL`].
///
/// From the start on, an erasure removes only the versions of its own keys. The reply is [`Reply::Done`], or a refusal with per-key
/// ordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetHistory {
    /// For how long the store keeps its history. With a period, a full store discards old history before it refuses a write.
    pub period_ms: Option<u64>,
}

impl SetHistory {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        [HEADER, &self.period_ms.to_bytes()].concat().into()
    }

    /// Reverses [`encode`](Self::encode); `None` for any other command.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let body = bytes.slice_ref(bytes.strip_prefix(HEADER)?);
        Some(Self { period_ms: Wire::from_bytes(&body).ok()? })
    }
}

impl Kv {
    pub(crate) fn set_history(&mut self, command: SetHistory, time_ms: u64) -> Reply {
        if self.store.ordering == Ordering::PerKey {
            return Reply::Refused(KvError::OrderedPerKey);
        }

        self.set_origin(Author::Node, time_ms);
        self.store.timeline.set_period(command.period_ms, self.store.revision);
        Reply::Done { revision: self.store.revision }
    }

    /// Sets the author and the time that the next revisions record.
    pub(crate) fn set_origin(&mut self, author: Author, time_ms: u64) {
        self.store.timeline.origin = Origin { time_ms, author, transaction: None, prepared_ms: None };
    }

    pub(crate) fn set_command_origin(&mut self, command: &Command, time_ms: u64) {
        let author = match command.split_account() {
            (_, Command::LeaseExpire { .. }) => Author::Expiry,
            (_, Command::Erase { .. }) => Author::Erasure,
            (account, _) => account.into(),
        };
        self.set_origin(author, time_ms);
    }
}
