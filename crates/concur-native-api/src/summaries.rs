//! The summaries with which native requests are measured.

use bytes::Bytes;
use concur_core::Wire;
use concur_kv::cross_txn::CrossCommand;
use concur_kv::{Answer, Command, Query, Reply};
use concur_kv_grpc::{ReadSummary, WriteSummary, range_fingerprint};
use concur_kv_service::StoreHandle;
use concur_node::GroupEntry;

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
