//! A transaction's part: its valid shapes, and its stored form.

use super::command::{PartState, StoreId, Vote};
use super::reply::CrossError;
use crate::{Author, Compare, KvError, LEASE_TTL_MAX_S, LeaseId, Op, Revision, TXN_OPS_MAX, Target, Txn, check_txn};
use concur_base::{Malformed, Reader, Wire};
use std::collections::BTreeMap;

/// The size of a [large part](is_large_part).
pub(crate) const PART_BYTES_MAX: usize = 3 << 19;
/// The least that a condition or an operation counts. It bounds the work, because a part is applied without yielding.
pub(crate) const ENTRY_BYTES_MIN: usize = 384;
/// The most conditions and operations of a part, together.
pub const PART_ENTRIES_MAX: usize = PART_BYTES_MAX / ENTRY_BYTES_MIN;
/// The most ranges in a part. A search for conflicts compares each of them with every reserved key.
const PART_RANGES_MAX: usize = 2 * TXN_OPS_MAX;

/// These precede an encoded guard that has TTLs, or a revision. Any other begins with the tag of an `Option`.
const TTLS_TAG: u8 = 2;
const UNCHANGED_SINCE_TAG: u8 = 3;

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
    /// The operator who prepared it, if one acted as its owner.
    pub operator: Option<String>,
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
    /// A revision after which no key that the part writes may have changed, and which no erasure or compaction may have passed. It needs
    /// [`HISTORY_LEVEL`](crate::HISTORY_LEVEL).
    pub unchanged_since: Option<Revision>,
}

impl PreparedPart {
    /// The author of its writes, whoever resolves it.
    pub(super) fn author(&self) -> Author {
        match &self.operator {
            Some(name) => Author::Operator(name.clone()),
            None if self.owner.is_empty() => Author::Anonymous,
            None => Author::user(&self.owner),
        }
    }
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

/// A guard keeps the encoding of the lowest feature level that has its fields.
impl Wire for Guard {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(revision) = self.unchanged_since {
            out.push(UNCHANGED_SINCE_TAG);
            revision.put(out);
            self.ttls.put(out);
        } else if !self.ttls.is_empty() {
            out.push(TTLS_TAG);
            self.ttls.put(out);
        }
        self.store.put(out);
        self.counts.put(out);
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let tag = reader.byte()?;
        let unchanged_since = if tag == UNCHANGED_SINCE_TAG { Some(Wire::get(reader)?) } else { None };
        let (ttls, store) = match tag {
            0 => (BTreeMap::new(), None),
            1 => (BTreeMap::new(), Some(Wire::get(reader)?)),
            TTLS_TAG | UNCHANGED_SINCE_TAG => Wire::get(reader)?,
            _ => return Err(Malformed { what: "guard" }),
        };
        Ok(Self { store, counts: Wire::get(reader)?, ttls, unchanged_since })
    }
}

/// A part keeps the encoding of the lowest feature level that has its fields.
impl Wire for PreparedPart {
    fn put(&self, out: &mut Vec<u8>) {
        self.vote.put(out);
        self.owner.put(out);
        self.txn.put(out);
        self.state.put(out);
        self.prepared_ms.put(out);
        if !self.ttls.is_empty() || self.operator.is_some() {
            self.ttls.put(out);
        }
        if let Some(name) = &self.operator {
            name.put(out);
        }
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let (vote, owner, txn) = Wire::get(reader)?;
        let (state, prepared_ms) = Wire::get(reader)?;
        let ttls = if reader.is_empty() { BTreeMap::new() } else { Wire::get(reader)? };
        let operator = if reader.is_empty() { None } else { Some(Wire::get(reader)?) };
        Ok(Self { vote, owner, txn, state, prepared_ms, ttls, operator })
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
