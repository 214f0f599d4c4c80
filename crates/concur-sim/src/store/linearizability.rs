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
use concur_core::{Freshness, Time, Wire};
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
    step: RegisterOp,
    invoked: Time,
    /// `None` if the outcome is unknown: the operation may take effect at any later time.
    returned: Option<Time>,
}

pub(super) fn check(spec: &Group, events: &[&HistoryEntry]) -> Verdict {
    for number in 0..=spec.keys {
        let ops = project(spec, events, number);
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
fn project(spec: &Group, events: &[&HistoryEntry], number: u8) -> Vec<Op> {
    let mut ops: Vec<Op> = Vec::new();
    let mut in_doubt: Vec<Op> = Vec::new();
    for event in events {
        if event.level != Freshness::Strong || !workload::keys(&event.operation, spec.keys).contains(&number) {
            continue;
        }
        let own_value = 1 + (u64::from(event.id.client) << 32 | u64::from(event.id.number));
        let op = |step| Op { step, invoked: event.invoked, returned: event.returned };
        if event.returned.is_some() {
            ops.push(op(completed_op(event, number, own_value)));
        } else {
            match event.operation.act {
                OperationKind::Put | OperationKind::Swap | OperationKind::PutTwo => in_doubt.push(op(RegisterOp::Write(own_value))),
                OperationKind::Delete => ops.push(op(RegisterOp::Write(0))),
                OperationKind::Get | OperationKind::GetAll | OperationKind::Peek => {}
            }
        }
    }
    let read: BTreeSet<Value> =
        ops.iter().filter_map(|op| if let RegisterOp::Read(value) = op.step { Some(value) } else { None }).collect();
    ops.extend(in_doubt.into_iter().filter(|op| matches!(op.step, RegisterOp::Write(value) if read.contains(&value))));
    ops.sort_by_key(|op| op.invoked);
    ops
}

/// The effect of a completed operation on the key.
fn completed_op(event: &HistoryEntry, number: u8, own_value: Value) -> RegisterOp {
    match (event.operation.act, Reply::from_bytes(&event.answer)) {
        (OperationKind::Put | OperationKind::PutTwo, _) => RegisterOp::Write(own_value),
        (OperationKind::Delete, _) => RegisterOp::Write(0),
        (OperationKind::Swap, Ok(Reply::Txn(txn))) if !txn.succeeded => match txn.replies.first() {
            Some(OpReply::Range(range)) => RegisterOp::Read(value_of(&range.kvs, number)),
            _ => RegisterOp::Read(u64::MAX),
        },
        (OperationKind::Swap, _) => RegisterOp::Write(own_value),
        (_, Ok(Reply::Read(Answer::Range(range)))) => RegisterOp::Read(value_of(&range.kvs, number)),
        // Any other answer matches no value.
        _ => RegisterOp::Read(u64::MAX),
    }
}

fn value_of(kvs: &[KeyValue], number: u8) -> Value {
    kvs.iter().find(|kv| kv.key == key(number)).map_or(0, |kv| parse(&kv.value).unwrap_or(u64::MAX))
}

fn parse(value: &Bytes) -> Option<Value> {
    let text = std::str::from_utf8(value).ok()?.strip_prefix('c')?.trim_end_matches('.');
    let (client, number) = text.split_once('.')?;
    Some(1 + (client.parse::<u64>().ok()? << 32 | number.parse::<u64>().ok()?))
}

/// Whether a valid linearization exists; `None` if the budget ran out first.
fn search(ops: &[Op]) -> Option<bool> {
    let mut search = Search {
        done: vec![0; ops.len().div_ceil(64)],
        first_pending: 0,
        remaining: ops.iter().filter(|op| op.returned.is_some()).count(),
        visited: BTreeSet::new(),
        steps: 0,
    };
    // The operations linearized so far, each with the preceding value.
    let mut stack: Vec<(usize, Value)> = Vec::new();
    let mut value = 0;
    let mut from = 0;
    while search.remaining > 0 {
        search.steps += 1;
        if search.steps > STEPS_MAX {
            return None;
        }
        if let Some((index, next)) = search.next_candidate(ops, from, value) {
            search.set_done(ops, index, true);
            if search.visited.insert((search.done.clone(), next)) {
                stack.push((index, value));
                (value, from) = (next, 0);
            } else {
                search.set_done(ops, index, false);
                from = index + 1;
            }
            continue;
        }
        let Some((index, before)) = stack.pop() else { return Some(false) };
        search.set_done(ops, index, false);
        (value, from) = (before, index + 1);
    }
    Some(true)
}

struct Search {
    done: Vec<u64>,
    /// All operations before this index are linearized.
    first_pending: usize,
    /// The number of completed operations that are not linearized yet.
    remaining: usize,
    visited: BTreeSet<(Vec<u64>, Value)>,
    steps: u64,
}

impl Search {
    fn is_done(&self, index: usize) -> bool {
        self.done[index / 64] & 1 << (index % 64) != 0
    }

    fn set_done(&mut self, ops: &[Op], index: usize, done: bool) {
        self.done[index / 64] ^= 1 << (index % 64);
        let answered = usize::from(ops[index].returned.is_some());
        if done {
            self.remaining -= answered;
            while self.first_pending < ops.len() && self.is_done(self.first_pending) {
                self.first_pending += 1;
            }
        } else {
            self.remaining += answered;
            self.first_pending = self.first_pending.min(index);
        }
    }

    /// The next operation at or after `from` that can be linearized now: it began before any remaining operation returned, and it is
    /// consistent with the current value.
    fn next_candidate(&self, ops: &[Op], from: usize, value: Value) -> Option<(usize, Value)> {
        // No value is written twice, so its reads all come before the next write.
        let has_pending_read =
            value != 0 && (self.first_pending..ops.len()).any(|index| ops[index].step == RegisterOp::Read(value) && !self.is_done(index));
        let (mut earliest, mut may_delete) = (Time(u64::MAX), value != 0);
        for (index, op) in ops.iter().enumerate().skip(self.first_pending) {
            if op.invoked > earliest {
                return None;
            }
            if self.is_done(index) {
                continue;
            }
            let next = match op.step {
                RegisterOp::Write(_) if has_pending_read => None,
                // Unanswered deletes are interchangeable, so only the first is tried, and only if it changes the value.
                RegisterOp::Write(0) if op.returned.is_none() => std::mem::take(&mut may_delete).then_some(0),
                RegisterOp::Write(written) => Some(written),
                RegisterOp::Read(read) => (read == value).then_some(value),
            };
            if index >= from
                && let Some(next) = next
            {
                return Some((index, next));
            }
            earliest = earliest.min(op.returned.unwrap_or(Time(u64::MAX)));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(step: RegisterOp, invoked: u64, returned: u64) -> Op {
        Op { step, invoked: Time(invoked), returned: (returned > 0).then_some(Time(returned)) }
    }

    #[test]
    fn search_ends_with_many_unanswered_writes() {
        let mut ops: Vec<Op> = (1..=20).flat_map(|value| [op(RegisterOp::Write(value), 1, 0), op(RegisterOp::Write(0), 1, 0)]).collect();
        ops.extend((1..=20).flat_map(|n| [op(RegisterOp::Read(21 - n), 4 * n, 4 * n + 1), op(RegisterOp::Read(0), 4 * n + 2, 4 * n + 3)]));
        assert_eq!(search(&ops), Some(true));
        ops.push(op(RegisterOp::Read(7), 100, 101));
        assert_eq!(search(&ops), Some(false));
    }

    #[test]
    fn search_accepts_only_linearizable_histories() {
        use RegisterOp::{Read, Write};
        for (ops, linearizable) in [
            (vec![op(Write(1), 1, 2), op(Read(1), 3, 4)], true),
            (vec![op(Write(1), 1, 2), op(Read(0), 3, 4)], false),
            (vec![op(Write(1), 1, 5), op(Read(0), 2, 3), op(Read(1), 4, 6)], true),
            (vec![op(Write(1), 1, 9), op(Read(1), 2, 3), op(Read(0), 4, 6)], false),
            (vec![op(Write(1), 1, 0), op(Read(0), 2, 3), op(Read(1), 8, 9)], true),
            (vec![op(Write(1), 1, 0), op(Read(1), 2, 3), op(Read(0), 8, 9)], false),
            (vec![op(Write(1), 1, 4), op(Write(2), 2, 5), op(Read(1), 6, 7), op(Read(2), 8, 9)], false),
            (vec![op(Write(0), 1, 0), op(Write(1), 2, 3), op(Read(1), 4, 5), op(Read(0), 6, 7)], true),
        ] {
            assert_eq!(search(&ops), Some(linearizable), "{ops:?}");
        }
    }
}
