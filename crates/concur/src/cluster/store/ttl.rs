//! A put with a TTL is the commit of a transaction with one part, because no plain command has a TTL.

use super::{REQUEST_TIMEOUT, Store, request_error};
use concur_base::{Epoch, ErrorCause, Level};
use concur_kv::cross_txn::{Age, CrossCommand, CrossError, CrossReply, Decision, Guard, LARGE_PART_LEVEL, StoreId, TxnId};
use concur_kv::{Account, Kv, Put, Revision, Txn};
use concur_kv_api::backend::MISMATCHED_REPLY;
use concur_kv_api::{ClientError, Failure};
use concur_node::random::random;
use std::time::UNIX_EPOCH;

/// Returns the revision of the write.
pub(super) async fn put(store: &Store, put: Put, ttl_s: i64) -> Result<Revision, ClientError> {
    let part = Txn::default().then([put]);
    let mut guard = Guard::default();
    guard.ttls.insert(0, ttl_s);
    let started_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let age = Age { started_ms: started_ms.max(1), nonce: random_nonce() };

    let id = new_id(store).await?;
    let commit = CrossCommand::CommitGuarded { id, age, part, guard, votes: Vec::new() };
    let (reply, _) = store.write(commit.encode(&Account::Nobody, id.home)).await?;
    match CrossReply::decode(&reply.value) {
        CrossReply::Decided { decision: Decision::Committed(_), revision, .. } => Ok(revision),
        // This commit is the only copy of its attempt, so nothing was written.
        CrossReply::Decided { .. } | CrossReply::Forgotten => Err(ClientError::NotDone("other transactions hold the key".into())),
        CrossReply::HistoryChanged => Err(CrossError::HistoryChanged.into()),
        CrossReply::Refused(error) => Err(error.into()),
        _ => Err(MISMATCHED_REPLY),
    }
}

/// The id of an attempt. The read is strong, so that the member then knows the store's history and its feature level.
async fn new_id(store: &Store) -> Result<TxnId, ClientError> {
    let service = &store.inner.service;
    let read = store.inner.handle.read_with(Level::Strong, service.metadata_footprint(), REQUEST_TIMEOUT, Kv::cross_status).await;
    let (status, _) = read.map_err(|refusal| request_error(refusal.into(), false))?;

    let state = service.serving_state();
    if !state.is_member() {
        return Err(ClientError::NotDone(Failure::new(ErrorCause::Unavailable, "this node is not a current member of the namespace")));
    }
    if state.feature_level() < LARGE_PART_LEVEL {
        let message = format!("a put with a TTL needs feature level {LARGE_PART_LEVEL}; upgrade every member first");
        return Err(ClientError::Refused(message.into()));
    }
    let home = StoreId { group: store.inner.group, history: Epoch(state.history()) };
    Ok(TxnId { ticket: status.ticket, home, nonce: random_nonce() })
}

fn random_nonce() -> u128 {
    u128::from(random()) << 64 | u128::from(random())
}
