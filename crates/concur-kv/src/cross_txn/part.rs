//! A transaction's part: its valid shapes, and its stored form.

use super::command::{PartState, Vote};
use super::reply::CrossError;
use crate::{Op, Revision, Txn, check_txn};
use concur_core::wire_struct;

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
