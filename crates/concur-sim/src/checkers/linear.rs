//! The second checker: searches for an order of each key's operations that real time and the answers allow, knowing nothing else.
//!
//! The algorithm is Wing and Gong's with Lowe's memory of what was tried (*Testing for linearizability*, 2017). A key is a
//! register; values are unique, so a put whose outcome is unknown and whose value nobody saw can be left out. It has a budget, and
//! says so when that is spent.

use crate::checkers::ledger::Violation;
use crate::checkers::witness::key;
use crate::outcome::Verdict;
use crate::requests;
use crate::schedule::{Act, Group};
use crate::world::client::Event;
use bytes::Bytes;
use concur_core::{Freshness, Time, Wire};
use concur_kv::{Answer, KeyValue, OpReply, Reply};
use std::collections::BTreeSet;

/// How many steps one key's search may take.
const STEPS_MAX: u64 = 2_000_000;

/// The value of a register: 0 for none.
type Value = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Write(Value),
    Read(Value),
}

#[derive(Debug, Clone, Copy)]
struct Op {
    step: Step,
    invoked: Time,
    /// `None`: it may have happened, at any time later.
    returned: Option<Time>,
}

pub(crate) fn check(drawn: &Group, events: &[&Event]) -> Verdict {
    for number in 0..=drawn.keys {
        let ops = project(drawn, events, number);
        match search(&ops) {
            Some(true) => {}
            Some(false) => {
                let message = format!("no order explains what clients saw of key {:?}", key(number));
                return Verdict::Violated(Violation::new("linearizability", message));
            }
            None => return Verdict::Unknown(format!("the search on key {:?} ran out of budget", key(number))),
        }
    }
    Verdict::Valid
}

/// One key's operations.
fn project(drawn: &Group, events: &[&Event], number: u8) -> Vec<Op> {
    let mut ops: Vec<Op> = Vec::new();
    let mut doubtful: Vec<Op> = Vec::new();
    for event in events {
        if event.level != Freshness::Strong || !requests::keys(&event.operation, drawn.keys).contains(&number) {
            continue;
        }
        let own = 1 + (u64::from(event.id.client) << 32 | u64::from(event.id.number));
        let op = |step| Op { step, invoked: event.invoked, returned: event.returned };
        if event.returned.is_some() {
            ops.push(op(answered(event, number, own)));
        } else {
            match event.operation.act {
                Act::Put | Act::Swap | Act::PutTwo => doubtful.push(op(Step::Write(own))),
                Act::Delete => ops.push(op(Step::Write(0))),
                Act::Get | Act::GetAll | Act::Peek => {}
            }
        }
    }
    let read: BTreeSet<Value> = ops.iter().filter_map(|op| if let Step::Read(value) = op.step { Some(value) } else { None }).collect();
    ops.extend(doubtful.into_iter().filter(|op| matches!(op.step, Step::Write(value) if read.contains(&value))));
    ops.sort_by_key(|op| op.invoked);
    ops
}

/// What an operation that was answered did to the key.
fn answered(event: &Event, number: u8, own: Value) -> Step {
    match (event.operation.act, Reply::from_bytes(&event.answer)) {
        (Act::Put | Act::PutTwo, _) => Step::Write(own),
        (Act::Delete, _) => Step::Write(0),
        (Act::Swap, Ok(Reply::Txn(txn))) if !txn.succeeded => match txn.replies.first() {
            Some(OpReply::Range(range)) => Step::Read(value_of(&range.kvs, number)),
            _ => Step::Read(u64::MAX),
        },
        (Act::Swap, _) => Step::Write(own),
        (_, Ok(Reply::Read(Answer::Range(range)))) => Step::Read(value_of(&range.kvs, number)),
        // Any other answer matches no value.
        _ => Step::Read(u64::MAX),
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

/// Whether some order explains everything; `None` if the budget was spent before that was known.
fn search(ops: &[Op]) -> Option<bool> {
    let mut search = Search {
        done: vec![0; ops.len().div_ceil(64)],
        first: 0,
        left: ops.iter().filter(|op| op.returned.is_some()).count(),
        tried: BTreeSet::new(),
        steps: 0,
    };
    // The operations taken so far, with the value before each.
    let mut stack: Vec<(usize, Value)> = Vec::new();
    let mut value = 0;
    let mut from = 0;
    while search.left > 0 {
        search.steps += 1;
        if search.steps > STEPS_MAX {
            return None;
        }
        if let Some((index, next)) = search.candidate(ops, from, value) {
            search.take(ops, index, true);
            if search.tried.insert((search.done.clone(), next)) {
                stack.push((index, value));
                (value, from) = (next, 0);
            } else {
                search.take(ops, index, false);
                from = index + 1;
            }
            continue;
        }
        let Some((index, before)) = stack.pop() else { return Some(false) };
        search.take(ops, index, false);
        (value, from) = (before, index + 1);
    }
    Some(true)
}

struct Search {
    done: Vec<u64>,
    /// Everything before is done.
    first: usize,
    /// Answered operations that are not done.
    left: usize,
    tried: BTreeSet<(Vec<u64>, Value)>,
    steps: u64,
}

impl Search {
    fn is_done(&self, index: usize) -> bool {
        self.done[index / 64] & 1 << (index % 64) != 0
    }

    fn take(&mut self, ops: &[Op], index: usize, done: bool) {
        self.done[index / 64] ^= 1 << (index % 64);
        let answered = usize::from(ops[index].returned.is_some());
        if done {
            self.left -= answered;
            while self.first < ops.len() && self.is_done(self.first) {
                self.first += 1;
            }
        } else {
            self.left += answered;
            self.first = self.first.min(index);
        }
    }

    /// The next operation, from `from` on, that may come now: asked before any other that is left was answered, and explained by
    /// the value.
    fn candidate(&self, ops: &[Op], from: usize, value: Value) -> Option<(usize, Value)> {
        // No value is written twice, so its reads all come before the next write.
        let is_sought = value != 0 && (self.first..ops.len()).any(|index| ops[index].step == Step::Read(value) && !self.is_done(index));
        let (mut earliest, mut may_delete) = (Time(u64::MAX), value != 0);
        for (index, op) in ops.iter().enumerate().skip(self.first) {
            if op.invoked > earliest {
                return None;
            }
            if self.is_done(index) {
                continue;
            }
            let next = match op.step {
                Step::Write(_) if is_sought => None,
                // Unanswered deletes are all alike, so only the first is tried, and only where it changes something.
                Step::Write(0) if op.returned.is_none() => std::mem::take(&mut may_delete).then_some(0),
                Step::Write(written) => Some(written),
                Step::Read(read) => (read == value).then_some(value),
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

    fn op(step: Step, invoked: u64, returned: u64) -> Op {
        Op { step, invoked: Time(invoked), returned: (returned > 0).then_some(Time(returned)) }
    }

    #[test]
    fn search_ends_with_many_unanswered_writes() {
        let mut ops: Vec<Op> = (1..=20).flat_map(|value| [op(Step::Write(value), 1, 0), op(Step::Write(0), 1, 0)]).collect();
        ops.extend((1..=20).flat_map(|n| [op(Step::Read(21 - n), 4 * n, 4 * n + 1), op(Step::Read(0), 4 * n + 2, 4 * n + 3)]));
        assert_eq!(search(&ops), Some(true));
        ops.push(op(Step::Read(7), 100, 101));
        assert_eq!(search(&ops), Some(false));
    }

    #[test]
    fn search_accepts_only_linearizable_histories() {
        use Step::{Read, Write};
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
