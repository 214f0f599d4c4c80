//! Describes a store's commands and replies in the record of the current call.

use crate::transactions::cross_error_status;
use concur_kv::cross_txn::{CrossCommand, CrossReply, Decision};
use concur_kv::{Answer, Command, DeleteRange, Op, OpReply, Put, Query, Reply, Txn, TxnReply};
use concur_node::requests::{Outcome, RequestRecord, SharedRecord};
use tonic::Code;

/// Adds a command to the current call's record when it is dropped, because only the reply tells which branch a transaction took.
#[derive(Debug)]
pub struct CommandTrace(Option<Box<(SharedRecord, Command)>>);

impl CommandTrace {
    /// `command` is called only if the call has a record.
    #[inline]
    pub fn start(command: impl FnOnce() -> Option<Command>) -> Self {
        Self(SharedRecord::current().and_then(|record| Some(Box::new((record, command()?)))))
    }

    /// `reply` is called only if the call has a record.
    #[inline]
    pub fn finish(&mut self, reply: impl FnOnce() -> Option<Reply>) {
        if let Some((record, command)) = self.0.take().as_deref() {
            record.update(|record| describe_command(record, command, reply().as_ref()));
        }
    }
}

impl Drop for CommandTrace {
    #[inline]
    fn drop(&mut self) {
        self.finish(|| None);
    }
}

/// Describes a step of a transaction across namespaces.
pub fn describe_cross_command(record: &mut RequestRecord, command: &CrossCommand) {
    (record.call.name, record.is_write) = match command {
        CrossCommand::Prepare { .. } | CrossCommand::PrepareGuarded { .. } => ("txn_prepare", true),
        CrossCommand::Commit { .. } | CrossCommand::CommitGuarded { .. } => ("txn_commit", true),
        CrossCommand::Resolve { .. } => ("txn_resolve", true),
        CrossCommand::Abort { .. } => ("txn_abort", true),
        CrossCommand::Reserve { .. } => ("txn_reserve", false),
        CrossCommand::Release { .. } => ("txn_release", false),
        CrossCommand::AwaitTurn { .. } => ("txn_await_turn", false),
        CrossCommand::Lock { .. } => ("txn_lock", false),
        CrossCommand::Unlock { .. } => ("txn_unlock", false),
        _ => (record.call.name, command.part().is_some()),
    };
    command.part().into_iter().for_each(|part| describe_txn(record, part, None));
}

/// Describes the reply to such a step.
pub fn describe_cross_reply(record: &mut RequestRecord, reply: &CrossReply) {
    match reply {
        CrossReply::Decided { decision: Decision::Committed(_), revision, .. } | CrossReply::Done { revision } => {
            record.revision = revision.0.unsigned_abs();
        }
        CrossReply::Decided { decision, .. } => record.outcome = Outcome::failed(decision),
        CrossReply::Refused(error) => record.outcome = Outcome::failed(cross_error_status(*error).code()),
        CrossReply::Conflict | CrossReply::ConditionFailed | CrossReply::NotApplied => record.outcome = Outcome::failed(reply),
        CrossReply::Forgotten | CrossReply::HistoryChanged => record.outcome = Outcome::Unknown,
        _ => {}
    }
}

fn describe_command(record: &mut RequestRecord, command: &Command, reply: Option<&Reply>) {
    let txn_reply = if let Some(Reply::Txn(reply) | Reply::Read(Answer::Txn(reply))) = reply { Some(reply) } else { None };
    record.is_write |= !matches!(command, Command::Read(_) | Command::LeaseRenew { .. });
    record.has_unnamed_keys |= matches!(command, Command::LeaseRevoke { .. } | Command::Erase { .. });
    match command {
        Command::Put(put) => describe_put(record, put),
        Command::DeleteRange(delete) => {
            describe_delete(record, delete, matches!(reply, Some(Reply::DeleteRange(reply)) if reply.deleted == 0))
        }
        Command::Read(Query::Range(range)) => record.add_operation("range", &range.key, &range.range_end),
        Command::Read(Query::Revalidate { key, range_end, .. }) => record.add_operation("range", key, range_end),
        Command::Read(Query::History(history)) if !history.is_lookup() => {
            record.add_operation("history", &history.key, &history.range_end);
        }
        Command::Txn(txn) | Command::Read(Query::Txn(txn)) => describe_txn(record, txn, txn_reply),
        Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id } => record.lease = id.0.cast_unsigned(),
        // An erasure's keys must not reach a subscriber's files.
        _ => {}
    }

    let revision = match reply {
        Some(Reply::Put(reply)) => reply.revision,
        Some(Reply::DeleteRange(reply)) => reply.revision,
        Some(Reply::Read(Answer::Range(answer))) => answer.revision,
        Some(Reply::Read(Answer::History(page))) => page.revision,
        Some(Reply::Txn(reply) | Reply::Read(Answer::Txn(reply))) => reply.revision,
        Some(Reply::Done { revision } | Reply::LeaseGranted { revision, .. }) => *revision,
        Some(Reply::Refused(error) | Reply::Read(Answer::Refused(error))) => {
            record.outcome = Outcome::failed(Code::from(error.grpc_code()));
            return;
        }
        Some(Reply::Read(Answer::HistoryRefused(error))) => {
            record.outcome = Outcome::failed(Code::from(error.grpc_code()));
            return;
        }
        _ => return,
    };
    (record.revision, record.outcome) = (revision.0.unsigned_abs(), Outcome::Ok);
}

/// Lists the executed branch, or both if there is no reply. In place of an empty branch, it lists the compared keys.
fn describe_txn(record: &mut RequestRecord, txn: &Txn, reply: Option<&TxnReply>) {
    let may_have_run = |is_success: bool| reply.is_none_or(|reply| reply.succeeded == is_success);
    let ops = txn.success.iter().filter(|_| may_have_run(true)).chain(txn.failure.iter().filter(|_| may_have_run(false)));
    if ops.clone().next().is_none() {
        txn.compare.iter().for_each(|compare| record.add_operation("compare", &compare.key, &compare.range_end));
    }

    for (index, op) in ops.enumerate() {
        match (op, reply.and_then(|reply| reply.replies.get(index))) {
            (Op::Put(put), _) => describe_put(record, put),
            (Op::DeleteRange(delete), Some(OpReply::DeleteRange(reply))) => describe_delete(record, delete, reply.deleted == 0),
            (Op::DeleteRange(delete), _) => describe_delete(record, delete, false),
            (Op::Range(range), _) => record.add_operation("range", &range.key, &range.range_end),
            (Op::Txn(nested), Some(OpReply::Txn(reply))) => describe_txn(record, nested, Some(reply)),
            (Op::Txn(nested), _) => describe_txn(record, nested, None),
        }
    }
}

fn describe_delete(record: &mut RequestRecord, delete: &DeleteRange, found_no_key: bool) {
    record.add_operation(if found_no_key { "delete_none" } else { "delete" }, &delete.key, &delete.range_end);
}

fn describe_put(record: &mut RequestRecord, put: &Put) {
    record.add_operation("put", &put.key, b"");
    if record.lease == 0 {
        record.lease = put.lease.0.cast_unsigned();
    }
}
