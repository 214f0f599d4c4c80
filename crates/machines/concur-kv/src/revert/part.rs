//! [`RevertPart`] has a revert's writes in one store.

use super::summary::RevertAction;
use crate::cross_txn::{ENTRY_BYTES_MIN, Guard, PART_BYTES_MAX, StoreId};
use crate::{DeleteRange, Op, Put, Revision, Txn};
use bytes::Bytes;

/// Writes that are valid as long as their store has not changed their keys, nor erased any key, since it was read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevertPart {
    /// The revision up to which the store was read.
    read_revision: Revision,
    writes: Vec<Op>,
    /// The size, as a transaction's part counts it.
    bytes: usize,
}

/// The state to which a key returns.
pub(super) struct KeyWrite {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

impl RevertPart {
    /// Whether it writes nothing.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The part of a transaction, and its guard. The history must have been read after the store had this id.
    pub fn to_guarded_txn(&self, store: StoreId) -> (Txn, Guard) {
        let guard = Guard { store: Some(store), unchanged_since: Some(self.read_revision), ..Guard::default() };
        (Txn { success: self.writes.clone(), ..Txn::default() }, guard)
    }

    pub(super) fn new(read_revision: Revision) -> Self {
        Self { read_revision, ..Self::default() }
    }

    /// Whether the part stays within a transaction's limit. One write always does, because the store has accepted its value before.
    pub(super) fn has_room_for(&self, write: &KeyWrite) -> bool {
        self.is_empty() || self.bytes + write.bytes() <= PART_BYTES_MAX
    }

    pub(super) fn push(&mut self, write: KeyWrite) {
        self.bytes += write.bytes();
        self.writes.push(match write.value {
            Some(value) => Op::Put(Put { key: write.key, value, ..Put::default() }),
            None => Op::DeleteRange(DeleteRange { key: write.key, ..DeleteRange::default() }),
        });
    }
}

impl KeyWrite {
    pub(super) fn action(&self) -> RevertAction {
        if self.value.is_some() { RevertAction::Restore } else { RevertAction::Delete }
    }

    fn bytes(&self) -> usize {
        (self.key.len() + self.value.as_ref().map_or(0, Bytes::len)).max(ENTRY_BYTES_MIN)
    }
}
