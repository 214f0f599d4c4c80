//! Stateless validation of requests.
//!
//! The frontend calls [`check`] before it proposes a command. The store calls it again on apply, because another node may not have
//! validated the command. The order of the checks is part of the API, since a request can be invalid in two ways at once.
//!
//! Conditions that depend on the state (an existing key, a lease, a revision) are checked when the command is applied.

use crate::command::{Command, DeleteRange, Op, Put, Query, RangeQuery, Txn};
use crate::{HISTORY_TRANSACTIONS_MAX, KvError, LeaseId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The default limit on the length of each list of a transaction: compares, success and failure.
pub const TXN_OPS_MAX: usize = 128;

/// The maximum TTL of a lease, in seconds.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

/// Validates a command that is about to be proposed or applied.
///
/// # Errors
///
/// The error that etcd returns for the invalid request, such as [`KvError::EmptyKey`] or [`KvError::TooManyOps`].
pub fn check(command: &Command, txn_ops_max: usize) -> Result<(), KvError> {
    match command {
        Command::Put(put) => check_put(put),
        Command::DeleteRange(delete) => check_delete(delete),
        Command::Erase { key, .. } if key.is_empty() => Err(KvError::EmptyKey),
        Command::Txn(txn) => check_txn(txn, txn_ops_max),
        Command::LeaseGrant { id: LeaseId::NONE, .. } => Err(KvError::LeaseNotFound),
        Command::LeaseGrant { ttl_s, .. } if *ttl_s > LEASE_TTL_MAX_S => Err(KvError::LeaseTtlTooLarge),
        Command::Read(query) => check_query(query, txn_ops_max),
        Command::As { command, .. } => match **command {
            Command::As { .. } => Err(KvError::Malformed),
            ref command => check(command, txn_ops_max),
        },
        _ => Ok(()),
    }
}

/// Validates a query.
///
/// # Errors
///
/// [`KvError::NotReadOnly`] for a transaction that writes; otherwise as [`check_range`] and [`check_txn`].
pub fn check_query(query: &Query, txn_ops_max: usize) -> Result<(), KvError> {
    match query {
        Query::Range(range) => check_range(range),
        Query::Txn(txn) if !txn.is_read_only() => Err(KvError::NotReadOnly),
        Query::Txn(txn) => check_txn(txn, txn_ops_max),
        Query::History(history) if history.transactions.len() > HISTORY_TRANSACTIONS_MAX => Err(KvError::TooManyOps),
        Query::History(history) if !history.is_lookup() => check_key(&history.key),
        _ => Ok(()),
    }
}

/// Validates a range query.
///
/// # Errors
///
/// [`KvError::EmptyKey`] if the key is empty.
pub fn check_range(range: &RangeQuery) -> Result<(), KvError> {
    check_key(&range.key)
}

fn check_put(put: &Put) -> Result<(), KvError> {
    check_key(&put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(KvError::ValueProvided);
    }
    if put.ignore_lease && put.lease != LeaseId::NONE {
        return Err(KvError::LeaseProvided);
    }
    Ok(())
}

fn check_delete(delete: &DeleteRange) -> Result<(), KvError> {
    check_key(&delete.key)
}

fn check_key(key: &Bytes) -> Result<(), KvError> {
    if key.is_empty() { Err(KvError::EmptyKey) } else { Ok(()) }
}

/// Validates a transaction.
///
/// # Errors
///
/// [`KvError::TooManyOps`], [`KvError::DuplicateKey`], or the error of the first invalid operation.
pub fn check_txn(txn: &Txn, ops_max: usize) -> Result<(), KvError> {
    check_ops(txn, ops_max)?;
    build_write_set(&txn.success)?;
    build_write_set(&txn.failure)?;
    Ok(())
}

/// The longest of the three lists counts against the limit; a nested transaction may use the remainder.
fn check_ops(txn: &Txn, ops_max: usize) -> Result<(), KvError> {
    let longest_list_len = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let remaining_ops = ops_max.checked_sub(longest_list_len).ok_or(KvError::TooManyOps)?;
    txn.compare.iter().try_for_each(|compare| check_key(&compare.key))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        Op::Range(range) => check_range(range),
        Op::Put(put) => check_put(put),
        Op::DeleteRange(delete) => check_delete(delete),
        Op::Txn(inner) => check_ops(inner, remaining_ops),
    })
}

/// The keys that a list of operations puts, and the ranges that it deletes.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

/// Rejects a key that is put twice, or both put and deleted. Deletes may overlap, and the two branches of a transaction are mutually
/// exclusive. The order is etcd's: a nested transaction is checked against the deletes of this list and of earlier nested transactions,
/// then this list's puts are checked against everything.
fn build_write_set(ops: &[Op]) -> Result<WriteSet<'_>, KvError> {
    let mut writes = WriteSet::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op {
            writes.deletes.insert(&delete.key, &delete.range_end);
        }
    }
    for op in ops {
        let Op::Txn(inner) = op else { continue };
        let (success_writes, failure_writes) = (build_write_set(&inner.success)?, build_write_set(&inner.failure)?);
        for key in &success_writes.puts {
            writes.put(key)?;
        }
        for key in &failure_writes.puts {
            if success_writes.puts.contains(key) {
                continue;
            }
            writes.put(key)?;
        }
        writes.deletes.merge(success_writes.deletes);
        writes.deletes.merge(failure_writes.deletes);
    }
    for op in ops {
        if let Op::Put(put) = op {
            writes.put(&put.key)?;
        }
    }
    Ok(writes)
}

impl<'a> WriteSet<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), KvError> {
        if self.deletes.contains(key) || !self.puts.insert(key) { Err(KvError::DuplicateKey) } else { Ok(()) }
    }
}

/// Disjoint intervals indexed by start, which avoids pairwise comparison in a transaction with many deletes.
#[derive(Default)]
struct Intervals<'a> {
    ends: BTreeMap<&'a [u8], IntervalEnd<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum IntervalEnd<'a> {
    /// The interval ends with this key.
    Inclusive(&'a [u8]),
    /// The interval ends before this key.
    Exclusive(&'a [u8]),
}

impl<'a> Intervals<'a> {
    // etcd compares `range_end` literally here. The open end `\0` sorts below the start key, so such an interval overlaps nothing, not even
    // its start key. Clients rely on this to clear and refill a store in one transaction.
    fn insert(&mut self, start: &'a [u8], range_end: &'a [u8]) {
        match range_end {
            [] => self.add(start, IntervalEnd::Inclusive(start)),
            end if end > start => self.add(start, IntervalEnd::Exclusive(end)),
            _ => {}
        }
    }

    fn add(&mut self, mut start: &'a [u8], mut end: IntervalEnd<'a>) {
        if let Some((&other_start, &other_end)) = self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back()
            && other_end.covers(start)
        {
            (start, end) = (other_start, end.max(other_end));
        }
        while let Some((&other_start, &other_end)) = self.ends.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).next()
            && (other_start == start || end.covers(other_start))
        {
            end = end.max(other_end);
            self.ends.remove(other_start);
        }
        self.ends.insert(start, end);
    }

    fn merge(&mut self, other: Intervals<'a>) {
        for (start, end) in other.ends {
            self.add(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let preceding_interval = self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        preceding_interval.is_some_and(|(_, end)| end.covers(key))
    }
}

impl IntervalEnd<'_> {
    /// Whether an interval with this end and a start at or below `key` contains it.
    fn covers(self, key: &[u8]) -> bool {
        match self {
            Self::Inclusive(last) => key <= last,
            Self::Exclusive(end) => key < end,
        }
    }

    fn max(self, other: Self) -> Self {
        let (Self::Inclusive(a) | Self::Exclusive(a), Self::Inclusive(b) | Self::Exclusive(b)) = (self, other);
        match a.cmp(b) {
            std::cmp::Ordering::Less => other,
            std::cmp::Ordering::Greater => self,
            // An inclusive end extends further than an exclusive one.
            std::cmp::Ordering::Equal if matches!(self, Self::Inclusive(_)) => self,
            std::cmp::Ordering::Equal => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Compare, Relation, Target};
    use KvError::{DuplicateKey, EmptyKey, LeaseProvided, TooManyOps, ValueProvided};

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn put(key: &'static str) -> Op {
        Op::Put(Put { key: bytes(key), ..Put::default() })
    }

    fn delete(key: &'static str, range_end: &'static str) -> Op {
        Op::DeleteRange(DeleteRange { key: bytes(key), range_end: bytes(range_end), prev_kv: false })
    }

    fn txn(success: Vec<Op>, failure: Vec<Op>) -> Txn {
        Txn { compare: vec![], success, failure }
    }

    fn check_branch(success: Vec<Op>) -> Result<(), KvError> {
        check(&Command::Txn(txn(success, vec![])), TXN_OPS_MAX)
    }

    #[test]
    fn check_rejects_duplicate_and_deleted_keys() {
        assert_eq!(check_branch(vec![put("a"), put("b")]), Ok(()));
        assert_eq!(check_branch(vec![put("a"), put("a")]), Err(DuplicateKey));
        assert_eq!(check_branch(vec![put("a"), delete("a", "")]), Err(DuplicateKey));
        assert_eq!(check_branch(vec![put("b"), delete("a", "c")]), Err(DuplicateKey));
        assert_eq!(check_branch(vec![put("c"), delete("a", "c")]), Ok(()));
        assert_eq!(check_branch(vec![delete("a", "m"), delete("x", "z"), put("p")]), Ok(()));
        assert_eq!(check_branch(vec![delete("a", "m"), delete("k", "z"), put("p")]), Err(DuplicateKey));
    }

    #[test]
    fn overlapping_deletes_are_legal() {
        assert_eq!(check_branch(vec![delete("a", "c"), delete("b", "d"), delete("a", "c")]), Ok(()));
    }

    #[test]
    fn same_key_in_both_branches_is_legal() {
        assert_eq!(check(&Command::Txn(txn(vec![put("a")], vec![put("a")])), TXN_OPS_MAX), Ok(()));
        assert_eq!(check_branch(vec![Op::Txn(txn(vec![put("a")], vec![put("a")]))]), Ok(()));
        assert_eq!(check_branch(vec![Op::Txn(txn(vec![put("a")], vec![])), put("a")]), Err(DuplicateKey));
        assert_eq!(check_branch(vec![Op::Txn(txn(vec![put("a")], vec![])), Op::Txn(txn(vec![], vec![put("a")]))]), Err(DuplicateKey));
        assert_eq!(check_branch(vec![delete("a", ""), Op::Txn(txn(vec![], vec![put("a")]))]), Err(DuplicateKey));
        assert_eq!(check_branch(vec![Op::Txn(txn(vec![delete("a", "")], vec![put("a")]))]), Ok(()));
    }

    #[test]
    fn delete_with_an_empty_range_forbids_no_put() {
        assert_eq!(check_branch(vec![delete("\0", "\0"), put("a")]), Ok(()));
        assert_eq!(check_branch(vec![delete("a", "\0"), put("a")]), Ok(()));
        assert_eq!(check_branch(vec![delete("b", "a"), put("b")]), Ok(()));
        assert_eq!(check_branch(vec![delete("a", "a"), put("a")]), Ok(()));
        assert_eq!(check_branch(vec![delete("a", "\0"), delete("a", ""), put("a")]), Err(DuplicateKey));
    }

    #[test]
    fn nested_transactions_count_towards_the_limit() {
        let ranges = |n: usize| vec![Op::Range(RangeQuery { key: bytes("a"), ..RangeQuery::default() }); n];
        assert_eq!(check_branch(ranges(128)), Ok(()));
        assert_eq!(check_branch(ranges(129)), Err(TooManyOps));
        assert_eq!(check(&Command::Txn(txn(vec![], ranges(129))), TXN_OPS_MAX), Err(TooManyOps));
        let compares = vec![Compare { key: bytes("a"), range_end: bytes(""), relation: Relation::Equal, target: Target::Version(0) }; 129];
        assert_eq!(check(&Command::Txn(Txn { compare: compares, ..Txn::default() }), TXN_OPS_MAX), Err(TooManyOps));
        assert_eq!(check_branch(vec![Op::Txn(txn(ranges(127), vec![]))]), Ok(()));
        assert_eq!(check_branch(vec![Op::Txn(txn(ranges(128), vec![]))]), Err(TooManyOps));
    }

    #[test]
    fn keys_values_and_leases_are_checked_first() {
        let check = |put: Put| check(&Command::Put(put), TXN_OPS_MAX);
        assert_eq!(check(Put::default()), Err(EmptyKey));
        let a = Put { key: bytes("a"), ..Put::default() };
        assert_eq!(check(Put { ignore_value: true, value: bytes("v"), ..a.clone() }), Err(ValueProvided));
        assert_eq!(check(Put { ignore_lease: true, lease: LeaseId(1), ..a }), Err(LeaseProvided));
        assert_eq!(check_branch(vec![put("")]), Err(EmptyKey));
        assert_eq!(check_branch(vec![delete("", "\0")]), Err(EmptyKey));
    }
}
