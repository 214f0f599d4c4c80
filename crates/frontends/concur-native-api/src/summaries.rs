//! The summaries with which native requests are measured, and their descriptions for subscribers.

use bytes::Bytes;
use concur_base::Wire;
use concur_kv::cross_txn::{CrossCommand, CrossError, CrossReply};
use concur_kv::{Answer, Command, Query, Reply};
use concur_kv_grpc::{
    CommandTrace, ReadSummary, WriteSummary, cross_error_status, describe_cross_command, describe_cross_reply, range_fingerprint,
};
use concur_kv_service::StoreHandle;
use concur_node::GroupEntry;
use concur_node::requests::{Outcome, RequestRecord, annotate};
use concur_tree::Operation;
use concur_tree_service::TreeHandle;

pub(crate) const API: &str = "native";

/// Summarises a client's command, unless it is one of a store that writes no key.
pub(crate) fn summarize_command(group: &GroupEntry, command: &Bytes) -> Option<WriteSummary> {
    match group.service::<StoreHandle>() {
        Some(_) if Command::is_encoded_key_write(command) => WriteSummary::of(&Command::from_bytes(command).ok()?),
        Some(_) if !CrossCommand::is_encoded(command) => None,
        _ => Some(WriteSummary::of_size(command.len())),
    }
}

pub(crate) fn summarize_query(group: &GroupEntry, query: &Bytes) -> ReadSummary {
    match group.service::<StoreHandle>().map(|_| Query::from_bytes(query)) {
        Some(Ok(Query::Range(range))) => ReadSummary::of(&range),
        _ => ReadSummary::default(),
    }
}

/// The fingerprint of a store's encoded answer to a range query.
pub(crate) fn answer_fingerprint(answer: &Bytes) -> u64 {
    match Reply::from_bytes(answer) {
        Ok(Reply::Read(Answer::Range(range))) => range_fingerprint(range.count, range.kvs.iter().map(|kv| kv.mod_revision.0)),
        // Such an answer equals no other.
        _ => concur_node::random::random(),
    }
}

/// Names a call without decoding it, for the log of slow calls. A store's request begins with its format and its tag.
pub(crate) fn call_name(group: &GroupEntry, body: &[u8], is_command: bool) -> &'static str {
    match (is_command, group.service::<StoreHandle>().and(body.get(1))) {
        (true, Some(&tag @ 0..=2)) if Command::is_encoded_key_write(body) => ["put", "delete_range", "txn"][usize::from(tag)],
        (true, _) => "execute",
        (false, Some(0)) => "range",
        (false, _) => "read",
    }
}

/// Describes a command or a query in the current call's record. The request of an application's machine is opaque.
pub(crate) fn trace_request(group: &GroupEntry, body: &Bytes, is_command: bool) -> CommandTrace {
    CommandTrace::start(|| {
        if group.service::<StoreHandle>().is_none() {
            let operation = group.service::<TreeHandle>().and_then(|_| concur_tree::native::decode_request(body));
            annotate(|record| match &operation {
                Some(operation) => describe_tree_operation(record, operation),
                None => record.is_write = is_command,
            });
            return None;
        }
        if is_command && let Some((_, _, command)) = CrossCommand::decode(body) {
            annotate(|record| describe_cross_command(record, &command));
            return None;
        }

        let command = if is_command { Command::from_bytes(body).ok()? } else { Command::Read(Query::from_bytes(body).ok()?) };
        annotate(|record| record.call.name = etcd_call_name(&command).unwrap_or(record.call.name));
        Some(command)
    })
}

/// Adds the reply, which has the state machine's refusals too.
pub(crate) fn trace_reply(trace: &mut CommandTrace, group: &GroupEntry, request: &Bytes, reply: &Bytes) {
    trace.finish(|| Reply::from_bytes(reply).ok());
    annotate(|record| {
        let is_store = group.service::<StoreHandle>().is_some();
        if is_store && CrossCommand::is_encoded(request) {
            describe_cross_reply(record, &CrossReply::decode(reply));
        } else if is_store && let Some(error) = CrossError::from_reply(reply) {
            record.outcome = Outcome::failed(cross_error_status(error).code());
        } else if let Some(reply) = group.service::<TreeHandle>().and_then(|_| concur_tree::Reply::from_bytes(reply).ok()) {
            record.revision = reply.zxid.0;
            if let concur_tree::Outcome::Failed(error) | concur_tree::Outcome::MultiFailed { error, .. } = reply.outcome {
                record.outcome = Outcome::failed(error);
            }
        }
    });
}

fn describe_tree_operation(record: &mut RequestRecord, operation: &Operation) {
    concur_tree_service::records::describe_operation(record, operation);
    record.call.name = if let [only] = &record.operations[..] { only.kind } else { "multi" };
}

/// A store's call has one name in both APIs. These are the ones that [`call_name`] cannot tell.
fn etcd_call_name(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Read(Query::Range(_) | Query::Revalidate { .. }) => "range",
        Command::Read(Query::Txn(_)) => "txn",
        Command::Read(Query::History(_)) => "history",
        Command::Compact { .. } => "compact",
        Command::LeaseGrant { .. } => "lease_grant",
        Command::LeaseRevoke { .. } => "lease_revoke",
        Command::LeaseRenew { .. } => "lease_keep_alive",
        Command::Erase { .. } => "erase",
        _ => return None,
    })
}
