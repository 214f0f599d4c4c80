//! An independent linearizability checker. For each key, it searches for an order of operations that is consistent with real time and with
//! the replies, using no other information.
//!
//! The algorithm is Wing and Gong's, with Lowe's memoisation (*Testing for linearizability*, 2017). Each key is a register. Values are
//! unique, so a put with an unknown outcome can be omitted if no read saw its value. The search has a step budget, and reports an unknown
//! verdict when that is exhausted.

use super::workload::{self, key};
use crate::checkers::ledger::Violation;
use crate::kind::HistoryEntry;
use crate::outcome::Verdict;
use crate::schedule::{Group, OperationKind};
use bytes::Bytes;
use concur_base::{Level, Time, Wire};
use concur_kv::{Answer, KeyValue, OpReply, Reply};
use std::collections::BTreeSet;

/// The step budget for one key's search.
const STEPS_MAX: u64 = 2_000_000;

/// The value of a register: 0 for none.
type Value = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RegisterOp {
    Write(Value),
    Read(Value),
}

#[derive(Debug, Clone, Copy)]
struct Op {
    action: RegisterOp,
    invoked_at: Time,
    /// `None` if the outcome is unknown: the operation may take effect at any later time.
    returned_at: Option<Time>,
}

pub(super) fn check(spec: &Group, entries: &[&HistoryEntry]) -> Verdict {
    for number in 0..=spec.keys {
        let ops = project_onto_key(spec, entries, number);
        match search(&ops) {
            Some(true) => {}
            Some(false) => {
                let message = format!("the history of key {:?} is not linearizable", key(number));
                return Verdict::Violated(Violation::new("linearizability", message));
            }
            None => return Verdict::Unknown(format!("the search on key {:?} ran out of budget", key(number))),
        }
    }
    Verdict::Valid
}

/// Projects the history onto one key.
fn project_onto_key(spec: &Group, entries: &[&HistoryEntry], number: u8) -> Vec<Op> {
    let mut ops: Vec<Op> = Vec::new();
    let mut in_doubt_writes: Vec<Op> = Vec::new();
    for entry in entries {
        if entry.level != Level::Strong || !workload::touched_keys(&entry.operation, spec.keys).contains(&number) {
            continue;
        }
        let own_value = 1 + (u64::from(entry.id.client) << 32 | u64::from(entry.id.number));
        let op = |action| Op { action, invoked_at: entry.invoked_at, returned_at: entry.returned_at };
        if entry.returned_at.is_some() {
            ops.push(op(completed_op(entry, number, own_value)));
        } else {
            match entry.operation.act {
                OperationKind::Put | OperationKind::Swap | OperationKind::PutTwo => in_doubt_writes.push(op(RegisterOp::Write(own_value))),
                OperationKind::Delete => ops.push(op(RegisterOp::Write(0))),
                OperationKind::Get | OperationKind::GetAll | OperationKind::Peek => {}
            }
        }
    }
    let values_read: BTreeSet<Value> =
        ops.iter().filter_map(|op| if let RegisterOp::Read(value) = op.action { Some(value) } else { None }).collect();
    ops.extend(in_doubt_writes.into_iter().filter(|op| matches!(op.action, RegisterOp::Write(value) if values_read.contains(&value))));
    ops.sort_by_key(|op| op.invoked_at);
    ops
}

/// The effect of a completed operation on the key.
fn completed_op(entry: &HistoryEntry, number: u8, own_value: Value) -> RegisterOp {
    match (entry.operation.act, Reply::from_bytes(&entry.reply)) {
        (OperationKind::Put | OperationKind::PutTwo, _) => RegisterOp::Write(own_value),
        (OperationKind::Delete, _) => RegisterOp::Write(0),
        (OperationKind::Swap, Ok(Reply::Txn(txn))) if !txn.succeeded => match txn.replies.first() {
            Some(OpReply::Range(range)) => RegisterOp::Read(value_of(&range.kvs, number)),
            _ => RegisterOp::Read(u64::MAX),
        },
        (OperationKind::Swap, _) => RegisterOp::Write(own_value),
        (_, Ok(Reply::Read(Answer::Range(range)))) => RegisterOp::Read(value_of(&range.kvs, number)),
        // Any other reply matches no value.
        _ => RegisterOp::Read(u64::MAX),
    }
}

fn value_of(kvs: &[KeyValue], number: u8) -> Value {
    kvs.iter().find(|kv| kv.key == key(number)).map_or(0, |kv| parse_value(&kv.value).unwrap_or(u64::MAX))
}

fn parse_value(value: &Bytes) -> Option<Value> {
    let text = std::str::from_utf8(value).ok()?.strip_prefix('c')?.trim_end_matches('.');
    let (client, number) = text.split_once('.')?;
    Some(1 + (client.parse::<u64>().ok()? << 32 | number.parse::<u64>().ok()?))
}

/// Whether a valid linearization exists; `None` if the budget ran out first.
fn search(ops: &[Op]) -> Option<bool> {
    let mut search = Search {
        linearized_bits: vec![0; ops.len().div_ceil(64)],
        first_pending: 0,
        remaining_count: ops.iter().filter(|op| op.returned_at.is_some()).count(),
        visited_states: BTreeSet::new(),
        step_count: 0,
    };
    // The operations linearized so far, each with the preceding value.
    let mut stack: Vec<(usize, Value)> = Vec::new();
    let mut value = 0;
    let mut from = 0;
    while search.remaining_count > 0 {
        search.step_count += 1;
        if search.step_count > STEPS_MAX {
            return None;
        }
        if let Some((index, next)) = search.next_candidate(ops, from, value) {
            search.set_linearized(ops, index, true);
            if search.visited_states.insert((search.linearized_bits.clone(), next)) {
                stack.push((index, value));
                (value, from) = (next, 0);
            } else {
                search.set_linearized(ops, index, false);
                from = index + 1;
            }
            continue;
        }
        let Some((index, previous_value)) = stack.pop() else { return Some(false) };
        search.set_linearized(ops, index, false);
        (value, from) = (previous_value, index + 1);
    }
    Some(true)
}

struct Search {
    linearized_bits: Vec<u64>,
    /// All operations before this index are linearized.
    first_pending: usize,
    /// The number of completed operations that are not linearized yet.
    remaining_count: usize,
    visited_states: BTreeSet<(Vec<u64>, Value)>,
    step_count: u64,
}

impl Search {
    fn is_linearized(&self, index: usize) -> bool {
        self.linearized_bits[index / 64] & 1 << (index % 64) != 0
    }

    fn set_linearized(&mut self, ops: &[Op], index: usize, is_linearized: bool) {
        self.linearized_bits[index / 64] ^= 1 << (index % 64);
        let completed_count = usize::from(ops[index].returned_at.is_some());
        if is_linearized {
            self.remaining_count -= completed_count;
            while self.first_pending < ops.len() && self.is_linearized(self.first_pending) {
                self.first_pending += 1;
            }
        } else {
            self.remaining_count += completed_count;
            self.first_pending = self.first_pending.min(index);
        }
    }

    /// The next operation at or after `from` that can be linearized now: it began before any remaining operation returned, and it is
    /// consistent with the current value.
    fn next_candidate(&self, ops: &[Op], from: usize, value: Value) -> Option<(usize, Value)> {
        // No value is written twice, so its reads all come before the next write.
        let has_pending_read = value != 0
            && (self.first_pending..ops.len()).any(|index| ops[index].action == RegisterOp::Read(value) && !self.is_linearized(index));
        let (mut earliest_return, mut may_delete) = (Time(u64::MAX), value != 0);
        for (index, op) in ops.iter().enumerate().skip(self.first_pending) {
            if op.invoked_at > earliest_return {
                return None;
            }
            if self.is_linearized(index) {
                continue;
            }
            let next = match op.action {
                RegisterOp::Write(_) if has_pending_read => None,
                // Deletes with an unknown outcome are interchangeable, so only the first is tried, and only if it changes the value.
                RegisterOp::Write(0) if op.returned_at.is_none() => std::mem::take(&mut may_delete).then_some(0),
                RegisterOp::Write(written_value) => Some(written_value),
                RegisterOp::Read(read_value) => (read_value == value).then_some(value),
            };
            if index >= from
                && let Some(next) = next
            {
                return Some((index, next));
            }
            earliest_return = earliest_return.min(op.returned_at.unwrap_or(Time(u64::MAX)));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(action: RegisterOp, invoked: u64, returned: u64) -> Op {
        Op { action, invoked_at: Time(invoked), returned_at: (returned > 0).then_some(Time(returned)) }
    }

    #[test]
    fn search_ends_with_many_writes_of_unknown_outcome() {
        let mut ops: Vec<Op> = (1..=20).flat_map(|value| [op(RegisterOp::Write(value), 1, 0), op(RegisterOp::Write(0), 1, 0)]).collect();
        ops.extend((1..=20).flat_map(|n| [op(RegisterOp::Read(21 - n), 4 * n, 4 * n + 1), op(RegisterOp::Read(0), 4 * n + 2, 4 * n + 3)]));
        assert_eq!(search(&ops), Some(true));
        ops.push(op(RegisterOp::Read(7), 100, 101));
        assert_eq!(search(&ops), Some(false));
    }

    #[test]
    fn search_accepts_only_linearizable_histories() {
        use RegisterOp::{Read, Write};
        for (ops, is_linearizable) in [
            (vec![op(Write(1), 1, 2), op(Read(1), 3, 4)], true),
            (vec![op(Write(1), 1, 2), op(Read(0), 3, 4)], false),
            (vec![op(Write(1), 1, 5), op(Read(0), 2, 3), op(Read(1), 4, 6)], true),
            (vec![op(Write(1), 1, 9), op(Read(1), 2, 3), op(Read(0), 4, 6)], false),
            (vec![op(Write(1), 1, 0), op(Read(0), 2, 3), op(Read(1), 8, 9)], true),
            (vec![op(Write(1), 1, 0), op(Read(1), 2, 3), op(Read(0), 8, 9)], false),
            (vec![op(Write(1), 1, 4), op(Write(2), 2, 5), op(Read(1), 6, 7), op(Read(2), 8, 9)], false),
            (vec![op(Write(0), 1, 0), op(Write(1), 2, 3), op(Read(1), 4, 5), op(Read(0), 6, 7)], true),
        ] {
            assert_eq!(search(&ops), Some(is_linearizable), "{ops:?}");
        }
    }
}
