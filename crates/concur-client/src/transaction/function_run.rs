//! `FunctionRun` lets the calls of a task see the transaction function that makes them, so that its two commonest mistakes fail quickly.
//!
//! A plain write to a key that the function has read makes every attempt conflict. A transaction inside the function waits for the keys
//! that the function has reserved. Calls on other keys, and those of other tasks, are unaffected.

use concur_base::Footprint;
use concur_kv::{Command, Op, OpReply, Ordering, Reply, Txn, TxnReply};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

tokio::task_local! {
    static CURRENT: Arc<FunctionRun>;
}

/// One attempt of a transaction function.
#[derive(Debug)]
pub(crate) struct FunctionRun {
    /// The function that runs this one.
    outer: Option<Arc<FunctionRun>>,
    /// By namespace, the keys that it holds a turn for.
    reserved: BTreeMap<String, Footprint>,
    /// By namespace, the keys that it has read so far.
    reads: Mutex<BTreeMap<String, Footprint>>,
    has_invalidated_itself: AtomicBool,
}

impl FunctionRun {
    pub(crate) fn new(reserved: BTreeMap<String, Footprint>) -> Arc<Self> {
        let outer = CURRENT.try_with(Arc::clone).ok();
        Arc::new(Self { outer, reserved, reads: Mutex::default(), has_invalidated_itself: AtomicBool::new(false) })
    }

    /// Attributes the calls of a future to this run. Tasks that it spawns do not inherit that.
    pub(crate) fn scope<F: Future>(self: &Arc<Self>, function: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), function)
    }

    pub(crate) fn record_read(&self, namespace: &str, keys: Footprint) {
        let mut reads = self.reads.lock().unwrap_or_else(PoisonError::into_inner);
        reads.entry(namespace.into()).or_insert(Footprint::NOTHING).join(keys);
    }

    /// Whether one of the function's plain writes has changed a key that it had read.
    pub(crate) fn has_invalidated_itself(&self) -> bool {
        self.has_invalidated_itself.load(Relaxed)
    }

    fn has_read(&self, namespace: &str, writes: &Footprint) -> bool {
        let mut reads = self.reads.lock().unwrap_or_else(PoisonError::into_inner);
        reads.get_mut(namespace).is_some_and(|reads| {
            reads.normalise();
            reads.interferes(writes)
        })
    }
}

/// Tells the functions that this task runs about a plain command that has been applied.
pub(crate) fn record_plain_command(namespace: &str, command: &Command, reply: &Reply) {
    for run in current_runs() {
        if run.has_read(namespace, &changed_keys(command, reply)) {
            run.has_invalidated_itself.store(true, Relaxed);
        }
    }
}

/// Whether a part writes keys that a function of this task has read.
pub(crate) fn invalidates_function(namespace: &str, part: &Txn) -> bool {
    current_runs().any(|run| run.has_read(namespace, &part.footprint()))
}

/// Whether a part would wait for the turn of a function of this task, which in turn waits for the part.
pub(crate) fn waits_for_function(namespace: &str, part: &Txn) -> bool {
    current_runs().any(|run| run.reserved.get(namespace).is_some_and(|keys| keys.interferes(&part.footprint())))
}

/// Whether this task is running a function.
pub(crate) fn is_inside_function() -> bool {
    current_runs().next().is_some()
}

/// The innermost run comes first.
fn current_runs() -> impl Iterator<Item = Arc<FunctionRun>> {
    std::iter::successors(CURRENT.try_with(Arc::clone).ok(), |run| run.outer.clone())
}

fn changed_keys(command: &Command, reply: &Reply) -> Footprint {
    match (command, reply) {
        (_, Reply::DeleteRange(reply)) if reply.deleted == 0 => Footprint::NOTHING,
        (Command::Put(_) | Command::DeleteRange(_), _) => concur_kv::footprint(command, Ordering::PerKey),
        (Command::Txn(txn), Reply::Txn(reply)) => Txn { success: applied_writes(txn, reply), ..Txn::default() }.footprint(),
        _ => Footprint::NOTHING,
    }
}

fn applied_writes(txn: &Txn, reply: &TxnReply) -> Vec<Op> {
    let branch = if reply.succeeded { &txn.success } else { &txn.failure };
    let mut writes = Vec::new();
    for (op, reply) in branch.iter().zip(&reply.replies) {
        match (op, reply) {
            (Op::Txn(inner), OpReply::Txn(reply)) => writes.extend(applied_writes(inner, reply)),
            (Op::Range(_), _) => {}
            (_, OpReply::DeleteRange(reply)) if reply.deleted == 0 => {}
            _ => writes.push(op.clone()),
        }
    }
    writes
}
