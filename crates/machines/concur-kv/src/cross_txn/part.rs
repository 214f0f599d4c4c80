//! A transaction's part: its valid shapes, and its stored form.

use super::command::{PartState, StoreId, Vote};
use super::reply::CrossError;
use crate::{Compare, KvError, LEASE_TTL_MAX_S, LeaseId, Op, Revision, TXN_OPS_MAX, Target, Txn, check_txn};
use concur_base::{Malformed, Reader, Wire};
use std::collections::BTreeMap;

/// The size of a [large part](is_large_part).
const PART_BYTES_MAX: usize = 3 << 19;
/// The least that a condition or an operation counts. It bounds the work, because a part is applied without yielding.
const ENTRY_BYTES_MIN: usize = 384;
/// The most conditions and operations of a part, together.
pub const PART_ENTRIES_MAX: usize = PART_BYTES_MAX / ENTRY_BYTES_MIN;
/// The most ranges in a part. A search for conflicts compares each of them with every reserved key.
const PART_RANGES_MAX: usize = 2 * TXN_OPS_MAX;

/// Precedes an encoded guard that has TTLs. Any other begins with the tag of an `Option`.
const TTLS_TAG: u8 = 2;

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
    /// The [TTLs](Guard::ttls) of its puts.
    pub ttls: BTreeMap<u32, i64>,
}

/// The conditions and options of a part that a [`Txn`] cannot express.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Guard {
    /// The history in which the part's keys were read. Revisions repeat in another, which therefore refuses the part.
    pub store: Option<StoreId>,
    /// By the index of a condition, the number of keys that its range must have. A condition alone does not notice a deletion.
    pub counts: BTreeMap<u32, u64>,
    /// By the index of a put without a lease, the seconds after which its key expires, counted from when the put is applied. They need
    /// [`LARGE_PART_LEVEL`](super::LARGE_PART_LEVEL).
    pub ttls: BTreeMap<u32, i64>,
}

impl Guard {
    pub(super) fn check_history(&self, store: StoreId) -> Result<(), CrossError> {
        if self.store.is_none_or(|expected| expected == store) { Ok(()) } else { Err(CrossError::HistoryChanged) }
    }

    pub(super) fn check_ttls(&self, part: &Txn) -> Result<(), CrossError> {
        for (&index, &ttl_s) in &self.ttls {
            let operation = part.success.get(index as usize);
            let is_unleased_put = matches!(operation, Some(Op::Put(put)) if put.lease == LeaseId::NONE && !put.ignore_lease);
            if !is_unleased_put || ttl_s < 1 {
                return Err(CrossError::InvalidTtl);
            }
            if ttl_s > LEASE_TTL_MAX_S {
                return Err(KvError::LeaseTtlTooLarge.into());
            }
        }
        Ok(())
    }
}

/// A guard without TTLs keeps the encoding of feature level 6.
impl Wire for Guard {
    fn put(&self, out: &mut Vec<u8>) {
        if !self.ttls.is_empty() {
            out.push(TTLS_TAG);
            self.ttls.put(out);
        }
        self.store.put(out);
        self.counts.put(out);
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let (ttls, store) = match reader.byte()? {
            0 => (BTreeMap::new(), None),
            1 => (BTreeMap::new(), Some(Wire::get(reader)?)),
            TTLS_TAG => Wire::get(reader)?,
            _ => return Err(Malformed { what: "guard" }),
        };
        Ok(Self { store, counts: Wire::get(reader)?, ttls })
    }
}

/// A part without TTLs keeps the encoding of feature level 5.
impl Wire for PreparedPart {
    fn put(&self, out: &mut Vec<u8>) {
        self.vote.put(out);
        self.owner.put(out);
        self.txn.put(out);
        self.state.put(out);
        self.prepared_ms.put(out);
        if !self.ttls.is_empty() {
            self.ttls.put(out);
        }
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let (vote, owner, txn) = Wire::get(reader)?;
        let (state, prepared_ms) = Wire::get(reader)?;
        let ttls = if reader.is_empty() { BTreeMap::new() } else { Wire::get(reader)? };
        Ok(Self { vote, owner, txn, state, prepared_ms, ttls })
    }
}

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

/// Whether a part has more than [`TXN_OPS_MAX`] conditions or operations, and so needs [`LARGE_PART_LEVEL`](super::LARGE_PART_LEVEL).
pub fn is_large_part(part: &Txn) -> bool {
    part.compare.len().max(part.success.len()) > TXN_OPS_MAX
}

/// Validates a part like [`check_part`], but limits a [large one](is_large_part) by its bytes.
///
/// # Errors
///
/// [`CrossError::PartTooLarge`], or an error of [`check_part`].
pub fn check_part_size(part: &Txn) -> Result<(), CrossError> {
    if is_large_part(part) {
        let entries = || part.compare.iter().map(measure_condition).chain(part.success.iter().map(measure_operation));
        let size_bytes: usize = entries().map(|(bytes, _)| bytes.max(ENTRY_BYTES_MIN)).sum();
        let range_count = entries().filter(|&(_, is_range)| is_range).count();
        if size_bytes > PART_BYTES_MAX || range_count > PART_RANGES_MAX {
            return Err(CrossError::PartTooLarge);
        }
    }
    check_part(part, PART_ENTRIES_MAX)
}

/// The bytes of a condition's keys and value, and whether it names a range.
fn measure_condition(Compare { key, range_end, target, .. }: &Compare) -> (usize, bool) {
    let value_bytes = if let Target::Value(value) = target { value.len() } else { 0 };
    (key.len() + range_end.len() + value_bytes, !range_end.is_empty())
}

fn measure_operation(op: &Op) -> (usize, bool) {
    match op {
        Op::Range(range) => (range.key.len() + range.range_end.len(), !range.range_end.is_empty()),
        Op::Put(put) => (put.key.len() + put.value.len(), false),
        Op::DeleteRange(delete) => (delete.key.len() + delete.range_end.len(), !delete.range_end.is_empty()),
        Op::Txn(_) => (0, false),
    }
}
