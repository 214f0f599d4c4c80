//! A transaction's part: its valid shapes, and its stored form.

use super::command::{PartState, StoreId, Vote};
use super::reply::CrossError;
use crate::{Op, Revision, Txn, check_txn};
use concur_core::wire_struct;
use std::collections::BTreeMap;

/// A part whose keys a participant has locked.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PreparedPart {
    /// The participant's vote.
    pub vote: Vote,
    /// The user who prepared it, or empty.
    pub owner: String,
    /// The conditions, reads and writes.
    pub txn: Txn,
    /// Why it is still locked.
    pub state: PartState,
    /// The logged time of its `Prepare`.
    pub prepared_ms: u64,
}

/// The conditions of a part that a [`Txn`] cannot express.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Guard {
    /// The history in which the part's keys were read. Revisions repeat in another, which therefore refuses the part.
    pub store: Option<StoreId>,
    /// By the index of a condition, the number of keys that its range must have. A condition alone does not notice a deletion.
    pub counts: BTreeMap<u32, u64>,
}

impl Guard {
    pub(super) fn check_history(&self, store: StoreId) -> Result<(), CrossError> {
        if self.store.is_none_or(|expected| expected == store) { Ok(()) } else { Err(CrossError::HistoryChanged) }
    }
}

wire_struct!(Guard { store, counts });
wire_struct!(PreparedPart { vote, owner, txn, state, prepared_ms });

/// Validates a part.
///
/// # Errors
///
/// [`CrossError::UnsupportedPart`], or an error of [`check_txn`].
pub fn check_part(part: &Txn, ops_max: usize) -> Result<(), CrossError> {
    let mut writes = part.success.iter().skip_while(|op| matches!(op, Op::Range(range) if range.revision == Revision::CURRENT));
    let is_plain_write = |op: &Op| match op {
        Op::Put(put) => !put.prev_kv,
        Op::DeleteRange(delete) => !delete.prev_kv,
        Op::Range(_) | Op::Txn(_) => false,
    };
    if !part.failure.is_empty() || !writes.all(is_plain_write) {
        return Err(CrossError::UnsupportedPart);
    }
    Ok(check_txn(part, ops_max)?)
}
